//! Limits how many tasks of all shards do one kind of background work on a disk.

#![expect(
    clippy::disallowed_types,
    reason = "only a task that begins, ends or awaits a long job takes the lock"
)]

use ringlog_io::World;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// This many tasks work at a time. With two, a large job doesn't hold up all small ones.
pub(crate) const TURNS: usize = 2;

/// Shards can't wake each other here, so a waiting task sleeps this long for each task that waits before it, and for itself.
const POLL_PAUSE: Duration = Duration::from_millis(10);

#[derive(Debug, Default)]
struct Tickets {
    next: u64,
    /// In the order of arrival. The first `TURNS` are at work.
    present: VecDeque<u64>,
}

/// A queue of tasks, first come, first served. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Turns(Arc<Mutex<Tickets>>);

/// A task's place in the queue, which it keeps while it works.
pub(crate) struct Turn {
    queue: Turns,
    ticket: u64,
}

impl Turns {
    fn lock(&self) -> MutexGuard<'_, Tickets> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn join(&self) -> Turn {
        let mut tickets = self.lock();
        let ticket = tickets.next;
        tickets.next += 1;
        tickets.present.push_back(ticket);
        Turn { queue: self.clone(), ticket }
    }
}

impl Turn {
    /// The number of tasks that have to leave before this task may work.
    fn distance(&self) -> usize {
        (self.queue.lock().present.partition_point(|other| *other < self.ticket) + 1).saturating_sub(TURNS)
    }

    pub(crate) fn has_come(&self) -> bool {
        self.distance() == 0
    }

    pub(crate) async fn wait(&self, world: &World) {
        while let distance @ 1.. = self.distance() {
            world.sleep(POLL_PAUSE * u32::try_from(distance).unwrap_or(1)).await;
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.queue.lock().present.retain(|other| *other != self.ticket);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_come_in_order_and_a_task_that_gives_up_lets_nobody_in() {
        let queue = Turns::default();
        let [first, second, third, fourth, fifth] = [(); 5].map(|()| queue.join());
        drop(fourth);
        assert_eq!([&first, &second, &third, &fifth].map(Turn::has_come), [true, true, false, false]);
        drop(second);
        let again = queue.join();
        assert_eq!([&first, &third, &fifth, &again].map(Turn::has_come), [true, true, false, false]);
    }
}
