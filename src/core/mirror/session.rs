//! The fetch requests to one broker of the source. They form a session (KIP-227), so an idle partition costs nothing on
//! the network.

use crate::{Position, Problem};
use ringlog_base::{ErrorCode, LeaderEpoch, SortedMap, SortedSet, TopicId, TopicPartition};
use ringlog_wire::Str;
use ringlog_wire::generated::fetch_request::{FetchPartition, FetchRequest, FetchTopic, ForgottenTopic};
use std::time::Duration;

/// The limits of a response. One fetch is in flight at a time, so the link is idle for one round trip after each
/// response. The largest response keeps a link with 3 MB in flight busy for 85 % of the time.
const BYTES_MIN: usize = 64 << 10;
const BYTES_MAX: usize = 16 << 20;

/// A partition's share of a response, unless few partitions are behind. It is the default of Kafka's consumers.
const PARTITION_BYTES_MIN: usize = 1 << 20;

/// A response shouldn't take longer than this, because new records of all partitions wait behind it.
const TRANSFER_MAX: Duration = Duration::from_secs(2);

/// A partition to fetch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    pub name: Str,
    pub position: Position,
    /// The source's leader epoch. Without it, a follower that is behind might answer, and seem to have lost records.
    pub leader_epoch: LeaderEpoch,
    pub is_behind: bool,
}

#[derive(Debug, Default)]
pub struct FetchSession {
    id: i32,
    /// The epoch of the next request. 0 asks for a new session.
    epoch: i32,
    /// The partitions as the source knows them.
    known: SortedMap<TopicPartition, (Str, FetchPartition)>,
    /// The partitions whose last answer wasn't used.
    unanswered: Vec<TopicPartition>,
    /// The last partition that got records.
    last_served: Option<TopicPartition>,
}

impl FetchSession {
    /// Builds the next request. `changed` has the partitions that are behind, and all that may have entered, left or changed in
    /// `wanted` since the last request.
    ///
    /// The response must be passed to `take_response`, or the session must be `reset`.
    pub fn request(
        &mut self,
        wanted: &SortedMap<TopicPartition, Wanted>,
        changed: &SortedSet<TopicPartition>,
        bytes: usize,
        wait: Duration,
    ) -> FetchRequest {
        if std::mem::take(&mut self.unanswered).iter().any(|key| wanted.contains_key(key)) {
            self.reset();
        }
        let mut forgotten_topics_data: Vec<ForgottenTopic> = Vec::new();
        let unwanted = changed.iter().filter(|key| !wanted.contains_key(key));
        for (key, (topic, _)) in unwanted.filter_map(|key| self.known.remove_entry(key)) {
            match forgotten_topics_data.last_mut().filter(|last| last.topic_id == key.topic) {
                Some(last) => last.partitions.push(key.partition.0),
                None => forgotten_topics_data.push(ForgottenTopic {
                    topic,
                    topic_id: key.topic,
                    partitions: vec![key.partition.0],
                }),
            }
        }
        let candidates: Vec<_> = match self.epoch {
            0 => wanted.iter().collect(),
            _ => changed.iter().filter_map(|key| wanted.get_key_value(key)).collect(),
        };
        let behind = candidates.iter().filter(|(_, it)| it.is_behind).count();
        let share = (BYTES_MAX / behind.next_power_of_two()).max(PARTITION_BYTES_MIN);
        // A source that grants no session serves the partitions in the order of the request.
        let (served, waiting) =
            candidates.into_iter().partition::<Vec<_>, _>(|(key, _)| Some(**key) <= self.last_served);
        let mut topics: Vec<FetchTopic> = Vec::new();
        for (key, it) in waiting.into_iter().chain(served) {
            let partition = FetchPartition {
                partition: key.partition.0,
                current_leader_epoch: it.leader_epoch.0,
                fetch_offset: it.position.offset,
                last_fetched_epoch: it.position.last_epoch.0,
                partition_max_bytes: small(if it.is_behind { share } else { PARTITION_BYTES_MIN }),
                ..FetchPartition::default()
            };
            if self.known.get(key).is_none_or(|(_, known)| *known != partition) {
                self.known.insert(*key, (it.name.clone(), partition.clone()));
                topic_entry(&mut topics, &it.name, key.topic).partitions.push(partition);
            }
        }
        FetchRequest {
            max_wait_ms: i32::try_from(wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: 1,
            max_bytes: small(bytes),
            session_id: self.id,
            session_epoch: self.epoch,
            topics,
            forgotten_topics_data,
            ..FetchRequest::default()
        }
    }

    /// Takes the error code and the session ID of a response.
    ///
    /// # Errors
    /// The source has refused the request. The next one begins a new session.
    pub fn take_response(&mut self, error: i16, id: i32) -> Result<(), Problem> {
        self.id = if error == ErrorCode::FetchSessionIdNotFound.code() || error == 0 { id } else { self.id };
        if error != 0 || id == 0 {
            self.reset();
        } else {
            self.epoch = self.epoch.checked_add(1).unwrap_or(1);
        }
        if error == 0 { Ok(()) } else { Err(Problem::of_code(error)) }
    }

    /// Lets the next request replace the session, and get an answer for each partition.
    pub fn reset(&mut self) {
        (self.epoch, self.known) = (0, SortedMap::new());
    }

    /// Notes that a partition's answer wasn't used. In a session the source doesn't repeat an unchanged high watermark,
    /// so the session begins anew if the partition is still wanted.
    pub fn note_unused(&mut self, key: TopicPartition) {
        self.unanswered.push(key);
    }

    pub fn note_served(&mut self, key: TopicPartition) {
        self.last_served = Some(key);
    }
}

fn topic_entry<'a>(topics: &'a mut Vec<FetchTopic>, name: &Str, topic_id: TopicId) -> &'a mut FetchTopic {
    if topics.last().is_none_or(|last| last.topic_id != topic_id) {
        topics.push(FetchTopic { topic: name.clone(), topic_id, partitions: Vec::new() });
    }
    topics.last_mut().expect("there is an entry")
}

fn small(bytes: usize) -> i32 {
    i32::try_from(bytes).unwrap_or(i32::MAX)
}

/// How many bytes a fetch asks for. The size grows while responses are full and fast, and shrinks otherwise, because
/// its memory is reserved while the fetch waits.
#[derive(Clone, Copy, Debug)]
pub struct FetchSize(usize);

impl Default for FetchSize {
    fn default() -> Self {
        FetchSize(PARTITION_BYTES_MIN)
    }
}

impl FetchSize {
    #[must_use]
    pub fn bytes(self) -> usize {
        self.0
    }

    /// Takes the size and the duration of a response. `has_more` says whether the source had more records.
    pub fn observe(&mut self, bytes: usize, has_more: bool, took: Duration) {
        if took > TRANSFER_MAX || !has_more && bytes < self.0 / 8 && self.0 > PARTITION_BYTES_MIN {
            self.shrink();
        } else if has_more && took < TRANSFER_MAX / 2 {
            self.0 = (self.0 * 2).min(BYTES_MAX);
        }
    }

    /// Halves the size. Returns false if it is at its minimum.
    pub fn shrink(&mut self) -> bool {
        let before = self.0;
        self.0 = (before / 2).max(BYTES_MIN);
        self.0 < before
    }
}
