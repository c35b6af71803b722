//! LeaveGroup, sent by members that leave and by tools that remove members.

use super::ClassicGroup;
use crate::coordinator::StepContext;
use crate::rebalance_history::RebalanceReason;
use crate::timers::Timer;
use ringlog_base::ErrorCode;
use ringlog_wire::generated::leave_group_request::MemberIdentity;

impl ClassicGroup {
    /// Removes members, and gives a separate result for each member.
    pub(crate) fn leave(
        &mut self,
        members: &[MemberIdentity],
        context: &mut StepContext<'_>,
    ) -> Vec<ErrorCode> {
        let errors =
            Vec::from_iter(members.iter().map(|it| self.leave_one(it, context).err().unwrap_or_default()));
        if errors.contains(&ErrorCode::None) && !self.is_empty() {
            self.rebalance_or_complete(context);
        }
        errors
    }

    fn leave_one(&mut self, who: &MemberIdentity, context: &mut StepContext<'_>) -> Result<(), ErrorCode> {
        let (mut id, instance) = (who.member_id.clone(), who.group_instance_id.as_deref());
        if id.is_empty() {
            // A tool may name a static member by its instance ID alone.
            id = instance
                .and_then(|name| self.members.instance(name))
                .ok_or(ErrorCode::UnknownMemberId)?
                .clone();
        } else if self.pending_join.remove(&id) {
            context.timers.cancel(&Timer::Session(self.id.clone(), id));
            return Ok(());
        } else {
            self.check_member(&id, instance)?;
        }
        self.dismiss(&id, RebalanceReason::Left, context);
        Ok(())
    }
}
