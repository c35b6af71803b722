//! A request to erase is done only when no file has the records that were deleted before it.

use super::machine::{CONF, LOG_DIR, MOMENT, Machine, TIMEOUT, key, keys};
use ringlog_base::limits::SECTOR_BYTES;
use ringlog_io::FileSystem;
use ringlog_seeds::Seeds;
use ringlog_storage::{LogConf, LogOpening};
use ringlog_wire::batch::{BatchBuilder, Codec};
use std::path::Path;

const SECRET: u8 = b'S';

impl Machine {
    /// Repeats a request, as a broker does. Returns whether all shards have finished it.
    fn erase(&self) -> bool {
        let storages = keys().map(|key| self.storage(key));
        storages.iter().for_each(|it| it.health().erase(Some(1)));
        storages.iter().all(|it| it.health().erase_progress().unwrap().is_done)
    }
}

async fn run(machine: &Machine) {
    let exec = &machine.exec;
    machine.conf.borrow_mut().shards = 1 + exec.below(2) as u16;
    machine.start().await;
    if exec.chance(70) {
        exec.saturate();
    }
    let delete_all = || machine.delete_records(key(0), machine.look(key(0), |log| log.end));
    // Files without other records are freed and used again, and then have old bytes beside their entries.
    let (others_percent, deletes_early) = ([0, 20, 100][exec.below(3) as usize], exec.chance(50));
    for _ in 0..1 + exec.below(40) {
        if deletes_early {
            delete_all();
        }
        machine.append_batch(
            key(0),
            0,
            BatchBuilder::new(Codec::None, 1).record(1, None, Some(&[SECRET; 30_000])),
        );
        machine.wait_until_durable(key(0)).await;
        if exec.chance(others_percent) {
            machine.append_durably(key(1), 20_000).await;
        }
        exec.sleep(MOMENT).await;
    }
    assert!(!machine.disk.files_with(&[SECRET; SECTOR_BYTES]).is_empty());
    if exec.chance(50) {
        delete_all();
    } else {
        machine.close_log(key(0)).await;
        machine.storage(key(0)).catalog().delete(key(0)).await;
    }
    let (crash_at, load_percent, mut steps) = (1 + exec.below(16), [0, 100][exec.below(2) as usize], 0);
    while !machine.erase() {
        exec.sleep(MOMENT).await;
        steps += 1;
        assert!(steps < 125, "the request doesn't wait until spare files are old");
        if exec.chance(load_percent) {
            machine.append_durably(key(2), 5_000).await;
        }
        if steps == crash_at {
            machine.crash(true);
            machine.conf.borrow_mut().shards = 1 + exec.below(2) as u16;
            machine.start().await;
        }
    }
    let files = machine.disk.files_with(&[SECRET; SECTOR_BYTES]);
    assert!(files.is_empty(), "{files:?}");
    machine.cut_power_and_recover().await;
    let files = machine.disk.files_with(&[SECRET; SECTOR_BYTES]);
    assert!(files.is_empty(), "after a power cut: {files:?}");
}

#[test]
fn no_file_has_deleted_records_when_a_request_is_done() {
    Seeds::new(20, 600).run(|seed| Machine::run(seed, run));
}

#[test]
fn a_deleted_topic_is_erased_without_a_request_although_the_load_goes_on() {
    Machine::run(1, async |machine| {
        machine.start().await;
        for _ in 0..20 {
            let batch = BatchBuilder::new(Codec::None, 1).record(1, None, Some(&[SECRET; 2_000]));
            machine.append_batch(key(0), 0, batch);
            machine.append_durably(key(2), 30_000).await;
        }
        assert!(machine.storage(key(0)).catalog().forget_topic(key(0).topic).is_empty());
        machine.close_log(key(0)).await;
        machine.storage(key(0)).catalog().delete(key(0)).await;
        let until = machine.exec.now() + 20 * TIMEOUT;
        while !machine.disk.files_with(&[SECRET; SECTOR_BYTES]).is_empty() {
            assert!(machine.exec.now() < until, "{:?}", machine.disk.files_with(&[SECRET; SECTOR_BYTES]));
            machine.append_durably(key(2), 1_000).await;
            machine.exec.sleep(MOMENT).await;
        }
    });
}

