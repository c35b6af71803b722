//! Chooses the blocks of a rebuilt index from all that a store has of a partition.
//!
//! A store also has blocks that no index has counted. Most are repeated uploads of the same records. Three kinds are dangerous:
//! the last uploads of a leader whose successor has written other records at their offsets, the blocks of another copy
//! of a compacted log, and the blocks of a deleted topic that a mirror has created again with the same ID.

use crate::Entry;
use crate::Manifest;
use crate::contents::Label;
use crate::replay::Gap;
use ringlog_base::{LeaderEpoch, Offset, Order, SortedMap, SortedSet, TopicPartition};
use ringlog_cluster::TierHead;
use ringlog_log::state::PriorState;
use std::cmp::Reverse;
use std::ops::Range;

/// Which blocks count beyond the end that the metadata knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// A leader uploads later records from its disk.
    KnownEnd,
    FirstGap,
    LastBlock,
}

/// Consecutive offsets of the rebuilt log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    pub offsets: Range<Offset>,
    /// `None` for a gap.
    pub block: Option<Entry>,
    /// Whether the offsets need a new block: the old one has further offsets, or may be an orphan that a sweep is deleting.
    pub needs_copy: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cover {
    pub parts: Vec<Part>,
    /// `LogCopy::id` of the blocks.
    pub copy: u64,
    /// The labels' last `complete_ms` up to the first gap, and up to the end.
    pub gapless_ms: i64,
    pub complete_ms: i64,
}

impl Cover {
    pub fn gaps(&self) -> impl Iterator<Item = Range<Offset>> {
        self.parts.iter().filter(|it| it.block.is_none()).map(|it| it.offsets.clone())
    }

    #[must_use]
    pub fn end(&self) -> Option<Offset> {
        self.parts.last().map(|it| it.offsets.end)
    }
}

/// What is known of a partition.
pub struct Evidence<'a> {
    /// The offsets that were committed and aren't deleted.
    pub offsets: Range<Offset>,
    /// The sound blocks of the readable part of the index, in order, and that index's `LogCopy::id`.
    pub indexed: &'a [Entry],
    pub copy: Option<u64>,
    pub labels: &'a [Label],
    /// Leader epochs of the committed log, each with an offset that it has written.
    pub epochs: &'a [(LeaderEpoch, Offset)],
    pub is_compacted: bool,
    pub reach: Reach,
}

/// Orders the leaders of a partition, also across restores.
fn writer(label: &Label) -> (u16, LeaderEpoch) {
    (crate::generation_of(label.entry.location.object.epoch), label.leader_epoch)
}

