//! Records from the lines of standard input.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use std::io::{self, BufRead, BufReader, Read, Stdin};

/// Maximum number of records, and of bytes, that are sent at once.
const RECORDS_MAX: usize = 10_000;
pub(super) const BYTES_MAX: usize = 256 * 1024;

/// Maximum length of a line. No broker accepts larger records by default.
const LINE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Reads all available lines at once, so that a file's records are sent together, while a typed line is sent
/// immediately.
#[derive(Debug)]
pub(super) struct Lines<R = Stdin> {
    input: BufReader<R>,
    has_begun: bool,
}

impl<R: Read> Lines<R> {
    pub(super) fn new(input: R) -> Self {
        Lines { input: BufReader::with_capacity(64 * 1024, input), has_begun: false }
    }

    /// Waits for a line, and returns it together with any further lines that have arrived. Empty at the end of the
    /// input.
    pub(super) fn next_group(&mut self) -> io::Result<Vec<Vec<u8>>> {
        let (mut group, mut bytes) = (Vec::new(), 0);
        while group.is_empty() || self.input.buffer().contains(&b'\n') {
            let mut line = Vec::new();
            if (&mut self.input).take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? == 0 {
                break;
            }
            if line.len() as u64 == LINE_BYTES_MAX && !line.ends_with(b"\n") {
                return Err(io::Error::other("a line is longer than 64 MiB"));
            }
            if line.pop_if(|last| *last == b'\n').is_some() {
                line.pop_if(|last| *last == b'\r');
            }
            if !std::mem::replace(&mut self.has_begun, true) {
                if line.starts_with(b"\xff\xfe") || line.starts_with(b"\xfe\xff") {
                    return Err(io::Error::other("it begins like UTF-16; save it as UTF-8"));
                }
                line.drain(..if line.starts_with("\u{feff}".as_bytes()) { 3 } else { 0 });
            }
            bytes += line.len();
            group.push(line);
            if group.len() == RECORDS_MAX || bytes >= BYTES_MAX {
                break;
            }
        }
        Ok(group)
    }
}

/// The name and the value of a header.
type Header = (Vec<u8>, Option<Vec<u8>>);

/// A record to write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct NewRecord {
    pub(super) key: Option<Vec<u8>>,
    pub(super) value: Option<Vec<u8>>,
    pub(super) headers: Vec<Header>,
    /// `None` stands for the current time.
    pub(super) timestamp: Option<i64>,
    /// `None` lets the key decide.
    pub(super) partition: Option<i32>,
}

impl NewRecord {
    /// The size of the record's content.
    pub(super) fn bytes(&self) -> usize {
        let size = |bytes: &Option<Vec<u8>>| bytes.as_ref().map_or(0, Vec::len);
        let headers = self.headers.iter().map(|(name, value)| name.len() + size(value));
        size(&self.key) + size(&self.value) + headers.sum::<usize>()
    }

    /// Reads a line that `consume --json` has written. Unknown fields are refused, because other JSON would silently
    /// lose its content.
    pub(super) fn from_json(line: &[u8]) -> Result<Self, String> {
        let parsed = serde_json::from_slice(line).map_err(|error| format!("isn't JSON ({error})"))?;
        let Value::Object(fields) = parsed else { return Err("isn't a JSON object".to_owned()) };
        let of_registry = ["key_schema_id", "key_note", "value_schema_id", "value_note"];
        if of_registry.iter().any(|name| fields.contains_key(*name)) {
            return Err("was read with a schema registry; to copy records, use `consume --raw`".to_owned());
        }
        let mut record = NewRecord::default();
        for (name, field) in &fields {
            let is_valid = match name.as_str() {
                "topic" | "offset" => Some(()),
                "key" => json_bytes(field).map(|key| record.key = key),
                "value" => json_bytes(field).map(|value| record.value = value),
                "headers" => json_headers(field).map(|headers| record.headers = headers),
                // -1 means that a record has no timestamp.
                "timestamp" => field.as_i64().filter(|ms| *ms >= -1).map(|ms| record.timestamp = Some(ms)),
                "partition" => {
                    let partition = field.as_i64().and_then(|number| i32::try_from(number).ok());
                    partition.map(|partition| record.partition = Some(partition))
                }
                _ => return Err(format!("has a field {name:?}, which `consume --json` doesn't write")),
            };
            is_valid.ok_or_else(|| {
                format!("has a field {name:?} in a form that `consume --json` doesn't write")
            })?;
        }
        // A null value deletes a key from a compacted topic, so it must be explicit.
        if fields.contains_key("value") { Ok(record) } else { Err("has no field \"value\"".to_owned()) }
    }
}

