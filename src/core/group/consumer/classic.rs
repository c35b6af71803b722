//! Members of the classic protocol in a consumer group (`docs/internals/kafka-behaviour.md`, row 116). A heartbeat
//! tells them to rejoin. They then send JoinGroup with the partitions that they own, and fetch their new assignment
//! with SyncGroup. The coordinator computes the assignment, so there is no leader.

use super::members::{ConsumerMember, MEMBER_BYTES, Members};
use super::{ConsumerGroup, MemberAssignment, OwnedPartitions, Topics, name_bytes};
use crate::classic::{Join, KNOWN_MEMBER_ID_FROM, join_error};
use crate::coordinator::StepContext;
use crate::migration::{self, CONSUMER, ClassicAssignment, ClassicMemberSettings};
use crate::rebalance_history::RebalanceReason;
use crate::reconcile::MemberState;
use crate::settings::MigrationPolicy;
use bytes::Bytes;
use ringlog_base::ErrorCode;
use ringlog_wire::Str;
use ringlog_wire::generated::leave_group_request::MemberIdentity;
use ringlog_wire::generated::{HeartbeatRequest, JoinGroupResponse, SyncGroupRequest, SyncGroupResponse};

impl ConsumerGroup {
    /// Handles a JoinGroup. The response is sent at once, because members don't wait for each other.
    pub(crate) fn join(
        &mut self,
        join: &Join<'_>,
        context: &mut StepContext<'_>,
    ) -> Result<JoinGroupResponse, ErrorCode> {
        if context.settings.migration == MigrationPolicy::Disabled {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        let request = join.request;
        let asks_for_id = request.member_id.is_empty();
        let id: Str = if asks_for_id { join.uuid.into() } else { request.member_id.detached() };
        let known = self.members().known(&id, join.instance());
        if known.is_none() && self.is_full(context) {
            return Err(ErrorCode::GroupMaxSizeReached);
        }
        let protocols = join.protocols();
        if request.protocol_type.as_str() != CONSUMER || !is_supported(self.members(), &protocols) {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        if asks_for_id && join.instance().is_none() && join.version >= KNOWN_MEMBER_ID_FROM {
            return Ok(join_error(id, ErrorCode::MemberIdRequired));
        }
        // A consumer sends the same subscription with each of its protocols, so the first is enough.
        let Some(subscription) = protocols.first().and_then(|(_, bytes)| migration::subscription(bytes))
        else {
            return Err(ErrorCode::InconsistentGroupProtocol);
        };
        // The member's record stores the subscribed topics twice: as a list of names, and inside the protocol metadata.
        let metadata_bytes: usize = protocols.iter().map(|(name, bytes)| name.len() + bytes.len()).sum();
        if 2 * metadata_bytes > context.settings.record_bytes_max {
            return Err(ErrorCode::InvalidRequest);
        }
        let texts = [join.instance(), subscription.rack_id.as_deref(), Some(&id), Some(&join.client.id)];
        let texts: usize = texts.into_iter().flatten().map(str::len).sum();
        let bytes =
            MEMBER_BYTES + texts + join.bytes() + subscription.topics.iter().map(name_bytes).sum::<usize>();
        if !self.has_memory_for(known, bytes, context) {
            return Err(ErrorCode::CoordinatorNotAvailable);
        }
        let before = self.member_before_join(join.instance(), id, asks_for_id, context)?;
        let member = ConsumerMember {
            instance: request
                .group_instance_id
                .as_ref()
                .map(Str::detached)
                .or_else(|| before.instance.clone()),
            rack: subscription.rack_id.as_ref().map(Str::detached).or_else(|| before.rack.clone()),
            names: super::name_set(&subscription.topics),
            regex: None,
            rebalance_timeout_ms: join.rebalance_timeout_ms(),
            client_id: join.client.id.detached(),
            client_host: join.client.host.detached(),
            classic: Some(ClassicMemberSettings {
                session_timeout_ms: request.session_timeout_ms,
                protocols,
            }),
            ..before.clone()
        };
        let mut owned = ClassicAssignment::new();
        for own in subscription.owned_partitions {
            owned.entry(own.topic).or_default().extend(own.partitions);
        }
        let owned = to_topic_ids(&owned, context.topics);
        let member = self.update_member(&before, member, Some(&owned), join.client, context);
        // The member must send SyncGroup within this time.
        self.members().start_rebalance_timer(&member, context);
        Ok(JoinGroupResponse {
            generation_id: member.current.epoch,
            protocol_type: Some(Str::from_static(CONSUMER)),
            protocol_name: member.protocol().cloned(),
            member_id: member.id,
            ..Default::default()
        })
    }

    /// The joining member's state before this request. It is an existing member, a new member, or the static member
    /// that it replaces.
    fn member_before_join(
        &mut self,
        instance: Option<&str>,
        id: Str,
        asks_for_id: bool,
        context: &mut StepContext<'_>,
    ) -> Result<ConsumerMember, ErrorCode> {
        if instance.is_none() {
            return Ok(self.members().get(&id).cloned().unwrap_or_else(|| ConsumerMember::new(id)));
        }
        match self.members().static_member(instance).cloned() {
            None if asks_for_id => Ok(ConsumerMember::new(id)),
            None => Err(ErrorCode::UnknownMemberId),
            Some(old) if asks_for_id => Ok(self.replace_static_member(&old, id, context)),
            Some(member) if member.id != id => Err(ErrorCode::FencedInstanceId),
            Some(member) => Ok(member),
        }
    }

    /// Handles a SyncGroup: returns the member's current assignment.
    pub(crate) fn sync(
        &self,
        request: &SyncGroupRequest,
        context: &mut StepContext<'_>,
    ) -> Result<SyncGroupResponse, ErrorCode> {
        let (members, instance) = (self.members(), request.group_instance_id.as_deref());
        let member = classic_member(members, &request.member_id, instance, request.generation_id)?;
        let strange_type = request.protocol_type.as_ref().is_some_and(|name| name.as_str() != CONSUMER);
        let strange_name =
            request.protocol_name.is_some() && request.protocol_name.as_ref() != member.protocol();
        if strange_type || strange_name {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        // A member that has to revoke partitions learns of it from its assignment, even if the group epoch has moved
        // on.
        if self.epoch() > member.current.epoch && member.current.state != MemberState::Unrevoked {
            return Err(ask_to_rejoin(members, member, context));
        }
        context.timers.cancel(&members.rebalance_timer(&member.id));
        members.renew_session(member, context);
        Ok(SyncGroupResponse {
            protocol_type: request.protocol_type.clone(),
            protocol_name: request.protocol_name.clone(),
            assignment: migration::assignment_bytes(
                &to_topic_names(&member.current.assigned, context.topics),
                &member.metadata(),
            ),
            ..Default::default()
        })
    }

    /// Handles a Heartbeat. The error REBALANCE_IN_PROGRESS tells the member to rejoin, to revoke partitions or to
    /// receive new ones.
    pub(crate) fn classic_heartbeat(
        &self,
        request: &HeartbeatRequest,
        context: &mut StepContext<'_>,
    ) -> Result<(), ErrorCode> {
        let (members, instance) = (self.members(), request.group_instance_id.as_deref());
        let member = classic_member(members, &request.member_id, instance, request.generation_id)?;
        members.renew_session(member, context);
        let must_rejoin = member.current.epoch < self.epoch()
            || member.current.state == MemberState::Unrevoked
            || member.current.state == MemberState::Unreleased
                && !member.current.waits_for(members.others(&member.id), self.target().of(&member.id));
        if must_rejoin {
            return Err(ask_to_rejoin(members, member, context));
        }
        Ok(())
    }

    /// Handles a LeaveGroup. Tools send it too, to remove members of either protocol.
    pub(crate) fn classic_leave(
        &mut self,
        members: &[MemberIdentity],
        context: &mut StepContext<'_>,
    ) -> Vec<ErrorCode> {
        let mut gone = Vec::new();
        let answers = members.iter().map(|asked| {
            let found = match asked.group_instance_id.as_deref() {
                // A tool may name a static member by its instance ID alone.
                instance @ Some(_) if asked.member_id.is_empty() => {
                    self.members().static_member(instance).ok_or(ErrorCode::UnknownMemberId)
                }
                instance => self.members().find(&asked.member_id, instance),
            };
            found.map(|member| gone.push(member.id.clone())).err().unwrap_or_default()
        });
        let answers = answers.collect();
        self.fence_all(&gone, RebalanceReason::Left, context);
        answers
    }
}

/// Whether all members of the classic protocol support one of these protocols.
fn is_supported(members: &Members, protocols: &[(Str, Bytes)]) -> bool {
    let classic = || members.iter().filter_map(|member| member.classic.as_ref());
    protocols.iter().any(|(name, _)| classic().all(|it| it.protocols.iter().any(|(known, _)| known == name)))
}

/// The sender of a request, which must use the classic protocol and know its generation.
fn classic_member<'a>(
    members: &'a Members,
    id: &str,
    instance: Option<&str>,
    generation: i32,
) -> Result<&'a ConsumerMember, ErrorCode> {
    match members.find(id, instance)? {
        member if member.classic.is_none() => Err(ErrorCode::UnknownMemberId),
        member if member.current.epoch != generation => Err(ErrorCode::IllegalGeneration),
        member => Ok(member),
    }
}

/// Returns the error that tells a member to rejoin, and starts its rebalance timeout unless that is already running.
fn ask_to_rejoin(members: &Members, member: &ConsumerMember, context: &mut StepContext<'_>) -> ErrorCode {
    if !context.timers.is_running(&members.rebalance_timer(&member.id)) {
        members.start_rebalance_timer(member, context);
    }
    ErrorCode::RebalanceInProgress
}

impl ConsumerMember {
    /// The protocol name for a member of the classic protocol: the first name in the member's list.
    fn protocol(&self) -> Option<&Str> {
        self.classic.as_ref().and_then(|settings| settings.protocols.first()).map(|(name, _)| name)
    }

    /// The member's metadata for the protocol that `protocol` returns.
    fn metadata(&self) -> Bytes {
        let first = self.classic.as_ref().and_then(|settings| settings.protocols.first());
        first.map(|(_, metadata)| metadata.clone()).unwrap_or_default()
    }
}

/// Converts an assignment to topic names, for the classic protocol. Deleted topics are left out.
fn to_topic_names(held: &OwnedPartitions, topics: &Topics) -> ClassicAssignment {
    let own =
        held.iter().filter_map(|(id, own)| Some((topics.name(*id)?.clone(), own.keys().copied().collect())));
    own.collect()
}

/// Converts an assignment to topic IDs. Deleted topics are left out.
pub(super) fn to_topic_ids(named: &ClassicAssignment, topics: &Topics) -> MemberAssignment {
    let own = named.iter().filter_map(|(name, own)| Some((topics.get(name)?.0, own.clone())));
    own.collect()
}
