//! Decides which records a fetch gets. The caller reads what `next_read` asks for and passes the batches to `acquire`,
//! until `next_read` asks for nothing.

use super::SharePartition;
use super::members::{Holder, MemberKey};
use super::unfinished::{Phase, State, count, overlap};
use ringlog_base::Offset;
use std::ops::Range;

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
    /// Whether `records` is a strict limit (KIP-1206). Otherwise the last batch may be completed.
    pub is_exact: bool,
    /// A range in the response ends with the batch in which it reaches this many records.
    pub range_records: u64,
    /// Whether another partition has given records. Without any, the first batch may exceed `bytes`.
    pub has_records: bool,
}

/// One batch of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchSpan {
    pub offsets: Range<Offset>,
    pub bytes: usize,
    /// False for a marker, an empty batch, and a batch of an aborted transaction that the group doesn't read.
    pub has_records: bool,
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
    pub(super) fn member(&self) -> MemberKey {
        self.demand.member
    }

    /// Whether the attempt has ended only because it has read so often.
    pub(super) fn has_more_to_read(&self) -> bool {
        self.reads == READS_MAX
    }

    fn wanted(&self) -> u64 {
        if self.is_over { 0 } else { self.share.min(self.demand.records) }
    }

    fn add(&mut self, offsets: Range<Offset>, delivery_count: u8) {
        let Demand { is_exact, range_records, .. } = self.demand;
        self.share -= count(&offsets);
        self.demand.records = self.demand.records.saturating_sub(count(&offsets));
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
            false if self.is_full() => self.visible_end().min(self.end),
            false => self.visible_end(),
        }
    }

    /// About how many records could be acquired now.
    pub(super) fn supply(&self) -> u64 {
        let free_locks = self.settings.locks_max.saturating_sub(self.unfinished.count(Phase::Acquired));
        free_locks.min(self.unfinished.count(Phase::Available) + count(&(self.end..self.delivery_end())))
    }

    /// Begins an attempt. The member's share is an equal part of the locks among all members that work or wait, and an
    /// equal part of the present supply among those that wait.
    pub fn begin_acquisition(&mut self, demand: Demand) -> Acquisition {
        self.release_inherited(demand.member);
        let ((waiting, active), supply) =
            (self.members.others(demand.member, &self.unfinished), self.supply());
        // With order by key, the keys limit the work, and a member would otherwise keep as many as it once got.
        let work = match self.settings.is_ordered {
            true => supply + self.unfinished.count(Phase::Acquired),
            false => self.settings.locks_max,
        };
        let share = match active {
            // A lone member gets whole batches even beyond the limit on locks, as in Apache Kafka.
            0 if supply > 0 && !demand.is_exact => u64::MAX,
            _ => work.div_ceil(active + 1).min(supply.div_ceil(waiting + 1)),
        };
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
        let holder = Holder { member: acquisition.member(), is_inherited: false };
        let holder = self.members.number_for(holder, |number| self.unfinished.locks_of(number) == 0);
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
        let new =
            taken.iter().map(|offsets| (overlap(offsets, &(self.end..Offset::MAX)), locked(State::NEW)));
        self.unfinished.extend(&new.collect::<Vec<_>>());
        self.end = taken.last().into_iter().chain(absent.last()).fold(self.end, |end, it| end.max(it.end));
        self.changes += u64::from(!taken.is_empty() || !absent.is_empty());
    }

    /// Returns the offsets that the member gets, and the offsets that turn out to have no record.
    fn choose(
        &mut self,
        acquisition: &mut Acquisition,
        read: Range<Offset>,
        batches: &[BatchSpan],
    ) -> (Vec<Range<Offset>>, Vec<Range<Offset>>) {
        let (mut taken, mut absent, mut at) = (Vec::<Range<Offset>>::new(), Vec::new(), read.start);
        let mut free_locks = self.settings.locks_max.saturating_sub(self.unfinished.count(Phase::Acquired));
        let after_last = BatchSpan { offsets: read.end..Offset::MAX, bytes: 0, has_records: true };
        for batch in batches.iter().filter(|batch| batch.has_records).chain([&after_last]) {
            if acquisition.wanted() == 0 || free_locks == 0 {
                break;
            }
            let offsets = overlap(&batch.offsets, &read);
            absent.extend(Some(at..offsets.start.min(read.end)).filter(|gap| !gap.is_empty()));
            at = at.max(offsets.end);
            let new = Some((self.end.max(offsets.start)..offsets.end, State::NEW))
                .filter(|(new, _)| !new.is_empty());
            let mut is_paid = false;
            for (available, state) in self.unfinished.in_phase(Phase::Available, offsets).chain(new) {
                let demand = &mut acquisition.demand;
                let isolated = self.isolated_records(state);
                if !is_paid && demand.has_records && batch.bytes > demand.bytes {
                    // The response is full. Reading the other partitions would cost a batch each, mostly in vain.
                    (acquisition.is_over, demand.records) = (true, 0);
                }
                acquisition.is_over |= isolated.is_some() && demand.has_records;
                let limit = if demand.is_exact { demand.records.min(free_locks) } else { u64::MAX };
                let records =
                    count(&available).min(limit).min(acquisition.share).min(isolated.unwrap_or(u64::MAX));
                if acquisition.is_over || records == 0 {
                    break;
                }
                if !std::mem::replace(&mut is_paid, true) {
                    demand.bytes = demand.bytes.saturating_sub(batch.bytes);
                }
                let part = available.start..available.start + records.cast_signed();
                acquisition.add(part.clone(), state.deliveries.saturating_add(1));
                self.counts.delivered += records;
                self.counts.redelivered += if state.deliveries > 0 { records } else { 0 };
                free_locks = free_locks.saturating_sub(records);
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
