//! Group commit: one write of a journal entry makes the appends of all partitions in a stream durable.
//!
//! Appends that arrive during a write form the next entry, so a slower device leads to larger groups. An entry that has
//! grown large is written while earlier writes are still in progress, which keeps both the device and the shard busy. A
//! small entry waits, because many small writes would cost more than they gain.

use crate::files::RETRY_PAUSE;
use crate::journal::{EntryWrite, Journal, Stream};
use crate::log::Appender;
use crate::state::{Dir, DiskState, Engine, OpenLogs, Shortage, StorageEvent};
use futures_lite::future::or;
use ringlog_base::{Offset, Order, TopicPartition};
use ringlog_io::LocalBoxFuture;
use ringlog_log::journal::STREAMS;
use ringlog_metrics::FlushTimes;
use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

/// Maximum number of entries of a stream that are being written at a time.
const WRITES_MAX: usize = 4;

/// An entry of this size is written without waiting for the writes in progress.
const OVERLAP_BYTES: usize = 128 << 10;

/// The task that writes the entries.
pub(super) struct Committer {
    dir: Rc<Dir>,
    journal: Rc<Journal>,
    logs: Rc<OpenLogs>,
    disk: Rc<DiskState>,
    shortage: Rc<Shortage>,
    /// For each stream, the time since which its next entry has been waiting to be written.
    waiting_since: [Cell<Option<Duration>>; STREAMS],
    /// The number of appended fragments at which the planner has to look again.
    plan_at: Cell<u64>,
    /// A reusable buffer for the list of end offsets in a `StorageEvent`.
    ends: Cell<Vec<(TopicPartition, Offset)>>,
}

impl Committer {
    pub(super) fn new(engine: &Engine) -> Self {
        let Engine { dir, journal, logs, disk, shortage, .. } = engine.clone();
        Committer {
            dir,
            journal,
            logs,
            disk,
            shortage,
            waiting_since: Default::default(),
            plan_at: Cell::default(),
            ends: Cell::default(),
        }
    }

