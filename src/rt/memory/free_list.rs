//! The free list of an arena: runs of consecutive blocks, joined with their neighbours when they are freed.
//!
//! Allocation is best fit: it takes the smallest run that suffices. A shard frees its memory in roughly the order in
//! which it allocated it, so runs are soon joined again, and a gap left by a chunk that ended early is filled by a
//! smaller allocation. (Chosen after measuring the buddy system, whose rounding left half of the arena in pieces too
//! small for the next chunk.) The run at the end of the arena is taken last, because its pages may never have been touched.
//!
//! This file uses `BTreeMap`, because each buffer of records passes through its maps.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The free runs. Works on block numbers and doesn't touch the memory itself.
#[derive(Debug, Default)]
pub(super) struct FreeList {
    /// Length of each run, by first block.
    runs: BTreeMap<usize, usize>,
    /// The free runs as (length, first block), so that they are sorted by length.
    by_length: BTreeSet<(usize, usize)>,
    free_blocks: usize,
    all_blocks: usize,
}

impl FreeList {
    /// Creates a list in which the blocks `0..blocks` are all free.
    pub(super) fn new(blocks: usize) -> Self {
        let mut list = FreeList { free_blocks: blocks, all_blocks: blocks, ..FreeList::default() };
        list.insert(0, blocks);
        list
    }

    pub(super) fn used_blocks(&self) -> usize {
        self.all_blocks - self.free_blocks
    }

    /// Allocates consecutive blocks and returns the first one's number; `None` if there is no run of that length.
    pub(super) fn allocate(&mut self, blocks: usize) -> Option<usize> {
        assert!(blocks > 0, "an allocation has at least one block");
        let two_smallest = self.by_length.range((blocks, 0)..).take(2);
        let &(length, first) =
            two_smallest.min_by_key(|(length, first)| first + length == self.all_blocks)?;
        self.remove(first, length);
        if length > blocks {
            self.insert(first + blocks, length - blocks);
        }
        self.free_blocks -= blocks;
        Some(first)
    }

    /// Frees consecutive blocks: a whole allocation or any part of one.
    pub(super) fn free(&mut self, mut first: usize, mut blocks: usize) {
        if blocks == 0 {
            return;
        }
        assert!(
            first + blocks <= self.all_blocks && blocks <= self.used_blocks(),
            "only allocated blocks are freed"
        );
        self.free_blocks += blocks;
        if let Some((&before, &length)) = self.runs.range(..=first).next_back() {
            assert!(before + length <= first, "block {first} is freed twice");
            if before + length == first {
                self.remove(before, length);
                (first, blocks) = (before, blocks + length);
            }
        }
        if let Some(&length) = self.runs.get(&(first + blocks)) {
            self.remove(first + blocks, length);
            blocks += length;
        }
        self.insert(first, blocks);
    }

    /// Returns the free runs with at least this many blocks. The longest come first, because best fit uses them last.
    pub(super) fn long_runs(&self, blocks: usize) -> impl Iterator<Item = Range<usize>> {
        let runs = self.by_length.iter().rev().take_while(move |(length, _)| *length >= blocks);
        runs.map(|&(length, first)| first..first + length)
    }

    /// Removes and returns the free blocks within a range.
    pub(super) fn remove_within(&mut self, range: Range<usize>) -> Vec<Range<usize>> {
        let mut removed = Vec::new();
        while let Some((&first, &length)) = self.runs.range(..range.end).next_back() {
            let (end, from) = (first + length, first.max(range.start));
            let to = end.min(range.end);
            if from >= to {
                break;
            }
            self.remove(first, length);
            for rest in [first..from, to..end].into_iter().filter(|rest| !rest.is_empty()) {
                self.insert(rest.start, rest.len());
            }
            self.free_blocks -= to - from;
            removed.push(from..to);
        }
        removed
    }

    fn insert(&mut self, first: usize, length: usize) {
        self.runs.insert(first, length);
        self.by_length.insert((length, first));
    }

    fn remove(&mut self, first: usize, length: usize) {
        self.runs.remove(&first);
        self.by_length.remove(&(length, first));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::random::Random;

    #[test]
    fn runs_are_split_filled_and_joined_again() {
        let mut list = FreeList::new(100);
        assert_eq!((list.allocate(40), list.allocate(40)), (Some(0), Some(40)));
        list.free(30, 10);
        assert_eq!((list.allocate(10), list.allocate(25), list.used_blocks()), (Some(30), None, 80));
        list.free(0, 40);
        list.free(40, 40);
        assert_eq!((list.used_blocks(), list.allocate(100), list.allocate(1)), (0, Some(0), None));
    }

    #[test]
    fn the_end_of_the_arena_is_used_last() {
        let mut list = FreeList::new(100);
        assert_eq!(list.allocate(90), Some(0));
        list.free(0, 50);
        assert_eq!([5, 45, 5].map(|blocks| list.allocate(blocks)), [Some(0), Some(5), Some(90)]);
    }

    #[test]
    fn what_is_free_within_a_range_is_taken_and_no_more() {
        let mut list = FreeList::new(100);
        assert_eq!(list.allocate(100), Some(0));
        for (first, blocks) in [(0, 12), (15, 2), (18, 10), (40, 5)] {
            list.free(first, blocks);
        }
        assert_eq!(list.remove_within(10..20), [18..20, 15..17, 10..12]);
        assert_eq!((list.remove_within(10..20), list.used_blocks()), (vec![], 100 - 10 - 8 - 5));
        assert_eq!((list.allocate(10), list.allocate(8), list.allocate(5)), (Some(0), Some(20), Some(40)));
    }

    /// Compares with a model: each block has at most one owner, and once all blocks are free they form a single run.
    #[test]
    fn no_block_has_two_owners() {
        const ALL: usize = 1000;
        for seed in 0..50 {
            let (mut random, mut list) = (Random::new(seed), FreeList::new(ALL));
            let mut owned = vec![false; ALL];
            let mut taken: Vec<(usize, usize)> = Vec::new();
            for _ in 0..2000 {
                let draw = usize::try_from(random.next_u64() >> 32).unwrap();
                if random.chance(55) {
                    let blocks = 1 + draw % if random.chance(10) { ALL / 3 } else { 40 };
                    let Some(first) = list.allocate(blocks) else { continue };
                    for block in &mut owned[first..first + blocks] {
                        assert!(!std::mem::replace(block, true), "seed {seed}");
                    }
                    taken.push((first, blocks));
                } else if !taken.is_empty() {
                    let (first, blocks) = taken.swap_remove(draw % taken.len());
                    let kept = draw / 7 % (blocks + 1);
                    owned[first + kept..first + blocks].fill(false);
                    list.free(first + kept, blocks - kept);
                    if kept > 0 {
                        taken.push((first, kept));
                    }
                }
                assert_eq!(list.used_blocks(), owned.iter().filter(|owned| **owned).count());
            }
            taken.drain(..).for_each(|(first, blocks)| list.free(first, blocks));
            assert_eq!(list.allocate(ALL), Some(0), "seed {seed}");
        }
    }
}
