//! Counts the records that wait for a reader of a partition (`docs/internals/design/tools.md`).
//!
//! Most offsets have one record each, so a subtraction counts them. Only where markers or gaps may lie must batches be
//! read. A census says which batches to read next, and remembers what it has found there. It reads all of a short
//! range, and samples of a long range, which give an estimate.

use bytes::Bytes;
use ringlog_base::digest::DigestKey;
use ringlog_base::limits::DECOMPRESS_STEP_BYTES;
use ringlog_base::{Offset, SortedMap};
use ringlog_metrics::lag::Lag;
use ringlog_wire::batch::{
    BatchMeta, KeyReader, SearchProgress, TimestampSearch, iter_batches, window_bytes,
};
use std::ops::Range;

/// The size of one read.
pub const READ_BYTES: usize = 256 << 10;

/// A range that is too long to be read gets about this many samples.
const SAMPLES: i64 = 16;

/// A batch is decompressed for at most this many steps, which give 4 MiB.
const STEPS_MAX: usize = (4 << 20) / DECOMPRESS_STEP_BYTES;

/// What is known about a log without reading it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    pub start: Offset,
    /// The last stable offset.
    pub stable: Offset,
    /// The high watermark.
    pub end: Offset,
    /// From here on, each offset has a record that is neither a marker nor aborted.
    pub dense_from: Offset,
    /// A range that seems to have more bytes is only sampled.
    pub counted_bytes_max: u64,
}

/// The batches that a census needs next. The first batch must be read whatever its size is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    pub offsets: Range<Offset>,
    pub bytes_max: usize,
}

/// What a census knows about one reader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Count {
    /// The age is unknown if the record's timestamp is unread, missing or in the future.
    pub lag: Lag,
    /// No record waits below this offset.
    pub first: Offset,
    /// `None` if the lag is as good as it gets.
    pub next_read: Option<Read>,
}

/// The offsets that one read has covered, from its key on.
#[derive(Clone, Copy, Debug)]
struct Stretch {
    end: Offset,
    records: i64,
    bytes: u64,
    /// The offset and the timestamp of the first waiting record.
    first: Option<(Offset, i64)>,
    is_estimate: bool,
    /// Since the last `tidy`: whether a count has used the stretch, and whether a count has begun with it.
    is_used: bool,
    is_head: bool,
}

/// The count of one range.
#[derive(Default)]
struct Tally {
    records: i64,
    is_estimate: bool,
    /// The first waiting record, with its timestamp if that was read. Or else the first offset that wasn't read.
    first: Option<(Offset, Option<i64>)>,
    next_read: Option<Read>,
}

/// What was read of one partition. Stretches may overlap, because each reader needs one that begins at its offset.
#[derive(Debug, Default)]
pub struct Census {
    stretches: SortedMap<Offset, Stretch>,
}

impl Census {
    /// Counts the records from a committed offset on. `now_ms` is the wall clock.
    pub fn count(&mut self, committed: Offset, bounds: Bounds, now_ms: i64) -> Count {
        let from = committed.max(bounds.start);
        // A reader beyond the last stable offset doesn't wait for transactions.
        let stable = if from <= bounds.stable { bounds.stable } else { bounds.end };
        let ready = self.tally(from..stable, bounds, true);
        let held = self.tally(stable.max(from)..bounds.end, bounds, ready.first.is_none());
        let (records, first) = (ready.records + held.records, ready.first.or(held.first));
        let written_ms = first.and_then(|(_, timestamp)| timestamp).filter(|it| (0..=now_ms).contains(it));
        let lag = Lag {
            records,
            ready: ready.records,
            is_estimate: ready.is_estimate || held.is_estimate,
            age_ms: written_ms.map_or(0, |it| now_ms.abs_diff(it)),
            is_age_known: records == 0 || written_ms.is_some(),
            is_counting: false,
        };
        let first = first.map_or(bounds.end, |(offset, _)| offset);
        Count { lag, first, next_read: ready.next_read.or(held.next_read) }
    }

