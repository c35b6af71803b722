//! Decodes fetched record batches into the messages that the web console displays.

use super::formats::decode_internal;
use super::schemas::{self, Pending};
use ringlog_admin::AbortedTransactions;
use ringlog_lines::{ExactFilter, RecordSearch, record_json, sizes};
use ringlog_schemas::{RecordDecoder, RecordPart};
use ringlog_wire::batch::{Codec, Cut, EndMarker, RecordHeaders, RecordView, iter_batches, window_bytes};
use ringlog_wire::generated::fetch_response::AbortedTransaction;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::fmt::Write;
use std::ops::Range;

/// Keys and values longer than this are truncated.
pub(crate) const SHOWN_BYTES_MAX: usize = 16 * 1024;

/// Limits on the number of headers shown for one record, and on the length of their names and values.
const HEADERS_MAX: usize = 100;
const HEADER_BYTES_MAX: usize = 1024;

/// An empty header takes two bytes in a batch, but hundreds as JSON, so even an export needs a limit.
const EXPORTED_HEADERS_MAX: usize = 10_000;

/// At most this many bytes of a record are decompressed into memory. Larger records can't be exported.
const RECORD_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The largest record of an export as JSON. Base64 adds a third, but a control character takes six bytes.
const EXPORTED_BYTES_MAX: usize = RECORD_BYTES_MAX / 2 * 3;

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
    /// For an export, the serialized record. It replaces `json`, which is too slow to build for so many records.
    pub(crate) line: Vec<u8>,
    /// The key and the value, if they are still to be decoded with their schemas.
    pub(crate) pending: Vec<Pending>,
    /// The approximate memory that the message takes.
    pub(crate) bytes: usize,
}

impl Message {
    fn new(timestamp: i64, partition: i32, offset: i64, mut json: Value) -> Self {
        (json["partition"], json["offset"], json["timestamp"]) =
            (partition.into(), offset.into(), timestamp.into());
        let bytes = memory(&json);
        Message { timestamp, partition, offset, json, line: Vec::new(), pending: Vec::new(), bytes }
    }

    pub(crate) fn write_to(&self, out: &mut Vec<u8>) {
        match self.line.split_last() {
            Some((_newline, line)) => out.extend_from_slice(line),
            None => out.extend_from_slice(self.json.to_string().as_bytes()),
        }
    }

    fn with_pending(self, pending: Vec<Pending>) -> Self {
        Message { bytes: self.bytes + pending.iter().map(Pending::bytes).sum::<usize>(), pending, ..self }
    }
}

fn memory(json: &Value) -> usize {
    VALUE_BYTES
        + match json {
            Value::String(text) => text_bytes(text),
            Value::Array(values) => values.iter().map(memory).sum(),
            Value::Object(fields) => fields.values().map(memory).sum(),
            _ => 0,
        }
}

fn text_bytes(text: &str) -> usize {
    text.len() + text.bytes().map(escape_bytes).sum::<usize>()
}

/// The bytes that JSON adds for a byte of text.
fn escape_bytes(byte: u8) -> usize {
    match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' => 1,
        // The control characters from U+0080 on begin with 0xc2.
        ..b' ' | 0x7f | 0xc2 => 5,
        _ => 0,
    }
}

/// The result of decoding fetched batches.
#[derive(Debug, Default)]
pub(crate) struct Decoded {
    pub(crate) messages: VecDeque<Message>,
    /// The approximate memory that the decoded messages take, in bytes.
    pub(crate) bytes: usize,
    /// The offset of the wanted record that would have come next, if there was no room for it.
    pub(crate) left_out: Option<i64>,
    /// The bytes of all keys and values, wanted or not.
    pub(crate) scanned_bytes: usize,
    /// Whether a key or value that seems to have a schema was searched only as bytes.
    pub(crate) has_undecoded: bool,
    /// The offset range of the batches that were decoded. `None` if the response had no complete batch.
    pub(crate) fetched: Option<Range<i64>>,
    /// The time at which the unread records begin: that of the record that was left out, or else of the nearest batch.
    pub(crate) edge_ms: Option<i64>,
}

