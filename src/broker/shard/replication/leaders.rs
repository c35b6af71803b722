//! What one shard of a follower knows about each broker from which it fetches.

use super::Replication;
use super::follower_session::{FollowerSession, Lane, SessionKind};
use super::review::Review;
use super::window::WindowLimits;
use ringlog_base::notify::Notify;
use ringlog_base::{NodeId, SortedMap, SortedSet, TopicPartition};
use ringlog_metrics::dirs::DirState;
use ringlog_shard_context::log_format::{HumanDuration, PartitionList};
use std::cell::{Cell, Ref, RefCell, RefMut};
use std::rc::Rc;
use std::time::Duration;

/// Time without progress after which a follower logs that it is stalled, and the interval between these messages.
const STALL: Duration = Duration::from_secs(10);
const STALL_REPEAT: Duration = Duration::from_secs(60);

/// The smallest catch-up window towards one leader, in bytes: for the whole broker, and for each shard. The smallest
/// window for in-sync replicas is four times as large.
const BROKER_WINDOW_BYTES_MIN: usize = 128 * 1024;
const WINDOW_BYTES_MIN: usize = 32 * 1024;

/// In-sync replicas may have this many bytes in flight, however little memory is configured. Less would slow down a
/// single busy partition.
const IN_SYNC_BYTES: usize = 2 * 1024 * 1024;

/// A broker that leads partitions with a follower on this shard.
pub(super) struct Leader {
    id: NodeId,
    followed: RefCell<Followed>,
    /// In the order of `Lane::all`.
    sessions: Vec<RefCell<FollowerSession>>,
    /// Notified when a position may have changed, or a session has something to do.
    changed: Notify,
    /// When replicas that aren't in sync last came closer to it, or had to wait for this broker's throttle.
    progress_at: Cell<Duration>,
    /// The last obstacle since `progress_at`.
    problem: RefCell<Option<String>>,
    /// Whether the last fetch for in-sync replicas got no reply.
    is_failing: Cell<bool>,
}

/// The partitions that are fetched from one leader.
pub(super) struct Followed {
    all: SortedSet<TopicPartition>,
    /// The partitions whose position or session may have changed.
    changed: SortedSet<TopicPartition>,
    /// Partitions that are backing off after an error, each with the time at which fetching resumes.
    paused: SortedMap<TopicPartition, Duration>,
    review: Review,
}

impl Followed {
    pub(super) fn is_fetched(&self, key: TopicPartition) -> bool {
        self.all.contains(&key) && !self.paused.contains_key(&key)
    }

    pub(super) fn has_changed(&self) -> bool {
        !self.changed.is_empty()
    }

    pub(super) fn has_paused(&self) -> bool {
        !self.paused.is_empty()
    }

    /// When `take_changed` will have further partitions.
    pub(super) fn deadline(&self) -> Option<Duration> {
        self.paused.values().copied().chain(self.review.due()).min()
    }
}

impl Leader {
    fn new(id: NodeId, disks: usize, now: Duration) -> Self {
        let (all, changed, paused) = Default::default();
        Leader {
            id,
            followed: RefCell::new(Followed { all, changed, paused, review: Review::new(now) }),
            sessions: Lane::all(disks)
                .map(|lane| RefCell::new(FollowerSession::new(lane.kind, disks)))
                .collect(),
            changed: Notify::default(),
            progress_at: Cell::new(now),
            problem: RefCell::default(),
            is_failing: Cell::default(),
        }
    }

    pub(super) fn id(&self) -> NodeId {
        self.id
    }

    pub(super) fn followed(&self) -> Ref<'_, Followed> {
        self.followed.borrow()
    }

    /// The partitions whose positions must be compared with what the leader knows, and whether a review is among
    /// the reasons.
    pub(super) fn take_changed(&self, now: Duration) -> (Vec<TopicPartition>, bool) {
        let followed = &mut *self.followed.borrow_mut();
        let mut changed = std::mem::take(&mut followed.changed);
        changed.extend(followed.paused.extract_if(.., |_, until| *until <= now).map(|(key, _)| key));
        let reviewed = followed.review.take(now);
        changed.extend(&reviewed);
        (changed.into_iter().collect(), !reviewed.is_empty())
    }

    pub(super) fn set_settled(&self, key: TopicPartition) {
        self.followed.borrow_mut().review.remove(key);
    }

    pub(super) fn set_unsettled(&self, key: TopicPartition) {
        let Followed { all, review, .. } = &mut *self.followed.borrow_mut();
        if !review.unsettled().contains(&key) && all.contains(&key) {
            review.add(key);
        }
    }

    pub(super) fn wake(&self) {
        self.changed.notify();
    }

    pub(super) fn woken(&self) -> impl Future<Output = ()> {
        self.changed.notified()
    }

    pub(super) fn set_failing(&self, is_failing: bool) {
        self.is_failing.set(is_failing);
    }

    pub(super) fn lanes(&self) -> impl Iterator<Item = Lane> {
        Lane::all(self.sessions.len() / SessionKind::ALL.len())
    }

    pub(super) fn session(&self, lane: Lane) -> RefMut<'_, FollowerSession> {
        self.sessions[lane.index()].borrow_mut()
    }

    pub(super) fn note_changed(&self, keys: impl IntoIterator<Item = TopicPartition>) {
        self.followed.borrow_mut().changed.extend(keys);
        self.changed.notify();
    }

    /// Discards what the leader has sent for a partition.
    pub(super) fn interrupt(&self, key: TopicPartition) {
        self.sessions.iter().for_each(|session| session.borrow_mut().interrupt(key));
    }

    /// Fetches an interrupted partition again: at once, or from the given time on.
    pub(super) fn restart(&self, key: TopicPartition, at: Option<Duration>) {
        let mut followed = self.followed.borrow_mut();
        match at {
            Some(at) => followed.paused.insert(key, at),
            None => followed.paused.remove(&key),
        };
        drop(followed);
        self.note_changed([key]);
    }

    pub(super) fn note_progress(&self, at: Duration) {
        self.progress_at.set(self.progress_at.get().max(at));
        self.problem.take();
    }

    pub(super) fn note_problem(&self, problem: String) {
        tracing::debug!(leader = %self.id, problem, "a fetch has brought no progress");
        self.problem.replace(Some(problem));
    }
}

