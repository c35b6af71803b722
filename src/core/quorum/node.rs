//! The state machine of one node of the quorum.

use super::announce::{announce_empty_log, announce_members};
use super::change::{LearnerPromotion, apply_members, begin_change, propose_members};
use super::effects::{
    LogEntry, MembershipChangeError, MembershipChangeResult, ProposalResult, QuorumEffects, QuorumInput,
    QuorumRole, Snapshot,
};
use super::empty_log::Campaigns;
use super::engine::{committed_log, create_raft_node, handle_ready, propose, send, transfer_leadership};
use super::extension::TimeoutExtension;
use super::guard::{Verdict, judge_message};
use super::log_file::{FrameState, LogContent};
use super::log_recovery::LogRecovery;
use super::mem_log::MemLog;
use super::members::QuorumMembers;
use super::message::Message;
use super::status::{MemberStatus, QuorumStatus};
use super::writes::Writes;
use super::{node_id, raft_id};
use bytes::Bytes;
use raft::eraftpb::{self, MessageType};
use raft::{ProgressState, RawNode, SnapshotStatus, StateRole};
use ringlog_base::random::Random;
use ringlog_base::{NodeId, SortedSet};
use ringlog_wire::Str;
use std::collections::VecDeque;

/// Followers that saw the connection to the leader break spread their campaigns over this many ticks.
const CAMPAIGN_SPREAD_TICKS: u64 = 3;

#[derive(Clone, Debug)]
pub struct QuorumConf {
    pub id: NodeId,
    /// The voters to start a new log with. If this node is not one of them, it waits to be added.
    pub members: QuorumMembers,
    /// The shortest election timeout, in ticks. The real timeout is a random value between this and twice this.
    pub election_ticks: usize,
    /// Ticks between two heartbeats of the leader.
    pub heartbeat_ticks: usize,
    /// Ticks that a learner has to catch up before it is removed.
    pub catch_up_ticks: usize,
    /// Seed for the election timeouts.
    pub seed: u64,
}

enum Mode {
    /// The node takes part in the quorum.
    Running(Box<RawNode<MemLog>>),
    /// The node has lost acknowledged entries, and waits for the leader's log.
    Recovering(Box<LogRecovery>),
    /// The leader's log contradicts the entries that are committed here. The node does nothing more.
    Stopped,
}

/// One node's part in the metadata quorum, as a voter or a potential voter. Lives on shard 0 of a node with the
/// coordinator role.
pub struct QuorumNode {
    conf: QuorumConf,
    mode: Mode,
    /// The members as of when the node was last in `Mode::Running`.
    last_members: QuorumMembers,
    learner_promotion: LearnerPromotion,
    /// The campaigns of other nodes. Only used while this node's log is empty.
    campaigns: Campaigns,
    writes: Writes,
    /// Messages that have to wait for a write, by the number of the `Ready` that they came with.
    held: VecDeque<(u64, Vec<eraftpb::Message>)>,
    /// The leader's snapshots that are being written, each with the number of its write.
    installing: VecDeque<(u64, Snapshot)>,
    /// The snapshot that was recovered at startup, until it is passed to the caller.
    initial_snapshot: Option<Snapshot>,
    role: QuorumRole,
    has_seen_leader: bool,
    random: Random,
    /// The election timeout in ticks, and the term and state for which it was drawn.
    election_timeout_ticks: usize,
    timeout_drawn_for: Option<(u64, StateRole)>,
    extension: TimeoutExtension,
    ticks: usize,
}

