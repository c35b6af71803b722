//! A fake node with scripted answers, for tests.

use bytes::Bytes;
use ringlog_base::{NodeId, ShardId};
use ringlog_peer::OperatorRequest;
use ringlog_peer::query::{Answer, NodeHandle, OperatorProof, OperatorRefusal, Query};
use ringlog_security::Principal;
use ringlog_security::acl::Sight;

/// A node with two shards.
pub(crate) struct FakeNode {
    pub(crate) shard: fn(u16, &Query) -> Answer,
    pub(crate) others: fn(&Query) -> Vec<Answer>,
}

/// A node whose shards haven't started.
pub(crate) const STARTING: FakeNode =
    FakeNode { shard: |_, _| Answer::NotYet, others: |_| vec![Answer::NotYet] };

impl NodeHandle for FakeNode {
    fn ask_each(&self, query_for: &dyn Fn(ShardId) -> Option<Query>) -> Vec<(ShardId, Answer)> {
        (0..2).filter_map(|id| Some((ShardId(id), (self.shard)(id, &query_for(ShardId(id))?)))).collect()
    }

    fn ask_other_brokers(&self, query: &Query) -> Vec<Answer> {
        (self.others)(query)
    }

    fn log_in(
        &self,
        _: ringlog_conf::HttpListener,
        _: OperatorProof,
        _: std::net::IpAddr,
    ) -> Result<(Principal, Sight), OperatorRefusal> {
        Err(OperatorRefusal::Unavailable)
    }

    fn relay(&self, requests: Vec<(Option<NodeId>, OperatorRequest)>) -> Vec<Option<Bytes>> {
        vec![None; requests.len()]
    }

    fn metadata(&self) -> Option<std::sync::Arc<ringlog_cluster::ClusterState>> {
        None
    }
}
