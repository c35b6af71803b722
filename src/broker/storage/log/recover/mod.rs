//! Recovers the log of a partition after a restart.
//!
//! Recovery trusts the checkpoint for the part of the log that it covers. For the batches after that part, the indexes
//! of the journal have all that is needed to restore producers and leader epochs. The batches themselves stay where they
//! are, and are verified when they are read. Only what the journal has lost is scanned, in the segment's file.
//!
//! If the log ends in an incomplete batch that no flush is known to cover, that write was interrupted, and the batch is
//! removed. Anything else that isn't a valid batch is damage, and so is a missing file. Damage in the part that the
//! checkpoint covers is repaired while the log is open. A gap after it makes recovery fail until it is repaired.

mod one_segment;

use super::append::AppendState;
use super::checkpoint::{CheckpointJob, Checkpointed};
use super::create::create_whole_dir;
use super::found::{FoundLog, FoundSegment, LogPlace, parse_durable_note, write_durable_note};
use super::loss::{LostOffsets, record_lost_end};
use super::markers::Neighbours;
use super::read_aheads::ReadAheads;
use super::reindex::REBUILT_EXTENSION;
use super::repair::{DamagedSegment, PartialRecovery, REPAIRED_FILE_NAME, RepairJob};
use super::scanner::Expected;
use super::segment::Segment;
use super::segments::Segments;
use super::status::LogStatus;
use super::truncate::{parse_cut_note, truncate_file};
use super::{LogConf, PartitionLog};
use crate::files::{Awaited, MissingFile, ReadWatch, StorageError, create_durable_dir, remove_if_exists};
use crate::journal::{Holds, Journal, LOST_FILE_NAME, data_file_at, may_concern};
use ringlog_base::limits::SEGMENT_HEADER_BYTES;
use ringlog_base::{LeaderEpoch, Offset};
use ringlog_io::{Files, IoError};
use ringlog_log::checkpoint::{CHECKPOINT_FILE_NAME, CHECKPOINTED_FILE_NAME, Checkpoint};
use ringlog_log::journal::Generation;
use ringlog_log::segment::{SegmentHeader, UNFINISHED_FILE_NAME};
use ringlog_log::state::RecoveredState;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::path::Path;
use std::rc::Rc;

/// The log to open, and what is known about it.
#[derive(Clone)]
pub(crate) struct OpenLog<'a> {
    pub place: LogPlace<'a>,
    pub read_aheads: &'a Rc<ReadAheads>,
    pub conf: LogConf,
    /// The latest leader epoch. No valid batch has a higher epoch.
    pub epoch_max: LeaderEpoch,
    /// Whether no other replica is known to have all acknowledged records.
    pub is_last_replica: bool,
    /// The partition has no other replica. The log then stays closed for the files that it may need.
    pub is_only_copy: bool,
    /// The files that the start had to read, and couldn't.
    pub unreplayed: &'a [MissingFile],
    /// Whether the operator has given up some files.
    pub is_given_up: &'a dyn Fn(&[MissingFile]) -> bool,
    /// No other replica exists, and the operator hasn't given up the log's directory.
    pub(crate) awaits_dir: bool,
    /// The cluster counts on this replica to have all acknowledged records.
    pub is_relied_on: bool,
    /// The whole file system was flushed since the previous process ended.
    pub is_synced: bool,
    /// Whether the directory of a new log already exists durably.
    pub has_dir: bool,
    /// The generation for a new log, if the journal may have fragments of an earlier log of the same partition.
    pub generation: Option<Generation>,
}

impl OpenLog<'_> {
    /// The last complete replica waits for reads too, because the others may lack acknowledged records.
    fn awaits(&self, files: &[MissingFile]) -> bool {
        let has_read = || files.iter().any(|it| matches!(it.awaited, Awaited::Read(_)));
        (self.is_only_copy || (self.is_last_replica && has_read())) && !(self.is_given_up)(files)
    }

    /// Call this before a step that takes unread bytes for absent.
    fn require_reads(&self, watch: &ReadWatch, matters: &dyn Fn(&Path) -> bool) -> Result<(), NotRecovered> {
        let files = watch.unreadable(matters);
        if self.awaits(&files) { Err(NotRecovered::AwaitsReads(files)) } else { Ok(()) }
    }
}

