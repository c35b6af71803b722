//! Reads a record from a line that `consume --json` has written.
//!
//! The parser is written by hand because values are often JSON themselves, with an escape every few bytes. Tests compare
//! it with `serde_json`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_core::de::IgnoredAny;
use std::ops::Range;

/// Strings are examined and copied in blocks of this size. A copy may begin anywhere in a block, so it needs two.
const BLOCK: usize = 32;
const WINDOW: usize = 2 * BLOCK;

/// A position in `JsonRecord::bytes`. `None` for null.
type Part = Option<Range<usize>>;

/// The record of the last line. It keeps its memory for the next line.
#[derive(Default)]
pub(crate) struct JsonRecord {
    /// The decoded strings, which are never longer than their line.
    bytes: Vec<u8>,
    key: Part,
    value: Part,
    headers: Vec<(Range<usize>, Part)>,
    pub(crate) timestamp: Option<i64>,
    pub(crate) partition: Option<i32>,
}

impl JsonRecord {
    /// Reads a line, or says what is wrong with its fields. Unknown fields are refused, because other JSON would silently
    /// lose its content.
    pub(crate) fn read(&mut self, line: &[u8]) -> Result<(), String> {
        if self.bytes.len() < line.len() + WINDOW {
            self.bytes.resize(line.len() + WINDOW, 0);
        }
        (self.key, self.timestamp, self.partition) = (None, None, None);
        self.headers.clear();
        let mut parser = Parser { line, at: 0, out: &mut self.bytes, end: 0 };
        let (mut value, mut problem) = (None, None);
        let is_read = parser.object(|parser, name| {
            let is_valid = match &parser.out[name.clone()] {
                b"topic" | b"offset" => parser.skip(),
                b"key" => parser.part().map(|key| self.key = key),
                b"value" => parser.part().map(|part| value = Some(part)),
                b"headers" => parser.headers(&mut self.headers),
                // -1 means that a record has no timestamp.
                b"timestamp" => parser.integer().filter(|ms| *ms >= -1).map(|ms| self.timestamp = Some(ms)),
                b"partition" => {
                    let partition = parser.integer().and_then(|number| i32::try_from(number).ok());
                    partition.map(|partition| self.partition = Some(partition))
                }
                _ => {
                    problem = Some((name, ", which"));
                    return None;
                }
            };
            is_valid.or_else(|| {
                problem = Some((name, " in a form that"));
                None
            })
        });
        if is_read.is_none() || parser.peek().is_some() || simdutf8::basic::from_utf8(line).is_err() {
            return Err(problem.map_or("isn't a JSON object".to_owned(), |(name, how)| {
                let name = String::from_utf8_lossy(&self.bytes[name]);
                format!("has a field {name:?}{how} `consume --json` doesn't write")
            }));
        }
        // A null value deletes a key from a compacted topic, so it must be explicit.
        self.value = value.ok_or("has no field \"value\"")?;
        Ok(())
    }

    fn part(&self, part: &Part) -> Option<&[u8]> {
        part.clone().map(|range| &self.bytes[range])
    }

    pub(crate) fn key(&self) -> Option<&[u8]> {
        self.part(&self.key)
    }

    pub(crate) fn value(&self) -> Option<&[u8]> {
        self.part(&self.value)
    }

    pub(crate) fn headers(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.headers.iter().map(|(name, value)| (&self.bytes[name.clone()], self.part(value)))
    }
}

/// Each method reads one element, and returns `None` if the line has something else there.
struct Parser<'a> {
    line: &'a [u8],
    at: usize,
    /// The decoded strings are in `out[..end]`.
    out: &'a mut [u8],
    end: usize,
}

