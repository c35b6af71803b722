//! The files of this node's metadata log. Frames are appended to them, into blocks that were filled with zeros in
//! advance. The whole log is rewritten from time to time. There are two files with the same content, so that damage to
//! one loses nothing (`quorum::read_copies`); `log_check` reads them.

use bytes::Bytes;
use ringlog_base::join_all;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_io::{File, IoError};
use ringlog_quorum::{LogWrite, extend_crc};
use ringlog_shard_context::node::NodeContext;
use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

/// The files in the data directory.
pub(super) const LOG_FILES: [&str; 2] = ["metadata.journal", "metadata.journal.copy"];
/// Growth after which the log is rewritten.
const COMPACT_BYTES: u64 = 8 << 20;
/// Zeros that are written ahead of the log's end. They leave room to delete topics when the disk is full, and a
/// frame that doesn't make the file grow is flushed faster.
const AHEAD_BYTES: u64 = 256 << 10;

/// The files of the metadata log. One write is in progress at a time.
pub(super) struct MetadataLog {
    pub(super) node: Rc<NodeContext>,
    pub(super) open: RefCell<OpenFiles>,
    /// When the write in progress began.
    writing_since: Cell<Option<Duration>>,
    /// Whether a snapshot is being written. No other one is taken meanwhile.
    is_compacting: Cell<bool>,
}

/// The open files, and what was written to them.
pub(super) struct OpenFiles {
    /// The two copies of the log. There is only one if the other was damaged and there was no room to rewrite it.
    pub(super) files: Vec<File>,
    /// File position of the next frame.
    pub(super) end: u64,
    /// File position at which the preallocated zeros end.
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

impl MetadataLog {
    /// A log that `open` hasn't read yet.
    pub(super) fn new(node: Rc<NodeContext>) -> Self {
        let open = OpenFiles {
            files: Vec::new(),
            end: 0,
            zeros_end: 0,
            rewritten: 0,
            crc: 0,
            generation: 0,
            is_damaged: false,
        };
        MetadataLog {
            node,
            open: RefCell::new(open),
            writing_since: Cell::default(),
            is_compacting: Cell::default(),
        }
    }

    /// Whether a write takes so long that the other voters would have elected another leader.
    pub(super) fn hangs(&self) -> bool {
        let timeout = self.node.conf().cluster.election_timeout * 2;
        self.writing_since.get().is_some_and(|since| self.node.world().mono().saturating_sub(since) > timeout)
    }

    pub(super) fn is_compacting(&self) -> bool {
        self.is_compacting.get()
    }

    /// Returns whether the metadata log should be rewritten now, because it is long or damaged. If so, the caller must
    /// write a snapshot.
    pub(super) fn begin_compaction(&self) -> bool {
        let open = self.open.borrow();
        (open.end - open.rewritten > COMPACT_BYTES || open.is_damaged) && !self.is_compacting.replace(true)
    }

    /// Performs a write durably. If the disk is full, waits until there is space, because other nodes may depend on
    /// this write. Returns whether the whole log was rewritten.
    pub(super) async fn write(&self, write: LogWrite) -> Result<bool, IoError> {
        self.writing_since.set(Some(self.node.world().mono()));
        let outcome = self.make_durable(write).await;
        self.writing_since.set(None);
        outcome
    }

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
            // There is no space for a new file, but the frame may still fit into the preallocated part of the old file.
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
        let (files, at, zeros_end) = {
            let open = self.open.borrow();
            (open.files.clone(), open.end, open.zeros_end)
        };
        let written =
            join_all(files.iter().map(|file| self.write_with_zeros(file, at, frame, zeros_end))).await;
        let zeros_end = written.into_iter().try_fold(u64::MAX, |least, end| end.map(|end| end.min(least)))?;
        let open = &mut *self.open.borrow_mut();
        (open.end, open.zeros_end, open.crc) =
            (at + frame.len() as u64, zeros_end, extend_crc(open.crc, frame));
        Ok(())
    }

    /// Postpones the next rewrite after a lack of space. An immediate retry would only use up the preallocated space.
    fn postpone_rewrite(&self) {
        let open = &mut *self.open.borrow_mut();
        (open.rewritten, open.is_damaged) = (open.end, false);
        self.is_compacting.set(false);
    }

    /// Writes frames durably, and preallocates more zeros if few are left before `zeros_end`. Returns the new end of
    /// the zeros.
    async fn write_with_zeros(
        &self,
        file: &File,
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

    async fn write_frame(&self, file: &File, at: u64, bytes: &[u8]) -> Result<(), IoError> {
        assert!(bytes.len().is_multiple_of(BLOCK_BYTES), "frames are whole blocks");
        let mut buf = self.node.world().files().alloc(bytes.len());
        buf.bytes_mut().copy_from_slice(bytes);
        file.write(at, &buf.seal(bytes.len())).await?;
        file.sync().await
    }

    /// Writes a new log, and replaces the old one by it.
    async fn rewrite(&self, whole: &Bytes) -> Result<(), IoError> {
        let (files, zeros_end) = self.replace_files(&LOG_FILES, whole).await?;
        let (end, crc, generation) =
            (whole.len() as u64, extend_crc(0, whole), self.open.borrow().generation + 1);
        self.open.replace(OpenFiles {
            files,
            end,
            zeros_end,
            rewritten: end,
            crc,
            generation,
            is_damaged: false,
        });
        self.is_compacting.set(false);
        Ok(())
    }

    /// Replaces files of the log by new files with these frames. Returns the new files, and the end of their zeros.
    /// After a shortage, all old files are still in place.
    pub(super) async fn replace_files(
        &self,
        names: &[&str],
        frames: &[u8],
    ) -> Result<(Vec<File>, u64), IoError> {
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
                // Errors are ignored: a leftover temporary file only takes space until the next attempt.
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

    /// Retries an operation until it no longer fails for lack of space or file descriptors.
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
}
