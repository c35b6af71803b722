//! ConsumerGroupHeartbeat: members join, change their subscription, revoke and receive partitions, and leave.

use super::assign::ASSIGNORS;
use super::members::{ConsumerMember, Members};
use super::{
    ConsumerGroup, FENCED_INSTANCE, GROUP_FULL, HeartbeatError, LEAVE_GROUP_MEMBER_EPOCH,
    LEAVE_GROUP_STATIC_MEMBER_EPOCH, MemberAssignment, NO_MEMORY, UNKNOWN_MEMBER, records,
};
use crate::call::ClientIdentity;
use crate::coordinator::StepContext;
use crate::rebalance_history::RebalanceReason;
use crate::reconcile::ReportedPartitions;
use ringlog_base::{ErrorCode, SortedMap, TopicId};
use ringlog_wire::Str;
use ringlog_wire::generated::consumer_group_heartbeat_response::{Assignment, TopicPartitions};
use ringlog_wire::generated::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};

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
        let instance = request.instance_id.as_deref();
        if self.members().known(&heartbeat.member, instance).is_none() && self.is_full(context) {
            return Err(GROUP_FULL);
        }
        let mut before = member_before(self.members(), heartbeat, owned.as_ref())?;
        let mut member = updated(&before, heartbeat);
        // Validate the subscription first, so that a rejected static member doesn't replace its predecessor.
        self.check_subscription(&member, context)?;
        let known = self.members().known(&member.id, member.instance.as_deref());
        if !self.has_memory_for(known, member.subscription_bytes(), context) {
            return Err(NO_MEMORY);
        }
        if request.member_epoch == 0 && self.members().static_member(instance).is_some() {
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
        let sends_assignment = full || member.current.assigned != before.current.assigned;
        let assigned_topic = |(topic, own): (&TopicId, &SortedMap<i32, i32>)| TopicPartitions {
            topic_id: *topic,
            partitions: own.keys().copied().collect(),
        };
        let assignment =
            Assignment { topic_partitions: member.current.assigned.iter().map(assigned_topic).collect() };
        let mut response = self.heartbeat_response(&member, context);
        response.assignment = sends_assignment.then_some(assignment);
        let is_busy = self.regexes().has_job() || self.target().has_job();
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
        if records::member(self.id(), member).bytes() > context.settings.record_bytes_max {
            return Err((
                ErrorCode::InvalidRequest,
                "The subscription exceeds max.message.bytes of __consumer_offsets.",
            ));
        }
        self.regexes().check(self.members(), member)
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
        let member = self.members().get(&request.member_id)?;
        let says_nothing = request.rebalance_timeout_ms == -1
            && request.subscribed_topic_names.is_none()
            && request.subscribed_topic_regex.is_none()
            && request.server_assignor.is_none()
            && request.rack_id.is_none();
        let is_settled = member.current.is_reconciled_to(self.epoch()) && self.is_up_to_date(context.topics);
        let is_itself = request.member_epoch == member.current.epoch
            && (request.instance_id.is_none() || request.instance_id == member.instance)
            && member.classic.is_none()
            && member.client_id == heartbeat.client.id
            && member.client_host == heartbeat.client.host;
        if !(says_nothing && is_settled && is_itself) {
            return None;
        }
        self.members().renew_session(member, context);
        Some(self.heartbeat_response(member, context))
    }

    fn leave(
        &mut self,
        request: &ConsumerGroupHeartbeatRequest,
        context: &mut StepContext<'_>,
    ) -> Result<ConsumerGroupHeartbeatResponse, HeartbeatError> {
        let member = match self.members().find(&request.member_id, request.instance_id.as_deref()) {
            Ok(member) => member.clone(),
            Err(ErrorCode::FencedInstanceId) => return Err(FENCED_INSTANCE),
            Err(_) => return Err(UNKNOWN_MEMBER),
        };
        if request.member_epoch == LEAVE_GROUP_STATIC_MEMBER_EPOCH {
            self.suspend(member, context);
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
            member_epoch: member.current.epoch,
            heartbeat_interval_ms: context.settings.heartbeat_ms(self.id()),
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

/// The member's state before this heartbeat. It is an existing member, a new member, or the static member that it
/// replaces.
fn member_before(
    members: &Members,
    heartbeat: &ConsumerHeartbeat<'_>,
    owned: ReportedPartitions<'_>,
) -> Result<ConsumerMember, HeartbeatError> {
    let (epoch, instance) = (heartbeat.request.member_epoch, heartbeat.request.instance_id.as_deref());
    match if instance.is_some() { members.static_member(instance) } else { members.get(&heartbeat.member) } {
        None if epoch == 0 => Ok(ConsumerMember::new(heartbeat.member.detached())),
        None if instance.is_some() => Err((ErrorCode::UnknownMemberId, "The instance id is unknown.")),
        None => Err(UNKNOWN_MEMBER),
        Some(old) if epoch == 0 && instance.is_some() => {
            // A member of the classic protocol can't announce a temporary leave (epoch -2), so it may be replaced
            // without having left.
            if old.current.epoch != LEAVE_GROUP_STATIC_MEMBER_EPOCH && old.classic.is_none() {
                return Err((ErrorCode::UnreleasedInstanceId, "The instance id is owned by another member."));
            }
            Ok(old.clone())
        }
        Some(member) if member.id != heartbeat.member => Err(FENCED_INSTANCE),
        Some(member) if epoch == 0 || member.current.accepts(epoch, owned) => Ok(member.clone()),
        Some(_) => Err((
            ErrorCode::FencedMemberEpoch,
            "The member's epoch isn't the one known by the group coordinator. The member must abandon all its \
             partitions and rejoin.",
        )),
    }
}
