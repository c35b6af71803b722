//! A simulated producer. An idempotent producer resends unanswered batches in order and with the same sequence numbers
//! until they are acknowledged. Other producers send each batch once, and don't learn its outcome if the connection
//! ends.

use super::client::{Client, INIT_PRODUCER_ID, PRODUCE, init_request};
use super::history::{PartitionHistory, value};
use super::progress::Work;
use super::workload::{SimPartition, SimRun, topic_name};
use bytes::Bytes;
use ringlog_base::Offset;
use ringlog_wire::batch::{BatchBuilder, Codec};
use ringlog_wire::generated::init_producer_id_response::InitProducerIdResponse;
use ringlog_wire::generated::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use ringlog_wire::generated::produce_response::{PartitionProduceResponse, ProduceResponse};
use ringlog_wire::{Records, Str};
use std::collections::VecDeque;
use std::rc::Rc;

/// Maximum number of batches in flight on one connection.
const PIPELINE: usize = 4;

/// A batch that isn't answered yet.
struct Batch {
    place: SimPartition,
    bytes: Bytes,
    first: u64,
    count: u64,
}

pub(super) struct Producer {
    run: Rc<SimRun>,
    id: u32,
    /// An idempotent producer writes to only one partition, so it needs only one sequence.
    places: Vec<SimPartition>,
    idempotent: bool,
    identity: Option<(i64, i16)>,
    sequence: i32,
    next: u64,
    unanswered: VecDeque<Batch>,
}

impl Producer {
    pub(super) fn new(run: Rc<SimRun>, id: u32, places: &[SimPartition]) -> Self {
        let idempotent = run.exec.chance(60);
        let pick = usize::try_from(run.exec.below(places.len() as u64)).expect("an index");
        let places = if idempotent { vec![places[pick]] } else { places.to_vec() };
        let unanswered = VecDeque::new();
        Producer { run, id, places, idempotent, identity: None, sequence: 0, next: 0, unanswered }
    }

    pub(super) async fn run(mut self) {
        while !self.done() {
            let client = self.run.client().await;
            if self.idempotent && !self.init_producer_id(&client).await {
                continue;
            }
            while !self.done() && self.exchange(&client).await {}
            if !self.idempotent {
                self.unanswered.clear();
            }
            self.run.exec.sleep(self.run.exec.micros(0, 3000)).await;
        }
    }

    fn done(&self) -> bool {
        !self.run.progress.needs(Work::Record) && self.unanswered.is_empty()
    }

    async fn init_producer_id(&mut self, client: &Client) -> bool {
        if self.identity.is_some() {
            return true;
        }
        let request = init_request(None, 60_000);
        let answer: Option<InitProducerIdResponse> = client.call(INIT_PRODUCER_ID, &request).await;
        let Some(answer) = answer else { return false };
        // A broker whose disk has failed can't reserve producer IDs, and tells clients to try again.
        if answer.error_code == ringlog_base::ErrorCode::CoordinatorLoadInProgress.code() {
            self.run.exec.sleep(self.run.exec.micros(1000, 3000)).await;
            return false;
        }
        assert_eq!(answer.error_code, 0, "an idempotent producer gets an id");
        self.identity = Some((answer.producer_id, answer.producer_epoch));
        true
    }

    /// Sends unanswered and new batches and processes the responses. Returns false if the producer has to reconnect.
    async fn exchange(&mut self, client: &Client) -> bool {
        let wanted = 1 + usize::try_from(self.run.exec.below(PIPELINE as u64)).expect("small");
        while self.unanswered.len() < wanted && self.run.progress.needs(Work::Record) {
            let batch = self.fill();
            self.unanswered.push_back(batch);
        }
        let sent = self.unanswered.len();
        for batch in &self.unanswered {
            client.send(PRODUCE, &request(batch.place, &batch.bytes, -1));
        }
        let mut in_order = true;
        for _ in 0..sent {
            let Some(answer) = client.answer::<ProduceResponse>(PRODUCE).await else { return false };
            if in_order {
                let answer = &answer.responses[0].partition_responses[0];
                in_order = self.take(answer);
            }
        }
        in_order || !self.idempotent
    }

    /// Processes the response to the oldest batch. Returns false if this batch and all later batches must be sent
    /// again.
    fn take(&mut self, answer: &PartitionProduceResponse) -> bool {
        let batch = self.unanswered.front().expect("an answer to something sent");
        let (place, first, count) = (batch.place, batch.first, batch.count);
        match answer.error_code {
            0 => {
                let mut histories = self.run.histories.borrow_mut();
                let history: &mut PartitionHistory =
                    histories.get_mut(&place).expect("every partition has a history");
                for n in 0..count {
                    let offset = answer.base_offset + Offset::try_from(n).expect("small");
                    history.acknowledge(offset, self.id, first + n);
                }
                self.run.progress.note(Work::Record, count);
            }
            // The topic isn't known during startup (3), the broker isn't the leader (6), or the disk failed (56).
            // Idempotent producers try again, others give up. There is no timeout, because the simulated disk isn't
            // that slow.
            3 | 6 | 56 if self.idempotent => return false,
            3 | 6 | 56 => {}
            // DUPLICATE_SEQUENCE_NUMBER: the batch is in the log, but older than the five that the broker remembers.
            46 => {}
            error => panic!("producer {}: the batch of {first} was rejected with error {error}", self.id),
        }
        self.unanswered.pop_front();
        true
    }

    fn fill(&mut self) -> Batch {
        let exec = &self.run.exec;
        let place = self.places[usize::try_from(exec.below(self.places.len() as u64)).expect("an index")];
        let (first, count) = (self.next, 1 + exec.below(4));
        let mut builder = BatchBuilder::new(Codec::None, 1_767_225_600_000);
        if let Some((id, epoch)) = self.identity {
            builder = builder.producer(id, epoch, self.sequence);
        }
        for number in first..first + count {
            let filling = match exec.below(20) {
                0 => exec.below(20_000),
                1..4 => exec.below(5_000),
                _ => exec.below(300),
            };
            let value = value(self.id, number, usize::try_from(filling).expect("small"));
            builder = builder.record(1_767_225_600_000, None, Some(&value));
            self.run.histories.borrow_mut().get_mut(&place).expect("it has one").note_sent(self.id, number);
        }
        self.next += count;
        self.sequence += i32::try_from(count).expect("small");
        Batch { place, bytes: builder.build(), first, count }
    }
}

/// A Produce request with one batch.
pub(super) fn request((topic, partition): SimPartition, batch: &Bytes, acks: i16) -> ProduceRequest {
    ProduceRequest { acks, ..request_for(&topic_name(topic), partition, batch, None) }
}

/// A request with acks=all.
pub(super) fn request_for(
    topic: &str,
    index: i32,
    batch: &Bytes,
    transactional_id: Option<Str>,
) -> ProduceRequest {
    let partition_data = vec![PartitionProduceData { index, records: Some(Records::from(batch.clone())) }];
    let topic = TopicProduceData { name: topic.into(), partition_data, ..TopicProduceData::default() };
    ProduceRequest { transactional_id, acks: -1, timeout_ms: 10_000, topic_data: vec![topic] }
}
