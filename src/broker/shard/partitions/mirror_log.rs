//! Appends the batches that a mirror has fetched from another cluster. The leader appends them as a follower would, and
//! replicates them like any others.

use super::copied_producers::CopiedProducers;
use ringlog_base::{LeaderEpoch, Offset, TopicPartition};
use ringlog_log::producers::ProducerInfo;
use ringlog_log::state::PriorState;
use ringlog_mirror::reversal::LogOutline;
use ringlog_mirror::{Batch, LocalLog};
use ringlog_replica::ReplicaEvent;
use ringlog_shard_context::log_access::MirrorLog;
use ringlog_shard_replicas::{Replicas, move_log_start, tier};
use ringlog_storage::{Health, LogState, Truncation};
use ringlog_wire::batch::EndMarker;
use std::rc::Rc;
use std::time::Duration;

/// The pause after the active controller has failed to move the start of a tiered copy.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A backlog is copied at most this far ahead of its uploads. Both limits are well above what begins an upload.
const WAITING_SEGMENTS_MAX: u64 = 16;
const WAITING_BYTES_MAX: u64 = 128 << 20;

/// The partitions of a shard, as its mirrors use them.
pub(super) struct MirrorLogs {
    pub(super) health: Health,
    pub(super) replicas: Rc<Replicas>,
    pub(super) producers: Rc<CopiedProducers>,
}

impl MirrorLogs {
    /// Whether a partition is tiered, and starts before an offset in the metadata.
    fn has_tier_before(&self, key: TopicPartition, start: Offset) -> bool {
        let view = self.replicas.node().view().read();
        view.is_tiered(key.topic) && view.tier().head(key).is_none_or(|head| head.start < start)
    }

    /// Begins to move the start of a tiered partition, unless an earlier request is under way.
    fn request_start(&self, key: TopicPartition, start: Offset) {
        let Some(mut partition) = self.replicas.get_mut(key).filter(|it| it.tier().requested_start.is_none())
        else {
            return;
        };
        partition.tier_mut().requested_start = Some(start);
        let (replicas, epoch) = (self.replicas.clone(), partition.replica().log().epoch());
        self.replicas.node().world().spawn(async move {
            if tier::delete_records(&replicas, key, epoch, start).await.is_err() {
                replicas.node().world().sleep(RETRY_PAUSE).await;
            }
            replicas.get_mut(key).into_iter().for_each(|mut it| it.tier_mut().requested_start = None);
        });
    }
}

impl MirrorLog for MirrorLogs {
    fn led(&self, key: TopicPartition) -> Option<LocalLog> {
        self.replicas.with(key, |partition| {
            let (replica, log) = (partition.replica(), partition.replica().log());
            (replica.is_serving() && partition.state() != LogState::Offline).then(|| LocalLog {
                leader_epoch: log.epoch(),
                start: log.earliest(),
                end: log.log_end(),
                last_epoch: log.last_epoch(),
                replicated_end: replica.replicated_end(),
                tombstone_retention_ms: log.rules().compacted.then_some(log.rules().delete_retention_ms),
            })
        })?
    }

    fn copying(&self, key: TopicPartition) -> Option<LocalLog> {
        let is_open = self.replicas.with(key, |it| {
            let is_skipping = it.tier().requested_start > Some(it.replica().log().log_end());
            it.replica().is_copying_source() && it.state() == LogState::Online && !is_skipping
        })?;
        // An append after the last flush would turn a clean shutdown into an unclean one.
        let is_ready = is_open
            && !self.replicas.reader().marks(key).is_truncating
            && !self.replicas.node().is_draining();
        self.led(key).filter(|_| is_ready)
    }

    fn has_room(&self, key: TopicPartition) -> bool {
        // The link itself waits for an only disk, so that its next fetch overlaps with the writes.
        !self.replicas.node().info().log_dirs.are_several() || self.replicas.writer().room(key) > 0
    }

    fn awaits_uploads(&self, key: TopicPartition) -> bool {
        self.replicas.with(key, |it| it.tier().waiting_bytes).is_some_and(|bytes| {
            let conf = self.replicas.reader().conf(key);
            let keeps_less = conf.copy.is_some_and(|total| {
                (total.retention_ms, total.retention_bytes) != (conf.retention_ms, conf.retention_bytes)
            });
            conf.is_tiered
                && keeps_less
                && bytes > WAITING_BYTES_MAX.min(WAITING_SEGMENTS_MAX * conf.segment_bytes)
        })
    }

    fn is_uncompactable(&self, key: TopicPartition) -> bool {
        self.health.is_uncompactable(key)
    }

    fn outline(&self, key: TopicPartition, epoch: LeaderEpoch) -> Option<LogOutline> {
        let LocalLog { leader_epoch, end, .. } = self.led(key)?;
        let (newest_ms, was_compacted) =
            (self.newest_ms(key), self.replicas.reader().marks(key).first_dirty > 0);
        let uploaded_end = self.replicas.node().view().read().tier().head(key).map_or(0, |head| head.end());
        self.replicas.with(key, |it| LogOutline {
            partition: key,
            leader_epoch,
            start: it.replica().log().earliest(),
            end,
            epoch_end: it.replica().log().epoch_end(epoch),
            newest_ms,
            is_compacted: it.replica().log().rules().compacted || was_compacted,
            uploaded_end,
        })
    }

    fn newest_ms(&self, key: TopicPartition) -> i64 {
        self.replicas.reader().largest_timestamp(key)
    }

    fn open_transactions(&self, key: TopicPartition, most: usize) -> Vec<ProducerInfo> {
        let open = self.replicas.with(key, |partition| {
            let producers = partition.replica().log().producers();
            // Most partitions have no transaction, and may have many producers.
            let most = producers.transactions().first_unstable().map_or(0, |_| most);
            producers.describe().filter(|it| it.open_offset >= 0).take(most).collect()
        });
        open.unwrap_or_default()
    }

    fn append(&self, key: TopicPartition, batches: &[Batch]) {
        let node = self.replicas.node();
        let now_ms = node.agreed_now().wall_ms;
        self.producers.watch(key, || {
            self.replicas.change_in_task(|table, pending| {
                let partition = table.get_mut(key).expect("the caller has found the log");
                for Batch { meta, bytes } in batches {
                    let event = ReplicaEvent::Copied { meta: *meta, marker: EndMarker::read(bytes), now_ms };
                    partition.offer(event, bytes, pending).expect("the caller has checked the batches");
                    self.replicas.writer().append_copy(key, bytes, meta, now_ms);
                    partition.count_produced(meta);
                    node.metrics().mirrored_bytes_total.add(bytes.len() as u64);
                }
                self.replicas.writer().commit();
            })
        });
    }

    fn restart(&self, key: TopicPartition, at: Offset) {
        // The head moves first, or a crash would leave a gap between the store and the disk.
        if self.has_tier_before(key, at) {
            return self.request_start(key, at);
        }
        self.replicas.writer().truncate(key, Truncation::Restart(at), PriorState::default());
    }

    fn move_start(&self, key: TopicPartition, towards: Offset) {
        let target = self.replicas.with(key, |partition| {
            let log = partition.replica().log();
            Some(towards.min(log.high_watermark()).min(log.durable())).filter(|it| *it > log.earliest())
        });
        let Some(target) = target.flatten() else { return };
        if self.has_tier_before(key, target) {
            return self.request_start(key, target);
        }
        self.replicas.change_in_task(|table, pending| {
            let partition = table.get_mut(key).expect("the caller has found the log");
            move_log_start(&self.replicas, partition, target, pending);
        });
        self.replicas.writer().free_deleted_segments(key);
    }
}
