//! The batches of a producer for one topic, from their sequence numbers to their acknowledgement. This file decides what is
//! sent, and what is sent again; its caller has the connections.
//!
//! An idempotent producer has several batches of a partition in flight, because the leader refuses a batch that leaves a
//! gap, and recognizes one that it has already (KIP-98). Any other producer has one, or a retry would change the order.

use bytes::Bytes;
use ringlog_base::ErrorCode;
use ringlog_wire::Records;
use ringlog_wire::batch::{BatchBuilder, BatchMeta, Codec, visit_records};
use ringlog_wire::generated::metadata_response::MetadataResponseTopic;
use ringlog_wire::generated::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use ringlog_wire::generated::produce_response::{PartitionProduceResponse, ProduceResponse};
use std::collections::VecDeque;
use std::time::Duration;

/// The most requests in flight to one broker. A leader remembers this many batches of a producer.
const IN_FLIGHT_MAX: usize = 5;

/// No more batches are added to a request that has reached this size.
const REQUEST_BYTES_MAX: usize = 1024 * 1024;

/// Keeps the responses small enough to fit in the socket's buffer until they are read.
const REQUEST_BATCHES_MAX: usize = 1000;

/// The records that were written to a partition. There are no offsets with `acks=0`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Written {
    pub records: usize,
    pub first: Option<i64>,
    pub last: Option<i64>,
}

struct Batch {
    partition: usize,
    bytes: Bytes,
    meta: BatchMeta,
    /// The size of the records before compression.
    records_bytes: usize,
    /// Whether the leader may have the batch. It recognizes only a batch with the same records.
    may_be_written: bool,
    retry_until: Option<Duration>,
}

#[derive(Clone, Default)]
struct Partition {
    leader: Option<i32>,
    sequence: i32,
    in_flight: usize,
    /// Whether the last response was a success. A leader accepts any sequence number from a producer that it doesn't know,
    /// so it would take a second batch after it has refused the first.
    is_flowing: bool,
    /// Whether a batch has failed. The later ones then count as failed too, so that batches are confirmed in order.
    has_failed: bool,
    written: Written,
}

pub struct Outbox {
    /// Has all fields of a request but its batches.
    template: ProduceRequest,
    /// ID and epoch of an idempotent producer.
    producer: Option<(i64, i16)>,
    partitions: Vec<Partition>,
    unsent: VecDeque<Batch>,
    /// The broker and the batches of each request in flight.
    sent: VecDeque<(i32, Vec<Batch>)>,
    failed: Vec<Batch>,
    /// Larger batches are cut. The limit falls when a leader finds a batch too large.
    records_bytes_max: usize,
}

impl Outbox {
    #[must_use]
    pub fn new(
        topic: &MetadataResponseTopic,
        acks: i16,
        timeout_ms: i32,
        producer: Option<(i64, i16)>,
    ) -> Self {
        let data = TopicProduceData { name: topic.name.clone().unwrap_or_default(), ..Default::default() };
        let mut outbox = Outbox {
            template: ProduceRequest { transactional_id: None, acks, timeout_ms, topic_data: vec![data] },
            producer,
            partitions: vec![Partition::default(); topic.partitions.len()],
            unsent: VecDeque::new(),
            sent: VecDeque::new(),
            failed: Vec::new(),
            records_bytes_max: usize::MAX,
        };
        outbox.learn_leaders(topic);
        outbox
    }

    /// Takes the leaders from new metadata. No request may be in flight.
    pub fn learn_leaders(&mut self, topic: &MetadataResponseTopic) {
        assert!(self.sent.is_empty(), "batches on their way to two leaders could overtake each other");
        for known in &topic.partitions {
            let index = usize::try_from(known.partition_index).unwrap_or(usize::MAX);
            if let Some(partition) = self.partitions.get_mut(index) {
                partition.leader = Some(known.leader_id).filter(|id| *id >= 0);
            }
        }
    }

    /// Compresses batches, and queues them for their partitions.
    pub fn add(&mut self, batches: Vec<(usize, BatchBuilder)>) {
        for (partition, builder) in batches {
            let batch = self.seal(partition, builder, self.partitions[partition].sequence);
            self.partitions[partition].sequence = next_sequence(&batch.meta);
            self.unsent.push_back(batch);
        }
    }

