//! Runs in which share groups work at the source, and go on in the copy.

use super::failovers::obstacles;
use super::histories::LAYOUT;
use super::moves::{layouts, promotion, take_over};
use super::{EVENTS, MIRROR, Pair, run_pair};
use crate::broker::ProcessEnd;
use crate::cluster::caller::{Caller, To};
use crate::cluster::faults;
use crate::cluster::writer::Producer;
use crate::exec::Exec;
use futures_lite::future::zip;
use ringlog_admin::mirrors::Action;
use ringlog_admin::settings::{self, Resource};
use ringlog_admin::shares::{self, PAUSED};
use ringlog_admin::{Place, api, topics};
use ringlog_base::{Offset, SortedMap};
use ringlog_seeds::Seeds;
use ringlog_wire::generated::share_fetch_request::{AcknowledgementBatch, FetchPartition, FetchTopic};
use ringlog_wire::generated::{
    AlterMirrorRequest, ShareFetchRequest, ShareFetchResponse, ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
};
use std::rc::Rc;
use std::time::Duration;

/// A group that works, a group that has subscribed but never fetched, and a group that only has settings.
const WORKERS: &str = "workers";
const IDLE: &str = "idle";
const PLANNED: &str = "planned";

const RESET: &str = "share.auto.offset.reset";
const ACCEPT: Option<i8> = Some(1);
const RELEASE: Option<i8> = Some(2);

fn place(index: i32) -> Place {
    (EVENTS.to_owned(), index)
}

async fn configure(caller: &mut Caller, group: &str, name: &str, value: Option<&str>) {
    caller.run(&To::Any, &settings::alter(&Resource::Group(group.to_owned()), &[(name, value)], false)).await;
}

async fn wait_for_setting(caller: &mut Caller, group: &str, name: &str, value: &str) {
    let describe = settings::describe(&Resource::Group(group.to_owned()), None, false);
    let holds = async |caller: &mut Caller| {
        (settings::value_of(&caller.attempt(&To::Any, &describe).await?, name) == Some(value)).then_some(())
    };
    caller.until(&format!("{group} has {name}={value}"), holds).await;
}

async fn set_start(caller: &mut Caller, group: &'static str, start: Offset) {
    let offsets = SortedMap::from([(place(0), start)]);
    caller.run(&To::Group(group), &shares::set_offsets(group, &offsets)).await;
}

/// The start offset in the first partition, if the group has a state there.
async fn start(caller: &mut Caller, group: &'static str) -> Option<Offset> {
    let read = async |caller: &mut Caller| {
        let positions = caller.attempt(&To::Group(group), &shares::positions(group, 0)).await?;
        positions
            .iter()
            .all(|(_, it)| it.error_code == 0)
            .then(|| positions.first().map(|(_, it)| it.start_offset))
    };
    caller.until("the position is known", read).await
}

async fn wait_for_start(caller: &mut Caller, group: &'static str, expected: Option<Offset>) {
    let holds = async |caller: &mut Caller| (start(caller, group).await == expected).then_some(());
    caller.until(&format!("{group} starts at {expected:?}"), holds).await;
}

/// Joins a group and asks for one record. Returns the record's offset, unless the acknowledgement fails.
async fn try_job(
    caller: &mut Caller,
    group: &'static str,
    index: i32,
    acknowledgement: Option<i8>,
) -> Option<Offset> {
    let join = ShareGroupHeartbeatRequest {
        group_id: group.into(),
        member_id: "member".into(),
        subscribed_topic_names: Some(vec![EVENTS.into()]),
        ..Default::default()
    };
    let joined: ShareGroupHeartbeatResponse =
        caller.connection(&To::Group(group)).await?.call(api::SHARE_GROUP_HEARTBEAT, &join).await.ok()?;
    let topic_id = joined.assignment?.topic_partitions.first()?.topic_id;
    let leader = caller.connection(&To::Leader(place(index))).await?;
    let mut fetch = async |share_session_epoch, acknowledgement_batches| {
        let partitions = vec![FetchPartition { partition_index: index, acknowledgement_batches }];
        let request = ShareFetchRequest {
            group_id: Some(group.into()),
            member_id: Some("member".into()),
            share_session_epoch,
            max_wait_ms: 500,
            min_bytes: 1,
            max_records: (share_session_epoch == 0).into(),
            batch_size: 1,
            topics: vec![FetchTopic { topic_id, partitions }],
            ..Default::default()
        };
        let mut response: ShareFetchResponse = leader.call(api::SHARE_FETCH, &request).await.ok()?;
        response.responses.pop()?.partitions.pop()
    };
    let offset = fetch(0, Vec::new()).await?.acquired_records.first()?.first_offset;
    let Some(kind) = acknowledgement else { return Some(offset) };
    let batch =
        AcknowledgementBatch { first_offset: offset, last_offset: offset, acknowledge_types: vec![kind] };
    (fetch(1, vec![batch]).await?.acknowledge_error_code == 0).then_some(offset)
}

async fn job(caller: &mut Caller, group: &'static str, index: i32, acknowledgement: Option<i8>) -> Offset {
    caller
        .until(&format!("{group} gets a job"), async |it| try_job(it, group, index, acknowledgement).await)
        .await
}

/// Creates the topic with ten batches, and the mirror. `WORKERS` starts at the first record in both clusters.
async fn begin(pair: &Pair) -> (Caller, Caller, Producer) {
    let (mut here, mut there) = (Caller::new(&pair.copy), Caller::new(&pair.source));
    pair.create_topic(EVENTS, 1, &[]).await;
    let mut producer = Producer::start(&mut there, None).await;
    for _ in 0..10 {
        producer.write(&mut there, &place(0)).await;
    }
    set_start(&mut there, WORKERS, 0).await;
    pair.create_mirror().await;
    wait_for_start(&mut here, WORKERS, Some(0)).await;
    (here, there, producer)
}

