//! What stands in the way of a promotion, and what a failover may lose.
//!
//! Nothing here can stop the source's producers. A promotion therefore waits until the source has been unchanged for a
//! while, and the mirror reports records that the source gets later.

use crate::call::{PartitionReport, Reports};

use crate::topics::subject;
use crate::{Findings, SourceView};
use ringlog_base::{
    HumanDuration, Offset, PartitionIndex, ProducerId, SortedMap, TopicId, TopicPartition, plural,
};
use ringlog_cluster::{ClusterState, MirroredPartition, MirroredTopic, Topic};
use ringlog_wire::Str;
use std::time::Duration;

/// End offsets of the source's partitions.
pub type SourceEnds = SortedMap<TopicPartition, Offset>;

/// The source's transactional IDs, as far as the mirror's user may see them.
pub type ProducerNames = SortedMap<ProducerId, Str>;

/// The partitions of some mirrored topics.
pub fn partitions<'a>(
    cluster: &'a ClusterState,
    topics: &'a [TopicId],
) -> impl Iterator<Item = (&'a Topic, TopicPartition, &'a MirroredPartition)> {
    let topics = topics.iter().filter_map(|id| cluster.topic_by_id(*id).zip(cluster.mirrored(*id)));
    topics.flat_map(|(topic, mirrored): (&Topic, &MirroredTopic)| {
        let key = |index| TopicPartition { topic: topic.id, partition: PartitionIndex(index) };
        (0..).zip(&mirrored.partitions).map(move |(index, partition)| (topic, key(index), partition))
    })
}

/// Observes since when the source's partitions have been unchanged.
#[derive(Debug, Default)]
pub struct Stillness(SortedMap<TopicPartition, Still>);

#[derive(Clone, Copy, Debug)]
struct Still {
    end: Offset,
    since: Duration,
    has_moved: bool,
}

impl Stillness {
    /// Takes end offsets that the source has named before `now`.
    pub fn observe(&mut self, ends: &SourceEnds, now: Duration) {
        for (key, &end) in ends {
            let still = self.0.entry(*key).or_insert(Still { end, since: now, has_moved: false });
            if still.end != end {
                *still = Still { end, since: now, has_moved: true };
            }
        }
    }

    /// Whether no partition has changed after this time.
    #[must_use]
    pub fn is_still_since(&self, time: Duration) -> bool {
        self.0.values().all(|still| still.since <= time)
    }

    fn has_moved_after(&self, key: TopicPartition, time: Duration) -> bool {
        self.0.get(&key).is_some_and(|still| still.has_moved && still.since > time)
    }
}

/// What is known of the source and of the copy.
pub struct Evidence<'a> {
    pub source: &'a SourceView,
    pub ends: &'a SourceEnds,
    pub stillness: &'a Stillness,
    /// The source must have been unchanged from this time on.
    pub quiet_from: Duration,
    pub reports: &'a Reports,
    pub names: &'a ProducerNames,
}

fn producer(id: ProducerId, names: &ProducerNames) -> String {
    match names.get(&id) {
        Some(name) => format!("the producer {name} (ID {})", id.0),
        None if id.0 < 0 => "a producer".to_owned(),
        None => format!("the producer with ID {}", id.0),
    }
}

const WITHHELD: &str =
    "the source doesn't let consumers read its last records, as when too few of its replicas are in sync";

const NO_REPORT: &str = "its leader here doesn't answer, or too few of its replicas are in sync";

/// Finds the reasons why a promotion of these topics wouldn't be exact now.
pub fn find_obstacles(
    cluster: &ClusterState,
    topics: &[TopicId],
    evidence: &Evidence<'_>,
    findings: &mut Findings,
) {
    for topic in topics.iter().filter_map(|id| cluster.topic_by_id(*id)) {
        match evidence.source.topic(&topic.name, topic.id) {
            Ok(source) if source.partitions.len() == topic.partitions.len() => {}
            Ok(source) => {
                let text = format!("the source has {}", plural(source.partitions.len(), "partition"));
                findings
                    .error(subject(&topic.name), format!("{text}, and the copy {}", topic.partitions.len()));
            }
            Err(problem) => findings.error(subject(&topic.name), problem.text),
        }
    }
    for (topic, key, partition) in partitions(cluster, topics) {
        let report = evidence.reports.get(&key).filter(|report| report.replicated_end >= 0);
        let obstacles = match (&partition.stop, report, evidence.ends.get(&key)) {
            (Some(reason), ..) => vec![reason.clone()],
            (_, None, _) => vec![NO_REPORT.to_owned()],
            (_, _, None) => vec!["the source doesn't name its end offset".to_owned()],
            (None, Some(report), Some(end)) => obstacles(report, *end, evidence),
        };
        obstacles
            .into_iter()
            .for_each(|text| findings.of_partition(true, (&topic.name, key.partition.0), text));
    }
}

