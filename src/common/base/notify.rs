//! Lets tasks of one shard wait for each other.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// A flag that tasks of one shard wait for. Setting it wakes all waiting tasks; the first task to run clears it.
///
/// No notification is lost: if no task waits when the flag is set, the next one that waits continues at once.
#[derive(Debug, Default)]
pub struct Notify {
    set: Cell<bool>,
    waiters: RefCell<Vec<Waker>>,
}

impl Notify {
    #[inline]
    pub fn notify(&self) {
        self.set.set(true);
        for waker in self.waiters.borrow_mut().drain(..) {
            waker.wake();
        }
    }

    /// Waits until the flag is set, and clears it.
    pub async fn notified(&self) {
        poll_fn(|context| {
            if self.set.take() {
                return Poll::Ready(());
            }
            let mut waiters = self.waiters.borrow_mut();
            if !waiters.iter().any(|waker| waker.will_wake(context.waker())) {
                waiters.push(context.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }

    /// Waits until `condition` holds. It is checked at once, and again whenever the flag is set.
    pub async fn until(&self, mut condition: impl FnMut() -> bool) {
        poll_fn(|context| {
            if condition() {
                return Poll::Ready(());
            }
            let mut waiters = self.waiters.borrow_mut();
            if !waiters.iter().any(|waker| waker.will_wake(context.waker())) {
                waiters.push(context.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }
}

/// A value that one task passes to another, once.
#[derive(Debug)]
pub struct OneShot<T>(Rc<(RefCell<Option<T>>, Notify)>);

impl<T> Default for OneShot<T> {
    fn default() -> Self {
        OneShot(Rc::new((RefCell::new(None), Notify::default())))
    }
}

impl<T> Clone for OneShot<T> {
    fn clone(&self) -> Self {
        OneShot(self.0.clone())
    }
}

impl<T> OneShot<T> {
    pub fn send(&self, value: T) {
        *self.0.0.borrow_mut() = Some(value);
        self.0.1.notify();
    }

    pub async fn receive(&self) -> T {
        loop {
            if let Some(value) = self.0.0.take() {
                return value;
            }
            self.0.1.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Notify, OneShot};
    use futures_lite::future::{block_on, poll_once, zip};
    use std::cell::Cell;

    #[test]
    fn a_flag_set_early_is_seen() {
        let notify = Notify::default();
        notify.notify();
        block_on(notify.notified());
        assert_eq!(block_on(poll_once(notify.notified())), None);
    }

    #[test]
    fn a_value_is_waited_for() {
        let slot = OneShot::default();
        let given = slot.clone();
        let (value, ()) = block_on(zip(slot.receive(), async move { given.send(7) }));
        assert_eq!(value, 7);
        assert_eq!(block_on(poll_once(slot.receive())), None, "it was taken");
    }

    #[test]
    fn every_waiter_looks_at_its_condition() {
        let (notify, value) = (Notify::default(), Cell::new(0));
        block_on(zip(zip(notify.until(|| value.get() > 0), notify.until(|| value.get() > 1)), async {
            value.set(1);
            notify.notify();
            futures_lite::future::yield_now().await;
            value.set(2);
            notify.notify();
        }));
    }
}
