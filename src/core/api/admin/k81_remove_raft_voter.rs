//! RemoveRaftVoter (key 81), version 0: removes a voter from the metadata quorum (KIP-853).
//!
//! The active controller answers, whichever broker gets the request, when the removal is committed. If it removes
//! itself, it steps down afterwards. Deviation from Apache Kafka: a directory ID of zeros matches any voter.

use super::k80_add_raft_voter::check_cluster;
use super::{Api, Context, Plan, authorize_cluster, command_result};
use ringlog_base::{ErrorCode, NodeId};
use ringlog_cluster::Command;
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::{RemoveRaftVoterRequest, RemoveRaftVoterResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};

pub(crate) const API: Api = Api { key: 81, name: "RemoveRaftVoter", min: 0, served_min: 0, max: 0, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = RemoveRaftVoterRequest::decode(body, context.header.version)?;
    let checked = authorize_cluster(context, AclOperation::Alter)
        .and_then(|()| check_cluster(context, request.cluster_id.as_deref()));
    if let Err(refusal) = checked {
        return Ok(respond(context, refusal.error, Some(refusal.message.into())));
    }
    let (id, directory) = (NodeId(request.voter_id), request.voter_directory_id.0);
    Ok(Plan::Cluster(
        vec![Command::RemoveVoter { id, directory }],
        Box::new(|context, outcomes| {
            let (error, why) = command_result(outcomes);
            respond(context, error, why)
        }),
    ))
}

fn respond(context: &Context<'_>, error: ErrorCode, error_message: Option<Str>) -> Plan {
    let error_code = error.code();
    context.respond(&RemoveRaftVoterResponse { error_code, error_message, ..Default::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fixture;
    use ringlog_base::TopicId;

    #[test]
    fn only_voters_can_be_removed() {
        let mut fixture = Fixture::cluster(3);
        let mut remove = |cluster_id: Option<&str>, voter_id| {
            let cluster_id = cluster_id.map(Str::from);
            let voter_directory_id = TopicId([6; 16]);
            let request = RemoveRaftVoterRequest { cluster_id, voter_id, voter_directory_id };
            let response: RemoveRaftVoterResponse = fixture.ask(81, 0, &request).message();
            response.error_code
        };
        assert_eq!(remove(Some("other"), 2), ErrorCode::InconsistentClusterId.code());
        assert_eq!(remove(None, 3), ErrorCode::VoterNotFound.code());
        assert_eq!(remove(None, 2), 0);
    }
}
