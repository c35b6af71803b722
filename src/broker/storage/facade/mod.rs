//! All that the rest of the broker sees of storage. Each log directory has an `Engine` of its own, which knows nothing
//! of the others (`docs/internals/design/disks.md`).
//!
//! | file | duty |
//! |---|---|
//! | `seams`, `disk_logs` | `LogReader` and `LogWriter`, and how the engines serve them |
//! | `backpressure` | when producers have to wait |
//! | `catalog`, `homes`, `start`, `twins` | which logs exist and where; finds them at a start; compares several logs of one partition |
//! | `health` | damage, missing files, full disks, erasing |
//! | `run`, `open` | one engine: its start and stop; opening and removing its logs |
//! | `moves`, `mover`, `move_steps` | the moves between directories: those in progress; the task of one; its steps |
//! | `every_dir`, `block_files` | the node's own files, which every directory has |

mod backpressure;
mod block_files;
mod catalog;
mod disk_logs;
mod every_dir;
mod health;
mod homes;
mod move_steps;
mod mover;
mod moves;
mod open;
mod run;
mod seams;
mod start;
mod twins;

pub use backpressure::Backpressure;
pub use block_files::BlockFlush;
pub use catalog::Catalog;
pub use every_dir::{EveryDir, GRACE};
pub use health::Health;
pub use moves::FutureLog;
pub use open::{ClosingLogs, LogOpening, OpenError, OpenRequest, OpenedLog};
pub use seams::{LogMarks, LogReader, LogWriter, TimestampLookup};
pub use start::FoundLogs;

use crate::files::StorageError;
use crate::journal::Replayed;
use crate::log::Work;
use crate::state::{DataDir, Engine, EngineSetup, LogOwner, RepairSource, StorageConf, Truncation};
use crate::tasks::{Truncator, start_log_tasks};
use futures_lite::future::or;
use homes::Homes;
use moves::Moves;
use ringlog_base::notify::Notify;
use ringlog_base::{ShardId, TopicId, TopicPartition, join_all};
use ringlog_io::{LocalBoxFuture, World};
use ringlog_log::state::PriorState;
use ringlog_metrics::ShardMetrics;
use ringlog_metrics::dirs::LogDirs;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

/// The memory that one shard's storage uses.
#[derive(Clone, Copy, Debug, Default)]
pub struct StorageMemory {
    /// The cache, and the indexes of the segments.
    pub cache_bytes: usize,
    pub append_bytes: usize,
    /// The memory that is reserved for the keys of a log while the log is compacted.
    pub compaction_bytes: usize,
}

/// The storage of one shard. Its life has these steps: `start`, `note_replayed`, `Catalog::open` for each log that exists,
/// `Catalog::end_recovery`, any other operations, `begin_stop` and `close`.
pub struct ShardStorage(Rc<Shared>);

struct Shared {
    world: World,
    dirs: Arc<LogDirs>,
    shard: ShardId,
    shards: u16,
    /// By the index of their directories.
    engines: Box<[Engine]>,
    homes: Homes,
    moves: Moves,
}

impl Shared {
    /// The engine that has a log now. A move may change that whenever the caller waits.
    #[inline]
    fn of(&self, key: TopicPartition) -> &Engine {
        match &*self.engines {
            [only] => only,
            all => &all[self.homes.get(key).unwrap_or(0)],
        }
    }

    fn name_of(&self, key: TopicPartition) -> String {
        self.engines[0].dir.name_of(key)
    }

    /// The indexes of the directories that haven't failed.
    fn usable(&self) -> Vec<usize> {
        (0..self.engines.len()).filter(|dir| !self.engines[*dir].has_failed()).collect()
    }

    fn end_switch(&self, key: TopicPartition) {
        if let Some(deferred) = self.moves.end_switch(key) {
            self.begin_truncation(key, deferred);
        }
    }

    /// The engines whose directories haven't failed.
    fn working(&self) -> impl Iterator<Item = &Engine> {
        self.engines.iter().filter(|engine| !engine.has_failed())
    }

    fn begin_truncation(&self, key: TopicPartition, (truncation, prior): (Truncation, PriorState)) {
        Truncator::new(self.of(key)).begin(key, truncation, prior);
        self.moves.wake();
    }

    fn awaits_truncation(&self, key: TopicPartition) -> bool {
        self.moves.has_deferred(key) || self.of(key).logs.has_work(key, Work::Truncation)
    }
}

impl ShardStorage {
    /// The memory in `conf` is divided among the directories, and `conf.dir` is relative to each directory.
    #[must_use]
    pub fn new(world: &World, conf: &StorageConf, metrics: &Arc<ShardMetrics>, dirs: &[DataDir]) -> Self {
        let (all, flushed) = (dirs[0].all.clone(), Rc::<Notify>::default());
        let engine = |dir: &DataDir| {
            let conf = StorageConf {
                dir: dir.path.join(&conf.dir),
                was_clean: dir.was_clean,
                tail_cache_bytes: conf.tail_cache_bytes / dirs.len(),
                append_bytes: conf.append_bytes / dirs.len(),
                cleaner_map_bytes: conf.cleaner_map_bytes / dirs.len(),
                ..conf.clone()
            };
            let (world, metrics) = (world.clone(), metrics.clone());
            Engine::new(EngineSetup { world, conf, metrics, dir: dir.clone(), flushed: flushed.clone() })
        };
        ShardStorage(Rc::new(Shared {
            world: world.clone(),
            engines: dirs.iter().map(engine).collect(),
            homes: Homes::new(all.clone(), conf.shard),
            moves: Moves::new(all.clone(), conf.shard),
            dirs: all,
            shard: conf.shard,
            shards: conf.shards,
        }))
    }

