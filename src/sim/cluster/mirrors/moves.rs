//! Runs in which a cluster copies a busy source under faults, and then takes its topics over.

use super::{EVENTS, MIRROR, Pair, run_pair, workload};
use crate::broker::ProcessEnd;
use crate::cluster::caller::{Caller, Log, To};
use crate::cluster::writer::{Producer, commit, committed, delete_records};
use crate::cluster::{ClusterLayout, faults};
use crate::exec::Exec;
use futures_lite::future::zip;
use ringlog_admin::mirrors::{self, Action};
use ringlog_admin::partitions::Isolation;
use ringlog_admin::{Place, topics};
use ringlog_base::{ErrorCode, SortedMap, SortedSet};
use ringlog_seeds::Seeds;
use ringlog_wire::generated::AlterMirrorRequest;
use std::rc::Rc;
use std::time::Duration;

/// A compacted topic, and a topic that is created while the mirror runs.
pub(super) const TABLE: &str = "table";
const LATE: &str = "late";

/// A group that stays at the source, and one that begins to consume here.
const STAYING: &str = "staying";
const MOVED: &str = "moved";

pub(super) fn first() -> Place {
    (EVENTS.to_owned(), 0)
}

pub(super) fn layouts(exec: &Exec) -> [ClusterLayout; 2] {
    let copy = ClusterLayout::draw(exec);
    [ClusterLayout { brokers: 3, coordinators: 0, factor: 3, min_isr: 2, ..copy }, copy]
}

/// Creates the topics and the mirror, and injects faults while the clients work. Returns a producer of the source.
async fn copy_under_faults(pair: &Rc<Pair>) -> Producer {
    let (exec, mut there) = (&pair.copy.exec, Caller::new(&pair.source));
    pair.create_topic(EVENTS, 2, &[]).await;
    pair.create_topic(TABLE, 1, &[("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0.0")]).await;
    let (mut producer, mut last) = (Producer::start(&mut there, None).await, 0);
    for _ in 0..1 + exec.below(5) {
        last = producer.write(&mut there, &first()).await;
    }
    // The source's log starts inside a batch.
    delete_records(&mut there, &first(), last + 1).await;
    for id in [None, Some("payments"), Some("orders")] {
        pair.source.spawn(workload::produce(pair.clone(), id));
    }
    pair.source.spawn(workload::follow_end(pair.clone(), [STAYING, MOVED]));
    pair.create_mirror().await;
    pair.copy.spawn(workload::watch_offsets(pair.clone(), STAYING));
    for place in pair.places.borrow().iter() {
        pair.copy.spawn(workload::read_and_trim(pair.clone(), place.clone()));
    }
    let inject = async {
        for _ in 0..3 + exec.below(8) {
            pair.inject_fault().await;
        }
        faults::stop(&pair.source);
        faults::stop(&pair.copy);
    };
    zip(inject, change_topics(pair)).await;
    producer
}

async fn change_topics(pair: &Pair) {
    let exec = &pair.copy.exec;
    exec.sleep(exec.micros(0, 3_000_000)).await;
    pair.create_topic(LATE, 1, &[]).await;
    commit(&mut Caller::new(&pair.copy), MOVED, &first(), 1).await;
    exec.sleep(exec.micros(0, 3_000_000)).await;
    let add = async |caller: &mut Caller| {
        caller.attempt(&To::Any, &topics::add_partitions(LATE, 2, false, 5000)).await;
        (caller.topic(LATE).await.partitions.len() == 2).then_some(())
    };
    Caller::new(&pair.source).until("a partition is added", add).await;
    pair.places.borrow_mut().push((LATE.to_owned(), 1));
}

/// Repeats a promotion or a failover until all topics take writes, while nodes of the copy crash.
pub(in crate::cluster) async fn take_over(pair: &Rc<Pair>, request: AlterMirrorRequest, phase: &str) {
    let crash = async {
        for _ in 0..pair.copy.exec.below(3) {
            pair.copy.exec.sleep(pair.copy.exec.micros(0, 700_000)).await;
            faults::crash_and_restart(&pair.copy, &faults::random_node(&pair.copy), ProcessEnd::PowerCut);
        }
    };
    let repeat = async |caller: &mut Caller| {
        let topics = caller.attempt(&To::Any, &mirrors::describe(Some(MIRROR), false)).await?.pop()?.topics;
        if topics.iter().any(|topic| topic.phase.as_str() == "copying") {
            let findings = caller.attempt(&To::Any, &mirrors::alter(request.clone())).await?.findings;
            tracing::debug!(error = ?findings.iter().find(|it| it.is_error), "asked to take over");
        }
        topics.iter().all(|topic| topic.phase.as_str() == phase).then_some(())
    };
    zip(crash, Caller::new(&pair.copy).until(&format!("all topics are {phase}"), repeat)).await;
}

