//! This node's part in the metadata quorum, on the first shard: the metadata log, and the active controller.
//!
//! | file | duty |
//! |---|---|
//! | `voter` | drives the quorum's state machine (`ringlog_quorum`) |
//! | `log_tasks` | performs the state machine's writes, and has the log compacted |
//! | `learn` | fetches committed entries from other nodes while this one doesn't vote, and serves them to other nodes |
//! | `commit` | applies committed entries, and answers commands |
//! | `controller` | executes commands while this node is the active controller |
//! | `forward` | sends commands and heartbeats to the active controller if that is another node |
//! | `handover` | delays commands until the leaders that they replace have handed over their logs |
//! | `voter_changes` | adds and removes voters |
//! | `versions` | which versions the nodes speak (`NodeProfiles`), and the commands that depend on it |
//! | `history` | stops this node if the quorum's metadata has another history than its own |
//! | `status` | describes the quorum, and what this node waits for |
//!
//! These types own a part of the state, and know nothing of `MetadataQuorum`:
//!
//! | type | file | duty |
//! |---|---|---|
//! | `MetadataLog` | `metadata_log` | keeps the log in all directories of the node |
//! | `LogFiles` | `log_files` | writes and reads the two files of the log in one directory, and finds damage |
//! | `Publisher` | `publisher` | sends committed metadata to the shards, and tracks what they have applied |
//! | `ControllerLocator` | `locator` | knows which node is the active controller |
//!
//! **Invariant:** a command is answered only after its records are committed. Until then `controller::PendingEntry` has
//! the answer. (the simulator must notice the planted fault `UnflushedMetadataLog`)

mod commit;
mod controller;
mod forward;
mod handover;
mod history;
mod learn;
mod locator;
mod log_files;
mod log_tasks;
mod metadata_log;
mod publisher;
mod status;
mod versions;
mod voter;
mod voter_changes;

use super::health::Health;
use bytes::Bytes;
use controller::Controller;
use locator::ControllerLocator;
use publisher::Publisher;
use ringlog_base::notify::{Notify, OneShot};
use ringlog_base::{NodeId, Origin, Semaphore};
use ringlog_cluster::{ClusterState, Command, Handover, MetadataRecord};
use ringlog_metrics::NodeMetrics;
use ringlog_peer::{NotController, ProposeReply};
use ringlog_quorum::{LogEntry, QuorumRole};
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_context::outbox::Outbox;
use ringlog_shard_context::profile::OwnProfile;
use ringlog_storage::DataDir;
use ringlog_wire::{DecodeError, Reader, Writer};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use versions::NodeProfiles;
use voter::Voter;
use voter_changes::VoterChanges;

/// This node's part in the quorum. Every node has this part, even if it never votes.
pub(super) struct MetadataQuorum {
    node: Rc<NodeContext>,
    health: Rc<Health>,
    dirs: Rc<[DataDir]>,
    profile: Rc<OwnProfile>,
    node_metrics: Arc<NodeMetrics>,
    locator: ControllerLocator,
    state: RefCell<State>,
    signals: Signals,
    /// The proposals that announce their elections to leaders.
    announcers: Rc<Semaphore>,
    /// The tasks that wait for the next attempt to catch up. `None` if no `catch_up_task` runs.
    catching_up: RefCell<Option<Vec<Origin>>>,
}

struct State {
    /// The metadata as of `index`. On the active controller it also includes records that aren't committed yet.
    cluster: ClusterState,
    /// The last entry of the log that is committed and applied here.
    index: u64,
    /// The log may have a password or a key that the metadata no longer has.
    has_dropped_secret: bool,
    role: QuorumRole,
    /// The last leader of the quorum that this process has known.
    last_leader: Option<NodeId>,
    profiles: NodeProfiles,
    /// Why this process can't go on as a part of the cluster.
    final_problem: Option<String>,
    /// `None` before the log is read, after it has failed, and on a node that can't become a voter.
    voter: Option<Voter>,
    controller: Controller,
    voter_changes: VoterChanges,
    publisher: Publisher,
    /// Why this node can't take part in the quorum any more.
    failure: Option<String>,
}

/// Notifications between tasks.
#[derive(Default)]
struct Signals {
    /// Commands were queued, or the next commands can be executed.
    proposals: Notify,
    /// The log has something to write.
    write: Notify,
    /// More entries are committed.
    committed: Notify,
    /// Shards have applied more entries.
    applied: Notify,
    /// The active controller may have changed, or this node has gained or lost its vote.
    role: Notify,
    /// A heartbeat has arrived.
    sessions: Notify,
    /// This process can't go on as a part of the cluster.
    given_up: Notify,
}

/// The sender of commands, which gets their outcomes.
enum Proposer {
    /// The proposal comes from a task of this node or of another node.
    Node(OneShot<Result<ProposeReply, NotController>>),
    /// The proposal comes from the active controller itself, which needs no answer.
    Controller,
}

/// Commands that aren't executed yet.
struct Proposal {
    from: Proposer,
    commands: Vec<Command>,
    handover: Handover,
}

impl MetadataQuorum {
    pub(super) fn new(
        node: Rc<NodeContext>,
        health: Rc<Health>,
        dirs: Rc<[DataDir]>,
        profile: Rc<OwnProfile>,
        node_metrics: Arc<NodeMetrics>,
    ) -> Rc<Self> {
        let mut profiles = NodeProfiles::default();
        profiles.insert(node.id(), profile.get());
        let state = State {
            cluster: ClusterState::new(node.cluster_id()),
            index: 0,
            has_dropped_secret: false,
            role: QuorumRole::default(),

            last_leader: None,
            profiles,
            final_problem: None,
            voter: None,
            controller: Controller::default(),
            voter_changes: VoterChanges::default(),
            publisher: Publisher::default(),
            failure: None,
        };
        let (state, signals) = (RefCell::new(state), Signals::default());
        Rc::new(MetadataQuorum {
            locator: ControllerLocator::new(node.clone()),
            node,
            health,
            dirs,
            profile,
            node_metrics,
            state,
            signals,
            announcers: Rc::new(Semaphore::new(handover::ASKING_MAX)),
            catching_up: RefCell::default(),
        })
    }

