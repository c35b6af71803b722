//! The cluster's metadata on this node.
//!
//! All shards read the same copy of the metadata (`copies`), and follow its changes (`apply`). The changes come from the
//! metadata quorum. This node's part in the quorum runs on the first shard (`quorum`). The first shard also registers
//! the broker (`registration`), with the epoch that belongs to its disk (`broker_epoch`), and reports whether the broker
//! can lead partitions (`health`, `contact`, `shutdown`). It finds out how long the broker is sure to lead (`lease`), and how
//! far its clock can be trusted (`clock`). `logging` writes what a person on call should know.

mod apply;
mod broker_epoch;
mod clock;
mod contact;
mod copies;
mod health;
mod lease;
mod logging;
mod quorum;
mod registration;
mod shutdown;

use apply::Update;
use clock::ClockKeeper;
pub use clock::{CLOCK_FILE, clock_file_at};
use copies::{Committed, Distributor};
use health::Health;
use lease::LeaseKeeper;
use logging::{BrokerLogger, Obstacle, WaitLogger};
use quorum::MetadataQuorum;
use registration::BrokerLifecycle;
use ringlog_base::notify::Notify;
use ringlog_base::{NodeId, SortedSet, TopicPartition};
use ringlog_cluster::ClusterState;
use ringlog_io::LocalBoxFuture;
use ringlog_metrics::NodeMetrics;
use ringlog_metrics::condition::Condition;
use ringlog_shard_context::message::{ToMetadata, ToPartitions};
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_context::outbox::Outbox;
use ringlog_shard_context::profile::OwnProfile;
use ringlog_shard_context::view::MetadataWriter;
use ringlog_storage::DataDir;
use ringlog_wire::Str;
use shutdown::Shutdown;
use std::cell::{OnceCell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Time between two checks whether there is something to log.
const LOGGING_PAUSE: Duration = Duration::from_secs(1);

/// This shard's view of the metadata and, on the first shard, this node's part in the quorum.
pub struct Metadata {
    node: Rc<NodeContext>,
    view: MetadataWriter,
    /// What this shard hasn't adopted yet.
    updates: RefCell<VecDeque<Update>>,
    to_reopen: RefCell<SortedSet<TopicPartition>>,
    work_due: Notify,
    /// Used only on the first shard.
    distributor: Distributor,
    health: Rc<Health>,
    shutdown: Rc<Shutdown>,
    /// This node's part in the quorum; `None` except on the first shard.
    quorum: Option<Rc<MetadataQuorum>>,
    /// This broker's registration with the active controller; `None` except on the first shard.
    lifecycle: Option<Rc<BrokerLifecycle>>,
    /// `None` except on the first shard.
    lease: Option<Rc<LeaseKeeper>>,
    dirs: Rc<[DataDir]>,
    /// Set when the first shard starts.
    clock: OnceCell<Rc<ClockKeeper>>,
    /// Writes the log lines about this broker and its followers. Exists only on the first shard of a node with peers.
    logger: Option<RefCell<BrokerLogger>>,
}

impl Metadata {
    pub fn new(
        node: Rc<NodeContext>,
        view: MetadataWriter,
        dirs: Rc<[DataDir]>,
        profile: Rc<OwnProfile>,
        node_metrics: Arc<NodeMetrics>,
    ) -> Rc<Self> {
        let (health, shutdown) = (Rc::<Health>::default(), Rc::<Shutdown>::default());
        let quorum = node
            .is_first()
            .then(|| MetadataQuorum::new(node.clone(), health.clone(), dirs.clone(), profile, node_metrics));
        let lease = quorum.clone().map(|quorum| LeaseKeeper::new(node.clone(), quorum));
        let lifecycle = quorum.clone().zip(lease.clone()).map(|(quorum, lease)| {
            BrokerLifecycle::new(node.clone(), quorum, lease, health.clone(), shutdown.clone(), &dirs)
        });
        let has_logger = node.is_first() && node.conf().cluster.has_peers();
        let logger = has_logger.then(|| RefCell::new(BrokerLogger::new(node.id())));
        Rc::new(Metadata {
            node,
            view,
            updates: RefCell::default(),
            to_reopen: RefCell::default(),
            work_due: Notify::default(),
            distributor: Distributor::default(),
            health,
            shutdown,
            quorum,
            lifecycle,
            lease,
            dirs,
            clock: OnceCell::new(),
            logger,
        })
    }

    /// Starts to apply metadata. The first shard recovers this node's metadata log and sends the metadata to all
    /// shards.
    ///
    /// # Errors
    /// The log can't be used. The text is for the operator.
    pub fn start(self: &Rc<Self>) -> LocalBoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            self.node.world().spawn(self.clone().apply_task());
            if self.logger.is_some() {
                self.node.world().spawn(self.clone().logging_task());
            }
            let (Some(quorum), Some(lifecycle)) = (&self.quorum, &self.lifecycle) else { return Ok(()) };
            let this = self.clone();
            self.node.world().spawn(async move { this.distributor.run(&this.node).await });
            quorum.start().await?;
            _ = self.clock.set(ClockKeeper::start(&self.node, &self.dirs).await);
            self.node.world().spawn(lifecycle.clone().registration_task());
            if self.logger.is_some() && self.node.conf().cluster.roles.broker {
                self.node.world().spawn(self.clone().contact_task());
            }
            quorum.settled().await
        })
    }

    /// What keeps this node from its part in the cluster. Only the first shard knows all of it.
    pub fn conditions(&self) -> Vec<Condition> {
        let (now, contact) = (self.node.world().mono(), self.health.contact());
        let (mut found, mut silent) = (self.health.conditions(now), Vec::new());
        match self.obstacle(now) {
            Some(Obstacle::NoController { silent: ids, .. }) => silent.extend(ids.iter().map(|id| id.0)),
            Some(Obstacle::Unregistered(why)) => found.push(Condition::NotRegistered { why }),
            None => {}
        }
        if self.node.view().controller().is_none() || contact.is_cut_off() {
            found.push(Condition::NoController { silent });
        }
        found
            .extend(contact.demotion().map(|reason| Condition::Demoted { broker: self.node.id().0, reason }));
        found
    }

    pub fn expiry_condition(&self) -> Option<Condition> {
        self.clock.get()?.condition()
    }

    /// What keeps this node from taking part in the cluster, if something does. Only the first shard knows it.
    fn obstacle(&self, now: Duration) -> Option<Obstacle> {
        let rejection = self.lifecycle.as_ref()?.rejection();
        rejection.map(Obstacle::Unregistered).or_else(|| self.quorum().obstacle(now))
    }

    pub fn handle(self: &Rc<Self>, message: ToMetadata, out: &mut Outbox) {
        match message {
            ToMetadata::Install { index, state } => self.distributor.queue(Committed::State(index, state)),
            ToMetadata::Apply { index, records } => {
                self.distributor.queue(Committed::Records(index, records))
            }
            ToMetadata::Adopt { index, state, change } => self.queue_update(Update { index, state, change }),
            ToMetadata::Reopen(partition) => self.queue_reopening(partition),
            ToMetadata::Controller(controller) => {
                self.view.set_controller(controller);
            }
            ToMetadata::CutOff(is_cut_off) => self.view.set_cut_off(is_cut_off),
            ToMetadata::FollowersMoved(moves) => {
                if let Some(logger) = &self.logger {
                    let now = self.node.world().mono();
                    logger.borrow_mut().observe_followers(now, &self.node.view().read(), &moves);
                }
            }
            ToMetadata::HandedOver => self.shutdown.complete(),
            ToMetadata::LogDirFailed => self.health.log_dir_failed(),
            ToMetadata::DiskWaits { shard, wait } => {
                self.health.set_disk_wait(shard, wait, self.node.conf().cluster.replica_lag_max);
            }
            ToMetadata::FetchStuck { shard, fetch, is_stuck } => {
                self.health.set_stuck(shard, fetch, is_stuck.then(|| self.node.world().mono()));
            }
            ToMetadata::Withdraw(withdrawal) => {
                self.view.set_withdrawal(*withdrawal);
                out.send_local(ToPartitions::WithdrawalChanged);
            }
            ToMetadata::Propose { from, commands } => self.quorum().propose(from, commands),
            ToMetadata::Applied { shard, index, records } => {
                self.quorum().shard_applied(shard, index, records);
            }
            ToMetadata::Raft { from, messages } => self.quorum().take_raft(from, messages, out),
            ToMetadata::Greeted { node, profile } => self.quorum().take_profile(node, profile),
            ToMetadata::PeerLost(node) => {
                self.quorum().peer_lost(node, out);
                self.lease.iter().for_each(LeaseKeeper::probe);
            }
            ToMetadata::PortClosed(is_closed) => self.quorum().set_port_closed(is_closed),
            ToMetadata::AnswerPeer { from, request } => {
                self.node.world().spawn(self.quorum().clone().answer_peer(from, *request));
            }
        }
    }

    /// Periodically logs conditions that have lasted long enough to report, until the broker stops.
    async fn logging_task(self: Rc<Self>) {
        let mut waits = WaitLogger::default();
        loop {
            self.node.world().next_period(LOGGING_PAUSE).await;
            if self.shutdown.is_requested() || self.node.is_draining() {
                return;
            }
            let now = self.node.world().mono();
            logging::write(&self.node, waits.observe(now, self.obstacle(now)));
            if let Some(logger) = &self.logger {
                let lines = logger.borrow_mut().tick(now, &self.node.view().read());
                logging::write(&self.node, lines);
            }
        }
    }

    /// Waits until the cluster rejects this process, for example because another process has its node ID. Returns the
    /// text for the operator. Completes only on the first shard.
    pub async fn rejected(&self) -> String {
        match &self.quorum {
            Some(quorum) => quorum.rejected().await,
            None => std::future::pending().await,
        }
    }

    fn quorum(&self) -> &Rc<MetadataQuorum> {
        self.quorum.as_ref().expect("messages for the quorum go to the first shard")
    }

    /// The address at which other nodes reach a member of the quorum, if the metadata or this node's log has it.
    pub fn address_of(&self, id: NodeId) -> Option<String> {
        let known = self.quorum.as_ref().and_then(|quorum| quorum.address_of(id));
        known.or_else(|| voter_address(&self.node.view().read(), id)).map(|address| address.to_string())
    }
}

/// Draws a random ID, for example to distinguish this process from others with the same node ID.
fn random_id(node: &NodeContext) -> [u8; 16] {
    let world = node.world();
    ((u128::from(world.random()) << 64) | u128::from(world.random())).to_be_bytes()
}

/// The address of a member of the quorum according to the metadata.
fn voter_address(cluster: &ClusterState, id: NodeId) -> Option<Str> {
    cluster.voters().iter().find(|voter| voter.id == id).map(|voter| voter.peer.clone())
}
