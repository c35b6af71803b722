//! Performs the read-aheads that `ringlog_log::read_ahead` plans. A read-ahead reports no errors: a reader reads by itself what a read-ahead
//! couldn't gather, and then finds the damage.

use super::read::ReadPath;
use super::segment::Segment;
use super::source::{ByteSource, SegmentFiles, SegmentSource};
use crate::files::{Borrower, CachedRanges};
use crate::journal::Journal;
use bytes::Bytes;
use ringlog_base::limits::{BLOCK_BYTES, READ_BYTES_MAX, READS_AT_ONCE_MAX};
use ringlog_base::notify::Notify;
use ringlog_base::{Offset, Order, Semaphore, join_all};
use ringlog_log::layout::{Location, OffsetPosition};
use ringlog_log::plan::Limits;
use ringlog_log::read_ahead::{
    CursorId, Cursors, FetchId, Listing, Member, OPERATION_BYTES, Step, Want, merge_reads,
};
use std::cell::{OnceCell, RefCell, RefMut};
use std::rc::{Rc, Weak};

/// The number of operations that one read-ahead has in progress at a time.
const OPERATIONS_AT_ONCE: usize = 32;

/// One search of an index covers at most this many bytes, because their fragments may be far smaller than the average.
const LISTED_BYTES_MAX: u64 = 4 << 20;

/// The segment of a cursor. The references are weak, because an open file keeps its space after it was removed.
#[derive(Clone)]
struct AheadSegment {
    /// A truncation or a repair gives the segment other files, which ends its cursors.
    files: Weak<SegmentFiles>,
    cached_ranges: Weak<CachedRanges>,
    durable_end: u64,
}

impl PartialEq for AheadSegment {
    fn eq(&self, other: &Self) -> bool {
        self.files.ptr_eq(&other.files)
    }
}

/// The cursors of one shard.
pub(crate) struct ReadAheads {
    journal: Rc<Journal>,
    cursors: OnceCell<RefCell<Cursors<AheadSegment>>>,
    work_ended: Notify,
}

impl ReadAheads {
    pub(crate) fn new(journal: Rc<Journal>) -> Self {
        ReadAheads { journal, cursors: OnceCell::new(), work_ended: Notify::default() }
    }

    fn cursors(&self) -> RefMut<'_, Cursors<AheadSegment>> {
        // The other half is for sorting.
        let new = |limits: &Limits| Cursors::new(limits.read_around_bytes / 2, limits.file_bytes).into();
        self.cursors.get_or_init(|| new(self.journal.limits())).borrow_mut()
    }

    pub(crate) fn begin_fetch(&self) -> FetchId {
        self.cursors().begin_fetch()
    }

    /// Forgets the readers that have gone.
    pub(crate) fn tick(&self) {
        if let Some(cursors) = self.cursors.get() {
            cursors.borrow_mut().tick();
            self.journal.cache.lend(Borrower::ReadAheads, cursors.borrow().memory_bytes());
        }
    }
}

/// Cursors for which other reads wait. A read that is dropped must not leave them so.
struct Working<'a>(&'a ReadAheads, Vec<CursorId>);

impl Drop for Working<'_> {
    fn drop(&mut self) {
        let mut cursors = self.0.cursors();
        self.1.iter().for_each(|id| cursors.end_work(*id));
        self.0.work_ended.notify();
    }
}

/// A read that has a cursor.
pub(crate) struct SharedRead {
    read_aheads: Rc<ReadAheads>,
    id: CursorId,
    /// The read begins in the segment's file. It needs no read-ahead, and only moves its cursor.
    pub(super) is_sorted: bool,
}

impl SharedRead {
    /// The bytes that a fetch should reserve for the read. `None` if the read begins in the segment's file.
    pub(super) fn expected_bytes(&self) -> Option<usize> {
        (!self.is_sorted).then(|| self.read_aheads.cursors().expected_bytes())
    }

    pub(super) fn gathered(&self) -> Option<(OffsetPosition, Vec<Bytes>)> {
        self.read_aheads.cursors().gathered(self.id)
    }

    pub(super) fn journal(&self) -> &Journal {
        &self.read_aheads.journal
    }

    pub(super) fn note_served(&self, end: OffsetPosition) {
        self.read_aheads.cursors().note_served(self.id, end);
    }

    /// Returns whole batches from an offset on, and the boundary before them. `None` if no read-ahead gathers the first batch.
    pub(super) async fn take(&self, from: Offset, max_bytes: usize) -> Option<(OffsetPosition, Vec<Bytes>)> {
        let read_aheads = &*self.read_aheads;
        loop {
            let step = read_aheads.cursors().step(self.id, from, max_bytes);
            match step {
                Step::Take(start, batches) => return Some((start, batches)),
                Step::Bypass => return None,
                Step::Wait(busy) => {
                    read_aheads.work_ended.until(|| !read_aheads.cursors().has_work(busy)).await
                }
                Step::List(lists) => {
                    let _working = Working(read_aheads, lists.iter().map(|(id, _)| *id).collect());
                    for_each_at_once(&lists, async |&(id, count)| {
                        let listing = self.list(id, count).await;
                        read_aheads.cursors().note_listed(id, listing);
                    })
                    .await;
                }
                Step::ReadAhead(members) => {
                    let _working = Working(read_aheads, members.iter().map(|it| it.id).collect());
                    // The sum visits all cursors, so single batches count only from the next read-ahead or tick on.
                    if members.len() > 1 || members[0].fragments.len() > 1 {
                        read_aheads
                            .journal
                            .cache
                            .lend(Borrower::ReadAheads, read_aheads.cursors().memory_bytes());
                    }
                    self.read_ahead(&members).await;
                }
            }
        }
    }

