//! Reads the records of a topic: either the newest records, or the records from an offset or a time on.

use super::batches::{ANSWER_BYTES_MAX, Message, Wanted, decode};
use super::calls::{Cluster, Problem, error_name};
use super::query::Query;
use super::topic::{COMMITTED, EARLIEST, LATEST, by_leader, find, known_offsets};
use ringlog_base::NodeId;
use ringlog_wire::generated::fetch_request::{FetchPartition, FetchTopic};
use ringlog_wire::generated::fetch_response::PartitionData;
use ringlog_wire::generated::metadata_response::MetadataResponseTopic;
use ringlog_wire::generated::{FetchRequest, FetchResponse};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ops::Range;

/// Maximum number of messages in one response.
const MESSAGES_MAX: usize = 500;
const MESSAGES_DEFAULT: usize = 50;

/// Maximum number of records, over all partitions, that are scanned when the newest messages are filtered by key.
const SEARCHED_NEWEST: i64 = 100_000;

/// The size of one fetch, and the maximum number of fetches per broker. These limits end a search before it burdens the
/// shards.
const FETCH_BYTES: i32 = 1024 * 1024;
const ROUNDS_MAX: usize = 32;

/// The minimum share of one partition in a fetch, in bytes.
const SHARE_BYTES_MIN: i32 = 64 * 1024;

/// The offsets of a partition that are still to be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Unread {
    /// The lowest offset to read. The newest messages are read backwards in chunks, from `end` down to this offset.
    begin: i64,
    /// The next fetch begins here.
    next: i64,
    /// The offset after the last unread record.
    end: i64,
}

impl Unread {
    fn is_empty(&self) -> bool {
        self.next >= self.end
    }

    /// Moves the read range backwards after a fetch at `next` has returned the offsets `fetched`. Returns false if the
    /// fetch stopped short of `end`. The newest messages are then still missing, so the fetch must be repeated closer
    /// to `end`.
    fn go_back(&mut self, fetched: &Range<i64>) -> bool {
        // Plan for 3/4 of the fetched offsets, because a fetch returns whole batches, which may begin before the
        // requested offset.
        let fits = ((fetched.end - fetched.start) / 4 * 3).max(1);
        let size = self.end - self.next;
        if fetched.end < self.end {
            self.next = self.end - fits.min(size / 2).max(1);
            return false;
        }
        self.end = self.next;
        self.next = (self.end - fits.max(size)).max(self.begin);
        true
    }
}

/// The unread range of each partition.
type Ranges = BTreeMap<i32, Unread>;

/// The parameters of a request for a topic's messages.
struct Search<'a> {
    topic: MetadataResponseTopic,
    newest: bool,
    limit: usize,
    key: Option<&'a str>,
}

/// The messages that were read so far.
#[derive(Default)]
struct Found {
    messages: Vec<Message>,
    records: usize,
    /// Whether messages were left out because they need too much memory.
    is_cut: bool,
    problem: Option<String>,
}

pub(crate) fn read(cluster: &Cluster<'_>, query: &Query) -> Result<Value, Problem> {
    let mut topic = find(cluster, query.required("topic")?)?;
    if let Some(partition) = query.number("partition")? {
        topic.partitions.retain(|other| i64::from(other.partition_index) == partition);
    }
    let limit = query.number("limit")?.and_then(|limit| usize::try_from(limit).ok());
    let limit = limit.unwrap_or(MESSAGES_DEFAULT).clamp(1, MESSAGES_MAX);
    let newest = query.get("from").is_none_or(|from| from == "newest");
    let search = Search { topic, newest, limit, key: query.get("key") };
    let mut found = Found::default();
    let mut ranges = search.ranges(cluster, query, &mut found)?;
    for _ in 0..ROUNDS_MAX {
        ranges.retain(|_, unread| !unread.is_empty());
        // The newest messages may be in any partition, so all partitions must be read.
        let is_in_order = !newest || search.topic.partitions.len() == 1;
        let has_enough = search.key.is_some() && found.messages.len() >= limit;
        if ranges.is_empty() || (is_in_order && (has_enough || found.is_cut)) {
            break;
        }
        search.read_some(cluster, &mut ranges, &mut found)?;
    }
    ranges.retain(|_, unread| !unread.is_empty());
    Ok(Search::result(found, ranges.is_empty()))
}

