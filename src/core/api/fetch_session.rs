//! Incremental fetch sessions (KIP-227): a request lists only the partitions that the client changes, and the response
//! lists only partitions with new records or a changed state.
//!
//! Kafka's behaviour is described in `docs/internals/kafka-behaviour.md`, rows 84 to 86. Each shard has its own cache.
//! A session is used only by the connection that created it, and so by one shard. On another shard the session is
//! unknown (error 70), and the client starts a new session.
//!
//! A partition that the client has read to its end becomes *quiet*: fetches leave it out until the shard that owns it
//! reports a change, the client names it, or the metadata changes. A fetch therefore costs nothing for quiet partitions.

use ringlog_base::limits::FETCH_SESSIONS_PER_SHARD_MAX;
use ringlog_base::memory::Allowance;
use ringlog_base::{
    ErrorCode, LeaderEpoch, Offset, Order, PartitionIndex, SortedMap, TopicId, TopicPartition,
};
use ringlog_replica::call::{QuietPartition, ReadOp};
use ringlog_wire::Str;
use std::time::Duration;

/// A session that is idle for this long may be evicted (Kafka: 2 minutes).
const EVICTABLE_AFTER_MS: i64 = 120_000;

/// The longest wait of an incremental fetch. If its session were evicted meanwhile, no quiet partition could wake it.
pub(super) const INCREMENTAL_WAIT_MAX: Duration = Duration::from_millis(EVICTABLE_AFTER_MS as u64 / 2);

/// Approximate memory that a session takes for each partition, without the topic's name.
const ENTRY_BYTES: usize = 300;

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

impl PartitionFetch {
    pub(super) fn op(self, read_committed: bool) -> ReadOp {
        let PartitionFetch { current_leader_epoch, offset, last_fetched_epoch, max_bytes } = self;
        ReadOp {
            current_leader_epoch,
            offset,
            last_fetched_epoch,
            max_bytes,
            first_whole: false,
            read_committed,
            follower: None,
        }
    }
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
    /// The partitions that a fetch reads.
    active: SortedMap<SessionPartitionKey, SessionPartition>,
    quiet: SortedMap<SessionPartitionKey, (SessionPartition, TopicPartition)>,
    /// `SessionRequest::metadata_offset` of the last request.
    metadata_offset: u64,
    /// The last two requests have seen the same metadata. Otherwise the next request would probably wake all
    /// partitions again, so no partition becomes quiet.
    is_settled: bool,
    /// A quiet partition has changed since the active partitions were listed.
    is_woken: bool,
    /// Memory that the entries take.
    bytes: usize,
    next_rank: u64,
}

/// The quiet partitions of all sessions, by partition and session ID.
type QuietIndex = SortedMap<(TopicPartition, i32), SessionPartitionKey>;

/// A fetch request's session fields and partitions.
#[derive(Clone, Debug)]
pub struct SessionRequest {
    /// The session's ID; 0 without a session.
    pub session_id: i32,
    /// Epoch 0 creates a session. Epoch -1 closes the session `session_id`, and asks for a response without a session.
    pub session_epoch: i32,
    pub by_id: bool,
    /// Identifies the metadata that the request sees. Other metadata may change permissions and preferred replicas.
    pub metadata_offset: u64,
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
    quiet: QuietIndex,
    /// The partitions that have become quiet, and that their shards don't watch yet.
    unwatched: Vec<QuietPartition>,
    /// Memory that the entries of all sessions take.
    bytes: usize,
    /// The memory limit of the cache. A client whose partitions don't fit gets no session, and sends full fetches.
    allowance: Allowance,
}

/// Returns the next session epoch. Epochs wrap around from `i32::MAX` to 1, because 0 and -1 are reserved.
fn next_epoch(epoch: i32) -> i32 {
    if epoch == i32::MAX { 1 } else { epoch + 1 }
}

impl FetchSessions {
    #[must_use]
    pub fn new(allowance: Allowance) -> Self {
        let (sessions, quiet, unwatched) = Default::default();
        FetchSessions { sessions, quiet, unwatched, bytes: 0, allowance }
    }

    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Tells the pool exactly what the sessions use.
    pub fn publish_memory(&self) {
        self.allowance.publish(self.bytes);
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
        let begun = match request.session_epoch {
            -1 | 0 => {
                if request.session_id != 0 {
                    self.remove(request.session_id);
                }
                let session_id =
                    if request.session_epoch == 0 { self.create(&request, now_ms, random) } else { 0 };
                Ok(SessionFetch { session_id, is_full_fetch: true, partitions: request.partitions })
            }
            _ => self.resume(request, now_ms),
        };
        self.allowance.set_used(self.bytes);
        begun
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
            active: SortedMap::new(),
            quiet: SortedMap::new(),
            metadata_offset: request.metadata_offset,
            is_settled: false,
            is_woken: false,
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
        self.sessions.len() >= FETCH_SESSIONS_PER_SHARD_MAX || self.bytes + wanted > self.allowance.max()
    }

