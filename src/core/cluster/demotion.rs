//! Demotion: a broker that runs but doesn't get its work done keeps only the work that no other broker can take
//! (`docs/adr/0050-half-broken-brokers.md`). `sessions/symptoms` decides when that begins and ends.
//!
//! The state is stored among the broker's dynamic settings, because nodes of every version keep and ignore a setting that
//! they don't know.

use super::entry::{PartitionEntry, Topic};
use super::record::MetadataRecord;
use super::state::ClusterState;
use ringlog_base::NodeId;
use ringlog_metrics::condition::DemotionReason;
use std::collections::BTreeSet;

const DEMOTED_KEY: &str = "broker.demoted";

impl ClusterState {
    /// Why a broker is demoted, if it is.
    #[must_use]
    pub fn demotion(&self, id: NodeId) -> Option<DemotionReason> {
        DemotionReason::from_name(self.node_configs.get(&id)?.get(DEMOTED_KEY)?)
    }

    /// The record that begins or ends a demotion. `None` if nothing changes.
    pub(super) fn demotion_record(
        &self,
        id: NodeId,
        reason: Option<DemotionReason>,
    ) -> Option<MetadataRecord> {
        let mut configs = self.node_configs(id).clone();
        match reason {
            Some(reason) => configs.insert(DEMOTED_KEY.to_owned(), reason.name().to_owned()),
            None => configs.remove(DEMOTED_KEY),
        };
        (configs != *self.node_configs(id)).then_some(MetadataRecord::NodeConfigs { id, configs })
    }

    /// Whether a broker leads a partition only if no other broker can.
    pub(super) fn leads_last(&self, id: NodeId) -> bool {
        self.is_in_maintenance(id) || self.demotion(id).is_some()
    }

    /// The number of in-sync replicas with which a partition accepts acks=all.
    pub(super) fn required_isr_size(&self, topic: &Topic, entry: &PartitionEntry) -> usize {
        self.min_insync_replicas(topic).clamp(1, entry.replicas.len().max(1))
    }

    /// Whether a replica must not join the ISR: its broker is demoted, and the partition works without it.
    #[must_use]
    pub fn is_barred(&self, topic: &Topic, entry: &PartitionEntry, id: NodeId) -> bool {
        self.demotion(id).is_some()
            && !entry.isr.contains(&id)
            && entry.isr.len() >= self.required_isr_size(topic, entry)
    }
}

/// The partitions that a broker doesn't serve although its own metadata names it as their leader, because it has probably
/// been replaced. Only that broker knows this value. The default withdraws from no partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Withdrawal {
    pub broker: Option<NodeId>,
    /// The brokers that may have taken over.
    pub successors: BTreeSet<NodeId>,
    /// The brokers that are on the same side of the network. A partition with one of them in sync is still served.
    pub companions: BTreeSet<NodeId>,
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
