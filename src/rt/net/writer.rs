//! The sending half of a connection.

use super::stream::Socket;
use super::{NetShard, sys};
use crate::local::yield_now;
use bytes::Bytes;
use futures_lite::future::or;
use ringlog_base::limits::READ_BYTES_MAX;
use ringlog_io::{FrameWriter, NetError};
use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

/// Maximum number of bytes that a task sends before it yields to other tasks. This matters if the peer accepts data as
/// fast as it is sent.
const TURN_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The same while producers wait for small commits. Each step of a commit waits for the end of a turn, and a long send
/// takes several times as long as the commit.
const SHORT_TURN_BYTES_MAX: usize = 256 * 1024;

/// Messages up to this size are sent in batches through io_uring, because a system call would be a noticeable part of
/// their cost.
const SMALL_BYTES_MAX: usize = 4 * 1024;

/// How long a client may take for a response before its short pieces are copied. A piece may be a slice of a much larger
/// block of the log, which would stay in memory although the cache has evicted it.
const SHARED_TIME_MAX: Duration = Duration::from_millis(50);

/// Bytes of one `send` that the peer hasn't accepted yet, counted in the shard's total.
struct Unsent<'a> {
    net: &'a NetShard,
    bytes: usize,
}

impl Unsent<'_> {
    fn record_sent(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.net.unsent_bytes.set(self.net.unsent_bytes.get() - bytes);
    }
}

impl Drop for Unsent<'_> {
    fn drop(&mut self) {
        self.net.unsent_bytes.set(self.net.unsent_bytes.get() - self.bytes);
    }
}

/// The sending half of a connection. If a pending `send` is dropped, part of a frame may have been sent: close the
/// connection then.
pub struct SocketWriter {
    socket: Rc<Socket>,
    has_waited: Cell<bool>,
}

impl SocketWriter {
    pub(super) fn new(socket: Rc<Socket>) -> Self {
        SocketWriter { socket, has_waited: Cell::new(false) }
    }

