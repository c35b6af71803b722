//! ConsumerGroupHeartbeat: members join, change their subscription, revoke and receive partitions, and leave.

use super::assign::ASSIGNORS;
use super::reconcile::ReportedPartitions;
use super::target_assignment::preferred_assignor;
use super::{
    ConsumerGroup, ConsumerMember, FENCED_INSTANCE, GROUP_FULL, HeartbeatError, LEAVE_GROUP_MEMBER_EPOCH,
    LEAVE_GROUP_STATIC_MEMBER_EPOCH, MemberAssignment, NO_MEMORY, UNKNOWN_MEMBER,
};
use crate::call::ClientIdentity;
use crate::coordinator::StepContext;
use crate::rebalance_history::RebalanceReason;
use ringlog_base::limits::{group_bytes_max, group_members_max};
use ringlog_base::{ErrorCode, TopicId};
use ringlog_wire::Str;
use ringlog_wire::generated::consumer_group_heartbeat_response::{Assignment, TopicPartitions};
use ringlog_wire::generated::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use std::collections::BTreeMap;

/// The shortened heartbeat interval of a member that waits for a background job, such as computing the assignment. The
/// member gets the job's result with its next heartbeat.
const JOB_HEARTBEAT_MS: i32 = 200;

/// A heartbeat and its context.
pub(crate) struct ConsumerHeartbeat<'a> {
    pub(crate) request: &'a ConsumerGroupHeartbeatRequest,
    /// The request's version. Only version 0 lets the member omit its ID.
    pub(crate) version: i16,
    pub(crate) client: &'a ClientIdentity,
    /// The member ID from the request, or a new ID if the request has no ID.
    pub(crate) member: Str,
}

impl ConsumerHeartbeat<'_> {
    /// Validates the parts of the request that don't depend on the group's state.
    pub(crate) fn check(&self) -> Result<(), HeartbeatError> {
        let request = self.request;
        let bad = |why| Err((ErrorCode::InvalidRequest, why));
        let is_blank = |text: &Option<Str>| text.as_deref().is_some_and(|text| text.trim().is_empty());
        if request.group_id.trim().is_empty() {
            return bad("GroupId can't be empty.");
        }
        if is_blank(&request.instance_id) {
            return bad("InstanceId can't be empty.");
        }
        if is_blank(&request.rack_id) {
            return bad("RackId can't be empty.");
        }
        if (self.version >= 1 || request.member_epoch != 0) && request.member_id.trim().is_empty() {
            return bad("MemberId can't be empty.");
        }
        match request.member_epoch {
            0 if request.rebalance_timeout_ms == -1 => {
                return bad("RebalanceTimeoutMs must be provided in first request.");
            }
            0 if request.topic_partitions.as_ref().is_none_or(|owned| !owned.is_empty()) => {
                return bad("TopicPartitions must be empty when (re-)joining.");
            }
            0 if request.subscribed_topic_names.is_none() && request.subscribed_topic_regex.is_none() => {
                return bad(
                    "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining.",
                );
            }
            LEAVE_GROUP_STATIC_MEMBER_EPOCH if request.instance_id.is_none() => {
                return bad("InstanceId can't be null.");
            }
            LEAVE_GROUP_STATIC_MEMBER_EPOCH.. => {}
            _ => return bad("MemberEpoch is invalid."),
        }
        match &request.server_assignor {
            Some(name) if !ASSIGNORS.contains(&name.as_str()) => Err((
                ErrorCode::UnsupportedAssignor,
                "The assignor is not supported. Supported: uniform, range.",
            )),
            _ => Ok(()),
        }
    }
}

