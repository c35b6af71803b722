//! The format of segment files: one header block, then record batches exactly as they are sent to clients. A file has
//! holes, or doesn't exist, where the segment's bytes are in the journal (`layout`).

use ringlog_base::limits::{BLOCK_BYTES, SEGMENT_HEADER_BYTES};
use ringlog_base::{Offset, Order, PartitionIndex, TopicId, TopicPartition};

const MAGIC: &[u8; 8] = b"RINGLOG\x01";
/// Magic number of a segment that was copied from a leader whose compaction left offset gaps between batches.
const MAGIC_GAPS: &[u8; 8] = b"RINGLOG\x03";
/// Magic number of a segment that compaction wrote.
const MAGIC_COMPACTED: &[u8; 8] = b"RINGLOG\x02";
const PLAIN: usize = 8 + 16 + 4 + 8 + 8;
const COMPACTED: usize = PLAIN + 8 + 8 + 8 + 8;
const CRC: usize = 4;

/// The summary of a segment that compaction wrote. Nothing is ever appended to a compacted segment, so its header can
/// describe all of its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionSummary {
    /// The end of the offset range that the segment covers. The next segment starts there.
    pub next_offset: Offset,
    /// Offset after the last record of the last batch. All records between this and `next_offset` were removed.
    pub read_end: Offset,
    /// File position after the last batch.
    pub end: u64,
    /// Largest timestamp in the segment. `i64::MIN` if no record is left.
    pub largest_timestamp: i64,
}

/// The header of a segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    pub partition: TopicPartition,
    pub base_offset: Offset,
    /// Creation time by the wall clock, in ms.
    pub created_ms: i64,
    /// Whether the batches may have offset gaps, although this broker's compaction didn't write the segment.
    pub has_offset_gaps: bool,
    /// `Some` if compaction wrote the segment.
    pub compacted: Option<CompactionSummary>,
}

impl SegmentHeader {
    /// The header of a segment that takes appends.
    #[must_use]
    pub const fn plain(partition: TopicPartition, base_offset: Offset, created_ms: i64) -> Self {
        SegmentHeader { partition, base_offset, created_ms, has_offset_gaps: false, compacted: None }
    }

    /// Encodes the header block.
    #[must_use]
    pub fn encode(&self) -> [u8; SEGMENT_HEADER_BYTES] {
        let mut block = [0; SEGMENT_HEADER_BYTES];
        block[..8].copy_from_slice(match (self.compacted, self.has_offset_gaps) {
            (Some(_), _) => MAGIC_COMPACTED,
            (None, true) => MAGIC_GAPS,
            (None, false) => MAGIC,
        });
        block[8..24].copy_from_slice(&self.partition.topic.0);
        block[24..28].copy_from_slice(&self.partition.partition.0.to_be_bytes());
        block[28..36].copy_from_slice(&self.base_offset.to_be_bytes());
        block[36..44].copy_from_slice(&self.created_ms.to_be_bytes());
        let mut used = PLAIN;
        if let Some(CompactionSummary { next_offset, read_end, end, largest_timestamp }) = self.compacted {
            for word in [next_offset, read_end, end.cast_signed(), largest_timestamp] {
                block[used..used + 8].copy_from_slice(&word.to_be_bytes());
                used += 8;
            }
        }
        let crc = crc32c::crc32c(&block[..used]);
        block[used..used + CRC].copy_from_slice(&crc.to_be_bytes());
        block
    }

    /// Decodes a header block. `None` if it isn't valid.
    #[must_use]
    pub fn decode(block: &[u8]) -> Option<Self> {
        let block: &[u8; COMPACTED + CRC] = block.first_chunk()?;
        let is_compacted = block.starts_with(MAGIC_COMPACTED);
        let has_offset_gaps = block.starts_with(MAGIC_GAPS);
        let used = if is_compacted { COMPACTED } else { PLAIN };
        let crc = u32::from_be_bytes(*block[used..].first_chunk()?);
        if !(is_compacted || has_offset_gaps || block.starts_with(MAGIC))
            || crc32c::crc32c(&block[..used]) != crc
        {
            return None;
        }
        let word = |at: usize| block[at..].first_chunk().map(|bytes| i64::from_be_bytes(*bytes));
        let compacted = CompactionSummary {
            next_offset: word(PLAIN)?,
            read_end: word(PLAIN + 8)?,
            end: word(PLAIN + 16)?.cast_unsigned(),
            largest_timestamp: word(PLAIN + 24)?,
        };
        let topic = TopicId(*block[8..].first_chunk()?);
        let partition = PartitionIndex(i32::from_be_bytes(*block[24..].first_chunk()?));
        Some(SegmentHeader {
            partition: TopicPartition { topic, partition },
            base_offset: i64::from_be_bytes(*block[28..].first_chunk()?),
            created_ms: i64::from_be_bytes(*block[36..].first_chunk()?),
            has_offset_gaps,
            compacted: is_compacted.then_some(compacted),
        })
    }
}

