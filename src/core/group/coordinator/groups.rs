//! A coordinator's groups, and the operations that every kind of group supports.
//!
//! To add a kind of group, add a variant to `Group`. The compiler then reports every `match` to extend: in this file,
//! and in the handlers of requests that apply to several kinds.

use super::{StepContext, share};
use crate::classic::ClassicGroup;
use crate::consumer::{ConsumerGroup, Topics};
use crate::job::GroupJob;
use crate::rebalance_history::{GroupProgress, PartitionOwners, RebalanceReason};
use crate::record::{self, GroupRecord};
use crate::streams::{StreamsGroup, StreamsRecord};
use ringlog_base::{ErrorCode, SortedMap};
use ringlog_share::{ShareGroup, ShareRecord};
use ringlog_wire::Str;
use ringlog_wire::generated::list_groups_response::ListedGroup;
use std::ops::Bound;

/// Kafka's names of the group types.
const CLASSIC: &str = "classic";
const CONSUMER: &str = "consumer";
const SHARE: &str = "share";
const STREAMS: &str = "streams";

/// A group of any kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Group {
    Classic(ClassicGroup),
    /// A group of the consumer protocol (KIP-848).
    Consumer(ConsumerGroup),
    /// A share group (KIP-932).
    Share(ShareGroup),
    /// A streams group (KIP-1071).
    Streams(Box<StreamsGroup>),
}

/// All groups of a coordinator. The kinds share one namespace of IDs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Groups {
    /// The groups are boxed, because half of the capacity of a map may be unused.
    by_id: SortedMap<Str, Box<Group>>,
}

impl Groups {
    pub(super) fn get(&self, id: &str) -> Option<&Group> {
        self.by_id.get(id).map(Box::as_ref)
    }

    pub(super) fn get_mut(&mut self, id: &str) -> Option<&mut Group> {
        self.by_id.get_mut(id).map(Box::as_mut)
    }

    /// The ID that follows `id`, or the first ID.
    pub(super) fn id_after(&self, id: Option<&Str>) -> Option<Str> {
        let from = id.map_or(Bound::Unbounded, Bound::Excluded);
        self.by_id.range::<Str, _>((from, Bound::Unbounded)).next().map(|(id, _)| id.clone())
    }

    pub(super) fn contains(&self, id: &str) -> bool {
        self.by_id.contains_key(id)
    }

    pub(super) fn classic(&self, id: &str) -> Option<&ClassicGroup> {
        if let Group::Classic(group) = self.get(id)? { Some(group) } else { None }
    }

    pub(super) fn consumer(&self, id: &str) -> Option<&ConsumerGroup> {
        if let Group::Consumer(group) = self.get(id)? { Some(group) } else { None }
    }

    pub(super) fn share(&mut self, id: &str) -> Option<&mut ShareGroup> {
        if let Group::Share(group) = self.get_mut(id)? { Some(group) } else { None }
    }

    /// Applies a record of a share group. Compaction may have removed the group's earlier records.
    pub(super) fn replay_share(&mut self, record: ShareRecord) {
        let id = record.group.clone();
        if self.share(&id).is_none() && !record.is_tombstone {
            self.insert(Group::Share(ShareGroup::new(id.detached())));
        }
        if self.share(&id).is_some_and(|group| !group.replay(record)) {
            self.remove(&id);
        }
    }

