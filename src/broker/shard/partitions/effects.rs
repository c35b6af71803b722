//! Collects the effects of several steps of the replicas' state machines, so that they are sent together.

use super::partition::Partition;
use super::verification::VerificationRequest;
use crate::message::{
    FetchEvent, ShardMessage, ToCoordinators, ToInterBroker, ToReplication, ToRequests, ToShares, Waited,
};
use crate::operation::{Caller, CallingPart, answers};
use crate::outbox::Outbox;
use ringlog_base::{Offset, ReplyTo, TopicPartition};
use ringlog_replica::call::{MarkOp, PartitionReply};
use ringlog_replica::{Awaited, Finding, IsrProposal, ReplicaEffects, Successor, WaitingFetch};
use std::collections::{BTreeMap, BTreeSet};

/// The result of a call.
#[must_use]
pub(super) enum CallOutcome {
    Now(PartitionReply),
    /// The reply comes later, from the partition's state machine, a held batch or a task.
    Later,
}

/// Messages to other parts of the shard that the state machines have produced.
#[derive(Default)]
pub(super) struct PendingEffects {
    replies: BTreeMap<Caller, Vec<(ReplyTo, PartitionReply, Waited)>>,
    woken_consumers: BTreeSet<WaitingFetch>,
    /// The sessions of followers, each with the partitions that have woken it.
    woken_followers: BTreeMap<WaitingFetch, Vec<TopicPartition>>,
    /// Transactions to verify.
    pub(super) verifications: Vec<VerificationRequest>,
    /// Markers that were appended, each with the log end offset after it.
    pub(super) markers: Vec<(TopicPartition, MarkOp, Offset)>,
    /// New high watermarks of partitions that hold the log of a coordinator.
    committed: Vec<(TopicPartition, Offset)>,
    /// Partitions with share groups whose high watermark has moved.
    shared: Vec<TopicPartition>,
    replicas_changed: bool,
    proposals: Vec<(TopicPartition, IsrProposal)>,
    pub(super) successors: Vec<(TopicPartition, Successor)>,
    pub(super) findings: Vec<(TopicPartition, Finding)>,
}

impl PendingEffects {
    pub(super) fn reply(&mut self, to: ReplyTo, reply: PartitionReply) {
        self.replies.entry(Caller::of(to)).or_default().push((to, reply, Waited::default()));
    }

    /// Collects the replies of one step. `waited` tells what the batch at an offset has waited for.
    pub(super) fn take_replies(&mut self, effects: &mut ReplicaEffects, waited: impl Fn(Offset) -> Waited) {
        for (to, produced) in effects.replies.drain(..) {
            let waited = waited(produced.base_offset);
            self.replies.entry(Caller::of(to)).or_default().push((
                to,
                PartitionReply::Produced(produced),
                waited,
            ));
        }
    }

    /// Sends the reply if the call has already been answered.
    pub(super) fn settle(&mut self, to: ReplyTo, answered: CallOutcome) {
        if let CallOutcome::Now(reply) = answered {
            self.reply(to, reply);
        }
    }

    /// Collects the effects of one step of a replica's state machine.
    pub(super) fn take(&mut self, key: TopicPartition, partition: &Partition, effects: &mut ReplicaEffects) {
        self.take_replies(effects, |_| Waited::default());
        for fetch in effects.wakes.drain(..) {
            match fetch.awaited {
                Awaited::Committed => drop(self.woken_consumers.insert(fetch)),
                Awaited::Appended => self.woken_followers.entry(fetch).or_default().push(key),
            }
        }
        if std::mem::take(&mut effects.high_watermark_advanced) {
            self.replicas_changed = true;
            self.shared.extend(partition.has_share_groups.then_some(key));
            if partition.holds_coordinator {
                self.committed.push((key, partition.replica.high_watermark()));
            }
        }
        self.replicas_changed |= std::mem::take(&mut effects.follower_log_start_advanced);
        self.replicas_changed |= std::mem::take(&mut effects.began_serving);
        self.successors.extend(effects.successor.take().map(|successor| (key, successor)));
        self.findings.extend(effects.finding.take().map(|finding| (key, finding)));
        self.proposals.extend(effects.isr_proposal.take().map(|proposal| (key, proposal)));
    }

    /// Whether a high watermark or a follower's log start offset has moved, or a leader has begun to serve.
    pub(super) fn changes_replicas(&self) -> bool {
        self.replicas_changed
    }

    pub(super) fn send(self, out: &mut Outbox) {
        if !self.markers.is_empty() {
            out.send_local(ToCoordinators::MarkersAppended(self.markers));
        }
        for verification in super::verification::by_transaction(self.verifications) {
            out.send_local(verification);
        }
        for (Caller { shard, part }, replies) in self.replies {
            match part {
                CallingPart::Requests => out.send(shard, ToRequests::PartitionReplies(replies)),
                CallingPart::Task => {
                    out.send(shard, answers(replies.into_iter().map(|(to, reply, _)| (to, reply))))
                }
                CallingPart::InterBroker => out.send(shard, ToInterBroker::PartitionReplies(replies)),
            }
        }
        for (WaitingFetch { shard, set, .. }, partitions) in self.woken_followers {
            out.send(shard, ToReplication::MoreRecords { set, partitions });
        }
        for fetch in self.woken_consumers {
            out.send(fetch.shard, fetch_event(fetch, FetchEvent::MoreRecords));
        }
        if !self.shared.is_empty() {
            out.send_local(ToShares::Advanced(self.shared));
        }
        if !self.committed.is_empty() {
            out.send_local(ToCoordinators::Committed(self.committed));
        }
        if !self.proposals.is_empty() {
            out.send_local(ToReplication::ProposeIsr(self.proposals));
        }
    }
}

/// The message with an event for a waiting fetch. Consumers' fetches wait in `requests`, followers' fetches in `replication`.
pub(super) fn fetch_event(
    WaitingFetch { set, awaited, .. }: WaitingFetch,
    event: FetchEvent,
) -> ShardMessage {
    match awaited {
        Awaited::Committed => ToRequests::Fetch { set, event }.into(),
        Awaited::Appended => ToReplication::Fetch { set, event }.into(),
    }
}