    /// Writes the appended batches, until the shard ends.
    pub(super) async fn commit_task(self) {
        let world = &self.dir.world;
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
                self.dir.signals.commit_due.notified().await;
                // Let the other requests of this event-loop iteration append their batches, so that they join the entry.
                let is_small = |it: &Stream| {
                    it.tail().next().is_some_and(|(entry, is_full)| !is_full && entry.size() < OVERLAP_BYTES)
                };
                if self.journal.streams.all().iter().any(is_small) {
                    world.yield_now().await;
                }
            };
            match pause {
                Some(pause) => or(or(any_ends, appended), world.sleep(pause)).await,
                None => or(any_ends, appended).await,
            }
        }
    }

    /// Seals an entry that is due. The stream that has waited longest comes first, because the disk may limit commits.
    ///
    /// # Errors
    /// No entry is due. The error has the time until the next entry is, unless all entries wait for events.
    fn begin_any_write(&self) -> Result<EntryWrite, Option<Duration>> {
        if self.dir.life.has_failed() || !self.journal.streams.has_unsealed() {
            return Err(None);
        }
        let (now, mut pause) = (self.dir.world.mono(), None::<Duration>);
        let mut streams: [usize; STREAMS] = std::array::from_fn(|stream| stream);
        streams.order_by_key(|stream| self.waiting_since[*stream].get().unwrap_or(now));
        for stream in streams {
            match self.begin_write(stream, now) {
                Ok(write) => return Ok(write),
                Err(until_due) => pause = pause.into_iter().chain(until_due).min(),
            }
        }
        Err(pause)
    }

    fn begin_write(&self, stream: usize, now: Duration) -> Result<EntryWrite, Option<Duration>> {
        let streams = &self.journal.streams;
        let (size, is_full, writing, follows_other) = {
            let streams = streams.all();
            let (entry, is_full) = streams[stream].tail().next().ok_or(None)?;
            (entry.size(), is_full, streams[stream].tail().writing(), entry.follows_other(&streams))
        };
        if (writing > 0 || follows_other) && self.journal.backlog.is_stuck() {
            self.shortage.stall_appends(stream);
        }
        let since = self.waiting_since[stream].get().unwrap_or(now);
        self.waiting_since[stream].set(Some(since));
        if follows_other || writing >= WRITES_MAX || (writing > 0 && !is_full && size < OVERLAP_BYTES) {
            return Err(None);
        }
        let due = self.disk.next_commit().max(since + self.dir.conf.commit_delay);
        if now < due && !is_full && !self.dir.life.is_stopping() {
            return Err(Some(due - now));
        }
        let Some(write) = streams.stream_mut(stream).begin_write(now) else {
            self.dir.signals.files_due.notify();
            self.shortage.stall_appends(stream);
            return Err(None);
        };
        self.waiting_since[stream].set(None);
        self.disk.begin_commit(now, self.journal.backlog.bytes());
        let mut ends = self.ends.take();
        {
            let streams = streams.all();
            let sealed = streams[stream]
                .tail()
                .last_sealed()
                .ends()
                .filter(|(part, _)| self.logs.writer_of(part).is_some());
            ends.extend(sealed.map(|(part, end)| (part.segment.partition, end.next)));
        }
        self.report_ends(ends, |ends| StorageEvent::Sealed(ends));
        Ok(write)
    }

    async fn write_entry(&self, write: EntryWrite) {
        let stream = usize::from(write.address.chain().stream);
        let begun = self.dir.world.mono();
        let mut outcome = write.run().await;
        // A file system that copies on write needs space even for blocks that are allocated.
        while let Some(error) = outcome.as_ref().err().filter(|error| error.is_shortage()) {
            self.shortage.note_journal_error(Some(error));
            self.shortage.stall_appends(stream);
            self.dir.world.sleep(RETRY_PAUSE).await;
            if !self.shortage.saves_space() {
                outcome = write.run().await.inspect(|()| self.shortage.note_journal_error(None));
            }
        }
        if let Err(error) = outcome {
            return self.dir.fail(&error);
        }
        let now = self.dir.world.mono();
        self.disk.note_commit(write.bytes(), begun, now);
        self.journal.streams.stream_mut(stream).end_write(write);
        while !self.dir.life.has_failed() && self.end_entry(stream, now) {}
        self.dir.signals.flushed.notify();
        let fragments = self.journal.backlog.fragments();
        if fragments >= self.plan_at.get() || self.journal.backlog.waits_for_space() {
            self.plan_at.set(fragments + self.journal.limits().replay_fragments / 16);
            self.dir.signals.plan_due.notify();
        }
    }

    /// Updates the logs whose batches a stream's oldest entry has made durable, and reports them. Returns false if that
    /// entry isn't written yet.
    fn end_entry(&self, stream: usize, now: Duration) -> bool {
        let streams = &self.journal.streams;
        let Some(entry) = streams.stream_mut(stream).pop_durable() else { return false };
        let mut ends = self.ends.take();
        for (part, end) in entry.ends() {
            if let Some(mut log) = self.logs.writer_of(part) {
                Appender::of(&mut log).note_durable(part.segment.base_offset, end);
                // The copy in the other directory lacks these batches, and may be the valid log by now.
                if !log.is_departing() {
                    ends.push((part.segment.partition, end.next));
                }
            }
        }
        let begun = entry.sealed().map_or(now, |(_, begun)| begun);
        self.dir.metrics.count_flush(ends.len(), now - begun);
        self.journal.cache_entry(&entry);
        if streams.all()[stream].chain().needs_attention(entry.address()..entry.end()) {
            self.dir.signals.files_due.notify();
        }
        streams.stream_mut(stream).recycle(entry);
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
            self.dir.report(event(&ends));
        }
        ends.clear();
        self.ends.set(ends);
    }
}
