//! Derives a partition's new state after a change of its replicas, its in-sync replicas (ISR) or the active brokers:
//! which replicas are eligible to lead, which one leads, and whether a reassignment is complete. The rules are those of
//! KIP-966, and of KIP-455 for reassignments.
//!
//! A record is acknowledged once every in-sync replica has it, and only while at least `min.insync.replicas` replicas
//! are in sync. If a replica leaves the ISR and fewer than that are left, that replica has every acknowledged record
//! until the ISR is large enough again. Until then it is an eligible leader replica (ELR).

use super::entry::{NO_LEADER, PartitionEntry, Topic, without};
use super::record::MetadataRecord;
use super::state::ClusterState;
use super::version::MetadataVersion;
use ringlog_base::{LeaderEpoch, NodeId, PartitionEpoch, PartitionIndex};

/// How to choose the leader if several replicas are eligible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Election {
    /// The current leader, if it may still lead and doesn't have to yield to another replica.
    Keep,
    /// The current leader, even if it has to yield. This is for commands that wait for no handover.
    OnlyIfNeeded,
    /// The preferred replica, if it may lead.
    Preferred,
    /// Like `Keep`, but if no replica can lead without data loss, elects a replica that may have lost records.
    Unclean,
}

/// The settings and broker states that a partition change depends on.
#[derive(Clone, Copy)]
pub(super) struct ChangeContext<'a> {
    /// The configured `min.insync.replicas`.
    pub(super) min_isr: usize,
    /// Whether a broker may lead and be in sync.
    pub(super) active: &'a dyn Fn(NodeId) -> bool,
    /// Whether a broker is demoted or in maintenance, and so leads only if no other broker can.
    pub(super) yields: &'a dyn Fn(NodeId) -> bool,
    /// A broker that may have lost acknowledged records.
    pub(super) lossy: Option<NodeId>,
    pub(super) election: Election,
    /// Whether all nodes can read `PartitionEntry::departed`.
    pub(super) notes_departures: bool,
}

/// A partition entry while its new state is being derived.
struct Draft<'a> {
    was: &'a PartitionEntry,
    entry: PartitionEntry,
    context: ChangeContext<'a>,
}

/// Returns the partition entry after a change, or `None` if nothing changes. `wish` holds the new replicas, ISR and
/// reassignment; the other fields are derived from them.
pub(super) fn derive_entry(
    was: &PartitionEntry,
    wish: PartitionEntry,
    context: ChangeContext<'_>,
) -> Option<PartitionEntry> {
    let mut draft = Draft { was, entry: wish, context };
    draft.remove_lossy_replica();
    draft.complete_reassignment();
    draft.drop_non_replicas();
    draft.update_elr();
    draft.elect();
    draft.note_departures();
    draft.raise_epochs()
}

