//! All nodes are short of processor time. Moving a leader helps nobody then, but a real failure must still be noticed
//! (`docs/internals/design/failover.md`).

use super::Cluster;
use super::half_broken::leaders;
use super::links::{LARGE, SECOND, is_in_sync, run, write};
use crate::broker::{ProcessEnd, SimNode};
use futures_lite::future::or;
use ringlog_base::join_all;
use ringlog_seeds::Seeds;
use std::rc::Rc;
use std::time::Duration;

const PARTITIONS: i32 = 3;

/// Runs a scenario while each node runs for 20 to 60 ms at a time, and waits for up to 0.6 s in between.
async fn overloaded(cluster: &Cluster, scenario: impl Future<Output = ()>) {
    let exec = &cluster.exec;
    let starve = async |node: &SimNode| {
        for _ in 0..1000 {
            let pause = exec.micros(200_000, 600_000);
            node.pause(pause);
            exec.sleep(pause + exec.micros(20_000, 60_000)).await;
        }
    };
    let pauses = async {
        join_all(cluster.nodes.iter().map(|node| starve(node))).await;
        panic!("the overloaded cluster makes no progress");
    };
    or(scenario, pauses).await;
    exec.sleep(SECOND).await;
}

#[test]
fn pauses_of_all_nodes_move_no_leader() {
    Seeds::new(2, 12).run(|seed| {
        run(seed, PARTITIONS, async |cluster, _| {
            let before = leaders(cluster, 1).await;
            overloaded(cluster, async {
                for _ in 0..10 {
                    write(cluster, (LARGE, 0), 1, 2000).await;
                    cluster.exec.sleep(10 * SECOND).await;
                }
                cluster.create_topic_with(2, 1, 8192).await;
            })
            .await;
            assert_eq!(leaders(cluster, 1).await, before);
            assert!(is_in_sync(cluster, LARGE).await);
        });
    });
}

/// A flood keeps only its partition's leader busy. The pauses are like those of a real broker with 4 % of a core.
#[test]
fn a_busy_broker_keeps_its_partitions() {
    for victim in 0..3 {
        run(0, PARTITIONS, async |cluster, _| {
            let before = leaders(cluster, 1).await;
            for pause in [450, 500, 1000, 700, 400, 1100].repeat(8).into_iter().map(Duration::from_millis) {
                cluster.nodes[victim].pause(pause);
                cluster.exec.sleep(pause + SECOND / 50).await;
            }
            assert_eq!(leaders(cluster, 1).await, before);
        });
    }
}

/// Breaks a broker `calm` after an overload. Each broker has a run of its own, so that one run breaks the active controller.
fn is_replaced(calm: Duration, within: Duration, fault: impl Fn(&Rc<SimNode>)) {
    for victim in 0..3 {
        run(0, PARTITIONS, async |cluster, _| {
            let (node, other) = (&cluster.nodes[victim], cluster.nodes[(victim + 1) % 3].id());
            overloaded(cluster, cluster.exec.sleep(10 * SECOND)).await;
            cluster.exec.sleep(calm).await;
            fault(node);
            cluster.exec.sleep(within).await;
            let now = leaders(cluster, other).await;
            assert!(now.iter().all(|(leader, _)| *leader != node.id()), "broker {}: {now:?}", node.id());
        });
    }
}

#[test]
fn a_crashed_broker_gets_no_slack() {
    is_replaced(Duration::ZERO, 3 * SECOND, |node| node.end_now(ProcessEnd::Kill));
}

#[test]
fn a_frozen_broker_gets_bounded_slack_that_ends_after_the_overload() {
    is_replaced(Duration::ZERO, 19 * SECOND, |node| node.pause(20 * SECOND));
    is_replaced(25 * SECOND, 3 * SECOND, |node| node.pause(4 * SECOND));
}

#[test]
fn two_overloaded_nodes_replace_a_crashed_one() {
    for victim in 0..3 {
        run(0, PARTITIONS, async |cluster, _| {
            let (node, other) = (&cluster.nodes[victim], cluster.nodes[(victim + 1) % 3].id());
            overloaded(cluster, async {
                cluster.exec.sleep(10 * SECOND).await;
                node.end_now(ProcessEnd::Kill);
                cluster.exec.sleep(30 * SECOND).await;
                assert!(leaders(cluster, other).await.iter().all(|(leader, _)| *leader != node.id()));
            })
            .await;
        });
    }
}
