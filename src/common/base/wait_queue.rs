//! The queue in which tasks of one shard wait for their turn, and the semaphore that is built on it.
//!
//! A `Semaphore` limits what tasks hold and return, such as memory. A bare `WaitQueue` is for time slices, which no task
//! returns, so the queue's owner wakes the tasks. Any wait may be cancelled by dropping its future.
//!
//! This file uses `BTreeMap`, because a flood of requests makes the queue long.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// A task's position in the queue: its rank, and a sequence number that breaks ties.
type Place = (u64, u64);

#[derive(Debug)]
struct Waiter {
    /// The task's demand, if the queue belongs to a semaphore.
    weight: usize,
    /// `None` once `call_first` has woken the task.
    waker: Option<Waker>,
}

/// A queue of waiting tasks. The lowest rank goes first, and equal ranks go in the order of their arrival.
#[derive(Debug, Default)]
pub struct WaitQueue {
    waiting: RefCell<BTreeMap<Place, Waiter>>,
    arrivals: Cell<u64>,
}

impl WaitQueue {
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
        let guard = Leaves { queue: self, place: self.next_place(rank) };
        poll_fn(|context| {
            if self.was_called(guard.place) && may_start() {
                return Poll::Ready(());
            }
            self.park(guard.place, 0, context.waker());
            Poll::Pending
        })
        .await;
    }

    /// Wakes the first `count` tasks of the queue, in order. A cancelled task doesn't pass its call on, so the owner
    /// must go on calling until the queue is empty.
    pub fn call_first(&self, count: usize) {
        let mut waiting = self.waiting.borrow_mut();
        waiting.values_mut().take(count).filter_map(|it| it.waker.take()).for_each(Waker::wake);
    }

    fn next_place(&self, rank: u64) -> Place {
        (rank, self.arrivals.replace(self.arrivals.get() + 1))
    }

    fn was_called(&self, place: Place) -> bool {
        self.waiting.borrow().get(&place).is_some_and(|it| it.waker.is_none())
    }

    fn park(&self, place: Place, weight: usize, waker: &Waker) {
        self.waiting.borrow_mut().insert(place, Waiter { weight, waker: Some(waker.clone()) });
    }

    fn remove(&self, place: Place) -> Option<Waiter> {
        self.waiting.borrow_mut().remove(&place)
    }
}

/// A guard that removes a task from the queue.
struct Leaves<'a> {
    queue: &'a WaitQueue,
    place: Place,
}

impl Drop for Leaves<'_> {
    fn drop(&mut self) {
        self.queue.remove(self.place);
    }
}

/// A weighted semaphore. Tasks are admitted strictly in the order of their arrival, so light tasks can't starve a heavy
/// task. A task that exceeds the whole capacity is admitted alone.
#[derive(Debug)]
pub struct Semaphore {
    capacity: Cell<usize>,
    /// The weight of the admitted tasks, including tasks that haven't run since their admission.
    used: Cell<usize>,
    queue: WaitQueue,
}

impl Default for Semaphore {
    /// A lock: a semaphore with a capacity of 1.
    fn default() -> Self {
        Semaphore::new(1)
    }
}

impl Semaphore {
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Semaphore { capacity: Cell::new(capacity), used: Cell::new(0), queue: WaitQueue::default() }
    }

    #[must_use]
    pub fn capacity(&self) -> usize {
        self.capacity.get()
    }

    /// Tasks keep their permits if the capacity shrinks.
    pub fn set_capacity(&self, capacity: usize) {
        self.capacity.set(capacity);
        self.admit_waiting();
    }

    /// Whether no task holds any of the capacity or waits for it.
    #[inline]
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.used.get() == 0
    }

    /// The number of tasks that wait.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.queue.len()
    }

    /// Waits until earlier tasks leave room for `weight`. Without contention, the call neither yields nor allocates.
    pub async fn acquire(self: &Rc<Self>, weight: usize) -> Permit {
        let permit = Permit { semaphore: self.clone(), weight, place: self.queue.next_place(0) };
        if !(self.queue.is_empty() && self.try_take(weight)) {
            let mut is_new = true;
            poll_fn(|context| permit.poll_admission(std::mem::take(&mut is_new), context.waker())).await;
        }
        permit
    }

    fn try_take(&self, weight: usize) -> bool {
        let used = self.used.get() + weight;
        let fits = self.is_idle() || used <= self.capacity.get();
        if fits {
            self.used.set(used);
        }
        fits
    }

    /// Admits all tasks that fit. If each task woke the next instead, each would take an event-loop iteration.
    fn admit_waiting(&self) {
        let admit_first = || {
            let mut waiting = self.queue.waiting.borrow_mut();
            waiting.first_entry().filter(|first| self.try_take(first.get().weight))?.remove().waker
        };
        std::iter::from_fn(admit_first).for_each(Waker::wake);
    }
}