impl Search<'_> {
    /// Where to begin and to end in each partition. Only records before the first open transaction are read, as by
    /// consumers with `read_committed`.
    fn ranges(&self, cluster: &Cluster<'_>, query: &Query, found: &mut Found) -> Result<Ranges, Problem> {
        let from = query.get("from").unwrap_or("newest");
        let at = query.number("at")?;
        if at.is_none() && ["offset", "time"].contains(&from) {
            return Err(Problem::Request("The parameter at is missing.".to_owned()));
        }
        let time = at.filter(|_| from == "time").unwrap_or(LATEST);
        let times = [EARLIEST, LATEST, time];
        let ([starts, ends, at_time], problem) = known_offsets(cluster, &self.topic, COMMITTED, times)?;
        found.problem = problem.map(|(Problem::Request(text) | Problem::Unavailable(text))| text);
        let limit = i64::try_from(self.limit).unwrap_or(i64::MAX);
        let partitions = i64::try_from(ends.len().max(1)).unwrap_or(i64::MAX);
        let newest = if self.key.is_some() { SEARCHED_NEWEST / partitions } else { limit };
        let mut ranges = Ranges::new();
        for (partition, end) in ends {
            let begin = match from {
                "newest" => end - newest,
                "oldest" => 0,
                "offset" => at.unwrap_or(0),
                // If all records are older than the requested time, there is nothing to read.
                "time" => at_time.get(&partition).copied().unwrap_or(end),
                _ => {
                    let text = "Messages can be read from newest, oldest, offset or time.";
                    return Err(Problem::Request(text.to_owned()));
                }
            };
            let begin = begin.max(starts.get(&partition).copied().unwrap_or(0));
            // Only a search by key may have to read more records than the limit.
            let end = if self.key.is_some() { end } else { end.min(begin.saturating_add(limit)) };
            ranges.insert(partition, Unread { begin, next: begin, end });
        }
        Ok(ranges)
    }

    /// Fetches once from every broker that leads a partition with unread offsets.
    fn read_some(
        &self,
        cluster: &Cluster<'_>,
        ranges: &mut Ranges,
        found: &mut Found,
    ) -> Result<(), Problem> {
        let requests: Vec<(NodeId, FetchRequest)> = by_leader(&self.topic)
            .into_iter()
            .filter_map(|(leader, partitions)| Some((leader, self.fetch(&partitions, ranges)?)))
            .collect();
        let responses = cluster.ask_brokers(&requests)?;
        for ((leader, request), response) in requests.iter().zip(responses) {
            let Some(FetchResponse { responses, .. }) = response else {
                found.problem = Some(format!("Broker {leader} doesn't answer."));
                for partition in &request.topics[0].partitions {
                    ranges.remove(&partition.partition);
                }
                continue;
            };
            for partition in responses.into_iter().flat_map(|topic| topic.partitions) {
                self.take(partition, ranges, found);
            }
        }
        Ok(())
    }

    fn fetch(&self, partitions: &[i32], ranges: &Ranges) -> Option<FetchRequest> {
        let share = FETCH_BYTES / i32::try_from(partitions.len().max(1)).unwrap_or(i32::MAX);
        let fetch = |partition: &i32| {
            let next = ranges.get(partition)?.next;
            Some(FetchPartition {
                partition: *partition,
                current_leader_epoch: -1,
                fetch_offset: next,
                partition_max_bytes: share.max(SHARE_BYTES_MIN),
                ..Default::default()
            })
        };
        let partitions: Vec<_> = partitions.iter().filter_map(fetch).collect();
        let topic = self.topic.name.clone()?;
        let topics = vec![FetchTopic { topic, partitions, ..Default::default() }];
        (!topics[0].partitions.is_empty()).then(|| FetchRequest {
            replica_id: -1,
            max_bytes: FETCH_BYTES,
            isolation_level: COMMITTED,
            session_epoch: -1,
            topics,
            ..Default::default()
        })
    }

    fn take(&self, data: PartitionData, ranges: &mut Ranges, found: &mut Found) {
        let partition = data.partition_index;
        let Some(unread) = ranges.get_mut(&partition) else { return };
        if let Some(error) = error_name(data.error_code) {
            found.problem = Some(format!("Partition {partition} can't be read: {error}"));
            ranges.remove(&partition);
            return;
        }
        let records = data.records.map(|records| records.0.concat()).unwrap_or_default();
        let wanted = Wanted {
            partition,
            from: unread.next,
            to: unread.end,
            key: self.key,
            limit: self.limit,
            newest: self.newest,
        };
        let decoded = decode(&records, &data.aborted_transactions.unwrap_or_default(), &wanted);
        // The response has no batch for this partition, because other partitions used up the fetch's size limit.
        let Some(fetched) = decoded.fetched else { return };
        if !self.newest {
            unread.next = fetched.end.max(unread.next);
        } else if !unread.go_back(&fetched) {
            return;
        }
        found.records += decoded.records;
        found.messages.extend(decoded.messages);
        found.is_cut |= decoded.is_cut;
        self.cut(found);
    }

    /// Sorts the messages and keeps the wanted number.
    fn cut(&self, found: &mut Found) {
        let messages = &mut found.messages;
        // A single partition is sorted by offset, regardless of the timestamps that producers have set.
        let by_time = self.topic.partitions.len() > 1;
        messages.sort_by_key(|message| {
            (if by_time { message.timestamp } else { 0 }, message.partition, message.offset)
        });
        if self.newest {
            messages.reverse();
        }
        messages.truncate(self.limit);
        let mut bytes = 0;
        let fits = |message: &&Message| {
            bytes += message.bytes;
            bytes <= ANSWER_BYTES_MAX
        };
        let fitting = messages.iter().take_while(fits).count();
        found.is_cut |= fitting < messages.len();
        messages.truncate(fitting);
    }

    /// Builds the response. `is_complete` says whether everything that the request asks for was read.
    fn result(found: Found, is_complete: bool) -> Value {
        json!({
            "messages": found.messages.into_iter().map(|message| message.json).collect::<Vec<_>>(),
            "searched": found.records, "complete": is_complete && !found.is_cut, "problem": found.problem,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates reading a log backwards. Each batch has 7 records, and each fetch returns `fetch` batches. Returns the
    /// ranges in the order in which they were read.
    fn read_back(end: i64, fetch: i64) -> Vec<Range<i64>> {
        let mut unread = Unread { begin: 3, next: 3, end };
        let mut parts = Vec::new();
        for _ in 0..ROUNDS_MAX {
            if unread.is_empty() {
                break;
            }
            let part = unread.next..unread.end;
            let start = part.start / 7 * 7;
            if unread.go_back(&(start..(start + fetch * 7).min((end + 6) / 7 * 7))) {
                parts.push(part);
            }
        }
        parts
    }

    #[test]
    fn the_newest_messages_are_read_from_the_end() {
        let at_once = read_back(50, 100);
        assert_eq!(
            (at_once.len(), &at_once[0]),
            (1, &(3..50)),
            "one fetch is enough for a few small messages"
        );
        for fetch in [1, 2, 10, 150] {
            let parts = read_back(100_000, fetch);
            assert_eq!(parts[0].end, 100_000);
            assert!(
                parts.windows(2).all(|pair| pair[0].start == pair[1].end),
                "nothing is left out: {parts:?}"
            );
            let read: i64 = parts.iter().map(|part| part.end - part.start).sum();
            assert!(read > fetch * 7 * 6, "most fetches are of use: {read} with {fetch}");
        }
    }
}
