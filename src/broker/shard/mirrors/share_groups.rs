//! Copies the start offsets of the source's share groups.

use super::calls;
use super::delivery::Delivery;
use super::group_settings;
use super::groups::{self, GROUPS_AT_ONCE, Round, SourceGroup, create_group_topic, explain_failure};
use super::source::{Source, problem_of};
use ringlog_admin::groups::GroupType;
use ringlog_admin::{api, shares};
use ringlog_base::memory::Holder;
use ringlog_base::{ErrorCode, Order, SortedMap, SortedSet, TopicPartition, join_all};
use ringlog_group::OFFSETS_TOPIC;
use ringlog_group::call::{GroupOp, GroupReply};
use ringlog_mirror::call::{GroupStarts, MirrorCall, MirrorReply};
use ringlog_mirror::coverage::GROUP_SETTINGS;
use ringlog_mirror::holdback::Positions;
use ringlog_mirror::offsets::{CopiedEnds, Stored, subject};
use ringlog_mirror::shares::{SourceShare, explain_refusal};
use ringlog_mirror::{Findings, Problem, Selection, SourceView};
use ringlog_shard_context::node::NodeContext;
use ringlog_share::STATE_TOPIC;
use ringlog_share::call::{GROUP_ID_BYTES_MAX, GroupAction, ShareGroupOp, ShareGroupReply};
use ringlog_wire::Str;

