//! Reads and searches the records of a topic: either the newest records, or the records from an offset or a time on.
//! A request reads a limited amount, and its answer has a cursor with which the next request continues.
//!
//! The partitions are merged by time. The one that is furthest behind is read first, and a message is shown only when
//! all partitions have been read up to its time.

use super::batches::{ANSWER_BYTES_MAX, Message, Wanted, decode, decoding_bytes};
use super::calls::{Cluster, Problem};
use super::query::Query;
use super::reading::{FETCH_BYTES, Reading, consumer_conf};
use super::schemas;
use super::topic::{by_leader, find, known_offsets};
use super::unread::{Ranges, UNKNOWN_RANK, Unread, cursor, parse_cursor};
use futures_lite::future::block_on;
use ringlog_admin::Place;
use ringlog_admin::consumer::{Consumer, ConsumerConf, Found};
use ringlog_admin::partitions::Isolation::ReadCommitted;
use ringlog_admin::partitions::{EARLIEST, LATEST};
use ringlog_base::memory::{Pool, WorkMemory, poll_for_memory};
use ringlog_base::{Order, SortedMap};
use ringlog_lines::{ExactFilter, RecordPlace, fetched, merged_order};
use ringlog_schemas::{RecordDecoder, SchemaRegistry};
use ringlog_wire::generated::fetch_response::AbortedTransaction;
use ringlog_wire::generated::metadata_response::MetadataResponseTopic;
use serde_json::json;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum number of messages in one response.
const MESSAGES_MAX: usize = 500;
const EXPORTED_MAX: usize = 20_000;
const MESSAGES_DEFAULT: usize = 50;

/// The number of offsets with which a search begins to read a partition backwards.
const SEARCH_CHUNK: i64 = 10_000;

/// Maximum length of a text to search for.
const TEXT_BYTES_MAX: usize = 256;

/// The maximum number of fetches per broker, and the time after which no fetch begins. These limits end a request
/// before it burdens the shards.
const ROUNDS_MAX: usize = 32;
const TIME_MAX: Duration = Duration::from_secs(3);

/// The time after which a search decodes no more records with their schemas, even within a batch. Decoding the messages
/// of the answer gets the same time again.
const DECODING_TIME_MAX: Duration = Duration::from_secs(10);

/// A request ends with the batch that takes the decompressed keys and values beyond this size.
const SCANNED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The minimum share of one partition in a fetch, in bytes.
const SHARE_BYTES_MIN: i32 = 64 * 1024;

/// A fetch asks for at least this many partitions, if that many are unread.
const WIDTH_MIN: usize = 64;

/// After its first round, a search or an export multiplies its fetch size by this factor. Each fetch waits up to 5 ms for a
/// shard's tick, which is about as long as it takes to search a fetch of that size.
const SEARCH_SCALE: i32 = 8;

/// The partitions that a broker leads.
struct Led {
    leader: i32,
    places: Vec<Place>,
    /// The number of partitions in the next fetch. The first few fill the response, so asking for all would waste time.
    width: usize,
}

/// A request for a topic's messages, and what it has found so far.
#[derive(Default)]
struct Search<'a> {
    topic: MetadataResponseTopic,
    wanted: Wanted<'a>,
    /// `None` if there is no schema registry.
    decoder: Option<RecordDecoder<'a>>,
    ranges: Ranges,
    messages: Vec<Message>,
    /// The memory of the messages.
    bytes: usize,
    scanned_bytes: usize,
    /// Whether a key or value that seems to have a schema was searched only as bytes.
    has_undecoded: bool,
    problem: Option<String>,
    /// How long the user has to wait for a quota. Until then fetches get no records.
    throttle_ms: i32,
    /// Whether messages were found that a later answer will have.
    is_withholding: bool,
}

