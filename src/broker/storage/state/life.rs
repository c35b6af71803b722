//! The stages of an engine, from its start to its stop or the failure of its disk.

use crate::log::{Claim, LogStatus, Work};
use std::cell::Cell;

/// How far the engine has got. Each flag is set once, and is never cleared.
#[derive(Default)]
pub(crate) struct Life {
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
    pub(crate) fn was_clean(&self) -> bool {
        self.was_clean.get()
    }

    pub(crate) fn is_synced(&self) -> bool {
        self.is_synced.get()
    }

    pub(crate) fn is_head_written(&self) -> bool {
        self.is_head_written.get()
    }

    pub(crate) fn is_recovered(&self) -> bool {
        self.is_recovered.get()
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.get()
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.is_closing.get()
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.get()
    }

    pub(crate) fn passes(&self) -> u64 {
        self.passes.get()
    }

    pub(crate) fn note_replayed(&self, was_clean: bool, is_synced: bool) {
        assert!(!self.is_head_written(), "the journal is read before it is written");
        self.was_clean.set(was_clean);
        self.is_synced.set(is_synced);
    }

    pub(crate) fn note_head_written(&self) {
        assert!(!self.is_head_written(), "a run has one first head");
        self.is_head_written.set(true);
    }

    pub(crate) fn end_recovery(&self) {
        self.is_recovered.set(true);
    }

    pub(crate) fn end_pass(&self) {
        self.passes.update(|passes| passes + 1);
    }

    pub(crate) fn begin_stop(&self) {
        self.is_stopping.set(true);
    }

    pub(crate) fn begin_close(&self) {
        assert!(self.is_stopping(), "background work ends before the journal is closed");
        self.is_closing.set(true);
    }

    pub(crate) fn fail(&self) {
        self.has_failed.set(true);
    }

    /// Registers work on the journal's files, or on a log that isn't open. `None` if the journal is being closed, or the
    /// log directory has failed.
    pub(crate) fn claim_journal(&self) -> Option<Claim> {
        (!self.is_closing() && !self.has_failed()).then(|| self.work.claim(Work::Sort))
    }

    /// Waits until no task works on the journal's files.
    pub(crate) async fn closed(&self) {
        assert!(self.is_closing(), "no work begins after the wait");
        self.work.wait_for_all(&[]).await;
    }
}
