//! One share partition on its leader, and what follows each of its changes.

use super::Shares;
use super::room::Room;
use super::status::Notes;
use ringlog_base::memory::{Holder, Ledger, PoolKind, WorkMemory};
use ringlog_base::notify::Notify;
use ringlog_base::{Call, ErrorCode, LeaderEpoch, Now, Offset, TopicPartition};
use ringlog_io::resize_work_memory;
use ringlog_shard_context::log_access::{ShareLog, ShareRead};
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_context::outbox::Outbox;
use ringlog_share::call::{ShareReply, ShareRequest, StateEpoch};
use ringlog_share::{Refusal, SharePartition, ShareSettings, SplitCache, Supply};
use ringlog_wire::Str;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

pub(super) const NOT_LEADER: Refusal = (
    ErrorCode::NotLeaderOrFollower,
    "This broker doesn't lead the partition, or has an outdated state of it.",
);

pub(super) const NO_COORDINATOR: Refusal = (
    ErrorCode::CoordinatorNotAvailable,
    "The group's coordinator hasn't stored the state of the partition in time.",
);

/// Approximate memory of a share partition without records, including its task.
const HOSTED_BYTES: usize = 4096;

pub(super) struct Hosted {
    pub(super) node: Rc<NodeContext>,
    pub(super) log: Rc<dyn ShareLog>,
    pub(super) room: Rc<Room>,
    pub(super) splits: Rc<RefCell<SplitCache>>,
    /// Identifies the share partition in `splits`.
    pub(super) number: u64,
    pub(super) key: TopicPartition,
    pub(super) group: Str,
    pub(super) leader_epoch: LeaderEpoch,
    /// `None` while the state is loaded, and after the end.
    pub(super) machine: RefCell<Option<SharePartition>>,
    /// Why this share partition has ended. The next request loads another.
    error: Cell<Option<Refusal>>,
    /// The generation of the loaded state, and the lowest that isn't known to be outdated.
    pub(super) generation: Cell<StateEpoch>,
    generation_min: Cell<StateEpoch>,
    /// When the coordinator last said that the state exists.
    pub(super) refreshed_at: Cell<Duration>,
    /// The memory of this struct, which is billed to the first user who fetches, and whether one has.
    own_memory: RefCell<(Ledger<Str>, bool)>,
    /// The memory of the unfinished records, which is billed to the group, in a pool that sessions don't need.
    record_memory: RefCell<Ledger<Str>>,
    holder: Holder,
    /// A fetch acquires records. Others would read the same batches.
    pub(super) is_reading: Cell<bool>,
    pub(super) is_scanning: Cell<bool>,
    pub(super) is_sending_letters: Cell<bool>,
    /// The time for which `store_task` sleeps, by the monotonic clock.
    pub(super) alarm_ms: Cell<u64>,
    pub(super) store_due: Notify,
    /// Notified when the state was loaded, a write is durable or has stalled, or the share partition ends.
    pub(super) stored: Notify,
    pub(super) notes: Notes,
}

impl Hosted {
    pub(super) fn new(
        shares: &Shares,
        key: TopicPartition,
        room: Rc<Room>,
        leader_epoch: LeaderEpoch,
    ) -> Rc<Self> {
        let (node, group, holder) = (shares.node.clone(), room.group.clone(), Holder::named(&room.group));
        let [mut own_memory, mut record_memory] =
            [PoolKind::Groups, PoolKind::Queues].map(|it| Ledger::new(node.pool(it).clone()));
        own_memory.set("", HOSTED_BYTES);
        record_memory.bill("", holder);
        Rc::new(Hosted {
            own_memory: RefCell::new((own_memory, false)),
            record_memory: RefCell::new(record_memory),
            holder,
            refreshed_at: Cell::new(node.world().mono()),
            node,
            log: shares.log.clone(),
            room,
            splits: shares.splits.clone(),
            number: shares.opened.get(),
            key,
            group,
            leader_epoch,
            machine: RefCell::default(),
            error: Cell::default(),
            generation: Cell::default(),
            generation_min: Cell::default(),
            is_reading: Cell::default(),
            is_scanning: Cell::default(),
            is_sending_letters: Cell::default(),
            alarm_ms: Cell::default(),
            store_due: Notify::default(),
            stored: Notify::default(),
            notes: Notes::default(),
        })
    }

