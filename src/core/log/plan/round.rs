//! The unit of sorting.

use crate::journal::Address;
use std::ops::Range;

/// A round costs about this many operations for each log: the read of its last block, a write and a flush.
pub const OPERATIONS_PER_LOG: u64 = 4;

/// How much of the disk a round may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pace {
    /// Only what commits and readers leave.
    Spare,
    /// The same, but a little at any load.
    Steady,
    /// A share of the disk's time, at any load.
    Needed,
    /// All that it can get, because the disk is about to be full.
    Urgent,
}

/// Where a round gets its bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The entries are in the cache.
    Cache,
    /// The whole stretch is read first.
    Pass,
    /// Each log reads its own fragments.
    Fragments,
}

/// A stretch of one chain whose live bytes are sorted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Round {
    pub addresses: Range<Address>,
    pub pace: Pace,
    pub source: Source,
    /// Each log gets a checkpoint when it is sorted. Otherwise one checkpoint serves many rounds (`SpacePlan::free_pause`).
    pub frees_at_once: bool,
}
