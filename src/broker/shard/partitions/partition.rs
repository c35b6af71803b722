//! One replica on the shard that owns it: its state machine, its log, and their shared state.

use super::traffic::Traffic;
use ringlog_base::limits::REJECTED_PRODUCERS_MAX;
use ringlog_base::{ErrorCode, Offset, ProducerEpoch, ProducerId};
use ringlog_cluster::is_internal_topic;
use ringlog_group::OFFSETS_TOPIC;
use ringlog_group::lag::EndOffsetHistory;
use ringlog_io::Files;
use ringlog_replica::{Replica, Rules};
use ringlog_storage::log::PartitionLog;
use ringlog_wire::Str;
use ringlog_wire::batch::BatchMeta;
use std::collections::BTreeMap;

/// How long a rejected batch is remembered. By then all batches that its producer had already sent after it have
/// arrived, and the producer may have given the batch up.
const REJECTED_MS: i64 = 10_000;

/// One replica of a partition.
pub(crate) struct Partition<F: Files> {
    /// The state machine, which makes the decisions.
    pub(super) replica: Replica,
    pub(super) log: PartitionLog<F>,
    pub(super) topic: Str,
    /// Whether the log may be that of a coordinator.
    pub(super) holds_coordinator: bool,
    pub(super) state: PartitionState,
    /// The high watermark over time, from which the lag of consumer groups in time is computed.
    pub(super) end_offset_history: EndOffsetHistory,
    /// A compaction run has failed. The log isn't compacted again until the broker restarts.
    pub(super) uncompactable: bool,
    /// When the log was first found to differ from its checkpoint, in milliseconds of the monotonic clock.
    pub(super) uncheckpointed_since_ms: Option<u64>,
    /// The log is damaged beyond repair, and has to be fetched again as a whole.
    pub(super) damaged: bool,
    pub(super) traffic: Traffic,
    /// The last log start offset for which a fetch has waited to become durable.
    pub(super) awaited_start: Offset,
    /// The error for transaction markers while the group coordinator of this partition can't handle them.
    pub(super) marker_error: Option<ErrorCode>,
    /// Producers that the log doesn't know and whose first batch was rejected with a retriable error.
    rejected: BTreeMap<(ProducerId, ProducerEpoch), Rejected>,
}

/// A batch that was rejected.
#[derive(Clone, Copy, Debug)]
struct Rejected {
    sequence: i32,
    error: ErrorCode,
    at_ms: i64,
}

/// Whether a partition accepts requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PartitionState {
    Online,
    /// The last appends couldn't be written because space or file descriptors ran out. No more are accepted until
    /// another attempt succeeds. Everything else goes on.
    Stalled,
    /// The log directory failed, or the log is damaged. Every request gets a storage error until the operator acts.
    Offline,
}

impl<F: Files> Partition<F> {
    /// A partition whose log was just created or recovered.
    pub(super) fn new(replica: Replica, log: PartitionLog<F>, topic: Str) -> Self {
        Partition {
            replica,
            log,
            state: PartitionState::Online,
            end_offset_history: EndOffsetHistory::default(),
            uncompactable: false,
            uncheckpointed_since_ms: None,
            damaged: false,
            traffic: Traffic::default(),
            awaited_start: 0,
            marker_error: (topic.as_str() == OFFSETS_TOPIC).then_some(ErrorCode::NotCoordinator),
            holds_coordinator: is_internal_topic(&topic),
            topic,
            rejected: BTreeMap::new(),
        }
    }

    /// Changes the settings, beginning with the next batch.
    pub(super) fn set_rules(&mut self, rules: Rules) {
        self.replica.set_rules(rules);
    }

    /// The error for a batch that must be rejected although its sequence number may be right, because there is no space
    /// or because an earlier batch of its producer was rejected.
    ///
    /// The log accepts any first sequence number from a producer that it doesn't know. So if the first batch of such a
    /// producer is rejected with a retriable error, here or by the state machine, the batches that the producer had
    /// already sent after it must be rejected too, even if the cause is gone. To accept one of them would silently skip
    /// the rejected batch.
    pub(super) fn rejection(&mut self, meta: &BatchMeta, for_all: bool, now_ms: i64) -> Option<ErrorCode> {
        let no_room = (self.state == PartitionState::Stalled).then_some(ErrorCode::KafkaStorageError);
        let error = no_room.or_else(|| self.replica.append_error(for_all));
        if !meta.is_idempotent() || error.is_none() && self.rejected.is_empty() {
            return no_room;
        }
        self.rejected.retain(|_, rejected| now_ms.saturating_sub(rejected.at_ms) < REJECTED_MS);
        if self.replica.producers().contains(meta.producer_id) {
            return no_room;
        }
        let (producer, sequence) = ((meta.producer_id, meta.producer_epoch), meta.base_sequence);
        match (self.rejected.get(&producer), error) {
            (Some(earlier), _) if earlier.sequence != sequence => Some(earlier.error),
            (_, Some(error)) => {
                if self.rejected.len() < REJECTED_PRODUCERS_MAX {
                    self.rejected.insert(producer, Rejected { sequence, error, at_ms: now_ms });
                }
                no_room
            }
            (_, None) => {
                self.rejected.remove(&producer);
                None
            }
        }
    }
}
