//! The context that all parts of a shard share: its runtime, the configuration, the metadata, and the way to other
//! parts, shards and nodes.

use super::FIRST_SHARD;
use super::drop_here::DropHere;
use super::outbox::{Messages, Outbox};
use super::tasks::PendingAnswers;
use super::view::MetadataView;

use ringlog_audit::{AuditLog, Entry};
use ringlog_base::expiry::ExpiryClock;
use ringlog_base::memory::{Pool, PoolKind, Pools};
use ringlog_base::notify::Notify;
use ringlog_base::{BrokerEpoch, Lease, NodeId, Now, ShardId, SortedMap, TopicPartition};
use ringlog_cluster::{ClusterState, NodeInfo, Slack};
use ringlog_conf::{BrokerConf, EffectiveConf};
use ringlog_io::World;
use ringlog_metrics::incidents::{ErrorDetail, Incident, IncidentKey, IncidentKind, Incidents, Pause};
use ringlog_metrics::{LogLimiter, ShardMetrics};
use std::cell::{Cell, OnceCell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of outbox buffers that are kept for reuse.
const BUFFERS_MAX: usize = 8;
/// A buffer for more messages than this isn't kept.
const BUFFER_MESSAGES_MAX: usize = 256;

/// Delivers messages to the parts of a shard and to other shards.
pub trait Route {
    fn route(&self, out: Outbox);
}

/// The stages of a shard's life, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum ShardStage {
    /// Metadata and logs are being recovered.
    #[default]
    Starting,
    /// Clients are served.
    Serving,
    /// No new requests are read. Requests in progress still get their responses.
    Draining,
}

/// What the first shard finds out about the time, and the other shards of its process read.
#[derive(Clone, Default)]
pub struct SharedTime {
    lease: Arc<Lease>,
    clock: Arc<ExpiryClock>,
}

/// The contents of a `NodeContext` that are known when the shard is created.
pub struct NodeSetup {
    pub world: World,
    pub conf: Rc<BrokerConf>,
    pub node: NodeInfo,
    pub cluster_id: String,
    pub clean_epoch: Option<BrokerEpoch>,
    pub shard_id: ShardId,
    pub shards: u16,
    pub owners: u16,
    pub pools: Pools,
    pub time: SharedTime,
    pub audit: Option<Rc<dyn AuditLog>>,
    pub metrics: Arc<ShardMetrics>,
}

/// The context of one shard. A dependency of only one or two parts belongs in their constructors instead.
pub struct NodeContext {
    setup: NodeSetup,
    view: DropHere<Rc<MetadataView>>,
    router: OnceCell<Weak<dyn Route>>,
    /// Empty buffers for outboxes.
    buffers: DropHere<RefCell<Vec<Messages>>>,
    pending_answers: DropHere<PendingAnswers>,
    /// The epoch under which this process is registered.
    broker_epoch: Cell<Option<BrokerEpoch>>,
    /// Limits log lines that clients can cause, by kind.
    logged: RefCell<SortedMap<&'static str, LogLimiter>>,
    incidents: RefCell<Incidents>,
    slack: RefCell<Slack>,
    stage: Cell<ShardStage>,
    /// Notified when `stage` changes.
    lifecycle: Notify,
}

impl NodeContext {
    pub fn new(setup: NodeSetup, view: Rc<MetadataView>) -> Rc<Self> {
        Rc::new(NodeContext {
            setup,
            view: DropHere::new(view),
            router: OnceCell::new(),
            buffers: DropHere::new(RefCell::default()),
            pending_answers: DropHere::new(PendingAnswers::default()),
            broker_epoch: Cell::default(),
            logged: RefCell::default(),
            incidents: RefCell::default(),
            slack: RefCell::default(),
            stage: Cell::default(),
            lifecycle: Notify::default(),
        })
    }

    /// Sets the router that delivers messages. Called once.
    pub fn set_router(&self, router: Weak<dyn Route>) {
        assert!(self.router.set(router).is_ok(), "a shard has one router");
    }