impl QuorumNode {
    /// Creates a node from the content of its log file.
    #[must_use]
    pub fn new(conf: QuorumConf, mut recovered: LogContent) -> Self {
        if let Some(snapshot) = &mut recovered.snapshot {
            // The log says who the members are. The configuration has the addresses of members that never changed.
            if snapshot.members.index == 0 {
                snapshot.members = snapshot.members.clone().with_addresses_of(&conf.members);
            }
        }
        let writes = Writes::new(recovered.last_crc);
        let initial_snapshot = recovered.snapshot.clone();
        let mode = match recovered.damage {
            Some(damage) => {
                let recovery = LogRecovery::new(recovered.term, recovered.vote, damage.last);
                Mode::Recovering(Box::new(recovery))
            }
            None => Mode::Running(Box::new(create_raft_node(&conf, &recovered))),
        };
        let last_members =
            Some(recovered.newest_members()).filter(|last_members| !last_members.all.is_empty());
        let last_members = last_members.unwrap_or(&conf.members).clone();
        let random = Random::stream(conf.seed, raft_id(conf.id));
        QuorumNode {
            conf,
            mode,
            last_members,
            learner_promotion: LearnerPromotion::default(),
            campaigns: Campaigns::default(),
            writes,
            held: VecDeque::new(),
            installing: VecDeque::new(),
            initial_snapshot,
            role: QuorumRole::default(),
            has_seen_leader: false,
            random,
            election_timeout_ticks: 0,
            timeout_drawn_for: None,
            extension: TimeoutExtension::default(),
            ticks: 0,
        }
    }

    /// Processes one input.
    pub fn step(&mut self, input: QuorumInput, out: &mut QuorumEffects) {
        let may_lead_now = match input {
            QuorumInput::ClusterMayExist(may_exist) => self.campaigns.set_cluster_may_exist(may_exist),
            _ => matches!(input, QuorumInput::Start),
        };
        if let QuorumInput::Persisted { number, rewritten } = input {
            self.writes.finish(number, rewritten);
            self.finish_recovery(out);
        }
        match &mut self.mode {
            Mode::Running(_) => self.step_running(input, out),
            Mode::Recovering(_) => self.step_recovery(input, out),
            Mode::Stopped => {}
        }
        self.process_ready(out);
        if may_lead_now {
            self.campaign_if_alone(out);
        }
    }

    /// If this node turns out to be the only voter once its log is applied, it campaigns at once.
    fn campaign_if_alone(&mut self, out: &mut QuorumEffects) {
        let Mode::Running(node) = &mut self.mode else { return };
        let is_alone = node.store().members().is_only_voter(self.conf.id);
        if is_alone && !must_not_lead(node, &self.campaigns) {
            let _ = node.campaign();
            self.process_ready(out);
        }
    }

    /// The state of the quorum, as this node knows it.
    #[must_use]
    pub fn status(&self) -> QuorumStatus {
        let mut status = QuorumStatus {
            term: self.role.term,
            leader: self.role.leader,
            committed: 0,
            last: 0,
            members: self
                .members()
                .all
                .iter()
                .cloned()
                .map(|member| MemberStatus { member, last: None })
                .collect(),
            is_recovering: matches!(self.mode, Mode::Recovering(_)),
        };
        let Mode::Running(node) = &self.mode else { return status };
        let raft = &node.raft;
        (status.committed, status.last) = (raft.raft_log.committed, raft.raft_log.last_index());
        if raft.state == StateRole::Leader {
            for it in &mut status.members {
                it.last = raft.prs().get(raft_id(it.member.id)).map(|progress| progress.matched);
            }
        }
        status
    }

    /// The members as of the last entry that this node has applied.
    #[must_use]
    pub fn members(&self) -> &QuorumMembers {
        match &self.mode {
            Mode::Running(node) => node.store().members(),
            Mode::Recovering(_) | Mode::Stopped => &self.last_members,
        }
    }

    /// The last index that this node has applied; 0 if it has applied nothing or doesn't take part.
    #[must_use]
    pub fn applied(&self) -> u64 {
        match &self.mode {
            Mode::Running(node) => node.raft.raft_log.applied,
            Mode::Recovering(_) | Mode::Stopped => 0,
        }
    }

    /// The address of a node according to the log, even if the entry is not committed.
    #[must_use]
    pub fn address_of(&self, id: NodeId) -> Option<Str> {
        let address = |members: &QuorumMembers| members.get(id).map(|member| member.address.clone());
        match &self.mode {
            Mode::Running(node) => node.store().all_members().find_map(address),
            Mode::Recovering(_) | Mode::Stopped => address(&self.last_members),
        }
    }

