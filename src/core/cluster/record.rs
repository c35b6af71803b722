//! The records of the metadata log: committed changes of the cluster state. `codec` has their layouts.

use super::entry::{BrokerEntry, PartitionEntry, VoterEntry};
use super::mirror::{Mirror, MirrorScope, MirroredTopic};
use super::version::{HistoryId, MetadataVersion};
use crate::{TierHead, TierStatus};
use ringlog_base::{NodeId, PartitionIndex, SortedMap, TopicId, TopicPartition};
use ringlog_security::acl::AclBinding;
use ringlog_security::delegation::DelegationToken;
use ringlog_security::quota::QuotaChange;
use ringlog_security::sasl::{ScramCredential, ScramMechanism};
use ringlog_wire::Str;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetadataRecord {
    /// Sets `metadata.version`, when the cluster is created or an administrator raises the version.
    Version(MetadataVersion),
    /// Sets the `HistoryId` of a new cluster.
    History(HistoryId),
    /// A broker registered, or its address changed.
    Broker { id: NodeId, entry: BrokerEntry },
    /// A broker was fenced or unfenced, or began its controlled shutdown.
    BrokerState {
        id: NodeId,
        fenced: bool,
        /// Whether the broker is in controlled shutdown.
        shutting_down: bool,
    },
    /// A broker's registration was removed.
    RemoveBroker { id: NodeId },
    /// Replaces `ClusterState::dir_stamps` of a broker.
    DirStamps { id: NodeId, stamps: Vec<(u64, u64)> },
    /// Replaces `ClusterState::losses` of a partition.
    Losses { partition: TopicPartition, losses: Vec<crate::Loss> },
    /// The most replicas that a broker has memory for.
    ReplicasMax { id: NodeId, count: u64 },
    /// Sets the memory that a broker has for the schema registry. It needs `MetadataVersion::V0_5`.
    SchemasMax { id: NodeId, bytes: u64 },
    /// The user who created something, and how much it counts towards that user's share. It follows the record that
    /// creates the subject.
    Author { subject: crate::Authored, author: crate::Author, amount: u64 },
    /// Replaces `ClusterState::declared_users` of a broker.
    DeclaredUsers { id: NodeId, users: crate::DeclaredUsers },
    /// A topic was created. The records of its partitions follow.
    Topic { id: TopicId, name: Str, configs: SortedMap<String, String> },
    /// Adds the next partition to a topic.
    Partition { topic: TopicId, entry: PartitionEntry },
    /// A partition has a new leader, ISR, ELR or replica list.
    PartitionChange {
        topic: TopicId,
        partition: PartitionIndex,
        /// The complete new entry.
        entry: PartitionEntry,
    },
    /// Replaces all settings of a topic.
    TopicConfigs { topic: TopicId, configs: SortedMap<String, String> },
    /// Replaces the dynamic settings of all brokers.
    BrokerConfigs { configs: SortedMap<String, String> },
    /// Replaces the dynamic settings of one broker.
    NodeConfigs { id: NodeId, configs: SortedMap<String, String> },
    /// Replaces `ClusterState::storage_requests` of a broker.
    StorageRequests { id: NodeId, requests: crate::StorageRequests },
    /// Changes the schema registry. It needs `MetadataVersion::V0_5`.
    Schemas(ringlog_registry::Edit),
    /// Replaces all settings of a consumer group.
    GroupConfigs {
        group: Str,
        /// Empty if the group has no settings any more.
        configs: SortedMap<String, String>,
    },
    /// Quotas of clients were changed.
    ClientQuotas(QuotaChange),
    /// A topic was deleted.
    RemoveTopic { topic: TopicId },
    /// Producer IDs below `next` are allocated.
    ProducerIds { next: i64 },
    /// A user has a new credential, which replaces the previous one for the same mechanism.
    UserCredential { name: Str, credential: ScramCredential },
    /// A user can't use this mechanism any more. A user without credentials doesn't exist.
    RemoveUserCredential { name: Str, mechanism: ScramMechanism },
    /// A delegation token was created or renewed.
    Token(DelegationToken),
    /// A delegation token has expired.
    RemoveToken { id: Str },
    /// The quorum's members, if they differ from the configured voters. The record is derived from the Raft log, so
    /// that nodes outside the quorum learn the members too.
    Voters { voters: Vec<VoterEntry> },
    /// An ACL was created. It has no ID: no two ACLs are equal.
    Acl { acl: AclBinding },
    /// An ACL was deleted.
    RemoveAcl { acl: AclBinding },
    /// A mirror was created or changed.
    Mirror(Box<Mirror>),
    /// Replaces a mirror's scope. `is_coded` is `ClusterState::codes_omissions`.
    MirrorScope { name: Str, scope: Box<MirrorScope>, is_coded: bool },
    /// A mirror was deleted. Its promoted topics are ordinary topics from now on.
    RemoveMirror { name: Str },
    /// Replaces what a mirror knows of a topic.
    MirroredTopic { topic: TopicId, entry: MirroredTopic },
    /// Replaces `ClusterState::deleted_topics`.
    DeletedTopics(Vec<(TopicId, u64)>),
    /// A topic takes no batches until this time of the wall clock or, with `None`, takes them again.
    Frozen { topic: TopicId, until_ms: Option<i64> },
    /// A topic was reversed. Its partitions lose their heads in the object store if these reach beyond the cuts.
    Reversal { topic: TopicId, entry: crate::Reversal },
    /// Replaces what the cluster knows of its place in the object store.
    TierStatus(TierStatus),
    /// Replaces what a partition has in the object store.
    TierHead { partition: TopicPartition, head: Box<TierHead> },
}

