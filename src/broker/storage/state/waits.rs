//! The logs that wait for missing or unreadable files, and what the operator has given up.
//!
//! Nothing here is durable. A restart finds the same files missing, and has forgotten every consent.

use super::dir::Dir;
use super::open_logs::OpenLogs;
use crate::files::{Awaited, MissingFile, size_at};
use crate::journal::Journal;
use crate::log::{Loss, RepairJob};
use ringlog_base::notify::Notify;
use ringlog_base::{Offset, SortedMap, SortedSet, TopicPartition};
use ringlog_io::IoError;
use ringlog_log::segment::SegmentName;
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

/// The most files that are remembered as named in the log.
const NAMED_MAX: usize = 1024;

/// A log, and the file of its waiting segment. Without a segment, the log is closed.
pub(crate) type Waiter = (TopicPartition, Option<PathBuf>);

pub(crate) struct Wait {
    pub(crate) job: Option<RepairJob>,
    pub(crate) loss: Loss,
    pub(crate) began: Duration,
    pub(crate) next_read: Cell<Duration>,
}

/// What the operator has given up of one log.
#[derive(Default)]
struct Consent {
    files: SortedSet<PathBuf>,
    offsets: Vec<Range<Offset>>,
    /// The operator was told that nobody knows which records are lost.
    has_any_offsets: bool,
}

/// The logs of a shard that wait for files.
pub(crate) struct Waits {
    dir: Rc<Dir>,
    journal: Rc<Journal>,
    logs: Rc<OpenLogs>,
    waits: RefCell<SortedMap<Waiter, Rc<Wait>>>,
    /// Each new wait changes the token, so that a consent covers nothing that the operator hasn't seen.
    token: Cell<u64>,
    /// What the operator has given up of each log, until the log is repaired.
    given_up: RefCell<SortedMap<TopicPartition, Consent>>,
    /// The files that the start couldn't read, and the same for the logs that were replayed again since.
    unreplayed: RefCell<Vec<MissingFile>>,
    still_unreplayed: RefCell<SortedMap<TopicPartition, Vec<MissingFile>>>,
    named: RefCell<SortedSet<PathBuf>>,
    added: Notify,
}

impl Waits {
    pub(crate) fn new(dir: &Rc<Dir>, journal: &Rc<Journal>, logs: &Rc<OpenLogs>) -> Rc<Self> {
        Rc::new(Waits {
            dir: dir.clone(),
            journal: journal.clone(),
            logs: logs.clone(),
            waits: RefCell::default(),
            token: Cell::default(),
            given_up: RefCell::default(),
            unreplayed: RefCell::default(),
            still_unreplayed: RefCell::default(),
            named: RefCell::default(),
            added: Notify::default(),
        })
    }

    pub(crate) fn note_replayed(&self, missing: Vec<MissingFile>) {
        self.unreplayed.replace(missing);
    }

    /// The missing files that may have fragments of a log after its checkpoint.
    pub(crate) fn unreplayed(&self, key: TopicPartition) -> Vec<MissingFile> {
        self.still_unreplayed.borrow().get(&key).unwrap_or(&self.unreplayed.borrow()).clone()
    }

    pub(crate) fn has_log(&self, key: TopicPartition) -> bool {
        self.waits.borrow().range((key, None)..).next().is_some_and(|(waiter, _)| waiter.0 == key)
    }

    /// Whether a log has waited for files that the start had to read. The next attempt to open it may wait again.
    pub(crate) fn was_replayed_again(&self, key: TopicPartition) -> bool {
        self.still_unreplayed.borrow().contains_key(&key)
    }

    pub(crate) fn has_segment(&self, key: TopicPartition, path: &Path) -> bool {
        self.waits.borrow().contains_key(&(key, Some(path.to_owned())))
    }

    pub(crate) fn is_given_up(&self, key: TopicPartition, files: &[MissingFile]) -> bool {
        let given_up = self.given_up.borrow();
        let has = |it: &Consent, file: &MissingFile| {
            it.files.contains(&file.path) || (it.has_any_offsets && file.awaited == Awaited::Marker)
        };
        files.iter().all(|file| given_up.get(&key).is_some_and(|it| has(it, file)))
    }

    /// Whether the operator has seen all of a loss. A failing disk may have lost more of a file since.
    pub(crate) fn is_accepted(&self, key: TopicPartition, loss: &Loss) -> bool {
        let is_shown = |it: &Consent, lost: &Range<Offset>| {
            it.has_any_offsets
                || it.offsets.iter().any(|shown| shown.start <= lost.start && lost.end <= shown.end)
        };
        self.is_given_up(key, &loss.files)
            && self
                .given_up
                .borrow()
                .get(&key)
                .is_some_and(|it| loss.offsets.iter().all(|lost| is_shown(it, lost)))
    }

    /// Whether a file still has to be named in the log. Thousands of logs may miss the same file of the journal.
    pub(crate) fn is_news(&self, path: &Path) -> bool {
        let mut named = self.named.borrow_mut();
        if named.len() >= NAMED_MAX {
            named.pop_first();
        }
        named.insert(path.to_owned())
    }

