//! The registry's state and its indexes. The maps are persistent, so a clone costs a few counters.

use crate::names::{Context, Name, SchemaKey, context_of, context_scope, qualify};
use crate::schema::{Guid, Schema};
use ringlog_base::digest::DigestKey;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;

/// A change copies one chunk of each map that it touches.
type Map<K, V> = immutable_chunkmap::map::Map<K, V, 64>;
type Set<K> = immutable_chunkmap::set::Set<K, 64>;

/// A node has a text in the quorum's state, in the shards' state and in the log's snapshot, and once more while it writes one.
const TEXT_COPIES: usize = 4;
/// The memory of an entry in all copies of the maps, apart from its texts.
const ENTRY_BYTES: usize = 400;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    pub number: i32,
    pub id: i32,
    /// Whether it was soft-deleted. Its ID still resolves.
    pub is_deleted: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Mode {
    #[default]
    ReadWrite,
    ReadOnly,
    /// As the mode of a context, it overrides those of the subjects.
    #[serde(rename = "READONLY_OVERRIDE")]
    ReadOnlyOverride,
    Import,
}

/// A committed change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    Schema {
        key: SchemaKey,
        schema: Arc<Schema>,
    },
    /// Deletes a schema for good. Only a schema with this GUID can have the ID again.
    Retire {
        key: SchemaKey,
        guid: Guid,
    },
    Version {
        subject: Name,
        version: Version,
    },
    RemoveVersion {
        subject: Name,
        number: i32,
    },
    /// `config` is the JSON object of the scope's own settings.
    Config {
        scope: Name,
        config: Option<Name>,
    },
    Mode {
        scope: Name,
        mode: Option<Mode>,
    },
    /// New IDs come from the range above this one, in all contexts (`ranges`).
    IdFloor(i32),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Meaning {
    Schema(Arc<Schema>),
    Retired(Guid),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Registry {
    /// Every ID that was ever given.
    ids: Map<SchemaKey, Meaning>,
    versions: Map<(Name, i32), Version>,
    configs: Map<Name, Name>,
    modes: Map<Name, Mode>,
    id_floor: i32,
    id_bound: i32,
    digest: u64,
    /// For each subject with a version, the exclusive or of its versions' fingerprints.
    subjects: Map<Name, u64>,
    by_guid: Set<(Guid, SchemaKey)>,
    /// The subjects and versions that have each ID.
    holders: Set<(SchemaKey, Name, i32)>,
    /// The schemas that refer to each subject and version.
    referrers: Set<(Name, i32, SchemaKey)>,
    memory_bytes: usize,
}

impl Registry {
    #[must_use]
    #[inline]
    pub fn schema(&self, key: &SchemaKey) -> Option<&Arc<Schema>> {
        match self.ids.get(key)? {
            Meaning::Schema(schema) => Some(schema),
            Meaning::Retired(_) => None,
        }
    }

    pub(crate) fn meaning(&self, key: &SchemaKey) -> Option<&Meaning> {
        self.ids.get(key)
    }

    /// The IDs that have this GUID, sorted by context and number.
    pub fn keys_of(&self, guid: Guid) -> impl Iterator<Item = &SchemaKey> {
        let from = self.by_guid.range((guid, first_key())..);
        from.take_while(move |(other, _)| *other == guid).map(|(_, key)| key)
    }

    /// The highest of these IDs that a context has, or had.
    #[must_use]
    pub fn highest_id(&self, context: &str, ids: Range<i32>) -> Option<i32> {
        let key = |id| SchemaKey { context: context.into(), id };
        self.ids.range(key(ids.start)..key(ids.end)).next_back().map(|(key, _)| key.id)
    }

    /// The highest ID that any context has or had, or 0.
    #[must_use]
    pub fn id_bound(&self) -> i32 {
        self.id_bound
    }

    #[must_use]
    pub fn id_floor(&self) -> i32 {
        self.id_floor
    }

    /// The subjects that begin with `prefix` and have a version, which may be soft-deleted. They are sorted.
    pub fn subjects<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a Name> {
        let from = self.subjects.range::<Name, _>(Name::from(prefix)..);
        from.map(|(name, _)| name).take_while(move |name| name.starts_with(prefix))
    }

    /// The contexts that have a subject, besides the default context. The time grows only with their number.
    pub fn contexts(&self) -> impl Iterator<Item = &str> {
        let first_from = move |mut from: String| loop {
            let (name, _) = self.subjects.range::<Name, _>(Name::from(from)..).next()?;
            match context_of(name) {
                _ if !name.starts_with(":.") => return None,
                "." => from = format!("{name}\0"),
                context => return Some(context),
            }
        };
        // A semicolon is the character after the colon.
        std::iter::successors(first_from(":.".to_owned()), move |last| first_from(format!(":{last};")))
    }

    /// The versions of a subject in ascending order, with the soft-deleted ones.
    pub fn versions(&self, subject: &str) -> impl DoubleEndedIterator<Item = Version> + use<'_> {
        let subject = Name::from(subject);
        self.versions.range((subject.clone(), i32::MIN)..=(subject, i32::MAX)).map(|(_, version)| *version)
    }

    #[must_use]
    pub fn version(&self, subject: &str, number: i32) -> Option<Version> {
        self.versions.get(&(Name::from(subject), number)).copied()
    }

    /// The subjects and versions that have an ID, with the soft-deleted ones. They are sorted.
    pub fn holders<'a>(&'a self, key: &SchemaKey) -> impl Iterator<Item = (&'a Name, Version)> + use<'a> {
        let (from, key) = (self.holders.range((key.clone(), Name::default(), i32::MIN)..), key.clone());
        from.take_while(move |(other, ..)| *other == key).filter_map(|(_, subject, number)| {
            Some((subject, *self.versions.get(&(subject.clone(), *number))?))
        })
    }

    /// The version of a subject that has an ID: the newest live one, or else the newest.
    #[must_use]
    pub fn version_with_id(&self, subject: &Name, id: i32) -> Option<Version> {
        let at = |number| (SchemaKey::of(subject, id), subject.clone(), number);
        let numbers = self.holders.range(at(i32::MIN)..=at(i32::MAX));
        numbers.filter_map(|it| self.version(subject, it.2)).max_by_key(|it| !it.is_deleted)
    }

    /// The subjects that begin with `prefix` and have an ID, in a version that may be soft-deleted. They are sorted.
    pub fn subjects_with<'a>(
        &'a self,
        key: &'a SchemaKey,
        prefix: &'a Name,
    ) -> impl Iterator<Item = &'a Name> {
        let from = self.holders.range((key.clone(), prefix.clone(), i32::MIN)..);
        from.take_while(move |it| it.0 == *key && it.1.starts_with(&**prefix)).map(|(_, subject, _)| subject)
    }

    /// The schemas that refer to a version.
    pub fn referrers<'a>(
        &'a self,
        subject: &str,
        number: i32,
    ) -> impl Iterator<Item = &'a SchemaKey> + use<'a> {
        let subject = Name::from(subject);
        let from = self.referrers.range((subject.clone(), number, first_key())..);
        from.take_while(move |it| it.0 == subject && it.1 == number).map(|(.., key)| key)
    }

    /// The JSON object of a scope's own settings.
    #[must_use]
    pub fn config(&self, scope: &str) -> Option<&str> {
        self.configs.get(scope).map(|config| &**config)
    }

    #[must_use]
    pub fn mode(&self, scope: &str) -> Option<Mode> {
        self.modes.get(scope).copied()
    }

    /// The scopes that have settings of their own.
    pub fn scopes_with_config(&self) -> impl Iterator<Item = &Name> {
        self.configs.into_iter().map(|(scope, _)| scope)
    }

    /// The scopes that have a mode of their own.
    pub fn scopes_with_mode(&self) -> impl Iterator<Item = &Name> {
        self.modes.into_iter().map(|(scope, _)| scope)
    }

    /// Changes whenever the subject's versions do, or the settings or the mode of the subject or of its context.
    #[must_use]
    pub fn fingerprint(&self, subject: &str) -> u64 {
        let (versions, context) =
            (self.subjects.get(subject).unwrap_or(&0), context_scope(context_of(subject)));
        let modes = [subject, &context].map(|scope| self.mode(scope).map_or(u8::MAX, |mode| mode as u8));
        let [own, inherited] = [subject, &context].map(|scope| self.config(scope).unwrap_or("").as_bytes());
        fingerprint(&[&versions.to_be_bytes(), &modes, own, inherited])
    }

    /// Changes whenever a version or a setting does.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// The number of versions, with the soft-deleted ones.
    #[must_use]
    pub fn version_count(&self) -> usize {
        self.versions.len()
    }

    /// An estimate of what the registry costs each node.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.memory_bytes == 0
    }

    /// The edits that make this state out of an empty one. The schemas come before their versions.
    pub fn edits(&self) -> impl Iterator<Item = Edit> {
        let ids = self.ids.into_iter().map(|(key, meaning)| match meaning {
            Meaning::Schema(schema) => Edit::Schema { key: key.clone(), schema: schema.clone() },
            Meaning::Retired(guid) => Edit::Retire { key: key.clone(), guid: *guid },
        });
        let versions = self.versions.into_iter();
        let (configs, modes) = (self.configs.into_iter(), self.modes.into_iter());
        ids.chain(versions.map(|((subject, _), it)| Edit::Version { subject: subject.clone(), version: *it }))
            .chain(configs.map(|(scope, it)| Edit::Config { scope: scope.clone(), config: Some(it.clone()) }))
            .chain(modes.map(|(scope, it)| Edit::Mode { scope: scope.clone(), mode: Some(*it) }))
            .chain((self.id_floor > 0).then_some(Edit::IdFloor(self.id_floor)))
    }

    pub fn apply(&mut self, edit: &Edit) {
        match edit {
            Edit::Schema { key, schema } => self.set_meaning(key, Meaning::Schema(schema.clone())),
            Edit::Retire { key, guid } => self.set_meaning(key, Meaning::Retired(*guid)),
            Edit::Version { subject, version } => {
                self.remove_version(subject, version.number);
                self.add_version(subject, *version);
            }
            Edit::RemoveVersion { subject, number } => self.remove_version(subject, *number),
            Edit::Config { scope, config } => {
                let digest = |config: &Name| fingerprint(&[scope.as_bytes(), config.as_bytes()]);
                if let Some(new) = config {
                    self.memory_bytes += entry_bytes(scope.len() + new.len());
                    self.digest ^= digest(new);
                }
                if let Some(old) = replace(&mut self.configs, scope, config.clone()) {
                    self.memory_bytes -= entry_bytes(scope.len() + old.len());
                    self.digest ^= digest(&old);
                }
            }
            Edit::Mode { scope, mode } => {
                let bytes = |_| entry_bytes(scope.len());
                self.memory_bytes += mode.map_or(0, bytes);
                self.memory_bytes -= replace(&mut self.modes, scope, *mode).map_or(0, bytes);
            }
            Edit::IdFloor(id) => self.id_floor = *id,
        }
    }

    fn set_meaning(&mut self, key: &SchemaKey, meaning: Meaning) {
        let referred = |schema: &Schema| -> Vec<_> {
            let references = schema.references.iter();
            references.map(|it| (qualify(&key.context, &it.subject), it.version, key.clone())).collect()
        };
        self.id_bound = self.id_bound.max(key.id);
        self.memory_bytes += meaning.memory_bytes(key);
        if let Some(old) = self.ids.insert_cow(key.clone(), meaning.clone()) {
            self.memory_bytes -= old.memory_bytes(key);
            if let Meaning::Schema(old) = old {
                self.by_guid.remove_cow(&(old.guid, key.clone()));
                referred(&old).iter().for_each(|it| _ = self.referrers.remove_cow(it));
            }
        }
        if let Meaning::Schema(schema) = meaning {
            self.by_guid.insert_cow((schema.guid, key.clone()));
            referred(&schema).into_iter().for_each(|it| _ = self.referrers.insert_cow(it));
        }
    }

    fn add_version(&mut self, subject: &Name, version: Version) {
        // All versions of a subject share one copy of its name.
        let known = self.subjects.get_full(subject).map(|(name, sum)| (name.clone(), *sum));
        let (subject, sum) = known.unwrap_or_else(|| (subject.clone(), 0));
        self.memory_bytes += entry_bytes(subject.len());
        self.holders.insert_cow((SchemaKey::of(&subject, version.id), subject.clone(), version.number));
        self.versions.insert_cow((subject.clone(), version.number), version);
        let fingerprint = version.fingerprint(&subject);
        self.digest ^= fingerprint;
        self.subjects.insert_cow(subject, sum ^ fingerprint);
    }

    fn remove_version(&mut self, subject: &Name, number: i32) {
        let Some(&version) = self.versions.get(&(subject.clone(), number)) else { return };
        self.versions.remove_cow(&(subject.clone(), number));
        self.memory_bytes -= entry_bytes(subject.len());
        self.holders.remove_cow(&(SchemaKey::of(subject, version.id), subject.clone(), number));
        let fingerprint = version.fingerprint(subject);
        self.digest ^= fingerprint;
        let sum = self.subjects.get(subject).map(|sum| sum ^ fingerprint);
        let has_versions = self.versions(subject).next().is_some();
        replace(&mut self.subjects, subject, if has_versions { sum } else { None });
    }
}

