//! A block: consecutive batches of one partition, unchanged, with the aborted transactions that overlap them. It is the
//! unit of a download.
//!
//! Uploads stop at the last stable offset, so the list also has the transactions whose markers come later. A reader needs
//! nothing but the block.

use crate::codec::{Decoded, encode, read_list, reader};
use bytes::Bytes;
use ringlog_base::{Offset, ProducerId, TopicPartition};
use ringlog_cluster::Summary;
use ringlog_wire::DecodeError;
use ringlog_wire::batch::{BatchMeta, iter_batches};
use std::ops::Range;

const MAGIC: &[u8; 8] = b"RINGBLK1";
/// A read passes at most about this many bytes of batches before the first that it wants.
const SEEK_BYTES: usize = 16 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Aborted {
    pub producer: ProducerId,
    pub first_offset: Offset,
    pub marker_offset: Offset,
}

#[derive(Debug)]
pub struct Block {
    pub partition: TopicPartition,
    /// The block has all batches with these offsets. Compaction may have left gaps.
    pub offsets: Range<Offset>,
    aborted: Vec<Aborted>,
    batches: Bytes,
    max_timestamp: i64,
    /// The base offsets and positions of some batches.
    seek_points: Vec<(Offset, usize)>,
}

impl Block {
    /// Copies the batches, so that an upload keeps no buffer of the log's cache. The pieces may be cut anywhere.
    #[must_use]
    pub fn encode(
        partition: TopicPartition,
        offsets: Range<Offset>,
        aborted: &[Aborted],
        pieces: &[Bytes],
    ) -> Bytes {
        let len: usize = pieces.iter().map(Bytes::len).sum();
        let mut bytes = encode(MAGIC, |w| {
            w.topic_partition(partition);
            w.i64(offsets.start);
            w.i64(offsets.end);
            w.list(aborted, |w, it| {
                [it.producer.0, it.first_offset, it.marker_offset].into_iter().for_each(|it| w.i64(it))
            });
            w.u32(u32::try_from(len).expect("a batch is smaller than 2 GiB"));
        });
        bytes.reserve_exact(len);
        pieces.iter().for_each(|piece| bytes.extend_from_slice(piece));
        bytes.into()
    }

    /// A block of valid batches, and its encoding.
    #[must_use]
    pub fn new(
        partition: TopicPartition,
        offsets: Range<Offset>,
        aborted: &[Aborted],
        batches: &[Bytes],
    ) -> (Self, Bytes) {
        let bytes = Block::encode(partition, offsets, aborted, batches);
        (Block::decode(bytes.clone()).expect("the batches are valid"), bytes)
    }

    /// A new block with only the batches of some offsets, and its encoding.
    #[must_use]
    pub fn cut(&self, offsets: Range<Offset>) -> (Self, Bytes) {
        let aborted: Vec<_> = self.aborted(offsets.clone()).copied().collect();
        Block::new(self.partition, offsets.clone(), &aborted, &[self.read(offsets, usize::MAX, true).0])
    }

    /// # Errors
    /// The bytes aren't a block of this version.
    pub fn decode(bytes: Bytes) -> Decoded<Self> {
        Block::decode_first(bytes).map(|(block, _)| block)
    }

    /// The block with which some bytes begin, and its length.
    pub(crate) fn decode_first(bytes: Bytes) -> Decoded<(Self, usize)> {
        let (total, r) = (bytes.len(), &mut reader(MAGIC, bytes)?);
        let (partition, offsets) = (r.topic_partition()?, r.i64()?..r.i64()?);
        let aborted = read_list(r, |r| {
            Ok(Aborted { producer: ProducerId(r.i64()?), first_offset: r.i64()?, marker_offset: r.i64()? })
        })?;
        let len = r.u32()? as usize;
        let (batches, mut seek_points, mut max_timestamp, mut end) = (r.take(len)?, Vec::new(), i64::MIN, 0);
        for (position, meta) in iter_batches(&batches) {
            if seek_points.last().is_none_or(|(_, last)| position >= last + SEEK_BYTES) {
                seek_points.push((meta.base_offset, position));
            }
            max_timestamp = max_timestamp.max(if meta.count > 0 { meta.max_timestamp } else { i64::MIN });
            end = position + meta.bytes;
        }
        if end != len {
            return Err(DecodeError::Length);
        }
        Ok((
            Block { partition, offsets, aborted, batches, max_timestamp, seek_points },
            total - r.remaining(),
        ))
    }

    #[must_use]
    pub fn summary(&self) -> Summary {
        Summary {
            end: self.offsets.end,
            bytes: self.batches.len() as u64,
            blocks: 1,
            max_timestamp: self.max_timestamp,
        }
    }

