//! The lifecycle of a shard: creation, recovery, serving, draining and closing.

use super::backlog::Backlog;
use super::{Parts, Shard};
use crate::{DirSetup, ShardSetup, StartWatch};
use ringlog_base::notify::Notify;
use ringlog_base::{BrokerEpoch, ShardId, SortedSet};
use ringlog_io::{LocalBoxFuture, Stream, Task, TimeSlice};
use ringlog_metrics::condition::Condition;
use ringlog_metrics::shares::ShareStatus;
use ringlog_shard_context::mesh::BufferedMesh;
use ringlog_shard_context::message::ShardMessage;
use ringlog_shard_context::node::{NodeContext, NodeSetup, Route, ShardStage};
use ringlog_shard_context::profile::OwnProfile;
use ringlog_shard_context::view::MetadataWriter;
use ringlog_shard_coordinators::Coordinators;
use ringlog_shard_interbroker::InterBroker;
use ringlog_shard_metadata::Metadata;
use ringlog_shard_mirrors::Mirrors;
use ringlog_shard_partitions::{Partitions, ReplicaFacts, new_storage, reports};
use ringlog_shard_peers::Peers;
use ringlog_shard_replicas::Replicas;
use ringlog_shard_replication::Replication;
use ringlog_shard_requests::Requests;
use ringlog_shard_shares::Shares;
use ringlog_shard_tiering::Tiering;
use ringlog_storage::{DataDir, Reserve};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// Time between two checks whether all requests have their responses.
const DRAIN_PAUSE: Duration = Duration::from_millis(5);

/// The minimum time that a stopping shard allows for the other shards, and for its last flush.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// Time between two attempts to send the messages that didn't fit into another shard's queue.
const OVERFLOW_PAUSE: Duration = Duration::from_millis(1);

/// The shards whose clients send no more requests.
#[derive(Default)]
pub(super) struct DrainedShards {
    shards: RefCell<SortedSet<ShardId>>,
    added: Notify,
}

impl DrainedShards {
    pub(super) fn add(&self, shard: ShardId) {
        self.shards.borrow_mut().insert(shard);
        self.added.notify();
    }

    async fn reach(&self, count: u16) {
        self.added.until(|| self.shards.borrow().len() == usize::from(count)).await;
    }
}

impl Shard {
    /// Creates a shard. It does nothing before `start`.
    #[must_use]
    pub fn new(setup: ShardSetup) -> Self {
        let (view, writer) = MetadataWriter::new();
        let ShardSetup { world, conf, node, cluster_id, clean_epoch, pools, time, audit, tables, .. } = setup;
        let mut start_watches = Vec::new();
        let open = |(index, DirSetup { files, path, disk, is_new })| {
            let (watch, files) = StartWatch::begin(&world, &node.log_dirs, index, files);
            start_watches.extend(watch);
            let reserve = Reserve::new(world.clone(), files.clone(), &path, conf.journal_bytes);
            let was_clean = clean_epoch.is_some() && !is_new;
            DataDir { index, all: node.log_dirs.clone(), files, path, reserve, disk, was_clean }
        };
        let dirs: Rc<[DataDir]> = setup.dirs.into_iter().enumerate().map(open).collect();
        let (shard_id, shards, metrics) = (setup.mesh.shard_id(), setup.mesh.shards(), tables.shard);
        let shared = NodeSetup {
            world,
            conf,
            node,
            cluster_id,
            clean_epoch,
            shard_id,
            shards,
            owners: setup.owners,
            pools,
            time,
            audit,
            metrics,
        };
        let node = NodeContext::new(shared, view);
        let (mesh, profile) = (Rc::new(BufferedMesh::new(setup.mesh)), Rc::<OwnProfile>::default());
        let storage = new_storage(&node, &dirs);
        let replicas = Replicas::new(node.clone(), storage.reader(), storage.writer());
        let tiering = Tiering::new(&replicas, setup.objects);
        let partitions = Partitions::new(replicas, storage, tiering.clone(), &dirs, tables.node.clone());
        let room = partitions.storage().backpressure();
        let ShardSetup { token_verifiers, checker, .. } = setup;
        let requests =
            Requests::new(node.clone(), room, mesh.clone(), token_verifiers, checker, tables.stages);
        let coordinators = Coordinators::new(node.clone(), partitions.coordinator_log());
        let shares = Shares::new(node.clone(), partitions.share_log());
        let (interbroker, replication) = (InterBroker::new(node.clone()), Replication::new(node.clone()));
        let mirrors =
            Mirrors::new(node.clone(), partitions.mirror_log(), partitions.storage().backpressure());
        let metadata = Metadata::new(node.clone(), writer, dirs, profile.clone(), tables.node);
        let members = metadata.clone();
        let address_of = Rc::new(move |id| members.address_of(id));
        let peers = Peers::new(node.clone(), address_of, profile.clone(), setup.peer_secrets);
        let parts = Rc::new(Parts {
            tiering,
            node,
            requests,
            partitions,
            coordinators,
            shares,
            interbroker,
            replication,
            mirrors,
            metadata,
            peers,
            backlog: Backlog::default(),
            mesh,
            profile,
            runtime_metrics: tables.runtime,
            drained: DrainedShards::default(),
            start_watches,
        });
        let router: Rc<dyn Route> = parts.clone();
        parts.node.set_router(Rc::downgrade(&router));
        Shard(parts)
    }

