//! Charges each group's memory (members, offsets and rebalance history) to the memory pool that all groups share.
//!
//! A request is checked before it adds anything, and only for the bytes that it adds. So a full pool still allows
//! heartbeats, commits that replace an offset, and rebalances that don't enlarge subscriptions or assignments.

use super::GroupCoordinator;
use super::groups::Group;
use crate::rebalance_history::RebalanceHistory;

/// Approximate memory of a group without members and offsets. The group ID is stored three times: in the group, in the
/// offset table and in the memory ledger.
fn empty_group_bytes(id: &str) -> usize {
    size_of::<Group>() + 288 + 3 * id.len()
}

impl GroupCoordinator {
    /// Updates the memory that is charged for a group, after the group has changed or was deleted.
    pub(super) fn settle(&mut self, id: &str) {
        match self.bytes_of(id) {
            Some(bytes) => self.ledger.set(id, bytes),
            None => {
                self.rebalance_histories.remove(id);
                self.idle.cancel(&id.into());
                self.ledger.remove(id);
            }
        }
    }

    /// Starts charging memory for a group that was loaded from the log, even if that exceeds the limit.
    pub(super) fn open_account(&mut self, id: &str) {
        self.ledger.load(id, self.bytes_of(id).unwrap_or(0));
    }

    /// Whether the group already exists, or the requesting user has enough memory left to create it.
    pub(super) fn has_room_for_group(&self, id: &str) -> bool {
        self.groups.contains(id) || self.ledger.has_room(id, empty_group_bytes(id))
    }

    pub(super) fn bytes_of(&self, id: &str) -> Option<usize> {
        let group = self.groups.get(id)?;
        let history = self.rebalance_histories.get(id).map_or(0, RebalanceHistory::bytes);
        Some(empty_group_bytes(id) + group.bytes() + self.offsets.bytes(id) + history)
    }
}
