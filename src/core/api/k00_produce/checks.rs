//! Validates the batches of a Produce request, and recompresses them with their topic's codec.
//!
//! The shard itself validates as much as it expects to finish in a few milliseconds, which covers an ordinary request.
//! A job on a helper thread validates the rest, because a small batch may decompress to a huge size.

use super::schemas::{Demands, Freshness, Objection, RecordCheck, Schemas};
use super::topic_codec::batch_bytes_max;
use crate::Context;
use bytes::Bytes;
use ringlog_base::job::{Interrupt, Job, JobStep, NEVER};
use ringlog_base::limits::{BATCH_HEADER_BYTES, RECORD_ERRORS_MAX};
use ringlog_cluster::Topic;
use ringlog_payload::PayloadChecker;
use ringlog_registry::Registry;
use ringlog_replica::call::{InvalidRecords, PartitionReply};
use ringlog_wire::batch::{
    BatchContents, BatchError, BatchMeta, ClientRules, Codec, Compression, ValidBatch, find_invalid_records,
    recompress, validate_client_batch_until, validate_client_records, window_bytes,
};
use ringlog_wire::compress::{DecompressLimits, large_window_bytes};
use std::sync::Arc;
use std::time::Duration;

/// The limit on the validation work that the shard does itself for one request, measured in uncompressed bytes.
const SHARD_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The time after which the shard stops validating batches, and leaves the rest to a helper thread.
const SHARD_TIME_MAX: Duration = Duration::from_millis(5);

/// Batches above this size go straight to the helper threads' queue for long jobs, because the validation of
/// uncompressed records can't be interrupted.
const SHORT_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The lowest compression level that counts as slow (a few megabytes per second). Recompression at a slow level fails
/// after `SLOW_READS_MAX` reads from the decompressor (up to 32 MiB), so that one batch can't occupy a thread for
/// minutes.
const SLOW_LEVEL_MIN: i32 = 9;
const SLOW_READS_MAX: usize = 1024;

/// Maximum number of invalid records that one response lists. Beyond it, only each batch's first invalid record is
/// listed.
const LISTED_RECORDS_MAX: usize = 4 * RECORD_ERRORS_MAX;

/// A valid batch, in the form in which its topic stores it.
pub(super) struct CheckedBatch {
    pub(super) bytes: Bytes,
    pub(super) meta: BatchMeta,
    pub(super) contents: BatchContents,
    pub(super) objection: Option<Box<Objection>>,
}

pub(super) type CheckResult = Result<CheckedBatch, BatchError>;

struct BatchCheck {
    bytes: Bytes,
    codec: Codec,
    rules: ClientRules,
    /// The compression to convert the batch to. As in Apache Kafka, a batch that already has the topic's codec isn't
    /// converted.
    conversion: Option<Compression>,
    /// The topic's batch size limit. It is only looked up if the batch is recompressed or validated on a helper thread.
    bytes_max: usize,
    demands: Option<Arc<Demands>>,
}

impl BatchCheck {
    /// Estimates the cost of validating the batch, as the size of an uncompressed batch that would take as long.
    fn expected_cost(&self) -> usize {
        let per_byte = |codec| match codec {
            Codec::None => 1,
            Codec::Lz4 | Codec::Snappy => 2,
            Codec::Zstd => 4,
            Codec::Gzip => 16,
        };
        let converting = match self.conversion {
            // An explicit compression level may be slow even for a small batch, so always use a helper thread.
            Some(Compression { level: Some(_), .. }) => return usize::MAX,
            Some(Compression { codec, .. }) => 4 * per_byte(codec),
            None => 0,
        };
        let walking = if self.checks_payloads() { 8 } else { 0 };
        self.bytes.len().saturating_mul(per_byte(self.codec) + converting + walking)
    }

    fn checks_payloads(&self) -> bool {
        self.demands.as_ref().is_some_and(|it| it.check_payloads())
    }

