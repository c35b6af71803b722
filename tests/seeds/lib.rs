//! Selects the seeds that a randomized test runs.
//!
//! | `RINGLOG_SEEDS` | seeds |
//! |---|---|
//! | not set | a sample |
//! | `all` | the test's full number |
//! | `7` | only seed 7 |
//! | `1000..5000` | only this range |

use std::ops::Range;

/// Statistics of fewer runs depend on luck, and would fail after harmless changes of the code.
const STATISTICS_RUNS_MIN: usize = 20;

/// The seeds of one test.
#[derive(Debug, PartialEq, Eq)]
pub struct Seeds(Range<u64>);

impl Seeds {
    /// Creates a selection. `cargo test` runs `sample` seeds, and `RINGLOG_SEEDS=all` runs `all` seeds.
    #[must_use]
    pub fn new(sample: u64, all: u64) -> Self {
        #[expect(clippy::disallowed_methods, reason = "the environment selects the seeds")]
        let setting = std::env::var("RINGLOG_SEEDS").ok();
        Seeds::select(setting.as_deref(), sample, all)
    }

    fn select(setting: Option<&str>, sample: u64, all: u64) -> Self {
        let number =
            |text: &str| text.parse::<u64>().expect("RINGLOG_SEEDS is `all`, `SEED` or `FIRST..END`");
        let range = match setting {
            None => 0..sample,
            Some("all") => 0..all,
            Some(text) => match text.split_once("..") {
                Some((first, end)) => number(first)..number(end),
                None => number(text)..number(text) + 1,
            },
        };
        assert!(!range.is_empty(), "the range of seeds is empty");
        Seeds(range)
    }

    /// Runs `test` with each seed. The last line of a failed test's output names the seed.
    #[expect(clippy::print_stdout, reason = "the test harness shows the output of failed tests")]
    pub fn run<T>(self, test: impl FnMut(u64) -> T) -> Outcomes<T> {
        Outcomes(self.0.inspect(|seed| println!("seed {seed}")).map(test).collect())
    }
}

/// What the runs of a test returned. Its checks are statistics, which need `STATISTICS_RUNS_MIN` runs. So a test with a
/// smaller sample must demand its work of each single run too.
pub struct Outcomes<T>(Vec<T>);

impl<T> Outcomes<T> {
    /// Asserts that the mean of `count` is above `least`, because faults that meet no work prove nothing.
    #[expect(clippy::print_stdout, reason = "`--nocapture` shows how far a mean is from its bound")]
    pub fn assert_mean_above(&self, least: f64, what: &str, count: impl Fn(&T) -> u64) {
        let mean = self.0.iter().map(count).sum::<u64>() as f64 / self.0.len() as f64;
        println!("{mean:.2} {what} in each run");
        let is_enough = mean > least || self.0.len() < STATISTICS_RUNS_MIN;
        assert!(
            is_enough,
            "the runs are too idle: {mean:.2} {what} in each, and more than {least} are expected"
        );
    }

    /// Asserts that the runs had this many different outcomes.
    pub fn assert_kinds(&self, expected: usize)
    where
        T: Ord + std::fmt::Debug,
    {
        let kinds: std::collections::BTreeSet<_> = self.0.iter().collect();
        let is_enough = kinds.len() == expected || self.0.len() < STATISTICS_RUNS_MIN;
        assert!(is_enough, "{expected} kinds are expected: {kinds:?}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_setting_selects_the_seeds() {
        let selected = |setting| Seeds::select(setting, 2, 4).run(|seed| seed).0;
        assert_eq!(selected(None), [0, 1]);
        assert_eq!(selected(Some("all")), [0, 1, 2, 3]);
        assert_eq!(selected(Some("7")), [7]);
        assert_eq!(selected(Some("5..8")), [5, 6, 7]);
    }

    #[test]
    #[should_panic(expected = "too idle")]
    fn a_sample_needs_the_whole_mean() {
        Seeds::select(None, 20, 40).run(|_| 9).assert_mean_above(10.0, "records", |records| *records);
    }
}
