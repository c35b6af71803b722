//! Puts a member's records into its response: whole batches where it has most of their records, and otherwise only its own.

use bytes::Bytes;
use ringlog_base::job::RunningJob;
use ringlog_base::{Offset, SortedMap};
use ringlog_io::resize_work_memory;
use ringlog_shard_context::log_access::ShareRead;
use ringlog_shard_context::node::NodeContext;
use ringlog_share::{Acquired, BatchSpan, SplitCache, SplitEntry, SplitJob};
use ringlog_wire::batch::window_bytes;
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;

/// A smaller batch is always sent whole.
const SPLIT_BYTES_MIN: usize = 1 << 10;

/// An uncompressed batch up to this size is split on the shard whenever that is needed, which is cheaper than a job.
const SPLIT_HERE_BYTES_MAX: usize = 64 << 10;

/// A split batch that no member has needed for this long is dropped.
const SPLIT_UNUSED_MS_MAX: u64 = 10_000;

/// The acquired offsets within a batch.
pub(super) fn own_offsets(acquired: &[Acquired], batch: &BatchSpan) -> Vec<Range<Offset>> {
    let Range { start, end } = batch.offsets;
    let own = acquired[acquired.partition_point(|it| it.offsets.end <= start)..].iter();
    own.take_while(|it| it.offsets.start < end)
        .map(|it| it.offsets.start.max(start)..it.offsets.end.min(end))
        .collect()
}

fn is_worth_splitting(own: &[Range<Offset>], batch: &BatchSpan) -> bool {
    let count: Offset = own.iter().map(|offsets| offsets.end - offsets.start).sum();
    batch.bytes >= SPLIT_BYTES_MIN && count > 0 && 4 * count < 3 * (batch.offsets.end - batch.offsets.start)
}

/// One share partition's entries in the shard's cache of split batches.
pub(super) struct Splits {
    node: Rc<NodeContext>,
    cache: Rc<RefCell<SplitCache>>,
    /// Identifies the share partition in the cache.
    number: u64,
    is_closed: Cell<bool>,
}

impl Splits {
    pub(super) fn new(node: Rc<NodeContext>, cache: Rc<RefCell<SplitCache>>, number: u64) -> Self {
        Splits { node, cache, number, is_closed: Cell::default() }
    }

    pub(super) fn drop_upto(&self, offset: Offset) {
        self.cache.borrow_mut().drop_upto(self.number, offset);
    }

    pub(super) fn drop_unused(&self) {
        self.cache.borrow_mut().drop_unused(self.node.now().mono_ms.saturating_sub(SPLIT_UNUSED_MS_MAX));
    }

    /// Drops all entries, and keeps running jobs from adding more.
    pub(super) fn close(&self) {
        self.is_closed.set(true);
        self.drop_upto(Offset::MAX);
    }

    /// The split batch that has an offset.
    pub(super) fn find(&self, offset: Offset) -> Option<Rc<SplitEntry>> {
        self.cache.borrow_mut().find(self.node.now().mono_ms, self.number, offset)
    }

    /// Finds out which offsets the sparse batches of a read still have.
    pub(super) async fn find_runs(&self, read: &mut ShareRead) {
        let entries = self.entries(read, |_, span| span.is_sparse && span.has_records).await;
        for span in &mut read.spans {
            span.runs = entries.get(&span.offsets.start).and_then(|entry| entry.span.runs.clone());
        }
    }

    /// Splits some batches of a read, or finds them in the cache. Returns them by their first offsets.
    async fn entries(
        &self,
        read: &ShareRead,
        is_wanted: impl Fn(usize, &BatchSpan) -> bool,
    ) -> SortedMap<Offset, Rc<SplitEntry>> {
        let (mut entries, mut here, mut large) = (SortedMap::new(), Vec::new(), Vec::new());
        let batches = read.batches.headers.iter().zip(&read.spans).enumerate();
        for (_, (header, span)) in batches.filter(|(nth, (_, span))| is_wanted(*nth, span)) {
            // Compaction may have changed the batch since it was split.
            match self.find(span.offsets.start).filter(|entry| entry.span.bytes == span.bytes) {
                Some(entry) => drop(entries.insert(span.offsets.start, entry)),
                None if span.is_compressed || span.bytes > SPLIT_HERE_BYTES_MAX => {
                    large.push((span.clone(), read.batches.whole(header)))
                }
                None => here.push((span.clone(), read.batches.whole(header))),
            }
        }
        if !here.is_empty() {
            let job: SplitJob = RunningJob::new(Box::new(SplitJob::new(here))).run_here().into_job();
            entries.extend(job.finish().into_iter().map(|entry| (entry.span.offsets.start, Rc::new(entry))));
        }
        if !large.is_empty() {
            entries
                .extend(self.split(large).await.into_iter().map(|entry| (entry.span.offsets.start, entry)));
        }
        entries
    }

    /// Adds the batches of a read that have acquired records.
    pub(super) async fn add_batches(
        &self,
        read: &ShareRead,
        acquired: &[Acquired],
        records: &mut Vec<Bytes>,
    ) {
        let own: Vec<_> = read.spans.iter().map(|span| own_offsets(acquired, span)).collect();
        let entries = self.entries(read, |nth, span| is_worth_splitting(&own[nth], span)).await;
        let batches = read.batches.headers.iter().zip(&read.spans).zip(&own);
        let mut whole: Range<u64> = 0..0;
        for (((meta, position), span), own) in batches.filter(|(_, own)| !own.is_empty()) {
            let selected = entries.get(&span.offsets.start).and_then(|entry| entry.select(own));
            let end = position + meta.bytes as u64;
            if selected.is_some() || whole.end != *position {
                records.extend(read.batches.slices(whole));
                whole = if selected.is_some() { end..end } else { *position..end };
                records.extend(selected);
            }
            whole.end = end;
        }
        records.extend(read.batches.slices(whole));
    }

    /// Splits batches on a helper thread, as far as there is memory, and keeps them for the next members.
    async fn split(&self, batches: Vec<(BatchSpan, Bytes)>) -> Vec<Rc<SplitEntry>> {
        let (mut window, mut memory) = (self.node.work_memory(), None);
        let window_bytes = batches.iter().map(|(_, batch)| window_bytes(batch)).max().unwrap_or(0);
        resize_work_memory(self.node.world(), &mut window, window_bytes).await;
        let has_memory = |job: &RunningJob| {
            drop(memory.take());
            memory = self.cache.borrow_mut().reserve(job.grown_bytes());
            memory.is_some()
        };
        let job: SplitJob = self.node.run_job(Box::new(SplitJob::new(batches)), has_memory).await.into_job();
        drop((window, memory));
        let entries: Vec<_> = job.finish().into_iter().map(Rc::new).collect();
        if !self.is_closed.get() {
            entries.iter().for_each(|entry| {
                self.cache.borrow_mut().insert(self.node.now().mono_ms, self.number, entry)
            });
        }
        entries
    }
}
