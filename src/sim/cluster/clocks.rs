//! The wall clock of one node is wrong by more than any retention (`docs/internals/design/disks.md`).

use super::caller::{Caller, To};
use super::links::SECOND;
use super::writer::{Producer, commit, committed};
use super::{Cluster, ClusterLayout, FaultPlan, health, run_with_settings};
use crate::broker::{ProcessEnd, SimNode};
use crate::exec::Exec;
use crate::workload::topic_name;
use ringlog_admin::{Place, topics};
use ringlog_conf::{ConfigLayers, ValueSource};
use ringlog_metrics::condition::Condition;
use ringlog_seeds::Seeds;
use std::rc::Rc;

const DAY_MS: i64 = 86_400_000;

/// Their coordinators are on different brokers.
const GROUPS: [&str; 3] = ["a", "b", "c"];

/// The topics with the default retention, and with a retention of 20 s.
const KEPT: u32 = 0;
const BRIEF: u32 = 1;

fn places(topic: u32) -> [Place; 3] {
    [0, 1, 2].map(|index| (topic_name(topic), index))
}

fn run(seed: u64, brokers: i16, scenario: impl AsyncFnOnce(&Rc<Cluster>, &mut Caller)) {
    let mut settings = ConfigLayers::default();
    for (key, value) in [
        ("journal.bytes", "131072"),
        ("offsets.topic.replication.factor", &brokers.to_string()),
        ("transaction.state.log.replication.factor", &brokers.to_string()),
        ("transaction.state.log.min.isr", "1"),
        ("offsets.topic.num.partitions", "3"),
        ("transaction.state.log.num.partitions", "3"),
        ("log.retention.check.interval.ms", "500"),
        ("offsets.retention.check.interval.ms", "500"),
        ("transaction.remove.expired.transaction.cleanup.interval.ms", "500"),
    ] {
        settings.set(key, value, ValueSource::Flag("the run".to_owned()));
    }
    let (factor, brokers) = (brokers, brokers.into());
    let layout = ClusterLayout { brokers, coordinators: 0, factor, min_isr: 1, fault_plan: FaultPlan::Usual };
    run_with_settings(&Exec::new(seed), layout, &settings, async |cluster| {
        cluster.nodes.iter().for_each(SimNode::launch);
        health::wait_until_healthy(&cluster).await;
        let mut caller = Caller::new(&cluster);
        for (topic, retention) in [(KEPT, "604800000"), (BRIEF, "20000")] {
            let own = [("retention.ms", Some(retention)), ("message.timestamp.type", Some("LogAppendTime"))];
            let create = topics::create(topics::new_topic(&topic_name(topic), 3, factor, &own), false, 5000);
            caller.run(&To::Any, &create).await;
        }
        scenario(&cluster, &mut caller).await;
    });
}

/// Writes records and offsets, and uses a transactional ID on each coordinator. Then checks that `change` expires none of them.
async fn survive(caller: &mut Caller, change: impl Future<Output = ()>) {
    let mut written = Vec::new();
    for (place, name) in places(KEPT).into_iter().zip(GROUPS) {
        let mut producer = Producer::start(caller, None).await;
        producer.write(caller, &place).await;
        let batch = producer.batch(caller, &place);
        let offset = producer.deliver(caller, &place, &batch).await;
        commit(caller, name, &place, offset).await;
        let id = Producer::start(caller, Some(name)).await.id;
        written.push((place, name, producer, batch, offset, id));
    }
    change.await;
    for (place, name, producer, batch, offset, id) in written {
        assert_eq!(caller.range(&place).await.0, 0, "records have expired");
        assert_eq!(
            committed(caller, name).await.get(&place).map(|it| it.0),
            Some(offset),
            "an offset has expired"
        );
        assert_eq!(producer.deliver(caller, &place, &batch).await, offset, "a producer has expired");
        assert_eq!(Producer::start(caller, Some(name)).await.id, id, "a transactional ID has expired");
    }
}

