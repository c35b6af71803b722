//! Files in the format of `java.util.Properties`, in which Apache Kafka and its tools have their settings.

use crate::text;
use ringlog_base::SortedMap;
use std::iter::Peekable;
use std::str::Chars;

/// Parses a properties file. If a key occurs several times, its last value wins.
///
/// # Errors
/// A line isn't UTF-8, or an escape sequence is invalid. The message includes the line's key, if the key is valid.
pub fn parse_properties(bytes: &[u8]) -> Result<SortedMap<String, String>, String> {
    let text = text::decode(bytes).replace("\r\n", "\n");
    let mut lines = text.split(['\n', '\r']).map(|line| line.trim_start_matches(is_space));
    let mut found = SortedMap::new();
    while let Some(line) = lines.next() {
        if line.is_empty() || line.starts_with(['#', '!']) {
            continue;
        }
        let mut whole = line.to_owned();
        while goes_on(&whole) {
            whole.pop();
            whole.push_str(lines.next().unwrap_or_default());
        }
        text::check(&whole).map_err(|why| format!("a line {why}"))?;
        let mut rest = whole.chars().peekable();
        let is_end = |next| is_space(next) || next == '=' || next == ':';
        let key = unescape(&mut rest, is_end).ok_or("a key has an invalid escape sequence")?;
        while rest.next_if(|next| is_space(*next)).is_some() {}
        if rest.next_if(|next| is_end(*next)).is_some() {
            while rest.next_if(|next| is_space(*next)).is_some() {}
        }
        let value = unescape(&mut rest, |_| false);
        let value = value.ok_or_else(|| format!("{key}: an escape sequence is invalid"))?;
        found.insert(key, value);
    }
    Ok(found)
}

fn is_space(character: char) -> bool {
    matches!(character, ' ' | '\t' | '\x0c')
}

/// Whether a line continues on the next line, because it ends in an unescaped backslash.
fn goes_on(line: &str) -> bool {
    line.chars().rev().take_while(|character| *character == '\\').count() % 2 == 1
}

fn hex_unit(rest: &mut Peekable<Chars>) -> Option<u16> {
    (0..4).try_fold(0, |code, _| Some(code * 16 + rest.next()?.to_digit(16)? as u16))
}

/// Reads and unescapes text up to the first unescaped character for which `is_end` is true.
fn unescape(rest: &mut Peekable<Chars>, is_end: impl Fn(char) -> bool) -> Option<String> {
    let mut text = String::new();
    while let Some(next) = rest.next_if(|next| !is_end(*next)) {
        text.push(match next {
            '\\' => match rest.next()? {
                't' => '\t',
                'n' => '\n',
                'r' => '\r',
                'f' => '\x0c',
                'u' => {
                    let first = hex_unit(rest)?;
                    // A character beyond U+FFFF is written as two escape sequences.
                    let has_second =
                        (0xd800..0xdc00).contains(&first) && rest.next()? == '\\' && rest.next()? == 'u';
                    let second = if has_second { Some(hex_unit(rest)?) } else { None };
                    char::decode_utf16([first].into_iter().chain(second)).next()?.ok()?
                }
                other => other,
            },
            other => other,
        });
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_as_by_java() {
        let text =
            b"\xef\xbb\xbf# c=\xfc\n ! d=1\\\n\na=1\r\nb : 2 \rc\t3\nd=4=5\\\\\ne = x\\\n   y \\\r\n  z\n\
                     \\ f\\==\\u00fc\\t\\q\xc3\xbc\ng=\\uD83D\\uDE00\na=6\\";
        let found = parse_properties(text).unwrap();
        let expected = [
            ("a", "6"),
            ("b", "2 "),
            ("c", "3"),
            ("d", "4=5\\"),
            ("e", "xy z"),
            (" f=", "\u{fc}\tq\u{fc}"),
            ("g", "\u{1f600}"),
        ];
        assert_eq!(found, expected.map(|(key, value)| (key.to_owned(), value.to_owned())).into());
        assert!(parse_properties(b"a=\xfc").unwrap_err().contains("UTF-8"));
        for wrong in ["a=\\u12", "a=\\u12x4", "a=\\ud800"] {
            assert!(parse_properties(wrong.as_bytes()).unwrap_err().starts_with("a:"), "{wrong}");
        }
    }
}
