//! The conditions that only show over time, or that only the process knows: counters that have recently risen, slow
//! flushes, a lack of processor time, jumps of the clock, certificates, the history, and the recent lines of the log.

use crate::certificates::CertificateEnds;
use crate::chronicle::Chronicle;
use crate::clock::ClockWatch;
use crate::dir_watch::DirWatch;
use crate::initial::Opening;
use crate::{RecentLog, millis};
use ringlog_base::memory::{PoolKind, Pools};
use ringlog_io::Runtime;
use ringlog_metrics::ShardTables;
use ringlog_metrics::condition::{
    COMPARED_SETTINGS, Condition, ConnectionLimit, RACK_SETTING, SILENCE_SETTING,
};
use ringlog_metrics::history::{Event, EventKind};
use ringlog_rt::RtWorld;
use ringlog_shard::Shard;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// Time between two samples.
const INTERVAL: Duration = Duration::from_secs(1);

/// A counter that has risen is reported for this long.
const MEMORY: Duration = Duration::from_secs(60);

/// Flushes are averaged over windows of this length. They count as slow if their mean is at least `SLOW_FLUSH_MS` in
/// two windows in a row, so that a single stall isn't reported. Windows without flushes don't count.
const FLUSH_WINDOW: Duration = Duration::from_secs(5);
const SLOW_FLUSH_MS: u64 = 150;

/// A shard counts as starved if it has waited for a processor for this share of two windows of this length in a row.
const STARVED_PERCENT: u64 = 50;
const PROCESSOR_WINDOW: Duration = Duration::from_secs(10);

/// What all shards of a process report from.
#[derive(Clone)]
pub(crate) struct ProcessFacts {
    pub(crate) pools: Pools,
    pub(crate) certificates: CertificateEnds,
    /// The number of listeners for clients.
    pub(crate) listeners: usize,
    pub(crate) opening: Opening,
    pub(crate) log: RecentLog,
    pub(crate) dir: DirWatch,
    /// The recent starts of this node.
    pub(crate) starts: Vec<Event>,
}

/// Remembers when a counter last rose.
#[derive(Clone, Copy, Debug, Default)]
struct Rise {
    value: u64,
    at: Option<Duration>,
}

impl Rise {
    fn observe(&mut self, now: Duration, value: u64) {
        if value > self.value {
            *self = Rise { value, at: Some(now) };
        }
    }

    fn is_recent(self, now: Duration) -> bool {
        self.at.is_some_and(|at| now.saturating_sub(at) < MEMORY)
    }
}

/// The mean time of flushes in the last two windows that had flushes.
#[derive(Debug, Default)]
struct FlushWatch {
    /// The beginning of the window, with the number of flushes and their total time in µs until then.
    window: (Duration, u64, u64),
    means_ms: [u64; 2],
    measured: Duration,
}

impl FlushWatch {
    fn observe(&mut self, now: Duration, flushes: u64, total_us: u64) {
        let (began, flushes_before, us_before) = self.window;
        if now.saturating_sub(began) >= FLUSH_WINDOW {
            if let Some(mean_us) = total_us.saturating_sub(us_before).checked_div(flushes - flushes_before) {
                (self.means_ms, self.measured) = ([self.means_ms[1], mean_us / 1000], now);
            }
            self.window = (now, flushes, total_us);
        }
    }

    fn condition(&self, now: Duration) -> Option<Condition> {
        let is_slow = self.means_ms.iter().all(|ms| *ms >= SLOW_FLUSH_MS);
        let is_recent = now.saturating_sub(self.measured) < MEMORY;
        (is_slow && is_recent).then_some(Condition::SlowFlushes { mean_ms: self.means_ms[1] })
    }
}

/// The share of the last two windows in which the shard's thread was ready to run, but had no processor.
#[derive(Debug, Default)]
struct ProcessorWatch {
    /// The beginning of the window, and the thread's waiting time until then.
    window: Option<(Duration, Duration)>,
    percents: [u64; 2],
}

impl ProcessorWatch {
    fn observe(&mut self, now: Duration, waited: impl FnOnce() -> Option<Duration>) {
        if self.window.is_some_and(|(began, _)| now.saturating_sub(began) < PROCESSOR_WINDOW) {
            return;
        }
        let waited = waited().unwrap_or_default();
        if let Some((began, before)) = self.window.replace((now, waited)) {
            let percent = millis(waited.saturating_sub(before)) * 100 / millis(now - began);
            self.percents = [self.percents[1], percent.min(100)];
        }
    }

