//! Turns off TCP pacing for connections within the machine.
//!
//! BBR, the default congestion control of some systems, sends data at times set by a timer. That is useful over long
//! distances. On loopback there is nothing to gain, and the timers take a third of the CPU time of a bulk read. A paced
//! connection stays paced even if its congestion control is changed later, so it has to start without pacing.

use socket2::{SockRef, Socket};
use std::net::IpAddr;
use std::os::fd::OwnedFd;

/// A congestion control that every kernel has, that needs no privileges and that doesn't pace.
const UNPACED: &[u8] = b"reno";

/// Names of pacing congestion controls begin with this.
const PACED_PREFIX: &[u8] = b"bbr";

/// The original congestion control of a listener, if it was replaced because it paces.
pub(super) struct PacingOverride(Option<Vec<u8>>);

impl PacingOverride {
    /// Makes connections accepted by `listener` start without pacing.
    pub(super) fn apply(listener: &Socket) -> PacingOverride {
        PacingOverride(disable_pacing(listener))
    }

    /// Restores the original congestion control of a connection from another machine.
    pub(super) fn restore_unless_loopback(&self, connection: &OwnedFd) {
        let PacingOverride(Some(original)) = self else { return };
        let connection = SockRef::from(connection);
        let peer = connection.peer_addr().ok().and_then(|peer| peer.as_socket());
        // A route may specify its own congestion control algorithm. Replace only the algorithm that `apply` has set.
        if !peer.is_some_and(|peer| is_loopback(peer.ip())) && congestion_control(&connection) == UNPACED {
            let _ = connection.set_tcp_congestion(original);
        }
    }
}

/// Makes a new connection start without pacing if it leads to this machine.
pub(super) fn disable_for_loopback(connection: &Socket, to: IpAddr) {
    if is_loopback(to) {
        disable_pacing(connection);
    }
}

fn is_loopback(address: IpAddr) -> bool {
    address.to_canonical().is_loopback()
}

/// Replaces a pacing congestion control and returns its name. If the kernel refuses, the socket works too, only more
/// slowly.
fn disable_pacing(socket: &Socket) -> Option<Vec<u8>> {
    let original = congestion_control(socket);
    (original.starts_with(PACED_PREFIX) && socket.set_tcp_congestion(UNPACED).is_ok()).then_some(original)
}

/// The name of a socket's congestion control, without the kernel's padding of zeros.
fn congestion_control(socket: &Socket) -> Vec<u8> {
    let mut name = socket.tcp_congestion().unwrap_or_default();
    name.truncate(name.iter().position(|byte| *byte == 0).unwrap_or(name.len()));
    name
}

#[cfg(test)]
mod tests {
    use super::*;
    use socket2::{Domain, Type};

    fn socket() -> Socket {
        Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket")
    }

    #[test]
    fn pacing_is_disabled_for_loopback_only() {
        for (usual, within) in [("bbr", "reno"), ("cubic", "cubic"), ("reno", "reno")] {
            let (near, far) = (socket(), socket());
            // Not every kernel has all of these congestion controls.
            if near.set_tcp_congestion(usual.as_bytes()).is_err() {
                continue;
            }
            far.set_tcp_congestion(usual.as_bytes()).expect("as before");
            disable_for_loopback(&near, "127.0.0.2".parse().expect("an address"));
            disable_for_loopback(&far, "192.0.2.1".parse().expect("an address"));
            assert_eq!((congestion_control(&near), congestion_control(&far)), (within.into(), usual.into()));
        }
    }

    #[test]
    fn a_remote_connection_gets_the_original_congestion_control() {
        let listener = socket();
        // Without BBR, the kernel's default must stay as it is.
        let is_paced = listener.set_tcp_congestion(b"bbr").is_ok();
        let original = congestion_control(&listener);
        let pacing = PacingOverride::apply(&listener);
        assert_eq!(congestion_control(&listener), if is_paced { UNPACED } else { &original });
        // A socket without a peer doesn't count as connected to this machine.
        let connection = OwnedFd::from(listener);
        pacing.restore_unless_loopback(&connection);
        assert_eq!(congestion_control(&SockRef::from(&connection)), original);
    }
}
