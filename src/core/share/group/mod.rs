//! A share group on its coordinator: its members, their assignments, and the state with which it begins in each partition.
//!
//! The group coordinator of `ringlog-group` hosts it, appends its records, and holds each reply back until they are
//! durable.

mod assign;
mod heartbeat;
mod mirrored;
#[cfg(test)]
mod tests;

use crate::MemberKey;
use crate::call::{
    GroupAction, NOT_STARTED, Presence, ShareGroupReply, ShareReply, StateEpoch, StateOp, StateSummary,
};
use crate::records::{Content, GroupHeader, Records, ShareRecord, StateHeader, StateRecord};
use crate::state::{STATE_BYTES, StoredState};
use ringlog_base::limits::GROUP_MEMBER_OVERHEAD_BYTES;
use ringlog_base::{ErrorCode, NodeId, Offset, SortedMap, SortedSet, TopicId, TopicPartition};
use ringlog_wire::Str;
use ringlog_wire::generated::share_group_describe_response as describe;
use std::collections::VecDeque;

/// What a group can see and do during a step.
pub struct GroupContext<'a> {
    /// The monotonic clock.
    pub now_ms: u64,
    /// The end of the coordinator's log. It serves as the next state epoch.
    pub log_end: Offset,
    /// The ID of a topic, and the number of its partitions.
    pub topic: &'a dyn Fn(&str) -> Option<(TopicId, i32)>,
    /// The name of a topic, unless the topic is deleted.
    pub topic_name: &'a dyn Fn(TopicId) -> Option<Str>,
    pub leader: &'a dyn Fn(TopicPartition) -> NodeId,
    /// Whether a topic is a copy that a reversal has made. Members get none of its records.
    pub is_reversed: &'a dyn Fn(TopicId) -> bool,
    /// Whether the group may grow by so many bytes.
    pub has_room: &'a dyn Fn(usize) -> bool,
    /// The largest record that the log accepts.
    pub record_bytes_max: usize,
    pub records: Vec<StateRecord>,
}

/// What is stored about a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Profile {
    pub(crate) client_id: Str,
    pub(crate) client_host: Str,
    pub(crate) rack: Option<Str>,
    pub(crate) session_ms: u64,
    /// Sorted.
    pub(crate) topics: Vec<Str>,
}

impl Profile {
    /// Approximate memory of a member without its assigned partitions.
    fn bytes(&self, id: &str) -> usize {
        let texts = id.len() + self.client_id.len() + self.rack.as_ref().map_or(0, |rack| rack.len());
        GROUP_MEMBER_OVERHEAD_BYTES
            + 2 * texts
            + self.topics.iter().map(|topic| 256 + topic.len()).sum::<usize>()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Member {
    profile: Profile,
    epoch: i32,
    assignment: SortedMap<TopicId, Vec<i32>>,
    /// Whether the member was told its present assignment.
    is_informed: bool,
}

/// A share group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareGroup {
    pub id: Str,
    header: GroupHeader,
    members: SortedMap<Str, Member>,
    /// The subscribed topics that have states, as of the last heartbeats.
    topics: SortedMap<Str, (TopicId, i32)>,
    /// Members or topics have changed since the last assignment.
    is_stale: bool,
    /// When the last assignment was made, and the group's epoch at that time.
    assigned: Option<(u64, i32)>,
    states: SortedMap<TopicPartition, StoredState>,
    member_bytes: usize,
    state_bytes: usize,
    /// The last members that were removed, oldest first. They aren't stored.
    departed: VecDeque<(MemberKey, Presence)>,
    /// The `empty_since_ms` of the time without use in which the group has come to rest.
    resting_since_ms: Option<i64>,
}

/// A group remembers this many removed members. An unused group forgets them after this time.
const DEPARTED_MAX: usize = 256;
const DEPARTED_KEPT_MS: i64 = 300_000;

const NO_MEMORY: &str = "The coordinator has no memory for this group. See memory.bytes.";

fn refused(error: ErrorCode, why: &str) -> ShareGroupReply {
    ShareGroupReply::Refused(error, why.to_owned())
}

impl ShareGroup {
    /// A group that exists when it has written its first record.
    #[must_use]
    pub fn new(id: Str) -> Self {
        ShareGroup { id, header: GroupHeader { epoch: 1, empty_since_ms: None }, ..ShareGroup::default() }
    }

    /// Applies a record of the log. Returns false if the record deletes the group.
    pub fn replay(&mut self, record: ShareRecord) -> bool {
        match record.content {
            Content::Group(None) => return false,
            Content::Group(Some(header)) => self.header = header,
            Content::Member(id, None) => drop(self.members.remove(&id)),
            Content::Member(id, Some(profile)) => {
                self.members.insert(
                    id,
                    Member { profile, epoch: 0, assignment: SortedMap::new(), is_informed: false },
                );
            }
            Content::StateHeader(partition, None) => drop(self.states.remove(&partition)),
            Content::StateHeader(partition, header) => {
                self.states.entry(partition).or_default().header = header
            }
            Content::StateSlot(partition, slot, chunk) => {
                self.states.entry(partition).or_default().set_slot(slot, chunk)
            }
        }
        true
    }

