//! The unfinished records of each key, for `share.order=key`. Only the first record of a key is ever delivered. If a
//! member had several, it could release one and accept the next.
//!
//! This file uses `BTreeMap`, because each record passes through its maps.

use ringlog_base::Offset;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

/// Approximate memory of a record in both trees.
pub(super) const RECORD_BYTES: usize = 72;

#[derive(Debug, Default)]
pub(super) struct KeyOrder {
    by_key: BTreeSet<(u64, Offset)>,
    keys: BTreeMap<Offset, u64>,
    /// Finished records, with the version of the state that says so. They block their keys until that version is
    /// durable. Otherwise a new leader could deliver a record after its successor.
    settling: VecDeque<(i64, Range<Offset>)>,
    /// A held record that compaction has removed before this leader could read its key. Any later record may have that
    /// key, so the scan waits here until the lock ends.
    pub(super) unknown: Option<Offset>,
}

impl KeyOrder {
    pub(super) fn bytes(&self) -> usize {
        self.keys.len() * RECORD_BYTES
    }

    fn first(&self, key: u64) -> Option<Offset> {
        self.by_key.range((key, 0)..).next().filter(|(found, _)| *found == key).map(|(_, offset)| *offset)
    }

    /// The record before this one that has its key.
    pub(super) fn predecessor(&self, offset: Offset) -> Option<Offset> {
        let key = *self.keys.get(&offset)?;
        self.by_key.range((key, 0)..(key, offset)).next_back().map(|(_, offset)| *offset)
    }

    /// Adds a record after all others. Returns whether it is the first of its key.
    pub(super) fn add(&mut self, key: u64, offset: Offset) -> bool {
        self.by_key.insert((key, offset));
        self.keys.insert(offset, key);
        self.first(key) == Some(offset)
    }

    pub(super) fn finish(&mut self, version: i64, offsets: Range<Offset>) {
        if self.keys.range(offsets.clone()).next().is_some() {
            self.settling.push_back((version, offsets));
        }
    }

    /// Forgets the records that are finished in a durable version. Returns the records that are now the first of their
    /// keys, in order.
    pub(super) fn settle(&mut self, durable: i64) -> Vec<Range<Offset>> {
        let mut freed = BTreeSet::new();
        while let Some((_, offsets)) = self.settling.pop_front_if(|(version, _)| *version <= durable) {
            for (offset, key) in self.keys.extract_if(offsets, |_, _| true) {
                self.by_key.remove(&(key, offset));
                freed.insert(key);
            }
        }
        let first: BTreeSet<Offset> = freed.into_iter().filter_map(|key| self.first(key)).collect();
        first.into_iter().map(|offset| offset..offset + 1).collect()
    }
}
