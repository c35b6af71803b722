//! The names of a journal's files in the log directory, and the formats of its head and its summaries.

use super::{put_len, put_partition, read_len, read_partition, read_u64};
use bytes::Bytes;
use ringlog_base::{Offset, TopicPartition};
use ringlog_wire::{DecodeError, Reader};
use std::fmt;

const HEAD_MAGIC: &[u8; 8] = b"RINGJHD\x01";
const SUMMARIES_MAGIC: &[u8; 8] = b"RINGJSM\x01";

/// Identifies a file of a journal's chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChainName {
    /// The journal's ID.
    pub journal: u64,
    /// Later files have higher numbers. A number is never used twice.
    pub number: u64,
}

/// The name of a file that belongs to the journal of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JournalName {
    /// `journal-SHARD` has the `JournalHead`. Earlier builds had their whole journal in this file.
    Head(u16),
    /// `journal-SHARD.summaries` has a `LogSummary` of each log that is ahead of its checkpoint.
    Summaries(u16),
    /// `journal-SHARD.ID.NUMBER.data` has entries.
    Data(u16, ChainName),
    /// `journal-SHARD.ID.NUMBER.index` spares a restart the reading of the entries.
    Index(u16, ChainName),
    /// `progress-SHARD` was written by earlier builds.
    Progress(u16),
}

impl JournalName {
    /// Parses a file name. `None` if the file belongs to no journal.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        if let Some(shard) = name.strip_prefix("progress-") {
            return shard.parse().ok().map(JournalName::Progress);
        }
        let fields: Vec<&str> = name.strip_prefix("journal-")?.split('.').collect();
        let shard = fields[0].parse().ok()?;
        let chain = || {
            Some(ChainName {
                journal: u64::from_str_radix(fields[1], 16).ok()?,
                number: fields[2].parse().ok()?,
            })
        };
        let parsed = match fields[1..] {
            [] => JournalName::Head(shard),
            ["summaries"] => JournalName::Summaries(shard),
            [_, _, "data"] => JournalName::Data(shard, chain()?),
            [_, _, "index"] => JournalName::Index(shard, chain()?),
            _ => return None,
        };
        (parsed.to_string() == name).then_some(parsed)
    }

    #[must_use]
    pub fn shard(self) -> u16 {
        use JournalName::{Data, Head, Index, Progress, Summaries};
        let (Head(shard) | Summaries(shard) | Data(shard, _) | Index(shard, _) | Progress(shard)) = self;
        shard
    }
}

impl fmt::Display for JournalName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            JournalName::Head(shard) => write!(f, "journal-{shard}"),
            JournalName::Summaries(shard) => write!(f, "journal-{shard}.summaries"),
            JournalName::Data(shard, it) => {
                write!(f, "journal-{shard}.{:016x}.{:012}.data", it.journal, it.number)
            }
            JournalName::Index(shard, it) => {
                write!(f, "journal-{shard}.{:016x}.{:012}.index", it.journal, it.number)
            }
            JournalName::Progress(shard) => write!(f, "progress-{shard}"),
        }
    }
}

/// Says which entries a restart has to find. The entries alone can't reveal that the oldest or the newest are missing.
/// The head fits in one sector, so its write is never torn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JournalHead {
    /// The journal's ID.
    pub journal: u64,
    /// No log needs the bytes below this address.
    pub oldest: u64,
    /// The entries below this address were durable. The journal may have more.
    pub durable: u64,
    /// Entries that are missing or damaged below this address were reported already.
    pub reported: u64,
    /// The broker's number of shards, which determines the partitions that use the journal.
    pub shards: u16,
    /// Whether the broker has stopped cleanly since it wrote the last entry.
    pub is_closed: bool,
}

impl JournalHead {
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let numbers = [
            self.journal,
            self.oldest,
            self.durable,
            self.reported,
            self.shards.into(),
            self.is_closed.into(),
        ];
        framed(HEAD_MAGIC, numbers.map(u64::to_be_bytes).as_flattened())
    }

    /// Decodes a head. `None` if the bytes are damaged.
    #[must_use]
    pub fn decode(bytes: &Bytes) -> Option<Self> {
        let r = &mut unframed(HEAD_MAGIC, bytes).ok()?;
        let mut number = || read_u64(r).ok();
        Some(JournalHead {
            journal: number()?,
            oldest: number()?,
            durable: number()?,
            reported: number()?,
            shards: u16::try_from(number()?).ok().filter(|shards| *shards > 0)?,
            is_closed: number()? != 0,
        })
    }
}

/// What a log has gained since its checkpoint. One file has the summaries of all logs of a shard, because a checkpoint
/// for each of thousands of logs would take too many writes. A restart can do without the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSummary {
    /// The CRC of the log's checkpoint file; 0 without a file. The summary is void once that file has changed.
    pub checkpoint_crc: u32,
    /// Everything below this offset was durable.
    pub durable: Offset,
    /// A newer checkpoint, encoded. Empty if the log has too few new batches to need one.
    pub checkpoint: Bytes,
}

/// Encodes the summaries of a journal's logs.
#[must_use]
pub fn encode_summaries(journal: u64, summaries: &[(TopicPartition, LogSummary)]) -> Vec<u8> {
    let mut body = journal.to_be_bytes().to_vec();
    for (key, summary) in summaries {
        put_partition(&mut body, *key);
        body.extend_from_slice(&summary.checkpoint_crc.to_be_bytes());
        body.extend_from_slice(&summary.durable.to_be_bytes());
        put_len(&mut body, summary.checkpoint.len());
        body.extend_from_slice(&summary.checkpoint);
    }
    framed(SUMMARIES_MAGIC, &body)
}

/// Decodes the summaries of a journal's logs.
///
/// # Errors
/// The bytes are damaged, or belong to another journal.
pub fn decode_summaries(
    journal: u64,
    bytes: &Bytes,
) -> Result<Vec<(TopicPartition, LogSummary)>, DecodeError> {
    let (r, mut summaries) = (&mut unframed(SUMMARIES_MAGIC, bytes)?, Vec::new());
    if read_u64(r)? != journal {
        return Err(DecodeError::Value);
    }
    while r.remaining() > 0 {
        let (key, checkpoint_crc, durable, len) = (read_partition(r)?, r.u32()?, r.i64()?, read_len(r)?);
        summaries.push((key, LogSummary { checkpoint_crc, durable, checkpoint: r.take(len)? }));
    }
    Ok(summaries)
}

/// Puts a magic number, the body's length and its CRC-32C before a body.
fn framed(magic: &[u8; 8], body: &[u8]) -> Vec<u8> {
    let mut bytes = magic.to_vec();
    put_len(&mut bytes, body.len());
    bytes.extend_from_slice(&crc32c::crc32c(body).to_be_bytes());
    bytes.extend_from_slice(body);
    bytes
}

/// The body of a frame as `framed` makes it.
pub(super) fn unframed(magic: &[u8; 8], bytes: &Bytes) -> Result<Reader, DecodeError> {
    let r = &mut Reader::new(bytes.clone());
    let (found, len, crc) = (r.take(magic.len())?, read_len(r)?, r.u32()?);
    let body = r.take(len)?;
    if found == magic[..] && crc32c::crc32c(&body) == crc {
        Ok(Reader::new(body))
    } else {
        Err(DecodeError::Value)
    }
}
