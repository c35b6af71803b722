//! Sends arena memory without a copy: puts references to its pages into a pipe and moves them from there to the socket
//! (`vmsplice(2)`, `splice(2)`). Pages that the kernel refers to must never change; the arena ensures that
//! (`memory::page_replacement`).
//!
//! `MSG_ZEROCOPY` and its io_uring counterpart report when the kernel has finished with a page. But they copy anyway if
//! the receiver is on the same machine, and otherwise cost a notification for each call.
#![expect(unsafe_code, reason = "system calls on descriptors and memory that stay alive while they run")]

use super::sys;
use std::fs::OpenOptions;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::ptr;

/// A pipe that is empty between calls. Data that the socket doesn't accept is discarded through `dev_null`.
pub(super) struct SplicePipe {
    read_end: OwnedFd,
    write_end: OwnedFd,
    dev_null: OwnedFd,
}

impl SplicePipe {
    /// Opens the pipe and tests it: fails if the kernel refuses the pipe or splicing, or has large pages.
    #[expect(clippy::disallowed_methods, reason = "opens a device that never blocks")]
    pub(super) fn open() -> io::Result<Self> {
        // The page of a spliced block must be replaced before its reuse, which would also zero the block's neighbours.
        if crate::memory::has_large_pages() {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let mut ends = [0; 2];
        // SAFETY: the call writes two descriptors into the array.
        if unsafe { libc::pipe2(ends.as_mut_ptr(), libc::O_CLOEXEC | libc::O_NONBLOCK) } < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: both descriptors are new and have no other owner.
        let [read_end, write_end] = ends.map(|fd| unsafe { OwnedFd::from_raw_fd(fd) });
        let dev_null = OpenOptions::new().write(true).open("/dev/null")?.into();
        let pipe = SplicePipe { read_end, write_end, dev_null };
        let filled = pipe.fill(b"try")?;
        pipe.discard(filled)?;
        Ok(pipe)
    }

    /// Sends as much as the socket accepts without waiting; `None` if it accepts nothing. `more` says that more data
    /// follows at once. The socket must be in non-blocking mode: `splice` respects that mode, not its own flag.
    pub(super) fn send(&self, socket: RawFd, bytes: &[u8], more: bool) -> Option<io::Result<usize>> {
        let mut sent = 0;
        while sent < bytes.len() {
            let moved = self.fill(&bytes[sent..]).and_then(|filled| {
                let more = more || sent + filled < bytes.len();
                let accepted = self.move_to(socket, filled, more);
                self.discard(filled - *accepted.as_ref().unwrap_or(&0))?;
                accepted.map(|taken| (taken, taken == filled))
            });
            match moved {
                Ok((taken, all)) => {
                    sent += taken;
                    if !all {
                        break;
                    }
                }
                Err(error) => match sys::none_if_would_block(error) {
                    None => break,
                    failed => return failed,
                },
            }
        }
        (sent > 0).then_some(Ok(sent))
    }

    /// Puts references to the pages of `bytes` into the pipe, as far as there is room, and returns the number of bytes.
    fn fill(&self, bytes: &[u8]) -> io::Result<usize> {
        let part = libc::iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() };
        // SAFETY: the vector describes the slice; the kernel refers to its pages and only reads them.
        bytes_or_error(unsafe {
            libc::vmsplice(self.write_end.as_raw_fd(), ptr::from_ref(&part), 1, libc::SPLICE_F_NONBLOCK)
        })
    }

    fn move_to(&self, to: RawFd, bytes: usize, more: bool) -> io::Result<usize> {
        let flags = libc::SPLICE_F_NONBLOCK | if more { libc::SPLICE_F_MORE } else { 0 };
        let (from, none) = (self.read_end.as_raw_fd(), ptr::null_mut());
        // SAFETY: both descriptors are open, and neither has a file position. Writing to a closed socket raises
        // SIGPIPE, which the process ignores from its start.
        bytes_or_error(unsafe { libc::splice(from, none, to, none, bytes, flags) })
    }

    /// Discards the remaining bytes in the pipe.
    fn discard(&self, mut bytes: usize) -> io::Result<()> {
        while bytes > 0 {
            bytes -= self.move_to(self.dev_null.as_raw_fd(), bytes, false)?;
        }
        Ok(())
    }
}

fn bytes_or_error(result: isize) -> io::Result<usize> {
    usize::try_from(result).map_err(|_| io::Error::last_os_error())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::os::unix::net::UnixStream;

    #[test]
    fn what_the_peer_doesnt_take_is_sent_later_and_nothing_twice() {
        let pipe = SplicePipe::open().expect("a pipe");
        let (near, mut far) = UnixStream::pair().expect("a pair");
        near.set_nonblocking(true).expect("not waiting");
        let bytes: Vec<u8> = (0..3_000_001u32).map(|at| (at % 251) as u8).collect();
        let (mut sent, mut got) = (7, vec![0; 7]);
        while got.len() < bytes.len() {
            match pipe.send(near.as_raw_fd(), &bytes[sent..], false) {
                Some(taken) => sent += taken.expect("the peer is there"),
                None => {
                    let mut part = vec![0; 100_001];
                    let read = far.read(&mut part).expect("there is something");
                    got.extend_from_slice(&part[..read]);
                }
            }
            if sent == bytes.len() {
                let mut rest = vec![0; bytes.len() - got.len()];
                far.read_exact(&mut rest).expect("the rest was sent");
                got.append(&mut rest);
            }
        }
        assert_eq!((&got[7..], &got[..7]), (&bytes[7..], &[0; 7][..]));
        // Closing isn't enough, because a process that another test starts may have a copy of the descriptor.
        far.shutdown(std::net::Shutdown::Both).expect("a connected socket");
        assert!(pipe.send(near.as_raw_fd(), &bytes, false).is_some_and(|sent| sent.is_err()));
    }
}
