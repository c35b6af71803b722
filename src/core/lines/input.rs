//! Cuts a stream into chunks of whole lines.

use memchr::{memchr, memrchr};
use std::io::{self, BufRead, BufReader, Read};

/// The most bytes that are read at once. Only a chunk with a longer line is much larger.
pub const CHUNK_BYTES: usize = 256 * 1024;

/// Maximum length of a line. No broker accepts larger records by default.
const LINE_BYTES_MAX: usize = 64 * 1024 * 1024;

pub struct Lines {
    input: BufReader<Box<dyn Read>>,
    has_begun: bool,
}

impl Lines {
    #[must_use]
    pub fn new(input: Box<dyn Read>) -> Self {
        Lines { input: BufReader::with_capacity(CHUNK_BYTES, input), has_begun: false }
    }

    /// Waits for a line, and returns it together with any further lines that have arrived. Empty at the end of the
    /// input.
    ///
    /// # Errors
    /// The input can't be read, isn't UTF-8 by its first bytes, or has a line that is too long.
    pub fn next_chunk(&mut self) -> io::Result<Vec<u8>> {
        let mut chunk = Vec::new();
        loop {
            let buffer = match self.input.fill_buf() {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                read => read?,
            };
            if chunk.len() + memchr(b'\n', buffer).unwrap_or(buffer.len()) >= LINE_BYTES_MAX {
                return Err(io::Error::other("a line is longer than 64 MiB"));
            }
            let last_break = memrchr(b'\n', buffer);
            let taken = last_break.map_or(buffer.len(), |at| at + 1);
            chunk.extend_from_slice(&buffer[..taken]);
            self.input.consume(taken);
            if last_break.is_some() || taken == 0 {
                break;
            }
        }
        if !std::mem::replace(&mut self.has_begun, true) {
            if chunk.starts_with(b"\xff\xfe") || chunk.starts_with(b"\xfe\xff") {
                return Err(io::Error::other("it begins like UTF-16; save it as UTF-8"));
            }
            chunk.drain(..if chunk.starts_with("\u{feff}".as_bytes()) { 3 } else { 0 });
        }
        Ok(chunk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_that_are_there_are_read_together() {
        let mut lines = Lines::new(Box::new("\u{feff}one\ntwo\n\nthr".as_bytes().chain(&b"ee"[..])));
        assert_eq!(lines.next_chunk().unwrap(), b"one\ntwo\n\n");
        assert_eq!(lines.next_chunk().unwrap(), b"three");
        assert!(lines.next_chunk().unwrap().is_empty());
    }

    #[test]
    fn utf_16_and_an_endless_line_are_refused() {
        let problem = |input| Lines::new(input).next_chunk().unwrap_err().to_string();
        assert!(problem(Box::new(&b"\xff\xfea\0\n\0"[..])).contains("UTF-16"));
        assert!(problem(Box::new(io::repeat(b'x'))).contains("64 MiB"));
    }
}
