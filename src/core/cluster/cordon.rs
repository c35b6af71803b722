//! Cordoned log directories get no new replicas (KIP-1066). Neither does a broker whose directories are all cordoned.
//!
//! The active controller knows a broker's directories from the metadata, so a cordon takes effect with its own record.

use super::demotion::DEMOTED_KEY;
use super::growth::REDUCED_KEY;
use super::state::ClusterState;
use ringlog_base::NodeId;
use ringlog_base::shared_names::CORDON_KEY;

/// The dynamic setting of one broker that lists its directories. A broker that has only ever had one directory lacks it.
pub const LOG_DIRS_KEY: &str = "broker.log.dirs";

/// The dynamic settings of brokers that the cluster maintains. Clients may delete them, but never set them.
pub const INTERNAL_KEYS: [&str; 3] = [DEMOTED_KEY, LOG_DIRS_KEY, REDUCED_KEY];

impl ClusterState {
    /// An entry of the setting that names no directory of the broker any more is ignored.
    #[must_use]
    pub fn is_cordoned(&self, id: NodeId, dir: &str) -> bool {
        let list = self.node_configs(id).get(CORDON_KEY);
        list.is_some_and(|list| list.split(',').any(|entry| [dir, "*"].contains(&entry.trim())))
    }

    /// Whether the active controller may give a broker replicas of existing partitions.
    pub(super) fn takes_moved_replicas(&self, id: NodeId) -> bool {
        self.is_active(id) && !self.is_in_maintenance(id) && !self.are_all_dirs_cordoned(id)
    }

    pub(super) fn are_all_dirs_cordoned(&self, id: NodeId) -> bool {
        let configs = self.node_configs(id);
        match configs.get(LOG_DIRS_KEY) {
            Some(dirs) => dirs.split(',').all(|dir| self.is_cordoned(id, dir)),
            None => configs.get(CORDON_KEY).is_some_and(|list| !list.trim().is_empty()),
        }
    }
}
