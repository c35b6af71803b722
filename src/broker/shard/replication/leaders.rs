//! What one shard of a follower knows about each broker from which it fetches, and which task fetches each partition.

use super::Replication;
use super::backlog::Backlog;
use super::lanes::FetchLane;
use super::window::{Window, WindowLimits};
use crate::BrokerRuntime;
use crate::log_format::{HumanDuration, PartitionList};
use ringlog_base::notify::Notify;
use ringlog_base::{NodeId, TopicPartition};
use ringlog_io::World;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// Number of catch-up tasks per leader. While one response is in transit, the leader reads the next.
pub(super) const CATCH_UP_TASKS: usize = 2;

/// While partitions catch up, the fetch tasks of quiet partitions are woken only at intervals. Each wake-up costs a
/// fetch of all their partitions, and thousands may get in sync within seconds. So the interval grows with the shard's
/// number of partitions.
const WAKE_INTERVAL_PER_PARTITION: Duration = Duration::from_millis(2);
const WAKE_INTERVAL_MIN: Duration = Duration::from_millis(200);
const WAKE_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// Time without progress after which a follower logs that it is stalled, and the interval between these messages.
const STALL: Duration = Duration::from_secs(10);
const STALL_REPEAT: Duration = Duration::from_secs(60);

/// The smallest catch-up window towards one leader, in bytes: for the whole broker, and for each shard. The smallest
/// window for regular fetches is four times as large.
const BROKER_WINDOW_BYTES_MIN: usize = 128 * 1024;
const WINDOW_BYTES_MIN: usize = 32 * 1024;

/// Regular fetches may have this many bytes in flight, however little memory is configured. Less would slow down a
/// single busy partition.
const LANES_BYTES: usize = 2 * 1024 * 1024;

/// A partition that has a follower here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Followed {
    pub(super) leader: NodeId,
    pub(super) distance: Distance,
}

/// How far a replica is behind its leader, which decides the task that fetches it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Distance {
    /// The replica isn't in sync, and its lag is unknown. Its regular fetch asks only for the leader's high watermark.
    Unknown,
    /// The replica had all committed records when the leader last answered. Its regular fetch task replicates it.
    Near,
    /// The replica lacks committed records, so no producer waits for it. It is in the backlog.
    Behind,
}

/// The state that the tasks which fetch from one broker share.
pub(super) struct Leader {
    pub(super) id: NodeId,
    /// For each regular fetch task, a signal that its partitions have changed.
    lanes: BTreeMap<FetchLane, Notify>,
    pub(super) catch_up_due: [Notify; CATCH_UP_TASKS],
    /// The fetch tasks that will be woken soon.
    changed_lanes: RefCell<BTreeSet<FetchLane>>,
    wake_due: Notify,
    pub(super) backlog: RefCell<Backlog>,
    pub(super) lanes_window: RefCell<Window>,
    pub(super) catch_up_window: RefCell<Window>,
    /// When replicas that are behind last got records, or had to wait for this broker's throttle.
    progress_at: Cell<Duration>,
    /// The last fetch error since the replicas last made progress (`progress_at`).
    problem: RefCell<Option<String>>,
    /// Whether the last regular fetch got no reply.
    pub(super) is_failing: Cell<bool>,
}

impl Leader {
    fn new(id: NodeId, now: Duration) -> Self {
        Leader {
            id,
            lanes: FetchLane::all().map(|lane| (lane, Notify::default())).collect(),
            catch_up_due: Default::default(),
            changed_lanes: RefCell::default(),
            wake_due: Notify::default(),
            backlog: RefCell::default(),
            lanes_window: RefCell::new(Window::for_lanes()),
            catch_up_window: RefCell::new(Window::for_catch_up()),
            progress_at: Cell::new(now),
            problem: RefCell::default(),
            is_failing: Cell::default(),
        }
    }

    pub(super) fn lane(&self, lane: FetchLane) -> &Notify {
        &self.lanes[&lane]
    }

    fn wake_changed_lanes(&self) {
        self.changed_lanes.take().into_iter().for_each(|lane| self.lane(lane).notify());
    }

