//! One replica on the shard that owns it: its state machine, and what the shard keeps beside it.

use super::busy_topics::TopicMeter;
use super::effects::PendingEffects;
use super::flushes::UncommittedFlushes;
use super::lease::ShardLease;
use super::tier::{TierConf, TierState};
use super::totals::{Summary, Totals};
use super::tracked::{ActiveList, TrackedReplica};
use super::watchers::{VisibleState, Watchers};
use bytes::Bytes;
use ringlog_base::memory::tree_bytes;
use ringlog_base::{
    ErrorCode, NodeId, Now, Offset, ProducerEpoch, ProducerId, ShardId, SortedMap, TopicPartition,
};
use ringlog_cluster::is_internal_topic;
use ringlog_group::OFFSETS_TOPIC;
use ringlog_group::lag::{EndOffsetHistory, WaitingSince};
use ringlog_log::epochs::EpochCache;
use ringlog_log::history::Eviction;
use ringlog_log::producers::{AppendDecision, ProducerStates};
use ringlog_peer::query::PartitionUse;
use ringlog_replica::call::QuietPartition;
use ringlog_replica::{Append, DurableEnd, Replica, ReplicaEffects, ReplicaEvent, Rules, Writer};
use ringlog_shard_context::message::Waited;
use ringlog_storage::{FlushTimes, LogContents, LogState, LogStatus};
use ringlog_wire::Str;
use ringlog_wire::batch::BatchMeta;
use std::rc::Rc;

/// How long a rejected batch is remembered. By then the producer's later in-flight batches have arrived, and the
/// producer may have abandoned the rejected batch.
const REJECTED_MS: i64 = 10_000;

/// The room in `Partition::rejected` for producers that the log doesn't know. A flood of new IDs can't take more.
const REJECTED_STRANGERS_MAX: usize = 64;

/// One replica of a partition.
pub struct Partition {
    key: TopicPartition,
    topic: Str,
    /// The state machine, which makes the decisions.
    replica: TrackedReplica,
    /// `None` on a lone broker.
    lease: Option<Rc<ShardLease>>,
    /// What the shard's totals count for this replica.
    summary: Summary,
    log: LogStatus,
    /// Whether the log may belong to a group or transaction coordinator.
    holds_coordinator: bool,
    /// Whether a share group has consumed the partition here.
    has_share_groups: bool,
    watchers: Watchers,
    /// The high watermark over time, which tells when records arrived, and how fast.
    end_offset_history: EndOffsetHistory,
    traffic: Traffic,
    meter: TopicMeter,
    flushes: UncommittedFlushes,
    /// The last log start offset for which this follower has requested a checkpoint.
    awaited_start: Offset,
    /// Whether the checkpoint has finished or timed out. The offset is reported from then on, durable or not.
    is_start_settled: bool,
    /// The error for transaction markers while the group coordinator of this partition can't handle them.
    marker_error: Option<ErrorCode>,
    /// For each producer, the first batch that was rejected lately with a retriable error.
    rejected: SortedMap<ProducerId, Rejected>,
    /// Until this time `rejected` is incomplete, so an unknown producer has to begin with sequence number 0.
    unlisted_until_ms: i64,
    tier: TierState,
}

/// What clients have written to a partition and read from it, since it was opened here.
#[derive(Default)]
struct Traffic {
    produced_bytes: u64,
    produced_records: u64,
    fetched_bytes: u64,
}

/// A batch that was rejected.
#[derive(Clone, Copy, Debug)]
struct Rejected {
    epoch: ProducerEpoch,
    sequence: i32,
    error: ErrorCode,
    at_ms: i64,
}

impl Partition {
    /// A partition whose log was just created or recovered.
    pub fn new(key: TopicPartition, replica: Replica, log: LogStatus, topic: Str, meter: TopicMeter) -> Self {
        Partition {
            key,
            replica: TrackedReplica::new(replica),
            lease: None,
            summary: Summary::default(),
            log,
            end_offset_history: EndOffsetHistory::default(),
            traffic: Traffic::default(),
            meter,
            flushes: UncommittedFlushes::default(),
            awaited_start: 0,
            is_start_settled: false,
            marker_error: (topic.as_str() == OFFSETS_TOPIC).then_some(ErrorCode::NotCoordinator),
            holds_coordinator: is_internal_topic(&topic),
            has_share_groups: false,
            watchers: Watchers::default(),
            topic,
            rejected: SortedMap::new(),
            unlisted_until_ms: i64::MIN,
            tier: TierState::default(),
        }
    }