    fn tally(&mut self, offsets: Range<Offset>, bounds: Bounds, needs_age: bool) -> Tally {
        let upto = bounds.dense_from.min(offsets.end).max(offsets.start);
        let mut tally = self.tally_stretches(offsets.start..upto, bounds.counted_bytes_max);
        if upto < offsets.end {
            tally.records += offsets.end - upto;
            if tally.first.is_none() && needs_age {
                let head = self.take(upto, Offset::MAX, true);
                tally.first = Some((upto, head.and_then(|it| it.first).map(|(_, timestamp)| timestamp)));
                tally.next_read = head.is_none().then_some(Read { offsets: upto..upto + 1, bytes_max: 1 });
            }
        }
        tally
    }

    /// Counts a range in which markers or gaps may lie.
    fn tally_stretches(&mut self, offsets: Range<Offset>, counted_bytes_max: u64) -> Tally {
        let (mut tally, mut at, mut holes) = (Tally::default(), offsets.start, Vec::new());
        // The offsets and the records of the previous stretch, and the offsets and the bytes of all.
        let (mut before, mut read, mut bytes) = ((0, 0), 0, 0);
        while at < offsets.end {
            if let Some(it) = self.take(at, offsets.end, at == offsets.start) {
                tally.records += it.records;
                tally.is_estimate |= it.is_estimate;
                tally.first = tally.first.or(it.first.map(|(offset, timestamp)| (offset, Some(timestamp))));
                before = (it.end - at, it.records);
                read += it.end - at;
                bytes += it.bytes;
                at = it.end;
                continue;
            }
            // A hole is taken to be as dense as its neighbours.
            let next = self.stretches.range(at + 1..offsets.end).find(|(_, it)| it.end <= offsets.end);
            let (end, after) =
                next.map_or((offsets.end, (0, 0)), |(start, it)| (*start, (it.end - start, it.records)));
            tally.records += share(end - at, before.1 + after.1, before.0 + after.0).max(1);
            tally.is_estimate = true;
            tally.first = tally.first.or(Some((at, None)));
            holes.push(at..end);
            at = end;
        }
        let length = offsets.end - offsets.start;
        let is_short = share(length, bytes.cast_signed(), read).unsigned_abs() <= counted_bytes_max;
        let wanted = if is_short || matches!(tally.first, Some((_, None))) {
            holes.into_iter().next()
        } else {
            let widest = holes.into_iter().max_by_key(|it| it.end - it.start);
            widest
                .filter(|it| it.end - it.start > length / SAMPLES)
                .map(|it| it.start.midpoint(it.end)..it.end)
        };
        Tally { next_read: wanted.map(|offsets| Read { offsets, bytes_max: READ_BYTES }), ..tally }
    }

    /// The stretch that begins at an offset, if it doesn't reach beyond `upto`.
    fn take(&mut self, at: Offset, upto: Offset, is_head: bool) -> Option<Stretch> {
        let stretch = self.stretches.get_mut(&at).filter(|it| it.end <= upto)?;
        stretch.is_used = true;
        stretch.is_head |= is_head;
        Some(*stretch)
    }

    /// Counts the batches that a read has found. `is_aborted` sees all of them, in order. Returns false if they don't
    /// reach the wanted offsets.
    pub fn add(
        &mut self,
        wanted: &Range<Offset>,
        batches: &Bytes,
        is_aborted: &mut dyn FnMut(&BatchMeta, &[u8]) -> bool,
    ) -> bool {
        let mut stretch = Stretch::empty(wanted.start);
        for (at, meta) in iter_batches(batches) {
            let batch = batches.slice(at..at + meta.bytes);
            let has_records = !is_aborted(&meta, &batch) && !meta.is_control() && meta.count > 0;
            let end = meta.last_offset().saturating_add(1).min(wanted.end);
            let offsets = meta.base_offset.max(stretch.end)..end;
            stretch.end = stretch.end.max(end);
            if offsets.is_empty() {
                continue;
            }
            stretch.bytes += meta.bytes as u64;
            if has_records {
                stretch.count(&meta, &batch, offsets);
            }
        }
        let is_progress = stretch.end > wanted.start;
        if is_progress {
            self.stretches.insert(wanted.start, stretch);
        }
        is_progress
    }