    /// Without `interrupt`, this runs on the shard's thread for long jobs. Only that thread decompresses beyond the
    /// lowest limits, because only there is the memory for a large window reserved.
    fn run(&self, interrupt: Option<Interrupt<'_>>, schemas: Option<Schemas<'_>>) -> CheckResult {
        let of_topic = DecompressLimits::of_topic(self.bytes_max);
        let limits = if interrupt.is_some() { DecompressLimits::LOWEST } else { of_topic };
        // The partition rejects a batch that is too large. A batch that is far too large isn't even decompressed.
        if self.codec != Codec::None && self.bytes.len() / 2 > self.bytes_max {
            return Err(BatchError::AboveTopicLimit);
        }
        let (valid, objection) = match self.validate(limits, interrupt, schemas) {
            Err(BatchError::TooLarge) if limits != of_topic => return Err(BatchError::Interrupted),
            checked => checked?,
        };
        let interrupt = interrupt.unwrap_or(NEVER);
        let sent = self.bytes.slice(..valid.meta.bytes);
        // As in Apache Kafka, a batch that is too large as it arrived is rejected, however small it would become.
        let (bytes, meta) = match self.conversion.filter(|_| sent.len() <= self.bytes_max) {
            Some(to) => {
                let reads = std::cell::Cell::new(0);
                let is_slow = to.level.is_some_and(|level| level >= SLOW_LEVEL_MIN);
                let is_too_large = || is_slow && reads.get() > SLOW_READS_MAX;
                let stop = || {
                    reads.set(reads.get() + 1);
                    is_too_large() || interrupt()
                };
                let converted = recompress(&sent, to, self.bytes_max, &stop);
                converted.map_err(|error| {
                    if is_too_large() { BatchError::TooSlowToCompress } else { error.into() }
                })?
            }
            None => (sent, valid.meta),
        };
        Ok(CheckedBatch { bytes, meta, contents: valid.contents, objection })
    }

    fn validate(
        &self,
        limits: DecompressLimits,
        interrupt: Option<Interrupt<'_>>,
        schemas: Option<Schemas<'_>>,
    ) -> Result<(ValidBatch, Option<Box<Objection>>), BatchError> {
        let (bytes, rules, stop) = (&self.bytes, &self.rules, interrupt.unwrap_or(NEVER));
        let Some(demands) = &self.demands else {
            return Ok((validate_client_batch_until(bytes, rules, limits, stop)?, None));
        };
        let mut records =
            RecordCheck::new(demands, schemas.expect("a batch with demands has schemas"), interrupt);
        let valid = validate_client_records(bytes, rules, limits, stop, |record| records.inspect(&record))?;
        Ok((valid, records.end()))
    }
}

/// `Schemas` for a helper thread.
struct KeptSchemas {
    registry: Registry,
    checker: Arc<dyn PayloadChecker>,
    freshness: Freshness,
}

/// The batch validation of one request. It runs as a helper-thread job for the batches that the shard has deferred.
#[derive(Default)]
pub(super) struct BatchChecks {
    shard_cost: usize,
    left: Vec<BatchCheck>,
    results: Vec<CheckResult>,
    grown_bytes: usize,
    /// The largest window of the deferred batches.
    window_bytes: usize,
    /// What the job checks records against, if a deferred batch needs that.
    schemas: Option<Box<KeptSchemas>>,
    /// The next deferred batch has an ID that this broker may not know yet.
    is_behind: bool,
    /// The job has left the short lane in order to wait for the confined process.
    is_waiting: bool,
    /// The invalid records that the results list.
    listed: usize,
}

