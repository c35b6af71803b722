//! IncrementalAlterConfigs (key 44), versions 0 and 1: changes single settings of topics, groups and brokers (KIP-339).
//!
//! The operations are set, delete, append and subtract. A resource's settings are all checked before any is changed
//! (`docs/internals/kafka-behaviour.md`, row 27). If several clients change the same resource, all their changes are
//! kept.
//!
//! Deviations from Apache Kafka:
//! - A broker setting that Ringlog doesn't know is rejected. Kafka keeps it for plugins.
//! - Loggers have Ringlog's names, and FATAL is the same level as ERROR.
//! - Client metrics aren't supported yet.
//! - An unknown operation is error 42 instead of -1.
//! - Without permission, an invalid change to a broker is error 31 instead of 42.

use super::config_resource::{
    Alteration, ConfigResult, LOGGER, alter, authorize, check, check_names, invalid, normalize,
    resolve_target,
};
use super::many_settings::{self, Named};
use super::{Api, Context, Plan};
use ringlog_audit::{Entry, json};
use ringlog_base::shared_names::CORDON_KEY;
use ringlog_base::{ErrorCode, SortedSet};
use ringlog_cluster::{
    Command, CommandError, ConfigEdit, ConfigTarget, INTERNAL_KEYS, StorageRequests, apply_edit,
};
use ringlog_conf::loggers::{LogLevel, ROOT_LOGGER, is_logger};
use ringlog_conf::topic::list_default;
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use ringlog_wire::generated::incremental_alter_configs_response::AlterConfigsResourceResponse;
use ringlog_wire::generated::{IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse};
use ringlog_wire::{DecodeError, Reader, Str};

pub(crate) const API: Api =
    Api { key: 44, name: "IncrementalAlterConfigs", min: 0, served_min: 0, max: 1, plan };

const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    many_settings::decode(context, body, plan_decoded)
}

fn plan_decoded(
    context: &Context<'_>,
    request: IncrementalAlterConfigsRequest,
    resources: Vec<Named<AlterConfigsResource>>,
) -> Plan {
    let loggers = resources.iter().map(|it| &it.head).filter(|resource| resource.resource_type == LOGGER);
    let loggers: Vec<_> = loggers.filter(|_| !request.validate_only).cloned().collect();
    let alteration = Alteration::<AlterConfigsResource> {
        key: |it| (it.resource_type, it.resource_name.clone()),
        text_bytes: |it| {
            it.head.configs.iter().filter_map(|config| config.value.as_deref()).map(str::len).sum()
        },
        check: changed,
    };
    alter(context, resources, request.validate_only, alteration, move |context, answers| {
        answer(context, &loggers, answers)
    })
}

/// Sets the log levels that were accepted, and responds.
fn answer(context: &Context<'_>, loggers: &[AlterConfigsResource], answers: Vec<ConfigResult>) -> Plan {
    let accepted = answers.iter().filter(|answer| answer.kind == LOGGER && answer.error.is_ok());
    let accepted: SortedSet<&Str> = accepted.map(|answer| &answer.name).collect();
    let loggers = loggers.iter().filter(|resource| accepted.contains(&resource.resource_name));
    let entries = Vec::from_iter(loggers.flat_map(|resource| set_levels(context, &resource.configs)));
    let response = |ConfigResult { kind, name, error, message }| AlterConfigsResourceResponse {
        error_code: error.code(),
        error_message: message,
        resource_type: kind,
        resource_name: name,
    };
    let responses = answers.into_iter().map(response).collect();
    let response = IncrementalAlterConfigsResponse { throttle_time_ms: 0, responses };
    if entries.is_empty() {
        return context.respond(&response);
    }
    Plan::Audit(entries, Box::new(move |context, ()| context.respond(&response)))
}

fn changed(
    context: &Context<'_>,
    resource: &AlterConfigsResource,
    validate_only: bool,
) -> Result<Option<Command>, CommandError> {
    let missing = |config: &AlterableConfig| config.config_operation != DELETE && config.value.is_none();
    check_names(resource.configs.iter().map(|config| (&config.name, missing(config))))?;
    authorize(context, AclOperation::AlterConfigs, resource.resource_type, &resource.resource_name)?;
    if resource.resource_type == LOGGER {
        check_node(context, &resource.resource_name)?;
        resource.configs.iter().try_for_each(check_level)?;
        return Ok(None);
    }
    let target = resolve_target(context, resource.resource_type, &resource.resource_name)?;
    let mut after = context.cluster.configs_of(&target).cloned().unwrap_or_default();
    after.retain(|name, _| !INTERNAL_KEYS.iter().chain(&StorageRequests::KEYS).any(|key| key == name));
    let mut edits = Vec::with_capacity(resource.configs.len());
    for config in &resource.configs {
        let change = change(context, &target, config)?;
        apply_edit(&mut after, &config.name, &change);
        edits.push((config.name.to_string(), change));
    }
    check(context, &target, &after, validate_only)?;
    Ok(Some(Command::EditConfigs { target, edits }))
}

