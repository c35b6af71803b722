//! The lag of consumer groups, for operators: `ringlog group lag GROUP` and the metrics `ringlog_group_*`.
//!
//! The shard of a group's coordinator has the committed offsets, and the shards of the partitions have the log ends.
//! Shards are therefore queried twice: first for the committed offsets, then for the lag of each.

use crate::shares;
use ringlog_base::escape::printable;
use ringlog_base::limits::LAG_SERIES_MAX;
use ringlog_base::{Offset, Order, SortedMap, SortedSet};
use ringlog_group::CommittedOffset;
use ringlog_group::lag::drained_in;
use ringlog_metrics::families::{
    GROUP_DRAIN_SECONDS, GROUP_LAG_RECORDS, GROUP_LAG_SECONDS, GROUP_LAG_UNKNOWN,
};
use ringlog_metrics::shares::ShareStatus;
use ringlog_metrics::{MetricsText, Sum};
use ringlog_peer::query::{Answer, ConsumerLag, NodeHandle, Query, ReadPosition, SLICE};
use ringlog_security::acl::Sight;
use std::fmt::{Display, Write};
use std::time::{Duration, Instant};

/// Other brokers are asked for no further lag after this time. Each query takes 3 s while a broker hangs.
const OTHERS_TIME: Duration = Duration::from_millis(2500);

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
        (self.behind.end - self.behind.first.unwrap_or(self.committed.max(0))).max(0)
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

/// Why the lag of a partition is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Gap {
    /// The partition has records, and only its reader knows where it has begun.
    NoCommit,
    NoAnswer,
}

impl Gap {
    pub(crate) fn text(self) -> &'static str {
        match self {
            Gap::NoCommit => "the group has never committed there",
            Gap::NoAnswer => "no leader reports the lag",
        }
    }

    fn label(self) -> &'static str {
        match self {
            Gap::NoCommit => "no_commit",
            Gap::NoAnswer => "no_answer",
        }
    }
}

/// The partitions that a group of any type reads.
#[derive(Default)]
pub(crate) struct GroupLag {
    pub(crate) known: Vec<PartitionLag>,
    pub(crate) shared: Vec<ShareStatus>,
    pub(crate) unknown: Vec<(CommittedOffset, Gap)>,
    /// The group may have further partitions.
    pub(crate) is_cut: bool,
}

impl GroupLag {
    /// The part that a user may see, if the user may see the group.
    pub(crate) fn within(mut self, group: &str, sight: &Sight) -> Option<Self> {
        self.known.retain(|it| sight.has_topic(&it.topic));
        self.shared.retain(|it| sight.has_topic(&it.topic));
        self.unknown.retain(|(it, _)| sight.has_topic(&it.topic));
        sight.has_group(group).then_some(self)
    }

    pub(crate) fn records(&self) -> Sum {
        let shared = self.shared.iter().map(|it| it.progress.lag.cast_signed());
        let gap = (self.is_cut || !self.unknown.is_empty()).then_some(None);
        self.known.iter().map(PartitionLag::records).chain(shared).map(Some).chain(gap).collect()
    }

    /// How long the oldest record of the known partitions has waited.
    pub(crate) fn waited_ms(&self) -> Option<u64> {
        self.known.iter().map(|it| it.behind.waited_ms).chain(self.shared.iter().map(|it| it.oldest_ms)).max()
    }

    pub(crate) fn keeps_up(&self) -> bool {
        self.records().exact().is_some()
            && self.known.iter().all(PartitionLag::keeps_up)
            && self.shared.iter().all(shares::keeps_up)
    }

    fn add(&mut self, commit: &CommittedOffset, behind: Option<ConsumerLag>) {
        match behind {
            None => self.unknown.push((commit.clone(), Gap::NoAnswer)),
            Some(behind) if commit.offset >= 0 => self.known.push(PartitionLag::new(commit, behind)),
            // Even a reader at the start of the log has no record to read.
            Some(behind) if behind.first.is_some_and(|first| first >= behind.end) => {}
            // Nobody has begun, so all records wait.
            Some(behind) if commit.reader.is_empty() => self.known.push(PartitionLag::new(commit, behind)),
            Some(_) => self.unknown.push((commit.clone(), Gap::NoCommit)),
        }
    }
}

#[derive(Default)]
pub(crate) struct Lags {
    pub(crate) groups: SortedMap<String, GroupLag>,
    /// Groups may be missing, because a coordinator hasn't answered or there are too many partitions.
    pub(crate) is_partial: bool,
}

impl Lags {
    fn of(&mut self, group: &str) -> &mut GroupLag {
        self.groups.entry(group.to_owned()).or_default()
    }

