//! Takes the positions in a restored log of `__consumer_offsets` or `__share_group_state` back to a time.
//!
//! An application commits a position after it has written its results, and partitions are uploaded independently. A position
//! from after the time up to which all partitions are restored would make the application skip the work whose results are lost.

use crate::record::{self, DecodedRecord, GroupRecord, decode_record};
use bytes::Bytes;
use ringlog_base::{Offset, ProducerId, SortedMap, SortedSet, TopicPartition};
use ringlog_share::ShareRewind;
use ringlog_wire::batch::{BatchMeta, Record};
use ringlog_wire::generated::OffsetCommitValue;
use ringlog_wire::{DecodeError, Str};
use std::ops::Range;

/// Why a restore changes what a group has stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Adjustment {
    /// The position was beyond the restored end, so the group would skip the first new records.
    Lowered,
    Rewound,
    /// The records at the position are deleted. It is raised to the log's start, or a consumer might go on at the end.
    Overtaken,
    /// The offset would expire earlier than in the old cluster, or soon.
    Renewed,
}

/// What the positions have to fit.
pub struct Restored<'a> {
    pub key_of: &'a dyn Fn(&str, i32) -> Option<TopicPartition>,
    pub offsets_of: &'a dyn Fn(TopicPartition) -> Range<Offset>,
    pub now_ms: i64,
    /// `offsets.retention.minutes` of the old and of the new cluster.
    pub old_retention_ms: i64,
    pub new_retention_ms: i64,
}

#[derive(Debug, Default)]
struct History {
    /// The last point (see `Rewind`) before the newest commit.
    point: u64,
    /// The commit that was in force at `point`.
    then: Option<OffsetCommitValue>,
    /// The lowest position since the point; `None` if the group had none at some time.
    lowest: Option<Offset>,
    last: Option<OffsetCommitValue>,
    /// The offset of the record with the last commit.
    last_at: Offset,
}

impl History {
    fn adjusted(self, point: u64, log: Range<Offset>) -> Option<(Option<Adjustment>, OffsetCommitValue)> {
        let last = self.last.filter(|it| it.offset >= 0)?;
        // Without a position, a consumer might start at the end.
        let lowest = self.lowest.filter(|it| *it >= 0).unwrap_or(log.start);
        let wanted = if self.point == point { lowest.min(last.offset) } else { last.offset };
        let offset = wanted.max(log.start).min(log.end);
        let why = match offset {
            _ if wanted < offset => Adjustment::Overtaken,
            _ if offset == last.offset => return Some((None, last)),
            _ if wanted > log.end || log.is_empty() => Adjustment::Lowered,
            _ => Adjustment::Rewound,
        };
        let (leader_epoch, metadata) = match self.then.filter(|it| it.offset == offset) {
            Some(then) => (then.leader_epoch, then.metadata),
            None if wanted == last.offset => (-1, last.metadata.clone()),
            None => (-1, Str::default()),
        };
        Some((Some(why), OffsetCommitValue { offset, leader_epoch, metadata, ..last }))
    }
}

impl Restored<'_> {
    /// The time for which the cluster was gone must not cost a group its offsets, nor must a new broker's shorter retention.
    fn renewed(&self, value: &OffsetCommitValue) -> Option<OffsetCommitValue> {
        let Restored { now_ms, old_retention_ms, new_retention_ms, .. } = *self;
        let commit_timestamp = now_ms.max(value.commit_timestamp);
        let is_old = commit_timestamp.saturating_sub(value.commit_timestamp) > new_retention_ms / 2;
        if value.expire_timestamp != -1 {
            None
        } else if new_retention_ms < old_retention_ms {
            // The version with an expiry time has no further fields.
            Some(OffsetCommitValue {
                offset: value.offset,
                metadata: value.metadata.clone(),
                commit_timestamp,
                expire_timestamp: commit_timestamp.saturating_add(old_retention_ms),
                ..OffsetCommitValue::default()
            })
        } else {
            is_old.then(|| OffsetCommitValue { commit_timestamp, ..value.clone() })
        }
    }
}

