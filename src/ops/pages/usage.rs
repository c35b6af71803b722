//! Who uses the broker, and for what: metrics by client, topic and API.

use ringlog_base::{ErrorCode, Order, ShardId, SortedMap};
use ringlog_metrics::families::{
    API_ERRORS, API_REQUESTS, CLIENT_RECEIVED, CLIENT_SENT, MetricFamily, TOPIC_FETCHED, TOPIC_INVALID,
    TOPIC_PRODUCED, TOPIC_RECORDS, TOPIC_SIZE,
};
use ringlog_metrics::{MetricsText, Sources, TopSeries};
use ringlog_peer::query::{Answer, ApiUse, NodeHandle, Query, SLICE};

/// Maximum number of topics, and of clients, that get their own time series.
const TOPICS_MAX: usize = 500;
const CLIENTS_MAX: usize = 100;

/// Tracks which topics and clients have their own series.
pub(crate) struct Usage {
    topics: TopSeries<4>,
    clients: TopSeries<2>,
}

impl Default for Usage {
    fn default() -> Self {
        Usage { topics: TopSeries::new(TOPICS_MAX), clients: TopSeries::new(CLIENTS_MAX) }
    }
}

/// Reads a list from every shard in chunks, so that no shard is blocked for long. `entries_in` extracts the chunk from
/// an answer, and `next` builds the query that continues after an entry. Returns `None` if a shard doesn't answer in
/// time: sums without that shard would decrease, which Prometheus would treat as a counter reset.
pub(crate) fn read_list<T>(
    node: &dyn NodeHandle,
    shards: u16,
    entries_in: impl Fn(Answer) -> Option<Vec<T>>,
    next: impl Fn(Option<&T>) -> Query,
) -> Option<Vec<(ShardId, T)>> {
    let mut queries: SortedMap<ShardId, Query> =
        (0..shards).map(|shard| (ShardId(shard), next(None))).collect();
    let mut list = Vec::new();
    while !queries.is_empty() {
        let asked = std::mem::take(&mut queries);
        for (shard, answer) in node.ask_each(&|shard| asked.get(&shard).cloned()) {
            let slice = entries_in(answer)?;
            queries.extend(slice.get(SLICE - 1).map(|last| (shard, next(Some(last)))));
            list.extend(slice.into_iter().map(|entry| (shard, entry)));
        }
    }
    Some(list)
}

/// Bytes received from each client and sent to it, by shard.
fn read_clients(node: &dyn NodeHandle, shards: u16) -> Option<SortedMap<String, Sources<2>>> {
    let entries_in = |answer| if let Answer::Clients(slice) = answer { Some(slice) } else { None };
    let list = read_list(node, shards, entries_in, |last| Query::Clients {
        after: last.map(|it| it.client_id.clone()),
    });
    let mut clients: SortedMap<String, Sources<2>> = SortedMap::new();
    for (shard, it) in list? {
        clients
            .entry(it.client_id)
            .or_default()
            .insert(shard.0.to_string(), [it.received_bytes, it.sent_bytes]);
    }
    Some(clients)
}

/// Bytes in, records in, bytes out, invalid records and size of each topic, by shard and topic ID.
fn read_topics(node: &dyn NodeHandle, shards: u16) -> Option<SortedMap<String, Sources<5>>> {
    let entries_in = |answer| if let Answer::Topics(slice) = answer { Some(slice) } else { None };
    let list = read_list(node, shards, entries_in, |last| Query::Topics { after: last.map(|it| it.id) });
    let mut topics: SortedMap<String, Sources<5>> = SortedMap::new();
    for (shard, it) in list? {
        let counts =
            [it.produced_bytes, it.produced_records, it.fetched_bytes, it.invalid_records, it.size_bytes];
        topics.entry(it.topic.to_string()).or_default().insert(format!("{}/{}", shard.0, it.id), counts);
    }
    Some(topics)
}

/// The usage per API, from all shards. `None` if a shard doesn't answer, as in `read_list`.
fn read_apis(node: &dyn NodeHandle) -> Option<Vec<ApiUse>> {
    let apis_in = |answer| if let Answer::Apis(apis) = answer { Some(apis) } else { None };
    let lists: Option<Vec<_>> = node.ask(&Query::Apis).into_iter().map(apis_in).collect();
    Some(lists?.concat())
}

