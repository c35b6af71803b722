//! The copy of one partition: what its leader fetches from the source, and whether an answer continues its log.
//!
//! The log only grows at its end and shrinks at its start. Where a follower would truncate, the copy stops: consumers
//! here may have read the records, and they may be the only ones left.

use crate::Problem;
use bytes::Bytes;
use ringlog_base::{ErrorCode, HumanDuration, LeaderEpoch, Offset, ProducerId};
use ringlog_wire::batch::{BatchMeta, iter_batches, patch_offsets};
use ringlog_wire::generated::fetch_response::PartitionData;
use std::time::Duration;

/// The position of the format's version in a batch, and in a message of the formats before it.
const MAGIC_AT: usize = 16;

/// A partition that has everything counts as current while its source has answered this recently.
const CURRENT_MS: i64 = 3000;

/// Kafka Streams deletes the records of a repartition topic as soon as it has processed them. After a failover it needs
/// them again, as far as its offsets here are behind.
const START_DELAY_MS: i64 = 300_000;

const COPY_AGAIN: &str = "delete the topic here to copy it again";

/// What the leader knows of its own log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalLog {
    /// The leader's own epoch.
    pub leader_epoch: LeaderEpoch,
    /// The first offset on the disk or in the object store.
    pub start: Offset,
    pub end: Offset,
    /// The source's leader epoch of the last record; -1 if the log is empty.
    pub last_epoch: LeaderEpoch,
    /// All in-sync replicas have the log up to this offset; -1 while that is unknown.
    pub replicated_end: Offset,
    /// `delete.retention.ms`, if the topic is compacted.
    pub tombstone_retention_ms: Option<i64>,
}

/// What the metadata says about a partition (`MirroredTopic`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CopyRules {
    pub backlog_end: Offset,
    pub skips_deleted: bool,
    /// Whether the log's start follows the source's only after `START_DELAY_MS`.
    pub delays_start: bool,
    pub tombstones_after_ms: i64,
}

/// What a fetch asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub offset: Offset,
    /// The source checks that its own log has this epoch before the offset (KIP-595); -1 asks for no check.
    pub last_epoch: LeaderEpoch,
}

/// A batch of the source whose CRC is right.
#[derive(Clone, Debug, PartialEq)]
pub struct Batch {
    pub meta: BatchMeta,
    pub bytes: Bytes,
}

/// What the leader has to do with an answer.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Append these batches, if there are any, and fetch again.
    Append(Vec<Batch>),
    /// Replace the log with an empty one at this offset, because the source has deleted the records before it.
    Restart(Offset),
    /// Ask for the source's first and last offset, and pass them to `take_range`.
    LookUpRange,
    /// Pause, and look for the source's leader again.
    Retry(Problem),
    /// Stop the partition, for this reason.
    Stop(String),
}

/// The lag in ms of a copy that was complete at `at_ms`. A lag below `CURRENT_MS` counts as 0.
#[must_use]
pub fn lag_of_complete(at_ms: i64, now_ms: i64) -> i64 {
    Some(now_ms.saturating_sub(at_ms)).filter(|lag_ms| *lag_ms >= CURRENT_MS).unwrap_or(0)
}

/// The state of one partition's copy during one epoch of its leader here.
#[derive(Debug, Default)]
pub struct PartitionCopy {
    /// The source's log start offset, from the last answer that has continued the log.
    source_start: Offset,
    /// The source's log start offset at least `START_DELAY_MS` ago, and a later one with its time.
    delayed_start: Offset,
    next_start: Option<(Offset, i64)>,
    source_end: Option<Offset>,
    /// The source's log start offset, if it was found beyond the end of the log.
    resume_at: Option<Offset>,
    /// The log's end before the last append. The leader fetches on when its followers have that much.
    end_before_append: Offset,
    /// Whether the source has forgotten the epoch of the last record.
    skips_epoch_check: bool,
    /// The log has all records that the source had at this time.
    complete_ms: Option<i64>,
    /// A later end offset of the source, with its time.
    goal: Option<(Offset, i64)>,
    /// When an empty log got its first batch.
    began_ms: Option<i64>,
    /// The largest timestamp in the log.
    newest_ms: i64,
    last_producer: Option<ProducerId>,
}

