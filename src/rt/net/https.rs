//! Fetches documents from external servers. The calls block, so only helper threads and commands may make them
//! (`docs/internals/design/security.md`).

use super::tls::client_conf::TlsClientConfig;
use super::tls::key_stores::KeyStore;
use std::io::Read;
use std::time::Duration;

/// Limits on the time and memory that one fetch may take.
#[derive(Clone, Copy, Debug)]
pub struct FetchLimits {
    pub bytes_max: u64,
    /// Time limit for the whole fetch, from the name lookup to the last byte.
    pub time_max: Duration,
}

/// A client for one server, which keeps its connection between requests. Redirects aren't followed, because they could
/// lead anywhere. The variables for proxies mean what they mean to curl.
#[derive(Clone)]
pub struct HttpClient {
    client: reqwest::blocking::Client,
    limits: FetchLimits,
}

impl HttpClient {
    /// Creates a client for the server of this URL. With https, the server's certificate must be issued by a CA that
    /// this machine trusts or that is in `trust_store`.
    ///
    /// # Errors
    /// The URL or the trust store is invalid.
    pub fn new(url: &str, trust_store: Option<&KeyStore>, limits: FetchLimits) -> Result<Self, String> {
        Self::build(url, http_tls(true, trust_store)?, limits)
    }

    /// Like `new`, with the authorities and the certificate of a Kafka client.
    ///
    /// # Errors
    /// The URL is invalid.
    pub fn with_tls(url: &str, tls: &TlsClientConfig, limits: FetchLimits) -> Result<Self, String> {
        Self::build(url, (*tls.client_config()).clone(), limits)
    }

    fn build(url: &str, tls: rustls::ClientConfig, limits: FetchLimits) -> Result<Self, String> {
        let client = reqwest::blocking::Client::builder()
            .tls_backend_preconfigured(tls)
            .redirect(reqwest::redirect::Policy::none())
            .build();
        Ok(HttpClient { client: client.map_err(|error| format!("{url}: {}", causes(&error)))?, limits })
    }

    /// Returns the status and the body of the response. The body is `None` if it exceeds the limit. `authorization` is
    /// the value of the header `Authorization`.
    ///
    /// # Errors
    /// A message that says why no complete response has arrived.
    pub fn send(
        &self,
        method: &str,
        url: &str,
        authorization: Option<&str>,
        json: Option<&str>,
    ) -> Result<(u16, Option<Vec<u8>>), String> {
        let FetchLimits { bytes_max, time_max } = self.limits;
        let method = method.parse().map_err(|error| causes(&error))?;
        let (mut request, mut body) = (self.client.request(method, url).timeout(time_max), Vec::new());
        if let Some(json) = json {
            request = request.header("content-type", "application/json").body(json.to_owned());
        }
        if let Some(value) = authorization {
            request = request.header("authorization", value);
        }
        let response = request.send().map_err(|error| causes(&error.without_url()))?;
        let status = response.status().as_u16();
        response.take(bytes_max + 1).read_to_end(&mut body).map_err(|error| causes(&error))?;
        Ok((status, (body.len() as u64 <= bytes_max).then_some(body)))
    }
}

/// The TLS configuration of all outgoing HTTPS. It checks certificates by the same rules as our Kafka clients.
///
/// # Errors
/// The trust store is invalid.
pub fn http_tls(
    trusts_machine: bool,
    trust_store: Option<&KeyStore>,
) -> Result<rustls::ClientConfig, String> {
    let mut trusted =
        if trusts_machine { KeyStore::of_machine().trusted().unwrap_or_default() } else { Vec::new() };
    trusted.extend(trust_store.map(KeyStore::trusted).transpose()?.into_iter().flatten());
    TlsClientConfig::trusting(trusted).map(|it| (*it.client_config()).clone())
}

/// The innermost cause. The outer error only says that the request failed.
fn causes(error: &dyn std::error::Error) -> String {
    std::iter::successors(Some(error), |it| it.source()).last().unwrap_or(error).to_string()
}

