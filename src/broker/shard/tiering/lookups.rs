//! Searches the object store for the first record with at least a given timestamp. These searches have their own queue, so
//! that a slow store doesn't hold up those in local logs. A search takes as long as its client waits.

use super::downloads::Downloads;
use bytes::Bytes;
use ringlog_base::{ErrorCode, Offset, SortedMap, TopicPartition};
use ringlog_cluster::Location;
use ringlog_io::{ObjectError, ObjectErrorKind, resize_work_memory};
use ringlog_replica::call::Patience;
use ringlog_shard_replicas::remote::{AfterLookup, Missing};
use ringlog_storage::{TimestampAndOffset, search_batch};
use ringlog_tier::{Entry, Index};
use ringlog_wire::batch::window_bytes;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

/// The cache decides how many of their downloads run at the same time.
const LOOKUPS_AT_ONCE: usize = 64;
/// How often the searches check whether their clients still wait.
const REVIEW_PAUSE: Duration = Duration::from_millis(250);
/// One failed partition fails the whole call of some clients, so a search gets further attempts.
const RETRIES: usize = 2;
/// An attempt that has failed after a longer time isn't repeated, because it holds up its connection's other responses.
const RETRIED_TIME_MAX: Duration = Duration::from_secs(25);
const RESULTS_MAX: usize = 4096;

/// `None` if only the local log can have the record.
type Found = Option<TimestampAndOffset>;

struct Search {
    key: TopicPartition,
    timestamp: i64,
    since: Duration,
    patience: Patience,
    then: AfterLookup,
}

impl Search {
    fn is_given_up(&self, now: Duration) -> bool {
        self.patience.is_over(now.saturating_sub(self.since))
    }
}

pub(crate) struct RemoteLookups {
    downloads: Rc<Downloads>,
    queue: RefCell<VecDeque<Search>>,
    tasks: Cell<usize>,
    next_review: Cell<Duration>,
    /// The results by block, first offset and timestamp. A client that repeats its request after a timeout would
    /// otherwise download the same blocks again, and never get further.
    results: RefCell<SortedMap<(Location, Offset, i64), Found>>,
}

impl RemoteLookups {
    pub(super) fn new(downloads: &Rc<Downloads>) -> Rc<Self> {
        let (queue, tasks, next_review, results) = Default::default();
        Rc::new(RemoteLookups { downloads: downloads.clone(), queue, tasks, next_review, results })
    }

    /// Searches the records before the local log. A task calls `then`.
    pub(crate) fn look_up(
        self: &Rc<Self>,
        key: TopicPartition,
        timestamp: i64,
        patience: Patience,
        then: AfterLookup,
    ) {
        let world = self.downloads.node().world();
        self.queue.borrow_mut().push_back(Search { key, timestamp, since: world.mono(), patience, then });
        if self.tasks.get() < LOOKUPS_AT_ONCE {
            self.tasks.update(|count| count + 1);
            world.spawn(self.clone().lookup_task());
        }
    }

    async fn lookup_task(self: Rc<Self>) {
        let node = self.downloads.node();
        loop {
            node.world().yield_now().await;
            let Some(search) = self.queue.borrow_mut().pop_front() else { break };
            let (mut work, mut outcome) =
                (pin!(self.search_with_retries(search.key, search.timestamp)), None);
            while outcome.is_none() && !search.is_given_up(node.world().mono()) {
                node.within(REVIEW_PAUSE, async { outcome = Some(work.as_mut().await) }).await;
                self.review_queue();
            }
            (search.then)(outcome.unwrap_or(Err(ErrorCode::RequestTimedOut)));
        }
        self.tasks.update(|count| count - 1);
    }

    fn review_queue(&self) {
        let now = self.downloads.node().world().mono();
        if now >= self.next_review.get() {
            self.next_review.set(now + REVIEW_PAUSE);
            let (given_up, rest) = self.queue.take().into_iter().partition(|it| it.is_given_up(now));
            self.queue.replace(rest);
            given_up.into_iter().for_each(|it| (it.then)(Err(ErrorCode::RequestTimedOut)));
        }
    }

    async fn search_with_retries(&self, key: TopicPartition, timestamp: i64) -> Result<Found, ErrorCode> {
        let world = self.downloads.node().world();
        for _ in 0..=RETRIES {
            let began = world.mono();
            match self.search(key, timestamp).await {
                Ok(found) => return Ok(found),
                Err(error)
                    if error.kind == ObjectErrorKind::Unavailable
                        && world.mono() < began + RETRIED_TIME_MAX => {}
                Err(_) => break,
            }
        }
        Err(ErrorCode::KafkaStorageError)
    }

    async fn search(&self, key: TopicPartition, timestamp: i64) -> Result<Found, ObjectError> {
        let mut from = 0;
        while let Some((start, entry)) =
            self.downloads.wait(&|| self.next_block(key, timestamp, from)).await?
        {
            let known = self.results.borrow().get(&(entry.location, start, timestamp)).copied();
            let found = match known {
                Some(found) => found,
                None => self.search_block(key, entry.location, start, timestamp).await?,
            };
            let mut results = self.results.borrow_mut();
            if results.len() >= RESULTS_MAX {
                results.clear();
            }
            results.insert((entry.location, start, timestamp), found);
            if found.is_some() {
                return Ok(found);
            }
            from = entry.summary.end;
        }
        Ok(None)
    }

    async fn search_block(
        &self,
        key: TopicPartition,
        at: Location,
        start: Offset,
        timestamp: i64,
    ) -> Result<Found, ObjectError> {
        let (downloads, node) = (&self.downloads, self.downloads.node());
        let block = downloads.wait(&|| downloads.block(key, at)).await?;
        downloads.release_block(at);
        for (meta, batch) in block.batches_from(start).filter(|(meta, _)| meta.max_timestamp >= timestamp) {
            let mut memory = node.work_memory();
            resize_work_memory(node.world(), &mut memory, batch.len() + window_bytes(batch)).await;
            // As in the local log, a consumer that starts at an undecodable batch misses nothing.
            let found = search_batch(node.world(), Bytes::copy_from_slice(batch), timestamp, start).await;
            if let Some((offset, timestamp)) =
                found.unwrap_or(Some((meta.base_offset.max(start), meta.max_timestamp)))
            {
                return Ok(Some(TimestampAndOffset { offset, timestamp, leader_epoch: meta.leader_epoch }));
            }
        }
        Ok(None)
    }

    /// The next block before the local log that may have the record, with the first offset that counts.
    fn next_block(
        &self,
        key: TopicPartition,
        timestamp: i64,
        from: Offset,
    ) -> Result<Option<(Offset, Entry)>, Missing> {
        let head = self.downloads.node().view().read().tier().head(key);
        let Some((from, at)) = head.and_then(|it| Some((from.max(it.start), it.manifest?))) else {
            return Ok(None);
        };
        let entry = self.first_in(key, &self.downloads.manifest(key, at)?.index, timestamp, from)?;
        let local_start = self.downloads.replicas().with(key, |it| it.replica().log().log_start());
        Ok(entry.filter(|it| Some(it.start) < local_start).map(|it| (from, it)))
    }

    fn first_in(
        &self,
        key: TopicPartition,
        index: &Index,
        timestamp: i64,
        from: Offset,
    ) -> Result<Option<Entry>, Missing> {
        for entry in index.from(from).iter().filter(|it| it.summary.max_timestamp >= timestamp) {
            let found = if entry.is_page() {
                self.first_in(key, &*self.downloads.page(key, entry.location)?, timestamp, from)?
            } else {
                Some(*entry)
            };
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }
}
