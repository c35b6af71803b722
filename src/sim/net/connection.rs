//! One simulated connection, and the streams through which nodes and clients use it.

use super::{Host, Network};
use crate::exec::Exec;
use crate::fetch_check::FetchCheck;
use crate::link::{Segment, SendBuffer};
use bytes::{Bytes, BytesMut};
use ringlog_base::notify::Notify;
use ringlog_io::{FrameReader, FrameWriter, Halves, NetError, PeerWatch, Stream};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

/// A queue with one reader. Either side may close it.
pub(crate) struct Pipe<T> {
    queue: RefCell<VecDeque<T>>,
    closed: Cell<bool>,
    reader: RefCell<Option<Waker>>,
}

impl<T> Default for Pipe<T> {
    fn default() -> Self {
        Pipe { queue: RefCell::default(), closed: Cell::new(false), reader: RefCell::default() }
    }
}

impl<T> Pipe<T> {
    pub(crate) fn push(&self, item: T) {
        self.queue.borrow_mut().push_back(item);
        self.wake();
    }

    pub(crate) fn close(&self) {
        self.closed.set(true);
        self.wake();
    }

    fn wake(&self) {
        if let Some(waker) = self.reader.borrow_mut().take() {
            waker.wake();
        }
    }

    /// Returns the next item, or `None` once the pipe is closed. Queued items are then dropped, as on a reset.
    pub(crate) async fn next(&self) -> Option<T> {
        poll_fn(|context| {
            if self.closed.get() {
                return Poll::Ready(None);
            }
            if let Some(item) = self.queue.borrow_mut().pop_front() {
                return Poll::Ready(Some(item));
            }
            *self.reader.borrow_mut() = Some(context.waker().clone());
            Poll::Pending
        })
        .await
    }

    pub(crate) fn take_queued(&self, bound: usize) -> Vec<T> {
        let mut queue = self.queue.borrow_mut();
        let count = queue.len().min(bound);
        queue.drain(..count).collect()
    }
}

pub(super) struct Connection {
    exec: Exec,
    requests: Pipe<Segment>,
    responses: Pipe<Segment>,
    /// The host that opened the connection, and the host that accepted it.
    pub(super) ends: (Host, Host),
    network: Network,
    /// Whether one end has lost power, and so can't close the connection.
    pub(super) frozen: Cell<bool>,
    closed: Notify,
    /// `None` between the nodes of a cluster, which have their own protocol.
    fetches: RefCell<Option<FetchCheck>>,
}

#[derive(Clone)]
pub struct ClientEnd(Rc<Connection>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Opened,
    Accepted,
}

/// A node's end of a connection. `split` turns it into a receiving half and a sending half.
pub struct BrokerEnd(Rc<Connection>, Side);

/// A node's receiving half of a connection. The cell holds the time at which data last arrived.
struct Incoming(Rc<Connection>, Side, Rc<Cell<Duration>>);

/// A node's sending half.
struct Outgoing(Rc<Connection>, Side, BytesMut, SendBuffer);

impl Connection {
    pub(super) fn new(network: &Network, ends: (Host, Host)) -> Rc<Self> {
        Rc::new(Connection {
            exec: network.exec.clone(),
            requests: Pipe::default(),
            responses: Pipe::default(),
            ends,
            network: network.clone(),
            frozen: Cell::new(false),
            closed: Notify::default(),
            fetches: RefCell::default(),
        })
    }

    pub(super) fn client_end(self: &Rc<Self>) -> ClientEnd {
        ClientEnd(self.clone())
    }

    pub(super) fn end(self: &Rc<Self>, side: Side) -> BrokerEnd {
        BrokerEnd(self.clone(), side)
    }

    pub(super) fn is_open(&self) -> bool {
        !self.requests.closed.get()
    }

    async fn delay(&self) {
        self.exec.sleep(self.exec.micros(1, 150)).await;
    }

    pub(super) fn close(&self) {
        self.requests.close();
        self.responses.close();
        self.closed.notify();
    }

    /// The pipe from which a side receives.
    fn incoming(&self, side: Side) -> &Pipe<Segment> {
        match side {
            Side::Opened => &self.responses,
            Side::Accepted => &self.requests,
        }
    }

    /// The pipe to which a side sends.
    fn outgoing(&self, side: Side) -> &Pipe<Segment> {
        match side {
            Side::Opened => &self.requests,
            Side::Accepted => &self.responses,
        }
    }

    /// Waits for the next frame of a side. `None` means that the connection was closed. Neither frames nor the close
    /// arrive while the direction is cut.
    async fn next(&self, side: Side, progress_at: &Cell<Duration>) -> Option<Bytes> {
        let (opener, taker) = self.ends;
        let (from, to) = if side == Side::Opened { (taker, opener) } else { (opener, taker) };
        loop {
            let segment = self.incoming(side).next().await;
            match &segment {
                Some(segment) if segment.arrives_at.is_zero() => self.delay().await,
                Some(segment) => self.exec.sleep(segment.arrives_at.saturating_sub(self.exec.now())).await,
                None => {}
            }
            if segment.as_ref().is_some_and(|segment| segment.ends.is_none()) {
                if !self.network.is_cut(from, to) && !self.network.loses(from, to, usize::MAX) {
                    progress_at.set(self.exec.now());
                }
                continue;
            }
            let frame = segment.and_then(|segment| segment.ends);
            self.network.wait_until_open(from, to, side, frame.as_ref().map_or(0, Bytes::len)).await;
            return frame;
        }
    }

