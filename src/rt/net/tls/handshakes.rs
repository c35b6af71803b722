//! Limits the memory of unfinished handshakes. Anybody who can connect can begin a handshake and never finish it.

use crate::net::deadlines::Deadlines;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

/// Maximum number of unfinished client handshakes on one shard. Each takes 6 to 12 KB. A shard completes at most a few
/// thousand handshakes a second, so even at that rate each client has several hundred milliseconds.
pub(crate) const CLIENT_HANDSHAKES_MAX: usize = 2048;

/// Limit on the incomplete messages of all handshakes together, in bytes. An ordinary client sends complete messages.
const PENDING_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A shard's unfinished handshakes, either with clients or with other nodes.
pub(crate) struct Handshakes {
    /// The connections with unfinished handshakes, keyed by a rising number, so the oldest comes first.
    open: RefCell<BTreeMap<u64, Rc<Deadlines>>>,
    open_max: usize,
    next_number: Cell<u64>,
    pending_bytes: Cell<usize>,
}

impl Handshakes {
    pub(crate) fn new(open_max: usize) -> Rc<Self> {
        let (open, next_number, pending_bytes) = Default::default();
        Rc::new(Handshakes { open, open_max, next_number, pending_bytes })
    }

    /// Counts the handshake of a new connection. If there are too many handshakes, the oldest times out now. Refusing
    /// the new handshake instead would let slow clients keep out all other clients.
    pub(crate) fn begin(self: &Rc<Self>, connection: &Rc<Deadlines>) -> Handshake {
        let mut open = self.open.borrow_mut();
        if open.len() >= self.open_max
            && let Some((_, oldest)) = open.pop_first()
        {
            oldest.expire();
        }
        let number = self.next_number.replace(self.next_number.get() + 1);
        open.insert(number, Rc::clone(connection));
        Handshake { all: Rc::clone(self), number, pending_bytes: 0 }
    }
}

/// A guard that counts a handshake as unfinished until it is dropped. It must not outlive its socket.
pub(crate) struct Handshake {
    all: Rc<Handshakes>,
    number: u64,
    pending_bytes: usize,
}

impl Handshake {
    /// Sets the number of bytes that the handshake has buffered. Returns false, and changes nothing, if the total would
    /// exceed `PENDING_BYTES_MAX`.
    pub(super) fn try_keep(&mut self, bytes: usize) -> bool {
        let total = self.all.pending_bytes.get() - self.pending_bytes + bytes;
        let fits = total <= PENDING_BYTES_MAX;
        if fits {
            self.all.pending_bytes.set(total);
            self.pending_bytes = bytes;
        }
        fits
    }
}

impl Drop for Handshake {
    fn drop(&mut self) {
        self.all.pending_bytes.set(self.all.pending_bytes.get() - self.pending_bytes);
        self.all.open.borrow_mut().remove(&self.number);
    }
}
