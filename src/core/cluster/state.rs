//! The cluster's metadata, built from committed records.

use super::entry::{BrokerEntry, PartitionEntry, Topic, VoterEntry};
use super::mirror::{Mirror, MirrorScope, MirroredTopic};
use super::names::collision_key;
use super::record::MetadataRecord;
use super::topics::Topics;
use super::version::{HistoryId, MetadataVersion};
use crate::authors::{Authored, Authors};
use crate::{Reversal, ReversedPartition, Tier};
use bytes::Bytes;
use ringlog_base::limits::{DELEGATION_TOKEN_SHARES, METADATA_ENTRIES_DEFAULT, REQUEST_ELEMENT_BYTES};
use ringlog_base::shared_names::METADATA_ENTRIES_KEY;
use ringlog_base::{NodeId, PartitionIndex, SortedMap, TopicId, TopicPartition};
use ringlog_security::Principal;
use ringlog_security::acl::{AclFilter, AclIndex};
use ringlog_security::delegation::DelegationTokens;
use ringlog_security::quota::ClientQuotas;
use ringlog_security::sasl::Users;
use ringlog_wire::{DecodeError, Reader, Str, Writer};

/// Each cluster counts its producer IDs from a random place in this range. The IDs stay below 2^53, so JSON parsers that
/// use floating point read them exactly.
pub(super) const OWN_PRODUCER_IDS: std::ops::Range<i64> = 1 << 40..1 << 52;

