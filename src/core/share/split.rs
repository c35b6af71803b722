//! Sends a member only its own records of a batch that several members share. A job decompresses the batch once, and a
//! cache keeps the result until the batch is finished.

use crate::BatchSpan;
use bytes::Bytes;
use ringlog_base::job::{Interrupt, Job, JobStep, NEVER};
use ringlog_base::memory::{Holder, Lease, Pool, Share};
use ringlog_base::{Offset, SortedMap};
use ringlog_wire::batch::SplitBatch;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

/// A batch whose records exceed this size when they are decompressed is sent whole.
const SPLIT_BYTES_MAX: u32 = 16 << 20;

/// Approximate memory of an entry without its batch.
const ENTRY_BYTES: usize = 256;

/// A batch of the log, and its records.
#[derive(Debug)]
pub struct SplitEntry {
    pub span: BatchSpan,
    /// `None` if the batch is too large, or can't be decoded.
    split: Option<SplitBatch>,
    /// The batch as it is stored, if it is compressed. It may be smaller than a part of its records.
    compressed: Option<Bytes>,
}

impl SplitEntry {
    /// A batch with the records in some ranges, that is no larger than the stored batch. `None` if there is none but that.
    #[must_use]
    pub fn select(&self, offsets: &[Range<Offset>]) -> Option<Bytes> {
        let split = self.split.as_ref()?;
        let whole = self.compressed.as_ref().filter(|whole| whole.len() <= split.selected_bytes(offsets));
        Some(whole.cloned().unwrap_or_else(|| split.select(offsets)))
    }

    /// Whether `select` returns a batch.
    #[must_use]
    pub fn is_split(&self) -> bool {
        self.split.is_some()
    }

    fn bytes(&self) -> usize {
        ENTRY_BYTES
            + self.split.as_ref().map_or(0, SplitBatch::bytes)
            + self.span.runs.as_deref().map_or(0, size_of_val)
            + self.compressed.as_ref().map_or(0, Bytes::len)
    }
}

/// Splits batches, one in each step.
pub struct SplitJob {
    /// In descending order.
    batches: Vec<(BatchSpan, Bytes)>,
    done: Vec<SplitEntry>,
    done_bytes: usize,
}

impl SplitJob {
    #[must_use]
    pub fn new(mut batches: Vec<(BatchSpan, Bytes)>) -> Self {
        batches.reverse();
        SplitJob { batches, done: Vec::new(), done_bytes: 0 }
    }

    /// The batches that the job has come to.
    #[must_use]
    pub fn finish(self) -> Vec<SplitEntry> {
        self.done
    }
}

impl Job for SplitJob {
    fn step(&mut self, interrupt: Option<Interrupt<'_>>) -> JobStep {
        let Some((span, batch)) = self.batches.last() else { return JobStep::Done };
        let split = SplitBatch::new(batch, SPLIT_BYTES_MAX, interrupt.unwrap_or(NEVER)).ok();
        if split.is_none() && interrupt.is_some_and(|is_late| is_late()) {
            return JobStep::Interrupted;
        }
        // A slice would keep a whole block of the log in memory.
        let compressed = (span.is_compressed && split.is_some()).then(|| Bytes::copy_from_slice(batch));
        let runs = split.as_ref().filter(|_| span.is_sparse).map(|split| split.runs().collect());
        let entry = SplitEntry { span: BatchSpan { runs, ..span.clone() }, split, compressed };
        self.done_bytes += entry.bytes();
        self.done.push(entry);
        self.batches.pop();
        if self.batches.is_empty() { JobStep::Done } else { JobStep::More }
    }

    fn grown_bytes(&self) -> usize {
        self.done_bytes
    }
}

/// The number of a share partition, and the end offset of a batch.
type Key = (u64, Offset);

#[derive(Debug)]
struct Cached {
    entry: Rc<SplitEntry>,
    /// The time of the last use, and the key in `SplitCache::by_use`.
    used: (u64, u64),
    _memory: Lease,
}

/// The split batches of one shard. When its part of the pool is full, the batch that was used longest ago goes.
#[derive(Debug)]
pub struct SplitCache {
    pool: Arc<Pool>,
    holder: Holder,
    entries: SortedMap<Key, Cached>,
    by_use: SortedMap<(u64, u64), Key>,
    uses: u64,
}