    /// Recovers this node's log, and joins the quorum.
    pub(super) async fn start(self: &Rc<Self>) -> Result<(), String> {
        self.load_history().await;
        let mut log = None;
        if self.node.conf().cluster.roles.coordinator {
            let voter = self.load_voter().await?;
            log = Some(voter.log().clone());
            self.state.borrow_mut().voter = Some(voter);
        }
        let world = self.node.world();
        world.spawn(self.clone().controller_task());
        world.spawn(self.clone().sessions_task());
        world.spawn(self.clone().expire_tokens_task());
        world.spawn(self.clone().forget_topics_task());
        world.spawn(self.clone().learn_task());
        self.dirs.iter().for_each(|dir| world.spawn(dir.reserve.clone().refill_task()));
        if let Some(log) = log {
            self.start_voter(log);
        }
        Ok(())
    }

    /// Waits until startup can no longer fail. If this node is the only voter, that is when it has become the active
    /// controller, unless its log is empty and it listens for other nodes first.
    pub(super) async fn settled(&self) -> Result<(), String> {
        let this = self.node.id();
        let may_join = self.node.conf().cluster.has_peers() && self.is_log_empty();
        let settled = || {
            let state = self.state.borrow();
            let has_failed = state.failure.is_some() || state.final_problem.is_some();
            may_join || !state.is_only_voter(this) || state.role.acting || has_failed
        };
        self.signals.role.until(settled).await;
        let state = self.state.borrow();
        state.failure.clone().or_else(|| state.final_problem.clone()).map_or(Ok(()), Err)
    }

    /// The last entry of the log that is committed and applied here.
    pub(super) fn index(&self) -> u64 {
        self.state.borrow().index
    }

    /// Returns a cluster-wide broker setting from the quorum's metadata, which may be newer than the shards' copies.
    pub(super) fn shared_broker_config(&self, key: &str) -> Option<String> {
        self.state.borrow().cluster.broker_configs().get(key).cloned()
    }

    fn role(&self) -> QuorumRole {
        self.state.borrow().role
    }

    fn is_active_controller(&self) -> bool {
        self.role().acting
    }

    /// Whether this node has a vote.
    fn votes(&self) -> bool {
        self.state.borrow().voter.as_ref().is_some_and(|voter| voter.votes())
    }

    /// Ends the process, because it can't go on as a part of the cluster. The text is for the operator.
    pub(super) fn give_up(&self, why: String) {
        self.state.borrow_mut().final_problem.get_or_insert(why);
        self.signals.given_up.notify();
        self.signals.role.notify();
    }

    pub(super) fn has_given_up(&self) -> bool {
        self.state.borrow().final_problem.is_some()
    }

    /// Waits until this process can't go on as a part of the cluster. Returns the text for the operator.
    pub(super) async fn rejected(&self) -> String {
        self.signals.given_up.until(|| self.has_given_up()).await;
        self.state.borrow().final_problem.clone().unwrap_or_default()
    }

    /// Ends this node's part in the quorum until the process restarts. From then on it fetches entries from other
    /// nodes.
    ///
    /// A node that already fetches its entries from other nodes has no such fallback. It stops, because stale metadata
    /// would mislead its clients.
    fn leave_quorum(&self, why: String, out: &mut Outbox) {
        if self.learns_from_others() {
            return self.give_up(why);
        }
        tracing::error!(error = %why, "this node leaves the metadata quorum until it is restarted");
        // Change the role first, because rolling back to the committed metadata needs the voter's log.
        self.take_role(QuorumRole::default(), out);
        {
            let mut state = self.state.borrow_mut();
            (state.voter, state.failure) = (None, Some(why));
        }
        self.signals.role.notify();
    }
}

impl State {
    /// Whether a node is the only voter.
    fn is_only_voter(&self, id: NodeId) -> bool {
        self.voter.as_ref().is_some_and(|voter| voter.machine().members().is_only_voter(id))
    }
}

/// Encodes the records of one entry, in order.
fn encode_records(records: &[MetadataRecord]) -> Bytes {
    let mut w = Writer::new();
    w.array_len(Some(records.len()), true);
    records.iter().for_each(|record| record.encode(&mut w));
    w.into_pieces().concat().into()
}

/// Encodes an entry for a node that doesn't vote.
fn encode_entry(entry: &LogEntry) -> Bytes {
    match &entry.members {
        Some(members) => encode_records(&[voter_changes::record(members)]),
        None => entry.data.clone(),
    }
}

/// Decodes the records of an entry. The entry that a new leader appends is empty.
fn decode_records(entry: &LogEntry) -> Result<Vec<MetadataRecord>, DecodeError> {
    let mut records = Vec::new();
    if let Some(members) = &entry.members {
        return Ok(vec![voter_changes::record(members)]);
    }
    if entry.data.is_empty() {
        return Ok(records);
    }
    let mut r = Reader::new(entry.data.clone());
    let count = r.array_len(true)?.ok_or(DecodeError::Length)?;
    for _ in 0..count {
        records.push(MetadataRecord::decode(&mut r)?);
    }
    r.finish()?;
    Ok(records)
}