    pub(super) fn error(&self) -> Option<Refusal> {
        self.error.get()
    }

    pub(super) fn settings(&self) -> ShareSettings {
        let view = self.node.view().read();
        ShareSettings::read(view.group_configs().get(&self.group), &self.node.settings(&view))
    }

    pub(super) fn update_settings(self: &Rc<Self>, out: &mut Outbox) {
        let settings = self.settings();
        if self.look(|it| *it.settings() != settings) == Some(true) {
            // Which batches have records for members depends on the isolation level.
            self.splits.borrow_mut().drop_upto(self.number, Offset::MAX);
            _ = self.change(out, |it, now| it.set_settings(now.mono_ms, settings));
        }
    }

    pub(super) fn bill(&self, user: Holder) {
        let (memory, is_billed) = &mut *self.own_memory.borrow_mut();
        if !std::mem::replace(is_billed, true) {
            memory.bill("", user);
        }
    }

    /// Reads the state machine. `None` while it is loaded, and after the end.
    pub(super) fn look<T>(&self, look: impl FnOnce(&SharePartition) -> T) -> Option<T> {
        self.machine.borrow().as_ref().map(look)
    }

    /// Changes the state machine, after telling it about the log and the time. Then starts what the change has made due.
    ///
    /// # Errors
    /// The share partition has ended, or isn't loaded yet.
    pub(super) fn change<T>(
        self: &Rc<Self>,
        out: &mut Outbox,
        change: impl FnOnce(&mut SharePartition, Now) -> T,
    ) -> Result<T, Refusal> {
        let now = self.prepare(out)?;
        let result = self.machine.borrow_mut().as_mut().map(|machine| change(machine, now));
        self.follow_up(out);
        result.ok_or(NO_COORDINATOR)
    }

    /// Like `change`, from a task.
    pub(super) fn step<T>(
        self: &Rc<Self>,
        change: impl FnOnce(&mut SharePartition, Now) -> T,
    ) -> Result<T, Refusal> {
        self.node.with_outbox(|out| self.change(out, change))
    }

    fn prepare(&self, out: &mut Outbox) -> Result<Now, Refusal> {
        let bounds = self.log.watch(self.key).filter(|(epoch, _)| *epoch == self.leader_epoch);
        if bounds.is_none()
            || self.machine.borrow().is_some() && self.generation.get() < self.generation_min.get()
        {
            self.end(NOT_LEADER, out);
        }
        let now = self.node.now();
        if let (Some(machine), Some((_, bounds))) = (self.machine.borrow_mut().as_mut(), bounds) {
            self.tell_surroundings(machine);
            machine.set_log(bounds);
            machine.tick(now.mono_ms);
        }
        self.error().map_or(Ok(now), Err)
    }

    fn tell_surroundings(&self, machine: &mut SharePartition) {
        let pool_room = self.record_memory.borrow().pool().room_for_new_state(self.holder);
        machine.set_surroundings(pool_room, self.room.look().has_members());
    }

