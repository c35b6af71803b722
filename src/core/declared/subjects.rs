//! The subjects of a schema registry in a file.

use super::{Copies, Declaration};
use ringlog_base::{SortedMap, SortedSet};
use ringlog_registry::{SchemaType, context_of, qualify, topic_of};
use serde::{Deserialize, Serialize};

const LEVELS: [&str; 7] =
    ["NONE", "BACKWARD", "FORWARD", "FULL", "BACKWARD_TRANSITIVE", "FORWARD_TRANSITIVE", "FULL_TRANSITIVE"];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subject {
    /// Without it, producers register the schemas.
    pub schema: Option<SchemaText>,
    pub schema_type: SchemaType,
    pub references: Vec<Reference>,
    /// Without it, the subject keeps its level.
    pub level: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SchemaText {
    /// A path, relative to the TOML file's folder.
    File(String),
    Inline(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reference {
    pub name: String,
    pub subject: String,
    /// Without it, the version with the file's schema for that subject, or else the latest.
    pub version: Option<i32>,
}

impl Reference {
    /// The subject with its context, which by default is that of the subject that refers to it.
    #[must_use]
    pub fn qualified(&self, referrer: &str) -> String {
        qualify(context_of(referrer), &self.subject).to_string()
    }
}

/// # Errors
/// The word names no compatibility level.
pub fn level(word: &str) -> Result<String, String> {
    let level = word.to_uppercase().replace('-', "_");
    if LEVELS.contains(&level.as_str()) {
        Ok(level)
    } else {
        Err(format!("the levels are {}", LEVELS.join(", ")))
    }
}

/// # Errors
/// The word is neither a type nor the extension of one.
pub fn schema_type(word: &str) -> Result<SchemaType, String> {
    match word.to_lowercase().as_str() {
        "avro" | "avsc" => Ok(SchemaType::Avro),
        "protobuf" | "proto" => Ok(SchemaType::Protobuf),
        "json" => Ok(SchemaType::Json),
        _ => Err("the types are avro, protobuf and json".to_owned()),
    }
}

#[must_use]
pub fn type_of_file(path: &str) -> Option<SchemaType> {
    schema_type(path.rsplit_once('.')?.1).ok()
}

/// Orders keys so that each follows those that it needs. Needs that aren't among the keys, or close a cycle, don't count.
pub fn dependency_order<K: Ord + Clone>(keys: &SortedSet<K>, needs: impl Fn(&K) -> Vec<K>) -> Vec<K> {
    let (mut seen, mut order) = (SortedSet::new(), Vec::new());
    // Each key is met twice: before its needs, and after them.
    let mut pending = Vec::from_iter(keys.iter().rev().map(|key| (key.clone(), false)));
    while let Some((key, is_ready)) = pending.pop() {
        if is_ready {
            order.push(key);
        } else if keys.contains(&key) && seen.insert(key.clone()) {
            let needed = needs(&key);
            pending.push((key, true));
            pending.extend(needed.into_iter().map(|key| (key, false)));
        }
    }
    order
}

/// The subjects to delete, each before those that it refers to. `has` maps a registry's subjects to those that their versions
/// refer to. What the file names or leaves unmanaged stays, and so do the copies, and all that these refer to.
#[must_use]
pub fn surplus_subjects(
    file: &Declaration,
    copies: &Copies,
    has: &SortedMap<String, Vec<String>>,
) -> Vec<String> {
    let Some(wanted) = &file.subjects else { return Vec::new() };
    let is_unmanaged = |name: &&String| {
        copies.has_subject(name) || file.unmanaged_topics.iter().any(|it| topic_of(name).starts_with(it))
    };
    let mut kept = Vec::from_iter(has.keys().filter(is_unmanaged).chain(wanted.keys()).cloned());
    for (name, subject) in wanted {
        kept.extend(subject.value.references.iter().map(|it| it.qualified(name)));
    }
    let mut surplus = SortedSet::from_iter(has.keys().cloned());
    while let Some(name) = kept.pop() {
        if surplus.remove(&name) {
            kept.extend(has[&name].iter().cloned());
        }
    }
    dependency_order(&surplus, |name| has[name].clone()).into_iter().rev().collect()
}