    /// Adds what the leaders report about share groups. `expected` has the partitions that the coordinators have listed.
    fn add_shared(&mut self, reported: Vec<ShareStatus>, expected: Vec<CommittedOffset>) {
        let places = SortedSet::from_iter(
            reported.iter().map(|it| (it.group.clone(), it.topic.clone(), it.partition)),
        );
        for it in expected {
            let is_reported = places.contains(&(it.group.to_string(), it.topic.to_string(), it.partition));
            self.of(&it.group).unknown.extend((!is_reported).then_some((it, Gap::NoAnswer)));
        }
        for status in reported {
            let unlisted = GroupLag { is_cut: self.is_partial, ..GroupLag::default() };
            self.groups.entry(status.group.clone()).or_insert(unlisted).shared.push(status);
        }
    }
}

/// Selects the groups whose lag is queried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LagScope<'a> {
    /// One group, wherever its coordinator is.
    Group(&'a str),
    /// All groups whose coordinator is on this broker, without the positions of share groups.
    ThisBroker,
    /// All groups of the cluster.
    Cluster,
}

/// Queries the shards for the lag of the selected groups.
pub(crate) fn query_lag(node: &dyn NodeHandle, scope: LagScope<'_>) -> Lags {
    let mut lags = Lags::default();
    let listed = committed_offsets(node, scope, &mut lags).into_iter();
    let (shared, commits): (Vec<_>, Vec<_>) = listed.partition(|it| it.offset == CommittedOffset::AT_LEADER);
    let until = Instant::now() + OTHERS_TIME;
    for commits in commits.chunks(SLICE) {
        for (commit, behind) in commits.iter().zip(consumer_lags(node, commits, until)) {
            lags.of(&commit.group).add(commit, behind);
        }
    }
    match scope {
        LagScope::Cluster => lags.add_shared(shares::query(&|query| node.ask_cluster(query)), shared),
        LagScope::Group(group) if commits.is_empty() => {
            lags.add_shared(shares::of_group(node, group), shared)
        }
        LagScope::Group(_) | LagScope::ThisBroker => {}
    }
    lags
}

/// The lag of one group. `None` if every coordinator has answered, and the group reads nothing.
pub(crate) fn of_group(node: &dyn NodeHandle, group: &str) -> Option<GroupLag> {
    let Lags { mut groups, is_partial } = query_lag(node, LagScope::Group(group));
    groups.remove(group).or_else(|| is_partial.then(|| GroupLag { is_cut: true, ..GroupLag::default() }))
}

/// Queries the committed offsets in chunks, so that no shard is blocked for long. Returns them sorted. A new commit may
/// push an offset into the next chunk, so duplicates are removed. Marks in `lags` what may be missing.
fn committed_offsets(node: &dyn NodeHandle, scope: LagScope<'_>, lags: &mut Lags) -> Vec<CommittedOffset> {
    let group = if let LagScope::Group(group) = scope { Some(group) } else { None };
    let has_entries =
        |answer: &Answer| matches!(answer, Answer::CommittedOffsets(slice) if !slice.is_empty());
    // The open groups are those with which the last chunks end, and which may go on in the next chunks.
    let (mut commits, mut open, mut cut) = (SortedMap::new(), Vec::new(), Vec::new());
    let mut asks_others = scope == LagScope::Cluster;
    for skip in (0..LAG_SERIES_MAX).step_by(SLICE) {
        let query = Query::CommittedOffsets { group: group.map(Into::into), skip };
        let mut answers = node.ask(&query);
        // The group's coordinator may be on another broker.
        asks_others |= group.is_some() && commits.is_empty() && !answers.iter().any(has_entries);
        if asks_others {
            answers.extend(node.ask_other_brokers(&query));
        }
        let mut continued = std::mem::take(&mut open);
        let (has_missed, mut slices) = (lags.is_partial, Vec::new());
        for answer in answers {
            if let Answer::CommittedOffsets(slice) = answer {
                // The first group may have begun in a chunk that never arrived.
                cut.extend(slice.first().filter(|_| has_missed).map(|first| first.group.clone()));
                open.extend(slice.get(SLICE - 1).map(|last| last.group.clone()));
                slices.push(slice);
            } else {
                lags.is_partial = true;
                cut.append(&mut continued);
            }
        }
        // Shards list abandoned groups last, so each gets an equal part of the room.
        slices.order_by_key(Vec::len);
        let (count, cut_before) = (slices.len(), cut.len());
        for (nth, slice) in slices.into_iter().enumerate() {
            let mut slice = slice.into_iter();
            let fitting = slice.by_ref().take((LAG_SERIES_MAX - commits.len()) / (count - nth));
            commits.extend(fitting.map(|it| ((it.group.clone(), it.topic.clone(), it.partition), it)));
            cut.extend(slice.next().map(|it| it.group));
        }
        if open.is_empty() || cut.len() > cut_before || commits.len() == LAG_SERIES_MAX {
            break;
        }
    }
    for group in cut.into_iter().chain(open) {
        lags.is_partial = true;
        lags.of(&group).is_cut = true;
    }
    commits.into_values().collect()
}

