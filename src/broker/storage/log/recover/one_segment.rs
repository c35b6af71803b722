//! Recovers one segment: takes it from the checkpoint, or scans its batches.

use super::Recovery;
use crate::journal::BatchEnd;
use crate::log::scanner::{SegmentScanner, open_if_present, read_header};
use crate::log::segment::{Segment, write_header};
use crate::log::truncate::{has_clean_end, truncate_file};
use crate::{StorageError, source};
use ringlog_base::Offset;
use ringlog_base::limits::SEGMENT_HEADER_BYTES;
use ringlog_io::{File, Files};
use ringlog_log::journal::Placement;
use ringlog_log::scan::ScanStop;
use ringlog_log::segment::{CompactionSummary, SegmentHeader, SegmentName, block_ceil};
use ringlog_wire::batch::{BatchMeta, EndMarker};
use std::rc::Rc;

impl<F: Files> Recovery<'_, F> {
    /// Opens a segment that compaction or a repair wrote. It was complete and durable before it got this name.
    pub(super) async fn compacted_segment(&mut self, name: SegmentName) -> Result<Segment<F>, StorageError> {
        let (base, next_offset) = (name.base_offset, name.next_offset.unwrap_or(name.base_offset));
        let file = open_if_present(self.files, &self.open.dir.join(name.file_name())).await?;
        let header = match &file {
            Some(file) => read_header(file).await?,
            None => None,
        };
        let fits = |(header, compacted): &(SegmentHeader, CompactionSummary)| {
            (header.partition, header.base_offset) == (self.open.partition, base)
                && compacted.next_offset == next_offset
                && (base..=next_offset).contains(&compacted.read_end)
                && compacted.end >= SEGMENT_HEADER_BYTES as u64
        };
        let Some((header, compacted)) = header.and_then(|it| Some((it, it.compacted?))).filter(fits) else {
            let facts = self.checkpoint.segment(base).filter(|facts| facts.next_offset == next_offset);
            let (end, largest_timestamp) = facts.map_or((0, i64::MIN), |it| (it.end, it.largest_timestamp));
            let compacted = CompactionSummary { next_offset, read_end: next_offset, end, largest_timestamp };
            let header = SegmentHeader::plain(self.open.partition, base, self.open.now_ms);
            let segment = Segment::from_compaction(self.open.dir, &header, &compacted);
            return match facts {
                Some(_) => Ok(Segment { damaged_at: Some(0), ..segment }),
                None => Err(self.needs_repair(&segment, next_offset, next_offset)),
            };
        };
        let segment = Segment::from_compaction(self.open.dir, &header, &compacted);
        if next_offset > self.checkpoint.durable {
            let (start, expected) =
                ((base, SEGMENT_HEADER_BYTES as u64), self.expected(&segment, next_offset));
            let mut scanner = SegmentScanner::new(file.map(source::of_file), start, segment.end, expected);
            while !scanner.is_at_end() {
                let Ok((meta, batch)) = scanner.next().await? else {
                    return Err(self.needs_repair(&segment, compacted.read_end, next_offset));
                };
                self.note_batch(&meta, &batch);
            }
        }
        Ok(segment)
    }

    /// Opens a segment without scanning it, because the checkpoint covers it up to the start of the next segment.
    pub(super) fn checkpointed_segment(
        &self,
        name: SegmentName,
        next_base: Option<Offset>,
    ) -> Option<Segment<F>> {
        let facts =
            self.checkpoint.segment(name.base_offset).filter(|facts| Some(facts.next_offset) == next_base)?;
        let mut segment = Segment::from_checkpoint(self.open.dir, facts);
        if let Some(unsorted) = self.unsorted_segment(name.base_offset) {
            segment.placement.replace(unsorted.placement.clone());
            segment.placement.borrow_mut().truncate(segment.end);
        }
        let is_missing = segment.has_file() && self.names.binary_search(&name.file_name()).is_err();
        segment.damaged_at = is_missing.then_some(0);
        Some(segment)
    }

    /// Scans the part of a segment that the checkpoint doesn't cover. Returns `None` if the segment doesn't belong to
    /// the log, because its header or the end of the segment before it never became durable.
    pub(super) async fn scan_segment(
        &mut self,
        base: Offset,
        next_base: Option<Offset>,
    ) -> Result<Option<Segment<F>>, StorageError> {
        let mut segment = match self.checkpoint.segment(base) {
            Some(facts) => Segment::from_checkpoint(self.open.dir, facts),
            None => Segment::new(self.open.dir, base, self.open.now_ms),
        };
        let limit = next_base.unwrap_or(Offset::MAX);
        let durable = self.durable.min(limit);
        if base != self.next_offset {
            let overlaps = StorageError::Corrupt { path: segment.path, position: 0 };
            return if durable > base { Err(overlaps) } else { Ok(None) };
        }
        let (header, size) = self.open_segment(&mut segment, durable, limit).await?;
        let (source, end) = (segment.source(self.journal), segment.placement.borrow().end());

        self.next_offset = segment.next;
        let (start, expected) = ((segment.next, segment.end), self.expected(&segment, limit));
        let mut scanner = SegmentScanner::new(Some(Rc::new(source.clone())), start, end, expected);
        let stop = self.scan_batches(&mut segment, &mut scanner).await?;
        if scanner.doubt_previous().await? {
            // The repair must not trust the leader epoch of the last batch, which may be damaged.
            self.next_offset = scanner.place().0;
            self.state.epochs.truncate_end(self.next_offset.max(self.checkpoint.durable));
        }
        if let Some(hole) = scanner.skip_damage(durable, self.has_lost_records).await? {
            return Err(self.needs_repair(&segment, durable.max(hole.upto), limit));
        }
        if header.is_none() {
            if segment.is_empty() {
                return Ok(None);
            }
            let file = source.open_file().await?;
            write_header(self.files, &file, &segment.header(self.open.partition)).await?;
            file.sync().await?;
            tracing::warn!("replaced the damaged header of {}", segment.path.display());
        }

        let largest_timestamp = segment.index.borrow().largest_timestamp();
        segment.durable = BatchEnd { end: segment.end, next: segment.next, largest_timestamp };
        segment.placement.borrow_mut().truncate(segment.end);
        if stop == ScanStop::Invalid {
            self.report_cut();
        }
        if stop == ScanStop::Invalid || size > block_ceil(segment.end) {
            self.truncate_torn_tail(&segment).await?;
        } else if segment.is_sorted() && segment.next > self.checkpoint.durable && !self.open.is_synced {
            // The previous process wrote these batches but didn't flush them.
            source.open_file().await?.sync().await?;
        }
        Ok(Some(segment))
    }

    /// Opens the file of a segment that is about to be scanned, and finds the places of its bytes. Returns the
    /// segment's header, unless that is damaged, and the size of the file.
    async fn open_segment(
        &self,
        segment: &mut Segment<F>,
        durable: Offset,
        limit: Offset,
    ) -> Result<(Option<SegmentHeader>, u64), StorageError> {
        let file = open_if_present(self.files, &segment.path).await?;
        let (size, mut header) = match &file {
            Some(file) => (file.size().await?, read_header(file).await?),
            None => (0, None),
        };
        let unsorted = self.unsorted_segment(segment.base);
        let placement = unsorted.map_or_else(|| Placement::in_file(size), |it| it.placement.clone());
        let needs_file = unsorted.is_none() || placement.sorted > SEGMENT_HEADER_BYTES as u64;
        if !needs_file {
            header = unsorted.map(|it| it.header);
        }
        let is_short = size < unsorted.map_or(segment.end, |it| it.placement.sorted);
        let was_durable = durable > segment.base || unsorted.is_some();
        let own = header.filter(|it| (it.partition, it.base_offset) == (self.open.partition, segment.base));
        if let Some(own) = own {
            (segment.created_ms, segment.has_offset_gaps) = (own.created_ms, own.has_offset_gaps);
        }
        if needs_file && (file.is_none() || (was_durable && (own.is_none() || is_short))) {
            return Err(self.needs_repair(segment, durable, limit));
        }
        if own.is_none() && header.is_some() {
            return Err(StorageError::WrongPartition(segment.path.clone()));
        }
        segment.placement.replace(placement);
        segment.file.replace(file);
        Ok((header, size))
    }

    /// Adds batches to a segment, and stops at the first invalid batch.
    async fn scan_batches(
        &mut self,
        segment: &mut Segment<F>,
        scanner: &mut SegmentScanner,
    ) -> Result<ScanStop, StorageError> {
        loop {
            let (meta, batch) = match scanner.next().await? {
                Ok(found) => found,
                Err(stop) => return Ok(stop),
            };
            segment.index.borrow_mut().push(&meta, segment.end);
            (segment.next, segment.end) = scanner.place();
            self.next_offset = segment.next;
            self.note_batch(&meta, &batch);
        }
    }

    /// Updates the leader epochs, and the state of the batch's producer unless the checkpoint has it already.
    fn note_batch(&mut self, meta: &BatchMeta, batch: &[u8]) {
        self.state.epochs.assign(meta.leader_epoch, meta.base_offset);
        if meta.base_offset < self.checkpoint.durable {
            return;
        }
        let producers = &mut self.state.producers;
        match EndMarker::read(batch) {
            Some(marker) => producers.apply_marker(meta, marker, meta.base_offset, self.open.now_ms),
            None => producers.apply(meta, meta.base_offset, self.open.now_ms),
        }
    }

    /// Truncates the file after the last valid batch, and fills its last block with zeros. Otherwise an old batch that
    /// is still valid could reappear after new batches.
    pub(super) async fn truncate_torn_tail(&self, segment: &Segment<F>) -> Result<(), StorageError> {
        let (file, sorted) = (segment.file.borrow().clone(), segment.placement.borrow().sorted);
        let Some(file) = file else { return Ok(()) };
        // Sorting overwrites whatever the file has before the end of the segment's last block.
        let is_clean = match segment.is_sorted() {
            true => self.open.is_synced && has_clean_end(&file, sorted).await?,
            false => file.size().await? <= block_ceil(segment.end),
        };
        if is_clean { Ok(()) } else { Ok(truncate_file(self.files, &file, sorted).await?) }
    }
}
