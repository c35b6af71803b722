//! Handles JoinGroup for classic groups.

use super::members::{ClassicMember, protocol_bytes};
use super::{ClassicGroup, ClassicGroupState, ms};
use crate::call::{ClientIdentity, GroupReply, ReplyTo};
use crate::coordinator::StepContext;
use crate::rebalance_history::RebalanceReason;
use crate::timers::Timer;
use bytes::Bytes;
use ringlog_base::limits::{GROUP_MEMBER_OVERHEAD_BYTES, group_bytes_max, group_members_max};
use ringlog_base::{ErrorCode, Order};
use ringlog_wire::Str;
use ringlog_wire::generated::join_group_response::JoinGroupResponseMember;
use ringlog_wire::generated::{JoinGroupRequest, JoinGroupResponse};

/// How long the JoinGroup of a new member may wait before its client counts as gone (Kafka's value).
const NEW_MEMBER_JOIN_MS: u64 = 300_000;

/// The first version in which a new member must send JoinGroup a second time, with the ID that the coordinator gave it
/// (KIP-394).
pub(crate) const KNOWN_MEMBER_ID_FROM: i16 = 4;

/// The first version in which the coordinator can tell the leader to keep the current assignment (KIP-814).
const SKIP_ASSIGNMENT_FROM: i16 = 9;

/// A JoinGroup and its context.
pub(crate) struct Join<'a> {
    pub(crate) reply_to: ReplyTo,
    pub(crate) request: &'a JoinGroupRequest,
    pub(crate) version: i16,
    pub(crate) client: &'a ClientIdentity,
    pub(crate) uuid: &'a str,
}

impl Join<'_> {
    pub(crate) fn instance(&self) -> Option<&str> {
        self.request.group_instance_id.as_deref()
    }

    /// Version 0 has no rebalance timeout. The session timeout takes its place.
    pub(crate) fn rebalance_timeout_ms(&self) -> i32 {
        if self.version == 0 { self.request.session_timeout_ms } else { self.request.rebalance_timeout_ms }
    }

    /// The protocols without duplicates, copied out of the request's frame.
    pub(crate) fn protocols(&self) -> Vec<(Str, Bytes)> {
        let mut list: Vec<(Str, Bytes)> = Vec::with_capacity(self.request.protocols.len());
        for protocol in &self.request.protocols {
            if !list.iter().any(|(name, _)| *name == protocol.name) {
                list.push((protocol.name.detached(), Bytes::copy_from_slice(&protocol.metadata)));
            }
        }
        list
    }

    /// Approximate memory of the protocols.
    pub(crate) fn bytes(&self) -> usize {
        self.request.protocols.iter().map(|protocol| protocol_bytes(&protocol.name, &protocol.metadata)).sum()
    }
}

pub(crate) fn join_error(member_id: Str, error: ErrorCode) -> JoinGroupResponse {
    JoinGroupResponse { error_code: error.code(), member_id, protocol_name: None, ..Default::default() }
}

impl ClassicGroup {
    /// Handles a JoinGroup. Unless it fails, the response is sent at once or when the join phase ends.
    pub(crate) fn join(&mut self, join: &Join<'_>, context: &mut StepContext<'_>) -> Result<(), ErrorCode> {
        let request = join.request;
        let id = &request.member_id;
        if !self.admits(join, context) {
            self.remove(id);
            return Err(ErrorCode::GroupMaxSizeReached);
        } else if !self.supports_protocols(&request.protocol_type, request) {
            return Err(ErrorCode::InconsistentGroupProtocol);
        } else if !context.ledger.has_room(&self.id, self.growth(join)) {
            return Err(ErrorCode::CoordinatorNotAvailable);
        } else if id.is_empty() {
            self.join_new(join, context);
        } else if self.pending_join.contains(id) && request.group_instance_id.is_none() {
            self.add_and_rebalance(join, id.detached(), context);
        } else {
            self.check_member(id, join.instance())?;
            return self.rejoin(join, context);
        }
        Ok(())
    }

    /// Whether the group may take a joining member. During the join phase, only members that have already joined
    /// count. So after `group.max.size` is lowered, the members that rejoin last are rejected.
    fn admits(&self, join: &Join<'_>, context: &mut StepContext<'_>) -> bool {
        let id = join.request.member_id.as_str();
        let counted = match self.state {
            ClassicGroupState::Empty => 0,
            ClassicGroupState::PreparingRebalance
                if self.members.get(id).is_some_and(|m| m.joining.is_some()) =>
            {
                0
            }
            ClassicGroupState::PreparingRebalance => self.members.joining(),
            _ if self.members.get(id).is_some() => 0,
            _ => self.members.len(),
        };
        let handed_out = if self.pending_join.contains(id) { 0 } else { self.pending_join.len() };
        counted < context.settings.members_max
            && handed_out < group_members_max(context.settings.record_bytes_max)
            && self.fits(join, context)
    }

