//! The lag of consumer groups, for operators: `ringlog group lag GROUP` and the metrics `ringlog_group_*`.
//!
//! The shard of a group's coordinator has the committed offsets, and the shards of the partitions have the log ends.
//! Shards are therefore queried twice: first for the committed offsets, then for the lag of each.

use ringlog_base::escape::printable;
use ringlog_base::limits::LAG_SERIES_MAX;
use ringlog_base::{Offset, SortedMap};
use ringlog_group::CommittedOffset;
use ringlog_group::lag::drained_in;
use ringlog_metrics::MetricsText;
use ringlog_metrics::families::{GROUP_DRAIN_SECONDS, GROUP_LAG_RECORDS, GROUP_LAG_SECONDS};
use ringlog_peer::query::{Answer, ConsumerLag, NodeHandle, Query, ReadPosition, SLICE};
use std::fmt::{Display, Write};

/// How far a healthy group's commits may trail. Kafka Streams commits every 30 s by default, and consumers every 5 s.
const COMMIT_DELAY_MS: u64 = 45_000;

/// A committed offset and its lag.
pub(crate) struct PartitionLag {
    pub(crate) group: String,
    pub(crate) topic: String,
    pub(crate) partition: i32,
    pub(crate) committed: Offset,
    pub(crate) read_rate: f64,
    pub(crate) reader: String,
    pub(crate) behind: ConsumerLag,
}

impl PartitionLag {
    fn new(commit: &CommittedOffset, behind: ConsumerLag) -> Self {
        PartitionLag {
            group: commit.group.to_string(),
            topic: commit.topic.to_string(),
            partition: commit.partition,
            committed: commit.offset,
            read_rate: commit.rate,
            reader: commit.reader.to_string(),
            behind,
        }
    }

    pub(crate) fn records(&self) -> Offset {
        (self.behind.end - self.committed).max(0)
    }

    /// Whether the lag is only what the group has read since its last commit.
    pub(crate) fn keeps_up(&self) -> bool {
        let is_reading = self.read_rate > 0.0 || !self.reader.is_empty();
        self.records() == 0
            || is_reading && self.behind.waited_ms <= COMMIT_DELAY_MS && !self.behind.is_at_least
    }

    /// A group that keeps up reads exactly as fast as producers write, and has nothing to catch up with.
    pub(crate) fn drain_seconds(&self) -> Option<f64> {
        if self.keeps_up() { Some(0.0) } else { drained_in(self.records(), self.read_rate, self.behind.rate) }
    }
}

/// The lag of committed offsets, and the number of offsets whose partition is on no broker that answers.
pub(crate) struct GroupLag {
    pub(crate) known: Vec<PartitionLag>,
    pub(crate) unknown: usize,
}

/// Selects the groups whose lag is queried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LagScope<'a> {
    /// One group, wherever its coordinator is.
    Group(&'a str),
    /// All groups whose coordinator is on this broker.
    ThisBroker,
    /// All groups of the cluster.
    Cluster,
}

/// Queries the shards for the lag of the selected groups.
pub(crate) fn query_lag(node: &dyn NodeHandle, scope: LagScope<'_>) -> GroupLag {
    let mut lag = GroupLag { known: Vec::new(), unknown: 0 };
    for commits in committed_offsets(node, scope).chunks(SLICE) {
        for (commit, behind) in commits.iter().zip(consumer_lags(node, commits)) {
            match behind {
                Some(behind) => lag.known.push(PartitionLag::new(commit, behind)),
                None => lag.unknown += 1,
            }
        }
    }
    lag
}

