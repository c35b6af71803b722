//! Lists, shows, compares and deletes the versions of subjects.

use super::contents::{self, Schema, Version};
use crate::confirm::ConfirmFlags;
use crate::report::{Cell, Report, Table};
use ringlog_base::escape::{printable_json, printable_lines};
use ringlog_registry::{SchemaType, context_of, context_scope, qualify};
use ringlog_schemas::{Api as _, RegistryClient, difference, in_path, readable};
use serde_json::{Value, json};

fn references(schema: &Schema) -> Cell {
    let texts = schema.references().iter().map(|it| format!("{}={}@{}", it.name, it.subject, it.version));
    Cell::Formatted(Cell::from(&Vec::from_iter(texts)[..]).to_string(), json!(schema.references()))
}

fn type_of(schema: &Schema) -> Cell {
    Cell::Formatted(schema.schema_type().name().to_owned(), json!(schema.schema_type()))
}

pub(super) fn list(client: &mut RegistryClient, with_deleted: bool) -> Result<Report, String> {
    let all = contents::versions(client)?;
    let listed = Vec::from_iter(all.values().filter(|it| with_deleted || !it.is_deleted()));
    let mut table = Table::new("subjects", &["subject", "versions", "latest", "id", "type"]);
    for versions in listed.chunk_by(|one, other| one.subject == other.subject) {
        let Version { subject, version, id, schema, .. } = versions[versions.len() - 1];
        table.row([
            subject.as_str().into(),
            versions.len().into(),
            (*version).into(),
            (*id).into(),
            type_of(schema),
        ]);
    }
    Ok(Report::default().table(table))
}

pub(super) fn list_versions(
    client: &mut RegistryClient,
    subject: &str,
    with_deleted: bool,
) -> Result<Report, String> {
    let mut table = Table::new("versions", &["version", "id", "type", "deleted", "references"]);
    for it in contents::versions_of(client, subject)?.iter().filter(|it| with_deleted || !it.is_deleted()) {
        let schema = &it.schema;
        table.row([
            it.version.into(),
            it.id.into(),
            type_of(schema),
            it.is_deleted().into(),
            references(schema),
        ]);
    }
    Ok(Report::default().table(table))
}

/// Without --json only the text is printed, so that it can be saved as a file.
pub(super) fn show(
    client: &mut RegistryClient,
    subject: Option<&str>,
    version: Option<u32>,
    id: Option<u32>,
    as_json: bool,
) -> Result<Report, String> {
    let (report, schema) = if let Some(id) = id {
        let context =
            subject.map(in_path).transpose()?.map(|it| format!("?subject={it}")).unwrap_or_default();
        (Report::default().fact("id", i64::from(id)), client.get(&format!("/schemas/ids/{id}{context}"))?)
    } else {
        let found = contents::version(client, subject.unwrap_or_default(), version)?;
        let report = Report::default().fact("subject", found.subject).fact("version", found.version);
        (report.fact("id", found.id), found.schema)
    };
    if as_json {
        return Ok(report
            .fact("type", type_of(&schema))
            .fact("references", references(&schema))
            .fact("schema", schema.text));
    }
    let escape = if schema.schema_type() == SchemaType::Protobuf { printable_lines } else { printable_json };
    crate::print(&escape(&readable(&schema.text)));
    Ok(Report::default())
}

pub(super) fn diff(
    client: &mut RegistryClient,
    subject: &str,
    [old, new]: [Option<u32>; 2],
    as_json: bool,
) -> Result<Report, String> {
    let old = match old {
        Some(number) => number,
        None => {
            let numbers = contents::numbers(client, subject, false)?;
            *numbers.iter().nth_back(1).ok_or_else(|| format!("{subject} has only one version"))?
        }
    };
    let (old, new) =
        (contents::version(client, subject, Some(old))?, contents::version(client, subject, new)?);
    let lines = difference(&old.schema.described(), &new.schema.described());
    if as_json {
        return Ok(Report::default()
            .fact("old", old.version)
            .fact("new", new.version)
            .fact("lines", &lines[..]));
    }
    let heading = |mark, it: &Version| format!("{mark} version {} (ID {})\n", it.version, it.id);
    let body = String::from_iter(lines.iter().flat_map(|line| [line, "\n"]));
    crate::print(&(heading("---", &old) + &heading("+++", &new) + &printable_lines(&body)));
    Ok(Report::default())
}

pub(super) fn delete(
    client: &mut RegistryClient,
    subject: &str,
    number: Option<u32>,
    is_permanent: bool,
    confirm: &ConfirmFlags,
) -> Result<Report, String> {
    let mut versions = contents::versions_of(client, subject)?;
    // Reads follow an alias, and deletions don't.
    let own_name = |name: &str| name[context_scope(context_of(name)).len()..].to_owned();
    if let Some(other) = versions.iter().find(|it| own_name(&it.subject) != own_name(&qualify(".", subject)))
    {
        return Err(format!(
            "{subject} is an alias of {}; `ringlog schema settings --reset` removes that",
            other.subject
        ));
    }
    versions.retain(|it| number.is_none_or(|number| i64::from(number) == i64::from(it.version)));
    let is_live = versions.iter().any(|it| !it.is_deleted());
    let what = number.map_or_else(|| format!("subject {subject}"), |it| format!("version {it} of {subject}"));
    if versions.is_empty() {
        return Err(format!("there is no {what}"));
    }
    if !is_live && !is_permanent {
        return Err(format!("{what} is soft-deleted already; --permanent deletes it for good"));
    }
    let loss = |it: &Version| {
        format!(
            "version {} of {subject}: records with the ID {} become unreadable, unless another version has it",
            it.version, it.id
        )
    };
    let losses = if is_permanent { versions.iter().map(loss).collect() } else { Vec::new() };
    if let Some(preview) = confirm.decide(&what, &losses).map_err(|error| error.to_string())? {
        return Ok(preview);
    }
    let version = number.map(|it| format!("/versions/{it}")).unwrap_or_default();
    let path = format!("/subjects/{}{version}", in_path(subject)?);
    let mut delete = |query| client.call::<Value>("DELETE", &format!("{path}{query}"), None);
    match delete(if is_permanent { "?permanent=true&force=true" } else { "" }) {
        // Other registries ignore `force`, and want a soft deletion first.
        Err(refusal) if refusal.status == Some(404) && is_permanent && is_live => {
            delete("")?;
            delete("?permanent=true").map_err(|it| format!("{what} is only soft-deleted: {}", it.message))?;
        }
        deleted => _ = deleted?,
    }
    let numbers =
        Vec::from_iter(versions.iter().filter(|it| is_permanent || !it.is_deleted()).map(|it| it.version));
    Ok(Report::default()
        .fact("deleted", subject)
        .fact("versions", &numbers[..])
        .fact("permanent", is_permanent))
}
