//! Incremental fetch sessions (KIP-227): a request lists only the partitions that the client changes, and the response
//! lists only partitions with new records or a changed state.
//!
//! Kafka's behaviour is described in `docs/kafka-behaviour.md`, rows 84 to 86. Each shard has its own cache. A session
//! is used only by the connection that created it, and so by one shard. On another shard the session is unknown (error
//! 70), and the client starts a new session.

use ringlog_base::limits::FETCH_SESSIONS_PER_SHARD_MAX;
use ringlog_base::{ErrorCode, LeaderEpoch, Offset, Order, PartitionIndex, SortedMap, TopicId};
use ringlog_wire::Str;

/// A session that is idle for this long may be evicted (Kafka: 2 minutes).
const EVICTABLE_AFTER_MS: i64 = 120_000;

/// Approximate memory that a session takes for each partition, without the topic's name.
const ENTRY_BYTES: usize = 220;

/// A topic as the request names it: by ID from version 13 on, by name before.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TopicIdOrName {
    Id(TopicId),
    Name(Str),
}

pub(super) type SessionPartitionKey = (TopicIdOrName, PartitionIndex);

/// What a client requests of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionFetch {
    /// The leader epoch that the client knows; -1 if it knows no epoch.
    pub current_leader_epoch: LeaderEpoch,
    pub offset: Offset,
    /// Epoch of the last record that the client has.
    pub last_fetched_epoch: LeaderEpoch,
    pub max_bytes: usize,
}

/// The state of a partition in the last response that included the partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastSent {
    pub high_watermark: Offset,
    pub log_start_offset: Offset,
    /// The response had an error or a diverging epoch.
    pub failed: bool,
}

#[derive(Debug)]
struct SessionPartition {
    fetch: PartitionFetch,
    last_sent: Option<LastSent>,
    /// The partition's position in the session's round-robin order. The lowest rank is read first.
    rank: u64,
}

#[derive(Debug)]
struct FetchSession {
    epoch: i32,
    by_id: bool,
    used_ms: i64,
    entries: SortedMap<SessionPartitionKey, SessionPartition>,
    /// Memory that the entries take.
    bytes: usize,
    next_rank: u64,
}

/// A fetch request's session fields and partitions.
#[derive(Clone, Debug)]
pub struct SessionRequest {
    /// The session's ID; 0 without a session.
    pub session_id: i32,
    /// Epoch 0 creates a session. Epoch -1 closes the session `session_id`, and asks for a response without a session.
    pub session_epoch: i32,
    pub by_id: bool,
    /// Requested partitions, in the order of the request.
    pub partitions: Vec<(SessionPartitionKey, PartitionFetch)>,
    /// Partitions to remove from the session.
    pub forgotten: Vec<SessionPartitionKey>,
}

/// How to answer a fetch request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionFetch {
    /// The session ID for the response; 0 without a session.
    pub session_id: i32,
    /// Whether the response must list every partition, and not only the partitions that have changed.
    pub is_full_fetch: bool,
    /// The partitions to read, in the order in which they are served.
    pub partitions: Vec<(SessionPartitionKey, PartitionFetch)>,
}

#[derive(Debug)]
pub struct FetchSessions {
    sessions: SortedMap<i32, FetchSession>,
    /// Memory that the entries of all sessions take.
    bytes: usize,
    /// The memory limit of the cache. A client whose partitions don't fit gets no session, and sends full fetches.
    bytes_max: usize,
}

/// Returns the next session epoch. Epochs wrap around from `i32::MAX` to 1, because 0 and -1 are reserved.
fn next_epoch(epoch: i32) -> i32 {
    if epoch == i32::MAX { 1 } else { epoch + 1 }
}

