//! The shard's interface for operators: health, lag and rebalances of consumer groups, slow requests, who uses the
//! shard, queries to the whole cluster, and commands.

use super::{BrokerRuntime, FollowerLag, LogDamage, Shard};
use bytes::Bytes;
use ringlog_base::{ConnectionLimits, NodeId, Offset, TopicPartition};
use ringlog_cluster::{Command, CommandOutcome, Obstacle};
use ringlog_conf::connection_limits;
use ringlog_group::CommittedOffset;
use ringlog_group::rebalance_history::{Rebalance, RestlessGroup};
use ringlog_io::World;
use ringlog_peer::OperatorRequest;
use ringlog_peer::query::{
    Answer, ApiUse, ClientUse, ConsumerLag, EncodedAnswer, OperatorProof, OperatorRefusal, PartitionUse,
    Query,
};
use ringlog_security::Principal;
use std::collections::BTreeMap;
use std::time::Duration;

impl<B: BrokerRuntime> Shard<B> {
    /// What keeps this node from being ready, for health checks.
    #[must_use]
    pub fn obstacles(&self) -> Vec<Obstacle> {
        let (node, view) = (&self.0.node, self.0.node.view());
        let mut found = Vec::new();
        if self.0.peers.is_own_port_closed() {
            return vec![Obstacle::PortClosed];
        }
        if view.controller().is_none() {
            found.push(Obstacle::NoController);
        }
        if node.conf().cluster.roles.broker {
            found.extend(view.read().obstacles_of(node.id()));
            found.extend((found.is_empty() && !node.has_started()).then_some(Obstacle::Starting));
        }
        if node.is_draining() && !found.contains(&Obstacle::Stopping) {
            found.push(Obstacle::Stopping);
        }
        found
    }

    /// Whether replicas of this shard can't append, for lack of space or file descriptors.
    #[must_use]
    pub fn lacks_room(&self) -> bool {
        self.0.partitions.store().lacks_room()
    }

    /// Committed offsets of one group, or of all groups whose coordinators are on this shard, without the first `skip`.
    /// Returns at most `most`.
    #[must_use]
    pub fn committed_offsets(&self, group: Option<&str>, skip: usize, most: usize) -> Vec<CommittedOffset> {
        self.0.coordinators.commits(group, skip, most)
    }

    /// The lag of a committed offset. `None` if the partition isn't on this shard.
    #[must_use]
    pub fn consumer_lag(&self, topic: &str, partition: i32, committed: Offset) -> Option<ConsumerLag> {
        let key = self.0.node.view().find(topic, partition)?;
        self.0.partitions.consumer_lag(key, committed)
    }

    /// The usage of at most `most` partitions on this shard, in order, beginning after the partition `after`.
    #[must_use]
    pub fn partition_use(&self, after: Option<TopicPartition>, most: usize) -> Vec<PartitionUse> {
        self.0.partitions.partition_use(after, most)
    }

    /// At most `most` clients of this shard, in the order of their IDs, beginning after `after`.
    #[must_use]
    pub fn clients(&self, after: Option<&str>, most: usize) -> Vec<ClientUse> {
        self.0.requests.clients(after, most)
    }

    /// The APIs that clients of this shard have used.
    #[must_use]
    pub fn apis(&self) -> Vec<ApiUse> {
        self.0.requests.apis()
    }

    /// The last rebalances of a group, with the current time by the wall clock in ms. `None` if the group's coordinator
    /// isn't on this shard.
    #[must_use]
    pub fn rebalances(&self, group: &str) -> Option<(i64, Vec<Rebalance>)> {
        Some((self.0.node.world().wall_ms(), self.0.coordinators.rebalances(group)?))
    }

    /// The consumer groups on this shard that have rebalanced at least `least` times within `period`.
    #[must_use]
    pub fn restless_groups(&self, period: Duration, least: usize) -> Vec<RestlessGroup> {
        self.0.coordinators.restless_groups(period, least)
    }

    /// The followers that aren't in sync with leaders on this shard.
    #[must_use]
    pub fn follower_lags(&self) -> BTreeMap<NodeId, FollowerLag> {
        self.0.partitions.follower_lags()
    }

    /// The logs on this shard that are damaged or have lost records.
    #[must_use]
    pub fn damaged_logs(&self) -> Vec<LogDamage> {
        self.0.partitions.damaged_logs()
    }

    /// The voters that this node hasn't heard from, if there is no active controller. Only the first shard knows them.
    #[must_use]
    pub fn silent_voters(&self) -> Vec<NodeId> {
        self.0.metadata.silent_voters()
    }

    /// The brokers that the other nodes can't connect to, as far as this shard knows, each with its address.
    #[must_use]
    pub fn closed_ports(&self) -> Vec<(NodeId, String)> {
        self.0.peers.closed_ports()
    }

    /// The limits on connections that are in force, dynamic settings included.
    #[must_use]
    pub fn connection_limits(&self) -> ConnectionLimits {
        let cluster = self.0.node.view().read();
        let settings = self.0.node.settings(&cluster);
        connection_limits(|name| settings.value(name))
    }

    /// The ID of the cluster, and of this node.
    #[must_use]
    pub fn identity(&self) -> (&str, NodeId) {
        (self.0.node.cluster_id(), self.0.node.id())
    }

    /// The slowest requests of the last minutes, the slowest first. Each has its time in the broker and a description.
    #[must_use]
    pub fn slowest_requests(&self) -> Vec<(Duration, String)> {
        self.0.requests.slowest()
    }

    /// Sends a command to the active controller, and waits until this node has applied the result.
    pub async fn command(&self, command: Command) -> CommandOutcome {
        let outcome = self.0.node.command(vec![command]).await.pop();
        outcome.expect("each command has an outcome")
    }

    /// Sets the function that answers queries about this shard, which come from other brokers.
    pub fn set_inquiry_handler(&self, answer: impl Fn(&Query) -> Answer + 'static) {
        self.0.peers.set_inquiry_handler(answer);
    }

    /// Passes a client's request to the given broker or, with `None`, to this broker. Returns the response frame, which
    /// is empty if there is no response.
    pub async fn relay(&self, to: Option<NodeId>, request: OperatorRequest) -> Bytes {
        self.0.peers.relay(to, request).await
    }

    /// Authenticates an operator who requests an admin page from `host`, and checks that the user may describe the
    /// cluster.
    ///
    /// # Errors
    /// Why the page is refused.
    pub async fn log_in(&self, proof: &OperatorProof, host: &str) -> Result<Principal, OperatorRefusal> {
        self.0.requests.log_in_operator(proof, host).await
    }

    /// Returns the answers of all shards of the other brokers.
    pub async fn ask_other_brokers(&self, query: &Query) -> Vec<EncodedAnswer> {
        self.0.peers.ask_other_brokers(query).await
    }
}
