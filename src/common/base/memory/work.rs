//! Lets the tasks of all shards take turns with large batches.

use super::{Holder, Lease, NO_TICKET, Pool, change};
use crate::limits::DECOMPRESS_MEMORY_MAX;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The memory of one task that reads or decompresses batches for the broker itself, such as a search or a compaction.
///
/// Clients decide how large a batch and its decoder's window are, so the tasks of all shards take turns with large
/// batches, in order of arrival. A task that holds memory never waits for more, so tasks can't block each other. A task
/// must not hold memory while it waits for a client.
#[derive(Debug)]
pub struct WorkMemory {
    lease: Lease,
    /// The task's place in the queue, while it waits.
    ticket: Option<u64>,
}

impl WorkMemory {
    /// A task needs no turn for up to this many bytes. The number of tasks limits that memory.
    pub const UNCOUNTED_BYTES_MAX: usize = DECOMPRESS_MEMORY_MAX;

    #[must_use]
    pub fn new(pool: &Arc<Pool>) -> Self {
        WorkMemory { lease: Lease { pool: pool.clone(), holder: Holder::default(), bytes: 0 }, ticket: None }
    }

    /// Sets the memory that the task needs now. Returns false if the task must try again later. The last task that is
    /// admitted may exceed the pool, because a batch must be readable whatever its size.
    #[must_use]
    pub fn try_resize(&mut self, bytes: usize) -> bool {
        let Lease { pool, holder, bytes: held } = &mut self.lease;
        let bytes = if bytes > Self::UNCOUNTED_BYTES_MAX { bytes } else { 0 };
        if *held > 0 || bytes == 0 {
            pool.rebill(*holder, *held, bytes);
        } else {
            let more = |billed: usize| (billed < pool.floor).then(|| billed + bytes);
            let ticket = *self.ticket.get_or_insert_with(|| pool.tickets.fetch_add(1, Relaxed));
            let is_first = pool.first_ticket.fetch_min(ticket, Relaxed) >= ticket;
            if !is_first || pool.billed.fetch_update(Relaxed, Relaxed, more).is_err() {
                return false;
            }
            change(pool.counter_of(*holder), 0, bytes);
            pool.resize(0, bytes);
        }
        *held = bytes;
        self.leave_queue();
        true
    }

    fn leave_queue(&mut self) {
        if let Some(ticket) = self.ticket.take() {
            _ = self.lease.pool.first_ticket.compare_exchange(ticket, NO_TICKET, Relaxed, Relaxed);
        }
    }

    /// Whether other tasks may be waiting for this one.
    #[must_use]
    pub fn has_turn(&self) -> bool {
        self.lease.bytes > 0
    }

    /// Ends the task's turn.
    pub fn release(&mut self) {
        _ = self.try_resize(0);
    }
}

impl Drop for WorkMemory {
    fn drop(&mut self) {
        self.leave_queue();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_take_turns_with_large_batches_and_one_that_has_its_turn_never_waits() {
        const SMALL: usize = WorkMemory::UNCOUNTED_BYTES_MAX;
        let pool = Pool::new(SMALL);
        let [mut first, mut second] = [(); 2].map(|()| WorkMemory::new(&pool));
        assert!(first.try_resize(10 * SMALL) && first.try_resize(20 * SMALL));
        assert!(second.try_resize(SMALL) && !second.try_resize(SMALL + 1));
        assert_eq!(pool.used(), 20 * SMALL);
        assert!(first.try_resize(SMALL) && second.try_resize(SMALL + 1));
        drop(second);
        assert_eq!((pool.used(), pool.held_by(Holder::default())), (0, 0));
    }

    #[test]
    fn the_task_that_has_waited_longest_gets_the_next_turn_unless_it_has_gone() {
        const LARGE: usize = 2 * WorkMemory::UNCOUNTED_BYTES_MAX;
        let pool = Pool::new(1);
        let [mut first, mut second, mut third] = [(); 3].map(|()| WorkMemory::new(&pool));
        assert!(first.try_resize(LARGE) && !second.try_resize(LARGE) && !third.try_resize(LARGE));
        first.release();
        assert!(!first.try_resize(LARGE) && !third.try_resize(LARGE));
        drop(second);
        assert!(third.try_resize(LARGE));
    }
}
