//! What is wrong with a shard's logs, and the operator's orders about it.

use super::Shared;
use crate::files::StorageError;
use crate::log::Salvaged;
use crate::state::{DamagedLog, EraseProgress, MissingFiles};
use crate::tasks::Eraser;
use ringlog_base::{Offset, SortedMap, TopicPartition};
use std::rc::Rc;
use std::time::Duration;

/// Clones share the same state.
#[derive(Clone)]
pub struct Health(pub(super) Rc<Shared>);

impl Health {
    /// Whether all directories have failed.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.0.working().next().is_none()
    }

    /// Whether the start has opened all logs.
    #[must_use]
    pub fn is_recovered(&self) -> bool {
        self.0.engines.iter().any(|engine| engine.dir.life.is_recovered())
    }

    /// Whether a disk is full, or some logs wait for space or file descriptors.
    #[must_use]
    pub fn lacks_room(&self) -> bool {
        self.0.working().any(|engine| engine.shortage.lacks_room())
    }

    /// The logs that are stalled or couldn't be opened for lack of room, and since when, by the monotonic clock.
    #[must_use]
    pub fn blocked_logs(&self) -> SortedMap<TopicPartition, Duration> {
        self.0.working().flat_map(|engine| engine.shortage.blocked_logs()).collect()
    }

    /// The logs that are damaged or have lost records.
    #[must_use]
    pub fn damaged_logs(&self) -> SortedMap<TopicPartition, DamagedLog> {
        self.0.working().flat_map(|engine| engine.repairs.damaged_logs(&engine.waits)).collect()
    }

    /// Whether damage keeps a log from being opened.
    #[must_use]
    pub fn is_unopened(&self, key: TopicPartition) -> bool {
        self.0.of(key).repairs.is_unopened(key)
    }

    /// Gives up the repair of a log that isn't open.
    pub fn cancel_repair(&self, key: TopicPartition) {
        self.0.of(key).repairs.cancel(key);
    }

    /// Reads valid batches from a damaged log, even if it was set aside.
    ///
    /// # Errors
    /// The folder can't be listed, or a file operation fails for another reason than damage. That includes a read error
    /// that may still pass.
    pub async fn salvage(
        &self,
        key: TopicPartition,
        set_aside_for: Option<&str>,
        from: Offset,
    ) -> Result<Salvaged, StorageError> {
        self.0.of(key).salvage(key, set_aside_for, from).await
    }

    /// Whether the compaction of a log was given up.
    #[must_use]
    pub fn is_uncompactable(&self, key: TopicPartition) -> bool {
        self.0.of(key).logs.uncompactable().contains(&key)
    }

    /// One for each directory.
    #[must_use]
    pub fn missing_files(&self) -> Vec<MissingFiles> {
        self.0.working().map(|engine| engine.waits.missing_files()).collect()
    }

    /// Gives up the records that `missing_files` has reported with this token. Does nothing if a wait has begun since.
    pub fn give_up(&self, token: u64) {
        self.0.working().for_each(|engine| engine.waits.give_up(token));
    }

    /// Begins to erase all records that are deleted by now, unless the request is the same as before. `None` ends the
    /// request. A restart forgets the request, so the owner has to repeat it.
    pub fn erase(&self, request: Option<u64>) {
        for engine in self.0.working().filter(|engine| engine.erasure.request() != request) {
            engine
                .erasure
                .set_progress(request.map(|request| EraseProgress { request, ..EraseProgress::default() }));
            if let Some(request) = request {
                self.0.world.spawn(Eraser::new(engine).erase_task(request));
            }
        }
    }

    /// An offline directory and the copy of a moving log may keep deleted records.
    #[must_use]
    pub fn erase_progress(&self) -> Option<EraseProgress> {
        let mut sum = self.0.working().filter_map(|engine| engine.erasure.progress()).reduce(|sum, it| {
            EraseProgress {
                request: sum.request,
                is_done: sum.is_done && it.is_done,
                bytes_left: sum.bytes_left + it.bytes_left,
                kept: [sum.kept, it.kept].concat(),
            }
        })?;
        let offline = self.0.dirs.all().iter().filter(|dir| dir.failure().is_some() && self.0.shard.0 == 0);
        sum.kept.extend(offline.map(|dir| format!("{} (offline)", dir.path())));
        sum.kept.extend(
            (!self.0.moves.is_idle()).then(|| "the replicas that are moving between directories".to_owned()),
        );
        Some(sum)
    }
}
