//! Compacts random logs with transactions and tombstones, in runs that may end early, and compares the result with a
//! model that remembers every record.

use super::{BatchAction, BatchDecision, BatchFilter, FilteredBatch, OffsetMap, OffsetMapBuilder};
use crate::producers::ProducerStates;
use bytes::Bytes;
use ringlog_base::digest::DigestKey;
use ringlog_base::random::Random;
use ringlog_base::{LeaderEpoch, Offset, Order, SortedMap, SortedSet};
use ringlog_seeds::Seeds;
use ringlog_wire::batch::{
    BatchBuilder, BatchMeta, BatchRewriter, CONTROL, Codec, EndMarker, KeyReader, Record, TRANSACTIONAL,
    records, without_records,
};

const RETENTION_MS: i64 = 100;
const CODECS: [Codec; 5] = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];

/// A batch as the model sees it.
#[derive(Clone, Debug, PartialEq)]
struct Seen {
    base: Offset,
    last: Offset,
    producer: i64,
    sequence: i32,
    transactional: bool,
    control: bool,
    horizon: Option<i64>,
    records: Vec<Record>,
}

fn seen(batch: &Bytes) -> Seen {
    let meta = BatchMeta::read(batch).unwrap();
    assert!(meta.crc_fits(batch) && meta.bytes == batch.len());
    let records = records(batch).unwrap();
    assert_eq!(i32::try_from(records.len()).unwrap(), meta.count);
    let times = records.iter().map(|record| record.timestamp);
    assert!(records.is_empty() || times.max() == Some(meta.max_timestamp));
    Seen {
        base: meta.base_offset,
        last: meta.last_offset(),
        producer: meta.producer_id.0,
        sequence: meta.base_sequence,
        transactional: meta.is_transactional(),
        control: meta.is_control(),
        horizon: meta.delete_horizon_ms(),
        records,
    }
}

/// A log, and every batch that was ever written to it.
struct History {
    random: Random,
    log: Vec<Bytes>,
    written: Vec<Seen>,
    /// First offsets of open transactions, by producer.
    open: SortedMap<i64, Offset>,
    sequences: SortedMap<i64, i32>,
    /// Base offsets of batches in aborted transactions.
    aborted: SortedSet<Offset>,
    of_open: SortedMap<i64, Vec<Offset>>,
    producers: ProducerStates,
    end: Offset,
    now_ms: i64,
    clean: Offset,
    keys: u64,
}