    /// Returns the log up to `upto`, which must have been output as committed: the snapshot that the log begins with,
    /// and the entries after the snapshot.
    #[must_use]
    pub fn log(&self, upto: u64) -> Option<(Option<Snapshot>, Vec<LogEntry>)> {
        let Mode::Running(node) = &self.mode else { return None };
        let snapshot = node.store().snapshot().cloned();
        let from = snapshot.as_ref().map_or(1, |snapshot| snapshot.index + 1);
        Some((snapshot, self.entries(from, upto, usize::MAX)?))
    }

    /// Returns the entries from index `from` to `upto`, limited to about `bytes_max` bytes. `upto` must have been
    /// output as committed. `None` if the entries are no longer kept.
    #[must_use]
    pub fn entries(&self, from: u64, upto: u64, bytes_max: usize) -> Option<Vec<LogEntry>> {
        let Mode::Running(node) = &self.mode else { return None };
        let log = node.store();
        let mut room = bytes_max;
        let fits = |entry: &&LogEntry| {
            let fits = room > 0 && entry.index <= upto;
            room = room.saturating_sub(entry.data.len().max(1));
            fits
        };
        (from >= log.first()).then(|| log.entries_from(from).iter().take_while(fits).cloned().collect())
    }

    fn step_running(&mut self, input: QuorumInput, out: &mut QuorumEffects) {
        let Mode::Running(node) = &mut self.mode else { return };
        // Whichever input comes first may yield the entries behind the snapshot.
        if let Some(snapshot) = self.initial_snapshot.take() {
            out.installed = Some(snapshot);
        }
        match input {
            QuorumInput::Tick => self.tick(1, 0, out),
            QuorumInput::SlowTick { passed_ticks, slack_ticks } => self.tick(passed_ticks, slack_ticks, out),
            QuorumInput::Message { from, bytes } => self.receive(from, &bytes, out),
            QuorumInput::Propose(data) => out.proposed = Some(propose(node, self.role.acting, &data)),
            QuorumInput::Start | QuorumInput::Persisted { .. } | QuorumInput::ClusterMayExist(_) => {}
            QuorumInput::Compact { upto, data } => {
                node.mut_store().compact(upto, data);
                self.writes.request_rewrite();
            }
            QuorumInput::Unreachable(voter) => self.unreachable(voter),
            QuorumInput::TransferLeadership => transfer_leadership(node, self.conf.id),
            QuorumInput::ChangeMembership(wish) => {
                out.changed = Some(begin_change(node, self.role.acting, &wish))
            }
        }
    }

    fn tick(&mut self, passed_ticks: usize, slack_ticks: usize, out: &mut QuorumEffects) {
        let Mode::Running(node) = &mut self.mode else { return };
        self.ticks = self.ticks.wrapping_add(1);
        announce_empty_log(node, self.conf.id, out);
        if self.ticks.is_multiple_of(self.conf.election_ticks) {
            announce_members(node, self.conf.id, out);
        }
        let would_found =
            node.store().members().is_only_voter(self.conf.id) && must_not_lead(node, &self.campaigns);
        if !would_found && !would_win_before_durable(node, self.conf.id) && self.installing.is_empty() {
            self.extension.before_tick(&mut node.raft, passed_ticks, slack_ticks, &mut self.random);
            node.tick();
        }
        if self.role.acting
            && let Some(members) = self.learner_promotion.tick(node, self.conf.catch_up_ticks)
        {
            propose_members(node, &members);
        }
    }

