//! The replicas on this shard: their state machines, their roles, and the calls to them. A storage engine has their
//! logs, and does all work on files (`ringlog-storage`).
//!
//! | file | duty |
//! |---|---|
//! | `calls`, `produce`, `reads`, `offsets` | requests to partitions |
//! | `disk_reads` | limits the memory of consumers' reads from the disk |
//! | `verification` | batches that wait until their transaction is verified |
//! | `producer_memory` | keeps the state of producers within its pool |
//! | `effects` | the messages that result from steps of the state machines |
//! | `flushes` | the times of flushes whose records still wait for followers |
//! | `storage` | starts the engine, handles its events and answers its questions |
//! | `shortage` | replicas that can't append leave the in-sync replicas |
//! | `tick`, `lag`, `traffic` | timers, the lag of consumer groups, and how much the partitions are used |
//! | `apply_metadata`, `roles` | opens, assigns and removes replicas as the metadata demands |
//! | `copy`, `truncation` | applies a leader's responses to the follower's log |
//! | `damage`, `set_aside` | damaged logs, and logs without a replica |
//! | `roles/incomplete` | logs that have lost their end or are missing |
//! | `created` | remembers which logs were created, so that a crash isn't taken for a loss |
//! | `coordinator_log` | access for the coordinators that keep their state in a partition |
//! | `share_log` | access for share partitions |

mod apply_metadata;
mod calls;
mod coordinator_log;
mod copy;
mod created;
mod damage;
mod disk_reads;
mod effects;
mod flushes;
mod lag;
mod offsets;
mod partition;
mod produce;
mod producer_memory;
mod reads;
mod roles;
mod set_aside;
mod share_log;
mod shortage;
mod storage;
mod tick;
mod traffic;
mod truncation;
mod verification;

pub(crate) use coordinator_log::CoordinatorLogs;
pub use damage::LogDamage;
pub use roles::ReplicaFacts;
pub(crate) use share_log::ShareLogs;
pub use traffic::Traffic;

use super::BrokerRuntime;
use super::message::{Calls, ToPartitions};
use super::node::NodeContext;
use super::outbox::Outbox;
use apply_metadata::MetadataApplier;
use effects::PendingEffects;
use partition::Partition;
use producer_memory::ProducerMemory;
use ringlog_base::TopicPartition;
use ringlog_base::memory::PoolKind;
use ringlog_base::notify::Notify;
use ringlog_io::World;
use ringlog_replica::call::PartitionOp;
use ringlog_replica::{ReplicaEffects, ReplicaEvent};
use ringlog_storage::LogStore;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// The replicas of this shard.
pub(super) struct Partitions<B: BrokerRuntime> {
    node: Rc<NodeContext<B>>,
    table: RefCell<Table>,
    store: LogStore<B::World>,
    created: created::CreatedLogs<B>,
    lookups: RefCell<offsets::Lookups>,
    disk_reads: disk_reads::DiskReads,
    producer_memory: RefCell<ProducerMemory>,
    /// Damaged replicas that are being reported to the active controller.
    reporting: RefCell<BTreeSet<TopicPartition>>,
    /// A high watermark or a follower's log start offset has moved, or a replica has another role.
    replica_changed: Notify,
    /// A replica has run out of space or file descriptors.
    replica_blocked: Notify,
}

type PartitionMap = BTreeMap<TopicPartition, Partition>;

/// The replicas, and the requests that wait for them.
#[derive(Default)]
struct Table {
    partitions: PartitionMap,
    /// Logs that are damaged beyond repair, and have to be fetched again as a whole.
    beyond_repair: BTreeSet<TopicPartition>,
    /// Batches that wait for the answer of their transaction's coordinator.
    held: verification::HeldBatches,
    /// Calls that arrived before their partitions were opened.
    early: Vec<Calls<PartitionOp>>,
    /// A buffer for the effects of a state machine, reused for every step.
    step_effects: ReplicaEffects,
}

impl Table {
    /// Rejects the requests that wait for a replica whose log has failed.
    fn reject_all_as_failed(&mut self, key: TopicPartition, pending: &mut PendingEffects) {
        if let Some(partition) = self.partitions.get_mut(&key) {
            partition.replica.reject_all_as_failed(&mut self.step_effects);
            pending.take(key, partition, &mut self.step_effects);
        }
    }

