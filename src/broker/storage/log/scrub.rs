//! Checks that the files of a log still contain what was written to them. The files are reopened by path, because an
//! open file stays readable after it was removed or replaced.

use super::checkpoint::read_checkpoint;
use super::reader::SegmentReader;
use super::scanner::{SegmentScanner, read_header};
use super::segment::Segment;
use super::{PartitionLog, StorageError};
use crate::read_errors::is_unreadable;
use crate::source::SegmentSource;
use crate::status::Work;
use ringlog_base::limits::SEGMENT_HEADER_BYTES;
use ringlog_base::memory::WorkMemory;
use ringlog_base::{Offset, TopicPartition};
use ringlog_io::{Files, World, resize_work_memory};
use ringlog_log::checkpoint::CHECKPOINT_FILE_NAME;
use ringlog_log::damage::parse_loss_file_name;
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
    /// Reads the checkpoint.
    ///
    /// # Errors
    /// It is damaged, missing, or older than the last one that was written.
    pub(crate) async fn run(&self) -> Result<(), StorageError> {
        let found = read_checkpoint(&self.files, &self.dir, self.key).await?;
        match found.map_or(0, |checkpoint| checkpoint.durable.max(checkpoint.log_start)) < self.durable {
            true => Err(StorageError::Corrupt { path: self.dir.join(CHECKPOINT_FILE_NAME), position: 0 }),
            false => Ok(()),
        }
    }
}

impl PartitionLog {
    /// The segments that have durable batches and aren't known to be damaged, oldest first.
    fn checkable_segments(&self) -> impl Iterator<Item = &Segment> {
        self.segments.iter().filter(|segment| segment.has_durable() && segment.damaged_at.is_none())
    }

    /// The checks of the segments from an offset on.
    pub(crate) fn segment_checks(&self, from: Offset) -> impl Iterator<Item = SegmentCheck> {
        self.checkable_segments().filter(move |segment| segment.base >= from).map(|segment| SegmentCheck {
            source: SegmentSource::new(
                &self.journal,
                segment.files.reopened(&self.dir, segment.layout().clone()),
            ),
            reader: SegmentReader::of(segment, self),
        })
    }

    pub(crate) fn name_checks(&self) -> Vec<NameCheck> {
        let check = |segment: &Segment| NameCheck {
            paths: segment.needed_paths().map(PathBuf::from).collect(),
            layout: segment.files.shared_layout().clone(),
        };
        self.checkable_segments().map(check).filter(|check| !check.paths.is_empty()).collect()
    }

    /// Returns an error if a segment's file is missing from `names`, a directory listing that was taken after `check`
    /// was created.
    pub(crate) fn find_missing(&self, check: &NameCheck, names: &[String]) -> Option<StorageError> {
        let mut needed = check.paths.iter().filter_map(|path| path.file_name()?.to_str());
        let is_missing = needed.any(|name| names.binary_search_by(|other| other.as_str().cmp(name)).is_err());
        let segment = self.segment_with(&check.layout).filter(|_| is_missing)?;
        Some(StorageError::Corrupt { path: segment.path().to_owned(), position: 0 })
    }

    /// Whether the checked segment is still part of the log, and isn't being truncated or replaced.
    pub(crate) fn is_unchanged(&self, check: &SegmentCheck) -> bool {
        self.segment_with(check.reader.layout()).is_some()
    }

    /// The segment that has this layout, unless segments are being truncated or replaced.
    pub(super) fn segment_with(&self, layout: &Rc<RefCell<Layout>>) -> Option<&Segment> {
        let found = self.segments.iter().find(|segment| Rc::ptr_eq(segment.files.shared_layout(), layout));
        found.filter(|_| !self.is_truncating() && !self.status.has(Work::Replacement))
    }

    /// Whether the log has ever had a batch or a checkpoint.
    pub(crate) fn has_stored(&self) -> bool {
        self.durable > 0 || self.checkpointed.has_marker
    }

    #[must_use]
    pub(crate) fn checkpoint_check(&self) -> CheckpointCheck {
        CheckpointCheck {
            key: self.key,
            files: self.journal.files.clone(),
            dir: self.dir.clone(),
            durable: self.checkpointed.durable,
        }
    }

    /// Whether the checkpoint hasn't advanced since the check began, and no truncation is in progress.
    #[must_use]
    pub(crate) fn is_checkpoint_unchanged(&self, check: &CheckpointCheck) -> bool {
        !self.is_truncating() && self.checkpointed.durable == check.durable
    }

    /// Forgets the lost offset ranges whose loss files the operator has removed. `names` is a listing of the directory,
    /// and `before` has the ranges that were known before that listing.
    pub(crate) fn forget_lost(&mut self, before: &[std::ops::Range<Offset>], names: &[String]) {
        let recorded: Vec<_> = names.iter().filter_map(|name| parse_loss_file_name(name)).collect();
        self.lost.retain(|offsets| recorded.contains(offsets) || !before.contains(offsets));
    }
}
