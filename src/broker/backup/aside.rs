//! The objects that no index leads to, and that a sweep must keep all the same.

use crate::Place;
use crate::scan::read_contents;
use ringlog_base::{Offset, SortedMap, TopicPartition};
use ringlog_cluster::ObjectId;
use ringlog_io::{ObjectError, ObjectStore};
use ringlog_tier::Takeover;
use ringlog_tier::contents::Label;
use std::ops::Range;

#[derive(Default)]
pub(crate) struct SetAside {
    takeovers: Vec<Takeover>,
    /// Offsets without a known block, each with the epoch below which an object may have them.
    lost: SortedMap<TopicPartition, Vec<(Range<Offset>, u64)>>,
    epoch_end: u64,
}

impl SetAside {
    /// Adds the takeovers that have led to a generation. Returns the error of a record that is damaged.
    pub(crate) async fn add_takeovers(
        &mut self,
        store: &dyn ObjectStore,
        place: &Place,
        generation: u16,
    ) -> Result<Option<ObjectError>, ObjectError> {
        let (takeovers, damage) = place.takeovers(store, generation).await?;
        takeovers.into_iter().for_each(|it| self.add_takeover(it));
        Ok(damage)
    }

    fn add_takeover(&mut self, takeover: Takeover) {
        takeover
            .lost
            .iter()
            .for_each(|(key, offsets)| self.add_lost(*key, offsets.clone(), takeover.epochs.end));
        self.takeovers.push(takeover);
    }

    pub(crate) fn add_lost(&mut self, key: TopicPartition, offsets: Range<Offset>, epoch_end: u64) {
        self.lost.entry(key).or_default().push((offsets, epoch_end));
        self.epoch_end = self.epoch_end.max(epoch_end);
    }

    pub(crate) fn has_snapshot(&self, epoch: u64) -> bool {
        self.takeovers.iter().any(|it| it.abandons(epoch))
    }

    fn has_object(&self, id: ObjectId) -> bool {
        self.takeovers.iter().any(|it| it.holds(id))
    }

    pub(crate) fn has_block(&self, &Label { partition, entry, .. }: &Label) -> bool {
        let overlaps = |(offsets, epoch_end): &(Range<Offset>, u64)| {
            entry.location.object.epoch < *epoch_end
                && entry.start < offsets.end
                && offsets.start < entry.summary.end
        };
        let has_lost_records =
            !entry.is_given_up() && self.lost.get(&partition).is_some_and(|all| all.iter().any(overlaps));
        has_lost_records || self.has_object(entry.location.object)
    }

    /// Removes the objects that are set aside from a list, and returns them.
    pub(crate) async fn take_from(
        &self,
        store: &dyn ObjectStore,
        objects: &mut Vec<(ObjectId, u64)>,
    ) -> Result<Vec<(ObjectId, u64)>, ObjectError> {
        let mut kept: Vec<_> = objects.extract_if(.., |(id, _)| self.has_object(*id)).collect();
        let unknown: Vec<_> = objects.extract_if(.., |(id, _)| id.epoch < self.epoch_end).collect();
        for some in unknown.chunks(crate::blobs::SMALL_REQUESTS_AT_ONCE) {
            for (object, contents) in some.iter().zip(read_contents(store, some, 0).await?) {
                let is_kept = contents.is_partial || contents.labels.iter().any(|it| self.has_block(it));
                if is_kept { kept.push(*object) } else { objects.push(*object) }
            }
        }
        Ok(kept)
    }
}
