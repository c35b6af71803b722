//! This node's metadata log. Every log directory has the whole log, so it survives the loss of any one disk.
//!
//! A write is durable when every directory has it, except those that are full, have failed or are late (`EveryDir`). A
//! late directory gets the writes that it has missed as soon as it works again. After a longer gap it gets no more frames
//! until the log is rewritten. A start takes the newest log.

use super::history::HISTORY_FILE;
use super::log_files::{LogFiles, ReadFile};
use bytes::Bytes;
use futures_lite::future::or;
use ringlog_base::shared_names::METADATA_FILES;
use ringlog_io::IoError;
use ringlog_quorum::{LogContent, LogWrite, MergedLog, read_copies};
use ringlog_shard_context::node::NodeContext;
use ringlog_storage::{DataDir, EveryDir, GRACE};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// Advice for the operator if all copies of the metadata log are unusable.
const WAY_OUT: &str = "If other voters have the metadata, remove metadata.journal and metadata.journal.copy: \
                       this node then gets it from them. Otherwise restore the data directory from a backup";
/// The shortest time between two rewrites for a directory that has missed a write. It may still be full.
const CATCH_UP_PAUSE: Duration = Duration::from_secs(5);

/// The bytes that are kept for a late directory.
const MISSED_BYTES_MAX: usize = 4 << 20;

fn diverged(one: &str, other: &str) -> String {
    format!(
        "the metadata in {one} and in {other} differs, because this node has run with each of them while the other was missing. \
         Move metadata.journal and metadata.journal.copy out of the directory whose changes you give up. The logs of the topics \
         that only those files know are then set aside. To see the topics of each side, run `ringlog log list --data-dir DIR`"
    )
}

/// A frame, or a whole log.
#[derive(Clone)]
struct Write {
    number: u64,
    bytes: Bytes,
    is_whole: bool,
}

/// The log in one directory.
struct DirLog {
    files: LogFiles,
    /// The number of the last write that the directory has.
    written: Cell<u64>,
    /// The writes that have begun elsewhere while the directory was busy.
    missed: RefCell<VecDeque<Write>>,
}

impl DirLog {
    fn keep(&self, write: &Write) {
        let mut missed = self.missed.borrow_mut();
        if write.is_whole {
            missed.clear();
        }
        if missed.iter().filter(|it| !it.is_whole).map(|it| it.bytes.len()).sum::<usize>() < MISSED_BYTES_MAX
        {
            missed.push_back(write.clone());
        }
    }

    /// Performs a write, and those that the directory misses meanwhile.
    async fn write(self: Rc<Self>, first: Write) -> Result<(), IoError> {
        let mut next = Some(first);
        self.missed.take();
        while let Some(Write { number, bytes, is_whole }) =
            next.filter(|it| it.is_whole || it.number == self.written.get() + 1)
        {
            if is_whole { self.files.rewrite(&bytes).await } else { self.files.append(&bytes).await }?;
            self.written.set(number);
            next = self.missed.borrow_mut().pop_front();
        }
        Ok(())
    }
}

/// One write is in progress at a time.
pub(super) struct MetadataLog {
    node: Rc<NodeContext>,
    dirs: Vec<Rc<DirLog>>,
    writer: EveryDir,
    /// The number of the last write that is durable. The start is write 1.
    written: Cell<u64>,
    /// When the write in progress began, and when the last rewrite did.
    writing_since: Cell<Option<Duration>>,
    rewritten_at: Cell<Duration>,
    /// Whether a snapshot is being written. No other one is taken meanwhile.
    is_compacting: Cell<bool>,
}

impl MetadataLog {
    /// A log that `open` hasn't read yet.
    pub(super) fn new(node: Rc<NodeContext>, dirs: &Rc<[DataDir]>) -> Self {
        let log = |dir: &DataDir| {
            Rc::new(DirLog {
                files: LogFiles::new(dir.clone()),
                written: Cell::new(0),
                missed: RefCell::default(),
            })
        };
        let (writing_since, rewritten_at, is_compacting) = Default::default();
        let (writer, dirs) = (EveryDir::new(node.world(), dirs), dirs.iter().map(log).collect());
        MetadataLog { node, dirs, writer, written: Cell::new(1), writing_since, rewritten_at, is_compacting }
    }

    fn is_current(&self, dir: &DataDir) -> bool {
        self.dirs[dir.index].written.get() == self.written.get()
    }

    /// The files of the directories that are ready and have all writes.
    fn current(&self) -> impl Iterator<Item = &LogFiles> {
        self.writer.ready().filter(|dir| self.is_current(dir)).map(|dir| &self.dirs[dir.index].files)
    }

