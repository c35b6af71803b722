//! Plans moves between the log directories of one broker.

use ringlog_admin::Place;
use ringlog_base::{Order, SortedMap};
use std::cmp::Reverse;

/// A replica counts as at least this large, so that empty replicas are spread too.
const REPLICA_BYTES_MIN: u64 = 1 << 20;
/// A move must leave this percentage of its target free. A directory that has less gives up replicas.
const FREE_PERCENT_MIN: u64 = 10;
/// That margin is room to grow. So it needn't exceed the size of all the broker's replicas, or this size if they are smaller.
const GROWTH_BYTES_MIN: u64 = 4 << 30;

/// A directory that is online.
#[derive(Clone, Debug)]
pub(super) struct Dir {
    pub(super) total_bytes: u64,
    pub(super) free_bytes: u64,
    pub(super) is_cordoned: bool,
    pub(super) replicas: Vec<(Place, u64)>,
}

impl Dir {
    fn replica_bytes(&self) -> u64 {
        self.replicas.iter().map(|(_, bytes)| bytes).sum()
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct PlannedMove {
    pub(super) place: Place,
    pub(super) bytes: u64,
    pub(super) from: usize,
    pub(super) to: usize,
}

/// Empties one directory, as far as the others have room, or else fills the directories that aren't cordoned in proportion to
/// their capacities. Each replica moves at most once, the largest first, and only if that evens the directories out or relieves
/// one that is nearly full.
pub(super) fn plan(dirs: &[Dir], drained: Option<usize>) -> Vec<PlannedMove> {
    let weight = |bytes: u64| u128::from(bytes.max(REPLICA_BYTES_MIN));
    let mut loads: Vec<u128> =
        dirs.iter().map(|dir| dir.replicas.iter().map(|(_, bytes)| weight(*bytes)).sum()).collect();
    let growth = dirs.iter().map(Dir::replica_bytes).sum::<u64>().max(GROWTH_BYTES_MIN);
    let margin = |dir: &Dir| (dir.total_bytes / 100 * FREE_PERCENT_MIN).min(growth);
    // The space that a replica leaves is freed only later, so it doesn't count.
    let mut room: Vec<u64> = dirs.iter().map(|dir| dir.free_bytes.saturating_sub(margin(dir))).collect();
    let mut lack: Vec<u64> = dirs.iter().map(|dir| margin(dir).saturating_sub(dir.free_bytes)).collect();
    // Other files on the disk lower the bytes that replicas may take.
    let capacity_of = |dir: &Dir| (dir.replica_bytes() + dir.free_bytes).saturating_sub(margin(dir)).max(1);
    let capacities: Vec<u128> = dirs.iter().map(capacity_of).map(u128::from).collect();
    let (mut replicas, mut of_topic) = (Vec::new(), SortedMap::<(&str, usize), usize>::new());
    for (from, dir) in dirs.iter().enumerate() {
        for (place, bytes) in &dir.replicas {
            let nth = of_topic.entry((&place.0, from)).or_default();
            *nth += 1;
            // Among equal sizes the topics take turns, so that each is spread.
            replicas.push((Reverse(weight(*bytes)), Reverse(*nth), place, *bytes, from));
        }
    }
    replicas.retain(|(.., from)| drained.map_or(!dirs[*from].is_cordoned, |dir| dir == *from));
    replicas.order();
    let fill = |dir: usize, load: u128| (load << 40) / capacities[dir];
    let is_open = |dir: &usize| !dirs[*dir].is_cordoned && drained != Some(*dir);
    let capacity: u128 = (0..dirs.len()).filter(is_open).map(|dir| capacities[dir]).sum();
    let mean = ((0..dirs.len()).filter(is_open).map(|dir| loads[dir]).sum::<u128>() << 40) / capacity.max(1);
    let mut moves = Vec::new();
    for (Reverse(weight), _, place, bytes, from) in replicas {
        let targets = (0..dirs.len()).filter(is_open).filter(|to| *to != from && room[*to] > bytes);
        let Some(to) = targets.min_by_key(|to| fill(*to, loads[*to] + weight)) else { continue };
        let evens_out = fill(from, loads[from] - weight / 2) > mean
            && fill(to, loads[to] + weight + weight / 2) < fill(from, loads[from]);
        if drained.is_some() || lack[from] > 0 || evens_out {
            lack[from] = lack[from].saturating_sub(bytes);
            (loads[from], loads[to], room[to]) = (loads[from] - weight, loads[to] + weight, room[to] - bytes);
            moves.push(PlannedMove { place: place.clone(), bytes, from, to });
        }
    }
    moves
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn dir(total_gib: u64, topic: &str, sizes_gib: &[u64]) -> Dir {
        let replicas =
            (0..).zip(sizes_gib).map(|(index, gib)| ((topic.to_owned(), index), gib * GIB)).collect();
        let free_bytes = (total_gib - sizes_gib.iter().sum::<u64>()) * GIB;
        Dir { total_bytes: total_gib * GIB, free_bytes, is_cordoned: false, replicas }
    }

    fn counts_after(dirs: &[Dir], drained: Option<usize>) -> Vec<usize> {
        let mut counts: Vec<_> = dirs.iter().map(|dir| dir.replicas.len()).collect();
        for PlannedMove { from, to, .. } in plan(dirs, drained) {
            (counts[from], counts[to]) = (counts[from] - 1, counts[to] + 1);
        }
        counts
    }

    #[test]
    fn directories_are_filled_in_proportion_to_their_sizes() {
        assert_eq!(
            counts_after(&[dir(100, "a", &[5; 12]), dir(100, "b", &[]), dir(200, "c", &[])], None),
            [3, 3, 6]
        );
        assert_eq!(
            counts_after(&[dir(100, "a", &[0; 6]), dir(100, "b", &[0; 6]), dir(100, "c", &[])], None),
            [4, 4, 4]
        );
    }

    #[test]
    fn nothing_moves_if_that_would_not_help() {
        assert_eq!(plan(&[dir(100, "a", &[5, 5, 5]), dir(100, "b", &[5, 5])], None), []);
        assert_eq!(plan(&[dir(100, "a", &[50]), dir(100, "b", &[])], None), []);
        assert_eq!(
            plan(&[dir(100, "a", &[5; 4]), Dir { is_cordoned: true, ..dir(100, "b", &[]) }], None),
            []
        );
    }

    #[test]
    fn other_files_count_and_a_full_disk_is_relieved() {
        let beside_others =
            |free_gib: u64, sizes: &[u64]| Dir { free_bytes: free_gib * GIB, ..dir(100, "a", sizes) };
        assert_eq!(
            counts_after(&[beside_others(0, &[1, 1, 0]), dir(100, "b", &[1, 1, 0, 0, 0])], None),
            [0, 8]
        );
        assert_eq!(counts_after(&[beside_others(0, &[5; 6]), dir(100, "b", &[70])], None), [4, 3]);
        assert_eq!(counts_after(&[beside_others(25, &[5; 6]), dir(100, "b", &[5; 6])], None), [4, 8]);
        assert_eq!(
            plan(&[dir(100, "b", &[0; 4]), beside_others(0, &[])], Some(0)),
            [],
            "not even empty replicas fit"
        );
    }

    #[test]
    fn small_replicas_fit_on_a_large_disk_that_other_files_fill() {
        let shared = |sizes: &[u64]| Dir { free_bytes: 50 * GIB, ..dir(1000, "a", sizes) };
        assert_eq!(counts_after(&[shared(&[1; 4]), shared(&[])], None), [2, 2]);
        assert_eq!(counts_after(&[shared(&[1; 4]), shared(&[])], Some(0)), [0, 4]);
        assert_eq!(counts_after(&[shared(&[20; 4]), shared(&[])], Some(0)), [4, 0]);
    }

    #[test]
    fn a_drain_never_fills_another_disk() {
        assert_eq!(
            counts_after(&[dir(100, "a", &[10; 4]), dir(100, "b", &[]), dir(100, "c", &[])], Some(0)),
            [0, 2, 2]
        );
        assert_eq!(counts_after(&[dir(100, "a", &[10; 4]), dir(100, "b", &[65])], Some(0)), [2, 3]);
    }
}
