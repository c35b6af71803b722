//! The stages of an engine, from its start to its stop or the failure of its disk.

use crate::status::{Claim, LogStatus, Work};
use std::cell::Cell;

/// How far the engine has got. Each flag is set once, and is never cleared.
#[derive(Default)]
pub(super) struct Life {
    /// The previous process has stopped cleanly, or else the file system was flushed since it ended.
    was_clean: Cell<bool>,
    is_synced: Cell<bool>,
    /// The shard's head names this run, so the run may create files.
    is_head_written: Cell<bool>,
    /// The start has finished opening the logs.
    is_recovered: Cell<bool>,
    /// The broker is stopping. Background work ends, and the files are written at full speed.
    is_stopping: Cell<bool>,
    /// No new work on the journal's files begins.
    is_closing: Cell<bool>,
    /// The log directory has failed, so nothing is written any more.
    has_failed: Cell<bool>,
    /// The work in progress on the journal's files.
    work: LogStatus,
    /// The number of passes that the planner has ended.
    passes: Cell<u64>,
}

impl Life {
    pub(super) fn was_clean(&self) -> bool {
        self.was_clean.get()
    }

    pub(super) fn is_synced(&self) -> bool {
        self.is_synced.get()
    }

    pub(super) fn is_head_written(&self) -> bool {
        self.is_head_written.get()
    }

    pub(super) fn is_recovered(&self) -> bool {
        self.is_recovered.get()
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.get()
    }

    pub(super) fn is_closing(&self) -> bool {
        self.is_closing.get()
    }

    pub(super) fn has_failed(&self) -> bool {
        self.has_failed.get()
    }

    pub(super) fn passes(&self) -> u64 {
        self.passes.get()
    }

    pub(super) fn note_replayed(&self, was_clean: bool, is_synced: bool) {
        assert!(!self.is_head_written(), "the journal is read before it is written");
        self.was_clean.set(was_clean);
        self.is_synced.set(is_synced);
    }

    pub(super) fn note_head_written(&self) {
        assert!(!self.is_head_written(), "a run has one first head");
        self.is_head_written.set(true);
    }

    pub(super) fn end_recovery(&self) {
        self.is_recovered.set(true);
    }

    pub(super) fn end_pass(&self) {
        self.passes.update(|passes| passes + 1);
    }

    pub(super) fn begin_stop(&self) {
        self.is_stopping.set(true);
    }

    pub(super) fn begin_close(&self) {
        assert!(self.is_stopping(), "background work ends before the journal is closed");
        self.is_closing.set(true);
    }

    pub(super) fn fail(&self) {
        self.has_failed.set(true);
    }

    /// Registers work on the journal's files, or on a log that isn't open. `None` if the journal is being closed, or the
    /// log directory has failed.
    pub(super) fn claim_journal(&self) -> Option<Claim> {
        (!self.is_closing() && !self.has_failed()).then(|| self.work.claim(Work::Sort))
    }

    /// Waits until no task works on the journal's files.
    pub(super) async fn closed(&self) {
        assert!(self.is_closing(), "no work begins after the wait");
        self.work.wait_for_all(&[]).await;
    }
}
