//! LeaveGroup, sent by members that leave and by tools that remove members.

use super::{ClassicGroup, ClassicGroupState};
use crate::coordinator::StepContext;
use crate::rebalance_history::RebalanceReason;
use crate::timers::Timer;
use ringlog_base::ErrorCode;
use ringlog_wire::Str;
use ringlog_wire::generated::leave_group_request::MemberIdentity;
use ringlog_wire::generated::leave_group_response::MemberResponse;

impl ClassicGroup {
    /// Removes members, and gives a separate result for each member.
    pub(crate) fn leave(
        &mut self,
        members: &[MemberIdentity],
        context: &mut StepContext<'_>,
    ) -> Vec<MemberResponse> {
        let mut any = false;
        let answers = members.iter().map(|member| {
            let error = self.leave_one(&member.member_id, member.group_instance_id.as_deref(), context);
            any |= error.is_ok();
            MemberResponse {
                member_id: member.member_id.clone(),
                group_instance_id: member.group_instance_id.clone(),
                error_code: error.code(),
            }
        });
        let answers = answers.collect();
        match self.state {
            ClassicGroupState::Stable | ClassicGroupState::CompletingRebalance if any => {
                self.prepare_rebalance(context)
            }
            ClassicGroupState::PreparingRebalance if any => self.complete_join_if_all_joined(context),
            _ => {}
        }
        answers
    }

    fn leave_one(&mut self, id: &Str, instance: Option<&str>, context: &mut StepContext<'_>) -> ErrorCode {
        if id.is_empty() {
            // A tool may name a static member by its instance ID alone.
            let Some(id) = instance.and_then(|name| self.members.instance(name)).cloned() else {
                return ErrorCode::UnknownMemberId;
            };
            self.dismiss(&id, RebalanceReason::Left, context);
            return ErrorCode::None;
        }
        if self.pending_join.remove(id) {
            context.timers.cancel(&Timer::Session(self.id.clone(), id.clone()));
            return ErrorCode::None;
        }
        match self.check_member(id, instance) {
            Err(error) => error,
            Ok(()) => {
                self.dismiss(id, RebalanceReason::Left, context);
                ErrorCode::None
            }
        }
    }
}