impl Draft<'_> {
    /// Removes a broker that may have lost records from the ISR and the ELR. If it has the partition's only replica it
    /// stays: no other replica has the lost records. The broker reports the replica as offline if it lacks the log.
    fn remove_lossy_replica(&mut self) {
        let Some(lossy) = self.context.lossy else { return };
        if self.was.replicas.len() > 1 {
            self.entry.isr.retain(|node| *node != lossy);
            self.entry.elr.retain(|node| *node != lossy);
        }
    }

    /// Completes a reassignment once all added replicas are in sync, and the partition is safe without the removed
    /// ones.
    ///
    /// The removed replicas are deleted at once. If one of them has all acknowledged records, the target needs
    /// `min.insync.replicas` replicas in sync. A target with fewer replicas than before needs all of them in sync.
    fn complete_reassignment(&mut self) {
        let (was, entry) = (self.was, &mut self.entry);
        let left = without(&entry.isr, &entry.removing);
        let joined = entry.adding.iter().all(|node| left.contains(node));
        let target = entry.replicas.len().saturating_sub(entry.removing.len());
        let shrinks = entry.removing.len() > entry.adding.len();
        let needed = if shrinks { target } else { self.context.min_isr.min(target) };
        let mut complete = was.isr.iter().chain(&was.elr).chain(&entry.isr);
        let is_safe = left.len() >= needed || !complete.any(|node| entry.removing.contains(node));
        if entry.is_reassigning() && joined && !left.is_empty() && is_safe {
            entry.replicas = without(&entry.replicas, &entry.removing);
            entry.isr = left;
            entry.adding.clear();
            entry.removing.clear();
        }
    }

    fn drop_non_replicas(&mut self) {
        let entry = &mut self.entry;
        for list in [&mut entry.isr, &mut entry.elr, &mut entry.last_known_elr, &mut entry.offline] {
            list.retain(|node| entry.replicas.contains(node));
        }
    }

    /// The ISR size that acks=all requires: `min.insync.replicas`, capped at the number of replicas.
    fn required_isr_size(&self) -> usize {
        self.context.min_isr.min(self.entry.replicas.len())
    }

    /// Updates the eligible leader replicas (ELR) and the last known ELR.
    fn update_elr(&mut self) {
        if self.entry.isr.len() >= self.required_isr_size() {
            self.entry.elr.clear();
            self.entry.last_known_elr.clear();
            return;
        }
        let was = self.was;
        let known: Vec<NodeId> = self.entry.elr.iter().chain(&was.isr).copied().collect();
        let lossy = self.context.lossy.filter(|_| was.replicas.len() > 1);
        let (isr, replicas) = (self.entry.isr.clone(), self.entry.replicas.clone());
        let fits = |node: &NodeId| replicas.contains(node) && !isr.contains(node);
        let mut elr: Vec<NodeId> = Vec::new();
        for node in known.into_iter().filter(|node| fits(node) && Some(*node) != lossy) {
            push_new(&mut elr, node);
        }
        let mut last = Vec::new();
        let all = was.elr.iter().chain(&was.isr).chain(&was.last_known_elr);
        for node in all.filter(|node| fits(node) && !elr.contains(node)) {
            push_new(&mut last, *node);
        }
        (self.entry.elr, self.entry.last_known_elr) = (elr, last);
    }

    fn is_available(&self, node: NodeId) -> bool {
        (self.context.active)(node) && !self.entry.offline.contains(&node)
    }

    /// The first replica in order of preference that is in `list` and active. Brokers in maintenance come last.
    fn first_active(&self, list: &[NodeId]) -> Option<NodeId> {
        let may = |node: &NodeId| list.contains(node) && self.is_available(*node);
        let candidates = || self.entry.replicas.iter().copied().filter(may);
        candidates().find(|node| !(self.context.yields)(*node)).or_else(|| candidates().next())
    }

    /// Chooses the leader among the in-sync replicas. `None` if none of them can lead.
    fn in_sync_leader(&self) -> Option<NodeId> {
        let (isr, now) = (&self.entry.isr, self.entry.leader);
        let may_lead = |node: &NodeId| isr.contains(node) && self.is_available(*node);
        let preferred = Some(self.entry.preferred()).filter(|_| self.context.election == Election::Preferred);
        if self.context.election == Election::OnlyIfNeeded && may_lead(&now) {
            return Some(now);
        }
        let first = self.first_active(isr)?;
        let mut wanted = preferred.into_iter().chain([now]).filter(may_lead);
        // If all candidates are in maintenance, moving the leadership between them gains nothing.
        match (self.context.yields)(first) {
            true => wanted.next_back().or(Some(first)),
            false => wanted.find(|node| !(self.context.yields)(*node)).or(Some(first)),
        }
    }

    fn elect(&mut self) {
        if let Some(leader) = self.in_sync_leader() {
            self.entry.leader = leader;
            return;
        }
        let eligible = self.first_active(&self.entry.elr).filter(|_| self.entry.isr.is_empty());
        if let Some(leader) = eligible {
            self.elect_out_of_sync(leader);
            self.entry.elr.retain(|node| *node != leader);
            return;
        }
        let unclean = self.context.election == Election::Unclean;
        let any = || {
            let ranked = self.entry.departed.iter().chain(&self.entry.last_known_elr);
            let last_known = ranked.copied().find(|node| self.is_available(*node));
            // An offline replica is the last resort. If its directory is gone, it begins an empty log.
            let offline = || self.entry.offline.iter().copied().find(|node| (self.context.active)(*node));
            last_known.or_else(|| self.first_active(&self.entry.replicas)).or_else(offline)
        };
        match Some(()).filter(|()| unclean).and_then(|()| any()) {
            Some(leader) => {
                self.elect_out_of_sync(leader);
                self.entry.offline.retain(|node| *node != leader);
                self.entry.elr.clear();
                self.entry.last_known_elr.clear();
            }
            None => self.entry.leader = NO_LEADER,
        }
    }

    /// Elects a replica that was not in sync. It becomes the only member of the ISR.
    fn elect_out_of_sync(&mut self, leader: NodeId) {
        (self.entry.leader, self.entry.isr) = (leader, vec![leader]);
        if self.entry.isr.len() >= self.required_isr_size() {
            self.entry.elr.clear();
            self.entry.last_known_elr.clear();
        }
    }

    /// Puts the replicas that leave the ISR in front of those that left earlier, with their leader first.
    fn note_departures(&mut self) {
        if !self.context.notes_departures {
            return;
        }
        let (was, entry) = (self.was, &self.entry);
        let mut departed = Vec::new();
        for node in [was.leader].iter().chain(&was.isr).chain(&entry.departed) {
            if entry.replicas.contains(node) && !entry.isr.contains(node) && !entry.offline.contains(node) {
                push_new(&mut departed, *node);
            }
        }
        self.entry.departed = departed;
    }

    /// Raises the partition epoch, and the leader epoch if the leader changes or replicas are removed. A removed
    /// replica may still send requests; the new leader epoch makes them recognizable as stale.
    fn raise_epochs(self) -> Option<PartitionEntry> {
        let Draft { was, mut entry, .. } = self;
        if entry == *was {
            return None;
        }
        let gone = was.replicas.iter().any(|node| !entry.replicas.contains(node));
        if entry.leader != was.leader || gone {
            entry.leader_epoch = LeaderEpoch(was.leader_epoch.0 + 1);
        }
        entry.partition_epoch = PartitionEpoch(was.partition_epoch.0 + 1);
        Some(entry)
    }
}

