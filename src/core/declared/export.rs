//! Writes what a cluster has as the text of a file.

use super::{Resources, SchemaText, Settings, Subject};
use ringlog_admin::units::setting_text;
use ringlog_base::SortedMap;
use ringlog_registry::SchemaType;
use std::fmt::Write as _;
use toml::Value;

/// Passwords can't be read back, so each user's entry points to `passwords/NAME`.
#[must_use]
pub fn export(resources: &Resources) -> String {
    let mut out = "# For `ringlog plan` and `ringlog apply`.\n".to_owned();
    for (name, topic) in &resources.topics {
        let numbers = [("partitions", topic.partitions), ("replicas", topic.replicas.map(i32::from))];
        let numbers = numbers.into_iter().filter_map(|(key, number)| Some((key, number?.into())));
        write_table(&mut out, "topic", [("name", name.as_str().into())].into_iter().chain(numbers));
        write_settings(&mut out, "settings", &topic.settings);
    }
    write_groups(&mut out, &resources.groups);
    for (name, mechanisms) in &resources.users {
        let (file, mechanisms) =
            (format!("passwords/{}", file_name(name)), Vec::from_iter(mechanisms.iter().copied()));
        let values = [
            ("name", name.as_str().into()),
            ("password-file", file.into()),
            ("mechanisms", mechanisms.into()),
        ];
        write_table(&mut out, "user", values);
    }
    let mut grants: SortedMap<[String; 6], Vec<String>> = SortedMap::new();
    for acl in &resources.acls {
        let [principal, permission, operation, resource, name, pattern, host] = acl.words();
        grants.entry([principal, permission, resource, name, pattern, host]).or_default().push(operation);
    }
    for (words, operations) in grants {
        let values =
            ["principal", "permission", "resource", "name", "pattern", "host"].into_iter().zip(words);
        let defaults = [("permission", "allow"), ("pattern", "literal"), ("host", "*")];
        let values = values
            .filter(|(key, word)| !defaults.contains(&(key, word)))
            .map(|(key, word)| (key, word.into()));
        write_table(&mut out, "acl", values.chain([("operations", operations.into())]));
    }
    for (entity, quotas) in &resources.quotas {
        let named = entity.iter().filter_map(|(kind, name)| Some((kind.as_str(), name.as_deref()?.into())));
        let defaults = Vec::from_iter(entity.iter().filter(|it| it.1.is_none()).map(|it| it.0.as_str()));
        write_table(
            &mut out,
            "quota",
            named.chain((!defaults.is_empty()).then(|| ("default-for", defaults.into()))),
        );
        write_settings(
            &mut out,
            "limits",
            &quotas.iter().map(|(name, it)| (name.clone(), it.to_string())).collect(),
        );
    }
    // Mirrored entries are commented out. Applying them could revert changes made at the source, or register its schemas
    // under different IDs.
    let mut copies = String::new();
    write_groups(&mut copies, &resources.copies.groups);
    for (name, subject) in &resources.subjects {
        write_subject(if resources.copies.has_subject(name) { &mut copies } else { &mut out }, name, subject);
    }
    if !copies.is_empty() {
        out += "\n# A mirror may have written the rest. Uncomment the entries that are this cluster's own.\n";
        out.extend(copies.lines().flat_map(|line| [if line.is_empty() { "" } else { "# " }, line, "\n"]));
    }
    out
}

fn write_groups(out: &mut String, groups: &SortedMap<String, Settings>) {
    for (name, settings) in groups {
        write_table(out, "group", [("name", name.as_str().into())]);
        write_settings(out, "settings", settings);
    }
}

fn write_subject(out: &mut String, name: &str, subject: &Subject) {
    let schema_type = match subject.schema_type {
        SchemaType::Avro => "avro",
        SchemaType::Protobuf => "protobuf",
        SchemaType::Json => "json",
    };
    let mut values = vec![("name", name.into())];
    values.extend(subject.level.as_deref().map(|it| ("level", it.into())));
    if !subject.references.is_empty() {
        values
            .push(("references", Value::try_from(&subject.references).expect("texts and numbers are TOML")));
    }
    match &subject.schema {
        Some(SchemaText::File(path)) => {
            values.extend([("type", schema_type.into()), ("schema-file", path.as_str().into())])
        }
        Some(SchemaText::Inline(text)) => {
            values.extend([("type", schema_type.into()), ("schema", text.as_str().into())])
        }
        None => {}
    }
    write_table(out, "subject", values);
}

fn write_table<'a>(out: &mut String, kind: &str, values: impl IntoIterator<Item = (&'a str, Value)>) {
    let _ = writeln!(out, "\n[[{kind}]]");
    values.into_iter().for_each(|(key, value)| _ = writeln!(out, "{key} = {value}"));
}

/// The names are quoted, because TOML rejects `a.b` beside `a.b.c` otherwise.
fn write_settings(out: &mut String, table: &str, settings: &Settings) {
    for (name, text) in settings {
        let number = text.parse::<i64>().ok().filter(|it| it.to_string() == *text);
        let value = number.map_or_else(|| Value::from(text.as_str()), Value::from);
        let remark = setting_text(name, text).map(|it| format!("  # {it}")).unwrap_or_default();
        let _ = writeln!(out, "{table}.{} = {value}{remark}", Value::from(name.as_str()));
    }
}

/// Percent-encodes a user's name, so that it can't escape from the folder.
fn file_name(user: &str) -> String {
    let keeps = |byte: u8| byte.is_ascii_alphanumeric() || b"-_@".contains(&byte);
    user.bytes().map(|it| if keeps(it) { char::from(it).to_string() } else { format!("%{it:02X}") }).collect()
}
