//! The files that record lost offsets. They keep the bytes that a repair drops, from which an operator may still recover
//! something.

use super::scanner::{Expected, SegmentScanner};
use super::source::{ByteSource, SegmentSource};
use crate::files::{StorageError, write_at};
use bytes::Bytes;
use ringlog_base::Offset;
use ringlog_base::limits::{BLOCK_BYTES, READ_BYTES_MAX};
use ringlog_io::{File, Files, IoError};
use ringlog_log::damage::{loss_file_name, parse_loss_file_name};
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
/// this gets the fragments of the journal that fail their CRC.
pub(super) async fn read_damaged(
    source: &Rc<SegmentSource>,
    positions: Range<u64>,
) -> Result<Vec<u8>, StorageError> {
    let (from, expected) = (positions.start, Expected::anything(true, Offset::MAX));
    let index = |position: u64| usize::try_from(position.saturating_sub(from)).unwrap_or(usize::MAX);
    let mut scanner = SegmentScanner::new(source.clone(), (0, from), positions.end, expected);
    let mut bytes = scanner.read_raw(from, index(positions.end).min(READ_BYTES_MAX)).await?.to_vec();
    let to = from + bytes.len() as u64;
    for fragment in source.fragments(from..to).await.unwrap_or_default() {
        let Some(location) = fragment.location else { continue };
        let into = &mut bytes[index(fragment.position)..index(fragment.end().min(to))];
        if into.iter().all(|byte| *byte == 0) {
            let skipped =
                usize::try_from(from.saturating_sub(fragment.position)).expect("a fragment is small");
            let stored = source.journal().read_range(location.address.plus(skipped)..location.end()).await;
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

/// The offsets that no replica had when they were found damaged. Each range has a file, which the operator may remove.
#[derive(Clone, Default)]
pub(crate) struct LostOffsets(Vec<Range<Offset>>);

impl LostOffsets {
    /// `names` is a listing of the log's directory.
    pub(super) fn recorded_in(names: &[String]) -> Self {
        LostOffsets(names.iter().filter_map(|name| parse_loss_file_name(name)).collect())
    }

    pub(crate) fn ranges(&self) -> &[Range<Offset>] {
        &self.0
    }

    pub(crate) fn files(&self, dir: &Path) -> Vec<PathBuf> {
        self.0.iter().map(|offsets| dir.join(loss_file_name(offsets))).collect()
    }

    pub(crate) fn add(&mut self, lost: &[Range<Offset>]) {
        self.0.retain(|offsets| !lost.contains(offsets));
        self.0.extend_from_slice(lost);
    }

    /// Forgets the ranges whose files aren't among `names`. `before` has the ranges that were known before that listing.
    pub(crate) fn forget_removed(&mut self, before: &[Range<Offset>], names: &[String]) {
        let recorded = Self::recorded_in(names);
        self.0.retain(|offsets| recorded.0.contains(offsets) || !before.contains(offsets));
    }

    /// Takes the ranges that lie below a log start offset.
    pub(super) fn take_below(&mut self, start: Offset) -> Self {
        LostOffsets(self.0.extract_if(.., |offsets| offsets.end.max(offsets.start + 1) <= start).collect())
    }
}
