//! The cluster's metadata, built from committed records. This file has its fields and queries. Only `apply` changes it.

mod apply;
mod snapshot;

use super::entry::{BrokerEntry, PartitionEntry, Topic, VoterEntry};
use super::mirror::{Mirror, MirrorScope, MirroredTopic};
use super::record::MetadataRecord;
use super::topics::Topics;
use super::version::{HistoryId, MetadataVersion};
use crate::authors::Authors;
use crate::{Reversal, ReversedPartition, Tier};
use ringlog_base::limits::{DELEGATION_TOKEN_SHARES, METADATA_ENTRIES_DEFAULT};
use ringlog_base::shared_names::METADATA_ENTRIES_KEY;
use ringlog_base::{NodeId, PartitionIndex, SortedMap, TopicId, TopicPartition};
use ringlog_registry::Registry;
use ringlog_security::Principal;
use ringlog_security::acl::AclIndex;
use ringlog_security::delegation::DelegationTokens;
use ringlog_security::quota::ClientQuotas;
use ringlog_security::sasl::Users;
use ringlog_wire::Str;

/// Each cluster counts its producer IDs from a random place in this range. The IDs stay below 2^53, so JSON parsers that
/// use floating point read them exactly.
pub(super) const OWN_PRODUCER_IDS: std::ops::Range<i64> = 1 << 40..1 << 52;

/// The users in a broker's configuration. The value is true for a user that is restricted to listeners of that broker.
pub type DeclaredUsers = SortedMap<Str, bool>;

/// A shard's copy of the cluster's metadata, as of some committed record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterState {
    pub(super) cluster_id: Str,
    version: MetadataVersion,
    history: HistoryId,
    pub(super) brokers: SortedMap<NodeId, BrokerEntry>,
    pub(super) dir_stamps: SortedMap<NodeId, Vec<(u64, u64)>>,
    pub(super) losses: SortedMap<TopicPartition, Vec<crate::Loss>>,
    pub(super) topics: Topics,
    /// How many replicas each broker has, and how many it has memory for.
    replica_counts: SortedMap<NodeId, u64>,
    replica_limits: SortedMap<NodeId, u64>,
    schema_limits: SortedMap<NodeId, u64>,
    pub(super) authors: Authors,
    /// The users that each broker's configuration names.
    pub(super) declared_users: SortedMap<NodeId, DeclaredUsers>,
    naming_bytes: usize,
    /// Topic names by `collision_key`, to detect names that differ only in '.' and '_'.
    pub(super) collisions: SortedMap<String, Str>,
    pub(super) broker_configs: SortedMap<String, String>,
    pub(super) node_configs: SortedMap<NodeId, SortedMap<String, String>>,
    pub(super) storage_requests: SortedMap<NodeId, crate::StorageRequests>,
    /// Settings of consumer groups; groups without settings are absent.
    group_configs: SortedMap<Str, SortedMap<String, String>>,
    acls: AclIndex,
    users: Users,
    delegation_tokens: DelegationTokens,
    quotas: ClientQuotas,
    mirrors: SortedMap<Str, Mirror>,
    mirror_scopes: SortedMap<Str, MirrorScope>,
    mirrored: SortedMap<TopicId, MirroredTopic>,
    deleted_topics: SortedMap<TopicId, u64>,
    frozen: SortedMap<TopicId, i64>,
    reversals: SortedMap<TopicId, Reversal>,
    tier: Tier,
    registry: Registry,
    pub(super) next_producer_id: i64,
    pub(super) voters: Vec<VoterEntry>,
    pub(super) applied: u64,
    stamp_records: StampRecords,
}

/// The number of `DirStamps` records applied since this state was decoded. Comparisons of states ignore it.
#[derive(Clone, Copy, Debug, Default, Eq)]
struct StampRecords(u64);

impl PartialEq for StampRecords {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl ClusterState {
    #[must_use]
    pub fn new(cluster_id: &str) -> Self {
        ClusterState { cluster_id: cluster_id.into(), ..ClusterState::default() }
    }

    #[must_use]
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// The version that decides which records, commands and requests the nodes may use.
    #[must_use]
    pub fn metadata_version(&self) -> MetadataVersion {
        self.version
    }

    /// The ID of this cluster's metadata history; `None` before the first record.
    #[must_use]
    pub fn history(&self) -> Option<HistoryId> {
        (self.applied > 0).then_some(self.history)
    }

    pub fn brokers(&self) -> impl Iterator<Item = (NodeId, &BrokerEntry)> {
        self.brokers.iter().map(|(id, broker)| (*id, broker))
    }

    /// The active broker with the lowest ID. It is the first choice for work that only one broker of the cluster should do.
    #[must_use]
    pub fn first_active_broker(&self) -> Option<NodeId> {
        self.brokers().find(|(_, broker)| broker.is_active()).map(|(id, _)| id)
    }

