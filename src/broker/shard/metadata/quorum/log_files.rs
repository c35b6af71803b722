//! The files of this node's metadata log. Frames are appended to them, into blocks that were filled with zeros in
//! advance. The whole log is rewritten from time to time. There are two files with the same content, so that damage to
//! one loses nothing (`quorum::read_copies`); `log_check` reads them.

use super::{MetadataQuorum, State};
use crate::outbox::Outbox;
use crate::{BrokerRuntime, FilesOf};
use bytes::Bytes;
use ringlog_base::join_all;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_io::{File, Files, IoError, World, WriteBuf};
use ringlog_quorum::{LogWrite, QuorumInput, extend_crc};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

/// The files in the data directory. The builds of `MetadataVersion::V1` use only the first.
pub(super) const LOG_FILES: [&str; 2] = ["metadata.journal", "metadata.journal.copy"];
/// Growth after which the log is rewritten.
const COMPACT_BYTES: u64 = 8 << 20;
/// Zeros that are written ahead of the log's end. They leave room to delete topics when the disk is full, and a
/// frame that doesn't make the file grow is flushed faster.
const AHEAD_BYTES: u64 = 256 << 10;

pub(super) type FileOf<B> = <FilesOf<B> as Files>::File;

/// An open log.
pub(super) struct MetadataLog<F: Files> {
    /// Both files, unless one of them was damaged and there was no room to write it again.
    pub(super) files: Vec<F::File>,
    /// File position of the next frame.
    pub(super) end: u64,
    /// File position after the zeros.
    pub(super) zeros_end: u64,
    /// The length of the log when it was last rewritten, or when that last failed.
    pub(super) rewritten: u64,
    /// The CRC-32C of everything before `end`.
    pub(super) crc: u32,
    /// Counts the rewrites.
    pub(super) generation: u64,
    /// A file differs from what was written to it.
    pub(super) is_damaged: bool,
}

impl<F: Files> MetadataLog<F> {
    fn needs_rewrite(&self) -> bool {
        self.end - self.rewritten > COMPACT_BYTES || self.is_damaged
    }
}

