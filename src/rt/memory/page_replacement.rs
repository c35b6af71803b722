//! Keeps spliced memory from being written until its pages have been replaced (see `splice_marks`).
//!
//! Freed blocks of a marked region wait until the whole region is free. Before its next use the kernel is told to drop
//! the region's pages: sockets that still refer to them keep them unchanged, and the next write gets new pages. For a
//! whole huge page that costs 0.06 CPU seconds per GB, for single pages 0.4. Parts of
//! a region are therefore replaced only if too much memory waits for the rest of its regions. The region then loses its
//! mark. A marked region is always spliced, so it would otherwise be replaced in parts for ever.

use super::arena::REGION_BLOCKS;
use super::free_list::FreeList;
use super::splice_marks::SpliceMarks;
use ringlog_base::SortedMap;
use std::ops::Range;

/// The free blocks of one spliced region, withheld from allocation.
#[derive(Default)]
struct WithheldRegion {
    parts: Vec<Range<usize>>,
    blocks: usize,
    /// The region's key in `regions_by_age`.
    age_key: u64,
}

/// Tracks the spliced regions of one arena that are partly free. Works on block numbers and doesn't touch the memory
/// itself.
pub(super) struct PageReplacer {
    withheld: SortedMap<usize, WithheldRegion>,
    /// The withheld regions, in the order in which their first block was freed.
    regions_by_age: SortedMap<u64, usize>,
    last_age_key: u64,
    withheld_blocks: usize,
    withheld_blocks_max: usize,
    /// For each region, whether its pages must be replaced before the next use.
    is_stale: Vec<bool>,
    /// For each block, whether it was in use when its region lost its mark. It may have been spliced.
    is_suspect: Vec<bool>,
}

impl PageReplacer {
    /// Creates the state for `regions` unmarked regions.
    pub(super) fn new(regions: usize, withheld_blocks_max: usize) -> Self {
        PageReplacer {
            withheld: SortedMap::new(),
            regions_by_age: SortedMap::new(),
            last_age_key: 0,
            withheld_blocks: 0,
            withheld_blocks_max,
            is_stale: vec![false; regions],
            is_suspect: vec![false; regions * REGION_BLOCKS],
        }
    }

    /// Frees blocks. The caller must replace the pages of the returned ranges at once and then add these to
    /// `free_list`.
    pub(super) fn free(
        &mut self,
        blocks: Range<usize>,
        marks: &SpliceMarks,
        free_list: &mut FreeList,
    ) -> Vec<Range<usize>> {
        let (mut clean, end, mut to_replace) = (blocks.start, blocks.end, Vec::new());
        for region in blocks.start / REGION_BLOCKS..end.div_ceil(REGION_BLOCKS) {
            let whole = blocks_of(region);
            let part = whole.start.max(blocks.start)..whole.end.min(end);
            let is_marked = marks.is_marked(region);
            if is_marked || self.is_suspect[part.clone()].contains(&true) {
                self.is_suspect[part.clone()].fill(false);
                free_list.free(clean, part.start.saturating_sub(clean));
                clean = part.end;
                if is_marked {
                    self.withhold(region, part, free_list);
                    self.release_if_whole(region, marks, free_list);
                } else {
                    to_replace.push(part);
                }
            }
        }
        free_list.free(clean, end.saturating_sub(clean));
        self.release_excess(marks, &mut to_replace);
        to_replace
    }

    fn withhold(&mut self, region: usize, part: Range<usize>, free_list: &mut FreeList) {
        let age_key = &mut self.last_age_key;
        let withheld = self.withheld.entry(region).or_insert_with(|| {
            *age_key += 1;
            self.regions_by_age.insert(*age_key, region);
            // The region's other free blocks must not be used again before the whole region is free.
            let parts = free_list.remove_within(blocks_of(region));
            let blocks = parts.iter().map(Range::len).sum();
            self.withheld_blocks += blocks;
            WithheldRegion { parts, blocks, age_key: *age_key }
        });
        withheld.blocks += part.len();
        self.withheld_blocks += part.len();
        withheld.parts.push(part);
    }

    /// If the whole region is free, makes it available again and marks its pages as stale.
    fn release_if_whole(&mut self, region: usize, marks: &SpliceMarks, free_list: &mut FreeList) {
        if self.withheld.get(&region).is_some_and(|withheld| withheld.blocks == REGION_BLOCKS) {
            self.remove(region);
            marks.clear(region);
            self.is_stale[region] = true;
            free_list.free(blocks_of(region).start, REGION_BLOCKS);
        }
    }

    fn remove(&mut self, region: usize) -> Vec<Range<usize>> {
        let withheld = self.withheld.remove(&region).expect("the region has withheld blocks");
        self.regions_by_age.remove(&withheld.age_key);
        self.withheld_blocks -= withheld.blocks;
        withheld.parts
    }

    /// Releases withheld free blocks, oldest region first, until at most `withheld_blocks_max` remain. The other blocks
    /// of these regions become suspect, and the regions lose their marks.
    fn release_excess(&mut self, marks: &SpliceMarks, to_replace: &mut Vec<Range<usize>>) {
        while self.withheld_blocks > self.withheld_blocks_max {
            let Some((_, &region)) = self.regions_by_age.first_key_value() else { break };
            self.is_suspect[blocks_of(region)].fill(true);
            for part in self.remove(region) {
                self.is_suspect[part.clone()].fill(false);
                to_replace.push(part);
            }
            marks.clear(region);
        }
    }

    /// The number of free blocks that are withheld until their pages have been replaced.
    pub(super) fn withheld_blocks(&self) -> usize {
        self.withheld_blocks
    }

