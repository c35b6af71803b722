//! Describes the metadata quorum (KIP-595), and changes its voters (KIP-853).

use super::{Operation, Recipient, api};
use ringlog_base::TopicId;
use ringlog_wire::Str;
use ringlog_wire::generated::describe_quorum_request::{PartitionData, TopicData};
use ringlog_wire::generated::describe_quorum_response::Node;
pub use ringlog_wire::generated::describe_quorum_response::PartitionData as Quorum;
use ringlog_wire::generated::{
    AddRaftVoterRequest, AddRaftVoterResponse, DescribeQuorumRequest, DescribeQuorumResponse,
    RemoveRaftVoterRequest, RemoveRaftVoterResponse,
};

/// The state of the quorum, and the addresses of its voters.
pub fn describe() -> Operation<(Quorum, Vec<Node>)> {
    const SUBJECT: &str = "the metadata quorum";
    let partitions = vec![PartitionData { partition_index: 0 }];
    let request = DescribeQuorumRequest {
        topics: vec![TopicData { topic_name: "__cluster_metadata".into(), partitions }],
    };
    Operation::new(
        api::DESCRIBE_QUORUM,
        Recipient::Controller,
        request,
        |it: DescribeQuorumResponse, reply| {
            let partitions: Vec<Quorum> = it.topics.into_iter().flat_map(|topic| topic.partitions).collect();
            let code =
                partitions.first().filter(|_| it.error_code == 0).map_or(it.error_code, |it| it.error_code);
            reply.check(SUBJECT, code, it.error_message.as_ref())?;
            Ok((reply.only(SUBJECT, partitions)?, it.nodes))
        },
    )
}

pub fn add_voter(request: AddRaftVoterRequest) -> Operation<()> {
    let subject = format!("node {}", request.voter_id);
    Operation::new(
        api::ADD_RAFT_VOTER,
        Recipient::Controller,
        request,
        move |it: AddRaftVoterResponse, reply| {
            reply.check(&subject, it.error_code, it.error_message.as_ref())
        },
    )
}

pub fn remove_voter(cluster_id: Option<Str>, voter_id: i32, voter_directory_id: TopicId) -> Operation<()> {
    let (api, request) =
        (api::REMOVE_RAFT_VOTER, RemoveRaftVoterRequest { cluster_id, voter_id, voter_directory_id });
    Operation::new(api, Recipient::Controller, request, move |it: RemoveRaftVoterResponse, reply| {
        reply.check(&format!("voter {voter_id}"), it.error_code, it.error_message.as_ref())
    })
}