    /// Removes a replica. Requests that wait for it get an error.
    fn remove(&mut self, key: TopicPartition, pending: &mut PendingEffects) {
        if let Some(mut partition) = self.partitions.remove(&key) {
            partition.replica.reject_all_as_deleted(&mut self.step_effects);
            pending.take(key, &partition, &mut self.step_effects);
        }
        self.beyond_repair.remove(&key);
    }

    /// Feeds an event to a replica's state machine, and collects the effects.
    fn step(&mut self, key: TopicPartition, event: ReplicaEvent, pending: &mut PendingEffects) {
        if let Some(partition) = self.partitions.get_mut(&key) {
            partition.replica.step(event, &mut self.step_effects);
            pending.take(key, partition, &mut self.step_effects);
        }
    }
}

impl<B: BrokerRuntime> Partitions<B> {
    pub(super) fn new(node: Rc<NodeContext<B>>) -> Rc<Self> {
        Rc::new(Partitions {
            store: storage::new_store(&node),
            created: created::CreatedLogs::new(node.clone()),
            producer_memory: RefCell::new(ProducerMemory::new(node.pool(PoolKind::Producers).clone())),
            disk_reads: disk_reads::DiskReads::new(node.pool(PoolKind::Work).clone()),
            node,
            table: RefCell::default(),
            lookups: RefCell::default(),
            reporting: RefCell::default(),
            replica_changed: Notify::default(),
            replica_blocked: Notify::default(),
        })
    }

    /// Starts the background tasks.
    pub(super) fn start(self: &Rc<Self>) {
        let owner = Rc::downgrade(self);
        self.store.start(owner, Rc::new(damage::OtherReplicas(self.node.clone())));
        self.node.world().spawn(self.clone().tick_task());
        self.node.world().spawn(self.clone().leave_task());
    }

    /// The storage engine that holds the logs.
    pub(super) fn store(&self) -> &LogStore<B::World> {
        &self.store
    }

    pub(super) fn handle(self: &Rc<Self>, message: ToPartitions, out: &mut Outbox) {
        match message {
            ToPartitions::Calls(calls) => self.handle_calls(calls, out),
            ToPartitions::Read { fetch, round, budget, reads } => {
                self.read(reads::ReadRound { fetch, round, budget }, reads, out);
            }
            ToPartitions::Unwatch { fetch, partitions } => self.unwatch(fetch, &partitions),
            ToPartitions::Verified { batches, version, reply } => {
                self.release_batches(&batches, version, &reply, out);
            }
            ToPartitions::JournalsReplayed(replayed) => self.store.note_replayed(*replayed),
            ToPartitions::ApplyMetadata { from, scope } => {
                self.node.world().spawn(MetadataApplier::new(self.clone()).apply(from, scope))
            }
            ToPartitions::MetadataApplied => self.handle_early_calls(out),
            ToPartitions::WithdrawalChanged => self.node.world().spawn(roles::review_leaders(self.clone())),
            ToPartitions::FetchPositions { from, partitions } => {
                out.answer(from, self.fetch_positions(&partitions))
            }
            ToPartitions::Copy { from, leader, data } => {
                let copied = self.copy(leader, data, out);
                self.node.world().spawn(self.clone().answer_when_flushed(from, copied));
            }
            ToPartitions::ReadRange { from, read } => {
                self.node.world().spawn(self.clone().answer_range_read(from, read));
            }
            ToPartitions::IsrDecided(decisions) => self.take_isr_decisions(decisions, out),
        }
    }

    /// Delivers the effects of state machines from within a task. Message handlers use `forward` with their outbox
    /// instead.
    fn deliver(&self, pending: PendingEffects) {
        let mut out = self.node.outbox();
        self.forward(pending, &mut out);
        self.node.route(out);
    }

    fn forward(&self, mut pending: PendingEffects, out: &mut Outbox) {
        if pending.changes_replicas() {
            self.replica_changed.notify();
        }
        for (key, finding) in std::mem::take(&mut pending.findings) {
            self.report_finding(key, finding);
        }
        if !pending.successors.is_empty() {
            self.name_successors(std::mem::take(&mut pending.successors));
        }
        pending.send(out);
    }

    fn with_replica<T>(&self, key: TopicPartition, look: impl FnOnce(&Partition) -> T) -> Option<T> {
        self.table.borrow().partitions.get(&key).map(look)
    }
}