    /// Whether a write takes so long that the other voters would have elected another leader.
    pub(super) fn hangs(&self) -> bool {
        let timeout = self.node.conf().cluster.election_timeout * 2 + self.node.slack();
        self.writing_since.get().is_some_and(|since| self.node.world().mono().saturating_sub(since) > timeout)
    }

    pub(super) fn is_compacting(&self) -> bool {
        self.is_compacting.get()
    }

    /// Whether a directory that works has missed a write, and it is time to try it again.
    pub(super) fn has_outdated_dir(&self) -> bool {
        self.writer.ready().any(|dir| !self.is_current(dir))
            && self.node.world().mono() >= self.rewritten_at.get() + CATCH_UP_PAUSE
    }

    /// Returns whether the metadata log should be rewritten now, because it is long, damaged, outdated somewhere or `is_wanted`. If so,
    /// the caller must write a snapshot.
    pub(super) fn begin_compaction(&self, is_wanted: bool) -> bool {
        (is_wanted || self.current().any(LogFiles::needs_rewrite) || self.has_outdated_dir())
            && !self.is_compacting.replace(true)
    }

    /// Performs a write durably. If all disks are full, waits until there is space, because other nodes may depend on
    /// this write. Returns whether the whole log was rewritten.
    pub(super) async fn write(&self, write: LogWrite) -> Result<bool, IoError> {
        self.writing_since.set(Some(self.node.world().mono()));
        let outcome = self.make_durable(&write).await;
        self.writing_since.set(None);
        if write.rewrite.is_some() && outcome.is_ok() {
            self.rewritten_at.set(self.node.world().mono());
            self.is_compacting.set(false);
        }
        outcome
    }

    async fn make_durable(&self, write: &LogWrite) -> Result<bool, IoError> {
        loop {
            let error = match &write.rewrite {
                Some(whole) => match self.write_everywhere(whole, true).await {
                    Ok(()) => return Ok(true),
                    Err(error) => error,
                },
                None => IoError::NoSpace(METADATA_FILES[0].into()),
            };
            // There is no space for a new file, but the frame may still fit into the preallocated part of the old file.
            let error = match write.append.as_ref().filter(|_| error.is_shortage()) {
                Some(frame) => match self.write_everywhere(frame, false).await {
                    Ok(()) => {
                        self.current()
                            .filter(|_| write.rewrite.is_some())
                            .for_each(LogFiles::postpone_rewrite);
                        return Ok(false);
                    }
                    Err(error) => error,
                },
                None => error,
            };
            match self.writer.ready().find(|dir| self.is_current(dir)) {
                Some(dir) if error.is_shortage() => {
                    dir.reserve.wait_for_room("the metadata log", &error).await
                }
                _ => return Err(error),
            }
        }
    }

    /// Appends a frame where the log is up to date, or replaces the whole log in all directories.
    async fn write_everywhere(&self, bytes: &Bytes, is_whole: bool) -> Result<(), IoError> {
        let number = self.written.get() + 1;
        let write = Write { number, bytes: bytes.clone(), is_whole };
        let late: Vec<&DirLog> = self.writer.late().map(|dir| &*self.dirs[dir.index]).collect();
        late.iter().for_each(|log| log.keep(&write));
        let begin = |dir: &DataDir| {
            (is_whole || self.is_current(dir))
                .then(|| Box::pin(self.dirs[dir.index].clone().write(write.clone())) as _)
        };
        // The other directories may hang or fail while a late one catches up.
        let has_caught_up = || late.iter().any(|log| log.written.get() == number);
        let caught_up = async {
            self.writer.until(has_caught_up).await;
            self.node.world().sleep(GRACE).await;
            Ok(())
        };
        let mut outcome = or(self.writer.write(&begin), caught_up).await;
        if outcome.is_err() {
            self.writer.until(|| has_caught_up() || self.writer.late().next().is_none()).await;
            outcome = outcome.or_else(|error| if has_caught_up() { Ok(()) } else { Err(error) });
        }
        outcome.inspect(|()| self.written.set(number))
    }

