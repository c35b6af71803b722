//! Plans how readers get small batches from the journal (`docs/internals/design/journal.md`).
//!
//! The batches of many logs lie mixed, so reading log by log would pass over the same blocks again and again. Instead,
//! each place at which a log is being read has a cursor. A read-ahead goes through a stretch of the journal once, in the order
//! of the addresses, and gathers the batches of all cursors. It keeps nothing else, and each cursor keeps its batches
//! until its reader has moved on. So less memory makes the read-aheads shorter, but doesn't repeat them.
//!
//! | module | duty |
//! |---|---|
//! | `cursor` | one place in a log: the batches that were gathered, and the fragments that follow |
//! | `cursors` | the cursors of a shard, their memory, and the choice of the next read-ahead |

mod cursor;
mod cursors;
#[cfg(test)]
mod tests;

pub use cursor::{Listed, Listing};
pub use cursors::{CursorId, Cursors, FetchId, Member, Step, Want};

use crate::journal::Address;
use std::ops::Range;

/// The scheduler's cost of one operation, rounded down to whole KiB.
pub const OPERATION_BYTES: u32 = (crate::scheduler::OPERATION_BYTES & 0xffff_fc00) as u32;

/// Fragments of this size gain little from sharing a read with their neighbours.
pub const LARGE_FRAGMENT_BYTES: u32 = 64 << 10;

/// Merges ranges into reads of up to `bytes_max`, as far as at most `gap` bytes lie between them. Each read comes with the
/// indexes of its ranges.
pub fn merge_reads(
    ranges: &mut dyn Iterator<Item = (usize, Range<Address>)>,
    gap: u32,
    bytes_max: usize,
) -> Vec<(Range<Address>, Vec<usize>)> {
    let mut reads: Vec<(Range<Address>, Vec<usize>)> = Vec::new();
    for (index, range) in ranges {
        let is_near = |(last, _): &&mut (Range<Address>, _)| {
            (last.start..=last.end.plus(gap as usize)).contains(&range.start)
                && range.end <= last.start.plus(bytes_max)
        };
        match reads.last_mut().filter(is_near) {
            Some((last, indexes)) => {
                last.end = last.end.max(range.end);
                indexes.push(index);
            }
            None => reads.push((range, vec![index])),
        }
    }
    reads
}
