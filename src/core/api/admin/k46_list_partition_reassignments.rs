//! ListPartitionReassignments (key 46), version 0: lists the reassignments in progress (KIP-455).
//!
//! Partitions that aren't being moved or don't exist are left out (`docs/kafka-behaviour.md`, row 29). Deviation from
//! Apache Kafka: the response to a client without permission has no partitions. Apache Kafka repeats those of the
//! request.

use super::{Api, Context, Plan, authorize_cluster, error_and_message};
use ringlog_base::NodeId;
use ringlog_cluster::{PartitionEntry, Topic};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::list_partition_reassignments_request::ListPartitionReassignmentsTopics;
use ringlog_wire::generated::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use ringlog_wire::generated::{ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse};
use ringlog_wire::{Decode, DecodeError, Reader};
use std::collections::BTreeSet;

pub(crate) const API: Api =
    Api { key: 46, name: "ListPartitionReassignments", min: 0, served_min: 0, max: 0, plan };

fn plan(context: &Context<'_>, mut body: Reader) -> Result<Plan, DecodeError> {
    let request = ListPartitionReassignmentsRequest::decode(&mut body, context.header.version)?;
    let refusal = authorize_cluster(context, AclOperation::Describe).err();
    let topics: Vec<OngoingTopicReassignment> = match request.topics {
        _ if refusal.is_some() => Vec::new(),
        None => context.cluster.topics().filter_map(|topic| ongoing(topic, None)).collect(),
        Some(asked) => asked.iter().filter_map(|asked| ongoing_of(context, asked)).collect(),
    };
    let (error, error_message) = error_and_message(refusal);
    Ok(context.respond(&ListPartitionReassignmentsResponse {
        error_code: error.code(),
        error_message,
        topics,
        ..Default::default()
    }))
}

fn ongoing_of(
    context: &Context<'_>,
    asked: &ListPartitionReassignmentsTopics,
) -> Option<OngoingTopicReassignment> {
    let only = asked.partition_indexes.iter().copied().collect();
    ongoing(context.cluster.topic(&asked.name)?, Some(&only))
}

/// The topic's partitions that are being moved; `None` if there are none.
fn ongoing(topic: &Topic, only: Option<&BTreeSet<i32>>) -> Option<OngoingTopicReassignment> {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    let wanted = |(index, entry): &(i32, &PartitionEntry)| {
        entry.is_reassigning() && only.is_none_or(|only| only.contains(index))
    };
    let moving = (0i32..).zip(&topic.partitions).filter(wanted);
    let partitions: Vec<OngoingPartitionReassignment> = moving
        .map(|(partition_index, entry)| OngoingPartitionReassignment {
            partition_index,
            replicas: ids(&entry.replicas),
            adding_replicas: ids(&entry.adding),
            removing_replicas: ids(&entry.removing),
        })
        .collect();
    (!partitions.is_empty()).then(|| OngoingTopicReassignment { name: topic.name.clone(), partitions })
}
