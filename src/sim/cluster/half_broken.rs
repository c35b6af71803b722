//! One broker is half broken while producers never pause. Every partition must make progress within seconds, and the
//! healthy brokers must keep their places (`docs/internals/design/failover.md`).

use super::links::{LARGE, SECOND, is_in_sync, is_ready, run, write};
use super::router::{Router, describe, metadata};
use super::{Cluster, health};
use crate::broker::{ProcessEnd, SimNode};
use crate::client::{Client, PRODUCE};
use crate::producer::request;
use futures_lite::future::or;
use ringlog_base::join_all;
use ringlog_seeds::Seeds;
use ringlog_wire::batch::{BatchBuilder, Codec};
use ringlog_wire::generated::produce_response::ProduceResponse;
use std::rc::Rc;
use std::time::Duration;

const PARTITIONS: i32 = 3;
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Writes records of 2 kB like a real client: it waits for each response, and asks only the broker that has refused a record
/// where to go next.
async fn produce(cluster: &Rc<Cluster>, partition: i32, wait_max: Duration) {
    let (exec, value) = (&cluster.exec, vec![7; 2000]);
    let batch = BatchBuilder::new(Codec::None, 0).record(1_767_225_600_000, None, Some(&value)).build();
    let connect = |id: i32| Client::new(exec, cluster.nodes[id as usize - 1].connect().expect("it serves"));
    let (mut client, mut began) = (connect(1), exec.now());
    loop {
        let answer: Option<ProduceResponse> =
            client.call(PRODUCE, &request((LARGE, partition), &batch, -1)).await;
        assert!(
            exec.now() - began <= wait_max,
            "partition {partition} has waited for {:?}",
            exec.now() - began
        );
        let is_written = answer.is_some_and(|it| it.responses[0].partition_responses[0].error_code == 0);
        exec.sleep(exec.micros(50_000, 150_000)).await;
        if is_written {
            began = exec.now();
        } else if let Some(leader @ 1..) =
            describe(&client, LARGE).await.map(|it| it[partition as usize].leader_id)
        {
            client = connect(leader);
        }
    }
}

/// Runs a scenario beside one producer for each partition.
async fn under_load(cluster: &Rc<Cluster>, wait_max: Duration, scenario: impl Future<Output = ()>) {
    let producers = async { drop(join_all((0..PARTITIONS).map(|it| produce(cluster, it, wait_max))).await) };
    or(scenario, producers).await;
}

pub(super) async fn leaders(cluster: &Rc<Cluster>, asked: i32) -> Vec<(i32, i32)> {
    let client = Router::new(cluster.clone()).node(asked).expect("it serves");
    describe(&client, LARGE)
        .await
        .expect("it answers")
        .iter()
        .map(|it| (it.leader_id, it.leader_epoch))
        .collect()
}

/// Breaks each broker in a run of its own, so that one run breaks the active controller.
fn survives(fault: impl Fn(&Rc<Cluster>, &Rc<SimNode>) + Sync) {
    Seeds::new(1, 4).run(|seed| {
        for victim in 0..3 {
            run(seed, PARTITIONS, async |cluster, _| {
                let (node, other) = (&cluster.nodes[victim], cluster.nodes[(victim + 1) % 3].id());
                under_load(cluster, WAIT_MAX, async {
                    cluster.exec.sleep(cluster.exec.micros(2_000_000, 3_000_000)).await;
                    let before = leaders(cluster, other).await;
                    fault(cluster, node);
                    cluster.exec.sleep(22 * SECOND).await;
                    for (before, now) in before.into_iter().zip(leaders(cluster, other).await) {
                        let kept = if before.0 == node.id() { now.0 != node.id() } else { now == before };
                        assert!(kept, "broker {} is broken, and {before:?} became {now:?}", node.id());
                    }
                    // Java's consumers stand still if they keep asking a broker that has outdated leader epochs.
                    let client = Router::new(cluster.clone()).node(node.id()).expect("it serves");
                    let listed = metadata(&client, LARGE).await.expect("it answers").brokers;
                    if listed.iter().any(|broker| broker.node_id == node.id()) {
                        assert_eq!(leaders(cluster, node.id()).await, leaders(cluster, other).await);
                    }
                    cluster.nodes.iter().for_each(|it| assert_eq!(is_ready(it), it.id() != node.id()));
                    cluster.network.repair_all();
                    node.clear_disk_fault();
                    health::wait_until(cluster, "the broker is back", async || is_ready(node)).await;
                })
                .await;
            });
        }
    });
}

fn cut(cluster: &Cluster, one: &SimNode, other: &SimNode) {
    cluster.network.cut(one.host(), other.host());
    cluster.network.cut(other.host(), one.host());
}

#[test]
fn a_leader_that_is_cut_off_from_all_sends_its_clients_on() {
    survives(|cluster, node| cluster.nodes.iter().for_each(|other| cut(cluster, node, other)));
}

#[test]
fn a_broker_that_loses_large_packets_steps_aside() {
    survives(|cluster, node| cluster.network.lose_large_packets(node.host()));
}

#[test]
fn a_broker_with_a_hung_disk_steps_aside() {
    survives(|_, node| node.stall_disk());
}

