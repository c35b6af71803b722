//! Which topics a reversal turns into copies, and where it cuts their logs (`docs/internals/design/mirrors.md`).

use crate::topics::subject;
use crate::{Findings, Problem};
use ringlog_admin::Place;
use ringlog_admin::settings::{Setting, value_of};
use ringlog_admin::topology::{Leader, TopicView};
use ringlog_base::memory::name_hash;
use ringlog_base::{LeaderEpoch, Offset, TopicPartition};
use ringlog_cluster::{Cut, EPOCH_LEAD, PartitionToReverse, Topic, TopicToReverse};
use ringlog_wire::batch::iter_batches;
use ringlog_wire::generated::alter_mirror_response::PlannedCut;
use ringlog_wire::generated::fetch_response::PartitionData;
use std::ops::Range;

/// What a leader here says about its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogOutline {
    pub partition: TopicPartition,
    pub leader_epoch: LeaderEpoch,
    /// The first offset on the disk or in the object store.
    pub start: Offset,
    pub end: Offset,
    /// The log's largest epoch that isn't above the requested epoch, and its end offset.
    pub epoch_end: (LeaderEpoch, Offset),
    /// The largest timestamp in the log.
    pub newest_ms: i64,
    /// Whether the log is compacted, or has been.
    pub is_compacted: bool,
    /// The end of the partition's head in the object store, or 0 without a head.
    pub uploaded_end: Offset,
}

/// How the source deletes the records of a topic.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cleanup {
    /// `delete.retention.ms`, if the topic is compacted.
    pub tombstone_ms: Option<i64>,
    pub retention_ms: Option<i64>,
    pub has_size_limit: bool,
    /// See `MirroredTopic::skips_deleted`.
    pub skips_deleted: bool,
}

impl Cleanup {
    pub const KEYS: [&str; 4] = ["cleanup.policy", "delete.retention.ms", "retention.ms", "retention.bytes"];

    #[must_use]
    pub fn new(settings: &[Setting], skips_deleted: bool) -> Self {
        let [policy, tombstone_ms, ms, bytes] =
            Self::KEYS.map(|key| value_of(settings, key).unwrap_or_default());
        let limit =
            |text: &str, under| text.parse().ok().filter(|it: &i64| *it >= 0 && policy.contains(under));
        Cleanup {
            tombstone_ms: limit(tombstone_ms, "compact"),
            retention_ms: limit(ms, "delete"),
            has_size_limit: limit(bytes, "delete").is_some(),
            skips_deleted,
        }
    }
}

/// Whether the source has taken a partition over from this cluster. A copy stays half of `EPOCH_LEAD` ahead, and the
/// other quarter allows for elections here since the failover. Two copies of a third cluster have similar epochs.
#[must_use]
pub fn is_successor(source: LeaderEpoch, own: LeaderEpoch) -> bool {
    source.0.saturating_sub(own.0) >= EPOCH_LEAD / 4
}

/// Reports why a topic can't become a copy of the source's topic with its name. `copied_by` is the source's mirror, if
/// the topic is a read-only copy there.
pub fn check_topic(local: &Topic, source: &TopicView, copied_by: Option<&str>, findings: &mut Findings) {
    let (here, there) = (local.partitions.len(), source.partitions.len());
    // The first partition is as old as the topic. Each cluster may have added further partitions by itself.
    let first = source.partitions.first().zip(local.partitions.first());
    let why = if source.error != 0 {
        Problem::of_code(source.error).text
    } else if local.id != source.id {
        "the source has another topic of that name; exclude the name, or delete one of the topics".to_owned()
    } else if let Some(mirror) = copied_by {
        format!(
            "it is a read-only copy at the source, in the mirror {mirror}; promote it or fail it over there first"
        )
    } else if !first.is_some_and(|(source, own)| is_successor(source.epoch, own.leader_epoch)) {
        "by the leader epochs, the source hasn't taken it over from this cluster. Reverse the cluster that had the \
         topic before the failover"
            .to_owned()
    } else if here > there {
        format!("it has {here} partitions here and {there} at the source; add the missing partitions there")
    } else {
        return;
    };
    findings.error(subject(&local.name), why);
}

/// The search for the offset up to which both logs have the same records. As in KIP-279, each side names its last epoch
/// that isn't above the other's, until both name the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Search {
    /// The epoch to ask the source for; `None` when the search has ended.
    pub next: Option<LeaderEpoch>,
    shared_end: Offset,
    /// The offset at which the source's own records begin.
    taken_over_at: Option<Offset>,
}

impl Search {
    /// Takes the present leader epochs. Equal epochs in the logs prove nothing unless the source has copied them from here.
    #[must_use]
    pub fn new(source: LeaderEpoch, own: LeaderEpoch) -> Self {
        let shared_end = if is_successor(source, own) { Offset::MAX } else { 0 };
        Search { next: Some(own.min(source)), shared_end, taken_over_at: None }
    }

