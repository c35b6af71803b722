//! This node's work as a current or future voter. This module feeds events to the quorum's state machine, and carries
//! out its effects.

use super::metadata_log::MetadataLog;
use super::{MetadataQuorum, State, decode_records};
use crate::voter_address;
use bytes::Bytes;
use futures_lite::future::or;
use ringlog_base::limits::VOTER_CATCH_UP_MS;
use ringlog_base::notify::{Notify, OneShot};
use ringlog_base::{NodeId, SortedMap};
use ringlog_cluster::{ClusterState, Slack};
use ringlog_peer::PeerRequest;
use ringlog_quorum::{
    LogContent, LogWrite, QuorumConf, QuorumEffects, QuorumInput, QuorumMembers, QuorumNode,
};
use ringlog_shard_context::message::{PeerLane, ToPeers};
use ringlog_shard_context::outbox::Outbox;
use ringlog_wire::Str;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// Maximum number of messages that wait for one node. Further messages are dropped, as if the connection had lost them.
const OUTGOING_MAX: usize = 4096;
/// Maximum number of nodes with a queue of messages. This is far more than there are ever voters.
const OUTGOING_NODES_MAX: usize = 64;
/// A call of at most so many bytes doesn't hold up the next call for longer than a tick, up to the number of calls below.
const SMALL_CALL_BYTES: usize = 1000;
const CALLS_MAX: usize = 8;
/// An only voter with an empty log waits this long for the nodes that may have the cluster's data. They try to connect at least
/// twice in this time.
const INTRODUCTION_TIME: Duration = Duration::from_millis(1200);
/// Pause after a message couldn't be delivered.
const REACH_PAUSE: Duration = Duration::from_millis(20);

pub(super) struct Voter {
    machine: QuorumNode,
    /// Whether this node has a vote, as of the last entry that the machine has applied.
    votes: bool,
    log: Rc<MetadataLog>,
    /// The next pending write to the metadata log.
    write: Option<LogWrite>,
    outgoing: SortedMap<NodeId, Rc<Outgoing>>,
    /// The time by the wall clock, in ms, at which something was last received from each node.
    heard: SortedMap<NodeId, i64>,
    /// The same for the last message after which this node, as the leader, knew the sender to have all committed entries.
    caught_up: SortedMap<NodeId, i64>,
    followed: Option<FollowedLeader>,
}

/// The leader that this node has last followed. If this node replaces a leader that is only slow, it must not fence it.
struct FollowedLeader {
    id: NodeId,
    heard_at: Duration,
    earned: Slack,
}

/// A confirmation of each heartbeat would double the messages of an idle quorum. One for this time is enough to measure the
/// round trip, and to find a dead connection.
const CONFIRMATION_INTERVAL: Duration = Duration::from_millis(400);
const HEARTBEAT_BYTES_MAX: usize = 64;

/// Messages to one node.
#[derive(Default)]
struct Outgoing {
    messages: RefCell<Vec<Bytes>>,
    due: Notify,
    /// The calls that wait for their replies.
    calls: Cell<usize>,
    /// Until this time, heartbeats and their responses need no confirmation.
    confirmed_until: Cell<Duration>,
}

/// The result of a step, besides the effects of the state machine.
struct Stepped {
    /// There is nothing to do.
    idle: bool,
    /// Queues of nodes that get messages for the first time.
    fresh: Vec<(NodeId, Rc<Outgoing>)>,
    /// Whether this node has a vote now, if that has changed.
    votes: Option<bool>,
}

impl MetadataQuorum {
    /// The address at which other nodes reach a member, if this node's log or the metadata has it.
    pub(crate) fn address_of(&self, id: NodeId) -> Option<Str> {
        let state = self.state.borrow();
        let known = state.voter.as_ref().and_then(|voter| voter.machine.address_of(id));
        known.or_else(|| voter_address(&state.cluster, id))
    }

