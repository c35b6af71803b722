//! One shard: a thread of the broker, with its own partitions and its own client connections.
//!
//! A shard has ten parts. Each is a package, and owns its state. They communicate by messages, so it makes no
//! difference whether the receiver is on the same shard or on another one.
//!
//! | part | duty |
//! |---|---|
//! | `requests` | client connections, and each request from its arrival to its response |
//! | `partitions` | the replicas on this shard: their state machines, and the storage engine with their logs |
//! | `coordinators` | group and transaction coordinators of the partitions that hold their logs |
//! | `shares` | share groups: which member holds which record of the partitions on this shard |
//! | `interbroker` | this broker's own calls to partitions and coordinators, on whichever broker they are |
//! | `replication` | fetches records from other brokers, serves their followers, proposes in-sync replicas |
//! | `mirrors` | copies partitions, topics and offsets from other clusters, and promotes the copies |
//! | `tiering` | uploads to the object store, and reads from it; on shard 0 also saves the metadata there, and deletes dead objects |
//! | `metadata` | this shard's copy of the cluster metadata; on shard 0 also this node's part in the metadata quorum |
//! | `peers` | connections to the other nodes of the cluster |
//!
//! A part handles a message and puts messages for other parts into an `Outbox`, which `Parts::route` delivers. All
//! parts share the package `context`. `partitions` and `tiering` also share `replicas`. No part depends on another.

mod backlog;
mod conditions;
mod lifecycle;
mod memory;
mod operators;
mod setup;
mod start_watch;

pub use conditions::{BrokerStanding, Standings};
pub use memory::MemoryReport;
pub use ringlog_shard_context::message::ShardMessage;
pub use ringlog_shard_context::node::SharedTime;
pub use ringlog_shard_metadata::{CLOCK_FILE, clock_file_at};
pub use ringlog_shard_partitions::{LogDamage, ReplicaFacts};
pub use ringlog_shard_requests::{PayloadChecker, TokenVerifiers};
pub use ringlog_storage::{RESERVE_FILE, RESERVE_STEP_BYTES, SharedDisk};
pub use setup::{DirSetup, ShardSetup};
pub use start_watch::StartWatch;

use backlog::Backlog;
use ringlog_io::TimeSlice;
use ringlog_metrics::RuntimeMetrics;
use ringlog_shard_context::mesh::BufferedMesh;
use ringlog_shard_context::node::{NodeContext, Route, ShardStage};
use ringlog_shard_context::outbox::Outbox;
use ringlog_shard_context::profile::OwnProfile;
use ringlog_shard_coordinators::Coordinators;
use ringlog_shard_interbroker::InterBroker;
use ringlog_shard_metadata::Metadata;
use ringlog_shard_mirrors::Mirrors;
use ringlog_shard_partitions::Partitions;
use ringlog_shard_peers::Peers;
use ringlog_shard_replication::Replication;
use ringlog_shard_requests::Requests;
use ringlog_shard_shares::Shares;
use ringlog_shard_tiering::Tiering;
use std::rc::Rc;
use std::sync::Arc;

/// One shard. Clones are handles to the same shard.
#[derive(Clone)]
pub struct Shard(Rc<Parts>);

struct Parts {
    node: Rc<NodeContext>,
    requests: Rc<Requests>,
    partitions: Rc<Partitions>,
    coordinators: Rc<Coordinators>,
    shares: Rc<Shares>,
    interbroker: Rc<InterBroker>,
    replication: Rc<Replication>,
    mirrors: Rc<Mirrors>,
    tiering: Rc<Tiering>,
    metadata: Rc<Metadata>,
    peers: Rc<Peers>,
    backlog: Backlog,
    mesh: Rc<BufferedMesh>,
    profile: Rc<OwnProfile>,
    runtime_metrics: Arc<RuntimeMetrics>,
    drained: lifecycle::DrainedShards,
    start_watches: Vec<Rc<StartWatch>>,
}

impl Route for Parts {
    /// Delivers messages, and the messages that their receivers send in turn, until no message is left. Follow-up
    /// messages go first: a group coordinator must learn of an appended marker before the next request reaches it.
    fn route(&self, first: Outbox) {
        let mut waiting = first.into_messages();
        waiting.reverse();
        let mut out = self.node.outbox();
        let (world, mut slice) = (self.node.world(), None);
        while let Some((to, message)) = waiting.pop() {
            if to != self.node.shard_id() {
                self.mesh.send(to, message);
                continue;
            }
            let is_late = || slice.get_or_insert_with(|| TimeSlice::begin(world)).is_over(world);
            let may_wait = !waiting.is_empty() && backlog::wakes_consumer(&message);
            if let Some(message) = if may_wait { self.backlog.defer(message, is_late) } else { Some(message) }
            {
                self.deliver(message, &mut out);
                waiting.extend(out.drain().rev());
            }
        }
        self.node.reuse(waiting);
        self.node.reuse(out.into_messages());
    }
}

impl Parts {
    /// Delivers messages of other shards. After one time slice, the rest of the clients' work goes to the backlog.
    fn deliver_all(&self, inbox: &mut Vec<ShardMessage>) {
        let world = self.node.world();
        let slice = (inbox.len() > 1).then(|| TimeSlice::begin(world));
        for (nth, message) in inbox.drain(..).enumerate() {
            let is_late = || nth > 0 && slice.as_ref().is_some_and(|slice| slice.is_over(world));
            if let Some(message) = self.backlog.defer(message, is_late) {
                self.deliver_and_route(message);
            }
        }
    }

    fn deliver_and_route(&self, message: ShardMessage) {
        self.node.with_outbox(|out| self.deliver(message, out));
    }

    fn deliver(&self, message: ShardMessage, out: &mut Outbox) {
        match message {
            ShardMessage::Requests(message) => self.requests.handle(message, out),
            ShardMessage::Partitions(message) => self.partitions.handle(message, out),
            ShardMessage::Coordinators(message) => self.coordinators.handle(message, out),
            ShardMessage::Shares(message) => self.shares.handle(message, out),
            ShardMessage::InterBroker(message) => self.interbroker.handle(message, out),
            ShardMessage::Replication(message) => self.replication.handle(message, out),
            ShardMessage::Mirrors(message) => self.mirrors.handle(message, out),
            ShardMessage::Tiering(message) => self.tiering.handle(message, out),
            ShardMessage::Metadata(message) => self.metadata.handle(message, out),
            ShardMessage::Peers(message) => self.peers.handle(message, out),
            ShardMessage::Answer { task, answer } => self.node.deliver_answer(task, answer),
            ShardMessage::Answers(answers) => {
                answers.into_iter().for_each(|(task, answer)| self.node.deliver_answer(task, answer));
            }
            ShardMessage::Registered(epoch) => self.node.set_broker_epoch(epoch),
            ShardMessage::History(history) => self.profile.set_history(history),
            // The broker may be stopping already.
            ShardMessage::Serve if self.node.has_started() => {}
            ShardMessage::Serve => {
                self.start_watches.iter().for_each(|watch| watch.end());
                self.node.set_stage(ShardStage::Serving);
            }
            ShardMessage::Drained(shard) => self.drained.add(shard),
        }
    }
}
