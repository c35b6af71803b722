//! Limits the memory of "beginnings": frames of which only the first bytes have arrived.
//!
//! Sending the first bytes of a frame costs a client next to nothing, and needs no login. If the frame reserved its
//! full size in the receive budget at that point, a few hundred silent connections could make all producers wait. So
//! these frames have a separate memory limit. When it is reached, the connection that has waited longest is closed.

use super::deadlines::Deadlines;
use ringlog_base::SortedMap;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// The minimum memory that is counted for a partly received frame: one page of its buffer.
const BYTES_MIN: usize = 4096;

/// Up to this many connections may keep a full-size buffer while they wait for the rest of a frame, which saves a copy.
const FULL_BUFFERS_MAX: usize = 4;

/// The connections of a shard that wait for the rest of a frame, and haven't reserved memory in the receive budget yet.
pub(super) struct Beginnings {
    /// Each connection with the bytes that it has sent, keyed by a rising number, so the longest wait comes first.
    waiting: RefCell<SortedMap<u64, (Rc<Deadlines>, usize)>>,
    next_number: Cell<u64>,
    bytes: Cell<usize>,
    bytes_max: usize,
}

impl Beginnings {
    pub(super) fn new(bytes_max: usize) -> Self {
        let (waiting, next_number, bytes) = Default::default();
        Beginnings { waiting, next_number, bytes, bytes_max }
    }

    /// Whether so many connections wait that they shouldn't keep buffers of their frames' full size.
    pub(super) fn is_crowded(&self) -> bool {
        self.waiting.borrow().len() >= FULL_BUFFERS_MAX
    }

    /// Counts the received bytes of a frame until the guard is dropped.
    pub(super) fn add(&self, connection: &Rc<Deadlines>, received_bytes: usize) -> Beginning<'_> {
        let (mut waiting, bytes) = (self.waiting.borrow_mut(), received_bytes.max(BYTES_MIN));
        self.bytes.set(self.bytes.get() + bytes);
        while self.bytes.get() > self.bytes_max
            && let Some((_, (oldest, freed))) = waiting.pop_first()
        {
            oldest.expire();
            self.bytes.set(self.bytes.get() - freed);
        }
        let number = self.next_number.replace(self.next_number.get() + 1);
        waiting.insert(number, (Rc::clone(connection), bytes));
        Beginning { all: self, number }
    }
}

/// A guard that counts a connection as waiting for the rest of a frame. It must not outlive the socket.
pub(super) struct Beginning<'a> {
    all: &'a Beginnings,
    number: u64,
}

impl Drop for Beginning<'_> {
    fn drop(&mut self) {
        if let Some((_, bytes)) = self.all.waiting.borrow_mut().remove(&self.number) {
            self.all.bytes.set(self.all.bytes.get() - bytes);
        }
    }
}
