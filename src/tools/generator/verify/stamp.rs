//! The stamp at the beginning of each record's value: the run and the producer that sent it, its sequence number, when
//! it was due, and a checksum over all that and the payload. It is part of the value, so any broker carries it.
//!
//! | bytes | |
//! |---|---|
//! | 0..4 | run: a random number, which distinguishes the run's records from those of earlier runs |
//! | 4..8 | producer: its number in the run |
//! | 8..16 | sequence number, counted per producer and partition from 0 |
//! | 16..24 | due: when the record should have been sent, in ns since 1970-01-01 UTC |
//! | 24..28 | CRC-32C over the payload after the stamp, then bytes 0..24 |

/// Bytes of a stamp.
pub const STAMP_BYTES: usize = 28;

/// Bytes before the checksum.
const FIELDS_BYTES: usize = 24;

/// The identity of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordStamp {
    pub run: u32,
    /// The producer's number in the run.
    pub producer: u32,
    /// The record's sequence number, counted per producer and partition.
    pub sequence: u64,
    /// When the record was due, in ns since 1970-01-01 UTC.
    pub due_ns: u64,
}

impl RecordStamp {
    /// The checksum of a payload, which can be computed once and reused for many stamps.
    #[must_use]
    pub fn payload_checksum(payload: &[u8]) -> u32 {
        crc32c::crc32c(payload)
    }

    /// Writes the stamp to the beginning of a value. `payload_checksum` is the checksum of the rest.
    pub fn write(&self, value: &mut [u8], payload_checksum: u32) {
        let value = &mut value[..STAMP_BYTES];
        value[0..4].copy_from_slice(&self.run.to_be_bytes());
        value[4..8].copy_from_slice(&self.producer.to_be_bytes());
        value[8..16].copy_from_slice(&self.sequence.to_be_bytes());
        value[16..24].copy_from_slice(&self.due_ns.to_be_bytes());
        let sum = crc32c::crc32c_append(payload_checksum, &value[..FIELDS_BYTES]);
        value[24..28].copy_from_slice(&sum.to_be_bytes());
    }

    /// Reads the stamp of a value without checking it; `None` if the value is too short.
    #[must_use]
    pub fn read(value: &[u8]) -> Option<RecordStamp> {
        let (run, rest) = value.split_first_chunk::<4>()?;
        let (producer, rest) = rest.split_first_chunk::<4>()?;
        let (sequence, rest) = rest.split_first_chunk::<8>()?;
        let (due_ns, rest) = rest.split_first_chunk::<8>()?;
        let _sum = rest.first_chunk::<4>()?;
        Some(RecordStamp {
            run: u32::from_be_bytes(*run),
            producer: u32::from_be_bytes(*producer),
            sequence: u64::from_be_bytes(*sequence),
            due_ns: u64::from_be_bytes(*due_ns),
        })
    }

    /// Whether the checksum of a value is right.
    #[must_use]
    pub fn has_valid_checksum(value: &[u8]) -> bool {
        if value.len() < STAMP_BYTES {
            return false;
        }
        let sum = crc32c::crc32c_append(crc32c::crc32c(&value[STAMP_BYTES..]), &value[..FIELDS_BYTES]);
        value[FIELDS_BYTES..STAMP_BYTES] == sum.to_be_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_comes_back_and_damage_shows() {
        let mut value = vec![7; 100];
        let stamp = RecordStamp { run: 5, producer: 3, sequence: 1 << 40, due_ns: 1_767_225_600_000_000_000 };
        stamp.write(&mut value, RecordStamp::payload_checksum(&[7; 72]));
        assert_eq!(RecordStamp::read(&value), Some(stamp));
        assert!(RecordStamp::has_valid_checksum(&value));
        for at in [0, 15, 25, 99] {
            let mut damaged = value.clone();
            damaged[at] ^= 1;
            assert!(!RecordStamp::has_valid_checksum(&damaged), "byte {at}");
        }
        assert!(RecordStamp::read(&value[..27]).is_none() && !RecordStamp::has_valid_checksum(&value[..27]));
    }
}
