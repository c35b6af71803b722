//! Requests to the servers of a registry, over HTTP or HTTPS.

use crate::client::Refusal;
use crate::registry::{SCHEMA_BYTES_MAX, Servers};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringlog_conf::SchemaRegistrySettings;
use ringlog_rt::{FetchLimits, HttpClient, KeyStore, PageLogin};
use std::net::IpAddr;
use std::time::{Duration, Instant};

pub(crate) const DECODING_LIMITS: FetchLimits =
    FetchLimits { bytes_max: SCHEMA_BYTES_MAX as u64, time_max: Duration::from_secs(3) };

/// A status, and the body unless it is too large.
type Response = (u16, Option<Vec<u8>>);

/// How to reach a registry.
#[derive(Clone)]
pub struct RegistryAccess {
    pub settings: SchemaRegistrySettings,
    pub brokers: BrokerLogin,
}

impl From<SchemaRegistrySettings> for RegistryAccess {
    fn from(settings: SchemaRegistrySettings) -> Self {
        RegistryAccess { settings, brokers: BrokerLogin::default() }
    }
}

/// The login that a command has for its brokers. A registry on one of their hosts gets it if it refuses to work without.
#[derive(Clone, Default)]
pub struct BrokerLogin {
    /// Each is HOST:PORT.
    pub bootstrap: Vec<String>,
    pub login: PageLogin,
}

const LOOPBACK: &str = "localhost";

/// The host of a URL or of HOST:PORT. All loopback addresses are one host.
fn host_of(address: &str) -> String {
    let rest = address.split_once("://").map_or(address, |(_, rest)| rest);
    let host = match rest.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => rest.split([':', '/']).next(),
    };
    let host = host.unwrap_or_default();
    if host.parse().is_ok_and(|it: IpAddr| it.is_loopback()) {
        LOOPBACK.to_owned()
    } else {
        host.to_lowercase()
    }
}

impl BrokerLogin {
    fn has_host(&self, url: &str) -> bool {
        self.bootstrap.iter().any(|address| host_of(address) == host_of(url))
    }

    /// A password crosses a network unencrypted only if it does so on its way to the brokers too.
    fn authorization_for(&self, url: &str) -> Option<String> {
        let is_public = self.login.tls.is_none() && !self.login.is_secret;
        let is_safe = url.starts_with("https:") || host_of(url) == LOOPBACK || is_public;
        if self.has_host(url) && is_safe { self.login.authorization.clone() } else { None }
    }
}

#[derive(Clone)]
pub(crate) struct HttpServers {
    /// The first of its URLs is that of the server to ask next.
    settings: SchemaRegistrySettings,
    brokers: BrokerLogin,
    limits: FetchLimits,
    /// The client of the first server, and the header `Authorization` for it.
    connection: Option<(HttpClient, Option<String>)>,
}

impl HttpServers {
    pub(crate) fn new(RegistryAccess { settings, brokers }: RegistryAccess, limits: FetchLimits) -> Self {
        HttpServers { settings, brokers, limits, connection: None }
    }

    /// Asks the servers in turn, so a request must do no harm if it arrives twice.
    pub(crate) fn send(&mut self, method: &str, path: &str, json: Option<&str>) -> Result<Response, String> {
        let mut notes = Vec::new();
        for _ in 0..self.settings.urls.len() {
            match self.ask_first(method, path, json) {
                Ok(response) => return Ok(response),
                Err(why) => notes
                    .push(format!("The schema registry at {} can't be used: {why}.", self.settings.urls[0])),
            }
            self.disconnect();
            self.settings.urls.rotate_left(1);
        }
        Err(notes.join(" "))
    }