async fn work_and_move(pair: Rc<Pair>) {
    let (mut here, mut there, mut producer) = begin(&pair).await;
    let (exec, idle_from) = (&pair.copy.exec, there.range(&place(0)).await.1);
    set_start(&mut there, IDLE, -1).await;
    configure(&mut there, PLANNED, RESET, Some("earliest")).await;
    wait_for_start(&mut here, IDLE, Some(idle_from)).await;
    let inject = async {
        for _ in 0..exec.below(5) {
            pair.inject_fault().await;
        }
        faults::stop(&pair.source);
        faults::stop(&pair.copy);
    };
    let work = async {
        for _ in 0..6 {
            producer.write(&mut there, &place(0)).await;
            try_job(&mut there, WORKERS, 0, ACCEPT).await;
            assert_eq!(try_job(&mut here, WORKERS, 0, ACCEPT).await, None, "a copy lends no records");
            there.disconnect();
            here.disconnect();
        }
    };
    zip(inject, work).await;
    zip(pair.source.finish(), pair.copy.finish()).await;
    let add = async |caller: &mut Caller| {
        caller.attempt(&To::Any, &topics::add_partitions(EVENTS, 2, false, 5000)).await;
        (caller.topic(EVENTS).await.partitions.len() == 2).then_some(())
    };
    there.until("a partition is added", add).await;
    producer.write(&mut there, &place(1)).await;
    zip(pair.wait_until_copied(&place(0)), pair.wait_until_copied(&place(1))).await;
    job(&mut there, WORKERS, 0, ACCEPT).await;
    let waiting = start(&mut there, WORKERS).await;
    if exec.chance(50) {
        take_over(&pair, promotion(5000), "promoted").await;
    } else {
        wait_for_start(&mut here, WORKERS, waiting).await;
        wait_for_setting(&mut here, PLANNED, RESET, "earliest").await;
        pair.lines().iter().for_each(|(from, to)| pair.copy.network.cut(*from, *to));
        take_over(&pair, Action::Failover.request(MIRROR), "failed-over").await;
    }
    for (group, first) in [(WORKERS, waiting), (IDLE, Some(idle_from)), (PLANNED, Some(0))] {
        assert_eq!(Some(job(&mut here, group, 0, None).await), first, "{group}");
        assert_eq!(job(&mut here, group, 1, None).await, 0, "{group} in the added partition");
    }
}

async fn change_groups(pair: Rc<Pair>) {
    let (mut here, mut there, _) = begin(&pair).await;
    pair.create_topic("other", 1, &[]).await;
    for (value, expected) in [(Some("true"), "true"), (None, "false")] {
        configure(&mut there, WORKERS, PAUSED, value).await;
        wait_for_setting(&mut here, WORKERS, PAUSED, expected).await;
    }
    // The group's own state lies beyond the end of the copy, and so does the source's.
    set_start(&mut here, IDLE, 1 << 30).await;
    set_start(&mut there, IDLE, 1 << 20).await;
    wait_for_start(&mut here, IDLE, Some(there.range(&place(0)).await.1)).await;
    there.run(&To::Group(IDLE), &shares::delete_offsets(IDLE, &[place(0)])).await;
    wait_for_start(&mut here, IDLE, None).await;
    configure(&mut there, WORKERS, "share.order", Some("key")).await;
    pair.alter(AlterMirrorRequest { topics: vec![EVENTS.into()], ..promotion(60_000) }).await;
    pair.until("a topic is promoted", |it| it.topics.iter().any(|it| it.phase.as_str() == "promoted")).await;
    configure(&mut there, WORKERS, "share.order", None).await;
    pair.until("the group has moved", |it| it.findings.iter().any(|it| it.text.contains("no longer follow")))
        .await;
    configure(&mut there, PLANNED, PAUSED, Some("true")).await;
    wait_for_setting(&mut here, PLANNED, PAUSED, "true").await;
    wait_for_setting(&mut here, WORKERS, "share.order", "key").await;
}

#[test]
fn queues_go_on_with_their_first_waiting_job() {
    Seeds::new(1, 20).run(|seed| {
        let exec = Exec::new(seed);
        run_pair(&exec, layouts(&exec), work_and_move);
    });
}

#[test]
fn a_group_follows_its_source_until_it_has_moved() {
    Seeds::new(1, 5).run(|seed| {
        let exec = Exec::new(seed);
        run_pair(&exec, layouts(&exec), change_groups);
    });
}

#[test]
fn a_parked_job_holds_up_a_failover_until_it_is_accepted() {
    run_pair(&Exec::new(1), [LAYOUT; 2], async |pair| {
        let (_, mut there, _) = begin(&pair).await;
        configure(&mut there, WORKERS, "share.delivery.count.limit", Some("2")).await;
        while job(&mut there, WORKERS, 0, RELEASE).await == 0 {}
        let subject = format!("group {WORKERS}");
        pair.until("the parked job is found", |it| {
            it.findings.iter().any(|it| it.subject == subject.as_str())
        })
        .await;
        pair.source.nodes.iter().for_each(|node| node.end_now(ProcessEnd::PowerCut));
        pair.copy.exec.sleep(Duration::from_secs(60)).await;
        let failover = Action::Failover.request(MIRROR);
        assert_eq!(obstacles(&pair, failover.clone()).await, [subject.as_str()]);
        take_over(&pair, AlterMirrorRequest { accepted: vec![subject.into()], ..failover }, "failed-over")
            .await;
    });
}
