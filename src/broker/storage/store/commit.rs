//! Group commit: one write of a journal entry makes the appends of all partitions of this shard durable.
//!
//! Appends that arrive during a write form the next entry, so a slower device leads to larger groups. An entry that has
//! grown large is written while earlier writes are still in progress, which keeps both the device and the shard busy. A
//! small entry waits, because many small writes would cost more than they gain.

use super::engine::Engine;
use super::owner::{FlushTimes, StoreEvent};
use crate::RETRY_PAUSE;
use crate::journal::{Chain, EntryWrite};
use crate::status::LogState;
use futures_lite::future::or;
use ringlog_io::World;
use ringlog_log::scheduler::DiskLoad;
use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

/// Maximum number of entries that are being written at a time.
const WRITES_MAX: usize = 4;

/// An entry of this size is written without waiting for the writes in progress.
const OVERLAP_BYTES: usize = 128 << 10;

/// For an entry up to this size, a flush that has to change the file's metadata takes much longer than the write.
const SMALL_BYTES: usize = 32 << 10;

/// The state of the group commits.
#[derive(Default)]
pub(super) struct Commits {
    /// When the entry that takes batches was first found waiting.
    waiting_since: Cell<Option<Duration>>,
    /// No entry is written before this time, so that sorting can keep up.
    not_before: Cell<Duration>,
    /// The next entry waits for a file.
    pub(super) lacks_file: Cell<bool>,
    /// When the disk last completed something, or had nothing to do.
    pub(super) last_progress: Cell<Duration>,
    /// Whether the disk has made no progress for too long.
    is_hanging: Cell<bool>,
}

