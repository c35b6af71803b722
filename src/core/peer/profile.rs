//! The profile that a node sends in `Hello` and in the reply: the metadata versions that it supports, and its metadata
//! history ID. Both ends of a connection apply the same compatibility check.

use ringlog_cluster::{HistoryId, VersionRange};
use ringlog_wire::{DecodeError, Reader, Writer};

/// The length of an encoded profile. A later build may append fields.
pub(super) const PROFILE_BYTES: u32 = 21;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeProfile {
    pub versions: VersionRange,
    /// The ID of the node's metadata history; `None` until the node has committed metadata.
    pub history: Option<HistoryId>,
}

impl NodeProfile {
    /// Stands for a missing profile: a node tells its profile only to nodes that have authenticated.
    pub const UNNAMED: NodeProfile = NodeProfile { versions: VersionRange::UNNAMED, history: None };

    /// Whether the node is known to have a different metadata history than `own`.
    #[must_use]
    pub fn is_foreign(&self, own: Option<HistoryId>) -> bool {
        self.history.zip(own).is_some_and(|(theirs, own)| theirs != own)
    }

    /// The reason why this node, whose history ID is `own`, is incompatible with the node that sent this profile;
    /// `None` if they are compatible.
    #[must_use]
    pub fn conflict(&self, own: Option<HistoryId>) -> Option<String> {
        if self.versions.agreed().is_none() {
            let (theirs, own) = (self.versions, VersionRange::THIS_BUILD);
            return Some(format!("the other node speaks metadata.version {theirs}, and this one {own}"));
        }
        let (theirs, own) = self.history.zip(own).filter(|_| self.is_foreign(own))?;
        Some(format!("the other node's metadata has the history {theirs}, and this one's {own}"))
    }

    pub(super) fn encode(&self, w: &mut Writer) {
        w.i16(self.versions.min);
        w.i16(self.versions.max);
        w.bool(self.history.is_some());
        w.uuid(&self.history.unwrap_or_default().0);
    }

    pub(super) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let versions = VersionRange { min: r.i16()?, max: r.i16()? };
        let (has_history, history) = (r.bool()?, HistoryId(r.uuid()?));
        r.take(r.remaining())?;
        Ok(NodeProfile { versions, history: has_history.then_some(history) })
    }
}
