//! Clusters on realistic networks: slow links, slow name servers and closed ports. Time is simulated, so a seed always
//! gives the same durations.

use super::router::{Router, describe};
use super::{Cluster, ClusterLayout, FaultPlan, health, run_scenario, run_with_settings};
use crate::broker::{ProcessEnd, SimNode};
use crate::client::PRODUCE;
use crate::exec::Exec;
use crate::history::PartitionHistory;
use crate::producer::request;
use crate::workload::SimPartition;
use futures_lite::future::or;
use ringlog_base::join_all;
use ringlog_cluster::{Command, ConfigEdit, ConfigTarget};
use ringlog_conf::{ConfigLayers, FOLLOWER_THROTTLE_KEY, LEADER_THROTTLE_KEY};
use ringlog_metrics::condition::Condition;
use ringlog_seeds::Seeds;
use ringlog_wire::batch::{BatchBuilder, Codec};
use ringlog_wire::generated::produce_response::ProduceResponse;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

const LAYOUT: ClusterLayout =
    ClusterLayout { brokers: 3, coordinators: 0, factor: 3, min_isr: 2, fault_plan: FaultPlan::Usual };

/// The topic that gets a backlog, and the topic that stays in sync.
pub(super) const LARGE: u32 = 0;
const SMALL: u32 = 1;

pub(super) const SECOND: Duration = Duration::from_secs(1);

/// Runs a scenario in a healthy cluster with the default settings. The scenario gets the third broker.
pub(super) fn run(seed: u64, partitions: i32, scenario: impl AsyncFn(&Rc<Cluster>, &Rc<SimNode>)) {
    run_with(seed, partitions, &[], scenario);
}

/// Like `run`, with more settings.
pub(super) fn run_with(
    seed: u64,
    partitions: i32,
    more: &[(&str, &str)],
    scenario: impl AsyncFn(&Rc<Cluster>, &Rc<SimNode>),
) {
    let mut settings = ConfigLayers::default();
    for &(key, value) in [("journal.bytes", "131072")].iter().chain(more) {
        settings.set(key, value, ringlog_conf::ValueSource::Flag("the run".to_owned()));
    }
    run_with_settings(&Exec::new(seed), LAYOUT, &settings, async |cluster| {
        cluster.nodes.iter().for_each(SimNode::launch);
        // A broker that isn't in service yet when a topic is created never becomes a preferred leader.
        let all_serve = async || match super::router::Router::new(cluster.clone()).any() {
            Some(client) => super::router::metadata(&client, LARGE)
                .await
                .is_some_and(|it| it.brokers.len() == cluster.nodes.len()),
            None => false,
        };
        health::wait_until(&cluster, "all brokers are in service", all_serve).await;
        for (topic, partitions) in [(LARGE, partitions), (SMALL, 3)] {
            // Hundreds of tiny segments would take most of the time of these scenarios, which are about the network.
            cluster.create_topic_with(topic, partitions, 8192).await;
            cluster.histories.borrow_mut().insert((topic, 0), PartitionHistory::default());
        }
        health::wait_until_healthy(&cluster).await;
        scenario(&cluster, &cluster.nodes[2]).await;
    });
}

/// Writes batches with acks=all. Returns their size.
pub(super) async fn write(
    cluster: &Rc<Cluster>,
    place: SimPartition,
    batches: usize,
    value_bytes: usize,
) -> u64 {
    let value = vec![7; value_bytes];
    let batch =
        BatchBuilder::new(Codec::None, 1_767_225_600_000).record(1_767_225_600_000, None, Some(&value));
    let (batch, mut router, mut left) = (batch.build(), Router::new(cluster.clone()), batches);
    while left > 0 {
        let answer: Option<ProduceResponse> = match router.leader(place).await {
            Some(client) => client.call(PRODUCE, &request(place, &batch, -1)).await,
            None => None,
        };
        if answer.is_some_and(|answer| answer.responses[0].partition_responses[0].error_code == 0) {
            left -= 1;
        } else {
            router.forget_leader(place, true);
            cluster.pause().await;
        }
    }
    (batches * batch.len()) as u64
}