    fn receive(&mut self, from: NodeId, bytes: &Bytes, out: &mut QuorumEffects) {
        let Mode::Running(node) = &mut self.mode else { return };
        // A voter that is behind doesn't know all nodes that may send it messages. So the content is checked, not the
        // sender.
        if from == self.conf.id {
            return;
        }
        let mut message = match Message::decode(bytes) {
            Ok(Message::Raft(message)) => message,
            Ok(Message::RequestLog) => {
                // A node that is not the acting leader responds with the members, so that the sender knows whom to ask.
                let members = || Message::Members(node.store().members().clone());
                let answer =
                    if self.role.acting { Message::LeaderLog(committed_log(node)) } else { members() };
                out.send.extend(answer.encode().map(|bytes| (from, bytes)));
                return;
            }
            Ok(Message::Members(members)) => return self.receive_members(members),
            _ => return,
        };
        (message.from, message.to) = (raft_id(from), raft_id(self.conf.id));
        // A leader that campaigns has stepped down, so waiting for it is useless.
        if is_campaign(&message) && message.from == node.raft.leader_id {
            self.extension.release();
        }
        let members = node.store().members();
        let needs_members = members.get(from).is_none() || message.index == 0 && members.index > 0;
        if is_campaign(&message) && needs_members && !members.all.is_empty() {
            out.send.extend(Message::Members(members.clone()).encode().map(|bytes| (from, bytes)));
        }
        if node.raft.raft_log.last_index() == 0 && !admit_with_empty_log(node, &mut self.campaigns, &message)
        {
            return;
        }
        let waits = would_win_before_durable(node, self.conf.id) || !self.installing.is_empty();
        if waits && may_trigger_election(&message) {
            return;
        }
        if message.has_snapshot() {
            // The `raft` crate only accepts a snapshot whose members include the receiver. This snapshot may be older
            // than the entry that added this node.
            let conf = message.mut_snapshot().mut_metadata().mut_conf_state();
            let this = raft_id(self.conf.id);
            if !conf.voters.contains(&this) && !conf.learners.contains(&this) {
                conf.learners.push(this);
            }
        }
        match judge_message(node, &message) {
            Verdict::Take => {
                if !self.has_seen_leader {
                    super::guard::skip_terms(node, &mut message, &mut self.random);
                }
                // The `raft` crate returns an error for messages that don't fit this node's role. They can be ignored.
                let _ = node.step(*message);
            }
            Verdict::Drop => {}
            Verdict::Forgotten(upto) => {
                let (term, last) = (node.raft.term, upto.max(node.raft.raft_log.last_index()));
                let why = "entries that this voter acknowledged are missing from its log";
                out.trouble =
                    Some(format!("{why}: it doesn't vote until it has the leader's log up to index {last}"));
                let vote = node_id(node.raft.vote);
                self.stop_running(Mode::Recovering(Box::new(LogRecovery::new(term, vote, last))));
            }
            Verdict::TwoHistories(index) => {
                let why = "the leader's log differs from entries that are committed here";
                out.trouble = Some(format!("{why}, at index {index}: this voter stands down"));
                out.stands_down = true;
                self.stop_running(Mode::Stopped);
            }
        }
    }

    /// Handles a member list from another node. If the list is newer and omits this node, this node stops being a
    /// voter. A voter with an empty log takes any newer list, because its configuration may be outdated.
    fn receive_members(&mut self, members: QuorumMembers) {
        let Mode::Running(node) = &mut self.mode else { return };
        let (now, this) = (node.store().members(), self.conf.id);
        let is_empty = node.raft.raft_log.last_index() == 0;
        let newer = members.index > now.index || is_empty && now.index == 0;
        let corrects = is_empty && members.index > 0 && members.is_voter(this);
        let out = now.is_voter(this) && members.get(this).is_none() && !members.all.is_empty();
        if newer && (out || corrects) && node.raft.state != StateRole::Leader {
            apply_members(node, members, this);
        }
    }

    /// Stops taking part in the quorum. Held messages are dropped, because they contain votes or acknowledgements that
    /// this node can no longer guarantee.
    fn stop_running(&mut self, mode: Mode) {
        self.last_members = self.members().clone();
        self.mode = mode;
        self.held.clear();
        self.installing.clear();
        self.writes.discard();
    }

    fn unreachable(&mut self, voter: NodeId) {
        let Mode::Running(node) = &mut self.mode else { return };
        let id = raft_id(voter);
        if node.raft.state == StateRole::Leader {
            let snapshot = node.raft.prs().get(id).is_some_and(|it| it.state == ProgressState::Snapshot);
            if snapshot {
                node.report_snapshot(id, SnapshotStatus::Failure);
            }
            node.report_unreachable(id);
        } else if node.raft.leader_id == id {
            let left = usize::try_from(self.random.below(CAMPAIGN_SPREAD_TICKS)).unwrap_or(0);
            let soon = self.election_timeout_ticks.saturating_sub(1 + left).max(self.conf.election_ticks);
            node.raft.election_elapsed = node.raft.election_elapsed.max(soon);
        }
    }

