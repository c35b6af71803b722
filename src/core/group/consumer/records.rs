//! Conversion between a consumer group and its records.

use super::{ConsumerGroup, ConsumerMember, MemberAssignment, MemberState, OwnedPartitions};
use crate::migration::ClassicMemberSettings;
use crate::record::{GroupRecord, decode_value, encode_versioned};
use bytes::Bytes;
use ringlog_base::TopicId;
use ringlog_wire::generated::consumer_group_current_member_assignment_value::TopicPartitions;
use ringlog_wire::generated::consumer_group_member_metadata_value::{ClassicMemberMetadata, ClassicProtocol};
use ringlog_wire::generated::consumer_group_target_assignment_member_value::TopicPartition;
use ringlog_wire::generated::{
    ConsumerGroupCurrentMemberAssignmentKey, ConsumerGroupCurrentMemberAssignmentValue,
    ConsumerGroupMemberMetadataKey, ConsumerGroupMemberMetadataValue, ConsumerGroupMetadataKey,
    ConsumerGroupMetadataValue, ConsumerGroupRegularExpressionKey, ConsumerGroupRegularExpressionValue,
    ConsumerGroupTargetAssignmentMemberKey, ConsumerGroupTargetAssignmentMemberValue,
    ConsumerGroupTargetAssignmentMetadataKey, ConsumerGroupTargetAssignmentMetadataValue,
};
use ringlog_wire::{Decode, DecodeError, Reader, Str};
use std::collections::{BTreeMap, BTreeSet};

/// The record types. Every record key starts with its type (the schema's `apiKey`).
const EPOCH: i16 = 3;
const MEMBER: i16 = 5;
const TARGET_EPOCH: i16 = 6;
const TARGET: i16 = 7;
const CURRENT: i16 = 8;
const REGEX: i16 = 16;

/// A record of a consumer group, read back from the log. Values of `None` are tombstones.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ConsumerGroupRecord {
    Epoch(Str, Option<ConsumerGroupMetadataValue>),
    Member(Str, Str, Option<ConsumerGroupMemberMetadataValue>),
    TargetEpoch(Str, Option<ConsumerGroupTargetAssignmentMetadataValue>),
    Target(Str, Str, Option<ConsumerGroupTargetAssignmentMemberValue>),
    Current(Str, Str, Option<ConsumerGroupCurrentMemberAssignmentValue>),
    Regex(Str, Str, Option<ConsumerGroupRegularExpressionValue>),
}

impl ConsumerGroupRecord {
    /// The record's group ID, and whether the record is a tombstone.
    pub(crate) fn group(&self) -> (&Str, bool) {
        match self {
            ConsumerGroupRecord::Epoch(group, value) => (group, value.is_none()),
            ConsumerGroupRecord::Member(group, _, value) => (group, value.is_none()),
            ConsumerGroupRecord::TargetEpoch(group, value) => (group, value.is_none()),
            ConsumerGroupRecord::Target(group, _, value) => (group, value.is_none()),
            ConsumerGroupRecord::Current(group, _, value) => (group, value.is_none()),
            ConsumerGroupRecord::Regex(group, _, value) => (group, value.is_none()),
        }
    }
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
    Ok(Some(match kind {
        EPOCH => ConsumerGroupRecord::Epoch(
            ConsumerGroupMetadataKey::decode(key, 0)?.group_id,
            decode_value(bytes)?,
        ),
        MEMBER => {
            let ConsumerGroupMemberMetadataKey { group_id, member_id } = Decode::decode(key, 0)?;
            ConsumerGroupRecord::Member(group_id, member_id, decode_value(bytes)?)
        }
        TARGET_EPOCH => {
            let ConsumerGroupTargetAssignmentMetadataKey { group_id } = Decode::decode(key, 0)?;
            ConsumerGroupRecord::TargetEpoch(group_id, decode_value(bytes)?)
        }
        TARGET => {
            let ConsumerGroupTargetAssignmentMemberKey { group_id, member_id } = Decode::decode(key, 0)?;
            ConsumerGroupRecord::Target(group_id, member_id, decode_value(bytes)?)
        }
        CURRENT => {
            let ConsumerGroupCurrentMemberAssignmentKey { group_id, member_id } = Decode::decode(key, 0)?;
            ConsumerGroupRecord::Current(group_id, member_id, decode_value(bytes)?)
        }
        REGEX => {
            let ConsumerGroupRegularExpressionKey { group_id, regular_expression } = Decode::decode(key, 0)?;
            ConsumerGroupRecord::Regex(group_id, regular_expression, decode_value(bytes)?)
        }
        _ => return Ok(None),
    }))
}

