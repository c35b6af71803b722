//! Writes batches from memory to the segment files after the journal has made them durable, which frees their space in
//! the journal.
//!
//! Only a few partitions are written at a time, so that requests don't wait for the disk. Partitions with batches in
//! the oldest journal entries go first. Meanwhile the journal accepts further batches of the same partitions.
//!
//! These writes yield to journal writes, and there is a pause after each flush. `WritePace` shortens these delays if
//! the segment files don't keep up with the journal.

use super::commit::CommitGroup;
use super::engine::{Engine, Table};
use crate::log::{FlushJob, FlushKind, FlushStart, PartitionLog, flush_jobs, flush_last_jobs, write_jobs};
use crate::status::{LogState, Work};
use crate::{RETRY_PAUSE, StorageError};
use futures_lite::future::or;
use ringlog_base::TopicPartition;
use ringlog_io::{Files, World};
use ringlog_log::journal::WritePace;
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

/// Maximum number of partitions with small batches that are written at the same time. Journal entries wait for these
/// writes.
const GROUP_MAX: usize = 32;

/// Partitions that are written at a time while the broker is stopping. No requests wait any more.
const LAST_GROUP_MAX: usize = 256;

/// When the journal is this full, in percent, all its batches are written to the segment files.
const USED_PERCENT_MAX: u64 = 50;

/// Longest time that batches stay in the journal only. After a crash, a restart has to replay them.
const AGE_MAX: Duration = Duration::from_secs(30);

/// Time between two checks for journaled batches that are due to be written to the segment files.
const INTERVAL: Duration = Duration::from_millis(500);

/// Longest pause between writing two groups of partitions.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// The partitions with batches that are in the journal but not yet in their segment files.
pub(super) struct WriteBehind<F: Files> {
    /// Each partition with the oldest entry that has unflushed batches of it, ordered by entry.
    unflushed: BTreeSet<(u64, TopicPartition)>,
    /// Batches in entries before this sequence number are due to be written.
    due_before: u64,
    /// Recent samples of the time and the journal's next sequence number, which give the age of entries.
    history: VecDeque<(Duration, u64)>,
    /// Partitions to write regardless of age (`PartitionLog::is_file_write_due`), ordered by their oldest journal entry
    /// when they became due.
    due_early: BTreeSet<(u64, TopicPartition)>,
    /// Partitions whose write begins as soon as nothing else prevents it.
    wanted: BTreeSet<TopicPartition>,
    /// Flush jobs that were created and wait for `write_behind_task`.
    jobs: Vec<(TopicPartition, FlushJob<F>)>,
    /// The task is writing a group.
    is_busy: bool,
    pub(super) pace: WritePace,
}

impl<F: Files> Default for WriteBehind<F> {
    fn default() -> Self {
        WriteBehind {
            unflushed: BTreeSet::new(),
            due_before: 0,
            history: VecDeque::new(),
            due_early: BTreeSet::new(),
            wanted: BTreeSet::new(),
            jobs: Vec::new(),
            is_busy: false,
            pace: WritePace::default(),
        }
    }
}

impl<F: Files> WriteBehind<F> {
    /// Applies a change to a log, and updates the log's oldest journal entry with unflushed batches.
    pub(super) fn track<T>(
        &mut self,
        key: TopicPartition,
        log: &mut PartitionLog<F>,
        change: impl FnOnce(&mut PartitionLog<F>) -> T,
    ) -> T {
        let before = log.oldest_entry();
        let outcome = change(log);
        let after = log.oldest_entry();
        if before != after {
            before.map(|entry| self.unflushed.remove(&(entry, key)));
            after.map(|entry| self.unflushed.insert((entry, key)));
        }
        outcome
    }

    /// Forgets a partition that was deleted. `oldest` is the oldest entry with its batches.
    pub(super) fn remove(&mut self, key: TopicPartition, oldest: Option<u64>) {
        oldest.map(|entry| self.unflushed.remove(&(entry, key)));
        self.wanted.remove(&key);
        self.jobs.retain(|(other, _)| *other != key);
    }

