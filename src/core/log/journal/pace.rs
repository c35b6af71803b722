//! Paces the writes that copy batches from the journal to the segment files. These writes delay journal writes, for
//! which clients wait. But if they fall behind, the journal fills up and clients wait much longer.
//!
//! So between two journal entries, the shard writes either a small fixed amount to the segment files, or somewhat more
//! than the journal has received.

/// While there is a backlog, this percentage of the bytes written to the journal is written to the segment files.
const CATCH_UP_PERCENT: usize = 150;

/// The percentage that replaces `CATCH_UP_PERCENT` when the journal is filling up.
const FAST_CATCH_UP_PERCENT: usize = 250;
const USED_PERCENT_HIGH: u64 = 60;

/// The maximum number of backlog bytes that are written to segment files between two journal entries.
const OWED_BYTES_MAX: usize = 8 << 20;

/// When the journal is this full, in percent, writes to the segment files no longer wait, and have a minimum size.
const USED_PERCENT_URGENT: u64 = 90;
const URGENT_BYTES_MIN: usize = 2 << 20;

/// The pacing state of one shard. The methods' `usual` parameter is the fixed amount per journal entry
/// (`WriteSizes::behind`).
#[derive(Debug, Default)]
pub struct WritePace {
    /// The number of bytes by which the writes to segment files have fallen behind the journal.
    owed: usize,
    /// The number of bytes written to segment files since the last journal entry became durable.
    since_entry: usize,
    /// How full the journal is, in percent.
    used_percent: u64,
}

impl WritePace {
    /// Called when writes to the segment files resume after a period in which no batches were due.
    pub fn resume(&mut self) {
        (self.owed, self.since_entry) = (0, 0);
    }

    /// Accounts for a durable journal entry that contains `bytes` bytes of batches.
    pub fn note_entry(&mut self, bytes: usize) {
        let percent =
            if self.used_percent < USED_PERCENT_HIGH { CATCH_UP_PERCENT } else { FAST_CATCH_UP_PERCENT };
        self.owed = (self.owed + bytes * percent / 100).min(OWED_BYTES_MAX);
        self.since_entry = 0;
    }

    /// Accounts for a write to a segment file.
    pub fn note_write(&mut self, bytes: usize) {
        self.owed = self.owed.saturating_sub(bytes);
        self.since_entry += bytes;
    }

    /// Updates how full the journal is, in percent.
    pub fn note_used(&mut self, percent: u64) {
        self.used_percent = percent;
    }

    /// Whether the journal is nearly full. This needs its own check, because a full journal gets no new entries that
    /// would increase `owed`.
    fn is_urgent(&self) -> bool {
        self.used_percent >= USED_PERCENT_URGENT
    }

    /// The limit on the total size of concurrent segment writes, in bytes.
    #[must_use]
    pub fn group_bytes(&self, usual: usize) -> usize {
        usual.max(self.owed).max(if self.is_urgent() { URGENT_BYTES_MIN } else { 0 })
    }

    /// Whether a segment write of this size must wait until the journal entry in progress is durable.
    #[must_use]
    pub fn must_wait(&self, bytes: usize, usual: usize) -> bool {
        self.since_entry > 0 && self.since_entry + bytes > usual && bytes > self.owed && !self.is_urgent()
    }

    /// Whether the segment writes are so far behind that the pause between two flushes must end early.
    #[must_use]
    pub fn is_behind(&self, usual: usize) -> bool {
        self.owed >= usual.min(OWED_BYTES_MAX) || self.is_urgent()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: usize = 256 << 10;
    const CHUNK: usize = 64 << 10;

    /// The number of bytes written to segment files after each of 100 journal entries of `entry_bytes` bytes.
    fn written_after_entries(entry_bytes: usize, used_percent: u64) -> Vec<usize> {
        let mut pace = WritePace::default();
        pace.note_used(used_percent);
        let after_entry = |_| {
            pace.note_entry(entry_bytes);
            let mut written = 0;
            while !pace.must_wait(CHUNK, USUAL) {
                pace.note_write(CHUNK);
                written += CHUNK;
            }
            written
        };
        (0..100).map(after_entry).collect()
    }

    #[test]
    fn a_small_entry_waits_for_the_usual_amount_at_most() {
        assert_eq!(written_after_entries(1000, 80), [USUAL; 100]);
    }

    #[test]
    fn the_files_catch_up_with_large_entries_evenly() {
        assert_eq!(written_after_entries(1 << 20, 50), [3 << 19; 100]);
        assert_eq!(written_after_entries(1 << 20, 80), [5 << 19; 100]);
    }

    #[test]
    fn a_pause_ends_when_the_journal_gains_or_is_nearly_full() {
        let mut pace = WritePace::default();
        pace.note_entry(USUAL / 2);
        assert!(!pace.is_behind(USUAL));
        (0..100).for_each(|_| pace.note_entry(1 << 20));
        assert_eq!((pace.is_behind(USUAL), pace.group_bytes(USUAL)), (true, OWED_BYTES_MAX));
        pace.resume();
        assert_eq!((pace.is_behind(USUAL), pace.group_bytes(USUAL)), (false, USUAL));
        pace.note_used(USED_PERCENT_URGENT);
        assert_eq!((pace.is_behind(USUAL), pace.group_bytes(USUAL)), (true, URGENT_BYTES_MIN));
    }
}
