//! The shard's interface for operators: lag and rebalances of consumer groups, slow requests, who uses the
//! shard, queries to the whole cluster, and commands.

use super::Shard;
use bytes::Bytes;
use ringlog_base::{ConnectionLimits, NodeId, Offset, SortedMap, TopicId, TopicPartition};
use ringlog_cluster::{ClusterState, Command, CommandOutcome, NewTopic};
use ringlog_conf::topic::Tiering;
use ringlog_conf::{HttpListener, InitialTopic, connection_limits};
use ringlog_group::CommittedOffset;
use ringlog_group::rebalance_history::Rebalance;
use ringlog_metrics::layout::LogPosition;
use ringlog_peer::OperatorRequest;
use ringlog_peer::query::{
    Answer, ApiUse, BusyTopic, ClientUse, EncodedAnswer, OperatorProof, OperatorRefusal, PartitionUse, Query,
    TopicUse,
};
use ringlog_registry::{Proposal, Refusal, Registry};
use ringlog_security::Principal;
use ringlog_security::acl::Sight;
use ringlog_security::sasl::{ScramCredential, ScramMechanism};
use ringlog_shard_partitions::reports;
use std::sync::Arc;
use std::time::Duration;

impl Shard {
    /// Committed offsets of one group, or of all groups whose coordinators are on this shard, without the first `skip`.
    /// Returns at most `most`.
    #[must_use]
    pub fn committed_offsets(&self, group: Option<&str>, skip: usize, most: usize) -> Vec<CommittedOffset> {
        self.0.coordinators.commits(group, skip, most)
    }

    /// A partition's offsets, and the lag of a reader at `committed`. `None` unless this shard leads the partition.
    #[must_use]
    pub fn log_position(&self, topic: &str, partition: i32, committed: Offset) -> Option<LogPosition> {
        self.0.partitions.lags().position(self.0.node.view().find(topic, partition)?, committed)
    }

    /// The usage of at most `most` partitions on this shard, in order, beginning after the partition `after`.
    #[must_use]
    pub fn partition_use(&self, after: Option<TopicPartition>, most: usize) -> Vec<PartitionUse> {
        reports::partition_use(self.0.partitions.replicas(), after, most)
    }

    /// The usage of at most `most` topics on this shard, in order, beginning after the topic `after`.
    #[must_use]
    pub fn topic_use(&self, after: Option<TopicId>, most: usize) -> Vec<TopicUse> {
        let partitions = &self.0.partitions;
        partitions.replicas().busy_topics().totals(after, most, &|id| partitions.storage().topic_bytes(id))
    }

    /// At most `most` topics with recent traffic on this shard, in order, beginning after `after`.
    #[must_use]
    pub fn busy_topics(&self, after: Option<&str>, most: usize) -> Vec<BusyTopic> {
        self.0.partitions.replicas().busy_topics().list(after, most)
    }

    /// At most `most` clients of this shard, in the order of their IDs, beginning after `after`.
    #[must_use]
    pub fn clients(&self, after: Option<&str>, most: usize) -> Vec<ClientUse> {
        self.0.requests.usage().clients(after, most)
    }

    /// The APIs that clients of this shard have used.
    #[must_use]
    pub fn apis(&self) -> Vec<ApiUse> {
        self.0.requests.usage().apis()
    }

    /// The last rebalances of a group, with the current time by the wall clock in ms. `None` if the group's coordinator
    /// isn't on this shard.
    #[must_use]
    pub fn rebalances(&self, group: &str) -> Option<(i64, Vec<Rebalance>)> {
        Some((self.0.node.world().wall_ms(), self.0.coordinators.rebalances(group)?))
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
        self.0.requests.tracer().slowest(self.0.node.world())
    }

    /// Sends a command to the active controller, and waits until this node has applied the result.
    pub async fn command(&self, command: Command) -> CommandOutcome {
        let outcome = self.0.node.command(vec![command]).await.pop();
        outcome.expect("each command has an outcome")
    }

