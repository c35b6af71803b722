//! The files that record lost offsets. They keep the bytes that a repair drops, from which an operator may still recover
//! something.

use super::scanner::{Expected, SegmentScanner};
use super::{PartitionLog, StorageError};
use crate::files::write_at;
use crate::source::{ByteSource, SegmentSource};
use bytes::Bytes;
use ringlog_base::Offset;
use ringlog_base::limits::{BLOCK_BYTES, READ_BYTES_MAX};
use ringlog_io::{File, Files, IoError};
use ringlog_log::damage::loss_file_name;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// Offsets that no copy has.
pub(super) struct LostRange {
    pub(super) offsets: Range<Offset>,
    /// The damaged part of the segment that had these offsets, and perhaps others.
    pub(super) positions: Range<u64>,
    /// The first bytes and the size of the lost batches, as far as they are known.
    pub(super) first_bytes: Vec<u8>,
    pub(super) size: Option<u64>,
}

/// Reads the start of a part of a segment as it is on the disk, with zeros for what is unreadable. Unlike other readers,
/// this gets the pieces of the journal that fail their CRC.
pub(super) async fn read_damaged(
    source: &Rc<SegmentSource>,
    positions: Range<u64>,
) -> Result<Vec<u8>, StorageError> {
    let (from, expected) = (positions.start, Expected::anything(true, Offset::MAX));
    let index = |position: u64| usize::try_from(position.saturating_sub(from)).unwrap_or(usize::MAX);
    let mut scanner = SegmentScanner::new(source.clone(), (0, from), positions.end, expected);
    let mut bytes = scanner.read_raw(from, index(positions.end).min(READ_BYTES_MAX)).await?.to_vec();
    let to = from + bytes.len() as u64;
    for piece in source.pieces(from..to).await.unwrap_or_default() {
        let Some(extent) = piece.extent else { continue };
        let into = &mut bytes[index(piece.position)..index(piece.end().min(to))];
        if into.iter().all(|byte| *byte == 0) {
            let skipped = usize::try_from(from.saturating_sub(piece.position)).expect("a piece is small");
            let stored = source.journal().read_range(extent.address.plus(skipped)..extent.end()).await;
            into.iter_mut().zip(stored.unwrap_or_default()).for_each(|(into, byte)| *into = byte);
        }
    }
    Ok(bytes)
}

/// Records that a log may have lost an unknown number of records at its end. Returns the name of the file.
pub(super) async fn record_lost_end(files: &Files, dir: &Path, end: Offset) -> Result<String, IoError> {
    let name = loss_file_name(&(end..end));
    files.create(&dir.join(&name)).await?.sync().await?;
    files.sync_dir(dir).await?;
    Ok(name)
}

/// Writes the file of a loss, with all damaged bytes.
pub(super) async fn record_loss(source: &Rc<SegmentSource>, lost: &LostRange) -> Result<(), StorageError> {
    let (files, dir, Range { start, end }) = (&source.journal().files, source.files().dir(), &lost.positions);
    let file = files.create(&dir.join(loss_file_name(&lost.offsets))).await?;
    for at in (*start..*end).step_by(READ_BYTES_MAX) {
        write_unless_zeros(files, &file, at - start, &read_damaged(source, at..*end).await?).await?;
    }
    file.sync().await?;
    Ok(files.sync_dir(dir).await?)
}

/// A missing file reads as zeros, which aren't worth any space.
async fn write_unless_zeros(files: &Files, file: &File, position: u64, bytes: &[u8]) -> Result<(), IoError> {
    if bytes.iter().all(|byte| *byte == 0) { Ok(()) } else { write_at(files, file, position, bytes).await }
}

/// Copies the file of a loss to another disk, without its unreadable blocks. The caller flushes the copy.
pub(super) async fn copy_readable(from: &File, files: &Files, to: &File) -> Result<(), IoError> {
    for at in (0..from.size().await.unwrap_or(0)).step_by(READ_BYTES_MAX) {
        if let Ok(bytes) = from.read(at, READ_BYTES_MAX).await {
            write_unless_zeros(files, to, at, &bytes).await?;
            continue;
        }
        for block in (at..at + READ_BYTES_MAX as u64).step_by(BLOCK_BYTES) {
            let bytes: Bytes = from.read(block, BLOCK_BYTES).await.unwrap_or_default();
            write_unless_zeros(files, to, block, &bytes).await?;
        }
    }
    Ok(())
}

impl PartitionLog {
    /// The offset ranges that this log has lost permanently, except those whose loss files the operator has removed.
    #[must_use]
    pub(crate) fn lost(&self) -> &[Range<Offset>] {
        &self.lost
    }

    pub(crate) fn loss_files(&self) -> Vec<PathBuf> {
        self.lost.iter().map(|offsets| self.dir.join(loss_file_name(offsets))).collect()
    }

    pub(crate) fn note_lost(&mut self, lost: &[Range<Offset>]) {
        self.lost.retain(|offsets| !lost.contains(offsets));
        self.lost.extend_from_slice(lost);
    }
}
