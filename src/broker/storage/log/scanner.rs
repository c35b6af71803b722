//! Reads a segment from start to end, verifies each batch, and finds the way past damage. Recovery, compaction,
//! the scrubber and repairs use it. Its reads bypass the cache, because no client is likely to need the records soon.

use super::source::ByteSource;
use crate::files::{StorageError, is_unreadable};
use bytes::{Buf, Bytes, BytesMut};
use ringlog_base::limits::{
    BATCH_HEADER_BYTES, BLOCK_BYTES, FRAME_BYTES_MAX, READ_BYTES_MAX, SEGMENT_HEADER_BYTES,
};
use ringlog_base::{LeaderEpoch, Offset, SortedSet};
use ringlog_io::{File, IoError};
use ringlog_log::damage::{is_torn, plausible_header};
use ringlog_log::epochs::EpochCache;
use ringlog_log::layout::OffsetPosition;
use ringlog_log::scan::{Scan, ScanStop};
use ringlog_log::segment::{SegmentHeader, block_floor};
use ringlog_wire::batch::BatchMeta;
use std::rc::Rc;

/// Position of the magic byte in a batch.
const MAGIC_AT: usize = 16;

/// In the search for a valid batch after damage, a candidate's offset may be at most this far beyond the expected
/// offset.
const SEARCHED_OFFSETS: i64 = 1 << 40;

/// Reads the header of a segment. `None` if it is invalid or unreadable.
pub(super) async fn read_header(file: &File) -> Result<Option<SegmentHeader>, IoError> {
    match file.read(0, SEGMENT_HEADER_BYTES).await {
        Ok(block) => Ok(SegmentHeader::decode(&block)),
        Err(error) if is_unreadable(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// What is known about the batches of a segment. A CRC covers neither the offset nor the leader epoch of its batch, so
/// these are compared with what the log knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Expected {
    pub(super) has_offset_gaps: bool,
    /// All batches end below this offset.
    pub(super) limit: Offset,
    /// The leader epochs of the offsets below `epochs_upto`.
    pub(super) epochs: EpochCache,
    pub(super) epochs_upto: Offset,
    pub(super) epoch_max: LeaderEpoch,
}

impl Expected {
    /// Returns the expectations for a segment of which only the file name and the header are known.
    pub(super) fn anything(has_offset_gaps: bool, limit: Offset) -> Self {
        let (epochs, epoch_max) = (EpochCache::default(), LeaderEpoch(i32::MAX));
        Expected { has_offset_gaps, limit, epochs, epochs_upto: 0, epoch_max }
    }

    pub(super) fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.epochs.epoch_at(offset).filter(|_| offset < self.epochs_upto)
    }

    /// The state of a scan that begins with the batch at an offset.
    pub(super) fn scan_from(&self, next_offset: Offset) -> Scan {
        let epoch = self.epoch_at(next_offset - 1).unwrap_or(LeaderEpoch(-1));
        Scan { next_offset, epoch, epoch_max: self.epoch_max, has_offset_gaps: self.has_offset_gaps }
    }

    pub(super) fn admits(&self, meta: &BatchMeta) -> bool {
        meta.last_offset() < self.limit
            && self.epoch_at(meta.base_offset).is_none_or(|epoch| epoch == meta.leader_epoch)
    }
}

/// A damaged part of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Hole {
    /// The first missing offset, and the position where the damage begins.
    pub(super) from: OffsetPosition,
    /// The offset after the last missing record.
    pub(super) upto: Offset,
    /// The leader epoch of the batch before the hole; -1 if it is unknown.
    pub(super) epoch_before: LeaderEpoch,
    /// The leader epoch and the position of the next valid batch, if the file has a later valid batch.
    pub(super) after: Option<(LeaderEpoch, u64)>,
}

/// A position in a segment file, and the bytes that were read from there on.
pub(super) struct SegmentScanner {
    source: Rc<dyn ByteSource>,
    /// Nothing is read from this position on.
    end: u64,
    expected: Expected,
    scan: Scan,
    position: u64,
    buffer: BytesMut,
    /// Size of one read.
    step_bytes: usize,
    read_bytes: usize,
    /// Positions of blocks in the buffer that couldn't be read. The buffer has zeros there.
    unreadable: SortedSet<u64>,
    /// The position of the last batch, and the state before it.
    previous: Option<(u64, Scan)>,
}

impl SegmentScanner {
    /// Creates a scanner that starts at a batch and stops at a file position.
    pub(super) fn new(
        source: Rc<dyn ByteSource>,
        start: OffsetPosition,
        end: u64,
        expected: Expected,
    ) -> Self {
        SegmentScanner {
            source,
            end,
            scan: expected.scan_from(start.0),
            expected,
            position: start.1,
            buffer: BytesMut::new(),
            step_bytes: READ_BYTES_MAX,
            read_bytes: 0,
            unreadable: SortedSet::new(),
            previous: None,
        }
    }

    /// Makes the reads smaller, so that other users of the disk wait less.
    pub(super) fn with_step(self, step_bytes: usize) -> Self {
        SegmentScanner { step_bytes, ..self }
    }

