//! What a mirror's supervisor keeps of its rounds, how it paces them, and what it proposes.

use crate::call::Reports;
use crate::coverage::{self, Coverage, Facts, State};
use crate::omissions::FailingSince;
use crate::topics::is_copied_back;
use crate::{Finding, Findings, SourceView, promotion};
use ringlog_base::{SortedMap, SortedSet, TopicId, plural, weighted_chunks};
use ringlog_cluster::{ClusterState, Mirror, MirrorCommand, Phase, SourceTopic, Topic};
use ringlog_conf::{EffectiveConf, TopicConf};
use ringlog_wire::Str;
use std::time::Duration;

/// The pause after a round is this many times the round's duration, within the limits below. So a large source isn't
/// kept busy.
const PAUSE_FACTOR: u32 = 5;
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// `MirroredTopic::tombstones_after_ms` is raised when it is behind by this part (1/8) of `delete.retention.ms`, but not
/// more often than each ten seconds.
const TOMBSTONE_SHARE: i64 = 8;
const TOMBSTONE_STEP_MS_MIN: i64 = 10_000;

/// The topics that one proposal creates or changes have about this many partitions at most.
const PARTITIONS_AT_ONCE: usize = 2000;

/// The finding until a supervisor has finished its first round.
#[must_use]
pub fn not_compared() -> Finding {
    Finding { is_error: true, subject: coverage::MIRROR.into(), text: coverage::NOT_COMPARED.into() }
}

fn last_reversal_ms(cluster: &ClusterState, mirror: &Mirror) -> Option<i64> {
    cluster.topics_of_mirror(&mirror.name).filter_map(|(it, _)| Some(cluster.reversal(it.id)?.at_ms)).max()
}

pub struct Supervision {
    /// The mirror as it was when the supervisor started.
    mirror: Mirror,
    /// The time of the last reversal before that. A later reversal invalidates the findings.
    reversed_ms: Option<i64>,
    /// What the last round has found, and what keeps topics from being promoted.
    round_findings: Vec<Finding>,
    promotion_findings: Vec<Finding>,
    /// The errors that both of the last two rounds have found.
    lasting_errors: Vec<Finding>,
    /// The subjects that had an error after the last round.
    states: SortedMap<String, State>,
    failing: FailingSince,
    was_cut_off: bool,
}

impl Supervision {
    #[must_use]
    pub fn new(cluster: &ClusterState, mirror: &Mirror) -> Self {
        Supervision {
            mirror: mirror.clone(),
            reversed_ms: last_reversal_ms(cluster, mirror),
            round_findings: vec![not_compared()],
            promotion_findings: Vec::new(),
            lasting_errors: Vec::new(),
            states: SortedMap::new(),
            failing: FailingSince::default(),
            was_cut_off: false,
        }
    }

    /// If not, a new supervisor has to start.
    #[must_use]
    pub fn works_for(&self, cluster: &ClusterState, mirror: &Mirror) -> bool {
        let own = &self.mirror;
        (&own.source_cluster, &own.source, &own.rules)
            == (&mirror.source_cluster, &mirror.source, &mirror.rules)
            && self.reversed_ms == last_reversal_ms(cluster, mirror)
    }

    /// Notes why no round can run.
    pub fn fail(&mut self, text: String) {
        self.round_findings = vec![Finding { text, ..not_compared() }];
    }

    #[must_use]
    pub fn assess(&self, cluster: &ClusterState, found: Findings) -> Coverage {
        coverage::assess(cluster, &self.mirror.name, Facts { found, ..Facts::default() })
    }

    /// Turns the errors that have lasted for long into omissions, and assesses the round.
    pub fn end_round(&mut self, cluster: &ClusterState, found: &mut Findings, now: Duration) -> Coverage {
        self.failing.mark(found, now);
        self.assess(cluster, found.clone())
    }

    /// Whether another broker should stand in, because two rounds in a row have got no connection to the source.
    pub fn needs_stand_in(&mut self, cluster: &ClusterState, is_cut_off: bool) -> bool {
        std::mem::replace(&mut self.was_cut_off, is_cut_off) && is_cut_off && cluster.brokers().count() > 1
    }

