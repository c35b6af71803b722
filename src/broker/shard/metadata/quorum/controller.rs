//! The active controller. It executes queued commands, commits their records as one entry of the metadata log, and
//! answers after that. It also tracks the sessions of the brokers.

use super::commit::Decision;
use super::handover::Delayed;
use super::voter::Voter;
use super::{MetadataQuorum, Proposal, Proposer, State, encode_records};
use crate::logging::{self, ClusterLogger, EarlierState, LogLine};
use futures_lite::future::or;
use ringlog_base::limits::RECORDS_PER_PROPOSAL_MAX;
use ringlog_base::{ErrorCode, NodeId};
use ringlog_cluster::{
    BalanceGoals, BalanceStep, Balancer, Command, CommandError, CommandOutcome, Handover, HandoverStep,
    Heartbeat, HeartbeatReply, InternalReplicas, MetadataRecord, MirrorCommand, QuorumInfo, Reassignment,
    SessionRules, Sessions, decide, overtakes,
};
use ringlog_conf::AUTO_BALANCE_KEY;
use ringlog_metrics::incidents::{IncidentKey, IncidentKind};
use ringlog_peer::{PeerRequest, ReplicaFetch};
use ringlog_quorum::{ProposalResult, QuorumInput, QuorumRole};
use ringlog_shard_context::message::{PeerError, PeerLane};
use ringlog_shard_context::outbox::Outbox;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// The active controller counts as stalled if it wakes this much later than it should.
const STALL_MIN: Duration = Duration::from_millis(10);

/// How often the active controller looks for deleted topics to forget, and for how many it waits without a mirror.
const FORGET_TOPICS_INTERVAL: Duration = Duration::from_secs(1);
const FORGET_TOPICS_MIN: usize = 1000;

/// An entry that is proposed but not yet committed, and the answers that wait for it. Only one entry is pending at a
/// time.
struct PendingEntry {
    index: u64,
    term: u64,
    decisions: Vec<Decision>,
    earlier: EarlierState,
}

#[derive(Default)]
pub(super) struct Controller {
    /// The last term in which this node has skipped producer IDs.
    skipped_in_term: Option<u64>,
    /// Commands that aren't executed yet.
    proposals: VecDeque<Proposal>,
    /// The commands of the proposals that wait for a handover.
    delayed: Vec<Vec<Command>>,
    pending: Option<PendingEntry>,
    /// The brokers' sessions. Only the active controller of a cluster with peers tracks them.
    sessions: Option<Sessions>,
    /// The balancer, which only the active controller of a cluster with peers has.
    balancer: Option<Balancer>,
    logger: ClusterLogger,
    /// The metadata as it was before the last committed entry. It is kept until the change has been logged.
    replaced: Option<EarlierState>,
}

/// Commands that were executed, but aren't committed yet.
struct Executed {
    records: Vec<MetadataRecord>,
    needs_entry: bool,
    decisions: Vec<Decision>,
    earlier: EarlierState,
    /// The proposals that were left out, because they wait for a handover.
    delayed: Vec<Delayed>,
    /// The leaders that are replaced without a complete handover.
    late: Vec<NodeId>,
}

impl Controller {
    /// Queues commands of the controller itself before all others.
    pub(super) fn propose_first(&mut self, commands: Vec<Command>) {
        self.proposals.push_front(Proposal {
            from: Proposer::Controller,
            commands,
            handover: Handover::default(),
        });
    }

    /// Notes that a proposal waits for a handover. Returns false if the controller has only repeated a waiting command.
    pub(super) fn begin_delay(&mut self, proposal: &Proposal) -> bool {
        let is_new =
            !matches!(proposal.from, Proposer::Controller) || !self.delayed.contains(&proposal.commands);
        self.delayed.extend(is_new.then(|| proposal.commands.clone()));
        is_new
    }

    pub(super) fn end_delay(&mut self, proposal: &Proposal) {
        let at = self.delayed.iter().position(|commands| *commands == proposal.commands);
        self.delayed.swap_remove(at.expect("the delay has begun"));
    }

