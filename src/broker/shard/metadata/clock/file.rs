//! The file `clock` in each data directory: the node's last verdict on its wall clock. By it, the next process tells how far
//! the clock has moved in between. An old file only delays expiry, so a new one alone is flushed.
//!
//! The file has one block of big-endian 64-bit numbers, each followed by its bitwise complement: the wall-clock time, and
//! then the size and the age of each unconfirmed jump, all in ms.

use ringlog_base::expiry::{ClockJump, ClockVerdict};
use ringlog_io::IoError;
use ringlog_shard_context::node::NodeContext;
use ringlog_storage::{BlockFlush, DataDir, EveryDir};

pub const CLOCK_FILE: &str = "clock";

/// The file for data that was last known to be in use at this time. The next start takes the time since then for a downtime.
#[must_use]
pub fn clock_file_at(wall_ms: i64) -> Vec<u8> {
    encode(&ClockVerdict { offset_ms: wall_ms, jumps: Vec::new(), right_offset_ms: None }, 0)
}

/// The stored verdict with the latest confirmed time, as if no time had passed since.
pub(super) async fn read(node: &NodeContext, dirs: &EveryDir) -> Option<ClockVerdict> {
    let blocks = dirs.read_blocks(CLOCK_FILE).await;
    let mono_ms = node.now().mono_ms.cast_signed();
    let confirmed =
        |it: &ClockVerdict| it.jumps.iter().fold(it.offset_ms, |ms, jump| ms.saturating_sub(jump.ms));
    blocks.iter().filter_map(|(_, block)| decode(block, mono_ms)).max_by_key(confirmed)
}

pub(super) async fn write(dirs: &EveryDir, verdict: &ClockVerdict, mono_ms: i64) -> Result<(), IoError> {
    let begin = |dir: &DataDir| {
        let (dir, bytes) = (dir.clone(), encode(verdict, mono_ms));
        Some(Box::pin(async move { dir.write_block(CLOCK_FILE, &bytes, BlockFlush::Nothing).await }) as _)
    };
    dirs.write(&begin).await
}

fn encode(verdict: &ClockVerdict, mono_ms: i64) -> Vec<u8> {
    let jumps = verdict.jumps.iter().flat_map(|jump| [jump.ms, mono_ms.saturating_sub(jump.at_ms)]);
    let numbers = [verdict.offset_ms.saturating_add(mono_ms)].into_iter().chain(jumps);
    numbers.flat_map(|number| [number, !number]).flat_map(i64::to_be_bytes).collect()
}

fn decode(block: &[u8], mono_ms: i64) -> Option<ClockVerdict> {
    let words: Vec<i64> = block.as_chunks().0.iter().map(|word| i64::from_be_bytes(*word)).collect();
    let pairs = words.as_chunks().0.iter().take_while(|pair| **pair != [0, 0]);
    let numbers: Vec<i64> = pairs
        .map(|&[number, complement]| (complement == !number && number >= 0).then_some(number))
        .collect::<Option<_>>()?;
    let (wall_ms, rest) = numbers.split_first()?;
    let (jumps, []) = rest.as_chunks() else { return None };
    let jumps = jumps.iter().map(|&[ms, age_ms]| ClockJump { ms, at_ms: mono_ms - age_ms });
    let verdict =
        ClockVerdict { offset_ms: wall_ms - mono_ms, jumps: jumps.collect(), right_offset_ms: None };
    (verdict.jumps.len() <= ringlog_base::expiry::JUMPS_MAX).then_some(verdict)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::limits::BLOCK_BYTES;

    #[test]
    fn a_verdict_keeps_its_ages_across_a_restart_and_a_damaged_one_is_ignored() {
        let verdict = |offset_ms, at_ms| ClockVerdict {
            offset_ms,
            jumps: vec![ClockJump { ms: 2, at_ms }],
            right_offset_ms: None,
        };
        let mut block = encode(&verdict(200, 47), 50);
        let golden: Vec<u8> = [250, -251, 2, -3, 3, -4i64].into_iter().flat_map(i64::to_be_bytes).collect();
        assert_eq!(block, golden);
        block.resize(BLOCK_BYTES, 0);
        assert_eq!(decode(&block, 1), Some(verdict(249, -2)));
        for bit in 0..8 * golden.len() {
            let mut damaged = block.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&damaged, 1), None);
        }
        assert_eq!(decode(&[0; BLOCK_BYTES], 1), None);
    }
}
