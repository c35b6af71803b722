//! A cluster under faults: several nodes, each with its own disk, a network between them, and clients that find leaders
//! through Metadata. Processes, machines, disks and network lines fail. In the end every replica must have each record
//! that was acknowledged with acks=all, exactly once and in order. What a consumer has read must never change. When the
//! faults are over, the cluster must recover within a bounded time.

#[cfg(feature = "slow-tests")]
mod absent;
mod caller;
#[cfg(feature = "slow-tests")]
mod clocks;
#[cfg(feature = "slow-tests")]
mod combined;
mod consumer;
mod faults;
#[cfg(feature = "slow-tests")]
mod followers;
#[cfg(feature = "slow-tests")]
mod full_disks;
mod growth;
#[cfg(feature = "slow-tests")]
mod half_broken;
#[cfg(feature = "slow-tests")]
mod handovers;
mod hanging_disks;
mod health;
mod invariants;
#[cfg(feature = "slow-tests")]
pub(crate) mod links;
#[cfg(feature = "slow-tests")]
mod log_lines;
#[cfg(feature = "slow-tests")]
mod mirrors;
#[cfg(feature = "slow-tests")]
mod missing_logs;
#[cfg(feature = "slow-tests")]
mod new_broker;
mod old_disk;
#[cfg(feature = "slow-tests")]
mod overload;
#[cfg(feature = "slow-tests")]
mod pauses;
mod producer;
mod reassignments;
#[cfg(feature = "slow-tests")]
mod replaced;
#[cfg(feature = "slow-tests")]
mod replicated;
#[cfg(feature = "slow-tests")]
mod returning;
mod router;
#[cfg(feature = "slow-tests")]
mod schemas;
#[cfg(feature = "slow-tests")]
mod several_disks;
#[cfg(feature = "slow-tests")]
mod shares;
#[cfg(feature = "slow-tests")]
mod snapshots;
#[cfg(feature = "slow-tests")]
mod streams;
mod tests;
#[cfg(feature = "slow-tests")]
mod tiering;
mod voters;
mod writer;
#[cfg(feature = "slow-tests")]
mod wrong_disks;

use super::admin::creatable_topic;
use super::broker::SimNode;
use super::client::CREATE_TOPICS;
use super::exec::{Exec, TaskGroup};
use super::history::PartitionHistory;
use super::moves;
use super::net::Network;
use super::workload::{EndTasksOnDrop, SimPartition, topic_name};
use ringlog_base::SortedMap;
use ringlog_base::shared_names::DIR_MOVE_RATE_KEY;
use ringlog_cluster::{Command, ConfigEdit, ConfigTarget};
use ringlog_conf::{BrokerConf, ConfigLayers, ValueSource};
use ringlog_wire::generated::create_topics_request::CreateTopicsRequest;
use ringlog_wire::generated::create_topics_response::CreateTopicsResponse;
use router::Router;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// The task group of all clients. It is never killed.
const CLIENTS: TaskGroup = TaskGroup(0);

/// A run that takes more steps counts as hanging.
const STEPS_MAX: u64 = 30_000_000;

const CLUSTER_ID: &str = "AAAAAAAAAAAAAAAAAAAAAA";

/// The state that all clients of a run share.
pub(super) struct Cluster {
    pub(super) exec: Exec,
    pub(super) network: Network,
    /// The brokers, followed by the nodes that are only voters of the metadata quorum.
    pub(super) nodes: Vec<Rc<SimNode>>,
    pub(super) layout: ClusterLayout,
    pub(super) histories: RefCell<SortedMap<SimPartition, PartitionHistory>>,
    /// Set when fault injection has ended.
    faults_over: Cell<bool>,
    /// Set when fault injection has ended a process.
    has_crashed: Cell<bool>,
    /// Set when producers must stop sending new records.
    ending: Cell<bool>,
    /// Number of clients that still have work to do.
    busy: Cell<u32>,
    /// Number of times that a voter was added or removed during the faults.
    voter_changes: Cell<u32>,
}

/// The kind of faults in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultPlan {
    /// Processes, machines, disks and network links fail.
    Usual,
    /// The same faults, while voters join and leave the metadata quorum. At first one broker is the only voter.
    VotersChange,
    /// The usual faults, while the replicas of each broker move between its three disks.
    SeveralDisks,
    /// One disk after another hangs. There are no other faults.
    DisksHang,
    /// The usual faults with `durability = replicated`. The cluster recovers between two crashes, so that the process
    /// of one in-sync replica always survives.
    Replicated,
}

/// The layout of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ClusterLayout {
    /// Number of nodes that serve clients.
    pub(super) brokers: i32,
    /// Number of nodes that are only voters of the metadata quorum. If it is 0, the brokers are the voters.
    pub(super) coordinators: i32,
    pub(super) factor: i16,
    pub(super) min_isr: u64,
    pub(super) fault_plan: FaultPlan,
}

