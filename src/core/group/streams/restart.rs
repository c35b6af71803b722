//! Instances that return with another topology, or without their state.

use super::group::Report;
use super::member::{StreamsMember, has};
use super::{Refusal, StreamsGroup, StreamsHeartbeat, StreamsHeartbeatReply, records};
use crate::coordinator::StepContext;
use ringlog_conf::streams::StreamsSettings;
use ringlog_streams::{Role, Task, Topology};
use ringlog_wire::Str;
use std::sync::Arc;

impl StreamsGroup {
    /// The topology of a joining member, if it is neither the group's nor of an older epoch.
    pub(super) fn new_topology<'a>(&self, heartbeat: &'a StreamsHeartbeat) -> Option<&'a Arc<Topology>> {
        heartbeat
            .topology
            .as_ref()
            .filter(|it| it.epoch() >= self.topology().epoch() && ***it != *self.topology())
    }

    /// Lets a member join with a new topology while no member runs. The group stays as it is if the member is refused.
    pub(super) fn change_topology(
        &mut self,
        topology: &Arc<Topology>,
        heartbeat: &StreamsHeartbeat,
        context: &mut StepContext<'_>,
    ) -> Result<StreamsHeartbeatReply, Refusal> {
        let (mut next, first) = (self.with_topology(topology.clone()), context.out.records.len());
        let reply = next.heartbeat(heartbeat, true, context)?;
        // A replay reads each member's tasks with the topology that comes before them.
        let joining = context.out.records.split_off(first);
        for id in Vec::from_iter(self.members().keys().cloned()) {
            self.take_member(&id, context);
        }
        context.out.records.push(records::topology(self.id(), topology));
        context.out.records.extend(joining);
        *self = next;
        // The session was cancelled above if the member has kept its ID.
        let settings = context.settings.streams.clone();
        self.renew_session(&heartbeat.request.member_id, settings.of(self.id()), context);
        Ok(reply)
    }

    /// The active tasks of the static member `old` for which its successor reports far less state than a replica has.
    pub(super) fn lost_tasks(&self, old: &Str, report: &Report, settings: &StreamsSettings) -> Vec<Task> {
        let (reports_offsets, [offsets, _]) = report;
        if !reports_offsets || settings.warmups_max == 0 {
            return Vec::new();
        }
        let target = &self.members()[old].target;
        let is_ahead = |member: &StreamsMember, task: Task| {
            let own = offsets.as_ref().and_then(|it| it.get(&task)).map_or(0, |offset| *offset.max(&0));
            member
                .progress
                .offsets
                .get(&task)
                .is_some_and(|it| it.saturating_sub(own) > settings.acceptable_lag)
        };
        let mut lost = Vec::new();
        for member in self.members().values().filter(|it| !it.is_away()) {
            let replicas = member.assigned(Role::Standby).chain(member.assigned(Role::Warmup));
            lost.extend(replicas.filter(|task| has(target, Role::Active, *task) && is_ahead(member, *task)));
        }
        lost
    }
}
