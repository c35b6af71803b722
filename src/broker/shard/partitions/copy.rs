//! Applies a leader's responses to fetches: appends records unchanged, and truncates logs that have diverged.

use super::copied_producers::{self, CopiedProducers};
use super::truncation::{reconcile, recopy};
use bytes::Bytes;
use ringlog_base::{ErrorCode, NodeId, Offset, TopicPartition, join_all};
use ringlog_conf::DurabilityLevel;
use ringlog_peer::ReplicaData;
use ringlog_replica::{FetchPosition, ReplicaEvent};
use ringlog_shard_context::message::{CopyResult, ReplicaPosition, SessionId, ToReplication};
use ringlog_shard_context::outbox::Outbox;
use ringlog_shard_replicas::bootstrap::follows_tier_instead;
use ringlog_shard_replicas::effects::PendingEffects;
use ringlog_shard_replicas::{Partition, Replicas};
use ringlog_storage::LogState;
use ringlog_wire::batch::{BatchMeta, EndMarker};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// How long a follower waits until copied records are durable, before it fetches more.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// What a response has changed.
#[derive(Default)]
pub(super) struct Copied {
    /// The partitions whose positions may have changed, each with the offset up to which it has to flush.
    ends: Vec<(TopicPartition, Offset)>,
    failed: Vec<(TopicPartition, ErrorCode)>,
    /// The logs that have to be fetched again, from these offsets.
    restarts: Vec<(TopicPartition, Offset)>,
    bytes: usize,
}

/// Applies a leader's response. A partition is skipped if its replica has moved on since the fetch.
pub(super) fn copy(
    replicas: &Replicas,
    producers: &CopiedProducers,
    leader: NodeId,
    data: Vec<(FetchPosition, ReplicaData)>,
    out: &mut Outbox,
) -> Copied {
    let (node, mut copied) =
        (replicas.node(), Copied { ends: Vec::with_capacity(data.len()), ..Copied::default() });
    let (now_ms, mut refusals, mut data) =
        (node.agreed_ms(node.world().wall_ms()), Vec::new(), data.into_iter());
    let place = |at: FetchPosition| (at.leader, at.leader_epoch, at.offset, at.shared_end);
    while data.len() > 0 {
        // Making room for the new producers of a mirrored partition needs all replicas, so it interrupts this change.
        let added_producers = replicas.change(out, |table, pending| {
            data.find_map(|(fetched, data)| {
                // An append after the last flush would turn a clean shutdown into an unclean one.
                let partition = table.get_mut(data.partition).filter(|it| {
                    it.state() == LogState::Online
                        && !node.is_draining()
                        && fetched.leader == leader
                        && it.replica().fetch_position().map(place) == Some(place(fetched))
                });
                let key = data.partition;
                match partition {
                    Some(partition) if data.error.is_ok() && data.diverging.is_none() => {
                        let before = copied_producers::count(partition);
                        take_records(replicas, partition, (leader, data), now_ms, &mut copied, pending);
                        return copied_producers::count(partition)
                            .checked_sub(before)
                            .filter(|added| *added > 0);
                    }
                    Some(_) => refusals.push(data),
                    None => copied
                        .failed
                        .extend((data.bytes() > 0).then_some((key, ErrorCode::OffsetNotAvailable))),
                }
                copied.ends.push((key, Offset::MIN));
                None
            })
        });
        producers.note_added(added_producers.unwrap_or(0));
    }
    copied.restarts.drain(..).for_each(|(key, at)| recopy(replicas, key, at));
    refusals.iter().for_each(|refusal| take_refusal(replicas, refusal, out));
    if copied.bytes > 0 {
        node.metrics().count_copied_bytes(copied.bytes);
        replicas.writer().commit();
    }
    copied
}

/// Whether the leader learns of copied records only when they are flushed.
fn reports_flushes(replicas: &Replicas) -> bool {
    replicas.node().conf().durability == DurabilityLevel::Durable
}

/// Reports the new positions when the replicated records are as durable as this broker promises, because the next fetch
/// tells the leader that they are.
pub(super) async fn report_when_flushed(
    replicas: Rc<Replicas>,
    session: SessionId,
    Copied { ends, failed, .. }: Copied,
) {
    // The last partition is the last to be flushed, so most checks end with it.
    let flushed = || {
        let table = replicas.all();
        ends.iter().rev().all(|(key, end)| {
            table.get(key).is_none_or(|partition| {
                let log = partition.replica().log();
                log.durable() >= log.log_end().min(*end) || partition.state() != LogState::Online
            })
        })
    };
    let (node, writer) = (replicas.node(), replicas.writer());
    if !reports_flushes(&replicas) || !node.within(FLUSH_TIMEOUT, writer.commits().until(&flushed)).await {
        // Wait for room in the append buffer, or a follower with a slow disk would fill its memory with records.
        writer.commits().until(|| flushed() || ends.iter().all(|(key, _)| writer.room(*key) > 0)).await;
    }
    let moved: Vec<_> = ends.iter().map(|(key, _)| *key).collect();
    let result = CopyResult { positions: fetch_positions(&replicas, &moved), moved, failed };
    node.with_outbox(|out| out.send_local(ToReplication::Copied { session, result }));
}

/// The offsets from which replicas fetch next. Replicas that have no leader or can't append are left out.
pub(super) fn fetch_positions(replicas: &Rc<Replicas>, keys: &[TopicPartition]) -> Vec<ReplicaPosition> {
    let mut moved_starts = Vec::new();
    let position = |&key: &TopicPartition| {
        let mut partition = replicas.get_mut(key).filter(|it| it.state() == LogState::Online)?;
        let mut position = partition.replica().fetch_position()?;
        let (start, durable_start) = (position.log_start, replicas.reader().marks(key).durable_start);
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
        let dir = replicas.reader().dir_of(key)?;
        Some(ReplicaPosition { partition: key, position, high_watermark, may_begin, dir })
    };
    let mut positions = Vec::with_capacity(keys.len());
    positions.extend(keys.iter().filter_map(position));
    if !moved_starts.is_empty() {
        replicas.node().world().spawn(report_when_durable(replicas.clone(), moved_starts));
    }
    positions
}

