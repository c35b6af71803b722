//! The backlog of a shard's journal, which decides whether appends wait, go on or fail.

use std::cell::Cell;

#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// The appended bytes that aren't durable.
    bytes: Cell<usize>,
    is_stuck: Cell<bool>,
    lacks_room: Cell<bool>,
    /// The fragments that were appended in this run, and the number at which appends wait for checkpoints.
    fragments: Cell<u64>,
    fragments_max: Cell<Option<u64>>,
    /// The bytes that may still be appended while sorting needs the rest of the disk.
    bytes_left: Cell<Option<u64>>,
    /// The bytes that were appended to compacted logs in this run.
    dirtied_bytes: Cell<u64>,
}

impl Backlog {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.get()
    }

    pub(crate) fn fragments(&self) -> u64 {
        self.fragments.get()
    }

    pub(crate) fn dirtied_bytes(&self) -> u64 {
        self.dirtied_bytes.get()
    }

    pub(crate) fn add_dirtied(&self, len: usize) {
        self.dirtied_bytes.update(|bytes| bytes + len as u64);
    }

    pub(super) fn add_fragment(&self, len: usize) {
        assert!(len > 0, "a fragment has bytes");
        self.bytes.update(|bytes| bytes + len);
        self.fragments.update(|fragments| fragments + 1);
        self.bytes_left.update(|left| Some(left?.saturating_sub(len as u64)));
    }

    pub(super) fn note_durable(&self, len: usize) {
        assert!(len <= self.bytes(), "only appended bytes become durable");
        self.bytes.update(|bytes| bytes - len);
    }

    /// The bytes that may be appended without waiting. Nobody waits for a journal that is stuck.
    pub(crate) fn room(&self, bytes_max: usize) -> usize {
        match self.is_backlogged(bytes_max) {
            _ if self.is_stuck() => usize::MAX,
            true => 0,
            false => bytes_max - self.bytes(),
        }
    }

    pub(crate) fn is_backlogged(&self, bytes_max: usize) -> bool {
        self.bytes() >= bytes_max
            || self.waits_for_space()
            || self.fragments_max.get().is_some_and(|max| self.fragments() >= max)
    }

    /// Whether the disk is so full that appends may soon have to wait or to fail.
    pub(crate) fn is_short_of_space(&self) -> bool {
        self.bytes_left.get().is_some() || self.lacks_room() || self.is_stuck()
    }

    pub(crate) fn waits_for_space(&self) -> bool {
        self.bytes_left.get() == Some(0)
    }

    pub(crate) fn limit_bytes(&self, left: Option<u64>) {
        self.bytes_left.set(left);
    }

    pub(crate) fn limit_fragments(&self, max: Option<u64>) {
        self.fragments_max.set(max);
    }

    /// Whether the entries can't be written for now. Producers should then get an error instead of waiting.
    pub(crate) fn is_stuck(&self) -> bool {
        self.is_stuck.get()
    }

    pub(crate) fn stall(&self) {
        self.is_stuck.set(true);
    }

    pub(crate) fn resume(&self) {
        self.is_stuck.set(false);
    }

    /// Whether the disk has no room for another file of the journal, or soon won't.
    pub(crate) fn lacks_room(&self) -> bool {
        self.lacks_room.get()
    }

    pub(crate) fn set_lacks_room(&self, lacks_room: bool) {
        self.lacks_room.set(lacks_room);
    }
}