/// Stops a broker, and writes to all partitions of the large topic meanwhile. Returns the bytes that the broker missed.
async fn miss(
    cluster: &Rc<Cluster>,
    node: &SimNode,
    partitions: i32,
    batches: usize,
    value_bytes: usize,
) -> u64 {
    node.end(ProcessEnd::Stop).await;
    let mut bytes = 0;
    for partition in 0..partitions {
        bytes += write(cluster, (LARGE, partition), batches, value_bytes).await;
    }
    bytes
}

/// Whether all replicas of a topic are in sync, according to the first broker's metadata.
pub(super) async fn is_in_sync(cluster: &Rc<Cluster>, topic: u32) -> bool {
    let client = Router::new(cluster.clone()).node(1).expect("it serves");
    describe(&client, topic).await.is_some_and(|all| all.iter().all(|it| it.isr_nodes.len() == 3))
}

/// Starts a broker, and returns how long it takes to catch up. Meanwhile the broker must stay in the ISR of the small
/// topic, and writes to that topic must stay fast.
async fn time_to_catch_up(cluster: &Rc<Cluster>, node: &Rc<SimNode>, write_time_max: Duration) -> Duration {
    let (exec, began) = (&cluster.exec, cluster.exec.now());
    node.launch();
    health::wait_until(cluster, "the small topic is in sync", async || is_in_sync(cluster, SMALL).await)
        .await;
    health::wait_until(cluster, "the large topic is in sync", async || {
        let before = exec.now();
        write(cluster, (SMALL, 0), 1, 100).await;
        assert!(exec.now() - before < write_time_max, "a write has waited for {:?}", exec.now() - before);
        assert!(is_in_sync(cluster, SMALL).await, "the small topic has lost a follower");
        is_in_sync(cluster, LARGE).await
    })
    .await;
    exec.now() - began
}

/// Asserts that a link's bandwidth was well used, and that the link has carried little more than the backlog.
fn assert_no_waste(cluster: &Cluster, node: &SimNode, backlog: u64, rate: u64, time: Duration) {
    let (sent, ideal) =
        (cluster.network.bytes_sent_to(node.host()), Duration::from_millis(backlog * 1000 / rate));
    assert!(sent < backlog * 11 / 10, "{sent} bytes were sent for a backlog of {backlog}");
    assert!(time < ideal * 100 / 85 + SECOND, "it took {time:?} instead of {ideal:?}");
}

/// Tests a follower that catches up on more data than its link can carry within one request timeout.
pub(crate) fn catch_up(seed: u64) {
    const PARTITIONS: i32 = 48;
    const RATE: u64 = 1_500_000;
    run(seed, PARTITIONS, async |cluster, node| {
        let backlog = miss(cluster, node, PARTITIONS, 10, 20_000).await;
        cluster.network.limit(node.host(), RATE, cluster.exec.micros(100, 10_000));
        let time = time_to_catch_up(cluster, node, SECOND / 2).await;
        assert_no_waste(cluster, node, backlog, RATE, time);
    });
}

/// Tests a batch whose transfer takes twice as long as any request timeout.
pub(crate) fn large_batch(seed: u64) {
    const RATE: u64 = 40_000;
    run(seed, 1, async |cluster, node| {
        let backlog = miss(cluster, node, 1, 1, 900_000).await;
        cluster.network.limit(node.host(), RATE, Duration::from_millis(1));
        node.launch();
        let has_all = async || node.replicas().iter().any(|replica| replica.end > 0);
        health::wait_until(cluster, "the batch has arrived", has_all).await;
        let sent = cluster.network.bytes_sent_to(node.host());
        assert!(sent < backlog * 3 / 2, "{sent} bytes were sent for a backlog of {backlog}");
    });
}

