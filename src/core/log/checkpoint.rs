//! The checkpoint file of a partition. It stores the log start offset, the offset up to which the log was durable, and
//! the state of the log up to there: segments and the places of their bytes, producers with their transactions, and
//! leader epochs. A restart takes the rest of the log from the newest entries of the journal.
//!
//! The file has a magic number, a length and a CRC-32C, and then tagged fields. So does each segment's field. A reader
//! skips the tags that it doesn't know.

use super::codec::{self, framed, put_field, put_partition, put_signed, put_varint};
use super::codec::{read_fields, read_signed, read_varint, unframed};
use super::epochs::EpochCache;
use super::journal::{Address, ChainId, Generation};
use super::layout::{Extent, StoredLayout, decode_entries, encode_entries};
use super::producers::ProducerStates;
use crate::segment::{SegmentName, split_superseded};
use bytes::Bytes;
use ringlog_base::limits::SEGMENT_HEADER_BYTES;
use ringlog_base::{LeaderEpoch, Offset, TopicPartition};
use ringlog_wire::{DecodeError, Reader, Writer};

/// The file's name in the partition's directory.
pub const CHECKPOINT_FILE_NAME: &str = "checkpoint";

/// This empty file in a partition's directory says that the directory must have a checkpoint. Without it, a log whose
/// checkpoint is gone could look like a new log.
pub const CHECKPOINTED_FILE_NAME: &str = "checkpointed";

/// The folder in the log directory that has the receipts of all logs.
pub const RECEIPTS_DIR_NAME: &str = "receipts";

const MAGIC: &[u8; 8] = b"RINGCKP4";

const TAG_LOG_START: u32 = 0;
const TAG_LOCAL_START: u32 = 1;
const TAG_DURABLE: u32 = 2;
const TAG_HIGH_WATERMARK: u32 = 3;
const TAG_FIRST_DIRTY: u32 = 4;
const TAG_GENERATION: u32 = 5;
const TAG_TRUNCATING: u32 = 6;
const TAG_EPOCH: u32 = 7;
const TAG_PRODUCERS: u32 = 8;
const TAG_SEGMENT: u32 = 9;
const TAG_COVERED: u32 = 10;
const TAG_PARTITION: u32 = 11;
/// The offset after the last marker or gap. It follows `TAG_PRODUCERS`. Without it, they may lie anywhere below `durable`.
const TAG_DENSE_FROM: u32 = 20;

/// The tags within a segment's field.
const TAG_INFO: u32 = 0;
const TAG_EXTENT: u32 = 1;
const TAG_PAGES: u32 = 2;
const TAG_ENTRIES: u32 = 3;

/// The state of the durable part of a segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SegmentInfo {
    pub base_offset: Offset,
    /// Offset after the last durable record.
    pub next_offset: Offset,
    /// Position after the last durable batch.
    pub end: u64,
    /// Largest timestamp in the segment. `i64::MIN` if it is empty.
    pub largest_timestamp: i64,
    /// Creation time by the wall clock, in ms.
    pub created_ms: i64,
    /// Whether the segment's batches may have offset gaps between them.
    pub has_offset_gaps: bool,
}

/// A segment in a checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredSegment {
    pub info: SegmentInfo,
    pub layout: StoredLayout,
}

/// A partition's checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checkpoint {
    /// The log start offset.
    pub log_start: Offset,
    /// The first offset that this disk must have. It is the log start offset as long as a log has no other tier.
    pub local_start: Offset,
    /// Everything below this offset was durable when the checkpoint was written. A bad batch below it is damage, not a
    /// torn write.
    pub durable: Offset,
    /// Producers and their transactions, as of `durable`.
    pub producers: ProducerStates,
    /// Leader epochs, as of `durable`.
    pub epochs: EpochCache,
    /// Segments below `durable`, oldest first.
    pub segments: Vec<StoredSegment>,
    /// The first offset that compaction hasn't cleaned. Below it each key occurs once.
    pub first_dirty: Offset,
    /// The high watermark when the checkpoint was written.
    pub high_watermark: Offset,
    /// Only fragments of this generation continue the log.
    pub generation: Generation,
    /// For each chain of the log's shard, the address below which the checkpoint covers all fragments of the log.
    pub covered: Vec<Address>,
    /// The directory may still have the files of truncated batches, after the last segment's end.
    pub is_truncating: bool,
}

/// How far a log's checkpoints have come. A checkpoint that is below the stored receipt of its partition is stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Receipt {
    pub generation: Generation,
    pub durable: Offset,
}

