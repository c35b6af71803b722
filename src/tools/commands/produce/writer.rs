//! Writes batches to the leaders of a topic's partitions. With `acks=all` the producer is idempotent, so a batch that
//! is sent again isn't written twice (KIP-98).

use super::Acks;
use super::lines::{BYTES_MAX, NewRecord};
use crate::offsets::Place;
use crate::session::Session;
use bytes::Bytes;
use ringlog_admin::retry::is_retriable;
use ringlog_admin::routing::Transport as _;
use ringlog_admin::transactions::start_producer;
use ringlog_base::{ErrorCode, SortedMap, SortedSet};
use ringlog_client::{ClientError, api, partition_of};
use ringlog_io::Runtime as _;
use ringlog_wire::Records;
use ringlog_wire::batch::{BatchBuilder, Codec};
use ringlog_wire::generated::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use ringlog_wire::generated::{MetadataRequest, MetadataResponse, ProduceResponse};

/// How long the leader waits for its followers, in ms.
const TIMEOUT_MS: i32 = 30_000;

pub(super) struct WriteOptions {
    pub(super) acks: Acks,
    pub(super) codec: Codec,
}

/// The records that were written to a partition. There are no offsets with `acks=0`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Written {
    pub(super) records: usize,
    pub(super) first: Option<i64>,
    pub(super) last: Option<i64>,
}

/// A batch and the number of its records.
type Batch = (Bytes, usize);

/// Whether batches may be sent again after this error.
fn may_retry(error: &ClientError, acks: Acks) -> bool {
    match error {
        ClientError::Refused { code, .. } => is_retriable(*code),
        // The leader may have written the batch. A retry is safe only with acks=all, where sequence numbers prevent
        // duplicates. With acks=0, a broker closes the connection to signal that it no longer leads the partition.
        ClientError::Lost { api, .. } => *api != api::PRODUCE.name || acks != Acks::Leader,
        ClientError::Unreachable { .. } => true,
        _ => false,
    }
}

pub(super) struct TopicWriter {
    topic: String,
    options: WriteOptions,
    partitions: usize,
    /// The cached leader of each partition. Cleared when a request fails.
    leaders: SortedMap<i32, i32>,
    /// ID and epoch of an idempotent producer.
    producer: Option<(i64, i16)>,
    sequences: SortedMap<i32, i32>,
    /// A round-robin counter that chooses the partition for each batch of records without keys.
    turn: usize,
    written: SortedMap<i32, Written>,
}

impl TopicWriter {
    pub(super) async fn new(
        session: &mut Session,
        topic: &str,
        options: WriteOptions,
    ) -> Result<TopicWriter, ClientError> {
        let partitions = session.topic(topic).await?.partitions.len();
        let producer = match options.acks {
            Acks::All => Some(session.run(start_producer(None, TIMEOUT_MS)).await?),
            _ => None,
        };
        let turn = usize::try_from(session.world.random() >> 33).unwrap_or(0);
        Ok(TopicWriter {
            topic: topic.to_owned(),
            options,
            partitions,
            leaders: SortedMap::new(),
            producer,
            sequences: SortedMap::new(),
            turn,
            written: SortedMap::new(),
        })
    }

    pub(super) fn partitions(&self) -> usize {
        self.partitions
    }

    pub(super) fn written(&self) -> &SortedMap<i32, Written> {
        &self.written
    }

    /// Writes records, and waits until the leaders confirm them.
    pub(super) async fn write(
        &mut self,
        session: &mut Session,
        mut records: &[NewRecord],
    ) -> Result<(), ClientError> {
        while !records.is_empty() {
            // A large record gets a batch of its own, because `max.message.bytes` limits batches.
            let mut bytes = 0;
            let fitting = records.iter().take_while(|record| {
                bytes += record.bytes();
                bytes <= BYTES_MAX
            });
            let (round, rest) = records.split_at(fitting.count().max(1));
            self.write_round(session, round).await?;
            records = rest;
        }
        Ok(())
    }

    async fn write_round(&mut self, session: &mut Session, records: &[NewRecord]) -> Result<(), ClientError> {
        let mut pending = self.batches(records, session.world.wall_ms());
        let until = session.retry_until();
        while !pending.is_empty() {
            let sent = self.send(session, &mut pending).await;
            if let Err(error) = sent
                && !(may_retry(&error, self.options.acks) && session.is_before(until))
            {
                return Err(error);
            }
            if !pending.is_empty() {
                session.disconnect();
                self.leaders.clear();
                session.pause().await;
            }
        }
        Ok(())
    }

