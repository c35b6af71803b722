//! Clusters with tiered topics, on a store that misbehaves.
//!
//! | file | duty |
//! |---|---|
//! | `ledger` | what was written to a partition, and what readers may find there |
//! | `workload` | the clients |
//! | `slow_reads` | consumers of a slow store |
//! | `watch` | what must hold at every moment |
//! | `restore` | a new cluster from the store alone |
//! | `links` | narrow links, and brokers that are cut off from the store |
//! | `runs` | random runs under all faults |
//! | `scenarios` | situations that random runs don't reach |
//! | `losses` | stores that lack objects, and takeovers that are undone |
//! | `reuploads` | stores that lose what the disks still have |
//! | `positions` | groups whose results are uploaded later than their positions |
//! | `schemas` | the schema registry in a backup |
//! | `upkeep` | the erasure of deleted records, and the cost of quiet partitions |

mod ledger;
mod links;
mod losses;
mod positions;
pub(super) mod restore;
mod reuploads;
mod runs;
mod scenarios;
mod schemas;
mod slow_reads;
mod upkeep;
mod watch;
pub(super) mod workload;

use super::caller::{Caller, To};
use super::mirrors::{set, settings_of};
use super::{CloseNetworkOnDrop, Cluster, ClusterLayout, STEPS_MAX, health};
use crate::broker::{ProcessEnd, SimNode};
use crate::disk::Disk;
use crate::exec::{Exec, TaskGroup};
use crate::history::PartitionHistory;
use crate::net::{Host, Network};
use crate::objects::Bucket;
use crate::workload::{EndTasksOnDrop, SimPartition, topic_name};
use ledger::Ledger;
use ringlog_admin::settings::{self, Resource};
use ringlog_admin::{Place, topics};
use ringlog_backup::{Verified, verify};
use ringlog_base::{ErrorCode, Offset, PartitionIndex, SortedMap, TopicPartition};
use ringlog_conf::{BrokerConf, ConfigLayers};
use ringlog_io::FlushScope;
use ringlog_shard::ReplicaFacts;
use ringlog_tier::Snapshot;
use std::cell::{RefCell, RefMut};
use std::rc::Rc;
use std::time::Duration;

const URL: &str = "s3://simulated/place";

type Settings<'a> = &'a [(&'a str, &'a str)];

/// Records leave the disks as soon as they may.
pub(super) const COLD: Settings = &[("local.retention.ms", "1")];
const COMPACTED: Settings = &[("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0.0")];

#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) layout: ClusterLayout,
    pub(super) interval_ms: u64,
    /// Whether rounds, blocks and caches have their smallest sizes.
    pub(super) is_tight: bool,
}

/// What has happened in a cluster. A run in which none of it happens proves nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Work {
    /// Fetches with aborted records, and fetches with gaps that compaction has left.
    pub(super) aborts: u64,
    pub(super) gaps: u64,
    /// Replicas that have moved to another disk of their broker.
    pub(super) disk_moves: u64,
    /// Fetches below the leader's local log: those with records, with aborted records, and with an error of the store.
    pub(super) cold_reads: u64,
    cold_aborts: u64,
    failed_reads: u64,
    /// Replicas that have begun at the tier's end.
    bootstraps: u64,
    local_deletions: u64,
    /// Manifests with a page, with a merged block, and with an incomplete rewrite.
    pages: u64,
    merges: u64,
    rewrites: u64,
}

/// A standby shares the ledgers of its source, because its readers must find the same records.
type Ledgers = Rc<RefCell<SortedMap<SimPartition, Ledger>>>;

#[derive(Clone, Copy)]
struct Setup {
    /// Tells the clusters of a run apart.
    number: i32,
    /// Adds the scenario's own settings to those of the brokers.
    configure: fn(&mut ConfigLayers),
    /// Whether each broker has two disks, between which its replicas keep moving.
    moves_logs: bool,
}

impl Setup {
    fn next(self) -> Self {
        Setup { number: self.number + 1, ..self }
    }
}

/// A cluster with its store.
pub(super) struct Site {
    pub(super) cluster: Rc<Cluster>,
    pub(super) exec: Exec,
    plan: Plan,
    pub(super) bucket: Bucket,
    /// The tasks that end with the cluster.
    pub(super) tasks: TaskGroup,
    ledgers: Ledgers,
    setup: Setup,
    work: RefCell<Work>,
}

pub(super) fn named(place: SimPartition) -> Place {
    (topic_name(place.0), place.1)
}

/// Runs a scenario with a cluster that has just been started.
fn run_site<T>(exec: &Exec, plan: Plan, scenario: impl AsyncFnOnce(Rc<Site>) -> T) -> T {
    run_configured_site(exec, plan, |_| {}, false, scenario)
}

