//! Conversion between a consumer group and its records.

use super::members::ConsumerMember;
use super::{MemberAssignment, OwnedPartitions};
use crate::migration::ClassicMemberSettings;
use crate::reconcile::{CurrentAssignment, MemberState};
use crate::record::{GroupRecord, decode_key, decode_value, encode_versioned, tombstone};
use bytes::Bytes;
use ringlog_base::{SortedMap, SortedSet, TopicId};
use ringlog_wire::generated::consumer_group_current_member_assignment_value::TopicPartitions;
use ringlog_wire::generated::consumer_group_member_metadata_value::{ClassicMemberMetadata, ClassicProtocol};
use ringlog_wire::generated::consumer_group_target_assignment_member_value::TopicPartition;
use ringlog_wire::generated::{
    ConsumerGroupCurrentMemberAssignmentValue, ConsumerGroupMemberMetadataValue, ConsumerGroupMetadataValue,
    ConsumerGroupRegularExpressionValue, ConsumerGroupTargetAssignmentMemberValue,
    ConsumerGroupTargetAssignmentMetadataValue,
};
use ringlog_wire::{DecodeError, Encode, Reader, Str};

/// The record types. Every record key starts with its type (the schema's `apiKey`).
const EPOCH: i16 = 3;
const MEMBER: i16 = 5;
const TARGET_EPOCH: i16 = 6;
const TARGET: i16 = 7;
const CURRENT: i16 = 8;
const REGEX: i16 = 16;

/// A record of a consumer group, read back from the log.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ConsumerGroupRecord {
    pub(crate) group: Str,
    pub(crate) is_tombstone: bool,
    pub(super) change: Change,
}

/// Values of `None` are tombstones.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Change {
    Epoch(Option<ConsumerGroupMetadataValue>),
    Member(Str, Option<ConsumerGroupMemberMetadataValue>),
    TargetEpoch(Option<ConsumerGroupTargetAssignmentMetadataValue>),
    Target(Str, Option<MemberAssignment>),
    Current(Str, Option<CurrentAssignment>),
    Regex(Str, Option<ConsumerGroupRegularExpressionValue>),
}

/// Decodes a record of a consumer group. `None` for other types of record.
///
/// # Errors
/// The key or the value doesn't match the schema of its record type.
pub(crate) fn decode_consumer_record(
    kind: i16,
    key: &mut Reader,
    bytes: Option<Bytes>,
) -> Result<Option<ConsumerGroupRecord>, DecodeError> {
    let (group, name) = match kind {
        EPOCH | TARGET_EPOCH => decode_key(key, false)?,
        MEMBER | TARGET | CURRENT | REGEX => decode_key(key, true)?,
        _ => return Ok(None),
    };
    let is_tombstone = bytes.is_none();
    let change = match kind {
        EPOCH => Change::Epoch(decode_value(bytes)?),
        TARGET_EPOCH => Change::TargetEpoch(decode_value(bytes)?),
        MEMBER => Change::Member(name, decode_value(bytes)?),
        TARGET => Change::Target(name, decode_value(bytes)?.map(read_target)),
        CURRENT => Change::Current(name, decode_value(bytes)?.map(read_current)),
        _ => Change::Regex(name, decode_value(bytes)?),
    };
    Ok(Some(ConsumerGroupRecord { group, is_tombstone, change }))
}

/// What a record of a group is about. The text is a member ID or a regular expression.
pub(super) enum Key {
    Epoch,
    Member(Str),
    TargetEpoch,
    Target(Str),
    Current(Str),
    Regex(Str),
}

impl Key {
    pub(super) fn tombstone(self, group: &Str) -> GroupRecord {
        match &self {
            Key::Epoch => tombstone(EPOCH, group, None),
            Key::TargetEpoch => tombstone(TARGET_EPOCH, group, None),
            Key::Member(id) => tombstone(MEMBER, group, Some(id)),
            Key::Target(id) => tombstone(TARGET, group, Some(id)),
            Key::Current(id) => tombstone(CURRENT, group, Some(id)),
            Key::Regex(regex) => tombstone(REGEX, group, Some(regex)),
        }
    }

    fn record(self, group: &Str, value: &dyn Encode) -> GroupRecord {
        GroupRecord { value: Some(encode_versioned(0, value, 0)), ..self.tombstone(group) }
    }
}

/// The tombstones of a member, in Kafka's order.
pub(super) fn member_tombstones(group: &Str, member: &Str) -> [GroupRecord; 3] {
    [Key::Current, Key::Target, Key::Member].map(|key| key(member.clone()).tombstone(group))
}

pub(super) fn epoch(group: &Str, epoch: i32, metadata_hash: i64) -> GroupRecord {
    Key::Epoch.record(group, &ConsumerGroupMetadataValue { epoch, metadata_hash })
}

pub(super) fn target_epoch(group: &Str, assignment_epoch: i32, assignment_timestamp: i64) -> GroupRecord {
    let kept = ConsumerGroupTargetAssignmentMetadataValue { assignment_epoch, assignment_timestamp };
    Key::TargetEpoch.record(group, &kept)
}

