//! One pass of a repair: copies a segment to a new file, with other copies' batches in place of the damaged ones. What no
//! copy has becomes transaction markers and batches without records.

use super::compaction_writer::{CompactedSegment, CompactionWriter};
use super::loss::{LostRange, read_damaged};
use super::repair::{BatchSource, DamagedSegment, REPAIRED_FILE_NAME, RepairError, Supplied, Wanted};
use super::scanner::{Hole, SegmentScanner};
use super::source::SegmentSource;
use bytes::Bytes;
use ringlog_base::limits::SEGMENT_HEADER_BYTES;
use ringlog_base::{LeaderEpoch, Offset};
use ringlog_log::damage::{is_dense, placeholder};
use ringlog_log::lost_markers::Markers;
use ringlog_log::scan::Scan;
use ringlog_log::scheduler::Step;
use ringlog_wire::batch::{BatchMeta, patch_offsets};
use std::ops::Range;
use std::rc::Rc;

/// A new file that is durable under its temporary name.
pub(super) struct Rewritten {
    pub(super) segment: CompactedSegment,
    pub(super) copied_bytes: u64,
    pub(super) lost: Vec<LostRange>,
    pub(super) has_transactions: bool,
}

/// A pass in progress.
pub(super) struct Rewrite<'a, S> {
    segment: &'a DamagedSegment,
    old: &'a Rc<SegmentSource>,
    source: &'a S,
    markers: &'a Markers,
    scanner: SegmentScanner,
    writer: CompactionWriter,
    /// Whether every batch so far is at the same position as in the original file.
    is_exact: bool,
    copied_bytes: u64,
    lost: Vec<LostRange>,
    has_transactions: bool,
}

impl<'a, S: BatchSource> Rewrite<'a, S> {
    pub(super) fn new(
        segment: &'a DamagedSegment,
        old: &'a Rc<SegmentSource>,
        source: &'a S,
        markers: &'a Markers,
    ) -> Self {
        let (start, files) = ((segment.header.base_offset, SEGMENT_HEADER_BYTES as u64), old.files());
        let end = segment.end.unwrap_or(files.layout().end());
        Rewrite {
            segment,
            old,
            source,
            markers,
            scanner: SegmentScanner::new(old.clone(), start, end, segment.expected.clone()),
            writer: CompactionWriter::new(
                &old.journal().files,
                files.dir(),
                segment.header,
                REPAIRED_FILE_NAME,
            ),
            is_exact: true,
            copied_bytes: 0,
            lost: Vec::new(),
            has_transactions: false,
        }
    }

    pub(super) async fn run(mut self) -> Result<Rewritten, RepairError> {
        let segment = self.segment;
        loop {
            self.copy_valid_batches().await?;
            if segment.end.is_some() && segment.expected.has_offset_gaps && self.scanner.is_at_end() {
                break;
            }
            let hole = self.scanner.skip_damage(segment.durable, segment.may_have_holes).await?;
            let Some(hole) = hole else { break };
            self.fill(hole).await?;
            if hole.after.is_none() {
                break;
            }
        }
        let next = segment.compacted_next.unwrap_or(segment.durable).max(self.writer.next_offset());
        let is_original = self.is_exact && next == self.writer.next_offset();
        let finished = match segment.compacted_next {
            None if is_original => self.writer.finish_plain().await?,
            _ => self.writer.finish(next).await?,
        };
        let Rewrite { copied_bytes, lost, has_transactions, .. } = self;
        Ok(Rewritten { segment: finished, copied_bytes, lost, has_transactions })
    }

    /// Copies batches, and stops at the first invalid batch. Each batch is held back until the batch after it was
    /// checked.
    async fn copy_valid_batches(&mut self) -> Result<(), RepairError> {
        let mut held: Option<(BatchMeta, Bytes)> = None;
        while let Ok(batch) = self.scanner.next().await? {
            if let Some((meta, earlier)) = held.replace(batch) {
                self.put_valid(&meta, &earlier).await?;
            }
        }
        match held {
            Some((meta, last)) if !self.scanner.doubt_previous().await? => self.put_valid(&meta, &last).await,
            _ => Ok(()),
        }
    }

    /// Writes a valid batch, unless the marker that aborts its transaction needs its place.
    async fn put_valid(&mut self, meta: &BatchMeta, batch: &[u8]) -> Result<(), RepairError> {
        self.has_transactions |= meta.is_transactional();
        if !self.markers.batches.contains_key(&meta.base_offset) {
            return self.put(batch).await;
        }
        self.put_placeholders(meta.base_offset..meta.last_offset() + 1, meta.leader_epoch).await.map(drop)
    }

    async fn put(&mut self, batch: &[u8]) -> Result<(), RepairError> {
        let written = self.writer.put(batch).await?;
        if written == 0 {
            return Ok(());
        }
        let (read, reads) = (self.scanner.take_bytes_read(), self.old.take_disk_reads());
        self.source.pause_after(Step { read, reads, written }).await;
        if self.source.is_stopped() { Err(RepairError::Stopped) } else { Ok(()) }
    }