impl Parser<'_> {
    /// Skips white space, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        loop {
            match *self.line.get(self.at)? {
                b' ' | b'\t' | b'\r' | b'\n' => self.at += 1,
                byte => return Some(byte),
            }
        }
    }

    fn expect(&mut self, byte: u8) -> Option<()> {
        (self.peek()? == byte).then(|| self.at += 1)
    }

    fn list(
        &mut self,
        [open, close]: [u8; 2],
        mut element: impl FnMut(&mut Self) -> Option<()>,
    ) -> Option<()> {
        self.expect(open)?;
        if self.peek()? != close {
            loop {
                element(self)?;
                if self.expect(b',').is_none() {
                    break;
                }
            }
        }
        self.expect(close)
    }

    /// Calls `field` with each name, to read its value.
    fn object(&mut self, mut field: impl FnMut(&mut Self, Range<usize>) -> Option<()>) -> Option<()> {
        self.list(*b"{}", |parser| {
            let name = parser.string()?;
            parser.expect(b':')?;
            field(parser, name)
        })
    }

    /// Skips any value.
    fn skip(&mut self) -> Option<()> {
        if self.peek()? == b'"' {
            return self.string().map(drop);
        }
        if self.integer().is_none() {
            let mut values = serde_json::Deserializer::from_slice(&self.line[self.at..]).into_iter();
            let IgnoredAny = values.next()?.ok()?;
            self.at += values.byte_offset();
        }
        Some(())
    }

    fn integer(&mut self) -> Option<i64> {
        let sign: i64 = if self.peek()? == b'-' { -1 } else { 1 };
        let first = self.at + usize::from(sign < 0);
        let (mut at, mut number) = (first, 0_i64);
        while let Some(digit @ b'0'..=b'9') = self.line.get(at) {
            number = number.checked_mul(10)?.checked_add(sign * i64::from(digit - b'0'))?;
            at += 1;
        }
        let has_leading_zero = self.line.get(first) == Some(&b'0') && at > self.at + 1;
        if at == first || has_leading_zero || matches!(self.line.get(at), Some(b'.' | b'e' | b'E')) {
            return None;
        }
        self.at = at;
        Some(number)
    }

    /// Decodes null, a text, or `{"base64": TEXT}`.
    fn part(&mut self) -> Option<Part> {
        match self.peek()? {
            b'"' => self.string().map(Some),
            b'n' if self.line[self.at..].starts_with(b"null") => {
                self.at += 4;
                Some(None)
            }
            _ => {
                let mut text = None;
                self.object(|parser, name| {
                    text = parser.string().filter(|_| parser.out[name] == *b"base64");
                    text.as_ref().map(drop)
                })?;
                let text = text?;
                let bytes = STANDARD.decode(&self.out[text.clone()]).ok()?;
                let place = text.start..text.start + bytes.len();
                self.out[place.clone()].copy_from_slice(&bytes);
                Some(Some(place))
            }
        }
    }

    fn headers(&mut self, headers: &mut Vec<(Range<usize>, Part)>) -> Option<()> {
        headers.clear();
        self.list(*b"[]", |parser| {
            let (mut name, mut value) = (None, None);
            parser.object(|parser, field| match &parser.out[field] {
                b"name" => parser.part().map(|part| name = part),
                b"value" => parser.part().map(|part| value = Some(part)),
                _ => parser.skip(),
            })?;
            headers.push((name?, value?));
            Some(())
        })
    }

    /// Decodes a string, and returns its place in `out`.
    fn string(&mut self) -> Option<Range<usize>> {
        self.expect(b'"')?;
        let start = self.end;
        loop {
            let (rest, mut padded) = (self.line.get(self.at..)?, None);
            let window = rest.first_chunk().unwrap_or_else(|| {
                // Zeros are control characters, so they end a string that isn't closed.
                let window = padded.insert([0; WINDOW]);
                window[..rest.len()].copy_from_slice(rest);
                window
            });
            let (read, written, has_stopped) = copy_block(window, self.out[self.end..].first_chunk_mut()?);
            (self.at, self.end) = (self.at + read, self.end + written);
            match window[read] {
                _ if !has_stopped => {}
                b'"' => break,
                b'\\' => {
                    let (character, bytes) = unescape(&window[read..])?;
                    self.at += bytes;
                    self.end += character.encode_utf8(&mut self.out[self.end..]).len();
                }
                _ => return None,
            }
        }
        self.at += 1;
        Some(start..self.end)
    }
}

/// Copies a block of a string, without the backslashes that only quote the next character. Returns the numbers of bytes
/// read and written, and whether it has stopped at another escape, a quote or a control character.
fn copy_block(from: &[u8; WINDOW], to: &mut [u8; WINDOW]) -> (usize, usize, bool) {
    // The compiler turns these comparisons into vector instructions. The product gathers eight flags in its top byte.
    let flags: [u8; BLOCK] =
        std::array::from_fn(|at| u8::from((from[at] == b'"') | (from[at] == b'\\') | (from[at] < b' ')));
    let gather = |flags: &[u8; 8]| u64::from_le_bytes(*flags).wrapping_mul(0x0102_0408_1020_4080) >> 56;
    let mut marks = flags.as_chunks().0.iter().rfold(0, |marks, flags| marks << 8 | gather(flags));
    to[..BLOCK].copy_from_slice(&from[..BLOCK]);
    let (mut dropped, mut end) = (0, BLOCK);
    while marks != 0 {
        let at = marks.trailing_zeros() as usize % BLOCK;
        if from[at] != b'\\' || !matches!(from[at + 1], b'"' | b'\\' | b'/') {
            return (at, at - dropped, true);
        }
        to[(at - dropped) % BLOCK..][..BLOCK].copy_from_slice(&from[at + 1..][..BLOCK]);
        (marks, dropped, end) = (marks & !(0b11 << at), dropped + 1, end.max(at + 2));
    }
    (end, end - dropped, false)
}

