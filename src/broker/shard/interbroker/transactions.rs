//! Inter-broker calls for transactions. A partition's leader asks the transaction coordinator whether the partition is
//! part of the transaction, and the coordinator tells the leaders to write the commit or abort markers.

use super::{BrokerOp, PendingCalls, Sets};
use ringlog_base::{Call, ErrorCode};
use ringlog_peer::{PartitionErrors, PeerReply, PeerRequest, TxnRequest};
use ringlog_replica::call::{MarkOp, PartitionOp, PartitionReply, Produced};
use ringlog_txn::call::{ProducerIdentity, TxnOp, TxnReply, VerifyOp};
use ringlog_wire::batch::EndMarker;

impl BrokerOp for VerifyOp {
    type Local = TxnOp;
    type Reply = TxnReply;

    fn into_local(self) -> TxnOp {
        self.into()
    }

    fn request(calls: &[Call<Self>]) -> PeerRequest {
        let request = |Call { partition, op }: &Call<Self>| TxnRequest::VerifyPartitions {
            coordinator: *partition,
            transactional_id: op.transactional_id.clone(),
            producer_id: op.producer.id,
            producer_epoch: op.producer.epoch,
            partitions: op.partitions.clone(),
            add_missing: op.add_missing,
        };
        PeerRequest::Txn(calls.iter().map(request).collect())
    }

    fn replies(calls: &[Call<Self>], reply: Option<PeerReply>) -> Vec<TxnReply> {
        let counts = calls.iter().map(|call| call.op.partitions.len());
        errors_of_calls(reply, counts, ErrorCode::CoordinatorNotAvailable).map(TxnReply::Partitions).collect()
    }

    fn sets(pending: &mut PendingCalls) -> &mut Sets<TxnReply> {
        &mut pending.txns
    }
}

impl BrokerOp for MarkOp {
    type Local = PartitionOp;
    type Reply = PartitionReply;

    fn into_local(self) -> PartitionOp {
        PartitionOp::Mark(self)
    }

    fn request(calls: &[Call<Self>]) -> PeerRequest {
        let request = |Call { partition, op }: &Call<Self>| TxnRequest::WriteMarker {
            partition: *partition,
            producer_id: op.producer_id,
            producer_epoch: op.producer_epoch,
            committed: op.marker.committed,
            coordinator_epoch: op.marker.coordinator_epoch,
            raised: op.raised,
        };
        PeerRequest::Txn(calls.iter().map(request).collect())
    }

    fn replies(calls: &[Call<Self>], reply: Option<PeerReply>) -> Vec<PartitionReply> {
        let errors = errors_of_calls(reply, calls.iter().map(|_| 1), ErrorCode::NotLeaderOrFollower);
        errors.map(|errors| PartitionReply::Produced(Produced::rejected(errors[0], None))).collect()
    }

    fn sets(pending: &mut PendingCalls) -> &mut Sets<PartitionReply> {
        &mut pending.partitions
    }
}

/// Returns the error codes of each call. `counts` has the number of partitions of each call. A call without a matching
/// answer gets the error `unanswered`.
fn errors_of_calls(
    reply: Option<PeerReply>,
    counts: impl Iterator<Item = usize>,
    unanswered: ErrorCode,
) -> impl Iterator<Item = PartitionErrors> {
    let mut answers = match reply {
        Some(PeerReply::Txn(answers)) => answers.into_iter(),
        _ => Vec::new().into_iter(),
    };
    counts.map(move |count| {
        answers.next().filter(|errors| errors.len() == count).unwrap_or_else(|| vec![unanswered; count])
    })
}

/// A call that another broker has sent.
pub(super) enum ReceivedCall {
    Verify(Call<VerifyOp>),
    WriteMarker(Call<MarkOp>),
}

