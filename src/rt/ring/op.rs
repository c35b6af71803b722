//! The future of one ring operation.

use super::{Ring, Slot};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

/// A submitted operation. Completes with the return value of the system call, or the negated error number. If the
/// future is dropped, the operation goes on and its resources stay alive until it ends.
pub(crate) struct RingOp {
    ring: Rc<Ring>,
    /// The number of its slot; `None` once the result has been taken.
    slot: Option<usize>,
}

impl RingOp {
    pub(super) fn new(ring: Rc<Ring>, slot: usize) -> Self {
        RingOp { ring, slot: Some(slot) }
    }
}

impl Future for RingOp {
    type Output = i32;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<i32> {
        let number = self.slot.expect("a result is taken once");
        {
            let mut slots = self.ring.slots.borrow_mut();
            let Slot::Op { result, waker, .. } = &mut slots[number] else {
                unreachable!("the slot belongs to this operation until its result is taken")
            };
            if result.is_none() {
                super::remember(waker, context.waker());
                return Poll::Pending;
            }
        }
        self.slot = None;
        match self.ring.free_slot(number) {
            Slot::Op { result: Some(result), .. } => Poll::Ready(result),
            _ => unreachable!("the result was checked above"),
        }
    }
}

impl Drop for RingOp {
    fn drop(&mut self) {
        let Some(number) = self.slot else { return };
        let is_complete = match &mut self.ring.slots.borrow_mut()[number] {
            Slot::Op { result: None, is_awaited, waker, .. } => {
                (*is_awaited, *waker) = (false, None);
                false
            }
            _ => true,
        };
        if is_complete {
            drop(self.ring.free_slot(number));
        }
    }
}
