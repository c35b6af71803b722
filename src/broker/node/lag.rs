//! The lag of consumer groups, for operators: `ringlog group lag GROUP` and the metrics `ringlog_group_*`.
//!
//! The shard of a group's coordinator has the committed offsets, and the shards of the partitions have the log ends.
//! Shards are therefore queried twice: first for the committed offsets, then for the lag of each. Queries and replies
//! are lines of words, separated by tabs.

use super::pages::ask_other_brokers;
use ringlog_base::Offset;
use ringlog_base::limits::LAG_SERIES_MAX;
use ringlog_group::CommittedOffset;
use ringlog_group::lag::drained_in;
use ringlog_metrics::MetricsText;
use ringlog_metrics::families::{GROUP_DRAIN_SECONDS, GROUP_LAG_RECORDS, GROUP_LAG_SECONDS};
use ringlog_rt::ShardInspector;
use ringlog_shard::{BrokerRuntime, ConsumerLag, Shard};
use std::collections::BTreeMap;
use std::fmt::{Display, Write};

/// The two queries. The arguments follow the newline: for the first one, how many offsets to skip, a tab, and the group
/// or nothing.
pub(super) const COMMITTED_OFFSETS: &str = "commits\n";
pub(super) const CONSUMER_LAG: &str = "behind\n";

/// The most offsets that a shard is asked about at once, so that its clients don't wait for the answer.
const OFFSETS_AT_ONCE: usize = 1000;

/// A committed offset and its lag.
pub(super) struct PartitionLag {
    pub(super) group: String,
    pub(super) topic: String,
    pub(super) partition: i32,
    pub(super) committed: Offset,
    pub(super) read_rate: f64,
    pub(super) reader: String,
    pub(super) behind: ConsumerLag,
}

impl PartitionLag {
    pub(super) fn records(&self) -> Offset {
        (self.behind.end - self.committed).max(0)
    }

    pub(super) fn drain_seconds(&self) -> Option<f64> {
        drained_in(self.records(), self.read_rate, self.behind.rate)
    }
}

/// A shard's reply to `COMMITTED_OFFSETS`: at most `OFFSETS_AT_ONCE` lines.
pub(super) fn format_committed_offsets<B: BrokerRuntime>(shard: &Shard<B>, arguments: &str) -> String {
    let (skip, group) = arguments.split_once('\t').unwrap_or(("0", arguments));
    let group = Some(group).filter(|group| !group.is_empty());
    let mut out = String::new();
    for told in shard.committed_offsets(group, skip.parse().unwrap_or(0), OFFSETS_AT_ONCE) {
        let CommittedOffset { group, topic, partition, offset, rate, reader } = told;
        let (group, reader) = (escaped(&group), escaped(&reader));
        let _ = writeln!(out, "{topic}\t{partition}\t{offset}\t{group}\t{rate}\t{reader}");
    }
    out
}

/// A shard's reply to `CONSUMER_LAG`: the lag for each line of `COMMITTED_OFFSETS` whose partition it has, with the
/// line's number.
pub(super) fn format_consumer_lag<B: BrokerRuntime>(shard: &Shard<B>, lines: &str) -> String {
    let mut out = String::new();
    for (number, line) in lines.lines().enumerate() {
        let Some((topic, partition, committed)) = parse_offset(line) else { continue };
        if let Some(ConsumerLag { end, waited_ms, is_at_least, rate }) =
            shard.consumer_lag(topic, partition, committed)
        {
            let _ = writeln!(out, "{number}\t{end}\t{waited_ms}\t{}\t{rate}", u8::from(is_at_least));
        }
    }
    out
}

fn parse_offset(line: &str) -> Option<(&str, i32, Offset)> {
    let mut words = line.split('\t');
    Some((words.next()?, words.next()?.parse().ok()?, words.next()?.parse().ok()?))
}

fn parse_consumer_lag(line: &str) -> Option<(usize, ConsumerLag)> {
    let mut words = line.split('\t');
    let number = words.next()?.parse().ok()?;
    let behind = ConsumerLag {
        end: words.next()?.parse().ok()?,
        waited_ms: words.next()?.parse().ok()?,
        is_at_least: words.next()? == "1",
        rate: words.next()?.parse().ok()?,
    };
    Some((number, behind))
}

fn parse_lag(line: &str, behind: ConsumerLag) -> Option<PartitionLag> {
    let (topic, partition, committed) = parse_offset(line)?;
    let mut words = line.split('\t').skip(3);
    Some(PartitionLag {
        topic: topic.to_owned(),
        partition,
        committed,
        group: unescaped(words.next()?)?,
        read_rate: words.next()?.parse().ok()?,
        reader: unescaped(words.next()?)?,
        behind,
    })
}

/// The lag of committed offsets, and the number of those whose partition is on no broker that answers.
pub(super) struct GroupLag {
    pub(super) known: Vec<PartitionLag>,
    pub(super) unknown: usize,
}

/// Whose lag is queried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LagScope<'a> {
    /// One group, wherever its coordinator is.
    Group(&'a str),
    /// All groups whose coordinator is on this broker.
    ThisBroker,
    /// All groups of the cluster.
    Cluster,
}

