//! Decides whether a shard with nothing to do polls again or sleeps, and whether a busy shard yields its processor.
//!
//! Sleeping and waking up takes from 10 us to more than 100 us, depending on the machine. Spinning saves that time, but
//! takes a whole core even at a light load, so a shard spins only as long as `spin.us` says
//! (`docs/internals/design/runtime.md`).
//!
//! A shard yields its processor between polls, and after each event-loop iteration during a flush (`drive`). Any thread
//! may take the processor then, so a shard that has lost much time in this way stops both for a while.

use std::time::Duration;

/// The kernel's work for a flush takes less than this. If a yield takes longer, the excess counts as time lost to other
/// threads.
const YIELD_FREE: Duration = Duration::from_micros(100);

/// Yielding may cost a busy shard at most this fraction of its time (1/200).
const YIELD_LOSS_SHARE: u32 = 200;

/// Yielding may cost a spinning shard at most this fraction of its time (1/20).
const SPIN_LOSS_SHARE: u32 = 20;

/// The longest time for which a shard stops yielding or spinning.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The spinning policy of one shard. It does no I/O and reads no clock: all times are passed in.
#[derive(Default)]
pub(super) struct SpinPolicy {
    /// How long to spin in every wait.
    limit: Duration,
    /// When the shard ran out of work. `None` while it has work.
    idle_since: Option<Duration>,
    /// CPU time of the thread when it began to spin. `None` unless it spins.
    cpu_before_spin: Option<Duration>,
    /// The time from which an idle shard may spin again.
    spins_from: Duration,
    /// The time from which a busy shard may yield its processor again.
    yields_from: Duration,
    spin_cpu: Duration,
}

impl SpinPolicy {
    pub(super) fn new(limit: Duration) -> Self {
        SpinPolicy { limit, ..SpinPolicy::default() }
    }

    /// Processor time used for spinning since the start.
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
        let after_pause = |share: u32| now + (lost * share).min(PAUSE_MAX);
        self.yields_from = self.yields_from.max(after_pause(YIELD_LOSS_SHARE));
        self.spins_from = self.spins_from.max(after_pause(SPIN_LOSS_SHARE));
    }

    /// Called when there is nothing to do; true if the shard should poll again instead of sleeping. `cpu` (the CPU time
    /// used so far) is called only when spinning begins or ends.
    pub(super) fn should_spin(&mut self, now: Duration, cpu: impl FnOnce() -> Duration) -> bool {
        let waited = now.saturating_sub(*self.idle_since.get_or_insert(now));
        let spins = waited < self.limit && now >= self.spins_from;
        if spins {
            self.cpu_before_spin.get_or_insert_with(cpu);
        } else {
            self.end_spin(cpu);
        }
        spins
    }

    /// Called when there is something to do, whether or not the shard has waited.
    pub(super) fn end_wait(&mut self, cpu: impl FnOnce() -> Duration) {
        self.idle_since = None;
        self.end_spin(cpu);
    }

    fn end_spin(&mut self, cpu: impl FnOnce() -> Duration) {
        if let Some(before) = self.cpu_before_spin.take() {
            self.spin_cpu += cpu().saturating_sub(before);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn us(us: u64) -> Duration {
        Duration::from_micros(us)
    }

    /// Waits from one microsecond to another, and returns how many microseconds the shard spun.
    fn wait(policy: &mut SpinPolicy, from: u64, to: u64) -> usize {
        let spun = (from..to).take_while(|now| policy.should_spin(us(*now), || us(*now))).count();
        policy.end_wait(|| us(to));
        spun
    }

    #[test]
    fn spins_only_as_long_as_configured() {
        assert_eq!(wait(&mut SpinPolicy::new(Duration::ZERO), 0, 90), 0);
        let mut policy = SpinPolicy::new(us(30));
        assert_eq!([wait(&mut policy, 0, 90), wait(&mut policy, 100, 120)], [30, 20]);
        assert_eq!(policy.spin_cpu(), us(50));
    }

    #[test]
    fn sleeps_for_a_while_if_another_thread_wants_the_processor() {
        let mut policy = SpinPolicy::new(us(1000));
        policy.end_yield(us(0), us(80));
        assert_eq!(wait(&mut policy, 80, 180), 100, "the kernel's work for a flush isn't competition");
        policy.end_yield(us(1000), us(4000));
        assert_eq!([wait(&mut policy, 60_000, 60_100), wait(&mut policy, 62_000, 62_100)], [0, 100]);
    }

    #[test]
    fn a_busy_shard_yields_to_the_kernel_but_hardly_to_a_competitor() {
        // Returns how many event-loop iterations in 1000 end with a yield, if each iteration works for 100 us and each
        // yield takes `yield_us`.
        let yields_per_mille = |yield_us: u64| {
            let (mut policy, mut now) = (SpinPolicy::default(), Duration::ZERO);
            let turn = |_: &u32| {
                let began = now + us(100);
                let yields = policy.may_yield(began);
                now = began + us(if yields { yield_us } else { 0 });
                policy.end_yield(began, now);
                yields
            };
            (0..100_000).filter(turn).count() / 100
        };
        assert_eq!([1, 30, 3000].map(yields_per_mille), [1000, 1000, 0]);
    }
}
