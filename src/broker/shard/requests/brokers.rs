//! Transactions that involve several brokers. The coordinator of a transaction and its partitions may be led by
//! different brokers. These ask each other whether a partition is part of a transaction, and to write the markers that
//! end one.

use super::Requests;
use super::calls::Continuation;
use super::operation::Operation;
use crate::BrokerRuntime;
use crate::message::{PeerLane, ToCoordinators, ToPartitions, TxnMarkers, TxnVerification};
use crate::outbox::Outbox;
use ringlog_base::notify::OneShot;
use ringlog_base::{ErrorCode, NodeId, Origin, ReplyTo, TopicPartition};
use ringlog_cluster::NO_LEADER;
use ringlog_io::World;
use ringlog_peer::{PartitionErrors, PeerReply, PeerRequest, TxnRequest};
use ringlog_replica::call::{MarkOp, PartitionCall, PartitionOp, PartitionReply};
use ringlog_txn::call::{ProducerIdentity, Protocol, TxnCall, TxnOp, TxnReply};
use ringlog_wire::batch::EndMarker;
use std::rc::Rc;

impl<B: BrokerRuntime> Requests<B> {
    /// The leader of a partition if it is another broker. It may be `NO_LEADER`.
    pub(super) fn other_leader(&self, key: TopicPartition) -> Option<NodeId> {
        if !self.node.conf().cluster.has_peers() {
            return None;
        }
        let leader = self.node.view().read().partition(key)?.leader;
        (leader != self.node.id()).then_some(leader)
    }

    /// Whether this broker leads a partition by the metadata that it knows.
    fn leads(&self, key: TopicPartition) -> bool {
        self.node.view().read().partition(key).is_some_and(|entry| entry.leader == self.node.id())
    }

    /// Sends calls to the broker that leads their partitions.
    pub(super) fn ask_broker<O: Operation>(
        self: &Rc<Self>,
        to: NodeId,
        set: u64,
        asks: Vec<(u32, TxnRequest)>,
    ) {
        let requests = self.clone();
        self.node.world().spawn(async move {
            let (places, asks): (Vec<(u32, usize)>, Vec<TxnRequest>) =
                asks.into_iter().map(|(index, ask)| ((index, ask.partitions()), ask)).unzip();
            let node = &requests.node;
            let reply = match to {
                NO_LEADER => None,
                leader => node.call(leader, PeerLane::Metadata, PeerRequest::Txn(asks)).await.ok(),
            };
            let mut answers = match reply {
                Some(PeerReply::Txn(answers)) => answers.into_iter(),
                _ => Vec::new().into_iter(),
            };
            let replies = places.into_iter().map(|(index, partitions)| {
                let codes = answers.next().filter(|codes| codes.len() == partitions);
                let reply_to = ReplyTo { shard: node.shard_id(), set, index };
                (reply_to, O::reply(codes.unwrap_or_else(|| vec![O::UNANSWERED; partitions])))
            });
            let (replies, mut out) = (replies.collect(), node.outbox());
            requests.take_replies(replies, &mut out);
            node.route(out);
        });
    }

    /// Writes markers to the partitions of a transaction, wherever they are led.
    pub(super) fn write_markers(
        self: &Rc<Self>,
        markers: Box<TxnMarkers>,
        calls: Vec<PartitionCall>,
        out: &mut Outbox,
    ) {
        if calls.is_empty() {
            return out.send_local(ToCoordinators::MarkersWritten { markers, codes: Vec::new() });
        }
        let report = move |replies: Vec<PartitionReply>, out: &mut Outbox| {
            let codes = replies.iter().map(marker_error).collect();
            out.send_local(ToCoordinators::MarkersWritten { markers, codes });
        };
        self.make_calls(calls, Continuation::Report(Box::new(report)), out);
    }

    /// Asks a transaction's coordinator about batches that wait on this shard.
    pub(super) fn verify(self: &Rc<Self>, verification: TxnVerification, out: &mut Outbox) {
        let TxnVerification { batches, version, call } = verification;
        let report = move |mut replies: Vec<TxnReply>, out: &mut Outbox| {
            let reply = replies.pop().expect("one call has one reply");
            let reply = Box::new(reply);
            out.send_local(ToPartitions::Verified { batches, version, reply });
        };
        self.make_calls(vec![call], Continuation::Report(Box::new(report)), out);
    }

