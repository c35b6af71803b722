//! What the engine's tasks share, and the steps that concern several owners of state.

use super::checkpoints::DueLogs;
use super::closed_logs::ClosedLogs;
use super::deadlines::Deadlines;
use super::disk::DiskState;
use super::erasure::Erasure;
use super::files::FileOrders;
use super::life::Life;
use super::missing::Waits;
use super::open_logs::OpenLogs;
use super::owner::{LogContents, Reporter, StorageEvent};
use super::repair::Repairs;
use super::shortage::Shortage;
use super::sorter::Sorting;
use super::{StorageConf, StorageSetup};
use crate::cache_shares::CacheShare;
use crate::journal::{Holds, Journal};
use crate::log::TailCache;
use crate::status::{LogState, Work};
use crate::{Reserve, StorageError};
use futures_lite::future::or;
use ringlog_base::TopicPartition;
use ringlog_base::notify::Notify;
use ringlog_io::{Files, World};
use ringlog_log::plan::Limits;
use ringlog_metrics::dirs::{DirShare, LogDir, LogDirs};
use ringlog_metrics::{Gauge, ShardMetrics};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The place of an engine among the engines of its shard.
pub(crate) struct Site {
    pub(crate) files: Files,
    pub(crate) dirs: Arc<LogDirs>,
    pub(crate) index: usize,
    /// `Signals::flushed`, which the engines share so that a task can wait for all of them.
    pub(crate) flushed: Rc<Notify>,
}

/// The dependencies and the owners of state. No field is ever replaced, and each owner changes only through its methods.
pub(super) struct Engine {
    pub(super) world: World,
    pub(super) conf: StorageConf,
    pub(super) dirs: Arc<LogDirs>,
    /// The index of this engine's directory in `dirs`.
    pub(super) index: usize,
    pub(super) metrics: Arc<ShardMetrics>,
    pub(super) reserve: Rc<Reserve>,
    pub(super) reporter: Reporter,
    pub(super) logs: OpenLogs,
    pub(super) closed: ClosedLogs,
    pub(super) checkpoints_due: DueLogs,
    pub(super) retention_requests: DueLogs,
    pub(super) journal: Rc<Journal>,
    pub(super) disk: DiskState,
    pub(super) shortage: Shortage,
    pub(super) repairs: Repairs,
    pub(super) waits: Waits,
    pub(super) deadlines: Deadlines,
    pub(super) erasure: Erasure,
    /// What the planner has decided, for the tasks that perform it.
    pub(super) file_orders: FileOrders,
    pub(super) sorting: Sorting,
    pub(super) life: Life,
    pub(super) signals: Signals,
}

/// Notifications between tasks.
#[derive(Default)]
pub(super) struct Signals {
    /// The run has begun, or the logs were opened.
    pub(super) recovered: Notify,
    /// A second has passed. Periodic tasks share this timer, so that an idle shard wakes only once for all of them.
    pub(super) ticked: Notify,
    /// It is time to check whether another shard has found the disk hung. `ticked` can't serve, because a hung disk blocks its task.
    pub(super) dir_checked: Notify,
    /// Batches were appended.
    pub(super) commit_due: Notify,
    /// Appended bytes are durable, or will never be. Or appends may go on.
    pub(super) flushed: Rc<Notify>,
    /// The planner may have something new to decide, or has ended a pass.
    pub(super) plan_due: Notify,
    pub(super) planned: Notify,
    pub(super) files_due: Notify,
    pub(super) zeroing_due: Notify,
    pub(super) sort_due: Notify,
    pub(super) copy_due: Notify,
    pub(super) retention_due: Notify,
    pub(super) checkpoint_due: Notify,
    pub(super) checkpointed: Notify,
    pub(super) compaction_due: Notify,
}

impl Engine {
    pub(super) fn new(
        Site { files, dirs, index, flushed }: Site,
        StorageSetup { world, conf, metrics, reserve, disk }: StorageSetup,
    ) -> Self {
        let cache_bytes = conf.tail_cache_bytes / usize::from(conf.shards);
        let budget = cache_bytes - Limits::index_bytes(cache_bytes);
        // Sweeps of the journal take their memory from the budget too.
        let own_bytes = budget / 4 + Limits::read_around_bytes(cache_bytes);
        let cache = TailCache::with_share(CacheShare::new(disk.cache.clone(), budget, own_bytes));
        let journal = Journal::new(&world, &files, cache, &conf.dir);
        let (shortage, disk) = (Shortage::new(journal.unwritten.clone()), DiskState::new(disk));
        Engine {
            world,
            conf,
            dirs,
            index,
            metrics,
            reserve,
            reporter: Reporter::default(),
            logs: OpenLogs::default(),
            closed: ClosedLogs::new(journal.clone()),
            checkpoints_due: DueLogs::default(),
            retention_requests: DueLogs::default(),
            journal,
            disk,
            shortage,
            repairs: Repairs::default(),
            waits: Waits::default(),
            deadlines: Deadlines::default(),
            erasure: Erasure::default(),
            file_orders: FileOrders::default(),
            sorting: Sorting::default(),
            life: Life::default(),
            signals: Signals { flushed, ..Signals::default() },
        }
    }

