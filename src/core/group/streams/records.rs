//! Conversion between a streams group and its records, which have Apache Kafka's formats.

use super::member::Profile;
use crate::reconcile::{CurrentAssignment, MemberState, OwnedPartitions};
use crate::record::{GroupRecord, decode_key, decode_value, encode_versioned, tombstone};
use bytes::Bytes;
use ringlog_streams::{Role, TaskKind, Tasks, Topology};
use ringlog_wire::generated::streams_group_metadata_value::LastAssignmentConfig;
use ringlog_wire::generated::{
    StreamsGroupCurrentMemberAssignmentValue as Current, StreamsGroupMetadataValue,
    StreamsGroupTargetAssignmentMemberValue as Target, StreamsGroupTargetAssignmentMetadataValue,
    streams_group_current_member_assignment_value as current_value,
    streams_group_target_assignment_member_value as target_value,
};
use ringlog_wire::{DecodeError, Encode, Reader, Str};
use std::sync::Arc;

/// The record types.
const HEADER: i16 = 17;
const MEMBER: i16 = 19;
const TARGET_EPOCH: i16 = 20;
const TARGET: i16 = 21;
const CURRENT: i16 = 22;
const TOPOLOGY: i16 = 23;

/// The names of the settings that are stored with the group epoch.
const STANDBYS: &str = "num.standby.replicas";
const TAGS: &str = "rack.aware.assignment.tags";

/// The group epoch, and what it was increased for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) epoch: i32,
    /// A hash of the topology's topics.
    pub(super) hash: i64,
    /// The topology's epoch, if its topics were ready.
    pub(super) validated_epoch: Option<i32>,
    pub(super) standbys: usize,
    pub(super) tags: Vec<String>,
}

impl Header {
    pub(super) fn record(&self, group: &Str) -> GroupRecord {
        let settings = [(STANDBYS, self.standbys.to_string()), (TAGS, self.tags.join(","))].into_iter();
        let settings = settings.filter(|(_, value)| !value.is_empty());
        let value = StreamsGroupMetadataValue {
            epoch: self.epoch,
            metadata_hash: self.hash,
            validated_topology_epoch: self.validated_epoch.unwrap_or(-1),
            last_assignment_configs: Some(
                settings
                    .map(|(key, value)| LastAssignmentConfig { key: key.into(), value: value.into() })
                    .collect(),
            ),
            ..Default::default()
        };
        Key::Header.record(group, &value)
    }

    fn read(value: StreamsGroupMetadataValue) -> Self {
        let setting = |key: &str| {
            value
                .last_assignment_configs
                .iter()
                .flatten()
                .find(|it| it.key.as_str() == key)
                .map(|it| &it.value)
        };
        Header {
            epoch: value.epoch,
            hash: value.metadata_hash,
            validated_epoch: Some(value.validated_topology_epoch).filter(|epoch| *epoch >= 0),
            standbys: setting(STANDBYS).and_then(|it| it.parse().ok()).unwrap_or(0),
            tags: setting(TAGS).into_iter().flat_map(|it| it.split(',')).map(str::to_owned).collect(),
        }
    }
}

/// A record of a streams group, read back from the log.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StreamsRecord {
    pub(crate) group: Str,
    pub(crate) is_tombstone: bool,
    pub(super) change: Change,
}

/// Values of `None` are tombstones.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Change {
    Header(Option<Header>),
    Topology(Option<Arc<Topology>>),
    TargetEpoch(Option<(i32, i64)>),
    Member(Str, Option<Profile>),
    Target(Str, Option<Target>),
    Current(Str, Option<Current>),
}

impl StreamsRecord {
    /// Returns `None` for other types of record.
    pub(crate) fn decode(
        kind: i16,
        key: &mut Reader,
        bytes: Option<Bytes>,
    ) -> Result<Option<Self>, DecodeError> {
        let (group, member) = match kind {
            HEADER | TARGET_EPOCH | TOPOLOGY => decode_key(key, false)?,
            MEMBER | TARGET | CURRENT => decode_key(key, true).map(|(group, id)| (group, id.detached()))?,
            _ => return Ok(None),
        };
        let is_tombstone = bytes.is_none();
        let change = match kind {
            HEADER => Change::Header(decode_value(bytes)?.map(Header::read)),
            TOPOLOGY => Change::Topology(
                decode_value(bytes)?
                    .map(Topology::new)
                    .transpose()
                    .or(Err(DecodeError::Value))?
                    .map(Arc::new),
            ),
            TARGET_EPOCH => Change::TargetEpoch(decode_value(bytes)?.map(
                |it: StreamsGroupTargetAssignmentMetadataValue| {
                    (it.assignment_epoch, it.assignment_timestamp)
                },
            )),
            // The profile's strings must not keep the whole batch in memory.
            MEMBER => Change::Member(member, decode_value(bytes.as_deref().map(Bytes::copy_from_slice))?),
            TARGET => Change::Target(member, decode_value(bytes)?),
            _ => Change::Current(member, decode_value(bytes)?),
        };
        Ok(Some(StreamsRecord { group, is_tombstone, change }))
    }
}

