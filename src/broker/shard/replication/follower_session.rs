//! A follower's side of a fetch session (`docs/internals/design/replication.md`): what the leader knows, which fetches
//! are in flight, and when the next one is sent.

use super::window::{Transfer, Window, WindowLimits};
use ringlog_base::limits::PEER_PIPELINE_MAX;
use ringlog_base::{PartitionMap, SortedMap, TopicPartition};
use ringlog_peer::{FetchSession, ReplicaData, ReplicaFetchReply, SessionReply};
use ringlog_replica::FetchPosition;
use ringlog_shard_context::message::{PeerError, PeerLane, ReplicaPosition};
use std::collections::VecDeque;
use std::time::Duration;

/// Maximum number of a session's fetches in flight. Each gets an equal share of the window.
const FETCHES_MAX: usize = 8;

/// The same for the sessions of all disks together. A leader reads no further request of a connection that has too many.
const CONNECTION_FETCHES_MAX: usize = PEER_PIPELINE_MAX / 2;

/// A small window is divided among fewer fetches, because a response has at least one whole batch.
const FETCH_BYTES_MIN: usize = 32 * 1024;

/// Pause after a call that failed.
const CALL_PAUSE: Duration = Duration::from_millis(50);

/// The replicas that share a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SessionKind {
    InSync,
    /// Replicas that aren't in the ISR. They have a connection of their own, so that no producer waits behind them.
    CatchUp,
    /// Replicas that aren't in the ISR, and whose rate an operator has limited on this broker.
    Throttled,
}

impl SessionKind {
    pub(super) const ALL: [SessionKind; 3] =
        [SessionKind::InSync, SessionKind::CatchUp, SessionKind::Throttled];

    pub(super) fn connection(self) -> PeerLane {
        if self == SessionKind::InSync { PeerLane::Replication } else { PeerLane::CatchUp }
    }

    fn new_window(self) -> Window {
        if self == SessionKind::InSync { Window::for_in_sync() } else { Window::for_catch_up() }
    }
}

/// One of a shard's sessions with a leader. A session asks for more only when its last records are on the disk, so each log
/// directory has sessions of its own. A slow disk then holds back only its own replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lane {
    pub(super) kind: SessionKind,
    pub(super) disk: usize,
}

impl Lane {
    /// Further directories share the sessions of these.
    pub(super) const DISKS_MAX: usize = 16;
    /// The lowest `ReplicaFetch::lane` of replicas that aren't in sync.
    const CATCH_UP: usize = 17;

    pub(super) fn new(kind: SessionKind, dir: usize) -> Self {
        Lane { kind, disk: dir % Self::DISKS_MAX }
    }

    pub(super) fn all(disks: usize) -> impl Iterator<Item = Lane> {
        (0..disks).flat_map(|disk| SessionKind::ALL.map(|kind| Lane { kind, disk }))
    }

    /// The place in `all`.
    pub(super) fn index(self) -> usize {
        self.disk * SessionKind::ALL.len() + self.kind as usize
    }

    /// The value of `ReplicaFetch::lane`.
    pub(super) fn number(self) -> i8 {
        let number = match self.kind {
            SessionKind::InSync => self.disk,
            SessionKind::CatchUp => Self::CATCH_UP + 2 * self.disk,
            SessionKind::Throttled => Self::CATCH_UP + 2 * self.disk + 1,
        };
        i8::try_from(number).expect("there are few disks")
    }

    pub(super) fn of(number: i8) -> Self {
        Self::all(Self::DISKS_MAX)
            .find(|lane| lane.number() == number)
            .expect("this shard has sent the fetch")
    }

    pub(super) fn catches_up(number: i8) -> bool {
        usize::try_from(number).is_ok_and(|number| number >= Self::CATCH_UP)
    }
}

const _: () = assert!(Lane::DISKS_MAX <= Lane::CATCH_UP && 2 * Lane::DISKS_MAX <= CONNECTION_FETCHES_MAX);