/// Copies the settings of all groups, and then the positions of the share groups, which depend on their settings. Returns
/// the share groups that have a position in the topics of `ends`.
pub(super) async fn copy_with_settings(
    source: &mut Source,
    (view, selection): (&SourceView, &Selection),
    listed: &[SourceGroup],
    (ends, delivery): (&CopiedEnds, &mut Delivery<'_>),
    findings: &mut Findings,
) -> SortedSet<Str> {
    let round = delivery.round();
    let at_end = group_settings::copy(source, (view, selection), listed, (ends, round), findings).await;
    let at_end = at_end.map_err(|problem| findings.problem(GROUP_SETTINGS, problem)).unwrap_or_default();
    let (node, mut copied) = (source.node().clone(), SortedSet::new());
    let stores = round != Round::DryRun;
    let stored = if stores { list_stored(&node, selection, ends).await } else { Ok(Stored::new()) };
    let knows_stored = stored.is_ok();
    let mut stored = stored.map_err(|problem| findings.error("groups", problem.text)).unwrap_or_default();
    let with_stored =
        |it: &SourceGroup| SourceGroup { stored: stored.remove(&it.name).unwrap_or_default(), ..it.clone() };
    let mut all = Vec::from_iter(listed.iter().filter(|it| it.is(GroupType::Share)).map(with_stored));
    all.extend(groups::locate(source, stored, findings).await);
    all.order_by_key(|it| it.coordinator);
    for shares in all.chunk_by(|one, other| one.coordinator == other.coordinator) {
        for some in shares.chunks(GROUPS_AT_ONCE) {
            let read = read(source, some, &at_end, (ends, round), findings).await;
            let Ok(starts) = read.map_err(|problem| findings.error("groups", problem.text)) else { break };
            copied.extend(starts.iter().map(|it| it.group.clone()));
            let positions = Positions { offsets: Vec::new(), starts };
            delivery
                .deliver(source, (positions, knows_stored.then(|| groups::stored_of(some))), findings)
                .await;
        }
    }
    copied
}

async fn list_stored(
    node: &NodeContext,
    selection: &Selection,
    ends: &CopiedEnds,
) -> Result<Stored, Problem> {
    if node.view().read().topic(STATE_TOPIC).is_none() {
        return Ok(Stored::new());
    }
    let (all, selection) =
        (calls::ask_coordinators(node, MirrorCall::ListShares).await?.stored, selection.clone());
    let topics = SortedSet::from_iter(ends.topics());
    let select = move || {
        let mut stored = Stored::new();
        all.into_iter()
            .filter(|(_, key)| topics.contains(&key.topic))
            .for_each(|(group, key)| stored.entry(group).or_default().push(key));
        stored.retain(|name, _| selection.has_group(name));
        stored
    };
    Ok(node.world().compute(select).await)
}

/// Reads the positions of groups that have the same coordinator. Groups without a start to store are left out.
async fn read(
    source: &mut Source,
    some: &[SourceGroup],
    at_end: &SortedMap<Str, bool>,
    (ends, round): (&CopiedEnds, Round),
    findings: &mut Findings,
) -> Result<Vec<GroupStarts>, Problem> {
    let coordinator = some[0].coordinator;
    let is_kafka = !source.connection(Some(coordinator)).await?.versions().has(api::ALTER_MIRROR);
    let operations = Vec::from_iter(some.iter().map(|it| shares::positions(&it.name, 0).catching()));
    let requests = Vec::from_iter(operations.iter().map(|it| &it.request));
    let (replies, mut all) = (source.ask_all(Some(coordinator), &requests).await?, Vec::new());
    let (node, is_promoting) = (source.node(), round != Round::Regular);
    let backlog_end = |key: TopicPartition| {
        let (cluster, index) = (node.view().read(), key.partition.0.unsigned_abs() as usize);
        cluster.mirrored(key.topic).and_then(|it| it.partitions.get(index)).map_or(0, |it| it.backlog_end)
    };
    for ((group, operation), reply) in some.iter().zip(&operations).zip(replies) {
        let SourceGroup { name, stored, has_members, .. } = group;
        node.world().yield_now().await;
        let positions = match operation.read(&reply).map_err(problem_of)? {
            Ok(positions) => positions,
            Err(refusal) if refusal.code == ErrorCode::GroupIdNotFound.code() => Vec::new(),
            Err(refusal) => {
                explain_failure(name, ringlog_admin::Failure::Refused(refusal), findings);
                continue;
            }
        };
        let starts_at_end = at_end.get(name).copied();
        let share =
            SourceShare { name, positions: &positions, stored, starts_at_end, is_promoting, is_kafka };
        let starts = share.starts(ends, &backlog_end, findings);
        if starts.topics.is_empty() {
            continue;
        }
        if *has_members && is_promoting {
            let text = "it has members at the source during the promotion; records that they finish later are delivered again here";
            findings.note(subject(name), text);
        }
        if name.len() > GROUP_ID_BYTES_MAX {
            findings.left_out(
                subject(name),
                format!("the name of a share group may have {GROUP_ID_BYTES_MAX} bytes here"),
            );
        } else {
            all.push(starts);
        }
    }
    Ok(all)
}

/// Stores start offsets at their groups' coordinators, on whichever brokers these are.
pub(super) async fn store(
    node: &NodeContext,
    is_final: bool,
    all: Vec<GroupStarts>,
    findings: &mut Findings,
) {
    create_group_topic(node, OFFSETS_TOPIC).await;
    create_group_topic(node, STATE_TOPIC).await;
    let mut by_broker = SortedMap::<_, Vec<GroupStarts>>::new();
    for starts in all {
        by_broker.entry(calls::coordinator_of(node, &starts.group)).or_default().push(starts);
    }
    let calls = by_broker.iter().map(async |(broker, groups)| {
        calls::call(node, (*broker)?, MirrorCall::StoreShares { is_final, groups: groups.clone() }).await
    });
    for (groups, reply) in by_broker.values().zip(join_all(calls).await) {
        match reply {
            Some(reply) => {
                findings.extend(reply.findings);
                for (group, topic, error) in reply.refused {
                    explain_refusal(&group, &calls::topic_name(node, topic), error, findings);
                }
            }
            None => groups
                .iter()
                .for_each(|it| findings.error(subject(&it.group), "its coordinator here doesn't answer")),
        }
    }
}

/// Answers `MirrorCall::StoreShares`.
pub(super) async fn store_here(node: &NodeContext, is_final: bool, groups: &[GroupStarts]) -> MirrorReply {
    let parts = groups.iter().flat_map(|GroupStarts { group, topics }| {
        topics.iter().flat_map(move |(topic, all)| {
            all.chunks(calls::OFFSETS_PER_CALL_MAX).map(move |some| (group, *topic, some))
        })
    });
    let (parts, mut findings, mut refused) = (Vec::from_iter(parts), Findings::default(), Vec::new());
    for some in parts.chunks(GROUPS_AT_ONCE) {
        let calls = some.iter().map(async |&(group, topic, starts)| {
            let action = GroupAction::StoreMirrored { topic, starts: starts.to_vec(), is_final };
            let op = ShareGroupOp { group: group.detached(), user: Some(Holder::named(calls::USER)), action };
            Some(calls::call_coordinator(node, node.view().group_partition(group)?, GroupOp::Share(op)).await)
        });
        for (&(group, topic, _), reply) in some.iter().zip(join_all(calls).await) {
            let error = match reply {
                Some(GroupReply::Share(ShareGroupReply::Mirrored { has_members })) => {
                    if has_members {
                        findings.note(
                            subject(group),
                            "its members here get no records of a topic until the topic is promoted",
                        );
                    }
                    continue;
                }
                Some(GroupReply::Share(ShareGroupReply::Refused(error, _)) | GroupReply::Failed(error)) => {
                    error
                }
                _ => ErrorCode::NotCoordinator,
            };
            // A call that isn't final is fenced when the copy has ended meanwhile, which is no fault.
            if is_final || error != ErrorCode::FencedLeaderEpoch {
                refused.push((group.detached(), topic, error));
            }
        }
    }
    MirrorReply { findings: findings.into_list(), refused, ..MirrorReply::default() }
}