    fn condition(&self) -> Option<Condition> {
        let is_starved = self.percents.iter().all(|percent| *percent >= STARVED_PERCENT);
        is_starved.then_some(Condition::Starved { percent: self.percents[1] })
    }
}

#[derive(Default)]
struct Samples {
    processor: ProcessorWatch,
    clock: ClockWatch,
    /// Connections that met a limit: of the resources, of their address, and of the settings.
    connections: [Rise; 3],
    refusals: [Rise; PoolKind::ALL.len()],
    flushes: FlushWatch,
}

/// Samples the counters of one shard.
pub(crate) struct Watch {
    world: RtWorld,
    tables: ShardTables,
    /// The facts about the whole process, which only the first shard reports.
    process: Option<ProcessFacts>,
    files_max: u64,
    samples: RefCell<Samples>,
    chronicle: RefCell<Chronicle>,
}

impl Watch {
    /// Creates the watch, and lets it sample until the shard ends.
    pub(crate) fn start(world: &RtWorld, tables: &ShardTables, process: Option<ProcessFacts>) -> Rc<Self> {
        let (tables, files_max, samples) = (tables.clone(), files_max().unwrap_or(0), RefCell::default());
        let mut chronicle = Chronicle::default();
        for start in process.iter().flat_map(|process| &process.starts) {
            // The starts were read when the runtime's clock had just begun.
            chronicle.add(0, start.clone());
        }
        let chronicle = RefCell::new(chronicle);
        let watch = Rc::new(Watch { world: world.clone(), tables, process, files_max, samples, chronicle });
        let sampling = watch.clone();
        world.spawn(async move {
            loop {
                sampling.sample();
                sampling.world.shared().next_period(INTERVAL).await;
            }
        });
        watch
    }

    /// Must be called at every tick of the shard.
    pub(crate) fn tick(&self, shard: &Shard) {
        let look = || self.process.as_ref().and_then(|_| shard.standings());
        self.chronicle.borrow_mut().excuse(millis(self.world.take_rest()));
        self.chronicle.borrow_mut().tick(millis(self.world.mono()), shard.identity().1.0, look);
    }

    /// Remembers why another node has ended. One shard is enough for that.
    pub(crate) fn note_failure(&self, node: i32, why: &str) {
        if self.process.is_some() {
            let event = Event { detail: why.to_owned(), ..Event::new(EventKind::Failed, node) };
            self.chronicle.borrow_mut().add(millis(self.world.mono()), event);
        }
    }

    fn sample(&self) {
        let (now, mut samples) = (self.world.mono(), self.samples.borrow_mut());
        let (runtime, shard) = (&self.tables.runtime, &self.tables.shard);
        let limited = [
            runtime.connections_refused_total.get() + runtime.accept_failures_total.get(),
            runtime.connections_over_limit_total.get(),
            runtime.connections_delayed_total.get(),
        ];
        samples.connections.iter_mut().zip(limited).for_each(|(rise, count)| rise.observe(now, count));
        samples.flushes.observe(now, shard.flushes_total.get(), shard.flush_seconds_total.get());
        samples.processor.observe(now, time_without_processor);
        let Some(process) = &self.process else { return };
        for (rise, (kind, _)) in samples.refusals.iter_mut().zip(PoolKind::ALL) {
            rise.observe(now, process.pools.of(kind).refusals());
        }
        let (before, wall_ms, after) = (self.world.mono(), self.world.wall_ms(), self.world.mono());
        if let Some(ms) = samples.clock.observe(before..after, wall_ms) {
            let (seconds, whence) = (ms.unsigned_abs() / 1000, if ms < 0 { "back" } else { "ahead" });
            tracing::warn!("the clock of this machine has jumped {whence} by {seconds} s");
        }
    }

