//! Rebuilds the lost indexes of a shard in one pass over the journal (`docs/internals/design/disks.md`). A segment for
//! which that fails stays damaged, and its repair reports the cause.

use super::repair::Repairer;
use crate::log::{IndexJob, Work};
use ringlog_base::limits::READ_BYTES_MAX;
use ringlog_base::{Offset, SortedMap, SortedSet, TopicPartition};
use ringlog_io::IoError;
use ringlog_log::journal::{Address, FileId, JournaledFragment};
use ringlog_log::layout::{Extent, Needed};
use std::path::Path;
use std::time::Duration;

/// While a start opens logs at least this often, the pass waits for them.
const OPENING_PAUSE: Duration = Duration::from_millis(500);

/// The pass begins without the logs whose checkpoints are late, once no log has become ready for this many intervals.
const POLLS_MAX: u32 = 250;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The pass looks for jobs that have to end whenever it has read this many bytes.
const UNCHECKED_BYTES_MAX: usize = 16 * READ_BYTES_MAX;

/// A partition, and the base offset of a segment.
pub(super) type SegmentId = (TopicPartition, Offset);

/// One pass.
struct Reindexing<'a> {
    task: &'a Repairer,
    jobs: SortedMap<SegmentId, IndexJob>,
    unchecked_bytes: usize,
}

impl Repairer {
    /// Makes a pass if several segments of the logs that wait for a repair have lost their indexes. `tried` has the segments
    /// that earlier calls have examined.
    pub(super) async fn rebuild_indexes(&self, tried: &mut SortedSet<SegmentId>) {
        tried.retain(|(key, _)| self.repairs.is_scheduled(*key));
        let mut opened = 0;
        while !self.dir.life.is_recovered()
            && opened < self.logs.count()
            && !Reindexing::of(self, &|id| !tried.contains(id)).jobs.is_empty()
        {
            opened = self.logs.count();
            self.dir.world.within(OPENING_PAUSE, self.dir.recovered()).await;
        }
        let mut lost = SortedSet::new();
        for (id, job) in Reindexing::of(self, &|id| !tried.contains(id)).jobs {
            tried.insert(id);
            if !self.dir.life.is_stopping() && job.is_useful().await {
                lost.insert(id);
            }
        }
        // The repair of a single segment reads less: the directories of the entries, and its own batches.
        if lost.len() > 1 {
            let mut first = Reindexing::of(self, &|id| lost.contains(id));
            first.settle().await;
            // Checkpoints may have added pages meanwhile.
            let pass = Reindexing::of(self, &|id| first.jobs.contains_key(id));
            drop(first);
            pass.run().await;
        }
    }
}

impl<'a> Reindexing<'a> {
    fn of(task: &'a Repairer, is_wanted: &dyn Fn(&SegmentId) -> bool) -> Self {
        let mut jobs = SortedMap::new();
        for key in task.repairs.scheduled_logs() {
            // A segment that waits for a file has lost more than its index, and must stay damaged.
            let needs_job =
                |base: Offset, path: &Path| is_wanted(&(key, base)) && !task.waits.has_segment(key, path);
            let of_log = task.logs.with(key, |log| IndexJob::all(log, &needs_job)).unwrap_or_default();
            jobs.extend(of_log.into_iter().map(|it| ((key, it.base_offset()), it)));
        }
        Reindexing { task, jobs, unchecked_bytes: 0 }
    }

    /// Whether a segment is ready for its new index. `None` if its job must be abandoned, as when the broker stops.
    fn is_settled(&self, id: &SegmentId) -> Option<bool> {
        let log = self.task.logs.get(id.0)?;
        if self.task.dir.life.is_stopping() { None } else { self.jobs.get(id)?.is_settled_in(&log) }
    }

    /// Closes the segments, and waits until checkpoints have written their last pages.
    async fn settle(&mut self) {
        let (mut waiting, mut polls) = (Vec::from_iter(self.jobs.keys().copied()), 0);
        for (key, _) in &waiting {
            self.task.logs.with(*key, |log| log.close_damaged_segment(self.task.dir.world.wall_ms()));
        }
        while !waiting.is_empty() && polls < POLLS_MAX {
            waiting.iter().for_each(|(key, _)| self.task.checkpoints_due.add(*key));
            self.task.dir.world.sleep(POLL_INTERVAL).await;
            self.drop_stopped().await;
            let ready = waiting.extract_if(.., |id| self.is_settled(id) != Some(false)).count();
            polls = if ready > 0 { 0 } else { polls + 1 };
        }
        waiting.iter().for_each(|id| drop(self.jobs.remove(id)));
    }

    async fn give_up(&mut self, id: SegmentId) {
        if let Some(job) = self.jobs.remove(&id) {
            job.give_up().await;
        }
    }

    /// Ends the jobs that are of no use any more, because the removal of a log and the stop wait for their claims.
    async fn drop_stopped(&mut self) {
        for id in Vec::from_iter(self.jobs.keys().copied().filter(|id| self.is_settled(id).is_none())) {
            self.give_up(id).await;
        }
    }