impl History {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let keys = 1 + random.below(12);
        History {
            random,
            log: Vec::new(),
            written: Vec::new(),
            open: SortedMap::new(),
            sequences: SortedMap::new(),
            aborted: SortedSet::new(),
            of_open: SortedMap::new(),
            producers: ProducerStates::default(),
            end: 0,
            now_ms: 1000,
            clean: 0,
            keys,
        }
    }

    fn push(&mut self, builder: &BatchBuilder) {
        let batch = builder.build_at(self.end, LeaderEpoch(0));
        let meta = BatchMeta::read(&batch).unwrap();
        match EndMarker::read(&batch) {
            Some(marker) => self.producers.apply_marker(&meta, marker, self.end, self.now_ms),
            None => self.producers.apply(&meta, self.end, self.now_ms),
        }
        self.end = meta.last_offset() + 1;
        self.written.push(seen(&batch));
        self.log.push(batch);
    }

    fn append(&mut self) {
        self.now_ms += i64::try_from(self.random.below(20)).unwrap();
        let producer = i64::try_from(self.random.below(5)).unwrap() - 1;
        if producer >= 2 && self.open.contains_key(&producer) && self.random.chance(40) {
            return self.end_transaction(producer);
        }
        let pick = usize::try_from(self.random.below(8)).unwrap();
        let codec = CODECS.get(pick).copied().unwrap_or(Codec::None);
        let mut builder = BatchBuilder::new(codec, self.now_ms - 30);
        if producer >= 0 {
            builder = builder.producer(producer, 0, self.sequences.get(&producer).copied().unwrap_or(0));
        }
        if producer >= 2 {
            builder = builder.attributes(TRANSACTIONAL);
            self.open.entry(producer).or_insert(self.end);
            self.of_open.entry(producer).or_default().push(self.end);
        }
        let count = 1 + self.random.below(4);
        for _ in 0..count {
            let key = self.random.below(self.keys).to_be_bytes();
            let value = self.random.next_u64().to_be_bytes();
            let (keyed, valued) = (!self.random.chance(3), !self.random.chance(25));
            let timestamp = self.now_ms - i64::try_from(self.random.below(30)).unwrap();
            builder = builder.record(timestamp, keyed.then_some(&key[..]), valued.then_some(&value[..]));
        }
        *self.sequences.entry(producer).or_default() += i32::try_from(count).unwrap();
        self.push(&builder);
    }

    fn end_transaction(&mut self, producer: i64) {
        let committed = self.random.chance(50);
        let key = [0, 0, 0, u8::from(committed)];
        let builder = BatchBuilder::new(Codec::None, self.now_ms).producer(producer, 0, -1);
        let builder =
            builder.attributes(TRANSACTIONAL | CONTROL).record(self.now_ms, Some(&key), Some(&[0; 6]));
        self.push(&builder);
        self.open.remove(&producer);
        let batches = self.of_open.remove(&producer).unwrap_or_default();
        if !committed {
            self.aborted.extend(batches);
        }
    }

    /// Chooses the end of a run, which must be before the first open transaction.
    fn upto(&mut self) -> Offset {
        let stable = self.open.values().copied().min().unwrap_or(self.end);
        let ends: Vec<Offset> =
            self.written.iter().map(|seen| seen.last + 1).filter(|end| *end <= stable).collect();
        // Don't always choose the last possible end.
        let skip = usize::try_from(self.random.below(3)).unwrap();
        ends.iter().rev().nth(skip).copied().unwrap_or(0).max(self.clean)
    }

    /// The value of each key for a reader of committed records.
    fn state(&self, batches: &[Seen], upto: Offset) -> SortedMap<Vec<u8>, Vec<u8>> {
        let mut state = SortedMap::new();
        let readable = |seen: &&Seen| !seen.control && seen.base < upto && !self.aborted.contains(&seen.base);
        for record in batches.iter().filter(readable).flat_map(|seen| &seen.records) {
            let Some(key) = &record.key else { continue };
            match &record.value {
                Some(value) => state.insert(key.clone(), value.clone()),
                None => state.remove(key),
            };
        }
        state
    }

    /// The batches after a run according to the model. `None` for batches that are removed.
    fn expected(&self, before: &[Seen], upto: Offset) -> Vec<Option<Seen>> {
        let last_batches: SortedSet<Offset> =
            self.producers.last_batches().values().filter_map(|last| last.base_offset).collect();
        let mut latest: SortedMap<&[u8], Offset> = SortedMap::new();
        for seen in self.written.iter().filter(|seen| !seen.control && !self.aborted.contains(&seen.base)) {
            for record in seen.records.iter().filter(|record| record.offset < upto) {
                latest.extend(record.key.as_deref().map(|key| (key, record.offset)));
            }
        }
        let one = |at: usize, old: &Seen| {
            if old.base >= upto {
                return Some(old.clone());
            }
            let expired = old.horizon.is_some_and(|horizon| horizon <= self.now_ms);
            let mut new = old.clone();
            let horizon = self.now_ms + RETENTION_MS;
            if old.control {
                let since =
                    before[..at].iter().rev().take_while(|b| !(b.control && b.producer == old.producer));
                let used =
                    since.filter(|batch| batch.transactional).any(|batch| batch.producer == old.producer);
                if !used && !old.records.is_empty() {
                    new.horizon.get_or_insert(horizon);
                    if expired {
                        new.records.clear();
                    }
                }
            } else {
                new.records.retain(|record| {
                    let newest =
                        record.key.as_deref().is_some_and(|key| latest.get(key) == Some(&record.offset));
                    newest && !(record.value.is_none() && expired) && !self.aborted.contains(&old.base)
                });
                if new.records.iter().any(|record| record.value.is_none()) {
                    new.horizon.get_or_insert(horizon);
                }
            }
            if new.records.is_empty() {
                new.horizon = None;
                let stays = last_batches.contains(&old.base) || old.last + 1 == upto;
                return stays.then_some(new);
            }
            Some(new)
        };
        before.iter().enumerate().map(|(at, old)| one(at, old)).collect()
    }

    /// Runs one compaction, which may stop early. Compares the log with the model, and checks the guarantees for
    /// readers.
    fn round(&mut self) {
        let upto = self.upto();
        let before: Vec<Seen> = self.log.iter().map(seen).collect();
        let expected = self.expected(&before, upto);
        let stable = self.open.values().copied().min().unwrap_or(self.end);
        let truth = self.state(&self.written, stable);
        let (clean, left) = self.compacted(upto, 1 << 20);
        let done = if self.random.chance(30) {
            usize::try_from(self.random.below(left.len() as u64 + 1)).unwrap()
        } else {
            assert_eq!(clean, upto, "the map has room for all keys");
            self.clean = clean;
            left.len()
        };
        let found: Vec<Option<Seen>> = left.iter().map(|batch| batch.as_ref().map(seen)).collect();
        assert_eq!(found[..done], expected[..done], "a round up to {upto} at {}", self.now_ms);
        let replaced =
            self.log[..done].last().map_or(0, |batch| BatchMeta::read(batch).unwrap().last_offset() + 1);
        self.producers.forget_aborted(replaced.min(clean));
        self.splice(left, done);
        let after: Vec<Seen> = self.log.iter().map(seen).collect();
        assert_eq!(self.state(&after, stable), truth, "each key has its last value");
        self.check_aborted(&after, stable);
        self.check_tombstones(&before, &after);
    }

    /// Simulates a reader that gets the list of aborted transactions from the log. It must skip exactly their records
    /// (`docs/internals/kafka-behaviour.md`, rows 71 and 72).
    fn check_aborted(&self, after: &[Seen], stable: Offset) {
        let told = self.producers.transactions().aborted(0, stable);
        let mut told: Vec<(Offset, i64)> = told.map(|one| (one.first_offset, one.producer_id.0)).collect();
        told.order_by(|one, other| other.cmp(one));
        let mut passed_over = SortedSet::new();
        for batch in after.iter().filter(|batch| batch.base < stable) {
            while let Some((_, producer)) = told.pop_if(|(first, _)| *first <= batch.last) {
                passed_over.insert(producer);
            }
            if batch.control {
                passed_over.remove(&batch.producer);
            } else if !batch.records.is_empty() {
                let aborted = self.aborted.contains(&batch.base);
                assert_eq!(passed_over.contains(&batch.producer), aborted, "the batch at {}", batch.base);
            }
        }
    }

    /// Checks that a tombstone that readers may need is kept until its delete horizon.
    fn check_tombstones(&self, before: &[Seen], after: &[Seen]) {
        let there: SortedSet<Offset> =
            after.iter().flat_map(|seen| &seen.records).map(|record| record.offset).collect();
        let later = |record: &Record| {
            let readable =
                self.written.iter().filter(|seen| !seen.control && !self.aborted.contains(&seen.base));
            readable.flat_map(|seen| &seen.records).any(|r| r.offset > record.offset && r.key == record.key)
        };
        for batch in before.iter().filter(|seen| !self.aborted.contains(&seen.base)) {
            let young = batch.horizon.is_none_or(|horizon| horizon > self.now_ms);
            for record in batch.records.iter().filter(|record| record.value.is_none() && record.key.is_some())
            {
                assert!(!young || there.contains(&record.offset) || later(record), "{record:?} is needed");
            }
        }
    }

    fn splice(&mut self, left: Vec<Option<Bytes>>, done: usize) {
        let old = std::mem::take(&mut self.log);
        let rest = old.into_iter().skip(done);
        self.log = left.into_iter().take(done).flatten().chain(rest).collect();
    }

    /// Runs both compaction passes: builds the offset map, then filters the batches. Returns the new first dirty offset
    /// and what remains of each batch.
    fn compacted(&self, upto: Offset, map_bytes: usize) -> (Offset, Vec<Option<Bytes>>) {
        let digest = DigestKey::new([5, 6]);
        let offset_map = offset_map(&self.log, (self.clean, upto), map_bytes, digest);
        let mut filter =
            BatchFilter::new(offset_map, upto, self.producers.last_batches(), self.now_ms, RETENTION_MS);
        let left = self.log.iter().map(|batch| {
            let meta = BatchMeta::read(batch).unwrap();
            if meta.base_offset >= upto {
                return Some(batch.clone());
            }
            let decision = filter.decide(&meta, EndMarker::read(batch).is_some());
            let what = if decision == BatchDecision::ExamineRecords {
                let mut walk = KeyReader::new(batch, digest).unwrap();
                let mut take = |keyed| {
                    filter.examine_record(&meta, &keyed);
                    true
                };
                while !walk.step(&mut take).unwrap() {}
                filter.finish_batch(&meta)
            } else {
                FilteredBatch::Whole(decision)
            };
            let (keep, horizon) = match what {
                FilteredBatch::Whole(BatchDecision::Keep | BatchDecision::ExamineRecords) => {
                    return Some(batch.clone());
                }
                FilteredBatch::Whole(BatchDecision::Remove) => return None,
                FilteredBatch::Whole(BatchDecision::RemoveRecords) => {
                    return Some(without_records(batch, &meta).into());
                }
                FilteredBatch::Whole(BatchDecision::SetDeleteHorizon { horizon }) => {
                    (vec![true; usize::try_from(meta.count).unwrap()], Some(horizon))
                }
                FilteredBatch::Partial { keep, horizon } => (keep, horizon),
            };
            let mut rewrite = BatchRewriter::new(batch, keep, horizon).unwrap();
            std::iter::repeat_with(|| rewrite.step().unwrap()).find_map(|new| new).map(Bytes::from)
        });
        let left = left.collect();
        (filter.end(), left)
    }
}