/// Writes one sample for each tracked topic or client, and one sample for all others together.
fn write_by_name<'a>(
    text: &mut MetricsText,
    family: MetricFamily,
    label: &str,
    own: impl Iterator<Item = (&'a str, u64)>,
    rest: Option<u64>,
) {
    let mut samples = text.family(family);
    own.for_each(|(name, value)| samples.sample(&[(label, &name)], value));
    // The sum of all others uses a different label, so it can't be mistaken for a topic or client.
    rest.into_iter().for_each(|value| samples.sample(&[("rest", &"all others")], value));
}

impl Usage {
    /// Asks the shards, and writes the metrics.
    pub(crate) fn write(&mut self, node: &dyn NodeHandle, shards: u16, text: &mut MetricsText) {
        if let Some(apis) = read_apis(node) {
            write_apis(&apis, text);
        }
        if let Some(clients) = read_clients(node, shards) {
            self.clients.update(clients);
            for (nth, family) in [CLIENT_RECEIVED, CLIENT_SENT].into_iter().enumerate() {
                let own = self.clients.own().map(|(name, counts)| (name, counts[nth]));
                write_by_name(text, family, "client_id", own, self.clients.rest().map(|counts| counts[nth]));
            }
        }
        if let Some(topics) = read_topics(node, shards) {
            self.write_topics(&topics, text);
        }
    }

    fn write_topics(&mut self, topics: &SortedMap<String, Sources<5>>, text: &mut MetricsText) {
        let traffic = |sources: &Sources<5>| {
            let counts = sources.iter().map(|(source, [bytes_in, records, bytes_out, invalid, _])| {
                (source.clone(), [*bytes_in, *records, *bytes_out, *invalid])
            });
            counts.collect()
        };
        self.topics.update(topics.iter().map(|(name, sources)| (name.clone(), traffic(sources))).collect());
        for (nth, family) in
            [TOPIC_PRODUCED, TOPIC_RECORDS, TOPIC_FETCHED, TOPIC_INVALID].into_iter().enumerate()
        {
            let own = self.topics.own().map(|(name, counts)| (name, counts[nth]));
            write_by_name(text, family, "topic", own, self.topics.rest().map(|counts| counts[nth]));
        }
        let size = |sources: &Sources<5>| sources.values().map(|[.., size]| size).sum();
        let mut sizes: Vec<(&str, u64)> =
            topics.iter().map(|(name, sources)| (name.as_str(), size(sources))).collect();
        sizes.order_by_key(|(_, size)| std::cmp::Reverse(*size));
        let (own, rest) = sizes.split_at(sizes.len().min(TOPICS_MAX));
        let rest = (!rest.is_empty()).then(|| rest.iter().map(|(_, size)| size).sum());
        write_by_name(text, TOPIC_SIZE, "topic", own.iter().copied(), rest);
    }
}

fn write_apis(apis: &[ApiUse], text: &mut MetricsText) {
    // The counts are summed by API name, because all unimplemented APIs share one name.
    let mut sums: SortedMap<(&str, i16), u64> = SortedMap::new();
    for ApiUse { api, requests, errors } in apis {
        // The total request count is stored under error code 0, beside the counts per error.
        for (error, count) in [(0, *requests)].iter().chain(errors) {
            *sums.entry((api, *error)).or_default() += count;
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{FakeNode, STARTING};
    use ringlog_peer::query::ClientUse;

    /// Fakes a shard's answer to a query for clients. Shard 0 has 2,000 clients, and shard 1 has only the first of
    /// them.
    fn clients(shard: u16, query: &Query) -> Answer {
        let Query::Clients { after } = query else { return Answer::Unknown };
        let client =
            |number| ClientUse { client_id: format!("{number:04}"), sent_bytes: 7, ..ClientUse::default() };
        let all = (0..if shard == 0 { 2000 } else { 1 }).map(client);
        Answer::Clients(all.filter(|it| Some(&it.client_id) > after.as_ref()).take(SLICE).collect())
    }

    #[test]
    fn a_list_is_read_to_its_end_or_not_at_all() {
        let found = read_clients(&FakeNode { shard: clients, ..STARTING }, 2).unwrap();
        assert_eq!((found.len(), found["0000"].len(), found["1999"]["0"]), (2000, 2, [0, 7]));
        let shard = |id, query: &Query| if id == 0 { clients(id, query) } else { Answer::NotYet };
        assert_eq!(read_clients(&FakeNode { shard, ..STARTING }, 2), None);
    }
}