/// A part of a semaphore's capacity, which is returned when this value is dropped.
#[derive(Debug)]
#[must_use]
pub struct Permit {
    semaphore: Rc<Semaphore>,
    weight: usize,
    /// The permit exists from the start of the wait, so that a cancellation drops it. Its weight counts as used once
    /// this place isn't in the queue.
    place: Place,
}

impl Permit {
    fn poll_admission(&self, is_new: bool, waker: &Waker) -> Poll<()> {
        let queue = &self.semaphore.queue;
        if !is_new && !queue.waiting.borrow().contains_key(&self.place) {
            return Poll::Ready(());
        }
        queue.park(self.place, self.weight, waker);
        Poll::Pending
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if self.semaphore.queue.remove(self.place).is_none() {
            self.semaphore.used.update(|used| used - self.weight);
        }
        self.semaphore.admit_waiting();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;
    use std::pin::Pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
    use std::task::{Context, Wake};

    #[derive(Default)]
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Relaxed);
        }
    }

    struct Task<'a, T> {
        future: Pin<Box<dyn Future<Output = T> + 'a>>,
        result: Poll<T>,
        woken: Arc<Woken>,
        /// Whether the model has admitted or called the task.
        is_due: bool,
    }

    impl<'a, T> Task<'a, T> {
        fn start(future: impl Future<Output = T> + 'a) -> Self {
            let mut task = Task {
                future: Box::pin(future),
                result: Poll::Pending,
                woken: Arc::default(),
                is_due: false,
            };
            task.poll();
            task
        }

        /// Each poll has a new waker, so waking an outdated waker counts as a lost wake-up.
        fn poll(&mut self) -> bool {
            if self.result.is_pending() {
                self.woken = Arc::default();
                self.result = self.future.as_mut().poll(&mut Context::from_waker(&self.woken.clone().into()));
            }
            self.result.is_ready()
        }

        fn follows_model(&self) -> bool {
            self.is_due == (self.result.is_ready() || self.woken.0.load(Relaxed))
        }
    }

    #[test]
    fn a_semaphore_admits_and_wakes_the_same_tasks_as_its_model_whichever_are_cancelled() {
        let (mut random, mut capacity) = (Random::new(1), 1);
        let (semaphore, mut tasks) = (Rc::<Semaphore>::default(), Vec::new());
        for step in 0..50_000 {
            let [action, nth, amount] = [8, 12, 6].map(|bound| random.below(bound) as usize);
            match action {
                0 => {
                    capacity = 2 * amount;
                    semaphore.set_capacity(capacity);
                }
                1 => tasks.push((amount, Task::start(semaphore.acquire(amount)))),
                _ if nth >= tasks.len() => {}
                2..5 => drop(tasks.remove(nth)),
                _ => assert_eq!(tasks[nth].1.poll(), tasks[nth].1.is_due, "step {step}"),
            }
            let (mut used, mut waiting) = (0, 0);
            for (weight, task) in &mut tasks {
                task.is_due |= waiting == 0 && (used == 0 || used + *weight <= capacity);
                if task.is_due {
                    used += *weight
                } else {
                    waiting += 1
                }
                assert!(task.follows_model(), "step {step}");
            }
            assert_eq!((semaphore.used.get(), semaphore.waiting()), (used, waiting), "step {step}");
        }
    }

    #[test]
    fn a_queue_calls_by_rank_and_then_by_arrival_whichever_tasks_are_cancelled() {
        let (mut random, queue, may_start) = (Random::new(1), WaitQueue::default(), Cell::new(false));
        let mut tasks: Vec<(u64, Task<'_, ()>)> = Vec::new();
        for step in 0..50_000 {
            let (nth, rank) = (random.below(12) as usize, random.below(4));
            may_start.set(random.chance(50));
            match random.below(8) {
                0 => {
                    queue.call_first(nth);
                    tasks.iter_mut().take(nth).for_each(|(_, task)| task.is_due = true);
                }
                1 => {
                    let task = Task::start(queue.wait(rank, || may_start.get()));
                    tasks.insert(tasks.partition_point(|it| it.0 <= rank), (rank, task));
                }
                _ if nth >= tasks.len() => {}
                2..4 => drop(tasks.remove(nth)),
                _ => {
                    let starts = std::mem::take(&mut tasks[nth].1.is_due) && may_start.get();
                    assert_eq!(tasks[nth].1.poll(), starts, "step {step}");
                    tasks.retain(|(_, task)| task.result.is_pending());
                }
            }
            assert!(tasks.iter().all(|(_, task)| task.follows_model()), "step {step}");
            assert_eq!((queue.len(), queue.first_rank()), (tasks.len(), tasks.first().map(|it| it.0)));
        }
    }
}
