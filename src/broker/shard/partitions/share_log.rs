//! Lets share partitions follow and read the logs that this shard leads.

use super::reads::Reads;
use super::replicas::Replicas;
use super::tier::{RemoteRead, RemoteReads};
use crate::BrokerRuntime;
use crate::log_access::{LogUsage, ShareLog, ShareRead};
use futures_lite::future::BoxedLocal;
use ringlog_base::{ErrorCode, LeaderEpoch, Offset, TopicPartition};
use ringlog_share::{BatchSpan, LogBounds, LogEpochs};
use ringlog_storage::{Batches, LogState, ReadOutcome};
use ringlog_wire::batch::{BatchMeta, Codec};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

/// A read covers at most this many offsets, which limits the list of its aborted transactions.
const READ_OFFSETS_MAX: Offset = 1 << 16;

/// The partitions of a shard, as its share partitions use them.
pub(super) struct ShareLogs<B: BrokerRuntime> {
    pub(super) replicas: Rc<Replicas<B>>,
    pub(super) reads: Rc<Reads<B>>,
    pub(super) remote: Rc<RemoteReads<B>>,
}

/// The offset of each abort marker, by the producer and the first offset of its transaction.
type AbortMarkers = BTreeMap<(ringlog_base::ProducerId, Offset), Offset>;

impl<B: BrokerRuntime> ShareLogs<B> {
    /// The offsets that only the object store has.
    fn remote_offsets(&self, key: TopicPartition) -> Result<Range<Offset>, ErrorCode> {
        self.replicas
            .with(key, |it| it.replica().log().earliest()..it.replica().log().log_start())
            .ok_or(ErrorCode::NotLeaderOrFollower)
    }

    async fn read_remote(
        &self,
        key: TopicPartition,
        offsets: Range<Offset>,
        bytes: usize,
    ) -> Result<(ReadOutcome, AbortMarkers), ErrorCode> {
        let read = self.remote.wait_and_read(key, offsets, bytes, true).await;
        match read.map_err(|_| ErrorCode::KafkaStorageError)? {
            RemoteRead::Batches { bytes, aborted, .. } => Ok((
                ReadOutcome::Read(vec![bytes]),
                aborted.iter().map(|it| ((it.producer, it.first_offset), it.marker_offset)).collect(),
            )),
            RemoteRead::Skipped(_) => Ok((ReadOutcome::Read(Vec::new()), AbortMarkers::new())),
        }
    }

    async fn read_local(
        &self,
        key: TopicPartition,
        offsets: Range<Offset>,
        bytes: usize,
        first_batch_bytes_max: usize,
        read_committed: bool,
    ) -> Result<(ReadOutcome, AbortMarkers), ErrorCode> {
        let planned = self.replicas.with(key, |partition| {
            let (log, plan) = (
                partition.replica().log(),
                self.replicas.reader(key).plan_read(offsets.start, offsets.end, bytes, true),
            );
            let aborted = log
                .producers()
                .transactions()
                .aborted(offsets.start, plan.next_offset())
                .take_while(|_| read_committed);
            (
                plan,
                aborted.map(|it| ((it.producer_id, it.first_offset), it.last_offset)).collect(),
                log.rules().max_message_bytes,
            )
        });
        let (plan, aborted, batch_bytes) = planned.ok_or(ErrorCode::NotLeaderOrFollower)?;
        Ok((self.reads.perform_for_share(key, plan, batch_bytes, first_batch_bytes_max).await?, aborted))
    }
}

impl<B: BrokerRuntime> ShareLog for ShareLogs<B> {
    fn watch(&self, key: TopicPartition) -> Option<(LeaderEpoch, LogBounds)> {
        let mut partition = self
            .replicas
            .get_mut(key)
            .filter(|it| it.replica().is_serving() && it.state() != LogState::Offline)?;
        partition.watch_for_share_groups();
        let replica = partition.replica();
        let (start, last_stable) = (replica.log().earliest(), replica.log().last_stable_offset());
        Some((
            replica.log().epoch(),
            LogBounds { start, last_stable, high_watermark: replica.log().high_watermark() },
        ))
    }

