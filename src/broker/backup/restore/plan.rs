//! What a restore would bring back, and what it wouldn't. A plan only reads the store.

use super::groups::{adjust_groups, results_ms};
use super::retention::{Expiring, keep_retention};
use crate::Place;
use crate::blobs::{REQUESTS_AT_ONCE, SMALL_REQUESTS_AT_ONCE};
use crate::place::Saved;
use crate::rebuild::{Rebuild, Rebuilt, Remains};
use crate::scan::{Labels, block_positions, list_objects, read_contents, scan};
use bytes::Bytes;
use ringlog_base::expiry::CLOCK_TOLERANCE_MS;
use ringlog_base::{Offset, SortedMap, SortedSet, TopicPartition, join_all};
use ringlog_cluster::{ClusterState, MetadataRecord, ObjectId, TierHead, sets_compaction};
use ringlog_group::Adjustment;
use ringlog_io::{ObjectError, ObjectStore};
use ringlog_tier::contents::Label;
use ringlog_tier::cover::Reach;
use ringlog_tier::{Entry, generation_of};
use ringlog_wire::Str;
use std::ops::Range;

/// A slow copy of a store can lack blocks that were erased after its snapshot. Without a verification, a plan looks for
/// them in this many objects, which takes about a minute. It takes the oldest objects, because their records go first.
const TABLES_MAX: usize = 50_000;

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
    pub(super) rebuilt: Rebuilt,
    /// The batches that adjust groups' positions.
    pub(super) commits: Vec<Bytes>,
    /// The groups that have their state in this partition, as far as its blocks name them.
    pub groups: SortedSet<Str>,
    /// Why the index has to be rebuilt.
    pub index_loss: Option<ObjectError>,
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

    pub(super) fn blocks(&self) -> impl Iterator<Item = Entry> {
        self.rebuilt.cover.parts.iter().filter_map(|it| it.block)
    }
}

