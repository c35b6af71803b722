//! Escapes text that clients have chosen, before a terminal or a log shows it. A terminal would obey the control
//! characters in a client ID, and a line break in a group ID would forge a line.

use std::borrow::Cow;
use std::fmt::Write;

/// Whether a character controls a terminal, ends a line, or reorders the text around it (Unicode's `Bidi_Control`).
#[must_use]
pub fn is_unprintable(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Makes a text safe as a part of one line. Unprintable characters become `\n`, `\t`, `\u{1b}` and so on.
#[must_use]
pub fn printable(text: &str) -> Cow<'_, str> {
    escape(text, &[], |out, character| out.extend(character.escape_default()))
}

/// Like `printable`, but keeps line breaks and tabs.
#[must_use]
pub fn printable_lines(text: &str) -> Cow<'_, str> {
    escape(text, &['\n', '\t'], |out, character| out.extend(character.escape_default()))
}

/// Makes JSON safe for a terminal without changing its values. JSON encoders escape only the characters below U+0020.
#[must_use]
pub fn printable_json(json: &str) -> Cow<'_, str> {
    escape(json, &['\n', '\t', '\r'], |out, character| {
        let _ = write!(out, "\\u{:04x}", u32::from(character));
    })
}

fn escape<'a>(text: &'a str, kept: &[char], write: fn(&mut String, char)) -> Cow<'a, str> {
    let needs_escape = |character: char| is_unprintable(character) && !kept.contains(&character);
    if !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        if needs_escape(character) { write(&mut out, character) } else { out.push(character) }
    }
    Cow::Owned(out)
}

/// Quotes a name for a command that the operator may paste into a shell.
#[must_use]
pub fn shell_word(name: &str) -> Cow<'_, str> {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "._-:/@+".contains(character);
    if !name.is_empty() && name.chars().all(is_plain) {
        return Cow::Borrowed(name);
    }
    // Such characters would be escaped on their way to the terminal. These quotes of POSIX take escape sequences.
    if name.contains(is_unprintable) {
        let byte =
            |it: u8| if is_plain(it.into()) { char::from(it).to_string() } else { format!("\\{it:03o}") };
        return Cow::Owned(format!("$'{}'", String::from_iter(name.bytes().map(byte))));
    }
    Cow::Owned(format!("'{}'", name.replace('\'', r"'\''")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "ü\x1b[1m\u{9b}\u{7f}\u{202e}\r\n\t.";

    #[test]
    fn only_unprintable_characters_are_escaped() {
        assert_eq!(printable(TEXT), r"ü\u{1b}[1m\u{9b}\u{7f}\u{202e}\r\n\t.");
        assert_eq!(printable_lines(TEXT), "ü\\u{1b}[1m\\u{9b}\\u{7f}\\u{202e}\\r\n\t.");
        assert_eq!(printable_json("[\n\"ü\u{9b}\u{2028}\"]"), "[\n\"ü\\u009b\\u2028\"]");
        assert!(matches!(printable("größe \\ \"注文\""), Cow::Borrowed(_)));
    }

    #[test]
    fn a_shell_takes_a_name_as_one_word() {
        assert_eq!(
            ["orders-1.eu", "a b;$c", "it's", ""].map(shell_word),
            ["orders-1.eu", "'a b;$c'", r"'it'\''s'", "''"]
        );
    }
}
