//! Finds out whether the store still has some blocks.

use crate::blobs::{Blocks, damaged, read_sound, retrying};
use ringlog_base::{Offset, join_all};
use ringlog_cluster::{Location, TierHead};
use ringlog_io::{ObjectError, ObjectErrorKind, ObjectStore};
use ringlog_tier::link::SMALL_BYTES;
use ringlog_tier::{Entry, Manifest, checksum_after, names};
use std::ops::Range;

/// A probe reads all of a block up to this size, which costs little more than the request does.
pub const TINY_BYTES: u32 = 4096;

/// What a probe reads of a larger block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// Finds missing and shortened objects, which is enough for a store that keeps checksums of its own.
    LastByte,
    AllBytes,
}

/// # Errors
/// The store fails, or has lost the block.
pub(crate) async fn probe_block(
    store: &dyn ObjectStore,
    entry: &Entry,
    depth: Depth,
) -> Result<(), ObjectError> {
    let at @ Location { object, position, len, .. } = entry.location;
    if entry.is_missing() {
        let offsets = format!("no object has the offsets {} to {}", entry.start, entry.summary.end - 1);
        return Err(ObjectErrorKind::NotFound.because(offsets));
    }
    let (is_whole, end) =
        (depth == Depth::AllBytes || len <= TINY_BYTES, u64::from(position) + u64::from(len));
    retrying(async || {
        let mut crc = 0;
        // No pool counts the memory of a probe.
        for start in (if is_whole { position.into() } else { end - 1 }..end).step_by(SMALL_BYTES) {
            let wanted = start..end.min(start + SMALL_BYTES as u64);
            let piece = store.get(names::object(object), Some(wanted.clone())).await?;
            if piece.len() as u64 != wanted.end - start {
                return Err(damaged(at, "the object is too short"));
            }
            crc = checksum_after(crc, &piece);
        }
        if is_whole && crc != at.crc { Err(damaged(at, "the checksum doesn't match")) } else { Ok(()) }
    })
    .await
}

/// Probes the blocks that have some offsets, but only about `blocks_max` of them. Returns the offset up to which it has
/// done that, and the number of blocks.
///
/// # Errors
/// The store fails, or has lost a block or a part of the index.
pub async fn probe(
    store: &dyn ObjectStore,
    head: &TierHead,
    offsets: Range<Offset>,
    blocks_max: usize,
    depth: Depth,
) -> Result<(Offset, usize), ObjectError> {
    let from = offsets.start.max(head.start);
    let Some(at) = head.manifest.filter(|_| from < offsets.end) else { return Ok((offsets.end, 0)) };
    let manifest = read_sound(store, at, Manifest::decode).await?;
    let (mut blocks, mut end, mut count) = (Blocks::starting_at(store, &manifest.index, from), from, 0);
    while end < offsets.end && count < blocks_max {
        let mut entries = blocks.next(&mut |_| ()).await?;
        entries.retain(|it| it.start < offsets.end);
        join_all(entries.iter().map(|it| probe_block(store, it, depth)))
            .await
            .into_iter()
            .try_for_each(|it| it)?;
        (end, count) = (entries.last().map_or(offsets.end, |it| it.summary.end), count + entries.len());
    }
    Ok((end.min(offsets.end), count))
}
