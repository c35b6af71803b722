//! A shard's logs in all log directories (`docs/internals/design/disks.md`). Each directory has an engine of its own,
//! which knows nothing of the others.
//!
//! | file | duty |
//! |---|---|
//! | `homes` | which directory has which log |
//! | `start` | finds the logs at a start, and finishes interrupted moves |
//! | `twins` | compares several logs of one partition |
//! | `totals` | the questions and orders that concern all engines |
//! | `moves`, `mover` | the moves in progress, and the task of one move |
//! | `every_dir`, `block_files` | the node's own files, which every directory has |

mod block_files;
mod every_dir;
mod homes;
mod mover;
mod moves;
mod start;
mod totals;
mod twins;

pub use crate::engine::HANG_TIME;
pub use block_files::BlockFlush;
pub use every_dir::{DataDir, EveryDir, GRACE};
pub use moves::FutureLog;
pub use start::FoundLogs;

use crate::engine::Site;
use crate::{ClosingLogs, LogStorage, StorageConf, StorageSetup, Truncation};
use homes::Homes;
use moves::Moves;
use ringlog_base::notify::Notify;
use ringlog_base::{LeaderEpoch, Offset, ShardId, TopicPartition};
use ringlog_io::World;
use ringlog_log::state::PriorState;
use ringlog_metrics::ShardMetrics;
use ringlog_metrics::dirs::LogDirs;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The logs of one shard. The operations on one log that `ShardStorage` lacks are those of its engine (`of`).
pub struct ShardStorage(Rc<Shared>);

struct Shared {
    world: World,
    dirs: Arc<LogDirs>,
    shard: ShardId,
    shards: u16,
    /// By the index of their directories.
    engines: Box<[LogStorage]>,
    homes: Homes,
    moves: Moves,
}

impl Shared {
    #[inline]
    fn of(&self, key: TopicPartition) -> &LogStorage {
        match &*self.engines {
            [only] => only,
            all => &all[self.homes.get(key).unwrap_or(0)],
        }
    }

    fn name_of(&self, key: TopicPartition) -> String {
        self.engines[0].name_of(key)
    }

    /// The indexes of the directories that haven't failed.
    fn usable(&self) -> Vec<usize> {
        (0..self.engines.len()).filter(|dir| !self.engines[*dir].has_failed()).collect()
    }

    fn truncate(&self, key: TopicPartition, (truncation, prior): (Truncation, PriorState)) {
        match truncation {
            Truncation::Restart(at) => self.of(key).restart_after(key, at, prior),
            Truncation::To(_) => self.of(key).truncate(key, truncation),
        }
        self.moves.wake();
    }

