//! A simulated broker: shards that share their disks, in a process that can be started, killed and restarted.

use super::disk::{Disk, DiskFault, ROOT};
use super::exec::{Exec, TaskGroup};
use super::mounts::{Mounted, Volume, mount};
use super::net::{BrokerEnd, ClientEnd, Host, Network};
use super::objects::Bucket;
use super::world::{SimMesh, SimRuntime};
use ringlog_api::{NodeInfo, advertised_endpoints};
use ringlog_base::limits::SEGMENT_HEADER_BYTES;
use ringlog_base::memory::Pools;
use ringlog_base::{BrokerEpoch, SortedMap, SortedSet, TopicPartition};
use ringlog_conf::BrokerConf;
use ringlog_conf::loggers::LogLevels;
use ringlog_io::World;
use ringlog_log::checkpoint::CHECKPOINT_FILE_NAME;
use ringlog_metrics::dirs::LogDirs;
use ringlog_metrics::{ShardMetrics, ShardTables};
use ringlog_shard::{DirSetup, ReplicaFacts, Shard, ShardMessage, ShardSetup, SharedTime};
use ringlog_storage::SharedDisk;
use std::cell::{Cell, OnceCell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// How long a clean shutdown waits for requests in flight.
const PATIENCE: Duration = Duration::from_secs(2);

/// The size of a journal unless a test sets it. Files of the usual size would take long to fill with zeros.
const JOURNAL_BYTES: u64 = 256 << 10;

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessEnd {
    /// kill -9. Completed writes survive.
    Kill,
    /// A power failure. Unflushed data is lost, partly or completely.
    PowerCut,
    /// The disk fails, then the process is killed with kill -9.
    DiskError,
    /// SIGTERM, a clean stop.
    Stop,
}

/// One node: its disks and its process.
pub struct SimNode {
    exec: Exec,
    network: Network,
    /// The disk at each mount point of the next process.
    pub volumes: RefCell<Vec<Option<Rc<Volume>>>>,
    /// The disks of the process that runs now, or ran last.
    mounted: RefCell<Option<Mounted>>,
    conf: Rc<BrokerConf>,
    /// The number of shards of the next process.
    pub shards: Cell<u16>,
    /// The further shards, which own no partitions.
    extra_shards: u16,
    /// The object store of the next processes, if they have one.
    pub(super) bucket: OnceCell<Bucket>,
    host: Host,
    /// The task group of the process that runs now, or ran last.
    process: Cell<TaskGroup>,
    /// The shards of the process, while they serve.
    running: RefCell<Vec<Shard>>,
    connections: RefCell<Vec<ClientEnd>>,
    /// The broker epoch of the last process, if it stopped cleanly.
    clean_epoch: Cell<Option<BrokerEpoch>>,
    /// Whether an injected fault is about to end the process, or the process is still down after that fault.
    has_fault: Cell<bool>,
    /// The reads of journal entries from the disk by earlier processes, after they had begun to serve.
    backlog_reads: Cell<u64>,
    /// The metrics of all shards that the node has had.
    metrics: RefCell<Vec<Arc<ShardMetrics>>>,
}

/// A damaged file, and the counter that shows when its node has dealt with the damage.
pub struct ExpectedRepair {
    pub path: PathBuf,
    node: Rc<SimNode>,
    counter: fn(&ShardMetrics) -> u64,
    before: u64,
}

impl ExpectedRepair {
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.node.total(self.counter) > self.before
    }
}

impl SimNode {
    /// Creates a node with an empty disk. Its process isn't running.
    #[must_use]
    pub fn new(network: &Network, exec: &Exec, conf: BrokerConf, shards: u16) -> Rc<Self> {
        let host = Host(conf.node_id);
        SimNode::on_host(network, exec, conf, shards, host)
    }

