//! The names of the journal's files in the log directory, and the formats of the manifest and the heads.
//!
//! Each file is named by another file, so that a restart notices when it is gone: the manifest names the heads, the heads
//! and the manifest name the newest files of each chain, and the checkpoints of the logs name the older files.

use super::{Address, ChainId, FileId};
use crate::codec::{framed, put_field, put_varint, read_fields, read_u64, read_varint, unframed};
use bytes::Bytes;
use ringlog_wire::{DecodeError, Reader};
use std::fmt;

const HEAD_MAGIC: &[u8; 8] = b"RINGJHD\x02";
const MANIFEST_MAGIC: &[u8; 8] = b"RINGMAN\x01";

/// The file with the `Manifest`, and its copy.
pub const MANIFEST_FILE_NAMES: [&str; 2] = ["manifest", "manifest.copy"];

/// The name of a file that belongs to the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JournalName {
    /// `journal-SHARD` has the `JournalHead` in its first block, and the shard's `Erasures` in the second.
    Head(u16),
    /// `journal-SHARD.RUN-STREAM.NUMBER.data` has entries.
    Data(FileId),
    /// `journal-SHARD.RUN-STREAM.NUMBER.index` spares a restart the reading of the entries.
    Index(FileId),
}

impl JournalName {
    /// Parses a file name. `None` if the file doesn't belong to the journal.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let fields: Vec<&str> = name.strip_prefix("journal-")?.split('.').collect();
        let shard = fields[0].parse().ok()?;
        let file = || {
            let (run, stream) = fields[1].split_once('-')?;
            Some(
                ChainId { run: run.parse().ok()?, shard, stream: stream.parse().ok()? }
                    .file(fields[2].parse().ok()?),
            )
        };
        let parsed = match fields[1..] {
            [] => JournalName::Head(shard),
            [_, _, "data"] => JournalName::Data(file()?),
            [_, _, "index"] => JournalName::Index(file()?),
            _ => return None,
        };
        (parsed.to_string() == name).then_some(parsed)
    }
}

impl fmt::Display for JournalName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (FileId { chain: ChainId { run, shard, stream }, number }, kind) = match *self {
            JournalName::Head(shard) => return write!(f, "journal-{shard}"),
            JournalName::Data(file) => (file, "data"),
            JournalName::Index(file) => (file, "index"),
        };
        write!(f, "journal-{shard}.{run:06}-{stream}.{number:010}.{kind}")
    }
}

/// Says which entries of a chain a restart has to find. The entries alone can't reveal that the oldest or the newest
/// are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChainHead {
    /// The checkpoints of the logs cover all entries below this address, so a restart begins here.
    pub oldest: Address,
    /// The entries below this address were durable. A chain of the newest run may have more.
    pub durable: Address,
    /// The number of shards in the chain's run, which determines the partitions that used the chain; 0 if unknown.
    pub shards: u16,
    /// Identifies the damage that an earlier start has found in the chain, and has reported (`Survey::fingerprint`).
    pub reported: u32,
}

impl ChainHead {
    /// These bits of `reported` say that files of the chain were missing.
    pub const LACKS_FILES: u32 = 0xffff_0000;

    /// This value of `reported` says that the head and all files of the chain's shard were missing, so that not even the
    /// chain's start is known.
    pub const LACKS_HEAD: u32 = u32::MAX;

    /// Whether the chain's end is still unknown, because a file that returns may have entries after `durable`.
    #[must_use]
    pub fn lacks_files(&self) -> bool {
        self.reported >= Self::LACKS_FILES
    }

    /// Whether the chain may have entries that no checkpoint covers.
    #[must_use]
    pub fn needs_replay(&self) -> bool {
        self.oldest < self.durable || self.lacks_files()
    }

    /// The head of a chain without entries.
    #[must_use]
    pub fn empty(chain: ChainId, shards: u16) -> Self {
        ChainHead { oldest: chain.start(), durable: chain.start(), shards, reported: 0 }
    }

