//! The order in which a leader serves the partitions that have more records than a response had room for.

use ringlog_base::{SortedSet, TopicPartition};
use std::collections::VecDeque;

/// A partition that catches up keeps its place in the queue for this many bytes. The leader then reads its files
/// sequentially, and partitions get in sync one after the other instead of all at the end.
const TURN_BYTES: usize = 8 * 1024 * 1024;

/// The state of one partition in the queue. The session keeps it with the partition, which saves a lookup for each
/// read.
#[derive(Debug)]
pub(super) struct Turn {
    is_queued: bool,
    /// The bytes that were sent since the partition last went to the back of the queue.
    bytes: usize,
}

impl Turn {
    pub(super) fn is_queued(&self) -> bool {
        self.is_queued
    }
}

#[derive(Debug, Default)]
pub(super) struct ServingOrder {
    catches_up: bool,
    queue: VecDeque<TopicPartition>,
    /// The partitions that `end_reads` takes from their places, and those that it puts at the back.
    leaving: SortedSet<TopicPartition>,
    back: Vec<TopicPartition>,
}

impl ServingOrder {
    pub(super) fn new(catches_up: bool) -> Self {
        ServingOrder { catches_up, ..ServingOrder::default() }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = TopicPartition> {
        self.queue.iter().copied()
    }

    /// Puts a new partition at the back.
    pub(super) fn join(&mut self, key: TopicPartition) -> Turn {
        self.queue.push_back(key);
        Turn { is_queued: true, bytes: 0 }
    }

    pub(super) fn retain(&mut self, stays: impl FnMut(&TopicPartition) -> bool) {
        self.queue.retain(stays);
    }

    /// Counts the bytes of a read. `must_yield` ends the partition's turn whatever their number is. Returns whether the
    /// queue has advanced. `end_reads` must follow the last read.
    pub(super) fn count_read(
        &mut self,
        key: TopicPartition,
        turn: &mut Turn,
        bytes: usize,
        has_more: bool,
        must_yield: bool,
    ) -> bool {
        turn.bytes += bytes;
        let ends_turn = must_yield || turn.bytes >= if self.catches_up { TURN_BYTES } else { 1 };
        let was_queued = std::mem::replace(&mut turn.is_queued, has_more);
        if ends_turn || !has_more {
            turn.bytes = 0;
            self.leaving.extend(was_queued.then_some(key));
        }
        match has_more {
            // This replica has kept up so far, so it is joining the ISR, and producers may wait for it.
            true if !was_queued && self.catches_up && !ends_turn => self.queue.push_front(key),
            true if !was_queued || ends_turn => self.back.push(key),
            _ => {}
        }
        bytes > 0 || was_queued && !has_more
    }

    pub(super) fn end_reads(&mut self) {
        let leaving = std::mem::take(&mut self.leaving);
        if !leaving.is_empty() {
            self.queue.retain(|key| !leaving.contains(key));
        }
        self.queue.extend(self.back.drain(..));
    }
}