#[expect(clippy::disallowed_methods, reason = "no shard runs on the threads that use the console")]
pub(crate) fn read(
    cluster: &Cluster<'_>,
    query: &Query,
    pool: &Arc<Pool>,
    registry: Option<&mut SchemaRegistry>,
) -> Result<String, Problem> {
    let exact = exact_filter(query)?;
    let wanted = wanted(query, &exact)?;
    let mut topic = find(cluster, wanted.topic)?;
    if let Some(partition) = query.number("partition")? {
        topic.partitions.retain(|other| i64::from(other.partition_index) == partition);
    }
    let mut search =
        Search { topic, wanted, decoder: registry.map(SchemaRegistry::decoder), ..Search::default() };
    search.find_ranges(cluster, query)?;
    let (before, begun) = (search.unread(), Instant::now());
    let first = search.furthest_behind();
    search.decoder.iter_mut().for_each(|decoder| decoder.set_deadline(begun + DECODING_TIME_MAX));
    let led = |(leader, places)| Led { leader, places, width: usize::MAX };
    let mut brokers = Vec::from_iter(by_leader(&search.topic).into_iter().map(led));
    for _ in 0..ROUNDS_MAX {
        if search.is_done() || begun.elapsed() > TIME_MAX {
            break;
        }
        let is_long = search.wanted.is_search() || search.wanted.is_export;
        let scale = if is_long && search.unread() < before { SEARCH_SCALE } else { 1 };
        search.read_some(cluster, pool, &mut brokers, scale);
    }
    search.cut();
    // An export asks again by itself. It also merges the answers itself, because reading so much twice would be slow.
    if !search.wanted.is_export {
        let is_stalled = search.furthest_behind() == first && search.throttle_ms == 0;
        if is_stalled && let Some((partition, _)) = first {
            search.problem.get_or_insert(format!(
                "No records of partition {partition} have arrived yet. The object store or the disk is slow, or doesn't answer."
            ));
        } else {
            search.withhold();
        }
    }
    if let Some(mut decoder) = search.decoder.take() {
        decoder.set_deadline(Instant::now() + DECODING_TIME_MAX);
        schemas::decode_pending(decoder, &mut search.messages);
    }
    Ok(search.result(before))
}

fn exact_filter(query: &Query) -> Result<ExactFilter, Problem> {
    let header = |text: &str| match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err(Problem::Request("Write the header as name=value.".to_owned())),
    };
    let key = (query.get("whole_key") == Some("true")).then(|| query.get("key").unwrap_or_default());
    Ok(ExactFilter {
        key: key.map(str::to_owned),
        headers: query.all("header").map(header).collect::<Result<_, _>>()?,
        times: None,
    })
}

fn wanted<'a>(query: &'a Query, exact: &'a ExactFilter) -> Result<Wanted<'a>, Problem> {
    let (key, value) = (query.get("key"), query.get("value"));
    if key.into_iter().chain(value).chain(query.all("header")).any(|text| text.len() > TEXT_BYTES_MAX) {
        return Err(Problem::Request(format!("A text to search for may have {TEXT_BYTES_MAX} bytes.")));
    }
    let is_export = query.get("export") == Some("true");
    let limit = query.number("limit")?.and_then(|limit| usize::try_from(limit).ok());
    let limit =
        limit.unwrap_or(MESSAGES_DEFAULT).clamp(1, if is_export { EXPORTED_MAX } else { MESSAGES_MAX });
    let newest = query.get("from").is_none_or(|from| from == "newest");
    Ok(Wanted {
        topic: query.required("topic")?,
        key,
        exact: (!exact.is_empty()).then_some(exact),
        value,
        since_ms: if query.get("from") == Some("time") { query.number("at")? } else { None },
        limit,
        newest,
        is_export,
        ..Wanted::default()
    })
}

/// Reserves the memory for decoding a partition's batches.
#[expect(clippy::disallowed_methods, reason = "no shard runs on the threads that use the console")]
pub(crate) fn wait_for_memory(pool: &Arc<Pool>, batches: &[u8]) -> WorkMemory {
    let mut memory = WorkMemory::new(pool);
    let bytes = decoding_bytes(batches);
    let sleep = |pause| async move { std::thread::sleep(pause) };
    block_on(poll_for_memory(|| memory.try_resize(bytes), sleep));
    memory
}

