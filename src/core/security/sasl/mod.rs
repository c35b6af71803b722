//! Authentication by SASL: PLAIN (RFC 4616), SCRAM-SHA-256 and SCRAM-SHA-512 (RFC 5802, RFC 7677), and OAUTHBEARER
//! (RFC 7628).
//!
//! PLAIN and SCRAM use the same users. The broker stores no passwords, only what SCRAM derives from them, and PLAIN
//! compares the password with that. Clients with a delegation token use SCRAM, too. With OAUTHBEARER, an authorization
//! server knows the users, and the broker only verifies its tokens. `session` has the rules for a whole connection
//! (KIP-43, KIP-152, KIP-368). `client` is the other side, for tools that connect to brokers.

mod bearer;
mod client;
mod credential;
mod http;
mod key_set;
mod password;
mod recent_logins;
mod revocation;
mod scram;
mod session;
#[cfg(test)]
mod testing;
mod token;

pub use client::{ClientExchange, ClientLogin, ServerFault};
pub use credential::{
    ITERATIONS_DEFAULT, ITERATIONS_MAX, ITERATIONS_MIN, ScramCredential, ScramMechanism, Users,
};
pub use http::HttpLogin;
pub use password::PasswordCheck;
pub use recent_logins::{LoginFingerprint, RecentLogins};
pub use revocation::Revocation;
pub use session::{Handshake, LoginContext, SaslOutcome, SaslSession, SaslStep};
pub use token::{TOKEN_BYTES_MAX, TokenVerifier};

use ringlog_wire::Str;
use std::time::Duration;

/// A mechanism that clients can authenticate with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaslMechanism {
    Plain,
    Scram(ScramMechanism),
    OauthBearer,
}

impl SaslMechanism {
    /// All mechanisms, in the order in which Apache Kafka lists them.
    const ALL: [SaslMechanism; 4] = [
        SaslMechanism::Plain,
        SaslMechanism::Scram(ScramMechanism::Sha512),
        SaslMechanism::Scram(ScramMechanism::Sha256),
        SaslMechanism::OauthBearer,
    ];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            SaslMechanism::Plain => "PLAIN",
            SaslMechanism::Scram(mechanism) => mechanism.name(),
            SaslMechanism::OauthBearer => "OAUTHBEARER",
        }
    }
}

/// The identity of an authenticated client.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ProvenUser {
    name: Str,
    /// When the client's credential expires; `None` if it doesn't expire.
    valid_until: Option<Duration>,
    /// Whether the client has authenticated with a delegation token.
    by_delegation_token: bool,
}

impl ProvenUser {
    fn by_password(name: Str) -> Self {
        ProvenUser { name, valid_until: None, by_delegation_token: false }
    }
}

/// Why an authentication has failed, in Apache Kafka's words.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Refusal {
    /// The user or the password is wrong. The message doesn't say which, so that nobody learns which users exist.
    InvalidCredentials,
    /// A refusal with a reason that the client may see.
    Explained(String),
}

impl Refusal {
    /// The client asks to act as a different user than the user it has authenticated as.
    fn other_authorization_id() -> Self {
        let why =
            "Authentication failed: Client requested an authorization id that is different from username";
        Refusal::Explained(why.to_owned())
    }
}