    /// Queues a delayed proposal before its repetitions, which would begin the time limit anew.
    pub(super) fn resume(&mut self, proposal: Proposal) {
        self.proposals.push_front(proposal);
    }

    /// See `Sessions::common_slack`. It is zero unless this node is the active controller.
    pub(super) fn common_slack(&self, now: Duration) -> Duration {
        self.sessions.as_ref().map_or(Duration::ZERO, |sessions| sessions.common_slack(now))
    }

    fn note_ended(&mut self, broker: NodeId) {
        if let Some(sessions) = &mut self.sessions {
            sessions.note_ended(broker);
        }
    }

    pub(super) fn is_founding(&self) -> bool {
        self.proposals.front().is_some_and(|it| {
            matches!(it.commands[..], [Command::FoundCluster { .. }])
                || it.commands == [super::versions::MIGRATION]
        })
    }

    /// Removes the first voter change from the queued commands.
    pub(super) fn take_voter_change(&mut self) -> Option<Proposal> {
        let changes_voters =
            |it: &Proposal| matches!(&it.commands[..], [command] if command.changes_voters());
        let at = self.proposals.iter().position(changes_voters)?;
        self.proposals.remove(at)
    }

    /// Whether this node has applied metadata records that aren't committed yet.
    pub(super) fn has_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// Returns the answers that wait for a committed entry, if it was proposed here.
    pub(super) fn take_pending(&mut self, index: u64, term: u64) -> Option<Vec<Decision>> {
        let pending = self.pending.take_if(|pending| pending.index == index && pending.term == term)?;
        self.replaced = Some(pending.earlier);
        Some(pending.decisions)
    }
}

impl Proposal {
    fn describes_quorum(&self) -> bool {
        self.commands.contains(&Command::DescribeQuorum)
    }
}

impl MetadataQuorum {
    pub(super) fn queue_proposal(&self, from: Proposer, commands: Vec<Command>) {
        if commands.iter().any(|it| matches!(it, Command::AllocateProducerIds { .. })) {
            self.skip_producer_ids();
        }
        self.state.borrow_mut().controller.proposals.push_back(Proposal {
            from,
            commands,
            handover: Handover::default(),
        });
        self.signals.proposals.notify();
    }

    /// Skips a random number of producer IDs once in each term. The metadata may be an older copy, whose next IDs were given
    /// out before. A partition that took two producers for one would drop records as duplicates.
    fn skip_producer_ids(&self) {
        let (role, controller) = (self.role(), &mut self.state.borrow_mut().controller);
        if role.acting && controller.skipped_in_term.replace(role.term) != Some(role.term) {
            let count = (self.node.world().random() >> 32).cast_signed();
            let commands = vec![Command::AllocateProducerIds { count }];
            controller.proposals.push_back(Proposal {
                from: Proposer::Controller,
                commands,
                handover: Handover::default(),
            });
        }
    }

    /// Executes queued commands, or rejects them if this node isn't the active controller.
    pub(super) async fn controller_task(self: Rc<Self>) {
        loop {
            self.signals.proposals.notified().await;
            let mut out = self.node.outbox();
            self.begin_voter_changes(&mut out);
            while self.decide_waiting(&mut out) {}
            self.node.route(out);
            self.reject_waiting();
        }
    }

