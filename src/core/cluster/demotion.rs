//! Demotion: a broker that runs but doesn't get its work done keeps only the work that no other broker can take
//! (`docs/internals/design/failover.md`). `sessions/symptoms` decides when that begins and ends.
//!
//! The state is stored among the broker's dynamic settings, because nodes of every version keep and ignore a setting that
//! they don't know.

use super::entry::{PartitionEntry, Topic};
use super::record::MetadataRecord;
use super::state::ClusterState;
use ringlog_base::{NodeId, SortedSet};
use ringlog_metrics::condition::DemotionReason;

/// The dynamic setting of one broker that holds its demotion. Clients may delete it, but never set it.
pub const DEMOTED_KEY: &str = "broker.demoted";

/// Ends the setting's value if `Demotion::can_follow`.
const FOLLOWING: &str = ",following";

/// Why a broker is demoted, and what it is still good for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Demotion {
    pub reason: DemotionReason,
    /// Whether the broker gets records and writes them at present. It then stays a partition's second copy.
    pub can_follow: bool,
}

impl ClusterState {
    /// Why a broker is demoted, if it is.
    #[must_use]
    pub fn demotion(&self, id: NodeId) -> Option<DemotionReason> {
        self.stored_demotion(id).map(|demotion| demotion.reason)
    }

    fn stored_demotion(&self, id: NodeId) -> Option<Demotion> {
        let value = self.node_configs.get(&id)?.get(DEMOTED_KEY)?;
        let reason = DemotionReason::from_name(value.strip_suffix(FOLLOWING).unwrap_or(value))?;
        Some(Demotion { reason, can_follow: value.ends_with(FOLLOWING) })
    }

    /// The record that begins or ends a demotion. `None` if nothing changes.
    pub(super) fn demotion_record(&self, id: NodeId, demotion: Option<Demotion>) -> Option<MetadataRecord> {
        let mut configs = self.node_configs(id).clone();
        match demotion {
            Some(Demotion { reason, can_follow }) => {
                let value = [reason.name(), if can_follow { FOLLOWING } else { "" }].concat();
                configs.insert(DEMOTED_KEY.to_owned(), value)
            }
            None => configs.remove(DEMOTED_KEY),
        };
        (configs != *self.node_configs(id)).then_some(MetadataRecord::NodeConfigs { id, configs })
    }

    /// Whether a broker leads a partition only if no other broker can.
    pub(super) fn leads_last(&self, id: NodeId) -> bool {
        self.is_in_maintenance(id) || self.demotion(id).is_some()
    }

    /// How many other replicas must be in sync for a partition to do without a demoted broker: enough for acks=all and, if
    /// the broker `can_follow`, enough to outlive a crash.
    pub(super) fn isr_size_without(&self, topic: &Topic, entry: &PartitionEntry, can_follow: bool) -> usize {
        let copies = if can_follow { 2 } else { 1 };
        self.min_insync_replicas(topic).max(copies).min(entry.replicas.len().max(1))
    }

    /// Whether a replica must not join the ISR: its broker is demoted, and the partition works without it.
    #[must_use]
    pub fn is_barred(&self, topic: &Topic, entry: &PartitionEntry, id: NodeId) -> bool {
        self.stored_demotion(id).is_some_and(|demotion| {
            !entry.isr.contains(&id)
                && entry.isr.len() >= self.isr_size_without(topic, entry, demotion.can_follow)
        })
    }
}

/// The partitions that a broker doesn't serve although its own metadata names it as their leader, because it has probably
/// been replaced. Only that broker knows this value. The default withdraws from no partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Withdrawal {
    pub broker: Option<NodeId>,
    /// The brokers that may have taken over.
    pub successors: SortedSet<NodeId>,
    /// The brokers that are on the same side of the network. A partition with one of them in sync is still served.
    pub companions: SortedSet<NodeId>,
}

impl Withdrawal {
    /// The broker to which the clients of a partition are sent; `None` unless the broker has withdrawn from it. The active
    /// controller elects in the same order, and a broker that wasn't elected knows the real leader.
    #[must_use]
    pub fn successor(&self, entry: &PartitionEntry) -> Option<NodeId> {
        if self.broker != Some(entry.leader) || entry.isr.iter().any(|id| self.companions.contains(id)) {
            return None;
        }
        entry.replicas.iter().copied().find(|id| entry.isr.contains(id) && self.successors.contains(id))
    }
}
