//! Records as text for people, or as JSON for programs.

use super::{fetched, json_output};
use crate::ExactFilter;
use ringlog_admin::AbortedTransactions;
use ringlog_base::escape::{printable, printable_lines};
use ringlog_wire::batch::RecordView;
use std::borrow::Cow;
use std::ops::Range;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Output is printed in pieces of about this size, which a pipe takes at once.
const PIECE_BYTES: usize = 60 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Field {
    Topic,
    Partition,
    Offset,
    Time,
    Key,
    Headers,
    Value,
    Timestamp,
    KeySize,
    ValueSize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Char(char),
    Field(Field),
}

/// A format string. Its letters are those of kcat, and `%d` for a date.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Template(Vec<Part>);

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

/// What a schema registry makes of a key or a value.
#[derive(Debug)]
pub struct Decoding {
    pub schema_id: serde_json::Value,
    /// The indexes of a Protobuf message, unless it is the first of its schema.
    pub message: Option<serde_json::Value>,
    /// `None` if the bytes can't be decoded.
    pub json: Option<String>,
    pub note: Option<String>,
}

#[derive(Debug, Default)]
pub struct Decodings {
    pub key: Option<Decoding>,
    pub value: Option<Decoding>,
}

/// How records are printed.
#[derive(Clone, Debug)]
pub struct RecordFormat {
    /// `None` for JSON.
    pub template: Option<Template>,
    /// Whether the output goes to a terminal. Files and pipes get the bytes of a record unchanged.
    pub is_terminal: bool,
}

impl RecordFormat {
    /// Whether the output has the key, and whether it has the value.
    #[must_use]
    pub fn shows(&self) -> [bool; 2] {
        let has =
            |field| self.template.as_ref().is_none_or(|Template(parts)| parts.contains(&Part::Field(field)));
        [Field::Key, Field::Value].map(has)
    }

