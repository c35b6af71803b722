//! Tells the producers of a shard when to wait, so that unwritten batches stay within their memory.

use crate::journal::Backlog;
use ringlog_base::notify::Notify;
use std::rc::Rc;

/// With several directories, a shard's backlogs may together exceed their limits by half, and at least by this much.
const OVERDRAFT_BYTES_MIN: usize = 32 << 20;

/// Whether a shard may take in further records at all. Clones share the same state.
///
/// With one directory this is `LogWriter::room`. With several, each writer waits for the room of its own disk, but learns of a
/// full backlog only by adding to it. All writers wait only if very many do that at once.
#[derive(Clone)]
pub struct Backpressure {
    /// One for each directory.
    pub(super) backlog: Rc<[Rc<Backlog>]>,
    pub(super) backlog_bytes_max: usize,
    pub(super) written: Rc<Notify>,
}

impl Backpressure {
    #[must_use]
    pub fn has_room(&self) -> bool {
        let (all, max) = (&*self.backlog, self.backlog_bytes_max);
        if let [only] = all {
            return only.room(max) > 0;
        }
        let overdraft: usize =
            all.iter().filter(|it| !it.is_stuck()).map(|it| it.bytes().saturating_sub(max)).sum();
        overdraft < (all.len() * max / 2).max(OVERDRAFT_BYTES_MIN)
    }

    pub async fn wait(&self) {
        self.written.until(|| self.has_room()).await;
    }

    /// See `LogWriter::room`.
    #[must_use]
    pub fn room_in(&self, dir: usize) -> usize {
        self.backlog[dir].room(self.backlog_bytes_max)
    }

    #[must_use]
    pub fn has_room_everywhere(&self) -> bool {
        (0..self.backlog.len()).all(|dir| self.room_in(dir) > 0)
    }

    pub async fn wait_in(&self, dir: usize) {
        self.written.until(|| self.room_in(dir) > 0).await;
    }
}
