//! Compares a schema with a subject's versions, and puts the findings into words.

use crate::call::{Call, action, no_version, version_number};
use crate::config::level_of;
use crate::contract::Contract;
use crate::inquiry::{Inquiry, Specimen};
use crate::lookup::{Candidate, invalid};
use crate::outcome::{Decided, Object};
use crate::protocol::Access;
use ringlog_languages::{Finding, Severity};
use ringlog_registry::{Schema, SchemaKey, Version};
use serde_json::json;

/// A verdict names so many faults, and so many warnings.
const MESSAGES_MAX: usize = 50;

#[derive(Default)]
pub(crate) struct Verdict {
    pub(crate) faults: Vec<String>,
    pub(crate) warnings: Vec<String>,
}

impl Call<'_> {
    /// Checks a schema against one version, or else against those that a registration would be checked against.
    pub(crate) fn check(&self, name: &str, version: Option<&str>) -> Decided<String> {
        let subject = self.subject(name);
        self.require(Access::Read, &subject, action::READ)?;
        self.fresh()?;
        let only = match version.map(version_number).transpose()? {
            None => None,
            Some(None) => self.live_versions(&subject).next_back(),
            Some(Some(number)) => {
                let version = self.registry.version(&subject, number).filter(|it| !it.is_deleted);
                Some(version.ok_or_else(|| no_version(&subject, &number.to_string()))?)
            }
        };
        let new = self.candidate(&subject, action::READ)?;
        let verdict = match self.try_printed(&new, true)? {
            Ok(schema) => self.compare(&new, &schema, only)?,
            Err(why) => Verdict { faults: vec![invalid(&new, &why)], warnings: Vec::new() },
        };
        let mut object = Object::default().with("is_compatible", &verdict.faults.is_empty().to_string());
        if self.target.flag("verbose") {
            object = object.with("messages", &json!(verdict.faults).to_string());
        }
        Ok(object.with_texts("warnings", &verdict.warnings).end())
    }

    pub(crate) fn compare(
        &self,
        new: &Candidate,
        schema: &Schema,
        only: Option<Version>,
    ) -> Decided<Verdict> {
        let level = level_of(&new.config);
        let backward = level.starts_with("BACKWARD") || level.starts_with("FULL");
        let forward = level.starts_with("FORWARD") || level.starts_with("FULL");
        let mut verdict = Verdict::default();
        let mut numbers = Vec::new();
        let mut inquiries = Vec::new();
        let specimen = Specimen::sent(self.registry, new.subject, schema);
        for version in self.predecessors(new, only) {
            let old = self.schema_of(new.subject, version);
            if old.schema_type == schema.schema_type {
                let old = Specimen::stored(SchemaKey::of(new.subject, version.id), old);
                inquiries.push(Inquiry::Compare { new: specimen.clone(), old, backward, forward });
                numbers.push(version.number);
            } else {
                let [old, new] = [old.schema_type.name(), schema.schema_type.name()];
                verdict.faults.push(format!(
                    "Version {} is in {old}, and the new schema in {new}. Use another subject, or set the level to NONE.",
                    version.number
                ));
            }
        }
        for (number, answer) in numbers.into_iter().zip(self.ask(self.registry, inquiries)?) {
            match answer {
                Ok(facts) => {
                    facts.backward.iter().for_each(|it| verdict.add(new, it, explain(it, number, true)));
                    facts.forward.iter().for_each(|it| verdict.add(new, it, explain(it, number, false)));
                }
                Err(why) => verdict.faults.push(format!(
                    "Version {number} can't be compared. {why} Delete that version, or set the level to NONE."
                )),
            }
        }
        Ok(Verdict { faults: shortened(verdict.faults), warnings: shortened(verdict.warnings) })
    }

    /// The versions that the level and the group of the settings choose, with the newest first.
    fn predecessors(&self, new: &Candidate, only: Option<Version>) -> Vec<Version> {
        let count = match level_of(&new.config) {
            "NONE" => 0,
            level if level.ends_with("_TRANSITIVE") => usize::MAX,
            _ => 1,
        };
        let is_in_group = |version: &Version| {
            new.config["compatibilityGroup"].as_str().is_none_or(|key| {
                Contract::of(self.schema_of(new.subject, *version)).property(key)
                    == new.contract.property(key)
            })
        };
        let versions = self.live_versions(new.subject).rev().filter(|it| only.is_none_or(|only| only == *it));
        versions.filter(is_in_group).take(count).collect()
    }
}

impl Verdict {
    /// Tools take the rule's name from the end of a fault.
    fn add(&mut self, new: &Candidate, finding: &Finding, text: String) {
        let rule = &finding.rule;
        match finding.severity {
            Severity::IncompatibleIfStrict if new.config["compatibilityPolicy"] == "LENIENT" => {}
            Severity::Warning if new.config["strict"] != true => self.warnings.push(text),
            Severity::Warning => {
                self.faults.push(format!("{text} The setting `strict` refuses this. {{errorType:'{rule}'}}"));
            }
            _ => self.faults.push(format!("{text} {{errorType:'{rule}'}}")),
        }
    }
}

fn explain(finding: &Finding, number: i32, is_backward: bool) -> String {
    let Finding { field, reader_type, writer_type, cause, reader_remedy, writer_remedy, .. } = finding;
    let (direction, old_type, new_type, remedy) = if is_backward {
        (
            format!("Reading records of version {number} with the new schema"),
            writer_type,
            reader_type,
            reader_remedy,
        )
    } else {
        (format!("Reading new records with version {number}"), reader_type, writer_type, writer_remedy)
    };
    let place = if field.is_empty() { "the top level".to_owned() } else { format!("`{field}`") };
    let [old_type, new_type] = [old_type, new_type].map(|it| it.as_deref().unwrap_or("missing"));
    let types = if old_type == new_type {
        format!("{old_type} in both")
    } else {
        format!("{old_type} in version {number} and {new_type} in the new schema")
    };
    format!("{direction}: {place} is {types}. {cause} {remedy}").trim_end().to_owned()
}

pub(crate) fn shortened(mut messages: Vec<String>) -> Vec<String> {
    if messages.len() > MESSAGES_MAX {
        let more = messages.drain(MESSAGES_MAX - 1..).count();
        messages.push(format!("There are {more} more."));
    }
    messages
}
