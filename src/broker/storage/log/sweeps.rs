//! Performs the sweeps that `ringlog_log::sweep` plans. A sweep reports no errors: a reader reads by itself what a sweep
//! couldn't gather, and then finds the damage.

use super::PartitionLog;
use super::cache::{Borrower, CachedRanges};
use super::segment::Segment;
use crate::journal::Journal;
use crate::source::{ByteSource, SegmentFiles, SegmentSource};
use bytes::Bytes;
use ringlog_base::limits::{BLOCK_BYTES, READ_BYTES_MAX, READS_AT_ONCE_MAX};
use ringlog_base::notify::Notify;
use ringlog_base::{Offset, Order, Semaphore, join_all};
use ringlog_log::layout::{Extent, OffsetPosition};
use ringlog_log::sweep::{
    CursorId, Cursors, FetchId, Listing, Member, OPERATION_BYTES, Step, Want, merge_reads,
};
use std::cell::{OnceCell, RefCell, RefMut};
use std::rc::{Rc, Weak};

/// The number of operations that one sweep has in progress at a time.
const OPERATIONS_AT_ONCE: usize = 32;

/// One search of an index covers at most this many bytes, because their pieces may be far smaller than the average.
const LISTED_BYTES_MAX: u64 = 4 << 20;

/// The segment of a cursor. The references are weak, because an open file keeps its space after it was removed.
#[derive(Clone)]
struct SweptSegment {
    /// A truncation or a repair gives the segment other files, which ends its cursors.
    files: Weak<SegmentFiles>,
    cached_ranges: Weak<CachedRanges>,
    durable_end: u64,
}

impl PartialEq for SweptSegment {
    fn eq(&self, other: &Self) -> bool {
        self.files.ptr_eq(&other.files)
    }
}

/// The cursors of one shard.
#[derive(Default)]
pub(crate) struct Sweeps {
    cursors: OnceCell<RefCell<Cursors<SweptSegment>>>,
    work_ended: Notify,
}

impl Journal {
    fn cursors(&self) -> RefMut<'_, Cursors<SweptSegment>> {
        // The other half is for sorting.
        let new = || Cursors::new(self.limits().read_around_bytes / 2, self.limits().file_bytes).into();
        self.sweeps.cursors.get_or_init(new).borrow_mut()
    }

    pub(crate) fn begin_fetch(&self) -> FetchId {
        self.cursors().begin_fetch()
    }

    /// Forgets the readers that have gone.
    pub(crate) fn tick_sweeps(&self) {
        if let Some(cursors) = self.sweeps.cursors.get() {
            cursors.borrow_mut().tick();
            self.cache.lend(Borrower::Sweeps, cursors.borrow().memory_bytes());
        }
    }
}

impl PartitionLog {
    /// Records that a reader wants the batches from an offset on. Returns its cursor, if sweeps may be of use.
    pub(crate) fn expect_read(
        &self,
        from: Offset,
        max_bytes: usize,
        fetch: Option<FetchId>,
    ) -> Option<SweptRead> {
        // Only the object store has the offsets below the first segment.
        if from < self.segments[0].base || !self.is_scattered(from) || self.is_truncating() {
            self.journal.cursors().leave(self.key, from);
            return None;
        }
        let own = self.segment_for(from);
        let end = self.journal.cursors().chain(self.key, from).and_then(|chain| {
            let end_of = |it: &Segment| {
                it.layout().spans().iter().map(|it| it.addresses.end).rfind(|it| it.chain() == chain)
            };
            self.segments.iter().rev().find_map(end_of)
        });
        let want = |it: &Segment, from| {
            let (files, cached_ranges) = (Rc::downgrade(&it.files), Rc::downgrade(&it.cached_ranges));
            let segment = SweptSegment { files, cached_ranges, durable_end: it.durable.end };
            Want { log: self.key, segment, from, max_bytes, end }
        };
        let mut cursors = self.journal.cursors();
        let id = cursors.want(want(own, from), fetch)?;
        let ends_soon = own.end <= cursors.position(id).unwrap_or(0).saturating_add(max_bytes as u64);
        if ends_soon && own.next < self.durable && self.is_scattered(own.next) {
            cursors.want_next(id, want(self.segment_for(own.next), own.next));
        }
        let is_sorted = cursors.position(id).is_some_and(|it| own.layout().span_at(it).is_none());
        Some(SweptRead { journal: self.journal.clone(), id, is_sorted })
    }
}

/// Cursors for which other reads wait. A read that is dropped must not leave them so.
struct Working<'a>(&'a Journal, Vec<CursorId>);

impl Drop for Working<'_> {
    fn drop(&mut self) {
        let mut cursors = self.0.cursors();
        self.1.iter().for_each(|id| cursors.end_work(*id));
        self.0.sweeps.work_ended.notify();
    }
}

/// A read that has a cursor.
pub(crate) struct SweptRead {
    journal: Rc<Journal>,
    id: CursorId,
    /// The read begins in the segment's file. It needs no sweep, and only moves its cursor.
    pub(super) is_sorted: bool,
}

impl SweptRead {
    /// The bytes that a fetch should reserve for the read. `None` if the read begins in the segment's file.
    pub(super) fn expected_bytes(&self) -> Option<usize> {
        (!self.is_sorted).then(|| self.journal.cursors().expected_bytes())
    }

    pub(super) fn gathered(&self) -> Option<(OffsetPosition, Vec<Bytes>)> {
        self.journal.cursors().gathered(self.id)
    }

    pub(super) fn journal(&self) -> &Journal {
        &self.journal
    }

