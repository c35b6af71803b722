//! Reads and lists contexts, subjects and their versions.

use crate::call::{Call, action, enclosing, no_subject, no_version, version_number};
use crate::contract::Contract;
use crate::outcome::{Code, Decided, Object, json_string};
use crate::protocol::Access;
use ringlog_base::SortedMap;
use ringlog_registry::{Name, Version, context_of, context_scope, qualify};

/// As the context of a prefix, it stands for all contexts.
const ALL_CONTEXTS: &str = ":*:";

impl<'a> Call<'a> {
    pub(crate) fn get_contexts(&self) -> Decided<String> {
        let is_readable = |context: &&str| {
            let scope = context_scope(context);
            self.may_read(&scope) || self.registry.subjects(&scope).any(|subject| self.may_read(subject))
        };
        let prefix = self.target.value("contextPrefix").unwrap_or_default();
        let contexts = ["."].into_iter().chain(self.registry.contexts().filter(is_readable));
        self.target.page(contexts.filter(|context| context.starts_with(prefix)), json_string)
    }

    pub(crate) fn get_subjects(&self) -> Decided<String> {
        let subjects = self.listed_subjects(ALL_CONTEXTS).into_iter();
        let shown = subjects.filter(|it| self.target.shows(self.live_versions(it).next_back().is_none()));
        self.target.page(shown, |subject| json_string(&subject))
    }

    pub(crate) fn get_schemas(&self) -> Decided<String> {
        let mut aliases: SortedMap<Name, Vec<String>> = SortedMap::new();
        if self.target.flag("aliases") {
            for alias in self.registry.scopes_with_config().filter(|it| self.may_read(it)) {
                if let Some(subject) = self.alias_of(alias) {
                    aliases.entry(subject).or_default().push(alias.to_string());
                }
            }
        }
        let rule_type = self.target.value("ruleType").filter(|it| !it.is_empty());
        let subjects = self.listed_subjects("");
        let versions = subjects.iter().flat_map(|subject| {
            let mut versions = self.shown_versions(subject);
            if self.target.flag("latestOnly") {
                versions = Vec::from_iter(versions.pop());
            }
            versions.into_iter().map(move |version| (subject, version, self.schema_of(subject, version)))
        });
        let shown = versions.filter(|it| rule_type.is_none_or(|name| Contract::of(it.2).has_rule_type(name)));
        self.target.page(shown, |(subject, version, schema)| {
            let object = Object::default().with_version(subject, version).with_schema(schema, &schema.text);
            object.with_texts("aliases", aliases.get(subject).map_or(&[], Vec::as_slice)).end()
        })
    }

    pub(crate) fn get_versions(&self, name: &str) -> Decided<String> {
        let subject = self.subject_to_read(name)?;
        self.require(Access::Read, &subject, action::READ)?;
        self.require_versions(&subject)?;
        self.target.page(self.shown_versions(&subject).into_iter(), |version| version.number.to_string())
    }

    pub(crate) fn get_version(&self, name: &str, number: &str) -> Decided<String> {
        let (subject, version) = self.version_to_read(name, number)?;
        Ok(self.version_object(&subject, version)?.end())
    }

    pub(crate) fn get_version_text(&self, name: &str, number: &str) -> Decided<String> {
        let (subject, version) = self.version_to_read(name, number)?;
        Ok(self.formatted(&subject, version.id, self.schema_of(&subject, version))?.to_owned())
    }

    pub(crate) fn get_referrers(&self, name: &str, number: &str) -> Decided<String> {
        let (subject, version) = self.version_to_read(name, number)?;
        let referrers = self.registry.referrers(&subject, version.number);
        let shown = referrers
            .filter(|key| self.readable_holder(key).is_some_and(|it| self.target.shows(it.1.is_deleted)));
        self.target.page(shown, |key| key.id.to_string())
    }

    /// The latest version whose metadata has all the given properties.
    pub(crate) fn get_by_metadata(&self, name: &str) -> Decided<String> {
        let subject = self.subject_to_read(name)?;
        self.require(Access::Read, &subject, action::READ)?;
        self.require_versions(&subject)?;
        let wanted = Vec::from_iter(self.target.values("key").zip(self.target.values("value")));
        let version = self.shown_versions(&subject).into_iter().rfind(|version| {
            let contract = Contract::of(self.schema_of(&subject, *version));
            wanted.iter().all(|(key, value)| contract.property(key) == Some(value))
        });
        let missing = || Code::NoSchema.stop(format!("No version of {subject} has this metadata."));
        Ok(self.version_object(&subject, version.ok_or_else(missing)?)?.end())
    }

    /// The readable subjects that begin with the parameter `subjectPrefix`.
    fn listed_subjects(&self, default: &str) -> Vec<Name> {
        let prefix = self.target.value("subjectPrefix").unwrap_or(default);
        let rest = prefix.strip_prefix(ALL_CONTEXTS);
        let qualified = self.qualify(rest.unwrap_or(prefix));
        let mut subjects = match rest {
            Some(rest) if self.target.context.is_none() => {
                let all = self.registry.subjects("");
                Vec::from_iter(all.filter(|it| it[enclosing(it).len()..].starts_with(rest)))
            }
            _ => self
                .registry
                .subjects(&qualified)
                .filter(|it| context_of(it) == context_of(&qualified))
                .collect(),
        };
        subjects.retain(|subject| self.may_read(subject));
        subjects.into_iter().cloned().collect()
    }

    pub(crate) fn shown_versions(&self, subject: &str) -> Vec<Version> {
        self.registry.versions(subject).filter(|version| self.target.shows(version.is_deleted)).collect()
    }

    /// A subject whose versions are all soft-deleted exists only for those who ask for deleted ones.
    pub(crate) fn require_versions(&self, subject: &str) -> Decided<()> {
        let counts = |version: Version| !version.is_deleted || self.target.shows(true);
        if self.registry.versions(subject).rev().any(counts) { Ok(()) } else { Err(no_subject(subject)) }
    }

    /// If the default context lacks the subject, it is the first readable one of that name in another context.
    pub(crate) fn subject_to_read(&self, name: &str) -> Decided<Name> {
        let subject = self.subject(name);
        let exists = |subject: &str| self.registry.versions(subject).next().is_some();
        if !exists(&subject) {
            self.fresh()?;
            let mut others = self.other_contexts(name).map(|context| qualify(context, name));
            return Ok(others.find(|other| exists(other) && self.may_read(other)).unwrap_or(subject));
        }
        Ok(subject)
    }

    fn version_to_read(&self, name: &str, text: &str) -> Decided<(Name, Version)> {
        let number = version_number(text)?;
        let subject = self.subject_to_read(name)?;
        if !number.is_some_and(|number| self.may_read_version(&subject, number)) && !self.may_read(&subject) {
            // The schema that refers to it may be on its way.
            self.fresh()?;
            self.require(Access::Read, &subject, action::READ)?;
        }
        let is_shown = |version: &Version| self.target.shows(version.is_deleted);
        let version = match number {
            Some(number) => self.registry.version(&subject, number).filter(is_shown),
            // Clients send `deleted=true` with every read of a version, so `latest` prefers a live one.
            None => (self.live_versions(&subject).next_back())
                .or_else(|| self.registry.versions(&subject).rfind(is_shown)),
        };
        match version {
            Some(version) => Ok((subject, version)),
            None => Err(self.require_versions(&subject).err().unwrap_or_else(|| no_version(&subject, text))),
        }
    }
}