pub struct Plan {
    /// The state has the settings, sizes and times of the restored cluster, but no new manifests yet.
    pub saved: Saved,
    pub partitions: SortedMap<TopicPartition, Planned>,
    /// The groups' positions are those from before this time, or at their partitions' starts if it is 0.
    pub positions_ms: i64,
    pub adjusted_groups: SortedSet<(Str, Adjustment)>,
    /// The topics that get a setting of their own, with its name and value, because the brokers' settings are gone.
    pub pinned: Vec<(Str, &'static str, i64)>,
    pub expiring: Vec<Expiring>,
    /// The bytes of the blocks whose topics or whose cluster the snapshot doesn't know yet.
    pub unknown_bytes: u64,
    /// The recent objects of which some blocks aren't restored. Most are repeated uploads.
    pub set_aside: usize,
    pub(super) options: Options,
    /// `Takeover::used`.
    pub(super) used: SortedSet<ObjectId>,
    /// The highest generation that has left a trace in the store.
    pub(super) generation: u16,
}

impl Plan {
    /// # Errors
    /// The store fails, or has no snapshot. The text is for the operator.
    pub async fn make(store: &dyn ObjectStore, options: Options) -> Result<Self, String> {
        let place = Place::read(store).await?;
        let mut saved = place.newest(store).await?;
        let (state, generation) = (&saved.snapshot.state, generation_of(saved.epoch));
        let (objects, (takeovers, _)) =
            (list_objects(store).await?, place.takeovers(store, generation).await?);
        let (mut labels, mut used, mut unknown_bytes) = (Labels::new(), SortedSet::new(), 0);
        // Only objects of these epochs can have been committed after the snapshot.
        let first_recent = ObjectId { epoch: state.tier().status().epoch_min, random: 0 };
        let mut recent: Vec<_> = objects.range(first_recent..).map(|(id, bytes)| (*id, *bytes)).collect();
        recent.retain(|(id, _)| !takeovers.iter().any(|it| it.abandons(id.epoch)));
        for some in recent.chunks(SMALL_REQUESTS_AT_ONCE) {
            for (&(id, _), contents) in some.iter().zip(read_contents(store, some, options.now_ms).await?) {
                used.extend((!contents.is_partial).then_some(id));
                for label in contents.labels {
                    let is_known =
                        state.partition(label.partition).is_some() && state.is_tiered(label.partition.topic);
                    if is_known && generation_of(id.epoch) <= generation {
                        labels.entry(label.partition).or_default().push(label);
                    } else if id.epoch >= state.tier().status().epoch {
                        unknown_bytes += label.entry.summary.bytes;
                        used.remove(&id);
                    }
                }
            }
        }
        state.tier().heads().for_each(|(key, _)| _ = labels.entry(key).or_default());
        let tables_max = if options.suspects.is_none() { TABLES_MAX } else { 0 };
        let positions = block_positions(store, objects.iter().take(tables_max)).await?;
        let written_ms = saved.snapshot.written_ms;
        let survey = Survey { store, state, written_ms, objects: &objects, positions, options: &options };
        let mut partitions = survey.examine_all(&labels).await?;
        // Only a gap is worth a request for every object of the store.
        let has_gap = |key: &TopicPartition| {
            partitions[key].rebuilt.cover.gaps().any(|it| it.start < partitions[key].rebuilt.head.end())
        };
        let mut all: Labels =
            labels.iter().filter(|(key, _)| has_gap(key)).map(|(key, it)| (*key, it.clone())).collect();
        if !all.is_empty() {
            scan(store, &takeovers, first_recent.epoch, &mut all, options.now_ms).await?;
            partitions.extend(survey.examine_all(&all).await?);
        }
        for (key, labels) in &labels {
            partitions[key].left_out(labels).for_each(|object| _ = used.remove(&object));
        }
        for (&partition, planned) in &partitions {
            let mut head = Box::new(planned.rebuilt.head);
            head.all.bytes = planned.blocks().map(|it| it.summary.bytes).sum();
            saved.snapshot.state.apply(&MetadataRecord::TierHead { partition, head });
        }
        let positions_ms = results_ms(store, &place, &saved).await?;
        let adjusted_groups =
            adjust_groups(store, &saved.snapshot, &mut partitions, positions_ms, &options).await?;
        let (pinned, expiring) = keep_retention(&mut saved.snapshot, &partitions, &options);
        let generation =
            objects.last_key_value().map_or(0, |(id, _)| generation_of(id.epoch)).max(generation);
        Ok(Plan {
            saved,
            partitions,
            positions_ms,
            adjusted_groups,
            pinned,
            expiring,
            unknown_bytes,
            set_aside: recent.len() - used.len(),
            options,
            used,
            generation,
        })
    }

    /// The offsets that this restore would give up.
    #[must_use]
    pub fn lost(&self) -> Vec<(TopicPartition, Range<Offset>)> {
        self.partitions
            .iter()
            .flat_map(|(key, it)| it.lost.iter().map(|(offsets, _)| (*key, offsets.clone())))
            .collect()
    }
}

struct Survey<'a> {
    store: &'a dyn ObjectStore,
    state: &'a ClusterState,
    /// The time of the snapshot.
    written_ms: i64,
    objects: &'a SortedMap<ObjectId, u64>,
    positions: SortedMap<ObjectId, Vec<u32>>,
    options: &'a Options,
}

