//! The journal of a shard (`docs/adr/0042-journal-chain.md`). Every batch becomes durable in the journal, and is sorted
//! into its segment file later.
//!
//! The journal is a sequence of entries in a chain of files. Each byte has an address, which only grows and doesn't
//! depend on the file. An entry is a whole number of blocks, and begins where the previous entry ends.
//!
//! | module | duty |
//! |---|---|
//! | `entry` | the format of an entry, and of a file's index |
//! | `files` | the names of the files, and the formats of the two small files |
//! | `placement` | where the bytes of a segment are: in its file, or in the journal |
//! | `survey` | what a restart finds in the entries |
//! | `ring` | reads the journal of earlier builds |

mod entry;
mod files;
mod placement;
pub mod ring;
mod survey;
#[cfg(test)]
mod tests;

pub use entry::{
    Directory, ENTRY_BYTES_MAX, ENTRY_HEADER_BYTES, EntryHeader, FoundEntry, Part, Piece, decode_index,
};
pub use files::{ChainName, JournalHead, JournalName, LogSummary, decode_summaries, encode_summaries};
pub use placement::{Extent, JournaledLog, JournaledSegment, Placement};
pub use survey::{FileSpan, LostEntries, Survey};

use ringlog_base::{Offset, PartitionIndex, TopicId, TopicPartition};
use ringlog_wire::{DecodeError, Reader};

const PARTITION_BYTES: usize = 20;

/// A place in a journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalMark {
    /// The journal's ID: a random number that is chosen when the journal is created. Clients don't know the ID, so they
    /// can't produce records that recovery would mistake for an entry.
    pub journal: u64,
    pub address: u64,
}

/// A truncation of a log whose removed batches may still be in the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The cut applies to the journal's bytes below this address.
    pub address: u64,
    /// The log ended in the segment with this base offset, at this file position.
    pub base: Offset,
    pub position: u64,
}

fn put_partition(bytes: &mut Vec<u8>, key: TopicPartition) {
    bytes.extend_from_slice(&key.topic.0);
    bytes.extend_from_slice(&key.partition.0.to_be_bytes());
}

fn read_partition(r: &mut Reader) -> Result<TopicPartition, DecodeError> {
    Ok(TopicPartition { topic: TopicId(r.uuid()?), partition: PartitionIndex(r.i32()?) })
}

fn put_len(bytes: &mut Vec<u8>, len: usize) {
    bytes.extend_from_slice(&u32::try_from(len).expect("lengths in a journal are small").to_be_bytes());
}

fn read_len(r: &mut Reader) -> Result<usize, DecodeError> {
    usize::try_from(r.u32()?).map_err(|_| DecodeError::Length)
}

fn read_u64(r: &mut Reader) -> Result<u64, DecodeError> {
    r.i64().map(i64::cast_unsigned)
}