    pub(super) fn wake_catch_up(&self) {
        self.catch_up_due.iter().for_each(Notify::notify);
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

impl<B: BrokerRuntime> Replication<B> {
    /// Sets the leader of a replica here, and makes the responsible task fetch from it.
    pub(super) fn set_leader(self: &Rc<Self>, key: TopicPartition, leader: Option<NodeId>) {
        let Some(id) = leader else {
            self.followed.borrow_mut().remove(&key);
            return;
        };
        let leader = self.leader(id);
        let distance = match self.distance(&leader, key) {
            _ if self.is_in_sync(key) => Distance::Near,
            Some(Distance::Behind) => return,
            _ => Distance::Unknown,
        };
        self.followed.borrow_mut().insert(key, Followed { leader: id, distance });
        self.wake_lane_of(&leader, key);
    }

    pub(super) fn is_in_sync(&self, key: TopicPartition) -> bool {
        self.node.view().read().partition(key).is_some_and(|entry| entry.isr.contains(&self.node.id()))
    }

    /// How far a replica is behind. `None` if the partition isn't fetched from this leader.
    pub(super) fn distance(&self, leader: &Leader, key: TopicPartition) -> Option<Distance> {
        self.followed.borrow().get(&key).filter(|it| it.leader == leader.id).map(|it| it.distance)
    }

    /// Records how far a replica is behind. Does nothing if the partition's leader has changed meanwhile.
    pub(super) fn set_distance(&self, leader: &Leader, key: TopicPartition, distance: Distance) {
        let mut followed = self.followed.borrow_mut();
        let Some(followed) = followed.get_mut(&key).filter(|it| it.leader == leader.id) else { return };
        followed.distance = distance;
        if distance == Distance::Behind {
            leader.backlog.borrow_mut().add(key);
            leader.wake_catch_up();
        }
    }

    /// Wakes the regular fetch task of a partition, so that it fetches again.
    pub(super) fn wake_lane_of(&self, leader: &Leader, key: TopicPartition) {
        if self.rates.borrow().is_busy(&key) {
            leader.lane(FetchLane::Busy).notify();
        } else {
            leader.changed_lanes.borrow_mut().insert(FetchLane::quiet(key));
        }
        if leader.backlog.borrow().is_empty() {
            leader.wake_changed_lanes();
        } else {
            leader.wake_due.notify();
        }
    }

    /// The limits on the bytes that regular fetches may have in flight. They derive from the memory for appended
    /// records, which all shards and leaders share.
    pub(super) fn lanes_limits(&self) -> WindowLimits {
        let WindowLimits { min, max } = self.limits_among(self.leaders.borrow().len());
        WindowLimits { min: 4 * min, max: max.max(LANES_BYTES) }
    }

    /// The limits on the bytes that catch-up fetches may have in flight. The memory is divided only among leaders with
    /// lagging partitions, so a single such leader can saturate the link. The maximum is halved, because a task may
    /// hold two responses.
    pub(super) fn catch_up_limits(&self) -> WindowLimits {
        let leaders = self.leaders.borrow().values().filter(|it| !it.backlog.borrow().is_empty()).count();
        let WindowLimits { min, max } = self.limits_among(leaders);
        WindowLimits { min, max: max / 2 }
    }

    fn limits_among(&self, leaders: usize) -> WindowLimits {
        let shards = usize::from(self.node.shards());
        let min = (BROKER_WINDOW_BYTES_MIN / shards).max(WINDOW_BYTES_MIN);
        WindowLimits { min, max: self.node.conf().memory.replication_part_bytes / shards / leaders.max(1) }
    }

    /// Returns the state for a leader. The first call for a broker starts the tasks that fetch from it.
    fn leader(self: &Rc<Self>, id: NodeId) -> Rc<Leader> {
        let world = self.node.world();
        let start = || {
            let leader = Rc::new(Leader::new(id, world.mono()));
            FetchLane::all().for_each(|lane| world.spawn(self.clone().fetch_task(leader.clone(), lane)));
            (0..CATCH_UP_TASKS)
                .for_each(|task| world.spawn(self.clone().catch_up_task(leader.clone(), task)));
            world.spawn(self.clone().wake_task(leader.clone()));
            world.spawn(self.clone().stall_task(leader.clone()));
            leader
        };
        self.leaders.borrow_mut().entry(id).or_insert_with(start).clone()
    }

    async fn wake_task(self: Rc<Self>, leader: Rc<Leader>) {
        loop {
            leader.wake_due.notified().await;
            leader.wake_changed_lanes();
            let partitions = u32::try_from(self.followed.borrow().len()).unwrap_or(u32::MAX);
            let interval = WAKE_INTERVAL_PER_PARTITION * partitions;
            self.node.world().sleep(interval.clamp(WAKE_INTERVAL_MIN, WAKE_INTERVAL_MAX)).await;
        }
    }

    /// Logs that replicas wait for records of a leader and get none.
    async fn stall_task(self: Rc<Self>, leader: Rc<Leader>) {
        let world = self.node.world();
        let mut pause = STALL / 4;
        loop {
            world.sleep(pause).await;
            pause = STALL / 4;
            let (now, waiting) = (world.mono(), self.waiting_for(&leader));
            let time = now.saturating_sub(leader.progress_at.get());
            if waiting.count == 0 || self.node.is_draining() {
                leader.note_progress(now);
            } else if time >= STALL {
                let why = leader.problem.borrow().clone();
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
        for (key, followed) in &*self.followed.borrow() {
            if followed.leader == leader.id
                && (followed.distance != Distance::Near || leader.is_failing.get())
                && view.is_active(leader.id)
                && let Some(topic) = view.topic_by_id(key.topic)
            {
                waiting.add(&topic.name, key.partition);
            }
        }
        waiting
    }
}
