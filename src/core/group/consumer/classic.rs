//! Members of the classic protocol in a consumer group (`docs/kafka-behaviour.md`, row 116). A heartbeat tells them to
//! rejoin. They then send JoinGroup with the partitions that they own, and fetch their new assignment with SyncGroup.
//! The coordinator computes the assignment, so there is no leader.

use super::{
    ConsumerGroup, ConsumerMember, MEMBER_BYTES, MemberAssignment, MemberState, OwnedPartitions, Topics,
    name_bytes,
};
use crate::classic::{Join, KNOWN_MEMBER_ID_FROM};
use crate::coordinator::StepContext;
use crate::migration::{self, CONSUMER, ClassicAssignment, ClassicMemberSettings};
use crate::rebalance_history::RebalanceReason;
use crate::settings::MigrationPolicy;
use bytes::Bytes;
use ringlog_base::ErrorCode;
use ringlog_wire::Str;
use ringlog_wire::generated::leave_group_request::MemberIdentity;
use ringlog_wire::generated::leave_group_response::MemberResponse;
use ringlog_wire::generated::{HeartbeatRequest, JoinGroupResponse, SyncGroupRequest, SyncGroupResponse};
use std::collections::BTreeMap;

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
        if self.is_full(&id, join.instance(), context) {
            return Err(ErrorCode::GroupMaxSizeReached);
        }
        let protocols = join.protocols();
        if !self.supports(&request.protocol_type, &protocols) {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        if asks_for_id && join.instance().is_none() && join.version >= KNOWN_MEMBER_ID_FROM {
            return Ok(JoinGroupResponse {
                error_code: ErrorCode::MemberIdRequired.code(),
                member_id: id,
                protocol_name: None,
                ..Default::default()
            });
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
        if !self.has_memory_for(&id, join.instance(), bytes, context) {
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
        self.start_rebalance_timer(&member, context);
        Ok(JoinGroupResponse {
            generation_id: member.epoch,
            protocol_type: Some(Str::from_static(CONSUMER)),
            protocol_name: member.protocol().cloned(),
            member_id: member.id,
            ..Default::default()
        })
    }

    /// Whether all members of the classic protocol support one of these protocols.
    fn supports(&self, protocol_type: &str, protocols: &[(Str, Bytes)]) -> bool {
        let knows = |settings: &ClassicMemberSettings, name: &Str| {
            settings.protocols.iter().any(|(known, _)| known == name)
        };
        let all_know = |name: &Str| {
            self.members
                .values()
                .filter_map(|member| member.classic.as_ref())
                .all(|settings| knows(settings, name))
        };
        protocol_type == CONSUMER && protocols.iter().any(|(name, _)| all_know(name))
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
        let Some(instance) = instance else {
            return Ok(self.members.get(&id).cloned().unwrap_or_else(|| ConsumerMember::new(id)));
        };
        match self.static_member(instance).cloned() {
            None if asks_for_id => Ok(ConsumerMember::new(id)),
            None => Err(ErrorCode::UnknownMemberId),
            Some(old) if asks_for_id => Ok(self.replace_static_member(&old, id, context)),
            Some(member) if member.id != id => Err(ErrorCode::FencedInstanceId),
            Some(member) => Ok(member),
        }
    }

    /// The member with this ID. If the request names a group instance ID, it must belong to the same member.
    fn find_member(&self, id: &str, instance: Option<&str>) -> Result<&ConsumerMember, ErrorCode> {
        let found = match instance {
            None => self.members.get(id),
            Some(instance) => self.static_member(instance),
        };
        match found {
            None => Err(ErrorCode::UnknownMemberId),
            Some(member) if member.id.as_str() != id => Err(ErrorCode::FencedInstanceId),
            Some(member) => Ok(member),
        }
    }

    /// The member with this ID, which must use the classic protocol.
    fn classic_member(&self, id: &str, instance: Option<&str>) -> Result<&ConsumerMember, ErrorCode> {
        let member = self.find_member(id, instance)?;
        if member.classic.is_some() { Ok(member) } else { Err(ErrorCode::UnknownMemberId) }
    }

    /// Handles a SyncGroup: returns the member's current assignment.
    pub(crate) fn sync(
        &mut self,
        request: &SyncGroupRequest,
        context: &mut StepContext<'_>,
    ) -> Result<SyncGroupResponse, ErrorCode> {
        let member = self.classic_member(&request.member_id, request.group_instance_id.as_deref())?;
        if member.epoch != request.generation_id {
            return Err(ErrorCode::IllegalGeneration);
        }
        let strange_type = request.protocol_type.as_ref().is_some_and(|name| name.as_str() != CONSUMER);
        let strange_name =
            request.protocol_name.is_some() && request.protocol_name.as_ref() != member.protocol();
        if strange_type || strange_name {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        // A member that has to revoke partitions learns of it from its assignment, even if the group epoch has moved
        // on.
        if self.epoch > member.epoch && member.state != MemberState::Unrevoked {
            self.ensure_rebalance_timer(member, context);
            return Err(ErrorCode::RebalanceInProgress);
        }
        context.timers.cancel(&self.rebalance_timer(&member.id));
        self.renew_session(member, context);
        Ok(SyncGroupResponse {
            protocol_type: request.protocol_type.clone(),
            protocol_name: request.protocol_name.clone(),
            assignment: migration::assignment_bytes(
                &to_topic_names(&member.assigned, context.topics),
                &member.metadata(),
            ),
            ..Default::default()
        })
    }

    /// Handles a Heartbeat. The error REBALANCE_IN_PROGRESS tells the member to rejoin, to revoke partitions or to
    /// receive new ones.
    pub(crate) fn classic_heartbeat(
        &mut self,
        request: &HeartbeatRequest,
        context: &mut StepContext<'_>,
    ) -> Result<(), ErrorCode> {
        let member = self.classic_member(&request.member_id, request.group_instance_id.as_deref())?;
        if member.epoch != request.generation_id {
            return Err(ErrorCode::IllegalGeneration);
        }
        self.renew_session(member, context);
        let must_rejoin = member.epoch < self.epoch
            || member.state == MemberState::Unrevoked
            || member.state == MemberState::Unreleased && !self.waits_for_others(member);
        if must_rejoin {
            self.ensure_rebalance_timer(member, context);
            return Err(ErrorCode::RebalanceInProgress);
        }
        Ok(())
    }

    /// Starts the rebalance timeout of a member that was told to rejoin. If the timeout is already running, it isn't
    /// extended.
    fn ensure_rebalance_timer(&self, member: &ConsumerMember, context: &mut StepContext<'_>) {
        if !context.timers.is_running(&self.rebalance_timer(&member.id)) {
            self.start_rebalance_timer(member, context);
        }
    }

    /// Handles a LeaveGroup. Tools send it too, to remove members of either protocol.
    pub(crate) fn classic_leave(
        &mut self,
        members: &[MemberIdentity],
        context: &mut StepContext<'_>,
    ) -> Vec<MemberResponse> {
        let mut gone = Vec::new();
        let answers = members.iter().map(|asked| {
            let error = self.find_leaving_member(asked).map(|member| gone.push(member.id.clone())).err();
            MemberResponse {
                // The admin client looks for its result by the IDs that it has sent.
                member_id: asked.member_id.clone(),
                group_instance_id: asked.group_instance_id.clone(),
                error_code: error.unwrap_or_default().code(),
            }
        });
        let answers = answers.collect();
        self.fence_all(&gone, RebalanceReason::Left, context);
        answers
    }

    fn find_leaving_member(&self, asked: &MemberIdentity) -> Result<&ConsumerMember, ErrorCode> {
        match asked.group_instance_id.as_deref() {
            // A tool may name a static member by its instance ID alone.
            Some(name) if asked.member_id.is_empty() => {
                self.static_member(name).ok_or(ErrorCode::UnknownMemberId)
            }
            instance => self.find_member(&asked.member_id, instance),
        }
    }
}

impl ConsumerMember {
    /// The protocol name for a member of the classic protocol: the first name in the member's list.
    fn protocol(&self) -> Option<&Str> {
        self.classic.as_ref().and_then(|settings| settings.protocols.first()).map(|(name, _)| name)
    }

    /// The member's metadata for the protocol that `protocol` returns.
    pub(super) fn metadata(&self) -> Bytes {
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
    own.collect::<BTreeMap<_, _>>()
}
