//! Standard output, for commands.
#![expect(unsafe_code, reason = "poll has no safe wrapper in std")]

use std::io::{Write, stdout};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

/// Prints a text with exactly one newline at its end. It isn't an error if the reader has closed the pipe.
pub fn print_line(text: &str) {
    let _ = writeln!(stdout(), "{}", text.trim_end());
}

/// Whether nobody reads standard output any more, as with `ringlog consume topic | head -1`. Only writing fails
/// otherwise, and there may be nothing to write for a long time.
#[must_use]
pub fn output_is_closed() -> bool {
    is_closed(stdout().as_fd())
}

fn is_closed(output: BorrowedFd<'_>) -> bool {
    // Errors and closed ends are always reported, without being asked for.
    let mut state = libc::pollfd { fd: output.as_raw_fd(), events: 0, revents: 0 };
    // SAFETY: one initialised entry, whose file is open while it is borrowed.
    let found = unsafe { libc::poll(&raw mut state, 1, 0) };
    found == 1 && state.revents & (libc::POLLERR | libc::POLLHUP) != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipe_is_closed_when_its_reader_is_gone() {
        let (reader, writer) = std::io::pipe().unwrap();
        assert!(!is_closed(writer.as_fd()));
        drop(reader);
        assert!(is_closed(writer.as_fd()));
    }
}
