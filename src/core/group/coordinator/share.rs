//! Hosts share groups (`ringlog-share`): their place among the other groups, their timers and their memory.

use super::groups::Group;
use super::{GroupCoordinator, StepContext};
use crate::call::{GroupReply, ReplyTo};
use crate::consumer::Topics;
use crate::record::GroupRecord;
use crate::settings::Now;
use crate::timers::Timer;
use ringlog_base::{Call, ErrorCode, TopicId};
use ringlog_share::call::{
    GroupAction, Presence, ShareGroupOp, ShareGroupReply, ShareRequest, StateOp, StateSummary,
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

impl GroupCoordinator {
    pub(super) fn step_share(&mut self, reply_to: ReplyTo, op: &ShareGroupOp, now: Now) {
        let reply =
            self.share_reply(op, now).unwrap_or_else(|(error, why)| ShareGroupReply::Refused(error, why));
        self.delete_emptied_share(op);
        self.settle(&op.group);
        self.answer(reply_to, GroupReply::Share(reply));
    }

    fn share_reply(&mut self, op: &ShareGroupOp, now: Now) -> Result<ShareGroupReply, (ErrorCode, String)> {
        self.check_mirrored_share(op).map_err(|error| (error, String::new()))?;
        let (id, is_new) = (&op.group, !self.groups.contains(&op.group));
        let creates = match &op.action {
            GroupAction::Heartbeat(heartbeat) => heartbeat.request.member_epoch == 0,
            GroupAction::AlterOffsets(_) | GroupAction::StoreMirrored { .. } => true,
            _ => false,
        };
        // A group that isn't kept gives the answer about a state of a deleted group.
        let verifies = matches!(op.action, GroupAction::State(_, StateOp::Verify(_)));
        let mut deleted = (verifies && self.groups.share(id).is_none()).then(|| ShareGroup::new(id.clone()));
        if is_new && !creates && !verifies {
            let is_member = matches!(&op.action, GroupAction::Heartbeat(it) if it.request.member_epoch > 0);
            let noun = if is_member { "Share group" } else { "Group" };
            return Err((ErrorCode::GroupIdNotFound, format!("{noun} {id} not found.")));
        }
        if creates && !self.has_room_for_group(id) {
            return Err((
                ErrorCode::CoordinatorNotAvailable,
                "The coordinator has no memory for this group.".to_owned(),
            ));
        }
        if is_new && creates {
            self.groups.insert(Group::Share(ShareGroup::new(id.detached())));
        }
        let other_kind = || (ErrorCode::GroupIdNotFound, format!("Group {id} is not a share group."));
        let group = deleted.as_mut().or(self.groups.share(id)).ok_or_else(other_kind)?;
        let mut context = GroupContext {
            now_ms: now.mono_ms,
            log_end: self.appended,
            topic: &|name| self.topics.get(name).copied(),
            topic_name: &|id| self.topics.name(id).cloned(),
            leader: &*self.settings.leaders.0,
            is_reversed: &*self.settings.copies.is_reversed,
            has_room: &|bytes| self.ledger.has_room(id, bytes),
            record_bytes_max: self.settings.record_bytes_max,
            records: Vec::new(),
        };
        let reply = group.step(&op.action, &mut context);
        if let (GroupAction::Heartbeat(heartbeat), ShareGroupReply::Heartbeat(response)) =
            (&op.action, &reply)
        {
            let timer = Timer::Session(group.id.clone(), heartbeat.request.member_id.detached());
            match response.member_epoch {
                -1 => self.timers.cancel(&timer),
                _ => self.timers.set(timer, now.mono_ms + heartbeat.settings.session_ms),
            }
        }
        if is_new && context.records.is_empty() {
            self.groups.remove(id);
        }
        self.output.records.extend(converted(context.records));
        Ok(reply)
    }

    /// Deletes the states of some topics, if the group is a share group.
    pub(super) fn delete_share_states(
        &mut self,
        id: &str,
        is_meant: &dyn Fn(&Topics, TopicId) -> bool,
    ) -> Vec<StateSummary> {
        let Some(group) = self.groups.share(id) else { return Vec::new() };
        let mut records = Vec::new();
        let deleted =
            group.delete_states(&|topic| is_meant(&self.topics, topic), self.appended, &mut records);
        self.output.records.extend(converted(records));
        self.settle(id);
        deleted
    }

    /// Deletes a share group that has had no members for `offsets.retention.minutes`, unless it is paused or has a
    /// position. Without its position, the group would skip the waiting records or repeat the finished ones.
    pub(super) fn expire_share_group(&mut self, id: &Str, now: Now) {
        let Some(group) = self.groups.share(id) else { return };
        let is_paused = self.settings.group_overrides.get(id).is_some_and(|own| own.is_paused);
        let follows = group.mirrored().any(|it| self.settings.copies.contains(it.topic));
        let mut records = Vec::new();
        let abandoned_ms = group.abandoned_ms(now.wall_ms, is_paused || follows, &mut records);
        self.output.records.extend(converted(records));
        let unconfirmed_ms = now.wall_ms - self.settings.clock.confirmed_ms(now);
        let is_old = |ms: i64| ms.saturating_sub(unconfirmed_ms) >= self.settings.offsets_retention_ms;
        if abandoned_ms.is_some_and(is_old) && !group.has_position() {
            self.delete_share_states(id, &|_, _| true);
            self.delete_group(id);
            self.output.expired.push(id.clone());
        }
    }

    /// The calls that keep the states of share groups loaded on their leaders. When memory gets short, the groups that have
    /// been unused for `offsets.retention.minutes` are left out, so that their leaders drop them.
    pub fn share_refreshes(&mut self, now: Now) -> Vec<Call<ShareRequest>> {
        let pool = self.ledger.pool();
        let (is_short, now_ms) = (pool.used() > pool.limit() / 2, self.settings.clock.confirmed_ms(now));
        let ids = self
            .groups
            .iter()
            .filter_map(|it| if let Group::Share(it) = it { Some(it.id.clone()) } else { None });
        let mut calls = Vec::new();
        for id in ids.collect::<Vec<_>>() {
            let Some(group) = self.groups.share(&id) else { continue };
            if is_short {
                group.rest_if_unused_since(now_ms.saturating_sub(self.settings.offsets_retention_ms));
            }
            if !group.is_resting() {
                calls.extend(group.summaries().map(|state| state.refresh(&id, 0)));
            }
        }
        calls
    }

    /// The share groups that have expired since the previous call.
    pub fn take_expired_groups(&mut self) -> Vec<Str> {
        std::mem::take(&mut self.output.expired)
    }

    /// The stored states of all share groups.
    pub fn share_states(&self) -> impl Iterator<Item = (&Str, StateSummary)> {
        let groups = self
            .groups
            .iter()
            .filter_map(|group| if let Group::Share(group) = group { Some(group) } else { None });
        groups.flat_map(|group| group.summaries().map(move |state| (&group.id, state)))
    }
}
