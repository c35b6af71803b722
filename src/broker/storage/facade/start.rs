//! Finds the logs at a start, and finishes or undoes the moves that the last process has left.

use super::catalog::Catalog;
use super::move_steps::{MoveFolder, MoveSource};
use crate::files::StorageError;
use crate::state::Engine;
use ringlog_base::ids::owner_shard;
use ringlog_base::{SortedMap, SortedSet, TopicPartition};
use ringlog_io::{IoError, LocalBoxFuture};
use ringlog_log::dirs::{DirListing, Leftover, resolve};

/// What a start has found of a shard's logs.
pub struct FoundLogs {
    pub logs: SortedSet<TopicPartition>,
    /// The moves that were interrupted, each with its target.
    pub moves: Vec<(TopicPartition, usize)>,
    /// See `Resolution::twins`.
    pub twins: SortedMap<TopicPartition, Vec<usize>>,
}

impl Catalog {
    /// Finds this shard's logs, and finishes or undoes the moves that the last process has left.
    ///
    /// # Errors
    /// The only directory can't be listed.
    pub fn find_logs(&self, outdated_dirs: Vec<usize>) -> LocalBoxFuture<'_, Result<FoundLogs, IoError>> {
        Box::pin(async move {
            let (shared, mut listings) = (&self.0, Vec::new());
            let is_own = |key: TopicPartition| owner_shard(key, shared.shards) == shared.shard;
            shared.engines.iter().for_each(Engine::tick);
            for engine in &shared.engines {
                let listing = if engine.has_failed() {
                    Ok(DirListing::default())
                } else {
                    MoveFolder(&engine.dir).listing().await
                };
                let mut listing = match listing {
                    Err(error) if shared.dirs.are_several() => {
                        engine.dir.fail(&error.into());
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
            Leftover::Promote(entry) => MoveFolder(&engine.dir).promote(entry).await.map_err(Into::into),
            Leftover::Remove(entry) => MoveFolder(&engine.dir).remove_entry(entry).await.map_err(Into::into),
            Leftover::Delete(_) => MoveSource(engine).delete_departed(key).await.map_err(Into::into),
            Leftover::SetAside(_) => engine.set_aside_numbered(key, "stray").await.map(|kept| {
                let partition = engine.dir.name_of(key);
                tracing::warn!(%partition, kept = %kept.display(), "an outdated log of a replica was set aside");
            }),
        };
        outcome.unwrap_or_else(|error| engine.dir.fail(&error));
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

    /// Signals that all existing logs were opened. Sorting and scrubbing start only now.
    pub fn end_recovery(&self) {
        self.0.working().for_each(|engine| engine.end_recovery());
    }
}