fn offset_map(log: &[Bytes], (from, upto): (Offset, Offset), bytes: usize, digest: DigestKey) -> OffsetMap {
    let mut builder = OffsetMapBuilder::new(from, upto, bytes);
    for batch in log {
        let meta = BatchMeta::read(batch).unwrap();
        match builder.next_action(&meta) {
            BatchAction::Stop => break,
            BatchAction::Skip => {}
            BatchAction::ReadMarker => builder.add_marker(&meta, EndMarker::read(batch).unwrap().committed),
            BatchAction::ReadRecords => {
                let mut walk = KeyReader::new(batch, digest).unwrap();
                while !walk.step(|keyed| builder.add_record(&meta, &keyed)).unwrap() {}
                builder.finish_batch(&meta);
            }
        }
    }
    builder.finish()
}

pub(crate) fn run(seed: u64) {
    let mut history = History::new(seed);
    for _ in 0..8 {
        for _ in 0..history.random.below(25) {
            history.append();
        }
        history.now_ms += i64::try_from(history.random.below(150)).unwrap();
        history.round();
    }
}

#[test]
fn any_history_is_compacted_as_the_model_says() {
    Seeds::new(40, 600).run(run);
}

/// With more keys than the map can hold, each run compacts only a part of the log. No data may be lost.
#[test]
fn a_map_that_is_full_ends_a_round_in_between() {
    Seeds::new(1, 20).run(|seed| {
        let mut history = History::new(seed);
        history.keys = 3000;
        for _ in 0..1500 {
            history.append();
        }
        let stable = history.open.values().copied().min().unwrap_or(history.end);
        let upto = history.written.iter().map(|seen| seen.last + 1).take_while(|end| *end <= stable).last();
        let upto = upto.unwrap();
        let truth = history.state(&history.written, stable);
        let mut rounds = 0;
        while history.clean < upto {
            let (clean, left) = history.compacted(upto, 0);
            assert!(clean > history.clean, "every run makes progress");
            history.clean = clean;
            history.splice(left, usize::MAX);
            let after: Vec<Seen> = history.log.iter().map(seen).collect();
            assert_eq!(history.state(&after, stable), truth);
            rounds += 1;
        }
        assert!(rounds > 1, "the map can't hold all keys");
        let after: Vec<Seen> = history.log.iter().map(seen).collect();
        let mut once = SortedSet::new();
        let below = after.iter().filter(|seen| !seen.control).flat_map(|seen| &seen.records);
        for record in below.filter(|record| record.offset < upto) {
            assert!(once.insert(record.key.clone()), "a key is there twice");
        }
        let aborted = after.iter().filter(|seen| history.aborted.contains(&seen.base) && seen.base < upto);
        assert!(aborted.flat_map(|seen| &seen.records).next().is_none());
    });
}
