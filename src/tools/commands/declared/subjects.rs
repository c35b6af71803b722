//! The subjects of a file: what a registry has, what must change, and the changes themselves.

use super::rehearsal::Rehearsal;
use crate::confirm::named;
use crate::schema::contents::{self, Object, Reference, Schema, Version, Versions, of_subject, scope_path};
use crate::schema::import::changes::batches;
use crate::schema::register::{add, read_schema};
use crate::schema::{RegistryFlags, warn};
use ringlog_base::{SortedMap, SortedSet};
use ringlog_declared::{
    Change, Copies, Declaration, Lined, Mistake, Plan, SchemaText, Subject, dependency_order,
    surplus_subjects,
};
use ringlog_schemas::{Api as _, RegistryClient, difference, in_path, readable};
use serde_json::{Value, json};
use std::path::Path;

const LEVEL: &str = "compatibilityLevel";
const IMPORT_ADVICE: &str = "`ringlog schema import` copies a whole registry";

fn latest<'a>(versions: &'a Versions, subject: &str) -> Option<&'a Version> {
    of_subject(versions, subject).rfind(|it| !it.is_deleted())
}

fn level_in(config: Option<&Object>) -> Option<String> {
    Some(config?.get(LEVEL)?.as_str()?.to_owned())
}

/// The latest version and the own level of each subject.
pub(super) fn survey(client: &mut RegistryClient) -> Result<SortedMap<String, Subject>, String> {
    let versions = contents::versions(client)?;
    let live = SortedMap::from_iter(
        versions.values().filter(|it| !it.is_deleted()).map(|it| (it.subject.clone(), it)),
    );
    let names = Vec::from_iter(live.keys().cloned());
    let configs = contents::own(client, "config", &names)?;
    let has_more = |name: &&String| {
        let has_settings = configs.get(*name).is_some_and(|it| it.keys().any(|key| key != LEVEL));
        has_settings || live[*name].schema.has_contract()
    };
    let incomplete = Vec::from_iter(names.iter().filter(has_more).cloned());
    if !incomplete.is_empty() {
        let subjects = named("subject", &incomplete);
        warn(&[format!(
            "the file lacks the rules, metadata or further settings of {subjects}; {IMPORT_ADVICE}"
        )]);
    }
    let subject = |it: &Version| {
        // A reference to the latest version needs no number, and so also fits a registry that begins anew.
        let references = it.schema.references().iter().zip(it.needs()).map(
            |(Reference { name, subject, .. }, (target, number))| {
                let is_latest = live.get(&target).is_some_and(|it| it.version == number);
                ringlog_declared::Reference {
                    name: name.clone(),
                    subject: subject.clone(),
                    version: (!is_latest).then_some(number),
                }
            },
        );
        Subject {
            schema: Some(SchemaText::Inline(readable(&it.schema.text))),
            schema_type: it.schema.schema_type(),
            references: references.collect(),
            level: level_in(configs.get(&it.subject)),
        }
    };
    Ok(names.iter().map(|name| (name.clone(), subject(live[name]))).collect())
}

/// Plans and makes the changes of a file's subjects.
pub(super) struct Subjects {
    client: RegistryClient,
    versions: Versions,
    rehearsal: Rehearsal,
    /// The subjects whose versions the rehearsal has.
    copied: SortedSet<String>,
    highest_id: i32,
    /// For each subject so far, the version that has or will have the file's schema.
    numbers: SortedMap<String, i32>,
    /// The schemas that the plan registers.
    new: SortedMap<String, Schema>,
}

