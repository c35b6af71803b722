//! Group commit by the journal: a single write makes the small appends of all partitions of this shard durable.
//!
//! Appends that arrive during a write form the next entry. Partitions with many new bytes are written to their files
//! instead (`commit`), and so is everything while the journal isn't ready or has no room.

use super::engine::{Engine, Table};
use super::owner::{FlushTimes, StoreEvent};
use crate::StorageError;
use crate::journal::{EntryWrite, Journal, ProgressFile, Replayed};
use crate::log::{JournaledPart, PartitionLog};
use crate::status::{Claim, LogState};
use futures_lite::future::or;
use ringlog_base::TopicPartition;
use ringlog_io::{Files, World};
use ringlog_log::journal::{END_BYTES, JournalMark, journal_name, progress_name};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Time between two attempts to create the journal's file.
const CREATE_PAUSE: Duration = Duration::from_secs(10);

/// Space that a partition with a few small batches needs: the header and a block.
const FILE_BYTES_MIN: u64 = 8 << 10;

/// The progress file is updated after `QUIET` without new durable writes, and under load at least every
/// `PROGRESS_AGE_MAX`.
const QUIET: Duration = Duration::from_millis(50);
const PROGRESS_AGE_MAX: Duration = Duration::from_secs(1);

/// Maximum number of log ends that one journal entry records.
const ENDS_PER_ENTRY_MAX: usize = 4096;

/// The journal of this shard.
pub(super) struct ShardJournal<F: Files> {
    /// The open journal; `None` until its file is ready.
    open: RefCell<Option<Journal<F>>>,
    /// The number of journal entries that were begun, and the number that are durable.
    begun: Cell<u64>,
    ended: Cell<u64>,
    /// What the replay of all journals found when this process started.
    replayed: RefCell<Arc<Replayed>>,
    /// The progress file, which exists while the journal is open.
    progress: RefCell<Option<Rc<ProgressFile<F>>>>,
    /// Partitions that were flushed without the journal, and whose new end offsets aren't in a journal entry yet.
    flushed: RefCell<BTreeSet<TopicPartition>>,
    /// Whether the next entry must record the ends of the logs.
    ends_due: Cell<bool>,
    /// The log directory has failed, so the journal may hold the only copy of some records.
    has_failed: Cell<bool>,
}

impl<F: Files> Default for ShardJournal<F> {
    fn default() -> Self {
        ShardJournal {
            open: RefCell::default(),
            begun: Cell::default(),
            ended: Cell::default(),
            replayed: RefCell::default(),
            progress: RefCell::default(),
            flushed: RefCell::default(),
            ends_due: Cell::default(),
            has_failed: Cell::default(),
        }
    }
}

impl<F: Files> ShardJournal<F> {
    /// The first journal entry that can contain batches appended from now on. `None` without a journal.
    pub(super) fn next_entry(&self) -> Option<JournalMark> {
        let next = self.open.borrow().as_ref().map(Journal::next)?;
        // If the entry in progress can't be written, its number is used again.
        let in_progress = self.begun.get() - self.ended.get();
        Some(JournalMark { sequence: next.sequence - in_progress, ..next })
    }

    pub(super) fn note_replayed(&self, replayed: Arc<Replayed>) {
        *self.replayed.borrow_mut() = replayed;
    }

    pub(super) fn replayed(&self) -> Arc<Replayed> {
        self.replayed.borrow().clone()
    }

    /// Records that batches of these partitions have become durable without the journal.
    pub(super) fn note_flushed(&self, partitions: &[TopicPartition]) {
        if self.open.borrow().is_some() {
            self.flushed.borrow_mut().extend(partitions);
        }
    }

    /// Notes that the log directory has failed. The journal is then never closed.
    pub(super) fn note_failure(&self) {
        self.has_failed.set(true);
    }

    /// The oldest entry whose space isn't free.
    pub(super) fn oldest_entry(&self) -> u64 {
        self.open.borrow().as_ref().map_or(u64::MAX, Journal::oldest)
    }

    /// The used share of the file, in percent.
    pub(super) fn used_percent(&self) -> u64 {
        self.open.borrow().as_ref().map_or(0, Journal::used_percent)
    }

