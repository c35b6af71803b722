//! Protects commits from readers.

use ringlog_base::{Permit, Semaphore};
use std::cell::Cell;
use std::rc::Rc;

/// Limits the bytes that the readers of a shard are reading from the disk at a time, so that a commit doesn't wait
/// behind a long queue of reads.
#[derive(Debug)]
pub(crate) struct ReadGate {
    reading: Rc<Semaphore>,
    read_bytes: Cell<u64>,
}

impl Default for ReadGate {
    fn default() -> Self {
        ReadGate { reading: Rc::new(Semaphore::new(usize::MAX)), read_bytes: Cell::new(0) }
    }
}

impl ReadGate {
    pub(crate) async fn admit(&self, bytes: usize) -> Permit {
        let permit = self.reading.acquire(bytes).await;
        self.read_bytes.update(|sum| sum + bytes as u64);
        permit
    }

    pub(crate) fn bytes_max(&self) -> usize {
        self.reading.capacity()
    }

    /// `None` lifts the limit.
    pub(crate) fn set_bytes_max(&self, bytes: Option<usize>) {
        self.reading.set_capacity(bytes.unwrap_or(usize::MAX));
    }

    /// The bytes of the reads that have passed since the last call.
    pub(crate) fn take_read_bytes(&self) -> u64 {
        self.read_bytes.take()
    }
}
