//! Who uses the broker, and for what: metrics by client, topic and API. Shards are asked, and answer in lines of words,
//! separated by tabs. Long lists are asked for in slices, so that no shard is held up.

use super::lag::{escaped, unescaped};
use ringlog_api::api_name;
use ringlog_base::{ErrorCode, ShardId, TopicPartition};
use ringlog_metrics::families::{
    API_ERRORS, API_REQUESTS, CLIENT_RECEIVED, CLIENT_SENT, MetricFamily, TOPIC_FETCHED, TOPIC_PRODUCED,
    TOPIC_RECORDS, TOPIC_SIZE,
};
use ringlog_metrics::{MetricsText, Sources, TopSeries};
use ringlog_rt::ShardInspector;
use ringlog_shard::{BrokerRuntime, Shard};
use std::collections::BTreeMap;
use std::fmt::Write;

/// The queries. For the first two, the last line of the previous slice follows.
pub(super) const PARTITIONS: &str = "partitions\n";
pub(super) const CLIENTS: &str = "clients\n";
pub(super) const APIS: &str = "apis\n";

/// Lines of one slice. A shard formats them in well below a millisecond.
pub(super) const SLICE: usize = 1000;

/// Topics and clients with series of their own.
const TOPICS_MAX: usize = 500;
const CLIENTS_MAX: usize = 100;

/// Which topics and clients have series of their own.
pub(super) struct Usage {
    topics: TopSeries<3>,
    clients: TopSeries<2>,
}

impl Default for Usage {
    fn default() -> Self {
        Usage { topics: TopSeries::new(TOPICS_MAX), clients: TopSeries::new(CLIENTS_MAX) }
    }
}

/// A shard's reply to `PARTITIONS`: bytes in, records in, bytes out, size, topic, partition.
pub(super) fn format_partitions<B: BrokerRuntime>(shard: &Shard<B>, last_line: &str) -> String {
    let after: Option<TopicPartition> = last_line.rsplit('\t').next().and_then(|key| key.parse().ok());
    let mut out = String::new();
    for used in shard.partition_use(after, SLICE) {
        let (traffic, size) = (used.traffic, used.size_bytes);
        let (bytes_in, records, bytes_out) =
            (traffic.produced_bytes, traffic.produced_records, traffic.fetched_bytes);
        let (topic, key) = (&used.topic, used.partition);
        let _ = writeln!(out, "{bytes_in}\t{records}\t{bytes_out}\t{size}\t{topic}\t{key}");
    }
    out
}

/// A shard's reply to `CLIENTS`: bytes in, bytes out, client ID.
pub(super) fn format_clients<B: BrokerRuntime>(shard: &Shard<B>, last_line: &str) -> String {
    let after = last_line.rsplit_once('\t').and_then(|(_, id)| unescaped(id));
    let mut out = String::new();
    for client in shard.clients(after.as_deref(), SLICE) {
        let id = escaped(&client.client_id);
        let _ = writeln!(out, "{}\t{}\t{id}", client.received_bytes, client.sent_bytes);
    }
    out
}

/// A shard's reply to `APIS`: API, error or 0, and how many requests or errors there were.
pub(super) fn format_apis<B: BrokerRuntime>(shard: &Shard<B>) -> String {
    let mut out = String::new();
    for api in shard.apis() {
        for (error, count) in std::iter::once((0, api.requests)).chain(api.errors) {
            let _ = writeln!(out, "{}\t{error}\t{count}", api.api_key);
        }
    }
    out
}

/// Asks every shard for a list, slice by slice, and adds the shard to each line. `None` if a shard doesn't answer in
/// time: sums without it would fall, and Prometheus would take that for a restart.
fn read_lists(inspector: &ShardInspector, shards: u16, question: &str) -> Option<Vec<String>> {
    let mut last_lines: BTreeMap<ShardId, String> =
        (0..shards).map(|shard| (ShardId(shard), String::new())).collect();
    let mut lines = Vec::new();
    while !last_lines.is_empty() {
        let told = inspector
            .ask_each(|shard| last_lines.get(&shard).map(|last_line| format!("{question}{last_line}")));
        if told.len() < last_lines.len() {
            return None;
        }
        for (shard, text) in told {
            let before = lines.len();
            lines.extend(text.lines().map(|line| format!("{line}\t{}", shard.0)));
            match text.lines().last().filter(|_| lines.len() - before == SLICE) {
                Some(last) => drop(last_lines.insert(shard, last.to_owned())),
                None => drop(last_lines.remove(&shard)),
            }
        }
    }
    Some(lines)
}

