//! The replicas on this shard: their state machines, their logs, and the maintenance of the logs.
//!
//! | file | duty |
//! |---|---|
//! | `calls`, `produce`, `reads`, `offsets` | requests to partitions |
//! | `verification` | batches that wait until their transaction is verified |
//! | `dirty`, `journal`, `flush` | group commit: small batches by the journal, large ones by a flush of their files |
//! | `write_behind` | writes batches from the journal to the files |
//! | `shortage` | what happens when space runs out |
//! | `lag`, `traffic` | the lag of consumer groups, and how much the partitions are used |
//! | `checkpoints`, `maintenance`, `compaction` | background work |
//! | `apply_metadata`, `roles` | opens, assigns and removes replicas as the metadata demands |
//! | `copy`, `truncation` | applies a leader's responses to the follower's log |
//! | `damage`, `set_aside` | finds and repairs damaged logs; logs without a replica |
//! | `roles/incomplete` | logs that have lost their end or are missing |
//! | `coordinator_log` | access for the coordinators that keep their state in a partition |

mod apply_metadata;
mod calls;
mod checkpoints;
mod collected;
mod compaction;
mod coordinator_log;
mod copy;
mod damage;
mod dirty;
mod flush;
mod journal;
mod lag;
mod maintenance;
mod offsets;
mod partition;
mod produce;
mod reads;
mod roles;
mod set_aside;
mod shortage;
mod traffic;
mod truncation;
mod verification;
mod write_behind;

pub use damage::LogDamage;
pub use lag::{ConsumerLag, FollowerLag};
pub use roles::ReplicaFacts;
pub use traffic::{PartitionUse, Traffic};

use super::append_room::AppendRoom;
use super::message::{Calls, ToPartitions};
use super::node::NodeContext;
use super::notify::Notify;
use super::outbox::Outbox;
use super::{BrokerRuntime, FilesOf};
use collected::Collected;
use partition::Partition;
use ringlog_base::{Offset, TopicPartition};
use ringlog_io::World;
use ringlog_log::write_sizes::{DiskMeter, WriteSizes};
use ringlog_replica::call::PartitionOp;
use ringlog_replica::{DurableEnd, ReplicaEffects, ReplicaEvent, WrittenEnd};
use ringlog_storage::log::TailCache;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// The replicas of this shard.
pub(super) struct Partitions<B: BrokerRuntime> {
    node: Rc<NodeContext<B>>,
    table: RefCell<Table<B>>,
    cache: TailCache,
    /// The progress of group commits.
    commits: flush::GroupCommits<B>,
    journal: journal::ShardJournal<FilesOf<B>>,
    shortage: shortage::Shortage,
    disk: RefCell<DiskMeter>,
    lookups: RefCell<offsets::Lookups<FilesOf<B>>>,
    /// The partitions on which the compaction, checkpoint and preallocation tasks are working.
    compacting: Cell<Option<TopicPartition>>,
    checkpointing: RefCell<BTreeSet<TopicPartition>>,
    preallocating: Cell<Option<TopicPartition>>,
    /// Replicas whose logs are being truncated.
    truncating: RefCell<BTreeSet<TopicPartition>>,
    repairs: damage::Repairs,
    signals: Signals,
}

/// Notifications between tasks.
#[derive(Default)]
struct Signals {
    /// All logs were recovered after the start.
    logs_recovered: Notify,
    /// Something was appended for the journal, or an entry that had to wait can begin.
    journal_due: Notify,
    /// Something was appended for the files, or a flush that had to wait can begin.
    flush_due: Notify,
    /// Batches that the journal has should be written to the files.
    write_behind_due: Notify,
    /// Appended bytes are durable, or will never be written.
    flushed: Rc<Notify>,
    preallocation_due: Notify,
    preallocated: Notify,
    retention_due: Notify,
    checkpoint_due: Notify,
    checkpointed: Notify,
    compaction_due: Notify,
    compacted: Notify,
    truncated: Notify,
    /// A high watermark or a follower's log start offset has moved, or a replica has another role.
    replica_changed: Notify,
}

type PartitionMap<B> = BTreeMap<TopicPartition, Partition<FilesOf<B>>>;

/// The replicas, and the work that is due for them.
struct Table<B: BrokerRuntime> {
    partitions: PartitionMap<B>,
    dirty: dirty::DirtyPartitions,
    write_behind: write_behind::WriteBehind<FilesOf<B>>,
    /// Follow `Partitions::disk` with a delay of at most a tick.
    write_sizes: WriteSizes,
    /// Partitions that were removed while the journal had batches of them, and the last entry with such batches.
    removed: BTreeMap<TopicPartition, u64>,
    /// Partitions with appended bytes that couldn't be written because space or file descriptors ran out.
    stalled: BTreeSet<TopicPartition>,
    checkpoints_due: BTreeSet<TopicPartition>,
    /// Partitions that may need preallocated blocks.
    preallocations_due: BTreeSet<TopicPartition>,
    /// Batches that wait for the answer of their transaction's coordinator.
    held: verification::HeldBatches,
    /// Calls that arrived before their partitions were opened.
    early: Vec<Calls<PartitionOp>>,
    /// A buffer that all steps share.
    effects: ReplicaEffects,
}

