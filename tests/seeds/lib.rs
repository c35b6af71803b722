//! Selects the seeds that a randomized test runs.
//!
//! | `RINGLOG_SEEDS` | seeds |
//! |---|---|
//! | not set | the seeds that once failed, and a sample |
//! | `all` | the seeds that once failed, and the test's full number |
//! | `7` | only seed 7 |
//! | `1000..5000` | only this range |

use std::ops::Range;

/// The seeds of one test.
#[derive(Debug, PartialEq, Eq)]
pub struct Seeds {
    failed: Vec<u64>,
    range: Range<u64>,
    selection: Selection,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Selection {
    Sample,
    All,
    /// The user has selected specific seeds with `RINGLOG_SEEDS`.
    Named,
}

impl Seeds {
    /// Creates a selection. `cargo test` runs `sample` seeds, and `RINGLOG_SEEDS=all` runs `all` seeds.
    #[must_use]
    pub fn new(sample: u64, all: u64) -> Self {
        #[expect(clippy::disallowed_methods, reason = "the environment selects the seeds")]
        let setting = std::env::var("RINGLOG_SEEDS").ok();
        Seeds::select(setting.as_deref(), sample, all)
    }

    /// Like `new`, for a test of which even one seed is too slow for `cargo test`. `None` unless `RINGLOG_SEEDS` is set.
    #[must_use]
    pub fn on_request(all: u64) -> Option<Self> {
        Some(Seeds::new(1, all)).filter(|seeds| seeds.selection != Selection::Sample)
    }

    fn select(setting: Option<&str>, sample: u64, all: u64) -> Self {
        let number =
            |text: &str| text.parse::<u64>().expect("RINGLOG_SEEDS is `all`, `SEED` or `FIRST..END`");
        let (range, selection) = match setting {
            None => (0..sample, Selection::Sample),
            Some("all") => (0..all, Selection::All),
            Some(text) => match text.split_once("..") {
                Some((first, end)) => (number(first)..number(end), Selection::Named),
                None => (number(text)..number(text) + 1, Selection::Named),
            },
        };
        assert!(!range.is_empty(), "the range of seeds is empty");
        Seeds { failed: Vec::new(), range, selection }
    }

    /// Adds the seeds that failed in the past. Each line of `list` begins with a seed, or with `#` if it is a comment.
    #[must_use]
    pub fn with_failed(mut self, list: &str) -> Self {
        if self.selection != Selection::Named {
            let seeds = list.lines().filter(|line| !line.starts_with('#')).map(|line| {
                line.split(' ').next().and_then(|seed| seed.parse().ok()).expect("a line begins with a seed")
            });
            self.failed = seeds.filter(|seed| !self.range.contains(seed)).collect();
        }
        self
    }

    /// Runs `test` with each seed. The last line of a failed test's output names the seed.
    #[expect(clippy::print_stdout, reason = "the test harness shows the output of failed tests")]
    pub fn run<T>(self, mut test: impl FnMut(u64) -> T) -> Outcomes<T> {
        let seeds = self.failed.into_iter().chain(self.range);
        let all = seeds.inspect(|seed| println!("seed {seed}")).map(&mut test).collect();
        Outcomes { all, selection: self.selection }
    }

    /// Like `run`, for seeds that take seconds. Each seed that once failed gets a thread, which is named after it.
    pub fn run_in_threads<T: Send>(mut self, test: impl Fn(u64) -> T + Sync) -> Outcomes<T> {
        let test = &test;
        std::thread::scope(|scope| {
            let spawn = |seed| {
                let thread = std::thread::Builder::new().name(format!("seed {seed}"));
                thread.spawn_scoped(scope, move || test(seed)).expect("a thread starts")
            };
            let threads: Vec<_> = self.failed.drain(..).map(spawn).collect();
            let mut outcomes = self.run(test);
            outcomes.all.extend(threads.into_iter().map(|thread| thread.join().expect("the seed passes")));
            outcomes
        })
    }
}

/// What the runs of a test returned.
pub struct Outcomes<T> {
    all: Vec<T>,
    selection: Selection,
}

impl<T> Outcomes<T> {
    /// Asserts that the mean of `count` is above `least`, because a run in which nothing happens passes every check.
    /// Seeds selected by the user are exempt, because a single run may be idle. A small sample varies widely, so it
    /// needs only a fifth of the mean.
    pub fn assert_mean_above(&self, least: f64, what: &str, count: impl Fn(&T) -> u64) {
        let mean = self.all.iter().map(count).sum::<u64>() as f64 / self.all.len() as f64;
        let least = match self.selection {
            Selection::Named => return,
            Selection::Sample => least / 5.0,
            Selection::All => least,
        };
        assert!(mean > least, "the runs are too idle: {mean:.2} {what} in each");
    }

    /// Asserts that the runs had this many different outcomes. Seeds selected by the user are exempt.
    pub fn assert_kinds(&self, expected: usize)
    where
        T: Ord + std::fmt::Debug,
    {
        let kinds: std::collections::BTreeSet<_> = self.all.iter().collect();
        let is_exempt = self.selection == Selection::Named;
        assert!(is_exempt || kinds.len() == expected, "{expected} kinds are expected: {kinds:?}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(setting: Option<&str>) -> Vec<u64> {
        Seeds::select(setting, 2, 4).with_failed("# bugs\n9 a bug\n1 another bug\n").run(|seed| seed).all
    }

    #[test]
    fn failed_seeds_run_unless_the_user_names_others() {
        assert_eq!(selected(None), [9, 0, 1]);
        assert_eq!(selected(Some("all")), [9, 0, 1, 2, 3]);
        assert_eq!(selected(Some("7")), [7]);
        assert_eq!(selected(Some("5..8")), [5, 6, 7]);
    }

    #[test]
    #[should_panic(expected = "too idle")]
    fn idle_runs_fail() {
        Seeds::select(None, 2, 4).run(|_| 0).assert_mean_above(0.5, "records", |records| *records);
    }
}
