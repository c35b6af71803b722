//! Sorting: copies the bytes of a log from the journal to its segment files. The bytes aren't verified here. What is
//! damaged in the journal is damaged in the file too, where readers and the scrubber find it and a repair mends it.

use super::checkpoint::read_checkpoint;
use super::scanner::{is_unreadable, read_header};
use super::segment::{Segment, write_header};
use super::{PartitionLog, StorageError};
use crate::journal::Journal;
use crate::source::SegmentSource;
use crate::status::{Claim, Work};
use ringlog_base::limits::{BLOCK_BYTES, CHUNK_BYTES_MAX, SEGMENT_HEADER_BYTES};
use ringlog_base::{Offset, join_all};
use ringlog_io::{File, Files, IoError, WriteBuf};
use ringlog_log::journal::{JournalMark, JournaledLog, JournaledSegment};
use ringlog_log::segment::{SegmentHeader, SegmentName, block_ceil, block_floor};
use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// The bytes that a job copies to the file of one segment.
struct SegmentSort<F: Files> {
    header: SegmentHeader,
    source: SegmentSource<F>,
    /// The next position to write, a multiple of the block size, and the position after the last byte.
    at: u64,
    to: u64,
    /// The file's name may not be durable.
    is_new: bool,
    /// The first position that couldn't be read.
    damaged_at: Option<u64>,
}

impl<F: Files> SegmentSort<F> {
    fn new(header: SegmentHeader, source: SegmentSource<F>, to: u64) -> Self {
        let sorted = source.placement.borrow().sorted;
        let is_new = sorted <= SEGMENT_HEADER_BYTES as u64;
        SegmentSort { header, source, at: block_floor(sorted), to, is_new, damaged_at: None }
    }

    /// Opens the file, or creates it. A file that has gone missing is created again, so that sorting never gets stuck.
    async fn prepare_file(&mut self) -> Result<(), IoError> {
        let files = &self.source.journal.files;
        let file = match self.source.open_file().await {
            Ok(_) if !self.is_new => return Ok(()),
            Ok(file) if read_header(&file).await? == Some(self.header) => return Ok(()),
            // The file is left over from an earlier empty segment with the same base offset, or from a crash.
            Ok(file) => file,
            Err(IoError::NotFound(_)) => files.create(&self.source.path).await?,
            Err(error) => return Err(error),
        };
        self.is_new = true;
        write_header(files, &file, &self.header).await?;
        *self.source.file.borrow_mut() = Some(file);
        Ok(())
    }

    /// Writes the next bytes, and returns their number. The last block is filled up with zeros.
    async fn write_step(&mut self, step_bytes: usize) -> Result<usize, IoError> {
        let len = usize::try_from(self.to - self.at).map_or(step_bytes, |left| left.min(step_bytes));
        let size = len.next_multiple_of(BLOCK_BYTES);
        let mut buf = self.source.journal.files.alloc(size);
        let (bytes, padding) = buf.bytes_mut().split_at_mut(len);
        padding.fill(0);
        match self.source.fill(self.at, bytes).await {
            Err(error) if is_unreadable(&error) => self.fill_by_blocks(bytes).await?,
            outcome => outcome?,
        }
        self.source.open_file().await?.write(self.at, &buf.seal(size)).await?;
        self.at += size as u64;
        Ok(size)
    }

    /// Reads a range that has bad sectors, so that only their blocks are missing.
    async fn fill_by_blocks(&mut self, bytes: &mut [u8]) -> Result<(), IoError> {
        for (block, position) in bytes.chunks_mut(BLOCK_BYTES).zip((self.at..).step_by(BLOCK_BYTES)) {
            // The first block may begin with bytes from the file, which a bad sector in the journal must not cost.
            let sorted = self.source.placement.borrow().sorted.clamp(position, position + BLOCK) - position;
            let (old, new) = block.split_at_mut(usize::try_from(sorted).unwrap_or(0).min(block.len()));
            for (from, part) in [(position, old), (position + sorted, new)] {
                match self.source.fill(from, part).await {
                    Err(error) if is_unreadable(&error) => {
                        part.fill(0);
                        self.damaged_at.get_or_insert(from);
                    }
                    outcome => outcome?,
                }
            }
        }
        Ok(())
    }
}

