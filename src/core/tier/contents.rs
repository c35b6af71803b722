//! What a data object says about itself, so that its records outlive their index.
//!
//! A *label* follows each block, and a table at the object's end repeats the labels with their positions. So one small read
//! tells what an object holds. An object without a sound table, such as one of 0.3.0, is walked from its start.
//!
//! ```text
//! block label block label page ... | row row | count, CRC-32C, magic
//! ```

use crate::codec::{Decoded, checksum, encode, reader, seal};
use crate::{Block, Entry, Index, Manifest};
use bytes::Bytes;
use ringlog_base::{LeaderEpoch, Offset, TopicPartition};
use ringlog_cluster::{Location, ObjectId};
use ringlog_wire::DecodeError;
use std::ops::Range;

const LABEL_MAGIC: &[u8; 8] = b"RINGLBL1";
const TABLE_MAGIC: &[u8; 8] = b"RINGTOC1";
const LABEL_BYTES: usize = 139;
const FOOTER_BYTES: usize = 16;

/// Describes a block. A store also has blocks that were never committed, so a label says which leader knew what.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Label {
    pub partition: TopicPartition,
    pub entry: Entry,
    /// The epoch of the leader that has uploaded the block. In a block of 0.3.0, the epoch of its last batch.
    pub leader_epoch: LeaderEpoch,
    /// The committed offsets of the tier when the upload began. `None` if they aren't known.
    pub tier: Option<Range<Offset>>,
    /// Every record that was committed before this time lies below the block's end. 0 if no such time is known.
    pub complete_ms: i64,
    /// `LogCopy::id` of the index for which the block was written.
    pub copy: u64,
    /// Whether each offset has its record, so that compaction has removed no tombstone.
    pub is_dense: bool,
}

impl Label {
    /// What a block tells by itself. `bytes` is its encoding. Records without timestamps expire by `now_ms`.
    #[must_use]
    pub fn of(block: &Block, bytes: &[u8], now_ms: i64) -> Self {
        let (Range { start, end }, mut summary) = (block.offsets.clone(), block.summary());
        if (i64::MIN + 1..0).contains(&summary.max_timestamp) {
            summary.max_timestamp = now_ms;
        }
        let (mut leader_epoch, mut next, mut is_dense) = (LeaderEpoch(-1), start, true);
        for (meta, _) in block.batches_from(start) {
            is_dense &= meta.base_offset <= next && meta.count > meta.last_offset_delta;
            (leader_epoch, next) = (meta.leader_epoch, meta.last_offset().saturating_add(1));
        }
        let entry = Entry { start, summary, height: 0, merges: 0, location: unplaced(bytes) };
        let is_dense = is_dense && next >= end;
        Label {
            partition: block.partition,
            entry,
            leader_epoch,
            tier: None,
            complete_ms: 0,
            copy: 0,
            is_dense,
        }
    }

    #[must_use]
    pub fn encode(&self) -> Bytes {
        let tier = self.tier.clone().unwrap_or(-1..-1);
        let bytes = seal(encode(LABEL_MAGIC, |w| {
            w.topic_partition(self.partition);
            self.entry.encode(w);
            w.i32(self.leader_epoch.0);
            [tier.start, tier.end, self.complete_ms, self.copy.cast_signed()]
                .into_iter()
                .for_each(|it| w.i64(it));
            w.bool(self.is_dense);
        }));
        assert_eq!(bytes.len(), LABEL_BYTES);
        bytes
    }

    /// Decodes the label with which some bytes begin.
    fn decode(bytes: &Bytes) -> Decoded<Self> {
        let r = &mut reader(LABEL_MAGIC, bytes.clone())?;
        let label = Label {
            partition: r.topic_partition()?,
            entry: Entry::decode(r)?,
            leader_epoch: LeaderEpoch(r.i32()?),
            tier: Some(r.i64()?..r.i64()?).filter(|it| it.end >= 0),
            complete_ms: r.i64()?,
            copy: r.i64()?.cast_unsigned(),
            is_dense: r.bool()?,
        };
        let is_sound = r.u32()? == checksum(&bytes[..LABEL_BYTES - 4]) && !label.entry.offsets().is_empty();
        if is_sound { Ok(label) } else { Err(DecodeError::Value) }
    }

