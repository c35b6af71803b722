//! Lets share partitions follow and read the logs that this shard leads.

use super::lags::Lags;
use super::reader::{Found, ReadError, Reader, Wanted};
use futures_lite::future::BoxedLocal;
use ringlog_base::{ErrorCode, LeaderEpoch, Offset, SortedMap, TopicPartition};
use ringlog_metrics::lag::Lag;
use ringlog_shard_context::log_access::{LogUsage, ShareLog, ShareRead};
use ringlog_shard_replicas::Replicas;
use ringlog_share::{BatchSpan, LogBounds, LogEpochs};
use ringlog_storage::{Batches, LogConf, LogState};
use ringlog_wire::batch::{BatchMeta, Codec};
use std::ops::Range;
use std::rc::Rc;

/// A read covers at most this many offsets, which limits the list of its aborted transactions.
const READ_OFFSETS_MAX: Offset = 1 << 16;

/// The partitions of a shard, as its share partitions use them.
pub(super) struct ShareLogs {
    pub(super) replicas: Rc<Replicas>,
    pub(super) reader: Rc<Reader>,
    pub(super) lags: Rc<Lags>,
}

/// The offset of each abort marker, by the producer and the first offset of its transaction.
type AbortMarkers = SortedMap<(ringlog_base::ProducerId, Offset), Offset>;

impl ShareLogs {
    async fn find(
        &self,
        key: TopicPartition,
        wanted: &Wanted,
        first_batch_bytes_max: usize,
    ) -> Result<(Found, AbortMarkers), ReadError> {
        let plan = self.reader.wait_and_plan(key, wanted).await?;
        let aborted =
            plan.aborted.iter().map(|it| ((it.producer, it.first_offset), it.marker_offset)).collect();
        let from_disk = plan.needs_disk().then_some(key);
        let read = self.reader.run(key, plan, first_batch_bytes_max);
        Ok((self.reader.in_turn(from_disk.as_slice(), read).await??, aborted))
    }
}

impl ShareLog for ShareLogs {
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

    fn lag_from(&self, key: TopicPartition, from: Offset, read_committed: bool) -> Option<Lag> {
        self.lags.position_of(key, from, !read_committed)?.lag
    }

    fn compacted_end(&self, key: TopicPartition) -> Offset {
        let logs = self.replicas.reader();
        self.replicas.with(key, |_| logs.marks(key).first_dirty.max(logs.gaps_end(key))).unwrap_or(0)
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
        let LogConf { retention_ms, retention_bytes, .. } = self.replicas.reader().conf(key);
        let mut usage =
            LogUsage { bounds, bytes: self.replicas.reader().size_bytes(key), retention_ms, retention_bytes };
        if let (Some(total), remote_bytes) =
            self.replicas.with(key, |it| (it.tier().conf, it.tier().head().map_or(0, |it| it.all.bytes)))?
        {
            (usage.retention_ms, usage.retention_bytes) = (total.retention_ms, total.retention_bytes);
            usage.bytes = usage.bytes.max(remote_bytes);
        }
        Some(usage)
    }

    fn download(self: Rc<Self>, key: TopicPartition, from: Offset) -> Option<BoxedLocal<()>> {
        Some(Box::pin(self.reader.download(key, from)?))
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
            let earliest = self.replicas.with(key, |it| it.replica().log().earliest());
            if from < earliest.ok_or(ErrorCode::NotLeaderOrFollower)? || from >= upto {
                return Ok(nothing(0));
            }
            let wanted = Wanted { offsets: from..upto, max_bytes: bytes, first_whole: true, read_committed };
            let (found, aborted) =
                self.find(key, &wanted, first_batch_bytes_max).await.map_err(|error| error.code())?;
            let batches = match found {
                Found::Batches(pieces) => Batches::new(pieces),
                Found::Absent(gap) => return Ok(ShareRead { next: gap.end, ..nothing(0) }),
                Found::TooLarge(0) => return Err(ReadError::Busy.code()),
                Found::TooLarge(bytes) => return Ok(nothing(bytes)),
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
            let next = spans.last().map_or(from, |last| last.offsets.end);
            Ok(ShareRead { batches, spans, next, unread_batch_bytes: 0 })
        })
    }
}
