//! What the metadata knows of the object store (`docs/internals/design/tiering.md`). Each partition has an entry of a
//! fixed size, however long its log is. The index of its records is in the store.

use crate::{ClusterState, MetadataRecord, Topic, is_internal_topic};
use ringlog_base::{LeaderEpoch, Offset, SortedMap, SortedSet, TopicId, TopicPartition};

pub(crate) const ENABLE_KEY: &str = "remote.storage.enable";

pub(crate) fn is_set(configs: &SortedMap<String, String>, key: &str) -> bool {
    configs.get(key).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

/// Whether a topic's own settings ask for compaction. The brokers' default doesn't compact a tiered topic.
#[must_use]
pub fn sets_compaction(configs: &SortedMap<String, String>) -> bool {
    configs.get("cleanup.policy").is_some_and(|policy| policy.contains("compact"))
}

/// Names an object. No name is used for two contents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectId {
    /// `TierStatus::epoch`, as the writer knew it.
    pub epoch: u64,
    pub random: u64,
}

/// Bytes of an object, with their CRC-32C. Whoever has the location can tell whether it got the right bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    pub object: ObjectId,
    pub position: u32,
    pub len: u32,
    pub crc: u32,
}

/// Describes consecutive blocks of a partition's batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The offset after the last block.
    pub end: Offset,
    /// The size of the batches.
    pub bytes: u64,
    pub blocks: u64,
    /// `i64::MIN` without records.
    pub max_timestamp: i64,
}

impl Summary {
    #[must_use]
    pub fn empty(end: Offset) -> Self {
        Summary { end, bytes: 0, blocks: 0, max_timestamp: i64::MIN }
    }

    #[must_use]
    pub fn followed_by(self, next: Summary) -> Self {
        Summary {
            end: next.end,
            bytes: self.bytes.saturating_add(next.bytes),
            blocks: self.blocks.saturating_add(next.blocks),
            max_timestamp: self.max_timestamp.max(next.max_timestamp),
        }
    }
}

/// What a partition has in the store. Neither its start nor its end ever moves back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TierHead {
    /// The partition's log start offset.
    pub start: Offset,
    pub all: Summary,
    /// The oldest block, so that retention reads nothing until that block is due.
    pub oldest: Summary,
    /// The leader epoch of the last offset.
    pub last_epoch: LeaderEpoch,
    /// `None` if the store has no record from `start` on.
    pub manifest: Option<Location>,
    /// Every record that was committed before this time is uploaded. 0 until that has been so for the first time.
    pub complete_ms: i64,
    /// The end when the current epoch began, which the epoch's snapshot includes.
    pub epoch_end: Offset,
    /// A restore would find the records below this offset, so replicas may delete them.
    pub restorable_end: Offset,
}

impl TierHead {
    #[must_use]
    pub fn empty(start: Offset) -> Self {
        let (all, last_epoch) = (Summary::empty(start), LeaderEpoch(-1));
        TierHead {
            start,
            all,
            oldest: all,
            last_epoch,
            manifest: None,
            complete_ms: 0,
            epoch_end: 0,
            restorable_end: 0,
        }
    }

    /// The next offset to upload.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.all.end
    }

    /// Whether the store has lost its copy of a compacted log, and the new copy isn't complete yet.
    #[must_use]
    pub fn has_gap(&self) -> bool {
        self.manifest.is_some() && self.oldest.blocks == 0
    }

    /// The head after the records below an offset were deleted.
    #[must_use]
    pub fn starting_at(self, start: Offset) -> Self {
        let (start, all) = (start.max(self.start), Summary::empty(start.max(self.start)));
        if start < self.end() {
            TierHead { start, ..self }
        } else {
            TierHead { start, all, oldest: all, manifest: None, ..self }
        }
    }
}

/// A cluster's claim to a place in a store. Each restore makes a claim of the next generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claim {
    pub generation: u16,
    pub random: u64,
}

