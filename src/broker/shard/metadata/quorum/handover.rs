//! Announces elections to the leaders that they replace (`docs/internals/design/failover.md`). Other commands go on
//! meanwhile.

use super::{MetadataQuorum, Proposal, Proposer};
use ringlog_base::{NodeId, SortedMap, join_all};
use ringlog_cluster::LeaderMove;
use ringlog_peer::{PeerReply, PeerRequest};
use ringlog_shard_context::message::{PeerLane, ToPartitions};
use ringlog_shard_context::operation::by_owner;
use std::rc::Rc;
use std::time::Duration;

/// The pause before a leader is asked again. A call without a connection fails at once.
const PAUSE: Duration = Duration::from_millis(20);
/// Only so many proposals of clients and brokers ask at a time, because the calls share a connection with Raft.
pub(super) const ASKING_MAX: usize = ringlog_base::limits::PEER_PIPELINE_MAX / 4;

/// A proposal with the fields of its `HandoverStep::Ask`.
pub(super) struct Delayed {
    pub(super) proposal: Proposal,
    pub(super) moves: SortedMap<NodeId, Vec<LeaderMove>>,
    pub(super) until: Duration,
}

impl MetadataQuorum {
    /// Asks the leaders once, and then queues the proposal again.
    pub(super) fn delay(self: &Rc<Self>, Delayed { mut proposal, moves, until }: Delayed) {
        if !self.state.borrow_mut().controller.begin_delay(&proposal) {
            return;
        }
        let (this, role) = (self.clone(), self.role());
        self.node.world().spawn(async move {
            let mut turn = None;
            let left = until.saturating_sub(this.node.world().mono());
            if matches!(proposal.from, Proposer::Controller)
                || this.node.within(left, async { turn = Some(this.announcers.acquire(1).await) }).await
            {
                let asked = moves.into_iter().map(|(leader, moves)| this.announce(leader, moves, until));
                join_all(asked).await.into_iter().for_each(|moves| proposal.handover.confirm(moves));
            }
            drop(turn);
            this.state.borrow_mut().controller.end_delay(&proposal);
            if this.role() != role {
                return this.reject(proposal.from);
            }
            this.state.borrow_mut().controller.resume(proposal);
            this.signals.proposals.notify();
        });
    }

    /// Returns the moves that the leader has confirmed in time.
    async fn announce(&self, leader: NodeId, moves: Vec<LeaderMove>, until: Duration) -> Vec<LeaderMove> {
        let (world, mut is_complete) = (self.node.world(), false);
        let ask = async {
            is_complete = if leader == self.node.id() {
                self.hand_over_here(moves.clone()).await
            } else {
                let reply =
                    self.node.call(leader, PeerLane::Metadata, PeerRequest::HandOver(moves.clone())).await;
                matches!(reply, Ok(PeerReply::HandOver { is_complete: true }))
            };
            if !is_complete {
                world.sleep(PAUSE).await;
            }
        };
        self.node.within(until.saturating_sub(world.mono()), ask).await;
        if is_complete { moves } else { Vec::new() }
    }

    /// Passes an announcement to this broker's shards. Returns whether all of them have confirmed it.
    pub(super) async fn hand_over_here(&self, moves: Vec<LeaderMove>) -> bool {
        let shares = by_owner(moves, |it| it.partition, self.node.owners()).into_iter();
        let asked = shares
            .map(|(shard, moves)| self.node.ask(shard, move |from| ToPartitions::HandOver { from, moves }));
        let replies: Vec<PeerReply> = join_all(asked).await;
        replies.iter().all(|reply| matches!(reply, PeerReply::HandOver { is_complete: true }))
    }

    pub(super) fn report_late(&self, leader: NodeId) {
        self.node.metrics().incomplete_handovers_total.add(1);
        if let Some(suppressed) = self.node.may_log("incomplete handover") {
            let what =
                "a leader is replaced before it has handed over its log; records with acks=1 may be lost";
            tracing::warn!(%leader, suppressed, "{what}");
        }
    }
}