impl Subjects {
    /// Adds the changes of subjects to a plan. `None` if the file doesn't speak of subjects.
    pub(super) fn plan(
        flags: &RegistryFlags,
        file: &Declaration,
        copies: &Copies,
        folder: &Path,
        plan: &mut Plan,
    ) -> Result<Option<Self>, Vec<Mistake>> {
        let Some(wanted) = &file.subjects else { return Ok(None) };
        let general = |value| vec![Lined { line: 0, value }];
        let mut client = RegistryClient::new(flags.required().map_err(general)?);
        let versions = contents::versions(&mut client).map_err(general)?;
        let configs =
            contents::own(&client, "config", &Vec::from_iter(wanted.keys().cloned())).map_err(general)?;
        let mut has: SortedMap<String, Vec<String>> = SortedMap::new();
        for it in versions.values().filter(|it| !it.is_deleted()) {
            has.entry(it.subject.clone()).or_default().extend(it.needs().map(|(subject, _)| subject));
        }
        plan.deletions.extend(surplus_subjects(file, copies, &has).into_iter().map(Change::DeleteSubject));
        let mut subjects = Subjects {
            highest_id: versions.values().map(|it| it.id).max().unwrap_or(0),
            client,
            versions,
            rehearsal: Rehearsal::default(),
            copied: SortedSet::new(),
            numbers: SortedMap::new(),
            new: SortedMap::new(),
        };
        let needs =
            |name: &String| wanted[name].value.references.iter().map(|it| it.qualified(name)).collect();
        let mut mistakes = Vec::new();
        for name in dependency_order(&wanted.keys().cloned().collect(), needs) {
            let (Lined { line, value: subject }, from) = (&wanted[&name], level_in(configs.get(&name)));
            let level = subject.level.clone().filter(|to| Some(to) != from.as_ref());
            let level = level.map(|to| Change::SetLevel { subject: name.clone(), from, to });
            let registration = match configs.get(&name).and_then(|it| it.get("alias")) {
                Some(target) if subject.schema.is_some() => Err(format!("it is an alias of {target}")),
                _ => subjects.registration(&name, subject, folder),
            };
            match registration {
                Ok(new) => plan
                    .changes
                    .extend(level.into_iter().chain(new).map(|value| Lined { line: *line, value })),
                Err(why) => mistakes.push(Lined { line: *line, value: format!("subject {name}: {why}") }),
            }
        }
        if mistakes.is_empty() { Ok(Some(subjects)) } else { Err(mistakes) }
    }

    fn schema(&self, name: &str, subject: &Subject, text: String) -> Result<Schema, String> {
        let reference = |it: &ringlog_declared::Reference| {
            let target = it.qualified(name);
            // In an empty registry, the file's newer schema for the target would get that number.
            if let Some(number) = it.version.filter(|it| !self.versions.contains_key(&(target.clone(), *it)))
            {
                return Err(format!(
                    "it refers to version {number} of {target}, which the registry lacks; a reference without a version \
                     means the file's schema, and {IMPORT_ADVICE}"
                ));
            }
            let version = it.version.or(self.numbers.get(&target).copied());
            let version = version.or_else(|| Some(latest(&self.versions, &target)?.version));
            let version = version.ok_or_else(|| format!("it refers to {target}, which has no version"))?;
            Ok(Reference { name: it.name.clone(), subject: it.subject.clone(), version })
        };
        Ok(Schema::new(
            subject.schema_type,
            text,
            subject.references.iter().map(reference).collect::<Result<_, String>>()?,
        ))
    }

