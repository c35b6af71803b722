//! ShareFetch (key 78), versions 1 and 2: acknowledges records, and acquires new records.
//!
//! Deviations from Apache Kafka:
//! - A member never gets more than MaxRecords, and at most its fair share while other members work or wait, even if that
//!   cuts a batch. It is then sent an uncompressed batch with only its own records.
//! - Markers and aborted records are never acquired.
//! - A fetch ends before MaxWaitMs if another broker has records for its member, or has just given it some.
//! - MinBytes has to be reached by one partition.
//! - An unknown acquire mode is error 42. Apache Kafka answers -1.
//! - Every partition that a request names is in the response.
//! - A partition that doesn't exist is answered once, and doesn't join the session.
//! - Memory limits the sessions (error 133). There is no `group.share.max.share.sessions`.

use super::exchange::{Exchange, Leaders, Results, ShareFetchLimits, by_topic, count_runs};
use super::{Api, Context, Failure, Plan};
use crate::steps;
use ringlog_base::{ErrorCode, PartitionIndex, TopicPartition};
use ringlog_share::{Acquired, Demand, MemberKey};
use ringlog_wire::generated::share_fetch_response::{
    AcquiredRecords, LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareFetchableTopicResponse,
};
use ringlog_wire::generated::{ShareFetchRequest, ShareFetchResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Records};

pub(crate) const API: Api = Api { key: 78, name: "ShareFetch", min: 1, served_min: 1, max: 2, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = ShareFetchRequest::decode(body, context.header.version)?;
    for partition in request.topics.iter().flat_map(|topic| &topic.partitions) {
        partition
            .acknowledgement_batches
            .iter()
            .try_for_each(|it| count_runs(body, &it.acknowledge_types))?;
    }
    let partitions = request.topics.iter().map(|topic| topic.partitions.len()).sum();
    Ok(steps::between_passes(context, partitions, |context| begin(context, request)))
}

fn begin(context: &Context<'_>, request: ShareFetchRequest) -> Plan {
    let ShareFetchRequest { max_wait_ms, min_bytes, max_bytes, max_records, batch_size, .. } = request;
    let invalid = |why| answer(context, 0, Err((ErrorCode::InvalidRequest, why).into()));
    if !matches!(request.share_acquire_mode, 0 | 1) {
        return invalid("Unknown share acquire mode.");
    }
    if request.is_renew_ack && [max_wait_ms, min_bytes, max_bytes, max_records] != [0; 4] {
        return invalid("With IsRenewAck, MaxWaitMs, MinBytes, MaxBytes and MaxRecords must be 0.");
    }
    let at_least_zero = |number: i32| number.max(0).unsigned_abs();
    let demand = Demand {
        member: MemberKey::default(),
        records: at_least_zero(max_records).into(),
        bytes: (at_least_zero(max_bytes) as usize).min(context.conf.net.fetch_bytes_max),
        bytes_min: at_least_zero(min_bytes) as usize,
        is_exact: request.share_acquire_mode == 1,
        range_records: at_least_zero(batch_size).into(),
        has_records: false,
    };
    let key = |topic, index| TopicPartition { topic, partition: PartitionIndex(index) };
    let forgotten = request.forgotten_topics_data.iter();
    let mut exchange = Exchange {
        group: request.group_id,
        member: request.member_id,
        epoch: request.share_session_epoch,
        named: Default::default(),
        forgotten: forgotten
            .flat_map(|topic| topic.partitions.iter().map(|it| key(topic.topic_id, *it)))
            .collect(),
        fetch: Some(ShareFetchLimits { demand, max_wait_ms: at_least_zero(max_wait_ms) }),
    };
    for topic in &request.topics {
        for partition in &topic.partitions {
            let batches = partition.acknowledgement_batches.iter();
            let batches =
                batches.map(|it| (it.first_offset, it.last_offset, it.acknowledge_types.as_slice()));
            exchange.name(key(topic.topic_id, partition.partition_index), batches, request.is_renew_ack);
        }
    }
    steps::between_passes(context, exchange.named.len(), |context| exchange.plan(context, answer))
}

fn answer(context: &Context<'_>, lock_ms: u64, results: Result<Results, Failure>) -> Plan {
    match results {
        Ok(results) => {
            steps::between_passes(context, results.len(), move |context| list(context, lock_ms, results))
        }
        Err(Failure(error_code, error_message)) => {
            context.respond(&ShareFetchResponse { error_code, error_message, ..Default::default() })
        }
    }
}

fn list(context: &Context<'_>, lock_ms: u64, results: Results) -> Plan {
    let count = results.len();
    let mut leaders = Leaders::default();
    let range = |Acquired { offsets, delivery_count }: Acquired| AcquiredRecords {
        first_offset: offsets.start,
        last_offset: offsets.end - 1,
        delivery_count: delivery_count.into(),
    };
    let partitions = results.into_iter().map(|(key, result)| {
        let (leader_id, leader_epoch) = leaders.hint(context, key, &result);
        let data = PartitionData {
            partition_index: key.partition.0,
            error_code: result.error.0,
            error_message: result.error.1,
            acknowledge_error_code: result.acknowledged.0,
            acknowledge_error_message: result.acknowledged.1,
            current_leader: LeaderIdAndEpoch { leader_id, leader_epoch },
            records: Some(Records(result.fetched.records)),
            acquired_records: result.fetched.acquired.into_iter().map(range).collect(),
        };
        (key.topic, data)
    });
    let topic = |(topic_id, partitions)| ShareFetchableTopicResponse { topic_id, partitions };
    let responses = by_topic(partitions).map(topic).collect();
    let endpoint = |(node_id, host, port, rack)| NodeEndpoint { node_id, host, port, rack };
    let response = ShareFetchResponse {
        acquisition_lock_timeout_ms: i32::try_from(lock_ms).unwrap_or(i32::MAX),
        responses,
        node_endpoints: leaders.endpoints().map(endpoint).collect(),
        ..Default::default()
    };
    steps::between_passes(context, count, move |context| context.respond(&response))
}
