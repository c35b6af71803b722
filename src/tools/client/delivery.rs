//! The records that a member of a share group has acquired, and their acknowledgements.

use super::ClientError;
use bytes::Bytes;
use ringlog_base::TopicPartition;
use ringlog_wire::batch::{RecordView, iter_batches, visit_records};
use ringlog_wire::generated::share_fetch_response::AcquiredRecords;
use std::ops::Range;

/// What a member tells the leader about an acquired offset.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Acknowledgement {
    /// The offset has no record.
    Gap = 0,
    Accept = 1,
    Release = 2,
}

/// Offsets of one partition with the same acknowledgement.
pub struct Acknowledged {
    pub partition: TopicPartition,
    pub offsets: Range<i64>,
    pub kind: Acknowledgement,
    /// The leader's answer. After an error, the acknowledgement may still have taken effect.
    pub error_code: i16,
}

/// The records of one partition that a member has acquired.
pub struct Delivery {
    pub partition: TopicPartition,
    pub topic: String,
    pub(crate) leader: i32,
    pub(crate) batches: Vec<Bytes>,
    pub(crate) acquired: Vec<AcquiredRecords>,
}

impl Delivery {
    /// Calls `each` with every acquired record and its delivery count. Returns the acknowledgements.
    ///
    /// # Errors
    /// A batch is damaged.
    pub fn visit(
        &self,
        each: &mut dyn FnMut(&RecordView<'_>, i16) -> Acknowledgement,
    ) -> Result<Vec<Acknowledged>, ClientError> {
        let mut runs: Vec<Acknowledged> = Vec::new();
        let mut add = |offsets: Range<i64>, kind| match runs.last_mut() {
            _ if offsets.is_empty() => {}
            Some(last) if last.kind == kind && last.offsets.end == offsets.start => {
                last.offsets.end = offsets.end;
            }
            _ => runs.push(Acknowledged { partition: self.partition, offsets, kind, error_code: 0 }),
        };
        let (mut ranges, mut next) = (self.acquired.iter().peekable(), 0);
        let end = |range: &AcquiredRecords| range.last_offset.saturating_add(1);
        for bytes in &self.batches {
            for (at, meta) in iter_batches(bytes).filter(|(_, meta)| !meta.is_control()) {
                let batch = &bytes[at..at + meta.bytes];
                let visit = |record: RecordView<'_>| {
                    while let Some(range) = ranges.next_if(|range| range.last_offset < record.offset) {
                        add(next.max(range.first_offset)..end(range), Acknowledgement::Gap);
                    }
                    if let Some(range) = ranges.peek().filter(|it| it.first_offset.max(next) <= record.offset)
                    {
                        add(next.max(range.first_offset)..record.offset, Acknowledgement::Gap);
                        next = record.offset.saturating_add(1);
                        add(record.offset..next, each(&record, range.delivery_count));
                    }
                };
                if !meta.crc_fits(batch) || visit_records(batch, visit).is_err() {
                    let (topic, partition, offset) =
                        (&self.topic, self.partition.partition.0, meta.base_offset);
                    let why = format!("{topic}-{partition}: the batch at offset {offset} is damaged");
                    return Err(ClientError::Missing { what: "records", why });
                }
            }
        }
        ranges.for_each(|range| add(next.max(range.first_offset)..end(range), Acknowledgement::Gap));
        Ok(runs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::{LeaderEpoch, PartitionIndex, TopicId};
    use ringlog_wire::batch::{BatchBuilder, Codec};

    #[test]
    fn only_acquired_records_are_visited_and_missing_ones_are_gaps() {
        let batch = |at| {
            let records = (0..3).fold(BatchBuilder::new(Codec::None, 1), |it, _| it.record(1, None, None));
            records.build_at(at, LeaderEpoch(0))
        };
        let range =
            |first_offset, last_offset| AcquiredRecords { first_offset, last_offset, delivery_count: 1 };
        let delivery = Delivery {
            partition: TopicPartition { topic: TopicId::ZERO, partition: PartitionIndex(0) },
            topic: "t".to_owned(),
            leader: 1,
            batches: vec![batch(0), batch(6)],
            acquired: vec![range(1, 3), range(5, 6), range(8, 9)],
        };
        let kinds = [Acknowledgement::Accept, Acknowledgement::Release];
        let runs = delivery.visit(&mut |record, _| kinds[usize::from(record.offset == 6)]).unwrap();
        let runs: Vec<_> = runs.into_iter().map(|run| (run.offsets, run.kind as i8)).collect();
        assert_eq!(runs, [(1..3, 1), (3..4, 0), (5..6, 0), (6..7, 2), (8..9, 1), (9..10, 0)]);
    }
}
