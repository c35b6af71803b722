//! Tests that run many seeds of clusters.

use super::{FaultPlan, run};
use ringlog_seeds::Seeds;

#[test]
fn acknowledged_records_survive_every_seed() {
    let runs = Seeds::new(1, 60).run(|seed| run(seed, FaultPlan::Usual));
    runs.assert_mean_above(20.0, "reads of the backlog", |run| run.backlog_reads);
    runs.assert_mean_above(300.0, "acknowledged records", |run| run.acknowledged as u64);
}

#[cfg(feature = "slow-tests")]
#[test]
fn acknowledged_records_survive_voter_changes() {
    let runs = Seeds::new(1, 25).run(|seed| run(seed, FaultPlan::VotersChange));
    runs.assert_mean_above(1.0, "changes of voters", |run| run.voter_changes.into());
}

#[cfg(feature = "slow-tests")]
#[test]
fn acknowledged_records_survive_hanging_disks() {
    Seeds::new(1, 10).run(|seed| run(seed, FaultPlan::DisksHang));
}

#[cfg(feature = "slow-tests")]
#[test]
fn records_in_memory_survive_while_one_in_sync_replica_runs() {
    let runs = Seeds::new(1, 30).run(|seed| run(seed, FaultPlan::Replicated));
    runs.assert_mean_above(100.0, "acknowledged records", |run| run.acknowledged as u64);
}

#[cfg(feature = "slow-tests")]
#[test]
fn equal_seeds_give_equal_runs() {
    let mut previous = None;
    Seeds::new(1, 6).run(|seed| {
        let plan = if seed.is_multiple_of(2) { FaultPlan::VotersChange } else { FaultPlan::Usual };
        let outcome = run(seed, plan);
        assert_eq!(outcome, run(seed, plan));
        assert_ne!(previous.replace(outcome.trace), Some(outcome.trace), "another seed is another run");
    });
}

#[cfg(feature = "slow-tests")]
#[test]
fn acknowledged_records_survive_moves_between_disks() {
    let runs = Seeds::new(1, 40).run(|seed| run(seed, FaultPlan::SeveralDisks));
    runs.assert_mean_above(300.0, "acknowledged records", |run| run.acknowledged as u64);
}
