//! Tests that run many seeds of clusters.

use super::{ClusterRunResult, FaultPlan};
use crate::seeds::{failed_seeds, number_from_env};
use tracing::Level;

/// Number of seeds in a `cargo test`.
const SEEDS: u64 = 60;

/// Number of seeds in which voters join and leave.
const CHANGING_SEEDS: u64 = 25;

/// Number of seeds in which disks hang.
const HANGING_SEEDS: u64 = 10;

/// Seeds that once failed.
const FAILED: &str = include_str!("../cluster-seeds.txt");

fn run(seed: u64) -> ClusterRunResult {
    super::run(seed, FaultPlan::Usual)
}

/// Runs and logs one seed:
/// `RINGLOG_CLUSTER_SEED=7 cargo test --lib sim::cluster::tests::one_seed -- --nocapture`.
/// `RINGLOG_DEBUG=1` logs more. `RINGLOG_CLUSTER_PLOT` selects the faults: with 1 voters change, with 2 disks hang.
#[test]
fn one_seed() {
    if let Some(seed) = number_from_env("RINGLOG_CLUSTER_SEED") {
        let level = if number_from_env("RINGLOG_DEBUG").is_some() { Level::DEBUG } else { Level::INFO };
        tracing_subscriber::fmt().with_max_level(level).without_time().init();
        let fault_plan = match number_from_env("RINGLOG_CLUSTER_PLOT") {
            Some(1) => FaultPlan::VotersChange,
            Some(2) => FaultPlan::DisksHang,
            _ => FaultPlan::Usual,
        };
        println!("{:?}", super::run(seed, fault_plan));
    }
}

#[test]
fn acknowledged_records_survive_every_seed() {
    let mut acknowledged = 0;
    for seed in failed_seeds(FAILED).chain(0..SEEDS) {
        println!("seed {seed}");
        acknowledged += run(seed).acknowledged;
    }
    assert!(acknowledged > 300 * 60, "the runs do something: {acknowledged} records");
}

#[test]
fn acknowledged_records_survive_voter_changes() {
    let mut changes = 0;
    let from = number_from_env("RINGLOG_CLUSTER_FROM").unwrap_or(0);
    for seed in from..from + number_from_env("RINGLOG_CLUSTER_SEEDS").unwrap_or(CHANGING_SEEDS) {
        println!("seed {seed}");
        changes += u64::from(super::run(seed, FaultPlan::VotersChange).voter_changes);
    }
    assert!(changes > CHANGING_SEEDS, "voters come and go: {changes} times");
}

#[test]
fn acknowledged_records_survive_hanging_disks() {
    let from = number_from_env("RINGLOG_CLUSTER_FROM").unwrap_or(0);
    for seed in from..from + number_from_env("RINGLOG_CLUSTER_SEEDS").unwrap_or(HANGING_SEEDS) {
        println!("seed {seed}");
        super::run(seed, FaultPlan::DisksHang);
    }
}

#[test]
fn equal_seeds_give_equal_runs() {
    let first: Vec<_> = (0..6).map(run).collect();
    assert_eq!(first, (0..6).map(run).collect::<Vec<_>>());
    assert!(first.windows(2).all(|pair| pair[0].trace != pair[1].trace));
}

/// Runs more seeds: `RINGLOG_CLUSTER_SEEDS=100 cargo test --lib sim::cluster::tests::more_seeds -- --nocapture`.
/// `RINGLOG_CLUSTER_FROM` sets the first seed. Every tenth seed runs twice.
#[test]
fn more_seeds() {
    let from = number_from_env("RINGLOG_CLUSTER_FROM").unwrap_or(0);
    for seed in from..from + number_from_env("RINGLOG_CLUSTER_SEEDS").unwrap_or(0) {
        let outcome = run(seed);
        println!("seed {seed}: {outcome:?}");
        assert!(!seed.is_multiple_of(10) || run(seed) == outcome, "a seed is a run");
    }
}