/// Queries the committed offsets in chunks, so that no shard is blocked for long. Returns them sorted. A new commit may
/// push an offset into the next chunk, so duplicates are removed.
fn committed_offsets(node: &dyn NodeHandle, scope: LagScope<'_>) -> Vec<CommittedOffset> {
    let group = if let LagScope::Group(group) = scope { Some(group) } else { None };
    let slices_in = |answers: Vec<Answer>| {
        answers.into_iter().filter_map(|answer| match answer {
            Answer::CommittedOffsets(slice) if !slice.is_empty() => Some(slice),
            _ => None,
        })
    };
    let mut commits = SortedMap::new();
    let mut asks_others = scope == LagScope::Cluster;
    for skip in (0..LAG_SERIES_MAX).step_by(SLICE) {
        let query = Query::CommittedOffsets { group: group.map(Into::into), skip };
        let mut slices: Vec<_> = slices_in(node.ask(&query)).collect();
        // The group's coordinator may be on another broker.
        asks_others |= group.is_some() && slices.is_empty() && commits.is_empty();
        if asks_others {
            slices.extend(slices_in(node.ask_other_brokers(&query)));
        }
        let is_last = slices.iter().all(|slice| slice.len() < SLICE);
        let keyed = |it: CommittedOffset| ((it.group.clone(), it.topic.clone(), it.partition), it);
        // Shards list abandoned groups last, so the limit drops what arrives last, whatever its name.
        let room = LAG_SERIES_MAX - commits.len();
        commits.extend(slices.into_iter().flatten().map(keyed).take(room));
        if is_last || commits.len() == LAG_SERIES_MAX {
            break;
        }
    }
    commits.into_values().collect()
}

/// Queries the lag of each offset. `None` if no broker that answers has the partition.
fn consumer_lags(node: &dyn NodeHandle, commits: &[CommittedOffset]) -> Vec<Option<ConsumerLag>> {
    let position = |it: &CommittedOffset| ReadPosition {
        topic: it.topic.clone(),
        partition: it.partition,
        offset: it.offset,
    };
    let query = Query::Lag(commits.iter().map(position).collect());
    let mut lags = vec![None; commits.len()];
    keep_latest(&mut lags, node.ask(&query));
    if lags.contains(&None) {
        keep_latest(&mut lags, node.ask_other_brokers(&query));
    }
    lags
}

/// Keeps, for each partition, the answer with the highest log end offset. It is the most recent, because followers
/// trail the leader.
fn keep_latest(lags: &mut [Option<ConsumerLag>], answers: Vec<Answer>) {
    for answer in answers {
        let Answer::Lag(list) = answer else { continue };
        for (index, lag) in list {
            if let Some(known) = lags.get_mut(index).filter(|known| known.is_none_or(|it| it.end < lag.end)) {
                *known = Some(lag);
            }
        }
    }
}

/// Returns the page about a group. `None` if the group has committed nothing.
pub(crate) fn page(node: &dyn NodeHandle, group: &str) -> Option<String> {
    let GroupLag { known: list, unknown } = query_lag(node, LagScope::Group(group));
    if list.is_empty() && unknown == 0 {
        return None;
    }
    let width = list.iter().map(|lag| lag.topic.len()).max().unwrap_or(0).max("topic".len());
    let mut out = String::new();
    let _ = writeln!(
        out,
        "{:<width$} {:>9} {:>12} {:>12} {:>10} {:>10} {:>10} {:>10} {:>10}  reader",
        "topic", "partition", "committed", "end", "lag", "lag s", "read/s", "written/s", "drained in"
    );
    for lag in &list {
        let ConsumerLag { end, waited_ms, is_at_least, rate } = lag.behind;
        let waited = format!("{}{}", if is_at_least { ">=" } else { "" }, tenths(waited_ms));
        let drained =
            lag.drain_seconds().map_or_else(|| "never".to_owned(), |seconds| format!("{seconds:.1} s"));
        let _ = writeln!(
            out,
            "{:<width$} {:>9} {:>12} {end:>12} {:>10} {waited:>10} {:>10.1} {rate:>10.1} {drained:>10}  {}",
            printable(&lag.topic),
            lag.partition,
            lag.committed,
            lag.records(),
            lag.read_rate,
            printable(&lag.reader)
        );
    }
    let records: Offset = list.iter().map(PartitionLag::records).sum();
    let longest = list.iter().map(|lag| lag.behind.waited_ms).max().unwrap_or(0);
    let drained =
        list.iter().map(PartitionLag::drain_seconds).try_fold(0.0f64, |most, one| Some(most.max(one?)));
    let drained =
        drained.map_or_else(|| "never, at this pace".to_owned(), |seconds| format!("in {seconds:.1} s"));
    let _ =
        writeln!(out, "\n{records} records behind, the oldest for {} s; drained {drained}", tenths(longest));
    if unknown > 0 {
        let _ = writeln!(out, "{unknown} more partitions: no broker that has them answers");
    }
    Some(out)
}

