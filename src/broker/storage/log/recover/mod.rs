//! Recovers the log of a partition after a restart.
//!
//! Recovery trusts the checkpoint for the part of the log that it covers. The batches there are verified when they are
//! read. Everything after that part is scanned, which also restores the producers, leader epochs and indexes.
//!
//! The end of a log may be only in the journal, and stays there. If the log is damaged, that end is sorted into the
//! files first, so that a repair needn't know the journal.
//!
//! If the log ends in an incomplete batch that no flush is known to cover, that write was interrupted, and the batch is
//! removed. Anything else that isn't a valid batch is damage, and so is a missing file. Damage in the part that the
//! checkpoint covers is repaired while the log is open. Damage after it makes recovery fail until it is repaired.

mod one_segment;

use super::checkpoint::{CheckpointJob, read_checkpoint};
use super::create::{create_durable_dir, create_whole_dir};
use super::repair::{DamagedSegment, REPAIRED_FILE_NAME};
use super::scanner::{Expected, is_unreadable};
use super::segment::Segment;
use super::sort::sort_found;
use super::{LogConf, PartitionLog, StorageError};
use crate::files::remove_if_exists;
use crate::journal::{Journal, LOST_FILE_NAME};
use crate::status::LogStatus;
use ringlog_base::limits::SEGMENT_HEADER_BYTES;
use ringlog_base::{LeaderEpoch, Offset, TopicPartition};
use ringlog_io::{Files, IoError};
use ringlog_log::checkpoint::{CHECKPOINT_FILE_NAME, Checkpoint};
use ringlog_log::damage::parse_loss_file_name;
use ringlog_log::journal::{Cut, JournalMark, JournaledLog, JournaledSegment};
use ringlog_log::segment::{SegmentName, UNFINISHED_FILE_NAME, split_superseded};
use ringlog_log::state::RecoveredState;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::path::Path;
use std::rc::Rc;

/// The suffix of an empty marker file whose name records how far the log was durable. The file exists while the log
/// waits for a repair.
const DURABLE_SUFFIX: &str = ".durable";

fn parse_durable_note(name: &str) -> Option<Offset> {
    name.strip_suffix(DURABLE_SUFFIX)?.parse().ok()
}

/// The log to open, and what is known about it.
#[derive(Clone, Debug)]
pub(crate) struct OpenLog<'a> {
    /// The partition's directory.
    pub dir: &'a Path,
    pub partition: TopicPartition,
    pub conf: LogConf,
    /// Time by the wall clock.
    pub now_ms: i64,
    /// The latest leader epoch. No valid batch has a higher epoch.
    pub epoch_max: LeaderEpoch,
    /// Whether no other replica is known to have all acknowledged records.
    pub is_last_replica: bool,
    /// The cluster counts on this replica to have all acknowledged records.
    pub is_relied_on: bool,
    /// Whether the previous process stopped cleanly. If not, its last file creations and removals may be only partly
    /// durable.
    pub was_clean: bool,
    /// The whole file system was flushed since the previous process ended.
    pub is_synced: bool,
    /// What the journal has of the log. Recovery takes out the segments when it sorts them.
    pub journaled: Option<&'a RefCell<JournaledLog>>,
    /// How far the log was durable, according to a journal that this start has removed.
    pub replayed_end: Option<Offset>,
    /// Whether the directory of a new log already exists durably.
    pub has_dir: bool,
    /// Where a new log begins in the journal, if the journal may have batches of an earlier log of the same partition.
    pub first_entry: Option<JournalMark>,
}

/// A log, and the initial state of its replica.
pub(crate) struct RecoveredLog<F: Files> {
    pub log: PartitionLog<F>,
    pub state: RecoveredState,
    /// Damage that didn't prevent opening the log, although the log may lack records.
    pub tolerated: Option<StorageError>,
}

/// A recovery in progress.
struct Recovery<'a, F: Files> {
    journal: &'a Rc<Journal<F>>,
    files: &'a F,
    open: OpenLog<'a>,
    /// The log's checkpoint, or the newer one in its summary.
    checkpoint: Checkpoint,
    /// The segments whose last bytes are only in the journal.
    unsorted: Vec<JournaledSegment>,
    /// The file names in the partition's directory.
    names: Vec<String>,
    /// Everything below this offset was durable. The checkpoint's offset may be lower.
    durable: Offset,
    /// The end of the segments that were recovered so far.
    next_offset: Offset,
    state: RecoveredState,
    /// The journal or the directory was lost, and may have had records of this log.
    has_lost_records: bool,
    /// The checkpoint was lost, and with it the log start offset.
    has_lost_checkpoint: bool,
    /// Whether the directory has been flushed since its last change.
    is_dir_synced: bool,
}

