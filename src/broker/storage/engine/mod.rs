//! The engine's interface, and its tasks.
//!
//! | file | duty |
//! |---|---|
//! | `owner`, `access`, `open`, `run` | the interface: events and questions; appends and reads; opening and removing logs; the start and the stop |
//! | `shared` | what the tasks share |
//! | `open_logs`, `closed_logs`, `life` | the logs, and the stage that the engine has reached |
//! | `commit` | group commit, by writes of journal entries |
//! | `planning` | asks the planners of `ringlog_log::plan` what is written, copied, freed or erased next |
//! | `files`, `inherited`, `head`, `deadlines` | the journal's files: those of this run, those of earlier runs, and the small ones |
//! | `sorter`, `closed` | copy batches from the journal to the segment files, for open logs and for others |
//! | `disk` | the shares of the disk |
//! | `shortage` | what happens when space runs out |
//! | `checkpoints`, `maintenance`, `compaction`, `compaction_pace`, `truncation` | the other work on files |
//! | `scrubber`, `repair`, `reindex`, `missing` | find and repair damage, and wait for missing or unreadable files |
//! | `hang`, `moves` | with several directories: a disk that hangs, and this engine's steps in a move |
//! | `erasure` | erases deleted records at once, on request |

mod access;
mod checkpoints;
mod closed;
mod closed_logs;
mod commit;
mod compaction;
mod compaction_pace;
mod deadlines;
mod disk;
mod erasure;
mod files;
mod hang;
mod head;
mod inherited;
mod life;
mod maintenance;
mod missing;
mod moves;
mod open;
mod open_logs;
mod owner;
mod planning;
mod reindex;
mod repair;
mod run;
mod scrubber;
mod shared;
mod shortage;
mod sorter;
mod truncation;

pub use access::{AppendRoom, Appender, LogReader, StorageMemory};
pub use closed_logs::DAMAGED_EXTENSION;
pub use disk::SharedDisk;
pub use erasure::EraseProgress;
pub use missing::MissingFiles;
pub use open::{ClosingLogs, LogOpening, OpenError, OpenRequest, OpenedLog};
pub use owner::{
    Demand, Fetching, FlushTimes, LogContents, LogOwner, RepairSource, StorageEvent, Truncation,
};
pub use repair::DamagedLog;

use crate::Reserve;
pub use hang::HANG_TIME;
pub(crate) use moves::Arrival;
use ringlog_base::ShardId;
use ringlog_base::memory::Pool;
use ringlog_io::World;
use ringlog_metrics::ShardMetrics;
use ringlog_metrics::dirs::{Absence, LogDirs};
use shared::Engine;
pub(crate) use shared::Site;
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
    /// Maximum appended bytes that may wait to be written (`AppendRoom`).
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
    fn shard_append_bytes(&self) -> usize {
        self.append_bytes / usize::from(self.shards)
    }

    /// The memory for the keys of one compaction run.
    fn run_map_bytes(&self) -> usize {
        self.cleaner_map_bytes / usize::from(self.shards).min(disk::COMPACTIONS_MAX)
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

/// The dependencies of an engine.
pub struct StorageSetup {
    pub world: World,
    pub conf: StorageConf,
    pub metrics: Arc<ShardMetrics>,
    pub reserve: Rc<Reserve>,
    /// The same for all engines that use a disk.
    pub disk: SharedDisk,
}

/// The logs of one shard in one directory. Its life has these steps: `start`, `note_replayed`, `open` for each log that exists,
/// `end_recovery`, any other operations, `begin_stop` and `close`.
pub struct LogStorage {
    engine: Rc<Engine>,
}

impl LogStorage {
    /// Creates an engine for a node's only directory. It does nothing before `start`.
    #[must_use]
    pub fn new(setup: StorageSetup) -> Self {
        let dirs = LogDirs::new(&[setup.conf.dir.display().to_string()], setup.conf.shards, Absence::None);
        let site = Site { files: setup.world.files().clone(), dirs, index: 0, flushed: Rc::default() };
        Self::at(site, setup)
    }

    pub(crate) fn at(site: Site, setup: StorageSetup) -> Self {
        LogStorage { engine: Rc::new(Engine::new(site, setup)) }
    }
}
