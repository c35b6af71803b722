//! What `metadata` knows about this node, and `peers` tells the other nodes.

use ringlog_cluster::{HistoryId, VersionRange};
use ringlog_peer::NodeProfile;
use std::cell::Cell;

#[derive(Default)]
pub struct OwnProfile {
    /// The history ID of this node's metadata. A shard receives the ID before the metadata.
    history: Cell<Option<HistoryId>>,
}

impl OwnProfile {
    pub fn history(&self) -> Option<HistoryId> {
        self.history.get()
    }

    pub fn set_history(&self, history: HistoryId) {
        self.history.set(Some(history));
    }

    /// The profile that this node sends to other nodes in the connection handshake.
    pub fn get(&self) -> NodeProfile {
        NodeProfile { versions: VersionRange::THIS_BUILD, history: self.history() }
    }
}
