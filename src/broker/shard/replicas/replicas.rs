//! The open replicas of this shard. `Replicas::change` sends the effects of a change. The caller of
//! `Partition::step_alone` must handle them itself.

use super::busy_topics::BusyTopics;
use super::effects::PendingEffects;
use super::lease::ShardLease;
use super::partition::Partition;
use super::ticker::Ticker;
use super::totals::Totals;
use ringlog_base::notify::Notify;
use ringlog_base::{
    ErrorCode, LeaderEpoch, NodeId, Offset, PartitionMap, ShardId, SortedSet, TopicPartition,
};
use ringlog_io::TimeSlice;
use ringlog_replica::call::QuietPartition;
use ringlog_replica::{ReplicaEffects, ReplicaEvent};
use ringlog_shard_context::message::ToReplication;
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_context::outbox::Outbox;
use ringlog_storage::{LogReader, LogState, LogWriter};
use ringlog_wire::Str;
use std::cell::{Cell, Ref, RefCell, RefMut};
use std::rc::Rc;

/// Number of replicas whose timers are processed before the task checks whether its time slice is used up.
const REPLICAS_PER_STEP: usize = 128;

pub struct Replicas {
    node: Rc<NodeContext>,
    reader: Rc<dyn LogReader>,
    writer: Rc<dyn LogWriter>,
    busy_topics: Rc<BusyTopics>,
    table: RefCell<Table>,
    ticker: RefCell<Ticker>,
    /// `None` on a lone broker.
    lease: Option<Rc<ShardLease>>,
    /// A buffer for the effects of a state machine, reused for every step.
    step_effects: Cell<ReplicaEffects>,
    /// A high watermark or a follower's log start offset has moved, or a replica has another role.
    changed: Notify,
    /// The replicas that get no role until their logs are cut for a reversal.
    uncut: RefCell<SortedSet<TopicPartition>>,
}

/// The replicas during a change. Only this file can add or remove one.
#[derive(Default)]
pub struct Table(PartitionMap<Partition>);

/// What a partition must be able to do for an operation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    Replica,
    Leader,
    /// The replica must be the leader, and have space to append.
    Room,
}

impl Table {
    pub fn get_mut(&mut self, key: TopicPartition) -> Option<&mut Partition> {
        self.0.get_mut(&key)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Partition> {
        self.0.values_mut()
    }

    /// Feeds an event to a replica's state machine, if the replica is open.
    pub fn step(&mut self, key: TopicPartition, event: ReplicaEvent, pending: &mut PendingEffects) {
        if let Some(partition) = self.get_mut(key) {
            partition.step(event, pending);
        }
    }

    /// Finds the partition of a call.
    ///
    /// # Errors
    /// The partition can't do what the call needs.
    pub fn find(
        &mut self,
        node: &NodeContext,
        key: TopicPartition,
        needs: Needs,
    ) -> Result<&mut Partition, ErrorCode> {
        let partition = self.get_mut(key).ok_or_else(|| missing_partition_error(node, key))?;
        let may_serve = needs == Needs::Replica || partition.replica().is_serving();
        match partition.state() {
            LogState::Offline => Err(ErrorCode::KafkaStorageError),
            _ if !may_serve => Err(ErrorCode::NotLeaderOrFollower),
            LogState::Stalled if needs == Needs::Room => Err(ErrorCode::KafkaStorageError),
            LogState::Stalled | LogState::Online => Ok(partition),
        }
    }
}

/// The error code for a call to a partition that isn't open on this shard.
fn missing_partition_error(node: &NodeContext, key: TopicPartition) -> ErrorCode {
    let view = node.view().read();
    let count = view.topic_by_id(key.topic).map_or(0, |topic| topic.partitions.len());
    let exists = usize::try_from(key.partition.0).is_ok_and(|index| index < count);
    if view.partition(key).is_some_and(|entry| !entry.replicas.contains(&node.id())) {
        return ErrorCode::NotLeaderOrFollower;
    }
    // By now, every partition that could be opened is open.
    let opened = node.view().replicas_applied() == view.applied();
    if exists && opened { ErrorCode::KafkaStorageError } else { ErrorCode::UnknownTopicOrPartition }
}

impl Replicas {
    pub fn new(node: Rc<NodeContext>, reader: Rc<dyn LogReader>, writer: Rc<dyn LogWriter>) -> Rc<Self> {
        let (table, step_effects, changed, uncut) = Default::default();
        Rc::new(Replicas {
            ticker: RefCell::new(Ticker::new(node.clock().clone())),
            lease: node.conf().cluster.has_peers().then(|| ShardLease::new(node.clone())),
            node,
            reader,
            writer,
            busy_topics: Rc::default(),
            table,
            step_effects,
            changed,
            uncut,
        })
    }

