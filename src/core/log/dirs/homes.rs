//! Finds the directory of each log at a start.
//!
//! A move has these steps, and each is durable before the next begins:
//!
//! 1. The target directory gets a copy, `moves/PARTITION.ID.future`, up to the last acknowledged record.
//! 2. The source directory gets the empty file `moves/PARTITION.ID.left`. **This commits the move.** The source's log is
//!    void from now on, and the copy is complete.
//! 3. The copy is renamed to `PARTITION`. Only then are further records acknowledged.
//! 4. The source's log is deleted, and then the file of step 2.
//!
//! So a directory never has a log that looks valid and lacks records, even if the other directory is missing.

use ringlog_base::{SortedMap, SortedSet, TopicPartition};
use std::fmt;

/// The folder in the log directory with the entries of moves.
pub const MOVES_DIR_NAME: &str = "moves";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MoveStage {
    Future,
    Left,
}

/// A name in the folder of moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MoveEntry {
    pub key: TopicPartition,
    /// A random number, which ties the two entries of one move together.
    pub id: u64,
    pub stage: MoveStage,
}

impl MoveEntry {
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let (key, rest) = name.split_once('.')?;
        let (id, stage) = match rest.split_once('.')? {
            (id, "future") => (id, MoveStage::Future),
            (id, "left") => (id, MoveStage::Left),
            _ => return None,
        };
        Some(MoveEntry { key: key.parse().ok()?, id: u64::from_str_radix(id, 16).ok()?, stage })
    }
}

impl fmt::Display for MoveEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stage = if self.stage == MoveStage::Future { "future" } else { "left" };
        write!(f, "{}.{:016x}.{stage}", self.key, self.id)
    }
}

/// What one directory has. An offline directory has nothing.
#[derive(Clone, Debug, Default)]
pub struct DirListing {
    pub logs: SortedSet<TopicPartition>,
    pub entries: Vec<MoveEntry>,
    /// The directory is an older copy of itself.
    pub is_outdated: bool,
}

/// Something that a start has to do in one directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leftover {
    /// Make a complete copy the log.
    Promote(MoveEntry),
    /// Delete a log that has moved to a directory which has it.
    Delete(TopicPartition),
    /// Rename a log that must not be used, although its successor can't be seen or doesn't prove to have its records.
    SetAside(TopicPartition),
    Remove(MoveEntry),
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Resolution {
    /// The index of each log's directory.
    pub homes: SortedMap<TopicPartition, usize>,
    /// To be done in this order. A step must be left out if an earlier step for the same log has failed.
    pub leftovers: Vec<(usize, TopicPartition, Leftover)>,
    /// The moves that begin again, each with its target.
    pub resumed: Vec<(TopicPartition, usize)>,
    /// The directories with further logs of a partition, beside the one in `homes`. Only their contents tell which one counts.
    pub twins: SortedMap<TopicPartition, Vec<usize>>,
}

