//! The offsets of one group in about ten bytes each (`docs/internals/design/groups.md`). They are read and removed in
//! place. Only their commit rates are lost, which the log doesn't have either.

use super::bit_table::BitTable;
use super::lag::CommitRate;
use super::offsets::OffsetAndMetadata;
use bytes::Bytes;
use ringlog_base::{SortedMap, TopicId};
use ringlog_wire::Str;
use std::cmp::Ordering;
use std::ops::Range;

/// Equal metadata up to this length is stored once, because some clients commit their member ID with each offset. The
/// limit bounds how much larger a response can be than the memory that the group is charged for.
const SHARED_METADATA_BYTES_MAX: usize = 128;

#[derive(Debug)]
pub(super) struct PackedOffsets {
    /// For each topic, in the order of the names: the name's range in `text`, and the topic's range in `rows`.
    topics: BitTable<4>,
    /// `Packer::push` has the columns.
    rows: BitTable<10>,
    topic_ids: Box<[TopicId]>,
    text: Bytes,
    /// A bit for each row.
    removed: Box<[u8]>,
    /// The number of rows that aren't removed.
    len: usize,
    has_mirrored: bool,
}

/// Collects offsets in the order of their topics' names and their partitions.
#[derive(Default)]
pub(super) struct Packer {
    topics: Vec<[i64; 4]>,
    rows: Vec<[i64; 10]>,
    topic_ids: Vec<TopicId>,
    text: Vec<u8>,
    shared_metadata: SortedMap<Str, i64>,
    has_mirrored: bool,
}

impl Packer {
    pub(super) fn begin_topic(&mut self, name: &str) {
        let (start, row) = (append(&mut self.text, name), self.rows.len() as i64);
        self.topics.push([start, self.text.len() as i64, row, row]);
    }

    pub(super) fn push(&mut self, partition: i32, it: &OffsetAndMetadata, number: u64) {
        if self.topic_ids.last() != Some(&it.topic_id) {
            self.topic_ids.push(it.topic_id);
        }
        let mut store = || append(&mut self.text, &it.metadata);
        let metadata = match it.metadata.len() {
            0 => 0,
            1..=SHARED_METADATA_BYTES_MAX => {
                *self.shared_metadata.entry(it.metadata.clone()).or_insert_with(store)
            }
            _ => store(),
        };
        // The topic ID's index and the partition are stored as differences that are usually 0.
        let id = self.topic_ids.len() as i64 - self.topics.len() as i64;
        let [.., first, end] = self.topics.last_mut().expect("a topic was begun");
        self.rows.push([
            i64::from(partition) - (*end - *first),
            id,
            it.offset,
            it.leader_epoch.into(),
            it.commit_ms,
            it.expire_ms.map_or(0, |at_ms| at_ms.wrapping_sub(it.commit_ms)),
            i64::from(it.loss_epoch) << 2
                | i64::from(it.expire_ms.is_some()) << 1
                | i64::from(it.is_mirrored),
            metadata,
            it.metadata.len() as i64,
            number.cast_signed(),
        ]);
        *end += 1;
        self.has_mirrored |= it.is_mirrored;
    }

    pub(super) fn finish(self) -> PackedOffsets {
        PackedOffsets {
            topics: BitTable::new(&self.topics),
            rows: BitTable::new(&self.rows),
            topic_ids: self.topic_ids.as_slice().into(),
            text: Bytes::copy_from_slice(&self.text),
            removed: vec![0; self.rows.len().div_ceil(8)].into(),
            len: self.rows.len(),
            has_mirrored: self.has_mirrored,
        }
    }
}

/// Returns where the appended part begins.
fn append(text: &mut Vec<u8>, part: &str) -> i64 {
    text.extend_from_slice(part.as_bytes());
    (text.len() - part.len()) as i64
}

/// A binary search among indexes.
fn search(mut range: Range<usize>, compare: impl Fn(usize) -> Ordering) -> Option<usize> {
    while !range.is_empty() {
        let middle = range.start.midpoint(range.end);
        match compare(middle) {
            Ordering::Less => range.start = middle + 1,
            Ordering::Equal => return Some(middle),
            Ordering::Greater => range.end = middle,
        }
    }
    None
}

impl PackedOffsets {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The memory, with 64 bytes for the text's reference count and for the padding of small allocations.
    pub(super) fn bytes(&self) -> usize {
        let tables = self.topics.heap_bytes() + self.rows.heap_bytes();
        size_of::<Self>() + 64 + tables + size_of_val(&*self.topic_ids) + self.text.len() + self.removed.len()
    }

    pub(super) fn has_removed_rows(&self) -> bool {
        self.len < self.rows.len()
    }

    pub(super) fn has_mirrored(&self) -> bool {
        self.has_mirrored
    }

    /// The names include topics whose offsets are all removed.
    pub(super) fn names(&self) -> impl Iterator<Item = Str> {
        (0..self.topics.len()).map(|index| self.text(self.name(index)))
    }

    pub(super) fn topic(&self, name: &str) -> Option<PackedTopic<'_>> {
        let index = search(0..self.topics.len(), |index| self.text[self.name(index)].cmp(name.as_bytes()))?;
        let [.., first, end] = self.topics.row(index);
        Some(PackedTopic { all: self, index, first: first as usize, end: end as usize })
    }

    /// Returns false if the partition has no offset.
    pub(super) fn remove(&mut self, topic: &str, partition: i32) -> bool {
        let Some(row) = self.topic(topic).and_then(|topic| topic.find(partition)) else { return false };
        self.removed[row / 8] |= 1 << (row % 8);
        self.len -= 1;
        true
    }

    fn has_row(&self, row: usize) -> bool {
        self.removed[row / 8] & (1 << (row % 8)) == 0
    }

    fn name(&self, topic: usize) -> Range<usize> {
        self.topics.get(topic, 0) as usize..self.topics.get(topic, 1) as usize
    }

    fn text(&self, range: Range<usize>) -> Str {
        if range.is_empty() {
            return Str::EMPTY;
        }
        Str::from_utf8(self.text.slice(range)).expect("whole strings were stored")
    }
}

/// The rows of one topic.
#[derive(Clone, Copy)]
pub(super) struct PackedTopic<'a> {
    all: &'a PackedOffsets,
    index: usize,
    first: usize,
    end: usize,
}

impl PackedTopic<'_> {
    pub(super) fn rows(self) -> impl Iterator<Item = usize> {
        (self.first..self.end).filter(move |row| self.all.has_row(*row))
    }

    pub(super) fn find(self, partition: i32) -> Option<usize> {
        search(self.first..self.end, |row| self.partition(row).cmp(&partition))
            .filter(|row| self.all.has_row(*row))
    }

    pub(super) fn partition(self, row: usize) -> i32 {
        (self.all.rows.get(row, 0) + (row - self.first) as i64) as i32
    }

    pub(super) fn offset(self, row: usize) -> OffsetAndMetadata {
        let [_, id, offset, epoch, commit_ms, kept_ms, flags, text, text_bytes, number] =
            self.all.rows.row(row);
        OffsetAndMetadata {
            offset,
            leader_epoch: epoch as i32,
            metadata: self.all.text(text as usize..(text + text_bytes) as usize),
            commit_ms,
            expire_ms: (flags & 2 != 0).then(|| commit_ms.wrapping_add(kept_ms)),
            topic_id: self.all.topic_ids[(self.index as i64 + id) as usize],
            is_mirrored: flags & 1 != 0,
            loss_epoch: (flags >> 2) as i32,
            commit_rate: CommitRate::default(),
            number: number.cast_unsigned(),
        }
    }
}