impl SplitCache {
    #[must_use]
    pub fn new(pool: Arc<Pool>, holder: Holder) -> Self {
        SplitCache { pool, holder, entries: SortedMap::new(), by_use: SortedMap::new(), uses: 0 }
    }

    /// The batch of a share partition that has an offset.
    pub fn find(&mut self, now_ms: u64, owner: u64, offset: Offset) -> Option<Rc<SplitEntry>> {
        let (key, cached) = self.entries.range_mut((owner, offset + 1)..=(owner, Offset::MAX)).next()?;
        if cached.entry.span.offsets.start > offset {
            return None;
        }
        self.uses += 1;
        self.by_use.remove(&std::mem::replace(&mut cached.used, (now_ms, self.uses)));
        self.by_use.insert(cached.used, *key);
        Some(cached.entry.clone())
    }

    /// Takes memory from the pool, and drops batches for it if necessary.
    pub fn reserve(&mut self, bytes: usize) -> Option<Lease> {
        loop {
            if let Some(lease) = self.pool.try_lease(self.holder, bytes, Share::ThreeQuarters) {
                return Some(lease);
            }
            self.entries.remove(&self.by_use.pop_first()?.1);
        }
    }

    /// Keeps a batch, if there is memory for it.
    pub fn insert(&mut self, now_ms: u64, owner: u64, entry: &Rc<SplitEntry>) {
        let Some(_memory) = self.reserve(entry.bytes()) else { return };
        self.uses += 1;
        let (key, used) = ((owner, entry.span.offsets.end), (now_ms, self.uses));
        self.by_use.insert(used, key);
        let replaced = self.entries.insert(key, Cached { entry: entry.clone(), used, _memory });
        replaced.inspect(|cached| _ = self.by_use.remove(&cached.used));
    }

    /// Drops the batches of a share partition that end at an offset, or before it.
    pub fn drop_upto(&mut self, owner: u64, end: Offset) {
        for (_, cached) in self.entries.extract_if((owner, Offset::MIN)..=(owner, end), |_, _| true) {
            self.by_use.remove(&cached.used);
        }
    }

    /// Drops the batches that weren't used since a time, because other shards share the pool.
    pub fn drop_unused(&mut self, since_ms: u64) {
        for (_, key) in self.by_use.extract_if(..(since_ms, 0), |_, _| true) {
            self.entries.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::LeaderEpoch;
    use ringlog_base::job::RunningJob;
    use ringlog_wire::batch::{BatchBuilder, Codec, records};

    /// A batch of 1,000 records of 100 equal bytes.
    fn entry(first: Offset) -> Rc<SplitEntry> {
        let batch =
            (0..1000).fold(BatchBuilder::new(Codec::Gzip, 0), |it, _| it.record(0, None, Some(&[7; 100])));
        let batch = batch.build_at(first, LeaderEpoch(0));
        let span = BatchSpan {
            offsets: first..first + 1000,
            bytes: batch.len(),
            has_records: true,
            is_compressed: true,
            ..BatchSpan::default()
        };
        let job = RunningJob::new(Box::new(SplitJob::new(vec![(span, batch)]))).run_here();
        Rc::new(job.into_job::<SplitJob>().finish().remove(0))
    }

    #[test]
    fn a_member_gets_its_records_or_the_compressed_batch_whichever_is_smaller() {
        let sent = |offsets| records(&entry(0).select(&[offsets]).unwrap()).unwrap().len();
        assert_eq!([sent(5..8), sent(0..500)], [3, 1000]);
    }

    #[test]
    fn batches_go_when_they_are_finished_or_unused_or_in_the_way() {
        let pool = Pool::new(entry(0).bytes() * 7 / 2);
        let mut cache = SplitCache::new(pool.clone(), Holder::default());
        let kept = |cache: &SplitCache| cache.entries.keys().map(|(_, end)| end / 1000).collect::<Vec<_>>();
        (0..2).for_each(|nth| cache.insert(1, 7, &entry(nth * 1000)));
        assert_eq!(
            [(7, 999), (7, 2000), (6, 5)].map(|(owner, offset)| cache.find(2, owner, offset).is_some()),
            [true, false, false]
        );
        cache.insert(3, 7, &entry(2000));
        assert_eq!(kept(&cache), [1, 3]);
        cache.drop_upto(7, 2999);
        assert_eq!(kept(&cache), [3]);
        cache.drop_unused(4);
        assert_eq!((pool.used(), cache.by_use.len()), (0, 0));
    }
}
