//! Which broker saves the metadata, sweeps and restores for the cluster.
//!
//! The active broker with the lowest ID takes the duty if no other broker has it. A broker keeps the duty until its work fails,
//! so no timer takes it from a broker with a slow link. Safety depends on none of this: each change of the tier's status names
//! the status that it replaces, and the controller refuses the commits of expired epochs.

use crate::objects::TierContext;
use ringlog_base::{NodeId, join_all};
use ringlog_metrics::condition::StoreWork;
use ringlog_peer::{PeerReply, PeerRequest};
use ringlog_shard_context::message::{PeerLane, ToTiering};
use std::rc::Rc;

/// A broker gives up the duty after this many failures of the same work in a row.
const FAILURES_MAX: u32 = 2;

pub(super) struct Duty {
    node: Rc<TierContext>,
    /// The broker that was last asked to take over. The brokers take turns, so that every broker gets to try.
    successor: NodeId,
}

impl Duty {
    pub(super) fn new(node: &Rc<TierContext>) -> Self {
        Duty { node: node.clone(), successor: node.id() }
    }

    /// Whether this broker has the duty, or has to check that another broker has it.
    pub(super) fn is_concerned(&self) -> bool {
        is_active(&self.node) && (self.node.objects().is_on_duty() || is_first_choice(&self.node))
    }

    /// Asks all brokers. Returns the lowest epoch that their uploads hold, or `None` if another broker has the duty.
    pub(super) async fn take(&self) -> Option<u64> {
        let node = &self.node;
        let others: Vec<_> = node
            .view()
            .read()
            .brokers()
            .filter(|(id, it)| *id != node.id() && !it.fenced)
            .map(|it| it.0)
            .collect();
        let ask =
            |id: &NodeId| node.call(*id, PeerLane::Operators, PeerRequest::Backup { hands_over: false });
        let (mut lowest, mut yields) = (held_epoch(node).await, false);
        for (id, reply) in others.iter().zip(join_all(others.iter().map(ask)).await) {
            if let Ok(PeerReply::Backup { is_on_duty, held_epoch, .. }) = reply {
                lowest = lowest.min(held_epoch);
                yields |= is_on_duty && (*id < node.id() || !node.objects().is_on_duty());
            }
        }
        node.objects().set_on_duty(!yields);
        (!yields).then_some(lowest)
    }

    /// Gives up the duty if the work keeps failing, and the cluster has another broker.
    pub(super) async fn hand_over_if_failing(&mut self) {
        let node = &self.node;
        let works = [StoreWork::Snapshot, StoreWork::Restore, StoreWork::Sweep];
        let Some(work) = works.into_iter().find(|it| node.objects().failures_on_duty(*it) >= FAILURES_MAX)
        else {
            return;
        };
        let Some(successor) = self.next_successor() else { return };
        node.objects().set_on_duty(false);
        // The duty of any other broker falls back to the first choice, which knows whose turn it is.
        if is_first_choice(node) {
            self.successor = successor;
            if let Some(suppressed) = node.may_log("backup duty") {
                tracing::warn!(?work, %successor, suppressed, "another broker is asked to take over the cluster's work with the object store");
            }
            // If the call fails, this broker finds the duty vacant and tries again.
            _ = node.call(successor, PeerLane::Operators, PeerRequest::Backup { hands_over: true }).await;
        }
    }

    fn next_successor(&self) -> Option<NodeId> {
        let view = self.node.view().read();
        let others = view.brokers().filter(|(id, it)| *id != self.node.id() && it.is_active());
        others.map(|it| it.0).min_by_key(|id| (*id <= self.successor, *id))
    }
}

pub(super) fn is_first_choice(node: &TierContext) -> bool {
    node.is_first() && node.view().read().first_active_broker() == Some(node.id())
}

fn is_active(node: &TierContext) -> bool {
    !node.is_draining() && node.view().read().brokers().any(|(id, it)| id == node.id() && it.is_active())
}

async fn held_epoch(node: &TierContext) -> u64 {
    let ask = |shard| node.ask::<u64, _>(shard, |from| ToTiering::HeldEpoch { from });
    join_all(node.every_owner().map(ask)).await.into_iter().fold(u64::MAX, u64::min)
}

/// Answers another broker's `PeerRequest::Backup`.
pub(super) async fn serve(node: &TierContext, hands_over: bool) -> PeerReply {
    node.objects().set_on_duty((hands_over || node.objects().is_on_duty()) && is_active(node));
    PeerReply::Backup {
        held_epoch: held_epoch(node).await,
        is_on_duty: node.objects().is_on_duty(),
        wall_ms: node.world().wall_ms(),
        defaults: node.retention_defaults().map(|(_, value)| value).into(),
    }
}