impl From<TxnRequest> for ReceivedCall {
    fn from(request: TxnRequest) -> Self {
        match request {
            TxnRequest::VerifyPartitions {
                coordinator,
                transactional_id,
                producer_id,
                producer_epoch,
                partitions,
                add_missing,
            } => {
                let producer = ProducerIdentity { id: producer_id, epoch: producer_epoch };
                let op = VerifyOp { transactional_id, producer, partitions, add_missing };
                ReceivedCall::Verify(Call { partition: coordinator, op })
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
                let op = MarkOp { producer_id, producer_epoch, marker, raised };
                ReceivedCall::WriteMarker(Call { partition, op })
            }
        }
    }
}

/// Converts a coordinator's reply to one error code for each partition.
pub(super) fn verification_errors(reply: TxnReply, partitions: usize) -> PartitionErrors {
    match reply {
        TxnReply::Partitions(errors) if errors.len() == partitions => errors,
        TxnReply::Failed(error) => vec![error; partitions],
        _ => vec![ErrorCode::UnknownServerError; partitions],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::{PartitionIndex, ProducerEpoch, ProducerId, TopicId, TopicPartition};
    use ringlog_shard_context::operation::marker_error;

    const KEY: TopicPartition = TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(3) };

    fn verification(add_missing: bool) -> Call<VerifyOp> {
        let producer = ProducerIdentity { id: ProducerId(7), epoch: ProducerEpoch(2) };
        let partitions = vec![("t".into(), 0), ("t".into(), 1)];
        Call {
            partition: KEY,
            op: VerifyOp { transactional_id: "x".into(), producer, partitions, add_missing },
        }
    }

    fn marker(committed: bool) -> Call<MarkOp> {
        let marker = EndMarker { committed, coordinator_epoch: 5 };
        let op = MarkOp {
            producer_id: ProducerId(7),
            producer_epoch: ProducerEpoch(2),
            marker,
            raised: !committed,
        };
        Call { partition: KEY, op }
    }

    fn received(request: PeerRequest) -> ReceivedCall {
        let PeerRequest::Txn(mut requests) = request else { panic!("{request:?}") };
        assert_eq!(requests.len(), 1);
        requests.remove(0).into()
    }

    #[test]
    fn a_call_arrives_at_another_broker_unchanged() {
        for flag in [false, true] {
            let ReceivedCall::Verify(call) = received(VerifyOp::request(&[verification(flag)])) else {
                panic!("not a verification")
            };
            assert_eq!((call.partition, &call.op), (KEY, &verification(flag).op));
            assert_eq!(matches!(call.op.into_local(), TxnOp::Add { .. }), flag);
            let ReceivedCall::WriteMarker(call) = received(MarkOp::request(&[marker(flag)])) else {
                panic!("not a marker")
            };
            assert_eq!((call.partition, call.op), (KEY, marker(flag).op));
        }
    }

    #[test]
    fn a_call_without_a_fitting_answer_gets_an_error_that_is_retried() {
        let errors = vec![ErrorCode::None, ErrorCode::InvalidTxnState];
        let reply = PeerReply::Txn(vec![errors.clone(), vec![ErrorCode::None]]);
        let retry = TxnReply::Partitions(vec![ErrorCode::CoordinatorNotAvailable; 2]);
        let replies = VerifyOp::replies(&[true; 3].map(verification), Some(reply));
        assert_eq!(replies, [TxnReply::Partitions(errors), retry.clone(), retry]);
        for reply in [None, Some(PeerReply::Raft), Some(PeerReply::Txn(vec![Vec::new()]))] {
            let errors: Vec<_> = MarkOp::replies(&[marker(true)], reply).iter().map(marker_error).collect();
            assert_eq!(errors, [ErrorCode::NotLeaderOrFollower]);
        }
    }

    #[test]
    fn an_error_of_the_coordinator_holds_for_every_partition() {
        let failed = TxnReply::Failed(ErrorCode::ProducerFenced);
        assert_eq!(verification_errors(failed, 2), [ErrorCode::ProducerFenced; 2]);
        let errors = vec![ErrorCode::None, ErrorCode::InvalidTxnState];
        assert_eq!(verification_errors(TxnReply::Partitions(errors.clone()), 2), errors);
        assert_eq!(verification_errors(TxnReply::Partitions(errors), 3), [ErrorCode::UnknownServerError; 3]);
    }
}
