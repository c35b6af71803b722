//! A log that isn't open, but still has bytes in the journal: it waits for a repair, couldn't be opened, or was set
//! aside. Nobody writes its checkpoints, so it can't give up parts of its extents. It is sorted as a whole instead.

use super::PartitionLog;
use super::checkpoint::CheckpointJob;
use super::found::{FoundLog, FoundSegment, LogPlace, write_durable_note};
use super::salvage::{Salvaged, salvage};
use super::segment::Segment;
use super::sort::{SortJob, SortRange};
use super::status::Claim;
use crate::files::{StorageError, read_checkpoint};
use crate::journal::{Holds, Journal, LOST_FILE_NAME, may_concern};
use ringlog_base::limits::CHUNK_BYTES_MAX;
use ringlog_base::{Offset, TopicPartition};
use ringlog_log::checkpoint::Checkpoint;
use ringlog_log::layout::Extent;
use std::cell::{Ref, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;

pub(crate) struct DetachedLog {
    journal: Rc<Journal>,
    dir: PathBuf,
    key: TopicPartition,
    /// Each segment with the position up to which the checkpoint in the directory covers it.
    segments: Vec<(Segment, u64)>,
    /// Everything below this offset was durable.
    durable: Offset,
    has_lost_checkpoint: bool,
    /// What the log needs of the journal until `sort_uncovered` is done.
    holds: RefCell<Holds>,
}

impl DetachedLog {
    /// Closes the log. Its batches that aren't durable yet are dropped.
    pub(crate) fn of(log: PartitionLog) -> Self {
        let is_covered = |segment: &Segment| segment.next <= log.checkpointed.durable;
        let covered_end = |segment: &Segment| {
            if is_covered(segment) {
                segment.end
            } else {
                segment.layout().find(|it| it.offset <= log.checkpointed.durable).map_or(0, |it| it.position)
            }
        };
        let segments = log.segments.iter().map(|segment| (segment.clone(), covered_end(segment))).collect();
        DetachedLog {
            journal: log.journal,
            dir: log.dir,
            key: log.key,
            segments,
            durable: log.durable,
            has_lost_checkpoint: false,
            holds: log.holds.into(),
        }
    }

    /// Finds a log by its directory. `None` if that takes a search of the journal, and `may_search` forbids it.
    ///
    /// # Errors
    /// The directory is missing, or a file operation fails for another reason than damage. Unless `skips_unreadable`, no
    /// read may fail if the log is without its checkpoint.
    pub(crate) async fn find(
        journal: &Rc<Journal>,
        place: LogPlace<'_>,
        may_search: bool,
        skips_unreadable: bool,
    ) -> Result<Option<Self>, StorageError> {
        let (files, watch) = (&journal.files, journal.read_errors.watch());
        let check_reads = |found: &FoundLog| {
            watch
                .check(&|path| found.has_lost_checkpoint && !skips_unreadable && may_concern(place.dir, path))
        };
        let found = FoundLog::begin(journal, place, files.list(place.dir).await?).await?;
        check_reads(&found)?;
        if found.has_lost_checkpoint && !may_search {
            return Ok(None);
        }
        // The journal will give up what an older checkpoint refers to.
        files.sync_dir(place.dir).await?;
        let found = found.with_segments(journal, place).await?;
        check_reads(&found)?;
        let holds = Holds::new(
            found.segments.iter().any(|it| !it.fragments.is_empty()) && !found.has_lost_checkpoint,
        );
        let whole = |FoundSegment { mut segment, .. }: FoundSegment| {
            let (covered_end, end) = (segment.end, segment.layout().end());
            (segment.end, segment.durable.end) = (end, end);
            (segment, covered_end)
        };
        let (segments, durable) = (found.segments.into_iter().map(whole).collect(), found.durable);
        Ok(Some(DetachedLog {
            journal: journal.clone(),
            dir: place.dir.to_owned(),
            key: place.key,
            segments,
            durable,
            has_lost_checkpoint: found.has_lost_checkpoint,
            holds: holds.into(),
        }))
    }

    /// The same log after its directory was renamed.
    pub(crate) fn moved_to(&self, dir: &Path) -> Self {
        let moved = |(segment, covered_end): &(Segment, u64)| {
            (
                Segment { files: segment.files.reopened(dir, segment.layout().clone()), ..segment.clone() },
                *covered_end,
            )
        };
        let (segments, holds) = (self.segments.iter().map(moved).collect(), self.holds.take().into());
        DetachedLog { journal: self.journal.clone(), dir: dir.to_owned(), segments, holds, ..*self }
    }

    /// Whether a read that began while the log was open may still need its files.
    pub(crate) fn is_being_read(&self) -> bool {
        self.segments.iter().any(|(segment, _)| Rc::strong_count(&segment.files) > 1)
    }

    pub(crate) fn holds(&self) -> Ref<'_, Holds> {
        self.holds.borrow()
    }

    pub(crate) fn for_each_extent(&self, mut visit: impl FnMut(&Extent)) {
        self.segments.iter().for_each(|(segment, _)| segment.layout().extents().iter().for_each(&mut visit));
    }

    /// The bytes that are only in the journal.
    pub(crate) fn unsorted_bytes(&self) -> u64 {
        let mut bytes = 0;
        self.for_each_extent(|extent| bytes += extent.bytes());
        bytes
    }

    /// Sorts the bytes that the checkpoint doesn't cover. From then on the directory says all about the log.
    ///
    /// # Errors
    /// A file can't be written, or can't be read although `skips_unreadable` is false.
    pub(crate) async fn sort_uncovered(&self, skips_unreadable: bool) -> Result<(), StorageError> {
        let files = &self.journal.files;
        if self.holds().is_empty() {
            return Ok(());
        }
        for (segment, covered_end) in &self.segments {
            let watch = self.journal.read_errors.watch();
            if !self.sort_from(segment, *covered_end, skips_unreadable).await? {
                let check_reads = || watch.check(&|path| !skips_unreadable && may_concern(&self.dir, path));
                check_reads()?;
                let files = segment.source(&self.journal).without_index().await?.files().clone();
                check_reads()?;
                self.sort_from(&Segment { files, ..segment.clone() }, *covered_end, skips_unreadable).await?;
                check_reads()?;
            }
        }
        write_durable_note(files, &self.dir, self.durable).await?;
        self.holds.take();
        Ok(())
    }

    /// Sorts a segment from a position on. Returns false if a damaged index or a read error has prevented that.
    async fn sort_from(
        &self,
        segment: &Segment,
        position: u64,
        skips_unreadable: bool,
    ) -> Result<bool, StorageError> {
        let wanted = [(segment, SortRange::From(position))].into_iter();
        let Some(mut job) = SortJob::new(&self.journal, wanted, u64::MAX, None) else { return Ok(true) };
        if skips_unreadable {
            job.skip_unreadable();
        }
        while job.write_step(CHUNK_BYTES_MAX).await?.is_some() {}
        job.flush(&self.journal.files).await?;
        let is_complete = job.is_complete();
        self.end_sort(job);
        Ok(is_complete)
    }

    /// Begins to sort the oldest bytes, up to about `bytes_max`. `None` if the files have all bytes.
    pub(crate) fn begin_sort(&self, bytes_max: u64, claim: Claim) -> Option<SortJob> {
        SortJob::new(
            &self.journal,
            self.segments.iter().map(|(segment, _)| (segment, SortRange::From(0))),
            bytes_max,
            Some(claim),
        )
    }

    /// Records that a job is durable. The journal may free the sorted fragments at once, although the checkpoint still
    /// names them: a reader turns to the segment's file for each fragment that the journal lacks. Returns whether the job
    /// has changed an extent.
    pub(crate) fn end_sort(&self, job: SortJob) -> bool {
        let (sorted, _) = job.note_sorted();
        sorted.iter().for_each(|extent| self.journal.released.add(extent));
        !sorted.is_empty()
    }

    /// Writes a checkpoint that needs no journal, after all bytes were sorted. If the checkpoint was lost, the new one
    /// lets a recovery scan all files, and know that it may lack records.
    ///
    /// # Errors
    /// A file can't be written.
    pub(crate) async fn finish(&self) -> Result<(), StorageError> {
        let files = &self.journal.files;
        let watch = self.journal.read_errors.watch();
        let stored = read_checkpoint(files, &self.dir, self.key).await;
        watch.check(&|path| !self.has_lost_checkpoint && path.starts_with(&self.dir))?;
        let mut checkpoint = match stored {
            Ok(Some(checkpoint)) if !self.has_lost_checkpoint => {
                if checkpoint.segments.iter().all(|it| it.layout.extents.is_empty()) {
                    return Ok(());
                }
                checkpoint
            }
            Err(error) if !error.is_damage() => return Err(error),
            Ok(None) if !self.has_lost_checkpoint => return Ok(()),
            _ => {
                files.create(&self.dir.join(LOST_FILE_NAME)).await?;
                // The checkpoint must not be found without the marker.
                files.sync_dir(&self.dir).await?;
                let start = self.segments.first().map_or(0, |(first, _)| first.base);
                let generation = self.journal.streams.generation_after(Default::default());
                Checkpoint { log_start: start, local_start: start, generation, ..Checkpoint::default() }
            }
        };
        checkpoint.segments.iter_mut().for_each(|segment| segment.layout.extents.clear());
        CheckpointJob::of(&self.dir, self.key, &checkpoint).run(files).await
    }

    /// Reads valid batches from an offset on.
    ///
    /// # Errors
    /// A file operation fails for another reason than damage.
    pub(crate) async fn salvage(&self, from: Offset) -> Result<Salvaged, StorageError> {
        salvage(&self.journal, self.segments.iter().map(|(segment, _)| segment), from).await
    }
}
