//! The records of the metadata log: committed changes of the cluster state.
//!
//! Encoding: a type byte, then the fields in Kafka's flexible primitives. Fields are never reordered or removed; a new
//! field needs a new type byte, and a new type byte needs a new `MetadataVersion`. Types 1, 3 and 4 are retired.

use super::codec::{
    Decoded, EndpointLayout, put_acl, put_broker, put_credential, put_delegation_token, put_map,
    put_mechanism, put_node, put_partition, put_quota_change, put_voter, read_acl, read_broker,
    read_credential, read_delegation_token, read_list, read_map, read_mechanism, read_node, read_partition,
    read_quota_change, read_text, read_version, read_voter,
};
use super::entry::{BrokerEntry, PartitionEntry, VoterEntry};
use super::mirror::codec::{put_mirror, put_mirrored, read_mirror, read_mirrored};
use super::mirror::{Mirror, MirroredTopic};
use super::version::{HistoryId, MetadataVersion};
use crate::{TierHead, TierStatus};
use ringlog_base::{LeaderEpoch, NodeId, PartitionIndex, TopicId, TopicPartition};
use ringlog_security::acl::AclBinding;
use ringlog_security::delegation::DelegationToken;
use ringlog_security::quota::QuotaChange;
use ringlog_security::sasl::{ScramCredential, ScramMechanism};
use ringlog_wire::{DecodeError, Reader, Str, Writer};
use std::collections::BTreeMap;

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
    /// A topic was created. The records of its partitions follow.
    Topic { id: TopicId, name: Str, configs: BTreeMap<String, String> },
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
    TopicConfigs { topic: TopicId, configs: BTreeMap<String, String> },
    /// Replaces the dynamic settings of all brokers.
    BrokerConfigs { configs: BTreeMap<String, String> },
    /// Replaces the dynamic settings of one broker.
    NodeConfigs { id: NodeId, configs: BTreeMap<String, String> },
    /// Replaces all settings of a consumer group.
    GroupConfigs {
        group: Str,
        /// Empty if the group has no settings any more.
        configs: BTreeMap<String, String>,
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
    /// A mirror was deleted. Its promoted topics are ordinary topics from now on.
    RemoveMirror { name: Str },
    /// Replaces what a mirror knows of a topic.
    MirroredTopic { topic: TopicId, entry: MirroredTopic },
    /// Replaces `ClusterState::deleted_topics`.
    DeletedTopics(Vec<(TopicId, u64)>),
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
            | MetadataRecord::TopicConfigs { topic, .. }
            | MetadataRecord::MirroredTopic { topic, .. }
            | MetadataRecord::RemoveTopic { topic } => Some(*topic),
            MetadataRecord::Version(_)
            | MetadataRecord::History(_)
            | MetadataRecord::Broker { .. }
            | MetadataRecord::BrokerState { .. }
            | MetadataRecord::RemoveBroker { .. }
            | MetadataRecord::BrokerConfigs { .. }
            | MetadataRecord::NodeConfigs { .. }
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

    /// Whether the record may change the effective settings of topics that don't override them.
    #[must_use]
    pub fn changes_defaults(&self) -> bool {
        matches!(self, MetadataRecord::BrokerConfigs { .. } | MetadataRecord::NodeConfigs { .. })
    }

    #[expect(clippy::too_many_lines, reason = "one match arm for each record")]
    pub fn encode(&self, w: &mut Writer) {
        match self {
            MetadataRecord::Version(version) => {
                w.i8(40);
                w.i16(version.level());
            }
            MetadataRecord::History(history) => {
                w.i8(41);
                w.uuid(&history.0);
            }
            MetadataRecord::Broker { id, entry } => {
                w.i8(match EndpointLayout::of(&entry.endpoints) {
                    EndpointLayout::Single => 10,
                    EndpointLayout::List => 17,
                });
                put_node(w, id);
                put_broker(w, entry);
            }
            MetadataRecord::BrokerState { id, fenced, shutting_down } => {
                w.i8(11);
                put_node(w, id);
                w.bool(*fenced);
                w.bool(*shutting_down);
            }
            MetadataRecord::RemoveBroker { id } => {
                w.i8(12);
                put_node(w, id);
            }
            MetadataRecord::Topic { id, name, configs } => {
                begin(w, 2, id);
                w.string(name, true);
                put_map(w, configs);
            }
            MetadataRecord::Partition { topic, entry } => {
                begin(w, if entry.unclean_epoch.is_some() { 50 } else { 13 }, topic);
                put_partition(w, entry);
                entry.unclean_epoch.into_iter().for_each(|epoch| w.i32(epoch.0));
            }
            MetadataRecord::PartitionChange { topic, partition, entry } => {
                begin(w, if entry.unclean_epoch.is_some() { 51 } else { 14 }, topic);
                w.i32(partition.0);
                put_partition(w, entry);
                entry.unclean_epoch.into_iter().for_each(|epoch| w.i32(epoch.0));
            }
            MetadataRecord::TopicConfigs { topic, configs } => {
                begin(w, 5, topic);
                put_map(w, configs);
            }
            MetadataRecord::BrokerConfigs { configs } => {
                w.i8(6);
                put_map(w, configs);
            }
            MetadataRecord::RemoveTopic { topic } => {
                begin(w, 7, topic);
            }
            MetadataRecord::ProducerIds { next } => {
                w.i8(8);
                w.i64(*next);
            }
            MetadataRecord::Voters { voters } => {
                w.i8(15);
                w.list(voters, put_voter);
            }
            MetadataRecord::GroupConfigs { group, configs } => {
                w.i8(16);
                w.string(group, true);
                put_map(w, configs);
            }
            MetadataRecord::UserCredential { name, credential } => {
                w.i8(20);
                w.string(name, true);
                put_credential(w, credential);
            }
            MetadataRecord::RemoveUserCredential { name, mechanism } => {
                w.i8(21);
                w.string(name, true);
                put_mechanism(w, *mechanism);
            }
            MetadataRecord::ClientQuotas(change) => {
                w.i8(22);
                put_quota_change(w, change);
            }
            MetadataRecord::Token(token) => {
                w.i8(23);
                put_delegation_token(w, token);
            }
            MetadataRecord::RemoveToken { id } => {
                w.i8(24);
                w.string(id, true);
            }
            MetadataRecord::NodeConfigs { id, configs } => {
                w.i8(9);
                put_node(w, id);
                put_map(w, configs);
            }
            MetadataRecord::Mirror(mirror) => {
                w.i8(60);
                put_mirror(w, mirror);
            }
            MetadataRecord::RemoveMirror { name } => {
                w.i8(61);
                w.string(name, true);
            }
            MetadataRecord::MirroredTopic { topic, entry } => {
                begin(w, 62, topic);
                put_mirrored(w, entry);
            }
            MetadataRecord::TierStatus(status) => {
                w.i8(70);
                status.encode(w);
            }
            MetadataRecord::TierHead { partition, head } => {
                w.i8(71);
                w.topic_partition(*partition);
                head.encode(w);
            }
            MetadataRecord::DeletedTopics(topics) => {
                w.i8(63);
                w.list(topics, |w, (id, applied)| {
                    w.uuid(&id.0);
                    w.i64(applied.cast_signed());
                });
            }
            MetadataRecord::Acl { acl } => {
                w.i8(18);
                put_acl(w, acl);
            }
            MetadataRecord::RemoveAcl { acl } => {
                w.i8(19);
                put_acl(w, acl);
            }
        }
    }

    /// Decodes what `encode` wrote.
    ///
    /// # Errors
    /// The bytes are not a record of a type that this build knows.
    pub fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match r.i8()? {
            40 => MetadataRecord::Version(read_version(r)?),
            41 => MetadataRecord::History(HistoryId(r.uuid()?)),
            2 => MetadataRecord::Topic { id: TopicId(r.uuid()?), name: read_text(r)?, configs: read_map(r)? },
            5 => MetadataRecord::TopicConfigs { topic: TopicId(r.uuid()?), configs: read_map(r)? },
            6 => MetadataRecord::BrokerConfigs { configs: read_map(r)? },
            7 => MetadataRecord::RemoveTopic { topic: TopicId(r.uuid()?) },
            8 => MetadataRecord::ProducerIds { next: r.i64()? },
            9 => MetadataRecord::NodeConfigs { id: read_node(r)?, configs: read_map(r)? },
            10 => {
                MetadataRecord::Broker { id: read_node(r)?, entry: read_broker(r, EndpointLayout::Single)? }
            }
            11 => {
                MetadataRecord::BrokerState { id: read_node(r)?, fenced: r.bool()?, shutting_down: r.bool()? }
            }
            12 => MetadataRecord::RemoveBroker { id: read_node(r)? },
            13 => MetadataRecord::Partition { topic: TopicId(r.uuid()?), entry: read_partition(r)? },
            14 => MetadataRecord::PartitionChange {
                topic: TopicId(r.uuid()?),
                partition: PartitionIndex(r.i32()?),
                entry: read_partition(r)?,
            },
            50 => MetadataRecord::Partition { topic: TopicId(r.uuid()?), entry: read_unclean_partition(r)? },
            51 => MetadataRecord::PartitionChange {
                topic: TopicId(r.uuid()?),
                partition: PartitionIndex(r.i32()?),
                entry: read_unclean_partition(r)?,
            },
            15 => MetadataRecord::Voters { voters: read_list(r, read_voter)? },
            16 => MetadataRecord::GroupConfigs { group: read_text(r)?, configs: read_map(r)? },
            17 => MetadataRecord::Broker { id: read_node(r)?, entry: read_broker(r, EndpointLayout::List)? },
            18 => MetadataRecord::Acl { acl: read_acl(r)? },
            19 => MetadataRecord::RemoveAcl { acl: read_acl(r)? },
            20 => MetadataRecord::UserCredential { name: read_text(r)?, credential: read_credential(r)? },
            21 => MetadataRecord::RemoveUserCredential { name: read_text(r)?, mechanism: read_mechanism(r)? },
            22 => MetadataRecord::ClientQuotas(read_quota_change(r)?),
            23 => MetadataRecord::Token(read_delegation_token(r)?),
            24 => MetadataRecord::RemoveToken { id: read_text(r)? },
            60 => MetadataRecord::Mirror(read_mirror(r)?),
            61 => MetadataRecord::RemoveMirror { name: read_text(r)? },
            62 => MetadataRecord::MirroredTopic { topic: TopicId(r.uuid()?), entry: read_mirrored(r)? },
            63 => MetadataRecord::DeletedTopics(read_list(r, |r| {
                Ok((TopicId(r.uuid()?), r.i64()?.cast_unsigned()))
            })?),
            70 => MetadataRecord::TierStatus(TierStatus::decode(r)?),
            71 => MetadataRecord::TierHead {
                partition: r.topic_partition()?,
                head: Box::new(TierHead::decode(r)?),
            },
            _ => return Err(DecodeError::Value),
        })
    }
}

