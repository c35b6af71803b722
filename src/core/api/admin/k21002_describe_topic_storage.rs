//! DescribeTopicStorage (key 21002), version 0: what tiered topics have in the object store, and which topics are
//! read-only copies. It also says whether the broker's metadata may be stale. The API is Ringlog's own.
//!
//! The answer comes from the metadata, so it needs neither a leader nor the store. It leaves out all other topics, and
//! the topics on which the client lacks Describe.

use super::{Api, Context, Plan};
use crate::steps;
use ringlog_base::{PartitionIndex, TopicId, TopicPartition};
use ringlog_cluster::TierHead;
use ringlog_wire::generated::describe_topic_storage_response::{StoredPartition, TopicStorage};
use ringlog_wire::generated::{DescribeTopicStorageRequest, DescribeTopicStorageResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api =
    Api { key: 21_002, name: "DescribeTopicStorage", min: 0, served_min: 0, max: 0, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let DescribeTopicStorageRequest { name } = Decode::decode(body, context.header.version)?;
    Ok(steps::list_metadata(
        context,
        if name.is_some() { 1 } else { context.cluster.topics().count() },
        move |context| match name {
            Some(name) => Vec::from_iter(context.cluster.topic(&name).map(|topic| topic.id)),
            None => context.cluster.topics().map(|topic| topic.id).collect(),
        },
        |context, id, entries| describe(context, *id).iter().for_each(|topic| entries.push(topic)),
        |context, _| DescribeTopicStorageResponse { is_stale: context.is_stale, ..Default::default() },
    ))
}

fn describe(context: &Context<'_>, id: TopicId) -> Option<TopicStorage> {
    let cluster = &context.cluster;
    let (is_tiered, mirror) = (cluster.is_tiered(id), cluster.read_only(id).map(|it| it.mirror.clone()));
    let topic = cluster
        .topic_by_id(id)
        .filter(|it| (is_tiered || mirror.is_some()) && context.may_see_topic(&it.name))?;
    let stored = |index| {
        let key = TopicPartition { topic: id, partition: PartitionIndex(index) };
        let head = cluster.tier().head(key).unwrap_or(TierHead::empty(0));
        let size_bytes = i64::try_from(head.all.bytes).unwrap_or(i64::MAX);
        StoredPartition { start_offset: head.start, end_offset: head.end(), size_bytes }
    };
    let partitions = (0..).take(if is_tiered { topic.partitions.len() } else { 0 }).map(stored).collect();
    Some(TopicStorage { name: topic.name.clone(), mirror, partitions })
}