    pub fn key(&self) -> TopicPartition {
        self.key
    }

    pub fn topic(&self) -> &Str {
        &self.topic
    }

    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// When the record at this offset was committed. `None` if it isn't committed.
    pub fn waiting_since(&self, offset: Offset, now_ms: u64) -> Option<WaitingSince> {
        let history = &self.end_offset_history;
        let mut since = history.waiting_since(offset, now_ms, self.replica.log().high_watermark())?;
        // The history learns only at the next tick how long the partition was quiet.
        if history.observed_end() <= Some(offset) {
            since.ms = since.ms.max(self.replica.quiet_until_ms());
        }
        Some(since)
    }

    /// The records that were committed lately, per second.
    pub fn write_rate(&self, now_ms: u64) -> f64 {
        self.end_offset_history.rate(now_ms, self.replica.log().high_watermark())
    }

    /// Whether the log takes appends.
    pub fn state(&self) -> LogState {
        self.log.state()
    }

    /// Follows the log to another directory.
    pub fn set_log(&mut self, log: LogStatus) {
        self.log = log;
    }

    /// Changes the settings, beginning with the next batch.
    pub fn set_rules(&mut self, rules: Rules, tier: Option<TierConf>) {
        self.replica.change().set_rules(rules);
        self.tier.conf = tier;
    }

    pub fn tier(&self) -> &TierState {
        &self.tier
    }

    pub fn tier_mut(&mut self) -> &mut TierState {
        &mut self.tier
    }

    /// The logs of coordinators are uploaded without a setting.
    pub fn may_be_tiered(&self) -> bool {
        self.tier.conf.is_some() || self.holds_coordinator
    }

    /// The last stable offset, if a transaction counts as open while a crash could still lose its marker.
    pub fn flushed_stable_offset(&self) -> Offset {
        let unflushed = self.replica.log().producers().transactions().first_unflushed();
        self.replica.log().last_stable_offset().min(unflushed.unwrap_or(Offset::MAX))
    }

    pub(crate) fn require_lease(&mut self, lease: Rc<ShardLease>) {
        self.replica.change().require_lease();
        self.lease = Some(lease);
    }

    /// Feeds an event to the state machine, which may then acknowledge records under the broker's lease.
    #[inline]
    fn advance(
        &mut self,
        event: ReplicaEvent,
        (effects, holds_lease): (&mut ReplicaEffects, &mut Option<bool>),
    ) {
        self.replica.step(event, effects);
        if self
            .lease
            .as_ref()
            .is_some_and(|it| self.replica.awaits_lease() && it.admits(self.key, holds_lease))
        {
            self.replica.change().acknowledge_under_lease(effects);
        }
    }

    /// Feeds an event to the state machine, and collects the effects.
    pub fn step(&mut self, event: ReplicaEvent, pending: &mut PendingEffects) {
        self.advance(event, pending.step_with_lease());
        self.collect(pending, |_| Waited::default());
    }

    /// Like `step`, but returns the effects. They are lost unless the caller handles them.
    pub fn step_alone(&mut self, event: ReplicaEvent) -> ReplicaEffects {
        let mut effects = ReplicaEffects::default();
        self.advance(event, (&mut effects, &mut None));
        effects
    }

    /// Like `step`, for the fetch of a follower. The replies that it releases have waited for that follower.
    pub fn step_for_follower(&mut self, event: ReplicaEvent, pending: &mut PendingEffects) {
        self.advance(event, pending.step_with_lease());
        self.collect(pending, |offset| Waited { flush: self.flushes.of(offset), for_followers: true });
    }

