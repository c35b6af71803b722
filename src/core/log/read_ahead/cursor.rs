//! What a shard has prepared for the reader at one place in a segment.

use crate::journal::{Address, FRAGMENT_BYTES_MAX};
use crate::layout::{IndexEntry, Location, OffsetPosition};
use bytes::{Buf, Bytes};
use ringlog_base::Offset;
use ringlog_base::limits::BLOCK_BYTES;
use ringlog_wire::batch::BatchMeta;
use std::collections::VecDeque;

/// A fragment that a read-ahead may gather.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listed {
    pub location: Location,
    pub ends_batch: bool,
}

/// The fragments of consecutive whole batches in one chain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    position: u64,
    fragments: Vec<Listed>,
    /// A read-ahead can't gather the batch after the fragments.
    is_last: bool,
}

impl Listing {
    /// Lists about `count` fragments from a position on. `entries` are the fragments on the disk that the index has below the
    /// position `upto`. The segment ends at `end`.
    #[must_use]
    pub fn new(position: u64, entries: &[IndexEntry], upto: u64, end: u64, count: usize) -> Self {
        let (mut fragments, mut at) = (Vec::<Listed>::new(), position);
        let mut batches = entries.chunk_by(|_, next| !next.begins_batch).peekable();
        let is_last = loop {
            let Some(batch) = batches.next() else { break true };
            let chain = entries[0].location.map(|it| it.address.chain());
            let follows = |at, it: &IndexEntry| {
                (it.position == at && it.location.map(|it| it.address.chain()) == chain).then(|| it.end())
            };
            let next =
                batch.iter().try_fold(at, follows).filter(|next| next - at <= FRAGMENT_BYTES_MAX as u64);
            let Some(next) = next.filter(|_| batch[0].begins_batch) else { break true };
            // Only the start of the next batch proves that a batch has no further fragment.
            if next != batches.peek().map_or(end, |later| later[0].position) {
                break next < upto || fragments.is_empty();
            }
            if fragments.len() >= count {
                break false;
            }
            let listed =
                |it: &IndexEntry| Some(Listed { location: it.location?, ends_batch: it.end() == next });
            fragments.extend(batch.iter().filter_map(listed));
            at = next;
        };
        Listing { position, fragments, is_last }
    }
}

/// The memory of a buffer for this many bytes.
pub(super) fn buffer_bytes(bytes: usize) -> usize {
    bytes.next_multiple_of(BLOCK_BYTES)
}

/// Three consecutive things in a segment: a batch boundary, the gathered batches, and the listed fragments.
#[derive(Debug, Default)]
pub(super) struct Cursor {
    /// `None` until the index was searched.
    start: Option<OffsetPosition>,
    /// Whole batches, each run with the size of its buffer.
    gathered: VecDeque<(Bytes, usize)>,
    listed: VecDeque<Listed>,
    /// Listing more is useless until the reader has passed the listed fragments.
    is_last: bool,
}

impl Cursor {
    pub(super) fn start(&self) -> Option<OffsetPosition> {
        self.start
    }

    pub(super) fn gathered(&self) -> impl Iterator<Item = &Bytes> {
        self.gathered.iter().map(|(bytes, _)| bytes)
    }

    pub(super) fn gathered_bytes(&self) -> usize {
        self.gathered().map(Bytes::len).sum()
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.gathered.iter().map(|(_, held)| held).sum()
    }

    pub(super) fn listed(&self) -> &VecDeque<Listed> {
        &self.listed
    }

    pub(super) fn is_last(&self) -> bool {
        self.is_last
    }

    /// The address of the first fragment that isn't gathered.
    pub(super) fn next_address(&self) -> Option<Address> {
        self.listed.front().map(|fragment| fragment.location.address)
    }

    pub(super) fn gathered_end(&self) -> Option<u64> {
        Some(self.start?.1 + self.gathered_bytes() as u64)
    }

    pub(super) fn listed_end(&self) -> Option<u64> {
        Some(self.gathered_end()? + self.listed.iter().map(|it| u64::from(it.location.len)).sum::<u64>())
    }

    /// The number of fragments and the size of the listed batch that begins with the fragment `first`.
    pub(super) fn batch_at(&self, first: usize) -> Option<(usize, usize)> {
        let fragments = self.listed.range(first..).position(|it| it.ends_batch)? + 1;
        Some((
            fragments,
            self.listed.range(first..first + fragments).map(|it| it.location.len as usize).sum(),
        ))
    }

    /// Drops the gathered batches below an offset, and returns their size.
    pub(super) fn release(&mut self, from: Offset) -> usize {
        let mut released = 0;
        while let (Some((bytes, _)), Some(start)) = (self.gathered.front_mut(), &mut self.start)
            && let Some(meta) = BatchMeta::read(bytes)
            && meta.last_offset() < from
            && meta.bytes <= bytes.len()
        {
            bytes.advance(meta.bytes);
            (*start, released) =
                ((meta.last_offset() + 1, start.1 + meta.bytes as u64), released + meta.bytes);
            self.gathered.pop_front_if(|(bytes, _)| bytes.is_empty());
            self.is_last &= !self.listed.is_empty();
        }
        released
    }

    /// Begins anew at a batch boundary. The listed fragments stay if they go on from there.
    pub(super) fn move_to(&mut self, start: OffsetPosition) {
        let mut at = self.gathered_end().unwrap_or(start.1);
        while let Some(fragment) = self.listed.pop_front_if(|_| at != start.1) {
            at += u64::from(fragment.location.len);
        }
        self.gathered.clear();
        self.start = Some(start);
        self.is_last &= !self.listed.is_empty();
    }

    /// Appends fragments, unless the cursor has moved while the index was read.
    pub(super) fn extend(&mut self, Listing { position, fragments, is_last }: Listing) {
        let chains =
            self.next_address().zip(fragments.first()).map(|(a, b)| (a.chain(), b.location.address.chain()));
        if chains.is_some_and(|(own, next)| own != next) {
            self.is_last = true;
        } else if self.listed_end() == Some(position) {
            self.listed.extend(fragments);
            self.listed.shrink_to_fit();
            self.is_last = is_last;
        }
    }

    /// Takes the bytes of the first listed fragments, which are in a buffer of `held_bytes`.
    pub(super) fn gather(&mut self, bytes: Bytes, held_bytes: usize) {
        let mut left = bytes.len();
        while let Some(fragment) = self.listed.pop_front_if(|_| left > 0) {
            left = left.saturating_sub(fragment.location.len as usize);
        }
        self.gathered.extend((!bytes.is_empty()).then_some((bytes, held_bytes)));
    }

    /// Leaves the batch after the gathered batches to the reader, which reports any damage.
    pub(super) fn give_up(&mut self) {
        (self.listed, self.is_last) = (VecDeque::new(), true);
    }
}