pub(super) fn run_configured_site<T>(
    exec: &Exec,
    plan: Plan,
    configure: fn(&mut ConfigLayers),
    moves_logs: bool,
    scenario: impl AsyncFnOnce(Rc<Site>) -> T,
) -> T {
    let setup = Setup { number: 0, configure, moves_logs };
    let (_end, network) = (EndTasksOnDrop(exec.clone()), CloseNetworkOnDrop(Network::new(exec)));
    exec.run(
        scenario(Site::launch(exec, &network.0, Bucket::new(exec), plan, setup, Rc::default())),
        STEPS_MAX,
    )
}

impl Site {
    fn launch(
        exec: &Exec,
        network: &Network,
        bucket: Bucket,
        plan: Plan,
        setup: Setup,
        ledgers: Ledgers,
    ) -> Rc<Self> {
        let number = setup.number;
        tracing::info!(at = ?exec.now(), ?plan, number, "a cluster starts");
        let (layout, mut layers) = (plan.layout, settings_of(exec, plan.layout));
        let voters: Vec<_> = layout.voters().map(|id| format!("{id}@site{number}-{id}:9093")).collect();
        set(&mut layers, "remote.upload.interval.ms", plan.interval_ms);
        // The pool for uploads and downloads gets its memory only if the URL is set while the memory is divided.
        set(&mut layers, "remote.storage.url", if plan.is_tight { "" } else { URL });
        (setup.configure)(&mut layers);
        let node = |id| {
            layout.configure(id, &mut layers);
            set(&mut layers, "cluster.id", format!("Site{number}AAAAAAAAAAAAAAAAA"));
            set(&mut layers, "listen", format!("site{number}-{id}:9092"));
            set(&mut layers, "peer.listen", format!("site{number}-{id}:9093"));
            set(&mut layers, "coordinator.voters", voters.join(","));
            let mut conf = BrokerConf::check(layers.clone(), 512 << 20).expect("the settings are valid");
            conf.remote.url = Some(URL.to_owned());
            let shards = 1 + u16::from(exec.chance(40));
            let node = SimNode::on_host(network, exec, conf, shards, Host(200 * number + id));
            node.bucket.get_or_init(|| bucket.for_broker());
            node.add_disks(setup.moves_logs.into());
            node.launch();
            node
        };
        let nodes = (1..=layout.brokers + layout.coordinators).map(node).collect();
        let cluster = Cluster::of_nodes(exec, network.clone(), layout, nodes);
        let (tasks, work) = (network.next_process(), RefCell::default());
        let site = Rc::new(Site { cluster, exec: exec.clone(), plan, bucket, tasks, ledgers, setup, work });
        exec.spawn(tasks, watch::replicas(site.clone()));
        exec.spawn(tasks, watch::store(site.clone()));
        for node in site.cluster.nodes.iter().filter(|it| setup.moves_logs && it.id() <= layout.brokers) {
            exec.spawn(tasks, site.clone().move_logs(node.clone()));
        }
        site
    }

    async fn move_logs(self: Rc<Self>, node: Rc<SimNode>) {
        loop {
            let until = self.exec.now() + Duration::from_secs(3);
            let moved =
                crate::moves::move_at_random(&self.exec, &node, 300_000, || self.exec.now() < until).await;
            self.work.borrow_mut().disk_moves += moved;
        }
    }

    /// Starts a second cluster, with empty disks and the same place in the store.
    fn launch_another(&self, layout: ClusterLayout) -> Rc<Self> {
        self.launch_on(&self.bucket, layout)
    }

    fn launch_on(&self, bucket: &Bucket, layout: ClusterLayout) -> Rc<Self> {
        let (network, plan) = (&self.cluster.network, Plan { layout, ..self.plan });
        Site::launch(&self.exec, network, bucket.client(), plan, self.setup.next(), Rc::default())
    }

    /// Starts a cluster with a store of its own, which is going to mirror all topics.
    pub(super) fn launch_standby(&self) -> Rc<Self> {
        let (network, bucket) = (&self.cluster.network, Bucket::new(&self.exec));
        let site =
            Site::launch(&self.exec, network, bucket, self.plan, self.setup.next(), self.ledgers.clone());
        let places = self.places().into_iter().map(|place| (place, PartitionHistory::default()));
        site.cluster.histories.borrow_mut().extend(places);
        site
    }

    pub(super) fn cut_power(&self) {
        self.exec.kill(self.tasks);
        self.cluster.nodes.iter().for_each(|node| node.end_now(ProcessEnd::PowerCut));
    }

    fn restart_without_logs(&self, node: &Rc<SimNode>) {
        tracing::info!(at = ?self.exec.now(), node = node.id(), "a disk is replaced");
        node.end_now(ProcessEnd::Kill);
        node.restore_logs(&Disk::new(self.exec.clone(), FlushScope::File).snapshot());
        node.launch();
        // An only replica waits for its disk until the operator gives it up.
        let (exec, node) = (self.exec.clone(), node.clone());
        if self.cluster.layout.factor == 1 {
            self.exec.spawn(self.tasks, async move {
                while node.first_shard().is_none() {
                    exec.sleep(Duration::from_millis(10)).await;
                }
                let elect = ringlog_cluster::Command::ElectLeaders { partitions: None, unclean: true };
                node.first_shard().expect("it serves").command(elect).await;
            });
        }
    }

