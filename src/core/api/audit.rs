//! The audit log's entries for the steps of requests that change something (`docs/guide/audit.md`).

use super::Plan;
use ringlog_audit::{Entries, Entry, Value, json};
use ringlog_base::{Call, ErrorCode, TopicPartition};
use ringlog_cluster::ClusterState;
use ringlog_group::call::{GroupOp, GroupReply};
use ringlog_replica::call::{PartitionOp, PartitionReply};
use ringlog_share::call::{
    GroupAction, RecordAction, ShareGroupOp, ShareGroupReply, ShareOp, ShareOpReply, ShareReply, ShareRequest,
};
use ringlog_wire::generated::AlterMirrorRequest;

/// A cheap test that keeps Produce and Fetch away from `entries`. It is false if the step can't change anything.
#[inline]
#[must_use]
pub fn may_change(api_key: i16, plan: &Plan) -> bool {
    match plan {
        Plan::Partitions(..) => matches!(api_key, 21 | 27 | 34),
        Plan::Groups(..) => matches!(api_key, 8 | 42 | 47 | 91 | 92),
        Plan::Shares(..) => api_key == 92,
        _ => matches!(plan, Plan::Cluster(..) | Plan::AlterMirror(..) | Plan::Audit(..)),
    }
}

/// The entries for the step's `nth` call. `None` if it has no such call.
#[must_use]
pub fn entries(state: &ClusterState, plan: &Plan, nth: usize) -> Option<Entries> {
    let entry = match plan {
        Plan::Cluster(commands, _) => return Some(ringlog_audit::of_command(state, commands.get(nth)?)),
        Plan::Partitions(calls, _) => of_partition(state, calls.get(nth)?),
        Plan::Groups(calls, _) => of_group(state, &calls.get(nth)?.op),
        Plan::Shares(calls, _) => of_share(state, calls.get(nth)?),
        Plan::AlterMirror(request, _) if nth == 0 => of_mirror(request),
        Plan::Audit(entries, _) if nth == 0 => return Some(Box::new(entries.clone().into_iter())),
        _ => return None,
    };
    Some(Box::new(entry.into_iter()))
}

fn of_partition(state: &ClusterState, Call { partition, op }: &Call<PartitionOp>) -> Option<Entry> {
    let name = state.partition_name(*partition);
    Some(match op {
        PartitionOp::DeleteRecords { before, .. } => {
            // Kafka Streams trims its repartition topics all the time.
            let entry = if name.contains("-repartition-") { Entry::routine } else { Entry::change };
            entry("delete-records", &name, json!({ "before": before }))
        }
        PartitionOp::Mark(op) => {
            let details = json!({ "producer": op.producer_id.0, "committed": op.marker.committed });
            Entry::change("end-transaction", &name, details)
        }
        PartitionOp::Locate { move_to: Some(dir) } => {
            Entry::change("move-to-disk", &name, json!({ "directory": dir }))
        }
        _ => return None,
    })
}

fn of_group(state: &ClusterState, op: &GroupOp) -> Option<Entry> {
    Some(match op {
        // A consumer that assigns its partitions itself commits like an operator: without being a member.
        GroupOp::Commit { request, .. } if request.generation_id_or_member_epoch < 0 => {
            let offsets = request.topics.iter().flat_map(|topic| {
                topic
                    .partitions
                    .iter()
                    .map(|it| (format!("{}-{}", topic.name, it.partition_index), it.committed_offset))
            });
            Entry::routine("set-offsets", &request.group_id, offsets.collect())
        }
        GroupOp::Delete { group } => Entry::change("delete-group", group, Value::Null),
        GroupOp::DeleteOffsets(request) => {
            let names = request.topics.iter().flat_map(|topic| {
                topic.partitions.iter().map(|it| format!("{}-{}", topic.name, it.partition_index))
            });
            Entry::change("delete-offsets", &request.group_id, names.collect())
        }
        GroupOp::Share(ShareGroupOp { group, action: GroupAction::AlterOffsets(offsets), .. }) => {
            let named = |(key, offset): &(TopicPartition, i64)| (state.partition_name(*key), *offset);
            Entry::change("set-offsets", group, offsets.iter().map(named).collect())
        }
        GroupOp::Share(ShareGroupOp { group, action: GroupAction::DeleteOffsets(topics), .. }) => {
            let names = topics.iter().filter_map(|id| Some(state.topic_by_id(*id)?.name.as_str()));
            Entry::change("delete-offsets", group, names.collect())
        }
        _ => return None,
    })
}

