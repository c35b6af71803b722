//! ListPartitionReassignments (key 46), version 0: lists the reassignments in progress (KIP-455).
//!
//! Partitions that aren't being moved or don't exist are left out (`docs/internals/kafka-behaviour.md`, row 29).
//! Deviation from Apache Kafka: the response to a client without permission has no partitions. Apache Kafka repeats
//! those of the request.

use super::{Api, Context, Plan, authorize_cluster, error_and_message};
use crate::steps;
use ringlog_base::{NodeId, SortedMap};
use ringlog_cluster::{PartitionEntry, Topic};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::list_partition_reassignments_request::ListPartitionReassignmentsTopics;
use ringlog_wire::generated::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use ringlog_wire::generated::{ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse};
use ringlog_wire::{DecodeError, Reader};

pub(crate) const API: Api =
    Api { key: 46, name: "ListPartitionReassignments", min: 0, served_min: 0, max: 0, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    body.count_elements_as(steps::CHEAP_VALUES);
    steps::decode(context, body, plan_decoded)
}

fn plan_decoded(context: &Context<'_>, request: ListPartitionReassignmentsRequest) -> Plan {
    let refusal = authorize_cluster(context, AclOperation::Describe).err();
    let topics: Vec<OngoingTopicReassignment> = match request.topics {
        _ if refusal.is_some() => Vec::new(),
        None => context
            .cluster
            .topics()
            .filter_map(|topic| ongoing(topic, (0..).zip(&topic.partitions)))
            .collect(),
        Some(asked) => asked.iter().filter_map(|asked| ongoing_of(context, asked)).collect(),
    };
    let (error, error_message) = error_and_message(refusal);
    context.respond(&ListPartitionReassignmentsResponse {
        error_code: error.code(),
        error_message,
        topics,
        ..Default::default()
    })
}

fn ongoing_of(
    context: &Context<'_>,
    asked: &ListPartitionReassignmentsTopics,
) -> Option<OngoingTopicReassignment> {
    let topic = context.cluster.topic(&asked.name)?;
    let entry = |index: &i32| Some((*index, topic.partitions.get(usize::try_from(*index).ok()?)?));
    ongoing(topic, SortedMap::from_iter(asked.partition_indexes.iter().filter_map(entry)).into_iter())
}

/// Selects the given partitions that are being reassigned; `None` if no partition is.
fn ongoing<'a>(
    topic: &Topic,
    partitions: impl Iterator<Item = (i32, &'a PartitionEntry)>,
) -> Option<OngoingTopicReassignment> {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    let moving = partitions.filter(|(_, entry)| entry.is_reassigning());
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
