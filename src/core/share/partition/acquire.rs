//! Decides which records a fetch gets. The caller reads what `next_read` asks for and passes the batches to `acquire`,
//! until `next_read` asks for nothing.

use super::SharePartition;
use super::holders::{Holder, MemberKey};
use super::unfinished::{Phase, State, count, overlap};
use crate::Rivals;
use ringlog_base::Offset;
use std::ops::Range;
use std::sync::Arc;

/// The bounds of one read from the log.
const READ_BYTES_MIN: usize = 16 << 10;
const READ_BYTES_MAX: usize = 1 << 20;

/// A fetch reads a partition at most this often in one attempt. Scattered records take a read each.
const READS_MAX: u32 = 256;

/// What a fetch may still get, from all its partitions together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Demand {
    pub member: MemberKey,
    pub records: u64,
    pub bytes: usize,
    /// A partition gives nothing while it has fewer bytes.
    pub bytes_min: usize,
    /// Whether the member wants exactly `records` (KIP-1206). Otherwise it gets fewer if that leaves a compressed batch
    /// whole. It never gets more.
    pub is_exact: bool,
    /// A range in the response ends with the batch in which it reaches this many records.
    pub range_records: u64,
    /// Whether another partition has given records. Without any, the first batch may exceed `bytes`.
    pub has_records: bool,
}

/// One batch of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BatchSpan {
    pub offsets: Range<Offset>,
    pub bytes: usize,
    /// False for a marker, an empty batch, and a batch of an aborted transaction that the group doesn't read.
    pub has_records: bool,
    pub is_compressed: bool,
    /// Compaction has removed some of its records.
    pub is_sparse: bool,
    /// The offsets that a sparse batch still has, once it is decoded. The others must not be acquired: librdkafka
    /// acknowledges them only together with a record.
    pub runs: Option<Arc<[Range<Offset>]>>,
}

impl BatchSpan {
    /// The ranges of offsets that may have records, without those that end at `from` or before.
    fn runs_from(&self, from: Offset) -> &[Range<Offset>] {
        let runs = self.runs.as_deref().unwrap_or(std::slice::from_ref(&self.offsets));
        &runs[runs.partition_point(|run| run.end <= from)..]
    }
}

/// Records that a member has acquired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acquired {
    pub offsets: Range<Offset>,
    pub delivery_count: u8,
}

/// One attempt of a fetch on one partition.
#[derive(Debug)]
pub struct Acquisition {
    /// What is left for other partitions.
    pub demand: Demand,
    /// In ascending order.
    pub acquired: Vec<Acquired>,
    /// The records that the member's fair share still allows.
    share: u64,
    /// The offset from which to look for records.
    from: Offset,
    reads: u32,
    is_over: bool,
}

impl Acquisition {
    /// Whether the attempt has ended only because it has read so often.
    #[must_use]
    pub fn has_more_to_read(&self) -> bool {
        self.reads == READS_MAX
    }

    fn wanted(&self) -> u64 {
        if self.is_over { 0 } else { self.share.min(self.demand.records) }
    }

    fn add(&mut self, offsets: Range<Offset>, delivery_count: u8) {
        let Demand { is_exact, range_records, .. } = self.demand;
        self.share -= count(&offsets);
        self.demand.records -= count(&offsets);
        self.demand.has_records = true;
        match self.acquired.last_mut() {
            Some(last)
                if (last.offsets.end, last.delivery_count) == (offsets.start, delivery_count)
                    && (is_exact || count(&last.offsets) < range_records) =>
            {
                last.offsets.end = offsets.end;
            }
            _ => self.acquired.push(Acquired { offsets, delivery_count }),
        }
    }
}

impl SharePartition {
    /// The offset up to which records may be delivered.
    fn delivery_end(&self) -> Offset {
        match self.needs_scans() {
            true => self.visible_end().min(self.scanned),
            false if self.room() == 0 => self.visible_end().min(self.end),
            false => self.visible_end(),
        }
    }

    /// About how many records could be acquired now.
    #[must_use]
    pub fn supply(&self) -> u64 {
        let records = self.unfinished.count(Phase::Available) + count(&(self.end..self.delivery_end()));
        records.min(self.free_locks())
    }