    /// Delivers the messages of a task. The caller must hold no borrow of a `RefCell`.
    pub fn route(&self, out: Outbox) {
        if out.is_empty() {
            self.reuse(out.into_messages());
        } else if let Some(router) = self.router.get().and_then(Weak::upgrade) {
            router.route(out);
        }
    }

    pub fn outbox(&self) -> Outbox {
        Outbox::new(self.shard_id(), self.buffers.borrow_mut().pop().unwrap_or_default())
    }

    /// Does a task's work that sends messages, and delivers them. The caller must hold no borrow of a `RefCell`.
    pub fn with_outbox<T>(&self, work: impl FnOnce(&mut Outbox) -> T) -> T {
        let mut out = self.outbox();
        let result = work(&mut out);
        self.route(out);
        result
    }

    /// Keeps an outbox's buffer for reuse, because every request needs several outboxes.
    pub fn reuse(&self, mut buffer: Messages) {
        let mut buffers = self.buffers.borrow_mut();
        if buffers.len() < BUFFERS_MAX && buffer.capacity() <= BUFFER_MESSAGES_MAX {
            buffer.clear();
            buffers.push(buffer);
        }
    }

    pub(crate) fn pending_answers(&self) -> &PendingAnswers {
        &self.pending_answers
    }

    pub fn world(&self) -> &World {
        &self.setup.world
    }

    pub fn conf(&self) -> &BrokerConf {
        &self.setup.conf
    }

    /// What this broker reports to clients about itself.
    pub fn info(&self) -> &NodeInfo {
        &self.setup.node
    }

    pub fn cluster_id(&self) -> &str {
        &self.setup.cluster_id
    }

    /// The broker epoch of the previous process, if that stopped cleanly.
    pub fn clean_epoch(&self) -> Option<BrokerEpoch> {
        self.setup.clean_epoch
    }

    /// The cluster's metadata.
    #[inline]
    pub fn view(&self) -> &Rc<MetadataView> {
        &self.view
    }

    pub fn pool(&self, kind: PoolKind) -> &Arc<Pool> {
        self.setup.pools.of(kind)
    }

    pub fn metrics(&self) -> &Arc<ShardMetrics> {
        &self.setup.metrics
    }

    pub fn id(&self) -> NodeId {
        NodeId(self.setup.node.id)
    }

    /// The epoch under which this process is registered. The metadata has a later epoch if another process has taken
    /// over this node's ID. Other nodes then reject this process's requests.
    pub fn broker_epoch(&self) -> Option<BrokerEpoch> {
        self.broker_epoch.get()
    }

    pub fn set_broker_epoch(&self, epoch: BrokerEpoch) {
        self.broker_epoch.set(Some(epoch));
    }

    /// The settings of this broker that are in effect.
    pub fn settings<'a>(&'a self, cluster: &'a ClusterState) -> EffectiveConf<'a> {
        EffectiveConf {
            startup: self.conf(),
            all_brokers: cluster.broker_configs(),
            this_broker: cluster.node_configs(self.id()),
        }
    }

    pub fn shard_id(&self) -> ShardId {
        self.setup.shard_id
    }

    pub fn is_first(&self) -> bool {
        self.shard_id() == FIRST_SHARD
    }

    pub fn shards(&self) -> u16 {
        self.setup.shards
    }

    /// The number of shards that own partitions. They are the first ones, and the others only serve connections.
    pub fn owners(&self) -> u16 {
        self.setup.owners
    }

    pub fn is_owner(&self) -> bool {
        self.shard_id().0 < self.owners()
    }