    /// Sends a node's frame. On a rate-limited link, waits until the rest of the frame fits into the send buffer.
    async fn send(&self, side: Side, frame: Bytes, buffer: &mut SendBuffer) -> Result<(), NetError> {
        let to = if side == Side::Opened { self.ends.1 } else { self.ends.0 };
        let mut left = frame.len();
        loop {
            let now = self.exec.now();
            let sent =
                self.network.state.links.borrow_mut().get_mut(&to).map(|link| link.send(&mut left, now));
            let Some(arrives_at) = sent else {
                self.outgoing(side).push(Segment::at_once(frame));
                return Ok(());
            };
            self.outgoing(side).push(Segment { arrives_at, ends: (left == 0).then(|| frame.clone()) });
            if let Some(room_at) = buffer.add(arrives_at).filter(|room_at| *room_at > now) {
                self.exec.sleep(room_at - now).await;
            }
            if self.outgoing(side).closed.get() {
                return Err(NetError::Closed);
            }
            if left == 0 {
                return Ok(());
            }
        }
    }
}

impl ClientEnd {
    pub fn send(&self, frame: Bytes) {
        self.0.requests.push(Segment::at_once(frame));
    }

    /// Waits for the next response. Returns `None` if the connection has ended.
    pub async fn receive(&self) -> Option<Bytes> {
        self.0.next(Side::Opened, &Cell::default()).await
    }

    /// Closes the connection. The broker sees a reset.
    pub fn close(&self) {
        self.0.close();
    }
}

impl BrokerEnd {
    /// Marks a connection that speaks the Kafka protocol.
    #[must_use]
    pub fn checking_fetches(self) -> Self {
        self.0.fetches.replace(Some(FetchCheck::default()));
        self
    }

    pub fn close(&self) {
        self.0.close();
    }
}

impl Stream for BrokerEnd {
    fn peer(&self) -> String {
        "client".to_owned()
    }

    fn local_ip(&self) -> Option<std::net::IpAddr> {
        None
    }

    fn watch(&self) -> Box<dyn PeerWatch> {
        Box::new(BrokerEnd(self.0.clone(), self.1))
    }

    fn split(self: Box<Self>) -> Halves {
        let incoming = Incoming(self.0.clone(), self.1, Rc::default());
        (Box::new(incoming), Box::new(Outgoing(self.0, self.1, BytesMut::new(), SendBuffer::default())))
    }
}

#[ringlog_io::async_trait(?Send)]
impl PeerWatch for BrokerEnd {
    async fn hung_up(&self) -> NetError {
        let BrokerEnd(connection, side) = self;
        connection.closed.until(|| connection.incoming(*side).closed.get()).await;
        // The close can't arrive while the network is cut. A closed pipe has no frames, so `next` only waits for the repair.
        connection.next(*side, &Cell::default()).await;
        NetError::Closed
    }

    // Always false: a simulated connection has unlimited buffers, so a close is never stuck behind unread data.
    fn has_backlog(&self) -> bool {
        false
    }
}

#[ringlog_io::async_trait(?Send)]
impl FrameReader for Incoming {
    async fn next(&mut self, bytes_max: usize, idle: Duration) -> Result<Bytes, NetError> {
        let arrival = async { self.0.next(self.1, &self.2).await.ok_or(NetError::Closed) };
        let silence = async {
            loop {
                let began = self.0.exec.now();
                self.0.exec.sleep(idle).await;
                if self.2.get() <= began {
                    return Err(NetError::TimedOut);
                }
            }
        };
        // Simulated clients don't expect a broker to close their idle connections.
        let frame = if self.1 == Side::Opened {
            futures_lite::future::or(arrival, silence).await
        } else {
            arrival.await
        }?;
        assert!(frame.len() <= bytes_max, "simulated frames are small");
        if let (Side::Accepted, Some(check)) = (self.1, &mut *self.0.fetches.borrow_mut()) {
            check.note_request(&frame);
        }
        Ok(frame)
    }

    fn frame_start(&self) -> Duration {
        self.0.exec.now()
    }

    fn report_progress(&mut self, at: Rc<Cell<Duration>>) {
        self.2 = at;
    }

    fn peer_certificate(&self) -> Option<Vec<u8>> {
        None
    }

    // The simulated network has no connection limits.
    fn set_login_pending(&mut self, _: bool) {}

    fn bill_to(&mut self, _: ringlog_base::memory::Holder) {}
}

#[ringlog_io::async_trait(?Send)]
impl FrameWriter for Outgoing {
    async fn send(&mut self, pieces: &mut Vec<Bytes>) -> Result<(), NetError> {
        pieces.drain(..).for_each(|piece| self.2.extend_from_slice(&piece));
        self.0.delay().await;
        while let Some(head) = self.2.first_chunk::<4>() {
            let len = usize::try_from(u32::from_be_bytes(*head)).expect("fits");
            if self.2.len() < 4 + len {
                break;
            }
            let frame = self.2.split_to(4 + len).freeze().slice(4..);
            if let (Side::Accepted, Some(check)) = (self.1, &mut *self.0.fetches.borrow_mut()) {
                check.check_response(&frame);
            }
            self.0.send(self.1, frame, &mut self.3).await?;
        }
        Ok(())
    }

    // Only the load generator asks, which isn't simulated.
    fn has_waited(&self) -> bool {
        false
    }

    fn close(&mut self) {
        self.0.close();
    }
}

impl Drop for Outgoing {
    fn drop(&mut self) {
        // An accepted connection is closed by the task that serves it, or when its process ends.
        if self.1 == Side::Opened && !self.0.frozen.get() {
            self.0.close();
        }
    }
}
