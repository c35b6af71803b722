//! Builds the fetch requests of one connection.

use super::PartitionKey;
use ringlog_base::SortedMap;
use ringlog_wire::generated::FetchResponse;
use ringlog_wire::generated::fetch_request::{FetchPartition, FetchRequest, FetchTopic, ForgottenTopic};
use std::time::Duration;

/// The epochs of a request without a session, and of a request that asks for a new one.
const NO_SESSION: i32 = -1;
const NEW_SESSION: i32 = 0;

/// Limits on the size and the waiting time of a fetch.
#[derive(Clone, Copy, Debug)]
pub struct FetchLimits {
    /// Maximum number of bytes per partition.
    pub partition_bytes: i32,
    /// Maximum number of bytes of the response.
    pub bytes_max: i32,
    /// The broker waits until this many bytes are available.
    pub bytes_min: i32,
    /// How long the broker waits at most.
    pub wait: Duration,
}

/// Within a session (KIP-227), a request names only the partitions whose offsets have changed.
pub struct FetchRequests {
    limits: FetchLimits,
    session_id: i32,
    epoch: i32,
    /// The offsets that the last request asked for, whether or not it named them.
    asked: SortedMap<PartitionKey, i64>,
}

impl FetchRequests {
    #[must_use]
    pub fn new(limits: FetchLimits, wants_session: bool) -> Self {
        let epoch = if wants_session { NEW_SESSION } else { NO_SESSION };
        FetchRequests { limits, session_id: 0, epoch, asked: SortedMap::new() }
    }

    /// Builds a request for partitions with their offsets. `names` maps topic indexes to topic names.
    pub fn next(&mut self, names: &[String], wanted: &[(PartitionKey, i64)]) -> FetchRequest {
        let mut known = std::mem::replace(&mut self.asked, wanted.iter().copied().collect());
        if self.epoch <= NEW_SESSION {
            known = SortedMap::new();
        }
        let changed = Vec::from_iter(wanted.iter().filter(|(key, offset)| known.get(key) != Some(offset)));
        let forgotten = Vec::from_iter(known.keys().filter(|key| !self.asked.contains_key(key)));
        let name = |key: &PartitionKey| names[key.0 as usize].as_str().into();
        let partition = |&&((_, partition), fetch_offset): &&(PartitionKey, i64)| FetchPartition {
            partition,
            fetch_offset,
            partition_max_bytes: self.limits.partition_bytes,
            ..FetchPartition::default()
        };
        let topics = changed.chunk_by(|a, b| a.0.0 == b.0.0).map(|all| FetchTopic {
            topic: name(&all[0].0),
            partitions: all.iter().map(partition).collect(),
            ..FetchTopic::default()
        });
        let forgotten = forgotten.chunk_by(|a, b| a.0 == b.0).map(|all| ForgottenTopic {
            topic: name(all[0]),
            partitions: all.iter().map(|key| key.1).collect(),
            ..ForgottenTopic::default()
        });
        FetchRequest {
            replica_id: -1,
            max_wait_ms: i32::try_from(self.limits.wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: self.limits.bytes_min,
            max_bytes: self.limits.bytes_max,
            session_id: self.session_id,
            session_epoch: self.epoch,
            topics: topics.collect(),
            forgotten_topics_data: forgotten.collect(),
            ..FetchRequest::default()
        }
    }

    /// The offset from which the last request has asked for a partition.
    #[must_use]
    pub fn asked_offset(&self, key: PartitionKey) -> Option<i64> {
        self.asked.get(&key).copied()
    }

    /// Continues the session, or asks for a new one if the broker has refused or dropped it.
    pub fn note_response(&mut self, response: &FetchResponse) {
        (self.session_id, self.epoch) = match (self.epoch, response.error_code, response.session_id) {
            (NO_SESSION, ..) => return,
            (epoch, 0, id) if id != 0 => (id, epoch.checked_add(1).unwrap_or(1)),
            _ => (0, NEW_SESSION),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The epoch of the next request, and its numbers of named and of forgotten partitions.
    fn next(requests: &mut FetchRequests, wanted: &[(PartitionKey, i64)]) -> (i32, Vec<usize>, usize) {
        let request = requests.next(&["a".to_owned(), "b".to_owned()], wanted);
        let named = request.topics.iter().map(|topic| topic.partitions.len()).collect();
        (
            request.session_epoch,
            named,
            request.forgotten_topics_data.iter().map(|it| it.partitions.len()).sum(),
        )
    }

    #[test]
    fn a_session_names_only_what_has_changed_until_the_broker_drops_it() {
        let limits = FetchLimits { partition_bytes: 10, bytes_max: 100, bytes_min: 1, wait: Duration::ZERO };
        let (first, second) = ([((0, 1), 5), ((0, 2), 5), ((1, 0), 5)], [((0, 1), 9), ((0, 2), 5)]);
        let granted = FetchResponse { session_id: 7, ..FetchResponse::default() };
        for (wants_session, epochs, named, forgotten) in [(true, [0, 1], 1, 1), (false, [-1, -1], 2, 0)] {
            let mut requests = FetchRequests::new(limits, wants_session);
            assert_eq!(next(&mut requests, &first), (epochs[0], vec![2, 1], 0));
            requests.note_response(&granted);
            assert_eq!(next(&mut requests, &second), (epochs[1], vec![named], forgotten));
            assert_eq!([(0, 2), (1, 0)].map(|key| requests.asked_offset(key)), [Some(5), None]);
            requests.note_response(&FetchResponse { error_code: 70, ..granted.clone() });
            assert_eq!(next(&mut requests, &second), (epochs[0], vec![2], 0));
        }
    }
}