impl ConsumerGroup {
    /// Handles a heartbeat.
    pub(crate) fn heartbeat(
        &mut self,
        heartbeat: &ConsumerHeartbeat<'_>,
        context: &mut StepContext<'_>,
    ) -> Result<ConsumerGroupHeartbeatResponse, HeartbeatError> {
        let request = heartbeat.request;
        if matches!(request.member_epoch, LEAVE_GROUP_MEMBER_EPOCH | LEAVE_GROUP_STATIC_MEMBER_EPOCH) {
            return self.leave(request, context);
        }
        if let Some(answer) = self.unchanged_heartbeat(heartbeat, context) {
            return Ok(answer);
        }
        let owned: Option<MemberAssignment> = request.topic_partitions.as_ref().map(|list| {
            list.iter().map(|own| (own.topic_id, own.partitions.iter().copied().collect())).collect()
        });
        let mut before = self.member_before_heartbeat(heartbeat, owned.as_ref(), context)?;
        let mut member = updated(&before, heartbeat);
        // Validate the subscription first, so that a rejected static member doesn't replace its predecessor.
        self.check_subscription(&member, context)?;
        if !self.has_memory_for(&member.id, member.instance.as_deref(), member.subscription_bytes(), context)
        {
            return Err(NO_MEMORY);
        }
        if request.member_epoch == 0 && self.static_member_of(request).is_some() {
            let id = heartbeat.member.detached();
            self.check_subscription(&ConsumerMember { id: id.clone(), ..before.clone() }, context)?;
            before = self.replace_static_member(&before, id, context);
            member = updated(&before, heartbeat);
        }
        let member = self.update_member(&before, member, owned.as_ref(), heartbeat.client, context);
        let full = request.member_epoch == 0
            || request.rebalance_timeout_ms != -1
                && (request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some())
                && request.topic_partitions.is_some();
        let sends_assignment = full || member.assigned != before.assigned;
        let assigned_topic = |(topic, own): (&TopicId, &BTreeMap<i32, i32>)| TopicPartitions {
            topic_id: *topic,
            partitions: own.keys().copied().collect(),
        };
        let assignment =
            Assignment { topic_partitions: member.assigned.iter().map(assigned_topic).collect() };
        let mut response = self.heartbeat_response(&member, context);
        response.assignment = sends_assignment.then_some(assignment);
        let is_busy = self.matching.exists() || self.assigning.exists();
        if !context.out.jobs.is_empty() || is_busy && request.member_epoch == 0 {
            response.heartbeat_interval_ms = response.heartbeat_interval_ms.min(JOB_HEARTBEAT_MS);
        }
        Ok(response)
    }

    fn check_subscription(
        &self,
        member: &ConsumerMember,
        context: &StepContext<'_>,
    ) -> Result<(), HeartbeatError> {
        if self.member_record(member).bytes() > context.settings.record_bytes_max {
            return Err((
                ErrorCode::InvalidRequest,
                "The subscription exceeds max.message.bytes of __consumer_offsets.",
            ));
        }
        self.check_regex(member)
    }

    /// The fast path for the most common heartbeat: the member has its full assignment, and neither it nor the group
    /// has changed. Large groups send many heartbeats, so this function looks only at the one member. Returns `None` if
    /// the full path is needed.
    fn unchanged_heartbeat(
        &self,
        heartbeat: &ConsumerHeartbeat<'_>,
        context: &mut StepContext<'_>,
    ) -> Option<ConsumerGroupHeartbeatResponse> {
        let request = heartbeat.request;
        let member = self.members.get(&request.member_id)?;
        let says_nothing = request.rebalance_timeout_ms == -1
            && request.subscribed_topic_names.is_none()
            && request.subscribed_topic_regex.is_none()
            && request.server_assignor.is_none()
            && request.rack_id.is_none();
        let is_settled = self.epoch == self.assignment_epoch
            && member.is_reconciled_to(self.epoch)
            && self.seen_topics.is(context.topics)
            && !self.needs_matching();
        let is_itself = request.member_epoch == member.epoch
            && (request.instance_id.is_none() || request.instance_id == member.instance)
            && member.classic.is_none()
            && member.client_id == heartbeat.client.id
            && member.client_host == heartbeat.client.host;
        if !(says_nothing && is_settled && is_itself) {
            return None;
        }
        self.renew_session(member, context);
        Some(self.heartbeat_response(member, context))
    }

