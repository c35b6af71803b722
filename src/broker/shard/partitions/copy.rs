//! Applies a leader's responses to fetches: appends records unchanged, and truncates logs that have diverged.

use super::copied_producers::CopiedProducers;
use super::truncation::{reconcile, recopy};
use bytes::Bytes;
use ringlog_base::{ErrorCode, NodeId, Offset, Origin, TopicPartition, join_all};
use ringlog_conf::DurabilityLevel;
use ringlog_peer::ReplicaData;
use ringlog_replica::{FetchPosition, ReplicaEvent};
use ringlog_shard_context::message::{CopyResult, ReplicaPosition, ToReplication};
use ringlog_shard_context::outbox::Outbox;
use ringlog_shard_replicas::bootstrap::follows_tier_instead;
use ringlog_shard_replicas::{Partition, Replicas};
use ringlog_storage::{Appender, LogState};
use ringlog_wire::batch::{BatchMeta, EndMarker};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// How long a follower waits until copied records are durable, before it fetches more.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Applies a leader's response for several partitions.
pub(super) fn copy(
    replicas: &Replicas,
    producers: &CopiedProducers,
    leader: NodeId,
    data: Vec<(FetchPosition, ReplicaData)>,
    out: &mut Outbox,
) -> CopyResult {
    let mut copied = CopyResult::default();
    for (position, data) in data {
        let (key, sent, is_refusal) = (data.partition, data.bytes(), !data.error.is_ok());
        let outcome = producers.watch(key, || copy_one(replicas, leader, position, data, out));
        if outcome.is_ok_and(|bytes| bytes > 0) {
            copied.ends.extend(replicas.with(key, |partition| (key, partition.replica().log().log_end())));
        }
        match outcome {
            Err(error) if !is_refusal => copied.failed.push((key, error)),
            Ok(bytes) if bytes < sent => copied.failed.push((key, ErrorCode::OffsetNotAvailable)),
            _ => {}
        }
    }
    if !copied.ends.is_empty() {
        replicas.storage().commit();
    }
    copied
}

/// Whether the leader learns of copied records only when they are flushed.
fn reports_flushes(replicas: &Replicas) -> bool {
    replicas.node().conf().durability == DurabilityLevel::Durable
}

/// Answers when the replicated records are as durable as this broker promises, because the next fetch tells the
/// leader that they are.
pub(super) async fn answer_when_flushed(replicas: Rc<Replicas>, from: Origin, copied: CopyResult) {
    let flushed = || {
        let table = replicas.all();
        copied.ends.iter().all(|(key, end)| {
            table.get(key).is_none_or(|partition| {
                let replica = partition.replica();
                partition.state() != LogState::Online
                    || replica.log().durable() >= replica.log().log_end().min(*end)
            })
        })
    };
    if !reports_flushes(&replicas)
        || !replicas.node().within(FLUSH_TIMEOUT, replicas.storage().wait_for_commits(&flushed)).await
    {
        // Wait for room in the append buffer, or a follower with a slow disk would fill its memory with records.
        let room = replicas.storage().append_room();
        replicas.storage().wait_for_commits(|| flushed() || room.has_room()).await;
    }
    replicas.node().with_outbox(|out| out.answer(from, copied));
}

/// The offsets from which replicas fetch next. Replicas that have no leader or can't append are left out.
pub(super) fn fetch_positions(replicas: &Rc<Replicas>, keys: &[TopicPartition]) -> Vec<ReplicaPosition> {
    let mut moved_starts = Vec::new();
    let position = |&key: &TopicPartition| {
        let mut partition = replicas.get_mut(key).filter(|it| it.state() == LogState::Online)?;
        let mut position = partition.replica().fetch_position()?;
        let (start, durable_start) = (position.log_start, replicas.reader(key).durable_start());
        let is_unflushed = reports_flushes(replicas) && start > durable_start;
        if is_unflushed && partition.await_start(start) {
            moved_starts.push((key, start));
        }
        let is_moving = is_unflushed && !partition.is_start_settled();
        if is_moving {
            position.log_start = durable_start;
        }
        let (high_watermark, may_begin) =
            (partition.replica().log().high_watermark(), !is_moving || start < position.offset);
        Some(ReplicaPosition { partition: key, position, high_watermark, may_begin })
    };
    let positions = keys.iter().filter_map(position).collect();
    if !moved_starts.is_empty() {
        replicas.node().world().spawn(report_when_durable(replicas.clone(), moved_starts));
    }
    positions
}

/// Makes log start offsets durable, and then has them reported to the leader.
async fn report_when_durable(replicas: Rc<Replicas>, starts: Vec<(TopicPartition, Offset)>) {
    let durable = |&(key, start): &_| replicas.storage().wait_for_durable_start(key, start, FLUSH_TIMEOUT);
    join_all(starts.iter().map(durable)).await;
    for &(key, start) in &starts {
        replicas.get_mut(key).into_iter().for_each(|mut partition| partition.settle_start(start));
    }
    let keys = starts.into_iter().map(|(key, _)| key).collect();
    replicas.node().with_outbox(|out| out.send_local(ToReplication::Moved(keys)));
}