/// A partition as the leader knows it.
#[derive(Debug)]
struct Named {
    /// The position from which the leader sends, and the number of the fetch that has named it. `None` if what the leader
    /// sends is of no use any more.
    start: Option<(FetchPosition, u64)>,
    reported: FetchPosition,
}

impl Named {
    /// Whether the leader may go on where it has stopped, for a replica that is now at this position.
    fn continues(&self, now: &FetchPosition) -> bool {
        let is_same = |start: FetchPosition| {
            (start.leader_epoch, start.shared_end) == (now.leader_epoch, now.shared_end)
        };
        self.start.is_some_and(|(start, _)| is_same(start)) && now.offset >= self.reported.offset
    }
}

/// A fetch whose response isn't processed yet.
#[derive(Debug)]
struct Call {
    number: u64,
    /// The part of the window that this fetch and the fetches before it may fill.
    window: usize,
    max_bytes: usize,
    began: Duration,
    /// The response, and when it has arrived.
    result: Option<(Result<ReplicaFetchReply, PeerError>, Duration)>,
}

/// The next fetch of a session.
#[derive(Debug)]
pub(super) struct NextFetch {
    pub(super) session: FetchSession,
    pub(super) positions: Vec<ReplicaPosition>,
    /// 0 if the fetch only names changes.
    pub(super) max_bytes: usize,
}

/// What a response has brought.
#[derive(Debug, Default)]
pub(super) struct Received {
    /// The entries of the response, each with the position at which the replica must be to use it.
    pub(super) data: Vec<(FetchPosition, ReplicaData)>,
    /// Whether the leader has more records. `None` if the response doesn't tell.
    pub(super) has_more: Option<bool>,
    pub(super) error: Option<PeerError>,
    /// The partitions of the session, if it has ended.
    pub(super) released: Vec<TopicPartition>,
}

#[derive(Debug)]
pub(super) struct FollowerSession {
    kind: SessionKind,
    /// The number of disks that have sessions of this kind.
    disks: usize,
    named: PartitionMap<Named>,
    /// What the next fetch names: a position, or `None` for a partition that leaves the session.
    changes: SortedMap<TopicPartition, Option<ReplicaPosition>>,
    /// The number of the last fetch; 0 if the next fetch begins a session.
    last: u64,
    /// Whether a response has shown that the leader keeps the session.
    is_confirmed: bool,
    calls: VecDeque<Call>,
    /// The number of responses whose records aren't durable yet.
    unflushed: usize,
    /// The size of the last response that had records.
    last_bytes: usize,
    /// Whether the leader had more records than fit into the last response.
    is_cut_short: bool,
    /// Set with `is_cut_short`, and cleared by the next fetch for records.
    wants_more: bool,
    window: Window,
    /// Whether the next fetch only measures the round trip. The sessions of a broker that comes back begin together, so the
    /// first records of each would wait behind those of the others, and the windows would take that queue for distance.
    needs_probe: bool,
    paused_until: Option<Duration>,
}

