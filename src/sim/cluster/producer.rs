//! A producer of a cluster. It sends to the current leader. An idempotent producer with acks=all resends unacknowledged
//! batches in order, across any change of leaders. A producer with acks=1 sends each batch once, and may lose records
//! that only a former leader had.

use super::Cluster;
use super::router::Router;
use crate::broker::SimNode;
use crate::client::{Client, INIT_PRODUCER_ID, PRODUCE, init_request};
use crate::history::value;
use crate::producer::request;
use crate::workload::SimPartition;
use bytes::Bytes;
use ringlog_base::Offset;
use ringlog_wire::batch::{BatchBuilder, Codec};
use ringlog_wire::generated::init_producer_id_response::InitProducerIdResponse;
use ringlog_wire::generated::produce_response::{PartitionProduceResponse, ProduceResponse};
use std::collections::VecDeque;
use std::rc::Rc;

/// Maximum number of batches in flight on one connection.
const PIPELINE: u64 = 4;

struct Batch {
    bytes: Bytes,
    first: u64,
    count: u64,
}

/// The result of sending a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SendResult {
    /// The batch is in the log.
    Appended,
    /// The batch must be sent again, to the same leader or a new leader.
    Retry,
}

pub(super) struct Producer {
    cluster: Rc<Cluster>,
    router: Router,
    id: u32,
    place: SimPartition,
    /// Whether the producer is idempotent and uses acks=all.
    idempotent: bool,
    identity: Option<(i64, i16)>,
    sequence: i32,
    next: u64,
    unanswered: VecDeque<Batch>,
}

impl Producer {
    pub(super) fn new(cluster: Rc<Cluster>, id: u32, place: SimPartition) -> Self {
        // The first producer is always idempotent, because a run without durability guarantees would prove nothing.
        let idempotent = id == 0 || cluster.exec.chance(65);
        let router = Router::new(cluster.clone());
        Producer {
            cluster,
            router,
            id,
            place,
            idempotent,
            identity: None,
            sequence: 0,
            next: 0,
            unanswered: VecDeque::new(),
        }
    }

    /// Sends until the run ends, with random pauses of at most `pause_max_us` microseconds.
    pub(super) async fn run(mut self, pause_max_us: u64) {
        while !self.done() {
            let Some(client) = self.router.leader(self.place).await else {
                self.cluster.pause().await;
                continue;
            };
            let went_well = self.init_producer_id(&client).await && self.exchange(&client).await;
            if !went_well {
                self.router.forget_leader(self.place, true);
                self.cluster.pause().await;
            }
            self.cluster.exec.sleep(self.cluster.exec.micros(0, pause_max_us)).await;
        }
    }

    /// Gets a producer ID now, which may take a change of the metadata.
    pub(super) async fn with_id(mut self) -> Self {
        self.idempotent = true;
        let client = self.router.leader(self.place).await.expect("the cluster is healthy");
        assert!(self.init_producer_id(&client).await, "the cluster is healthy");
        self
    }

    /// Sends one batch, and returns when it is acknowledged.
    pub(super) async fn send_one(mut self) {
        self.idempotent = true;
        let mut sent = false;
        while !sent || !self.unanswered.is_empty() {
            let leader = self.router.leader(self.place).await;
            if let Some(client) = leader
                && self.init_producer_id(&client).await
            {
                if !sent {
                    let batch = self.fill();
                    self.unanswered.push_back(batch);
                    sent = true;
                }
                if self.exchange(&client).await {
                    continue;
                }
            }
            self.router.forget_leader(self.place, true);
            self.cluster.pause().await;
        }
    }

    /// Sends one batch to a node, even if it isn't the leader. Returns the error code.
    pub(super) async fn send_to(mut self, node: &SimNode) -> i16 {
        let client = Client::new(&self.cluster.exec, node.connect().expect("it serves"));
        let batch = self.fill();
        client.send(PRODUCE, &request(self.place, &batch.bytes, -1));
        let answer: Option<ProduceResponse> = client.answer(PRODUCE).await;
        answer.expect("the connection is open").responses[0].partition_responses[0].error_code
    }

    fn done(&self) -> bool {
        self.cluster.ending.get() && self.unanswered.is_empty()
    }