/// Copies bytes of one log to its segment files.
pub(crate) struct SortJob<F: Files> {
    dir: PathBuf,
    segments: Vec<SegmentSort<F>>,
    /// The number of segments whose files are ready.
    prepared: usize,
    /// `None` if the log isn't open.
    _claim: Option<Claim>,
}

impl<F: Files> SortJob<F> {
    /// The bytes that are left to write.
    pub(crate) fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.to.saturating_sub(segment.at)).sum()
    }

    /// Makes one write of at most `step_bytes`, a multiple of the block size. Returns its size; `None` if all is written.
    ///
    /// # Errors
    /// A file operation failed. Unless that was for lack of space or file descriptors, the log directory must not be
    /// used any more.
    pub(crate) async fn write_step(&mut self, step_bytes: usize) -> Result<Option<usize>, StorageError> {
        let Some(next) = self.segments.iter().position(|segment| segment.at < segment.to) else {
            return Ok(None);
        };
        if next >= self.prepared {
            self.segments[next].prepare_file().await?;
            self.prepared = next + 1;
        }
        Ok(Some(self.segments[next].write_step(step_bytes).await?))
    }

    fn files(&self) -> Vec<F::File> {
        self.segments.iter().filter_map(|segment| segment.source.file.borrow().clone()).collect()
    }

    /// Makes the written bytes durable. Each file is flushed, because no other flush covers blocks that it shares with a
    /// copy (`docs/adr/0030-full-disks.md`).
    ///
    /// # Errors
    /// A flush failed.
    pub(crate) async fn flush(&self, files: &F) -> Result<(), StorageError> {
        join_all(self.files().iter().map(File::sync)).await.into_iter().collect::<Result<(), _>>()?;
        if self.segments.iter().any(|segment| segment.is_new) {
            files.sync_dir(&self.dir).await?;
        }
        Ok(())
    }

    /// Makes this job and all other written jobs durable, by a flush of the file system.
    ///
    /// # Errors
    /// The flush failed.
    pub(crate) async fn flush_file_system(&self) -> Result<(), StorageError> {
        Ok(self.files().first().expect("a job writes a file").sync_file_system().await?)
    }
}

impl<F: Files> PartitionLog<F> {
    /// The segments that may have bytes which are only in the journal.
    fn unsorted_segments(&self) -> impl Iterator<Item = &Segment<F>> {
        let first = self.segments.partition_point(|segment| segment.base < self.unsorted_from);
        self.segments.range(first..)
    }

    /// The address of the log's first byte that is only in the journal.
    pub(super) fn first_unsorted(&self) -> Option<u64> {
        self.unsorted_segments().find_map(|segment| segment.placement.borrow().first_unsorted())
    }

    /// The address from which the journal must keep its entries for this log. Segments that retention has removed are
    /// still needed until the checkpoint says so.
    pub(crate) fn needed_from(&self) -> Option<u64> {
        let removed = self.removed_unsorted.filter(|(_, start)| self.checkpointed_start < *start);
        removed.map(|(address, _)| address).or_else(|| self.first_unsorted())
    }

    /// Whether everything that was appended is in the segment files.
    pub(crate) fn is_sorted(&self) -> bool {
        self.first_unsorted().is_none()
    }

    /// The bytes that are only in the journal, as a restart would find them.
    pub(crate) fn journaled(&self) -> JournaledLog {
        let journaled = |it: &Segment<F>| JournaledSegment {
            header: it.header(self.key),
            placement: it.placement.borrow().clone(),
        };
        let segments =
            self.unsorted_segments().filter(|segment| !segment.is_sorted()).map(journaled).collect();
        JournaledLog { segments, ..JournaledLog::default() }
    }

    /// The extents and the bytes below an address that are only in the journal.
    pub(crate) fn count_unsorted(&self, upto: u64) -> (u64, u64) {
        let add = |(extents, bytes): (u64, u64), segment: &Segment<F>| {
            let placement = segment.placement.borrow();
            let (from, to) = (placement.sorted, placement.position_at(upto));
            (extents + placement.count_extents(from, to) as u64, bytes + to.saturating_sub(from))
        };
        self.unsorted_segments().fold((0, 0), add)
    }

