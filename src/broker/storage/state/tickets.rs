//! Limits how many tasks of all shards do one kind of background work on a disk.

#![expect(
    clippy::disallowed_types,
    reason = "only background work takes the lock, at most once for each step"
)]

use ringlog_io::World;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Shards can't wake each other here, so a waiting task sleeps this long for each task that has to leave before its ticket.
const POLL_PAUSE: Duration = Duration::from_millis(10);

#[derive(Debug, Default)]
struct Waiting {
    next: u64,
    /// In the order of arrival, each with the time until which it holds up the later ones.
    present: VecDeque<(u64, Duration)>,
}

/// A queue of tasks, of which the first few are at work. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct TicketQueue {
    at_work: usize,
    waiting: Arc<Mutex<Waiting>>,
}

/// A task's place in the queue, which it keeps while it works.
pub(crate) struct Ticket {
    queue: TicketQueue,
    number: u64,
}

impl TicketQueue {
    pub(crate) fn new(at_work: usize) -> Self {
        TicketQueue { at_work, waiting: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn join(&self) -> Ticket {
        let mut waiting = self.lock();
        let number = waiting.next;
        waiting.next += 1;
        waiting.present.push_back((number, Duration::MAX));
        Ticket { queue: self.clone(), number }
    }
}

impl Ticket {
    /// The number of tasks that have to leave before this task may work.
    fn distance(&self, now: Duration) -> usize {
        let is_ahead = |&&(number, until): &&(u64, Duration)| number < self.number && now < until;
        (self.queue.lock().present.iter().filter(is_ahead).count() + 1).saturating_sub(self.queue.at_work)
    }

    pub(crate) fn has_come(&self, now: Duration) -> bool {
        self.distance(now) == 0
    }

    pub(crate) async fn wait(&self, world: &World) {
        while let distance @ 1.. = self.distance(world.mono()) {
            world.sleep(POLL_PAUSE * u32::try_from(distance).unwrap_or(1)).await;
        }
    }

    /// Lets later tasks pass from this time on, unless the call is repeated. A task that is stuck then holds up nobody.
    pub(crate) fn hold_until(&self, time: Duration) {
        self.queue.lock().present.iter_mut().filter(|it| it.0 == self.number).for_each(|it| it.1 = time);
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.queue.lock().present.retain(|it| it.0 != self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64) -> impl Fn(&Ticket) -> bool {
        move |ticket| ticket.has_come(Duration::from_secs(second))
    }

    #[test]
    fn tickets_come_in_order_and_a_task_that_gives_up_lets_nobody_in() {
        let queue = TicketQueue::new(2);
        let [first, second, third, fourth, fifth] = [(); 5].map(|()| queue.join());
        drop(fourth);
        assert_eq!([&first, &second, &third, &fifth].map(at(0)), [true, true, false, false]);
        drop(second);
        let again = queue.join();
        assert_eq!([&first, &third, &fifth, &again].map(at(0)), [true, true, false, false]);
    }

    #[test]
    fn a_task_whose_time_is_over_is_passed() {
        let queue = TicketQueue::new(1);
        let [stuck, second, third] = [(); 3].map(|()| queue.join());
        stuck.hold_until(Duration::from_secs(5));
        assert_eq!([&second, &third].map(at(4)), [false, false]);
        assert_eq!([&second, &third].map(at(5)), [true, false]);
    }
}
