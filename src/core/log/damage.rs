//! Decides what to do about bytes that should be a record batch, but aren't a valid batch
//! (`docs/internals/design/disks.md`).
//!
//! There are two possible causes:
//! - A power failure interrupted the write. Some sectors of the batch in the segment's file then still have their old
//!   content, which is zeros. A fragment of the journal that fails its own CRC reads as zeros too.
//! - The file is damaged. A checksum only detects damage, so the batch has to come from another replica.

use super::scan::Scan;
use ringlog_base::limits::{BATCH_HEADER_BYTES, SECTOR_BYTES};
use ringlog_base::{LeaderEpoch, Offset};
use ringlog_wire::batch::{BatchMeta, CRC_DATA_START, patch_offsets};
use std::ops::Range;

/// Decodes the header at the start of `bytes`, if it could belong to the batch that `scan` expects next.
#[must_use]
pub fn plausible_header(bytes: &[u8], scan: &Scan) -> Option<BatchMeta> {
    BatchMeta::read(bytes).filter(|meta| {
        let fits = match scan.has_offset_gaps {
            true => meta.base_offset >= scan.next_offset && meta.last_offset_delta >= 0,
            false => meta.base_offset == scan.next_offset && is_dense(meta),
        };
        meta.magic == 2 && fits
    })
}

/// Whether a batch has a record for each of its offsets. A compacted batch may not.
#[must_use]
pub fn is_dense(meta: &BatchMeta) -> bool {
    meta.count > 0 && meta.count - 1 == meta.last_offset_delta
}

/// Whether a sector of the invalid batch at `position` of a segment file may never have been written. `bytes` must
/// reach to the end of the batch or of the file.
#[must_use]
pub fn is_torn(bytes: &[u8], position: u64, scan: &Scan) -> bool {
    let end = match plausible_header(bytes, scan) {
        Some(meta) => meta.bytes,
        None => BATCH_HEADER_BYTES,
    };
    if end > bytes.len() {
        return true;
    }
    let mut from = 0;
    while from < end {
        let in_sector = usize::try_from((position + from as u64) % SECTOR_BYTES as u64).unwrap_or(0);
        let to = (from + SECTOR_BYTES - in_sector).min(end);
        // Ignore ranges that are zero in a valid batch too: the first bytes of a small base offset, and the last byte
        // of a record without headers.
        let offset = scan.next_offset.to_be_bytes();
        let of_offset =
            from == 0 && offset.get(..to).is_some_and(|first| first.iter().all(|byte| *byte == 0));
        let of_record = to == end && to - from == 1;
        if bytes[from..to].iter().all(|byte| *byte == 0) && !of_offset && !of_record {
            return true;
        }
        from = to;
    }
    false
}

/// Builds an empty batch that covers lost offsets (at most the first 2^31). Consumers and followers skip it like a
/// batch that compaction has emptied. Without the placeholder, they could never reach the end of a log whose last
/// records are lost.
#[must_use]
pub fn placeholder(offsets: Range<Offset>, epoch: LeaderEpoch) -> Vec<u8> {
    let delta = i32::try_from(offsets.end - 1 - offsets.start).unwrap_or(i32::MAX);
    // Timestamps, producer ID, producer epoch and sequence number are all -1.
    let mut batch = vec![0xff; BATCH_HEADER_BYTES];
    patch_offsets(&mut batch, offsets.start, epoch);
    let length = u32::try_from(BATCH_HEADER_BYTES - 12).expect("a header is small");
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    batch[16] = 2;
    batch[21..23].fill(0);
    batch[23..27].copy_from_slice(&delta.to_be_bytes());
    batch[57..].fill(0);
    let crc = crc32c::crc32c(&batch[CRC_DATA_START..]);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
    batch
}