/// Takes the batches of one log in their order, without those of aborted transactions.
///
/// Each batch from before the time is a *point*, and the positions go back to the last point. So one batch from a clock that
/// was once ahead doesn't take all later positions with it.
#[derive(Debug, Default)]
pub struct Rewind {
    before_ms: i64,
    point: u64,
    offsets: SortedMap<(Str, Str, i32), History>,
    shares: ShareRewind,
    /// A transaction may write results until it ends, so its offsets count at its marker.
    open: SortedMap<ProducerId, Vec<(Offset, DecodedRecord)>>,
    groups: SortedSet<Str>,
}

impl Rewind {
    #[must_use]
    pub fn new(before_ms: i64) -> Self {
        Rewind { before_ms, ..Rewind::default() }
    }

    /// # Errors
    /// A record doesn't match its schema.
    pub fn take(&mut self, meta: &BatchMeta, records: Vec<Record>) -> Result<(), DecodeError> {
        if meta.is_control() {
            let committed = self.open.remove(&meta.producer_id).unwrap_or_default();
            committed.into_iter().for_each(|(at, record)| self.apply(at, record));
        }
        for Record { offset, key, value, .. } in records.into_iter().filter(|_| !meta.is_control()) {
            let Some(key) = key else { continue };
            let record = decode_record(key.into(), value.map(Bytes::from))?;
            match meta.is_transactional() {
                true => self.open.entry(meta.producer_id).or_default().push((offset, record)),
                false => self.apply(offset, record),
            }
        }
        self.point += u64::from(meta.count > 0 && (0..self.before_ms).contains(&meta.max_timestamp));
        Ok(())
    }

    /// Ends the open transactions, whose markers are lost or not uploaded.
    pub fn end_transactions(&mut self) {
        std::mem::take(&mut self.open)
            .into_values()
            .flatten()
            .for_each(|(at, record)| self.apply(at, record));
    }

    fn apply(&mut self, at: Offset, record: DecodedRecord) {
        match record {
            DecodedRecord::Offset { group, topic, partition, value } => {
                self.groups.insert(group.clone());
                let it = self.offsets.entry((group, topic, partition)).or_default();
                if at < it.last_at {
                    return;
                }
                if std::mem::replace(&mut it.point, self.point) != self.point {
                    (it.lowest, it.then) = (it.last.as_ref().map(|it| it.offset), it.last.take());
                }
                it.lowest = it.lowest.min(value.as_ref().map(|it| it.offset));
                (it.last, it.last_at) = (value, at);
            }
            DecodedRecord::Share(record) => {
                self.groups.insert(record.group.clone());
                self.shares.take(record, self.point);
            }
            DecodedRecord::Group { group, .. } => drop(self.groups.insert(group)),
            DecodedRecord::Consumer(_) | DecodedRecord::Streams(_) | DecodedRecord::Other => {}
        }
    }

    /// The groups that the log names.
    #[must_use]
    pub fn groups(&self) -> &SortedSet<Str> {
        &self.groups
    }

    /// The records to append. `note` gets the group and the reason of each.
    pub fn finish(
        mut self,
        restored: &Restored<'_>,
        note: &mut dyn FnMut(&Str, Adjustment),
    ) -> Vec<GroupRecord> {
        self.end_transactions();
        let mut records = Vec::new();
        for ((group, topic, partition), history) in self.offsets {
            let log = (restored.key_of)(&topic, partition).map_or(0..0, restored.offsets_of);
            let Some((why, value)) = history.adjusted(self.point, log) else { continue };
            let renewed = restored.renewed(&value);
            if why.is_some() || renewed.is_some() {
                let reasons = why.into_iter().chain(renewed.as_ref().map(|_| Adjustment::Renewed));
                reasons.for_each(|why| note(&group, why));
                records.push(record::offset(&group, &topic, partition, &renewed.unwrap_or(value)));
            }
        }
        let overtaken = self.shares.overtaken(self.point, restored.offsets_of);
        overtaken.for_each(|group| note(group, Adjustment::Overtaken));
        for (group, (key, value)) in self.shares.finish(self.point, restored.offsets_of) {
            note(&group, Adjustment::Rewound);
            records.push(GroupRecord { key, value });
        }
        records
    }
}

