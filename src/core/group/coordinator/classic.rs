//! The classic protocol: JoinGroup, SyncGroup, Heartbeat, LeaveGroup and DescribeGroups. Its members may also belong to a
//! consumer group.

use super::groups::{Group, Groups};
use super::membership::Membership;
use super::migrate::downgrade_if_classic;
use crate::call::ReplyTo;
use crate::classic::{ClassicGroup, Join, join_error, sync_error};
use ringlog_base::ErrorCode;
use ringlog_wire::Str;
use ringlog_wire::generated::describe_groups_response::DescribedGroup;
use ringlog_wire::generated::leave_group_request::MemberIdentity;
use ringlog_wire::generated::leave_group_response::MemberResponse;
use ringlog_wire::generated::{
    HeartbeatRequest, HeartbeatResponse, JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse,
    SyncGroupRequest, SyncGroupResponse,
};

/// The first version of DescribeGroups that returns an error for an unknown group (KIP-1043).
const UNKNOWN_IS_AN_ERROR_FROM: i16 = 6;

/// Returns `None` if the group responds itself.
pub(super) fn join(members: &mut Membership<'_>, join: &Join<'_>) -> Option<JoinGroupResponse> {
    let request = join.request;
    let id = &request.group_id;
    let refuse = |error| Some(join_error(request.member_id.clone(), error));
    let bounds = members.settings.session_timeout_min_ms..=members.settings.session_timeout_max_ms;
    if id.is_empty() {
        return refuse(ErrorCode::InvalidGroupId);
    }
    if !bounds.contains(&request.session_timeout_ms) {
        return refuse(ErrorCode::InvalidSessionTimeout);
    }
    let is_new = match members.groups.get(id) {
        Some(Group::Consumer(group)) if !group.members().is_empty() => {
            let joined = members.step_consumer(id, |group, context| group.join(join, context));
            let outcome = joined.unwrap_or(Err(ErrorCode::UnknownMemberId));
            downgrade_if_classic(members, id);
            return Some(outcome.unwrap_or_else(|error| join_error(Str::EMPTY, error)));
        }
        // A new classic group replaces an empty consumer group or streams group of the same name.
        Some(Group::Consumer(_)) | None => true,
        Some(Group::Streams(group)) if group.is_empty() => true,
        Some(Group::Classic(_)) => false,
        Some(Group::Share(_) | Group::Streams(_)) => {
            return Some(join_error(Str::EMPTY, ErrorCode::InconsistentGroupProtocol));
        }
    };
    if is_new && !request.member_id.is_empty() {
        return refuse(ErrorCode::UnknownMemberId);
    }
    if !members.has_memory_for(id) {
        return refuse(ErrorCode::CoordinatorNotAvailable);
    }
    let mut replaced = None;
    if is_new {
        replaced =
            members.groups.insert(Group::Classic(ClassicGroup::new(id.detached(), members.now.wall_ms)));
    }
    let stepped = members.step_classic(id, |group, context| {
        if is_new {
            context.out.records.extend(replaced.iter().flat_map(Group::tombstones));
            context.out.records.push(group.record());
        }
        (group.join(join, context), !group.is_empty() || group.has_pending_members())
    });
    let (joined, is_in_use) = stepped.expect("the group is a classic one");
    if is_new && !is_in_use {
        // The JoinGroup was rejected, so the new group and its records are undone.
        members.groups.put_back(id, replaced);
        members.out.records.clear();
    }
    match joined.err()? {
        error @ ErrorCode::GroupMaxSizeReached => Some(join_error(Str::EMPTY, error)),
        error => refuse(error),
    }
}

/// Returns `None` if the group responds itself.
pub(super) fn sync(
    members: &mut Membership<'_>,
    reply_to: ReplyTo,
    request: &SyncGroupRequest,
) -> Option<SyncGroupResponse> {
    if request.group_id.is_empty() {
        return Some(sync_error(ErrorCode::InvalidGroupId));
    }
    let synced = members.step(&request.group_id, |group, context| match group {
        Group::Classic(group) if !group.is_empty() => group.sync(reply_to, request, context),
        Group::Consumer(group) => group.sync(request, context).map(Some),
        Group::Classic(_) | Group::Share(_) | Group::Streams(_) => Err(ErrorCode::UnknownMemberId),
    });
    synced.unwrap_or(Err(ErrorCode::UnknownMemberId)).unwrap_or_else(|error| Some(sync_error(error)))
}

pub(super) fn heartbeat(members: &mut Membership<'_>, request: &HeartbeatRequest) -> HeartbeatResponse {
    if request.group_id.is_empty() {
        return HeartbeatResponse { error_code: ErrorCode::InvalidGroupId.code(), ..Default::default() };
    }
    let beat = members.step(&request.group_id, |group, context| match group {
        Group::Classic(group) => group.heartbeat(request, context),
        Group::Consumer(group) => group.classic_heartbeat(request, context),
        Group::Share(_) | Group::Streams(_) => Err(ErrorCode::UnknownMemberId),
    });
    let error = beat.unwrap_or(Err(ErrorCode::UnknownMemberId)).err().unwrap_or_default();
    HeartbeatResponse { error_code: error.code(), ..Default::default() }
}

pub(super) fn leave(members: &mut Membership<'_>, request: &LeaveGroupRequest) -> LeaveGroupResponse {
    if request.group_id.is_empty() {
        return LeaveGroupResponse { error_code: ErrorCode::InvalidGroupId.code(), ..Default::default() };
    }
    let errors = members.step(&request.group_id, |group, context| match group {
        Group::Classic(group) => group.leave(&request.members, context),
        Group::Consumer(group) => group.classic_leave(&request.members, context),
        Group::Share(_) | Group::Streams(_) => Vec::new(),
    });
    downgrade_if_classic(members, &request.group_id);
    let mut errors = errors.into_iter().flatten();
    // The admin client looks for its result by the IDs that it has sent.
    let response = |member: &MemberIdentity| MemberResponse {
        member_id: member.member_id.clone(),
        group_instance_id: member.group_instance_id.clone(),
        error_code: errors.next().unwrap_or(ErrorCode::UnknownMemberId).code(),
    };
    LeaveGroupResponse { members: request.members.iter().map(response).collect(), ..Default::default() }
}

pub(super) fn describe(groups: &Groups, id: &Str, version: i16) -> DescribedGroup {
    if let Some(group) = groups.classic(id) {
        return group.describe();
    }
    let mut dead =
        DescribedGroup { group_id: id.clone(), group_state: Str::from_static("Dead"), ..Default::default() };
    if version >= UNKNOWN_IS_AN_ERROR_FROM {
        let what = if groups.contains(id) { "is not a classic group" } else { "not found" };
        dead.error_code = ErrorCode::GroupIdNotFound.code();
        dead.error_message = Some(format!("Group {id} {what}.").into());
    }
    dead
}