fn current_key(group: &Str, member: &Str) -> Bytes {
    let key = ConsumerGroupCurrentMemberAssignmentKey { group_id: group.clone(), member_id: member.clone() };
    encode_versioned(CURRENT, &key, 0)
}

fn target_key(group: &Str, member: &Str) -> Bytes {
    let key = ConsumerGroupTargetAssignmentMemberKey { group_id: group.clone(), member_id: member.clone() };
    encode_versioned(TARGET, &key, 0)
}

fn member_key(group: &Str, member: &Str) -> Bytes {
    let key = ConsumerGroupMemberMetadataKey { group_id: group.clone(), member_id: member.clone() };
    encode_versioned(MEMBER, &key, 0)
}

fn regex_key(group: &Str, regex: &Str) -> Bytes {
    let key =
        ConsumerGroupRegularExpressionKey { group_id: group.clone(), regular_expression: regex.clone() };
    encode_versioned(REGEX, &key, 0)
}

fn epoch_key(group: &Str) -> Bytes {
    encode_versioned(EPOCH, &ConsumerGroupMetadataKey { group_id: group.clone() }, 0)
}

fn target_epoch_key(group: &Str) -> Bytes {
    encode_versioned(TARGET_EPOCH, &ConsumerGroupTargetAssignmentMetadataKey { group_id: group.clone() }, 0)
}

/// The tombstones of a member, in Kafka's order.
pub(crate) fn member_tombstones(group: &Str, member: &Str) -> [GroupRecord; 3] {
    [current_key(group, member), target_key(group, member), member_key(group, member)]
        .map(|key| GroupRecord { key, value: None })
}

impl ConsumerGroup {
    pub(super) fn epoch_record(&self) -> GroupRecord {
        let kept = ConsumerGroupMetadataValue { epoch: self.epoch, metadata_hash: self.metadata_hash };
        GroupRecord { key: epoch_key(&self.id), value: Some(encode_versioned(0, &kept, 0)) }
    }

    pub(super) fn assignment_epoch_record(&self) -> GroupRecord {
        let kept = ConsumerGroupTargetAssignmentMetadataValue {
            assignment_epoch: self.assignment_epoch,
            assignment_timestamp: self.assignment_timestamp_ms,
        };
        GroupRecord { key: target_epoch_key(&self.id), value: Some(encode_versioned(0, &kept, 0)) }
    }

    pub(super) fn member_record(&self, member: &ConsumerMember) -> GroupRecord {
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
        GroupRecord { key: member_key(&self.id, &member.id), value: Some(encode_versioned(0, &kept, 0)) }
    }

    pub(super) fn target_record(&self, member: &Str, assignment: &MemberAssignment) -> GroupRecord {
        let topic = |(id, own): (&TopicId, &BTreeSet<i32>)| TopicPartition {
            topic_id: *id,
            partitions: own.iter().copied().collect(),
        };
        let kept = ConsumerGroupTargetAssignmentMemberValue {
            topic_partitions: assignment.iter().map(topic).collect(),
        };
        GroupRecord { key: target_key(&self.id, member), value: Some(encode_versioned(0, &kept, 0)) }
    }

    pub(super) fn current_record(&self, member: &ConsumerMember) -> GroupRecord {
        let assignment = |held: &OwnedPartitions| {
            let topic = |(id, own): (&TopicId, &BTreeMap<i32, i32>)| TopicPartitions {
                topic_id: *id,
                partitions: own.keys().copied().collect(),
                assignment_epochs: Some(own.values().copied().collect()),
            };
            held.iter().map(topic).collect()
        };
        let kept = ConsumerGroupCurrentMemberAssignmentValue {
            member_epoch: member.epoch,
            previous_member_epoch: member.previous_epoch,
            state: member.state.number(),
            assigned_partitions: assignment(&member.assigned),
            partitions_pending_revocation: assignment(&member.revoking),
        };
        GroupRecord { key: current_key(&self.id, &member.id), value: Some(encode_versioned(0, &kept, 0)) }
    }

    pub(super) fn regex_record(&self, regex: &Str, topics: &BTreeSet<Str>, wall_ms: i64) -> GroupRecord {
        let kept = ConsumerGroupRegularExpressionValue {
            topics: topics.iter().cloned().collect(),
            version: 0,
            timestamp: wall_ms,
        };
        GroupRecord { key: regex_key(&self.id, regex), value: Some(encode_versioned(0, &kept, 0)) }
    }

    pub(super) fn regex_tombstone(&self, regex: &Str) -> GroupRecord {
        GroupRecord { key: regex_key(&self.id, regex), value: None }
    }

