//! Which subjects of the source's schema registry a mirror copies, and the proposals that copy them.
//!
//! A subject follows its topic: `orders-value` belongs to `orders`, and any other name is matched like a topic's. The subjects
//! that copied schemas refer to come along.

use crate::{Findings, Selection};
use ringlog_base::{SortedMap, SortedSet};
use ringlog_cluster::ClusterState;
use ringlog_registry::{Name, Registry, SchemaKey, Step, context_of, context_scope, qualify, topic_of};

/// The subject of the findings that concern all schemas.
pub const SCHEMAS: &str = "schemas";

/// How a mirror treats a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Treatment {
    /// Its topic is promoted or paused, or belongs to somebody else.
    Leave,
    /// It isn't selected, so it is copied only for the schemas that refer to it, and overrules nothing here.
    Add,
    /// The source decides what it has.
    Follow,
}

/// `is_selected` says whether the mirror's patterns match the subject's topic.
#[must_use]
pub fn treatment(cluster: &ClusterState, mirror: &str, subject: &str, is_selected: bool) -> Treatment {
    let Some(topic) = cluster.topic(topic_of(subject)) else {
        return if is_selected { Treatment::Follow } else { Treatment::Add };
    };
    match cluster.mirrored(topic.id) {
        Some(it) if it.mirror.as_str() == mirror && it.phase.is_fetching() => Treatment::Follow,
        _ if is_selected => Treatment::Leave,
        _ => Treatment::Add,
    }
}

#[must_use]
pub fn is_selected(selection: &Selection, subject: &str) -> bool {
    selection.has_topic_name(topic_of(subject))
}

/// The steps that copy one subject.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Copying {
    /// Each group of steps must stay in one proposal.
    pub steps: Vec<Vec<Step>>,
    /// Why a version can't be copied.
    pub conflict: Option<String>,
    pub referred: SortedSet<Name>,
}

/// Takes the steps in `own`, so that the next subject sees them. `source` has only this subject. The settings of its context are
/// copied if the mirror `is_whole`.
pub fn copy(
    own: &mut Registry,
    source: &Registry,
    subject: &Name,
    treatment: Treatment,
    is_whole: bool,
) -> Copying {
    let (mut copying, follows) = (Copying::default(), treatment == Treatment::Follow);
    let mut take = |own: &mut Registry, steps: Vec<Step>| {
        let edits = own.rehearse(steps.clone())?;
        copying.steps.extend((!edits.is_empty()).then_some(steps));
        Ok::<_, String>(())
    };
    for version in source.versions(subject) {
        if let Err(why) = take(own, own.steps_to_copy(source, subject, version, follows)) {
            copying.conflict.get_or_insert(format!("its version {} isn't copied. {why}", version.number));
        }
        let schema = source.schema(&SchemaKey::of(subject, version.id));
        let references = schema.into_iter().flat_map(|it| &it.references);
        copying.referred.extend(references.map(|it| qualify(context_of(subject), &it.subject)));
    }
    // A subject that is gone as a whole may be a loss of the source.
    if follows && source.versions(subject).next().is_some() {
        let extra = own.versions(subject).filter(|it| source.version(subject, it.number).is_none());
        for number in Vec::from_iter(extra.map(|it| it.number)) {
            // A version stays while a schema here refers to it.
            _ = take(own, vec![Step::SoftDelete { subject: subject.clone(), number }]);
        }
        let context = is_whole.then(|| context_scope(context_of(subject)).into());
        let set = |scope: Name| Step::SetConfig { config: source.config(&scope).map(Name::from), scope };
        _ = take(own, [subject.clone()].into_iter().chain(context).map(set).collect());
    }
    copying
}

/// What became of a subject when it was last read.
#[derive(Debug)]
pub struct Copied {
    /// Its fingerprints at the source and here, and how it was treated. It is read again when one of these changes.
    pub as_of: (u64, u64, Treatment),
    pub conflict: Option<String>,
    pub referred: SortedSet<Name>,
}

/// What a supervisor knows of the source's registry.
#[derive(Debug, Default)]
pub struct Progress {
    /// The digests of both registries when a copy has last ended.
    pub digests: Option<(i64, u64)>,
    pub subjects: SortedMap<Name, Copied>,
}

impl Progress {
    pub fn report(&self, findings: &mut Findings) {
        for (subject, copied) in &self.subjects {
            copied.conflict.iter().for_each(|why| findings.left_out(format!("subject {subject}"), why));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_registry::{Edit, Guid, Schema, Version};

    /// A registry with the subject `s`. Each version is its number, its ID and its schema.
    fn registry(versions: &[(i32, i32, u8)]) -> Registry {
        let edits = |&(number, id, nth): &(i32, i32, u8)| {
            let schema = Schema { text: nth.to_string(), guid: Guid([nth; 16]), ..Schema::default() };
            let version = Version { number, id, is_deleted: false };
            [
                Edit::Schema { key: SchemaKey::of("s", id), schema: schema.into() },
                Edit::Version { subject: "s".into(), version },
            ]
        };
        versions.iter().flat_map(edits).collect()
    }

    fn copied(
        own: &[(i32, i32, u8)],
        source: &[(i32, i32, u8)],
        treatment: Treatment,
    ) -> (Vec<(i32, i32, bool)>, Option<String>) {
        let (mut own, source) = (registry(own), registry(source));
        let conflict = copy(&mut own, &source, &"s".into(), treatment, true).conflict;
        assert_eq!(copy(&mut own, &source, &"s".into(), treatment, true).steps, Vec::<Vec<Step>>::new());
        (own.versions("s").map(|it| (it.number, it.id, it.is_deleted)).collect(), conflict)
    }

    #[test]
    fn versions_that_the_source_lacks_keep_their_ids() {
        let (own, source) = ([(1, 1, 1), (2, 2, 2), (3, 3, 3)], [(1, 1, 1), (2, 70, 4)]);
        let followed = vec![(1, 1, false), (2, 70, false), (3, 3, true), (4, 2, true)];
        assert_eq!(copied(&own, &source, Treatment::Follow), (followed, None));
        let (kept, conflict) = copied(&own, &source, Treatment::Add);
        assert_eq!(kept, [(1, 1, false), (2, 2, false), (3, 3, false)]);
        assert_eq!(
            conflict.unwrap(),
            "its version 2 isn't copied. Version 2 of s exists already, with the ID 2."
        );
        assert_eq!(copied(&own, &[], Treatment::Follow), (kept, None));
    }

    #[test]
    fn an_id_with_another_meaning_is_reported_and_the_rest_is_copied() {
        let (versions, conflict) = copied(&[(1, 1, 1)], &[(1, 1, 2), (2, 5, 3)], Treatment::Follow);
        assert_eq!(versions, [(1, 1, false), (2, 5, false)]);
        assert_eq!(conflict.unwrap(), "its version 1 isn't copied. The ID 1 belongs to another schema.");
    }
}