    /// Formats a record into `out`. A key or value that was decoded with a schema is written as JSON.
    pub fn write(
        &self,
        place: (&str, i32),
        record: &RecordView<'_>,
        decodings: &Decodings,
        out: &mut Vec<u8>,
    ) {
        let Some(Template(parts)) = &self.template else {
            return json_output::put_record(out, place, record, decodings);
        };
        let key = decoded(decodings.key.as_ref()).or(record.key);
        let value = decoded(decodings.value.as_ref()).or(record.value);
        // The size of null is -1, as in kcat and on the wire.
        let size = |bytes: Option<&[u8]>| bytes.map_or(-1, |bytes| bytes.len() as i64);
        for part in parts {
            match part {
                Part::Char(ascii @ ..='\x7f') => out.push(*ascii as u8),
                Part::Char(character) => out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
                Part::Field(Field::Topic) => out.extend_from_slice(printable(place.0).as_bytes()),
                Part::Field(Field::Partition) => put_number(out, place.1.into()),
                Part::Field(Field::Offset) => put_number(out, record.offset),
                Part::Field(Field::Time) => {
                    out.extend_from_slice(time_text(record.timestamp).as_deref().unwrap_or("-").as_bytes());
                }
                Part::Field(Field::Timestamp) => put_number(out, record.timestamp),
                Part::Field(Field::Key) => self.write_bytes(key, printable, out),
                Part::Field(Field::KeySize) => put_number(out, size(record.key)),
                Part::Field(Field::Value) => self.write_bytes(value, printable_lines, out),
                Part::Field(Field::ValueSize) => put_number(out, size(record.value)),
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

pub(crate) fn put_number(out: &mut Vec<u8>, number: i64) {
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

fn decoded(decoding: Option<&Decoding>) -> Option<&[u8]> {
    decoding?.json.as_deref().map(str::as_bytes)
}

/// Formats a time in ms since 1970. Returns `None` for -1, which means "no timestamp".
#[must_use]
pub fn time_text(ms: i64) -> Option<String> {
    let since = Duration::from_millis(u64::try_from(ms).ok()?);
    // The format can't express years after 9999.
    let time = SystemTime::checked_add(&UNIX_EPOCH, since).filter(|_| since.as_secs() < 253_402_300_800)?;
    Some(humantime::format_rfc3339_millis(time).to_string())
}

type Decoder<'a> = &'a mut dyn FnMut(&RecordView<'_>) -> Decodings;

/// The printing of the fetched records of one partition.
pub struct Printing<'a> {
    pub format: &'a RecordFormat,
    /// The topic and the partition.
    pub place: (&'a str, i32),
    pub offsets: Range<i64>,
    pub filter: &'a ExactFilter,
    /// The number of records that may still be printed.
    pub left: &'a mut u64,
    /// `None` without a schema registry.
    pub decoder: Option<Decoder<'a>>,
    /// Takes the next piece of the output. Returns false if no more is wanted.
    pub print: &'a mut dyn FnMut(&[u8]) -> bool,
}

impl Printing<'_> {
    /// Prints the records, and returns the offset after the last one.
    ///
    /// # Errors
    /// What is wrong with a batch. The records before it were printed.
    pub fn run(self, bytes: &[u8], aborted: &mut AbortedTransactions) -> Result<i64, String> {
        let Printing { format, place, offsets, filter, left, mut decoder, print } = self;
        let (mut out, mut is_wanted, none) =
            (Vec::with_capacity(2 * PIECE_BYTES), true, Decodings::default());
        let next = fetched::read(bytes, offsets.start, aborted, &mut |record| {
            if record.offset >= offsets.end {
                return false;
            }
            if !filter.matches(record) {
                return true;
            }
            match &mut decoder {
                Some(decode) => format.write(place, record, &decode(record), &mut out),
                None => format.write(place, record, &none, &mut out),
            }
            *left -= 1;
            if out.len() >= PIECE_BYTES {
                is_wanted = print(&out);
                out.clear();
            }
            is_wanted && *left > 0
        });
        if !out.is_empty() {
            print(&out);
        }
        Ok(next?.min(offsets.end))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_wire::batch::{BatchBuilder, Codec, visit_records};
    use serde_json::{Value, json};

    /// The format for a pipe. Without a template, it is JSON.
    fn format(template: Option<&str>) -> RecordFormat {
        RecordFormat { template: template.map(|text| text.parse().unwrap()), is_terminal: false }
    }

    fn written(format: &RecordFormat, batch: &[u8], decodings: &Decodings) -> Vec<u8> {
        let mut out = Vec::new();
        visit_records(batch, |record| format.write(("t", 3), &record, decodings, &mut out)).unwrap();
        out
    }

    fn lines(template: Option<&str>) -> Vec<String> {
        let batch = BatchBuilder::new(Codec::None, 1000)
            .record_with_headers(1000, Some(b"k"), Some(b"v"), &[(b"a", b"1"), (b"b", b"\xff")])
            .record(1500, None, None)
            .build();
        let out = written(&format(template), &batch, &Decodings::default());
        String::from_utf8_lossy(&out).lines().map(str::to_owned).collect()
    }

    #[test]
    fn text_has_the_fields_in_the_order_that_was_asked_for() {
        assert_eq!(lines(Some(r"%s\n")), ["v", "null"]);
        let all = r"%d\t%p\t%o\t%k\t%h\t%s\n";
        let expected = [
            "1970-01-01T00:00:01.000Z\t3\t0\tk\ta=1,b=\u{fffd}\tv",
            "1970-01-01T00:00:01.500Z\t3\t1\tnull\t-\tnull",
        ];
        assert_eq!(lines(Some(all)), expected);
    }

    #[test]
    fn a_format_string_places_the_fields() {
        let template = r"%t-%p@%o %T %k=%s %K/%S 5%%\t\\ü\n";
        let expected = ["t-3@0 1000 k=v 1/1 5%\t\\ü", "t-3@1 1500 null=null -1/-1 5%\t\\ü"];
        assert_eq!(lines(Some(template)), expected);
        assert!(["%x", "a%", r"\q"].iter().all(|text| text.parse::<Template>().is_err()));
    }

    #[test]
    fn json_keeps_all_bytes_and_tells_null_from_text() {
        let found: Vec<Value> = lines(None).iter().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!((&found[0]["key"], &found[0]["offset"]), (&json!("k"), &json!(0)));
        assert_eq!(found[0]["headers"][1], json!({ "name": "b", "value": { "base64": "/w==" } }));
        assert_eq!((&found[1]["value"], &found[1]["timestamp"]), (&Value::Null, &json!(1500)));
    }

    #[test]
    fn decoded_parts_are_json_and_the_others_keep_their_bytes() {
        let batch = BatchBuilder::new(Codec::None, 0).record(0, Some(b"\0\0\0\0\x09"), Some(b"raw")).build();
        let key =
            Some(Decoding { schema_id: 9.into(), message: None, json: None, note: Some("Unknown.".into()) });
        let value = Some(Decoding {
            schema_id: 7.into(),
            message: None,
            json: Some(r#"{"z":1.10,"a":2}"#.into()),
            note: None,
        });
        let decodings = Decodings { key, value };
        let written = |json: bool| {
            String::from_utf8(written(&format((!json).then_some("%k %s %S")), &batch, &decodings)).unwrap()
        };
        assert_eq!(written(false), "\0\0\0\0\t {\"z\":1.10,\"a\":2} 3");
        let end = r#"\t","key_note":"Unknown.","value":{"z":1.10,"a":2},"value_schema_id":7,"headers":[]}"#;
        assert!(written(true).trim_end().ends_with(end), "{}", written(true));
    }

    #[test]
    fn output_is_printed_in_pieces_until_nobody_wants_it() {
        let batch =
            (0..10).fold(BatchBuilder::new(Codec::Zstd, 0), |it, _| it.record(0, None, Some(&[0; 40_000])));
        let printed = |offsets, mut left, pieces_max| {
            let (format, mut pieces) = (&format(Some("%s")), Vec::new());
            let print = &mut |piece: &[u8]| {
                pieces.push(piece.len() / 40_000);
                pieces.len() < pieces_max
            };
            let printing = Printing {
                format,
                place: ("t", 0),
                offsets,
                filter: &ExactFilter::default(),
                left: &mut left,
                decoder: None,
                print,
            };
            (printing.run(&batch.build(), &mut AbortedTransactions::default()).unwrap(), pieces)
        };
        assert_eq!(printed(1..6, 99, 99), (6, vec![2, 2, 1]));
        assert_eq!(printed(1..99, 3, 99), (4, vec![2, 1]));
        assert_eq!(printed(1..99, 99, 1), (3, vec![2]));
    }

    #[test]
    fn only_a_terminal_gets_records_escaped() {
        let batch = BatchBuilder::new(Codec::None, 0)
            .record_with_headers(0, Some(b"k\n"), Some(b"\x1b[1m\nv"), &[(b"a\r", b"\x9b")])
            .build();
        let format = |is_terminal| RecordFormat { is_terminal, ..format(Some(r"%k\t%h\t%s\n")) };
        let written = |is_terminal| written(&format(is_terminal), &batch, &Decodings::default());
        assert_eq!(written(true), b"k\\n\ta\\r=\\x9b\t\\u{1b}[1m\nv\n");
        assert_eq!(written(false), b"k\n\ta\r=\x9b\t\x1b[1m\nv\n");
    }
}
