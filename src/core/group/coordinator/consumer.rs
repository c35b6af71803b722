//! The consumer protocol (KIP-848): ConsumerGroupHeartbeat and ConsumerGroupDescribe.

use super::groups::{Group, Groups};
use super::membership::Membership;
use super::migrate;
use crate::consumer::{ConsumerGroup, ConsumerHeartbeat, HeartbeatError, NO_MEMORY, Topics};
use crate::rebalance_history::{RebalanceCause, RebalanceReason};
use ringlog_base::ErrorCode;
use ringlog_wire::Str;
use ringlog_wire::generated::ConsumerGroupHeartbeatResponse;
use ringlog_wire::generated::consumer_group_describe_response::DescribedGroup;

const NOT_FOUND: HeartbeatError = (ErrorCode::GroupIdNotFound, "The group is not found.");

pub(super) fn heartbeat(
    members: &mut Membership<'_>,
    heartbeat: &ConsumerHeartbeat<'_>,
) -> ConsumerGroupHeartbeatResponse {
    let outcome = heartbeat.check().and_then(|()| try_heartbeat(members, heartbeat));
    if heartbeat.request.member_epoch < 0 {
        migrate::downgrade_if_classic(members, &heartbeat.request.group_id);
    }
    outcome.unwrap_or_else(|(error, why)| ConsumerGroupHeartbeatResponse {
        error_code: error.code(),
        error_message: Some(Str::from_static(why)),
        ..Default::default()
    })
}

/// A member that joins creates the group, or converts a classic one. That is undone if the group rejects the member.
fn try_heartbeat(
    members: &mut Membership<'_>,
    heartbeat: &ConsumerHeartbeat<'_>,
) -> Result<ConsumerGroupHeartbeatResponse, HeartbeatError> {
    let id = &heartbeat.request.group_id;
    let joins = heartbeat.request.member_epoch == 0;
    let step = |members: &mut Membership<'_>| {
        members
            .step_consumer(id, |group, context| group.heartbeat(heartbeat, context))
            .unwrap_or(Err(NOT_FOUND))
    };
    let upgraded = match members.groups.get(id) {
        Some(Group::Consumer(_)) => return step(members),
        Some(Group::Classic(group)) if joins && !group.is_empty() => {
            Some(migrate::upgrade_to_consumer(members, group)?)
        }
        Some(Group::Classic(_)) | None if joins => None,
        Some(_) => return Err((ErrorCode::GroupIdNotFound, "The group is not a consumer group.")),
        None => return Err(NOT_FOUND),
    };
    if !members.has_memory_for(id) {
        return Err(NO_MEMORY);
    }
    let is_upgrade = upgraded.is_some();
    let group = upgraded.unwrap_or_else(|| ConsumerGroup::new(id.detached()));
    let classic = members.groups.insert(Group::Consumer(group));
    members.out.records.extend(classic.iter().flat_map(Group::tombstones));
    if is_upgrade {
        members.out.causes.push(RebalanceCause::without_member(RebalanceReason::ProtocolChanged));
        members.step_consumer(id, |group, context| group.start_converted(context));
    }
    let outcome = step(members);
    if outcome.is_err() {
        members.out.records.clear();
        members.out.causes.clear();
        members.accounts.histories.remove(id);
        if let Some(Group::Consumer(group)) = members.groups.put_back(id, classic) {
            group.members().end_sessions(&mut members.context());
        }
        members.step_classic(id, |group, context| group.renew_sessions(context));
    } else if let Some(Group::Classic(mut group)) = classic {
        group.retire(&mut members.context());
    }
    outcome
}

pub(super) fn describe(groups: &Groups, topics: &Topics, id: &Str) -> DescribedGroup {
    let refused = |error: ErrorCode, why: String| DescribedGroup {
        error_code: error.code(),
        error_message: Some(why.into()),
        group_id: id.clone(),
        ..Default::default()
    };
    match groups.get(id) {
        _ if id.is_empty() => refused(ErrorCode::InvalidGroupId, String::new()),
        Some(Group::Consumer(group)) => group.describe(topics),
        Some(_) => refused(ErrorCode::GroupIdNotFound, format!("Group {id} is not a consumer group.")),
        None => refused(ErrorCode::GroupIdNotFound, format!("Group {id} not found.")),
    }
}