/// Fetches a document with an `HttpClient` of its own, and only over HTTPS.
///
/// # Errors
/// A message for the operator that says why the fetch failed.
pub fn get_https(url: &str, trust_store: Option<&KeyStore>, limits: FetchLimits) -> Result<Vec<u8>, String> {
    if !url.starts_with("https://") {
        return Err(format!("{url}: must begin with https://"));
    }
    let response = HttpClient::new(url, trust_store, limits)?.send("GET", url, None, None);
    match response.map_err(|why| format!("{url}: {why}"))? {
        (200, Some(body)) => Ok(body),
        (200, None) => Err(format!("{url}: the response exceeds the limit of {} bytes", limits.bytes_max)),
        (status, _) => Err(format!("{url}: the server responds with status {status}")),
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_types, reason = "the test runs the server")]
mod tests {
    use super::super::tls::conf::{TlsConfig, TlsSources};
    use super::*;
    use rcgen::{CertificateParams, KeyPair};
    use rustls::{ServerConnection, StreamOwned};
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    const LIMITS: FetchLimits = FetchLimits { bytes_max: 10, time_max: crate::testing::WAIT_MAX };

    fn certificate() -> KeyStore {
        let key = KeyPair::generate().unwrap();
        let certificate =
            CertificateParams::new(["localhost".to_owned()]).unwrap().self_signed(&key).unwrap();
        let bytes = format!("{}{}", key.serialize_pem(), certificate.pem()).into_bytes();
        KeyStore::from_bytes("server.pem", bytes)
    }

    /// Fetches from a test server that sends the given response. If the response is empty, the server sends nothing.
    fn fetch(
        response: &'static str,
        own: &KeyStore,
        trusted: &KeyStore,
        limits: FetchLimits,
    ) -> Result<Vec<u8>, String> {
        let sources = TlsSources {
            key_store: own,
            trust_store: None,
            requires_certificate: false,
            versions: (true, true),
        };
        let config = TlsConfig::new(&sources).unwrap().server_config();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let url = format!("https://localhost:{}/keys", address.port());
        let serve = || {
            let (socket, _) = listener.accept().unwrap();
            let mut stream = StreamOwned::new(ServerConnection::new(config).unwrap(), socket);
            let mut request = [0; 1024];
            // The client may have refused the certificate.
            let Ok(length) = stream.read(&mut request) else { return };
            assert!(length == 0 || request.starts_with(b"GET /keys HTTP/1.1\r\n"));
            if response.is_empty() {
                let _ = stream.read(&mut request);
            }
            let _ = stream.write_all(response.as_bytes());
            stream.conn.send_close_notify();
            let _ = stream.flush();
        };
        std::thread::scope(|scope| {
            scope.spawn(serve);
            let found = get_https(&url, Some(trusted), limits);
            // The client's time may have run out before it connected, and then the server still waits.
            drop(TcpStream::connect(address).unwrap());
            found
        })
    }

    #[test]
    fn only_a_complete_document_from_a_trusted_server_is_accepted() {
        let (own, other) = (certificate(), certificate());
        let good = "HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nkeys";
        assert_eq!(fetch(good, &own, &own, LIMITS), Ok(b"keys".to_vec()));
        assert!(fetch(good, &own, &other, LIMITS).is_err_and(|why| why.contains("certificate")));
        for (response, why) in [
            ("HTTP/1.1 200 OK\r\ncontent-length: 11\r\n\r\n01234567890", "limit"),
            ("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\nb\r\n01234567890\r\n0\r\n\r\n", "limit"),
            ("HTTP/1.1 302 Found\r\nlocation: https://localhost/\r\ncontent-length: 0\r\n\r\n", "302"),
            ("HTTP/1.1 500 Oh\r\ncontent-length: 0\r\n\r\n", "500"),
            ("HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nkeys", ""),
        ] {
            let found = fetch(response, &own, &own, LIMITS);
            assert!(found.as_ref().is_err_and(|error| error.contains(why)), "{response}: {found:?}");
        }
        let impatient = FetchLimits { time_max: Duration::from_millis(300), ..LIMITS };
        assert!(fetch("", &own, &own, impatient).is_err_and(|why| why.contains("timed out")));
        assert!(get_https("http://localhost:1/", None, LIMITS).is_err_and(|why| why.contains("https")));
    }
}
