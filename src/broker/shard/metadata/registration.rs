//! Registers this broker. After that, the shards get the metadata and serve clients, and the broker sends heartbeats to
//! the active controller.

use super::health::Health;
use super::lease::LeaseKeeper;
use super::quorum::MetadataQuorum;
use super::shutdown::Shutdown;
use super::{broker_epoch, random_id};
use futures_lite::future::or;
use ringlog_base::notify::OneShot;
use ringlog_base::{BrokerEpoch, ErrorCode};
use ringlog_cluster::{
    Command, CommandError, CommandOutcome, ConfigEdit, ConfigTarget, Heartbeat, HeartbeatReply, LOG_DIRS_KEY,
    LastRun, Registration,
};
use ringlog_conf::ValueSource;
use ringlog_shard_context::message::{ShardMessage, ToPartitions};
use ringlog_shard_context::node::NodeContext;
use ringlog_storage::{DataDir, EveryDir};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// Time between two attempts to register. The session of the previous process may have to end first.
const PAUSE: Duration = Duration::from_millis(100);
/// Time after which a voter tries to register although it knows no active controller.
const PATIENCE: Duration = Duration::from_secs(2);
/// Time between two attempts to send a heartbeat.
const RETRY: Duration = Duration::from_millis(30);

/// The setting with the number of in-sync replicas that acks=all requires.
const MIN_INSYNC: &str = "min.insync.replicas";

/// This broker's registration with the active controller. Only the first shard has one.
pub(super) struct BrokerLifecycle {
    node: Rc<NodeContext>,
    quorum: Rc<MetadataQuorum>,
    lease: Rc<LeaseKeeper>,
    health: Rc<Health>,
    shutdown: Rc<Shutdown>,
    dirs: EveryDir,
    /// Why the active controller doesn't register this broker.
    rejection: RefCell<Option<String>>,
    /// The `Heartbeat::sequence` of the last heartbeat that was sent, and of the last one that was answered.
    sent: Cell<u64>,
    answered: Cell<u64>,
    /// The epoch that the active controller no longer accepts.
    stale_epoch: Cell<Option<BrokerEpoch>>,
}

impl BrokerLifecycle {
    pub(super) fn new(
        node: Rc<NodeContext>,
        quorum: Rc<MetadataQuorum>,
        lease: Rc<LeaseKeeper>,
        health: Rc<Health>,
        shutdown: Rc<Shutdown>,
        dirs: &Rc<[DataDir]>,
    ) -> Rc<Self> {
        Rc::new(BrokerLifecycle {
            dirs: EveryDir::new(node.world(), dirs),
            node,
            quorum,
            lease,
            health,
            shutdown,
            rejection: RefCell::default(),
            sent: Cell::new(0),
            answered: Cell::new(0),
            stale_epoch: Cell::new(None),
        })
    }

    /// Why the active controller doesn't register this broker, if it has given a reason.
    pub(super) fn rejection(&self) -> Option<String> {
        self.rejection.borrow().clone()
    }
    /// Registers this broker, and keeps it registered.
    pub(super) async fn registration_task(self: Rc<Self>) {
        if !self.node.conf().cluster.roles.broker {
            return self.install_now();
        }
        let incarnation = random_id(&self.node);
        let has_crashed =
            matches!(broker_epoch::last(&self.node, &self.dirs).await, Some(LastRun::Crashed(_)));
        let mut epoch = self.register(incarnation, None).await;
        if self.quorum.has_given_up() {
            return;
        }
        self.install_now();
        self.node.world().spawn(self.clone().share_min_insync());
        self.quorum.wait_until_applied(self.quorum.index()).await;
        self.report_dirs().await;
        self.node.world().spawn(report_memory_task(self.node.clone()));
        if has_crashed {
            broker_epoch::report_crash(&self.node);
        }
        self.tell_every_shard(|| ShardMessage::Serve);
        while self.node.conf().cluster.has_peers() {
            self.keep_session(epoch).await;
            if self.stale_epoch.take() == Some(epoch) {
                epoch = self.register(incarnation, Some(epoch)).await;
            }
        }
    }

