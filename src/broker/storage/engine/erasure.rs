//! Erases the records that were deleted before a request, and so frees their space.
//!
//! The request makes the deadlines of the journal's files due, and the planner does the rest. No file is used again
//! meanwhile. A file counts as erased only when a listing of the directory lacks it.
//!
//! The deletion of a topic needs no request. It makes the deadlines near, so that spare time erases the files.

use super::LogStorage;
use super::shared::Engine;
use crate::files::size_at;
use crate::status::Work;
use ringlog_base::{SortedMap, SortedSet, TopicId, TopicPartition};
use ringlog_io::IoError;
use ringlog_log::journal::{FileId, JournalName};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// The time between two looks at the files.
const INTERVAL: Duration = Duration::from_millis(500);

/// A deadline is near in this last part of `journal.erase.ms`: by default on the last of seven days.
const NEAR_DIVISOR: u32 = 7;

/// The most deleted topics that are remembered until their logs are removed.
const DELETED_TOPICS_MAX: usize = 1024;

/// How far a shard has come with a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EraseProgress {
    pub request: u64,
    pub is_done: bool,
    /// The size of the journal's files that still have to be erased.
    pub bytes_left: u64,
    /// The places where deleted records may remain when the request is done, for the operator.
    pub kept: Vec<String>,
}

#[derive(Default)]
pub(super) struct Erasure {
    /// The request that the shard works on, or has finished.
    progress: RefCell<Option<EraseProgress>>,
    deleted_topics: RefCell<VecDeque<TopicId>>,
}

impl Erasure {
    pub(super) fn is_running(&self) -> bool {
        self.progress.borrow().as_ref().is_some_and(|it| !it.is_done)
    }

    fn request(&self) -> Option<u64> {
        self.progress.borrow().as_ref().map(|it| it.request)
    }

    pub(super) fn note_deleted(&self, topic: TopicId) {
        let mut topics = self.deleted_topics.borrow_mut();
        topics.push_front(topic);
        topics.truncate(DELETED_TOPICS_MAX);
    }
}

impl Engine {
    /// The latest deadline that is near.
    pub(super) fn near_deadline_ms(&self) -> i64 {
        let ahead_ms = i64::try_from((self.conf.erase_within / NEAR_DIVISOR).as_millis()).unwrap_or(i64::MAX);
        self.world.wall_ms().saturating_add(ahead_ms)
    }

    /// Call this when a log has given up its spans. If its topic is deleted, all deadlines become near, because any of
    /// their files may have outdated copies of its records.
    pub(super) fn hasten_erasure(&self, removed: TopicPartition) {
        if !self.erasure.deleted_topics.borrow().contains(&removed.topic) {
            return;
        }
        self.add_deadlines();
        let near_ms = self.near_deadline_ms();
        let inherited = self.journal.inherited().files().iter().filter(|it| it.erase_by_ms().is_some());
        for file in inherited.filter(|it| !it.is_freed()) {
            file.erase_by(near_ms);
            self.deadlines.advance(file.id(), near_ms);
        }
        self.deadlines.files().into_iter().for_each(|id| self.deadlines.advance(id, near_ms));
    }
}

impl LogStorage {
    /// Begins to erase all records that are deleted by now, unless the request is the same as before. `None` ends the
    /// request. A restart forgets the request, so the owner has to repeat it.
    pub fn erase(&self, request: Option<u64>) {
        let engine = &self.engine;
        if request != engine.erasure.request() {
            engine
                .erasure
                .progress
                .replace(request.map(|request| EraseProgress { request, ..EraseProgress::default() }));
            if let Some(request) = request {
                engine.world.spawn(erase_task(engine.clone(), request));
            }
        }
    }

    #[must_use]
    pub fn erase_progress(&self) -> Option<EraseProgress> {
        self.engine.erasure.progress.borrow().clone()
    }
}

async fn erase_task(engine: Rc<Engine>, request: u64) {
    engine.recovered().await;
    for key in engine.logs.keys_where(&|log| log.has_deleted_segment() || log.keeps_deleted_records()) {
        engine.logs.with(key, |log| log.close_deleted_segment(engine.world.wall_ms()));
    }
    engine.apply_all_retention().await;
    let (mut eraser, mut was_clean) = (Eraser::new(&engine), false);
    loop {
        let outcome = eraser.step(request).await;
        if engine.erasure.request() != Some(request) || engine.life.is_stopping() || engine.life.has_failed()
        {
            return;
        }
        match outcome {
            Ok(mut progress) => {
                // One listing may miss a file that is being renamed.
                progress.is_done &= std::mem::replace(&mut was_clean, progress.is_done);
                engine.erasure.progress.replace(Some(progress));
            }
            Err(error) if error.is_shortage() => {}
            Err(error) => engine.fail_log_dir(&error.into()),
        }
        if !engine.erasure.is_running() {
            return;
        }
        engine.world.sleep(INTERVAL).await;
    }
}