/// The result of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClusterRunResult {
    /// A hash over all steps of the run, to check determinism.
    pub(super) trace: u64,
    pub(super) steps: u64,
    /// Number of records that were acknowledged during the faults.
    pub(super) acknowledged: usize,
    /// Number of times that a voter was added or removed during the faults.
    pub(super) voter_changes: u32,
    /// Number of reads of unsorted batches from the disks.
    pub(super) backlog_reads: u64,
    pub(super) time: Duration,
}

/// Runs one seed.
///
/// # Panics
/// The cluster violated a guarantee, or the run hangs.
pub(crate) fn run(seed: u64, fault_plan: FaultPlan) -> ClusterRunResult {
    let exec = Exec::new(seed);
    let mut drawn = ClusterLayout::draw(&exec);
    if fault_plan == FaultPlan::Replicated {
        drawn = ClusterLayout { brokers: drawn.brokers.max(3), factor: 3, min_isr: 2, ..drawn };
    }
    let coordinators = if fault_plan == FaultPlan::VotersChange { 0 } else { drawn.coordinators };
    let layout = ClusterLayout { coordinators, fault_plan, ..drawn };
    let mut common = settings(&exec);
    common.set("log.retention.check.interval.ms", "1000", ValueSource::Flag("the run".to_owned()));
    run_with_settings(&exec, layout, &common, async |cluster| {
        let acknowledged = cluster.clone().run_workload().await;
        ClusterRunResult {
            trace: exec.trace(),
            steps: exec.steps(),
            acknowledged,
            voter_changes: cluster.voter_changes.get(),
            backlog_reads: cluster.nodes.iter().map(|node| node.backlog_reads()).sum(),
            time: exec.now(),
        }
    })
}

/// Runs a scenario with the settings that the seed draws.
fn run_scenario<T>(seed: u64, layout: ClusterLayout, scenario: impl AsyncFnOnce(Rc<Cluster>) -> T) -> T {
    let exec = Exec::new(seed);
    run_with_settings(&exec, layout, &settings(&exec), scenario)
}

/// Runs a scenario in a new cluster, whose nodes haven't started. `common` has the settings that all nodes share.
fn run_with_settings<T>(
    exec: &Exec,
    layout: ClusterLayout,
    common: &ConfigLayers,
    scenario: impl AsyncFnOnce(Rc<Cluster>) -> T,
) -> T {
    let _end = EndTasksOnDrop(exec.clone());
    let cluster = Cluster::new(exec, layout, common);
    let _close = CloseNetworkOnDrop(cluster.network.clone());
    exec.run(scenario(cluster), STEPS_MAX)
}

/// Closes the network's listeners on drop, even after a panic. Listeners and nodes form a reference cycle, which would
/// leak the run's memory.
struct CloseNetworkOnDrop(Network);

impl Drop for CloseNetworkOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Cluster {
    fn new(exec: &Exec, layout: ClusterLayout, common: &ConfigLayers) -> Rc<Self> {
        let network = Network::new(exec);
        let node = |id: i32| {
            let conf = layout.conf(id, common.clone());
            let shards = u16::try_from(1 + exec.below(2)).expect("at most 2");
            SimNode::new(&network, exec, conf, shards)
        };
        let nodes = (1..=layout.brokers + layout.coordinators).map(node).collect();
        Cluster::of_nodes(exec, network, layout, nodes)
    }

    fn of_nodes(exec: &Exec, network: Network, layout: ClusterLayout, nodes: Vec<Rc<SimNode>>) -> Rc<Self> {
        Rc::new(Cluster {
            exec: exec.clone(),
            network,
            nodes,
            layout,
            histories: RefCell::default(),
            faults_over: Cell::new(false),
            has_crashed: Cell::new(false),
            ending: Cell::new(false),
            busy: Cell::new(0),
            voter_changes: Cell::new(0),
        })
    }

    fn acknowledged(&self) -> usize {
        self.histories.borrow().values().map(PartitionHistory::acknowledged).sum()
    }