    /// Executes all queued commands, and proposes their records as one entry. Returns false if nothing was executed,
    /// because the queue is empty or the previous entry isn't committed yet.
    fn decide_waiting(self: &Rc<Self>, out: &mut Outbox) -> bool {
        // The quorum may have rejected the first entry, and metadata without a version would be refused at the next start.
        if self.is_active_controller() && !self.state.borrow().controller.proposals.is_empty() {
            self.found_cluster();
        }
        let asked = self.state.borrow().controller.proposals.iter().any(Proposal::describes_quorum);
        let facts =
            asked.then(|| self.state.borrow().quorum_facts(self.node.id(), self.node.world().wall_ms()));
        let decided = self.state.borrow_mut().decide_waiting(self.node.world().mono(), facts.as_ref());
        let Some(Executed { records, needs_entry, decisions, earlier, delayed, late }) = decided else {
            return false;
        };
        delayed.into_iter().for_each(|it| self.delay(it));
        late.into_iter().for_each(|leader| self.report_late(leader));
        if records.is_empty() && !needs_entry {
            self.answer_committed(decisions);
            return true;
        }
        match self.step(QuorumInput::Propose(encode_records(&records)), out).proposed {
            Some(ProposalResult::Appended { index, term }) => {
                let outcomes = decisions.iter().flat_map(|(_, outcomes)| outcomes);
                let unclean: u64 = outcomes.map(unclean_elections).sum();
                self.node.metrics().count_unclean_elections(unclean);
                if unclean > 0 {
                    self.node.note(IncidentKind::UncleanElection, IncidentKey::default());
                }
                let pending = PendingEntry { index, term, decisions, earlier };
                self.state.borrow_mut().controller.pending = Some(pending);
            }
            _ => {
                self.roll_back(out);
                decisions.into_iter().for_each(|(from, _)| self.reject(from));
            }
        }
        true
    }

    fn reject_waiting(&self) {
        if !self.is_active_controller() {
            let waiting = std::mem::take(&mut self.state.borrow_mut().controller.proposals);
            waiting.into_iter().for_each(|it| self.reject(it.from));
        }
    }

    /// Handles a change of the quorum's leader or term.
    pub(super) fn take_role(&self, role: QuorumRole, out: &mut Outbox) {
        let now = self.node.world().mono();
        let cluster = &self.node.conf().cluster;
        let rules = SessionRules {
            timeout: cluster.session_timeout,
            heartbeat_interval: ringlog_io::longest_period(cluster.heartbeat_interval),
            balance_every: cluster.balance_leaders.then_some(cluster.balance_interval),
        };
        let (was_controller, line) = {
            let state = &mut *self.state.borrow_mut();
            let before = std::mem::replace(&mut state.role, role);
            self.locator.note_elected(role.leader, before.acting);
            if !role.acting {
                (state.controller.sessions, state.controller.balancer) = (None, None);
            } else if !before.acting {
                let sessions = || Sessions::new(&state.cluster, now, rules);
                state.controller.sessions = cluster.has_peers().then(sessions);
            }
            (before.acting, state.describe_leader(before.acting, self.node.id()))
        };
        self.node.metrics().set_quorum_state(role.term, role.acting);
        logging::write(&self.node, line.filter(|_| cluster.has_peers()));
        if was_controller && !role.acting {
            tracing::info!(term = role.term, "this node is no longer the active controller");
            self.resign(out);
        }
        if role.acting && !was_controller {
            // A voter that has started with an empty log hasn't checked the version yet.
            let refusal = super::versions::too_old(&self.state.borrow().cluster);
            match refusal {
                Some(why) => self.give_up(why),
                None => self.found_cluster(),
            }
        }
        self.locator.announce(out);
        self.signals.role.notify();
        self.signals.proposals.notify();
        self.signals.sessions.notify();
        self.signals.committed.notify();
    }

    /// Gives up the role of active controller. The new controller may still commit this node's last proposal.
    fn resign(&self, out: &mut Outbox) {
        let pending = self.state.borrow_mut().controller.pending.take();
        if let Some(pending) = pending {
            self.roll_back(out);
            pending.decisions.into_iter().for_each(|(from, _)| self.reject(from));
        }
        self.reject_voter_changes();
    }

    /// Rolls the metadata back to the last committed entry.
    fn roll_back(&self, out: &mut Outbox) {
        let committed = self.state.borrow().rebuilt();
        match committed {
            Some(cluster) => self.state.borrow_mut().cluster = cluster,
            None if self.has_voter() => {
                self.leave_quorum("the metadata can't be restored from its log".to_owned(), out);
            }
            None => {}
        }
    }