    /// Whether the members, with one protocol each, stay within the size of a group. Only the memory pool limits their
    /// other protocols.
    fn fits(&self, join: &Join<'_>, context: &mut StepContext<'_>) -> bool {
        let sizes = join.request.protocols.iter().map(|it| protocol_bytes(&it.name, &it.metadata));
        let known = self.members.get(&join.request.member_id);
        let replaced = known.map_or(0, |member| member.protocol_bytes() - member.spare_bytes());
        let bytes = self.bytes() - self.members.spare_bytes() - replaced + sizes.max().unwrap_or(0);
        let fits = bytes <= group_bytes_max(context.settings.record_bytes_max);
        if !fits {
            context.out.oversized = Some(self.id.clone());
        }
        fits
    }

    /// The memory that a JoinGroup would add to the group. For a known member, only the growth of its protocols counts.
    fn growth(&self, join: &Join<'_>) -> usize {
        let replaced = join.instance().and_then(|instance| self.members.instance(instance));
        if let Some(known) = self.members.get(replaced.unwrap_or(&join.request.member_id)) {
            return join.bytes().saturating_sub(known.protocol_bytes());
        }
        // Count these strings twice, because the member ID begins with the instance ID or the client ID.
        let texts = 2 * (join.client.id.len() + join.instance().map_or(0, str::len));
        GROUP_MEMBER_OVERHEAD_BYTES + texts + join.request.protocol_type.len() + join.bytes()
    }

    fn supports_protocols(&self, protocol_type: &str, request: &JoinGroupRequest) -> bool {
        if self.state == ClassicGroupState::Empty {
            return !protocol_type.is_empty() && !request.protocols.is_empty();
        }
        self.protocol_type.as_deref() == Some(protocol_type)
            && request.protocols.iter().any(|protocol| self.members.is_supported_by_all(&protocol.name))
    }

    fn join_new(&mut self, join: &Join<'_>, context: &mut StepContext<'_>) {
        let name = join.instance().unwrap_or(&join.client.id);
        let id: Str = format!("{name}-{}", join.uuid).into();
        if let Some(instance) = join.instance() {
            match self.members.instance(instance).cloned() {
                Some(old) => self.replace_static(join, &old, id, context),
                None => self.add_and_rebalance(join, id, context),
            }
        } else if join.version >= KNOWN_MEMBER_ID_FROM {
            self.pending_join.insert(id.clone());
            let timer = Timer::Session(self.id.clone(), id.clone());
            context.timers.set(timer, context.now.mono_ms + ms(join.request.session_timeout_ms));
            context.reply(join.reply_to, GroupReply::Join(join_error(id, ErrorCode::MemberIdRequired)));
        } else {
            self.add_and_rebalance(join, id, context);
        }
    }

    fn add_and_rebalance(&mut self, join: &Join<'_>, id: Str, context: &mut StepContext<'_>) {
        if self.state == ClassicGroupState::PreparingRebalance
            && self.previous_state == ClassicGroupState::Empty
        {
            self.new_member_added = true;
        }
        if self.members.is_empty() {
            self.protocol_type = Some(join.request.protocol_type.detached());
        }
        if self.leader.is_none() {
            self.leader = Some(id.clone());
        }
        self.pending_join.remove(&id);
        self.members.add(ClassicMember {
            id: id.clone(),
            instance: join.request.group_instance_id.as_ref().map(Str::detached),
            client_id: join.client.id.detached(),
            client_host: join.client.host.detached(),
            rebalance_timeout_ms: join.rebalance_timeout_ms(),
            session_timeout_ms: join.request.session_timeout_ms,
            protocols: join.protocols(),
            assignment: Bytes::new(),
            joining: Some(join.reply_to),
            syncing: None,
            is_new: true,
        });
        context.timers.set(self.session_timer(&id), context.now.mono_ms + NEW_MEMBER_JOIN_MS);
        self.add_rebalance_cause(&id, RebalanceReason::Joined, context);
        self.rebalance_or_complete(context);
    }