impl Evidence<'_> {
    /// A compacted log gets the most complete of its copies.
    #[must_use]
    pub fn cover(&self) -> Cover {
        let labels = self.unfenced();
        let mut copies = SortedMap::from_iter(self.copy.map(|id| (id, u64::MAX)));
        for label in labels.iter().filter(|_| self.is_compacted) {
            let newest = copies.entry(label.copy).or_default();
            *newest = label.entry.location.object.epoch.max(*newest);
        }
        let rank = |(cover, newest): &(Cover, u64)| {
            (Reverse(cover.gaps().map(|it| it.end - it.start).sum::<Offset>()), cover.end(), *newest)
        };
        let best =
            copies.into_iter().map(|(id, newest)| (self.cover_with(id, &labels), newest)).max_by_key(rank);
        best.map_or_else(|| self.cover_with(0, &labels), |(cover, _)| cover)
    }

    /// Leaves out the blocks of earlier copies at whose offsets an upload has begun with an empty tier. Leader epochs
    /// can't order these copies, because a topic that is created again begins its epochs anew.
    fn current(&self) -> Vec<&Label> {
        let (epoch, mut newest) = (|it: &Label| it.entry.location.object.epoch, SortedMap::<u64, u64>::new());
        for label in self.labels {
            let known = newest.entry(label.copy).or_default();
            *known = epoch(label).max(*known);
        }
        let age = |copy, epoch: u64| (epoch, Some(copy) == self.copy);
        let beginning =
            |it: &Label| Some((age(it.copy, epoch(it)), it.tier.clone().filter(Range::is_empty)?.start));
        let beginnings: SortedSet<_> = self.labels.iter().filter_map(beginning).collect();
        let is_replaced = |it: &Label| {
            let own = age(it.copy, newest[&it.copy]);
            beginnings.iter().any(|(begun, start)| *begun > own && *start < it.entry.summary.end)
        };
        self.labels
            .iter()
            .filter(|it| it.tier.is_none() || Some(it.copy) == self.copy || !is_replaced(it))
            .collect()
    }

    /// Leaves out the blocks that reach beyond the offset from which a later leader has gone on.
    fn unfenced(&self) -> Vec<&Label> {
        let (mut by_upload, mut by_batch) = (SortedMap::new(), SortedMap::new());
        let mut note_batch = |epoch, offset: Offset| {
            by_batch.entry(epoch).and_modify(|it| *it = offset.min(*it)).or_insert(offset);
        };
        self.epochs.iter().for_each(|(epoch, offset)| note_batch(*epoch, *offset));
        let labels = self.current();
        for label in &labels {
            match &label.tier {
                Some(tier) => {
                    _ = by_upload
                        .entry(writer(label))
                        .and_modify(|it| *it = tier.end.min(*it))
                        .or_insert(tier.end)
                }
                None if label.entry.is_given_up() => {}
                None => note_batch(label.leader_epoch, label.entry.summary.end - 1),
            }
        }
        let is_fenced = |label: &Label| {
            let later_uploads =
                by_upload.iter().rev().take_while(|(it, _)| label.tier.is_some() && **it > writer(label));
            let later_batches = by_batch.iter().rev().take_while(|(it, _)| **it > label.leader_epoch);
            later_uploads
                .map(|it| it.1)
                .chain(later_batches.map(|it| it.1))
                .any(|it| *it < label.entry.summary.end)
        };
        // These blocks have no records, or are copies of committed ones.
        let is_neutral = |it: &Label| it.entry.is_given_up() || it.leader_epoch < LeaderEpoch(0);
        labels.into_iter().filter(|it| is_neutral(it) || !is_fenced(it)).collect()
    }

    fn cover_with(&self, copy: u64, labels: &[&Label]) -> Cover {
        // A block of another copy could have a value whose tombstone a later, compacted block of this copy lacks.
        let compacted = labels.iter().filter(|it| self.is_compacted && it.copy == copy && !it.is_dense);
        let compacted_end = compacted.clone().map(|it| it.entry.summary.end).max().unwrap_or(0);
        let usable_from = |it: &Label| match !self.is_compacted || it.copy == copy {
            true => Some(it.entry.start),
            false => Some(it.entry.start.max(compacted_end))
                .filter(|from| it.is_dense && *from < it.entry.summary.end),
        };
        let mut usable: Vec<_> = labels.iter().filter_map(|it| Some((usable_from(it)?, *it))).collect();
        usable.order_by_key(|(from, it)| (*from, it.entry.location));
        // Compaction has removed values because of records up to the tier's end of that time.
        let needed =
            compacted.filter_map(|it| Some(it.tier.as_ref()?.end)).filter(|_| self.reach != Reach::KnownEnd);
        let indexed = if self.is_compacted && self.copy != Some(copy) { &[] } else { self.indexed };
        let parts = self.tile(indexed, &usable, needed.fold(self.offsets.end, Offset::max));
        // The last block counts, and not the latest time, which may come from a clock that was ahead.
        let ms_below = |end| {
            let times = usable.iter().map(|it| (it.1.entry.summary.end, it.1.complete_ms));
            times.filter(|(upto, ms)| *upto <= end && *ms > 0).max().map_or(0, |(_, ms)| ms)
        };
        let end = parts.last().map_or(self.offsets.start, |it| it.offsets.end);
        let first_gap = parts.iter().find(|it| it.block.is_none()).map_or(end, |it| it.offsets.start);
        Cover { parts, copy, gapless_ms: ms_below(first_gap), complete_ms: ms_below(end) }
    }

    /// Later writers win, also where merges or a rewrite have removed the labels that were their fences.
    fn rank(&self, label: &Label) -> (bool, u16, u64) {
        let (generation, epoch) = writer(label);
        let order = if self.is_compacted {
            label.entry.location.object.epoch
        } else {
            epoch.0.max(0).unsigned_abs().into()
        };
        (!label.entry.is_given_up(), generation, order)
    }

    /// At each offset the index wins, then the highest rank, and then the block that reaches furthest. `usable` is sorted.
    fn tile(&self, mut indexed: &[Entry], mut usable: &[(Offset, &Label)], known_end: Offset) -> Vec<Part> {
        let (mut parts, mut at, mut rivals) = (Vec::new(), self.offsets.start, Vec::<&Label>::new());
        let (replaced, last) =
            (maybe_replaced(usable), if self.reach == Reach::KnownEnd { known_end } else { Offset::MAX });
        while at < last {
            indexed = &indexed[indexed.partition_point(|it| it.summary.end <= at)..];
            let begun;
            (begun, usable) = usable.split_at(usable.partition_point(|(from, _)| *from <= at));
            rivals.extend(begun.iter().map(|it| it.1));
            rivals.retain(|it| it.entry.summary.end > at);
            let best = rivals
                .iter()
                .max_by_key(|it| (self.rank(it), it.entry.summary.end, it.entry.location.object.epoch));
            let limit = indexed.first().map_or(last, |it| it.start);
            let part = match best {
                _ if limit <= at => {
                    Part { offsets: indexed[0].offsets(), block: Some(indexed[0]), needs_copy: false }
                }
                Some(label @ Label { entry, .. }) => {
                    let end = entry.summary.end.min(limit);
                    let better = usable
                        .iter()
                        .take_while(|(from, _)| *from < end)
                        .find(|(_, it)| self.rank(it) > self.rank(label));
                    let offsets = at..better.map_or(end, |(from, _)| *from);
                    let needs_copy = offsets != entry.offsets() || replaced.contains(&entry.location);
                    Part { offsets, block: Some(*entry), needs_copy }
                }
                None => {
                    let next = usable.first().map_or(limit, |(from, _)| limit.min(*from));
                    let goes_on = self.reach == Reach::LastBlock && !usable.is_empty();
                    Part {
                        offsets: at..if goes_on { next } else { next.min(known_end) },
                        block: None,
                        needs_copy: false,
                    }
                }
            };
            if part.offsets.is_empty() {
                break;
            }
            at = part.offsets.end;
            parts.push(part);
        }
        parts
    }
}

