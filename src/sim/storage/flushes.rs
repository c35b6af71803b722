//! The engine flushes each file and each name before the step that depends on it. `disk::flushes` explains the patterns.

use super::machine::{CONF, MOMENT, Machine, TIMEOUT, key, keys};
use crate::disk::DiskFault;
use futures_lite::future::or;
use ringlog_base::LeaderEpoch;
use ringlog_base::limits::{BLOCK_BYTES, SECTOR_BYTES, SEGMENT_HEADER_BYTES};
use ringlog_io::{FileSystem, FlushScope};
use ringlog_log::compact::CompactionPolicy;
use ringlog_log::segment::SegmentName;
use ringlog_storage::{LogConf, LogOpening, Truncation};
use ringlog_wire::batch::{BatchBuilder, BatchMeta, Codec};
use std::time::Duration;

const SECRET: u8 = b'S';

impl Machine {
    /// Gives the first log three segment files.
    async fn start_with_segments(&self) {
        self.start().await;
        (0..9).for_each(|_| self.append(key(0), 12_000));
        self.sort().await;
        self.disk.record_steps();
    }

    /// Ends the process as if it had flushed no name, and no content of the files that have this pattern.
    fn crash_unflushed(&self, pattern: &str) {
        self.crash(false);
        self.disk.forget_flushes(pattern);
        self.disk.record_steps();
    }
}

#[test]
fn a_run_begins_with_durable_heads_and_a_durable_manifest() {
    Machine::run(1, async |machine| {
        machine.disk.record_steps();
        machine.start_engines().await;
        machine.disk.before("create *manifest.new").assert_lacks("*journal-0");
        machine.disk.unflushed().assert_lacks("*manifest*");
        machine.disk.unflushed().assert_lacks("name of ./log");
    });
}

#[test]
fn a_start_flushes_what_a_killed_process_has_left() {
    Machine::run(2, async |machine| {
        machine.start_with_segments().await;
        machine.append_durably(key(0), 1_000).await;
        let leftover = machine.files(".seg")[0].with_file_name("compacted.new");
        machine.disk.create(&leftover).await.unwrap();
        machine.crash_unflushed("*journal-0");
        machine.start_engines().await;
        let before_run = machine.disk.before("create *manifest.new");
        before_run.assert_lacks("*journal-0");
        before_run.assert_lacks("name of ./log/receipts/*");
        machine.open(key(0), LogOpening::Recover, false).await.unwrap();
        machine.disk.before("unlink *compacted.new").assert_lacks("name of */checkpoint");
        machine.disk.unflushed().assert_lacks("name of *compacted.new");
    });
}

#[test]
fn a_start_flushes_the_batches_that_only_a_segment_file_has() {
    Machine::run(3, async |machine| {
        let batch = || BatchBuilder::new(Codec::None, 1).record(1, None, Some(&[7; 5000]));
        machine.start().await;
        machine.append_batch(key(0), 0, batch());
        machine.sort().await;
        machine.crash(true);
        let (path, second) = (&machine.files(".seg")[0], batch().build_at(1, LeaderEpoch(0)));
        let first = &machine.content(path).await[..SEGMENT_HEADER_BYTES + second.len()];
        machine.overwrite(path, 0, &[first, &second[..]].concat()).await;
        machine.change(key(0), |log| log.push(BatchMeta::read(&second).unwrap(), second));
        machine.disk.forget_flushes("*.seg");
        machine.start_engines().await;
        machine.open(key(0), LogOpening::Recover, false).await.unwrap();
        assert_eq!(machine.look(key(0), |log| log.durable), 2);
        machine.disk.unflushed().assert_lacks("*.seg");
    });
}

#[test]
fn a_log_is_created_set_aside_and_deleted_durably() {
    for is_in_dir in [false, true] {
        Machine::run(4, async |machine| {
            machine.start_engines().await;
            machine.exec.sleep(MOMENT).await;
            let (storage, key) = (machine.storage(key(0)), key(0));
            let assert_durable = || machine.disk.unflushed().assert_lacks(&format!("name of ./log/{key}"));
            let opening = if is_in_dir { storage.catalog().create_dirs(&[key]).await } else { None };
            machine.model.logs.borrow_mut().entry(key).or_default();
            machine.open(key, opening.unwrap_or(LogOpening::Create), false).await.unwrap();
            assert_durable();
            machine.append_durably(key, 1_000).await;
            machine.close_log(key).await;
            storage.catalog().set_aside(key, "aside").await.unwrap();
            assert_durable();
            machine.disk.unflushed().assert_lacks("name of *.durable");
            machine.create(key).await;
            assert_durable();
            machine.close_log(key).await;
            storage.catalog().delete(key).await;
            assert_durable();
        });
    }
}

