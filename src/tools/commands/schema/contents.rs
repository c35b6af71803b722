//! Reads all that a registry has, by Confluent's REST API. Other registries have only parts of that API.

use ringlog_base::{Order, SortedMap, SortedSet};
use ringlog_registry::{SchemaType, context_of, context_scope, qualify};
use ringlog_schemas::{RegistryClient, described, in_path};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The entries of a list that are asked for at once. A registry may send fewer.
const PAGE_ENTRIES: usize = 10_000;

pub(crate) type Object = serde_json::Map<String, Value>;

/// A subject and the number of a version.
pub(crate) type Place = (String, i32);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reference {
    pub(crate) name: String,
    pub(crate) subject: String,
    pub(crate) version: i32,
}

/// What an ID stands for.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Schema {
    #[serde(rename = "schema")]
    pub(crate) text: String,
    schema_type: Option<SchemaType>,
    references: Option<Vec<Reference>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rule_set: Option<Value>,
}

impl Schema {
    pub(crate) fn new(schema_type: SchemaType, text: String, references: Vec<Reference>) -> Self {
        Schema {
            text,
            schema_type: Some(schema_type),
            references: Some(references),
            metadata: None,
            rule_set: None,
        }
    }

    pub(crate) fn schema_type(&self) -> SchemaType {
        self.schema_type.unwrap_or_default()
    }

    pub(crate) fn references(&self) -> &[Reference] {
        self.references.as_deref().unwrap_or_default()
    }

    /// Whether it has metadata or rules.
    pub(crate) fn has_contract(&self) -> bool {
        self.metadata.is_some() || self.rule_set.is_some()
    }

    /// About the size of its JSON.
    pub(crate) fn bytes(&self) -> usize {
        let references = self.references().iter().map(|it| it.name.len() + it.subject.len() + 50);
        let others = self.metadata.iter().chain(&self.rule_set).map(|it| it.to_string().len());
        self.text.len() + references.chain(others).sum::<usize>()
    }

    /// Whether both read records in the same way.
    pub(crate) fn reads_like(&self, other: &Schema) -> bool {
        self.text == other.text
            && self.schema_type() == other.schema_type()
            && self.references() == other.references()
    }

    pub(crate) fn described(&self) -> String {
        let references = self.references().iter().map(|it| (&*it.name, &*it.subject, it.version));
        let [metadata, rules] =
            [&self.metadata, &self.rule_set].map(|it| it.as_ref().map(Value::to_string).unwrap_or_default());
        described(&self.text, references, &metadata, &rules)
    }
}

/// A version, as the REST API and the topic `_schemas` have it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Version {
    pub(crate) subject: String,
    pub(crate) version: i32,
    pub(crate) id: i32,
    #[serde(flatten)]
    pub(crate) schema: Schema,
    /// Older registries don't say it.
    pub(crate) deleted: Option<bool>,
    pub(crate) guid: Option<String>,
}

impl Version {
    pub(crate) fn place(&self) -> Place {
        (self.subject.clone(), self.version)
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.deleted == Some(true)
    }

    /// The versions that it refers to.
    pub(crate) fn needs(&self) -> impl Iterator<Item = Place> {
        let place =
            |it: &Reference| (qualify(context_of(&self.subject), &it.subject).to_string(), it.version);
        self.schema.references().iter().map(place)
    }
}

pub(crate) type Versions = SortedMap<Place, Version>;

/// The versions of one subject, in ascending order.
pub(crate) fn of_subject<'a>(
    all: &'a Versions,
    subject: &str,
) -> impl DoubleEndedIterator<Item = &'a Version> + use<'a> {
    all.range((subject.to_owned(), i32::MIN)..=(subject.to_owned(), i32::MAX)).map(|(_, version)| version)
}

#[derive(Debug, Default)]
pub(crate) struct Contents {
    pub(crate) versions: Versions,
    /// The own settings and modes of subjects and contexts. The default context has the empty name.
    pub(crate) configs: SortedMap<String, Object>,
    pub(crate) modes: SortedMap<String, Object>,
    /// The subjects that have or have had a version, as far as that is known.
    pub(crate) subjects: SortedSet<String>,
    /// The highest ID that is known to have been given.
    pub(crate) highest_id: i32,
}

/// The path of the `config` or the `mode` of a subject or context.
pub(crate) fn scope_path(kind: &str, scope: &str) -> Result<String, String> {
    Ok(if scope.is_empty() { format!("/{kind}") } else { format!("/{kind}/{}", in_path(scope)?) })
}

/// A version, which may be soft-deleted, or else the latest one.
pub(crate) fn version(
    client: &mut RegistryClient,
    subject: &str,
    number: Option<u32>,
) -> Result<Version, String> {
    let version = number.map_or_else(|| "latest".to_owned(), |it| format!("{it}?deleted=true"));
    Ok(client.get(&format!("/subjects/{}/versions/{version}", in_path(subject)?))?)
}

pub(crate) fn numbers(
    client: &mut RegistryClient,
    subject: &str,
    with_deleted: bool,
) -> Result<Vec<u32>, String> {
    let mut numbers: Vec<u32> =
        client.get(&format!("/subjects/{}/versions?deleted={with_deleted}", in_path(subject)?))?;
    numbers.order();
    Ok(numbers)
}