fn is_due(unread: &Unread) -> bool {
    !unread.is_empty() && !unread.is_paused
}

impl Search<'_> {
    /// The number of offsets with which reading backwards begins. `None` if this request reads forwards.
    fn chunk(&self) -> Option<i64> {
        let limit = i64::try_from(self.wanted.limit).unwrap_or(SEARCH_CHUNK);
        self.wanted.newest.then_some(if self.wanted.is_search() { SEARCH_CHUNK } else { limit })
    }

    fn unread(&self) -> i64 {
        self.ranges.values().fold(0, |sum, unread| sum.saturating_add((unread.end - unread.begin).max(0)))
    }

    fn is_done(&self) -> bool {
        self.scanned_bytes > SCANNED_BYTES_MAX || self.throttle_ms > 0 || !self.ranges.values().any(is_due)
    }

    /// The partition whose unread records come first.
    fn furthest_behind(&self) -> Option<(i32, Unread)> {
        let due = self.ranges.iter().filter(|(_, unread)| is_due(unread));
        due.map(|(partition, unread)| (*partition, *unread)).min_by_key(|(_, unread)| unread.rank)
    }

    /// The key by which a partition gets its turn. `None` if this request reads no more of it.
    fn turn(&self, (_, partition): &Place) -> Option<(i64, i32)> {
        self.ranges.get(partition).filter(|unread| is_due(unread)).map(|unread| (unread.rank, *partition))
    }

    /// Decides where to begin and to end in each partition. Only records before the first open transaction are read,
    /// as by consumers with `read_committed`.
    fn find_ranges(&mut self, cluster: &Cluster<'_>, query: &Query) -> Result<(), Problem> {
        if let Some(cursor) = query.get("cursor") {
            self.ranges = parse_cursor(cursor)?;
            // Retention may have deleted records since the previous request.
            let ([starts], problem) = known_offsets(cluster, &self.topic, ReadCommitted, [EARLIEST])?;
            self.problem = problem.map(Problem::into_text);
            for (partition, unread) in &mut self.ranges {
                unread.is_paused = !starts.contains_key(partition);
                unread.begin = unread.begin.max(starts.get(partition).copied().unwrap_or(0));
                unread.next = unread.next.max(unread.begin);
            }
            return Ok(());
        }
        let from = query.get("from").unwrap_or("newest");
        let at = query.number("at")?;
        if at.is_none() && ["offset", "time"].contains(&from) {
            return Err(Problem::Request("The parameter at is missing.".to_owned()));
        }
        let time = at.filter(|_| from == "time").unwrap_or(LATEST);
        let times = [EARLIEST, LATEST, time];
        let ([starts, ends, at_time], problem) = known_offsets(cluster, &self.topic, ReadCommitted, times)?;
        self.problem = problem.map(Problem::into_text);
        for (partition, end) in ends {
            let begin = match from {
                "newest" | "oldest" => 0,
                "offset" => at.unwrap_or(0),
                // If all records are older than the requested time, there is nothing to read.
                "time" => at_time.get(&partition).copied().unwrap_or(end),
                _ => {
                    let text = "Messages can be read from newest, oldest, offset or time.";
                    return Err(Problem::Request(text.to_owned()));
                }
            };
            let begin = begin.max(starts.get(&partition).copied().unwrap_or(0));
            let next = self.chunk().map_or(begin, |chunk| (end - chunk).max(begin));
            self.ranges.insert(partition, Unread { begin, next, end, rank: UNKNOWN_RANK, is_paused: false });
        }
        Ok(())
    }

    /// Fetches once from every broker that leads a partition with unread offsets. One broker is asked at a time, because
    /// each response has a first batch of any size.
    fn read_some(&mut self, cluster: &Cluster<'_>, pool: &Arc<Pool>, brokers: &mut [Led], scale: i32) {
        brokers.order_by_key(|led| led.places.iter().filter_map(|place| self.turn(place)).min());
        for Led { leader, places, width } in brokers {
            if self.scanned_bytes > SCANNED_BYTES_MAX {
                break;
            }
            let share = FETCH_BYTES / i32::try_from(places.len().max(1)).unwrap_or(i32::MAX);
            let mut due = Vec::from_iter(places.iter().filter(|place| self.turn(place).is_some()));
            due.order_by_key(|place| self.turn(place));
            due.truncate(*width);
            let positions =
                SortedMap::from_iter(due.iter().map(|&place| (place.clone(), self.ranges[&place.1].next)));
            let mut reading = Reading::begin(cluster, Some(*leader));
            reading.ranks.extend(due.iter().map(|(_, partition)| (*partition, self.ranges[partition].rank)));
            // The page shows a failure at once, beside the messages of the other partitions.
            let conf = consumer_conf(ReadCommitted, scale * share.max(SHARE_BYTES_MIN));
            let bytes_max = scale * conf.bytes_max;
            let mut consumer = Consumer::new(ConsumerConf { bytes_max, failure_max: Duration::ZERO, ..conf });
            let mut results = block_on(consumer.poll(&mut reading, &positions));
            results.order_by_key(|(place, _)| self.turn(place));
            let answered = results.last().and_then(|(last, _)| due.iter().position(|place| *place == last));
            *width = answered.map_or(usize::MAX, |last| (2 * (last + 1)).max(WIDTH_MIN));
            self.throttle_ms =
                self.throttle_ms.max(consumer.throttle().as_millis().try_into().unwrap_or(i32::MAX));
            for ((_, partition), found) in results {
                let Some(unread) = self.ranges.get_mut(&partition) else { continue };
                match found {
                    Ok(Found::Batches(..)) if self.scanned_bytes > SCANNED_BYTES_MAX => {}
                    Ok(Found::Batches(batches, aborted)) => {
                        let _memory = wait_for_memory(pool, &batches);
                        self.take(partition, &batches, &aborted);
                    }
                    Ok(Found::Deleted(start)) => (unread.begin, unread.next) = (start, start),
                    Ok(Found::End(end)) => (unread.next, unread.end) = (unread.begin.max(end - 1), end),
                    Err(problem) => {
                        unread.is_paused = true;
                        self.problem = Some(match problem {
                            Problem::Unavailable(_) => format!("Broker {leader} doesn't answer."),
                            Problem::Request(text) => format!("Partition {partition} can't be read: {text}"),
                        });
                    }
                }
            }
        }
        if self.messages.len() >= self.wanted.limit {
            self.cut();
        }
    }

    fn take(&mut self, partition: i32, batches: &[u8], aborted: &[AbortedTransaction]) {
        let chunk = self.chunk();
        let Some(unread) = self.ranges.get_mut(&partition).filter(|unread| is_due(unread)) else { return };
        // A fetch returns whole batches. What the first one has before `next` needn't be fetched again.
        let from = if self.wanted.is_search() || self.wanted.is_export { unread.begin } else { unread.next };
        // When reading backwards, batches that stop short of the end are fetched again later, and only then decoded.
        if let Some(short) = fetched::offsets(batches).filter(|it| self.wanted.newest && it.end < unread.end)
        {
            unread.go_back(&short, from);
            self.scanned_bytes += batches.len();
            return;
        }
        let scanned_bytes_max = SCANNED_BYTES_MAX.saturating_sub(self.scanned_bytes);
        let wanted = Wanted { partition, from, to: unread.end, scanned_bytes_max, ..self.wanted };
        let decoded = decode(batches, aborted, self.decoder.as_mut(), &wanted);
        self.scanned_bytes += decoded.scanned_bytes;
        self.has_undecoded |= decoded.has_undecoded;
        let Some(fetched) = decoded.fetched else { return };
        if !wanted.newest {
            unread.next = fetched.end.max(unread.next);
            unread.begin = unread.next;
        } else if !unread.go_back(&fetched, from) {
            return;
        }
        let reached = decoded.messages.iter().map(|message| message.timestamp).chain(decoded.edge_ms);
        unread.rank = reached.map(|timestamp| wanted.rank(timestamp)).fold(unread.rank, i64::max);
        if let Some(offset) = decoded.left_out {
            unread.pause_at(offset, chunk);
        }
        self.bytes += decoded.bytes;
        self.messages.extend(decoded.messages);
        // An export has too many messages to sort them after each partition.
        if !wanted.is_export
            || self.messages.len() >= 2 * wanted.limit
            || self.bytes > ANSWER_BYTES_MAX / 2 * 3
        {
            self.cut();
        }
    }

    /// Sorts the messages and keeps the wanted number. The others become unread again.
    fn cut(&mut self) {
        let limit = self.wanted.limit;
        self.messages = in_order(std::mem::take(&mut self.messages), self.wanted.newest);
        let mut bytes = 0;
        // The first message is kept whatever its size, or the next request would stop at it too.
        let has_room = |message: &&Message| {
            let has_room = bytes <= ANSWER_BYTES_MAX;
            bytes += message.bytes;
            has_room
        };
        let kept = self.messages.iter().take(limit).take_while(has_room).count();
        if kept < limit && kept == self.messages.len() {
            return;
        }
        self.put_back(kept);
        self.wanted.timestamp_max = self.messages.iter().map(|it| it.timestamp).max();
        // The answer is full, so whatever comes after its last message would be cut.
        let last = self.messages.iter().map(|it| self.wanted.rank(it.timestamp)).max();
        self.ranges.values_mut().for_each(|unread| unread.is_paused |= Some(unread.rank) >= last);
    }

    /// Leaves the messages to a later request before which a partition may still have others. They must be sorted.
    fn withhold(&mut self) {
        let Some((_, behind)) = self.furthest_behind() else { return };
        let settled =
            self.messages.iter().take_while(|it| self.wanted.rank(it.timestamp) <= behind.rank).count();
        // With too many partitions for a cursor, there is no later request.
        self.is_withholding = settled < self.messages.len() && cursor(&self.ranges).is_some();
        if self.is_withholding {
            self.put_back(settled);
        }
    }

    /// Makes all but the first messages unread again.
    fn put_back(&mut self, kept: usize) {
        let chunk = self.chunk();
        for message in self.messages.drain(kept..).rev() {
            self.bytes -= message.bytes;
            let Some(unread) = self.ranges.get_mut(&message.partition) else { continue };
            unread.pause_at(message.offset, chunk);
            unread.rank = self.wanted.rank(message.timestamp);
        }
    }

    /// Builds the response. `before` is the number of offsets that were unread when the request began.
    fn result(mut self, before: i64) -> String {
        self.ranges.retain(|_, unread| !unread.is_empty());
        let (unread, cursor) = (self.unread(), cursor(&self.ranges));
        let behind = self.ranges.values().map(|it| it.rank).min().filter(|rank| *rank != UNKNOWN_RANK);
        let rest = json!({
            "searched": before - unread, "unread": unread, "cursor": cursor, "problem": self.problem,
            "complete": !self.ranges.values().any(is_due), "throttle_ms": self.throttle_ms,
            "undecoded": self.has_undecoded, "withheld": self.is_withholding,
            "reached": behind.map(|rank| self.wanted.rank(rank)),
        });
        let mut answer = Vec::with_capacity(self.bytes);
        answer.extend_from_slice(br#"{"messages":["#);
        for (nth, message) in self.messages.iter().enumerate() {
            if nth > 0 {
                answer.push(b',');
            }
            message.write_to(&mut answer);
        }
        String::from_utf8(answer).expect("JSON is text") + "]," + &rest.to_string()[1..] + "\n"
    }
}

