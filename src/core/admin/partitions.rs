//! Looks up offsets, reads, writes and deletes records, and elects leaders.

use super::{Operation, Outcome, Place, Recipient, api, by_topic, per_topic, place_text};
use bytes::Bytes;
use ringlog_base::{ErrorCode, LeaderEpoch};
use ringlog_wire::Records;
use ringlog_wire::generated::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use ringlog_wire::generated::elect_leaders_request::TopicPartitions;
use ringlog_wire::generated::fetch_request::{FetchPartition, FetchTopic};
use ringlog_wire::generated::fetch_response::PartitionData;
use ringlog_wire::generated::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use ringlog_wire::generated::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use ringlog_wire::generated::produce_request::{PartitionProduceData, TopicProduceData};
use ringlog_wire::generated::{
    DeleteRecordsRequest, DeleteRecordsResponse, ElectLeadersRequest, ElectLeadersResponse, FetchRequest,
    FetchResponse, ListOffsetsRequest, ListOffsetsResponse, OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse, ProduceRequest, ProduceResponse,
};

/// The special timestamps of ListOffsets.
pub const EARLIEST: i64 = -2;
pub const LATEST: i64 = -1;
pub const EARLIEST_LOCAL: i64 = -4;

/// The time that a leader may wait for its followers before it answers a write.
const WRITE_TIMEOUT_MS: i32 = 10_000;

/// The isolation level, which decides whether a partition ends at the high watermark or the last stable offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    ReadUncommitted = 0,
    ReadCommitted = 1,
}

/// For each partition, the offset that was looked up; `None` if the partition has no matching record.
pub type FoundOffsets = Vec<(Place, Outcome<Option<i64>>)>;

/// Looks up the first record at or after the timestamp in partitions of one leader.
pub fn offsets(
    leader: i32,
    places: &[Place],
    timestamp: i64,
    isolation: Isolation,
) -> Operation<FoundOffsets> {
    let asked = |partition_index| ListOffsetsPartition { partition_index, timestamp, ..Default::default() };
    let topics = per_topic(places.iter().map(|place| (place, asked(place.1)))).into_iter();
    let topics =
        topics.map(|(name, partitions)| ListOffsetsTopic { name: name.into(), partitions }).collect();
    let request =
        ListOffsetsRequest { replica_id: -1, isolation_level: isolation as i8, topics, ..Default::default() };
    Operation::new(api::LIST_OFFSETS, Recipient::Broker(leader), request, |it: ListOffsetsResponse, reply| {
        let mut found = Vec::new();
        for topic in &it.topics {
            for it in &topic.partitions {
                let place = (topic.name.to_string(), it.partition_index);
                let checked = reply.check(&place_text(&place), it.error_code, None);
                found.push((place, checked.map(|()| Some(it.offset).filter(|offset| *offset >= 0))));
            }
        }
        Ok(found)
    })
}

/// Sends a fetch that the caller has planned.
pub fn fetch(leader: i32, request: FetchRequest) -> Operation<FetchResponse> {
    Operation::new(api::FETCH, Recipient::Broker(leader), request, |it, _| Ok(it))
}

/// Fetches the batch at an offset. With `read_committed`, the answer also names the aborted transactions around the batch.
pub fn first_batch(
    leader: i32,
    place: &Place,
    fetch_offset: i64,
    isolation: Isolation,
) -> Operation<PartitionData> {
    let partitions = vec![FetchPartition {
        partition: place.1,
        fetch_offset,
        partition_max_bytes: 1,
        ..Default::default()
    }];
    let topics = vec![FetchTopic { topic: place.0.as_str().into(), partitions, ..Default::default() }];
    let (subject, isolation_level) = (place_text(place), isolation as i8);
    // The leader may have to download the batch from its object store.
    let request = FetchRequest {
        min_bytes: 1,
        max_bytes: 1,
        max_wait_ms: 500,
        isolation_level,
        topics,
        ..Default::default()
    };
    Operation::new(api::FETCH, Recipient::Broker(leader), request, move |it: FetchResponse, reply| {
        reply.only(&subject, it.responses.into_iter().flat_map(|it| it.partitions).collect())
    })
}

/// For each partition, the largest leader epoch that isn't above the requested epoch, and its end offset.
pub type EpochEnds = Vec<(Place, (LeaderEpoch, i64))>;

