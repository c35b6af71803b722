//! Resolves the resources of configuration requests and checks changes to them. Shared by DescribeConfigs, AlterConfigs
//! and IncrementalAlterConfigs. The messages are Apache Kafka's (`ConfigAdminManager`, `ConfigHelper`).

use super::many_settings::{Changed, Named, Resource, change_in_parts};
use super::{Context, Plan, denied, error_and_message};
use crate::{PlanContinuation, steps};
use ringlog_base::shared_names::CORDON_KEY;
use ringlog_base::{ErrorCode, LookupMap, NodeId, Seen, SortedMap};
use ringlog_cluster::{Command, CommandError, CommandOutcome, ConfigTarget, check_topic_name};
use ringlog_conf::TopicConf;
use ringlog_conf::dynamic::{check_level, find_static_keys, normalize_dynamic_value};
use ringlog_security::acl::AclOperation;
use ringlog_wire::Str;
use std::rc::Rc;

/// Kafka's codes of the resource types.
pub(super) const TOPIC: i8 = 2;
pub(super) const BROKER: i8 = 4;
pub(super) const LOGGER: i8 = 8;
pub(super) const CLIENT_METRICS: i8 = 16;
pub(super) const GROUP: i8 = 32;

/// A resource of the request, and the result of its change.
pub(super) struct ConfigResult {
    /// Resource type.
    pub(super) kind: i8,
    pub(super) name: Str,
    /// `ErrorCode::None` if the change succeeded.
    pub(super) error: ErrorCode,
    pub(super) message: Option<Str>,
}

/// The command that changes the resource; `None` if nothing has to change.
type CheckedChange = Result<Option<Command>, CommandError>;

pub(super) fn invalid(why: impl Into<String>) -> CommandError {
    CommandError::new(ErrorCode::InvalidRequest, why)
}

/// Checks that the client may describe or change the settings of a resource. Broker settings need a permission on the
/// cluster. Unknown resource types pass this check and are rejected later.
pub(super) fn authorize(
    context: &Context<'_>,
    operation: AclOperation,
    kind: i8,
    name: &str,
) -> Result<(), CommandError> {
    let access = match kind {
        TOPIC => context.authorize_topic(operation, name),
        GROUP => context.authorize_group(operation, name),
        BROKER | LOGGER | CLIENT_METRICS => context.authorize_cluster(operation),
        _ => Ok(()),
    };
    access.map_err(denied)
}

/// Resolves the resource whose configuration a request names.
pub(super) fn resolve_target(
    context: &Context<'_>,
    kind: i8,
    name: &str,
) -> Result<ConfigTarget, CommandError> {
    let this = context.node.id;
    match kind {
        TOPIC if name.is_empty() => Err(invalid("Default topic resources are not allowed.")),
        TOPIC => {
            check_topic_name(name).map_err(|why| CommandError::new(ErrorCode::InvalidTopicException, why))?;
            let unknown = || {
                let why = format!("The topic '{name}' does not exist.");
                CommandError::new(ErrorCode::UnknownTopicOrPartition, why)
            };
            context.cluster.topic(name).map(|topic| ConfigTarget::Topic(topic.id)).ok_or_else(unknown)
        }
        BROKER if name.is_empty() => Ok(ConfigTarget::Brokers),
        BROKER => match name.parse::<i32>() {
            Ok(id) if id == this => Ok(ConfigTarget::Broker(NodeId(id))),
            Ok(id) => Err(invalid(format!("Unexpected broker id, expected {this}, but received {id}"))),
            Err(_) => Err(invalid(format!("Node id must be an integer, but it is: {name}"))),
        },
        GROUP if name.is_empty() => Err(invalid("Default group resources are not allowed.")),
        GROUP => Ok(ConfigTarget::Group(name.into())),
        _ => Err(invalid(format!("Unknown resource type {kind}"))),
    }
}

/// Rejects settings that are named twice, and settings without a value.
pub(super) fn check_names<'a>(
    configs: impl Iterator<Item = (&'a Str, bool)> + Clone,
) -> Result<(), CommandError> {
    let mut seen = Seen::with_capacity(configs.clone().count());
    if configs.clone().any(|(name, _)| !seen.is_first(name)) {
        return Err(invalid("Error due to duplicate config keys"));
    }
    let missing: Vec<&str> = configs.filter(|(_, missing)| *missing).map(|(name, _)| name.as_str()).collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(invalid(format!("Null value not supported for : {}", missing.join(", "))))
}

