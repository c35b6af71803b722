//! One share partition on its leader, and what follows each of its changes.

use super::background::Background;
use super::site::Site;
use super::split::Splits;
use super::status::Observer;
use futures_lite::future::{BoxedLocal, or};
use ringlog_base::memory::{Holder, Ledger, PoolKind, WorkMemory};
use ringlog_base::notify::Notify;
use ringlog_base::{ErrorCode, Now, Offset};
use ringlog_io::resize_work_memory;
use ringlog_metrics::shares::ShareStatus;
use ringlog_shard_context::log_access::ShareRead;
use ringlog_shard_context::outbox::Outbox;
use ringlog_share::call::{Refresh, ShareReply, StateEpoch, StateWrite};
use ringlog_share::{Refusal, SharePartition, Supply};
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

/// A share partition that nobody uses is dropped if its coordinator hasn't mentioned it for this long.
const UNREFRESHED_MAX: Duration = Duration::from_secs(60);

/// Locks and delays that end within this time of each other end together.
const TIMER_SLACK: Duration = Duration::from_millis(5);

pub(super) struct Hosted {
    site: Rc<Site>,
    splits: Splits,
    background: Rc<Background>,
    observer: Rc<Observer>,
    /// `None` until the state is loaded, and after the end.
    machine: RefCell<Option<SharePartition>>,
    /// Why this share partition has ended. The next request loads another.
    error: Cell<Option<Refusal>>,
    /// The generation of the loaded state, and the lowest that isn't known to be outdated.
    generation: Cell<StateEpoch>,
    generation_min: Cell<StateEpoch>,
    /// When the coordinator last said that the state exists.
    refreshed_at: Cell<Duration>,
    /// The memory of this struct, which is billed to the first user who fetches, and whether one has.
    own_memory: RefCell<(Ledger<Str>, bool)>,
    /// The memory of the unfinished records, which is billed to the group, in a pool that sessions don't need.
    record_memory: RefCell<Ledger<Str>>,
    holder: Holder,
    /// A fetch acquires records. Others would read the same batches.
    is_reading: Cell<bool>,
    /// The time for which `persist_task` sleeps, by the monotonic clock.
    alarm_ms: Cell<u64>,
    persist_due: Notify,
    /// Notified when the state was loaded, a write is durable or has stalled, or the share partition ends.
    stored: Notify,
}

impl Hosted {
    pub(super) fn new(site: Site, splits: Splits) -> Rc<Self> {
        let site = Rc::new(site);
        let (node, holder) = (&site.node, Holder::named(&site.group));
        let [mut own_memory, mut record_memory] =
            [PoolKind::Groups, PoolKind::Queues].map(|it| Ledger::new(node.pool(it).clone()));
        own_memory.set("", HOSTED_BYTES);
        record_memory.bill("", holder);
        Rc::new(Hosted {
            own_memory: RefCell::new((own_memory, false)),
            record_memory: RefCell::new(record_memory),
            holder,
            refreshed_at: Cell::new(node.world().mono()),
            background: Background::new(site.clone()),
            observer: Observer::new(site.clone()),
            site,
            splits,
            machine: RefCell::default(),
            error: Cell::default(),
            generation: Cell::default(),
            generation_min: Cell::default(),
            is_reading: Cell::default(),
            alarm_ms: Cell::default(),
            persist_due: Notify::default(),
            stored: Notify::default(),
        })
    }

    pub(super) fn site(&self) -> &Site {
        &self.site
    }

    pub(super) fn splits(&self) -> &Splits {
        &self.splits
    }

    /// `None` until the state is loaded, and after the end.
    pub(super) fn status(&self) -> Option<ShareStatus> {
        self.observer.status(self, self.background.problems())
    }

    /// Takes in what the coordinator knows, and returns the position.
    pub(super) async fn refresh(self: &Rc<Self>, refresh: &Refresh) -> Result<ShareReply, Refusal> {
        self.site.forget_absent_members();
        self.splits.drop_unused();
        self.step(|it, now| {
            it.forget_unused_keys(now.mono_ms);
            it.forget_revoked(now.mono_ms);
        })?;
        self.background.check_holders(self);
        self.observer.position(self, refresh).await
    }

    pub(super) fn error(&self) -> Option<Refusal> {
        self.error.get()
    }