    /// Rejects commands because this node isn't the active controller, or is no longer.
    pub(super) fn reject(&self, from: Proposer) {
        if let Proposer::Node(slot) = from {
            slot.send(Err(self.locator.not_controller()));
        }
    }

    /// Logs what the last committed entry has changed, if this node is the active controller.
    pub(super) fn log_changes(&self) {
        let lines = self.state.borrow_mut().describe_changes(self.node.world().mono());
        logging::write(&self.node, lines);
    }

    /// Fences brokers whose heartbeats have stopped, and unfences brokers whose heartbeats have resumed.
    pub(super) async fn sessions_task(self: Rc<Self>) {
        loop {
            let now = self.node.world().mono();
            let rest = |sessions: &Sessions| self.node.world().rest_of_period(sessions.watch_interval());
            let watched = |sessions: &Sessions| Some(sessions.deadline()?.min(now + rest(sessions)));
            let deadline = self.state.borrow().controller.sessions.as_ref().and_then(watched);
            let heartbeat = self.signals.sessions.notified();
            match deadline {
                Some(at) if at > now => or(self.node.world().sleep(at - now), heartbeat).await,
                Some(_) => self.node.world().yield_now().await,
                None => heartbeat.await,
            }
            let (began, now) = (now, self.node.world().mono());
            let stall = deadline.map_or(Duration::ZERO, |at| now.saturating_sub(at.max(began)));
            if stall >= STALL_MIN
                && let Some(sessions) = &mut self.state.borrow_mut().controller.sessions
            {
                sessions.excuse_stall(now, stall);
                self.node.note_wake_up(now.saturating_sub(stall));
            }
            let (commands, suspects) = self.state.borrow_mut().tick_sessions(now, self.node.slack());
            for id in suspects.into_iter().filter(|id| *id != self.node.id()) {
                self.node.world().spawn(self.clone().probe(id));
            }
            // Each command is a proposal of its own, so that a fencing never waits for the handover of another command.
            for command in Command::fence_together(commands) {
                self.queue_proposal(Proposer::Controller, vec![command]);
            }
            self.balance_replicas(now);
        }
    }

    /// Tells a crashed broker from a slow one: the kernel accepts connections for a slow process.
    async fn probe(self: Rc<Self>, broker: NodeId) {
        let ping = PeerRequest::Fetch(ReplicaFetch::ping(self.node.id(), self.node.shard_id()));
        if self.node.call(broker, PeerLane::Operators, ping).await == Err(PeerError::Refused) {
            self.state.borrow_mut().controller.note_ended(broker);
            self.signals.sessions.notify();
        }
    }

    /// Gives internal topics the replicas that they lack, and evens out the brokers if `auto.balance` is on.
    fn balance_replicas(&self, now: Duration) {
        let (cancelled, step) = {
            let state = &mut *self.state.borrow_mut();
            let evens_brokers = self.node.settings(&state.cluster).value(AUTO_BALANCE_KEY) == "true";
            let goals = BalanceGoals { internal: InternalReplicas::from(self.node.conf()), evens_brokers };
            (state.end_other_balancer(goals), state.tick_balancer(now, goals))
        };
        let missing = self.state.borrow().controller.balancer.as_ref().map_or(0, Balancer::missing);
        self.node_metrics.cluster_replicas_to_move.set(missing);
        if !cancelled.is_empty() {
            let command = Command::Reassign { moves: cancelled, factor_may_change: false };
            self.queue_proposal(Proposer::Controller, vec![command]);
        }
        if let Some(step) = step {
            logging::write(&self.node, [logging::balance_step(&step)]);
            self.queue_proposal(Proposer::Controller, step.commands());
        }
    }

    /// Removes delegation tokens that have expired.
    pub(super) async fn expire_tokens_task(self: Rc<Self>) {
        let (world, interval) = (self.node.world(), self.node.conf().delegation_tokens.check_interval);
        loop {
            world.sleep(interval).await;
            let now_ms = self.node.clock().confirmed_ms(self.node.now());
            let is_due = {
                let state = self.state.borrow();
                let mut tokens = state.cluster.delegation_tokens().values();
                state.role.acting && tokens.any(|token| token.is_expired(now_ms))
            };
            if is_due {
                self.queue_proposal(Proposer::Controller, vec![Command::RemoveExpiredTokens { now_ms }]);
            }
        }
    }

