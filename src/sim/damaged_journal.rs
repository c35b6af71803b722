//! Tests of journals that are damaged, stale, missing or full, and of a replay on a full disk.

use super::disk::{Disk, DiskFault};
use super::exec::Exec;
use ringlog_base::limits::{BATCH_HEADER_BYTES, BLOCK_BYTES, SECTOR_BYTES, SEGMENT_HEADER_BYTES};
use ringlog_base::{LeaderEpoch, PartitionIndex, TopicId, TopicPartition};
use ringlog_io::{File, Files, FlushScope, WriteBuf};
use ringlog_log::journal::JournaledEnd;
use ringlog_log::segment::SegmentName;
use ringlog_log::write_sizes::WriteSizes;
use ringlog_storage::StorageError;
use ringlog_storage::journal::{Journal, ProgressFile, ReplayPlan, Replayed, replay_journals};
use ringlog_storage::log::{
    FlushKind, FlushStart, LogConf, OpenLog, PartitionLog, RecoveredLog, TailCache, flush_jobs,
};
use ringlog_wire::batch::{BatchBuilder, BatchMeta, Codec};
use std::path::Path;

const LOG_DIR: &str = "./log";
const JOURNAL: &str = "./log/journal-0";
const PROGRESS: &str = "./log/progress-0";
const JOURNAL_BYTES: u64 = 1 << 20;
const BLOCK: u64 = BLOCK_BYTES as u64;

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

async fn replay(disk: &Disk, was_clean: bool) -> Replayed {
    let plan = ReplayPlan { dir: Path::new(LOG_DIR), was_clean, journals: 1, round_bytes: 1 << 20 };
    replay_journals(disk, plan, async |error| panic!("the replay waits: {error}")).await.unwrap()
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

/// Recovers a partition log that, according to the journals, was durable up to `journaled`.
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
        is_relied_on: true,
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

/// Appends a batch with one record, and makes it durable with a separate journal entry.
async fn append_durably(journal: &mut Journal<Disk>, log: &mut PartitionLog<Disk>, offset: i64) {
    append(log, offset);
    journal.entry.begin();
    let sequence = journal.next().sequence;
    let part = log.add_to_journal(&mut journal.entry, sequence);
    let write = journal.finish_entry(2).expect("there is room");
    write.run().await.unwrap();
    journal.end_entry(&write);
    assert!(log.end_journaling(&part));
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
        // Block 0 contains the journal's initial entry, and each append above has taken one further block.
        let mut zeros = disk.alloc(BLOCK_BYTES);
        zeros.bytes_mut().fill(0);
        let file = disk.open(Path::new(JOURNAL)).await.unwrap();
        file.write_durable(2 * BLOCK_BYTES as u64, &zeros.seal(BLOCK_BYTES)).await.unwrap();
        replay(disk, false).await;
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
        log.journaling_failed(&part);
        append(&mut log, 1);
        assert!(!log.can_be_journaled(), "a restart would find a gap");
        assert!(log.commits_to_file(WriteSizes::default()), "otherwise nothing takes the batches");
    });
}

#[test]
fn damage_before_what_the_journal_had_is_no_torn_write() {
    with_journal(async |disk, mut journal| {
        let mut log = recover(disk, key(0), false).await.unwrap().log;
        append_durably(&mut journal, &mut log, 0).await;
        append_durably(&mut journal, &mut log, 1).await;
        disk.end_process();
        let ends = replay(disk, false).await.ends;
        let segment = Path::new(LOG_DIR).join(key(0).to_string()).join(SegmentName::plain(0).file_name());
        let file = disk.open(&segment).await.unwrap();
        let mut block = disk.alloc(BLOCK_BYTES);
        block
            .bytes_mut()
            .copy_from_slice(&file.read(SEGMENT_HEADER_BYTES as u64, BLOCK_BYTES).await.unwrap());
        block.bytes_mut()[BATCH_HEADER_BYTES + 2] ^= 1;
        file.write_durable(SEGMENT_HEADER_BYTES as u64, &block.seal(BLOCK_BYTES)).await.unwrap();
        // The batch contains sectors of zeros, so it looks like a torn write.
        let end = ends.get(&key(0)).copied();
        assert!(matches!(recover_after(disk, key(0), false, end).await, Err(StorageError::NeedsRepair(_))));
        let again = recover_after(disk, key(0), false, None).await;
        assert!(
            matches!(again, Err(StorageError::NeedsRepair(_))),
            "the next start knows it without the journal"
        );
    });
}

/// The damage done to a journal that has ten entries of one block each, in blocks 1 to 10.
#[derive(Clone, Copy, Debug)]
enum Harm {
    Removed,
    Truncated {
        blocks: u64,
    },
    /// The file is rolled back to when it had five entries.
    Stale,
    Zeroed {
        block: u64,
    },
    Unreadable {
        block: u64,
    },
}

async fn overwrite(disk: &Disk, position: u64, bytes: &[u8]) {
    let mut buf = disk.alloc(bytes.len());
    buf.bytes_mut().copy_from_slice(bytes);
    let file = disk.open(Path::new(JOURNAL)).await.unwrap();
    file.write_durable(position, &buf.seal(bytes.len())).await.unwrap();
}

