//! A backlog behind a slow link, for which the copy opens several connections to the source's broker; and a broker
//! without any link to the source.

use super::{EVENTS, Pair, run_pair};
use crate::cluster::caller::Caller;
use crate::cluster::writer::Producer;
use crate::cluster::{ClusterLayout, FaultPlan, faults};
use crate::exec::Exec;
use ringlog_admin::partitions::Isolation;
use ringlog_seeds::Seeds;
use std::rc::Rc;
use std::time::Duration;

const LAYOUT: ClusterLayout =
    ClusterLayout { brokers: 1, coordinators: 0, factor: 1, min_isr: 1, fault_plan: FaultPlan::Usual };

/// The most connections that a copy has while its shards fetch in one lane each.
const FEW_CONNECTIONS: usize = 7;

async fn write(pair: &Pair, producer: &mut Producer, batches: usize) {
    let mut there = Caller::new(&pair.source);
    for _ in 0..batches {
        producer.write(&mut there, &pair.any_place()).await;
    }
}

async fn copy(pair: Rc<Pair>) {
    let (exec, network) = (&pair.copy.exec, &pair.copy.network);
    let (here, there) = (pair.copy.nodes[0].host(), pair.source.nodes[0].host());
    let until_connections = async |what, holds: fn(usize) -> bool| {
        let count = async |_: &mut Caller| holds(network.connections_between(here, there)).then_some(());
        Caller::new(&pair.copy).until(what, count).await;
    };
    pair.create_topic(EVENTS, 16, &[]).await;
    let mut producer = Producer::start(&mut Caller::new(&pair.source), None).await;
    producer.padding = 20_000;
    write(&pair, &mut producer, 150).await;
    network.limit(here, 1_000_000, Duration::from_millis(20));
    pair.create_mirror().await;
    until_connections("the copy opens further connections", |count| count > FEW_CONNECTIONS).await;
    for _ in 0..exec.below(5) {
        write(&pair, &mut producer, 10).await;
        pair.inject_fault().await;
    }
    faults::stop(&pair.source);
    faults::stop(&pair.copy);
    // Partitions return to the first lane meanwhile, and must go on there.
    until_connections("the further connections end", |count| count <= FEW_CONNECTIONS).await;
    producer.padding = 0;
    write(&pair, &mut producer, 50).await;
    for place in &pair.places.take() {
        pair.wait_until_copied(place).await;
        let read = async |cluster| Caller::new(cluster).read(place, Isolation::ReadUncommitted).await;
        assert!(read(&pair.copy).await == read(&pair.source).await, "{place:?} differs");
    }
}

#[test]
fn another_broker_supervises_while_the_first_cannot_reach_the_source() {
    Seeds::new(1, 6).run(|seed| {
        run_pair(&Exec::new(seed), [LAYOUT, ClusterLayout { brokers: 3, ..LAYOUT }], async |pair| {
            pair.create_mirror().await;
            pair.copy.network.cut(pair.copy.nodes[0].host(), pair.source.nodes[0].host());
            pair.create_topic(EVENTS, 1, &[]).await;
            pair.until("one broker stands in, and follows the new topic", |it| {
                it.topics.len() == 1
                    && it.findings.iter().filter(|it| it.text.contains("stands in")).count() == 1
            })
            .await;
            pair.copy.network.repair_all();
            pair.until("no broker stands in", |it| {
                it.findings.iter().all(|it| it.subject.as_str() != "supervisor")
            })
            .await;
        });
    });
}

#[test]
fn partitions_change_their_connections_without_harm() {
    Seeds::new(1, 20).run(|seed| run_pair(&Exec::new(seed), [LAYOUT; 2], copy));
}