    /// Applies a record of a streams group. Compaction may have removed the group's earlier records.
    pub(super) fn replay_streams(&mut self, record: StreamsRecord) {
        let id = record.group.clone();
        if !matches!(self.get(&id), Some(Group::Streams(_))) && !record.is_tombstone {
            self.insert(Group::Streams(Box::new(StreamsGroup::new(id.detached(), Default::default()))));
        }
        if let Some(Group::Streams(group)) = self.get_mut(&id)
            && !group.replay(record)
        {
            self.remove(&id);
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Group> {
        self.by_id.values().map(Box::as_ref)
    }

    pub(super) fn shares(&self) -> impl Iterator<Item = &ShareGroup> {
        self.iter().filter_map(|it| if let Group::Share(it) = it { Some(it) } else { None })
    }

    /// A copy of the IDs, for loops that change the groups.
    pub(super) fn ids(&self) -> Vec<Str> {
        self.by_id.keys().cloned().collect()
    }

    /// Adds a group. Returns the group that had its ID before.
    pub(super) fn insert(&mut self, group: Group) -> Option<Group> {
        self.by_id.insert(group.id().clone(), Box::new(group)).map(|before| *before)
    }

    pub(super) fn remove(&mut self, id: &str) -> Option<Group> {
        self.by_id.remove(id).map(|group| *group)
    }

    /// Undoes an `insert` that has returned `before`. Returns the group that was inserted.
    pub(super) fn put_back(&mut self, id: &str, before: Option<Group>) -> Option<Group> {
        match before {
            Some(group) => self.insert(group),
            None => self.remove(id),
        }
    }

    /// Removes a group if it uses the consumer protocol.
    pub(super) fn remove_consumer(&mut self, id: &str) -> Option<ConsumerGroup> {
        self.consumer(id)?;
        if let Group::Consumer(group) = self.remove(id)? { Some(group) } else { None }
    }

    /// Creates a group to hold committed offsets, unless a group with this ID exists. As in Kafka, the new group is a
    /// classic group without members.
    pub(super) fn ensure_exists(&mut self, id: &Str, wall_ms: i64) {
        if !self.contains(id) {
            self.insert(Group::Classic(ClassicGroup::new(id.detached(), wall_ms)));
        }
    }
}

impl Group {
    pub(super) fn id(&self) -> &Str {
        match self {
            Group::Classic(group) => &group.id,
            Group::Consumer(group) => group.id(),
            Group::Share(group) => &group.id,
            Group::Streams(group) => group.id(),
        }
    }

    /// Approximate memory of the group's members and assignments.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Group::Classic(group) => group.bytes(),
            Group::Consumer(group) => group.bytes(),
            Group::Share(group) => group.bytes(),
            Group::Streams(group) => group.bytes(),
        }
    }

    /// Starts the members' sessions after the group was loaded.
    pub(super) fn start(&mut self, context: &mut StepContext<'_>) {
        match self {
            Group::Classic(group) => group.start_sessions(context),
            Group::Share(group) => share::start(group, context),
            Group::Streams(group) => group.start(context),
            Group::Consumer(group) => {
                group.recount();
                group.members().start_sessions(context);
            }
        }
    }

    /// Called after the group has handled an event. Returns whether the event may have changed the group.
    pub(super) fn end_step(&mut self, wrote_records: bool) -> bool {
        match self {
            // A classic group can gain members without writing a record.
            Group::Classic(group) => {
                group.shrink_if_empty();
                true
            }
            // A share group has no rebalances.
            Group::Share(_) => false,
            Group::Consumer(_) | Group::Streams(_) if !wrote_records => false,
            Group::Consumer(group) => {
                group.recount();
                true
            }
            Group::Streams(group) => {
                group.recount();
                true
            }
        }
    }

    pub(super) fn session_timed_out(&mut self, member: &Str, context: &mut StepContext<'_>) {
        match self {
            Group::Classic(group) => group.session_timed_out(member, context),
            Group::Consumer(group) => group.session_timed_out(member, context),
            Group::Share(group) => share::session_timed_out(group, member, context),
            Group::Streams(group) => group.fence(member, RebalanceReason::SessionTimedOut, context),
        }
    }

    /// Handles the end of the time in which a member had to give up partitions or tasks.
    pub(super) fn rebalance_timed_out(&mut self, member: &Str, context: &mut StepContext<'_>) {
        match self {
            Group::Consumer(group) => group.rebalance_timed_out(member, context),
            Group::Streams(group) => group.fence(member, RebalanceReason::RebalanceTimedOut, context),
            Group::Classic(_) | Group::Share(_) => {}
        }
    }

    pub(super) fn finish_job(&mut self, job: GroupJob, context: &mut StepContext<'_>) {
        match self {
            Group::Consumer(group) => group.finish_job(job, context),
            Group::Streams(group) => group.finish_job(job, context),
            Group::Classic(_) | Group::Share(_) => {}
        }
    }

    /// The member that reads each partition, if the coordinator knows it. Deleted topics are left out.
    pub(super) fn owners(&self, topics: &Topics) -> Option<PartitionOwners> {
        match self {
            Group::Classic(group) => group.owners(),
            Group::Streams(group) => group.owners(),
            Group::Share(_) => None,
            Group::Consumer(group) => {
                let named =
                    group.members().owners().into_iter().filter_map(|((topic, partition), member)| {
                        Some(((topics.name(topic)?.clone(), partition), member))
                    });
                Some(named.collect())
            }
        }
    }

