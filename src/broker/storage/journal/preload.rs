//! Keeps the stretch of a round of sorting in memory. A round wants most fragments of its stretch, log by log. If new entries
//! could evict the stretch, each remaining log would read it again.

use super::Journal;
use crate::files::Borrower;
use bytes::Bytes;
use ringlog_base::limits::{BLOCK_BYTES, READ_BYTES_MAX};
use ringlog_log::journal::Address;
use ringlog_log::layout::Location;
use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

/// Consecutive bytes of a file.
struct Part {
    start: Address,
    bytes: Bytes,
    /// The size of this part and of all earlier parts.
    sum: usize,
}

type Parts = Rc<RefCell<Vec<Part>>>;

/// The stretches of the rounds in progress.
#[derive(Default)]
pub(super) struct Preloads(RefCell<Vec<Parts>>);

impl Preloads {
    /// The bytes at the place of a fragment. They still have to be verified.
    pub(super) fn find(&self, location: Location) -> Option<Bytes> {
        self.0.borrow().iter().find_map(|parts| {
            let (parts, len) = (parts.borrow(), location.len as usize);
            let index = parts.partition_point(|it| it.start <= location.address).checked_sub(1)?;
            let Part { start, bytes, .. } =
                Some(&parts[index]).filter(|it| it.start.file == location.address.file)?;
            let head = bytes.get((location.address.position - start.position) as usize..)?;
            Some(match head.get(..len) {
                Some(fragment) => bytes.slice_ref(fragment),
                // A fragment is smaller than a read, so the next part has its rest.
                None => [head, parts.get(index + 1)?.bytes.get(..len - head.len())?].concat().into(),
            })
        })
    }
}

/// The stretch of one round. Its memory is freed when it is dropped.
pub(crate) struct Preload<'a> {
    journal: &'a Journal,
    parts: Parts,
    missing: Range<Address>,
}

impl Journal {
    pub(crate) fn preload(&self, Range { start, end }: Range<Address>) -> Preload<'_> {
        let parts = Parts::default();
        self.preloads.0.borrow_mut().push(parts.clone());
        Preload {
            journal: self,
            parts,
            missing: start.file.at(start.position - start.position % BLOCK_BYTES as u32)..end,
        }
    }

    /// Lets the cache make room for the preloaded bytes that it doesn't have itself.
    pub(super) fn lend_to_preloads(&self) {
        let uncached = |parts: &Parts| {
            let (parts, is_cached) = (parts.borrow(), self.cached());
            parts[..parts.partition_point(|it| !is_cached(it.start))].last().map_or(0, |it| it.sum)
        };
        self.cache.lend(Borrower::Sorting, self.preloads.0.borrow().iter().map(uncached).sum());
    }
}

impl Preload<'_> {
    /// Makes the next read, and returns its size. `None` if the cache has the rest. Bytes that can't be read are left to
    /// their logs, which then find the damage.
    pub(crate) async fn step(&mut self) -> Option<usize> {
        let Range { start, end } = Some(self.missing.clone()).filter(|it| !it.is_empty())?;
        let cached = self.journal.cached_entries(start..end);
        if !cached.is_empty() {
            cached.into_iter().for_each(|(start, bytes)| self.push(start, bytes));
            self.missing.start = end;
            return None;
        }
        let last = self.journal.streams.all().iter().find_map(|stream| stream.chain().end_of(start.file));
        let upto = start.plus(READ_BYTES_MAX).min(end).min(last.unwrap_or(end));
        let bytes = if start < upto {
            self.journal.read_range(start..upto).await.unwrap_or_default()
        } else {
            Bytes::new()
        };
        let len = bytes.len();
        self.missing.start = if len == READ_BYTES_MAX { upto } else { start.file.next().at(0) };
        self.push(start, bytes);
        self.journal.lend_to_preloads();
        Some(len)
    }

    fn push(&self, start: Address, bytes: Bytes) {
        let mut parts = self.parts.borrow_mut();
        // The first cached entry may begin before the last read.
        while parts.pop_if(|last| last.start >= start).is_some() {}
        let sum = parts.last().map_or(0, |last| last.sum) + bytes.len();
        parts.push(Part { start, bytes, sum });
    }
}

impl Drop for Preload<'_> {
    fn drop(&mut self) {
        self.journal.preloads.0.borrow_mut().retain(|parts| !Rc::ptr_eq(parts, &self.parts));
        self.journal.lend_to_preloads();
    }
}