impl Decoded {
    /// Adds the message at an offset if there is room. The newest messages come last, so they displace older ones.
    fn add(
        &mut self,
        (offset, timestamp): (i64, i64),
        wanted: &Wanted<'_>,
        message: impl FnOnce() -> Message,
    ) {
        let is_full = self.bytes > ANSWER_BYTES_MAX || self.messages.len() >= wanted.limit;
        let is_late = matches!(wanted.timestamp_max, Some(max) if timestamp > max);
        if !wanted.newest && (is_full || is_late || self.left_out.is_some()) {
            if self.left_out.is_none() {
                (self.left_out, self.edge_ms) = (Some(offset), Some(timestamp));
            }
            return;
        }
        let message = message();
        self.bytes += message.bytes;
        self.messages.push_back(message);
        while wanted.newest
            && (self.bytes > ANSWER_BYTES_MAX && self.messages.len() > 1
                || self.messages.len() > wanted.limit)
            && let Some(oldest) = self.messages.pop_front()
        {
            self.bytes -= oldest.bytes;
            (self.left_out, self.edge_ms) = (Some(oldest.offset), Some(oldest.timestamp));
        }
    }
}

/// The filter that selects which records of a partition are decoded.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Wanted<'a> {
    pub(crate) topic: &'a str,
    pub(crate) partition: i32,
    /// The first wanted offset. A batch may begin before it.
    pub(crate) from: i64,
    /// The offset after the last wanted record.
    pub(crate) to: i64,
    /// If set, only records whose key contains this text are wanted.
    pub(crate) key: Option<&'a str>,
    /// If set, only records with exactly this key and these headers are wanted.
    pub(crate) exact: Option<&'a ExactFilter>,
    /// If set, only records whose value contains this text are wanted.
    pub(crate) value: Option<&'a str>,
    /// If set, only records and markers with this or a later timestamp are wanted.
    pub(crate) since_ms: Option<i64>,
    /// Maximum number of messages, taken from either the end or the start of the range.
    pub(crate) limit: usize,
    pub(crate) newest: bool,
    /// When reading forwards: other partitions have filled the answer with messages up to this time.
    pub(crate) timestamp_max: Option<i64>,
    /// Whether the records are for an export: whole, and without markers and aborted records.
    pub(crate) is_export: bool,
    /// Decoding ends with the batch that takes the decompressed keys and values beyond this size.
    pub(crate) scanned_bytes_max: usize,
}

impl Wanted<'_> {
    pub(crate) fn is_search(&self) -> bool {
        self.key.is_some() || self.value.is_some() || self.exact.is_some()
    }

    /// Reading begins at the first record of the wanted time, but older ones may follow it.
    fn is_too_old(&self, timestamp: i64) -> bool {
        self.since_ms.is_some_and(|since| timestamp < since)
    }

    /// Turns a timestamp into a number that grows in the direction of reading, or such a number back.
    pub(crate) fn rank(&self, timestamp: i64) -> i64 {
        if self.newest { !timestamp } else { timestamp }
    }

    /// A key or value that doesn't match as raw bytes may still match after it is decoded with its schema.
    fn includes(
        &self,
        record: &RecordView<'_>,
        [in_key, in_value]: [bool; 2],
        decoder: &mut RecordDecoder<'_>,
        decoded: &mut Decoded,
    ) -> bool {
        let mut has = |part, text: Option<&str>| {
            text.is_none_or(|it| schemas::contains(decoder, record, part, it, decoded))
        };
        (in_key || has(RecordPart::Key, self.key)) && (in_value || has(RecordPart::Value, self.value))
    }
}

/// The most memory that `decode` takes with these batches: the batches, a decoder's window, the copy of one record, and
/// the messages.
pub(crate) fn decoding_bytes(records: &[u8]) -> usize {
    let windows = iter_batches(records).map(|(position, _)| window_bytes(&records[position..]));
    windows.max().map_or(0, |window| {
        records.len() + window + 2 * RECORD_BYTES_MAX + ANSWER_BYTES_MAX + EXPORTED_BYTES_MAX
    })
}

