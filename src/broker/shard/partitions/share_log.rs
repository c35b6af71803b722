//! Lets share partitions follow and read the logs that this shard leads.

use super::reads::Reads;
use super::replicas::Replicas;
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
}

impl<B: BrokerRuntime> ShareLog for ShareLogs<B> {
    fn watch(&self, key: TopicPartition) -> Option<(LeaderEpoch, LogBounds)> {
        let mut partition = self
            .replicas
            .get_mut(key)
            .filter(|it| it.replica().is_serving() && it.state() != LogState::Offline)?;
        partition.watch_for_share_groups();
        let replica = partition.replica();
        let (start, last_stable) = (replica.log().log_start(), replica.log().last_stable_offset());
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
        Some(LogUsage { bounds, bytes: log.size_bytes(), conf: log.conf().clone() })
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
            let (plan, aborted, batch_bytes) = {
                let table = self.replicas.all();
                let replica = table.get(&key).ok_or(ErrorCode::NotLeaderOrFollower)?.replica();
                if from < replica.log().log_start() || from >= upto {
                    return Ok(nothing(0));
                }
                let plan = self.replicas.reader(key).plan_read(from, upto, bytes, true);
                let aborted = replica.log().producers().transactions().aborted(from, plan.next_offset());
                let aborted: BTreeMap<_, _> = aborted
                    .take_while(|_| read_committed)
                    .map(|it| ((it.producer_id, it.first_offset), it.last_offset))
                    .collect();
                (plan, aborted, replica.log().rules().max_message_bytes)
            };
            let batches =
                match self.reads.perform_for_share(key, plan, batch_bytes, first_batch_bytes_max).await? {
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
                meta.is_transactional()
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