    /// Returns the number of records that were acknowledged during the faults.
    async fn run_workload(self: Rc<Self>) -> usize {
        tracing::info!(shape = ?self.layout, "a cluster starts");
        let has_several_disks = self.layout.fault_plan == FaultPlan::SeveralDisks;
        self.nodes.iter().filter(|_| has_several_disks).for_each(|node| node.add_disks(2));
        self.nodes.iter().for_each(SimNode::launch);
        for topic in 0..1 + u32::try_from(self.exec.below(2)).expect("small") {
            let partitions = 1 + i32::try_from(self.exec.below(3)).expect("small");
            self.create_topic(topic, partitions).await;
            let mut histories = self.histories.borrow_mut();
            histories
                .extend((0..partitions).map(|partition| ((topic, partition), PartitionHistory::default())));
        }
        self.exec.spawn(CLIENTS, invariants::check_until_end(self.clone()));
        // Runs that wait for a recovery between their faults last for up to minutes of simulated time.
        let pause_max_us = match self.layout.fault_plan {
            FaultPlan::DisksHang | FaultPlan::Replicated => 150_000,
            FaultPlan::Usual | FaultPlan::VotersChange | FaultPlan::SeveralDisks => 30_000,
        };
        for (id, place) in (0..).zip(self.random_partitions(4)) {
            self.spawn(producer::Producer::new(self.clone(), id, place).run(pause_max_us));
        }
        for place in self.random_partitions(3) {
            self.spawn(consumer::read(self.clone(), place));
        }
        // No reassignments while disks hang: a broker couldn't delete a replica, and that would block its later
        // metadata changes.
        if self.exec.chance(50) && self.layout.fault_plan != FaultPlan::DisksHang {
            self.spawn(reassignments::run(self.clone()));
        }
        // The logs are small, so only throttled moves last long enough to meet truncations and elections.
        if has_several_disks && self.exec.chance(70) {
            self.limit_moves(1 << self.exec.below(18)).await;
        }
        for node in self.nodes.iter().filter(|_| has_several_disks) {
            let (cluster, node) = (self.clone(), node.clone());
            self.spawn(async move {
                moves::move_at_random(&cluster.exec, &node, 300_000, || !cluster.faults_over.get()).await;
            });
        }
        if self.layout.fault_plan == FaultPlan::Usual && self.exec.chance(40) {
            self.spawn(faults::move_one_clock(self.clone()));
        }
        if self.layout.fault_plan == FaultPlan::VotersChange {
            self.spawn(voters::change(self.clone()));
        }
        if self.layout.fault_plan == FaultPlan::DisksHang {
            health::wait_until_healthy(&self).await;
            hanging_disks::hang_each_disk(&self).await;
        } else {
            for _ in 0..2 + self.exec.below(6) {
                faults::inject(&self).await;
            }
        }
        faults::stop(&self);
        let under_faults = self.acknowledged();
        health::wait_until_healthy(&self).await;
        health::wait_until(&self, "records are acknowledged", async || self.acknowledged() > under_faults)
            .await;
        if has_several_disks {
            self.limit_moves(1 << 40).await;
            for node in self.nodes.iter().filter(|node| node.id() <= self.layout.brokers) {
                moves::wait_for_moves(&self.exec, node).await;
            }
        }
        self.exec.sleep(self.exec.micros(0, 200_000)).await;
        self.finish().await;
        if self.layout.fault_plan == FaultPlan::VotersChange {
            voters::wait_until_voters_agree(&self).await;
        }
        health::check_every_replica(&self).await;
        under_faults
    }

    fn random_partitions(&self, most: u64) -> Vec<SimPartition> {
        let places: Vec<SimPartition> = self.histories.borrow().keys().copied().collect();
        let draw = |_| places[usize::try_from(self.exec.below(places.len() as u64)).expect("an index")];
        (0..1 + self.exec.below(most)).map(draw).collect()
    }

    /// Creates a topic whose segments may be as short as one batch.
    async fn create_topic(self: &Rc<Self>, topic: u32, partitions: i32) {
        self.create_topic_with(topic, partitions, 1 << self.exec.below(14)).await;
    }

