//! Recovers the log of a partition after a restart.
//!
//! Recovery trusts the checkpoint for the part of the log that it covers. The batches there are verified when they are
//! read. Everything after that part is scanned, which also restores the producers, leader epochs and indexes.
//!
//! If the log ends in an incomplete batch, that write was interrupted, and the batch is removed. Anything else that
//! isn't a valid batch is damage. A single flipped bit is repaired. With more damage, recovery fails, so that the
//! partition is fetched again from another replica. If there is none, the damaged batches are skipped.

use super::cache::TailCache;
use super::checkpoint::read_checkpoint;
use super::create::create_durable_dir;
use super::flush::Flushes;
use super::journaled::Journaled;
use super::read::open_shared;
use super::repair::LogRepair;
use super::replay::{LOST_FILE_NAME, counts};
use super::segment::{Segment, WrittenPart};
use super::truncate::{read_clean_end, read_partial_block, truncate_file};
use super::{LogConf, PartitionLog, StorageError};
use crate::base::limits::{READ_BYTES_MAX, SEGMENT_HEADER_BYTES};
use crate::base::{LeaderEpoch, Offset, TopicPartition};
use crate::log::checkpoint::Checkpoint;
use crate::log::damage::{Diagnosis, find_flipped_epoch_bit};
use crate::log::index::OffsetPosition;
use crate::log::journal::{JournalMark, JournaledEnd};
use crate::log::scan::{Scan, ScanStop};
use crate::log::segment::{
    CompactionSummary, SegmentHeader, SegmentName, UNFINISHED_FILE_NAME, block_ceil, split_superseded,
};
use crate::replica;
use crate::seam::{File, Files, IoError};
use crate::wire::batch::{BatchMeta, EndMarker};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::path::Path;
use std::rc::Rc;

/// The log to open, and what is known about it.
#[derive(Clone, Debug)]
pub struct OpenLog<'a> {
    /// The partition's directory.
    pub dir: &'a Path,
    pub partition: TopicPartition,
    pub conf: LogConf,
    /// Time by the wall clock.
    pub now_ms: i64,
    /// The latest leader epoch. No batch can have a higher one.
    pub epoch_max: LeaderEpoch,
    /// No other replica is known to have all acknowledged records.
    pub is_last_replica: bool,
    /// The previous process has stopped cleanly. Otherwise it may have created or removed files durably only in part.
    pub was_clean: bool,
    /// The whole file system was flushed since the previous process ended.
    pub is_synced: bool,
    /// How far the log was durable, according to the journal. `None` if the journal had no batches of it.
    pub journaled: Option<JournaledEnd>,
    /// The directory of a new log exists, and its name is durable.
    pub has_dir: bool,
    /// For a new log, if the journal has entries of an earlier log of the same partition: the first entry that counts
    /// for this one.
    pub first_entry: Option<JournalMark>,
}

/// A log, and the initial state of its replica.
pub struct RecoveredLog<F: Files> {
    pub log: PartitionLog<F>,
    pub state: replica::RecoveredReplica,
}

/// A batch with a higher leader epoch than the batch before it.
#[derive(Clone, Copy)]
struct EpochRise {
    /// The base offset of its segment.
    segment: Offset,
    place: OffsetPosition,
    /// The epoch of the batch before it.
    previous: LeaderEpoch,
}

/// A recovery in progress.
struct Recovery<'a, F: Files> {
    files: &'a F,
    open: OpenLog<'a>,
    checkpoint: Checkpoint,
    /// Everything below this offset was durable. The checkpoint may know less.
    durable: Offset,
    scan: Scan,
    state: replica::RecoveredReplica,
    /// The last one so far.
    epoch_rise: Option<EpochRise>,
    /// The journal was damaged, and had records of this log.
    has_lost_records: bool,
    /// The names in the directory are durable as they are now.
    is_dir_synced: bool,
}