impl PartitionCopy {
    /// `newest_ms` is the largest timestamp in the log.
    #[must_use]
    pub fn new(newest_ms: i64) -> Self {
        PartitionCopy { newest_ms, ..PartitionCopy::default() }
    }

    /// What to fetch next.
    #[must_use]
    pub fn position(&self, log: &LocalLog) -> Position {
        let offset = self.resume_at.map_or(log.end, |at| at.max(log.end));
        let is_checked = offset == log.end && !self.skips_epoch_check;
        Position { offset, last_epoch: if is_checked { log.last_epoch } else { LeaderEpoch(-1) } }
    }

    /// Whether the followers are close enough for another fetch. A source that is faster than they are must not push
    /// them out of the in-sync replicas.
    #[must_use]
    pub fn may_fetch(&self, log: &LocalLog) -> bool {
        log.replicated_end >= self.end_before_append
    }

    /// Whether the source is known to have records that weren't fetched yet.
    #[must_use]
    pub fn is_behind(&self, log: &LocalLog) -> bool {
        self.source_end.is_some_and(|end| end > log.end)
    }

    /// The offset to which the log's start should move, as far as its records are committed.
    #[must_use]
    pub fn source_start(&self, rules: CopyRules) -> Offset {
        if rules.delays_start { self.delayed_start } else { self.source_start }
    }

    #[must_use]
    pub fn source_end(&self) -> Option<Offset> {
        self.source_end
    }

    /// The producer of the last copied batch.
    #[must_use]
    pub fn last_producer(&self) -> Option<ProducerId> {
        self.last_producer
    }

    /// The time up to which the log has the source's records. A record's timestamp stands in for the time of its
    /// append, unless it lies in the future.
    fn complete_until(&self, log: &LocalLog, now_ms: i64) -> Option<i64> {
        let reached = self.goal.filter(|(end, _)| *end <= log.replicated_end).map(|(_, at_ms)| at_ms);
        let newest = Some(self.newest_ms).filter(|ms| (1..=now_ms).contains(ms));
        self.complete_ms.max(reached).max(newest)
    }

    /// How far the copy is behind, in ms. `None` while it has no record and has never been complete.
    #[must_use]
    pub fn lag_ms(&self, log: &LocalLog, now_ms: i64) -> Option<i64> {
        let until_ms = self.complete_until(log, now_ms)?;
        Some(if self.has_all(log) {
            lag_of_complete(until_ms, now_ms)
        } else {
            now_ms.saturating_sub(until_ms).max(0)
        })
    }

    fn has_all(&self, log: &LocalLog) -> bool {
        self.source_end.is_some_and(|end| end <= log.replicated_end)
    }

    /// Whether only the source's next answer can give this copy something to do. Until then, one `confirm_complete` stands
    /// for any number of calls of `confirm`.
    #[must_use]
    pub fn is_settled(&self, log: &LocalLog, rules: CopyRules) -> bool {
        self.has_all(log) && self.source_start(rules) == self.source_start && self.source_start <= log.start
    }

    /// Like `confirm`, for a copy that was settled at `at_ms`.
    pub fn confirm_complete(&mut self, at_ms: i64) {
        (self.complete_ms, self.goal) = (Some(at_ms), None);
    }

    /// See `MirroredTopic::tombstones_after_ms`. A tombstone that was compacted before the copy began has taken its
    /// records with it.
    #[must_use]
    pub fn tombstones_after_ms(&self, log: &LocalLog, rules: CopyRules, now_ms: i64) -> i64 {
        let known = self.complete_until(log, now_ms).max(self.began_ms).unwrap_or(i64::MIN);
        if log.start == log.end { now_ms } else { known.max(rules.tombstones_after_ms) }
    }

    /// Notes that the source's end offset was still the same at a time.
    pub fn confirm(&mut self, log: &LocalLog, at_ms: i64) {
        if let Some((start, _)) = self.next_start.take_if(|(_, seen_ms)| at_ms - *seen_ms >= START_DELAY_MS) {
            self.delayed_start = start;
        }
        self.next_start.get_or_insert((self.source_start, at_ms));
        if let Some((_, reached_ms)) = self.goal.take_if(|(end, _)| *end <= log.replicated_end) {
            self.complete_ms = Some(reached_ms);
        }
        self.goal = self.goal.or(self.source_end.map(|end| (end, at_ms)));
    }

