//! AddRaftVoter (key 80), versions 0 and 1: makes a node that follows the metadata a voter of the quorum (KIP-853).
//!
//! The active controller answers, whichever broker gets the request. With `ack_when_committed` it answers when the node
//! has caught up and is a voter.
//!
//! Deviations from Apache Kafka:
//! - The first endpoint is used as the node's `peer.advertised`, whatever its listener's name.
//! - The directory ID is only stored. DescribeQuorum returns it, and RemoveRaftVoter compares it.
//! - The node has 10 seconds to catch up with the metadata log, whatever the request's timeout.

use super::{Api, Context, Plan, authorize_cluster, command_result};
use ringlog_base::{ErrorCode, NodeId};
use ringlog_cluster::{Command, CommandError};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::add_raft_voter_request::Listener;
use ringlog_wire::generated::{AddRaftVoterRequest, AddRaftVoterResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};

pub(crate) const API: Api = Api { key: 80, name: "AddRaftVoter", min: 0, served_min: 0, max: 1, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = AddRaftVoterRequest::decode(body, context.header.version)?;
    Ok(match command(context, &request) {
        Err(refusal) => respond(context, refusal.error, Some(refusal.message.into())),
        Ok(command) => Plan::Cluster(
            vec![command],
            Box::new(|context, outcomes| {
                let (error, why) = command_result(outcomes);
                respond(context, error, why)
            }),
        ),
    })
}

fn command(context: &Context<'_>, request: &AddRaftVoterRequest) -> Result<Command, CommandError> {
    authorize_cluster(context, AclOperation::Alter)?;
    check_cluster(context, request.cluster_id.as_deref())?;
    let address = request.listeners.first().and_then(address);
    let (Some(peer), true) = (address, request.voter_id >= 0) else {
        let why = "Add voter request needs an id that isn't negative and an endpoint with a host and a port.";
        return Err(CommandError::new(ErrorCode::InvalidRequest, why));
    };
    Ok(Command::AddVoter {
        id: NodeId(request.voter_id),
        peer,
        directory: request.voter_directory_id.0,
        waits: request.ack_when_committed,
    })
}

/// HOST:PORT of a listener, with brackets around an IPv6 address.
fn address(listener: &Listener) -> Option<Str> {
    let Listener { host, port, .. } = listener;
    let whole = !host.is_empty() && *port > 0;
    let bare = host.contains(':') && !host.starts_with('[');
    whole.then(|| if bare { format!("[{host}]:{port}") } else { format!("{}:{port}", host.as_str()) }.into())
}

/// Rejects a request whose cluster ID isn't this cluster's.
pub(super) fn check_cluster(context: &Context<'_>, meant: Option<&str>) -> Result<(), CommandError> {
    let ours = context.cluster.cluster_id();
    match meant.filter(|meant| *meant != ours) {
        Some(meant) => {
            let why = format!("The request's cluster id {meant} isn't that of this cluster.");
            Err(CommandError::new(ErrorCode::InconsistentClusterId, why))
        }
        None => Ok(()),
    }
}

fn respond(context: &Context<'_>, error: ErrorCode, error_message: Option<Str>) -> Plan {
    let error_code = error.code();
    context.respond(&AddRaftVoterResponse { error_code, error_message, ..Default::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fixture;
    use ringlog_base::TopicId;

    fn request(voter_id: i32, host: &str, port: u16) -> AddRaftVoterRequest {
        AddRaftVoterRequest {
            cluster_id: None,
            timeout_ms: 1000,
            voter_id,
            voter_directory_id: TopicId([4; 16]),
            listeners: vec![Listener { name: "CONTROLLER".into(), host: host.into(), port }],
            ack_when_committed: true,
        }
    }

    #[test]
    fn an_observer_becomes_a_voter_once() {
        let mut fixture = Fixture::cluster(3);
        for (version, id) in [(0, 3), (1, 4)] {
            let response: AddRaftVoterResponse =
                fixture.ask(80, version, &request(id, "host", 9193)).message();
            assert_eq!((response.error_code, response.error_message), (0, None));
        }
        let response: AddRaftVoterResponse = fixture.ask(80, 1, &request(2, "host", 9193)).message();
        assert_eq!(response.error_code, ErrorCode::DuplicateVoter.code());
    }

    #[test]
    fn incomplete_requests_and_other_clusters_are_rejected() {
        let mut fixture = Fixture::cluster(3);
        let elsewhere = AddRaftVoterRequest { cluster_id: Some("other".into()), ..request(3, "host", 1) };
        let nowhere = AddRaftVoterRequest { listeners: vec![], ..request(3, "host", 1) };
        for (request, error) in [
            (elsewhere, ErrorCode::InconsistentClusterId),
            (nowhere, ErrorCode::InvalidRequest),
            (request(3, "", 1), ErrorCode::InvalidRequest),
            (request(3, "host", 0), ErrorCode::InvalidRequest),
            (request(-1, "host", 1), ErrorCode::InvalidRequest),
        ] {
            let response: AddRaftVoterResponse = fixture.ask(80, 1, &request).message();
            assert_eq!(response.error_code, error.code(), "{request:?}");
        }
    }

    #[test]
    fn ipv6_hosts_get_brackets() {
        let listener = |host: &str| Listener { name: Str::EMPTY, host: host.into(), port: 7 };
        for (host, written) in [("h", "h:7"), ("::1", "[::1]:7"), ("[::1]", "[::1]:7")] {
            assert_eq!(address(&listener(host)).as_deref(), Some(written));
        }
    }
}