    /// The number of journal entries that were begun.
    pub(super) fn begun(&self) -> u64 {
        self.begun.get()
    }

    /// The number of entries that are durable.
    pub(super) fn ended(&self) -> u64 {
        self.ended.get()
    }
}

/// An entry with the batches of several partitions.
struct PendingEntry<F: Files> {
    write: EntryWrite<F>,
    parts: Vec<(TopicPartition, JournaledPart)>,
    /// Guards that prevent the truncation or removal of the logs whose end offsets the entry records.
    _named: Vec<Claim>,
    begun: Duration,
}

impl<W: World> Engine<W> {
    /// Makes appended batches durable, until the shard ends.
    pub(super) async fn journal_task(self: Rc<Self>) {
        or(self.recovered(), self.write_without_journal()).await;
        if !self.open_journal().await {
            return self.write_without_journal().await;
        }
        self.world.spawn(self.clone().progress_task());
        loop {
            self.signals.journal_due.notified().await;
            // Let the other requests of this event-loop iteration append their batches, so that they join the entry.
            self.world.yield_now().await;
            while self.write_entry().await {}
        }
    }

    /// Records what is durable, so that a restart detects lost data. The journal's newest entry is recorded in the
    /// progress file, and the end offsets of logs that bypassed the journal are recorded in a journal entry. No request
    /// waits for these writes.
    async fn progress_task(self: Rc<Self>) {
        let (journal, world) = (&self.journal, &self.world);
        let work = || journal.ended() + self.commits.ended();
        let (mut recorded, mut recorded_at) = (0, None);
        loop {
            let is_due = || journal.ended() != recorded || !journal.flushed.borrow().is_empty();
            self.signals.flushed.until(is_due).await;
            // The first progress after an idle period is recorded at once, so that a restart detects a stale copy of
            // the journal from that period.
            let (latest, mut seen) = (recorded_at.map_or(Duration::ZERO, |at| at + PROGRESS_AGE_MAX), None);
            while seen.replace(work()) != Some(work()) && world.mono() < latest {
                world.sleep(QUIET).await;
            }
            recorded_at = Some(world.mono());
            let open = journal.next_entry().zip(journal.progress.borrow().clone());
            let Some((next, progress)) = open.filter(|_| !self.is_stopping.get()) else { return };
            if !journal.flushed.borrow().is_empty() {
                journal.ends_due.set(true);
                self.signals.journal_due.notify();
            }
            let durable = JournalMark { sequence: next.sequence - 1, ..next };
            if std::mem::replace(&mut recorded, journal.ended()) != recorded
                && let Err(error) = progress.advance(durable).await
            {
                tracing::debug!(%error, "the journal's progress isn't recorded");
            }
        }
    }

    /// Sends all batches directly to the segment files.
    async fn write_without_journal(&self) {
        loop {
            self.signals.journal_due.notified().await;
            self.bypass_journal();
        }
    }

    fn bypass_journal(&self) {
        let mut table = self.table.borrow_mut();
        let small = std::mem::take(&mut table.dirty.small);
        table.dirty.large.extend(small);
        self.signals.flush_due.notify();
    }

    /// Opens or creates the journal. Returns false if this broker runs without a journal.
    async fn open_journal(&self) -> bool {
        let (files, size) = (self.world.files(), self.conf.journal_bytes);
        if size == 0 {
            return false;
        }
        let (dir, shard) = (&self.conf.dir, self.conf.shard.0);
        let (path, progress_path) = (dir.join(journal_name(shard)), dir.join(progress_name(shard)));
        loop {
            let attempt = async {
                files.create_dir(dir).await?;
                let journal = Journal::open(files, &path, size, self.world.random()).await?;
                let progress =
                    ProgressFile::create(files, &progress_path, &journal, self.conf.shards).await?;
                Ok::<_, StorageError>((journal, progress))
            };
            let outcome = or(async { Some(attempt.await) }, async {
                self.write_without_journal().await;
                None
            });
            match outcome.await {
                Some(Ok((journal, progress))) => {
                    *self.journal.progress.borrow_mut() = Some(Rc::new(progress));
                    *self.journal.open.borrow_mut() = Some(journal);
                    return true;
                }
                Some(Err(error)) if error.is_shortage() => {
                    if let Some(suppressed) = self.may_log("journal") {
                        tracing::warn!(%error, suppressed, "no room for the journal: small batches are slower");
                    }
                    let pause = self.world.sleep(CREATE_PAUSE);
                    or(pause, self.write_without_journal()).await;
                }
                Some(Err(error)) => {
                    self.fail_log_dir(&error);
                    return false;
                }
                None => return false,
            }
        }
    }

