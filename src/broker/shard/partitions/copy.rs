//! Applies a leader's responses to fetches: appends records unchanged, and truncates logs that have diverged.

use super::effects::PendingEffects;
use super::{Partitions, Table};
use crate::BrokerRuntime;
use crate::message::{CopyResult, ReplicaPosition, ToReplication};
use crate::outbox::Outbox;
use bytes::Bytes;
use ringlog_base::{ErrorCode, NodeId, Offset, Origin, TopicPartition, join_all};
use ringlog_conf::DurabilityLevel;
use ringlog_io::{Files, World};
use ringlog_peer::ReplicaData;
use ringlog_replica::{FetchPosition, ReplicaEffects, ReplicaEvent};
use ringlog_storage::Appender;
use ringlog_storage::LogState;
use ringlog_wire::batch::{BatchMeta, EndMarker};
use std::rc::Rc;
use std::time::Duration;

/// How long a follower waits until copied records are durable, before it fetches more.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

impl<B: BrokerRuntime> Partitions<B> {
    /// Applies a leader's response for several partitions.
    pub(super) fn copy(
        self: &Rc<Self>,
        leader: NodeId,
        data: Vec<(FetchPosition, ReplicaData)>,
        out: &mut Outbox,
    ) -> CopyResult {
        let mut copied = CopyResult::default();
        for (position, data) in data {
            let (key, sent, is_refusal) = (data.partition, data.bytes(), !data.error.is_ok());
            let outcome = self.copy_one(leader, position, data, out);
            if outcome.is_ok_and(|bytes| bytes > 0) {
                copied.ends.extend(self.with_replica(key, |partition| (key, partition.replica.log_end())));
            }
            match outcome {
                Err(error) if !is_refusal => copied.failed.push((key, error)),
                Ok(bytes) if bytes < sent => copied.failed.push((key, ErrorCode::OffsetNotAvailable)),
                _ => {}
            }
        }
        if !copied.ends.is_empty() {
            self.store.commit();
        }
        copied
    }

    /// Whether the leader learns of copied records only when they are flushed.
    fn reports_flushes(&self) -> bool {
        self.node.conf().durability == DurabilityLevel::Durable
    }

    /// Answers when the replicated records are as durable as this broker promises, because the next fetch tells the
    /// leader that they are.
    pub(super) async fn answer_when_flushed(self: Rc<Self>, from: Origin, copied: CopyResult) {
        let flushed = || {
            let table = self.table.borrow();
            copied.ends.iter().all(|(key, end)| {
                table.partitions.get(key).is_none_or(|partition| {
                    let replica = &partition.replica;
                    partition.state() != LogState::Online || replica.durable() >= replica.log_end().min(*end)
                })
            })
        };
        if !self.reports_flushes()
            || !self.node.within(FLUSH_TIMEOUT, self.store.wait_for_commits(&flushed)).await
        {
            // Wait for room in the append buffer, or a follower with a slow disk would fill its memory with records.
            let room = self.store.append_room();
            self.store.wait_for_commits(|| flushed() || room.has_room()).await;
        }
        let mut out = self.node.outbox();
        out.answer(from, copied);
        self.node.route(out);
    }

    /// The offsets from which replicas fetch next. Replicas that have no leader or can't append are left out.
    pub(super) fn fetch_positions(self: &Rc<Self>, keys: &[TopicPartition]) -> Vec<ReplicaPosition> {
        let (mut table, mut moved_starts) = (self.table.borrow_mut(), Vec::new());
        let position = |&key: &TopicPartition| {
            let partition = table.partitions.get_mut(&key).filter(|it| it.state() == LogState::Online)?;
            let mut position = partition.replica.fetch_position()?;
            let (start, durable_start) = (position.log_start, self.reader(key).durable_start());
            let is_unflushed = self.reports_flushes() && start > durable_start;
            if is_unflushed && std::mem::replace(&mut partition.awaited_start, start) != start {
                partition.is_start_settled = false;
                moved_starts.push((key, start));
            }
            let is_moving = is_unflushed && !partition.is_start_settled;
            if is_moving {
                position.log_start = durable_start;
            }
            let (high_watermark, may_begin) =
                (partition.replica.high_watermark(), !is_moving || start < position.offset);
            Some(ReplicaPosition { partition: key, position, high_watermark, may_begin })
        };
        let positions = keys.iter().filter_map(position).collect();
        if !moved_starts.is_empty() {
            self.node.world().spawn(self.clone().report_when_durable(moved_starts));
        }
        positions
    }

    /// Makes log start offsets durable, and then has them reported to the leader.
    async fn report_when_durable(self: Rc<Self>, starts: Vec<(TopicPartition, Offset)>) {
        let durable = |&(key, start): &_| self.store.wait_for_durable_start(key, start, FLUSH_TIMEOUT);
        join_all(starts.iter().map(durable)).await;
        for (key, start) in &starts {
            if let Some(partition) = self.table.borrow_mut().partitions.get_mut(key) {
                partition.is_start_settled |= partition.awaited_start == *start;
            }
        }
        let mut out = self.node.outbox();
        out.send_local(ToReplication::Moved(starts.into_iter().map(|(key, _)| key).collect()));
        self.node.route(out);
    }