/// Queries the shards.
pub(super) fn query_lag(inspector: &ShardInspector, scope: LagScope<'_>) -> GroupLag {
    let told = committed_offsets(inspector, scope);
    let commits: Vec<&str> = told.values().map(String::as_str).take(LAG_SERIES_MAX).collect();
    let mut lag = GroupLag { known: Vec::new(), unknown: 0 };
    for some in commits.chunks(OFFSETS_AT_ONCE) {
        let behind = query_consumer_lag(inspector, some);
        lag.unknown += some.len() - behind.len();
        lag.known.extend(behind.into_iter().filter_map(|(number, behind)| parse_lag(some[number], behind)));
    }
    lag
}

/// A group, a topic and a partition.
type OffsetKey = (String, String, i32);

/// Queries the committed offsets, slice by slice, so that no shard is held up. Returns the lines of the replies. If a
/// commit moves others to the next slice, they come twice, but count once.
fn committed_offsets(inspector: &ShardInspector, scope: LagScope<'_>) -> BTreeMap<OffsetKey, String> {
    let group = if let LagScope::Group(group) = scope { group } else { "" };
    let mut commits = BTreeMap::new();
    let mut asks_others = scope == LagScope::Cluster;
    for skip in (0..LAG_SERIES_MAX).step_by(OFFSETS_AT_ONCE) {
        let question = format!("{COMMITTED_OFFSETS}{skip}\t{group}");
        let mut told: Vec<String> =
            inspector.ask_shards(&question).into_iter().map(|(_, text)| text).collect();
        // The group's coordinator may be on another broker.
        let is_elsewhere = told.iter().all(String::is_empty) && commits.is_empty();
        asks_others |= is_elsewhere && scope != LagScope::ThisBroker;
        if asks_others {
            told.extend(ask_other_brokers(inspector, &question));
        }
        // A broker's reply has the lines of all its shards, so a shorter one is the last.
        let is_last = told.iter().all(|text| text.lines().count() < OFFSETS_AT_ONCE);
        let lines = told.iter().flat_map(|text| text.lines());
        commits.extend(lines.filter_map(|line| Some((offset_key(line)?, line.to_owned()))));
        if is_last {
            break;
        }
    }
    commits
}

fn offset_key(line: &str) -> Option<OffsetKey> {
    let (topic, partition, _) = parse_offset(line)?;
    Some((line.split('\t').nth(3)?.to_owned(), topic.to_owned(), partition))
}

/// Queries the lag for lines of `COMMITTED_OFFSETS`, by their numbers. Partitions that no broker has are left out.
fn query_consumer_lag(inspector: &ShardInspector, commits: &[&str]) -> BTreeMap<usize, ConsumerLag> {
    let question = format!("{CONSUMER_LAG}{}", commits.join("\n"));
    let parse = |text: &str| -> Vec<(usize, ConsumerLag)> {
        text.lines().filter_map(parse_consumer_lag).filter(|(number, _)| *number < commits.len()).collect()
    };
    let here = inspector.ask_shards(&question);
    let mut all: BTreeMap<usize, ConsumerLag> = here.iter().flat_map(|(_, text)| parse(text)).collect();
    if all.len() < commits.len() {
        for (number, there) in ask_other_brokers(inspector, &question).iter().flat_map(|text| parse(text)) {
            // The leader is the first to know a new end, so the highest end is the latest.
            let known = all.entry(number).or_insert(there);
            if there.end > known.end {
                *known = there;
            }
        }
    }
    all
}

/// Returns the page about a group. `None` if the group has committed nothing.
pub(super) fn page(inspector: &ShardInspector, group: &str) -> Option<String> {
    let GroupLag { known: list, unknown } = query_lag(inspector, LagScope::Group(group));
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
            lag.topic,
            lag.partition,
            lag.committed,
            lag.records(),
            lag.read_rate,
            lag.reader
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
pub(super) fn write_metrics(inspector: &ShardInspector, text: &mut MetricsText) {
    let list = query_lag(inspector, LagScope::ThisBroker).known;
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

/// Encodes a name as a single word, for a path or a line.
pub(super) fn escaped(name: &str) -> String {
    let mut out = String::with_capacity(name.len());
    for byte in name.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' => out.push(char::from(byte)),
            _ => drop(write!(out, "%{byte:02x}")),
        }
    }
    out
}

/// Decodes a name that `escaped` has encoded.
pub(super) fn unescaped(word: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(word.len());
    let mut rest = word.as_bytes();
    while let Some((first, tail)) = rest.split_first() {
        if *first == b'%' {
            let digits = std::str::from_utf8(tail.get(..2)?).ok()?;
            bytes.push(u8::from_str_radix(digits, 16).ok()?);
            rest = &tail[2..];
        } else {
            bytes.push(*first);
            rest = tail;
        }
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_travel_as_one_word() {
        for name in ["", "orders", "a b/c\td\n", "50%", "größe", "😀"] {
            let word = escaped(name);
            assert!(word.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/'), "{word}");
            assert_eq!(unescaped(&word).as_deref(), Some(name));
        }
        assert_eq!(unescaped("%"), None);
        assert_eq!(unescaped("%zz"), None);
    }

    #[test]
    fn lines_of_both_questions_make_a_lag() {
        let line = "orders\t3\t1200\tmy%20group\t50\tconsumer-1";
        let (number, behind) =
            parse_consumer_lag("7\t1500\t12345\t0\t20").expect("a line of the second answer");
        let lag = parse_lag(line, behind).expect("a line of the first answer");
        assert_eq!((number, lag.group.as_str(), lag.records()), (7, "my group", 300));
        assert_eq!(lag.drain_seconds(), Some(10.0));
        assert_eq!(tenths(lag.behind.waited_ms), "12.3");
        assert!(parse_offset("orders\t3").is_none());
    }
}
