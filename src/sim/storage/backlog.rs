//! The life of the journal's files, and starts and stops with batches that aren't sorted.

use super::machine::{CONF, MOMENT, Machine, TIMEOUT, key, keys, split};
use crate::disk::DiskFault;
use futures_lite::future::or;
use ringlog_base::ids::owner_shard;
use ringlog_base::limits::SECTOR_BYTES;
use ringlog_seeds::Seeds;
use ringlog_storage::ReadRange;
use ringlog_storage::{LogConf, LogOpening, StorageConf, Truncation};
use ringlog_wire::batch::{BatchBuilder, Codec};
use std::time::Duration;

/// One seed cuts the power at every seventh step, and seven seeds cover all steps.
const STRIDE: u64 = 7;

impl Machine {
    /// Durably appends batches of about 10 kB to all logs in turn.
    pub(super) async fn append_to_all(&self, batches: usize) {
        for key in keys().into_iter().cycle().take(batches) {
            self.append_durably(key, 10_000).await;
        }
        self.exec.sleep(MOMENT).await;
    }

    /// Leaves unsorted batches in three files of the journal.
    async fn crash_with_backlog(&self) {
        self.start_without_sorting().await;
        self.append_to_all(24).await;
        assert!(self.files(".data").len() >= 3 && self.files(".seg").is_empty());
        self.crash(false);
    }

    /// Returns the bytes that a start reads until all logs are open.
    async fn bytes_read_by_start(&self) -> u64 {
        let before = self.disk.read_bytes();
        self.start_engines().await;
        for key in keys() {
            self.open(key, LogOpening::Recover, false).await.unwrap();
        }
        self.disk.read_bytes() - before
    }
}

/// Runs `test` with a disk that hangs after more and more operations, until `test` comes to its end. The power fails
/// each time, and the next start must find everything.
pub(super) fn cut_power_at_each_step(prepare: impl AsyncFn(&Machine), test: impl AsyncFn(&Machine)) {
    Seeds::new(1, STRIDE).run(|seed| cut_power_at_some_steps(seed, &prepare, &test));
}

fn cut_power_at_some_steps(seed: u64, prepare: impl AsyncFn(&Machine), test: impl AsyncFn(&Machine)) {
    for operations in (seed % STRIDE..).step_by(STRIDE as usize) {
        println!("the power fails after {operations} operations");
        let is_complete = Machine::run(seed / STRIDE * 1000 + operations, async |machine| {
            prepare(machine).await;
            machine.disk.inject_fault(operations, DiskFault::Hangs);
            let complete = async {
                test(machine).await;
                true
            };
            let hang = async {
                machine.wait_for_hang().await;
                false
            };
            let is_complete = or(complete, hang).await;
            machine.cut_power_and_recover().await;
            is_complete
        });
        if is_complete {
            return assert!(operations > 10, "the test has too few steps");
        }
    }
}

#[test]
fn a_backlog_is_sorted_and_its_journal_removed_although_the_power_fails() {
    cut_power_at_each_step(Machine::crash_with_backlog, async |machine| {
        machine.start().await;
        machine.stop().await;
        assert!(machine.files(".data").is_empty());
    });
}

#[test]
fn another_number_of_shards_needs_no_copy_and_no_space() {
    for (before, after) in [(1, 3), (3, 1), (2, 3)] {
        Machine::run(1, async |machine| {
            machine.conf.borrow_mut().shards = before;
            machine.start_without_sorting().await;
            machine.append_to_all(24).await;
            machine.crash(false);
            machine.conf.borrow_mut().shards = after;
            machine.disk.leave_free(Some(0));
            machine.start_without_sorting().await;
            assert!(machine.files(".seg").is_empty());
            machine.disk.leave_free(None);
            machine.exec.sleep(TIMEOUT).await;
            machine.append_to_all(3).await;
            machine.crash(true);
            machine.start().await;
            machine.exec.sleep(TIMEOUT).await;
            machine.stop().await;
            assert!(machine.files(".data").is_empty(), "the last shard that needs a file removes it");
        });
    }
}

#[test]
fn a_start_with_another_number_of_shards_survives_a_power_cut() {
    cut_power_at_each_step(Machine::crash_with_backlog, async |machine| {
        machine.conf.borrow_mut().shards = 2;
        machine.start().await;
        machine.append_to_all(3).await;
        machine.exec.sleep(TIMEOUT).await;
    });
}