    /// Ends the replay.
    pub fn start(&mut self) {
        self.states.retain(|_, state| state.header.is_some());
        self.state_bytes = self.states.values().map(StoredState::bytes).sum();
        self.member_bytes = self.members.iter().map(|(id, member)| member.profile.bytes(id)).sum();
        self.members.values_mut().for_each(|member| member.epoch = self.header.epoch);
        self.is_stale = true;
    }

    /// The members, each with its session timeout in ms.
    pub fn sessions(&self) -> impl Iterator<Item = (&Str, u64)> {
        self.members.iter().map(|(id, member)| (id, member.profile.session_ms))
    }

    /// Approximate memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.member_bytes + self.state_bytes
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    #[must_use]
    pub fn member_count(&self) -> usize {
        self.members.len()
    }

    /// Kafka's name of the group's state.
    #[must_use]
    pub fn state(&self) -> &'static str {
        if self.is_empty() { "Empty" } else { "Stable" }
    }

    /// Writes the group's header. The group is in use, so its time to expire begins anew.
    fn write_header(&mut self, out: &mut Vec<StateRecord>) {
        self.header.empty_since_ms = None;
        Records { group: &self.id, out }.group(Some(self.header));
    }

    /// For how long the group has been neither used nor paused, counted from the first call that has found it so.
    pub fn abandoned_ms(&mut self, wall_ms: i64, is_paused: bool, out: &mut Vec<StateRecord>) -> Option<i64> {
        let before = self.header.empty_since_ms;
        self.header.empty_since_ms = (self.is_empty() && !is_paused).then(|| before.unwrap_or(wall_ms));
        if self.header.empty_since_ms != before {
            Records { group: &self.id, out }.group(Some(self.header));
        }
        if before.is_some_and(|since_ms| wall_ms.saturating_sub(since_ms) > DEPARTED_KEPT_MS) {
            self.departed = VecDeque::new();
        }
        self.header.empty_since_ms.map(|since_ms| wall_ms.saturating_sub(since_ms))
    }

    /// Whether the group has begun to read a partition that still exists.
    #[must_use]
    pub fn has_position(&self) -> bool {
        self.summaries().any(|state| state.start != NOT_STARTED)
    }

    /// Lets the group rest until its next use, if it was last used before this time.
    pub fn rest_if_unused_since(&mut self, wall_ms: i64) {
        self.resting_since_ms = self.header.empty_since_ms.filter(|since_ms| *since_ms <= wall_ms);
    }

    /// Whether the leaders may drop the group's states from their memory.
    #[must_use]
    pub fn is_resting(&self) -> bool {
        self.resting_since_ms.is_some() && self.resting_since_ms == self.header.empty_since_ms
    }

    fn presence_of(&self, asked: &[MemberKey]) -> Vec<Presence> {
        let members = self.members.keys().map(|id| (MemberKey::of(id), Presence::Member));
        let mut known = SortedMap::new();
        self.departed.iter().copied().chain(members).for_each(|(key, it)| _ = known.insert(key, it));
        asked.iter().map(|key| known.get(key).copied().unwrap_or(Presence::Unknown)).collect()
    }

    /// Handles a call.
    pub fn step(&mut self, action: &GroupAction, context: &mut GroupContext<'_>) -> ShareGroupReply {
        match action {
            GroupAction::Heartbeat(heartbeat) => self.heartbeat(heartbeat, context),
            GroupAction::Describe => ShareGroupReply::Described(self.describe(context)),
            GroupAction::ListOffsets => ShareGroupReply::States(self.summaries().collect()),
            GroupAction::AlterOffsets(_) | GroupAction::DeleteOffsets(_) if !self.is_empty() => {
                refused(ErrorCode::NonEmptyGroup, "The group is not empty.")
            }
            GroupAction::AlterOffsets(offsets) => self.alter_offsets(offsets, context),
            GroupAction::DeleteOffsets(topics) => {
                let topics: SortedSet<_> = topics.iter().collect();
                let records = &mut context.records;
                ShareGroupReply::States(self.delete_states(
                    &|id| topics.contains(&id),
                    context.log_end,
                    records,
                ))
            }
            GroupAction::StoreMirrored { topic, starts, .. } => {
                match self.store_mirrored(*topic, starts, context) {
                    Ok(()) => ShareGroupReply::Mirrored { has_members: !self.is_empty() },
                    Err(error) => refused(error, ""),
                }
            }
            GroupAction::State(partition, op) => ShareGroupReply::State(
                self.access_state(*partition, op, context).unwrap_or_else(ShareReply::Failed),
            ),
        }
    }

    /// The states of all partitions.
    pub fn summaries(&self) -> impl Iterator<Item = StateSummary> {
        let subscribed = self.members.values().flat_map(|member| &member.profile.topics);
        let subscribed: SortedSet<TopicId> =
            subscribed.filter_map(|name| Some(self.topics.get(name)?.0)).collect();
        self.states.iter().filter_map(move |(partition, state)| {
            state.header.map(|header| StateSummary {
                partition: *partition,
                generation: header.epoch,
                start: header.start,
                has_members: subscribed.contains(&partition.topic),
            })
        })
    }