    fn follow_up(self: &Rc<Self>, out: &mut Outbox) {
        let mut machine = self.machine.borrow_mut();
        let Some(machine) = machine.as_mut() else { return };
        self.record_memory.borrow_mut().set("", machine.bytes());
        self.tell_surroundings(machine);
        let supply = match (machine.supply(), self.is_reading.get()) {
            (0, _) => Supply::Empty,
            (_, true) => Supply::Reading,
            (_, false) => Supply::Ready,
        };
        self.room.change(out, |room| room.offer(self.key, supply, machine.take_change()));
        if !machine.is_durable(machine.version())
            || machine.deadline_ms().is_some_and(|at| at < self.alarm_ms.get())
        {
            self.store_due.notify();
        }
        if machine.next_scan().is_some() && !self.is_scanning.replace(true) {
            self.node.world().spawn(self.clone().scan_task());
        }
        if machine.has_dead_records() && !self.is_sending_letters.replace(true) {
            self.node.world().spawn(self.clone().dead_letter_task());
        }
    }

    /// Ends the share partition. What wasn't durable is forgotten, and no client was told otherwise.
    pub(super) fn end(&self, error: Refusal, out: &mut Outbox) {
        if self.error().is_some() {
            return;
        }
        self.error.set(Some(error));
        self.machine.take();
        self.room.change(out, |room| room.close(self.key));
        self.splits.borrow_mut().drop_upto(self.number, Offset::MAX);
        self.record_memory.borrow_mut().remove("");
        self.store_due.notify();
        self.stored.notify();
    }

    /// Notes that the coordinator has the state in this generation, and ends the share partition if its state is older.
    pub(super) fn require(&self, generation: StateEpoch, out: &mut Outbox) {
        self.generation_min.update(|before| before.max(generation));
        self.refreshed_at.set(self.node.world().mono());
        _ = self.prepare(out);
    }

    /// Waits until the state is loaded or the share partition has ended.
    pub(super) async fn loaded(&self) {
        self.stored.until(|| self.error().is_some() || self.machine.borrow().is_some()).await;
    }

    /// Waits until a version is durable, at most until a time of the monotonic clock, or until `gives_up` holds.
    pub(super) async fn durable(
        &self,
        version: i64,
        until: Duration,
        gives_up: fn(&SharePartition) -> bool,
    ) -> Result<(), Refusal> {
        let is_durable = || self.look(|machine| machine.is_durable(version)) == Some(true);
        if !is_durable() {
            let stored = self
                .stored
                .until(|| is_durable() || self.error().is_some() || self.look(gives_up) == Some(true));
            self.node.within(until.saturating_sub(self.node.world().mono()), stored).await;
        }
        if is_durable() { Ok(()) } else { Err(self.error().unwrap_or(NO_COORDINATOR)) }
    }

    /// Reads about `bytes` of the batches that the group may see, from an offset on.
    pub(super) async fn read(
        &self,
        from: Offset,
        bytes: usize,
        first_batch_bytes_max: usize,
    ) -> Result<ShareRead, Refusal> {
        let (upto, read_committed) =
            self.look(|it| (it.visible_end(), it.settings().read_committed)).ok_or(NOT_LEADER)?;
        let read =
            self.log.clone().read(self.key, from..upto, bytes, first_batch_bytes_max, read_committed).await;
        read.map_err(|error| (error, "The records can't be read now."))
    }

    /// Reads batches for the broker's own use. The memory for a large batch lasts as long as the result.
    pub(super) async fn read_for_work(
        &self,
        from: Offset,
        bytes: usize,
    ) -> Result<(ShareRead, WorkMemory), Refusal> {
        let (world, mut memory) = (self.node.world(), self.node.work_memory());
        // A job gets a copy of each batch in one piece.
        let mut batch_bytes = WorkMemory::UNCOUNTED_BYTES_MAX / 2;
        loop {
            let read = self.read(from, bytes, batch_bytes).await?;
            if read.unread_batch_bytes == 0 {
                return Ok((read, memory));
            }
            batch_bytes = read.unread_batch_bytes;
            resize_work_memory(world, &mut memory, 2 * batch_bytes).await;
        }
    }

    /// Calls the leader of a partition, on any broker.
    pub(super) async fn call(&self, partition: TopicPartition, op: ShareRequest) -> ShareReply {
        self.node.call_leaders(vec![Call { partition, op }]).await.remove(0)
    }
}
