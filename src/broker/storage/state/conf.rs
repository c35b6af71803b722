//! What an engine is given: its settings and its directory.

use super::disk::{COMPACTIONS_MAX, SharedDisk};
use crate::files::Reserve;
use ringlog_base::ShardId;
use ringlog_base::memory::Pool;
use ringlog_base::notify::Notify;
use ringlog_io::{Files, IoError, World};
use ringlog_metrics::ShardMetrics;
use ringlog_metrics::dirs::{LogDir, LogDirs};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The settings of an engine. Sizes of memory and rates hold for all shards together.
#[derive(Clone, Debug)]
pub struct StorageConf {
    /// The directory that has all logs and journals.
    pub dir: PathBuf,
    /// Each shard has an engine, and all use the same directory.
    pub shard: ShardId,
    pub shards: u16,
    /// The previous process has closed its engines cleanly.
    pub was_clean: bool,
    /// The most dead bytes that this shard's journal may keep, as far as sorting can free them.
    pub journal_bytes: u64,
    /// A file of the journal is sorted and freed, at any load, when it has had deleted records for this long.
    pub erase_within: Duration,
    /// Batches are sorted where that pays for their readers, and not only to free or to erase files.
    pub sorts_for_reads: bool,
    /// How long appends may wait for others, so that the writes are larger.
    pub commit_delay: Duration,
    pub tail_cache_bytes: usize,
    /// Maximum appended bytes that may wait to be written (`Backpressure`).
    pub append_bytes: usize,
    pub retention_check_interval: Duration,
    pub clock: Arc<ringlog_base::expiry::ExpiryClock>,
    pub cleaner_backoff: Duration,
    pub cleaner_map_bytes: usize,
    pub cleaner_bytes_per_second: u64,
    /// The scrubber's read rate; 0 turns the scrubber off.
    pub scrub_bytes_per_second: u64,
    /// The pool for large batches that compaction and the scrubber read.
    pub work_memory: Arc<Pool>,
}

impl StorageConf {
    /// One shard's part of `append_bytes`.
    pub(crate) fn shard_append_bytes(&self) -> usize {
        self.append_bytes / usize::from(self.shards)
    }

    /// The memory for the keys of one compaction run.
    pub(crate) fn run_map_bytes(&self) -> usize {
        self.cleaner_map_bytes / usize::from(self.shards).min(COMPACTIONS_MAX)
    }

    /// Settings for an engine that runs alone, in a test or a benchmark.
    #[must_use]
    pub fn standalone(dir: PathBuf) -> Self {
        StorageConf {
            dir,
            shard: ShardId(0),
            shards: 1,
            was_clean: false,
            journal_bytes: u64::MAX,
            erase_within: Duration::from_hours(7 * 24),
            sorts_for_reads: true,
            commit_delay: Duration::ZERO,
            tail_cache_bytes: 64 << 20,
            append_bytes: 32 << 20,
            retention_check_interval: Duration::from_secs(300),
            clock: Arc::default(),
            cleaner_backoff: Duration::from_secs(15),
            cleaner_map_bytes: 1 << 20,
            cleaner_bytes_per_second: u64::MAX,
            scrub_bytes_per_second: 0,
            work_memory: Pool::unlimited(),
        }
    }
}

/// One shard's access to a directory that was usable at the start.
#[derive(Clone)]
pub struct DataDir {
    /// The index in `all`.
    pub index: usize,
    pub all: Arc<LogDirs>,
    pub files: Files,
    /// The directory's path for `files`.
    pub path: PathBuf,
    pub reserve: Rc<Reserve>,
    pub disk: SharedDisk,
    /// The previous process has closed its engines in this directory cleanly.
    pub was_clean: bool,
}

impl DataDir {
    #[must_use]
    pub fn state(&self) -> &LogDir {
        &self.all.all()[self.index]
    }

    /// Takes one of several directories offline, unless the error is a shortage.
    pub fn note_error(&self, error: &IoError) {
        if self.all.are_several() && !error.is_shortage() {
            self.state().fail(error.to_string());
        }
    }
}

/// The dependencies of an engine.
pub(crate) struct EngineSetup {
    pub(crate) world: World,
    pub(crate) conf: StorageConf,
    pub(crate) metrics: Arc<ShardMetrics>,
    pub(crate) dir: DataDir,
    /// `Signals::flushed`, which the engines of a shard share so that a task can wait for all of them.
    pub(crate) flushed: Rc<Notify>,
}
