//! The record of a change of a place's owner. It keeps the sweep away from what the new owner has left out, until
//! `ringlog store release` deletes the record.

use crate::codec::{Decoded, encode, read_list, reader, seal, unseal};
use crate::contents::Label;
use bytes::Bytes;
use ringlog_base::{LeaderEpoch, Offset, SortedMap, SortedSet, TopicPartition};
use ringlog_cluster::{Claim, ObjectId};
use std::ops::Range;

const MAGIC: &[u8; 8] = b"RINGTKO1";

/// The generation of the claim under which an epoch has begun.
#[must_use]
pub fn generation_of(epoch: u64) -> u16 {
    u16::try_from(epoch / Claim { generation: 1, random: 0 }.first_epoch()).unwrap_or(u16::MAX)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Takeover {
    /// The claim of the cluster that has saved the restored state.
    pub from: Claim,
    /// The generation whose state goes on. The generations between it and the new one are abandoned.
    pub continues: u16,
    /// The objects of these epochs may be newer than the restored state. The new generation begins at their end.
    pub epochs: Range<u64>,
    /// The objects of `epochs` of which nothing was left out.
    pub used: SortedSet<ObjectId>,
    /// The partitions' ends in the restored snapshot. Below them, all generations have the same records.
    pub ends: SortedMap<TopicPartition, Offset>,
    /// The offsets that the operator has given up.
    pub lost: Vec<(TopicPartition, Range<Offset>)>,
}

impl Takeover {
    /// Whether an object is set aside, whatever it holds. It may also arrive after the restore.
    #[must_use]
    pub fn holds(&self, id: ObjectId) -> bool {
        self.epochs.contains(&id.epoch) && !self.used.contains(&id)
    }

    #[must_use]
    pub fn abandons(&self, epoch: u64) -> bool {
        generation_of(epoch) > self.continues && epoch < self.epochs.end
    }

    /// What counts of a label. An abandoned generation may have replaced older blocks, so its copies of them count, but
    /// nothing that its leaders knew.
    #[must_use]
    pub fn filter(&self, label: Label) -> Option<Label> {
        if !self.abandons(label.entry.location.object.epoch) {
            return Some(label);
        }
        let is_inherited = label.is_dense
            && !label.entry.is_given_up()
            && Some(&label.entry.summary.end) <= self.ends.get(&label.partition);
        is_inherited.then_some(Label { leader_epoch: LeaderEpoch(-1), tier: None, complete_ms: 0, ..label })
    }

    #[must_use]
    pub fn encode(&self) -> Bytes {
        seal(encode(MAGIC, |w| {
            w.u16(self.from.generation);
            w.i64(self.from.random.cast_signed());
            w.u16(self.continues);
            [self.epochs.start, self.epochs.end].into_iter().for_each(|it| w.i64(it.cast_signed()));
            w.list(&Vec::from_iter(&self.used), |w, id| {
                [id.epoch, id.random].into_iter().for_each(|it| w.i64(it.cast_signed()))
            });
            w.list(&Vec::from_iter(&self.ends), |w, (key, end)| {
                w.topic_partition(**key);
                w.i64(**end);
            });
            w.list(&self.lost, |w, (key, offsets)| {
                w.topic_partition(*key);
                [offsets.start, offsets.end].into_iter().for_each(|it| w.i64(it));
            });
        }))
    }

    /// # Errors
    /// The bytes are damaged, or a newer version has written them.
    pub fn decode(bytes: &Bytes) -> Decoded<Self> {
        let r = &mut reader(MAGIC, unseal(bytes)?)?;
        Ok(Takeover {
            from: Claim { generation: r.u16()?, random: r.i64()?.cast_unsigned() },
            continues: r.u16()?,
            epochs: r.i64()?.cast_unsigned()..r.i64()?.cast_unsigned(),
            used: SortedSet::from_iter(read_list(r, |r| {
                Ok(ObjectId { epoch: r.i64()?.cast_unsigned(), random: r.i64()?.cast_unsigned() })
            })?),
            ends: SortedMap::from_iter(read_list(r, |r| Ok((r.topic_partition()?, r.i64()?)))?),
            lost: read_list(r, |r| Ok((r.topic_partition()?, r.i64()?..r.i64()?)))?,
        })
    }
}