impl FetchSessions {
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        FetchSessions { sessions: SortedMap::new(), bytes: 0, bytes_max }
    }

    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Finds or creates the session of a request.
    ///
    /// # Errors
    /// Error 70 for an unknown session, 71 for the wrong epoch, 106 for a switch between names and ids.
    pub fn begin(
        &mut self,
        request: SessionRequest,
        now_ms: i64,
        random: &dyn Fn() -> u64,
    ) -> Result<SessionFetch, ErrorCode> {
        match request.session_epoch {
            -1 | 0 => {
                if request.session_id != 0 {
                    self.remove(request.session_id);
                }
                let session_id =
                    if request.session_epoch == 0 { self.create(&request, now_ms, random) } else { 0 };
                Ok(SessionFetch { session_id, is_full_fetch: true, partitions: request.partitions })
            }
            _ => self.resume(request, now_ms),
        }
    }

    fn create(&mut self, request: &SessionRequest, now_ms: i64, random: &dyn Fn() -> u64) -> i32 {
        // Estimate the memory of the new session. Duplicate partitions are counted twice.
        let wanted = request.partitions.iter().map(|(key, _)| entry_bytes(key)).sum::<usize>();
        while self.is_full(wanted) {
            if !self.evict(now_ms) {
                return 0;
            }
        }
        let mut id = 0;
        while id == 0 || self.sessions.contains_key(&id) {
            id = i32::try_from(random() >> 33).unwrap_or(0);
        }
        let detached = |(key, fetch): &(SessionPartitionKey, PartitionFetch)| (detach(key), *fetch);
        let mut session = FetchSession {
            epoch: 1,
            by_id: request.by_id,
            used_ms: now_ms,
            entries: SortedMap::new(),
            bytes: 0,
            next_rank: 0,
        };
        for (key, fetch) in request.partitions.iter().map(detached) {
            session.set_partition(key, fetch);
        }
        self.bytes += session.bytes;
        self.sessions.insert(id, session);
        id
    }

    /// Whether the cache has no room for a session whose entries take `wanted` bytes.
    fn is_full(&self, wanted: usize) -> bool {
        self.sessions.len() >= FETCH_SESSIONS_PER_SHARD_MAX || self.bytes + wanted > self.bytes_max
    }

    pub(super) fn remove(&mut self, id: i32) -> bool {
        let session = self.sessions.remove(&id);
        self.bytes -= session.as_ref().map_or(0, |session| session.bytes);
        session.is_some()
    }

    /// Drops the session that has been idle the longest, if it has been idle for `EVICTABLE_AFTER_MS`.
    fn evict(&mut self, now_ms: i64) -> bool {
        let oldest =
            self.sessions.iter().min_by_key(|(_, session)| session.used_ms).map(|(id, s)| (*id, s.used_ms));
        match oldest {
            Some((id, used_ms)) if now_ms - used_ms >= EVICTABLE_AFTER_MS => self.remove(id),
            _ => false,
        }
    }

    fn resume(&mut self, request: SessionRequest, now_ms: i64) -> Result<SessionFetch, ErrorCode> {
        let session = self.sessions.get_mut(&request.session_id).ok_or(ErrorCode::FetchSessionIdNotFound)?;
        if session.epoch != request.session_epoch {
            return Err(ErrorCode::InvalidFetchSessionEpoch);
        }
        if session.by_id != request.by_id {
            return Err(ErrorCode::FetchSessionTopicIdError);
        }
        session.epoch = next_epoch(session.epoch);
        session.used_ms = now_ms;
        self.bytes -= session.bytes;
        for key in &request.forgotten {
            session.forget(key);
        }
        for (key, fetch) in request.partitions {
            session.set_partition(detach(&key), fetch);
        }
        self.bytes += session.bytes;
        if self.bytes > self.bytes_max {
            // The session has outgrown the memory limit. The client starts over, and gets a new session if there is
            // room by then.
            self.remove(request.session_id);
            return Err(ErrorCode::FetchSessionIdNotFound);
        }
        let mut partitions: Vec<_> =
            session.entries.iter().map(|(key, e)| (e.rank, key.clone(), e.fetch)).collect();
        partitions.order_by_key(|(rank, ..)| *rank);
        let partitions = partitions.into_iter().map(|(_, key, fetch)| (key, fetch)).collect();
        Ok(SessionFetch { session_id: request.session_id, is_full_fetch: false, partitions })
    }

    /// Whether the last response with a partition has told the client that its position is the partition's end.
    pub(super) fn seems_caught_up(&self, session_id: i32, key: &SessionPartitionKey) -> bool {
        let entry = self.sessions.get(&session_id).and_then(|session| session.entries.get(key));
        entry.is_some_and(|it| {
            it.last_sent.is_some_and(|sent| !sent.failed && sent.high_watermark <= it.fetch.offset)
        })
    }

    /// Records the state of a partition that the response is about to report. Returns whether an incremental response
    /// must contain the partition. With `with_records`, the partition moves to the end of the rotation.
    pub fn record_sent(
        &mut self,
        session_id: i32,
        key: &SessionPartitionKey,
        last_sent: LastSent,
        with_records: bool,
    ) -> bool {
        let Some(session) = self.sessions.get_mut(&session_id) else { return true };
        let rank = session.next_rank;
        let Some(entry) = session.entries.get_mut(key) else { return true };
        let changed = entry.last_sent != Some(last_sent);
        entry.last_sent = Some(last_sent);
        if with_records {
            entry.rank = rank;
            session.next_rank += 1;
        }
        // A partition with an error is in every response until the client acts on it (`docs/kafka-behaviour.md`,
        // row 86).
        changed || with_records || last_sent.failed
    }
}

