//! Offsets committed in transactions that are still open.

use super::offsets::{OffsetAndMetadata, OffsetKey};
use ringlog_base::{ProducerId, SortedMap};
use ringlog_wire::Str;

/// Pending offsets by producer, and for each partition the number of open transactions with a pending offset.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct PendingOffsets {
    producers: SortedMap<ProducerId, SortedMap<OffsetKey, Box<OffsetAndMetadata>>>,
    uses: SortedMap<OffsetKey, usize>,
    /// Approximate memory by group.
    bytes: SortedMap<Str, usize>,
}

/// Approximate memory of a pending offset. It also covers what the offset takes once it is committed.
pub(super) fn pending_bytes(key: &OffsetKey, metadata_bytes: usize) -> usize {
    768 + key.group.len() + key.topic.len() + metadata_bytes
}

impl PendingOffsets {
    pub(super) fn bytes(&self, group: &str) -> usize {
        self.bytes.get(group).copied().unwrap_or(0)
    }

    /// Whether an open transaction has an offset for this partition. The committed offset may then change at any
    /// moment.
    pub(super) fn has(&self, group: &Str, topic: &Str, partition: i32) -> bool {
        if self.uses.is_empty() {
            return false;
        }
        self.uses.contains_key(&OffsetKey { group: group.clone(), topic: topic.clone(), partition })
    }

    /// Whether an open transaction has an offset for this group.
    pub(super) fn has_group(&self, group: &str) -> bool {
        self.bytes.contains_key(group)
    }

    /// The partitions for which open transactions have offsets of this group.
    pub(super) fn of_group(&self, group: &str) -> impl Iterator<Item = &OffsetKey> {
        let from = OffsetKey { group: Str::from(group), topic: Str::EMPTY, partition: i32::MIN };
        let group = group.to_owned();
        self.uses.range(from..).map(|(key, _)| key).take_while(move |key| key.group.as_str() == group)
    }

    /// The partitions in these topics for which open transactions have offsets of any group.
    pub(super) fn of_topics<'a>(&'a self, topics: &'a [Str]) -> impl Iterator<Item = OffsetKey> + 'a {
        self.uses.keys().filter(|key| topics.contains(&key.topic)).cloned()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (&OffsetKey, &OffsetAndMetadata)> {
        self.producers.values().flat_map(|offsets| offsets.iter().map(|(key, it)| (key, &**it)))
    }

    pub(super) fn put(&mut self, producer: ProducerId, key: OffsetKey, committed: OffsetAndMetadata) {
        *self.bytes.entry(key.group.clone()).or_default() += pending_bytes(&key, committed.metadata.len());
        *self.uses.entry(key.clone()).or_default() += 1;
        if let Some(replaced) =
            self.producers.entry(producer).or_default().insert(key.clone(), Box::new(committed))
        {
            self.unuse(&key, &replaced);
        }
    }

    /// Removes and returns the offsets of a producer's transaction.
    pub(super) fn take(&mut self, producer: ProducerId) -> SortedMap<OffsetKey, Box<OffsetAndMetadata>> {
        let taken = self.producers.remove(&producer).unwrap_or_default();
        taken.iter().for_each(|(key, pending)| self.unuse(key, pending));
        taken
    }

    /// Removes the pending offsets of a partition. Returns false if the partition had no pending offset.
    pub(super) fn forget(&mut self, group: &str, topic: &str, partition: i32) -> bool {
        if !self.has_group(group) {
            return false;
        }
        let key = OffsetKey { group: Str::from(group), topic: Str::from(topic), partition };
        if !self.uses.contains_key(&key) {
            return false;
        }
        let removed: Vec<_> =
            self.producers.values_mut().filter_map(|offsets| offsets.remove(&key)).collect();
        self.producers.retain(|_, offsets| !offsets.is_empty());
        removed.iter().for_each(|pending| self.unuse(&key, pending));
        true
    }

    /// Removes the pending offsets of a group and returns their partitions.
    pub(super) fn forget_group(&mut self, group: &str) -> Vec<(Str, i32)> {
        let keys: Vec<OffsetKey> = self.of_group(group).cloned().collect();
        for key in &keys {
            self.forget(group, &key.topic, key.partition);
        }
        keys.into_iter().map(|key| (key.topic, key.partition)).collect()
    }

    /// The number of a partition's pending offsets that follow the commit with this number.
    #[cfg(test)]
    pub(super) fn later_than(&self, key: &OffsetKey, number: u64) -> usize {
        self.producers.values().filter(|all| all.get(key).is_some_and(|it| it.number > number)).count()
    }

    fn unuse(&mut self, key: &OffsetKey, pending: &OffsetAndMetadata) {
        if let Some(bytes) = self.bytes.get_mut(&key.group) {
            *bytes -= pending_bytes(key, pending.metadata.len());
            if *bytes == 0 {
                self.bytes.remove(&key.group);
            }
        }
        if let Some(uses) = self.uses.get_mut(key) {
            *uses -= 1;
            if *uses == 0 {
                self.uses.remove(key);
            }
        }
    }
}
