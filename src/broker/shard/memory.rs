//! Reports the usage of the broker's memory pools in metrics and log messages.
//!
//! The pools that can borrow are charged directly, and responses and fetch sessions by an `Allowance`. The other pools are
//! divided evenly, and each shard enforces its share without shared counters. `MemoryReport` adds up the usage
//! of these shares for the metrics.

use super::Shard;
use ringlog_base::memory::PoolKind;
use std::cell::Cell;
use std::time::Duration;

/// The shortest time between two warnings about the same pool.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// What one shard has reported about each pool.
pub struct MemoryReport {
    shard: Shard,
    used_bytes: [Cell<usize>; PoolKind::ALL.len()],
    /// For each pool, the number of refused allocations at the last warning, and the earliest time of the next warning.
    warned: [Cell<(u64, Duration)>; PoolKind::ALL.len()],
    has_too_many_schemas: Cell<bool>,
}

impl Shard {
    #[must_use]
    pub fn memory_report(&self) -> MemoryReport {
        MemoryReport {
            shard: self.clone(),
            used_bytes: Default::default(),
            warned: Default::default(),
            has_too_many_schemas: Cell::default(),
        }
    }
}

impl MemoryReport {
    /// Updates the memory metrics, and logs a warning for pools that have refused allocations.
    pub fn update(&self) {
        let parts = &self.shard.0;
        let (node, runtime) = (&parts.node, &parts.runtime_metrics);
        let size = |value: u64| usize::try_from(value).unwrap_or(usize::MAX);
        let storage = parts.partitions.storage().memory_use();
        parts.requests.publish_memory();
        for (kind, bytes) in [
            (PoolKind::Cache, storage.cache_bytes),
            (PoolKind::Appends, storage.append_bytes),
            (PoolKind::Compaction, storage.compaction_bytes),
            (PoolKind::Replication, parts.replication.reply_bytes() + size(runtime.peer_receive_bytes.get())),
            (
                PoolKind::Connections,
                size(runtime.connections_open.get()) * node.conf().memory.connection_bytes,
            ),
        ] {
            node.pool(kind).resize(self.used_bytes[kind as usize].replace(bytes), bytes);
        }
        if node.is_first() {
            self.count_schemas();
            self.warn_of_refusals();
        }
    }

    /// The schemas exceed their limit on a node that has joined with less memory than the others, or has been given less.
    fn count_schemas(&self) {
        let (node, kind) = (&self.shard.0.node, PoolKind::Schemas);
        let used_bytes = node.view().read().registry().memory_bytes();
        node.pool(kind).resize(self.used_bytes[kind as usize].replace(used_bytes), used_bytes);
        let limit_bytes = node.conf().memory.schemas_bytes_max;
        if !self.has_too_many_schemas.replace(used_bytes > limit_bytes) && used_bytes > limit_bytes {
            tracing::warn!(
                used_bytes,
                limit_bytes,
                "the schemas take more than an eighth of this node's memory.bytes: raise that, or delete schemas"
            );
        }
    }

    fn warn_of_refusals(&self) {
        let node = &self.shard.0.node;
        let now = node.world().turn_start();
        for ((kind, name), warned) in PoolKind::ALL.into_iter().zip(&self.warned) {
            let (pool, (known, not_before)) = (node.pool(kind), warned.get());
            let refusals = pool.refusals();
            if refusals > known && now >= not_before {
                warned.set((refusals, now + WARNING_INTERVAL));
                tracing::warn!(
                    pool = name,
                    used_bytes = pool.used(),
                    limit_bytes = pool.limit(),
                    refused = refusals - known,
                    "a memory pool has no room for a client: find the client, or raise memory.bytes"
                );
            }
        }
    }
}
