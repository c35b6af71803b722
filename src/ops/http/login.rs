//! Authenticates HTTP clients on other machines. Every request carries its own credentials, so there are no sessions
//! that could be stolen.

use super::page::Page;
use hyper::StatusCode;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// Maximum number of logins that are checked at the same time. Further logins wait, so that unauthenticated clients
/// can't keep a shard busy.
pub(super) const LOGINS_MAX: usize = 8;

/// The delay before a wrong password or token is rejected. Kafka clients of the broker get the same delay.
const REFUSAL_DELAY: Duration = Duration::from_millis(300);

/// The service's TLS configuration: its certificate, and its rule for clients' certificates.
pub type ServerTls = Arc<tokio_rustls::rustls::ServerConfig>;

/// The credentials that a request presents. This type has no `Debug`, because it may contain a password.
pub struct Credentials {
    pub address: IpAddr,
    pub is_encrypted: bool,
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

    /// Authenticates a client, and checks that it may use the service. This call may block.
    ///
    /// # Errors
    /// Authentication or authorization failed.
    fn log_in(&self, credentials: Credentials) -> Result<User, LoginError>;
}

/// Runs logins on threads where they may block.
pub(super) struct LoginRunner {
    pub(super) logins: Arc<dyn Logins>,
    turns: Arc<Semaphore>,
}

impl LoginRunner {
    pub(super) fn new(logins: Arc<dyn Logins>) -> Self {
        LoginRunner { logins, turns: Arc::new(Semaphore::new(LOGINS_MAX)) }
    }

    /// Checks a request's credentials. `permits` limits concurrent requests from the same source (see
    /// `OpenConnections::begin_request`).
    pub(super) async fn log_in(
        &self,
        credentials: Credentials,
        permits: &Semaphore,
    ) -> Result<User, LoginError> {
        let permit = permits.acquire().await;
        let has_secret = credentials.authorization.is_some();
        let (logins, turn) = (self.logins.clone(), self.turns.clone().acquire_owned().await);
        let outcome = tokio::task::spawn_blocking(move || {
            // Hold the semaphore permit until the login ends, even if its client has disconnected.
            let _turn = turn;
            logins.log_in(credentials)
        });
        let outcome = outcome.await.unwrap_or(Err(LoginError::Unavailable));
        drop(permit);
        if has_secret && matches!(outcome, Err(LoginError::Challenge(_))) {
            tokio::time::sleep(REFUSAL_DELAY).await;
        }
        outcome
    }
}

impl LoginError {
    pub(super) fn page(&self) -> Page {
        let (status, text) = match self {
            LoginError::Challenge(_) => (StatusCode::UNAUTHORIZED, "Log in as a user of this cluster."),
            LoginError::Forbidden(why) => (StatusCode::FORBIDDEN, why.as_str()),
            LoginError::Unavailable => {
                (StatusCode::SERVICE_UNAVAILABLE, "The broker is starting or too busy to check logins.")
            }
        };
        Page::text(format!("{text}\n")).with_status(status)
    }
}
