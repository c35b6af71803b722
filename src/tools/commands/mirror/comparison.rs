//! Compares the records of one partition in two clusters.
//!
//! Each cluster compacts by itself, and rewrites batches when it does. So the comparison takes records, not bytes. In a
//! compacted topic, one side may lack a record that a later record with the same key has replaced.

use ringlog_admin::AbortedTransactions;
use ringlog_base::{Offset, SortedMap};
use ringlog_lines::fetched::{check, unreadable};
use ringlog_wire::batch::{iter_batches, visit_records};
use std::hash::{DefaultHasher, Hash, Hasher};

/// The most keys of one partition that may wait for the record that has replaced them.
const KEYS_MAX: usize = 4_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Side {
    Copy,
    Source,
}

/// What a comparison needs of a record or a transaction marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    offset: Offset,
    /// A hash of all that a consumer can see in either isolation level.
    content: u64,
    /// `None` for a record from before Apache Kafka 0.11, to which a mirror gives an epoch.
    leader_epoch: Option<i32>,
    /// A hash of the key. `None` for a marker or an aborted record, which replace nothing.
    key: Option<u64>,
    is_tombstone: bool,
}

impl Entry {
    fn equals(&self, other: &Entry) -> bool {
        self.content == other.content
            && self.leader_epoch.zip(other.leader_epoch).is_none_or(|(one, other)| one == other)
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The entries of a fetch response from an offset on, and the offset after its last batch.
pub(super) fn read(
    bytes: &[u8],
    from: Offset,
    mut aborted: AbortedTransactions,
) -> Result<(Vec<Entry>, Offset), String> {
    let (mut entries, mut next) = (Vec::new(), from);
    for (at, meta) in iter_batches(bytes) {
        let batch = &bytes[at..at + meta.bytes];
        check(&meta, batch)?;
        let is_aborted = aborted.has(&meta, batch);
        let origin = (meta.producer_id.0, meta.producer_epoch.0, meta.is_control(), is_aborted);
        let leader_epoch = Some(meta.leader_epoch.0).filter(|epoch| *epoch >= 0);
        let visited = visit_records(batch, |it| {
            let headers = it.headers.fold(0, |before, header| hash((before, header)));
            let content = hash((origin, it.timestamp, it.key, it.value, headers));
            let key = (!is_aborted && !meta.is_control()).then(|| hash(it.key));
            let entry =
                Entry { offset: it.offset, content, leader_epoch, key, is_tombstone: it.value.is_none() };
            entries.extend((it.offset >= from).then_some(entry));
        });
        visited.map_err(|error| unreadable(&meta, &error))?;
        next = next.max(meta.last_offset().saturating_add(1));
    }
    Ok((entries, next))
}

#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// Both sides should have the same records below this offset. Later records count only as replacements.
    end: Offset,
    is_compacted: bool,
    /// The records that only one side has, and that no record has replaced so far, by key.
    unreplaced: SortedMap<u64, (Offset, Side)>,
    /// The number of equal records and markers.
    pub(super) equal: i64,
    difference: Option<String>,
}

impl Comparison {
    pub(super) fn new(end: Offset, is_compacted: bool) -> Self {
        Comparison { end, is_compacted, ..Comparison::default() }
    }

    /// Whether reading on from this offset can't change the result.
    pub(super) fn is_done(&self, offset: Offset) -> bool {
        self.difference.is_some() || offset >= self.end && self.unreplaced.is_empty()
    }

    /// Takes the entries of both sides from the same offset on, as far as they lie below `upto`.
    pub(super) fn take(&mut self, copy: &[Entry], source: &[Entry], upto: Offset) {
        let (mut copy, mut source) = (copy.iter().peekable(), source.iter().peekable());
        while let Some(offset) = [copy.peek(), source.peek()].into_iter().flatten().map(|it| it.offset).min()
            && offset < upto
            && self.difference.is_none()
        {
            let (here, there) =
                (copy.next_if(|it| it.offset == offset), source.next_if(|it| it.offset == offset));
            for key in here.into_iter().chain(there).filter_map(|it| it.key) {
                self.unreplaced.remove(&key);
            }
            match (here, there) {
                _ if offset >= self.end => {}
                (Some(here), Some(there)) if here.equals(there) => self.equal += 1,
                (Some(entry), None) => self.take_single(entry, Side::Copy),
                (None, Some(entry)) => self.take_single(entry, Side::Source),
                _ => self.difference = Some(format!("the records at offset {offset} differ")),
            }
        }
    }

