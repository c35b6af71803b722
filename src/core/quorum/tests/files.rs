//! Tests of the log's file format.

use super::*;
use crate::log_file::{FrameState, HEAD_BYTES, encode_frame};
use ringlog_base::limits::BLOCK_BYTES;

const NODE: NodeId = NodeId(1);

fn state(last: u64) -> FrameState {
    FrameState { node: NODE, members: voters_of(1..4), term: 3, vote: Some(NodeId(2)), commit: 0, last }
}

fn entry(index: u64, term: u64) -> LogEntry {
    LogEntry { index, term, data: Bytes::from(vec![u8::try_from(index).unwrap(); 40]), members: None }
}

/// A file with `frames` frames of one entry each.
fn file(frames: u64) -> Vec<u8> {
    let (mut bytes, mut chain) = (Vec::new(), 0);
    for index in 1..=frames {
        let (frame, crc) = encode_frame(&state(index), None, &[entry(index, 1)], chain);
        chain = crc;
        bytes.extend_from_slice(&frame);
    }
    bytes
}

fn read_it(bytes: Vec<u8>) -> Result<LogContent, LogFileError> {
    read_log(&bytes.into(), NODE)
}

#[test]
fn a_log_reads_back_and_may_be_followed_by_zeros() {
    let mut bytes = file(3);
    let end = bytes.len();
    bytes.resize(end + 8 * BLOCK_BYTES, 0);
    let log = read_it(bytes).unwrap();
    assert_eq!((log.last(), log.end, log.damage), (3, end, None));
    assert_eq!((log.term, log.vote, log.members.all.len()), (3, Some(NodeId(2)), 3));
    assert_eq!(read_it(Vec::new()).unwrap(), LogContent::default());
    assert_eq!(read_it(vec![0; BLOCK_BYTES]).unwrap(), LogContent::default());
}

#[test]
fn a_later_entry_replaces_all_entries_from_its_index_on() {
    let (first, chain) = encode_frame(&state(3), None, &[entry(1, 1), entry(2, 1), entry(3, 1)], 0);
    let (second, _) = encode_frame(&state(2), None, &[entry(2, 2)], chain);
    let log = read_it([first, second].concat()).unwrap();
    assert_eq!(log.entries, [entry(1, 1), entry(2, 2)]);
}

#[test]
fn a_snapshot_replaces_the_log() {
    let (first, chain) = encode_frame(&state(1), None, &[entry(1, 1)], 0);
    let snapshot =
        Snapshot { index: 9, term: 2, data: Bytes::from_static(b"state"), members: voters_of(1..4) };
    let (second, chain) = encode_frame(&state(10), Some(&snapshot), &[entry(10, 2)], chain);
    let (third, _) = encode_frame(&state(9), None, &[entry(9, 2)], chain);
    let log = read_it([first.clone(), second.clone()].concat()).unwrap();
    assert_eq!((log.snapshot, log.entries), (Some(snapshot), vec![entry(10, 2)]));
    let position = first.len() + second.len();
    assert_eq!(
        read_it([first, second, third].concat()),
        Err(LogFileError::Unknown { position }),
        "the entry is already in the snapshot"
    );
}

#[test]
fn only_a_torn_end_is_truncated() {
    let bytes = file(2);
    for end in BLOCK_BYTES..BLOCK_BYTES + 100 {
        let log = read_it(bytes[..end].to_vec()).unwrap();
        assert_eq!((log.last(), log.end, log.damage), (1, BLOCK_BYTES, None));
    }
    for end in 0..100 {
        assert_eq!(read_it(bytes[..end].to_vec()).map(|log| log.last()), Ok(0), "{end}");
    }
}

#[test]
fn damage_before_the_end_is_reported_with_the_last_index() {
    let bytes = file(4);
    for position in (0..120).map(|byte| BLOCK_BYTES + byte) {
        let mut bad = bytes.clone();
        bad[position] ^= 0x10;
        bad[BLOCK_BYTES + 40] ^= 0x7e;
        let log = read_it(bad).unwrap();
        assert_eq!(
            log.damage,
            Some(Damage { position: BLOCK_BYTES, last: 4, is_at_end: false }),
            "byte {position}"
        );
        assert_eq!((log.last(), log.term, log.vote), (1, 3, Some(NodeId(2))));
    }
}

#[test]
fn a_flipped_bit_is_damage_and_is_never_corrected() {
    let mut bytes = file(3);
    bytes[BLOCK_BYTES + 50] ^= 1;
    assert_eq!(
        read_it(bytes).unwrap().damage,
        Some(Damage { position: BLOCK_BYTES, last: 3, is_at_end: false })
    );
}

