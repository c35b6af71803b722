//! What a topic's settings demand of the schemas of its keys and values.

use crate::Topic;
use ringlog_base::SortedMap;
use ringlog_conf::topic::SCHEMA_KEYS;
use ringlog_registry::{Name, Registry, SchemaKey, context_of, qualify};
use std::fmt;

const PREFIX: &str = SCHEMA_KEYS[2];
const SUFFIXES: [&str; 2] = ["-key", "-value"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Validation {
    Count,
    Id,
    Payload,
}

impl Validation {
    pub(crate) fn of(configs: &SortedMap<String, String>, setting: &str) -> Option<Self> {
        match configs.get(setting)?.as_str() {
            "count" => Some(Validation::Count),
            "id" => Some(Validation::Id),
            "payload" => Some(Validation::Payload),
            _ => None,
        }
    }
}

/// What a topic demands of either its keys or its values. It is displayed as the subjects that it accepts.
#[derive(Debug)]
pub struct Demand {
    /// The name of the setting.
    pub setting: &'static str,
    validation: Validation,
    /// The qualified subject, or the prefix of the subjects.
    subject: Name,
    /// With a prefix, the suffix of the subjects that belong to the other part of the records.
    excluded_suffix: Option<&'static str>,
}

impl Topic {
    #[must_use]
    #[inline]
    pub fn has_demands(&self) -> bool {
        !self.configs.is_empty()
            && SCHEMA_KEYS[..2].iter().any(|name| Validation::of(&self.configs, name).is_some())
    }

    /// The qualified value of `schema.subject.prefix`.
    #[must_use]
    pub fn subject_prefix(&self) -> Option<Name> {
        self.configs.get(PREFIX).filter(|it| !it.is_empty()).map(|prefix| qualify(".", prefix))
    }

    /// The demands on keys and on values.
    #[must_use]
    pub fn demands(&self) -> [Option<Demand>; 2] {
        [0, 1].map(|part| {
            Validation::of(&self.configs, SCHEMA_KEYS[part]).map(|it| Demand::new(self, part, it))
        })
    }
}

impl Demand {
    fn new(topic: &Topic, part: usize, validation: Validation) -> Self {
        let (subject, excluded_suffix) = match topic.subject_prefix() {
            Some(prefix) => (prefix, Some(SUFFIXES[1 - part])),
            None => ([&*topic.name, SUFFIXES[part]].concat().into(), None),
        };
        Demand { setting: SCHEMA_KEYS[part], validation, subject, excluded_suffix }
    }

    /// Whether a batch with an invalid record is refused.
    #[must_use]
    pub fn refuses(&self) -> bool {
        self.validation != Validation::Count
    }

    #[must_use]
    pub fn checks_payloads(&self) -> bool {
        self.validation != Validation::Id
    }

    /// A record's ID, in the context of the subjects.
    #[must_use]
    pub fn key(&self, id: i32) -> SchemaKey {
        SchemaKey::of(&self.subject, id)
    }

    /// Whether the ID is a version of one of the subjects. Soft-deleted versions count, because producers still have them.
    #[must_use]
    pub fn accepts(&self, registry: &Registry, key: &SchemaKey) -> bool {
        registry.subjects_with(key, &self.subject).any(|subject| self.covers(subject))
    }

    pub(crate) fn covers(&self, subject: &str) -> bool {
        let Some(suffix) = self.excluded_suffix else { return subject == &*self.subject };
        // The empty prefix of the default context also begins the subjects of other contexts.
        subject.starts_with(&*self.subject)
            && context_of(subject) == context_of(&self.subject)
            && !subject.ends_with(suffix)
    }
}

impl fmt::Display for Demand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.excluded_suffix {
            Some(suffix) => {
                write!(f, "a subject that begins with \"{}\" and doesn't end in {suffix}", self.subject)
            }
            None => write!(f, "the subject {}", self.subject),
        }
    }
}