/// The character for which the escape at the start of a text stands, and the length of the escape.
fn unescape(text: &[u8]) -> Option<(char, usize)> {
    let unit = |at: usize| {
        let digits = text.get(at..at + 6)?.strip_prefix(b"\\u")?;
        digits.iter().try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)?))
    };
    let character = match text.get(1)? {
        b'b' => '\x08',
        b'f' => '\x0c',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        _ => {
            let first = unit(0)?;
            if let Some(character) = char::from_u32(first) {
                return Some((character, 6));
            }
            let surrogates = [first, unit(6)?].map(|unit| unit as u16);
            return Some((char::decode_utf16(surrogates).next()?.ok()?, 12));
        }
    };
    Some((character, 2))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::random::Random;
    use ringlog_seeds::Seeds;
    use serde_json::Value;

    type Bytes = Option<Vec<u8>>;
    type Fields = (Bytes, Bytes, Vec<(Vec<u8>, Bytes)>, Option<i64>, Option<i32>);

    #[test]
    fn json_that_would_lose_content_is_refused() {
        for (line, why) in [
            (r#"{"key":"k"}"#, "no field \"value\""),
            (r#"{"value":"v","price":3}"#, "price"),
            (r#"{"value":{"price":3}}"#, "value"),
            (r#"{"value":{"base64":"!"}}"#, "value"),
            (r#"{"value":"v","timestamp":-2}"#, "timestamp"),
            (r#"{"value":"v","timestamp":1.5}"#, "timestamp"),
            (r#"{"value":"v","headers":[{"name":null,"value":"x"}]}"#, "headers"),
            ("[]", "object"),
        ] {
            assert!(JsonRecord::default().read(line.as_bytes()).unwrap_err().contains(why), "{line}");
        }
    }

    fn by_library(line: &[u8]) -> Option<Fields> {
        let bytes = |field: &Value| match field {
            Value::Null => Some(None),
            Value::String(text) => Some(Some(text.clone().into_bytes())),
            Value::Object(one) if one.len() == 1 => {
                STANDARD.decode(one.get("base64")?.as_str()?).ok().map(Some)
            }
            _ => None,
        };
        let header = |it: &Value| Some((bytes(it.get("name")?)??, bytes(it.get("value")?)?));
        let json: Value = serde_json::from_slice(line).ok()?;
        let mut fields: Fields = (None, bytes(json.get("value")?)?, Vec::new(), None, None);
        for (name, field) in json.as_object()? {
            match name.as_str() {
                "topic" | "offset" | "value" => {}
                "key" => fields.0 = bytes(field)?,
                "headers" => fields.2 = field.as_array()?.iter().map(header).collect::<Option<_>>()?,
                "timestamp" => fields.3 = Some(field.as_i64().filter(|ms| *ms >= -1)?),
                "partition" => fields.4 = Some(field.as_i64()?.try_into().ok()?),
                _ => return None,
            }
        }
        Some(fields)
    }

    #[test]
    fn an_escape_may_be_anywhere_in_a_block() {
        let mut record = JsonRecord::default();
        for escapes in [r#"\""#, r"\\", r#"\\\"\/\\"#, r"\n", r"\ud83d\ude00"] {
            for (before, after) in (0..2 * WINDOW).flat_map(|before| [(before, 0), (before, WINDOW)]) {
                let line = format!(r#"{{"value":"{}{escapes}{}"}}"#, "a".repeat(before), "b".repeat(after));
                record.read(line.as_bytes()).unwrap();
                assert_eq!(record.value(), by_library(line.as_bytes()).unwrap().1.as_deref(), "{line}");
            }
        }
    }

    #[test]
    fn damaged_lines_are_read_as_serde_json_reads_them() {
        const LINES: [&str; 3] = [
            r#"{"topic":"t","partition":10,"offset":7,"timestamp":-1,"key":{"base64":"/wA="},"value":null,"headers":[]}"#,
            r#" { "v\u0061lue" : "{\"a\":\"ü\\\/\b\f\n\r\t\u00e9\u20AC\ud83d\ude00 and more\"}" , "offset" : [1.5, {}] } "#,
            r#"{"value":"","timestamp":9223372036854775807,"headers":[{"name":"h","x":true,"value":null},{"value":"1","name":""}]}"#,
        ];
        const NOISE: &[u8] = b"\"\\{}[],: 0189-.enu\t\x01\x7f\xc3\xff";
        Seeds::new(4, 200).run(|seed| {
            let (mut random, mut record) = (Random::new(seed), JsonRecord::default());
            for line in LINES.iter().cycle().take(3000) {
                let mut line = line.as_bytes().to_vec();
                let changes = random.below(3);
                for _ in 0..changes {
                    let at = random.below(line.len() as u64) as usize;
                    let noise = NOISE[random.below(NOISE.len() as u64) as usize];
                    match random.below(10) {
                        0 => line.truncate(at + 1),
                        1..4 => _ = line.remove(at),
                        4..7 => line.insert(at, noise),
                        _ => line[at] = noise,
                    }
                }
                let read = record.read(&line).ok().map(|()| {
                    let owned = |bytes: Option<&[u8]>| bytes.map(<[u8]>::to_vec);
                    let headers =
                        record.headers().map(|(name, value)| (name.to_vec(), owned(value))).collect();
                    (owned(record.key()), owned(record.value()), headers, record.timestamp, record.partition)
                });
                assert!(read.is_some() || changes > 0);
                assert_eq!(read, by_library(&line), "{}", line.escape_ascii());
            }
        });
    }
}