    pub(super) fn note_served(&self, end: OffsetPosition) {
        self.journal.cursors().note_served(self.id, end);
    }

    /// Returns whole batches from an offset on, and the boundary before them. `None` if no sweep gathers the first batch.
    pub(super) async fn take(&self, from: Offset, max_bytes: usize) -> Option<(OffsetPosition, Vec<Bytes>)> {
        let journal = &*self.journal;
        loop {
            let step = journal.cursors().step(self.id, from, max_bytes);
            match step {
                Step::Take(start, batches) => return Some((start, batches)),
                Step::Bypass => return None,
                Step::Wait(busy) => {
                    journal.sweeps.work_ended.until(|| !journal.cursors().has_work(busy)).await
                }
                Step::List(lists) => {
                    let _working = Working(journal, lists.iter().map(|(id, _)| *id).collect());
                    for_each_at_once(&lists, async |&(id, count)| {
                        let listing = self.list(id, count).await;
                        journal.cursors().note_listed(id, listing);
                    })
                    .await;
                }
                Step::Sweep(members) => {
                    let _working = Working(journal, members.iter().map(|it| it.id).collect());
                    // The sum visits all cursors, so single batches count only from the next sweep or tick on.
                    if members.len() > 1 || members[0].pieces.len() > 1 {
                        journal.cache.lend(Borrower::Sweeps, journal.cursors().memory_bytes());
                    }
                    self.sweep(&members).await;
                }
            }
        }
    }

    /// Finds about `count` further pieces of a cursor in its segment's index.
    async fn list(&self, id: CursorId, count: usize) -> Option<Listing> {
        let (want, known) = self.journal.cursors().listed_end(id).map(|(want, end)| (want.clone(), end))?;
        let source = SegmentSource::new(&self.journal, want.segment.files.upgrade()?);
        let position = match known {
            Some(position) => position,
            None => {
                let found = source.find(&|it| it.offset <= want.from).await.ok()?;
                self.journal.cursors().note_found(id, (found.offset, found.position));
                found.position
            }
        };
        let is_missing = want.segment.cached_ranges.upgrade()?.at(position).is_none();
        let piece_bytes = source.files().layout().span_at(position).map(|it| it.bytes() / it.pieces.max(1));
        let bytes = piece_bytes.filter(|_| is_missing).map_or(0, |bytes| bytes * (count as u64 + 2));
        let (end, is_cached) = (want.segment.durable_end, self.journal.cached());
        let upto = end.min(position + bytes.min(LISTED_BYTES_MAX));
        let mut entries =
            if position < upto { source.pieces(position..upto).await.ok()? } else { Vec::new() };
        entries.retain(|it| it.extent.is_some_and(|extent| !is_cached(extent.address)));
        Some(Listing::new(position, &entries, upto, end, count))
    }

    /// Reads the pieces of all members in the order of their addresses, and copies each member's pieces together.
    async fn sweep(&self, members: &[Member]) {
        let (journal, gate) = (&self.journal, &self.journal.read_gate);
        // Each piece with the index of its member, and its place in the member's buffer.
        let mut pieces: Vec<(Extent, usize, usize)> = Vec::new();
        for (index, member) in members.iter().enumerate() {
            let mut at = 0;
            for piece in &member.pieces {
                pieces.push((piece.extent, index, at));
                at += piece.extent.len as usize;
            }
        }
        pieces.order_by_key(|(extent, ..)| extent.address);
        let ranges = &mut pieces.iter().map(|(it, ..)| it.address..it.end()).enumerate();
        let reads = merge_reads(ranges, OPERATION_BYTES, READ_BYTES_MAX.min(gate.bytes_max()));
        let size_of = |member: &Member| member.bytes.next_multiple_of(BLOCK_BYTES);
        let buffers = RefCell::new(Vec::from_iter(
            members.iter().map(|it| (journal.files.alloc(size_of(it)), it.bytes)),
        ));
        let memory = Rc::new(Semaphore::new(READS_AT_ONCE_MAX * READ_BYTES_MAX));
        for_each_at_once(&reads, async |(range, indexes)| {
            let len = (range.end.position - range.start.position) as usize;
            let _permits = (memory.acquire(len).await, gate.admit(len).await);
            let bytes = journal.read_range(range.clone()).await.unwrap_or_default();
            for (extent, member, at) in indexes.iter().map(|index| pieces[*index]) {
                let from = (extent.address.position - range.start.position) as usize;
                let (buffer, valid_bytes) = &mut buffers.borrow_mut()[member];
                match bytes.get(from..from + extent.len as usize).filter(|it| extent.matches(it)) {
                    Some(piece) => buffer.bytes_mut()[at..at + piece.len()].copy_from_slice(piece),
                    None => *valid_bytes = at.min(*valid_bytes),
                }
            }
        })
        .await;
        for (member, (buffer, valid_bytes)) in members.iter().zip(buffers.into_inner()) {
            let bytes = buffer.seal(size_of(member)).share(0..member.bytes);
            journal.cursors().note_gathered(member, &bytes, valid_bytes);
        }
    }
}

/// Begins the work for each item in order, with up to `OPERATIONS_AT_ONCE` in progress.
async fn for_each_at_once<T>(items: &[T], work: impl AsyncFn(&T)) {
    let waiting = RefCell::new(items.iter());
    let next = || waiting.borrow_mut().next();
    let worker = |_| async {
        while let Some(item) = next() {
            work(item).await;
        }
    };
    join_all((0..OPERATIONS_AT_ONCE.min(items.len())).map(worker)).await;
}