    /// Lets the metadata forget the deleted topics whose logs all brokers have removed. Only a mirror waits for that.
    /// The task also thaws the topics of a reversal whose broker has crashed.
    pub(super) async fn forget_topics_task(self: Rc<Self>) {
        loop {
            self.node.world().next_period(FORGET_TOPICS_INTERVAL).await;
            let due_ms = self.node.world().wall_ms();
            let is_due = self.state.borrow().cluster.frozen().values().any(|until_ms| *until_ms <= due_ms);
            if is_due && self.state.borrow().role.acting {
                self.queue_proposal(
                    Proposer::Controller,
                    vec![Command::Mirror(MirrorCommand::Thaw { due_ms })],
                );
            }
            let applied = {
                let state = self.state.borrow();
                let (cluster, sessions) = (&state.cluster, state.controller.sessions.as_ref());
                let applied =
                    sessions.and_then(Sessions::applied_by_all).unwrap_or_else(|| self.records_applied());
                let is_worth_it = cluster.mirrors().next().is_some()
                    || cluster.deleted_topics().nth(FORGET_TOPICS_MIN - 1).is_some();
                (state.role.acting && is_worth_it && cluster.deleted_topics().any(|(_, at)| at <= applied))
                    .then_some(applied)
            };
            if let Some(applied) = applied {
                let command = Command::Mirror(MirrorCommand::ForgetDeletedTopics { applied });
                self.queue_proposal(Proposer::Controller, vec![command]);
            }
        }
    }

    /// Handles a broker's heartbeat. Returns `None` if this node isn't the active controller.
    pub(super) fn take_heartbeat(&self, heartbeat: &Heartbeat) -> Option<HeartbeatReply> {
        self.note_heard(heartbeat.broker);
        let now = self.node.world().mono();
        let reply = {
            let state = &mut *self.state.borrow_mut();
            let sessions = state.controller.sessions.as_mut();
            sessions.map(|sessions| sessions.handle_heartbeat(now, &state.cluster, heartbeat))
        };
        self.signals.sessions.notify();
        reply
    }
}

/// The number of partitions that got a leader which may lack acknowledged records.
fn unclean_elections(outcome: &CommandOutcome) -> u64 {
    let CommandOutcome::Elected(all) = outcome else { return 0 };
    all.iter().filter(|elected| elected.result == Ok(true)).count() as u64
}

