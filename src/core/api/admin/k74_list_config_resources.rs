//! ListConfigResources (key 74), versions 0 and 1: lists the resources that have settings (KIP-1142).
//!
//! Version 0 lists only client metrics resources, which Ringlog doesn't have. An empty list of resource types selects
//! all types. There are no deviations from Apache Kafka.

use super::config_resource::{BROKER, CLIENT_METRICS, GROUP, LOGGER, TOPIC};
use super::{Api, Context, Plan};
use crate::steps;
use ringlog_base::{ErrorCode, SortedSet};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::list_config_resources_response::ConfigResource;
use ringlog_wire::generated::{ListConfigResourcesRequest, ListConfigResourcesResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Str};

pub(crate) const API: Api = Api { key: 74, name: "ListConfigResources", min: 0, served_min: 0, max: 1, plan };

const ALL: [i8; 5] = [TOPIC, BROKER, LOGGER, CLIENT_METRICS, GROUP];

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let version = context.header.version;
    let request = ListConfigResourcesRequest::decode(body, version)?;
    if let Err(error) = context.authorize_cluster(AclOperation::DescribeConfigs) {
        return Ok(refuse(context, error));
    }
    let asked: SortedSet<i8> = match &request.resource_types[..] {
        _ if version == 0 => SortedSet::from([CLIENT_METRICS]),
        [] => SortedSet::from(ALL),
        types => types.iter().copied().collect(),
    };
    if asked.iter().any(|kind| !ALL.contains(kind)) {
        return Ok(refuse(context, ErrorCode::UnsupportedVersion));
    }
    let take = move |context: &Context<'_>| {
        let named = |kind: i8| {
            let names = names(context, kind).into_iter();
            names.map(move |resource_name| ConfigResource { resource_name, resource_type: kind })
        };
        asked.into_iter().flat_map(named).collect()
    };
    Ok(steps::list_metadata(
        context,
        context.cluster.topics().count() + context.cluster.group_configs().len(),
        take,
        |_, resource: &ConfigResource, entries| entries.push(resource),
        |_, _| ListConfigResourcesResponse::default(),
    ))
}

fn refuse(context: &Context<'_>, error: ErrorCode) -> Plan {
    context.respond(&ListConfigResourcesResponse { error_code: error.code(), ..Default::default() })
}

fn names(context: &Context<'_>, kind: i8) -> Vec<Str> {
    let cluster = context.cluster;
    match kind {
        TOPIC => cluster.topics().map(|topic| topic.name.clone()).collect(),
        BROKER | LOGGER => cluster.brokers().map(|(id, _)| id.0.to_string().into()).collect(),
        GROUP => cluster.group_configs().keys().cloned().collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fixture;

    #[test]
    fn every_resource_with_settings_is_listed() {
        let mut fixture = Fixture::new();
        fixture.topic("t");
        let mut ask = |version, resource_types: Vec<i8>| -> (i16, Vec<(i8, String)>) {
            let request = ListConfigResourcesRequest { resource_types };
            let response: ListConfigResourcesResponse = fixture.ask(74, version, &request).message();
            let named = response
                .config_resources
                .iter()
                .map(|one| (one.resource_type, one.resource_name.to_string()));
            (response.error_code, named.collect())
        };
        assert_eq!(ask(0, vec![]), (0, vec![]));
        assert_eq!(ask(1, vec![TOPIC]), (0, vec![(TOPIC, "t".to_owned())]));
        assert_eq!(ask(1, vec![]).1.len(), 3, "the topic, the broker and its loggers");
        assert_eq!(ask(1, vec![99]).0, ErrorCode::UnsupportedVersion.code());
    }
}
