//! Collects the data that has to be made durable. Only one write is in progress at a time; data that arrives meanwhile
//! forms the next write.

use super::effects::{LogEntry, LogWrite, Snapshot};
use super::log_file::{FrameState, encode_frame};
use super::mem_log::MemLog;

/// The write in progress.
struct WriteInProgress {
    number: u64,
    /// The last `Ready` of the `raft` crate that the write covers.
    batch: u64,
    /// The CRC of the last frame after the write: `append_crc` if the data is appended, `rewrite_crc` if the file is
    /// replaced.
    append_crc: Option<u32>,
    rewrite_crc: Option<u32>,
}

pub(super) struct Writes {
    last_crc: u32,
    number: u64,
    in_progress: Option<WriteInProgress>,
    /// The number of the last `Ready` that was passed to `take`.
    taken: u64,
    /// The last `Ready` whose data is completely durable.
    durable: u64,
    due: bool,
    rewrite_due: bool,
    snapshot: Option<Snapshot>,
    entries: Vec<LogEntry>,
}

impl Writes {
    pub(super) fn new(last_crc: u32) -> Self {
        Writes {
            last_crc,
            number: 0,
            in_progress: None,
            taken: 0,
            durable: 0,
            due: false,
            rewrite_due: false,
            snapshot: None,
            entries: Vec::new(),
        }
    }

    /// Queues the data of one `Ready` of the `raft` crate. `hard_state_changed` says that the term or the vote has
    /// changed.
    pub(super) fn take(
        &mut self,
        batch: u64,
        snapshot: Option<Snapshot>,
        entries: &[LogEntry],
        hard_state_changed: bool,
    ) {
        self.taken = batch;
        self.due |= hard_state_changed || snapshot.is_some() || !entries.is_empty();
        if snapshot.is_some() {
            self.entries.clear();
            self.snapshot = snapshot;
        }
        if let Some(first) = entries.first() {
            self.entries.retain(|entry| entry.index < first.index);
            self.entries.extend_from_slice(entries);
        }
    }

    /// Makes the next write replace the whole file.
    pub(super) fn request_rewrite(&mut self) {
        self.rewrite_due = true;
        self.due = true;
    }

    /// The next write, if there is data to write and no write is in progress.
    pub(super) fn next(&mut self, state: &FrameState, log: &MemLog) -> Option<LogWrite> {
        if self.in_progress.is_some() || !self.due {
            return None;
        }
        let (append, append_crc) =
            encode_frame(state, self.snapshot.take().as_ref(), &self.entries, self.last_crc);
        let rewrite = self.rewrite_due.then(|| {
            let snapshot = log.snapshot();
            let from = snapshot.map_or(1, |snapshot| snapshot.index + 1);
            encode_frame(state, snapshot, log.entries_from(from), 0)
        });
        self.entries.clear();
        (self.due, self.rewrite_due) = (false, false);
        let (rewrite, rewrite_crc) = rewrite.unzip();
        Some(self.start(Some((append, append_crc)), rewrite.zip(rewrite_crc)))
    }

    /// A write that replaces the whole file.
    pub(super) fn replace_file(
        &mut self,
        state: &FrameState,
        snapshot: Option<&Snapshot>,
        entries: &[LogEntry],
    ) -> LogWrite {
        assert!(self.in_progress.is_none(), "one write at a time");
        let rewrite = encode_frame(state, snapshot, entries, 0);
        self.start(None, Some(rewrite))
    }

    fn start(
        &mut self,
        append: Option<(bytes::Bytes, u32)>,
        rewrite: Option<(bytes::Bytes, u32)>,
    ) -> LogWrite {
        self.number += 1;
        let (append, append_crc) = append.unzip();
        let (rewrite, rewrite_crc) = rewrite.unzip();
        self.in_progress =
            Some(WriteInProgress { number: self.number, batch: self.taken, append_crc, rewrite_crc });
        LogWrite { number: self.number, append, rewrite }
    }

    /// Handles the report that a write is durable.
    pub(super) fn finish(&mut self, number: u64, rewritten: bool) {
        let Some(write) = self.in_progress.take_if(|write| write.number == number) else { return };
        let crc = if rewritten { write.rewrite_crc } else { write.append_crc };
        self.last_crc = crc.expect("the caller used one of the offered ways to write");
        self.durable = write.batch;
    }

    pub(super) fn is_writing(&self) -> bool {
        self.in_progress.is_some()
    }

    /// The last `Ready` whose data is completely durable.
    pub(super) fn durable(&mut self) -> u64 {
        if self.in_progress.is_none() && !self.due {
            self.durable = self.taken;
        }
        self.durable
    }

    /// Drops the data that waits to be written; a write in progress continues. The numbering of `Ready`s starts again
    /// at 0, because the caller creates a new node of the `raft` crate.
    pub(super) fn discard(&mut self) {
        self.entries.clear();
        (self.snapshot, self.due, self.rewrite_due, self.taken, self.durable) = (None, false, false, 0, 0);
        if let Some(write) = &mut self.in_progress {
            write.batch = 0;
        }
    }
}