    fn ask_first(&mut self, method: &str, path: &str, json: Option<&str>) -> Result<Response, String> {
        let SchemaRegistrySettings { urls, user_info, trust_store } = &self.settings;
        let (url, is_new) = (&urls[0], self.connection.is_none());
        let (client, authorization) = match &mut self.connection {
            Some(connection) => connection,
            none => {
                let trust_store = trust_store.as_ref().map(KeyStore::read_trust_store).transpose()?;
                let authorization =
                    user_info.as_ref().map(|it| format!("Basic {}", STANDARD.encode(it.as_bytes())));
                none.insert((HttpClient::new(url, trust_store.as_ref(), self.limits)?, authorization))
            }
        };
        let target = format!("{url}{path}");
        let mut response = client.send(method, &target, authorization.as_deref(), json);
        // A broker's listener has the cluster's certificate, and may demand the client's.
        if let (true, Err(_) | Ok((401, _)), Some(tls)) = (is_new, &response, &self.brokers.login.tls)
            && url.starts_with("https:")
            && self.brokers.has_host(url)
        {
            let own = HttpClient::with_tls(url, tls, self.limits)?;
            if let Ok(answer) = own.send(method, &target, authorization.as_deref(), json) {
                (*client, response) = (own, Ok(answer));
            }
        }
        if let (Ok((401, _)), None, Some(own)) =
            (&response, &authorization, self.brokers.authorization_for(url))
        {
            response = client.send(method, &target, Some(authorization.insert(own)), json);
        }
        match response? {
            (401, _) if authorization.is_some() => Err("it rejects the user or the password".to_owned()),
            (401, _) => Err(format!("it needs a login; set {}", SchemaRegistrySettings::USER_INFO)),
            (status @ 300..=399, _) => Err(format!("it redirects (status {status}), which isn't followed")),
            // Registries send 500 for single schemas too, so that status must not keep the others from being read.
            (status @ (429 | 502..), body) => {
                let cause = Refusal::message_in(&body.unwrap_or_default());
                let cause = cause.map(|it| format!(" ({})", it.trim_end_matches('.'))).unwrap_or_default();
                Err(format!("it responds with status {status}{cause}"))
            }
            response => Ok(response),
        }
    }
}

impl Servers for HttpServers {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn get(&mut self, path: &str) -> Result<Response, String> {
        self.send("GET", path, None)
    }

    fn disconnect(&mut self) {
        self.connection = None;
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_types, reason = "the test runs the server")]
mod tests {
    use super::*;
    use ringlog_conf::Secret;
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    /// A server that answers each request with a status, and with the request's head as the body.
    fn echo(status: u16) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for mut socket in listener.incoming().flatten() {
                let lines = BufReader::new(&socket).lines().map(Result::unwrap);
                let head = lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("\n");
                write!(socket, "HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n{head}").unwrap();
            }
        });
        url
    }

    fn get(urls: Vec<String>, user_info: &str) -> Result<String, String> {
        let settings = SchemaRegistrySettings { urls, user_info: Secret::new(user_info), trust_store: None };
        let (_, body) = HttpServers::new(settings.into(), DECODING_LIMITS).get("/schemas/ids/1")?;
        Ok(String::from_utf8(body.unwrap()).unwrap())
    }

    #[test]
    fn the_next_server_is_asked_if_one_fails() {
        let urls = vec!["http://127.0.0.1:1".to_owned(), echo(503), format!("{}/api", echo(200))];
        let head = get(urls, "me:hush").unwrap();
        assert!(head.starts_with("GET /api/schemas/ids/1 ") && head.contains("Basic bWU6aHVzaA=="), "{head}");
    }

    #[test]
    fn a_refusal_is_explained_without_the_password() {
        for (status, user_info, why) in
            [(401, "me:hush", "rejects"), (401, "", "needs a login"), (307, "me:hush", "redirects")]
        {
            let note = get(vec![echo(status)], user_info).unwrap_err();
            assert!(note.contains(why) && !note.contains("hush") && !note.contains("bWU6"), "{note}");
        }
    }

    #[test]
    fn the_password_for_the_brokers_goes_only_to_their_hosts_and_never_in_a_weaker_form() {
        let password = |url: &str, is_secret| {
            let login = PageLogin { tls: None, authorization: Some("Basic x".to_owned()), is_secret };
            let brokers =
                BrokerLogin { bootstrap: vec!["Kafka:9092".to_owned(), "[::1]:9092".to_owned()], login };
            brokers.authorization_for(url).is_some()
        };
        for url in ["https://kafka", "https://kafka:8081/a:b", "http://localhost:8081", "http://127.0.0.1"] {
            assert!(password(url, true), "{url}");
        }
        assert!(password("http://kafka:8081", false) && !password("http://kafka:8081", true));
        for url in ["https://other:8081", "https://kafka.example", "https://other/kafka:1", "http://[::2]:1"]
        {
            assert!(!password(url, false), "{url}");
        }
    }
}
