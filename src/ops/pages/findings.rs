//! Collects the facts that nodes report, and has them judged (`docs/internals/design/tools.md`).

use crate::lag::{LagScope, Lags, PartitionLag, log_positions, query_lag};
use crate::{activity, shares};
use ringlog_base::SortedMap;
use ringlog_base::limits::LAG_SERIES_MAX;
use ringlog_diagnosis::{
    Facts, Kind, Level, NodeWarnings, OPEN_MIN_MS, Reading, Report, judge, recent_warnings,
};
use ringlog_metrics::MetricsText;
use ringlog_metrics::condition::Condition;
use ringlog_metrics::families::{CERTIFICATE_END, FINDINGS, OLDEST_TRANSACTION};
use ringlog_metrics::layout::{Layout, LogPosition, ReadProgress, TransactionalWriter};
use ringlog_peer::query::{Answer, NodeHandle, Query, ReadPosition, SLICE};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// No further slice of a list is requested after this time. Each slice takes 3 s while a broker hangs.
pub(crate) const SLICES_TIME: Duration = Duration::from_secs(4);

/// Judges the whole cluster. The parts are collected at the same time, because each may wait for a broker that hangs.
pub(crate) fn report(node: &dyn NodeHandle) -> Report {
    let until = Instant::now() + SLICES_TIME;
    let facts = std::thread::scope(|threads| {
        let activity = threads.spawn(|| activity::measure(node));
        let progress = threads.spawn(|| progress(&|query| node.ask_cluster(query), until));
        let lags = threads.spawn(|| query_lag(node, LagScope::Consumers));
        let shares = threads.spawn(|| shares::query(&|query| node.ask_cluster(query)));
        let sizes = threads.spawn(|| sizes(node, until));
        let mut facts = conditions(&|query| node.ask_cluster(query));
        match layout(node) {
            Some(layout) => facts.layout = layout,
            None => facts.unknown.push("this node is starting, or too busy to answer".to_owned()),
        }
        facts.writers = writers(node, &facts);
        facts.missed_logs = missed_logs(node, &facts);
        let sizes = sizes.join().unwrap_or_default();
        for topic in &mut facts.layout.topics {
            let of_topic = sizes.get(&topic.name);
            for partition in &mut topic.partitions {
                partition.bytes = of_topic.and_then(|it| it.get(&partition.index)).copied().unwrap_or(0);
            }
        }
        let (lags, activity) = (lags.join().unwrap_or_default(), activity.join().unwrap_or_default());
        if lags.groups.values().any(|it| it.is_cut) {
            facts.unknown.push(format!("the lag of some groups (a broker doesn't answer, or they have over {LAG_SERIES_MAX} partitions)"));
        }
        let readings = readings(node, &progress.join().unwrap_or_default(), &lags);
        Facts { readings, shares: shares.join().unwrap_or_default(), activity, ..facts }
    });
    Report::new(&facts, wall_ms())
}

/// Writes the metrics about this node's conditions, the groups that it coordinates and the share partitions that it
/// leads. Problems of other nodes are left to those, so that an alert names the right instance.
pub(crate) fn write_metrics(node: &dyn NodeHandle, lags: &Lags, text: &mut MetricsText) {
    let ask = |query: &Query| node.ask(query);
    let readings = readings(node, &progress(&ask, Instant::now() + SLICES_TIME), lags);
    let mut facts = Facts { readings, shares: shares::query(&ask), ..conditions(&ask) };
    facts.writers = writers(node, &facts);
    shares::write_metrics(&facts.shares, text);
    let mut found = judge(&facts);
    // Every node knows of these problems, whichever node has them.
    let is_shared = |kind| {
        matches!(
            kind,
            Kind::PeerPortClosed | Kind::Demoted | Kind::Restarts | Kind::Fencings | Kind::DiskFailed
        )
    };
    found.retain(|it| {
        !is_shared(it.kind) || it.brokers.first().is_some_and(|id| facts.nodes.contains_key(id))
    });
    let mut samples = text.family(FINDINGS);
    for (kind, name) in Kind::ALL {
        for (level, word) in [(Level::Error, "error"), (Level::Warning, "warning")] {
            let count = found.iter().filter(|it| (it.kind, it.level) == (*kind, level)).count();
            samples.sample(&[("kind", name), ("level", &word)], count);
        }
    }
    let (mut certificates, mut oldest_ms) = (text.family(CERTIFICATE_END), 0);
    for condition in facts.nodes.values().flatten() {
        match condition {
            Condition::Certificate { listener, end_s, .. } => {
                certificates.sample(&[("listener", listener)], end_s)
            }
            Condition::OpenTransaction { open_ms, .. } => oldest_ms = oldest_ms.max(*open_ms),
            _ => {}
        }
    }
    text.family(OLDEST_TRANSACTION).sample(&[], Duration::from_millis(oldest_ms).as_secs_f64());
}