/// Queries the lag of each offset. `None` if the partition's leader doesn't answer.
fn consumer_lags(
    node: &dyn NodeHandle,
    commits: &[CommittedOffset],
    until: Instant,
) -> Vec<Option<ConsumerLag>> {
    let position = |it: &CommittedOffset| ReadPosition {
        topic: it.topic.clone(),
        partition: it.partition,
        offset: it.offset,
    };
    let query = Query::Lag(commits.iter().map(position).collect());
    let mut lags = vec![None; commits.len()];
    keep_latest(&mut lags, node.ask(&query));
    if lags.contains(&None) && Instant::now() < until {
        keep_latest(&mut lags, node.ask_other_brokers(&query));
    }
    lags
}

/// Keeps, for each partition, the answer with the highest log end offset. It is the most recent, because a former
/// leader may answer too.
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

/// Returns the page about a group. `None` if the group reads nothing.
pub(crate) fn page(node: &dyn NodeHandle, group: &str, sight: &Sight) -> Option<String> {
    let lag = of_group(node, group)?.within(group, sight)?;
    let mut out = shares::table(&lag.shared).unwrap_or_else(|| table(&lag.known));
    let drained =
        lag.known.iter().map(PartitionLag::drain_seconds).try_fold(0.0f64, |most, one| Some(most.max(one?)));
    let drained =
        drained.map_or_else(|| "never, at this pace".to_owned(), |seconds| format!("in {seconds:.1} s"));
    let longest = tenths(lag.waited_ms().unwrap_or(0));
    let _ = match lag.records() {
        sum @ Sum::AtLeast(_) => writeln!(out, "\nthe lag is {sum}"),
        sum if !lag.shared.is_empty() => writeln!(out, "\n{sum} records aren't finished"),
        sum => writeln!(out, "\n{sum} records behind, the oldest for {longest} s; drained {drained}"),
    };
    for (it, gap) in &lag.unknown {
        let _ = writeln!(out, "{}-{}: {}", printable(&it.topic), it.partition, gap.text());
    }
    if lag.is_cut {
        let _ = writeln!(
            out,
            "partitions may be missing: a broker doesn't answer, or there are over {LAG_SERIES_MAX}"
        );
    }
    Some(out)
}

fn table(list: &[PartitionLag]) -> String {
    let width = list.iter().map(|lag| lag.topic.len()).max().unwrap_or(0).max("topic".len());
    let mut out = String::new();
    let _ = writeln!(
        out,
        "{:<width$} {:>9} {:>12} {:>12} {:>10} {:>10} {:>10} {:>10} {:>10}  reader",
        "topic", "partition", "committed", "end", "lag", "lag s", "read/s", "written/s", "drained in"
    );
    for lag in list {
        let ConsumerLag { end, waited_ms, is_at_least, rate, .. } = lag.behind;
        let waited = format!("{}{}", if is_at_least { ">=" } else { "" }, tenths(waited_ms));
        let drained =
            lag.drain_seconds().map_or_else(|| "never".to_owned(), |seconds| format!("{seconds:.1} s"));
        let _ = writeln!(
            out,
            "{:<width$} {:>9} {:>12} {end:>12} {:>10} {waited:>10} {:>10.1} {rate:>10.1} {drained:>10}  {}",
            printable(&lag.topic),
            lag.partition,
            if lag.committed < 0 { "-".to_owned() } else { lag.committed.to_string() },
            lag.records(),
            lag.read_rate,
            printable(&lag.reader)
        );
    }
    out
}

fn tenths(ms: u64) -> String {
    format!("{}.{}", ms / 1000, ms % 1000 / 100)
}