impl<B: BrokerRuntime> Default for Table<B> {
    fn default() -> Self {
        Table {
            partitions: BTreeMap::new(),
            dirty: dirty::DirtyPartitions::default(),
            write_behind: write_behind::WriteBehind::default(),
            write_sizes: WriteSizes::default(),
            removed: BTreeMap::new(),
            stalled: BTreeSet::new(),
            checkpoints_due: BTreeSet::new(),
            preallocations_due: BTreeSet::new(),
            held: verification::HeldBatches::default(),
            early: Vec::new(),
            effects: ReplicaEffects::default(),
        }
    }
}

impl<B: BrokerRuntime> Table<B> {
    /// Feeds an event to a replica's state machine, and collects the effects.
    fn step(&mut self, key: TopicPartition, event: ReplicaEvent, collected: &mut Collected) {
        if let Some(partition) = self.partitions.get_mut(&key) {
            partition.replica.step(event, &mut self.effects);
            collected.take(key, partition, &mut self.effects);
        }
    }

    /// Tells a replica that everything below an offset is durable.
    fn note_durable(&mut self, key: TopicPartition, upto: Offset, collected: &mut Collected) {
        self.step(key, ReplicaEvent::Written { upto: WrittenEnd(upto) }, collected);
        self.step(key, ReplicaEvent::Durable { upto: DurableEnd(upto) }, collected);
    }
}

impl<B: BrokerRuntime> Partitions<B> {
    pub(super) fn new(node: Rc<NodeContext<B>>) -> Rc<Self> {
        let cache = TailCache::new(node.conf().memory.tail_cache_bytes / usize::from(node.shards()).max(1));
        Rc::new(Partitions {
            node,
            table: RefCell::default(),
            cache,
            commits: flush::GroupCommits::default(),
            journal: journal::ShardJournal::default(),
            shortage: shortage::Shortage::default(),
            disk: RefCell::default(),
            lookups: RefCell::default(),
            compacting: Cell::default(),
            checkpointing: RefCell::default(),
            preallocating: Cell::default(),
            truncating: RefCell::default(),
            repairs: damage::Repairs::default(),
            signals: Signals::default(),
        })
    }

    /// Starts the background tasks.
    pub(super) fn start(self: &Rc<Self>) {
        let world = self.node.world();
        world.spawn(self.clone().journal_task());
        world.spawn(self.clone().write_task());
        world.spawn(self.clone().flush_task());
        world.spawn(self.clone().write_behind_task());
        world.spawn(self.clone().tick_task());
        world.spawn(self.clone().preallocation_task());
        world.spawn(self.clone().retention_task());
        world.spawn(self.clone().compaction_task());
        world.spawn(self.clone().shortage_task());
        world.spawn(self.clone().leave_task());
        world.spawn(self.clone().checkpoint_task());
        world.spawn(self.clone().repair_task());
        damage::Scrubber::start(self);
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
            ToPartitions::JournalsReplayed(replayed) => self.journal.note_replayed(replayed),
            ToPartitions::ApplyMetadata { from, scope } => {
                self.node.world().spawn(self.clone().apply_metadata(from, scope))
            }
            ToPartitions::MetadataApplied => self.handle_early_calls(out),
            ToPartitions::FetchPositions { from, partitions } => match self.moved_starts(&partitions) {
                starts if starts.is_empty() => out.answer(from, self.fetch_positions(&partitions)),
                starts => {
                    self.node.world().spawn(self.clone().answer_positions(from, partitions, starts));
                }
            },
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

    /// Lets connections wait while too many appended bytes aren't written yet.
    pub(super) fn append_room(&self) -> AppendRoom {
        let bound = self.node.conf().memory.append_bytes / usize::from(self.node.shards()).max(1);
        let cache = self.cache.clone();
        AppendRoom {
            has_room: Rc::new(move || cache.unwritten_bytes() < bound),
            written: self.signals.flushed.clone(),
        }
    }

    /// Delivers collected effects. For tasks: message handlers use `forward` with their outbox instead.
    fn deliver(&self, collected: Collected) {
        let mut out = self.node.outbox();
        self.forward(collected, &mut out);
        self.node.route(out);
    }

    fn forward(&self, mut collected: Collected, out: &mut Outbox) {
        if collected.changes_replicas() {
            self.signals.replica_changed.notify();
        }
        for (key, finding) in std::mem::take(&mut collected.findings) {
            self.report_finding(key, finding);
        }
        if !collected.successors.is_empty() {
            self.name_successors(std::mem::take(&mut collected.successors));
        }
        collected.send(out);
    }

    fn with_replica<T>(
        &self,
        key: TopicPartition,
        look: impl FnOnce(&Partition<FilesOf<B>>) -> T,
    ) -> Option<T> {
        self.table.borrow().partitions.get(&key).map(look)
    }

    /// Whether a flush job has taken everything that was appended.
    pub(super) fn is_clean(&self) -> bool {
        self.table.borrow().dirty.is_empty()
    }

    /// Makes everything durable and writes all checkpoints. Returns false if that takes too long. No request may arrive
    /// any more.
    pub(super) async fn close(&self, timeout: Duration) -> bool {
        self.wait_for_compaction(timeout).await;
        self.node.within(timeout, self.repairs.wait_for_all()).await;
        self.node.within(timeout, self.wait_for_truncations()).await;
        let flushed = self.flush_all_appended(timeout).await;
        let clean = flushed && self.checkpoint_all(timeout).await && self.close_journal(timeout).await;
        if !clean {
            tracing::warn!(flushed, "not everything could be written in time: the next start takes longer");
        }
        clean
    }
}