    fn placed(mut self, object: ObjectId, position: usize) -> Self {
        self.entry.location = Location { object, position: small(position), ..self.entry.location };
        self
    }
}

fn small(number: usize) -> u32 {
    u32::try_from(number).expect("an object is below 4 GiB")
}

fn unplaced(blob: &[u8]) -> Location {
    Location { len: small(blob.len()), crc: checksum(blob), ..Location::default() }
}

/// The length and the checksum of the first piece. A label that follows has them already.
#[must_use]
pub fn measure(pieces: &[Bytes]) -> Location {
    let label = pieces.get(1).and_then(|it| Label::decode(it).ok());
    label.map_or_else(|| unplaced(&pieces[0]), |it| it.entry.location)
}

/// The checksum includes the object's name, so that no producer can forge a table in the records of a truncated object.
fn footer(id: ObjectId, rows: u32) -> Vec<u8> {
    let crc = checksum(&[id.random.to_be_bytes(), u64::from(rows).to_be_bytes()].concat());
    [&rows.to_be_bytes()[..], &crc.to_be_bytes(), TABLE_MAGIC].concat()
}

/// Completes an object with its table. Each blob and each label has to be one piece.
#[must_use]
pub fn with_table(id: ObjectId, mut pieces: Vec<Bytes>) -> Vec<Bytes> {
    let (mut table, mut position) = (Vec::new(), 0);
    for pair in pieces.windows(2) {
        if let Ok(label) = Label::decode(&pair[1]) {
            table.extend_from_slice(&label.placed(id, position).encode());
        }
        position += pair[0].len();
    }
    table.extend(footer(id, small(table.len() / LABEL_BYTES)));
    pieces.push(table.into());
    pieces
}

/// The bytes that the labels and the table add to an object with this many blocks.
#[must_use]
pub fn overhead_bytes(blocks: u64) -> u64 {
    2 * blocks * LABEL_BYTES as u64 + FOOTER_BYTES as u64
}

/// The size of an object's table, from the object's last bytes. `None` if the object ends without one.
#[must_use]
pub fn table_bytes(id: ObjectId, tail: &[u8]) -> Option<usize> {
    let last = tail.last_chunk::<FOOTER_BYTES>()?;
    let rows = u32::from_be_bytes(*last.first_chunk()?);
    (footer(id, rows) == last).then(|| rows as usize * LABEL_BYTES + FOOTER_BYTES)
}

/// The blocks of an object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    pub labels: Vec<Label>,
    /// Whether the object is damaged, and may have further blocks.
    pub is_partial: bool,
}

impl Contents {
    /// `None` unless an object's last bytes have a sound table.
    #[must_use]
    pub fn from_table(id: ObjectId, tail: &Bytes) -> Option<Self> {
        let table = &tail[tail.len().checked_sub(table_bytes(id, tail)?)?..];
        let rows = table.chunks_exact(LABEL_BYTES).filter(|row| row.iter().any(|byte| *byte != 0));
        let label =
            |row| Label::decode(&tail.slice_ref(row)).ok().filter(|it| it.entry.location.object == id);
        Some(Contents { labels: rows.map(label).collect::<Option<_>>()?, is_partial: false })
    }

    /// Walks through a whole object. The walk ends at a damaged header, because a search could take a record for a block.
    #[must_use]
    pub fn from_object(id: ObjectId, object: &Bytes, now_ms: i64) -> Self {
        let (mut found, mut at) = (Contents::default(), 0);
        let end = table_bytes(id, object).and_then(|it| object.len().checked_sub(it)).unwrap_or(object.len());
        while let Some(erased) = object[at..end].iter().position(|byte| *byte != 0) {
            at += erased;
            let rest = object.slice(at..end);
            if let Ok((block, len)) = Block::decode_first(rest.clone()) {
                let own = Label::of(&block, &rest[..len], now_ms);
                let label = Label::decode(&rest.slice(len..)).ok();
                let has_sound_batches = || block.batches_from(0).all(|(meta, batch)| meta.crc_fits(batch));
                let next = at + len + label.as_ref().map_or(0, |_| LABEL_BYTES);
                match label {
                    Some(label) if label.entry.location == own.entry.location => {
                        found.labels.push(label.placed(id, at))
                    }
                    None if has_sound_batches() && !block.offsets.is_empty() => {
                        found.labels.push(own.placed(id, at))
                    }
                    _ => found.is_partial = true,
                }
                at = next;
            } else if let Ok(len) = Index::page_bytes(rest.clone()) {
                at += len;
            } else {
                // No block follows a manifest.
                found.is_partial |= !Manifest::begins(&rest);
                break;
            }
        }
        found
    }
}

