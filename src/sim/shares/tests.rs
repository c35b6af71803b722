//! The share group on a single broker. `cluster::shares` runs it on clusters.

use super::caller::Caller;
use super::{Queue, ShareCounts, SharePlan, operator};
use crate::exec::Exec;
use crate::workload::{SimRun, draw_settings};
use ringlog_conf::ConfigLayers;
use ringlog_seeds::Seeds;

/// Also returns the number of records that the operator has removed.
fn run(seed: u64, has_operator: bool) -> (ShareCounts, u64) {
    let (exec, mut layers, mut counts) = (Exec::new(seed), ConfigLayers::default(), Default::default());
    draw_settings(&exec, &mut layers);
    let plan = SharePlan::draw(&exec, seed, 3000, &mut layers);
    let run = SimRun::new(&exec, layers);
    let faults = async || {
        for _ in 0..2 + exec.below(5) {
            // Requests that wait for the disk outlast the patience of members.
            for _ in 0..exec.below(5) {
                exec.sleep(exec.micros(0, 40_000)).await;
                run.node.stall_disk();
                exec.sleep(exec.micros(0, 40_000)).await;
                run.node.clear_disk_fault();
            }
            exec.sleep(exec.micros(0, 50_000)).await;
            run.inject_faults(false).await;
        }
    };
    run.run_to_end(async {
        run.node.start().await;
        let queue = Queue::create(&exec, plan, std::slice::from_ref(&run.node), 1).await;
        let disturb = async || {
            if has_operator {
                queue.spawn(&queue.writers, operator::remove_records(Caller::new(&queue)));
            }
            faults().await;
        };
        counts = (queue.run(disturb).await, queue.history.borrow().removed);
    });
    counts
}

#[test]
fn a_share_group_finishes_each_record_once() {
    let runs = Seeds::new(2, 300).run(|seed| run(seed, false).0);
    runs.assert_mean_above(50.0, "accepted records", |run| run.accepted);
    runs.assert_mean_above(10.0, "redeliveries", |run| run.redelivered);
    runs.assert_mean_above(2.0, "dead letters", |run| run.letters);
}

#[test]
fn removed_records_stay_removed_and_all_others_are_finished() {
    Seeds::new(2, 100)
        .run(|seed| run(seed, true).1)
        .assert_mean_above(2.0, "removed records", |count| *count);
}
