//! Conversion between a classic group and its record.

use super::members::{ClassicMember, ClassicMembers};
use super::{ClassicGroup, ClassicGroupState};
use crate::coordinator::StepContext;
use crate::rebalance_history::{RebalanceCause, RebalanceReason};
use crate::record::{self, GroupRecord};
use bytes::Bytes;
use ringlog_wire::Str;
use ringlog_wire::generated::GroupMetadataValue;
use ringlog_wire::generated::group_metadata_value::MemberMetadata;

impl ClassicGroup {
    /// Converts the group to its record in `__consumer_offsets`.
    pub(crate) fn record(&self) -> GroupRecord {
        let protocol = self.protocol.clone().unwrap_or_default();
        let member = |member: &ClassicMember| MemberMetadata {
            member_id: member.id.clone(),
            group_instance_id: member.instance.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            rebalance_timeout: member.rebalance_timeout_ms,
            session_timeout: member.session_timeout_ms,
            subscription: member.metadata(&protocol),
            assignment: member.assignment.clone(),
        };
        let value = GroupMetadataValue {
            protocol_type: self.protocol_type(),
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            current_state_timestamp: self.state_entered_ms.unwrap_or(-1),
            members: self.members.iter().map(member).collect(),
        };
        record::group(&self.id, &value)
    }

    /// Restores a group from its record in `__consumer_offsets`.
    pub(crate) fn from_record(id: Str, value: GroupMetadataValue) -> Self {
        let protocol = value.protocol.as_ref().map(Str::detached);
        let mut members = ClassicMembers::default();
        for stored in value.members {
            let unset = stored.rebalance_timeout == -1;
            if members.get(&stored.member_id).is_some() {
                continue;
            }
            members.add(ClassicMember {
                id: stored.member_id.detached(),
                instance: stored.group_instance_id.as_ref().map(Str::detached),
                client_id: stored.client_id.detached(),
                client_host: stored.client_host.detached(),
                rebalance_timeout_ms: if unset { stored.session_timeout } else { stored.rebalance_timeout },
                session_timeout_ms: stored.session_timeout,
                protocols: protocol
                    .iter()
                    .map(|name| (name.clone(), Bytes::copy_from_slice(&stored.subscription)))
                    .collect(),
                assignment: Bytes::copy_from_slice(&stored.assignment),
                joining: None,
                syncing: None,
                is_new: false,
            });
        }
        let state = if members.is_empty() { ClassicGroupState::Empty } else { ClassicGroupState::Stable };
        let mut group = ClassicGroup {
            state,
            previous_state: state,
            state_entered_ms: (value.current_state_timestamp != -1).then_some(value.current_state_timestamp),
            protocol_type: Some(value.protocol_type.detached()).filter(|name| !name.is_empty()),
            protocol,
            generation: value.generation,
            leader: value.leader.as_ref().map(Str::detached),
            members,
            ..ClassicGroup::new(id, 0)
        };
        group.subscribed = group.subscription();
        group
    }

    /// Starts the members' sessions after the group was loaded or converted.
    pub(crate) fn start_sessions(&mut self, context: &mut StepContext<'_>) {
        self.renew_sessions(context);
        if self.members.len() > context.settings.members_max {
            context.out.causes.push(RebalanceCause::without_member(RebalanceReason::TooManyMembers));
            // `group.max.size` was lowered. A rebalance lets members commit their offsets before the surplus members
            // are rejected.
            self.prepare_rebalance(context);
        }
    }

    /// Restarts the session timeout of every member.
    pub(crate) fn renew_sessions(&self, context: &mut StepContext<'_>) {
        for id in self.members.ids() {
            self.renew_session(&id, context);
        }
    }
}
