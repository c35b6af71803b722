//! Adaptive spinning: decides whether a shard with nothing to do polls again or sleeps.
//!
//! Sleeping and waking up takes 10 to 30 us on one machine, and more than 100 on another. A single small record waits
//! for its flush and then for the next request, so a third of its latency went into wake-ups. A shard that handles one
//! small request at a time therefore spins for the next event if recent waits for such events were short. A busier
//! shard gains nothing from spinning: it finds work at every poll, and would only take the processor from others.
//!
//! What counts as short follows from the cost of a wake-up. The shard measures it: successive flushes take about the
//! same time, so one for which it has slept takes longer by that cost than one for which it has spun.
//!
//! If other threads were competing for the processor while the shard spun, it stops spinning for a second.
//!
//! A shard that stays awake during a flush yields its processor after each turn (`drive`). Any thread may take it then,
//! so a busy shard that has lost much time in this way stops yielding for a while.

use std::time::Duration;

/// Number of consecutive short waits after which a shard starts to spin.
const SHORT_WAITS_MIN: u32 = 4;

/// A wait is short if it lasts at most this many times as long as a wake-up takes.
const WAKE_UPS_PER_WAIT: u32 = 5;

/// The cost of a wake-up until it is measured, and its limits.
const WAKE_UP_DEFAULT: Duration = Duration::from_micros(40);
const WAKE_UP_MIN: Duration = Duration::from_micros(10);
const WAKE_UP_MAX: Duration = Duration::from_micros(400);

/// A shard that usually sleeps during flushes spins during one in this many, to measure what a wake-up costs.
const SPIN_TRIAL: u32 = 64;
/// A shard that usually spins during flushes sleeps during one in this many, to measure what a wake-up costs.
const SLEEP_TRIAL: u32 = 2048;

/// How long a shard doesn't spin after other threads competed for its processor.
const CONTENTION_PAUSE: Duration = Duration::from_secs(1);

/// Accumulated spinning time after which the competition for the processor is evaluated.
const CONTENTION_WINDOW: Duration = Duration::from_millis(10);

/// The kernel's work for a flush takes less than this. What a yield takes beyond it was lost to other threads.
const YIELD_FREE: Duration = Duration::from_micros(100);

/// Yielding may cost a busy shard at most this fraction of its time (1/200).
const YIELD_LOSS_SHARE: u32 = 200;

/// The event that a shard waits for while it handles one request at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SoleEvent {
    /// Completion of the only write in flight, a small one, and its flush.
    Flush,
    /// The next request, or a message from another shard.
    Request,
}

/// Measures what a wake-up costs, by the time that flushes take.
#[derive(Default)]
struct FlushTimes {
    /// The average of the last flushes, and whether the shard slept in them.
    average: Duration,
    slept: bool,
    wake_up: Option<Duration>,
    count: u32,
}

impl FlushTimes {
    /// Notes a flush. One that took longer than `longest` counts for the trials, but says nothing about wake-ups.
    fn add(&mut self, took: Duration, slept: bool, longest: Duration) {
        self.count = self.count.wrapping_add(1);
        if took > longest {
            return;
        }
        let is_first = self.average.is_zero();
        if !is_first && slept != self.slept {
            // The shard slept during either this flush or the earlier flushes, so the difference is the cost of a
            // wake-up.
            let (longer, shorter) = if slept { (took, self.average) } else { (self.average, took) };
            let cost = longer.saturating_sub(shorter).clamp(WAKE_UP_MIN, WAKE_UP_MAX);
            self.wake_up = Some(self.wake_up.map_or(cost, |before| (before * 3 + cost) / 4));
        }
        let begins = is_first || slept != self.slept;
        self.average = if begins { took } else { (self.average * 7 + took) / 8 };
        self.slept = slept;
    }

    /// Whether to spin in the next flush, or to sleep, only for the measurement.
    fn trial(&self) -> Option<bool> {
        match self.count {
            count if count % SLEEP_TRIAL == SLEEP_TRIAL - 1 => Some(false),
            count if count % SPIN_TRIAL == SPIN_TRIAL - 1 => Some(true),
            _ => None,
        }
    }
}

/// The current wait.
struct Wait {
    since: Duration,
    /// The awaited event, if there is only one.
    event: Option<SoleEvent>,
    /// CPU time of the thread when the wait began.
    cpu: Duration,
    has_slept: bool,
}