    /// The client ID of a member that commits offsets.
    pub(super) fn client_of(&self, member: &str) -> Option<&Str> {
        match self {
            Group::Classic(group) => group.client_of(member),
            Group::Consumer(group) => group.client_of(member),
            Group::Streams(group) => group.client_of(member),
            Group::Share(_) => None,
        }
    }

    /// The group's state for its rebalance history.
    pub(super) fn progress(&self, topics: &Topics) -> GroupProgress {
        let (epoch, is_settled) = match self {
            Group::Classic(group) => (group.generation(), group.is_settled()),
            Group::Consumer(group) => (group.epoch(), group.is_settled()),
            Group::Share(_) => (0, true),
            Group::Streams(group) => (group.epoch(), group.is_settled()),
        };
        GroupProgress { epoch, is_settled, owners: self.owners(topics) }
    }

    /// The group's entry in the response to ListGroups.
    pub(super) fn listing(&self) -> ListedGroup {
        let (kind, protocol_type, state) = match self {
            Group::Classic(group) => (CLASSIC, group.protocol_type(), group.state().name()),
            Group::Consumer(group) => (CONSUMER, Str::from_static(CONSUMER), group.state()),
            Group::Share(group) => (SHARE, Str::from_static(SHARE), group.state()),
            Group::Streams(group) => (STREAMS, Str::from_static(STREAMS), group.state()),
        };
        ListedGroup {
            group_id: self.id().clone(),
            protocol_type,
            group_state: Str::from_static(state),
            group_type: Str::from_static(kind),
        }
    }

    pub(super) fn member_count(&self) -> usize {
        match self {
            Group::Classic(group) => group.member_count(),
            Group::Consumer(group) => group.members().len(),
            Group::Share(group) => group.member_count(),
            Group::Streams(group) => group.member_count(),
        }
    }

    pub(super) fn has_members(&self) -> bool {
        match self {
            Group::Classic(group) => !group.is_empty(),
            Group::Consumer(group) => !group.members().is_empty(),
            Group::Share(group) => !group.is_empty(),
            Group::Streams(group) => !group.is_empty(),
        }
    }

    /// Checks whether single offsets of the group may be deleted.
    pub(super) fn check_offset_delete(&self) -> Result<(), ErrorCode> {
        match self {
            Group::Classic(it) if !it.is_empty() && !it.has_consumer_protocol_type() => {
                Err(ErrorCode::NonEmptyGroup)
            }
            Group::Classic(_) | Group::Consumer(_) | Group::Streams(_) => Ok(()),
            Group::Share(_) => Err(ErrorCode::GroupIdNotFound),
        }
    }

    /// Whether a member subscribes to this topic.
    pub(super) fn is_subscribed(&self, topic: &str) -> bool {
        match self {
            Group::Classic(group) => group.is_subscribed(topic),
            Group::Consumer(group) => group.is_subscribed(topic),
            Group::Streams(group) => group.is_subscribed(topic),
            Group::Share(_) => false,
        }
    }

    /// When the retention time of the group's offsets starts. `None` means that the offsets don't expire. `Some(None)`
    /// means that the time starts at each offset's commit.
    pub(super) fn expiry_base(&self) -> Option<Option<i64>> {
        match self {
            Group::Classic(group) => group.expiry_base(),
            Group::Consumer(group) => Some(group.expiry_base()),
            Group::Streams(group) => Some(group.expiry_base()),
            Group::Share(_) => None,
        }
    }

    /// Whether the group is removed once it has no offsets.
    pub(super) fn is_unused(&self) -> bool {
        match self {
            Group::Classic(group) => group.is_empty() && !group.has_pending_members(),
            Group::Consumer(_) | Group::Streams(_) => !self.has_members(),
            Group::Share(_) => false,
        }
    }

    /// The records that delete the group.
    pub(super) fn tombstones(&self) -> Vec<GroupRecord> {
        match self {
            Group::Classic(group) => vec![record::group_tombstone(&group.id)],
            Group::Consumer(group) => group.tombstones(),
            Group::Streams(group) => group.tombstones(),
            Group::Share(group) => share::converted(group.tombstones()).collect(),
        }
    }
}
