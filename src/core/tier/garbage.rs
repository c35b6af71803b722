//! Which objects a sweep keeps. Nothing counts references, so the answer is right after any crash.

use crate::Entry;
use crate::contents::overhead_bytes;
use ringlog_cluster::{Location, ObjectId};

/// The filter's size in words of 64 bits: 256 KiB to 16 MiB.
const WORDS_MIN: u64 = 1 << 15;
const WORDS_MAX: u64 = 1 << 21;
const USES_MAX: usize = 1 << 18;

/// What the indexes use of one object.
#[derive(Clone, Copy, Default)]
struct Use {
    /// Tells the object from others of the same word; 0 if the word has none.
    tag: u16,
    blocks: u16,
    /// `u32::MAX` for an object with manifests.
    bytes: u32,
}

/// The objects and blocks to which a snapshot leads, as a Bloom filter, so that its memory has a bound. The filter may keep a dead
/// object. The next sweep has another salt, and deletes it.
pub struct LiveObjects {
    words: Vec<u64>,
    /// For the first object of each word. A large store has more objects, whose use is then unknown.
    uses: Vec<Use>,
    salt: u64,
    epoch_min: u64,
}

impl LiveObjects {
    /// `blocks` is about the number of objects. Those of `epoch_min` or later are kept, because a commit may still come.
    #[must_use]
    pub fn new(blocks: u64, epoch_min: u64, salt: u64) -> Self {
        let words =
            usize::try_from(blocks.saturating_mul(8).clamp(WORDS_MIN, WORDS_MAX)).expect("it is small");
        LiveObjects {
            words: vec![0; words],
            uses: vec![Use::default(); words.min(USES_MAX)],
            salt,
            epoch_min,
        }
    }

    /// An object's word, and its four bits there.
    fn bits(&self, id: ObjectId) -> (usize, u64) {
        let product = u128::from(id.random ^ self.salt) * 0x9e37_79b9_7f4a_7c15;
        let hash = u64::try_from((product >> 64) ^ (product & u128::from(u64::MAX)))
            .expect("both halves have 64 bits");
        let word = usize::try_from((hash >> 24) % self.words.len() as u64).expect("it is small");
        (word, (0..4).fold(0, |bits, nth| bits | 1 << ((hash >> (6 * nth)) & 63)))
    }

    fn insert(&mut self, id: ObjectId) {
        let (word, bits) = self.bits(id);
        self.words[word] |= bits;
    }

    fn note_use(&mut self, id: ObjectId, blocks: u16, bytes: u32) {
        self.insert(id);
        let word = self.bits(id).0 % USES_MAX;
        let it = &mut self.uses[word];
        if it.tag == 0 || it.tag == tag(id) {
            *it = Use {
                tag: tag(id),
                blocks: it.blocks.saturating_add(blocks),
                bytes: it.bytes.saturating_add(bytes),
            };
        }
    }

    /// Keeps an object that has manifests, and so no records.
    pub fn insert_manifest(&mut self, id: ObjectId) {
        self.note_use(id, 0, u32::MAX);
    }

    /// `is_dead_block` is valid only for the blocks that are tracked. Tracking all would crowd the filter.
    pub fn insert_entry(&mut self, entry: &Entry, is_tracked: bool) {
        let at = entry.location;
        self.note_use(
            at.object,
            (!entry.is_page()).into(),
            if entry.is_bundle() { u32::MAX } else { at.len },
        );
        if is_tracked {
            self.insert(blob_key(at));
        }
    }

    /// Whether an object that no commit can add any more is larger than what the indexes are known to use of it.
    #[must_use]
    pub fn may_have_dead_block(&self, id: ObjectId, bytes: u64) -> bool {
        let it = self.uses[self.bits(id).0 % USES_MAX];
        // An object of 0.3.0 has no overhead.
        let is_used_up =
            [0, overhead_bytes(it.blocks.into())].contains(&bytes.saturating_sub(it.bytes.into()));
        id.epoch < self.epoch_min && !(it.tag == tag(id) && is_used_up)
    }

    #[must_use]
    pub fn is_dead_block(&self, at: Location) -> bool {
        self.is_garbage(blob_key(at))
    }

    #[must_use]
    pub fn is_garbage(&self, id: ObjectId) -> bool {
        let (word, bits) = self.bits(id);
        id.epoch < self.epoch_min && self.words[word] & bits != bits
    }
}

fn tag(id: ObjectId) -> u16 {
    u16::try_from(id.random >> 48).expect("it has 16 bits").max(1)
}

/// A blob's key in the filter.
fn blob_key(at: Location) -> ObjectId {
    ObjectId { random: at.object.random ^ (u64::from(at.crc) << 32 | u64::from(!at.position)), ..at.object }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_live_or_recent_object_is_garbage_and_three_sweeps_find_all_others() {
        let id = |nth: u64| ObjectId { epoch: 4, random: nth.wrapping_mul(0xd134_2543_de82_ef95) };
        let mut dead: Vec<_> = (100_000..110_000).map(id).collect();
        for salt in [1 << 20, 2 << 30, 3 << 40].map(|it| id(it + 7).random) {
            let mut live = LiveObjects::new(100_000, 5, salt);
            (0..100_000).for_each(|nth| live.insert(id(nth)));
            assert!(!(0..100_000).any(|nth| live.is_garbage(id(nth))));
            assert!(!dead.iter().any(|it| live.is_garbage(ObjectId { epoch: 5, ..*it })));
            dead.retain(|it| !live.is_garbage(*it));
        }
        assert_eq!(dead, []);
    }
}