    /// Writes the small appends of all partitions as one entry. Returns false if no append was waiting.
    async fn write_entry(&self) -> bool {
        if !self.has_room_for_journaled() {
            self.bypass_journal();
        }
        let Some(entry) = self.begin_entry() else { return false };
        self.journal.begun.set(self.journal.begun.get() + 1);
        let outcome = entry.write.run().await;
        self.journal.ended.set(self.journal.ended.get() + 1);
        match outcome {
            Ok(()) => self.end_entry(entry),
            Err(error) if error.is_shortage() => self.give_up_entry(&entry),
            Err(error) => {
                *self.journal.open.borrow_mut() = None;
                self.fail_log_dir(&error);
            }
        }
        self.signals.flushed.notify();
        self.continue_write_behind();
        true
    }

    /// Whether the journal can accept batches: it has room itself, and the disk has room to write them to the segment
    /// files later.
    fn has_room_for_journaled(&self) -> bool {
        let is_full = self.journal.open.borrow().as_ref().is_none_or(Journal::is_full);
        !is_full && self.space.get().1 >= 0 && !self.is_disk_nearly_full()
    }

    /// Whether the disk may soon lack the space to write the journaled batches to the segment files.
    pub(super) fn is_disk_nearly_full(&self) -> bool {
        let (_, usable) = self.space.get();
        let files = self.table.borrow().write_behind.partitions() as u64 * FILE_BYTES_MIN;
        // All shards use the same disk.
        let needed = (2 * self.conf.journal_bytes + files) * u64::from(self.conf.shards);
        u64::try_from(usable).is_ok_and(|usable| usable < needed)
    }

    /// Adds the ends of flushed logs to the entry that is being built, if they are due. Returns a claim on each log.
    fn add_ends(&self, journal: &mut Journal<W::Files>, table: &mut Table<W::Files>) -> Vec<Claim> {
        if !self.journal.ends_due.take() {
            return Vec::new();
        }
        let (mut flushed, sequence) = (self.journal.flushed.borrow_mut(), journal.next().sequence);
        let count = flushed.len().min(ENDS_PER_ENTRY_MAX);
        if !journal.has_room(count * END_BYTES) {
            return Vec::new();
        }
        let end = |key| {
            let (end, claim) = table.logs.get_mut(&key)?.log.end_for_journal(sequence)?;
            Some(((key, end), claim))
        };
        let (ends, claims): (Vec<_>, Vec<_>) =
            std::iter::from_fn(|| flushed.pop_first()).take(count).filter_map(end).unzip();
        self.journal.ends_due.set(!flushed.is_empty());
        if !ends.is_empty() {
            journal.entry.push_ends(&ends);
        }
        claims
    }

