//! Tests that run many seeds.

use super::broker::ProcessEnd;
use super::compacted_topic;
use super::exec::Exec;
use super::workload::{SimRun, run, run_with};
use ringlog_conf::{ConfigLayers, ValueSource};
use ringlog_seeds::Seeds;

#[cfg(feature = "slow-tests")]
#[test]
fn acknowledged_records_survive_every_seed() {
    let runs = Seeds::new(16, 500).run(run);
    runs.assert_mean_above(2.0, "transactions", |run| run.transactions);
    runs.assert_mean_above(4.0, "commits of groups", |run| run.commits);
    runs.assert_mean_above(4.0, "commits of groups with both protocols", |run| run.mixed_commits);
    runs.assert_mean_above(20.0, "reads of the backlog", |run| run.backlog_reads);
    runs.assert_mean_above(50.0, "acknowledged records", |run| run.acknowledged);
}

#[test]
fn groups_and_transactions_work_with_acknowledgements_from_memory() {
    let runs = Seeds::new(2, 60).run(|seed| {
        let mut layers = ConfigLayers::default();
        layers.set("durability", "replicated", ValueSource::Flag("the run".to_owned()));
        run_with(seed, layers)
    });
    runs.assert_mean_above(0.5, "transactions", |run| run.transactions);
    runs.assert_mean_above(0.5, "commits of groups", |run| run.commits);
}

#[test]
fn equal_seeds_give_equal_runs() {
    let mut previous = None;
    Seeds::new(1, 8).run(|seed| {
        let outcome = run(seed);
        assert_eq!(outcome, run(seed));
        assert_ne!(previous.replace(outcome.trace), Some(outcome.trace), "another seed is another run");
    });
}

/// Ends the process or cuts the power at every disk operation of a round of compaction.
#[test]
fn compaction_survives_a_crash_at_every_step() {
    const OPERATIONS: u64 = 70;
    // The crash points of consecutive seeds are five or six disk operations apart, so even a few seeds span the whole
    // compaction round.
    Seeds::new(13, 3 * 2 * OPERATIONS).run(|seed| {
        let (history, crash) = (seed / (2 * OPERATIONS), seed * 11 % (2 * OPERATIONS));
        let how = if crash.is_multiple_of(2) { ProcessEnd::Kill } else { ProcessEnd::PowerCut };
        let exec = Exec::new(history);
        let mut layers = ConfigLayers::default();
        layers.set("log.cleaner.backoff.ms", "500", ValueSource::Flag("the run".to_owned()));
        let run = SimRun::new(&exec, layers);
        run.run_to_end(compacted_topic::crash_in_round(run.clone(), crash / 2, how));
    });
}
