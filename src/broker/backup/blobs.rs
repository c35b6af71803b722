//! Reads blobs from the store.

use bytes::Bytes;
use ringlog_cluster::Location;
use ringlog_io::{ObjectError, ObjectErrorKind, ObjectStore};
use ringlog_tier::{Entry, Index, checksum, names};
use ringlog_wire::DecodeError;

/// The number of requests that a sweep or a command makes at the same time.
pub(crate) const REQUESTS_AT_ONCE: usize = 8;

pub(crate) fn damaged(at: Location, what: impl std::fmt::Display) -> ObjectError {
    ObjectErrorKind::Damaged.because(format!(
        "{}, {} bytes at {}: {what}",
        names::object(at.object),
        at.len,
        at.position
    ))
}

/// Reads and decodes a blob.
///
/// # Errors
/// The store fails, or returns other bytes than were written.
pub async fn read_blob<T>(
    store: &dyn ObjectStore,
    at: Location,
    decode: fn(Bytes) -> Result<T, DecodeError>,
) -> Result<T, ObjectError> {
    check_blob(at, read_span(store, at, at).await?, decode)
}

/// Reads an object from the start of one blob to the end of another.
///
/// # Errors
/// The store fails.
pub async fn read_span(
    store: &dyn ObjectStore,
    first: Location,
    last: Location,
) -> Result<Bytes, ObjectError> {
    store
        .get(
            names::object(first.object),
            Some(first.position.into()..u64::from(last.position) + u64::from(last.len)),
        )
        .await
}

/// Decodes the bytes that were read for a location.
///
/// # Errors
/// The length or the checksum doesn't match the location, or the bytes can't be decoded.
pub fn check_blob<T>(
    at: Location,
    bytes: Bytes,
    decode: fn(Bytes) -> Result<T, DecodeError>,
) -> Result<T, ObjectError> {
    if bytes.len() != at.len as usize || checksum(&bytes) != at.crc {
        return Err(damaged(at, "the checksum doesn't match"));
    }
    decode(bytes).map_err(|error| damaged(at, error))
}

/// Walks through an index, in the order of the offsets.
pub struct Blocks<'a> {
    store: &'a dyn ObjectStore,
    /// The entries to visit, the next one last.
    stack: Vec<Entry>,
}

impl<'a> Blocks<'a> {
    pub fn new(store: &'a dyn ObjectStore, roots: impl IntoIterator<Item = &'a Entry>) -> Self {
        let mut stack: Vec<Entry> = roots.into_iter().copied().collect();
        stack.reverse();
        Blocks { store, stack }
    }

    /// The entries of the next few blocks; none at the end. `on_page` gets the entries of the pages on the way.
    ///
    /// # Errors
    /// A page can't be read.
    pub async fn next(&mut self, on_page: &mut dyn FnMut(&Entry)) -> Result<Vec<Entry>, ObjectError> {
        let mut blocks = Vec::new();
        while blocks.len() < REQUESTS_AT_ONCE
            && let Some(entry) = self.stack.pop()
        {
            if entry.is_page() {
                on_page(&entry);
                let page = read_blob(self.store, entry.location, Index::decode_page).await?;
                self.stack.extend(page.entries().iter().rev());
            } else {
                blocks.push(entry);
            }
        }
        Ok(blocks)
    }
}