impl Receipt {
    /// The name of the empty file that stores the receipt: `PARTITION.GENERATION.DURABLE`.
    #[must_use]
    pub fn file_name(&self, key: TopicPartition) -> String {
        format!("{key}.{}.{}", self.generation.0, self.durable)
    }

    #[must_use]
    pub fn parse(name: &str) -> Option<(TopicPartition, Self)> {
        let (key, rest) = name.split_once('.')?;
        let (generation, durable) = rest.split_once('.')?;
        let receipt =
            Receipt { generation: Generation(generation.parse().ok()?), durable: durable.parse().ok()? };
        Some((key.parse().ok()?, receipt))
    }
}

impl Checkpoint {
    #[must_use]
    pub fn receipt(&self) -> Receipt {
        Receipt { generation: self.generation, durable: self.durable }
    }

    /// The names of the log's segments, in order, without those that retention, compaction or a truncation has left
    /// behind. `files` are the names in the log's directory. `journaled` are the base offsets of the segments with fragments
    /// after this checkpoint, and the log was durable up to `durable`.
    #[must_use]
    pub fn segment_names(
        &self,
        files: &[String],
        journaled: impl Iterator<Item = Offset>,
        durable: Offset,
    ) -> Vec<SegmentName> {
        let end = self.segments.last().map_or(Offset::MIN, |last| last.info.next_offset);
        let files = files.iter().filter_map(|name| SegmentName::parse(name));
        let files = files.filter(|name| !self.is_truncating || name.base_offset < end);
        let listed = self.segments.iter().map(|it| it.info.base_offset);
        let names = files.chain(listed.chain(journaled).map(SegmentName::plain));
        let (mut names, _) = split_superseded(names.collect());
        names.dedup();
        // Retention removes the files of a segment after the checkpoint that no longer lists it.
        let is_deleted = |pair: &&[SegmentName]| pair[1].base_offset <= self.local_start;
        names.drain(..names.windows(2).take_while(is_deleted).count());
        // A follower's log start offset may have passed its durable batches.
        if end < self.local_start && durable <= self.local_start {
            names.retain(|it| it.base_offset >= self.local_start);
        }
        names
    }

    /// The segment with this base offset.
    #[must_use]
    pub fn segment(&self, base_offset: Offset) -> Option<&StoredSegment> {
        let index = self.segments.binary_search_by_key(&base_offset, |it| it.info.base_offset).ok()?;
        Some(&self.segments[index])
    }

    /// Whether the log needs no entry of a chain below an address to know its fragments.
    #[must_use]
    pub fn covers(&self, end: Address) -> bool {
        self.covered
            .iter()
            .any(|it| it.chain().run > end.chain().run || (it.chain() == end.chain() && *it >= end))
    }

    /// Encodes the checkpoint of a partition. A file has zeros after it, up to the end of the block.
    #[must_use]
    pub fn encode(&self, key: TopicPartition) -> Vec<u8> {
        let mut body = Vec::new();
        put_field(&mut body, TAG_PARTITION, |bytes| put_partition(bytes, key));
        for (tag, number) in [
            (TAG_LOG_START, self.log_start),
            (TAG_LOCAL_START, self.local_start),
            (TAG_DURABLE, self.durable),
            (TAG_HIGH_WATERMARK, self.high_watermark),
            (TAG_FIRST_DIRTY, self.first_dirty),
            (TAG_GENERATION, self.generation.0.cast_signed()),
            (TAG_TRUNCATING, self.is_truncating.into()),
        ] {
            put_field(&mut body, tag, |bytes| put_signed(bytes, number));
        }
        for (epoch, start) in self.epochs.entries() {
            let numbers = [epoch.0.into(), *start];
            put_field(&mut body, TAG_EPOCH, |bytes| numbers.into_iter().for_each(|it| put_signed(bytes, it)));
        }
        for address in &self.covered {
            put_field(&mut body, TAG_COVERED, |bytes| {
                address.chain().encode(bytes);
                address.encode_in_chain(bytes);
            });
        }
        let mut w = Writer::new();
        self.producers.encode(&mut w);
        self.producers.encode_undo_log(&mut w);
        put_field(&mut body, TAG_PRODUCERS, |bytes| *bytes = w.into_pieces().concat());
        put_field(&mut body, TAG_DENSE_FROM, |bytes| put_signed(bytes, self.producers.dense_from()));
        self.segments.iter().for_each(|it| put_field(&mut body, TAG_SEGMENT, |bytes| it.encode(bytes)));
        framed(MAGIC, &body)
    }

