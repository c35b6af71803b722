//! The phases of a rebalance: which members the coordinator waits for, and for how long.

use super::{ClassicGroup, ClassicGroupState, join_error, sync_error};
use crate::call::GroupReply;
use crate::coordinator::StepContext;
use crate::rebalance_history::RebalanceReason;
use crate::timers::Timer;
use ringlog_base::ErrorCode;
use ringlog_wire::Str;

impl ClassicGroup {
    fn join_timer(&self) -> Timer {
        Timer::Join(self.id.clone())
    }

    fn sync_timer(&self) -> Timer {
        Timer::Sync(self.id.clone())
    }

    /// Starts a rebalance, or ends the join phase in progress if all members have joined.
    pub(super) fn rebalance_or_complete(&mut self, context: &mut StepContext<'_>) {
        if self.state == ClassicGroupState::PreparingRebalance {
            self.complete_join_if_all_joined(context);
        } else {
            self.prepare_rebalance(context);
        }
    }

    fn have_all_joined(&self) -> bool {
        self.members.len() == self.members.joining() && self.pending_join.is_empty()
    }

    /// Ends the join phase early if all members have joined. The initial rebalance always waits for its full delay,
    /// which is there to gather members.
    pub(super) fn complete_join_if_all_joined(&mut self, context: &mut StepContext<'_>) {
        let gathering = self.previous_state == ClassicGroupState::Empty;
        if self.state == ClassicGroupState::PreparingRebalance && !gathering && self.have_all_joined() {
            self.complete_join(context);
        }
    }

    /// Asks all members to rejoin.
    pub(crate) fn prepare_rebalance(&mut self, context: &mut StepContext<'_>) {
        if self.state == ClassicGroupState::CompletingRebalance {
            self.fail_syncs(ErrorCode::RebalanceInProgress, context);
        }
        self.pending_sync.clear();
        context.timers.cancel(&self.sync_timer());
        let initial = self.state == ClassicGroupState::Empty;
        if initial {
            let delay = context.settings.initial_rebalance_delay_ms;
            let rest = self.rebalance_timeout_ms().saturating_sub(delay);
            self.initial_delay = Some((delay, rest));
            context.timers.set(self.join_timer(), context.now.mono_ms + delay);
        }
        self.enter(ClassicGroupState::PreparingRebalance, context.now.wall_ms);
        if initial {
            return;
        }
        self.initial_delay = None;
        if self.have_all_joined() {
            self.complete_join(context);
        } else {
            context.timers.set(self.join_timer(), context.now.mono_ms + self.rebalance_timeout_ms());
        }
    }

    /// Handles the end of the join phase's timeout.
    pub(crate) fn join_timed_out(&mut self, context: &mut StepContext<'_>) {
        if self.state != ClassicGroupState::PreparingRebalance {
            return;
        }
        match self.initial_delay.take() {
            Some((ran, rest)) if self.new_member_added && rest > 0 => {
                self.new_member_added = false;
                let delay = context.settings.initial_rebalance_delay_ms.min(rest);
                self.initial_delay = Some((delay, rest.saturating_sub(ran)));
                context.timers.set(self.join_timer(), context.now.mono_ms + delay);
            }
            _ => self.complete_join(context),
        }
    }

    /// Starts the next generation with the members that have joined. Dynamic members that haven't are removed.
    pub(super) fn complete_join(&mut self, context: &mut StepContext<'_>) {
        context.timers.cancel(&self.join_timer());
        (self.initial_delay, self.new_member_added) = (None, false);
        let absent =
            self.members.iter().filter(|member| member.joining.is_none() && member.instance.is_none());
        let absent: Vec<Str> = absent.map(|member| member.id.clone()).collect();
        for id in &absent {
            context.timers.cancel(&self.session_timer(id));
            self.add_rebalance_cause(id, RebalanceReason::RebalanceTimedOut, context);
            self.remove(id);
        }
        if !self.elect_leader_that_joined() && !self.members.is_empty() {
            // Only static members are left, and none of them has rejoined. Wait for another round; members that are
            // gone are removed when their sessions time out.
            context.timers.set(self.join_timer(), context.now.mono_ms + self.rebalance_timeout_ms());
            return;
        }
        self.generation = self.generation.wrapping_add(1).max(1);
        self.pending_sync.clear();
        if self.members.is_empty() {
            self.protocol = None;
            self.subscribed = self.subscription();
            self.enter(ClassicGroupState::Empty, context.now.wall_ms);
            context.out.records.push(self.record());
            return;
        }
        self.protocol = self.select_protocol();
        self.subscribed = self.subscription();
        self.enter(ClassicGroupState::CompletingRebalance, context.now.wall_ms);
        for id in self.members.ids() {
            let reply_to = self.members.change(&id, |member| {
                member.is_new = false;
                member.joining.take()
            });
            if let Some(Some(reply_to)) = reply_to {
                let answer = self.join_response(&id, self.is_leader(&id), false);
                context.reply(reply_to, GroupReply::Join(answer));
            }
            self.renew_session(&id, context);
            self.pending_sync.insert(id);
        }
        context.timers.set(self.sync_timer(), context.now.mono_ms + self.rebalance_timeout_ms());
    }

