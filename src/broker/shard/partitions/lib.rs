//! The replicas on this shard. A storage engine has their logs, and does all work on files (`ringlog-storage`).
//!
//! `Partitions` only passes each message on to the type that owns the state.
//!
//! | file | duty |
//! |---|---|
//! | `calls`, `produce`, `reads`, `offsets` | requests to partitions |
//! | `reader` | finds batches in the cache, on the disk or in the object store, for all who read |
//! | `gathered` | orders small batches by partition while the disk is behind |
//! | `paused` | holds back the producers of a disk without room |
//! | `full` | holds back the shards without partitions while the backlog is full |
//! | `disk_reads` | limits the memory of consumers' reads from the disk |
//! | `producer_memory`, `copied_producers` | keep the state of producers within its pool |
//! | `storage` | starts the engine, handles its events and answers its questions |
//! | `shortage` | replicas that can't append leave the in-sync replicas |
//! | `handover` | leaders let their followers catch up before an election |
//! | `reports`, `lags` | usage and state of the replicas, and the lag of their readers, for operators |
//! | `apply_metadata` | opens, assigns and removes replicas as the metadata demands |
//! | `copy`, `truncation` | applies a leader's responses to the follower's log |
//! | `reversal` | cuts the logs of topics that have become copies of another cluster |
//! | `damage`, `repair`, `set_aside` | damaged logs, and logs without a replica |
//! | `offline` | replicas whose log directory has failed or is gone |
//! | `disk_work` | keeps a disk that hangs from holding up the metadata |
//! | `incomplete` | logs that are missing |
//! | `created` | remembers which logs were created, so that a crash isn't taken for a loss |
//! | `coordinator_log`, `share_log`, `mirror_log` | access for coordinators, share partitions and mirrors |

mod apply_metadata;
mod calls;
mod coordinator_log;
mod copied_producers;
mod copy;
mod created;
mod damage;
mod disk_reads;
mod disk_work;
mod full;
mod gathered;
mod handover;
mod incomplete;
mod lags;
mod mirror_log;
mod node_metrics;
mod offline;
mod offsets;
mod paused;
mod produce;
mod producer_memory;
mod reader;
mod reads;
mod repair;
pub mod reports;
mod reversal;
mod set_aside;
mod share_log;
mod shortage;
mod stamps;
mod storage;
mod storage_requests;
#[cfg(test)]
mod tests;
mod truncation;
mod twins;

pub use damage::LogDamage;
pub use lags::Lags;
pub use reports::ReplicaFacts;
pub use storage::new_storage;

use apply_metadata::MetadataApplier;
use calls::PartitionCalls;
use copied_producers::CopiedProducers;
use damage::Damage;
use produce::Appends;
use reader::Reader;
use reads::{ReadRound, Reads};
use ringlog_metrics::NodeMetrics;
use ringlog_metrics::condition::Condition;
use ringlog_shard_context::log_access::{CoordinatorLog, MirrorLog, ShareLog};
use ringlog_shard_context::message::ToPartitions;
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_context::outbox::Outbox;
use ringlog_shard_replicas::remote::RemoteLog;
use ringlog_shard_replicas::{Replicas, roles};
use ringlog_storage::{DataDir, ShardStorage};
use shortage::Shortage;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Interval of `tick_task`.
const TICK: Duration = Duration::from_secs(1);

/// The replicas of this shard.
pub struct Partitions {
    node: Rc<NodeContext>,
    storage: ShardStorage,
    replicas: Rc<Replicas>,
    calls: Rc<PartitionCalls>,
    appends: Rc<Appends>,
    copied_producers: Rc<CopiedProducers>,
    reader: Rc<Reader>,
    reads: Rc<Reads>,
    lags: Rc<Lags>,
    damage: Rc<Damage>,
    shortage: Rc<Shortage>,
    applier: Rc<MetadataApplier>,
    node_metrics: Arc<NodeMetrics>,
}

impl Partitions {
    pub fn new(
        replicas: Rc<Replicas>,
        storage: ShardStorage,
        remote: Rc<dyn RemoteLog>,
        dirs: &Rc<[DataDir]>,
        node_metrics: Arc<NodeMetrics>,
    ) -> Rc<Self> {
        let (node, reader) = (replicas.node().clone(), Reader::new(&replicas, remote.clone()));
        let (appends, reads) = (Appends::new(&replicas), Reads::new(&replicas, reader.clone()));
        let (damage, shortage) = (Damage::new(&replicas, &storage), Shortage::new(&replicas, &storage));
        let lags = Lags::new(&replicas, reader.clone());
        let calls = PartitionCalls::new(&replicas, &storage, appends.clone(), lags.clone(), remote);
        let copied_producers = CopiedProducers::new(&replicas);
        let applier = MetadataApplier::new(
            &replicas,
            &storage,
            damage.clone(),
            shortage.clone(),
            copied_producers.clone(),
            dirs,
        );
        Rc::new(Partitions {
            node,
            storage,
            replicas,
            calls,
            appends,
            copied_producers,
            reader,
            reads,
            lags,
            damage,
            shortage,
            applier,
            node_metrics,
        })
    }

