//! Decodes fetched record batches into the messages that the web console displays.

use ringlog_wire::batch::{Codec, EndMarker, RecordHeaders, iter_batches, visit_records};
use ringlog_wire::generated::fetch_response::AbortedTransaction;
use serde_json::{Value, json};
use std::collections::{BTreeSet, VecDeque};
use std::fmt::Write;
use std::ops::Range;

/// Keys and values longer than this are truncated.
const SHOWN_BYTES_MAX: usize = 16 * 1024;

/// Limits on the number of headers shown for one record, and on the length of their names and values.
const HEADERS_MAX: usize = 100;
const HEADER_BYTES_MAX: usize = 1024;

/// Maximum memory for the messages of one answer. Decompressed records may be a thousand times as large as the fetch.
pub(crate) const ANSWER_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The approximate memory of a JSON value, apart from its text.
const VALUE_BYTES: usize = 64;

/// A record as the console shows it, with its sort key.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Message {
    pub(crate) timestamp: i64,
    pub(crate) partition: i32,
    pub(crate) offset: i64,
    pub(crate) json: Value,
    /// The approximate memory that the message takes.
    pub(crate) bytes: usize,
}

impl Message {
    fn new(timestamp: i64, partition: i32, offset: i64, json: Value) -> Self {
        let bytes = memory(&json);
        Message { timestamp, partition, offset, json, bytes }
    }
}

fn memory(json: &Value) -> usize {
    VALUE_BYTES
        + match json {
            Value::String(text) => text.len(),
            Value::Array(values) => values.iter().map(memory).sum(),
            Value::Object(fields) => fields.values().map(memory).sum(),
            _ => 0,
        }
}

/// The result of decoding fetched batches.
#[derive(Debug, Default)]
pub(crate) struct Decoded {
    pub(crate) messages: VecDeque<Message>,
    /// The approximate memory that the decoded messages take, in bytes.
    bytes: usize,
    /// Whether messages were left out because they need too much memory.
    pub(crate) is_cut: bool,
    /// The number of records, including records that the filter has left out.
    pub(crate) records: usize,
    /// The offset range that the fetched batches cover. `None` if the response had no complete batch.
    pub(crate) fetched: Option<Range<i64>>,
}

impl Decoded {
    fn add(&mut self, message: Message, wanted: &Wanted<'_>) {
        self.bytes += message.bytes;
        self.messages.push_back(message);
        while wanted.newest && (self.bytes > ANSWER_BYTES_MAX || self.messages.len() > wanted.limit) {
            self.is_cut |= self.bytes > ANSWER_BYTES_MAX;
            self.bytes -= self.messages.pop_front().map_or(0, |oldest| oldest.bytes);
        }
    }

    /// Whether decoding can stop, because the message count or memory limit is reached. Never true when the newest
    /// messages are wanted, because they come last.
    fn is_full(&mut self, wanted: &Wanted<'_>) -> bool {
        self.is_cut |= !wanted.newest && self.bytes > ANSWER_BYTES_MAX;
        !wanted.newest && (self.is_cut || self.messages.len() >= wanted.limit)
    }
}

/// The filter that selects which records of a partition are decoded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted<'a> {
    pub(crate) partition: i32,
    /// The first wanted offset. A batch may begin before it.
    pub(crate) from: i64,
    /// The offset after the last wanted record.
    pub(crate) to: i64,
    /// If set, only records whose key contains this text are wanted.
    pub(crate) key: Option<&'a str>,
    /// Maximum number of messages, taken from either the end or the start of the range.
    pub(crate) limit: usize,
    pub(crate) newest: bool,
}

impl Wanted<'_> {
    fn includes(&self, offset: i64, key: Option<&[u8]>) -> bool {
        let matches = |text: &str| key.is_some_and(|key| contains(key, text.as_bytes()));
        (self.from..self.to).contains(&offset) && self.key.is_none_or(matches)
    }
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    part.is_empty() || bytes.windows(part.len()).any(|window| window == part)
}

