//! Requests to the servers of a registry, over HTTP or HTTPS.

use crate::registry::{SCHEMA_BYTES_MAX, Servers};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringlog_conf::SchemaRegistrySettings;
use ringlog_rt::{FetchLimits, HttpClient, KeyStore};
use std::time::{Duration, Instant};

const LIMITS: FetchLimits =
    FetchLimits { bytes_max: SCHEMA_BYTES_MAX as u64, time_max: Duration::from_secs(3) };

pub(crate) struct HttpServers {
    /// The first of its URLs is that of the server to ask next.
    settings: SchemaRegistrySettings,
    client: Option<HttpClient>,
}

impl HttpServers {
    pub(crate) fn new(settings: SchemaRegistrySettings) -> Self {
        HttpServers { settings, client: None }
    }

    fn ask_first(&mut self, path: &str) -> Result<(u16, Option<Vec<u8>>), String> {
        let SchemaRegistrySettings { urls, user_info, trust_store } = &self.settings;
        let client = match &mut self.client {
            Some(client) => client,
            none => {
                let trust_store = trust_store.as_ref().map(KeyStore::read_trust_store).transpose()?;
                none.insert(HttpClient::new(&urls[0], trust_store.as_ref(), LIMITS)?)
            }
        };
        let authorization = user_info.as_ref().map(|it| format!("Basic {}", STANDARD.encode(it.as_bytes())));
        match client.get(&format!("{}{path}", urls[0]), authorization.as_deref())? {
            (401, _) if user_info.is_some() => Err("it rejects the user or the password".to_owned()),
            (401, _) => Err(format!("it needs a login; set {}", SchemaRegistrySettings::USER_INFO)),
            (status @ 300..=399, _) => Err(format!("it redirects (status {status}), which isn't followed")),
            // Registries send 500 for single schemas too, so that status must not keep the others from being read.
            (status @ (429 | 502..), _) => Err(format!("it responds with status {status}")),
            response => Ok(response),
        }
    }
}

impl Servers for HttpServers {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn get(&mut self, path: &str) -> Result<(u16, Option<Vec<u8>>), String> {
        let mut notes = Vec::new();
        for _ in 0..self.settings.urls.len() {
            match self.ask_first(path) {
                Ok(response) => return Ok(response),
                Err(why) => notes
                    .push(format!("The schema registry at {} can't be used: {why}.", self.settings.urls[0])),
            }
            self.disconnect();
            self.settings.urls.rotate_left(1);
        }
        Err(notes.join(" "))
    }

    fn disconnect(&mut self) {
        self.client = None;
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
        let (_, body) = HttpServers::new(settings).get("/schemas/ids/1")?;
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
}