    /// Creates a node on a given host, instead of the host derived from its node ID.
    #[must_use]
    pub fn on_host(
        network: &Network,
        exec: &Exec,
        mut conf: BrokerConf,
        shards: u16,
        host: Host,
    ) -> Rc<Self> {
        if conf.journal_bytes == u64::MAX {
            conf.journal_bytes = JOURNAL_BYTES;
        }

        Rc::new(SimNode {
            exec: exec.clone(),
            network: network.clone(),
            volumes: RefCell::new(vec![Some(Volume::new(exec, false))]),
            mounted: RefCell::default(),
            conf: Rc::new(conf),
            shards: Cell::new(shards),
            extra_shards: if exec.chance(40) { u16::try_from(exec.below(7)).expect("small") } else { 0 },
            bucket: OnceCell::new(),
            host,
            process: Cell::new(TaskGroup(0)),
            running: RefCell::default(),
            connections: RefCell::default(),
            clean_epoch: Cell::new(None),
            has_fault: Cell::new(false),
            backlog_reads: Cell::new(0),
            metrics: RefCell::default(),
        })
    }

    #[must_use]
    pub fn id(&self) -> i32 {
        self.conf.node_id
    }

    #[must_use]
    pub fn host(&self) -> Host {
        self.host
    }

    /// The first shard of the process, while it serves.
    #[must_use]
    pub fn first_shard(&self) -> Option<Shard> {
        self.running.borrow().first().cloned()
    }

    /// Reserves the node for a fault that ends its process. Returns false if another fault has reserved it.
    #[must_use]
    pub fn reserve_for_fault(&self) -> bool {
        !self.has_fault.replace(true)
    }

    /// Whether an injected fault is about to end the process, or the process is still down after that fault.
    #[must_use]
    pub fn has_fault(&self) -> bool {
        self.has_fault.get()
    }

    /// Clears the fault reservation, after the process was restarted.
    pub fn end_fault(&self) {
        self.has_fault.set(false);
    }

    /// Starts the process and waits until it serves.
    pub async fn start(&self) {
        let shards = self.create_shards();
        // Start shard 0 last. It sends the metadata to the other shards, which must be listening by then.
        for shard in shards.iter().rev() {
            shard.start().await.expect("the metadata can be read");
        }
        for shard in &shards {
            shard.ready().await;
        }
        self.serve(shards);
    }

    fn serve(&self, shards: Vec<Shard>) {
        self.take_journal_reads();
        *self.running.borrow_mut() = shards;
    }

    fn take_journal_reads(&self) -> u64 {
        self.disks().iter().map(Disk::take_journal_reads).sum()
    }

    /// How often the node has read unsorted batches from the disk while it served.
    pub fn backlog_reads(&self) -> u64 {
        if !self.running.borrow().is_empty() {
            self.backlog_reads.update(|count| count + self.take_journal_reads());
        }
        self.backlog_reads.get()
    }

    /// Starts the process without waiting. It serves as soon as it has found enough other nodes.
    pub fn launch(self: &Rc<Self>) {
        let (node, shards) = (self.clone(), self.create_shards());
        let (exec, group, taking) = (self.exec.clone(), self.process.get(), shards.clone());
        let (inner, count) = (exec.clone(), shards.len() as u64);
        self.network.listen(&self.conf.cluster.peer_advertised, self.host(), move |end| {
            let shard = &taking[usize::try_from(inner.below(count)).expect("a shard's number")];
            inner.spawn(group, shard.clone().serve_peer(Box::new(end)));
        });
        self.listen_for_clients();
        exec.spawn(group, async move {
            for shard in shards.iter().rev() {
                if let Err(why) = shard.start().await {
                    // The fault that has made the disk fail ends the process in a moment.
                    return assert!(
                        node.disks().iter().any(Disk::has_fault),
                        "the start has failed on a sound disk: {why}"
                    );
                }
            }
            for shard in &shards {
                shard.ready().await;
            }
            node.serve(shards);
        });
    }