impl BatchChecks {
    /// Validates a batch, or defers it to a helper thread and returns `None`. All later batches are then deferred too,
    /// so that they keep their order.
    pub(super) fn check(
        &mut self,
        context: &Context<'_>,
        topic: &Topic,
        topic_codec: Option<Compression>,
        demands: Option<Arc<Demands>>,
        bytes: Bytes,
    ) -> Option<CheckResult> {
        let meta = BatchMeta::read(&bytes).filter(|meta| meta.magic == 2);
        let codec = meta.and_then(|meta| meta.codec()).unwrap_or(Codec::None);
        let conversion = topic_codec.filter(|to| to.codec != codec);
        let bytes_max = if conversion.is_some() { batch_bytes_max(context, topic) } else { usize::MAX };
        let rules = ClientRules { zstd_allowed: context.header.version >= 7 };
        let schemas = demands.is_some().then(|| Schemas::of(context));
        let check = BatchCheck { bytes, codec, rules, conversion, bytes_max, demands };
        self.shard_cost = self.shard_cost.saturating_add(check.expected_cost());
        if self.left.is_empty() && self.shard_cost <= SHARD_BYTES_MAX {
            match check.run(Some(&|| (context.stopwatch)() >= SHARD_TIME_MAX), schemas) {
                Err(BatchError::Interrupted) => {}
                result if is_behind(&result) => self.is_behind = true,
                mut result => {
                    self.shard_cost += growth(&check, &result);
                    self.limit_list(&mut result);
                    return Some(result);
                }
            }
        }
        let bytes_max = batch_bytes_max(context, topic);
        let payload = check.bytes.get(BATCH_HEADER_BYTES..).unwrap_or_default();
        let limits = DecompressLimits::of_topic(bytes_max);
        let mut window_bytes = large_window_bytes(codec, payload, limits);
        if let Some(schemas) = schemas {
            self.keep(context, schemas.freshness);
            // A compressed record is copied out of the window.
            if codec != Codec::None && limits != DecompressLimits::LOWEST {
                window_bytes += limits.window_bytes_max;
            }
        }
        self.window_bytes = self.window_bytes.max(window_bytes);
        self.left.push(BatchCheck { bytes_max, ..check });
        None
    }

    fn keep(&mut self, context: &Context<'_>, freshness: Freshness) {
        let (registry, checker) = (context.cluster.registry().clone(), context.schemas.checker.clone());
        self.schemas = Some(Box::new(KeptSchemas { registry, checker, freshness }));
    }

    fn limit_list(&mut self, result: &mut CheckResult) {
        if let Ok(CheckedBatch { objection: Some(objection), .. }) = result
            && let Objection::Invalid(faults) = &mut **objection
        {
            faults.refused.truncate(LISTED_RECORDS_MAX.saturating_sub(self.listed).max(1));
            faults.refused.shrink_to_fit();
            self.listed += faults.refused.len();
        }
    }

    /// Whether the broker must catch up with the registry before the job can go on.
    pub(super) fn is_behind(&self) -> bool {
        self.is_behind
    }

    pub(super) fn end_catching_up(&mut self, context: &Context<'_>, has_succeeded: bool) {
        // A new job goes on, in the short lane.
        (self.is_behind, self.is_waiting) = (false, false);
        self.keep(context, if has_succeeded { Freshness::Current } else { Freshness::CutOff });
    }

    /// Whether records were invalid although the broker had caught up for them.
    pub(super) fn has_caught_up_in_vain(&self) -> bool {
        self.schemas.as_ref().is_some_and(|it| it.freshness == Freshness::Current)
            && self.results.iter().flatten().any(|batch| batch.objection.is_some())
    }

    pub(super) fn needs_job(&self) -> bool {
        !self.left.is_empty()
    }

    /// The results of the deferred batches, in order. A batch that the job didn't reach gets an error.
    pub(super) fn into_results(self) -> impl Iterator<Item = CheckResult> {
        self.results.into_iter().chain(std::iter::repeat_with(|| Err(BatchError::Interrupted)))
    }
}

fn is_behind(result: &CheckResult) -> bool {
    result.as_ref().is_ok_and(|batch| matches!(batch.objection.as_deref(), Some(Objection::Behind)))
}

