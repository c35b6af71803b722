//! The state that the engine's tasks share. The write path adds its methods in `commit`, `journal`, `write_behind` and
//! `shortage`.

use super::commit::GroupCommits;
use super::dirty::DirtyLogs;
use super::journal::ShardJournal;
use super::owner::{LogContents, LogOwner, StoreEvent};
use super::repair::Repairs;
use super::shortage::Shortage;
use super::write_behind::WriteBehind;
use super::{StoreConf, StoreSetup};
use crate::log::{PartitionLog, TailCache};
use crate::status::{Claim, LogState, Work};
use crate::{Reserve, StorageError};
use futures_lite::future::or;
use ringlog_base::notify::Notify;
use ringlog_base::{Offset, TopicPartition};
use ringlog_io::{Files, World};
use ringlog_log::write_sizes::{DiskMeter, WriteSizes};
use ringlog_metrics::{LogLimiter, ShardMetrics};
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

pub(super) struct Engine<W: World> {
    pub(super) world: W,
    pub(super) conf: StoreConf,
    pub(super) metrics: Arc<ShardMetrics>,
    pub(super) reserve: Rc<Reserve<W>>,
    pub(super) owner: OnceCell<Weak<dyn LogOwner>>,
    pub(super) table: RefCell<Table<W::Files>>,
    pub(super) cache: TailCache,
    pub(super) commits: GroupCommits<W>,
    pub(super) journal: ShardJournal<W::Files>,
    pub(super) shortage: Shortage,
    pub(super) repairs: Repairs,
    pub(super) disk: RefCell<DiskMeter>,
    /// Total and usable bytes of the file system; -1 until they are known.
    pub(super) space: Cell<(i64, i64)>,
    /// Whether the start has finished opening the logs.
    pub(super) is_recovered: Cell<bool>,
    /// Whether the broker is stopping. Background work then ends, and the files are written at full speed.
    pub(super) is_stopping: Cell<bool>,
    pub(super) is_compacting: Cell<bool>,
    pub(super) signals: Signals,
    /// A reusable buffer for the list of end offsets in a `StoreEvent`.
    pub(super) ends: Cell<Vec<(TopicPartition, Offset)>>,
    logged: RefCell<BTreeMap<&'static str, LogLimiter>>,
}

/// Notifications between tasks.
#[derive(Default)]
pub(super) struct Signals {
    pub(super) recovered: Notify,
    /// Batches were appended for the journal, or a deferred journal entry can be written.
    pub(super) journal_due: Notify,
    /// Batches were appended for the segment files, or a deferred flush can begin.
    pub(super) flush_due: Notify,
    /// Journaled batches should be written to the segment files.
    pub(super) write_behind_due: Notify,
    /// Appended bytes are durable, or will never be written.
    pub(super) flushed: Rc<Notify>,
    pub(super) preallocation_due: Notify,
    pub(super) retention_due: Notify,
    pub(super) checkpoint_due: Notify,
    pub(super) checkpointed: Notify,
    pub(super) compaction_due: Notify,
}

/// An open log, and what the background tasks remember about it.
pub(super) struct StoredLog<F: Files> {
    pub(super) log: PartitionLog<F>,
    /// A compaction run has failed. The log isn't compacted again until the broker restarts.
    pub(super) uncompactable: bool,
    /// When the log was first found to differ from its checkpoint, in milliseconds of the monotonic clock.
    pub(super) uncheckpointed_since_ms: Option<u64>,
    /// The exclusive claim of a truncation that has failed. The files may not match the log in memory, so nothing may
    /// write to them until the log is closed.
    pub(super) failed_truncation: Option<Claim>,
}

impl<F: Files> StoredLog<F> {
    pub(super) fn new(log: PartitionLog<F>) -> Self {
        StoredLog { log, uncompactable: false, uncheckpointed_since_ms: None, failed_truncation: None }
    }

    pub(super) fn state(&self) -> LogState {
        self.log.status.state()
    }
}

/// The open logs, and the work that is due for them.
pub(super) struct Table<F: Files> {
    pub(super) logs: BTreeMap<TopicPartition, StoredLog<F>>,
    pub(super) dirty: DirtyLogs,
    pub(super) write_behind: WriteBehind<F>,
    /// The write sizes, which are updated from `Engine::disk` at each tick.
    pub(super) write_sizes: WriteSizes,
    /// Logs that were closed while the journal contained their batches, each with the sequence number of its last
    /// journal entry.
    pub(super) removed: BTreeMap<TopicPartition, u64>,
    /// Logs with appended bytes that couldn't be written because space or file descriptors ran out.
    pub(super) stalled: BTreeSet<TopicPartition>,
    pub(super) checkpoints_due: BTreeSet<TopicPartition>,
    /// Logs that may need preallocated blocks.
    pub(super) preallocations_due: BTreeSet<TopicPartition>,
}

impl<W: World> Engine<W> {
    pub(super) fn new(StoreSetup { world, conf, metrics, reserve }: StoreSetup<W>) -> Self {
        let table = Table {
            logs: BTreeMap::new(),
            dirty: DirtyLogs::default(),
            write_behind: WriteBehind::default(),
            write_sizes: WriteSizes::default(),
            removed: BTreeMap::new(),
            stalled: BTreeSet::new(),
            checkpoints_due: BTreeSet::new(),
            preallocations_due: BTreeSet::new(),
        };
        Engine {
            cache: TailCache::new(conf.tail_cache_bytes / usize::from(conf.shards)),
            world,
            conf,
            metrics,
            reserve,
            owner: OnceCell::new(),
            table: RefCell::new(table),
            commits: GroupCommits::default(),
            journal: ShardJournal::default(),
            shortage: Shortage::default(),
            repairs: Repairs::default(),
            disk: RefCell::default(),
            space: Cell::new((-1, -1)),
            is_recovered: Cell::default(),
            is_stopping: Cell::default(),
            is_compacting: Cell::new(false),
            signals: Signals::default(),
            ends: Cell::default(),
            logged: RefCell::default(),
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

    /// Reports an event with offsets, unless the list is empty. Keeps the list's buffer for the next event.
    pub(super) fn report_ends(
        &self,
        mut ends: Vec<(TopicPartition, Offset)>,
        event: impl FnOnce(&[(TopicPartition, Offset)]) -> StoreEvent<'_>,
    ) {
        if !ends.is_empty() {
            self.report(event(&ends));
        }
        ends.clear();
        self.ends.set(ends);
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
        act: impl FnOnce(&mut PartitionLog<W::Files>) -> T,
    ) -> Option<T> {
        let mut table = self.table.borrow_mut();
        let stored = table.logs.get_mut(&key).filter(|stored| stored.state() != LogState::Offline)?;
        Some(act(&mut stored.log))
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
        self.signals.recovered.until(|| self.is_recovered.get()).await;
    }

    pub(super) fn request_checkpoint(&self, key: TopicPartition) {
        self.table.borrow_mut().checkpoints_due.insert(key);
        self.signals.checkpoint_due.notify();
    }

    /// Schedules the repair of the segment in which a read has found damage.
    pub(super) fn note_damage(&self, key: TopicPartition, error: &StorageError) {
        if self.table.borrow_mut().logs.get_mut(&key).is_some_and(|stored| stored.log.note_damage(error)) {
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
        tracing::error!(%error, "the log directory failed; its partitions are offline until the broker restarts");
        self.journal.note_failure();
        self.signals.flushed.notify();
        for stored in self.table.borrow().logs.values() {
            stored.log.status.set_state(LogState::Offline);
        }
        self.report(StoreEvent::DirFailed);
    }
}
