//! SyncGroup: the leader sends the assignments, and every member receives its own.

use super::{ClassicGroup, ClassicGroupState};
use crate::call::{GroupReply, ReplyTo};
use crate::coordinator::StepContext;
use crate::timers::Timer;
use bytes::Bytes;
use ringlog_base::{ErrorCode, SortedMap};
use ringlog_wire::Str;
use ringlog_wire::generated::{SyncGroupRequest, SyncGroupResponse};

pub(crate) fn sync_error(error: ErrorCode) -> SyncGroupResponse {
    SyncGroupResponse { error_code: error.code(), ..Default::default() }
}

/// Whether two names differ. A name that is absent matches any other.
fn differs(said: Option<&Str>, known: Option<&Str>) -> bool {
    matches!((said, known), (Some(said), Some(known)) if said != known)
}

impl ClassicGroup {
    /// Handles a SyncGroup. Returns no response while the member waits for the leader's assignments to be durable.
    pub(crate) fn sync(
        &mut self,
        reply_to: ReplyTo,
        request: &SyncGroupRequest,
        context: &mut StepContext<'_>,
    ) -> Result<Option<SyncGroupResponse>, ErrorCode> {
        let id = &request.member_id;
        self.check_sync(request)?;
        if self.state == ClassicGroupState::PreparingRebalance {
            return Err(ErrorCode::RebalanceInProgress);
        }
        self.pending_sync.remove(id);
        if self.pending_sync.is_empty() {
            context.timers.cancel(&Timer::Sync(self.id.clone()));
        }
        if self.state == ClassicGroupState::Stable {
            return Ok(Some(self.sync_response(id)));
        }
        if let Some(Some(older)) = self.members.change(id, |member| member.syncing.replace(reply_to)) {
            context.reply(older, GroupReply::Sync(sync_error(ErrorCode::RebalanceInProgress)));
        }
        if self.is_leader(id) {
            self.apply_assignments(request, context);
        }
        Ok(None)
    }

    fn check_sync(&self, request: &SyncGroupRequest) -> Result<(), ErrorCode> {
        self.check_member(&request.member_id, request.group_instance_id.as_deref())?;
        if request.generation_id != self.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        if differs(request.protocol_type.as_ref(), self.protocol_type.as_ref())
            || differs(request.protocol_name.as_ref(), self.protocol.as_ref())
        {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        Ok(())
    }

    /// Stores the assignments and sends them to the waiting members. The responses are sent once the record is durable.
    fn apply_assignments(&mut self, request: &SyncGroupRequest, context: &mut StepContext<'_>) {
        let assignments: SortedMap<&str, &Bytes> = request
            .assignments
            .iter()
            .map(|assignment| (assignment.member_id.as_str(), &assignment.assignment))
            .collect();
        let before = self.members.bytes();
        for id in self.members.ids() {
            let assignment = assignments
                .get(id.as_str())
                .map_or_else(Bytes::new, |assignment| Bytes::copy_from_slice(assignment));
            self.members.change(&id, |member| member.assignment = assignment);
        }
        let record = self.record();
        let fits = context.record_fits(&self.id, record.bytes());
        if !fits || !context.ledger.has_room(&self.id, self.members.bytes().saturating_sub(before)) {
            // As in Kafka, no member gets an assignment, and the group rebalances.
            self.fail_syncs(
                if fits { ErrorCode::CoordinatorNotAvailable } else { ErrorCode::UnknownServerError },
                context,
            );
            return self.prepare_rebalance(context);
        }
        context.out.records.push(record);
        self.enter(ClassicGroupState::Stable, context.now.wall_ms);
        for id in self.members.ids() {
            if let Some(Some(reply_to)) = self.members.change(&id, |member| member.syncing.take()) {
                let answer = self.sync_response(&id);
                context.reply(reply_to, GroupReply::Sync(answer));
                self.renew_session(&id, context);
            }
        }
    }

    fn sync_response(&self, id: &str) -> SyncGroupResponse {
        SyncGroupResponse {
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol.clone(),
            assignment: self.members.get(id).map(|member| member.assignment.clone()).unwrap_or_default(),
            ..Default::default()
        }
    }

    /// Clears all assignments and fails the pending SyncGroup requests.
    pub(super) fn fail_syncs(&mut self, error: ErrorCode, context: &mut StepContext<'_>) {
        for id in self.members.ids() {
            let reply_to = self.members.change(&id, |member| {
                member.assignment = Bytes::new();
                member.syncing.take()
            });
            if let Some(Some(reply_to)) = reply_to {
                context.reply(reply_to, GroupReply::Sync(sync_error(error)));
                self.renew_session(&id, context);
            }
        }
    }
}