fn tenths(ms: u64) -> String {
    format!("{}.{}", ms / 1000, ms % 1000 / 100)
}

/// Writes the lag of all groups whose coordinators are on this broker.
pub(crate) fn write_metrics(node: &dyn NodeHandle, text: &mut MetricsText) {
    let list = query_lag(node, LagScope::ThisBroker).known;
    let mut write = |family, value: &dyn Fn(&PartitionLag) -> String| {
        let mut samples = text.family(family);
        for lag in &list {
            let labels: [(&str, &dyn Display); 3] =
                [("group", &lag.group), ("topic", &lag.topic), ("partition", &lag.partition)];
            samples.sample(&labels, value(lag));
        }
    };
    write(GROUP_LAG_RECORDS, &|lag| lag.records().to_string());
    write(GROUP_LAG_SECONDS, &|lag| tenths(lag.behind.waited_ms));
    write(GROUP_DRAIN_SECONDS, &|lag| {
        lag.drain_seconds().map_or_else(|| "+Inf".to_owned(), |seconds| format!("{seconds:.1}"))
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::FakeNode;

    fn lag(end: Offset) -> ConsumerLag {
        ConsumerLag { end, waited_ms: 72_345, is_at_least: false, rate: 20.0 }
    }

    /// A fake broker that follows partition 0. A second broker leads partitions 0 and 1, and coordinates a group with
    /// 1,200 offsets. A third broker runs an older build.
    const NODE: FakeNode = FakeNode {
        shard: |id, query| match query {
            Query::Lag(positions) if id == 1 && positions[0].partition == 0 => {
                Answer::Lag(vec![(0, lag(1400))])
            }
            Query::Lag(_) => Answer::Lag(Vec::new()),
            _ => Answer::CommittedOffsets(Vec::new()),
        },
        others: |query| {
            let commit = |partition| CommittedOffset {
                group: "my group".into(),
                topic: "orders".into(),
                partition,
                offset: 1200,
                rate: 50.0,
                reader: "consumer\n1".into(),
            };
            let answer = match query {
                Query::CommittedOffsets { skip, .. } => {
                    Answer::CommittedOffsets((0..1200).skip(*skip).take(SLICE).map(commit).collect())
                }
                Query::Lag(positions) if positions[0].partition == 0 => {
                    Answer::Lag(vec![(0, lag(1500)), (1, lag(1200)), (SLICE, lag(1))])
                }
                _ => Answer::NotYet,
            };
            vec![Answer::Unknown, answer]
        },
    };

    #[test]
    fn the_answers_to_both_queries_make_a_lag() {
        let GroupLag { known, unknown } = query_lag(&NODE, LagScope::Group("my group"));
        assert_eq!((known.len(), unknown), (2, 1198));
        assert_eq!((known[0].group.as_str(), known[0].records(), known[1].records()), ("my group", 300, 0));
        assert_eq!(known[0].drain_seconds(), Some(10.0));
        assert_eq!(tenths(known[0].behind.waited_ms), "72.3");
    }

    #[test]
    fn a_group_between_two_commits_keeps_up() {
        let mut lag = query_lag(&NODE, LagScope::Group("my group")).known.remove(0);
        lag.read_rate = lag.behind.rate;
        assert_eq!((lag.keeps_up(), lag.drain_seconds()), (false, None));
        lag.behind.waited_ms = 31_000;
        assert_eq!((lag.keeps_up(), lag.drain_seconds()), (true, Some(0.0)));
        (lag.read_rate, lag.reader) = (0.0, String::new());
        assert!(!lag.keeps_up(), "nobody reads");
    }

    #[test]
    fn the_metrics_leave_out_the_groups_of_other_brokers() {
        let GroupLag { known, unknown } = query_lag(&NODE, LagScope::ThisBroker);
        assert_eq!((known.len(), unknown), (0, 0));
    }

    #[test]
    fn a_reader_cannot_forge_a_line() {
        let text = page(&NODE, "my group").unwrap();
        assert!(text.contains(r"consumer\n1"), "{text}");
    }
}
