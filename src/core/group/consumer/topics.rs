//! The view of the cluster's topics that consumer groups use.

use immutable_chunkmap::map::Map;
use ringlog_base::TopicId;
use ringlog_wire::Str;
use std::ops::Bound;
use std::sync::Arc;

/// A change copies one chunk of each map, with at most this many topics.
const CHUNK: usize = 32;

/// Maps each topic's name to its ID and partition count, and its ID to its name. Groups and their jobs hold on to older
/// versions, so the maps are persistent: versions share their unchanged chunks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicTable {
    by_name: Map<Str, (TopicId, i32), CHUNK>,
    names: Map<TopicId, Str, CHUNK>,
}

/// One table is shared by all groups of a shard.
pub type Topics = Arc<TopicTable>;

impl FromIterator<(Str, (TopicId, i32))> for TopicTable {
    fn from_iter<T: IntoIterator<Item = (Str, (TopicId, i32))>>(topics: T) -> Self {
        let by_name: Map<Str, (TopicId, i32), CHUNK> = topics.into_iter().collect();
        let names = by_name.into_iter().map(|(name, (id, _))| (*id, name.clone())).collect();
        TopicTable { by_name, names }
    }
}

impl TopicTable {
    /// Sets a topic's name and partition count, or removes the topic. Returns whether the table changed. When a topic is
    /// deleted and recreated under the same name, the two calls may come in either order.
    pub fn set(&mut self, id: TopicId, topic: Option<(Str, i32)>) -> bool {
        // The old name may belong to another topic by now.
        let held = self.name(id).and_then(|name| {
            let &(owner, partitions) = self.get(name)?;
            (owner == id).then(|| (name.clone(), partitions))
        });
        if topic.is_some() && topic == held {
            return false;
        }
        if let Some((name, _)) = held {
            self.by_name.remove_cow(&name);
        }
        let Some((name, partitions)) = topic else { return self.names.remove_cow(&id).is_some() };
        self.names.insert_cow(id, name.clone());
        self.by_name.insert_cow(name, (id, partitions));
        true
    }

    pub(crate) fn get(&self, name: &str) -> Option<&(TopicId, i32)> {
        self.by_name.get(name)
    }

    pub(crate) fn name(&self, id: TopicId) -> Option<&Str> {
        self.names.get(&id)
    }

    /// The first name in the range that starts at `from`.
    pub(super) fn next_name(&self, from: Bound<Str>) -> Option<&Str> {
        self.by_name.range::<Str, _>((from, Bound::Unbounded)).next().map(|(name, _)| name)
    }
}

/// The cluster's topics as the group last saw them. They aren't stored, so they are ignored when groups are compared
/// for equality.
#[derive(Clone, Debug, Default)]
pub(super) struct SeenTopics(pub(super) Option<Topics>);

impl SeenTopics {
    /// Whether `topics` is the version of the table that the group last saw.
    pub(super) fn is(&self, topics: &Topics) -> bool {
        self.0.as_ref().is_some_and(|seen| Arc::ptr_eq(seen, topics))
    }
}

impl PartialEq for SeenTopics {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for SeenTopics {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_passes_to_a_new_topic_in_either_order_and_old_versions_stay_as_they_are() {
        let [old, new] = [1, 2].map(|byte| TopicId([byte; 16]));
        let table_of = |id, partitions| TopicTable::from_iter([("t".into(), (id, partitions))]);
        let (before, changes) = (table_of(old, 3), [(old, None), (new, Some(("t".into(), 5)))]);
        for order in [[0, 1], [1, 0]] {
            let mut table = before.clone();
            for (id, topic) in order.map(|nth| changes[nth].clone()) {
                assert!(table.set(id, topic.clone()));
                assert!(!table.set(id, topic), "the same again is no change");
            }
            assert_eq!(table, table_of(new, 5));
        }
        assert_eq!(before, table_of(old, 3));
    }
}