    pub fn every_owner(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.owners()).map(ShardId)
    }

    pub fn every_shard(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.shards()).map(ShardId)
    }

    pub fn now(&self) -> Now {
        let mono_ms = u64::try_from(self.world().mono().as_millis()).unwrap_or(u64::MAX);
        Now { mono_ms, wall_ms: self.world().wall_ms() }
    }

    /// The time by which anything expires. `now` isn't fit for that.
    pub fn clock(&self) -> &Arc<ExpiryClock> {
        &self.setup.time.clock
    }

    /// See `ExpiryClock::agreed_ms`.
    #[inline]
    pub fn agreed_ms(&self, wall_ms: i64) -> i64 {
        self.clock().agreed_ms(wall_ms, || self.now().mono_ms)
    }

    /// `now`, for a state machine that stores the time, or compares it with stored times.
    pub fn agreed_now(&self) -> Now {
        let now = self.now();
        Now { wall_ms: self.agreed_ms(now.wall_ms), ..now }
    }

    pub fn audit_log(&self) -> Option<&Rc<dyn AuditLog>> {
        self.setup.audit.as_ref()
    }

    /// Writes entries to the audit log, without waiting for them.
    pub fn audit(&self, entries: impl IntoIterator<Item = Entry>) {
        _ = self.audit_log().map(|log| log.write(entries.into_iter().collect(), None));
    }

    pub fn lease(&self) -> &Lease {
        &self.setup.time.lease
    }

    /// Whether the leaders on this shard know that they still lead.
    pub fn holds_lease(&self) -> bool {
        self.lease().holds(self.now(), self.view().replicas_applied())
    }

    /// The time to add to a timeout for another node, because this shard has been short of processor time.
    pub fn slack(&self) -> Duration {
        self.slack.borrow().at(self.world().mono())
    }

    /// Sleeps, and counts a late wake-up towards `slack`. Failure detectors sleep this way, so they know of a pause before
    /// they judge, and the measurement needs no timer of its own.
    pub async fn sleep_watchfully(&self, time: Duration) {
        // `turn_start` may precede an idle wait of the shard, which is no delay.
        let due = self.world().mono() + time;
        self.world().sleep(time).await;
        self.note_wake_up(due);
    }

    /// Counts the time since a timer was `due` towards `slack`.
    pub fn note_wake_up(&self, due: Duration) {
        self.slack.borrow_mut().observe(due, self.world().mono());
    }

    /// Waits for an event, at most for `timeout`. Returns whether it happened.
    pub async fn within(&self, timeout: Duration, event: impl Future<Output = ()>) -> bool {
        self.world().within(timeout, event).await
    }

    /// The name of a partition for log messages, such as `orders-3`. Operators don't know topic IDs.
    pub fn name_of(&self, key: TopicPartition) -> String {
        self.view().read().partition_name(key)
    }

    /// Whether a log line of this kind may be written now. If so, returns the number of lines that were suppressed
    /// since the last line. Each kind has its own limit, so that a frequent harmless line can't suppress an important
    /// line.
    pub fn may_log(&self, kind: &'static str) -> Option<u64> {
        self.logged.borrow_mut().entry(kind).or_default().admit(self.world().mono())
    }

    /// Remembers an event for a diagnosis.
    pub fn note(&self, kind: IncidentKind, key: IncidentKey<'_>) {
        self.note_pause(kind, key, Pause::default());
    }

    /// Remembers an error that a client has got.
    pub fn note_error(&self, kind: IncidentKind, key: IncidentKey<'_>, detail: ErrorDetail<&str>) {
        self.incidents.borrow_mut().note_error(self.now().mono_ms, kind, key, detail);
    }

    /// Remembers a pause that a rate limit has imposed.
    pub fn note_pause(&self, kind: IncidentKind, key: IncidentKey<'_>, pause: Pause) {
        self.incidents.borrow_mut().note(self.now().mono_ms, kind, key, pause);
    }

    pub fn incidents(&self) -> Vec<Incident> {
        self.incidents.borrow().recent(self.now().mono_ms)
    }

    /// Waits until every shard has recovered.
    pub async fn ready(&self) {
        self.lifecycle.until(|| self.has_started()).await;
    }

    /// Whether every shard has recovered.
    pub fn has_started(&self) -> bool {
        self.stage.get() >= ShardStage::Serving
    }

    /// Whether the shard reads no more requests.
    pub fn is_draining(&self) -> bool {
        self.stage.get() >= ShardStage::Draining
    }

    pub fn set_stage(&self, stage: ShardStage) {
        assert!(self.stage.get() <= stage, "a shard doesn't return to an earlier stage");
        self.stage.set(stage);
        self.lifecycle.notify();
    }
}
