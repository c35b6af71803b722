//! Recovers one segment: takes it from the checkpoint and the journal's indexes, or scans its batches.

use super::{NotRecovered, Recovery};
use crate::files::StorageError;
use crate::journal::BatchEnd;
use crate::log::found::{FoundFile, FoundSegment};
use crate::log::scanner::SegmentScanner;
use crate::log::segment::{Segment, write_header};
use crate::log::truncate::truncate_file;
use ringlog_base::Offset;
use ringlog_base::limits::SEGMENT_HEADER_BYTES;
use ringlog_log::history::written_ms;
use ringlog_log::journal::{BatchHead, JournaledFragment};
use ringlog_log::scan::ScanStop;
use ringlog_log::segment::block_ceil;
use ringlog_wire::batch::EndMarker;
use std::rc::Rc;

impl Recovery<'_> {
    /// Returns `None` if the segment doesn't belong to the log, because its header or the end of the segment before it
    /// never became durable.
    pub(super) async fn recover_segment(
        &mut self,
        found: FoundSegment,
        next_base: Option<Offset>,
    ) -> Result<Option<Segment>, NotRecovered> {
        let FoundSegment { mut segment, fragments, is_covered, file } = found;
        if is_covered {
            return Ok(Some(segment));
        }
        if segment.compacted.is_some() {
            return self.scan_compacted(segment).await.map(Some);
        }
        let limit = next_base.unwrap_or(Offset::MAX);
        let (durable, checkpointed_end) = (self.found.durable.min(limit), segment.end);
        if segment.base != self.next_offset {
            let overlaps = StorageError::Corrupt { path: segment.path().to_owned(), position: 0 };
            return if durable > segment.base { Err(overlaps.into()) } else { Ok(None) };
        }
        let FoundFile { size, header } = file.unwrap_or_default();
        let is_own =
            header.is_some_and(|it| (it.partition, it.base_offset) == (self.open.place.key, segment.base));
        if !is_own && header.is_some() {
            let is_repairable = durable > segment.base;
            let foreign = StorageError::WrongPartition(segment.path().to_owned());
            return Err(if is_repairable {
                self.needs_repair(&segment, durable, limit)
            } else {
                foreign.into()
            });
        }
        self.next_offset = segment.next;
        self.take_heads(&mut segment, &fragments, limit);
        let stop = self.scan_rest(&mut segment, durable, limit).await?;
        if segment.is_empty() && !is_own {
            return Ok(None);
        }
        segment.durable =
            BatchEnd { end: segment.end, next: segment.next, largest_timestamp: segment.largest_timestamp() };
        segment.layout_mut().truncate(segment.end, None);
        if stop == ScanStop::Invalid {
            self.report_cut();
        }
        let Some(file) = segment.source(self.journal).file().await?.filter(|_| file.is_some()) else {
            return Ok(Some(segment));
        };
        if !is_own && segment.layout().needs_file() {
            write_header(self.files, &file, &segment.header()).await?;
            file.sync().await?;
            tracing::warn!("replaced the damaged header of {}", segment.path().display());
        }
        let journaled: u64 = fragments.iter().map(|fragment| u64::from(fragment.location.len)).sum();
        if stop == ScanStop::Invalid || size > block_ceil(segment.end) {
            self.require_reads()?;
            // An old batch that is still valid could otherwise reappear after new batches.
            truncate_file(self.files, &file, segment.end).await?;
        } else if segment.end - checkpointed_end > journaled && !self.open.is_synced {
            // The previous process has written these batches, and may not have flushed them.
            file.sync().await?;
        }
        Ok(Some(segment))
    }

    /// Scans a segment that compaction or a repair wrote, and that the checkpoint doesn't cover.
    async fn scan_compacted(&mut self, segment: Segment) -> Result<Segment, NotRecovered> {
        if segment.damaged_at.is_some() {
            return Err(self.needs_repair(&segment, segment.next, segment.next));
        }
        let (start, expected) =
            ((segment.base, SEGMENT_HEADER_BYTES as u64), self.expected(&segment, segment.next));
        let mut scanner =
            SegmentScanner::new(Rc::new(segment.source(self.journal)), start, segment.end, expected);
        while !scanner.is_at_end() {
            let Ok((meta, batch)) = scanner.next().await? else {
                return Err(self.needs_repair(&segment, segment.read_end(), segment.next));
            };
            self.note_batch(&BatchHead { meta, marker: EndMarker::read(&batch) });
        }
        Ok(segment)
    }

    /// Adds the batches whose heads the journal has, as far as they follow each other and all their fragments are there.
    fn take_heads(&mut self, segment: &mut Segment, fragments: &[JournaledFragment], limit: Offset) {
        let expected = self.expected(segment, limit);
        let mut scan = expected.scan_from(segment.next);
        for batch in fragments.split_inclusive(|fragment| fragment.ends_batch) {
            let follows =
                |at, it: &JournaledFragment| (it.position == at && !it.is_damaged).then(|| it.end());
            let end = batch.iter().try_fold(segment.end, follows);
            let is_whole =
                |it: &BatchHead| end == Some(segment.end + it.meta.bytes as u64) && expected.admits(&it.meta);
            let Some(head) = batch[0].head.filter(|head| is_whole(head) && scan.take_header(&head.meta))
            else {
                return;
            };
            self.add_batch(segment, &head);
        }
    }

    /// Adds the batches after those so far, and returns why they end.
    async fn scan_rest(
        &mut self,
        segment: &mut Segment,
        durable: Offset,
        limit: Offset,
    ) -> Result<ScanStop, NotRecovered> {
        let (start, end) = ((segment.next, segment.end), segment.layout().end());
        let mut scanner = SegmentScanner::new(
            Rc::new(segment.source(self.journal)),
            start,
            end,
            self.expected(segment, limit),
        );
        let stop = loop {
            match scanner.next().await? {
                Ok((meta, batch)) => {
                    self.add_batch(segment, &BatchHead { meta, marker: EndMarker::read(&batch) })
                }
                Err(stop) => break stop,
            }
        };
        if scanner.doubt_previous().await? {
            // The repair must not trust the leader epoch of the last batch, which may be damaged.
            self.next_offset = scanner.place().0;
            self.state.epochs.truncate_end(self.next_offset.max(self.found.checkpoint.durable));
        }
        match scanner.skip_damage(durable, self.has_lost_records).await? {
            Some(hole) => Err(self.needs_repair(segment, durable.max(hole.upto), limit)),
            None => Ok(stop),
        }
    }

    fn add_batch(&mut self, segment: &mut Segment, head: &BatchHead) {
        if head.meta.lacks_records_from(segment.next) {
            self.state.producers.note_sparse_below(head.meta.last_offset() + 1);
        }
        segment.layout_mut().note_batch(&head.meta, segment.end);
        (segment.next, segment.end) = (head.meta.last_offset() + 1, segment.end + head.meta.bytes as u64);
        self.next_offset = segment.next;
        self.note_batch(head);
    }

    /// Updates the leader epochs, and the state of the batch's producer unless the checkpoint has it already.
    fn note_batch(&mut self, BatchHead { meta, marker }: &BatchHead) {
        self.state.epochs.assign(meta.leader_epoch, meta.base_offset);
        if meta.base_offset < self.found.checkpoint.durable {
            return;
        }
        let (producers, now_ms) = (&mut self.state.producers, self.open.place.now_ms);
        let at_ms = self
            .open
            .conf
            .copy
            .map_or(now_ms, |it| written_ms(meta.max_timestamp, it.producer_expiry_ms, now_ms));
        match marker {
            Some(marker) => producers.apply_marker(meta, *marker, meta.base_offset, at_ms),
            None => producers.apply(meta, meta.base_offset, at_ms),
        }
    }
}