    pub fn node(&self) -> &Rc<NodeContext> {
        &self.node
    }

    pub fn busy_topics(&self) -> &Rc<BusyTopics> {
        &self.busy_topics
    }

    /// The seam through which the logs of the replicas are read.
    pub fn reader(&self) -> &dyn LogReader {
        &*self.reader
    }

    /// The seam through which they are written.
    pub fn writer(&self) -> &dyn LogWriter {
        &*self.writer
    }

    pub fn all(&self) -> Ref<'_, PartitionMap<Partition>> {
        Ref::map(self.table.borrow(), |table| &table.0)
    }

    pub fn keys(&self) -> Vec<TopicPartition> {
        self.all().keys().copied().collect()
    }

    pub fn with<T>(&self, key: TopicPartition, look: impl FnOnce(&Partition) -> T) -> Option<T> {
        self.all().get(&key).map(look)
    }

    /// The epoch under which the replica here leads. `None` if it doesn't.
    pub fn leads(&self, key: TopicPartition) -> Option<LeaderEpoch> {
        self.with(key, |it| it.replica().is_leading().then(|| it.replica().log().epoch()))?
    }

    /// From this offset on, each offset of a replica has a record that is neither a marker nor aborted.
    pub fn dense_from(&self, partition: &Partition) -> Offset {
        let (marks, gaps_end) = (self.reader.marks(partition.key()), self.reader.gaps_end(partition.key()));
        partition
            .replica()
            .log()
            .producers()
            .dense_from()
            .max(gaps_end)
            .max(marks.first_dirty)
            .max(marks.lost_end)
    }