/// Whether a batch is a `placeholder` for lost offsets. Unlike a batch that compaction has emptied, it has no
/// timestamp.
#[must_use]
pub fn is_placeholder(meta: &BatchMeta) -> bool {
    meta.count == 0 && meta.max_timestamp == -1 && !meta.is_idempotent()
}

/// The name of the file in a partition's directory that records the loss of some offsets.
#[must_use]
pub fn loss_file_name(offsets: &Range<Offset>) -> String {
    format!("{:020}-{:020}.lost", offsets.start, offsets.end)
}

/// Parses the lost offsets from the name of a loss file. `None` for any other file name.
#[must_use]
pub fn parse_loss_file_name(name: &str) -> Option<Range<Offset>> {
    let (from, upto) = name.strip_suffix(".lost")?.split_once('-')?;
    Some(from.parse().ok()?..upto.parse().ok()?).filter(|offsets| loss_file_name(offsets) == name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_wire::batch::{BatchBuilder, Codec};

    const SCAN: Scan =
        Scan { next_offset: 70, epoch: LeaderEpoch(2), epoch_max: LeaderEpoch(5), has_offset_gaps: false };

    fn batch(offset: Offset, bytes: usize) -> Vec<u8> {
        let value: Vec<u8> = (0..bytes).map(|i| (i % 250).to_le_bytes()[0] + 1).collect();
        let batch = BatchBuilder::new(Codec::None, 1).record(1, Some(b"k"), Some(&value));
        batch.build_at(offset, LeaderEpoch(2)).to_vec()
    }

    #[test]
    fn a_batch_of_which_a_sector_is_missing_is_torn() {
        let good = [batch(70, 3000), batch(71, 20)].concat();
        let length = batch(70, 3000).len();
        for position in [4096_u64, 4096 + 100, 4096 + 400, 4096 + 490, 4096 + 505] {
            let skip = usize::try_from(position % 512).unwrap();
            for sector in 0..length.div_ceil(SECTOR_BYTES) {
                let (from, to) =
                    ((sector * SECTOR_BYTES).saturating_sub(skip), (sector + 1) * SECTOR_BYTES - skip);
                let mut bad = good.clone();
                bad[from..to.min(length)].fill(0);
                assert!(bad == good || is_torn(&bad, position, &SCAN), "sector {sector} at {position}");
            }
            assert!(is_torn(&good[..length - 1], position, &SCAN), "cut off at the end");
        }
    }

    #[test]
    fn a_header_that_is_cut_off_at_the_end_of_the_file_is_torn() {
        let good = batch(70, 700);
        for cut in 8..=BATCH_HEADER_BYTES {
            assert!(is_torn(&good[..cut], 8192 - cut as u64, &SCAN), "{cut} bytes");
        }
    }

    #[test]
    fn a_batch_with_other_damage_is_not_torn() {
        for damage in [0..61, 0..30, 100..400, 60..500, 300..301] {
            let mut bad = [batch(70, 500), batch(71, 20)].concat();
            bad[damage.clone()].fill(0xd6);
            assert!(!is_torn(&bad, 4096, &SCAN), "{damage:?}");
        }
    }

    #[test]
    fn a_placeholder_is_a_valid_batch_that_covers_its_offsets() {
        let mut scan = Scan { has_offset_gaps: true, ..SCAN };
        let meta = scan.take(&placeholder(70..75, LeaderEpoch(3)), true).unwrap();
        assert_eq!((scan.next_offset, meta.leader_epoch, meta.count), (75, LeaderEpoch(3), 0));
        assert!(is_placeholder(&meta) && !meta.is_control() && !meta.is_transactional());
        scan.take(&placeholder(75..1 << 40, LeaderEpoch(3)), true).unwrap();
        assert_eq!(scan.next_offset, 75 + (1 << 31));
    }

    #[test]
    fn names_of_losses_round_trip() {
        assert_eq!(parse_loss_file_name(&loss_file_name(&(3..90))), Some(3..90));
        assert_eq!(parse_loss_file_name("3-90.lost"), None);
    }
}
