//! Group commit by a flush of segment files, for partitions with many new bytes; other partitions use the journal
//! (`journal`). The files of all partitions in a group are flushed at the same time.
//!
//! Appends that arrive during a flush form the next group, so a slower device leads to larger groups. If that group has
//! grown large, it is written while the flush is still in progress, which keeps both the device and the shard busy. A
//! small group waits, because many small writes would cost more than they gain.

use super::engine::Engine;
use super::owner::{FlushTimes, StoreEvent};
use crate::StorageError;
use crate::log::{FlushJob, FlushKind, FlushStart, flush_jobs, write_jobs};
use crate::status::LogState;
use ringlog_base::TopicPartition;
use ringlog_base::notify::Notify;
use ringlog_io::World;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// Appends of several partitions that become durable together.
pub(super) struct CommitGroup<W: World> {
    pub(super) partitions: Vec<TopicPartition>,
    /// One job for each partition, in the same order.
    pub(super) jobs: Vec<FlushJob<W::Files>>,
    pub(super) begun: Duration,
    /// When the group's writes were complete.
    pub(super) written: Duration,
}

impl<W: World> CommitGroup<W> {
    /// Total size of the batches.
    fn bytes(&self) -> usize {
        self.jobs.iter().map(FlushJob::bytes).sum()
    }

    /// Removes the jobs that ran out of space, and returns them.
    pub(super) fn take_stalled(&mut self) -> Vec<(TopicPartition, FlushJob<W::Files>)> {
        let all = self.partitions.drain(..).zip(self.jobs.drain(..));
        let (stalled, done): (Vec<_>, Vec<_>) = all.partition(|(_, job)| job.shortage().is_some());
        (self.partitions, self.jobs) = done.into_iter().unzip();
        stalled
    }
}

/// The state of the group commits in progress.
pub(super) struct GroupCommits<W: World> {
    /// The number of group commits that have begun, and that have ended.
    begun: Cell<u64>,
    ended: Cell<u64>,
    /// Bytes of the groups in progress.
    bytes: Cell<usize>,
    /// Groups that are written and wait for a flush, oldest first.
    written: RefCell<Vec<CommitGroup<W>>>,
    written_due: Notify,
    /// Whether a flush is in progress.
    flushing: Cell<bool>,
    /// When the disk last completed something, or had nothing to do.
    last_progress: Cell<Duration>,
    /// Whether the disk has made no progress for too long.
    is_hanging: Cell<bool>,
}

impl<W: World> Default for GroupCommits<W> {
    fn default() -> Self {
        GroupCommits {
            begun: Cell::default(),
            ended: Cell::default(),
            bytes: Cell::default(),
            written: RefCell::default(),
            written_due: Notify::default(),
            flushing: Cell::default(),
            last_progress: Cell::default(),
            is_hanging: Cell::default(),
        }
    }
}

impl<W: World> GroupCommits<W> {
    /// The number of group commits that have begun.
    pub(super) fn begun(&self) -> u64 {
        self.begun.get()
    }

    /// The number of group commits that have ended. They end in the order in which they began.
    pub(super) fn ended(&self) -> u64 {
        self.ended.get()
    }

    /// Records that the disk has completed an operation, for the detection of a hanging disk.
    pub(super) fn note_progress(&self, now: Duration) {
        self.last_progress.set(now);
    }

    /// Whether no group is being flushed or waits for it.
    fn is_idle(&self) -> bool {
        !self.flushing.get() && self.written.borrow().is_empty()
    }

    fn begin(&self, bytes: usize) {
        self.begun.set(self.begun.get() + 1);
        self.bytes.set(self.bytes.get() + bytes);
    }

    fn end(&self, groups: usize, bytes: usize) {
        self.ended.set(self.ended.get() + groups as u64);
        self.bytes.set(self.bytes.get() - bytes);
    }
}

impl<W: World> Engine<W> {
    /// Writes appended batches until the shard ends.
    pub(super) async fn write_task(self: Rc<Self>) {
        loop {
            self.signals.flush_due.notified().await;
            // Let the other requests of this event-loop iteration append their batches, so that they join the group.
            self.world.yield_now().await;
            while self.write_group().await {}
        }
    }

