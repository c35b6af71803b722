//! Records as text for people, or as JSON for programs.

use crate::position::time_text;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::ValueEnum;
use ringlog_wire::batch::RecordView;
use serde::Serialize;
use serde_json::{Value, json};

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
            let line = serde_json::to_vec(&line).expect("texts and numbers have a form in JSON");
            out.extend_from_slice(&line);
        } else {
            for field in &self.show {
                match field {
                    Field::Partition => out.extend_from_slice(partition.to_string().as_bytes()),
                    Field::Offset => out.extend_from_slice(record.offset.to_string().as_bytes()),
                    Field::Time => {
                        let time = time_text(record.timestamp).unwrap_or_else(|| "-".to_owned());
                        out.extend_from_slice(time.as_bytes());
                    }
                    Field::Key => out.extend_from_slice(record.key.unwrap_or(b"null")),
                    Field::Headers => write_headers(record, out),
                }
                out.push(b'\t');
            }
            out.extend_from_slice(record.value.unwrap_or(b"null"));
        }
        out.push(b'\n');
    }
}

/// Writes headers as `NAME=VALUE`, separated by commas, or `-` if the record has no headers.
fn write_headers(record: &RecordView<'_>, out: &mut Vec<u8>) {
    let begin = out.len();
    for (name, value) in record.headers {
        if out.len() > begin {
            out.push(b',');
        }
        out.extend_from_slice(name);
        out.push(b'=');
        out.extend_from_slice(value.unwrap_or(b"null"));
    }
    if out.len() == begin {
        out.push(b'-');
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
        let format = RecordFormat { json, topic: "t".to_owned(), show: show.to_vec() };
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
}
