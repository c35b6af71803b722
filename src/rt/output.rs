//! Writes the output of CLI commands to standard output.
#![expect(unsafe_code, reason = "poll has no safe wrapper in std")]

use std::io::{Write, stdout};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

/// Prints a text with exactly one newline at its end. It isn't an error if the reader has closed the pipe.
pub fn print_line(text: &str) {
    let _ = writeln!(stdout(), "{}", text.trim_end());
}

/// Whether the reader of standard output has closed it, as in `ringlog consume topic | head -1`. Without this check,
/// only the next write would notice, and that write may be a long time away.
#[must_use]
pub fn output_is_closed() -> bool {
    is_closed(stdout().as_fd())
}

fn is_closed(output: BorrowedFd<'_>) -> bool {
    // `poll` always reports errors and hang-ups, so no events need to be requested.
    let mut state = libc::pollfd { fd: output.as_raw_fd(), events: 0, revents: 0 };
    // SAFETY: the call gets one initialised `pollfd`, whose descriptor stays open while it is borrowed.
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
