//! Keeps the list of a mirror's omissions from round to round. An entry leaves only on evidence, because the list
//! matters most when the source is failing.

use crate::coverage::{self, ACLS, Coverage, GROUP_SETTINGS, GROUPS, State, Subject};
use crate::finding::unlisted;
use crate::{Finding, Findings, SourceView};
use ringlog_base::{SortedMap, SortedSet, TopicId};
use ringlog_cluster::{ClusterState, MirrorCommand, OMISSIONS_MAX, Omission, OmissionCause, OmittedSubject};
use ringlog_wire::Str;
use std::time::Duration;

/// An error about groups or ACLs counts as an omission after this time. A source often fails in parts, and the errors of its
/// last minutes must not hold up the failover.
const ERROR_TIMEOUT: Duration = Duration::from_mins(15);

/// What a round has shown, apart from its findings.
#[derive(Debug, Default)]
pub struct RoundEvidence {
    /// Whether the round was complete, and `is_comparable` held.
    pub is_conclusive: bool,
    /// The subjects that were copied, or aren't selected any more.
    pub settled: SortedSet<String>,
}

impl RoundEvidence {
    /// `stores` says whether the round tries to store positions. Only that shows which groups are refused here.
    #[must_use]
    pub fn new(cluster: &ClusterState, mirror: &str, source: &SourceView, stores: bool) -> Self {
        // The topics that were taken for deleted, and that the source shows again.
        let is_back = |it: &&Omission| match (&it.subject, &it.cause) {
            (OmittedSubject::Topic(name), OmissionCause::Deleted) => source.named(name).is_some(),
            _ => false,
        };
        let returned = cluster.mirror_scope(mirror).omissions.iter().filter(is_back);
        let settled = returned.map(|it| it.subject.to_string()).collect();
        RoundEvidence { is_conclusive: stores && is_comparable(cluster, mirror, source), settled }
    }
}

/// Whether a round compares the groups of all topics that aren't promoted, with a source that still has most of these
/// topics. A source that has lost its metadata lacks the omitted topics and groups too.
fn is_comparable(cluster: &ClusterState, mirror: &str, source: &SourceView) -> bool {
    let open = || cluster.topics_of_mirror(mirror).filter(|(_, it)| !it.phase.is_promoted());
    let gone = open().filter(|(it, _)| source.topic(&it.name, it.id).is_err()).count();
    open().all(|(_, it)| it.phase.is_fetching()) && (gone == 0 || 2 * gone < open().count())
}

/// Reports the copies whose topics the source has deleted, so that no failover brings them back unasked. `source` has all
/// topics. A source without any has more likely lost its metadata, and then the copies are all that is left.
pub fn find_deleted(cluster: &ClusterState, topics: &[TopicId], source: &SourceView, found: &mut Findings) {
    if source.topics.values().all(|it| it.is_internal) {
        return;
    }
    for topic in topics.iter().filter_map(|id| cluster.topic_by_id(*id)) {
        if source.named(&topic.name).is_none() {
            let subject = OmittedSubject::Topic(topic.name.to_string());
            found.omit(Omission { subject, cause: OmissionCause::Deleted });
        }
    }
}

/// The command that stores the next list, if that differs from the `known` one.
#[must_use]
pub fn command(
    cluster: &ClusterState,
    mirror: Str,
    known: &[Omission],
    round: &Coverage,
    evidence: &RoundEvidence,
) -> Option<MirrorCommand> {
    let mut omissions = revise(known, round, evidence);
    omissions.retain(|it| !coverage::is_mended(cluster, &mirror, it));
    (omissions != known).then_some(MirrorCommand::NoteOmissions {
        mirror,
        omissions,
        is_coded: cluster.codes_omissions(),
    })
}

