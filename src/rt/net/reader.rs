//! The receiving half of a connection: splits the byte stream into frames.

use super::NetLimits;
use super::budget::Charge;
use super::buffers::{
    COPY_BYTES_MAX, FrameBuffer, KEPT_BUFFER_BYTES_MAX, READ_BYTES_LARGE_FRAMES, READ_BYTES_SMALL_FRAMES,
    ReceiveBuffers,
};
use super::stream::Socket;
use crate::local::yield_now;
use bytes::{Buf, Bytes, BytesMut};
use ringlog_base::memory::Holder;
use ringlog_io::{FrameReader, NetError};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// Bytes of a frame that are received before memory for the whole frame is reserved in the receive budget. Shorter
/// frames need no reservation.
const STARTED_FRAME_BYTES: usize = 16 * 1024;

/// A frame up to this size reserves memory in the receive budget only when it is complete. So does every frame of a
/// client that hasn't logged in, which must not be able to tie up the budget with incomplete frames.
const LATE_RESERVATION_BYTES_MAX: usize = 32 * 1024;

/// Maximum number of bytes that a task receives before it yields to other tasks. This matters if data arrives as fast
/// as it is read.
const TURN_BYTES_MAX: usize = 2 * 1024 * 1024;

/// After a frame longer than this, the next read is small, because its bytes may have to be copied to another large
/// frame's buffer.
const SMALL_FRAME_BYTES_MAX: usize = 4 * 1024;

/// Maximum number of frames that a task receives before it yields to other tasks.
const TURN_FRAMES_MAX: u32 = 64;

/// The receiving half of a connection. Dropping a pending `next` loses nothing: the next call continues where it
/// stopped.
pub struct SocketReader {
    socket: Rc<Socket>,
    /// The user who pays for the memory of the frames.
    user: Holder,
    /// Received bytes that haven't been returned yet: the start of the next frame, after its length field. Empty while
    /// the connection waits.
    received: BytesMut,
    length_field: [u8; 4],
    length_field_len: usize,
    /// The frame that is received into a buffer of its own, and its length.
    partial_frame: Option<(FrameBuffer, usize)>,
    /// Maximum number of bytes of the next read at the start of a frame.
    read_bytes_max: usize,
    /// Frames and bytes received since this task last yielded.
    turn_frames: u32,
    turn_bytes: usize,
    /// When the first byte of the current frame arrived. Between frames, this refers to the last frame.
    frame_start: Duration,
    /// Where to record the time at which a part of a frame last arrived, if a caller has asked for progress reports.
    progress_at: Option<Rc<Cell<Duration>>>,
}

impl SocketReader {
    pub(super) fn new(socket: Rc<Socket>) -> Self {
        SocketReader {
            socket,
            user: Holder::default(),
            received: BytesMut::new(),
            length_field: [0; 4],
            length_field_len: 0,
            partial_frame: None,
            read_bytes_max: READ_BYTES_SMALL_FRAMES,
            turn_frames: 0,
            turn_bytes: 0,
            frame_start: Duration::ZERO,
            progress_at: None,
        }
    }

    fn now(&self) -> Duration {
        self.socket.net().clock.mono()
    }

    fn limits(&self) -> &NetLimits {
        &self.socket.net().limits
    }

    fn buffers(&self) -> &ReceiveBuffers {
        let net = self.socket.net();
        if self.socket.deadlines().is_client() { &net.client_buffers } else { &net.peer_buffers }
    }

    /// The length of the next frame, once its four bytes have arrived.
    fn frame_length(&mut self, bytes_max: usize) -> Result<Option<usize>, NetError> {
        let bytes = self.received.len().min(4 - self.length_field_len);
        let missing = &mut self.length_field[self.length_field_len..];
        missing[..bytes].copy_from_slice(&self.received[..bytes]);
        self.received.advance(bytes);
        self.length_field_len += bytes;
        if self.received.is_empty() {
            // Even an empty slice keeps its slab alive.
            self.received = BytesMut::new();
        }
        if self.length_field_len < 4 {
            return Ok(None);
        }
        let claimed = i32::from_be_bytes(self.length_field);
        match usize::try_from(claimed) {
            Ok(length) if length <= bytes_max => Ok(Some(length)),
            _ => Err(NetError::FrameLength(claimed)),
        }
    }

