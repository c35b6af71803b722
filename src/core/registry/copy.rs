//! Takes versions from another registry's state: from a mirror's source, or from the objects that are newer than a backup's
//! snapshot. They keep their IDs and their numbers, to which references point. Nothing is deleted for good.

use crate::decide::{Proposal, Refusal, Step};
use crate::names::{Name, SchemaKey, context_of, context_scope};
use crate::state::{Edit, Meaning, Registry, Version};

impl Registry {
    /// The edits that give an empty registry this version of a subject, with its schema.
    pub fn edits_of(&self, subject: &Name, version: Version) -> impl Iterator<Item = Edit> + use<> {
        let key = SchemaKey::of(subject, version.id);
        let schema = self.schema(&key).cloned().map(|schema| Edit::Schema { key, schema });
        schema.into_iter().chain([Edit::Version { subject: subject.clone(), version }])
    }

    /// The edits for the settings of a subject and of its context.
    #[must_use]
    pub fn settings_of(&self, subject: &Name) -> [Edit; 2] {
        [subject.clone(), context_scope(context_of(subject)).into()]
            .map(|scope: Name| Edit::Config { config: self.config(&scope).map(Name::from), scope })
    }

    /// Takes steps in this copy of the state, and returns their edits.
    ///
    /// # Errors
    /// Why nothing has changed.
    pub fn rehearse(&mut self, steps: Vec<Step>) -> Result<Vec<Edit>, String> {
        match self.decide(&Proposal { expected: Vec::new(), steps, memory_bytes_max: usize::MAX }) {
            Ok(edits) => {
                edits.iter().for_each(|edit| self.apply(edit));
                Ok(edits)
            }
            Err(Refusal::Conflict(why)) => Err(why),
            Err(other) => unreachable!("a proposal without fingerprints or a limit got {other:?}"),
        }
    }

    /// The steps that give a subject a version of `source`. If `overrules`, a version with the same number and another ID
    /// makes room: it gets the next free number and is soft-deleted, so that its records stay readable.
    #[must_use]
    pub fn steps_to_copy(
        &self,
        source: &Registry,
        subject: &Name,
        version: Version,
        overrules: bool,
    ) -> Vec<Step> {
        let add = |from: &Registry, Version { number, id, is_deleted }| {
            let schema = from.schema(&SchemaKey::of(subject, id))?.clone();
            Some(Step::Add { subject: subject.clone(), number, id: Some(id), schema, is_deleted })
        };
        let mut steps = Vec::new();
        match self.version(subject, version.number) {
            Some(own) if own == version => return steps,
            Some(own) if own.id != version.id && (overrules || own.is_deleted) => {
                let last =
                    [self, source].map(|it| it.versions(subject).next_back().map_or(0, |it| it.number));
                let number = last[0].max(last[1]).saturating_add(1);
                steps.push(Step::Remove { subject: subject.clone(), number: own.number });
                steps.extend(add(self, Version { number, is_deleted: true, ..own }));
            }
            _ => {}
        }
        steps.extend(add(source, version));
        steps
    }

    /// Adds what was registered after this state was saved, and returns the edits. `later` may also have versions that this
    /// state has deleted since.
    pub fn complete(&mut self, later: &Registry) -> Vec<Edit> {
        let mut edits = Vec::new();
        for (subject, version) in
            later.subjects("").flat_map(|it| later.versions(it).map(move |version| (it, version)))
        {
            let is_retired =
                matches!(self.meaning(&SchemaKey::of(subject, version.id)), Some(Meaning::Retired(_)));
            if is_retired || self.version(subject, version.number).is_some_and(|it| it.id == version.id) {
                continue;
            }
            // A version to which a schema refers can't make room. The new ID must resolve all the same.
            let next = self.versions(subject).next_back().map_or(1, |it| it.number.saturating_add(1));
            let mut copy = |number| {
                self.rehearse(self.steps_to_copy(later, subject, Version { number, ..version }, true))
            };
            edits.extend(copy(version.number).or_else(|_| copy(next)).unwrap_or_default());
        }
        edits
    }
}

impl FromIterator<Edit> for Registry {
    fn from_iter<I: IntoIterator<Item = Edit>>(edits: I) -> Self {
        let mut registry = Registry::default();
        edits.into_iter().for_each(|edit| registry.apply(&edit));
        registry
    }
}