    /// `TOPIC-INDEX`, with the topic's ID if the topic is unknown.
    #[must_use]
    pub fn partition_name(&self, key: TopicPartition) -> String {
        self.topic_by_id(key.topic)
            .map_or_else(|| key.to_string(), |topic| format!("{}-{}", topic.name, key.partition))
    }

    #[must_use]
    pub fn broker(&self, id: NodeId) -> Option<&BrokerEntry> {
        self.brokers.get(&id)
    }

    /// Whether a broker may lead and be in sync: it is neither fenced nor in controlled shutdown.
    #[must_use]
    pub fn is_active(&self, id: NodeId) -> bool {
        self.brokers.get(&id).is_some_and(BrokerEntry::is_active)
    }

    /// All topics, sorted by name.
    pub fn topics(&self) -> impl Iterator<Item = &Topic> {
        self.topics.iter()
    }

    #[must_use]
    #[inline]
    pub fn topic(&self, name: &str) -> Option<&Topic> {
        self.topics.by_name(name)
    }

    #[must_use]
    #[inline]
    pub fn topic_by_id(&self, id: TopicId) -> Option<&Topic> {
        self.topics.by_id(id)
    }

    #[must_use]
    #[inline]
    pub fn partition(&self, key: TopicPartition) -> Option<&PartitionEntry> {
        self.topic_by_id(key.topic)?.partitions.get(usize::try_from(key.partition.0).ok()?)
    }

    /// All partitions, in the order of the topic names.
    pub fn partitions(&self) -> impl Iterator<Item = (&Topic, PartitionIndex, &PartitionEntry)> {
        self.topics().flat_map(|topic| {
            (0i32..).zip(&topic.partitions).map(move |(index, entry)| (topic, PartitionIndex(index), entry))
        })
    }

    /// The dynamic settings that apply to all brokers.
    #[must_use]
    pub fn broker_configs(&self) -> &SortedMap<String, String> {
        &self.broker_configs
    }

    /// The settings of consumer groups that have their own.
    #[must_use]
    pub fn group_configs(&self) -> &SortedMap<Str, SortedMap<String, String>> {
        &self.group_configs
    }

    #[must_use]
    pub fn acls(&self) -> &AclIndex {
        &self.acls
    }

    /// The quotas of clients.
    #[must_use]
    pub fn quotas(&self) -> &ClientQuotas {
        &self.quotas
    }

    /// The dynamic settings of one broker.
    #[must_use]
    pub fn node_configs(&self, id: NodeId) -> &SortedMap<String, String> {
        static NONE: SortedMap<String, String> = SortedMap::new();
        self.node_configs.get(&id).unwrap_or(&NONE)
    }

    /// The users that authenticate by SASL, with their credentials.
    #[must_use]
    pub fn users(&self) -> &Users {
        &self.users
    }

    #[must_use]
    pub fn delegation_tokens(&self) -> &DelegationTokens {
        &self.delegation_tokens
    }

    /// The most users, delegation tokens, entities with quotas, and groups with settings, for each of these kinds.
    #[must_use]
    pub fn entries_max(&self) -> usize {
        let configured = self.broker_configs.get(METADATA_ENTRIES_KEY).and_then(|text| text.parse().ok());
        configured.unwrap_or(METADATA_ENTRIES_DEFAULT)
    }

    /// Whether a user may have another delegation token. Expired tokens don't count.
    #[must_use]
    pub fn has_room_for_token(&self, requester: &Principal, now_ms: i64) -> bool {
        let valid = || self.delegation_tokens.values().filter(|token| !token.is_expired(now_ms));
        let of_requester = valid().filter(|token| token.requester == *requester).count();
        valid().count() < self.entries_max() && of_requester * DELEGATION_TOKEN_SHARES < self.entries_max()
    }

    /// What the cluster has in its object store.
    #[must_use]
    pub fn tier(&self) -> &Tier {
        &self.tier
    }

    /// The schema registry. A clone is cheap, and doesn't keep this copy of the metadata in use.
    #[must_use]
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// All mirrors, sorted by name.
    pub fn mirrors(&self) -> impl Iterator<Item = &Mirror> {
        self.mirrors.values()
    }

    #[must_use]
    pub fn mirror(&self, name: &str) -> Option<&Mirror> {
        self.mirrors.get(name)
    }

    #[must_use]
    pub fn mirror_scope(&self, name: &str) -> &MirrorScope {
        static EMPTY: MirrorScope =
            MirrorScope { omissions: Vec::new(), accepted: Vec::new(), expects_topics: false };
        self.mirror_scopes.get(name).unwrap_or(&EMPTY)
    }