impl MetadataRecord {
    /// The topic that the record changes, if any. The topic's partitions may have to be updated.
    #[must_use]
    pub fn topic(&self) -> Option<TopicId> {
        match self {
            MetadataRecord::Topic { id, .. } => Some(*id),
            MetadataRecord::Partition { topic, .. }
            | MetadataRecord::PartitionChange { topic, .. }
            | MetadataRecord::Frozen { topic, .. }
            | MetadataRecord::Reversal { topic, .. }
            | MetadataRecord::TopicConfigs { topic, .. }
            | MetadataRecord::MirroredTopic { topic, .. }
            | MetadataRecord::RemoveTopic { topic } => Some(*topic),
            MetadataRecord::Version(_)
            | MetadataRecord::History(_)
            | MetadataRecord::Broker { .. }
            | MetadataRecord::BrokerState { .. }
            | MetadataRecord::RemoveBroker { .. }
            | MetadataRecord::DirStamps { .. }
            | MetadataRecord::Losses { .. }
            | MetadataRecord::ReplicasMax { .. }
            | MetadataRecord::SchemasMax { .. }
            | MetadataRecord::Author { .. }
            | MetadataRecord::DeclaredUsers { .. }
            | MetadataRecord::BrokerConfigs { .. }
            | MetadataRecord::NodeConfigs { .. }
            | MetadataRecord::StorageRequests { .. }
            | MetadataRecord::Schemas(_)
            | MetadataRecord::GroupConfigs { .. }
            | MetadataRecord::UserCredential { .. }
            | MetadataRecord::RemoveUserCredential { .. }
            | MetadataRecord::ClientQuotas(_)
            | MetadataRecord::Token(_)
            | MetadataRecord::RemoveToken { .. }
            | MetadataRecord::Voters { .. }
            | MetadataRecord::Acl { .. }
            | MetadataRecord::RemoveAcl { .. }
            | MetadataRecord::Mirror(_)
            | MetadataRecord::MirrorScope { .. }
            | MetadataRecord::RemoveMirror { .. }
            | MetadataRecord::DeletedTopics(_)
            | MetadataRecord::TierStatus(_)
            | MetadataRecord::TierHead { .. }
            | MetadataRecord::ProducerIds { .. } => None,
        }
    }

    /// The broker that the record changes, if any. Partition leaders have to know when a broker is fenced or unfenced.
    #[must_use]
    pub fn broker(&self) -> Option<NodeId> {
        match self {
            MetadataRecord::Broker { id, .. }
            | MetadataRecord::BrokerState { id, .. }
            | MetadataRecord::RemoveBroker { id } => Some(*id),
            _ => None,
        }
    }

    /// The partition that the record changes, if it changes exactly one.
    #[must_use]
    pub fn partition(&self) -> Option<TopicPartition> {
        match self {
            MetadataRecord::PartitionChange { topic, partition, .. } => {
                Some(TopicPartition { topic: *topic, partition: *partition })
            }
            _ => None,
        }
    }

