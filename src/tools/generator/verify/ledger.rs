//! Records what was acknowledged and what was read back, and decides whether the broker kept its promises.
//!
//! Sequence numbers are counted per producer and partition. Producers enter the records that were acknowledged, and
//! those that they gave up on, which may or may not be in the log. Consumers enter the records that they read. The
//! ledgers of several threads can be merged.

use super::cleanup::{Cleanup, PartitionOffsets};
use super::ranges::SequenceRanges;
use ringlog_base::SortedMap;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::time::Duration;

/// Maximum number of problems that are kept as text.
const EXAMPLES_MAX: usize = 20;

/// The records of one producer in one partition.
#[derive(Clone, Debug, Default)]
struct ProducedRecords {
    acknowledged: SequenceRanges,
    uncertain: SequenceRanges,
    received: SequenceRanges,
    duplicates: u64,
    /// Records that arrived after a record with a higher number.
    reordered: u64,
    /// The highest sequence number received so far, plus one.
    next: u64,
}

/// The acknowledged and received records of one run.
#[derive(Clone, Debug, Default)]
pub struct RecordLedger {
    records: SortedMap<(u32, u32), ProducedRecords>,
    offsets: SortedMap<u32, PartitionOffsets>,
    corrupt: u64,
    foreign: u64,
    examples: Vec<String>,
}

/// The result of verification, as numbers of records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verification {
    /// Whether no acknowledged record was lost, duplicated, reordered or damaged.
    pub good: bool,
    /// Records that the broker acknowledged.
    pub acknowledged: u64,
    /// Records that were read back, each counted once.
    pub received: u64,
    /// Records that were acknowledged but not read back, and that the topic's settings didn't let the broker remove.
    pub lost: u64,
    /// Records that retention has deleted before they were read back.
    #[serde(default)]
    pub expired: u64,
    /// Records that compaction has replaced by a later record of their key.
    #[serde(default)]
    pub compacted: u64,
    /// Additional copies of records.
    pub duplicates: u64,
    /// Records that came after a later record of the same producer and partition.
    pub reordered: u64,
    /// Records with a wrong checksum, and batches with a wrong CRC.
    pub corrupt: u64,
    /// Records that were read back but never acknowledged, which is allowed.
    pub unacknowledged: u64,
    /// Records of other runs or programs, which are ignored.
    pub foreign: u64,
    /// Descriptions of some of the problems.
    pub examples: Vec<String>,
    /// Why the records couldn't be read back, if so.
    pub failed: Option<String>,
}

impl Verification {
    /// Adds the result of another machine.
    #[must_use]
    pub fn plus(self, other: Verification) -> Self {
        Verification {
            good: self.good && other.good,
            acknowledged: self.acknowledged + other.acknowledged,
            received: self.received + other.received,
            lost: self.lost + other.lost,
            expired: self.expired + other.expired,
            compacted: self.compacted + other.compacted,
            duplicates: self.duplicates + other.duplicates,
            reordered: self.reordered + other.reordered,
            // Each machine reads all records.
            corrupt: self.corrupt.max(other.corrupt),
            foreign: self.foreign.max(other.foreign),
            unacknowledged: self.unacknowledged + other.unacknowledged,
            examples: [self.examples, other.examples].concat(),
            failed: self.failed.or(other.failed),
        }
    }
}

impl RecordLedger {
    fn records_of(&mut self, partition: u32, producer: u32) -> &mut ProducedRecords {
        self.records.entry((partition, producer)).or_default()
    }

    /// Enters a producer's records `first..first + count` as acknowledged.
    pub fn acknowledge(&mut self, partition: u32, producer: u32, first: u64, count: u64) {
        self.records_of(partition, producer).acknowledged.add(first, first + count);
    }

    /// Enters the offsets of an acknowledged batch. Only a compacted topic needs the records' keys.
    pub fn acknowledge_offsets(&mut self, partition: u32, offsets: Range<i64>, keys: &[u64]) {
        self.offsets.entry(partition).or_default().acknowledge(offsets, keys);
    }

    /// Enters a record that a consumer has read from a compacted topic.
    pub fn receive_key(&mut self, partition: u32, key: u64, offset: i64) {
        self.offsets.entry(partition).or_default().receive_key(key, offset);
    }

    /// Enters offsets that a consumer couldn't read, because the log starts after them.
    pub fn skip(&mut self, partition: u32, offsets: Range<i64>) {
        self.offsets.entry(partition).or_default().skip(offsets);
    }

