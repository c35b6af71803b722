//! The operator's settings for transactions.

use ringlog_base::expiry::ExpiryClock;
use ringlog_base::memory::Pool;
use std::sync::Arc;

/// The settings of a coordinator. Changes take effect with the next event.
#[derive(Clone, Debug)]
pub struct TxnSettings {
    /// `transactional.id.expiration.ms`.
    pub id_expiration_ms: i64,
    /// `transaction.remove.expired.transaction.cleanup.interval.ms`.
    pub expiration_check_ms: u64,
    /// The time by which transactional IDs expire.
    pub clock: Arc<ExpiryClock>,
    /// Maximum size of a record in the partition.
    pub record_bytes_max: usize,
    /// The memory that all transaction coordinators of the broker share.
    pub memory: Arc<Pool>,
}

impl Default for TxnSettings {
    /// Apache Kafka's defaults.
    fn default() -> Self {
        TxnSettings {
            id_expiration_ms: 7 * 24 * 3_600_000,
            expiration_check_ms: 3_600_000,
            clock: Arc::default(),
            record_bytes_max: 1_000_000,
            memory: Pool::unlimited(),
        }
    }
}