    /// Recovers this node's log.
    pub(super) async fn load_voter(&self) -> Result<Voter, String> {
        let log = Rc::new(MetadataLog::new(self.node.clone(), &self.dirs));
        let recovered = log.open(self.profile.history().is_some()).await?;
        let conf = self.machine_conf();
        check_log(&conf, &recovered)?;
        let machine = QuorumNode::new(conf, recovered);
        Ok(Voter {
            votes: machine.members().is_voter(self.node.id()),
            machine,
            log,
            write: None,

            outgoing: SortedMap::new(),
            heard: SortedMap::new(),
            caught_up: SortedMap::new(),
            followed: None,
        })
    }

    fn machine_conf(&self) -> QuorumConf {
        let cluster = &self.node.conf().cluster;
        let tick = cluster.quorum_heartbeat_interval.as_nanos().max(1);
        let ticks = |time: Duration| usize::try_from(time.as_nanos().div_ceil(tick)).unwrap_or(usize::MAX);
        QuorumConf {
            id: self.node.id(),
            members: QuorumMembers::initial(
                cluster.voters.iter().map(|voter| (voter.id, voter.address.as_str().into())),
            ),
            election_ticks: ticks(cluster.election_timeout).max(2),
            heartbeat_ticks: 1,
            catch_up_ticks: ticks(Duration::from_millis(u64::from(VOTER_CATCH_UP_MS.unsigned_abs()))),
            seed: self.node.world().random(),
        }
    }

    pub(super) fn start_voter(self: &Rc<Self>, log: Rc<MetadataLog>) {
        let world = self.node.world();
        world.spawn(self.clone().write_task(log.clone()));
        world.spawn(self.clone().erase_task(log.clone()));
        world.spawn(self.clone().check_log_task(log));
        if self.node.conf().cluster.has_peers() {
            self.step_in_task(QuorumInput::ClusterMayExist(true));
            world.spawn(self.clone().founding_task());
        }
        self.step_in_task(QuorumInput::Start);
        // A node that always stays the only voter has no elections, so it needs no ticks.
        let is_only_voter = self.state.borrow().is_only_voter(self.node.id());
        if self.node.conf().cluster.has_peers() || !is_only_voter {
            world.spawn(self.clone().tick_task());
        }
    }

    /// Keeps an empty log from beginning a second cluster while this node or another one has data of the first.
    async fn founding_task(self: Rc<Self>) {
        let (world, cluster) = (self.node.world(), &self.node.conf().cluster);
        let is_alone = || self.state.borrow().is_only_voter(self.node.id());
        if is_alone() {
            world.sleep(INTRODUCTION_TIME).await;
        }
        while self.is_log_empty() {
            let is_known = self.profile.history().is_some() || self.state.borrow().profiles.know_history();
            if is_known
                && is_alone()
                && let Some(suppressed) = self.node.may_log("empty voter")
            {
                let what = "the only voter has no metadata, but other nodes have data of the cluster: it waits for its disk";
                tracing::error!(suppressed, "{what}");
            }
            self.step_in_task(QuorumInput::ClusterMayExist(is_known));
            world.sleep(cluster.quorum_heartbeat_interval).await;
        }
    }

    /// Feeds an event to the state machine, and performs its effects.
    pub(super) fn step(self: &Rc<Self>, input: QuorumInput, out: &mut Outbox) -> QuorumEffects {
        let (mut effects, this) = (QuorumEffects::default(), self.node.id());
        let stepped = {
            let mut state = self.state.borrow_mut();
            state.voter.as_mut().map(|voter| voter.step(input, this, &mut effects))
        };
        let Some(Stepped { idle: false, fresh, votes }) = stepped else { return effects };
        for (to, outgoing) in fresh {
            self.node.world().spawn(self.clone().send_task(to, outgoing));
        }
        self.signals.write.notify();
        if let Some(trouble) = &effects.trouble {
            tracing::error!(%trouble, "a problem in the metadata quorum");
        }
        if let Some(upto) = effects.recovered {
            tracing::info!(
                upto,
                "the damaged metadata log was replaced by the leader's: this voter votes again"
            );
        }
        if let Some(snapshot) = &effects.installed {
            // While a node becomes a voter, it may have applied later entries from other nodes. A voter whose log was
            // replaced has to start with the snapshot in any case.
            if self.index() < snapshot.index || effects.recovered.is_some() {
                self.replace_state(snapshot.index, snapshot.data.clone(), out);
            }
        }
        if !effects.committed.is_empty() {
            self.take_committed(std::mem::take(&mut effects.committed), out);
        }
        if effects.stands_down {
            let why = "the active controller lacks metadata that is committed on this node. Other voters have lost \
                       their disks or got older ones back. This node's data is unchanged; see docs/guide/voters.md";
            self.give_up(why.to_owned());
        }
        if let Some(votes) = votes {
            tracing::info!(votes, "this node became a voter of the metadata quorum, or is no longer one");
            self.signals.role.notify();
            self.signals.committed.notify();
        }
        if let Some(role) = effects.role {
            self.take_role(role, out);
        }
        effects
    }