    /// Starts the shard's tasks. The first shard recovers the metadata and sends it to all shards.
    ///
    /// # Errors
    /// The metadata can't be read. The text is for the operator.
    pub fn start(&self) -> LocalBoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let world = self.0.node.world();
            world.spawn(self.clone().inbox_task());
            world.spawn(self.clone().overflow_task());
            world.spawn(self.0.partitions.replicas().busy_topics().clone().forget_task(world.clone()));
            if self.0.node.is_owner() {
                self.0.partitions.start();
            }
            self.0.coordinators.start();
            self.0.replication.start();
            self.0.mirrors.start();
            self.0.peers.start();
            self.0.requests.start();
            world.spawn(self.clone().backlog_task());
            if self.is_first() {
                // The journals are replayed first. The other shards open their logs only when this shard sends them the
                // metadata.
                let replayed = self.0.partitions.replay_journals().await;
                replayed.map_err(|error| format!("the journal can't be replayed: {error}"))?;
            }
            self.0.metadata.start().await
        })
    }

    /// Delivers the messages of other shards until the shard ends. This task keeps the parts alive: the context has
    /// only a weak reference to them.
    async fn inbox_task(self) {
        let mut inbox = Vec::new();
        loop {
            self.0.mesh.receive(&mut inbox).await;
            self.0.deliver_all(&mut inbox);
            self.0.backlog.wait_for_room().await;
        }
    }

    /// Delivers deferred messages with client work, for one time slice in each event-loop iteration.
    async fn backlog_task(self) {
        let world = self.0.node.world();
        loop {
            self.0.backlog.wait_for_message().await;
            let slice = TimeSlice::begin(world);
            while let Some(message) = self.0.backlog.pop() {
                self.0.deliver_and_route(message);
                slice.yield_if_over(world).await;
            }
        }
    }

    /// Sends buffered messages to other shards as soon as their queues have room.
    async fn overflow_task(self) {
        let node = &self.0.node;
        loop {
            self.0.mesh.wait_for_overflow().await;
            self.0.mesh.retry();
            node.world().sleep(OVERFLOW_PAUSE).await;
        }
    }

    /// Waits until every shard has recovered.
    pub async fn ready(&self) {
        self.0.node.ready().await;
    }

    /// Serves a client's connection until either side ends it. `listener` is the number of the listener that accepted
    /// it, in the order of the configuration.
    pub fn serve(self, stream: Box<dyn Stream>, listener: usize) -> Task {
        self.0.requests.clone().serve(stream, listener)
    }

    /// Serves another node's connection until either side ends it.
    pub fn serve_peer(self, stream: Box<dyn Stream>) -> Task {
        self.0.peers.clone().serve(stream)
    }

    /// Lets other brokers take over the partitions that this broker leads, and waits up to about `timeout` for the
    /// handover. Call this on every shard before `close`. Clients are still served meanwhile.
    pub async fn hand_over(&self, timeout: Duration) {
        self.0.metadata.hand_over(timeout).await;
    }

    /// Stops the shard. Requests in progress get their responses. Then the shard waits for the other shards, flushes,
    /// and writes checkpoints. Each step may take a little longer than `timeout`. Returns whether everything is
    /// durable, so that the next start needn't scan the logs.
    pub async fn close(&self, timeout: Duration) -> bool {
        let Parts { node, requests, partitions, coordinators, interbroker, .. } = &*self.0;
        node.set_stage(ShardStage::Draining);
        partitions.begin_stop();
        coordinators.close();
        let until = node.world().mono() + timeout;
        while node.world().mono() < until
            && !(requests.is_idle() && interbroker.is_idle() && partitions.storage().is_clean())
        {
            node.world().sleep(DRAIN_PAUSE).await;
        }
        node.with_outbox(|out| {
            node.every_shard().for_each(|shard| out.send(shard, ShardMessage::Drained(node.shard_id())))
        });
        let timeout = timeout.max(FLUSH_TIMEOUT);
        // Until all shards have drained, their clients' requests may still append here.
        node.within(timeout, self.0.drained.reach(node.shards())).await;
        !node.is_owner() || partitions.storage().close(timeout).await
    }

    /// Waits until all log directories of this broker have failed and other brokers have had time to take over. Completes only
    /// on the first shard.
    pub async fn log_dir_lost(&self) {
        self.0.metadata.log_dir_lost().await;
    }

    /// Waits until the cluster rejects this process, for example because another process has its node ID. Returns the
    /// text for the operator. Completes only on the first shard.
    pub async fn rejected(&self) -> String {
        self.0.metadata.rejected().await
    }

    /// The epoch under which this broker is registered, as far as this shard knows.
    #[must_use]
    pub fn broker_epoch(&self) -> Option<BrokerEpoch> {
        self.0.node.broker_epoch()
    }

    /// Says by how much expiry lags behind the wall clock, if that is much. Only the first shard knows it.
    #[must_use]
    pub fn expiry_condition(&self) -> Option<Condition> {
        self.0.metadata.expiry_condition()
    }

    /// Whether this is shard 0, which does the broker-wide work.
    #[must_use]
    pub fn is_first(&self) -> bool {
        self.0.node.is_first()
    }

    /// The share partitions of this shard without the first `skip`, at most `most`.
    #[must_use]
    pub fn share_partitions(&self, skip: usize, most: usize) -> Vec<ShareStatus> {
        self.0.shares.reports(skip, most)
    }

    /// The state of this shard's replicas.
    #[must_use]
    pub fn replicas(&self) -> Vec<ReplicaFacts> {
        reports::facts(self.0.partitions.replicas())
    }

    /// See `ShardStorage::log_visits`.
    #[must_use]
    pub fn log_visits(&self) -> u64 {
        self.0.partitions.storage().log_visits()
    }
}