    /// Opens the log, or creates it. Returns its content. `has_history` tells whether this node has stored a history ID.
    pub(super) async fn open(&self, has_history: bool) -> Result<LogContent, String> {
        let failed = |error: &IoError| format!("the metadata log can't be used: {error}");
        let mut found = Vec::new();
        for dir in self.writer.ready() {
            let read = self.dirs[dir.index].files.read().await;
            let contents =
                read.each_ref().map(|read| read.as_ref().map(|(_, bytes)| bytes.clone()).unwrap_or_default());
            let merged = read_copies(&contents, self.node.id());
            let merged = merged
                .map_err(|error| format!("{}/{}: {error}. {WAY_OUT}", dir.state().path(), METADATA_FILES[0]));
            found.push((dir, read, merged));
        }
        let is_used = |it: &MergedLog| !it.frames.is_empty() || it.log.damage.is_some();
        let newest = (0..found.len()).filter_map(|nth| Some((found[nth].2.as_ref().ok()?.rank(), nth))).max();
        let newest = newest.map(|(_, nth)| nth).filter(|nth| found[*nth].2.as_ref().is_ok_and(is_used));
        if newest.is_none() {
            found.iter().try_for_each(|(.., merged)| merged.as_ref().map(drop).map_err(Clone::clone))?;
            let mut errors =
                found.iter().flat_map(|(_, read, _)| read).filter_map(|read| read.as_ref().err());
            if let Some(error) = errors.find(|error| !matches!(error, IoError::NotFound(_))) {
                return Err(format!("{}. {WAY_OUT}", failed(error)));
            }
            self.check_empty_log(has_history)?;
        }
        if found.is_empty() {
            return Err("all log directories have failed".to_owned());
        }
        let (dir, read, merged) = found.swap_remove(newest.unwrap_or(0));
        let merged = merged?;
        if let Some((other, ..)) =
            found.iter().find(|(.., own)| own.as_ref().is_ok_and(|it| merged.has_diverged_from(it)))
        {
            return Err(diverged(dir.state().path(), other.state().path()));
        }
        if let Some(why) = super::versions::log_too_old(&merged.log) {
            return Err(why);
        }
        // A first start that was interrupted may have written only the first file.
        let is_known = has_history || read[0].is_err();
        let first = self.open_in(dir, read, (&merged, merged.is_intact), is_known).await;
        let first = first.inspect_err(|error| dir.note_error(error));
        for (dir, read, own) in found.into_iter().filter(|_| merged.log.damage.is_none()) {
            let (read, is_intact) = match own {
                Ok(own) if own.frames == merged.frames => (read, own.is_intact),
                _ => (METADATA_FILES.map(|name| Err(IoError::NotFound(name.into()))), [false; 2]),
            };
            if let Err(error) = self.open_in(dir, read, (&merged, is_intact), false).await {
                dir.note_error(&error);
            }
        }
        match first {
            Err(error) if self.current().next().is_none() => Err(failed(&error)),
            _ => Ok(merged.log),
        }
    }

    async fn open_in(
        &self,
        dir: &DataDir,
        read: [ReadFile; 2],
        (merged, is_intact): (&MergedLog, [bool; 2]),
        is_known: bool,
    ) -> Result<(), IoError> {
        let log = &self.dirs[dir.index];
        log.files
            .open(read, merged, is_intact, is_known)
            .await
            .inspect(|()| log.written.set(self.written.get()))
    }

    /// Handles an empty metadata log. A configured voter with a stored history ID has lost its log. If it is the only
    /// voter, it must not start a new log: it would know no topics, and delete their data.
    fn check_empty_log(&self, has_history: bool) -> Result<(), String> {
        let voters = &self.node.conf().cluster.voters;
        if !has_history || voters.iter().all(|voter| voter.id != self.node.id()) {
            return Ok(());
        }
        if voters.len() == 1 {
            return Err(format!(
                "metadata.journal and metadata.journal.copy are missing or empty, and no other voter has their \
                 content. Restore the data directory from a backup. To give up all topics instead, remove \
                 {HISTORY_FILE}"
            ));
        }
        tracing::error!(
            "both files of the metadata log are lost: this voter gets the metadata from the others"
        );
        Ok(())
    }

    /// See `LogFiles::find_damage`. A directory that hangs is checked later.
    pub(super) async fn find_damage(&self, name: &str, is_replaced: impl Fn() -> bool) -> bool {
        let mut is_damaged = false;
        for files in self.current() {
            let check = async {
                is_damaged |= files.find_damage(name, || self.is_compacting() || is_replaced()).await
            };
            if self.dirs.len() == 1 {
                check.await
            } else {
                _ = self.node.within(ringlog_storage::HANG_TIME, check).await
            }
        }
        is_damaged
    }

    /// The bytes that `find_damage` reads in one directory.
    pub(super) fn size_bytes(&self) -> u64 {
        self.current().map(LogFiles::size_bytes).max().unwrap_or(0)
    }
}