    /// Lets other hosts connect to the process as clients, at its advertised address.
    fn listen_for_clients(self: &Rc<Self>) {
        if let Some(endpoint) = advertised_endpoints(&self.conf.net.listeners).first() {
            let node = self.clone();
            self.network.listen(&format!("{}:{}", endpoint.host, endpoint.port), self.host(), move |end| {
                let shards = node.running.borrow();
                match shards.get(
                    usize::try_from(node.exec.below((node.shards.get() + node.extra_shards).into()))
                        .expect("small"),
                ) {
                    Some(shard) => node
                        .exec
                        .spawn(node.process.get(), shard.clone().serve(Box::new(end.checking_fetches()), 0)),
                    None => end.close(),
                }
            });
        }
    }

    /// Creates the shards of a new process.
    fn create_shards(&self) -> Vec<Shard> {
        let group = self.network.next_process();
        self.process.set(group);
        let mounted = mount(&self.exec, &self.volumes.borrow(), self.shards.get() + self.extra_shards);
        let clean_epoch = self.clean_epoch.take().filter(|_| mounted.was_clean);
        *self.mounted.borrow_mut() = Some(mounted.clone());
        let world = || {
            Rc::new(SimRuntime {
                exec: self.exec.clone(),
                group,
                disk: Rc::new(mounted.used[0].0.disk.clone()),
                network: self.network.clone(),
                host: self.host(),
            })
        };
        let meshes = SimMesh::of(&self.exec, self.shards.get() + self.extra_shards).into_iter();
        let (pools, loads): (_, Vec<_>) =
            (self.conf.memory.new_pools(), SharedDisk::for_node(mounted.used.len(), self.shards.get()));
        let time = SharedTime::default();
        let shared = || (pools.clone(), time.clone(), &mounted, &loads[..]);
        meshes.map(|mesh| self.shard(world(), mesh, clean_epoch, shared())).collect()
    }

    fn shard(
        &self,
        world: World,
        mesh: SimMesh<ShardMessage>,
        clean_epoch: Option<BrokerEpoch>,
        (pools, time, mounted, loads): (Pools, SharedTime, &Mounted, &[SharedDisk]),
    ) -> Shard {
        let tables = ShardTables::default();
        let dir = |((volume, is_new), load): (&(Rc<Volume>, bool), &SharedDisk)| DirSetup {
            files: Rc::new(volume.disk.clone()),
            path: ".".into(),
            disk: load.clone(),
            is_new: *is_new,
        };
        self.metrics.borrow_mut().push(tables.shard.clone());
        Shard::new(ShardSetup {
            world,
            mesh: Rc::new(mesh),
            owners: self.shards.get(),
            conf: self.conf.clone(),
            node: NodeInfo {
                id: self.id(),
                endpoints: advertised_endpoints(&self.conf.net.listeners),
                peer: self.conf.cluster.peer_advertised.as_str().into(),
                rack: None,
                log_dirs: mounted.state.clone(),
                log: Rc::new(RefCell::new(LogLevels::default())),
            },
            dirs: mounted.used.iter().zip(loads).map(dir).collect(),
            cluster_id: self.conf.cluster_id.clone().unwrap_or_else(|| "simulated".to_owned()),
            peer_secrets: None,
            token_verifiers: SortedMap::new(),
            checker: std::sync::Arc::new(crate::checker::LocalChecker),
            objects: self.bucket.get().map(|it| Box::new(it.clone()) as _),
            clean_epoch,
            pools,
            time,
            audit: None,
            tables,
        })
    }

    /// The state of the node's replicas; empty while no process serves.
    #[must_use]
    pub fn replicas(&self) -> Vec<ReplicaFacts> {
        self.running.borrow().iter().flat_map(Shard::replicas).collect()
    }

    /// Connects to a random shard. Returns `None` while no process serves.
    #[must_use]
    pub fn connect(&self) -> Option<ClientEnd> {
        let running = self.running.borrow();
        let count = running.len() as u64;
        let index = (count > 0).then(|| self.exec.below(count))?;
        let shard = &running[usize::try_from(index).expect("a shard's number")];
        let (client, broker): (ClientEnd, BrokerEnd) = self.network.connect_client(self.host());
        self.exec.spawn(self.process.get(), shard.clone().serve(Box::new(broker.checking_fetches()), 0));
        self.connections.borrow_mut().push(client.clone());
        Some(client)
    }

