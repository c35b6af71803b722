//! Gathers the reports of a mirror's partitions from all brokers, and stores offsets at their groups' coordinators.

use super::share_groups;
use ringlog_base::memory::Holder;
use ringlog_base::{
    Call, ErrorCode, NodeId, Offset, PartitionIndex, SortedMap, SortedSet, TopicId, TopicPartition, join_all,
};
use ringlog_cluster::{ClusterState, owner_shard};
use ringlog_group::OFFSETS_TOPIC;
use ringlog_group::call::{GroupOp, GroupReply, ReversedTopic};
use ringlog_mirror::call::{GroupOffsets, MirrorCall, MirrorReply, Reports};
use ringlog_mirror::coverage::MIRROR;
use ringlog_mirror::offsets::Stored;
use ringlog_mirror::{Finding, Problem, supervision};
use ringlog_peer::{PeerReply, PeerRequest};
use ringlog_shard_context::message::{PeerLane, ToMirrors};
use ringlog_shard_context::node::NodeContext;
use ringlog_wire::Str;
use ringlog_wire::generated::OffsetCommitRequest;
use ringlog_wire::generated::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use std::time::Duration;

/// How long a coordinator may take to make offsets durable.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The most offsets that a coordinator stores in one step.
pub(super) const OFFSETS_PER_CALL_MAX: usize = 2048;

/// The user that the memory of mirrored offsets is billed to.
pub(super) const USER: &str = "mirror";

/// A group and a topic whose offsets weren't all stored.
pub(super) type Refused = (Str, TopicId, ErrorCode);

/// Calls a broker, which may be this one. `None` if it doesn't answer.
pub(super) async fn call(node: &NodeContext, broker: NodeId, call: MirrorCall) -> Option<MirrorReply> {
    if broker == node.id() {
        return Some(serve(node, call).await);
    }
    match node.call(broker, PeerLane::Mirrors, PeerRequest::Mirror(call)).await {
        Ok(PeerReply::Mirror(reply)) => Some(reply),
        _ => None,
    }
}

/// Calls all brokers that are in service, and merges the replies that come. A silent supervisor is a finding.
pub(super) async fn call_all(node: &NodeContext, request: MirrorCall) -> MirrorReply {
    let brokers: Vec<NodeId> =
        node.view().read().brokers().filter(|(_, it)| !it.fenced).map(|(id, _)| id).collect();
    let replies = join_all(brokers.iter().map(|broker| call(node, *broker, request.clone()))).await;
    let (first, mut all) = (node.view().read().first_active_broker(), MirrorReply::default());
    if !brokers.iter().zip(&replies).any(|(broker, reply)| Some(*broker) == first && reply.is_some()) {
        let text = "the broker that compares it with its source doesn't answer".to_owned();
        all.findings.push(Finding { is_error: true, subject: MIRROR.to_owned(), text });
    }
    replies.into_iter().flatten().for_each(|reply| all.merge(reply));
    all
}

/// Keeps the offsets that a mirror has stored from expiring, and lists them. The flag says whether all coordinators have
/// answered.
pub(super) async fn keep(node: &NodeContext, mirror: &Str) -> (Stored, bool) {
    let (all, mut stored) =
        (call_all(node, MirrorCall::Keep { mirror: mirror.clone() }).await, Stored::new());
    all.stored.into_iter().for_each(|(group, key)| stored.entry(group).or_default().push(key));
    (stored, are_all(node, &all.coordinators))
}

pub(super) fn are_all(node: &NodeContext, coordinators: &[TopicPartition]) -> bool {
    let expected = node.view().read().topic(OFFSETS_TOPIC).map_or(0, |topic| topic.partitions.len());
    SortedSet::from_iter(coordinators.iter().copied()).len() == expected
}

/// Makes a call that all group coordinators have to answer.
pub(super) async fn ask_coordinators(node: &NodeContext, call: MirrorCall) -> Result<MirrorReply, Problem> {
    let all = Some(call_all(node, call).await).filter(|all| are_all(node, &all.coordinators));
    all.ok_or_else(|| Problem::passing("not all their coordinators here answer"))
}

/// The reports of a mirror's present leaders, and the findings of its supervisor.
pub(super) async fn gather(node: &NodeContext, mirror: &Str) -> (Reports, Vec<Finding>) {
    let mut all = call_all(node, MirrorCall::Report { mirror: mirror.clone() }).await;
    let cluster = node.view().read();
    all.partitions.retain(|it| {
        cluster.partition(it.partition).is_some_and(|entry| entry.leader_epoch == it.leader_epoch)
    });
    (all.partitions.into_iter().map(|report| (report.partition, report)).collect(), all.findings)
}

