//! The start and the stop of a shard's engines.

use super::ShardStorage;
use crate::{LogOwner, RepairSource, Replayed, StorageError};
use futures_lite::future::or;
use ringlog_base::ids::owner_shard;
use ringlog_base::{SortedMap, SortedSet, TopicPartition, join_all};
use ringlog_io::{IoError, LocalBoxFuture};
use ringlog_log::dirs::{DirListing, Leftover, resolve};
use std::rc::{Rc, Weak};
use std::time::Duration;

/// What a start has found of a shard's logs.
pub struct FoundLogs {
    pub logs: SortedSet<TopicPartition>,
    /// The moves that were interrupted, each with its target.
    pub moves: Vec<(TopicPartition, usize)>,
    /// See `Resolution::twins`.
    pub twins: SortedMap<TopicPartition, Vec<usize>>,
}

impl ShardStorage {
    pub fn start(&self, owner: &Weak<dyn LogOwner>, copies: &Rc<dyn RepairSource>) {
        self.0.engines.iter().for_each(|engine| engine.start(owner.clone(), copies.clone()));
    }

    /// See `LogStorage::replay_journals`. Each shard gets a value for each directory, or `None` if the directory has failed.
    ///
    /// # Errors
    /// No directory can be used.
    pub fn replay_journals(&self) -> LocalBoxFuture<'_, Result<Vec<Vec<Option<Replayed>>>, StorageError>> {
        Box::pin(async move {
            let outcomes = join_all(self.0.engines.iter().map(|engine| engine.replay_journals())).await;
            if let Some(Err(error)) = outcomes.first().filter(|_| outcomes.iter().all(Result::is_err)) {
                return Err(error.clone());
            }
            let mut shards: Vec<Vec<Option<Replayed>>> = (0..self.0.shards).map(|_| Vec::new()).collect();
            for (engine, outcome) in self.0.engines.iter().zip(outcomes) {
                let mut parts =
                    outcome.inspect_err(|error| engine.fail(error)).unwrap_or_default().into_iter();
                shards.iter_mut().for_each(|shard| shard.push(parts.next()));
            }
            Ok(shards)
        })
    }

    pub fn note_replayed(&self, replayed: Vec<Option<Replayed>>) {
        for (engine, replayed) in self.0.engines.iter().zip(replayed) {
            replayed.into_iter().for_each(|it| engine.note_replayed(it));
        }
    }

    /// Finds this shard's logs, and finishes or undoes the moves that the last process has left.
    ///
    /// # Errors
    /// The only directory can't be listed.
    pub fn find_logs(&self, outdated_dirs: Vec<usize>) -> LocalBoxFuture<'_, Result<FoundLogs, IoError>> {
        Box::pin(async move {
            let (shared, mut listings) = (&self.0, Vec::new());
            let is_own = |key: TopicPartition| owner_shard(key, shared.shards) == shared.shard;
            self.tick();
            for engine in &shared.engines {
                let listing =
                    if engine.has_failed() { Ok(DirListing::default()) } else { engine.listing().await };
                let mut listing = match listing {
                    Err(error) if shared.dirs.are_several() => {
                        engine.fail(&error.into());
                        DirListing::default()
                    }
                    listing => listing?,
                };
                listing.logs.retain(|key| is_own(*key));
                listing.entries.retain(|entry| is_own(entry.key));
                listings.push(DirListing { is_outdated: outdated_dirs.contains(&listings.len()), ..listing });
            }
            let found = resolve(&listings, shared.dirs.may_lack_logs());
            found.homes.iter().for_each(|(key, dir)| shared.homes.set(*key, Some(*dir)));
            for step @ (dir, key, leftover) in resolve(&listings, false).leftovers {
                if !found.leftovers.contains(&step) {
                    shared.homes.add_remnant(key, dir, leftover);
                }
            }
            for (dir, key, leftover) in found.leftovers {
                self.clean_up(dir, key, leftover).await;
            }
            Ok(FoundLogs {
                logs: found.homes.into_keys().collect(),
                moves: found.resumed,
                twins: found.twins,
            })
        })
    }

    /// After an error, the log stays offline unless it is safe in its home, and the next start tries again.
    async fn clean_up(&self, dir: usize, key: TopicPartition, leftover: Leftover) {
        let engine = &self.0.engines[dir];
        if engine.has_failed() || self.is_offline(key) {
            return;
        }
        let outcome: Result<(), StorageError> = match leftover {
            Leftover::Promote(entry) => engine.promote(entry).await.map_err(Into::into),
            Leftover::Remove(entry) => engine.remove_entry(entry).await.map_err(Into::into),
            Leftover::Delete(_) => engine.delete_departed(key).await.map_err(Into::into),
            Leftover::SetAside(_) => engine.set_aside_numbered(key, "stray").await.map(|kept| {
                let partition = engine.name_of(key);
                tracing::warn!(%partition, kept = %kept.display(), "an outdated log of a replica was set aside");
            }),
        };
        outcome.unwrap_or_else(|error| engine.fail(&error));
    }

    /// The logs whose last move can't be finished, because its other directory is missing.
    #[must_use]
    pub fn with_remnants(&self) -> Vec<TopicPartition> {
        self.0.homes.with_remnants()
    }

    /// Gives up such a move. Call this before the log is created anew.
    pub async fn clear_remnants(&self, key: TopicPartition) {
        for (dir, leftover) in self.0.homes.take_remnants(key) {
            self.clean_up(dir, key, leftover).await;
        }
    }

    /// The directory that has had a log which is missing now, and so can tell whether the log had records.
    #[must_use]
    pub fn former_home(&self, key: TopicPartition) -> Option<usize> {
        let traces = |dir: &usize| self.0.engines[*dir].remembers(key);
        self.0.usable().into_iter().max_by_key(traces).filter(|dir| traces(dir) != (false, false))
    }

    pub fn end_recovery(&self) {
        self.working().for_each(|engine| engine.end_recovery());
    }

    pub fn begin_stop(&self) {
        self.0.moves.begin_stop();
        self.0.engines.iter().for_each(|engine| engine.begin_stop());
    }

    /// See `LogStorage::close`. Directories that have failed earlier don't count.
    pub fn close(&self, timeout: Duration) -> LocalBoxFuture<'_, bool> {
        Box::pin(async move {
            let moves = &self.0.moves;
            self.begin_stop();
            if !moves.is_idle() {
                or(moves.until(|| moves.is_idle()), self.0.world.sleep(timeout)).await;
            }
            let is_idle = moves.is_idle();
            let closed = join_all(self.working().map(|engine| engine.close(timeout))).await;
            is_idle && !closed.is_empty() && !closed.contains(&false)
        })
    }
}
