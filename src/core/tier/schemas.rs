//! New versions of schemas in the store. A snapshot follows a change only after seconds, and records with the new ID may be
//! uploaded before that. So a broker writes such an object before it answers a registration.

use crate::codec::{Decoded, encode, reader, seal, unseal};
use bytes::Bytes;
use ringlog_registry::{Edit, Registry, decode_edits, encode_edits};

const MAGIC: &[u8; 8] = b"RINGSCH1";

#[must_use]
pub fn encode_versions(edits: &[Edit]) -> Bytes {
    seal(encode(MAGIC, |w| w.raw(&encode_edits(edits))))
}

/// # Errors
/// The bytes are damaged, or a newer version has written them.
pub fn decode_versions(bytes: &Bytes) -> Decoded<Registry> {
    decode_edits(reader(MAGIC, unseal(bytes)?)?.rest()).map(Registry::from_iter)
}