#[test]
fn a_batch_that_lacks_its_last_entry_is_no_damage_once_it_is_sorted() {
    for operations in 0..8 {
        Machine::run(operations, async |machine| {
            machine.conf.borrow_mut().journal_bytes = 64 << 10;
            machine.start().await;
            machine.disk.inject_fault(operations, DiskFault::Hangs);
            // The second entry gets less than the batch's last sector.
            machine.append_batch(
                key(0),
                0,
                BatchBuilder::new(Codec::None, 1).record(1, None, Some(&[7; 16_200])),
            );
            machine.exec.sleep(MOMENT).await;
            machine.crash(true);
            machine.start().await;
            machine.sort().await;
            machine.cut_power_and_recover().await;
        });
    }
}

#[test]
fn a_start_with_a_backlog_copies_nothing_and_needs_no_space() {
    Machine::run(1, async |machine| {
        machine.crash_with_backlog().await;
        machine.disk.leave_free(Some(0));
        machine.start().await;
        machine.exec.sleep(TIMEOUT).await;
        for key in keys() {
            machine.check_batches(key).await;
        }
        machine.crash(true);
        machine.disk.leave_free(None);
        machine.start().await;
        machine.append_to_all(3).await;
    });
}

#[test]
fn a_clean_stop_keeps_a_backlog_that_it_has_no_time_to_sort() {
    Machine::run(2, async |machine| {
        machine.start_without_sorting().await;
        machine.append_to_all(24).await;
        machine.stop().await;
        assert!(machine.files(".seg").is_empty());
        machine.start().await;
        machine.append_to_all(3).await;
        machine.crash(true);
        // The marker of the clean stop is outdated, and the head of the journal says so.
        machine.conf.borrow_mut().was_clean = true;
        machine.start_engines().await;
        assert!(
            format!("{:?}", machine.storage(key(0)).replay_journals().await).contains("was_clean: false")
        );
        machine.open_logs().await;
    });
}

#[test]
fn a_restart_reads_no_more_of_a_large_journal_than_of_a_small_one() {
    let [small, large] = [300, 3_000].map(|batches| {
        Machine::run(3, async |machine| {
            machine.start_without_sorting().await;
            for key in keys() {
                machine.storage(key).catalog().configure(key, LogConf { segment_bytes: 1 << 30, ..CONF });
            }
            for key in keys().into_iter().cycle().take(batches) {
                machine.storage(key).backpressure().wait().await;
                machine.append_durably(key, 3_000).await;
            }
            machine.crash(false);
            let read = machine.bytes_read_by_start().await;
            machine.check_batches(key(0)).await;
            read
        })
    });
    // The end of the last file differs, and so does the moment of the last checkpoints.
    assert!(large < small + (128 << 10), "{large} bytes against {small}");
}

/// Appends to a topic that expires at once and to a topic that stays, while the shard has no time to spare.
#[test]
fn records_of_different_lifetimes_get_different_files_and_are_written_once() {
    Machine::run(6, async |machine| {
        machine.start().await;
        machine.exec.saturate();
        machine
            .storage(key(2))
            .catalog()
            .configure(key(2), LogConf { retention_bytes: Some(100_000), ..CONF });
        let mut sorted_at_first = 0;
        for round in 0..200 {
            machine.append(key(0), 20_000);
            machine.append_durably(key(2), 20_000).await;
            machine.storage(key(2)).writer().request_retention(key(2));
            machine.exec.sleep(MOMENT / 2).await;
            if round == 50 {
                sorted_at_first = machine.metrics().journal_sorted_bytes_total.get();
            }
        }
        assert_eq!(machine.metrics().journal_sorted_bytes_total.get(), sorted_at_first);
        let bytes = machine.size_of(".data").await;
        assert!(bytes < 200 * 20_000 * 3 / 2, "{bytes} bytes");
        machine.cut_power_and_recover().await;
    });
}