impl<W: World> Engine<W> {
    /// Writes the appended batches, until the shard ends.
    pub(super) async fn commit_task(self: Rc<Self>) {
        let mut writes: Vec<Pin<Box<dyn Future<Output = ()> + '_>>> = Vec::with_capacity(WRITES_MAX);
        loop {
            let pause = loop {
                match self.begin_write() {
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
                self.signals.commit_due.notified().await;
                // Let the other requests of this event-loop iteration append their batches, so that they join the entry.
                if self
                    .journal
                    .tail
                    .borrow()
                    .next()
                    .is_some_and(|(entry, is_full)| !is_full && entry.size() < OVERLAP_BYTES)
                {
                    self.world.yield_now().await;
                }
            };
            match pause {
                Some(pause) => or(or(any_ends, appended), self.world.sleep(pause)).await,
                None => or(any_ends, appended).await,
            }
        }
    }

    /// Wakes the task that makes appended batches durable, if there are any.
    pub(super) fn request_commit(&self) {
        if self.journal.tail.borrow().next().is_some() {
            self.signals.commit_due.notify();
        }
    }

    /// Seals the next entry if it is due.
    ///
    /// # Errors
    /// No entry is due. The error has the time until the next entry is, unless that entry waits for an event.
    fn begin_write(&self) -> Result<EntryWrite<W::Files>, Option<Duration>> {
        let (address, size, is_full, writing) = {
            let tail = self.journal.tail.borrow();
            let (entry, is_full) = tail.next().filter(|_| !self.has_failed.get()).ok_or(None)?;
            (entry.address, entry.size(), is_full, tail.writing())
        };
        if writing > 0 && self.unwritten.is_stuck.get() {
            self.stall_appends();
        }
        let now = self.world.mono();
        let since = self.commits.waiting_since.get().unwrap_or(now);
        self.commits.waiting_since.set(Some(since));
        if writing >= WRITES_MAX || (writing > 0 && !is_full && size < OVERLAP_BYTES) {
            return Err(None);
        }
        let due = self.disk.borrow().next_commit().max(since + self.conf.commit_delay);
        let due = if is_full { now } else { due }.max(self.commits.not_before.get());
        if now < due && !self.is_stopping.get() {
            return Err(Some(due - now));
        }
        if !self.find_file(address, size, now) {
            self.stall_appends();
            return Err(None);
        }
        self.commits.waiting_since.set(None);
        self.commits.not_before.set(now + self.pause_for_sorting(size));
        self.disk.borrow_mut().begin_commit(now);
        let (write, mut ends) = (self.journal.begin_write(now), self.ends.take());
        let (tail, table) = (self.journal.tail.borrow(), self.table.borrow());
        let sealed = tail.last_sealed().ends().map(|(segment, end)| (segment.partition, end.next));
        ends.extend(sealed.filter(|(key, _)| table.logs.contains_key(key)));
        drop((tail, table));
        self.report_ends(ends, |ends| StoreEvent::Sealed(ends));
        Ok(write)
    }

    /// Makes sure that the open file has room for an entry. Returns false if the entry has to wait for a file.
    fn find_file(&self, address: u64, size: usize, now: Duration) -> bool {
        let chain = &mut *self.journal.chain.borrow_mut();
        let is_light = size <= SMALL_BYTES && self.disk.borrow().load() != DiskLoad::Busy;
        let has_faster =
            |chain: &Chain<_>| chain.spares.front().is_some_and(|it| it.is_written() && it.is_idle());
        if let Some(open) = chain.open_file() {
            let position = address - open.start;
            if position + size as u64 <= open.size
                && !(is_light && position >= open.written && has_faster(chain))
            {
                return true;
            }
            chain.close_file();
        }
        let may_grow = chain.extents < self.sizes.extents_max || self.journal.tail.borrow().is_within_batch();
        let has_file = may_grow && chain.open_next(address, now);
        self.unwritten.is_over_limit.set(chain.exceeds(self.conf.journal_bytes));
        // A file that is closed may be due for sorting, and the spare file has to be replaced.
        if !self.commits.lacks_file.replace(!has_file) || has_file {
            self.signals.files_due.notify();
            self.signals.sort_due.notify();
        }
        has_file
    }

    async fn write_entry(&self, write: EntryWrite<W::Files>) {
        let begun = self.world.mono();
        let mut outcome = write.run().await;
        // A file system that copies on write needs space even for blocks that are allocated.
        while let Some(error) = outcome.as_ref().err().filter(|error| error.is_shortage()) {
            self.shortage.note_journal_error(Some(error));
            self.stall_appends();
            self.world.sleep(RETRY_PAUSE).await;
            if !self.saves_space() {
                outcome = write.run().await.inspect(|()| self.shortage.note_journal_error(None));
            }
        }
        if let Err(error) = outcome {
            return self.fail_log_dir(&error);
        }
        let now = self.world.mono();
        self.commits.last_progress.set(now);
        self.note_commit(write.bytes(), begun, now);
        self.journal.tail.borrow_mut().end_write(write.address);
        drop(write);
        while !self.has_failed.get() && self.end_entry(now) {}
        self.signals.flushed.notify();
    }

    /// Updates the logs whose batches the oldest entry has made durable, and reports them. Returns false if that entry
    /// isn't written yet.
    fn end_entry(&self, now: Duration) -> bool {
        let Some(entry) = self.journal.tail.borrow_mut().pop_durable() else { return false };
        let (mut ends, mut table) = (self.ends.take(), self.table.borrow_mut());
        for (segment, end) in entry.ends() {
            if let Some(stored) =
                table.logs.get_mut(&segment.partition).filter(|it| it.state() != LogState::Offline)
            {
                stored.log.note_durable(segment.base_offset, end);
                ends.push((segment.partition, end.next));
            }
        }
        drop(table);
        let begun = entry.sealed().map_or(now, |(_, begun)| begun);
        self.metrics.count_flush(ends.len(), now - begun);
        self.journal.cache_entry(&entry);
        self.journal.tail.borrow_mut().recycle(entry);
        let times = FlushTimes { begun, written: begun, durable: now };
        self.report_ends(ends, |ends| StoreEvent::Durable { ends, times });
        true
    }

    /// Checks whether the disk makes progress, and reports a change.
    pub(super) fn detect_disk_hang(&self) {
        let (commits, now) = (&self.commits, self.world.mono());
        if self.journal.tail.borrow().is_empty() || self.unwritten.is_stuck.get() {
            commits.last_progress.set(now);
        }
        let stalled_for = now.saturating_sub(commits.last_progress.get());
        let hangs = stalled_for > self.conf.hang_timeout;
        if commits.is_hanging.replace(hangs) == hangs {
            return;
        }
        match hangs {
            true => tracing::error!(
                ?stalled_for,
                "the disk hangs: asking for other leaders of this broker's partitions"
            ),
            false => tracing::info!("the disk works again"),
        }
        self.report(StoreEvent::DiskHangs(hangs));
    }
}
