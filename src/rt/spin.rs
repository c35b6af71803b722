//! Adaptive spinning: decides whether a shard with nothing to do polls again or sleeps.
//!
//! Sleeping and waking up takes from 10 us to more than 100 us, depending on the machine. A single small record waits
//! for its flush and then for the next request, so without spinning a third of its latency goes into wake-ups. A shard
//! that handles one small request at a time therefore spins for the next event if its recent waits were short. A busier
//! shard gains nothing from spinning: it finds work at every poll, and would only take the processor from other
//! threads.
//!
//! The threshold for a short wait is derived from the cost of a wake-up. The shard measures that cost by comparing
//! flushes during which it slept with flushes during which it spun.
//!
//! If other threads were competing for the processor while the shard spun, the shard stops spinning for a second.
//!
//! A shard that stays awake during a flush yields its processor after each event-loop iteration (`drive`). Any thread
//! may take the processor then, so a busy shard that has lost much time in this way stops yielding for a while.

use std::time::Duration;

/// Number of consecutive short waits after which a shard starts to spin.
const SHORT_WAITS_MIN: u32 = 4;

/// A wait is short if it lasts at most this many times as long as a wake-up takes.
const WAKE_UPS_PER_WAIT: u32 = 5;

/// The assumed cost of a wake-up before the first measurement, and the bounds on measured values.
const WAKE_UP_DEFAULT: Duration = Duration::from_micros(40);
const WAKE_UP_MIN: Duration = Duration::from_micros(10);
const WAKE_UP_MAX: Duration = Duration::from_micros(400);

/// A shard that usually sleeps during flushes spins during one flush in this many, to measure what a wake-up costs.
const SPIN_TRIAL: u32 = 64;
/// A shard that usually spins during flushes sleeps during one flush in this many, to measure what a wake-up costs.
const SLEEP_TRIAL: u32 = 2048;

/// How long a shard doesn't spin after other threads competed for its processor.
const CONTENTION_PAUSE: Duration = Duration::from_secs(1);

/// Accumulated spinning time after which the competition for the processor is evaluated.
const CONTENTION_WINDOW: Duration = Duration::from_millis(10);

/// The kernel's work for a flush takes less than this. If a yield takes longer, the excess counts as time lost to other
/// threads.
const YIELD_FREE: Duration = Duration::from_micros(100);

/// Yielding may cost a busy shard at most this fraction of its time (1/200).
const YIELD_LOSS_SHARE: u32 = 200;

/// The event that a shard waits for while it handles one request at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SoleEvent {
    /// The completion of a small durable write, which is the only operation in flight.
    Flush,
    /// The next request, or a message from another shard.
    Request,
}

/// Estimates the cost of a wake-up by comparing the durations of flushes with and without sleeping.
#[derive(Default)]
struct FlushTimes {
    /// The moving average of recent flush durations. `slept` says whether the shard slept during these flushes.
    average: Duration,
    slept: bool,
    wake_up: Option<Duration>,
    count: u32,
}

impl FlushTimes {
    /// Records the duration of a flush. A flush that took longer than `longest` is counted, but isn't used for the
    /// estimate.
    fn add(&mut self, took: Duration, slept: bool, longest: Duration) {
        self.count = self.count.wrapping_add(1);
        if took > longest {
            return;
        }
        let is_first = self.average.is_zero();
        if !is_first && slept != self.slept {
            // The shard slept during this flush but not during the previous flushes, or the reverse. The difference in
            // duration is therefore the cost of a wake-up.
            let (longer, shorter) = if slept { (took, self.average) } else { (self.average, took) };
            let cost = longer.saturating_sub(shorter).clamp(WAKE_UP_MIN, WAKE_UP_MAX);
            self.wake_up = Some(self.wake_up.map_or(cost, |before| (before * 3 + cost) / 4));
        }
        let begins = is_first || slept != self.slept;
        self.average = if begins { took } else { (self.average * 7 + took) / 8 };
        self.slept = slept;
    }

    /// Overrides the policy for the next flush to take a measurement: `Some(true)` to spin, `Some(false)` to sleep.
    fn trial(&self) -> Option<bool> {
        match self.count {
            count if count % SLEEP_TRIAL == SLEEP_TRIAL - 1 => Some(false),
            count if count % SPIN_TRIAL == SPIN_TRIAL - 1 => Some(true),
            _ => None,
        }
    }
}

/// The state of the shard's current idle period.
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
    /// Upper bound on spinning for a `SoleEvent`, regardless of the measured cost of a wake-up.
    sole_event_max: Duration,
    flush_times: FlushTimes,
    /// Consecutive short waits, per `SoleEvent`.
    short_waits: [u32; 2],
    wait: Option<Wait>,
    /// Spinning time since the last evaluation, and the part of it in which this thread didn't have the processor.
    spun: Duration,
    descheduled: Duration,
    paused_until: Duration,
    /// The time from which a busy shard may yield its processor again.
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

    /// Pauses spinning if the thread was off the processor for more than half of its spinning time. Smaller losses are
    /// expected, because kernel threads do the I/O that the shard waits for.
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
        // Returns how many event-loop iterations in 1000 end with a yield, if each iteration works for 100 us and each
        // yield takes `yield_us`.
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