    /// The lowest offset that the next batch may have, and its position.
    pub(super) fn place(&self) -> OffsetPosition {
        (self.scan.next_offset, self.position)
    }

    /// Whether everything up to the end was scanned.
    pub(super) fn is_at_end(&self) -> bool {
        self.position >= self.end
    }

    pub(super) fn has_met_unreadable(&self) -> bool {
        !self.unreadable.is_empty()
    }

    /// Returns the number of bytes read from the file since the last call.
    pub(super) fn take_bytes_read(&mut self) -> usize {
        std::mem::take(&mut self.read_bytes)
    }

    /// Continues at another batch.
    pub(super) fn seek(&mut self, (offset, position): OffsetPosition) {
        match position.checked_sub(self.position).and_then(|ahead| usize::try_from(ahead).ok()) {
            Some(ahead) if ahead <= self.buffer.len() => self.buffer.advance(ahead),
            _ => self.buffer.clear(),
        }
        (self.scan.next_offset, self.position) = (offset, position);
        if !self.unreadable.is_empty() {
            self.unreadable.extract_if(..block_floor(position), |_| true).for_each(drop);
        }
    }

    /// Returns the next batch, or the reason why no valid batch follows.
    pub(super) async fn next(&mut self) -> Result<Result<(BatchMeta, Bytes), ScanStop>, StorageError> {
        let before = self.scan;
        Ok(self.verify(before).await?.map(|meta| {
            self.previous = Some((self.position, before));
            (self.scan.next_offset, self.scan.epoch) = (meta.last_offset() + 1, meta.leader_epoch);
            self.position += meta.bytes as u64;
            let batch = self.buffer.split_to(meta.bytes).freeze();
            // The buffer would keep the memory of a large batch for the rest of the segment.
            if meta.bytes > READ_BYTES_MAX {
                self.buffer = self.buffer[..].into();
            }
            (meta, batch)
        }))
    }

    /// The size that the next batch claims, so that the caller can reserve memory before `next`.
    pub(super) async fn next_bytes(&mut self) -> Result<usize, StorageError> {
        self.fill(BATCH_HEADER_BYTES).await?;
        Ok(BatchMeta::read(&self.buffer).map_or(0, |meta| meta.bytes.min(FRAME_BYTES_MAX)))
    }

    /// Checks the batch at the current position.
    async fn verify(&mut self, mut scan: Scan) -> Result<Result<BatchMeta, ScanStop>, StorageError> {
        self.fill(BATCH_HEADER_BYTES).await?;
        let mut taken = scan.take(&self.buffer, false);
        if taken == Err(ScanStop::NeedsMore) {
            let bytes = BatchMeta::read(&self.buffer).map_or(0, |meta| meta.bytes);
            // A damaged length must not make the scanner read most of the file into memory.
            if bytes <= FRAME_BYTES_MAX && self.position + bytes as u64 <= self.end {
                self.buffer.reserve((bytes + self.step_bytes).saturating_sub(self.buffer.len()));
                self.fill(bytes).await?;
            }
            taken = scan.take(&self.buffer, true);
        }
        Ok(taken.and_then(|meta| self.expected.admits(&meta).then_some(meta).ok_or(ScanStop::Invalid)))
    }

    /// Call this after `next` has found an invalid batch. Returns whether that batch merely contradicts the previous
    /// batch. Either batch may then have a wrong offset or leader epoch, so the scanner goes back, and `skip_damage`
    /// skips both.
    pub(super) async fn doubt_previous(&mut self) -> Result<bool, StorageError> {
        let Some((position, before)) = self.previous.take() else { return Ok(false) };
        let next_offset = if before.has_offset_gaps { before.next_offset } else { self.scan.next_offset };
        let Ok(meta) = self.verify(Scan { next_offset, ..before }).await? else { return Ok(false) };
        let overlaps = meta.base_offset < self.scan.next_offset;
        if !overlaps && self.expected.epoch_at(before.next_offset).is_some() {
            return Ok(false);
        }
        let skipped = self.position + meta.bytes as u64;
        self.scan = before;
        self.seek((before.next_offset, position));
        self.previous = Some((skipped, before));
        Ok(true)
    }

