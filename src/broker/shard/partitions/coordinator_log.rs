//! Reads and writes the logs in which coordinators keep their state.

use super::reader::Reader;
use bytes::Bytes;
use futures_lite::future::BoxedLocal;
use ringlog_base::limits::BATCH_HEADER_BYTES;
use ringlog_base::{ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, ReplyTo, TopicPartition};
use ringlog_replica::{AppendOrigin, ReplicaEffects, ReplicaEvent};
use ringlog_shard_context::log_access::{Author, CoordinatorLog, LogPart, LogRecord};
use ringlog_shard_replicas::Replicas;
use ringlog_storage::LogState;
use ringlog_wire::batch::{
    BatchBuilder, BatchContents, BatchMeta, ClientRules, Codec, TRANSACTIONAL, ValidBatch,
    validate_client_batch,
};
use std::rc::Rc;

/// The maximum size of a record without its key and value: its length, attributes and deltas, the lengths of key and
/// value, and the number of headers.
const RECORD_OVERHEAD: usize = 32;

/// The partitions of a shard, as its coordinators use them.
pub(super) struct CoordinatorLogs {
    pub(super) replicas: Rc<Replicas>,
    pub(super) reader: Rc<Reader>,
}

impl CoordinatorLog for CoordinatorLogs {
    fn record_bytes_max(&self, key: TopicPartition) -> usize {
        let table = self.replicas.all();
        let rules = table.get(&key).map(|partition| partition.replica().log().rules());
        let batch_bytes = rules.map_or(0, |rules| rules.max_message_bytes.min(rules.segment_bytes));
        batch_bytes.max(2 * BATCH_HEADER_BYTES) - BATCH_HEADER_BYTES
    }

    fn append_error(&self, key: TopicPartition) -> Option<ErrorCode> {
        let table = self.replicas.all();
        let Some(partition) = table.get(&key) else { return Some(ErrorCode::NotCoordinator) };
        match partition.state() {
            LogState::Offline => Some(ErrorCode::NotCoordinator),
            _ if !partition.replica().is_serving() => Some(ErrorCode::NotCoordinator),
            LogState::Online if partition.replica().has_min_isr() => None,
            LogState::Online | LogState::Stalled => Some(ErrorCode::CoordinatorNotAvailable),
        }
    }

    fn check(&self, key: TopicPartition, author: Author) -> Result<(), ErrorCode> {
        let Author::Producer { id, epoch, guard } = author else { return Ok(()) };
        let table = self.replicas.all();
        let partition = table.get(&key).ok_or(ErrorCode::NotCoordinator)?;
        partition.replica().log().producers().check_group_batch(id, epoch, guard)
    }

    fn append(
        &self,
        key: TopicPartition,
        records: &[LogRecord],
        author: Author,
    ) -> Result<Offset, ErrorCode> {
        let bound = self.record_bytes_max(key);
        let now_ms = self.replicas.node().agreed_now().wall_ms;
        let mut rest = records;
        let mut end = 0;
        while !rest.is_empty() {
            let mut bytes = 0;
            let fits = rest.iter().take_while(|(key, value)| {
                bytes += key.len() + value.as_ref().map_or(0, Bytes::len) + RECORD_OVERHEAD;
                bytes <= bound
            });
            let (these, others) = rest.split_at(fits.count().max(1));
            let mut batch = BatchBuilder::new(Codec::None, now_ms);
            if let Author::Producer { id: ProducerId(id), epoch: ProducerEpoch(epoch), .. } = author {
                batch = batch.producer(id, epoch, 0).attributes(TRANSACTIONAL);
            }
            for (key, value) in these {
                batch = batch.record(now_ms, Some(key), value.as_deref());
            }
            end = self.append_batch(key, &batch.build(), author, now_ms)?;
            rest = others;
        }
        self.replicas.writer().commit();
        Ok(end)
    }

    fn set_marker_error(&self, key: TopicPartition, error: Option<ErrorCode>) {
        if let Some(mut partition) = self.replicas.get_mut(key) {
            partition.set_marker_error(error);
        }
    }