    /// Tells the active controller which directories this broker has, and which replicas it lacks. The first heartbeat must
    /// wait for that: an election of a missing replica would make the other eligible replicas ineligible.
    async fn report_dirs(&self) {
        for shard in self.node.every_owner() {
            let () = self.node.ask(shard, |from| ToPartitions::AwaitOfflineReport { from }).await;
        }
        let (id, list) = (self.node.id(), self.node.conf().log_dirs.join(","));
        let is_needed = self.node.info().log_dirs.are_several() || self.node.info().log_dirs.may_lack_logs();
        while is_needed && self.node.view().read().node_configs(id).get(LOG_DIRS_KEY) != Some(&list) {
            let edits = vec![(LOG_DIRS_KEY.to_owned(), ConfigEdit::Set(list.clone()))];
            if self.node.command(vec![Command::EditConfigs { target: ConfigTarget::Broker(id), edits }]).await
                != [CommandOutcome::Done]
            {
                self.node.world().sleep(PAUSE).await;
            }
        }
    }

    fn install_now(&self) {
        self.node.with_outbox(|out| self.quorum.install_everywhere(out));
    }

    fn tell_every_shard(&self, message: impl Fn() -> ShardMessage) {
        self.node.with_outbox(|out| self.node.every_shard().for_each(|shard| out.send(shard, message())));
    }

    /// Makes this broker's `min.insync.replicas` the cluster-wide setting if the cluster has none yet, as Apache Kafka
    /// does. Elections use the cluster-wide value. If that were lower than the broker's value, fewer replicas would
    /// stay eligible, and after a full outage a partition might have to wait for the broker that failed last.
    async fn share_min_insync(self: Rc<Self>) {
        let (own, source) = self.node.conf().layers.value(MIN_INSYNC);
        if !self.node.conf().cluster.has_peers() || source == ValueSource::Default {
            return;
        }
        let own = own.to_owned();
        loop {
            if let Some(shared) = self.quorum.shared_broker_config(MIN_INSYNC) {
                if shared != own {
                    tracing::warn!(
                        "{MIN_INSYNC}={own} of this broker has no effect: the cluster's setting is {shared}"
                    );
                }
                return;
            }
            let edits = vec![(MIN_INSYNC.to_owned(), ConfigEdit::Set(own.clone()))];
            self.node.command(vec![Command::EditConfigs { target: ConfigTarget::Brokers, edits }]).await;
            self.node.world().sleep(PAUSE).await;
        }
    }

    /// Tries to register until that succeeds, and stores the new broker epoch. `last` is the epoch under which this
    /// process was registered before.
    async fn register(&self, incarnation: [u8; 16], last: Option<BrokerEpoch>) -> BrokerEpoch {
        // The wait is limited: a voter whose ID another process also uses never learns of an active controller, and
        // must try to register anyway.
        or(self.quorum.wait_for_controller(), self.node.world().sleep(PATIENCE)).await;
        let info = self.node.info();
        let mut taken_since = None;
        loop {
            let registration = Registration {
                id: self.node.id(),
                incarnation,
                endpoints: info.endpoints.clone(),
                peer: info.peer.clone(),
                rack: info.rack.clone(),
                shards: self.node.owners(),
                last_run: broker_epoch::last(&self.node, &self.dirs).await,
            };
            let outcome = self.node.command(vec![Command::RegisterBroker(registration)]).await.pop();
            let rejection = match outcome {
                Some(CommandOutcome::Registered { epoch }) => {
                    match broker_epoch::write(&self.node, &self.dirs, epoch).await {
                        Ok(()) => {
                            self.rejection.replace(None);
                            self.tell_every_shard(|| ShardMessage::Registered(epoch));
                            return epoch;
                        }
                        Err(error) => {
                            for dir in self.dirs.ready().filter(|_| error.is_shortage()) {
                                dir.reserve.wait_for_room("the broker's epoch", &error).await;
                            }
                            Some(CommandError::new(ErrorCode::KafkaStorageError, error.to_string()))
                        }
                    }
                }
                Some(CommandOutcome::Refused(rejection)) => Some(rejection),
                _ => None,
            };
            self.note_rejection(rejection, last.is_some(), &mut taken_since);
            self.node.world().sleep(PAUSE).await;
        }
    }

