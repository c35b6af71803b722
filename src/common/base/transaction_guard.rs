//! Conditions that keep a late batch from reopening a transaction that has ended.

use super::ids::Offset;

/// The condition that must still hold when a batch is appended after the transaction coordinator has confirmed it. The
/// transaction may have ended in between, and a late batch would open a transaction that nothing ever ends (KIP-890).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionGuard {
    /// The producer's last marker in the partition must still be at this offset. This guard is for producers that keep
    /// their epoch across transactions, because they begin a transaction only after the markers of the previous
    /// transaction are written.
    LastMarker(Option<Offset>),
    /// The producer's epoch must not be newer than the batch's epoch. This guard serves clients whose epoch rises with
    /// every transaction: a marker ends only transactions of older epochs, so the previous transaction may safely end
    /// in between.
    ProducerEpoch,
}
