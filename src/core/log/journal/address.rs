//! Chains, files, and the addresses of their bytes. An address names its file, so any shard can read it.

use crate::codec::{put_varint, read_varint};
use ringlog_wire::{DecodeError, Reader};

/// The number of streams of a shard. Stream 0 takes every log that has no other stream.
pub const STREAMS: usize = 4;

/// The files that one stream of one shard has written in one run of the broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChainId {
    /// Counts the starts of brokers in this directory.
    pub run: u32,
    pub shard: u16,
    pub stream: u8,
}

/// A file of the journal. The files of a chain have consecutive numbers from 0 on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileId {
    pub chain: ChainId,
    pub number: u32,
}

/// A byte of the journal. Within a chain, later entries have higher addresses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    pub file: FileId,
    pub position: u32,
}

impl ChainId {
    #[must_use]
    pub const fn file(self, number: u32) -> FileId {
        FileId { chain: self, number }
    }

    /// The address of the chain's first entry.
    #[must_use]
    pub const fn start(self) -> Address {
        self.file(0).at(0)
    }

    pub(crate) fn encode(self, bytes: &mut Vec<u8>) {
        [self.run, self.shard.into(), self.stream.into()]
            .into_iter()
            .for_each(|it| put_varint(bytes, it.into()));
    }

    pub(crate) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        Ok(ChainId { run: read_varint(r)?, shard: read_varint(r)?, stream: read_varint(r)? })
    }
}

impl FileId {
    #[must_use]
    pub const fn at(self, position: u32) -> Address {
        Address { file: self, position }
    }

    /// An address after all bytes of the file, and before the next file.
    #[must_use]
    pub const fn end(self) -> Address {
        self.at(u32::MAX)
    }

    #[must_use]
    pub const fn next(self) -> FileId {
        self.chain.file(self.number.saturating_add(1))
    }

    pub(crate) fn encode(self, bytes: &mut Vec<u8>) {
        self.chain.encode(bytes);
        put_varint(bytes, self.number.into());
    }

    pub(crate) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        Ok(ChainId::decode(r)?.file(read_varint(r)?))
    }
}

impl Address {
    #[must_use]
    pub const fn chain(self) -> ChainId {
        self.file.chain
    }

    /// The address `bytes` further on in the same file.
    #[must_use]
    pub fn plus(self, bytes: usize) -> Address {
        self.file.at(self.position.saturating_add(u32::try_from(bytes).unwrap_or(u32::MAX)))
    }

    /// Appends the file's number and the position, in eight bytes. The reader has to know the chain.
    pub(crate) fn encode_in_chain(self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&self.file.number.to_be_bytes());
        bytes.extend_from_slice(&self.position.to_be_bytes());
    }

    pub(crate) fn decode_in_chain(r: &mut Reader, chain: ChainId) -> Result<Self, DecodeError> {
        Ok(chain.file(r.u32()?).at(r.u32()?))
    }
}
