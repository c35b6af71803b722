//! Damages a segment of a log, and repairs it. With another replica, the log must be restored exactly. Without another
//! replica, it must serve no wrong batch, know exactly what it has lost, and keep later appends.

use super::machine::{Machine, TIMEOUT, key};
use crate::disk::Damage;
use futures_lite::future::zip;
use ringlog_base::limits::{BATCH_HEADER_BYTES, SECTOR_BYTES, SEGMENT_HEADER_BYTES};
use ringlog_base::{LeaderEpoch, TopicPartition};
use ringlog_seeds::Seeds;
use ringlog_storage::{LogOpening, Truncation};
use ringlog_wire::batch::{BatchBuilder, Codec};
use std::time::Duration;

/// Maximum number of bytes that one injected corruption may cost. A sector extents a few batches, and a wrong offset or
/// leader epoch also makes the neighbouring batch suspect.
const LOST_BYTES_MAX: usize = 35_000;

impl Machine {
    /// Waits until the scrubber has read all logs, and everything that it has found is repaired or given up.
    pub(super) async fn scrub(&self, key: TopicPartition) {
        self.begin_sorting();
        self.exec.sleep(TIMEOUT + Duration::from_secs(4)).await;
        if self.give_up() {
            self.exec.sleep(TIMEOUT).await;
        }
        let storage = self.storage(key);
        let damaged = storage.health().damaged_logs();
        assert!(
            damaged.iter().all(|(key, log)| !log.is_damaged || storage.health().is_unopened(*key)),
            "{damaged:?}"
        );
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

/// Returns the kind of damage, if it has made the engine repair the segment.
async fn run(machine: &Machine) -> Option<Damage> {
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
    let is_repaired = machine.metrics().repaired_segments_total.get() > 0;
    assert!(is_alone || machine.lost(key).is_empty(), "the other replica has everything");
    let may_return = [Damage::Truncated, Damage::Missing].contains(&damage);
    let is_awaited = (may_return || damage == Damage::BadSector) && lost_bytes > 0;
    assert_eq!(machine.has_given_up.get(), is_awaited, "only what can't be read is waited for");
    if !may_return {
        let concerned = lost_bytes + machine.model.supplied_bytes.get();
        assert!(concerned <= LOST_BYTES_MAX, "only the damaged batches are concerned");
    }
    machine.append_durably(key, 3_000).await;
    if exec.chance(50) {
        machine.sort().await;
    }
    machine.crash(true);
    assert_eq!(machine.start_and_repair(true).await, lost_bytes, "after a restart");
    is_repaired.then_some(damage)
}

#[test]
fn damage_is_repaired_or_its_loss_is_exact() {
    Seeds::new(40, 1000).run(|seed| format!("{:?}", Machine::run_until_harmed(seed, run))).assert_kinds(6);
}

#[test]
fn the_scrubber_finds_damage_in_a_running_log_and_a_copy_repairs_it() {
    Machine::run(5, async |machine| {
        machine.start().await;
        (0..4).for_each(|_| machine.append(key(0), 30_000));
        machine.sort().await;
        machine.exec.sleep(Duration::from_secs(65)).await;
        machine.disk.make_unreadable(&machine.files(".seg")[0], 8192..12288);
        machine.scrub(key(0)).await;
        assert_eq!(machine.metrics().damage_found_total.get(), 1);
        machine.stop().await;
        machine.start_without_sorting().await;
    });
}

#[test]
fn damage_in_the_last_sorted_batch_is_no_torn_write() {
    Machine::run(6, async |machine| {
        machine.start().await;
        // The batch contains sectors of zeros, so it looks like a torn write.
        let batch = BatchBuilder::new(Codec::None, 1).record(1, None, Some(&[0; 2 * SECTOR_BYTES]));
        machine.append_batch(key(0), 0, batch);
        machine.sort().await;
        let path = &machine.files(".seg")[0];
        let mut content = machine.content(path).await;
        content[SEGMENT_HEADER_BYTES + BATCH_HEADER_BYTES + 2] ^= 1;
        machine.overwrite(path, 0, &content).await;
        machine.crash(false);
        machine.start_and_repair(false).await;
        assert!(machine.model.supplied_bytes.get() > 0);
    });
}

#[test]
fn a_batch_after_the_end_of_a_log_does_not_return_when_the_log_reaches_it() {
    Machine::run(7, async |machine| {
        let batch = || BatchBuilder::new(Codec::None, 1).record(1, None, Some(&[7; 5000]));
        machine.start().await;
        machine.append_batch(key(0), 0, batch());
        machine.sort().await;
        machine.crash(true);
        // The file gets zeros in place of the second batch, and then a valid third batch.
        let (path, third) = (&machine.files(".seg")[0], batch().build_at(2, LeaderEpoch(0)));
        let mut content = machine.content(path).await;
        content.resize(SEGMENT_HEADER_BYTES + 2 * third.len(), 0);
        machine.overwrite(path, 0, &[&content[..], &third[..]].concat()).await;
        machine.start_without_sorting().await;
        machine.append_batch(key(0), 0, batch());
        machine.wait_until_durable(key(0)).await;
        machine.cut_power_and_recover().await;
    });
}

#[test]
fn two_readers_of_a_large_batch_with_a_flipped_bit_cause_one_repair() {
    Machine::run(8, async |machine| {
        machine.conf.borrow_mut().scrub_bytes_per_second = 0;
        machine.start().await;
        machine.append(key(0), 200_000);
        machine.sort().await;
        let path = &machine.files(".seg")[0];
        let mut content = machine.content(path).await;
        content[150_000] ^= 1;
        machine.overwrite(path, 0, &content).await;
        let (one, other) = zip(machine.read(key(0), 0), machine.read(key(0), 0)).await;
        [one, other]
            .into_iter()
            .for_each(|read| machine.storage(key(0)).reader().note_damage(key(0), &read.unwrap_err()));
        machine.exec.sleep(TIMEOUT).await;
        assert_eq!(machine.metrics().repaired_segments_total.get(), 1);
        assert_eq!(machine.check_batches(key(0)).await, 0);
    });
}

#[test]
fn a_stale_index_lets_no_truncation_end_beyond_the_last_batch() {
    Machine::run(9, async |machine| {
        let write_log = async |value: &[u8]| {
            machine.start_without_sorting().await;
            machine.truncate(key(0), Truncation::To(0));
            machine.storage(key(0)).writer().wait_for_truncation(key(0)).await;
            for _ in 0..10 {
                machine.append_batch(
                    key(0),
                    0,
                    BatchBuilder::new(Codec::None, 1).record(1, None, Some(value)),
                );
            }
            machine.stop().await;
            machine.indexes(false).remove(0)
        };
        let stale = machine.content(&write_log(&[7; 3000]).await).await;
        machine.overwrite(&write_log(b"short").await, 0, &stale).await;
        machine.start_engines().await;
        machine.open(key(0), LogOpening::Recover, false).await.unwrap();
        machine.model.expects_offline.set(true);
        machine.truncate(key(0), Truncation::To(5));
        machine.storage(key(0)).writer().wait_for_truncation(key(0)).await;
        assert_eq!(machine.take_trouble(), ["offline"]);
    });
}
