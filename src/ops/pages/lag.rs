//! The lag of consumer groups, for the console, the metrics, the findings and `ringlog group lag --admin`.
//!
//! The shard of a group's coordinator has the committed offsets, and the shards of the partitions count the records.
//! Shards are therefore queried twice: first for the committed offsets, then for the lag of each.

use crate::shares;
use ringlog_base::escape::printable;
use ringlog_base::limits::LAG_SERIES_MAX;
use ringlog_base::{Order, SortedMap, SortedSet};
use ringlog_group::CommittedOffset;
use ringlog_group::lag::Pace;
use ringlog_metrics::MetricsText;
use ringlog_metrics::families::{
    GROUP_DRAIN_SECONDS, GROUP_LAG_ESTIMATED, GROUP_LAG_RECORDS, GROUP_LAG_SECONDS, GROUP_LAG_UNKNOWN,
};
use ringlog_metrics::lag::{Gap, Lag, TotalLag};
use ringlog_metrics::layout::LogPosition;
use ringlog_metrics::shares::ShareStatus;
use ringlog_peer::query::{Answer, NodeHandle, Query, ReadPosition, SLICE};
use ringlog_security::acl::Sight;
use std::fmt::{Display, Write};
use std::time::{Duration, Instant};

/// Other brokers are asked for no further lag after this time. Each query takes 3 s while a broker hangs.
const OTHERS_TIME: Duration = Duration::from_millis(2500);

/// The pauses before leaders that are still counting are asked again. Their estimates stand after the last one.
const COUNTING_PAUSES_MS: [u64; 7] = [2, 10, 30, 100, 200, 300, 400];

/// Begins the summary of a page that couldn't cover all partitions.
const PARTIAL: &str = "\nthe lag is ";

/// A group's offset in a partition, and what the leader has answered.
pub(crate) struct PartitionLag {
    pub(crate) commit: CommittedOffset,
    pub(crate) log: Option<LogPosition>,
}

impl PartitionLag {
    pub(crate) fn lag(&self) -> Result<Lag, Gap> {
        Lag::of(self.commit.offset, !self.commit.reader.is_empty(), self.log.as_ref())
    }

    /// `None` if the lag is unknown.
    pub(crate) fn pace(&self) -> Option<Pace> {
        let CommittedOffset { offset, reader, rate, .. } = &self.commit;
        self.lag().ok()?;
        Some(Pace::of(self.log.as_ref()?, *offset, !reader.is_empty(), *rate))
    }

    pub(crate) fn keeps_up(&self) -> bool {
        self.pace().is_some_and(Pace::keeps_up)
    }

    pub(crate) fn drain_seconds(&self) -> Option<f64> {
        self.pace()?.drain_seconds()
    }

    fn labels(&self) -> [(&'static str, &dyn Display); 3] {
        [("group", &self.commit.group), ("topic", &self.commit.topic), ("partition", &self.commit.partition)]
    }
}

/// The partitions that a group of any type reads.
#[derive(Default)]
pub(crate) struct GroupLag {
    /// Sorted by topic and partition. A share group has only those here whose leaders haven't answered.
    pub(crate) partitions: Vec<PartitionLag>,
    pub(crate) shared: Vec<ShareStatus>,
    /// The group may have further partitions.
    pub(crate) is_cut: bool,
}

impl GroupLag {
    /// The part that a user may see, if the user may see the group.
    pub(crate) fn within(mut self, group: &str, sight: &Sight) -> Option<Self> {
        let all = self.partitions.len() + self.shared.len();
        self.partitions.retain(|it| sight.has_topic(&it.commit.topic));
        self.shared.retain(|it| sight.has_topic(&it.topic));
        self.is_cut |= self.partitions.len() + self.shared.len() < all;
        sight.has_group(group).then_some(self)
    }

    pub(crate) fn total(&self) -> TotalLag {
        let known = self.partitions.iter().map(|it| it.lag().ok());
        known.chain(self.shared.iter().map(|it| Some(it.lag()))).chain(self.is_cut.then_some(None)).collect()
    }

