//! JSON that keeps the order of its keys and the digits of its numbers, because both are part of a schema's identity.
//! Confluent's registry reads and prints with Jackson, so the details are Jackson's.

use crate::DEPTH_MAX;
use ringlog_base::{LookupMap, Order};
use std::fmt::{self, Display, Formatter, Write};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tree {
    Null,
    Bool(bool),
    /// As it was written.
    Number(String),
    Text(String),
    Array(Vec<Tree>),
    Object(Vec<(String, Tree)>),
}

impl Tree {
    /// A repeated key keeps its first place and gets its last value. An error names the line and the column.
    pub(crate) fn parse(text: &str, allows_comments: bool) -> Result<Tree, String> {
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        let mut parser = Parser { text, bytes: text.as_bytes(), at: 0, allows_comments };
        parser.document().map_err(|cause| {
            let before = &text[..parser.at];
            let column = before.chars().rev().take_while(|it| *it != '\n').count() + 1;
            format!("line {}, column {column}: {cause}", before.split('\n').count())
        })
    }

    /// The value of an object's key. It takes linear time, so build an index to look up many keys.
    pub(crate) fn get(&self, key: &str) -> Option<&Tree> {
        let Tree::Object(entries) = self else { return None };
        entries.iter().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    pub(crate) fn as_text(&self) -> Option<&str> {
        if let Tree::Text(text) = self { Some(text) } else { None }
    }

    /// Sorts the keys of all objects as Java does, by UTF-16 units. Arrays keep their order.
    pub(crate) fn sorted(self) -> Tree {
        match self {
            Tree::Array(items) => Tree::Array(items.into_iter().map(Tree::sorted).collect()),
            Tree::Object(entries) => {
                let mut entries: Vec<_> = entries.into_iter().map(|(key, it)| (key, it.sorted())).collect();
                sort_keys(&mut entries);
                Tree::Object(entries)
            }
            other => other,
        }
    }

    /// Replaces the text of every number.
    pub(crate) fn rewrite_numbers(&mut self, rewrite: fn(&str) -> String) {
        match self {
            Tree::Number(digits) => *digits = rewrite(digits),
            Tree::Array(items) => items.iter_mut().for_each(|it| it.rewrite_numbers(rewrite)),
            Tree::Object(entries) => entries.iter_mut().for_each(|(_, it)| it.rewrite_numbers(rewrite)),
            _ => {}
        }
    }
}

/// Sorts by UTF-16 units. The much faster order of bytes is the same if all keys are ASCII.
fn sort_keys(entries: &mut [(String, Tree)]) {
    if entries.iter().all(|(key, _)| key.is_ascii()) {
        entries.order_by(|one, other| one.0.cmp(&other.0));
    } else {
        entries.order_by(|one, other| one.0.encode_utf16().cmp(other.0.encode_utf16()));
    }
}

/// Prints without whitespace, and numbers as they are.
impl Display for Tree {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Tree::Null => out.write_str("null"),
            Tree::Bool(value) => value.fmt(out),
            Tree::Number(digits) => out.write_str(digits),
            Tree::Text(text) => Quoted(text).fmt(out),
            Tree::Array(items) => {
                out.write_char('[')?;
                for (index, item) in items.iter().enumerate() {
                    write!(out, "{}{item}", if index > 0 { "," } else { "" })?;
                }
                out.write_char(']')
            }
            Tree::Object(entries) => {
                out.write_char('{')?;
                for (index, (key, value)) in entries.iter().enumerate() {
                    write!(out, "{}{}:{value}", if index > 0 { "," } else { "" }, Quoted(key))?;
                }
                out.write_char('}')
            }
        }
    }
}

/// Prints a text as a JSON string.
pub(crate) struct Quoted<'a>(pub(crate) &'a str);

impl Display for Quoted<'_> {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        out.write_char('"')?;
        let mut start = 0;
        for (at, &byte) in self.0.as_bytes().iter().enumerate() {
            if byte < b' ' || byte == b'"' || byte == b'\\' {
                out.write_str(&self.0[start..at])?;
                start = at + 1;
                match ESCAPES.iter().find(|(_, meant)| *meant == byte) {
                    Some((letter, _)) => write!(out, "\\{}", char::from(*letter))?,
                    None => write!(out, "\\u{byte:04X}")?,
                }
            }
        }
        out.write_str(&self.0[start..])?;
        out.write_char('"')
    }
}

/// What follows a backslash, and what it means.
const ESCAPES: [(u8, u8); 8] =
    [(b'"', b'"'), (b'\\', b'\\'), (b'n', 10), (b't', 9), (b'r', 13), (b'b', 8), (b'f', 12), (b'/', b'/')];