    fn seal(&self, partition: usize, mut builder: BatchBuilder, sequence: i32) -> Batch {
        if let Some((id, epoch)) = self.producer {
            builder = builder.producer(id, epoch, sequence);
        }
        let (bytes, records_bytes) = (builder.build(), builder.records_bytes());
        let meta = BatchMeta::read(&bytes).expect("a new batch has a header");
        Batch { partition, bytes, meta, records_bytes, may_be_written: false, retry_until: None }
    }

    /// Queues the records of a batch in smaller batches, ahead of the others.
    fn cut(&mut self, batch: &Batch) {
        let mut builders: Vec<BatchBuilder> = Vec::new();
        let visited = visit_records(&batch.bytes, |record| {
            let headers = Vec::from_iter(record.headers);
            let push = |builder: &mut BatchBuilder| {
                builder.push_within(
                    self.records_bytes_max,
                    record.timestamp,
                    record.key,
                    record.value,
                    &headers,
                )
            };
            if !builders.last_mut().is_some_and(push) {
                let mut builder =
                    BatchBuilder::new(batch.meta.codec().unwrap_or(Codec::None), record.timestamp);
                push(&mut builder);
                builders.push(builder);
            }
        });
        visited.expect("the producer has built the batch");
        let mut sequence = batch.meta.base_sequence;
        for (index, builder) in builders.into_iter().enumerate() {
            let part = self.seal(batch.partition, builder, sequence);
            sequence = next_sequence(&part.meta);
            self.unsent.insert(index, part);
        }
    }

    /// The partition of the oldest batch that waits to be sent.
    #[must_use]
    pub fn waiting(&self) -> Option<usize> {
        self.unsent.front().map(|batch| batch.partition)
    }

    /// The broker from which the next response is due.
    #[must_use]
    pub fn awaited(&self) -> Option<i32> {
        self.sent.front().map(|(leader, _)| *leader)
    }

    /// A request with the oldest waiting batch, and its broker. `None` if that batch must wait for a response, or has no
    /// leader.
    pub fn next_request(&mut self) -> Option<(i32, ProduceRequest)> {
        let leader = self.partitions[self.waiting()?].leader?;
        if self.sent.iter().filter(|(other, _)| *other == leader).count() == IN_FLIGHT_MAX {
            return None;
        }
        let (mut batches, mut of_others, mut bytes) = (Vec::<Batch>::new(), Vec::new(), 0);
        while bytes < REQUEST_BYTES_MAX
            && batches.len() < REQUEST_BATCHES_MAX
            && let Some(batch) = self.unsent.pop_front()
        {
            let partition = &mut self.partitions[batch.partition];
            let may_follow =
                || partition.is_flowing && batches.iter().all(|it| it.partition != batch.partition);
            if partition.leader != Some(leader) {
                of_others.push(batch);
            } else if partition.in_flight > 0 && !may_follow() {
                self.unsent.push_front(batch);
                break;
            } else if batch.records_bytes > self.records_bytes_max
                && batch.meta.count > 1
                && !batch.may_be_written
            {
                self.cut(&batch);
            } else {
                (partition.in_flight, bytes) = (partition.in_flight + 1, bytes + batch.bytes.len());
                batches.push(batch);
            }
        }
        of_others.into_iter().rev().for_each(|batch| self.unsent.push_front(batch));
        if batches.is_empty() {
            return None;
        }
        let mut request = self.template.clone();
        request.topic_data[0].partition_data.extend(batches.iter().map(|batch| PartitionProduceData {
            index: batch.partition as i32,
            records: Some(Records::from(batch.bytes.clone())),
        }));
        self.sent.push_back((leader, batches));
        Some((leader, request))
    }

    /// Counts the batches of the oldest request as written, because `acks=0` has no responses.
    pub fn assume_written(&mut self) {
        for batch in self.take_oldest() {
            self.confirm(&batch, None);
        }
    }

    /// Notes that the oldest request gets no response.
    pub fn take_silence(&mut self) {
        for batch in self.take_oldest() {
            self.fail(Batch { may_be_written: true, ..batch });
        }
    }

