//! The state that the engine's tasks share.

use super::deadlines::Deadlines;
use super::disk::DiskState;
use super::files::FileOrders;
use super::owner::{LogContents, LogOwner, StoreEvent};
use super::repair::Repairs;
use super::shortage::Shortage;
use super::sorter::Sorting;
use super::table::Table;
use super::{StoreConf, StoreSetup};
use crate::journal::Journal;
use crate::log::{PartitionLog, TailCache};
use crate::status::{Claim, LogState, LogStatus, Work};
use crate::{Reserve, StorageError};
use futures_lite::future::or;
use ringlog_base::TopicPartition;
use ringlog_base::notify::Notify;
use ringlog_io::World;
use ringlog_log::plan::Limits;
use ringlog_metrics::{LogLimiter, ShardMetrics};
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

pub(super) struct Engine {
    pub(super) world: World,
    pub(super) conf: StoreConf,
    pub(super) metrics: Arc<ShardMetrics>,
    pub(super) reserve: Rc<Reserve>,
    pub(super) owner: OnceCell<Weak<dyn LogOwner>>,
    pub(super) table: RefCell<Table>,
    pub(super) journal: Rc<Journal>,
    pub(super) disk: DiskState,
    pub(super) shortage: Shortage,
    pub(super) repairs: Repairs,
    pub(super) deadlines: Deadlines,
    /// What the planner has decided, for the tasks that perform it.
    pub(super) file_orders: FileOrders,
    pub(super) sorting: Sorting,
    pub(super) life: Life,
    pub(super) signals: Signals,
    logged: RefCell<BTreeMap<&'static str, LogLimiter>>,
}

/// How far the engine has got. Each flag is set once, by one place, and is never cleared.
#[derive(Default)]
pub(super) struct Life {
    /// The previous process has stopped cleanly, or else the file system was flushed since it ended.
    pub(super) was_clean: Cell<bool>,
    pub(super) is_synced: Cell<bool>,
    /// The shard's head names this run, so the run may create files.
    pub(super) is_head_written: Cell<bool>,
    /// The start has finished opening the logs.
    pub(super) is_recovered: Cell<bool>,
    /// The broker is stopping. Background work ends, and the files are written at full speed.
    pub(super) is_stopping: Cell<bool>,
    /// No new work on the journal's files begins.
    pub(super) is_closing: Cell<bool>,
    /// The log directory has failed, so nothing is written any more.
    pub(super) has_failed: Cell<bool>,
    /// The work in progress on the journal's files.
    pub(super) work: LogStatus,
}

/// Notifications between tasks.
#[derive(Default)]
pub(super) struct Signals {
    /// The run has begun, or the logs were opened.
    pub(super) recovered: Notify,
    /// Batches were appended.
    pub(super) commit_due: Notify,
    /// Appended bytes are durable, or will never be. Or appends may go on.
    pub(super) flushed: Rc<Notify>,
    /// The planner may have something new to decide, or has done so this many times.
    pub(super) plan_due: Notify,
    pub(super) planned: Notify,
    pub(super) passes: Cell<u64>,
    pub(super) files_due: Notify,
    pub(super) zeroing_due: Notify,
    pub(super) sort_due: Notify,
    pub(super) retention_due: Notify,
    pub(super) checkpoint_due: Notify,
    pub(super) checkpointed: Notify,
    pub(super) compaction_due: Notify,
}

impl Engine {
    pub(super) fn new(StoreSetup { world, conf, metrics, reserve, disk }: StoreSetup) -> Self {
        let cache_bytes = conf.tail_cache_bytes / usize::from(conf.shards);
        let cache = TailCache::new(cache_bytes - Limits::index_bytes(cache_bytes));
        let journal = Journal::new(world.files(), cache, &conf.dir);
        let (shortage, disk) = (Shortage::new(journal.unwritten.clone()), DiskState::new(disk));
        let (owner, table, repairs, deadlines, file_orders, sorting, life, signals, logged) =
            Default::default();
        Engine {
            world,
            conf,
            metrics,
            reserve,
            owner,
            table,
            journal,
            disk,
            shortage,
            repairs,
            deadlines,
            file_orders,
            sorting,
            life,
            signals,
            logged,
        }
    }

    /// The owner of the logs. `None` once the shard is being dropped.
    pub(super) fn owner(&self) -> Option<Rc<dyn LogOwner>> {
        self.owner.get()?.upgrade()
    }

    /// Reports an event. No `RefCell` may be borrowed meanwhile, because the owner may use the engine.
    pub(super) fn report(&self, event: StoreEvent<'_>) {
        if let Some(owner) = self.owner() {
            owner.handle(event);
        }
    }

    pub(super) fn with_contents<T>(
        &self,
        key: TopicPartition,
        look: impl FnOnce(&dyn LogContents) -> T,
    ) -> Option<T> {
        self.owner()?.contents(key).map(|contents| look(&*contents))
    }

