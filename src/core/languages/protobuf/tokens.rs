//! Splits a text into tokens, to check its limits and to read the options, whose spelling `protox_parse` doesn't keep.

use super::NAME_BYTES_MAX;
use crate::{DEPTH_MAX, SCHEMA_BYTES_MAX};

/// The limit of `protoc` and of `protox_parse`, which would find it only after it has parsed all that comes before.
pub(super) const MESSAGE_DEPTH_MAX: usize = 31;

/// The escapes with a letter, and their bytes.
pub(super) const ESCAPES: [(u8, u8); 10] = [
    (b'a', 7),
    (b'b', 8),
    (b't', 9),
    (b'n', 10),
    (b'v', 11),
    (b'f', 12),
    (b'r', 13),
    (b'"', b'"'),
    (b'\'', b'\''),
    (b'\\', b'\\'),
];

/// A token is a word with its dots, a number, a quoted string, or another character.
#[derive(Clone)]
pub(super) struct Tokens<'a> {
    text: &'a str,
    offset: usize,
}

impl<'a> Tokens<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Tokens { text, offset: 0 }
    }

    pub(super) fn peek(&self) -> &'a str {
        self.clone().next().unwrap_or_default()
    }

    /// Takes the next token if it is the expected one.
    pub(super) fn accept(&mut self, expected: &str) -> bool {
        self.peek() == expected && self.next().is_some()
    }
}

impl<'a> Iterator for Tokens<'a> {
    type Item = &'a str;

    fn next(&mut self) -> Option<&'a str> {
        let bytes = self.text.as_bytes();
        loop {
            let start = self.offset;
            let rest = &self.text[start..];
            self.offset += match rest.as_bytes() {
                [] => return None,
                [b' ' | b'\t'..=b'\r', ..] => 1,
                [b'#', ..] | [b'/', b'/', ..] => rest.find('\n').unwrap_or(rest.len()),
                [b'/', b'*', ..] => rest[2..].find("*/").map_or(rest.len(), |end| end + 4),
                _ => {
                    self.offset = self.text.ceil_char_boundary(token_end(bytes, start).min(bytes.len()));
                    return Some(&self.text[start..self.offset]);
                }
            };
        }
    }
}

fn token_end(bytes: &[u8], start: usize) -> usize {
    let first = bytes[start];
    let mut end = start + 1;
    if first == b'"' || first == b'\'' {
        while end < bytes.len() && bytes[end] != first && bytes[end] != b'\n' {
            end += if bytes[end] == b'\\' { 2 } else { 1 };
        }
        return end + 1;
    }
    let is_number = first.is_ascii_digit() || first == b'.';
    while is_in_word(first) && end < bytes.len() {
        let is_sign = is_number && matches!(bytes[end - 1..], [b'e' | b'E', b'+' | b'-', ..]);
        if !is_in_word(bytes[end]) && !is_sign {
            break;
        }
        end += 1;
    }
    end
}

fn is_in_word(byte: u8) -> bool {
    matches!(byte, b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'_' | b'.')
}

pub(super) fn is_quoted(token: &str) -> bool {
    token.starts_with(['"', '\''])
}

pub(super) fn is_word(token: &str) -> bool {
    !token.is_empty() && is_in_word(token.as_bytes()[0])
}

/// Refuses what would overflow the stack of `protox_parse`, or what it would copy a quadratic number of times: the name
/// after `extend` for each field, and the options of `extensions` for each range. Returns where the statements end.
pub(super) fn check_limits(text: &str) -> Result<Vec<usize>, String> {
    let mut tokens = Tokens::new(text);
    let mut ends = Vec::new();
    // For each open brace, the number of messages up to it.
    let mut blocks = Vec::new();
    let mut previous = [""; 2];
    let (mut name_bytes, mut copied_bytes) = (0, 0);
    // The commas of an `extensions` statement, and where its options begin.
    let (mut commas, mut options_start) = (None, None);
    while let Some(token) = tokens.next() {
        name_bytes = if is_word(token) { name_bytes + token.len() } else { 0 };
        let depth = blocks.len();
        let messages = *blocks.last().unwrap_or(&0);
        match token.as_bytes() {
            [b'{'] => blocks.push(messages + usize::from(previous[0] == "message" && is_word(previous[1]))),
            [b'}'] => drop(blocks.pop()),
            b"extensions" if commas.is_none() => commas = Some(0),
            [b','] if options_start.is_none() => commas = commas.map(|count| count + 1),
            [b'['] if commas.is_some() && options_start.is_none() => {
                options_start = Some((tokens.offset, depth))
            }
            [b';'] if options_start.is_none_or(|(_, outer)| depth <= outer) => {
                let bytes = options_start.take().map_or(0, |(start, _)| tokens.offset - start);
                copied_bytes += commas.take().unwrap_or(0) * bytes;
                ends.push(tokens.offset);
            }
            _ => {}
        }
        previous = [previous[1], token];
        let excess = if messages > MESSAGE_DEPTH_MAX {
            format!("messages are nested more than {MESSAGE_DEPTH_MAX} levels deep, which protoc refuses too")
        } else if depth > DEPTH_MAX {
            format!("it is nested more than {DEPTH_MAX} levels deep")
        } else if name_bytes > 2 * NAME_BYTES_MAX {
            format!("a name is longer than {NAME_BYTES_MAX} bytes")
        } else if copied_bytes > SCHEMA_BYTES_MAX {
            "too many ranges share their options".to_owned()
        } else {
            continue;
        };
        return Err(fault_at(text, tokens.offset - token.len(), &excess));
    }
    Ok(ends)
}

pub(super) fn fault_at(text: &str, offset: usize, cause: &str) -> String {
    let before = &text[..text.floor_char_boundary(offset)];
    let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
    let cause = &cause[..cause.floor_char_boundary(200)];
    format!("Line {}, column {column}: {cause}.", before.matches('\n').count() + 1)
}

/// The bytes of a string without its quotes.
pub(super) fn unescape(mut text: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    while let Some((&byte, rest)) = text.split_first() {
        if byte != b'\\' {
            bytes.push(byte);
            text = rest;
            continue;
        }
        let (&letter, after) = rest.split_first()?;
        let (digits, radix, count_max) = match letter {
            b'0'..=b'7' => (rest, 8, 3),
            b'x' | b'X' => (after, 16, 2),
            b'u' => (after, 16, 4),
            b'U' => (after, 16, 8),
            _ => {
                bytes.push(ESCAPES.iter().find(|it| it.0 == letter).map_or(letter, |it| it.1));
                text = after;
                continue;
            }
        };
        let count = digits.iter().take(count_max).take_while(|it| char::from(**it).is_digit(radix)).count();
        let number = u32::from_str_radix(str::from_utf8(&digits[..count]).ok()?, radix).ok()?;
        if count_max > 3 {
            bytes.extend(char::from_u32(number)?.to_string().bytes());
        } else {
            bytes.push(number as u8);
        }
        text = &digits[count..];
    }
    Some(bytes)
}
