//! Damages a segment of a log, and repairs it. With another replica, the log must be restored exactly. Without another
//! replica, it must serve no wrong batch, know exactly what it has lost, and keep later appends.

use super::machine::{Machine, PATIENCE, key};
use crate::disk::Damage;
use ringlog_base::TopicPartition;
use ringlog_base::limits::{BATCH_HEADER_BYTES, SECTOR_BYTES, SEGMENT_HEADER_BYTES};
use ringlog_seeds::Seeds;
use ringlog_storage::{LogOpening, OpenError};
use ringlog_wire::batch::{BatchBuilder, Codec};
use std::time::Duration;

/// Maximum number of bytes that one injected corruption may cost. A sector spans a few batches, and a wrong offset or
/// leader epoch also makes the neighbouring batch suspect.
const LOST_BYTES_MAX: usize = 35_000;

impl Machine {
    /// Waits until the scrubber has read all logs, and everything that it has found is repaired.
    pub(super) async fn scrub(&self, key: TopicPartition) {
        self.begin_sorting();
        self.exec.sleep(PATIENCE + Duration::from_secs(2)).await;
        let store = self.store(key);
        let damaged = store.damaged_logs();
        assert!(damaged.iter().all(|(key, log)| !log.is_damaged || store.is_unopened(*key)), "{damaged:?}");
    }

    /// Starts the engine as the last complete replica, and repairs the first log. Returns the size of its lost batches.
    async fn start_and_repair(&self, is_alone: bool) -> usize {
        self.start_engines().await;
        self.model.is_alone.set(is_alone);
        self.open(key(0), LogOpening::Recover, false).await.expect("a repair is enough");
        self.scrub(key(0)).await;
        self.check_batches(key(0)).await
    }
}

/// Returns the kind of damage.
async fn run(machine: &Machine) -> Damage {
    let (exec, key) = (&machine.exec, key(0));
    machine.start().await;
    for _ in 0..5 + exec.below(20) {
        machine.append(key, exec.below(10_000));
    }
    machine.stop().await;
    machine.conf.borrow_mut().was_clean = exec.chance(50);
    let segments = machine.files(".seg");
    let segment = &segments[exec.below(segments.len() as u64) as usize];
    let (damage, position) = machine.disk.damage(segment);
    println!("{damage:?} at {position} of {}", segment.display());
    let is_alone = exec.chance(50);
    let lost_bytes = machine.start_and_repair(is_alone).await;
    assert!(is_alone || machine.lost(key).is_empty(), "the other replica has everything");
    if ![Damage::Truncated, Damage::Missing].contains(&damage) {
        let concerned = lost_bytes + machine.model.supplied_bytes.get();
        assert!(concerned <= LOST_BYTES_MAX, "only the damaged batches are concerned");
    }
    machine.append_durably(key, 3_000).await;
    if exec.chance(50) {
        machine.store(key).flush_to_files(key).await;
    }
    machine.crash(true);
    assert_eq!(machine.start_and_repair(true).await, lost_bytes, "after a restart");
    damage
}

#[test]
fn damage_is_repaired_or_its_loss_is_exact() {
    Seeds::new(40, 1000).run(|seed| format!("{:?}", Machine::run(seed, run))).assert_kinds(6);
}

#[test]
fn the_scrubber_finds_damage_in_a_running_log_and_a_copy_repairs_it() {
    Machine::run(5, async |machine| {
        machine.start().await;
        (0..4).for_each(|_| machine.append(key(0), 30_000));
        machine.store(key(0)).flush_to_files(key(0)).await;
        machine.disk.make_unreadable(&machine.files(".seg")[0], 8192..12288);
        machine.scrub(key(0)).await;
        machine.stop().await;
        machine.start_without_sorting().await;
    });
}

/// Only the journal, or later its summaries, shows that the damaged batch was durable.
#[test]
fn damage_in_sorted_batches_after_the_checkpoint_is_no_torn_write() {
    for has_left_the_journal in [false, true] {
        Machine::run(6, async |machine| {
            machine.start().await;
            // The batch contains sectors of zeros, so it looks like a torn write.
            let batch = BatchBuilder::new(Codec::None, 1).record(1, None, Some(&[0; 2 * SECTOR_BYTES]));
            machine.append_batch(key(0), 0, batch);
            machine.store(key(0)).flush_to_files(key(0)).await;
            if has_left_the_journal {
                machine.exec.sleep(Duration::from_secs(35)).await;
            } else {
                // A start with another number of shards sorts the journal, and removes it.
                machine.crash(false);
                machine.conf.borrow_mut().shards = 2;
                machine.start_engines().await;
            }
            let path = &machine.files(".seg")[0];
            let mut content = machine.content(path).await;
            content[SEGMENT_HEADER_BYTES + BATCH_HEADER_BYTES + 2] ^= 1;
            machine.overwrite(path, 0, &content).await;
            if has_left_the_journal {
                machine.crash(false);
                machine.start_engines().await;
            }
            let request = machine.request(key(0), LogOpening::Recover);
            assert_eq!(machine.store(key(0)).open(request).await.err(), Some(OpenError::Repairing));
            machine.crash(true);
            machine.start_and_repair(false).await;
            assert!(machine.model.supplied_bytes.get() > 0, "the next start knows it without the journal");
        });
    }
}