/// Only an administrator may point a topic at other subjects, because its refusals name their fields, and it keeps them from
/// being deleted.
pub(super) fn authorize_prefix(
    context: &Context<'_>,
    old: Option<&SortedMap<String, String>>,
    new: &SortedMap<String, String>,
) -> Result<(), CommandError> {
    let name = ringlog_conf::topic::SCHEMA_KEYS[2];
    if new.get(name).is_none_or(|prefix| old.and_then(|it| it.get(name)) == Some(prefix)) {
        return Ok(());
    }
    let denied =
        |error| CommandError::new(error, format!("Setting {name} needs AlterConfigs on the cluster."));
    context.authorize_cluster(AclOperation::AlterConfigs).map_err(denied)
}

/// Checks the configuration that the target would have after a change.
pub(super) fn check(
    context: &Context<'_>,
    target: &ConfigTarget,
    configs: &SortedMap<String, String>,
    validate_only: bool,
) -> Result<(), CommandError> {
    authorize_prefix(context, context.cluster.configs_of(target), configs)?;
    check_values(context, target, configs)?;
    // A validate-only request never reaches the controller, so the broker applies the controller's rules itself.
    // Real changes are left to the controller, because this broker's metadata may be stale.
    match context.cluster.configs_of(target) {
        Some(now) if validate_only => {
            ringlog_cluster::check_config_change(context.cluster, target, now, configs)
        }
        _ => Ok(()),
    }
}

fn check_values(
    context: &Context<'_>,
    target: &ConfigTarget,
    configs: &SortedMap<String, String>,
) -> Result<(), CommandError> {
    if let ConfigTarget::Group(_) = target {
        let checked = ringlog_conf::group::check(configs, &context.effective_conf());
        return checked.map_err(|why| CommandError::new(ErrorCode::InvalidConfig, why));
    }
    if let ConfigTarget::Topic(_) = target {
        return check_topic(context, configs);
    }
    let mut fixed = find_static_keys(configs.keys().map(String::as_str));
    fixed.extend(configs.keys().map(String::as_str).filter(|name| context.effective_conf().is_pinned(name)));
    if !fixed.is_empty() {
        let why = format!("Cannot update these configs dynamically: [{}]", fixed.join(", "));
        return Err(invalid(why));
    }
    let is_one_broker = matches!(target, ConfigTarget::Broker(_));
    check_level(configs.keys().map(String::as_str), is_one_broker).map_err(invalid)?;
    let problem = configs.iter().find_map(|(name, value)| normalize_dynamic_value(name, value).err());
    let problem = problem.or_else(|| cordon_problem(context, configs.get(CORDON_KEY)?));
    problem.map_or(Ok(()), |why| Err(invalid(why)))
}

/// Checks a list of cordoned directories. An entry that is already in the list may stay after its directory has gone, so
/// that it doesn't block other changes.
fn cordon_problem(context: &Context<'_>, list: &str) -> Option<String> {
    let stored = context.cluster.node_configs(context.node_id()).get(CORDON_KEY);
    let is_stored =
        |entry: &str| entry != "*" && stored.is_some_and(|it| it.split(',').any(|old| old.trim() == entry));
    let is_valid =
        |entry: &&str| entry.is_empty() || context.node.log_dirs.find(entry).is_some() || is_stored(entry);
    let unknown =
        list.split(',').map(str::trim).find(|entry| !is_valid(entry)).filter(|_| list.trim() != "*")?;
    Some(format!(
        "All entries in {CORDON_KEY} must be present in log.dirs, or it must be * alone. Invalid entry: {unknown}"
    ))
}