    /// After `next` has found no valid batch: moves on to the next valid one, and returns what lies in between. Returns
    /// `None` if the segment ends here, because nothing was written or a write was interrupted. That can't be the case
    /// below the offset `durable`. With `may_have_holes`, zeros needn't be the end either.
    pub(super) async fn skip_damage(
        &mut self,
        durable: Offset,
        may_have_holes: bool,
    ) -> Result<Option<Hole>, StorageError> {
        let (from, epoch_before) = (self.place(), self.scan.epoch);
        let header = plausible_header(&self.buffer, &self.scan);
        let reach = from.1 + header.map_or(BATCH_HEADER_BYTES, |meta| meta.bytes) as u64;
        let is_unreadable = self.unreadable.range(block_floor(from.1)..reach).next().is_some();
        // `doubt_previous` has noted where the doubtful batches end.
        let doubted = self.previous.take().map(|(position, _)| position).filter(|end| *end > from.1);
        let is_torn = !is_unreadable && doubted.is_none() && is_torn(&self.buffer, from.1, &self.scan);
        if from.0 >= durable && is_torn && !may_have_holes {
            return Ok(None);
        }
        // The length of the broken batch is usually right. A search could find a batch that is stored inside a record.
        let mut found = None;
        if let Some(position) = doubted.or(header.map(|_| reach)) {
            self.seek((from.0, position));
            found = self.verify_after_hole().await?;
        }
        if found.is_none() {
            self.seek((from.0, doubted.unwrap_or(from.1 + 1)));
            found = self.search().await?;
        }
        let claimed = header.filter(|_| !is_torn).map_or(from.0, |meta| meta.last_offset() + 1);
        let upto = found.map_or(durable.max(claimed).min(self.expected.limit), |meta| meta.base_offset);
        let after = found.map(|meta| (meta.leader_epoch, self.position));
        self.scan.next_offset = upto.max(from.0);
        Ok((after.is_some() || upto > from.0).then_some(Hole { from, upto, epoch_before, after }))
    }

    /// Moves to the first valid batch from the current position on.
    pub(super) async fn search(&mut self) -> Result<Option<BatchMeta>, StorageError> {
        loop {
            self.fill(BATCH_HEADER_BYTES).await?;
            if self.buffer.len() < BATCH_HEADER_BYTES {
                return Ok(None);
            }
            let skipped = match self.buffer[MAGIC_AT..].iter().position(|byte| *byte == 2) {
                Some(0) => match self.verify_after_hole().await? {
                    Some(meta) => return Ok(Some(meta)),
                    None => 1,
                },
                Some(ahead) => ahead,
                None => self.buffer.len() - MAGIC_AT,
            };
            self.seek((self.scan.next_offset, self.position + skipped as u64));
        }
    }

    /// The batch at the current position, if it is valid. Any offset gap after the last valid batch is allowed.
    async fn verify_after_hole(&mut self) -> Result<Option<BatchMeta>, StorageError> {
        self.fill(BATCH_HEADER_BYTES).await?;
        let ahead = |meta: &BatchMeta| meta.base_offset.saturating_sub(self.scan.next_offset);
        let near = BatchMeta::read(&self.buffer).filter(|meta| (0..SEARCHED_OFFSETS).contains(&ahead(meta)));
        let Some(near) = near else { return Ok(None) };
        let Ok(meta) = self.verify(Scan { next_offset: near.base_offset, ..self.scan }).await? else {
            return Ok(None);
        };
        // The damage may include this batch's base offset, which the CRC doesn't cover. So compare it with the next
        // batch.
        self.fill(meta.bytes + BATCH_HEADER_BYTES).await?;
        let next = BatchMeta::read(&self.buffer[meta.bytes..]).filter(|next| next.magic == 2);
        let is_refuted = |next: BatchMeta| next.base_offset != meta.last_offset() + 1;
        Ok((self.scan.has_offset_gaps || !next.is_some_and(is_refuted)).then_some(meta))
    }

    /// Reads a part of the file, with zeros for what is unreadable.
    pub(super) async fn read_raw(&mut self, position: u64, bytes: usize) -> Result<Bytes, StorageError> {
        self.seek((self.scan.next_offset, position));
        self.fill(bytes).await?;
        Ok(Bytes::copy_from_slice(&self.buffer[..bytes.min(self.buffer.len())]))
    }

    /// Reads until the buffer has at least `wanted` bytes, or the segment ends.
    async fn fill(&mut self, wanted: usize) -> Result<(), StorageError> {
        while self.buffer.len() < wanted {
            let from = self.position + self.buffer.len() as u64;
            let left = usize::try_from(self.end.saturating_sub(from)).unwrap_or(usize::MAX);
            let (source, 1..) = (self.source.clone(), left) else { return Ok(()) };
            let (len, before) = (left.min(self.step_bytes), self.buffer.len());
            match source.read(from, len).await {
                Ok(read) => self.buffer.extend_from_slice(&read),
                Err(error) if is_unreadable(&error) => self.fill_by_blocks(&*source, from, len).await?,
                Err(error) => return Err(error.into()),
            }
            if self.buffer.len() == before {
                return Ok(());
            }
            self.read_bytes += self.buffer.len() - before;
        }
        Ok(())
    }

    /// Reads a part that has bad sectors, so that only their blocks are missing.
    async fn fill_by_blocks(
        &mut self,
        source: &dyn ByteSource,
        mut from: u64,
        len: usize,
    ) -> Result<(), IoError> {
        let to = from + len as u64;
        while from < to {
            let next = (block_floor(from) + BLOCK_BYTES as u64).min(to);
            let len = usize::try_from(next - from).expect("at most a block");
            match source.read(from, len).await {
                Ok(read) if read.is_empty() => break,
                Ok(read) => self.buffer.extend_from_slice(&read),
                Err(error) if is_unreadable(&error) => {
                    self.unreadable.insert(block_floor(from));
                    self.buffer.resize(self.buffer.len() + len, 0);
                }
                Err(error) => return Err(error),
            }
            from = self.position + self.buffer.len() as u64;
        }
        Ok(())
    }
}
