//! Computes when each record is due to be sent (its "arrival"), for fixed, ramped, bursting and random rates. Times are
//! relative to the start of a load phase. No I/O.
//!
//! All producers share one schedule: producer `i` of `n` gets every n-th arrival, so together they send like a single
//! client. This is an open loop: a record that couldn't be sent in time stays due, and doesn't delay the schedule.

use ringlog_base::random::Random;
use std::time::Duration;

/// Nanoseconds in a second.
const SECOND: f64 = 1e9;

/// The number of records per second over time.
#[derive(Clone, Debug, PartialEq)]
pub enum Rate {
    /// A closed loop: records are sent as fast as acknowledgements allow.
    Max,
    /// Constant rate with even spacing, in records per second.
    Fixed(f64),
    /// The rate changes linearly from `from` to `to`, and then stays constant.
    Ramp {
        /// Records per second at the start.
        from: f64,
        /// Records per second at the end.
        to: f64,
        /// Duration of the change.
        over: Duration,
    },
    /// A base rate with a peak at the start of every period.
    Burst {
        /// Records per second between bursts.
        base: f64,
        /// Records per second within a burst.
        peak: f64,
        /// Time from the start of one burst to the next.
        every: Duration,
        /// Duration of a burst.
        lasts: Duration,
    },
    /// Random arrivals with this average rate per second: a Poisson process, which models many independent clients.
    Poisson(f64),
}

impl Rate {
    /// The average number of records per second over a time; `None` for a closed loop.
    #[must_use]
    pub fn mean(&self, over: Duration) -> Option<f64> {
        match self {
            Rate::Max => None,
            Rate::Fixed(rate) | Rate::Poisson(rate) => Some(*rate),
            Rate::Ramp { .. } | Rate::Burst { .. } => {
                let seconds = over.as_secs_f64().max(1e-9);
                Some(self.count_until(seconds) / seconds)
            }
        }
    }

    /// The most arrivals between two times in seconds, with a margin for chance.
    #[must_use]
    pub fn count_max(&self, from: f64, to: f64) -> f64 {
        let expected =
            if self.is_open() { self.count_until(to) - self.count_until(from) } else { f64::INFINITY };
        expected.ceil() + if matches!(self, Rate::Poisson(_)) { 4.0 * expected.sqrt() } else { 0.0 }
    }

    /// Whether records are sent at given times, regardless of the broker's speed.
    #[must_use]
    pub fn is_open(&self) -> bool {
        *self != Rate::Max
    }

    /// The number of arrivals up to a time in seconds.
    fn count_until(&self, seconds: f64) -> f64 {
        match self {
            Rate::Max => f64::INFINITY,
            Rate::Fixed(rate) | Rate::Poisson(rate) => rate * seconds,
            Rate::Ramp { from, to, over } => {
                let over = over.as_secs_f64();
                let ramped = seconds.min(over);
                from * ramped + (to - from) * ramped * ramped / (2.0 * over) + to * (seconds - ramped)
            }
            Rate::Burst { base, peak, every, lasts } => {
                let (every, lasts) = (every.as_secs_f64(), lasts.as_secs_f64());
                let whole = (seconds / every).floor();
                let rest = seconds - whole * every;
                let in_burst = rest.min(lasts);
                whole * (peak * lasts + base * (every - lasts)) + peak * in_burst + base * (rest - in_burst)
            }
        }
    }

    /// The time of arrival `number`, counted from 0, in nanoseconds. Not for `Max` and `Poisson`.
    fn time_of(&self, number: f64) -> f64 {
        match self {
            Rate::Max | Rate::Poisson(_) => 0.0,
            Rate::Fixed(rate) => number * SECOND / rate,
            Rate::Ramp { from, to, over } => {
                let over = over.as_secs_f64();
                let ramped = (from + to) / 2.0 * over;
                if number >= ramped {
                    return (over + (number - ramped) / to) * SECOND;
                }
                // Solves from·t + (to - from)/(2·over)·t² = number, in the form that is numerically stable for either
                // sign.
                let half = (to - from) / (2.0 * over);
                let root = (from * from + 4.0 * half * number).max(0.0).sqrt();
                if number == 0.0 { 0.0 } else { 2.0 * number / (from + root) * SECOND }
            }
            Rate::Burst { base, peak, every, lasts } => {
                let (every, lasts) = (every.as_secs_f64(), lasts.as_secs_f64());
                let burst = peak * lasts;
                let period = burst + base * (every - lasts);
                let whole = (number / period).floor();
                let rest = number - whole * period;
                let within = if rest < burst { rest / peak } else { lasts + (rest - burst) / base };
                (whole * every + within) * SECOND
            }
        }
    }
}

/// The times at which one producer's records are due.
#[derive(Clone, Debug)]
pub struct Schedule {
    rate: Rate,
    next: u64,
    stride: u64,
    /// Time of the next arrival.
    due: u64,
    random: Random,
}

impl Schedule {
    /// The arrivals of producer `producer` of `producers`.
    ///
    /// # Panics
    /// If `producer` isn't less than `producers`.
    #[must_use]
    pub fn new(rate: &Rate, producer: u32, producers: u32, seed: u64) -> Self {
        assert!(producer < producers, "producer {producer} of {producers}");
        let mut schedule = Schedule {
            rate: rate.clone(),
            next: u64::from(producer),
            stride: u64::from(producers),
            due: 0,
            random: Random::stream(seed, 0xa117 + u64::from(producer)),
        };
        schedule.due = match &schedule.rate {
            Rate::Poisson(_) => schedule.pause(),
            other => other.time_of(schedule.next as f64) as u64,
        };
        schedule
    }

    /// Time at which the next record is due, in nanoseconds since the start of the phase. Always 0 in a closed loop.
    #[must_use]
    pub fn due(&self) -> u64 {
        self.due
    }

