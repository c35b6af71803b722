//! Knows by when each file of the journal must be gone, because it has deleted records or outdated copies of records.
//!
//! A deadline is durable before the deletion that has caused it, because afterwards nothing else says that the file has
//! these records.

use super::shared::Engine;
use crate::files::sealed;
use crate::status::{LogStatus, Work};
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_base::{Order, SortedMap};
use ringlog_io::IoError;
use ringlog_log::journal::{FileId, JournalName};
use ringlog_log::plan::Erasures;
use std::cell::{Cell, RefCell};
use std::ops::RangeInclusive;

/// The deadlines that one shard stores, by the wall clock in ms.
#[derive(Default)]
pub(super) struct Deadlines {
    files: RefCell<SortedMap<FileId, i64>>,
    /// The files that are used again, and may have old records after their last entries. This run cuts the records off,
    /// so these deadlines are stored only for the next run.
    reused: RefCell<SortedMap<FileId, i64>>,
    has_unsaved: Cell<bool>,
    has_save_failed: Cell<bool>,
    /// One task saves at a time.
    saving: LogStatus,
}

impl Deadlines {
    pub(super) fn of(&self, id: FileId) -> Option<i64> {
        self.files.borrow().get(&id).copied()
    }

    /// Gives a file a deadline, unless it has one.
    pub(super) fn add(&self, id: FileId, deadline_ms: i64) {
        self.files.borrow_mut().entry(id).or_insert_with(|| {
            self.has_unsaved.set(true);
            deadline_ms
        });
    }

    /// Brings the deadline of a file forward.
    pub(super) fn advance(&self, id: FileId, deadline_ms: i64) {
        self.add(id, deadline_ms);
        if let Some(it) = self.files.borrow_mut().get_mut(&id).filter(|it| deadline_ms < **it) {
            *it = deadline_ms;
            self.has_unsaved.set(true);
        }
    }

    pub(super) fn files(&self) -> Vec<FileId> {
        self.files.borrow().keys().copied().collect()
    }

    /// Forgets the deadlines of files that are gone, or that are another shard's concern.
    pub(super) fn retain(&self, mut is_kept: impl FnMut(FileId) -> bool) {
        self.files.borrow_mut().retain(|id, _| is_kept(*id));
        self.reused.borrow_mut().retain(|id, _| is_kept(*id));
    }

    /// Ends the attempt to cut off a file's old records. After a failure, the whole file has to go.
    pub(super) fn end_trim(&self, id: FileId, has_failed: bool) {
        if let Some(deadline_ms) = self.reused.borrow_mut().remove(&id).filter(|_| has_failed) {
            self.advance(id, deadline_ms);
        }
    }

    /// The earliest deadline of each file, in the order of the files.
    fn to_store(&self) -> Vec<(FileId, i64)> {
        let (files, reused) = (self.files.borrow(), self.reused.borrow());
        let mut all: Vec<_> =
            files.iter().chain(reused.iter()).map(|(id, deadline)| (*id, *deadline)).collect();
        all.order();
        all.dedup_by_key(|(id, _)| *id);
        all
    }
}

impl Engine {
    /// The deadline for records that are deleted now.
    pub(super) fn erase_by_ms(&self) -> i64 {
        self.world
            .wall_ms()
            .saturating_add(i64::try_from(self.conf.erase_within.as_millis()).unwrap_or(i64::MAX))
            .min(i64::MAX - 1)
    }

    /// Gives deadlines to the files of the spans that logs have given up.
    pub(super) fn add_deadlines(&self) {
        let (mut released, deadline_ms) = (self.journal.released.take(), self.erase_by_ms());
        // The spans of a deleted topic have mostly the same files.
        released.order_by_key(|files| *files.start());
        let mut next = FileId::default();
        for files in released {
            let first = next.max(*files.start());
            for id in (first.number..=files.end().number).map(|number| first.chain.file(number)) {
                self.deadlines.add(id, deadline_ms);
                self.journal.inherited().file(id).inspect(|file| file.erase_by(deadline_ms));
            }
            next = next.max(files.end().next());
        }
    }

    /// Gives deadlines to the files of earlier runs in a range that the start hasn't found. The start has dropped their
    /// deadlines, and the files may return with deleted records.
    pub(super) fn add_deadlines_if_absent(&self, ids: &RangeInclusive<FileId>) {
        for id in self.journal.inherited().absent(ids) {
            self.deadlines.add(id, self.erase_by_ms());
        }
    }

    /// Stores the deadline of a freed file under the file's next name. Returns whether the deadline is durable.
    pub(super) async fn save_deadline_of_reused(&self, id: FileId, deadline_ms: i64) -> bool {
        self.deadlines.reused.borrow_mut().insert(id, deadline_ms);
        self.deadlines.has_unsaved.set(true);
        self.save_deadlines().await;
        !self.deadlines.has_save_failed.get()
    }

    /// Makes the deadlines durable. If that fails for lack of space, the caller goes on, and a later call tries again.
    pub(super) async fn save_deadlines(&self) {
        let (journal, deadlines) = (&self.journal, &self.deadlines);
        self.add_deadlines();
        deadlines.saving.wait_for(Work::Checkpoint).await;
        if !self.life.is_head_written() || self.life.has_failed() || !deadlines.has_unsaved.take() {
            return;
        }
        let _claim = deadlines.saving.claim(Work::Checkpoint);
        let (block, path) = (
            sealed(&journal.files, &Erasures::of(&deadlines.to_store()).encode()),
            journal.path(JournalName::Head(self.conf.shard.0)),
        );
        let outcome =
            async { journal.files.open(&path).await?.write_durable(BLOCK_BYTES as u64, &block).await }.await;
        deadlines.has_save_failed.set(outcome.is_err());
        match outcome {
            Ok(()) => {}
            Err(error @ IoError::Failed { .. }) => self.fail_log_dir(&error.into()),
            Err(_) => deadlines.has_unsaved.set(true),
        }
    }
}