/// Tests a follower whose reports are always older than the high watermark.
fn distant_follower(seed: u64) {
    run(seed, 1, async |cluster, node| {
        miss(cluster, node, 1, 1, 100).await;
        cluster.network.limit(node.host(), 25_000_000, cluster.exec.micros(20_000, 150_000));
        let produce = async || loop {
            write(cluster, (LARGE, 0), 1, 100).await;
            cluster.exec.sleep(cluster.exec.micros(0, 40_000)).await;
        };
        let join = async {
            node.launch();
            health::wait_until(cluster, "the idle topic is in sync", async || {
                is_in_sync(cluster, SMALL).await
            })
            .await;
            cluster.exec.sleep(SECOND).await;
            for _ in 0..40 {
                assert!(is_in_sync(cluster, LARGE).await, "the follower keeps up, but isn't in sync");
                cluster.exec.sleep(SECOND).await;
            }
        };
        or(join, or(or(produce(), produce()), or(produce(), produce()))).await;
    });
}

/// Tests partitions that change between bursts and pauses, on a healthy cluster.
fn prompt_acknowledgements(seed: u64) {
    const PARTITIONS: i32 = 6;
    run(seed, PARTITIONS, async |cluster, _| {
        let exec = &cluster.exec;
        let produce = async |partition| {
            for nth in 0..200 {
                let before = exec.now();
                write(cluster, (LARGE, partition), 1, 100).await;
                assert!(exec.now() - before < SECOND / 4, "a write has waited for {:?}", exec.now() - before);
                exec.sleep(exec.micros(0, if nth % 20 < 17 { 20_000 } else { 3_000_000 })).await;
            }
        };
        join_all((0..PARTITIONS).map(produce)).await;
    });
}

async fn set(cluster: &Cluster, target: ConfigTarget, name: &str, value: &str) {
    let edits = vec![(name.to_owned(), ConfigEdit::Set(value.to_owned()))];
    cluster.nodes[0].first_shard().expect("it serves").command(Command::EditConfigs { target, edits }).await;
}

pub(super) fn is_ready(node: &SimNode) -> bool {
    node.first_shard().is_some_and(|shard| shard.service_conditions().is_empty())
}

#[test]
fn a_follower_catches_up_at_the_speed_of_its_link_and_delays_no_producer() {
    Seeds::new(1, 2).run(catch_up);
}

#[test]
fn a_distant_follower_joins_while_producers_never_pause() {
    Seeds::new(1, 3).run(distant_follower);
}

#[test]
fn one_partition_fills_a_long_link() {
    const RATE: u64 = 2_500_000;
    run(0, 1, async |cluster, node| {
        let backlog = miss(cluster, node, 1, 300, 100_000).await;
        cluster.network.limit(node.host(), RATE, Duration::from_millis(75));
        let began = cluster.exec.now();
        node.launch();
        health::wait_until(cluster, "the topic is in sync", async || is_in_sync(cluster, LARGE).await).await;
        assert_no_waste(cluster, node, backlog, RATE, cluster.exec.now() - began - SECOND);
    });
}

#[test]
fn idle_partitions_cost_no_traffic() {
    let bytes_with = |partitions| {
        let bytes = Cell::new(0);
        run(0, partitions, async |cluster, node| {
            cluster.network.limit(node.host(), u64::from(u32::MAX), Duration::from_millis(1));
            cluster.exec.sleep(2 * SECOND).await;
            let before = cluster.network.bytes_sent_to(node.host());
            cluster.exec.sleep(40 * SECOND).await;
            bytes.set(cluster.network.bytes_sent_to(node.host()) - before);
            write(cluster, (LARGE, 0), 1, 100).await;
            assert!(is_in_sync(cluster, LARGE).await);
        });
        bytes.get()
    };
    let [few, many] = [24, 240].map(bytes_with);
    assert!(many < few * 5 / 4, "{few} and {many} bytes");
}

#[test]
fn no_acknowledgement_waits_for_a_timer() {
    Seeds::new(1, 3).run(prompt_acknowledgements);
}

#[test]
fn a_batch_may_take_any_time_to_arrive() {
    Seeds::new(1, 1).run(large_batch);
}