fn in_order(messages: Vec<Message>, newest: bool) -> Vec<Message> {
    let place = |&Message { partition, offset, timestamp, .. }: &Message| RecordPlace {
        partition,
        offset,
        timestamp,
    };
    let order = merged_order(&Vec::from_iter(messages.iter().map(place)), newest);
    let mut messages = Vec::from_iter(messages.into_iter().map(Some));
    order.into_iter().filter_map(|index| messages[index].take()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::LeaderEpoch;
    use ringlog_wire::batch::{BatchBuilder, Codec};

    const END: i64 = 20;

    /// The timestamp of a partition's offset.
    type Times = fn(i32, i64) -> i64;

    /// A fetch that returns one batch of four records. Every third value is `hit`.
    fn fetched(times: Times, partition: i32, from: i64) -> bytes::Bytes {
        let first = from / 4 * 4;
        let batch = (first..first + 4).fold(BatchBuilder::new(Codec::None, 0), |batch, offset| {
            let value: &[u8] = if offset % 3 == 0 { b"hit" } else { b"miss" };
            batch.record(times(partition, offset), None, Some(value))
        });
        batch.build_at(first, LeaderEpoch(0))
    }

    /// Follows the cursors through five partitions, with three fetches in each request. Returns the partition and the
    /// offset of each message.
    fn read_all(wanted: Wanted<'_>, times: Times) -> Vec<(i32, i64)> {
        let next = if wanted.newest { END - 5 } else { 0 };
        let unread = Unread { begin: 0, next, end: END, rank: UNKNOWN_RANK, is_paused: false };
        let mut cursor = cursor(&(0..5).map(|partition| (partition, unread)).collect());
        let mut found = Vec::new();
        for _ in 0..500 {
            let Some(text) = cursor else { return found };
            let mut search = Search { wanted, ranges: parse_cursor(&text).unwrap(), ..Search::default() };
            for _ in 0..3 {
                if let Some((partition, unread)) = search.furthest_behind() {
                    search.take(partition, &fetched(times, partition, unread.next), &[]);
                }
            }
            search.cut();
            search.withhold();
            assert!(search.messages.len() <= wanted.limit);
            found.extend(search.messages.iter().map(|message| (message.partition, message.offset)));
            let (count, answer) = (search.messages.len(), search.result(0));
            let answer: serde_json::Value = serde_json::from_str(&answer).unwrap();
            assert_eq!(answer["messages"].as_array().unwrap().len(), count);
            cursor = answer["cursor"].as_str().map(str::to_owned);
        }
        panic!("the cursor doesn't move: {wanted:?}");
    }

    /// Each way of reading, with the offsets that it must find in a partition.
    fn readings() -> Vec<(Wanted<'static>, Vec<i64>)> {
        let mut all = Vec::new();
        for (newest, value) in [(false, None), (true, None), (false, Some("hit")), (true, Some("hit"))] {
            let mut offsets = Vec::from_iter((0..END).filter(|offset| value.is_none() || offset % 3 == 0));
            if newest {
                offsets.reverse();
            }
            for (limit, is_export) in [1, 3, 7, 100].into_iter().flat_map(|it| [(it, false), (it, true)]) {
                all.push((Wanted { newest, value, limit, is_export, ..Wanted::default() }, offsets.clone()));
            }
        }
        all
    }

    #[test]
    fn continuing_finds_each_record_once_and_in_order_whatever_its_time() {
        for (wanted, expected) in readings() {
            let found = read_all(wanted, |partition, offset| (offset * 7 + i64::from(partition) * 5) % 11);
            for partition in 0..5 {
                let offsets = found.iter().filter(|it| it.0 == partition).map(|it| it.1);
                assert_eq!(Vec::from_iter(offsets), expected, "{wanted:?}");
            }
        }
    }

    #[test]
    fn no_message_comes_before_one_of_a_partition_that_is_read_later() {
        let times: Times =
            |partition, offset| offset * (i64::from(partition) * 3 % 5 + 1) + i64::from(partition) * 7;
        for (wanted, offsets) in readings() {
            let found = read_all(wanted, times);
            assert_eq!(found.len(), 5 * offsets.len());
            assert!(found.is_sorted_by_key(|it| wanted.rank(times(it.0, it.1))), "{wanted:?}: {found:?}");
        }
    }
}
