//! Limits the memory of consumers' reads from the disk.
//!
//! A fetch reserves memory for the bytes that it asks for. A read from the disk takes more: it reads whole windows of
//! the file, and the first batch is returned whatever its size (KIP-74). Of a large first batch only the size is read,
//! and the fetch comes again when it has reserved the memory.

use ringlog_base::limits::READ_BYTES_MAX;
use ringlog_base::memory::Pool;
use ringlog_base::{Permit, Semaphore};
use std::rc::Rc;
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
    memory: Rc<Semaphore>,
}

/// A fetch's turn to read, which ends when this value is dropped.
pub(super) struct ReadTurn<'a> {
    pool: &'a Pool,
    bytes: usize,
    _permit: Permit,
}

/// The memory that a fetch may take beyond its reservation, if it reads several partitions at once and its first batch
/// has up to `batch_bytes`.
pub(super) fn unreserved_bytes(partitions_at_once: usize, batch_bytes: usize) -> usize {
    let windows = 2 * partitions_at_once * READ_BYTES_MAX;
    (windows + batch_bytes.min(UNRESERVED_BATCH_BYTES_MAX)).min(UNRESERVED_BYTES_MAX / FETCHES_AT_ONCE_MIN)
}

impl DiskReads {
    pub(super) fn new(pool: Arc<Pool>) -> Self {
        DiskReads { pool, memory: Rc::new(Semaphore::new(UNRESERVED_BYTES_MAX)) }
    }

    /// Waits until earlier fetches leave room for `bytes`. Returns `None` at once if too many fetches wait.
    pub(super) async fn begin(&self, bytes: usize) -> Option<ReadTurn<'_>> {
        if self.memory.waiting() >= WAITING_MAX {
            return None;
        }
        let permit = self.memory.acquire(bytes).await;
        self.pool.resize(0, bytes);
        Some(ReadTurn { pool: &self.pool, bytes, _permit: permit })
    }
}

impl Drop for ReadTurn<'_> {
    fn drop(&mut self) {
        self.pool.resize(self.bytes, 0);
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
        let mut turns: Vec<_> = (0..FETCHES_AT_ONCE_MIN).map(|nth| poll(nth).flatten().unwrap()).collect();
        let mut poll = |nth| poll(nth).map(|turn| turn.is_some());
        assert!((0..WAITING_MAX).all(|nth| poll(FETCHES_AT_ONCE_MIN + nth).is_none()));
        assert_eq!(poll(FETCHES_AT_ONCE_MIN + WAITING_MAX), Some(false));
        turns.pop();
        assert_eq!((poll(FETCHES_AT_ONCE_MIN + 1), poll(FETCHES_AT_ONCE_MIN)), (None, Some(true)));
        assert_eq!(reads.pool.used(), turns.len() * bytes);
    }
}