impl<F: Files> PartitionLog<F> {
    /// Opens a partition's log after a restart.
    ///
    /// # Errors
    /// `NeedsRepair` names a segment that has to be repaired first. `Corrupt` means that it is unknown what the log
    /// lacks, and another replica is complete. Otherwise a file can't be read or written.
    pub(crate) async fn recover(
        journal: &Rc<Journal<F>>,
        open: OpenLog<'_>,
    ) -> Result<RecoveredLog<F>, StorageError> {
        let files = &journal.files;
        let names = list_log_dir(files, &open).await?;
        let corrupt = |name| StorageError::Corrupt { path: open.dir.join(name), position: 0 };
        let has_segments = names.iter().any(|name| SegmentName::parse(name).is_some());
        let ((mut stored, mut crc), has_lost_checkpoint) = match read_checkpoint(files, open.dir).await {
            Ok(Some(found)) => (found, false),
            // A clean stop writes the checkpoint of every log that has records.
            Ok(None) => (Default::default(), open.was_clean && has_segments),
            Err(error) if error.is_damage() => (Default::default(), true),
            Err(error) => return Err(error),
        };
        let has_lost_records = names.iter().any(|name| name == LOST_FILE_NAME);
        if has_lost_checkpoint && !open.is_last_replica {
            // Only the checkpoint knows which records were deleted, and which bytes of the journal were truncated.
            return Err(corrupt(CHECKPOINT_FILE_NAME));
        }
        if has_lost_records && open.is_relied_on && !open.is_last_replica {
            return Err(corrupt(LOST_FILE_NAME));
        }
        let tolerated = (has_lost_checkpoint.then(|| corrupt(CHECKPOINT_FILE_NAME)))
            .or(has_lost_records.then(|| corrupt(LOST_FILE_NAME)));
        if lower_marks(&mut stored, journal.mark(None)) {
            let mut job = CheckpointJob::of(open.dir, &stored, Vec::new());
            job.run(files).await?;
            crc = job.crc();
        }
        let mut recovery =
            Recovery::new(journal, open, names, &stored, Some(crc).filter(|_| !has_lost_checkpoint));
        (recovery.has_lost_records, recovery.has_lost_checkpoint) = (has_lost_records, has_lost_checkpoint);
        // Refetching the whole log is faster than a repair, which would also put all records into a single segment.
        if has_lost_records && !has_segments && recovery.unsorted.is_empty() && !recovery.open.is_last_replica
        {
            recovery.durable = stored.durable;
        }
        let segments = recovery.run().await?;
        Ok(RecoveredLog { tolerated, ..recovery.finish(segments, &stored, crc) })
    }
}

/// Moves the marks of a checkpoint back to the end of the journal, and returns whether any was beyond it. That happens
/// if damage has taken the journal's last entries unnoticed, and the marks would make new batches void.
fn lower_marks(checkpoint: &mut Checkpoint, end: JournalMark) -> bool {
    let Some(first) = checkpoint.first_entry.as_mut().filter(|mark| mark.journal == end.journal) else {
        return false;
    };
    let addresses = checkpoint.cuts.iter_mut().map(|cut| &mut cut.address).chain([&mut first.address]);
    addresses.filter(|address| **address > end.address).map(|address| *address = end.address).count() > 0
}

/// Lists a partition's directory, which is created if it is missing.
async fn list_log_dir<F: Files>(files: &F, open: &OpenLog<'_>) -> Result<Vec<String>, StorageError> {
    match files.list(open.dir).await {
        Err(IoError::NotFound(_)) => {}
        listed => return Ok(listed?),
    }
    // A missing directory is normal if the partition was created just before a crash, or while this broker was down.
    let had_records = open.journaled.is_some() || open.replayed_end.is_some();
    let marker = (open.is_relied_on && (open.was_clean || had_records)).then_some(LOST_FILE_NAME);
    match marker.is_some() || open.first_entry.is_some() {
        true => create_whole_dir(files, open.dir, open.first_entry, marker).await?,
        false => create_durable_dir(files, open.dir).await?,
    }
    Ok(files.list(open.dir).await?)
}