/// Makes log start offsets durable, and then has them reported to the leader.
async fn report_when_durable(replicas: Rc<Replicas>, starts: Vec<(TopicPartition, Offset)>) {
    let durable = |&(key, start): &_| replicas.writer().wait_for_durable_start(key, start, FLUSH_TIMEOUT);
    join_all(starts.iter().map(durable)).await;
    for &(key, start) in &starts {
        replicas.get_mut(key).into_iter().for_each(|mut partition| partition.settle_start(start));
    }
    let keys = starts.into_iter().map(|(key, _)| key).collect();
    replicas.node().with_outbox(|out| out.send_local(ToReplication::Moved(keys)));
}

/// Applies a leader's error, or its finding that the logs diverge.
fn take_refusal(replicas: &Replicas, data: &ReplicaData, out: &mut Outbox) {
    let key = data.partition;
    match (data.error, data.diverging) {
        (ErrorCode::None, Some((epoch, end_offset))) => {
            reconcile(replicas, key, ReplicaEvent::Diverged { epoch, end_offset }, out);
        }
        (ErrorCode::OffsetNotAvailable, Some((epoch, end_offset))) => {
            let event = ReplicaEvent::Questioned { epoch, end_offset };
            replicas.change(out, |table, pending| table.step(key, event, pending));
        }
        (ErrorCode::OffsetOutOfRange, _) if !follows_tier_instead(replicas, key, data.log_start) => {
            reconcile(replicas, key, ReplicaEvent::OutOfRange { log_start: data.log_start }, out);
        }
        _ => {}
    }
}

/// Appends the records of one partition, and takes over the leader's offsets.
fn take_records(
    replicas: &Replicas,
    partition: &mut Partition,
    (leader, data): (NodeId, ReplicaData),
    now_ms: i64,
    copied: &mut Copied,
    pending: &mut PendingEffects,
) {
    let ReplicaData { partition: key, high_watermark, log_start, records, .. } = data;
    let (node, records, earlier_start) =
        (replicas.node(), joined(records), partition.replica().log().log_start());
    let (appended, restart_at) = match records.is_empty() {
        true => (Ok(0), None),
        false => append_batches(partition, replicas, &records, log_start..high_watermark, now_ms),
    };
    match restart_at {
        Some(at) => copied.restarts.push((key, at)),
        None => partition.step(ReplicaEvent::LeaderProgress { high_watermark, log_start }, pending),
    }
    let (log, bytes) = (partition.replica().log(), appended.unwrap_or(0));
    let has_new_start = log.log_start() != earlier_start;
    if has_new_start && restart_at.is_none() {
        replicas.writer().set_log_start(key, log.log_start());
    }
    if has_new_start || !records.is_empty() {
        copied.ends.push((key, if bytes > 0 { log.log_end() } else { Offset::MIN }));
    }
    copied.bytes += bytes;
    if bytes < records.len() {
        copied.failed.push((key, appended.err().unwrap_or(ErrorCode::OffsetNotAvailable)));
    }
    if appended.is_err()
        && let Some(suppressed) = node.may_log("damaged copy")
    {
        let name = node.name_of(key);
        tracing::error!(partition = %name, %leader, suppressed, "the leader sent a damaged batch");
    }
}

/// Appends batches unchanged, and stops at the first batch that doesn't fit. Returns the number of bytes, or an error
/// if the first batch is damaged. Also returns the offset from which the log has to be fetched again, if it has to.
fn append_batches(
    partition: &mut Partition,
    replicas: &Replicas,
    records: &Bytes,
    leaders_committed: Range<Offset>,
    now_ms: i64,
) -> (Result<usize, ErrorCode>, Option<Offset>) {
    let (key, mut at, mut damaged, mut restart_at) = (partition.key(), 0, false, None);
    while let Some(meta) = records.get(at..).and_then(BatchMeta::read) {
        let Some(batch) = records.get(at..at + meta.bytes) else { break };
        if meta.magic != 2 || !meta.crc_fits(batch) {
            damaged = true;
            break;
        }
        if partition.replica().log().is_empty_and_begins_inside(&meta) {
            // The leader's log starts within this batch.
            partition.step_alone(ReplicaEvent::Restarted { at: meta.base_offset });
            replicas.writer().start_at(key, meta.base_offset, now_ms);
        }
        if partition.replica().log().is_behind_compaction(&meta, leaders_committed.end) {
            let newest_ms = replicas.reader().largest_timestamp(key);
            let event =
                ReplicaEvent::CompactedAhead { newest_ms, log_start: leaders_committed.start, now_ms };
            restart_at = partition.step_alone(event).restart_at.or(restart_at);
        }
        let marker = if meta.is_control() { EndMarker::read(batch) } else { None };
        if partition.step_alone(ReplicaEvent::Copied { meta, marker, now_ms }).append.is_none() {
            break;
        }
        replicas.writer().append_copy(key, batch, &meta, now_ms);
        at += meta.bytes;
    }
    (if damaged && at == 0 { Err(ErrorCode::CorruptMessage) } else { Ok(at) }, restart_at)
}

fn joined(mut pieces: Vec<Bytes>) -> Bytes {
    if pieces.len() == 1 { pieces.swap_remove(0) } else { pieces.concat().into() }
}