    async fn count_read(&mut self, bytes: usize) {
        self.unchecked_bytes += bytes;
        if self.unchecked_bytes >= UNCHECKED_BYTES_MAX {
            self.unchecked_bytes = 0;
            self.drop_stopped().await;
        }
    }

    /// Ends the jobs with an extent that can't be read completely. The unread fragments may replace truncated fragments, which a
    /// job would then take for valid.
    async fn drop_incomplete(&mut self, is_incomplete: &dyn Fn(&Extent) -> bool) {
        let ids = Vec::from_iter(
            self.jobs.iter().filter(|(_, job)| job.has_extent(is_incomplete)).map(|(id, _)| *id),
        );
        for id in ids {
            self.give_up(id).await;
        }
    }

    async fn run(mut self) {
        let mut last: Option<Address> = None;
        while let Some(file) = self.advance(last.map(|it| it.file)).await {
            let read = self.read_file(file, last).await.unwrap_or(file.at(0));
            let is_incomplete = |extent: &Extent| {
                let end = extent.addresses.end;
                extent.files().contains(&file) && (read.position == 0 || end.file == file && end > read)
            };
            self.drop_incomplete(&is_incomplete).await;
            self.jobs.values_mut().for_each(|job| job.end_file(file));
            last = Some(read);
        }
    }

    /// Does all that needs no file of the journal. Returns the next needed file after `last`, or else the first needed
    /// file. A job that changes to an earlier stream thus waits for the other jobs.
    async fn advance(&mut self, last: Option<FileId>) -> Option<FileId> {
        let mut files = Vec::new();
        for id in Vec::from_iter(self.jobs.keys().copied()) {
            let needed = if self.is_settled(&id).is_some() { self.advance_job(id).await } else { None };
            match needed {
                Some(Needed::Fragments(file)) => files.push(file),
                Some(Needed::Nothing) if self.install(id).await.is_some() => drop(self.jobs.remove(&id)),
                _ => self.give_up(id).await,
            }
        }
        files.into_iter().min_by_key(|file| (Some(*file) <= last, *file))
    }

    /// Takes a job through a sorted stretch of its segment. `None` if the job has failed or ended.
    async fn advance_job(&mut self, id: SegmentId) -> Option<Needed> {
        loop {
            let job = self.jobs.get_mut(&id)?;
            let Some(bytes) = job.advance().await.ok()? else { return Some(job.needed()) };
            self.count_read(bytes).await;
        }
    }

    /// `None` if the segment has no job, or its job has failed.
    async fn note_fragment(&mut self, id: SegmentId, fragment: &JournaledFragment) -> Option<()> {
        self.jobs.get_mut(&id)?.move_to(fragment);
        self.advance_job(id).await?;
        self.jobs.get_mut(&id)?.note_fragment(fragment);
        Some(())
    }

    /// Returns the address after the last valid entry, or `None` if the file can't be opened. `last` is the result for the
    /// file that was read before.
    async fn read_file(&mut self, file: FileId, last: Option<Address>) -> Option<Address> {
        let (mut walk, limit) = self.task.journal.walk(file).await.ok()??;
        walk.set_gate(self.task.journal.read_gate.clone());
        let mut read = file.at(0);
        while let Some(entry) = walk.next(limit, true).await
            && !self.jobs.is_empty()
        {
            // Only the next file tells whether a file in the middle of an extent lacks its last entries.
            let follows = entry.directory.follows;
            let from = last.filter(|it| it.file == follows.file && it.file != file).unwrap_or(read);
            let skipped = from..follows;
            if !skipped.is_empty() {
                self.drop_incomplete(&|extent: &Extent| extent.overlaps(&skipped)).await;
            }
            read = entry.end();
            for (part, fragment) in entry.fragments() {
                let id = (part.segment.partition, part.segment.base_offset);
                if self.note_fragment(id, &fragment).await.is_none() {
                    self.give_up(id).await;
                }
            }
            self.count_read(entry.size).await;
        }
        Some(read)
    }

    async fn install(&self, id @ (key, base_offset): SegmentId) -> Option<()> {
        let job = self.jobs.get(&id)?;
        let (claim, status) =
            self.task.logs.with(key, |log| Some((job.begin_replacing(log)?, log.status().clone())))??;
        if let Err(error) = job.rename_into_place().await {
            if matches!(error, IoError::Failed { .. }) {
                self.task.dir.fail(&error.into());
            }
            return None;
        }
        status.wait_for(Work::Checkpoint).await;
        self.task.logs.with(key, |log| job.end_replacing(log, claim))??;
        tracing::warn!(partition = %self.task.dir.name_of(key), base_offset, "a segment's lost index was rebuilt");
        self.task.dir.metrics.count_repair(0);
        self.task.checkpoints_due.add(key);
        Some(())
    }
}
