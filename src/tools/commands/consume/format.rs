//! Records as text for people, or as JSON for programs.

use super::schemas::{Readings, Schemas};
use crate::position::time_text;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, ValueEnum};
use ringlog_base::escape::{printable, printable_json, printable_lines};
use ringlog_schemas::{Reading, RecordPart, SchemaId};
use ringlog_wire::batch::RecordView;
use serde_json::{Value, json};
use std::borrow::Cow;
use std::io::{IsTerminal as _, Write as _};
use std::str::FromStr;

/// A field of a record. `--show` can put those that aren't skipped before the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Field {
    Topic,
    Partition,
    Offset,
    Time,
    Key,
    Headers,
    #[value(skip)]
    Value,
    #[value(skip)]
    Timestamp,
    #[value(skip)]
    KeySize,
    #[value(skip)]
    ValueSize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Char(char),
    Field(Field),
}

/// A format string. Its letters are those of kcat, and `%d` for a date.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Template(Vec<Part>);

impl FromStr for Template {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (mut parts, mut chars) = (Vec::new(), text.chars());
        while let Some(first) = chars.next() {
            if first != '%' && first != '\\' {
                parts.push(Part::Char(first));
                continue;
            }
            parts.push(match (first, chars.next()) {
                ('%', Some('t')) => Part::Field(Field::Topic),
                ('%', Some('p')) => Part::Field(Field::Partition),
                ('%', Some('o')) => Part::Field(Field::Offset),
                ('%', Some('d')) => Part::Field(Field::Time),
                ('%', Some('T')) => Part::Field(Field::Timestamp),
                ('%', Some('k')) => Part::Field(Field::Key),
                ('%', Some('K')) => Part::Field(Field::KeySize),
                ('%', Some('s' | 'v')) => Part::Field(Field::Value),
                ('%', Some('S' | 'V')) => Part::Field(Field::ValueSize),
                ('%', Some('h')) => Part::Field(Field::Headers),
                ('\\', Some('n')) => Part::Char('\n'),
                ('\\', Some('t')) => Part::Char('\t'),
                ('\\', Some('r')) => Part::Char('\r'),
                ('\\', Some('0')) => Part::Char('\0'),
                (_, Some(second)) if second == first => Part::Char(first),
                (_, second) => {
                    let second = second.map(String::from).unwrap_or_default();
                    return Err(format!("{first}{second} means nothing; --help lists the placeholders"));
                }
            });
        }
        Ok(Template(parts))
    }
}

/// The flags that say how records are printed, unless `--json` does.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct FormatFlags {
    /// Show these before the value, separated by tabs.
    #[arg(long, value_name = "FIELDS", value_enum, value_delimiter = ',')]
    show: Vec<Field>,
    /// Print each record in this format, such as '%k=%s\n'. %t: topic, %p: partition, %o: offset, %d: date and time,
    /// %T: timestamp in ms, %k: key, %s: value, %K and %S: their sizes, %h: headers, %%: %. \n, \t, \r, \0 and \\ are
    /// as in C.
    #[arg(short, long, value_name = "FORMAT", conflicts_with_all = ["show", "json"])]
    format: Option<Template>,
}

/// How records are printed.
#[derive(Clone, Debug)]
pub(crate) struct RecordFormat {
    /// `None` for JSON.
    template: Option<Template>,
    /// Whether the output goes to a terminal. Files and pipes get the bytes of a record unchanged.
    is_terminal: bool,
}

impl RecordFormat {
    pub(crate) fn new(flags: &FormatFlags, as_json: bool) -> Self {
        let shown = flags.show.iter().flat_map(|field| [Part::Field(*field), Part::Char('\t')]);
        let line = || Template(shown.chain([Part::Field(Field::Value), Part::Char('\n')]).collect());
        let template = (!as_json).then(|| flags.format.clone().unwrap_or_else(line));
        RecordFormat { template, is_terminal: std::io::stdout().is_terminal() }
    }

    /// Appends a record.
    pub(crate) fn write(&self, place: (&str, i32), record: &RecordView<'_>, out: &mut Vec<u8>) {
        self.write_read(place, record, &Readings::default(), out);
    }

    /// Appends a record, whose key and value become JSON if they have a schema.
    pub(super) fn write_decoded(
        &self,
        place: (&str, i32),
        record: &RecordView<'_>,
        schemas: &mut Schemas<'_>,
        out: &mut Vec<u8>,
    ) {
        let is_printed = |part| {
            let field = Part::Field(if part == RecordPart::Key { Field::Key } else { Field::Value });
            self.template.as_ref().is_none_or(|Template(parts)| parts.contains(&field))
        };
        self.write_read(place, record, &schemas.read(place, record, is_printed), out);
    }