    #[must_use]
    pub fn reader(&self) -> Rc<dyn LogReader> {
        self.0.clone()
    }

    #[must_use]
    pub fn writer(&self) -> Rc<dyn LogWriter> {
        self.0.clone()
    }

    #[must_use]
    pub fn catalog(&self) -> Catalog {
        Catalog(self.0.clone())
    }

    #[must_use]
    pub fn health(&self) -> Health {
        Health(self.0.clone())
    }

    #[must_use]
    pub fn backpressure(&self) -> Backpressure {
        let dir = &self.0.engines[0].dir;
        Backpressure {
            backlog: self.0.engines.iter().map(|engine| engine.journal.backlog.clone()).collect(),
            backlog_bytes_max: dir.conf.shard_append_bytes(),
            written: dir.signals.flushed.clone(),
        }
    }

    /// Starts the tasks, which run until the shard ends. Those for the journal's files follow with `note_replayed`.
    pub fn start(&self, owner: &Weak<dyn LogOwner>, copies: &Rc<dyn RepairSource>) {
        for engine in &self.0.engines {
            engine.dir.reporter.connect(owner.clone());
            start_log_tasks(engine, copies.clone());
        }
    }

    /// Reads what earlier runs have left in the journals, and begins a new run. One shard does this for all. Each shard gets
    /// a value for each directory, or `None` if the directory has failed.
    ///
    /// # Errors
    /// No directory can be used.
    pub fn replay_journals(&self) -> LocalBoxFuture<'_, Result<Vec<Vec<Option<Replayed>>>, StorageError>> {
        Box::pin(async move {
            let outcomes = join_all(self.0.engines.iter().map(|engine| engine.replay_journals())).await;
            if outcomes.iter().all(Result::is_err)
                && let Some(Err(error)) = outcomes.first()
            {
                return Err(error.clone());
            }
            let mut shards: Vec<Vec<Option<Replayed>>> = (0..self.0.shards).map(|_| Vec::new()).collect();
            for (engine, outcome) in self.0.engines.iter().zip(outcomes) {
                let mut parts =
                    outcome.inspect_err(|error| engine.dir.fail(error)).unwrap_or_default().into_iter();
                shards.iter_mut().for_each(|shard| shard.push(parts.next()));
            }
            Ok(shards)
        })
    }

    pub fn note_replayed(&self, replayed: Vec<Option<Replayed>>) {
        for (engine, replayed) in self.0.engines.iter().zip(replayed) {
            if let Some(replayed) = replayed {
                engine.note_replayed(replayed);
            }
        }
    }

    pub fn begin_stop(&self) {
        self.0.moves.begin_stop();
        self.0.engines.iter().for_each(|engine| engine.begin_stop());
    }

    /// Makes everything durable, writes all checkpoints and closes the journals. Returns false if a step fails or takes
    /// longer than `timeout`. Nothing may be appended any more. Directories that have failed earlier don't count.
    pub fn close(&self, timeout: Duration) -> LocalBoxFuture<'_, bool> {
        Box::pin(async move {
            let moves = &self.0.moves;
            self.begin_stop();
            if !moves.is_idle() {
                or(moves.until(|| moves.is_idle()), self.0.world.sleep(timeout)).await;
            }
            let is_idle = moves.is_idle();
            let closed = join_all(self.0.working().map(|engine| engine.close(timeout))).await;
            is_idle && !closed.is_empty() && !closed.contains(&false)
        })
    }

    /// Notices the directories that other shards have seen fail, and updates the directories' figures. Call this once a second.
    pub fn tick(&self) {
        self.0.engines.iter().for_each(Engine::tick);
    }

    /// Whether a write has begun for everything that was appended.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.0.engines.iter().all(|it| !it.journal.streams.has_unsealed() || it.journal.backlog.is_stuck())
    }

    #[must_use]
    pub fn memory_use(&self) -> StorageMemory {
        let mut sum = StorageMemory::default();
        for Engine { dir, journal, logs, .. } in &self.0.engines {
            sum.cache_bytes += journal.cache.memory_bytes() + logs.index_bytes();
            sum.append_bytes += journal.backlog.bytes();
            sum.compaction_bytes +=
                if dir.share().compactions.get() > 0 { dir.conf.run_map_bytes() } else { 0 };
        }
        sum
    }

    /// The size of a topic's open logs. The quiet logs aren't visited.
    #[must_use]
    pub fn topic_bytes(&self, topic: TopicId) -> u64 {
        self.0.working().map(|engine| engine.logs.topic_bytes(topic)).sum()
    }

    /// How often a log was visited so far, except by a lookup of an active log. It measures the periodic work.
    #[must_use]
    pub fn log_visits(&self) -> u64 {
        self.0.engines.iter().map(|engine| engine.logs.visits()).sum()
    }
}
