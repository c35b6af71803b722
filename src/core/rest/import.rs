//! `POST /import` takes a batch of another registry's state, with its IDs and texts unchanged, in one proposal.
//!
//! The body has `versions`, `configs` and `modes`, whose entries are values of Confluent's topic `_schemas`, and `idFloor`.
//! A version comes after those that it refers to, or in the same batch. With `dryRun=true` nothing changes.
//! A soft-deleted version makes room for another with its number.

use crate::body::{Sent, list, number, text};
use crate::call::{Call, GLOBAL_SCOPE, action, check_subject, enclosing};
use crate::compatibility::shortened;
use crate::config::{config_step, updated};
use crate::contract::hash;
use crate::inquiry::{Inquiry, Specimen};
use crate::mode::mode_in;
use crate::outcome::{Code, Decided, Outcome, Stop};
use crate::protocol::Access;
use ringlog_base::SortedMap;
use ringlog_languages::Form;
use ringlog_registry::{Edit, Name, Registry, Schema, SchemaKey, Step, context_of, qualify};
use serde_json::{Value, json};
use std::sync::Arc;

const ENTRIES_MAX: usize = 1000;

impl Call<'_> {
    pub(crate) fn import(&self) -> Decided<Outcome> {
        self.require(Access::Configure, "", action::IMPORT)?;
        self.fresh()?;
        let mut warnings = Vec::new();
        let mut steps = self.steps_of(self.body.object()?, &mut warnings)?;
        let entries = steps.iter().filter(|step| !matches!(step, Step::RaiseIdFloor(_))).count();
        let mut after = self.registry.clone();
        let edits = after.rehearse(steps.clone()).map_err(|why| Code::NotPermitted.stop(why))?;
        let [mut versions, mut configs, mut modes] = [0; 3];
        // A subject's own mode comes from the source, and so must not stop the next import.
        let count = |scope: &str| self.require_writable(&enclosing(scope)).map(|()| 1);
        for edit in &edits {
            match edit {
                Edit::Version { subject, .. } => versions += count(subject)?,
                Edit::Config { scope, .. } => configs += count(scope)?,
                Edit::Mode { .. } => modes += 1,
                _ => {}
            }
        }
        self.index(&mut steps, &edits, &after, &mut warnings)?;
        let answer = json!({
            "versions": versions,
            "configs": configs,
            "modes": modes,
            "unchanged": entries - versions - configs - modes,
            "warnings": shortened(warnings),
        });
        if edits.is_empty() || self.target.flag("dryRun") {
            return Ok(Outcome::ok(answer.to_string()));
        }
        let mut details = answer.clone();
        details["scopes"] = self.dependencies.borrow().iter().map(|scope| &**scope).collect();
        details["idFloor"] = self.body.object()?["idFloor"].clone();
        Ok(Outcome::Propose(self.change(steps, (action::IMPORT, "", details), answer.to_string())))
    }

    fn steps_of(&self, batch: &Value, warnings: &mut Vec<String>) -> Decided<Vec<Step>> {
        let known = ["versions", "configs", "modes", "idFloor"];
        if let Some((key, _)) = batch.as_object().into_iter().flatten().find(|it| !known.contains(&&**it.0)) {
            return Err(malformed(format!("A batch has {}, but no {key}.", known.join(", "))));
        }
        let entries = |key| list(batch, key).map_err(malformed);
        let [versions, configs, modes] = [entries("versions")?, entries("configs")?, entries("modes")?];
        if versions.len() + configs.len() + modes.len() > ENTRIES_MAX {
            return Err(Code::BodyTooLarge.stop(format!("A batch may have at most {ENTRIES_MAX} entries.")));
        }
        let mut steps = Vec::from_iter(number(batch, "idFloor").map_err(malformed)?.map(Step::RaiseIdFloor));
        let additions = versions.iter().map(|entry| self.version_step(entry)).collect::<Decided<Vec<_>>>()?;
        steps.extend(self.displacements(&additions));
        steps.extend(additions);
        let is_global = |entry: &&Value| entry["subject"] == GLOBAL_SCOPE;
        for entry in configs.iter().chain(modes).filter(is_global) {
            warnings.push(format!(
                "Contexts inherit nothing here, so {entry} is left out. Set it for each context."
            ));
        }
        for entry in configs.iter().filter(|entry| !is_global(entry)) {
            let scope = self.scope_of(entry)?;
            steps.push(config_step(scope.clone(), &updated(json!({}), entry, &scope, warnings)?));
        }
        for entry in modes.iter().filter(|entry| !is_global(entry)) {
            steps.push(Step::SetMode { scope: self.scope_of(entry)?, mode: Some(mode_in(entry)?) });
        }
        Ok(steps)
    }

    fn displacements(&self, additions: &[Step]) -> Vec<Step> {
        let mut wanted = SortedMap::<&Name, SortedMap<i32, Option<i32>>>::new();
        for step in additions {
            if let Step::Add { subject, number, id, .. } = step {
                wanted.entry(subject).or_default().insert(*number, *id);
            }
        }
        let mut steps = Vec::new();
        for (subject, ids) in wanted {
            let above = ids.keys().next_back().copied().unwrap_or(0);
            let in_the_way = ids.iter().filter_map(|(number, id)| {
                self.registry.version(subject, *number).filter(|own| own.is_deleted && Some(own.id) != *id)
            });
            steps.extend(in_the_way.map(|version| Step::Displace {
                subject: subject.clone(),
                version,
                above,
            }));
        }
        steps
    }

    fn scope_of(&self, entry: &Value) -> Decided<Name> {
        if !entry.is_object() {
            return Err(malformed("Each entry of a batch must be an object.".to_owned()));
        }
        self.scope_to_configure(text(entry, "subject").map_err(malformed)?, action::IMPORT)
    }

    fn version_step(&self, entry: &Value) -> Decided<Step> {
        let subject = self.scope_of(entry)?;
        check_subject(&subject)?;
        let bad =
            |why: String| Code::BadSchema.stop(format!("Version {} of {subject}: {why}", entry["version"]));
        let Sent { schema, contract, id, number } = Sent::parse(entry).map_err(bad)?;
        if id.is_none() || schema.text.is_empty() {
            return Err(bad("It needs an id and a schema.".to_owned()));
        }
        for reference in &schema.references {
            let other = qualify(context_of(&subject), &reference.subject);
            self.require(Access::Read, &other, action::IMPORT)?;
            check_subject(&other)?;
        }
        let mut schema = contract.seal(Schema { likeness: hash(schema.text.as_bytes()), ..schema });
        // Records may name the schema by the GUID that the other registry gave it.
        let guid = text(entry, "guid").map_err(bad)?;
        if !guid.is_empty() {
            schema.guid = guid.parse().map_err(|_| bad("Its guid isn't a UUID.".to_owned()))?;
        }
        Ok(Step::Add { subject, number, id, schema: Arc::new(schema), is_deleted: entry["deleted"] == true })
    }

    /// Gives each new schema its likeness, so that a lookup finds it however the other registry has printed it.
    fn index(
        &self,
        steps: &mut [Step],
        edits: &[Edit],
        after: &Registry,
        warnings: &mut Vec<String>,
    ) -> Decided<()> {
        let mut keys = Vec::new();
        let mut inquiries = Vec::new();
        for edit in edits {
            if let Edit::Schema { key, schema } = edit {
                let specimen = Specimen::stored(key.clone(), schema);
                inquiries.push(Inquiry::Print { specimen, is_new: false, forms: vec![Form::Imported] });
                keys.push(key);
            }
        }
        let answers: SortedMap<_, _> = keys.into_iter().zip(self.ask(after, inquiries)?).collect();
        for step in steps {
            let Step::Add { subject, number, id: Some(id), schema, .. } = step else { continue };
            match answers.get(&SchemaKey::of(subject, *id)) {
                Some(Ok(facts)) => Arc::make_mut(schema).likeness = facts.likeness,
                Some(Err(why)) => {
                    warnings
                        .push(format!("Version {number} of {subject} is kept, but can't be parsed. {why}"));
                }
                None => {}
            }
        }
        Ok(())
    }
}

fn malformed(why: String) -> Stop {
    Code::Malformed.stop(why)
}