#[test]
fn a_checkpoint_follows_its_index_and_precedes_its_receipt() {
    Machine::run(5, async |machine| {
        machine.start().await;
        machine.disk.record_steps();
        machine.storage(key(0)).catalog().configure(key(0), LogConf { segment_bytes: 1 << 30, ..CONF });
        for _ in 0..30 {
            (0..10).for_each(|_| machine.append(key(0), 8_000));
            machine.wait_until_durable(key(0)).await;
        }
        assert!(machine.close().await && !machine.indexes(false).is_empty());
        for step in machine.disk.before_each("rename *checkpoint.new") {
            step.assert_lacks("* ./log/*/*.index");
        }
        machine.disk.before("create ./log/receipts/*").assert_lacks("name of */checkpoint");
        machine.disk.unflushed().assert_lacks("name of ./log/receipts/*");
    });
}

#[test]
fn a_checkpoint_gives_up_sorted_batches_only_when_their_segment_is_durable() {
    Machine::run(5, async |machine| {
        machine.start_without_sorting().await;
        machine.append_durably(key(0), 1_000).await;
        machine.disk.record_steps();
        machine.begin_sorting();
        machine.sort().await;
        assert_eq!(machine.files(".seg").len(), 1);
        machine.disk.before_each("create *checkpoint.new").last().unwrap().assert_lacks("*.seg");
    });
}

#[test]
fn many_logs_share_their_flushes_at_a_stop_and_at_a_start() {
    let test = async |machine: &Machine| {
        machine.start().await;
        for key in (3..23).map(key) {
            machine.create(key).await;
            machine.append_durably(key, 100).await;
        }
        machine.disk.record_steps();
        assert!(machine.close().await);
        assert!(machine.disk.before_each("fdatasync *.seg").is_empty());
        machine.disk.before("create *checkpoint.new").assert_lacks("*.seg");
        machine.disk.before("create ./log/receipts/*").assert_lacks("name of */checkpoint");
        machine.conf.borrow_mut().was_clean = false;
        machine.crash_unflushed("*.seg");
        machine.start_engines().await;
        machine.disk.unflushed().assert_lacks("*.seg");
    };
    let can_share = |seed: &u64| Machine::run(*seed, async |it| it.disk.flush_scope() == FlushScope::Device);
    Machine::run((0..).find(can_share).unwrap(), test);
}

/// The second checkpoint of a truncation says that its files are gone. A start completes an interrupted truncation.
#[test]
fn a_truncation_ends_only_when_its_batches_are_durably_gone() {
    let (mut completed, mut is_interrupted) = (0, true);
    for operations in 0.. {
        if !is_interrupted {
            break;
        }
        Machine::run(6, async |machine| {
            machine.start_with_segments().await;
            let to = machine.look(key(0), |log| log.batches[1].0.base_offset);
            machine.disk.inject_fault(operations, DiskFault::Hangs);
            machine.truncate(key(0), Truncation::To(to));
            or(machine.wait_for_hang(), machine.exec.sleep(MOMENT)).await;
            is_interrupted = machine.look(key(0), |log| log.truncation.is_some());
            if is_interrupted {
                machine.crash(false);
                machine.disk.record_steps();
                machine.start_engines().await;
                machine.open(key(0), LogOpening::Recover, false).await.unwrap();
            }
            if let Some(end) = machine.disk.before_each("create *checkpoint.new").last() {
                end.assert_lacks("*.seg");
                let kept = SEGMENT_HEADER_BYTES + machine.look(key(0), |log| log.batches[0].0.bytes);
                assert_eq!(machine.size_of(".seg").await, kept.next_multiple_of(BLOCK_BYTES) as u64);
                completed += 1;
            }
        });
    }
    assert!(completed > 5, "starts have completed the truncation");
}

