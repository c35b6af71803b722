//! Flushes. The appends of all partitions are written first. Then all files are flushed at the same time.
//!
//! Writing and flushing are separate steps, so that one group of appends can be written while an earlier one is being
//! flushed. Groups are written one after the other, because a group may begin in the block in which the previous one
//! ends.

use super::segment::{SealedChunk, WrittenPart, write_header};
use super::{PartitionLog, StorageError};
use crate::status::{Claim, Work};
use futures_lite::future::zip;
use ringlog_base::{Offset, join_all};
use ringlog_io::{File, Files, FlushScope, IoError, SealedBuf};
use ringlog_log::segment::{SegmentHeader, block_ceil};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Maximum number of directories that are flushed concurrently. Each flush needs a file descriptor.
const DIR_SYNCS_MAX: usize = 32;

/// If a stopping broker has to flush more files than this, it flushes the whole file system instead.
const SYNCS_MAX: usize = 16;

/// The writes to the file of one segment.
struct SegmentWrites<F: Files> {
    base: Offset,
    path: PathBuf,
    file: Option<F::File>,
    is_name_durable: bool,
    header: SegmentHeader,
    chunks: Vec<SealedChunk<F>>,
    /// The segment's written part after these writes.
    written: WrittenPart,
    /// The file's final length, if the segment takes no more appends.
    truncate_at: Option<u64>,
}

impl<F: Files> SegmentWrites<F> {
    async fn write(&mut self, files: &F, pace: &impl AsyncFn(usize)) -> Result<(), StorageError> {
        let file = match &self.file {
            Some(file) => file.clone(),
            None => {
                let file = files.create(&self.path).await?;
                write_header(files, &file, &self.header).await?;
                self.file.insert(file).clone()
            }
        };
        for chunk in &self.chunks {
            pace(chunk.sealed.len()).await;
            file.write(chunk.position, &chunk.sealed).await?;
        }
        if let Some(end) = self.truncate_at {
            file.truncate(end).await?;
        }
        Ok(())
    }
}

/// Why a log is flushed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlushKind {
    /// Appended batches have to become durable. A log may have several of these jobs in progress.
    Commit,
    /// The batches are already durable in the journal, and are copied to the segment files in the background. The
    /// journal accepts further batches meanwhile.
    WriteBehind,
}

/// The result of `begin_flush`.
pub enum FlushStart<F: Files> {
    /// Everything is written already.
    NothingToWrite,
    /// The flush has to wait for another flush job, or for `end_preallocation`.
    Deferred,
    Job(FlushJob<F>),
}

/// The part of a flush that concerns one partition.
pub struct FlushJob<F: Files> {
    dir: PathBuf,
    segments: Vec<SegmentWrites<F>>,
    /// The log end offset when the job began.
    upto: Offset,
    kind: FlushKind,
    /// Size of the batches that are neither in an earlier job nor in the journal.
    bytes: usize,
    /// `Some` if the job ran out of space or file descriptors.
    shortage: Option<StorageError>,
    _claim: Claim,
}

impl<F: Files> FlushJob<F> {
    /// Size of the batches that are neither in an earlier job nor in the journal.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Bytes that the job writes to files.
    #[must_use]
    pub fn file_bytes(&self) -> usize {
        let chunks = self.segments.iter().flat_map(|segment| &segment.chunks);
        chunks.map(|chunk| chunk.sealed.len()).sum()
    }

    /// After the flush everything below this offset is durable.
    #[must_use]
    pub fn upto(&self) -> Offset {
        self.upto
    }

    /// The lack of space or file descriptors that prevented the write, if any. Pass the job to `PartitionLog::requeue`
    /// then.
    #[must_use]
    pub fn shortage(&self) -> Option<&StorageError> {
        self.shortage.as_ref()
    }

    /// Marks the job as out of space without attempting its write.
    pub fn refuse(&mut self) {
        self.shortage = Some(IoError::NoSpace(self.dir.clone()).into());
    }

