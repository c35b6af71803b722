//! Lets a replica delete and compact its records when the store can do without them.
//!
//! The metadata says only what was uploaded. The store may have lost it since, so each replica looks for the blocks of its
//! segments just before it deletes them. It keeps what the store lacks, and the leader's audit uploads that again.

use super::downloads::Downloads;
use ringlog_backup::{Depth, probe};
use ringlog_base::{Offset, SortedSet, TopicPartition, WorkQueue};
use ringlog_cluster::Topic;
use ringlog_io::ObjectError;
use ringlog_log::retention::{RetentionLimits, count_deletable};
use ringlog_metrics::condition::StoreWork;
use ringlog_shard_replicas::Partition;
use ringlog_storage::LogConf;
use ringlog_tier::PositionHistory;
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;

const CHECKS_AT_ONCE: usize = 16;
/// A large backlog of segments is deleted in steps of this many blocks.
const BLOCKS_PER_CHECK: usize = 512;

pub(super) struct Deletions {
    downloads: Rc<Downloads>,
    queue: WorkQueue<TopicPartition>,
    /// The replicas that wait for a check, or are being checked.
    busy: RefCell<SortedSet<TopicPartition>>,
    /// The replicas whose check has failed in this interval.
    failed: RefCell<SortedSet<TopicPartition>>,
    history: Cell<PositionHistory>,
}

impl Deletions {
    pub(super) fn new(downloads: &Rc<Downloads>) -> Rc<Self> {
        let (queue, (busy, failed, history)) = (WorkQueue::new(CHECKS_AT_ONCE), Default::default());
        Rc::new(Deletions { downloads: downloads.clone(), queue, busy, failed, history })
    }

    pub(super) fn end_interval(&self) {
        let node = self.downloads.node();
        let (now_ms, interval) = (node.agreed_now().wall_ms, node.conf().remote.upload_interval);
        self.history.update(|it| it.observed(&node.view().read(), now_ms, interval));
        self.failed.take();
    }

    pub(super) fn survey(self: &Rc<Self>, partition: &mut Partition) {
        let (key, node) = (partition.key(), self.downloads.node());
        if partition.tier().head().is_none() {
            return;
        }
        if partition.replica().log().rules().compacted {
            let has_groups = node.view().read().topic_by_id(key.topic).is_some_and(Topic::has_group_state);

            partition.tier_mut().history_start = if has_groups {
                self.history
                    .get()
                    .compactable_end(self.downloads.replicas().reader().segments_after(key, 0).into_iter())
            } else {
                Offset::MAX
            };
        } else if self.due_offsets(partition).is_some()
            && !self.failed.borrow().contains(&key)
            && self.busy.borrow_mut().insert(key)
        {
            self.queue.push(key, || node.world().spawn(self.clone().check_task()));
        }
    }

    /// The offsets that the local retention would delete now, if the store is still to be asked for them.
    fn due_offsets(&self, partition: &Partition) -> Option<Range<Offset>> {
        let (local, key) = (self.downloads.replicas().reader(), partition.key());
        let (head, log) = (partition.tier().head()?, partition.replica().log());
        let high_watermark = head.restorable_end.min(log.high_watermark());
        let from = partition.tier().deletable_end().max(log.log_start());
        if from >= high_watermark {
            return None;
        }
        let now_ms = local.expired_at_ms(key, high_watermark)?;
        let LogConf { retention_ms, retention_bytes, .. } = local.conf(key);
        let limits = RetentionLimits { retention_ms, retention_bytes, log_start: from, high_watermark };
        let segments: Vec<_> = local.segments_after(key, Offset::MIN).into_iter().map(|(_, it)| it).collect();
        // The first segment may be due although its timestamps lie in the future.
        let last = segments.get(count_deletable(&segments, &limits, now_ms).saturating_sub(1))?;
        Some(from..last.next_offset).filter(|it| !it.is_empty())
    }

    async fn check_task(self: Rc<Self>) {
        let node = self.downloads.node();
        loop {
            node.world().yield_now().await;
            let Some(key) = self.queue.pop() else { return };
            if let Err(error) = self.check(key).await {
                self.failed.borrow_mut().insert(key);
                if error.is_loss() {
                    node.objects().suspect_index(key);
                }
                let why = format!("{} keeps its oldest segments, because {error}", node.name_of(key));
                node.note_store_work(StoreWork::Download, Some(why));
            }
            self.busy.borrow_mut().remove(&key);
        }
    }

    async fn check(&self, key: TopicPartition) -> Result<(), ObjectError> {
        let (replicas, node) = (self.downloads.replicas(), self.downloads.node());
        let due = |it: &Partition| it.tier().head().copied().zip(self.due_offsets(it));
        while let Some((head, offsets)) = replicas.with(key, due).flatten() {
            let depth = replicas.leads(key).map_or(Depth::LastByte, |_| node.leaders_depth());
            let (end, _) = probe(node.objects(), &head, offsets, BLOCKS_PER_CHECK, depth).await?;
            let Some(mut partition) = replicas.get_mut(key) else { break };
            let found_end = end.min(partition.tier().head().map_or(0, |it| it.end()));
            partition.tier_mut().found_end = found_end;
            replicas.writer().request_retention(key);
        }
        Ok(())
    }
}
