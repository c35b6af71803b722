//! Records from the lines of standard input.

use std::io::{self, BufRead, BufReader, Read, Stdin};

/// Maximum number of records, and of bytes, that are sent at once.
const RECORDS_MAX: usize = 10_000;
const BYTES_MAX: usize = 256 * 1024;

/// Maximum length of a line. No broker accepts larger records by default.
const LINE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Reads all available lines at once, so that a file's records are sent together, while a typed line is sent
/// immediately.
#[derive(Debug)]
pub(super) struct Lines<R = Stdin>(BufReader<R>);

impl<R: Read> Lines<R> {
    pub(super) fn new(input: R) -> Self {
        Lines(BufReader::with_capacity(64 * 1024, input))
    }

    /// Waits for a line, and returns it together with any further lines that have arrived. Empty at the end of the
    /// input.
    pub(super) fn next_group(&mut self) -> io::Result<Vec<Vec<u8>>> {
        let (mut group, mut bytes) = (Vec::new(), 0);
        while group.is_empty() || self.0.buffer().contains(&b'\n') {
            let mut line = Vec::new();
            if (&mut self.0).take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? == 0 {
                break;
            }
            if line.len() as u64 == LINE_BYTES_MAX && !line.ends_with(b"\n") {
                return Err(io::Error::other("a line is longer than 64 MiB"));
            }
            if line.ends_with(b"\n") {
                line.pop();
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

/// How a line becomes a record.
#[derive(Clone, Debug, Default)]
pub(super) struct LineFormat {
    /// Separates the key from the value. Without a separator, the whole line is the value.
    pub(super) separator: Option<String>,
    /// The text that represents a null key or value.
    pub(super) null: Option<String>,
}

/// The key and the value of a record.
pub(super) type KeyAndValue = (Option<Vec<u8>>, Option<Vec<u8>>);

impl LineFormat {
    /// The record in a line; `None` if the line has no separator.
    pub(super) fn parse(&self, line: &[u8]) -> Option<KeyAndValue> {
        let part = |bytes: &[u8]| {
            let is_null = self.null.as_ref().is_some_and(|null| null.as_bytes() == bytes);
            (!is_null).then(|| bytes.to_vec())
        };
        let Some(separator) = self.separator.as_ref().map(String::as_bytes) else {
            return Some((None, part(line)));
        };
        let at = line.windows(separator.len()).position(|window| window == separator)?;
        Some((part(&line[..at]), part(&line[at + separator.len()..])))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_become_keys_and_values() {
        let format = LineFormat { separator: Some("::".to_owned()), null: Some("NULL".to_owned()) };
        let bytes = |text: &str| Some(text.as_bytes().to_vec());
        assert_eq!(format.parse(b"a::b::c"), Some((bytes("a"), bytes("b::c"))));
        assert_eq!(format.parse(b"a::NULL"), Some((bytes("a"), None)));
        assert_eq!(format.parse(b"::"), Some((bytes(""), bytes(""))));
        assert_eq!(format.parse(b"a:b"), None);
        assert_eq!(LineFormat::default().parse(b"a::b"), Some((None, bytes("a::b"))));
    }

    #[test]
    fn lines_that_are_there_are_read_together() {
        let mut lines = Lines::new(&b"one\ntwo\n\nthree"[..]);
        assert_eq!(lines.next_group().unwrap(), [&b"one"[..], b"two", b""]);
        assert_eq!(lines.next_group().unwrap(), [b"three"]);
        assert!(lines.next_group().unwrap().is_empty());
    }
}
