//! What was written to a partition, and what readers may therefore find there.

use super::Settings;
use crate::cluster::caller::{Log, Record};
use crate::exec::Exec;
use crate::world::wall_ms;
use ringlog_base::{Offset, SortedMap, SortedSet, TopicPartition};
use ringlog_wire::batch::{iter_batches, visit_records};
use std::ops::Range;

#[derive(Clone, Debug, PartialEq, Eq)]
struct Content {
    timestamp: i64,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    is_aborted: bool,
}

impl Content {
    /// `None` for a marker.
    fn of(record: &Record) -> Option<Self> {
        let Record { timestamp, key, value, is_aborted, is_marker, .. } = record.clone();
        (!is_marker).then_some(Content { timestamp, key, value, is_aborted })
    }
}

#[derive(Clone)]
struct Batch {
    end: Offset,
    producer: i64,
    bytes: usize,
    acknowledged_ms: i64,
}

#[derive(Clone)]
pub(in crate::cluster) struct Ledger {
    pub(in crate::cluster) key: TopicPartition,
    exec: Exec,
    is_compacted: bool,
    retention_ms: Option<i64>,
    /// Such a partition must have no transactions, because the ledger doesn't know the sizes of markers.
    retention_bytes: Option<usize>,
    /// Includes the batches that aren't acknowledged yet, which a leader counts too.
    pub(super) sent_bytes: usize,
    batches: SortedMap<Offset, Batch>,
    written: SortedMap<Offset, Content>,
    /// A reader may be quicker than the acknowledgement, so its records are judged at the end.
    seen: SortedMap<Offset, Record>,
    /// The highest offset that DeleteRecords was given.
    pub(in crate::cluster) deleted: Offset,
    /// The offsets that a restore has named as lost.
    lost: SortedSet<Offset>,
    /// The rising offsets that the group has committed, each with the time of the response.
    pub(in crate::cluster) commits: Vec<(i64, Offset)>,
}

impl Ledger {
    pub(super) fn new(exec: &Exec, key: TopicPartition, settings: Settings) -> Self {
        let value = |name| settings.iter().find(|it| it.0 == name).map(|it| it.1);
        Ledger {
            key,
            exec: exec.clone(),
            is_compacted: value("cleanup.policy").is_some_and(|it| it.contains("compact")),
            retention_ms: value("retention.ms").and_then(|it| it.parse().ok()).filter(|ms| *ms >= 0),
            retention_bytes: value("retention.bytes").map(|it| it.parse().expect("a number")),
            sent_bytes: 0,
            batches: SortedMap::new(),
            written: SortedMap::new(),
            seen: SortedMap::new(),
            deleted: 0,
            lost: SortedSet::new(),
            commits: Vec::new(),
        }
    }

    pub(super) fn acknowledge(&mut self, base: Offset, batch: &[u8], is_aborted: bool, now_ms: i64) {
        let mut end = base;
        let visited = visit_records(batch, |it| {
            let (key, value) = (it.key.map(<[u8]>::to_vec), it.value.map(<[u8]>::to_vec));
            let before =
                self.written.insert(end, Content { timestamp: it.timestamp, key, value, is_aborted });
            assert!(before.is_none(), "{}: offset {end} is given out twice", self.key);
            end += 1;
        });
        visited.expect("a batch can be read");
        let producer = iter_batches(batch).next().expect("a batch").1.producer_id.0;
        self.batches.insert(base, Batch { end, producer, bytes: batch.len(), acknowledged_ms: now_ms });
    }

    /// The end of the records that were acknowledged before a time.
    pub(in crate::cluster) fn end_before(&self, ms: i64) -> Offset {
        self.batches.values().rfind(|it| it.acknowledged_ms < ms).map_or(0, |it| it.end)
    }

    /// The offsets and timestamps of the records that are neither aborted nor deleted.
    pub(super) fn committed(&self) -> Vec<(Offset, i64)> {
        let records = self.written.range(self.deleted..).filter(|(_, it)| !it.is_aborted);
        records.map(|(offset, it)| (*offset, it.timestamp)).collect()
    }

    /// The records that neither DeleteRecords, `retention.ms` nor compaction may have removed by now.
    fn kept(&self) -> impl Iterator<Item = (&Offset, &Content)> {
        let oldest_ms = self.retention_ms.map_or(i64::MIN, |ms| wall_ms(&self.exec) - ms);
        let is_obsolete = |at: Offset, it: &Content| {
            it.is_aborted
                || self.written.range(at + 1..).any(|(_, later)| later.key == it.key && !later.is_aborted)
        };
        let records = self.written.range(self.deleted..).filter(move |(_, it)| it.timestamp >= oldest_ms);
        records.filter(move |(at, it)| !(self.is_compacted && is_obsolete(**at, it)))
    }

