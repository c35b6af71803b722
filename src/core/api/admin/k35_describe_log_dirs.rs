//! DescribeLogDirs (key 35), versions 1 to 5: returns the log directory, its free space, and the sizes of its
//! partitions.
//!
//! There is one log directory. A null topic list asks for all partitions. There are no deviations from Apache Kafka.

use super::{Api, Context, Plan};
use crate::has_replica;
use ringlog_base::{PartitionIndex, SortedMap, TopicPartition};
use ringlog_cluster::PartitionEntry;
use ringlog_replica::call::{PartitionCall, PartitionOp, PartitionReply};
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
        op: PartitionOp::Describe,
    };
    let calls = names.iter().map(ask).collect();
    Ok(Plan::Partitions(calls, Box::new(move |context, replies| answer(context, names, &replies))))
}

fn answer(context: &Context<'_>, names: Vec<(Str, TopicPartition)>, replies: &[PartitionReply]) -> Plan {
    let mut topics: Vec<DescribeLogDirsTopic> = Vec::new();
    for ((name, key), reply) in names.into_iter().zip(replies) {
        let PartitionReply::Described { error, size_bytes, .. } = reply else { continue };
        if !error.is_ok() {
            continue;
        }
        let partition = DescribeLogDirsPartition {
            partition_index: key.partition.0,
            partition_size: i64::try_from(*size_bytes).unwrap_or(i64::MAX),
            ..Default::default()
        };
        match topics.last_mut().filter(|topic| topic.name == name) {
            Some(topic) => topic.partitions.push(partition),
            None => topics.push(DescribeLogDirsTopic { name, partitions: vec![partition] }),
        }
    }
    let (total_bytes, usable_bytes) = context.node.space.get();
    let result = DescribeLogDirsResult {
        log_dir: context.node.log_dir.clone(),
        topics,
        total_bytes,
        usable_bytes,
        ..Default::default()
    };
    context.respond(&DescribeLogDirsResponse { results: vec![result], ..Default::default() })
}