#[test]
fn a_valid_frame_that_follows_another_predecessor_is_not_read() {
    let (stale, _) = encode_frame(&state(2), None, &[entry(2, 1)], 7);
    assert_eq!(read_it([file(1), stale.to_vec()].concat()).unwrap().last(), 1);
}

fn read_both(first: &[u8], second: &[u8]) -> Result<MergedLog, LogFileError> {
    read_copies(&[first.to_vec().into(), second.to_vec().into()], NODE)
}

#[test]
fn whatever_happens_to_one_file_the_other_has_the_log() {
    let snapshot = Snapshot { index: 2, term: 1, data: vec![5; 6000].into(), members: voters_of(1..4) };
    let (rewrite, chain) =
        encode_frame(&FrameState { commit: 2, ..state(3) }, Some(&snapshot), &[entry(3, 1)], 0);
    let (append, _) = encode_frame(&FrameState { commit: 2, ..state(4) }, None, &[entry(4, 1)], chain);
    let good = [&rewrite[..], &append[..], &[0; BLOCK_BYTES]].concat();
    let expected = read_it(good.clone()).unwrap();
    // The bad copies: missing, from before the last write, from before the rewrite, and overwritten.
    let mut bad = vec![Vec::new(), rewrite.to_vec(), file(3), vec![7; good.len()], vec![0; good.len()]];
    for sector in (0..good.len()).step_by(512) {
        for value in [0, 1, 0xd7] {
            let mut damaged = good.clone();
            damaged[sector..sector + 512].fill(value);
            bad.extend((!damaged.starts_with(&good[..expected.end])).then_some(damaged));
        }
    }
    for (nth, bad) in bad.iter().enumerate() {
        for (merged, is_intact) in
            [(read_both(bad, &good), [false, true]), (read_both(&good, bad), [true, false])]
        {
            let merged = merged.unwrap();
            assert_eq!((&merged.log, merged.is_intact), (&expected, is_intact), "case {nth}");
            assert_eq!(merged.frames, good[..expected.end], "case {nth}");
        }
    }
}

#[test]
fn two_damaged_files_lose_only_a_frame_that_neither_has() {
    let without = |frame: usize| {
        let mut bytes = file(4);
        bytes[frame * BLOCK_BYTES + 50..][..10].fill(0xd7);
        bytes
    };
    for (first, second) in [(0, 2), (1, 3), (3, 0)] {
        let merged = read_both(&without(first), &without(second)).unwrap();
        assert_eq!((merged.log, merged.is_intact), (read_it(file(4)).unwrap(), [false; 2]));
    }
    let lost = |first: &[u8], second: &[u8]| read_both(first, second).unwrap().log.damage.map(|it| it.last);
    assert_eq!(lost(&without(1), &without(1)), Some(4));
    assert_eq!(lost(&without(1), &[]), Some(4), "an older build has kept only one file");
    assert_eq!(lost(&without(3), &[]), Some(4));
    assert_eq!(lost(&without(2), &file(2)), Some(4), "the second file is stale");
    assert_eq!(read_both(&[7; BLOCK_BYTES], &[]).err(), Some(LogFileError::Foreign));
}

#[test]
fn a_complete_last_frame_with_an_error_counts_as_damaged() {
    let mut bytes = file(3);
    bytes[2 * BLOCK_BYTES + 50..2 * BLOCK_BYTES + 60].fill(0xd7);
    let damage = Damage { position: 2 * BLOCK_BYTES, last: 3, is_at_end: true };
    assert_eq!(read_it(bytes).unwrap().damage, Some(damage));
}

#[test]
fn the_only_frame_of_a_rewritten_file_counts_as_damaged_too() {
    let mut bytes = file(1);
    bytes[50..60].fill(0xd7);
    assert_eq!(read_it(bytes).unwrap().damage, Some(Damage { position: 0, last: 1, is_at_end: true }));
}

#[test]
fn another_nodes_log_and_other_files_are_refused() {
    assert_eq!(read_log(&file(2).into(), NodeId(2)), Err(LogFileError::OtherNode(NODE)));
    assert_eq!(read_it(vec![7; 3 * BLOCK_BYTES]), Err(LogFileError::Foreign));
}

#[test]
fn a_frame_of_another_version_is_refused_and_says_whether_it_is_older() {
    for (version, error) in [(1, LogFileError::Foreign), (3, LogFileError::Unknown { position: 0 })] {
        let mut bytes = file(1);
        let end = HEAD_BYTES + u32::from_be_bytes(*bytes.first_chunk().unwrap()) as usize;
        bytes[HEAD_BYTES] = version;
        let crc = crc32c::crc32c(&bytes[8..end]);
        bytes[4..8].copy_from_slice(&crc.to_be_bytes());
        assert_eq!(read_it(bytes), Err(error));
    }
}