    /// Returns all records of the group, for when `__consumer_offsets` has no record of it yet.
    pub(super) fn all_records(&self) -> Vec<GroupRecord> {
        let mut list: Vec<GroupRecord> =
            self.members.values().map(|member| self.member_record(member)).collect();
        list.push(self.epoch_record());
        list.extend(self.targets.iter().map(|(id, assignment)| self.target_record(id, assignment)));
        list.push(self.assignment_epoch_record());
        list.extend(self.members.values().map(|member| self.current_record(member)));
        list
    }

    /// The tombstones that delete the group.
    pub(crate) fn group_tombstones(&self) -> Vec<GroupRecord> {
        let mut list: Vec<GroupRecord> =
            self.members.keys().flat_map(|member| member_tombstones(&self.id, member)).collect();
        let regexes = self.matches.keys().map(|regex| regex_key(&self.id, regex));
        let rest = regexes.chain([target_epoch_key(&self.id), epoch_key(&self.id)]);
        list.extend(rest.map(|key| GroupRecord { key, value: None }));
        list
    }

    fn member_or_new(&mut self, id: &Str) -> &mut ConsumerMember {
        let id = id.detached();
        self.members.entry(id.clone()).or_insert_with(|| ConsumerMember::new(id))
    }

    /// Applies a record from the log. Returns false if the record deletes the group.
    pub(crate) fn replay(&mut self, kept: ConsumerGroupRecord) -> bool {
        match kept {
            ConsumerGroupRecord::Epoch(_, None) => return false,
            ConsumerGroupRecord::Epoch(_, Some(value)) => {
                (self.epoch, self.metadata_hash) = (value.epoch, value.metadata_hash);
            }
            ConsumerGroupRecord::Member(_, id, None) => {
                let gone = self.members.remove(&id);
                if let Some(instance) = gone.and_then(|member| member.instance)
                    && self.instances.get(&instance) == Some(&id)
                {
                    self.instances.remove(&instance);
                }
            }
            ConsumerGroupRecord::Member(_, id, Some(value)) => self.replay_member(&id, value),
            ConsumerGroupRecord::TargetEpoch(_, None) => self.assignment_epoch = -1,
            ConsumerGroupRecord::TargetEpoch(_, Some(value)) => {
                (self.assignment_epoch, self.assignment_timestamp_ms) =
                    (value.assignment_epoch, value.assignment_timestamp);
            }
            ConsumerGroupRecord::Target(_, id, None) => drop(self.targets.remove(&id)),
            ConsumerGroupRecord::Target(_, id, Some(value)) => {
                let topics = value.topic_partitions.into_iter();
                let assignment = topics.map(|own| (own.topic_id, own.partitions.into_iter().collect()));
                self.targets.insert(id.detached(), assignment.collect());
            }
            ConsumerGroupRecord::Current(_, id, None) => {
                if let Some(member) = self.members.get_mut(&id) {
                    (member.epoch, member.previous_epoch) = (-1, -1);
                    (member.assigned, member.revoking) = (OwnedPartitions::new(), OwnedPartitions::new());
                }
            }
            ConsumerGroupRecord::Current(_, id, Some(value)) => {
                let member = self.member_or_new(&id);
                (member.epoch, member.previous_epoch) = (value.member_epoch, value.previous_member_epoch);
                member.state = MemberState::of(value.state);
                member.assigned = owned_partitions(value.assigned_partitions, value.member_epoch);
                member.revoking = owned_partitions(value.partitions_pending_revocation, value.member_epoch);
            }
            ConsumerGroupRecord::Regex(_, regex, None) => drop(self.matches.remove(&regex)),
            ConsumerGroupRecord::Regex(_, regex, Some(value)) => {
                let topics = value.topics.iter().map(Str::detached).collect();
                self.matches.insert(regex.detached(), topics);
            }
        }
        true
    }

    fn replay_member(&mut self, id: &Str, value: ConsumerGroupMemberMetadataValue) {
        let text = |text: &Option<Str>| text.as_ref().map(Str::detached);
        let member = self.member_or_new(id);
        member.instance = text(&value.instance_id);
        member.rack = text(&value.rack_id);
        member.client_id = value.client_id.detached();
        member.client_host = value.client_host.detached();
        member.names = super::name_set(&value.subscribed_topic_names);
        member.regex = text(&value.subscribed_topic_regex).filter(|regex| !regex.is_empty());
        member.rebalance_timeout_ms = value.rebalance_timeout_ms;
        member.assignor = text(&value.server_assignor);
        member.classic = value.classic_member_metadata.as_ref().map(|kept| ClassicMemberSettings {
            session_timeout_ms: kept.session_timeout_ms,
            protocols: kept
                .supported_protocols
                .iter()
                .map(|protocol| (protocol.name.detached(), Bytes::copy_from_slice(&protocol.metadata)))
                .collect(),
        });
        let (instance, id) = (member.instance.clone(), member.id.clone());
        if let Some(instance) = instance {
            self.instances.insert(instance, id);
        }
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
