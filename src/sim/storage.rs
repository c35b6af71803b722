//! The storage engine on the simulated disk, without a broker. The tests use only `ShardStorage` and its events.
//!
//! | file | duty |
//! |---|---|
//! | `machine`, `model` | the engines, and what their logs must contain |
//! | `crashes` | random changes, with crashes at any disk operation |
//! | `backlog` | the life of the journal's files, and starts and stops with unsorted batches |
//! | `copies` | sorting for readers |
//! | `damaged_logs`, `damaged_journal` | damage to segments, and to the files of the journal |
//! | `damaged_markers` | damage to the markers that end transactions |
//! | `read_errors` | reads that fail for a while |
//! | `missing_files`, `erasure` | files that vanish and return, and the requests of an operator |
//! | `flushes` | what must be flushed before which step |
//! | `passes` | the bytes and operations that readers and rebuilds cost |
//! | `quiet` | the periodic work for logs that don't change |
//! | this file | full, failing and hanging disks; retention |

mod backlog;
mod copies;
mod crashes;
mod damaged_journal;
mod damaged_logs;
mod damaged_markers;
mod erasure;
mod flushes;
mod machine;
mod missing_files;
mod model;
mod passes;
mod quiet;
mod read_errors;

use super::disk::DiskFault;
use futures_lite::future::or;
use machine::{CONF, MOMENT, Machine, TIMEOUT, key, keys};
use ringlog_base::join_all;
use ringlog_storage::{LogConf, LogOpening, LogState};
use ringlog_wire::batch::{BatchBuilder, Codec};
use std::time::Duration;

/// A `LARGE` batch takes most of a journal file, and a whole segment.
const SMALL: u64 = 500;
const LARGE: u64 = 100_000;

#[test]
fn appends_to_a_full_disk_stall_and_become_durable_when_there_is_room() {
    Machine::run(1, async |machine| {
        machine.start().await;
        let storage = machine.storage(key(0));
        machine.disk.leave_free(Some(0));
        machine.append_durably(key(0), LARGE).await;
        assert_eq!(machine.take_trouble(), [""; 0], "the journal has allocated its file before");
        let durable = machine.look(key(0), |log| log.durable);
        machine.append(key(0), LARGE);
        machine.exec.sleep(TIMEOUT).await;
        assert_eq!(machine.take_trouble(), ["stalled"]);
        assert_eq!(
            machine.look(key(0), |log| (log.durable, log.status.state())),
            (durable, LogState::Stalled)
        );
        assert!(storage.health().blocked_logs().into_keys().eq([key(0)]));
        machine.disk.leave_free(None);
        machine.exec.sleep(TIMEOUT).await;
        assert_eq!(machine.take_trouble(), ["resumed"]);
        assert!(machine.is_durable(key(0)) && !storage.health().lacks_room());
        machine.cut_power_and_recover().await;
    });
}

#[test]
fn one_failed_write_or_flush_takes_all_logs_offline() {
    for operations in 0..4 {
        Machine::run(2, async |machine| {
            machine.start().await;
            machine.append_durably(key(2), SMALL).await;
            machine.exec.sleep(MOMENT).await;
            machine.disk.inject_fault(operations % 2, DiskFault::FailsOnce);
            match operations {
                0 | 1 => machine.append(key(0), SMALL),
                // The idle disk is used for sorting.
                _ => machine.exec.sleep(TIMEOUT).await,
            }
            machine.exec.sleep(MOMENT).await;
            machine.append(key(1), SMALL);
            assert!(!machine.close().await);
            assert_eq!(machine.take_trouble().first(), Some(&"failed"));
            assert_eq!([0, 1].map(|index| machine.look(key(index), |log| log.durable)), [0, 0]);
            assert_eq!(keys().map(|key| machine.look(key, |log| log.status.state())), [LogState::Offline; 3]);
            machine.cut_power_and_recover().await;
        });
    }
}

