//! A leader's side of a fetch session (`docs/internals/design/replication.md`): what the follower has reported, what it
//! was sent, and which partitions are read next.

use super::review::Review;
use super::serving_order::{ServingOrder, Turn};
use bytes::Bytes;
use ringlog_base::limits::BATCH_HEADER_BYTES;
use ringlog_base::{BrokerEpoch, NodeId, Offset, PartitionMap, SortedMap, SortedSet, TopicPartition};
use ringlog_peer::{FetchSession, ReplicaData, ReplicaFetch, ReplicaFetchReply, ReplicaRead, SessionReply};
use ringlog_replica::call::{FollowerRead, ReadOp, ReadReply};
use ringlog_wire::batch::BatchMeta;
use std::time::Duration;

/// Maximum number of partitions that catch up at a time. The leader may have to read from the disk for each of them,
/// however few records it sends.
const CATCHING_UP_MAX: usize = 16;

/// A response to replicas that catch up gets further reads until it has this size. A read from the journal may yield a
/// single small batch, and a distant follower would get only a few of these in each round trip.
const FILLED_BYTES: usize = 16 * 1024;

/// A partition leaves the review after this many reads in a row have found nothing to wait for. One read isn't enough,
/// because the replica wakes the session only for changes after the end of that read.
const SETTLED_READS: u8 = 2;

/// One partition of a session.
#[derive(Debug)]
struct Served {
    /// The follower's last report, and the number of the fetch that had it.
    report: ReplicaRead,
    report_number: u64,
    /// The offset after the records that were sent. The follower may not have them yet.
    sent: Offset,
    /// The leader's offsets as the follower knows them.
    known_high_watermark: Offset,
    known_log_start: Offset,
    turn: Turn,
    /// See `SETTLED_READS`.
    settled_reads: u8,
    /// Whether `Review` has the partition. It saves a lookup for each read.
    is_reviewed: bool,
}

#[derive(Debug)]
pub(super) struct LeaderSession {
    follower: NodeId,
    broker_epoch: BrokerEpoch,
    catches_up: bool,
    /// The number of the last fetch that was applied.
    applied: u64,
    partitions: PartitionMap<Served>,
    /// The partitions that have a new report, new records, or their turn in the review.
    changed: SortedSet<TopicPartition>,
    /// The partitions that have more records than a response had room for.
    queue: ServingOrder,
    review: Review,
    /// The next response, with the follower's log end offset to which each entry applies.
    response: SortedMap<TopicPartition, (Offset, ReplicaData)>,
    response_bytes: usize,
    /// Whether the response must be sent even if it has fewer records than the follower waits for.
    is_urgent: bool,
    /// The partitions that have left the session, and that may still be watched for new records.
    removed: Vec<TopicPartition>,
}

impl LeaderSession {
    pub(super) fn new(follower: NodeId, catches_up: bool, now: Duration) -> Self {
        LeaderSession {
            follower,
            broker_epoch: BrokerEpoch(-1),
            catches_up,
            applied: 0,
            partitions: PartitionMap::new(),
            changed: SortedSet::new(),
            queue: ServingOrder::new(catches_up),
            review: Review::new(now),
            response: SortedMap::new(),
            response_bytes: 0,
            is_urgent: false,
            removed: Vec::new(),
        }
    }

    /// Takes over the changes that a fetch names.
    pub(super) fn apply(&mut self, fetch: &ReplicaFetch) {
        let Some(FetchSession { number, previous, continued, ref forgotten }) = fetch.session else { return };
        if fetch.broker_epoch != self.broker_epoch {
            // The replicas name the broker epoch of the last report in their ISR proposals.
            for (key, served) in self.partitions.iter_mut() {
                (served.settled_reads, served.is_reviewed) = (0, true);
                self.review.add(*key);
            }
        }
        (self.broker_epoch, self.applied) = (fetch.broker_epoch, number);
        // The follower sends no second fetch for records before a response has confirmed the session.
        self.is_urgent |= previous == 0;
        let (reports, starts) = fetch.partitions.split_at(continued.min(fetch.partitions.len()));
        for &report in reports {
            // The partition is missing if it has failed. The follower then begins it again.
            if let Some(served) = self.partitions.get_mut(&report.partition) {
                (served.report, served.report_number) = (report, number);
                self.changed.insert(report.partition);
            }
        }
        self.remove(forgotten.iter().copied().chain(starts.iter().map(|start| start.partition)));
        for &report in starts {
            // A fetch may name a partition twice.
            if !self.changed.insert(report.partition) {
                continue;
            }
            let served = Served {
                report,
                report_number: number,
                sent: report.offset,
                known_high_watermark: report.high_watermark.max(report.log_start),
                known_log_start: report.log_start,
                turn: self.queue.join(report.partition),
                settled_reads: 0,
                is_reviewed: false,
            };
            self.partitions.insert(report.partition, served);
        }
    }

