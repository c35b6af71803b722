//! Divides `memory.bytes` into pools. `docs/guide/memory.md` has the same table for operators.

use ringlog_base::limits::{PARSER_BYTES_MAX, SHAPES_BYTES_MAX};
use ringlog_base::memory::{PoolKind, Pools};

const MIB: usize = 1 << 20;

/// The memory of an idle connection, without and with TLS.
const CONNECTION_BYTES: usize = 4 * 1024;
const TLS_CONNECTION_BYTES: usize = 8 * 1024;

/// The lowest value of the connection limit that is derived from `memory.bytes`.
const CONNECTIONS_MIN: usize = 12 * 1024;

/// Replication memory has three equal parts: for the responses that a leader sends, for a follower's fetches of in-sync
/// replicas, and for its fetches of replicas that are catching up.
const REPLICATION_PARTS: usize = 3;

/// The settings that determine how `memory.bytes` is divided into pools.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemoryDemands {
    pub(super) total_bytes: usize,
    /// `socket.request.max.bytes`.
    pub(super) request_bytes_max: usize,
    /// `log.cleaner.dedupe.buffer.size`; 0 derives the size from `total_bytes`.
    pub(super) compaction_bytes: usize,
    pub(super) has_peers: bool,
    pub(super) has_tls: bool,
    /// Whether `remote.storage.url` is set.
    pub(super) has_store: bool,
    /// Whether `schema.registry.listener` is set.
    pub(super) has_registry: bool,
}

/// Groups, transactions and producers each keep this fraction (1/4) of their share as their floor. The rest is common
/// memory, because few clusters have much of all three.
const STATE_FLOOR_SHARE: usize = 4;

/// The floor of each pool, for all shards together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemorySettings {
    /// `memory.bytes`, or its default.
    pub total_bytes: usize,
    /// Written data that is cached for readers.
    pub tail_cache_bytes: usize,
    /// Appended data that isn't flushed yet.
    pub append_bytes: usize,
    /// Requests of clients, from their arrival until they are processed.
    pub request_bytes: usize,
    /// The longest frame, which is 100 MiB with the defaults of some clients. One must always fit into the pool of requests
    /// beside `request_bytes`, and into the pool of large batches on its way to a consumer.
    longest_frame_bytes: usize,
    /// Responses that clients haven't read yet.
    pub response_bytes: usize,
    /// The size of each of the three parts of replication memory (see `REPLICATION_PARTS`).
    pub replication_part_bytes: usize,
    group_bytes: usize,
    /// The unfinished records of share groups, and what their leaders have read ahead.
    queue_bytes: usize,
    /// Batches that are cut into parts for the members of share groups.
    split_batch_bytes: usize,
    transaction_bytes: usize,
    producer_bytes: usize,
    pub fetch_session_bytes: usize,
    /// The number of client connections, and the memory that each is assumed to take.
    pub connections_max: usize,
    pub connection_bytes: usize,
    /// Memory for the map of record keys that compaction builds.
    pub compaction_bytes: usize,
    /// Large batches that the broker reads or decompresses for itself.
    work_bytes: usize,
    /// Uploads to the object store, and what was downloaded from it.
    remote_bytes: usize,
    /// The most that the schema registry's state may take. It has no floor, because most clusters have few schemas.
    pub schemas_bytes_max: usize,
    /// The child process that parses schemas, and the shapes that it has compiled.
    parser_bytes: usize,
    /// The memory that pools borrow beyond their floors.
    pub common_bytes: usize,
}