/// The blocks that overlap a block of the same upload or a later one. The lost index may have had either.
fn maybe_replaced(usable: &[(Offset, &Label)]) -> SortedSet<ringlog_cluster::Location> {
    let mut replaced = SortedSet::new();
    let precedes =
        |a: &Label, b: &Label| a.tier.as_ref().zip(b.tier.as_ref()).is_some_and(|(a, b)| a.end < b.end);
    for (index, (_, one)) in usable.iter().enumerate() {
        for (_, other) in usable[index + 1..].iter().take_while(|(from, _)| *from < one.entry.summary.end) {
            replaced.extend(
                [(one, other), (other, one)]
                    .iter()
                    .filter(|(a, b)| !precedes(b, a))
                    .map(|(a, _)| a.entry.location),
            );
        }
    }
    replaced
}

/// An index that isn't written yet.
pub struct Rebuilt {
    pub key: TopicPartition,
    pub head: TierHead,
    pub cover: Cover,
    /// Has the first `kept` parts of the cover.
    pub manifest: Manifest,
    pub kept: usize,
    /// `None` if the old manifest is sound and has all parts.
    pub state: Option<PriorState>,
    pub gaps: Vec<Gap>,
}

impl Rebuilt {
    #[must_use]
    pub fn end(&self) -> Offset {
        self.cover.end().unwrap_or(self.head.end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::block::tests::KEY;
    use crate::index::tests::entry;

    /// A block that a leader has appended to the tier. Its position is its name in the results.
    fn label(name: char, offsets: Range<Offset>, epoch: i32) -> Label {
        let mut entry = entry(offsets.start);
        (entry.summary.end, entry.location.position) = (offsets.end, name.into());
        let (tier, complete_ms) = (Some(0..offsets.start), 100 * offsets.end);
        Label {
            partition: KEY,
            entry,
            leader_epoch: LeaderEpoch(epoch),
            tier,
            complete_ms,
            copy: 1,
            is_dense: true,
        }
    }

    fn evidence(labels: &[Label], end: Offset) -> Evidence<'_> {
        Evidence {
            offsets: 0..end,
            indexed: &[],
            copy: None,
            labels,
            epochs: &[],
            is_compacted: false,
            reach: Reach::FirstGap,
        }
    }

    /// Each part's block and end. A star marks a copy.
    fn text(evidence: Evidence<'_>) -> String {
        let name = |it: &Part| it.block.map_or('-', |it| char::from_u32(it.location.position).unwrap());
        let part =
            |it: &Part| format!("{}{}{}", name(it), it.offsets.end, if it.needs_copy { "*" } else { "" });
        evidence.cover().parts.iter().map(part).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_lost_block_is_a_gap_and_later_uploads_count_as_far_as_the_caller_wants() {
        let labels = [label('a', 0..2, 1), label('b', 4..6, 1), label('c', 6..7, 1), label('d', 8..9, 1)];
        let found = [Reach::KnownEnd, Reach::FirstGap, Reach::LastBlock]
            .map(|reach| text(Evidence { reach, ..evidence(&labels, 6) }));
        assert_eq!(found, ["a2 -4 b6", "a2 -4 b6 c7", "a2 -4 b6 c7 -8 d9"]);
        let cover = evidence(&labels, 6).cover();
        assert_eq!((cover.gapless_ms, cover.complete_ms), (200, 700));
    }

    #[test]
    fn the_orphan_of_a_former_leader_never_fills_its_successors_offsets() {
        let labels = [label('a', 0..2, 1), label('x', 2..9, 1), label('c', 4..6, 2), label('b', 2..4, 2)];
        assert_eq!(text(evidence(&labels, 6)), "a2 b4 c6");
        assert_eq!(text(evidence(&labels[..3], 6)), "a2 -4 c6");
        assert_eq!(text(Evidence { epochs: &[(LeaderEpoch(2), 2)], ..evidence(&labels[..2], 6) }), "a2 -6");
        assert_eq!(text(evidence(&labels.map(|it| Label { tier: None, ..it }), 6)), "a2 b4 c6");
    }

    #[test]
    fn a_successor_wins_after_it_has_merged_its_first_blocks() {
        let merged = Label { tier: Some(0..32), ..label('m', 16..35, 2) };
        assert_eq!(text(evidence(&[label('x', 0..18, 1), merged], 35)), "x16* m35");
    }

    #[test]
    fn a_repeated_upload_is_copied_but_not_a_merged_block() {
        assert_eq!(
            text(evidence(&[label('x', 0..3, 1), label('a', 0..2, 1), label('b', 2..5, 1)], 5)),
            "x3* b5*"
        );
        let labels = [label('a', 0..2, 1), Label { tier: Some(0..4), ..label('m', 0..5, 1) }];
        assert_eq!(text(evidence(&labels, 5)), "m5");
        assert_eq!(text(Evidence { indexed: &[labels[0].entry], ..evidence(&labels, 4) }), "a2 m5*");
    }

    #[test]
    fn two_copies_of_a_compacted_log_are_not_mixed() {
        let new =
            |name, offsets| Label { copy: 2, is_dense: false, tier: Some(0..8), ..label(name, offsets, 1) };
        let table = |labels: &[Label], end| text(Evidence { is_compacted: true, ..evidence(labels, end) });
        let appended = Label { copy: 2, ..label('c', 8..9, 1) };
        assert_eq!(table(&[label('a', 0..2, 1), new('n', 2..8), appended.clone()], 9), "-2 n8 c9");
        assert_eq!(table(&[label('a', 0..8, 1), new('n', 2..8), appended], 9), "a8 c9");
        assert_eq!(table(&[new('n', 0..5)], 4), "n5 -8");
    }

    #[test]
    fn a_deleted_topic_with_the_same_id_neither_extends_nor_fences_its_successor() {
        let mut labels = [label('x', 0..3, 7), label('y', 3..9, 7), Label { copy: 2, ..label('a', 0..3, 1) }];
        labels.iter_mut().for_each(|it| it.entry.location.object.epoch = 5);
        assert_eq!(text(Evidence { copy: Some(2), ..evidence(&labels, 3) }), "a3");
        labels[2].entry.location.object.epoch = 6;
        assert_eq!(text(evidence(&labels, 3)), "a3");
    }
}
