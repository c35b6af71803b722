//! Searches the journal for the logs that have lost their checkpoints.
//!
//! The first of these logs makes one pass for all of them. The fragments of the others wait in a temporary file, and the
//! logs then take turns, so the memory has the fragments of only one log.

use super::Journal;
use crate::files::{ReadWatch, read_checkpoint, write_at};
use ringlog_base::limits::{BLOCK_BYTES, READ_BYTES_MAX};
use ringlog_base::{Permit, Semaphore, SortedMap, SortedSet, TopicPartition};
use ringlog_io::{File, Files, IoError};
use ringlog_log::journal::{FileId, FragmentNotes, JournalName, JournaledLog};
use ringlog_log::segment::UNFINISHED_FILE_NAME;
use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;

/// A pass reads the batches too if it serves at least one in this many logs. Fewer logs read their own batches faster.
const LOGS_PER_LOST_MAX: usize = 16;

/// The notes are dropped if no log has asked for them during this many ticks.
const IDLE_TICKS_MAX: u32 = 60;

/// The searches of one shard.
#[derive(Default)]
pub(crate) struct Searches {
    turns: Rc<Semaphore>,
    notes: RefCell<Option<Notes>>,
    has_stale_notes: Cell<bool>,
    idle_ticks: Cell<u32>,
}

impl Searches {
    /// Makes the next search ignore the notes, also the notes of a pass in progress, because a file has returned.
    pub(crate) fn invalidate(&self) {
        self.has_stale_notes.set(true);
    }

    pub(crate) fn tick(&self) {
        self.idle_ticks.update(|ticks| if self.turns.is_idle() { ticks.saturating_add(1) } else { 0 });
        self.notes.borrow_mut().take_if(|_| self.idle_ticks.get() > IDLE_TICKS_MAX);
    }
}

#[derive(Default)]
struct NotedLog {
    /// The positions and sizes of the log's notes in the file.
    written: Vec<(u64, usize)>,
    newest: FragmentNotes,
}

/// What a pass has found for other logs. A log whose notes can't be written or read makes a pass of its own.
struct Notes {
    /// The file has no name.
    file: File,
    size: u64,
    logs: SortedMap<TopicPartition, NotedLog>,
    /// What the pass couldn't read may belong to any of the logs.
    failed_reads: ReadWatch,
}

impl Notes {
    /// `None` if no other log has lost its checkpoint, or the file can't be created.
    async fn begin(journal: &Journal, dir: &Path, own: TopicPartition) -> Option<Self> {
        let (files, mut logs) = (&journal.files, SortedMap::new());
        for (key, receipt) in journal.receipts.all().into_iter().filter(|(key, _)| *key != own) {
            let found = read_checkpoint(files, &journal.dir.join(key.to_string()), key).await;
            if found.ok().flatten().is_none_or(|it| it.receipt() < receipt) {
                logs.insert(key, NotedLog::default());
            }
        }
        let path = (!logs.is_empty()).then(|| dir.join(UNFINISHED_FILE_NAME))?;
        let file = files.create(&path).await.ok()?;
        files.remove(&path).await.ok()?;
        Some(Notes { file, size: 0, logs, failed_reads: ReadWatch::default() })
    }

    async fn write(&mut self, files: &Files, key: TopicPartition) -> Result<(), IoError> {
        let Some(log) = self.logs.get_mut(&key) else { return Ok(()) };
        let (position, bytes) = (self.size, log.newest.take());
        log.written.push((position, bytes.len()));
        self.size += bytes.len().next_multiple_of(BLOCK_BYTES) as u64;
        write_at(files, &self.file, position, &bytes).await
    }

    async fn take(&mut self, journal: &Journal, key: TopicPartition) -> Option<JournaledLog> {
        let (mut noted, mut log) = (self.logs.remove(&key)?, JournaledLog::default());
        let exists = |id| is_searched(journal, id);
        for (position, len) in noted.written {
            FragmentNotes::decode(&self.file.read(position, len).await.ok()?, (key, &mut log), &exists)
                .ok()?;
        }
        FragmentNotes::decode(&noted.newest.take().into(), (key, &mut log), &exists).ok()?;
        journal.read_errors.repeat(&self.failed_reads);
        Some(log)
    }
}

/// Whether a file is from an earlier run, and isn't freed. `Inherited` lacks the files that have returned since the start.
fn is_searched(journal: &Journal, id: FileId) -> bool {
    let inherited = journal.inherited();
    id.chain.run < inherited.manifest().run && inherited.file(id).is_none_or(|file| !file.is_freed())
}

/// Finds a log's fragments in the files of earlier runs. The next log waits until the permit is dropped.
pub(crate) async fn search(
    journal: &Journal,
    dir: &Path,
    own: TopicPartition,
) -> Result<(JournaledLog, Permit), IoError> {
    tracing::warn!(dir = %dir.display(), "a log has lost its checkpoint: searching the journal for its batches");
    let searches = &journal.searches;
    let turn = searches.turns.acquire(1).await;
    let is_stale = searches.has_stale_notes.take();
    let mut notes = searches.notes.take().filter(|_| !is_stale);
    let noted = match &mut notes {
        Some(notes) => notes.take(journal, own).await,
        None => None,
    };
    let log = match noted {
        Some(log) => log,
        None => {
            notes = Notes::begin(journal, dir, own).await;
            let watch = journal.read_errors.watch();
            let log = pass(journal, own, &mut notes).await?;
            if let Some(notes) = &mut notes {
                notes.failed_reads = watch.end();
            }
            log
        }
    };
    searches.notes.replace(notes.filter(|it| !it.logs.is_empty()));
    searches.idle_ticks.set(0);
    Ok((log, turn))
}

/// Returns the fragments of one log, and notes those of the others.
async fn pass(
    journal: &Journal,
    key: TopicPartition,
    notes: &mut Option<Notes>,
) -> Result<JournaledLog, IoError> {
    let lost = 1 + notes.as_ref().map_or(0, |it| it.logs.len());
    let reads_data = lost * LOGS_PER_LOST_MAX >= journal.receipts.all().len();
    let kept_max = (journal.limits().read_around_bytes / 4 / lost).clamp(BLOCK_BYTES, READ_BYTES_MAX / 2);
    let mut log = JournaledLog::default();
    let mut ids = SortedSet::new();
    for name in journal.files.list(&journal.dir).await? {
        if let Some(JournalName::Data(id)) = JournalName::parse(&name) {
            ids.insert(id);
        }
    }
    for id in ids.iter().copied().filter(|id| is_searched(journal, *id)) {
        let Some((mut walk, limit)) = journal.walk(id).await? else { continue };
        while let Some(entry) = walk.next(limit, reads_data).await {
            for (part, fragment) in entry.fragments() {
                let owner = part.segment.partition;
                if owner == key {
                    log.add(part, fragment);
                } else if let Some(all) = notes
                    && let Some(NotedLog { newest, .. }) = all.logs.get_mut(&owner)
                {
                    newest.add(part, &fragment, walk.bytes_of(fragment.location));
                    if newest.size() >= kept_max && all.write(&journal.files, owner).await.is_err() {
                        *notes = None;
                    }
                }
            }
        }
    }
    Ok(log)
}
