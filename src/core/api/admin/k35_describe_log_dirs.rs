//! DescribeLogDirs (key 35), versions 1 to 5: returns the log directories, their free space, and the sizes of their
//! partitions.
//!
//! A null topic list asks for all partitions. A replica that is moving is listed in both directories. Unlike
//! Apache Kafka, a broker with several directories lists a replica that it can't open, with the size -1, and gives -1 as the
//! space of a disk that hangs.

use super::{Api, Context, Plan};
use crate::has_replica;
use ringlog_base::{ErrorCode, PartitionIndex, SortedMap, TopicPartition};
use ringlog_cluster::PartitionEntry;
use ringlog_metrics::dirs::{DirState, LogDir};
use ringlog_replica::call::{LogLocation, PartitionCall, PartitionOp, PartitionReply};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use ringlog_wire::generated::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};

pub(crate) const API: Api = Api { key: 35, name: "DescribeLogDirs", min: 1, served_min: 1, max: 5, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    body.count_elements_as(crate::steps::CHEAP_VALUES);
    let request = DescribeLogDirsRequest::decode(body, context.header.version)?;
    if let Err(error) = context.authorize_cluster(AclOperation::Describe) {
        let error_code = error.code();
        return Ok(context.respond(&DescribeLogDirsResponse { error_code, ..Default::default() }));
    }
    let mut names: Vec<(Str, TopicPartition)> = Vec::new();
    match request.topics {
        Some(topics) => {
            let mut seen = SortedMap::new();
            for asked in topics {
                // Like Kafka, leave out partitions that this broker doesn't have.
                let Some(topic) = context.cluster.topic(&asked.topic) else { continue };
                let seen = seen.entry(topic.id).or_insert_with(|| vec![false; topic.partitions.len()]);
                for index in asked.partitions {
                    let key = TopicPartition { topic: topic.id, partition: PartitionIndex(index) };
                    if let Some(is_seen) = usize::try_from(index).ok().and_then(|index| seen.get_mut(index))
                        && !std::mem::replace(is_seen, true)
                        && has_replica(context, key)
                    {
                        names.push((topic.name.clone(), key));
                    }
                }
            }
        }
        None => {
            for topic in context.cluster.topics() {
                let here = |(_, entry): &(i32, &PartitionEntry)| entry.replicas.contains(&context.node_id());
                for (index, _) in (0i32..).zip(&topic.partitions).filter(here) {
                    let key = TopicPartition { topic: topic.id, partition: PartitionIndex(index) };
                    names.push((topic.name.clone(), key));
                }
            }
        }
    }
    let ask = |(_, partition): &(Str, TopicPartition)| PartitionCall {
        partition: *partition,
        op: PartitionOp::Locate { move_to: None },
    };
    let calls = names.iter().map(ask).collect();
    Ok(Plan::Partitions(calls, Box::new(move |context, replies| answer(context, names, &replies))))
}

fn answer(context: &Context<'_>, names: Vec<(Str, TopicPartition)>, replies: &[PartitionReply]) -> Plan {
    let describe = |dir: &LogDir| {
        let (total_bytes, usable_bytes) = if dir.state() == DirState::Hung { (-1, -1) } else { dir.space() };
        let error = if dir.failure().is_some() { ErrorCode::KafkaStorageError } else { ErrorCode::None };
        let is_cordoned =
            context.header.version >= 5 && context.cluster.is_cordoned(context.node_id(), dir.path());
        DescribeLogDirsResult {
            error_code: error.code(),
            log_dir: dir.path().into(),
            topics: Vec::new(),
            total_bytes,
            usable_bytes,
            is_cordoned,
        }
    };
    let mut results: Vec<_> = context.node.log_dirs.all().iter().map(describe).collect();
    for ((name, key), reply) in names.into_iter().zip(replies) {
        let PartitionReply::Located { logs, error } = reply else { continue };
        for &LogLocation { dir, size_bytes, offset_lag } in logs {
            let partition = DescribeLogDirsPartition {
                partition_index: key.partition.0,
                partition_size: if error.is_ok() {
                    i64::try_from(size_bytes).unwrap_or(i64::MAX)
                } else {
                    -1
                },
                offset_lag: offset_lag.unwrap_or(0),
                is_future_key: offset_lag.is_some(),
            };
            let topics = &mut results[dir].topics;
            match topics.last_mut().filter(|topic| topic.name == name) {
                Some(topic) => topic.partitions.push(partition),
                None => topics.push(DescribeLogDirsTopic { name: name.clone(), partitions: vec![partition] }),
            }
        }
    }
    context.respond(&DescribeLogDirsResponse { results, ..Default::default() })
}