/// The conditions of all nodes as texts, for a person who knows the code.
pub(crate) fn all_conditions(node: &dyn NodeHandle) -> SortedMap<i32, Vec<String>> {
    let nodes = conditions(&|query| node.ask_cluster(query)).nodes.into_iter();
    nodes.map(|(id, list)| (id, list.iter().map(|condition| format!("{condition:?}")).collect())).collect()
}

/// What this node has recently logged.
pub(crate) fn warnings(handle: &dyn NodeHandle, cluster: &str, node: i32) -> NodeWarnings {
    let warnings = recent_warnings(&conditions(&|query| handle.ask(query)), &[]);
    NodeWarnings { cluster: cluster.to_owned(), node, warnings }
}

/// The last writes of the producers of old open transactions. Empty if a broker doesn't answer, because the producer may
/// be writing there.
fn writers(node: &dyn NodeHandle, facts: &Facts) -> Vec<TransactionalWriter> {
    let ids = facts.nodes.values().flatten().filter_map(|condition| match condition {
        Condition::OpenTransaction { id, open_ms: OPEN_MIN_MS.., .. } => Some(id.clone()),
        _ => None,
    });
    let ids: Vec<String> = ids.take(SLICE).collect();
    if ids.is_empty() {
        return Vec::new();
    }
    let answers = node.ask_cluster(&Query::Writers(ids)).into_iter();
    let lists = answers.map(|answer| if let Answer::Writers(list) = answer { Some(list) } else { None });
    lists.collect::<Option<Vec<_>>>().unwrap_or_default().concat()
}

fn wall_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// Sends a query to the shards of this node, or of all nodes.
pub(crate) type Ask<'a> = &'a dyn Fn(&Query) -> Vec<Answer>;

pub(crate) fn conditions(ask: Ask<'_>) -> Facts {
    let before = wall_ms();
    let answers = ask(&Query::Conditions);
    let mut facts = Facts { asked_ms: (before, wall_ms()), ..Facts::default() };
    for answer in answers {
        if let Answer::Conditions(shard) = answer {
            facts.nodes.entry(shard.node).or_default().extend(shard.list);
        }
    }
    facts
}

/// This node's view of the cluster. `None` if the first shard doesn't answer.
pub(crate) fn layout(node: &dyn NodeHandle) -> Option<Layout> {
    let mut topics = Vec::new();
    loop {
        let skip = topics.len();
        let (_, answer) = node.ask_each(&|shard| (shard.0 == 0).then_some(Query::Layout { skip })).pop()?;
        let Answer::Layout(slice) = answer else { return None };
        if slice.topics.is_empty() {
            return Some(Layout { topics, ..slice });
        }
        topics.extend(slice.topics);
    }
}

/// The size of the largest replica, by topic and partition.
fn sizes(node: &dyn NodeHandle, until: Instant) -> SortedMap<String, SortedMap<i32, u64>> {
    let (mut sizes, mut after) = (SortedMap::<String, SortedMap<i32, u64>>::new(), None);
    loop {
        let mut ends = Vec::new();
        for answer in node.ask_cluster(&Query::Partitions { after }) {
            let Answer::Partitions(slice) = answer else { continue };
            ends.extend(slice.get(SLICE - 1).map(|last| last.partition));
            for used in slice {
                let size = sizes.entry(used.topic.to_string()).or_default().entry(used.partition.partition.0);
                let size = size.or_default();
                *size = used.size_bytes.max(*size);
            }
        }
        after = ends.into_iter().min();
        if after.is_none() {
            return sizes;
        }
        if Instant::now() > until {
            // Partitions without a size would make the others look skewed.
            return SortedMap::new();
        }
    }
}