    /// The conditions of the shard's parts, and those that the watch knows.
    pub(crate) fn conditions(&self, shard: &Shard) -> Vec<Condition> {
        self.sample();
        let (now, samples, mut found) = (self.world.mono(), self.samples.borrow(), shard.conditions());
        let resources = ConnectionLimit::Resources { files_max: self.files_max };
        let limits = [resources, ConnectionLimit::PerAddress, ConnectionLimit::Configured];
        for (limit, _) in limits.into_iter().zip(samples.connections).filter(|(_, rise)| rise.is_recent(now))
        {
            let (open, (top_client, top)) =
                (self.tables.runtime.connections_open.get(), shard.most_connected_client());
            found.push(Condition::ConnectionsLimited { limit, open, top_client, top_open: top as u64 });
        }
        found.extend(samples.flushes.condition(now));
        found.extend(samples.processor.condition());
        found.extend(self.chronicle.borrow().recent(millis(now)).map(Condition::Event));
        let since = |at: Duration| millis(now.saturating_sub(at));
        found.push(Condition::JournalSpace {
            dead_bytes: self.tables.shard.journal_dead_bytes.get(),
            spare_bytes: self.tables.shard.journal_spare_bytes.get(),
        });
        let Some(process) = &self.process else { return found };
        if process.listeners > 0 && !process.opening.is_done() && !found.contains(&Condition::Starting) {
            found.push(Condition::Starting);
        }
        for (_, (kind, name)) in
            samples.refusals.iter().zip(PoolKind::ALL).filter(|(rise, _)| rise.is_recent(now))
        {
            let limit_bytes = process.pools.of(kind).limit() as u64;
            found.push(Condition::MemoryFull { pool: name.to_owned(), limit_bytes });
        }
        let wall_ms = self.world.wall_ms();
        let (jump_ms, jump_ago_ms) = samples.clock.last_jump().map_or((0, 0), |(ms, at)| (ms, since(at)));
        found.push(Condition::Clock { wall_ms, jump_ms, jump_ago_ms });
        found.extend(shard.expiry_condition());
        found.push(Condition::Version(env!("CARGO_PKG_VERSION").to_owned()));
        found.extend(process.certificates.conditions(wall_ms / 1000, process.listeners));
        found.extend(process.dir.conditions());
        found.extend(process.log.lines().into_iter().map(Condition::Logged));
        let settings = COMPARED_SETTINGS.into_iter().chain([RACK_SETTING, SILENCE_SETTING]);
        found.extend(shard.setting_conditions(settings));
        found
    }
}

/// How long the calling thread has been ready to run without a processor, also because of its control group's limit.
#[expect(clippy::disallowed_methods, reason = "the kernel answers from memory")]
fn time_without_processor() -> Option<Duration> {
    let figures = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    figures.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
}

/// The number of files that the process may open. The runtime has raised the limit before the shards start.
#[expect(clippy::disallowed_methods, reason = "the kernel answers from memory, once at the start")]
fn files_max() -> Option<u64> {
    let limits = std::fs::read_to_string("/proc/self/limits").ok()?;
    limits
        .lines()
        .find_map(|line| line.strip_prefix("Max open files"))?
        .split_whitespace()
        .next()?
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_is_reported_for_a_minute_after_it_has_risen() {
        let (mut rise, at) = (Rise::default(), Duration::from_secs);
        rise.observe(at(1), 0);
        assert!(!rise.is_recent(at(1)));
        rise.observe(at(2), 3);
        rise.observe(at(50), 3);
        assert!(rise.is_recent(at(61)) && !rise.is_recent(at(62)));
    }

    #[test]
    fn only_a_lasting_wait_for_the_processor_is_reported() {
        let mut watch = ProcessorWatch::default();
        let mut window = |seconds, waited_s| {
            watch.observe(Duration::from_secs(seconds), || Some(Duration::from_secs(waited_s)));
            watch.condition()
        };
        assert_eq!([window(0, 50), window(10, 59), window(20, 60), window(30, 66)], [None, None, None, None]);
        assert_eq!(window(40, 73), Some(Condition::Starved { percent: 70 }));
    }

    #[test]
    fn the_reported_settings_exist_and_are_no_secrets() {
        for name in COMPARED_SETTINGS.into_iter().chain([RACK_SETTING, SILENCE_SETTING]) {
            let key = ringlog_conf::BROKER_KEYS.iter().find(|key| key.name == name);
            assert!(key.is_some_and(|key| key.kind != ringlog_conf::ConfigType::Secret), "{name}");
        }
    }

    #[test]
    fn one_stall_does_not_make_a_disk_slow() {
        let mut watch = FlushWatch::default();
        let mut window = |seconds, flushes, total_ms: u64| {
            watch.observe(Duration::from_secs(seconds), flushes, total_ms * 1000);
            watch.condition(Duration::from_secs(seconds))
        };
        assert_eq!([window(5, 1, 4000), window(10, 101, 4100), window(15, 111, 7100)], [None, None, None]);
        assert_eq!(window(20, 111, 7100), None, "an idle window says nothing");
        assert_eq!(window(25, 121, 9100), Some(Condition::SlowFlushes { mean_ms: 200 }));
        assert_eq!(window(85, 121, 9100), None);
    }
}
