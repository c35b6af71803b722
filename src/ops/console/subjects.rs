//! The subjects of the cluster's own schema registry, as far as the reader may see them.

use super::answer;
use super::calls::Problem;
use super::query::Query;
use ringlog_http::Page;
use ringlog_registry::{Registry, Schema, SchemaKey, Version, context_of, qualify, topic_of};
use ringlog_schemas::{described, difference};
use ringlog_security::acl::Sight;
use serde_json::{Value, json};

/// The most subjects in a list. A browser would hang on many more, and a search finds the others.
const SUBJECTS_MAX: usize = 1000;

/// Answers `/api/subjects`, or with the parameter `name`, shows one subject. `registry` is `None` while the broker starts.
#[must_use]
pub fn subjects(registry: Option<&Registry>, query: &Query, sight: &Sight) -> Page {
    answer(match (registry, query.get("name")) {
        (None, _) => Err(Problem::Unavailable("The broker is still starting.".to_owned())),
        (Some(registry), None) => Ok(list(registry, query, sight)),
        (Some(registry), Some(name)) => describe(registry, name, query, sight),
    })
}

fn schema_of<'a>(registry: &'a Registry, subject: &str, version: Version) -> &'a Schema {
    registry.schema(&SchemaKey::of(subject, version.id)).expect("a version has its schema")
}

/// The subjects whose names have the text `search`, or the two of the topic `topic`.
fn list(registry: &Registry, query: &Query, sight: &Sight) -> Value {
    let (topic, search) = (query.get("topic"), query.get("search").unwrap_or_default().to_lowercase());
    let is_wanted = |name: &str| match topic {
        Some(topic) => matches!(&name[topic.len()..], "-key" | "-value"),
        None => name.to_lowercase().contains(&search),
    };
    let names = registry
        .subjects(topic.unwrap_or_default())
        .filter(|it| is_wanted(it) && sight.has_topic(topic_of(it)));
    let live = |name: &str| registry.versions(name).filter(|it| !it.is_deleted);
    let mut found = names.filter_map(|name| Some((name, live(name).next_back()?)));
    let rows = found.by_ref().take(SUBJECTS_MAX).map(|(name, latest)| {
        json!({
            "name": &**name, "versions": live(name).count(), "latest": latest.number, "id": latest.id,
            "type": schema_of(registry, name, latest).schema_type.name(),
        })
    });
    let rows = Vec::from_iter(rows);
    json!({ "total": rows.len() + found.count(), "subjects": rows })
}

fn text(schema: &Schema) -> String {
    let references = schema.references.iter().map(|it| (&*it.name, &*it.subject, it.version));
    described(&schema.text, references, &schema.metadata, &schema.rule_set)
}

/// The version `version` or the latest, and how it differs from the version `old` or the one before.
fn describe(registry: &Registry, name: &str, query: &Query, sight: &Sight) -> Result<Value, Problem> {
    let name = &*qualify(".", name);
    let all =
        if sight.has_topic(topic_of(name)) { Vec::from_iter(registry.versions(name)) } else { Vec::new() };
    let missing = || Problem::Request(format!("There is no subject {name} that you may see."));
    let latest = all.iter().rfind(|it| !it.is_deleted).or(all.last()).ok_or_else(missing)?;
    let named = |parameter| {
        let Some(number) = query.number(parameter)? else { return Ok(None) };
        let found = all.iter().find(|it| i64::from(it.number) == number);
        found.map(Some).ok_or_else(|| Problem::Request(format!("{name} has no version {number}.")))
    };
    let shown = named("version")?.unwrap_or(latest);
    let old = named("old")?.or_else(|| all.iter().rfind(|it| it.number < shown.number));
    let schema = schema_of(registry, name, *shown);
    let version = |it: &Version| json!({ "version": it.number, "id": it.id, "deleted": it.is_deleted });
    let references = schema
        .references
        .iter()
        .map(|it| json!({ "subject": &*qualify(context_of(name), &it.subject), "version": it.version }));
    let new = text(schema);
    Ok(json!({
        "versions": Vec::from_iter(all.iter().map(version)), "shown": version(shown), "type": schema.schema_type.name(),
        "references": Vec::from_iter(references), "old": old.map(|it| it.number),
        "difference": old.map(|it| difference(&text(schema_of(registry, name, *it)), &new)), "text": new,
    }))
}
