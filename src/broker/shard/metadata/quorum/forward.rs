//! Sends commands to the active controller, and handles other nodes' requests that concern the metadata.

use super::{MetadataQuorum, Proposer};
use futures_lite::future::or;
use ringlog_base::notify::OneShot;
use ringlog_base::{ErrorCode, NodeId, Origin};
use ringlog_cluster::{Command, CommandError, CommandOutcome, Heartbeat, HeartbeatReply};
use ringlog_peer::{NotController, PeerReply, PeerRequest, ProposeReply};
use ringlog_shard_context::message::PeerLane;
use std::rc::Rc;
use std::time::Duration;

/// How long commands wait for an active controller.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Time between two attempts.
const PAUSE: Duration = Duration::from_millis(30);
/// Time between two proposals that only catch up. Any client can cause them, and each costs the voters a flush.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(20);

impl MetadataQuorum {
    /// Sends a local task's commands to the active controller. Answers when all shards of this node have applied
    /// the result.
    pub(crate) fn propose(self: &Rc<Self>, from: Origin, commands: Vec<Command>) {
        let this = self.clone();
        if matches!(&commands[..], [Command::Schemas(it)] if it.steps.is_empty() && it.expected.is_empty()) {
            let mut waiting = self.catching_up.borrow_mut();
            let is_first = waiting.is_none();
            waiting.get_or_insert_default().push(from);
            drop(waiting);
            if is_first {
                self.node.world().spawn(this.catch_up_task(commands));
            }
            return;
        }
        self.node.world().spawn(async move {
            let outcomes = this.forward(commands).await;
            this.node.with_outbox(|out| out.answer(from, outcomes));
        });
    }

    /// Sends one empty proposal for all tasks that wait. A task that comes meanwhile waits for the next one, because it
    /// may need a later change.
    async fn catch_up_task(self: Rc<Self>, commands: Vec<Command>) {
        let take = || self.catching_up.borrow_mut().as_mut().map(std::mem::take);
        while let Some(waiting) = take().filter(|waiting| !waiting.is_empty()) {
            let outcomes = self.forward(commands.clone()).await;
            self.node
                .with_outbox(|out| waiting.into_iter().for_each(|from| out.answer(from, outcomes.clone())));
            self.node.world().sleep(CATCH_UP_PAUSE).await;
        }
        self.catching_up.take();
    }

    /// Repeats the commands if the controller changes, even if this node was the controller. Apache Kafka's brokers also
    /// retry, so clients don't expect NOT_CONTROLLER for most requests.
    async fn forward(&self, commands: Vec<Command>) -> Vec<CommandOutcome> {
        let until = self.node.world().mono() + TIMEOUT;
        let mut turn = 0;
        loop {
            if let Some(ProposeReply { outcomes, index }) = self.propose_once(commands.clone(), turn).await {
                self.wait_until_applied(index).await;
                return outcomes;
            }
            if self.node.world().mono() >= until {
                let why = "The active controller could not be reached in time.";
                return vec![
                    CommandOutcome::Refused(CommandError::new(ErrorCode::RequestTimedOut, why));
                    commands.len()
                ];
            }
            turn += 1;
            self.wait_for_role_change(PAUSE).await;
        }
    }

    async fn propose_once(&self, commands: Vec<Command>, turn: usize) -> Option<ProposeReply> {
        if self.is_active_controller() {
            return self.execute(commands).await.ok();
        }
        match self
            .node
            .call(self.node_to_ask(turn)?, PeerLane::Metadata, PeerRequest::Propose { commands })
            .await
        {
            Ok(PeerReply::Propose(Ok(reply))) => return Some(reply),
            Ok(PeerReply::Propose(Err(not_controller))) => self.locator.note_reported(not_controller.leader),
            _ => self.locator.note_reported(None),
        }
        None
    }

    /// The active controller, as far as this node knows.
    pub(crate) fn controller(&self) -> Option<NodeId> {
        if self.is_active_controller() { Some(self.node.id()) } else { self.locator.other() }
    }

    /// Waits until all shards have applied what this active controller has decided so far. Returns false if it doesn't
    /// answer as the active controller.
    pub(crate) async fn catch_up_with(&self, controller: NodeId) -> bool {
        if self.controller() != Some(controller) {
            return false;
        }
        let Some(ProposeReply { index, .. }) = self.propose_once(Vec::new(), 0).await else { return false };
        self.wait_until_applied(index).await;
        true
    }

    /// Executes commands on this node, and waits until their records are committed.
    async fn execute(&self, commands: Vec<Command>) -> Result<ProposeReply, NotController> {
        if !self.is_active_controller() {
            return Err(self.locator.not_controller());
        }
        let slot = OneShot::default();
        self.queue_proposal(Proposer::Node(slot.clone()), commands);
        slot.receive().await
    }

