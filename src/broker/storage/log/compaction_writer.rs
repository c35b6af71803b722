//! Writes a segment that replaces compacted segments or a damaged segment.

use super::segment::{Segment, write_header};
use crate::files::StorageError;
use ringlog_base::Offset;
use ringlog_base::limits::{BLOCK_BYTES, CHUNK_BYTES_MAX, SEGMENT_HEADER_BYTES};
use ringlog_io::{File, Files, WriteBuf};
use ringlog_log::checkpoint::SegmentInfo;
use ringlog_log::layout::Layout;
use ringlog_log::segment::{CompactionSummary, SegmentHeader, UNFINISHED_FILE_NAME};
use ringlog_wire::batch::BatchMeta;
use std::path::{Path, PathBuf};

/// Size of one write. It is small because other writes to the device wait for it.
const WRITE_BYTES: usize = 256 * 1024;

const _: () = assert!(WRITE_BYTES <= CHUNK_BYTES_MAX && WRITE_BYTES.is_multiple_of(BLOCK_BYTES));

/// A new segment that is being written.
pub(crate) struct CompactionWriter {
    files: Files,
    dir: PathBuf,
    /// The name of the file until it is complete.
    temporary_name: &'static str,
    header: SegmentHeader,
    file: Option<File>,
    buf: Box<dyn WriteBuf>,
    filled: usize,
    /// The file position at which `buf` is written.
    position: u64,
    layout: Layout,
    read_end: Offset,
}

/// A new segment that is durable under its temporary name.
pub(crate) struct CompactedSegment {
    files: Files,
    dir: PathBuf,
    temporary_name: &'static str,
    segment: Segment,
}

impl CompactionWriter {
    pub(super) fn new(
        files: &Files,
        dir: &Path,
        header: SegmentHeader,
        temporary_name: &'static str,
    ) -> Self {
        let start = SEGMENT_HEADER_BYTES as u64;
        CompactionWriter {
            files: files.clone(),
            dir: dir.to_owned(),
            temporary_name,
            header,
            file: None,
            buf: files.alloc(WRITE_BYTES),
            filled: 0,
            position: start,
            layout: Layout::new(header.base_offset),
            read_end: header.base_offset,
        }
    }

    /// Total size of the batches so far.
    #[must_use]
    pub(crate) fn batch_bytes(&self) -> u64 {
        self.end() - SEGMENT_HEADER_BYTES as u64
    }

    /// The offset after the last batch so far.
    #[must_use]
    pub(crate) fn next_offset(&self) -> Offset {
        self.read_end
    }

    fn end(&self) -> u64 {
        self.position + self.filled as u64
    }

    /// Adds a batch. Returns the number of bytes that were written to the file.
    ///
    /// # Errors
    /// The file can't be written.
    pub(crate) async fn put(&mut self, batch: &[u8]) -> Result<usize, StorageError> {
        let meta = BatchMeta::read(batch).expect("compaction writes whole batches");
        // A repair may only know the log start offset, which can lie within the first batch.
        self.header.base_offset = self.header.base_offset.min(meta.base_offset);
        let position = self.end();
        self.layout.extend_in_file(position + batch.len() as u64);
        self.layout.note_batch(&meta, position);
        self.read_end = meta.last_offset() + 1;
        let (mut rest, mut written) = (batch, 0);
        while !rest.is_empty() {
            let (now, later) = rest.split_at(rest.len().min(WRITE_BYTES - self.filled));
            self.buf.bytes_mut()[self.filled..self.filled + now.len()].copy_from_slice(now);
            self.filled += now.len();
            rest = later;
            if self.filled == WRITE_BYTES {
                self.write(WRITE_BYTES).await?;
                written += WRITE_BYTES;
            }
        }
        Ok(written)
    }

    async fn write(&mut self, len: usize) -> Result<(), StorageError> {
        assert!(self.position.is_multiple_of(BLOCK_BYTES as u64), "only the last write ends within a block");
        assert!(self.filled <= len, "the write has all buffered bytes");
        let fresh = self.files.alloc(WRITE_BYTES);
        let sealed = std::mem::replace(&mut self.buf, fresh).seal(len);
        self.file().await?.write(self.position, &sealed).await?;
        self.position += self.filled as u64;
        self.filled = 0;
        Ok(())
    }

    async fn file(&mut self) -> Result<File, StorageError> {
        if let Some(file) = &self.file {
            return Ok(file.clone());
        }
        let file = self.files.create(&self.dir.join(self.temporary_name)).await?;
        Ok(self.file.insert(file).clone())
    }

    /// Writes the rest of the batches and the header, and makes the file durable. The segment replaces everything from
    /// its base offset up to `next_offset`.
    ///
    /// # Errors
    /// The file can't be written.
    pub(crate) async fn finish(mut self, next_offset: Offset) -> Result<CompactedSegment, StorageError> {
        let (read_end, end, largest_timestamp) = (self.read_end, self.end(), self.layout.largest_timestamp());
        let compacted = CompactionSummary { next_offset, read_end, end, largest_timestamp };
        let header = SegmentHeader { has_offset_gaps: false, compacted: Some(compacted), ..self.header };
        self.layout.stop_storing();
        self.finish_as(&header, next_offset).await
    }

    /// Like `finish`, for a segment whose batches are at the same positions as in the original segment.
    ///
    /// # Errors
    /// The file can't be written.
    pub(crate) async fn finish_plain(self) -> Result<CompactedSegment, StorageError> {
        let (header, next_offset) = (self.header, self.read_end);
        self.finish_as(&header, next_offset).await
    }

    async fn finish_as(
        mut self,
        header: &SegmentHeader,
        next_offset: Offset,
    ) -> Result<CompactedSegment, StorageError> {
        let SegmentHeader { base_offset, created_ms, has_offset_gaps, .. } = *header;
        let (end, largest_timestamp) = (self.end(), self.layout.largest_timestamp());
        let info =
            SegmentInfo { base_offset, next_offset, end, largest_timestamp, created_ms, has_offset_gaps };
        if self.filled > 0 {
            let len = self.filled.next_multiple_of(BLOCK_BYTES);
            let filled = self.filled;
            self.buf.bytes_mut()[filled..len].fill(0);
            self.write(len).await?;
        }
        let file = self.file().await?;
        write_header(&self.files, &file, header).await?;
        file.sync().await?;
        let CompactionWriter { files, dir, temporary_name, layout, .. } = self;
        let segment = Segment::of(&dir, header, &info, layout);
        segment.files.data().adopt(file);
        Ok(CompactedSegment { files, dir, temporary_name, segment })
    }
}

impl CompactedSegment {
    pub(super) fn segment(&self) -> &Segment {
        &self.segment
    }

    pub(super) fn into_segment(self) -> Segment {
        self.segment
    }

    /// Gives the file its final name, durably. From then on recovery uses it instead of the segments that it replaces.
    ///
    /// # Errors
    /// The file can't be renamed.
    pub(crate) async fn rename_into_place(&self) -> Result<(), StorageError> {
        self.files.rename(&self.dir.join(self.temporary_name), self.segment.path()).await?;
        self.files.sync_dir(&self.dir).await?;
        Ok(())
    }
}

/// Removes the file that an interrupted compaction run may have left.
pub(crate) async fn remove_unfinished(files: &Files, dir: &Path) {
    // Errors don't matter. Recovery removes the file too, and the directory may have been deleted with its partition.
    let _ = files.remove(&dir.join(UNFINISHED_FILE_NAME)).await;
}