#[test]
fn a_leader_with_a_slow_disk_is_asked_only_once() {
    run(0, 1, async |cluster, node| {
        let backlog = miss(cluster, node, 1, 1, 400_000).await;
        // After a restart the leaders have to read the records from their disks.
        for other in &cluster.nodes[..2] {
            other.end(ProcessEnd::Stop).await;
        }
        cluster.nodes[..2].iter().for_each(SimNode::launch);
        write(cluster, (SMALL, 0), 1, 100).await;
        cluster.nodes[..2].iter().for_each(|other| other.slow_down_reads(12 * SECOND));
        cluster.network.limit(node.host(), 10_000_000, Duration::from_millis(1));
        node.launch();
        health::wait_until(cluster, "the topic is in sync", async || is_in_sync(cluster, LARGE).await).await;
        let sent = cluster.network.bytes_sent_to(node.host());
        assert!(sent < backlog * 3 / 2, "{sent} bytes were sent for a backlog of {backlog}");
    });
}

#[test]
fn a_throttle_holds_for_the_broker_however_many_shards_use_it() {
    let sides = [(FOLLOWER_THROTTLE_KEY, "follower"), (LEADER_THROTTLE_KEY, "leader")];
    for (seed, (partitions, (key, side))) in
        (0..).zip([(1, sides[0]), (8, sides[0]), (1, sides[1]), (1, sides[0])])
    {
        run(seed, partitions, async |cluster, node| {
            let backlog = miss(cluster, node, partitions, 160 / partitions as usize, 10_000).await;
            let replicas = cluster.nodes[0].replicas();
            let topic =
                replicas.iter().find(|replica| replica.end > 0).expect("it has records").partition.topic;
            set(cluster, ConfigTarget::Topic(topic), &format!("{side}.replication.throttled.replicas"), "*")
                .await;
            set(cluster, ConfigTarget::Brokers, key, &(backlog / 10).to_string()).await;
            let time = time_to_catch_up(cluster, node, SECOND / 2).await;
            assert!((5 * SECOND..11 * SECOND).contains(&time), "seed {seed}: {time:?} instead of 10 s");
        });
    }
}

#[test]
fn a_broker_with_a_slow_name_server_comes_back() {
    run(0, 3, async |cluster, node| {
        miss(cluster, node, 3, 1, 100).await;
        cluster.nodes.iter().for_each(|node| cluster.network.slow_down_lookups(node.host(), 5 * SECOND));
        node.launch();
        health::wait_until_healthy(cluster).await;
    });
}

#[test]
fn a_broker_with_a_closed_port_stays_out_of_service_until_it_is_open() {
    Seeds::new(1, 3).run(|seed| {
        run(seed, 3, async |cluster, _| {
            let node = &cluster.nodes[seed as usize % 3];
            cluster.network.close_port(node.host(), true);
            cluster.exec.sleep(12 * SECOND).await;
            for _ in 0..20 {
                for other in &cluster.nodes {
                    assert!(health::redirects_clients(cluster, node.id()).await, "it knows that others lead");
                    assert_eq!(is_ready(other), other.id() != node.id(), "broker {}", other.id());
                }
                write(cluster, (SMALL, 0), 1, 100).await;
                cluster.exec.sleep(SECOND).await;
            }
            let conditions = node.first_shard().expect("it serves").service_conditions();
            assert!(matches!(conditions[..], [Condition::PortClosed { .. }]), "{conditions:?}");
            cluster.network.close_port(node.host(), false);
            health::wait_until_healthy(cluster).await;
            assert!(is_ready(node));
        });
    });
}

#[test]
fn brokers_are_ready_if_the_only_voter_answers_at_the_first_attempt() {
    run_scenario(0, ClusterLayout { coordinators: 1, ..LAYOUT }, async |cluster| {
        let (brokers, voters) = cluster.nodes.split_at(3);
        voters[0].launch();
        cluster.exec.sleep(2 * SECOND).await;
        brokers.iter().for_each(SimNode::launch);
        health::wait_until(&cluster, "all brokers are ready", async || brokers.iter().all(|it| is_ready(it)))
            .await;
    });
}