    /// Like `step`, for an event that offers a batch. Returns how to append the batch, if the state machine accepts it.
    pub fn offer(
        &mut self,
        event: ReplicaEvent,
        batch: &Bytes,
        pending: &mut PendingEffects,
    ) -> Option<Append> {
        self.advance(event, pending.step_with_lease());
        let effects = pending.step();
        for invalid_records in effects.replies.iter_mut().filter_map(|(_, it)| it.invalid_records.as_mut()) {
            invalid_records.batch = Some(batch.clone());
        }
        let append = effects.append.take();
        self.collect(pending, |_| Waited::default());
        append
    }

    /// Tells the state machine that a flush has made the log durable below `end`.
    pub fn flushed(&mut self, end: Offset, times: FlushTimes, pending: &mut PendingEffects) {
        self.advance(ReplicaEvent::Durable { upto: DurableEnd(end) }, pending.step_with_lease());
        self.collect(pending, |_| Waited { flush: Some(times), for_followers: false });
        if self.replica.is_serving() {
            self.flushes.record(end, times, self.replica.log().high_watermark());
        }
    }

    pub(crate) fn tick(
        &mut self,
        (now, confirmed_ms): (Now, i64),
        waited_ms: &SortedMap<NodeId, i64>,
        pending: &mut PendingEffects,
    ) {
        self.replica.change().credit_waiting(waited_ms);
        self.forget_idle_producers(confirmed_ms, self.replica.log().rules().producer_expiry_ms);
        self.step(ReplicaEvent::Tick { now_ms: now.wall_ms }, pending);
        self.end_offset_history.confirm(self.replica.quiet_until_ms());
        self.end_offset_history.observe(now.mono_ms, self.replica.log().high_watermark());
        self.rejected.retain(|_, rejected| now.wall_ms.saturating_sub(rejected.at_ms) < REJECTED_MS);
    }

    /// Whether the replica has a running timer or something to diagnose. A stalled log resumes without an event.
    pub(crate) fn stays_active(&self, now_ms: i64) -> bool {
        self.replica.needs_ticks()
            || !self.rejected.is_empty()
            || self.state() == LogState::Stalled
            || self.waits_for_transaction()
            || self.replica.followers().any(|it| it.slow.is_some_and(|slow| slow.is_recent(now_ms)))
    }

    /// Whether a transaction of this cluster holds back the last stable offset of this leader.
    pub fn waits_for_transaction(&self) -> bool {
        let log = self.replica.log();
        self.replica.is_serving()
            && log.writer() == Writer::Clients
            && log.last_stable_offset() < log.high_watermark()
    }

    pub(crate) fn is_active(&self) -> bool {
        self.replica.is_active()
    }

    pub(crate) fn activate(&mut self) {
        self.replica.activate();
    }

    pub(crate) fn set_quiet(&mut self, list: &Rc<ActiveList>) {
        self.replica.set_quiet(list, self.key);
    }

    pub(crate) fn set_summary(&mut self, summary: Summary, totals: &mut Totals) {
        totals.replace(self.key, &self.topic, &self.summary, &summary);
        self.summary = summary;
    }

    /// Rejects the requests that wait for this replica, because its log has failed.
    pub fn fail(&mut self, pending: &mut PendingEffects) {
        self.replica.change().reject_all_as_failed(pending.step());
        self.collect(pending, |_| Waited::default());
    }

    /// Rejects the requests that wait for this replica, because it is removed.
    pub fn close(mut self, pending: &mut PendingEffects) {
        self.replica.change().reject_all_as_deleted(pending.step());
        self.collect(pending, |_| Waited::default());
        pending.tell_watchers(self.key, self.watchers.take_if_changed(|| None));
    }

    /// Collects the effects that `step_alone` has returned.
    pub fn collect_earlier(&self, effects: ReplicaEffects, pending: &mut PendingEffects) {
        let reusable = std::mem::replace(pending.step(), effects);
        self.collect(pending, |_| Waited::default());
        *pending.step() = reusable;
    }

    /// Collects the effects of the last step. `waited` tells what the batch at an offset has waited for.
    fn collect(&self, pending: &mut PendingEffects, waited: impl Fn(Offset) -> Waited) {
        if pending.step().high_watermark_advanced {
            if self.holds_coordinator {
                pending.tell_coordinator(self.key, self.replica.log().high_watermark());
            }
            if self.has_share_groups {
                pending.tell_share_groups(self.key);
            }
        }
        pending.tell_watchers(self.key, self.watchers.take_if_changed(|| Some(self.visible_state())));
        pending.end_step(self.key, waited);
    }

