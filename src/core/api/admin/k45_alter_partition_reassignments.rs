//! AlterPartitionReassignments (key 45), versions 0 and 1: moves partitions to other brokers, or cancels a move
//! (KIP-455).
//!
//! In version 0 a move may always change the number of replicas, in version 1 only if the request allows it. There are
//! no deviations from Apache Kafka.

use super::{Api, Context, Plan, authorize_cluster, error_and_message};
use crate::steps;
use ringlog_base::{ErrorCode, NodeId, PartitionIndex};
use ringlog_cluster::{Command, CommandError, CommandOutcome, Reassignment};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use ringlog_wire::generated::{AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse};
use ringlog_wire::{DecodeError, Reader, Str};

pub(crate) const API: Api =
    Api { key: 45, name: "AlterPartitionReassignments", min: 0, served_min: 0, max: 1, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    body.count_elements_as(steps::CHEAP_VALUES);
    steps::decode(context, body, plan_decoded)
}

fn plan_decoded(context: &Context<'_>, request: AlterPartitionReassignmentsRequest) -> Plan {
    let asked_change = request.allow_replication_factor_change;
    let factor_may_change = context.header.version == 0 || asked_change;
    let mut moves = Vec::new();
    let mut names: Vec<(Str, Vec<i32>)> = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        names
            .push((topic.name.clone(), topic.partitions.iter().map(|asked| asked.partition_index).collect()));
        moves.extend(topic.partitions.into_iter().map(|asked| Reassignment {
            topic: topic.name.detached(),
            partition: PartitionIndex(asked.partition_index),
            replicas: asked.replicas.map(|ids| ids.into_iter().map(NodeId).collect()),
        }));
    }
    if let Err(refusal) = authorize_cluster(context, AclOperation::Alter) {
        return answer(context, names, asked_change, Err(refusal));
    }
    let command = Command::Reassign { moves, factor_may_change };
    Plan::Cluster(
        vec![command],
        Box::new(move |context, outcomes| {
            let results = match outcomes.into_iter().next() {
                Some(CommandOutcome::Reassigned(results)) => Ok(results),
                Some(CommandOutcome::Refused(refusal)) => Err(refusal),
                _ => Err(CommandError::new(ErrorCode::UnknownServerError, "")),
            };
            answer(context, names, asked_change, results)
        }),
    )
}

/// Builds the response. If the whole request failed, every partition has its error too, because Kafka's admin client
/// counts them.
fn answer(
    context: &Context<'_>,
    names: Vec<(Str, Vec<i32>)>,
    allow_replication_factor_change: bool,
    results: Result<Vec<Result<(), CommandError>>, CommandError>,
) -> Plan {
    let (error, error_message) = error_and_message(results.as_ref().err().cloned());
    let results = results.unwrap_or_else(|refusal| {
        let count = names.iter().map(|(_, indexes)| indexes.len()).sum();
        vec![Err(refusal); count]
    });
    context.respond(&AlterPartitionReassignmentsResponse {
        allow_replication_factor_change,
        error_code: error.code(),
        error_message,
        responses: topics(names, results),
        ..Default::default()
    })
}

fn topics(
    names: Vec<(Str, Vec<i32>)>,
    results: Vec<Result<(), CommandError>>,
) -> Vec<ReassignableTopicResponse> {
    let mut results = results.into_iter();
    let mut partition = |partition_index: i32| {
        let missing = || Err(CommandError::new(ErrorCode::UnknownServerError, ""));
        let (error, message) = error_and_message(results.next().unwrap_or_else(missing).err());
        // As in Kafka, NO_REASSIGNMENT_IN_PROGRESS has no message.
        let error_message = message.filter(|_| error != ErrorCode::NoReassignmentInProgress);
        ReassignablePartitionResponse { partition_index, error_code: error.code(), error_message }
    };
    let topic = |(name, indexes): (Str, Vec<i32>)| {
        let partitions = indexes.into_iter().map(&mut partition).collect();
        ReassignableTopicResponse { name, partitions }
    };
    names.into_iter().map(topic).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fixture;
    use ringlog_wire::generated::alter_partition_reassignments_request::{
        ReassignablePartition, ReassignableTopic,
    };
    use ringlog_wire::generated::list_partition_reassignments_response::OngoingPartitionReassignment;
    use ringlog_wire::generated::{ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse};

    fn reassign(fixture: &mut Fixture, partition_index: i32, replicas: Option<&[i32]>) -> i16 {
        let asked = ReassignablePartition { partition_index, replicas: replicas.map(<[i32]>::to_vec) };
        let topic = ReassignableTopic { name: "t".into(), partitions: vec![asked] };
        let request = AlterPartitionReassignmentsRequest {
            topics: vec![topic],
            allow_replication_factor_change: false,
            ..Default::default()
        };
        let response: AlterPartitionReassignmentsResponse = fixture.ask(45, 1, &request).message();
        response.responses[0].partitions[0].error_code
    }

    #[test]
    fn a_single_broker_has_no_other_place_for_a_partition() {
        let mut fixture = Fixture::new();
        fixture.topic("t");
        assert_eq!(reassign(&mut fixture, 0, Some(&[1])), 0);
        assert_eq!(reassign(&mut fixture, 0, None), ErrorCode::NoReassignmentInProgress.code());
        for elsewhere in [&[7][..], &[1, 7], &[], &[1, 1]] {
            let code = reassign(&mut fixture, 0, Some(elsewhere));
            assert_eq!(code, ErrorCode::InvalidReplicaAssignment.code());
        }
        assert_eq!(reassign(&mut fixture, 3, Some(&[1])), ErrorCode::UnknownTopicOrPartition.code());
    }

    #[test]
    fn a_reassignment_is_listed_until_it_is_cancelled() {
        let mut fixture = Fixture::cluster(3);
        fixture.replicated("t", &[&[1, 2]]);
        let list = |fixture: &mut Fixture| -> Vec<OngoingPartitionReassignment> {
            let request = ListPartitionReassignmentsRequest { topics: None, ..Default::default() };
            let response: ListPartitionReassignmentsResponse = fixture.ask(46, 0, &request).message();
            response.topics.into_iter().flat_map(|topic| topic.partitions).collect()
        };
        assert_eq!(list(&mut fixture), []);
        assert_eq!(reassign(&mut fixture, 0, Some(&[1, 2, 3])), ErrorCode::InvalidReplicationFactor.code());
        assert_eq!(reassign(&mut fixture, 0, Some(&[3, 1])), 0);
        let ongoing = OngoingPartitionReassignment {
            partition_index: 0,
            replicas: vec![3, 1, 2],
            adding_replicas: vec![3],
            removing_replicas: vec![2],
        };
        assert_eq!(list(&mut fixture), [ongoing]);
        assert_eq!(reassign(&mut fixture, 0, None), 0);
        assert_eq!(list(&mut fixture), []);
    }
}
