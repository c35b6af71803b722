//! Reads a schema by its ID or GUID.

use crate::call::{Call, action, denial};
use crate::inquiry::Specimen;
use crate::outcome::{Code, Decided, Object, json_string};
use ringlog_languages::Form;
use ringlog_registry::{Name, Schema, SchemaKey, SchemaType, Version, context_of, qualify, topic_of};
use serde_json::json;
use std::sync::Arc;

impl<'a> Call<'a> {
    pub(crate) fn get_id(&self, id: &str) -> Decided<String> {
        let (subject, version) = self.holder(id)?;
        let mut object = self.version_object(&subject, version)?;
        if self.target.flag("fetchMaxId") {
            let highest = self.registry.highest_id(context_of(&subject), version.id..i32::MAX);
            object = object.with("maxId", &highest.unwrap_or(version.id).to_string());
        }
        Ok(object.end())
    }

    pub(crate) fn get_id_text(&self, id: &str) -> Decided<String> {
        let (subject, version) = self.holder(id)?;
        Ok(self.formatted(&subject, version.id, self.schema_of(&subject, version))?.to_owned())
    }

    pub(crate) fn get_id_subjects(&self, id: &str) -> Decided<String> {
        let mut holders = self.listed_holders(id)?;
        holders.dedup_by_key(|(subject, _)| *subject);
        self.target.page(holders.into_iter(), |(subject, _)| json_string(subject))
    }

    pub(crate) fn get_id_versions(&self, id: &str) -> Decided<String> {
        self.target.page(self.listed_holders(id)?.into_iter(), |(subject, version)| {
            json!({"subject": **subject, "version": version.number}).to_string()
        })
    }

    pub(crate) fn get_guid(&self, guid: &str) -> Decided<String> {
        let (subject, version) = self.guid_holders(guid, 1)?[0];
        let schema = self.schema_of(subject, version);
        let object = Object::default().with_schema(schema, self.formatted(subject, version.id, schema)?);
        Ok(object.with("deleted", &version.is_deleted.to_string()).end())
    }

    pub(crate) fn get_guid_ids(&self, guid: &str) -> Decided<String> {
        self.target.page(self.guid_holders(guid, usize::MAX)?.into_iter(), |(subject, version)| {
            json!({"context": context_of(subject), "id": version.id}).to_string()
        })
    }

    pub(crate) fn version_object(&self, subject: &str, version: Version) -> Decided<Object> {
        let schema = self.schema_of(subject, version);
        let text = self.formatted(subject, version.id, schema)?;
        let object = Object::default().with_version(subject, version);
        if schema.references.is_empty() || self.target.value("referenceFormat") != Some("qualified") {
            return Ok(object.with_schema(schema, text));
        }
        let mut schema = Schema::clone(schema);
        schema.references.iter_mut().for_each(|it| it.subject = qualify(context_of(subject), &it.subject));
        Ok(object.with_schema(&schema, text))
    }