#[test]
fn retention_frees_a_full_disk_although_each_log_has_one_segment() {
    Machine::run(6, async |machine| {
        machine.conf.borrow_mut().journal_bytes = 4 << 20;
        machine.start().await;
        let (storage, conf) = (machine.storage(key(0)), LogConf { segment_bytes: 1 << 30, ..CONF });
        storage.catalog().configure(key(0), conf.clone());
        machine.disk.leave_free(Some(12 << 20));
        for _ in (0..100).take_while(|_| storage.health().blocked_logs().is_empty()) {
            machine.append(key(0), 500_000);
            machine.exec.sleep(MOMENT).await;
        }
        storage.catalog().configure(key(0), LogConf { retention_ms: Some(1_000), ..conf });
        machine.exec.sleep(2 * TIMEOUT).await;
        assert_eq!(machine.take_trouble(), ["stalled", "resumed"]);
        machine.append_durably(key(0), 500_000).await;
        machine.cut_power_and_recover().await;
    });
}

#[test]
fn files_are_used_again_and_their_old_entries_stay_void() {
    Machine::run(4, async |machine| {
        machine.start().await;
        for key in keys() {
            machine.storage(key).catalog().configure(key, LogConf { retention_bytes: Some(0), ..CONF });
        }
        let append = async |batches| {
            for _ in 0..batches {
                machine.append_to_all(4).await;
                keys().into_iter().for_each(|key| machine.storage(key).writer().request_retention(key));
            }
        };
        append(60).await;
        let created = machine.disk.created_journal_files();
        append(20).await;
        assert_eq!(machine.disk.created_journal_files(), created);
        assert!(machine.files(".data").len() <= 6);
        machine.cut_power_and_recover().await;
    });
}

#[test]
fn records_that_expire_first_are_never_sorted() {
    Machine::run(5, async |machine| {
        machine.start().await;
        machine.exec.saturate();
        let storage = machine.storage(key(0));
        storage.catalog().configure(key(0), LogConf { retention_bytes: Some(50_000), ..CONF });
        for _ in 0..40 {
            machine.append_durably(key(0), 30_000).await;
            storage.writer().request_retention(key(0));
            machine.exec.sleep(MOMENT).await;
        }
        assert_eq!(machine.metrics().journal_sorted_bytes_total.get(), 0);
        machine.cut_power_and_recover().await;
    });
}

#[test]
fn the_journal_keeps_expired_records_until_the_checkpoint_has_the_new_start() {
    Machine::run(7, async |machine| {
        machine.start_without_sorting().await;
        for _ in 0..8 {
            machine.append_durably(key(0), 30_000).await;
        }
        // A checkpoint covers all batches, so only their extents keep the files.
        let second = machine.look(key(0), |log| log.batches[1].0.base_offset);
        machine.delete_records(key(0), second);
        machine.storage(key(0)).writer().wait_for_durable_start(key(0), second, TIMEOUT).await;
        machine.exec.sleep(MOMENT).await;
        let files = machine.files(".data");
        // There is no space for the checkpoint.
        machine.disk.inject_fault(0, DiskFault::Full(u64::MAX));
        machine.delete_records(key(0), machine.look(key(0), |log| log.boundary(log.end - 1)));
        machine.exec.sleep(TIMEOUT).await;
        assert_eq!(machine.files(".data"), files);
        machine.cut_power_and_recover().await;
    });
}

#[test]
fn a_consumer_of_all_logs_reads_the_journal_about_once_although_the_cache_is_small() {
    Machine::run(9, async |machine| {
        machine.conf.replace_with(|conf| StorageConf {
            journal_bytes: 8 << 20,
            tail_cache_bytes: 1 << 20,
            ..conf.clone()
        });
        machine.start_without_sorting().await;
        for key in keys().repeat(300) {
            machine.append(key, 4_000);
        }
        machine.wait_until_durable(key(2)).await;
        machine.crash(true);
        machine.start_engines().await;
        for key in keys() {
            machine.open(key, LogOpening::Recover, false).await.unwrap();
        }
        let (before, mut positions, mut bytes) = (machine.disk.read_bytes(), keys().map(|key| (key, 0)), 0);
        while positions.iter().any(|(key, from)| *from < machine.look(*key, |log| log.end)) {
            for (key, from) in &mut positions {
                let end = machine.look(*key, |log| log.end);
                let plan = machine.storage(*key).reader().plan_read(
                    *key,
                    ReadRange { from: *from, upto: end, max_bytes: 1 << 20, first_whole: true },
                );
                for (meta, _) in split(plan.run().await.unwrap().concat().into()) {
                    (*from, bytes) = (meta.last_offset() + 1, bytes + meta.bytes as u64);
                }
            }
        }
        let read = machine.disk.read_bytes() - before;
        assert!(bytes > 3_600_000 && read < 2 * bytes, "{read} bytes were read for {bytes}");
    });
}

