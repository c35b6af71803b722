//! Limits the memory of consumers' reads from the disk.
//!
//! A fetch reserves memory for the bytes that it asks for. A read from the disk takes more: it reads whole windows of
//! the file, and the first batch is returned whatever its size (KIP-74). Of a large first batch only the size is read,
//! and the fetch comes again when it has reserved the memory.

use ringlog_base::limits::READ_BYTES_MAX;
use ringlog_base::memory::Pool;
use ringlog_base::notify::OneShot;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::sync::Arc;

/// The memory that a shard's reads in progress may take beyond the reservations of their fetches.
const UNRESERVED_BYTES_MAX: usize = 32 << 20;

/// The largest first batch that is read without a reservation.
pub(super) const UNRESERVED_BATCH_BYTES_MAX: usize = 4 << 20;

/// This many fetches may always read at the same time, so that the disk isn't left idle.
const FETCHES_AT_ONCE_MIN: usize = 4;

/// Maximum number of fetches that wait for their turn. A further fetch gets only cached records.
const WAITING_MAX: usize = 1024;

/// The fetches that read from the disk, and those that wait for their turn.
pub(super) struct DiskReads {
    /// Counts the memory of the reads, but doesn't limit it.
    pool: Arc<Pool>,
    used_bytes: Cell<usize>,
    waiting: RefCell<VecDeque<(usize, OneShot<()>)>>,
}

/// The memory that a fetch may take beyond its reservation, if it reads several partitions at once and its first batch
/// has up to `batch_bytes`.
pub(super) fn unreserved_bytes(partitions_at_once: usize, batch_bytes: usize) -> usize {
    let windows = 2 * partitions_at_once * READ_BYTES_MAX;
    (windows + batch_bytes.min(UNRESERVED_BATCH_BYTES_MAX)).min(UNRESERVED_BYTES_MAX / FETCHES_AT_ONCE_MIN)
}

impl DiskReads {
    pub(super) fn new(pool: Arc<Pool>) -> Self {
        DiskReads { pool, used_bytes: Cell::new(0), waiting: RefCell::default() }
    }

    /// Waits until earlier fetches leave room for `bytes`. Returns false at once if too many fetches wait. Otherwise the
    /// caller must call `end`.
    pub(super) async fn begin(&self, bytes: usize) -> bool {
        if self.waiting.borrow().len() >= WAITING_MAX {
            return false;
        }
        let turn = OneShot::default();
        self.waiting.borrow_mut().push_back((bytes, turn.clone()));
        self.admit_waiting();
        turn.receive().await;
        true
    }

    pub(super) fn end(&self, bytes: usize) {
        self.used_bytes.set(self.used_bytes.get() - bytes);
        self.pool.resize(bytes, 0);
        self.admit_waiting();
    }

    fn admit_waiting(&self) {
        let fits = |(bytes, _): &mut (usize, _)| self.used_bytes.get() + *bytes <= UNRESERVED_BYTES_MAX;
        while let Some((bytes, turn)) = self.waiting.borrow_mut().pop_front_if(fits) {
            self.used_bytes.set(self.used_bytes.get() + bytes);
            self.pool.resize(0, bytes);
            turn.send(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::{block_on, poll_once};

    #[test]
    fn fetches_read_in_order_as_memory_is_freed() {
        let (reads, bytes) = (DiskReads::new(Pool::unlimited()), unreserved_bytes(64, usize::MAX));
        let mut fetches: Vec<_> =
            (0..=FETCHES_AT_ONCE_MIN + WAITING_MAX).map(|_| Box::pin(reads.begin(bytes))).collect();
        let mut poll = |nth: usize| block_on(poll_once(&mut fetches[nth]));
        assert!((0..FETCHES_AT_ONCE_MIN).all(|nth| poll(nth) == Some(true)));
        assert!((0..WAITING_MAX).all(|nth| poll(FETCHES_AT_ONCE_MIN + nth).is_none()));
        assert_eq!(poll(FETCHES_AT_ONCE_MIN + WAITING_MAX), Some(false));
        reads.end(bytes);
        assert_eq!((poll(FETCHES_AT_ONCE_MIN + 1), poll(FETCHES_AT_ONCE_MIN)), (None, Some(true)));
    }
}
