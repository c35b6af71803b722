//! The interface between a running node and the threads that serve operators. It is defined here, so that neither side
//! depends on the other.

use super::{Answer, Query};
use crate::OperatorRequest;
use bytes::Bytes;
use ringlog_base::{NodeId, ShardId};
use ringlog_security::Principal;
use ringlog_security::acl::Sight;
use std::net::IpAddr;

/// A handle to a running node. Every method blocks for a limited time, so shards must not call these methods.
pub trait NodeHandle: Send + Sync {
    /// Sends each shard the query that `query_for` returns for that shard, if any. Returns one answer for each query,
    /// in the order of the shards.
    fn ask_each(&self, query_for: &dyn Fn(ShardId) -> Option<Query>) -> Vec<(ShardId, Answer)>;

    /// Sends a query to all shards of the other active brokers. A broker that is unreachable or doesn't know the query
    /// contributes a single answer that reports the problem.
    fn ask_other_brokers(&self, query: &Query) -> Vec<Answer>;

    /// Authenticates a user who requests a web page from `address`, and finds out what that user may see.
    ///
    /// # Errors
    /// The reason why access is refused.
    fn log_in(&self, proof: OperatorProof, address: IpAddr) -> Result<(Principal, Sight), OperatorRefusal>;

    /// Sends Kafka protocol requests, each to the given broker or by default to this broker. Returns the response
    /// frames in the same order; `None` for a response that doesn't arrive in time.
    fn relay(&self, requests: Vec<(Option<NodeId>, OperatorRequest)>) -> Vec<Option<Bytes>>;
}

impl dyn NodeHandle + '_ {
    /// Asks all shards of this node. Returns their answers in the order of the shards.
    #[must_use]
    pub fn ask(&self, query: &Query) -> Vec<Answer> {
        self.ask_each(&|_| Some(query.clone())).into_iter().map(|(_, answer)| answer).collect()
    }

    /// Asks all shards of all brokers.
    #[must_use]
    pub fn ask_cluster(&self, query: &Query) -> Vec<Answer> {
        let mut answers = self.ask(query);
        answers.extend(self.ask_other_brokers(query));
        answers
    }
}

/// The credentials with which an operator logs in.
pub enum OperatorProof {
    /// The value of the header `Authorization`.
    Header(String),
    /// A certificate in DER, which TLS has verified.
    Certificate(Vec<u8>),
}

/// Why an operator's login is refused.
#[derive(Debug)]
pub enum OperatorRefusal {
    /// The credentials are invalid. The reason is logged, but not shown to the operator.
    Unknown(&'static str),
    /// The broker hasn't loaded users and ACLs yet, or has too many password checks queued.
    Unavailable,
}