impl<F: Files> PartitionLog<F> {
    /// Opens a partition's log after a restart, and repairs it if necessary.
    ///
    /// # Errors
    /// A file can't be read or written, or durable records are damaged and another replica may have them.
    pub async fn recover(
        files: &F,
        cache: &TailCache,
        open: OpenLog<'_>,
    ) -> Result<RecoveredLog<F>, StorageError> {
        let checkpoint = read_checkpoint(files, open.dir, open.is_last_replica).await?;
        let names = match files.list(open.dir).await {
            Ok(names) => names,
            // The partition was created, but its directory wasn't durable yet. It never had a record.
            Err(IoError::NotFound(_)) => {
                create_durable_dir(files, open.dir).await?;
                Vec::new()
            }
            Err(error) => return Err(error.into()),
        };
        let has_lost_records = names.iter().any(|name| name == LOST_FILE_NAME);
        if has_lost_records {
            let error = StorageError::Corrupt { path: open.dir.join(LOST_FILE_NAME), position: 0 };
            if !open.is_last_replica {
                return Err(error);
            }
            let partition = open.partition;
            tracing::error!(%partition, %error, "records of the damaged journal are lost: no other replica has them");
        }
        let (segments, superseded) =
            split_superseded(names.iter().filter_map(|name| SegmentName::parse(name)).collect());
        let unfinished = names.iter().any(|name| name == UNFINISHED_FILE_NAME);
        let state = replica::RecoveredReplica {
            log_start: checkpoint.log_start,
            producers: checkpoint.producers.clone(),
            epochs: checkpoint.epochs.clone(),
            ..replica::RecoveredReplica::default()
        };
        let (epoch, epoch_max) = (LeaderEpoch(-1), open.epoch_max);
        let scan = Scan { next_offset: 0, epoch, epoch_max, has_offset_gaps: false };
        let journaled = open.journaled.filter(|end| counts(checkpoint.first_entry, end.mark));
        let durable = checkpoint.durable.max(journaled.map_or(0, |end| end.next));
        let is_dir_synced = open.is_synced;
        let mut recovery = Recovery {
            files,
            open,
            checkpoint,
            durable,
            scan,
            state,
            epoch_rise: None,
            has_lost_records,
            is_dir_synced,
        };
        recovery.remove_superseded(&superseded, unfinished).await?;
        let segments = recovery.recover_segments(&segments).await?;
        if has_lost_records {
            recovery.remove(LOST_FILE_NAME).await?;
        }
        if !recovery.open.was_clean && !recovery.is_dir_synced {
            files.sync_dir(recovery.open.dir).await?;
        }
        Ok(recovery.finish(segments, cache))
    }
}