    /// Records why the registration was rejected. `taken_since` is the time since which another process seems to use
    /// this node ID.
    ///
    /// After a crash, the other process may be the crashed one, until its session expires. But if this process
    /// `was_registered`, a live process has replaced it. Both would lead the same partitions, so this process stops at
    /// once.
    fn note_rejection(
        &self,
        rejection: Option<CommandError>,
        was_registered: bool,
        taken_since: &mut Option<Duration>,
    ) {
        let now = self.node.world().mono();
        let conf = &self.node.conf().cluster;
        let last_session = conf.session_timeout + PATIENCE;

        let code = rejection.as_ref().map(|rejection| rejection.error);
        let is_taken = code == Some(ErrorCode::DuplicateBrokerRegistration);
        // If a process with this node's ID is the active controller, there is no rejection: the other nodes just report
        // this ID as the controller. They also do so for a moment after this node has crashed as the controller.
        if is_taken || self.quorum.is_controller_elsewhere() {
            let time = now.saturating_sub(*taken_since.get_or_insert(now));
            let is_replaced = is_taken && was_registered;
            if is_replaced || time >= last_session {
                self.rejection.replace(Some(self.id_is_taken()));
            }
            if is_replaced || time >= conf.registration_timeout.max(last_session) {
                self.quorum.give_up(self.id_is_taken());
            }
            return;
        }
        *taken_since = None;
        // Without an active controller, `obstacle` gives a better explanation than these errors.
        let is_unreachable = code == Some(ErrorCode::RequestTimedOut);
        self.rejection.replace(rejection.filter(|_| !is_unreachable).map(|rejection| rejection.message));
    }

    fn id_is_taken(&self) -> String {
        let id = self.node.id();
        format!("another process with node.id {id} is running; each node needs an ID of its own")
    }

    /// Sends a heartbeat, and waits until the next one is due. A reply that is late doesn't delay the next heartbeat, which
    /// takes another connection.
    async fn keep_session(self: &Rc<Self>, epoch: BrokerEpoch) {
        let (world, wants_shutdown) = (self.node.world(), self.shutdown.is_requested());
        self.sent.set(self.sent.get() + 1);
        let heartbeat = Heartbeat {
            broker: self.node.id(),
            epoch,
            applied: self.quorum.records_applied(),
            wants_fence: self.health.wants_fence(),
            wants_shutdown,
            sequence: self.sent.get(),
            symptoms: self.health.symptoms(world.mono()),
        };
        let result = OneShot::default();
        world.spawn(self.clone().deliver(heartbeat, result.clone()));
        let early = async {
            match result.receive().await {
                None => self.quorum.wait_for_role_change(RETRY).await,
                Some(reply) if reply.error != ErrorCode::None => {}
                Some(reply) if reply.fenced || wants_shutdown => world.sleep(RETRY).await,
                Some(_) => self.shutdown.requested().await,
            }
        };
        or(world.next_period(self.node.conf().cluster.heartbeat_interval), early).await;
    }

    /// Delivers one heartbeat, and acts on its reply.
    async fn deliver(self: Rc<Self>, heartbeat: Heartbeat, result: OneShot<Option<HeartbeatReply>>) {
        let (epoch, sequence, sent) = (heartbeat.epoch, heartbeat.sequence, self.node.now());
        self.health.contact_mut().note_sent();
        let reply = self.quorum.send_heartbeat(heartbeat, || self.answered.get() > sequence).await;
        result.send(reply);
        let Some(reply) = reply else { return self.lease.probe() };
        self.lease.take_reply(sent, !reply.fenced && reply.caught_up);
        self.answered.set(sequence);
        self.health.contact_mut().note_answered(&reply);
        if reply.error != ErrorCode::None {
            if self.stale_epoch.replace(Some(epoch)) != Some(epoch) {
                tracing::warn!(error = ?reply.error, "this broker has to register again");
            }
        } else if reply.may_shut_down {
            self.shutdown.complete();
        }
    }
}

/// Tells the active controller how many replicas and schemas this broker can bear, as soon as the cluster's version allows that.
async fn report_memory_task(node: Rc<NodeContext>) {
    let (broker, count, bytes) =
        (node.id(), node.conf().replicas_max(), node.conf().memory.schemas_bytes_max as u64);
    let is_reported = || {
        let cluster = node.view().read();
        cluster.replicas_max(broker) == Some(count) && cluster.schema_limits().get(&broker) == Some(&bytes)
    };
    while !is_reported() && !node.is_draining() {
        let is_known = node.view().read().metadata_version() >= ringlog_cluster::MetadataVersion::V0_5;
        let commands =
            vec![Command::LimitReplicas { broker, count }, Command::LimitSchemas { broker, bytes }];
        if !is_known || node.command(commands).await.iter().any(|it| *it != CommandOutcome::Done) {
            node.world().next_period(std::time::Duration::from_secs(5)).await;
        }
    }
}