    /// `None` if the subject has the file's schema.
    fn registration(
        &mut self,
        name: &str,
        subject: &Subject,
        folder: &Path,
    ) -> Result<Option<Change>, String> {
        let schema = match &subject.schema {
            None => return Ok(None),
            Some(SchemaText::File(path)) => self.schema(name, subject, read_schema(&folder.join(path))?)?,
            Some(SchemaText::Inline(text)) => self.schema(name, subject, text.clone())?,
        };
        let last = latest(&self.versions, name).cloned();
        let tidy = |it: &Schema| Schema::new(it.schema_type(), readable(&it.text), it.references().to_vec());
        if let Some(last) = last.as_ref().filter(|it| tidy(&it.schema).reads_like(&tidy(&schema))) {
            self.numbers.insert(name.to_owned(), last.version);
            return Ok(None);
        }
        self.copy(name, subject)?;
        let registered = add(&mut self.rehearsal, name, &schema, false)?;
        let version = registered.version.unwrap_or_default();
        self.numbers.insert(name.to_owned(), version);
        if let Some(last) = last.as_ref().filter(|it| version <= it.version) {
            if version < last.version {
                warn(&[format!(
                    "subject {name}: the file has version {version}, and the latest is {}",
                    last.version
                )]);
            }
            return Ok(None);
        }
        let mode: Option<Value> = self.client.find(&(scope_path("mode", name)? + "?defaultToGlobal=true"))?;
        if let Some(mode) = mode.as_ref().and_then(|it| it["mode"].as_str()).filter(|it| *it != "READWRITE") {
            return Err(format!("its mode is {mode}"));
        }
        warn(&Vec::from_iter(registered.warnings.iter().map(|it| format!("subject {name}: {it}"))));
        // The registry's own text has the layout of the last version.
        let path = format!("/subjects/{}/versions/{version}", in_path(name)?);
        let stored: Version = self.rehearsal.call("GET", &path, None)?;
        let lines = last.map(|it| difference(&it.schema.described(), &stored.schema.described()));
        self.new.insert(name.to_owned(), schema);
        Ok(Some(Change::RegisterSchema {
            subject: name.to_owned(),
            version,
            difference: lines.unwrap_or_default(),
        }))
    }

    /// Gives the rehearsal a subject's future settings, its versions, and all that they or the file's schema refer to.
    fn copy(&mut self, name: &str, subject: &Subject) -> Result<(), String> {
        let mut pending =
            Vec::from_iter(subject.references.iter().map(|it| it.qualified(name)).chain([name.to_owned()]));
        let mut versions = Versions::new();
        while let Some(name) = pending.pop() {
            if self.copied.insert(name.clone()) {
                for it in of_subject(&self.versions, &name) {
                    pending.extend(it.needs().map(|(subject, _)| subject));
                    versions.insert(it.place(), it.clone());
                }
            }
        }
        let config = self.client.find(&(scope_path("config", name)? + "?defaultToGlobal=true"))?;
        let mut config: Object = match config {
            Some(config) => config,
            None => self.client.get("/config")?,
        };
        config.extend(subject.level.iter().map(|level| (LEVEL.to_owned(), level.as_str().into())));
        for batch in
            batches(self.highest_id, &versions, &[(name.to_owned(), config)].into(), &SortedMap::new())
        {
            self.rehearsal.call::<Value>("POST", "/import", Some(&batch))?;
        }
        Ok(())
    }

    /// Makes the changes of subjects among these, up to the first refusal.
    pub(super) fn execute(&mut self, changes: &[Lined<Change>]) -> Option<Mistake> {
        changes.iter().find_map(|Lined { line, value }| {
            let why = self.change(value).err()?;
            Some(Lined { line: *line, value: format!("{}: {why}", value.words()[1]) })
        })
    }

    fn change(&mut self, change: &Change) -> Result<(), String> {
        match change {
            Change::SetLevel { subject, to, .. } => {
                self.client.call::<Value>(
                    "PUT",
                    &scope_path("config", subject)?,
                    Some(&json!({ "compatibility": to })),
                )?;
            }
            Change::RegisterSchema { subject, version, .. } => {
                // Later schemas may refer to this number.
                let registered = add(&mut self.client, subject, &self.new[subject], false)?;
                if registered.version != Some(*version) {
                    return Err(format!("its schema didn't become version {version}; run the command again"));
                }
            }
            Change::DeleteSubject(subject) => {
                self.client.call::<Value>("DELETE", &format!("/subjects/{}", in_path(subject)?), None)?;
            }
            _ => {}
        }
        Ok(())
    }
}