impl Version {
    fn fingerprint(self, subject: &str) -> u64 {
        let words = [self.number, self.id, i32::from(self.is_deleted)].map(i32::to_be_bytes);
        fingerprint(&[words.as_flattened(), subject.as_bytes()])
    }
}

impl Meaning {
    fn memory_bytes(&self, key: &SchemaKey) -> usize {
        match self {
            Meaning::Schema(schema) => {
                entry_bytes(key.context.len() + schema.text_bytes()) + ENTRY_BYTES * schema.references.len()
            }
            Meaning::Retired(_) => entry_bytes(key.context.len()) / 2,
        }
    }
}

/// Every node must compute the same value, so the key is public. Whoever could forge one may change the subject anyway.
fn fingerprint(parts: &[&[u8]]) -> u64 {
    let mut digest = DigestKey::new([0, 0]).begin();
    for part in parts {
        digest.update(&(part.len() as u64).to_be_bytes());
        digest.update(part);
    }
    digest.end() as u64
}

fn entry_bytes(text_bytes: usize) -> usize {
    ENTRY_BYTES + TEXT_COPIES * text_bytes
}

fn first_key() -> SchemaKey {
    SchemaKey { context: Context::default(), id: i32::MIN }
}

/// Sets or removes a value, and returns the old one.
fn replace<V: Clone>(map: &mut Map<Name, V>, name: &Name, value: Option<V>) -> Option<V> {
    match value {
        Some(value) => map.insert_cow(name.clone(), value),
        None => map.remove_cow(name),
    }
}
