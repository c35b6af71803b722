//! The address ranges of all shards' arenas. A shard uses them to tell whether a slice points into an arena or to other
//! memory.

use super::splice_marks::SpliceMarks;
use ringlog_base::ShardId;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

struct MappedArena {
    range: Range<usize>,
    marks: Arc<SpliceMarks>,
}

impl MappedArena {
    /// The position of `bytes` within the arena.
    fn part(&self, bytes: &[u8]) -> Range<usize> {
        let from = bytes.as_ptr() as usize - self.range.start;
        from..from + bytes.len()
    }
}

/// The arenas of all shards. Clones share the same data.
#[derive(Clone)]
pub(crate) struct ArenaMap(Arc<[OnceLock<MappedArena>]>);

impl ArenaMap {
    /// Creates the map for `shards` shards. Each shard registers its arena later.
    pub(crate) fn new(shards: u16) -> Self {
        ArenaMap((0..shards).map(|_| OnceLock::new()).collect())
    }

    /// Registers a shard's arena. Called once per shard.
    pub(crate) fn register(&self, shard: ShardId, range: Range<usize>, marks: Arc<SpliceMarks>) {
        let registered = self.0[usize::from(shard.0)].set(MappedArena { range, marks });
        assert!(registered.is_ok(), "a shard has one arena");
    }

    /// The arena in which `bytes` lie. A shard that is just starting may not be registered yet, but then it hasn't lent
    /// any memory.
    fn find(&self, bytes: &[u8]) -> Option<&MappedArena> {
        let at = bytes.as_ptr() as usize;
        let arena = self.0.iter().filter_map(OnceLock::get).find(|arena| arena.range.contains(&at));
        arena.filter(|_| !bytes.is_empty())
    }

    /// Whether `bytes` lie in any arena.
    pub(crate) fn contains(&self, bytes: &[u8]) -> bool {
        self.find(bytes).is_some()
    }

    /// Marks the regions of `bytes`, which must lie in an arena and are about to be spliced (see `splice_marks`). The
    /// caller must hold a loan of them. Returns how many regions weren't marked yet.
    pub(crate) fn mark_spliced(&self, bytes: &[u8]) -> usize {
        let arena = self.find(bytes).expect("only an arena's bytes are spliced");
        arena.marks.mark(arena.part(bytes))
    }

    /// Counts `bytes` as sent. False if they lie in no arena.
    pub(crate) fn count_sent(&self, bytes: &[u8]) -> bool {
        self.find(bytes).inspect(|arena| arena.marks.count_sent(&arena.part(bytes))).is_some()
    }

    /// Whether `bytes` lie in regions that must be replaced anyway, or that are being read for the second time.
    pub(crate) fn is_marked_or_reread(&self, bytes: &[u8]) -> bool {
        self.find(bytes).is_some_and(|arena| arena.marks.is_marked_or_reread(&arena.part(bytes)))
    }
}

#[cfg(test)]
mod tests {
    use super::super::arena::REGION_BYTES;
    use super::*;

    #[test]
    fn bytes_are_recognised_by_address() {
        let map = ArenaMap::new(2);
        let (lent, copied) = (vec![1; 100], vec![1; 100]);
        assert!(!map.contains(&lent));
        let start = lent.as_ptr() as usize;
        map.register(ShardId(1), start..start + lent.len(), Arc::new(SpliceMarks::new(1)));
        assert!(map.contains(&lent) && map.contains(&lent[99..]));
        assert!(!map.contains(&copied) && !map.contains(&lent[100..]));
    }

    #[test]
    fn the_second_read_of_a_region_is_recognised_until_it_gets_new_content() {
        let (map, marks) = (ArenaMap::new(1), Arc::new(SpliceMarks::new(2)));
        let memory = vec![0u8; 2 * REGION_BYTES];
        let start = memory.as_ptr() as usize;
        map.register(ShardId(0), start..start + memory.len(), Arc::clone(&marks));
        let read = || {
            let send = |piece: &&[u8]| map.is_marked_or_reread(piece) & map.count_sent(piece);
            memory.chunks(300_000).filter(send).count()
        };
        assert_eq!([read(), read()], [0, 14]);
        marks.forget_sent(&(0..1));
        assert_eq!(read(), 7, "a piece that begins in the first region doesn't count");
    }

    #[test]
    fn each_region_that_bytes_lie_in_is_marked_once() {
        let (map, marks) = (ArenaMap::new(1), Arc::new(SpliceMarks::new(3)));
        let memory = vec![0u8; 3 * REGION_BYTES];
        let start = memory.as_ptr() as usize;
        map.register(ShardId(0), start..start + memory.len(), Arc::clone(&marks));
        assert_eq!(map.mark_spliced(&memory[REGION_BYTES - 1..REGION_BYTES]), 1);
        assert_eq!(map.mark_spliced(&memory[..=REGION_BYTES]), 1, "the first is marked already");
        assert_eq!([0, 1, 2].map(|region| marks.is_marked(region)), [true, true, false]);
        marks.clear(0);
        assert_eq!(map.mark_spliced(&memory[..1]), 1);
    }
}