    fn free_locks(&self) -> u64 {
        let free = self.settings.locks_max.saturating_sub(self.unfinished.count(Phase::Acquired));
        if self.settings.is_paused || self.is_stalled() { 0 } else { free }
    }

    /// Begins an attempt. The member's share is an equal part of the locks among all members that work or wait, and an
    /// equal part of the present supply among those that wait.
    #[must_use]
    pub fn begin_acquisition(&self, demand: Demand, rivals: Rivals) -> Acquisition {
        let holding = self.holders.holding(&self.unfinished).filter(|it| it.member != demand.member).count();
        let (active, supply) = (holding as u64 + rivals.idle, self.supply());
        // With order by key, the keys limit the work, and a member would otherwise keep as many as it once got.
        let work = match self.settings.is_ordered {
            true => supply + self.unfinished.count(Phase::Acquired),
            false => self.settings.locks_max,
        };
        let share = work.div_ceil(active + 1).min(supply.div_ceil(rivals.waiting + 1));
        Acquisition { demand, acquired: Vec::new(), share, from: 0, reads: 0, is_over: false }
    }

    /// The offset from which the attempt needs batches, and how many bytes of them are likely to be enough.
    #[must_use]
    pub fn next_read(&self, acquisition: &Acquisition) -> Option<(Offset, usize)> {
        let (wanted, upto) = (acquisition.wanted().min(self.supply()), self.delivery_end());
        if wanted == 0 || acquisition.has_more_to_read() {
            return None;
        }
        let available = self.unfinished.in_phase(Phase::Available, acquisition.from..upto).next();
        let offsets = available.map_or(self.end..upto, |(offsets, _)| offsets);
        let bytes = usize::try_from(wanted.min(count(&offsets)) + 1).unwrap_or(usize::MAX);
        // Reads grow while they find nothing, so that a long aborted transaction is passed quickly.
        let least =
            READ_BYTES_MIN << if acquisition.acquired.is_empty() { acquisition.reads.min(6) } else { 0 };
        let bytes = bytes.saturating_mul(self.record_bytes).max(acquisition.demand.bytes_min);
        // No batch may be in a response twice.
        (!offsets.is_empty() && offsets.start >= acquisition.from)
            .then_some((offsets.start, bytes.clamp(least, READ_BYTES_MAX)))
    }

    /// Acquires records of `batches`, which are all that the log has within `read`. The state may have changed since
    /// `next_read`.
    pub fn acquire(
        &mut self,
        now_ms: u64,
        acquisition: &mut Acquisition,
        read: Range<Offset>,
        batches: &[BatchSpan],
    ) {
        let holder = Holder { member: acquisition.demand.member, is_inherited: false };
        let holder = self.holders.number_for(holder, |number| self.unfinished.locks_of(number) == 0);
        let bytes: usize = batches.iter().map(|batch| batch.bytes).sum();
        let is_too_little = !acquisition.demand.has_records
            && bytes < acquisition.demand.bytes_min
            && read.end >= self.visible_end()
            && batches.iter().any(|batch| batch.has_records);
        acquisition.reads += 1;
        let Some(holder) = holder.filter(|_| !is_too_little) else {
            acquisition.is_over = true;
            return;
        };
        if let Some(records) = batches.iter().map(|batch| count(&batch.offsets)).sum::<u64>().checked_sub(1) {
            self.record_bytes = (bytes as u64).div_ceil(records + 1) as usize;
        }
        let read = read.start..read.end.min(self.delivery_end());
        let (taken, absent) = self.choose(acquisition, read, batches);
        let expires_ms = now_ms + self.settings.lock_ms;
        let locked = |state: State| State {
            holder,
            deliveries: state.deliveries.saturating_add(1),
            ..state.to(Phase::Acquired, expires_ms)
        };
        self.change(&absent, &mut |_, _, state| Some(state).filter(|it| it.phase != Phase::Available));
        self.change(&taken, &mut |_, _, state| Some(locked(state)));
        self.forget_reacquired(acquisition.demand.member, &taken);
        let new =
            taken.iter().map(|offsets| (overlap(offsets, &(self.end..Offset::MAX)), locked(State::NEW)));
        self.unfinished.extend(&new.collect::<Vec<_>>());
        self.end = taken.last().into_iter().chain(absent.last()).fold(self.end, |end, it| end.max(it.end));
        self.is_changed |= !taken.is_empty() || !absent.is_empty();
    }

