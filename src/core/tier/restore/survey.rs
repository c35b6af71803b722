//! Which blocks a restore brings back, and what it has to say of those that it doesn't.

use crate::contents::{Contents, Label};
use crate::cover::Rebuilt;
use crate::{Entry, Snapshot, Takeover, generation_of};
use bytes::Bytes;
use ringlog_base::expiry::CLOCK_TOLERANCE_MS;
use ringlog_base::{Offset, SortedMap, SortedSet, TopicPartition};
use ringlog_cluster::{ClusterState, MetadataRecord, ObjectId, TierHead, sets_compaction};
use ringlog_wire::Str;
use std::ops::Range;

/// The labels of some partitions' blocks.
pub type Labels = SortedMap<TopicPartition, Vec<Label>>;

#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Whether blocks that are newer than the snapshot count even after a gap.
    pub skips_gaps: bool,
    /// Whether topics whose records would expire at once lose their retention limits instead.
    pub keeps_expired: bool,
    /// The partitions in which `verify` has found damage. All their blocks are read, and those of the others that are
    /// newer than the snapshot. `None` without a verification.
    pub suspects: Option<SortedSet<TopicPartition>>,
    pub now_ms: i64,
    /// `offsets.retention.minutes` of the new cluster, if it is known.
    pub offsets_retention_ms: Option<i64>,
}

/// One partition of a plan.
pub struct Planned {
    pub rebuilt: Rebuilt,
    /// The batches that adjust groups' positions.
    pub commits: Vec<Bytes>,
    /// The groups that have their state in this partition, as far as its blocks name them.
    pub groups: SortedSet<Str>,
    /// Why the index has to be rebuilt.
    pub index_loss: Option<String>,
    /// The offsets that the store lacks, each with the object that should have the first of them, if that is known.
    pub lost: Vec<(Range<Offset>, Option<ObjectId>)>,
    /// The offsets that an earlier restore has given up, and that the store still lacks.
    pub given_up: Vec<Range<Offset>>,
    /// The end of the blocks that lie beyond a gap after the restored end.
    pub left_out_end: Option<Offset>,
    /// Every record that was committed before this time is restored. 0 if no such time is known.
    pub gapless_ms: i64,
    pub is_compacted: bool,
}

impl Planned {
    /// The restored offsets, without the batches that a restore adds.
    #[must_use]
    pub fn offsets(&self) -> Range<Offset> {
        self.rebuilt.head.start..self.rebuilt.end()
    }

    /// The objects of the blocks that are newer than the snapshot, and aren't restored.
    fn left_out(&self, labels: &[Label]) -> impl Iterator<Item = ObjectId> {
        let parts = self.rebuilt.cover.parts.iter().filter(|it| !it.needs_copy);
        let restored: SortedSet<_> = parts.filter_map(|it| Some(it.block?.location)).collect();
        let is_left_out =
            move |it: &Entry| it.summary.end > self.rebuilt.head.end() && !restored.contains(&it.location);
        labels.iter().map(|it| it.entry).filter(is_left_out).map(|it| it.location.object)
    }

    pub fn blocks(&self) -> impl Iterator<Item = Entry> {
        self.rebuilt.cover.parts.iter().filter_map(|it| it.block)
    }
}

/// The blocks that may have been committed after the snapshot.
#[derive(Default)]
pub struct Recent {
    /// Has every partition to restore.
    pub labels: Labels,
    /// `Takeover::used`.
    pub used: SortedSet<ObjectId>,
    /// The bytes of the blocks whose topics or whose cluster the snapshot doesn't know yet.
    pub unknown_bytes: u64,
}

impl Recent {
    /// Also returns the objects to `add`, with their sizes.
    #[must_use]
    pub fn new(
        state: &ClusterState,
        objects: &SortedMap<ObjectId, u64>,
        takeovers: &[Takeover],
    ) -> (Self, Vec<(ObjectId, u64)>) {
        let first = ObjectId { epoch: state.tier().status().epoch_min, random: 0 };
        let recent =
            objects.range(first..).filter(|(id, _)| !takeovers.iter().any(|it| it.abandons(id.epoch)));
        let labels = state.tier().heads().map(|(key, _)| (key, Vec::new())).collect();
        (Recent { labels, ..Recent::default() }, recent.map(|(id, bytes)| (*id, *bytes)).collect())
    }

    /// `generation` is that of the snapshot.
    pub fn add(&mut self, state: &ClusterState, generation: u16, id: ObjectId, contents: Contents) {
        self.used.extend((!contents.is_partial).then_some(id));
        for label in contents.labels {
            let is_known =
                state.partition(label.partition).is_some() && state.is_tiered(label.partition.topic);
            if is_known && generation_of(id.epoch) <= generation {
                self.labels.entry(label.partition).or_default().push(label);
            } else if id.epoch >= state.tier().status().epoch {
                self.unknown_bytes += label.entry.summary.bytes;
                self.used.remove(&id);
            }
        }
    }

    /// Only a gap in what the snapshot has is worth a request for every object of the store.
    #[must_use]
    pub fn labels_with_gaps(&self, partitions: &SortedMap<TopicPartition, Planned>) -> Labels {
        let has_gap = |it: &Rebuilt| it.cover.gaps().any(|gap| gap.start < it.head.end());
        self.labels
            .iter()
            .filter(|(key, _)| has_gap(&partitions[*key].rebuilt))
            .map(|(key, it)| (*key, it.clone()))
            .collect()
    }