    /// Judges the source's answer to a fetch at the present `position`. The source has answered at `at_ms`.
    pub fn take(&mut self, data: &PartitionData, log: &LocalLog, rules: CopyRules, at_ms: i64) -> Step {
        if data.error_code == ErrorCode::OffsetOutOfRange.code() {
            return Step::LookUpRange;
        } else if data.error_code != 0 {
            return Step::Retry(Problem::of_code(data.error_code));
        } else if data.diverging_epoch.end_offset >= 0 {
            return self.take_divergence(data.diverging_epoch.end_offset, log);
        }
        let records =
            data.records.as_ref().and_then(|records| records.0.first()).cloned().unwrap_or_default();
        let mut batches = match whole_batches(&records) {
            Ok(batches) => batches,
            Err(step) => return step,
        };
        self.source_end = Some(data.high_watermark);
        let asked = self.position(log).offset;
        if asked > log.end {
            // The source's log may start inside a batch, and the log here then has to begin with that batch.
            match batches.first().map(|first| first.meta.base_offset.min(asked)) {
                Some(begin) if begin > log.end => return skip_to(begin, log, rules),
                Some(_) => {}
                None if data.high_watermark <= asked => return skip_to(asked, log, rules),
                None => return Step::Append(Vec::new()),
            }
        }
        fill_in_epochs(&mut batches, log.last_epoch);
        match self.check_sequence(&batches, log, rules, at_ms) {
            Ok(()) => self.accept(batches, data.log_start_offset, log, at_ms),
            Err(step) => step,
        }
    }

    fn accept(&mut self, batches: Vec<Batch>, source_start: Offset, log: &LocalLog, at_ms: i64) -> Step {
        if let Some(last) = batches.last() {
            (self.end_before_append, self.skips_epoch_check) = (log.end, false);
            self.began_ms = if log.start == log.end { Some(at_ms) } else { self.began_ms };
            self.newest_ms = batches.iter().map(|it| it.meta.max_timestamp).fold(self.newest_ms, i64::max);
            self.last_producer = Some(last.meta.producer_id);
        }
        self.source_start = source_start;
        self.confirm(log, at_ms);
        Step::Append(batches)
    }

    /// The source's log has other records than this log from an offset on.
    fn take_divergence(&mut self, from: Offset, log: &LocalLog) -> Step {
        // A replica that has copied a compacted log doesn't know the epochs whose records were all removed. If the
        // logs do differ, the next batch has too low an epoch.
        if log.tombstone_retention_ms.is_some() && from >= log.end {
            self.skips_epoch_check = true;
            return Step::Append(Vec::new());
        }
        Step::Stop(changed_history(from.min(log.end - 1), log))
    }

    /// Checks that the batches continue the log.
    fn check_sequence(
        &self,
        batches: &[Batch],
        log: &LocalLog,
        rules: CopyRules,
        at_ms: i64,
    ) -> Result<(), Step> {
        let (mut end, mut epoch) = (log.end, log.last_epoch);
        let unseen_ms = at_ms.saturating_sub(self.tombstones_after_ms(log, rules, at_ms));
        let has_missed = |kept_ms| log.start < log.end && unseen_ms >= kept_ms && !rules.skips_deleted;
        for Batch { meta, .. } in batches {
            let at = meta.base_offset;
            if at < end || meta.leader_epoch < epoch {
                return Err(Step::Stop(changed_history(at.min(end - 1), log)));
            } else if meta.leader_epoch >= log.leader_epoch {
                return Err(Step::Retry(Problem::passing(
                    "the partition waits for a leader epoch above the source's",
                )));
            } else if meta.lacks_records_from(end) && log.tombstone_retention_ms.is_some_and(has_missed) {
                let unseen = HumanDuration(Duration::from_millis(unseen_ms.unsigned_abs()));
                return Err(Step::Stop(format!(
                    "the source has compacted records from offset {end} on before they were copied. The copy was {unseen} \
                     behind, which is more than delete.retention.ms, so it may lack tombstones or transaction markers. \
                     Raise that setting at the source, and {COPY_AGAIN}. Or accept the risk with --skip-deleted"
                )));
            }
            (end, epoch) = (meta.last_offset() + 1, meta.leader_epoch);
        }
        Ok(())
    }

