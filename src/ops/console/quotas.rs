//! Lists and sets quotas. In JSON, an entity has a field for each of `user`, `client-id` and `ip` that it consists of,
//! with a name, or with null for the default.

use super::calls::{Cluster, Problem};
use super::changes::{is_preview, report};
use ringlog_admin::quotas::{self, Entity};
use serde_json::{Value, json};

pub(crate) fn list(cluster: &Cluster<'_>) -> Result<Value, Problem> {
    let entry = |(entity, quotas)| json!({ "entity": entity, "quotas": quotas });
    Ok(json!({ "entries": cluster.run(quotas::list())?.into_iter().map(entry).collect::<Value>() }))
}

fn entity_in(body: &Value) -> Result<Entity, Problem> {
    let part = |(kind, name): (&String, &Value)| {
        Some((kind.clone(), if name.is_null() { None } else { Some(name.as_str()?.to_owned()) }))
    };
    let parts = body["entity"].as_object().filter(|parts| !parts.is_empty());
    let entity = parts.and_then(|parts| parts.iter().map(part).collect());
    entity.ok_or_else(|| Problem::Request("A quota needs a user, a client ID or an address.".to_owned()))
}

fn entity_text(entity: &Entity) -> String {
    let part = |(kind, name): (&String, &Option<String>)| {
        let kind = match kind.as_str() {
            "client-id" => "client ID",
            "ip" => "address",
            other => other,
        };
        let default = || format!("each {kind} without a quota of its own");
        name.as_ref().map_or_else(default, |name| format!("the {kind} {name}"))
    };
    entity.iter().rev().map(part).collect::<Vec<_>>().join(" with ")
}

/// Sets `{"entity", "quotas": {NAME: NUMBER or null}}`. Null removes a quota.
pub(crate) fn set(cluster: &Cluster<'_>, body: &Value) -> Result<Value, Problem> {
    let is_preview = is_preview(body)?;
    let (typed, all) = (entity_in(body)?, cluster.run(quotas::list())?);
    let entity = if all.iter().any(|(other, _)| *other == typed) { typed } else { quotas::tidied(typed) };
    let who = entity_text(&entity);
    let before = all.into_iter().find(|(other, _)| *other == entity);
    let (_, before) = before.unwrap_or_default();
    let (mut ops, mut steps) = (Vec::new(), Vec::new());
    for (key, value) in body["quotas"].as_object().into_iter().flatten() {
        if !value.is_null() && !value.is_number() {
            return Err(Problem::Request(format!("The value of {key} must be a number or null.")));
        }
        let (old, new) = (before.get(key).copied(), value.as_f64());
        steps.push(match (old, new) {
            (None, Some(new)) => format!("Limit {key} of {who} to {new}, on each broker."),
            (Some(old), None) => format!("Remove {key} = {old} from {who}."),
            (Some(from), Some(to)) if old != new => format!("Change {key} of {who} from {from} to {to}."),
            _ => continue,
        });
        ops.push((key.as_str(), new));
    }
    if ops.is_empty() {
        return Err(Problem::Request("No quota was changed.".to_owned()));
    }
    cluster.run(quotas::alter(&entity, &ops, is_preview))?;
    Ok(report(is_preview, &steps))
}