/// The users that a broker's configuration names, each with whether it may log in only on listeners of that broker.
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
    /// The number of replicas on each broker that has some, and the number that its memory is meant for.
    replica_counts: SortedMap<NodeId, u64>,
    replica_limits: SortedMap<NodeId, u64>,
    pub(super) authors: Authors,
    /// The users that each broker's configuration names.
    pub(super) declared_users: SortedMap<NodeId, DeclaredUsers>,
    naming_bytes: usize,
    /// Topic names by `collision_key`, to detect names that differ only in '.' and '_'.
    pub(super) collisions: SortedMap<String, Str>,
    pub(super) broker_configs: SortedMap<String, String>,
    pub(super) node_configs: SortedMap<NodeId, SortedMap<String, String>>,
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
    pub(super) next_producer_id: i64,
    pub(super) voters: Vec<VoterEntry>,
    pub(super) applied: u64,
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

    /// What a request counts towards its memory limit if it names each topic and each partition once.
    #[must_use]
    pub fn naming_bytes(&self) -> usize {
        self.naming_bytes
    }

    #[must_use]
    pub fn replicas_on(&self, broker: NodeId) -> u64 {
        self.replica_counts.get(&broker).copied().unwrap_or(0)
    }

    /// The replicas that a broker's memory is meant for, if it has said so.
    #[must_use]
    pub fn replicas_max(&self, broker: NodeId) -> Option<u64> {
        self.replica_limits.get(&broker).copied()
    }

    /// The users that a broker's configuration had at its last start.
    #[must_use]
    pub fn declared_users(&self, broker: NodeId) -> &DeclaredUsers {
        static NONE: DeclaredUsers = DeclaredUsers::new();
        self.declared_users.get(&broker).unwrap_or(&NONE)
    }

    /// Whether a broker has declared a user only for its own listeners.
    #[must_use]
    pub fn is_user_limited(&self, user: &str) -> bool {
        self.declared_users.values().any(|it| it.get(user) == Some(&true))
    }

    /// Whether a record ends the use of a password or a key, which then must not stay in the metadata log.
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

    fn count_replicas(&mut self, brokers: &[NodeId], change: i64) {
        for id in brokers {
            match self.replicas_on(*id).saturating_add_signed(change) {
                0 => self.replica_counts.remove(id),
                count => self.replica_counts.insert(*id, count),
            };
        }
    }

    fn change_partition(&mut self, topic: TopicId, partition: PartitionIndex, entry: &PartitionEntry) {
        let was = std::mem::replace(self.partition_mut(topic, partition), entry.clone());
        assert!(entry.leader_epoch >= was.leader_epoch, "a leader epoch never decreases");
        assert!(entry.partition_epoch > was.partition_epoch, "a partition's epoch rises with each change");
        if was.replicas != entry.replicas {
            self.count_replicas(&was.replicas, -1);
            self.count_replicas(&entry.replicas, 1);
        }
    }

    fn set_group_configs(&mut self, group: &Str, configs: &SortedMap<String, String>) {
        if self.changes_letters(group, configs) {
            self.authors.remove(&Authored::Letters(group.clone()));
        }
        if configs.is_empty() {
            self.authors.remove(&Authored::GroupSettings(group.clone()));
            self.group_configs.remove(group);
        } else {
            self.group_configs.insert(group.clone(), configs.clone());
        }
    }

    fn remove_topic(&mut self, topic: TopicId) {
        let Topic { name, partitions, .. } =
            self.topics.remove(topic).expect("a record names an existing topic");
        self.naming_bytes -= (1 + partitions.len()) * REQUEST_ELEMENT_BYTES + name.len();
        if let Some(key) = collision_key(&name) {
            self.collisions.remove(&key);
        }
        let ended = self.mirrored.remove(&topic).filter(|it| !it.phase.follows_source());
        if let Some(mirror) = ended.and_then(|it| self.mirrors.get_mut(&it.mirror)) {
            mirror.retired.push((topic, name));
        }
        partitions.iter().for_each(|it| self.count_replicas(&it.replicas, -1));
        self.authors.remove(&Authored::Topic(topic));
        self.frozen.remove(&topic);
        self.reversals.remove(&topic);
        self.losses.retain(|key, _| key.topic != topic);
        // A log may begin before its version was raised, and its replay must reach the state of its snapshots.
        if self.version >= MetadataVersion::V0_3 {
            self.deleted_topics.insert(topic, self.applied);
        }
    }

    /// Applies one committed record. The record comes from `decide`, so it always fits the state.
    #[expect(clippy::too_many_lines, reason = "one match arm for each record")]
    pub fn apply(&mut self, record: &MetadataRecord) {
        self.applied += 1;
        self.tier.apply(record);
        match record {
            MetadataRecord::Version(version) => self.version = *version,
            MetadataRecord::History(history) => self.history = *history,
            MetadataRecord::Broker { id, entry } => {
                self.brokers.insert(*id, entry.clone());
            }
            MetadataRecord::BrokerState { id, fenced, shutting_down } => {
                let broker = self.brokers.get_mut(id).expect("a record names a registered broker");
                (broker.fenced, broker.shutting_down) = (*fenced, *shutting_down);
                if broker.is_active() {
                    broker.resumed_epoch = None;
                }
            }
            MetadataRecord::RemoveBroker { id } => {
                self.brokers.remove(id).expect("a record names a registered broker");
                self.dir_stamps.remove(id);
                self.replica_limits.remove(id);
            }
            MetadataRecord::ReplicasMax { id, count } => drop(self.replica_limits.insert(*id, *count)),
            MetadataRecord::Author { subject, author, amount } => self.authors.set(subject, author, *amount),
            MetadataRecord::DeclaredUsers { id, users } if users.is_empty() => {
                drop(self.declared_users.remove(id))
            }
            MetadataRecord::DeclaredUsers { id, users } => {
                drop(self.declared_users.insert(*id, users.clone()))
            }
            MetadataRecord::DirStamps { id, stamps } => drop(self.dir_stamps.insert(*id, stamps.clone())),
            MetadataRecord::Losses { partition, losses } => {
                drop(self.losses.insert(*partition, losses.clone()))
            }
            MetadataRecord::Topic { id, name, configs } => {
                let topic =
                    Topic { name: name.clone(), id: *id, configs: configs.clone(), partitions: Vec::new() };
                if let Some(key) = collision_key(name) {
                    self.collisions.insert(key, name.clone());
                }
                self.topics.insert(topic);
                self.naming_bytes += REQUEST_ELEMENT_BYTES + name.len();
            }
            MetadataRecord::Partition { topic, entry } => {
                self.topic_mut(*topic).partitions.push(entry.clone());
                self.count_replicas(&entry.replicas, 1);
                self.naming_bytes += REQUEST_ELEMENT_BYTES;
            }
            MetadataRecord::PartitionChange { topic, partition, entry } => {
                self.change_partition(*topic, *partition, entry)
            }
            MetadataRecord::TopicConfigs { topic, configs } => {
                self.topic_mut(*topic).configs = configs.clone()
            }
            MetadataRecord::BrokerConfigs { configs } => self.broker_configs = configs.clone(),
            MetadataRecord::NodeConfigs { id, configs } => {
                self.node_configs.insert(*id, configs.clone());
            }
            MetadataRecord::GroupConfigs { group, configs } => self.set_group_configs(group, configs),
            MetadataRecord::ClientQuotas(change) => self.quotas.apply(change),
            MetadataRecord::RemoveTopic { topic } => self.remove_topic(*topic),
            MetadataRecord::ProducerIds { next } => {
                assert!(*next >= self.next_producer_id, "a producer ID is never allocated twice");
                self.next_producer_id = *next;
            }
            MetadataRecord::UserCredential { name, credential } => {
                let credentials = self.users.entry(name.clone()).or_default();
                credentials.insert(credential.mechanism, Box::new(credential.clone()));
            }
            MetadataRecord::RemoveUserCredential { name, mechanism } => {
                let credentials = self.users.get_mut(name).expect("a record names an existing user");
                credentials.remove(mechanism);
                if credentials.is_empty() {
                    self.users.remove(name);
                }
            }
            MetadataRecord::Token(token) => {
                self.delegation_tokens.insert(token.id.clone(), token.clone());
            }
            MetadataRecord::RemoveToken { id } => {
                self.delegation_tokens.remove(id).expect("a record names an existing token");
            }
            MetadataRecord::Mirror(mirror) => {
                self.mirrors.insert(mirror.name.clone(), (**mirror).clone());
            }
            MetadataRecord::MirrorScope { name, scope, .. } => {
                self.mirror_scopes.insert(name.clone(), (**scope).clone());
            }
            MetadataRecord::RemoveMirror { name } => {
                self.mirror_scopes.remove(name);
                self.mirrors.remove(name).expect("a record names an existing mirror");
                self.mirrored.retain(|_, topic| topic.mirror != *name);
            }
            MetadataRecord::MirroredTopic { topic, entry } => {
                self.mirrored.insert(*topic, entry.clone());
            }
            MetadataRecord::DeletedTopics(topics) => self.deleted_topics = topics.iter().copied().collect(),
            MetadataRecord::TierStatus(_) | MetadataRecord::TierHead { .. } => {}
            MetadataRecord::Frozen { topic, until_ms: Some(ms) } => drop(self.frozen.insert(*topic, *ms)),
            MetadataRecord::Frozen { topic, until_ms: None } => drop(self.frozen.remove(topic)),
            MetadataRecord::Reversal { topic, entry } => drop(self.reversals.insert(*topic, entry.clone())),
            MetadataRecord::Voters { voters } => self.voters.clone_from(voters),
            MetadataRecord::Acl { acl } => assert!(self.acls.insert(acl), "an ACL is created once"),
            MetadataRecord::RemoveAcl { acl } => {
                assert!(self.acls.remove(acl), "a record names an existing ACL");
            }
        }
    }

    fn topic_mut(&mut self, id: TopicId) -> &mut Topic {
        self.topics.by_id_mut(id).expect("a record names an existing topic")
    }

    fn partition_mut(&mut self, topic: TopicId, partition: PartitionIndex) -> &mut PartitionEntry {
        let index = usize::try_from(partition.0).expect("a partition's index isn't negative");
        &mut self.topic_mut(topic).partitions[index]
    }

    /// The records that produce this state when applied to an empty cluster with the same ID.
    #[must_use]
    pub fn records(&self) -> Vec<MetadataRecord> {
        let mut records = Vec::new();
        // The version comes first, so that a build which is too old fails at this record.
        if (self.version, self.history) != Default::default() {
            records.extend([MetadataRecord::Version(self.version), MetadataRecord::History(self.history)]);
        }
        for (id, entry) in &self.brokers {
            records.push(MetadataRecord::Broker { id: *id, entry: entry.clone() });
        }
        for (id, stamps) in &self.dir_stamps {
            records.push(MetadataRecord::DirStamps { id: *id, stamps: stamps.clone() });
        }
        for topic in self.topics() {
            let Topic { name, id, configs, partitions } = topic.clone();
            records.push(MetadataRecord::Topic { id, name, configs });
            records
                .extend(partitions.into_iter().map(|entry| MetadataRecord::Partition { topic: id, entry }));
        }
        for (&partition, losses) in &self.losses {
            records.push(MetadataRecord::Losses { partition, losses: losses.clone() });
        }
        if !self.broker_configs.is_empty() {
            records.push(MetadataRecord::BrokerConfigs { configs: self.broker_configs.clone() });
        }
        for (id, configs) in &self.node_configs {
            records.push(MetadataRecord::NodeConfigs { id: *id, configs: configs.clone() });
        }
        for (group, configs) in &self.group_configs {
            records.push(MetadataRecord::GroupConfigs { group: group.clone(), configs: configs.clone() });
        }
        records.extend(self.authors.records());
        records.extend(
            self.replica_limits.iter().map(|(&id, &count)| MetadataRecord::ReplicasMax { id, count }),
        );
        let declared = self.declared_users.clone().into_iter();
        records.extend(declared.map(|(id, users)| MetadataRecord::DeclaredUsers { id, users }));
        for (name, credentials) in &self.users {
            let record = |credential| MetadataRecord::UserCredential { name: name.clone(), credential };
            records.extend(credentials.values().map(|credential| record(credential.as_ref().clone())));
        }
        records.extend(self.delegation_tokens.values().cloned().map(MetadataRecord::Token));
        records.extend(self.quotas.changes().map(MetadataRecord::ClientQuotas));
        if !self.voters.is_empty() {
            records.push(MetadataRecord::Voters { voters: self.voters.clone() });
        }
        records.extend(self.acls.select(&AclFilter::default()).map(|acl| MetadataRecord::Acl { acl }));
        records.extend(self.mirrors().map(|mirror| MetadataRecord::Mirror(Box::new(mirror.clone()))));
        for (name, scope) in &self.mirror_scopes {
            records.push(self.scope_record(name, scope.clone()));
        }
        for (&topic, entry) in &self.mirrored {
            records.push(MetadataRecord::MirroredTopic { topic, entry: entry.clone() });
        }
        if !self.deleted_topics.is_empty() {
            records.push(MetadataRecord::DeletedTopics(self.deleted_topics().collect()));
        }
        for (&topic, &until_ms) in &self.frozen {
            records.push(MetadataRecord::Frozen { topic, until_ms: Some(until_ms) });
        }
        // The reversals come before the heads, which they would remove.
        for (&topic, entry) in &self.reversals {
            records.push(MetadataRecord::Reversal { topic, entry: entry.clone() });
        }
        records.extend(self.tier.records());
        records.push(MetadataRecord::ProducerIds { next: self.next_producer_id });
        records
    }

    /// Encodes the whole state, for a snapshot or another shard.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.encode_records(&self.records())
    }

    /// Encodes the state for the object store. Mirrors and delegation tokens are left out, because they have secrets that
    /// a restore doesn't need.
    #[must_use]
    pub fn encode_for_backup(&self) -> Bytes {
        let mut records = self.records();
        records.retain(|it| {
            !matches!(
                it,
                MetadataRecord::Mirror(_)
                    | MetadataRecord::MirrorScope { .. }
                    | MetadataRecord::MirroredTopic { .. }
                    | MetadataRecord::Token(_)
            )
        });
        self.encode_records(&records)
    }

    fn encode_records(&self, records: &[MetadataRecord]) -> Bytes {
        let mut writer = Writer::new();
        writer.string(&self.cluster_id, true);
        writer.i64(self.applied.cast_signed());
        writer.array_len(Some(records.len()), true);
        for record in records {
            record.encode(&mut writer);
        }
        writer.into_pieces().concat().into()
    }

    /// Decodes what `encode` wrote.
    ///
    /// # Errors
    /// The bytes are not a state of a version that this build knows.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let mut state =
            ClusterState { cluster_id: reader.string(true)?.detached(), ..ClusterState::default() };
        let applied = reader.i64()?.cast_unsigned();
        let count = reader.array_len(true)?.ok_or(DecodeError::Length)?;
        for _ in 0..count {
            state.apply(&MetadataRecord::decode(&mut reader)?);
        }
        reader.finish()?;
        state.applied = applied;
        Ok(state)
    }
}
