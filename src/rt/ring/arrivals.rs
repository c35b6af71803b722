//! Receives small messages without a system call. The io_uring has one multishot receive for the socket, and each
//! completion carries the received bytes.
//!
//! The bytes have to be copied out of the shard's buffer pool, so this is worthwhile only for small messages. A
//! connection starts with polls and `recv`, switches to a multishot receive after several small messages, and switches
//! back at the first large message. A connection that isn't being read can hold at most the whole pool; the other
//! connections then fall back to polls.

use super::Ring;
use super::receive_pool::{BUFFER_BYTES, FilledBuffer};
use bytes::BufMut;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// A connection switches to a multishot receive after this many small messages in a row.
const SMALL_MESSAGES_MIN: u8 = 8;

/// The data that io_uring has received on one socket.
#[derive(Default)]
pub(crate) struct Arrivals {
    /// Received bytes that the reader hasn't taken yet. They precede the bytes that are still in the socket.
    buffers: RefCell<VecDeque<FilledBuffer>>,
    /// The ring slot of the multishot receive. While that receive is active, nothing else may receive from the socket.
    slot: Cell<Option<usize>>,
    small_messages: Cell<u8>,
    waiter: RefCell<Option<Waker>>,
}

impl Arrivals {
    /// Whether the next bytes of the socket come from `take`, and not from `recv`.
    pub(crate) fn is_in_use(&self) -> bool {
        self.slot.get().is_some() || !self.buffers.borrow().is_empty()
    }

    /// Counts consecutive small messages, given the size of a `recv` and whether it emptied the socket.
    pub(crate) fn note_received(&self, bytes: usize, was_all: bool) {
        let is_small = was_all && bytes < BUFFER_BYTES;
        self.small_messages.set(if is_small { self.small_messages.get().saturating_add(1) } else { 0 });
    }

    /// Starts a multishot receive if the last messages were small and the kernel supports it.
    pub(crate) fn start_if_small(self: &Rc<Self>, ring: &Ring, socket: &Rc<OwnedFd>) {
        if !self.is_in_use() && self.small_messages.get() >= SMALL_MESSAGES_MIN {
            self.slot.set(ring.receive(socket, self));
        }
    }

    /// Cancels the multishot receive of a connection that was shut down. Some kernels miss an end of stream that
    /// directly follows data (liburing, issue 1549), and the receive would keep the descriptor open.
    pub(crate) fn cancel(&self, ring: &Ring) {
        self.slot.get().into_iter().for_each(|slot| ring.cancel(slot));
    }

    /// Moves received bytes to `into` and returns their number. `None` if no bytes have arrived.
    pub(crate) fn take(&self, mut into: impl BufMut) -> Option<usize> {
        let (mut buffers, room) = (self.buffers.borrow_mut(), into.remaining_mut());
        buffers.front()?;
        while let Some(first) = buffers.front_mut().filter(|_| into.has_remaining_mut()) {
            let bytes = first.take(into.remaining_mut());
            into.put_slice(bytes);
            buffers.pop_front_if(|first| first.is_empty());
        }
        Some(room - into.remaining_mut())
    }

    /// Waits until bytes have arrived or the multishot receive has ended. In the second case, `recv` tells whether the
    /// connection has ended too.
    pub(crate) async fn wait(&self) {
        poll_fn(|context| {
            if self.slot.get().is_none() || !self.buffers.borrow().is_empty() {
                return Poll::Ready(());
            }
            super::remember(&mut self.waiter.borrow_mut(), context.waker());
            Poll::Pending
        })
        .await;
    }

    /// Handles a completion of the multishot receive. Returns whether the ring should cancel the receive.
    pub(super) fn complete(&self, received: Option<(FilledBuffer, usize)>, is_last: bool) -> bool {
        let mut has_turned_large = false;
        if let Some((buffer, bytes)) = received.filter(|(_, bytes)| *bytes > 0) {
            self.buffers.borrow_mut().push_back(buffer);
            has_turned_large = bytes == BUFFER_BYTES && self.small_messages.replace(0) > 0;
        }
        if is_last {
            // The receive may have ended because the pool is empty. Restarting it now would fail again at once, so fall
            // back to polls.
            self.slot.set(None);
            self.small_messages.set(0);
        }
        if let Some(waiter) = self.waiter.borrow_mut().take() {
            waiter.wake();
        }
        has_turned_large && !is_last
    }
}