    /// Starts the background tasks. A shard that owns no partitions needs none, and never touches a file.
    pub fn start(self: &Rc<Self>) {
        let owner = Rc::downgrade(self) as _;
        let (node, reader) = (self.node.clone(), Rc::downgrade(&self.reader));
        self.storage().start(&owner, &(Rc::new(repair::OtherCopies { node, reader }) as _));
        self.node.world().spawn(self.clone().tick_task());
        self.node.world().spawn(self.replicas.clone().lease_task());
        self.node.world().spawn(self.shortage.clone().leave_task());
    }

    /// Prepares for the shutdown. Call this when the node has begun to drain.
    pub fn begin_stop(&self) {
        self.storage().begin_stop();
        self.node.with_outbox(|out| self.calls.perform_gathered(out));
    }

    /// The storage engines that hold the logs.
    pub fn storage(&self) -> &ShardStorage {
        &self.storage
    }

    /// The argument for the functions of `reports`.
    pub fn replicas(&self) -> &Replicas {
        &self.replicas
    }

    pub fn lags(&self) -> &Rc<Lags> {
        &self.lags
    }

    pub fn damaged_logs(&self) -> Vec<LogDamage> {
        self.damage.logs()
    }

    /// The missing files, the offline replicas, and the progress of erasing.
    pub fn storage_conditions(&self) -> Vec<Condition> {
        let mut found = storage_requests::conditions(&self.node, &self.storage.health());
        found.extend(self.applier.offline().condition());
        found
    }

    pub fn coordinator_log(&self) -> Rc<dyn CoordinatorLog> {
        Rc::new(coordinator_log::CoordinatorLogs {
            replicas: self.replicas.clone(),
            reader: self.reader.clone(),
        })
    }

    pub fn share_log(&self) -> Rc<dyn ShareLog> {
        Rc::new(share_log::ShareLogs {
            replicas: self.replicas.clone(),
            reader: self.reader.clone(),
            lags: self.lags.clone(),
        })
    }

    pub fn mirror_log(&self) -> Rc<dyn MirrorLog> {
        Rc::new(mirror_log::MirrorLogs {
            health: self.storage.health(),
            replicas: self.replicas.clone(),
            producers: self.copied_producers.clone(),
        })
    }

    pub fn handle(&self, message: ToPartitions, out: &mut Outbox) {
        let (world, replicas) = (self.node.world(), &self.replicas);
        match message {
            ToPartitions::Calls(calls) => self.calls.handle(calls, out),
            ToPartitions::Read { fetch, round, budget, reads } => {
                self.reads.read(ReadRound { fetch, round, budget }, reads, out);
            }
            ToPartitions::Unwatch { fetch, partitions } => self.reads.unwatch(fetch, &partitions, out),
            ToPartitions::Watch { from, partitions } => replicas.watch(from, &partitions, out),
            ToPartitions::Verified { batches, version, reply } => {
                self.appends.release_batches(&batches, version, &reply, out);
            }
            ToPartitions::JournalsReplayed(replayed) => self.note_replayed(replayed),
            ToPartitions::ApplyMetadata { from, .. } if !self.node.is_owner() => out.answer(from, ()),
            ToPartitions::ApplyMetadata { from, scope } => {
                world.spawn(self.applier.clone().apply(from, scope))
            }
            ToPartitions::AwaitOfflineReport { from } => {
                world.spawn(self.applier.offline().clone().answer_when_reported(from))
            }
            ToPartitions::MetadataApplied => self.calls.handle_early_calls(out),
            ToPartitions::WithdrawalChanged => world.spawn(roles::review_leaders(replicas.clone())),
            ToPartitions::HandOver { from, moves } => {
                world.spawn(handover::hand_over(replicas.clone(), from, moves))
            }
            ToPartitions::FetchPositions { from, partitions } => {
                out.answer(from, copy::fetch_positions(replicas, &partitions));
            }
            ToPartitions::Copy { session, data } => {
                let copied = copy::copy(replicas, &self.copied_producers, session.leader, data, out);
                world.spawn(copy::report_when_flushed(replicas.clone(), session, copied));
            }
            ToPartitions::ReadRange { from, read } => {
                let (reader, health) = (self.reader.clone(), self.storage.health());
                world.spawn(repair::answer_range_read(replicas.clone(), reader, health, from, read));
            }
            ToPartitions::FollowerWaits(follower) => replicas.note_waiting(follower),
            ToPartitions::IsrDecided(decisions) => roles::take_isr_decisions(replicas, decisions, out),
        }
    }

    /// Expires producers and requests, records how the logs grow, and updates metrics, until the shard ends.
    async fn tick_task(self: Rc<Self>) {
        let mut counted = None;
        loop {
            self.node.world().next_period(TICK).await;
            self.storage().tick();
            self.replicas.tick().await;
            let freed = [self.copied_producers.fit_if_short(), self.appends.expire_producers_if_short()];
            if freed.contains(&true) {
                // The totals must show the freed memory before the pool is billed.
                self.replicas.tick().await;
            }
            self.appends.recount_producers();
            self.copied_producers.note_billed();
            self.node.metrics().set_replica_counts(self.replicas.totals().counts());
            self.damage.update_metrics();
            node_metrics::update(&self.node, &self.node_metrics, &mut counted);
        }
    }
}