async fn write_brief(caller: &mut Caller) {
    let mut producer = Producer::start(caller, None).await;
    for place in places(BRIEF) {
        producer.write(caller, &place).await;
    }
}

/// For each partition of the brief topic, whether it has no records.
async fn are_empty(caller: &mut Caller) -> Vec<bool> {
    let mut found = Vec::new();
    for place in places(BRIEF) {
        let (start, end) = caller.range(&place).await;
        found.push(start == end);
    }
    found
}

/// Moves a node's clock, while it runs or between two processes.
async fn set_clock(cluster: &Rc<Cluster>, node: &Rc<SimNode>, error_ms: i64, end: Option<ProcessEnd>) {
    if let Some(how) = end {
        node.end(how).await;
        node.set_clock_error(error_ms);
        node.launch();
        health::wait_until(cluster, "the node serves", async || node.first_shard().is_some()).await;
    }
    node.set_clock_error(error_ms);
    cluster.exec.sleep(5 * SECOND).await;
}

fn delay_days(node: &SimNode) -> Option<i64> {
    match node.first_shard()?.expiry_condition()? {
        Condition::ExpiryDelayed { by_ms } => Some((by_ms.cast_signed() + DAY_MS / 2) / DAY_MS),
        _ => None,
    }
}

#[test]
fn one_wrong_clock_expires_nothing_early_and_stops_no_expiry() {
    Seeds::new(3, 12).run(|seed| {
        run(seed, 3, async |cluster, caller| {
            let node = &cluster.nodes[cluster.exec.below(3) as usize];
            let (days, end) = [(8, None), (-8, None), (400, Some(ProcessEnd::Kill))][seed as usize % 3];
            survive(caller, set_clock(cluster, node, days * DAY_MS, end)).await;
            assert_eq!(delay_days(node), (days > 0).then_some(days));
            write_brief(caller).await;
            cluster.exec.sleep(10 * SECOND).await;
            assert_eq!(are_empty(caller).await, [false; 3]);
            cluster.exec.sleep(15 * SECOND).await;
            assert_eq!(are_empty(caller).await, [true; 3]);
            survive(caller, set_clock(cluster, node, 0, None)).await;
            assert_eq!(delay_days(node), None);
        });
    });
}

#[test]
fn clocks_that_agree_after_a_downtime_expire_at_once() {
    run(0, 3, async |cluster, caller| {
        write_brief(caller).await;
        cluster.nodes.iter().for_each(|node| node.end_now(ProcessEnd::Kill));
        cluster.nodes.iter().for_each(|node| node.set_clock_error(8 * DAY_MS));
        cluster.nodes.iter().for_each(SimNode::launch);
        cluster.exec.sleep(10 * SECOND).await;
        assert_eq!(are_empty(caller).await, [true; 3]);
        assert!(cluster.nodes.iter().all(|node| delay_days(node).is_none()));
    });
}

#[test]
fn a_lone_broker_counts_only_the_time_that_it_has_run() {
    Seeds::new(2, 6).run(|seed| {
        run(seed, 1, async |cluster, caller| {
            let (node, end) = (&cluster.nodes[0], (seed % 2 == 0).then_some(ProcessEnd::PowerCut));
            write_brief(caller).await;
            let jump_and_restart = async {
                set_clock(cluster, node, 8 * DAY_MS, end).await;
                set_clock(cluster, node, 8 * DAY_MS, Some(ProcessEnd::Stop)).await;
            };
            survive(caller, jump_and_restart).await;
            assert_eq!((delay_days(node), are_empty(caller).await), (Some(8), vec![false; 3]));
            cluster.exec.sleep(25 * SECOND).await;
            assert_eq!(are_empty(caller).await, [true; 3]);
            set_clock(cluster, node, 0, None).await;
            assert_eq!(delay_days(node), None);
        });
    });
}
