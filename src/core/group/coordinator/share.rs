//! Hosts share groups (`ringlog-share`): their place among the other groups, their timers and their memory.

use super::StepContext;
use super::groups::Group;
use super::membership::Membership;
use crate::consumer::Topics;
use crate::record::GroupRecord;
use crate::settings::CopyStage;
use crate::timers::Timer;
use ringlog_base::{Call, ErrorCode, TopicId};
use ringlog_share::call::{
    FOLLOWS_SOURCE, GroupAction, Presence, ShareGroupOp, ShareGroupReply, ShareRequest, StateOp, StateSummary,
};
use ringlog_share::{GroupContext, ShareGroup, StateRecord};
use ringlog_wire::Str;

pub(super) fn converted(records: Vec<StateRecord>) -> impl Iterator<Item = GroupRecord> {
    records.into_iter().map(|(key, value)| GroupRecord { key, value })
}

/// Ends the replay of a group, and starts the sessions of its members.
pub(super) fn start(group: &mut ShareGroup, context: &mut StepContext<'_>) {
    group.start();
    for (member, session_ms) in group.sessions() {
        context
            .timers
            .set(Timer::Session(group.id.clone(), member.clone()), context.now.mono_ms + session_ms);
    }
}

pub(super) fn session_timed_out(group: &mut ShareGroup, member: &Str, context: &mut StepContext<'_>) {
    let mut records = Vec::new();
    group.remove_member(member, Presence::TimedOut, &mut records);
    context.out.records.extend(converted(records));
}

pub(super) fn step(members: &mut Membership<'_>, op: &ShareGroupOp) -> ShareGroupReply {
    let reply = try_step(members, op).unwrap_or_else(|(error, why)| ShareGroupReply::Refused(error, why));
    // A group whose last state a mirror has deleted goes. The source may give the name to another kind of group.
    if matches!(op.action, GroupAction::StoreMirrored { .. })
        && members.groups.share(&op.group).is_some_and(|it| it.is_empty() && it.summaries().next().is_none())
    {
        members.delete(&op.group);
    }
    members.settle(&op.group);
    reply
}

/// Refuses a mirror's call that comes too late, and a leader's call that comes before the promotion.
fn check_mirrored(members: &Membership<'_>, op: &ShareGroupOp) -> Result<(), ErrorCode> {
    let copies = &members.settings.copies;
    match (&op.action, members.groups.get(&op.group)) {
        (GroupAction::StoreMirrored { topic, is_final, .. }, _) => {
            let expected = if *is_final { CopyStage::Closing } else { CopyStage::Following };
            if (copies.stage)(*topic) == Some(expected) { Ok(()) } else { Err(ErrorCode::FencedLeaderEpoch) }
        }
        (GroupAction::State(partition, StateOp::Open(_)), Some(Group::Share(group)))
            if group.is_mirrored(*partition) && copies.contains(partition.topic)
                || (copies.is_reversed)(partition.topic) =>
        {
            Err(FOLLOWS_SOURCE)
        }
        _ => Ok(()),
    }
}