    /// Takes the small appends of all partitions. `None` if there is nothing to write.
    fn begin_entry(&self) -> Option<PendingEntry<W::Files>> {
        let mut open = self.journal.open.borrow_mut();
        let journal = open.as_mut()?;
        let mut guard = self.table.borrow_mut();
        let table = &mut *guard;
        let (sequence, mut sealed) = (journal.next().sequence, self.ends.take());
        journal.entry.begin();
        let small = std::mem::take(&mut table.dirty.small);
        let mut parts = Vec::with_capacity(small.len());
        for key in small {
            let Some(stored) = table.logs.get_mut(&key) else { continue };
            let dirty_bytes = stored.log.dirty_bytes();
            if stored.state() == LogState::Offline || dirty_bytes == 0 {
                continue;
            }
            if !stored.log.can_be_journaled() {
                // The end of the flush in progress triggers the next entry.
                table.dirty.small.insert(key);
                continue;
            }
            if !journal.has_room(dirty_bytes) {
                // Batches that don't even fit into an empty entry go directly to the segment file.
                let next = if parts.is_empty() { &mut table.dirty.large } else { &mut table.dirty.small };
                next.insert(key);
                continue;
            }
            let add = |log: &mut PartitionLog<_>| log.add_to_journal(&mut journal.entry, sequence);
            let part = table.write_behind.track(key, &mut stored.log, add);
            sealed.push((key, part.upto));
            table.write_after_journal(key);
            parts.push((key, part));
        }
        let named = self.add_ends(journal, table);
        let oldest = table.write_behind.oldest_entry().unwrap_or(sequence);
        // An empty entry frees journal space, and shortens the replay after a restart.
        let releases = (journal.is_full() || oldest == sequence) && journal.can_release(oldest);
        if !table.dirty.large.is_empty() {
            self.signals.flush_due.notify();
        }
        drop(guard);
        let write = if parts.is_empty() && !releases && named.is_empty() {
            None
        } else {
            journal.finish_entry(oldest)
        };
        drop(open);
        self.report_ends(sealed, |ends| StoreEvent::Sealed(ends));
        write.map(|write| PendingEntry { write, parts, _named: named, begun: self.world.mono() })
    }

    /// Updates the logs whose batches are durable, and reports them.
    fn end_entry(&self, PendingEntry { write, parts, begun, .. }: PendingEntry<W::Files>) {
        if let Some(journal) = &mut *self.journal.open.borrow_mut() {
            journal.end_entry(&write);
        }
        let durable = self.world.mono();
        self.commits.note_progress(durable);
        let took = durable.saturating_sub(begun);
        self.disk.borrow_mut().add(write.bytes(), 1, took);
        if parts.is_empty() {
            return;
        }
        self.metrics.count_flush(parts.len(), self.cache.take_recopied_bytes(), took);
        let mut ends = self.ends.take();
        {
            let mut table = self.table.borrow_mut();
            table.write_behind.pace.note_entry(parts.iter().map(|(_, part)| part.bytes).sum());
            for (key, part) in parts {
                self.cache.remove_unwritten(part.bytes);
                let stored = table.logs.get_mut(&key);
                let stored = stored.filter(|stored| stored.state() != LogState::Offline);
                if stored.is_some_and(|stored| stored.log.end_journaling(&part)) {
                    ends.push((key, part.upto));
                }
            }
        }
        let times = FlushTimes { begun, written: begun, durable };
        self.report_ends(ends, |ends| StoreEvent::Durable { ends, times });
    }

    /// Abandons an entry because the disk is full and the file system can't even overwrite existing blocks. The batches
    /// go to their segment files instead, where a lack of space is handled.
    fn give_up_entry(&self, entry: &PendingEntry<W::Files>) {
        if let Some(journal) = &mut *self.journal.open.borrow_mut() {
            journal.retract_entry();
        }
        let table = &mut *self.table.borrow_mut();
        for (key, part) in &entry.parts {
            match table.logs.get_mut(key) {
                Some(stored) => {
                    stored.log.journaling_failed(part);
                    table.dirty.large.insert(*key);
                }
                None => self.cache.remove_unwritten(part.bytes),
            }
        }
        self.signals.flush_due.notify();
    }

    /// Waits until no entry is being written.
    pub(super) async fn wait_for_entry(&self) {
        let begun = self.journal.begun();
        self.signals.flushed.until(|| self.journal.ended() >= begun).await;
    }

    /// Closes the journal. Call this after all its batches are in the segment files and the last checkpoint is written.
    /// Returns false if closing fails or takes too long.
    pub(super) async fn close_journal(&self, timeout: Duration) -> bool {
        let idle = self.signals.flushed.until(|| self.journal.ended() == self.journal.begun());
        if !self.within(timeout, idle).await || self.journal.has_failed.get() {
            return false;
        }
        let (Some(journal), Some(progress)) = (self.journal.open.take(), self.journal.progress.take()) else {
            return true;
        };
        let closed = Cell::new(false);
        let close = async {
            match async { progress.close(journal.close().await?).await }.await {
                Ok(()) => closed.set(true),
                Err(error) => tracing::warn!(%error, "the journal can't be closed: the next start reads it"),
            }
        };
        self.within(timeout, close).await && closed.get()
    }
}
