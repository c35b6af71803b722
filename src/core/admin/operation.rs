//! An operation: one request, and how to read its response.

use super::apis::SupportedApi;
use bytes::Bytes;
use ringlog_base::ErrorCode;
use ringlog_wire::{Decode, Encode, Str};
use std::cell::Cell;

/// The type of a coordinator (the key type of FindCoordinator).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CoordinatorType {
    /// The group coordinator of a consumer group.
    Group = 0,
    /// The transaction coordinator of a transactional ID.
    Transaction = 1,
}

/// The broker that can answer a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Recipient {
    AnyBroker,
    /// The active controller. Brokers forward requests to it, unless their cluster uses ZooKeeper.
    Controller,
    /// The broker with this node ID.
    Broker(i32),
    /// The coordinator of this group or transactional ID.
    Coordinator(CoordinatorType, String),
}

impl Recipient {
    pub(crate) fn group(name: &str) -> Self {
        Recipient::Coordinator(CoordinatorType::Group, name.to_owned())
    }
}

/// What a client has to send. The type is the same for all APIs, so code that sends requests is compiled only once.
pub struct Request {
    pub api: SupportedApi,
    pub to: Recipient,
    pub body: Box<dyn Encode>,
}

/// The response to a `Request`, before it is decoded.
pub struct Reply {
    api: SupportedApi,
    version: i16,
    frame: Bytes,
    pub(crate) broker: String,
    first_code: Cell<Option<i16>>,
}

/// An error code in a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub broker: String,
    pub api: &'static str,
    /// The topic, partition or other object of the request.
    pub subject: String,
    pub code: i16,
    /// The broker's error message.
    pub message: Option<String>,
}

/// The result for a request, or for one of its entries.
pub type Outcome<T> = Result<T, Refusal>;

/// Why a response has no result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    Malformed { broker: String, api: &'static str },
    Refused(Refusal),
}

impl Reply {
    /// `frame` lacks its length. `broker` is the name of its sender in error messages.
    #[must_use]
    pub fn new(api: SupportedApi, version: i16, frame: Bytes, broker: String) -> Self {
        Reply { api, version, frame, broker, first_code: Cell::new(None) }
    }

    /// The error code of the whole response or, if the API has no such code, of its first entry. Clients use this
    /// code to decide whether to retry. `Operation::read` must be called first.
    #[must_use]
    pub fn code(&self) -> i16 {
        self.first_code.get().unwrap_or(0)
    }

    /// Decodes the response. Unlike an `Operation`, a reply can be sent to another thread for that.
    ///
    /// # Errors
    /// The response is malformed.
    pub fn decode<A: Decode>(&self) -> Result<A, Failure> {
        let malformed = |_| Failure::Malformed { broker: self.broker.clone(), api: self.api.name };
        self.api.decode(self.version, self.frame.clone()).map_err(malformed)
    }

    /// Turns an error code into a refusal, unless the code is 0.
    pub(crate) fn check(&self, subject: &str, code: i16, message: Option<&Str>) -> Outcome<()> {
        self.first_code.set(self.first_code.get().or(Some(code)));
        if code == 0 { Ok(()) } else { Err(self.refusal(subject, code, message.map(|it| &**it))) }
    }

    /// The entry of a response to a request that has one entry.
    pub(crate) fn only<T>(&self, subject: &str, mut entries: Vec<T>) -> Outcome<T> {
        let code = ErrorCode::UnknownServerError.code();
        entries.pop().ok_or_else(|| self.refusal(subject, code, Some("the response is empty")))
    }

    fn refusal(&self, subject: &str, code: i16, message: Option<&str>) -> Refusal {
        let (subject, message) = (subject.to_owned(), message.map(str::to_owned));
        Refusal { broker: self.broker.clone(), api: self.api.name, subject, code, message }
    }
}

type ReadReply<T> = dyn Fn(&Reply) -> Result<T, Failure>;

/// A request whose response gives a `T`. The request may be sent, and a response read, more than once.
#[must_use]
pub struct Operation<T> {
    pub request: Request,
    read: Box<ReadReply<T>>,
}

impl<T: 'static> Operation<T> {
    pub(crate) fn new<A: Decode>(
        api: SupportedApi,
        to: Recipient,
        body: impl Encode + 'static,
        interpret: impl Fn(A, &Reply) -> Outcome<T> + 'static,
    ) -> Self {
        let read = move |reply: &Reply| interpret(reply.decode()?, reply).map_err(Failure::Refused);
        Operation { request: Request { api, to, body: Box::new(body) }, read: Box::new(read) }
    }

    pub fn map<U>(self, convert: impl Fn(T) -> U + 'static) -> Operation<U> {
        let read = move |reply: &Reply| (self.read)(reply).map(&convert);
        Operation { request: self.request, read: Box::new(read) }
    }

    /// Makes a refusal a part of the result, so that the caller can tell it from a broker that doesn't answer.
    pub fn catching(self) -> Operation<Outcome<T>> {
        let read = move |reply: &Reply| match (self.read)(reply) {
            Err(Failure::Refused(refusal)) => Ok(Err(refusal)),
            other => other.map(Ok),
        };
        Operation { request: self.request, read: Box::new(read) }
    }
}

impl<T> Operation<T> {
    /// Addresses the request to a certain broker, for example to a coordinator that is already known.
    pub fn at(mut self, broker: i32) -> Self {
        self.request.to = Recipient::Broker(broker);
        self
    }

    /// Reads a response to the request.
    ///
    /// # Errors
    /// The response is malformed, or the broker has refused the request.
    pub fn read(&self, reply: &Reply) -> Result<T, Failure> {
        (self.read)(reply)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{api, topics};
    use ringlog_wire::Writer;
    use ringlog_wire::generated::DeleteTopicsResponse;
    use ringlog_wire::generated::delete_topics_response::DeletableTopicResult;

    /// A response to DeleteTopics with these error codes, without its last `cut` bytes.
    fn reply(codes: &[i16], cut: usize) -> Reply {
        let result = |code: &i16| DeletableTopicResult {
            name: Some("t".into()),
            error_code: *code,
            ..Default::default()
        };
        let mut writer = Writer::new();
        writer.i32(7);
        writer.no_tagged_fields();
        let response =
            DeleteTopicsResponse { responses: codes.iter().map(result).collect(), ..Default::default() };
        response.encode(&mut writer, 5).unwrap();
        let frame = Bytes::from(writer.into_pieces().concat());
        Reply::new(api::DELETE_TOPICS, 5, frame.slice(..frame.len() - cut), "b".to_owned())
    }

    #[test]
    fn only_the_first_entry_decides_about_a_retry() {
        let moved = ErrorCode::NotController.code();
        for codes in [[moved, 0], [0, moved]] {
            let reply = reply(&codes, 0);
            let results = topics::delete(&[], 0).read(&reply).unwrap();
            let refused = results.iter().map(|it| it.as_ref().map_or_else(|refusal| refusal.code, |_| 0));
            assert_eq!((reply.code(), refused.collect::<Vec<_>>()), (codes[0], codes.to_vec()));
        }
    }

    #[test]
    fn a_malformed_response_is_not_caught_as_a_refusal() {
        let read = topics::delete(&[], 0).catching().read(&reply(&[0], 2));
        assert_eq!(read, Err(Failure::Malformed { broker: "b".to_owned(), api: "DeleteTopics" }));
    }
}