impl State {
    /// Executes all queued commands.
    fn decide_waiting(&mut self, now: Duration, facts: Option<&QuorumInfo>) -> Option<Executed> {
        if !self.role.acting || self.controller.has_pending() || self.controller.proposals.is_empty() {
            return None;
        }
        let (mut all, mut decisions) = (Vec::new(), Vec::new());
        let mut earlier = EarlierState::default();
        let mut needs_entry = false;
        let (mut delayed, mut late) = (Vec::<Delayed>::new(), Vec::new());
        for mut proposal in std::mem::take(&mut self.controller.proposals) {
            let waiting =
                self.controller.delayed.iter().chain(delayed.iter().map(|it| &it.proposal.commands));
            if overtakes(&proposal.commands, waiting.flatten()) {
                let why = "An earlier change of these in-sync replicas waits for a handover.";
                let refusal = CommandOutcome::Refused(CommandError::new(ErrorCode::RequestTimedOut, why));
                decisions.push((proposal.from, vec![refusal; proposal.commands.len()]));
                continue;
            }
            match proposal.handover.step(now, &self.cluster, &proposal.commands) {
                HandoverStep::Execute { late: leaders } => late.extend(leaders),
                HandoverStep::Discard => proposal.commands.clear(),
                HandoverStep::Ask { moves, until } => {
                    delayed.push(Delayed { proposal, moves, until });
                    continue;
                }
            }
            let Proposal { from, commands, .. } = proposal;
            let mut outcomes = Vec::with_capacity(commands.len());
            let mut room = RECORDS_PER_PROPOSAL_MAX;
            for command in commands {
                if let (Command::DescribeQuorum, Some(facts)) = (&command, facts) {
                    outcomes.push(CommandOutcome::Quorum(facts.clone()));
                    continue;
                }
                if let Some(refusal) = self.check_versions(&command) {
                    outcomes.push(CommandOutcome::Refused(refusal));
                    continue;
                }
                // A broker that is restarted at once refuses no probe, and waits for the end of its old session.
                if let Command::RegisterBroker(new) = &command
                    && self.cluster.broker(new.id).is_some_and(|old| old.incarnation != new.incarnation)
                {
                    self.controller.note_ended(new.id);
                }
                needs_entry |= command.needs_entry();
                let unbounded = command.is_unbounded();
                let (records, outcome) = decide(&self.cluster, command);
                if !unbounded && records.len() > room {
                    outcomes.push(CommandOutcome::excessive());
                    continue;
                }
                room = room.saturating_sub(records.len());
                for record in &records {
                    earlier.note(&self.cluster, record);
                    self.apply(record);
                }
                all.extend(records);
                outcomes.push(outcome);
            }
            decisions.push((from, outcomes));
        }
        Some(Executed { records: all, needs_entry, decisions, earlier, delayed, late })
    }

    /// Returns a log message if the active controller has changed.
    fn describe_leader(&mut self, was_controller: bool, this: NodeId) -> Option<LogLine> {
        let QuorumRole { term, leader, acting } = self.role;
        let leader = leader.filter(|leader| acting || *leader != this)?;
        let before = self.last_leader.replace(leader);
        if acting && !was_controller {
            let (logger, line) = ClusterLogger::begin(&self.cluster, term, before.is_none());
            self.controller.logger = logger;
            return Some(line);
        }
        (before != Some(leader)).then(|| logging::other_controller(leader, term))
    }

    /// Describes what the last committed entry has changed.
    fn describe_changes(&mut self, now: Duration) -> Vec<LogLine> {
        let Controller { sessions, logger, replaced, .. } = &mut self.controller;
        let Some((earlier, sessions)) = replaced.take().zip(sessions.as_ref()) else { return Vec::new() };
        logger.describe(now, &earlier, &self.cluster, |id| sessions.fence_reason(now, id))
    }

    /// Returns the commands that result from heartbeats and from missed heartbeats, and the brokers to probe.
    fn tick_sessions(&mut self, now: Duration, own_slack: Duration) -> (Vec<Command>, Vec<NodeId>) {
        let Some(sessions) = &mut self.controller.sessions else { return Default::default() };
        sessions.set_own_slack(own_slack);
        if let Some((id, earned)) = self.voter.as_ref().and_then(Voter::followed) {
            sessions.inherit_slack(id, earned);
        }
        (sessions.tick(now, &self.cluster), sessions.take_suspects(now))
    }

    /// Stops a balancer that has other goals. Returns its reassignments that have to be cancelled.
    fn end_other_balancer(&mut self, goals: BalanceGoals) -> Vec<Reassignment> {
        let balancer = self.controller.balancer.take_if(|it| it.goals() != goals);
        balancer.map(|balancer| balancer.cancel(&self.cluster)).unwrap_or_default()
    }

    /// Returns the replicas to move now. Waiting commands go first, because they may be an operator's reassignments.
    fn tick_balancer(&mut self, now: Duration, goals: BalanceGoals) -> Option<BalanceStep> {
        let controller = &mut self.controller;
        controller.sessions.as_ref()?;
        let is_busy =
            controller.has_pending() || !controller.proposals.is_empty() || !controller.delayed.is_empty();
        let balancer = controller.balancer.get_or_insert_with(|| Balancer::new(goals));
        if is_busy { None } else { balancer.tick(now, &self.cluster) }
    }
}
