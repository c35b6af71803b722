//! The log in memory. The `raft` crate reads it as its storage, including entries that are still being written.

use super::effects::{LogEntry, Snapshot};
use super::members::{QuorumMembers, put_members, read_members};
use super::{log_file::LogContent, raft_id};
use bytes::Bytes;
use raft::eraftpb::{self, EntryType};
use raft::{Error, GetEntriesContext, RaftState, Storage, StorageError};
use ringlog_wire::{Reader, Writer};

/// The number of entries that are kept before a snapshot, for voters that lag slightly. Tests keep only a few, so that
/// voters have to install snapshots.
const KEPT_ENTRIES: u64 = if cfg!(test) { 16 } else { 256 };
/// Approximate size of an entry besides its data.
const ENTRY_OVERHEAD_BYTES: u64 = 32;

/// The part of the Raft log that is kept in memory.
pub(super) struct MemLog {
    /// The members that the log began with. While the log is empty, these are the configured members.
    first: QuorumMembers,
    /// The members as of the last applied entry.
    members: QuorumMembers,
    hard: eraftpb::HardState,
    snapshot: Option<Snapshot>,
    /// Index and term of the entry before the first kept entry.
    before: (u64, u64),
    entries: Vec<LogEntry>,
}

impl MemLog {
    /// Creates the log. `first` are the members that it begins with if there is no snapshot.
    pub(super) fn new(first: QuorumMembers, recovered: &LogContent) -> Self {
        let before = recovered.snapshot.as_ref().map_or((0, 0), |snapshot| (snapshot.index, snapshot.term));
        let hard = eraftpb::HardState {
            term: recovered.term,
            vote: recovered.vote.map_or(0, raft_id),
            commit: recovered.commit.max(before.0),
            ..Default::default()
        };
        MemLog {
            members: recovered.snapshot.as_ref().map_or_else(|| first.clone(), |it| it.members.clone()),
            first,
            hard,
            snapshot: recovered.snapshot.clone(),
            before,
            entries: recovered.entries.clone(),
        }
    }

    /// The members as of the last applied entry.
    pub(super) fn members(&self) -> &QuorumMembers {
        &self.members
    }

    pub(super) fn set_members(&mut self, members: QuorumMembers) {
        self.members = members;
    }

    /// The members that the log began with.
    pub(super) fn initial_members(&self) -> &QuorumMembers {
        &self.first
    }

    /// All member lists in the log, the newest first, whether committed or not. Used to look up addresses.
    pub(super) fn all_members(&self) -> impl Iterator<Item = &QuorumMembers> {
        let entries = self.entries.iter().rev().filter_map(|entry| entry.members.as_ref());
        entries.chain([&self.members, &self.first])
    }

    /// The quorum's members as of the entry at `index`, which must be applied and still in memory.
    fn members_at(&self, index: u64) -> QuorumMembers {
        let begin = self.snapshot.as_ref().map_or(&self.first, |snapshot| &snapshot.members);
        let upto = self.entries.iter().rev().skip_while(|entry| entry.index > index);
        let newest = upto.filter_map(|entry| entry.members.as_ref()).next();
        newest.filter(|newest| newest.index > begin.index).unwrap_or(begin).clone()
    }

    pub(super) fn snapshot(&self) -> Option<&Snapshot> {
        self.snapshot.as_ref()
    }

    /// The first kept index; for an empty log, the next index.
    pub(super) fn first(&self) -> u64 {
        self.before.0 + 1
    }

    pub(super) fn last(&self) -> u64 {
        self.before.0 + self.entries.len() as u64
    }

    /// The kept entries from an index on.
    pub(super) fn entries_from(&self, index: u64) -> &[LogEntry] {
        &self.entries[self.position(index.max(self.first())).min(self.entries.len())..]
    }

    /// The term of a kept entry.
    pub(super) fn term_of(&self, index: u64) -> Option<u64> {
        if index == self.before.0 {
            return Some(self.before.1);
        }
        let place = index.checked_sub(self.before.0 + 1)?;
        self.entries.get(usize::try_from(place).ok()?).map(|entry| entry.term)
    }

    /// The position in `entries` of an index after `before`.
    fn position(&self, index: u64) -> usize {
        usize::try_from(index - self.before.0 - 1).unwrap_or(usize::MAX)
    }

    /// Appends entries. They replace all entries from their first index on.
    pub(super) fn append(&mut self, entries: &[LogEntry]) {
        let Some(first) = entries.first() else { return };
        assert!(first.index > self.before.0 && first.index <= self.last() + 1, "entries are contiguous");
        self.entries.truncate(self.position(first.index));
        self.entries.extend_from_slice(entries);
    }

