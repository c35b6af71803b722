//! Damages a transaction marker of the only replica. No aborted record may count as committed, and no transaction may
//! stay open. A committed record counts as aborted only with the operator's consent.

use super::machine::{MOMENT, Machine, TIMEOUT, key};
use ringlog_base::limits::SECTOR_BYTES;
use ringlog_base::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, SortedMap};
use ringlog_log::damage::is_placeholder;
use ringlog_seeds::Seeds;
use ringlog_storage::{LogContents, LogOpening};
use ringlog_wire::batch::{BatchBuilder, BatchMeta, Codec, EndMarker, TRANSACTIONAL, patch_offsets};

const PRODUCERS: u64 = 3;

/// For each batch of records, whether the next marker of its producer commits it.
fn outcomes(batches: &[(BatchMeta, bytes::Bytes)]) -> SortedMap<Offset, Option<bool>> {
    let (mut next_marker, mut outcomes) = (SortedMap::new(), SortedMap::new());
    for (meta, batch) in batches.iter().rev().filter(|(meta, _)| !is_placeholder(meta)) {
        match EndMarker::read(batch) {
            Some(marker) => _ = next_marker.insert(meta.producer_id, marker.committed),
            None => _ = outcomes.insert(meta.base_offset, next_marker.get(&meta.producer_id).copied()),
        }
    }
    outcomes
}

impl Machine {
    /// Appends transactions that overlap, and ends them all.
    async fn append_transactions(&self, steps: u64) {
        let (exec, mut is_open) = (&self.exec, [false; PRODUCERS as usize]);
        let producers = (0..steps).map(|_| exec.below(PRODUCERS)).chain(0..PRODUCERS);
        for (step, producer) in (0..).zip(producers) {
            let (end, is_open) = (self.look(key(0), |log| log.end), &mut is_open[producer as usize]);
            if *is_open && (step >= steps || exec.chance(60)) {
                let marker = EndMarker { committed: exec.chance(50), coordinator_epoch: 0 };
                let mut batch =
                    marker.build(ProducerId(producer.cast_signed()), ProducerEpoch(0), end).to_vec();
                patch_offsets(&mut batch, end, LeaderEpoch(0));
                self.append_bytes(key(0), batch.into());
                *is_open = false;
            } else if step < steps {
                let batch = BatchBuilder::new(Codec::None, 1).producer(producer.cast_signed(), 0, end as i32);
                let value = vec![7; 30 << exec.below(9)];
                self.append_batch(key(0), 0, batch.attributes(TRANSACTIONAL).record(1, None, Some(&value)));
                *is_open = true;
            }
            self.wait_until_durable(key(0)).await;
        }
        exec.sleep(MOMENT).await;
    }

    /// Flips a bit of a random marker, or zeroes its sector, in all files that have the marker.
    async fn damage_marker(&self, flips_bit: bool) {
        let mut markers = self.look(key(0), |log| log.batches.clone());
        markers.retain(|(meta, _)| meta.is_control());
        let (meta, marker) = &markers[self.exec.below(markers.len() as u64) as usize];
        let bit = self.exec.below(8 * marker.len() as u64) as usize;
        for path in [self.files(".seg"), self.files(".data")].concat() {
            let mut content = self.content(&path).await;
            let Some(start) = content.windows(marker.len()).position(|it| it == marker) else { continue };
            println!("marker {}, bit {bit}, flipped: {flips_bit}, in {}", meta.base_offset, path.display());
            match (flips_bit, start + bit / 8) {
                (true, at) => content[at] ^= 1 << (bit % 8),
                (false, at) => content[at - at % SECTOR_BYTES..][..SECTOR_BYTES].fill(0),
            }
            self.overwrite(&path, 0, &content).await;
        }
    }

    /// Checks the outcomes that followers and compaction take from the batches, and those that fetches take from the state.
    async fn check_outcomes(&self, written: &SortedMap<Offset, Option<bool>>) {
        let (mut batches, mut from) = (Vec::new(), 0);
        while from < self.look(key(0), |log| log.end) {
            batches.extend(self.read(key(0), from).await.expect("the log can be read"));
            from = batches.last().unwrap().0.last_offset() + 1;
        }
        let (found, lost) = (outcomes(&batches), self.lost(key(0)));
        let state = self.look(key(0), |log| log.producers().clone());
        assert!(state.describe().all(|it| it.open_offset < 0), "a transaction stays open");
        for (meta, _) in batches.iter().filter(|(meta, _)| found.contains_key(&meta.base_offset)) {
            let at = meta.base_offset;
            let is_listed =
                state.transactions().aborted(at, at + 1).any(|it| it.producer_id == meta.producer_id);
            for outcome in [found[&at], Some(!is_listed)] {
                let is_given_up = outcome == Some(false) && self.has_given_up.get();
                assert!(outcome == written[&at] || is_given_up, "{at} has {outcome:?}; lost: {lost:?}");
            }
        }
        let is_lost =
            |at: &Offset| lost.iter().any(|it| it.contains(at) || (it.is_empty() && it.start <= *at));
        assert!(self.has_given_up.get() || written.keys().all(|at| found.contains_key(at) || is_lost(at)));
    }
}

async fn run(machine: &Machine) {
    let (exec, flips_bit) = (&machine.exec, machine.exec.chance(50));
    machine.model.is_alone.set(true);
    machine.start_without_sorting().await;
    machine.append_transactions(2 + exec.below(60)).await;
    if exec.chance(50) {
        machine.stop().await;
        machine.start_without_sorting().await;
        machine.append_transactions(exec.below(30)).await;
    }
    let (written, ending) = (machine.look(key(0), |log| outcomes(&log.batches)), exec.below(4));
    println!("ending {ending}");
    match ending {
        0 => machine.stop().await,
        1 => {}
        _ => machine.crash(false),
    }
    machine.damage_marker(flips_bit).await;
    for is_running in [ending == 1, false, false] {
        if !is_running {
            machine.start_engines().await;
            machine.open(key(0), LogOpening::Recover, !flips_bit).await.expect("a repair is enough");
        }
        machine.scrub(key(0)).await;
        machine.check_outcomes(&written).await;
        assert!(!flips_bit || !machine.has_given_up.get(), "one bit needs no operator");
        exec.sleep(exec.micros(0, TIMEOUT.as_micros() as u64)).await;
        machine.crash(true);
    }
}

#[test]
fn a_damaged_marker_changes_no_outcome() {
    Seeds::new(30, 1500).run(|seed| Machine::run(seed, run));
}
