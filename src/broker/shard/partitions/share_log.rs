//! Lets share partitions follow and read the logs that this shard leads.

use super::Partitions;
use super::disk_reads::unreserved_bytes;
use crate::BrokerRuntime;
use crate::log_access::{ShareLog, ShareRead};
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
pub(crate) struct ShareLogs<B: BrokerRuntime> {
    pub(crate) partitions: Rc<Partitions<B>>,
}

impl<B: BrokerRuntime> ShareLog for ShareLogs<B> {
    fn watch(&self, key: TopicPartition) -> Option<(LeaderEpoch, LogBounds)> {
        let mut table = self.partitions.table.borrow_mut();
        let is_serving =
            |it: &&mut super::Partition| it.replica.is_serving() && it.state() != LogState::Offline;
        let partition = table.partitions.get_mut(&key).filter(is_serving)?;
        partition.has_share_groups = true;
        let replica = &partition.replica;
        let (start, last_stable) = (replica.log_start(), replica.last_stable_offset());
        Some((replica.epoch(), LogBounds { start, last_stable, high_watermark: replica.high_watermark() }))
    }

    fn epochs(&self, key: TopicPartition, epoch: LeaderEpoch) -> Option<LogEpochs> {
        self.watch(key).filter(|(led_in, _)| *led_in == epoch)?;
        let table = self.partitions.table.borrow();
        let replica = &table.partitions.get(&key)?.replica;
        let (mut epochs, end) = (replica.epochs().clone(), replica.log_end());
        epochs.assign(epoch, end);
        Some(LogEpochs { starts: epochs.entries().to_vec(), end })
    }

    fn bytes(&self, key: TopicPartition) -> u64 {
        self.watch(key).map_or(0, |_| self.partitions.reader(key).size_bytes())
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
            let partitions = &self.partitions;
            let nothing = |unread_batch_bytes| ShareRead {
                batches: Batches::new(Vec::new()),
                spans: Vec::new(),
                next: from,
                unread_batch_bytes,
            };
            let (plan, aborted, batch_bytes) = {
                let table = partitions.table.borrow();
                let replica = &table.partitions.get(&key).ok_or(ErrorCode::NotLeaderOrFollower)?.replica;
                if from < replica.log_start() || from >= upto {
                    return Ok(nothing(0));
                }
                let plan = partitions.reader(key).plan_read(from, upto, bytes, true);
                let aborted = replica.producers().transactions().aborted(from, plan.next_offset());
                let aborted: BTreeMap<_, _> = aborted
                    .take_while(|_| read_committed)
                    .map(|it| ((it.producer_id, it.first_offset), it.last_offset))
                    .collect();
                (plan, aborted, replica.rules().max_message_bytes)
            };
            let reserved = plan.is_cold().then(|| unreserved_bytes(1, batch_bytes));
            if let Some(bytes) = reserved
                && !partitions.disk_reads.begin(bytes).await
            {
                return Err(ErrorCode::KafkaStorageError);
            }
            let outcome = plan.run_within(first_batch_bytes_max).await;
            reserved.into_iter().for_each(|bytes| partitions.disk_reads.end(bytes));
            let batches = match outcome.map_err(|error| partitions.failed_read(key, &error).error)? {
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