    /// A replica, for a change that has no effects to send.
    pub fn get_mut(&self, key: TopicPartition) -> Option<RefMut<'_, Partition>> {
        RefMut::filter_map(self.table.borrow_mut(), |table| table.get_mut(key)).ok()
    }

    /// Changes replicas, and puts the effects of all their steps into the outbox.
    pub fn change<T>(
        &self,
        out: &mut Outbox,
        change: impl FnOnce(&mut Table, &mut PendingEffects) -> T,
    ) -> T {
        let mut pending = PendingEffects::new(self.step_effects.take());
        let result = change(&mut self.table.borrow_mut(), &mut pending);
        if pending.have_replicas_changed() {
            self.note_change();
        }
        self.step_effects.set(pending.send(&self.node, out));
        result
    }

    /// Like `change`, but delivers the effects at once. Message handlers must use their outbox instead.
    pub fn change_in_task<T>(&self, change: impl FnOnce(&mut Table, &mut PendingEffects) -> T) -> T {
        self.node.with_outbox(|out| self.change(out, change))
    }

    /// Wakes the tasks that wait in `until`.
    pub fn note_change(&self) {
        self.changed.notify();
    }

    /// Waits for a condition that depends on high watermarks, followers' log start offsets or roles.
    pub async fn until(&self, condition: impl FnMut() -> bool) {
        self.changed.until(condition).await;
    }

    pub(crate) fn note_uncut(&self, key: TopicPartition) {
        self.uncut.borrow_mut().insert(key);
    }

    pub fn take_uncut(&self) -> Vec<TopicPartition> {
        self.uncut.take().into_iter().collect()
    }

    pub fn insert(&self, mut partition: Partition) {
        self.lease.iter().for_each(|lease| partition.require_lease(lease.clone()));
        let mut ticker = self.ticker.borrow_mut();
        ticker.add(&mut partition);
        let mut table = self.table.borrow_mut();
        if let Some(replaced) = table.get_mut(partition.key()) {
            ticker.remove(replaced);
            partition.succeed(replaced);
        }
        table.0.insert(partition.key(), partition);
    }

    /// Subscribes a shard to the next change of each partition. A partition that has already changed is reported at once.
    pub fn watch(&self, shard: ShardId, partitions: &[QuietPartition], out: &mut Outbox) {
        self.change(out, |table, pending| {
            for quiet in partitions {
                if !table.get_mut(quiet.partition).is_some_and(|it| it.watch(shard, quiet, pending)) {
                    pending.tell_watchers(quiet.partition, vec![shard]);
                }
            }
        });
    }

    /// Removes replicas. Requests that wait for them get an error.
    pub fn remove(&self, keys: &[TopicPartition], out: &mut Outbox) {
        self.change(out, |table, pending| {
            for mut partition in keys.iter().filter_map(|key| table.0.remove(key)) {
                self.ticker.borrow_mut().remove(&mut partition);
                partition.close(pending);
            }
        });
    }

    /// The replicas that have changed since their last tick, or that `Partition::stays_active` has kept.
    pub fn active(&self) -> SortedSet<TopicPartition> {
        self.ticker.borrow().active()
    }

    pub fn totals(&self) -> Ref<'_, Totals> {
        Ref::map(self.ticker.borrow(), Ticker::totals)
    }

    /// The topics whose `Totals::producer_bytes` have changed since the last call.
    pub fn take_changed_topics(&self) -> SortedSet<Str> {
        self.ticker.borrow_mut().take_changed_topics()
    }

    /// Notes that a follower's fetch waits for records, which keeps the follower in sync in all quiet partitions.
    pub fn note_waiting(&self, follower: NodeId) {
        if self.node.view().read().broker(follower).is_some() {
            self.ticker.borrow_mut().note_waiting(follower, self.node.world().wall_ms());
        }
    }

    /// Sends the acknowledgements that have waited for the broker's lease, until the shard ends.
    pub async fn lease_task(self: Rc<Self>) {
        let Some(lease) = &self.lease else { return };
        loop {
            let (keys, slice) = (lease.regained().await, TimeSlice::begin(self.node.world()));
            for key in keys {
                let now_ms = self.node.world().wall_ms();
                self.change_in_task(|table, pending| table.step(key, ReplicaEvent::Tick { now_ms }, pending));
                slice.yield_if_over(self.node.world()).await;
            }
        }
    }

    /// Runs the timers of the active replicas, and updates the totals.
    pub async fn tick(&self) {
        let slice = TimeSlice::begin(self.node.world());
        let count = self.ticker.borrow().begin(&mut self.table.borrow_mut().0, self.node.now());
        for done in (0..count).step_by(REPLICAS_PER_STEP) {
            let (now, step) = (self.node.now(), REPLICAS_PER_STEP.min(count - done));
            let followers = self.change_in_task(|table, pending| {
                self.ticker.borrow_mut().visit(&mut table.0, step, now, pending)
            });
            // A new position that nothing else has announced is therefore only late, and never lost.
            if !followers.is_empty() {
                self.node.with_outbox(|out| out.send_local(ToReplication::Moved(followers)));
            }
            slice.yield_if_over(self.node.world()).await;
        }
    }
}

/// Moves the log start offset up to `target`. Returns false if records below `target` aren't flushed yet: a crash
/// could then leave a log that ends before its start.
pub fn move_log_start(
    replicas: &Replicas,
    partition: &mut Partition,
    target: Offset,
    pending: &mut PendingEffects,
) -> bool {
    let replica = partition.replica();
    let may_move = target <= replica.log().durable().min(replica.log().high_watermark());
    if may_move && target > replica.log().log_start() {
        replicas.writer().set_log_start(partition.key(), target);
        partition.step(ReplicaEvent::LogStart { offset: target }, pending);
    }
    may_move
}