/// The next list, which has one entry for each subject.
fn revise(known: &[Omission], round: &Coverage, evidence: &RoundEvidence) -> Vec<Omission> {
    let has_failed = |subject: &str| round.states.get(subject).is_some_and(|it| *it > State::Accepted);
    let stays = |omission: &&Omission| {
        let subject = &omission.subject.to_string();
        let is_seen = evidence.is_conclusive && !has_failed(Subject::of(subject).class());
        has_failed(subject) || !is_seen && !evidence.settled.contains(subject)
    };
    let mut all = SortedMap::new();
    for omission in round.omissions.iter().chain(known.iter().filter(stays)) {
        all.entry(omission.subject.to_string()).or_insert(omission);
    }
    let mut all = Vec::from_iter(all.into_values().cloned());
    if all.len() > OMISSIONS_MAX {
        all.truncate(OMISSIONS_MAX - 1);
        all.push(unlisted());
    }
    all
}

/// Since when each subject has had an error in every round.
#[derive(Debug, Default)]
pub struct FailingSince(SortedMap<String, Duration>);

impl FailingSince {
    /// Marks the lasting errors of a round as omissions.
    pub fn mark(&mut self, found: &mut Findings, now: Duration) {
        let earlier = std::mem::take(&mut self.0);
        for Finding { is_error, subject, text } in found.clone().into_list() {
            let is_group = matches!(Subject::of(&subject), Subject::Group(_));
            if is_error && (is_group || [GROUPS, GROUP_SETTINGS, ACLS].contains(&subject.as_str())) {
                let since = earlier.get(&subject).copied().unwrap_or(now);
                if now >= since + ERROR_TIMEOUT {
                    found.left_out(&subject, text);
                }
                self.0.insert(subject, since);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coverage::{Facts, assess};

    fn round(accepted: &[&str], find: impl FnOnce(&mut Findings)) -> Coverage {
        let mut found = Findings::default();
        find(&mut found);
        let accepted = &Vec::from_iter(accepted.iter().map(ToString::to_string));
        assess(&ClusterState::new("c"), "m", Facts { found, accepted, reports: None })
    }

    #[test]
    fn only_an_omission_can_be_accepted_and_only_by_its_name() {
        let left_out = |found: &mut Findings| found.left_out("group g", "it has moved");
        assert!(round(&["group h", GROUPS], left_out).findings.has_error());
        assert!(!round(&["group g"], left_out).findings.has_error());
        assert!(round(&["group g"], |found| found.error("group g", "no coordinator")).findings.has_error());
        let without_copy = round(&[], |found| found.of_partition(true, ("t", 3), "old format"));
        assert_eq!(without_copy.states["topic t"], State::LeftOut);
    }

    #[test]
    fn an_omission_leaves_only_on_evidence() {
        let known = round(&[], |found| found.left_out("group g", "it has moved")).omissions;
        let stays = |failing: &[&str], is_conclusive, settled: &[&str]| {
            let round = round(&[], |found| failing.iter().for_each(|it| found.error(it, "no answer")));
            let settled = settled.iter().map(ToString::to_string).collect();
            revise(&known, &round, &RoundEvidence { is_conclusive, settled }) == known
        };
        assert!(
            stays(&[], false, &[]) && stays(&[GROUPS], true, &[]) && stays(&["group g"], true, &["group g"])
        );
        assert!(!stays(&[], true, &[]) && !stays(&[GROUPS], false, &["group g"]));
    }

    #[test]
    fn errors_beyond_the_limit_are_not_accepted_with_the_listed_ones() {
        let names = Vec::from_iter((0..1500).map(|nth| format!("group {nth}")));
        let accepted = Vec::from_iter(names.iter().map(String::as_str));
        let all = round(&accepted[..1000], |found| names.iter().for_each(|it| found.left_out(it, "moved")));
        assert!(all.findings.has_error());
        assert_eq!(
            revise(&[], &all, &RoundEvidence::default()).pop().unwrap().subject,
            OmittedSubject::Unlisted
        );
    }

    #[test]
    fn a_lasting_error_becomes_an_omission() {
        let mut since = FailingSince::default();
        let counts = [(0, true), (14, true), (15, true), (16, false), (17, true)].map(|(minutes, fails)| {
            let find = |found: &mut Findings| {
                if fails {
                    found.error("group g", "no memory");
                }
                since.mark(found, Duration::from_mins(minutes));
            };
            round(&[], find).omissions.len()
        });
        assert_eq!(counts, [0, 0, 1, 0, 0]);
    }
}