    /// Sends a broker's heartbeat to the active controller. `None` if it wasn't reached, or if the reply `is_overtaken`
    /// by the reply to a later heartbeat.
    pub(crate) async fn send_heartbeat(
        &self,
        heartbeat: Heartbeat,
        is_overtaken: impl Fn() -> bool,
    ) -> Option<HeartbeatReply> {
        if self.is_active_controller() {
            return self.take_heartbeat(&heartbeat).inspect(|_| self.locator.note_heard());
        }
        let to = self.node_to_ask(usize::try_from(self.node.world().random() % 7).unwrap_or(0))?;
        let lane = if heartbeat.sequence % 2 == 1 { PeerLane::Metadata } else { PeerLane::Heartbeats };
        // Slack prolongs the call. It must not delay the search for a new active controller, which may grant no slack.
        let search = async {
            if !self.node.slack().is_zero() {
                self.node.world().sleep(self.node.conf().cluster.session_timeout / 2).await;
                if !is_overtaken() {
                    self.locator.note_reported(None);
                }
            }
            std::future::pending().await
        };
        let result = or(self.node.call(to, lane, PeerRequest::Heartbeat(heartbeat)), search).await;
        match result {
            _ if is_overtaken() => {}
            Ok(PeerReply::Heartbeat(Ok(reply))) => {
                self.locator.note_reported(Some(to));
                self.locator.note_heard();
                return Some(reply);
            }
            Ok(PeerReply::Heartbeat(Err(not_controller))) => {
                self.locator.note_reported(not_controller.leader)
            }
            _ => self.locator.note_reported(None),
        }
        None
    }

    /// Waits until commands can be sent. A voter waits until there is an active controller. Other nodes can send
    /// commands to any voter at once.
    pub(crate) async fn wait_for_controller(&self) {
        let is_known = || self.is_active_controller() || self.locator.active().is_some();
        self.signals.role.until(|| !self.votes() || is_known()).await;
    }

    /// Whether other nodes report this node's ID as the active controller, although this process isn't it.
    pub(crate) fn is_controller_elsewhere(&self) -> bool {
        !self.is_active_controller() && self.locator.active() == Some(self.node.id())
    }

    /// The node to ask: the active controller if it is known. Otherwise the other nodes are tried in turn, first the
    /// voters in the metadata and then the configured voters, which may know the current voters.
    pub(super) fn node_to_ask(&self, turn: usize) -> Option<NodeId> {
        let (this, state) = (self.node.id(), self.state.borrow());
        let mut others: Vec<NodeId> = state.cluster.voters().iter().map(|voter| voter.id).collect();
        for voter in &self.node.conf().cluster.voters {
            if !others.contains(&voter.id) {
                others.push(voter.id);
            }
        }
        others.retain(|id| *id != this);
        self.locator.other().or_else(|| others.get(turn.checked_rem(others.len())?).copied())
    }

    /// Waits for a while, or until the quorum has another leader or term.
    pub(crate) async fn wait_for_role_change(&self, pause: Duration) {
        let role = self.role();
        let changed = self.signals.role.until(|| self.role() != role);
        or(self.node.world().sleep(pause), changed).await;
    }

    /// Answers another node's request that concerns the metadata.
    pub(crate) async fn answer_peer(self: Rc<Self>, from: Origin, request: PeerRequest) {
        let reply = self.reply_to(request).await;
        self.node.with_outbox(|out| out.answer(from, reply));
    }

    async fn reply_to(&self, request: PeerRequest) -> PeerReply {
        match request {
            PeerRequest::Propose { commands } => PeerReply::Propose(self.execute(commands).await),
            PeerRequest::Heartbeat(heartbeat) => PeerReply::Heartbeat(
                self.take_heartbeat(&heartbeat).ok_or_else(|| self.locator.not_controller()),
            ),
            PeerRequest::FetchMetadata { broker, from, wait_ms } => {
                let wait = Duration::from_millis(u64::try_from(wait_ms).unwrap_or(0));
                PeerReply::FetchMetadata(self.entries_from(from, broker, wait).await)
            }
            PeerRequest::HandOver(moves) => {
                PeerReply::HandOver { is_complete: self.hand_over_here(moves).await }
            }
            PeerRequest::Hello(_)
            | PeerRequest::Raft { .. }
            | PeerRequest::CallBack { .. }
            | PeerRequest::Fetch(_)
            | PeerRequest::Range(_)
            | PeerRequest::Txn(_)
            | PeerRequest::Share(_)
            | PeerRequest::Mirror(_)
            | PeerRequest::Backup { .. }
            | PeerRequest::Recall(_)
            | PeerRequest::OperatorQuery(_)
            | PeerRequest::Relay(_) => PeerReply::Raft,
        }
    }
}