/// Two of the three links lead to the active controller.
#[test]
fn producers_go_on_whichever_link_is_cut() {
    for (one, other) in [(0, 1), (1, 2), (2, 0)] {
        run(0, PARTITIONS, async |cluster, _| {
            under_load(cluster, WAIT_MAX, async {
                cluster.exec.sleep(3 * SECOND).await;
                cut(cluster, &cluster.nodes[one], &cluster.nodes[other]);
                cluster.exec.sleep(6 * SECOND).await;
                let settled = leaders(cluster, 1).await;
                cluster.exec.sleep(20 * SECOND).await;
                assert_eq!(leaders(cluster, 1).await, settled, "nobody accuses the other in turn");
            })
            .await;
        });
    }
}

#[test]
fn a_broker_that_keeps_stalling_delays_nobody_for_long() {
    run(0, PARTITIONS, async |cluster, node| {
        let stall = async |times| {
            for _ in 0..times {
                node.pause(2 * SECOND);
                cluster.exec.sleep(8 * SECOND).await;
            }
        };
        under_load(cluster, WAIT_MAX, stall(3)).await;
        let stall_later = async {
            cluster.exec.sleep(SECOND).await;
            stall(3).await;
        };
        under_load(cluster, SECOND / 2, stall_later).await;
    });
}

/// The followers' connections to the old process stay silent for seconds, which says nothing about the new one.
#[test]
fn a_broker_that_returns_soon_after_a_power_cut_is_not_demoted() {
    Seeds::new(4, 40).run(|seed| {
        run(seed, PARTITIONS, async |cluster, _| {
            cluster.exec.sleep(5 * SECOND).await;
            let node = &cluster.nodes[leaders(cluster, 1).await[0].0 as usize - 1];
            node.end_now(ProcessEnd::PowerCut);
            cluster.exec.sleep(cluster.exec.micros(100_000, 1_500_000)).await;
            node.launch();
            cluster.exec.sleep(12 * SECOND).await;
            assert!(is_ready(node));
        });
    });
}

#[test]
fn the_last_broker_keeps_serving_if_the_others_are_down() {
    run(0, PARTITIONS, async |cluster, _| {
        // A broker that starts after the topics were created leads nothing.
        let node = &cluster.nodes[leaders(cluster, 1).await[0].0 as usize - 1];
        let before = leaders(cluster, node.id()).await;
        cluster
            .nodes
            .iter()
            .filter(|it| it.id() != node.id())
            .for_each(|other| other.end_now(ProcessEnd::Kill));
        cluster.exec.sleep(10 * SECOND).await;
        assert_eq!(leaders(cluster, node.id()).await, before);
        assert!(node.replicas().iter().any(|replica| replica.leads.is_some()));
    });
}

#[test]
fn unequal_disks_and_links_move_no_leader_and_remove_no_follower() {
    Seeds::new(1, 6).run(|seed| {
        run(seed, PARTITIONS, async |cluster, _| {
            let (exec, before) = (&cluster.exec, leaders(cluster, 1).await);
            for node in &cluster.nodes {
                node.slow_down_flushes(exec.micros(0, 400_000));
                cluster.network.limit(node.host(), 400_000 << exec.below(6), exec.micros(0, 75_000));
            }
            under_load(cluster, WAIT_MAX, async {
                for _ in 0..20 {
                    write(cluster, (LARGE, 0), 1, 200_000).await;
                    exec.sleep(SECOND).await;
                    assert!(is_in_sync(cluster, LARGE).await);
                }
            })
            .await;
            assert_eq!(leaders(cluster, 1).await, before);
        });
    });
}

#[test]
fn lost_packets_move_no_leader() {
    Seeds::new(1, 4).run(|seed| {
        run(seed, PARTITIONS, async |cluster, _| {
            let before = leaders(cluster, 1).await;
            cluster.network.lose_packets(2);
            cluster.exec.sleep(300 * SECOND).await;
            assert_eq!(leaders(cluster, 1).await, before);
        });
    });
}

#[test]
fn one_stalled_connection_moves_no_leader() {
    Seeds::new(1, 4).run(|seed| {
        run(seed, PARTITIONS, async |cluster, _| {
            let before = leaders(cluster, 1).await;
            for _ in 0..40 {
                // Three retransmissions take 0.25 + 0.5 + 1 s.
                cluster.network.stall_next_connection(7 * SECOND / 4);
                cluster.exec.sleep(cluster.exec.micros(8_000_000, 10_000_000)).await;
            }
            assert_eq!(leaders(cluster, 1).await, before);
        });
    });
}

#[test]
fn a_new_process_is_not_ready_before_the_others_reach_it() {
    run(0, PARTITIONS, async |cluster, node| {
        node.end(ProcessEnd::Stop).await;
        cluster.network.close_port(node.host(), true);
        node.launch();
        for _ in 0..200 {
            assert!(!is_ready(node));
            cluster.exec.sleep(SECOND / 20).await;
        }
        cluster.network.repair_all();
        health::wait_until(cluster, "the broker is ready", async || is_ready(node)).await;
    });
}
