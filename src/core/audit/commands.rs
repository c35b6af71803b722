//! The audit entries for metadata changes. Each entry lists its fields explicitly, so no secret is copied by accident.

use crate::Entry;
use ringlog_base::{ErrorCode, NodeId, SortedMap, TopicId};
use ringlog_cluster::{
    ClusterState, Command, CommandError, CommandOutcome, ConfigEdit, ConfigTarget, CredentialChange,
    is_internal_topic,
};
use ringlog_security::acl::AclBinding;
use serde_json::{Value, json};

#[must_use]
pub fn of_acl(action: &str, acl: &AclBinding) -> Entry {
    let details = json!({
        "permission": acl.permission.name(), "operation": acl.operation.name(), "resource": acl.resource.name(),
        "pattern": acl.pattern.name(), "resource_name": &*acl.name, "host": &**acl.host.text(),
    });
    Entry::change(action, &acl.principal, details)
}

/// A lazy list, because one request can make tens of thousands of changes.
pub type Entries = Box<dyn Iterator<Item = Entry>>;

/// The entries for a command that is about to run. Dry runs and the brokers' internal commands have none.
#[must_use]
pub fn of_command(state: &ClusterState, command: &Command) -> Entries {
    match command {
        Command::CreateAcls { acls } => Box::new(acls.clone().into_iter().map(|acl| of_acl("add-acl", &acl))),
        Command::Reassign { moves, .. } => Box::new(moves.clone().into_iter().map(|it| {
            let details = json!({ "partition": it.partition.0, "replicas": it.replicas.as_deref().map(ids) });
            Entry::change("move-partition", &it.topic, details)
        })),
        _ => Box::new(of_small_command(state, command).into_iter()),
    }
}

fn ids(ids: &[NodeId]) -> Vec<i32> {
    ids.iter().map(|id| id.0).collect()
}

#[expect(clippy::too_many_lines, reason = "one arm for each command")]
fn of_small_command(state: &ClusterState, command: &Command) -> Vec<Entry> {
    let one = |action, name: &str, details| vec![Entry::change(action, name, details)];
    match command {
        Command::CreateTopic { topic, validate_only: false } if !is_internal_topic(&topic.name) => {
            let partitions = i64::from(topic.partitions).max(topic.assignment.len() as i64);
            let replicas = topic
                .assignment
                .values()
                .map(|it| it.len() as i64)
                .fold(topic.replication_factor.into(), i64::max);
            let settings = Value::from_iter(topic.configs.clone());
            one(
                "create-topic",
                &topic.name,
                json!({ "partitions": partitions, "replicas": replicas, "settings": settings }),
            )
        }
        Command::DeleteTopic { topic } => one("delete-topic", &topic_name(state, *topic), Value::Null),
        Command::AddPartitions { name, count, validate_only: false, .. } => {
            one("add-partitions", name, json!({ "partitions": count }))
        }
        Command::SetConfigs { target, configs } => {
            vec![of_settings(state, target, &|it| it.clone_from(configs))]
        }
        Command::EditConfigs { target, edits } => {
            let apply =
                |it: &mut _, (name, edit): &(String, ConfigEdit)| ringlog_cluster::apply_edit(it, name, edit);
            vec![of_settings(state, target, &|it| edits.iter().for_each(|edit| apply(it, edit)))]
        }
        // Only the outcome says which ACLs the filters select.
        Command::DeleteAcls { filters } => one("remove-acl", "", json!({ "filters": filters.len() })),
        Command::AlterUser { name, change } => {
            let (action, mechanism) = match change {
                CredentialChange::Set(credential) => ("set-password", credential.mechanism),
                CredentialChange::Remove(mechanism) => ("remove-password", *mechanism),
            };
            one(action, &format!("User:{name}"), json!({ "mechanism": mechanism.name() }))
        }
        Command::DeclareUsers { broker, users } => {
            let dropped = state.declared_users(*broker).keys().filter(|it| !users.contains_key(*it));
            dropped.flat_map(|name| one("remove-user", &format!("User:{name}"), Value::Null)).collect()
        }
        Command::CreateToken { token, .. } => one(
            "create-token",
            &token.id,
            json!({ "owner": token.owner.as_str(), "expires_ms": token.expires_ms }),
        ),
        Command::SetTokenExpiry { id, expires_ms } => {
            one("set-token-expiry", id, json!({ "expires_ms": expires_ms }))
        }
        Command::AlterQuotas(change) => {
            let rates = change.quotas.iter().map(|(key, rate)| (key.name(), rate.map(|it| it.get())));
            one("set-quotas", &change.entity.to_string(), rates.collect())
        }
        Command::ElectLeaders { partitions, unclean } => {
            let names = partitions.iter().flatten().map(|(topic, index)| format!("{topic}-{}", index.0));
            one("elect-leaders", "", json!({ "unclean": unclean, "partitions": Vec::from_iter(names) }))
        }
        Command::Erase { broker, request } => {
            one("erase", &broker.to_string(), json!({ "request": request }))
        }
        Command::GiveUp { broker, tokens } => {
            one("give-up", &broker.to_string(), json!({ "tokens": tokens }))
        }
        Command::UnregisterBroker { id } => one("unregister-broker", &id.to_string(), Value::Null),
        Command::AddVoter { id, peer, .. } => {
            one("add-voter", &id.to_string(), json!({ "address": &**peer }))
        }
        Command::RemoveVoter { id, .. } => one("remove-voter", &id.to_string(), Value::Null),
        Command::RaiseVersion { version, validate_only: false } => {
            one("raise-version", &version.to_string(), Value::Null)
        }
        _ => Vec::new(),
    }
}