/// What a record of a group is about. The text is a member ID.
#[derive(Clone, Copy)]
pub(super) enum Key<'a> {
    Header,
    Topology,
    TargetEpoch,
    Member(&'a Str),
    Target(&'a Str),
    Current(&'a Str),
}

impl Key<'_> {
    pub(super) fn tombstone(self, group: &Str) -> GroupRecord {
        let (kind, member) = match self {
            Key::Header => (HEADER, None),
            Key::Topology => (TOPOLOGY, None),
            Key::TargetEpoch => (TARGET_EPOCH, None),
            Key::Member(id) => (MEMBER, Some(id)),
            Key::Target(id) => (TARGET, Some(id)),
            Key::Current(id) => (CURRENT, Some(id)),
        };
        tombstone(kind, group, member)
    }

    pub(super) fn record(self, group: &Str, value: &dyn Encode) -> GroupRecord {
        GroupRecord { value: Some(encode_versioned(0, value, 0)), ..self.tombstone(group) }
    }
}

/// The tombstones of a member, in Kafka's order.
pub(super) fn member_tombstones(group: &Str, member: &Str) -> [GroupRecord; 3] {
    [Key::Current(member), Key::Target(member), Key::Member(member)].map(|key| key.tombstone(group))
}

pub(super) fn topology(group: &Str, topology: &Topology) -> GroupRecord {
    let value = [&0_i16.to_be_bytes()[..], topology.bytes()].concat();
    GroupRecord { value: Some(value.into()), ..Key::Topology.tombstone(group) }
}

pub(super) fn target_epoch(group: &Str, (assignment_epoch, assignment_timestamp): (i32, i64)) -> GroupRecord {
    Key::TargetEpoch
        .record(group, &StreamsGroupTargetAssignmentMetadataValue { assignment_epoch, assignment_timestamp })
}

/// Lists tasks in the order of `Role::ALL`. `entry` gets the ID of a subtopology and its partitions.
pub(super) fn by_role<T>(
    tasks: &Tasks,
    topology: &Topology,
    entry: impl Fn(Str, Vec<i32>) -> T,
) -> [Vec<T>; 3] {
    let mut lists = [const { Vec::new() }; 3];
    for ((role, index), partitions) in tasks {
        let id = topology.subtopologies()[*index].subtopology_id.clone();
        lists[*role as usize].push(entry(id, partitions.iter().copied().collect()));
    }
    lists
}

pub(super) fn target(group: &Str, member: &Str, tasks: &Tasks, topology: &Topology) -> GroupRecord {
    let [active_tasks, standby_tasks, warmup_tasks] =
        by_role(tasks, topology, |subtopology_id, partitions| target_value::TaskIds {
            subtopology_id,
            partitions,
        });
    Key::Target(member).record(group, &Target { active_tasks, standby_tasks, warmup_tasks })
}

pub(super) fn read_target(value: Target, topology: &Topology) -> Tasks {
    let lists = Role::ALL.into_iter().zip([value.active_tasks, value.standby_tasks, value.warmup_tasks]);
    let all = lists.flat_map(|(role, list)| list.into_iter().map(move |it| (role, it)));
    all.filter_map(|(role, it)| {
        Some(((role, topology.index_of(&it.subtopology_id)?), it.partitions.into_iter().collect()))
    })
    .collect()
}

pub(super) fn current(
    group: &Str,
    member: &Str,
    current: &CurrentAssignment<TaskKind>,
    topology: &Topology,
) -> GroupRecord {
    let lists = |owned: &OwnedPartitions<TaskKind>| {
        let mut lists = [const { Vec::new() }; 3];
        for ((role, index), own) in owned {
            lists[*role as usize].push(current_value::TaskIds {
                subtopology_id: topology.subtopologies()[*index].subtopology_id.clone(),
                partitions: own.keys().copied().collect(),
                assignment_epochs: (*role == Role::Active).then(|| own.values().copied().collect()),
            });
        }
        lists
    };
    let [active_tasks, standby_tasks, warmup_tasks] = lists(&current.assigned);
    let [active_tasks_pending_revocation, standby_tasks_pending_revocation, warmup_tasks_pending_revocation] =
        lists(&current.revoking);
    let value = Current {
        member_epoch: current.epoch,
        previous_member_epoch: current.previous_epoch,
        // Streams groups count these states from 1.
        state: current.state as i8 + 1,
        active_tasks,
        standby_tasks,
        warmup_tasks,
        active_tasks_pending_revocation,
        standby_tasks_pending_revocation,
        warmup_tasks_pending_revocation,
    };
    Key::Current(member).record(group, &value)
}

pub(super) fn read_current(value: Current, topology: &Topology) -> CurrentAssignment<TaskKind> {
    let owned = |lists: [Vec<current_value::TaskIds>; 3]| {
        let all = Role::ALL
            .into_iter()
            .zip(lists)
            .flat_map(|(role, list)| list.into_iter().map(move |it| (role, it)));
        let entry = |(role, it): (Role, current_value::TaskIds)| {
            let since =
                it.assignment_epochs.into_iter().flatten().chain(std::iter::repeat(value.member_epoch));
            Some((
                (role, topology.index_of(&it.subtopology_id)?),
                it.partitions.into_iter().zip(since).collect(),
            ))
        };
        all.filter_map(entry).collect()
    };
    CurrentAssignment {
        epoch: value.member_epoch,
        previous_epoch: value.previous_member_epoch,
        state: MemberState::from_number(value.state.saturating_sub(1)),
        assigned: owned([value.active_tasks, value.standby_tasks, value.warmup_tasks]),
        revoking: owned([
            value.active_tasks_pending_revocation,
            value.standby_tasks_pending_revocation,
            value.warmup_tasks_pending_revocation,
        ]),
    }
}