fn push_new(list: &mut Vec<NodeId>, node: NodeId) {
    if !list.contains(&node) {
        list.push(node);
    }
}

impl ClusterState {
    /// The `min.insync.replicas` of a topic as far as the controller knows it: from the topic's settings or the dynamic
    /// settings of all brokers. A broker whose configuration file has a higher value acknowledges fewer writes, which
    /// is safe.
    #[must_use]
    pub fn min_insync_replicas(&self, topic: &Topic) -> usize {
        let own = topic.configs.get(MIN_ISR).or_else(|| self.broker_configs.get(MIN_ISR));
        own.and_then(|text| text.parse().ok()).unwrap_or(1)
    }

    /// Returns the record for the change that `derive_entry` derives for a partition, or `None` if nothing changes.
    pub(super) fn partition_change(
        &self,
        topic: &Topic,
        partition: PartitionIndex,
        wish: PartitionEntry,
        overrides: &StateOverrides<'_>,
    ) -> Option<MetadataRecord> {
        let was = topic.partitions.get(usize::try_from(partition.0).ok()?)?;
        let min_isr = overrides.min_isr.unwrap_or_else(|| self.min_insync_replicas(topic));
        let active = |node| overrides.active.map_or_else(|| self.is_active(node), |active| active(node));
        let yields = |node| self.leads_last(node) || overrides.demoted == Some(node);
        let (lossy, election) = (overrides.lossy, overrides.election);
        let notes_departures = self.metadata_version() >= MetadataVersion::V0_5;
        let context =
            ChangeContext { min_isr, active: &active, yields: &yields, lossy, election, notes_departures };
        let entry = derive_entry(was, wish, context)?;
        Some(MetadataRecord::PartitionChange { topic: topic.id, partition, entry })
    }
}

pub(super) const MIN_ISR: &str = "min.insync.replicas";

/// Overrides of the cluster state for one change.
#[derive(Clone, Copy)]
pub(super) struct StateOverrides<'a> {
    /// `min.insync.replicas`, if it is about to change.
    pub(super) min_isr: Option<usize>,
    /// Whether a broker is active, if that is about to change.
    pub(super) active: Option<&'a dyn Fn(NodeId) -> bool>,
    /// A broker that may have lost acknowledged records.
    pub(super) lossy: Option<NodeId>,
    /// A broker that is about to be demoted.
    pub(super) demoted: Option<NodeId>,
    pub(super) election: Election,
}

impl StateOverrides<'_> {
    /// No overrides.
    pub(super) fn none(election: Election) -> Self {
        StateOverrides { min_isr: None, active: None, lossy: None, demoted: None, election }
    }
}