    /// Replaces the log with a snapshot.
    pub(super) fn install(&mut self, snapshot: Snapshot) {
        self.before = (snapshot.index, snapshot.term);
        self.entries.clear();
        self.members = snapshot.members.clone();
        self.snapshot = Some(snapshot);
    }

    /// Stores a snapshot of the state up to a kept entry, and drops most entries before that.
    pub(super) fn compact(&mut self, index: u64, data: Bytes) {
        let Some(term) = self.term_of(index) else { return };
        if self.snapshot.as_ref().is_some_and(|snapshot| snapshot.index >= index) {
            return;
        }
        self.snapshot = Some(Snapshot { index, term, data, members: self.members_at(index) });
        let upto = index.saturating_sub(KEPT_ENTRIES);
        if let Some(term) = self.term_of(upto).filter(|_| upto > self.before.0) {
            self.entries.drain(..=self.position(upto));
            self.before = (upto, term);
        }
    }
}

/// Converts an entry to the `raft` crate's type.
pub(super) fn to_raft(entry: &LogEntry) -> eraftpb::Entry {
    let mut to = eraftpb::Entry::default();
    (to.index, to.term, to.data) = (entry.index, entry.term, entry.data.clone());
    if let Some(members) = &entry.members {
        let mut w = Writer::new();
        put_members(&mut w, members);
        to.context = w.into_pieces().concat().into();
        to.set_entry_type(EntryType::EntryConfChangeV2);
    }
    to
}

/// Converts an entry from the `raft` crate's type.
pub(super) fn from_raft(entry: eraftpb::Entry) -> LogEntry {
    let (index, term) = (entry.index, entry.term);
    if entry.get_entry_type() == EntryType::EntryNormal {
        return LogEntry { index, term, data: entry.data, members: None };
    }
    // `data` has the change in the `raft` crate's own encoding, which is only needed when it is proposed.
    let members =
        read_members(&mut Reader::new(entry.context)).expect("the members were encoded by this module");
    LogEntry { index, term, data: Bytes::new(), members: Some(QuorumMembers { index, ..members }) }
}

/// Converts a snapshot to the `raft` crate's type. That type has no addresses, so the members are stored in front of
/// the data.
pub(super) fn snapshot_to_raft(snapshot: &Snapshot) -> eraftpb::Snapshot {
    let mut w = Writer::new();
    put_members(&mut w, &snapshot.members);
    w.shared(snapshot.data.clone());
    let mut to = eraftpb::Snapshot { data: w.into_pieces().concat().into(), ..Default::default() };
    let meta = to.mut_metadata();
    (meta.index, meta.term) = (snapshot.index, snapshot.term);
    *meta.mut_conf_state() = conf_state(&snapshot.members);
    to
}

fn conf_state(members: &QuorumMembers) -> eraftpb::ConfState {
    eraftpb::ConfState {
        voters: members.voters().map(raft_id).collect(),
        learners: members.learner().map(|learner| raft_id(learner.id)).into_iter().collect(),
        ..Default::default()
    }
}

/// Converts a snapshot from the `raft` crate's type.
pub(super) fn snapshot_from_raft(snapshot: &eraftpb::Snapshot) -> Snapshot {
    let meta = snapshot.get_metadata();
    let mut r = Reader::new(snapshot.data.clone());
    let members = read_members(&mut r).expect("the members were encoded by this module");
    Snapshot { index: meta.index, term: meta.term, data: r.rest(), members }
}

impl Storage for MemLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard.clone(), conf_state(&self.members)))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        if low <= self.before.0 {
            return Err(Error::Store(StorageError::Compacted));
        }
        if high > self.last() + 1 {
            return Err(Error::Store(StorageError::Unavailable));
        }
        let (from, upto) = (self.position(low), self.position(high));
        let mut room = max_size.into().unwrap_or(u64::MAX);
        let mut taken = Vec::new();
        for entry in &self.entries[from..upto] {
            let size = entry.data.len() as u64 + ENTRY_OVERHEAD_BYTES;
            if !taken.is_empty() && size > room {
                break;
            }
            room = room.saturating_sub(size);
            taken.push(to_raft(entry));
        }
        Ok(taken)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let missing = if index < self.before.0 { StorageError::Compacted } else { StorageError::Unavailable };
        self.term_of(index).ok_or(Error::Store(missing))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, request_index: u64, _to: u64) -> raft::Result<eraftpb::Snapshot> {
        let fits = self.snapshot.as_ref().filter(|snapshot| snapshot.index >= request_index);
        let snapshot = fits.ok_or(Error::Store(StorageError::SnapshotTemporarilyUnavailable))?;
        Ok(snapshot_to_raft(snapshot))
    }
}
