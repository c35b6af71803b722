//! UnregisterBroker (key 64), version 0: removes a broker that is gone for good from the metadata (KIP-631). There are
//! no deviations from Apache Kafka.

use super::{Api, Context, Plan, authorize_cluster, command_result, error_and_message};
use ringlog_base::{ErrorCode, NodeId};
use ringlog_cluster::Command;
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::{UnregisterBrokerRequest, UnregisterBrokerResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};

pub(crate) const API: Api = Api { key: 64, name: "UnregisterBroker", min: 0, served_min: 0, max: 0, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = UnregisterBrokerRequest::decode(body, context.header.version)?;
    if let Err(refusal) = authorize_cluster(context, AclOperation::Alter) {
        return Ok(respond(context, error_and_message(Some(refusal))));
    }
    let command = Command::UnregisterBroker { id: NodeId(request.broker_id) };
    Ok(Plan::Cluster(vec![command], Box::new(|context, outcomes| respond(context, command_result(outcomes)))))
}

fn respond(context: &Context<'_>, (error, error_message): (ErrorCode, Option<Str>)) -> Plan {
    let error_code = error.code();
    context.respond(&UnregisterBrokerResponse { error_code, error_message, ..Default::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fixture;

    #[test]
    fn a_broker_is_unregistered_once() {
        let mut fixture = Fixture::cluster(3);
        let mut unregister = |broker_id| {
            let response: UnregisterBrokerResponse =
                fixture.ask(64, 0, &UnregisterBrokerRequest { broker_id }).message();
            (response.error_code, response.error_message.map(|why| why.to_string()))
        };
        assert_eq!(unregister(3), (0, None));
        let unknown = ErrorCode::BrokerIdNotRegistered.code();
        assert_eq!(unregister(3), (unknown, Some("Broker ID 3 is not currently registered".to_owned())));
    }
}
