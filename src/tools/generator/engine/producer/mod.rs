//! A producer: assigns records to batches and batches to requests, and handles the results. This module never waits;
//! the I/O is in `sender`.

mod retry;

use super::batch_pool::{NewRecord, OpenBatch, SealedBatch};
use super::context::ThreadContext;
use super::sender::BrokerSender;
use crate::arrival::Schedule;
use crate::job::Acks;
use crate::shape::{KeyDistribution, KeySampler, write_key};
use crate::verify::RecordStamp;
use ringlog_base::random::Random;
use ringlog_base::{ErrorCode, SortedMap};
use ringlog_client::partition_of;
use ringlog_rt::AutoResetEvent;
use ringlog_wire::batch::BatchHeaderFields;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ops::{Index, IndexMut, Range};
use std::rc::Rc;
use std::time::Duration;

/// Attempts after which an idempotent producer that gets OUT_OF_ORDER_SEQUENCE_NUMBER requests a new producer ID.
const SEQUENCE_GAP_ATTEMPTS_MAX: u32 = 5;

/// Maximum number of queued batches to examine in search of a batch that can be sent.
const SEARCH_MAX: usize = 256;

/// Maximum number of records that a closed loop generates in one attempt to fill a batch.
const FILL_MAX: usize = 20_000;

/// Maximum number of records added before the task yields, so that acknowledgements are processed too.
const TAKE_MAX: usize = 2_000;

/// One producer's state of a partition.
#[derive(Default)]
struct ProducerPartition {
    /// The sequence number to write into the next record's verification stamp (`RecordStamp`).
    next_number: u64,
    /// Producer sequence number of the next record.
    sequence: i32,
    open: Option<OpenBatch>,
    /// Number of batches in a sender's queue.
    queued: u32,
    /// Number of batches in flight.
    in_flight: u32,
    /// The broker to which the in-flight batches were sent. Until they are answered, no batch goes to another broker,
    /// because records could be reordered.
    broker: i32,
    /// Failed batches. They are sent again when the partition has no batch in flight.
    retry: Vec<SealedBatch>,
    muted: bool,
    /// The number of the latest Produce request that is closed to this partition, because the request already contains
    /// one of the partition's batches or has skipped one.
    last_request: u64,
}

/// The partitions of a producer's topics, by their indexes among all partitions of the run.
struct Partitions {
    parts: Range<usize>,
    slots: Vec<ProducerPartition>,
}

impl Partitions {
    fn after(&self, part: usize) -> usize {
        if part + 1 == self.parts.end { self.parts.start } else { part + 1 }
    }
}

impl Index<usize> for Partitions {
    type Output = ProducerPartition;

    fn index(&self, part: usize) -> &ProducerPartition {
        &self.slots[part - self.parts.start]
    }
}

impl IndexMut<usize> for Partitions {
    fn index_mut(&mut self, part: usize) -> &mut ProducerPartition {
        &mut self.slots[part - self.parts.start]
    }
}

struct ProducerState {
    schedule: Schedule,
    random: Random,
    keys: KeySampler,
    key: Vec<u8>,
    partitions: Partitions,
    /// The partition of the next batch, for records without keys.
    next_partition: usize,
    /// Partitions with an open batch and the time at which it was opened, oldest first. Entries may be outdated.
    lingering: VecDeque<(usize, u64)>,
    /// Total size of the closed batches that are neither acknowledged nor given up.
    buffered: usize,
    /// Number of records that may still be produced.
    records_left: u64,
    requests: u64,
    muted: usize,
    /// When the producer's buffer last went from full to having room.
    space_since: u64,
    was_full: bool,
    /// Batches for partitions without a leader.
    leaderless: Vec<SealedBatch>,
}

/// A producer.
pub(super) struct LoadProducer {
    pub(super) ctx: Rc<ThreadContext>,
    pub(super) id: u32,
    /// The indexes of the topics to which the producer writes.
    pub(super) topics: Range<usize>,
    state: RefCell<ProducerState>,
    senders: RefCell<SortedMap<i32, Rc<BrokerSender>>>,
    /// Producer ID and epoch; -1 each if the producer isn't idempotent.
    pub(super) producer_id: Cell<(i64, i16)>,
    /// Whether the producer needs a new producer ID before it sends anything else.
    pub(super) needs_producer_id: Cell<bool>,
    pub(super) requests_producer_id: Cell<bool>,
    pub(super) in_flight: Cell<u32>,
    /// Set when the buffer has room for records again.
    pub(super) buffer_space: AutoResetEvent,
    is_bounded: bool,
    is_done: Cell<bool>,
}

