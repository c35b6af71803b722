//! DescribeQuorum (key 55), versions 0 to 2: returns the members of the metadata quorum and how far each has replicated
//! the metadata log (KIP-595, 836, 853).
//!
//! The active controller answers, whichever broker gets the request. Deviations from Apache Kafka: a voter's endpoint
//! is its address for other nodes, and its directory ID is the ID that was given when the voter was added, or zeros.

use super::{Api, Context, Plan, authorize_cluster};
use crate::steps;
use ringlog_base::{ErrorCode, TopicId};
use ringlog_cluster::{Command, CommandError, CommandOutcome, QuorumInfo, QuorumReplicaInfo};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::describe_quorum_request::TopicData as Asked;
use ringlog_wire::generated::describe_quorum_response::{
    Listener, Node, PartitionData, ReplicaState, TopicData,
};
use ringlog_wire::generated::{DescribeQuorumRequest, DescribeQuorumResponse};
use ringlog_wire::{DecodeError, Reader, Str};

pub(crate) const API: Api = Api { key: 55, name: "DescribeQuorum", min: 0, served_min: 0, max: 2, plan };

/// Kafka presents the metadata log as a topic of one partition with this name.
const METADATA: &str = "__cluster_metadata";

/// The peer port has no name. This name is the usual one for the listener of Kafka's controllers.
const LISTENER: &str = "CONTROLLER";

fn is_metadata(topic: &str, partition: i32) -> bool {
    topic == METADATA && partition == 0
}

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    steps::decode(context, body, plan_decoded)
}

fn plan_decoded(context: &Context<'_>, request: DescribeQuorumRequest) -> Plan {
    if let Err(refusal) = authorize_cluster(context, AclOperation::Describe) {
        return refuse(context, refusal);
    }
    let wanted = |topic: &Asked| {
        topic.partitions.iter().any(|one| is_metadata(&topic.topic_name, one.partition_index))
    };
    if !request.topics.iter().any(wanted) {
        return answer(context, request, None);
    }
    Plan::Cluster(
        vec![Command::DescribeQuorum],
        Box::new(|context, outcomes| match outcomes.into_iter().next() {
            Some(CommandOutcome::Quorum(facts)) => answer(context, request, Some(&facts)),
            Some(CommandOutcome::Refused(refusal)) => refuse(context, refusal),
            _ => refuse(context, CommandError::new(ErrorCode::UnknownServerError, "")),
        }),
    )
}

fn refuse(context: &Context<'_>, refusal: CommandError) -> Plan {
    let (error_code, error_message) = (refusal.error.code(), Some(refusal.message.into()));
    context.respond(&DescribeQuorumResponse { error_code, error_message, ..Default::default() })
}

fn answer(context: &Context<'_>, request: DescribeQuorumRequest, facts: Option<&QuorumInfo>) -> Plan {
    // If the request repeats the metadata partition, describe it only once, to keep the response small.
    let mut is_described = false;
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut partition = |index: i32| match facts.filter(|_| is_metadata(&topic.topic_name, index)) {
            Some(facts) => (!std::mem::replace(&mut is_described, true)).then(|| metadata(context, facts)),
            None => Some(unknown(index)),
        };
        let partitions =
            topic.partitions.iter().filter_map(|asked| partition(asked.partition_index)).collect();
        topics.push(TopicData { topic_name: topic.topic_name, partitions });
    }
    let voters = facts.filter(|_| context.header.version >= 2).map_or(&[][..], |facts| &facts.voters);
    let nodes = voters.iter().map(node).collect();
    context.respond(&DescribeQuorumResponse { topics, nodes, ..Default::default() })
}

fn metadata(context: &Context<'_>, facts: &QuorumInfo) -> PartitionData {
    let offset = |entries: u64| i64::try_from(entries).unwrap_or(i64::MAX);
    let state = |voter: &QuorumReplicaInfo| ReplicaState {
        replica_id: voter.id.0,
        replica_directory_id: TopicId(if context.header.version >= 2 { voter.directory } else { [0; 16] }),
        log_end_offset: offset(voter.end),
        last_fetch_timestamp: voter.heard_ms,
        last_caught_up_timestamp: voter.caught_up_ms,
    };
    PartitionData {
        leader_id: facts.leader.0,
        leader_epoch: facts.term,
        high_watermark: offset(facts.committed),
        current_voters: facts.voters.iter().map(state).collect(),
        observers: facts.observers.iter().map(state).collect(),
        ..Default::default()
    }
}

fn unknown(partition_index: i32) -> PartitionData {
    let why = "This server does not host this topic-partition.";
    PartitionData {
        partition_index,
        error_code: ErrorCode::UnknownTopicOrPartition.code(),
        error_message: Some(Str::from_static(why)),
        ..Default::default()
    }
}

/// Describes a voter with its address for other nodes, which AddRaftVoter takes too.
fn node(voter: &QuorumReplicaInfo) -> Node {
    let listener = Listener { name: Str::from_static(LISTENER), host: voter.host.clone(), port: voter.port };
    // The only node of a cluster may have no peer port.
    let listeners = if voter.host.is_empty() { Vec::new() } else { vec![listener] };
    Node { node_id: voter.id.0, listeners }
}