    /// Writes everything that was appended. Returns false if there was nothing, or it has to wait for the flush in
    /// progress. Only `write_task` calls this, because two writes at the same time could concern the same block.
    async fn write_group(&self) -> bool {
        if self.table.borrow().dirty.large.is_empty() {
            return false;
        }
        let commits = &self.commits;
        let waiting = self.cache.unwritten_bytes().saturating_sub(commits.bytes.get());
        if !commits.is_idle() && waiting < self.table.borrow().write_sizes.overlap {
            return false;
        }
        let mut group = self.take_dirty();
        if group.jobs.is_empty() {
            return false;
        }
        commits.begin(group.bytes());
        match self.write_jobs(&mut group.jobs).await {
            Err(error) => self.fail_groups(&[group], &error),
            Ok(true) => self.end_flush(vec![group]),
            Ok(false) => self.queue_written(group),
        }
        true
    }

    /// Writes jobs. Returns whether they are durable already, so that no flush is necessary.
    async fn write_jobs(&self, jobs: &mut [FlushJob<W::Files>]) -> Result<bool, StorageError> {
        if self.saves_space() {
            jobs.iter_mut().for_each(FlushJob::refuse);
            return Ok(false);
        }
        if let [job] = &mut *jobs
            && self.commits.is_idle()
            && job.write_durable().await?
        {
            return Ok(job.shortage().is_none());
        }
        write_jobs(self.world.files(), jobs).await.map(|()| false)
    }

    /// Queues a written group for the next flush. Jobs that ran out of space are returned to their logs for a retry.
    fn queue_written(&self, mut group: CommitGroup<W>) {
        let stalled = group.take_stalled();
        let commits = &self.commits;
        if !stalled.is_empty() {
            let bytes = stalled.iter().map(|(_, job)| job.bytes()).sum();
            commits.end(usize::from(group.jobs.is_empty()), bytes);
            self.requeue_flush(stalled);
        }
        if group.jobs.is_empty() {
            return;
        }
        self.note_files(&group);
        group.written = self.world.mono();
        commits.written.borrow_mut().push(group);
        commits.written_due.notify();
    }

    /// Tells the logs about the files that the written jobs have created, so that the next jobs write to the same
    /// files.
    pub(super) fn note_files(&self, written: &CommitGroup<W>) {
        let mut table = self.table.borrow_mut();
        for (key, job) in written.partitions.iter().zip(&written.jobs) {
            if let Some(stored) = table.logs.get_mut(key) {
                stored.log.note_files(job);
            }
        }
    }

    /// Flushes written groups until the shard ends.
    pub(super) async fn flush_task(self: Rc<Self>) {
        loop {
            self.commits.written_due.notified().await;
            while self.flush_written().await {}
        }
    }

    /// Flushes all written groups at once. Returns false if no group was waiting.
    async fn flush_written(&self) -> bool {
        let commits = &self.commits;
        let groups = commits.written.take();
        if groups.is_empty() {
            return false;
        }
        commits.flushing.set(true);
        let jobs: Vec<_> = groups.iter().flat_map(|group| &group.jobs).collect();
        let outcome = flush_jobs(self.world.files(), &jobs).await;
        commits.flushing.set(false);
        match outcome {
            Err(error) => self.fail_groups(&groups, &error),
            Ok(()) => self.end_flush(groups),
        }
        true
    }

    /// Completes the groups that a flush has made durable.
    fn end_flush(&self, groups: Vec<CommitGroup<W>>) {
        let durable = self.world.mono();
        self.commits.note_progress(durable);
        let partitions = groups.iter().map(|group| group.partitions.len()).sum();
        let took = durable.saturating_sub(groups[0].begun);
        self.disk.borrow_mut().add(groups.iter().map(CommitGroup::bytes).sum(), partitions, took);
        self.metrics.count_flush(partitions, self.cache.take_recopied_bytes(), took);
        for group in groups {
            self.commits.end(1, group.bytes());
            self.table.borrow_mut().preallocations_due.extend(&group.partitions);
            self.journal.note_flushed(&group.partitions);
            self.complete_group(group, durable);
        }
        self.signals.preallocation_due.notify();
        // The next group may have been too small to be written during this flush, and the journal may have waited for
        // it.
        self.request_commit();
        self.continue_write_behind();
        self.signals.flushed.notify();
    }