    /// Calls a function with a partition's log, unless the log is closed or offline.
    pub(super) fn with_log<T>(
        &self,
        key: TopicPartition,
        act: impl FnOnce(&mut PartitionLog) -> T,
    ) -> Option<T> {
        let mut table = self.table.borrow_mut();
        let stored = table.logs.get_mut(&key).filter(|stored| stored.state() != LogState::Offline)?;
        Some(act(&mut stored.log))
    }

    /// Registers work on the journal's files, or on a log that isn't open. `None` if the journal is being closed, or the
    /// log directory has failed.
    pub(super) fn claim_journal(&self) -> Option<Claim> {
        (!self.life.is_closing.get() && !self.life.has_failed.get()).then(|| self.life.work.claim(Work::Sort))
    }

    /// Records that a restart may find pieces of a partition which no log has any more.
    pub(super) fn note_pieces_of(&self, table: &mut Table, key: TopicPartition) {
        table.removed.insert(key, self.journal.lanes.borrow().iter().map(|lane| lane.tail.end()).collect());
    }

    /// Wakes the task that makes appended batches durable, if there are any.
    pub(super) fn request_commit(&self) {
        if self.journal.has_unsealed() {
            self.signals.commit_due.notify();
        }
    }

    /// Waits until the planner has looked at the present state.
    pub(super) async fn plan_now(&self) {
        // A pass that is in progress has looked at an earlier state.
        let wanted = self.signals.passes.get() + 2;
        while self.signals.passes.get() < wanted && !self.life.has_failed.get() {
            let before = self.signals.passes.get();
            self.signals.plan_due.notify();
            self.signals
                .planned
                .until(|| self.signals.passes.get() > before || self.life.has_failed.get())
                .await;
        }
    }

    pub(super) fn name_of(&self, key: TopicPartition) -> String {
        self.owner().map_or_else(|| key.to_string(), |owner| owner.name_of(key))
    }

    pub(super) fn dir_of(&self, key: TopicPartition) -> PathBuf {
        self.conf.dir.join(key.to_string())
    }

    /// Whether a log line of this kind may be written now. Returns the number of lines that were suppressed before.
    pub(super) fn may_log(&self, kind: &'static str) -> Option<u64> {
        self.logged.borrow_mut().entry(kind).or_default().admit(self.world.mono())
    }

    /// Waits for an event, at most for `timeout`. Returns whether it happened.
    pub(super) async fn within(&self, timeout: Duration, event: impl Future<Output = ()>) -> bool {
        let happened = async {
            event.await;
            true
        };
        let late = async {
            self.world.sleep(timeout).await;
            false
        };
        or(happened, late).await
    }

    pub(super) async fn recovered(&self) {
        self.signals.recovered.until(|| self.life.is_recovered.get()).await;
    }

    pub(super) fn request_checkpoint(&self, key: TopicPartition) {
        self.table.borrow_mut().checkpoints_due.extend([key]);
        self.signals.checkpoint_due.notify();
    }

    /// Schedules the repair of the segment in which a read has found damage.
    pub(super) fn note_damage(&self, key: TopicPartition, error: &StorageError) {
        if self.table.borrow_mut().logs.get_mut(&key).is_some_and(|stored| stored.log.note_damage(error)) {
            self.begin_repair(key, error);
        }
    }

    /// Has the directory of an open log created again, after a file operation has found it missing.
    pub(super) fn note_missing_dir(&self, key: TopicPartition, error: &StorageError) {
        if self.table.borrow().logs.contains_key(&key) && !self.awaits_repair(key) {
            self.begin_repair(key, error);
        }
    }

    /// Reports new damage, and makes the repair of its log due.
    pub(super) fn begin_repair(&self, key: TopicPartition, error: &StorageError) {
        let name = self.name_of(key);
        tracing::error!(partition = %name, %error, "a log is damaged; repairing it");
        self.metrics.count_damage();
        self.repairs.schedule(key);
    }

    /// Whether a log waits for a repair, or is being repaired.
    pub(super) fn awaits_repair(&self, key: TopicPartition) -> bool {
        self.repairs.is_scheduled(key)
            || self.table.borrow().logs.get(&key).is_some_and(|stored| stored.log.status.has(Work::Repair))
    }

    /// Takes the log directory out of service. After an EIO the kernel reports the next flush as successful although
    /// data is lost, so this process must not acknowledge anything more in this directory.
    pub(super) fn fail_log_dir(&self, error: &StorageError) {
        if self.life.has_failed.get() {
            return;
        }
        tracing::error!(%error, "the log directory failed; its partitions are offline until the broker restarts");
        self.life.has_failed.set(true);
        self.journal.unwritten.is_stuck.set(true);
        self.signals.planned.notify();
        self.signals.flushed.notify();
        for stored in self.table.borrow().logs.values() {
            stored.log.status.set_state(LogState::Offline);
        }
        self.report(StoreEvent::DirFailed);
    }
}
