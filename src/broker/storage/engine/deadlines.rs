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

/// The deadlines that one shard stores, by the wall clock in ms.
#[derive(Default)]
pub(super) struct Deadlines {
    files: RefCell<SortedMap<FileId, i64>>,
    has_unsaved: Cell<bool>,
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
        self.files.borrow_mut().entry(id).and_modify(|it| *it = deadline_ms.min(*it));
    }

    pub(super) fn files(&self) -> Vec<FileId> {
        self.files.borrow().keys().copied().collect()
    }

    /// Forgets the deadlines of files that are gone, or that are another shard's concern.
    pub(super) fn retain(&self, mut is_kept: impl FnMut(FileId) -> bool) {
        self.files.borrow_mut().retain(|id, _| is_kept(*id));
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

    /// Makes the deadlines durable. If that fails for lack of space, the caller goes on, and a later call tries again.
    pub(super) async fn save_deadlines(&self) {
        let (journal, deadlines) = (&self.journal, &self.deadlines);
        self.add_deadlines();
        deadlines.saving.wait_for(Work::Checkpoint).await;
        if !self.life.is_head_written() || self.life.has_failed() || !deadlines.has_unsaved.take() {
            return;
        }
        let _claim = deadlines.saving.claim(Work::Checkpoint);
        let all: Vec<_> = deadlines.files.borrow().iter().map(|(id, deadline)| (*id, *deadline)).collect();
        let (block, path) = (
            sealed(&journal.files, &Erasures::of(&all).encode()),
            journal.path(JournalName::Head(self.conf.shard.0)),
        );
        match async { journal.files.open(&path).await?.write_durable(BLOCK_BYTES as u64, &block).await }.await
        {
            Ok(()) => {}
            Err(error @ IoError::Failed { .. }) => self.fail_log_dir(&error.into()),
            Err(_) => deadlines.has_unsaved.set(true),
        }
    }
}