    /// The number of partitions with batches that aren't in their files.
    pub(super) fn partitions(&self) -> usize {
        self.unflushed.len()
    }

    /// The oldest journal entry with batches that aren't in the segment files yet.
    pub(super) fn oldest_entry(&self) -> Option<u64> {
        self.unflushed.first().map(|(entry, _)| *entry)
    }

    /// Whether all journaled batches have been written to the segment files.
    pub(super) fn is_done(&self) -> bool {
        self.unflushed.is_empty() && self.jobs.is_empty() && !self.is_busy
    }

    /// Updates which entries are due. `next` is the sequence number of the next entry.
    fn set_due(&mut self, now: Duration, next: u64, used_percent: u64) {
        if self.history.back().is_none_or(|(at, _)| now.saturating_sub(*at) >= INTERVAL) {
            self.history.push_back((now, next));
        }
        while let Some((_, old)) = self.history.pop_front_if(|(at, _)| now.saturating_sub(*at) >= AGE_MAX) {
            self.due_before = self.due_before.max(old);
        }
        if used_percent >= USED_PERCENT_MAX {
            self.due_before = self.due_before.max(next);
        }
    }
}

/// Returns how many of the first jobs fit into `bytes_max`, but at least one.
fn group_len(sizes: impl Iterator<Item = usize>, bytes_max: usize) -> usize {
    let totals = sizes.scan(0, |total, size| {
        *total += size;
        Some(*total)
    });
    totals.take_while(|total| *total <= bytes_max).count().max(1)
}

impl<F: Files> Table<F> {
    /// Called after a partition's batches were added to the journal. For a busy partition, this is the only moment at
    /// which a write to its segment files can begin.
    pub(super) fn write_after_journal(&mut self, key: TopicPartition) {
        let Some(stored) = self.logs.get(&key) else { return };
        if self.write_behind.jobs.len() < GROUP_MAX && self.write_behind.wanted.remove(&key) {
            self.want_write(key);
        } else if stored.log.is_file_write_due(self.write_sizes) {
            self.write_behind.due_early.extend(stored.log.oldest_entry().map(|entry| (entry, key)));
        }
    }

    /// Begins to write a partition's batches to its files, or does that later if it has to wait for another write.
    fn want_write(&mut self, key: TopicPartition) {
        let Some(stored) = self.logs.get_mut(&key) else { return };
        if stored.state() == LogState::Offline {
            return;
        }
        match stored.log.begin_flush(FlushKind::WriteBehind) {
            FlushStart::Job(job) => self.write_behind.jobs.push((key, job)),
            FlushStart::Deferred => {
                self.write_behind.wanted.insert(key);
            }
            FlushStart::NothingToWrite => {}
        }
    }

    /// Begins the requested writes, and then the due writes, up to `max` writes or `bytes_max` bytes. Further writes
    /// mustn't begin yet, because a partition's commits and truncations wait for its write.
    fn begin_due_writes(&mut self, max: usize, bytes_max: usize) {
        for key in std::mem::take(&mut self.write_behind.wanted) {
            self.want_write(key);
        }
        let WriteBehind { unflushed, due_before, due_early, wanted, jobs, .. } = &mut self.write_behind;
        let log_of = |key: &TopicPartition| self.logs.get(key).map(|stored| &stored.log);
        let old = unflushed.iter().take_while(|(entry, _)| entry < due_before).map(|(_, key)| *key);
        let old = old.filter(|key| log_of(key).is_some_and(|log| !log.is_writing_behind()));
        let early = std::iter::from_fn(|| due_early.pop_first()).map(|(_, key)| key);
        let early =
            early.filter(|key| log_of(key).is_some_and(|log| log.is_file_write_due(self.write_sizes)));
        let mut due = old.chain(early).filter(|key| !wanted.contains(key));
        let mut bytes: usize = jobs.iter().map(|(_, job)| job.file_bytes()).sum();
        let mut chosen = Vec::new();
        while jobs.len() + chosen.len() < max
            && bytes < bytes_max
            && let Some(key) = due.next()
        {
            if let Some(log) = log_of(&key).filter(|_| !chosen.contains(&key)) {
                bytes += log.journaled.bytes();
                chosen.push(key);
            }
        }
        chosen.into_iter().for_each(|key| self.want_write(key));
    }
}