    async fn create_topic_with(self: &Rc<Self>, topic: u32, partitions: i32, segment_ms: u64) {
        let settings = [
            ("segment.bytes", (1u64 << 20).to_string()),
            ("segment.ms", segment_ms.to_string()),
            ("min.insync.replicas", self.layout.min_isr.to_string()),
        ];
        let topic = creatable_topic(&topic_name(topic), partitions, self.layout.factor, &settings);
        let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 10_000, validate_only: false };
        let mut router = Router::new(self.clone());
        loop {
            let Some(client) = router.any() else {
                self.pause().await;
                continue;
            };
            let answer: Option<CreateTopicsResponse> = client.call(CREATE_TOPICS, &request).await;
            match answer.map(|answer| answer.topics[0].error_code) {
                // TOPIC_ALREADY_EXISTS (36): an earlier attempt has created the topic, but its response was lost.
                Some(0 | 36) => return,
                // Error 7 means that no controller is active yet, and error 38 that there aren't enough brokers yet.
                Some(7 | 38) | None => {}
                Some(error) => panic!("the topic isn't created: error {error}"),
            }
            router.disconnect_all();
            self.pause().await;
        }
    }

    /// A client's pause before its next attempt.
    async fn pause(&self) {
        self.exec.sleep(self.exec.micros(1_000, 100_000)).await;
    }

    fn spawn(self: &Rc<Self>, task: impl Future<Output = ()> + 'static) {
        self.busy.set(self.busy.get() + 1);
        let cluster = self.clone();
        self.exec.spawn(CLIENTS, async move {
            task.await;
            cluster.busy.set(cluster.busy.get() - 1);
        });
    }

    /// Throttles the moves between the disks of each broker.
    async fn limit_moves(self: &Rc<Self>, bytes_per_second: u64) {
        health::wait_until(self, "the first node serves", async || self.nodes[0].first_shard().is_some())
            .await;
        let edits = vec![(DIR_MOVE_RATE_KEY.to_owned(), ConfigEdit::Set(bytes_per_second.to_string()))];
        let shard = self.nodes[0].first_shard().expect("it serves");
        shard.command(Command::EditConfigs { target: ConfigTarget::Brokers, edits }).await;
    }

    /// Waits until all clients have completed their work. There are no more faults, so this must not take long.
    async fn finish(&self) {
        self.ending.set(true);
        let until = self.exec.now() + health::RECOVERY_TIME_MAX;
        while self.busy.get() > 0 {
            assert!(
                self.exec.now() < until,
                "{} clients aren't done {:?} after",
                self.busy.get(),
                health::RECOVERY_TIME_MAX
            );
            self.exec.sleep(Duration::from_millis(5)).await;
        }
    }
}

impl ClusterLayout {
    fn draw(exec: &Exec) -> Self {
        let brokers = if exec.chance(70) { 3 } else { 2 + i32::try_from(exec.below(3)).expect("small") };
        // A quorum of two voters tolerates no failure, so a cluster of two brokers gets separate voters.
        let coordinators =
            if brokers == 2 || exec.chance(20) { 1 + 2 * i32::from(exec.chance(80)) } else { 0 };
        let factor = i16::try_from(if exec.chance(80) { brokers.min(3) } else { 2 }).expect("small");
        let min_isr = if factor > 2 && exec.chance(60) { 2 } else { 1 };
        ClusterLayout { brokers, coordinators, factor, min_isr, fault_plan: FaultPlan::Usual }
    }

    /// IDs of the voters when the cluster starts.
    fn voters(self) -> impl Iterator<Item = i32> {
        if self.fault_plan == FaultPlan::VotersChange {
            voters::FIRST..=voters::FIRST
        } else if self.coordinators > 0 {
            self.brokers + 1..=self.brokers + self.coordinators
        } else {
            1..=self.brokers
        }
    }

    /// The configuration of one node. `layers` has the settings that all nodes share.
    fn conf(self, id: i32, mut layers: ConfigLayers) -> BrokerConf {
        self.configure(id, &mut layers);
        BrokerConf::check(layers, 512 << 20).expect("the settings are valid")
    }

    fn configure(self, id: i32, layers: &mut ConfigLayers) {
        let mut set =
            |key: &str, value: &str| layers.set(key, value, ValueSource::Flag("the run".to_owned()));
        let voters: Vec<String> = self.voters().map(|id| format!("{id}@{}", peer_address(id))).collect();
        let roles = match (id > self.brokers, self.coordinators > 0) {
            (true, _) => "coordinator",
            (false, true) => "broker",
            (false, false) => "broker,coordinator",
        };
        set("node.id", &id.to_string());
        set("cluster.id", CLUSTER_ID);
        set("listen", &format!("node-{id}:9092"));
        set("peer.listen", &peer_address(id));
        set("peer.secret.required", "false");
        set("coordinator.voters", &voters.join(","));
        set("process.roles", roles);
        if self.fault_plan == FaultPlan::Replicated {
            set("durability", "replicated");
        }
    }
}

fn peer_address(id: i32) -> String {
    format!("node-{id}:9093")
}

/// Draws the settings that all nodes share.
fn settings(exec: &Exec) -> ConfigLayers {
    let mut layers = ConfigLayers::default();
    let mut set = |key: &str, value: u64| {
        layers.set(key, &value.to_string(), ValueSource::Flag("the run".to_owned()));
    };
    set("memory.bytes", 192 << 10 << exec.below(8));
    set("journal.bytes", [512 << 10, 64 << 10, 128 << 10, 8 << 20][exec.below(4) as usize]);
    let lag_max = 200 << exec.below(6);
    set("replica.lag.time.max.ms", lag_max);
    // An idle follower counts as caught up at the start of its pending fetch. So fetches must wait less than the
    // allowed lag, or the next batch would put the follower out of sync.
    set("replica.fetch.wait.max.ms", (10 << exec.below(6)).min(lag_max / 2));
    set("replica.fetch.max.bytes", 1 << (8 + exec.below(12)));
    set("replica.fetch.response.max.bytes", 1 << (10 + exec.below(12)));
    layers
}