impl Survey<'_> {
    async fn examine_all(&self, labels: &Labels) -> Result<SortedMap<TopicPartition, Planned>, String> {
        let mut all = SortedMap::new();
        for some in Vec::from_iter(labels).chunks(REQUESTS_AT_ONCE) {
            for (&(&key, _), planned) in
                some.iter().zip(join_all(some.iter().map(|(key, labels)| self.examine(**key, labels))).await)
            {
                all.insert(
                    key,
                    planned.map_err(|error| format!("{}: {error}", self.state.partition_name(key)))?,
                );
            }
        }
        Ok(all)
    }

    /// Drops a label's time if the snapshot is newer and knows an earlier one. It comes from a clock that was ahead, and
    /// would vouch for records that weren't written yet.
    fn without_wrong_time(&self, label: &Label, head: &TierHead) -> Label {
        let latest_ms = match label.entry {
            it if it.location.object.epoch >= self.state.tier().status().epoch => i64::MAX,
            it if it.summary.end <= head.end() => head.complete_ms,
            _ => self.written_ms + CLOCK_TOLERANCE_MS,
        };
        Label {
            complete_ms: if label.complete_ms > latest_ms { 0 } else { label.complete_ms },
            ..label.clone()
        }
    }

    async fn examine(&self, key: TopicPartition, labels: &[Label]) -> Result<Planned, ObjectError> {
        let (saved, epoch) = (self.state.tier().head(key), self.state.tier().status().epoch);
        // Records that were deleted after the snapshot are no loss, and must not return.
        let later = labels.iter().filter(|it| saved.is_none() || it.entry.location.object.epoch >= epoch);
        let start = later.filter_map(|it| Some(it.tier.as_ref()?.start)).max().unwrap_or(0);
        let head = saved.unwrap_or(TierHead::empty(start)).starting_at(start);
        let labels = &Vec::from_iter(labels.iter().map(|it| self.without_wrong_time(it, &head)));
        let is_compacted = self
            .state
            .topic_by_id(key.topic)
            .is_some_and(|it| it.has_group_state() || sets_compaction(&it.configs));
        // An object that was given up may have come back.
        let is_usable = |it: &Entry| {
            let end = u64::from(it.location.position) + u64::from(it.location.len);
            let is_erased = self
                .positions
                .get(&it.location.object)
                .is_some_and(|all| all.binary_search(&it.location.position).is_err());
            !it.is_given_up() && !is_erased && self.objects.get(&it.location.object) >= Some(&end)
        };
        let remains = Remains::read(self.store, &head).await?;
        let rebuild = Rebuild {
            store: self.store,
            key,
            head,
            labels,
            is_usable: &is_usable,
            is_compacted,
            reads_from: match &self.options.suspects {
                // A compacted log stays offline until its leader has downloaded every block.
                _ if is_compacted => Offset::MIN,
                Some(suspects) if suspects.contains(&key) => Offset::MIN,
                Some(_) => head.end(),
                None => Offset::MAX,
            },
            reach: if self.options.skips_gaps { Reach::LastBlock } else { Reach::FirstGap },
            now_ms: self.options.now_ms,
        };
        let mut rebuilt = rebuild.run(&remains).await?;
        let was_given_up = |gap: &Range<Offset>| {
            let mut entries = remains.blocks.iter().chain(labels.iter().map(|it| &it.entry));
            entries.any(|it| it.is_given_up() && it.start <= gap.start && gap.end <= it.summary.end)
        };
        let (given_up, lost): (Vec<_>, Vec<_>) = rebuilt.cover.gaps().partition(was_given_up);
        let object_of =
            |offset| remains.blocks.iter().find(|it| it.offsets().contains(&offset) && !it.is_missing());
        let saved_ms =
            if rebuilt.cover.gaps().any(|it| it.start < head.end()) { 0 } else { head.complete_ms };
        rebuilt.head.complete_ms = head.complete_ms.max(rebuilt.cover.complete_ms);
        Ok(Planned {
            commits: Vec::new(),
            groups: SortedSet::new(),
            lost: lost
                .into_iter()
                .map(|it| (it.clone(), object_of(it.start).map(|it| it.location.object)))
                .collect(),
            index_loss: remains.loss,
            given_up,
            left_out_end: labels
                .iter()
                .filter(|it| it.entry.start > rebuilt.end())
                .map(|it| it.entry.summary.end)
                .max(),
            gapless_ms: rebuilt.cover.gapless_ms.max(saved_ms),
            is_compacted,
            rebuilt,
        })
    }
}
