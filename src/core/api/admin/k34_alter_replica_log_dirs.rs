//! AlterReplicaLogDirs (key 34), versions 1 and 2: moves replicas between the log directories of this broker (KIP-113).
//!
//! The response says that a move has begun, and DescribeLogDirs shows its progress. Naming a replica's present directory
//! cancels its move. For a replica that the broker doesn't have, the answer is an error, but the broker remembers the
//! directory until it restarts. `kafka-reassign-partitions` relies on that.
//!
//! Deviation from Apache Kafka: the broker remembers at most 10,000 such wishes.

use super::{Api, Context, Plan};
use crate::has_replica;
use ringlog_base::{ErrorCode, PartitionIndex, SortedMap, TopicPartition};
use ringlog_cluster::check_topic_name;
use ringlog_metrics::dirs::DirState;
use ringlog_replica::call::{PartitionCall, PartitionOp, PartitionReply};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
};
use ringlog_wire::generated::{AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};

pub(crate) const API: Api = Api { key: 34, name: "AlterReplicaLogDirs", min: 1, served_min: 1, max: 2, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = AlterReplicaLogDirsRequest::decode(body, context.header.version)?;
    let permission = context.authorize_cluster(AclOperation::Alter);
    // Of several directories for a partition, the last one counts.
    let mut wanted: SortedMap<Str, SortedMap<i32, Result<usize, ErrorCode>>> = SortedMap::new();
    for dir in request.dirs {
        let target = permission.and_then(|()| find_dir(context, &dir.path));
        for topic in dir.topics {
            wanted
                .entry(topic.name)
                .or_default()
                .extend(topic.partitions.into_iter().map(|index| (index, target)));
        }
    }
    let (mut calls, mut results) = (Vec::new(), Vec::new());
    for (topic_name, partitions) in wanted {
        let mut result = |(partition_index, target): (i32, Result<usize, ErrorCode>)| {
            let call = target.and_then(|dir| call_for(context, &topic_name, partition_index, dir));
            let error = call.map(|call| calls.push(call)).err().unwrap_or(ErrorCode::None);
            AlterReplicaLogDirPartitionResult { partition_index, error_code: error.code() }
        };
        let partitions = partitions.into_iter().map(&mut result).collect();
        results.push(AlterReplicaLogDirTopicResult { topic_name, partitions });
    }
    Ok(Plan::Partitions(calls, Box::new(move |context, replies| answer(context, results, &replies))))
}

fn find_dir(context: &Context<'_>, path: &str) -> Result<usize, ErrorCode> {
    let index = context.node.log_dirs.find(path).ok_or(ErrorCode::LogDirNotFound)?;
    match context.node.log_dirs.all()[index].state() {
        DirState::Hung | DirState::Offline => Err(ErrorCode::KafkaStorageError),
        DirState::Online if context.cluster.is_cordoned(context.node_id(), path) => {
            Err(ErrorCode::InvalidReplicaAssignment)
        }
        DirState::Online => Ok(index),
    }
}

fn call_for(context: &Context<'_>, name: &str, index: i32, dir: usize) -> Result<PartitionCall, ErrorCode> {
    let key = context
        .cluster
        .topic(name)
        .map(|topic| TopicPartition { topic: topic.id, partition: PartitionIndex(index) });
    let key = key.filter(|key| context.cluster.partition(*key).is_some());
    if let Some(partition) = key.filter(|key| has_replica(context, *key)) {
        return Ok(PartitionCall { partition, op: PartitionOp::Locate { move_to: Some(dir) } });
    }
    if check_topic_name(name).is_ok() {
        context.node.log_dirs.add_wish(name, index, dir);
    }
    Err(if key.is_some() { ErrorCode::ReplicaNotAvailable } else { ErrorCode::UnknownTopicOrPartition })
}

/// The results without an error have a reply each, in their order.
fn answer(
    context: &Context<'_>,
    mut results: Vec<AlterReplicaLogDirTopicResult>,
    replies: &[PartitionReply],
) -> Plan {
    let called = results.iter_mut().flat_map(|topic| &mut topic.partitions).filter(|it| it.error_code == 0);
    for (result, reply) in called.zip(replies) {
        result.error_code = match reply {
            PartitionReply::Located { error: ErrorCode::NotLeaderOrFollower, .. } => {
                ErrorCode::ReplicaNotAvailable.code()
            }
            PartitionReply::Located { error, .. } => error.code(),
            _ => ErrorCode::UnknownServerError.code(),
        };
    }
    context.respond(&AlterReplicaLogDirsResponse { throttle_time_ms: 0, results })
}
