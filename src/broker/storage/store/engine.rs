//! The state that the engine's tasks share.

use super::commit::Commits;
use super::disk::{SharedDisk, Window};
use super::journal::JournalFiles;
use super::owner::{LogContents, LogOwner, StoreEvent};
use super::repair::Repairs;
use super::shortage::Shortage;
use super::sorter::Sorting;
use super::table::Table;
use super::{StoreConf, StoreSetup};
use crate::journal::{Journal, Replayed, Unwritten};
use crate::log::{PartitionLog, TailCache};
use crate::status::{LogState, Work};
use crate::{Reserve, StorageError};
use futures_lite::future::or;
use ringlog_base::notify::Notify;
use ringlog_base::{Offset, TopicPartition};
use ringlog_io::World;
use ringlog_log::journal::{ENTRY_BYTES_MAX, Placement};
use ringlog_log::scheduler::DiskScheduler;
use ringlog_log::segment::block_floor;
use ringlog_metrics::{LogLimiter, ShardMetrics};
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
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
    pub(super) sizes: Sizes,
    pub(super) journal: Rc<Journal<W::Files>>,
    pub(super) journal_files: JournalFiles<W::Files>,
    /// What the first shard has found out about the log directory at the start.
    pub(super) replayed: RefCell<Arc<Replayed>>,
    pub(super) unwritten: Rc<Unwritten>,
    pub(super) commits: Commits,
    pub(super) sorting: Sorting,
    pub(super) shortage: Shortage,
    pub(super) repairs: Repairs,
    pub(super) disk: RefCell<DiskScheduler>,
    pub(super) shared_disk: SharedDisk,
    pub(super) window: Cell<Window>,
    /// Total and usable bytes of the file system; -1 until they are known.
    pub(super) space: Cell<(i64, i64)>,
    /// Whether the journal is loaded, so that logs can be opened.
    pub(super) is_loaded: Cell<bool>,
    /// The log directory has failed, so nothing is written any more.
    pub(super) has_failed: Cell<bool>,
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
    /// Batches were appended.
    pub(super) commit_due: Notify,
    /// The journal may need a spare file, or may have a file to retire or to index.
    pub(super) files_due: Notify,
    pub(super) erase_due: Notify,
    pub(super) sort_due: Notify,
    pub(super) sorted: Notify,
    /// Appended bytes are durable or sorted, or will never be.
    pub(super) flushed: Rc<Notify>,
    pub(super) retention_due: Notify,
    pub(super) checkpoint_due: Notify,
    pub(super) checkpointed: Notify,
    pub(super) compaction_due: Notify,
}

/// The sizes in a shard's journal, which follow from the settings.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizes {
    /// The size of the largest entry.
    pub(super) entry_bytes: usize,
    /// The size of a file, unless the backlog is large.
    pub(super) file_bytes: u64,
    /// The length of the longest round of sorting.
    pub(super) round_bytes: u64,
    /// Maximum number of extents in the journal's files. It bounds their memory, and the time of a restart.
    pub(super) extents_max: usize,
}

impl Sizes {
    const FILE_BYTES: std::ops::RangeInclusive<u64> = 16 << 10..=32 << 20;
    const ROUND_BYTES_MAX: u64 = 256 << 20;
    const EXTENTS: std::ops::RangeInclusive<usize> = 64 << 10..=8 << 20;

    fn of(conf: &StoreConf) -> Self {
        let file_bytes =
            block_floor(conf.journal_bytes / 4).clamp(*Self::FILE_BYTES.start(), *Self::FILE_BYTES.end());
        // A round and the extents may each take an eighth of the cache's size.
        let memory = conf.tail_cache_bytes / usize::from(conf.shards) / 8;
        Sizes {
            entry_bytes: usize::try_from(file_bytes)
                .map_or(ENTRY_BYTES_MAX, |bytes| bytes.min(ENTRY_BYTES_MAX)),
            file_bytes,
            round_bytes: (memory as u64).min(Self::ROUND_BYTES_MAX),
            extents_max: (memory / Placement::EXTENT_BYTES)
                .clamp(*Self::EXTENTS.start(), *Self::EXTENTS.end()),
        }
    }
}

impl<W: World> Engine<W> {
    pub(super) fn new(StoreSetup { world, mut conf, metrics, reserve, disk }: StoreSetup<W>) -> Self {
        let sizes = Sizes::of(&conf);
        conf.journal_bytes = conf.journal_bytes.max(4 * sizes.file_bytes);
        let cache = TailCache::new(conf.tail_cache_bytes / usize::from(conf.shards));
        let journal = Journal::new(world.files(), cache, &conf.dir, conf.shard.0, sizes.entry_bytes);
        let unwritten = journal.tail.borrow().unwritten.clone();
        Engine {
            world,
            conf,
            metrics,
            reserve,
            owner: OnceCell::new(),
            table: RefCell::default(),
            sizes,
            journal,
            journal_files: JournalFiles::default(),
            replayed: RefCell::default(),
            commits: Commits::default(),
            sorting: Sorting::default(),
            shortage: Shortage::new(unwritten.clone()),
            unwritten,
            repairs: Repairs::default(),
            disk: RefCell::default(),
            shared_disk: disk,
            window: Cell::default(),
            space: Cell::new((-1, -1)),
            is_loaded: Cell::default(),
            has_failed: Cell::default(),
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

    /// Updates what a log needs of the journal, after its segments were sorted or removed.
    pub(super) fn track(&self, key: TopicPartition) {
        let deleted = self.table.borrow_mut().logs.get_mut(&key).and_then(|stored| stored.log.take_deleted());
        self.note_deleted(deleted);
        self.table.borrow_mut().track(key);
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
        self.table.borrow_mut().checkpoints_due.extend([key]);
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
        if self.has_failed.get() {
            return;
        }
        tracing::error!(%error, "the log directory failed; its partitions are offline until the broker restarts");
        self.has_failed.set(true);
        self.unwritten.is_stuck.set(true);
        self.signals.flushed.notify();
        for stored in self.table.borrow().logs.values() {
            stored.log.status.set_state(LogState::Offline);
        }
        self.report(StoreEvent::DirFailed);
    }
}