    pub(super) fn remove(&mut self, id: i32) -> bool {
        let Some(session) = self.sessions.remove(&id) else { return false };
        self.bytes -= session.bytes;
        for (_, partition) in session.quiet.values() {
            self.quiet.remove(&(*partition, id));
        }
        true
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
        let id = request.session_id;
        let session = self.sessions.get_mut(&id).ok_or(ErrorCode::FetchSessionIdNotFound)?;
        if session.epoch != request.session_epoch {
            return Err(ErrorCode::InvalidFetchSessionEpoch);
        }
        if session.by_id != request.by_id {
            return Err(ErrorCode::FetchSessionTopicIdError);
        }
        session.epoch = next_epoch(session.epoch);
        session.used_ms = now_ms;
        let earlier_metadata = std::mem::replace(&mut session.metadata_offset, request.metadata_offset);
        session.is_settled = earlier_metadata == request.metadata_offset;
        if !session.is_settled {
            for (key, (entry, partition)) in std::mem::take(&mut session.quiet) {
                self.quiet.remove(&(partition, id));
                session.active.insert(key, entry);
            }
        }
        self.bytes -= session.bytes;
        for key in &request.forgotten {
            session.activate(id, key, &mut self.quiet);
            session.forget(key);
        }
        for (key, fetch) in request.partitions {
            session.activate(id, &key, &mut self.quiet);
            session.set_partition(detach(&key), fetch);
        }
        self.bytes += session.bytes;
        if self.bytes > self.allowance.max() {
            // The session has outgrown the memory limit. The client starts over, and gets a new session if there is
            // room by then.
            self.remove(id);
            return Err(ErrorCode::FetchSessionIdNotFound);
        }
        Ok(SessionFetch { session_id: id, is_full_fetch: false, partitions: session.list() })
    }

    /// Whether the last response with a partition has told the client that its position is the partition's end.
    pub(super) fn seems_caught_up(&self, session_id: i32, key: &SessionPartitionKey) -> bool {
        let entry = self.sessions.get(&session_id).and_then(|session| session.active.get(key));
        entry.and_then(SessionPartition::end).is_some()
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
        let Some(entry) = session.active.get_mut(key) else { return true };
        let changed = entry.last_sent != Some(last_sent);
        entry.last_sent = Some(last_sent);
        if with_records {
            entry.rank = rank;
            session.next_rank += 1;
        }
        // A partition with an error is in every response until the client acts on it
        // (`docs/internals/kafka-behaviour.md`, row 86).
        changed || with_records || last_sent.failed
    }

    /// Lets a partition become quiet if the client has all of its records. The last read must have found no change.
    pub(super) fn rest(&mut self, session_id: i32, key: &SessionPartitionKey, partition: TopicPartition) {
        let Some(session) = self.sessions.get_mut(&session_id).filter(|it| it.is_settled) else { return };
        let Some(LastSent { high_watermark, log_start_offset, .. }) =
            session.active.get(key).and_then(SessionPartition::end)
        else {
            return;
        };
        let (key, entry) = session.active.remove_entry(key).expect("the entry was just found");
        let op = entry.fetch.op(false);
        self.unwatched.push(QuietPartition { partition, op, high_watermark, log_start_offset });
        self.quiet.insert((partition, session_id), key.clone());
        session.quiet.insert(key, (entry, partition));
    }

    /// The partitions that have become quiet since the last call. The caller must have their changes passed to `wake`.
    pub fn take_unwatched(&mut self) -> Vec<QuietPartition> {
        std::mem::take(&mut self.unwatched)
    }

    /// Makes changed partitions active in all sessions. Returns the sessions whose fetches lack a partition now, except
    /// for the sessions that an earlier call has returned for the same fetch.
    pub fn wake(&mut self, partitions: &[TopicPartition]) -> Vec<i32> {
        let mut woken = Vec::new();
        for &partition in partitions {
            let of_partition = (partition, i32::MIN)..=(partition, i32::MAX);
            for ((_, id), key) in self.quiet.extract_if(of_partition, |_, _| true) {
                let session = self.sessions.get_mut(&id).expect("the index has only existing sessions");
                session.active.extend(session.quiet.remove(&key).map(|(entry, _)| (key, entry)));
                if !std::mem::replace(&mut session.is_woken, true) {
                    woken.push(id);
                }
            }
        }
        woken
    }

    /// The active partitions, in the order in which they are served. `None` if the session has ended.
    pub(super) fn list(&mut self, session_id: i32) -> Option<Vec<(SessionPartitionKey, PartitionFetch)>> {
        self.sessions.get_mut(&session_id).map(FetchSession::list)
    }

    /// Whether a quiet partition has changed since the last `list`.
    #[must_use]
    pub fn is_woken(&self, session_id: i32) -> bool {
        self.sessions.get(&session_id).is_some_and(|it| it.is_woken)
    }

