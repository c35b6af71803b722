//! A priority queue in which tasks of one shard wait to be woken.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::{Poll, Waker};

/// A task's position in the queue: its rank, and a sequence number that breaks ties.
type Place = (u64, u64);

/// A queue of waiting tasks. The lowest rank goes first, and equal ranks go in the order of their arrival.
#[derive(Debug, Default)]
pub struct TurnQueue {
    /// The waiting tasks. The waker is `None` once `call_first` has woken the task.
    waiting: RefCell<BTreeMap<Place, Option<Waker>>>,
    arrivals: Cell<u64>,
}

impl TurnQueue {
    #[must_use]
    pub fn len(&self) -> usize {
        self.waiting.borrow().len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.waiting.borrow().is_empty()
    }

    #[must_use]
    pub fn first_rank(&self) -> Option<u64> {
        self.waiting.borrow().first_key_value().map(|((rank, _), _)| *rank)
    }

    /// Waits until `call_first` wakes this task and `may_start` returns true. If `may_start` returns false, the task
    /// keeps its place in the queue.
    pub async fn wait(&self, rank: u64, may_start: impl Fn() -> bool) {
        let place = (rank, self.arrivals.replace(self.arrivals.get() + 1));
        let _leaves = Leaves { queue: self, place };
        poll_fn(|context| {
            let was_called = matches!(self.waiting.borrow().get(&place), Some(None));
            if was_called && may_start() {
                return Poll::Ready(());
            }
            self.waiting.borrow_mut().insert(place, Some(context.waker().clone()));
            Poll::Pending
        })
        .await;
    }

    /// Wakes the first `count` tasks of the queue, in order.
    pub fn call_first(&self, count: usize) {
        self.waiting.borrow_mut().values_mut().take(count).filter_map(Option::take).for_each(Waker::wake);
    }
}

/// A guard that removes a task from the queue.
struct Leaves<'a> {
    queue: &'a TurnQueue,
    place: Place,
}

impl Drop for Leaves<'_> {
    fn drop(&mut self) {
        self.queue.waiting.borrow_mut().remove(&self.place);
    }
}