/// Stores offsets at their groups' coordinators, on whichever brokers these are.
pub(super) async fn commit(node: &NodeContext, is_final: bool, all: Vec<GroupOffsets>) -> Vec<Refused> {
    let (mut by_broker, mut refused) = (SortedMap::<NodeId, Vec<GroupOffsets>>::new(), Vec::new());
    for GroupOffsets { group, offsets } in all {
        for offsets in offsets.chunks(OFFSETS_PER_CALL_MAX) {
            let part = GroupOffsets { group: group.clone(), offsets: offsets.to_vec() };
            match coordinator_of(node, &group) {
                Some(leader) => by_broker.entry(leader).or_default().push(part),
                None => refused.extend(refuse_all(&part, ErrorCode::CoordinatorNotAvailable)),
            }
        }
    }
    let calls = by_broker.into_iter().map(async |(broker, groups)| {
        let lost: Vec<_> =
            groups.iter().flat_map(|it| refuse_all(it, ErrorCode::CoordinatorNotAvailable)).collect();
        call(node, broker, MirrorCall::Commit { is_final, groups }).await.map_or(lost, |reply| reply.refused)
    });
    refused.extend(join_all(calls).await.into_iter().flatten());
    refused
}

fn refuse_all(offsets: &GroupOffsets, error: ErrorCode) -> Vec<Refused> {
    let topics = offsets.offsets.chunk_by(|one, other| one.partition.topic == other.partition.topic);
    topics.map(|topic| (offsets.group.detached(), topic[0].partition.topic, error)).collect()
}

/// Answers a call to this broker with the help of its shards.
pub(super) async fn serve(node: &NodeContext, call: MirrorCall) -> MirrorReply {
    let (mut all, mut pending) = (MirrorReply::default(), Vec::new());
    let with_partitions = matches!(call, MirrorCall::Report { .. });
    match call {
        MirrorCall::Report { mirror } | MirrorCall::Findings { mirror } => {
            let report = |from| ToMirrors::Report { from, mirror: mirror.clone(), with_partitions }.into();
            pending.extend(node.every_owner().map(|shard| node.ask_now(shard, report)));
        }
        MirrorCall::StoreShares { is_final, groups } => {
            return share_groups::store_here(node, is_final, &groups).await;
        }
        MirrorCall::Rewind { log_ends } => {
            let topics = log_ends.into_iter().map(|(id, ends)| reversed_topic(&node.view().read(), id, ends));
            let Some(topics) = topics.collect() else { return all };
            return call_led_coordinators(node, GroupOp::Rewind(topics)).await;
        }
        MirrorCall::Raise { is_final, log_starts } => {
            let log_starts = SortedMap::from_iter(log_starts);
            return call_led_coordinators(node, GroupOp::RaiseMirrored { is_final, log_starts }).await;
        }
        MirrorCall::ListShares => return call_led_coordinators(node, GroupOp::ListMirroredShares).await,
        MirrorCall::FindMoved { groups } => {
            return call_led_coordinators(node, GroupOp::FindMoved(groups)).await;
        }
        MirrorCall::Outline { epochs } => {
            let ask = |shard| {
                node.ask_now(shard, |from| ToMirrors::Outline { from, epochs: epochs.clone() }.into())
            };
            pending.extend(node.every_owner().map(ask));
        }
        MirrorCall::Keep { mirror } => {
            for coordinator in led_coordinators(node) {
                let ask = |from| ToMirrors::Keep { from, coordinator, mirror: mirror.clone() }.into();
                pending.push(node.ask_now(owner_shard(coordinator, node.owners()), ask));
            }
        }
        MirrorCall::Commit { is_final, groups } => {
            for offsets in groups {
                match node.view().group_partition(&offsets.group) {
                    None => all.refused.extend(refuse_all(&offsets, ErrorCode::NotCoordinator)),
                    Some(coordinator) => {
                        pending.push(node.ask_now(owner_shard(coordinator, node.owners()), |from| {
                            ToMirrors::Commit { from, coordinator, is_final, offsets }.into()
                        }))
                    }
                }
            }
        }
    }
    for answer in pending {
        all.merge(*answer.receive::<Box<MirrorReply>>().await);
    }
    all
}

fn led_coordinators(node: &NodeContext) -> Vec<TopicPartition> {
    node.view().read().topic(OFFSETS_TOPIC).map_or_else(Vec::new, |topic| {
        let led = (0..).zip(&topic.partitions).filter(|(_, entry)| entry.leader == node.id());
        led.map(|(index, _)| TopicPartition { topic: topic.id, partition: PartitionIndex(index) }).collect()
    })
}

/// Calls each group coordinator of this broker, and merges the replies of those that succeed.
async fn call_led_coordinators(node: &NodeContext, op: GroupOp) -> MirrorReply {
    let (mut all, led) = (MirrorReply::default(), led_coordinators(node));
    let replies = join_all(led.iter().map(|key| call_coordinator(node, *key, op.clone()))).await;
    led.into_iter().zip(replies).for_each(|(key, reply)| all.merge(mirror_reply(key, reply)));
    all
}

