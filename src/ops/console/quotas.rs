//! Lists and sets quotas. In JSON, an entity has a field for each of `user`, `client-id` and `ip` that it consists of,
//! with a name, or with null for the default.

use super::calls::{Cluster, Problem, check};
use super::changes::{is_preview, report};
use ringlog_wire::generated::alter_client_quotas_request::{EntityData, EntryData, OpData};
use ringlog_wire::generated::{AlterClientQuotasRequest, DescribeClientQuotasRequest};
use serde_json::{Value, json};

/// Each entity with its quotas.
fn all(cluster: &Cluster<'_>) -> Result<Vec<Value>, Problem> {
    let response = cluster.ask(&DescribeClientQuotasRequest { components: Vec::new(), strict: false })?;
    check(response.error_code, response.error_message.as_deref())?;
    let entries = response.entries.iter().flatten().map(|entry| {
        let entity: Value =
            entry.entity.iter().map(|it| (&*it.entity_type, it.entity_name.as_deref())).collect();
        let quotas: Value = entry.values.iter().map(|it| (&*it.key, it.value)).collect();
        json!({ "entity": entity, "quotas": quotas })
    });
    Ok(entries.collect())
}

pub(crate) fn list(cluster: &Cluster<'_>) -> Result<Value, Problem> {
    Ok(json!({ "entries": all(cluster)? }))
}

fn entity_in(body: &Value) -> Result<Vec<EntityData>, Problem> {
    let part = |(kind, name): (&String, &Value)| {
        let entity_name = if name.is_null() { None } else { Some(name.as_str()?.into()) };
        Some(EntityData { entity_type: kind.as_str().into(), entity_name })
    };
    let parts = body["entity"].as_object().filter(|parts| !parts.is_empty());
    let entity = parts.and_then(|parts| parts.iter().map(part).collect());
    entity.ok_or_else(|| Problem::Request("A quota needs a user, a client ID or an address.".to_owned()))
}

fn entity_text(entity: &[EntityData]) -> String {
    let part = |part: &EntityData| {
        let kind = match &*part.entity_type {
            "client-id" => "client ID",
            "ip" => "address",
            other => other,
        };
        let default = || format!("each {kind} without a quota of its own");
        part.entity_name.as_ref().map_or_else(default, |name| format!("the {kind} {name}"))
    };
    entity.iter().rev().map(part).collect::<Vec<_>>().join(" with ")
}

/// Sets `{"entity", "quotas": {NAME: NUMBER or null}}`. Null removes a quota.
pub(crate) fn set(cluster: &Cluster<'_>, body: &Value) -> Result<Value, Problem> {
    let is_preview = is_preview(body)?;
    let entity = entity_in(body)?;
    let who = entity_text(&entity);
    let before =
        all(cluster)?.into_iter().find(|entry| entry["entity"] == body["entity"]).unwrap_or_default();
    let (mut ops, mut steps) = (Vec::new(), Vec::new());
    for (key, value) in body["quotas"].as_object().into_iter().flatten() {
        if !value.is_null() && !value.is_number() {
            return Err(Problem::Request(format!("The value of {key} must be a number or null.")));
        }
        let (old, new) = (before["quotas"][key].as_f64(), value.as_f64());
        steps.push(match (old, new) {
            (None, Some(new)) => format!("Limit {key} of {who} to {new}, on each broker."),
            (Some(old), None) => format!("Remove {key} = {old} from {who}."),
            (Some(from), Some(to)) if old != new => format!("Change {key} of {who} from {from} to {to}."),
            _ => continue,
        });
        ops.push(OpData { key: key.as_str().into(), value: new.unwrap_or(0.0), remove: new.is_none() });
    }
    if ops.is_empty() {
        return Err(Problem::Request("No quota was changed.".to_owned()));
    }
    let request =
        AlterClientQuotasRequest { entries: vec![EntryData { entity, ops }], validate_only: is_preview };
    for result in cluster.ask(&request)?.entries {
        check(result.error_code, result.error_message.as_deref())?;
    }
    Ok(report(is_preview, &steps))
}
