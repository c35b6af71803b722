//! Decides whom a voter with an empty log may vote for.
//!
//! The voter may have lost its disk, and with it entries that it helped to commit. At least one other voter still has
//! those entries. So the voter waits until all other voters have campaigned, and votes only for the most up-to-date
//! log. Elections work as usual if the other voters form a majority, and in a new cluster, where all logs are empty.

use super::members::QuorumMembers;
use ringlog_base::{NodeId, SortedMap};

/// The term and the index of a log's last entry.
type LogEnd = (u64, u64);

/// The maximum number of candidates to remember. This is far above any real number of voters.
const CANDIDATES_MAX: usize = 64;

/// The vote requests that a voter has received while its log is empty.
#[derive(Debug, Default)]
pub(super) struct Campaigns {
    ends: SortedMap<NodeId, LogEnd>,
    /// The newest member list received from another node, if the members have changed from the configured members.
    members: Option<QuorumMembers>,
}

impl Campaigns {
    pub(super) fn note(&mut self, candidate: NodeId, end: LogEnd) {
        if self.ends.len() < CANDIDATES_MAX || self.ends.contains_key(&candidate) {
            self.ends.insert(candidate, end);
        }
    }

    pub(super) fn note_members(&mut self, members: &QuorumMembers) {
        if members.index > self.members.as_ref().map_or(0, |known| known.index) {
            self.members = Some(members.clone());
        }
    }

    /// Whether any candidate has log entries. If so, a voter with an empty log must not lead, because it would start a
    /// second metadata history.
    pub(super) fn knows_entries(&self) -> bool {
        self.ends.values().any(|(_, index)| *index > 0)
    }

    /// Whether the voter `this` may vote for a candidate that was passed to `note`.
    pub(super) fn allows(&self, candidate: NodeId, this: NodeId, configured: &QuorumMembers) -> bool {
        let others = || self.members.as_ref().unwrap_or(configured).voters().filter(|id| *id != this);
        let end = self.ends.get(&candidate);
        !self.knows_entries() || others().all(|id| self.ends.get(&id).is_some_and(|other| Some(other) <= end))
    }
}
