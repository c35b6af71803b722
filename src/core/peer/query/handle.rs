//! The interface between a running node and the threads that serve operators. It is defined here, so that neither side
//! depends on the other.

use super::{Answer, Query};
use crate::OperatorRequest;
use bytes::Bytes;
use ringlog_audit::Entry;
use ringlog_base::{NodeId, ShardId};
use ringlog_cluster::ClusterState;
use ringlog_conf::HttpListener;
use ringlog_registry::{Proposal, Refusal};
use ringlog_security::Principal;
use ringlog_security::acl::Sight;
use std::net::IpAddr;
use std::sync::Arc;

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
    fn log_in(
        &self,
        at: HttpListener,
        proof: OperatorProof,
        address: IpAddr,
    ) -> Result<(Principal, Sight), OperatorRefusal>;

    /// Sends Kafka protocol requests, each to the given broker or by default to this broker. Returns the response
    /// frames in the same order; `None` for a response that doesn't arrive in time.
    fn relay(&self, requests: Vec<(Option<NodeId>, OperatorRequest)>) -> Vec<Option<Bytes>>;

    /// The newest metadata, without a trip to a shard. `None` until the broker serves clients. Drop it soon: a change has to
    /// copy the metadata if it is still in use.
    fn metadata(&self) -> Option<Arc<ClusterState>>;
}

/// Takes the result of a call, on any thread.
pub type Done<T> = Box<dyn FnOnce(T) + Send>;

/// What the schema registry's listener needs of a node besides. These methods don't block.
pub trait RegistryHandle: NodeHandle {
    /// Has the active controller decide. `done` is called when `metadata` has the result. An empty proposal catches up.
    fn propose(&self, proposal: Proposal, done: Done<Result<(), Refusal>>);

    /// Like `AuditLog::announce`. `None` without an audit log.
    fn announce(&self, entry: Entry) -> Option<u64>;

    /// Like `AuditLog::write`. Returns whether there is something to wait for.
    fn audit(&self, entry: Option<Entry>, announced: Option<u64>) -> bool;

    /// Calls `done` when the audit log's earlier lines are durable.
    fn when_audited(&self, done: Done<()>);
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