/// A batch that may be added to a request.
#[derive(Clone, Copy)]
struct BatchCandidate {
    /// Index of the partition.
    part: usize,
    /// Size of the batch; 0 while the batch is still open.
    bytes: usize,
}

/// What the task that produces records must wait for.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum WaitFor {
    /// The given time.
    Time(u64),
    /// Room in the buffer, which acknowledgements provide.
    BufferSpace,
    /// The producer has ended, so there is nothing to wait for.
    Nothing,
}

impl LoadProducer {
    /// Creates producer `id`, which sends at most `records_left` records. `first` returns, for a partition, the
    /// sequence number for the first record's verification stamp.
    pub(super) fn new(
        ctx: &Rc<ThreadContext>,
        id: u32,
        records_left: Option<u64>,
        first: impl Fn(usize) -> u64,
    ) -> Self {
        let load = &ctx.load;
        let topics = load.topics_of(id);
        let parts = ctx.parts_of(&topics);
        let slot = |part| ProducerPartition { next_number: first(part), ..ProducerPartition::default() };
        // Producers that began side by side would write to the same few partitions at any time.
        let next_partition = parts.start + id as usize * parts.len() / load.producers as usize;
        let partitions = Partitions { slots: parts.clone().map(slot).collect(), parts };
        LoadProducer {
            ctx: Rc::clone(ctx),
            id,
            topics,
            state: RefCell::new(ProducerState {
                schedule: Schedule::new(&load.rate, id, load.producers, load.seed),
                random: Random::stream(load.seed, 0x6b65 + u64::from(id)),
                keys: KeySampler::new(load.keys),
                key: vec![0; load.key_bytes],
                partitions,
                next_partition,
                lingering: VecDeque::new(),
                buffered: 0,
                records_left: records_left.unwrap_or(u64::MAX),
                requests: 0,
                muted: 0,
                space_since: 0,
                was_full: false,
                leaderless: Vec::new(),
            }),
            senders: RefCell::default(),
            producer_id: Cell::new((-1, -1)),
            needs_producer_id: Cell::new(false),
            requests_producer_id: Cell::new(false),
            in_flight: Cell::new(0),
            buffer_space: AutoResetEvent::default(),
            is_bounded: records_left.is_some(),
            is_done: Cell::new(false),
        }
    }

    pub(super) fn senders(&self) -> Vec<Rc<BrokerSender>> {
        self.senders.borrow().values().cloned().collect()
    }

    /// Returns the sender for a broker, and creates it if necessary.
    pub(super) fn sender(self: &Rc<Self>, broker: i32) -> Rc<BrokerSender> {
        let known = self.senders.borrow().get(&broker).cloned();
        known.unwrap_or_else(|| {
            let sender = BrokerSender::start(self, broker);
            self.senders.borrow_mut().insert(broker, Rc::clone(&sender));
            sender
        })
    }

    /// Adds the records that are due and returns what to wait for next.
    pub(super) fn add_due_records(self: &Rc<Self>, now: u64) -> WaitFor {
        let (start, end) = (self.ctx.start.get(), self.ctx.end());
        let mut state = self.state.borrow_mut();
        let limit = self.ctx.load.buffer_bytes;
        for _ in 0..TAKE_MAX {
            let due = start + state.schedule.due();
            if due >= end || state.records_left == 0 {
                let open = state.lingering.iter().any(|(part, _)| state.partitions[*part].open.is_some());
                drop(state);
                self.wake_senders();
                return if open { WaitFor::Time(now + 1_000_000) } else { WaitFor::Nothing };
            }
            if state.buffered >= limit {
                state.was_full = true;
                return WaitFor::BufferSpace;
            }
            if due > now {
                let lingers = self.linger_end(&state);
                drop(state);
                return WaitFor::Time(match lingers {
                    Some(end) if end > now => due.min(end),
                    Some(_) => {
                        self.wake_senders();
                        due
                    }
                    None => due,
                });
            }
            if std::mem::take(&mut state.was_full) {
                state.space_since = now;
            }
            state.schedule.advance();
            self.add_record(&mut state, now, Some(due));
        }
        WaitFor::Time(now)
    }

    /// When the linger time of the oldest open batch ends.
    fn linger_end(&self, state: &ProducerState) -> Option<u64> {
        let linger = nanos(self.ctx.load.linger);
        let fresh = |(part, opened): &&(usize, u64)| {
            state.partitions[*part].open.as_ref().is_some_and(|open| open.opened == *opened)
        };
        state.lingering.iter().find(fresh).map(|(_, opened)| opened + linger)
    }

