//! Passes accepted connections from the accepting thread to this shard.

use super::admission::{ConnectionPermit, ListenerId};
use super::tls::conf::TlsConfig;
use crate::local::AutoResetEvent;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::mpsc::Receiver;

/// A new connection.
pub(super) struct Accepted {
    pub(super) socket: OwnedFd,
    /// The listener's TLS configuration; `None` without TLS.
    pub(super) tls: Option<TlsConfig>,
    /// Counts the client towards the connection limits. `None` for a connection from another node.
    pub(super) permit: Option<ConnectionPermit>,
    pub(super) seat: Option<super::dealer::Seat>,
}

/// A message from the accepting thread to a shard.
pub(super) enum AcceptEvent {
    /// The socket is listening: clients can connect from now on.
    Listening,
    Connection(Accepted),
    /// A connection was closed at once, because its address already has this many connections.
    AddressLimit(IpAddr, u32),
    /// A new connection has to wait, because the broker or the listener has reached a connection limit.
    Delayed,
    /// A connection limit is reached, so the shard should disconnect unauthenticated clients of this listener, or with
    /// `None` of any listener.
    MakeRoom(Option<ListenerId>),
    /// A connection was closed at once because the remaining file descriptors are reserved for other uses.
    DescriptorsReserved,
    /// A connection could not be accepted: no file descriptors or no memory left.
    AcceptFailed(io::Error),
    /// The socket can't listen on its address.
    ListenFailed(io::Error),
}

/// The shard's queues of accepted connections, one per listener.
#[derive(Default)]
pub(crate) struct AcceptQueues(RefCell<Vec<Rc<AcceptQueue>>>);

/// The events that one listener's accepting thread has sent to this shard.
pub(super) struct AcceptQueue {
    events: Receiver<AcceptEvent>,
    queue: RefCell<VecDeque<AcceptEvent>>,
    received: AutoResetEvent,
}

impl AcceptQueues {
    /// Registers the channel from a listener's thread.
    pub(super) fn add(&self, events: Receiver<AcceptEvent>) -> Rc<AcceptQueue> {
        let (pending, received) = (RefCell::default(), AutoResetEvent::default());
        let queue = Rc::new(AcceptQueue { events, queue: pending, received });
        self.0.borrow_mut().push(Rc::clone(&queue));
        queue
    }

    /// Receives all pending messages; true if there were any.
    pub(crate) fn receive(&self) -> bool {
        self.0.borrow().iter().fold(false, |any, queue| queue.receive() | any)
    }
}

impl AcceptQueue {
    fn receive(&self) -> bool {
        let mut queue = self.queue.borrow_mut();
        let before = queue.len();
        queue.extend(self.events.try_iter());
        let any = queue.len() > before;
        if any {
            self.received.set();
        }
        any
    }

    pub(super) async fn next(&self) -> AcceptEvent {
        loop {
            let next = self.queue.borrow_mut().pop_front();
            match next {
                Some(event) => return event,
                None => self.received.wait().await,
            }
        }
    }
}
