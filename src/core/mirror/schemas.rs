//! Which subjects of the source's schema registry a mirror copies, and the proposals that copy them.
//!
//! A subject follows its topic: `orders-value` belongs to `orders`, and any other name is matched like a topic's. A copied topic's
//! `schema.subject.prefix` selects subjects too. The versions that copied schemas refer to come along.

use crate::{Findings, Selection};
use ringlog_base::SortedMap;
use ringlog_cluster::ClusterState;
use ringlog_registry::{Name, Registry, Step, context_of, context_scope, topic_of};

/// The subject of the findings that concern all schemas, and what precedes the name of a registry's subject in the others.
pub const SCHEMAS: &str = "schemas";
pub const SUBJECT: &str = "subject ";

/// The prefixes of subjects that the mirror's topics name.
#[must_use]
pub fn prefixes(cluster: &ClusterState, mirror: &str) -> Vec<Name> {
    let fetching = cluster.topics_of_mirror(mirror).filter(|(_, it)| it.phase.is_fetching());
    fetching.filter_map(|(topic, _)| topic.subject_prefix()).collect()
}

#[must_use]
pub fn is_selected(selection: &Selection, prefixes: &[Name], subject: &str) -> bool {
    selection.has_topic_name(topic_of(subject))
        || prefixes.iter().any(|it| subject.starts_with(&**it) && context_of(subject) == context_of(it))
}

/// Whether the source decides what a selected subject has. It doesn't if the subject's topic is paused or promoted, or belongs
/// to somebody else.
#[must_use]
pub fn is_followed(cluster: &ClusterState, mirror: &str, subject: &str) -> bool {
    cluster.topic(topic_of(subject)).is_none_or(|topic| {
        cluster.mirrored(topic.id).is_some_and(|it| it.mirror.as_str() == mirror && it.phase.is_fetching())
    })
}

/// The steps that copy one subject.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Copying {
    /// Each group of steps must stay in one proposal.
    pub steps: Vec<Vec<Step>>,
    /// Why a version can't be copied.
    pub conflict: Option<String>,
}

/// Takes the steps in `own`, so that the next subject sees them. `source` has only this subject, and what it refers to. The
/// settings of its context are copied if the mirror `is_whole`.
pub fn copy(
    own: &mut Registry,
    source: &Registry,
    subject: &Name,
    is_followed: &dyn Fn(&str) -> bool,
    is_whole: bool,
) -> Copying {
    let mut copying = Copying::default();
    let mut take = |own: &mut Registry, steps: Vec<Step>| {
        let edits = own.rehearse(steps.clone())?;
        copying.steps.extend((!edits.is_empty()).then_some(steps));
        Ok::<_, String>(())
    };
    for version in source.versions(subject) {
        if let Err(why) = take(own, own.steps_to_copy(source, subject, version, is_followed)) {
            let why = why.trim_end_matches('.');
            copying.conflict.get_or_insert(format!("its version {} isn't copied. {why}", version.number));
        }
    }
    // A subject that is gone as a whole may be a loss of the source.
    if source.versions(subject).next().is_some() {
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
    /// Its fingerprints at the source and here. It is read again when one of them changes.
    pub fingerprints: (u64, u64),
    pub conflict: Option<String>,
}

/// What a supervisor knows of the source's registry.
#[derive(Debug, Default)]
pub struct Progress {
    /// The digests of both registries when a copy has last ended.
    pub digests: Option<(i64, u64)>,
    pub subjects: SortedMap<Name, Copied>,
}

impl Progress {
    /// The cause of a conflict may lie in any other subject, so each comparison tries it again.
    #[must_use]
    pub fn has_copied(&self, subject: &str, fingerprints: (u64, u64)) -> bool {
        self.subjects.get(subject).is_some_and(|it| it.fingerprints == fingerprints && it.conflict.is_none())
    }

    pub fn report(&self, findings: &mut Findings) {
        for (subject, copied) in &self.subjects {
            copied.conflict.iter().for_each(|why| findings.left_out(format!("{SUBJECT}{subject}"), why));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_registry::{Edit, Guid, Schema, SchemaKey, Version};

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

    fn copied(own: &[(i32, i32, u8)], source: &[(i32, i32, u8)]) -> (Vec<(i32, i32, bool)>, Option<String>) {
        let (mut own, source) = (registry(own), registry(source));
        let conflict = copy(&mut own, &source, &"s".into(), &|_| true, true).conflict;
        assert_eq!(copy(&mut own, &source, &"s".into(), &|_| true, true).steps, Vec::<Vec<Step>>::new());
        (own.versions("s").map(|it| (it.number, it.id, it.is_deleted)).collect(), conflict)
    }

    #[test]
    fn versions_that_the_source_lacks_keep_their_ids() {
        let (own, source) = ([(1, 1, 1), (2, 2, 2), (3, 3, 3)], [(1, 1, 1), (2, 70, 4)]);
        let followed = vec![(1, 1, false), (2, 70, false), (3, 3, true), (4, 2, true)];
        assert_eq!(copied(&own, &source), (followed, None));
        assert_eq!(copied(&own, &[]), (vec![(1, 1, false), (2, 2, false), (3, 3, false)], None));
    }

    #[test]
    fn an_id_with_another_meaning_is_reported_and_the_rest_is_copied() {
        let (versions, conflict) = copied(&[(1, 1, 1)], &[(1, 1, 2), (2, 5, 3)]);
        assert_eq!(versions, [(1, 1, false), (2, 5, false)]);
        assert_eq!(conflict.unwrap(), "its version 1 isn't copied. The ID 1 belongs to another schema");
    }

    #[test]
    fn a_topic_selects_its_own_subjects_and_those_of_its_prefix() {
        let rules = ringlog_cluster::MirrorRules { topics: "orders".to_owned(), ..Default::default() };
        let (selection, prefixes) = (Selection::new(&rules).unwrap(), ["com.acme.".into()]);
        let subjects =
            ["orders-key", ":.eu:orders-value", "com.acme.Order", ":.eu:com.acme.Order", "other-value"];
        assert_eq!(
            subjects.map(|it| is_selected(&selection, &prefixes, it)),
            [true, true, true, false, false]
        );
    }
}