    /// Decodes the checkpoint of a partition.
    ///
    /// # Errors
    /// The content is damaged, has another format, or is another partition's, as in a stale sector.
    pub fn decode(bytes: Bytes, key: TopicPartition) -> Result<Self, DecodeError> {
        let (mut it, mut owner) = (Checkpoint::default(), None);
        read_fields(&mut unframed(MAGIC, &bytes)?, |tag, r| {
            match tag {
                TAG_PARTITION => owner = Some(r.topic_partition()?),
                TAG_LOG_START => it.log_start = read_signed(r)?,
                TAG_LOCAL_START => it.local_start = read_signed(r)?,
                TAG_DURABLE => it.durable = read_signed(r)?,
                TAG_HIGH_WATERMARK => it.high_watermark = read_signed(r)?,
                TAG_FIRST_DIRTY => it.first_dirty = read_signed(r)?,
                TAG_GENERATION => it.generation = Generation(read_signed(r)?.cast_unsigned()),
                TAG_TRUNCATING => it.is_truncating = read_signed(r)? != 0,
                TAG_EPOCH => {
                    let epoch = i32::try_from(read_signed(r)?).map_err(|_| DecodeError::Value)?;
                    it.epochs.assign(LeaderEpoch(epoch), read_signed(r)?);
                }
                TAG_PRODUCERS => {
                    it.producers = ProducerStates::decode(r)?;
                    it.producers.decode_undo_log(r)?;
                }
                TAG_DENSE_FROM => it.producers.note_dense_from(read_signed(r)?),
                TAG_COVERED => {
                    let chain = ChainId::decode(r)?;
                    it.covered.push(Address::decode_in_chain(r, chain)?);
                }
                TAG_SEGMENT => it.segments.push(StoredSegment::decode(r)?),
                _ => {}
            }
            Ok(())
        })?;
        it.producers.note_dense_from(it.durable);
        if owner == Some(key) { Ok(it) } else { Err(DecodeError::Value) }
    }
}

impl StoredSegment {
    fn encode(&self, bytes: &mut Vec<u8>) {
        let StoredSegment { info, layout } = self;
        put_field(bytes, TAG_INFO, |bytes| {
            for number in [info.base_offset, info.next_offset, info.largest_timestamp, info.created_ms] {
                put_signed(bytes, number);
            }
            put_varint(bytes, info.end);
            bytes.push(info.has_offset_gaps.into());
        });
        for Extent { positions, addresses, fragments } in &layout.extents {
            put_field(bytes, TAG_EXTENT, |bytes| {
                [positions.start, positions.end, *fragments].into_iter().for_each(|it| put_varint(bytes, it));
                addresses.start.chain().encode(bytes);
                [addresses.start, addresses.end].into_iter().for_each(|it| it.encode_in_chain(bytes));
            });
        }
        let pages = [layout.pages.into(), layout.paged_end];
        put_field(bytes, TAG_PAGES, |bytes| pages.into_iter().for_each(|it| put_varint(bytes, it)));
        put_field(bytes, TAG_ENTRIES, |bytes| encode_entries(&layout.entries, bytes));
    }

    fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let StoredSegment { mut info, mut layout } = StoredSegment::default();
        read_fields(r, |tag, r| {
            match tag {
                TAG_INFO => {
                    (info.base_offset, info.next_offset) = (read_signed(r)?, read_signed(r)?);
                    (info.largest_timestamp, info.created_ms) = (read_signed(r)?, read_signed(r)?);
                    (info.end, info.has_offset_gaps) = (codec::position(read_varint(r)?)?, r.bool()?);
                }
                TAG_EXTENT => {
                    let (positions, fragments) = (read_varint(r)?..read_varint(r)?, read_varint(r)?);
                    let chain = ChainId::decode(r)?;
                    let addresses = Address::decode_in_chain(r, chain)?..Address::decode_in_chain(r, chain)?;
                    layout.extents.push(Extent { positions, addresses, fragments });
                }
                TAG_PAGES => (layout.pages, layout.paged_end) = (read_varint(r)?, read_varint(r)?),
                TAG_ENTRIES => layout.entries = decode_entries(r)?,
                _ => {}
            }
            Ok(())
        })?;
        let extents = layout.extents.iter().flat_map(|extent| [extent.positions.start, extent.positions.end]);
        let is_in_order =
            [SEGMENT_HEADER_BYTES as u64].into_iter().chain(extents).chain([info.end]).is_sorted();
        let is_within = layout.entries.last().map_or(0, |last| last.end()).max(layout.paged_end) <= info.end;
        if is_in_order && is_within { Ok(StoredSegment { info, layout }) } else { Err(DecodeError::Value) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::{IndexEntry, Location};
    use ringlog_base::{PartitionIndex, TopicId};

    const KEY: TopicPartition = TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(3) };

