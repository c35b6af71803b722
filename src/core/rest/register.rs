//! Registers a schema in a subject.

use crate::call::{Call, action, check_subject, enclosing};
use crate::contract::hash;
use crate::lookup::Candidate;
use crate::outcome::{Change, Code, Decided, Object, Outcome, Stop};
use crate::protocol::{Access, Response};
use ringlog_registry::{Mode, Name, Schema, SchemaKey, SchemaType, Step, Version, context_of, qualify};
use serde_json::json;
use std::sync::Arc;

impl Call<'_> {
    pub(crate) fn register(&self, name: &str) -> Decided<Outcome> {
        let subject = self.subject(name);
        self.require(Access::Register, &subject, action::REGISTER)?;
        check_subject(&subject)?;
        let new = self.candidate(&subject, action::REGISTER)?;
        let is_import = self.mode_in_effect(&subject) == Mode::Import;
        if is_import && let Some(id) = new.sent.id {
            return self.register_with_id(new, id);
        }
        let wanted = match new.sent.number {
            0 => new.sent.contract.stamp().and_then(|stamp| stamp.parse().ok()).unwrap_or(0),
            number => number,
        };
        let mut versions = Vec::from_iter(self.live_versions(&subject));
        let number = if wanted == -1 { versions.last().map_or(0, |it| it.number) } else { wanted };
        versions
            .retain(|it| (number == 0 || it.number == number) && new.sent.id.is_none_or(|id| id == it.id));
        if let Some(version) = self.find(&new, &versions, true)? {
            let body = answer(version, self.schema_of(&subject, version), &new.sent.schema, &[]);
            let response = Response { status: 200, body, audit: None };
            // The version may have been deleted a moment ago. But producers register at each start, also without a controller.
            return if self.is_fresh { Ok(Outcome::Respond(response)) } else { Err(Stop::Confirm(response)) };
        }
        self.require_writable(&subject)?;
        if is_import || new.sent.id.is_some() {
            let why = if is_import {
                "is in import mode, which needs an id"
            } else {
                "takes an id only in import mode"
            };
            return Err(Code::NotPermitted.stop(format!("The subject {subject} {why}.")));
        }
        self.register_new(new, wanted)
    }

    fn register_new(&self, new: Candidate, wanted: i32) -> Decided<Outcome> {
        let subject = Name::from(new.subject);
        let number = self.next_number(&subject)?;
        if ![-1, 0, number].contains(&wanted) {
            return Err(
                Code::BadSchema.stop(format!("The next version of {subject} is {number}, not {wanted}."))
            );
        }
        for it in &new.sent.schema.references {
            let version = self.registry.version(&qualify(context_of(&subject), &it.subject), it.version);
            if version.is_some_and(|version| version.is_deleted) {
                let why = format!(
                    "The reference {} needs version {} of {}, which is deleted.",
                    it.name, it.version, it.subject
                );
                return Err(Code::BadSchema.stop(why));
            }
        }
        let is_stamped = wanted != 0 || new.contract.stamp().is_some();
        let contract = new.contract.clone().stamped(is_stamped.then_some(number));
        let schema = Arc::new(contract.seal(self.printed(&new, true)?));
        let verdict = self.compare(&new, &schema, None)?;
        if !verdict.faults.is_empty() {
            return Err(Code::Incompatible.stop(format!(
                "Schema being registered is incompatible with an earlier schema for subject \"{subject}\". {}",
                verdict.faults.join(" ")
            )));
        }
        // A deleted twin hands its ID to the new version, and goes unless a schema refers to it.
        let is_twin = |it: &Version| it.is_deleted && self.schema_of(&subject, *it).means_the_same(&schema);
        let twin = self.registry.versions(&subject).rfind(is_twin);
        let mut change = self.addition(new, number, twin.map(|it| it.id), schema, verdict.warnings);
        if let Some(twin) = twin.filter(|it| self.registry.referrers(&subject, it.number).next().is_none()) {
            change.proposal.steps.push(Step::Remove { subject, number: twin.number });
        }
        Ok(Outcome::Propose(change))
    }

    /// Confluent's way to import. Nothing is inherited or compared, and a text that can't be parsed stays as it is.
    fn register_with_id(&self, mut new: Candidate, id: i32) -> Decided<Outcome> {
        // The IDs belong to the whole context.
        self.require(Access::Configure, &enclosing(new.subject), action::IMPORT)?;
        new.normalizes = self.target.flag("normalize");
        let sent = &new.sent.schema;
        let as_sent = new.sent.contract.seal(Schema { likeness: hash(sent.text.as_bytes()), ..sent.clone() });
        let known = self.registry.schema(&SchemaKey::of(new.subject, id));
        let (schema, warnings) = match self.try_printed(&new, false)? {
            _ if known.is_some_and(|it| it.means_the_same(&as_sent)) => (as_sent, Vec::new()),
            Ok(printed) => (new.sent.contract.seal(printed), Vec::new()),
            Err(why) => (as_sent, vec![format!("The text is kept, but can't be parsed. {why}")]),
        };
        let number = match (new.sent.number, self.registry.version_with_id(&new.subject.into(), id)) {
            (number @ 1.., _) | (_, Some(Version { number, .. })) => number,
            _ => self.next_number(new.subject)?,
        };
        let mut change = self.addition(new, number, Some(id), Arc::new(schema), warnings);
        change.audit.0 = action::IMPORT;
        Ok(Outcome::Propose(change))
    }

    fn next_number(&self, subject: &str) -> Decided<i32> {
        let last = self.registry.versions(subject).next_back().map_or(0, |it| it.number);
        last.checked_add(1)
            .ok_or_else(|| Code::BadVersion.stop(format!("{subject} has had its last version.")))
    }

    fn addition(
        &self,
        new: Candidate,
        number: i32,
        id: Option<i32>,
        schema: Arc<Schema>,
        warnings: Vec<String>,
    ) -> Change {
        let subject = Name::from(new.subject);
        let mut details = json!({"version": number, "guid": schema.guid.to_string()});
        if !warnings.is_empty() {
            details["warnings"] = json!(warnings);
        }
        let step =
            Step::Add { subject: subject.clone(), number, id, schema: schema.clone(), is_deleted: false };
        let mut change = self.change(vec![step], (action::REGISTER, &subject, details), String::new());
        let sent = new.sent.schema;
        // The controller chooses the ID, and by now the number may belong to another schema.
        change.report = Box::new(move |registry, details| {
            let version = registry.version(&subject, number)?;
            details["id"] = version.id.into();
            let stored = registry.schema(&SchemaKey::of(&subject, version.id))?;
            stored.means_the_same(&schema).then(|| answer(version, stored, &sent, &warnings))
        });
        change
    }
}

/// Clients replace their schema with the one in the answer, so it is there only to bring metadata or rules. Python's client
/// can't read Protobuf as text, so it gets back the form that it has sent.
fn answer(version: Version, stored: &Schema, sent: &Schema, warnings: &[String]) -> String {
    let object =
        Object::default().with("id", &version.id.to_string()).with("version", &version.number.to_string());
    let object = if stored.metadata.is_empty() && stored.rule_set.is_empty() {
        object.with_guid(stored.guid)
    } else {
        object.with_schema(
            stored,
            if sent.schema_type == SchemaType::Protobuf { &sent.text } else { &stored.text },
        )
    };
    object.with_texts("warnings", warnings).end()
}
