//! Decodes the text files that people write by hand, such as settings and passwords.

use std::borrow::Cow;

/// Decodes a file as UTF-8, unless a byte order mark says otherwise. Invalid bytes become U+FFFD, so they do no harm in
/// comments.
#[must_use]
pub fn decode(bytes: &[u8]) -> Cow<'_, str> {
    encoding_rs::UTF_8.decode(bytes).0
}

/// Refuses a value that `decode` couldn't decode, or that comes from UTF-16 without a byte order mark.
///
/// # Errors
/// A message for the user.
pub fn check(text: &str) -> Result<&str, &'static str> {
    if text.contains([char::REPLACEMENT_CHARACTER, '\0']) {
        Err("isn't UTF-8 text; save the file as UTF-8")
    } else {
        Ok(text)
    }
}

/// Reads a password file, which must have exactly one non-blank line. Trailing white space is dropped, because editors
/// don't show it.
///
/// # Errors
/// A message for the user.
pub fn password(bytes: &[u8]) -> Result<String, &'static str> {
    match Vec::from_iter(check(&decode(bytes))?.lines().map(str::trim_end).filter(|line| !line.is_empty()))[..]
    {
        [] => Err("has no password"),
        [line] => Ok(line.to_owned()),
        _ => Err("has several lines, and must have only the password"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_what_an_editor_shows() {
        let utf_16: Vec<u8> = "\u{feff}pä ss\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for file in
            ["pä ss".as_bytes(), "\u{feff}pä ss\r\n\r\n".as_bytes(), "\npä ss \t\n \r".as_bytes(), &utf_16]
        {
            assert_eq!(password(file).as_deref(), Ok("pä ss"));
        }
        for file in [&b"\n"[..], b"p\xe4ss", b"# note\npass\n", &utf_16[2..]] {
            assert!(password(file).is_err());
        }
    }
}
