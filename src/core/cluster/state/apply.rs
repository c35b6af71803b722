//! How each committed record changes the metadata.

use super::ClusterState;
use crate::authors::Authored;
use crate::entry::{PartitionEntry, Topic};
use crate::names::collision_key;
use crate::record::MetadataRecord;
use crate::version::MetadataVersion;
use ringlog_base::limits::REQUEST_ELEMENT_BYTES;
use ringlog_base::{NodeId, PartitionIndex, SortedMap, TopicId};
use ringlog_wire::Str;

impl ClusterState {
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
                self.schema_limits.remove(id);
            }
            MetadataRecord::ReplicasMax { id, count } => drop(self.replica_limits.insert(*id, *count)),
            MetadataRecord::SchemasMax { id, bytes } => drop(self.schema_limits.insert(*id, *bytes)),
            MetadataRecord::Author { subject, author, amount } => self.authors.set(subject, author, *amount),
            MetadataRecord::DeclaredUsers { id, users } if users.is_empty() => {
                drop(self.declared_users.remove(id))
            }
            MetadataRecord::DeclaredUsers { id, users } => {
                drop(self.declared_users.insert(*id, users.clone()))
            }
            MetadataRecord::DirStamps { id, stamps } => {
                self.dir_stamps.insert(*id, stamps.clone());
                self.stamp_records.0 += 1;
            }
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
            MetadataRecord::Schemas(edit) => self.registry.apply(edit),
            MetadataRecord::StorageRequests { id, requests } => {
                drop(self.storage_requests.insert(*id, requests.clone()))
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

    fn topic_mut(&mut self, id: TopicId) -> &mut Topic {
        self.topics.by_id_mut(id).expect("a record names an existing topic")
    }

    fn partition_mut(&mut self, topic: TopicId, partition: PartitionIndex) -> &mut PartitionEntry {
        let index = usize::try_from(partition.0).expect("a partition's index isn't negative");
        &mut self.topic_mut(topic).partitions[index]
    }
}
