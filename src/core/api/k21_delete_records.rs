//! DeleteRecords (key 21), versions 0 to 2: raises a partition's log start offset.
//!
//! Offset -1 means the high watermark. An offset beyond the high watermark is error 1, a topic that is only compacted
//! error 44, an internal topic error 17 (`docs/internals/kafka-behaviour.md`, row 99). The response is sent when the
//! new log start offset survives a restart and all live replicas have it (KIP-107). There are no deviations from Apache
//! Kafka.

use super::{Api, Authorized, Context, Plan, authorize_topics, resolve_led_by_name};
use crate::steps;
use ringlog_base::{ErrorCode, PartitionIndex, SortedMap};
use ringlog_cluster::is_internal_topic;
use ringlog_replica::call::{PartitionCall, PartitionOp, PartitionReply};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::delete_records_request::DeleteRecordsTopic;
use ringlog_wire::generated::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use ringlog_wire::generated::{DeleteRecordsRequest, DeleteRecordsResponse};
use ringlog_wire::{DecodeError, Reader};

pub(super) const API: Api = Api { key: 21, name: "DeleteRecords", min: 0, served_min: 0, max: 2, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    steps::decode(context, body, plan_decoded)
}

fn plan_decoded(context: &Context<'_>, request: DeleteRecordsRequest) -> Plan {
    let timeout_ms = request.timeout_ms;
    authorize_topics(
        context,
        AclOperation::Delete,
        request.topics,
        |topic| &topic.name,
        move |context, topics| delete(context, topics, timeout_ms),
    )
}

fn delete(
    context: &Context<'_>,
    authorized: &mut dyn ExactSizeIterator<Item = Authorized<DeleteRecordsTopic>>,
    timeout_ms: i32,
) -> Plan {
    let mut calls: Vec<PartitionCall> = Vec::new();
    let mut call_of = SortedMap::new();
    let mut topics = Vec::with_capacity(authorized.len());
    for (topic, access) in authorized {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for asked in topic.partitions {
            let index = PartitionIndex(asked.partition_index);
            let found = match access.and_then(|()| resolve_led_by_name(context, &topic.name, index)) {
                Ok(_) if is_internal_topic(&topic.name) => Err(ErrorCode::InvalidTopicException),
                found => found,
            };
            let pending = found.map(|partition| {
                let op = PartitionOp::DeleteRecords { before: asked.offset, timeout_ms };
                // Make only one call per partition, because each call occupies a task. As in Kafka, the last offset
                // wins.
                let call = *call_of.entry(partition).or_insert(calls.len());
                match calls.get_mut(call) {
                    Some(earlier) => earlier.op = op,
                    None => calls.push(PartitionCall { partition, op }),
                }
                call
            });
            partitions.push((asked.partition_index, pending));
        }
        topics.push((topic.name, partitions));
    }
    Plan::Partitions(
        calls,
        Box::new(move |context, replies| {
            let fill = |(partition_index, pending): (i32, Result<usize, ErrorCode>)| {
                let (error, low_watermark) = match pending.map(|call| replies.get(call)) {
                    Ok(Some(PartitionReply::Deleted { error, low_watermark })) => (*error, *low_watermark),
                    Ok(_) => (ErrorCode::UnknownServerError, -1),
                    Err(error) => (error, -1),
                };
                DeleteRecordsPartitionResult { partition_index, low_watermark, error_code: error.code() }
            };
            let topics = topics.into_iter().map(|(name, partitions)| DeleteRecordsTopicResult {
                name,
                partitions: partitions.into_iter().map(fill).collect(),
            });
            let response = DeleteRecordsResponse { topics: topics.collect(), ..Default::default() };
            context.respond(&response)
        }),
    )
}