impl Claim {
    /// The epochs of a generation lie above those of all earlier ones. So a cluster never collects its successor's objects.
    #[must_use]
    pub fn first_epoch(self) -> u64 {
        u64::from(self.generation) << 40
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TierStatus {
    /// `None` until the first topic is tiered.
    pub claim: Option<Claim>,
    /// Whether the store has last shown this cluster as the owner. Only the owner uploads.
    pub is_owner: bool,
    /// Rises before each snapshot of the metadata is written to the store.
    pub epoch: u64,
    /// The epoch of the last snapshot that the store is known to have.
    pub saved_epoch: u64,
    /// Objects of lower epochs can't be committed any more. Those that no head leads to are garbage.
    pub epoch_min: u64,
    /// Until a restore is complete, the number of brokers that it needs. Otherwise 0.
    pub restore_brokers: u16,
}

/// A leader's new head for its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TierChange {
    pub partition: TopicPartition,
    pub leader_epoch: LeaderEpoch,
    /// The manifest from which the head was computed.
    pub base: Option<Location>,
    pub head: TierHead,
}

/// All commands can be repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TierCommand {
    /// Replace the status, if it is still `from`.
    SetStatus {
        from: TierStatus,
        to: TierStatus,
    },
    /// Take the changes that are still current, and ignore the others. `epoch` is the lowest of their new objects.
    Commit {
        epoch: u64,
        changes: Vec<TierChange>,
    },
    DeleteRecords {
        partition: TopicPartition,
        leader_epoch: LeaderEpoch,
        before: Offset,
    },
    /// Begin to restore an empty cluster from the snapshot of the claim's first epoch.
    BeginRestore {
        claim: Claim,
        brokers: u16,
    },
    /// Create a topic of that snapshot on the brokers of this cluster, with a head for each partition that had one.
    RestoreTopic {
        topic: Topic,
        heads: Vec<Option<TierHead>>,
    },
    /// Take a part of that snapshot's schema registry.
    RestoreSchemas(Vec<ringlog_registry::Edit>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tier {
    status: TierStatus,
    heads: SortedMap<TopicPartition, TierHead>,
    /// The topics with `remote.storage.enable`.
    enabled: SortedSet<TopicId>,
}

impl Tier {
    #[must_use]
    pub fn status(&self) -> TierStatus {
        self.status
    }

    #[must_use]
    pub fn head(&self, key: TopicPartition) -> Option<TierHead> {
        self.heads.get(&key).copied()
    }

    pub fn heads(&self) -> impl Iterator<Item = (TopicPartition, &TierHead)> {
        self.heads.iter().map(|(key, head)| (*key, head))
    }

    /// Whether the store has records of a topic.
    #[must_use]
    pub fn has_records(&self, topic: TopicId) -> bool {
        self.heads().any(|(key, head)| key.topic == topic && head.manifest.is_some())
    }

    /// Whether the cluster has, or has had, a tiered topic.
    #[must_use]
    pub fn is_used(&self) -> bool {
        self.status.claim.is_some() || self.has_topics()
    }

    #[must_use]
    pub fn has_topics(&self) -> bool {
        !self.enabled.is_empty()
    }

    pub(crate) fn apply(&mut self, record: &MetadataRecord) {
        match record {
            MetadataRecord::TierHead { partition, head } => drop(self.heads.insert(*partition, **head)),
            MetadataRecord::TierStatus(status) => {
                let before = std::mem::replace(&mut self.status, *status);
                for head in self.heads.values_mut() {
                    if status.epoch != before.epoch {
                        head.epoch_end = head.end();
                    } else if status.saved_epoch != before.saved_epoch {
                        head.restorable_end = head.epoch_end;
                    }
                }
            }
            MetadataRecord::Topic { id: topic, configs, .. }
            | MetadataRecord::TopicConfigs { topic, configs }
                if is_set(configs, ENABLE_KEY) =>
            {
                self.enabled.insert(*topic);
            }
            MetadataRecord::TopicConfigs { topic, .. } if self.enabled.contains(topic) => self.forget(*topic),
            MetadataRecord::RemoveTopic { topic } => self.forget(*topic),
            MetadataRecord::Reversal { topic, entry } => {
                for (index, it) in (0..).zip(&entry.partitions) {
                    let key =
                        TopicPartition { topic: *topic, partition: ringlog_base::PartitionIndex(index) };
                    if self.head(key).zip(it.cuts.last()).is_some_and(|(head, cut)| head.end() > cut.offset) {
                        self.heads.remove(&key);
                    }
                }
            }
            _ => {}
        }
    }

    /// The heads of the groups' topics go with the last tiered topic.
    fn forget(&mut self, topic: TopicId) {
        self.enabled.remove(&topic);
        let partition = |index| TopicPartition { topic, partition: ringlog_base::PartitionIndex(index) };
        self.heads.extract_if(partition(0)..=partition(i32::MAX), |_, _| true).for_each(drop);
        if self.enabled.is_empty() {
            self.heads.clear();
        }
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = MetadataRecord> {
        let status = self.status.claim.map(|_| MetadataRecord::TierStatus(self.status));
        let heads = self
            .heads()
            .map(|(partition, head)| MetadataRecord::TierHead { partition, head: Box::new(*head) });
        status.into_iter().chain(heads)
    }
}

impl Topic {
    /// Whether an operator has stopped the topic's uploads.
    #[must_use]
    pub fn is_copy_disabled(&self) -> bool {
        is_set(&self.configs, "remote.log.copy.disable")
    }

    /// Whether the topic holds group offsets, which are uploaded along with the tiered topics.
    /// Transaction state is left out, because it wouldn't match the restored partitions.
    #[must_use]
    pub fn has_group_state(&self) -> bool {
        is_internal_topic(&self.name) && self.name.as_str() != "__transaction_state"
    }
}

impl ClusterState {
    /// Whether a topic's partitions may have heads.
    #[must_use]
    pub fn is_tiered(&self, topic: TopicId) -> bool {
        let tier = self.tier();
        tier.enabled.contains(&topic)
            || tier.has_topics()
                && tier.status.saved_epoch > 0
                && self.topic_by_id(topic).is_some_and(Topic::has_group_state)
    }
}
