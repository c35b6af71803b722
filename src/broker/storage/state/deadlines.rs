//! Knows by when each file of the journal must be gone, because it has deleted records or outdated copies of records.
//!
//! A deadline is durable before the deletion that has caused it, because afterwards nothing else says that the file has
//! these records.

use super::dir::Dir;
use crate::files::sealed;
use crate::journal::Journal;
use crate::log::{LogStatus, Work};
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_base::{Order, SortedMap};
use ringlog_io::IoError;
use ringlog_log::journal::{FileId, JournalName};
use ringlog_log::plan::Erasures;
use std::cell::{Cell, RefCell};
use std::ops::RangeInclusive;
use std::rc::Rc;

/// A deadline is near in this last part of `journal.erase.ms`: by default on the last of seven days.
const NEAR_DIVISOR: u32 = 7;

/// The deadlines that one shard stores, by the wall clock in ms.
pub(crate) struct Deadlines {
    dir: Rc<Dir>,
    journal: Rc<Journal>,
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
    pub(crate) fn new(dir: &Rc<Dir>, journal: &Rc<Journal>) -> Rc<Self> {
        Rc::new(Deadlines {
            dir: dir.clone(),
            journal: journal.clone(),
            files: RefCell::default(),
            reused: RefCell::default(),
            has_unsaved: Cell::default(),
            has_save_failed: Cell::default(),
            saving: LogStatus::default(),
        })
    }

    pub(crate) fn of(&self, id: FileId) -> Option<i64> {
        self.files.borrow().get(&id).copied()
    }

    /// Gives a file a deadline, unless it has one.
    pub(crate) fn add(&self, id: FileId, deadline_ms: i64) {
        self.files.borrow_mut().entry(id).or_insert_with(|| {
            self.has_unsaved.set(true);
            deadline_ms
        });
    }

    /// Brings the deadline of a file forward.
    pub(crate) fn advance(&self, id: FileId, deadline_ms: i64) {
        self.add(id, deadline_ms);
        if let Some(it) = self.files.borrow_mut().get_mut(&id).filter(|it| deadline_ms < **it) {
            *it = deadline_ms;
            self.has_unsaved.set(true);
        }
    }

    pub(crate) fn files(&self) -> Vec<FileId> {
        self.files.borrow().keys().copied().collect()
    }

    /// Forgets the deadlines of files that are gone, or that are another shard's concern.
    pub(crate) fn retain(&self, mut is_kept: impl FnMut(FileId) -> bool) {
        self.files.borrow_mut().retain(|id, _| is_kept(*id));
        self.reused.borrow_mut().retain(|id, _| is_kept(*id));
    }

    /// Ends the attempt to cut off a file's old records. After a failure, the whole file has to go.
    pub(crate) fn end_trim(&self, id: FileId, has_failed: bool) {
        if let Some(deadline_ms) = self.reused.borrow_mut().remove(&id)
            && has_failed
        {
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

    /// The deadline for records that are deleted now.
    pub(crate) fn erase_by_ms(&self) -> i64 {
        self.dir
            .world
            .wall_ms()
            .saturating_add(i64::try_from(self.dir.conf.erase_within.as_millis()).unwrap_or(i64::MAX))
            .min(i64::MAX - 1)
    }

    /// Gives deadlines to the files of the extents that logs have given up.
    pub(crate) fn add_released(&self) {
        let (mut released, deadline_ms) = (self.journal.released.take(), self.erase_by_ms());
        // The extents of a deleted topic have mostly the same files.
        released.order_by_key(|files| *files.start());
        let mut next = FileId::default();
        for files in released {
            let first = next.max(*files.start());
            for id in (first.number..=files.end().number).map(|number| first.chain.file(number)) {
                self.add(id, deadline_ms);
                if let Some(file) = self.journal.inherited().file(id) {
                    file.erase_by(deadline_ms);
                }
            }
            next = next.max(files.end().next());
        }
    }

    /// Gives deadlines to the files of earlier runs in a range that the start hasn't found. The start has dropped their
    /// deadlines, and the files may return with deleted records.
    pub(crate) fn add_if_absent(&self, ids: &RangeInclusive<FileId>) {
        for id in self.journal.inherited().absent(ids) {
            self.add(id, self.erase_by_ms());
        }
    }

    /// Stores the deadline of a freed file under the file's next name. Returns whether the deadline is durable.
    pub(crate) async fn save_reused(&self, id: FileId, deadline_ms: i64) -> bool {
        self.reused.borrow_mut().insert(id, deadline_ms);
        self.has_unsaved.set(true);
        self.save().await;
        !self.has_save_failed.get()
    }

    /// Makes the deadlines durable. If that fails for lack of space, the caller goes on, and a later call tries again.
    pub(crate) async fn save(&self) {
        let journal = &self.journal;
        self.add_released();
        self.saving.wait_for(Work::Checkpoint).await;
        if !self.dir.life.is_head_written() || self.dir.life.has_failed() || !self.has_unsaved.take() {
            return;
        }
        let _claim = self.saving.claim(Work::Checkpoint);
        let (block, path) = (
            sealed(&journal.files, &Erasures::of(&self.to_store()).encode()),
            journal.path(JournalName::Head(self.dir.conf.shard.0)),
        );
        let outcome =
            async { journal.files.open(&path).await?.write_durable(BLOCK_BYTES as u64, &block).await }.await;
        self.has_save_failed.set(outcome.is_err());
        match outcome {
            Ok(()) => {}
            Err(error @ IoError::Failed { .. }) => self.dir.fail(&error.into()),
            Err(_) => self.has_unsaved.set(true),
        }
    }

    /// The latest deadline that is near.
    pub(crate) fn near_ms(&self) -> i64 {
        let ahead_ms =
            i64::try_from((self.dir.conf.erase_within / NEAR_DIVISOR).as_millis()).unwrap_or(i64::MAX);
        self.dir.world.wall_ms().saturating_add(ahead_ms)
    }

    /// Makes all deadlines near. Call this when a log of a deleted topic has given up its extents, because any file may
    /// have outdated copies of its records.
    pub(crate) fn hasten(&self) {
        self.add_released();
        let near_ms = self.near_ms();
        let inherited = self.journal.inherited().files().iter().filter(|it| it.erase_by_ms().is_some());
        for file in inherited.filter(|it| !it.is_freed()) {
            file.erase_by(near_ms);
            self.advance(file.id(), near_ms);
        }
        self.files().into_iter().for_each(|id| self.advance(id, near_ms));
    }
}
