//! The logs that aren't open, as long as the journal may have bytes of them.

use super::dir::Dir;
use crate::journal::Journal;
use crate::log::{Claim, DetachedLog, LogStatus, PartitionLog, Work};
use ringlog_base::{Order, SortedMap, TopicPartition};
use ringlog_log::journal::{Address, JournaledLog};
use std::cell::{Ref, RefCell, RefMut};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// A log that was closed is left alone for this long, because it is probably about to be deleted or set aside.
const CLOSED_PAUSE: Duration = Duration::from_secs(10);

/// Up to this many removed logs are remembered although no restart replays their fragments, because the search for a log
/// that has lost its checkpoint would find them too.
const REMOVED_KEPT: usize = 16 << 10;

/// The due logs are listed anew after this time, so that a log which has become unknown doesn't wait for long sorts.
const LIST_AGE_MAX: Duration = Duration::from_secs(1);

/// The directory of a log: its partition, and the reason for which it was set aside, or none.
pub(crate) type LogFolder = (TopicPartition, String);

/// The reason for which a log is set aside when another replica has all its records. Later logs add a number.
pub const DAMAGED_EXTENSION: &str = "damaged";

/// Whether another replica is known to have what a directory has, so that its read errors needn't be waited for.
pub(crate) fn is_spare_copy((_, reason): &LogFolder) -> bool {
    reason.starts_with(DAMAGED_EXTENSION)
}

/// The directory that a partition's replica uses.
pub(crate) fn own_dir(key: TopicPartition) -> LogFolder {
    (key, String::new())
}

/// A log that isn't open, and may have bytes in the journal.
#[derive(Default)]
struct ClosedLog {
    /// What the start has found of the partition in the journal, until the directory has it.
    journaled: Option<Rc<JournaledLog>>,
    /// The segments, as they were last found. `None` if the directory is missing, or wasn't examined yet.
    detached: Option<Rc<DetachedLog>>,
    /// The directory has a log that nobody has deleted or set aside, so it must not be created anew.
    has_log: bool,
    /// The directory has to be examined, because `detached` may lack something.
    is_unknown: bool,
    /// When this process closed the log. Only `detached` knows its newest fragments then.
    closed_at: Option<Duration>,
    /// The log is to be sorted, or is sorted as far as its damage allows.
    is_wanted: bool,
    is_sorted: bool,
    /// After a read error, the log is left alone until this time.
    retry_at: Duration,
    /// Whoever opens, sorts, repairs or removes the log has a claim.
    status: LogStatus,
}

fn has_work(log: &ClosedLog, now: Duration) -> bool {
    let is_free = log.status.is_idle() && log.closed_at.is_none_or(|at| now >= at + CLOSED_PAUSE);
    let has_uncovered = log.detached.as_ref().is_some_and(|it| !it.holds().is_empty());
    is_free
        && now >= log.retry_at
        && (log.is_unknown || has_uncovered || (log.is_wanted && !log.is_sorted && log.detached.is_some()))
}

/// The logs that had work at the last scan. A scan for each step would take quadratic time.
#[derive(Default)]
struct DueDirs {
    /// Whether the log was unknown, and its directory. The last log is next.
    listed: Vec<(bool, LogFolder)>,
    listed_at: Duration,
}

impl DueDirs {
    fn choose(
        &mut self,
        logs: &SortedMap<LogFolder, ClosedLog>,
        now: Duration,
        is_skipped: &dyn Fn(&LogFolder) -> bool,
    ) -> Option<LogFolder> {
        let is_due = |dir: &LogFolder, log: &ClosedLog| has_work(log, now) && !is_skipped(dir);
        while self.listed.last().is_some_and(|(was_unknown, dir)| {
            logs.get(dir).is_none_or(|log| log.is_unknown != *was_unknown || !is_due(dir, log))
        }) {
            self.listed.pop();
        }
        if self.listed.is_empty() || now >= self.listed_at + LIST_AGE_MAX {
            let due = logs.iter().filter(|(dir, log)| is_due(dir, log));
            self.listed = due.map(|(dir, log)| (log.is_unknown, dir.clone())).collect();
            self.listed.order();
            self.listed_at = now;
        }
        self.listed.last().map(|(_, dir)| dir.clone())
    }
}

pub(crate) struct ClosedLogs {
    pub(super) dir: Rc<Dir>,
    pub(super) journal: Rc<Journal>,

    logs: RefCell<SortedMap<LogFolder, ClosedLog>>,
    due: RefCell<DueDirs>,
    /// Logs that are gone while a restart may still find their fragments, each with the ends of the streams at that time.
    removed: RefCell<SortedMap<TopicPartition, Vec<Address>>>,
}

impl ClosedLogs {
    pub(crate) fn new(dir: &Rc<Dir>, journal: &Rc<Journal>) -> Rc<Self> {
        Rc::new(ClosedLogs {
            dir: dir.clone(),
            journal: journal.clone(),
            logs: RefCell::default(),
            due: RefCell::default(),
            removed: RefCell::default(),
        })
    }

