//! Records as text for people, or as JSON for programs.

use crate::position::time_text;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::ValueEnum;
use ringlog_base::escape::{printable, printable_json, printable_lines};
use ringlog_wire::batch::RecordView;
use serde::Serialize;
use serde_json::{Value, json};
use std::borrow::Cow;

/// A field that the text format can show before a record's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Field {
    Partition,
    Offset,
    Time,
    Key,
    Headers,
}

/// The JSON form of a record. Its fields are printed in this order.
#[derive(Serialize)]
struct JsonRecord<'a> {
    topic: &'a str,
    partition: i32,
    offset: i64,
    /// The record's timestamp, in ms since 1970.
    timestamp: i64,
    key: Option<Value>,
    value: Option<Value>,
    headers: Vec<Value>,
}

/// How records are printed.
#[derive(Clone, Debug)]
pub(super) struct RecordFormat {
    pub(super) json: bool,
    pub(super) topic: String,
    pub(super) show: Vec<Field>,
    /// Whether the output goes to a terminal. Files and pipes get the bytes of a record unchanged.
    pub(super) is_terminal: bool,
}

impl RecordFormat {
    /// Appends a record as one line.
    pub(super) fn write(&self, partition: i32, record: &RecordView<'_>, out: &mut Vec<u8>) {
        if self.json {
            let line = JsonRecord {
                topic: &self.topic,
                partition,
                offset: record.offset,
                timestamp: record.timestamp,
                key: record.key.map(json_bytes),
                value: record.value.map(json_bytes),
                headers: record.headers.map(json_header).collect(),
            };
            let line = serde_json::to_string(&line).expect("texts and numbers have a form in JSON");
            out.extend_from_slice(printable_json(&line).as_bytes());
        } else {
            for field in &self.show {
                match field {
                    Field::Partition => out.extend_from_slice(partition.to_string().as_bytes()),
                    Field::Offset => out.extend_from_slice(record.offset.to_string().as_bytes()),
                    Field::Time => {
                        let time = time_text(record.timestamp).unwrap_or_else(|| "-".to_owned());
                        out.extend_from_slice(time.as_bytes());
                    }
                    Field::Key => self.write_bytes(record.key, printable, out),
                    Field::Headers => self.write_headers(record, out),
                }
                out.push(b'\t');
            }
            self.write_bytes(record.value, printable_lines, out);
        }
        out.push(b'\n');
    }

    /// Writes a key, a value or a part of a header. For a terminal, `escape` is applied to text, and bytes that aren't
    /// UTF-8 become `\xff` and so on.
    fn write_bytes(&self, bytes: Option<&[u8]>, escape: fn(&str) -> Cow<'_, str>, out: &mut Vec<u8>) {
        let bytes = bytes.unwrap_or(b"null");
        if !self.is_terminal {
            return out.extend_from_slice(bytes);
        }
        for chunk in bytes.utf8_chunks() {
            out.extend_from_slice(escape(chunk.valid()).as_bytes());
            out.extend(chunk.invalid().escape_ascii());
        }
    }

    /// Writes headers as `NAME=VALUE`, separated by commas, or `-` if the record has no headers.
    fn write_headers(&self, record: &RecordView<'_>, out: &mut Vec<u8>) {
        let begin = out.len();
        for (name, value) in record.headers {
            if out.len() > begin {
                out.push(b',');
            }
            self.write_bytes(Some(name), printable, out);
            out.push(b'=');
            self.write_bytes(value, printable, out);
        }
        if out.len() == begin {
            out.push(b'-');
        }
    }
}

fn json_header((name, value): (&[u8], Option<&[u8]>)) -> Value {
    json!({ "name": json_bytes(name), "value": value.map(json_bytes) })
}

/// Encodes bytes as a JSON string if they are text, and otherwise as an object that names their encoding.
fn json_bytes(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => json!({ "base64": STANDARD.encode(bytes) }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_wire::batch::{BatchBuilder, Codec, visit_records};

    fn lines(json: bool, show: &[Field]) -> Vec<String> {
        let batch = BatchBuilder::new(Codec::None, 1000)
            .record_with_headers(1000, Some(b"k"), Some(b"v"), &[(b"a", b"1"), (b"b", b"\xff")])
            .record(1500, None, None)
            .build();
        let format = RecordFormat { json, topic: "t".to_owned(), show: show.to_vec(), is_terminal: false };
        let mut out = Vec::new();
        visit_records(&batch, |record| format.write(3, &record, &mut out)).unwrap();
        String::from_utf8_lossy(&out).lines().map(str::to_owned).collect()
    }

    #[test]
    fn text_has_the_fields_in_the_order_that_was_asked_for() {
        assert_eq!(lines(false, &[]), ["v", "null"]);
        let all = [Field::Time, Field::Partition, Field::Offset, Field::Key, Field::Headers];
        let expected = [
            "1970-01-01T00:00:01.000Z\t3\t0\tk\ta=1,b=\u{fffd}\tv",
            "1970-01-01T00:00:01.500Z\t3\t1\tnull\t-\tnull",
        ];
        assert_eq!(lines(false, &all), expected);
    }

    #[test]
    fn json_keeps_all_bytes_and_tells_null_from_text() {
        let found: Vec<Value> =
            lines(true, &[]).iter().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!((&found[0]["key"], &found[0]["offset"]), (&json!("k"), &json!(0)));
        assert_eq!(found[0]["headers"][1], json!({ "name": "b", "value": { "base64": "/w==" } }));
        assert_eq!((&found[1]["value"], &found[1]["timestamp"]), (&Value::Null, &json!(1500)));
    }

    #[test]
    fn only_a_terminal_gets_records_escaped() {
        let batch = BatchBuilder::new(Codec::None, 0)
            .record_with_headers(0, Some(b"k\n"), Some(b"\x1b[1m\nv"), &[(b"a\r", b"\x9b")])
            .build();
        let written = |is_terminal| {
            let show = vec![Field::Key, Field::Headers];
            let (format, mut out) =
                (RecordFormat { json: false, topic: String::new(), show, is_terminal }, Vec::new());
            visit_records(&batch, |record| format.write(0, &record, &mut out)).unwrap();
            out
        };
        assert_eq!(written(true), b"k\\n\ta\\r=\\x9b\t\\u{1b}[1m\nv\n");
        assert_eq!(written(false), b"k\n\ta\r=\x9b\t\x1b[1m\nv\n");
    }
}
