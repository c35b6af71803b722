//! Reads the segments to be compacted, batch by batch. These reads bypass the tail cache, because no client is likely
//! to need the same records soon.

use super::PartitionLog;
use super::compaction_writer::CompactionWriter;
use super::reader::SegmentReader;
use super::scanner::SegmentScanner;
use super::segment::Segment;
use super::source::SegmentSource;
use crate::files::StorageError;
use bytes::Bytes;
use ringlog_base::Offset;
use ringlog_base::limits::SEGMENT_HEADER_BYTES;
use ringlog_log::scheduler::Step;
use ringlog_log::segment::{SegmentHeader, UNFINISHED_FILE_NAME};
use ringlog_wire::batch::BatchMeta;
use std::rc::Rc;

/// A segment as it was when the compaction run began.
pub(crate) struct CompactionSource {
    /// The base offset.
    pub base: Offset,
    /// Offset after the last record.
    pub next: Offset,
    created_ms: i64,
    reader: SegmentReader,
    source: Rc<SegmentSource>,
}

impl CompactionSource {
    /// All segments that can be read now.
    #[must_use]
    pub(crate) fn all(log: &PartitionLog) -> Vec<Self> {
        let durable = log.segments.iter().take_while(|segment| segment.has_durable());
        durable.map(|segment| CompactionSource::of(segment, log)).collect()
    }

    fn of(segment: &Segment, log: &PartitionLog) -> Self {
        let (reader, source) = (SegmentReader::of(segment, log), Rc::new(segment.source(&log.journal)));
        CompactionSource {
            base: segment.base,
            next: segment.next,
            created_ms: segment.created_ms,
            reader,
            source,
        }
    }

    /// Total size of the batches.
    #[must_use]
    pub(crate) fn batch_bytes(&self) -> u64 {
        self.reader.end() - SEGMENT_HEADER_BYTES as u64
    }

    /// Opens the segment. Its file stays open for all readers, because it may soon be removed.
    ///
    /// # Errors
    /// The file can't be opened.
    pub(crate) async fn read(&self) -> Result<CompactionReader<'_>, StorageError> {
        let (reader, source, start) = (&self.reader, &self.source, (self.base, SEGMENT_HEADER_BYTES as u64));
        reader.open().await?;
        let scanner = SegmentScanner::new(source.clone(), start, reader.end(), reader.expected());
        Ok(CompactionReader { reader, source, scanner })
    }

    /// Creates the writer of the segment that replaces this one and, as far as they fit, the following segments.
    pub(crate) fn writer(&self) -> CompactionWriter {
        let own = self.source.files();
        let header = SegmentHeader::plain(own.id().partition, self.base, self.created_ms);
        CompactionWriter::new(&self.source.journal().files, own.dir(), header, UNFINISHED_FILE_NAME)
    }
}

/// Reads one segment from start to end.
pub(crate) struct CompactionReader<'a> {
    reader: &'a SegmentReader,
    source: &'a SegmentSource,
    scanner: SegmentScanner,
}

impl CompactionReader<'_> {
    /// The size of the next batch, or 0 at the end.
    ///
    /// # Errors
    /// The file can't be read.
    pub(crate) async fn next_bytes(&mut self) -> Result<usize, StorageError> {
        if self.scanner.is_at_end() { Ok(0) } else { self.scanner.next_bytes().await }
    }

    /// Returns the next batch, or `None` at the end.
    ///
    /// # Errors
    /// The file can't be read, or is damaged. Compaction must not write damaged records with a new CRC.
    pub(crate) async fn next(&mut self) -> Result<Option<(BatchMeta, Bytes)>, StorageError> {
        if self.scanner.is_at_end() {
            return Ok(None);
        }
        self.scanner.next().await?.map(Some).map_err(|_| self.reader.corrupt(self.scanner.place().1))
    }

    /// Returns what was read since the last call.
    pub(crate) fn take_step(&mut self) -> Step {
        Step { read: self.scanner.take_bytes_read(), reads: self.source.take_disk_reads(), written: 0 }
    }

    /// Builds the error for the last returned batch, whose CRC is valid but whose records can't be decoded.
    #[must_use]
    pub(crate) fn undecodable(&self) -> StorageError {
        StorageError::Undecodable { path: self.reader.path().to_owned(), position: self.scanner.place().1 }
    }
}