    /// Finds about `count` further fragments of a cursor in its segment's index.
    async fn list(&self, id: CursorId, count: usize) -> Option<Listing> {
        let (want, known) =
            self.read_aheads.cursors().listed_end(id).map(|(want, end)| (want.clone(), end))?;
        let source = SegmentSource::new(&self.read_aheads.journal, want.segment.files.upgrade()?);
        let position = match known {
            Some(position) => position,
            None => {
                let found = source.find(&|it| it.offset <= want.from).await.ok()?;
                self.read_aheads.cursors().note_found(id, (found.offset, found.position));
                found.position
            }
        };
        let is_missing = want.segment.cached_ranges.upgrade()?.at(position).is_none();
        let fragment_bytes =
            source.files().layout().extent_at(position).map(|it| it.bytes() / it.fragments.max(1));
        let bytes = fragment_bytes.filter(|_| is_missing).map_or(0, |bytes| bytes * (count as u64 + 2));
        let (end, is_cached) = (want.segment.durable_end, self.journal().cached());
        let upto = end.min(position + bytes.min(LISTED_BYTES_MAX));
        let mut entries =
            if position < upto { source.fragments(position..upto).await.ok()? } else { Vec::new() };
        entries.retain(|it| it.location.is_some_and(|location| !is_cached(location.address)));
        Some(Listing::new(position, &entries, upto, end, count))
    }

    /// Reads the fragments of all members in the order of their addresses, and copies each member's fragments together.
    async fn read_ahead(&self, members: &[Member]) {
        let ReadAheads { journal, .. } = &*self.read_aheads;
        let gate = &journal.read_gate;
        // Each fragment with the index of its member, and its place in the member's buffer.
        let mut fragments: Vec<(Location, usize, usize)> = Vec::new();
        for (index, member) in members.iter().enumerate() {
            let mut at = 0;
            for fragment in &member.fragments {
                fragments.push((fragment.location, index, at));
                at += fragment.location.len as usize;
            }
        }
        fragments.order_by_key(|(location, ..)| location.address);
        let ranges = &mut fragments.iter().map(|(it, ..)| it.address..it.end()).enumerate();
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
            for (location, member, at) in indexes.iter().map(|index| fragments[*index]) {
                let from = (location.address.position - range.start.position) as usize;
                let (buffer, valid_bytes) = &mut buffers.borrow_mut()[member];
                match bytes.get(from..from + location.len as usize).filter(|it| location.matches(it)) {
                    Some(fragment) => buffer.bytes_mut()[at..at + fragment.len()].copy_from_slice(fragment),
                    None => *valid_bytes = at.min(*valid_bytes),
                }
            }
        })
        .await;
        for (member, (buffer, valid_bytes)) in members.iter().zip(buffers.into_inner()) {
            let bytes = buffer.seal(size_of(member)).share(0..member.bytes);
            self.read_aheads.cursors().note_gathered(member, &bytes, valid_bytes);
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

impl ReadPath<'_> {
    /// Records that a reader wants the batches from an offset on. Returns its cursor, if read-aheads may be of use.
    pub(crate) fn expect_read(
        &self,
        from: Offset,
        max_bytes: usize,
        fetch: Option<FetchId>,
    ) -> Option<SharedRead> {
        // Only the object store has the offsets below the first segment.
        if from < self.log.segments[0].base || !self.is_scattered(from) || self.log.is_truncating() {
            self.log.read_aheads.cursors().leave(self.log.key, from);
            return None;
        }
        let own = self.log.segments.for_offset(from);
        let end = self.log.read_aheads.cursors().chain(self.log.key, from).and_then(|chain| {
            let end_of = |it: &Segment| {
                it.layout().extents().iter().map(|it| it.addresses.end).rfind(|it| it.chain() == chain)
            };
            self.log.segments.iter().rev().find_map(end_of)
        });
        let want = |it: &Segment, from| {
            let (files, cached_ranges) = (Rc::downgrade(&it.files), Rc::downgrade(&it.cached_ranges));
            let segment = AheadSegment { files, cached_ranges, durable_end: it.durable.end };
            Want { log: self.log.key, segment, from, max_bytes, end }
        };
        let mut cursors = self.log.read_aheads.cursors();
        let id = cursors.want(want(own, from), fetch)?;
        let ends_soon = own.end <= cursors.position(id).unwrap_or(0).saturating_add(max_bytes as u64);
        if ends_soon && own.next < self.log.durable && self.is_scattered(own.next) {
            cursors.want_next(id, want(self.log.segments.for_offset(own.next), own.next));
        }
        let is_sorted = cursors.position(id).is_some_and(|it| own.layout().extent_at(it).is_none());
        Some(SharedRead { read_aheads: self.log.read_aheads.clone(), id, is_sorted })
    }
}