#[test]
fn a_loss_is_recorded_durably_before_its_segment_is_replaced() {
    Machine::run(7, async |machine| {
        machine.start_with_segments().await;
        machine.model.is_alone.set(true);
        machine.overwrite(&machine.files(".seg")[0], 2 * BLOCK_BYTES as u64, &[1]).await;
        machine.exec.sleep(Duration::from_secs(65)).await;
        assert!(!machine.lost(key(0)).is_empty());
        machine.disk.before("rename ./log/*/*ed.new").assert_lacks("*.lost");
    });
}

#[test]
fn a_loss_in_the_journal_is_marked_durably_before_its_sign_is_cut_off() {
    Machine::run(8, async |machine| {
        machine.start_without_sorting().await;
        machine.append_to_all(3).await;
        machine.crash(false);
        machine.overwrite(&machine.files(".data")[0], 0, &[0; 10 * BLOCK_BYTES]).await;
        machine.disk.record_steps();
        machine.start_engines().await;
        assert!(machine.disk.has_file("lost-records"));
        machine.disk.before("create *manifest.new").assert_lacks("*lost-records");
    });
}

#[test]
fn compaction_removes_the_old_segments_only_after_the_new_one_has_its_name() {
    Machine::run(9, async |machine| {
        machine.start().await;
        for _ in 0..9 {
            let batch = BatchBuilder::new(Codec::None, 1).record(1, Some(b"key"), Some(&[7; 12_000]));
            machine.append_batch(key(0), 0, batch);
        }
        machine.sort().await;
        machine.disk.record_steps();
        let policy = CompactionPolicy {
            min_dirty_millionths: 0,
            min_lag_ms: 0,
            max_lag_ms: i64::MAX,
            delete_retention_ms: 0,
        };
        machine.storage(key(0)).catalog().configure(key(0), LogConf { compaction: Some(policy), ..CONF });
        machine.exec.sleep(Duration::from_secs(40)).await;
        assert!(!machine.disk.before_each("rename *compacted.new").is_empty());
        for step in ["unlink *.seg", "create *checkpoint.new"] {
            machine.disk.before(step).assert_lacks("name of *compacted.new");
        }
    });
}

#[test]
fn the_files_of_deleted_records_are_durably_gone() {
    for restarts in [false, true] {
        Machine::run(10, async |machine| {
            machine.start_without_sorting().await;
            machine.append_to_all(24).await;
            if restarts {
                machine.crash(false);
                machine.start_without_sorting().await;
            }
            machine.disk.record_steps();
            machine.begin_sorting();
            for key in keys() {
                machine.close_log(key).await;
                machine.storage(key).catalog().delete(key).await;
            }
            for _ in 0..14 {
                machine.exec.sleep(TIMEOUT).await;
                machine.disk.unflushed().assert_lacks("name of *.data");
            }
            assert!(!machine.disk.before_each("unlink *.data").is_empty());
        });
    }
}

#[test]
fn a_start_mends_the_last_segments_durably() {
    Machine::run(11, async |machine| {
        machine.start_with_segments().await;
        machine.crash(true);
        // An interrupted sorting has left two files without a header.
        let (last, end) = (machine.files(".seg").pop().unwrap(), machine.look(key(0), |log| log.end));
        for base in [end, end + 5] {
            machine.overwrite(&last.with_file_name(SegmentName::plain(base).file_name()), 0, &[0]).await;
        }
        machine.start_without_sorting().await;
        assert_eq!(machine.files(".seg").last(), Some(&last));
        machine.disk.before_each("unlink *.seg")[1].assert_lacks("name of *.seg");

        machine.append_durably(key(0), 100).await;
        machine.crash(true);
        machine.overwrite(&last, 0, &[1]).await;
        machine.start_engines().await;
        machine.open(key(0), LogOpening::Recover, false).await.unwrap();
        machine.disk.unflushed().assert_lacks("*.seg");
    });
}

#[test]
fn a_log_that_is_not_open_is_flushed_before_the_journal_relies_on_it() {
    Machine::run(12, async |machine| {
        machine.start_with_segments().await;
        machine.crash_unflushed("");
        machine.start_engines().await;
        machine.storage(key(0)).health().salvage(key(0), None, 0).await.unwrap();
        machine.disk.unflushed().assert_lacks("name of */checkpoint");
    });
}