    /// Writes the other replicas' batches for a damaged range, and moves the scanner past that range.
    async fn fill(&mut self, hole: Hole) -> Result<(), RepairError> {
        let segment = self.segment;
        let hole_end = hole.after.map(|(_, position)| position).or(segment.end);
        let (mut next, mut position) = hole.from;
        let (mut epoch, mut is_whole, mut is_all_dense) = (hole.epoch_before, true, true);
        while next < hole.upto {
            let supplied = self.source.fetch(&self.wanted(&hole, next, epoch)).await?;
            let upto = match supplied {
                Supplied::Batches(batches) => {
                    for (meta, batch) in batches {
                        is_all_dense &= is_dense(&meta) && meta.base_offset <= next;
                        // A batch after an offset gap counts as an exact restoration only if the segment already allows
                        // gaps.
                        self.is_exact &= meta.base_offset == next && meta.count > 0
                            || meta.base_offset >= next && segment.expected.has_offset_gaps;
                        self.put_valid(&meta, &batch).await?;
                        self.copied_bytes += meta.bytes as u64;
                        (next, epoch) = (meta.last_offset() + 1, meta.leader_epoch);
                        position += meta.bytes as u64;
                    }
                    continue;
                }
                // Nothing is missing if the batches so far have filled the hole.
                Supplied::Removed(_) if hole_end == Some(position) => break,
                Supplied::Removed(upto) => {
                    is_all_dense &= !segment.is_compacted || upto <= segment.log_start;
                    upto.clamp(next + 1, hole.upto)
                }
                Supplied::Lost(_) if next < segment.log_start => segment.log_start.min(hole.upto),
                Supplied::Lost(upto) => {
                    let upto = upto.clamp(next + 1, hole.upto);
                    self.note_lost(&hole, next..upto).await?;
                    upto
                }
            };
            is_whole = false;
            epoch = self.put_placeholders(next..upto, epoch).await?;
            next = upto;
        }
        let is_original = is_whole
            && position > hole.from.1
            && (hole_end == Some(position) || is_all_dense && !segment.expected.has_offset_gaps);
        // If compaction has removed records from this log, a replica that still has them must not bring them back.
        let fits = is_original && (!segment.is_cleaned || hole_end == Some(position));
        let differs = !fits && (!is_all_dense || segment.is_cleaned && position > hole.from.1);
        if differs && (self.source.has_whole_log() || segment.is_cleaned && position > hole.from.1) {
            return Err(RepairError::NeedsWholeLog);
        }
        self.is_exact &= is_original && (hole.after.is_some() || hole_end.is_none_or(|end| end == position));
        // The lengths of the restored batches show where the file continues, even if a record's payload looks like a
        // batch.
        let resume = if is_original { Some(position) } else { hole_end };
        self.scanner.seek((next.max(hole.upto), resume.unwrap_or(position)));
        Ok(())
    }

    async fn note_lost(&mut self, hole: &Hole, offsets: Range<Offset>) -> Result<(), RepairError> {
        let (start, end) = (hole.from.1, hole.after.map(|(_, position)| position).or(self.segment.end));
        let positions = start..end.unwrap_or(self.old.files().layout().end()).max(start);
        let (mut first_bytes, mut size) = Default::default();
        if offsets.start == hole.from.0 {
            first_bytes = read_damaged(self.old, positions.clone()).await?;
            size = end.filter(|_| offsets.end == hole.upto).map(|_| positions.end - start);
        }
        self.lost.push(LostRange { offsets, positions, first_bytes, size });
        Ok(())
    }

    fn wanted(&self, hole: &Hole, next: Offset, epoch: LeaderEpoch) -> Wanted<'_> {
        let segment = self.segment;
        let after = hole.after.map(|(epoch, _)| epoch);
        let anchor = match after {
            _ if segment.expected.epoch_at(next).is_some() && hole.upto <= segment.expected.epochs_upto => {
                None
            }
            // Two logs are equal up to a record that has the same offset and leader epoch in both.
            Some(after) => (after != hole.epoch_before).then_some((hole.upto, after)),
            None => (hole.epoch_before.0 >= 0).then_some((hole.from.0 - 1, hole.epoch_before)),
        };
        let is_first = segment.may_begin_earlier && self.writer.batch_bytes() == 0;
        let scan = Scan {
            next_offset: if is_first { 0 } else { next },
            epoch,
            epoch_max: after.unwrap_or(segment.expected.epoch_max),
            has_offset_gaps: true,
        };
        Wanted { offsets: next..hole.upto, anchor, scan, expected: &segment.expected }
    }

    /// Covers offsets with their markers, and with batches that have no records, one for each leader epoch. Returns the last
    /// epoch.
    async fn put_placeholders(
        &mut self,
        offsets: Range<Offset>,
        mut epoch: LeaderEpoch,
    ) -> Result<LeaderEpoch, RepairError> {
        let expected = &self.segment.expected;
        let mut from = offsets.start;
        while from < offsets.end {
            epoch = expected.epoch_at(from).unwrap_or(epoch.max(LeaderEpoch(0)));
            let starts = expected.epochs.entries().iter().map(|(_, start)| *start);
            let next_marker = self.markers.batches.range(from..).next();
            let ends = starts.chain(next_marker.map(|(at, _)| *at));
            let upto = ends.filter(|end| *end > from).fold(offsets.end, Offset::min);
            let mut batch = match next_marker {
                Some((at, marker)) if *at == from => marker.to_vec(),
                _ => placeholder(from..upto, epoch),
            };
            patch_offsets(&mut batch, from, epoch);
            self.put(&batch).await?;
            from = self.writer.next_offset();
        }
        Ok(epoch)
    }
}
