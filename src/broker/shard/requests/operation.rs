//! The operations that requests call on partitions and coordinators, and how they are sent to other shards and brokers.

use super::calls::CallReply;
use crate::message::{Calls, ShardMessage, ToCoordinators, ToPartitions};
use ringlog_base::{ErrorCode, TopicPartition};
use ringlog_group::call::{GroupOp, GroupReply};
use ringlog_peer::TxnRequest;
use ringlog_replica::call::{MarkOp, PartitionOp, PartitionReply, Produced};
use ringlog_txn::call::{TxnOp, TxnReply};
use ringlog_wire::batch::EndMarker;

/// An operation on a partition or coordinator.
pub(super) trait Operation: Sized + 'static {
    type Reply: CallReply;

    /// The error if another broker doesn't reply. It makes the caller retry.
    const UNANSWERED: ErrorCode;

    /// The message to the shard that owns the partitions of these calls.
    fn message(calls: Calls<Self>) -> ShardMessage;

    /// The request to the broker that leads the partition. `None` if the operation is never sent to other brokers,
    /// because clients find the leader themselves.
    fn to_broker(&self, partition: TopicPartition) -> Option<TxnRequest>;

    /// Converts the error codes of another broker to a reply.
    fn reply(codes: Vec<ErrorCode>) -> Self::Reply;
}

impl Operation for PartitionOp {
    type Reply = PartitionReply;

    const UNANSWERED: ErrorCode = ErrorCode::NotLeaderOrFollower;

    fn message(calls: Calls<Self>) -> ShardMessage {
        ToPartitions::Calls(calls).into()
    }

    fn to_broker(&self, partition: TopicPartition) -> Option<TxnRequest> {
        let PartitionOp::Mark(MarkOp { producer_id, producer_epoch, marker, raised }) = *self else {
            return None;
        };
        let EndMarker { committed, coordinator_epoch } = marker;
        Some(TxnRequest::WriteMarker {
            partition,
            producer_id,
            producer_epoch,
            committed,
            coordinator_epoch,
            raised,
        })
    }

    fn reply(codes: Vec<ErrorCode>) -> PartitionReply {
        let error = codes.first().copied().unwrap_or(Self::UNANSWERED);
        PartitionReply::Produced(Produced::rejected(error, None))
    }
}

impl Operation for GroupOp {
    type Reply = GroupReply;

    const UNANSWERED: ErrorCode = ErrorCode::NotCoordinator;

    fn message(calls: Calls<Self>) -> ShardMessage {
        ToCoordinators::GroupCalls(calls).into()
    }

    /// Members of groups find the coordinator themselves.
    fn to_broker(&self, _: TopicPartition) -> Option<TxnRequest> {
        None
    }

    fn reply(codes: Vec<ErrorCode>) -> GroupReply {
        GroupReply::Failed(codes.first().copied().unwrap_or(Self::UNANSWERED))
    }
}

impl Operation for TxnOp {
    type Reply = TxnReply;

    const UNANSWERED: ErrorCode = ErrorCode::CoordinatorNotAvailable;

    fn message(calls: Calls<Self>) -> ShardMessage {
        ToCoordinators::TxnCalls(calls).into()
    }

    fn to_broker(&self, partition: TopicPartition) -> Option<TxnRequest> {
        let (id, producer, partitions, add_missing) = match self {
            TxnOp::Add { transactional_id, producer, partitions, .. } => {
                (transactional_id, producer, partitions, true)
            }
            TxnOp::Verify { transactional_id, producer, partitions } => {
                (transactional_id, producer, partitions, false)
            }
            _ => return None,
        };
        Some(TxnRequest::VerifyPartitions {
            coordinator: partition,
            transactional_id: id.clone(),
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            partitions: partitions.clone(),
            add_missing,
        })
    }

    fn reply(codes: Vec<ErrorCode>) -> TxnReply {
        TxnReply::Partitions(codes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::{PartitionIndex, ProducerEpoch, ProducerId, TopicId};
    use ringlog_txn::call::{ProducerIdentity, Protocol};

    const KEY: TopicPartition = TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(3) };

    #[test]
    fn only_transactions_are_asked_about_at_other_brokers() {
        let producer = ProducerIdentity { id: ProducerId(7), epoch: ProducerEpoch(2) };
        let partitions = vec![("t".into(), 0), ("t".into(), 1)];
        let verify = TxnOp::Verify { transactional_id: "x".into(), producer, partitions: partitions.clone() };
        let (protocol, wait_for_previous) = (Protocol::V2, true);
        let add =
            TxnOp::Add { transactional_id: "x".into(), producer, partitions, protocol, wait_for_previous };
        for (op, adds) in [(verify, false), (add, true)] {
            let ask = op.to_broker(KEY);
            let Some(TxnRequest::VerifyPartitions {
                coordinator: KEY,
                producer_id: ProducerId(7),
                add_missing,
                partitions,
                ..
            }) = ask
            else {
                panic!("{ask:?}")
            };
            assert_eq!((add_missing, partitions.len()), (adds, 2));
        }
        let describe = TxnOp::Describe { transactional_id: "x".into() };
        assert_eq!(describe.to_broker(KEY), None);
        assert_eq!(PartitionOp::Describe.to_broker(KEY), None);
        let marker = EndMarker { committed: true, coordinator_epoch: 5 };
        let op =
            MarkOp { producer_id: ProducerId(7), producer_epoch: ProducerEpoch(2), marker, raised: true };
        let ask = PartitionOp::Mark(op).to_broker(KEY);
        assert!(matches!(
            ask,
            Some(TxnRequest::WriteMarker { committed: true, coordinator_epoch: 5, raised: true, .. })
        ));
    }
}