    /// Begins to sort the durable bytes below an address, but not more than `bytes_max`. `None` if there are none, or
    /// other work has the files.
    pub(crate) fn begin_sort(&self, upto: u64, mut bytes_max: u64) -> Option<SortJob<F>> {
        if self.is_truncating() || self.status.has(Work::Sort) {
            return None;
        }
        let mut segments = Vec::new();
        for segment in self.unsorted_segments().filter(|segment| !segment.is_sorted()) {
            let placement = segment.placement.borrow();
            let to = placement.position_at(upto).min(segment.durable.end).min(placement.sorted + bytes_max);
            if to > placement.sorted {
                bytes_max -= to - placement.sorted;
                segments.push(SegmentSort::new(segment.header(self.key), segment.source(&self.journal), to));
            }
            if to < segment.end {
                break;
            }
        }
        let _claim = Some(self.status.claim(Work::Sort));
        (!segments.is_empty()).then(|| SortJob { dir: self.dir.clone(), segments, prepared: 0, _claim })
    }

    /// Records that a job is durable. Returns the damage that it has come across.
    pub(crate) fn end_sort(&mut self, job: SortJob<F>) -> Vec<StorageError> {
        let mut damage = Vec::new();
        for SegmentSort { source, to, damaged_at, .. } in job.segments {
            let mut placement = source.placement.borrow_mut();
            placement.sorted = to;
            placement.forget_sorted(self.journal.cached_from());
            damage.extend(
                damaged_at.map(|position| StorageError::Corrupt { path: source.path.clone(), position }),
            );
        }
        let first = self.unsorted_segments().find(|segment| !segment.is_sorted()).or(self.segments.back());
        self.unsorted_from = first.map_or(0, |segment| segment.base);
        damage
    }

    /// Forgets where the journal has sorted bytes below an address, because the cache has evicted them.
    pub(crate) fn forget_sorted(&self, below: u64) {
        for (index, segment) in self.segments.iter().rev().enumerate() {
            let mut placement = segment.placement.borrow_mut();
            if index > 0 && !placement.has_extents() {
                break;
            }
            placement.forget_sorted(below);
        }
    }
}

/// Writes what a restart has found in the journal to the segment files, durably. The files keep their bytes where the
/// journal has a hole, and after the journal's last byte.
pub(super) async fn sort_found<F: Files>(
    journal: &Rc<Journal<F>>,
    dir: &Path,
    found: &[JournaledSegment],
) -> Result<(), StorageError> {
    let sort = |JournaledSegment { header, placement }: &JournaledSegment| {
        let (path, to) =
            (dir.join(SegmentName::plain(header.base_offset).file_name()), block_ceil(placement.end()));
        let placement = Rc::new(RefCell::new(placement.clone()));
        let source = SegmentSource { journal: journal.clone(), file: Rc::default(), path, placement };
        SegmentSort { is_new: true, ..SegmentSort::new(*header, source, to) }
    };
    let mut job = SortJob {
        dir: dir.to_owned(),
        segments: found.iter().map(sort).collect(),
        prepared: 0,
        _claim: None,
    };
    while job.write_step(CHUNK_BYTES_MAX).await?.is_some() {}
    job.flush(&journal.files).await
}

/// Sorts the bytes of a log that isn't open, as far as its checkpoint calls them valid. `convert` translates the
/// checkpoint's mark. Returns the offset up to which the journal shows the log to be durable.
pub(crate) async fn sort_unopened<F: Files>(
    journal: &Rc<Journal<F>>,
    dir: &Path,
    log: &JournaledLog,
    convert: fn(JournalMark) -> JournalMark,
) -> Result<Option<Offset>, StorageError> {
    let checkpoint = match read_checkpoint(&journal.files, dir).await {
        // Recovery handles the damage.
        Err(error) if error.is_damage() => None,
        read => read?,
    };
    let (checkpoint, _) = checkpoint.unwrap_or_default();
    let valid = log.valid_part(journal.id.get(), checkpoint.first_entry.map(convert), &checkpoint.cuts);
    match sort_found(journal, dir, &valid.segments).await {
        // The partition was deleted, or its directory is lost. Recovery detects a loss from the returned offset.
        Ok(()) | Err(StorageError::Io(IoError::NotFound(_))) => Ok(valid.end.map(|(_, next)| next)),
        Err(error) => Err(error),
    }
}