/// The versions of a subject, with one request for each.
pub(crate) fn versions_of(client: &mut RegistryClient, subject: &str) -> Result<Vec<Version>, String> {
    let live: Vec<u32> =
        client.find(&format!("/subjects/{}/versions", in_path(subject)?))?.unwrap_or_default();
    let (live, all) = (SortedSet::from_iter(live), numbers(client, subject, true)?);
    let read = |number| {
        Ok(Version { deleted: Some(!live.contains(&number)), ..version(client, subject, Some(number))? })
    };
    all.into_iter().map(read).collect()
}

/// Reads a list. Each page begins with the last entry of the one before. So a deletion in between, which would hide an entry,
/// is noticed, and so is a registry that doesn't page.
fn paged<T, K: Ord>(
    mut page: impl FnMut(usize) -> Result<Vec<T>, String>,
    key: fn(&T) -> K,
) -> Result<SortedMap<K, T>, String> {
    let (mut all, mut offset) = (SortedMap::new(), 0);
    loop {
        let (entries, known) = (page(offset)?, all.len());
        if known > 0 && !entries.first().is_some_and(|first| all.contains_key(&key(first))) {
            return Err("the registry has changed while it was read; repeat the command".to_owned());
        }
        let count = entries.len();
        all.extend(entries.into_iter().map(|entry| (key(&entry), entry)));
        if all.len() == known && count == PAGE_ENTRIES {
            return Err(format!("the registry lists only its first {count} entries"));
        }
        if all.len() == known {
            return Ok(all);
        }
        offset += count - 1;
    }
}

fn page<T: DeserializeOwned>(
    client: &mut RegistryClient,
    path: &str,
    offset: usize,
) -> Result<Option<Vec<T>>, String> {
    Ok(client.find(&format!("{path}&offset={offset}&limit={PAGE_ENTRIES}"))?)
}

/// All versions of all contexts, with the soft-deleted ones.
pub(crate) fn versions(client: &mut RegistryClient) -> Result<Versions, String> {
    let wrong = "the server has no list of subjects; check the URL of the schema registry";
    let subjects =
        paged(|offset| Ok(page(client, "/subjects?deleted=true", offset)?.ok_or(wrong)?), String::clone)?;
    let mut listed = |with_deleted: bool| {
        let path = format!("/schemas?subjectPrefix=:*:&deleted={with_deleted}");
        paged(|offset| Ok(page(client, &path, offset)?.unwrap_or_default()), Version::place)
    };
    let mut all = listed(true)?;
    if all.values().any(|it| it.deleted.is_none()) {
        let mut live = listed(false)?;
        // Karapace takes the flag to mean the opposite.
        if live.len() > all.len() {
            std::mem::swap(&mut live, &mut all);
        }
        all.iter_mut().for_each(|(place, it)| it.deleted = Some(!live.contains_key(place)));
    }
    let unlisted = Vec::from_iter(subjects.into_keys().filter(|it| of_subject(&all, it).next().is_none()));
    let rest = client.for_each(&unlisted, |client, subject| versions_of(client, subject))?;
    all.extend(rest.into_iter().flatten().map(|it| (it.place(), it)));
    Ok(all)
}

/// The own `config` or `mode` of those scopes that have one.
pub(crate) fn own(
    client: &RegistryClient,
    kind: &str,
    scopes: &[String],
) -> Result<SortedMap<String, Object>, String> {
    let found = client.for_each(scopes, |client, scope| Ok(client.find(&scope_path(kind, scope)?)?))?;
    Ok(scopes.iter().zip(found).filter_map(|(scope, it)| Some((scope.clone(), it?))).collect())
}

pub(crate) fn read(client: &mut RegistryClient) -> Result<Contents, String> {
    let versions = versions(client)?;
    let subjects = SortedSet::from_iter(versions.keys().map(|(subject, _)| subject.clone()));
    let contexts: Vec<String> = client.find("/contexts")?.unwrap_or_default();
    let contexts =
        contexts.iter().map(String::as_str).chain(subjects.iter().map(|it| context_of(it))).chain(["."]);
    let scopes = Vec::from_iter(
        SortedSet::from_iter(contexts.map(context_scope)).into_iter().chain(subjects.iter().cloned()),
    );
    let mut modes = own(client, "mode", &scopes)?;
    // Karapace answers for each subject with the registry's mode. As own modes, these would override a later change of that one.
    if subjects.iter().all(|it| modes.get(it) == modes.get(&context_scope(context_of(it)))) {
        modes.retain(|scope, _| !subjects.contains(scope));
    }
    Ok(Contents {
        configs: own(client, "config", &scopes)?,
        modes,
        highest_id: versions.values().map(|it| it.id).max().unwrap_or(0),
        versions,
        subjects,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(page: impl Fn(usize) -> std::ops::Range<usize>) -> Result<usize, String> {
        paged(|offset| Ok(page(offset).collect()), usize::clone).map(|all| all.len())
    }

    #[test]
    fn a_list_is_read_whole_or_not_at_all() {
        for total in [0, 1, 10, 11, 95] {
            assert_eq!(count(|offset| offset..total.min(offset + 10)), Ok(total), "short pages");
            assert_eq!(count(|_| 0..total), Ok(total), "no pages");
        }
        assert!(count(|_| 0..PAGE_ENTRIES).unwrap_err().contains("only its first"));
        let with_deletions = |offset| if offset == 0 { 0..10 } else { offset + 2..offset + 12 };
        assert!(count(with_deletions).unwrap_err().contains("has changed"));
    }
}
