//! The files of the metadata log in one directory. Frames are appended to them, into blocks that were filled with zeros in
//! advance. The whole log is rewritten from time to time. There are two files with the same content, so that damage to
//! one loses nothing (`quorum::read_copies`). The copies are verified at startup and then periodically. A copy that is
//! damaged, stale, unreadable or missing is rewritten while the other copy is still intact.

use bytes::Bytes;
use ringlog_base::join_all;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_base::shared_names::METADATA_FILES;
use ringlog_io::{File, IoError};
use ringlog_quorum::{MergedLog, extend_crc};
use ringlog_storage::{DataDir, read_whole};
use std::cell::RefCell;
use std::path::PathBuf;

/// Growth after which the log is rewritten.
const COMPACT_BYTES: u64 = 8 << 20;
/// Zeros that are written ahead of the log's end. They leave room to delete topics when the disk is full, and a
/// frame that doesn't make the file grow is flushed faster.
const AHEAD_BYTES: u64 = 256 << 10;

/// Bytes that a check reads at a time, so that it doesn't delay the shard's other work.
const PIECE_BYTES: u64 = 64 << 10;

/// A file of the log, with its content at the start.
pub(super) type ReadFile = Result<(File, Bytes), IoError>;

/// The files of the metadata log in one directory. One write is in progress at a time.
pub(super) struct LogFiles {
    dir: DataDir,
    open: RefCell<OpenFiles>,
}

/// The open files, and what was written to them.
#[derive(Default)]
struct OpenFiles {
    /// The two copies of the log. There is only one if the other was damaged and there was no room to rewrite it.
    files: Vec<File>,
    /// File position of the next frame.
    end: u64,
    /// File position at which the preallocated zeros end.
    zeros_end: u64,
    /// The length of the log when it was last rewritten, or when that last failed.
    rewritten: u64,
    /// The CRC-32C of everything before `end`.
    crc: u32,
    /// Counts the rewrites.
    generation: u64,
    /// A file differs from what was written to it.
    is_damaged: bool,
}

impl LogFiles {
    pub(super) fn new(dir: DataDir) -> Self {
        LogFiles { dir, open: RefCell::default() }
    }

    /// Whether the log is long, or a file is damaged.
    pub(super) fn needs_rewrite(&self) -> bool {
        let open = self.open.borrow();
        open.end - open.rewritten > COMPACT_BYTES || open.is_damaged
    }

    pub(super) async fn append(&self, frame: &Bytes) -> Result<(), IoError> {
        loop {
            match self.append_once(frame).await {
                // Nobody waits for room on one of several disks, so the copy would fall behind while its reserve is unused.
                Err(IoError::NoSpace(_))
                    if self.dir.all.are_several() && self.dir.reserve.shorten().await => {}
                outcome => return outcome,
            }
        }
    }