impl FetchSession {
    fn forget(&mut self, key: &SessionPartitionKey) {
        if self.entries.remove(key).is_some() {
            self.bytes -= entry_bytes(key);
        }
    }

    fn set_partition(&mut self, key: SessionPartitionKey, fetch: PartitionFetch) {
        let rank = self.next_rank;
        let bytes = entry_bytes(&key);
        let entry = self.entries.entry(key).or_insert_with(|| {
            self.bytes += bytes;
            SessionPartition { fetch, last_sent: None, rank }
        });
        entry.fetch = fetch;
        if entry.rank == rank {
            self.next_rank += 1;
        }
    }
}

fn entry_bytes((topic, _): &SessionPartitionKey) -> usize {
    match topic {
        TopicIdOrName::Id(_) => ENTRY_BYTES,
        TopicIdOrName::Name(name) => ENTRY_BYTES + name.len(),
    }
}

/// Copies a key, so that the session doesn't keep the request's buffer in memory.
fn detach((topic, partition): &SessionPartitionKey) -> SessionPartitionKey {
    let topic = match topic {
        TopicIdOrName::Id(id) => TopicIdOrName::Id(*id),
        TopicIdOrName::Name(name) => TopicIdOrName::Name(name.detached()),
    };
    (topic, *partition)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES_MAX: usize = 8 << 20;

    fn key(name: &str) -> SessionPartitionKey {
        (TopicIdOrName::Name(name.into()), PartitionIndex(0))
    }

    fn partition_fetch(offset: Offset) -> PartitionFetch {
        PartitionFetch {
            current_leader_epoch: LeaderEpoch(-1),
            offset,
            last_fetched_epoch: LeaderEpoch(-1),
            max_bytes: 10,
        }
    }

    fn request(session_id: i32, session_epoch: i32, names: &[&str]) -> SessionRequest {
        let partitions = names.iter().map(|name| (key(name), partition_fetch(5))).collect();
        SessionRequest { session_id, session_epoch, by_id: false, partitions, forgotten: vec![] }
    }

    fn begin(sessions: &mut FetchSessions, request: SessionRequest) -> Result<SessionFetch, ErrorCode> {
        sessions.begin(request, 0, &|| 7 << 33)
    }

    const SENT: LastSent = LastSent { high_watermark: 9, log_start_offset: 0, failed: false };

    #[test]
    fn a_session_remembers_and_forgets_partitions() {
        let mut sessions = FetchSessions::new(BYTES_MAX);
        let fetch = begin(&mut sessions, request(0, 0, &["a", "b"])).unwrap();
        assert_eq!((fetch.session_id, fetch.is_full_fetch, fetch.partitions.len()), (7, true, 2));
        let fetch = begin(&mut sessions, request(7, 1, &[])).unwrap();
        assert_eq!((fetch.session_id, fetch.is_full_fetch, fetch.partitions.len()), (7, false, 2));
        let forgetful = SessionRequest { forgotten: vec![key("a")], ..request(7, 2, &["c"]) };
        let names: Vec<_> =
            begin(&mut sessions, forgetful).unwrap().partitions.into_iter().map(|(key, _)| key).collect();
        assert_eq!(names, [key("b"), key("c")]);
    }

    #[test]
    fn wrong_sessions_are_refused_as_kafka_does() {
        let mut sessions = FetchSessions::new(BYTES_MAX);
        assert_eq!(begin(&mut sessions, request(12345, 3, &[])), Err(ErrorCode::FetchSessionIdNotFound));
        begin(&mut sessions, request(0, 0, &["a"])).unwrap();
        assert_eq!(begin(&mut sessions, request(7, 2, &[])), Err(ErrorCode::InvalidFetchSessionEpoch));
        let by_id = SessionRequest { by_id: true, ..request(7, 1, &[]) };
        assert_eq!(begin(&mut sessions, by_id), Err(ErrorCode::FetchSessionTopicIdError));
        assert_eq!(begin(&mut sessions, request(0, -1, &["a"])).unwrap().session_id, 0);
        assert_eq!(begin(&mut sessions, request(7, -1, &["a"])).unwrap().session_id, 0);
        assert!(sessions.sessions.is_empty());
    }

    #[test]
    fn epochs_wrap_to_one() {
        assert_eq!(next_epoch(i32::MAX), 1);
        assert_eq!(next_epoch(1), 2);
    }

    #[test]
    fn only_changes_are_sent_and_served_partitions_go_last() {
        let mut sessions = FetchSessions::new(BYTES_MAX);
        begin(&mut sessions, request(0, 0, &["a", "b"])).unwrap();
        assert!(sessions.record_sent(7, &key("a"), SENT, false));
        assert!(!sessions.record_sent(7, &key("a"), SENT, false));
        assert!(sessions.record_sent(7, &key("a"), LastSent { high_watermark: 10, ..SENT }, false));
        assert!(sessions.record_sent(7, &key("a"), LastSent { high_watermark: 10, ..SENT }, true));
        let failed = LastSent { failed: true, ..SENT };
        assert!(sessions.record_sent(7, &key("b"), failed, false));
        assert!(sessions.record_sent(7, &key("b"), failed, false));
        let order: Vec<_> = begin(&mut sessions, request(7, 1, &[]))
            .unwrap()
            .partitions
            .into_iter()
            .map(|(key, _)| key)
            .collect();
        assert_eq!(order, [key("b"), key("a")]);
    }

    #[test]
    fn memory_of_sessions_is_bounded() {
        let mut sessions = FetchSessions::new(BYTES_MAX);
        let counter = std::cell::Cell::new(0u64);
        let random = || {
            counter.set(counter.get() + 1);
            counter.get() << 33
        };
        let name =
            |nth: usize| (TopicIdOrName::Name("x".repeat(60_000 + nth).as_str().into()), PartitionIndex(0));
        let large = |id, epoch| SessionRequest {
            partitions: (0..20)
                .map(|nth| (name(nth + 20 * usize::try_from(epoch).unwrap()), partition_fetch(0)))
                .collect(),
            ..request(id, epoch, &[])
        };
        let mut made = 0;
        while sessions.begin(large(0, 0), 0, &random).unwrap().session_id != 0 {
            made += 1;
        }
        assert_eq!(made, BYTES_MAX / (20 * 60_300), "until memory runs out");
        assert_ne!(sessions.begin(large(0, 0), EVICTABLE_AFTER_MS, &random).unwrap().session_id, 0);
        let grown = sessions.begin(large(2, 1), EVICTABLE_AFTER_MS, &random);
        assert_eq!(grown, Err(ErrorCode::FetchSessionIdNotFound), "an outgrown session is dropped");
        let forgotten = (0..20).map(name).collect();
        sessions.begin(SessionRequest { forgotten, ..request(3, 1, &[]) }, 0, &random).unwrap();
        assert_ne!(sessions.begin(large(0, 0), 0, &random).unwrap().session_id, 0, "forgetting frees memory");
    }

    #[test]
    fn a_full_cache_gives_up_only_idle_sessions() {
        let mut sessions = FetchSessions::new(BYTES_MAX);
        let counter = std::cell::Cell::new(0u64);
        let random = || {
            counter.set(counter.get() + 1);
            counter.get() << 33
        };
        for _ in 0..FETCH_SESSIONS_PER_SHARD_MAX {
            assert_ne!(sessions.begin(request(0, 0, &["a"]), 0, &random).unwrap().session_id, 0);
        }
        assert_eq!(
            sessions.begin(request(0, 0, &["a"]), EVICTABLE_AFTER_MS - 1, &random).unwrap().session_id,
            0
        );
        assert_ne!(sessions.begin(request(0, 0, &["a"]), EVICTABLE_AFTER_MS, &random).unwrap().session_id, 0);
        assert_eq!(sessions.sessions.len(), FETCH_SESSIONS_PER_SHARD_MAX);
    }
}
