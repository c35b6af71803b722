//! Group commit: one write of a journal entry makes the appends of all partitions in a lane durable.
//!
//! Appends that arrive during a write form the next entry, so a slower device leads to larger groups. An entry that has
//! grown large is written while earlier writes are still in progress, which keeps both the device and the shard busy. A
//! small entry waits, because many small writes would cost more than they gain.

use super::owner::{FlushTimes, StorageEvent};
use super::shared::Engine;
use crate::RETRY_PAUSE;
use crate::journal::{EntryWrite, Lane};
use futures_lite::future::or;
use ringlog_base::{Offset, Order, TopicPartition};
use ringlog_io::LocalBoxFuture;
use ringlog_log::journal::LANES;
use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

/// Maximum number of entries of a lane that are being written at a time.
const WRITES_MAX: usize = 4;

/// An entry of this size is written without waiting for the writes in progress.
const OVERLAP_BYTES: usize = 128 << 10;

/// The task that writes the entries.
pub(super) struct Committer {
    engine: Rc<Engine>,
    /// For each lane, when the entry that takes batches was first found waiting.
    waiting_since: [Cell<Option<Duration>>; LANES],
    /// The number of appended pieces at which the planner has to look again.
    plan_at: Cell<u64>,
    /// A reusable buffer for the list of end offsets in a `StorageEvent`.
    ends: Cell<Vec<(TopicPartition, Offset)>>,
}

impl Committer {
    pub(super) fn new(engine: Rc<Engine>) -> Self {
        let (waiting_since, plan_at, ends) = Default::default();
        Committer { engine, waiting_since, plan_at, ends }
    }

    /// Writes the appended batches, until the shard ends.
    pub(super) async fn commit_task(self) {
        let (engine, world) = (&self.engine, &self.engine.world);
        let mut writes: Vec<LocalBoxFuture<'_, ()>> = Vec::with_capacity(WRITES_MAX);
        loop {
            let pause = loop {
                match self.begin_any_write() {
                    Ok(write) => writes.push(Box::pin(self.write_entry(write))),
                    Err(pause) => break pause,
                }
            };
            let any_ends = poll_fn(|context| {
                let before = writes.len();
                writes.retain_mut(|write| write.as_mut().poll(context).is_pending());
                if writes.len() < before { Poll::Ready(()) } else { Poll::Pending }
            });
            let appended = async {
                engine.signals.commit_due.notified().await;
                // Let the other requests of this event-loop iteration append their batches, so that they join the entry.
                let is_small = |it: &Lane| {
                    it.tail().next().is_some_and(|(entry, is_full)| !is_full && entry.size() < OVERLAP_BYTES)
                };
                if engine.journal.lanes.all().iter().any(is_small) {
                    world.yield_now().await;
                }
            };
            match pause {
                Some(pause) => or(or(any_ends, appended), world.sleep(pause)).await,
                None => or(any_ends, appended).await,
            }
        }
    }

    /// Seals an entry that is due. The lane that has waited longest comes first, because the disk may limit commits.
    ///
    /// # Errors
    /// No entry is due. The error has the time until the next entry is, unless all entries wait for events.
    fn begin_any_write(&self) -> Result<EntryWrite, Option<Duration>> {
        if self.engine.life.has_failed() || !self.engine.journal.lanes.has_unsealed() {
            return Err(None);
        }
        let (now, mut pause) = (self.engine.world.mono(), None::<Duration>);
        let mut lanes: [usize; LANES] = std::array::from_fn(|lane| lane);
        lanes.order_by_key(|lane| self.waiting_since[*lane].get().unwrap_or(now));
        for lane in lanes {
            match self.begin_write(lane, now) {
                Ok(write) => return Ok(write),
                Err(until_due) => pause = pause.into_iter().chain(until_due).min(),
            }
        }
        Err(pause)
    }

