//! Groups of the consumer protocol (KIP-848). Members send their subscriptions, and the coordinator computes a target
//! assignment. Each member moves to its target on its own: it first revokes partitions, then receives partitions that
//! other members have revoked. Members of the classic protocol can take part and take the same steps by rejoining.
//!
//! Source: `ConsumerGroup`, `CurrentAssignmentBuilder` and the consumer half of `GroupMetadataManager` of Apache Kafka
//! 4; see `docs/kafka-behaviour.md`, rows 115 and 116.

mod assign;
mod classic;
mod describe;
mod heartbeat;
mod jobs;
mod migrate;
mod offsets;
mod reconcile;
mod records;
mod target_assignment;

use super::classic::protocol_bytes;
use super::coordinator::StepContext;
use super::migration::ClassicMemberSettings;
use super::rebalance_history::{RebalanceCause, RebalanceReason};
use super::timers::Timer;
pub(super) use heartbeat::ConsumerHeartbeat;
pub use jobs::GroupJob;
use jobs::PendingJob;
pub(super) use records::{ConsumerGroupRecord, decode_consumer_record, member_tombstones};
use ringlog_base::{ErrorCode, TopicId};
use ringlog_wire::Str;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use target_assignment::{HASH_OF_NO_TOPICS, SeenTopics};

/// An assignment: partitions by topic.
pub(super) type MemberAssignment = BTreeMap<TopicId, BTreeSet<i32>>;

/// Partitions that a member owns, each with the epoch in which it was assigned.
pub(super) type OwnedPartitions = BTreeMap<TopicId, BTreeMap<i32, i32>>;

/// The names of a subscription, copied out of the request or record that has them.
fn name_set(names: &[Str]) -> Arc<BTreeSet<Str>> {
    Arc::new(names.iter().map(Str::detached).collect())
}

/// The cluster's topics as groups need them: ID and number of partitions by name, and names by ID.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicTable {
    by_name: BTreeMap<Str, (TopicId, i32)>,
    names: BTreeMap<TopicId, Str>,
}

/// One table is shared by all groups of a shard.
pub type Topics = Arc<TopicTable>;

impl std::ops::Deref for TopicTable {
    type Target = BTreeMap<Str, (TopicId, i32)>;

    fn deref(&self) -> &Self::Target {
        &self.by_name
    }
}

impl FromIterator<(Str, (TopicId, i32))> for TopicTable {
    fn from_iter<T: IntoIterator<Item = (Str, (TopicId, i32))>>(topics: T) -> Self {
        let by_name: BTreeMap<Str, (TopicId, i32)> = topics.into_iter().collect();
        let names = by_name.iter().map(|(name, (id, _))| (*id, name.clone())).collect();
        TopicTable { by_name, names }
    }
}

impl TopicTable {
    pub(super) fn name(&self, id: TopicId) -> Option<&Str> {
        self.names.get(&id)
    }
}

/// Why a request is rejected: the error code and the error message.
pub(super) type HeartbeatError = (ErrorCode, &'static str);

/// Approximate memory of the B-tree nodes of a group, and of the map entries, timers and B-tree nodes of each member.
/// These bytes are never sent to clients, so they don't count towards `GROUP_BYTES_MAX`.
const GROUP_TREES_BYTES: usize = 6 * 1024;
const MEMBER_TREES_BYTES: usize = 2560;

/// Approximate memory of a member without its strings and partitions.
const MEMBER_BYTES: usize = 512;

/// Approximate memory of a topic's name in a set.
fn name_bytes(name: &Str) -> usize {
    96 + name.len()
}

/// Approximate memory of one topic's partitions in an assignment.
fn partitions_bytes(count: usize) -> usize {
    192 + 20 * count
}

/// The member epochs with which a heartbeat leaves the group: permanently, or temporarily as a static member.
pub(super) const LEAVE_GROUP_MEMBER_EPOCH: i32 = -1;
pub(super) const LEAVE_GROUP_STATIC_MEMBER_EPOCH: i32 = -2;

const UNKNOWN_MEMBER: HeartbeatError =
    (ErrorCode::UnknownMemberId, "The member is not a member of the group.");
const FENCED_INSTANCE: HeartbeatError =
    (ErrorCode::FencedInstanceId, "The static member was fenced by another member.");
pub(super) const NO_MEMORY: HeartbeatError = (
    ErrorCode::CoordinatorNotAvailable,
    "The broker has no memory for more groups or members of this user for now. See memory.bytes.",
);
const GROUP_FULL: HeartbeatError = (
    ErrorCode::GroupMaxSizeReached,
    "The consumer group has reached its maximum capacity. Raise group.consumer.max.size if it is set, or else \
     max.message.bytes of __consumer_offsets.",
);

/// The state of a member on its way to its target assignment, as in Kafka.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MemberState {
    /// The member has the full target assignment of its epoch.
    Stable,
    /// The member has partitions that it must revoke first.
    Unrevoked,
    /// The member waits for partitions that other members still own.
    Unreleased,
}