    /// Moves on to the next arrival.
    pub fn advance(&mut self) {
        self.next += self.stride;
        self.due = match &self.rate {
            Rate::Poisson(_) => self.due.saturating_add(self.pause()),
            other => other.time_of(self.next as f64) as u64,
        };
    }

    /// Moves past the arrivals before `end`, but past at most `limit`. Calls `each` with their times and counts. Billions may
    /// be overdue, so later arrivals are taken in growing groups, each with its earliest time.
    pub fn take_until(&mut self, end: u64, limit: u64, each: &mut dyn FnMut(u64, u64)) {
        let mut taken = 0;
        while self.due < end && taken < limit {
            let mut count = (1 + taken / 4096).min(limit - taken);
            while self.due_after(count - 1) >= end {
                count /= 2;
            }
            each(self.due, count);
            (self.due, self.next) = (self.due_after(count - 1), self.next + (count - 1) * self.stride);
            self.advance();
            taken += count;
        }
    }

    /// When the record is due that comes `count` records after the next. For random arrivals it is the expected time.
    fn due_after(&self, count: u64) -> u64 {
        match self.rate {
            Rate::Poisson(rate) => self.due + ((count * self.stride) as f64 * SECOND / rate) as u64,
            _ => self.rate.time_of((self.next + count * self.stride) as f64) as u64,
        }
    }

    /// Draws the time until the next record is due. In a Poisson process, this time is exponentially distributed.
    fn pause(&mut self) -> u64 {
        let Rate::Poisson(rate) = self.rate else { return 0 };
        let uniform = ((self.random.next_u64() >> 11) as f64 + 0.5) / (1_u64 << 53) as f64;
        (-uniform.ln() * SECOND * self.stride as f64 / rate) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::Order;

    /// All arrivals of `producers` producers before `until`, in order.
    fn arrivals(rate: &Rate, producers: u32, until: u64) -> Vec<u64> {
        let mut all = Vec::new();
        for producer in 0..producers {
            let mut schedule = Schedule::new(rate, producer, producers, 1);
            while schedule.due() < until {
                all.push(schedule.due());
                schedule.advance();
            }
        }
        all.order();
        all
    }

    #[test]
    fn producers_share_a_rate_evenly() {
        let rate = Rate::Fixed(1000.0);
        let times = arrivals(&rate, 7, 1_000_000_000);
        assert_eq!(times.len(), 1000);
        assert!(times.windows(2).all(|pair| pair[1] - pair[0] == 1_000_000));
        assert_eq!(times, arrivals(&rate, 1, 1_000_000_000));
    }

    #[test]
    fn a_billion_overdue_arrivals_are_counted_exactly_in_few_steps() {
        for (limit, expected) in [(u64::MAX, 1_000_000_000), (12_345, 12_345)] {
            let (mut steps, mut total) = (0, 0);
            Schedule::new(&Rate::Fixed(2e7), 0, 2, 1).take_until(100_000_000_000, limit, &mut |_, count| {
                (steps, total) = (steps + 1, total + count);
            });
            assert!(total == expected && steps < 100_000, "{total} in {steps} steps");
        }
    }

    #[test]
    fn a_ramp_rises_falls_and_then_holds() {
        for (from, to) in [(100.0, 1100.0), (1100.0, 100.0)] {
            let rate = Rate::Ramp { from, to, over: Duration::from_secs(10) };
            let times = arrivals(&rate, 3, 12_000_000_000);
            let within = |a: u64, b: u64| {
                times.iter().filter(|at| (a * 1_000_000_000..b * 1_000_000_000).contains(at)).count() as f64
            };
            assert!((within(0, 10) - 6000.0).abs() <= 1.0);
            assert!((within(10, 12) - 2.0 * to).abs() <= 1.0);
            let first = from + (to - from) / 20.0;
            assert!((within(0, 1) - first).abs() <= 1.0, "{} for {first}", within(0, 1));
            assert!((rate.mean(Duration::from_secs(10)).unwrap() - 600.0).abs() < 1e-6);
        }
    }

    #[test]
    fn bursts_come_at_the_beginning_of_each_period() {
        let (every, lasts) = (Duration::from_secs(2), Duration::from_millis(500));
        let rate = Rate::Burst { base: 100.0, peak: 2000.0, every, lasts };
        let times = arrivals(&rate, 4, 4_000_000_000);
        let within = |a: u64, b: u64| times.iter().filter(|at| (a..b).contains(at)).count();
        assert_eq!(within(0, 500_000_000), 1000);
        assert_eq!(within(500_000_000, 2_000_000_000), 150);
        assert_eq!(within(2_000_000_000, 2_500_000_000), 1000);
        assert!((rate.mean(Duration::from_secs(4)).unwrap() - 575.0).abs() < 1e-6);
    }

    #[test]
    fn random_arrivals_have_the_rate_and_the_spread_of_a_poisson_process() {
        let times = arrivals(&Rate::Poisson(10_000.0), 8, 10_000_000_000);
        let count = times.len() as f64;
        assert!((count - 100_000.0).abs() < 1500.0, "{count}");
        // In a Poisson process, the counts in equal time spans have a variance equal to their mean.
        let mut counts = vec![0.0; 1000];
        times.iter().for_each(|at| counts[(at / 10_000_000) as usize] += 1.0);
        let mean = count / 1000.0;
        let variance = counts.iter().map(|n| (n - mean) * (n - mean)).sum::<f64>() / 1000.0;
        assert!((0.8..1.2).contains(&(variance / mean)), "{}", variance / mean);
        assert_eq!(times, arrivals(&Rate::Poisson(10_000.0), 8, 10_000_000_000), "same seed, same times");
    }
}