    fn access_state(
        &mut self,
        partition: TopicPartition,
        op: &StateOp,
        context: &mut GroupContext<'_>,
    ) -> Result<ShareReply, ErrorCode> {
        let state = self.states.get_mut(&partition);
        let records = &mut Records { group: &self.id, out: &mut context.records };
        let header = state.as_ref().and_then(|state| state.header);
        if let StateOp::Verify(generation) = op
            && header.is_none_or(|header| header.epoch != *generation)
        {
            // The reply waits for this record, which a deposed coordinator can't make durable.
            records.state_header(partition, header.as_ref());
            return Err(ErrorCode::FencedStateEpoch);
        }
        let (state, header) = state.zip(header).ok_or(ErrorCode::GroupIdNotFound)?;
        match op {
            StateOp::Verify(_) => Ok(ShareReply::Done),
            StateOp::FindMembers(asked) => Ok(ShareReply::Members(self.presence_of(asked))),
            StateOp::Open(start) => {
                let mut opened = StateHeader { is_mirrored: false, ..header };
                if header.end == NOT_STARTED && *start != NOT_STARTED {
                    (opened.start, opened.end) = (*start, *start);
                }
                if opened != header {
                    state.set_header(partition, opened, records);
                }
                state.read().map(ShareReply::Loaded)
            }
        }
    }

    fn reset_state(
        &mut self,
        partition: TopicPartition,
        start: Offset,
        is_mirrored: bool,
        context: &mut GroupContext<'_>,
    ) -> StateSummary {
        let (before, epoch) =
            (self.states.get(&partition).map_or(0, StoredState::bytes), StateEpoch(context.log_end));
        let records = &mut Records { group: &self.id, out: &mut context.records };
        self.states.entry(partition).or_default().reset(partition, start, is_mirrored, epoch, records);
        self.state_bytes = self.state_bytes + STATE_BYTES - before;
        StateSummary { partition, generation: epoch, start, has_members: false }
    }

    fn alter_offsets(
        &mut self,
        offsets: &[(TopicPartition, Offset)],
        context: &mut GroupContext<'_>,
    ) -> ShareGroupReply {
        let new = offsets.iter().filter(|(partition, _)| !self.states.contains_key(partition)).count();
        if !(context.has_room)(new * STATE_BYTES) {
            return refused(ErrorCode::CoordinatorNotAvailable, NO_MEMORY);
        }
        self.write_header(&mut context.records);
        let alter = |&(partition, start): &(_, Offset)| {
            self.reset_state(
                partition,
                if start == NOT_STARTED { start } else { start.max(0) },
                false,
                context,
            )
        };
        ShareGroupReply::States(offsets.iter().map(alter).collect())
    }

    /// Deletes the states of some topics. Returns what their leaders have to learn.
    pub fn delete_states(
        &mut self,
        is_meant: &dyn Fn(TopicId) -> bool,
        log_end: Offset,
        out: &mut Vec<StateRecord>,
    ) -> Vec<StateSummary> {
        let (records, epoch) = (&mut Records { group: &self.id, out }, StateEpoch(log_end));
        self.topics.retain(|_, (id, _)| !is_meant(*id));
        let deleted =
            self.states.extract_if(.., |partition, _| is_meant(partition.topic)).map(|(partition, state)| {
                self.state_bytes -= state.bytes();
                self.is_stale = true;
                state.delete(partition, epoch, records);
                StateSummary { partition, generation: epoch, start: NOT_STARTED, has_members: false }
            });
        deleted.collect()
    }

    /// The record that deletes a group without members and states.
    #[must_use]
    pub fn tombstones(&self) -> Vec<StateRecord> {
        let mut out = Vec::new();
        Records { group: &self.id, out: &mut out }.group(None);
        out
    }

    fn describe(&self, context: &GroupContext<'_>) -> describe::DescribedGroup {
        let topic = |(id, partitions): (&TopicId, &Vec<i32>)| {
            let topic_name = (context.topic_name)(*id)?;
            Some(describe::TopicPartitions { topic_id: *id, topic_name, partitions: partitions.clone() })
        };
        let member = |(id, member): (&Str, &Member)| describe::Member {
            member_id: id.clone(),
            rack_id: member.profile.rack.clone(),
            member_epoch: member.epoch,
            client_id: member.profile.client_id.clone(),
            client_host: member.profile.client_host.clone(),
            subscribed_topic_names: member.profile.topics.clone(),
            assignment: describe::Assignment {
                topic_partitions: member.assignment.iter().filter_map(topic).collect(),
            },
        };
        describe::DescribedGroup {
            group_id: self.id.clone(),
            group_state: Str::from_static(self.state()),
            group_epoch: self.header.epoch,
            assignment_epoch: self.assigned.map_or(self.header.epoch, |(_, epoch)| epoch),
            assignor_name: Str::from_static("simple"),
            members: self.members.iter().map(member).collect(),
            ..Default::default()
        }
    }
}