/// What the coordinators that `ask` reaches have seen of their committed offsets.
fn progress(ask: Ask<'_>, until: Instant) -> Vec<ReadProgress> {
    let mut all: Vec<ReadProgress> = Vec::new();
    for skip in (0..LAG_SERIES_MAX).step_by(SLICE) {
        let mut has_more = false;
        for answer in ask(&Query::Progress { skip }) {
            let Answer::Progress(slice) = answer else { continue };
            has_more |= slice.len() == SLICE;
            all.extend(slice);
        }
        if !has_more || all.len() >= LAG_SERIES_MAX || Instant::now() > until {
            break;
        }
    }
    all
}

/// Joins the progress of each partition with its lag.
fn readings(node: &dyn NodeHandle, progress: &[ReadProgress], lags: &Lags) -> Vec<Reading> {
    let by_place =
        SortedMap::from_iter(progress.iter().map(|it| ((&*it.group, &*it.topic, it.partition), it)));
    let by_group = SortedMap::from_iter(progress.iter().map(|it| (&*it.group, it)));
    let reading = |PartitionLag { commit, log }: &PartitionLag| {
        let progress = match by_place.get(&(&*commit.group, &*commit.topic, commit.partition)) {
            Some(&it) => ReadProgress { committed: commit.offset, ..it.clone() },
            None if commit.offset < 0 && commit.reader.is_empty() => {
                by_group.get(&*commit.group)?.unread(&commit.topic, commit.partition)
            }
            None => return None,
        };
        Some(Reading { progress, log: (*log)?, fetched: None })
    };
    let mut readings = Vec::from_iter(lags.partitions().filter_map(reading));
    add_fetch_offsets(node, &mut readings);
    readings
}

/// Adds how far the members have fetched that seem to stand still.
fn add_fetch_offsets(node: &dyn NodeHandle, readings: &mut [Reading]) {
    let mut asked: Vec<&mut Reading> =
        readings.iter_mut().filter(|it| it.may_be_stuck()).take(SLICE).collect();
    if asked.is_empty() {
        return;
    }
    let readers =
        asked.iter().map(|it| (it.progress.client.clone().unwrap_or_default(), position(&it.progress)));
    let query = Query::FetchOffsets(readers.collect());
    for answer in node.ask_cluster(&query) {
        let Answer::FetchOffsets(list) = answer else { continue };
        for (index, offset) in list {
            if let Some(reading) = asked.get_mut(index) {
                reading.fetched = reading.fetched.max(Some(offset));
            }
        }
    }
}

fn position(it: &ReadProgress) -> ReadPosition {
    ReadPosition { topic: it.topic.as_str().into(), partition: it.partition, offset: it.committed }
}

/// The offsets of the partitions in which fetches were out of range.
fn missed_logs(node: &dyn NodeHandle, facts: &Facts) -> SortedMap<(String, i32), LogPosition> {
    let missed = facts.nodes.values().flatten().filter_map(|condition| {
        let Condition::Incident(it) = condition else { return None };
        it.detail
            .offset
            .and(it.detail.partition)
            .map(|index| ReadPosition::at_end(it.name.as_str().into(), index))
    });
    let logs = log_positions(node, missed.take(SLICE).collect());
    logs.into_iter().map(|(it, log)| ((it.topic.to_string(), it.partition), log)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{FakeNode, STARTING};
    use ringlog_metrics::TextFormat;
    use ringlog_peer::query::NodeConditions;

    #[test]
    fn a_node_that_does_not_answer_says_that_nothing_is_known() {
        assert_eq!(report(&STARTING).findings.iter().map(|it| it.kind).collect::<Vec<_>>(), [Kind::Unknown]);
    }

    #[test]
    fn the_metrics_have_the_findings_about_this_node() {
        let shard = |shard, query: &Query| {
            let list = vec![
                Condition::Certificate { listener: "SSL".into(), file: "f".into(), end_s: 77, left_s: 100 },
                Condition::PortClosed { broker: 2, address: "h:1".into() },
            ];
            let is_asked = (shard, query) == (0, &Query::Conditions);
            if is_asked { Answer::Conditions(NodeConditions { node: 1, list }) } else { Answer::NotYet }
        };
        let mut text = MetricsText::new(TextFormat::Prometheus);
        write_metrics(&FakeNode { shard, ..STARTING }, &Lags::default(), &mut text);
        let text = text.finish();
        let expected = [
            "ringlog_findings{kind=\"certificate\",level=\"error\"} 1",
            "ringlog_certificate_end_timestamp_seconds{listener=\"SSL\"} 77",
        ];
        assert_eq!(
            text.lines().filter(|it| !it.starts_with('#') && !it.ends_with(" 0")).collect::<Vec<_>>(),
            expected
        );
    }
}