    fn checkpoint() -> Checkpoint {
        let address = ChainId { run: 3, shard: 1, stream: 2 }.file(8).at(56);
        let location = Location { address, len: 500, crc: 77 };
        let layout = StoredLayout {
            extents: vec![Extent { positions: 4500..5000, addresses: address..location.end(), fragments: 1 }],
            pages: 2,
            paged_end: 4500,
            entries: vec![IndexEntry { position: 4500, location: Some(location), ..IndexEntry::start(5) }],
        };
        let (largest_timestamp, has_offset_gaps) = (i64::MIN, true);
        let info = SegmentInfo {
            base_offset: 3,
            next_offset: 9,
            end: 5000,
            largest_timestamp,
            created_ms: 7,
            has_offset_gaps,
        };
        let mut checkpoint = Checkpoint {
            log_start: 3,
            local_start: 4,
            durable: 9,
            first_dirty: 5,
            high_watermark: 7,
            generation: Generation(u64::MAX),
            is_truncating: true,
            covered: vec![address],
            segments: vec![StoredSegment { info, layout }],
            ..Checkpoint::default()
        };
        checkpoint.epochs.assign(LeaderEpoch(1), 3);
        checkpoint
    }

    #[test]
    fn checkpoints_round_trip_and_no_flipped_bit_passes() {
        let file = checkpoint().encode(KEY);
        assert_eq!(Checkpoint::decode(file.clone().into(), KEY), Ok(checkpoint()));
        for byte in 0..file.len() {
            let mut bad = file.clone();
            bad[byte] ^= 1;
            assert!(Checkpoint::decode(bad.into(), KEY).is_err(), "{byte}");
        }
    }

    #[test]
    fn a_checkpoint_and_its_receipt_name_their_partition() {
        let other = TopicPartition { partition: PartitionIndex(4), ..KEY };
        assert_eq!(Checkpoint::decode(checkpoint().encode(other).into(), KEY), Err(DecodeError::Value));
        let receipt = checkpoint().receipt();
        assert_eq!(Receipt::parse(&receipt.file_name(KEY)), Some((KEY, receipt)));
    }

    #[test]
    fn only_a_checkpoint_that_says_so_makes_its_offsets_dense() {
        let dense_from =
            |body: &[u8]| Checkpoint::decode(framed(MAGIC, body).into(), KEY).unwrap().producers.dense_from();
        let mut body =
            Checkpoint { segments: Vec::new(), ..checkpoint() }.encode(KEY).split_off(codec::FRAME_BYTES);
        assert_eq!(dense_from(&body), 0);
        // Release 0.4.0 doesn't write the field.
        let mut field = Vec::new();
        put_field(&mut field, TAG_DENSE_FROM, |bytes| put_signed(bytes, 0));
        assert_eq!(body.split_off(body.len() - field.len()), field);
        assert_eq!(dense_from(&body), 9);
        let unknown = Checkpoint { producers: ProducerStates::unknown(), ..checkpoint() };
        assert_eq!(dense_from(&unknown.encode(KEY)[codec::FRAME_BYTES..]), 9);
    }

    #[test]
    fn fields_of_a_later_version_are_skipped() {
        let mut body = Vec::new();
        put_field(&mut body, 1000, |bytes| bytes.extend_from_slice(b"a later version's"));
        body.extend_from_slice(&checkpoint().encode(KEY)[codec::FRAME_BYTES..]);
        assert_eq!(Checkpoint::decode(framed(MAGIC, &body).into(), KEY), Ok(checkpoint()));
    }

    #[test]
    fn a_later_version_may_add_to_a_segment_and_to_a_known_field() {
        let mut body =
            Checkpoint { segments: Vec::new(), ..checkpoint() }.encode(KEY).split_off(codec::FRAME_BYTES);
        put_field(&mut body, TAG_SEGMENT, |bytes| {
            put_field(bytes, 1000, |bytes| bytes.extend_from_slice(b"a later version's"));
            checkpoint().segments[0].encode(bytes);
        });
        put_field(&mut body, TAG_DURABLE, |bytes| [9, 77].into_iter().for_each(|it| put_signed(bytes, it)));
        assert_eq!(Checkpoint::decode(framed(MAGIC, &body).into(), KEY), Ok(checkpoint()));
    }
}