    /// Stores the member's new state, computes new target assignments if needed, and reconciles the member. Returns the
    /// member with its new assignment.
    pub(super) fn update_member(
        &mut self,
        before: &ConsumerMember,
        member: ConsumerMember,
        owned: ReportedPartitions<'_>,
        client: &ClientIdentity,
        context: &mut StepContext<'_>,
    ) -> ConsumerMember {
        let is_new = !self.members.contains_key(&member.id);
        let assignor = (before.assignor != member.assignor).then(|| preferred_assignor(&self.members));
        if is_new || *before != member {
            context.out.records.push(self.member_record(&member));
            if let Some(instance) = &member.instance {
                self.instances.insert(instance.clone(), member.id.clone());
            }
            self.members.insert(member.id.clone(), member.clone());
        }
        let has_new_assignor = assignor.is_some_and(|old| old != preferred_assignor(&self.members));
        let is_changed =
            is_new || has_new_assignor || before.names != member.names || before.regex != member.regex;
        if is_changed {
            context.out.causes.push(member.cause(if is_new {
                RebalanceReason::Joined
            } else {
                RebalanceReason::SubscriptionChanged
            }));
        }
        // A regular expression that nobody has used yet adds no topics until it is matched.
        let regex_counts = before.regex.is_some()
            || member.regex.as_ref().is_some_and(|regex| self.matches.contains_key(regex));
        let needs_epoch = has_new_assignor
            || before.names != member.names
            || before.regex != member.regex && regex_counts
            // An upgraded group may have no generation yet, and a heartbeat with epoch 0 would mean to join.
            || self.epoch == 0;
        self.refresh_subscriptions(is_changed, needs_epoch, context);
        self.order_matching(client, context);
        self.update_target_assignment(context);
        let member = self.reconcile(member, owned, context);
        self.renew_session(&member, context);
        member
    }

    /// Whether a new member would exceed the limits of the group. Existing members always have room.
    pub(super) fn is_full(&self, member: &str, instance: Option<&str>, context: &StepContext<'_>) -> bool {
        let bound =
            context.settings.consumer_members_max.min(group_members_max(context.settings.record_bytes_max));
        let is_known =
            self.members.contains_key(member) || instance.is_some_and(|it| self.instances.contains_key(it));
        !is_known
            && (self.members.len() >= bound
                || self.size >= group_bytes_max(context.settings.record_bytes_max))
    }

    /// The member's state before this heartbeat. It is an existing member, a new member, or the static member that it
    /// replaces.
    fn member_before_heartbeat(
        &self,
        heartbeat: &ConsumerHeartbeat<'_>,
        owned: ReportedPartitions<'_>,
        context: &StepContext<'_>,
    ) -> Result<ConsumerMember, HeartbeatError> {
        let (request, joins) = (heartbeat.request, heartbeat.request.member_epoch == 0);
        if self.is_full(&heartbeat.member, request.instance_id.as_deref(), context) {
            return Err(GROUP_FULL);
        }
        if request.instance_id.is_none() {
            return match self.members.get(&heartbeat.member) {
                None if joins => Ok(ConsumerMember::new(heartbeat.member.detached())),
                None => Err(UNKNOWN_MEMBER),
                Some(member) => check_epoch(member, request.member_epoch, owned).map(|()| member.clone()),
            };
        }
        match self.static_member_of(request) {
            None if joins => Ok(ConsumerMember::new(heartbeat.member.detached())),
            None => Err((ErrorCode::UnknownMemberId, "The instance id is unknown.")),
            Some(old) if joins => {
                // A member of the classic protocol can't announce a temporary leave (epoch -2), so it may be replaced
                // without having left.
                if old.epoch != LEAVE_GROUP_STATIC_MEMBER_EPOCH && old.classic.is_none() {
                    return Err((
                        ErrorCode::UnreleasedInstanceId,
                        "The instance id is owned by another member.",
                    ));
                }
                Ok(old.clone())
            }
            Some(member) if member.id != heartbeat.member => Err(FENCED_INSTANCE),
            Some(member) => check_epoch(member, request.member_epoch, owned).map(|()| member.clone()),
        }
    }

    /// The member that has the request's instance ID.
    fn static_member_of(&self, request: &ConsumerGroupHeartbeatRequest) -> Option<&ConsumerMember> {
        self.static_member(request.instance_id.as_ref()?)
    }

    pub(super) fn static_member(&self, instance: &str) -> Option<&ConsumerMember> {
        self.instances.get(instance).and_then(|id| self.members.get(id))
    }

    /// Replaces a static member that rejoined under a new ID. The new member takes over the old one's assignment.
    pub(super) fn replace_static_member(
        &mut self,
        old: &ConsumerMember,
        id: Str,
        context: &mut StepContext<'_>,
    ) -> ConsumerMember {
        let target = self.targets.get(&old.id).cloned();
        self.remove(&old.id, context);
        let new = ConsumerMember { id: id.clone(), epoch: 0, previous_epoch: 0, ..old.clone() };
        context.out.records.push(self.member_record(&new));
        if let Some(target) = target {
            context.out.records.push(self.target_record(&id, &target));
            self.targets.insert(id.clone(), target);
        }
        context.out.records.push(self.current_record(&new));
        if let Some(instance) = &new.instance {
            self.instances.insert(instance.clone(), id.clone());
        }
        self.members.insert(id, new.clone());
        new
    }