    /// Writes all segments, one chunk after the other. `pace` gets the size of each chunk, and can delay its write. If
    /// space runs out, that is noted in `shortage`.
    ///
    /// # Errors
    /// A write failed. The log directory must not be used any more.
    pub async fn write(&mut self, files: &F, pace: &impl AsyncFn(usize)) -> Result<(), StorageError> {
        for segment in &mut self.segments {
            match segment.write(files, pace).await {
                Err(error) if error.is_shortage() => {
                    self.shortage = Some(error);
                    return Ok(());
                }
                outcome => outcome?,
            }
        }
        Ok(())
    }

    /// Makes a single chunk of an existing file durable with one operation instead of a write and a flush. Returns
    /// false, and does nothing, if the job has more to write. Returns true also if there was no space: then `shortage`
    /// has the error. No earlier job of the partition may be waiting for its flush, because this operation makes only
    /// its own bytes durable.
    ///
    /// # Errors
    /// The write failed. The log directory must not be used any more.
    pub async fn write_durable(&mut self) -> Result<bool, StorageError> {
        let [SegmentWrites { file: Some(file), is_name_durable: true, chunks, truncate_at: None, .. }] =
            &self.segments[..]
        else {
            return Ok(false);
        };
        let [chunk] = &chunks[..] else { return Ok(false) };
        match file.write_durable(chunk.position, &chunk.sealed).await.map_err(StorageError::from) {
            Err(error) if error.is_shortage() => self.shortage = Some(error),
            outcome => outcome?,
        }
        Ok(true)
    }

    fn creates_file(&self) -> bool {
        self.segments.iter().any(|segment| !segment.is_name_durable)
    }
}

impl<F: Files> PartitionLog<F> {
    /// Creates a flush job for everything that was appended since the last job.
    pub fn begin_flush(&mut self, kind: FlushKind) -> FlushStart<F> {
        if self.is_truncating() {
            // Everything was flushed before the truncation began.
            return FlushStart::NothingToWrite;
        }
        let waits_for_commit =
            kind == FlushKind::WriteBehind && (self.is_committing() || self.dirty_bytes > 0);
        if self.waits_for_preallocation() || self.is_writing_behind() || waits_for_commit {
            return FlushStart::Deferred;
        }
        let dir = self.dir.clone();
        let _claim = self.status.claim(match kind {
            FlushKind::Commit => Work::Commit,
            FlushKind::WriteBehind => Work::WriteBehind,
        });
        let mut job = FlushJob { dir, segments: Vec::new(), upto: 0, kind, bytes: 0, shortage: None, _claim };
        job.bytes = std::mem::take(&mut self.dirty_bytes);
        // A commit includes all batches that an earlier, failed commit has left unwritten.
        self.must_retry &= kind == FlushKind::WriteBehind;
        let (key, cache, last) = (self.key, self.cache.clone(), self.segments.len() - 1);
        for (index, segment) in self.segments.iter_mut().enumerate() {
            segment.seal_for_flush(&cache, kind);
            if segment.pending.is_empty() {
                continue;
            }
            let chunks = std::mem::take(&mut segment.pending);
            job.upto = segment.next;
            job.segments.push(SegmentWrites {
                base: segment.base,
                path: segment.path.clone(),
                file: segment.file.borrow().clone(),
                is_name_durable: segment.is_name_durable,
                header: segment.header(key),
                chunks,
                written: WrittenPart {
                    end: segment.end,
                    next: segment.next,
                    largest_timestamp: segment.index.borrow().largest_timestamp(),
                },
                truncate_at: (index < last).then(|| block_ceil(segment.end)),
            });
        }
        if job.segments.is_empty() {
            // The batches of a journal entry that failed may already be in another job.
            self.cache.remove_unwritten(job.bytes);
            return FlushStart::NothingToWrite;
        }
        self.journaled.begin_flush();
        FlushStart::Job(job)
    }

    /// Whether some batches aren't durable and can't use the journal, so they need a flush of the segment files.
    pub(super) fn is_committing(&self) -> bool {
        self.status.has(Work::Commit) || self.must_retry
    }

    /// Stores the handles of the files that a written job has created, so that the next job writes to the same files.
    pub fn note_files(&mut self, job: &FlushJob<F>) {
        for done in &job.segments {
            if let Some(segment) = self.segments.iter_mut().rfind(|segment| segment.base == done.base) {
                segment.file.borrow_mut().clone_from(&done.file);
            }
        }
    }