/// `may_lack_dir` says whether a directory that isn't listed may return.
#[must_use]
pub fn resolve(dirs: &[DirListing], may_lack_dir: bool) -> Resolution {
    let entries = || (0..).zip(dirs).flat_map(|(dir, it)| it.entries.iter().map(move |entry| (dir, *entry)));
    let left: Vec<(usize, MoveEntry)> = entries().filter(|(_, it)| it.stage == MoveStage::Left).collect();
    let mut found = Resolution::default();
    for (dir, key) in (0..).zip(dirs).flat_map(|(dir, it)| it.logs.iter().map(move |key| (dir, *key))) {
        let has_left = left.iter().any(|(from, it)| (*from, it.key) == (dir, key));
        if !has_left && *found.homes.entry(key).or_insert(dir) != dir {
            found.twins.entry(key).or_default().push(dir);
        }
    }
    for (dir, entry) in entries().filter(|(_, it)| it.stage == MoveStage::Future) {
        let (key, is_complete) =
            (entry.key, left.iter().any(|(_, it)| (it.key, it.id) == (entry.key, entry.id)));
        match found.homes.get(&key) {
            None if is_complete => {
                found.homes.insert(key, dir);
                found.leftovers.push((dir, key, Leftover::Promote(entry)));
            }
            // The source may return with the proof that the copy is complete.
            None if may_lack_dir => {}
            home => {
                found
                    .resumed
                    .extend((home.is_some_and(|home| *home != dir) && !is_complete).then_some((key, dir)));
                found.leftovers.push((dir, key, Leftover::Remove(entry)));
            }
        }
    }
    for (dir, entry) in left {
        let (key, has_log) = (entry.key, dirs[dir].logs.contains(&entry.key));
        let home = found.homes.get(&key).map(|home| &dirs[*home]);
        let (has_arrived, is_copied) = (home.is_some(), home.is_some_and(|it| !it.is_outdated));
        let removal = if is_copied { Leftover::Delete(key) } else { Leftover::SetAside(key) };
        // The target may return with a copy that needs the proof.
        if has_arrived || !may_lack_dir {
            found.leftovers.extend(has_log.then_some((dir, key, removal)));
            found.leftovers.push((dir, key, Leftover::Remove(entry)));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::{PartitionIndex, TopicId};

    const KEY: TopicPartition = TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(3) };
    const FUTURE: MoveEntry = MoveEntry { key: KEY, id: 9, stage: MoveStage::Future };
    const LEFT: MoveEntry = MoveEntry { stage: MoveStage::Left, ..FUTURE };

    fn dir(has_log: bool, entries: &[MoveEntry]) -> DirListing {
        DirListing {
            logs: has_log.then_some(KEY).into_iter().collect(),
            entries: entries.to_vec(),
            is_outdated: false,
        }
    }

    fn outcome(dirs: &[DirListing], may_lack_dir: bool) -> (Option<usize>, Vec<(usize, Leftover)>) {
        let found = resolve(dirs, may_lack_dir);
        (found.homes.get(&KEY).copied(), found.leftovers.into_iter().map(|(dir, _, it)| (dir, it)).collect())
    }

    #[test]
    fn names_are_read_back() {
        assert_eq!([FUTURE, LEFT].map(|it| MoveEntry::parse(&it.to_string())), [Some(FUTURE), Some(LEFT)]);
        assert_eq!(MoveEntry::parse(&KEY.to_string()), None);
    }

    #[test]
    fn a_move_is_undone_before_its_commit_and_finished_after_it() {
        let copying = [dir(true, &[]), dir(false, &[FUTURE])];
        assert_eq!(outcome(&copying, false), (Some(0), vec![(1, Leftover::Remove(FUTURE))]));
        assert_eq!(resolve(&copying, false).resumed, [(KEY, 1)]);
        let finish =
            vec![(1, Leftover::Promote(FUTURE)), (0, Leftover::Delete(KEY)), (0, Leftover::Remove(LEFT))];
        assert_eq!(outcome(&[dir(true, &[LEFT]), dir(false, &[FUTURE])], false), (Some(1), finish.clone()));
        assert_eq!(outcome(&[dir(true, &[LEFT]), dir(true, &[])], false), (Some(1), finish[1..].to_vec()));
    }

    #[test]
    fn half_of_a_move_is_neither_used_nor_touched() {
        assert_eq!(outcome(&[dir(true, &[LEFT])], true), (None, vec![]));
        assert_eq!(outcome(&[dir(false, &[FUTURE])], true), (None, vec![]));
        assert_eq!(
            outcome(&[dir(true, &[MoveEntry { id: 8, ..LEFT }]), dir(false, &[FUTURE])], true),
            (None, vec![])
        );
    }

    #[test]
    fn a_second_log_is_left_for_a_comparison() {
        let found = resolve(&[dir(true, &[]), dir(true, &[])], false);
        assert_eq!((found.leftovers, found.twins), (vec![], [(KEY, vec![1])].into()));
    }

    #[test]
    fn a_log_in_an_older_copy_of_a_disk_is_no_proof_of_a_move() {
        let old = DirListing { is_outdated: true, ..dir(true, &[]) };
        let (_, steps) = outcome(&[old, dir(true, &[LEFT])], false);
        assert_eq!(steps, [(1, Leftover::SetAside(KEY)), (1, Leftover::Remove(LEFT))]);
    }
}