    /// Applies a leader's response for one partition, unless the replica has moved on since the fetch. Returns the
    /// number of bytes that were appended.
    ///
    /// # Errors
    /// The partition must be fetched again after a pause.
    fn copy_one(
        self: &Rc<Self>,
        leader: NodeId,
        fetched: FetchPosition,
        data: ReplicaData,
        out: &mut Outbox,
    ) -> Result<usize, ErrorCode> {
        let key = data.partition;
        if self.node.is_draining() {
            // An append after the last flush would turn a clean shutdown into an unclean one.
            return Ok(0);
        }
        let mut table = self.table.borrow_mut();
        let Some(partition) = table.partitions.get(&key) else { return Ok(0) };
        let now = partition.replica.fetch_position().filter(|_| partition.state() == LogState::Online);
        let place = |at: &FetchPosition| (at.leader, at.leader_epoch, at.offset, at.shared_end);
        if now.as_ref().map(place) != Some(place(&fetched)) || leader != fetched.leader {
            return Ok(0);
        }
        let mut pending = PendingEffects::default();
        let outcome = match (data.error, data.diverging) {
            (ErrorCode::None, None) => {
                let copied = table.copy(
                    key,
                    self.appender(key),
                    data.records,
                    data.log_start,
                    self.node.world().wall_ms(),
                );
                if let Some(at) = table.step_effects.restart_at.take() {
                    drop(table);
                    self.recopy(key, at);
                    return copied;
                }
                if copied.is_err()
                    && let Some(suppressed) = self.node.may_log("damaged copy")
                {
                    let name = self.node.name_of(key);
                    tracing::error!(partition = %name, %leader, suppressed, "the leader sent a damaged batch");
                }
                let (high_watermark, log_start) = (data.high_watermark, data.log_start);
                table.step(key, ReplicaEvent::LeaderProgress { high_watermark, log_start }, &mut pending);
                if let Some(partition) = table.partitions.get(&key) {
                    self.store.set_log_start(key, partition.replica.log_start());
                }
                copied
            }
            (ErrorCode::None, Some((epoch, end_offset))) => {
                drop(table);
                self.reconcile(key, ReplicaEvent::Diverged { epoch, end_offset }, out);
                return Ok(0);
            }
            (ErrorCode::OffsetNotAvailable, Some((epoch, end_offset))) => {
                table.step(key, ReplicaEvent::Questioned { epoch, end_offset }, &mut pending);
                Err(ErrorCode::OffsetNotAvailable)
            }
            (ErrorCode::OffsetOutOfRange, _) => {
                drop(table);
                self.reconcile(key, ReplicaEvent::OutOfRange { log_start: data.log_start }, out);
                return Err(ErrorCode::OffsetOutOfRange);
            }
            (error, _) => Err(error),
        };
        drop(table);
        self.node.metrics().count_copied_bytes(outcome.unwrap_or(0));
        self.forward(pending, out);
        outcome
    }
}

impl Table {
    /// Appends batches unchanged, and stops at the first batch that doesn't fit. Returns the number of bytes.
    /// `log_start` is the leader's log start offset. If the log has to be refetched from there,
    /// `step_effects.restart_at` is set.
    ///
    /// # Errors
    /// The first batch is damaged.
    fn copy(
        &mut self,
        key: TopicPartition,
        mut log: Appender<'_, impl Files>,
        records: Vec<Bytes>,
        log_start: Offset,
        now_ms: i64,
    ) -> Result<usize, ErrorCode> {
        let Some(partition) = self.partitions.get_mut(&key) else { return Ok(0) };
        let mut damaged = false;
        let records = joined(records);
        let mut effects = ReplicaEffects::default();
        let mut at = 0;
        while let Some(meta) = records.get(at..).and_then(BatchMeta::read) {
            let Some(batch) = records.get(at..at + meta.bytes) else { break };
            if meta.magic != 2 || !meta.crc_fits(batch) {
                damaged = true;
                break;
            }
            if partition.replica.is_empty_and_begins_inside(&meta) {
                // The leader's log starts within this batch.
                partition.replica.step(ReplicaEvent::Restarted { at: meta.base_offset }, &mut effects);
                log.start_at(meta.base_offset, now_ms);
            }
            if partition.replica.is_behind_compaction(&meta) {
                let newest_ms = log.largest_timestamp();
                let event = ReplicaEvent::CompactedAhead { newest_ms, log_start, now_ms };
                partition.replica.step(event, &mut self.step_effects);
            }
            let marker = if meta.is_control() { EndMarker::read(batch) } else { None };
            partition.replica.step(ReplicaEvent::Copied { meta, marker, now_ms }, &mut effects);
            if effects.append.take().is_none() {
                break;
            }
            log.append_copy(batch, &meta, now_ms);
            at += meta.bytes;
        }

        if damaged && at == 0 { Err(ErrorCode::CorruptMessage) } else { Ok(at) }
    }
}

fn joined(mut pieces: Vec<Bytes>) -> Bytes {
    if pieces.len() == 1 { pieces.swap_remove(0) } else { pieces.concat().into() }
}