fn obstacles(report: &PartitionReport, source_end: Offset, evidence: &Evidence<'_>) -> Vec<String> {
    let (is_written, end) =
        (evidence.stillness.has_moved_after(report.partition, evidence.quiet_from), report.log_end);
    let mut found = Vec::new();
    if is_written {
        found.push(format!(
            "{} still writes to it at the source",
            producer(report.last_producer, evidence.names)
        ));
    }
    if end == source_end {
        let open = |id: &ProducerId| {
            format!("{} has a transaction open at the source", producer(*id, evidence.names))
        };
        found.extend(report.open_transactions.iter().map(open));
    }
    if (report.replicated_end, end) != (source_end, source_end) && (!is_written || report.problem.is_some()) {
        let is_withheld = report.lag() == Some(0) && end < source_end;
        let why = report.problem.as_ref().map(|it| it.text.as_str()).or(is_withheld.then_some(WITHHELD));
        let why = why.map(|text| format!(": {text}")).unwrap_or_default();
        let copied = if end > source_end { end } else { report.replicated_end };
        found.push(format!("the copy ends at offset {copied}, and the source at {source_end}{why}"));
    }
    found
}

/// A copy that has reached the source's end this recently shows that the source lives.
const SERVED_LAG_MS: i64 = 2000;

/// The topics that the source still serves. They need a promotion, because after a failover both clusters would take writes.
///
/// `ends` is `None` if no bootstrap broker has answered. The fetchers' `reports` decide then, since they know all brokers.
#[must_use]
pub fn find_served<'a>(
    cluster: &'a ClusterState,
    topics: &[TopicId],
    ends: Option<&SourceEnds>,
    reports: &Reports,
) -> Vec<&'a str> {
    let is_answered = |key: TopicPartition| match ends {
        Some(ends) => ends.contains_key(&key),
        None => reports.get(&key).is_some_and(|it| {
            it.problem.is_none() && it.source_end >= 0 && (0..SERVED_LAG_MS).contains(&it.lag_ms)
        }),
    };
    let served = |id: &TopicId| {
        let (topic, mirrored) = cluster.topic_by_id(*id).zip(cluster.mirrored(*id))?;
        // Only a failover can take over a topic that has stopped, or whose promotion is stuck.
        let can_promote =
            mirrored.phase.follows_source() && mirrored.partitions.iter().all(|it| it.stop.is_none());
        (can_promote && partitions(cluster, &[*id]).any(|(_, key, _)| is_answered(key)))
            .then(|| topic.name.as_str())
    };
    topics.iter().filter_map(served).collect()
}

/// Describes what these topics may lack if they fail over now.
pub fn find_losses(cluster: &ClusterState, topics: &[TopicId], reports: &Reports, findings: &mut Findings) {
    for (topic, key, partition) in partitions(cluster, topics) {
        if let Some(reason) = &partition.stop {
            findings.left_out(
                subject(&topic.name),
                format!("partition {} had stopped: {reason}", key.partition.0),
            );
        }
        let mut note = |text: String| findings.of_partition(false, (&topic.name, key.partition.0), text);
        let Some(report) = reports.get(&key) else {
            note(format!("what it lacks is unknown, and the topic stays read-only for now: {NO_REPORT}"));
            continue;
        };
        if report.source_end > report.log_end {
            note(format!(
                "the offsets {} to {} of the source are missing",
                report.log_end,
                report.source_end - 1
            ));
        }
        note(match u64::try_from(report.lag_ms) {
            Err(_) if report.log_end > 0 => {
                format!("records of the source from offset {} on may be missing", report.log_end)
            }
            Err(_) => "all records of the source may be missing".to_owned(),
            // Whole seconds let the partitions of a topic share the finding.
            Ok(ms) => {
                let time = HumanDuration(Duration::from_secs(ms / 1000 + 1));
                format!("records that the source got in the last {time} may be missing")
            }
        });
        for id in &report.open_transactions {
            let who = producer(*id, &ProducerNames::new());
            note(format!(
                "the open transaction of {who} is aborted here, even if other partitions have it committed"
            ));
        }
    }
}

/// Reports the partitions whose high watermark is still below an earlier log end offset. The source may have acknowledged
/// these records with `acks=1`, while the copy shows no lag.
pub fn find_withheld(
    cluster: &ClusterState,
    earlier_ends: &SourceEnds,
    watermarks: &SourceEnds,
    findings: &mut Findings,
) {
    for (key, _) in watermarks.iter().filter(|(key, at)| earlier_ends.get(key) > Some(at)) {
        if let Some(topic) = cluster.topic_by_id(key.topic) {
            findings.of_partition(true, (&topic.name, key.partition.0), WITHHELD);
        }
    }
}

/// Reports the records that the source has got after these topics were promoted.
pub fn find_late_records(
    cluster: &ClusterState,
    topics: &[TopicId],
    ends: &SourceEnds,
    findings: &mut Findings,
) {
    for (topic, key, partition) in partitions(cluster, topics) {
        if let Some(end) = ends.get(&key).filter(|end| **end > partition.final_end) {
            let text = format!(
                "the source has records at the offsets {} to {}, which came after the copy had ended",
                partition.final_end,
                end - 1
            );
            findings.of_partition(true, (&topic.name, key.partition.0), text);
        }
    }
}

/// Reports the promoted topics to which the source has added partitions.
pub fn find_late_partitions(
    cluster: &ClusterState,
    topics: &[TopicId],
    source: &SourceView,
    findings: &mut Findings,
) {
    for topic in topics.iter().filter_map(|id| cluster.topic_by_id(*id)) {
        let copied = partitions(cluster, &[topic.id]).count();
        if let Some(late) = source.topic(&topic.name, topic.id).ok().filter(|it| it.partitions.len() > copied)
        {
            let text = format!(
                "the source has added {} after the copy had ended",
                plural(late.partitions.len() - copied, "partition")
            );
            findings.error(subject(&topic.name), text);
        }
    }
}
