//! DescribeProducers (key 61), version 0: lists the producers that a partition knows, and their open transactions
//! (KIP-664). Followers answer too.
//!
//! Deviation from Apache Kafka: partitions that don't fit into the response are error 7, so that clients ask for them again.

use super::{Api, Context, Plan};
use crate::access::denial;
use crate::steps::{self, Entries, Query, RESPONSE_FULL, WhenFull};
use crate::{has_replica, resolve_by_name};
use ringlog_base::{ErrorCode, PartitionIndex, TopicPartition};
use ringlog_cluster::check_topic_name;
use ringlog_log::producers::ProducerInfo;
use ringlog_replica::call::{PartitionCall, PartitionOp, PartitionReply};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::describe_producers_response::{PartitionResponse, ProducerState};
use ringlog_wire::generated::{DescribeProducersRequest, DescribeProducersResponse};
use ringlog_wire::{Decode, DecodeError, Encode, EncodeError, Reader, Str, Writer};

pub(crate) const API: Api = Api { key: 61, name: "DescribeProducers", min: 0, served_min: 0, max: 0, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = DescribeProducersRequest::decode(body, context.header.version)?;
    let mut items = Vec::new();
    for topic in request.topics {
        let count = topic.partition_indexes.len();
        items.push(Item::TopicStart(topic.name.clone(), count));
        let partitions = topic.partition_indexes.into_iter().map(PartitionIndex);
        items.extend(partitions.map(|index| Item::Partition(topic.name.clone(), index)));
        items.push(Item::TopicEnd);
    }
    let call = |context: &Context<'_>, item: &Item| match item {
        Item::Partition(topic, index) => {
            let partition = find(context, topic, *index).map_err(|(error, _)| error)?;
            Ok(PartitionCall { partition, op: PartitionOp::Producers })
        }
        Item::TopicStart(..) | Item::TopicEnd => Err(ErrorCode::None),
    };
    let envelope = |_: &Context<'_>, _| DescribeProducersResponse::default();
    Ok(steps::gather(context, items, WhenFull::LeaveOut, call, add, envelope))
}

/// A part of the response. A topic's entry is encoded partition by partition, because each may have many producers.
enum Item {
    /// The topic's name, and the number of its partitions.
    TopicStart(Str, usize),
    Partition(Str, PartitionIndex),
    TopicEnd,
}

/// Encodes the fields of `TopicResponse` around its partitions.
impl Encode for Item {
    fn encode(&self, writer: &mut Writer, _: i16) -> Result<(), EncodeError> {
        match self {
            Item::TopicStart(name, partitions) => {
                writer.string(name, true);
                writer.array_len(Some(*partitions), true);
            }
            Item::Partition(..) => {}
            Item::TopicEnd => writer.no_tagged_fields(),
        }
        Ok(())
    }
}

fn add(context: &Context<'_>, item: &Item, reply: PartitionReply, entries: &mut Entries) {
    let (topic, index) = match item {
        Item::TopicStart(..) => return entries.push(item),
        Item::Partition(topic, index) => (topic, *index),
        Item::TopicEnd => return entries.extend_last(item),
    };
    let (error, producers) = match reply {
        PartitionReply::Producers { error, producers } => (error, producers),
        _ => (ErrorCode::UnknownServerError, Vec::new()),
    };
    let error_message = match error {
        ErrorCode::None => None,
        PartitionOp::LEFT_OUT => Some(Str::from_static(RESPONSE_FULL)),
        _ => find(context, topic, index).err().map(|(_, why)| why.into()),
    };
    let active_producers = producers.into_iter().map(state).collect();
    let (partition_index, error_code) = (index.0, error.code());
    entries.extend_last(&PartitionResponse { partition_index, error_code, error_message, active_producers });
}

/// Finds a partition that this broker has a replica of; otherwise the error and message for the response.
fn find(
    context: &Context<'_>,
    topic: &Str,
    index: PartitionIndex,
) -> Result<TopicPartition, (ErrorCode, String)> {
    check_topic_name(topic).map_err(|why| (ErrorCode::InvalidTopicException, why))?;
    let access = context.authorize_topic(AclOperation::Read, topic);
    access.map_err(|error| (error, denial(error).to_owned()))?;
    let unknown = |error| (error, "This server does not host this topic-partition.".to_owned());
    let key = resolve_by_name(context, topic, index).map_err(unknown)?;
    if has_replica(context, key) { Ok(key) } else { Err(unknown(ErrorCode::NotLeaderOrFollower)) }
}

fn state(facts: ProducerInfo) -> ProducerState {
    ProducerState {
        producer_id: facts.id.0,
        producer_epoch: i32::from(facts.epoch.0),
        last_sequence: facts.last_sequence,
        last_timestamp: facts.last_timestamp,
        coordinator_epoch: facts.coordinator_epoch,
        current_txn_start_offset: facts.open_offset,
    }
}
