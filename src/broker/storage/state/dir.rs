//! What every task of a log directory has: the clock, the files, the settings, the signals, and the ways to report.

use super::conf::{DataDir, EngineSetup, StorageConf};
use super::life::Life;
use super::open_logs::OpenLogs;
use super::owner::{Demand, Reporter, StorageEvent};
use crate::files::{Reserve, StorageError};
use crate::journal::Journal;
use crate::log::{LogContents, LogState};
use ringlog_base::notify::Notify;
use ringlog_base::{Now, TopicPartition};
use ringlog_io::{Files, World};
use ringlog_metrics::dirs::{DirShare, LogDir, LogDirs};
use ringlog_metrics::{Gauge, ShardMetrics};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

/// One shard's side of one log directory.
pub(crate) struct Dir {
    pub(crate) world: World,
    pub(crate) conf: StorageConf,
    pub(crate) dirs: Arc<LogDirs>,
    /// The index of this directory in `dirs`.
    pub(crate) index: usize,
    pub(crate) metrics: Arc<ShardMetrics>,
    pub(crate) reserve: Rc<Reserve>,
    pub(crate) reporter: Reporter,
    pub(crate) life: Life,
    pub(crate) signals: Signals,
    /// Private, so that a task has them only if it asks for them.
    journal: Rc<Journal>,
    logs: Rc<OpenLogs>,
}

/// Notifications between tasks.
#[derive(Default)]
pub(crate) struct Signals {
    /// The run has begun, or the logs were opened.
    pub(crate) recovered: Notify,
    /// A second has passed. Periodic tasks share this timer, so that an idle shard wakes only once for all of them.
    pub(crate) ticked: Notify,
    /// It is time to check whether another shard has found the disk hung. `ticked` can't serve, because a hung disk blocks its task.
    pub(crate) dir_checked: Notify,
    /// Batches were appended.
    pub(crate) commit_due: Notify,
    /// Appended bytes are durable, or will never be. Or appends may go on.
    pub(crate) flushed: Rc<Notify>,
    /// The planner may have something new to decide, or has ended a pass.
    pub(crate) plan_due: Notify,
    pub(crate) planned: Notify,
    pub(crate) files_due: Notify,
    pub(crate) zeroing_due: Notify,
    pub(crate) sort_due: Notify,
    pub(crate) copy_due: Notify,
    pub(crate) checkpointed: Notify,
    pub(crate) compaction_due: Notify,
}

impl Dir {
    pub(crate) fn new(setup: EngineSetup, journal: &Rc<Journal>, logs: &Rc<OpenLogs>) -> Rc<Self> {
        let EngineSetup { world, conf, metrics, dir, flushed } = setup;
        let (reporter, life) = Default::default();
        let (signals, journal, logs) =
            (Signals { flushed, ..Signals::default() }, journal.clone(), logs.clone());
        let DataDir { all: dirs, index, reserve, .. } = dir;
        Rc::new(Dir { world, conf, dirs, index, metrics, reserve, reporter, life, signals, journal, logs })
    }

    pub(crate) fn files(&self) -> &Files {
        &self.journal.files
    }

    pub(crate) fn log_dir(&self) -> &LogDir {
        &self.dirs.all()[self.index]
    }

    /// This shard's figures for the directory.
    pub(crate) fn share(&self) -> &DirShare {
        self.log_dir().share(self.conf.shard)
    }

    /// Sets one of this shard's figures for the directory. Returns its sum over all directories.
    pub(crate) fn publish(&self, gauge: fn(&DirShare) -> &Gauge, value: u64) -> usize {
        gauge(self.share()).set(usize::try_from(value).unwrap_or(usize::MAX));
        let sum: u64 = self.dirs.shares_of(self.conf.shard).map(|share| gauge(share).get()).sum();
        usize::try_from(sum).unwrap_or(usize::MAX)
    }

    /// Reports an event. No `RefCell` may be borrowed meanwhile, because the owner may use the engine.
    pub(crate) fn report(&self, event: StorageEvent<'_>) {
        if let Some(owner) = self.reporter.owner() {
            owner.handle(event);
        }
    }

    pub(crate) fn with_contents<T>(
        &self,
        key: TopicPartition,
        look: impl FnOnce(&dyn LogContents) -> T,
    ) -> Option<T> {
        self.reporter.owner()?.contents(key).map(|contents| look(&*contents))
    }

    /// Wakes the task that makes appended batches durable, if there are any.
    pub(crate) fn request_commit(&self) {
        if self.journal.streams.has_unsealed() {
            self.signals.commit_due.notify();
        }
    }

    /// Waits until the planner has looked at the present state.
    pub(crate) async fn plan_now(&self) {
        // A pass that is in progress has looked at an earlier state.
        let wanted = self.life.passes() + 2;
        while self.life.passes() < wanted && !self.life.has_failed() {
            let before = self.life.passes();
            self.signals.plan_due.notify();
            self.signals.planned.until(|| self.life.passes() > before || self.life.has_failed()).await;
        }
    }

    pub(crate) fn name_of(&self, key: TopicPartition) -> String {
        self.reporter.owner().map_or_else(|| key.to_string(), |owner| owner.name_of(key))
    }

    pub(crate) fn path_of(&self, key: TopicPartition) -> PathBuf {
        self.conf.dir.join(key.to_string())
    }

    /// Whether a log line of this kind may be written now. Returns the number of lines that were suppressed before.
    pub(crate) fn may_log(&self, kind: &'static str) -> Option<u64> {
        self.reporter.may_log(kind, self.world.mono())
    }

    pub(crate) async fn recovered(&self) {
        self.signals.recovered.until(|| self.life.is_recovered()).await;
    }

    /// Takes the log directory out of service. After an EIO the kernel reports the next flush as successful although
    /// data is lost, so this process must not acknowledge anything more in this directory.
    pub(crate) fn fail(&self, error: &StorageError) {
        self.go_offline(&error.to_string());
    }

    pub(crate) fn go_offline(&self, error: &str) {
        if self.life.has_failed() {
            return;
        }
        let dir = self.log_dir().path();
        tracing::error!(dir, %error, "the log directory failed; its partitions are offline until the broker restarts");
        self.log_dir().fail(error.to_owned());
        self.life.fail();
        self.journal.backlog.stall();
        self.signals.planned.notify();
        self.signals.flushed.notify();
        self.logs.for_each(&mut |_, log| log.status().set_state(LogState::Offline));
        self.report(StorageEvent::DirFailed);
    }

    /// The time, without an error that a majority of the nodes has shown.
    pub(crate) fn now(&self) -> Now {
        let mono_ms = u64::try_from(self.world.mono().as_millis()).unwrap_or(u64::MAX);
        Now { mono_ms, wall_ms: self.conf.clock.agreed_ms(self.world.wall_ms(), || mono_ms) }
    }

    pub(crate) fn hung(&self) -> StorageError {
        StorageError::Hung(self.log_dir().path().to_owned())
    }

    pub(crate) fn demand(&self, key: TopicPartition) -> Demand {
        self.reporter.owner().map_or(Demand::None, |owner| owner.demand(key))
    }
}
