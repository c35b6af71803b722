//! The active controller's decision about a proposal. It takes all steps or none.

use crate::names::{Name, SchemaKey, context_of, qualify};
use crate::schema::Schema;
use crate::state::{Edit, Meaning, Mode, Registry, Version};
use std::sync::Arc;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Proposal {
    /// The subjects and scopes on which the steps depend, each with its `Registry::fingerprint`.
    pub expected: Vec<(Name, u64)>,
    pub steps: Vec<Step>,
    /// The proposal may not raise `Registry::memory_bytes` above this.
    pub memory_bytes_max: usize,
}

/// Subjects and scopes are qualified. A step that finds its own result does nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Adds a version, or sets whether it is soft-deleted. Without an ID it gets the schema's highest ID, or else a new one.
    Add {
        subject: Name,
        number: i32,
        id: Option<i32>,
        schema: Arc<Schema>,
        is_deleted: bool,
    },
    SoftDelete {
        subject: Name,
        number: i32,
    },
    /// Deletes a version for good, and its schema too if no other version has it when the proposal ends.
    Remove {
        subject: Name,
        number: i32,
    },
    /// Frees the number of a version, which is soft-deleted and gets a new number beyond `above` and all others. Its ID keeps
    /// its meaning, and so do the schemas that refer to it, because their references follow it.
    Displace {
        subject: Name,
        version: Version,
        above: i32,
    },
    SetConfig {
        scope: Name,
        config: Option<Name>,
    },
    SetMode {
        scope: Name,
        mode: Option<Mode>,
    },
    /// New IDs will lie above this one, in all contexts.
    RaiseIdFloor(i32),
}

