//! Takes versions from another registry's state: from a mirror's source, or from the objects that are newer than a backup's
//! snapshot. A version is taken together with all that it refers to, or not at all. Nothing is deleted for good.

use crate::decide::{Proposal, Refusal, Step};
use crate::names::{Name, SchemaKey, context_of, context_scope, qualify};
use crate::source::REFERENCES_MAX;
use crate::state::{Edit, Meaning, Registry, Version};
use ringlog_base::SortedSet;

impl Registry {
    /// A version, and those that it refers to, directly or not. `seen` has the versions to leave out, and gets these.
    fn with_referred(
        &self,
        subject: &Name,
        version: Version,
        seen: &mut SortedSet<(Name, i32)>,
    ) -> Vec<(Name, Version)> {
        let (mut all, mut waiting) = (Vec::new(), vec![(subject.clone(), version)]);
        // Only an import can exceed the limit, and no such schema is ever parsed.
        while let Some((subject, version)) = waiting.pop_if(|_| all.len() <= REFERENCES_MAX) {
            if !seen.insert((subject.clone(), version.number)) {
                continue;
            }
            for reference in
                self.schema(&SchemaKey::of(&subject, version.id)).iter().flat_map(|it| &it.references)
            {
                let other = qualify(context_of(&subject), &reference.subject);
                waiting.extend(self.version(&other, reference.version).map(|version| (other, version)));
            }
            all.push((subject, version));
        }
        all
    }

    /// The edits that give an empty registry a version and all that it refers to, without the versions in `seen`.
    pub fn edits_of(&self, subject: &Name, version: Version, seen: &mut SortedSet<(Name, i32)>) -> Vec<Edit> {
        let mut edits = Vec::new();
        for (subject, version) in self.with_referred(subject, version, seen) {
            let key = SchemaKey::of(&subject, version.id);
            edits.extend(self.schema(&key).cloned().map(|schema| Edit::Schema { key, schema }));
            edits.push(Edit::Version { subject, version });
        }
        edits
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

    /// The steps that give this registry a version of `source`, with its ID and its number. They also cover the versions that seem
    /// to be here already, because only the decision compares their schemas.
    ///
    /// A version here with the same number and another ID is displaced if it is soft-deleted, or if `is_followed` holds for its
    /// subject. In other subjects, a version that is here stays deleted or not.
    #[must_use]
    pub fn steps_to_copy(
        &self,
        source: &Registry,
        subject: &Name,
        version: Version,
        is_followed: &dyn Fn(&str) -> bool,
    ) -> Vec<Step> {
        let (mut displacements, mut additions) = (Vec::new(), Vec::new());
        for (subject, Version { number, id, mut is_deleted }) in
            source.with_referred(subject, version, &mut SortedSet::new())
        {
            let Some(schema) = source.schema(&SchemaKey::of(&subject, id)).cloned() else { continue };
            match self.version(&subject, number) {
                Some(own) if own.id != id && (own.is_deleted || is_followed(&subject)) => {
                    let above = source.versions(&subject).next_back().map_or(0, |it| it.number);
                    displacements.push(Step::Displace { subject: subject.clone(), version: own, above });
                }
                Some(own) if !is_followed(&subject) => is_deleted = own.is_deleted,
                _ => {}
            }
            additions.push(Step::Add { subject, number, id: Some(id), schema, is_deleted });
        }
        displacements.extend(additions);
        displacements
    }

    /// Adds what was registered after this state was saved, and returns the edits. `later` may also have versions that this
    /// state has deleted since.
    pub fn complete(&mut self, later: &Registry) -> Vec<Edit> {
        let mut edits = Vec::new();
        for subject in later.subjects("") {
            for version in later.versions(subject) {
                let is_retired =
                    matches!(self.meaning(&SchemaKey::of(subject, version.id)), Some(Meaning::Retired(_)));
                if !is_retired && self.version(subject, version.number).is_none_or(|it| it.id != version.id) {
                    // Both states are from one history, so no ID has two meanings.
                    edits.extend(
                        self.rehearse(self.steps_to_copy(later, subject, version, &|_| true))
                            .unwrap_or_default(),
                    );
                }
            }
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
