//! Says for each topic, group and ACL that a mirror selects how complete its copy is, and why. Every command, metric and
//! diagnosis takes its verdict from `assess`.
//!
//! An **omission** is something selected that won't be copied until an operator acts. It is an error until the operator
//! accepts its subject. Other errors may pass by themselves, and can't be accepted: a promotion waits for them.

use crate::call::{PartitionReport, Reports};
use crate::{Finding, Findings, promotion, topics};
use ringlog_base::SortedMap;
use ringlog_cluster::{
    ClusterState, MirroredPartition, MirroredTopic, Omission, OmissionCause, OmittedSubject, Phase,
};

/// The subjects that stand for the whole mirror, for all its groups, and for all its ACLs.
pub const MIRROR: &str = "mirror";
pub const SOURCE: &str = "source";
pub const GROUPS: &str = OmittedSubject::GROUPS;
pub const ACLS: &str = OmittedSubject::ACLS;
pub const REVOKED_ACLS: &str = "revoked ACLs";
pub const GROUP_SETTINGS: &str = OmittedSubject::GROUP_SETTINGS;
pub const HIDDEN: &str = OmittedSubject::HIDDEN;
pub const UNLISTED: &str = OmittedSubject::UNLISTED;

/// The error of a mirror whose supervisor hasn't finished a round.
pub const NOT_COMPARED: &str = "it hasn't been compared with its source yet";
pub const NO_COPY: &str = "it has no copy yet";
const NOT_FETCHED: &str = "the source hasn't named its end offset yet";

/// The subject of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject<'a> {
    Topic(&'a str),
    Group(&'a str),
    Acl,
    /// One of the constants above.
    General,
}

impl<'a> Subject<'a> {
    #[must_use]
    pub fn of(text: &'a str) -> Self {
        match text.split_once(' ') {
            // A topic's partitions may follow after a comma.
            Some(("topic", rest)) => Subject::Topic(rest.split(',').next().unwrap_or(rest)),
            Some(("group", name)) => Subject::Group(name),
            Some(("ACL", _)) => Subject::Acl,
            _ => Subject::General,
        }
    }

    /// The subject that stands for all of this kind.
    #[must_use]
    pub fn class(self) -> &'static str {
        match self {
            Subject::Topic(_) => HIDDEN,
            Subject::Group(_) => GROUPS,
            Subject::Acl => ACLS,
            Subject::General => SOURCE,
        }
    }
}

/// From best to worst. The states from `Starting` on come with an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    Complete,
    Behind,
    /// Left out, with the operator's consent.
    Accepted,
    /// Unknown until a leader here has the source's first answer.
    Starting,
    Unknown,
    /// The source no longer has the history that was copied.
    Stopped,
    LeftOut,
}

impl State {
    /// The word for operators, and in responses.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            State::Complete => "complete",
            State::Behind => "behind",
            State::Accepted => "accepted",
            State::Starting => "starting",
            State::Unknown => "unknown",
            State::Stopped => "stopped",
            State::LeftOut => "left out",
        }
    }
}

#[derive(Debug, Default)]
pub struct Coverage {
    /// By subject. A group or ACL without an entry has the state of `GROUPS` or `ACLS`.
    pub states: SortedMap<String, State>,
    /// The reasons. An accepted omission is a note.
    pub findings: Findings,
    /// Including the accepted omissions.
    pub omissions: Vec<Omission>,
}

impl Coverage {
    fn raise(&mut self, subject: &str, state: State) {
        let known = self.states.entry(subject.to_owned()).or_insert(state);
        *known = state.max(*known);
    }

    pub fn subjects(&self, state: State) -> impl Iterator<Item = &str> {
        self.states.iter().filter(move |(_, it)| **it == state).map(|(subject, _)| subject.as_str())
    }
}

/// What is known of a mirror, apart from the metadata.
#[derive(Default)]
pub struct Facts<'a> {
    /// What a comparison with the source has found.
    pub found: Findings,
    /// Without the leaders' reports, only the subjects of the findings get a state.
    pub reports: Option<&'a Reports>,
    /// The subjects that a request accepts in addition to those in the metadata.
    pub accepted: &'a [String],
}

#[must_use]
pub fn assess(cluster: &ClusterState, mirror: &str, facts: Facts<'_>) -> Coverage {
    let (scope, mut coverage) = (cluster.mirror_scope(mirror), Coverage::default());
    let marked = facts.found.omissions().clone();
    for Finding { is_error, subject, text } in facts.found.into_list() {
        if !is_error {
            coverage.findings.note(subject, text);
            continue;
        }
        let (name, lacks_copy) = match Subject::of(&subject) {
            Subject::Topic(name) => (topics::subject(name), !has_copy(cluster, mirror, name)),
            _ => (subject.clone(), false),
        };
        let cause = marked.get(&(name.clone(), text.clone())).cloned();
        let cause = cause.or_else(|| lacks_copy.then(|| OmissionCause::Reported(text.clone())));
        let is_accepted = [&scope.accepted, facts.accepted].iter().any(|it| it.contains(&name));
        let state = match &cause {
            Some(_) if is_accepted => State::Accepted,
            Some(OmissionCause::Deleted) => State::Stopped,
            Some(_) => State::LeftOut,
            _ if text == NOT_COMPARED => State::Starting,
            _ => State::Unknown,
        };
        match state {
            State::Accepted => coverage.findings.note(subject, format!("accepted: {text}")),
            _ => coverage.findings.error(subject, text),
        }
        coverage.raise(&name, state);
        coverage
            .omissions
            .extend(cause.map(|cause| Omission { subject: OmittedSubject::from_name(&name), cause }));
    }
    if let Some(reports) = facts.reports {
        add_progress(cluster, mirror, reports, &mut coverage);
    }
    coverage
}