    /// Like `step`, but delivers the resulting messages itself, for callers that have no outbox.
    fn step_in_task(self: &Rc<Self>, input: QuorumInput) {
        self.node.with_outbox(|out| self.step(input, out));
    }

    async fn tick_task(self: Rc<Self>) {
        let pause = self.node.conf().cluster.quorum_heartbeat_interval;
        let ticks =
            |time: Duration| usize::try_from(time.as_nanos() / pause.as_nanos()).unwrap_or(usize::MAX);
        while self.has_voter() {
            let began = self.node.world().mono();
            self.node.sleep_watchfully(self.node.world().rest_of_period(pause)).await;
            let now = self.node.world().mono();
            let slack = self.state.borrow().controller.common_slack(now).max(self.node.slack());
            self.step_in_task(match ticks(slack) {
                0 => QuorumInput::Tick,
                slack_ticks => QuorumInput::SlowTick {
                    passed_ticks: ticks(now.saturating_sub(began)).max(1),
                    slack_ticks,
                },
            });
            if self.health.disk_hangs() || self.log_hangs() {
                // Nothing that this node proposes could be committed, so another voter has to lead.
                self.step_in_task(QuorumInput::TransferLeadership);
                // From now on this node fetches committed entries from other nodes.
                self.signals.role.notify();
            }
        }
    }

    pub(super) fn is_log_empty(&self) -> bool {
        let status = self.state.borrow().voter.as_ref().map(|voter| voter.machine.status());
        status.is_some_and(|it| it.last == 0 && !it.is_recovering)
    }

    /// Whether this node takes part in the quorum, as a voter or as a learner.
    pub(super) fn has_voter(&self) -> bool {
        self.state.borrow().voter.is_some()
    }

    /// Whether this node fetches committed entries from other nodes instead of its own log. A voter does so if its disk
    /// hangs, or it would never learn that other brokers now lead its partitions. It also does so if its peer port is
    /// unreachable or its heartbeats get no answer, because the quorum's leader can't send it entries.
    pub(super) fn learns_from_others(&self) -> bool {
        // The replacement of a damaged log may set the metadata back.
        let is_recovering =
            || self.state.borrow().voter.as_ref().is_some_and(|it| it.machine.status().is_recovering);
        let is_unanswered = self.health.contact().is_cut_off() && !is_recovering();
        let is_cut_off = self.log_hangs() || self.health.is_port_closed() || is_unanswered;
        !self.votes() || is_cut_off && !self.is_active_controller()
    }

    pub(crate) fn set_port_closed(&self, is_closed: bool) {
        self.health.set_port_closed(is_closed);
        self.review_source();
    }

    /// Must be called when `learns_from_others` may have become true.
    pub(crate) fn review_source(&self) {
        self.signals.role.notify();
    }

    fn log_hangs(&self) -> bool {
        self.state.borrow().voter.as_ref().is_some_and(|voter| voter.log.hangs())
    }

    /// Notes that something was received from a node.
    pub(super) fn note_heard(&self, node: NodeId) {
        let now_ms = self.node.world().wall_ms();
        if let Some(voter) = &mut self.state.borrow_mut().voter {
            voter.heard.insert(node, now_ms);
        }
    }

