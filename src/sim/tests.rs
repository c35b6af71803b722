//! Tests that run many seeds.

use super::broker::ProcessEnd;
use super::compacted_topic;
use super::exec::Exec;
use super::seeds::{failed_seeds, number_from_env};
use super::workload::{SimRun, run};
use ringlog_conf::{ConfigLayers, ValueSource};

/// Number of seeds in a `cargo test`.
const SEEDS: u64 = 500;

/// Seeds that once failed.
const FAILED: &str = include_str!("seeds.txt");

/// Runs and logs one seed: `RINGLOG_SEED=7 cargo test --lib sim::tests::one_seed -- --nocapture`.
#[test]
fn one_seed() {
    if let Some(seed) = number_from_env("RINGLOG_SEED") {
        tracing_subscriber::fmt().with_max_level(tracing::Level::INFO).without_time().init();
        println!("{:?}", run(seed));
    }
}

/// Runs more seeds: `RINGLOG_SEEDS=10000 cargo test --release --lib sim::tests::more_seeds -- --nocapture`.
#[test]
fn more_seeds() {
    for seed in
        (SEEDS..SEEDS + number_from_env("RINGLOG_SEEDS").unwrap_or(0)).inspect(|seed| println!("seed {seed}"))
    {
        let _ = run(seed);
    }
}

#[test]
fn acknowledged_records_survive_every_seed() {
    let (mut acknowledged, mut commits, mut mixed_commits, mut transactions) = (0, 0, 0, 0);
    for seed in failed_seeds(FAILED).chain(0..SEEDS) {
        println!("seed {seed}");
        let outcome = run(seed);
        acknowledged += outcome.acknowledged;
        commits += outcome.commits;
        mixed_commits += outcome.mixed_commits;
        transactions += outcome.transactions;
    }
    println!(
        "{acknowledged} records, {commits} commits, {mixed_commits} mixed ones, {transactions} transactions"
    );
    assert!(transactions > 2 * 500, "transactions are committed: {transactions}");
    assert!(commits > 4 * 500, "groups do something: {commits} commits");
    assert!(mixed_commits > 4 * 500, "groups of both protocols do something: {mixed_commits} commits");
    assert!(acknowledged > 50 * 500, "the runs do something: {acknowledged} records");
}

#[test]
fn equal_seeds_give_equal_runs() {
    let first: Vec<_> = (0..8).map(run).collect();
    assert_eq!(first, (0..8).map(run).collect::<Vec<_>>());
    assert!(first.windows(2).all(|pair| pair[0].trace != pair[1].trace));
}

/// Ends the process or cuts the power at every disk operation of a round of compaction.
#[test]
fn compaction_survives_a_crash_at_every_step() {
    for (operation, seed) in (0..70).flat_map(|operation| (0..3).map(move |seed| (operation, seed))) {
        for how in [ProcessEnd::Kill, ProcessEnd::PowerCut] {
            println!("operation {operation}, seed {seed}, {how:?}");
            let exec = Exec::new(seed);
            let mut layers = ConfigLayers::default();
            layers.set("log.cleaner.backoff.ms", "500", ValueSource::Flag("the run".to_owned()));
            let run = SimRun::new(&exec, layers);
            run.run_to_end(compacted_topic::crash_in_round(run.clone(), operation, how));
        }
    }
}