    /// Receives the start of a frame into the shared slab.
    async fn receive_frame_start(&mut self, idle: Duration) -> Result<(), NetError> {
        let wait = if self.length_field_len == 0 { idle } else { self.limits().slow_frame_max };
        let deadline = self.socket.net().turn_start().saturating_add(wait);
        loop {
            let socket = &self.socket;
            let (bytes, received) =
                self.buffers().receive(self.read_bytes_max, |slab| match socket.receive(slab) {
                    Some(Ok(bytes)) => (bytes, Some(Ok(()))),
                    Some(Err(error)) => (0, Some(Err(error))),
                    None => (0, None),
                });
            socket.check_handshake();
            match received {
                Some(Ok(())) if !bytes.is_empty() => {
                    self.turn_bytes += bytes.len();
                    self.received = bytes;
                    if self.length_field_len == 0 {
                        self.frame_start = self.socket.net().turn_start();
                    }
                    return Ok(());
                }
                Some(_) => return Err(self.socket.end_reason()),
                None => self.socket.wait_readable(deadline).await,
            }
        }
    }

    /// Allocates a separate buffer for a frame that hasn't arrived completely.
    fn start_partial_frame(&mut self, len: usize) {
        self.socket.charge_stranger(ReceiveBuffers::capacity_for(len));
        // A very large frame first gets a small buffer. The full-size buffer is allocated only when the peer has filled
        // the small buffer.
        let initial_len = if len > KEPT_BUFFER_BYTES_MAX { STARTED_FRAME_BYTES } else { len };
        let mut buffer = self.buffers().allocate(initial_len);
        let prefix = self.received.split();
        buffer.bytes.extend_from_slice(&prefix);
        self.received = BytesMut::new();
        self.socket.net().metrics.received_bytes_copied_total.add(prefix.len() as u64);
        self.partial_frame = Some((buffer, len));
        self.length_field_len = 0;
    }

    /// Moves a partly received frame to a small buffer, because the frame has no reservation in the receive budget
    /// while it waits. Its large buffer may have been used before, so all of that buffer's pages may be resident.
    /// The limit for unauthenticated clients has counted their buffers in full, so these stay.
    fn move_to_small_buffer(&mut self) {
        let is_large = |(buffer, _): &mut (FrameBuffer, usize)| {
            buffer.charge.bytes == 0
                && buffer.bytes.capacity() > LATE_RESERVATION_BYTES_MAX
                && !self.socket.is_stranger()
        };
        let Some((large, len)) = self.partial_frame.take_if(is_large) else { return };
        let mut small = self.buffers().allocate(STARTED_FRAME_BYTES);
        small.bytes.extend_from_slice(&large.bytes);
        self.socket.net().metrics.received_bytes_copied_total.add(large.bytes.len() as u64);
        self.buffers().discard(large);
        self.partial_frame = Some((small, len));
    }

    /// Reserves memory in the receive budget for the whole frame, once its first bytes have arrived.
    async fn acquire_full_buffer(&mut self) -> Result<(), NetError> {
        let Some((_, len)) = self.partial_frame else { return Ok(()) };
        let full_charge = Charge { user: self.user, bytes: ReceiveBuffers::capacity_for(len) };
        let deadline = self.now().saturating_add(self.limits().receive_wait_max);
        if !self.buffers().try_acquire(full_charge) {
            self.move_to_small_buffer();
            let acquired = async {
                self.buffers()
                    .budget()
                    .acquire(full_charge, deadline)
                    .await
                    .then_some(())
                    .ok_or(NetError::Budget)
            };
            let evicted = async {
                self.socket.deadlines().evicted().await;
                Err(NetError::Evicted)
            };
            futures_lite::future::or(acquired, evicted).await?;
        }
        let Some((mut buffer, _)) = self.partial_frame.take() else { return Ok(()) };
        if buffer.bytes.capacity() < len {
            let mut larger = self.buffers().allocate(len);
            larger.bytes.extend_from_slice(&buffer.bytes);
            self.socket.net().metrics.received_bytes_copied_total.add(buffer.bytes.len() as u64);
            self.buffers().discard(buffer);
            buffer = larger;
        }
        buffer.charge = full_charge;
        self.partial_frame = Some((buffer, len));
        Ok(())
    }

