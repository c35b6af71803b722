//! Checks that the files of a log still contain what was written to them. The files are reopened by path, because an
//! open file stays readable after it was removed or replaced.

use super::PartitionLog;
use super::reader::SegmentReader;
use super::scanner::{SegmentScanner, read_header};
use super::segment::Segment;
use super::source::SegmentSource;
use crate::files::{StorageError, is_unreadable, read_checkpoint};
use ringlog_base::limits::SEGMENT_HEADER_BYTES;
use ringlog_base::memory::WorkMemory;
use ringlog_base::{Offset, TopicPartition};
use ringlog_io::{Files, World, resize_work_memory};
use ringlog_log::checkpoint::CHECKPOINT_FILE_NAME;
use ringlog_log::layout::{Layout, PAGE_BYTES};
use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;

/// Size of one read. It is small because commits on the same device wait for it.
const STEP_BYTES: usize = 256 << 10;

/// The check of one segment.
pub(crate) struct SegmentCheck {
    /// The segment as it was when the check began, with files of its own.
    source: SegmentSource,
    reader: SegmentReader,
}

impl SegmentCheck {
    /// The check of the first segment from an offset on.
    pub(crate) fn first_from(log: &PartitionLog, from: Offset) -> Option<Self> {
        log.segments.checkable().find(|segment| segment.base >= from).map(|segment| SegmentCheck {
            source: SegmentSource::new(
                &log.journal,
                segment.files.reopened(&log.dir, segment.layout().clone()),
            ),
            reader: SegmentReader::of(segment, log),
        })
    }

    /// The offset after the checked part of the log.
    #[must_use]
    pub(crate) fn next_offset(&self) -> Offset {
        self.reader.next_offset()
    }

    /// Verifies the header, the index and every batch. `pace` gets the bytes and the number of reads of each step. If it
    /// returns false, the check ends.
    ///
    /// # Errors
    /// The segment is damaged, or can't be opened.
    pub(crate) async fn run(
        &self,
        world: &World,
        mut memory: WorkMemory,
        mut pace: impl AsyncFnMut(usize, u32) -> bool,
    ) -> Result<(), StorageError> {
        let (reader, source, id) = (&self.reader, &self.source, self.source.files().id());
        let needs_file = source.files().layout().needs_file() || !source.files().layout().is_stored();
        if needs_file {
            let header = read_header(&source.file().await?.ok_or_else(|| reader.corrupt(0))?).await?;
            if header
                .is_none_or(|header| (header.partition, header.base_offset) != (id.partition, id.base_offset))
            {
                return Err(reader.corrupt(0));
            }
        }
        let pages = source.files().layout().pages();
        for number in 0..pages {
            source
                .page(number)
                .await
                .map_err(|error| if is_unreadable(&error) { reader.corrupt(0) } else { error.into() })?;
            if !pace(PAGE_BYTES, 1).await {
                return Ok(());
            }
        }
        let start = (id.base_offset, SEGMENT_HEADER_BYTES as u64);
        let source = Rc::new(source.clone());
        let mut scanner =
            SegmentScanner::new(source.clone(), start, reader.end(), reader.expected()).with_step(STEP_BYTES);
        while !scanner.is_at_end() {
            resize_work_memory(world, &mut memory, scanner.next_bytes().await?).await;
            scanner.next().await?.map_err(|_| reader.corrupt(scanner.place().1))?;
            memory.release();
            let read = scanner.take_bytes_read();
            // A pause for the time of failed reads would only delay the report of the damage.
            if read > 0 && !scanner.has_met_unreadable() && !pace(read, source.take_disk_reads().max(1)).await
            {
                break;
            }
        }
        Ok(())
    }

    /// Whether the checked segment is still part of the log, and isn't being truncated or replaced.
    pub(crate) fn is_current(&self, log: &PartitionLog) -> bool {
        log.segment_with(self.reader.layout()).is_some()
    }
}

/// The check that the files of a segment are in its directory.
pub(crate) struct NameCheck {
    paths: Vec<PathBuf>,
    /// Identifies the segment.
    layout: Rc<RefCell<Layout>>,
}

/// The check of a log's checkpoint.
pub(crate) struct CheckpointCheck {
    files: Files,
    dir: PathBuf,
    key: TopicPartition,
    durable: Offset,
}

impl CheckpointCheck {
    #[must_use]
    pub(crate) fn of(log: &PartitionLog) -> Self {
        CheckpointCheck {
            key: log.key,
            files: log.journal.files.clone(),
            dir: log.dir.clone(),
            durable: log.checkpointed.durable,
        }
    }

    /// Reads the checkpoint.
    ///
    /// # Errors
    /// It is damaged, missing, or older than the last one that was written.
    pub(crate) async fn run(&self) -> Result<(), StorageError> {
        let found = read_checkpoint(&self.files, &self.dir, self.key).await?;
        if found.map_or(0, |checkpoint| checkpoint.durable.max(checkpoint.log_start)) < self.durable {
            Err(StorageError::Corrupt { path: self.dir.join(CHECKPOINT_FILE_NAME), position: 0 })
        } else {
            Ok(())
        }
    }

    /// Whether the checkpoint hasn't advanced since the check began, and no truncation is in progress.
    #[must_use]
    pub(crate) fn is_current(&self, log: &PartitionLog) -> bool {
        !log.is_truncating() && log.checkpointed.durable == self.durable
    }
}

impl NameCheck {
    pub(crate) fn all(log: &PartitionLog) -> Vec<Self> {
        let check = |segment: &Segment| NameCheck {
            paths: segment.needed_paths().map(PathBuf::from).collect(),
            layout: segment.files.shared_layout().clone(),
        };
        log.segments.checkable().map(check).filter(|check| !check.paths.is_empty()).collect()
    }

    /// Returns an error if a segment's file is missing from `names`, a directory listing that was taken after this check
    /// was created.
    pub(crate) fn find_missing(&self, log: &PartitionLog, names: &[String]) -> Option<StorageError> {
        let mut needed = self.paths.iter().filter_map(|path| path.file_name()?.to_str());
        let is_missing = needed.any(|name| names.binary_search_by(|other| other.as_str().cmp(name)).is_err());
        let segment = log.segment_with(&self.layout).filter(|_| is_missing)?;
        Some(StorageError::Corrupt { path: segment.path().to_owned(), position: 0 })
    }
}
