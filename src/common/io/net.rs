//! Connections to clients and to other nodes, as sequences of frames.

use async_trait::async_trait;
use bytes::Bytes;
use ringlog_base::memory::Holder;
use std::cell::Cell;
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

/// Whether a connection to another node is encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encryption {
    None,
    /// The connection uses TLS, with the certificate that this node shows to other nodes.
    Tls,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NetError {
    /// The peer closed the connection, cleanly or not.
    Closed,
    /// A frame's length is negative or above the limit. Nothing was allocated for it.
    FrameLength(i32),
    /// Nothing arrived within the idle time, or a frame that had begun made no progress.
    TimedOut,
    /// The shard's memory for received data was used up and didn't become available in time.
    Budget,
    /// The connection was closed to make room for other clients, because its client hadn't authenticated or its user had
    /// the most connections.
    Evicted,
    /// The TLS handshake failed, or encrypted data was damaged. The text has the details.
    Tls(String),
    /// The host doesn't exist, or connecting has failed or taken too long. The text has the details.
    Unreachable(String),
    /// The host of another node has answered that nothing listens at the address. The text has the details.
    Refused(String),
}

impl fmt::Display for NetError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NetError::Closed => f.write_str("closed by the peer"),
            NetError::FrameLength(length) if begins_tls(*length) => {
                f.write_str("the peer uses TLS, and this side doesn't")
            }
            NetError::FrameLength(length) => write!(f, "a frame claims {length} bytes"),
            NetError::TimedOut => f.write_str("no data arrived in time"),
            NetError::Budget => f.write_str("the request has found no memory in time; raise memory.bytes"),
            NetError::Evicted => f.write_str("other clients need the room of this connection"),
            NetError::Tls(why) => write!(f, "TLS failed: {why}"),
            NetError::Unreachable(why) | NetError::Refused(why) => write!(f, "unreachable: {why}"),
        }
    }
}

/// Whether a frame's length field is really the start of a TLS record: a record type and the version 3.x (RFC 8446,
/// section 5.1).
fn begins_tls(length: i32) -> bool {
    matches!(length.to_be_bytes(), [20..=23, 3, 0..=4, _])
}

pub type Halves = (Box<dyn FrameReader>, Box<dyn FrameWriter>);

/// A connection before it is split into its halves.
pub trait Stream {
    /// The peer's address, for logs and quotas.
    fn peer(&self) -> String;

    /// The address of this machine at which the connection has arrived. `None` if it isn't known.
    fn local_ip(&self) -> Option<std::net::IpAddr>;

    /// A handle that observes the peer while the connection isn't read.
    fn watch(&self) -> Box<dyn PeerWatch>;

    /// Splits the connection. Two tasks of the same shard may use the halves.
    fn split(self: Box<Self>) -> Halves;
}

/// The receiving half. Returns whole frames, without their 4-byte length.
#[async_trait(?Send)]
pub trait FrameReader {
    /// Returns the next frame, of at most `bytes_max` bytes. It shares the receive buffer. `idle` limits the wait for
    /// the frame's first byte. How fast the rest must arrive is up to the implementation.
    ///
    /// # Errors
    /// The connection can't be used any more.
    async fn next(&mut self, bytes_max: usize, idle: Duration) -> Result<Bytes, NetError>;

    /// When the first byte of the last frame was received, as measured by `Runtime::turn_start`.
    fn frame_start(&self) -> Duration;

    /// From now on, sets `at` to `Runtime::turn_start` whenever a part of a large frame arrives. A caller can then tell a
    /// slow network from a dead one.
    fn report_progress(&mut self, at: Rc<Cell<Duration>>);

    /// The certificate with which the peer has authenticated, in DER. `None` before the first frame, without TLS, or if
    /// the peer has none.
    fn peer_certificate(&self) -> Option<Vec<u8>>;

    /// Sets whether the client still has to log in. Until it has, the connection may be closed with `Evicted`. A client
    /// in its TLS handshake counts as not logged in even without this call.
    fn set_login_pending(&mut self, is_pending: bool);

    /// Counts a client's connection, and the memory of its next frames, towards the share of a user. If there are too
    /// many connections, the user who has the most loses one, which may be this connection.
    fn bill_to(&mut self, user: Holder);

    /// Marks the connection as one that carries records. New connections go to shards with few of these.
    fn set_busy(&mut self) {}
}

/// Observes the peer of a connection without reading from it.
#[async_trait(?Send)]
pub trait PeerWatch {
    /// Completes when the peer has stopped sending for good, or the connection has ended. Returns the reason. Frames
    /// that the peer sent before may still be read.
    async fn hung_up(&self) -> NetError;

    /// Whether so many received bytes are unread that the peer may be unable to send more. A hang-up travels behind the
    /// peer's data, so `hung_up` can't see it then.
    fn has_backlog(&self) -> bool;
}

/// The sending half.
#[async_trait(?Send)]
pub trait FrameWriter {
    /// Sends the pieces in order and empties the list. The data is not copied into one buffer first.
    ///
    /// # Errors
    /// The connection can't be used any more.
    async fn send(&mut self, pieces: &mut Vec<Bytes>) -> Result<(), NetError>;

    /// Whether the last `send` found the socket buffer full. If not, any delay was caused by other tasks of this shard.
    fn has_waited(&self) -> bool;

    /// Closes the connection in both directions. The reader's `next` then returns `Closed`.
    fn close(&mut self);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_uses_tls_is_recognized() {
        // The beginnings of a ClientHello, and of the alert that ends a handshake.
        for record in [[22, 3, 1, 2], [21, 3, 3, 0]] {
            let error = NetError::FrameLength(i32::from_be_bytes(record));
            assert_eq!(error.to_string(), "the peer uses TLS, and this side doesn't");
        }
        assert_eq!(NetError::FrameLength(200_000_000).to_string(), "a frame claims 200000000 bytes");
    }
}