/// The bytes by which a conversion has made a batch larger.
fn growth(check: &BatchCheck, result: &CheckResult) -> usize {
    result.as_ref().map_or(0, |batch| batch.bytes.len().saturating_sub(check.bytes.len()))
}

impl Job for BatchChecks {
    fn step(&mut self, interrupt: Option<Interrupt<'_>>) -> JobStep {
        let Some(check) = self.left.get(self.results.len()) else { return JobStep::Done };
        if interrupt.is_some() && check.bytes.len() > SHORT_BYTES_MAX {
            return JobStep::Interrupted;
        }
        let may_wait = self.is_waiting || interrupt.is_none();
        let schemas = self.schemas.as_deref().map(|KeptSchemas { registry, checker, freshness }| Schemas {
            registry,
            checker: &**checker,
            freshness: *freshness,
            may_wait,
        });
        let mut result = check.run(interrupt, schemas);
        if matches!(result, Err(BatchError::Interrupted)) {
            if check.checks_payloads() && !may_wait {
                self.is_waiting = true;
                return JobStep::Waits;
            }
            return JobStep::Interrupted;
        }
        self.is_behind = is_behind(&result);
        if self.is_behind {
            return JobStep::Done;
        }
        // A wait for the confined process takes no processor time, so it wouldn't end the job's time slice.
        let may_have_waited = may_wait && check.checks_payloads();
        self.grown_bytes += growth(check, &result);
        self.limit_list(&mut result);
        self.results.push(result);
        if self.results.len() == self.left.len() {
            JobStep::Done
        } else if may_have_waited {
            JobStep::Waits
        } else {
            JobStep::More
        }
    }

    fn grown_bytes(&self) -> usize {
        self.grown_bytes
    }

    fn step_bytes(&self) -> usize {
        self.window_bytes
    }
}

/// A job that finds the records for which partitions have rejected batches (KIP-467).
pub(super) struct InvalidRecordSearch {
    pub(super) replies: Vec<PartitionReply>,
    next: usize,
    listed: usize,
    window_bytes: usize,
}

fn invalid_records(reply: &mut PartitionReply) -> Option<&mut InvalidRecords> {
    let PartitionReply::Produced(produced) = reply else { return None };
    produced.invalid_records.as_deref_mut()
}

impl InvalidRecordSearch {
    pub(super) fn new(mut replies: Vec<PartitionReply>) -> Self {
        let batches = replies.iter_mut().filter_map(invalid_records).filter_map(|it| it.batch.as_deref());
        let window_bytes = batches.map(window_bytes).max().unwrap_or(0);
        InvalidRecordSearch { replies, next: 0, listed: 0, window_bytes }
    }

    pub(super) fn is_needed(&mut self) -> bool {
        self.replies.iter_mut().filter_map(invalid_records).any(|invalid| invalid.batch.is_some())
    }
}

impl Job for InvalidRecordSearch {
    fn step(&mut self, interrupt: Option<Interrupt<'_>>) -> JobStep {
        if interrupt.is_some() && self.window_bytes > 0 {
            return JobStep::Interrupted;
        }
        let Some(reply) = self.replies.get_mut(self.next) else { return JobStep::Done };
        if let Some(invalid) = invalid_records(reply)
            && let Some(batch) = &invalid.batch
            && let Some(meta) = BatchMeta::read(batch)
        {
            let found = find_invalid_records(batch, &meta, invalid.requirements, interrupt.unwrap_or(NEVER));
            let Some((count, mut records)) = found else { return JobStep::Interrupted };
            records.truncate(LISTED_RECORDS_MAX.saturating_sub(self.listed).max(1));
            records.shrink_to_fit();
            self.listed += records.len();
            (invalid.batch, invalid.count, invalid.records) = (None, count, records);
        }
        self.next += 1;
        JobStep::More
    }

    fn grown_bytes(&self) -> usize {
        0
    }

    fn step_bytes(&self) -> usize {
        self.window_bytes
    }
}
