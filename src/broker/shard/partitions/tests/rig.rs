//! One replica on a shard without a disk, a network or timers.

use super::memory_logs::MemoryLogs;
use crate::storage::step_durable;
use async_trait::async_trait;
use ringlog_base::job::RunningJob;
use ringlog_base::memory::Pools;
use ringlog_base::{
    BrokerEpoch, ClientTls, LeaderEpoch, NodeId, Offset, PartitionEpoch, PartitionIndex, ShardId, TopicId,
    TopicPartition,
};
use ringlog_cluster::NodeInfo;
use ringlog_conf::BrokerConf;
use ringlog_io::{CheckedTls, Encryption, Files, NetError, ObjectCall, Runtime, Stream, Task};
use ringlog_log::state::RecoveredState;
use ringlog_metrics::dirs::{Absence, LogDirs};
use ringlog_replica::call::Patience;
use ringlog_replica::{AssignedReplica, Assignment, Durability, Replica, ReplicaEvent, Rules, Writer};
use ringlog_shard_context::message::ShardMessage;
use ringlog_shard_context::node::{NodeContext, NodeSetup, Route, SharedTime};
use ringlog_shard_context::outbox::Outbox;
use ringlog_shard_replicas::remote::{AfterLookup, Missing, RemoteLog, RemoteRead};
use ringlog_shard_replicas::{Partition, Replicas};
use ringlog_storage::{FlushTimes, LogStatus};
use std::any::Any;
use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

pub(super) const KEY: TopicPartition =
    TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(0) };
pub(super) const ME: NodeId = NodeId(1);
pub(super) const OTHER: NodeId = NodeId(2);

const RULES: Rules = Rules { durability: Durability::Durable, ..Rules::SAMPLE };

pub(super) struct Rig {
    pub(super) replicas: Rc<Replicas>,
    pub(super) logs: Rc<MemoryLogs>,
    /// What the replica has sent to the other parts of the shard.
    pub(super) sent: RefCell<Vec<ShardMessage>>,
    world: Rc<Nowhere>,
}

impl Rig {
    pub(super) fn new() -> Rc<Self> {
        let world = Rc::<Nowhere>::default();
        let log_dirs = LogDirs::new(&["data".to_owned()], 1, Absence::None);
        let setup = NodeSetup {
            world: world.clone(),
            conf: Rc::new(BrokerConf::defaults()),
            node: NodeInfo {
                id: ME.0,
                endpoints: Vec::new(),
                peer: "".into(),
                rack: None,
                log_dirs,
                log: Rc::new(RefCell::new(ringlog_conf::loggers::LogLevels::default())),
            },
            cluster_id: String::new(),
            clean_epoch: None,
            shard_id: ShardId(0),
            shards: 1,
            owners: 1,
            pools: Pools::new(&|_| 1 << 20, 0),
            time: SharedTime::default(),
            audit: None,
            metrics: Arc::default(),
        };
        let (node, logs) = (NodeContext::new(setup, Rc::default()), Rc::<MemoryLogs>::default());
        let replicas = Replicas::new(node.clone(), logs.clone(), logs.clone());
        let meter = replicas.busy_topics().meter(KEY.topic, &"t".into());
        let replica = Replica::new(ME, RULES, RecoveredState::default());
        replicas.insert(Partition::new(KEY, replica, LogStatus::default(), "t".into(), meter));
        let rig = Rc::new(Rig { replicas, logs, sent: RefCell::default(), world });
        node.set_router(Rc::downgrade(&rig) as _);
        rig
    }

