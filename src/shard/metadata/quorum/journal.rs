//! The file of this node's metadata log. Frames are appended to it, into blocks that were filled with zeros in advance.
//! The whole file is rewritten from time to time.

use super::{MetadataQuorum, State};
use crate::base::limits::BLOCK_BYTES;
use crate::quorum::{LogContent, LogWrite, QuorumInput, read_log};
use crate::seam::{File, Files, IoError, World, WriteBuf};
use crate::shard::files::{WrongByte, read_whole, repair_byte};
use crate::shard::outbox::Outbox;
use crate::shard::{BrokerRuntime, FilesOf};
use bytes::Bytes;
use std::rc::Rc;
use std::time::Duration;

/// The file in the data directory.
const JOURNAL: &str = "metadata.journal";
/// The new file while the journal is being rewritten.
const FRESH: &str = "metadata.journal.new";
/// Growth after which the journal is rewritten.
const COMPACT_BYTES: u64 = 8 << 20;
/// Zeros that are written ahead of the journal's end. They leave room to delete topics when the disk is full, and a
/// frame that doesn't make the file grow is flushed faster.
const AHEAD_BYTES: u64 = 256 << 10;

/// An open journal.
pub(super) struct Journal<F: Files> {
    file: F::File,
    /// File position of the next frame.
    end: u64,
    /// File position after the zeros.
    zeros_end: u64,
    /// The length of the journal when it was last rewritten.
    rewritten: u64,
}

impl<F: Files> Journal<F> {
    fn is_long(&self) -> bool {
        self.end - self.rewritten > COMPACT_BYTES
    }
}

impl<B: BrokerRuntime> MetadataQuorum<B> {
    /// Opens the journal, or creates it.
    pub(super) async fn open_journal(&self) -> Result<(Journal<FilesOf<B>>, LogContent), String> {
        let path = self.node.data_dir().join(JOURNAL);
        let files = self.node.world().files();
        let failed = |error: IoError| format!("the metadata journal can't be used: {error}");
        let (file, log) = match files.open(&path).await {
            Ok(file) => {
                let bytes = read_whole(&file).await.map_err(failed)?;
                let log = read_log(&bytes, self.node.id()).map_err(|e| format!("{}: {e}", path.display()))?;
                for flip in &log.flipped {
                    let (position, value, mask) = (flip.at as u64, bytes[flip.at], flip.mask);
                    let byte = WrongByte { position, value, mask };
                    repair_byte(files, &file, byte).await.map_err(failed)?;
                    tracing::warn!(position = flip.at, "repaired a flipped bit in {}", path.display());
                }
                (file, log)
            }
            Err(IoError::NotFound(_)) => {
                let file = files.create(&path).await.map_err(failed)?;
                file.sync().await.map_err(failed)?;
                files.sync_dir(self.node.data_dir()).await.map_err(failed)?;
                (file, LogContent::default())
            }
            Err(error) => return Err(failed(error)),
        };
        let block = BLOCK_BYTES as u64;
        let (end, zeros_end) = (log.end as u64, file.size().await.map_err(failed)? / block * block);
        // The size of the last snapshot is unknown. The journal is treated as if it had been rewritten just now.
        let rewritten = if log.snapshot.is_some() { end } else { 0 };
        Ok((Journal { file, end, zeros_end, rewritten }, log))
    }

    /// Performs the writes of the quorum's state machine, one after the other.
    pub(super) async fn journal_task(self: Rc<Self>) {
        loop {
            self.signals.journal.notified().await;
            while let Some(write) = self.take_write() {
                let number = write.number;
                self.note_writing(Some(self.node.world().mono()));
                let outcome = self.make_durable(write).await;
                self.note_writing(None);
                let mut out = self.node.outbox();
                match outcome {
                    Ok(rewritten) => drop(self.step(QuorumInput::Persisted { number, rewritten }, &mut out)),
                    Err(error) => {
                        self.leave_quorum(format!("the metadata journal: {error}"), &mut out);
                        return self.node.route(out);
                    }
                }
                self.compact(&mut out);
                self.node.route(out);
            }
        }
    }

    fn take_write(&self) -> Option<LogWrite> {
        self.state.borrow_mut().voter.as_mut()?.write.take()
    }

    fn note_writing(&self, since: Option<Duration>) {
        if let Some(voter) = &mut self.state.borrow_mut().voter {
            voter.writing_since = since;
        }
    }