impl MemberState {
    /// The state's numeric code in Kafka's records.
    const fn number(self) -> i8 {
        match self {
            MemberState::Stable => 0,
            MemberState::Unrevoked => 1,
            MemberState::Unreleased => 2,
        }
    }

    /// The state with this number. Unknown numbers are read as `Stable`.
    const fn of(number: i8) -> MemberState {
        match number {
            1 => MemberState::Unrevoked,
            2 => MemberState::Unreleased,
            _ => MemberState::Stable,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ConsumerMember {
    id: Str,
    instance: Option<Str>,
    rack: Option<Str>,
    client_id: Str,
    client_host: Str,
    /// Topics that the member subscribes to by name. Each heartbeat copies the member several times, so the set is shared.
    names: Arc<BTreeSet<Str>>,
    /// The regular expression that the member subscribes with.
    regex: Option<Str>,
    rebalance_timeout_ms: i32,
    assignor: Option<Str>,
    /// `Some` if the member uses the classic protocol.
    classic: Option<ClassicMemberSettings>,
    epoch: i32,
    previous_epoch: i32,
    state: MemberState,
    assigned: OwnedPartitions,
    revoking: OwnedPartitions,
}

impl ConsumerMember {
    fn new(id: Str) -> Self {
        ConsumerMember {
            id,
            instance: None,
            rack: None,
            client_id: Str::EMPTY,
            client_host: Str::EMPTY,
            names: Arc::default(),
            regex: None,
            rebalance_timeout_ms: -1,
            assignor: None,
            classic: None,
            epoch: 0,
            previous_epoch: 0,
            state: MemberState::Stable,
            assigned: OwnedPartitions::new(),
            revoking: OwnedPartitions::new(),
        }
    }

    fn is_reconciled_to(&self, epoch: i32) -> bool {
        self.state == MemberState::Stable && self.epoch == epoch
    }

    fn owns(&self, topic: TopicId, partition: i32) -> bool {
        self.assignment_epoch_of(topic, partition).is_some()
    }

    /// The epoch in which a partition was assigned to the member, if the member owns it.
    fn assignment_epoch_of(&self, topic: TopicId, partition: i32) -> Option<i32> {
        let held = |held: &OwnedPartitions| held.get(&topic)?.get(&partition).copied();
        held(&self.assigned).or_else(|| held(&self.revoking))
    }

    fn cause(&self, reason: RebalanceReason) -> RebalanceCause {
        RebalanceCause {
            reason,
            member: self.id.clone(),
            instance: self.instance.clone(),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
        }
    }

    /// Approximate memory of the member's subscription and the other fields that its client has sent.
    fn subscription_bytes(&self) -> usize {
        let protocols = self.classic.iter().flat_map(|settings| &settings.protocols);
        let texts = [&self.instance, &self.rack, &self.regex]
            .into_iter()
            .flatten()
            .chain([&self.id, &self.client_id]);
        MEMBER_BYTES
            + texts.map(|text| text.len()).sum::<usize>()
            + self.names.iter().map(name_bytes).sum::<usize>()
            + protocols.map(|(name, data)| protocol_bytes(name, data)).sum::<usize>()
    }

    fn bytes(&self) -> usize {
        let owned = self.assigned.values().chain(self.revoking.values());
        // Count the member ID twice more, because the group's maps may hold separate copies of it as keys.
        self.subscription_bytes()
            + 2 * self.id.len()
            + owned.map(|own| partitions_bytes(own.len())).sum::<usize>()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ConsumerGroup {
    pub(super) id: Str,
    /// The group epoch. Every change that may lead to another assignment increases it.
    epoch: i32,
    /// The group epoch for which the target assignment was last computed.
    assignment_epoch: i32,
    /// Wall clock time when the target assignment was last computed. In a group without members: when the last member
    /// left.
    assignment_timestamp_ms: i64,
    members: BTreeMap<Str, ConsumerMember>,
    /// The target assignment of each member.
    targets: BTreeMap<Str, MemberAssignment>,
    instances: BTreeMap<Str, Str>,
    /// Topics that match each regular expression.
    matches: BTreeMap<Str, BTreeSet<Str>>,
    /// A hash of the subscribed topics at the last change of the group epoch.
    metadata_hash: i64,
    /// The cluster's topics when the subscriptions were last resolved.
    seen_topics: SeenTopics,
    /// The cluster's topics with which all regular expressions were last matched.
    matched_topics: SeenTopics,
    matching: PendingJob,
    assigning: PendingJob,
    /// Approximate memory of the group, as last counted.
    size: usize,
}

impl ConsumerGroup {
    pub(super) fn new(id: Str) -> Self {
        // As in Kafka, a new group starts at epoch 1, and its first topics increase the group epoch. If they or the
        // first assignment are computed in the background, the member has epoch 1 until then.
        let mut group = ConsumerGroup {
            id,
            epoch: 1,
            assignment_epoch: 1,
            metadata_hash: HASH_OF_NO_TOPICS,
            ..ConsumerGroup::default()
        };
        group.recount();
        group
    }

    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub(super) fn epoch(&self) -> i32 {
        self.epoch
    }

    /// Approximate memory of the group.
    pub(super) fn bytes(&self) -> usize {
        self.size + GROUP_TREES_BYTES + self.members.len() * MEMBER_TREES_BYTES
    }

    /// Whether the group's memory limit allows a member to have a subscription of `bytes`. The member's partitions are
    /// only counted after they are assigned, so a group can exceed its limit by one assignment.
    fn has_memory_for(
        &self,
        id: &str,
        instance: Option<&str>,
        bytes: usize,
        context: &StepContext<'_>,
    ) -> bool {
        let known =
            instance.and_then(|instance| self.static_member(instance)).or_else(|| self.members.get(id));
        let growth = match known {
            Some(known) => bytes.saturating_sub(known.subscription_bytes()),
            None => bytes + MEMBER_TREES_BYTES,
        };
        context.ledger.has_room(&self.id, growth)
    }

    /// Counts the group's memory again. This visits every member, so it is only done after changes.
    pub(super) fn recount(&mut self) {
        let targets: usize =
            self.targets.values().flat_map(BTreeMap::values).map(|own| partitions_bytes(own.len())).sum();
        let matches: usize = self.matches.values().flatten().chain(self.matches.keys()).map(name_bytes).sum();
        self.size = 256 + self.members.values().map(ConsumerMember::bytes).sum::<usize>() + targets + matches;
    }

    /// Kafka's name of the group's state.
    pub(super) fn state(&self) -> &'static str {
        if self.members.is_empty() {
            "Empty"
        } else if self.epoch > self.assignment_epoch {
            "Assigning"
        } else if self.members.values().any(|member| !member.is_reconciled_to(self.assignment_epoch)) {
            "Reconciling"
        } else {
            "Stable"
        }
    }

    /// The topics that a member subscribes to, by name or by regular expression.
    fn topics_of<'a>(&'a self, member: &'a ConsumerMember) -> impl Iterator<Item = &'a Str> {
        let described = member.regex.as_ref().and_then(|regex| self.matches.get(regex));
        member.names.iter().chain(described.into_iter().flatten())
    }

    /// Whether a member subscribes to this topic.
    pub(super) fn is_subscribed(&self, topic: &str) -> bool {
        self.members.values().any(|member| self.topics_of(member).any(|name| name.as_str() == topic))
    }

    fn session_timer(&self, member: &Str) -> Timer {
        Timer::Session(self.id.clone(), member.clone())
    }

    fn rebalance_timer(&self, member: &Str) -> Timer {
        Timer::Rebalance(self.id.clone(), member.clone())
    }

    fn renew_session(&self, member: &ConsumerMember, context: &mut StepContext<'_>) {
        let timeout = match &member.classic {
            Some(settings) => u64::try_from(settings.session_timeout_ms).unwrap_or(0),
            None => context.settings.session_ms(&self.id),
        };
        context.timers.set(self.session_timer(&member.id), context.now.mono_ms + timeout);
    }

    /// Starts the rebalance timeout, within which the member must revoke partitions, rejoin or sync.
    fn start_rebalance_timer(&self, member: &ConsumerMember, context: &mut StepContext<'_>) {
        let wait = u64::try_from(member.rebalance_timeout_ms).unwrap_or(0);
        context.timers.set(self.rebalance_timer(&member.id), context.now.mono_ms + wait);
    }

    /// Removes a member and writes its tombstones.
    fn remove(&mut self, id: &str, context: &mut StepContext<'_>) -> Option<ConsumerMember> {
        let member = self.members.remove(id)?;
        context.timers.cancel(&self.session_timer(&member.id));
        context.timers.cancel(&self.rebalance_timer(&member.id));
        self.targets.remove(&member.id);
        if let Some(instance) = &member.instance
            && self.instances.get(instance) == Some(&member.id)
        {
            self.instances.remove(instance);
        }
        context.out.records.extend(member_tombstones(&self.id, &member.id));
        Some(member)
    }

    /// Removes members from the group. The remaining members get their partitions with the next heartbeats.
    fn fence_all(&mut self, ids: &[Str], reason: RebalanceReason, context: &mut StepContext<'_>) {
        let mut any = false;
        for id in ids {
            let Some(member) = self.remove(id, context) else { continue };
            context.out.causes.push(member.cause(reason));
            any = true;
        }
        if any {
            self.forget_unused_regexes(context);
            self.metadata_hash = self.hash_subscribed_topics(context.topics);
            self.bump_epoch(context);
        }
        if any && self.members.is_empty() {
            // No heartbeat will come to compute the assignment, and that of an empty group is known.
            self.assignment_epoch = self.epoch;
            self.record_assignment_time(context);
        }
    }

    /// Records when the target assignment was computed, or that the last member has left.
    fn record_assignment_time(&mut self, context: &mut StepContext<'_>) {
        self.assignment_timestamp_ms = context.now.wall_ms;
        context.out.records.push(self.assignment_epoch_record());
    }

    /// When the retention time of the group's offsets starts; `None` if it starts at each offset's commit. While the
    /// group has members, only offsets of topics without subscribers can expire.
    pub(super) fn expiry_base(&self) -> Option<i64> {
        self.members.is_empty().then_some(self.assignment_timestamp_ms)
    }

    /// Handles the end of a member's session.
    pub(super) fn session_timed_out(&mut self, member: &Str, context: &mut StepContext<'_>) {
        self.fence_all(std::slice::from_ref(member), RebalanceReason::SessionTimedOut, context);
    }

    /// Removes a member that didn't take its next step within the rebalance timeout: it didn't revoke partitions, or it
    /// uses the classic protocol and didn't rejoin or sync.
    pub(super) fn rebalance_timed_out(&mut self, member: &Str, context: &mut StepContext<'_>) {
        let Some(known) = self.members.get(member) else { return };
        if known.state == MemberState::Unrevoked || known.classic.is_some() {
            self.fence_all(std::slice::from_ref(member), RebalanceReason::RebalanceTimedOut, context);
        }
    }

    /// Starts the members' sessions after the group was loaded or converted.
    pub(super) fn start_sessions(&self, context: &mut StepContext<'_>) {
        for member in self.members.values() {
            self.renew_session(member, context);
            if member.state == MemberState::Unrevoked {
                self.start_rebalance_timer(member, context);
            }
        }
    }

    /// The member ID of each partition's current owner.
    pub(super) fn owners(&self) -> BTreeMap<(TopicId, i32), Str> {
        let mut owners = BTreeMap::new();
        for member in self.members.values() {
            for (topic, own) in &member.assigned {
                owners.extend(own.keys().map(|partition| ((*topic, *partition), member.id.clone())));
            }
        }
        owners
    }
}