    /// The offsets and timestamps of the committed records that every replica must still serve.
    pub(in crate::cluster) fn live(&self) -> Vec<(Offset, i64)> {
        self.kept().filter(|(_, it)| !it.is_aborted).map(|(at, it)| (*at, it.timestamp)).collect()
    }

    /// Checks a record that a share group has delivered. Returns its timestamp, unless the producer still waits for its response.
    pub(in crate::cluster) fn check_delivered(&self, offset: Offset, key: Option<&[u8]>) -> Option<i64> {
        let written = self.written.get(&offset)?;
        assert!(
            !written.is_aborted && written.key.as_deref() == key,
            "{}: {offset} is delivered with the key {key:?}: {written:?}",
            self.key
        );
        Some(written.timestamp)
    }

    /// Notes that a failover has aborted a producer's records from an offset on, whatever has become of them at the source.
    pub(in crate::cluster) fn abort(&mut self, producer: i64, from: Offset) {
        for (base, batch) in self.batches.iter().filter(|(_, it)| it.producer == producer && it.end > from) {
            for (offset, content) in self.written.range_mut(*base..batch.end) {
                content.is_aborted = true;
                self.seen.remove(offset);
            }
        }
    }

    /// Whether DeleteRecords or retention allow the log to start at an offset.
    pub(super) fn may_start_at(&self, start: Offset) -> bool {
        let gone = || self.batches.range(..start).map(|(_, it)| it.bytes).sum::<usize>();
        start <= self.deleted
            || self.retention_ms.is_some() && self.kept().next().is_none_or(|(at, _)| start <= *at)
            || self.retention_bytes.is_some_and(|least| self.sent_bytes - gone() >= least)
    }

    /// The ledger of a restored partition, which ends at an offset.
    pub(in crate::cluster) fn cut_at(mut self, end: Offset, is_empty: bool) -> Self {
        self.batches.split_off(&end);
        // DeleteRecords can move the end of an empty tier into a batch that isn't uploaded.
        if let Some(last) = self.batches.values_mut().next_back().filter(|_| is_empty) {
            last.end = last.end.min(end);
        }
        self.written.split_off(&end);
        self.seen.split_off(&end);
        self
    }

    /// Notes the offsets that a restore has named as lost. Markers may take some of them.
    pub(super) fn lose(&mut self, offsets: Range<Offset>) {
        self.seen.retain(|at, _| !offsets.contains(at));
        self.lost.extend(offsets);
    }

    /// Checks some records that were read with `read_committed`.
    pub(super) fn check_part(&mut self, log: &Log) {
        let is_kept = |at: &Offset| !self.lost.contains(at);
        let is_dense = log.records.keys().copied().filter(is_kept).eq((log.start..log.end).filter(is_kept));
        assert!(is_dense || self.is_compacted, "{}: a gap from {} to {}", self.key, log.start, log.end);
        for (offset, record) in &log.records {
            let first = self.seen.entry(*offset).or_insert_with(|| record.clone());
            assert_eq!(first, record, "{}: offset {offset} has changed", self.key);
        }
    }

    /// Checks that a log has each acknowledged record at its offset, and that no reader has ever found another.
    pub(in crate::cluster) fn check_whole(&mut self, log: &Log) {
        self.check_part(log);
        let (key, start, end) = (self.key, log.start, log.end);
        assert!(start >= self.deleted && self.may_start_at(start), "{key} starts at {start}");
        assert!(end >= self.end_before(i64::MAX), "{key} has lost the records from {end} on");
        for (offset, record) in &self.seen {
            let written = self.written.get(offset).filter(|_| !self.lost.contains(offset));
            assert_eq!(Content::of(record).as_ref(), written, "{key} at offset {offset}");
        }
        // A key whose last record is lost may have any older value.
        let mut last = SortedMap::new();
        last.extend(self.written.iter().filter(|(_, it)| !it.is_aborted).map(|(at, it)| (&it.key, at)));
        let counts = |it: &Content| !it.is_aborted && !self.lost.contains(last[&it.key]);
        let table = |is_read: &dyn Fn(&Offset) -> bool| {
            let mut latest = SortedMap::new();
            let records = self.written.range(start..).filter(|(at, it)| counts(it) && is_read(at));
            latest.extend(records.map(|(at, it)| (&it.key, it.value.as_ref().map(|_| *at))));
            latest.into_values().flatten().collect::<Vec<_>>()
        };
        assert_eq!(
            table(&|at| log.records.contains_key(at)),
            table(&|_| true),
            "{key}: the keys' last values"
        );
    }
}