    /// The replica is in sync. As the leader, it is the only one.
    pub(super) fn assign(&self, leader: NodeId, epoch: i32) {
        let member = |id| AssignedReplica { id, broker_epoch: BrokerEpoch(1), is_active: true };
        let assignment = Box::new(Assignment {
            leader: Some(leader),
            leader_epoch: LeaderEpoch(epoch),
            partition_epoch: PartitionEpoch(epoch),
            replicas: [ME, OTHER].map(member).into(),
            isr: if leader == ME { vec![ME] } else { vec![OTHER, ME] },
            elr: Vec::new(),
            unclean_epoch: None,
            registered: true,
            barred: Vec::new(),
            is_withdrawn: false,
            was_stopped_cleanly: true,
            writer: Writer::Clients,
        });
        self.replicas.change_in_task(|table, pending| {
            table.step(KEY, ReplicaEvent::Assigned { assignment, now_ms: 0 }, pending)
        });
    }

    /// Ends a commit of all appended batches.
    pub(super) fn commit(&self) {
        let times = FlushTimes { begun: Duration::ZERO, written: Duration::ZERO, durable: Duration::ZERO };
        step_durable(&self.replicas, &[(KEY, self.logs.make_durable(KEY))], times);
    }

    /// Runs the spawned tasks to their ends.
    pub(super) fn run_tasks(&self) {
        self.world.tasks.take().into_iter().for_each(futures_lite::future::block_on);
    }
}

impl Route for Rig {
    fn route(&self, out: Outbox) {
        self.sent.borrow_mut().extend(out.into_messages().into_iter().map(|(_, message)| message));
    }
}

/// A world in which no time passes, and an object store without records.
#[derive(Default)]
pub(super) struct Nowhere {
    tasks: RefCell<Vec<Task>>,
}

#[async_trait(?Send)]
impl Runtime for Nowhere {
    fn mono(&self) -> Duration {
        Duration::ZERO
    }
    fn turn_start(&self) -> Duration {
        Duration::ZERO
    }
    fn cpu_time(&self) -> Duration {
        Duration::ZERO
    }
    fn processor_wait(&self) -> Duration {
        Duration::ZERO
    }
    fn wall_ms(&self) -> i64 {
        0
    }
    fn random(&self) -> u64 {
        0
    }
    fn secret(&self) -> [u8; 32] {
        [0; 32]
    }
    async fn compute_boxed(
        &self,
        work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>,
    ) -> Box<dyn Any + Send> {
        work()
    }
    async fn run_round(&self, _: RunningJob) -> RunningJob {
        unreachable!("a job")
    }
    fn files(&self) -> &Files {
        unreachable!("replicas reach files only through the seams")
    }
    async fn connect(&self, _: &str, _: Encryption, _: Duration) -> Result<Box<dyn Stream>, NetError> {
        unreachable!("a connection")
    }
    fn client_tls(&self, _: &ClientTls) -> Result<CheckedTls, String> {
        unreachable!("a connection")
    }
    async fn connect_to_broker(
        &self,
        _: &str,
        _: Option<&CheckedTls>,
        _: Duration,
    ) -> Result<Box<dyn Stream>, NetError> {
        unreachable!("a connection")
    }
    fn spawn_boxed(&self, task: Task) {
        self.tasks.borrow_mut().push(task);
    }
    fn sleep(&self, _: Duration) -> Task {
        Box::pin(std::future::pending())
    }
    fn rest_of_period(&self, period: Duration) -> Duration {
        period
    }
    fn yield_now(&self) -> Task {
        Box::pin(async {})
    }
    fn disconnect_slow_clients_sooner(&self) {}
}

impl RemoteLog for Nowhere {
    fn read(&self, _: TopicPartition, _: Range<Offset>, _: usize, _: bool) -> Result<RemoteRead, Missing> {
        unreachable!("nothing is tiered")
    }
    fn wait_and_read(
        &self,
        _: TopicPartition,
        _: Range<Offset>,
        _: usize,
        _: bool,
    ) -> ObjectCall<'_, RemoteRead> {
        unreachable!("nothing is tiered")
    }
    fn look_up(&self, _: TopicPartition, _: i64, _: Patience, _: AfterLookup) {
        unreachable!("nothing is tiered")
    }
}