/// Decodes the complete batches of a fetch response. `aborted` is the response's list of aborted transactions.
pub(crate) fn decode(
    records: &[u8],
    aborted: &[AbortedTransaction],
    mut decoder: Option<&mut RecordDecoder<'_>>,
    wanted: &Wanted<'_>,
) -> Decoded {
    let mut decoded = Decoded::default();
    let mut aborted = AbortedTransactions::of_response(aborted);
    let search =
        RecordSearch::new(wanted.key, wanted.value, wanted.exact, wanted.from..wanted.to, RECORD_BYTES_MAX);
    for (position, meta) in iter_batches(records) {
        if decoded.scanned_bytes > wanted.scanned_bytes_max || !wanted.newest && decoded.left_out.is_some() {
            break;
        }
        let batch = &records[position..position + meta.bytes];
        let first = decoded.fetched.map_or(meta.base_offset, |fetched| fetched.start);
        decoded.fetched = Some(first..meta.last_offset().saturating_add(1));
        if meta.base_offset >= wanted.to {
            break;
        }
        let is_aborted = aborted.has(&meta, batch);
        if meta.is_control() {
            let offset = meta.base_offset;
            if !wanted.is_search()
                && !wanted.is_export
                && offset >= wanted.from
                && !wanted.is_too_old(meta.max_timestamp)
            {
                decoded.add((offset, meta.max_timestamp), wanted, || {
                    marker(batch, wanted.partition, offset, meta.max_timestamp)
                });
            }
            continue;
        }
        if !wanted.newest || decoded.edge_ms.is_none() {
            decoded.edge_ms = Some(meta.max_timestamp);
        }
        let (effort, visited) = search.visit(batch, decoder.is_some(), &mut |record, found| {
            if wanted.is_export && is_aborted
                || wanted.is_too_old(record.timestamp)
                || decoder.as_mut().is_some_and(|it| !wanted.includes(record, found, it, &mut decoded))
            {
                return;
            }
            decoded.add((record.offset, record.timestamp), wanted, || {
                if wanted.is_export {
                    return exported(wanted, record);
                }
                let mut json = displayed(wanted.topic, record);
                json["aborted"] = is_aborted.into();
                json["transactional"] = meta.is_transactional().into();
                let codec = meta.codec().filter(|codec| *codec != Codec::None);
                json["codec"] = codec.map(|codec| format!("{codec:?}").to_lowercase()).into();
                let pending = if decoder.is_some() { Pending::of(record) } else { Vec::new() };
                Message::new(record.timestamp, wanted.partition, record.offset, json).with_pending(pending)
            });
        });
        decoded.scanned_bytes += effort;
        if let Err(error) = visited {
            let offset = meta.last_offset().clamp(wanted.from, wanted.to - 1);
            let json = json!({ "problem": format!("This batch can't be decoded: {error}") });
            decoded.add((offset, meta.max_timestamp), wanted, || {
                Message::new(meta.max_timestamp, wanted.partition, offset, json)
            });
        }
    }
    decoded
}

fn displayed(topic: &str, record: &RecordView<'_>) -> Value {
    let meanings = record.key.and_then(|key| decode_internal(topic, key, record.value)).unwrap_or_default();
    let part = |which, bytes: Option<&[u8]>, size: usize, meaning: &Value| {
        // A text may have been cut within a character.
        let bytes = bytes.map(|bytes| match std::str::from_utf8(bytes) {
            Err(error) if bytes.len() < size && error.error_len().is_none() => &bytes[..error.valid_up_to()],
            _ => bytes,
        });
        let mut part = shown(bytes, SHOWN_BYTES_MAX);
        if bytes.is_some() {
            part["bytes"] = size.into();
        }
        if !meaning.is_null() {
            let text = meaning.to_string();
            part["decoded"] = text[..text.floor_char_boundary(4 * SHOWN_BYTES_MAX)].into();
        } else if let Some(framed) = schemas::framed(record, which) {
            part["schema_id"] = framed.id.into();
            part["decoded"] = shown(Some(&framed.payload), SHOWN_BYTES_MAX)["text"].take();
        }
        part
    };
    let Cut { key_bytes, value_bytes } = sizes(record);
    json!({
        "key": part(RecordPart::Key, record.key, key_bytes, &meanings[0]),
        "value": part(RecordPart::Value, record.value, value_bytes, &meanings[1]),
        "headers": headers(record.headers),
        "more_headers": record.headers.skip(HEADERS_MAX).count(),
    })
}

