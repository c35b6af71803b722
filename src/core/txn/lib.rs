//! Transaction coordinators. For each transactional ID, a coordinator keeps the producer, the partitions of its
//! transaction, and how the transaction ends (KIP-98, KIP-360, KIP-890).
//!
//! A coordinator is a pure state machine over one partition of `__transaction_state`. Its inputs are requests, time,
//! and reports that records are durable. Its outputs are records to append, responses, and markers to write to the
//! partitions of transactions whose end is decided. Its state is stored in records in Apache Kafka's format, and can be
//! restored from them.
//!
//! Invariant: a response is sent, and a marker is ordered, only once every record that was appended before is durable.
//! So a decision that could have been observed survives a crash, and is carried out.

pub mod call;
mod coordinator;
mod record;
mod settings;
mod state;
mod table;

pub use coordinator::{MarkerOrder, MarkerResult, TxnCoordinator, TxnEffects, TxnEvent};
pub use record::TxnRecord;
pub use settings::TxnSettings;

pub const TRANSACTIONS_TOPIC: &str = "__transaction_state";
