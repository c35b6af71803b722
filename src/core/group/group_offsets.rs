//! The committed offsets of one group. Each offset is either packed, or unpacked in a map. A commit unpacks only the
//! offset that it replaces, and reading unpacks nothing.

use super::offsets::OffsetAndMetadata;
use super::packed_offsets::{PackedOffsets, PackedTopic, Packer};
use ringlog_base::{Order, SortedMap};
use ringlog_wire::Str;
use std::borrow::Cow;

/// Approximate memory of unpacked offsets per group, per topic and per offset, not counting strings. The group's part
/// includes its place in the queue of idle groups.
pub(super) const GROUP_BYTES: usize = 608;
pub(super) const TOPIC_BYTES: usize = 320;
pub(super) const OFFSET_BYTES: usize = size_of::<OffsetAndMetadata>() + 48;

/// The offsets are boxed, because a `SortedMap` has room for at least four values, and many topics have few
/// partitions.
type OffsetsByPartition = SortedMap<i32, Box<OffsetAndMetadata>>;

#[derive(Debug, Default)]
pub(super) struct GroupOffsets {
    unpacked: SortedMap<Str, OffsetsByPartition>,
    unpacked_bytes: usize,
    /// Has at least one offset.
    packed: Option<Box<PackedOffsets>>,
}

impl GroupOffsets {
    /// Approximate memory, including the group's entry in the map of all groups.
    pub(super) fn bytes(&self) -> usize {
        let unpacked = if self.has_unpacked() { GROUP_BYTES + self.unpacked_bytes } else { 0 };
        2 * size_of::<(Str, Self)>() + unpacked + self.packed.as_ref().map_or(0, |it| it.bytes())
    }

    pub(super) fn len(&self) -> usize {
        self.unpacked.values().map(SortedMap::len).sum::<usize>() + self.packed_len()
    }

    pub(super) fn packed_len(&self) -> usize {
        self.packed.as_ref().map_or(0, |it| it.len())
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.has_unpacked() && self.packed.is_none()
    }

    pub(super) fn has_unpacked(&self) -> bool {
        !self.unpacked.is_empty()
    }

    pub(super) fn may_have_mirrored(&self) -> bool {
        self.has_unpacked() || self.packed.as_ref().is_some_and(|it| it.has_mirrored())
    }

    pub(super) fn topic<'a>(&'a self, name: &str) -> TopicOffsets<'a> {
        TopicOffsets {
            unpacked: self.unpacked.get(name),
            packed: self.packed.as_ref().and_then(|it| it.topic(name)),
        }
    }

    /// The topics that have offsets, in the order of their names.
    pub(super) fn topics(&self) -> impl Iterator<Item = (Str, TopicOffsets<'_>)> {
        let packed = self.packed.iter().flat_map(|it| it.names());
        let mut names: Vec<Str> = packed.chain(self.unpacked.keys().cloned()).collect();
        names.order();
        names.dedup();
        names.into_iter().filter_map(|name| {
            let offsets = self.topic(&name);
            (!offsets.is_empty()).then_some((name, offsets))
        })
    }

    /// Returns whether the group has one more unpacked offset now.
    pub(super) fn insert(&mut self, topic: &Str, partition: i32, committed: OffsetAndMetadata) -> bool {
        self.unpacked_bytes += committed.metadata.len();
        if let Some(known) = self.unpacked.get_mut(topic).and_then(|it| it.get_mut(&partition)) {
            self.unpacked_bytes -= known.metadata.len();
            **known = committed;
            return false;
        }
        self.remove_packed(topic, partition);
        if !self.unpacked.contains_key(topic) {
            self.unpacked.insert(topic.detached(), SortedMap::new());
            self.unpacked_bytes += TOPIC_BYTES + topic.len();
        }
        self.unpacked_bytes += OFFSET_BYTES;
        self.unpacked.get_mut(topic).expect("it was inserted above").insert(partition, Box::new(committed));
        true
    }

    /// Returns false if the partition has no offset.
    pub(super) fn remove(&mut self, topic: &str, partition: i32) -> bool {
        let Some(removed) = self.unpacked.get_mut(topic).and_then(|it| it.remove(&partition)) else {
            return self.remove_packed(topic, partition);
        };
        self.unpacked_bytes -= OFFSET_BYTES + removed.metadata.len();
        if self.unpacked.get(topic).is_some_and(SortedMap::is_empty) {
            self.unpacked_bytes -= TOPIC_BYTES + topic.len();
            self.unpacked.remove(topic);
        }
        if self.unpacked.is_empty() {
            self.unpacked.clear();
        }
        true
    }

    fn remove_packed(&mut self, topic: &str, partition: i32) -> bool {
        let is_removed = self.packed.as_mut().is_some_and(|it| it.remove(topic, partition));
        self.packed.take_if(|it| it.len() == 0);
        is_removed
    }

    /// Packs all offsets, and frees the memory of removed rows. The commits' numbers are only compared with those of
    /// open transactions, so they are dropped unless the group `is_in_transaction`.
    pub(super) fn pack(&mut self, is_in_transaction: bool) {
        if !self.has_unpacked() && !self.packed.as_ref().is_some_and(|it| it.has_removed_rows()) {
            return;
        }
        let mut packer = Packer::default();
        for (name, offsets) in self.topics() {
            packer.begin_topic(&name);
            for (partition, it) in offsets.iter() {
                packer.push(partition, &it, if is_in_transaction { it.number } else { 0 });
            }
        }
        *self = GroupOffsets { packed: Some(Box::new(packer.finish())), ..GroupOffsets::default() };
    }
}