    /// Updates the log after a job has become durable. Jobs end in the order in which they began. Returns whether the
    /// durable offset has advanced.
    pub fn end_flush(&mut self, job: FlushJob<F>) -> bool {
        self.cache.remove_unwritten(job.bytes);
        self.journaled.end_flush();
        let advances = job.upto > self.durable;
        self.durable = self.durable.max(job.upto);
        for done in job.segments {
            if let Some(segment) = self.segments.iter_mut().rfind(|segment| segment.base == done.base) {
                segment.end_write(done.written);
                if done.truncate_at.is_some() {
                    segment.allocated = 0;
                }
                segment.is_name_durable = true;
            }
        }
        advances
    }

    /// Returns a job that ran out of space to the log; the next job writes all of it again. Its bytes no longer count
    /// as unwritten, because they could otherwise block appends to partitions that have space.
    pub fn requeue(&mut self, job: FlushJob<F>) {
        self.cache.remove_unwritten(job.bytes);
        self.must_retry |= job.kind == FlushKind::Commit;
        self.journaled.flush_failed();
        for undone in job.segments {
            if let Some(segment) = self.segments.iter_mut().rfind(|segment| segment.base == undone.base) {
                let newer = std::mem::replace(&mut segment.pending, undone.chunks);
                segment.pending.extend(newer);
                *segment.file.borrow_mut() = undone.file;
            }
        }
    }
}

/// Flushes jobs whose writes are complete, which makes everything up to each job's `upto` durable. Even a file that
/// hasn't grown is flushed, because its blocks may be shared with a copy (`docs/adr/0030-full-disks.md`).
///
/// # Errors
/// A flush failed. The log directory must not be used any more.
pub async fn flush_jobs<F: Files>(files: &F, jobs: &[&FlushJob<F>]) -> Result<(), StorageError> {
    let mut written: BTreeMap<&Path, &F::File> = BTreeMap::new();
    for segment in jobs.iter().flat_map(|job| &job.segments) {
        written.insert(&segment.path, segment.file.as_ref().expect("a written segment has a file"));
    }
    join_all(written.into_values().map(File::sync)).await.into_iter().collect::<Result<(), _>>()?;
    let creating = jobs.iter().filter(|job| job.creates_file());
    let dirs = Vec::from_iter(creating.map(|job| &job.dir).collect::<BTreeSet<_>>());
    for some in dirs.chunks(DIR_SYNCS_MAX) {
        for (dir, outcome) in some.iter().zip(join_all(some.iter().map(|dir| files.sync_dir(dir))).await) {
            match outcome {
                // The other flushes may have taken the last descriptors.
                Err(IoError::NoDescriptors(_)) => files.sync_dir(dir).await?,
                outcome => outcome?,
            }
        }
    }
    Ok(())
}

/// Makes jobs durable like `flush_jobs`, but with one flush of the file system if there are many. Only for a broker
/// that is stopping, because this also waits for what other programs have written.
///
/// # Errors
/// A flush failed. The log directory must not be used any more.
pub async fn flush_last_jobs<F: Files>(files: &F, jobs: &[&FlushJob<F>]) -> Result<(), StorageError> {
    let mut segments = jobs.iter().flat_map(|job| &job.segments);
    match segments.find_map(|segment| segment.file.as_ref()) {
        Some(file) if shares_flush(files, jobs.len()) => Ok(file.sync_file_system().await?),
        _ => flush_jobs(files, jobs).await,
    }
}

/// Whether one flush of the file system should replace separate flushes of `count` files.
pub(crate) fn shares_flush(files: &impl Files, count: usize) -> bool {
    count > SYNCS_MAX && files.flush_scope() == FlushScope::Device
}

/// Writes all jobs concurrently. A job that runs out of space notes that itself.
///
/// # Errors
/// A write failed. The log directory must not be used any more.
pub async fn write_jobs<F: Files>(files: &F, jobs: &mut [FlushJob<F>]) -> Result<(), StorageError> {
    match jobs {
        [] => Ok(()),
        [job] => job.write(files, &async |_| {}).await,
        _ => {
            let (left, right) = jobs.split_at_mut(jobs.len() / 2);
            let (left, right) = Box::pin(zip(write_jobs(files, left), write_jobs(files, right))).await;
            left.and(right)
        }
    }
}