impl Replication {
    /// Sets the leader of a replica here. Records that are on their way stay valid if leader and epoch are the same.
    pub(super) fn set_leader(self: &Rc<Self>, key: TopicPartition, id: Option<NodeId>) {
        for leader in self.leaders.borrow().values().filter(|leader| Some(leader.id) != id) {
            if leader.followed.borrow_mut().all.remove(&key) {
                leader.set_settled(key);
                leader.interrupt(key);
                leader.restart(key, None);
            }
        }
        if let Some(leader) = id.map(|id| self.leader(id)) {
            leader.followed.borrow_mut().all.insert(key);
            leader.note_changed([key]);
        }
    }

    pub(super) fn note_moved(&self, keys: &[TopicPartition]) {
        for leader in self.leaders.borrow().values() {
            let own: Vec<_> =
                keys.iter().copied().filter(|key| leader.followed().all.contains(key)).collect();
            if !own.is_empty() {
                leader.note_changed(own);
            }
        }
    }

    pub(super) fn is_in_sync(&self, key: TopicPartition) -> bool {
        self.node.view().read().partition(key).is_some_and(|entry| entry.isr.contains(&self.node.id()))
    }

    /// The limits on the bytes that a session may have in flight. They derive from the memory for replication, which all
    /// shards and leaders share. The memory for catching up is divided only among the sessions that need it, so that a
    /// single leader can saturate the link.
    pub(super) fn window_limits(&self, kind: SessionKind) -> WindowLimits {
        let (shards, leaders) = (usize::from(self.node.owners()), self.leaders.borrow());
        let min = (BROKER_WINDOW_BYTES_MIN / shards).max(WINDOW_BYTES_MIN);
        let part =
            |sessions: usize| self.node.conf().memory.replication_part_bytes / shards / sessions.max(1);
        if kind == SessionKind::InSync {
            return WindowLimits { min: 4 * min, max: part(leaders.len() * self.disks()).max(IN_SYNC_BYTES) };
        }
        let sessions = leaders.values().flat_map(|leader| leader.lanes().zip(&leader.sessions));
        let busy = sessions.filter(|(lane, it)| lane.kind != SessionKind::InSync && !it.borrow().is_empty());
        WindowLimits { min, max: part(busy.count()) }
    }

    /// The number of disks that have sessions of their own.
    fn disks(&self) -> usize {
        self.node.info().log_dirs.all().len().min(Lane::DISKS_MAX)
    }

    /// Returns the state for a leader. The first call for a broker starts the tasks that fetch from it.
    pub(super) fn leader(self: &Rc<Self>, id: NodeId) -> Rc<Leader> {
        let world = self.node.world();
        let start = || {
            let leader = Rc::new(Leader::new(id, self.disks(), world.mono()));
            world.spawn(self.clone().fetch_task(leader.clone()));
            world.spawn(self.clone().stall_task(leader.clone()));
            leader
        };
        self.leaders.borrow_mut().entry(id).or_insert_with(start).clone()
    }

    /// Logs that replicas wait for a leader and get no closer to being in sync.
    async fn stall_task(self: Rc<Self>, leader: Rc<Leader>) {
        let world = self.node.world();
        let mut pause = STALL / 4;
        loop {
            world.sleep(pause).await;
            pause = STALL / 4;
            let (now, waiting) = (world.mono(), self.waiting_for(&leader));
            let time = now.saturating_sub(leader.progress_at.get());
            if waiting.count() == 0 || self.node.is_draining() {
                leader.note_progress(now);
            } else if time >= STALL {
                let hung = self.node.info().log_dirs.all().iter().find(|dir| dir.state() == DirState::Hung);
                let why = leader.problem.borrow().clone();
                let why = why.or_else(|| hung.map(|dir| format!("the disk with {} hangs", dir.path())));
                let why = why.unwrap_or_else(|| "the leader's disk or the network is slow".to_owned());
                let (id, time, count) = (leader.id, HumanDuration(time), waiting.counted("waits", "wait"));
                if let Some(suppressed) = self.node.may_log("no progress") {
                    tracing::warn!(
                        why,
                        suppressed,
                        "this follower has made no progress with broker {id} for {time}; {count}: {waiting}"
                    );
                }
                pause = STALL_REPEAT;
            }
        }
    }

    /// The partitions that are, or may be, behind this leader. Empty if the leader is out of service, which the active
    /// controller logs.
    fn waiting_for(&self, leader: &Leader) -> PartitionList {
        let (view, mut waiting) = (self.node.view().read(), PartitionList::default());
        let followed = leader.followed();
        // A replica that is out of sync is unsettled.
        let keys = if leader.is_failing.get() { &followed.all } else { followed.review.unsettled() };
        for key in keys {
            if (leader.is_failing.get() || !self.is_in_sync(*key))
                && view.is_active(leader.id)
                && let Some(topic) = view.topic_by_id(key.topic)
            {
                waiting.add(&topic.name, key.partition);
            }
        }
        waiting
    }
}
