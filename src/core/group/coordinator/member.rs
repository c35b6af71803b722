//! Requests of group members: JoinGroup, SyncGroup, Heartbeat, LeaveGroup.

use super::GroupCoordinator;
use crate::call::{GroupReply, ReplyTo};
use crate::classic::{ClassicGroup, Join, join_error, sync_error};
use crate::settings::Now;
use ringlog_base::ErrorCode;
use ringlog_wire::generated::leave_group_response::MemberResponse;
use ringlog_wire::generated::{
    HeartbeatRequest, HeartbeatResponse, LeaveGroupRequest, LeaveGroupResponse, SyncGroupRequest,
};

impl GroupCoordinator {
    pub(super) fn join(&mut self, join: &Join<'_>, now: Now) {
        let Join { reply_to, request, .. } = *join;
        let id = &request.group_id;
        let refuse = |error| GroupReply::Join(join_error(request.member_id.clone(), error));
        let bounds = self.settings.session_timeout_min_ms..=self.settings.session_timeout_max_ms;
        if id.is_empty() {
            return self.answer(reply_to, refuse(ErrorCode::InvalidGroupId));
        }
        if !bounds.contains(&request.session_timeout_ms) {
            return self.answer(reply_to, refuse(ErrorCode::InvalidSessionTimeout));
        }
        if self.consumers.get(id).is_some_and(|group| !group.is_empty()) {
            return self.join_consumer(join, now);
        }
        let is_new = !self.groups.contains_key(id);
        if is_new && !request.member_id.is_empty() {
            return self.answer(reply_to, refuse(ErrorCode::UnknownMemberId));
        }
        if !self.has_room(is_new) {
            return self.answer(reply_to, refuse(ErrorCode::CoordinatorNotAvailable));
        }
        // The new classic group replaces an empty consumer group of the same name.
        let consumer = self.consumers.get(id).map(crate::consumer::ConsumerGroup::group_tombstones);
        if is_new {
            self.put(ClassicGroup::new(id.detached(), now.wall_ms));
        }
        let in_use = self.with_group(id, now, |group, context| {
            if is_new {
                context.out.records.extend(consumer.into_iter().flatten());
                context.out.records.push(group.record());
            }
            group.join(join, context);
            !group.is_empty() || group.has_pending_members()
        });
        if is_new && in_use == Some(false) {
            // The JoinGroup was rejected. Remove the new group and its records.
            self.remove_group(id);
            self.output.records.clear();
        } else if is_new {
            self.remove_consumer(id);
        }
    }

    /// Handles a JoinGroup from a member of the classic protocol to a consumer group.
    fn join_consumer(&mut self, join: &Join<'_>, now: Now) {
        let Join { reply_to, request, .. } = *join;
        let id = &request.group_id;
        let outcome = if self.has_room(false) {
            let joined = self.with_consumer(id, now, |group, context| group.join(join, context));
            joined.unwrap_or(Err(ErrorCode::UnknownMemberId))
        } else {
            Err(ErrorCode::CoordinatorNotAvailable)
        };
        self.downgrade_if_classic(id, now);
        let response = outcome.unwrap_or_else(|error| join_error(request.member_id.clone(), error));
        self.answer(reply_to, GroupReply::Join(response));
    }

    pub(super) fn remove_group(&mut self, id: &str) {
        if let Some(gone) = self.groups.remove(id) {
            self.bytes -= gone.bytes();
        }
    }

    pub(super) fn sync(&mut self, reply_to: ReplyTo, request: &SyncGroupRequest, now: Now) {
        let error = if request.group_id.is_empty() {
            ErrorCode::InvalidGroupId
        } else if self.consumers.contains_key(&request.group_id) {
            let synced =
                self.with_consumer(&request.group_id, now, |group, context| group.sync(request, context));
            match synced.unwrap_or(Err(ErrorCode::UnknownMemberId)) {
                Ok(response) => return self.answer(reply_to, GroupReply::Sync(response)),
                Err(error) => error,
            }
        } else {
            let known = self.with_group(&request.group_id, now, |group, context| {
                if group.is_empty() {
                    return false;
                }
                group.sync(reply_to, request, context);
                true
            });
            if known == Some(true) {
                return;
            }
            ErrorCode::UnknownMemberId
        };
        self.answer(reply_to, GroupReply::Sync(sync_error(error)));
    }

    pub(super) fn heartbeat(&mut self, reply_to: ReplyTo, request: &HeartbeatRequest, now: Now) {
        let error = if request.group_id.is_empty() {
            ErrorCode::InvalidGroupId
        } else if self.consumers.contains_key(&request.group_id) {
            let beat = self.with_consumer(&request.group_id, now, |group, context| {
                group.classic_heartbeat(request, context)
            });
            beat.unwrap_or(Ok(())).err().unwrap_or_default()
        } else {
            let instance = request.group_instance_id.as_deref();
            let beat = self.with_group(&request.group_id, now, |group, context| {
                group.heartbeat(&request.member_id, instance, request.generation_id, context)
            });
            beat.unwrap_or(ErrorCode::UnknownMemberId)
        };
        let reply = HeartbeatResponse { error_code: error.code(), ..Default::default() };
        self.answer(reply_to, GroupReply::Heartbeat(reply));
    }

    pub(super) fn leave(&mut self, reply_to: ReplyTo, request: &LeaveGroupRequest, now: Now) {
        let mut reply = LeaveGroupResponse::default();
        if request.group_id.is_empty() {
            reply.error_code = ErrorCode::InvalidGroupId.code();
        } else {
            let (id, members) = (&request.group_id, &request.members);
            let left = match self.consumers.contains_key(id) {
                true => self.with_consumer(id, now, |group, context| group.classic_leave(members, context)),
                false => self.with_group(id, now, |group, context| group.leave(members, context)),
            };
            let unknown =
                |member: &ringlog_wire::generated::leave_group_request::MemberIdentity| MemberResponse {
                    member_id: member.member_id.clone(),
                    group_instance_id: member.group_instance_id.clone(),
                    error_code: ErrorCode::UnknownMemberId.code(),
                };
            reply.members = left.unwrap_or_else(|| request.members.iter().map(unknown).collect());
        }
        self.answer(reply_to, GroupReply::Leave(reply));
    }
}