/// A group's offsets in one topic.
#[derive(Clone, Copy, Default)]
pub(super) struct TopicOffsets<'a> {
    unpacked: Option<&'a OffsetsByPartition>,
    packed: Option<PackedTopic<'a>>,
}

impl<'a> TopicOffsets<'a> {
    pub(super) fn len(self) -> usize {
        self.unpacked.map_or(0, SortedMap::len) + self.packed.map_or(0, |it| it.rows().count())
    }

    fn is_empty(self) -> bool {
        !self.has_unpacked() && self.packed.is_none_or(|it| it.rows().next().is_none())
    }

    pub(super) fn has_unpacked(self) -> bool {
        self.unpacked.is_some()
    }

    pub(super) fn is_packed(self, partition: i32) -> bool {
        self.packed.is_some_and(|it| it.find(partition).is_some())
    }

    pub(super) fn get(self, partition: i32) -> Option<Cow<'a, OffsetAndMetadata>> {
        match self.unpacked.and_then(|it| it.get(&partition)) {
            Some(known) => Some(Cow::Borrowed(&**known)),
            None => self.packed.and_then(|it| Some(Cow::Owned(it.offset(it.find(partition)?)))),
        }
    }

    /// The offsets in the order of their partitions.
    pub(super) fn iter(self) -> impl Iterator<Item = (i32, Cow<'a, OffsetAndMetadata>)> {
        let mut unpacked = self.unpacked.into_iter().flatten().peekable();
        let rows = |topic: PackedTopic<'a>| topic.rows().map(move |row| (topic.partition(row), row));
        let mut packed = self.packed.into_iter().flat_map(rows).peekable();
        std::iter::from_fn(move || {
            match packed
                .next_if(|(partition, _)| unpacked.peek().is_none_or(|(other, _)| *partition < **other))
            {
                Some((partition, row)) => Some((partition, Cow::Owned(self.packed?.offset(row)))),
                None => unpacked.next().map(|(partition, it)| (*partition, Cow::Borrowed(&**it))),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::TopicId;
    use ringlog_base::memory::name_hash;

    #[test]
    fn packing_at_any_moment_changes_no_offset() {
        let (mut offsets, mut model) = (GroupOffsets::default(), SortedMap::new());
        for number in 0..2000 {
            let draw =
                |what: &str, count: usize| (name_hash(&format!("{number}{what}")) >> 8) as usize % count;
            let wide = |what| [i64::MIN, -1, 0, 1 << 40, i64::MAX][draw(what, 5)];
            let topic = Str::from(["a", "ab", "é"][draw("topic", 3)]);
            let partition = [i32::MIN, 0, 1, 7, i32::MAX][draw("partition", 5)];
            let committed = OffsetAndMetadata {
                offset: wide("offset"),
                leader_epoch: (wide("epoch") >> 32) as i32,
                metadata: "ü".repeat(draw("metadata", 4) * 30).into(),
                commit_ms: wide("commit"),
                expire_ms: (draw("expires", 2) == 0).then(|| wide("expiry")),
                topic_id: TopicId([draw("identity", 3) as u8; 16]),
                is_mirrored: draw("mirrored", 2) == 0,
                loss_epoch: (wide("loss") >> 32) as i32,
                commit_rate: Default::default(),
                number,
            };
            let key = (topic.clone(), partition);
            assert_eq!(offsets.topic(&topic).get(partition).as_deref(), model.get(&key));
            match draw("action", 7) {
                0 => offsets.pack(true),
                1..4 => assert_eq!(offsets.remove(&topic, partition), model.remove(&key).is_some()),
                _ => _ = (offsets.insert(&topic, partition, committed.clone()), model.insert(key, committed)),
            }
            let listed = offsets.topics().flat_map(|(name, of_topic)| {
                assert_eq!(of_topic.len(), of_topic.iter().count().max(1));
                of_topic.iter().map(move |(partition, it)| ((name.clone(), partition), it.into_owned()))
            });
            assert!(listed.eq(model.clone()), "after step {number}");
            assert_eq!((offsets.len(), offsets.is_empty()), (model.len(), model.is_empty()));
        }
    }
}
