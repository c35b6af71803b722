//! Describes a log to the planners. With the summary of a log that doesn't change, periodic work can leave it alone.

use super::compaction::{compaction_due_ms, plan_compaction};
use super::status::{LogState, Work};
use super::{IDLE_TICKS_MAX, PartitionLog};
use ringlog_base::Offset;
use ringlog_log::plan::{Demand, LogSummary, Queue, Scattered};
use std::time::Duration;

/// Whether only a new call can change the log. Jobs and reads in progress change its segments without a call.
pub(crate) fn is_at_rest(log: &PartitionLog) -> bool {
    log.state() == LogState::Online
        && log.status.is_idle()
        && !log.holds.has_inherited()
        && log
            .segments
            .iter()
            .all(|it| it.is_durable() && it.damaged_at.is_none() && it.files.is_at_rest(IDLE_TICKS_MAX))
}

/// The deadlines assume that all records are committed, because the engine isn't told when that changes.
pub(crate) fn summarize(log: &PartitionLog, now_ms: i64) -> LogSummary {
    let mut extents: Vec<_> = log.holds.released().iter().map(|extent| (extent.clone(), false)).collect();
    let (mut bytes, mut fragments) = (0, 0);
    log.for_each_extent(|extent, is_sortable| {
        (bytes, fragments) = (bytes + extent.bytes(), fragments + extent.fragments);
        extents.push((extent.clone(), is_sortable));
    });
    extents.shrink_to_fit();
    let dirty = plan_compaction(log, Offset::MAX, now_ms).map(|(plan, _)| u64::from(plan.dirty_millionths()));
    let unsigned = |ms: i64| ms.max(0).unsigned_abs();
    let queues = [
        (Queue::Uncovered, log.holds.uncovered().first().map(|it| it.since)),
        (Queue::Released, log.holds.released_since()),
        (Queue::Retention, log.expiry().retention_due_ms().map(unsigned)),
        (Queue::Compaction, compaction_due_ms(log, now_ms).map(unsigned)),
        (Queue::Stored, log.has_stored().then_some(0)),
        (Queue::Dirty, dirty.filter(|it| *it > 0)),
        (Queue::Scattered, (bytes > 0).then_some(bytes)),
        (Queue::Copyable, Scattered::may_pay(log.journal.limits(), bytes, fragments).then_some(bytes)),
    ];
    LogSummary {
        size_bytes: log.segments.size_bytes(),
        is_tiered: log.conf.is_tiered,
        extents,
        uncovered: log.holds.uncovered().iter().map(|it| it.from).collect(),
        queues: queues.into_iter().filter_map(|(queue, value)| Some((queue, value?))).collect(),
    }
}

/// Adds the extents that could be sorted for their readers. `number` stands for the log.
pub(crate) fn add_scattered(
    log: &PartitionLog,
    number: usize,
    lifetime: Duration,
    erase_within: Duration,
    extents: &mut Vec<Scattered>,
) {
    let (log_bytes, is_ready) =
        (log.segments.size_bytes(), !log.status.has(Work::Exclusive) && !log.status.has(Work::Repair));
    let served = if log.conf.is_tiered { Duration::ZERO } else { lifetime };
    for segment in log.segments.iter().filter(|it| is_ready && it.damaged_at.is_none()) {
        for extent in segment.layout().extents() {
            let demand = Demand::of(
                log.conf.compaction.is_some(),
                served,
                segment.gathered.covers(extent.positions.start),
            );
            extents.push(Scattered {
                log: number,
                log_bytes,
                extent: extent.clone(),
                demand,
                outlives_erasure: lifetime > erase_within,
            });
        }
    }
}