/// A log, and the initial state of its replica.
pub(crate) struct RecoveredLog {
    pub log: PartitionLog,
    pub state: RecoveredState,
    /// Damage that didn't prevent opening the log, although the log may lack records.
    pub tolerated: Option<StorageError>,
}

/// Why a log isn't open.
pub(crate) enum NotRecovered {
    /// A segment has to be repaired first.
    NeedsRepair(Box<RepairJob>),
    /// A missing file of the journal may have records that the checkpoint doesn't cover.
    AwaitsFiles,
    /// Only these files can tell what the log has, and their reads fail.
    AwaitsReads(Vec<MissingFile>),
    /// The directory is missing, although the log has had records.
    AwaitsDir,
    /// `Corrupt` means that it is unknown what the log lacks, and another replica is complete. Otherwise a file can't be
    /// read or written.
    Failed(StorageError),
}

impl<E: Into<StorageError>> From<E> for NotRecovered {
    fn from(error: E) -> Self {
        NotRecovered::Failed(error.into())
    }
}

/// A recovery in progress.
struct Recovery<'a> {
    journal: &'a Rc<Journal>,
    files: &'a Files,
    open: OpenLog<'a>,
    found: FoundLog,
    watch: ReadWatch,
    /// The segments that were recovered so far, and their end.
    segments: Segments,
    next_offset: Offset,
    state: RecoveredState,
    /// The journal or the directory was lost, and may have had records of this log.
    has_lost_records: bool,
    /// Whether the directory has been flushed since its last change.
    is_dir_synced: bool,
}

impl RecoveredLog {
    /// Opens a partition's log after a restart.
    pub(crate) async fn recover(
        journal: &Rc<Journal>,
        open: OpenLog<'_>,
    ) -> Result<RecoveredLog, NotRecovered> {
        let (files, place, watch) = (&journal.files, open.place, journal.read_errors.watch());
        let found = FoundLog::begin(journal, place, list_log_dir(journal, &open).await?).await?;
        // The other files have all batches, so an unreadable checkpoint is worth a wait only without other replicas.
        open.require_reads(&watch, &|path| open.is_only_copy && path.starts_with(place.dir))?;
        let watch = journal.read_errors.watch();
        let corrupt = |name| StorageError::Corrupt { path: place.dir.join(name), position: 0 };
        let has_lost_records = found.names.iter().any(|name| name.starts_with(LOST_FILE_NAME));
        if open.awaits(open.unreplayed) && (has_lost_records || found.has_lost_checkpoint) {
            return Err(NotRecovered::AwaitsFiles);
        }
        if found.has_lost_checkpoint && !open.is_last_replica {
            // Only the checkpoint knows which records were deleted, and which fragments of the journal were truncated.
            return Err(corrupt(CHECKPOINT_FILE_NAME).into());
        }
        if has_lost_records && open.is_relied_on && !open.is_last_replica {
            return Err(corrupt(LOST_FILE_NAME).into());
        }
        let tolerated = (found.has_lost_checkpoint.then(|| corrupt(CHECKPOINT_FILE_NAME)))
            .or(has_lost_records.then(|| corrupt(LOST_FILE_NAME)));
        let found = found.with_segments(journal, place).await?;
        open.require_reads(&watch, &|path| found.has_lost_checkpoint && may_concern(place.dir, path))?;
        let Checkpoint { log_start, local_start, producers, epochs, .. } = found.checkpoint.clone();
        let state = RecoveredState { log_start, producers, epochs, ..RecoveredState::default() };
        let (next_offset, is_dir_synced) = (local_start, open.is_synced || place.was_clean);
        let mut recovery = Recovery {
            journal,
            files,
            open,
            found,
            watch,
            segments: Segments::default(),
            next_offset,
            state,
            has_lost_records,
            is_dir_synced,
        };
        let has_inherited = recovery.found.segments.iter().any(|it| !it.fragments.is_empty());
        recovery.run().await?;
        Ok(RecoveredLog { tolerated, ..recovery.finish(has_inherited) })
    }