    /// Enters records that a producer gave up on: they may or may not be in the log.
    pub fn give_up(&mut self, partition: u32, producer: u32, first: u64, count: u64) {
        self.records_of(partition, producer).uncertain.add(first, first + count);
    }

    /// Records that a consumer has read a producer's records `first..first + count`, in that order.
    pub fn receive(&mut self, partition: u32, producer: u32, first: u64, count: u64) {
        let records = self.records_of(partition, producer);
        let end = first + count;
        if first >= records.next {
            // The numbers are higher than all numbers received so far, so no record can be a duplicate or out of order.
            records.received.add(first, end);
            records.next = end;
            return;
        }
        (first..end).for_each(|sequence| self.receive_one(partition, producer, sequence));
    }

    fn receive_one(&mut self, partition: u32, producer: u32, sequence: u64) {
        let records = self.records_of(partition, producer);
        let new = records.received.add(sequence, sequence + 1) > 0;
        let late = sequence < records.next;
        records.next = records.next.max(sequence + 1);
        if !new {
            records.duplicates += 1;
            self.add_example(format!("partition {partition}, producer {producer}: record {sequence} twice"));
        } else if late {
            records.reordered += 1;
            self.add_example(format!(
                "partition {partition}, producer {producer}: record {sequence} out of order"
            ));
        }
    }

    /// Forgets which records were received, so that the topics can be read again from the start.
    pub fn clear_received(&mut self) {
        for records in self.records.values_mut() {
            (records.received, records.duplicates, records.reordered, records.next) =
                (SequenceRanges::default(), 0, 0, 0);
        }
        self.offsets.values_mut().for_each(PartitionOffsets::clear_received);
        (self.corrupt, self.foreign) = (0, 0);
        self.examples.clear();
    }

    /// Counts a damaged record or batch.
    pub fn add_corrupt(&mut self, what: String) {
        self.corrupt += 1;
        self.add_example(what);
    }

    /// Counts a record that doesn't belong to this run.
    pub fn count_foreign(&mut self) {
        self.foreign += 1;
    }

