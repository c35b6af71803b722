//! The first pass of compaction: builds a map with the last offset of each key in the dirty part of the log.
//!
//! Records of a transaction are added once its commit marker is found. The marker may lie beyond the part that is
//! compacted, so reading continues until all transactions that began in that part have ended.

use super::keys::KeyMap;
use ringlog_base::{Offset, ProducerId, SortedMap};
use ringlog_wire::batch::{BatchMeta, KeyedRecord};

/// Maximum number of aborted transactions that one compaction run remembers. The rest of the log is left to the next
/// run.
const ABORTED_MAX: usize = 100_000;

/// What the caller must do with a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchAction {
    /// Pass its records to `add_record`.
    ReadRecords,
    /// Pass the marker to `add_marker`.
    ReadMarker,
    /// Skip the batch.
    Skip,
    /// Stop reading.
    Stop,
}

/// A transaction whose marker hasn't been found yet.
#[derive(Debug)]
struct Open {
    first: Offset,
    keys: Vec<(u128, Offset)>,
}

/// The offset map while it is being built.
#[derive(Debug)]
pub struct OffsetMapBuilder {
    map: KeyMap,
    from: Offset,
    upto: Offset,
    /// All records below this offset have been processed.
    reached: Offset,
    full: bool,
    open: SortedMap<ProducerId, Open>,
    open_keys: usize,
    aborted: SortedMap<ProducerId, Vec<(Offset, Offset)>>,
    aborted_count: usize,
}

/// The result of the first pass.
#[derive(Debug)]
pub struct OffsetMap {
    /// The last offset of each key in the dirty part.
    pub map: KeyMap,
    /// The end of the part that the map covers.
    pub end: Offset,
    /// Aborted transactions by producer: first offset and offset of the marker.
    pub aborted: SortedMap<ProducerId, Vec<(Offset, Offset)>>,
}

impl OffsetMapBuilder {
    /// Starts the pass over the dirty part, from `from` up to but not including `upto`. The map uses about `bytes_max`
    /// bytes.
    #[must_use]
    pub fn new(from: Offset, upto: Offset, bytes_max: usize) -> Self {
        OffsetMapBuilder {
            map: KeyMap::new(bytes_max),
            from,
            upto,
            reached: from,
            full: false,
            open: SortedMap::new(),
            open_keys: 0,
            aborted: SortedMap::new(),
            aborted_count: 0,
        }
    }

    /// Decides what to do with the next batch of the log.
    pub fn next_action(&mut self, meta: &BatchMeta) -> BatchAction {
        if meta.last_offset() < self.from {
            return BatchAction::Skip;
        }
        let over = self.full || meta.base_offset >= self.upto;
        if over && self.open.is_empty() {
            return BatchAction::Stop;
        }
        if meta.is_control() {
            if !over {
                self.reached = meta.last_offset() + 1;
            }
            let awaited = !over || self.open.contains_key(&meta.producer_id);
            return if awaited && meta.count > 0 { BatchAction::ReadMarker } else { BatchAction::Skip };
        }
        if over {
            return BatchAction::Skip;
        }
        if meta.is_transactional() && meta.count > 0 {
            let first = meta.base_offset;
            self.open.entry(meta.producer_id).or_insert(Open { first, keys: Vec::new() });
        }
        if meta.count == 0 {
            self.reached = meta.last_offset() + 1;
            return BatchAction::Skip;
        }
        BatchAction::ReadRecords
    }

    /// Processes a record. Returns false if the map is full.
    pub fn add_record(&mut self, meta: &BatchMeta, keyed: &KeyedRecord) -> bool {
        if self.full {
            return false;
        }
        if keyed.offset < self.from {
            return true;
        }
        let taken = match keyed.key {
            None => true,
            Some(key) if meta.is_transactional() => {
                let room = self.map.len() + self.open_keys < self.map.capacity();
                if let Some(open) = self.open.get_mut(&meta.producer_id).filter(|_| room) {
                    open.keys.push((key, keyed.offset));
                    self.open_keys += 1;
                }
                room
            }
            // Keep room for the keys of open transactions.
            Some(key) => {
                let room = self.map.len() + self.open_keys < self.map.capacity();
                (room || self.map.get(key).is_some()) && self.map.put(key, keyed.offset)
            }
        };
        self.full = !taken;
        if taken {
            self.reached = keyed.offset + 1;
        }
        taken
    }

    /// Like `add_record` for each record, but faster.
    pub fn add_records(&mut self, meta: &BatchMeta, records: &[KeyedRecord]) -> bool {
        self.map.prefetch(records);
        records.iter().all(|keyed| self.add_record(meta, keyed))
    }

    /// Must be called after the last record of a batch.
    pub fn finish_batch(&mut self, meta: &BatchMeta) {
        if !self.full {
            self.reached = meta.last_offset() + 1;
        }
    }

    /// Processes a transaction marker.
    pub fn add_marker(&mut self, meta: &BatchMeta, committed: bool) {
        let Some(Open { first, keys }) = self.open.remove(&meta.producer_id) else { return };
        self.open_keys -= keys.len();
        if committed {
            for (key, offset) in keys {
                assert!(self.map.put(key, offset), "room was reserved for the keys of open transactions");
            }
        } else {
            self.aborted.entry(meta.producer_id).or_default().push((first, meta.last_offset()));
            self.aborted_count += 1;
            self.full |= self.aborted_count >= ABORTED_MAX;
        }
    }

    /// Finishes the map. All transactions below the last stable offset should have ended. If a transaction is still
    /// open, this run compacts nothing from its first offset on.
    #[must_use]
    pub fn finish(self) -> OffsetMap {
        // The range may end with offsets whose batches an earlier compaction removed. Those offsets count as processed.
        let reached = if self.full { self.reached } else { self.upto.max(self.reached) };
        let undecided = self.open.values().map(|open| open.first).min();
        OffsetMap {
            map: self.map,
            end: undecided.map_or(reached, |first| first.min(reached)),
            aborted: self.aborted,
        }
    }
}
