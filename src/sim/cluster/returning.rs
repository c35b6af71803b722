//! A follower stops and returns while producers go on.

use super::producer::Producer;
use super::router::{Router, describe};
use super::{Cluster, ClusterLayout, FaultPlan, health, run_with_settings};
use crate::broker::{ProcessEnd, SimNode};
use crate::client::{Client, PRODUCE};
use crate::exec::Exec;
use crate::history::PartitionHistory;
use crate::producer::request;
use crate::txns::find_coordinator;
use crate::workload::SimPartition;
use futures_lite::future::or;
use ringlog_base::ErrorCode;
use ringlog_conf::{ConfigLayers, ValueSource};
use ringlog_seeds::Seeds;
use ringlog_wire::batch::{BatchBuilder, Codec, TRANSACTIONAL};
use ringlog_wire::generated::{ProduceRequest, ProduceResponse};
use std::rc::Rc;
use std::time::Duration;

const PLACE: SimPartition = (0, 0);

/// Runs a scenario with the leader and the only follower of a partition. The follower gets one batch for each fetch.
fn run(seed: u64, min_isr: u64, scenario: impl AsyncFn(&Rc<Cluster>, &Rc<SimNode>, &Rc<SimNode>)) {
    let layout =
        ClusterLayout { brokers: 2, coordinators: 1, factor: 2, min_isr, fault_plan: FaultPlan::Usual };
    let mut settings = ConfigLayers::default();
    let small_fetches = [("replica.fetch.max.bytes", "256"), ("replica.fetch.response.max.bytes", "1024")];
    for (key, value) in small_fetches.into_iter().chain([("transaction.state.log.replication.factor", "1")]) {
        settings.set(key, value, ValueSource::Flag("the run".to_owned()));
    }
    run_with_settings(&Exec::new(seed), layout, &settings, async |cluster| {
        cluster.nodes.iter().for_each(SimNode::launch);
        cluster.create_topic(PLACE.0, 1).await;
        cluster.histories.borrow_mut().insert(PLACE, PartitionHistory::default());
        health::wait_until_healthy(&cluster).await;
        let leader = usize::from(cluster.nodes[0].replicas()[0].leads.is_none());
        scenario(&cluster, &cluster.nodes[leader], &cluster.nodes[1 - leader]).await;
    });
}

async fn wait_for_isr(cluster: &Rc<Cluster>, leader: &SimNode, size: usize) {
    let client = Router::new(cluster.clone()).node(leader.id()).expect("it serves");
    let has_size = async || describe(&client, PLACE.0).await.is_some_and(|it| it[0].isr_nodes.len() == size);
    health::wait_until(cluster, "the in-sync replicas change", has_size).await;
}

/// The load is the highest that a random run draws.
#[test]
fn a_follower_that_fetches_one_batch_at_a_time_rejoins_under_steady_load() {
    Seeds::new(1, 10).run(|seed| {
        run(seed, 1, async |cluster, leader, follower| {
            follower.end(ProcessEnd::Stop).await;
            (0..4).for_each(|id| cluster.spawn(Producer::new(cluster.clone(), id, PLACE).run(30_000)));
            cluster.exec.sleep(Duration::from_secs(1)).await;
            assert!(leader.replicas()[0].end > 500, "the follower has much to copy");
            follower.launch();
            let began = cluster.exec.now();
            wait_for_isr(cluster, leader, 2).await;
            let time = cluster.exec.now() - began;
            assert!(time < Duration::from_secs(1), "it takes {time:?} to copy the records of a second");
        });
    });
}

/// `ProcessEnd::Stop` fails if anything is left unwritten.
#[test]
fn a_follower_stops_cleanly_although_its_leader_keeps_sending() {
    Seeds::new(1, 10).run(|seed| {
        run(seed, 1, async |cluster, leader, follower| {
            let client = Client::new(&cluster.exec, leader.connect().expect("it serves"));
            let batch = BatchBuilder::new(Codec::None, 1).record(1_767_225_600_000, None, Some(b"x")).build();
            let produce = async {
                loop {
                    client.call::<ProduceResponse>(PRODUCE, &request(PLACE, &batch, 1)).await;
                }
            };
            let stop = async {
                cluster.exec.sleep(Duration::from_millis(20)).await;
                let (shards, end) = (follower.shards(), follower.replicas()[0].end);
                assert!(end > 0, "the follower copies");
                follower.end(ProcessEnd::Stop).await;
                let facts =
                    shards.iter().flat_map(|shard| shard.replicas()).next().expect("it has a replica");
                assert_eq!(facts.durable, facts.end);
            };
            or(stop, produce).await;
        });
    });
}

