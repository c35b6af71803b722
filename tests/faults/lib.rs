//! Plants the faults of `faults.diff` in a copy of the broker, one at a time, and checks that the tests notice them.
//! The broker itself has no trace of them. `build.rs` makes the copy.
//!
//! `RINGLOG_FAULT=NAME cargo test -p ringlog-faults TEST -- --nocapture` plants only this fault. With `RINGLOG_SEED=N`
//! it runs one seed and prints the broker's log.

#![cfg(all(test, not(clippy)))]
#![allow(
    dead_code,
    unused_imports,
    unused_macros,
    unreachable_pub,
    reason = "the copy has no tests of its own"
)]

include!(concat!(env!("OUT_DIR"), "/src/lib.rs"));
include!(concat!(env!("OUT_DIR"), "/list.rs"));

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

thread_local! {
    static PLANTED: Cell<Option<Fault>> = const { Cell::new(None) };
}

/// Whether the test on this thread has planted the fault.
fn planted(fault: Fault) -> bool {
    PLANTED.get() == Some(fault)
}

/// Plants each fault that `faults.diff` assigns to `test`, and asserts that `run` panics with some seed.
fn assert_noticed<T>(test: &str, seeds: u64, run: impl Fn(u64) -> T) {
    let only = std::env::var("RINGLOG_FAULT").ok();
    let is_asked = |fault: Fault| only.as_ref().is_none_or(|only| *only == format!("{fault:?}"));
    assert!(FAULTS.iter().any(|(fault, ..)| is_asked(*fault)), "there is no fault {only:?}");
    let mut missed = Vec::new();
    for (fault, _, known) in FAULTS.iter().filter(|(fault, by, _)| *by == test && is_asked(*fault)) {
        PLANTED.set(Some(*fault));
        if let Some(seed) = only.as_ref().and_then(|_| std::env::var("RINGLOG_SEED").ok()) {
            tracing_subscriber::fmt().with_max_level(tracing::Level::DEBUG).without_time().init();
            run(seed.parse().expect("a seed is a number"));
            return;
        }
        let notices = |seed: &u64| catch_unwind(AssertUnwindSafe(|| run(*seed))).is_err();
        let seed = known.iter().copied().chain(0..seeds).find(notices);
        PLANTED.set(None);
        println!("{fault:?}: {test} {seed:?}");
        if seed.is_none() {
            missed.push(*fault);
        }
    }
    assert!(missed.is_empty(), "no seed of {test} notices {missed:?}");
}

#[test]
fn the_simulated_broker_notices_faults() {
    assert_noticed("broker", 3_000, sim::workload::run);
}

#[test]
fn simulated_clusters_notice_faults() {
    assert_noticed("clusters", 400, |seed| sim::cluster::run(seed, sim::cluster::FaultPlan::Usual));
}

#[test]
fn simulated_slow_links_notice_faults() {
    assert_noticed("links", 3, |seed| {
        sim::cluster::links::large_batch(seed);
        sim::cluster::links::catch_up(seed);
    });
}

#[test]
fn simulated_truncations_notice_faults() {
    assert_noticed("truncation", 400, sim::follower_log::run);
}

#[test]
fn simulated_damage_notices_faults() {
    assert_noticed("damage", 400, sim::follower_log::damage::run);
}

#[test]
fn the_model_of_replication_notices_faults() {
    assert_noticed("replication", 20_000, replica::model::run);
}

/// The "seeds" are the states from which the model explores all short histories.
#[test]
fn the_model_of_elections_notices_faults() {
    let starts = cluster::decide::model::starts();
    let explore = |start: u64| cluster::decide::model::explore(&starts[start as usize], 6).unwrap();
    assert_noticed("elections", starts.len() as u64, explore);
}

#[test]
fn histories_of_transactions_notice_faults() {
    assert_noticed("transactions", 3_000, txn::coordinator::tests::every::run);
}

#[test]
fn the_model_of_compaction_notices_faults() {
    assert_noticed("compaction", 600, log::compact::tests::run);
}

#[test]
fn the_model_of_the_quorum_notices_faults() {
    assert_noticed("quorum", 3_000, |seed| quorum::tests::run(seed, 3).unwrap());
}

#[test]
fn the_model_of_changing_voters_notices_faults() {
    assert_noticed("voters", 5_000, |seed| quorum::tests::members::run(seed).unwrap());
}
