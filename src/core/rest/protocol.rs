//! What an `Exchange` and its shell tell each other.

use ringlog_languages::{Answer, Question};
use ringlog_registry::{Name, Proposal, Refusal};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    Get,
    Post,
    Put,
    Delete,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub method: Method,
    /// The path and the query, still percent-encoded.
    pub target: String,
    pub body: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    pub status: u16,
    pub body: String,
    /// For the audit log: the action, the subject or scope, and the details of a change that was made or denied.
    pub audit: Option<(&'static str, String, serde_json::Value)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    Register,
    Delete,
    /// Change settings or the mode, or import with given IDs.
    Configure,
}

/// What the request's user may do, and what the cluster's topics say about subjects.
pub trait Rights {
    /// `scope` is a qualified subject, a context such as `:.eu:`, or empty for the default context.
    fn allows(&self, access: Access, scope: &str) -> bool;

    /// A topic's `schema.subject.prefix`.
    fn subject_prefix(&self, _topic: &str) -> Option<Name> {
        None
    }
}

#[derive(Debug)]
pub enum Effect {
    Respond(Response),
    /// Ask the process that parses schemas.
    Ask(Question),
    /// Wait until this broker has every change that was committed before the request arrived.
    CatchUp,
    /// Have the controller decide, and wait until this broker has the result. The shell sets `memory_bytes_max`.
    Propose(Proposal),
}

#[derive(Debug)]
pub enum Event {
    Begin,
    /// The answer, or a sentence that says why the process gave none.
    Answered(Result<Answer, String>),
    /// The result of `CatchUp` or `Propose`.
    Decided(Result<(), Refusal>),
}
