//! Keeps the positions that a source no longer has, unless it shows that they were deleted.
//!
//! A source that has lost its offsets gives the same empty answers as one whose groups were deleted, and the positions here
//! are then the only ones left. A position that stays too long only lets its group read records again.

use crate::Findings;
use crate::coverage::GROUPS;
use crate::holdback::Positions;
use ringlog_base::{HumanDuration, SortedMap, plural};
use ringlog_share::call::MirroredStart;
use ringlog_wire::Str;
use std::time::Duration;

/// A group that the source lists.
#[derive(Clone, Copy, Debug)]
pub struct Listed {
    pub is_share: bool,
    pub has_members: bool,
}

#[derive(Debug, Default)]
pub struct Absences {
    /// Since when each group has lacked a position in every round, up to this round and up to the round before.
    since: SortedMap<Str, Duration>,
    earlier: SortedMap<Str, Duration>,
    listed: SortedMap<Str, Listed>,
    now: Duration,
    /// After this time a missing position is deleted, as it would expire in a group without members.
    retention: Duration,
}

impl Absences {
    pub fn begin_round(&mut self, listed: SortedMap<Str, Listed>, now: Duration, retention: Duration) {
        let earlier = std::mem::take(&mut self.since);
        *self = Absences { since: SortedMap::new(), earlier, listed, now, retention };
    }

    /// Takes out the deletions for which there is no evidence.
    pub fn withhold(&mut self, positions: &mut Positions) {
        for it in &mut positions.offsets {
            it.offsets.retain(|offset| offset.offset >= 0 || self.is_deleted(&it.group, false));
        }
        for it in &mut positions.starts {
            for (_, starts) in &mut it.topics {
                starts.retain(|(_, start)| {
                    *start != MirroredStart::Deleted || self.is_deleted(&it.group, true)
                });
            }
        }
    }

    /// A source that remembers a group without members has its state. Members alone would bring a lost group back.
    fn is_deleted(&mut self, group: &Str, is_share: bool) -> bool {
        if self.listed.get(group).is_some_and(|it| !it.has_members || it.is_share != is_share) {
            return true;
        }
        let since = self.earlier.get(group).copied().unwrap_or(self.now);
        self.since.insert(group.clone(), since);
        self.now >= since.saturating_add(self.retention)
    }

    /// Tells the operator about the positions that this round has kept.
    pub fn report(&self, findings: &mut Findings) {
        if let Some((first, _)) = self.since.first_key_value() {
            let (count, time) = (plural(self.since.len(), "group"), HumanDuration(self.retention));
            let text = format!(
                "the source has deleted or lost positions of {count}, such as {first}; they stay here for {time}, or until \
                 a promotion"
            );
            findings.note(GROUPS, text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::{GroupOffset, GroupOffsets};
    use ringlog_base::{LeaderEpoch, PartitionIndex, TopicId, TopicPartition};

    fn deletes(absences: &mut Absences, listed: Option<(bool, bool)>, days: u64) -> bool {
        let listed = listed.map(|(is_share, has_members)| ("g".into(), Listed { is_share, has_members }));
        absences.begin_round(
            listed.into_iter().collect(),
            Duration::from_hours(24 * days),
            Duration::from_hours(24 * 7),
        );
        let partition = TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(0) };
        let offsets =
            vec![GroupOffset { partition, offset: -1, leader_epoch: LeaderEpoch(-1), metadata: Str::EMPTY }];
        let mut positions =
            Positions { offsets: vec![GroupOffsets { group: "g".into(), offsets }], starts: Vec::new() };
        absences.withhold(&mut positions);
        !positions.offsets[0].offsets.is_empty()
    }

    #[test]
    fn a_missing_position_is_deleted_on_evidence_or_after_the_retention() {
        let listings = [None, Some((false, true)), Some((false, false)), Some((true, true))];
        assert_eq!(listings.map(|it| deletes(&mut Absences::default(), it, 0)), [false, false, true, true]);
        let mut absences = Absences::default();
        assert_eq!([1, 7, 8].map(|days| deletes(&mut absences, None, days)), [false, false, true]);
        absences.begin_round(SortedMap::new(), Duration::ZERO, Duration::ZERO);
        assert!(!deletes(&mut absences, None, 9), "the time begins anew after a round with the position");
    }
}