    fn visible_state(&self) -> VisibleState {
        let log = self.replica.log();
        VisibleState {
            high_watermark: log.high_watermark(),
            log_start_offset: log.earliest(),
            epoch: log.epoch(),
            is_serving: self.replica.is_serving(),
            is_offline: self.state() == LogState::Offline,
        }
    }

    /// Subscribes a shard to the next change. Returns false, and does nothing, if the partition has changed since the read.
    pub(crate) fn watch(
        &mut self,
        shard: ShardId,
        quiet: &QuietPartition,
        pending: &mut PendingEffects,
    ) -> bool {
        let state = self.visible_state();
        let is_unchanged = (state.high_watermark, state.log_start_offset)
            == (quiet.high_watermark, quiet.log_start_offset)
            && !state.is_offline
            && self.replica.read_bounds(&quiet.op).is_ok();
        if is_unchanged {
            pending.tell_watchers(self.key, self.watchers.take_if_changed(|| Some(state)));
            self.watchers.add(shard, state);
        }
        is_unchanged
    }

    /// Takes over the watchers of the replica that this one replaces.
    pub(crate) fn succeed(&mut self, replaced: &mut Partition) {
        self.watchers = std::mem::take(&mut replaced.watchers);
    }

    /// From now on, `shares` learns of each new high watermark.
    pub fn watch_for_share_groups(&mut self) {
        self.has_share_groups = true;
    }

    pub fn marker_error(&self) -> Option<ErrorCode> {
        self.marker_error
    }

    pub fn set_marker_error(&mut self, error: Option<ErrorCode>) {
        self.marker_error = error;
    }

    /// Holds back a log start offset until `settle_start`. Returns whether the offset is new, and so needs a
    /// checkpoint.
    pub fn await_start(&mut self, start: Offset) -> bool {
        let is_new = std::mem::replace(&mut self.awaited_start, start) != start;
        self.is_start_settled &= !is_new;
        is_new
    }

    pub fn settle_start(&mut self, start: Offset) {
        self.is_start_settled |= self.awaited_start == start;
    }

    pub fn is_start_settled(&self) -> bool {
        self.is_start_settled
    }

    /// Forgets the aborted transactions that compaction has removed.
    pub fn forget_aborted(&mut self, upto: Offset) {
        self.replica.change().forget_aborted(upto);
        self.tier.compactions = self.tier.compactions.wrapping_add(1);
    }

    pub fn count_produced(&mut self, meta: &BatchMeta) {
        self.traffic.produced_bytes += meta.bytes as u64;
        self.traffic.produced_records += u64::from(meta.count.unsigned_abs());
        self.meter.add([meta.bytes as u64, meta.count.unsigned_abs().into(), 0]);
    }

    pub fn count_invalid(&self, records: u64) {
        self.meter.add_invalid(records);
    }

    pub fn count_fetched(&mut self, bytes: usize) {
        self.traffic.fetched_bytes += bytes as u64;
        self.meter.add([0, 0, bytes as u64]);
    }

    pub fn usage(&self, size_bytes: u64, offsets: Option<(Offset, Offset)>) -> PartitionUse {
        let (partition, topic) = (self.key, self.topic.clone());
        let Traffic { produced_bytes, produced_records, fetched_bytes } = self.traffic;
        PartitionUse {
            partition,
            topic,
            produced_bytes,
            produced_records,
            fetched_bytes,
            size_bytes,
            offsets,
        }
    }