    /// Sets the objects aside of which a block isn't restored, and gives `state` the restored sizes and times.
    pub fn conclude(&mut self, partitions: &SortedMap<TopicPartition, Planned>, state: &mut ClusterState) {
        for (&partition, planned) in partitions {
            planned.left_out(&self.labels[&partition]).for_each(|object| _ = self.used.remove(&object));
            let mut head = Box::new(planned.rebuilt.head);
            head.all.bytes = planned.blocks().map(|it| it.summary.bytes).sum();
            state.apply(&MetadataRecord::TierHead { partition, head });
        }
    }
}

/// What is known of the store before any index is read.
pub struct Survey<'a> {
    pub snapshot: &'a Snapshot,
    /// The size of each object.
    pub objects: &'a SortedMap<ObjectId, u64>,
    /// The positions of the blocks that aren't erased, in ascending order, for some objects.
    pub positions: SortedMap<ObjectId, Vec<u32>>,
    pub options: &'a Options,
}

impl Survey<'_> {
    /// The head and the labels from which a partition is rebuilt.
    #[must_use]
    pub fn origin(&self, key: TopicPartition, labels: &[Label]) -> (TierHead, Vec<Label>) {
        let tier = self.snapshot.state.tier();
        let saved = tier.head(key);
        // Records that were deleted after the snapshot are no loss, and must not return.
        let later = labels
            .iter()
            .filter(|it| saved.is_none() || it.entry.location.object.epoch >= tier.status().epoch);
        let start = later.filter_map(|it| Some(it.tier.as_ref()?.start)).max().unwrap_or(0);
        let head = saved.unwrap_or(TierHead::empty(start)).starting_at(start);
        (head, labels.iter().map(|it| self.without_wrong_time(it, &head)).collect())
    }

    /// Drops a label's time if the snapshot is newer and knows an earlier one. It comes from a clock that was ahead, and
    /// would vouch for records that weren't written yet.
    fn without_wrong_time(&self, label: &Label, head: &TierHead) -> Label {
        let latest_ms = match label.entry {
            it if it.location.object.epoch >= self.snapshot.state.tier().status().epoch => i64::MAX,
            it if it.summary.end <= head.end() => head.complete_ms,
            _ => self.snapshot.written_ms + CLOCK_TOLERANCE_MS,
        };
        Label {
            complete_ms: if label.complete_ms > latest_ms { 0 } else { label.complete_ms },
            ..label.clone()
        }
    }

    #[must_use]
    pub fn is_compacted(&self, key: TopicPartition) -> bool {
        self.snapshot
            .state
            .topic_by_id(key.topic)
            .is_some_and(|it| it.has_group_state() || sets_compaction(&it.configs))
    }

    /// Whether the store has a block. An object that was given up may have come back.
    #[must_use]
    pub fn is_usable(&self, block: &Entry) -> bool {
        let at = block.location;
        let is_erased =
            self.positions.get(&at.object).is_some_and(|all| all.binary_search(&at.position).is_err());
        let end = u64::from(at.position) + u64::from(at.len);
        !block.is_given_up() && !is_erased && self.objects.get(&at.object) >= Some(&end)
    }

    /// The offset from which every block is read and checked.
    #[must_use]
    pub fn reads_from(&self, key: TopicPartition, head: &TierHead) -> Offset {
        match &self.options.suspects {
            // A compacted log stays offline until its leader has downloaded every block.
            _ if self.is_compacted(key) => Offset::MIN,
            Some(suspects) if suspects.contains(&key) => Offset::MIN,
            Some(_) => head.end(),
            None => Offset::MAX,
        }
    }

    /// Says what a rebuilt partition lacks. `indexed` are the blocks that its old index names.
    #[must_use]
    pub fn judge(
        &self,
        mut rebuilt: Rebuilt,
        indexed: &[Entry],
        labels: &[Label],
        index_loss: Option<String>,
    ) -> Planned {
        let was_given_up = |gap: &Range<Offset>| {
            let mut entries = indexed.iter().chain(labels.iter().map(|it| &it.entry));
            entries.any(|it| it.is_given_up() && it.start <= gap.start && gap.end <= it.summary.end)
        };
        let (given_up, lost): (Vec<_>, Vec<_>) = rebuilt.cover.gaps().partition(was_given_up);
        let with_object = |gap: Range<Offset>| {
            let block = indexed.iter().find(|it| it.offsets().contains(&gap.start) && !it.is_missing());
            (gap, block.map(|it| it.location.object))
        };
        let head = rebuilt.head;
        let saved_ms =
            if rebuilt.cover.gaps().any(|it| it.start < head.end()) { 0 } else { head.complete_ms };
        rebuilt.head.complete_ms = head.complete_ms.max(rebuilt.cover.complete_ms);
        let beyond = labels.iter().filter(|it| it.entry.start > rebuilt.end());
        Planned {
            commits: Vec::new(),
            groups: SortedSet::new(),
            lost: lost.into_iter().map(with_object).collect(),
            index_loss,
            given_up,
            left_out_end: beyond.map(|it| it.entry.summary.end).max(),
            gapless_ms: rebuilt.cover.gapless_ms.max(saved_ms),
            is_compacted: self.is_compacted(rebuilt.key),
            rebuilt,
        }
    }
}