    fn epochs(&self, key: TopicPartition, epoch: LeaderEpoch) -> Option<LogEpochs> {
        self.watch(key).filter(|(led_in, _)| *led_in == epoch)?;
        let table = self.replicas.all();
        let replica = table.get(&key)?.replica();
        let (mut epochs, end) = (replica.log().epochs().clone(), replica.log().log_end());
        epochs.assign(epoch, end);
        Some(LogEpochs { starts: epochs.entries().to_vec(), end })
    }

    fn usage(&self, key: TopicPartition) -> Option<LogUsage> {
        let (_, bounds) = self.watch(key)?;
        let log = self.replicas.reader(key);
        let mut usage = LogUsage { bounds, bytes: log.size_bytes(), conf: log.conf().clone() };
        if let (Some(total), remote_bytes) =
            self.replicas.with(key, |it| (it.tier().conf, it.tier().head().map_or(0, |it| it.all.bytes)))?
        {
            (usage.conf.retention_ms, usage.conf.retention_bytes) =
                (total.retention_ms, total.retention_bytes);
            usage.bytes = usage.bytes.max(remote_bytes);
        }
        Some(usage)
    }

    fn download(self: Rc<Self>, key: TopicPartition, from: Offset) -> Option<BoxedLocal<()>> {
        let end = self.remote_offsets(key).ok().filter(|it| it.contains(&from))?.end;
        match self.remote.read(key, from..end, 0, false) {
            Ok(_) => None,
            Err(_) => {
                Some(Box::pin(async move { drop(self.remote.wait_and_read(key, from..end, 0, false).await) }))
            }
        }
    }

    fn read(
        self: Rc<Self>,
        key: TopicPartition,
        offsets: Range<Offset>,
        bytes: usize,
        first_batch_bytes_max: usize,
        read_committed: bool,
    ) -> BoxedLocal<Result<ShareRead, ErrorCode>> {
        Box::pin(async move {
            let (from, upto) =
                (offsets.start, offsets.end.min(offsets.start.saturating_add(READ_OFFSETS_MAX)));
            let nothing = |unread_batch_bytes| ShareRead {
                batches: Batches::new(Vec::new()),
                spans: Vec::new(),
                next: from,
                unread_batch_bytes,
            };
            let remote = self.remote_offsets(key)?;
            if from < remote.start || from >= upto {
                return Ok(nothing(0));
            }
            let (upto, (outcome, aborted)) = match upto.min(remote.end) {
                end if from < end => (end, self.read_remote(key, from..end, bytes).await?),
                _ => (
                    upto,
                    self.read_local(key, from..upto, bytes, first_batch_bytes_max, read_committed).await?,
                ),
            };
            let batches = match outcome {
                ReadOutcome::Read(pieces) => Batches::new(pieces),
                ReadOutcome::FirstTooLarge(bytes) => return Ok(nothing(bytes)),
            };
            // A cached batch would stay in memory after the cache has let it go.
            if let Some((first, _)) = batches.headers.first().filter(|it| it.0.bytes > first_batch_bytes_max)
            {
                return Ok(nothing(first.bytes));
            }
            let is_aborted = |meta: &BatchMeta| {
                let begun = aborted.range(..=(meta.producer_id, meta.base_offset)).next_back();
                read_committed
                    && meta.is_transactional()
                    && begun.is_some_and(|((producer, _), last)| {
                        *producer == meta.producer_id && meta.base_offset < *last
                    })
            };
            let span = |(meta, _): &(BatchMeta, u64)| BatchSpan {
                offsets: meta.base_offset..meta.last_offset() + 1,
                bytes: meta.bytes,
                has_records: meta.count > 0 && !meta.is_control() && !is_aborted(meta),
                is_compressed: meta.codec() != Some(Codec::None),
                is_sparse: i64::from(meta.count) <= meta.last_offset() - meta.base_offset,
                runs: None,
            };
            let spans: Vec<BatchSpan> = batches.headers.iter().map(span).collect();
            // A read returns nothing only if compaction has removed all batches below `upto`.
            let next = spans.last().map_or(upto, |last| last.offsets.end);
            Ok(ShareRead { batches, spans, next, unread_batch_bytes: 0 })
        })
    }
}