    fn write_read(
        &self,
        (topic, partition): (&str, i32),
        record: &RecordView<'_>,
        readings: &Readings,
        out: &mut Vec<u8>,
    ) {
        let Some(Template(parts)) = &self.template else {
            return put(
                out,
                format_args!("{}\n", printable_json(&json_line((topic, partition), record, readings))),
            );
        };
        let key = decoded(&readings.key).map(str::as_bytes).or(record.key);
        let value = decoded(&readings.value).map(str::as_bytes).or(record.value);
        // The size of null is -1, as in kcat and on the wire.
        let size = |bytes: Option<&[u8]>| bytes.map_or(-1, |bytes| bytes.len().cast_signed());
        for part in parts {
            match part {
                Part::Char(character) => put(out, character),
                Part::Field(Field::Topic) => put(out, printable(topic)),
                Part::Field(Field::Partition) => put(out, partition),
                Part::Field(Field::Offset) => put(out, record.offset),
                Part::Field(Field::Time) => put(out, time_text(record.timestamp).as_deref().unwrap_or("-")),
                Part::Field(Field::Timestamp) => put(out, record.timestamp),
                Part::Field(Field::Key) => self.write_bytes(key, printable, out),
                Part::Field(Field::KeySize) => put(out, size(record.key)),
                Part::Field(Field::Value) => self.write_bytes(value, printable_lines, out),
                Part::Field(Field::ValueSize) => put(out, size(record.value)),
                Part::Field(Field::Headers) => self.write_headers(record, out),
            }
        }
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

fn put(out: &mut Vec<u8>, text: impl std::fmt::Display) {
    write!(out, "{text}").expect("a vector takes all bytes");
}

fn decoded(reading: &Option<(SchemaId, Reading)>) -> Option<&str> {
    reading.as_ref()?.1.json.as_deref()
}

/// The JSON form of a record. A decoded key or value is inserted as text, so that it keeps its order and all its digits.
fn json_line((topic, partition): (&str, i32), record: &RecordView<'_>, readings: &Readings) -> String {
    let (topic, RecordView { offset, timestamp, .. }) = (json!(topic), record);
    let mut line =
        format!(r#"{{"topic":{topic},"partition":{partition},"offset":{offset},"timestamp":{timestamp}"#);
    for (name, bytes, reading) in
        [("key", record.key, &readings.key), ("value", record.value, &readings.value)]
    {
        line += &match (decoded(reading), reading) {
            (Some(json), Some((id, _))) => {
                format!(r#","{name}":{json},"{name}_schema_id":{}"#, Value::from(*id))
            }
            _ => format!(r#","{name}":{}"#, Value::from(bytes.map(json_bytes))),
        };
        if let Some((_, Reading { note: Some(note), .. })) = reading {
            line += &format!(r#","{name}_note":{}"#, json!(note));
        }
    }
    line + &format!(r#","headers":{}}}"#, record.headers.map(json_header).collect::<Value>())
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
        formatted(json, &FormatFlags { show: show.to_vec(), format: None })
    }

    fn formatted(json: bool, flags: &FormatFlags) -> Vec<String> {
        let batch = BatchBuilder::new(Codec::None, 1000)
            .record_with_headers(1000, Some(b"k"), Some(b"v"), &[(b"a", b"1"), (b"b", b"\xff")])
            .record(1500, None, None)
            .build();
        let format = RecordFormat { is_terminal: false, ..RecordFormat::new(flags, json) };
        let mut out = Vec::new();
        visit_records(&batch, |record| format.write(("t", 3), &record, &mut out)).unwrap();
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
    fn a_format_string_places_the_fields() {
        let flags =
            FormatFlags { show: Vec::new(), format: r"%t-%p@%o %T %k=%s %K/%S 5%%\t\\ü\n".parse().ok() };
        let expected = ["t-3@0 1000 k=v 1/1 5%\t\\ü", "t-3@1 1500 null=null -1/-1 5%\t\\ü"];
        assert_eq!(formatted(false, &flags), expected);
        assert!(["%x", "a%", r"\q"].iter().all(|text| text.parse::<Template>().is_err()));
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
    fn decoded_parts_are_json_and_the_others_keep_their_bytes() {
        let batch = BatchBuilder::new(Codec::None, 0).record(0, Some(b"\0\0\0\0\x09"), Some(b"raw")).build();
        let key = Reading { note: Some("Unknown.".into()), ..Reading::default() };
        let value = Reading { json: Some(r#"{"z":1.10,"a":2}"#.into()), ..Reading::default() };
        let readings =
            Readings { key: Some((SchemaId::Number(9), key)), value: Some((SchemaId::Number(7), value)) };
        let written = |json| {
            let flags = FormatFlags { show: Vec::new(), format: "%k %s %S".parse().ok() };
            let (format, mut out) =
                (RecordFormat { is_terminal: false, ..RecordFormat::new(&flags, json) }, Vec::new());
            visit_records(&batch, |record| format.write_read(("t", 0), &record, &readings, &mut out))
                .unwrap();
            String::from_utf8(out).unwrap()
        };
        assert_eq!(written(false), "\0\0\0\0\t {\"z\":1.10,\"a\":2} 3");
        let end = r#"\t","key_note":"Unknown.","value":{"z":1.10,"a":2},"value_schema_id":7,"headers":[]}"#;
        assert!(written(true).trim_end().ends_with(end), "{}", written(true));
    }

    #[test]
    fn only_a_terminal_gets_records_escaped() {
        let batch = BatchBuilder::new(Codec::None, 0)
            .record_with_headers(0, Some(b"k\n"), Some(b"\x1b[1m\nv"), &[(b"a\r", b"\x9b")])
            .build();
        let written = |is_terminal| {
            let flags = FormatFlags { show: vec![Field::Key, Field::Headers], format: None };
            let (format, mut out) =
                (RecordFormat { is_terminal, ..RecordFormat::new(&flags, false) }, Vec::new());
            visit_records(&batch, |record| format.write(("t", 0), &record, &mut out)).unwrap();
            out
        };
        assert_eq!(written(true), b"k\\n\ta\\r=\\x9b\t\\u{1b}[1m\nv\n");
        assert_eq!(written(false), b"k\n\ta\r=\x9b\t\x1b[1m\nv\n");
    }
}
