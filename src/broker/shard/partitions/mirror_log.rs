//! Appends the batches that a mirror has fetched from another cluster. The leader appends them as a follower would, and
//! replicates them like any others.

use ringlog_base::{LeaderEpoch, Offset, TopicPartition};
use ringlog_log::producers::ProducerInfo;
use ringlog_mirror::reversal::LogOutline;
use ringlog_mirror::{Batch, LocalLog};
use ringlog_replica::ReplicaEvent;
use ringlog_shard_context::log_access::MirrorLog;
use ringlog_shard_replicas::{Replicas, move_log_start};
use ringlog_storage::{LogState, Truncation};
use ringlog_wire::batch::EndMarker;
use std::rc::Rc;

/// The partitions of a shard, as its mirrors use them.
pub(super) struct MirrorLogs {
    pub(super) replicas: Rc<Replicas>,
}

impl MirrorLog for MirrorLogs {
    fn led(&self, key: TopicPartition) -> Option<LocalLog> {
        self.replicas.with(key, |partition| {
            let (replica, log) = (partition.replica(), partition.replica().log());
            (replica.is_serving() && partition.state() != LogState::Offline).then(|| LocalLog {
                leader_epoch: log.epoch(),
                start: log.log_start(),
                end: log.log_end(),
                last_epoch: log.last_epoch(),
                replicated_end: replica.replicated_end(),
                tombstone_retention_ms: log.rules().compacted.then_some(log.rules().delete_retention_ms),
            })
        })?
    }

    fn copying(&self, key: TopicPartition) -> Option<LocalLog> {
        let is_open = self
            .replicas
            .with(key, |it| it.replica().is_copying_source() && it.state() == LogState::Online)?;
        // An append after the last flush would turn a clean shutdown into an unclean one.
        let is_ready =
            is_open && !self.replicas.reader(key).is_truncating() && !self.replicas.node().is_draining();
        self.led(key).filter(|_| is_ready)
    }

    fn outline(&self, key: TopicPartition, epoch: LeaderEpoch) -> Option<LogOutline> {
        let LocalLog { leader_epoch, end, .. } = self.led(key)?;
        let (newest_ms, was_compacted) = (self.newest_ms(key), self.replicas.reader(key).first_dirty() > 0);
        self.replicas.with(key, |it| LogOutline {
            partition: key,
            leader_epoch,
            start: it.replica().log().earliest(),
            end,
            epoch_end: it.replica().log().epoch_end(epoch),
            newest_ms,
            is_compacted: it.replica().log().rules().compacted || was_compacted,
            is_tiered: it.may_be_tiered(),
        })
    }

    fn newest_ms(&self, key: TopicPartition) -> i64 {
        self.replicas.appender(key).largest_timestamp()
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
        let now_ms = node.world().wall_ms();
        self.replicas.change_in_task(|table, pending| {
            let partition = table.get_mut(key).expect("the caller has found the log");
            for Batch { meta, bytes } in batches {
                let event = ReplicaEvent::Copied { meta: *meta, marker: EndMarker::read(bytes), now_ms };
                partition.offer(event, bytes, pending).expect("the caller has checked the batches");
                self.replicas.appender(key).append_copy(bytes, meta, now_ms);
                partition.count_produced(meta);
                node.metrics().mirrored_bytes_total.add(bytes.len() as u64);
            }
            self.replicas.storage().commit();
        });
    }

    fn restart(&self, key: TopicPartition, at: Offset) {
        self.replicas.storage().truncate(key, Truncation::Restart(at));
    }

    fn move_start(&self, key: TopicPartition, towards: Offset) {
        self.replicas.change_in_task(|table, pending| {
            let partition = table.get_mut(key).expect("the caller has found the log");
            let log = partition.replica().log();
            let target = towards.min(log.high_watermark()).min(log.durable());
            move_log_start(&self.replicas, partition, target, pending);
        });
        self.replicas.storage().free_deleted_segments(key);
    }
}
