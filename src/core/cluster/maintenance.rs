//! Maintenance mode: a broker hands its leaderships to other brokers, for example while its machine is serviced. It
//! remains a follower, so no data has to be copied afterwards.
//!
//! The mode is a dynamic broker setting, so any admin client can change it, and it survives restarts.

use super::entry::{PartitionEntry, Topic};
use super::state::ClusterState;
use ringlog_base::shared_names::MAINTENANCE_KEY;
use ringlog_base::{NodeId, PartitionIndex, SortedMap};

/// Whether the dynamic settings of a broker put it into maintenance.
fn is_set(configs: &SortedMap<String, String>) -> bool {
    configs.get(MAINTENANCE_KEY).is_some_and(|value| value == "true")
}

impl ClusterState {
    /// Whether a broker is in maintenance, and so leads a partition only if no other replica can.
    #[must_use]
    pub fn is_in_maintenance(&self, id: NodeId) -> bool {
        self.node_configs.get(&id).is_some_and(is_set)
    }

    /// The registered brokers that are in maintenance.
    pub fn brokers_in_maintenance(&self) -> impl Iterator<Item = NodeId> {
        let set = self.node_configs.iter().filter(|(_, configs)| is_set(configs)).map(|(id, _)| *id);
        set.filter(|id| self.brokers.contains_key(id))
    }

    /// Partitions that are led by a broker in maintenance, although another replica could lead.
    pub(super) fn led_in_maintenance(
        &self,
    ) -> impl Iterator<Item = (&Topic, PartitionIndex, &PartitionEntry)> {
        let any = self.brokers_in_maintenance().next().is_some();
        let could_lead = |id: &NodeId| self.is_active(*id) && !self.is_in_maintenance(*id);
        self.partitions().take_while(move |_| any).filter(move |(.., entry)| {
            self.is_in_maintenance(entry.leader) && entry.isr.iter().any(could_lead)
        })
    }
}
