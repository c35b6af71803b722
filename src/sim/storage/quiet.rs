//! Logs that don't change cost no periodic work, and still get all that is due.

use super::machine::{CONF, MOMENT, Machine, TIMEOUT, key};
use ringlog_log::compact::CompactionPolicy;
use ringlog_storage::LogConf;
use ringlog_wire::batch::{BatchBuilder, Codec};
use std::time::Duration;

impl Machine {
    /// Starts an engine that checks retention and compaction in every second.
    async fn start_with_checks(&self, sorts_for_reads: bool) {
        {
            let mut conf = self.conf.borrow_mut();
            (conf.retention_check_interval, conf.cleaner_backoff) = (5 * MOMENT, 5 * MOMENT);
            (conf.sorts_for_reads, conf.scrub_bytes_per_second) = (sorts_for_reads, 0);
            (conf.journal_bytes, conf.tail_cache_bytes) = (16 << 20, 4 << 20);
        }
        self.start().await;
    }

    async fn wait_until_quiet(&self) {
        self.exec.sleep(2 * TIMEOUT).await;
        assert_eq!(self.storage(key(0)).reader().active_logs(), []);
    }
}

#[test]
fn periodic_work_beside_a_busy_log_does_not_grow_with_the_quiet_logs() {
    let [few, many] = [400, 1200].map(|logs| {
        Machine::run(1, async |machine| {
            machine.start_with_checks(true).await;
            let storage = machine.storage(key(0));
            for key in (3..logs).map(key) {
                machine.create(key).await;
                storage.catalog().configure(key, LogConf { retention_ms: Some(i64::MAX / 2), ..CONF });
            }
            (3..logs).filter(|index| index % 4 > 0).for_each(|index| machine.append(key(index), 100));
            machine.wait_until_quiet().await;
            let before = storage.log_visits();
            for _ in 0..50 {
                machine.append_durably(key(0), 100).await;
                machine.exec.sleep(MOMENT).await;
            }
            assert!(machine.metrics().journal_unsorted_bytes.get() > logs as u64 * 100);
            storage.log_visits() - before
        })
    });
    assert!(many < few + 400, "{many} visits against {few}");
}

#[test]
fn new_settings_for_one_log_visit_no_other() {
    Machine::run(1, async |machine| {
        machine.start().await;
        for key in (3..400).map(key) {
            machine.create(key).await;
        }
        machine.append_durably(key(0), 100).await;
        let storage = machine.storage(key(0));
        let before = storage.log_visits();
        for ms in (0..100).rev() {
            storage.catalog().configure(key(0), LogConf { retention_ms: Some(ms), ..CONF });
            machine.exec.sleep(Duration::from_micros(20)).await;
        }
        assert!(storage.log_visits() - before < 400 * 20, "only periodic work visits all logs");
        assert_eq!(machine.look(key(0), |log| log.start), machine.look(key(0), |log| log.end));
    });
}

#[test]
fn compaction_keeps_up_with_its_producer_although_no_time_is_spare() {
    const SEGMENT_BYTES: u64 = 2 << 20;
    Machine::run(7, async |machine| {
        {
            let mut conf = machine.conf.borrow_mut();
            (conf.journal_bytes, conf.cleaner_backoff) = (64 << 20, Duration::from_millis(5));
        }
        machine.start().await;
        machine.exec.saturate();
        machine.exec.sleep(TIMEOUT).await;
        let policy = CompactionPolicy {
            min_dirty_millionths: 500_000,
            min_lag_ms: 0,
            max_lag_ms: i64::MAX,
            delete_retention_ms: 0,
        };
        let storage = machine.storage(key(0));
        storage
            .catalog()
            .configure(key(0), LogConf { segment_bytes: SEGMENT_BYTES, compaction: Some(policy), ..CONF });
        for _ in 0..300 {
            let batch = BatchBuilder::new(Codec::None, 1).record(1, Some(b"key"), Some(&vec![0; 100_000]));
            machine.append_batch(key(0), 0, batch);
            machine.exec.sleep(Duration::from_millis(4)).await;
            let bytes = storage.reader().size_bytes(key(0));
            assert!(bytes < 3 * SEGMENT_BYTES, "{bytes} bytes");
        }
    });
}

#[test]
fn the_batches_of_a_quiet_log_outlast_its_neighbours_and_a_power_cut() {
    Machine::run(2, async |machine| {
        machine.conf.borrow_mut().sorts_for_reads = false;
        machine.start().await;
        machine.append_durably(key(0), 500).await;
        machine.wait_until_quiet().await;
        for _ in 0..20 {
            let start = machine.look(key(1), |log| log.end);
            machine.append_durably(key(1), 50_000).await;
            machine.delete_records(key(1), start);
            machine.exec.sleep(MOMENT).await;
        }
        machine.cut_power_and_recover().await;
    });
}

