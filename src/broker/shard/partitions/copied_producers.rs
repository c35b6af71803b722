//! Keeps the producers of mirrored partitions within the pool. A copy can't refuse a batch, and a backlog brings the
//! producers of months within seconds. `ringlog_log::history` decides which producers are forgotten.

use ringlog_base::TopicPartition;
use ringlog_base::memory::PoolKind;
use ringlog_log::history::{all_fit, fit_producers};
use ringlog_log::producers::PRODUCER_BYTES;
use ringlog_shard_replicas::{Partition, Replicas};
use std::cell::Cell;
use std::rc::Rc;

/// Between two ticks, the copies are checked whenever new producers have taken this fraction (1/16) of their room.
const UNCHECKED_SHARE: usize = 16;

/// A check visits all replicas, so a full pool must not cause a check for each batch.
const UNCHECKED_MIN: usize = 1024;

pub(super) struct CopiedProducers {
    replicas: Rc<Replicas>,
    /// The bytes of this shard's copies that the pool counts as used.
    billed_bytes: Cell<usize>,
    /// The number of new producers since the last check.
    unchecked: Cell<usize>,
}

/// The producers that count towards the room of the copies.
pub(super) fn count(partition: &Partition) -> usize {
    if partition.is_copy() { partition.replica().log().producers().count() } else { 0 }
}

impl CopiedProducers {
    pub(super) fn new(replicas: &Rc<Replicas>) -> Rc<Self> {
        Rc::new(CopiedProducers {
            replicas: replicas.clone(),
            billed_bytes: Cell::new(0),
            unchecked: Cell::new(0),
        })
    }

    /// Runs a change that may add producers to a partition, and then makes room for them.
    pub(super) fn watch<T>(&self, key: TopicPartition, change: impl FnOnce() -> T) -> T {
        let before = self.replicas.with(key, count).unwrap_or(0);
        let result = change();
        self.note_added(self.replicas.with(key, count).unwrap_or(0).saturating_sub(before));
        result
    }

    /// Makes room for producers that were added to copies.
    pub(super) fn note_added(&self, added: usize) {
        self.unchecked.update(|unchecked| unchecked + added);
        if added > 0 && self.unchecked.get() >= UNCHECKED_MIN.max(self.room() / UNCHECKED_SHARE) {
            self.fit();
        }
    }

    /// Notes that the pool has just counted all partitions.
    pub(super) fn note_billed(&self) {
        self.billed_bytes.set(self.replicas.totals().copied_producer_bytes());
    }

    /// The number of producers that fit into the copies' present memory and this shard's part of the free memory.
    fn room(&self) -> usize {
        let node = self.replicas.node();
        let (pool, shards) = (node.pool(PoolKind::Producers), usize::from(node.owners()));
        (pool.limit() / shards + self.billed_bytes.get()).saturating_sub(pool.used() / shards)
            / PRODUCER_BYTES
    }

    /// Makes room if the last tick has counted too many producers. Returns whether it has.
    pub(super) fn fit_if_short(&self) -> bool {
        self.unchecked.set(0);
        let is_short = !all_fit(self.replicas.totals().copied_producers(), self.room());
        if is_short {
            self.fit();
        }
        is_short
    }

    fn fit(&self) {
        self.unchecked.set(0);
        let (node, room) = (self.replicas.node(), self.room());
        let producers = self.replicas.change_in_task(|table, _| {
            let mut copies: Vec<_> = table.values_mut().filter(|it| count(it) > 0).collect();
            let counts: Vec<_> = copies.iter().map(|it| count(it)).collect();
            fit_producers(&counts, room, node.world().wall_ms(), &mut |eviction| {
                copies.iter_mut().for_each(|it| it.evict_producers(eviction));
                copies.iter().map(|it| count(it)).sum()
            })
        });
        if producers > 0
            && let Some(suppressed) = node.may_log("copied producers")
        {
            tracing::warn!(
                producers,
                suppressed,
                "mirrored partitions forget recent producers for lack of memory"
            );
        }
    }
}