    /// Forgets a log that is closed.
    pub(crate) fn forget(&self, key: TopicPartition) {
        self.waits.borrow_mut().retain(|waiter, _| waiter.0 != key);
        self.given_up.borrow_mut().remove(&key);
    }

    /// A log's directory as an awaited file.
    pub(crate) fn missing_dir(&self, key: TopicPartition) -> MissingFile {
        let has_checkpoint = self.journal.receipts.of(key).is_some();
        MissingFile { path: self.dir.path_of(key), awaited: Awaited::Dir { has_checkpoint } }
    }

    /// The segment files that have returned after their logs have gone on without them. The next start removes them.
    pub(crate) async fn late_segments(&self) -> Result<Vec<PathBuf>, IoError> {
        let is_unused = |path: &Path| {
            let key = path.parent()?.file_name()?.to_str()?.parse().ok()?;
            Some(!self.logs.get(key)?.segments().has_file(path))
        };
        let (mut named, mut late) = (self.named.borrow().clone(), Vec::new());
        // The names that were logged are limited, and lack those of compacted segments.
        for key in self.logs.keys_where(&|log| !log.lost().ranges().is_empty()) {
            let names = match self.dir.files().list(&self.dir.path_of(key)).await {
                Err(IoError::NotFound(_)) => continue,
                names => names?,
            };
            if self.logs.with(key, |log| log.status().is_idle() && !log.may_have_obsolete_files())
                == Some(true)
            {
                let segments = names.iter().filter(|name| SegmentName::parse(name).is_some());
                named.extend(segments.map(|name| self.dir.path_of(key).join(name)));
            }
        }
        for path in named {
            if is_unused(&path) == Some(true) && size_at(self.dir.files(), &path).await? > 0 {
                late.push(path);
            }
        }
        Ok(late)
    }

    /// Lets the segment of a job wait for files. Without a job, the whole log waits.
    pub(crate) fn add(&self, key: TopicPartition, job: Option<RepairJob>, loss: Loss) {
        let (partition, file, offsets) = (self.dir.name_of(key), &loss.files[0], &loss.offsets);
        let what = "a log waits for a missing file, because no other replica has its records";
        tracing::error!(%partition, %file, ?offsets, "{what}");
        let waiter = (key, job.as_ref().map(|job| job.path().to_owned()));
        let wait = Wait { job, loss, began: self.dir.world.mono(), next_read: Cell::default() };
        self.waits.borrow_mut().insert(waiter, Rc::new(wait));
        self.token.set(u64::from_le_bytes(self.dir.world.secret().as_chunks().0[0]));
        self.added.notify();
    }

    pub(crate) fn missing_files(&self) -> MissingFiles {
        let mut missing = MissingFiles { token: self.token.get(), ..MissingFiles::default() };
        for ((key, _), wait) in self.waits.borrow().iter() {
            missing.files.extend(wait.loss.files.iter().map(MissingFile::to_string));
            missing.logs.entry(*key).or_default().extend_from_slice(&wait.loss.offsets);
        }
        missing
    }

    pub(crate) fn give_up(&self, token: u64) {
        if token == self.token.get() {
            for ((key, _), wait) in self.waits.borrow().iter() {
                let (mut given_up, Loss { files, offsets, .. }) = (self.given_up.borrow_mut(), &wait.loss);
                let consent = given_up.entry(*key).or_default();
                consent.files.extend(files.iter().map(|file| file.path.clone()));
                consent.offsets.extend_from_slice(offsets);
                consent.has_any_offsets |= offsets.is_empty();
            }
        }
    }

    /// Waits until a log waits, or has a consent.
    pub(crate) async fn until_any(&self) {
        self.added.until(|| !self.waits.borrow().is_empty() || !self.given_up.borrow().is_empty()).await;
    }

    pub(crate) fn all(&self) -> SortedMap<Waiter, Rc<Wait>> {
        self.waits.borrow().clone()
    }

    pub(crate) fn end(&self, waiter: &Waiter) {
        self.waits.borrow_mut().remove(waiter);
    }

    /// Ends the waits of a log whose journal was replayed again, without the files `missing`.
    pub(crate) fn note_replayed_again(&self, key: TopicPartition, missing: Vec<MissingFile>) {
        self.waits.borrow_mut().retain(|waiter, _| waiter.0 != key);
        self.still_unreplayed.borrow_mut().insert(key, missing);
    }

    pub(crate) fn retain_consents(&self, is_damaged: impl Fn(TopicPartition) -> bool) {
        self.given_up.borrow_mut().retain(|key, _| is_damaged(*key));
    }
}

/// The files that the logs of a shard wait for, and what giving the files up would cost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MissingFiles {
    /// The argument for `Health::give_up`.
    pub token: u64,
    pub files: SortedSet<String>,
    /// The offsets that only these files have. A log without offsets is closed, and doesn't know what it lacks.
    pub logs: SortedMap<TopicPartition, Vec<Range<Offset>>>,
}