    /// Takes the source's answer for `next`, and the answer of the log here for the epoch that the source has named.
    #[must_use]
    pub fn after(self, source: (LeaderEpoch, Offset), own: (LeaderEpoch, Offset)) -> Self {
        let shared_end = self.shared_end.min(source.1).min(own.1).max(0);
        let next = Some(own.0).filter(|epoch| *epoch < source.0 && shared_end > 0);
        Search { next, shared_end, taken_over_at: self.taken_over_at.or(Some(source.1)) }
    }
}

/// One partition in both clusters.
#[derive(Clone, Debug)]
pub struct Comparison {
    pub place: Place,
    pub cleanup: Cleanup,
    pub local: LogOutline,
    pub search: Search,
    pub source: Leader,
    pub source_offsets: Range<Offset>,
    /// The source's first record that isn't beyond `retention.ms`.
    pub unexpired_from: Offset,
    /// The result of `aborted_from`, once the source was read at `probe`.
    pub probed: Option<Offset>,
    pub now_ms: i64,
}

impl Comparison {
    fn shares_records(&self) -> bool {
        self.search.shared_end > self.local.start.max(self.source_offsets.start)
    }

    /// The offsets at the end of the log whose records the source doesn't have.
    fn lost(&self) -> Range<Offset> {
        (if self.shares_records() { self.search.shared_end } else { self.local.start })..self.local.end
    }

    /// The offset of the cut if the log is kept.
    fn kept_end(&self) -> Offset {
        self.probed.unwrap_or(self.search.shared_end)
    }

    /// See `MirroredTopic::tombstones_after_ms`. This is the value if the log is kept.
    fn tombstones_after_ms(&self) -> i64 {
        let is_behind = self.source_offsets.end > self.search.shared_end;
        if is_behind { self.local.newest_ms.min(self.now_ms) } else { self.now_ms }
    }

    /// Why even the records that both clusters have can't be kept, if they can't.
    fn why_anew(&self) -> Option<&'static str> {
        let Comparison { cleanup, local, .. } = self;
        let is_compacted = local.is_compacted || cleanup.tombstone_ms.is_some();
        // Compaction at the source may hide the beginning of its own records.
        let is_prefix = self.lost().is_empty() && self.search.taken_over_at == Some(local.end);
        // The copy needs the other half of the time to catch up.
        let unseen_ms = self.now_ms.saturating_sub(self.tombstones_after_ms());
        if !self.shares_records() {
            Some("the clusters have no record in common")
        } else if is_compacted && !is_prefix {
            Some("compaction may have removed older values in favour of records that are cut")
        } else if local.uploaded_end > self.kept_end() {
            Some("the object store has records that are cut")
        } else if cleanup.tombstone_ms.is_some_and(|kept_ms| unseen_ms > kept_ms / 2) {
            Some("the source may remove tombstones before they are copied")
        } else if local.start > self.unexpired_from && !cleanup.has_size_limit {
            Some("the source has older records that were deleted here")
        } else {
            None
        }
    }

    /// What the operator is shown, unless the log stays as it is.
    #[must_use]
    pub fn planned(&self) -> Option<PlannedCut> {
        let (lost, why) = (self.lost(), self.why_anew().filter(|_| self.shares_records()));
        (!lost.is_empty() || why.is_some()).then(|| PlannedCut {
            topic: self.place.0.as_str().into(),
            partition: self.place.1,
            first_offset: lost.start,
            end_offset: lost.end,
            why_anew: why.map(Into::into),
        })
    }

    /// Notes that the logs start at different offsets.
    pub fn note_start(&self, findings: &mut Findings) {
        let (here, there) = (self.local.start, self.source_offsets.start);
        let text = if here < there && self.shares_records() {
            format!(
                "the source has deleted the offsets {here} to {}, so the copy deletes them too",
                there - 1
            )
        } else if here > there && self.why_anew().is_none() {
            format!("the offsets {there} to {} have expired here, and aren't copied again", here - 1)
        } else {
            return;
        };
        findings.of_partition(false, (&self.place.0, self.place.1), text);
    }

    /// The offset at which the source has to be read with `read_committed`, for `aborted_from`.
    #[must_use]
    pub fn probe(&self) -> Option<Offset> {
        let at = self.search.shared_end;
        (self.why_anew().is_none() && at < self.local.end && at < self.source_offsets.end).then_some(at)
    }
}

/// The first offset of the transactions that were open at offset `at`, and that the source has aborted. `data` is the
/// answer to a fetch at that offset. A replica that has seen them committed can't open them again, and so has to copy them
/// from their beginning.
///
/// # Errors
/// The answer doesn't show the transactions.
pub fn aborted_from(at: Offset, data: &PartitionData) -> Result<Offset, Problem> {
    let records = data.records.as_ref().and_then(|records| records.0.first());
    let has_batch = records.is_some_and(|records| iter_batches(records).next().is_some());
    if data.error_code != 0 {
        return Err(Problem::of_code(data.error_code));
    } else if !has_batch && data.last_stable_offset != at {
        return Err(Problem::passing(format!("the source's records at offset {at} can't be read yet")));
    }
    Ok(data.aborted_transactions.iter().flatten().map(|it| it.first_offset.max(0)).fold(at, Offset::min))
}

