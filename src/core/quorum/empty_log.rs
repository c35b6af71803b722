//! Decides whom a voter with an empty log may vote for.
//!
//! Such a voter may have lost its disk, and with it entries that it helped to commit. One other voter at least still
//! has those entries. So the voter waits until all other voters have campaigned, and supports only the best log among
//! them. Voters that have a majority without it elect a leader as usual, and so do the voters of a new cluster, whose
//! logs are all empty.

use super::members::QuorumMembers;
use ringlog_base::NodeId;
use std::collections::BTreeMap;

/// The term and the index of a log's last entry.
type LogEnd = (u64, u64);

/// Nodes whose campaigns are noted. This is far more than there are ever voters.
const CANDIDATES_MAX: usize = 64;

/// What a voter has heard while its log is empty.
#[derive(Debug, Default)]
pub(super) struct Campaigns {
    ends: BTreeMap<NodeId, LogEnd>,
    /// The members that another node has named, if they differ from the configured members.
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

    /// Whether some candidate has entries. A voter with an empty log must not lead then: it would begin another
    /// history.
    pub(super) fn knows_entries(&self) -> bool {
        self.ends.values().any(|(_, index)| *index > 0)
    }

    /// Whether the voter `this` may vote for a candidate whose campaign was noted.
    pub(super) fn allows(&self, candidate: NodeId, this: NodeId, configured: &QuorumMembers) -> bool {
        let others = || self.members.as_ref().unwrap_or(configured).voters().filter(|id| *id != this);
        let end = self.ends.get(&candidate);
        !self.knows_entries() || others().all(|id| self.ends.get(&id).is_some_and(|other| Some(other) <= end))
    }
}
