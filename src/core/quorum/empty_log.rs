//! Decides whom a voter with an empty log may vote for.
//!
//! The voter may have lost its disk, and with it entries that it helped to commit. At least one other voter still has
//! those entries. So the voter waits until all other voters have campaigned, and votes only for the most up-to-date
//! log. A new cluster therefore begins only when all its voters have shown an empty log. Elections work as usual if the
//! voters with entries form a majority.

use super::members::QuorumMembers;
use ringlog_base::{NodeId, SortedMap};

/// The term and the index of a log's last entry.
type LogEnd = (u64, u64);

/// The maximum number of candidates to remember. This is far above any real number of voters.
const CANDIDATES_MAX: usize = 64;

/// What a voter has learned of the other nodes while its log is empty.
#[derive(Debug, Default)]
pub(super) struct Campaigns {
    ends: SortedMap<NodeId, LogEnd>,
    /// See `QuorumInput::ClusterMayExist`.
    cluster_may_exist: bool,
}

impl Campaigns {
    pub(super) fn note(&mut self, candidate: NodeId, end: LogEnd) {
        if self.ends.len() < CANDIDATES_MAX || self.ends.contains_key(&candidate) {
            self.ends.insert(candidate, end);
        }
    }

    /// Returns the previous value.
    pub(super) fn set_cluster_may_exist(&mut self, may_exist: bool) -> bool {
        std::mem::replace(&mut self.cluster_may_exist, may_exist)
    }

    /// Whether a voter with an empty log must not lead, because it could start a second metadata history.
    pub(super) fn forbid_founding(&self, members: &QuorumMembers) -> bool {
        self.cluster_may_exist || members.index > 0 || self.ends.values().any(|(_, index)| *index > 0)
    }

    /// Whether the voter `this` may vote for a candidate that was passed to `note`.
    pub(super) fn allows(&self, candidate: NodeId, this: NodeId, members: &QuorumMembers) -> bool {
        let Some(end) = self.ends.get(&candidate) else { return false };
        let mut others = members.voters().filter(|id| *id != this);
        let is_best = others.all(|id| self.ends.get(&id).is_some_and(|other| other <= end));
        is_best && (end.1 > 0 || !self.forbid_founding(members))
    }
}