    /// The error for a batch that would skip an earlier one of its producer, which was rejected with a retriable error.
    ///
    /// A producer has several batches in flight, and the cause of an error may go away between two of them. The later
    /// batch then gets the same error. Without this check, the log would accept the later batch from an unknown
    /// producer, and so lose the earlier one. A known producer would get OUT_OF_ORDER_SEQUENCE_NUMBER, on which
    /// librdkafka raises its epoch and writes its unacknowledged batches a second time (librdkafka issue 4953).
    pub fn overtaking_error(&self, meta: &BatchMeta, now_ms: i64) -> Option<ErrorCode> {
        let may_be_unlisted = now_ms < self.unlisted_until_ms && meta.base_sequence > 0;
        let earlier_error = self.rejected_before(meta, now_ms).map(|earlier| earlier.error);
        let producers = self.replica.log().producers();
        let is_unknown = || meta.is_idempotent() && !producers.contains(meta.producer_id);
        let is_gap = || producers.check(meta) == AppendDecision::Reject(ErrorCode::OutOfOrderSequenceNumber);
        // The error of an unlisted batch isn't known. All clients retry NOT_ENOUGH_REPLICAS.
        let unlisted_error = (may_be_unlisted && is_unknown()).then_some(ErrorCode::NotEnoughReplicas);
        earlier_error.filter(|_| is_unknown() || is_gap()).or(unlisted_error)
    }

    /// The batch with a lower sequence number that was rejected lately. Sequence numbers wrap at 2^31.
    fn rejected_before(&self, meta: &BatchMeta, now_ms: i64) -> Option<Rejected> {
        let earlier = *self.rejected.get(&meta.producer_id)?;
        let is_lower = (1..1 << 30).contains(&(meta.base_sequence.wrapping_sub(earlier.sequence) & i32::MAX));
        let is_recent = now_ms.saturating_sub(earlier.at_ms) < REJECTED_MS;
        (earlier.epoch == meta.producer_epoch && is_lower && is_recent).then_some(earlier)
    }

    /// Notes that a batch was rejected with a retriable error.
    pub fn remember_rejected(&mut self, meta: &BatchMeta, error: ErrorCode, now_ms: i64) {
        if !meta.is_idempotent() {
            return;
        }
        self.activate();
        let (id, epoch) = (meta.producer_id, meta.producer_epoch);
        let producers = self.replica.log().producers();
        let has_room = self.rejected.len() < producers.count() + REJECTED_STRANGERS_MAX;
        if has_room || producers.contains(id) || self.rejected.contains_key(&id) {
            let sequence = self.rejected_before(meta, now_ms).map_or(meta.base_sequence, |it| it.sequence);
            self.rejected.insert(id, Rejected { epoch, sequence, error, at_ms: now_ms });
        } else {
            self.unlisted_until_ms = now_ms + REJECTED_MS;
        }
    }

    /// Approximate memory for what the partition knows about producers.
    pub fn producer_bytes(&self) -> usize {
        let rejected = tree_bytes(self.rejected.len(), size_of::<(ProducerId, Rejected)>());
        self.replica.log().producers().bytes() + rejected
    }

    /// Whether the partition belongs to a mirrored topic that isn't promoted yet.
    pub fn is_copy(&self) -> bool {
        matches!(self.replica.log().writer(), Writer::Mirror | Writer::Markers)
    }

    pub fn evict_producers(&mut self, eviction: Eviction) {
        self.replica.change().evict_producers(eviction);
    }

    pub fn forget_idle_producers(&mut self, now_ms: i64, idle_ms: i64) {
        self.replica.change().forget_idle_producers(now_ms, idle_ms);
    }
}

impl LogContents for Partition {
    fn producers(&self) -> &ProducerStates {
        self.replica.log().producers()
    }

    fn epochs(&self) -> &EpochCache {
        self.replica.log().epochs()
    }

    /// Compaction must not remove a record because of a newer one that a crash could still lose.
    fn high_watermark(&self) -> Offset {
        self.replica.log().high_watermark().min(self.replica.log().durable())
    }

    fn deletable_end(&self) -> Offset {
        let log = self.replica.log();
        // A compacted log stays on the disk from its head's start on.
        let allowed =
            if log.rules().compacted && self.tier.conf.is_some() { 0 } else { self.tier.deletable_end() };
        self.high_watermark().min(allowed.max(log.log_start()))
    }

    fn last_stable_offset(&self) -> Offset {
        self.flushed_stable_offset().min(self.tier.compactable_end(self.replica.log().log_start()))
    }
}