/// A record as `ringlog consume --json` prints it.
fn exported(wanted: &Wanted<'_>, record: &RecordView<'_>) -> Message {
    let (RecordView { timestamp, offset, .. }, partition) = (*record, wanted.partition);
    let problem = |text: &str| Message::new(timestamp, partition, offset, json!({ "problem": text }));
    let Cut { key_bytes, value_bytes } = sizes(record);
    let (mut headers, mut bytes) = (0, key_bytes + value_bytes);
    for (name, value) in record.headers {
        (headers, bytes) = (headers + 1, bytes + name.len() + value.map_or(0, <[u8]>::len));
    }
    if headers > EXPORTED_HEADERS_MAX {
        return problem(&format!("This record has more than {EXPORTED_HEADERS_MAX} headers."));
    }
    // A byte takes at most six in JSON.
    let may_be_large = bytes > EXPORTED_BYTES_MAX / 6;
    if record.cut.is_some()
        || bytes > RECORD_BYTES_MAX
        || may_be_large && json_bytes(record) > EXPORTED_BYTES_MAX
    {
        return problem("This record is too large for the console. Export it with `ringlog consume --json`.");
    }
    let line = record_json((wanted.topic, partition), record);
    let bytes = size_of::<Message>() + line.capacity();
    Message { timestamp, partition, offset, json: Value::Null, line, pending: Vec::new(), bytes }
}

/// About the size of a record's key, value and headers in JSON.
fn json_bytes(record: &RecordView<'_>) -> usize {
    let parts =
        record.headers.flat_map(|(name, value)| [Some(name), value]).chain([record.key, record.value]);
    let size = |bytes: &[u8]| std::str::from_utf8(bytes).map_or(bytes.len() / 3 * 4, text_bytes);
    parts.flatten().map(size).sum()
}

