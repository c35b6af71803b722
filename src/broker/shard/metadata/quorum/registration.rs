//! Registers this broker. After that, the shards get the metadata and serve clients, and the broker sends heartbeats to
//! the active controller.

use super::MetadataQuorum;
use crate::BrokerRuntime;
use crate::message::PeerLane;
use crate::metadata::broker_epoch;
use futures_lite::future::or;
use ringlog_base::{BrokerEpoch, ErrorCode};
use ringlog_cluster::{
    Command, CommandError, CommandOutcome, ConfigEdit, ConfigTarget, Heartbeat, HeartbeatReply, Registration,
};
use ringlog_conf::ValueSource;
use ringlog_io::World;
use ringlog_peer::{PeerReply, PeerRequest};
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

impl<B: BrokerRuntime> MetadataQuorum<B> {
    /// Registers this broker, and keeps it registered.
    pub(super) async fn registration_task(self: Rc<Self>) {
        if !self.node.conf().cluster.roles.broker {
            return self.install_now();
        }
        let incarnation = self.draw_id();
        let mut epoch = self.register(incarnation, None).await;
        if self.state.borrow().final_problem.is_some() {
            return;
        }
        self.install_now();
        self.node.world().spawn(self.clone().share_min_insync());
        self.wait_until_applied(self.index()).await;
        let mut out = self.node.outbox();
        self.serve_everywhere(&mut out);
        self.node.route(out);
        while self.node.conf().cluster.has_peers() {
            if !self.keep_session(epoch).await {
                epoch = self.register(incarnation, Some(epoch)).await;
            }
        }
    }

    fn install_now(&self) {
        let mut out = self.node.outbox();
        self.install_everywhere(&mut out);
        self.node.route(out);
    }