    /// Measures the gaps between the Raft messages of the last leader. The first long gap may end after its replacement.
    fn time_leader(&self, from: NodeId) {
        let (now, state) = (self.node.world().mono(), &mut *self.state.borrow_mut());
        let Some(voter) = &mut state.voter else { return };
        if let Some(leader) = voter.followed.as_mut().filter(|it| it.id == from) {
            let interval = ringlog_io::longest_period(self.node.conf().cluster.quorum_heartbeat_interval);
            leader.earned.observe(leader.heard_at + interval, now);
            leader.heard_at = now;
        } else if state.role.leader == Some(from) {
            voter.followed = Some(FollowedLeader { id: from, heard_at: now, earned: Slack::default() });
        }
    }

    /// Feeds messages of another node to the state machine.
    pub(crate) fn take_raft(self: &Rc<Self>, from: NodeId, messages: Vec<Bytes>, out: &mut Outbox) {
        if self.state.borrow().profiles.is_foreign(from, self.profile.history()) {
            return;
        }
        self.note_heard(from);
        self.time_leader(from);
        for bytes in messages {
            self.step(QuorumInput::Message { from, bytes }, out);
        }
        self.note_caught_up(from);
    }

    /// A majority commits each entry before the other voters have it, so a healthy voter is often behind for a moment.
    fn note_caught_up(&self, node: NodeId) {
        let (now_ms, state) = (self.node.world().wall_ms(), &mut *self.state.borrow_mut());
        let is_leader = state.role.leader == Some(self.node.id());
        if is_leader && let Some(voter) = &mut state.voter {
            let status = voter.machine.status();
            if status.members.iter().any(|it| it.member.id == node && it.last >= Some(status.committed)) {
                voter.caught_up.insert(node, now_ms);
            }
        }
    }

    /// The connection to another node broke. If that node leads the quorum, it may have failed. A follower that has
    /// nothing to send would otherwise notice that only at the election timeout.
    pub(crate) fn peer_lost(self: &Rc<Self>, node: NodeId, out: &mut Outbox) {
        self.step(QuorumInput::Unreachable(node), out);
    }

    /// Sends messages to one node. Messages that arrive during a call go with the next call. A late reply doesn't stop the
    /// heartbeats: TCP notices a lost packet by the packets behind it, and would otherwise wait about an election timeout.
    async fn send_task(self: Rc<Self>, to: NodeId, outgoing: Rc<Outgoing>) {
        while self.has_voter() {
            outgoing.due.notified().await;
            let messages = std::mem::take(&mut *outgoing.messages.borrow_mut());
            if messages.is_empty() {
                continue;
            }
            let (world, bytes) = (self.node.world(), messages.iter().map(Bytes::len).sum::<usize>());
            if bytes <= HEARTBEAT_BYTES_MAX && world.mono() < outgoing.confirmed_until.get() {
                self.node.with_outbox(|out| out.send_local(ToPeers::Raft { to, messages }));
                continue;
            }
            let (is_small, done) = (bytes <= SMALL_CALL_BYTES, OneShot::default());
            outgoing.calls.set(outgoing.calls.get() + 1);
            world.spawn(self.clone().deliver(to, messages, outgoing.clone(), done.clone()));
            if is_small && outgoing.calls.get() < CALLS_MAX {
                or(done.receive(), world.sleep(self.node.conf().cluster.quorum_heartbeat_interval)).await;
            } else {
                done.receive().await;
            }
        }
    }

    async fn deliver(
        self: Rc<Self>,
        to: NodeId,
        messages: Vec<Bytes>,
        outgoing: Rc<Outgoing>,
        done: OneShot<()>,
    ) {
        let request = PeerRequest::Raft { from: self.node.id(), messages };
        let began = self.node.world().mono();
        if self.node.call(to, PeerLane::Metadata, request).await.is_ok() {
            outgoing.confirmed_until.set(began + CONFIRMATION_INTERVAL);
        } else {
            outgoing.confirmed_until.take();
            self.step_in_task(QuorumInput::Unreachable(to));
            self.node.world().sleep(REACH_PAUSE).await;
        }
        outgoing.calls.set(outgoing.calls.get() - 1);
        done.send(());
    }
}

