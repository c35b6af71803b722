//! Waiting until a socket can be read or written.

use super::Ring;
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// One direction of one socket. At most one poll request per direction is pending in the kernel, however many waits are
/// dropped.
#[derive(Default)]
pub(crate) struct Readiness {
    is_polling: Cell<bool>,
    is_ready: Cell<bool>,
    waiter: RefCell<Option<Waker>>,
}

impl Readiness {
    /// Waits until one of `events` holds, or the connection has failed or ended.
    pub(crate) async fn wait(self: &Rc<Self>, ring: &Ring, socket: &Rc<OwnedFd>, events: u32) {
        self.is_ready.set(false);
        poll_fn(|context| {
            if self.is_ready.take() {
                return Poll::Ready(());
            }
            self.start_poll(ring, socket, events);
            super::remember(&mut self.waiter.borrow_mut(), context.waker());
            Poll::Pending
        })
        .await;
    }

    /// Submits a poll request unless one is pending. Doesn't wait.
    pub(crate) fn start_poll(self: &Rc<Self>, ring: &Ring, socket: &Rc<OwnedFd>, events: u32) {
        if !self.is_polling.replace(true) {
            ring.poll(socket, events, self);
        }
    }

    /// Whether the poll request has completed since the last call.
    pub(crate) fn take_ready(&self) -> bool {
        self.is_ready.take()
    }

    /// Called when the poll request has completed.
    pub(super) fn complete_poll(&self) {
        self.is_polling.set(false);
        self.is_ready.set(true);
        if let Some(waiter) = self.waiter.borrow_mut().take() {
            waiter.wake();
        }
    }
}