    /// Answers another broker's requests. They are never passed on to a third broker: two brokers that each take the
    /// other one for the leader would pass them on for ever. A broker that doesn't know a partition yet gives the same
    /// error as one that doesn't lead it. The other broker would take an unknown partition for a deleted one.
    pub(super) fn answer_broker(self: &Rc<Self>, from: Origin, asks: Vec<TxnRequest>) {
        let requests = self.clone();
        self.node.world().spawn(async move {
            let mut out = requests.node.outbox();
            let begun: Vec<_> = asks.into_iter().map(|ask| requests.begin_answer(ask, &mut out)).collect();
            requests.node.route(out);
            let mut answers = Vec::with_capacity(begun.len());
            for answer in begun {
                answers.push(answer.receive().await);
            }
            let mut out = requests.node.outbox();
            out.answer(from, PeerReply::Txn(answers));
            requests.node.route(out);
        });
    }

    fn begin_answer(self: &Rc<Self>, ask: TxnRequest, out: &mut Outbox) -> OneShot<PartitionErrors> {
        let (answer, partitions) = (OneShot::default(), ask.partitions());
        let later = answer.clone();
        match call_of(ask) {
            BrokerCall::Partition(call) if !self.leads(call.partition) => {
                answer.send(vec![ErrorCode::NotLeaderOrFollower; partitions]);
            }
            BrokerCall::Txn(call) if !self.leads(call.partition) => {
                answer.send(vec![ErrorCode::NotCoordinator; partitions]);
            }
            BrokerCall::Partition(call) => {
                let report = move |replies: Vec<PartitionReply>, _: &mut Outbox| {
                    later.send(replies.iter().map(marker_error).collect());
                };
                self.make_calls(vec![call], Continuation::Report(Box::new(report)), out);
            }
            BrokerCall::Txn(call) => {
                let report = move |replies: Vec<TxnReply>, _: &mut Outbox| {
                    later.send(codes_of(&replies[0], partitions));
                };
                self.make_calls(vec![call], Continuation::Report(Box::new(report)), out);
            }
        }
        answer
    }
}

/// A call on behalf of another broker.
enum BrokerCall {
    Partition(PartitionCall),
    Txn(TxnCall),
}

fn call_of(ask: TxnRequest) -> BrokerCall {
    match ask {
        TxnRequest::VerifyPartitions {
            coordinator,
            transactional_id,
            producer_id,
            producer_epoch,
            partitions,
            add_missing,
        } => {
            let producer = ProducerIdentity { id: producer_id, epoch: producer_epoch };
            let op = if add_missing {
                let (protocol, wait_for_previous) = (Protocol::V2, true);
                TxnOp::Add { transactional_id, producer, partitions, protocol, wait_for_previous }
            } else {
                TxnOp::Verify { transactional_id, producer, partitions }
            };
            BrokerCall::Txn(TxnCall { partition: coordinator, op })
        }
        TxnRequest::WriteMarker {
            partition,
            producer_id,
            producer_epoch,
            committed,
            coordinator_epoch,
            raised,
        } => {
            let marker = EndMarker { committed, coordinator_epoch };
            let op = PartitionOp::Mark(MarkOp { producer_id, producer_epoch, marker, raised });
            BrokerCall::Partition(PartitionCall { partition, op })
        }
    }
}

fn marker_error(reply: &PartitionReply) -> ErrorCode {
    match reply {
        PartitionReply::Produced(produced) => produced.error,
        _ => ErrorCode::UnknownServerError,
    }
}

/// Converts a coordinator's reply to one error code for each partition.
fn codes_of(reply: &TxnReply, partitions: usize) -> PartitionErrors {
    match reply {
        TxnReply::Partitions(codes) if codes.len() == partitions => codes.clone(),
        TxnReply::Failed(error) => vec![*error; partitions],
        _ => vec![ErrorCode::UnknownServerError; partitions],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_of_the_coordinator_holds_for_every_partition() {
        let failed = TxnReply::Failed(ErrorCode::ProducerFenced);
        assert_eq!(codes_of(&failed, 2), [ErrorCode::ProducerFenced; 2]);
        let codes = vec![ErrorCode::None, ErrorCode::InvalidTxnState];
        assert_eq!(codes_of(&TxnReply::Partitions(codes.clone()), 2), codes);
        assert_eq!(codes_of(&TxnReply::Partitions(codes), 3), [ErrorCode::UnknownServerError; 3]);
    }
}