    /// Receives the rest of a frame into its separate buffer. The frame may take any time while its bytes keep coming.
    async fn complete_partial_frame(&mut self) -> Result<Bytes, NetError> {
        let mut deadline = None;
        loop {
            let Some((buffer, len)) = &mut self.partial_frame else {
                unreachable!("only called with a partial frame")
            };
            let has_share = buffer.charge.bytes > 0 || *len <= STARTED_FRAME_BYTES;
            let reserves_late = || *len <= LATE_RESERVATION_BYTES_MAX || self.socket.is_stranger();
            let end = if has_share || reserves_late() { *len } else { STARTED_FRAME_BYTES };
            let limit = end.saturating_sub(buffer.bytes.len());
            if limit == 0 && has_share {
                return Ok(self.finish_partial_frame());
            }
            if limit == 0 {
                self.acquire_full_buffer().await?;
                continue;
            }
            match self.socket.receive_more(&mut buffer.bytes, limit) {
                Some(Ok(bytes)) if bytes > 0 => {
                    deadline = None;
                    if let Some(at) = &self.progress_at {
                        at.set(self.socket.net().turn_start());
                    }
                    self.turn_bytes += bytes;
                    self.let_others_run().await;
                }
                Some(_) => return Err(self.socket.end_reason()),
                None => {
                    let (has_charge, received) = (buffer.charge.bytes > 0, buffer.bytes.len());
                    let deadline = *deadline
                        .get_or_insert_with(|| self.now().saturating_add(self.limits().slow_frame_max));
                    let is_beginning = !has_charge && self.socket.deadlines().is_client();
                    if is_beginning && self.socket.net().beginnings.is_crowded() {
                        self.move_to_small_buffer();
                    }
                    let beginnings = &self.socket.net().beginnings;
                    let _beginning = is_beginning.then(|| beginnings.add(self.socket.deadlines(), received));
                    self.socket.wait_readable(deadline).await;
                    (self.turn_frames, self.turn_bytes) = (0, 0);
                }
            }
        }
    }

    fn finish_partial_frame(&mut self) -> Bytes {
        let (buffer, len) = self.partial_frame.take().expect("only called with a frame complete");
        self.read_bytes_max =
            if len > SMALL_FRAME_BYTES_MAX { READ_BYTES_LARGE_FRAMES } else { READ_BYTES_SMALL_FRAMES };
        if len > COPY_BYTES_MAX {
            return self.buffers().finish(buffer, len);
        }
        // A small request that arrived in pieces must not hold a share of the budget while it waits.
        let frame = Bytes::copy_from_slice(&buffer.bytes);
        self.buffers().discard(buffer);
        frame
    }

    /// Splits off a frame that lies completely in the slab.
    fn split_frame(&mut self, len: usize) -> Bytes {
        self.socket.charge_stranger(len);
        self.length_field_len = 0;
        self.read_bytes_max = READ_BYTES_SMALL_FRAMES;
        let frame = self.received.split_to(len);
        if self.received.is_empty() {
            self.received = BytesMut::new();
        }
        ReceiveBuffers::frame_from_slab(frame)
    }

    /// Yields after `TURN_FRAMES_MAX` frames or `TURN_BYTES_MAX` bytes, so that a fast sender can't monopolise the
    /// shard.
    async fn let_others_run(&mut self) {
        self.turn_bytes += self.socket.take_encrypted_bytes();
        if self.turn_bytes >= TURN_BYTES_MAX || self.turn_frames >= TURN_FRAMES_MAX {
            (self.turn_frames, self.turn_bytes) = (0, 0);
            yield_now().await;
        }
    }
}

#[ringlog_io::async_trait(?Send)]
impl FrameReader for SocketReader {
    async fn next(&mut self, bytes_max: usize, idle: Duration) -> Result<Bytes, NetError> {
        self.let_others_run().await;
        self.socket.begin_frame();
        self.turn_frames += 1;
        if !self.received.is_empty() {
            // The frame's first bytes arrived together with the previous frame.
            self.frame_start = self.socket.net().turn_start();
        }
        let frame = loop {
            if self.partial_frame.is_some() {
                break self.complete_partial_frame().await?;
            }
            match self.frame_length(bytes_max)? {
                None => self.receive_frame_start(idle).await?,
                Some(len) if len <= self.received.len() => break self.split_frame(len),
                Some(len) => self.start_partial_frame(len),
            }
        };
        let metrics = &self.socket.net().metrics;
        metrics.frames_received_total.add(1);
        metrics.received_bytes_total.add(frame.len() as u64 + 4);
        Ok(frame)
    }

    fn frame_start(&self) -> Duration {
        self.frame_start
    }

    fn report_progress(&mut self, at: Rc<Cell<Duration>>) {
        self.progress_at = Some(at);
    }

    fn peer_certificate(&self) -> Option<Vec<u8>> {
        self.socket.peer_certificate()
    }

    fn set_login_pending(&mut self, is_pending: bool) {
        self.socket.set_stranger(is_pending);
    }

    fn set_busy(&mut self) {
        self.socket.set_busy();
    }

    fn bill_to(&mut self, user: Holder) {
        self.user = user;
        if !self.socket.is_stranger() {
            self.socket.net().count_connection(self.socket.deadlines(), user);
        }
    }
}

impl Drop for SocketReader {
    fn drop(&mut self) {
        if let Some((buffer, _)) = self.partial_frame.take() {
            self.buffers().discard(buffer);
        }
    }
}