/// Jackson's limit. It bounds the work of all that converts numbers.
const NUMBER_CHARACTERS_MAX: usize = 1000;

/// A larger object gets an index, to find its repeated keys.
const UNINDEXED_KEYS_MAX: usize = 16;

/// Its loops use no iterators, because the package is built without optimization.
struct Parser<'a> {
    text: &'a str,
    bytes: &'a [u8],
    /// After an error it is the place of the fault.
    at: usize,
    allows_comments: bool,
}

impl Parser<'_> {
    fn document(&mut self) -> Result<Tree, String> {
        let tree = self.value(0)?;
        self.skip_space()?;
        if self.at < self.bytes.len() { Err(self.expected("the end of the text")) } else { Ok(tree) }
    }

    /// The next byte, or 0 at the end.
    fn peek(&self) -> u8 {
        if self.at < self.bytes.len() { self.bytes[self.at] } else { 0 }
    }

    fn take(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == byte;
        self.at += usize::from(is_next);
        is_next
    }

    fn take_word(&mut self, word: &str) -> bool {
        let is_next = self.text[self.at..].starts_with(word);
        self.at += if is_next { word.len() } else { 0 };
        is_next
    }

    fn expected(&self, what: &str) -> String {
        match self.text[self.at..].chars().next() {
            Some(found) => format!("expected {what}, but found {found:?}"),
            None => format!("expected {what}, but the text ends"),
        }
    }

    fn skip_space(&mut self) -> Result<(), String> {
        loop {
            match self.peek() {
                b' ' | b'\t' | b'\r' | b'\n' => self.at += 1,
                b'/' if !self.allows_comments => return Err("comments aren't allowed here".into()),
                b'/' if self.take_word("//") => {
                    self.at =
                        self.text[self.at..].find(['\n', '\r']).map_or(self.text.len(), |it| self.at + it);
                }
                b'/' if self.take_word("/*") => {
                    self.at += self.text[self.at..].find("*/").ok_or("the comment has no end")? + 2;
                }
                _ => return Ok(()),
            }
        }
    }

    fn value(&mut self, depth: usize) -> Result<Tree, String> {
        self.skip_space()?;
        match self.peek() {
            b'[' | b'{' if depth == DEPTH_MAX => {
                Err(format!("the JSON is more than {DEPTH_MAX} levels deep"))
            }
            b'[' => self.array(depth + 1),
            b'{' => self.object(depth + 1),
            b'"' => self.string().map(Tree::Text),
            b'-' | b'0'..=b'9' => self.number(),
            b'n' if self.take_word("null") => Ok(Tree::Null),
            b't' if self.take_word("true") => Ok(Tree::Bool(true)),
            b'f' if self.take_word("false") => Ok(Tree::Bool(false)),
            _ => Err(self.expected("a JSON value")),
        }
    }

    /// Passes the opening bracket or a comma, and returns true. Or it passes the closing bracket.
    fn has_more(&mut self, is_first: bool, close: u8) -> Result<bool, String> {
        self.at += usize::from(is_first);
        self.skip_space()?;
        if self.take(close) {
            Ok(false)
        } else if is_first || self.take(b',') {
            Ok(true)
        } else {
            Err(self.expected(&format!("',' or '{}'", char::from(close))))
        }
    }

    fn array(&mut self, depth: usize) -> Result<Tree, String> {
        let mut items = Vec::new();
        while self.has_more(items.is_empty(), b']')? {
            items.push(self.value(depth)?);
        }
        items.shrink_to_fit();
        Ok(Tree::Array(items))
    }

    fn object(&mut self, depth: usize) -> Result<Tree, String> {
        let mut entries: Vec<(String, Tree)> = Vec::new();
        let mut later_places = LookupMap::<String, usize>::default();
        while self.has_more(entries.is_empty(), b'}')? {
            self.skip_space()?;
            if self.peek() != b'"' {
                return Err(self.expected("a key in double quotes"));
            }
            let key = self.string()?;
            self.skip_space()?;
            if !self.take(b':') {
                return Err(self.expected("':'"));
            }
            let value = self.value(depth)?;
            let early_place = entries.iter().take(UNINDEXED_KEYS_MAX).position(|(known, _)| *known == key);
            if let Some(place) = early_place.or_else(|| later_places.get(&key).copied()) {
                entries[place].1 = value;
                continue;
            }
            if entries.len() >= UNINDEXED_KEYS_MAX {
                later_places.insert(key.clone(), entries.len());
            }
            entries.push((key, value));
        }
        entries.shrink_to_fit();
        Ok(Tree::Object(entries))
    }

    fn string(&mut self) -> Result<String, String> {
        let mut string = String::new();
        self.at += 1;
        loop {
            let start = self.at;
            while !matches!(self.peek(), b'"' | b'\\' | ..b' ') {
                self.at += 1;
            }
            string.push_str(&self.text[start..self.at]);
            if self.take(b'"') {
                return Ok(string);
            }
            if !self.take(b'\\') {
                return Err(self.expected("the closing '\"'"));
            }
            string.push(self.escape()?);
        }
    }

    fn escape(&mut self) -> Result<char, String> {
        if let Some((_, meant)) = ESCAPES.iter().find(|(letter, _)| self.take(*letter)) {
            return Ok(char::from(*meant));
        }
        if !self.take(b'u') {
            return Err(self.expected("an escape such as \\n or \\\\"));
        }
        let first = self.utf16_unit()?;
        let second =
            if (0xd800..0xdc00).contains(&first) && self.take_word("\\u") { self.utf16_unit()? } else { 0 };
        let decoded = char::decode_utf16([first, second]).next().and_then(Result::ok);
        decoded.ok_or_else(|| format!("\\u{first:04X} is only half of a character"))
    }

    fn utf16_unit(&mut self) -> Result<u16, String> {
        let mut unit = 0;
        for _ in 0..4 {
            let digit =
                char::from(self.peek()).to_digit(16).ok_or_else(|| self.expected("a hexadecimal digit"))?;
            unit = unit << 4 | digit as u16;
            self.at += 1;
        }
        Ok(unit)
    }

    fn number(&mut self) -> Result<Tree, String> {
        let start = self.at;
        self.take(b'-');
        if !self.take(b'0') {
            self.digits()?;
        }
        if self.take(b'.') {
            self.digits()?;
        }
        if self.take(b'e') || self.take(b'E') {
            _ = self.take(b'+') || self.take(b'-');
            self.digits()?;
        }
        if self.at - start > NUMBER_CHARACTERS_MAX {
            return Err(format!("the number has more than {NUMBER_CHARACTERS_MAX} characters"));
        }
        Ok(Tree::Number(self.text[start..self.at].to_owned()))
    }

    fn digits(&mut self) -> Result<(), String> {
        let start = self.at;
        while self.peek().is_ascii_digit() {
            self.at += 1;
        }
        if self.at == start { Err(self.expected("a digit")) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(text: &str) -> String {
        Tree::parse(text, true).map_or_else(|error| error, |tree| tree.to_string())
    }

    #[test]
    fn texts_are_printed_as_jackson_does() {
        assert_eq!(
            printed("\u{feff}{ \"b\" : [1.10, -0, 1e3],\r\n\"a\":{}}"),
            r#"{"b":[1.10,-0,1e3],"a":{}}"#
        );
        assert_eq!(printed("/* a */ [true, // b\n null]// c"), "[true,null]");
        assert_eq!(printed(r#""\/\u00e9\ud83d\ude00\u001f\u000a\b\"\\""#), r#""/é😀\u001F\n\b\"\\""#);
        let tree = Tree::parse(r#"{"\uffff":[{"b":1,"a":2}],"😀":0}"#, false).unwrap();
        assert_eq!(tree.sorted().to_string(), "{\"😀\":0,\"\u{ffff}\":[{\"a\":2,\"b\":1}]}");
    }

    #[test]
    fn a_repeated_key_keeps_its_place_and_gets_the_last_value() {
        let keys = |value| (0..40).map(|key| format!("\"{key}\":{value}")).collect::<Vec<_>>().join(",");
        assert_eq!(printed(&format!("{{{},{}}}", keys(1), keys(2))), format!("{{{}}}", keys(2)));
    }

    #[test]
    fn errors_name_the_place_and_the_cause() {
        for (text, error) in [
            ("", "line 1, column 1: expected a JSON value, but the text ends"),
            ("[1,\n \"é\",]", "line 2, column 6: expected a JSON value, but found ']'"),
            ("{\"a\":1,}", "line 1, column 8: expected a key in double quotes, but found '}'"),
            ("[01]", "line 1, column 3: expected ',' or ']', but found '1'"),
            ("1.é", "line 1, column 3: expected a digit, but found 'é'"),
            ("{} {}", "line 1, column 4: expected the end of the text, but found '{'"),
            ("\"a\nb\"", "line 1, column 3: expected the closing '\"', but found '\\n'"),
            ("\"\\ud800\"", "line 1, column 8: \\uD800 is only half of a character"),
            ("/* 1", "line 1, column 3: the comment has no end"),
            (&"[".repeat(101), "line 1, column 101: the JSON is more than 100 levels deep"),
        ] {
            assert_eq!(printed(text), error);
        }
        assert!(Tree::parse(&("[".repeat(100) + &"]".repeat(100)), false).is_ok());
        assert!(Tree::parse("1 // a", false).is_err());
    }
}