#[cfg(test)]
mod tests {
    use super::Adjustment::{Lowered, Overtaken, Renewed, Rewound};
    use super::*;
    use ringlog_base::{LeaderEpoch, PartitionIndex, ProducerEpoch, TopicId};
    use ringlog_wire::batch::{BatchBuilder, Codec, EndMarker, TRANSACTIONAL, patch_offsets, records};

    const KEY: TopicPartition = TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(0) };

    /// The partition has the offsets 3 to 99.
    const RESTORED: Restored<'static> = Restored {
        key_of: &|_, _| Some(KEY),
        offsets_of: &|_| 3..100,
        now_ms: 1000,
        old_retention_ms: 5000,
        new_retention_ms: 5000,
    };

    fn batch(ms: i64, offset: Offset, builder: BatchBuilder) -> Bytes {
        let value = OffsetCommitValue { offset, commit_timestamp: ms, ..Default::default() };
        let it = record::offset(&"g".into(), &"t".into(), 0, &value);
        builder.record(ms, Some(&it.key), it.value.as_deref()).build()
    }

    fn commit(ms: i64, offset: Offset) -> Bytes {
        batch(ms, offset, BatchBuilder::new(Codec::None, ms))
    }

    /// Takes the log back to the time 100.
    fn rewind(batches: &[Bytes], restored: &Restored<'_>) -> Option<(Adjustment, OffsetCommitValue)> {
        let (mut rewind, mut why) = (Rewind::new(100), None);
        for (offset, batch) in (0..).zip(batches) {
            let mut batch = batch.to_vec();
            patch_offsets(&mut batch, offset, LeaderEpoch(0));
            rewind.take(&BatchMeta::read(&batch).unwrap(), records(&batch).unwrap()).unwrap();
        }
        let it = rewind.finish(restored, &mut |_, it| why = Some(it)).pop()?;
        let Ok(DecodedRecord::Offset { value, .. }) = decode_record(it.key, it.value) else { panic!() };
        why.zip(value)
    }

    fn position(batches: &[Bytes]) -> Option<(Adjustment, Offset)> {
        rewind(batches, &RESTORED).map(|(why, it)| (why, it.offset))
    }

    #[test]
    fn a_position_goes_back_to_the_time_and_stays_within_the_log() {
        assert_eq!(position(&[commit(98, 10), commit(99, 20)]), None);
        assert_eq!(position(&[commit(99, 10), commit(100, 20)]), Some((Rewound, 10)));
        assert_eq!(position(&[commit(99, 10), commit(100, 5), commit(101, 20)]), Some((Rewound, 5)));
        assert_eq!(position(&[commit(100, 20)]), Some((Rewound, 3)));
        assert_eq!(position(&[commit(99, 1), commit(100, 20)]), Some((Overtaken, 3)));
        assert_eq!(position(&[commit(99, 1)]), Some((Overtaken, 3)));
        assert_eq!(position(&[commit(99, 200)]), Some((Lowered, 100)));
        assert_eq!(position(&[commit(7000, 10), commit(99, 20)]), None);
    }

    #[test]
    fn the_offsets_of_a_transaction_count_from_its_marker_on() {
        let sent =
            batch(90, 20, BatchBuilder::new(Codec::None, 90).producer(1, 0, 0).attributes(TRANSACTIONAL));
        let marker = |ms| {
            EndMarker { committed: true, coordinator_epoch: 0 }.build(ProducerId(1), ProducerEpoch(0), ms)
        };
        assert_eq!(position(&[commit(80, 10), sent.clone(), marker(99)]), None);
        assert_eq!(position(&[commit(80, 10), sent.clone(), marker(100)]), Some((Rewound, 10)));
        assert_eq!(position(&[commit(80, 10), sent]), Some((Rewound, 10)));
    }

    #[test]
    fn neither_the_age_of_a_backup_nor_a_shorter_retention_expires_an_offset() {
        let times = |restored| {
            rewind(&[commit(50, 10)], &restored)
                .map(|(why, it)| (why, it.commit_timestamp, it.expire_timestamp))
        };
        assert_eq!(times(Restored { now_ms: 9000, ..RESTORED }), Some((Renewed, 9000, -1)));
        assert_eq!(times(Restored { new_retention_ms: 4000, ..RESTORED }), Some((Renewed, 1000, 6000)));
    }
}