    fn get(&self, dir: &LogFolder) -> Option<Ref<'_, ClosedLog>> {
        Ref::filter_map(self.logs.borrow(), |logs| logs.get(dir)).ok()
    }

    fn get_mut(&self, dir: &LogFolder) -> Option<RefMut<'_, ClosedLog>> {
        RefMut::filter_map(self.logs.borrow_mut(), |logs| logs.get_mut(dir)).ok()
    }

    pub(crate) fn status(&self, dir: &LogFolder) -> Option<LogStatus> {
        Some(self.get(dir)?.status.clone())
    }

    pub(crate) fn journaled(&self, dir: &LogFolder) -> Option<Rc<JournaledLog>> {
        self.get(dir)?.journaled.clone()
    }

    /// The segments in a directory. The outer `None` means that the directory has to be examined.
    pub(crate) fn examined(&self, dir: &LogFolder) -> Option<Option<Rc<DetachedLog>>> {
        self.get(dir).filter(|it| !it.is_unknown).map(|it| it.detached.clone())
    }

    /// The segments of a log that this process has closed.
    pub(crate) fn once_open(&self, key: TopicPartition) -> Option<Rc<DetachedLog>> {
        self.get(&own_dir(key)).filter(|it| it.closed_at.is_some())?.detached.clone()
    }

    pub(crate) fn has_log(&self, key: TopicPartition) -> bool {
        self.get(&own_dir(key)).is_some_and(|it| it.has_log)
    }

    /// Whether a new log of a partition could be mixed up with an earlier log in the journal.
    pub(crate) fn was_here(&self, key: TopicPartition) -> bool {
        self.removed.borrow().contains_key(&key)
            || self.get(&own_dir(key)).is_some_and(|it| it.journaled.is_some() || it.closed_at.is_some())
    }

    pub(crate) fn is_unknown(&self, dir: &LogFolder) -> bool {
        self.get(dir).is_some_and(|it| it.is_unknown)
    }

    /// Whether a directory still has to be examined. Its log may need any file of the earlier runs.
    pub(crate) fn has_unknown(&self) -> bool {
        self.logs.borrow().values().any(|log| log.is_unknown)
    }

    /// Calls a function with each examined log, and with whether the log can be sorted further.
    pub(crate) fn for_each(&self, visit: &mut dyn FnMut(&DetachedLog, bool)) {
        for it in self.logs.borrow().values() {
            it.detached.iter().for_each(|log| visit(log, !it.is_sorted));
        }
    }

    /// The next log to examine or to sort. Unknown logs come first, because they keep all files of earlier runs.
    pub(crate) fn next_due(
        &self,
        now: Duration,
        is_skipped: &dyn Fn(&LogFolder) -> bool,
    ) -> Option<(LogFolder, LogStatus)> {
        let dir = self.due.borrow_mut().choose(&self.logs.borrow(), now, is_skipped)?;
        self.status(&dir).map(|status| (dir, status))
    }

    /// Takes over the directories and the fragments that the start has found.
    pub(crate) fn adopt(&self, dirs: Vec<LogFolder>, journaled: SortedMap<TopicPartition, JournaledLog>) {
        let mut logs = self.logs.borrow_mut();
        assert!(logs.is_empty(), "no log is opened or closed before the run begins");
        for dir in dirs {
            let is_wanted = !dir.1.is_empty();
            logs.insert(
                dir,
                ClosedLog { has_log: true, is_unknown: true, is_wanted, ..ClosedLog::default() },
            );
        }
        for (key, log) in journaled {
            logs.entry(own_dir(key)).or_default().journaled = Some(Rc::new(log));
        }
    }

    /// Replaces what the start has found of a log in the journal, after a missing file has returned.
    pub(crate) fn note_replayed_again(&self, key: TopicPartition, journaled: Option<JournaledLog>) {
        if let Some(it) = self.get_mut(&own_dir(key)).as_deref_mut() {
            (it.journaled, it.is_unknown) = (journaled.map(Rc::new), true);
        }
    }

    pub(crate) fn note_opened(&self, key: TopicPartition) {
        self.logs.borrow_mut().remove(&own_dir(key));
    }

    /// Records that an attempt to open a log has failed, and may have changed the directory.
    pub(crate) fn note_unopened(&self, key: TopicPartition, has_log: bool) -> LogStatus {
        let mut logs = self.logs.borrow_mut();
        let it = logs.entry(own_dir(key)).or_default();
        it.is_unknown |= it.detached.as_ref().is_none_or(|log| log.holds().is_empty());
        it.has_log |= has_log;
        it.status.clone()
    }

    pub(crate) fn close(&self, key: TopicPartition, log: PartitionLog, now: Duration) {
        let (status, detached) = (log.status().clone(), Some(Rc::new(DetachedLog::of(log))));
        let log = ClosedLog { detached, has_log: true, closed_at: Some(now), status, ..ClosedLog::default() };
        self.logs.borrow_mut().insert(own_dir(key), log);
    }

    /// Records that a partition's directory was renamed to `aside`.
    pub(crate) fn set_aside(&self, aside: LogFolder, log: Option<DetachedLog>, status: LogStatus) {
        assert!(log.as_ref().is_none_or(|it| it.holds().is_empty()), "no restart replays a renamed log");
        let (mut logs, is_unknown, detached) = (self.logs.borrow_mut(), log.is_none(), log.map(Rc::new));
        logs.remove(&own_dir(aside.0));
        self.note_fragments_of(aside.0);
        logs.insert(
            aside,
            ClosedLog { detached, is_unknown, is_wanted: true, status, ..ClosedLog::default() },
        );
    }

    pub(crate) fn note_examined(&self, dir: &LogFolder, found: Option<Rc<DetachedLog>>) {
        if let Some(it) = self.get_mut(dir).as_deref_mut() {
            (it.detached, it.is_unknown) = (found, false);
        }
    }

    pub(crate) fn postpone(&self, dir: &LogFolder, now: Duration) {
        if let Some(mut it) = self.get_mut(dir) {
            it.retry_at = now + CLOSED_PAUSE;
        }
    }

    /// Records that a repair is about to change a partition's directory.
    pub(crate) fn invalidate(&self, key: TopicPartition) {
        if let Some(mut it) = self.get_mut(&own_dir(key)) {
            it.is_unknown = true;
        }
    }

    /// Records that a directory has got the fragments that its checkpoint doesn't cover.
    pub(crate) fn note_covered(&self, dir: &LogFolder) {
        if self.get_mut(dir).and_then(|mut it| it.journaled.take()).is_some() {
            self.note_fragments_of(dir.0);
        }
    }

    /// Has the logs sorted that have extents at some addresses.
    pub(crate) fn request_sort(&self, addresses: &Range<Address>) {
        for it in self.logs.borrow_mut().values_mut() {
            it.detached
                .iter()
                .for_each(|log| log.for_each_extent(|extent| it.is_wanted |= extent.overlaps(addresses)));
        }
    }

    /// Records that a log is sorted as far as its damage allows. A complete log that was set aside needs no more care.
    pub(crate) fn note_sorted(&self, dir: &LogFolder, is_complete: bool) {
        if is_complete && !dir.1.is_empty() {
            self.logs.borrow_mut().remove(dir);
        } else if let Some(mut it) = self.get_mut(dir) {
            it.is_sorted = true;
        }
    }

    /// Gives up a log and its extents. Returns false if the log wasn't known.
    pub(crate) fn remove(&self, dir: &LogFolder) -> bool {
        let Some(log) = self.logs.borrow_mut().remove(dir) else { return false };
        log.detached.iter().for_each(|it| it.for_each_extent(|extent| self.journal.released.add(extent)));
        self.note_fragments_of(dir.0);
        true
    }

    /// Records that a restart may find fragments of a partition which no log has any more.
    fn note_fragments_of(&self, key: TopicPartition) {
        self.removed.borrow_mut().insert(key, self.journal.streams.ends());
    }

    /// Forgets the logs without a directory whose fragments no restart replays.
    pub(crate) fn prune(&self) {
        if !self.journal.inherited().is_covered() {
            return;
        }
        let (mut removed, streams) = (self.removed.borrow_mut(), self.journal.streams.all());
        if removed.len() > REMOVED_KEPT {
            removed.retain(|_, ends| streams.iter().zip(ends).any(|(it, end)| it.chain().oldest() < *end));
        }
        self.logs.borrow_mut().retain(|_, it| {
            it.has_log || it.detached.is_some() || it.is_unknown || it.status.has(Work::Sort)
        });
    }

    /// Waits until the run has begun and only a repair may still work on a log that isn't open, and claims the log.
    pub(crate) async fn claim(&self, dir: &LogFolder) -> Option<Claim> {
        self.dir.signals.recovered.until(|| self.journal.streams.has_begun()).await;
        let status = self.status(dir)?;
        status.wait_for_all(&[Work::Repair]).await;
        Some(status.claim(Work::Sort))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::{PartitionIndex, TopicId};
    use std::cell::Cell;

    #[test]
    fn examining_all_logs_takes_two_checks_for_each() {
        let dir =
            |index| own_dir(TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(index) });
        let unknown = || ClosedLog { is_unknown: true, ..ClosedLog::default() };
        let mut logs: SortedMap<_, _> = (0..1_000).map(|index| (dir(index), unknown())).collect();
        let (mut due, checks) = (DueDirs::default(), Cell::new(0));
        let is_skipped = |_: &LogFolder| {
            checks.set(checks.get() + 1);
            false
        };
        while let Some(next) = due.choose(&logs, Duration::ZERO, &is_skipped) {
            logs.get_mut(&next).unwrap().is_unknown = false;
        }
        assert!(logs.values().all(|log| !log.is_unknown));
        assert!(checks.get() <= 2_000);
    }
}