impl MemorySettings {
    /// Each pool gets a percentage of the total, and the cache gets the rest. The minimum of a pool lets a small broker
    /// serve clients with default settings. The maximum leaves memory to the cache where more buffers wouldn't help.
    pub(super) fn divide(demands: MemoryDemands) -> Self {
        let total = demands.total_bytes;
        let share = |percent: usize| total / 100 * percent;
        let buffers = |percent| share(percent).clamp(16 * MIB, 2048 * MIB);
        let state = |percent, least: usize| share(percent).max(least.min(total / 4)).max(4 * MIB);
        let states = [state(10, 64 * MIB), state(2, 8 * MIB), state(8, 32 * MIB)];
        let [group_bytes, transaction_bytes, producer_bytes] = states.map(|bytes| bytes / STATE_FLOOR_SHARE);
        let connection_bytes = if demands.has_tls { TLS_CONNECTION_BYTES } else { CONNECTION_BYTES };
        let mut memory = MemorySettings {
            total_bytes: total,
            tail_cache_bytes: 0,
            append_bytes: buffers(8),
            request_bytes: buffers(7),
            longest_frame_bytes: demands.request_bytes_max.max(2 * MIB),
            response_bytes: buffers(10),
            replication_part_bytes: if demands.has_peers { buffers(3) } else { 0 },
            group_bytes,
            queue_bytes: share(2).max(share(5).clamp(4 * MIB, 64 * MIB)),
            split_batch_bytes: share(1).max(share(3).clamp(4 * MIB, 32 * MIB)),
            transaction_bytes,
            producer_bytes,
            common_bytes: states.iter().sum::<usize>() - group_bytes - transaction_bytes - producer_bytes,
            fetch_session_bytes: share(1).max(8 * MIB),
            connections_max: (share(3) / connection_bytes).max(CONNECTIONS_MIN),
            connection_bytes,
            compaction_bytes: match demands.compaction_bytes {
                0 => share(3).clamp(4 * MIB, 1024 * MIB),
                configured => configured,
            },
            schemas_bytes_max: total / 8,
            parser_bytes: if demands.has_registry { PARSER_BYTES_MAX + SHAPES_BYTES_MAX } else { 0 },
            work_bytes: share(1).max(MIB),
            remote_bytes: match demands {
                MemoryDemands { has_store: true, .. } => share(12).clamp(32 * MIB, 4096 * MIB),
                // A single broker has a folder for trying tiered storage. A small one gives up no cache for that.
                MemoryDemands { has_peers: false, .. } if total >= 1024 * MIB => share(2).min(256 * MIB),
                _ => 0,
            },
        };
        memory.tail_cache_bytes = total.saturating_sub(memory.sum_of_limits()).max(total / 4);
        memory
    }

    fn floor(&self, kind: PoolKind) -> usize {
        match kind {
            PoolKind::Cache => self.tail_cache_bytes,
            PoolKind::Appends => self.append_bytes,
            PoolKind::Requests => self.request_bytes + self.longest_frame_bytes,
            PoolKind::LargeBatches => self.longest_frame_bytes,
            PoolKind::Responses => self.response_bytes,
            PoolKind::Replication => REPLICATION_PARTS * self.replication_part_bytes,
            PoolKind::Groups => self.group_bytes,
            PoolKind::Queues => self.queue_bytes,
            PoolKind::SplitBatches => self.split_batch_bytes,
            PoolKind::Transactions => self.transaction_bytes,
            PoolKind::Producers => self.producer_bytes,
            PoolKind::FetchSessions => self.fetch_session_bytes,
            PoolKind::Connections => self.connections_max * self.connection_bytes,
            PoolKind::Compaction => self.compaction_bytes,
            PoolKind::Schemas => 0,
            PoolKind::Work => self.work_bytes,
            PoolKind::Remote => self.remote_bytes,
        }
    }

    /// The sum of all floors, the common memory and the parser. It exceeds `total_bytes` if the pools' minimum sizes don't fit.
    #[must_use]
    pub fn sum_of_limits(&self) -> usize {
        PoolKind::ALL.iter().fold(self.common_bytes + self.parser_bytes, |sum, (kind, _)| {
            sum.saturating_add(self.floor(*kind))
        })
    }

    /// Creates the empty pools of a broker.
    #[must_use]
    pub fn new_pools(&self) -> Pools {
        Pools::new(&|kind| self.floor(kind), self.common_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: MemoryDemands = MemoryDemands {
        total_bytes: 0,
        request_bytes_max: 100 * MIB,
        compaction_bytes: 0,
        has_peers: true,
        has_tls: false,
        has_store: false,
        has_registry: false,
    };

    #[test]
    fn the_pools_add_up_to_the_total() {
        for (has_tls, least) in [(false, 2560), (true, 2560)] {
            for total_bytes in [least, 4096, 8192, 1 << 20].map(|mib| mib * MIB) {
                let memory = MemorySettings::divide(MemoryDemands { total_bytes, has_tls, ..CLUSTER });
                assert_eq!(memory.sum_of_limits(), total_bytes, "{memory:?}");
            }
        }
    }

    #[test]
    fn the_schemas_and_their_parser_fit_into_the_total() {
        for mib in [64, 256, 4096] {
            let memory = MemorySettings::divide(MemoryDemands {
                total_bytes: mib * MIB,
                has_registry: true,
                ..CLUSTER
            });
            assert!(memory.schemas_bytes_max < memory.common_bytes, "{memory:?}");
            assert!(mib < 4096 || memory.sum_of_limits() == mib * MIB, "{memory:?}");
        }
    }

    #[test]
    fn memory_for_compaction_is_taken_from_the_cache() {
        let usual = MemorySettings::divide(MemoryDemands { total_bytes: 4000 * MIB, ..CLUSTER });
        let more = MemoryDemands { total_bytes: 4000 * MIB, compaction_bytes: 200 * MIB, ..CLUSTER };
        assert_eq!(usual.compaction_bytes, 120 * MIB);
        assert_eq!(MemorySettings::divide(more).tail_cache_bytes, usual.tail_cache_bytes - 80 * MIB);
    }
}
