//! Which blobs share an object. A store bills each request, so small blobs are packed together. But an object can go only
//! when all its blobs are dead, so only blobs of similar lifetimes are.

use ringlog_base::{SortedMap, TopicId};

/// An object takes no more blobs at this size.
pub const OBJECT_BYTES: usize = 8 << 20;
/// A topic that brings this much to an upload gets objects of its own, which go when the topic is deleted.
const OWN_OBJECT_BYTES: usize = 1 << 20;
const DAY_MS: i64 = 86_400_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lifetime {
    /// A manifest lives until its partition's next upload.
    Manifest,
    Days,
    Weeks,
    Longer,
    Forever,
    /// Compaction or `retention.bytes` decide.
    Unknown,
    OfTopic(TopicId),
}

impl Lifetime {
    #[must_use]
    pub fn of(retention_ms: Option<i64>, has_other_limit: bool) -> Self {
        match retention_ms.map(|ms| ms / DAY_MS) {
            Some(..4) => Lifetime::Days,
            Some(..32) => Lifetime::Weeks,
            _ if has_other_limit => Lifetime::Unknown,
            Some(_) => Lifetime::Longer,
            None => Lifetime::Forever,
        }
    }
}

/// Divides blobs of these sizes into objects. Returns the indexes of each object's blobs.
#[must_use]
pub fn pack(blobs: &[(TopicId, Lifetime, usize)]) -> Vec<(Lifetime, Vec<usize>)> {
    let mut of_topic = SortedMap::<TopicId, usize>::new();
    blobs.iter().for_each(|(topic, _, bytes)| *of_topic.entry(*topic).or_default() += bytes);
    let (mut objects, mut open) = (Vec::new(), SortedMap::new());
    for (index, &(topic, lifetime, bytes)) in blobs.iter().enumerate() {
        let is_own = lifetime != Lifetime::Manifest && of_topic[&topic] >= OWN_OBJECT_BYTES;
        let lifetime = if is_own { Lifetime::OfTopic(topic) } else { lifetime };
        let (object, size) = open.entry(lifetime).or_insert((0, OBJECT_BYTES));
        if *size >= OBJECT_BYTES {
            (*object, *size) = (objects.len(), 0);
            objects.push((lifetime, Vec::new()));
        }
        *size += bytes;
        objects[*object].1.push(index);
    }
    objects
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_blobs_of_one_lifetime_share_an_object_and_a_busy_topic_has_its_own() {
        let blob =
            |topic, days: i64, bytes| (TopicId([topic; 16]), Lifetime::of(Some(days * DAY_MS), false), bytes);
        let large = blob(4, 7, 4 << 20);
        let objects = pack(&[blob(1, 7, 10), large, blob(2, 365, 10), large, blob(3, 14, 10), large]);
        assert_eq!(
            objects.into_iter().map(|it| it.1).collect::<Vec<_>>(),
            [vec![0, 4], vec![1, 3], vec![2], vec![5]]
        );
    }
}