/// Describes all partitions of a topic for `MirrorCommand::Reverse`.
#[must_use]
pub fn describe(topic: &[Comparison]) -> TopicToReverse {
    let partition = |it: &Comparison| {
        let shared_end = it.search.shared_end;
        let offset = if it.why_anew().is_some() { 0 } else { it.kept_end() };
        let cut = Cut { epoch: it.local.leader_epoch, offset };
        PartitionToReverse {
            cut,
            shared_end,
            source_epoch: it.source.epoch,
            source_end: it.source_offsets.end,
        }
    };
    let (first, kept) = (&topic[0], topic.iter().filter(|it| it.why_anew().is_none()));
    TopicToReverse {
        id: first.local.partition.topic,
        skips_deleted: first.cleanup.skips_deleted,
        tombstones_after_ms: kept.map(Comparison::tombstones_after_ms).fold(first.now_ms, i64::min),
        partitions: topic.iter().map(partition).collect(),
    }
}

/// Stands for the partitions and the cuts that the operator is shown. It is never 0.
#[must_use]
pub fn digest(all: &[Comparison]) -> i64 {
    let add = |hash: u32, it: &Comparison| {
        let cut = it.planned().map(|cut| (cut.first_offset, cut.end_offset, cut.why_anew.is_some()));
        name_hash(&format!("{hash} {} {cut:?}", it.local.partition))
    };
    i64::from(all.iter().fold(0, add)) + 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::{PartitionIndex, TopicId};

    const OWN: LeaderEpoch = LeaderEpoch(7);
    const SOURCE: LeaderEpoch = LeaderEpoch(EPOCH_LEAD + 3);

    /// The cut and the lost offsets of the log 10..60, which the source has taken over at 50, after a change.
    fn outcome(change: impl FnOnce(&mut Comparison)) -> (Offset, Range<Offset>) {
        let (partition, epoch_end) =
            (TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(0) }, (LeaderEpoch(2), 60));
        let (newest_ms, is_compacted, uploaded_end) = (900, false, 0);
        let mut it = Comparison {
            place: ("t".to_owned(), 0),
            cleanup: Cleanup::default(),
            local: LogOutline {
                partition,
                leader_epoch: OWN,
                start: 10,
                end: 60,
                epoch_end,
                newest_ms,
                is_compacted,
                uploaded_end,
            },
            search: Search::new(SOURCE, OWN).after((LeaderEpoch(2), 50), epoch_end),
            source: Leader { id: 1, epoch: SOURCE },
            source_offsets: 10..80,
            unexpired_from: 10,
            probed: None,
            now_ms: 1000,
        };
        change(&mut it);
        (describe(std::slice::from_ref(&it)).partitions[0].cut.offset, it.lost())
    }

    #[test]
    fn a_log_is_kept_only_if_it_is_sure_to_become_equal() {
        assert_eq!(outcome(|_| ()), (50, 50..60));
        assert_eq!(outcome(|it| it.local.is_compacted = true), (0, 50..60));
        assert_eq!(outcome(|it| it.local.uploaded_end = 51), (0, 50..60));
        assert_eq!(outcome(|it| (it.local.uploaded_end, it.local.end) = (50, 50)), (50, 50..50));
        assert_eq!(outcome(|it| (it.cleanup.tombstone_ms, it.local.end) = (Some(300), 50)), (50, 50..50));
        assert_eq!(outcome(|it| (it.cleanup.tombstone_ms, it.local.end) = (Some(150), 50)), (0, 50..50));
        assert_eq!(outcome(|it| it.local.start = 20), (0, 50..60));
        assert_eq!(outcome(|it| (it.local.start, it.unexpired_from) = (20, 25)), (50, 50..60));
        assert_eq!(outcome(|it| it.local.start = 55), (0, 55..60));
        assert_eq!(outcome(|it| it.source_offsets.start = 50), (0, 10..60));
    }

    #[test]
    fn a_tiered_log_is_kept_unless_its_head_reaches_into_the_tail_or_an_aborted_transaction() {
        let cut = |end, probed| outcome(|it| (it.local.uploaded_end, it.probed) = (end, Some(probed))).0;
        assert_eq!([cut(30, 50), cut(50, 50), cut(51, 50)], [50, 50, 0]);
        assert_eq!([cut(40, 40), cut(41, 40)], [40, 0]);
        assert_eq!(outcome(|it| (it.local.uploaded_end, it.local.is_compacted) = (30, true)).0, 0);
    }

    #[test]
    fn only_an_epoch_that_the_source_has_copied_is_shared() {
        let at = |epoch, offset| (LeaderEpoch(epoch), offset);
        // An unclean election here has lost epoch 4.
        let search = Search::new(SOURCE, OWN).after(at(4, 50), at(2, 45));
        assert_eq!(search.next, Some(LeaderEpoch(2)));
        let search = search.after(at(2, 40), at(2, 45));
        assert_eq!((search.next, search.shared_end), (None, 40));
        // Both clusters have added the partition.
        assert_eq!(Search::new(LeaderEpoch(9), OWN).after(at(0, 50), at(0, 45)).shared_end, 0);
    }
}
