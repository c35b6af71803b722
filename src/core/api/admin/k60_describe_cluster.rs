//! DescribeCluster (key 60), versions 0 to 2: returns the cluster ID, the controller and the brokers
//! (`docs/internals/kafka-behaviour.md`, row 31).
//!
//! If the client asks for controllers (endpoint type 2), a broker's listener returns error 114, as in Kafka.

use super::{Api, Context, OPERATIONS_UNASKED, Plan};
use ringlog_base::ErrorCode;
use ringlog_wire::generated::describe_cluster_response::DescribeClusterBroker;
use ringlog_wire::generated::{DescribeClusterRequest, DescribeClusterResponse};
use ringlog_wire::{Decode, DecodeError, Reader};

pub(crate) const API: Api = Api { key: 60, name: "DescribeCluster", min: 0, served_min: 0, max: 2, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = DescribeClusterRequest::decode(body, context.header.version)?;
    if request.endpoint_type != 1 {
        let (error, why) = if request.endpoint_type == 2 {
            let why = "The request was sent to an endpoint of type BROKER, but we wanted an endpoint of type \
                       CONTROLLER";
            (ErrorCode::MismatchedEndpointType, why.to_owned())
        } else {
            let why = format!("Unsupported endpoint type {}", request.endpoint_type);
            (ErrorCode::UnsupportedEndpointType, why)
        };
        let (error_code, error_message) = (error.code(), Some(why.into()));
        return Ok(context.respond(&DescribeClusterResponse {
            error_code,
            error_message,
            ..Default::default()
        }));
    }
    // From version 2 on a client may also ask for fenced brokers.
    let shown =
        context.reachable_brokers().filter(|(_, broker, _)| !broker.fenced || request.include_fenced_brokers);
    let brokers = shown.map(|(id, broker, endpoint)| DescribeClusterBroker {
        broker_id: id.0,
        host: endpoint.host.clone(),
        port: i32::from(endpoint.port),
        rack: broker.rack.clone(),
        is_fenced: broker.fenced,
    });
    let asked = request.include_cluster_authorized_operations;
    let response = DescribeClusterResponse {
        cluster_id: context.cluster.cluster_id().into(),
        controller_id: context.advertised_controller_id(),
        brokers: brokers.collect(),
        cluster_authorized_operations: if asked { context.cluster_operations() } else { OPERATIONS_UNASKED },
        ..Default::default()
    };
    Ok(context.respond(&response))
}