    /// Makes void all fragments in the journal that the log doesn't have now. Call this before the first append.
    ///
    /// # Errors
    /// The checkpoint can't be written, and the log must not be used.
    pub(crate) async fn begin_generation(&mut self) -> Result<(), StorageError> {
        let log = &mut self.log;
        log.generation = log.journal.streams.generation_after(log.generation);
        let mut job = CheckpointJob::begin(log, &self.state);
        job.run(&log.journal.files).await?;
        job.end(log);
        Ok(())
    }
}

/// Lists a partition's directory, which is created if it is missing.
async fn list_log_dir(journal: &Journal, open: &OpenLog<'_>) -> Result<Vec<String>, NotRecovered> {
    let (files, LogPlace { dir, key, journaled, was_clean, .. }) = (&journal.files, open.place);
    match files.list(dir).await {
        Err(IoError::NotFound(_)) => {}
        listed => return Ok(listed?),
    }
    let had_records = journaled.is_some() || journal.receipts.of(key).is_some();
    // A missing directory is normal if the partition was created just before a crash, or while this broker was down.
    let is_loss = open.is_relied_on && (was_clean || had_records);
    if (had_records || is_loss) && open.awaits_dir {
        return Err(NotRecovered::AwaitsDir);
    }
    if had_records {
        // Only the checkpoint knew which files have the log's batches, and these have to be erased.
        journal.released.add_files(journal.inherited().files().iter().map(|it| it.id()));
    }
    let marker = is_loss.then_some(LOST_FILE_NAME);
    if marker.is_some() || open.generation.is_some() {
        create_whole_dir(files, open.place, open.generation.unwrap_or_default(), marker).await?
    } else {
        create_durable_dir(files, dir).await?
    }
    Ok(files.list(dir).await?)
}

