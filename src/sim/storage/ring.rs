//! The journal of earlier builds: one file that was used as a ring, and a progress file.

use super::backlog::cut_power_at_each_step;
use super::machine::{LOG_DIR, Machine, key, keys};
use super::model::ExpectedLog;
use ringlog_base::limits::{BLOCK_BYTES, SEGMENT_HEADER_BYTES};
use ringlog_base::{LeaderEpoch, TopicPartition};
use ringlog_io::Files;
use ringlog_storage::{LogOpening, OpenError};
use ringlog_wire::batch::{BatchBuilder, BatchMeta, Codec};
use std::path::Path;

const RING: &str = "./log/journal-0";
const ID: u64 = 0x0123_4567_89ab_cdef;
/// The ring has room for this many entries of one block.
const BLOCKS: u64 = 8;
/// The sequence numbers of the entries that a start needs. They wrap around the end of the file.
const NEEDED: std::ops::Range<u64> = 5..11;

fn position_of(sequence: u64) -> u64 {
    sequence % BLOCKS * BLOCK_BYTES as u64
}

fn key_of(sequence: u64) -> TopicPartition {
    key((sequence % 3) as i32)
}

/// An entry with one batch, which belongs at `position` in the first segment of its log.
fn entry(sequence: u64, position: usize, batch: &[u8]) -> Vec<u8> {
    let partition = |key: TopicPartition| [&key.topic.0[..], &key.partition.0.to_be_bytes()].concat();
    let mut body =
        [sequence, NEEDED.start.min(sequence), position_of(sequence)].map(u64::to_be_bytes).concat();
    body.extend(1u32.to_be_bytes());
    body.extend(partition(key_of(sequence + 2)));
    body.extend(partition(key_of(sequence)));
    // The base offset, the creation time, and that there are no offset gaps.
    body.extend([0; 17]);
    body.extend((position as u64).to_be_bytes());
    body.extend((batch.len() as u32).to_be_bytes());
    body.extend(batch);
    let masked = body.iter().zip(ID.to_be_bytes().into_iter().cycle()).map(|(byte, mask)| byte ^ mask);
    let body: Vec<u8> = ID.to_be_bytes().into_iter().chain(masked).collect();
    let head = [body.len() as u32, crc32c::crc32c(&body)].map(u32::to_be_bytes).concat();
    [b"RINGJNL\x01", &head[..], &body].concat()
}

/// Leaves the files of an earlier build that has crashed.
async fn write_ring(machine: &Machine) {
    for key in keys() {
        machine.disk.create_dir(&Path::new(LOG_DIR).join(key.to_string())).await.unwrap();
        machine.model.logs.borrow_mut().insert(key, ExpectedLog::default());
    }
    for sequence in 0..NEEDED.end {
        let (key, value) = (key_of(sequence), [sequence as u8; 300]);
        let (end, bytes) =
            machine.look(key, |log| (log.end, log.batches.iter().map(|it| it.0.bytes).sum::<usize>()));
        let batch =
            BatchBuilder::new(Codec::None, 1).record(1, None, Some(&value)).build_at(end, LeaderEpoch(0));
        let entry = entry(sequence, SEGMENT_HEADER_BYTES + bytes, &batch);
        machine.overwrite(Path::new(RING), position_of(sequence), &entry).await;
        // The older entries stand for logs that were removed since.
        if NEEDED.contains(&sequence) {
            machine.change(key, |log| {
                log.push(BatchMeta::read(&batch).unwrap(), batch);
                log.cut(log.end);
            });
        }
    }
    let numbers = [ID, NEEDED.end - 1, BLOCKS * BLOCK_BYTES as u64, 1, 0].map(u64::to_be_bytes).concat();
    let mut progress = [b"RINGPRG\x01", &numbers[..]].concat();
    progress.extend(crc32c::crc32c(&progress).to_be_bytes());
    machine.overwrite(Path::new("./log/progress-0"), 0, &progress).await;
}

#[test]
fn a_ring_is_sorted_and_removed_although_the_power_fails() {
    cut_power_at_each_step(write_ring, async |machine| {
        machine.start_without_sorting().await;
        assert!(!machine.disk.has_file("progress-0") && machine.files(".seg").len() == 3);
    });
}

#[test]
fn the_logs_know_which_entries_a_ring_has_lost() {
    // Only the progress file shows that the newest entry is missing, and nothing names its partition.
    for (sequence, damaged) in [(7, [false, true, false]), (NEEDED.end - 1, [true; 3])] {
        Machine::run(1, async |machine| {
            write_ring(machine).await;
            machine.overwrite(Path::new(RING), position_of(sequence), &[0]).await;
            machine.start_engines().await;
            for (key, is_damaged) in keys().into_iter().zip(damaged) {
                let opened = machine.open(key, LogOpening::Recover, false).await;
                assert_eq!(
                    matches!(opened, Err(OpenError::Damaged(_))),
                    is_damaged,
                    "{sequence}: {opened:?}"
                );
            }
        });
    }
}