#[test]
fn a_restart_knows_that_a_reused_file_has_old_records_after_its_entries() {
    let run = async |machine: &Machine| {
        machine.start().await;
        machine.exec.saturate();
        for _ in 0..40 {
            let batch = BatchBuilder::new(Codec::None, 1).record(1, None, Some(&[SECRET; 10_000]));
            machine.append_batch(key(0), 0, batch);
            machine.wait_until_durable(key(0)).await;
        }
        let first_names = machine.disk.files_with(&[SECRET; SECTOR_BYTES]);
        machine.close_log(key(0)).await;
        machine.storage(key(0)).catalog().delete(key(0)).await;
        for _ in 0..4 + machine.exec.below(20) {
            machine.append_durably(key(1), 20_000 + machine.exec.below(20_000)).await;
            machine.exec.sleep(MOMENT).await;
        }
        machine.cut_power_and_recover().await;
        let files = machine.disk.files_with(&[SECRET; SECTOR_BYTES]);
        files.iter().find(|it| !first_names.contains(it))?;
        machine.begin_sorting();
        while !machine.erase() {
            // The load keeps the engine from sorting for other reasons.
            machine.append_durably(key(2), 20_000).await;
        }
        let files = machine.disk.files_with(&[SECRET; SECTOR_BYTES]);
        assert!(files.is_empty(), "{files:?}");
        Some(())
    };
    Seeds::new(2, 20).run(|seed| Machine::run_until_harmed(seed, run));
}

#[test]
fn a_file_that_was_absent_for_one_start_is_still_erased() {
    Machine::run(1, async |machine| {
        machine.start_without_sorting().await;
        machine.exec.saturate();
        let batch = BatchBuilder::new(Codec::None, 1).record(1, None, Some(&[SECRET; 2_000]));
        machine.append_batch(key(0), 0, batch);
        machine.append_to_all(24).await;
        machine.close_log(key(0)).await;
        machine.storage(key(0)).catalog().delete(key(0)).await;
        machine.create(key(0)).await;
        machine.stop().await;
        let path = &machine.disk.files_with(&[SECRET; SECTOR_BYTES])[0];
        let content = machine.take_away(path).await;
        machine.start_alone().await;
        machine.crash(true);
        machine.overwrite(path, 0, &content).await;
        machine.start().await;
        while !machine.erase() {
            machine.append_durably(key(2), 20_000).await;
        }
        assert!(machine.disk.files_with(&[SECRET; SECTOR_BYTES]).is_empty());
    });
}

/// No log has extents for the batches of a segment that a repair has replaced, or of a directory that is gone.
#[test]
fn records_are_erased_although_their_log_has_lost_track_of_them() {
    for loses_dir in [false, true] {
        Machine::run(1, async |machine| {
            machine.start_without_sorting().await;
            machine.exec.saturate();
            machine.storage(key(0)).catalog().configure(key(0), LogConf { segment_bytes: 1 << 30, ..CONF });
            let (secret, dir) = ([SECRET; 3 * SECTOR_BYTES], Path::new(LOG_DIR).join(key(0).to_string()));
            for _ in 0..30 {
                machine.append_batch(
                    key(0),
                    0,
                    BatchBuilder::new(Codec::None, 1).record(1, None, Some(&secret)),
                );
                machine.append_durably(key(1), 30_000).await;
            }
            machine.crash(false);
            if loses_dir {
                machine.disk.remove_dir(&dir).await.unwrap();
            } else {
                machine.take_away(&machine.files(".data")[3]).await;
            }
            machine.model.is_alone.set(true);
            machine.start_engines().await;
            for key in keys() {
                while machine
                    .storage(key)
                    .catalog()
                    .open(machine.request(key, LogOpening::Recover))
                    .await
                    .is_err()
                {
                    machine.give_up();
                    machine.exec.sleep(MOMENT).await;
                }
            }
            machine.begin_sorting();
            machine.close_log(key(0)).await;
            machine.storage(key(0)).catalog().delete(key(0)).await;
            while !machine.erase() {
                machine.exec.sleep(MOMENT).await;
            }
            let files = machine.disk.files_with(&[SECRET; SECTOR_BYTES]);
            assert!(files.is_empty(), "{loses_dir}: {files:?}");
        });
    }
}

#[test]
fn a_segment_that_returns_after_it_was_given_up_is_named() {
    for restarts in [false, true] {
        Machine::run(1, async |machine| {
            machine.write_and_stop().await;
            let path = &machine.files(".seg")[0];
            let content = machine.take_away(path).await;
            machine.start_alone().await;
            assert!(machine.give_up());
            machine.exec.sleep(TIMEOUT).await;
            if restarts {
                machine.stop().await;
                machine.start_alone().await;
            }
            machine.overwrite(path, 0, &content).await;
            while !machine.erase() {
                machine.exec.sleep(MOMENT).await;
            }
            let kept = machine.storage(key(0)).health().erase_progress().unwrap().kept;
            assert_eq!(kept, [format!("{} (until a restart)", path.display())]);
        });
    }
}
