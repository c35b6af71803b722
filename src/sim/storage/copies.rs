//! Copies for readers, beside appends that never pause.

use super::backlog::cut_power_at_each_step;
use super::machine::{CONF, Machine, key, keys};
use ringlog_log::compact::CompactionPolicy;
use ringlog_storage::{LogConf, StorageConf};
use std::time::Duration;

const ONE_SEGMENT: LogConf = LogConf { segment_bytes: 1 << 30, ..CONF };

impl Machine {
    /// The journal's files have 256 KiB, so that `stream` is more than light traffic.
    async fn start_for_copies(&self, sorts_for_reads: bool) {
        self.conf.replace_with(|conf| StorageConf {
            journal_bytes: 1 << 20,
            tail_cache_bytes: 2 << 20,
            scrub_bytes_per_second: 0,
            sorts_for_reads,
            ..conf.clone()
        });
        self.start().await;
        keys().into_iter().for_each(|key| self.storage(key).catalog().configure(key, ONE_SEGMENT));
    }

    /// Appends 1 MB/s to all logs in turn, in batches of 1 kB and entries of 60 batches.
    async fn stream(&self, entries: usize) {
        for _ in 0..entries {
            keys().repeat(20).into_iter().for_each(|key| self.append(key, 1_000));
            self.exec.sleep(Duration::from_millis(60)).await;
        }
    }

    fn sorted_bytes(&self) -> u64 {
        self.metrics().journal_sorted_bytes_total.get()
    }
}

#[test]
fn small_batches_are_copied_from_the_cache_unless_the_setting_is_off() {
    for is_on in [true, false] {
        Machine::run(1, async |machine| {
            machine.start_for_copies(is_on).await;
            let before = machine.disk.read_bytes();
            machine.stream(100).await;
            let (sorted, read) = (machine.sorted_bytes(), machine.disk.read_bytes() - before);
            assert!(if is_on { sorted > 5_500_000 } else { sorted == 0 }, "{sorted} bytes were copied");
            assert!(read <= sorted / 8, "{read} bytes were read");
            machine.cut_power_and_recover().await;
        });
    }
}

#[test]
fn a_small_log_among_large_batches_is_copied_if_it_is_compacted_or_was_read() {
    Machine::run(2, async |machine| {
        machine.conf.replace_with(|conf| StorageConf {
            journal_bytes: u64::MAX,
            tail_cache_bytes: 2 << 20,
            ..conf.clone()
        });
        machine.start().await;
        let policy = CompactionPolicy {
            min_dirty_millionths: 0,
            min_lag_ms: 0,
            max_lag_ms: i64::MAX,
            delete_retention_ms: 0,
        };
        machine
            .storage(key(2))
            .catalog()
            .configure(key(2), LogConf { compaction: Some(policy), ..ONE_SEGMENT });
        for key in [key(0), key(1)] {
            machine
                .storage(key)
                .catalog()
                .configure(key, LogConf { retention_ms: Some(3_600_000), ..ONE_SEGMENT });
        }
        let append = async |times| {
            for _ in 0..times {
                [(0, 50_000), (1, 100), (2, 100)]
                    .into_iter()
                    .for_each(|(index, bytes)| machine.append(key(index), bytes));
                machine.exec.sleep(Duration::from_millis(40)).await;
            }
        };
        append(200).await;
        assert_eq!(machine.files(".seg").len(), 1);
        machine.check_batches(key(1)).await;
        append(50).await;
        assert_eq!(machine.files(".seg").len(), 2);
        assert!(
            (60_000..120_000).contains(&machine.sorted_bytes()),
            "{} bytes were copied",
            machine.sorted_bytes()
        );
        machine.cut_power_and_recover().await;
    });
}

#[test]
fn the_power_may_fail_at_each_step_of_copies_from_the_cache() {
    cut_power_at_each_step(
        async |machine| machine.start_for_copies(true).await,
        async |machine| {
            machine.stream(25).await;
            machine.wait_until_durable(key(2)).await;
            assert!(machine.sorted_bytes() > 0);
        },
    );
}
