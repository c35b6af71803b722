//! OffsetForLeaderEpoch (key 23), versions 2 to 4: returns the offset at which a leader epoch ends.
//!
//! The latest epoch ends at the log end offset, an older one where the next one begins. For an epoch above the latest,
//! and for -1, the response is (-1, -1) without an error (`docs/internals/kafka-behaviour.md`, row 98). There are no
//! deviations from Apache Kafka.

use super::{Api, Context, Plan, resolve_replica_by_name};
use crate::steps;
use ringlog_base::{ErrorCode, LeaderEpoch, PartitionIndex};
use ringlog_replica::call::{PartitionCall, PartitionOp, PartitionReply};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::offset_for_leader_epoch_response::{EpochEndOffset, OffsetForLeaderTopicResult};
use ringlog_wire::generated::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};
use ringlog_wire::{DecodeError, Reader};

pub(super) const API: Api =
    Api { key: 23, name: "OffsetForLeaderEpoch", min: 2, served_min: 2, max: 4, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    steps::decode(context, body, plan_decoded)
}

fn plan_decoded(context: &Context<'_>, request: OffsetForLeaderEpochRequest) -> Plan {
    // Brokers may ask about all topics, consumers about those that they may describe (KIP-320).
    let is_broker = context.may_use_cluster(AclOperation::ClusterAction);
    let mut calls = Vec::new();
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let access = match is_broker {
            true => Ok(()),
            false => context.authorize_topic(AclOperation::Describe, &topic.topic),
        };
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for asked in topic.partitions {
            let index = PartitionIndex(asked.partition);
            let found = access.and_then(|()| resolve_replica_by_name(context, &topic.topic, index));
            let pending = found.map(|partition| {
                let current_leader_epoch = LeaderEpoch(asked.current_leader_epoch);
                let op =
                    PartitionOp::EpochEnd { current_leader_epoch, epoch: LeaderEpoch(asked.leader_epoch) };
                calls.push(PartitionCall { partition, op });
                calls.len() - 1
            });
            partitions.push((asked.partition, pending));
        }
        topics.push((topic.topic, partitions));
    }
    Plan::Partitions(
        calls,
        Box::new(move |context, replies| {
            let fill = |(partition, pending): (i32, Result<usize, ErrorCode>)| {
                let (error, epoch, end) = match pending.map(|call| replies.get(call)) {
                    Ok(Some(PartitionReply::EpochEnd { error, epoch, end_offset })) => {
                        (*error, epoch.0, *end_offset)
                    }
                    Ok(_) => (ErrorCode::UnknownServerError, -1, -1),
                    Err(error) => (error, -1, -1),
                };
                EpochEndOffset { partition, error_code: error.code(), leader_epoch: epoch, end_offset: end }
            };
            let topics = topics.into_iter().map(|(topic, partitions)| OffsetForLeaderTopicResult {
                topic,
                partitions: partitions.into_iter().map(fill).collect(),
            });
            let response = OffsetForLeaderEpochResponse { topics: topics.collect(), ..Default::default() };
            context.respond(&response)
        }),
    )
}
