//! Handles batches that weren't acknowledged: they are sent again in order, to the new leader if it has changed, or
//! given up.

use super::{LoadProducer, Partitions, ProducerState, SEQUENCE_GAP_ATTEMPTS_MAX, add_sequence, nanos};
use crate::engine::batch_pool::SealedBatch;
use ringlog_admin::retry::{RETRY_PAUSE, is_retriable};
use ringlog_base::{ErrorCode, Order};
use ringlog_io::Runtime as _;
use std::collections::VecDeque;
use std::rc::Rc;

impl LoadProducer {
    /// Handles a failed batch. `error` is `None` if its connection ended without a response.
    pub(super) fn handle_failed(
        &self,
        state: &mut ProducerState,
        batch: SealedBatch,
        error: Option<i16>,
        now: u64,
    ) {
        if let Some(code) = error {
            *self.ctx.measures.borrow_mut().counts.errors.entry(code).or_default() += 1;
        }
        self.ctx.leaders.refresh();
        let known = error.and_then(ErrorCode::from_code);
        let idempotent = self.producer_id.get().0 >= 0;
        let lost_id = idempotent
            && match known {
                Some(ErrorCode::UnknownProducerId | ErrorCode::InvalidProducerEpoch) => true,
                Some(ErrorCode::OutOfOrderSequenceNumber) => batch.attempts >= SEQUENCE_GAP_ATTEMPTS_MAX,
                _ => false,
            };
        let overdue = now.saturating_sub(batch.created) > nanos(self.ctx.load.delivery_timeout);
        let again = lost_id || error.is_none_or(is_retriable);
        if again && !overdue && !self.ctx.closing.get() {
            self.ctx.measures.borrow_mut().counts.retries += 1;
            if lost_id {
                self.needs_producer_id.set(true);
            }
            let slot = &mut state.partitions[batch.part];
            state.muted += usize::from(!std::mem::replace(&mut slot.muted, true));
            slot.retry.push(batch);
            return;
        }
        // Giving up a batch leaves a gap in the sequence numbers, so the broker would reject later batches. A new
        // producer ID restarts the numbers.
        if idempotent {
            self.needs_producer_id.set(true);
        }
        self.give_up(state, batch);
    }

    fn give_up(&self, state: &mut ProducerState, batch: SealedBatch) {
        let count = batch.count as u64;
        self.ctx.measures.borrow_mut().counts.given_up += count;
        if batch.due_times.is_empty() {
            self.ctx.count_unfinished(batch.created, count);
        }
        batch.due_times.iter().for_each(|due| self.ctx.count_unfinished(*due, 1));
        if self.ctx.plan.track_acks {
            let part = u32::try_from(batch.part).unwrap_or(0);
            self.ctx.ledger.borrow_mut().give_up(part, self.id, batch.first_number, count);
        }
        self.release(state, batch);
    }

    /// Once a partition that was paused by a failure has no batches in flight, waits for the retry backoff and resends
    /// the failed batches in order.
    pub(super) fn unmute_when_idle(self: &Rc<Self>, state: &mut ProducerState, part: usize) {
        let slot = &mut state.partitions[part];
        if slot.muted && slot.in_flight == 0 {
            let producer = Rc::clone(self);
            let world = self.ctx.world.clone();
            self.ctx.world.spawn(async move {
                world.sleep(RETRY_PAUSE).await;
                producer.unmute(part);
            });
        }
    }

    fn unmute(self: &Rc<Self>, part: usize) {
        let mut state = self.state.borrow_mut();
        let slot = &mut state.partitions[part];
        if !slot.muted || slot.in_flight > 0 {
            return;
        }
        slot.muted = false;
        let mut again = std::mem::take(&mut slot.retry);
        state.muted -= 1;
        again.order_by_key(|batch| batch.first_number);
        let leader = self.ctx.leaders.of(part);
        if leader < 0 {
            state.leaderless.extend(again);
            self.ctx.leaders.refresh();
            return;
        }
        let sender = self.sender(leader);
        state.partitions[part].queued += u32::try_from(again.len()).unwrap_or(0);
        let mut queue = sender.queue.borrow_mut();
        again.into_iter().rev().for_each(|batch| queue.push_front(batch));
        sender.resume(self.ctx.now());
    }