    /// Whether the record may change the effective settings of topics that don't override them. The version decides
    /// whether mirrored topics are tiered.
    #[must_use]
    pub fn changes_defaults(&self) -> bool {
        matches!(
            self,
            MetadataRecord::Version(_)
                | MetadataRecord::BrokerConfigs { .. }
                | MetadataRecord::NodeConfigs { .. }
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Endpoint;
    use crate::samples::{check, mirror_and_tier_records};
    use bytes::Bytes;
    use ringlog_base::{BrokerEpoch, LeaderEpoch, PartitionEpoch};
    use ringlog_security::quota::{EntityName, QuotaEntity, QuotaKey, QuotaRate};
    use ringlog_security::sasl::ITERATIONS_MIN;

    fn samples() -> Vec<MetadataRecord> {
        let configs = SortedMap::from([("a".to_owned(), "1".to_owned()), ("b".to_owned(), String::new())]);
        let topic = TopicId([3; 16]);
        let node = NodeId;
        let entry = PartitionEntry {
            leader: node(1),
            leader_epoch: LeaderEpoch(4),
            partition_epoch: PartitionEpoch(9),
            replicas: vec![node(1), node(2), node(3)],
            isr: vec![node(1)],
            elr: vec![node(2)],
            last_known_elr: vec![node(3)],
            unclean_epoch: Some(LeaderEpoch(2)),
            adding: vec![node(4)],
            removing: vec![node(5)],
            offline: Vec::new(),
            departed: Vec::new(),
        };
        let broker = BrokerEntry {
            epoch: BrokerEpoch(17),
            incarnation: [5; 16],
            endpoints: vec![Endpoint::plaintext("h".into(), 9092)],
            peer: "h:9192".into(),
            rack: Some("r".into()),
            shards: 2,
            fenced: true,
            shutting_down: false,
            resumed_epoch: Some(BrokerEpoch(3)),
        };
        let other = BrokerEntry {
            rack: None,
            resumed_epoch: None,
            peer: Str::EMPTY,
            fenced: false,
            endpoints: vec![
                Endpoint { listener: "INSIDE".into(), host: "a".into(), port: 1 },
                Endpoint { listener: "OUTSIDE".into(), host: "b".into(), port: 2 },
            ],
            ..broker.clone()
        };
        let (partition, clean) = (PartitionIndex(0), PartitionEntry { unclean_epoch: None, ..entry.clone() });
        vec![
            MetadataRecord::Version(MetadataVersion::V0_3),
            MetadataRecord::History(HistoryId([9; 16])),
            MetadataRecord::Broker { id: node(1), entry: broker },
            MetadataRecord::Broker { id: node(2), entry: other },
            MetadataRecord::BrokerState { id: node(1), fenced: false, shutting_down: true },
            MetadataRecord::RemoveBroker { id: node(1) },
            MetadataRecord::Topic { id: topic, name: "t".into(), configs: configs.clone() },
            MetadataRecord::Partition { topic, entry: clean.clone() },
            MetadataRecord::PartitionChange { topic, partition, entry: clean },
            MetadataRecord::Partition { topic, entry: entry.clone() },
            MetadataRecord::PartitionChange { topic, partition, entry },
            MetadataRecord::TopicConfigs { topic, configs: configs.clone() },
            MetadataRecord::BrokerConfigs { configs: configs.clone() },
            MetadataRecord::NodeConfigs { id: node(1), configs: configs.clone() },
            MetadataRecord::GroupConfigs { group: "g".into(), configs },
            MetadataRecord::RemoveTopic { topic },
            MetadataRecord::ProducerIds { next: 1000 },
            MetadataRecord::Voters {
                voters: vec![
                    VoterEntry { id: node(1), peer: "h:9192".into(), is_voter: true },
                    VoterEntry { id: node(2), peer: Str::EMPTY, is_voter: false },
                ],
            },
        ]
    }

    fn security_samples() -> Vec<MetadataRecord> {
        let acl = crate::samples::acl("t");
        vec![
            MetadataRecord::Acl { acl: acl.clone() },
            MetadataRecord::RemoveAcl { acl },
            MetadataRecord::ClientQuotas(QuotaChange {
                entity: QuotaEntity::client(Some(EntityName::Default), Some(EntityName::Named("c".into()))),
                quotas: vec![
                    (QuotaKey::ProducerByteRate, QuotaRate::new(1.5)),
                    (QuotaKey::ConsumerByteRate, None),
                ],
            }),
            MetadataRecord::UserCredential {
                name: "u".into(),
                credential: ScramCredential::from_salted_password(
                    ScramMechanism::Sha512,
                    b"salted",
                    Bytes::from_static(b"salt"),
                    ITERATIONS_MIN,
                ),
            },
            MetadataRecord::RemoveUserCredential { name: "u".into(), mechanism: ScramMechanism::Sha256 },
            MetadataRecord::Token(crate::samples::delegation_token("t", "a")),
            MetadataRecord::RemoveToken { id: "t".into() },
        ]
    }

    #[test]
    fn offline_and_departed_replicas_round_trip() {
        for (offline, departed) in
            [(&[NodeId(3)][..], &[][..]), (&[], &[NodeId(2)]), (&[NodeId(3)], &[NodeId(2)])]
        {
            let mark = |mut record| {
                let (MetadataRecord::Partition { entry, .. } | MetadataRecord::PartitionChange { entry, .. }) =
                    &mut record
                else {
                    return None;
                };
                (entry.offline, entry.departed) = (offline.to_vec(), departed.to_vec());
                Some(record)
            };
            let records: Vec<_> = samples().into_iter().filter_map(mark).collect();
            assert!(!check(records, MetadataRecord::encode, MetadataRecord::decode).is_empty());
        }
    }

    #[test]
    fn records_round_trip_and_every_truncation_is_refused() {
        let author = crate::Author { user: "u".into(), host: "h".into() };
        let of_users = vec![
            MetadataRecord::ReplicasMax { id: NodeId(1), count: 2 },
            MetadataRecord::SchemasMax { id: NodeId(1), bytes: 2 },
            MetadataRecord::DeclaredUsers { id: NodeId(1), users: [("u".into(), true)].into() },
            MetadataRecord::Author { subject: crate::Authored::Letters("g".into()), author, amount: 3 },
        ];
        let records = [samples(), security_samples(), mirror_and_tier_records(), of_users].concat();
        let hex = check(records, MetadataRecord::encode, MetadataRecord::decode);
        assert!(hex == include_str!("golden/records.hex"), "earlier builds expect other bytes than:\n{hex}");
    }
}
