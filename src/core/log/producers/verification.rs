//! Detects batches that begin a transaction in a partition. The transaction coordinator has to verify these batches
//! before they are appended (KIP-890).

use super::{AppendDecision, ProducerStates};
use ringlog_base::{ErrorCode, ProducerEpoch, ProducerId, TransactionGuard};
use ringlog_wire::batch::BatchMeta;

impl ProducerStates {
    /// Returns the guard that must still hold when this producer begins a transaction here. `None` if a transaction is
    /// already open under `epoch`.
    #[must_use]
    pub fn producer_guard(&self, id: ProducerId, epoch: ProducerEpoch) -> Option<TransactionGuard> {
        (!self.has_open_transaction(id, epoch)).then(|| self.guard(id))
    }

    /// Checks whether a group coordinator may write a batch for a producer's transaction now.
    ///
    /// # Errors
    /// The producer was fenced, or the transaction isn't open.
    pub fn check_group_batch(
        &self,
        id: ProducerId,
        epoch: ProducerEpoch,
        guard: Option<TransactionGuard>,
    ) -> Result<(), ErrorCode> {
        self.check_epoch(id, epoch)?;
        let holds = guard.is_some_and(|guard| self.is_guard_valid(id, guard));
        if holds || self.has_open_transaction(id, epoch) { Ok(()) } else { Err(ErrorCode::InvalidTxnState) }
    }

    /// Returns a guard if the batch would begin a transaction in this partition. The transaction coordinator must then
    /// verify the transaction, and the guard must still hold when the batch is appended.
    #[must_use]
    pub fn verification_guard(&self, meta: &BatchMeta) -> Option<TransactionGuard> {
        let begins =
            meta.is_transactional() && !self.has_open_transaction(meta.producer_id, meta.producer_epoch);
        // Duplicates and batches that will be rejected need no verification.
        let begins = begins && self.check(meta) == AppendDecision::Append;
        begins.then(|| self.guard(meta.producer_id))
    }
}