/// Looks up where leader epochs end. Each partition comes with its leader's epoch, and then the epoch to look up.
pub fn epoch_ends(leader: i32, asked: &[(Place, LeaderEpoch, LeaderEpoch)]) -> Operation<EpochEnds> {
    let partitions = asked.iter().map(|(place, current, epoch)| {
        let (partition, current_leader_epoch, leader_epoch) = (place.1, current.0, epoch.0);
        (place, OffsetForLeaderPartition { partition, current_leader_epoch, leader_epoch })
    });
    let topics = per_topic(partitions).into_iter();
    let topics =
        topics.map(|(name, partitions)| OffsetForLeaderTopic { topic: name.into(), partitions }).collect();
    let (api, request) =
        (api::OFFSET_FOR_LEADER_EPOCH, OffsetForLeaderEpochRequest { replica_id: -1, topics });
    Operation::new(api, Recipient::Broker(leader), request, |it: OffsetForLeaderEpochResponse, reply| {
        let mut found = Vec::new();
        for topic in &it.topics {
            for it in &topic.partitions {
                let place = (topic.topic.to_string(), it.partition);
                reply.check(&place_text(&place), it.error_code, None)?;
                found.push((place, (LeaderEpoch(it.leader_epoch), it.end_offset)));
            }
        }
        Ok(found)
    })
}

/// Appends a batch with `acks=all`, and returns the offset of its first record.
pub fn write(leader: i32, place: &Place, batch: Bytes) -> Operation<i64> {
    let partition_data = vec![PartitionProduceData { index: place.1, records: Some(Records(vec![batch])) }];
    let topic_data =
        vec![TopicProduceData { name: place.0.as_str().into(), partition_data, ..Default::default() }];
    let request =
        ProduceRequest { transactional_id: None, acks: -1, timeout_ms: WRITE_TIMEOUT_MS, topic_data };
    let subject = place_text(place);
    Operation::new(api::PRODUCE, Recipient::Broker(leader), request, move |it: ProduceResponse, reply| {
        let written =
            reply.only(&subject, it.responses.into_iter().flat_map(|it| it.partition_responses).collect())?;
        // The message for the batch wraps those of its records in the text of a Java object.
        let of_record = written.record_errors.iter().find_map(|it| it.batch_index_error_message.as_ref());
        reply.check(&subject, written.error_code, of_record.or(written.error_message.as_ref()))?;
        Ok(written.base_offset)
    })
}

/// Deletes the records before these offsets. Returns each partition that begins at its new offset, or the refusal.
pub fn delete_records(
    leader: i32,
    starts: &[(Place, i64)],
    timeout_ms: i32,
) -> Operation<Vec<Outcome<Place>>> {
    let partitions = starts
        .iter()
        .map(|(place, at)| (place, DeleteRecordsPartition { partition_index: place.1, offset: *at }));
    let topics = per_topic(partitions).into_iter();
    let topics =
        topics.map(|(name, partitions)| DeleteRecordsTopic { name: name.into(), partitions }).collect();
    let request = DeleteRecordsRequest { topics, timeout_ms };
    Operation::new(
        api::DELETE_RECORDS,
        Recipient::Broker(leader),
        request,
        |it: DeleteRecordsResponse, reply| {
            let mut outcomes = Vec::new();
            for topic in &it.topics {
                for it in &topic.partitions {
                    let place = (topic.name.to_string(), it.partition_index);
                    outcomes.push(reply.check(&place_text(&place), it.error_code, None).map(|()| place));
                }
            }
            Ok(outcomes)
        },
    )
}

/// Requests preferred or unclean elections (KIP-460). An election that is needless or impossible is no refusal: the
/// metadata shows which partitions have a new leader.
pub fn elect(places: &[Place], unclean: bool, timeout_ms: i32) -> Operation<()> {
    const ORDINARY: [ErrorCode; 3] = [
        ErrorCode::ElectionNotNeeded,
        ErrorCode::PreferredLeaderNotAvailable,
        ErrorCode::EligibleLeadersNotAvailable,
    ];
    let topic = |(name, partitions): (&str, Vec<i32>)| TopicPartitions { topic: name.into(), partitions };
    let topic_partitions = Some(by_topic(places).into_iter().map(topic).collect());
    let request = ElectLeadersRequest { election_type: unclean.into(), topic_partitions, timeout_ms };
    Operation::new(api::ELECT_LEADERS, Recipient::Controller, request, |it: ElectLeadersResponse, reply| {
        reply.check("the cluster", it.error_code, None)?;
        for topic in &it.replica_election_results {
            for it in topic
                .partition_result
                .iter()
                .filter(|it| !ORDINARY.map(ErrorCode::code).contains(&it.error_code))
            {
                let place = format!("{}-{}", topic.topic, it.partition_id);
                reply.check(&place, it.error_code, it.error_message.as_ref())?;
            }
        }
        Ok(())
    })
}