    fn wake_senders(&self) {
        self.senders.borrow().values().for_each(|sender| sender.wake.set());
    }

    fn resume_senders(&self) {
        self.senders.borrow().values().for_each(|sender| sender.resume(self.ctx.now()));
    }

    /// Adds one record to its partition's open batch.
    fn add_record(self: &Rc<Self>, state: &mut ProducerState, now: u64, due: Option<u64>) {
        let (part, key) = self.choose_partition(state);
        if state.partitions[part].open.is_none() {
            state.partitions[part].open = Some(self.ctx.open_batch(now));
            state.lingering.push_back((part, now));
        }
        let ProducerState { partitions, records_left, space_since, .. } = state;
        let slot = &mut partitions[part];
        let Some(open) = &mut slot.open else { return };
        open.lateness = open.lateness.max(due.map_or(0, |due| now.saturating_sub(due.max(*space_since))));
        let sequence = slot.next_number + open.count() as u64;
        let due_ns = self.ctx.epoch_ns(due.unwrap_or(now));
        let stamp = RecordStamp { run: self.ctx.plan.run, producer: self.id, sequence, due_ns };
        let full = self.ctx.batch_pool.push(open, &NewRecord { stamp, key, due });
        if self.ctx.plan.track_acks && self.ctx.plan.target.cleanup.compacts {
            open.keys.push(key);
        }
        *records_left -= 1;
        if full {
            // A full batch no longer lingers. If each record fills a batch, that batch is the last entry in the queue.
            if state.lingering.back().is_some_and(|(last, _)| *last == part) {
                state.lingering.pop_back();
            }
            if let Some(batch) = self.seal(state, part, now) {
                self.enqueue(state, batch);
            }
        }
    }

    /// Chooses the partition and key of the next record.
    fn choose_partition(&self, state: &mut ProducerState) -> (usize, u64) {
        if self.ctx.load.keys == KeyDistribution::None {
            return (state.next_partition, 0);
        }
        let key = state.keys.draw(&mut state.random);
        let ProducerState { key: bytes, partitions, .. } = state;
        write_key(key, bytes);
        (partitions.parts.start + partition_of(bytes, partitions.slots.len()), key)
    }

    fn seal(&self, state: &mut ProducerState, part: usize, now: u64) -> Option<SealedBatch> {
        let slot = &mut state.partitions[part];
        let open = slot.open.take()?;
        let (id, epoch) = self.producer_id.get();
        let sequence = if id < 0 { -1 } else { slot.sequence };
        let timestamp = self.ctx.timestamp(now);
        let count = open.count();
        let stamp = BatchHeaderFields { timestamp, producer: (id, epoch, sequence), transactional: false };
        let mut batch = self.ctx.batch_pool.seal(open, part, slot.next_number, &stamp);
        batch.ready = now;
        slot.next_number += count as u64;
        slot.sequence = add_sequence(slot.sequence, count);
        state.buffered += batch.wire_bytes();
        self.ctx.pending.set(self.ctx.pending.get() + 1);
        if state.next_partition == part {
            state.next_partition = state.partitions.after(part);
        }
        Some(batch)
    }

    fn enqueue(self: &Rc<Self>, state: &mut ProducerState, batch: SealedBatch) {
        let leader = self.ctx.leaders.of(batch.part);
        if leader < 0 {
            self.ctx.leaders.refresh();
            state.leaderless.push(batch);
            return;
        }
        let sender = self.sender(leader);
        state.partitions[batch.part].queued += 1;
        sender.queue.borrow_mut().push_back(batch);
        sender.wake.set();
    }

    /// Collects the batches of a sender's next request. The result is empty if there is nothing to send.
    pub(super) fn next_request(
        self: &Rc<Self>,
        sender: &BrokerSender,
        now: u64,
        request: &mut Vec<SealedBatch>,
    ) {
        let mut state = self.state.borrow_mut();
        state.requests += 1;
        self.take_queued(&mut state, sender, request);
        let open_loop = self.ctx.load.rate.is_open();
        if open_loop || self.ctx.load.keys != KeyDistribution::None {
            self.take_lingering(&mut state, sender, now, request);
        }
        if request.is_empty() && !open_loop && now < self.ctx.end() {
            self.fill(&mut state, sender, now);
            self.take_queued(&mut state, sender, request);
        }
        for batch in request.iter_mut() {
            state.partitions[batch.part].in_flight += 1;
            state.partitions[batch.part].broker = sender.broker;
            if batch.attempts == 0 {
                batch.first_sent = now;
            }
            batch.attempts += 1;
        }
        self.in_flight.set(self.in_flight.get() + u32::try_from(request.len()).unwrap_or(0));
        self.report_if_done(&state, now);
    }