    async fn append_once(&self, frame: &Bytes) -> Result<(), IoError> {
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
    pub(super) fn postpone_rewrite(&self) {
        let open = &mut *self.open.borrow_mut();
        (open.rewritten, open.is_damaged) = (open.end, false);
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
        let mut buf = self.dir.files.alloc(bytes.len());
        buf.bytes_mut().copy_from_slice(bytes);
        file.write(at, &buf.seal(bytes.len())).await?;
        file.sync().await
    }

    /// Writes a new log, and replaces the old one by it.
    pub(super) async fn rewrite(&self, whole: &Bytes) -> Result<(), IoError> {
        let (files, zeros_end) = self.replace_files(&METADATA_FILES, whole).await?;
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

        Ok(())
    }

    /// Replaces files of the log by new files with these frames. Returns the new files, and the end of their zeros.
    /// After a shortage, all old files are still in place.
    async fn replace_files(&self, names: &[&str], frames: &[u8]) -> Result<(Vec<File>, u64), IoError> {
        let (files, dir) = (&self.dir.files, &self.dir.path);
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
                    self.dir.reserve.wait_for_room("the metadata log", &error).await
                }
                outcome => return outcome,
            }
        }
    }

    pub(super) async fn read(&self) -> [ReadFile; 2] {
        [self.read_file(METADATA_FILES[0]).await, self.read_file(METADATA_FILES[1]).await]
    }

    /// Opens the files that `read` has returned, and writes those again that don't have this log. `is_known` tells whether the
    /// directory should have had the log.
    pub(super) async fn open(
        &self,
        read: [ReadFile; 2],
        merged: &MergedLog,
        is_intact: [bool; 2],
        is_known: bool,
    ) -> Result<(), IoError> {
        let MergedLog { log, frames, .. } = merged;
        let (mut files, mut zeros_end, mut bad) = (Vec::new(), u64::MAX, Vec::new());
        for ((name, read), is_intact) in METADATA_FILES.into_iter().zip(read).zip(is_intact) {
            // If both copies are damaged, the whole metadata log is replaced once the quorum's leader has sent its own.
            match read {
                Ok((file, bytes)) if is_intact || log.damage.is_some() => {
                    // The last process may have ended between a write and its flush.
                    file.sync().await?;
                    zeros_end = zeros_end.min((bytes.len() / BLOCK_BYTES * BLOCK_BYTES) as u64);
                    files.push(file);
                }
                _ if log.damage.is_some() => {}
                // The directory is new, or its first start was interrupted.
                Err(IoError::NotFound(_)) if !is_known => bad.push(name),
                _ if frames.is_empty() => bad.push(name),
                read => {
                    self.report_damage(name, read.err());
                    bad.push(name);
                }
            }
        }
        // The previous process may also have ended before the directory entry of a new file was flushed.
        self.dir.files.sync_dir(&self.dir.path).await?;
        if !bad.is_empty() {
            match self.replace_files(&bad, frames).await {
                Ok((fresh, end)) => {
                    files.extend(fresh);
                    zeros_end = zeros_end.min(end);
                }
                // A node with a full disk must start. The next check tries again.
                Err(error) if error.is_shortage() && !files.is_empty() => {}
                Err(error) => return Err(error),
            }
        }
        let (end, crc) = (log.end as u64, extend_crc(0, frames));
        // The size of the last snapshot is unknown. The log is treated as if it had been rewritten just now.
        let rewritten = if log.snapshot.is_some() { end } else { 0 };
        self.open.replace(OpenFiles {
            files,
            end,
            zeros_end,
            rewritten,
            crc,
            generation: 0,
            is_damaged: false,
        });
        Ok(())
    }

    async fn read_file(&self, name: &str) -> Result<(File, Bytes), IoError> {
        let file = self.dir.files.open(&self.dir.path.join(name)).await?;
        let bytes = read_whole(&file).await?;
        Ok((file, bytes))
    }

    fn report_damage(&self, name: &str, error: Option<IoError>) {
        let why = error.map_or_else(|| "it is damaged or out of date".to_owned(), |error| error.to_string());
        let file = self.dir.path.join(name);
        let dir = self.dir.state().path();
        tracing::warn!(dir, file = %file.display(), why, "a file of the metadata log is written again; nothing is lost");
    }

    /// Compares a file with what was written to it. Returns whether it differs, so that the log has to be rewritten.
    /// `is_replaced` tells whether the caller is about to replace the log for a reason of its own.
    pub(super) async fn find_damage(&self, name: &str, is_replaced: impl Fn() -> bool) -> bool {
        let at_rest = || {
            let open = self.open.borrow();
            (!is_replaced()).then_some((open.generation, open.end, open.crc))
        };
        let Some((generation, end, crc)) = at_rest() else { return false };
        let read = self.crc_of(name, end).await;
        let is_same_file = at_rest().is_some_and(|(now, ..)| now == generation);
        if !is_same_file || read == Ok(crc) || read.as_ref().is_err_and(IoError::is_shortage) {
            return false;
        }
        self.report_damage(name, read.err());
        self.open.borrow_mut().is_damaged = true;
        true
    }

    /// The bytes that `find_damage` reads.
    pub(super) fn size_bytes(&self) -> u64 {
        self.open.borrow().end
    }

    /// The CRC of a file's first bytes. The file is opened again by name, because the open file may have been removed
    /// or replaced.
    async fn crc_of(&self, name: &str, end: u64) -> Result<u32, IoError> {
        let file = self.dir.files.open(&self.dir.path.join(name)).await?;
        let (mut crc, mut at) = (0, 0);
        while at < end {
            let length = (end - at).min(PIECE_BYTES);
            crc = extend_crc(crc, &file.read(at, usize::try_from(length).expect("a piece")).await?);
            at += length;
        }
        Ok(crc)
    }
}
