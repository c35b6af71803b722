//! Proposes ISR changes to the active controller, one request at a time. Proposals that arrive meanwhile are sent
//! together in the next request.

use super::Replication;
use ringlog_base::{BrokerEpoch, ErrorCode, SortedMap, TopicPartition};
use ringlog_cluster::{Command, CommandError, CommandOutcome, IsrChange};
use ringlog_replica::IsrProposal;
use ringlog_shard_context::FIRST_SHARD;
use ringlog_shard_context::message::{FollowerMove, IsrDecision, ToMetadata, ToPartitions};
use std::rc::Rc;

impl Replication {
    pub(super) fn queue_proposals(&self, proposals: Vec<(TopicPartition, IsrProposal)>) {
        self.node.metrics().count_isr_proposals(proposals.len());
        self.proposals.borrow_mut().extend(proposals);
        self.proposals_due.notify();
    }

    /// Sends proposals until the shard ends.
    pub(super) async fn isr_task(self: Rc<Self>) {
        loop {
            self.proposals_due.notified().await;
            loop {
                let proposals = self.proposals.take();
                if proposals.is_empty() {
                    break;
                }
                self.propose(proposals).await;
            }
        }
    }

    async fn propose(&self, proposals: SortedMap<TopicPartition, IsrProposal>) {
        let broker = self.node.id();
        let broker_epoch = self.node.broker_epoch().unwrap_or(BrokerEpoch(-1));
        let (mut changes, mut bases) = (Vec::new(), Vec::new());
        for (partition, proposal) in proposals {
            bases.push((partition, proposal.partition_epoch, moves(partition, &proposal)));
            let IsrProposal { isr, leader_epoch, partition_epoch, .. } = proposal;
            changes.push(IsrChange { partition, leader_epoch, partition_epoch, isr });
        }
        let command = Command::AlterIsr { broker, broker_epoch, changes };
        let results = match self.node.command(vec![command]).await.pop() {
            Some(CommandOutcome::Isr(results)) => results,
            Some(CommandOutcome::Refused(CommandError { error, message: why })) => {
                // This isn't worth a warning: leaders repeat their proposals, and early attempts often coincide with a
                // change of the active controller.
                tracing::debug!(%error, why, "changes of in-sync replicas were rejected");
                vec![Err(error); bases.len()]
            }
            _ => vec![Err(ErrorCode::UnknownServerError); bases.len()],
        };
        let (mut decided, mut moved) = (Vec::with_capacity(bases.len()), Vec::new());
        for ((partition, base, moves), result) in bases.into_iter().zip(results) {
            tracing::debug!(node = broker.0, %partition, base = base.0, ?result, "in-sync replicas were decided");
            decided.push(IsrDecision { partition, base, result });
            moved.extend(moves.into_iter().filter(|_| result.is_ok()));
        }
        let mut out = self.node.outbox();
        out.send_local(ToPartitions::IsrDecided(decided));
        if !moved.is_empty() {
            out.send(FIRST_SHARD, ToMetadata::FollowersMoved(moved));
        }
        self.node.route(out);
    }
}

/// The followers that a proposal moves out of the in-sync replicas or into them.
fn moves(partition: TopicPartition, proposal: &IsrProposal) -> Vec<FollowerMove> {
    let leaving = proposal.leaving.iter().map(|(follower, lag)| (*follower, Some(*lag)));
    let joining = proposal.joining.iter().map(|follower| (*follower, None));
    leaving.chain(joining).map(|(follower, lag)| FollowerMove { partition, follower, lag }).collect()
}
