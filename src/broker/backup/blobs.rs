//! Reads blobs from the store.

use bytes::Bytes;
use ringlog_base::{Offset, join_all};
use ringlog_cluster::{Location, ObjectId};
use ringlog_io::{ObjectError, ObjectErrorKind, ObjectStore};
use ringlog_log::state::PriorState;
use ringlog_tier::replay::Replay;
use ringlog_tier::{Block, Entry, Index, Manifest, checksum, decode_prior_state, names};
use ringlog_wire::DecodeError;

/// The number of requests that a sweep or a command makes at the same time.
pub(crate) const REQUESTS_AT_ONCE: usize = 8;
pub(crate) const SMALL_REQUESTS_AT_ONCE: usize = 32;
/// How often a call is tried before its failure counts. Bytes can also be damaged on their way.
const ATTEMPTS: usize = 5;

/// Repeats a call, so that one failed request neither ends hours of work nor counts as a loss.
pub(crate) async fn retrying<T>(call: impl AsyncFn() -> Result<T, ObjectError>) -> Result<T, ObjectError> {
    let (mut damaged, mut unavailable) = (0, 0);
    loop {
        let outcome = call().await;
        match outcome.as_ref().map_err(|error| error.kind) {
            Err(ObjectErrorKind::Damaged) if damaged + 1 < ATTEMPTS => damaged += 1,
            Err(ObjectErrorKind::Unavailable) if unavailable + 1 < ATTEMPTS => unavailable += 1,
            _ => return outcome,
        }
    }
}

/// Turns a loss into `None`. Other errors say nothing about an object.
pub(crate) fn unless_lost<T>(outcome: Result<T, ObjectError>) -> Result<Option<T>, ObjectError> {
    outcome.map(Some).or_else(|error| if error.is_loss() { Ok(None) } else { Err(error) })
}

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
    check_blob(at, read_extent(store, at, at).await?, decode)
}

/// Like `read_blob`, but an error is the outcome of several attempts.
///
/// # Errors
/// The store keeps failing, or the blob is lost.
pub async fn read_sound<T>(
    store: &dyn ObjectStore,
    at: Location,
    decode: fn(Bytes) -> Result<T, DecodeError>,
) -> Result<T, ObjectError> {
    retrying(async || read_blob(store, at, decode).await).await
}

/// Reads a whole object. No checksum covers all of it, so two reads have to agree.
pub(crate) async fn read_twice(store: &dyn ObjectStore, id: ObjectId) -> Result<Bytes, ObjectError> {
    let read = async || store.get(names::object(id), None).await.map(|it| ((it.len(), checksum(&it)), it));
    retrying(async || {
        let first = read().await?.0;
        let (second, bytes) = read().await?;
        let differ =
            || ObjectErrorKind::Unavailable.because(format!("two reads of {} differ", names::object(id)));
        if first == second { Ok(bytes) } else { Err(differ()) }
    })
    .await
}

/// The producers and leader epochs at the end of the manifest that is at `at`.
///
/// # Errors
/// The store fails, or has lost a part of the index. A lost block only costs the producers before it.
pub async fn read_prior_state(
    store: &dyn ObjectStore,
    manifest: &Manifest,
    at: Location,
    now_ms: i64,
) -> Result<PriorState, ObjectError> {
    let own = read_sound(store, manifest.state_location(at), decode_prior_state).await?;
    let Some(earlier) = manifest.earlier_state else { return Ok(own) };
    let (mut replay, mut end) = (Replay::default(), earlier.end);
    replay.resume(read_sound(store, earlier.location, decode_prior_state).await?, &[], end);
    let mut blocks = Blocks::starting_at(store, &manifest.index, end);
    while let entries @ [_, ..] = &blocks.next(&mut |_| ()).await?[..] {
        for (entry, block) in entries
            .iter()
            .zip(join_all(entries.iter().map(|it| read_sound(store, it.location, Block::decode))).await)
        {
            let offsets = std::mem::replace(&mut end, entry.summary.end)..end;
            match unless_lost(block)? {
                Some(block) => replay.read(&block, offsets, now_ms),
                None => replay.skip(),
            }
        }
    }
    let mut producers = replay.finish(end).0.producers;
    producers.note_sparse_below(own.producers.dense_from());
    Ok(PriorState { producers, ..own })
}

/// Reads an object from the start of one blob to the end of another.
///
/// # Errors
/// The store fails.
pub async fn read_extent(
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
    /// The entries of pages count from this offset on.
    from: Offset,
}

impl<'a> Blocks<'a> {
    pub fn new(store: &'a dyn ObjectStore, roots: impl IntoIterator<Item = &'a Entry>) -> Self {
        let mut stack: Vec<Entry> = roots.into_iter().copied().collect();
        stack.reverse();
        Blocks { store, stack, from: Offset::MIN }
    }

    /// Begins with the block that has an offset.
    pub(crate) fn starting_at(store: &'a dyn ObjectStore, index: &'a Index, from: Offset) -> Self {
        Blocks { from, ..Blocks::new(store, index.from(from)) }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.stack.is_empty()
    }

    /// The entries of the next few blocks; none at the end. `on_page` gets the entries of the pages on the way.
    ///
    /// # Errors
    /// A page can't be read. The next call goes on after that page.
    pub async fn next(&mut self, on_page: &mut dyn FnMut(&Entry)) -> Result<Vec<Entry>, ObjectError> {
        let mut blocks = Vec::new();
        while blocks.len() < REQUESTS_AT_ONCE
            && let Some(entry) = self.stack.pop_if(|it| blocks.is_empty() || !it.is_page())
        {
            if entry.is_page() {
                on_page(&entry);
                let page = read_sound(self.store, entry.location, Index::decode_page).await?;
                self.stack.extend(page.from(self.from).iter().rev());
            } else {
                blocks.push(entry);
            }
        }
        Ok(blocks)
    }
}