    fn fail_groups(&self, groups: &[CommitGroup<W>], error: &StorageError) {
        for group in groups {
            self.commits.end(1, group.bytes());
        }
        self.fail_log_dir(error);
        self.signals.flushed.notify();
    }

    /// Checks whether the disk makes progress, and reports a change.
    pub(super) fn detect_disk_hang(&self) {
        let (commits, now) = (&self.commits, self.world.mono());
        let table = self.table.borrow();
        let is_idle = commits.begun() == commits.ended() && self.journal.begun() == self.journal.ended();
        if is_idle && table.dirty.is_empty() {
            commits.last_progress.set(now);
        }
        drop(table);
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

    /// Wakes the tasks that make appended batches durable, if there are any.
    pub(super) fn request_commit(&self) {
        let dirty = &self.table.borrow().dirty;
        if !dirty.small.is_empty() {
            self.signals.journal_due.notify();
        }
        if !dirty.large.is_empty() {
            self.signals.flush_due.notify();
        }
    }

    /// Waits until everything that was appended is durable in the segment files. Returns false if that takes too long.
    pub(super) async fn flush_all_appended(&self, timeout: Duration) -> bool {
        self.request_commit();
        self.request_all_file_writes();
        let clean = || {
            let table = self.table.borrow();
            let is_idle = self.commits.ended() == self.commits.begun();
            is_idle && table.dirty.is_empty() && table.stalled.is_empty() && table.write_behind.is_done()
        };
        self.within(timeout, self.signals.flushed.until(clean)).await
    }

    /// Collects the appends that bypass the journal into a new commit group.
    fn take_dirty(&self) -> CommitGroup<W> {
        let mut table = self.table.borrow_mut();
        let dirty = std::mem::take(&mut table.dirty.large);
        let (mut partitions, mut jobs) = (Vec::with_capacity(dirty.len()), Vec::with_capacity(dirty.len()));
        let mut deferred = Vec::new();
        let mut sealed = self.ends.take();
        for key in dirty {
            let Some(stored) = table.logs.get_mut(&key) else { continue };
            if stored.state() == LogState::Offline {
                continue;
            }
            match stored.log.begin_flush(FlushKind::Commit) {
                FlushStart::NothingToWrite => {}
                FlushStart::Deferred => deferred.push(key),
                FlushStart::Job(job) => {
                    sealed.push((key, job.upto()));
                    partitions.push(key);
                    jobs.push(job);
                }
            }
        }
        // Deferred logs wait for a write in progress, whose end triggers the next flush.
        table.dirty.large.extend(deferred);
        drop(table);
        self.report_ends(sealed, |ends| StoreEvent::Sealed(ends));
        let begun = self.world.mono();
        CommitGroup { partitions, jobs, begun, written: begun }
    }

    /// Updates the logs of a durable group, and reports it.
    pub(super) fn complete_group(&self, group: CommitGroup<W>, durable: Duration) {
        let CommitGroup { partitions, jobs, begun, written } = group;
        let (mut ends, mut resumed) = (self.ends.take(), Vec::new());
        {
            let table = &mut *self.table.borrow_mut();
            for (&key, job) in partitions.iter().zip(jobs) {
                let upto = job.upto();
                let Some(stored) = table.logs.get_mut(&key) else {
                    self.cache.remove_unwritten(job.bytes());
                    continue;
                };
                if stored.state() == LogState::Offline {
                    continue;
                }
                let advances = table.write_behind.track(key, &mut stored.log, |log| log.end_flush(job));
                if stored.state() == LogState::Stalled {
                    stored.log.status.set_state(LogState::Online);
                    resumed.push(key);
                }
                if advances {
                    ends.push((key, upto));
                }
            }
        }
        self.request_large_checkpoints(&partitions);
        let times = FlushTimes { begun, written, durable };
        self.report_ends(ends, |ends| StoreEvent::Durable { ends, times });
        if !resumed.is_empty() {
            self.report(StoreEvent::Resumed(&resumed));
        }
    }
}
