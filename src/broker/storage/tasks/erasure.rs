//! Erases the records that were deleted before a request, and so frees their space.
//!
//! The request makes the deadlines of the journal's files due, and the planner does the rest. No file is used again
//! meanwhile. A file counts as erased only when a listing of the directory lacks it.
//!
//! The deletion of a topic needs no request. It makes the deadlines near, so that spare time erases the files.

use super::retention::Retention;
use crate::files::size_at;
use crate::journal::Journal;
use crate::log::Work;
use crate::state::{ClosedLogs, Deadlines, Dir, DueLogs, Engine, EraseProgress, Erasure, OpenLogs, Waits};
use ringlog_base::{SortedMap, SortedSet, TopicPartition};
use ringlog_io::IoError;
use ringlog_log::journal::{FileId, JournalName};
use std::rc::Rc;
use std::time::Duration;

/// The time between two looks at the files.
const INTERVAL: Duration = Duration::from_millis(500);

/// The task of one request.
pub(crate) struct Eraser {
    dir: Rc<Dir>,
    journal: Rc<Journal>,
    logs: Rc<OpenLogs>,
    closed: Rc<ClosedLogs>,
    checkpoints_due: Rc<DueLogs>,
    waits: Rc<Waits>,
    deadlines: Rc<Deadlines>,
    erasure: Rc<Erasure>,
    retention: Retention,
}

impl Eraser {
    pub(crate) fn new(engine: &Engine) -> Self {
        let Engine { dir, journal, logs, closed, checkpoints_due, waits, deadlines, erasure, .. } =
            engine.clone();
        Eraser {
            dir,
            journal,
            logs,
            closed,
            checkpoints_due,
            waits,
            deadlines,
            erasure,
            retention: Retention::new(engine),
        }
    }

    pub(crate) async fn erase_task(self, request: u64) {
        self.dir.recovered().await;
        for key in self
            .logs
            .keys_where(&|log| log.expiry().has_deleted_segment() || log.expiry().keeps_deleted_records())
        {
            self.logs.with(key, |log| log.close_deleted_segment(self.dir.world.wall_ms()));
        }
        self.retention.apply_all_retention().await;
        let (mut remainder, mut was_clean) = (Remainder::new(&self), false);
        loop {
            let outcome = remainder.step(request).await;
            if self.erasure.request() != Some(request)
                || self.dir.life.is_stopping()
                || self.dir.life.has_failed()
            {
                return;
            }
            match outcome {
                Ok(mut progress) => {
                    // One listing may miss a file that is being renamed.
                    progress.is_done &= std::mem::replace(&mut was_clean, progress.is_done);
                    self.erasure.set_progress(Some(progress));
                }
                Err(error) if error.is_shortage() => {}
                Err(error) => self.dir.fail(&error.into()),
            }
            if !self.erasure.is_running() {
                return;
            }
            self.dir.world.sleep(INTERVAL).await;
        }
    }
}

/// What is left of a request.
struct Remainder<'a> {
    task: &'a Eraser,
    /// The files of the journal that have to go, with their sizes once these are known.
    files: SortedMap<FileId, Option<u64>>,
    /// The logs whose deleted segments are removed by a checkpoint.
    logs: Vec<TopicPartition>,
}

impl<'a> Remainder<'a> {
    fn new(task: &'a Eraser) -> Self {
        task.deadlines.add_released();
        let inherited = task.journal.inherited().files().iter().filter(|it| it.erase_by_ms().is_some());
        let files = inherited.map(|it| it.id()).chain(task.deadlines.files()).map(|id| (id, None)).collect();
        Remainder { task, files, logs: task.logs.keys() }
    }

