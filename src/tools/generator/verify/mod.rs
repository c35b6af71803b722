//! Verifies that the broker keeps every acknowledged record: stamps in records, and a ledger that compares what was
//! acknowledged with what was read back. No I/O.

mod cleanup;
mod deliveries;
mod ledger;
mod ranges;
mod stamp;

pub use cleanup::Cleanup;
pub use deliveries::DeliveryLedger;
pub use ledger::{RecordLedger, Verification};
pub use ranges::SequenceRanges;
pub use stamp::{RecordStamp, STAMP_BYTES};