impl<'a, F: Files> Recovery<'a, F> {
    /// `stored` is the checkpoint in the log's directory. `crc` identifies it, unless it is lost.
    fn new(
        journal: &'a Rc<Journal<F>>,
        open: OpenLog<'a>,
        names: Vec<String>,
        stored: &Checkpoint,
        crc: Option<u32>,
    ) -> Self {
        let journaled = open.journaled.map(RefCell::borrow);
        let summary = journaled
            .as_ref()
            .and_then(|log| log.summary.as_ref())
            .filter(|it| Some(it.checkpoint_crc) == crc);
        let newer = summary.and_then(|summary| Checkpoint::decode(summary.checkpoint.clone()).ok());
        let checkpoint = newer.unwrap_or_else(|| stored.clone());
        let valid_part =
            |log: &JournaledLog| log.valid_part(journal.id.get(), checkpoint.first_entry, &checkpoint.cuts);
        let valid = journaled.as_deref().map(valid_part).unwrap_or_default();
        let ends =
            [valid.end.map(|(_, next)| next), summary.map(|summary| summary.durable), open.replayed_end];
        let noted = names.iter().filter_map(|name| parse_durable_note(name));
        Recovery {
            journal,
            files: &journal.files,
            durable: noted.chain(ends.into_iter().flatten()).fold(checkpoint.durable, Offset::max),
            names,
            next_offset: checkpoint.log_start,
            state: RecoveredState {
                log_start: checkpoint.log_start,
                producers: checkpoint.producers.clone(),
                epochs: checkpoint.epochs.clone(),
                ..RecoveredState::default()
            },
            checkpoint,
            unsorted: valid.segments,
            has_lost_records: false,
            has_lost_checkpoint: false,
            is_dir_synced: open.is_synced,
            open,
        }
    }

    async fn run(&mut self) -> Result<VecDeque<Segment<F>>, StorageError> {
        let is_incomplete = |JournaledSegment { header, placement }: &JournaledSegment| {
            placement.has_holes()
                || self.checkpoint.segment(header.base_offset).is_some_and(|it| it.end > placement.end())
        };
        if self.has_lost_records || self.has_lost_checkpoint || self.unsorted.iter().any(is_incomplete) {
            self.sort_unsorted().await?;
        }
        let mut present: Vec<_> = self.names.iter().filter_map(|name| SegmentName::parse(name)).collect();
        present.extend(self.unsorted.iter().map(|segment| SegmentName::plain(segment.header.base_offset)));
        let (mut present, superseded) = split_superseded(present);
        present.dedup();
        self.remove_superseded(&superseded).await?;
        let segments = match self.recover_segments(&present).await {
            Err(error @ StorageError::NeedsRepair(_)) => {
                self.sort_unsorted().await?;
                return Err(self.note_durable(error).await);
            }
            outcome => outcome?,
        };
        for name in std::mem::take(&mut self.names) {
            if parse_durable_note(&name).is_some() || name == LOST_FILE_NAME {
                self.remove(&name).await?;
                self.files.sync_dir(self.open.dir).await?;
            }
            self.names.push(name);
        }
        if !self.open.was_clean && !self.is_dir_synced {
            self.files.sync_dir(self.open.dir).await?;
        }
        Ok(segments)
    }

    /// Writes the log's bytes from the journal to the files. Later attempts to open the log then use only the files.
    async fn sort_unsorted(&mut self) -> Result<(), StorageError> {
        if !self.unsorted.is_empty() {
            sort_found(self.journal, self.open.dir, &std::mem::take(&mut self.unsorted)).await?;
            self.open.journaled.iter().for_each(|log| log.borrow_mut().segments.clear());
            self.names = self.files.list(self.open.dir).await?;
        }
        Ok(())
    }

    /// The segment with this base offset, if some of its bytes are only in the journal.
    fn unsorted_segment(&self, base: Offset) -> Option<&JournaledSegment> {
        let index = self.unsorted.binary_search_by_key(&base, |segment| segment.header.base_offset);
        index.ok().map(|index| &self.unsorted[index])
    }