    /// Records that these offsets have no batch.
    pub fn add_absent(&mut self, offsets: Range<Offset>) {
        if !offsets.is_empty() {
            self.stretches.insert(offsets.start, Stretch::empty(offsets.end));
        }
    }

    /// Forgets what was read of offsets whose records were aborted or compacted since.
    pub fn forget(&mut self, offsets: Range<Offset>) {
        self.stretches.retain(|start, it| it.end <= offsets.start || *start >= offsets.end);
    }

    /// Drops the stretches that no count has used since the last call, and joins small ones.
    pub fn tidy(&mut self) {
        let mut kept: Vec<(Offset, Stretch)> = Vec::new();
        for (start, it) in std::mem::take(&mut self.stretches).into_iter().filter(|(_, it)| it.is_used) {
            match kept.last_mut() {
                Some((_, last)) if last.end == start && !it.is_head && last.may_join(&it) => {
                    last.end = it.end;
                    last.records += it.records;
                    last.bytes += it.bytes;
                    last.first = last.first.or(it.first);
                    last.is_estimate |= it.is_estimate;
                }
                _ => kept.push((start, Stretch { is_used: false, is_head: false, ..it })),
            }
        }
        self.stretches = kept.into_iter().collect();
    }

    /// The number of stretches, each of which takes about 70 bytes.
    #[must_use]
    pub fn stretches(&self) -> usize {
        self.stretches.len()
    }
}

impl Stretch {
    fn empty(end: Offset) -> Self {
        Stretch { end, records: 0, bytes: 0, first: None, is_estimate: false, is_used: true, is_head: false }
    }

    /// A reader that moves into a stretch must read its rest again, so stretches with records stay small.
    fn may_join(&self, next: &Stretch) -> bool {
        self.bytes + next.bytes <= READ_BYTES as u64 || self.records + next.records == 0
    }

    /// Adds the records that a batch has at some of its offsets.
    fn count(&mut self, meta: &BatchMeta, batch: &Bytes, offsets: Range<Offset>) {
        let (wanted, all) = (offsets.end - offsets.start, i64::from(meta.last_offset_delta) + 1);
        let records = if wanted == all || i64::from(meta.count) == all {
            wanted.min(meta.count.into())
        } else if let Some(records) = count_records(batch, &offsets) {
            records
        } else {
            self.is_estimate = true;
            share(wanted, meta.count.into(), all).max(1)
        };
        self.records += records;
        if self.first.is_none() && records > 0 {
            self.first = first_record(batch, offsets.start).or(Some((offsets.start, meta.max_timestamp)));
        }
    }
}

/// `whole` times `part / of`; all of it if `of` is 0.
fn share(whole: i64, part: i64, of: i64) -> i64 {
    let share = (i128::from(whole) * i128::from(part)).checked_div(of.into());
    share.map_or(whole, |it| i64::try_from(it).unwrap_or(i64::MAX))
}

/// The records that compaction has left at some offsets of a batch. `None` if decoding is too expensive, or fails.
fn count_records(batch: &Bytes, offsets: &Range<Offset>) -> Option<i64> {
    if window_bytes(batch) > 0 {
        return None;
    }
    let (mut reader, mut count) = (KeyReader::new(batch, DigestKey::new([0; 2])).ok()?, 0);
    for _ in 0..STEPS_MAX {
        let stepped = reader.step(|record| {
            count += i64::from(offsets.contains(&record.offset));
            record.offset < offsets.end
        });
        if stepped.ok()? {
            return Some(count);
        }
    }
    None
}

/// The offset and the timestamp of a batch's first record from an offset on. `None` as in `count_records`.
fn first_record(batch: &Bytes, from: Offset) -> Option<(Offset, i64)> {
    if window_bytes(batch) > 0 {
        return None;
    }
    let mut search = TimestampSearch::new(batch.clone(), i64::MIN, from).ok()?;
    for _ in 0..STEPS_MAX {
        match search.step().ok()? {
            SearchProgress::Found(offset, timestamp) => return Some((offset, timestamp)),
            SearchProgress::Nothing => break,
            SearchProgress::More => {}
        }
    }
    None
}

#[cfg(test)]
mod tests;