/// What is left of a request.
struct Eraser<'a> {
    engine: &'a Engine,
    /// The files of the journal that have to go, with their sizes once these are known.
    files: SortedMap<FileId, Option<u64>>,
    /// The logs whose deleted segments are removed by a checkpoint.
    logs: Vec<TopicPartition>,
}

impl<'a> Eraser<'a> {
    fn new(engine: &'a Engine) -> Self {
        engine.add_deadlines();
        let inherited = engine.journal.inherited().files().iter().filter(|it| it.erase_by_ms().is_some());
        let files =
            inherited.map(|it| it.id()).chain(engine.deadlines.files()).map(|id| (id, None)).collect();
        Eraser { engine, files, logs: engine.logs.keys() }
    }

    async fn step(&mut self, request: u64) -> Result<EraseProgress, IoError> {
        let (engine, journal) = (self.engine, &self.engine.journal);
        let stale_bytes = self.make_due();
        // The spare files of an earlier run have no deadlines. The planner frees them once no restart reads them.
        let is_settled = journal.inherited().is_covered() && !engine.closed.has_unknown();
        engine.plan_now().await;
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
        for (id, size) in
            self.files.iter_mut().filter(|(id, _)| id.chain.shard % engine.conf.shards == engine.conf.shard.0)
        {
            if size.is_none() {
                *size = Some(size_at(&journal.files, &journal.path(JournalName::Data(*id))).await?);
            }
            bytes_left += size.unwrap_or(0);
        }
        let is_spare = |id: &FileId| {
            journal.lanes.all().iter().any(|it| it.chain().id() == id.chain && !it.chain().has(id.number))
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
            engine.late_segments().await?.iter().map(|it| format!("{} (until a restart)", it.display())),
        );
        kept.extend(self.losses_with_bytes().await?);
        Ok(EraseProgress { request, is_done, bytes_left, kept })
    }

    /// The files that keep the bytes of lost records. Only the operator deletes them.
    async fn losses_with_bytes(&self) -> Result<Vec<String>, IoError> {
        let (engine, mut paths) = (self.engine, Vec::new());
        for key in engine.logs.keys_where(&|log| !log.lost().is_empty()) {
            for path in engine.logs.get(key).map(|log| log.loss_files()).unwrap_or_default() {
                if size_at(engine.files(), &path).await? > 0 {
                    paths.push(path.display().to_string());
                }
            }
        }
        Ok(paths)
    }

    /// Requests the work that is left. Returns the old bytes in the files that wait for entries.
    fn make_due(&mut self) -> u64 {
        let (engine, now_ms, mut stale_bytes) = (self.engine, self.engine.world.wall_ms(), 0);
        for (id, file) in engine.journal.lanes.all().iter().flat_map(|lane| lane.chain().stale_files()) {
            match file.end {
                0 => stale_bytes += file.stale,
                _ => _ = self.files.entry(id).or_default(),
            }
        }
        for &id in self.files.keys() {
            engine.deadlines.advance(id, now_ms);
            engine.journal.inherited().file(id).inspect(|file| file.erase_by(now_ms));
        }
        self.logs.retain(|key| {
            let Some(log) = engine.logs.get(*key).filter(|log| log.may_have_obsolete_files()) else {
                return false;
            };
            if !log.status().has(Work::Checkpoint) {
                engine.request_checkpoint(*key);
            }
            true
        });
        engine.signals.zeroing_due.notify();
        stale_bytes
    }

    fn kept(&self, names: &[String], returned: &[FileId]) -> Vec<String> {
        let (engine, mut kept) = (self.engine, Vec::new());
        for key in engine.logs.keys_where(&|log| log.keeps_deleted_records()) {
            kept.push(format!("the oldest segment of {}", engine.name_of(key)));
        }
        if engine.conf.shard.0 == 0 {
            let is_aside = |name: &&String| {
                name.split_once('.').is_some_and(|(key, _)| key.parse::<TopicPartition>().is_ok())
            };
            kept.extend(names.iter().filter(is_aside).map(|name| format!("the folder {name}")));
            kept.extend(returned.iter().map(|id| format!("{} (until a restart)", JournalName::Data(*id))));
        }
        kept
    }
}