    #[must_use]
    pub fn chain(&self) -> ChainId {
        self.oldest.chain()
    }

    fn encode(&self, bytes: &mut Vec<u8>) {
        self.chain().encode(bytes);
        self.oldest.encode_in_chain(bytes);
        self.durable.encode_in_chain(bytes);
        put_varint(bytes, self.shards.into());
        put_varint(bytes, self.reported.into());
    }

    fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let chain = ChainId::decode(r)?;
        let (oldest, durable) = (Address::decode_in_chain(r, chain)?, Address::decode_in_chain(r, chain)?);
        Ok(ChainHead { oldest, durable, shards: read_varint(r)?, reported: read_varint(r)? })
    }
}

const TAG_RUN: u32 = 0;
const TAG_CHAIN: u32 = 1;

/// The chains that one shard writes in the current run. The head fits in one sector, so its write is never torn.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JournalHead {
    /// The journal's ID.
    pub journal: u64,
    pub run: u32,
    /// Whether the broker has stopped cleanly since it wrote the last entry.
    pub is_closed: bool,
    pub chains: Vec<ChainHead>,
}

impl JournalHead {
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        put_field(&mut body, TAG_RUN, |bytes| {
            bytes.extend_from_slice(&self.journal.to_be_bytes());
            put_varint(bytes, self.run.into());
            bytes.push(self.is_closed.into());
        });
        self.chains.iter().for_each(|chain| put_field(&mut body, TAG_CHAIN, |bytes| chain.encode(bytes)));
        framed(HEAD_MAGIC, &body)
    }

    /// Decodes a head. `None` if the bytes are damaged.
    #[must_use]
    pub fn decode(bytes: &Bytes) -> Option<Self> {
        let mut head = JournalHead::default();
        let read = read_fields(&mut unframed(HEAD_MAGIC, bytes).ok()?, |tag, r| {
            match tag {
                TAG_RUN => {
                    (head.journal, head.run, head.is_closed) = (read_u64(r)?, read_varint(r)?, r.bool()?)
                }
                TAG_CHAIN => head.chains.push(ChainHead::decode(r)?),
                _ => {}
            }
            Ok(())
        });
        read.ok().map(|()| head)
    }
}

/// Says which heads the directory must have, and what a restart needs of earlier runs. A run writes no entry before
/// the manifest names it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    /// The journal's ID.
    pub journal: u64,
    /// The newest run, and its number of shards. Each of them has a head.
    pub run: u32,
    pub shards: u16,
    /// The chains of earlier runs that have entries which no checkpoint may cover yet. They end at `durable`.
    pub chains: Vec<ChainHead>,
}

impl Manifest {
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        put_field(&mut body, TAG_RUN, |bytes| {
            bytes.extend_from_slice(&self.journal.to_be_bytes());
            put_varint(bytes, self.run.into());
            put_varint(bytes, self.shards.into());
        });
        self.chains.iter().for_each(|chain| put_field(&mut body, TAG_CHAIN, |bytes| chain.encode(bytes)));
        framed(MANIFEST_MAGIC, &body)
    }

    /// Decodes a manifest. `None` if the bytes are damaged.
    #[must_use]
    pub fn decode(bytes: &Bytes) -> Option<Self> {
        let mut it = Manifest::default();
        let read = read_fields(&mut unframed(MANIFEST_MAGIC, bytes).ok()?, |tag, r| {
            match tag {
                TAG_RUN => (it.journal, it.run, it.shards) = (read_u64(r)?, read_varint(r)?, read_varint(r)?),
                TAG_CHAIN => it.chains.push(ChainHead::decode(r)?),
                _ => {}
            }
            Ok(())
        });
        read.ok().map(|()| it)
    }

    /// The newest of some copies. Within a run, the manifest only ever loses its chains.
    pub fn newest(copies: impl IntoIterator<Item = Manifest>) -> Option<Manifest> {
        copies.into_iter().max_by_key(|it| (it.run, it.chains.is_empty()))
    }
}
