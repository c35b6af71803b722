//! The backend for processes that may not use io_uring. The shard polls sockets with epoll and sends by itself.
//! Calls on files don't come here, because threads make them (`file_threads`).
//!
//! A descriptor is armed (`EPOLLONESHOT`) only while a poll waits for it, and the slot of a poll keeps the descriptor
//! open. So no event can belong to a closed descriptor whose number has been used again, and a connection that isn't
//! being read causes no events.

use super::call::{Buffer, Call, Completion, SEND_FLAGS, Submission, result_of};
use ringlog_base::{Order, SortedMap};
use std::collections::VecDeque;
use std::io;
use std::mem::MaybeUninit;
use std::ops::RangeInclusive;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::ptr;
use std::time::Duration;

/// The number of events that one turn takes from the kernel. The other events come first in the next turn.
const EVENTS_MAX: usize = 512;

/// The events that complete every poll.
const ENDED: u32 = (libc::EPOLLERR | libc::EPOLLHUP) as u32;

// The flags of poll(2) are passed to epoll unchanged.
const _: () = assert!(
    libc::POLLIN as i32 == libc::EPOLLIN
        && libc::POLLOUT as i32 == libc::EPOLLOUT
        && libc::POLLRDHUP as i32 == libc::EPOLLRDHUP
);

pub(super) struct Epoll {
    epoll: OwnedFd,
    /// The events that each poll waits for, by descriptor and slot.
    polls: SortedMap<(RawFd, usize), u32>,
    /// The descriptors whose polls have changed since the last `submit`.
    to_arm: Vec<RawFd>,
    sends: Vec<Submission<Buffer>>,
    completions: VecDeque<Completion>,
}

impl Epoll {
    pub(super) fn new() -> io::Result<Self> {
        // SAFETY: the call takes no pointers; the descriptor is new and has no other owner.
        let epoll = unsafe {
            match libc::epoll_create1(libc::EPOLL_CLOEXEC) {
                ..0 => return Err(io::Error::last_os_error()),
                fd => OwnedFd::from_raw_fd(fd),
            }
        };
        Ok(Epoll {
            epoll,
            polls: SortedMap::new(),
            to_arm: Vec::new(),
            sends: Vec::new(),
            completions: VecDeque::new(),
        })
    }

    /// Queues a call on a socket until the next `submit`.
    pub(super) fn push(&mut self, Submission { slot, fd, call }: Submission) {
        match call {
            Call::File(_) => unreachable!("threads make the calls on files"),
            Call::Send(call) => self.sends.push(Submission { slot, fd, call }),
            Call::Poll(events) => {
                self.polls.insert((fd, slot), events);
                self.to_arm.push(fd);
            }
        }
    }

    pub(super) fn submit_sends(&mut self) {
        for Submission { slot, fd, call: from } in self.sends.drain(..) {
            // SAFETY: the slot keeps the memory alive, and the kernel only reads it.
            let sent = unsafe { libc::send(fd, from.start.cast(), from.len as usize, SEND_FLAGS) };
            self.completions.push_back(Completion::new(slot, result_of(sent)));
        }
    }

    pub(super) fn submit(&mut self) {
        self.submit_sends();
        self.arm_changed();
        self.take_events();
    }

    pub(super) fn wait(&mut self, timeout: Duration) {
        self.submit_sends();
        self.arm_changed();
        if self.completions.is_empty() && !self.sleep(timeout) {
            return;
        }
        self.take_events();
    }

    pub(super) fn next_completion(&mut self) -> Option<Completion> {
        self.completions.pop_front()
    }