/// An object with zeros in the place of some blocks, their labels and their rows. All other locations stay valid.
#[must_use]
pub fn erase(id: ObjectId, object: &Bytes, blocks: &[Location]) -> Bytes {
    let mut bytes = object.to_vec();
    let label_at = |position: usize| Label::decode(&object.slice(position.min(object.len())..));
    let mut zero = |range: Range<usize>| bytes.get_mut(range).into_iter().for_each(|it| it.fill(0));
    for at in blocks {
        let end = at.position as usize + at.len as usize;
        zero(at.position as usize..end + label_at(end).map_or(0, |_| LABEL_BYTES));
    }
    let table = object.len().saturating_sub(table_bytes(id, object).unwrap_or(0));
    for row in (table..object.len()).step_by(LABEL_BYTES) {
        if label_at(row).is_ok_and(|it| blocks.contains(&it.entry.location)) {
            zero(row..row + LABEL_BYTES);
        }
    }
    bytes.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::block::tests::block;

    const ID: ObjectId = ObjectId { epoch: 3, random: 4 };

    /// Three blocks, each with its label.
    fn pieces() -> Vec<Bytes> {
        let labelled = |start| {
            let (block, bytes) = block(start, 1, &[]).cut(start..start + 10);
            let label = Label { tier: Some(0..start), copy: 7, ..Label::of(&block, &bytes, 0) };
            [bytes, label.encode()]
        };
        [0, 10, 20].map(labelled).concat()
    }

    fn starts(contents: &Contents) -> Vec<Offset> {
        contents.labels.iter().map(|it| it.entry.start).collect()
    }

    #[test]
    fn the_table_and_a_walk_agree_before_and_after_an_erasure() {
        let object = Bytes::from(with_table(ID, pieces()).concat());
        let all = Contents::from_table(ID, &object).unwrap();
        assert_eq!((starts(&all), &Contents::from_object(ID, &object, 0)), (vec![0, 10, 20], &all));
        let erased = erase(ID, &object, &[all.labels[1].entry.location]);
        let rest = Contents::from_table(ID, &erased).unwrap();
        assert_eq!((starts(&rest), &Contents::from_object(ID, &erased, 0)), (vec![0, 20], &rest));
        assert_eq!(Contents::from_table(ObjectId { random: 5, ..ID }, &object), None);
    }

    #[test]
    fn a_flipped_bit_in_the_table_hides_no_block_and_a_cut_only_those_after_it() {
        let object = with_table(ID, pieces()).concat();
        let all = Contents::from_table(ID, &object.clone().into()).unwrap();
        for at in object.len() - table_bytes(ID, &object).unwrap()..object.len() {
            let mut flipped = object.clone();
            flipped[at] ^= 4;
            assert_eq!(Contents::from_table(ID, &flipped.clone().into()), None);
            assert_eq!(Contents::from_object(ID, &flipped.into(), 0).labels, all.labels);
        }
        let cut = Contents::from_object(ID, &object[..object.len() / 2].to_vec().into(), 0);
        assert_eq!((starts(&cut), cut.is_partial), (vec![0], true));
    }

    #[test]
    fn the_blocks_of_version_0_3_are_found_without_labels() {
        let object = Bytes::from(pieces().into_iter().step_by(2).collect::<Vec<_>>().concat());
        let found = Contents::from_object(ID, &object, 0);
        assert_eq!((starts(&found), found.is_partial), (vec![0, 10, 20], false));
        let erased = erase(ID, &object, &[found.labels[0].entry.location]);
        assert_eq!(Contents::from_object(ID, &erased, 0).labels, found.labels[1..]);
    }
}