fn of_share(state: &ClusterState, call: &Call<ShareOp>) -> Option<Entry> {
    let ShareOp::Forward(ShareRequest::Intervene(it)) = &call.op else { return None };
    let action = if it.action == RecordAction::Remove { "remove-records" } else { "release-records" };
    let details =
        json!({ "partition": state.partition_name(call.partition), "from": it.from, "upto": it.upto });
    Some(Entry::change(action, &it.group, details))
}

fn of_mirror(request: &AlterMirrorRequest) -> Option<Entry> {
    const ACTIONS: [&str; 8] =
        ["create", "alter", "delete", "pause", "resume", "promote", "failover", "reverse"];
    let action = ACTIONS
        .get(usize::try_from(request.action).ok()?.checked_sub(1)?)
        .filter(|_| !request.validate_only)?;
    let texts = |all: &[ringlog_wire::Str]| Value::from_iter(all.iter().map(|it| it.as_str()));
    let (source, rules) = (&request.source, &request.rules);
    let mut details = json!({
        "source": texts(&source.bootstrap), "source_user": &*source.sasl_user, "topics": texts(&request.topics),
        "accepted": texts(&request.accepted), "topic_pattern": rules.topics.as_deref(),
        "exclude_topics": rules.exclude_topics.as_deref(), "groups": rules.groups.as_deref(),
        "exclude_groups": rules.exclude_groups.as_deref(), "skip_deleted": rules.skip_deleted.as_deref(),
        "acls": (rules.copies_acls >= 0).then_some(rules.copies_acls > 0),
        "bytes_per_second": (rules.bytes_per_second >= 0).then_some(rules.bytes_per_second),
        "deletes_topics": request.deletes_topics.then_some(true), "forced": request.is_forced.then_some(true),
    });
    details.as_object_mut()?.retain(|_, it| ![Value::Null, json!(""), json!([])].contains(it));
    Some(Entry::change(&format!("{action}-mirror"), &request.name, details))
}

/// The error codes of the parts of a change.
#[must_use]
pub fn group_codes(reply: &GroupReply) -> Vec<i16> {
    match reply {
        GroupReply::Failed(error) | GroupReply::Share(ShareGroupReply::Refused(error, _)) => {
            vec![error.code()]
        }
        GroupReply::Commit(it) => {
            it.topics.iter().flat_map(|it| &it.partitions).map(|it| it.error_code).collect()
        }
        GroupReply::Deleted(it) => vec![it.error_code],
        GroupReply::OffsetsDeleted(it) if it.error_code != 0 => vec![it.error_code],
        GroupReply::OffsetsDeleted(it) => {
            it.topics.iter().flat_map(|it| &it.partitions).map(|it| it.error_code).collect()
        }
        _ => Vec::new(),
    }
}

#[must_use]
pub fn partition_code(reply: &PartitionReply) -> ErrorCode {
    match reply {
        PartitionReply::Deleted { error, .. } | PartitionReply::Located { error, .. } => *error,
        PartitionReply::Produced(it) => it.error,
        _ => ErrorCode::UnknownServerError,
    }
}

#[must_use]
pub fn share_code(reply: &ShareOpReply) -> ErrorCode {
    match reply {
        ShareOpReply::Forwarded(ShareReply::Changed(_)) => ErrorCode::None,
        ShareOpReply::Forwarded(ShareReply::Failed(
            error @ (ErrorCode::OffsetOutOfRange | ErrorCode::PolicyViolation),
        )) => *error,
        _ => ErrorCode::RequestTimedOut,
    }
}