    /// The batches from the one that has an offset on, or that follows it.
    pub fn batches_from(&self, offset: Offset) -> impl Iterator<Item = (BatchMeta, &[u8])> {
        self.headers_from(offset).map(|(at, meta)| (meta, &self.batches[at..at + meta.bytes]))
    }

    fn headers_from(&self, offset: Offset) -> impl Iterator<Item = (usize, BatchMeta)> {
        let before = &self.seek_points[..self.seek_points.partition_point(|(base, _)| *base <= offset)];
        let start = before.last().map_or(0, |(_, position)| *position);
        let headers = iter_batches(&self.batches[start..]).map(move |(at, meta)| (start + at, meta));
        headers.skip_while(move |(_, meta)| meta.last_offset() < offset)
    }

    /// The batches with some offsets, and the offset after them. With `first_whole` the first may exceed `max_bytes`.
    #[must_use]
    pub fn read(&self, offsets: Range<Offset>, max_bytes: usize, first_whole: bool) -> (Bytes, Offset) {
        let (mut range, mut next) = (0..0, offsets.start);
        for (at, meta) in self.headers_from(offsets.start) {
            let start = if range.is_empty() { at } else { range.start };
            if meta.base_offset >= offsets.end
                || at + meta.bytes - start > max_bytes && !(first_whole && start == at)
            {
                break;
            }
            (range, next) = (start..at + meta.bytes, meta.last_offset().saturating_add(1));
        }
        // A small response that waits for its client must not keep the whole block in memory.
        let is_small = range.len() < self.batches.len() / 8;
        (
            if is_small { Bytes::copy_from_slice(&self.batches[range]) } else { self.batches.slice(range) },
            next,
        )
    }

    /// The aborted transactions that overlap some offsets.
    pub fn aborted(&self, offsets: Range<Offset>) -> impl Iterator<Item = &Aborted> {
        self.aborted
            .iter()
            .filter(move |it| it.first_offset < offsets.end && it.marker_offset >= offsets.start)
    }

    #[must_use]
    pub fn is_aborted(&self, meta: &BatchMeta) -> bool {
        meta.is_transactional()
            && self
                .aborted(meta.base_offset..meta.base_offset.saturating_add(1))
                .any(|it| it.producer == meta.producer_id)
    }

    /// Whether a response still has a slice of the block.
    pub(crate) fn is_shared(&self) -> bool {
        !self.batches.is_empty() && !self.batches.is_unique()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use ringlog_base::{LeaderEpoch, PartitionIndex, TopicId};
    use ringlog_wire::batch::{BatchBuilder, Codec};

    pub(crate) const KEY: TopicPartition =
        TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(0) };

    /// Batches of two records, ten offsets apart.
    pub(crate) fn block(first: Offset, batches: i64, aborted: &[Aborted]) -> Block {
        let batch = |nth| {
            BatchBuilder::new(Codec::None, nth).record(nth, None, Some(&[0; 900])).record(nth, None, None)
        };
        let pieces: Vec<_> =
            (0..batches).map(|nth| batch(nth).build_at(first + 10 * nth, LeaderEpoch(1))).collect();
        Block::decode(Block::encode(KEY, first..first + 10 * batches, aborted, &pieces)).unwrap()
    }

    #[test]
    fn a_read_begins_with_the_batch_at_or_after_its_offset_and_keeps_to_its_limits() {
        let first = 1 << 40;
        let block = block(first, 100, &[]);
        let read = |from, upto, bytes, whole| {
            let (bytes, next) = block.read(first + from..first + upto, bytes, whole);
            (iter_batches(&bytes).map(|(_, it)| it.base_offset - first).collect::<Vec<_>>(), next - first)
        };
        for from in 0..992 {
            assert_eq!(read(from, 1000, 0, true).0, [(from + 8) / 10 * 10]);
        }
        assert_eq!(read(501, 1000, 2500, false), (vec![500, 510], 512));
        assert_eq!(read(501, 510, 2500, false), (vec![500], 502));
        assert_eq!(read(501, 1000, 10, false), (vec![], 501));
        assert_eq!(read(992, 1000, 2500, true), (vec![], 992));
    }

    #[test]
    fn a_transaction_counts_from_its_first_record_to_its_marker() {
        let block = block(0, 5, &[Aborted { producer: ProducerId(1), first_offset: 10, marker_offset: 30 }]);
        assert_eq!([0..10, 0..11, 30..31, 31..50].map(|it| block.aborted(it).count()), [0, 1, 1, 0]);
    }
}
