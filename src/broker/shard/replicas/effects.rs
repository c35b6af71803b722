//! Collects the effects of several steps of the replicas' state machines, so that they are sent together.

use super::comparison::{name_successors, report_finding};
use super::verification::VerificationRequest;
use ringlog_base::{ErrorCode, Offset, ReplyTo, ShardId, SortedMap, SortedSet, TopicPartition};
use ringlog_replica::call::{MarkOp, PartitionReply};
use ringlog_replica::{Awaited, Finding, IsrProposal, ReplicaEffects, Successor, WaitingFetch};
use ringlog_shard_context::message::{
    FetchEvent, ShardMessage, ToCoordinators, ToInterBroker, ToReplication, ToRequests, ToShares, Waited,
};
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_context::operation::{Caller, CallingPart, add_to_group, answers};
use ringlog_shard_context::outbox::Outbox;
use std::rc::Rc;

type Reply = (ReplyTo, PartitionReply, Waited);

/// The reply to a call, or its error. `None` means that the reply comes later, from the partition's state machine, a
/// held batch or a task.
pub type CallOutcome = Result<Option<PartitionReply>, ErrorCode>;

/// Messages to other parts of the shard that the state machines have produced.
#[derive(Default)]
pub struct PendingEffects {
    /// The effects of the current step, which `end_step` moves to the other fields.
    step: ReplicaEffects,
    /// Whether the broker holds its lease, if a step has asked.
    holds_lease: Option<bool>,
    replies: Vec<(Caller, Vec<Reply>)>,
    woken_consumers: SortedSet<WaitingFetch>,
    /// The sessions of followers, each with the partitions that have woken it.
    woken_followers: SortedMap<WaitingFetch, Vec<TopicPartition>>,
    /// Changed partitions, by the shard whose fetch sessions have left them out.
    changed: Vec<(ShardId, Vec<TopicPartition>)>,
    /// Transactions to verify.
    verifications: Vec<VerificationRequest>,
    /// Markers that were appended, each with the log end offset after it.
    markers: Vec<(TopicPartition, MarkOp, Offset)>,
    /// New high watermarks of partitions that hold the log of a coordinator.
    committed: Vec<(TopicPartition, Offset)>,
    /// Partitions with share groups whose high watermark has moved.
    shared: Vec<TopicPartition>,
    /// A high watermark or a follower's log start offset has moved, or a leader has begun to serve.
    replicas_changed: bool,
    proposals: Vec<(TopicPartition, IsrProposal)>,
    successors: Vec<(TopicPartition, Successor)>,
    findings: Vec<(TopicPartition, Finding)>,
}

impl PendingEffects {
    /// `step` is an empty buffer.
    #[inline]
    pub(crate) fn new(step: ReplicaEffects) -> Self {
        PendingEffects { step, ..Self::default() }
    }

    /// The buffer for the effects of a step. `end_step` must follow.
    pub(crate) fn step(&mut self) -> &mut ReplicaEffects {
        &mut self.step
    }

    /// Like `step`, and what the steps so far know of the lease.
    pub(crate) fn step_with_lease(&mut self) -> (&mut ReplicaEffects, &mut Option<bool>) {
        (&mut self.step, &mut self.holds_lease)
    }

    pub(crate) fn have_replicas_changed(&self) -> bool {
        self.replicas_changed
    }

    pub(crate) fn verify(&mut self, request: VerificationRequest) {
        self.verifications.push(request);
    }

    pub fn note_marker(&mut self, key: TopicPartition, marker: MarkOp, log_end: Offset) {
        self.markers.push((key, marker, log_end));
    }

    pub(crate) fn tell_coordinator(&mut self, key: TopicPartition, high_watermark: Offset) {
        self.committed.push((key, high_watermark));
    }

    pub(crate) fn tell_share_groups(&mut self, key: TopicPartition) {
        self.shared.push(key);
    }

    #[inline]
    pub(crate) fn tell_watchers(&mut self, key: TopicPartition, shards: Vec<ShardId>) {
        shards.into_iter().for_each(|shard| add_to_group(&mut self.changed, shard, key));
    }

    pub fn reply(&mut self, to: ReplyTo, reply: PartitionReply) {
        add_to_group(&mut self.replies, Caller::of(to), (to, reply, Waited::default()));
    }

    /// Sends the reply if the call has already been answered. `failed` makes the reply for an error.
    pub fn settle(&mut self, to: ReplyTo, outcome: CallOutcome, failed: fn(ErrorCode) -> PartitionReply) {
        if let Some(reply) = outcome.unwrap_or_else(|error| Some(failed(error))) {
            self.reply(to, reply);
        }
    }

    /// Collects the effects of one step of a replica's state machine.
    pub fn end_step(&mut self, key: TopicPartition, waited: impl Fn(Offset) -> Waited) {
        let effects = &mut self.step;
        for (to, produced) in effects.replies.drain(..) {
            let waited = waited(produced.base_offset);
            let reply = (to, PartitionReply::Produced(produced), waited);
            add_to_group(&mut self.replies, Caller::of(to), reply);
        }
        for fetch in effects.wakes.drain(..) {
            match fetch.awaited {
                Awaited::Committed => drop(self.woken_consumers.insert(fetch)),
                Awaited::Appended => self.woken_followers.entry(fetch).or_default().push(key),
            }
        }
        self.replicas_changed |= std::mem::take(&mut effects.high_watermark_advanced);
        self.replicas_changed |= std::mem::take(&mut effects.follower_log_start_advanced);
        self.replicas_changed |= std::mem::take(&mut effects.began_serving);
        self.successors.extend(effects.successor.take().map(|successor| (key, successor)));
        self.findings.extend(effects.finding.take().map(|finding| (key, finding)));
        self.proposals.extend(effects.isr_proposal.take().map(|proposal| (key, proposal)));
    }

    /// Returns the empty buffer `step` for reuse.
    pub fn send(self, node: &Rc<NodeContext>, out: &mut Outbox) -> ReplicaEffects {
        for (key, finding) in self.findings {
            report_finding(node, key, finding);
        }
        if !self.successors.is_empty() {
            name_successors(node, self.successors);
        }
        if !self.markers.is_empty() {
            out.send_local(ToCoordinators::MarkersAppended(self.markers));
        }
        if !self.verifications.is_empty() {
            super::verification::by_transaction(self.verifications).for_each(|it| out.send_local(it));
        }
        // A client that has an acknowledgement should find the record with its next fetch.
        for (shard, partitions) in self.changed {
            out.send(shard, ToRequests::Changed(partitions));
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
            out.send(fetch.shard, fetch_event(fetch, FetchEvent::MoreRecords(out.shard())));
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
        self.step
    }
}

/// The message with an event for a waiting fetch. Consumers' fetches wait in `requests`, followers' fetches in `replication`.
pub fn fetch_event(WaitingFetch { set, awaited, .. }: WaitingFetch, event: FetchEvent) -> ShardMessage {
    match awaited {
        Awaited::Committed => ToRequests::Fetch { set, event }.into(),
        Awaited::Appended => ToReplication::Fetch { set, event }.into(),
    }
}