/// Checks the settings that a topic would have.
pub(super) fn check_topic(
    context: &Context<'_>,
    configs: &SortedMap<String, String>,
) -> Result<(), CommandError> {
    let refused = |problems: Vec<String>| CommandError::new(ErrorCode::InvalidConfig, problems.join("; "));
    let broker = context.effective_conf();
    let conf = TopicConf::check(configs, &broker).map_err(refused)?;
    if conf.tiering.is_some() && conf.cleanup_compact && !configs.contains_key("cleanup.policy") {
        return Err(refused(vec![
            "A tiered topic doesn't inherit compaction. Set its own cleanup.policy.".to_owned(),
        ]));
    }
    conf.tiering_conflict(broker.startup.remote.url.is_some())
        .map_or(Ok(()), |why| Err(refused(vec![why.to_owned()])))
}

/// Converts a setting's value to the canonical form in which it is stored.
pub(super) fn normalize(target: &ConfigTarget, name: &str, value: &str) -> String {
    match target {
        ConfigTarget::Topic(_) => ringlog_conf::topic::normalize(name, value),
        ConfigTarget::Group(_) => value.trim().to_owned(),
        ConfigTarget::Brokers | ConfigTarget::Broker(_) => {
            normalize_dynamic_value(name, value).unwrap_or_else(|_| value.to_owned())
        }
    }
}

/// What differs between AlterConfigs and IncrementalAlterConfigs.
pub(super) struct Alteration<T> {
    /// Resource type and name.
    pub(super) key: fn(&T) -> (i8, Str),
    /// The size of the text that `check` parses.
    pub(super) text_bytes: fn(&Named<T>) -> usize,
    pub(super) check: fn(&Context<'_>, &T, bool) -> CheckedChange,
}

/// Commits the changes that pass their checks. `finish` makes the response. A resource that is named twice is rejected.
pub(super) fn alter<T: Resource>(
    context: &Context<'_>,
    resources: Vec<Named<T>>,
    validate_only: bool,
    Alteration { key, text_bytes, check }: Alteration<T>,
    finish: impl FnOnce(&Context<'_>, Vec<ConfigResult>) -> Plan + 'static,
) -> Plan {
    let (mut seen, mut repeated) = (Seen::with_capacity(resources.len()), LookupMap::<_, _>::default());
    for it in resources.iter().filter(|it| !seen.is_first(key(&it.head))) {
        repeated.insert(key(&it.head), ());
    }
    let repeated = Rc::new(repeated);
    let change = move |context: &Context<'_>, part: Vec<Named<T>>, then: PlanContinuation<Changed<T, ()>>| {
        let repeated = repeated.clone();
        let check = move |context: &Context<'_>, it: Named<T>| {
            let checked = match repeated.get(&key(&it.head)) {
                Some(()) => Err(invalid("Each resource must appear at most once.")),
                None => check(context, &it.whole(context), validate_only),
            };
            (it, checked.map(|command| command.filter(|_| !validate_only)))
        };
        steps::map(context, part, text_bytes, check, |_, checked| commit(checked, then))
    };
    let answer = move |(it, result): (Named<T>, Result<(), CommandError>)| {
        let ((kind, name), (error, message)) = (key(&it.head), error_and_message(result.err()));
        ConfigResult { kind, name, error, message }
    };
    let finish = move |context: &Context<'_>, all: Changed<T, ()>| {
        finish(context, all.into_iter().map(answer).collect())
    };
    change_in_parts(context, resources, Rc::new(change), Box::new(finish))
}

fn commit<T: 'static>(
    checked: Vec<(Named<T>, CheckedChange)>,
    then: PlanContinuation<Changed<T, ()>>,
) -> Plan {
    let mut commands = Vec::new();
    let mut send = |command: Option<Command>| command.map(|it| commands.push(it)).is_some();
    let sent: Vec<_> = checked.into_iter().map(|(it, checked)| (it, checked.map(&mut send))).collect();
    let then = move |context: &Context<'_>, outcomes: Vec<CommandOutcome>| {
        let mut outcomes = outcomes.into_iter();
        let mut outcome = |is_sent: bool| match if is_sent { outcomes.next() } else { None } {
            Some(CommandOutcome::Refused(refusal)) => Err(refusal),
            _ => Ok(()),
        };
        then(context, sent.into_iter().map(|(it, sent)| (it, sent.and_then(&mut outcome))).collect())
    };
    Plan::Cluster(commands, Box::new(then))
}