#[test]
fn retention_and_compaction_reach_quiet_logs_when_their_time_comes() {
    Machine::run(3, async |machine| {
        machine.start_with_checks(false).await;
        let storage = machine.storage(key(0));
        let policy = CompactionPolicy {
            min_dirty_millionths: 500_000,
            min_lag_ms: 20_000,
            max_lag_ms: i64::MAX,
            delete_retention_ms: 0,
        };
        storage.catalog().configure(key(0), LogConf { retention_ms: Some(20_000), ..CONF });
        storage.catalog().configure(key(1), LogConf { compaction: Some(policy), segment_bytes: 1, ..CONF });
        let now_ms = machine.wall_ms();
        for key in [0, 1, 1].map(key) {
            machine.append_batch(
                key,
                0,
                BatchBuilder::new(Codec::None, now_ms).record(now_ms, Some(b"k"), Some(b"v")),
            );
        }
        let done = || (machine.look(key(0), |log| log.start), storage.reader().marks(key(1)).first_dirty);
        machine.wait_until_quiet().await;
        assert_eq!(done(), (0, 0));
        machine.exec.sleep(Duration::from_secs(14)).await;
        assert_eq!(done(), (1, 1));
    });
}

#[test]
fn the_active_segment_of_a_quiet_log_is_compacted_after_the_longest_lag() {
    Machine::run(3, async |machine| {
        machine.start_with_checks(false).await;
        let (storage, now_ms) = (machine.storage(key(0)), machine.wall_ms());
        let policy = CompactionPolicy {
            min_dirty_millionths: 1_000_000,
            min_lag_ms: 0,
            max_lag_ms: 20_000,
            delete_retention_ms: 0,
        };
        storage.catalog().configure(key(0), LogConf { compaction: Some(policy), ..CONF });
        for _ in 0..2 {
            let batch = BatchBuilder::new(Codec::None, now_ms).record(now_ms, Some(b"k"), Some(b"v"));
            machine.append_batch(key(0), 0, batch);
        }
        machine.wait_until_quiet().await;
        assert_eq!(storage.reader().marks(key(0)).first_dirty, 0);
        machine.exec.sleep(Duration::from_secs(14)).await;
        assert_eq!(storage.reader().marks(key(0)).first_dirty, 2);
    });
}

#[test]
fn a_read_from_the_disk_keeps_a_log_active_until_its_files_are_closed() {
    Machine::run(4, async |machine| {
        machine.start().await;
        machine.append_to_all(24).await;
        machine.exec.sleep(20 * TIMEOUT).await;
        machine.wait_until_quiet().await;
        machine.check_batches(key(0)).await;
        machine.exec.sleep(5 * TIMEOUT).await;
        assert_eq!(machine.storage(key(0)).reader().active_logs(), [key(0)]);
        machine.wait_until_quiet().await;
    });
}

/// Gives many logs small batches in turn, which stay in the journal. Returns when the scrubber's first pass begins.
async fn start_with_scattered_logs(machine: &Machine, logs: i32, batches: usize) {
    {
        let mut conf = machine.conf.borrow_mut();
        (conf.sorts_for_reads, conf.journal_bytes) = (false, 16 << 20);
    }
    machine.start_without_sorting().await;
    for key in (3..logs).map(key) {
        machine.create(key).await;
    }
    for _ in 0..batches {
        (0..logs).for_each(|index| machine.append(key(index), 500));
        machine.exec.sleep(MOMENT).await;
    }
    machine.begin_sorting();
    machine.exec.sleep(TIMEOUT).await;
}

#[test]
fn the_scrubber_pays_for_each_read_of_a_scattered_log() {
    Machine::run(5, async |machine| {
        machine.conf.borrow_mut().scrub_bytes_per_second = 320 << 10;
        start_with_scattered_logs(machine, 60, 20).await;
        machine.disk.take_journal_reads();
        machine.exec.sleep(Duration::from_secs(20)).await;
        // The rate allows ten reads a second, and the last log is paid for afterwards.
        let reads = machine.disk.take_journal_reads();
        assert!((20..=220).contains(&reads), "{reads} reads");
    });
}

#[test]
fn the_pause_of_the_scrubber_grows_with_the_number_of_logs() {
    Machine::run(6, async |machine| {
        start_with_scattered_logs(machine, 400, 1).await;
        let metrics = machine.metrics();
        while metrics.scrub_last_timestamp_seconds.get() == 0 {
            machine.exec.sleep(MOMENT).await;
        }
        let (ended, bytes) = (machine.exec.now(), metrics.scrubbed_bytes_total.get());
        while metrics.scrubbed_bytes_total.get() == bytes {
            machine.exec.sleep(MOMENT).await;
        }
        let pause = machine.exec.now() - ended;
        assert!((99..=101).contains(&pause.as_secs()), "{pause:?}");
    });
}

#[test]
fn the_size_of_a_topic_counts_active_and_quiet_logs() {
    Machine::run(1, async |machine| {
        machine.start_with_checks(false).await;
        let storage = machine.storage(key(0));
        let check = || {
            let sum: u64 = (0..2)
                .map(key)
                .filter(|it| storage.catalog().is_open(*it))
                .map(|it| storage.reader().size_bytes(it))
                .sum();
            let visits = storage.log_visits();
            assert_eq!((storage.topic_bytes(key(0).topic), storage.log_visits()), (sum, visits));
            assert!(sum > 0);
        };
        for index in [0, 1, 0] {
            machine.append_durably(key(index), 500).await;
            check();
            machine.wait_until_quiet().await;
            check();
        }
    });
}