    /// Whether a mirror was promoted as a whole. It then only watches its source, which may be this cluster's standby by now.
    #[must_use]
    pub fn has_mirror_ended(&self, name: &str) -> bool {
        let mut topics = self.topics_of_mirror(name).peekable();
        let has_begun = topics.peek().is_some() || self.mirror(name).is_some_and(|it| !it.retired.is_empty());
        has_begun
            && !self.mirror_scope(name).expects_topics
            && topics.all(|(_, it)| !it.phase.follows_source())
    }

    /// What a mirror knows of a topic that it copies or has copied.
    #[must_use]
    pub fn mirrored(&self, topic: TopicId) -> Option<&MirroredTopic> {
        self.mirrored.get(&topic)
    }

    /// Like `mirrored`, for a topic that isn't promoted yet.
    #[must_use]
    pub fn read_only(&self, topic: TopicId) -> Option<&MirroredTopic> {
        self.mirrored(topic).filter(|mirrored| !mirrored.phase.is_promoted())
    }

    /// The topics of a mirror, sorted by ID.
    pub fn topics_of_mirror<'a>(
        &'a self,
        name: &'a str,
    ) -> impl Iterator<Item = (&'a Topic, &'a MirroredTopic)> {
        let own = self.mirrored.iter().filter(move |(_, mirrored)| mirrored.mirror.as_str() == name);
        own.filter_map(|(id, mirrored)| Some((self.topic_by_id(*id)?, mirrored)))
    }

    /// The deleted topics whose logs some broker may still have, each with the value of `applied` after its deletion.
    /// Only a mirror can create a topic with the same ID again.
    pub fn deleted_topics(&self) -> impl Iterator<Item = (TopicId, u64)> {
        self.deleted_topics.iter().map(|(id, applied)| (*id, *applied))
    }

    pub(super) fn was_deleted(&self, topic: TopicId) -> bool {
        self.deleted_topics.contains_key(&topic)
    }

    /// The topics that take no batches while a reversal compares their logs, each with the time at which that ends.
    #[must_use]
    pub fn frozen(&self) -> &SortedMap<TopicId, i64> {
        &self.frozen
    }

    /// `None` if the topic has never been reversed in this cluster.
    #[must_use]
    pub fn reversal(&self, topic: TopicId) -> Option<&Reversal> {
        self.reversals.get(&topic)
    }

    #[must_use]
    pub fn reversed(&self, key: TopicPartition) -> Option<&ReversedPartition> {
        self.reversal(key.topic)?.partitions.get(usize::try_from(key.partition.0).ok()?)
    }

    /// The members of the metadata quorum. Empty as long as the quorum has its configured voters.
    #[must_use]
    pub fn voters(&self) -> &[VoterEntry] {
        &self.voters
    }

    /// Number of records applied so far. It rises with every change and is the "finalized features epoch" of
    /// ApiVersions.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Like `applied`, but without `DirStamps` records, which arrive every few seconds under load and don't matter to a
    /// restore. The value differs between processes.
    #[must_use]
    pub fn restorable_changes(&self) -> u64 {
        self.applied - self.stamp_records.0
    }

    /// What a request counts towards its memory limit if it names each topic and each partition once.
    #[must_use]
    pub fn naming_bytes(&self) -> usize {
        self.naming_bytes
    }

    #[must_use]
    pub fn replicas_on(&self, broker: NodeId) -> u64 {
        self.replica_counts.get(&broker).copied().unwrap_or(0)
    }

    /// The most replicas that a broker has memory for. `None` until it has reported that.
    #[must_use]
    pub fn replicas_max(&self, broker: NodeId) -> Option<u64> {
        self.replica_limits.get(&broker).copied()
    }

    /// The memory that each broker has for the schema registry, as far as it has reported that.
    #[must_use]
    pub fn schema_limits(&self) -> &SortedMap<NodeId, u64> {
        &self.schema_limits
    }

    /// The users that a broker's configuration had at its last start.
    #[must_use]
    pub fn declared_users(&self, broker: NodeId) -> &DeclaredUsers {
        static NONE: DeclaredUsers = DeclaredUsers::new();
        self.declared_users.get(&broker).unwrap_or(&NONE)
    }

    /// Whether some broker restricts the user to its own listeners.
    #[must_use]
    pub fn is_user_limited(&self, user: &str) -> bool {
        self.declared_users.values().any(|it| it.get(user) == Some(&true))
    }

    /// Whether a record replaces or removes a password or a key. The old secret must then be erased from the metadata
    /// log.
    #[must_use]
    pub fn drops_secret(&self, record: &MetadataRecord) -> bool {
        match record {
            MetadataRecord::UserCredential { name, credential } => {
                self.users.get(name).is_some_and(|it| it.contains_key(&credential.mechanism))
            }
            MetadataRecord::Mirror(new) => self.mirror(&new.name).is_some_and(|it| it.source != new.source),
            _ => matches!(
                record,
                MetadataRecord::RemoveUserCredential { .. } | MetadataRecord::RemoveMirror { .. }
            ),
        }
    }
}
