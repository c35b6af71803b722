//! Offsets committed in transactions that are still open.

use super::offsets::{OffsetAndMetadata, OffsetKey};
use ringlog_base::ProducerId;
use ringlog_wire::Str;
use std::collections::BTreeMap;

/// Pending offsets by producer, and for each partition the number of open transactions with a pending offset.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct PendingOffsets {
    producers: BTreeMap<ProducerId, BTreeMap<OffsetKey, OffsetAndMetadata>>,
    uses: BTreeMap<OffsetKey, usize>,
    count: usize,
}

impl PendingOffsets {
    pub(super) fn len(&self) -> usize {
        self.count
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
        self.of_group(group).next().is_some()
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

    pub(super) fn put(&mut self, producer: ProducerId, key: OffsetKey, committed: OffsetAndMetadata) {
        let offsets = self.producers.entry(producer).or_default();
        if offsets.insert(key.clone(), committed).is_none() {
            *self.uses.entry(key).or_default() += 1;
            self.count += 1;
        }
    }

    /// Removes and returns the offsets of a producer's transaction.
    pub(super) fn take(&mut self, producer: ProducerId) -> BTreeMap<OffsetKey, OffsetAndMetadata> {
        let taken = self.producers.remove(&producer).unwrap_or_default();
        taken.keys().for_each(|key| self.unuse(key));
        taken
    }

    /// Removes the pending offsets of a partition. Returns false if the partition had no pending offset.
    pub(super) fn forget(&mut self, group: &str, topic: &str, partition: i32) -> bool {
        let key = OffsetKey { group: Str::from(group), topic: Str::from(topic), partition };
        if !self.uses.contains_key(&key) {
            return false;
        }
        let having = self.producers.values_mut().filter_map(|offsets| offsets.remove(&key)).count();
        self.producers.retain(|_, offsets| !offsets.is_empty());
        (0..having).for_each(|_| self.unuse(&key));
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

    fn unuse(&mut self, key: &OffsetKey) {
        self.count -= 1;
        if let Some(uses) = self.uses.get_mut(key) {
            *uses -= 1;
            if *uses == 0 {
                self.uses.remove(key);
            }
        }
    }
}
