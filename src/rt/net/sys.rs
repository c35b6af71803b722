//! The socket system calls: accept, receive (also into uninitialised memory), send from many slices, and shut down a
//! connection. None of them blocks, except the waits of the accepting thread.
#![expect(unsafe_code, reason = "system calls on descriptors that their callers keep open")]

use bytes::{BufMut, Bytes, BytesMut};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{FromRawFd, OwnedFd, RawFd};
use std::ptr;
use std::time::Duration;

/// Maximum number of slices of one `sendmsg`. Linux accepts 1024; this many fit on the stack and amortise the call.
pub(super) const SLICES_MAX: usize = 128;

/// Receives without waiting. `None` if no data is available; 0 bytes is the end of the stream.
pub(super) fn receive(fd: RawFd, into: &mut [u8]) -> Option<io::Result<usize>> {
    // SAFETY: the pointer and the length describe the slice; the kernel writes at most so many bytes.
    let got = unsafe { libc::recv(fd, into.as_mut_ptr().cast(), into.len(), libc::MSG_DONTWAIT) };
    usize::try_from(got)
        .map_or_else(|_| none_if_would_block(io::Error::last_os_error()), |bytes| Some(Ok(bytes)))
}

/// Reads the next byte without removing it from the socket. `None` if no byte has arrived; a count of 0 means the end
/// of the stream.
pub(super) fn peek(fd: RawFd, next: &mut [u8; 1]) -> Option<io::Result<usize>> {
    let flags = libc::MSG_DONTWAIT | libc::MSG_PEEK;
    // SAFETY: the kernel writes at most the one byte of the array.
    let got = unsafe { libc::recv(fd, next.as_mut_ptr().cast(), next.len(), flags) };
    usize::try_from(got)
        .map_or_else(|_| none_if_would_block(io::Error::last_os_error()), |bytes| Some(Ok(bytes)))
}

/// The number of received bytes that haven't been read.
pub(super) fn unread_bytes(fd: RawFd) -> usize {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the kernel writes one integer. If the call fails, the integer stays zero.
    unsafe { libc::ioctl(fd, libc::FIONREAD, &raw mut bytes) };
    usize::try_from(bytes).unwrap_or(0)
}

/// The number of bytes in the send buffer that the peer hasn't acknowledged.
pub(super) fn unacknowledged_bytes(fd: RawFd) -> usize {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the kernel writes one integer. If the call fails, the integer stays zero.
    unsafe { libc::ioctl(fd, libc::TIOCOUTQ, &raw mut bytes) };
    usize::try_from(bytes).unwrap_or(0)
}

/// Receives at most `limit` bytes into the free capacity of `into`, without waiting.
pub(super) fn receive_more(fd: RawFd, into: &mut BytesMut, limit: usize) -> Option<io::Result<usize>> {
    let spare = into.chunk_mut();
    let limit = limit.min(spare.len());
    // SAFETY: the pointer and `limit` describe writable memory of the buffer; the kernel writes at most `limit` bytes.
    let got = unsafe { libc::recv(fd, spare.as_mut_ptr().cast(), limit, libc::MSG_DONTWAIT) };
    match usize::try_from(got) {
        Ok(bytes) => {
            // SAFETY: the kernel initialised the first `bytes` of the spare memory, and `bytes <= limit`.
            unsafe { into.advance_mut(bytes) };
            Some(Ok(bytes))
        }
        Err(_) => none_if_would_block(io::Error::last_os_error()),
    }
}

/// Sends as much of the slices as the socket accepts without waiting, leaving out the first `skip` bytes. `None` if the
/// socket accepts nothing. `more` says that more data follows at once.
pub(super) fn send(fd: RawFd, slices: &[Bytes], skip: usize, more: bool) -> Option<io::Result<usize>> {
    let mut vectors = [const { MaybeUninit::<libc::iovec>::uninit() }; SLICES_MAX];
    let count = slices.len().min(SLICES_MAX);
    for (index, (vector, slice)) in vectors.iter_mut().zip(&slices[..count]).enumerate() {
        let slice = if index == 0 { &slice[skip..] } else { &slice[..] };
        vector.write(libc::iovec { iov_base: slice.as_ptr().cast_mut().cast(), iov_len: slice.len() });
    }
    // SAFETY: all zero is a valid message header: no name, no control data, no vectors.
    let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
    message.msg_iov = vectors.as_mut_ptr().cast();
    message.msg_iovlen = count;
    let more = more || count < slices.len();
    let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL | if more { libc::MSG_MORE } else { 0 };
    // SAFETY: the first `count` vectors are initialised and describe memory that `slices` keeps alive; the
    // call only reads it.
    let sent = unsafe { libc::sendmsg(fd, ptr::from_ref(&message), flags) };
    match usize::try_from(sent) {
        Ok(bytes) => Some(Ok(bytes)),
        Err(_) => none_if_would_block(io::Error::last_os_error()),
    }
}

/// Sends the start of one slice without waiting; `None` if the socket accepts nothing.
pub(super) fn send_bytes(fd: RawFd, bytes: &[u8]) -> Option<io::Result<usize>> {
    let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
    // SAFETY: the pointer and the length describe the slice, which the kernel only reads.
    let sent = unsafe { libc::send(fd, bytes.as_ptr().cast(), bytes.len(), flags) };
    usize::try_from(sent)
        .map_or_else(|_| none_if_would_block(io::Error::last_os_error()), |bytes| Some(Ok(bytes)))
}

/// Shuts the connection down in both directions, which wakes the tasks that wait for it.
pub(super) fn shutdown(fd: RawFd) {
    // SAFETY: the call takes no pointers. It fails only if the connection is already closed.
    unsafe { libc::shutdown(fd, libc::SHUT_RDWR) };
}

/// Converts "would block" to `None`, and an interruption by a signal too: in both cases the caller polls and tries
/// again.
pub(super) fn none_if_would_block<T>(error: io::Error) -> Option<io::Result<T>> {
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted => None,
        _ => Some(Err(error)),
    }
}

/// Accepts a connection without waiting. `None` if no connection is pending.
pub(super) fn accept(listener: RawFd) -> Option<io::Result<OwnedFd>> {
    let flags = libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
    // SAFETY: `accept4` allows null pointers for the peer's address.
    let fd = unsafe { libc::accept4(listener, ptr::null_mut(), ptr::null_mut(), flags) };
    if fd < 0 {
        return none_if_would_block(io::Error::last_os_error());
    }
    // SAFETY: the descriptor is new and has no other owner.
    Some(Ok(unsafe { OwnedFd::from_raw_fd(fd) }))
}

/// Blocks until one of the sockets or `stop` is readable; true if `stop` is.
pub(super) fn wait_for_any(sockets: &[RawFd], stop: RawFd) -> bool {
    let descriptor = |&fd| libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
    let mut descriptors = Vec::from_iter(std::iter::once(&stop).chain(sockets).map(descriptor));
    // SAFETY: the call reads and writes the entries of the vector. If it is interrupted, `revents` stays zero.
    unsafe { libc::poll(descriptors.as_mut_ptr(), descriptors.len() as libc::nfds_t, -1) };
    descriptors[0].revents != 0
}

/// Blocks until the descriptor is readable or the time is over; true if it is readable.
pub(super) fn wait_for(fd: RawFd, time: Duration) -> bool {
    let mut descriptor = libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
    // SAFETY: the call reads and writes the one entry.
    unsafe { libc::poll(&raw mut descriptor, 1, i32::try_from(time.as_millis()).unwrap_or(i32::MAX)) > 0 }
}