/// Collects the numbers at the start of lines by the name that follows them. What follows the name is their source.
fn by_name<const N: usize>(lines: &[String]) -> BTreeMap<String, Sources<N>> {
    let mut names: BTreeMap<String, Sources<N>> = BTreeMap::new();
    for line in lines {
        let mut words = line.splitn(N + 2, '\t');
        let numbers: [u64; N] =
            std::array::from_fn(|_| words.next().and_then(|word| word.parse().ok()).unwrap_or_default());
        let Some(name) = words.next().and_then(unescaped) else { continue };
        names.entry(name).or_default().insert(words.next().unwrap_or_default().to_owned(), numbers);
    }
    names
}

/// Writes one value for each name, and one for the rest.
fn write_by_name<'a>(
    text: &mut MetricsText,
    family: MetricFamily,
    label: &str,
    own: impl Iterator<Item = (&'a str, u64)>,
    rest: Option<u64>,
) {
    let mut samples = text.family(family);
    own.for_each(|(name, value)| samples.sample(&[(label, &name)], value));
    // No name can be taken for this: the label is another one.
    rest.into_iter().for_each(|value| samples.sample(&[("rest", &"all others")], value));
}

impl Usage {
    /// Asks the shards, and writes the metrics.
    pub(super) fn write(&mut self, inspector: &ShardInspector, shards: u16, text: &mut MetricsText) {
        if let Some(lines) = read_lists(inspector, shards, APIS) {
            write_apis(&lines, text);
        }
        if let Some(lines) = read_lists(inspector, shards, CLIENTS) {
            self.clients.update(by_name(&lines));
            for (nth, family) in [CLIENT_RECEIVED, CLIENT_SENT].into_iter().enumerate() {
                let own = self.clients.own().map(|(name, counts)| (name, counts[nth]));
                write_by_name(text, family, "client_id", own, self.clients.rest().map(|counts| counts[nth]));
            }
        }
        if let Some(lines) = read_lists(inspector, shards, PARTITIONS) {
            self.write_topics(&by_name(&lines), text);
        }
    }

    fn write_topics(&mut self, topics: &BTreeMap<String, Sources<4>>, text: &mut MetricsText) {
        let traffic = |partitions: &Sources<4>| {
            let counts = partitions.iter().map(|(partition, [bytes_in, records, bytes_out, _])| {
                (partition.clone(), [*bytes_in, *records, *bytes_out])
            });
            counts.collect()
        };
        self.topics
            .update(topics.iter().map(|(name, partitions)| (name.clone(), traffic(partitions))).collect());
        for (nth, family) in [TOPIC_PRODUCED, TOPIC_RECORDS, TOPIC_FETCHED].into_iter().enumerate() {
            let own = self.topics.own().map(|(name, counts)| (name, counts[nth]));
            write_by_name(text, family, "topic", own, self.topics.rest().map(|counts| counts[nth]));
        }
        let size = |partitions: &Sources<4>| partitions.values().map(|[.., size]| size).sum();
        let mut sizes: Vec<(&str, u64)> =
            topics.iter().map(|(name, partitions)| (name.as_str(), size(partitions))).collect();
        sizes.sort_by_key(|(_, size)| std::cmp::Reverse(*size));
        let (own, rest) = sizes.split_at(sizes.len().min(TOPICS_MAX));
        let rest = (!rest.is_empty()).then(|| rest.iter().map(|(_, size)| size).sum());
        write_by_name(text, TOPIC_SIZE, "topic", own.iter().copied(), rest);
    }
}

fn write_apis(lines: &[String], text: &mut MetricsText) {
    // By the name, because all APIs that aren't implemented share one.
    let mut sums: BTreeMap<(&str, i16), u64> = BTreeMap::new();
    for line in lines {
        let mut words = line.split('\t').map(str::parse::<i64>);
        if let (Some(Ok(api)), Some(Ok(error)), Some(Ok(count))) = (words.next(), words.next(), words.next())
        {
            let key = (api_name(i16::try_from(api).unwrap_or(-1)), i16::try_from(error).unwrap_or(-1));
            *sums.entry(key).or_default() += count.unsigned_abs();
        }
    }
    let mut samples = text.family(API_REQUESTS);
    for ((api, _), count) in sums.iter().filter(|((_, error), _)| *error == 0) {
        samples.sample(&[("api", api)], count);
    }
    let mut samples = text.family(API_ERRORS);
    for ((api, error), count) in sums.iter().filter(|((_, error), _)| *error != 0) {
        let error = ErrorCode::from_code(*error).unwrap_or(ErrorCode::UnknownServerError);
        samples.sample(&[("api", api), ("error", &error.name())], count);
    }
}