    /// See `NodeContext::propose_schemas`.
    ///
    /// # Errors
    /// The proposal was refused, or its outcome is unknown.
    pub async fn propose_schemas(&self, proposal: Proposal) -> Result<(), Refusal> {
        self.0.node.propose_schemas(proposal).await
    }

    #[must_use]
    pub fn registry(&self) -> Registry {
        self.0.node.view().read().registry().clone()
    }

    /// Like `command`, with a line in the audit log if the command succeeds. `author` names a part of the broker.
    pub async fn command_of(&self, author: &str, command: Command) -> CommandOutcome {
        let entries = ringlog_audit::of_command(&self.0.node.view().read(), &command);
        let (outcome, author) = (self.command(command).await, ringlog_audit::Author::inside(author));
        if !matches!(outcome, CommandOutcome::Refused(_)) {
            self.0.node.audit(entries.map(|it| it.by(&author).ended([])));
        }
        outcome
    }

    /// See `MetadataView::observe`.
    pub fn observe_metadata(&self, observer: Box<dyn Fn(Arc<ClusterState>)>) {
        self.0.node.view().observe(observer);
    }

    /// The commands that tell the cluster which users this broker declares. `None` while the cluster's version is too old.
    #[must_use]
    pub fn declare_users(&self) -> Option<Vec<Command>> {
        let (node, view) = (&self.0.node, self.0.node.view().read());
        let initial = &node.conf().initial;
        let mut users = ringlog_cluster::DeclaredUsers::from_iter(
            initial.users.iter().map(|it| (it.name.as_str().into(), false)),
        );
        users.extend(initial.limited_users().map(|name| (name.into(), true)));
        let command = (*view.declared_users(node.id()) != users)
            .then(|| Command::DeclareUsers { broker: node.id(), users });
        (view.metadata_version() >= ringlog_cluster::MetadataVersion::V0_5).then(|| Vec::from_iter(command))
    }

    #[must_use]
    pub fn credential(&self, user: &str, mechanism: ScramMechanism) -> Option<ScramCredential> {
        self.0.node.view().read().users().get(user)?.get(&mechanism).map(|it| (**it).clone())
    }

    /// The command that creates a topic of `initial.topics`.
    #[must_use]
    pub fn initial_topic(&self, topic: &InitialTopic, id: TopicId) -> Command {
        let (cluster, defaults) = (self.0.node.view().read(), &self.0.node.conf().topics);
        let mut configs =
            topic.cleanup_policy.iter().map(|it| ("cleanup.policy".to_owned(), it.clone())).collect();
        Tiering::add_default(&mut configs, &self.0.node.settings(&cluster));
        let topic = NewTopic {
            name: topic.name.as_str().into(),
            id,
            partitions: topic.partitions.unwrap_or(defaults.partitions),
            replication_factor: topic.replication_factor.unwrap_or(defaults.replication_factor),
            assignment: SortedMap::new(),
            configs,
        };
        Command::CreateTopic { topic, validate_only: false }
    }

    /// Whether this shard has loaded all its coordinators. Only meaningful on a single broker.
    #[must_use]
    pub fn has_loaded_coordinators(&self) -> bool {
        self.0.coordinators.have_loaded_all()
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

    /// Authenticates a client of an HTTP listener at `host`, and finds out what it may see.
    ///
    /// # Errors
    /// Why the page is refused.
    pub async fn log_in(
        &self,
        at: HttpListener,
        proof: &OperatorProof,
        host: &str,
    ) -> Result<(Principal, Sight), OperatorRefusal> {
        self.0.requests.logins().log_in_operator(at, proof, host).await
    }

    /// Returns the answers of all shards of the other brokers.
    pub async fn ask_other_brokers(&self, query: &Query) -> Vec<EncodedAnswer> {
        self.0.peers.ask_other_brokers(query).await
    }
}