    /// Replaces the findings of the last round.
    pub fn publish(&mut self, cluster: &ClusterState, mut found: Findings, reports: &Reports) {
        coverage::recall(cluster, &self.mirror.name, |_| true, &mut found);
        let facts = Facts { found: found.clone(), reports: Some(reports), accepted: &[] };
        self.states = coverage::assess(cluster, &self.mirror.name, facts).states;
        self.states.retain(|_, state| *state > State::Accepted);
        // The leaders report the problems of their partitions themselves.
        let findings = self.assess(cluster, found).findings.into_list();
        self.lasting_errors = std::mem::replace(&mut self.round_findings, findings);
        self.lasting_errors.retain(|it| it.is_error && self.round_findings.contains(it));
    }

    pub fn set_promotion_findings(&mut self, findings: Findings) {
        self.promotion_findings = findings.into_list();
    }

    /// Keeps only the notes of the last promotion. It may have ended before anybody has asked for them.
    pub fn forget_obstacles(&mut self) {
        self.promotion_findings.retain(|finding| !finding.is_error);
    }

    #[must_use]
    pub fn findings(&self) -> Vec<Finding> {
        [&self.promotion_findings[..], &self.round_findings].concat()
    }

    /// Each error of the last two rounds, and whether it lasts until an operator acts.
    pub fn lasting_errors(&self) -> impl Iterator<Item = (Finding, bool)> {
        self.lasting_errors
            .iter()
            .map(|it| (it.clone(), self.states.get(&it.subject) >= Some(&State::Stopped)))
    }

    /// The number of subjects in these states.
    #[must_use]
    pub fn count(&self, states: &[State]) -> usize {
        self.states.values().filter(|it| states.contains(it)).count()
    }
}

#[must_use]
pub fn pause_after(round: &Coverage, took: Duration) -> Duration {
    // A round that has waited for a broker that is down says nothing about the size of the source.
    let is_complete = round.subjects(State::Unknown).next().is_none();
    if is_complete { (took * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX) } else { PAUSE_MIN }
}

/// A mirror's topics whose phase meets a condition.
pub fn topics(cluster: &ClusterState, mirror: &str, is_wanted: impl Fn(Phase) -> bool) -> Vec<TopicId> {
    cluster.topics_of_mirror(mirror).filter(|(_, it)| is_wanted(it.phase)).map(|(it, _)| it.id).collect()
}

/// The topics that must not get further records at the source. Those that the source copies back do get them.
#[must_use]
pub fn promoted(cluster: &ClusterState, mirror: &str, source: &SourceView) -> Vec<TopicId> {
    let is_back = |own: &Topic| source.topics.get(&own.name).is_some_and(|it| is_copied_back(own, it));
    let all = cluster.topics_of_mirror(mirror);
    all.filter(|(own, it)| !it.phase.follows_source() && !is_back(own)).map(|(it, _)| it.id).collect()
}

/// Divides changed topics among proposals.
pub fn proposals(changed: Vec<SourceTopic>) -> impl Iterator<Item = Vec<SourceTopic>> {
    weighted_chunks(changed, PARTITIONS_AT_ONCE, |it| it.partitions.len())
}

/// The commands that store how current the copies of compacted topics are, so that a new leader doesn't take them for
/// outdated.
#[must_use]
pub fn tombstone_commands(
    cluster: &ClusterState,
    settings: &EffectiveConf<'_>,
    topics: &[TopicId],
    reports: &Reports,
) -> Vec<MirrorCommand> {
    let command = |&id: &TopicId| {
        let (topic, mirrored) = cluster.topic_by_id(id).zip(cluster.mirrored(id))?;
        topic.configs.get("cleanup.policy").filter(|policy| policy.contains("compact"))?;
        let kept_ms = TopicConf::check(&topic.configs, settings).ok()?.delete_retention_ms;
        let times = promotion::partitions(cluster, std::slice::from_ref(&id));
        let after_ms = times.map(|(_, key, _)| Some(reports.get(&key)?.tombstones_after_ms)).min()??;
        let is_due = after_ms.saturating_sub(mirrored.tombstones_after_ms)
            >= TOMBSTONE_STEP_MS_MIN.max(kept_ms / TOMBSTONE_SHARE);
        is_due.then_some(MirrorCommand::NoteTombstones { topic: id, after_ms })
    };
    topics.iter().filter_map(command).collect()
}

/// Tells the operator of the groups whose offsets were raised to the starts of their logs.
pub fn note_raised(groups: &SortedSet<Str>, findings: &mut Findings) {
    let Some(first) = groups.first() else { return };
    let text = format!(
        "the source has deleted records after the positions of {}, such as group {first}; they go on at the log's start, \
         and the copy may lack the results of the deleted records",
        plural(groups.len(), "group")
    );
    findings.note(coverage::GROUPS, text);
}

#[cfg(test)]
mod tests;