/// The spinning policy of one shard. It does no I/O and reads no clock: all times are passed in.
pub(super) struct SpinPolicy {
    /// How long to spin in every wait.
    always: Duration,
    /// The longest spin while the shard waits for a `SoleEvent`, however much a wake-up costs.
    sole_event_max: Duration,
    flush_times: FlushTimes,
    /// Consecutive short waits, per `SoleEvent`.
    short_waits: [u32; 2],
    wait: Option<Wait>,
    /// Spinning time since the last evaluation, and the part of it in which this thread didn't have the processor.
    spun: Duration,
    descheduled: Duration,
    paused_until: Duration,
    /// When a busy shard may yield again.
    yields_from: Duration,
    /// Processor time used for spinning since the start.
    spin_cpu: Duration,
}

impl SpinPolicy {
    pub(super) fn new(always: Duration, sole_event_max: Duration) -> Self {
        SpinPolicy {
            always,
            sole_event_max,
            flush_times: FlushTimes::default(),
            short_waits: [0; 2],
            wait: None,
            spun: Duration::ZERO,
            descheduled: Duration::ZERO,
            paused_until: Duration::ZERO,
            yields_from: Duration::ZERO,
            spin_cpu: Duration::ZERO,
        }
    }

    /// Processor time used for spinning since the start. Waits in which the shard also slept aren't counted.
    pub(super) fn spin_cpu(&self) -> Duration {
        self.spin_cpu
    }

    /// Whether a shard that has work may yield its processor.
    pub(super) fn may_yield(&self, now: Duration) -> bool {
        now >= self.yields_from
    }

    /// Called when the shard has its processor back after a yield.
    pub(super) fn end_yield(&mut self, began: Duration, now: Duration) {
        let lost = (now - began).saturating_sub(YIELD_FREE);
        self.yields_from = self.yields_from.max(now + (lost * YIELD_LOSS_SHARE).min(CONTENTION_PAUSE));
    }

    /// The longest wait that counts as short.
    fn short_wait_max(&self) -> Duration {
        (self.flush_times.wake_up.unwrap_or(WAKE_UP_DEFAULT) * WAKE_UPS_PER_WAIT).min(self.sole_event_max)
    }

    /// Called when there is nothing to do; true if the shard should poll again instead of sleeping. `sole_event` and
    /// `cpu` (the CPU time used so far) are called only when a wait begins.
    pub(super) fn should_spin(
        &mut self,
        now: Duration,
        sole_event: impl FnOnce() -> Option<SoleEvent>,
        cpu: impl FnOnce() -> Duration,
    ) -> bool {
        let is_enabled = !self.sole_event_max.is_zero() && now >= self.paused_until;
        let (short_wait_max, trial) = (self.short_wait_max(), self.flush_times.trial());
        let wait = self.wait.get_or_insert_with(|| {
            let event = if is_enabled { sole_event() } else { None };
            let cpu = if event.is_some() { cpu() } else { Duration::ZERO };
            Wait { since: now, event, cpu, has_slept: false }
        });
        let waited = now.saturating_sub(wait.since);
        let is_worth_it = |event: SoleEvent| match trial.filter(|_| event == SoleEvent::Flush) {
            Some(spins) => spins && waited < self.sole_event_max,
            None => waited < short_wait_max && self.short_waits[event as usize] >= SHORT_WAITS_MIN,
        };
        let spins = waited < self.always || wait.event.is_some_and(is_worth_it);
        wait.has_slept |= !spins;
        spins
    }

    /// Called when there is something to do again, whether the shard spun or slept.
    pub(super) fn end_wait(&mut self, now: Duration, cpu: impl FnOnce() -> Duration) {
        let Some(Wait { since, event: Some(event), cpu: cpu_before, has_slept }) = self.wait.take() else {
            return;
        };
        let waited = now.saturating_sub(since);
        let is_short = waited <= self.short_wait_max();
        let short_waits = &mut self.short_waits[event as usize];
        *short_waits = if is_short { short_waits.saturating_add(1) } else { 0 };
        if event == SoleEvent::Flush {
            self.flush_times.add(waited, has_slept, self.sole_event_max);
        }
        if !has_slept {
            self.check_contention(now, waited, cpu().saturating_sub(cpu_before));
        }
    }

