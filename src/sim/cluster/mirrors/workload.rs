//! The clients that work at the source and at the copy while faults are injected.

use super::Pair;
use crate::cluster::caller::{Caller, Log};
use crate::cluster::writer::{Producer, commit, committed, delete_records};
use ringlog_admin::Place;
use ringlog_admin::partitions::{Isolation, LATEST};
use ringlog_base::Offset;
use std::rc::Rc;

/// Writes to all partitions of the source until the run ends.
pub(super) async fn produce(pair: Rc<Pair>, transactional_id: Option<&'static str>) {
    let (mut caller, exec) = (Caller::new(&pair.source), &pair.source.exec);
    let mut producer = Producer::start(&mut caller, transactional_id).await;
    while !pair.source.ending.get() {
        for _ in 0..1 + exec.below(3) {
            producer.write(&mut caller, &pair.any_place()).await;
            exec.sleep(exec.micros(0, 60_000)).await;
        }
        if transactional_id.is_some() {
            producer.end_transaction(&mut caller, exec.chance(60)).await;
        }
    }
}

/// Keeps groups at the end of the source, where the copy may not be yet.
pub(super) async fn follow_end(pair: Rc<Pair>, groups: [&'static str; 2]) {
    let (mut caller, exec) = (Caller::new(&pair.source), &pair.source.exec);
    while !pair.source.ending.get() {
        let place = pair.any_place();
        if let Some(end) = caller.try_offset(&place, LATEST, Isolation::ReadUncommitted).await {
            for group in groups {
                commit(&mut caller, group, &place, end).await;
            }
        }
        caller.disconnect();
        exec.sleep(exec.micros(0, 200_000)).await;
    }
}

/// Checks that the offsets of a group never lie beyond the copy, where a consumer would reset its position.
pub(super) async fn watch_offsets(pair: Rc<Pair>, group: &'static str) {
    let (mut caller, copy) = (Caller::new(&pair.copy), &pair.copy);
    while !copy.ending.get() {
        for ((name, index), (offset, _)) in committed(&mut caller, group).await {
            let topic = caller.topic(&name).await.topic_id;
            let replicas = copy.nodes.iter().flat_map(|node| node.replicas());
            let own = replicas.filter(|it| (it.partition.topic, it.partition.partition.0) == (topic, index));
            let ends: Vec<Offset> = own.map(|it| it.end).collect();
            let are_all_known = ends.len() >= copy.layout.factor.unsigned_abs().into();
            assert!(
                !are_all_known || ends.iter().any(|end| offset <= *end),
                "{name}-{index}: {offset} is beyond {ends:?}"
            );
        }
        copy.exec.sleep(copy.exec.micros(0, 400_000)).await;
    }
}

/// Reads the copy of a partition while it grows, and has the source delete some of what was read.
pub(super) async fn read_and_trim(pair: Rc<Pair>, place: Place) {
    let (mut here, mut there, exec) = (Caller::new(&pair.copy), Caller::new(&pair.source), &pair.copy.exec);
    let start = there.range(&place).await.0;
    let mut log = Log { start, end: start, ..Log::default() };
    while !pair.copy.ending.get() {
        log.extend(&here.try_fetch(&place, log.end, Isolation::ReadUncommitted).await.unwrap_or_default());
        if place.0 == super::EVENTS && exec.chance(10) {
            log.start += exec.below((log.end - log.start).unsigned_abs() / 4 + 1).cast_signed();
            delete_records(&mut there, &place, log.start).await;
        }
        exec.sleep(exec.micros(0, 150_000)).await;
    }
    pair.seen.borrow_mut().insert(place, log);
}