impl Recovery<'_> {
    async fn run(&mut self) -> Result<(), NotRecovered> {
        let dir = self.open.place.dir;
        self.remove_leftovers().await?;
        match self.recover_segments().await {
            Err(NotRecovered::NeedsRepair(_)) if self.open.awaits(self.open.unreplayed) => {
                return Err(NotRecovered::AwaitsFiles);
            }
            Err(error @ NotRecovered::NeedsRepair(_)) => {
                // The repair can go on without the note.
                let _ = write_durable_note(self.files, dir, self.found.durable).await;
                return Err(error);
            }
            outcome => outcome?,
        }
        // Only the checkpoint knows the end of a log whose records have all expired.
        let has_lost_end = self.has_lost_records || (self.found.has_lost_checkpoint && self.next_offset == 0);
        if has_lost_end && self.open.is_last_replica && self.open.is_relied_on {
            // Nothing says how many records are missing, and no other replica has them.
            let (partition, end) = (self.open.place.key, self.next_offset);
            tracing::error!(%partition, end, "a log may have lost its end: the offsets from there on are given out again");
            let name = record_lost_end(self.files, dir, end).await?;
            self.found.names.push(name);
        }
        for name in self.found.names.clone() {
            if parse_durable_note(&name).is_some() || name.starts_with(LOST_FILE_NAME) {
                self.remove(&name).await?;
            }
        }
        if !self.is_dir_synced {
            self.files.sync_dir(dir).await?;
        }
        Ok(())
    }

    /// Call this before bytes are cut off the log's files as an interrupted write.
    fn require_reads(&self) -> Result<(), NotRecovered> {
        self.open.require_reads(&self.watch, &|path| path.starts_with(self.open.place.dir))
    }

    /// Removes the files that an interrupted deletion, compaction, repair or truncation has left.
    async fn remove_leftovers(&mut self) -> Result<(), StorageError> {
        let (dir, mut leftovers) = (self.open.place.dir, std::mem::take(&mut self.found.leftovers));
        let is_unfinished = |name: &&String| {
            [UNFINISHED_FILE_NAME, REPAIRED_FILE_NAME].contains(&name.as_str())
                || name.ends_with(REBUILT_EXTENSION)
        };
        leftovers.extend(self.found.names.iter().filter(is_unfinished).cloned());
        if !leftovers.is_empty() || self.found.checkpoint.is_truncating {
            // The checkpoint or the rename that has made them obsolete must be durable first.
            self.files.sync_dir(dir).await?;
        }
        for name in leftovers {
            self.remove(&name).await?;
        }
        if std::mem::take(&mut self.found.checkpoint.is_truncating) {
            if let Some(FoundSegment { segment, .. }) =
                self.found.segments.last().filter(|last| last.segment.compacted.is_none())
                && let Some(file) = segment.source(self.journal).file().await?
            {
                truncate_file(self.files, &file, segment.end).await?;
            }
            self.files.sync_dir(dir).await?;
            CheckpointJob::of(dir, self.open.place.key, &self.found.checkpoint).run(self.files).await?;
        }
        Ok(())
    }

    async fn recover_segments(&mut self) -> Result<(), NotRecovered> {
        let mut found = VecDeque::from(std::mem::take(&mut self.found.segments));
        if let Some(first) = found.front().map(|first| first.segment.base) {
            if first > self.next_offset && !self.found.has_lost_checkpoint {
                // Segments are deleted only after a checkpoint has moved the log start offset.
                return Err(self.missing_segment(first, first));
            }
            if first > self.found.checkpoint.durable {
                // Only a lost checkpoint knew the markers among the earlier records, which the object store may have.
                self.state.producers.note_sparse_below(first);
            }
            self.next_offset = first;
            self.state.log_start = self.state.log_start.max(first);
        }
        while let Some(it) = found.pop_front() {
            let (base, is_compacted, durable) =
                (it.segment.base, it.segment.compacted.is_some(), self.found.durable);
            if base > self.next_offset && (durable > self.next_offset || is_compacted) {
                return Err(self.missing_segment(if is_compacted { base } else { base.min(durable) }, base));
            }
            let paths = it.segment.paths();
            let Some(mut segment) =
                self.recover_segment(it, found.front().map(|next| next.segment.base)).await?
            else {
                self.require_reads()?;
                // Remove the newest first, so that no segment seems to be missing after a crash.
                for path in found.iter().rev().flat_map(|later| later.segment.paths()).chain(paths) {
                    remove_if_exists(self.files, &path).await?;
                    self.files.sync_dir(self.open.place.dir).await?;
                }
                self.report_cut();
                break;
            };
            if self.found.lacks_file(self.journal, &segment).await? {
                segment.damaged_at = Some(0);
            }
            self.next_offset = segment.next;
            self.segments.push_back(segment);
        }
        if self.next_offset < self.found.durable {
            return Err(self.missing_segment(self.found.durable, Offset::MAX));
        }
        let open: Offset = self.state.producers.describe().map(|it| Offset::from(it.open_offset >= 0)).sum();
        if self.has_lost_records && self.open.is_only_copy && open > 0 {
            // The lost end may have had a marker for each open transaction, which no coordinator would send again.
            return Err(self.missing_segment(self.next_offset + open, Offset::MAX));
        }
        if !self.segments.back().is_some_and(|last| last.layout().is_stored()) {
            let segment = self.empty_segment();
            self.segments.push_back(segment);
        }
        Ok(())
    }

    /// An empty segment after the segments that were recovered so far.
    fn empty_segment(&self) -> Segment {
        let LogPlace { dir, key, now_ms, .. } = self.open.place;
        Segment::new(dir, &SegmentHeader::plain(key, self.next_offset, now_ms))
    }

    fn report_cut(&self) {
        let (partition, end) = (self.open.place.key, self.next_offset);
        let what = "cut off the end of a log: the last write was interrupted, or is damaged";
        tracing::warn!(%partition, end, "{what}");
    }

    /// The offsets and leader epochs to expect in the unscanned rest of a segment.
    fn expected(&self, segment: &Segment, limit: Offset) -> Expected {
        Expected {
            has_offset_gaps: segment.may_have_offset_gaps(),
            limit,
            epochs: self.state.epochs.clone(),
            epochs_upto: self.found.checkpoint.durable.max(self.next_offset),
            epoch_max: self.open.epoch_max,
        }
    }

    /// The error for a segment that once had the batches below `durable`, and ends before `limit`.
    fn needs_repair(&self, segment: &Segment, durable: Offset, limit: Offset) -> NotRecovered {
        let checkpointed = self.found.checkpoint.durable;
        let (end, mut unread) = (checkpointed.max(self.next_offset), self.open.unreplayed.to_vec());
        let is_searched = |path: &Path| self.found.has_lost_checkpoint && data_file_at(path).is_some();
        unread.extend(self.watch.unreadable(&is_searched));
        let recovery =
            PartialRecovery { producers: self.state.producers.as_of(end), end, checkpointed, unread };
        let damaged = DamagedSegment {
            position: if segment.is_empty() { 0 } else { segment.end },
            header: segment.header(),
            compacted_next: segment.compacted.map(|_| segment.next),
            durable,
            end: segment.compacted.map(|_| segment.end).filter(|end| *end > SEGMENT_HEADER_BYTES as u64),
            known_end: segment.end,
            expected: self.expected(segment, limit),
            log_start: self.state.log_start,
            may_have_holes: self.has_lost_records || !segment.layout().extents().is_empty(),
            may_begin_earlier: segment.base == self.found.checkpoint.local_start,
            is_compacted: self.open.conf.compaction.is_some(),
            is_cleaned: segment.base < self.found.checkpoint.first_dirty,
            neighbours: Neighbours::of(self.segments.iter(), segment.base),
            recovery: Some(Rc::new(recovery)),
        };
        NotRecovered::NeedsRepair(Box::new(RepairJob::new(segment.source(self.journal), damaged)))
    }

    /// The error for a missing segment that should follow the segments recovered so far.
    fn missing_segment(&self, durable: Offset, limit: Offset) -> NotRecovered {
        self.needs_repair(&self.empty_segment(), durable, limit)
    }

    async fn remove(&mut self, name: &str) -> Result<(), IoError> {
        self.is_dir_synced = false;
        remove_if_exists(self.files, &self.open.place.dir.join(name)).await
    }

    fn finish(mut self, has_inherited: bool) -> RecoveredLog {
        let (log_end, FoundLog { checkpoint, names, .. }) = (self.next_offset, &self.found);
        self.state.log_end = log_end;
        self.state.log_start = self.state.log_start.min(log_end);
        self.state.high_watermark = checkpoint.high_watermark.clamp(self.state.log_start, log_end);
        // The owner keeps the epochs of records that are only in an object store.
        let mut epochs = self.state.epochs.clone();
        epochs.truncate_start(self.state.log_start);
        self.state.producers.truncate_start(self.state.log_start);
        self.state.producers.forget_aborted(checkpoint.first_dirty);
        let first_dirty = checkpoint.first_dirty.min(log_end);
        let log = PartitionLog {
            journal: self.journal.clone(),
            read_aheads: self.open.read_aheads.clone(),
            dir: self.open.place.dir.to_owned(),
            key: self.open.place.key,
            conf: self.open.conf,
            segments: self.segments,
            log_start: self.state.log_start,
            epochs: Rc::new(RefCell::new(epochs)),
            lost: LostOffsets::recorded_in(names),
            durable: log_end,
            first_dirty,
            cut_epoch: names.iter().filter_map(|name| parse_cut_note(name)).max(),
            appended_ms: self.open.place.now_ms,
            generation: checkpoint.generation,
            writer: AppendState::default(),
            holds: Holds::new(has_inherited),
            status: LogStatus::default(),
            checkpointed: Checkpointed {
                log_start: checkpoint.log_start,
                durable: checkpoint.durable,
                first_dirty,
                has_marker: names.iter().any(|name| name == CHECKPOINTED_FILE_NAME),
                has_old_pages: false,
            },
            obsolete_files: Vec::new(),
            departure: None,
        };
        RecoveredLog { log, state: self.state, tolerated: None }
    }
}