    /// Performs a write. If the disk is full, waits until there is space, because other nodes may depend on this write.
    /// Returns whether the whole file was rewritten.
    async fn make_durable(&self, write: LogWrite) -> Result<bool, IoError> {
        loop {
            let error = match &write.rewrite {
                Some(whole) => match self.rewrite(whole).await {
                    Ok(()) => return Ok(true),
                    Err(error) => error,
                },
                None => IoError::NoSpace(JOURNAL.into()),
            };
            if !error.is_shortage() {
                return Err(error);
            }
            // The old file still exists, and a frame may fit into it.
            let error = match &write.append {
                Some(frame) => match self.append(frame).await {
                    Ok(()) => return Ok(false),
                    Err(error) => error,
                },
                None => error,
            };
            if !error.is_shortage() {
                return Err(error);
            }
            self.node.wait_for_room("the metadata journal", &error).await;
        }
    }

    async fn append(&self, frame: &Bytes) -> Result<(), IoError> {
        let Some((file, at, mut zeros_end)) = self.journal_end() else { return Ok(()) };
        let end = at + frame.len() as u64;
        if end + AHEAD_BYTES / 2 > zeros_end {
            match file.write_zeros(zeros_end.max(at)..end + AHEAD_BYTES).await {
                Ok(()) => zeros_end = end + AHEAD_BYTES,
                // The frame can also be written without zeros after it.
                Err(error) if error.is_shortage() => {}
                Err(error) => return Err(error),
            }
        }
        self.write_frame(&file, at, frame).await?;
        if let Some(voter) = &mut self.state.borrow_mut().voter {
            (voter.journal.end, voter.journal.zeros_end) = (end, zeros_end);
            voter.compacting = false;
        }
        Ok(())
    }

    /// The journal's file, its end, and the end of the zeros after it.
    fn journal_end(&self) -> Option<(<FilesOf<B> as Files>::File, u64, u64)> {
        let state = self.state.borrow();
        let journal = &state.voter.as_ref()?.journal;
        Some((journal.file.clone(), journal.end, journal.zeros_end))
    }

    async fn write_frame(
        &self,
        file: &<FilesOf<B> as Files>::File,
        at: u64,
        bytes: &[u8],
    ) -> Result<(), IoError> {
        assert!(bytes.len().is_multiple_of(BLOCK_BYTES), "frames are whole blocks");
        let mut buf = self.node.world().files().alloc(bytes.len());
        buf.bytes_mut().copy_from_slice(bytes);
        file.write(at, &buf.seal(bytes.len())).await?;
        file.sync().await
    }

    /// Writes a new journal, and replaces the old one by it.
    async fn rewrite(&self, whole: &Bytes) -> Result<(), IoError> {
        let (files, dir) = (self.node.world().files(), self.node.data_dir());
        let fresh = dir.join(FRESH);
        let file = files.create(&fresh).await?;
        let end = whole.len() as u64;
        let zeros_end = match file.write_zeros(end..end + AHEAD_BYTES).await {
            Ok(()) => end + AHEAD_BYTES,
            Err(error) if error.is_shortage() => end,
            Err(error) => return Err(error),
        };
        self.write_frame(&file, 0, whole).await?;
        files.rename(&fresh, &dir.join(JOURNAL)).await?;
        files.sync_dir(dir).await?;
        if let Some(voter) = &mut self.state.borrow_mut().voter {
            voter.journal = Journal { file, end, zeros_end, rewritten: end };
            voter.compacting = false;
        }
        Ok(())
    }

    /// Has a long journal rewritten, with a snapshot of the metadata at its start.
    fn compact(self: &Rc<Self>, out: &mut Outbox) {
        let snapshot = self.state.borrow_mut().begin_compaction();
        if let Some((upto, data)) = snapshot {
            self.step(QuorumInput::Compact { upto, data }, out);
        }
    }
}

impl<F: Files> State<F> {
    /// Returns the snapshot for the new journal, if the journal should be rewritten now.
    fn begin_compaction(&mut self) -> Option<(u64, Bytes)> {
        if self.controller.has_pending() {
            return None;
        }
        let voter = self.voter.as_mut().filter(|voter| !voter.compacting && voter.journal.is_long())?;
        // While a node becomes a voter, it may have applied entries from other nodes that its own log doesn't have yet.
        if voter.machine.applied() < self.index {
            return None;
        }
        voter.compacting = true;
        Some((self.index, self.cluster.encode()))
    }
}
