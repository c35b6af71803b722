//! The scan that recovery uses. It accepts batch after batch, and stops at the first invalid batch.
//!
//! Kafka's CRC doesn't cover a batch's offset, length, epoch and magic byte. They are checked in other ways: the offset
//! must follow the previous batch, the epoch must not decrease, and the length must lie within the file.

use ringlog_base::limits::BATCH_HEADER_BYTES;
use ringlog_base::{LeaderEpoch, Offset};
use ringlog_wire::batch::BatchMeta;

/// Why a scan stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanStop {
    /// The file ends here, or has only zeros: nothing was ever written.
    End,
    /// More bytes are needed to decide.
    NeedsMore,
    /// The bytes aren't a complete, valid batch that follows the previous one.
    Invalid,
}

/// The state of a scan over one segment.
#[derive(Clone, Copy, Debug)]
pub struct Scan {
    /// The offset that the next batch must have.
    pub next_offset: Offset,
    /// The lowest leader epoch that the next batch may have.
    pub epoch: LeaderEpoch,
    /// The highest leader epoch that the partition has had. A batch with a higher epoch is invalid.
    pub epoch_max: LeaderEpoch,
    /// Whether the segment was copied from a compacted segment, and so may have offset gaps and empty batches.
    pub has_offset_gaps: bool,
}

impl Scan {
    /// Checks the batch at the start of `bytes`, and moves on to the next one. `at_end` means that no more bytes will
    /// follow.
    ///
    /// # Errors
    /// The reason why there is no valid batch.
    pub fn take(&mut self, bytes: &[u8], at_end: bool) -> Result<BatchMeta, ScanStop> {
        let short = if at_end { ScanStop::Invalid } else { ScanStop::NeedsMore };
        let Some(head) = bytes.get(..BATCH_HEADER_BYTES) else {
            let blank = bytes.iter().all(|byte| *byte == 0);
            return Err(if at_end && blank { ScanStop::End } else { short });
        };
        if head.iter().all(|byte| *byte == 0) {
            return Err(ScanStop::End);
        }
        let meta = BatchMeta::read(bytes).ok_or(ScanStop::Invalid)?;
        let mut after = *self;
        if !after.take_header(&meta) {
            return Err(ScanStop::Invalid);
        }
        if meta.bytes > bytes.len() {
            return Err(short);
        }
        if !meta.crc_fits(bytes) {
            return Err(ScanStop::Invalid);
        }
        *self = after;
        Ok(meta)
    }

    /// Moves on to the batch after this header, if the header follows the previous batch. Returns whether it does.
    pub fn take_header(&mut self, meta: &BatchMeta) -> bool {
        let follows = meta.magic == 2
            && (meta.base_offset == self.next_offset
                || self.has_offset_gaps && meta.base_offset > self.next_offset)
            && (self.epoch..=self.epoch_max).contains(&meta.leader_epoch)
            && meta.last_offset_delta >= 0
            && meta.count >= i32::from(!self.has_offset_gaps);
        let Some(next_offset) = meta.last_offset().checked_add(1).filter(|_| follows) else { return false };
        (self.next_offset, self.epoch) = (next_offset, meta.leader_epoch);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_wire::batch::{BatchBuilder, Codec};

    const EXPECTED: Scan = Scan {
        next_offset: 0,
        epoch: LeaderEpoch(2),
        epoch_max: LeaderEpoch(i32::MAX),
        has_offset_gaps: false,
    };

    fn log() -> Vec<u8> {
        let batch = |offset| {
            BatchBuilder::new(Codec::None, 1)
                .record(1, Some(b"k"), Some(b"value"))
                .build_at(offset, LeaderEpoch(2))
        };
        (0..3).flat_map(|offset| batch(offset).to_vec()).collect()
    }

    fn scan(bytes: &[u8]) -> (Offset, usize, ScanStop) {
        let mut scan = EXPECTED;
        let mut position = 0;
        loop {
            match scan.take(&bytes[position..], true) {
                Ok(meta) => position += meta.bytes,
                Err(stop) => return (scan.next_offset, position, stop),
            }
        }
    }

    #[test]
    fn a_good_log_is_accepted_to_its_zeros() {
        let mut bytes = log();
        let end = bytes.len();
        assert_eq!(scan(&bytes), (3, end, ScanStop::End));
        bytes.extend([0; 100]);
        assert_eq!(scan(&bytes), (3, end, ScanStop::End));
    }

    #[test]
    fn the_last_offset_there_is_has_none_after_it() {
        let batch =
            BatchBuilder::new(Codec::None, 1).record(1, None, None).build_at(i64::MAX, LeaderEpoch(2));
        let mut scan = Scan { next_offset: i64::MAX, ..EXPECTED };
        assert_eq!(scan.take(&batch, true), Err(ScanStop::Invalid));
    }

    #[test]
    fn gaps_are_accepted_where_they_may_be() {
        let bytes = log();
        let one = bytes.len() / 3;
        let gapped = [&bytes[..one], &bytes[2 * one..]].concat();
        assert_eq!(scan(&gapped), (1, one, ScanStop::Invalid));
        let mut scan = Scan { has_offset_gaps: true, ..EXPECTED };
        assert!(scan.take(&gapped, true).is_ok() && scan.take(&gapped[one..], true).is_ok());
        assert_eq!(scan.next_offset, 3);
        assert_eq!(scan.take(&gapped[one..], true), Err(ScanStop::Invalid), "offsets never fall");
    }

    #[test]
    fn every_truncation_keeps_the_whole_batches() {
        let bytes = log();
        let one = bytes.len() / 3;
        for end in 0..bytes.len() {
            let (next, position, stop) = scan(&bytes[..end]);
            assert_eq!((usize::try_from(next).unwrap(), position), (end / one, end / one * one));
            // A partial batch of only zeros looks like the end of the log. Truncating it loses nothing.
            assert!(stop == ScanStop::Invalid || end % one <= 11, "{end}");
        }
    }

    #[test]
    fn every_flipped_bit_is_noticed_but_for_a_rising_epoch() {
        let bytes = log();
        let one = bytes.len() / 3;
        for bit in 0..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            let (next, ..) = scan(&bad);
            let batch = bit / 8 / one;
            let in_epoch = (12..16).contains(&(bit / 8 % one));
            // A damaged epoch that is too high is accepted for this batch. The next batch, if there is a next batch,
            // then has a lower epoch and is rejected.
            assert!(usize::try_from(next).unwrap() <= batch + usize::from(in_epoch), "bit {bit}");
        }
    }
}