    fn read(
        self: Rc<Self>,
        key: TopicPartition,
        epoch: LeaderEpoch,
        from: Option<Offset>,
    ) -> BoxedLocal<LogPart> {
        Box::pin(async move { self.read_log(key, epoch, from).await })
    }
}

impl CoordinatorLogs {
    /// Waits until a new leader knows which records of earlier leaders are committed. Returns false if the replica
    /// doesn't lead under this epoch any more.
    async fn wait_until_established(&self, key: TopicPartition, epoch: LeaderEpoch) -> bool {
        let settled = || {
            let table = self.replicas.all();
            let replica = table.get(&key).map(|partition| partition.replica());
            replica.is_none_or(|replica| {
                replica.log().epoch() != epoch || !replica.is_leading() || replica.has_committed_epoch_start()
            })
        };
        self.replicas.until(settled).await;
        self.replicas.leads(key) == Some(epoch)
    }

    async fn read_log(&self, key: TopicPartition, epoch: LeaderEpoch, from: Option<Offset>) -> LogPart {
        if from.is_none() && !self.wait_until_established(key, epoch).await {
            return LogPart::NotLeader;
        }
        let offsets =
            self.replicas.with(key, |it| it.replica().log().log_start()..it.replica().log().high_watermark());
        let Some(log) = offsets.filter(|_| self.replicas.leads(key) == Some(epoch)) else {
            return LogPart::NotLeader;
        };
        let from = from.unwrap_or(0).max(log.start);
        match self.reader.first_batches(key, from..log.end).await {
            _ if self.replicas.leads(key) != Some(epoch) => LogPart::NotLeader,
            Ok(Some(batches)) => LogPart::Batches(batches),
            Ok(None) => LogPart::End(log.end),
            Err(error) => LogPart::Unreadable(error.to_string()),
        }
    }

    /// Appends one of the broker's own batches. Returns the log end offset.
    fn append_batch(
        &self,
        key: TopicPartition,
        batch: &Bytes,
        author: Author,
        now_ms: i64,
    ) -> Result<Offset, ErrorCode> {
        let meta = BatchMeta::read(batch).expect("the broker builds valid batches");
        // For a client's batch, `validate_client_batch` computes these facts.
        let contents = BatchContents { has_null_keys: false, timestamps: Some((now_ms, now_ms)) };
        debug_assert_eq!(
            validate_client_batch(batch, &ClientRules { zstd_allowed: true }),
            Ok(ValidBatch { meta, contents }),
            "the broker writes good batches"
        );
        let mut partition = self.replicas.get_mut(key).ok_or(ErrorCode::NotCoordinator)?;
        let event = ReplicaEvent::Produce {
            reply_to: ReplyTo { shard: self.replicas.node().shard_id(), set: 0, index: 0 },
            origin: match author {
                Author::Coordinator => AppendOrigin::Client,
                Author::Producer { guard, .. } => AppendOrigin::Group { guard },
            },
            acks: 0,
            meta,
            bytes: batch.len(),
            contents,
            now_ms,
            deadline_ms: i64::MAX,
        };
        let mut effects = partition.step_alone(event);
        let reply = effects.replies.pop();
        let Some(append) = effects.append.take() else {
            return Err(reply.map_or(ErrorCode::UnknownServerError, |(_, produced)| produced.error));
        };
        let copied = self.replicas.writer().append(key, batch, &meta, append, now_ms);
        self.replicas.node().metrics().count_append(batch.len(), copied);
        if effects.high_watermark_advanced || !effects.wakes.is_empty() {
            self.deliver_later(key, effects);
        }
        Ok(append.base_offset + i64::from(meta.last_offset_delta) + 1)
    }

    /// Delivers the effects of an append that waits for no flush. A task does so, because the coordinator is in the
    /// middle of a step and can't take an event.
    fn deliver_later(&self, key: TopicPartition, effects: ReplicaEffects) {
        let replicas = self.replicas.clone();
        self.replicas.node().world().spawn(async move {
            replicas.change_in_task(|table, pending| {
                if let Some(partition) = table.get_mut(key) {
                    partition.collect_earlier(effects, pending);
                }
            });
        });
    }
}
