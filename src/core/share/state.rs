//! The stored state of one share partition, on a coordinator: a header, and chunks that only the partition's leader
//! decodes.
//!
//! Each chunk has a slot, which is part of its record's key. Slots are used again, so the compacted log has only as many
//! keys as there were chunks at one time. A crash may keep any beginning of a change's records, and each beginning is safe.

use crate::call::{LoadedState, NOT_STARTED, StateEpoch, StateWrite};
use crate::records::{Records, StateHeader};
use bytes::Bytes;
use ringlog_base::{ErrorCode, LeaderEpoch, Offset, SortedMap, SortedSet, TopicPartition};

/// Approximate memory of a state without chunks, and of a chunk without its bytes.
pub(crate) const STATE_BYTES: usize = 320;
const CHUNK_BYTES: usize = 192;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoredState {
    /// `None` only while the log is replayed.
    pub(crate) header: Option<StateHeader>,
    /// The slot and the bytes of each chunk.
    chunks: SortedMap<i64, (i32, Bytes)>,
    /// The chunk in each slot.
    slots: SortedMap<i32, i64>,
    /// The empty slots below the highest.
    free_slots: SortedSet<i32>,
    chunk_bytes: usize,
}

impl StoredState {
    pub(crate) fn bytes(&self) -> usize {
        STATE_BYTES + self.chunk_bytes
    }

    pub(crate) fn is_mirrored(&self) -> bool {
        self.header.is_some_and(|header| header.is_mirrored)
    }

    /// Replaces the content of a slot.
    pub(crate) fn set_slot(&mut self, slot: i32, chunk: Option<(i64, Bytes)>) {
        let before = self.slots.remove(&slot);
        before
            .into_iter()
            .chain(chunk.as_ref().map(|(number, _)| *number))
            .for_each(|it| _ = self.remove_chunk(it));
        self.free_slots.insert(slot);
        if let Some((number, bytes)) = chunk {
            self.chunk_bytes += CHUNK_BYTES + bytes.len();
            self.free_slots.remove(&slot);
            self.slots.insert(slot, number);
            // The bytes would otherwise keep a whole request or batch in memory.
            self.chunks.insert(number, (slot, Bytes::copy_from_slice(&bytes)));
        }
    }

    fn remove_chunk(&mut self, number: i64) -> Option<i32> {
        let (slot, bytes) = self.chunks.remove(&number)?;
        self.chunk_bytes -= CHUNK_BYTES + bytes.len();
        self.slots.remove(&slot);
        self.free_slots.insert(slot);
        Some(slot)
    }

    pub(crate) fn set_header(
        &mut self,
        partition: TopicPartition,
        header: StateHeader,
        records: &mut Records<'_>,
    ) {
        records.state_header(partition, Some(&header));
        self.header = Some(header);
    }

    /// Begins anew at an offset, or at `NOT_STARTED`. The header goes first: leftover chunks cause only duplicates.
    pub(crate) fn reset(
        &mut self,
        partition: TopicPartition,
        start: Offset,
        is_mirrored: bool,
        epoch: StateEpoch,
        records: &mut Records<'_>,
    ) {
        let leader_epoch = self.header.map_or(LeaderEpoch(-1), |header| header.leader_epoch);
        let slots = std::mem::take(self).slots;
        self.set_header(
            partition,
            StateHeader { epoch, leader_epoch, version: 0, start, end: start, generation: None, is_mirrored },
            records,
        );
        slots.into_keys().for_each(|slot| records.state_slot(partition, slot, None));
    }

    pub(crate) fn delete(mut self, partition: TopicPartition, epoch: StateEpoch, records: &mut Records<'_>) {
        if !self.slots.is_empty() {
            self.reset(partition, NOT_STARTED, false, epoch, records);
        }
        records.state_header(partition, None);
    }

    /// Replaces the state by the first of a generation. `load` must follow: it writes the header, which names the generation.
    pub(crate) fn replace(
        &mut self,
        partition: TopicPartition,
        origin: &LoadedState,
        records: &mut Records<'_>,
    ) {
        self.reset(partition, NOT_STARTED, false, StateEpoch::default(), records);
        for (slot, (number, bytes)) in (0..).zip(&origin.chunks) {
            self.set_slot(slot, Some((*number, bytes.clone())));
            records.state_slot(partition, slot, Some((*number, bytes)));
        }
        let (end, generation) = (origin.end, Some(origin.epoch));
        self.header = self.header.map(|header| StateHeader { start: end, end, generation, ..header });
    }

    pub(crate) fn read(&self) -> Result<LoadedState, ErrorCode> {
        let StateHeader { epoch, end, .. } = self.header.ok_or(ErrorCode::GroupIdNotFound)?;
        let chunks = self.chunks.iter().map(|(number, (_, bytes))| (*number, bytes.clone())).collect();
        Ok(LoadedState { epoch, end, chunks })
    }

    /// Hands the state to a leader, under a new epoch.
    pub(crate) fn load(
        &mut self,
        partition: TopicPartition,
        leader_epoch: LeaderEpoch,
        epoch: StateEpoch,
        records: &mut Records<'_>,
    ) -> Result<LoadedState, ErrorCode> {
        let header = self.header.ok_or(ErrorCode::GroupIdNotFound)?;
        if leader_epoch < header.leader_epoch {
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        self.set_header(partition, StateHeader { epoch, leader_epoch, version: 0, ..header }, records);
        self.read()
    }

    /// Applies a write. The header goes last: its new end would declare the records of missing chunks finished.
    pub(crate) fn write(
        &mut self,
        partition: TopicPartition,
        write: &StateWrite,
        records: &mut Records<'_>,
    ) -> Result<(), ErrorCode> {
        let header = self.header.filter(|it| it.epoch == write.epoch).ok_or(ErrorCode::FencedStateEpoch)?;
        if write.version <= header.version {
            return Ok(());
        }
        let is_written = |number: &i64| write.chunks.binary_search_by_key(number, |(it, _)| *it).is_ok();
        let replaced =
            self.chunks.range(write.replaces_from..).map(|(number, _)| *number).filter(|it| !is_written(it));
        let empty = write.chunks.iter().filter(|(_, bytes)| bytes.is_empty()).map(|(number, _)| *number);
        let deleted: Vec<i64> = replaced.chain(empty).collect();
        let mut emptied: SortedSet<i32> =
            deleted.into_iter().filter_map(|number| self.remove_chunk(number)).collect();
        for (number, bytes) in write.chunks.iter().filter(|(_, bytes)| !bytes.is_empty()) {
            let slot = match self.chunks.get(number) {
                Some((_, stored)) if stored == bytes => continue,
                Some((slot, _)) => *slot,
                None => self.next_slot(),
            };
            emptied.remove(&slot);
            self.set_slot(slot, Some((*number, bytes.clone())));
            records.state_slot(partition, slot, Some((*number, bytes)));
        }
        emptied.into_iter().for_each(|slot| records.state_slot(partition, slot, None));
        let StateWrite { version, start, end, .. } = *write;
        self.set_header(partition, StateHeader { version, start, end, ..header }, records);
        Ok(())
    }

    fn next_slot(&self) -> i32 {
        let after_last = || self.slots.last_key_value().map_or(0, |(slot, _)| slot.saturating_add(1));
        self.free_slots.first().copied().unwrap_or_else(after_last)
    }
}