    /// Takes the source's log start offset and high watermark, after a fetch was out of range.
    pub fn take_range(&mut self, start: Offset, end: Offset, log: &LocalLog) -> Step {
        if start > log.end && self.resume_at != Some(start) {
            self.resume_at = Some(start);
            Step::Append(Vec::new())
        } else if end < log.end {
            Step::Stop(changed_history(end, log))
        } else {
            // The source's leader may be about to learn that it was replaced.
            self.resume_at = None;
            Step::Retry(Problem::passing(format!(
                "the source refuses offset {} in leader epoch {}, although it has the offsets {start} to {end}",
                log.end, log.last_epoch.0
            )))
        }
    }
}

/// Gives each batch without a leader epoch the epoch before it, or 0. Apache Kafka's cleaner makes these batches from
/// messages of the formats before 0.11. Replicas would take a log that ends in the epoch -1 for an empty log.
///
/// The source still confirms the copy's position, because an epoch lasts there until the next epoch begins.
fn fill_in_epochs(batches: &mut [Batch], mut before: LeaderEpoch) {
    for Batch { meta, bytes } in batches {
        if meta.leader_epoch.0 < 0 {
            meta.leader_epoch = before.max(LeaderEpoch(0));
            let mut patched = bytes.to_vec();
            patch_offsets(&mut patched, meta.base_offset, meta.leader_epoch);
            *bytes = patched.into();
        }
        before = meta.leader_epoch;
    }
}

fn changed_history(from: Offset, log: &LocalLog) -> String {
    format!(
        "the source has lost or replaced records from about offset {from} on, as after an unclean election. This copy \
         still has the old records, up to offset {}. Fail over to keep them, or {COPY_AGAIN}",
        log.end
    )
}

/// The source has deleted the records from the end of the log up to `begin`.
fn skip_to(begin: Offset, log: &LocalLog, rules: CopyRules) -> Step {
    if begin <= rules.backlog_end || rules.skips_deleted {
        return Step::Restart(begin);
    }
    Step::Stop(format!(
        "the source has deleted the offsets {} to {} before they were copied. To go on without them, add the topic to \
         --skip-deleted and resume it",
        log.end,
        begin - 1
    ))
}

/// Why a copy would stop at the first of these records.
#[must_use]
pub fn why_not_copyable(records: &Bytes) -> Option<String> {
    if let Err(Step::Stop(why)) = whole_batches(records) { Some(why) } else { None }
}

/// The batches of an answer up to the first that is incomplete or invalid. An invalid batch is an error only if it
/// comes first, so that the copy stops exactly there.
fn whole_batches(records: &Bytes) -> Result<Vec<Batch>, Step> {
    let is_valid = |Batch { meta, bytes }: &Batch| {
        let is_sane =
            meta.base_offset >= 0 && meta.last_offset_delta >= 0 && meta.last_offset() < Offset::MAX;
        meta.magic == 2 && is_sane && meta.codec().is_some() && meta.crc_fits(bytes)
    };
    let all =
        iter_batches(records).map(|(at, meta)| Batch { meta, bytes: records.slice(at..at + meta.bytes) });
    let batches: Vec<Batch> = all.take_while(is_valid).collect();
    let has_unknown_codec = |(at, meta): (usize, BatchMeta)| {
        meta.codec().is_none() && meta.crc_fits(&records[at..at + meta.bytes])
    };
    match records.get(MAGIC_AT) {
        _ if !batches.is_empty() => Ok(batches),
        Some(magic @ (0 | 1)) => Err(Step::Stop(format!(
            "the source has records in message format {magic} of Apache Kafka before 0.11, which can't be copied. \
             Delete them at the source, and resume the topic"
        ))),
        _ if iter_batches(records).next().is_some_and(has_unknown_codec) => Err(Step::Stop(
            "the source has records in a compression that Ringlog doesn't know. Delete them at the source, and resume the \
             topic"
                .to_owned(),
        )),
        _ if iter_batches(records).next().is_some() => {
            Err(Step::Retry(Problem::passing("the source sends a damaged batch at the end of this copy")))
        }
        _ => Ok(batches),
    }
}

#[cfg(test)]
mod tests;
