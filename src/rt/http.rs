//! An HTTP client that fetches admin pages from a running broker, for CLI commands and the load generator.
//! `ringlog_http` serves the pages.
#![expect(clippy::disallowed_types, reason = "no shard runs on the threads that request pages")]

use super::TlsClientConfig;
use rustls::{ClientConnection, StreamOwned};
use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

/// How long a client waits for each part of a response: the broker may hang.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit for a connection to each address of a host.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum size of a response, so that an unrelated server at the address can't exhaust this process's memory.
const RESPONSE_BYTES_MAX: u64 = 256 << 20;

/// The credentials to use if a broker refuses a page without a login.
#[derive(Clone, Default)]
pub struct PageLogin {
    pub tls: Option<TlsClientConfig>,
    /// The value of the header `Authorization`.
    pub authorization: Option<String>,
    /// Set for SCRAM, which normally never sends the password. Without TLS, the header is then sent only over loopback.
    pub is_secret: bool,
}

impl PageLogin {
    /// Restricts this login for use with a guessed broker address. Any program may listen there, so a password is sent
    /// only over TLS.
    #[must_use]
    pub fn for_guessed_address(self) -> Self {
        if self.tls.is_some() { self } else { PageLogin::default() }
    }
}

/// Requests a page from a broker. `broker` is the HOST:PORT or URL of its `admin.listen`, or the path of `admin.sock`
/// in its data directory. `timeout` limits the wait for each part of the response.
///
/// # Errors
/// No process listens there, the response takes too long, or the page doesn't exist or is refused.
pub fn get_page(broker: &str, page: &str, login: &PageLogin, timeout: Duration) -> io::Result<String> {
    let (scheme, rest) = broker.split_once("://").unwrap_or(("", broker));
    if scheme.is_empty() && (broker.contains('/') || !broker.contains(':')) {
        return get_over_unix(Path::new(broker), page, timeout);
    }
    let address = rest.split('/').next().unwrap_or_default();
    if scheme != "https" {
        let can_log_in = login.tls.is_some() || login.authorization.is_some();
        match request_page(connect(address, timeout)?, page, None) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied && can_log_in => {}
            outcome => return outcome,
        }
    } else if login.tls.is_none() {
        return Err(io::Error::other("https needs a trust store in the settings for TLS"));
    }
    let (socket, authorization) = (connect(address, timeout)?, login.authorization.as_deref());
    let Some(tls) = &login.tls else {
        let may_send = !login.is_secret || socket.peer_addr()?.ip().is_loopback();
        return request_page(socket, page, authorization.filter(|_| may_send));
    };
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let name = host.to_owned().try_into().map_err(io::Error::other)?;
    let session = ClientConnection::new(tls.client_config(), name).map_err(io::Error::other)?;
    request_page(StreamOwned::new(session, socket), page, authorization)
}

/// Requests a page over a Unix socket and returns its body.
///
/// # Errors
/// No process listens on the socket, or the page doesn't exist. The status 503 is an error of the kind `ResourceBusy`.
pub fn get_page_unix(path: &Path, page: &str) -> io::Result<String> {
    get_over_unix(path, page, RESPONSE_TIMEOUT)
}

fn get_over_unix(path: &Path, page: &str, timeout: Duration) -> io::Result<String> {
    let socket = UnixStream::connect(path)?;
    socket.set_read_timeout(Some(timeout))?;
    request_page(socket, page, None)
}

/// Tries the addresses of the host in turn.
fn connect(address: &str, timeout: Duration) -> io::Result<TcpStream> {
    let mut failed = io::ErrorKind::NotFound.into();
    for address in address.to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, CONNECT_TIMEOUT) {
            Ok(socket) => {
                socket.set_read_timeout(Some(timeout))?;
                return Ok(socket);
            }
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

/// Sends an HTTP/1.0 request, so that the server closes the connection after the response.
fn request_page(
    mut socket: impl Read + Write,
    page: &str,
    authorization: Option<&str>,
) -> io::Result<String> {
    let headers = authorization.map(|value| format!("Authorization: {value}\r\n")).unwrap_or_default();
    socket.write_all(format!("GET {page} HTTP/1.0\r\n{headers}\r\n").as_bytes())?;
    let mut response = String::new();
    socket.take(RESPONSE_BYTES_MAX).read_to_string(&mut response)?;
    let status = response.lines().next().unwrap_or("no answer");
    match status.split(' ').nth(1).zip(response.split_once("\r\n\r\n")) {
        Some(("200", (_, body))) => Ok(body.to_owned()),
        Some(("401" | "403", (_, body))) => {
            let reason =
                body.lines().next().unwrap_or(status).trim_end_matches('.').replace(char::is_control, " ");
            Err(io::Error::new(io::ErrorKind::PermissionDenied, reason))
        }
        Some(("503", _)) => Err(io::Error::new(io::ErrorKind::ResourceBusy, status.to_owned())),
        _ => Err(io::Error::other(status.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A connection with a canned response.
    struct Canned(io::Cursor<&'static str>, Vec<u8>);

    impl Read for Canned {
        fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
            self.0.read(into)
        }
    }

    impl Write for Canned {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.1.write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn get(response: &'static str) -> Result<String, String> {
        let socket = Canned(io::Cursor::new(response), Vec::new());
        request_page(socket, "/numbers", None).map_err(|error| error.to_string())
    }

    #[test]
    fn only_a_page_that_exists_has_a_body() {
        assert_eq!(get("HTTP/1.0 200 OK\r\ncontent-length: 3\r\n\r\n42\n"), Ok("42\n".to_owned()));
        assert_eq!(get("HTTP/1.1 404 Not Found\r\n\r\n200"), Err("HTTP/1.1 404 Not Found".to_owned()));
        assert_eq!(get(""), Err("no answer".to_owned()));
    }
}