/// The name of a segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentName {
    pub base_offset: Offset,
    /// `Some` if compaction wrote the segment. The segment then covers the offsets from its base offset up to this
    /// offset, and replaces every segment that starts in that range.
    pub next_offset: Option<Offset>,
}

/// The temporary file name of a compacted segment while it is being written.
pub const UNFINISHED_FILE_NAME: &str = "compacted.new";

impl SegmentName {
    /// A segment that takes appends, or took them before it was sealed.
    #[must_use]
    pub const fn plain(base_offset: Offset) -> Self {
        SegmentName { base_offset, next_offset: None }
    }

    #[must_use]
    pub fn file_name(&self) -> String {
        match self.next_offset {
            None => format!("{:020}.seg", self.base_offset),
            Some(next_offset) => format!("{:020}-{next_offset:020}.seg", self.base_offset),
        }
    }

    /// The name of the file with the segment's index (`layout`). A segment that compaction wrote has none.
    #[must_use]
    pub fn index_file_name(base_offset: Offset) -> String {
        format!("{base_offset:020}.index")
    }

    /// Parses the base offset from the name of an index file. `None` for any other name.
    #[must_use]
    pub fn parse_index(name: &str) -> Option<Offset> {
        offset(name.strip_suffix(".index")?)
    }

    /// Parses a file name. `None` if it isn't the name of a segment.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let stem = name.strip_suffix(".seg")?;
        match stem.split_once('-') {
            None => offset(stem).map(SegmentName::plain),
            Some((base, next)) => {
                let (base_offset, next_offset) = (offset(base)?, offset(next)?);
                (base_offset < next_offset)
                    .then_some(SegmentName { base_offset, next_offset: Some(next_offset) })
            }
        }
    }
}

fn offset(digits: &str) -> Option<Offset> {
    let plain = digits.len() == 20 && digits.bytes().all(|digit| digit.is_ascii_digit());
    plain.then(|| digits.parse().ok())?
}

/// Separates the segments that make up the log, in order, from those that compaction has replaced. Both exist if the
/// broker crashed after renaming the compacted segment and before removing its sources. Of two compacted segments with
/// the same start, the one that covers more is newer.
#[must_use]
pub fn split_superseded(mut names: Vec<SegmentName>) -> (Vec<SegmentName>, Vec<SegmentName>) {
    names.order_by_key(|name| (name.base_offset, std::cmp::Reverse(name.next_offset)));
    let mut covered = Offset::MIN;
    names.into_iter().partition(|name| {
        let is_in_use = name.base_offset >= covered;
        covered = covered.max(name.next_offset.unwrap_or(covered));
        is_in_use
    })
}

/// The position rounded down to a block boundary.
#[must_use]
pub const fn block_floor(position: u64) -> u64 {
    position - position % BLOCK_BYTES as u64
}

/// The position rounded up to a block boundary.
#[must_use]
pub const fn block_ceil(position: u64) -> u64 {
    position.next_multiple_of(BLOCK_BYTES as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_round_trip_and_no_flipped_bit_passes() {
        let partition = TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(3) };
        let compacted =
            CompactionSummary { next_offset: 90, read_end: 80, end: 5000, largest_timestamp: i64::MIN };
        for (compacted, has_offset_gaps, used) in
            [(None, false, PLAIN), (None, true, PLAIN), (Some(compacted), false, COMPACTED)]
        {
            let header =
                SegmentHeader { partition, base_offset: 42, created_ms: 1, has_offset_gaps, compacted };
            let block = header.encode();
            assert_eq!(SegmentHeader::decode(&block), Some(header));
            for bit in 0..(used + CRC) * 8 {
                let mut bad = block;
                bad[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(SegmentHeader::decode(&bad), None, "{bit}");
            }
        }
    }

    fn name(base_offset: Offset, next_offset: Option<Offset>) -> SegmentName {
        SegmentName { base_offset, next_offset }
    }

    #[test]
    fn names_round_trip() {
        for name in [name(1234, None), name(0, Some(99))] {
            assert_eq!(SegmentName::parse(&name.file_name()), Some(name));
        }
        let strange = [
            "checkpoint",
            "12.seg",
            "-0000000000000000001.seg",
            "+0000000000000000001.seg",
            UNFINISHED_FILE_NAME,
        ];
        assert!(strange.iter().all(|name| SegmentName::parse(name).is_none()));
        assert_eq!(SegmentName::parse(&name(5, Some(5)).file_name()), None, "its range is empty");
    }

    #[test]
    fn what_compaction_wrote_supersedes_what_it_read() {
        let plain = |base| name(base, None);
        let wrote = |base, next| name(base, Some(next));
        let names =
            vec![plain(0), plain(10), wrote(0, 20), plain(20), plain(30), wrote(0, 10), wrote(30, 40)];
        let (used, superseded) = split_superseded(names);
        assert_eq!(used, [wrote(0, 20), plain(20), wrote(30, 40)]);
        assert_eq!(superseded, [wrote(0, 10), plain(0), plain(10), plain(30)]);
    }
}
