//! A hash map from the digest of each key to the key's last offset. It uses open addressing, because it has millions of
//! entries and must keep to a memory limit.

use ringlog_base::Offset;
use ringlog_wire::batch::KeyedRecord;

/// The smallest table size.
const SLOTS_MIN: usize = 1024;
/// The highest load factor: three quarters.
const FULL: (usize, usize) = (3, 4);

#[derive(Clone, Copy, Debug)]
struct Slot {
    digest: [u64; 2],
    /// -1 marks a free slot.
    offset: Offset,
}

const FREE: Slot = Slot { digest: [0, 0], offset: -1 };

/// A map from key digests to offsets.
#[derive(Debug)]
pub struct KeyMap {
    slots: Vec<Slot>,
    len: usize,
    slots_max: usize,
}

impl KeyMap {
    /// An empty map that uses at most about `bytes_max` bytes.
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        // While the table grows, the old table still exists and takes half as much memory as the new table.
        let wanted = bytes_max / (size_of::<Slot>() * 3 / 2);
        let slots_max = if wanted < SLOTS_MIN { SLOTS_MIN } else { 1 << wanted.ilog2() };
        KeyMap { slots: Vec::new(), len: 0, slots_max }
    }

    /// The number of keys in the map.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The most keys that the map can hold.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.slots_max / FULL.1 * FULL.0
    }

    /// Stores a key's offset unless a later offset is already stored. Returns false if the key is new and the map is
    /// full.
    pub fn put(&mut self, digest: u128, offset: Offset) -> bool {
        if self.slots.is_empty() || self.len >= self.slots.len() / FULL.1 * FULL.0 {
            if let Some(slot) = self.find(digest).filter(|slot| self.slots[*slot].offset >= 0) {
                self.slots[slot].offset = self.slots[slot].offset.max(offset);
                return true;
            }
            if self.slots.len() >= self.slots_max {
                return false;
            }
            self.grow();
        }
        let slot = self.find(digest).expect("a table that isn't full has a free slot");
        let slot = &mut self.slots[slot];
        self.len += usize::from(slot.offset < 0);
        *slot = Slot { digest: halves(digest), offset: slot.offset.max(offset) };
        true
    }

    /// The last offset of a key. `None` if the key isn't in the map.
    #[must_use]
    pub fn get(&self, digest: u128) -> Option<Offset> {
        self.find(digest).map(|slot| self.slots[slot].offset).filter(|offset| *offset >= 0)
    }

    /// Loads the slots of some records' keys into the processor's cache. These loads overlap, whereas each lookup would wait
    /// for the memory in turn.
    pub(super) fn prefetch(&self, records: &[KeyedRecord]) {
        let mask = self.slots.len().wrapping_sub(1);
        let slots = records.iter().filter_map(|record| self.slots.get(record.key? as usize & mask));
        std::hint::black_box(slots.fold(0, |all, slot| all ^ slot.offset ^ slot.digest[0].cast_signed()));
    }

    /// The slot of a digest, or the free slot where it would be inserted.
    fn find(&self, digest: u128) -> Option<usize> {
        let mask = self.slots.len().checked_sub(1)?;
        let halves = halves(digest);
        let mut at = usize::try_from(halves[1]).unwrap_or(usize::MAX) & mask;
        loop {
            let slot = &self.slots[at];
            if slot.offset < 0 || slot.digest == halves {
                return Some(at);
            }
            at = (at + 1) & mask;
        }
    }

    fn grow(&mut self) {
        let slots = (self.slots.len() * 2).max(SLOTS_MIN);
        let old = std::mem::replace(&mut self.slots, vec![FREE; slots]);
        for slot in old.into_iter().filter(|slot| slot.offset >= 0) {
            let [high, low] = slot.digest;
            let digest = u128::from(high) << 64 | u128::from(low);
            let at = self.find(digest).expect("a table twice as large has room");
            self.slots[at] = slot;
        }
    }
}

fn halves(digest: u128) -> [u64; 2] {
    let half = |bits: u128| u64::try_from(bits & u128::from(u64::MAX)).expect("64 bits");
    [half(digest >> 64), half(digest)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::SortedMap;
    use ringlog_base::random::Random;

    #[test]
    fn it_is_a_map_of_last_offsets_within_its_bound() {
        let mut random = Random::new(1);
        // Only 700 different values in the low bits, so that slots collide.
        let digests: Vec<u128> =
            (0..5000).map(|_| u128::from(random.next_u64()) << 64 | u128::from(random.below(700))).collect();
        let mut map = KeyMap::new(2048 * 36);
        let mut model: SortedMap<u128, Offset> = SortedMap::new();
        let mut refused = 0;
        for offset in 0..20_000 {
            let digest = digests[usize::try_from(random.below(5000)).unwrap()];
            if map.put(digest, offset) {
                model.insert(digest, offset);
            } else {
                refused += 1;
                assert!(!model.contains_key(&digest), "an existing key is always accepted");
            }
        }
        assert_eq!((map.len(), map.capacity(), model.len()), (1536, 1536, 1536));
        assert!(refused > 0);
        assert!(digests.iter().all(|digest| map.get(*digest) == model.get(digest).copied()));
        assert!(map.put(digests[0], 1) == model.contains_key(&digests[0]));
        assert_eq!(map.get(digests[0]), model.get(&digests[0]).copied(), "an earlier offset is ignored");
    }
}
