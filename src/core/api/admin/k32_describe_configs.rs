//! DescribeConfigs (key 32), versions 1 to 4: returns the settings of topics, groups and this broker, and their
//! sources.
//!
//! Kafka's behaviour is described in `docs/internals/kafka-behaviour.md`, rows 25 and 26. Resource types are 2 topic, 4
//! broker, 8 broker loggers and 32 consumer group. Others are error 42.
//!
//! Deviations from Apache Kafka: for a broker or a group, only Ringlog's own keys and those of Kafka's that have an
//! effect here are returned. Client metrics aren't supported yet.
//! Resources that don't fit into the response are error 7, except for topics without documentation.

use super::config_resource::{BROKER, GROUP, LOGGER, TOPIC, authorize, invalid};
use super::many_settings::{self, Named};
use super::{Api, Context, Plan};
use crate::steps::{self, Entries, RESPONSE_FULL};
use ringlog_base::{ErrorCode, Seen, SortedSet};
use ringlog_cluster::{CommandError, ConfigTarget, check_topic_name};
use ringlog_conf::ConfigSynonym;
use ringlog_conf::loggers::LogLevel;
use ringlog_conf::topic::{ConfigEntry, describe, describe_broker, describe_dynamic_defaults};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::describe_configs_request::DescribeConfigsResource;
use ringlog_wire::generated::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use ringlog_wire::generated::{DescribeConfigsRequest, DescribeConfigsResponse};
use ringlog_wire::{DecodeError, Reader, Str};

/// Kafka's code for the config source of log levels (`DescribeConfigsResponse.ConfigSource`).
const DYNAMIC_BROKER_LOGGER_CONFIG: i8 = 6;

pub(crate) const API: Api = Api { key: 32, name: "DescribeConfigs", min: 1, served_min: 1, max: 4, plan };

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    body.count_elements_as(steps::CHEAP_VALUES);
    many_settings::decode(context, body, plan_decoded)
}

fn plan_decoded(
    context: &Context<'_>,
    request: DescribeConfigsRequest,
    mut resources: Vec<Named<DescribeConfigsResource>>,
) -> Plan {
    // Duplicate resources are answered only once. A response entry is about a hundred times the size of a request
    // entry, so duplicates could make the response huge.
    let mut seen = Seen::with_capacity(resources.len());
    resources.retain(|it| seen.is_first((it.head.resource_type, it.head.resource_name.clone())));
    let add = move |context: &Context<'_>, named: &Named<DescribeConfigsResource>, entries: &mut Entries| {
        let resource = &named.head;
        // Topics stay in a full response, because tools ask for all topics in one request and don't retry. Without
        // documentation, the number of topics bounds the size of these entries.
        let may_be_left_out = resource.resource_type != TOPIC || request.include_documentation;
        let settings = match entries.is_full() && may_be_left_out {
            true => Err(CommandError::new(ErrorCode::RequestTimedOut, RESPONSE_FULL)),
            false => settings(context, resource),
        };
        entries.push(&match settings {
            Ok(all) => described(&named.whole(context), all, &request),
            Err(CommandError { error, message }) => DescribeConfigsResult {
                error_code: error.code(),
                error_message: Some(message.into()),
                resource_type: resource.resource_type,
                resource_name: resource.resource_name.clone(),
                configs: Vec::new(),
            },
        });
    };
    steps::list(context, resources, add, |_, _| DescribeConfigsResponse::default())
}

fn settings(
    context: &Context<'_>,
    resource: &DescribeConfigsResource,
) -> Result<Vec<ConfigEntry>, CommandError> {
    let name = &resource.resource_name;
    authorize(context, AclOperation::DescribeConfigs, resource.resource_type, name)?;
    let this = context.node.id;
    let id = || {
        name.parse::<i32>().map_err(|_| invalid(format!("Broker id must be an integer, but it is: {name}")))
    };
    match resource.resource_type {
        TOPIC => match context.cluster.topic(name) {
            Some(topic) => Ok(describe(&topic.configs, &context.effective_conf())),
            None => match check_topic_name(name) {
                Ok(()) => Err(CommandError::new(ErrorCode::UnknownTopicOrPartition, "")),
                Err(why) => Err(CommandError::new(ErrorCode::InvalidTopicException, why)),
            },
        },
        // An empty name asks for the dynamic settings that apply to all brokers.
        BROKER if name.is_empty() => Ok(describe_dynamic_defaults(&context.effective_conf())),
        BROKER => match id()? {
            id if id == this => Ok(describe_broker(&context.effective_conf())),
            id => {
                let why = format!("Unexpected broker id, expected {this} or empty string, but received {id}");
                Err(invalid(why))
            }
        },
        GROUP if name.is_empty() => Err(invalid("Group name must not be empty")),
        GROUP => {
            let own =
                context.cluster.configs_of(&ConfigTarget::Group(name.clone())).cloned().unwrap_or_default();
            Ok(ringlog_conf::group::describe(&own, &context.effective_conf()))
        }
        LOGGER if name.is_empty() => Err(invalid("Broker id must not be empty")),
        LOGGER => match id()? {
            id if id == this => Ok(context.node.log.levels().all().map(logger_entry).collect()),
            id => Err(invalid(format!("Unexpected broker id, expected {this} but received {id}"))),
        },
        _ => Err(invalid(
            "This most likely occurs because of a request being malformed by the client library or the message was \
             sent to an incompatible broker. See the broker logs for more details.",
        )),
    }
}

/// Builds the response entry for a logger and its level (Kafka: `ConfigHelper.describeConfigs`).
fn logger_entry((name, level): (&'static str, LogLevel)) -> ConfigEntry {
    ConfigEntry {
        name,
        value: Some(level.to_string()),
        source: DYNAMIC_BROKER_LOGGER_CONFIG,
        read_only: false,
        kind: 0,
        doc: "",
        synonyms: Vec::new(),
    }
}

fn described(
    resource: &DescribeConfigsResource,
    all: Vec<ConfigEntry>,
    request: &DescribeConfigsRequest,
) -> DescribeConfigsResult {
    // Like null, an empty list asks for every key, as in Kafka.
    let keys = resource.configuration_keys.as_deref().unwrap_or_default();
    // The list may be very long, so it isn't sorted.
    let mut unwanted: SortedSet<&str> = all.iter().filter(|_| !keys.is_empty()).map(|one| one.name).collect();
    keys.iter().for_each(|key| _ = unwanted.remove(key.as_str()));
    let wanted = |one: &ConfigEntry| !unwanted.contains(one.name);
    let config = |one: ConfigEntry| {
        let is_sensitive = one.is_secret();
        let synonym = |s: ConfigSynonym| DescribeConfigsSynonym {
            name: Str::from_static(s.name),
            value: (!is_sensitive).then(|| s.value.into()),
            source: s.source,
        };
        DescribeConfigsResourceResult {
            name: Str::from_static(one.name),
            value: one.value.map(Str::from),
            read_only: one.read_only,
            config_source: one.source,
            is_sensitive,
            synonyms: if request.include_synonyms {
                one.synonyms.into_iter().map(synonym).collect()
            } else {
                Vec::new()
            },
            config_type: one.kind,
            documentation: request.include_documentation.then(|| Str::from_static(one.doc)),
        }
    };
    DescribeConfigsResult {
        error_code: 0,
        error_message: Some(Str::EMPTY),
        resource_type: resource.resource_type,
        resource_name: resource.resource_name.clone(),
        configs: all.into_iter().filter(wanted).map(config).collect(),
    }
}