    fn step_recovery(&mut self, input: QuorumInput, out: &mut QuorumEffects) {
        let Mode::Recovering(recovery) = &mut self.mode else { return };
        match input {
            QuorumInput::Start => {
                let why = "the log is damaged before its end";
                let last = recovery.last;
                out.trouble = Some(format!(
                    "{why}: this voter doesn't vote until it has the leader's log up to index {last}"
                ));
            }
            QuorumInput::Tick | QuorumInput::SlowTick { .. } if recovery.tick(self.conf.heartbeat_ticks) => {
                let all = self.last_members.all.iter().chain(&self.conf.members.all).map(|member| member.id);
                let others: SortedSet<NodeId> = all.filter(|id| *id != self.conf.id).collect();
                let ask = |to| Message::RequestLog.encode().map(|bytes| (to, bytes));
                out.send.extend(others.into_iter().filter_map(ask));
            }
            QuorumInput::Message { bytes, .. } if !self.writes.is_writing() => {
                let whole = match Message::decode(&bytes) {
                    Ok(Message::LeaderLog(whole)) => whole,
                    Ok(Message::Members(members)) if members.index > self.last_members.index => {
                        self.last_members = members;
                        return;
                    }
                    _ => return,
                };
                let Some(log) = recovery.check_leader_log(whole) else { return };
                let state = FrameState {
                    node: self.conf.id,
                    members: log.members.clone(),
                    term: log.term,
                    vote: log.vote,
                    commit: log.commit,
                    last: log.last(),
                };
                out.write = Some(self.writes.replace_file(&state, log.snapshot.as_ref(), &log.entries));
                recovery.taken = Some(log);
            }
            QuorumInput::Propose(_) => out.proposed = Some(ProposalResult::Rejected),
            QuorumInput::ChangeMembership(_) => {
                out.changed = Some(MembershipChangeResult::Rejected(MembershipChangeError::NotLeader))
            }
            _ => {}
        }
    }

    /// Rejoins the quorum once the leader's log has been written to this voter's file.
    fn finish_recovery(&mut self, out: &mut QuorumEffects) {
        let Mode::Recovering(recovery) = &mut self.mode else { return };
        let Some(log) = recovery.taken.take_if(|_| !self.writes.is_writing()) else { return };
        let members = log.members.clone();
        let nothing = Snapshot { index: 0, term: 0, data: Bytes::new(), members };
        out.installed = Some(log.snapshot.clone().unwrap_or(nothing));
        (out.recovered, self.initial_snapshot) = (Some(log.last()), None);
        self.writes.discard();
        self.timeout_drawn_for = None;
        self.mode = Mode::Running(Box::new(create_raft_node(&self.conf, &log)));
    }

    /// Processes the output of the `raft` crate until there is no more.
    fn process_ready(&mut self, out: &mut QuorumEffects) {
        let Mode::Running(node) = &mut self.mode else {
            return self.report_role(QuorumRole { term: self.role.term, ..QuorumRole::default() }, out);
        };
        let mut settled = None;
        loop {
            while node.has_ready() {
                handle_ready(node, self.conf.id, &mut self.writes, &mut self.held, &mut self.installing, out);
            }
            let durable = self.writes.durable();
            if settled == Some(durable) {
                break;
            }
            settled = Some(durable);
            node.on_persist_ready(durable);
            while let Some((_, snapshot)) = self.installing.pop_front_if(|(batch, _)| *batch <= durable) {
                node.advance_apply_to(snapshot.index);
                out.installed = Some(snapshot);
            }
            while let Some((_, messages)) = self.held.pop_front_if(|(batch, _)| *batch <= durable) {
                send(messages, out);
            }
        }
        self.draw_election_timeout();
        self.write_next(out);
        let role = self.current_role();
        self.report_role(role, out);
    }

