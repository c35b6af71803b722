//! The progress file of a journal. The journal alone can't reveal that it is missing, is an old copy, or has lost its
//! newest entries. The progress file identifies an entry that was durable, so recovery must find that entry or a newer
//! entry.

use super::JournalMark;

const MAGIC: &[u8; 8] = b"RINGPRG\x01";
/// Size of the body: the magic number and five fields. A CRC follows the body. Both fit in one sector, so a write is
/// never torn.
const BODY_BYTES: usize = 48;

/// The name of the progress file of a shard's journal.
#[must_use]
pub fn progress_name(shard: u16) -> String {
    format!("progress-{shard}")
}

/// The shard whose progress file has this name.
#[must_use]
pub fn progress_shard(name: &str) -> Option<u16> {
    name.strip_prefix("progress-")?.parse().ok()
}

/// A lower bound on how far the journal was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// An entry that was durable.
    pub durable: JournalMark,
    /// The size of the journal's file.
    pub size: u64,
    /// The broker's number of shards, which determines the partitions that use the journal.
    pub shards: u16,
    /// Whether the entry `durable` closed the journal, in which case no entry has to be replayed.
    pub is_closed: bool,
}

impl Progress {
    /// Whether a journal whose newest entry is `newest` lacks the entry that was durable.
    #[must_use]
    pub fn is_ahead_of(&self, newest: Option<JournalMark>) -> bool {
        match newest {
            Some(newest) if newest.journal == self.durable.journal => newest < self.durable,
            // After a clean shutdown, an earlier build may have created another journal without updating the progress
            // file.
            Some(_) => !self.is_closed,
            None => true,
        }
    }

    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let Progress { durable, size, shards, is_closed } = *self;
        let numbers = [durable.journal, durable.sequence, size, shards.into(), is_closed.into()];
        let mut bytes = MAGIC.to_vec();
        bytes.extend(numbers.into_iter().flat_map(u64::to_be_bytes));
        bytes.extend(crc32c::crc32c(&bytes).to_be_bytes());
        bytes
    }

    /// Decodes a progress file. `None` if the bytes are damaged.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (body, rest) = bytes.split_at_checked(BODY_BYTES)?;
        if !body.starts_with(MAGIC) || !rest.starts_with(&crc32c::crc32c(body).to_be_bytes()) {
            return None;
        }
        let number = |index: usize| u64::from_be_bytes(body.as_chunks().0[index]);
        Some(Progress {
            durable: JournalMark { journal: number(1), sequence: number(2) },
            size: number(3),
            shards: u16::try_from(number(4)).ok().filter(|shards| *shards > 0)?,
            is_closed: number(5) != 0,
        })
    }
}
