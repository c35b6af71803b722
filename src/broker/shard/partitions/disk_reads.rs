//! Limits the memory of consumers' reads from the disk.
//!
//! A fetch reserves memory for the bytes that it asks for. A read from the disk takes more: it reads whole windows of
//! the file, and the first batch is returned whatever its size (KIP-74). Of a large first batch only the size is read,
//! and the fetch comes again when it has reserved the memory.
//!
//! Each log directory has a limit of its own, so that a slow disk keeps no memory from the others. If one of several disks ends
//! no read for a while, its fetches go on without it, and return what they have reserved.

use ringlog_base::limits::READ_BYTES_MAX;
use ringlog_base::memory::Pool;
use ringlog_base::{Permit, Semaphore};
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The memory that a shard's reads in progress may take beyond the reservations of their fetches.
const UNRESERVED_BYTES_MAX: usize = 32 << 20;

/// The largest first batch that is read without a reservation.
pub(super) const UNRESERVED_BATCH_BYTES_MAX: usize = 4 << 20;

/// This many fetches may always read at the same time, so that the disks aren't left idle.
const FETCHES_AT_ONCE_MIN: usize = 4;

/// Maximum number of fetches that wait for their turn. A further fetch gets only cached records.
const WAITING_MAX: usize = 1024;

/// The shortest time without an ended read after which a disk's reads count as stalled.
const PATIENCE_MIN: Duration = Duration::from_millis(500);

/// Tells a disk that ends no reads from one that is slow.
pub(super) struct ReadProgress {
    reading: Cell<usize>,
    /// When a read last ended, or the disk last was idle.
    heard_at: Cell<Duration>,
    /// It grows with the time that reads take, or the fetches of a very slow disk would never get a result.
    patience: Cell<Duration>,
}

impl ReadProgress {
    pub(super) fn new() -> Self {
        ReadProgress { reading: Cell::new(0), heard_at: Cell::default(), patience: Cell::new(PATIENCE_MIN) }
    }

    /// Returns the argument for `end`.
    pub(super) fn begin(&self, now: Duration) -> (Duration, Duration) {
        if self.reading.replace(self.reading.get() + 1) == 0 {
            self.heard_at.set(now);
        }
        (now, self.patience.get())
    }

    pub(super) fn end(&self, (began, patience): (Duration, Duration), now: Duration) {
        self.reading.update(|count| count - 1);
        self.heard_at.set(now);
        self.patience.update(|it| (2 * patience.min(now - began)).max(it * 3 / 4).max(PATIENCE_MIN));
    }

    /// The time that has to pass without an ended read until the reads count as stalled.
    pub(super) fn time_left(&self, now: Duration) -> Duration {
        let silence = if self.reading.get() == 0 { Duration::ZERO } else { now - self.heard_at.get() };
        self.patience.get().saturating_sub(silence)
    }
}

/// The fetches that read from one disk, and those that wait for their turn.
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
    /// For one of `dirs` directories.
    pub(super) fn new(pool: Arc<Pool>, dirs: usize) -> Self {
        DiskReads {
            pool,
            memory: Rc::new(Semaphore::new(UNRESERVED_BYTES_MAX / dirs.min(FETCHES_AT_ONCE_MIN))),
        }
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
    fn a_disk_that_is_only_slow_soon_gets_the_time_that_it_needs() {
        let (progress, slow, mut now) = (ReadProgress::new(), 3 * PATIENCE_MIN, Duration::ZERO);
        let mut stalls = |time: Duration| {
            let read = progress.begin(now);
            now += time;
            let is_stalled = progress.time_left(now).is_zero();
            progress.end(read, now);
            is_stalled
        };
        assert_eq!([slow; 4].map(&mut stalls), [true, true, false, false]);
        assert_eq!([Duration::ZERO; 8].map(&mut stalls), [false; 8]);
        assert_eq!(
            [Duration::from_secs(600), slow].map(&mut stalls),
            [true; 2],
            "a long hang doesn't hide the next"
        );
    }

    #[test]
    fn fetches_read_in_order_as_memory_is_freed() {
        let (reads, bytes) = (DiskReads::new(Pool::unlimited(), 1), unreserved_bytes(64, usize::MAX));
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