/// Checks that a change of log levels is for this node (`RuntimeLoggerManager`).
fn check_node(context: &Context<'_>, id: &str) -> Result<(), CommandError> {
    let this = context.node.id;
    match id.parse::<i32>() {
        Ok(id) if id == this => Ok(()),
        Ok(id) => Err(invalid(format!("Unexpected node id. Expected {this}, but received {id}"))),
        Err(_) => Err(invalid(format!("Node id must be an integer, but it is: {id}"))),
    }
}

/// Checks the change of one logger's level (`RuntimeLoggerManager`).
fn check_level(config: &AlterableConfig) -> Result<(), CommandError> {
    let refuse = |why: String| Err(CommandError::new(ErrorCode::InvalidConfig, why));
    let (name, level) = (&config.name, config.value.as_deref().unwrap_or_default());
    match config.config_operation {
        SET | DELETE if !is_logger(name) => refuse(format!("Logger {name} does not exist!")),
        SET if LogLevel::parse(level).is_none() => refuse(format!(
            "Cannot set the log level of {name} to {level} as it is not a supported log level. Valid log levels are {}",
            LogLevel::NAMES.join(", ")
        )),
        DELETE if **name == *ROOT_LOGGER => {
            Err(invalid("Removing the log level of the root logger is not allowed"))
        }
        SET | DELETE => Ok(()),
        APPEND => Err(invalid("APPEND operation is not allowed for the BROKER_LOGGER resource")),
        SUBTRACT => Err(invalid("SUBTRACT operation is not allowed for the BROKER_LOGGER resource")),
        other => Err(invalid(format!(
            "Unknown operation type {other} is not allowed for the BROKER_LOGGER resource"
        ))),
    }
}

/// Returns a logger's name and new level. The level is `None` if the logger reverts to the root logger's level.
fn new_level(config: &AlterableConfig) -> (Str, Option<LogLevel>) {
    let level = config.value.as_deref().filter(|_| config.config_operation == SET);
    (config.name.clone(), level.and_then(LogLevel::parse))
}

fn set_levels(context: &Context<'_>, configs: &[AlterableConfig]) -> Vec<Entry> {
    let levels: Vec<_> = configs.iter().map(new_level).collect();
    context.node.log.change(&|all| levels.iter().for_each(|(name, level)| all.set(name, *level)));
    let entries = levels.into_iter().map(|(logger, level)| {
        let level = level.map_or_else(|| "that of root".to_owned(), |level| level.to_string());
        tracing::info!(changed = %logger, to = %level, "a client has changed a log level");
        Entry::change("set-log-level", &logger, json!({ "level": level }))
    });
    entries.collect()
}

