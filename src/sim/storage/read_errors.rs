//! The reads of the only replica fail for a while. No byte has changed, so nothing may be lost.

use super::machine::{Machine, TIMEOUT, key, keys};
use ringlog_base::limits::{BLOCK_BYTES, SECTOR_BYTES};
use ringlog_seeds::Seeds;
use ringlog_storage::{LogOpening, OpenError, OpenRequest};
use ringlog_wire::batch::{BatchBuilder, Codec};
use std::time::Duration;

impl Machine {
    /// Reads each open log once, as a fetch does.
    async fn fetch_all(&self) {
        for key in keys().into_iter().filter(|key| self.storage(*key).catalog().is_open(*key)) {
            if let Err(error) = self.read(key, 0).await {
                self.storage(key).reader().note_damage(key, &error);
            }
        }
    }

    /// Lets the engines notice that reads work again, and checks all logs, also after a restart.
    async fn assert_healed(&self, failed_for: Duration) {
        for _ in 0..3 {
            self.exec.sleep(TIMEOUT + failed_for / 4).await;
            self.try_to_open().await;
        }
        self.assert_whole().await;
        self.append_to_all(3).await;
        self.crash(true);
        self.start_alone().await;
        self.assert_whole().await;
    }
}

async fn run(machine: &Machine) {
    let exec = &machine.exec;
    machine.conf.borrow_mut().shards = 1 + exec.below(2) as u16;
    if exec.chance(70) {
        machine.write_and_stop().await;
    }
    machine.start_without_sorting().await;
    machine.model.is_alone.set(true);
    machine.append_to_all(3 + exec.below(30) as usize).await;
    let part = ["", ".data", ".seg", ".index", "checkpoint"][exec.below(5) as usize];
    let (time, moment) = (exec.micros(0, 25_000_000), exec.below(3));
    println!("reads of {part:?} fail for {time:?}; moment {moment}");
    if moment > 0 {
        if exec.chance(50) {
            machine.stop().await
        } else {
            machine.crash(true)
        }
        // A start that can't read the manifest ends with an error.
        if moment == 1 && (!part.is_empty() || time < TIMEOUT) {
            machine.disk.fail_reads(part, time);
        }
        machine.start_engines().await;
    }
    machine.disk.fail_reads(part, time);
    let until = exec.now() + time;
    machine.try_to_open().await;
    machine.begin_sorting();
    if exec.chance(50) {
        // Erasing makes the sorter copy all that it can.
        keys().into_iter().for_each(|key| machine.storage(key).health().erase(Some(1)));
    }
    if exec.chance(50) {
        machine.fetch_all().await;
    }
    exec.sleep(exec.micros(0, time.as_micros() as u64)).await;
    if exec.chance(30) && !part.is_empty() {
        machine.crash(true);
        machine.start_alone().await;
    }
    exec.sleep(until.saturating_sub(exec.now())).await;
    machine.assert_healed(time).await;
}

#[test]
fn read_errors_that_pass_cost_nothing() {
    Seeds::new(30, 1500).run(|seed| Machine::run(seed, run));
}

#[test]
fn a_reader_does_not_notice_a_second_of_errors() {
    Machine::run(1, async |machine| {
        machine.write_and_stop().await;
        machine.start_engines().await;
        machine.disk.fail_reads("", Duration::from_secs(1));
        machine.open_logs().await;
    });
}

#[test]
fn the_last_replica_in_sync_waits_for_the_end_of_its_journal() {
    Machine::run(2, async |machine| {
        machine.start_without_sorting().await;
        machine.append_to_all(3).await;
        machine.crash(false);
        machine.model.is_alone.set(true);
        machine.disk.fail_reads(".data", 4 * TIMEOUT);
        machine.start_engines().await;
        let request = OpenRequest { is_only_copy: false, ..machine.request(key(0), LogOpening::Recover) };
        assert_eq!(machine.storage(key(0)).catalog().open(request).await.err(), Some(OpenError::Repairing));
        machine.exec.sleep(4 * TIMEOUT).await;
        machine.assert_healed(4 * TIMEOUT).await;
    });
}

#[test]
fn what_the_operator_gives_up_stays_in_a_file() {
    Machine::run(3, async |machine| {
        machine.start().await;
        for byte in 1..=3 {
            let batch = BatchBuilder::new(Codec::None, 1).record(1, None, Some(&[byte; 3 * BLOCK_BYTES]));
            machine.append_batch(key(0), 0, batch);
        }
        machine.sort().await;
        machine.stop().await;
        let path = &machine.files(".seg")[0];
        machine.disk.make_unreadable(path, 4 * BLOCK_BYTES as u64..8 * BLOCK_BYTES as u64);
        machine.start_alone().await;
        assert!(machine.waits_for(path) && machine.give_up());
        machine.exec.sleep(TIMEOUT).await;
        assert!(machine.check_batches(key(0)).await > 0);
        machine.storage(key(0)).health().erase(Some(1));
        machine.exec.sleep(TIMEOUT).await;
        let kept = machine.disk.files_with(&[2; SECTOR_BYTES]);
        assert_eq!(kept, machine.files(".lost"));
        assert_eq!(
            machine.storage(key(0)).health().erase_progress().unwrap().kept,
            [kept[0].display().to_string()]
        );
    });
}
