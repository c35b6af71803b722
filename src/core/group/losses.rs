//! Keeps committed offsets out of the records that a partition has lost. New records reuse those offsets, and a group would
//! skip them (`docs/internals/design/failover.md`).
//!
//! Each commit notes the partition's last loss. The leader epoch in a commit can't serve for that: many clients send none,
//! and some repeat an old one.

use crate::offsets::OffsetAndMetadata;
use ringlog_base::{Offset, PartitionIndex, TopicId, TopicPartition};
use ringlog_share::replay::cut_metadata;
use std::borrow::Cow;
use std::fmt;
use std::rc::Rc;

/// The first leader epoch after a loss, and where the log ended then, if that is known.
type Loss = (i32, Option<Offset>);

/// Looks up the losses of a partition. The oldest comes first.
#[derive(Clone)]
pub struct Losses(pub Rc<dyn Fn(TopicPartition) -> Vec<Loss>>);

impl Losses {
    fn of(&self, topic: TopicId, partition: i32) -> Vec<Loss> {
        (self.0)(TopicPartition { topic, partition: PartitionIndex(partition) })
    }

    /// 0 for a partition without losses.
    pub(crate) fn last_epoch(&self, topic: TopicId, partition: i32) -> i32 {
        self.of(topic, partition).last().map_or(0, |(epoch, _)| *epoch)
    }

    /// The position that a commit stands for after the losses that have followed it.
    pub(crate) fn apply<'a>(
        &self,
        group: &str,
        partition: i32,
        mut it: Cow<'a, OffsetAndMetadata>,
    ) -> Cow<'a, OffsetAndMetadata> {
        // The record of an offset with an expiry time doesn't say which losses it has followed.
        let is_later = |epoch: i32| epoch > it.loss_epoch && it.expire_ms.is_none();
        let ends = self.of(it.topic_id, partition).into_iter().filter(|(epoch, _)| is_later(*epoch));
        let Some(end) = ends.filter_map(|(_, end)| end).min() else { return it };
        if let Some(metadata) = cut_metadata(group, it.offset, &it.metadata, end) {
            it.to_mut().metadata = metadata.into();
        }
        if it.offset > end {
            let it = it.to_mut();
            (it.offset, it.leader_epoch) = (end, -1);
        }
        it
    }
}

impl Default for Losses {
    fn default() -> Self {
        Losses(Rc::new(|_| Vec::new()))
    }
}

impl fmt::Debug for Losses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Losses")
    }
}
