//! Reversals in the metadata: a topic that another cluster has taken over becomes a copy of that cluster's topic
//! (`docs/internals/design/mirrors.md`).

use ringlog_base::{LeaderEpoch, Offset, TopicId};

/// The most cuts that are kept for a partition. A replica that has missed more reversals may cut more than it has to.
const CUTS_MAX: usize = 4;

/// Where each replica ends the log that it had before a reversal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The partition's last leader epoch before the reversal.
    pub epoch: LeaderEpoch,
    pub offset: Offset,
}

/// What the reversals of a topic have left behind. The entry outlives the mirror, because a replica may return at any time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reversal {
    /// The time of the last reversal, by the wall clock.
    pub at_ms: i64,
    /// One entry for each partition that the topic had then.
    pub partitions: Vec<ReversedPartition>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReversedPartition {
    /// From this offset on, the offsets from before the last reversal stand for other records.
    pub shared_end: Offset,
    /// The oldest cut comes first.
    pub cuts: Vec<Cut>,
}

impl ReversedPartition {
    /// The entry after another reversal.
    #[must_use]
    pub(crate) fn followed_by(self, cut: Cut, shared_end: Offset) -> Self {
        let mut cuts = self.cuts;
        cuts.push(cut);
        if cuts.len() > CUTS_MAX {
            let oldest = cuts.remove(0);
            cuts[0].offset = cuts[0].offset.min(oldest.offset);
        }
        ReversedPartition { shared_end, cuts }
    }

    /// Combines the cuts that a log has missed. `noted` is the epoch of its last cut, and `last_epoch` the epoch of its
    /// last record. A record from after a reversal proves the cut, even if the log has lost its note.
    #[must_use]
    pub fn due(&self, noted: Option<LeaderEpoch>, last_epoch: LeaderEpoch) -> Option<Cut> {
        let missed = || self.cuts.iter().filter(|cut| Some(cut.epoch) > noted);
        let offset = missed().filter(|cut| cut.epoch >= last_epoch).map(|cut| cut.offset).min();
        Some(Cut { epoch: missed().next_back()?.epoch, offset: offset.unwrap_or(Offset::MAX) })
    }
}

/// A topic in `MirrorCommand::Reverse`. `MirroredTopic` describes the fields of the same names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicToReverse {
    pub id: TopicId,
    pub skips_deleted: bool,
    pub tombstones_after_ms: i64,
    pub partitions: Vec<PartitionToReverse>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionToReverse {
    /// The epoch is that of the leader whose log was compared with the source's.
    pub cut: Cut,
    pub shared_end: Offset,
    pub source_epoch: LeaderEpoch,
    pub source_end: Offset,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_makes_up_for_all_cuts_that_it_has_missed_and_repeats_none() {
        let cut = |epoch, offset| Cut { epoch: LeaderEpoch(epoch), offset };
        let cuts = [cut(10, 5), cut(20, 50), cut(30, 70), cut(40, 60), cut(50, 90)];
        let entry = cuts.into_iter().fold(ReversedPartition::default(), |it, cut| it.followed_by(cut, 0));
        let due = |noted: Option<i32>, last| entry.due(noted.map(LeaderEpoch), LeaderEpoch(last));
        assert_eq!(due(None, 10), Some(cut(50, 5)));
        assert_eq!(due(Some(20), 3), Some(cut(50, 60)));
        assert_eq!(due(Some(40), 50), Some(cut(50, 90)));
        assert_eq!(due(Some(50), 3), None);
        assert_eq!(due(None, 51), Some(cut(50, Offset::MAX)), "the note was lost");
    }
}