    /// The text of a stored schema in the format that the request names.
    pub(crate) fn formatted(&self, subject: &str, id: i32, schema: &'a Arc<Schema>) -> Decided<&'a str> {
        let form =
            match (self.target.value("format").map(str::to_ascii_lowercase).as_deref(), schema.schema_type) {
                (Some("serialized"), SchemaType::Protobuf) => Form::Serialized,
                (Some("resolved"), SchemaType::Avro) if !schema.references.is_empty() => Form::Resolved,
                _ => return Ok(&schema.text),
            };
        match self.print(Specimen::stored(SchemaKey::of(subject, id), schema), false, &[form])? {
            Ok(facts) => Ok(&facts.text),
            Err(why) => {
                Err(Code::BadSchema.stop(format!("The schema {id} can't be given in this format. {why}")))
            }
        }
    }

    /// A readable version with the ID. The parameter `subject` chooses the context, and the version if that subject has one.
    fn holder(&self, id: &str) -> Decided<(Name, Version)> {
        let id: i32 = id.parse().map_err(|_| Code::NoRoute.stop("An ID is a whole number."))?;
        let name = &*self.in_topics_context(self.target.value("subject").unwrap_or_default());
        let held_by = |subject: Name| {
            let version = self.registry.version_with_id(&subject, id)?;
            self.may_read(&subject).then_some((subject, version))
        };
        let mut subject = self.qualify(name);
        if !name.is_empty() {
            subject = self.alias_of(&subject).unwrap_or(subject);
            if let Some(holder) = held_by(subject.clone()) {
                return Ok(holder);
            }
            if let Some(holder) = self.other_contexts(name).find_map(|it| held_by(qualify(it, name))) {
                // The default context goes first, and may be about to get the same ID.
                return self.fresh().map(|()| holder);
            }
        }
        let mut key = SchemaKey::of(&subject, id);
        if self.registry.schema(&key).is_none() {
            self.fresh()?;
            // An ID that this context may have deleted must not turn into another context's schema.
            let is_unused = self.registry.highest_id(&key.context, id..i32::MAX).is_none();
            let mut others = self.other_contexts(name).map(|it| SchemaKey { context: it.into(), id });
            key = match others.find(|key| self.registry.schema(key).is_some()) {
                Some(other) if is_unused => other,
                _ => return Err(Code::NoSchema.stop(format!("Schema {id} not found."))),
            };
        }
        if let Some((subject, version)) = self.readable_holder(&key) {
            return Ok((subject.clone(), version));
        }
        self.fresh()?;
        Err(denial(action::READ, &format!("ID {id}"), &format!("You may read no subject with the ID {id}.")))
    }

    /// A topic's prefix names the context of its records' IDs. Their readers send only the topic's subject.
    fn in_topics_context(&self, subject: &str) -> Name {
        match self.rights.subject_prefix(topic_of(subject)) {
            Some(prefix) if self.target.context.is_none() => qualify(context_of(&prefix), subject),
            _ => subject.into(),
        }
    }

    /// The contexts in which a read looks as well, if the client has named none.
    pub(crate) fn other_contexts(&self, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        let is_unqualified = self.target.context.is_none() && !name.starts_with(":.");
        is_unqualified.then(|| self.registry.contexts()).into_iter().flatten()
    }

    /// It prefers a live version.
    pub(crate) fn readable_holder(&self, key: &SchemaKey) -> Option<(&'a Name, Version)> {
        let mut deleted = None;
        for (subject, version) in self.registry.holders(key) {
            if !version.is_deleted && self.may_read(subject) {
                return Some((subject, version));
            }
            if deleted.is_none() && version.is_deleted && self.may_read(subject) {
                deleted = Some((subject, version));
            }
        }
        deleted
    }

    fn listed_holders(&self, id: &str) -> Decided<Vec<(&'a Name, Version)>> {
        let (subject, version) = self.holder(id)?;
        let holders = self.registry.holders(&SchemaKey::of(&subject, version.id));
        Ok(holders
            .filter(|(subject, it)| self.target.shows(it.is_deleted) && self.may_read(subject))
            .collect())
    }

    /// A readable version for each of the first IDs with the GUID. There is at least one.
    fn guid_holders(&self, text: &str, count: usize) -> Decided<Vec<(&'a Name, Version)>> {
        let guid = text.parse().ok().filter(|guid| self.registry.keys_of(*guid).next().is_some());
        let guid = guid.ok_or_else(|| Code::NoSchema.stop(format!("Schema {text} not found.")))?;
        let holders = self.registry.keys_of(guid).filter_map(|key| self.readable_holder(key));
        let holders = Vec::from_iter(holders.take(count));
        if holders.is_empty() {
            self.fresh()?;
            let message = format!("You may read no subject with the GUID {guid}.");
            return Err(denial(action::READ, &format!("GUID {guid}"), &message));
        }
        Ok(holders)
    }
}
