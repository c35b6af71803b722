//! What a restore would bring back, and what it wouldn't. A plan only reads the store.

use super::groups::{adjust_groups, results_ms};
use crate::Place;
use crate::blobs::{REQUESTS_AT_ONCE, SMALL_REQUESTS_AT_ONCE};
use crate::place::Saved;
use crate::rebuild::{Rebuild, Remains};
use crate::scan::{Labels, block_positions, list_objects, read_contents, scan};
use ringlog_base::{Offset, SortedMap, SortedSet, TopicPartition, join_all};
use ringlog_cluster::ObjectId;
use ringlog_group::Adjustment;
use ringlog_io::{ObjectError, ObjectStore};
use ringlog_tier::contents::Label;
use ringlog_tier::cover::Reach;
use ringlog_tier::generation_of;
use ringlog_tier::restore::{Expiring, Options, Planned, Recent, Survey, keep_retention};
use ringlog_wire::Str;
use std::ops::Range;

/// A slow copy of a store can lack blocks that were erased after its snapshot. Without a verification, a plan looks for
/// them in this many objects, which takes about a minute. It takes the oldest objects, because their records go first.
const TABLES_MAX: usize = 50_000;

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
        let (snapshot, generation) = (&saved.snapshot, generation_of(saved.epoch));
        let objects = list_objects(store).await?;
        let (takeovers, _) = place.takeovers(store, generation).await?;
        let (mut recent, candidates) = Recent::new(&snapshot.state, &objects, &takeovers);
        for some in candidates.chunks(SMALL_REQUESTS_AT_ONCE) {
            for (&(id, _), contents) in some.iter().zip(read_contents(store, some, options.now_ms).await?) {
                recent.add(&snapshot.state, generation, id, contents);
            }
        }
        let tables_max = if options.suspects.is_none() { TABLES_MAX } else { 0 };
        let positions = block_positions(store, objects.iter().take(tables_max)).await?;
        let survey = Survey { snapshot, objects: &objects, positions, options: &options };
        let mut partitions = examine_all(store, &survey, &recent.labels).await?;
        let mut all = recent.labels_with_gaps(&partitions);
        if !all.is_empty() {
            scan(store, &takeovers, snapshot.state.tier().status().epoch_min, &mut all, options.now_ms)
                .await?;
            partitions.extend(examine_all(store, &survey, &all).await?);
        }
        recent.conclude(&partitions, &mut saved.snapshot.state);
        let positions_ms = results_ms(store, &place, &saved).await?;
        let adjusted_groups =
            adjust_groups(store, &saved.snapshot, &mut partitions, positions_ms, &options).await?;
        super::schemas::complete(store, &place, &mut saved).await?;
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
            unknown_bytes: recent.unknown_bytes,
            set_aside: candidates.len() - recent.used.len(),
            options,
            used: recent.used,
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

async fn examine_all(
    store: &dyn ObjectStore,
    survey: &Survey<'_>,
    labels: &Labels,
) -> Result<SortedMap<TopicPartition, Planned>, String> {
    let mut all = SortedMap::new();
    for some in Vec::from_iter(labels).chunks(REQUESTS_AT_ONCE) {
        let outcomes = join_all(some.iter().map(|(key, labels)| examine(store, survey, **key, labels))).await;
        for (&(&key, _), planned) in some.iter().zip(outcomes) {
            all.insert(
                key,
                planned.map_err(|error| format!("{}: {error}", survey.snapshot.state.partition_name(key)))?,
            );
        }
    }
    Ok(all)
}

async fn examine(
    store: &dyn ObjectStore,
    survey: &Survey<'_>,
    key: TopicPartition,
    labels: &[Label],
) -> Result<Planned, ObjectError> {
    let (head, labels) = survey.origin(key, labels);
    let remains = Remains::read(store, &head).await?;
    let rebuild = Rebuild {
        store,
        key,
        head,
        labels: &labels,
        is_usable: &|it| survey.is_usable(it),
        is_compacted: survey.is_compacted(key),
        reads_from: survey.reads_from(key, &head),
        reach: if survey.options.skips_gaps { Reach::LastBlock } else { Reach::FirstGap },
        now_ms: survey.options.now_ms,
    };
    let rebuilt = rebuild.run(&remains).await?;
    Ok(survey.judge(rebuilt, &remains.blocks, &labels, remains.loss.map(String::from)))
}