/// Sends one record of an idempotent producer. The producers from 100 on are transactional.
async fn send(cluster: &Cluster, node: &SimNode, id: i64, sequence: i32) -> ErrorCode {
    let transactional_id = (id >= 100).then(|| id.to_string().into());
    let batch = BatchBuilder::new(Codec::None, 1).attributes(if id >= 100 { TRANSACTIONAL } else { 0 });
    let batch = batch.producer(id, 0, sequence).record(1_767_225_600_000, None, Some(b"x")).build();
    let request = ProduceRequest { transactional_id, ..request(PLACE, &batch, -1) };
    let client = Client::new(&cluster.exec, node.connect().expect("it serves"));
    let answer: ProduceResponse = client.call(PRODUCE, &request).await.unwrap();
    ErrorCode::from_code(answer.responses[0].partition_responses[0].error_code).unwrap()
}

/// Lets a node reject a batch of producer 0, which its log knows, and of 70 unknown producers. These overflow the
/// partition's list of 64. Then `repair` removes the cause of the error.
async fn check_that_no_batch_overtakes(
    cluster: &Rc<Cluster>,
    node: &SimNode,
    error: ErrorCode,
    repair: impl Future<Output = ()>,
) {
    for id in (1..=70).chain([0]) {
        assert_eq!(send(cluster, node, id, (id == 0).into()).await, error);
    }
    repair.await;
    health::wait_until(cluster, "appends", async || send(cluster, node, 99, 0).await.is_ok()).await;
    for (id, next, error) in [(0, 1, error), (1, 0, error), (70, 0, ErrorCode::NotEnoughReplicas)] {
        let send = async |ahead| send(cluster, node, id, next + ahead).await;
        assert_eq!([send(1).await, send(0).await, send(1).await], [error, ErrorCode::None, ErrorCode::None]);
    }
    cluster.exec.sleep(Duration::from_secs(10)).await;
    assert_eq!(send(cluster, node, 0, 9).await, ErrorCode::OutOfOrderSequenceNumber, "a real gap");
}

#[test]
fn no_batch_overtakes_one_that_found_too_few_replicas() {
    run(0, 2, async |cluster, leader, follower| {
        assert_eq!(send(cluster, leader, 0, 0).await, ErrorCode::None);
        follower.end(ProcessEnd::Stop).await;
        wait_for_isr(cluster, leader, 1).await;
        let restart = async { follower.launch() };
        check_that_no_batch_overtakes(cluster, leader, ErrorCode::NotEnoughReplicas, restart).await;
    });
}

#[test]
fn no_batch_overtakes_one_that_came_before_its_broker_was_the_leader() {
    run(0, 1, async |cluster, leader, follower| {
        assert_eq!(send(cluster, leader, 0, 0).await, ErrorCode::None);
        let hand_over = leader.end(ProcessEnd::Stop);
        check_that_no_batch_overtakes(cluster, follower, ErrorCode::NotLeaderOrFollower, hand_over).await;
    });
}

/// The coordinator that returns doesn't know the producer, and would answer with another error.
#[test]
fn no_batch_overtakes_one_whose_coordinator_was_down() {
    run(0, 1, async |cluster, leader, follower| {
        let client = Client::new(&cluster.exec, leader.connect().expect("it serves"));
        while find_coordinator(&client, 1, &"100".into()).await.is_none() {}
        follower.end(ProcessEnd::Stop).await;
        let mut id = 100;
        while send(cluster, leader, id, 0).await != ErrorCode::NotEnoughReplicas {
            id += 1;
            assert!(id < 200, "some transactional ID has its coordinator on the stopped broker");
        }
        follower.launch();
        health::wait_until_healthy(cluster).await;
        assert_eq!(send(cluster, leader, id, 1).await, ErrorCode::NotEnoughReplicas);
        assert_eq!(send(cluster, leader, id, 0).await, ErrorCode::InvalidProducerIdMapping);
    });
}