    fn begin_write(&self, lane: usize, now: Duration) -> Result<EntryWrite, Option<Duration>> {
        let (engine, lanes) = (&self.engine, &self.engine.journal.lanes);
        let (size, is_full, writing, follows_other) = {
            let lanes = lanes.all();
            let (entry, is_full) = lanes[lane].tail().next().ok_or(None)?;
            (entry.size(), is_full, lanes[lane].tail().writing(), entry.follows_other(&lanes))
        };
        if (writing > 0 || follows_other) && engine.journal.unwritten.is_stuck() {
            engine.stall_appends(lane);
        }
        let since = self.waiting_since[lane].get().unwrap_or(now);
        self.waiting_since[lane].set(Some(since));
        if follows_other || writing >= WRITES_MAX || (writing > 0 && !is_full && size < OVERLAP_BYTES) {
            return Err(None);
        }
        let due = engine.disk.next_commit().max(since + engine.conf.commit_delay);
        if now < due && !is_full && !engine.life.is_stopping() {
            return Err(Some(due - now));
        }
        let Some(write) = lanes.lane_mut(lane).begin_write(now) else {
            engine.signals.files_due.notify();
            engine.stall_appends(lane);
            return Err(None);
        };
        self.waiting_since[lane].set(None);
        engine.disk.begin_commit(now, engine.journal.unwritten.bytes());
        let mut ends = self.ends.take();
        {
            let lanes = lanes.all();
            let sealed = lanes[lane]
                .tail()
                .last_sealed()
                .ends()
                .filter(|(part, _)| engine.logs.writer_of(part).is_some());
            ends.extend(sealed.map(|(part, end)| (part.segment.partition, end.next)));
        }
        self.report_ends(ends, |ends| StorageEvent::Sealed(ends));
        Ok(write)
    }

    async fn write_entry(&self, write: EntryWrite) {
        let (engine, lane) = (&self.engine, usize::from(write.address.chain().lane));
        let begun = engine.world.mono();
        let mut outcome = write.run().await;
        // A file system that copies on write needs space even for blocks that are allocated.
        while let Some(error) = outcome.as_ref().err().filter(|error| error.is_shortage()) {
            engine.shortage.note_journal_error(Some(error));
            engine.stall_appends(lane);
            engine.world.sleep(RETRY_PAUSE).await;
            if !engine.saves_space() {
                outcome = write.run().await.inspect(|()| engine.shortage.note_journal_error(None));
            }
        }
        if let Err(error) = outcome {
            return engine.fail_log_dir(&error);
        }
        let now = engine.world.mono();
        engine.note_commit(write.bytes(), begun, now);
        engine.journal.lanes.lane_mut(lane).end_write(write);
        while !engine.life.has_failed() && self.end_entry(lane, now) {}
        engine.signals.flushed.notify();
        let pieces = engine.journal.unwritten.pieces();
        if pieces >= self.plan_at.get() || engine.journal.unwritten.waits_for_space() {
            self.plan_at.set(pieces + engine.journal.limits().replay_pieces / 16);
            engine.signals.plan_due.notify();
        }
    }

    /// Updates the logs whose batches a lane's oldest entry has made durable, and reports them. Returns false if that
    /// entry isn't written yet.
    fn end_entry(&self, lane: usize, now: Duration) -> bool {
        let (engine, lanes) = (&self.engine, &self.engine.journal.lanes);
        let Some(entry) = lanes.lane_mut(lane).pop_durable() else { return false };
        let mut ends = self.ends.take();
        for (part, end) in entry.ends() {
            if let Some(mut log) = engine.logs.writer_of(part) {
                log.note_durable(part.segment.base_offset, end);
                // The copy in the other directory lacks these batches, and may be the valid log by now.
                ends.extend((!log.is_departing()).then_some((part.segment.partition, end.next)));
            }
        }
        let begun = entry.sealed().map_or(now, |(_, begun)| begun);
        engine.metrics.count_flush(ends.len(), now - begun);
        engine.journal.cache_entry(&entry);
        if lanes.all()[lane].chain().needs_attention(entry.address()..entry.end()) {
            engine.signals.files_due.notify();
        }
        lanes.lane_mut(lane).recycle(entry);
        let times = FlushTimes { begun, written: begun, durable: now };
        self.report_ends(ends, |ends| StorageEvent::Durable { ends, times });
        true
    }

    /// Reports an event with offsets, unless the list is empty. Keeps the list's buffer for the next event.
    fn report_ends(
        &self,
        mut ends: Vec<(TopicPartition, Offset)>,
        event: impl FnOnce(&[(TopicPartition, Offset)]) -> StorageEvent<'_>,
    ) {
        if !ends.is_empty() {
            self.engine.report(event(&ends));
        }
        ends.clear();
        self.ends.set(ends);
    }
}