fn add_progress(cluster: &ClusterState, mirror: &str, reports: &Reports, coverage: &mut Coverage) {
    let mut worst = State::Complete;
    for (topic, mirrored) in cluster.topics_of_mirror(mirror) {
        let mut of_topic = State::Complete;
        for (_, key, partition) in promotion::partitions(cluster, &[topic.id]) {
            let (state, why) = partition_state(mirrored.phase, partition, reports.get(&key));
            if let Some(why) = why {
                coverage.findings.of_partition(true, (&topic.name, key.partition.0), why);
            }
            of_topic = of_topic.max(state);
        }
        coverage.raise(&topics::subject(&topic.name), of_topic);
        worst = worst.max(of_topic);
    }
    let general = [MIRROR, SOURCE].iter().filter_map(|it| coverage.states.get(*it).copied()).max();
    let general = general.map_or(State::Complete, |state| state.min(State::Unknown));
    let Some(rules) = cluster.mirror(mirror).map(|it| &it.rules) else { return };
    if !rules.groups.is_empty() {
        // Offsets are clamped to the ends of the copies.
        coverage.raise(GROUPS, general.max(worst.min(State::Behind)));
        if cluster.mirror_scope(mirror).omissions.contains(&Omission::POSITIONS_PENDING) {
            coverage.raise(GROUPS, State::Behind);
        }
    }
    if rules.copies_acls {
        let differs = |(subject, state): (&String, &State)| {
            *state > State::Accepted && (Subject::of(subject) == Subject::Acl || subject == REVOKED_ACLS)
        };
        let own = if coverage.states.iter().any(differs) { State::Behind } else { State::Complete };
        coverage.raise(ACLS, general.max(own));
    }
}

fn partition_state<'a>(
    phase: Phase,
    partition: &'a MirroredPartition,
    report: Option<&'a PartitionReport>,
) -> (State, Option<&'a str>) {
    let report = match (&partition.stop, report) {
        _ if phase.is_promoted() => return (State::Complete, None),
        (Some(why), _) => return (State::Stopped, Some(why)),
        (None, None) => return (State::Starting, Some("it has no leader here that answers")),
        (None, Some(report)) => report,
    };
    match &report.problem {
        Some(problem) => (if problem.is_stop { State::Stopped } else { State::Unknown }, Some(&problem.text)),
        None if !phase.is_fetching() => (State::Behind, None),
        None if report.source_end < 0 => (State::Starting, Some(NOT_FETCHED)),
        None if report.replicated_end < 0 => {
            (State::Unknown, Some("too few of its replicas here are in sync"))
        }
        None if report.lag() == Some(0) => (State::Complete, None),
        None => (State::Behind, None),
    }
}

fn copy_of<'a>(cluster: &'a ClusterState, mirror: &str, topic: &str) -> Option<&'a MirroredTopic> {
    cluster.topic(topic).and_then(|it| cluster.mirrored(it.id)).filter(|it| it.mirror.as_str() == mirror)
}

fn has_copy(cluster: &ClusterState, mirror: &str, topic: &str) -> bool {
    copy_of(cluster, mirror, topic).is_some()
}

/// Adds the omissions that the metadata has. They are still known when the source is gone, and after a restart.
pub fn recall(
    cluster: &ClusterState,
    mirror: &str,
    is_wanted: impl Fn(Subject<'_>) -> bool,
    found: &mut Findings,
) {
    for it in cluster.mirror_scope(mirror).omissions.iter().filter(|it| **it != Omission::POSITIONS_PENDING) {
        if is_wanted(Subject::of(&it.subject.to_string())) && !is_mended(cluster, mirror, it) {
            found.omit(it.clone());
        }
    }
}

/// Whether the omission concerns a topic that has got its copy since, or whose unwanted copy no longer follows.
#[must_use]
pub fn is_mended(cluster: &ClusterState, mirror: &str, omission: &Omission) -> bool {
    let OmittedSubject::Topic(name) = &omission.subject else { return false };
    match omission.cause {
        OmissionCause::Recreated => false,
        OmissionCause::Deleted => !copy_of(cluster, mirror, name).is_some_and(|it| it.phase.follows_source()),
        OmissionCause::PositionsPending | OmissionCause::Reported(_) => has_copy(cluster, mirror, name),
    }
}

/// Reports the topics that have neither a copy, nor an error that says why.
pub fn require_copies<'a>(
    cluster: &ClusterState,
    mirror: &str,
    names: impl Iterator<Item = &'a str>,
    found: &mut Findings,
) {
    for subject in names.filter(|name| !has_copy(cluster, mirror, name)).map(topics::subject) {
        if !found.has_error_about(&subject) {
            found.left_out(subject, NO_COPY);
        }
    }
}
