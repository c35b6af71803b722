//! Asks a leader for the lag of committed offsets, in Ringlog's own tagged fields of ListOffsets.

use super::partitions::LATEST;
use super::{Operation, Outcome, Place, Recipient, api, per_topic, place_text};
use ringlog_base::{Offset, SortedMap};
use ringlog_metrics::lag::Lag;
use ringlog_metrics::layout::LogPosition;
use ringlog_wire::generated::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use ringlog_wire::generated::list_offsets_response::ReaderLag;
use ringlog_wire::generated::{ListOffsetsRequest, ListOffsetsResponse};

/// The most readers that a broker accepts in one request.
pub const READERS_MAX: usize = 1000;

/// A partition and a committed offset, which is negative without a commit.
pub type Reader = (Place, Offset);

/// Asks for the lag of readers in partitions of one leader. An answer is `None` if the broker doesn't count, as with
/// Apache Kafka.
pub fn lags(leader: i32, readers: &[Reader]) -> Operation<Vec<(Reader, Outcome<Option<LogPosition>>)>> {
    let mut asked: SortedMap<Place, Vec<Offset>> = SortedMap::new();
    for (place, committed) in readers {
        asked.entry(place.clone()).or_default().push(*committed);
    }
    let partitions = asked.iter().map(|(place, committed)| {
        let (partition_index, lag_from) = (place.1, committed.clone());
        (place, ListOffsetsPartition { partition_index, timestamp: LATEST, lag_from, ..Default::default() })
    });
    let topics = per_topic(partitions).into_iter();
    let topics =
        topics.map(|(name, partitions)| ListOffsetsTopic { name: name.into(), partitions }).collect();
    let request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
    Operation::new(
        api::LIST_OFFSETS,
        Recipient::Broker(leader),
        request,
        move |it: ListOffsetsResponse, reply| {
            let mut found = Vec::new();
            for topic in &it.topics {
                for it in &topic.partitions {
                    let place = (topic.name.to_string(), it.partition_index);
                    let checked = reply.check(&place_text(&place), it.error_code, None);
                    for (nth, committed) in asked.get(&place).into_iter().flatten().enumerate() {
                        found.push((
                            (place.clone(), *committed),
                            checked.clone().map(|()| it.lags.get(nth).map(decode)),
                        ));
                    }
                }
            }
            Ok(found)
        },
    )
}

/// A leader's answer for the reader at a committed offset.
#[must_use]
pub fn encode(log: &LogPosition, committed: Offset) -> ReaderLag {
    let Lag { records, ready, is_estimate, age_ms, is_age_known, is_counting } = log.lag_from(committed);
    ReaderLag {
        start_offset: log.start,
        stable_offset: log.stable,
        end_offset: log.end,
        records,
        ready_records: ready,
        age_ms: age_ms.cast_signed(),
        is_estimate,
        is_age_known,
        is_counting,
    }
}

fn decode(it: &ReaderLag) -> LogPosition {
    let ReaderLag { records, is_estimate, is_age_known, is_counting, .. } = *it;
    let age_ms = it.age_ms.max(0).cast_unsigned();
    let lag = Some(Lag { records, ready: it.ready_records, is_estimate, age_ms, is_age_known, is_counting });
    LogPosition {
        start: it.start_offset,
        stable: it.stable_offset,
        end: it.end_offset,
        lag,
        ..LogPosition::default()
    }
}
