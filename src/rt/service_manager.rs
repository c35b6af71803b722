//! Reports this process's state to the service manager that started it, such as systemd. The protocol is described in
//! `sd_notify(3)`: datagrams with lines of the form NAME=VALUE.

use std::ffi::OsStr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// The environment variable that has the address of the service manager's socket.
pub const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";

/// A connection to the service manager. If the process has no service manager, messages are dropped.
#[derive(Debug)]
pub struct ServiceManager {
    socket: Option<(UnixDatagram, SocketAddr)>,
}

impl ServiceManager {
    /// Takes the value of `NOTIFY_SOCKET`: a path, or an abstract name that begins with `@`. Other kinds of address are
    /// ignored, because they lead to other machines.
    #[must_use]
    pub fn new(address: Option<&OsStr>) -> Self {
        let address = address.and_then(|address| match address.as_bytes() {
            [b'@', name @ ..] => SocketAddr::from_abstract_name(name).ok(),
            [b'/', ..] => SocketAddr::from_pathname(address).ok(),
            _ => None,
        });
        let socket = address.and_then(|address| {
            let socket = UnixDatagram::unbound().ok()?;
            // A shard must not wait for the service manager.
            socket.set_nonblocking(true).ok()?;
            Some((socket, address))
        });
        ServiceManager { socket }
    }

    /// Reports that the process has started and is serving.
    pub fn ready(&self, status: &str) {
        self.send(&format!("READY=1\nSTATUS={status}"));
    }

    /// Reports that the process is shutting down.
    pub fn stopping(&self, status: &str) {
        self.send(&format!("STOPPING=1\nSTATUS={status}"));
    }

    /// Sets the status line that `systemctl status` shows.
    pub fn status(&self, status: &str) {
        self.send(&format!("STATUS={status}"));
    }

    fn send(&self, message: &str) {
        if let Some((socket, address)) = &self.socket {
            // Errors are ignored, because the broker works without its service manager.
            let _ = socket.send_to_addr(message.as_bytes(), address);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Scratch;

    /// Sends all messages and returns what arrives.
    fn received(listening: &UnixDatagram, address: &OsStr) -> Vec<String> {
        let manager = ServiceManager::new(Some(address));
        manager.status("starting");
        manager.ready("serving");
        manager.stopping("writing");
        let mut buffer = [0; 100];
        let mut next = || {
            let length = listening.recv(&mut buffer).unwrap();
            String::from_utf8(buffer[..length].to_vec()).unwrap()
        };
        (0..3).map(|_| next()).collect()
    }

    #[test]
    fn messages_arrive_at_paths_and_abstract_names() {
        let expected = ["STATUS=starting", "READY=1\nSTATUS=serving", "STOPPING=1\nSTATUS=writing"];
        let scratch = Scratch::new("notify");
        let path = scratch.0.join("socket");
        assert_eq!(received(&UnixDatagram::bind(&path).unwrap(), path.as_os_str()), expected);
        let name = format!("ringlog-notify-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(name.as_bytes()).unwrap();
        let listening = UnixDatagram::bind_addr(&address).unwrap();
        assert_eq!(received(&listening, OsStr::new(&format!("@{name}"))), expected);
    }

    #[test]
    fn without_a_service_manager_nothing_happens() {
        for address in
            [None, Some(OsStr::new("")), Some(OsStr::new("vsock:2:1")), Some(OsStr::new("/no/such"))]
        {
            ServiceManager::new(address).ready("serving");
        }
    }
}
