//! The engine's interface, and its tasks.
//!
//! | file | duty |
//! |---|---|
//! | `owner`, `access`, `open` | the interface: events and questions; appends and reads; opening and removing logs |
//! | `engine`, `table` | the state that the tasks share |
//! | `commit` | group commit, by writes of journal entries |
//! | `journal` | creates, retires and erases the journal's files, and writes its head |
//! | `sorter` | copies batches from the journal to the segment files |
//! | `disk` | the shares of the disk |
//! | `shortage` | what happens when space runs out |
//! | `checkpoints`, `maintenance`, `compaction`, `truncation` | the other work on files |
//! | `scrubber`, `repair` | find and repair damage |

mod access;
mod checkpoints;
mod commit;
mod compaction;
mod disk;
mod engine;
mod journal;
mod maintenance;
mod open;
mod owner;
mod repair;
mod scrubber;
mod shortage;
mod sorter;
mod table;
mod truncation;

pub use access::{AppendRoom, Appender, LogReader, StoreMemory};
pub use disk::SharedDisk;
pub use open::{ClosingLogs, LogOpening, OpenError, OpenRequest, OpenedLog};
pub use owner::{Demand, Fetching, FlushTimes, LogContents, LogOwner, RepairSource, StoreEvent, Truncation};
pub use repair::DamagedLog;

use crate::Reserve;
use crate::status::Work;
use checkpoints::Checkpointer;
use engine::Engine;
use journal::JournalKeeper;
use maintenance::Maintenance;
use ringlog_base::ShardId;
use ringlog_io::World;
use ringlog_metrics::ShardMetrics;
use std::path::PathBuf;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

/// The settings of an engine. Sizes of memory and rates hold for all shards together.
#[derive(Clone, Debug)]
pub struct StoreConf {
    /// The directory that has all logs and journals.
    pub dir: PathBuf,
    /// Each shard has an engine, and all use the same directory.
    pub shard: ShardId,
    pub shards: u16,
    /// The previous process has closed its engines cleanly.
    pub was_clean: bool,
    /// The size up to which this shard's journal may grow.
    pub journal_bytes: u64,
    /// Sorting becomes urgent when deleted records have been in the journal for this long.
    pub erase_within: Duration,
    /// How long appends may wait for others, so that the writes are larger.
    pub commit_delay: Duration,
    pub tail_cache_bytes: usize,
    /// Maximum appended bytes that may wait to be written (`AppendRoom`).
    pub append_bytes: usize,
    /// A disk that makes no progress for this long is considered hung.
    pub hang_timeout: Duration,
    pub retention_check_interval: Duration,
    pub cleaner_backoff: Duration,
    pub cleaner_map_bytes: usize,
    pub cleaner_bytes_per_second: u64,
    /// The scrubber's read rate; 0 turns the scrubber off.
    pub scrub_bytes_per_second: u64,
}

impl StoreConf {
    /// Settings for an engine that runs alone, in a test or a benchmark.
    #[must_use]
    pub fn standalone(dir: PathBuf) -> Self {
        StoreConf {
            dir,
            shard: ShardId(0),
            shards: 1,
            was_clean: false,
            journal_bytes: u64::MAX,
            erase_within: Duration::from_mins(15),
            commit_delay: Duration::ZERO,
            tail_cache_bytes: 64 << 20,
            append_bytes: 32 << 20,
            hang_timeout: Duration::from_secs(30),
            retention_check_interval: Duration::from_secs(300),
            cleaner_backoff: Duration::from_secs(15),
            cleaner_map_bytes: 1 << 20,
            cleaner_bytes_per_second: u64::MAX,
            scrub_bytes_per_second: 0,
        }
    }
}

/// The dependencies of an engine.
pub struct StoreSetup<W: World> {
    pub world: W,
    pub conf: StoreConf,
    pub metrics: Arc<ShardMetrics>,
    pub reserve: Rc<Reserve<W>>,
    /// The same for all engines that use a disk.
    pub disk: SharedDisk,
}

/// The logs of one shard. Its life has these steps: `start`, `note_replayed`, `open` for each log that exists,
/// `end_recovery`, any other operations, `begin_stop` and `close`.
pub struct LogStore<W: World> {
    engine: Rc<Engine<W>>,
}

impl<W: World> LogStore<W> {
    /// Creates an engine. It does nothing before `start`.
    #[must_use]
    pub fn new(setup: StoreSetup<W>) -> Self {
        LogStore { engine: Rc::new(Engine::new(setup)) }
    }

    /// Starts the tasks, which run until the shard ends.
    pub fn start(&self, owner: Weak<dyn LogOwner>, copies: Rc<dyn RepairSource>) {
        let (engine, world) = (&self.engine, &self.engine.world);
        assert!(engine.owner.set(owner).is_ok(), "an engine starts once");
        let maintenance = || Maintenance { engine: engine.clone(), forgotten_below: 0.into() };
        world.spawn(engine.clone().commit_task());
        world.spawn(sorter::Sorter { engine: engine.clone() }.sort_task());
        world.spawn(maintenance().tick_task());
        world.spawn(maintenance().retention_task());
        world.spawn(compaction::Compactor { engine: engine.clone() }.compaction_task());
        world.spawn(engine.clone().shortage_task());
        world.spawn(Checkpointer { engine: engine.clone() }.checkpoint_task());
        world.spawn(repair::repair_task(engine.clone(), copies));
        scrubber::Scrubber::start(engine);
    }

    /// Ends compaction, repairs and scrubbing. Appends go on.
    pub fn begin_stop(&self) {
        self.engine.is_stopping.set(true);
        self.engine.request_commit();
    }

    /// Makes everything durable, writes all checkpoints and closes the journal. A small backlog is sorted first. Returns
    /// false if a step fails or takes longer than `timeout`. Nothing may be appended any more.
    pub async fn close(&self, timeout: Duration) -> bool {
        let engine = &self.engine;
        self.begin_stop();
        let mut statuses = engine.repairs.unopened_statuses();
        statuses.extend(engine.table.borrow().logs.values().map(|stored| stored.log.status.clone()));
        for work in [Work::Compaction, Work::Repair, Work::Truncation] {
            let ended = async {
                for status in &statuses {
                    status.wait_for(work).await;
                }
            };
            engine.within(timeout, ended).await;
        }
        let is_flushed = || engine.journal.tail.borrow().is_empty();
        engine
            .within(timeout, engine.signals.flushed.until(|| is_flushed() || engine.has_failed.get()))
            .await;
        // The journal keeps needing the segments that retention has removed, until their logs have a checkpoint.
        let (flushed, checkpointer) = (is_flushed(), Checkpointer { engine: engine.clone() });
        let mut clean = flushed && checkpointer.checkpoint_all(timeout).await;
        engine.signals.sort_due.notify();
        if clean {
            engine.within(timeout, engine.signals.flushed.until(|| engine.is_last_sort_over())).await;
        }
        let keeper = JournalKeeper { engine: engine.clone() };
        clean &= engine.within(timeout, keeper.stop()).await;
        clean = clean && checkpointer.checkpoint_all(timeout).await && !engine.has_failed.get();
        clean &= engine.table.borrow().logs.values().all(|stored| stored.log.is_checkpointed());
        let close = async {
            if clean && let Err(error) = keeper.close().await {
                tracing::warn!(%error, "the journal can't be closed: the next start reads it");
                clean = false;
            }
        };
        let clean = engine.within(timeout, close).await && clean;
        if !clean {
            tracing::warn!(flushed, "not everything could be written in time: the next start takes longer");
        }
        clean
    }
}