    /// Some of the lost time went to kernel threads that do the I/O the shard waits for. More than half means that
    /// other work competes for the processor.
    fn check_contention(&mut self, now: Duration, spun: Duration, cpu: Duration) {
        self.spin_cpu += cpu;
        self.spun += spun;
        self.descheduled += spun.saturating_sub(cpu);
        if self.spun >= CONTENTION_WINDOW {
            if self.descheduled > self.spun / 2 {
                self.paused_until = now + CONTENTION_PAUSE;
            }
            (self.spun, self.descheduled) = (Duration::ZERO, Duration::ZERO);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn us(us: u64) -> Duration {
        Duration::from_micros(us)
    }

    /// A simulated shard with its clocks.
    struct Shard {
        policy: SpinPolicy,
        /// What a wake-up costs, in microseconds.
        wake_up: u64,
        now: Duration,
        cpu: Duration,
    }

    impl Shard {
        fn new(always: u64, sole_event_max: u64) -> Self {
            let policy = SpinPolicy::new(us(always), us(sole_event_max));
            Shard { policy, wake_up: 40, now: us(1000), cpu: us(10) }
        }

        /// Waits for `time` microseconds and returns how many of them the shard spun. The shard has the processor for
        /// `percent` of the time.
        fn wait(&mut self, event: Option<SoleEvent>, time: u64, percent: u32) -> u64 {
            let mut spun = 0;
            for passed in 0..time {
                if !self.policy.should_spin(self.now, || event, || self.cpu) {
                    self.now += us(time - passed + self.wake_up);
                    break;
                }
                spun += 1;
                self.now += us(1);
                self.cpu += us(1) * percent / 100;
            }
            self.policy.end_wait(self.now, || self.cpu);
            spun
        }

        fn waits(&mut self, event: SoleEvent, time: u64) -> Vec<u64> {
            (0..6).map(|_| self.wait(Some(event), time, 100)).collect()
        }
    }

    #[test]
    fn spins_if_recent_waits_were_short() {
        let mut shard = Shard::new(0, 200);
        assert_eq!(shard.waits(SoleEvent::Flush, 90), [0, 0, 0, 0, 90, 90]);
        assert_eq!(shard.waits(SoleEvent::Request, 50), [0, 0, 0, 0, 50, 50], "each event has its own count");
        assert_eq!(
            shard.waits(SoleEvent::Flush, 900),
            [200, 0, 0, 0, 0, 0],
            "one long wait ends the spinning for its event"
        );
        assert_eq!(shard.wait(Some(SoleEvent::Request), 50, 100), 50);
        assert_eq!(shard.wait(None, 50, 100), 0, "no spinning with more than one request at a time");
    }

    #[test]
    fn spins_longer_where_a_wake_up_costs_more() {
        for (wake_up, spins) in [(20, false), (40, false), (150, true), (300, true)] {
            let mut shard = Shard::new(0, 1000);
            shard.wake_up = wake_up;
            let spun = (0..1000).filter(|_| shard.wait(Some(SoleEvent::Flush), 400, 100) == 400).count();
            assert_eq!(spun > 800, spins, "{wake_up}: spun in {spun} of 1000 waits");
        }
    }

    #[test]
    fn spins_in_few_flushes_of_a_slow_disk() {
        let mut shard = Shard::new(0, 1000);
        let spun = (0..1000).filter(|_| shard.wait(Some(SoleEvent::Flush), 3000, 100) > 0).count();
        assert!((1..=1000 / 64 + 1).contains(&spun), "spun in {spun} of 1000 flushes");
    }

    #[test]
    fn a_busy_shard_yields_to_the_kernel_but_hardly_to_a_competitor() {
        // Returns the share of turns that end with a yield, if each turn works for 100 us and each yield takes
        // `yield_us`.
        let yields_per_mille = |yield_us: u64| {
            let mut shard = Shard::new(0, 200);
            let turn = |_: &u32| {
                let began = shard.now + us(100);
                let yields = shard.policy.may_yield(began);
                shard.now = began + us(if yields { yield_us } else { 0 });
                shard.policy.end_yield(began, shard.now);
                yields
            };
            (0..100_000).filter(turn).count() / 100
        };
        assert_eq!([1, 30, 3000].map(yields_per_mille), [1000, 1000, 0]);
    }

    #[test]
    fn spins_in_every_wait_if_configured() {
        let mut shard = Shard::new(30, 0);
        assert_eq!(shard.waits(SoleEvent::Flush, 90), [30; 6]);
        assert_eq!(shard.wait(None, 20, 100), 20);
    }

    #[test]
    fn pauses_if_others_compete_for_the_processor() {
        let mut shard = Shard::new(0, 200);
        shard.waits(SoleEvent::Flush, 150);
        (0..200)
            .for_each(|_| assert_eq!(shard.wait(Some(SoleEvent::Flush), 150, 60), 150, "the kernel works"));
        assert_eq!(shard.wait(Some(SoleEvent::Flush), 180, 0), 180, "one contended wait isn't enough");
        let until = (0..200).position(|_| shard.wait(Some(SoleEvent::Flush), 180, 10) == 0);
        assert!(until.is_some_and(|waits| waits > 20), "repeated contention ends the spinning: {until:?}");
        assert_eq!(shard.waits(SoleEvent::Flush, 150), [0; 6]);
        shard.now += CONTENTION_PAUSE;
        assert_eq!(shard.waits(SoleEvent::Flush, 150), [150; 6]);
    }
}
