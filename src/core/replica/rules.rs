//! The topic settings that a replica obeys.

use super::call::{InvalidRecords, Produced};
use ringlog_base::{ErrorCode, Offset};
use ringlog_wire::batch::{BatchContents, BatchTimestamps, RecordRequirements};

/// What an acknowledgement promises. Configured by `durability` in the broker's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// `durable`, the default: the record was flushed to the device and survives a power failure.
    Durable,
    /// `replicated`: the record is in the memory of this process, and is flushed later.
    Replicated,
}

/// Validated topic settings that apply to appends to one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// `max.message.bytes`: size limit of a batch.
    pub max_message_bytes: usize,
    /// `segment.bytes`: a batch must fit into a segment.
    pub segment_bytes: usize,
    /// `message.timestamp.type` is LogAppendTime.
    pub append_time: bool,
    /// `message.timestamp.before.max.ms`.
    pub before_max_ms: i64,
    /// `message.timestamp.after.max.ms`.
    pub after_max_ms: i64,
    /// `cleanup.policy` contains compact: every record needs a key.
    pub compacted: bool,
    /// `cleanup.policy` is compact only: records can't be deleted by offset.
    pub compact_only: bool,
    /// `delete.retention.ms`: how long compaction keeps tombstones and transaction markers.
    pub delete_retention_ms: i64,
    /// `min.insync.replicas`, for acks=all.
    pub min_insync_replicas: usize,
    pub durability: Durability,
    /// `producer.id.expiration.ms`.
    pub producer_expiry_ms: i64,
    /// `replica.lag.time.max.ms`: a follower that has lagged for longer leaves the ISR.
    pub replica_lag_max_ms: i64,
}

/// Why a batch was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AppendRejection {
    pub(super) error: ErrorCode,
    /// Human-readable reason.
    pub(super) message: &'static str,
    /// Set if individual records violate the topic's settings.
    pub(super) violated: Option<RecordRequirements>,
}

impl AppendRejection {
    pub(super) fn of(error: ErrorCode, message: &'static str) -> Self {
        AppendRejection { error, message, violated: None }
    }

    pub(super) fn reply(self, log_start: Offset) -> Produced {
        // Kafka omits the log start offset if the batch is too large to be examined.
        let unseen = matches!(self.error, ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge);
        let log_start_offset = if unseen { -1 } else { log_start };
        let invalid_records = self.violated.map(|requirements| {
            Box::new(InvalidRecords { requirements, batch: None, count: 0, records: Vec::new() })
        });
        Produced { log_start_offset, invalid_records, ..Produced::rejected(self.error, Some(self.message)) }
    }
}

impl Rules {
    /// The rules from which tests derive theirs.
    pub const SAMPLE: Rules = Rules {
        max_message_bytes: 1000,
        segment_bytes: 1 << 20,
        append_time: false,
        before_max_ms: i64::MAX,
        after_max_ms: i64::MAX,
        compacted: false,
        compact_only: false,
        delete_retention_ms: 60_000,
        min_insync_replicas: 1,
        durability: Durability::Replicated,
        producer_expiry_ms: 60_000,
        replica_lag_max_ms: 30_000,
    };

    /// Checks a structurally valid batch against the topic's settings.
    pub(super) fn check(
        &self,
        contents: &BatchContents,
        bytes: usize,
        now_ms: i64,
    ) -> Result<(), AppendRejection> {
        if bytes > self.max_message_bytes {
            return Err(AppendRejection::of(
                ErrorCode::MessageTooLarge,
                "the batch is larger than the topic's max.message.bytes",
            ));
        }
        let requirements = self.requirements(now_ms);
        let violation =
            |error, message| Err(AppendRejection { error, message, violated: Some(requirements) });
        if !requirements.allow_timestamps(contents) {
            return violation(
                ErrorCode::InvalidTimestamp,
                "One or more records have been rejected due to invalid timestamp",
            );
        }
        if !requirements.allow_keys(contents) {
            return violation(
                ErrorCode::InvalidRecord,
                "a compacted topic can't take a record without a key",
            );
        }
        if bytes > self.segment_bytes {
            return Err(AppendRejection::of(
                ErrorCode::RecordListTooLarge,
                "the batch is larger than the topic's segment.bytes",
            ));
        }
        Ok(())
    }

    /// Computes the timestamp type and the largest timestamp for the batch header. The client's values aren't trusted,
    /// because retention and lookups by timestamp rely on them.
    pub(super) fn choose_timestamps(&self, contents: &BatchContents, now_ms: i64) -> BatchTimestamps {
        if self.append_time {
            BatchTimestamps { append_time: true, max_timestamp: now_ms }
        } else {
            BatchTimestamps { append_time: false, max_timestamp: contents.max_timestamp() }
        }
    }

    /// The constraints that every record must meet.
    fn requirements(&self, now_ms: i64) -> RecordRequirements {
        let bounds = (now_ms.saturating_sub(self.before_max_ms), now_ms.saturating_add(self.after_max_ms));
        RecordRequirements {
            key_required: self.compacted,
            timestamp_range: (!self.append_time).then_some(bounds),
        }
    }
}