    fn end_switch(&self, key: TopicPartition) {
        self.moves.end_switch(key).into_iter().for_each(|deferred| self.truncate(key, deferred));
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
            let site = Site {
                files: dir.files.clone(),
                dirs: all.clone(),
                index: dir.index,
                flushed: flushed.clone(),
            };
            let (world, metrics) = (world.clone(), metrics.clone());
            LogStorage::at(
                site,
                StorageSetup { world, conf, metrics, reserve: dir.reserve.clone(), disk: dir.disk.clone() },
            )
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

    /// The engine that has a log now. A move may change that whenever the caller waits.
    #[must_use]
    #[inline]
    pub fn of(&self, key: TopicPartition) -> &LogStorage {
        self.0.of(key)
    }

    /// The index of a log's directory.
    #[must_use]
    pub fn home(&self, key: TopicPartition) -> Option<usize> {
        self.0.homes.get(key)
    }

    /// Whether a log can't be used before the next start, because a directory has failed.
    #[must_use]
    pub fn is_offline(&self, key: TopicPartition) -> bool {
        self.home(key).is_some_and(|dir| self.0.engines[dir].has_failed()) || self.0.homes.is_abandoned(key)
    }

    /// Chooses the directories for the logs that have none. `wish` has an operator's choice, which beats a later cordon.
    pub fn place(
        &self,
        keys: &[TopicPartition],
        wish: &dyn Fn(TopicPartition) -> Option<usize>,
        is_cordoned: &dyn Fn(&str) -> bool,
    ) {
        let (homes, usable) = (&self.0.homes, self.0.usable());
        for &key in keys.iter().filter(|key| homes.get(**key).is_none()) {
            if let Some(dir) = wish(key).filter(|dir| usable.contains(dir)) {
                homes.set(key, Some(dir));
            }
        }
        homes.place(keys, &usable, is_cordoned);
    }

    /// Begins to move an open log. Naming its present directory cancels a move. Returns false if the target is offline.
    #[must_use]
    pub fn move_log(&self, key: TopicPartition, to: usize) -> bool {
        let is_usable = self.0.usable().contains(&to);
        // A move in its last step may not be stoppable, and then has to go back.
        let target = Some(to).filter(|_| self.home(key) != Some(to) || self.0.moves.is_switching(key));
        if is_usable && self.0.moves.set_target(key, target) {
            self.0.world.spawn(mover::move_task(self.0.clone(), key));
        }
        is_usable
    }

    #[must_use]
    pub fn future_log(&self, key: TopicPartition) -> Option<FutureLog> {
        let (dir, (size_bytes, end)) =
            (self.0.moves.target(key).filter(|dir| self.home(key) != Some(*dir))?, self.0.moves.copied(key));
        Some(FutureLog { dir, size_bytes, offset_lag: (self.of(key).durable_end(key)? - end).max(0) })
    }

    /// Limits the moves of all shards together.
    pub fn set_move_rate(&self, bytes_per_second: Option<u64>) {
        self.0.moves.set_rate(bytes_per_second);
    }

    /// Waits until a log isn't in the last step of a move, in which its files must not change.
    async fn settled(&self, key: TopicPartition) -> &LogStorage {
        self.0.moves.until(|| !self.0.moves.is_switching(key)).await;
        self.of(key)
    }

    /// See `LogStorage::truncate`.
    pub fn truncate(&self, key: TopicPartition, truncation: Truncation) {
        self.0
            .moves
            .defer(key, (truncation, PriorState::default()))
            .into_iter()
            .for_each(|now| self.0.truncate(key, now));
    }

    /// See `LogStorage::restart_after`.
    pub fn restart_after(&self, key: TopicPartition, at: Offset, prior: PriorState) {
        self.0
            .moves
            .defer(key, (Truncation::Restart(at), prior))
            .into_iter()
            .for_each(|now| self.0.truncate(key, now));
    }

    #[must_use]
    pub fn awaits_truncation(&self, key: TopicPartition) -> bool {
        self.0.moves.has_deferred(key) || self.of(key).awaits_truncation(key)
    }

    pub async fn wait_for_truncation(&self, key: TopicPartition) {
        while self.awaits_truncation(key) {
            self.settled(key).await.wait_for_truncation(key).await;
        }
    }

    /// See `LogStorage::note_cut`.
    pub async fn note_cut(&self, key: TopicPartition, epoch: LeaderEpoch) {
        self.settled(key).await.note_cut(key, epoch).await;
    }

    /// See `LogStorage::flush`. Afterwards the log isn't in the last step of a move.
    pub async fn flush(&self, key: TopicPartition) -> bool {
        loop {
            let engine = self.settled(key).await;
            let is_durable = engine.flush(key).await;
            if !self.0.moves.is_switching(key) && std::ptr::eq(engine, self.of(key)) {
                return is_durable;
            }
        }
    }

    /// See `LogStorage::wait_for_durable_start`. The copy of a log has the start offset from before the last step of its move.
    pub async fn wait_for_durable_start(
        &self,
        key: TopicPartition,
        start: Offset,
        timeout: Duration,
    ) -> bool {
        if self.0.moves.is_switching(key) {
            futures_lite::future::or(async { _ = self.settled(key).await }, self.0.world.sleep(timeout))
                .await;
        }
        !self.0.moves.is_switching(key) && self.of(key).wait_for_durable_start(key, start, timeout).await
    }

    /// See `LogStorage::close_logs`. Moves of the logs are cancelled.
    pub fn close_logs(&self, keys: &[TopicPartition]) -> ClosingLogs {
        let close = |&key: &TopicPartition| {
            self.0.moves.set_target(key, None);
            self.of(key).close_logs(&[key])
        };
        ClosingLogs::all(keys.iter().map(close))
    }

    /// The engine of a closed log, once nothing is left of its last move.
    pub async fn of_closed(&self, key: TopicPartition) -> &LogStorage {
        self.0.moves.until(|| !self.0.moves.has_task(key)).await;
        self.of(key)
    }

    /// Deletes the files of a closed log. An offline log keeps its home, so that no second log appears beside it.
    pub async fn delete(&self, key: TopicPartition) {
        let engine = self.of_closed(key).await;
        if !self.is_offline(key) && self.home(key).is_some() {
            engine.delete(key).await;
            self.forget(key);
        }
    }

    /// Forgets the home of a log that was deleted or set aside.
    pub fn forget(&self, key: TopicPartition) {
        if !self.is_offline(key) {
            self.0.homes.set(key, None);
        }
    }
}