    fn take_single(&mut self, entry: &Entry, side: Side) {
        if !self.is_compacted {
            self.difference = Some(only_at(entry.offset, side));
        } else if self.unreplaced.len() >= KEYS_MAX {
            self.difference =
                Some("one side has compacted too much more than the other; verify again later".to_owned());
        } else if let Some(key) = entry.key.filter(|_| !entry.is_tombstone) {
            self.unreplaced.insert(key, (entry.offset, side));
        }
    }

    /// The first difference, after all records were taken.
    pub(super) fn difference(&self) -> Option<String> {
        let unreplaced = self.unreplaced.values().min();
        self.difference.clone().or(unreplaced.map(|(offset, side)| only_at(*offset, *side)))
    }
}

fn only_at(offset: Offset, side: Side) -> String {
    format!("only the {} has a record at offset {offset}", if side == Side::Copy { "copy" } else { "source" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::LeaderEpoch;
    use ringlog_wire::batch::{BatchBuilder, Codec, TRANSACTIONAL};

    /// A log from a text such as `a=1 - b`, with a word for each offset: a record, a gap or a tombstone.
    fn log(text: &str, codec: Codec) -> Vec<Entry> {
        let mut bytes = Vec::new();
        for (offset, word) in (0..).zip(text.split(' ')).filter(|(_, word)| *word != "-") {
            let (key, value) = word.split_once('=').map_or((word, None), |(key, value)| (key, Some(value)));
            let batch = BatchBuilder::new(codec, 1).record(1, Some(key.as_bytes()), value.map(str::as_bytes));
            bytes.extend(batch.build_at(offset, LeaderEpoch(0)));
        }
        read(&bytes, 0, AbortedTransactions::default()).unwrap().0
    }

    fn difference(copy: &str, source: &str, end: Offset, is_compacted: bool) -> String {
        let mut comparison = Comparison::new(end, is_compacted);
        comparison.take(&log(copy, Codec::None), &log(source, Codec::Lz4), Offset::MAX);
        comparison.difference().unwrap_or_default()
    }

    #[test]
    fn records_are_compared_up_to_the_common_end() {
        assert_eq!(difference("a=1 b=2", "a=1 b=2 c=3", 2, false), "");
        assert_eq!(difference("a=1 b=2", "a=1 b=3", 2, false), "the records at offset 1 differ");
        assert_eq!(difference("a=1 b=", "a=1 b", 2, false), "the records at offset 1 differ");
        assert_eq!(difference("- a=2", "a=1 a=2", 2, false), "only the source has a record at offset 0");
    }

    #[test]
    fn compaction_excuses_only_records_that_were_replaced() {
        assert_eq!(difference("- b=1 a=2 b=2", "a=1 - a=2 b=2", 4, true), "");
        assert_eq!(difference("a=1 a b=1", "- - b=1", 3, true), "", "the source has dropped the tombstone");
        assert_eq!(difference("a=1 b=1", "- b=1 a=2", 2, true), "", "the replacement isn't copied yet");
        assert_eq!(difference("a=1 - b=1", "- - b=1", 3, true), "only the copy has a record at offset 0");
        assert_eq!(
            difference("a=1 - b=1", "a=1 a=2 b=1", 3, true),
            "only the source has a record at offset 1"
        );
    }

    #[test]
    fn a_transaction_must_have_the_same_outcome() {
        let batch = BatchBuilder::new(Codec::None, 1).producer(7, 0, 0).attributes(TRANSACTIONAL);
        let bytes = batch.record(1, None, Some(b"v")).build_at(0, LeaderEpoch(0));
        let entries =
            |aborted: &[_]| read(&bytes, 0, AbortedTransactions::new(aborted.iter().copied())).unwrap().0;
        let mut comparison = Comparison::new(1, false);
        comparison.take(&entries(&[]), &entries(&[(7, 0)]), 1);
        assert!(comparison.difference().is_some());
    }

    #[test]
    fn leader_epochs_must_be_equal_unless_one_is_missing() {
        let batch = BatchBuilder::new(Codec::None, 1).record(1, None, Some(b"v"));
        let entry = |epoch| {
            read(&batch.build_at(0, LeaderEpoch(epoch)), 0, AbortedTransactions::default()).unwrap().0[0]
        };
        assert_eq!([-1, 2, 3].map(|epoch| entry(3).equals(&entry(epoch))), [true, false, true]);
    }
}