    /// Makes this broker's `min.insync.replicas` the cluster's setting if the cluster has none, as Apache Kafka does.
    /// Elections use the cluster's setting. If that were lower than the number of replicas that acknowledgements wait
    /// for, fewer replicas would stay eligible. After an outage of all brokers, a partition might then have to wait for
    /// the very last one.
    async fn share_min_insync(self: Rc<Self>) {
        let (own, source) = self.node.conf().layers.value(MIN_INSYNC);
        if !self.node.conf().cluster.has_peers() || source == ValueSource::Default {
            return;
        }
        let own = own.to_owned();
        loop {
            let shared = self.state.borrow().cluster.broker_configs().get(MIN_INSYNC).cloned();
            if let Some(shared) = shared {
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

    /// Draws a random ID, for example to distinguish this process from others with the same node ID.
    pub(super) fn draw_id(&self) -> [u8; 16] {
        let world = self.node.world();
        let bits = (u128::from(world.random()) << 64) | u128::from(world.random());
        bits.to_be_bytes()
    }

    /// Tries to register until that succeeds, and stores the new broker epoch. `last` is the epoch under which this
    /// process was registered before.
    async fn register(&self, incarnation: [u8; 16], last: Option<BrokerEpoch>) -> BrokerEpoch {
        // A voter whose ID another process has, too, never learns of an active controller. It has to ask.
        or(self.signals.role.until(|| self.can_register()), self.node.world().sleep(PATIENCE)).await;
        let info = self.node.info();
        let mut taken_since = None;
        loop {
            let registration = Registration {
                id: self.node.id(),
                incarnation,
                endpoints: info.endpoints.clone(),
                peer: info.peer.clone(),
                rack: info.rack.clone(),
                shards: self.node.shards(),
                clean_epoch: broker_epoch::last(&self.node).await,
            };
            let outcome = self.node.command(vec![Command::RegisterBroker(registration)]).await.pop();
            let rejection = match outcome {
                Some(CommandOutcome::Registered { epoch }) => {
                    match broker_epoch::write(&self.node, epoch).await {
                        Ok(()) => {
                            self.state.borrow_mut().rejection = None;
                            let mut out = self.node.outbox();
                            self.announce_epoch(epoch, &mut out);
                            self.node.route(out);
                            return epoch;
                        }
                        Err(error) => {
                            if error.is_shortage() {
                                self.node.reserve().wait_for_room("the broker's epoch", &error).await;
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

    /// Notes why this broker isn't registered. `taken_since` is since when another process seems to have its ID.
    ///
    /// After a crash, that may be the crashed process, until its session ends. But if this process `was_registered`,
    /// another one has replaced it. Both would lead the same partitions, so this one stops at once.
    fn note_rejection(
        &self,
        rejection: Option<CommandError>,
        was_registered: bool,
        taken_since: &mut Option<Duration>,
    ) {
        let now = self.node.world().mono();
        let conf = &self.node.conf().cluster;
        let last_session = conf.session_timeout + PATIENCE;
        let mut state = self.state.borrow_mut();
        let code = rejection.as_ref().map(|rejection| rejection.error);
        let is_taken = code == Some(ErrorCode::DuplicateBrokerRegistration);
        // If the other process is the active controller, the other nodes can only say that. They also say it for a
        // moment after the active controller has crashed.
        let seems_taken = !state.role.acting && state.active_controller == Some(self.node.id());
        if is_taken || seems_taken {
            let time = now.saturating_sub(*taken_since.get_or_insert(now));
            let is_replaced = is_taken && was_registered;
            if is_replaced || time >= last_session {
                state.rejection = Some(self.id_is_taken());
            }
            if is_replaced || time >= conf.registration_timeout.max(last_session) {
                state.final_problem = Some(self.id_is_taken());
                self.signals.given_up.notify();
            }
            return;
        }
        *taken_since = None;
        // Without an active controller, `obstacle` knows more than these errors say.
        let is_unreachable = matches!(code, Some(ErrorCode::NotController | ErrorCode::RequestTimedOut));
        state.rejection = rejection.filter(|_| !is_unreachable).map(|rejection| rejection.message);
    }

    fn id_is_taken(&self) -> String {
        let id = self.node.id();
        format!("another process with node.id {id} is running; each node needs an ID of its own")
    }

    /// Waits until this process can't go on as a part of the cluster. Returns the text for the operator.
    pub(in crate::metadata) async fn rejected(&self) -> String {
        self.signals.given_up.until(|| self.state.borrow().final_problem.is_some()).await;
        self.state.borrow().final_problem.clone().unwrap_or_default()
    }

    /// A voter waits until there is an active controller. Other nodes can send their registration to any voter at once.
    fn can_register(&self) -> bool {
        !self.votes() || self.is_active_controller() || self.state.borrow().active_controller.is_some()
    }

    /// Sends a heartbeat, and waits until the next one is due. Returns false if the broker has to register again.
    async fn keep_session(&self, epoch: BrokerEpoch) -> bool {
        let heartbeat = Heartbeat {
            broker: self.node.id(),
            epoch,
            applied: self.records_applied(),
            wants_fence: self.health.wants_fence(),
            wants_shutdown: self.shutdown.is_requested(),
        };
        let Some(reply) = self.send_heartbeat(heartbeat).await else {
            self.wait_for_role_change(RETRY).await;
            return true;
        };
        self.note_controller_heard();
        if reply.error != ErrorCode::None {
            tracing::warn!(error = ?reply.error, "this broker has to register again");
            return false;
        }
        if reply.may_shut_down {
            self.shutdown.complete();
        }
        let pause = self.node.conf().cluster.heartbeat_interval;
        // A broker that is catching up, fenced or shutting down sends its next heartbeat sooner.
        if !reply.caught_up || reply.fenced || heartbeat.wants_shutdown {
            self.node.world().sleep(pause.min(RETRY)).await;
        } else {
            or(self.node.world().sleep(pause), self.shutdown.requested()).await;
        }
        true
    }

    async fn send_heartbeat(&self, heartbeat: Heartbeat) -> Option<HeartbeatReply> {
        if self.is_active_controller() {
            return self.take_heartbeat(heartbeat);
        }
        let to = self.node_to_ask(usize::try_from(self.node.world().random() % 7).unwrap_or(0))?;
        match self.node.call(to, PeerLane::Metadata, PeerRequest::Heartbeat(heartbeat)).await {
            Ok(PeerReply::Heartbeat(Ok(reply))) => Some(reply),
            Ok(PeerReply::Heartbeat(Err(not_controller))) => {
                self.note_controller(not_controller.leader);
                None
            }
            _ => {
                self.note_controller(None);
                None
            }
        }
    }
}