    fn track_unsent(&self, bytes: usize) -> Unsent<'_> {
        let net = self.socket.net();
        net.unsent_bytes.set(net.unsent_bytes.get() + bytes);
        Unsent { net, bytes }
    }

    /// Sends as much as the socket accepts; if that is nothing, waits until it accepts some. Returns 0 if the socket is
    /// still full at `wait_until`.
    async fn send_some(
        &self,
        pieces: &[Bytes],
        skip: usize,
        wait_until: Option<Duration>,
    ) -> Result<usize, NetError> {
        let net = self.socket.net();
        let sent = loop {
            let attempt = match pieces {
                [only] if only.len() <= SMALL_BYTES_MAX => {
                    self.socket.send_with_turn(only.slice(skip..)).await
                }
                _ => {
                    // Submit the queued small sends first, so that acknowledgements don't wait behind a large response.
                    net.ring.submit_sends();
                    self.try_send(pieces, skip)
                }
            };
            match attempt {
                Some(sent) => break sent.map_err(|_| self.socket.end_reason())?,
                None => {
                    self.has_waited.set(true);
                    let now = net.clock.mono();
                    let writable = self.socket.wait_writable();
                    match wait_until {
                        Some(until) if until <= now => return Ok(0),
                        Some(until) => or(writable, net.timers.sleep(until - now)).await,
                        None => writable.await,
                    }
                }
            }
        };
        net.metrics.sent_bytes_total.add(sent as u64);
        Ok(sent)
    }

    /// Sends without waiting: either splices one large piece of log data, or copies all small pieces up to the next
    /// large piece.
    fn try_send(&self, pieces: &[Bytes], skip: usize) -> Option<io::Result<usize>> {
        if let Some(sent) = self.socket.send_tls(pieces, skip) {
            return sent;
        }
        let (net, fd, first) = (self.socket.net(), self.socket.fd(), &pieces[0][skip..]);
        let Some(pipe) = net.pipe_for(first) else {
            let run = 1 + pieces[1..].iter().take_while(|piece| net.pipe_for(piece).is_none()).count();
            return sys::send(fd, &pieces[..run], skip, run < pieces.len());
        };
        // The budget is charged only for regions that are marked on speculation.
        let is_speculative = !net.arena_map.is_marked_or_reread(first);
        let regions = net.arena_map.mark_spliced(first) * usize::from(is_speculative);
        let sent = pipe.send(fd, first, pieces.len() > 1);
        let bytes = sent.as_ref().and_then(|sent| sent.as_ref().ok()).map_or(0, |bytes| *bytes);
        net.splice_budget.record_spliced(bytes, regions);
        net.metrics.sent_spliced_bytes_total.add(bytes as u64);
        sent
    }

    /// Drops a piece as soon as it has been sent: a slow peer must not keep all of a large response in memory.
    fn drop_sent(&self, piece: &mut Bytes) {
        let (net, sent) = (self.socket.net(), std::mem::take(piece));
        if net.arena_map.count_sent(&sent) {
            net.metrics.sent_shared_bytes_total.add(sent.len() as u64);
            net.splice_budget.record_copied(sent.len());
        }
    }

    /// Replaces short pieces by copies, so that a slow client holds little more memory than its response is counted as.
    async fn copy_short(&self, pieces: &mut [Bytes]) {
        let (net, mut turn_bytes) = (self.socket.net(), 0);
        if net.unsent_bytes.get() > net.limits.send_bytes_max {
            return;
        }
        for piece in pieces.iter_mut().filter(|piece| piece.len() < READ_BYTES_MAX) {
            *piece = Bytes::copy_from_slice(piece);
            turn_bytes += piece.len();
            if turn_bytes >= TURN_BYTES_MAX {
                turn_bytes = 0;
                yield_now().await;
            }
        }
    }

    async fn send_all(&self, pieces: &mut [Bytes]) -> Result<(), NetError> {
        let (mut first, mut skip, mut turn_bytes) = (0, 0, 0);
        let mut unsent = self.track_unsent(pieces.iter().map(Bytes::len).sum());
        let mut copy_at =
            self.socket.deadlines().is_client().then(|| unsent.net.turn_start() + SHARED_TIME_MAX);
        loop {
            while first < pieces.len() && pieces[first].len() == skip {
                self.drop_sent(&mut pieces[first]);
                (first, skip) = (first + 1, 0);
            }
            if first == pieces.len() {
                return Ok(());
            }
            let is_short = unsent.net.turn_start() < unsent.net.short_turns_until.get();
            let bytes_max = if is_short { SHORT_TURN_BYTES_MAX } else { TURN_BYTES_MAX };
            let some = leading(&pieces[first..], skip + bytes_max);
            let mut sent = self.send_some(some, skip, copy_at).await?;
            if sent == 0 && copy_at.take().is_some() {
                self.copy_short(&mut pieces[first..]).await;
            }
            unsent.record_sent(sent);
            turn_bytes += sent;
            while sent > 0 && sent >= pieces[first].len() - skip {
                sent -= pieces[first].len() - skip;
                self.drop_sent(&mut pieces[first]);
                (first, skip) = (first + 1, 0);
            }
            skip += sent;
            if turn_bytes >= bytes_max && first < pieces.len() {
                turn_bytes = 0;
                yield_now().await;
            }
        }
    }
}

/// The fewest leading pieces that have `bytes` bytes, or all pieces.
fn leading(pieces: &[Bytes], bytes: usize) -> &[Bytes] {
    let mut sum = 0;
    let last = pieces.iter().position(|piece| {
        sum += piece.len();
        sum >= bytes
    });
    last.map_or(pieces, |last| &pieces[..=last])
}

#[ringlog_io::async_trait(?Send)]
impl FrameWriter for SocketWriter {
    async fn send(&mut self, pieces: &mut Vec<Bytes>) -> Result<(), NetError> {
        self.has_waited.set(false);
        let result = self.send_all(pieces).await;
        pieces.clear();
        result
    }

    fn has_waited(&self) -> bool {
        self.has_waited.get()
    }

    fn close(&mut self) {
        self.socket.close();
    }
}