#[test]
fn a_busy_shard_sorts_only_files_of_which_little_is_needed() {
    for is_sparse in [false, true] {
        Machine::run(8, async |machine| {
            machine.conf.borrow_mut().journal_bytes = 1 << 20;
            machine.start_without_sorting().await;
            for _ in 0..16 {
                machine.append(key(1), 100);
                machine.append_durably(key(0), 100_000).await;
            }
            if is_sparse {
                machine.close_log(key(0)).await;
                machine.storage(key(0)).catalog().delete(key(0)).await;
            }
            machine.exec.saturate();
            machine.exec.sleep(TIMEOUT).await;
            let oldest = machine.files(".data").remove(0);
            machine.begin_sorting();
            machine.exec.sleep(2 * TIMEOUT).await;
            assert_eq!(machine.files(".seg").len(), usize::from(is_sparse));
            assert_eq!(machine.files(".data").contains(&oldest), !is_sparse);
            machine.cut_power_and_recover().await;
        });
    }
}

#[test]
fn a_full_disk_gets_back_the_space_of_records_that_were_only_in_the_journal() {
    const JOURNAL_BYTES: u64 = 8 << 20;
    Machine::run(6, async |machine| {
        machine.conf.borrow_mut().journal_bytes = JOURNAL_BYTES;
        machine.start_without_sorting().await;
        // Each file has a few bytes that stay, among many that are deleted.
        for _ in 0..6 {
            machine.append(key(1), 100);
            machine.append_durably(key(0), 900_000).await;
        }
        machine.exec.sleep(MOMENT).await;
        machine.disk.leave_free(Some(0));
        machine.begin_sorting();
        machine.exec.sleep(TIMEOUT).await;
        machine.close_log(key(0)).await;
        machine.storage(key(0)).catalog().delete(key(0)).await;
        machine.exec.sleep(TIMEOUT).await;
        assert!(!machine.storage(key(1)).health().lacks_room());
        machine.append_durably(key(1), 100).await;
        machine.cut_power_and_recover().await;
    });
}

#[test]
fn a_full_disk_gets_back_the_space_of_a_log_that_has_a_tenth_of_each_file() {
    Machine::run(6, async |machine| {
        machine.conf.borrow_mut().journal_bytes = 2 << 20;
        machine.start().await;
        machine.exec.saturate();
        let storage = machine.storage(key(0));
        storage.catalog().configure(key(1), LogConf { segment_bytes: 1 << 30, ..CONF });
        machine.disk.leave_free(Some(16 << 20));
        while machine.is_durable(key(1)) {
            machine.append(key(0), 10_000);
            machine.append(key(1), 90_000);
            machine.exec.sleep(MOMENT).await;
        }
        machine.exec.sleep(TIMEOUT).await;
        assert!(!machine.is_durable(key(1)), "the disk is full");
        machine.close_log(key(0)).await;
        storage.catalog().delete(key(0)).await;
        machine.exec.sleep(2 * TIMEOUT).await;
        assert!(machine.is_durable(key(1)), "{:?}", machine.take_trouble());
        machine.cut_power_and_recover().await;
    });
}

/// The free space is less than one file, and one shard owns nothing that is deleted.
#[test]
fn a_full_disk_gets_back_a_tenth_of_each_file_that_shards_share() {
    assert_ne!(owner_shard(key(0), 2), owner_shard(key(1), 2));
    for sizes in [[45_000, 45_000], [88_000, 2_000], [2_000, 88_000]] {
        Machine::run(6, async |machine| {
            machine.conf.borrow_mut().journal_bytes = 8 << 20;
            machine.start_without_sorting().await;
            for key in keys() {
                machine.storage(key).catalog().configure(key, LogConf { segment_bytes: 1 << 30, ..CONF });
            }
            for _ in 0..160 {
                machine.append(key(0), sizes[0]);
                machine.append(key(1), sizes[1]);
                machine.append_durably(key(2), 10_000).await;
            }
            machine.crash(false);
            machine.conf.borrow_mut().shards = 2;
            machine.start_without_sorting().await;
            machine.exec.saturate();
            machine.exec.sleep(TIMEOUT).await;
            machine.begin_sorting();
            machine.exec.sleep(TIMEOUT).await;
            let shared = machine.files(".data")[..6].to_vec();
            machine.disk.leave_free(Some(3 << 19));
            machine.close_log(key(2)).await;
            machine.storage(key(2)).catalog().delete(key(2)).await;
            machine.exec.sleep(12 * TIMEOUT).await;
            let left = machine.files(".data");
            assert!(shared.iter().filter(|it| left.contains(it)).count() <= 2, "{sizes:?}: {left:?}");
            machine.disk.leave_free(None);
            machine.cut_power_and_recover().await;
        });
    }
}