/// Applies a leader's response for one partition, unless the replica has moved on since the fetch. Returns the
/// number of bytes that were appended.
///
/// # Errors
/// The partition must be fetched again after a pause.
fn copy_one(
    replicas: &Replicas,
    leader: NodeId,
    fetched: FetchPosition,
    data: ReplicaData,
    out: &mut Outbox,
) -> Result<usize, ErrorCode> {
    let key = data.partition;
    if replicas.node().is_draining() {
        // An append after the last flush would turn a clean shutdown into an unclean one.
        return Ok(0);
    }
    let position = |it: &Partition| it.replica().fetch_position().filter(|_| it.state() == LogState::Online);
    let now = replicas.with(key, position).flatten();
    let place = |at: &FetchPosition| (at.leader, at.leader_epoch, at.offset, at.shared_end);
    if now.as_ref().map(place) != Some(place(&fetched)) || leader != fetched.leader {
        return Ok(0);
    }
    match (data.error, data.diverging) {
        (ErrorCode::None, None) => take_records(replicas, leader, data, out),
        (ErrorCode::None, Some((epoch, end_offset))) => {
            reconcile(replicas, key, ReplicaEvent::Diverged { epoch, end_offset }, out);
            Ok(0)
        }
        (ErrorCode::OffsetNotAvailable, Some((epoch, end_offset))) => {
            let event = ReplicaEvent::Questioned { epoch, end_offset };
            replicas.change(out, |table, pending| table.step(key, event, pending));
            Err(ErrorCode::OffsetNotAvailable)
        }
        (ErrorCode::OffsetOutOfRange, _) if !follows_tier_instead(replicas, key, data.log_start) => {
            reconcile(replicas, key, ReplicaEvent::OutOfRange { log_start: data.log_start }, out);
            Err(ErrorCode::OffsetOutOfRange)
        }
        (error, _) => Err(error),
    }
}

/// Appends the records of a response, and takes over the leader's offsets. The result is that of `copy_one`.
fn take_records(
    replicas: &Replicas,
    leader: NodeId,
    data: ReplicaData,
    out: &mut Outbox,
) -> Result<usize, ErrorCode> {
    let (node, ReplicaData { partition: key, high_watermark, log_start, records, .. }) =
        (replicas.node(), data);
    let (copied, restart_at) = replicas.change(out, |table, pending| {
        let partition = table.get_mut(key).expect("the replica has a fetch position");
        let (log, now_ms) = (replicas.appender(key), node.world().wall_ms());
        let (copied, restart_at) =
            append_batches(partition, log, &joined(records), log_start..high_watermark, now_ms);
        if restart_at.is_none() {
            partition.step(ReplicaEvent::LeaderProgress { high_watermark, log_start }, pending);
            replicas.storage().set_log_start(key, partition.replica().log().log_start());
        }
        (copied, restart_at)
    });
    if let Some(at) = restart_at {
        recopy(replicas, key, at);
        return copied;
    }
    if copied.is_err()
        && let Some(suppressed) = node.may_log("damaged copy")
    {
        let name = node.name_of(key);
        tracing::error!(partition = %name, %leader, suppressed, "the leader sent a damaged batch");
    }
    node.metrics().count_copied_bytes(copied.unwrap_or(0));
    copied
}

/// Appends batches unchanged, and stops at the first batch that doesn't fit. Returns the number of bytes, or an error
/// if the first batch is damaged. Also returns the offset from which the log has to be fetched again, if it has to.
fn append_batches(
    partition: &mut Partition,
    mut log: Appender<'_>,
    records: &Bytes,
    leaders_committed: Range<Offset>,
    now_ms: i64,
) -> (Result<usize, ErrorCode>, Option<Offset>) {
    let (mut at, mut damaged, mut restart_at) = (0, false, None);
    while let Some(meta) = records.get(at..).and_then(BatchMeta::read) {
        let Some(batch) = records.get(at..at + meta.bytes) else { break };
        if meta.magic != 2 || !meta.crc_fits(batch) {
            damaged = true;
            break;
        }
        if partition.replica().log().is_empty_and_begins_inside(&meta) {
            // The leader's log starts within this batch.
            partition.step_alone(ReplicaEvent::Restarted { at: meta.base_offset });
            log.start_at(meta.base_offset, now_ms);
        }
        if partition.replica().log().is_behind_compaction(&meta, leaders_committed.end) {
            let newest_ms = log.largest_timestamp();
            let event =
                ReplicaEvent::CompactedAhead { newest_ms, log_start: leaders_committed.start, now_ms };
            restart_at = partition.step_alone(event).restart_at.or(restart_at);
        }
        let marker = if meta.is_control() { EndMarker::read(batch) } else { None };
        if partition.step_alone(ReplicaEvent::Copied { meta, marker, now_ms }).append.is_none() {
            break;
        }
        log.append_copy(batch, &meta, now_ms);
        at += meta.bytes;
    }
    (if damaged && at == 0 { Err(ErrorCode::CorruptMessage) } else { Ok(at) }, restart_at)
}

fn joined(mut pieces: Vec<Bytes>) -> Bytes {
    if pieces.len() == 1 { pieces.swap_remove(0) } else { pieces.concat().into() }
}