/// Decodes null, a text, or `{"base64": TEXT}`. `None` for anything else.
fn json_bytes(field: &Value) -> Option<Option<Vec<u8>>> {
    match field {
        Value::Null => Some(None),
        Value::String(text) => Some(Some(text.clone().into_bytes())),
        Value::Object(one) if one.len() == 1 => STANDARD.decode(one.get("base64")?.as_str()?).ok().map(Some),
        _ => None,
    }
}

fn json_headers(field: &Value) -> Option<Vec<Header>> {
    let header =
        |header: &Value| Some((json_bytes(header.get("name")?)??, json_bytes(header.get("value")?)?));
    field.as_array()?.iter().map(header).collect()
}

/// How a line of text becomes a record.
#[derive(Clone, Debug, Default)]
pub(super) struct LineFormat {
    /// Separates the key from the value. Without a separator, the whole line is the value.
    pub(super) separator: Option<String>,
    /// The text that represents a null key or value.
    pub(super) null: Option<String>,
}

impl LineFormat {
    /// The record in a line, or what is wrong with the line.
    pub(super) fn parse(&self, line: &[u8]) -> Result<NewRecord, String> {
        let part = |bytes: &[u8]| {
            let is_null = self.null.as_ref().is_some_and(|null| null.as_bytes() == bytes);
            (!is_null).then(|| bytes.to_vec())
        };
        let Some(separator) = &self.separator else {
            return Ok(NewRecord { value: part(line), ..NewRecord::default() });
        };
        let at = line.windows(separator.len()).position(|window| window == separator.as_bytes());
        let at = at.ok_or_else(|| format!("has no separator {separator:?}"))?;
        Ok(NewRecord {
            key: part(&line[..at]),
            value: part(&line[at + separator.len()..]),
            ..NewRecord::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_become_keys_and_values() {
        let format = LineFormat { separator: Some("::".to_owned()), null: Some("NULL".to_owned()) };
        let bytes = |text: &str| Some(text.as_bytes().to_vec());
        let parse = |format: &LineFormat, line: &[u8]| format.parse(line).ok().map(|it| (it.key, it.value));
        assert_eq!(parse(&format, b"a::b::c"), Some((bytes("a"), bytes("b::c"))));
        assert_eq!(parse(&format, b"a::NULL"), Some((bytes("a"), None)));
        assert_eq!(parse(&format, b"::"), Some((bytes(""), bytes(""))));
        assert_eq!(parse(&format, b"a:b"), None);
        assert_eq!(parse(&LineFormat::default(), b"a::b"), Some((None, bytes("a::b"))));
    }

    #[test]
    fn json_that_would_lose_content_is_refused() {
        for (line, why) in [
            (r#"{"key":"k"}"#, "no field \"value\""),
            (r#"{"value":"v","price":3}"#, "price"),
            (r#"{"value":{"price":3}}"#, "value"),
            (r#"{"value":{"base64":"!"}}"#, "value"),
            (r#"{"value":"v","timestamp":-2}"#, "timestamp"),
            (r#"{"value":"v","headers":[{"name":null,"value":"x"}]}"#, "headers"),
            (r#"{"value":{"price":3},"value_schema_id":7}"#, "--raw"),
            ("[]", "object"),
        ] {
            assert!(NewRecord::from_json(line.as_bytes()).unwrap_err().contains(why), "{line}");
        }
    }

    #[test]
    fn lines_that_are_there_are_read_together() {
        let mut lines = Lines::new(&b"one\ntwo\n\nthree"[..]);
        assert_eq!(lines.next_group().unwrap(), [&b"one"[..], b"two", b""]);
        assert_eq!(lines.next_group().unwrap(), [b"three"]);
        assert!(lines.next_group().unwrap().is_empty());
    }
}