    /// If the leader hasn't joined, makes a member that has joined the leader. Returns false if no member has joined.
    fn elect_leader_that_joined(&mut self) -> bool {
        let Some(leader) = self.leader.as_deref().and_then(|id| self.members.get(id)) else { return false };
        if leader.joining.is_some() {
            return true;
        }
        let joined = self.members.iter().find(|member| member.joining.is_some());
        let Some(id) = joined.map(|member| member.id.clone()) else { return false };
        self.leader = Some(id);
        true
    }

    /// Removes a member. If it was the leader, another member becomes the leader.
    pub(super) fn remove(&mut self, id: &str) {
        self.members.remove(id);
        self.pending_join.remove(id);
        self.pending_sync.remove(id);
        if self.is_leader(id) {
            self.leader = self.members.iter().next().map(|member| member.id.clone());
        }
    }

    /// Handles the end of the sync phase's timeout. Members that haven't sent SyncGroup are removed.
    pub(crate) fn sync_timed_out(&mut self, context: &mut StepContext<'_>) {
        let phase = matches!(self.state, ClassicGroupState::CompletingRebalance | ClassicGroupState::Stable);
        if !phase || self.pending_sync.is_empty() {
            return;
        }
        for id in std::mem::take(&mut self.pending_sync) {
            context.timers.cancel(&self.session_timer(&id));
            self.add_rebalance_cause(&id, RebalanceReason::RebalanceTimedOut, context);
            self.remove(&id);
        }
        self.prepare_rebalance(context);
    }

    /// Handles the end of a member's session.
    pub(crate) fn session_timed_out(&mut self, id: &str, context: &mut StepContext<'_>) {
        if self.pending_join.remove(id) {
            self.complete_join_when_removed(context);
        } else if self.members.get(id).is_some_and(|member| !member.is_waiting()) {
            self.dismiss(id, RebalanceReason::SessionTimedOut, context);
            match self.state {
                ClassicGroupState::Stable | ClassicGroupState::CompletingRebalance => {
                    self.prepare_rebalance(context)
                }
                ClassicGroupState::PreparingRebalance => self.complete_join_when_removed(context),
                ClassicGroupState::Empty => {}
            }
        }
    }

    /// Ends the join phase if the last member that it waited for was removed. Unlike `complete_join_if_all_joined`,
    /// this also ends the initial rebalance delay, as Kafka does.
    fn complete_join_when_removed(&mut self, context: &mut StepContext<'_>) {
        if self.state == ClassicGroupState::PreparingRebalance && self.have_all_joined() {
            self.complete_join(context);
        }
    }

    /// Removes a member from the group. The member's pending JoinGroup or SyncGroup fails with UNKNOWN_MEMBER_ID, so
    /// that a client that is still alive joins as a new member.
    pub(super) fn dismiss(&mut self, id: &str, reason: RebalanceReason, context: &mut StepContext<'_>) {
        self.add_rebalance_cause(id, reason, context);
        context.timers.cancel(&self.session_timer(id));
        self.fail_requests_of(id, Str::EMPTY, ErrorCode::UnknownMemberId, context);
        self.remove(id);
    }

    /// Answers all pending requests with this error, because the coordinator closes or the group is replaced.
    pub(crate) fn fail_pending_requests(&mut self, error: ErrorCode, context: &mut StepContext<'_>) {
        for id in self.members.ids() {
            self.fail_requests_of(&id, id.clone(), error, context);
        }
    }

    /// Fails a member's pending JoinGroup and SyncGroup. The former's response has the member ID `shown`.
    pub(super) fn fail_requests_of(
        &mut self,
        id: &str,
        shown: Str,
        error: ErrorCode,
        context: &mut StepContext<'_>,
    ) {
        let taken = self.members.change(id, |member| (member.joining.take(), member.syncing.take()));
        let (joining, syncing) = taken.unwrap_or_default();
        context.out.replies.extend(joining.map(|to| (to, GroupReply::Join(join_error(shown, error)))));
        context.out.replies.extend(syncing.map(|to| (to, GroupReply::Sync(sync_error(error)))));
    }
}