/// Builds the message for a commit or abort marker. Markers are shown because each takes up an offset.
fn marker(batch: &[u8], partition: i32, offset: i64, timestamp: i64) -> Message {
    let kind = match EndMarker::read(batch) {
        Some(EndMarker { committed: true, .. }) => "commit",
        Some(EndMarker { committed: false, .. }) => "abort",
        None => "control",
    };
    Message::new(timestamp, partition, offset, json!({ "marker": kind }))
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

    const WANTED: Wanted<'_> = Wanted {
        topic: "t",
        partition: 3,
        from: 0,
        to: i64::MAX,
        key: None,
        exact: None,
        value: None,
        since_ms: None,
        limit: 100_000,
        newest: false,
        timestamp_max: None,
        is_export: false,
        scanned_bytes_max: usize::MAX,
    };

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
    fn compressed_batches_are_filtered_by_key_header_and_offset() {
        let mut batch = BatchBuilder::new(Codec::Zstd, 1000);
        for (key, shop) in [("apple", "1"), ("pear", "1"), ("pineapple", "10")] {
            batch = batch.record_with_headers(
                1000,
                Some(key.as_bytes()),
                Some(b"{}"),
                &[(b"shop", shop.as_bytes())],
            );
        }
        let bytes = batch.build_at(10, LeaderEpoch(0));
        let offsets = |wanted: Wanted<'_>| {
            let decoded = decode(&bytes, &[], None, &wanted);
            assert_eq!(decoded.fetched, Some(10..13));
            decoded.messages.iter().map(|message| message.offset).collect::<Vec<_>>()
        };
        assert_eq!(offsets(WANTED), [10, 11, 12]);
        assert_eq!(offsets(Wanted { key: Some("apple"), ..WANTED }), [10, 12]);
        let apple = ExactFilter { key: Some("apple".to_owned()), ..ExactFilter::default() };
        assert_eq!(offsets(Wanted { exact: Some(&apple), ..WANTED }), [10]);
        let shop =
            ExactFilter { headers: vec![("shop".to_owned(), "1".to_owned())], ..ExactFilter::default() };
        assert_eq!(offsets(Wanted { exact: Some(&shop), ..WANTED }), [10, 11]);
        assert_eq!(offsets(Wanted { key: Some("apple"), exact: Some(&shop), ..WANTED }), [10]);
        assert_eq!(offsets(Wanted { key: Some("pine"), value: Some("}"), ..WANTED }), [12]);
        assert_eq!(offsets(Wanted { value: Some("apple"), ..WANTED }), [0; 0]);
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
            let decoded = decode(&bytes, &[], None, &wanted);
            let bytes: usize = decoded.messages.iter().map(|message| message.bytes).sum();
            assert!(bytes < ANSWER_BYTES_MAX + 2 * SHOWN_BYTES_MAX, "{bytes}");
            let ends = [decoded.messages.front(), decoded.messages.back()];
            (ends.map(|message| message.expect("some are kept").offset), decoded.left_out)
        };
        let last = i64::try_from(records).expect("a number") - 1;
        let ([first, end], left_out) = offsets(WANTED);
        assert_eq!((first, left_out), (0, Some(end + 1)));
        let ([begin, newest], left_out) = offsets(Wanted { newest: true, ..WANTED });
        assert_eq!((newest, left_out), (last, Some(begin - 1)));
        assert_eq!(offsets(Wanted { limit: 2, ..WANTED }), ([0, 1], Some(2)));
        assert_eq!(offsets(Wanted { limit: 2, newest: true, ..WANTED }), ([last - 1, last], Some(last - 2)));
    }

    #[test]
    fn decoding_ends_when_enough_is_scanned() {
        let batch = BatchBuilder::new(Codec::Zstd, 0).record(0, None, Some(&[b'x'; 1000]));
        let log = [0, 1, 2].map(|offset| batch.build_at(offset, LeaderEpoch(0))).concat();
        let fetched =
            |scanned_bytes_max| decode(&log, &[], None, &Wanted { scanned_bytes_max, ..WANTED }).fetched;
        assert_eq!([0, 1500, 5000].map(fetched), [Some(0..1), Some(0..2), Some(0..3)]);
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
        let messages = decode(&log, &aborted, None, &WANTED).messages;
        assert_eq!(messages[0].json["aborted"], true);
        assert_eq!(messages[1].json["marker"], "abort");
        assert_eq!(messages[2].json["aborted"], false, "the next transaction of the producer");
        let exported = decode(&log, &aborted, None, &Wanted { is_export: true, ..WANTED }).messages;
        assert_eq!(exported.iter().map(|message| message.offset).collect::<Vec<_>>(), [2]);
    }

    #[test]
    fn an_export_keeps_all_bytes() {
        let long = "x".repeat(2 * SHOWN_BYTES_MAX);
        let batch = BatchBuilder::new(Codec::None, 5);
        let batch = batch.record_with_headers(5, None, Some(long.as_bytes()), &[(b"b", b"\xff")]).build();
        let expected = json!({
            "topic": "t", "partition": 3, "offset": 0, "timestamp": 5, "key": null, "value": long,
            "headers": [{ "name": "b", "value": { "base64": "/w==" } }],
        });
        let line = &decode(&batch, &[], None, &Wanted { is_export: true, ..WANTED }).messages[0].line;
        assert_eq!(serde_json::from_slice::<Value>(line).unwrap(), expected);
    }

    #[test]
    fn no_record_makes_an_answer_much_larger_than_its_limit() {
        let decoded = |codec, bytes, is_export| {
            let batch = BatchBuilder::new(codec, 0).record(0, None, Some(&vec![0; bytes])).build();
            decode(&batch, &[], None, &Wanted { is_export, ..WANTED }).messages.remove(0).expect("a message")
        };
        for (codec, bytes) in [(Codec::Zstd, 5 << 20), (Codec::Zstd, 17 << 20), (Codec::None, 17 << 20)] {
            assert!(decoded(codec, bytes, true).json["problem"].is_string(), "{codec:?} {bytes}");
        }
        assert_eq!(decoded(Codec::Zstd, 17 << 20, false).json["value"]["bytes"], 17 << 20);
        let zeros = decoded(Codec::Zstd, 10_000, true);
        assert!(zeros.bytes >= zeros.line.len() && zeros.line.len() > 60_000);
    }
}
