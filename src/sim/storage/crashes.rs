//! Logs are appended to, read, sorted, truncated, deleted from and replaced, while the process ends or the power fails
//! at any disk operation, also during a start or a stop. After a restart, each log must be a prefix of what it was,
//! with everything that was reported as durable and nothing that was removed.

use super::machine::{CONF, Machine, TIMEOUT, key, keys, split};
use super::model::ExpectedLog;
use crate::disk::DiskFault;
use futures_lite::future::{or, poll_once};
use ringlog_base::TopicPartition;
use ringlog_seeds::Seeds;
use ringlog_storage::{LogConf, Salvaged, Truncation};
use std::time::Duration;

/// A run has more processes only if these have done no work.
const PROCESSES: u32 = 4;
const PROCESSES_MAX: u32 = 40;

/// What a run has covered.
#[derive(Default)]
struct Coverage {
    durable_batches: u64,
    /// The journal files with entries that the restarts have found.
    backlog_files: u64,
    sorted_bytes: u64,
    /// The restarts that have found files in two streams, and index pages of segments.
    streams: u64,
    pages: u64,
}

impl Machine {
    /// Changes the logs at random, mostly without waiting for the changes.
    async fn change_logs(&self) {
        let exec = &self.exec;
        // Without frequent truncations and deletions, most batches stay in the journal.
        let choices = if exec.chance(50) { 100 } else { 76 };
        loop {
            let key = key(exec.below(3) as i32);
            if self.look(key, |log| log.truncation.is_none()) {
                self.storage(key).backpressure().wait().await;
                self.change_log(key, exec.below(choices)).await;
            }
            exec.sleep(exec.micros(1, 600)).await;
        }
    }

    async fn change_log(&self, key: TopicPartition, choice: u64) {
        let (exec, storage) = (&self.exec, self.storage(key));
        let (start, durable, end) = self.look(key, |log| (log.start, log.durable, log.end));
        let between = |low: i64, high: i64| low + exec.below((high - low + 1).unsigned_abs()).cast_signed();
        // The largest batches exceed an entry of a small journal, and overlap each other's writes in a large journal.
        let large = (self.conf.borrow().journal_bytes / 3).min(150_000);
        match choice {
            0..52 => self.append(key, exec.below(9_000)),
            52..55 => self.append_after(key, 1 + exec.below(20), exec.below(9_000)),
            55..62 => self.append(key, large / 2 + exec.below(large / 2)),
            62..70 if start < end => self.check_read(key, between(start, end - 1)).await,
            62..70 => {}
            70..74 => {
                _ = poll_once(storage.writer().wait_for_durable_start(key, start, Duration::ZERO)).await
            }
            // A follower takes the leader's log start offset, also beyond its durable batches, and retention runs later.
            76 | 77 => {
                let start = if exec.chance(50) {
                    end
                } else {
                    self.look(key, |log| log.boundary(between(start, end)))
                };
                self.change(key, |log| log.start = start);
                storage.writer().set_log_start(key, start);
                poll_once(storage.writer().wait_for_durable_start(key, start, Duration::ZERO)).await;
            }
            74 | 78..80 => self
                .delete_records(key, self.look(key, |log| log.boundary(between(start, durable.max(start))))),
            75 | 80..88 => self.truncate(key, Truncation::To(between(start.max(end - 20), end))),
            88..95 => drop(poll_once(storage.writer().flush(key)).await),
            95..97 => self.truncate(key, Truncation::Restart(between(end, end + 50))),
            97..99 => {
                self.close_log(key).await;
                storage.catalog().delete(key).await;
                self.create(key).await;
            }
            _ => {
                storage.writer().flush(key).await;
                self.close_log(key).await;
                self.set_aside(key).await;
            }
        }
    }

    async fn check_read(&self, key: TopicPartition, from: i64) {
        // A tiny cache may evict the first entry of a large batch before its last entry is durable.
        let may_wait =
            self.look(key, |log| from >= log.durable && log.batches_from(log.durable)[0].0.bytes > 12_000);
        let read = self.read(key, from).await;
        self.look(key, |log| {
            let is_right = read.as_ref().is_ok_and(|found| !found.is_empty() || may_wait);
            assert!(is_right || log.start > from, "{key} at {from}, durable {}: {read:?}", log.durable);
            let found = read.unwrap_or_default();
            assert!(found.iter().zip(log.batches_from(from)).all(|(found, batch)| found.1 == batch.1));
        });
    }

    /// Replaces a log that isn't open by an empty log. The old directory must have all durable batches.
    async fn set_aside(&self, key: TopicPartition) {
        let storage = self.storage(key);
        let (mut from, durable) = self.look(key, |log| (log.start, log.durable));
        self.change(key, |log| log.is_removed = true);
        storage.catalog().set_aside(key, "aside").await.unwrap();
        while from < durable {
            let salvaged = storage.health().salvage(key, Some("aside"), from).await.unwrap();
            let Salvaged::Batches(bytes) = salvaged else { panic!("{key} at {from}: {salvaged:?}") };
            for (meta, batch) in split(bytes) {
                assert!(self.look(key, |log| log.batches_from(from)[0].1 == batch), "{key} at {from}");
                from = meta.last_offset() + 1;
            }
        }
        self.create(key).await;
    }

