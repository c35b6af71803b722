//! Conversion of a classic group to a consumer group and back, with its members and their assignments.

use super::members::{ClassicMember, ClassicMembers};
use super::{CONSUMER, ClassicGroup, ClassicGroupState};
use crate::coordinator::StepContext;
use crate::migration::{self, ClassicMemberSettings, MigratingMember};
use crate::timers::Timer;
use ringlog_base::ErrorCode;
use ringlog_wire::Str;

impl ClassicGroup {
    pub(crate) fn generation(&self) -> i32 {
        self.generation
    }

    pub(crate) fn member_count(&self) -> usize {
        self.members.len()
    }

    pub(crate) fn has_user_data(&self) -> bool {
        self.members.iter().any(|member| migration::has_user_data(&member.assignment))
    }

    /// The members with their current assignments. `None` if an assignment isn't in the consumers' format.
    pub(crate) fn migrating_members(&self) -> Option<Vec<MigratingMember>> {
        let migrant = |member: &ClassicMember| {
            Some(MigratingMember {
                id: member.id.clone(),
                instance: member.instance.clone(),
                client_id: member.client_id.clone(),
                client_host: member.client_host.clone(),
                rebalance_timeout_ms: member.rebalance_timeout_ms,
                classic: ClassicMemberSettings {
                    session_timeout_ms: member.session_timeout_ms,
                    protocols: member.protocols.clone(),
                },
                owned: migration::assignment(&member.assignment)?,
            })
        };
        self.members.iter().map(migrant).collect()
    }

    /// A classic group with the members of a consumer group. The group is stable, and each member has its target
    /// assignment.
    pub(crate) fn from_consumer(
        id: Str,
        generation: i32,
        migrating_members: Vec<MigratingMember>,
        wall_ms: i64,
    ) -> Self {
        let mut group = ClassicGroup::new(id, wall_ms);
        let mut owned = Vec::with_capacity(migrating_members.len());
        let mut members = ClassicMembers::default();
        for member in migrating_members {
            owned.push((member.id.clone(), member.owned));
            members.add(ClassicMember {
                id: member.id,
                instance: member.instance,
                client_id: member.client_id,
                client_host: member.client_host,
                rebalance_timeout_ms: member.rebalance_timeout_ms,
                session_timeout_ms: member.classic.session_timeout_ms,
                protocols: member.classic.protocols,
                assignment: Default::default(),
                joining: None,
                syncing: None,
                is_new: false,
            });
        }
        group.leader = members.iter().next().map(|member| member.id.clone());
        group.members = members;
        group.generation = generation;
        group.protocol_type = Some(Str::from_static(CONSUMER));
        group.protocol = group.select_protocol();
        group.subscribed = group.subscription();
        group.enter(ClassicGroupState::Stable, wall_ms);
        let protocol = group.protocol.clone().unwrap_or_default();
        for (id, owned) in owned {
            group.members.change(&id, |member| {
                member.assignment = migration::assignment_bytes(&owned, &member.metadata(&protocol));
            });
        }
        group
    }

    /// Ends this group because a group of the other protocol replaces it. Members that wait for a response are told to
    /// rejoin.
    pub(crate) fn retire(&mut self, context: &mut StepContext<'_>) {
        self.fail_pending_requests(ErrorCode::RebalanceInProgress, context);
        context.timers.cancel(&Timer::Join(self.id.clone()));
        context.timers.cancel(&Timer::Sync(self.id.clone()));
        for id in &self.pending_join {
            context.timers.cancel(&Timer::Session(self.id.clone(), id.clone()));
        }
    }

    /// Writes the record of a group that has just been converted to this protocol, and starts the sessions of its
    /// members. Unless every member already has its assignment, all of them are asked to rejoin.
    pub(crate) fn start_converted(&mut self, is_settled: bool, context: &mut StepContext<'_>) {
        context.out.records.push(self.record());
        self.start_sessions(context);
        if !is_settled {
            self.prepare_rebalance(context);
        }
    }
}
