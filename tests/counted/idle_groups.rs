//! Abandoned groups fit into their part of a 1 GiB container, by the pool's count and by the allocator's.

use crate::counting::measure;
use ringlog_base::memory::{Holder, Pool, name_hash};
use ringlog_base::{Now, ReplyTo, ShardId, TopicId};
use ringlog_group::call::{ClientIdentity, GroupOp, GroupReply};
use ringlog_group::{
    GroupCoordinator, GroupEffects, GroupEvent, GroupRecord, GroupSettings, TopicChange, Topics,
};
use ringlog_wire::Str;
use ringlog_wire::generated::join_group_request::JoinGroupRequestProtocol;
use ringlog_wire::generated::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ringlog_wire::generated::{ConsumerGroupHeartbeatRequest, JoinGroupRequest, OffsetCommitRequest};
use std::sync::Arc;

/// The share of one of 50 coordinators.
const GROUPS: usize = 20_000 / 50;
const POOL_BYTES: usize = (94 << 20) / 50;

fn join_classic(group_id: Str) -> GroupOp {
    let request = JoinGroupRequest {
        group_id,
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 10_000,
        protocol_type: "consumer".into(),
        protocols: vec![JoinGroupRequestProtocol { name: "range".into(), ..Default::default() }],
        ..Default::default()
    };
    GroupOp::Join { request, version: 2, client: ClientIdentity::default(), uuid: "uuid".into() }
}

fn join_consumer(group_id: Str) -> GroupOp {
    let request = ConsumerGroupHeartbeatRequest {
        group_id,
        member_id: "member".into(),
        rebalance_timeout_ms: 10_000,
        subscribed_topic_names: Some(vec!["events".into()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    GroupOp::ConsumerHeartbeat { request, version: 1, client: ClientIdentity::default(), uuid: Str::EMPTY }
}

/// Commits every fourth partition, with offsets of 44 bits and epochs of 10 bits.
fn commit(group_id: Str, first: i32) -> GroupOp {
    let partition = |partition_index| {
        let hash = name_hash(&format!("{partition_index}{group_id}"));
        let (committed_offset, committed_leader_epoch) =
            (i64::from(hash) * 4001, (hash % 1000).cast_signed());
        OffsetCommitRequestPartition {
            partition_index,
            committed_offset,
            committed_leader_epoch,
            ..Default::default()
        }
    };
    let partitions = (first..200).step_by(4).map(partition).collect();
    let topics = vec![OffsetCommitRequestTopic { name: "events".into(), partitions, ..Default::default() }];
    let request =
        OffsetCommitRequest { group_id, generation_id_or_member_epoch: -1, topics, ..Default::default() };
    GroupOp::Commit { request, version: 9, user: Holder::named("") }
}

fn coordinator(memory: &Arc<Pool>) -> GroupCoordinator {
    GroupCoordinator::new(GroupSettings { memory: memory.clone(), ..Default::default() })
}

/// Each group loses its member by a timeout. Returns the counted bytes.
fn abandon(join: fn(Str) -> GroupOp, write: &mut dyn FnMut(GroupRecord)) -> usize {
    let memory = Pool::new(POOL_BYTES);
    let (mut coordinator, mut ms) = (coordinator(&memory), 0_i64);
    let mut step = |event| {
        ms += 60_000;
        let (now, mut out) = (Now { mono_ms: ms.unsigned_abs(), wall_ms: ms }, GroupEffects::default());
        coordinator.step(now, event, &mut out);
        out.records.drain(..).for_each(&mut *write);
        coordinator.placed(0, &mut out);
        if let Some((_, GroupReply::Commit(response))) = out.replies.pop() {
            assert!(response.topics[0].partitions.iter().all(|it| it.error_code == 0), "{memory:?} at {ms}");
        }
    };
    let topics = [("events".into(), (TopicId([1; 16]), 200))].into_iter().collect();
    step(GroupEvent::Specific(TopicChange::Updated(Topics::new(topics))));
    let request = |op| GroupEvent::Request {
        reply_to: ReplyTo { shard: ShardId(0), set: 0, index: 0 },
        op: Box::new(op),
    };
    for nth in 0..GROUPS {
        let id = Str::from(format!("cache-{:036}", name_hash(&format!("{nth} in any order"))));
        step(request(join(id.clone())));
        (0..3).for_each(|_| step(GroupEvent::Tick));
        (0..4).for_each(|first| step(request(commit(id.clone(), first))));
    }
    memory.used()
}

#[test]
fn abandoned_groups_take_the_memory_that_is_counted() {
    for join in [join_classic, join_consumer] {
        let (counted, usage) = measure(|| abandon(join, &mut drop));
        // The peak includes a group with its member, and the temporary memory of packing.
        assert!(usage.peak_bytes.abs_diff(counted) < counted / 10, "{counted} are counted: {usage:?}");
    }
}

#[test]
fn loading_abandoned_groups_takes_little_more_than_keeping_them() {
    let (mut log, memory) = (Vec::new(), Pool::new(POOL_BYTES));
    let counted = abandon(join_consumer, &mut |record| log.push(record));
    let mut loaded = coordinator(&memory);
    let ((), usage) = measure(|| {
        for GroupRecord { key, value } in &log {
            loaded.replay(key.to_vec().into(), value.as_ref().map(|it| it.to_vec().into())).unwrap();
        }
        loaded.loaded(0, Now { mono_ms: 0, wall_ms: 0 }, &mut GroupEffects::default());
    });
    assert!(
        memory.used() <= counted && usage.peak_bytes < counted * 3 / 2,
        "{memory:?}, {counted}: {usage:?}"
    );
}