    async fn recover_segments(
        &mut self,
        present: &[SegmentName],
    ) -> Result<VecDeque<Segment<F>>, StorageError> {
        let mut segments: VecDeque<Segment<F>> = VecDeque::new();
        let present = self.remove_deleted(present).await?;
        let names = self.with_missing(present);
        if let Some(first) = names.first().map(|name| name.base_offset) {
            if first > self.next_offset && !self.has_lost_checkpoint {
                // Segments are deleted only after a checkpoint has moved the log start offset.
                return Err(self.missing_segment(first, first));
            }
            self.next_offset = first;
            self.state.log_start = self.state.log_start.max(first);
        }
        for (index, name) in names.iter().enumerate() {
            let (base, next_base) = (name.base_offset, names.get(index + 1).map(|next| next.base_offset));
            if base > self.next_offset && (self.durable > self.next_offset || name.next_offset.is_some()) {
                let upto = if name.next_offset.is_some() { base } else { base.min(self.durable) };
                return Err(self.missing_segment(upto, base));
            }
            let segment = match self.checkpointed_segment(*name, next_base) {
                _ if name.next_offset.is_some() => Some(self.compacted_segment(*name).await?),
                Some(segment) => Some(segment),
                None => self.scan_segment(base, next_base).await?,
            };
            let Some(segment) = segment else {
                // Remove the newest first, so that no segment seems to be missing after a crash.
                for later in names[index..].iter().rev() {
                    self.remove(&later.file_name()).await?;
                    self.files.sync_dir(self.open.dir).await?;
                }
                self.report_cut();
                break;
            };
            self.next_offset = segment.next;
            segments.push_back(segment);
        }
        if self.next_offset < self.durable {
            return Err(self.missing_segment(self.durable, Offset::MAX));
        }
        match segments.back_mut().filter(|last| last.compacted.is_none()) {
            // The active segment is known only now, because later segments may have been removed.
            Some(_) if self.open.was_clean => {}
            Some(active) => match self.truncate_torn_tail(active).await {
                Err(StorageError::Io(error)) if is_unreadable(&error) => {
                    return Err(self.needs_repair(active, active.next, Offset::MAX));
                }
                outcome => outcome?,
            },
            None => segments.push_back(Segment::new(self.open.dir, self.next_offset, self.open.now_ms)),
        }
        Ok(segments)
    }

    /// Persists the log's durable offset, and returns `error`. The journal may soon forget the log, and a restart
    /// before the repair would then mistake the damage for a torn write.
    async fn note_durable(&self, error: StorageError) -> StorageError {
        let path = self.open.dir.join(format!("{}{DURABLE_SUFFIX}", self.durable));
        // The repair can go on without the file.
        if self.files.create(&path).await.is_ok() {
            let _ = self.files.sync_dir(self.open.dir).await;
        }
        error
    }

    /// Adds the segments that the checkpoint lists and the directory lacks.
    fn with_missing(&self, present: &[SegmentName]) -> Vec<SegmentName> {
        let start = self.checkpoint.log_start;
        let listed = self.checkpoint.segments.iter();
        let kept = listed.filter(|facts| facts.next_offset > start || facts.base_offset >= start);
        let mut all: Vec<_> = kept.map(|facts| SegmentName::plain(facts.base_offset)).collect();
        all.extend_from_slice(present);
        let (mut all, _) = split_superseded(all);
        all.dedup();
        all
    }

    fn report_cut(&self) {
        let (partition, end) = (self.open.partition, self.next_offset);
        let what = "cut off the end of a log: the last write was interrupted, or is damaged";
        tracing::warn!(%partition, end, "{what}");
    }

    /// The offsets and leader epochs to expect in the unscanned rest of a segment.
    fn expected(&self, segment: &Segment<F>, limit: Offset) -> Expected {
        Expected {
            has_offset_gaps: segment.may_have_offset_gaps(),
            limit,
            epochs: self.state.epochs.clone(),
            epochs_upto: self.checkpoint.durable.max(self.next_offset),
            epoch_max: self.open.epoch_max,
        }
    }

    /// The error for a segment that once had the batches below `durable`, and ends before `limit`.
    fn needs_repair(&self, segment: &Segment<F>, durable: Offset, limit: Offset) -> StorageError {
        StorageError::NeedsRepair(Box::new(DamagedSegment {
            path: segment.path.clone(),
            position: if segment.is_empty() { 0 } else { segment.end },
            header: segment.header(self.open.partition),
            compacted_next: segment.compacted.map(|_| segment.next),
            durable,
            end: segment.compacted.map(|_| segment.end).filter(|end| *end > SEGMENT_HEADER_BYTES as u64),
            expected: self.expected(segment, limit),
            log_start: self.state.log_start,
            may_have_holes: self.has_lost_records,
            may_begin_earlier: segment.base == self.checkpoint.log_start,
            is_compacted: self.open.conf.compaction.is_some(),
            is_cleaned: segment.base < self.checkpoint.first_dirty,
        }))
    }

