//! The active controller of the model. It never fails and follows the rules of KIP-966.

use crate::{AssignedReplica, Assignment, IsrProposal, Successor};
use ringlog_base::{BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, Order, PartitionEpoch};

/// All versions of the metadata of one partition.
pub(super) struct Controller {
    pub(super) min_isr: usize,
    pub(super) elr: Vec<NodeId>,
    /// Every version is kept, because nodes receive the metadata late.
    pub(super) history: Vec<Assignment>,
    /// The leader chosen by the latest election, until the model has checked it.
    pub(super) elected: Option<NodeId>,
}

impl Controller {
    pub(super) fn new(nodes: &[NodeId], min_isr: usize) -> Self {
        let member = |id: &NodeId| AssignedReplica { id: *id, broker_epoch: BrokerEpoch(1), is_active: true };
        let first = Assignment {
            leader: Some(nodes[0]),
            leader_epoch: LeaderEpoch(0),
            partition_epoch: PartitionEpoch(0),
            replicas: nodes.iter().map(member).collect(),
            isr: nodes.to_vec(),
            elr: Vec::new(),
            unclean_epoch: None,
            barred: Vec::new(),
            is_withdrawn: false,
            was_stopped_cleanly: false,
            writer: crate::Writer::Clients,
            registered: true,
        };
        Controller { min_isr, elr: Vec::new(), history: vec![first], elected: None }
    }

    pub(super) fn current(&self) -> &Assignment {
        self.history.last().expect("there is an initial version")
    }

    fn change(&mut self, mut next: Assignment) {
        let before = self.current();
        if next.isr != before.isr || next.leader_epoch != before.leader_epoch {
            next.partition_epoch = PartitionEpoch(before.partition_epoch.0 + 1);
        }
        next.elr.clone_from(&self.elr);
        self.history.push(next);
    }

    fn is_active(state: &Assignment, id: NodeId) -> bool {
        state.replicas.iter().any(|member| member.id == id && member.is_active)
    }

    /// Removes replicas from the ISR. If the ISR gets too small to commit, they remain eligible leaders (ELR).
    fn remove_from_isr(&mut self, state: &mut Assignment, gone: &[NodeId], lossy: bool) {
        let min_isr = self.min_isr.min(state.replicas.len());
        let left: Vec<NodeId> = state.isr.iter().copied().filter(|id| !gone.contains(id)).collect();
        let before = std::mem::replace(&mut state.isr, left);
        self.elr.retain(|id| !(lossy && gone.contains(id)));
        if state.isr.len() >= min_isr {
            self.elr.clear();
            return;
        }
        let known: Vec<NodeId> = before.into_iter().filter(|id| gone.contains(id) && !lossy).collect();
        self.elr.extend(known);
        self.elr.order();
        self.elr.dedup();
    }

    fn elect(&mut self, state: &mut Assignment) {
        if state.leader.is_some_and(|leader| Self::is_active(state, leader) && state.isr.contains(&leader)) {
            return;
        }
        let in_sync = state.isr.iter().copied().find(|id| Self::is_active(state, *id));
        let eligible = self.elr.iter().copied().find(|id| Self::is_active(state, *id));
        let eligible = eligible.filter(|_| state.isr.is_empty());
        let next = in_sync.or(eligible);
        if next == state.leader && next.is_none() {
            return;
        }
        (state.leader, self.elected) = (next, next);
        state.leader_epoch = LeaderEpoch(state.leader_epoch.0 + 1);
        if let Some(leader) = next.filter(|leader| !state.isr.contains(leader)) {
            state.isr = vec![leader];
            self.elr.retain(|id| *id != leader);
        }
    }

    /// Fences a broker whose session expired.
    pub(super) fn fence(&mut self, id: NodeId) {
        let mut state = self.current().clone();
        for member in state.replicas.iter_mut().filter(|member| member.id == id) {
            member.is_active = false;
        }
        self.remove_from_isr(&mut state, &[id], false);
        self.elect(&mut state);
        self.change(state);
    }

    /// Unfences a broker that sends heartbeats again.
    pub(super) fn unfence(&mut self, id: NodeId) {
        let mut state = self.current().clone();
        for member in state.replicas.iter_mut().filter(|member| member.id == id) {
            member.is_active = true;
        }
        self.elect(&mut state);
        self.change(state);
    }

    /// Fences a broker, and returns whether it is then the only replica that may be elected.
    pub(super) fn fence_last(&mut self, id: NodeId) -> bool {
        self.fence(id);
        self.current().isr.is_empty() && self.elr == [id]
    }

    /// Registers a restarted broker. `lossy` means that it may lack records, and isn't eligible any more.
    pub(super) fn register(&mut self, id: NodeId, lossy: bool) -> BrokerEpoch {
        self.fence(id);
        let mut state = self.current().clone();
        if lossy {
            self.remove_from_isr(&mut state, &[id], true);
            self.elect(&mut state);
        }
        let epoch = BrokerEpoch(i64::try_from(self.history.len()).unwrap() + 1);
        for member in state.replicas.iter_mut().filter(|member| member.id == id) {
            (member.broker_epoch, member.is_active) = (epoch, true);
        }
        self.elect(&mut state);
        self.change(state);
        epoch
    }

    /// Ends the epoch of a leader that has named a successor.
    pub(super) fn yield_leadership(&mut self, Successor { leader_epoch, id, broker_epoch }: Successor) {
        let mut state = self.current().clone();
        if state.leader_epoch != leader_epoch {
            return;
        }
        state.leader_epoch = LeaderEpoch(leader_epoch.0 + 1);
        if state.replicas.contains(&AssignedReplica { id, broker_epoch, is_active: true }) {
            (state.leader, state.isr, self.elected) = (Some(id), vec![id], Some(id));
            self.elr.retain(|other| *other != id);
        }
        self.change(state);
    }

    /// Decides on the ISR that a leader proposes.
    pub(super) fn decide_isr(
        &mut self,
        from: NodeId,
        asked: &IsrProposal,
    ) -> Result<PartitionEpoch, ErrorCode> {
        let mut state = self.current().clone();
        if state.leader != Some(from) || state.leader_epoch != asked.leader_epoch {
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        if state.partition_epoch != asked.partition_epoch {
            return Err(ErrorCode::InvalidUpdateVersion);
        }
        let fits = |(id, epoch): &(NodeId, BrokerEpoch)| {
            state.replicas.iter().any(|m| m.id == *id && m.is_active && m.broker_epoch == *epoch)
        };
        if !asked.isr.iter().all(fits) || !asked.isr.iter().any(|(id, _)| *id == from) {
            return Err(ErrorCode::IneligibleReplica);
        }
        let wanted: Vec<NodeId> = asked.isr.iter().map(|(id, _)| *id).collect();
        let gone: Vec<NodeId> = state.isr.iter().copied().filter(|id| !wanted.contains(id)).collect();
        self.remove_from_isr(&mut state, &gone, false);
        self.elr.retain(|id| !wanted.contains(id));
        state.isr = wanted;
        if state.isr.len() >= self.min_isr.min(state.replicas.len()) {
            self.elr.clear();
        }
        self.change(state);
        Ok(self.current().partition_epoch)
    }
}