/// The value of each key that a consumer with `read_committed` ends with.
pub(super) fn table(log: &Log) -> SortedMap<&Option<Vec<u8>>, &Option<Vec<u8>>> {
    log.records.values().filter(|it| !it.is_marker && !it.is_aborted).map(|it| (&it.key, &it.value)).collect()
}

/// Checks that two logs agree where both have a record. Only compaction may have taken records from one of them.
pub(super) fn check_agree(place: &Place, one: &Log, other: &Log) {
    for offset in one.start.max(other.start)..one.end.min(other.end) {
        let records = [one, other].map(|log| log.records.get(&offset));
        assert!(
            records[0] == records[1] || place.0 == TABLE && records.contains(&None),
            "{place:?} at {offset}: {records:?}"
        );
    }
}

/// Checks what clients need that come from the source: the topics' IDs, higher leader epochs, and producer IDs of their
/// own.
async fn check_identities(pair: &Pair, of_source: &SortedSet<i64>) {
    let (mut here, mut there) = (Caller::new(&pair.copy), Caller::new(&pair.source));
    for name in [EVENTS, TABLE, LATE] {
        let (copy, source) = (here.topic(name).await, there.topic(name).await);
        assert_eq!(copy.topic_id, source.topic_id);
        for (copy, source) in copy.partitions.iter().zip(&source.partitions) {
            assert!(
                copy.leader_epoch > source.leader_epoch,
                "clients would ignore {copy:?} after {source:?}"
            );
        }
    }
    for _ in 0..8 {
        here.disconnect();
        let mut producer = Producer::start(&mut here, None).await;
        let end = here.range(&first()).await.1;
        assert!(
            producer.write(&mut here, &first()).await >= end,
            "a new producer's batch is taken for a duplicate"
        );
        assert!(!of_source.contains(&producer.id), "both clusters have the producer ID {}", producer.id);
    }
}

pub(in crate::cluster) fn promotion(timeout_ms: i32) -> AlterMirrorRequest {
    AlterMirrorRequest { timeout_ms, quiet_ms: 300, ..Action::Promote.request(MIRROR) }
}

fn accepting(request: AlterMirrorRequest) -> AlterMirrorRequest {
    AlterMirrorRequest { accepted: vec![format!("group {MOVED}").into()], ..request }
}

async fn check_refusals(pair: &Pair, producer: &mut Producer) {
    let (mut here, mut there) = (Caller::new(&pair.copy), Caller::new(&pair.source));
    let mut open = Producer::start(&mut there, Some("slow")).await;
    open.write(&mut there, &first()).await;
    pair.alter(accepting(promotion(3000))).await;
    pair.copy.exec.sleep(Duration::from_secs(4)).await;
    pair.until("a promotion is refused", |it| {
        it.topics.iter().all(|topic| topic.phase.as_str() == "copying")
    })
    .await;
    open.end_transaction(&mut there, true).await;
    let batch = producer.batch(&here, &first());
    let is_refused = async |caller: &mut Caller| {
        let (error, _) = producer.send(caller, &first(), &batch).await?;
        assert_ne!(error, 0, "a mirrored topic takes no records");
        (error == ErrorCode::PolicyViolation.code()).then_some(())
    };
    here.until("a producer is refused", is_refused).await;
    producer.deliver(&mut there, &first(), &batch).await;
}

