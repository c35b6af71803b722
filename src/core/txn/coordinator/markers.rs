//! Completes transactions whose outcome is decided: writes markers to their partitions, and retries until every
//! partition has its marker (`docs/internals/kafka-behaviour.md`, row 68).

use super::{NamedPartition, PendingOutput, Timer, TxnCoordinator};
use crate::call::Protocol;
use crate::state::State;
use ringlog_base::limits::MARKER_RETRIES_OF_UNKNOWN_MAX;
use ringlog_base::{ErrorCode, Now, ProducerEpoch, ProducerId, SortedSet};
use ringlog_wire::Str;

/// Delay before missing markers are tried again.
const RETRY_MS: u64 = 20;

/// Markers that the caller has to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MarkerOrder {
    pub transactional_id: Str,
    pub producer_id: ProducerId,
    /// The epoch that the markers carry.
    pub producer_epoch: ProducerEpoch,
    pub committed: bool,
    /// Whether `producer_epoch` is higher than the epoch of the transaction's records (KIP-890).
    pub raised: bool,
    /// The leader epoch of the coordinator's partition.
    pub coordinator_epoch: i32,
    /// The partitions that need a marker. A `MarkerResult` must follow even if the list is empty.
    pub partitions: Vec<NamedPartition>,
}

/// The progress of a transaction's markers.
#[derive(Debug, Default)]
pub(super) struct MarkerProgress {
    /// Partitions that have their marker.
    done: SortedSet<NamedPartition>,
    /// The number of attempts to write the markers that failed with UNKNOWN_TOPIC_OR_PARTITION.
    unknown: u32,
}

impl TxnCoordinator {
    /// Asks the shard to write the missing markers. The request is released once everything appended so far is durable.
    pub(super) fn order_markers(&mut self, id: &str) {
        let Some(txn) = self.txns.active(id).filter(|txn| txn.state.is_decided()) else { return };
        let done = self.volatile_states.get(id).map(|extra| &extra.marking.done);
        let missing = txn.partitions.iter().filter(|one| done.is_none_or(|done| !done.contains(*one)));
        let order = MarkerOrder {
            transactional_id: txn.id.clone(),
            producer_id: txn.producer,
            producer_epoch: txn.epoch,
            committed: txn.state == State::PrepareCommit,
            raised: txn.protocol == Protocol::V2,
            coordinator_epoch: self.epoch.0,
            partitions: missing.cloned().collect(),
        };
        self.output.push(PendingOutput::Order(order));
    }

    pub(super) fn handle_marker_result(&mut self, order: &MarkerOrder, outcomes: &[ErrorCode], now: Now) {
        let id = &order.transactional_id;
        let Some(txn) = self.txns.active(id) else { return };
        // A result for an earlier coordinator's markers may belong to an earlier transaction of the same producer.
        let current = txn.state.is_decided()
            && txn.epoch == order.producer_epoch
            && txn.producer == order.producer_id
            && self.epoch.0 == order.coordinator_epoch;
        if !current || self.closing {
            return;
        }
        let marking = &mut self.volatile_states.entry(id.clone()).or_default().marking;
        for (partition, outcome) in order.partitions.iter().zip(outcomes) {
            let over = match outcome {
                ErrorCode::None => true,
                // The partition already has a later marker, which makes this marker obsolete.
                ErrorCode::InvalidProducerEpoch | ErrorCode::TransactionCoordinatorFenced => true,
                // Either the topic was deleted, or this broker doesn't know it yet.
                ErrorCode::UnknownTopicOrPartition => marking.unknown >= MARKER_RETRIES_OF_UNKNOWN_MAX,
                _ => false,
            };
            if over {
                marking.done.insert(partition.clone());
            }
        }
        marking.unknown += u32::from(outcomes.contains(&ErrorCode::UnknownTopicOrPartition));
        if txn.partitions.iter().all(|partition| marking.done.contains(partition)) {
            self.complete(id, now);
        } else {
            self.timers.set(Timer::Markers(id.clone()), now.mono_ms + RETRY_MS);
        }
    }

    fn complete(&mut self, id: &str, now: Now) {
        let Some(mut txn) = self.copy_of(id) else { return };
        txn.complete(now.wall_ms);
        let id = txn.id.clone();
        self.timers.cancel(&Timer::Markers(id.clone()));
        self.store(txn);
        let waiting = self.volatile_states.remove(&id).map(|extra| extra.waiting).unwrap_or_default();
        waiting.into_iter().for_each(|(reply_to, addition)| self.add(reply_to, addition, now));
    }
}
