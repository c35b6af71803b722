//! Errors of requests to brokers. Their messages tell the user what to do.

use ringlog_admin::retry::{is_coordinator_moving, is_leader_moving};
use ringlog_admin::{Failure, Refusal};
use ringlog_base::ErrorCode;
use ringlog_io::NetError;
use ringlog_security::sasl::ServerFault;
use std::fmt;

/// An error of a connection or a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientError {
    /// The broker can't be reached.
    Unreachable { broker: String, why: String },
    /// The connection ended before the response arrived.
    Lost { broker: String, api: &'static str, why: NetError },
    /// The broker doesn't support the API, or no version of it that this client supports.
    Unsupported {
        broker: String,
        api: &'static str,
        /// The broker's oldest and newest version, if it has the API.
        theirs: Option<(i16, i16)>,
    },
    /// The broker responded with an error code.
    Refused {
        broker: String,
        api: &'static str,
        /// The topic, partition or other object of the request.
        subject: String,
        /// The error code.
        code: i16,
        /// The broker's error message.
        message: Option<String>,
    },
    /// Something that the command needs doesn't exist.
    Missing {
        what: &'static str,
        /// The reason, and what to do.
        why: String,
    },
    /// The broker violates the rules of SASL.
    Untrusted { broker: String, fault: ServerFault },
    /// The response can't be decoded in the version used.
    Malformed { broker: String, api: &'static str },
}

impl ClientError {
    /// Whether the error is transient, because a broker is restarting or a leader or coordinator is moving.
    #[must_use]
    pub fn is_passing(&self) -> bool {
        match self {
            ClientError::Refused { code, .. } => is_leader_moving(*code) || is_coordinator_moving(*code),
            ClientError::Lost { .. } | ClientError::Unreachable { .. } => true,
            _ => false,
        }
    }
}

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClientError::Unreachable { broker, why } => {
                write!(f, "broker {broker} can't be reached: {why}; is it running, and is --bootstrap right?")
            }
            ClientError::Lost { broker, api, why } => {
                write!(f, "broker {broker} didn't respond to {api}: {why}")
            }
            ClientError::Unsupported { broker, api, theirs: None } => {
                write!(f, "broker {broker} doesn't support {api}")
            }
            ClientError::Unsupported { broker, api, theirs: Some((min, max)) } => {
                write!(
                    f,
                    "broker {broker} supports {api} only in versions {min} to {max}, which this client doesn't"
                )
            }
            ClientError::Refused { broker, api, subject, code, message } => {
                write!(f, "broker {broker} refused {api} for {subject}: {}", code_name(*code))?;
                match message {
                    Some(message) if !message.is_empty() => write!(f, " ({message})"),
                    _ => Ok(()),
                }
            }
            ClientError::Missing { what, why } => write!(f, "{what}: {why}"),
            ClientError::Untrusted { broker, fault } => write!(f, "broker {broker} isn't trusted: {fault}"),
            ClientError::Malformed { broker, api } => {
                write!(f, "broker {broker} sent a malformed response to {api}")
            }
        }
    }
}

impl std::error::Error for ClientError {}

impl From<Refusal> for ClientError {
    fn from(Refusal { broker, api, subject, code, message }: Refusal) -> Self {
        ClientError::Refused { broker, api, subject, code, message }
    }
}

impl From<Failure> for ClientError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Malformed { broker, api } => ClientError::Malformed { broker, api },
            Failure::Refused(refusal) => refusal.into(),
        }
    }
}

/// The protocol's name of an error code.
#[must_use]
pub fn code_name(code: i16) -> String {
    ErrorCode::from_code(code).map_or_else(|| format!("error {code}"), |known| known.name().to_owned())
}