    /// The partitions that have a log on the node's disks.
    #[must_use]
    pub fn logs(&self) -> SortedSet<TopicPartition> {
        let all: Vec<_> = self.disks().iter().flat_map(Disk::partitions).collect();
        let distinct: SortedSet<_> = all.iter().copied().collect();
        assert_eq!(all.len(), distinct.len(), "node {} has a log on two disks", self.id());
        distinct
    }

    /// Damages the batches in some segment file. The node has to write that segment again.
    pub fn damage_segment(self: &Rc<Self>) -> ExpectedRepair {
        let (disk, path) = self.random_log_file(".seg");
        disk.damage_beyond(&path, SEGMENT_HEADER_BYTES);
        self.expect_repair(path, |metrics| metrics.repaired_segments_total.get())
    }

    /// Damages the checkpoint of some log. The next process has to give up the log, which it then copies again.
    pub fn damage_checkpoint(self: &Rc<Self>) -> ExpectedRepair {
        let (disk, path) = self.random_log_file(CHECKPOINT_FILE_NAME);
        disk.damage_end(&path);
        self.expect_repair(path, |metrics| metrics.damage_found_total.get())
    }

    /// Draws a file with this ending from the logs that aren't set aside.
    fn random_log_file(&self, ending: &str) -> (Disk, PathBuf) {
        let of_disk =
            |disk: Disk| disk.files_ending_in(ending).into_iter().map(move |path| (disk.clone(), path));
        let mut paths: Vec<_> = self.disks().into_iter().flat_map(of_disk).collect();
        paths.retain(|(_, path)| path.parent().is_some_and(|dir| dir.extension().is_none()));
        assert!(!paths.is_empty(), "node {} has no {ending} to damage", self.id());
        paths.swap_remove(usize::try_from(self.exec.below(paths.len() as u64)).expect("an index"))
    }

    fn expect_repair(self: &Rc<Self>, path: PathBuf, counter: fn(&ShardMetrics) -> u64) -> ExpectedRepair {
        tracing::info!(at = ?self.exec.now(), node = self.id(), ?path, "a file is damaged");
        ExpectedRepair { path, node: self.clone(), counter, before: self.total(counter) }
    }

    /// The sum of a counter over all shards of all processes.
    pub(super) fn total(&self, counter: fn(&ShardMetrics) -> u64) -> u64 {
        self.metrics.borrow().iter().map(|metrics| counter(metrics)).sum()
    }

    /// The disks at the mount points.
    pub(super) fn disks(&self) -> Vec<Disk> {
        self.volumes.borrow().iter().flatten().map(|it| it.disk.clone()).collect()
    }

    /// The disk at the first mount point.
    pub(super) fn disk(&self) -> Disk {
        self.disks().swap_remove(0)
    }

    /// Gives the next process more disks.
    pub(super) fn add_disks(&self, count: u64) {
        self.volumes.borrow_mut().extend((0..count).map(|_| Some(Volume::new(&self.exec, false))));
    }

    /// One of the disks. A node with one disk draws no random number.
    fn any_disk(&self) -> Disk {
        let mut disks = self.disks();
        let index = if disks.len() == 1 { 0 } else { self.exec.below(disks.len() as u64) };
        disks.swap_remove(usize::try_from(index).expect("an index"))
    }

    /// The state of the directories of the process that runs now, or ran last.
    pub(super) fn log_dirs(&self) -> Arc<LogDirs> {
        self.mounted.borrow().as_ref().expect("the node has started").state.clone()
    }

    pub(super) fn conf(&self) -> &BrokerConf {
        &self.conf
    }

    /// The shards of the process, while it serves.
    #[cfg(test)]
    pub(super) fn shards(&self) -> Vec<Shard> {
        self.running.borrow().clone()
    }

    /// Fills the disk for a while.
    pub fn fill_disk(&self) {
        self.any_disk().inject_fault(self.exec.below(20), DiskFault::Full(1 + self.exec.below(6)));
    }

