//! Groups of the classic protocol. Members join, the leader among them computes the assignment, and the coordinator
//! distributes it. The coordinator doesn't interpret assignments, so consumers, Connect workers and schema registries
//! all work the same way.
//!
//! Source: Apache Kafka 4's `ClassicGroup` and the classic half of `GroupMetadataManager`; see
//! `docs/internals/kafka-behaviour.md`, rows 100 to 108.

mod join;
mod leave;
mod members;
mod migrate;
mod phase;
mod records;
mod subscription;
mod sync;

use super::coordinator::StepContext;
use super::migration::{self, CONSUMER};
use super::rebalance_history::{PartitionOwners, RebalanceReason};
use super::timers::Timer;
pub(super) use join::{Join, KNOWN_MEMBER_ID_FROM, join_error};
pub(super) use members::protocol_bytes;
use members::{ClassicMember, ClassicMembers};
use ringlog_base::memory::name_hash;
use ringlog_base::{ErrorCode, SortedMap, SortedSet};
use ringlog_wire::Str;
use ringlog_wire::generated::HeartbeatRequest;
use ringlog_wire::generated::describe_groups_response::{DescribedGroup, DescribedGroupMember};
pub(super) use sync::sync_error;

/// Approximate memory of a pending member (a member ID that was issued but hasn't joined yet), including its timer.
const PENDING_MEMBER_BYTES: usize = 448;

/// Approximate memory of the last chunks of a group's maps.
const TREE_ROOTS_BYTES: usize = 2048;

/// The state of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClassicGroupState {
    /// The group has no members, but may have committed offsets.
    Empty,
    /// Members are joining or rejoining.
    PreparingRebalance,
    /// The leader is computing the assignment.
    CompletingRebalance,
    /// Every member can fetch its assignment.
    Stable,
}

