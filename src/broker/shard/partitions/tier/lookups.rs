//! Searches the object store for the first record with at least a given timestamp. These searches have their own queue, so
//! that a slow store doesn't hold up those in local logs.

use super::downloads::{Downloads, Missing};
use crate::BrokerRuntime;
use bytes::Bytes;
use ringlog_base::{Offset, TopicPartition, WorkQueue};
use ringlog_io::{ObjectError, ObjectErrorKind, World, resize_work_memory};
use ringlog_storage::{TimestampAndOffset, search_batch};
use ringlog_tier::{Entry, Index};
use ringlog_wire::batch::window_bytes;
use std::rc::Rc;
use std::time::Duration;

const LOOKUPS_AT_ONCE: usize = 16;
/// A search fails after this time, before clients and the console give up on the broker. Its downloads go on.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Takes the record, or `None` if only the local log can have it.
type Then = Box<dyn FnOnce(Result<Option<TimestampAndOffset>, ObjectError>)>;

pub(crate) struct RemoteLookups<B: BrokerRuntime> {
    downloads: Rc<Downloads<B>>,
    /// Each search with its timestamp and its deadline.
    queue: WorkQueue<(TopicPartition, i64, Duration, Then)>,
}

impl<B: BrokerRuntime> RemoteLookups<B> {
    pub(super) fn new(downloads: &Rc<Downloads<B>>) -> Rc<Self> {
        Rc::new(RemoteLookups { downloads: downloads.clone(), queue: WorkQueue::new(LOOKUPS_AT_ONCE) })
    }

    /// Searches the records before the local log. A task calls `then`.
    pub(crate) fn look_up(self: &Rc<Self>, key: TopicPartition, timestamp: i64, then: Then) {
        let world = self.downloads.node().world();
        let search = (key, timestamp, world.mono() + TIMEOUT, then);
        self.queue.push(search, || world.spawn(self.clone().lookup_task()));
    }

    async fn lookup_task(self: Rc<Self>) {
        let node = self.downloads.node();
        loop {
            node.world().yield_now().await;
            let Some((key, timestamp, deadline, then)) = self.queue.pop() else { return };
            let mut outcome = Err(ObjectErrorKind::Unavailable.because("the search took too long"));
            if let Some(left) = deadline.checked_sub(node.world().mono()) {
                node.within(left, async { outcome = self.search(key, timestamp).await }).await;
            }
            then(outcome);
        }
    }

    async fn search(
        &self,
        key: TopicPartition,
        timestamp: i64,
    ) -> Result<Option<TimestampAndOffset>, ObjectError> {
        let (downloads, node, mut from) = (&self.downloads, self.downloads.node(), 0);
        while let Some((start, entry)) = downloads.wait(&|| self.next_block(key, timestamp, from)).await? {
            let block = downloads.wait(&|| downloads.block(key, entry.location)).await?;
            downloads.release_block(entry.location);
            for (meta, batch) in block.batches_from(start).filter(|(meta, _)| meta.max_timestamp >= timestamp)
            {
                let mut memory = node.work_memory();
                resize_work_memory(node.world(), &mut memory, batch.len() + window_bytes(batch)).await;
                // As in the local log, a consumer that starts at an undecodable batch misses nothing.
                let found = search_batch(node.world(), Bytes::copy_from_slice(batch), timestamp, start).await;
                if let Some((offset, timestamp)) =
                    found.unwrap_or(Some((meta.base_offset.max(start), meta.max_timestamp)))
                {
                    return Ok(Some(TimestampAndOffset {
                        offset,
                        timestamp,
                        leader_epoch: meta.leader_epoch,
                    }));
                }
            }
            from = entry.summary.end;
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