#[test]
fn a_closed_log_waits_for_its_own_writes_and_its_successor_starts_empty() {
    for is_sorting in [false, true] {
        Machine::run(3, async |machine| {
            machine.start_without_sorting().await;
            let storage = machine.storage(key(0));
            machine.append_durably(key(0), SMALL).await;
            machine.exec.sleep(MOMENT).await;
            machine.disk.inject_fault(0, DiskFault::Stalls);
            if is_sorting {
                machine.begin_sorting();
                machine.exec.sleep(TIMEOUT).await;
            }
            machine.append(key(0), SMALL);
            machine.exec.sleep(TIMEOUT).await;
            assert_eq!(machine.take_trouble(), ["hangs"]);
            // This log has no I/O in progress, so closing it doesn't wait for the disk.
            machine.close_log(key(1)).await;
            let relieve = async {
                machine.exec.sleep(TIMEOUT).await;
                machine.disk.clear_fault();
                std::future::pending().await
            };
            let replace = async {
                machine.close_log(key(0)).await;
                assert_eq!(
                    machine.disk.has_fault(),
                    !is_sorting,
                    "only sorting writes to the log's directory"
                );
                storage.catalog().delete(key(0)).await;
                machine.create(key(0)).await;
            };
            or(replace, relieve).await;
            machine.cut_power_and_recover().await;
        });
    }
}

#[test]
fn retention_moves_the_start_durably_and_a_clean_stop_keeps_the_rest() {
    Machine::run(4, async |machine| {
        machine.start().await;
        let storage = machine.storage(key(0));
        (0..6).for_each(|_| machine.append(key(0), 30_000));
        machine.sort().await;
        storage.catalog().configure(key(0), LogConf { retention_bytes: Some(60_000), ..CONF });
        machine.exec.sleep(MOMENT).await;
        let start = machine.look(key(0), |log| log.batches[4].0.base_offset);
        assert_eq!((storage.reader().marks(key(0)).durable_start, machine.files(".seg").len()), (start, 2));
        machine.append(key(0), SMALL);
        machine.stop().await;
        machine.start_without_sorting().await;
    });
}

#[test]
fn only_a_tiered_log_deletes_records_from_the_future() {
    Machine::run(1, async |machine| {
        machine.start().await;
        let (storage, time_ms) = (machine.storage(key(0)), machine.wall_ms() + 86_400_000);
        machine.append_batch(
            key(0),
            0,
            BatchBuilder::new(Codec::None, time_ms).record(time_ms, None, Some(b"x")),
        );
        machine.exec.sleep(TIMEOUT).await;
        for (is_tiered, ms, start) in [(false, 1_000, 0), (true, 60_000, 0), (true, 1_000, 1)] {
            storage.catalog().configure(key(0), LogConf { retention_ms: Some(ms), is_tiered, ..CONF });
            storage.writer().request_retention(key(0));
            machine.exec.sleep(MOMENT).await;
            assert_eq!(machine.look(key(0), |log| log.start), start);
        }
    });
}

#[test]
fn old_records_that_are_copied_at_once_expire_by_their_own_times() {
    Machine::run(1, async |machine| {
        machine.start().await;
        let (storage, now_ms) = (machine.storage(key(0)), machine.wall_ms());
        storage
            .catalog()
            .configure(key(0), LogConf { segment_ms: 1_500, retention_ms: Some(20_000), ..CONF });
        for time_ms in (0..20).map(|offset| now_ms - 19_000 + offset * 1_000) {
            let batch = BatchBuilder::new(Codec::None, time_ms).record(time_ms, None, Some(b"x"));
            machine.append_batch(key(0), 0, batch);
        }
        machine.exec.sleep(Duration::from_millis(10_500)).await;
        storage.writer().request_retention(key(0));
        machine.exec.sleep(MOMENT).await;
        assert_eq!(machine.look(key(0), |log| log.start), 10);
    });
}

/// While a reader waits for the disk, the others put the bytes that it wants next into the cache.
#[test]
fn readers_that_fill_the_cache_for_each_other_find_no_damage() {
    Machine::run(5, async |machine| {
        machine.start().await;
        (0..40).for_each(|_| machine.append(key(0), 3_000));
        machine.stop().await;
        machine.start_engines().await;
        machine.open(key(0), LogOpening::Recover, false).await.unwrap();
        let read = async |delay_us: u64| {
            machine.exec.sleep(Duration::from_micros(delay_us)).await;
            machine.check_batches(key(0)).await;
        };
        join_all((0..240).step_by(30).map(read)).await;
        machine.assert_undamaged();
    });
}
