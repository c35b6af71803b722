//! Checks that the files of a log still contain what was written to them. The files are reopened by path, because an
//! open file stays readable after it was removed or replaced.

use super::checkpoint::read_checkpoint;
use super::read::SegmentReader;
use super::scanner::{SegmentScanner, open_if_present, read_header};
use super::segment::Segment;
use super::{PartitionLog, StorageError};
use crate::source::SegmentSource;
use crate::status::Work;
use ringlog_base::limits::SEGMENT_HEADER_BYTES;
use ringlog_base::{Offset, TopicPartition};
use ringlog_io::Files;
use ringlog_log::checkpoint::CHECKPOINT_FILE_NAME;
use ringlog_log::damage::parse_loss_file_name;
use ringlog_log::index::Index;
use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;

/// Size of one read. It is small because commits on the same device wait for it.
const STEP_BYTES: usize = 256 << 10;

/// The check of one segment.
pub(crate) struct SegmentCheck<F: Files> {
    source: SegmentSource<F>,
    /// Whether some of the batches are sorted. The others are read from the journal.
    has_file: bool,
    key: TopicPartition,
    base: Offset,
    reader: SegmentReader,
}

impl<F: Files> SegmentCheck<F> {
    /// The offset after the checked part of the log.
    #[must_use]
    pub(crate) fn next_offset(&self) -> Offset {
        self.reader.next
    }

    /// Verifies the header and every batch. `pace` gets the size of each read. If it returns false, the check ends.
    ///
    /// # Errors
    /// The segment is damaged, or can't be opened.
    pub(crate) async fn run(&self, mut pace: impl AsyncFnMut(usize) -> bool) -> Result<(), StorageError> {
        let reader = &self.reader;
        if self.has_file {
            let file = open_if_present(&self.source.journal.files, &reader.path)
                .await?
                .ok_or_else(|| reader.corrupt(0))?;
            let header = read_header(&file).await?;
            if header.is_none_or(|header| (header.partition, header.base_offset) != (self.key, self.base)) {
                return Err(reader.corrupt(0));
            }
            *self.source.file.borrow_mut() = Some(file);
        }
        let (source, start) = (Rc::new(self.source.clone()), (self.base, SEGMENT_HEADER_BYTES as u64));
        let mut scanner =
            SegmentScanner::new(Some(source), start, reader.end, reader.expected()).with_step(STEP_BYTES);
        while !scanner.is_at_end() {
            scanner.next().await?.map_err(|_| reader.corrupt(scanner.place().1))?;
            let read = scanner.take_bytes_read();
            if read > 0 && !pace(read).await {
                break;
            }
        }
        Ok(())
    }
}

/// The check that a segment's file is in its directory.
pub(crate) struct NameCheck {
    path: PathBuf,
    /// Identifies the segment.
    index: Rc<RefCell<Index>>,
}

/// The check of a log's checkpoint.
pub(crate) struct CheckpointCheck<F: Files> {
    files: F,
    dir: PathBuf,
    durable: Offset,
}

impl<F: Files> CheckpointCheck<F> {
    /// Reads the checkpoint.
    ///
    /// # Errors
    /// It is damaged, missing, or older than the last one that was written.
    pub(crate) async fn run(&self) -> Result<(), StorageError> {
        let found = read_checkpoint(&self.files, &self.dir).await?;
        match found.map_or(0, |(checkpoint, _)| checkpoint.durable.max(checkpoint.log_start)) < self.durable {
            true => Err(StorageError::Corrupt { path: self.dir.join(CHECKPOINT_FILE_NAME), position: 0 }),
            false => Ok(()),
        }
    }
}

impl<F: Files> PartitionLog<F> {
    /// The segments that have durable batches and aren't known to be damaged, oldest first.
    fn checkable_segments(&self) -> impl Iterator<Item = &Segment<F>> {
        self.segments.iter().filter(|segment| segment.facts().is_some() && segment.damaged_at.is_none())
    }

    /// The checks of the segments from an offset on.
    pub(crate) fn segment_checks(&self, from: Offset) -> impl Iterator<Item = SegmentCheck<F>> {
        self.checkable_segments().filter(move |segment| segment.base >= from).map(|segment| SegmentCheck {
            source: SegmentSource { file: Rc::default(), ..segment.source(&self.journal) },
            has_file: segment.has_file(),
            key: self.key,
            base: segment.base,
            reader: SegmentReader::of(segment, self),
        })
    }

    pub(crate) fn name_checks(&self) -> Vec<NameCheck> {
        let check =
            |segment: &Segment<F>| NameCheck { path: segment.path.clone(), index: segment.index.clone() };
        self.checkable_segments().filter(|segment| segment.has_file()).map(check).collect()
    }

    /// Returns an error if a segment's file is missing from `names`, a directory listing that was taken after `check`
    /// was created.
    pub(crate) fn find_missing(&self, check: &NameCheck, names: &[String]) -> Option<StorageError> {
        let name = check.path.file_name()?.to_str()?;
        let is_missing = names.binary_search_by(|other| other.as_str().cmp(name)).is_err();
        (is_missing && self.keeps_file_of(&check.index))
            .then(|| StorageError::Corrupt { path: check.path.clone(), position: 0 })
    }

    /// Whether the checked segment is still part of the log, and isn't being truncated or replaced.
    pub(crate) fn is_unchanged(&self, check: &SegmentCheck<F>) -> bool {
        self.keeps_file_of(&check.reader.index)
    }

    fn keeps_file_of(&self, index: &Rc<RefCell<Index>>) -> bool {
        let is_same = |segment: &Segment<F>| Rc::ptr_eq(&segment.index, index);
        !self.is_truncating() && !self.status.has(Work::Replacement) && self.segments.iter().any(is_same)
    }

    #[must_use]
    pub(crate) fn checkpoint_check(&self) -> CheckpointCheck<F> {
        CheckpointCheck {
            files: self.journal.files.clone(),
            dir: self.dir.clone(),
            durable: self.checkpointed_durable,
        }
    }

    /// Whether the checkpoint hasn't advanced since the check began, and no truncation is in progress.
    #[must_use]
    pub(crate) fn is_checkpoint_unchanged(&self, check: &CheckpointCheck<F>) -> bool {
        !self.is_truncating() && self.checkpointed_durable == check.durable
    }

    /// Forgets the lost offset ranges whose loss files the operator has removed. `names` is a listing of the directory,
    /// and `before` has the ranges that were known before that listing.
    pub(crate) fn forget_lost(&mut self, before: &[std::ops::Range<Offset>], names: &[String]) {
        let recorded: Vec<_> = names.iter().filter_map(|name| parse_loss_file_name(name)).collect();
        self.lost.retain(|offsets| recorded.contains(offsets) || !before.contains(offsets));
    }
}