impl<F: Files> Recovery<'_, F> {
    async fn recover_segments(
        &mut self,
        names: &[SegmentName],
    ) -> Result<VecDeque<Segment<F>>, StorageError> {
        let mut segments: VecDeque<Segment<F>> = VecDeque::new();
        let names = self.remove_deleted(names).await?;
        let Some(&SegmentName { base_offset: first, .. }) = names.first() else {
            // Nothing was ever flushed, or everything was deleted. The log continues where the checkpoint ends.
            let next = self.checkpoint.durable.max(self.checkpoint.log_start);
            self.scan.next_offset = next;
            segments.push_back(Segment::new(self.open.dir, next, self.open.now_ms));
            return Ok(segments);
        };
        self.scan.next_offset = first;
        self.state.log_start = self.state.log_start.max(first);
        for (index, name) in names.iter().enumerate() {
            let base = name.base_offset;
            if base > self.scan.next_offset && self.is_flushed(base) {
                self.skip_lost(base, &self.open.dir.join(name.file_name()))?;
            }
            let next_base = names.get(index + 1).map(|next| next.base_offset);
            let segment = match self.checkpointed_segment(base, next_base) {
                _ if name.next_offset.is_some() => Some(self.compacted_segment(*name).await?),
                Some(segment) => Some(segment),
                None => self.scan_segment(base, next_base).await?,
            };
            segments.extend(segment);
        }
        match segments.back_mut().filter(|last| last.compacted.is_none()) {
            // Only now the active segment is known, because segments after it may have been removed.
            Some(active) if self.open.was_clean => {
                let file = open_shared(self.files, &active.file, &active.path).await?;
                active.partial_block = read_partial_block(&file, active.end).await?;
            }
            Some(active) => self.truncate_torn_tail(active).await?,
            None => {
                let next = self.scan.next_offset;
                segments.push_back(Segment::new(self.open.dir, next, self.open.now_ms));
            }
        }
        Ok(segments)
    }

    /// Removes a file of the partition's directory.
    async fn remove(&mut self, name: &str) -> Result<(), IoError> {
        self.is_dir_synced = false;
        self.files.remove(&self.open.dir.join(name)).await
    }

    /// Removes segments below the log start offset. Returns the others.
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

    /// Removes segments that compaction has replaced, and the file of a compaction run that was interrupted.
    async fn remove_superseded(
        &mut self,
        superseded: &[SegmentName],
        unfinished: bool,
    ) -> Result<(), StorageError> {
        if !superseded.is_empty() {
            // The new name of the segment that replaces them must be durable first.
            self.files.sync_dir(self.open.dir).await?;
        }
        for name in superseded {
            self.remove(&name.file_name()).await?;
        }
        if unfinished {
            self.remove(UNFINISHED_FILE_NAME).await?;
        }
        Ok(())
    }

    /// Opens a segment that compaction wrote. It was complete and durable before it got this name.
    async fn compacted_segment(&mut self, name: SegmentName) -> Result<Segment<F>, StorageError> {
        let path = self.open.dir.join(name.file_name());
        let file = self.files.open(&path).await?;
        let size = file.size().await?;
        let repair =
            LogRepair { files: self.files, file: &file, path: &path, end: size, mutable_from: u64::MAX };
        let header = repair.read_segment_header().await?;
        let found = header.and_then(|header| Some((header, header.compacted?)));
        let fits = |(header, compacted): &(SegmentHeader, CompactionSummary)| {
            header.base_offset == name.base_offset
                && Some(compacted.next_offset) == name.next_offset
                && (name.base_offset..=compacted.next_offset).contains(&compacted.read_end)
                && (SEGMENT_HEADER_BYTES as u64..=size).contains(&compacted.end)
        };
        match found.filter(fits) {
            None => Err(StorageError::Corrupt { path, position: 0 }),
            Some((header, _)) if header.partition != self.open.partition => {
                Err(StorageError::WrongPartition(path))
            }
            Some((header, compacted)) => {
                self.scan.next_offset = compacted.next_offset;
                Ok(Segment::from_compaction(self.open.dir, &header, &compacted))
            }
        }
    }

    /// Whether the record before an offset was durable.
    fn is_flushed(&self, offset: Offset) -> bool {
        offset <= self.durable
    }

    /// Durable records before an offset are missing. Continues there if no other replica has them.
    ///
    /// # Errors
    /// Another replica may have the records.
    fn skip_lost(&mut self, upto: Offset, path: &Path) -> Result<(), StorageError> {
        let error = StorageError::Corrupt { path: path.to_owned(), position: 0 };
        if !self.open.is_last_replica {
            return Err(error);
        }
        let from = std::mem::replace(&mut self.scan.next_offset, upto);
        let partition = self.open.partition;
        tracing::error!(%partition, %error, from, upto, "records are lost: no other replica has them");
        Ok(())
    }

    /// A segment that the checkpoint covers up to the start of the next one, so it needn't be scanned.
    fn checkpointed_segment(&mut self, base: Offset, next_base: Option<Offset>) -> Option<Segment<F>> {
        let facts = self.checkpoint.segment(base).filter(|facts| Some(facts.next_offset) == next_base)?;
        self.scan.next_offset = facts.next_offset;
        Some(Segment::from_checkpoint(self.open.dir, facts))
    }

    /// Scans the part of a segment that the checkpoint doesn't cover. Returns `None` if the segment doesn't belong to
    /// the log and was removed.
    async fn scan_segment(
        &mut self,
        base: Offset,
        next_base: Option<Offset>,
    ) -> Result<Option<Segment<F>>, StorageError> {
        let mut segment = match self.checkpoint.segment(base) {
            Some(facts) => Segment::from_checkpoint(self.open.dir, facts),
            None => Segment::new(self.open.dir, base, self.open.now_ms),
        };
        let path = segment.path.clone();
        let file = self.files.open(&path).await?;
        let size = file.size().await?;
        let repair =
            LogRepair { files: self.files, file: &file, path: &path, end: size, mutable_from: u64::MAX };
        let header = repair.read_segment_header().await?;
        let is_own = |header: &SegmentHeader| header.partition == self.open.partition;
        let fits = header.is_none_or(|header| is_own(&header) && header.base_offset == base);
        let begins = header.is_some() || self.starts_with_batch(&repair, base).await?;
        if !fits || !begins || base != self.scan.next_offset {
            // The header never became durable, or the segment before it. None of its records was acknowledged.
            if self.is_flushed(base + 1) {
                return Err(StorageError::Corrupt { path, position: 0 });
            }
            if header.is_some_and(|header| !is_own(&header)) {
                return Err(StorageError::WrongPartition(path));
            }
            self.remove(&SegmentName::plain(base).file_name()).await?;
            return Ok(None);
        }
        if size < segment.end {
            self.skip_lost(base, &path)?;
            segment = Segment::new(self.open.dir, base, self.open.now_ms);
        }
        segment.created_ms = header.map_or(self.open.now_ms, |header| header.created_ms);
        segment.has_offset_gaps = header.is_some_and(|header| header.has_offset_gaps);
        self.scan.has_offset_gaps = segment.has_offset_gaps;
        self.resume_scan(&segment);
        let flushed = self.durable.min(next_base.unwrap_or(Offset::MAX));
        let stop = self.scan_file(&mut segment, &repair, flushed).await?;
        let largest_timestamp = segment.index.borrow().largest_timestamp();
        segment.written = WrittenPart { end: segment.end, next: segment.next, largest_timestamp };
        segment.taken = segment.end;
        segment.is_name_durable = true;
        *segment.file.borrow_mut() = Some(file.clone());
        if self.open.was_clean && stop == ScanStop::End {
            // After the batches there are only allocated blocks.
            segment.allocated = size;
        } else if stop == ScanStop::Invalid || size > block_ceil(segment.end) {
            self.truncate_torn_tail(&mut segment).await?;
        } else if segment.next > self.checkpoint.durable && !self.open.is_synced {
            // The previous process wrote these batches but didn't flush them.
            file.sync().await?;
        }
        Ok(Some(segment))
    }

    /// Whether a segment with an unreadable header begins with a valid batch. If so, replaces the header.
    async fn starts_with_batch(&self, repair: &LogRepair<'_, F>, base: Offset) -> Result<bool, StorageError> {
        let scan = Scan { next_offset: base, ..self.scan };
        let begins = repair.has_valid_batch(SEGMENT_HEADER_BYTES as u64, scan).await?;
        if begins {
            let header = SegmentHeader::plain(self.open.partition, base, self.open.now_ms);
            repair.write_segment_header(&header).await?;
        }
        Ok(begins)
    }

    /// Prepares to scan what follows the part of a segment that the checkpoint covers. Leader epochs can't fall there.
    fn resume_scan(&mut self, segment: &Segment<F>) {
        if segment.next > self.scan.next_offset {
            self.scan.next_offset = segment.next;
            let epochs = self.checkpoint.epochs.entries();
            let newest = epochs.iter().rev().find(|(_, start)| *start <= segment.next);
            self.scan.epoch = newest.map_or(LeaderEpoch(-1), |(epoch, _)| *epoch);
        }
    }

    /// Scans batches up to the end of the log or of the file. Up to `flushed` the batches were durable.
    async fn scan_file(
        &mut self,
        segment: &mut Segment<F>,
        repair: &LogRepair<'_, F>,
        flushed: Offset,
    ) -> Result<ScanStop, StorageError> {
        let mut buffer: Vec<u8> = Vec::new();
        let mut read_to = segment.end;
        loop {
            let mut used = 0;
            let at_end = read_to >= repair.end;
            let stop = loop {
                let epoch = self.scan.epoch;
                match self.scan.take(&buffer[used..], at_end) {
                    Ok(meta) => {
                        if meta.leader_epoch > epoch {
                            let place = (meta.base_offset, segment.end);
                            self.epoch_rise =
                                Some(EpochRise { segment: segment.base, place, previous: epoch });
                        }
                        segment.index.borrow_mut().push(&meta, segment.end);
                        segment.end += meta.bytes as u64;
                        segment.next = meta.last_offset() + 1;
                        self.state.epochs.assign(meta.leader_epoch, meta.base_offset);
                        self.note_producer(&meta, &buffer[used..used + meta.bytes]);
                        used += meta.bytes;
                    }
                    Err(stop) => break stop,
                }
            };
            buffer.drain(..used);
            if stop == ScanStop::NeedsMore && !at_end {
                // The kernel fills the buffer with zeros for what lies beyond the end of the file.
                let left = usize::try_from(repair.end - read_to).unwrap_or(usize::MAX);
                let piece = repair.file.read(read_to, left.min(READ_BYTES_MAX)).await?;
                read_to = if piece.is_empty() { repair.end } else { read_to + piece.len() as u64 };
                buffer.extend_from_slice(&piece);
                continue;
            }
            let missing = segment.next < flushed;
            if stop == ScanStop::End && !missing {
                if !self.skip_lost_records(segment, repair).await? {
                    return Ok(ScanStop::End);
                }
            } else if !self.repair_or_skip(segment, repair, missing.then_some(flushed)).await? {
                return Ok(ScanStop::Invalid);
            }
            buffer.clear();
            read_to = segment.end;
        }
    }

    /// Skips the gap that the lost entries of a damaged journal have left, if other batches follow it. Returns whether
    /// there is one.
    async fn skip_lost_records(
        &mut self,
        segment: &mut Segment<F>,
        repair: &LogRepair<'_, F>,
    ) -> Result<bool, StorageError> {
        if !self.has_lost_records {
            return Ok(false);
        }
        let Some(gap) = repair.find_gap(segment.end, &self.scan).await? else { return Ok(false) };
        segment.index.borrow_mut().add_gap(gap);
        (segment.next, segment.end) = gap.to;
        self.scan.next_offset = segment.next;
        Ok(true)
    }

    /// Repairs or skips an invalid batch. Returns false if it is the rest of an interrupted write, so that the log ends
    /// before it. `flushed` is the offset up to which batches were durable, if that lies after this batch.
    async fn repair_or_skip(
        &mut self,
        segment: &mut Segment<F>,
        repair: &LogRepair<'_, F>,
        flushed: Option<Offset>,
    ) -> Result<bool, StorageError> {
        if self.repair_raised_epoch(repair, segment).await? {
            return Ok(true);
        }
        match repair.diagnose_and_repair(segment.end, &self.scan, flushed.is_some()).await? {
            Diagnosis::Flipped(_) | Diagnosis::Valid => return Ok(true),
            Diagnosis::Torn => return Ok(false),
            Diagnosis::Broken => {}
        }
        let error = StorageError::Corrupt { path: repair.path.to_owned(), position: segment.end };
        if !self.open.is_last_replica {
            return Err(error);
        }
        let gap = match repair.find_gap(segment.end, &self.scan).await? {
            Some(gap) => gap,
            None => repair.gap_to_end(segment.end, &self.scan, flushed).await?,
        };
        let (from, upto) = (gap.from.0, gap.to.0);
        let partition = self.open.partition;
        tracing::error!(%partition, %error, from, upto, "records are lost: no other replica has them");
        segment.index.borrow_mut().add_gap(gap);
        (segment.next, segment.end) = gap.to;
        self.scan.next_offset = segment.next;
        Ok(true)
    }

    /// If the next batch has a lower leader epoch than the last ones, a bit may have flipped in the epoch of the last
    /// rise, which the CRC doesn't cover. Corrects that bit. Returns whether there was one.
    async fn repair_raised_epoch(
        &mut self,
        repair: &LogRepair<'_, F>,
        segment: &Segment<F>,
    ) -> Result<bool, StorageError> {
        let any = Scan { epoch: LeaderEpoch(-1), ..self.scan };
        let rise = self.epoch_rise.filter(|rise| rise.segment == segment.base);
        let Some(EpochRise { place, previous, .. }) = rise else { return Ok(false) };
        let Some(next) = repair.valid_batch_epoch(segment.end, any).await? else { return Ok(false) };
        let flip = find_flipped_epoch_bit(self.scan.epoch, previous, next).filter(|_| next < self.scan.epoch);
        let Some(flip) = flip else { return Ok(false) };
        let header = repair.read_batch_header(place.1).await?;
        repair.repair_bit(place.1, flip, &header).await?;
        let corrected = Scan { next_offset: place.0, ..any };
        let right = repair.valid_batch_epoch(place.1, corrected).await?.unwrap_or(previous);
        let (partition, offset) = (self.open.partition, place.0);
        tracing::warn!(%partition, offset, "repaired a flipped bit in the leader epoch of a batch");
        self.state.epochs.truncate_end(place.0);
        self.state.epochs.assign(right, place.0);
        self.scan.epoch = right;
        self.epoch_rise = (right > previous).then_some(EpochRise { segment: segment.base, place, previous });
        Ok(true)
    }

    /// Updates the state of a batch's producer, unless the checkpoint has it already.
    fn note_producer(&mut self, meta: &BatchMeta, batch: &[u8]) {
        if meta.base_offset < self.checkpoint.durable {
            return;
        }
        let producers = &mut self.state.producers;
        match EndMarker::read(batch) {
            Some(marker) => producers.apply_marker(meta, marker, meta.base_offset, self.open.now_ms),
            None => producers.apply(meta, meta.base_offset, self.open.now_ms),
        }
    }

    /// Truncates the file after the last valid batch and fills its last block with zeros. Otherwise an old batch that
    /// is still valid could reappear after new ones.
    async fn truncate_torn_tail(&self, segment: &mut Segment<F>) -> Result<(), StorageError> {
        let file = open_shared(self.files, &segment.file, &segment.path).await?;
        if self.open.is_synced
            && let Some(partial_block) = read_clean_end(&file, segment.end).await?
        {
            segment.partial_block = partial_block;
            return Ok(());
        }
        segment.partial_block = truncate_file(self.files, &file, segment.end).await?;
        Ok(())
    }

    fn finish(mut self, segments: VecDeque<Segment<F>>, cache: &TailCache) -> RecoveredLog<F> {
        let log_end = self.scan.next_offset;
        self.state.log_end = log_end;
        self.state.log_start = self.state.log_start.min(log_end);
        self.state.high_watermark = self.checkpoint.high_watermark.clamp(self.state.log_start, log_end);
        self.state.epochs.truncate_start(self.state.log_start);
        self.state.producers.truncate_start(self.state.log_start);
        self.state.producers.forget_aborted(self.checkpoint.first_dirty);
        let log = PartitionLog {
            files: self.files.clone(),
            dir: self.open.dir.to_owned(),
            key: self.open.partition,
            conf: self.open.conf,
            cache: cache.clone(),
            segments,
            log_start: self.state.log_start,
            epochs: Rc::new(RefCell::new(self.state.epochs.clone())),
            is_last_replica: self.open.is_last_replica,
            durable: log_end,
            dirty_bytes: 0,
            journaled: Journaled::default(),
            flushes: Flushes::default(),
            bytes_since_checkpoint: 0,
            checkpointed_start: self.checkpoint.log_start,
            checkpointed_durable: self.checkpoint.durable,
            first_dirty: self.checkpoint.first_dirty.min(log_end),
            checkpointed_first_dirty: self.checkpoint.first_dirty.min(log_end),
            replacing: false,
            truncating: false,
            obsolete_files: Vec::new(),
            preallocating: None,
        };
        RecoveredLog { log, state: self.state }
    }
}