    /// Undoes an acquisition whose records the member will never get. That uses up no delivery.
    pub fn take_back(&mut self, member: MemberKey, acquired: &[Acquired]) {
        let (holders, own) = (std::mem::take(&mut self.holders), Holder { member, is_inherited: false });
        let ranges: Vec<_> = acquired.iter().map(|it| it.offsets.clone()).collect();
        self.change(&ranges, &mut |index, offsets, state| {
            // The count differs if a later fetch of the member has acquired the record again.
            let is_meant = state.phase == Phase::Acquired
                && (holders.holder(state.holder), state.deliveries) == (own, acquired[index].delivery_count);
            let (deliveries, records) = (state.deliveries.saturating_sub(1), count(&offsets));
            let before =
                State { deliveries, ..state.to(Phase::Available, if deliveries > 0 { records } else { 0 }) };
            Some(if is_meant { before } else { state })
        });
        self.holders = holders;
    }

    /// Returns the offsets that the member gets, and the offsets that turn out to have no record.
    fn choose(
        &mut self,
        acquisition: &mut Acquisition,
        read: Range<Offset>,
        batches: &[BatchSpan],
    ) -> (Vec<Range<Offset>>, Vec<Range<Offset>>) {
        let (mut taken, mut absent, mut at) = (Vec::<Range<Offset>>::new(), Vec::new(), read.start);
        let mut free_locks = self.free_locks();
        let after_last = BatchSpan { offsets: read.end..Offset::MAX, ..BatchSpan::default() };
        let batches = batches.iter().filter(|batch| batch.has_records).chain([&after_last]);
        let mut paid = None;
        for (batch, run) in batches.flat_map(|it| it.runs_from(read.start).iter().map(move |run| (it, run))) {
            if acquisition.wanted() == 0 || free_locks == 0 {
                break;
            }
            let offsets = overlap(run, &read);
            absent.extend(Some(at..offsets.start.min(read.end)).filter(|gap| !gap.is_empty()));
            at = at.max(offsets.end);
            let new = Some((self.end.max(offsets.start)..offsets.end, State::NEW))
                .filter(|(new, _)| !new.is_empty());
            for (available, state) in self.unfinished.in_phase(Phase::Available, offsets).chain(new) {
                let isolated = self.isolated_records(state);
                let records = count(&available)
                    .min(acquisition.wanted())
                    .min(free_locks)
                    .min(isolated.unwrap_or(u64::MAX));
                let demand = &mut acquisition.demand;
                let is_cut = batch.is_compressed && !demand.is_exact && records < count(&available);
                let is_paid = paid == Some(batch.offsets.start);
                if !is_paid && demand.has_records && (batch.bytes > demand.bytes || is_cut) {
                    // The response is full. Reading the other partitions would cost a batch each, mostly in vain.
                    (acquisition.is_over, demand.records) = (true, 0);
                }
                acquisition.is_over |= isolated.is_some() && demand.has_records;
                if acquisition.is_over || records == 0 {
                    break;
                }
                if !is_paid {
                    paid = Some(batch.offsets.start);
                    demand.bytes = demand.bytes.saturating_sub(batch.bytes);
                }
                let part = available.start..available.start + records.cast_signed();
                acquisition.add(part.clone(), state.deliveries.saturating_add(1));
                self.counts.delivered += records;
                self.counts.redelivered += if state.deliveries > 0 { records } else { 0 };
                free_locks -= records;
                match taken.last_mut() {
                    Some(last) if last.end == part.start => last.end = part.end,
                    _ => taken.push(part),
                }
                if isolated.is_some() {
                    (acquisition.is_over, acquisition.demand.records) = (true, 0);
                }
            }
        }
        acquisition.from = at;
        (taken, absent)
    }

    /// How many records may be delivered with one that has come back often. `None` for no limit.
    ///
    /// A record that kills its consumer raises the delivery counts of its neighbours too. So from half of the limit on,
    /// each delivery has half as many records as the one before, and the last has one (KAFKA-17541).
    fn isolated_records(&self, state: State) -> Option<u64> {
        let limit = self.settings.deliveries_max;
        let is_suspect = limit > 2 && state.deliveries >= limit.div_ceil(2);
        is_suspect.then(|| if state.deliveries >= limit - 1 { 1 } else { (state.value / 2).max(1) })
    }
}
