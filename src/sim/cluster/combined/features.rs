//! The features that a seed draws, and the count of the pairs that have met.

use crate::exec::Exec;
use ringlog_base::{SortedMap, SortedSet};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Feature {
    Transactions,
    Compaction,
    DeleteRecords,
    Tiering,
    Restore,
    Mirroring,
    Failover,
    ShareGroups,
    Quotas,
    Moves,
    Retention,
    SeveralDisks,
}

const ALL: [Feature; 12] = [
    Feature::Transactions,
    Feature::Compaction,
    Feature::DeleteRecords,
    Feature::Tiering,
    Feature::Restore,
    Feature::Mirroring,
    Feature::Failover,
    Feature::ShareGroups,
    Feature::Quotas,
    Feature::Moves,
    Feature::Retention,
    Feature::SeveralDisks,
];

pub(super) type Features = SortedSet<Feature>;

/// What the first seeds leave out, so that a small sample has all pairs. The run with all features alone would prove less: a
/// compacted topic is never read from the store, and retention removes the records that the checks look for.
pub(super) const SAMPLE: [&[Feature]; 2] = [&[Feature::Compaction, Feature::Retention], &[]];

#[derive(Clone, Debug)]
pub(super) struct Draw {
    pub(super) features: Features,
    /// Whether a restored cluster is mirrored. Otherwise the former standby is restored.
    pub(super) restores_first: bool,
    /// Whether the share group has order by key.
    pub(super) is_ordered: bool,
    /// Whether the share group stops before its cluster ends. Otherwise it gets ahead of what the next cluster has.
    pub(super) leaves_jobs: bool,
}

impl Draw {
    pub(super) fn new(exec: &Exec, seed: u64) -> Self {
        let left_out = SAMPLE.get(seed as usize);
        let is_drawn = |it: &Feature| left_out.map_or_else(|| exec.chance(55), |all| !all.contains(it));
        let mut features: Features = ALL.into_iter().filter(is_drawn).collect();
        for (feature, needed) in
            [(Feature::Restore, Feature::Tiering), (Feature::Failover, Feature::Mirroring)]
        {
            if features.contains(&feature) {
                features.insert(needed);
            }
        }
        let leaves_jobs = left_out.is_some() || exec.chance(50);
        Draw { features, restores_first: seed % 2 == 1, is_ordered: exec.chance(40), leaves_jobs }
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Whether the start of the log moves.
    pub(super) fn deletes(&self) -> bool {
        self.has(Feature::DeleteRecords) || self.has(Feature::Retention)
    }
}

/// For each pair of features, the number of clusters in which both have had an effect.
pub(super) fn count_pairs(effects: &[Features]) -> SortedMap<[Feature; 2], usize> {
    let pairs =
        ALL.into_iter().flat_map(|one| ALL.map(|other| [one, other])).filter(|[one, other]| one < other);
    let count =
        |pair: [Feature; 2]| effects.iter().filter(|all| pair.iter().all(|it| all.contains(it))).count();
    pairs.map(|pair| (pair, count(pair))).collect()
}

pub(super) fn missing_pairs(effects: &[Features]) -> Vec<[Feature; 2]> {
    count_pairs(effects).into_iter().filter(|(_, count)| *count == 0).map(|(pair, _)| pair).collect()
}

#[test]
fn effects_in_different_clusters_are_no_pair() {
    let apart = [Feature::Tiering, Feature::Quotas];
    let effects = apart.map(|absent| ALL.into_iter().filter(|it| *it != absent).collect());
    assert_eq!(missing_pairs(&effects), [apart]);
}