fn try_step(members: &mut Membership<'_>, op: &ShareGroupOp) -> Result<ShareGroupReply, (ErrorCode, String)> {
    check_mirrored(members, op).map_err(|error| (error, String::new()))?;
    let (id, is_new) = (&op.group, !members.groups.contains(&op.group));
    let creates = match &op.action {
        GroupAction::Heartbeat(heartbeat) => heartbeat.request.member_epoch == 0,
        GroupAction::AlterOffsets(_) | GroupAction::StoreMirrored { .. } => true,
        _ => false,
    };
    // A group that isn't kept gives the answer about a state of a deleted group.
    let verifies = matches!(op.action, GroupAction::State(_, StateOp::Verify(_)));
    let mut deleted = (verifies && members.groups.share(id).is_none()).then(|| ShareGroup::new(id.clone()));
    if is_new && !creates && !verifies {
        let is_member = matches!(&op.action, GroupAction::Heartbeat(it) if it.request.member_epoch > 0);
        let noun = if is_member { "Share group" } else { "Group" };
        return Err((ErrorCode::GroupIdNotFound, format!("{noun} {id} not found.")));
    }
    if creates && !members.has_memory_for(id) {
        return Err((
            ErrorCode::CoordinatorNotAvailable,
            "The coordinator has no memory for this group.".to_owned(),
        ));
    }
    if is_new && creates {
        members.groups.insert(Group::Share(ShareGroup::new(id.detached())));
    }
    let other_kind = || (ErrorCode::GroupIdNotFound, format!("Group {id} is not a share group."));
    let group = deleted.as_mut().or(members.groups.share(id)).ok_or_else(other_kind)?;
    let mut context = GroupContext {
        now_ms: members.now.mono_ms,
        log_end: members.log_end,
        topic: &|name| members.topics.get(name).copied(),
        topic_name: &|id| members.topics.name(id).cloned(),
        leader: &*members.settings.leaders.0,
        is_reversed: &*members.settings.copies.is_reversed,
        has_room: &|bytes| members.accounts.ledger.has_room(id, bytes),
        record_bytes_max: members.settings.record_bytes_max,
        records: Vec::new(),
    };
    let reply = group.step(&op.action, &mut context);
    if let (GroupAction::Heartbeat(heartbeat), ShareGroupReply::Heartbeat(response)) = (&op.action, &reply) {
        let timer = Timer::Session(group.id.clone(), heartbeat.request.member_id.detached());
        match response.member_epoch {
            -1 => members.timers.cancel(&timer),
            _ => members.timers.set(timer, members.now.mono_ms + heartbeat.settings.session_ms),
        }
    }
    if is_new && context.records.is_empty() {
        members.groups.remove(id);
    }
    members.out.records.extend(converted(context.records));
    Ok(reply)
}

/// Deletes the states of some topics, if the group is a share group.
pub(super) fn delete_states(
    members: &mut Membership<'_>,
    id: &str,
    is_meant: &dyn Fn(&Topics, TopicId) -> bool,
) -> Vec<StateSummary> {
    let Some(group) = members.groups.share(id) else { return Vec::new() };
    let mut records = Vec::new();
    let deleted =
        group.delete_states(&|topic| is_meant(members.topics, topic), members.log_end, &mut records);
    members.out.records.extend(converted(records));
    members.settle(id);
    deleted
}

/// Deletes a share group that has had no members for `offsets.retention.minutes`, unless it is paused or has a
/// position. Without its position, the group would skip the waiting records or repeat the finished ones.
pub(super) fn expire(members: &mut Membership<'_>, id: &Str) {
    let Some(group) = members.groups.share(id) else { return };
    let is_paused = members.settings.group_overrides.get(id).is_some_and(|own| own.is_paused);
    let follows = group.mirrored().any(|it| members.settings.copies.contains(it.topic));
    let mut records = Vec::new();
    let abandoned_ms = group.abandoned_ms(members.now.wall_ms, is_paused || follows, &mut records);
    members.out.records.extend(converted(records));
    let unconfirmed_ms = members.now.wall_ms - members.settings.clock.confirmed_ms(members.now);
    let is_old = |ms: i64| ms.saturating_sub(unconfirmed_ms) >= members.settings.offsets_retention_ms;
    if abandoned_ms.is_some_and(is_old) && !group.has_position() {
        delete_states(members, id, &|_, _| true);
        members.delete(id);
        members.out.expired.push(id.clone());
    }
}

/// The calls that keep the states of share groups loaded on their leaders. When memory gets short, the groups that have
/// been unused for `offsets.retention.minutes` are left out, so that their leaders drop them.
pub(super) fn refreshes(members: &mut Membership<'_>) -> Vec<Call<ShareRequest>> {
    let pool = members.accounts.ledger.pool();
    let (is_short, now_ms) =
        (pool.used() > pool.limit() / 2, members.settings.clock.confirmed_ms(members.now));
    let mut calls = Vec::new();
    for id in Vec::from_iter(members.groups.shares().map(|it| it.id.clone())) {
        let Some(group) = members.groups.share(&id) else { continue };
        if is_short {
            group.rest_if_unused_since(now_ms.saturating_sub(members.settings.offsets_retention_ms));
        }
        if !group.is_resting() {
            calls.extend(group.summaries().map(|state| state.refresh(&id, 0)));
        }
    }
    calls
}
