//! Splits a text into tokens, and reads names, numbers and strings from them.

use super::NAME_BYTES_MAX;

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

/// A token is an identifier, a number, a quoted string, or another character. At the end of the text it is empty. Errors name
/// the line and the column.
#[derive(Clone)]
pub(super) struct Tokens<'a> {
    text: &'a str,
    pub(super) next: &'a str,
    /// Where `next` begins.
    pub(super) offset: usize,
}

impl<'a> Tokens<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        let mut tokens = Tokens { text, next: "", offset: 0 };
        tokens.take();
        tokens
    }

    /// Its loops use no iterators, because the package is built without optimization.
    pub(super) fn take(&mut self) -> &'a str {
        let (text, bytes) = (self.text, self.text.as_bytes());
        let mut start = self.offset + self.next.len();
        while start < bytes.len() {
            start += match bytes[start] {
                b' ' | b'\t'..=b'\r' => 1,
                b'#' | b'/' if let Some(length) = comment_length(&text[start..]) => length,
                _ => break,
            };
        }
        self.offset = start;
        std::mem::replace(&mut self.next, &text[start..token_end(text, start)])
    }

    /// Takes the next token if it is this one.
    pub(super) fn accept(&mut self, token: &str) -> bool {
        let is_next = self.next == token;
        if is_next {
            self.take();
        }
        is_next
    }

    pub(super) fn expect(&mut self, token: &str) -> Result<(), String> {
        if self.accept(token) { Ok(()) } else { Err(self.expected(&format!("'{token}'"))) }
    }

    pub(super) fn expected(&self, what: &str) -> String {
        let cause = match self.next {
            "" => format!("expected {what}, but the text ends"),
            found => format!("expected {what}, but found '{:.60}'", found.trim_end()),
        };
        self.fault_at(self.offset, &cause)
    }

    pub(super) fn fault_at(&self, offset: usize, cause: &str) -> String {
        let before = &self.text[..offset];
        let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
        format!("Line {}, column {column}: {cause}.", before.matches('\n').count() + 1)
    }

    pub(super) fn identifier(&mut self) -> Result<&'a str, String> {
        if !is_identifier(self.next) {
            return Err(self.expected("a name"));
        }
        self.check_length(self.next)?;
        Ok(self.take())
    }

    /// Identifiers with dots between them, and perhaps before them.
    pub(super) fn name(&mut self) -> Result<String, String> {
        let mut name = String::from(if self.accept(".") { "." } else { "" });
        name += self.identifier()?;
        while self.accept(".") {
            name.push('.');
            name += self.identifier()?;
            self.check_length(&name)?;
        }
        Ok(name)
    }

    fn check_length(&self, name: &str) -> Result<(), String> {
        if name.len() > NAME_BYTES_MAX {
            return Err(self.fault_at(self.offset, &format!("a name is longer than {NAME_BYTES_MAX} bytes")));
        }
        Ok(())
    }

    /// Strings that follow each other are one.
    pub(super) fn bytes(&mut self) -> Result<Vec<u8>, String> {
        let mut bytes = Vec::new();
        loop {
            let [quote @ (b'"' | b'\''), rest @ ..] = self.next.as_bytes() else {
                return Err(self.expected("a string"));
            };
            let part = rest.strip_suffix(&[*quote]).and_then(unescape);
            bytes.extend(part.ok_or_else(|| self.expected("a string with an end and with valid escapes"))?);
            self.take();
            if !is_quoted(self.next) {
                return Ok(bytes);
            }
        }
    }

    pub(super) fn string(&mut self) -> Result<String, String> {
        let start = self.offset;
        String::from_utf8(self.bytes()?).map_err(|_| self.fault_at(start, "the string isn't UTF-8"))
    }
}

/// A comment that has no end is left as a token, which no rule expects.
fn comment_length(rest: &str) -> Option<usize> {
    match rest.as_bytes() {
        [b'#', ..] | [b'/', b'/', ..] => Some(rest.find('\n').unwrap_or(rest.len())),
        [b'/', b'*', ..] => Some(rest[2..].find("*/")? + 4),
        _ => None,
    }
}

fn token_end(text: &str, start: usize) -> usize {
    let bytes = text.as_bytes();
    let mut end = start + 1;
    match bytes[start..] {
        [] => return start,
        [b'/', b'*', ..] => return bytes.len(),
        [quote @ (b'"' | b'\''), ..] => {
            while end < bytes.len() && bytes[end] != quote && bytes[end] != b'\n' {
                end += if bytes[end] == b'\\' { 2 } else { 1 };
            }
            return bytes.len().min(end + 1);
        }
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => {
            while end < bytes.len()
                && (is_in_word(bytes[end])
                    || matches!(bytes[end - 1..], [_, b'.', ..] | [b'e' | b'E', b'+' | b'-', ..]))
            {
                end += 1;
            }
        }
        [0x80..=0xff, ..] => return text.ceil_char_boundary(end),
        [first, ..] => {
            while end < bytes.len() && is_in_word(first) && is_in_word(bytes[end]) {
                end += 1;
            }
        }
    }
    end
}

fn is_in_word(byte: u8) -> bool {
    matches!(byte, b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'_')
}

pub(super) fn is_quoted(token: &str) -> bool {
    matches!(token.as_bytes(), [b'"' | b'\'', ..])
}

pub(super) fn is_identifier(token: &str) -> bool {
    matches!(token.as_bytes(), [b'a'..=b'z' | b'A'..=b'Z' | b'_', ..])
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