impl<W: World> Engine<W> {
    /// Writes journaled batches to the files until the shard ends.
    pub(super) async fn write_behind_task(self: Rc<Self>) {
        let world = &self.world;
        loop {
            let is_idle = self.table.borrow().write_behind.wanted.is_empty();
            or(world.sleep(INTERVAL), self.signals.write_behind_due.notified()).await;
            if is_idle {
                self.with_pace(|pace, _| pace.resume());
            }
            while let Some(group) = self.take_due() {
                let begun = group.begun;
                if self.write_behind(group).await {
                    let pause = world.sleep(world.mono().saturating_sub(begun).min(PAUSE_MAX));
                    let is_behind = || self.with_pace(|pace, usual| pace.is_behind(usual));
                    or(self.signals.flushed.until(is_behind), pause).await;
                } else {
                    world.sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// The used share of the journal, or of the shard's memory for records if that is smaller. Batches stay in memory
    /// until they are in their files, so a journal that is larger than the memory must not fill up.
    fn journal_used_percent(&self) -> u64 {
        let conf = &self.conf;
        let memory = ((conf.tail_cache_bytes + conf.append_bytes) / usize::from(conf.shards)) as u64;
        (self.journal.used_percent() * conf.journal_bytes / conf.journal_bytes.min(memory).max(1)).min(100)
    }

    /// The next group of partitions to write. `None` if no partition is due, or their writes can't begin yet.
    fn take_due(&self) -> Option<CommitGroup<W>> {
        let (begun, bytes_max) = (self.world.mono(), self.with_pace(|pace, usual| pace.group_bytes(usual)));
        let next = self.journal.next_entry().map_or(0, |next| next.sequence);
        // Treat the journal as full, so that its batches reach the segment files while the disk still has space.
        let used_percent = if self.is_disk_nearly_full() { 100 } else { self.journal_used_percent() };
        let mut table = self.table.borrow_mut();
        table.write_behind.set_due(begun, next, used_percent);
        let max = if self.is_stopping.get() { LAST_GROUP_MAX } else { GROUP_MAX };
        table.begin_due_writes(if self.saves_space() { 0 } else { max }, bytes_max);
        let (partitions, jobs): (Vec<_>, Vec<_>) =
            std::mem::take(&mut table.write_behind.jobs).into_iter().unzip();
        table.write_behind.is_busy = !jobs.is_empty();
        (!jobs.is_empty()).then_some(CommitGroup { partitions, jobs, begun, written: begun })
    }

    /// Updates the `WritePace`, and calls `ask` with it and the usual write size. A broker that is stopping writes as
    /// fast as it can.
    fn with_pace<T>(&self, ask: impl FnOnce(&mut WritePace, usize) -> T) -> T {
        let table = &mut *self.table.borrow_mut();
        let pace = &mut table.write_behind.pace;
        pace.note_used(if self.is_stopping.get() { 100 } else { self.journal_used_percent() });
        ask(pace, table.write_sizes.behind)
    }

    /// Writes and flushes a group of partitions. Returns false if space ran out.
    async fn write_behind(&self, mut group: CommitGroup<W>) -> bool {
        let world = &self.world;
        let mut outcome = self.write_paced(&mut group.jobs).await;
        group.written = world.mono();
        let stalled = group.take_stalled();
        let had_space = stalled.is_empty();
        let holds_up = self.retry_later(stalled);
        self.note_files(&group);
        if outcome.is_ok() {
            let jobs: Vec<_> = group.jobs.iter().collect();
            outcome = match self.is_stopping.get() {
                true => flush_last_jobs(world.files(), &jobs).await,
                false => flush_jobs(world.files(), &jobs).await,
            };
        }
        self.table.borrow_mut().write_behind.is_busy = false;
        match outcome {
            Err(error) => self.fail_log_dir(&error),
            Ok(()) => {
                let (bytes, durable) = (group.jobs.iter().map(FlushJob::file_bytes).sum(), world.mono());
                self.disk.borrow_mut().add(bytes, group.jobs.len(), durable.saturating_sub(group.begun));
                self.complete_group(group, durable);
            }
        }
        self.signals.flushed.notify();
        // Flushes and entries may have waited for these writes.
        self.request_commit();
        self.signals.journal_due.notify();
        if let Some(error) = holds_up {
            self.reserve.wait_for_room("a truncation", &error).await;
        }
        had_space
    }

    /// Writes jobs at the allowed pace: several small jobs at once, and a large job chunk by chunk.
    async fn write_paced(&self, mut jobs: &mut [FlushJob<W::Files>]) -> Result<(), StorageError> {
        let files = self.world.files();
        let pace = async |bytes: usize| {
            if self.with_pace(|pace, usual| pace.must_wait(bytes, usual)) {
                self.wait_for_entry().await;
            }
            self.with_pace(|pace, _| pace.note_write(bytes));
        };
        while !jobs.is_empty() {
            let bytes_max = self.with_pace(|pace, usual| pace.group_bytes(usual));
            let (now, later) = jobs.split_at_mut(group_len(jobs.iter().map(FlushJob::file_bytes), bytes_max));
            match now {
                [job] => job.write(files, &pace).await?,
                several => {
                    pace(several.iter().map(FlushJob::file_bytes).sum()).await;
                    write_jobs(files, several).await?;
                }
            }
            jobs = later;
        }
        Ok(())
    }

    /// Requeues writes that ran out of space. The batches are durable in the journal, so no request waits for them.
    /// Returns the error if a truncation is waiting, because that blocks metadata changes such as the deletion of a
    /// topic.
    fn retry_later(&self, jobs: Vec<(TopicPartition, FlushJob<W::Files>)>) -> Option<StorageError> {
        let (table, mut holds_up) = (&mut *self.table.borrow_mut(), None);
        for (key, job) in jobs {
            job.shortage().into_iter().for_each(|error| self.shortage.note_error(error));
            if table.logs.get(&key).is_some_and(|stored| stored.log.status.has(Work::Truncation)) {
                table.write_behind.wanted.insert(key);
                holds_up = job.shortage().cloned();
            }
            if let (Some(error), Some(suppressed)) = (job.shortage(), self.may_log("write-behind")) {
                let what =
                    "out of space or file descriptors: acknowledged batches stay in the journal for now";
                let name = self.name_of(key);
                tracing::error!(partition = %name, %error, suppressed, "{what}");
            }
            let Some(stored) = table.logs.get_mut(&key) else { continue };
            table.write_behind.track(key, &mut stored.log, |log| log.requeue(job));
        }
        holds_up
    }

    /// Wakes the task if partitions wait to be written to their files. A busy journal would be full before the task's
    /// next check.
    pub(super) fn continue_write_behind(&self) {
        let WriteBehind { jobs, wanted, due_early, .. } = &self.table.borrow().write_behind;
        let is_half_full = self.journal_used_percent() >= USED_PERCENT_MAX;
        if !jobs.is_empty() || !wanted.is_empty() || !due_early.is_empty() || is_half_full {
            self.signals.write_behind_due.notify();
        }
    }

    /// Schedules the write of a partition's batches to its segment files.
    pub(super) fn request_file_write(&self, key: TopicPartition) {
        self.table.borrow_mut().write_behind.wanted.insert(key);
        self.signals.write_behind_due.notify();
    }

    /// Waits until all appended batches of a log are in its segment files.
    pub(super) async fn wait_until_in_files(&self, key: TopicPartition) {
        self.request_commit();
        self.request_file_write(key);
        self.signals.flushed.until(|| self.with_log(key, |log| log.is_flushed()).unwrap_or(true)).await;
    }

    /// Schedules the writes of all partitions to their segment files.
    pub(super) fn request_all_file_writes(&self) {
        self.table.borrow_mut().write_behind.due_before = u64::MAX;
        self.signals.write_behind_due.notify();
    }
}