    async fn init_producer_id(&mut self, client: &Client) -> bool {
        if !self.idempotent || self.identity.is_some() {
            return true;
        }
        let request = init_request(None, 60_000);
        let answer: Option<InitProducerIdResponse> = client.call(INIT_PRODUCER_ID, &request).await;
        let Some(answer) = answer else { return false };
        self.identity = (answer.error_code == 0).then_some((answer.producer_id, answer.producer_epoch));
        // Producer IDs come from the active controller, and no controller may be active at the moment.
        assert!(matches!(answer.error_code, 0 | 7 | 14 | 15), "no producer id: error {}", answer.error_code);
        self.identity.is_some()
    }

    /// Sends unacknowledged and new batches, and processes the responses. Returns false if the producer has to look for
    /// the leader again.
    async fn exchange(&mut self, client: &Client) -> bool {
        let wanted = 1 + usize::try_from(self.cluster.exec.below(PIPELINE)).expect("small");
        while self.unanswered.len() < wanted && !self.cluster.ending.get() {
            let batch = self.fill();
            self.unanswered.push_back(batch);
        }
        let acks = if self.idempotent { -1 } else { 1 };
        let sent = self.unanswered.len();
        for batch in &self.unanswered {
            client.send(PRODUCE, &request(self.place, &batch.bytes, acks));
        }
        let mut in_order = true;
        for _ in 0..sent {
            let answer = client.answer::<ProduceResponse>(PRODUCE).await;
            let Some(answer) = answer else {
                in_order = false;
                if !self.idempotent {
                    self.abandon();
                }
                break;
            };
            let answer = &answer.responses[0].partition_responses[0];
            assert_ne!(answer.error_code, 45, "librdkafka would raise its epoch, and repeat records");
            // When a batch must be sent again, all later batches are sent again too.
            in_order = in_order && self.take(answer) == SendResult::Appended;
        }
        if !self.idempotent {
            self.unanswered.clear();
        }
        in_order
    }

    /// A request that has timed out may wait in the network. Only sequence numbers would keep it from arriving late.
    fn abandon(&self) {
        let mut histories = self.cluster.histories.borrow_mut();
        let history = histories.get_mut(&self.place).expect("every partition has a history");
        for number in self.unanswered.iter().flat_map(|batch| batch.first..batch.first + batch.count) {
            history.note_abandoned(self.id, number);
        }
    }

    /// Processes the response to the oldest batch.
    fn take(&mut self, answer: &PartitionProduceResponse) -> SendResult {
        let batch = self.unanswered.front().expect("an answer to something sent");
        match answer.error_code {
            0 if self.idempotent => {
                assert!(answer.base_offset >= 0, "what is acknowledged has an offset");
                let mut histories = self.cluster.histories.borrow_mut();
                let history = histories.get_mut(&self.place).expect("every partition has a history");
                for n in 0..batch.count {
                    let offset = answer.base_offset + Offset::try_from(n).expect("small");
                    history.acknowledge(offset, self.id, batch.first + n);
                }
            }
            // DUPLICATE_SEQUENCE_NUMBER (46): the batch is in the log, but older than the five that the broker
            // remembers.
            0 | 46 => {}
            // Unknown topic or leader, timeout, too few in-sync replicas, failed disk, or another leader epoch.
            3 | 5 | 6 | 7 | 19 | 20 | 56 | 74 | 75 => return SendResult::Retry,
            error => {
                panic!("producer {}: the batch of {} was rejected with error {error}", self.id, batch.first)
            }
        }
        self.unanswered.pop_front();
        SendResult::Appended
    }

    fn fill(&mut self) -> Batch {
        let exec = &self.cluster.exec;
        let (first, count) = (self.next, 1 + exec.below(4));
        let mut builder = BatchBuilder::new(Codec::None, 1_767_225_600_000);
        if let Some((id, epoch)) = self.identity {
            builder = builder.producer(id, epoch, self.sequence);
        }
        for number in first..first + count {
            let filling = if exec.chance(10) { exec.below(9_000) } else { exec.below(300) };
            let value = value(self.id, number, usize::try_from(filling).expect("small"));
            builder = builder.record(1_767_225_600_000, None, Some(&value));
            self.cluster
                .histories
                .borrow_mut()
                .get_mut(&self.place)
                .expect("it has one")
                .note_sent(self.id, number);
        }
        self.next += count;
        self.sequence += i32::try_from(count).expect("small");
        Batch { bytes: builder.build(), first, count }
    }
}
