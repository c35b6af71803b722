//! Confluent's REST API, for the commands that manage a registry. Unlike `registry`, it caches and rations nothing.

use crate::http::{HttpServers, RegistryAccess};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ringlog_rt::FetchLimits;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::time::Duration;

/// Some registries answer with all their schemas at once.
const LIMITS: FetchLimits = FetchLimits { bytes_max: 1 << 30, time_max: Duration::from_mins(5) };

/// The most requests at a time. With one request for each subject, a distant registry would otherwise take hours.
const REQUESTS_MAX: usize = 16;

/// The pauses before a read is repeated, in seconds. Hosted registries limit the rate of requests.
const PAUSES: [u64; 5] = [1, 2, 4, 8, 16];

/// The characters to escape in a segment of a path (RFC 3986, section 2.3).
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// A subject as a segment of a path.
///
/// # Errors
/// Servers and proxies would take the subject for a step in the path.
pub fn in_path(subject: &str) -> Result<String, String> {
    if ["", ".", ".."].contains(&subject) {
        return Err(format!("{subject:?} can't be the name of a subject."));
    }
    Ok(utf8_percent_encode(subject, RESERVED).to_string())
}

/// Why a request has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// `None` if no server could be used.
    pub status: Option<u16>,
    /// One or more sentences.
    pub message: String,
}

impl Refusal {
    /// Only an error of the API is quoted: a wrong server may repeat the request in its body, with the password.
    pub(crate) fn message_in(body: &[u8]) -> Option<String> {
        #[derive(Deserialize)]
        struct Failure {
            #[serde(rename = "error_code")]
            _code: u32,
            message: String,
        }
        serde_json::from_slice(body).ok().map(|it: Failure| it.message)
    }
}

impl From<Refusal> for String {
    fn from(refusal: Refusal) -> Self {
        refusal.message
    }
}

/// Something that answers the requests of the REST API.
pub trait Api {
    /// Returns the status and the body of the response.
    ///
    /// # Errors
    /// Sentences that say why there is no response.
    fn send(&mut self, method: &str, path: &str, json: Option<&str>) -> Result<(u16, Vec<u8>), String>;

    /// # Errors
    /// There is no response, or not the expected one.
    fn call<T: DeserializeOwned>(
        &mut self,
        method: &str,
        path: &str,
        json: Option<&Value>,
    ) -> Result<T, Refusal> {
        let response = self.send(method, path, json.map(Value::to_string).as_deref());
        let (status, body) = response.map_err(|message| Refusal { status: None, message })?;
        let answer = if status == 200 { serde_json::from_slice(&body).ok() } else { None };
        answer.ok_or_else(|| {
            let unexpected = || {
                format!("The response to {method} {path} (status {status}) isn't that of a schema registry.")
            };
            Refusal { status: Some(status), message: Refusal::message_in(&body).unwrap_or_else(unexpected) }
        })
    }
}

#[derive(Clone)]
pub struct RegistryClient {
    servers: HttpServers,
    /// Until then, a failure is more likely a wrong URL than a passing one.
    has_answered: bool,
}

impl Api for RegistryClient {
    fn send(&mut self, method: &str, path: &str, json: Option<&str>) -> Result<(u16, Vec<u8>), String> {
        let mut pauses = if self.has_answered && method == "GET" { &PAUSES[..] } else { &[] }.iter();
        let (status, body) = loop {
            match (self.servers.send(method, path, json), pauses.next()) {
                (Err(_), Some(seconds)) => std::thread::sleep(Duration::from_secs(*seconds)),
                (response, _) => break response?,
            }
        };
        self.has_answered = true;
        Ok((status, body.ok_or("The schema registry's response has more than 1 GiB.")?))
    }
}

impl RegistryClient {
    /// Makes no request yet.
    #[must_use]
    pub fn new(access: RegistryAccess) -> Self {
        RegistryClient { servers: HttpServers::new(access, LIMITS), has_answered: false }
    }

    /// # Errors
    /// As for `call`.
    pub fn get<T: DeserializeOwned>(&mut self, path: &str) -> Result<T, Refusal> {
        self.call("GET", path, None)
    }

    /// Like `get`, but `None` if the registry lacks the object, or this part of the API.
    ///
    /// # Errors
    /// As for `call`.
    pub fn find<T: DeserializeOwned>(&mut self, path: &str) -> Result<Option<T>, Refusal> {
        match self.get(path) {
            Err(Refusal { status: Some(404 | 405 | 501), .. }) => Ok(None),
            other => other.map(Some),
        }
    }

    /// Does the same work for many items, several at a time. The results have the order of the items.
    ///
    /// # Errors
    /// The first error of the work.
    pub fn for_each<I: Sync, T: Send>(
        &self,
        items: &[I],
        work: impl Fn(&mut Self, &I) -> Result<T, String> + Sync,
    ) -> Result<Vec<T>, String> {
        let run = |part: &[I]| {
            let mut client = self.clone();
            part.iter().map(|item| work(&mut client, item)).collect::<Result<Vec<T>, _>>()
        };
        std::thread::scope(|scope| {
            let parts = items.chunks(items.len().div_ceil(REQUESTS_MAX).max(1));
            let mut all = Vec::new();
            for thread in Vec::from_iter(parts.map(|part| scope.spawn(move || run(part)))) {
                all.extend(thread.join().expect("the work doesn't panic")?);
            }
            Ok(all)
        })
    }
}
