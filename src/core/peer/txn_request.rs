//! Requests between brokers about transactions. They are needed because a transaction's partitions and its transaction
//! and group coordinators may be on different brokers.

use ringlog_base::{ErrorCode, ProducerEpoch, ProducerId, TopicPartition};
use ringlog_wire::Str;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnRequest {
    /// Check whether partitions are part of the producer's open transaction.
    VerifyPartitions {
        /// The partition of `__transaction_state` that belongs to the transactional ID.
        coordinator: TopicPartition,
        transactional_id: Str,
        producer_id: ProducerId,
        producer_epoch: ProducerEpoch,
        /// The partitions, each as topic name and index.
        partitions: Vec<(Str, i32)>,
        /// Whether to add the partitions that are missing (KIP-890).
        add_missing: bool,
    },
    /// Write the marker that ends the producer's transaction in a partition. The response follows once the marker is
    /// durable.
    WriteMarker {
        partition: TopicPartition,
        producer_id: ProducerId,
        /// The epoch that the marker carries.
        producer_epoch: ProducerEpoch,
        committed: bool,
        /// The leader epoch of the transaction coordinator.
        coordinator_epoch: i32,
        /// Whether `producer_epoch` is higher than the epoch of the transaction's records (KIP-890).
        raised: bool,
    },
}

/// The response to one `TxnRequest`: an error code for each partition that it names.
pub type PartitionErrors = Vec<ErrorCode>;

impl TxnRequest {
    /// The number of partitions that the request names.
    #[must_use]
    pub fn partitions(&self) -> usize {
        match self {
            TxnRequest::VerifyPartitions { partitions, .. } => partitions.len(),
            TxnRequest::WriteMarker { .. } => 1,
        }
    }
}
