//! ListOffsets (key 2), versions 1 to 11: finds the offset for a timestamp or for a special timestamp.
//!
//! Special timestamps are -1 latest, -2 earliest, -3 (v7) largest timestamp, -4 (v8) earliest local, -5 (v9) latest
//! tiered and -6 (v11) earliest pending upload. In a version that doesn't have it yet, a special timestamp is error 35
//! for that partition (`docs/internals/kafka-behaviour.md`, row 94).
//!
//! A search in the object store ends with error 7 after `timeout_ms` (v10, KIP-1075). Without that field it goes on until the
//! client hangs up, while Apache Kafka gives up after 30 seconds.
//!
//! Ringlog's own tagged field `LagFrom` (v6) asks for the lag of committed offsets instead of an offset.

use super::{Api, Authorized, Context, Plan, authorize_topics, resolve_replica_by_name};
use crate::steps;
use ringlog_base::{ErrorCode, LeaderEpoch, PartitionIndex, SortedSet};
use ringlog_replica::call::{PartitionCall, PartitionOp, PartitionReply, Patience};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use ringlog_wire::generated::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use ringlog_wire::generated::{ListOffsetsRequest, ListOffsetsResponse};
use ringlog_wire::{DecodeError, Reader};
use std::sync::Arc;
use std::time::Duration;

pub(super) const API: Api = Api { key: 2, name: "ListOffsets", min: 1, served_min: 1, max: 11, plan };

/// The replica ID that debugging tools send to read from any replica (Kafka: `DEBUGGING_REPLICA_ID`).
const DEBUGGING: i32 = -2;

/// The most committed offsets in the fields `LagFrom` of one request.
const LAGS_MAX: usize = 1000;

/// The lowest API version that supports this special timestamp. All versions support ordinary timestamps.
fn known_from(timestamp: i64) -> i16 {
    match timestamp {
        -3 => 7,
        -4 => 8,
        -5 => 9,
        -6 => 11,
        other if other < -6 => i16::MAX,
        _ => 1,
    }
}

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    steps::decode(context, body, plan_decoded)
}

fn plan_decoded(context: &Context<'_>, request: ListOffsetsRequest) -> Plan {
    let (replica_id, read_committed) = (request.replica_id, request.isolation_level == 1);
    let timeout = u64::try_from(request.timeout_ms).ok().filter(|ms| *ms > 0).map(Duration::from_millis);
    authorize_topics(
        context,
        AclOperation::Describe,
        request.topics,
        |topic| &topic.name,
        move |context, topics| look_up(context, topics, replica_id, read_committed, timeout),
    )
}

fn look_up(
    context: &Context<'_>,
    authorized: &mut dyn ExactSizeIterator<Item = Authorized<ListOffsetsTopic>>,
    replica_id: i32,
    read_committed: bool,
    timeout: Option<Duration>,
) -> Plan {
    let (version, request) = (context.header.version, Arc::new(()));
    let (mut calls, mut called) = (Vec::new(), SortedSet::new());
    let mut topics = Vec::with_capacity(authorized.len());
    let mut lags = 0;
    for (topic, access) in authorized {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        let twice = if access.is_ok() { repeated(&topic.partitions) } else { SortedSet::new() };
        let mut answered = SortedSet::new();
        for asked in topic.partitions {
            let mut answer = unanswered(asked.partition_index);
            if twice.contains(&asked.partition_index) {
                // Like Kafka, answer a partition that is named twice once, with an error.
                if answered.insert(asked.partition_index) {
                    answer.error_code = ErrorCode::InvalidRequest.code();
                    partitions.push((answer, None));
                }
                continue;
            }
            let index = PartitionIndex(asked.partition_index);
            let found = access.and_then(|()| resolve_replica_by_name(context, &topic.name, index));
            lags += asked.lag_from.len();
            let call = match found {
                Err(error) => {
                    answer.error_code = error.code();
                    None
                }
                Ok(_) if version < known_from(asked.timestamp) => {
                    answer.error_code = ErrorCode::UnsupportedVersion.code();
                    None
                }
                // The request lists the topic twice with this partition. Reject the duplicate, because each lookup may
                // be slow. So may too many lags.
                Ok(partition) if !called.insert(partition) || lags > LAGS_MAX => {
                    answer.error_code = ErrorCode::InvalidRequest.code();
                    None
                }
                Ok(partition) => {
                    let op = if asked.lag_from.is_empty() {
                        PartitionOp::ListOffset {
                            current_leader_epoch: LeaderEpoch(asked.current_leader_epoch),
                            timestamp: asked.timestamp,
                            read_committed,
                            any_replica: replica_id == DEBUGGING,
                            patience: Patience { timeout, request: Some(Arc::downgrade(&request)) },
                        }
                    } else {
                        PartitionOp::Lag(asked.lag_from)
                    };
                    calls.push(PartitionCall { partition, op });
                    Some(calls.len() - 1)
                }
            };
            partitions.push((answer, call));
        }
        topics.push((topic.name, partitions));
    }
    Plan::Partitions(
        calls,
        Box::new(move |context, replies| {
            drop(request);
            let fill = |(answer, call): (_, Option<usize>)| {
                filled(answer, call.and_then(|it| replies.get(it)), version)
            };
            let topics = topics.into_iter().map(|(name, partitions)| ListOffsetsTopicResponse {
                name,
                partitions: partitions.into_iter().map(fill).collect(),
            });
            let response = ListOffsetsResponse { topics: topics.collect(), ..Default::default() };
            context.respond(&response)
        }),
    )
}

fn filled(
    mut answer: ListOffsetsPartitionResponse,
    reply: Option<&PartitionReply>,
    version: i16,
) -> ListOffsetsPartitionResponse {
    match reply {
        Some(PartitionReply::Offset { error, timestamp, offset, leader_epoch }) => {
            answer.error_code = error.code();
            (answer.timestamp, answer.offset) = (*timestamp, *offset);
            answer.leader_epoch = if version >= 4 { leader_epoch.0 } else { -1 };
        }
        Some(PartitionReply::Lag { error, lags }) => {
            answer.error_code = error.code();
            answer.lags.clone_from(lags);
        }
        _ => {}
    }
    answer
}

/// Returns the partitions that the request lists more than once for a topic.
fn repeated(asked: &[ListOffsetsPartition]) -> SortedSet<i32> {
    let mut seen = SortedSet::new();
    asked.iter().map(|one| one.partition_index).filter(|index| !seen.insert(*index)).collect()
}

fn unanswered(partition_index: i32) -> ListOffsetsPartitionResponse {
    ListOffsetsPartitionResponse {
        partition_index,
        error_code: 0,
        timestamp: -1,
        offset: -1,
        leader_epoch: -1,
        lags: Vec::new(),
    }
}
