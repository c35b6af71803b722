//! How far the cluster relies on a replica's log, by what the metadata has said since the log was opened.

use crate::event::Assignment;
use ringlog_base::{LeaderEpoch, NodeId};

#[derive(Debug, Default)]
pub(crate) struct Standing {
    /// Whether a leader has found this log complete, and the replica has been in the ISR or the ELR ever since.
    is_vouched_for: bool,
    is_relied_on: bool,
    eligible: Vec<NodeId>,
    /// The eligible replicas before the last change, if this replica was one. An election may empty the list.
    eligible_before: Vec<NodeId>,
    unclean_epoch: Option<LeaderEpoch>,
    was_stopped_cleanly: bool,
}

impl Standing {
    pub(crate) fn update(&mut self, me: NodeId, assignment: &Assignment) {
        let Assignment { leader, leader_epoch, isr, elr, unclean_epoch, .. } = assignment;
        self.is_relied_on = isr.contains(&me) || elr.contains(&me);
        // A newly registered broker is in no ISR. It enters an ISR either as the only member, by an election, or
        // through a leader that has checked its log.
        let has_joined = isr.contains(&me) && (isr.len() > 1 || *leader != Some(me));
        let begins_history =
            *leader == Some(me) && (leader_epoch.0 == 0 || *unclean_epoch == Some(*leader_epoch));
        self.is_vouched_for |= assignment.registered && (has_joined || begins_history);
        self.is_vouched_for &= self.is_relied_on;
        self.eligible_before = std::mem::replace(&mut self.eligible, elr.clone());
        if !self.eligible_before.contains(&me) {
            self.eligible_before.clear();
        }
        self.unclean_epoch = *unclean_epoch;
        self.was_stopped_cleanly = assignment.was_stopped_cleanly;
    }

    /// Takes the result of this leader's own comparison of logs.
    pub(crate) fn set_vouched_for(&mut self, is_complete: bool) {
        self.is_vouched_for = is_complete;
    }

    /// Whether this replica has to compare logs before it serves as the leader.
    pub(crate) fn must_compare(&self) -> bool {
        !self.is_vouched_for
    }

    /// Whether this replica is in the ISR or the ELR.
    pub(crate) fn is_relied_on(&self) -> bool {
        self.is_relied_on
    }

    pub(crate) fn is_eligible(&self, id: NodeId) -> bool {
        self.eligible.contains(&id)
    }

    /// Whether another replica is in the ELR, or was in it together with this replica until the last change.
    pub(crate) fn was_eligible(&self, id: NodeId) -> bool {
        self.is_eligible(id) || self.eligible_before.contains(&id)
    }

    pub(crate) fn was_stopped_cleanly(&self) -> bool {
        self.was_stopped_cleanly
    }

    pub(crate) fn had_unclean_election(&self) -> bool {
        self.unclean_epoch.is_some()
    }

    /// Whether an unclean election after `last_epoch` has accepted the loss of committed records of that epoch.
    pub(crate) fn was_given_up(&self, last_epoch: LeaderEpoch) -> bool {
        self.unclean_epoch.is_some_and(|unclean| unclean > last_epoch)
    }
}