fn check_log(conf: &QuorumConf, log: &LogContent) -> Result<(), String> {
    let list =
        |members: &QuorumMembers| members.voters().map(|id| id.to_string()).collect::<Vec<_>>().join(",");
    let (logged, configured) = (list(log.newest_members()), list(&conf.members));
    let changed = log.newest_members().index > 0;
    if changed && logged != configured {
        tracing::info!(voters = logged, "the voters have changed since coordinator.voters was written");
    }
    // The voters can only be changed through the metadata log. A configuration that lists other voters than the
    // unchanged log is a dangerous mistake: new voters with empty logs could outvote the voter that has the metadata.
    if !changed && log.members.is_voter(conf.id) && logged != configured {
        return Err(format!(
            "coordinator.voters names nodes {configured}, but the metadata log is of the voters {logged}; \
             voters are added and removed while they run"
        ));
    }
    // The damaged part of the log may have contained entries that added voters, in which case the configuration would
    // list some of them. A log without a valid frame lists no voters.
    let logged = log.newest_members();
    let is_only_voter = (logged.voters().next().is_none() || logged.is_only_voter(conf.id))
        && conf.members.is_only_voter(conf.id);
    match log.damage.filter(|_| is_only_voter) {
        Some(damage) => {
            let position = damage.position;
            Err(format!(
                "metadata.journal and its copy are damaged at byte {position}, and no other voter has their content. \
                 Restore the data directory from a backup"
            ))
        }
        None => Ok(()),
    }
}

impl Voter {
    pub(super) fn machine(&self) -> &QuorumNode {
        &self.machine
    }

    pub(super) fn votes(&self) -> bool {
        self.votes
    }

    pub(super) fn log(&self) -> &Rc<MetadataLog> {
        &self.log
    }

    pub(super) fn take_write(&mut self) -> Option<LogWrite> {
        self.write.take()
    }

    /// The leader that this node has last followed, and the slack that its late messages have earned.
    pub(super) fn followed(&self) -> Option<(NodeId, Slack)> {
        self.followed.as_ref().map(|it| (it.id, it.earned))
    }

    pub(super) fn heard_ms(&self, node: NodeId) -> Option<i64> {
        self.heard.get(&node).copied()
    }

    pub(super) fn caught_up_ms(&self, node: NodeId) -> Option<i64> {
        self.caught_up.get(&node).copied()
    }

    fn step(&mut self, input: QuorumInput, this: NodeId, effects: &mut QuorumEffects) -> Stepped {
        self.machine.step(input, effects);
        let votes = self.machine.members().is_voter(this);
        let changed = std::mem::replace(&mut self.votes, votes) != votes;
        let idle = effects.is_empty() && !changed;
        let mut fresh = Vec::new();
        if let Some(write) = effects.write.take() {
            assert!(self.write.is_none(), "one write at a time");
            self.write = Some(write);
        }
        for (to, bytes) in effects.send.drain(..) {
            if !self.outgoing.contains_key(&to) {
                if self.outgoing.len() >= OUTGOING_NODES_MAX {
                    continue;
                }
                let outgoing = Rc::new(Outgoing::default());
                self.outgoing.insert(to, outgoing.clone());
                fresh.push((to, outgoing));
            }
            let Some(outgoing) = self.outgoing.get(&to) else { continue };
            let mut messages = outgoing.messages.borrow_mut();
            if messages.len() < OUTGOING_MAX {
                messages.push(bytes);
            }
            outgoing.due.notify();
        }
        Stepped { idle, fresh, votes: changed.then_some(votes) }
    }
}

impl State {
    /// Rebuilds the metadata up to `index` from the log, without uncommitted records. `None` if the log doesn't have
    /// it.
    pub(super) fn rebuilt(&self) -> Option<ClusterState> {
        let (snapshot, entries) = self.voter.as_ref()?.machine.log(self.index)?;
        let mut cluster = match snapshot {
            Some(snapshot) => ClusterState::decode(snapshot.data).ok()?,
            None => ClusterState::new(self.cluster.cluster_id()),
        };
        for entry in entries {
            decode_records(&entry).ok()?.iter().for_each(|record| cluster.apply(record));
        }
        Some(cluster)
    }

    /// The metadata up to `index`, encoded.
    pub(super) fn committed(&self) -> Option<(u64, Bytes)> {
        if self.controller.has_pending() {
            return Some((self.index, self.rebuilt()?.encode()));
        }
        Some((self.index, self.cluster.encode()))
    }
}