    /// Called when leaders have changed: moves waiting batches to the senders of their new leaders.
    pub(in crate::engine) fn reroute(self: &Rc<Self>) {
        let mut state = self.state.borrow_mut();
        let mut moved = std::mem::take(&mut state.leaderless);
        for sender in self.senders() {
            let mut queue = sender.queue.borrow_mut();
            let (stay, go): (VecDeque<SealedBatch>, VecDeque<SealedBatch>) =
                queue.drain(..).partition(|batch| self.ctx.leaders.of(batch.part) == sender.broker);
            *queue = stay;
            go.iter().for_each(|batch| state.partitions[batch.part].queued -= 1);
            moved.extend(go);
        }
        for batch in moved {
            self.enqueue(&mut state, batch);
        }
        // Restore the order: a moved batch may be older than batches that were already in the queue.
        for sender in self.senders() {
            sender.queue.borrow_mut().make_contiguous().order_by_key(|batch| batch.first_number);
        }
        drop(state);
        self.resume_senders();
    }

    /// Starts over with a new producer ID: all waiting batches get new sequence numbers. No batch may be in flight.
    pub(in crate::engine) fn restart_with_producer_id(self: &Rc<Self>, producer_id: i64, epoch: i16) {
        let mut state = self.state.borrow_mut();
        self.producer_id.set((producer_id, epoch));
        state.partitions.slots.iter_mut().for_each(|slot| slot.sequence = 0);
        let mut senders = self.senders();
        let restamp = |batch: &mut SealedBatch, partitions: &mut Partitions| {
            let slot = &mut partitions[batch.part];
            let before = batch.wire_bytes();
            batch.restamp(producer_id, epoch, slot.sequence);
            assert_eq!(before, batch.wire_bytes());
            slot.sequence = add_sequence(slot.sequence, batch.count);
        };
        // Within a partition, failed batches come first, then batches that wait for a leader, and then queued batches.
        for part in state.partitions.parts.clone() {
            let mut again = std::mem::take(&mut state.partitions[part].retry);
            again.order_by_key(|batch| batch.first_number);
            again.iter_mut().for_each(|batch| restamp(batch, &mut state.partitions));
            state.partitions[part].retry = again;
        }
        let mut leaderless = std::mem::take(&mut state.leaderless);
        leaderless.iter_mut().for_each(|batch| restamp(batch, &mut state.partitions));
        state.leaderless = leaderless;
        for sender in &mut senders {
            sender.queue.borrow_mut().iter_mut().for_each(|batch| restamp(batch, &mut state.partitions));
        }
        drop(state);
        self.needs_producer_id.set(false);
        self.resume_senders();
    }

    /// Gives up all records that were due and aren't acknowledged. Called when the clients close.
    pub(in crate::engine) fn give_up_all(self: &Rc<Self>) {
        let ctx = &self.ctx;
        self.senders().iter().for_each(|sender| sender.fail_in_flight(self));
        let mut state = self.state.borrow_mut();
        let mut rest = std::mem::take(&mut state.leaderless);
        for sender in self.senders() {
            rest.extend(sender.queue.borrow_mut().drain(..));
        }
        for part in state.partitions.parts.clone() {
            rest.append(&mut state.partitions[part].retry);
            rest.extend(self.seal(&mut state, part, ctx.now()));
            state.partitions[part].queued = 0;
        }
        for batch in rest {
            self.give_up(&mut state, batch);
        }
        if ctx.load.rate.is_open() {
            // A full buffer has kept these records from being created.
            let (start, limit) = (ctx.start.get(), std::mem::take(&mut state.records_left));
            let mut count = |due, count| ctx.count_unfinished(start + due, count);
            state.schedule.take_until(ctx.end().saturating_sub(start), limit, &mut count);
        }
        self.wake_senders();
    }
}
