//! The traffic and the size of every topic of the cluster, for the console.
//!
//! Shards list their partitions in slices, in the same order. Other brokers answer with the slices of all their shards
//! at once, so each slice that isn't the last ends with a line that says so.

use super::pages::ask_other_brokers;
use super::usage::{SLICE, format_partitions};
use ringlog_base::TopicPartition;
use ringlog_rt::ShardInspector;
use ringlog_shard::{BrokerRuntime, Shard};
use std::collections::BTreeMap;
use std::fmt::Write;

/// The query. The last partition of the previous slice follows.
pub(super) const TRAFFIC: &str = "traffic\n";

/// Begins the last line of a slice that isn't the last. Its last partition follows.
const MORE: &str = "more\t";

/// Slices that are asked for. A shard with more partitions than they have is shown in part.
const SLICES_MAX: usize = 200;

/// Bytes in, records in, bytes out, and the size of all replicas.
pub(super) type TopicTraffic = [u64; 4];

/// A shard's reply to `TRAFFIC`: the lines of `format_partitions`.
pub(super) fn format_traffic<B: BrokerRuntime>(shard: &Shard<B>, after: &str) -> String {
    let mut out = format_partitions(shard, after);
    if out.lines().count() >= SLICE
        && let Some(last) = out.lines().last().and_then(|line| line.rsplit('\t').next()).map(str::to_owned)
    {
        let _ = writeln!(out, "{MORE}{last}");
    }
    out
}

/// Asks all shards of all brokers.
pub(super) fn read(inspector: &ShardInspector) -> BTreeMap<String, TopicTraffic> {
    let (mut sums, mut after) = (BTreeMap::new(), None);
    for _ in 0..SLICES_MAX {
        let question =
            format!("{TRAFFIC}{}", after.map(|key: TopicPartition| key.to_string()).unwrap_or_default());
        let mut told: Vec<String> =
            inspector.ask_shards(&question).into_iter().map(|(_, text)| text).collect();
        told.extend(ask_other_brokers(inspector, &question));
        after = add_slices(&told, &mut sums);
        if after.is_none() {
            break;
        }
    }
    sums
}

/// Adds up slices by topic. Returns the partition up to which they are complete if there are more. The lines after that
/// come again with the next slices.
fn add_slices(told: &[String], sums: &mut BTreeMap<String, TopicTraffic>) -> Option<TopicPartition> {
    let lines = || told.iter().flat_map(|text| text.lines());
    let end: Option<TopicPartition> = lines().filter_map(|line| line.strip_prefix(MORE)?.parse().ok()).min();
    for line in lines().filter(|line| !line.starts_with(MORE)) {
        let mut words = line.split('\t');
        let numbers: TopicTraffic =
            std::array::from_fn(|_| words.next().and_then(|word| word.parse().ok()).unwrap_or_default());
        let (Some(topic), Some(Ok(key))) = (words.next(), words.next().map(str::parse::<TopicPartition>))
        else {
            continue;
        };
        if end.is_none_or(|end| key <= end) {
            let sum = sums.entry(topic.to_owned()).or_insert([0; 4]);
            sum.iter_mut().zip(numbers).for_each(|(sum, number)| *sum += number);
        }
    }
    end
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::{PartitionIndex, TopicId};

    #[test]
    fn partitions_count_once_although_slices_overlap() {
        let key =
            |partition| TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(partition) };
        let line = |partition| format!("1\t2\t3\t4\torders\t{}\n", key(partition));
        let mut sums = BTreeMap::new();
        let first = [line(0) + &line(2), line(1) + &format!("{MORE}{}\n", key(1))];
        assert_eq!(add_slices(&first, &mut sums), Some(key(1)));
        assert_eq!(sums["orders"], [2, 4, 6, 8]);
        assert_eq!(add_slices(&[line(2), line(3)], &mut sums), None);
        assert_eq!(sums["orders"], [4, 8, 12, 16]);
    }
}