    pub(super) fn caller(&self) -> Caller {
        Caller::new(&self.cluster)
    }

    pub(super) fn ledger(&self, place: SimPartition) -> RefMut<'_, Ledger> {
        RefMut::map(self.ledgers.borrow_mut(), |all| all.get_mut(&place).expect("the topic was created"))
    }

    fn add_ledger(&self, place: SimPartition, ledger: Ledger) {
        self.ledgers.borrow_mut().insert(place, ledger);
        // Reassignments and checks of health find the partitions there.
        self.cluster.histories.borrow_mut().insert(place, PartitionHistory::default());
    }

    fn places(&self) -> Vec<SimPartition> {
        self.ledgers.borrow().keys().copied().collect()
    }

    pub(super) fn work(&self) -> Work {
        *self.work.borrow()
    }

    pub(super) async fn create_topic(&self, topic: u32, partitions: i32, settings: Settings<'_>) {
        let (name, segment_ms) = (topic_name(topic), (100 << self.exec.below(4)).to_string());
        let own =
            [("remote.storage.enable", "true"), ("segment.bytes", "1048576"), ("segment.ms", &segment_ms)];
        let own = own.iter().filter(|(key, _)| settings.iter().all(|it| it.0 != *key));
        let all: Vec<_> = own.chain(settings).map(|(key, value)| (*key, Some(*value))).collect();
        let new = topics::new_topic(&name, partitions, self.plan.layout.factor, &all);
        let operation = topics::create(new, false, 5000).catching();
        let create = async |caller: &mut Caller| match caller.attempt(&To::Any, &operation).await? {
            Err(refusal) if refusal.code == ErrorCode::InvalidConfig.code() => panic!("{refusal:?}"),
            Err(refusal) if refusal.code != ErrorCode::TopicAlreadyExists.code() => None,
            _ => Some(()),
        };
        self.caller().until("the topic is created", create).await;
        let id = self.caller().topic(&name).await.topic_id;
        for index in 0..partitions {
            let key = TopicPartition { topic: id, partition: PartitionIndex(index) };
            self.add_ledger((topic, index), Ledger::new(&self.exec, key, settings));
        }
    }

    pub(super) async fn alter(&self, resource: Resource, settings: Settings<'_>) {
        let changes: Vec<_> = settings.iter().map(|(key, value)| (*key, Some(*value))).collect();
        self.caller().run(&To::Any, &settings::alter(&resource, &changes, false)).await;
    }

    /// The leader with the highest epoch.
    pub(super) fn leader(&self, place: SimPartition) -> Option<(&Rc<SimNode>, ReplicaFacts)> {
        let (key, nodes) = (self.ledger(place).key, self.cluster.nodes.iter());
        let all = nodes.flat_map(|node| node.replicas().into_iter().map(move |it| (node, it)));
        all.filter(|(_, it)| it.partition == key && it.leads.is_some()).max_by_key(|(_, it)| it.leads)
    }

    pub(super) async fn until(&self, what: &str, holds: impl Fn() -> bool) {
        health::wait_until(&self.cluster, what, async || holds()).await;
    }

    /// Waits until an offset of the leader has passed all acknowledged records.
    async fn until_past(&self, what: &str, place: SimPartition, offset: fn(ReplicaFacts) -> Option<Offset>) {
        let end = self.ledger(place).end_before(i64::MAX);
        self.until(what, || self.leader(place).and_then(|(_, it)| offset(it)) >= Some(end)).await;
    }

    pub(super) async fn until_saved(&self, place: SimPartition) {
        self.until_past("a restore would find the records", place, |it| Some(it.head?.restorable_end)).await;
    }

    async fn until_cold(&self, place: SimPartition) {
        self.until_past("only the store has the records", place, |it| Some(it.start)).await;
    }

    async fn snapshot(&self) -> Option<Snapshot> {
        let store = self.bucket.direct();
        Some(ringlog_backup::Place::read(&store).await.ok()?.newest(&store).await.ok()?.snapshot)
    }

    /// Reads all partitions from their earliest offsets. Nobody may be writing.
    pub(super) async fn check_logs(&self) {
        for place in self.places() {
            let log = workload::read_whole(self, place).await;
            self.ledger(place).check_whole(&log);
        }
    }

    /// Waits until the newest snapshot leads to every object, also those of late writes. Nobody may be writing.
    pub(super) async fn until_swept(&self) -> Verified {
        self.bucket.set_fault_percent(0);
        self.until("no call is late", || self.bucket.is_settled()).await;
        let until = self.exec.now() + health::RECOVERY_TIME_MAX;
        loop {
            self.exec.sleep(Duration::from_secs(1)).await;
            let verified = verify(&self.bucket.direct()).await.expect("the store has a snapshot");
            assert!(
                verified.problems.is_empty() && self.exec.now() < until,
                "the store isn't clean: {verified:?}"
            );
            if verified.unreferenced == 0 {
                return verified;
            }
        }
    }
}
