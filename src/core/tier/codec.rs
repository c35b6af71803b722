//! What the blobs have in common. Each begins with a magic number that includes its version. Numbers are big-endian.

use bytes::Bytes;
use ringlog_wire::{DecodeError, Reader, Writer};

pub(crate) type Decoded<T> = Result<T, DecodeError>;

/// The value of `Location::crc` for a blob.
#[must_use]
pub fn checksum(blob: &[u8]) -> u32 {
    crc32c::crc32c(blob)
}

/// The `checksum` of some bytes and a further piece.
#[must_use]
pub fn checksum_after(earlier: u32, piece: &[u8]) -> u32 {
    crc32c::crc32c_append(earlier, piece)
}

pub(crate) fn encode(magic: &[u8; 8], write: impl FnOnce(&mut Writer)) -> Vec<u8> {
    let mut w = Writer::new();
    w.raw(magic);
    write(&mut w);
    w.into_pieces().concat()
}

pub(crate) fn reader(magic: &[u8; 8], bytes: Bytes) -> Decoded<Reader> {
    let mut r = Reader::new(bytes);
    if r.take(magic.len())? == magic[..] { Ok(r) } else { Err(DecodeError::Version) }
}

pub(crate) fn read_list<T>(r: &mut Reader, read: fn(&mut Reader) -> Decoded<T>) -> Decoded<Vec<T>> {
    (0..r.array_len(true)?.ok_or(DecodeError::Length)?).map(|_| read(r)).collect()
}

/// Appends the CRC-32C, for an object to which no `Location` leads.
pub(crate) fn seal(mut bytes: Vec<u8>) -> Bytes {
    bytes.extend(checksum(&bytes).to_be_bytes());
    bytes.into()
}

pub(crate) fn unseal(bytes: &Bytes) -> Decoded<Bytes> {
    let sealed = bytes.split_last_chunk().filter(|(body, crc)| checksum(body).to_be_bytes() == **crc);
    sealed.map(|(body, _)| bytes.slice_ref(body)).ok_or(DecodeError::Value)
}