    /// Takes the response to the oldest request. Returns its refusals, except those that only follow from earlier
    /// failures, or that smaller batches may avoid.
    pub fn take_response<'a>(&mut self, response: &'a ProduceResponse) -> Vec<&'a PartitionProduceResponse> {
        let results = Vec::from_iter(response.responses.iter().flat_map(|topic| &topic.partition_responses));
        let mut refusals = Vec::new();
        for (index, mut batch) in self.take_oldest().into_iter().enumerate() {
            // Most brokers keep the order of the request.
            let mut candidates = results.get(index).into_iter().chain(&results);
            let result = candidates.find(|it| it.index == batch.partition as i32).copied();
            let result = result.filter(|_| !self.partitions[batch.partition].has_failed);
            match result.map(|it| (it, ErrorCode::from_code(it.error_code))) {
                Some((result, Some(ErrorCode::None | ErrorCode::DuplicateSequenceNumber))) => {
                    self.confirm(&batch, Some(result.base_offset).filter(|offset| *offset >= 0));
                    continue;
                }
                Some((_, Some(ErrorCode::MessageTooLarge))) if batch.meta.count > 1 => {
                    self.records_bytes_max = self.records_bytes_max.min(batch.records_bytes / 2);
                    batch.may_be_written = false;
                }
                _ => {
                    refusals.extend(result);
                    batch.may_be_written = true;
                }
            }
            self.fail(batch);
        }
        refusals
    }

    fn take_oldest(&mut self) -> Vec<Batch> {
        let (_, batches) = self.sent.pop_front().expect("a request is in flight");
        batches.iter().for_each(|batch| self.partitions[batch.partition].in_flight -= 1);
        batches
    }

    fn confirm(&mut self, batch: &Batch, offset: Option<i64>) {
        let Partition { written, is_flowing, .. } = &mut self.partitions[batch.partition];
        *is_flowing = self.producer.is_some();
        written.records += batch.meta.count as usize;
        written.first = written.first.or(offset);
        written.last = offset.map(|offset| offset + i64::from(batch.meta.last_offset_delta)).or(written.last);
    }

    fn fail(&mut self, batch: Batch) {
        let partition = &mut self.partitions[batch.partition];
        (partition.is_flowing, partition.has_failed) = (false, true);
        self.failed.push(batch);
    }

    /// Whether batches have failed. The caller must then settle all requests in flight, and call `retry`.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        !self.failed.is_empty()
    }

    /// Queues the failed batches again, and forgets the leaders. Returns the time until which the oldest batch may be
    /// retried, which is `until` after its first failure.
    pub fn retry(&mut self, until: Duration) -> Duration {
        assert!(self.sent.is_empty(), "a batch in flight may fail too");
        self.failed.drain(..).rev().for_each(|batch| self.unsent.push_front(batch));
        self.partitions.iter_mut().for_each(|it| (it.leader, it.has_failed) = (None, false));
        self.unsent.front_mut().map_or(until, |oldest| *oldest.retry_until.get_or_insert(until))
    }

    /// What each partition has confirmed.
    #[must_use]
    pub fn written(&self) -> Vec<Written> {
        self.partitions.iter().map(|partition| partition.written).collect()
    }
}