fn change(
    context: &Context<'_>,
    target: &ConfigTarget,
    config: &AlterableConfig,
) -> Result<ConfigEdit, CommandError> {
    let (name, operation) = (&config.name, config.config_operation);
    let value = config.value.as_deref().unwrap_or_default();
    let list = |verb: &str| {
        let otherwise = match target {
            ConfigTarget::Topic(_) => list_default(name, &context.effective_conf()),
            _ if **name == *CORDON_KEY => Some(String::new()),
            // The only other broker setting that is a list.
            _ if **name == *"log.cleanup.policy" => Some(context.effective_conf().value(name).to_owned()),
            _ => None,
        };
        let why = format!("Can't {verb} to key {name} because its type is not LIST.");
        otherwise.ok_or(CommandError::new(ErrorCode::InvalidConfig, why))
    };
    let words = || value.to_owned();
    match operation {
        SET => Ok(ConfigEdit::Set(normalize(target, name, value))),
        DELETE => Ok(ConfigEdit::Remove),
        APPEND => Ok(ConfigEdit::Append { words: words(), otherwise: list("APPEND")? }),
        SUBTRACT => Ok(ConfigEdit::Subtract { words: words(), otherwise: list("SUBTRACT")? }),
        _ => Err(invalid(format!("Unknown operation {operation} for {name}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::config_resource::{BROKER, GROUP, LOGGER, TOPIC};
    use crate::testing::Fixture;
    use ringlog_base::{NodeId, SortedMap};

    type Change = (&'static str, i8, Option<&'static str>);

    fn resource(kind: i8, name: &str, changes: &[Change]) -> AlterConfigsResource {
        let config = |(name, operation, value): &Change| AlterableConfig {
            name: (*name).into(),
            config_operation: *operation,
            value: value.map(Into::into),
        };
        AlterConfigsResource {
            resource_type: kind,
            resource_name: name.into(),
            configs: changes.iter().map(config).collect(),
        }
    }

    fn alter(fixture: &mut Fixture, kind: i8, name: &str, changes: &[Change]) -> i16 {
        let resources = vec![resource(kind, name, changes)];
        let request = IncrementalAlterConfigsRequest { resources, validate_only: false };
        let response: IncrementalAlterConfigsResponse = fixture.ask(44, 1, &request).message();
        response.responses[0].error_code
    }

    fn set(pairs: &[(&str, &str)]) -> SortedMap<String, String> {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn a_topics_settings_change_one_by_one() {
        let mut fixture = Fixture::new();
        let target = ConfigTarget::Topic(fixture.topic("t"));
        assert_eq!(alter(&mut fixture, TOPIC, "t", &[("retention.ms", SET, Some(" 5 "))]), 0);
        assert_eq!(alter(&mut fixture, TOPIC, "t", &[("cleanup.policy", APPEND, Some("compact"))]), 0);
        let both = set(&[("retention.ms", "5"), ("cleanup.policy", "delete,compact")]);
        assert_eq!(fixture.cluster.configs_of(&target), Some(&both));
        let (invalid, refused) = (ErrorCode::InvalidConfig.code(), ErrorCode::InvalidRequest.code());
        for (changes, error) in [
            (&[("retention.ms", SET, Some("soon"))][..], invalid),
            (&[("retention.ms", APPEND, Some("1"))], invalid),
            (&[("no.such", SET, Some("1"))], invalid),
            (&[("retention.bytes", SET, Some("1")), ("retention.ms", SET, Some("x"))], invalid),
            (&[("retention.ms", SET, None)], refused),
            (&[("retention.ms", SET, Some("1")), ("retention.ms", SET, Some("2"))], refused),
            (&[("retention.ms", 9, Some("1"))], refused),
        ] {
            assert_eq!(alter(&mut fixture, TOPIC, "t", changes), error, "{changes:?}");
        }
        assert_eq!(fixture.cluster.configs_of(&target), Some(&both), "failed requests change nothing");
        assert_eq!(
            alter(&mut fixture, TOPIC, "t", &[("cleanup.policy", SUBTRACT, Some("delete,compact"))]),
            0
        );
        assert_eq!(alter(&mut fixture, TOPIC, "t", &[("retention.ms", DELETE, None)]), 0);
        assert_eq!(fixture.cluster.configs_of(&target), Some(&set(&[("cleanup.policy", "")])));
    }

    #[test]
    fn brokers_settings_change_for_all_or_one() {
        let mut fixture = Fixture::new();
        assert_eq!(alter(&mut fixture, BROKER, "", &[("log.retention.ms", SET, Some("5"))]), 0);
        assert_eq!(alter(&mut fixture, BROKER, "1", &[("message.max.bytes", SET, Some("7"))]), 0);
        let of = |fixture: &Fixture, target: ConfigTarget| fixture.cluster.configs_of(&target).cloned();
        assert_eq!(of(&fixture, ConfigTarget::Brokers), Some(set(&[("log.retention.ms", "5")])));
        assert_eq!(of(&fixture, ConfigTarget::Broker(NodeId(1))), Some(set(&[("message.max.bytes", "7")])));
        let refused = ErrorCode::InvalidRequest.code();
        for (name, key, value) in [
            ("1", "node.id", "5"),
            ("1", "no.such", "5"),
            ("1", "message.max.bytes", "x"),
            ("7", "message.max.bytes", "5"),
            ("x", "message.max.bytes", "5"),
        ] {
            assert_eq!(
                alter(&mut fixture, BROKER, name, &[(key, SET, Some(value))]),
                refused,
                "{name} {key}"
            );
        }
        let rate = [("leader.replication.throttled.rate", SET, Some("1000"))];
        assert_eq!(alter(&mut fixture, BROKER, "1", &rate), 0, "reassignment tools set it");
    }

    #[test]
    fn the_settings_of_a_demoted_broker_change_but_no_client_demotes_it() {
        let (mut fixture, key) = (Fixture::new(), ringlog_cluster::DEMOTED_KEY);
        let configs = set(&[(key, "disk")]);
        fixture.cluster.apply(&ringlog_cluster::MetadataRecord::NodeConfigs { id: NodeId(1), configs });
        assert_eq!(alter(&mut fixture, BROKER, "1", &[("broker.maintenance", SET, Some("true"))]), 0);
        assert!(fixture.cluster.demotion(NodeId(1)).is_some());
        assert_eq!(alter(&mut fixture, BROKER, "1", &[(key, DELETE, None)]), 0);
        assert_ne!(alter(&mut fixture, BROKER, "1", &[(key, SET, Some("disk"))]), 0);
        assert_eq!(fixture.cluster.demotion(NodeId(1)), None);
    }

    #[test]
    fn log_levels_change_while_the_broker_runs() {
        let mut fixture = Fixture::new();
        let level = |fixture: &Fixture, name| {
            fixture.node.log.levels().all().find(|(known, _)| *known == name).unwrap().1
        };
        let changes = [("replication", SET, Some("DEBUG")), ("root", SET, Some("WARN"))];
        assert_eq!(alter(&mut fixture, LOGGER, "1", &changes), 0);
        assert_eq!(level(&fixture, "replication"), LogLevel::Debug);
        assert_eq!(alter(&mut fixture, LOGGER, "1", &[("replication", DELETE, None)]), 0);
        assert_eq!(level(&fixture, "replication"), LogLevel::Warn);
        let (invalid, refused) = (ErrorCode::InvalidConfig.code(), ErrorCode::InvalidRequest.code());
        for (node, change, error) in [
            ("1", ("kafka", SET, Some("DEBUG")), invalid),
            ("1", ("root", SET, Some("NOISY")), invalid),
            ("1", ("root", DELETE, None), refused),
            ("1", ("root", APPEND, Some("DEBUG")), refused),
            ("7", ("root", SET, Some("DEBUG")), refused),
        ] {
            assert_eq!(alter(&mut fixture, LOGGER, node, &[change]), error, "{change:?}");
        }
        assert_eq!(level(&fixture, "root"), LogLevel::Warn);
    }

    #[test]
    fn groups_have_settings_before_there_are_groups() {
        let mut fixture = Fixture::new();
        let session = "consumer.session.timeout.ms";
        assert_eq!(alter(&mut fixture, GROUP, "g", &[(session, SET, Some("50000"))]), 0);
        let target = ConfigTarget::Group("g".into());
        assert_eq!(fixture.cluster.configs_of(&target), Some(&set(&[(session, "50000")])));
        let invalid = ErrorCode::InvalidConfig.code();
        assert_eq!(alter(&mut fixture, GROUP, "g", &[(session, SET, Some("1"))]), invalid);
        assert_eq!(alter(&mut fixture, GROUP, "g", &[("foo", SET, Some("1"))]), invalid);
        assert_eq!(alter(&mut fixture, GROUP, "", &[(session, SET, Some("50000"))]), 42);
        assert_eq!(alter(&mut fixture, GROUP, "g", &[(session, DELETE, None)]), 0);
        assert!(fixture.cluster.group_configs().is_empty());
    }

    #[test]
    fn validation_refuses_what_the_controller_would_refuse() {
        for validate_only in [false, true] {
            let resources = vec![resource(BROKER, "1", &[("min.insync.replicas", SET, Some("2"))])];
            let request = IncrementalAlterConfigsRequest { resources, validate_only };
            let response: IncrementalAlterConfigsResponse = Fixture::new().ask(44, 1, &request).message();
            assert_eq!(response.responses[0].error_code, ErrorCode::InvalidConfig.code());
        }
    }

    #[test]
    fn a_resource_named_twice_changes_nothing() {
        let mut fixture = Fixture::new();
        let target = ConfigTarget::Topic(fixture.topic("t"));
        let once = |value| resource(TOPIC, "t", &[("retention.ms", SET, Some(value))]);
        let request =
            IncrementalAlterConfigsRequest { resources: vec![once("1"), once("2")], validate_only: false };
        let response: IncrementalAlterConfigsResponse = fixture.ask(44, 1, &request).message();
        let codes: Vec<_> = response.responses.iter().map(|one| one.error_code).collect();
        assert_eq!(codes, [42, 42]);
        let request = IncrementalAlterConfigsRequest { resources: vec![once("1")], validate_only: true };
        let response: IncrementalAlterConfigsResponse = fixture.ask(44, 1, &request).message();
        assert_eq!(response.responses[0].error_code, 0);
        assert_eq!(fixture.cluster.configs_of(&target), Some(&SortedMap::new()));
    }
}
