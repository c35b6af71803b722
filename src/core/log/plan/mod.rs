//! Decides what a shard writes, copies, frees and erases next (`docs/internals/design/journal.md`). The storage engine
//! describes its state about once a second, and performs the answers.
//!
//! | module | question |
//! |---|---|
//! | `streams` | Which stream of the journal gets the batches of a topic? |
//! | `checkpoints` | Which logs need a checkpoint, so that a restart reads little and the memory stays bounded? |
//! | `usage` | How much of each file do the logs still need? |
//! | `quiet` | What do the logs that don't change add to these answers? |
//! | `space` | Which files are freed, and which bytes are sorted for that? |
//! | `copies` | Which bytes are sorted for their readers? |
//! | `erasures` | By when must a file be gone, because it has deleted records? |
//! | `model` | Do these answers keep their promises for weeks? |

mod checkpoints;
mod copies;
mod erasures;
#[cfg(test)]
mod model;
mod quiet;
mod round;
mod space;
mod streams;
#[cfg(test)]
mod tests;
mod usage;

pub use checkpoints::CheckpointPlanner;
pub use copies::{Budget, CachedStream, CopyPlan, CopyPlanner, CopyRoom, Demand, Ruler, Scattered};
pub use erasures::Erasures;
pub use quiet::{Counted, LogSizes, LogSummary, Queue, QuietLogs};
pub use round::{OPERATIONS_PER_LOG, Pace, Round, Source};
pub use space::{CHECKPOINT_OPERATIONS, Room, Situation, Space, SpacePlan, SpacePlanner};
pub use streams::{StreamPlanner, TopicLogs};
pub use usage::{Density, FileState, FileUse, JournalFile, Others, survey};

use crate::journal::ENTRY_BYTES_MAX;
use crate::layout::Layout;
use crate::scheduler::Traffic;
use crate::segment::block_floor;
use std::time::Duration;

/// A file that may have deleted records takes entries for at most this long on a lightly used disk. A file that waits
/// to be used again keeps its old records for as long.
pub const FILE_AGE_MAX: Duration = Duration::from_secs(30);

/// The journal gets no new file unless this much stays free beside it, for checkpoints and sorting.
pub const ROOM_BYTES_MIN: u64 = 4 << 20;

/// A disk of this size is nearly full with less free space. A stalled replica would soon stall again there.
#[must_use]
pub fn ample_bytes(disk_bytes: u64) -> u64 {
    (disk_bytes / 20).clamp(8 << 20, 4 << 30)
}

/// The limits of one shard, which follow from the settings and from the size of the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The size of the smallest file of the journal. The other thresholds of the planners are multiples of it.
    pub file_bytes: u64,
    /// `journal.bytes`: the most dead bytes that are tolerated, as far as sorting can free them.
    pub dead_bytes: u64,
    /// The most fragments that a restart has to replay. Their index entries are in memory until then.
    pub replay_fragments: u64,
    /// The part of the cache for bytes of the journal that were read beside the wanted ones.
    pub read_around_bytes: usize,
}

impl Limits {
    const FILE_BYTES: std::ops::RangeInclusive<u64> = 16 << 10..=32 << 20;
    const FILE_BYTES_MAX: u64 = 256 << 20;
    /// A restart reads about 150 bytes of the journal's indexes for each.
    const REPLAY_FRAGMENTS_MAX: usize = 512 << 10;

    /// `cache_bytes` and `disk_bytes` are this shard's shares.
    #[must_use]
    pub fn new(journal_bytes: u64, cache_bytes: usize, disk_bytes: u64) -> Self {
        let file_bytes = (journal_bytes / 4).min((disk_bytes / 64).max(ENTRY_BYTES_MAX as u64));
        Limits {
            file_bytes: block_floor(file_bytes).clamp(*Self::FILE_BYTES.start(), *Self::FILE_BYTES.end()),
            dead_bytes: journal_bytes,
            replay_fragments: ((Self::index_bytes(cache_bytes) / Layout::ENTRY_BYTES) as u64).max(64),
            read_around_bytes: Self::read_around_bytes(cache_bytes),
        }
    }

    /// The part of a shard's share of the cache that data from the journal's files may take.
    #[must_use]
    pub fn read_around_bytes(cache_bytes: usize) -> usize {
        (cache_bytes / 2).min(256 << 20)
    }

    /// The part of a shard's share of the cache that the index entries of uncovered fragments may take.
    #[must_use]
    pub fn index_bytes(cache_bytes: usize) -> usize {
        (cache_bytes / 4).min(Self::REPLAY_FRAGMENTS_MAX * Layout::ENTRY_BYTES)
    }

    /// The free space that the next files of some streams and a round of sorting need.
    #[must_use]
    pub fn reserved_bytes(&self, streams: u64) -> u64 {
        ROOM_BYTES_MIN + (streams + 1) * self.file_bytes
    }

    /// The size of the largest entry.
    #[must_use]
    pub fn entry_bytes(&self) -> usize {
        usize::try_from(self.file_bytes).map_or(ENTRY_BYTES_MAX, |bytes| bytes.min(ENTRY_BYTES_MAX))
    }

    /// The size of a new file for a journal that has this many bytes of records. A large journal gets large files, so
    /// that their number stays small.
    #[must_use]
    pub fn new_file_bytes(&self, live_bytes: u64) -> u64 {
        let most = Self::FILE_BYTES_MAX.min(self.dead_bytes / 4);
        block_floor((live_bytes / 64).min(most)).max(self.file_bytes)
    }

    /// A checkpoint takes up to this many index entries of a segment itself, instead of writing a page.
    #[must_use]
    pub fn inline_entries(&self) -> usize {
        usize::try_from(self.replay_fragments / 1024).unwrap_or(usize::MAX).clamp(2, 32)
    }

    /// The length of the longest stretch that a round reads in one pass.
    #[must_use]
    pub fn pass_bytes(&self) -> u64 {
        (self.read_around_bytes / 2).max(self.entry_bytes()) as u64
    }

    /// The dead bytes that are tolerated beside this many bytes of records, if this many logs share a file. Freeing a file
    /// takes a write and a checkpoint for each of its logs, which cost as much as a MiB.
    #[must_use]
    pub fn allowance(&self, record_bytes: u64, logs: u64) -> u64 {
        (4 * self.file_bytes).max(logs * self.file_bytes / 32) + record_bytes / 5
    }
}