fn topic_name(state: &ClusterState, id: TopicId) -> String {
    state.topic_by_id(id).map_or_else(|| id.to_string(), |it| it.name.to_string())
}

/// Has the old and the new value of each setting that changes. No setting with a secret can be changed at runtime.
fn of_settings(
    state: &ClusterState,
    target: &ConfigTarget,
    change: &dyn Fn(&mut SortedMap<String, String>),
) -> Entry {
    let old = state.configs_of(target).cloned().unwrap_or_default();
    let mut new = old.clone();
    change(&mut new);
    let (action, name) = match target {
        ConfigTarget::Topic(id) => ("alter-topic", topic_name(state, *id)),
        ConfigTarget::Group(name) => ("alter-group", name.to_string()),
        ConfigTarget::Broker(id) => ("alter-broker", id.to_string()),
        ConfigTarget::Brokers => ("alter-brokers", String::new()),
    };
    let is_changed = |key: &&String| {
        old.get(*key) != new.get(*key) && !ringlog_cluster::INTERNAL_KEYS.contains(&key.as_str())
    };
    let values = |key: &String| (key.clone(), json!({ "from": old.get(key), "to": new.get(key) }));
    Entry::change(action, &name, old.keys().chain(new.keys()).filter(is_changed).map(values).collect())
}

/// Gives the entries of a command their results.
#[must_use]
pub fn with_outcome(entries: Vec<Entry>, outcome: &CommandOutcome) -> Entries {
    let code = |error: Option<&CommandError>| error.map_or(ErrorCode::None, |it| it.error).code();
    match outcome {
        CommandOutcome::Refused(refusal) => with_codes(entries, vec![code(Some(refusal))]),
        CommandOutcome::DeletedAcls(deleted) => {
            let author = entries.first().map(|it| it.author.clone()).unwrap_or_default();
            let mut seen = ringlog_base::SortedSet::new();
            let deleted = deleted.concat().into_iter().filter(move |acl| seen.insert(acl.clone()));
            Box::new(deleted.map(move |acl| of_acl("remove-acl", &acl).by(&author).ended([])))
        }
        CommandOutcome::Reassigned(results) => {
            let codes = Vec::from_iter(results.iter().map(|it| code(it.as_ref().err())));
            Box::new(entries.into_iter().zip(codes).map(|(it, code)| it.ended([code])))
        }
        CommandOutcome::Elected(results) => {
            let (mut entries, elected) = (entries, results.iter().filter(|it| it.result.is_ok()));
            let names = Value::from_iter(elected.map(|it| format!("{}-{}", it.topic, it.partition.0)));
            entries.iter_mut().for_each(|it| it.details["partitions"] = names.clone());
            with_codes(entries, results.iter().map(|it| code(it.result.as_ref().err())).collect())
        }
        _ => with_codes(entries, Vec::new()),
    }
}

/// Gives each entry the error codes of a change's parts.
#[must_use]
pub fn with_codes(entries: Vec<Entry>, codes: Vec<i16>) -> Entries {
    Box::new(entries.into_iter().map(move |it| it.ended(codes.iter().copied())))
}