impl<B: BrokerRuntime> MetadataQuorum<B> {
    /// Performs the writes of the quorum's state machine, one after the other.
    pub(super) async fn write_task(self: Rc<Self>) {
        loop {
            self.signals.write.notified().await;
            while let Some(write) = self.take_write() {
                let number = write.number;
                self.note_writing(Some(self.node.world().mono()));
                let outcome = self.make_durable(write).await;
                self.note_writing(None);
                let mut out = self.node.outbox();
                match outcome {
                    Ok(rewritten) => drop(self.step(QuorumInput::Persisted { number, rewritten }, &mut out)),
                    Err(error) => {
                        self.leave_quorum(format!("the metadata log: {error}"), &mut out);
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
                None => IoError::NoSpace(LOG_FILES[0].into()),
            };
            if !error.is_shortage() {
                return Err(error);
            }
            // The old file still exists, and a frame may fit into it.
            let error = match &write.append {
                Some(frame) => match self.append(frame).await {
                    Ok(()) => {
                        if write.rewrite.is_some() {
                            self.postpone_rewrite();
                        }
                        return Ok(false);
                    }
                    Err(error) => error,
                },
                None => error,
            };
            if !error.is_shortage() {
                return Err(error);
            }
            self.node.reserve().wait_for_room("the metadata log", &error).await;
        }
    }

    async fn append(&self, frame: &Bytes) -> Result<(), IoError> {
        let Some((files, at, zeros_end)) = self.log_end() else { return Ok(()) };
        let written =
            join_all(files.iter().map(|file| self.write_with_zeros(file, at, frame, zeros_end))).await;
        let zeros_end = written.into_iter().try_fold(u64::MAX, |least, end| end.map(|end| end.min(least)))?;
        if let Some(voter) = &mut self.state.borrow_mut().voter {
            let log = &mut voter.log;
            (log.end, log.zeros_end) = (at + frame.len() as u64, zeros_end);
            log.crc = extend_crc(log.crc, frame);
        }
        Ok(())
    }

    /// There was no room to rewrite the log. Another attempt at once would only use up the zeros.
    fn postpone_rewrite(&self) {
        if let Some(voter) = &mut self.state.borrow_mut().voter {
            (voter.log.rewritten, voter.log.is_damaged) = (voter.log.end, false);
            voter.compacting = false;
        }
    }

    /// The log's files, their end, and the end of the zeros after it.
    fn log_end(&self) -> Option<(Vec<FileOf<B>>, u64, u64)> {
        let state = self.state.borrow();
        let log = &state.voter.as_ref()?.log;
        Some((log.files.clone(), log.end, log.zeros_end))
    }

    /// Writes frames durably, and more zeros if few are left before `zeros_end`. Returns the new end of the zeros.
    async fn write_with_zeros(
        &self,
        file: &FileOf<B>,
        at: u64,
        frames: &[u8],
        zeros_end: u64,
    ) -> Result<u64, IoError> {
        let end = at + frames.len() as u64;
        let mut zeros_end = zeros_end.max(end);
        if end + AHEAD_BYTES / 2 > zeros_end {
            zeros_end = match file.write_zeros(zeros_end..end + AHEAD_BYTES).await {
                Ok(()) => end + AHEAD_BYTES,
                // The frames can also be written without zeros after them.
                Err(error) if error.is_shortage() => zeros_end,
                Err(error) => return Err(error),
            };
        }
        match frames {
            [] => file.sync().await?,
            _ => self.write_frame(file, at, frames).await?,
        }
        Ok(zeros_end)
    }

    async fn write_frame(&self, file: &FileOf<B>, at: u64, bytes: &[u8]) -> Result<(), IoError> {
        assert!(bytes.len().is_multiple_of(BLOCK_BYTES), "frames are whole blocks");
        let mut buf = self.node.world().files().alloc(bytes.len());
        buf.bytes_mut().copy_from_slice(bytes);
        file.write(at, &buf.seal(bytes.len())).await?;
        file.sync().await
    }

    /// Writes a new log, and replaces the old one by it.
    async fn rewrite(&self, whole: &Bytes) -> Result<(), IoError> {
        let (files, zeros_end) = self.replace_files(&LOG_FILES, whole).await?;
        if let Some(voter) = &mut self.state.borrow_mut().voter {
            let (end, crc, generation) = (whole.len() as u64, extend_crc(0, whole), voter.log.generation + 1);
            voter.log =
                MetadataLog { files, end, zeros_end, rewritten: end, crc, generation, is_damaged: false };
            voter.compacting = false;
        }
        Ok(())
    }

    /// Replaces files of the log by new ones with these frames. Returns the new files, and the end of their zeros.
    /// After a shortage, all old files are still in place.
    pub(super) async fn replace_files(
        &self,
        names: &[&str],
        frames: &[u8],
    ) -> Result<(Vec<FileOf<B>>, u64), IoError> {
        let (files, dir) = (self.node.world().files(), self.node.data_dir());
        let fresh = |name: &str| -> PathBuf { dir.join(format!("{name}.new")) };
        let write = async |name: &&str| {
            let file = files.create(&fresh(name)).await?;
            self.write_with_zeros(&file, 0, frames, 0).await.map(|zeros_end| (file, zeros_end))
        };
        let written: Result<Vec<_>, IoError> =
            join_all(names.iter().map(|name| write(name))).await.into_iter().collect();
        if written.is_err() {
            for name in names {
                // A file that stays only takes space until the next attempt.
                let _ = files.remove(&fresh(name)).await;
            }
        }
        let (written, zeros_ends): (Vec<_>, Vec<u64>) = written?.into_iter().unzip();
        for name in names {
            self.insist(async || files.rename(&fresh(name), &dir.join(name)).await).await?;
        }
        self.insist(async || files.sync_dir(dir).await).await?;
        Ok((written, zeros_ends.into_iter().min().unwrap_or(u64::MAX)))
    }

    /// Repeats an operation until there is no shortage.
    async fn insist(&self, operation: impl AsyncFn() -> Result<(), IoError>) -> Result<(), IoError> {
        loop {
            match operation().await {
                Err(error) if error.is_shortage() => {
                    self.node.reserve().wait_for_room("the metadata log", &error).await
                }
                outcome => return outcome,
            }
        }
    }

    /// Has a long or damaged log rewritten, with a snapshot of the metadata at its start.
    pub(super) fn compact(self: &Rc<Self>, out: &mut Outbox) {
        let snapshot = self.state.borrow_mut().begin_compaction();
        if let Some((upto, data)) = snapshot {
            self.step(QuorumInput::Compact { upto, data }, out);
        }
    }
}

impl<F: Files> State<F> {
    /// Returns the snapshot for the new log, if the log should be rewritten now.
    fn begin_compaction(&mut self) -> Option<(u64, Bytes)> {
        if self.controller.has_pending() || self.index == 0 {
            return None;
        }
        let voter = self.voter.as_mut().filter(|voter| !voter.compacting && voter.log.needs_rewrite())?;
        // While a node becomes a voter, it may have applied entries from other nodes that its own log doesn't have yet.
        if voter.machine.applied() < self.index {
            return None;
        }
        voter.compacting = true;
        Some((self.index, self.cluster.encode()))
    }
}
