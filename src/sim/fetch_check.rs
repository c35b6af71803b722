//! Checks every Fetch response of every run, on its way over the network: no response may make records that exist look
//! absent (`docs/internals/design/replication.md`).

use bytes::Bytes;
use ringlog_admin::api::FETCH;
use ringlog_base::{Offset, SortedMap, TopicId};
use ringlog_wire::batch::iter_batches;
use ringlog_wire::generated::fetch_response::PartitionData;
use ringlog_wire::generated::{FetchRequest, FetchResponse};
use ringlog_wire::{Decode, Reader, Str};

/// Follows the fetches on one connection of a client or a mirror.
#[derive(Default)]
pub(crate) struct FetchCheck {
    /// The unanswered requests with their versions, by correlation ID.
    requests: SortedMap<i32, (i16, FetchRequest)>,
    /// The last offset that the client has named for each partition. A session remembers it too.
    positions: SortedMap<(Str, TopicId, i32), Offset>,
}

fn decode_request(frame: Bytes) -> Option<(i32, (i16, FetchRequest))> {
    let mut reader = Reader::new(frame);
    reader.i16().ok().filter(|key| *key == FETCH.key)?;
    let (version, correlation) = (reader.i16().ok()?, reader.i32().ok()?);
    reader.nullable_string(false).ok()?;
    if FETCH.is_flexible(version) {
        reader.skip_tagged_fields().ok()?;
    }
    Some((correlation, (version, FetchRequest::decode(&mut reader, version).expect("a valid request"))))
}

/// The offset after a partition's batches.
pub(crate) fn next_offset(data: &PartitionData) -> Option<Offset> {
    iter_batches(data.records.as_ref()?.0.first()?).last().map(|(_, meta)| meta.last_offset() + 1)
}

impl FetchCheck {
    pub(crate) fn note_request(&mut self, frame: &Bytes) {
        self.requests.extend(decode_request(frame.clone()));
    }

    pub(crate) fn check_response(&mut self, frame: &Bytes) {
        let correlation = i32::from_be_bytes(*frame.first_chunk().expect("a response has a header"));
        let Some((version, request)) = self.requests.remove(&correlation) else { return };
        let response: FetchResponse = FETCH.decode(version, frame.clone()).expect("a valid response");
        for topic in &request.topics {
            for it in &topic.partitions {
                self.positions.insert((topic.topic.clone(), topic.topic_id, it.partition), it.fetch_offset);
            }
        }
        let listed =
            || response.responses.iter().flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it)));
        let has_batches = listed().any(|(_, data)| next_offset(data).is_some());
        for (topic, data) in listed() {
            let key = (topic.topic.clone(), topic.topic_id, data.partition_index);
            let Some(&offset) = self.positions.get(&key) else { continue };
            let end =
                if request.isolation_level == 1 { data.last_stable_offset } else { data.high_watermark };
            let has_reason = data.error_code != 0
                || data.diverging_epoch.end_offset >= 0
                || data.preferred_read_replica >= 0;
            // The batches of other partitions may have used up the size limit (KIP-74).
            let is_clear =
                next_offset(data).map_or(offset >= end || has_reason || has_batches, |next| next > offset);
            assert!(is_clear, "{key:?} ends at {end}, but gets neither a batch nor an error at {offset}");
        }
        let is_throttled = response.responses.is_empty() && response.throttle_time_ms > 0;
        if (version < 7 || request.session_epoch == 0) && response.error_code == 0 {
            let asked: usize = request.topics.iter().map(|it| it.partitions.len()).sum();
            let is_complete = if is_throttled { response.session_id == 0 } else { listed().count() == asked };
            assert!(is_complete, "a client would discard the response to {request:?}");
        }
    }
}