    /// The regions of `blocks` whose pages must be replaced before these blocks are used. Each is reported once.
    pub(super) fn take_stale_regions(&mut self, blocks: Range<usize>) -> Vec<usize> {
        let regions = blocks.start / REGION_BLOCKS..blocks.end.div_ceil(REGION_BLOCKS);
        let take_stale = |region: &usize| std::mem::take(&mut self.is_stale[*region]);
        regions.filter(take_stale).collect()
    }
}

fn blocks_of(region: usize) -> Range<usize> {
    region * REGION_BLOCKS..(region + 1) * REGION_BLOCKS
}

#[cfg(test)]
mod tests {
    use super::super::arena::REGION_BYTES;
    use super::*;
    use ringlog_base::limits::BLOCK_BYTES;
    use ringlog_base::random::Random;

    const REGIONS: usize = 4;

    /// The bookkeeping of an arena whose blocks are all in use.
    fn arena(withheld_blocks_max: usize) -> (PageReplacer, SpliceMarks, FreeList) {
        let mut free_list = FreeList::new(REGIONS * REGION_BLOCKS);
        assert_eq!(free_list.allocate(REGIONS * REGION_BLOCKS), Some(0));
        (PageReplacer::new(REGIONS, withheld_blocks_max), SpliceMarks::new(REGIONS), free_list)
    }

    fn free(free_list: &FreeList) -> usize {
        REGIONS * REGION_BLOCKS - free_list.used_blocks()
    }

    #[test]
    fn an_unmarked_region_is_free_at_once() {
        let (mut replacer, marks, mut free_list) = arena(100);
        assert!(replacer.free(500..600, &marks, &mut free_list).is_empty());
        assert_eq!((free(&free_list), free_list.allocate(100)), (100, Some(500)));
        assert!(replacer.take_stale_regions(500..600).is_empty());
    }

    #[test]
    fn a_marked_region_waits_until_it_is_whole_and_is_stale_then() {
        let (mut replacer, marks, mut free_list) = arena(1000);
        replacer.free(1000..1010, &marks, &mut free_list);
        marks.mark(REGION_BYTES..REGION_BYTES + 1);
        // The freed range begins before the marked region and ends inside it. Only the part before the region becomes
        // available, and the region's other free blocks are now withheld too.
        replacer.free(500..1000, &marks, &mut free_list);
        assert_eq!(free(&free_list), 12);
        replacer.free(1010..1100, &marks, &mut free_list);
        assert_eq!(free(&free_list), 12 + 512 + 76);
        assert!(!marks.is_marked(1), "its pages will be replaced");
        assert!(replacer.take_stale_regions(400..512).is_empty());
        assert_eq!(replacer.take_stale_regions(512..513), [1]);
        assert!(replacer.take_stale_regions(512..1024).is_empty(), "once");
    }

    #[test]
    fn what_waits_is_bounded() {
        let (mut replacer, marks, mut free_list) = arena(20);
        marks.mark(0..4 * REGION_BYTES);
        assert!(replacer.free(0..10, &marks, &mut free_list).is_empty());
        assert!(replacer.free(512..522, &marks, &mut free_list).is_empty());
        assert_eq!(replacer.free(20..21, &marks, &mut free_list), [0..10, 20..21], "of the oldest region");
        assert_eq!(free(&free_list), 0, "the caller frees them after replacing their pages");
        assert!(!marks.is_marked(0), "or it would be spliced, and replaced in parts, again and again");
        let in_use = 30..40;
        assert_eq!(
            replacer.free(in_use.clone(), &marks, &mut free_list),
            [in_use],
            "it may have been spliced"
        );
        assert!(replacer.free(30..40, &marks, &mut free_list).is_empty(), "its next use wasn't");
    }

    /// Compares with a model: no spliced block is used again before its pages were replaced, and no block is lost.
    #[test]
    fn no_spliced_block_is_written_again() {
        const ALL: usize = REGIONS * REGION_BLOCKS;
        for seed in 0..30 {
            let (mut replacer, marks, mut free_list) = arena(if seed % 2 == 0 { 60 } else { ALL });
            let mut random = Random::new(seed);
            let mut spliced = vec![false; ALL];
            let mut owned: Vec<Range<usize>> = (0..ALL / 16).map(|nth| nth * 16..(nth + 1) * 16).collect();
            for _ in 0..5000 {
                let draw = usize::try_from(random.next_u64() >> 32).unwrap();
                match draw % 3 {
                    0 if !owned.is_empty() => {
                        let back = owned.swap_remove(draw / 3 % owned.len());
                        for part in replacer.free(back, &marks, &mut free_list) {
                            spliced[part.clone()].fill(false);
                            free_list.free(part.start, part.len());
                        }
                    }
                    1 => {
                        let blocks = 1 + draw / 3 % 40;
                        let Some(first) = free_list.allocate(blocks) else { continue };
                        for region in replacer.take_stale_regions(first..first + blocks) {
                            spliced[blocks_of(region)].fill(false);
                        }
                        let taken = first..first + blocks;
                        assert!(!spliced[taken.clone()].contains(&true), "seed {seed}: {taken:?}");
                        owned.push(taken);
                    }
                    _ if !owned.is_empty() && random.chance(20) => {
                        let lent = owned[draw / 3 % owned.len()].clone();
                        marks.mark(lent.start * BLOCK_BYTES..lent.end * BLOCK_BYTES);
                        spliced[lent].fill(true);
                    }
                    _ => {}
                }
            }
            for back in owned {
                for part in replacer.free(back, &marks, &mut free_list) {
                    free_list.free(part.start, part.len());
                }
            }
            assert_eq!(free(&free_list) + replacer.withheld_blocks, ALL, "seed {seed}");
        }
    }
}