/// Decodes the complete batches of a fetch response. `aborted` is the response's list of aborted transactions.
pub(crate) fn decode(records: &[u8], aborted: &[AbortedTransaction], wanted: &Wanted<'_>) -> Decoded {
    let mut decoded = Decoded::default();
    let mut aborted: Vec<&AbortedTransaction> = aborted.iter().collect();
    aborted.sort_by_key(|transaction| std::cmp::Reverse(transaction.first_offset));
    let mut aborting = BTreeSet::new();
    for (position, meta) in iter_batches(records) {
        let batch = &records[position..position + meta.bytes];
        let first = decoded.fetched.map_or(meta.base_offset, |fetched| fetched.start);
        decoded.fetched = Some(first..meta.last_offset().saturating_add(1));
        if meta.base_offset >= wanted.to {
            break;
        }
        while let Some(begun) = aborted.pop_if(|transaction| transaction.first_offset <= meta.last_offset()) {
            aborting.insert(begun.producer_id);
        }
        let producer = meta.producer_id.0;
        if meta.is_control() {
            aborting.remove(&producer);
            if wanted.key.is_none() && wanted.includes(meta.base_offset, None) && !decoded.is_full(wanted) {
                decoded.add(marker(batch, wanted.partition, meta.base_offset, meta.max_timestamp), wanted);
            }
            continue;
        }
        let codec = meta
            .codec()
            .filter(|codec| *codec != Codec::None)
            .map(|codec| format!("{codec:?}").to_lowercase());
        let is_aborted = meta.is_transactional() && aborting.contains(&producer);
        let visited = visit_records(batch, |record| {
            decoded.records += usize::from((wanted.from..wanted.to).contains(&record.offset));
            if !wanted.includes(record.offset, record.key) || decoded.is_full(wanted) {
                return;
            }
            let (partition, offset, timestamp) = (wanted.partition, record.offset, record.timestamp);
            let json = json!({
                "partition": partition, "offset": offset, "timestamp": timestamp,
                "key": shown(record.key, SHOWN_BYTES_MAX), "value": shown(record.value, SHOWN_BYTES_MAX),
                "headers": headers(record.headers), "aborted": is_aborted,
                "transactional": meta.is_transactional(), "codec": codec,
            });
            decoded.add(Message::new(timestamp, partition, offset, json), wanted);
        });
        if let Err(error) = visited {
            let (partition, offset, timestamp) = (wanted.partition, meta.base_offset, meta.max_timestamp);
            let json = json!({
                "partition": partition, "offset": offset, "timestamp": timestamp,
                "problem": format!("This batch can't be decoded: {error}"),
            });
            decoded.add(Message::new(timestamp, partition, offset, json), wanted);
        }
    }
    decoded
}

/// Builds the message for a commit or abort marker. Markers are shown because each takes up an offset.
fn marker(batch: &[u8], partition: i32, offset: i64, timestamp: i64) -> Message {
    let kind = match EndMarker::read(batch) {
        Some(EndMarker { committed: true, .. }) => "commit",
        Some(EndMarker { committed: false, .. }) => "abort",
        None => "control",
    };
    let json = json!({ "partition": partition, "offset": offset, "timestamp": timestamp, "marker": kind });
    Message::new(timestamp, partition, offset, json)
}

fn headers(headers: RecordHeaders<'_>) -> Vec<Value> {
    let max = HEADER_BYTES_MAX;
    let header = |(name, value)| json!({ "name": shown(Some(name), max), "value": shown(value, max) });
    headers.take(HEADERS_MAX).map(header).collect()
}