fn mirror_reply(coordinator: TopicPartition, reply: GroupReply) -> MirrorReply {
    let answered = MirrorReply { coordinators: vec![coordinator], ..MirrorReply::default() };
    let refusal =
        |(group, topic): (_, Option<_>)| (group, topic.unwrap_or(TopicId::ZERO), ErrorCode::NonEmptyGroup);
    match reply {
        GroupReply::Mirrored(stored) => MirrorReply { stored, ..answered },
        GroupReply::Moved(moved) => {
            MirrorReply { refused: moved.into_iter().map(refusal).collect(), ..answered }
        }
        _ => MirrorReply::default(),
    }
}

/// Calls a coordinator of this broker.
pub(super) async fn call_coordinator(
    node: &NodeContext,
    partition: TopicPartition,
    op: GroupOp,
) -> GroupReply {
    let mut reply = GroupReply::Failed(ErrorCode::RequestTimedOut);
    node.within(COMMIT_TIMEOUT, async { reply = node.call_here(Call { partition, op }).await }).await;
    reply
}

fn reversed_topic(
    cluster: &ClusterState,
    id: TopicId,
    log_ends: Vec<Offset>,
) -> Option<(Str, ReversedTopic)> {
    let (topic, reversal) = cluster.topic_by_id(id).zip(cluster.reversal(id))?;
    let shared_ends = reversal
        .partitions
        .iter()
        .map(|it| (it.shared_end, it.cuts.last().map_or(-1, |cut| cut.epoch.0)))
        .collect();
    Some((topic.name.clone(), ReversedTopic { id, at_ms: reversal.at_ms, shared_ends, log_ends }))
}

pub(super) async fn keep_here(node: &NodeContext, coordinator: TopicPartition, mirror: &str) -> MirrorReply {
    let copies = || supervision::topics(&node.view().read(), mirror, |it| !it.is_promoted()).into_iter();
    let reversed =
        SortedMap::from_iter(copies().filter_map(|id| reversed_topic(&node.view().read(), id, Vec::new())));
    if !reversed.is_empty()
        && let GroupReply::Failed(_) = call_coordinator(node, coordinator, GroupOp::Rewind(reversed)).await
    {
        return MirrorReply::default();
    }
    mirror_reply(
        coordinator,
        call_coordinator(node, coordinator, GroupOp::KeepMirrored(copies().collect())).await,
    )
}

/// The broker that coordinates a group here, if there is one.
pub(super) fn coordinator_of(node: &NodeContext, group: &str) -> Option<NodeId> {
    let key = node.view().group_partition(group)?;
    node.view().read().partition(key).filter(|it| it.has_leader()).map(|it| it.leader)
}

/// Empty for a topic that was deleted.
pub(super) fn topic_name(node: &NodeContext, id: TopicId) -> Str {
    node.view().read().topic_by_id(id).map(|it| it.name.clone()).unwrap_or_default()
}

/// Stores the offsets of a group whose coordinator is on this shard. Each topic's phase is checked in the same step,
/// so a delayed request can't overwrite the final offsets of a promotion.
pub(super) async fn commit_here(
    node: &NodeContext,
    coordinator: TopicPartition,
    is_final: bool,
    offsets: GroupOffsets,
) -> MirrorReply {
    let (group, mut refused, mut topics) = (offsets.group.detached(), Vec::new(), Vec::new());
    for offsets in offsets.offsets.chunk_by(|one, other| one.partition.topic == other.partition.topic) {
        let (cluster, topic_id) = (node.view().read(), offsets[0].partition.topic);
        let is_open =
            cluster.mirrored(topic_id).is_some_and(|mirrored| mirrored.phase.takes_groups(is_final));
        let Some(topic) = cluster.topic_by_id(topic_id).filter(|_| is_open) else {
            refused.push((group.clone(), topic_id, ErrorCode::FencedLeaderEpoch));
            continue;
        };
        let partitions = offsets.iter().map(|it| OffsetCommitRequestPartition {
            partition_index: it.partition.partition.0,
            committed_offset: it.offset,
            committed_leader_epoch: it.leader_epoch.0,
            committed_metadata: Some(it.metadata.clone()),
        });
        topics.push(OffsetCommitRequestTopic {
            name: topic.name.clone(),
            topic_id,
            partitions: partitions.collect(),
        });
    }
    if !topics.is_empty() {
        let request =
            OffsetCommitRequest { group_id: group.clone(), topics, ..OffsetCommitRequest::default() };
        let ids = request.topics.iter().map(|topic| topic.topic_id);
        let reversed_ms = ids.filter_map(|id| Some((id, node.view().read().reversal(id)?.at_ms))).collect();
        let op = GroupOp::CommitMirrored { request, user: Holder::named(USER), reversed_ms };
        match call_coordinator(node, coordinator, op).await {
            GroupReply::Commit(response) => refused.extend(response.topics.iter().filter_map(|topic| {
                let code = topic.partitions.iter().map(|it| it.error_code).find(|code| *code != 0)?;
                let error = ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError);
                Some((group.clone(), topic.topic_id, error))
            })),
            GroupReply::Failed(error) => refused = refuse_all(&offsets, error),
            _ => unreachable!("a commit has the reply of a commit"),
        }
    }
    MirrorReply { refused, ..MirrorReply::default() }
}
