//! Passes the committed metadata on to the shards, by way of the first one, and tracks what they have applied.

use bytes::Bytes;
use ringlog_base::{ShardId, SortedMap};
use ringlog_cluster::MetadataRecord;
use ringlog_shard_context::message::ToMetadata;
use ringlog_shard_context::outbox::Outbox;

/// How much of the metadata a shard has applied.
#[derive(Clone, Copy, Debug, Default)]
struct AppliedEntry {
    /// The index of the last applied entry of the metadata log.
    index: u64,
    /// The number of applied records.
    records: u64,
}

/// What the shards of this node were sent, and what they have applied.
#[derive(Default)]
pub(super) struct Publisher {
    /// The last entry that was sent to the shards.
    published: u64,
    /// The progress of each shard. Empty until the shards were sent the full metadata; they get no incremental changes
    /// before that.
    applied: SortedMap<ShardId, AppliedEntry>,
}

impl Publisher {
    pub(super) fn is_installed(&self) -> bool {
        !self.applied.is_empty()
    }

    /// Sends the whole metadata, as of an entry, to the shards.
    pub(super) fn install(
        &mut self,
        shards: impl Iterator<Item = ShardId>,
        index: u64,
        state: Bytes,
        out: &mut Outbox,
    ) {
        self.published = index;
        self.applied = shards.map(|shard| (shard, AppliedEntry::default())).collect();
        out.send_local(ToMetadata::Install { index, state });
    }

    /// Sends the committed records up to an entry to the shards.
    pub(super) fn publish(&mut self, index: u64, records: Vec<MetadataRecord>, out: &mut Outbox) {
        if records.is_empty() || !self.is_installed() {
            return;
        }
        for record in &records {
            if let MetadataRecord::Version(version) = record {
                tracing::info!(%version, "the cluster has a new metadata.version");
            }
        }
        self.published = index;
        out.send_local(ToMetadata::Apply { index, records });
    }

    pub(super) fn note_applied(&mut self, shard: ShardId, index: u64, records: u64) {
        self.applied.insert(shard, AppliedEntry { index, records });
    }

    /// The index of the last entry that all shards have applied. `committed` is the index of the last committed entry.
    pub(super) fn applied_index(&self, committed: u64) -> u64 {
        let slowest = self.applied.values().map(|applied| applied.index).min();
        // Entries without records aren't sent to the shards.
        slowest.filter(|slowest| *slowest < self.published).unwrap_or(committed)
    }

    /// The number of metadata records that all shards have applied.
    pub(super) fn records_applied(&self) -> u64 {
        self.applied.values().map(|applied| applied.records).min().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_applied_when_the_slowest_shard_has_applied_it() {
        let (mut publisher, mut out) = (Publisher::default(), Outbox::new(ShardId(0), Vec::new()));
        publisher.install([0, 1].map(ShardId).into_iter(), 5, Bytes::new(), &mut out);
        assert_eq!(out.drain().count(), 1);
        // Entry 6 has no records, so the shards never report it.
        for (shard, applied) in [(0, 0), (1, 6)] {
            publisher.note_applied(ShardId(shard), 5, 40);
            assert_eq!(publisher.applied_index(6), applied);
        }
    }
}