    /// One process, which goes on until its disk hangs or its time is over.
    async fn live(&self) {
        let exec = &self.exec;
        if exec.chance(15) {
            self.disk.inject_fault(exec.below(40), DiskFault::Hangs);
        }
        self.start_engines().await;
        let is_settled = |log: &ExpectedLog| !log.is_removed && log.truncation.is_none();
        if exec.chance(10) && self.model.logs.borrow().get(&key(0)).is_some_and(is_settled) {
            self.set_aside(key(0)).await;
            self.close_log(key(0)).await;
        }
        self.open_logs().await;
        self.begin_sorting();
        if exec.chance(30) {
            self.storage(key(2))
                .catalog()
                .configure(key(2), LogConf { retention_bytes: Some(50_000), ..CONF });
        }
        // Streams are revised each second, and the disk counts as idle after two.
        for _ in 0..exec.below(4).saturating_sub(1) {
            or(self.change_logs(), exec.sleep(exec.micros(2_000, 20_000))).await;
            self.replace_removed().await;
            exec.sleep(exec.micros(900_000, 2_200_000)).await;
        }
        if !self.disk.has_fault() && exec.chance(70) {
            self.disk.inject_fault(exec.below(250), DiskFault::Hangs);
        }
        or(self.change_logs(), exec.sleep(exec.micros(5_000, 60_000))).await;
        match exec.below(10) {
            0 | 1 => assert!(self.close().await || self.disk.has_fault()),
            // The open file of the journal is closed and sorted.
            2 => exec.sleep(Duration::from_secs(32)).await,
            _ => {}
        }
    }

    /// Completes the replacement of a log, if that was interrupted.
    async fn replace_removed(&self) {
        for key in keys().into_iter().filter(|key| self.look(*key, |log| log.is_removed)) {
            self.close_log(key).await;
            self.storage(key).catalog().delete(key).await;
            self.create(key).await;
        }
    }

    /// Returns soon after the disk has begun to hang.
    pub(super) async fn wait_for_hang(&self) {
        self.disk.wait_for_hang().await;
        self.exec.sleep(self.exec.micros(0, 3_000)).await;
    }
}

async fn run(machine: &Machine) -> Coverage {
    let (exec, mut coverage) = (&machine.exec, Coverage::default());
    for process in 0.. {
        if process >= PROCESSES && coverage.durable_batches > 0 && coverage.sorted_bytes > 0 {
            break;
        }
        assert!(process < PROCESSES_MAX, "no process makes a batch durable, or none sorts a batch");
        if process == 0 || exec.chance(15) {
            let conf = &mut *machine.conf.borrow_mut();
            conf.shards = 1 + u16::from(exec.chance(30));
            conf.journal_bytes = [64 << 10, 256 << 10, 512 << 10, 2 << 20][exec.below(4) as usize];
            conf.tail_cache_bytes = 16 << 10 << exec.below(7);
            conf.append_bytes = 512 << 10;
            // With a short deadline, each deletion has its neighbours sorted at once.
            conf.erase_within = Duration::from_millis([0, 20, 3_600_000][exec.below(3) as usize]);
        }
        or(machine.live(), machine.wait_for_hang()).await;
        machine.assert_undamaged();
        coverage.sorted_bytes += machine.metrics().journal_sorted_bytes_total.get();
        let durable = |log: &ExpectedLog| (log.batches.len() - log.batches_from(log.durable).len()) as u64;
        coverage.durable_batches += machine.model.logs.borrow().values().map(durable).sum::<u64>();
        machine.crash(exec.chance(60));
        coverage.backlog_files += machine.indexes(true).len() as u64;
        coverage.pages += u64::from(!machine.indexes(false).is_empty());
        coverage.streams +=
            u64::from(machine.files(".data").iter().any(|it| it.to_string_lossy().contains("-2.")));
    }
    machine.start_without_sorting().await;
    assert_eq!(machine.take_trouble(), [""; 0]);
    machine.crash(false);
    // One operation of the only shard fails, and the disk works again. No later batch may be reported as durable.
    machine.conf.borrow_mut().shards = 1;
    machine.start().await;
    machine.disk.inject_fault(exec.below(12), DiskFault::FailsOnce);
    for key in keys().repeat(4) {
        machine.append(key, exec.below(9_000));
        exec.sleep(exec.micros(1, 3_000)).await;
    }
    machine.cut_power_and_recover().await;
    coverage
}

#[test]
fn what_is_reported_as_durable_or_removed_stays_so_after_a_crash() {
    let runs = Seeds::new(30, 2000).run(|seed| Machine::run(seed, run));
    runs.assert_mean_above(40.0, "durable batches", |run| run.durable_batches);
    runs.assert_mean_above(1.0, "full journal files at restarts", |run| run.backlog_files);
    runs.assert_mean_above(200_000.0, "sorted bytes", |run| run.sorted_bytes);
    runs.assert_mean_above(0.1, "restarts with several streams", |run| run.streams);
    runs.assert_mean_above(0.5, "restarts with index pages", |run| run.pages);
}

/// A checkpoint that is found without the name of a new segment file would have given up the batches in the journal.
#[test]
fn the_power_may_fail_at_each_step_of_the_first_sorting() {
    Seeds::new(2, 40).run(|seed| {
        let is_cut_at = |operation| {
            Machine::run(seed * 1000 + operation, async |machine| {
                machine.start_without_sorting().await;
                machine.append_to_all(6).await;
                machine.disk.inject_fault(operation, DiskFault::Hangs);
                machine.begin_sorting();
                let sorts = async {
                    machine.exec.sleep(2 * TIMEOUT).await;
                    assert_eq!(machine.files(".seg").len(), 3);
                    false
                };
                let hangs = async {
                    machine.wait_for_hang().await;
                    true
                };
                let is_cut = or(hangs, sorts).await;
                machine.cut_power_and_recover().await;
                is_cut
            })
        };
        assert!((0..).take_while(|operation| is_cut_at(*operation)).count() > 20);
    });
}
