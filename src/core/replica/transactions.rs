//! How a leader checks transactional batches. Kafka's behaviour is described in `docs/internals/kafka-behaviour.md`,
//! rows 65 to 77.

use crate::rules::AppendRejection;
use ringlog_base::{ErrorCode, TransactionGuard};
use ringlog_log::producers::{AppendDecision, ProducerStates};
use ringlog_wire::batch::BatchMeta;

/// Where a batch comes from, and whether its transaction coordinator has verified the transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendOrigin {
    /// A client whose transaction wasn't verified, so the batch can't begin a transaction in this partition. Also used
    /// when a coordinator writes its own records.
    Client,
    /// A client. The transaction coordinator has verified that the partition is part of the transaction.
    Verified {
        /// The condition that must still hold when the batch is appended. Otherwise the verification is void.
        guard: TransactionGuard,
        /// The client relies on the broker to add partitions to the transaction (KIP-890). Its producer epoch rises
        /// with every transaction, so its first batch in this partition has sequence number 0.
        implicit: bool,
    },
    /// The group coordinator that owns this partition, with offsets that belong to a verified transaction. Its batches
    /// have no sequence numbers.
    Group {
        /// The condition that must still hold when the batch is appended. `None` if the transaction was already open in
        /// this partition.
        guard: Option<TransactionGuard>,
    },
}

impl AppendOrigin {
    /// Checks the producer epoch of a batch, and its sequence number if it has one.
    pub(super) fn append_decision(self, meta: &BatchMeta, producers: &ProducerStates) -> AppendDecision {
        match self {
            AppendOrigin::Client | AppendOrigin::Verified { .. } => producers.check(meta),
            AppendOrigin::Group { .. } => {
                let checked = producers.check_epoch(meta.producer_id, meta.producer_epoch);
                checked.map_or_else(AppendDecision::Reject, |()| AppendDecision::Append)
            }
        }
    }

    /// Checks whether a batch may belong to the transaction that it names. A batch that begins the transaction in this
    /// partition needs verification by the transaction coordinator, and the transaction must not have ended since.
    /// Otherwise a late batch could open a transaction that would never be ended (KIP-890).
    pub(super) fn check_transaction(
        self,
        meta: &BatchMeta,
        producers: &ProducerStates,
    ) -> Result<(), AppendRejection> {
        let (id, epoch) = (meta.producer_id, meta.producer_epoch);
        if !meta.is_transactional() {
            let why = "the producer has a transaction open, and the batch isn't part of it";
            let open = meta.is_idempotent() && producers.has_any_open_transaction(id);
            return if open { Err(AppendRejection::of(ErrorCode::InvalidTxnState, why)) } else { Ok(()) };
        }
        if producers.has_open_transaction(id, epoch) {
            return Ok(());
        }
        let (guard, implicit) = match self {
            AppendOrigin::Client => (None, false),
            AppendOrigin::Verified { guard, implicit } => (Some(guard), implicit),
            AppendOrigin::Group { guard } => (guard, false),
        };
        if !guard.is_some_and(|guard| producers.is_guard_valid(id, guard)) {
            return Err(AppendRejection::of(
                ErrorCode::InvalidTxnState,
                "the partition isn't part of an open transaction",
            ));
        }
        if implicit && meta.base_sequence != 0 && producers.has_no_batches(id) {
            let why = "the producer's first batch of a transaction doesn't have sequence 0";
            return Err(AppendRejection::of(ErrorCode::OutOfOrderSequenceNumber, why));
        }
        Ok(())
    }
}