    /// The error for a missing segment that should follow the segments recovered so far.
    fn missing_segment(&self, durable: Offset, limit: Offset) -> StorageError {
        self.needs_repair(&Segment::new(self.open.dir, self.next_offset, self.open.now_ms), durable, limit)
    }

    /// Removes a file of the partition's directory. A segment that was never sorted has no file.
    async fn remove(&mut self, name: &str) -> Result<(), IoError> {
        self.is_dir_synced = false;
        remove_if_exists(self.files, &self.open.dir.join(name)).await
    }

    /// Removes the segments below the log start offset, and returns the remaining segments.
    async fn remove_deleted<'b>(
        &mut self,
        names: &'b [SegmentName],
    ) -> Result<&'b [SegmentName], StorageError> {
        let start = self.checkpoint.log_start;
        let deleted = names.windows(2).take_while(|pair| pair[1].base_offset <= start).count();
        for name in &names[..deleted] {
            self.remove(&name.file_name()).await?;
        }
        Ok(&names[deleted..])
    }

    /// Removes segments that were replaced, and the files of a compaction run or a repair that was interrupted.
    async fn remove_superseded(&mut self, superseded: &[SegmentName]) -> Result<(), StorageError> {
        if !superseded.is_empty() {
            // The rename of the segment that replaces them must be durable first.
            self.files.sync_dir(self.open.dir).await?;
        }
        for name in superseded {
            self.remove(&name.file_name()).await?;
        }
        for unfinished in [UNFINISHED_FILE_NAME, REPAIRED_FILE_NAME] {
            if self.names.iter().any(|name| name == unfinished) {
                self.remove(unfinished).await?;
            }
        }
        Ok(())
    }

    /// `stored` is the checkpoint in the log's directory, and `crc` identifies it.
    fn finish(mut self, segments: VecDeque<Segment<F>>, stored: &Checkpoint, crc: u32) -> RecoveredLog<F> {
        let log_end = self.next_offset;
        self.state.log_end = log_end;
        self.state.log_start = self.state.log_start.min(log_end);
        self.state.high_watermark = self.checkpoint.high_watermark.clamp(self.state.log_start, log_end);
        self.state.epochs.truncate_start(self.state.log_start);
        self.state.producers.truncate_start(self.state.log_start);
        self.state.producers.forget_aborted(self.checkpoint.first_dirty);
        let uncovered =
            |it: &Segment<F>| it.end.saturating_sub(stored.segment(it.base).map_or(0, |facts| facts.end));
        let bytes_since_checkpoint =
            if log_end > stored.durable { segments.iter().map(uncovered).sum() } else { 0 };
        let is_this_journal = stored.first_entry.is_some_and(|mark| mark.journal == self.journal.id.get());
        // The cuts of another journal have no effect, but the checkpoint is outdated as long as it has them.
        let cuts = stored
            .cuts
            .iter()
            .map(|cut| Cut { address: if is_this_journal { cut.address } else { 0 }, ..*cut });
        let log = PartitionLog {
            journal: self.journal.clone(),
            dir: self.open.dir.to_owned(),
            key: self.open.partition,
            conf: self.open.conf,
            segments,
            log_start: self.state.log_start,
            epochs: Rc::new(RefCell::new(self.state.epochs.clone())),
            lost: self.names.iter().filter_map(|name| parse_loss_file_name(name)).collect(),
            durable: log_end,
            unsorted_from: 0,
            removed_unsorted: None,
            is_expiry_waiting: false,
            cuts: cuts.collect(),
            deleted: None,
            status: LogStatus::default(),
            bytes_since_checkpoint,
            checkpoint_crc: crc,
            checkpointed_start: self.checkpoint.log_start,
            checkpointed_durable: stored.durable,
            first_dirty: self.checkpoint.first_dirty.min(log_end),
            checkpointed_first_dirty: self.checkpoint.first_dirty.min(log_end),

            obsolete_files: Vec::new(),
        };
        RecoveredLog { log, state: self.state, tolerated: None }
    }
}
