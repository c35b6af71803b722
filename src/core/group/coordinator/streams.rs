//! The streams protocol (KIP-1071): StreamsGroupHeartbeat and StreamsGroupDescribe.

use super::groups::{Group, Groups};
use super::membership::Membership;
use crate::consumer::NO_MEMORY;
use crate::offsets::CommittedOffsets;
use crate::record;
use crate::streams::{Refusal, StreamsGroup, StreamsHeartbeat, StreamsHeartbeatReply, short};
use ringlog_base::ErrorCode;
use ringlog_streams::Lookup;
use ringlog_wire::Str;
use ringlog_wire::generated::StreamsGroupHeartbeatResponse;
use ringlog_wire::generated::streams_group_describe_response::DescribedGroup;

fn other_kind(id: &str) -> Refusal {
    (ErrorCode::GroupIdNotFound, format!("Group {} is not a streams group.", short(id)))
}

pub(super) fn heartbeat(members: &mut Membership<'_>, heartbeat: &StreamsHeartbeat) -> StreamsHeartbeatReply {
    try_heartbeat(members, heartbeat).unwrap_or_else(|(error, why)| {
        let (error_code, error_message, status) = (error.code(), Some(why.into()), Some(Vec::new()));
        let response =
            StreamsGroupHeartbeatResponse { error_code, error_message, status, ..Default::default() };
        StreamsHeartbeatReply { response, missing: Vec::new() }
    })
}

/// The first member creates the group. It may replace an empty classic group, whose offsets stay.
fn try_heartbeat(
    members: &mut Membership<'_>,
    heartbeat: &StreamsHeartbeat,
) -> Result<StreamsHeartbeatReply, Refusal> {
    let id = &heartbeat.request.group_id;
    let step = |members: &mut Membership<'_>, is_new| {
        let outcome = members.step(id, |group, context| match group {
            Group::Streams(group) => Some(group.heartbeat(heartbeat, is_new, context)),
            _ => None,
        });
        outcome.flatten().unwrap_or_else(|| Err(other_kind(id)))
    };
    let topology = match (members.groups.get(id), &heartbeat.topology) {
        (None, Some(topology)) => topology,
        (Some(Group::Classic(group)), Some(topology)) if group.is_empty() => topology,
        (Some(_), _) => return step(members, false),
        (None, None) => {
            let noun = if heartbeat.request.member_epoch < 0 { "Group" } else { "Streams group" };
            return Err((ErrorCode::GroupIdNotFound, format!("{noun} {} not found.", short(id))));
        }
    };
    let group = Group::Streams(Box::new(StreamsGroup::new(id.detached(), topology.clone())));
    if !members.has_memory_for(id) {
        return Err((NO_MEMORY.0, NO_MEMORY.1.to_owned()));
    }
    let previous = members.groups.insert(group);
    let outcome = step(members, true);
    if outcome.is_err() {
        members.groups.put_back(id, previous);
    } else if let Some(Group::Classic(mut classic)) = previous {
        members.out.records.insert(0, record::group_tombstone(id));
        classic.retire(&mut members.context());
    }
    outcome
}

/// A table whose changelog is its source topic has only the records that the group has committed.
pub(super) fn end_sources_at_commits(committed: &CommittedOffsets, id: &Str, lookups: &mut [Lookup]) {
    for Lookup { topic, task, offsets, .. } in lookups.iter_mut().filter(|it| it.is_source) {
        *offsets = match committed.get(id, topic, task.1) {
            Some(committed) => offsets.take().map(|log| log.start..log.end.min(committed.offset)),
            None => Some(0..0),
        };
    }
}

pub(super) fn describe(groups: &Groups, id: &Str) -> DescribedGroup {
    let refused = |error: ErrorCode, why: Option<String>| DescribedGroup {
        error_code: error.code(),
        error_message: why.map(Str::from),
        group_id: id.clone(),
        ..Default::default()
    };
    match groups.get(id) {
        _ if id.is_empty() => refused(ErrorCode::InvalidGroupId, None),
        Some(Group::Streams(group)) => group.describe(),
        Some(_) => refused(ErrorCode::GroupIdNotFound, Some(other_kind(id).1)),
        None => refused(ErrorCode::GroupIdNotFound, Some(format!("Group {} not found.", short(id)))),
    }
}
