//! ShareAcknowledge (key 79), versions 1 and 2: accepts, releases, rejects or renews records, and may close the session.
//! The response is sent when the new state is durable.
//!
//! Deviation from Apache Kafka: an acknowledgement whose state can't be stored in time gets error 15, but isn't undone.

use super::exchange::{Exchange, Leaders, Results, by_topic, count_runs};
use super::{Api, Context, Failure, Plan};
use crate::steps;
use ringlog_base::{PartitionIndex, TopicPartition};
use ringlog_wire::generated::share_acknowledge_response::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareAcknowledgeTopicResponse,
};
use ringlog_wire::generated::{ShareAcknowledgeRequest, ShareAcknowledgeResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api = Api { key: 79, name: "ShareAcknowledge", min: 1, served_min: 1, max: 2, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = ShareAcknowledgeRequest::decode(body, context.header.version)?;
    for partition in request.topics.iter().flat_map(|topic| &topic.partitions) {
        partition
            .acknowledgement_batches
            .iter()
            .try_for_each(|it| count_runs(body, &it.acknowledge_types))?;
    }
    let partitions = request.topics.iter().map(|topic| topic.partitions.len()).sum();
    Ok(steps::between_passes(context, partitions, |context| begin(context, request)))
}

fn begin(context: &Context<'_>, request: ShareAcknowledgeRequest) -> Plan {
    let mut exchange = Exchange {
        group: request.group_id,
        member: request.member_id,
        epoch: request.share_session_epoch,
        named: Default::default(),
        forgotten: Vec::new(),
        fetch: None,
    };
    for topic in &request.topics {
        for partition in &topic.partitions {
            let key = TopicPartition {
                topic: topic.topic_id,
                partition: PartitionIndex(partition.partition_index),
            };
            let batches = partition.acknowledgement_batches.iter();
            let batches =
                batches.map(|it| (it.first_offset, it.last_offset, it.acknowledge_types.as_slice()));
            exchange.name(key, batches, request.is_renew_ack);
        }
    }
    steps::between_passes(context, exchange.named.len(), |context| exchange.plan(context, answer))
}

fn answer(context: &Context<'_>, lock_ms: u64, results: Result<Results, Failure>) -> Plan {
    let results = match results {
        Ok(results) => results,
        Err(Failure(error_code, error_message)) => {
            return context.respond(&ShareAcknowledgeResponse {
                error_code,
                error_message,
                ..Default::default()
            });
        }
    };
    let mut leaders = Leaders::default();
    let partitions = results.into_iter().map(|(key, result)| {
        let (leader_id, leader_epoch) = leaders.hint(context, key, &result);
        let (Failure(error_code, error_message), current_leader) =
            (result.acknowledged, LeaderIdAndEpoch { leader_id, leader_epoch });
        (
            key.topic,
            PartitionData { partition_index: key.partition.0, error_code, error_message, current_leader },
        )
    });
    let topic = |(topic_id, partitions)| ShareAcknowledgeTopicResponse { topic_id, partitions };
    let responses = by_topic(partitions).map(topic).collect();
    let endpoint = |(node_id, host, port, rack)| NodeEndpoint { node_id, host, port, rack };
    context.respond(&ShareAcknowledgeResponse {
        acquisition_lock_timeout_ms: i32::try_from(lock_ms).unwrap_or(i32::MAX),
        responses,
        node_endpoints: leaders.endpoints().map(endpoint).collect(),
        ..Default::default()
    })
}