    fn fits(
        &self,
        state: &ProducerState,
        sender: &BrokerSender,
        batch: BatchCandidate,
        request: &[SealedBatch],
    ) -> bool {
        let slot = &state.partitions[batch.part];
        let held: usize = request.iter().map(SealedBatch::wire_bytes).sum();
        !slot.muted
            && (slot.in_flight == 0 || slot.broker == sender.broker)
            && slot.last_request != state.requests
            && (request.is_empty() || held + batch.bytes <= self.ctx.load.request_max)
    }

    fn take_queued(&self, state: &mut ProducerState, sender: &BrokerSender, request: &mut Vec<SealedBatch>) {
        let limit = self.ctx.load.partitions_per_request;
        let mut queue = sender.queue.borrow_mut();
        let mut at = 0;
        while at < queue.len() && request.len() < limit && (at < SEARCH_MAX || state.muted > 0) {
            let part = queue[at].part;
            let batch = BatchCandidate { part, bytes: queue[at].wire_bytes() };
            if !self.fits(state, sender, batch, request) {
                // A later batch of the same partition must not overtake this batch.
                state.partitions[part].last_request = state.requests;
                at += 1;
                continue;
            }
            let taken = if at == 0 { queue.pop_front() } else { queue.remove(at) };
            state.partitions[part].queued -= 1;
            state.partitions[part].last_request = state.requests;
            request.extend(taken);
        }
    }

    /// Adds the open batches whose linger time has passed, or all open batches once the phase is over.
    fn take_lingering(
        &self,
        state: &mut ProducerState,
        sender: &BrokerSender,
        now: u64,
        request: &mut Vec<SealedBatch>,
    ) {
        let limit = self.ctx.load.partitions_per_request;
        let over = now >= self.ctx.end() || state.records_left == 0;
        let linger = if over { 0 } else { nanos(self.ctx.load.linger) };
        let mut at = 0;
        while at < state.lingering.len() && request.len() < limit {
            let (part, opened) = state.lingering[at];
            let slot = &state.partitions[part];
            if slot.open.as_ref().is_none_or(|open| open.opened != opened) {
                state.lingering.remove(at);
                continue;
            }
            if opened + linger > now {
                break;
            }
            let elsewhere = self.ctx.leaders.of(part) != sender.broker;
            let batch = BatchCandidate { part, bytes: 0 };
            if elsewhere || slot.queued > 0 || !self.fits(state, sender, batch, request) {
                at += 1;
                continue;
            }
            state.lingering.remove(at);
            state.partitions[part].last_request = state.requests;
            if let Some(mut batch) = self.seal(state, part, now) {
                batch.ready = opened + linger;
                request.push(batch);
            }
        }
    }

    /// Generates records for the next request of a closed loop.
    fn fill(self: &Rc<Self>, state: &mut ProducerState, sender: &BrokerSender, now: u64) {
        if self.ctx.load.keys != KeyDistribution::None {
            for _ in 0..FILL_MAX {
                if state.records_left == 0
                    || !sender.queue.borrow().is_empty()
                    || state.buffered >= self.ctx.load.buffer_bytes
                {
                    break;
                }
                self.add_record(state, now, None);
                // The last records stay in open batches, and an idle sender wouldn't look for them.
                if state.records_left == 0 {
                    self.wake_senders();
                }
            }
            return;
        }
        let mut made = 0;
        for _ in 0..state.partitions.slots.len() {
            if made == self.ctx.load.partitions_per_request || state.records_left == 0 {
                break;
            }
            let part = state.next_partition;
            let busy = state.partitions[part].muted || state.partitions[part].queued > 0;
            if self.ctx.leaders.of(part) != sender.broker || busy {
                state.next_partition = state.partitions.after(part);
                continue;
            }
            let mut open = self.ctx.open_batch(now);
            let next = state.partitions[part].next_number;
            let due_ns = self.ctx.epoch_ns(now);
            for sequence in next..next.saturating_add(state.records_left) {
                let stamp = RecordStamp { run: self.ctx.plan.run, producer: self.id, sequence, due_ns };
                if self.ctx.batch_pool.push(&mut open, &NewRecord { stamp, key: 0, due: None }) {
                    break;
                }
            }
            state.records_left -= open.count() as u64;
            state.partitions[part].open = Some(open);
            if let Some(batch) = self.seal(state, part, now) {
                self.enqueue(state, batch);
            }
            made += 1;
        }
    }