    /// Lets the disk hang until `clear_disk_fault` is called.
    pub fn stall_disk(&self) {
        self.disk().inject_fault(0, DiskFault::Stalls);
    }

    /// Makes every read of a file take this much longer.
    pub fn slow_down_reads(&self, time: Duration) {
        self.disks().iter().for_each(|disk| disk.slow_down_reads(time));
    }

    /// Makes every flush take this much longer.
    pub fn slow_down_flushes(&self, time: Duration) {
        self.disks().iter().for_each(|disk| disk.slow_down_flushes(time));
    }

    /// Lets the process stand still.
    pub fn pause(&self, time: Duration) {
        self.exec.pause(self.process.get(), time);
    }

    /// Sets the wall clock of the machine ahead of the right time, or behind it.
    pub fn set_clock_error(&self, ms: i64) {
        self.exec.set_clock_error(self.host.0, ms);
    }

    /// Ends a disk fault.
    pub fn clear_disk_fault(&self) {
        self.disks().iter().for_each(Disk::clear_fault);
    }

    #[must_use]
    pub fn snapshot(&self) -> super::disk::DiskSnapshot {
        self.disk().snapshot()
    }

    /// Restores the logs and journals from a snapshot. The process must have ended.
    pub fn restore_logs(&self, snapshot: &super::disk::DiskSnapshot) {
        self.disk().restore(snapshot, &PathBuf::from(ROOT).join("log"));
        self.clean_epoch.set(None);
    }

    /// Ends the process.
    pub async fn end(&self, how: ProcessEnd) {
        self.backlog_reads();
        match how {
            ProcessEnd::DiskError => {
                self.any_disk().inject_fault(self.exec.below(20), DiskFault::Fails);
                self.exec.sleep(self.exec.micros(0, 30_000)).await;
            }
            ProcessEnd::Stop => self.stop().await,
            // Half of the crashes come right after some disk operation, which is where they do the most harm.
            ProcessEnd::Kill | ProcessEnd::PowerCut if self.exec.chance(50) => {
                self.any_disk().inject_fault(self.exec.below(30), DiskFault::Hangs);
                self.exec.sleep(self.exec.micros(5_000, 10_000)).await;
            }
            ProcessEnd::Kill | ProcessEnd::PowerCut => {}
        }
        self.end_now(how);
    }

    /// Lets the disk hang after `operation` more operations. Ends the process when `time` is over.
    pub async fn end_at_operation(&self, operation: u64, time: Duration, how: ProcessEnd) {
        self.disk().inject_fault(operation, DiskFault::Hangs);
        self.exec.sleep(time).await;
        self.end_now(how);
    }

    /// Ends the process at once.
    pub fn end_now(&self, how: ProcessEnd) {
        self.running.borrow_mut().clear();
        if self.conf.cluster.has_peers() {
            self.network.close_connections_of(self.host(), how == ProcessEnd::PowerCut);
        }
        self.exec.kill(self.process.get());
        self.connections.borrow_mut().drain(..).for_each(|connection| connection.close());
        match how {
            ProcessEnd::PowerCut => self.disks().iter().for_each(Disk::cut_power),
            _ => self.disks().iter().for_each(Disk::end_process),
        }
    }

    async fn stop(&self) {
        // Clear the disk fault first. A full disk could leave data unwritten, which a test of clean shutdown doesn't
        // expect.
        self.clear_disk_fault();
        let shards = std::mem::take(&mut *self.running.borrow_mut());
        let left = Rc::new(Cell::new(shards.len()));
        let first = shards.first().cloned();
        for shard in shards {
            let left = left.clone();
            self.exec.spawn(self.process.get(), async move {
                shard.hand_over(PATIENCE).await;
                assert!(shard.close(PATIENCE).await, "a clean stop leaves nothing unwritten");
                left.set(left.get() - 1);
            });
        }
        while left.get() > 0 {
            self.exec.sleep(Duration::from_millis(1)).await;
        }
        self.mounted.borrow().iter().for_each(Mounted::mark_clean);
        self.clean_epoch.set(first.and_then(|shard| shard.broker_epoch()));
    }
}