/// Shows bytes as text if possible, and otherwise in hexadecimal. Long values are truncated.
fn shown(bytes: Option<&[u8]>, bytes_max: usize) -> Value {
    let Some(bytes) = bytes else { return Value::Null };
    let size = bytes.len();
    let is_text = |text: &&str| !text.chars().any(|char| char.is_control() && !char.is_ascii_whitespace());
    if let Some(text) = std::str::from_utf8(bytes).ok().filter(is_text) {
        return json!({ "text": &text[..text.floor_char_boundary(bytes_max)], "bytes": size });
    }
    let mut hex = String::new();
    for byte in &bytes[..size.min(bytes_max)] {
        let _ = write!(hex, "{byte:02x}");
    }
    json!({ "hex": hex, "bytes": size })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::{LeaderEpoch, ProducerEpoch, ProducerId};
    use ringlog_wire::batch::{BatchBuilder, TRANSACTIONAL};

    const WANTED: Wanted<'_> =
        Wanted { partition: 3, from: 0, to: i64::MAX, key: None, limit: 100_000, newest: false };

    #[test]
    fn text_and_other_bytes_are_told_apart() {
        assert_eq!(shown(None, 9), Value::Null);
        assert_eq!(shown(Some(b"a\nb"), 9), json!({ "text": "a\nb", "bytes": 3 }));
        assert_eq!(shown(Some(&[0, 255]), 9), json!({ "hex": "00ff", "bytes": 2 }));
        let long = "ä".repeat(SHOWN_BYTES_MAX);
        assert_eq!(
            shown(Some(long.as_bytes()), SHOWN_BYTES_MAX)["text"].as_str().map(str::len),
            Some(SHOWN_BYTES_MAX)
        );
    }

    #[test]
    fn compressed_batches_are_filtered_by_key_and_offset() {
        let mut batch = BatchBuilder::new(Codec::Zstd, 1000);
        for key in ["apple", "pear", "pineapple"] {
            batch = batch.record(1000, Some(key.as_bytes()), Some(b"{}"));
        }
        let bytes = batch.build_at(10, LeaderEpoch(0));
        let offsets = |wanted: Wanted<'_>| {
            let decoded = decode(&bytes, &[], &wanted);
            assert_eq!(decoded.fetched, Some(10..13));
            decoded.messages.iter().map(|message| message.offset).collect::<Vec<_>>()
        };
        assert_eq!(offsets(WANTED), [10, 11, 12]);
        assert_eq!(offsets(Wanted { key: Some("apple"), ..WANTED }), [10, 12]);
        assert_eq!(offsets(Wanted { from: 11, to: 12, ..WANTED }), [11]);
    }

    #[test]
    fn records_that_compress_well_dont_fill_the_memory() {
        let value = [b'x'; SHOWN_BYTES_MAX];
        let records = 2 * ANSWER_BYTES_MAX / SHOWN_BYTES_MAX;
        let batch = (0..records)
            .fold(BatchBuilder::new(Codec::Zstd, 1000), |batch, _| batch.record(1000, None, Some(&value)));
        let bytes = batch.build_at(0, LeaderEpoch(0));
        assert!(bytes.len() < 1024 * 1024, "one fetch");
        let offsets = |wanted: Wanted<'_>| {
            let decoded = decode(&bytes, &[], &wanted);
            let bytes: usize = decoded.messages.iter().map(|message| message.bytes).sum();
            assert!(bytes < ANSWER_BYTES_MAX + 2 * SHOWN_BYTES_MAX, "{bytes}");
            let ends = [decoded.messages.front(), decoded.messages.back()];
            (ends.map(|message| message.expect("some are kept").offset), decoded.is_cut)
        };
        let last = i64::try_from(records).expect("a number") - 1;
        let ([first, _], is_cut) = offsets(WANTED);
        assert_eq!((first, is_cut), (0, true));
        let ([_, newest], is_cut) = offsets(Wanted { newest: true, ..WANTED });
        assert_eq!((newest, is_cut), (last, true));
        assert_eq!(offsets(Wanted { limit: 2, ..WANTED }), ([0, 1], false));
        assert_eq!(offsets(Wanted { limit: 2, newest: true, ..WANTED }), ([last - 1, last], false));
    }

    #[test]
    fn aborted_records_and_markers_are_marked() {
        let batch = BatchBuilder::new(Codec::None, 1000).producer(7, 0, 0).attributes(TRANSACTIONAL);
        let batch = batch.record(1000, None, Some(b"x"));
        let marker = EndMarker { committed: false, coordinator_epoch: 0 };
        let mut log = batch.build_at(0, LeaderEpoch(0)).to_vec();
        let mut end = marker.build(ProducerId(7), ProducerEpoch(0), 1000).to_vec();
        ringlog_wire::batch::patch_offsets(&mut end, 1, LeaderEpoch(0));
        log.extend(end);
        log.extend_from_slice(&batch.build_at(2, LeaderEpoch(0)));
        let aborted = [AbortedTransaction { producer_id: 7, first_offset: 0 }];
        let messages = decode(&log, &aborted, &WANTED).messages;
        assert_eq!(messages[0].json["aborted"], true);
        assert_eq!(messages[1].json["marker"], "abort");
        assert_eq!(messages[2].json["aborted"], false, "the next transaction of the producer");
    }
}
