//! Authenticates HTTP clients on other machines. Every request carries its own credentials, so there are no sessions
//! that could be stolen.
#![expect(clippy::disallowed_types, reason = "no shard runs on the thread of the server")]

use super::page::Page;
use hyper::StatusCode;
use ringlog_base::memory::Holder;
use ringlog_base::{SortedMap, Source};
use ringlog_security::Principal;
use ringlog_security::acl::Sight;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::Semaphore;

/// Maximum number of logins that are checked at the same time. Further logins wait, so that unauthenticated clients
/// can't keep a shard busy.
pub(super) const LOGINS_MAX: usize = 8;

/// Maximum number of logins from one source address that are checked at the same time, whatever pages they are for.
const LOGINS_PER_SOURCE_MAX: usize = 2;

/// The delay before a wrong password or token is rejected. Kafka clients of the broker get the same delay.
const REFUSAL_DELAY: Duration = Duration::from_millis(300);

pub const PASSWORD_CHALLENGE: &str = r#"Basic realm="Ringlog", charset="UTF-8""#;

/// The service's TLS configuration: its certificate, and its rule for clients' certificates.
pub type ServerTls = Arc<tokio_rustls::rustls::ServerConfig>;

/// The credentials that a request presents. This type has no `Debug`, because it may contain a password.
pub struct Credentials {
    pub address: IpAddr,
    pub is_encrypted: bool,
    /// Whether the request has come over a loopback address, where no network can read it.
    pub is_local: bool,
    /// The header `Authorization`.
    pub authorization: Option<String>,
    /// The client's certificate in DER, which TLS has verified.
    pub certificate: Option<Vec<u8>>,
}

/// A client that has logged in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// The principal as ACLs name it, such as `User:alice`.
    pub principal: String,
    pub address: IpAddr,
    pub sight: Sight,
    /// Whether the login is a password, which a browser can be made to forget.
    pub can_sign_out: bool,
}

impl User {
    /// Who the memory of the user's requests is billed to. Clients without a login are told apart by their addresses.
    #[must_use]
    pub fn holder(&self) -> Holder {
        if self.principal == Principal::ANONYMOUS.as_str() {
            Holder::named(&self.address.to_string())
        } else {
            Holder::named(&self.principal)
        }
    }
}

/// Why a login failed.
#[derive(Debug, PartialEq, Eq)]
pub enum LoginError {
    /// The password or token is missing or wrong. Contains the value for the header `WWW-Authenticate`.
    Challenge(&'static str),
    /// The client is refused, for this reason.
    Forbidden(String),
    /// The broker can't check logins now.
    Unavailable,
}

/// Authenticates and authorizes the users of the service.
pub trait Logins: Send + Sync {
    /// The configuration for a new connection that begins with TLS. `None` if the service has no certificate.
    fn tls(&self) -> Option<ServerTls>;

    /// The result of `log_in`, if that is known without blocking.
    fn log_in_at_once(&self, _: &Credentials) -> Option<Result<User, LoginError>> {
        None
    }

    /// Authenticates a client. This call may block.
    ///
    /// # Errors
    /// Authentication failed.
    fn log_in(&self, credentials: Credentials) -> Result<User, LoginError>;
}

/// Runs logins on threads where they may block.
pub(super) struct LoginRunner {
    pub(super) logins: Arc<dyn Logins>,
    turns: Arc<Semaphore>,
    /// The permits of each source that has logins in progress. A login needs a permit before it may wait for a turn.
    sources: Mutex<SortedMap<Source, Weak<Semaphore>>>,
}

impl LoginRunner {
    pub(super) fn new(logins: Arc<dyn Logins>) -> Self {
        LoginRunner { logins, turns: Arc::new(Semaphore::new(LOGINS_MAX)), sources: Mutex::default() }
    }

    fn permits_of(&self, source: Source) -> Arc<Semaphore> {
        let mut sources = self.sources.lock().unwrap_or_else(PoisonError::into_inner);
        sources.retain(|_, permits| permits.strong_count() > 0);
        let known = sources.get(&source).and_then(Weak::upgrade);
        let permits = known.unwrap_or_else(|| Arc::new(Semaphore::new(LOGINS_PER_SOURCE_MAX)));
        sources.insert(source, Arc::downgrade(&permits));
        permits
    }

    /// Checks a request's credentials.
    pub(super) async fn log_in(&self, credentials: Credentials) -> Result<User, LoginError> {
        if let Some(outcome) = self.logins.log_in_at_once(&credentials) {
            return outcome;
        }
        let permit = self.permits_of(credentials.address.into()).acquire_owned().await;
        let has_secret = credentials.authorization.is_some();
        let (logins, turn) = (self.logins.clone(), self.turns.clone().acquire_owned().await);
        let outcome = tokio::task::spawn_blocking(move || {
            // Hold both permits until the login ends, even if its client has disconnected.
            let _permits = (permit, turn);
            logins.log_in(credentials)
        });
        let outcome = outcome.await.unwrap_or(Err(LoginError::Unavailable));
        if has_secret && matches!(outcome, Err(LoginError::Challenge(_))) {
            tokio::time::sleep(REFUSAL_DELAY).await;
        }
        outcome
    }
}

impl LoginError {
    pub(super) fn explain(&self) -> (StatusCode, &str) {
        match self {
            LoginError::Challenge(_) => (StatusCode::UNAUTHORIZED, "Log in as a user of this cluster."),
            LoginError::Forbidden(why) => (StatusCode::FORBIDDEN, why.as_str()),
            LoginError::Unavailable => {
                (StatusCode::SERVICE_UNAVAILABLE, "The broker is starting or too busy to check logins.")
            }
        }
    }

    pub(super) fn page(&self) -> Page {
        let (status, text) = self.explain();
        Page::text(format!("{text}\n")).with_status(status)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::{Receiver, channel};

    const STRANGER: [u8; 4] = [10, 0, 0, 1];

    /// Blocks the logins of `STRANGER` until the channel is closed.
    struct SlowForStranger(Mutex<Receiver<()>>);

    impl Logins for SlowForStranger {
        fn tls(&self) -> Option<ServerTls> {
            None
        }

        fn log_in(&self, Credentials { address, .. }: Credentials) -> Result<User, LoginError> {
            if address == IpAddr::from(STRANGER) {
                let _ = self.0.lock().unwrap().recv();
            }
            Ok(User { principal: String::new(), address, sight: Sight::default(), can_sign_out: false })
        }
    }

    #[test]
    fn one_address_leaves_turns_for_others_even_if_it_disconnects() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let (_release, wait) = channel();
        let runner = Arc::new(LoginRunner::new(Arc::new(SlowForStranger(Mutex::new(wait)))));
        let log_in = |address: [u8; 4]| {
            let (runner, address) = (runner.clone(), address.into());
            let credentials = Credentials {
                address,
                is_encrypted: false,
                is_local: false,
                authorization: None,
                certificate: None,
            };
            tokio::spawn(async move { runner.log_in(credentials).await })
        };
        runtime.block_on(async {
            for _ in 0..2 * LOGINS_MAX {
                let login = log_in(STRANGER);
                tokio::task::yield_now().await;
                login.abort();
            }
            assert_eq!(runner.turns.available_permits(), LOGINS_MAX - LOGINS_PER_SOURCE_MAX);
            assert!(log_in([10, 0, 0, 2]).await.unwrap().is_ok());
        });
    }
}