    pub(crate) fn keeps_up(&self) -> bool {
        !self.is_cut
            && self.partitions.iter().all(PartitionLag::keeps_up)
            && self.shared.iter().all(shares::keeps_up)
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

    pub(crate) fn partitions(&self) -> impl Iterator<Item = &PartitionLag> {
        self.groups.values().flat_map(|group| &group.partitions)
    }

    /// Adds what the leaders report about share groups. `expected` has the partitions that the coordinators have listed.
    fn add_shared(&mut self, reported: Vec<ShareStatus>, expected: Vec<CommittedOffset>) {
        let places = SortedSet::from_iter(
            reported.iter().map(|it| (it.group.clone(), it.topic.clone(), it.partition)),
        );
        for it in expected {
            let is_reported = places.contains(&(it.group.to_string(), it.topic.to_string(), it.partition));
            self.of(&it.group)
                .partitions
                .extend((!is_reported).then_some(PartitionLag { commit: it, log: None }));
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
    /// All groups of the cluster, without the positions of share groups.
    Consumers,
    /// All groups of the cluster.
    Cluster,
}

/// Queries the shards for the lag of the selected groups.
pub(crate) fn query_lag(node: &dyn NodeHandle, scope: LagScope<'_>) -> Lags {
    let mut lags = Lags::default();
    let listed = committed_offsets(node, scope, &mut lags).into_iter();
    let (shared, commits): (Vec<_>, Vec<_>) = listed.partition(|it| it.offset == CommittedOffset::AT_LEADER);
    let position = |it: &CommittedOffset| ReadPosition {
        topic: it.topic.clone(),
        partition: it.partition,
        offset: it.offset,
    };
    let (logs, is_consumer) =
        (log_positions(node, commits.iter().map(position).collect()), !commits.is_empty());
    for commit in commits {
        let log = logs.get(&position(&commit)).copied();
        lags.of(&commit.group).partitions.push(PartitionLag { commit, log });
    }
    match scope {
        LagScope::Cluster => lags.add_shared(shares::query(&|query| node.ask_cluster(query)), shared),
        LagScope::Group(group) if !is_consumer => lags.add_shared(shares::of_group(node, group), shared),
        LagScope::Group(_) | LagScope::ThisBroker | LagScope::Consumers => {}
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
    let mut asks_others = matches!(scope, LagScope::Cluster | LagScope::Consumers);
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

/// What the leaders answer for these positions.
pub(crate) fn log_positions(
    node: &dyn NodeHandle,
    wanted: SortedSet<ReadPosition>,
) -> SortedMap<ReadPosition, LogPosition> {
    let (mut open, mut found) = (Vec::from_iter(wanted), SortedMap::new());
    let (until, mut pauses) = (Instant::now() + OTHERS_TIME, COUNTING_PAUSES_MS.into_iter());
    loop {
        for slice in open.chunks(SLICE) {
            let (query, mut logs) = (Query::Positions(slice.to_vec()), vec![None; slice.len()]);
            keep_latest(&mut logs, node.ask(&query));
            if logs.contains(&None) && Instant::now() < until {
                keep_latest(&mut logs, node.ask_other_brokers(&query));
            }
            found.extend(slice.iter().zip(logs).filter_map(|(position, log)| Some((position.clone(), log?))));
        }
        open.retain(|it| found.get(it).and_then(|log| log.lag).is_some_and(|lag| lag.is_counting));
        match pauses.next() {
            Some(ms) if !open.is_empty() && Instant::now() < until => {
                std::thread::sleep(Duration::from_millis(ms))
            }
            _ => return found,
        }
    }
}

/// Keeps, for each partition, the answer with the highest log end offset. It is the most recent, because a former
/// leader may answer too.
fn keep_latest(logs: &mut [Option<LogPosition>], answers: Vec<Answer>) {
    for answer in answers {
        let Answer::Positions(list) = answer else { continue };
        for (index, log) in list {
            if let Some(known) = logs.get_mut(index).filter(|known| known.is_none_or(|it| it.end < log.end)) {
                *known = Some(log);
            }
        }
    }
}

/// Returns the page about a group. `None` if the group reads nothing.
pub(crate) fn page(node: &dyn NodeHandle, group: &str, sight: &Sight) -> Option<String> {
    let lag = of_group(node, group)?.within(group, sight)?;
    let (mut out, total) =
        (shares::table(&lag.shared).unwrap_or_else(|| table(&lag.partitions)), lag.total());
    let _ = if total.records.exact().is_none() {
        writeln!(out, "{PARTIAL}{total}")
    } else if lag.shared.is_empty() {
        let mut drains = lag.partitions.iter().map(PartitionLag::drain_seconds);
        let drained = drains.try_fold(0.0f64, |most, one| Some(most.max(one?)));
        let drained =
            drained.map_or_else(|| "never, at this pace".to_owned(), |seconds| format!("in {seconds:.1} s"));
        writeln!(out, "\n{total} records behind, the oldest for {} s; drained {drained}", age(total))
    } else {
        writeln!(out, "\n{total} records aren't finished")
    };
    for it in &lag.partitions {
        if let Err(gap) = it.lag() {
            let _ = writeln!(out, "{}-{}: {}", printable(&it.commit.topic), it.commit.partition, gap.text());
        }
    }
    if lag.is_cut {
        let _ = writeln!(
            out,
            "partitions may be missing: a broker doesn't answer, or there are over {LAG_SERIES_MAX}"
        );
    }
    Some(out)
}

/// Whether the page about a group's lag covers all its partitions.
#[must_use]
pub fn is_whole_lag(page: &str) -> bool {
    !page.contains(PARTIAL)
}

/// The partitions whose lag is known.
fn table(list: &[PartitionLag]) -> String {
    let width = list.iter().map(|it| it.commit.topic.len()).max().unwrap_or(0).max("topic".len());
    let mut out = String::new();
    let _ = writeln!(
        out,
        "{:<width$} {:>9} {:>12} {:>12} {:>14} {:>10} {:>10} {:>10} {:>10}  reader",
        "topic", "partition", "committed", "end", "lag", "lag s", "read/s", "written/s", "drained in"
    );
    for it in list {
        let (Ok(lag), Some(LogPosition { end, write_rate, .. })) = (it.lag(), it.log) else { continue };
        let (CommittedOffset { topic, partition, offset, rate, reader, .. }, lag) =
            (&it.commit, TotalLag::from(Some(lag)));
        let drained =
            it.drain_seconds().map_or_else(|| "never".to_owned(), |seconds| format!("{seconds:.1} s"));
        let _ = writeln!(
            out,
            "{:<width$} {partition:>9} {:>12} {end:>12} {:>14} {:>10} {rate:>10.1} {write_rate:>10.1} {drained:>10}  {}",
            printable(topic),
            if *offset < 0 { "-".to_owned() } else { offset.to_string() },
            lag.to_string(),
            age(lag),
            printable(reader)
        );
    }
    out
}

fn age(lag: TotalLag) -> String {
    format!("{}{}", if lag.is_age_known { "" } else { ">=" }, tenths(lag.age_ms))
}

fn tenths(ms: u64) -> String {
    format!("{}.{}", ms / 1000, ms % 1000 / 100)
}

pub(crate) fn write_metrics(lags: &Lags, text: &mut MetricsText) {
    let mut samples = text.family(GROUP_LAG_UNKNOWN);
    for (it, gap) in lags.partitions().filter_map(|it| Some((it, it.lag().err()?))) {
        samples.sample(&[&it.labels()[..], &[("reason", &gap.label())]].concat(), 1);
    }
    if lags.is_partial {
        samples.sample(&[("reason", &"not_listed")], 1);
    }
    let known = || lags.partitions().filter_map(|it| Some((it, it.lag().ok()?)));
    let mut samples = text.family(GROUP_LAG_ESTIMATED);
    for (it, lag) in known() {
        for (what, is_estimate) in [("records", lag.is_estimate), ("age", !lag.is_age_known)] {
            if is_estimate {
                samples.sample(&[&it.labels()[..], &[("what", &what)]].concat(), 1);
            }
        }
    }
    let mut write = |family, value: &dyn Fn(&PartitionLag, Lag) -> String| {
        let mut samples = text.family(family);
        known().for_each(|(it, lag)| samples.sample(&it.labels(), value(it, lag)));
    };
    write(GROUP_LAG_RECORDS, &|_, lag| lag.records.to_string());
    write(GROUP_LAG_SECONDS, &|_, lag| tenths(lag.age_ms));
    write(GROUP_DRAIN_SECONDS, &|it, _| {
        it.drain_seconds().map_or_else(|| "+Inf".to_owned(), |seconds| format!("{seconds:.1}"))
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::FakeNode;
    use ringlog_metrics::Sum;
    use std::sync::atomic::{AtomicU32, Ordering};

    fn lag(end: i64) -> LogPosition {
        LogPosition { start: 0, stable: end, end, waited_ms: 72_345, write_rate: 20.0, lag: None }
    }

    /// A fake broker that follows partition 0. A second broker leads partitions 0 and 1, and coordinates a group with
    /// 1,200 offsets. A third broker runs an older build.
    const NODE: FakeNode = FakeNode {
        shard: |id, query| match query {
            Query::Positions(positions) if id == 1 && positions[0].partition == 0 => {
                Answer::Positions(vec![(0, lag(1400))])
            }
            Query::Positions(_) => Answer::Positions(Vec::new()),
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
                members: None,
            };
            let answer = match query {
                Query::CommittedOffsets { skip, .. } => {
                    Answer::CommittedOffsets((0..1200).skip(*skip).take(SLICE).map(commit).collect())
                }
                Query::Positions(positions) if positions[0].partition == 0 => {
                    Answer::Positions(vec![(0, lag(1500)), (1, lag(1200)), (SLICE, lag(1))])
                }
                _ => Answer::NotYet,
            };
            vec![Answer::Unknown, answer]
        },
    };

    #[test]
    fn the_answers_to_both_queries_make_a_lag() {
        let GroupLag { partitions, .. } = of_group(&NODE, "my group").unwrap();
        let known = Vec::from_iter(partitions.iter().filter_map(|it| Some(it.lag().ok()?.records)));
        assert_eq!((known, partitions.len()), (vec![300, 0], 1200));
        assert_eq!(partitions[0].drain_seconds(), Some(10.0));
        let text = page(&NODE, "my group", &Sight::default()).unwrap();
        assert!(text.contains(" about 300 ") && text.contains(" >=72.3 ") && !is_whole_lag(&text), "{text}");
    }

    #[test]
    fn a_leader_is_asked_again_while_it_counts() {
        static ASKED: AtomicU32 = AtomicU32::new(0);
        let others = |_: &Query| {
            let is_counting = ASKED.fetch_add(1, Ordering::Relaxed) < 2;
            let lag = Some(Lag { records: if is_counting { 9 } else { 5 }, is_counting, ..Lag::NONE });
            vec![Answer::Positions(vec![(0, LogPosition { lag, ..LogPosition::default() })])]
        };
        let position = ReadPosition { topic: "t".into(), partition: 1, offset: 0 };
        let found = log_positions(&FakeNode { others, ..NODE }, [position.clone()].into());
        assert_eq!((found[&position].lag_from(0).records, ASKED.load(Ordering::Relaxed)), (5, 3));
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
            members: None,
        };
        let behind = |it: &ReadPosition| match it.partition {
            2 => Some(LogPosition { start: 10, ..lag(10) }),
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
            Query::Positions(all) => Answer::Positions(
                all.iter().enumerate().filter_map(|(nth, it)| Some((nth, behind(it)?))).collect(),
            ),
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
            assert_eq!(
                (groups[name].total().records, groups[name].keeps_up()),
                (Sum::UNKNOWN, false),
                "{name}"
            );
        }
        assert!(
            page(&node, "unread", &Sight::default())
                .unwrap()
                .contains("the lag is unknown\nt-1: the group has never committed")
        );
        let mut text = MetricsText::new(ringlog_metrics::TextFormat::Prometheus);
        write_metrics(&query_lag(&node, LagScope::ThisBroker), &mut text);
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