fn next_sequence(meta: &BatchMeta) -> i32 {
    meta.base_sequence.wrapping_add(meta.count) & i32::MAX
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::random::Random;
    use ringlog_seeds::Seeds;
    use ringlog_wire::batch::records;
    use ringlog_wire::generated::metadata_response::MetadataResponsePartition;
    use ringlog_wire::generated::produce_response::TopicProduceResponse;

    const PARTITIONS: usize = 4;
    const BATCH_BYTES_MAX: usize = 150;

    /// A partition as Kafka's leaders keep it. The timestamp of a record is its number.
    #[derive(Default)]
    struct Log {
        leader: i32,
        numbers: Vec<i64>,
        /// The last five batches, with their offsets.
        recent: VecDeque<(BatchMeta, i64)>,
    }

    impl Log {
        fn append(&mut self, batch: &[u8]) -> Result<i64, ErrorCode> {
            let meta = BatchMeta::read(batch).unwrap();
            if batch.len() > BATCH_BYTES_MAX {
                return Err(ErrorCode::MessageTooLarge);
            }
            if meta.is_idempotent() {
                if let Some((_, offset)) = self.recent.iter().find(|(known, _)| *known == meta) {
                    return Ok(*offset);
                }
                if self.recent.back().is_some_and(|(last, _)| next_sequence(last) != meta.base_sequence) {
                    return Err(ErrorCode::OutOfOrderSequenceNumber);
                }
            }
            let offset = self.numbers.len() as i64;
            self.numbers.extend(records(batch).unwrap().iter().map(|record| record.timestamp));
            self.recent.push_back((meta, offset));
            self.recent.drain(..self.recent.len().saturating_sub(5));
            Ok(offset)
        }
    }

    fn topic(logs: &[Log]) -> MetadataResponseTopic {
        let partition = |(partition_index, log): (i32, &Log)| MetadataResponsePartition {
            partition_index,
            leader_id: log.leader,
            ..Default::default()
        };
        MetadataResponseTopic { partitions: (0..).zip(logs).map(partition).collect(), ..Default::default() }
    }

    /// Only an idempotent producer gets errors that leave the outcome open.
    fn answer(
        logs: &mut [Log],
        broker: i32,
        request: &ProduceRequest,
        random: &mut Random,
    ) -> Option<ProduceResponse> {
        let is_idempotent = request.acks == -1;
        let results = request.topic_data[0].partition_data.iter().map(|data| {
            let log = &mut logs[data.index as usize];
            if random.chance(3) {
                log.leader = 1 - log.leader;
            }
            let appended = if log.leader != broker {
                Err(ErrorCode::NotLeaderOrFollower)
            } else if random.chance(5) {
                Err(ErrorCode::NotEnoughReplicas)
            } else {
                log.append(&data.records.as_ref().unwrap().0[0])
            };
            assert!(appended != Err(ErrorCode::OutOfOrderSequenceNumber) || is_idempotent);
            let appended =
                if is_idempotent && random.chance(8) { Err(ErrorCode::RequestTimedOut) } else { appended };
            let (error_code, base_offset) =
                appended.map_or_else(|error| (error.code(), -1), |offset| (0, offset));
            PartitionProduceResponse { index: data.index, error_code, base_offset, ..Default::default() }
        });
        let topic =
            TopicProduceResponse { partition_responses: results.rev().collect(), ..Default::default() };
        (!(is_idempotent && random.chance(3)))
            .then(|| ProduceResponse { responses: vec![topic], ..Default::default() })
    }

    /// Returns the most batches that a partition had in flight.
    fn write_through_faults(seed: u64, producer: Option<(i64, i16)>) -> usize {
        let mut random = Random::new(seed);
        let mut logs =
            Vec::from_iter((0..PARTITIONS as i32).map(|it| Log { leader: it % 2, ..Log::default() }));
        let mut outbox = Outbox::new(&topic(&logs), if producer.is_some() { -1 } else { 1 }, 0, producer);
        let mut counts = [0; PARTITIONS];
        for _ in 0..200 {
            let partition = random.below(1 + seed % PARTITIONS as u64) as usize;
            let numbers = counts[partition]..counts[partition] + 1 + random.below(20) as i64;
            counts[partition] = numbers.end;
            let builder =
                numbers.fold(BatchBuilder::new(Codec::None, 0), |it, number| it.record(number, None, None));
            outbox.add(vec![(partition, builder)]);
        }
        let (mut responses, mut deepest) = (VecDeque::new(), 0);
        for _ in 0..10_000 {
            while !outbox.has_failed()
                && let Some((broker, request)) = outbox.next_request()
            {
                responses.push_back(answer(&mut logs, broker, &request, &mut random));
            }
            deepest = outbox.partitions.iter().map(|it| it.in_flight).fold(deepest, usize::max);
            match responses.pop_front() {
                Some(Some(response)) => {
                    let is_stuck = |it: &&PartitionProduceResponse| {
                        it.error_code == ErrorCode::OutOfOrderSequenceNumber.code()
                    };
                    assert!(!outbox.take_response(&response).iter().any(is_stuck));
                }
                Some(None) => outbox.take_silence(),
                None if outbox.has_failed() => {
                    outbox.retry(Duration::ZERO);
                    outbox.learn_leaders(&topic(&logs));
                }
                None => break,
            }
        }
        for ((log, count), written) in logs.iter().zip(counts).zip(outbox.written()) {
            assert_eq!(log.numbers, Vec::from_iter(0..count));
            let offset = |offset| (count > 0).then_some(offset);
            assert_eq!(
                written,
                Written { records: count as usize, first: offset(0), last: offset(count - 1) }
            );
        }
        deepest
    }

    #[test]
    fn each_record_is_written_once_and_in_order_whatever_fails() {
        Seeds::new(40, 4000).run(|seed| {
            assert!((2..=IN_FLIGHT_MAX).contains(&write_through_faults(seed, Some((7, 0)))));
            assert_eq!(write_through_faults(seed, None), 1);
        });
    }
}