impl ClassicGroupState {
    /// Kafka's name of the state.
    pub(super) fn name(self) -> &'static str {
        match self {
            ClassicGroupState::Empty => "Empty",
            ClassicGroupState::PreparingRebalance => "PreparingRebalance",
            ClassicGroupState::CompletingRebalance => "CompletingRebalance",
            ClassicGroupState::Stable => "Stable",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ClassicGroup {
    pub(super) id: Str,
    state: ClassicGroupState,
    previous_state: ClassicGroupState,
    /// Wall clock time when the state was entered.
    state_entered_ms: Option<i64>,
    /// The protocol type, such as `consumer` or `connect`; `None` for a group that only has committed offsets.
    protocol_type: Option<Str>,
    protocol: Option<Str>,
    generation: i32,
    leader: Option<Str>,
    members: ClassicMembers,
    /// IDs that were given to new members that haven't rejoined with them yet. `group_members_max` limits their number.
    pending_join: SortedSet<Str>,
    /// Members of this generation that haven't sent SyncGroup.
    pending_sync: SortedSet<Str>,
    /// The sorted hashes of the subscribed topics' names, if known. A set of the names could take twenty times the
    /// memory of the subscriptions. A hash collision is harmless: it only keeps a topic's offsets from being deleted.
    subscribed: Option<Box<[u32]>>,
    /// A member joined during the initial delay, which may therefore be extended.
    new_member_added: bool,
    /// The initial delay: the length of the current wait, and by how much it may still be extended.
    initial_delay: Option<(u64, u64)>,
}

impl ClassicGroup {
    pub(super) fn new(id: Str, wall_ms: i64) -> Self {
        ClassicGroup {
            id,
            state: ClassicGroupState::Empty,
            previous_state: ClassicGroupState::Empty,
            state_entered_ms: Some(wall_ms),
            protocol_type: None,
            protocol: None,
            generation: 0,
            leader: None,
            members: ClassicMembers::default(),
            pending_join: SortedSet::new(),
            pending_sync: SortedSet::new(),
            subscribed: None,
            new_member_added: false,
            initial_delay: None,
        }
    }

    pub(super) fn state(&self) -> ClassicGroupState {
        self.state
    }

    pub(super) fn is_empty(&self) -> bool {
        self.state == ClassicGroupState::Empty
    }

    pub(super) fn protocol_type(&self) -> Str {
        self.protocol_type.clone().unwrap_or_default()
    }

    /// Whether a new member has been given an ID and hasn't rejoined with it yet.
    pub(super) fn has_pending_members(&self) -> bool {
        !self.pending_join.is_empty()
    }

    /// Approximate memory of the members.
    pub(super) fn bytes(&self) -> usize {
        let pending: usize = self.pending_join.iter().map(|id| id.len() + PENDING_MEMBER_BYTES).sum();
        let texts: usize = self.protocol_type.iter().chain(&self.protocol).map(|text| text.len()).sum();
        let trees = if !self.members.is_empty() || pending > 0 { TREE_ROOTS_BYTES } else { 0 };
        self.members.bytes() + pending + texts + trees + self.subscribed.as_deref().map_or(0, size_of_val)
    }

    /// Frees the maps of a group without members, because a map keeps its last chunk.
    pub(super) fn shrink_if_empty(&mut self) {
        if self.members.is_empty() && self.pending_join.is_empty() && self.pending_sync.is_empty() {
            (self.members, self.pending_join, self.pending_sync) = Default::default();
        }
    }

    fn is_leader(&self, member: &str) -> bool {
        self.leader.as_deref() == Some(member)
    }

    /// Whether the members are consumers. The metadata of other protocol types is never decoded.
    pub(super) fn has_consumer_protocol_type(&self) -> bool {
        self.protocol_type.as_deref() == Some(CONSUMER)
    }

    fn enter(&mut self, state: ClassicGroupState, wall_ms: i64) {
        (self.previous_state, self.state) = (self.state, state);
        self.state_entered_ms = Some(wall_ms);
    }

    /// Checks the sender's member ID. Fencing comes first, so that a replaced instance of a static member gets
    /// FENCED_INSTANCE_ID.
    fn check_member(&self, member: &str, instance: Option<&str>) -> Result<(), ErrorCode> {
        if let Some(instance) = instance {
            match self.members.instance(instance) {
                None => return Err(ErrorCode::UnknownMemberId),
                Some(current) if current.as_str() != member => return Err(ErrorCode::FencedInstanceId),
                Some(_) => {}
            }
        }
        if self.members.get(member).is_some() { Ok(()) } else { Err(ErrorCode::UnknownMemberId) }
    }

    fn session_timer(&self, member: &str) -> Timer {
        // Use the group's own copy of the ID. The request's copy would keep the whole frame in memory.
        let member = self.members.get(member).map_or_else(|| member.into(), |member| member.id.clone());
        Timer::Session(self.id.clone(), member)
    }

    /// Restarts a member's session timeout.
    fn renew_session(&self, member: &str, context: &mut StepContext<'_>) {
        let Some(timeout) = self.members.get(member).map(|member| member.session_timeout_ms) else { return };
        context.timers.set(self.session_timer(member), context.now.mono_ms + ms(timeout));
    }

    /// Records a member as a cause of the rebalance.
    fn add_rebalance_cause(&self, member: &str, reason: RebalanceReason, context: &mut StepContext<'_>) {
        context.out.causes.extend(self.members.get(member).map(|member| member.cause(reason)));
    }

    /// The member that reads each partition, as far as the coordinator knows. During an eager rebalance, no member
    /// reads anything. During a cooperative rebalance, members keep reading, and the result is `None`.
    pub(super) fn owners(&self) -> Option<PartitionOwners> {
        if !self.has_consumer_protocol_type() {
            return None;
        }
        if self.state != ClassicGroupState::Stable {
            let goes_on = self.protocol.as_deref().is_some_and(|name| name.starts_with("cooperative"));
            return (!goes_on).then(PartitionOwners::new);
        }
        let mut owners = PartitionOwners::new();
        for member in self.members.iter() {
            for (topic, own) in migration::assignment(&member.assignment).unwrap_or_default() {
                owners
                    .extend(own.into_iter().map(|partition| ((topic.clone(), partition), member.id.clone())));
            }
        }
        Some(owners)
    }

    pub(crate) fn client_of(&self, member: &str) -> Option<&Str> {
        self.members.get(member).map(|it| &it.client_id)
    }

    /// Whether no rebalance is in progress.
    pub(super) fn is_settled(&self) -> bool {
        matches!(self.state, ClassicGroupState::Stable | ClassicGroupState::Empty)
    }

    /// The longest rebalance timeout of all members.
    fn rebalance_timeout_ms(&self) -> u64 {
        self.members.iter().map(|member| ms(member.rebalance_timeout_ms)).max().unwrap_or(0)
    }

    pub(super) fn heartbeat(
        &mut self,
        request: &HeartbeatRequest,
        context: &mut StepContext<'_>,
    ) -> Result<(), ErrorCode> {
        self.check_member(&request.member_id, request.group_instance_id.as_deref())?;
        if request.generation_id != self.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        self.renew_session(&request.member_id, context);
        match self.state {
            ClassicGroupState::Empty => Err(ErrorCode::UnknownMemberId),
            ClassicGroupState::PreparingRebalance => Err(ErrorCode::RebalanceInProgress),
            ClassicGroupState::CompletingRebalance | ClassicGroupState::Stable => Ok(()),
        }
    }

    /// Checks whether a member may commit offsets. A commit also renews the member's session. In a transaction a rebalance
    /// doesn't matter, and old clients send no member ID (KIP-447).
    pub(super) fn check_commit(
        &mut self,
        (member, instance, generation): (&str, Option<&str>, i32),
        is_in_transaction: bool,
        context: &mut StepContext<'_>,
    ) -> Result<(), ErrorCode> {
        let is_nobody = generation < 0 && member.is_empty() && instance.is_none();
        // The commit is from a tool, or from a consumer that assigns its partitions itself.
        if generation < 0 && self.is_empty() || is_nobody && is_in_transaction {
            return Ok(());
        }
        if is_nobody {
            return Err(ErrorCode::UnknownMemberId);
        }
        self.check_member(member, instance)?;
        if generation != self.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        if self.state == ClassicGroupState::CompletingRebalance && !is_in_transaction {
            return Err(ErrorCode::RebalanceInProgress);
        }
        self.renew_session(member, context);
        Ok(())
    }

    /// Whether a member subscribes to this topic. If the subscription of a group of consumers is unknown, the answer is
    /// yes.
    pub(super) fn is_subscribed(&self, topic: &str) -> bool {
        match &self.subscribed {
            Some(topics) => topics.binary_search(&name_hash(topic)).is_ok(),
            None => self.has_consumer_protocol_type(),
        }
    }

    /// When the retention time of the group's offsets starts. `None` means that the offsets don't expire. `Some(None)`
    /// means that the time starts at each offset's commit.
    pub(super) fn expiry_base(&self) -> Option<Option<i64>> {
        match (&self.protocol_type, self.state) {
            (None, _) => Some(None),
            (Some(_), ClassicGroupState::Empty) => Some(self.state_entered_ms),
            (Some(_), ClassicGroupState::Stable)
                if self.has_consumer_protocol_type() && self.subscribed.is_some() =>
            {
                Some(None)
            }
            (Some(_), _) => None,
        }
    }

    /// The response to DescribeGroups.
    pub(super) fn describe(&self) -> DescribedGroup {
        let stable = if self.state == ClassicGroupState::Stable { self.protocol.clone() } else { None };
        let member = |member: &ClassicMember| DescribedGroupMember {
            member_id: member.id.clone(),
            group_instance_id: member.instance.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            member_metadata: stable.as_ref().map(|name| member.metadata(name)).unwrap_or_default(),
            member_assignment: if stable.is_some() { member.assignment.clone() } else { Default::default() },
        };
        DescribedGroup {
            group_id: self.id.clone(),
            group_state: Str::from_static(self.state.name()),
            protocol_type: self.protocol_type(),
            protocol_data: stable.clone().unwrap_or_default(),
            members: self.members.iter().map(member).collect(),
            ..Default::default()
        }
    }

    /// The protocol that gets most votes. Each member votes for the first of its protocols that all members support. A
    /// tie goes to the first name in alphabetical order.
    fn select_protocol(&self) -> Option<Str> {
        let mut votes: SortedMap<&Str, usize> = SortedMap::new();
        for member in self.members.iter() {
            let choice = member.protocols.iter().find(|(name, _)| self.members.is_supported_by_all(name));
            *votes.entry(&choice?.0).or_default() += 1;
        }
        let most = votes.values().copied().max()?;
        votes.into_iter().find(|(_, count)| *count == most).map(|(name, _)| name.clone())
    }
}

/// Converts a client's timeout to milliseconds. Negative values count as 0.
fn ms(timeout: i32) -> u64 {
    u64::try_from(timeout).unwrap_or(0)
}