    /// Handles a JoinGroup from a known member.
    fn rejoin(&mut self, join: &Join<'_>, context: &mut StepContext<'_>) -> Result<(), ErrorCode> {
        let id = &join.request.member_id;
        let same = self.members.get(id).is_some_and(|member| member.protocols == join.protocols());
        let is_current = match self.state {
            ClassicGroupState::Empty => return Err(ErrorCode::UnknownMemberId),
            ClassicGroupState::PreparingRebalance => false,
            // A member with unchanged protocols may just have missed the first response.
            ClassicGroupState::CompletingRebalance => same,
            // The leader rejoins to ask for a new assignment: the topics may have changed.
            ClassicGroupState::Stable => same && !self.is_leader(id),
        };
        if is_current {
            context.reply(join.reply_to, GroupReply::Join(self.join_response(id, self.is_leader(id), false)));
            return Ok(());
        }
        // Rejoining during a join phase is not the cause of the rebalance.
        if self.state != ClassicGroupState::PreparingRebalance {
            self.add_rebalance_cause(id, RebalanceReason::Rejoined, context);
        }
        self.update(id, join, context);
        self.rebalance_or_complete(context);
        Ok(())
    }

    fn update(&mut self, id: &str, join: &Join<'_>, context: &mut StepContext<'_>) {
        let before = self.members.change(id, |member| {
            member.protocols = join.protocols();
            member.rebalance_timeout_ms = join.rebalance_timeout_ms();
            member.session_timeout_ms = join.request.session_timeout_ms;
            member.joining.replace(join.reply_to)
        });
        // The client has sent a new request, so it has given up on the older request.
        if let Some(Some(older)) = before {
            let answer = join_error(id.into(), ErrorCode::RebalanceInProgress);
            context.reply(older, GroupReply::Join(answer));
        }
    }

    /// Replaces a static member that rejoined without its member ID. The new ID replaces the old ID (KIP-345).
    fn replace_static(&mut self, join: &Join<'_>, old: &str, new: Str, context: &mut StepContext<'_>) {
        let leader_before = self.leader.clone();
        context.timers.cancel(&self.session_timer(old));
        self.fail_requests_of(old, old.into(), ErrorCode::FencedInstanceId, context);
        let Some(mut member) = self.members.remove(old) else { return };
        if self.pending_sync.remove(old) {
            self.pending_sync.insert(new.clone());
        }
        member.id = new.clone();
        member.is_new = false;
        self.members.add(member);
        if self.is_leader(old) {
            self.leader = Some(new.clone());
        }
        self.update(&new, join, context);
        self.renew_session(&new, context);
        match self.state {
            // If the group's record would be too large, rebalance instead. SyncGroup then rejects the record.
            ClassicGroupState::Stable
                if self.select_protocol() == self.protocol
                    && self.record().bytes() <= context.settings.record_bytes_max =>
            {
                let skips = join.version >= SKIP_ASSIGNMENT_FROM;
                let leads = self.is_leader(&new);
                self.members.change(&new, |member| member.joining = None);
                let mut answer = self.join_response(&new, leads && skips, leads && skips);
                if !skips {
                    // Versions before 9 can't skip the assignment. Name the old leader, so that the client acts as a
                    // follower and only fetches its assignment.
                    answer.leader = leader_before.unwrap_or_default();
                }
                context.out.records.push(self.record());
                context.reply(join.reply_to, GroupReply::Join(answer));
            }
            // In `CompletingRebalance` the leader may be assigning partitions to the old ID.
            ClassicGroupState::Stable | ClassicGroupState::CompletingRebalance => {
                self.add_rebalance_cause(&new, RebalanceReason::Rejoined, context);
                self.prepare_rebalance(context);
            }
            ClassicGroupState::PreparingRebalance | ClassicGroupState::Empty => {
                self.complete_join_if_all_joined(context)
            }
        }
    }

    /// The response to a member of the current generation.
    pub(super) fn join_response(
        &self,
        id: &str,
        with_members: bool,
        skip_assignment: bool,
    ) -> JoinGroupResponse {
        let protocol = self.protocol.clone().unwrap_or_default();
        let member = |member: &ClassicMember| JoinGroupResponseMember {
            member_id: member.id.clone(),
            group_instance_id: member.instance.clone(),
            metadata: member.metadata(&protocol),
        };
        let mut members: Vec<_> =
            if with_members { self.members.iter().map(member).collect() } else { Vec::new() };
        // The protocol allows any order, but kafka-python's assignors omit a member if a dynamic member is listed
        // between static members.
        members.order_by_key(|member| member.group_instance_id.is_none());
        JoinGroupResponse {
            generation_id: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol.clone(),
            leader: self.leader.clone().unwrap_or_default(),
            skip_assignment,
            member_id: id.into(),
            members,
            ..Default::default()
        }
    }
}