    /// Sleeps until there are events; false if the time ends first. `epoll_wait` would round the time to milliseconds,
    /// and old kernels and seccomp profiles lack `epoll_pwait2`.
    fn sleep(&self, timeout: Duration) -> bool {
        let mut epoll = libc::pollfd { fd: self.epoll.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        let time = libc::timespec {
            tv_sec: timeout.as_secs().try_into().unwrap_or(libc::time_t::MAX),
            tv_nsec: timeout.subsec_nanos().into(),
        };
        // SAFETY: the call reads the time and writes the one entry. The signal mask may be null.
        unsafe { libc::ppoll(&raw mut epoll, 1, &raw const time, ptr::null()) > 0 }
    }

    fn arm_changed(&mut self) {
        self.to_arm.order();
        self.to_arm.dedup();
        while let Some(fd) = self.to_arm.pop() {
            let events = self.polls.range(polls_of(fd)).fold(0, |all, (_, events)| all | events);
            if events != 0 && !self.arm(fd, events) {
                // The kernel has no memory for the descriptor, or `fs.epoll.max_user_watches` is reached. The
                // connection has to end, because its tasks would otherwise poll it in a busy loop.
                // SAFETY: the call takes no pointers.
                unsafe { libc::shutdown(fd, libc::SHUT_RDWR) };
                self.complete_polls(fd, ENDED);
            }
        }
    }

    fn arm(&self, fd: RawFd, events: u32) -> bool {
        let mut event =
            libc::epoll_event { events: events | libc::EPOLLONESHOT as u32, u64: fd.cast_unsigned().into() };
        // Only the first poll of a connection finds it unregistered. Closing the descriptor removes the registration.
        [libc::EPOLL_CTL_MOD, libc::EPOLL_CTL_ADD].into_iter().any(|operation| {
            // SAFETY: the kernel only reads the event.
            unsafe { libc::epoll_ctl(self.epoll.as_raw_fd(), operation, fd, &raw mut event) == 0 }
        })
    }

    fn take_events(&mut self) {
        let mut events = [const { MaybeUninit::<libc::epoll_event>::uninit() }; EVENTS_MAX];
        // SAFETY: the kernel writes at most `EVENTS_MAX` events, and returns their number.
        let events: &[libc::epoll_event] = unsafe {
            let count =
                libc::epoll_wait(self.epoll.as_raw_fd(), events.as_mut_ptr().cast(), EVENTS_MAX as i32, 0);
            std::slice::from_raw_parts(events.as_ptr().cast(), usize::try_from(count).unwrap_or(0))
        };
        for event in events {
            self.complete_polls(RawFd::try_from(event.u64).expect("a descriptor"), event.events);
        }
    }

    /// Completes the polls of a descriptor that wait for one of the events. The event has disarmed the descriptor, so
    /// it has to be armed again for its other polls.
    fn complete_polls(&mut self, fd: RawFd, events: u32) {
        let satisfied = self.polls.extract_if(polls_of(fd), |_, wanted| (*wanted | ENDED) & events != 0);
        self.completions.extend(satisfied.map(|((_, slot), _)| Completion::new(slot, events.cast_signed())));
        self.to_arm.push(fd);
    }
}

fn polls_of(fd: RawFd) -> RangeInclusive<(RawFd, usize)> {
    (fd, 0)..=(fd, usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::os::unix::net::UnixStream;

    const IN: u32 = libc::POLLIN as u32;

    fn epoll() -> Epoll {
        Epoll::new().unwrap()
    }

    fn poll(epoll: &mut Epoll, slot: usize, file: &impl AsRawFd, events: u32) {
        epoll.push(Submission { slot, fd: file.as_raw_fd(), call: Call::Poll(events) });
    }

    fn completed(epoll: &mut Epoll) -> Vec<usize> {
        epoll.submit();
        std::iter::from_fn(|| epoll.next_completion()).map(|completion| completion.slot).collect()
    }

    #[test]
    fn each_poll_of_a_socket_completes_once_and_only_for_its_own_events() {
        let (mut epoll, (socket, mut peer)) = (epoll(), UnixStream::pair().unwrap());
        for (slot, events) in [IN, libc::POLLOUT as u32, libc::POLLRDHUP as u32].into_iter().enumerate() {
            poll(&mut epoll, slot, &socket, events);
        }
        assert_eq!([completed(&mut epoll), completed(&mut epoll)], [vec![1], vec![]]);
        peer.write_all(b"x").unwrap();
        assert_eq!([completed(&mut epoll), completed(&mut epoll)], [vec![0], vec![]]);
        assert!(!epoll.sleep(Duration::ZERO), "unread data doesn't keep the shard awake");
        poll(&mut epoll, 3, &socket, IN);
        assert_eq!(completed(&mut epoll), [3], "the data is still there");
        peer.shutdown(std::net::Shutdown::Write).unwrap();
        assert_eq!(completed(&mut epoll), [2]);
        assert!(epoll.polls.is_empty());
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the filter must not apply to other tests")]
    fn a_connection_that_the_kernel_refuses_to_watch_ends() {
        let test = || {
            let (mut epoll, (socket, mut peer)) = (epoll(), UnixStream::pair().unwrap());
            crate::testing::forbid(libc::SYS_epoll_ctl, libc::SYS_epoll_ctl, libc::ENOSPC);
            poll(&mut epoll, 0, &socket, IN);
            assert_eq!(completed(&mut epoll), [0]);
            assert!(peer.write_all(b"x").is_err());
        };
        std::thread::spawn(test).join().unwrap();
    }
}
