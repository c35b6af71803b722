//! Keeps the account of each group in the pool for groups. An account covers the group's members, its offsets and its
//! rebalance history.
//!
//! A request is checked before it adds anything, and only for the bytes that it adds. So a full pool still allows
//! heartbeats, commits that replace an offset, and rebalances that don't enlarge subscriptions or assignments.

use super::GroupCoordinator;
use super::groups::Group;
use crate::rebalance_history::RebalanceHistory;
use ringlog_wire::Str;

/// Approximate memory of a group without members and offsets. The group, its offsets and its account each have a copy
/// of the ID.
fn empty_group_bytes(id: &str) -> usize {
    2 * size_of::<(Str, Group)>() + 512 + 3 * id.len()
}

impl GroupCoordinator {
    /// Updates the account of a group that has changed or is gone.
    pub(super) fn settle(&mut self, id: &str) {
        match self.bytes_of(id) {
            Some(bytes) => self.ledger.set(id, bytes),
            None => {
                self.rebalance_histories.remove(id);
                self.ledger.remove(id);
            }
        }
    }

    /// Opens the account of a group that was loaded, whatever its size.
    pub(super) fn open_account(&mut self, id: &str) {
        self.ledger.load(id, self.bytes_of(id).unwrap_or(0));
    }

    /// Whether a group exists, or its user has room for it.
    pub(super) fn has_room_for_group(&self, id: &str) -> bool {
        self.groups.contains(id) || self.ledger.has_room(id, empty_group_bytes(id))
    }

    pub(super) fn bytes_of(&self, id: &str) -> Option<usize> {
        let group = self.groups.get(id)?;
        let history = self.rebalance_histories.get(id).map_or(0, RebalanceHistory::bytes);
        Some(empty_group_bytes(id) + group.bytes() + self.offsets.bytes(id) + history)
    }
}