    fn write_next(&mut self, out: &mut QuorumEffects) {
        let Mode::Running(node) = &self.mode else { return };
        let raft = &node.raft;
        let state = FrameState {
            node: self.conf.id,
            members: node.store().initial_members().clone(),
            term: raft.term,
            vote: node_id(raft.vote),
            commit: raft.raft_log.committed,
            last: raft.raft_log.last_index(),
        };
        if let Some(write) = self.writes.next(&state, node.store()) {
            out.write = Some(write);
        }
    }

    fn current_role(&self) -> QuorumRole {
        let Mode::Running(node) = &self.mode else { return QuorumRole::default() };
        let raft = &node.raft;
        let leads = raft.state == StateRole::Leader;
        let acting = leads && raft.apply_to_current_term();
        // A node without a vote isn't told about new leaders, so the leader that it knows may be outdated.
        let leader = node_id(raft.leader_id).filter(|_| node.store().members().is_voter(self.conf.id));
        QuorumRole { term: raft.term, leader, acting }
    }

    fn report_role(&mut self, role: QuorumRole, out: &mut QuorumEffects) {
        if role != self.role {
            self.role = role;
            self.has_seen_leader |= role.leader.is_some();
            out.role = Some(role);
        }
    }

    /// Draws a new election timeout for every term and state.
    fn draw_election_timeout(&mut self) {
        let Mode::Running(node) = &mut self.mode else { return };
        let state = (node.raft.term, node.raft.state);
        if self.timeout_drawn_for != Some(state) {
            let ticks = self.conf.election_ticks;
            let more = self.random.below(u64::try_from(ticks).unwrap_or(1));
            self.election_timeout_ticks = ticks + usize::try_from(more).unwrap_or(0);
            self.timeout_drawn_for = Some(state);
        }
        node.raft.set_randomized_election_timeout(self.election_timeout_ticks);
    }
}

/// Whether the message is a vote or pre-vote request, which shows that the sender considers itself a voter.
fn is_campaign(message: &eraftpb::Message) -> bool {
    matches!(message.get_msg_type(), MessageType::MsgRequestPreVote | MessageType::MsgRequestVote)
}

/// Whether a node with an empty log may process a message. The node may be a current or former voter with a new disk.
fn admit_with_empty_log(
    node: &RawNode<MemLog>,
    campaigns: &mut Campaigns,
    message: &eraftpb::Message,
) -> bool {
    let (Some(from), Some(this)) = (node_id(message.from), node_id(message.to)) else { return false };
    if !is_campaign(message) {
        return !(may_trigger_election(message) && must_not_lead(node, campaigns));
    }
    campaigns.note(from, (message.log_term, message.index));
    let members = node.store().members();
    // The first leader of a new cluster may have crashed before it sent its first entry.
    let has_voted_for_it = node.raft.vote == message.from;
    members.is_voter(this) && (has_voted_for_it || campaigns.allows(from, this, members))
}

/// Whether this node's log is empty, and the cluster may have metadata elsewhere.
fn must_not_lead(node: &RawNode<MemLog>, campaigns: &Campaigns) -> bool {
    node.raft.raft_log.last_index() == 0 && campaigns.forbid_founding(node.store().members())
}

/// Whether this node is a lone voter that could win an election before its log is durable. The `raft` crate assumes
/// that this can't happen: with several voters, a candidate needs votes from others, and its requests for them wait for
/// the log.
fn would_win_before_durable(node: &RawNode<MemLog>, this: NodeId) -> bool {
    let log = &node.raft.raft_log;
    let alone = node.store().members().is_only_voter(this) && node.raft.state != StateRole::Leader;
    alone && log.persisted < log.last_index()
}

/// Whether a message may make its receiver campaign or win an election. That must not happen while a snapshot is being
/// written: the `raft` crate would search the unapplied entries for membership changes, and these begin before the
/// snapshot and no longer exist.
fn may_trigger_election(message: &eraftpb::Message) -> bool {
    matches!(
        message.get_msg_type(),
        MessageType::MsgTimeoutNow
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgRequestVoteResponse
    )
}