pub(super) fn member(group: &Str, member: &ConsumerMember) -> GroupRecord {
    let kept = ConsumerGroupMemberMetadataValue {
        instance_id: member.instance.clone(),
        rack_id: member.rack.clone(),
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        subscribed_topic_names: member.names.iter().cloned().collect(),
        subscribed_topic_regex: member.regex.clone(),
        rebalance_timeout_ms: member.rebalance_timeout_ms,
        server_assignor: member.assignor.clone(),
        classic_member_metadata: member.classic.as_ref().map(classic_metadata),
    };
    Key::Member(member.id.clone()).record(group, &kept)
}

pub(super) fn target(group: &Str, member: &Str, assignment: &MemberAssignment) -> GroupRecord {
    let topic = |(id, own): (&TopicId, &SortedSet<i32>)| TopicPartition {
        topic_id: *id,
        partitions: own.iter().copied().collect(),
    };
    let kept =
        ConsumerGroupTargetAssignmentMemberValue { topic_partitions: assignment.iter().map(topic).collect() };
    Key::Target(member.clone()).record(group, &kept)
}

pub(super) fn current(group: &Str, member: &Str, current: &CurrentAssignment) -> GroupRecord {
    let assignment = |held: &OwnedPartitions| {
        let topic = |(id, own): (&TopicId, &SortedMap<i32, i32>)| TopicPartitions {
            topic_id: *id,
            partitions: own.keys().copied().collect(),
            assignment_epochs: Some(own.values().copied().collect()),
        };
        held.iter().map(topic).collect()
    };
    let kept = ConsumerGroupCurrentMemberAssignmentValue {
        member_epoch: current.epoch,
        previous_member_epoch: current.previous_epoch,
        state: current.state as i8,
        assigned_partitions: assignment(&current.assigned),
        partitions_pending_revocation: assignment(&current.revoking),
    };
    Key::Current(member.clone()).record(group, &kept)
}

pub(super) fn regex(group: &Str, regex: &Str, topics: &SortedSet<Str>, wall_ms: i64) -> GroupRecord {
    let topics = topics.iter().cloned().collect();
    let kept = ConsumerGroupRegularExpressionValue { topics, version: 0, timestamp: wall_ms };
    Key::Regex(regex.clone()).record(group, &kept)
}

pub(super) fn read_member(id: &Str, value: &ConsumerGroupMemberMetadataValue) -> ConsumerMember {
    let text = |text: &Option<Str>| text.as_ref().map(Str::detached);
    let protocol = |it: &ClassicProtocol| (it.name.detached(), Bytes::copy_from_slice(&it.metadata));
    ConsumerMember {
        instance: text(&value.instance_id),
        rack: text(&value.rack_id),
        client_id: value.client_id.detached(),
        client_host: value.client_host.detached(),
        names: super::name_set(&value.subscribed_topic_names),
        regex: text(&value.subscribed_topic_regex).filter(|regex| !regex.is_empty()),
        rebalance_timeout_ms: value.rebalance_timeout_ms,
        assignor: text(&value.server_assignor),
        classic: value.classic_member_metadata.as_ref().map(|kept| ClassicMemberSettings {
            session_timeout_ms: kept.session_timeout_ms,
            protocols: kept.supported_protocols.iter().map(protocol).collect(),
        }),
        ..ConsumerMember::new(id.detached())
    }
}

fn read_target(value: ConsumerGroupTargetAssignmentMemberValue) -> MemberAssignment {
    let topics = value.topic_partitions.into_iter();
    topics.map(|own| (own.topic_id, own.partitions.into_iter().collect())).collect()
}

fn read_current(value: ConsumerGroupCurrentMemberAssignmentValue) -> CurrentAssignment {
    CurrentAssignment {
        epoch: value.member_epoch,
        previous_epoch: value.previous_member_epoch,
        state: MemberState::from_number(value.state),
        assigned: owned_partitions(value.assigned_partitions, value.member_epoch),
        revoking: owned_partitions(value.partitions_pending_revocation, value.member_epoch),
    }
}

/// The partitions that a member owns. Records from before Kafka 4.4 don't say in which epoch each partition was
/// assigned, so the member's epoch is used.
fn owned_partitions(list: Vec<TopicPartitions>, epoch: i32) -> OwnedPartitions {
    let topic = |own: TopicPartitions| {
        let epochs = own.assignment_epochs.unwrap_or_default();
        let since = epochs.into_iter().chain(std::iter::repeat(epoch));
        (own.topic_id, own.partitions.into_iter().zip(since).collect())
    };
    list.into_iter().map(topic).collect()
}

fn classic_metadata(settings: &ClassicMemberSettings) -> ClassicMemberMetadata {
    let protocol =
        |(name, metadata): &(Str, Bytes)| ClassicProtocol { name: name.clone(), metadata: metadata.clone() };
    ClassicMemberMetadata {
        session_timeout_ms: settings.session_timeout_ms,
        supported_protocols: settings.protocols.iter().map(protocol).collect(),
    }
}