/// Writes the type byte and the topic ID.
fn begin(w: &mut Writer, kind: i8, topic: &TopicId) {
    w.i8(kind);
    w.uuid(&topic.0);
}

/// Reads record types 50 and 51. They extend types 13 and 14 for a partition that has had an unclean election.
fn read_unclean_partition(r: &mut Reader) -> Decoded<PartitionEntry> {
    let entry = read_partition(r)?;
    Ok(PartitionEntry { unclean_epoch: Some(LeaderEpoch(r.i32()?)), ..entry })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Endpoint;
    use crate::samples::{check, mirror_and_tier_records};
    use bytes::Bytes;
    use ringlog_base::{BrokerEpoch, PartitionEpoch};
    use ringlog_security::quota::{EntityName, QuotaEntity, QuotaKey, QuotaRate};
    use ringlog_security::sasl::ITERATIONS_MIN;

    fn samples() -> Vec<MetadataRecord> {
        let configs = BTreeMap::from([("a".to_owned(), "1".to_owned()), ("b".to_owned(), String::new())]);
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
            MetadataRecord::Version(MetadataVersion::MIRRORS),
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
    fn records_round_trip_and_every_truncation_is_refused() {
        let records = [samples(), security_samples(), mirror_and_tier_records()].concat();
        let hex = check(records, MetadataRecord::encode, MetadataRecord::decode);
        assert!(hex == include_str!("golden/records.hex"), "earlier builds expect other bytes than:\n{hex}");
    }
}