    fn leave(
        &mut self,
        request: &ConsumerGroupHeartbeatRequest,
        context: &mut StepContext<'_>,
    ) -> Result<ConsumerGroupHeartbeatResponse, HeartbeatError> {
        let found = match &request.instance_id {
            None => self.members.get(&request.member_id),
            Some(instance) => match self.static_member(instance) {
                Some(member) if member.id != request.member_id => return Err(FENCED_INSTANCE),
                found => found,
            },
        };
        let member = found.cloned().ok_or(UNKNOWN_MEMBER)?;
        if request.member_epoch == LEAVE_GROUP_STATIC_MEMBER_EPOCH {
            context.timers.cancel(&self.rebalance_timer(&member.id));
            let away = ConsumerMember {
                epoch: LEAVE_GROUP_STATIC_MEMBER_EPOCH,
                revoking: super::OwnedPartitions::new(),
                ..member
            };
            context.out.records.push(self.current_record(&away));
            self.members.insert(away.id.clone(), away);
        } else {
            self.fence_all(&[member.id], RebalanceReason::Left, context);
        }
        Ok(ConsumerGroupHeartbeatResponse {
            member_id: Some(request.member_id.clone()),
            member_epoch: request.member_epoch,
            ..Default::default()
        })
    }

    fn heartbeat_response(
        &self,
        member: &ConsumerMember,
        context: &StepContext<'_>,
    ) -> ConsumerGroupHeartbeatResponse {
        ConsumerGroupHeartbeatResponse {
            member_id: Some(member.id.clone()),
            member_epoch: member.epoch,
            heartbeat_interval_ms: context.settings.heartbeat_ms(&self.id),
            ..Default::default()
        }
    }
}

/// Applies the heartbeat's fields to the member. Fields that the heartbeat leaves out keep their values.
fn updated(before: &ConsumerMember, heartbeat: &ConsumerHeartbeat<'_>) -> ConsumerMember {
    let request = heartbeat.request;
    let text = |new: &Option<Str>, old: &Option<Str>| new.as_ref().map(Str::detached).or_else(|| old.clone());
    let regex = text(&request.subscribed_topic_regex, &before.regex).filter(|regex| !regex.is_empty());
    let names = request.subscribed_topic_names.as_ref();
    ConsumerMember {
        id: heartbeat.member.detached(),
        instance: text(&request.instance_id, &before.instance),
        rack: text(&request.rack_id, &before.rack),
        assignor: text(&request.server_assignor, &before.assignor),
        regex,
        names: names.map_or_else(|| before.names.clone(), |names| super::name_set(names)),
        rebalance_timeout_ms: match request.rebalance_timeout_ms {
            -1 => before.rebalance_timeout_ms,
            timeout => timeout,
        },
        client_id: heartbeat.client.id.detached(),
        client_host: heartbeat.client.host.detached(),
        classic: None,
        ..before.clone()
    }
}

/// Checks the member epoch. The previous epoch is accepted too, because the response with the current epoch may have
/// been lost. The heartbeat must then list the member's partitions, and all of them must be assigned to the member.
fn check_epoch(
    member: &ConsumerMember,
    epoch: i32,
    owned: ReportedPartitions<'_>,
) -> Result<(), HeartbeatError> {
    let fenced = "The member's epoch isn't the one known by the group coordinator. The member must abandon all its \
                  partitions and rejoin.";
    let within = || {
        owned.is_some_and(|owned| {
            owned.iter().all(|(topic, own)| {
                let all = member.assigned.get(topic);
                all.is_some_and(|all| own.iter().all(|partition| all.contains_key(partition)))
            })
        })
    };
    match epoch {
        0 => Ok(()),
        epoch if epoch == member.epoch => Ok(()),
        epoch if epoch < member.epoch && epoch == member.previous_epoch && within() => Ok(()),
        _ => Err((ErrorCode::FencedMemberEpoch, fenced)),
    }
}