    /// Makes one batch for each partition.
    fn batches(&mut self, records: &[NewRecord], now_ms: i64) -> SortedMap<i32, Batch> {
        self.turn = self.turn.wrapping_add(1);
        let mut groups: SortedMap<i32, Vec<&NewRecord>> = SortedMap::new();
        for record in records {
            let chosen = match &record.key {
                Some(key) => partition_of(key, self.partitions),
                None => self.turn % self.partitions,
            };
            let partition = record.partition.unwrap_or_else(|| i32::try_from(chosen).unwrap_or(0));
            groups.entry(partition).or_default().push(record);
        }
        let timestamp = |record: &NewRecord| record.timestamp.unwrap_or(now_ms);
        let mut batches = SortedMap::new();
        for (partition, records) in groups {
            let mut builder = BatchBuilder::new(self.options.codec, timestamp(records[0]));
            if let Some((id, epoch)) = self.producer {
                let sequence = self.sequences.entry(partition).or_default();
                builder = builder.producer(id, epoch, *sequence);
                let count = i32::try_from(records.len()).unwrap_or(0);
                *sequence = sequence.wrapping_add(count) & i32::MAX;
            }
            for record in &records {
                let headers: Vec<_> =
                    record.headers.iter().map(|(name, value)| (&name[..], value.as_deref())).collect();
                let (key, value) = (record.key.as_deref(), record.value.as_deref());
                builder = builder.record_with_nullable_headers(timestamp(record), key, value, &headers);
            }
            batches.insert(partition, (builder.build(), records.len()));
        }
        batches
    }

    /// Sends the batches to their leaders once, and removes the acknowledged batches.
    async fn send(
        &mut self,
        session: &mut Session,
        pending: &mut SortedMap<i32, Batch>,
    ) -> Result<(), ClientError> {
        for (leader, partitions) in self.leaders(session, pending.keys().copied().collect()).await? {
            let data = partitions.iter().map(|partition| PartitionProduceData {
                index: *partition,
                records: pending.get(partition).map(|(batch, _)| Records::from(batch.clone())),
            });
            let topic = TopicProduceData {
                name: self.topic.as_str().into(),
                partition_data: data.collect(),
                ..TopicProduceData::default()
            };
            let acks = match self.options.acks {
                Acks::All => -1,
                Acks::Leader => 1,
                Acks::None => 0,
            };
            let request = ProduceRequest {
                transactional_id: None,
                acks,
                timeout_ms: TIMEOUT_MS,
                topic_data: vec![topic],
            };
            let broker = session.broker(leader).await?;
            if acks == 0 {
                // With acks=0 the broker sends no response.
                broker.send_request(api::PRODUCE, &request).await?;
                partitions.iter().for_each(|partition| self.confirm(pending, *partition, None));
                continue;
            }
            let answer: ProduceResponse = broker.call(api::PRODUCE, &request).await?;
            let mut refused = None;
            for result in answer.responses.iter().flat_map(|topic| &topic.partition_responses) {
                let is_repeated = result.error_code == ErrorCode::DuplicateSequenceNumber.code();
                if result.error_code == 0 || is_repeated {
                    let offset = Some(result.base_offset).filter(|offset| *offset >= 0);
                    self.confirm(pending, result.index, offset);
                } else {
                    let subject = format!("{}-{}", self.topic, result.index);
                    let message = result.error_message.as_deref();
                    refused = Some(broker.refused(api::PRODUCE, &subject, result.error_code, message));
                }
            }
            refused.map_or(Ok(()), Err)?;
        }
        Ok(())
    }

    /// Groups partitions by their leaders. Requests metadata only for partitions whose leader isn't cached.
    async fn leaders(
        &mut self,
        session: &mut Session,
        partitions: Vec<i32>,
    ) -> Result<SortedMap<i32, Vec<i32>>, ClientError> {
        let unknown = partitions.iter().filter(|partition| !self.leaders.contains_key(partition));
        let unknown: Vec<Place> = unknown.map(|partition| (self.topic.clone(), *partition)).collect();
        if !unknown.is_empty() {
            for (leader, places) in session.leaders(&unknown).await? {
                self.leaders.extend(places.iter().map(|(_, partition)| (*partition, leader)));
            }
        }
        let mut by_leader: SortedMap<i32, Vec<i32>> = SortedMap::new();
        for partition in partitions {
            by_leader.entry(self.leaders[&partition]).or_default().push(partition);
        }
        Ok(by_leader)
    }

    fn confirm(&mut self, pending: &mut SortedMap<i32, Batch>, partition: i32, offset: Option<i64>) {
        let Some((_, count)) = pending.remove(&partition) else { return };
        let written = self.written.entry(partition).or_default();
        written.records += count;
        written.first = written.first.or(offset);
        let last = offset.map(|offset| offset + i64::try_from(count).unwrap_or(0) - 1);
        written.last = last.or(written.last);
    }

    /// With `acks=0`, waits until the brokers have read all requests: they answer a connection's requests in order.
    pub(super) async fn finish(&self, session: &mut Session) -> Result<(), ClientError> {
        if self.options.acks == Acks::None {
            let request = MetadataRequest { topics: Some(Vec::new()), ..MetadataRequest::default() };
            for leader in self.leaders.values().collect::<SortedSet<_>>() {
                session.broker(*leader).await?.call::<MetadataResponse>(api::METADATA, &request).await?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_io::NetError;

    #[test]
    fn only_batches_that_may_have_been_written_are_not_repeated() {
        let lost = |api| ClientError::Lost { broker: String::new(), api, why: NetError::Closed };
        assert!(!may_retry(&lost(api::PRODUCE.name), Acks::Leader));
        assert!(may_retry(&lost(api::PRODUCE.name), Acks::All));
        assert!(may_retry(&lost(api::METADATA.name), Acks::Leader), "nothing was sent to the leader");
    }
}