/// Writes ten records, ends the process, and damages the journal.
async fn write_and_harm(disk: &Disk, mut journal: Journal<Disk>, harm: Harm, is_closed: bool) {
    let progress = ProgressFile::create(disk, Path::new(PROGRESS), &journal, 1).await.unwrap();
    let mut log = recover(disk, key(0), false).await.unwrap().log;
    for offset in 0..10 {
        let mark = journal.next();
        append_durably(&mut journal, &mut log, offset).await;
        progress.advance(mark).await.unwrap();
    }
    let (path, file) = (Path::new(JOURNAL), disk.open(Path::new(JOURNAL)).await.unwrap());
    let early = file.read(0, 6 * BLOCK_BYTES).await.unwrap();
    if is_closed {
        let FlushStart::Job(mut job) = log.begin_flush(FlushKind::WriteBehind) else { panic!("no job") };
        job.write(disk, &async |_| {}).await.unwrap();
        flush_jobs(disk, &[&job]).await.unwrap();
        progress.close(journal.close().await.unwrap()).await.unwrap();
    }
    disk.end_process();
    match harm {
        Harm::Removed => disk.remove(path).await.unwrap(),
        Harm::Truncated { blocks } => file.truncate(blocks * BLOCK).await.unwrap(),
        Harm::Stale => overwrite(disk, 0, &[&early[..], &[0; 6 * BLOCK_BYTES]].concat()).await,
        Harm::Zeroed { block } => overwrite(disk, block * BLOCK, &[0; BLOCK_BYTES]).await,
        Harm::Unreadable { block } => disk.make_unreadable(path, block * BLOCK..(block + 1) * BLOCK),
    }
}

#[test]
fn any_harm_to_a_journal_is_noticed_and_the_rest_is_replayed() {
    // Each case lists the damage, whether the partition log may then lack records, and its end offset. `None` means
    // that the log has a hole, and needs a repair first.
    let cases = [
        (Harm::Removed, true, Some(0)),
        (Harm::Truncated { blocks: 0 }, true, Some(0)),
        (Harm::Truncated { blocks: 6 }, true, Some(5)),
        (Harm::Truncated { blocks: 100 }, false, Some(10)),
        (Harm::Stale, true, Some(5)),
        (Harm::Zeroed { block: 4 }, true, None),
        (Harm::Zeroed { block: 10 }, true, Some(9)),
        // In a file this small, a large entry would have wrapped around to block 0, so records may be missing.
        (Harm::Unreadable { block: 0 }, true, Some(10)),
        (Harm::Unreadable { block: 4 }, true, None),
        (Harm::Unreadable { block: 11 }, true, Some(10)),
        (Harm::Unreadable { block: 100 }, false, Some(10)),
    ];
    for (harm, may_lack, end) in cases {
        with_journal(async |disk, journal| {
            write_and_harm(disk, journal, harm, false).await;
            assert_eq!(replay(disk, false).await.damaged, 1, "{harm:?}");
            let marker = Path::new(LOG_DIR).join(key(0).to_string()).join("lost-records");
            assert_eq!(disk.open(&marker).await.is_ok(), may_lack, "{harm:?}");
            let found = match recover(disk, key(0), true).await {
                Err(StorageError::NeedsRepair(_)) => None,
                recovered => Some(recovered.unwrap().state.log_end),
            };
            assert_eq!(found, end, "{harm:?}");
            assert_eq!(replay(disk, false).await.damaged, 0, "{harm:?} is reported once");
        });
    }
}

#[test]
fn harm_to_a_closed_journal_costs_nothing() {
    for harm in [
        Harm::Removed,
        Harm::Truncated { blocks: 0 },
        Harm::Stale,
        Harm::Zeroed { block: 0 },
        Harm::Unreadable { block: 0 },
    ] {
        with_journal(async |disk, journal| {
            write_and_harm(disk, journal, harm, true).await;
            assert_eq!(replay(disk, true).await.damaged, 1, "{harm:?}");
            assert_eq!(recover(disk, key(0), false).await.unwrap().state.log_end, 10, "{harm:?}");
        });
    }
}

#[test]
fn a_journal_that_was_used_is_replayed_whatever_the_marker_says() {
    with_journal(async |disk, mut journal| {
        let mut log = recover(disk, key(0), false).await.unwrap().log;
        append_durably(&mut journal, &mut log, 0).await;
        disk.end_process();
        assert!(replay(disk, true).await.was_unclean);
        assert_eq!(recover(disk, key(0), false).await.unwrap().state.log_end, 1);
        assert!(!replay(disk, true).await.was_unclean);
    });
}

#[test]
fn a_full_journal_is_replayed_on_a_nearly_full_disk_although_the_power_fails() {
    for operations in (0..150).step_by(13) {
        with_journal(async |disk, mut journal| {
            let mut log = recover(disk, key(0), false).await.unwrap().log;
            let mut end = 0;
            while journal.used_percent() < 98 {
                for _ in 0..10 {
                    append(&mut log, end);
                    end += 1;
                }
                append_durably(&mut journal, &mut log, end).await;
                end += 1;
            }
            disk.end_process();
            // Leave too little space for the replay, which needs a megabyte for these records.
            disk.leave_free(Some(300 << 10));
            disk.inject_fault(operations, DiskFault::Fails);
            let plan =
                ReplayPlan { dir: Path::new(LOG_DIR), was_clean: false, journals: 1, round_bytes: 1 << 20 };
            let _ = replay_journals(disk, plan, async |error| panic!("the replay waits: {error}")).await;
            disk.cut_power();
            disk.leave_free(Some(300 << 10));
            assert_eq!(replay(disk, false).await.damaged, 0, "{operations}");
            assert_eq!(recover(disk, key(0), false).await.unwrap().state.log_end, end, "{operations}");
        });
    }
}
