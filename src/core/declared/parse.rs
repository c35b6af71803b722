//! Reads the text of a file.

use super::{Declaration, Lined, Mistake, Password, Reference, SchemaText, Settings, Subject, Topic};
use super::{level, schema_type, type_of_file};
use ringlog_admin::acls::{Acl, Pattern, code_of};
use ringlog_admin::quotas::{ENTITY_TYPES, Entity, Quotas, parse_value};
use ringlog_admin::units::plain_value;
use ringlog_base::limits::USER_BYTES_MAX;
use ringlog_base::{Order, SortedMap, SortedSet};
use ringlog_registry::{SchemaType, qualify};
use ringlog_security::acl::{AclOperation, CLUSTER_NAME, PatternType, Permission, ResourceType};
use ringlog_security::sasl::ScramMechanism;
use serde::Deserialize;
use toml::{Spanned, Table, Value};

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
struct File {
    unmanaged_topics: Vec<String>,
    topic: Vec<Spanned<TopicTable>>,
    group: Vec<Spanned<GroupTable>>,
    user: Vec<Spanned<UserTable>>,
    acl: Vec<Spanned<AclTable>>,
    quota: Vec<Spanned<QuotaTable>>,
    subject: Option<Vec<Spanned<SubjectTable>>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TopicTable {
    name: String,
    partitions: Option<i32>,
    replicas: Option<i16>,
    #[serde(default)]
    settings: Table,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct GroupTable {
    name: String,
    #[serde(default)]
    settings: Table,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct UserTable {
    name: String,
    password_file: Option<String>,
    password_variable: Option<String>,
    mechanisms: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AclTable {
    principal: String,
    permission: Option<String>,
    operations: Vec<String>,
    resource: String,
    name: Option<String>,
    pattern: Option<String>,
    host: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct QuotaTable {
    user: Option<String>,
    client_id: Option<String>,
    ip: Option<String>,
    #[serde(default)]
    default_for: Vec<String>,
    limits: Table,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct SubjectTable {
    name: String,
    schema: Option<String>,
    schema_file: Option<String>,
    #[serde(rename = "type")]
    schema_type: Option<String>,
    #[serde(default)]
    references: Vec<Reference>,
    level: Option<String>,
}

/// Collects the mistakes of a file, with their lines.
struct Reader {
    line_ends: Vec<usize>,
    mistakes: Vec<Mistake>,
}

impl Reader {
    fn line(&self, offset: usize) -> usize {
        1 + self.line_ends.partition_point(|end| *end < offset)
    }

    fn each<T, U>(&mut self, tables: Vec<Spanned<T>>, read: fn(T) -> Result<U, String>) -> Vec<Lined<U>> {
        let mut all = Vec::new();
        for table in tables {
            let line = self.line(table.span().start);
            match read(table.into_inner()) {
                Ok(value) => all.push(Lined { line, value }),
                Err(value) => self.mistakes.push(Lined { line, value }),
            }
        }
        all
    }

    fn by_name<T>(&mut self, kind: &str, entries: Vec<Lined<(String, T)>>) -> SortedMap<String, Lined<T>> {
        let mut all = SortedMap::new();
        for Lined { line, value: (name, value) } in entries {
            if let Some(first) = all.insert(name.clone(), Lined { line, value }) {
                self.mistakes
                    .push(Lined { line, value: format!("{kind} {name} is already on line {}", first.line) });
            }
        }
        all
    }
}

/// # Errors
/// The mistakes, in the order of their lines.
pub fn parse(text: &str) -> Result<Declaration, Vec<Mistake>> {
    // A failed `export > FILE` leaves an empty file, with which `--delete` would remove everything.
    if text.trim().is_empty() {
        let value = "the file is empty; write `topic = []` if the cluster shall have nothing".to_owned();
        return Err(vec![Lined { line: 1, value }]);
    }
    let mut reader =
        Reader { line_ends: text.match_indices('\n').map(|it| it.0).collect(), mistakes: Vec::new() };
    let file: File = toml::from_str(text).map_err(|error: toml::de::Error| {
        vec![Lined {
            line: reader.line(error.span().map_or(0, |it| it.start)),
            value: error.message().to_owned(),
        }]
    })?;
    let (topics, users) = (reader.each(file.topic, topic), reader.each(file.user, user));
    let groups = reader.each(file.group, group);
    let acls = reader.each(file.acl, acls).into_iter();
    let subjects = file.subject.map(|tables| reader.each(tables, subject));
    let declaration = Declaration {
        unmanaged_topics: file.unmanaged_topics,
        topics: reader.by_name("topic", topics),
        groups: reader.by_name("group", groups),
        users: reader.by_name("user", users),
        acls: acls
            .flat_map(|Lined { line, value }| value.into_iter().map(move |value| Lined { line, value }))
            .collect(),
        quotas: reader.each(file.quota, quota),
        subjects: subjects.map(|all| reader.by_name("subject", all)),
    };
    if let Some(prefix) = declaration.unmanaged_topics.iter().find(|it| it.contains('*')) {
        let line = reader.line(text.find("unmanaged-topics").unwrap_or(0));
        reader
            .mistakes
            .push(Lined { line, value: format!("{prefix} is no pattern; use a prefix without the *") });
    }
    reader.mistakes.order_by_key(|it| it.line);
    if reader.mistakes.is_empty() { Ok(declaration) } else { Err(reader.mistakes) }
}

fn topic(
    TopicTable { name, partitions, replicas, settings: table }: TopicTable,
) -> Result<(String, Topic), String> {
    if partitions.is_some_and(|it| it < 1) || replicas.is_some_and(|it| it < 1) {
        return Err(format!("topic {name} needs at least one partition and one replica"));
    }
    Ok((name, Topic { partitions, replicas, settings: settings(table)? }))
}

fn group(table: GroupTable) -> Result<(String, Settings), String> {
    if table.name.is_empty() {
        return Err("a group needs a name".to_owned());
    }
    Ok((table.name, settings(table.settings)?))
}

/// Flattens nested tables, because TOML parses an unquoted `retention.ms` as one.
fn settings(table: Table) -> Result<Settings, String> {
    let (mut pending, mut all) = (Vec::from_iter(table), Settings::new());
    while let Some((name, value)) = pending.pop() {
        let word = |value: Value| if let Value::String(text) = value { text } else { value.to_string() };
        let text = match value {
            Value::Table(inner) => {
                pending.extend(inner.into_iter().map(|(key, value)| (format!("{name}.{key}"), value)));
                continue;
            }
            Value::Array(list) => Vec::from_iter(list.into_iter().map(word)).join(","),
            other => word(other),
        };
        let text = plain_value(&name, &text).map_err(|why| format!("{name}: {why}"))?;
        if all.insert(name.clone(), text).is_some() {
            return Err(format!("{name} is given twice"));
        }
    }
    Ok(all)
}

type User = (SortedSet<&'static str>, Password);

fn user(table: UserTable) -> Result<(String, User), String> {
    if !(1..=USER_BYTES_MAX).contains(&table.name.len()) {
        return Err(format!("a user's name has 1 to {USER_BYTES_MAX} bytes"));
    }
    let password = match (table.password_file, table.password_variable) {
        (Some(file), None) => Password::File(file),
        (None, Some(variable)) => Password::Variable(variable),
        _ => return Err(format!("user {} needs either password-file or password-variable", table.name)),
    };
    let known = ScramMechanism::ALL.map(ScramMechanism::name);
    let find = |name: &String| known.into_iter().find(|it| it.eq_ignore_ascii_case(name));
    let mechanisms: Option<SortedSet<_>> =
        table.mechanisms.map_or(Some(known.into()), |it| it.iter().map(find).collect());
    let mechanisms = mechanisms.filter(|it| !it.is_empty());
    Ok((
        table.name,
        (mechanisms.ok_or_else(|| format!("mechanisms must be some of {}", known.join(", ")))?, password),
    ))
}

fn acls(table: AclTable) -> Result<Vec<Acl>, String> {
    let wrong = |key: &str, word: &str| format!("no {key} is called {word}");
    let permission =
        code_of(table.permission.as_deref().unwrap_or("allow"), Permission::from_code, Permission::name);
    let permission = permission.ok_or("permission must be allow or deny")?;
    let pattern_type =
        code_of(table.pattern.as_deref().unwrap_or("literal"), PatternType::from_code, PatternType::name);
    let pattern_type = pattern_type.ok_or("pattern must be literal or prefixed")?;
    let resource_type = code_of(&table.resource, ResourceType::from_code, ResourceType::name);
    let resource_type = resource_type.ok_or_else(|| wrong("type of resource", &table.resource))?;
    let name = match (table.name, resource_type == ResourceType::Cluster.code()) {
        (Some(name), true) if name != CLUSTER_NAME => {
            return Err("an ACL for the cluster needs no name".to_owned());
        }
        (_, true) => CLUSTER_NAME.to_owned(),
        (name, false) => {
            name.filter(|it| !it.trim().is_empty()).ok_or("the resource needs a name; * means all")?
        }
    };
    if table.operations.is_empty() {
        return Err("operations is empty".to_owned());
    }
    let (pattern, host) =
        (Pattern { resource_type, name, pattern_type }, table.host.unwrap_or_else(|| "*".to_owned()));
    let acl = |word: &String| {
        let operation = code_of(word, AclOperation::from_code, AclOperation::name)
            .ok_or_else(|| wrong("operation", word))?;
        Ok(Acl {
            principal: table.principal.clone(),
            pattern: pattern.clone(),
            operation,
            permission,
            host: host.clone(),
        })
    };
    table.operations.iter().map(acl).collect()
}

fn quota(table: QuotaTable) -> Result<(Entity, Quotas), String> {
    let named =
        ENTITY_TYPES.into_iter().zip([table.user, table.client_id, table.ip]).filter(|it| it.1.is_some());
    let mut entity: Entity = named.map(|(kind, name)| (kind.to_owned(), name)).collect();
    for kind in table.default_for {
        if !ENTITY_TYPES.contains(&kind.as_str()) || entity.insert(kind, None).is_some() {
            return Err("default-for lists those of user, client-id and ip that have no name here".to_owned());
        }
    }
    if entity.is_empty() {
        return Err("a quota needs a user, a client-id, an ip or default-for".to_owned());
    }
    let limit = |(name, text): (String, String)| parse_value(&name, &text).map(|value| (name, value));
    Ok((entity, settings(table.limits)?.into_iter().map(limit).collect::<Result<_, _>>()?))
}

fn subject(table: SubjectTable) -> Result<(String, Subject), String> {
    let SubjectTable { name, references, .. } = table;
    let name = qualify(".", &name).to_string();
    if name.is_empty() {
        return Err("a subject needs a name".to_owned());
    }
    let named_type = table.schema_type.as_deref().map(schema_type).transpose()?;
    let (schema, usual_type) = match (table.schema, table.schema_file) {
        (Some(text), None) => (Some(SchemaText::Inline(text.replace("\r\n", "\n"))), Some(SchemaType::Avro)),
        (None, Some(path)) => (Some(SchemaText::File(path.clone())), type_of_file(&path)),
        (None, None) if named_type.is_none() && references.is_empty() => (None, Some(SchemaType::Avro)),
        _ => return Err(format!("subject {name} needs either schema or schema-file")),
    };
    let schema_type =
        named_type.or(usual_type).ok_or("the extension isn't .avsc, .proto or .json, so type is needed")?;
    Ok((
        name,
        Subject { schema, schema_type, references, level: table.level.as_deref().map(level).transpose()? },
    ))
}
