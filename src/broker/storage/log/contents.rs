//! What a log needs to know from the owner of its partition.

use ringlog_base::Offset;
use ringlog_log::epochs::EpochCache;
use ringlog_log::producers::ProducerStates;
use ringlog_log::state::RecoveredState;

/// The state that the owner derives from a log's batches. Checkpoints store it, and retention and compaction respect
/// it.
pub trait LogContents {
    /// The producers as of the log end offset.
    fn producers(&self) -> &ProducerStates;

    fn epochs(&self) -> &EpochCache;

    fn high_watermark(&self) -> Offset;

    /// Retention deletes only records below this offset.
    fn deletable_end(&self) -> Offset {
        self.high_watermark()
    }

    /// Compaction removes only records below this offset.
    fn last_stable_offset(&self) -> Offset;
}

impl LogContents for RecoveredState {
    fn producers(&self) -> &ProducerStates {
        &self.producers
    }

    fn epochs(&self) -> &EpochCache {
        &self.epochs
    }

    fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    fn last_stable_offset(&self) -> Offset {
        self.producers.transactions().first_unstable().unwrap_or(Offset::MAX).min(self.high_watermark)
    }
}
