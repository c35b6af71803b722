//! Records as lines of JSON, which are safe for a terminal.

use super::format::{Decoding, Decodings, put_number};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringlog_base::escape::{is_unprintable, printable_json};
use ringlog_wire::batch::RecordView;

/// The bytes with which a character that needs an escape may begin.
const SUSPECTS: [bool; 256] = {
    let (mut suspects, mut byte) = ([false; 256], 0);
    while byte < suspects.len() {
        suspects[byte] = matches!(byte as u8, ..b' ' | b'"' | b'\\' | 0x7f | 0xc2 | 0xd8 | 0xe2);
        byte += 1;
    }
    suspects
};

/// A record's line, as `ringlog consume --json` prints it.
#[must_use]
pub fn record_json(place: (&str, i32), record: &RecordView<'_>) -> Vec<u8> {
    let bytes = place.0.len() + record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len);
    let mut line = Vec::with_capacity(128 + bytes + bytes / 4);
    put_record(&mut line, place, record, &Decodings::default());
    line
}

pub(crate) fn put_record(
    out: &mut Vec<u8>,
    place: (&str, i32),
    record: &RecordView<'_>,
    decodings: &Decodings,
) {
    out.extend_from_slice(br#"{"topic":"#);
    put_string(out, place.0);
    out.extend_from_slice(br#","partition":"#);
    put_number(out, place.1.into());
    out.extend_from_slice(br#","offset":"#);
    put_number(out, record.offset);
    out.extend_from_slice(br#","timestamp":"#);
    put_number(out, record.timestamp);
    out.extend_from_slice(br#","key":"#);
    put_part(out, "key", record.key, decodings.key.as_ref());
    out.extend_from_slice(br#","value":"#);
    put_part(out, "value", record.value, decodings.value.as_ref());
    out.extend_from_slice(br#","headers":["#);
    for (index, (name, value)) in record.headers.enumerate() {
        out.extend_from_slice(if index == 0 { br#"{"name":"# } else { br#",{"name":"# });
        put_bytes(out, Some(name));
        out.extend_from_slice(br#","value":"#);
        put_bytes(out, value);
        out.push(b'}');
    }
    out.extend_from_slice(b"]}\n");
}

/// Writes a key or a value. Decoded JSON is inserted as text, so that it keeps its order and all its digits.
fn put_part(out: &mut Vec<u8>, name: &str, bytes: Option<&[u8]>, decoding: Option<&Decoding>) {
    if let Some(Decoding { json: Some(json), schema_id, message, .. }) = decoding {
        out.extend_from_slice(printable_json(json).as_bytes());
        out.extend_from_slice(format!(r#","{name}_schema_id":{schema_id}"#).as_bytes());
        if let Some(message) = message {
            out.extend_from_slice(format!(r#","{name}_message":{message}"#).as_bytes());
        }
    } else {
        put_bytes(out, bytes);
    }
    if let Some(Decoding { note: Some(note), .. }) = decoding {
        out.extend_from_slice(format!(r#","{name}_note":"#).as_bytes());
        put_string(out, note);
    }
}

/// Writes bytes as a string if they are text, and otherwise as an object that names their encoding.
fn put_bytes(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    let Some(bytes) = bytes else { return out.extend_from_slice(b"null") };
    if let Ok(text) = simdutf8::basic::from_utf8(bytes) {
        return put_string(out, text);
    }
    out.extend_from_slice(br#"{"base64":""#);
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    STANDARD.encode_slice(bytes, &mut out[start..]).expect("three bytes become four");
    out.extend_from_slice(br#""}"#);
}

fn put_string(out: &mut Vec<u8>, mut text: &str) {
    out.push(b'"');
    while let Some(at) = text.bytes().position(|byte| SUSPECTS[usize::from(byte)]) {
        out.extend_from_slice(&text.as_bytes()[..at]);
        let character = text[at..].chars().next().expect("a character begins there");
        let end = at + character.len_utf8();
        match character {
            '"' => out.extend_from_slice(br#"\""#),
            '\\' => out.extend_from_slice(br"\\"),
            '\x08' => out.extend_from_slice(br"\b"),
            '\x0c' => out.extend_from_slice(br"\f"),
            '\n' => out.extend_from_slice(br"\n"),
            '\r' => out.extend_from_slice(br"\r"),
            '\t' => out.extend_from_slice(br"\t"),
            _ if is_unprintable(character) => {
                let digit = |shift: u32| b"0123456789abcdef"[(character as usize >> shift) & 15];
                out.extend_from_slice(&[b'\\', b'u', digit(12), digit(8), digit(4), digit(0)]);
            }
            _ => out.extend_from_slice(&text.as_bytes()[at..end]),
        }
        text = &text[end..];
    }
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json_input::JsonRecord;
    use ringlog_base::random::Random;
    use ringlog_seeds::Seeds;
    use ringlog_wire::batch::{BatchBuilder, Codec, visit_records};

    fn assert_escaped_as_by_serde_json(text: &str) {
        let mut out = Vec::new();
        put_string(&mut out, text);
        assert!(out == printable_json(&serde_json::to_string(text).unwrap()).as_bytes(), "{text:?}");
    }

    #[test]
    fn each_character_is_escaped_as_by_serde_json_and_for_a_terminal() {
        let all: Vec<char> = (char::MIN..=char::MAX).collect();
        all.chunks(256).for_each(|some| assert_escaped_as_by_serde_json(&String::from_iter(some)));
    }

    #[test]
    fn any_record_is_read_back_from_its_line() {
        const CHARACTERS: [char; 12] =
            ['a', ' ', '"', '\\', '\n', '\0', '\x7f', '\u{9b}', '£', '€', '\u{202e}', '😀'];
        Seeds::new(4, 200).run(|seed| {
            let (mut random, mut read) = (Random::new(seed), JsonRecord::default());
            let mut part = || {
                let (length, kinds) = (random.below(40), 1 + random.below(12));
                let text = String::from_iter((0..length).map(|_| CHARACTERS[random.below(kinds) as usize]));
                assert_escaped_as_by_serde_json(&text);
                let mut bytes = text.into_bytes();
                bytes.extend(random.chance(20).then_some(0xff));
                random.chance(90).then_some(bytes)
            };
            for timestamp in -1..200 {
                let [key, value, name, header] = [part(), part(), part(), part()];
                let headers = Vec::from_iter(name.as_deref().map(|name| (name, header.as_deref())));
                let (key, value, mut line) = (key.as_deref(), value.as_deref(), Vec::new());
                let batch = BatchBuilder::new(Codec::None, 0);
                let batch = batch.record_with_nullable_headers(timestamp, key, value, &headers).build();
                visit_records(&batch, |it| put_record(&mut line, ("t", 3), &it, &Decodings::default()))
                    .unwrap();
                serde_json::from_slice::<serde_json::Value>(&line).unwrap();
                read.read(&line).unwrap();
                assert_eq!((read.key(), read.value(), Vec::from_iter(read.headers())), (key, value, headers));
                assert_eq!((read.timestamp, read.partition), (Some(timestamp), Some(3)));
            }
        });
    }
}