    /// The client's positions in the quiet partitions of a session.
    pub fn quiet_offsets(&self, session_id: i32) -> impl Iterator<Item = (TopicPartition, Offset)> {
        let quiet = self.sessions.get(&session_id).into_iter().flat_map(|it| it.quiet.values());
        quiet.map(|(entry, partition)| (*partition, entry.fetch.offset))
    }
}

impl SessionPartition {
    /// What the client was told last, if it was told that its position is the partition's end.
    fn end(&self) -> Option<LastSent> {
        self.last_sent.filter(|sent| !sent.failed && sent.high_watermark <= self.fetch.offset)
    }
}

impl FetchSession {
    fn list(&mut self) -> Vec<(SessionPartitionKey, PartitionFetch)> {
        self.is_woken = false;
        let mut partitions: Vec<_> =
            self.active.iter().map(|(key, it)| (it.rank, key.clone(), it.fetch)).collect();
        partitions.order_by_key(|(rank, ..)| *rank);
        partitions.into_iter().map(|(_, key, fetch)| (key, fetch)).collect()
    }

    fn activate(&mut self, id: i32, key: &SessionPartitionKey, index: &mut QuietIndex) {
        if let Some((key, (entry, partition))) = self.quiet.remove_entry(key) {
            index.remove(&(partition, id));
            self.active.insert(key, entry);
        }
    }

    fn forget(&mut self, key: &SessionPartitionKey) {
        if self.active.remove(key).is_some() {
            self.bytes -= entry_bytes(key);
        }
    }

    fn set_partition(&mut self, key: SessionPartitionKey, fetch: PartitionFetch) {
        let rank = self.next_rank;
        let bytes = entry_bytes(&key);
        let entry = self.active.entry(key).or_insert_with(|| {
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
        SessionRequest {
            session_id,
            session_epoch,
            by_id: false,
            metadata_offset: 1,
            partitions,
            forgotten: vec![],
        }
    }

    fn begin(sessions: &mut FetchSessions, request: SessionRequest) -> Result<SessionFetch, ErrorCode> {
        sessions.begin(request, 0, &|| 7 << 33)
    }

    const SENT: LastSent = LastSent { high_watermark: 9, log_start_offset: 0, failed: false };

    #[test]
    fn a_session_remembers_and_forgets_partitions() {
        let mut sessions = FetchSessions::new(Allowance::new(&ringlog_base::memory::Pool::new(BYTES_MAX), 1));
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
        let mut sessions = FetchSessions::new(Allowance::new(&ringlog_base::memory::Pool::new(BYTES_MAX), 1));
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
        let mut sessions = FetchSessions::new(Allowance::new(&ringlog_base::memory::Pool::new(BYTES_MAX), 1));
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

    /// A session with the quiet partition "a", and with "b", whose records the client hasn't read. Its next epoch is 2.
    fn with_quiet_partition() -> (FetchSessions, TopicPartition) {
        let mut sessions = FetchSessions::new(Allowance::new(&ringlog_base::memory::Pool::new(BYTES_MAX), 1));
        let place = |index| TopicPartition { topic: TopicId::ZERO, partition: PartitionIndex(index) };
        begin(&mut sessions, request(0, 0, &["a", "b"])).unwrap();
        begin(&mut sessions, request(7, 1, &[])).unwrap();
        for (name, index, high_watermark) in [("a", 0, 5), ("b", 1, 6)] {
            sessions.record_sent(7, &key(name), LastSent { high_watermark, ..SENT }, false);
            sessions.rest(7, &key(name), place(index));
        }
        assert_eq!(Vec::from_iter(sessions.take_unwatched().iter().map(|it| it.partition)), [place(0)]);
        (sessions, place(0))
    }

    #[test]
    fn a_quiet_partition_is_read_again_only_after_a_change() {
        let read = |change: fn(&mut FetchSessions, TopicPartition) -> SessionRequest| {
            let (mut sessions, partition) = with_quiet_partition();
            let request = change(&mut sessions, partition);
            let count = begin(&mut sessions, request).unwrap().partitions.len();
            (count, sessions.quiet.len())
        };
        assert_eq!(read(|_, _| request(7, 2, &[])), (1, 1));
        assert_eq!(read(|_, _| request(7, 2, &["a"])), (2, 0));
        assert_eq!(read(|_, _| SessionRequest { metadata_offset: 2, ..request(7, 2, &[]) }), (2, 0));
        assert_eq!(read(|_, _| SessionRequest { forgotten: vec![key("a")], ..request(7, 2, &[]) }), (1, 0));
        assert_eq!(read(|_, _| request(7, -1, &[])), (0, 0));
        let woken = read(|sessions, partition| {
            assert_eq!(sessions.wake(&[partition, partition]), [7]);
            request(7, 2, &[])
        });
        assert_eq!(woken, (2, 0));
    }

    #[test]
    fn memory_of_sessions_is_bounded() {
        let mut sessions = FetchSessions::new(Allowance::new(&ringlog_base::memory::Pool::new(BYTES_MAX), 1));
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
        let mut sessions = FetchSessions::new(Allowance::new(&ringlog_base::memory::Pool::new(BYTES_MAX), 1));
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