    pub(super) fn files(&self) -> &Files {
        &self.journal.files
    }

    pub(super) fn log_dir(&self) -> &LogDir {
        &self.dirs.all()[self.index]
    }

    /// This shard's figures for the directory.
    pub(super) fn share(&self) -> &DirShare {
        self.log_dir().share(self.conf.shard)
    }

    /// Sets one of this shard's figures for the directory. Returns its sum over all directories.
    pub(super) fn publish(&self, gauge: fn(&DirShare) -> &Gauge, value: u64) -> usize {
        gauge(self.share()).set(usize::try_from(value).unwrap_or(usize::MAX));
        let sum: u64 = self.dirs.shares_of(self.conf.shard).map(|share| gauge(share).get()).sum();
        usize::try_from(sum).unwrap_or(usize::MAX)
    }

    /// Reports an event. No `RefCell` may be borrowed meanwhile, because the owner may use the engine.
    pub(super) fn report(&self, event: StorageEvent<'_>) {
        if let Some(owner) = self.reporter.owner() {
            owner.handle(event);
        }
    }

    pub(super) fn with_contents<T>(
        &self,
        key: TopicPartition,
        look: impl FnOnce(&dyn LogContents) -> T,
    ) -> Option<T> {
        self.reporter.owner()?.contents(key).map(|contents| look(&*contents))
    }

    /// Calls a function with the holds of every log, open or not, except the quiet logs.
    pub(super) fn for_each_holds(&self, visit: &mut dyn FnMut(&Holds)) {
        self.logs.for_each_active(&mut |_, log| visit(log.holds()));
        self.closed.for_each(&mut |log, _| visit(&log.holds()));
    }

    /// Wakes the task that makes appended batches durable, if there are any.
    pub(super) fn request_commit(&self) {
        if self.journal.lanes.has_unsealed() {
            self.signals.commit_due.notify();
        }
    }

    /// Waits until the planner has looked at the present state.
    pub(super) async fn plan_now(&self) {
        // A pass that is in progress has looked at an earlier state.
        let wanted = self.life.passes() + 2;
        while self.life.passes() < wanted && !self.life.has_failed() {
            let before = self.life.passes();
            self.signals.plan_due.notify();
            self.signals.planned.until(|| self.life.passes() > before || self.life.has_failed()).await;
        }
    }

    pub(super) fn name_of(&self, key: TopicPartition) -> String {
        self.reporter.owner().map_or_else(|| key.to_string(), |owner| owner.name_of(key))
    }

    pub(super) fn dir_of(&self, key: TopicPartition) -> PathBuf {
        self.conf.dir.join(key.to_string())
    }

    /// Whether a log line of this kind may be written now. Returns the number of lines that were suppressed before.
    pub(super) fn may_log(&self, kind: &'static str) -> Option<u64> {
        self.reporter.may_log(kind, self.world.mono())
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
        self.signals.recovered.until(|| self.life.is_recovered()).await;
    }

    pub(super) fn request_checkpoint(&self, key: TopicPartition) {
        self.checkpoints_due.extend([key]);
        self.signals.checkpoint_due.notify();
    }

    /// Schedules the repair of the segment in which a read has found damage.
    pub(super) fn note_damage(&self, key: TopicPartition, error: &StorageError) {
        if self.logs.get_mut(key).is_some_and(|mut log| log.note_damage(error)) {
            self.begin_repair(key, error);
        }
    }

    /// Has the directory of an open log created again, after a file operation has found it missing.
    pub(super) fn note_missing_dir(&self, key: TopicPartition, error: &StorageError) {
        if self.logs.get(key).is_some() && !self.awaits_repair(key) {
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
        self.repairs.is_scheduled(key) || self.logs.get(key).is_some_and(|log| log.status().has(Work::Repair))
    }

    /// Takes the log directory out of service. After an EIO the kernel reports the next flush as successful although
    /// data is lost, so this process must not acknowledge anything more in this directory.
    pub(super) fn fail_log_dir(&self, error: &StorageError) {
        self.go_offline(&error.to_string());
    }

    pub(super) fn go_offline(&self, error: &str) {
        if self.life.has_failed() {
            return;
        }
        let dir = self.log_dir().path();
        tracing::error!(dir, %error, "the log directory failed; its partitions are offline until the broker restarts");
        self.log_dir().fail(error.to_owned());
        self.life.fail();
        self.journal.unwritten.stall();
        self.signals.planned.notify();
        self.signals.flushed.notify();
        self.logs.for_each(&mut |_, log| log.status().set_state(LogState::Offline));
        self.report(StorageEvent::DirFailed);
    }
}