#[test]
fn deleted_records_leave_the_disk_within_a_minute() {
    const SECRET: u8 = b'S';
    for way in 0..6 {
        Machine::run(way, async |machine| {
            machine.conf.borrow_mut().scrub_bytes_per_second = 0;
            machine.start().await;
            machine.append(key(1), 100);
            machine.append_batch(
                key(0),
                0,
                BatchBuilder::new(Codec::None, 1).record(1, None, Some(&[SECRET; 2048])),
            );
            machine.wait_until_durable(key(0)).await;
            assert_eq!(machine.disk.files_with(&[SECRET; SECTOR_BYTES]).len(), 1);
            match way % 3 {
                0 => {
                    // Only whole segments are deleted, and this batch begins a new segment.
                    machine.append_durably(key(0), CONF.segment_bytes).await;
                    machine.delete_records(key(0), 1);
                }
                1 => machine.truncate(key(0), Truncation::To(0)),
                _ => {
                    machine.close_log(key(0)).await;
                    machine.storage(key(0)).catalog().delete(key(0)).await;
                }
            }
            if way >= 3 {
                machine.exec.sleep(MOMENT).await;
                machine.crash(true);
                machine.start().await;
            }
            machine.exec.sleep(Duration::from_secs(65)).await;
            machine.crash(true);
            let files = machine.disk.files_with(&[SECRET; SECTOR_BYTES]);
            assert!(files.is_empty(), "way {way}: {files:?}");
        });
    }
}

/// That happens if a full disk keeps the log from being set aside.
#[test]
fn a_log_that_is_opened_again_keeps_its_batches_and_not_those_that_were_dropped() {
    Machine::run(8, async |machine| {
        machine.start_without_sorting().await;
        machine.append_to_all(9).await;
        // The new start needs a checkpoint, which refers to the files of this run.
        let start = machine.look(key(0), |log| log.batches[1].0.base_offset);
        machine.delete_records(key(0), start);
        machine.storage(key(0)).writer().wait_for_durable_start(key(0), start, TIMEOUT).await;
        assert!(machine.disk.has_file(&format!("{}/checkpoint", key(0))) && machine.files(".seg").is_empty());
        machine.append(key(0), 2_000);
        machine.storage(key(0)).catalog().close_logs(&[key(0)]).wait().await;
        machine.exec.sleep(MOMENT).await;
        machine.open(key(0), LogOpening::Recover, false).await.unwrap();
        machine.append_durably(key(0), 2_000).await;
        machine.assert_undamaged();
        machine.cut_power_and_recover().await;
    });
}

/// Such reads happen when compaction has removed the last batches of the previous segment.
#[test]
fn a_read_from_below_the_base_of_a_segment_gets_its_first_batch() {
    Machine::run(1, async |machine| {
        machine.start_without_sorting().await;
        machine.truncate(key(0), Truncation::Restart(10));
        machine.storage(key(0)).writer().wait_for_truncation(key(0)).await;
        for _ in 0..3 {
            machine.append_durably(key(0), 10_000).await;
        }
        machine.cut_power_and_recover().await;
        let (reader, upto) = (machine.storage(key(0)).reader(), machine.look(key(0), |log| log.end));
        for max_bytes in [1, 5000, 15_000, 1 << 20] {
            let plan = reader.plan_read(key(0), ReadRange { from: 7, upto, max_bytes, first_whole: true });
            let batches = split(plan.run().await.unwrap().concat().into());
            assert_eq!(batches.first().map(|it| it.0.base_offset), Some(10), "{max_bytes} bytes");
        }
    });
}
