//! The interface between a running node and the threads that serve operators. It is defined here, so that neither side
//! depends on the other.

use super::{Answer, Query};
use crate::OperatorRequest;
use bytes::Bytes;
use ringlog_base::{NodeId, ShardId};
use ringlog_security::Principal;
use std::net::IpAddr;

/// A running node. Every method blocks for a limited time, so no shard may call one.
pub trait NodeHandle: Send + Sync {
    /// Asks each shard the query that `query_for` returns for it, if any. Returns one answer for each query, in the
    /// order of the shards.
    fn ask_each(&self, query_for: &dyn Fn(ShardId) -> Option<Query>) -> Vec<(ShardId, Answer)>;

    /// Asks all shards of the other brokers that are in service. A broker that can't be reached, or doesn't know the
    /// query, counts with one answer that says so.
    fn ask_other_brokers(&self, query: &Query) -> Vec<Answer>;

    /// Finds out who asks for a page from this address, and whether that user may describe the cluster.
    ///
    /// # Errors
    /// Why the page is refused.
    fn log_in(&self, proof: OperatorProof, address: IpAddr) -> Result<Principal, OperatorRefusal>;

    /// Has requests of Kafka's protocol answered, each by the broker that it names or else by this one. Returns the
    /// response frames in the same order; `None` for a response that doesn't arrive in time.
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

/// What an operator logs in with.
pub enum OperatorProof {
    /// The value of the header `Authorization`.
    Header(String),
    /// A certificate in DER, which TLS has verified.
    Certificate(Vec<u8>),
}

/// Why an operator isn't let in.
#[derive(Debug)]
pub enum OperatorRefusal {
    /// The proof isn't valid. The reason is only for the log.
    Unknown(&'static str),
    /// This user may not describe the cluster.
    Denied(Principal),
    /// The broker doesn't know users and ACLs yet, or has too many passwords to check.
    Unavailable,
}