    async fn step(&mut self, request: u64) -> Result<EraseProgress, IoError> {
        let journal = &self.task.journal;
        let stale_bytes = self.make_due();
        // The spare files of an earlier run have no deadlines. The planner frees them once no restart reads them.
        let is_settled = journal.inherited().is_covered() && !self.task.closed.has_unknown();
        self.task.dir.plan_now().await;
        let names = journal.files.list(&journal.dir).await?;
        let listed = names.iter().filter_map(|name| match JournalName::parse(name) {
            Some(JournalName::Data(id)) => Some(id),
            _ => None,
        });
        let (returned, listed): (Vec<_>, Vec<_>) = listed.partition(|id| journal.inherited().is_absent(*id));
        let listed: SortedSet<_> = listed.into_iter().collect();
        self.files.retain(|id, _| listed.contains(id));
        let mut bytes_left = stale_bytes;
        // All shards wait for a file of an earlier run, but only one shard counts it.
        for (id, size) in self
            .files
            .iter_mut()
            .filter(|(id, _)| id.chain.shard % self.task.dir.conf.shards == self.task.dir.conf.shard.0)
        {
            if size.is_none() {
                *size = Some(size_at(&journal.files, &journal.path(JournalName::Data(*id))).await?);
            }
            bytes_left += size.unwrap_or(0);
        }
        let is_spare = |id: &FileId| {
            journal.streams.all().iter().any(|it| it.chain().id() == id.chain && !it.chain().has(id.number))
        };
        let is_done = is_settled
            && stale_bytes == 0
            && self.files.is_empty()
            && self.logs.is_empty()
            && !listed.iter().any(is_spare);
        if !is_done {
            return Ok(EraseProgress { request, is_done, bytes_left, kept: Vec::new() });
        }
        journal.files.sync_dir(&journal.dir).await?;
        let mut kept = self.kept(&names, &returned);
        kept.extend(
            self.task
                .waits
                .late_segments()
                .await?
                .iter()
                .map(|it| format!("{} (until a restart)", it.display())),
        );
        kept.extend(self.losses_with_bytes().await?);
        Ok(EraseProgress { request, is_done, bytes_left, kept })
    }

    /// The files that keep the bytes of lost records. Only the operator deletes them.
    async fn losses_with_bytes(&self) -> Result<Vec<String>, IoError> {
        let mut paths = Vec::new();
        for key in self.task.logs.keys_where(&|log| !log.lost().ranges().is_empty()) {
            for path in self
                .task
                .logs
                .get(key)
                .map(|log| log.lost().files(&self.task.dir.path_of(key)))
                .unwrap_or_default()
            {
                if size_at(self.task.dir.files(), &path).await? > 0 {
                    paths.push(path.display().to_string());
                }
            }
        }
        Ok(paths)
    }

    /// Requests the work that is left. Returns the old bytes in the files that wait for entries.
    fn make_due(&mut self) -> u64 {
        let (now_ms, mut stale_bytes) = (self.task.dir.world.wall_ms(), 0);
        for (id, file) in
            self.task.journal.streams.all().iter().flat_map(|stream| stream.chain().stale_files())
        {
            match file.end {
                0 => stale_bytes += file.stale,
                _ => _ = self.files.entry(id).or_default(),
            }
        }
        for &id in self.files.keys() {
            self.task.deadlines.advance(id, now_ms);
            if let Some(file) = self.task.journal.inherited().file(id) {
                file.erase_by(now_ms);
            }
        }
        self.logs.retain(|key| {
            let Some(log) = self.task.logs.get(*key).filter(|log| log.may_have_obsolete_files()) else {
                return false;
            };
            if !log.status().has(Work::Checkpoint) {
                self.task.checkpoints_due.add(*key);
            }
            true
        });
        self.task.dir.signals.zeroing_due.notify();
        stale_bytes
    }

    fn kept(&self, names: &[String], returned: &[FileId]) -> Vec<String> {
        let mut kept = Vec::new();
        for key in self.task.logs.keys_where(&|log| log.expiry().keeps_deleted_records()) {
            kept.push(format!("the oldest segment of {}", self.task.dir.name_of(key)));
        }
        if self.task.dir.conf.shard.0 == 0 {
            let is_aside = |name: &&String| {
                name.split_once('.').is_some_and(|(key, _)| key.parse::<TopicPartition>().is_ok())
            };
            kept.extend(names.iter().filter(is_aside).map(|name| format!("the folder {name}")));
            kept.extend(returned.iter().map(|id| format!("{} (until a restart)", JournalName::Data(*id))));
        }
        kept
    }
}