impl FollowerSession {
    pub(super) fn new(kind: SessionKind, disks: usize) -> Self {
        FollowerSession {
            kind,
            disks,
            named: PartitionMap::new(),
            changes: SortedMap::new(),
            last: 0,
            is_confirmed: false,
            calls: VecDeque::new(),
            unflushed: 0,
            last_bytes: 0,
            is_cut_short: false,
            wants_more: false,
            window: kind.new_window(),
            needs_probe: kind == SessionKind::CatchUp,
            paused_until: None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.named.is_empty() && self.changes.is_empty()
    }

    pub(super) fn has(&self, key: TopicPartition) -> bool {
        self.named.contains_key(&key)
    }

    pub(super) fn paused_until(&self) -> Option<Duration> {
        self.paused_until
    }

    /// Discards what the leader sends for a partition, until the partition is named again.
    pub(super) fn interrupt(&mut self, key: TopicPartition) {
        if let Some(named) = self.named.get_mut(&key) {
            named.start = None;
        }
    }

    /// Like `update`, for a replica that has only advanced. Returns false, and changes nothing, for any other replica.
    pub(super) fn report(&mut self, now: ReplicaPosition) -> bool {
        let named = self.named.get(&now.partition).filter(|named| named.continues(&now.position));
        let is_progress = named.is_some_and(|named| {
            named.reported.leader == now.position.leader && named.reported != now.position
        });
        if is_progress {
            self.changes.insert(now.partition, Some(now));
        }
        is_progress
    }

    /// Sets the position of a replica; `None` if this session must not fetch it.
    pub(super) fn update(&mut self, key: TopicPartition, now: Option<ReplicaPosition>) {
        let named = self.named.get(&key);
        let continues = |now: &ReplicaPosition| named.is_some_and(|named| named.continues(&now.position));
        let now = now.filter(|now| now.may_begin || continues(now));
        let is_known = match (named, &now) {
            (Some(named), Some(now)) => continues(now) && named.reported == now.position,
            (named, now) => named.is_none() && now.is_none(),
        };
        if !now.as_ref().is_some_and(continues) {
            self.interrupt(key);
        }
        if is_known {
            self.changes.remove(&key)
        } else {
            self.changes.insert(key, now)
        };
    }

    /// Returns a fetch that must be sent now, with a `number` above all earlier ones. `limits` is `None` while the session
    /// may not ask for records.
    pub(super) fn next_fetch(
        &mut self,
        number: u64,
        limits: Option<WindowLimits>,
        now: Duration,
    ) -> Option<NextFetch> {
        self.paused_until.take_if(|until| *until <= now);
        if self.is_empty() && self.calls.is_empty() && self.last != 0 {
            // The network may be different when the session is needed again.
            *self =
                FollowerSession { unflushed: self.unflushed, ..FollowerSession::new(self.kind, self.disks) };
        }
        // A new session waits for the flushes, which its first fetch then reports.
        if self.is_empty() || self.paused_until.is_some() || self.last == 0 && self.unflushed > 0 {
            return None;
        }
        if std::mem::take(&mut self.needs_probe) {
            let (session, positions) = self.take_changes(number);
            self.calls.push_back(Call { number, window: 0, max_bytes: 0, began: now, result: None });
            return Some(NextFetch { session, positions, max_bytes: 0 });
        }
        if !self.is_confirmed && !self.calls.is_empty() && self.calls.iter().all(|call| call.max_bytes == 0) {
            return None;
        }
        let window = limits.map_or(0, |limits| self.window.bytes(limits));
        let waiting = self.calls.iter().filter(|call| call.max_bytes > 0).count();
        let (fetches, bytes) = self.divide(window);
        let has_room = match self.window.is_near() && !self.is_cut_short {
            // Further records would only wait for the flush here, and one response for them costs less than several.
            true => waiting + self.unflushed == 0,
            // One more response may be on its way to the disk.
            false => waiting < fetches && waiting + self.unflushed <= fetches,
        };
        let max_bytes = if has_room { bytes } else { 0 };
        let has_news = !self.changes.is_empty() && self.last != 0;
        if !has_news && (max_bytes == 0 || waiting > 0 && !self.wants_more) {
            return None;
        }
        let (session, positions) = self.take_changes(number);
        let max_bytes = if self.named.is_empty() { 0 } else { max_bytes };
        self.wants_more &= max_bytes == 0;
        let window = window / fetches * (waiting + 1);
        self.calls.push_back(Call { number, window, max_bytes, began: now, result: None });
        Some(NextFetch { session, positions, max_bytes })
    }

    /// The number of fetches that may wait, and the size limit of each.
    fn divide(&self, window: usize) -> (usize, usize) {
        if !self.is_confirmed {
            return (1, window / 2);
        }
        let bytes = (window / FETCHES_MAX.min(CONNECTION_FETCHES_MAX / self.disks)).max(FETCH_BYTES_MIN);
        ((window / bytes.max(self.last_bytes)).max(1), bytes.min(window))
    }

    fn take_changes(&mut self, number: u64) -> (FetchSession, Vec<ReplicaPosition>) {
        let (mut reports, mut starts, mut forgotten) =
            (Vec::with_capacity(self.changes.len()), Vec::new(), Vec::new());
        for (key, change) in std::mem::take(&mut self.changes) {
            match (change, self.named.get_mut(&key)) {
                (None, _) => forgotten.extend(self.named.remove(&key).map(|_| key)),
                (Some(now), Some(named)) if named.continues(&now.position) => {
                    named.reported = now.position;
                    reports.push(now);
                }
                (Some(now), _) => {
                    self.named
                        .insert(key, Named { start: Some((now.position, number)), reported: now.position });
                    starts.push(now);
                }
            }
        }
        let (previous, continued) = (std::mem::replace(&mut self.last, number), reports.len());
        reports.append(&mut starts);
        (FetchSession { number, previous, continued, forgotten }, reports)
    }

    /// Stores the result of a fetch. It is ignored if the session has ended meanwhile.
    pub(super) fn complete(
        &mut self,
        number: u64,
        result: Result<ReplicaFetchReply, PeerError>,
        now: Duration,
    ) {
        if let Some(call) = self.calls.iter_mut().find(|call| call.number == number) {
            call.result = Some((result, now));
        }
    }

    /// Returns the next response, in the order of the fetches. If it has data, `flushed` must follow.
    pub(super) fn receive(&mut self) -> Option<Received> {
        let call = self.calls.pop_front_if(|call| call.result.is_some())?;
        let (result, arrived) = call.result?;
        let reply = match result {
            Ok(reply) => reply,
            Err(error) => {
                (self.window, self.paused_until) = (self.kind.new_window(), Some(arrived + CALL_PAUSE));
                self.needs_probe = self.kind == SessionKind::CatchUp;
                return Some(Received { error: Some(error), released: self.end(), ..Received::default() });
            }
        };
        let (bytes, has_more) = (reply.bytes(), reply.left_out.is_some());
        let Some(SessionReply { applied, offsets }) = reply.session else {
            return Some(Received { released: self.end(), ..Received::default() });
        };
        if let Some(at_leader) = reply.service_time.filter(|_| call.max_bytes > 0 || !self.is_confirmed) {
            let (transit, is_cut_short) =
                ((arrived - call.began).saturating_sub(at_leader), has_more && bytes > 0);
            self.window.observe(Transfer {
                window: call.window,
                asked: call.max_bytes,
                bytes,
                is_cut_short,
                transit,
            });
        }
        if bytes > 0 {
            (self.last_bytes, self.is_cut_short, self.wants_more) = (bytes, has_more, has_more);
        }
        self.is_confirmed = true;
        let mut received =
            Received { has_more: (call.max_bytes > 0).then_some(has_more), ..Received::default() };
        received.data.reserve(reply.partitions.len());
        for (nth, data) in reply.partitions.into_iter().enumerate() {
            let start = self.named.get(&data.partition).and_then(|named| named.start);
            let Some((start, _)) = start.filter(|(_, number)| *number <= applied) else { continue };
            if !data.error.is_ok() || data.diverging.is_some() {
                // The leader has removed the partition from the session.
                self.interrupt(data.partition);
            }
            let offset = offsets.get(nth).copied().unwrap_or(start.offset);
            received.data.push((FetchPosition { offset, ..start }, data));
        }
        self.unflushed += usize::from(!received.data.is_empty());
        Some(received)
    }

    /// Notes that the data of a response is durable.
    pub(super) fn flushed(&mut self) {
        self.unflushed -= 1;
    }

    fn end(&mut self) -> Vec<TopicPartition> {
        (self.last, self.is_confirmed, self.wants_more) = (0, false, false);
        self.calls.clear();
        std::mem::take(&mut *self.named)
            .into_keys()
            .chain(std::mem::take(&mut self.changes).into_keys())
            .collect()
    }
}