/// Writes the lag of all groups whose coordinators are on this broker.
pub(crate) fn write_metrics(node: &dyn NodeHandle, text: &mut MetricsText) {
    let Lags { groups, is_partial } = query_lag(node, LagScope::ThisBroker);
    let mut samples = text.family(GROUP_LAG_UNKNOWN);
    for (it, gap) in groups.values().flat_map(|group| &group.unknown) {
        samples.sample(
            &[
                ("group", &it.group),
                ("topic", &it.topic),
                ("partition", &it.partition),
                ("reason", &gap.label()),
            ],
            1,
        );
    }
    if is_partial {
        samples.sample(&[("reason", &"not_listed")], 1);
    }
    let mut write = |family, value: &dyn Fn(&PartitionLag) -> String| {
        let mut samples = text.family(family);
        for lag in groups.values().flat_map(|group| &group.known) {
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
        ConsumerLag { end, waited_ms: 72_345, is_at_least: false, rate: 20.0, first: None }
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
        let GroupLag { known, unknown, .. } = of_group(&NODE, "my group").unwrap();
        assert_eq!((known.len(), unknown.len()), (2, 1198));
        assert_eq!((known[0].group.as_str(), known[0].records(), known[1].records()), ("my group", 300, 0));
        assert_eq!(known[0].drain_seconds(), Some(10.0));
        assert_eq!(tenths(known[0].behind.waited_ms), "72.3");
    }

    #[test]
    fn a_group_between_two_commits_keeps_up() {
        let mut lag = of_group(&NODE, "my group").unwrap().known.remove(0);
        lag.read_rate = lag.behind.rate;
        assert_eq!((lag.keeps_up(), lag.drain_seconds()), (false, None));
        lag.behind.waited_ms = 31_000;
        assert_eq!((lag.keeps_up(), lag.drain_seconds()), (true, Some(0.0)));
        (lag.read_rate, lag.reader) = (0.0, String::new());
        assert!(!lag.keeps_up(), "nobody reads");
    }

    #[test]
    fn the_metrics_leave_out_the_groups_of_other_brokers() {
        assert!(query_lag(&NODE, LagScope::ThisBroker).groups.is_empty());
    }

    /// Each group has read all of partition 0, and has one more partition: 1 has records, 2 is empty, and 3 has no leader.
    /// The last group has too many partitions.
    fn with_gaps(query: &Query) -> Answer {
        let entry = |(group, partition, offset): (&str, _, _)| CommittedOffset {
            group: group.into(),
            topic: "t".into(),
            partition,
            offset,
            rate: 0.0,
            reader: "m".into(),
        };
        let behind = |it: &ReadPosition| match it.partition {
            2 => Some(ConsumerLag { waited_ms: 0, first: Some(10), ..lag(10) }),
            3 => None,
            _ => Some(lag(10)),
        };
        match query {
            Query::CommittedOffsets { skip, .. } => {
                let second = [("unread", 1, -1), ("empty", 2, -1), ("offline", 3, 10)];
                let all = second.into_iter().flat_map(|it| [(it.0, 0, 10), it]);
                let all = all.chain([0, 3].map(|partition| ("queue", partition, CommittedOffset::AT_LEADER)));
                let all = all.chain((4..).map(|partition| ("wide", partition, 10)));
                Answer::CommittedOffsets(all.skip(*skip).take(SLICE).map(entry).collect())
            }
            Query::Lag(all) => {
                Answer::Lag(all.iter().enumerate().filter_map(|(nth, it)| Some((nth, behind(it)?))).collect())
            }
            _ => Answer::Shares(vec![ShareStatus {
                group: "queue".into(),
                topic: "t".into(),
                ..ShareStatus::default()
            }]),
        }
    }

    #[test]
    fn a_group_with_a_partition_of_unknown_lag_does_not_keep_up() {
        let node = FakeNode { shard: |_, query| with_gaps(query), others: |_| Vec::new() };
        let Lags { groups, is_partial } = query_lag(&node, LagScope::Cluster);
        assert!(is_partial && groups["empty"].keeps_up());
        for name in ["unread", "offline", "queue", "wide"] {
            assert_eq!((groups[name].records(), groups[name].keeps_up()), (Sum::UNKNOWN, false), "{name}");
        }
        assert!(
            page(&node, "unread", &Sight::default())
                .unwrap()
                .contains("the lag is unknown\nt-1: the group has never committed")
        );
        let mut text = MetricsText::new(ringlog_metrics::TextFormat::Prometheus);
        write_metrics(&node, &mut text);
        let sample = r#"lag_unknown{group="unread",topic="t",partition="1",reason="no_commit"} 1"#;
        assert!(text.finish().contains(sample));
    }

    #[test]
    fn every_shard_gets_a_part_of_the_limit() {
        let others = |query: &Query| -> Vec<Answer> {
            let Answer::CommittedOffsets(slice) = with_gaps(query) else { return Vec::new() };
            let of_shard = |shard: u8| {
                let renamed = |it: CommittedOffset| CommittedOffset {
                    group: format!("{}{shard}", it.group).into(),
                    ..it
                };
                Answer::CommittedOffsets(slice.iter().cloned().map(renamed).collect())
            };
            (0..20).map(of_shard).collect()
        };
        let node = FakeNode { others, ..NODE };
        let listed = committed_offsets(&node, LagScope::Cluster, &mut Lags::default());
        assert_eq!(listed.len(), LAG_SERIES_MAX);
        assert_eq!(listed.iter().filter(|it| it.group.starts_with("unread")).count(), 40);
    }

    #[test]
    fn a_reader_cannot_forge_a_line() {
        let text = page(&NODE, "my group", &Sight::default()).unwrap();
        assert!(text.contains(r"consumer\n1"), "{text}");
    }
}