    pub(super) fn update_settings(self: &Rc<Self>, out: &mut Outbox) {
        let settings = self.site.settings();
        if self.look(|it| *it.settings() != settings) == Some(true) {
            // Which batches have records for members depends on the isolation level.
            self.splits.drop_upto(Offset::MAX);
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
        self.site.node.with_outbox(|out| self.change(out, change))
    }

    fn prepare(&self, out: &mut Outbox) -> Result<Now, Refusal> {
        let bounds = self.site.log.watch(self.site.key).filter(|(epoch, _)| *epoch == self.site.leader_epoch);
        if bounds.is_none()
            || self.machine.borrow().is_some() && self.generation.get() < self.generation_min.get()
        {
            self.end(NOT_LEADER, out);
        }
        let now = self.site.node.agreed_now();
        if let (Some(machine), Some((_, bounds))) = (self.machine.borrow_mut().as_mut(), bounds) {
            self.tell_surroundings(machine);
            machine.set_log(bounds);
            machine.tick(now.mono_ms);
        }
        self.error().map_or(Ok(now), Err)
    }

    fn tell_surroundings(&self, machine: &mut SharePartition) {
        let pool_room = self.record_memory.borrow().pool().room_for_new_state(self.holder);
        machine.set_surroundings(pool_room, self.site.room.look().has_members());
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
        self.site.room.change(out, |room| room.offer(self.site.key, supply, machine.take_change()));
        if !machine.is_durable(machine.version())
            || machine.deadline_ms().is_some_and(|at| at < self.alarm_ms.get())
        {
            self.persist_due.notify();
        }
        self.background.start_due(self, machine);
    }

    /// Ends the share partition. What wasn't durable is forgotten, and no client was told otherwise.
    pub(super) fn end(&self, error: Refusal, out: &mut Outbox) {
        if self.error().is_some() {
            return;
        }
        self.error.set(Some(error));
        self.machine.take();
        self.site.room.change(out, |room| room.close(self.site.key));
        self.splits.close();
        self.record_memory.borrow_mut().remove("");
        self.persist_due.notify();
        self.stored.notify();
    }

    /// Notes that the coordinator has the state in this generation, and ends the share partition if its state is older.
    pub(super) fn require(&self, generation: StateEpoch, out: &mut Outbox) {
        self.generation_min.update(|before| before.max(generation));
        self.refreshed_at.set(self.site.node.world().mono());
        _ = self.prepare(out);
    }

    /// Notes which state is being loaded, so that the share partition ends when the state is replaced.
    pub(super) fn begin_load(&self, generation: StateEpoch) {
        self.generation.set(generation);
    }

    /// Begins to serve the loaded state, unless the share partition has ended meanwhile.
    pub(super) fn end_load(&self, mut machine: SharePartition) -> Result<(), Refusal> {
        self.error().map_or(Ok(()), Err)?;
        machine.set_settings(self.site.node.now().mono_ms, self.site.settings());
        assert!(self.machine.replace(Some(machine)).is_none(), "a share partition is loaded once");
        self.stored.notify();
        Ok(())
    }

    /// Returns all changes since the last write, if there are any.
    pub(super) fn begin_write(self: &Rc<Self>) -> Result<Option<StateWrite>, Refusal> {
        let write = self.step(|machine, now| machine.begin_write(now))?;
        Ok(write.inspect(|write| self.splits.drop_upto(write.start)))
    }

    pub(super) fn end_write(self: &Rc<Self>) -> Result<(), Refusal> {
        self.step(|machine, now| machine.end_write(now.mono_ms))?;
        self.stored.notify();
        Ok(())
    }

    pub(super) fn stall_write(self: &Rc<Self>) {
        _ = self.step(|machine, _| machine.stall_write());
        self.stored.notify();
    }

    pub(super) async fn write_or_timer_due(&self) {
        let now_ms = self.site.node.now().mono_ms;
        let wait = self.look(SharePartition::deadline_ms).flatten().map(|at| at.saturating_sub(now_ms));
        let wait = wait.map_or(UNREFRESHED_MAX, Duration::from_millis).clamp(TIMER_SLACK, UNREFRESHED_MAX);
        self.alarm_ms.set(now_ms + wait.as_millis() as u64 - TIMER_SLACK.as_millis() as u64);
        or(self.persist_due.notified(), self.site.node.world().sleep(wait)).await;
    }

    pub(super) fn is_forgotten(&self) -> bool {
        if self.site.node.world().mono() <= self.refreshed_at.get() + UNREFRESHED_MAX {
            return false;
        }
        self.site.forget_absent_members();
        !self.site.room.look().has_members() && self.look(SharePartition::has_locks) != Some(true)
    }

    pub(super) fn is_reading(&self) -> bool {
        self.is_reading.get()
    }

    pub(super) fn begin_reading(&self) {
        self.is_reading.set(true);
    }

    /// Lets the next fetch read. With a download, fetches pass the partition until its records have come from the object
    /// store.
    pub(super) fn end_reading(self: &Rc<Self>, download: Option<BoxedLocal<()>>) -> Result<(), Refusal> {
        self.is_reading.set(download.is_some());
        if let Some(download) = download {
            let this = self.clone();
            self.site.node.world().spawn(async move {
                download.await;
                this.is_reading.set(false);
                _ = this.step(|_, _| ());
            });
        }
        self.step(|_, _| ())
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
            self.site.node.within(until.saturating_sub(self.site.node.world().mono()), stored).await;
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
        let read = self
            .site
            .log
            .clone()
            .read(self.site.key, from..upto, bytes, first_batch_bytes_max, read_committed)
            .await;
        read.map_err(|error| (error, "The records can't be read now."))
    }

    /// Reads batches for the broker's own use. The memory for a large batch lasts as long as the result.
    pub(super) async fn read_for_work(
        &self,
        from: Offset,
        bytes: usize,
    ) -> Result<(ShareRead, WorkMemory), Refusal> {
        let (world, mut memory) = (self.site.node.world(), self.site.node.work_memory());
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
}