    fn remove(&mut self, keys: impl Iterator<Item = TopicPartition>) {
        let mut was_queued = false;
        for key in keys {
            self.changed.remove(&key);
            self.response_bytes -= self.response.remove(&key).map_or(0, |(_, data)| data.bytes());
            if let Some(served) = self.partitions.remove(&key) {
                was_queued |= served.turn.is_queued();
                self.review.remove(key);
                self.removed.push(key);
            }
        }
        if was_queued {
            self.queue.retain(|key| self.partitions.contains_key(key));
        }
    }

    /// Removes all partitions, because the session has ended.
    pub(super) fn clear(&mut self) {
        self.removed.extend(std::mem::take(&mut *self.partitions).into_keys());
    }

    pub(super) fn take_removed(&mut self) -> Vec<TopicPartition> {
        std::mem::take(&mut self.removed)
    }

    /// Notes that these partitions may have something new. Like `review`, it must be called only while a fetch waits.
    pub(super) fn wake(&mut self, keys: impl IntoIterator<Item = TopicPartition>) {
        for key in keys {
            let Some(served) = self.partitions.get_mut(&key) else { continue };
            served.settled_reads = 0;
            if !served.turn.is_queued() {
                self.changed.insert(key);
            }
        }
    }

    /// Treats the unsettled partitions whose turn has come as if the follower had named them again. Replicas join the ISR by
    /// this, so it must be called only while a fetch waits. Returns whether any partition had its turn.
    pub(super) fn review(&mut self, now: Duration) -> bool {
        let keys = self.review.take(now);
        for &key in &keys {
            let served = self.partitions.get_mut(&key).expect("only partitions of the session are reviewed");
            served.is_reviewed = served.settled_reads < SETTLED_READS;
            if served.is_reviewed {
                self.changed.insert(key);
            } else {
                self.review.remove(key);
            }
        }
        !keys.is_empty()
    }

    pub(super) fn review_due(&self) -> Option<Duration> {
        self.review.due()
    }

    pub(super) fn has_queue(&self) -> bool {
        self.queue.iter().next().is_some()
    }

    /// Returns the next reads, whose replies must go to `take_replies`. A partition for which `may_send` is false is read
    /// without records, which still passes the follower's report to the replica.
    pub(super) fn next_reads(
        &mut self,
        mut may_send: Option<impl FnMut(TopicPartition) -> bool>,
    ) -> Vec<(TopicPartition, ReadOp)> {
        let most = if self.catches_up { CATCHING_UP_MAX } else { usize::MAX };
        let (mut reads, mut changed) =
            (Vec::with_capacity(self.changed.len()), std::mem::take(&mut self.changed));
        if let Some(may_send) = &mut may_send {
            for key in self.queue.iter().filter(|key| may_send(*key)).take(most) {
                changed.remove(&key);
                reads.push((key, self.read_op(self.served(key), true)));
            }
        }
        for key in changed {
            let served = self.served(key);
            let sends = !served.turn.is_queued() && may_send.as_mut().is_some_and(|may| may(key));
            reads.push((key, self.read_op(served, sends)));
        }
        reads
    }

    fn served(&self, key: TopicPartition) -> &Served {
        self.partitions.get(&key).expect("only partitions of the session are read")
    }

    fn read_op(&self, served: &Served, with_records: bool) -> ReadOp {
        let Served { report, report_number, sent, .. } = *served;
        let ReplicaRead { flushed, log_start, high_watermark, shared_end, .. } = report;
        let taken = self.response.get(&report.partition).map_or(0, |(_, data)| data.bytes());
        let left = usize::try_from(report.max_bytes).unwrap_or(0).saturating_sub(taken);
        ReadOp {
            current_leader_epoch: report.leader_epoch,
            offset: report.offset,
            last_fetched_epoch: report.last_epoch,
            max_bytes: if with_records { left } else { 0 },
            first_whole: false,
            read_committed: false,
            follower: Some(FollowerRead {
                id: self.follower,
                broker_epoch: self.broker_epoch,
                report_number,
                sent,
                flushed,
                log_start,
                high_watermark,
                shared_end,
            }),
        }
    }

    /// Adds the replies to the response, which may have `bytes_max` of records or one batch. Returns whether the queue
    /// has advanced, so that another read may find more.
    pub(super) fn take_replies(
        &mut self,
        reads: &[(TopicPartition, ReadOp)],
        replies: Vec<ReadReply>,
        bytes_max: usize,
    ) -> bool {
        let mut failed = Vec::new();
        let is_barren = replies.iter().all(|reply| reply.records.is_empty());
        let mut has_advanced = false;
        for (&(key, op), mut reply) in reads.iter().zip(replies) {
            if !reply.error.is_ok() || reply.diverging.is_some() {
                failed.push((key, self.partitions[&key].report.offset, reply));
                continue;
            }
            // Each shard has read its first batch whatever its size.
            if self.response_bytes > 0
                && !reply.records.is_empty()
                && self.response_bytes + reply.bytes() > bytes_max
            {
                (reply.records, reply.is_size_limited) = (Vec::new(), true);
            }
            let (bytes, has_more) = (reply.bytes(), reply.is_size_limited);
            self.add(key, reply);
            let served = self.partitions.get_mut(&key).expect("only partitions of the session are read");
            // Partitions that yield nothing must not keep the others waiting.
            let must_yield = is_barren && op.max_bytes > 0;
            has_advanced |= self.queue.count_read(key, &mut served.turn, bytes, has_more, must_yield);
        }
        self.queue.end_reads();
        self.remove(failed.iter().map(|(key, ..)| *key));
        for (key, offset, reply) in failed {
            self.response.insert(key, (offset, data_of(key, reply)));
            self.is_urgent = true;
        }
        has_advanced
    }