impl Step {
    /// About the size of the step's encoding.
    #[must_use]
    pub fn text_bytes(&self) -> usize {
        64 + match self {
            Step::Add { subject, schema, .. } => subject.len() + schema.text_bytes(),
            Step::SetConfig { config, .. } => config.as_deref().map_or(0, str::len),
            _ => 0,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// A fingerprint differs. The proposer must read again.
    Stale,
    /// The steps would change the meaning of an ID or a version, or break a reference.
    Conflict(String),
    Full(String),
    /// The proposal got no decision. It may take effect all the same.
    Unavailable(String),
}

/// The state after the steps so far, and the edits that lead to it.
struct Draft {
    state: Registry,
    edits: Vec<Edit>,
    /// The versions that were deleted, softly or for good.
    deleted: Vec<(Name, Version)>,
}

impl Registry {
    /// Returns the edits that carry out a proposal.
    ///
    /// # Errors
    /// Why nothing changes.
    pub fn decide(&self, proposal: &Proposal) -> Result<Vec<Edit>, Refusal> {
        if proposal.expected.iter().any(|(subject, fingerprint)| self.fingerprint(subject) != *fingerprint) {
            return Err(Refusal::Stale);
        }
        let mut draft = Draft { state: self.clone(), edits: Vec::new(), deleted: Vec::new() };
        proposal.steps.iter().try_for_each(|step| draft.take(step.clone())).map_err(Refusal::Conflict)?;
        draft.end_deletions().map_err(Refusal::Conflict)?;
        if draft.state.memory_bytes() > proposal.memory_bytes_max.max(self.memory_bytes()) {
            let mib = proposal.memory_bytes_max >> 20;
            return Err(Refusal::Full(format!(
                "The schemas would take more than their {mib} MiB of memory. Delete some for good, or raise memory.bytes."
            )));
        }
        Ok(draft.edits)
    }
}

impl Draft {
    fn edit(&mut self, edit: Edit) {
        self.state.apply(&edit);
        self.edits.push(edit);
    }

    fn take(&mut self, step: Step) -> Result<(), String> {
        match step {
            Step::Add { subject, number, id, schema, is_deleted } => {
                let id = match id {
                    Some(id) => id,
                    None => self.id_for(context_of(&subject), &schema)?,
                };
                self.bind(SchemaKey::of(&subject, id), schema)?;
                self.add_version(subject, Version { number, id, is_deleted })?;
            }
            Step::SoftDelete { subject, number } => {
                if let Some(version) = self.state.version(&subject, number) {
                    self.add_version(subject.clone(), Version { is_deleted: true, ..version })?;
                    self.deleted.push((subject, version));
                }
            }
            Step::Remove { subject, number } => {
                if let Some(version) = self.state.version(&subject, number) {
                    self.edit(Edit::RemoveVersion { subject: subject.clone(), number });
                    self.deleted.push((subject, version));
                }
            }
            Step::Displace { subject, version, above } => self.displace(&subject, version, above)?,
            Step::SetConfig { scope, config } if self.state.config(&scope) != config.as_deref() => {
                self.edit(Edit::Config { scope, config });
            }
            Step::SetMode { scope, mode } if self.state.mode(&scope) != mode => {
                self.edit(Edit::Mode { scope, mode });
            }
            Step::RaiseIdFloor(id) if id > self.state.id_floor() => self.edit(Edit::IdFloor(id)),
            Step::SetConfig { .. } | Step::SetMode { .. } | Step::RaiseIdFloor(_) => {}
        }
        Ok(())
    }

    fn displace(&mut self, subject: &Name, old: Version, above: i32) -> Result<(), String> {
        if self.state.version(subject, old.number).is_none_or(|it| it.id != old.id) {
            return Ok(());
        }
        let last = self.state.versions(subject).next_back().map_or(0, |it| it.number).max(above);
        let number = last.checked_add(1).ok_or_else(|| format!("{subject} has had its last version."))?;
        self.add_version(subject.clone(), Version { number, is_deleted: true, ..old })?;
        for key in Vec::from_iter(self.state.referrers(subject, old.number).cloned()) {
            let mut schema = Schema::clone(self.state.schema(&key).expect("a referrer has a schema"));
            for reference in &mut schema.references {
                if reference.version == old.number && qualify(&key.context, &reference.subject) == *subject {
                    reference.version = number;
                }
            }
            self.edit(Edit::Schema { key, schema: Arc::new(schema) });
        }
        self.edit(Edit::RemoveVersion { subject: subject.clone(), number: old.number });
        Ok(())
    }

    fn id_for(&mut self, context: &str, schema: &Schema) -> Result<i32, String> {
        let is_same = |key: &&SchemaKey| {
            &*key.context == context && self.state.schema(key).is_some_and(|it| it.means_the_same(schema))
        };
        if let Some(key) = self.state.keys_of(schema.guid).filter(is_same).last() {
            return Ok(key.id);
        }
        if self.state.next_id(context).is_none() {
            self.edit(Edit::IdFloor(self.state.next_floor()));
        }
        self.state.next_id(context).ok_or_else(|| format!("The context {context} has given its last ID."))
    }

    fn bind(&mut self, key: SchemaKey, schema: Arc<Schema>) -> Result<(), String> {
        let id = key.id;
        match self.state.meaning(&key) {
            Some(Meaning::Schema(known)) if known.means_the_same(&schema) => return Ok(()),
            Some(Meaning::Schema(_)) => return Err(format!("The ID {id} belongs to another schema.")),
            Some(Meaning::Retired(guid)) if *guid != schema.guid => {
                return Err(format!(
                    "The ID {id} belonged to another schema, and records may still have it."
                ));
            }
            _ if id <= 0 => return Err(format!("An ID is a positive number, not {id}.")),
            _ => {}
        }
        let namesake = self.state.keys_of(schema.guid).next().and_then(|key| self.state.schema(key));
        // A displacement changes the numbers in references, and keeps the GUID.
        let unnumbered = |schema: &Schema| {
            let mut schema = schema.clone();
            schema.references.iter_mut().for_each(|it| it.version = 0);
            schema
        };
        if namesake.is_some_and(|it| !unnumbered(it).means_the_same(&unnumbered(&schema))) {
            return Err(format!("The GUID {} belongs to another schema.", schema.guid));
        }
        self.edit(Edit::Schema { key, schema });
        Ok(())
    }

    fn add_version(&mut self, subject: Name, version: Version) -> Result<(), String> {
        let number = version.number;
        match self.state.version(&subject, number) {
            Some(old) if old == version => {}
            Some(old) if old.id != version.id => {
                return Err(format!("Version {number} of {subject} exists already, with the ID {}.", old.id));
            }
            _ if number <= 0 => return Err(format!("A version is a positive number, not {number}.")),
            _ => self.edit(Edit::Version { subject, version }),
        }
        Ok(())
    }

    /// Retires the schemas that no version has any more, and then checks that nothing needs a deleted version. So the order of
    /// a proposal's deletions doesn't matter.
    fn end_deletions(&mut self) -> Result<(), String> {
        let deleted = std::mem::take(&mut self.deleted);
        for key in deleted.iter().map(|(subject, version)| SchemaKey::of(subject, version.id)) {
            let guid = self.state.schema(&key).map(|schema| schema.guid);
            if let (Some(guid), None) = (guid, { self.state.holders(&key).next() }) {
                self.edit(Edit::Retire { key, guid });
            }
        }
        for (subject, Version { number, id, .. }) in deleted {
            let remaining = self.state.version(&subject, number).filter(|it| it.id == id);
            let needs_it = |key: &&SchemaKey| match remaining {
                Some(it) => it.is_deleted && self.state.holders(key).any(|(_, version)| !version.is_deleted),
                None => true,
            };
            if let Some(key) = self.state.referrers(&subject, number).find(needs_it) {
                return Err(format!(
                    "The schema with the ID {} refers to version {number} of {subject}.",
                    key.id
                ));
            }
        }
        Ok(())
    }
}
