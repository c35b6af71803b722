//! The questions and orders that concern all engines of a shard. `LogStorage` describes each of them.

use super::ShardStorage;
use crate::{AppendRoom, DamagedLog, EraseProgress, LogStorage, MissingFiles, StorageMemory};
use ringlog_base::{Offset, SortedMap, TopicId, TopicPartition};
use std::time::Duration;

impl ShardStorage {
    /// The engines whose directories haven't failed.
    pub(super) fn working(&self) -> impl Iterator<Item = &LogStorage> {
        self.0.engines.iter().filter(|engine| !engine.has_failed())
    }

    /// Notices the directories that other shards have seen fail, and updates the directories' figures. Call this once a second.
    pub fn tick(&self) {
        self.0.engines.iter().for_each(LogStorage::tick);
    }

    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.working().next().is_none()
    }

    #[must_use]
    pub fn is_recovered(&self) -> bool {
        self.0.engines.iter().any(LogStorage::is_recovered)
    }

    #[inline]
    pub fn commit(&self) {
        self.0.engines.iter().for_each(LogStorage::commit);
    }

    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.0.engines.iter().all(LogStorage::is_clean)
    }

    pub async fn wait_for_commits(&self, condition: impl FnMut() -> bool) {
        self.0.engines[0].wait_for_commits(condition).await;
    }

    #[must_use]
    pub fn append_room(&self) -> AppendRoom {
        LogStorage::common_room(&self.0.engines)
    }

    /// See `LogStorage::room`.
    #[must_use]
    pub fn room_in(&self, dir: usize) -> usize {
        self.0.engines[dir].room()
    }

    #[must_use]
    pub fn has_room_everywhere(&self) -> bool {
        self.0.engines.iter().all(|engine| engine.room() > 0)
    }

    #[must_use]
    pub fn memory_use(&self) -> StorageMemory {
        self.0.engines.iter().map(LogStorage::memory_use).fold(StorageMemory::default(), |sum, it| {
            StorageMemory {
                cache_bytes: sum.cache_bytes + it.cache_bytes,
                append_bytes: sum.append_bytes + it.append_bytes,
                compaction_bytes: sum.compaction_bytes + it.compaction_bytes,
            }
        })
    }

    pub fn expect_reads(&self, reads: &mut dyn Iterator<Item = (TopicPartition, Offset, usize)>) {
        if let [only] = &*self.0.engines {
            return only.expect_reads(reads);
        }
        // An engine ignores the logs that it doesn't have.
        let reads: Vec<_> = reads.collect();
        self.working().for_each(|engine| engine.expect_reads(&mut reads.iter().copied()));
    }

    #[must_use]
    pub fn active_logs(&self) -> Vec<TopicPartition> {
        self.0.engines.iter().flat_map(LogStorage::active_logs).collect()
    }

    #[must_use]
    pub fn topic_bytes(&self, topic: TopicId) -> u64 {
        self.working().map(|engine| engine.topic_bytes(topic)).sum()
    }

    #[must_use]
    pub fn log_visits(&self) -> u64 {
        self.0.engines.iter().map(LogStorage::log_visits).sum()
    }

    #[must_use]
    pub fn forget_topic(&self, id: TopicId) -> Vec<TopicPartition> {
        self.0.engines.iter().flat_map(|engine| engine.forget_topic(id)).collect()
    }

    #[must_use]
    pub fn lacks_room(&self) -> bool {
        self.working().any(LogStorage::lacks_room)
    }

    #[must_use]
    pub fn blocked_logs(&self) -> SortedMap<TopicPartition, Duration> {
        self.working().flat_map(LogStorage::blocked_logs).collect()
    }

    #[must_use]
    pub fn damaged_logs(&self) -> SortedMap<TopicPartition, DamagedLog> {
        self.working().flat_map(LogStorage::damaged_logs).collect()
    }

    /// One for each directory.
    #[must_use]
    pub fn missing_files(&self) -> Vec<MissingFiles> {
        self.working().map(LogStorage::missing_files).collect()
    }

    pub fn give_up(&self, token: u64) {
        self.working().for_each(|engine| engine.give_up(token));
    }

    pub fn erase(&self, request: Option<u64>) {
        self.working().for_each(|engine| engine.erase(request));
    }

    /// An offline directory and the copy of a moving log may keep deleted records.
    #[must_use]
    pub fn erase_progress(&self) -> Option<EraseProgress> {
        let mut sum =
            self.working().filter_map(LogStorage::erase_progress).reduce(|sum, it| EraseProgress {
                request: sum.request,
                is_done: sum.is_done && it.is_done,
                bytes_left: sum.bytes_left + it.bytes_left,
                kept: [sum.kept, it.kept].concat(),
            })?;
        let offline = self.0.dirs.all().iter().filter(|dir| dir.failure().is_some() && self.0.shard.0 == 0);
        sum.kept.extend(offline.map(|dir| format!("{} (offline)", dir.path())));
        sum.kept.extend(
            (!self.0.moves.is_idle()).then(|| "the replicas that are moving between directories".to_owned()),
        );
        Some(sum)
    }
}