pub(super) async fn promote(pair: Rc<Pair>) -> usize {
    let (mut here, mut there) = (Caller::new(&pair.copy), Caller::new(&pair.source));
    let mut producer = copy_under_faults(&pair).await;
    zip(pair.source.finish(), pair.copy.finish()).await;
    pair.until("all topics are copied", |it| {
        it.topics.iter().map(|topic| topic.partition_count).sum::<i32>() == 5
    })
    .await;
    check_refusals(&pair, &mut producer).await;
    // The start has to follow although no more records come.
    let second = (EVENTS.to_owned(), 1);
    pair.wait_until_copied(&second).await;
    let (start, end) = there.range(&second).await;
    delete_records(&mut there, &second, start.midpoint(end)).await;
    pair.wait_until_copied(&second).await;
    let last = producer.batch(&there, &first());
    let offset = producer.deliver(&mut there, &first(), &last).await;
    commit(&mut there, STAYING, &first(), offset + 1).await;
    take_over(&pair, accepting(promotion(5000)), "promoted").await;
    let (mut count, mut of_source) = (0, SortedSet::new());
    for place in &pair.places.take() {
        let (copy, source) = (
            here.read(place, Isolation::ReadCommitted).await,
            there.read(place, Isolation::ReadCommitted).await,
        );
        assert_eq!((copy.end, table(&copy).len() >= table(&source).len()), (source.end, true), "{place:?}");
        assert!(copy.start <= source.start, "{place:?} starts at {} instead of {}", copy.start, source.start);
        check_agree(place, &copy, &source);
        assert!(place.0 != TABLE || table(&copy) == table(&source), "{copy:?} {source:?}");
        let seen = pair.seen.borrow_mut().remove(place).unwrap_or_default();
        check_agree(place, &seen, &here.read(place, Isolation::ReadUncommitted).await);
        of_source.extend(source.records.values().map(|record| record.producer));
        count += source.records.len();
    }
    assert_eq!(committed(&mut here, STAYING).await, committed(&mut there, STAYING).await);
    assert_eq!(committed(&mut here, MOVED).await[&first()].0, 1, "the group has moved here");
    assert_eq!(producer.deliver(&mut here, &first(), &last).await, offset, "a repeated batch is recognized");
    assert!(producer.write(&mut here, &first()).await > offset);
    check_identities(&pair, &of_source).await;
    count
}

pub(super) async fn fail_over(pair: Rc<Pair>) -> usize {
    let (mut here, mut there) = (Caller::new(&pair.copy), Caller::new(&pair.source));
    copy_under_faults(&pair).await;
    pair.until("all topics are copied", |it| {
        it.topics.iter().map(|topic| topic.partition_count).sum::<i32>() == 5
    })
    .await;
    pair.copy.finish().await;
    let mut open = Producer::start(&mut there, Some("slow")).await;
    let open_at = open.write(&mut there, &first()).await;
    here.until("the transaction is copied", async |here| {
        (here.range(&first()).await.1 > open_at).then_some(())
    })
    .await;
    // A failover is refused while the first copy of a topic isn't complete.
    let places = pair.places.borrow().clone();
    for place in &places {
        let end = there.range(place).await.1;
        here.until("the backlog is copied", async |here| (here.range(place).await.1 >= end).then_some(()))
            .await;
    }
    pair.lines().iter().for_each(|(from, to)| pair.copy.network.cut(*from, *to));
    // The source goes on electing leaders, and its clients learn their epochs.
    for node in &pair.source.nodes {
        faults::crash_and_restart(&pair.source, node, ProcessEnd::Stop);
        pair.source.exec.sleep(Duration::from_secs(2)).await;
    }
    pair.source.finish().await;
    open.end_transaction(&mut there, true).await;
    take_over(&pair, accepting(Action::Failover.request(MIRROR)), "failed-over").await;
    let (mut count, mut of_source) = (0, SortedSet::new());
    for place in &pair.places.take() {
        let (mut copy, source) = (
            here.read(place, Isolation::ReadUncommitted).await,
            there.read(place, Isolation::ReadUncommitted).await,
        );
        let committed = here.read(place, Isolation::ReadCommitted).await;
        assert!(
            *place != first() || committed.records[&open_at].is_aborted,
            "the open transaction is aborted"
        );
        let epoch_max = source.records.values().map(|record| record.leader_epoch).max().unwrap_or(0);
        while copy
            .records
            .last_key_value()
            .is_some_and(|(_, last)| last.is_marker && last.leader_epoch > epoch_max)
        {
            copy.end = copy.records.pop_last().expect("there is a record").0;
        }
        assert!(copy.end <= source.end, "{place:?} has records that the source lacks");
        check_agree(place, &copy, &source);
        let seen = pair.seen.borrow_mut().remove(place).unwrap_or_default();
        assert!(seen.end <= copy.end.max(seen.start), "{place:?} has lost records that were read");
        check_agree(place, &seen, &copy);
        of_source.extend(source.records.values().map(|record| record.producer));
        count += copy.records.len();
    }
    check_identities(&pair, &of_source).await;
    count
}

#[test]
fn a_promoted_copy_is_exact() {
    let runs = Seeds::new(1, 40).run(|seed| {
        let exec = Exec::new(seed);
        run_pair(&exec, layouts(&exec), promote)
    });
    runs.assert_mean_above(200.0, "records", |count| *count as u64);
}

#[test]
fn a_failover_keeps_what_was_copied_and_aborts_what_is_open() {
    let runs = Seeds::new(1, 30).run(|seed| {
        let exec = Exec::new(seed);
        run_pair(&exec, layouts(&exec), fail_over)
    });
    runs.assert_mean_above(200.0, "records", |count| *count as u64);
}
