//! Tests of a journal with damaged entries, and of one without room for another entry.

use super::disk::Disk;
use super::exec::Exec;
use crate::base::limits::{BATCH_HEADER_BYTES, BLOCK_BYTES, SECTOR_BYTES, SEGMENT_HEADER_BYTES};
use crate::base::{LeaderEpoch, PartitionIndex, TopicId, TopicPartition};
use crate::log::journal::JournaledEnd;
use crate::log::segment::SegmentName;
use crate::log::write_sizes::WriteSizes;
use crate::seam::{File, Files, FlushScope, WriteBuf};
use crate::shard::storage::{
    Journal, LogConf, OpenLog, PartitionLog, RecoveredLog, StorageError, TailCache, replay_journals,
};
use crate::wire::batch::{BatchBuilder, BatchMeta, Codec};
use std::path::Path;

const LOG_DIR: &str = "./log";
const JOURNAL: &str = "./log/journal-0";
const JOURNAL_BYTES: u64 = 256 << 10;

/// Runs a test on a simulated disk with an empty journal.
fn with_journal(test: impl AsyncFnOnce(&Disk, Journal<Disk>)) {
    let exec = Exec::new(1);
    let disk = Disk::new(exec.clone(), FlushScope::Device);
    let run = async {
        disk.create_dir(Path::new(LOG_DIR)).await.unwrap();
        let journal = Journal::open(&disk, Path::new(JOURNAL), JOURNAL_BYTES, 7).await.unwrap();
        test(&disk, journal).await;
    };
    exec.run(run, 1_000_000);
}

fn key(partition: i32) -> TopicPartition {
    TopicPartition { topic: TopicId([5; 16]), partition: PartitionIndex(partition) }
}

async fn recover(
    disk: &Disk,
    partition: TopicPartition,
    is_last_replica: bool,
) -> Result<RecoveredLog<Disk>, StorageError> {
    recover_after(disk, partition, is_last_replica, None).await
}

/// Opens a log of which the journals know that it was durable up to `journaled`.
async fn recover_after(
    disk: &Disk,
    partition: TopicPartition,
    is_last_replica: bool,
    journaled: Option<JournaledEnd>,
) -> Result<RecoveredLog<Disk>, StorageError> {
    let conf = LogConf {
        segment_bytes: 1 << 20,
        segment_ms: i64::MAX,
        retention_ms: None,
        retention_bytes: None,
        compaction: None,
    };
    let open = OpenLog {
        dir: &Path::new(LOG_DIR).join(partition.to_string()),
        partition,
        conf,
        now_ms: 1,
        epoch_max: LeaderEpoch(i32::MAX),
        is_last_replica,
        was_clean: false,
        is_synced: false,
        journaled,
        has_dir: false,
        first_entry: None,
    };
    PartitionLog::recover(disk, &TailCache::new(1 << 20), open).await
}

/// Appends a batch with one record.
fn append(log: &mut PartitionLog<Disk>, offset: i64) {
    let batch = BatchBuilder::new(Codec::None, 1).record(1, None, Some(&[0; 2 * SECTOR_BYTES]));
    let batch = batch.build_at(offset, LeaderEpoch(1));
    log.append_copy(&batch, &BatchMeta::read(&batch).unwrap(), 1);
}

/// Appends a batch with one record, and makes it durable with an entry of its own.
async fn append_durably(journal: &mut Journal<Disk>, log: &mut PartitionLog<Disk>, offset: i64) {
    append(log, offset);
    journal.entry.begin();
    let sequence = journal.next().sequence;
    let part = log.add_to_journal(&mut journal.entry, sequence);
    let write = journal.finish_entry(2).expect("there is room");
    write.run().await.unwrap();
    journal.end_entry(&write);
    assert!(log.end_journaling(part));
}

#[test]
fn a_partition_knows_that_the_journal_has_lost_its_records() {
    with_journal(async |disk, mut journal| {
        let mut first = recover(disk, key(0), false).await.unwrap().log;
        let mut second = recover(disk, key(1), false).await.unwrap().log;
        append_durably(&mut journal, &mut first, 0).await;
        append_durably(&mut journal, &mut second, 0).await;
        append_durably(&mut journal, &mut first, 1).await;
        disk.end_process();
        // The first block has the entry of the empty journal, and each entry above takes one.
        let mut zeros = disk.alloc(BLOCK_BYTES);
        zeros.bytes_mut().fill(0);
        let file = disk.open(Path::new(JOURNAL)).await.unwrap();
        file.write_durable(2 * BLOCK_BYTES as u64, &zeros.seal(BLOCK_BYTES)).await.unwrap();
        replay_journals(disk, Path::new(LOG_DIR), false, 1).await.unwrap();
        assert_eq!(recover(disk, key(0), false).await.unwrap().state.log_end, 2);
        let damaged = recover(disk, key(1), false).await.err();
        assert!(damaged.is_some_and(|error| error.is_damage()), "another replica may have the record");
        assert_eq!(recover(disk, key(1), true).await.unwrap().state.log_end, 0, "no replica has it");
        assert!(recover(disk, key(1), false).await.is_ok(), "it is reported once");
    });
}

#[test]
fn batches_after_a_failed_entry_go_to_the_file() {
    with_journal(async |disk, mut journal| {
        let mut log = recover(disk, key(0), false).await.unwrap().log;
        append(&mut log, 0);
        assert!(log.can_be_journaled() && !log.commits_to_file(WriteSizes::default()));
        journal.entry.begin();
        let sequence = journal.next().sequence;
        let part = log.add_to_journal(&mut journal.entry, sequence);
        log.journaling_failed(part);
        append(&mut log, 1);
        assert!(!log.can_be_journaled(), "a restart would find a gap");
        assert!(log.commits_to_file(WriteSizes::default()), "otherwise nothing takes the batches");
    });
}

#[test]
fn a_flipped_bit_before_what_the_journal_had_is_corrected() {
    with_journal(async |disk, mut journal| {
        let mut log = recover(disk, key(0), false).await.unwrap().log;
        append_durably(&mut journal, &mut log, 0).await;
        append_durably(&mut journal, &mut log, 1).await;
        disk.end_process();
        let ends = replay_journals(disk, Path::new(LOG_DIR), false, 1).await.unwrap().ends;
        let segment = Path::new(LOG_DIR).join(key(0).to_string()).join(SegmentName::plain(0).file_name());
        let file = disk.open(&segment).await.unwrap();
        let mut block = disk.alloc(BLOCK_BYTES);
        block
            .bytes_mut()
            .copy_from_slice(&file.read(SEGMENT_HEADER_BYTES as u64, BLOCK_BYTES).await.unwrap());
        block.bytes_mut()[BATCH_HEADER_BYTES + 2] ^= 1;
        file.write_durable(SEGMENT_HEADER_BYTES as u64, &block.seal(BLOCK_BYTES)).await.unwrap();
        // The sectors of zeros make the batch look like the rest of an interrupted write.
        let end = ends.get(&key(0)).copied();
        assert_eq!(recover_after(disk, key(0), false, end).await.unwrap().state.log_end, 2);
    });
}