    /// Adds a reply to the response, unless the follower knows all of it.
    fn add(&mut self, key: TopicPartition, reply: ReadReply) {
        let served = self.partitions.get_mut(&key).expect("only partitions of the session are read");
        let ReadReply { high_watermark, log_start_offset: log_start, .. } = reply;
        let is_new = high_watermark > served.known_high_watermark || log_start > served.report.log_start;
        let has_more = is_new || !reply.records.is_empty() || reply.is_size_limited;
        let is_settled =
            !self.catches_up && !has_more && served.report.flushed.min(high_watermark) >= served.sent;
        served.settled_reads = if is_settled { served.settled_reads.saturating_add(1) } else { 0 };
        if !std::mem::replace(&mut served.is_reviewed, true) {
            self.review.add(key);
        }
        if !is_new && reply.records.is_empty() {
            return;
        }
        // DeleteRecords waits until the follower has advanced its log start offset.
        self.is_urgent |= log_start.min(high_watermark) > served.known_log_start;
        (served.known_high_watermark, served.known_log_start) = (high_watermark, log_start);
        let offset = served.sent;
        if !reply.records.is_empty() {
            served.sent =
                reply.next_offset.map(Offset::from).or_else(|| end_offset(&reply.records)).unwrap_or(offset);
        }
        self.response_bytes += reply.bytes();
        if let Some((earlier_offset, earlier)) = self.response.insert(key, (offset, data_of(key, reply))) {
            let (offset, data) = self.response.get_mut(&key).expect("it was just added");
            *offset = earlier_offset;
            data.records.splice(..0, earlier.records);
        }
    }

    pub(super) fn response_entries(&self) -> usize {
        self.response.len()
    }

    pub(super) fn response_bytes(&self) -> usize {
        self.response_bytes
    }

    /// Whether a catch-up response is still below `FILLED_BYTES` although more records are queued.
    pub(super) fn is_sparse(&self) -> bool {
        self.catches_up && self.has_queue() && (1..FILLED_BYTES).contains(&self.response_bytes)
    }

    /// Whether the response should be sent now. A new high watermark alone waits for records or for a review, so that it
    /// doesn't double the number of responses.
    pub(super) fn should_respond(&self, min_bytes: usize, is_review: bool) -> bool {
        match self.response_bytes {
            _ if self.is_urgent => true,
            0 => is_review && !self.response.is_empty(),
            bytes => bytes >= min_bytes || self.has_queue(),
        }
    }

    pub(super) fn take_response(&mut self) -> ReplicaFetchReply {
        (self.response_bytes, self.is_urgent) = (0, false);
        let (offsets, partitions) = std::mem::take(&mut self.response).into_values().unzip();
        ReplicaFetchReply {
            partitions,
            service_time: None,
            left_out: self.queue.iter().next(),
            session: Some(SessionReply { applied: self.applied, offsets }),
        }
    }

    /// The response to a fetch that asks for no records.
    pub(super) fn empty_response(&self) -> ReplicaFetchReply {
        let session = Some(SessionReply { applied: self.applied, offsets: Vec::new() });
        ReplicaFetchReply { session, service_time: Some(Duration::ZERO), ..ReplicaFetchReply::default() }
    }
}

fn data_of(partition: TopicPartition, reply: ReadReply) -> ReplicaData {
    let ReadReply { error, high_watermark, log_start_offset: log_start, diverging, records, .. } = reply;
    ReplicaData { partition, error, high_watermark, log_start, diverging, records }
}

/// The offset after the last of some batches. A batch, and also its header, may span several slices.
fn end_offset(mut slices: &[Bytes]) -> Option<Offset> {
    let (mut at, mut end) = (0, None);
    while let Some((slice, later)) = slices.split_first() {
        let Some(rest) = slice.get(at..).filter(|rest| !rest.is_empty()) else {
            (at, slices) = (at - slice.len(), later);
            continue;
        };
        let joined = || rest.iter().chain(later.iter().flatten()).take(BATCH_HEADER_BYTES).copied();
        let meta = BatchMeta::read(rest).or_else(|| BatchMeta::read(&joined().collect::<Vec<u8>>()))?;
        (at, end) = (at + meta.bytes, Some(meta.last_offset().saturating_add(1)));
    }
    end
}