#[test]
fn a_log_that_is_set_aside_gets_a_new_checkpoint_only_with_the_marker_of_its_loss() {
    Machine::run(13, async |machine| {
        machine.start_without_sorting().await;
        machine.append_to_all(9).await;
        machine.stop().await;
        machine.disk.remove(&machine.files(&format!("{}/checkpoint", key(0)))[0]).await.unwrap();
        machine.disk.record_steps();
        machine.start_engines().await;
        machine.storage(key(0)).catalog().set_aside(key(0), "damaged").await.unwrap();
        assert!(machine.disk.has_file("lost-records"));
        machine.disk.before("rename *.damaged/checkpoint.new").assert_lacks("*lost-records");
    });
}

#[test]
fn the_manifest_gives_up_an_earlier_run_only_when_the_receipts_are_durable() {
    Machine::run(14, async |machine| {
        machine.start_without_sorting().await;
        machine.append_to_all(3).await;
        machine.crash(false);
        machine.start_without_sorting().await;
        machine.disk.record_steps();
        machine.begin_sorting();
        machine.sort().await;
        machine.disk.before("* ./log/receipts/*");
        machine.disk.before("rename *manifest.new").assert_lacks("name of ./log/receipts/*");
    });
}

#[test]
fn a_receipt_is_lowered_durably_before_its_checkpoint() {
    Machine::run(14, async |machine| {
        machine.start().await;
        machine.truncate(key(0), Truncation::Restart(100));
        machine.exec.sleep(TIMEOUT).await;
        machine.disk.record_steps();
        machine.storage(key(0)).writer().start_at(key(0), 50, machine.wall_ms());
        machine.change(key(0), |log| log.restart_at(50));
        machine.append_durably(key(0), 100).await;
        machine.sort().await;
        machine.disk.before("rename *checkpoint.new").assert_lacks("name of ./log/receipts/*");
        machine.cut_power_and_recover().await;
    });
}

#[test]
fn the_deadline_for_erasing_is_durable_before_a_log_is_gone() {
    Machine::run(15, async |machine| {
        machine.start_without_sorting().await;
        machine.append_to_all(3).await;
        machine.disk.open(&machine.files("journal-0")[0]).await.unwrap().sync().await.unwrap();
        machine.disk.record_steps();
        machine.close_log(key(0)).await;
        machine.storage(key(0)).catalog().delete(key(0)).await;
        machine.disk.before("write *journal-0");
        machine.disk.before(&format!("rename ./log/{}", key(0))).assert_lacks("*journal-0");
    });
}

#[test]
fn a_start_erases_what_follows_the_last_entry() {
    Machine::run(16, async |machine| {
        machine.start_without_sorting().await;
        machine.append_durably(key(0), 100).await;
        machine.crash(true);
        machine.overwrite(&machine.files(".data")[0], 4 * BLOCK_BYTES as u64, &[SECRET; SECTOR_BYTES]).await;
        machine.start_engines().await;
        assert_eq!(machine.disk.files_with(&[SECRET; SECTOR_BYTES]).len(), 0);
    });
}

#[test]
fn files_that_are_used_again_durably_lose_their_old_records() {
    for batches in [30, 33, 36] {
        Machine::run(17, async |machine| {
            machine.conf.borrow_mut().erase_within = Duration::from_secs(20);
            machine.start().await;
            machine.exec.saturate();
            for _ in 0..batches {
                let batch = BatchBuilder::new(Codec::None, 1).record(1, None, Some(&[SECRET; 30_000]));
                machine.append_batch(key(0), 0, batch);
                machine.wait_until_durable(key(0)).await;
                machine.delete_records(key(0), machine.look(key(0), |log| log.end));
                machine.exec.sleep(MOMENT).await;
            }
            // Only whole segments are deleted, and this batch begins a new segment. It keeps its file in use.
            let end = machine.look(key(0), |log| log.end);
            machine.append_durably(key(0), 100_000).await;
            machine.delete_records(key(0), end);
            assert!(machine.disk.created_journal_files() < 8, "files are used again");
            machine.exec.sleep(Duration::from_secs(90)).await;
            let files = machine.disk.files_with(&[SECRET; SECTOR_BYTES]);
            assert!(files.is_empty(), "{batches} batches: {files:?}, {:?}", machine.disk.unflushed());
        });
    }
}