    /// Handles the result of a batch. `error` is `None` if its connection ended without a response.
    pub(super) fn handle_result(
        self: &Rc<Self>,
        batch: SealedBatch,
        error: Option<i16>,
        base_offset: i64,
        now: u64,
    ) {
        self.in_flight.set(self.in_flight.get() - 1);
        let part = batch.part;
        let mut state = self.state.borrow_mut();
        state.partitions[part].in_flight -= 1;
        match error {
            Some(0) => self.handle_acknowledged(&mut state, batch, base_offset, now),
            Some(code) if ErrorCode::from_code(code) == Some(ErrorCode::DuplicateSequenceNumber) => {
                self.ctx.measures.borrow_mut().counts.known_already += 1;
                self.handle_acknowledged(&mut state, batch, base_offset, now);
            }
            other => self.handle_failed(&mut state, batch, other, now),
        }
        let slot = &state.partitions[part];
        if slot.in_flight == 0 && self.ctx.leaders.of(part) != slot.broker {
            // The sender for the new leader may have waited for this batch.
            self.resume_senders();
        }
        self.unmute_when_idle(&mut state, part);
        self.report_if_done(&state, now);
    }

    fn handle_acknowledged(&self, state: &mut ProducerState, batch: SealedBatch, base_offset: i64, now: u64) {
        let count = batch.count as u64;
        {
            let mut measures = self.ctx.measures.borrow_mut();
            measures.counts.acked.add(count, batch.value_bytes);
            measures.counts.acked_wire_bytes += batch.wire_bytes() as u64;
            measures.service.saturating_record_n(now - batch.first_sent, count);
            if batch.due_times.is_empty() {
                measures.ack.saturating_record_n(now.saturating_sub(batch.created), count);
            }
            for due in &batch.due_times {
                measures.ack.saturating_record(now.saturating_sub(*due));
                measures.delay.saturating_record(batch.first_sent.saturating_sub(*due));
            }
        }
        let (ctx, part, length) = (&self.ctx, batch.part, count.cast_signed());
        let end = match ctx.load.acks {
            Acks::None => Some(ctx.phase.add_sent(part, length)),
            _ => (base_offset >= 0).then_some(base_offset + length),
        };
        if ctx.plan.track_acks {
            let mut ledger = ctx.ledger.borrow_mut();
            ledger.acknowledge(part as u32, self.id, batch.first_number, count);
            end.into_iter()
                .for_each(|end| ledger.acknowledge_offsets(part as u32, end - length..end, &batch.keys));
        }
        if let Some(end) = end.filter(|_| ctx.plan.awaits_receipts()) {
            ctx.phase.note_acked(part, end);
            ctx.unreceived.borrow_mut().add(part, end, count, batch.first_due());
        }
        self.release(state, batch);
    }

    /// Releases the memory of a finished batch.
    fn release(&self, state: &mut ProducerState, batch: SealedBatch) {
        state.buffered -= batch.wire_bytes();
        self.ctx.pending.set(self.ctx.pending.get() - 1);
        self.ctx.batch_pool.recycle(batch);
        if state.was_full {
            self.buffer_space.set();
        }
    }

    /// Reports a producer with a record limit as done when it has nothing left to send and nothing in flight.
    fn report_if_done(&self, state: &ProducerState, now: u64) {
        let idle = || self.in_flight.get() == 0 && state.buffered == 0;
        if self.is_bounded && state.records_left == 0 && !self.is_done.get() && idle() {
            let open = state.partitions.slots.iter().any(|slot| slot.open.is_some());
            if !open {
                self.is_done.set(true);
                self.ctx.phase.producer_done(now);
            }
        }
    }
}

/// Adds `count` to a producer sequence number, which wraps from 2^31-1 to 0.
pub(super) fn add_sequence(sequence: i32, count: usize) -> i32 {
    sequence.wrapping_add(i32::try_from(count).unwrap_or(0)) & i32::MAX
}

pub(super) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::add_sequence;

    #[test]
    fn sequence_numbers_wrap_to_zero() {
        assert_eq!(add_sequence(5, 10), 15);
        assert_eq!(add_sequence(i32::MAX - 1, 1), i32::MAX);
        assert_eq!(add_sequence(i32::MAX, 1), 0);
        assert_eq!(add_sequence(i32::MAX - 2, 10), 7);
    }
}