    fn add_example(&mut self, text: String) {
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(text);
        }
    }

    /// Adds the ledger of another thread. A producer runs on one thread and a partition has one consumer, so the
    /// entries of two threads don't overlap.
    pub fn merge(&mut self, other: &RecordLedger) {
        for ((partition, producer), records) in &other.records {
            let mine = self.records_of(*partition, *producer);
            mine.acknowledged.extend(&records.acknowledged);
            mine.uncertain.extend(&records.uncertain);
            mine.received.extend(&records.received);
            mine.duplicates += records.duplicates;
            mine.reordered += records.reordered;
            mine.next = mine.next.max(records.next);
        }
        other
            .offsets
            .iter()
            .for_each(|(partition, it)| self.offsets.entry(*partition).or_default().merge(it));
        self.corrupt += other.corrupt;
        self.foreign += other.foreign;
        other.examples.iter().for_each(|text| self.add_example(text.clone()));
    }

    /// The first unused sequence number of each partition and producer, from which a later phase continues.
    pub fn next_sequences(&self) -> impl Iterator<Item = ((u32, u32), u64)> + '_ {
        let end = |ranges: &SequenceRanges| ranges.iter().last().map_or(0, |(_, end)| end);
        self.records
            .iter()
            .map(move |(key, records)| (*key, end(&records.acknowledged).max(end(&records.uncertain))))
    }

    /// Compares acknowledged and received records, of a run that has lasted for `age`.
    #[must_use]
    pub fn compare(&self, cleanup: Cleanup, age: Duration) -> Verification {
        let mut result = Verification {
            corrupt: self.corrupt,
            foreign: self.foreign,
            examples: self.examples.clone(),
            ..Verification::default()
        };
        let mut missing = SortedMap::<u32, Vec<(u32, u64, u64)>>::new();
        for ((partition, producer), records) in &self.records {
            result.acknowledged += records.acknowledged.len();
            result.received += records.received.len();
            result.duplicates += records.duplicates;
            result.reordered += records.reordered;
            result.unacknowledged += records
                .received
                .difference(&records.acknowledged)
                .iter()
                .map(|(start, end)| end - start)
                .sum::<u64>();
            let ranges = records.acknowledged.difference(&records.received).into_iter();
            missing.entry(*partition).or_default().extend(ranges.map(|(start, end)| (*producer, start, end)));
        }
        let (may_expire, unknown) = (cleanup.expiry.is_some_and(|it| it <= age), PartitionOffsets::default());
        for (partition, ranges) in &missing {
            let offsets = self.offsets.get(partition).unwrap_or(&unknown);
            let count = ranges.iter().map(|(_, start, end)| end - start).sum::<u64>();
            let expired = if may_expire { offsets.skipped().min(count) } else { 0 };
            let lost = if cleanup.compacts {
                offsets.lost_keys(may_expire).min(count - expired)
            } else {
                count - expired
            };
            result.expired += expired;
            result.compacted += count - expired - lost;
            result.lost += lost;
            let room = (2 * EXAMPLES_MAX).saturating_sub(result.examples.len());
            let describe = |(producer, start, end): &(u32, u64, u64)| {
                let last = end - 1;
                format!(
                    "partition {partition}, producer {producer}: records {start} to {last} were acknowledged and are missing"
                )
            };
            if lost == count {
                result.examples.extend(ranges.iter().take(room).map(describe));
            } else if lost > 0 && room > 0 {
                result
                    .examples
                    .push(format!("partition {partition}: {lost} of {count} missing records had to be kept"));
            }
        }
        result.good = [result.lost, result.duplicates, result.reordered, result.corrupt] == [0; 4];
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_that_keeps_its_word_is_found_good() {
        let mut ledger = RecordLedger::default();
        ledger.acknowledge(0, 1, 0, 10);
        ledger.give_up(0, 1, 10, 5);
        ledger.receive(0, 1, 0, 8);
        ledger.receive(0, 1, 8, 4);
        let result = ledger.compare(Cleanup::default(), Duration::ZERO);
        assert!(result.good);
        assert_eq!((result.acknowledged, result.received, result.unacknowledged), (10, 12, 2));
        assert_eq!(ledger.next_sequences().collect::<Vec<_>>(), [((0, 1), 15)]);
    }

    #[test]
    fn loss_duplicates_and_disorder_are_counted_separately() {
        let mut ledger = RecordLedger::default();
        ledger.acknowledge(3, 0, 0, 10);
        ledger.receive(3, 0, 0, 1);
        ledger.receive(3, 0, 2, 1);
        ledger.receive(3, 0, 1, 2);
        ledger.receive(3, 0, 9, 1);
        let result = ledger.compare(Cleanup::default(), Duration::ZERO);
        assert_eq!((result.lost, result.duplicates, result.reordered), (6, 1, 1));
        assert!(result.examples.iter().any(|text| text.contains("records 3 to 8")), "{result:?}");
    }

    #[test]
    fn only_records_below_the_log_start_of_a_topic_whose_retention_has_passed_may_be_missing() {
        let mut ledger = RecordLedger::default();
        ledger.acknowledge(0, 0, 0, 10);
        ledger.acknowledge_offsets(0, 100..110, &[]);
        ledger.skip(0, 0..104);
        ledger.receive(0, 0, 5, 5);
        let cleanup = Cleanup { compacts: false, expiry: Some(Duration::from_secs(2)) };
        let counts = [1, 3]
            .map(|age| ledger.compare(cleanup, Duration::from_secs(age)))
            .map(|it| (it.lost, it.expired));
        assert_eq!(counts, [(5, 0), (1, 4)]);
    }

    #[test]
    fn compaction_may_remove_all_but_the_last_record_of_a_key() {
        let mut ledger = RecordLedger::default();
        ledger.acknowledge(0, 0, 0, 4);
        ledger.acknowledge_offsets(0, 0..4, &[7, 8, 7, 8]);
        let mut receive = |key, offset: i64| {
            ledger.receive(0, 0, offset.unsigned_abs(), 1);
            ledger.receive_key(0, key, offset);
            let result = ledger.compare(Cleanup { compacts: true, expiry: None }, Duration::ZERO);
            (result.lost, result.compacted)
        };
        assert_eq!([receive(8, 1), receive(7, 2), receive(8, 3)], [(2, 1), (1, 1), (0, 1)]);
    }

    #[test]
    fn ledgers_of_threads_add_up() {
        let (mut producer, mut consumer) = (RecordLedger::default(), RecordLedger::default());
        producer.acknowledge(0, 0, 0, 5);
        consumer.receive(0, 0, 0, 5);
        consumer.add_corrupt("partition 0: a damaged record".to_owned());
        let mut both = RecordLedger::default();
        both.merge(&producer);
        both.merge(&consumer);
        let result = both.compare(Cleanup::default(), Duration::ZERO);
        assert_eq!((result.lost, result.received, result.corrupt), (0, 5, 1));
    }
}
