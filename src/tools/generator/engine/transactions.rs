//! Producers that run one transaction after the other: batches to some partitions, then the commit. This is a closed
//! loop, like an application that works through its input. Supports both forms of the protocol: brokers that add
//! partitions to transactions themselves and raise the epoch with each transaction (KIP-890), and brokers that need
//! AddPartitionsToTxn from the client.

use super::batch_pool::NewRecord;
use super::context::ThreadContext;
use super::producer::{add_sequence, nanos};
use crate::measure::Counts;
use crate::verify::RecordStamp;
use ringlog_admin::retry::{is_coordinator_unready, is_retriable};
use ringlog_base::{ErrorCode, SortedMap};
use ringlog_client::{BrokerConnection, ClientError, CoordinatorType, api, init_producer_id};
use ringlog_io::Runtime as _;
use ringlog_wire::batch::BatchHeaderFields;
use ringlog_wire::generated::add_partitions_to_txn_request::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic,
};
use ringlog_wire::generated::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use ringlog_wire::generated::{AddPartitionsToTxnResponse, EndTxnRequest, EndTxnResponse, ProduceResponse};
use ringlog_wire::{Records, Str};
use std::rc::Rc;
use std::time::Duration;

/// The first version of EndTxn whose response has the epoch of the next transaction (KIP-890).
const EPOCH_BUMP_FROM: i16 = 5;

/// The first version of Produce with which the broker adds partitions to transactions (KIP-890).
const BROKER_ADDS_PARTITIONS_FROM: i16 = 12;

/// Pause before a request is repeated after a transient error.
const RETRY_PAUSE: Duration = Duration::from_millis(1);

/// Pause before a producer restarts after a failed transaction.
const RESTART_PAUSE: Duration = Duration::from_millis(200);

/// Timeout of produce requests: how long the broker may wait for its replicas.
const PRODUCE_TIMEOUT_MS: i32 = 30_000;

/// Starts this thread's share of the producers.
pub(super) fn start(ctx: &Rc<ThreadContext>) {
    for nth in ctx.own_clients(ctx.load.producers, 0) {
        ctx.spawn_pending(async move |ctx| {
            while !ctx.is_over() {
                if let Err(error) = run_producer(ctx, nth).await {
                    ctx.leaders.refresh();
                    ctx.count_error(&error);
                    ctx.world.sleep(RESTART_PAUSE).await;
                }
            }
        });
    }
}

/// Runs a producer until the phase is over or a request fails. Its InitProducerId aborts any transaction that its
/// predecessor left open.
async fn run_producer(ctx: &ThreadContext, nth: u32) -> Result<(), ClientError> {
    let name = Str::from(format!("ringlog-load-{:08x}-{nth}", ctx.plan.run));
    let mut coordinator = ctx.client().coordinator(CoordinatorType::Transaction, &name).await?;
    let producer_id =
        retry_while_transient(ctx, async || init_producer_id(&mut coordinator, Some(&name)).await).await?;
    let mut producer = TransactionalProducer {
        ctx,
        name,
        producer_id,
        coordinator,
        connections: SortedMap::new(),
        sequences: vec![0; ctx.partitions.len()],
        last_partition: nth as usize,
        transactions: 0,
    };
    while !ctx.is_over() {
        ctx.attempt((ctx.now(), nth.into()), producer.run_transaction()).await?;
    }
    Ok(())
}

/// Repeats a request while it fails with a transient error, for example because the previous transaction is still being
/// completed.
async fn retry_while_transient<T>(
    ctx: &ThreadContext,
    mut ask: impl AsyncFnMut() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let until = ctx.now() + nanos(ctx.load.request_timeout);
    loop {
        match ask().await {
            Err(ClientError::Refused { code, .. }) if is_transient(code) && ctx.now() < until => {
                ctx.world.sleep(RETRY_PAUSE).await;
            }
            answer => return answer,
        }
    }
}

fn is_transient(code: i16) -> bool {
    // The request is repeated on the same connection, so a coordinator that has moved ends the retries.
    is_retriable(code) || is_coordinator_unready(code) && code != ErrorCode::NotCoordinator.code()
}

/// A transactional producer.
struct TransactionalProducer<'a> {
    ctx: &'a ThreadContext,
    name: Str,
    producer_id: (i64, i16),
    coordinator: BrokerConnection,
    /// Connections to partition leaders, by address.
    connections: SortedMap<String, BrokerConnection>,
    /// The next sequence number of each partition under the current epoch.
    sequences: Vec<i32>,
    /// The partition of the last batch. The next batch goes to the following partition.
    last_partition: usize,
    /// Number of transactions so far.
    transactions: u64,
}

impl TransactionalProducer<'_> {
    async fn run_transaction(&mut self) -> Result<(), ClientError> {
        let ctx = self.ctx;
        // Connect before the transaction begins, so that connection setup doesn't count in its latency.
        let count = ctx.partitions.len();
        for nth in 1..=(ctx.load.transaction_batches as usize).min(count) {
            self.connect((self.last_partition + nth) % count).await?;
        }
        let began = ctx.now();
        for _ in 0..ctx.load.transaction_batches {
            self.last_partition = (self.last_partition + 1) % ctx.partitions.len();
            self.produce(self.last_partition).await?;
        }
        self.transactions += 1;
        let every = u64::from(ctx.load.abort_every);
        let commit = every == 0 || !self.transactions.is_multiple_of(every);
        let asked = ctx.now();
        self.end_transaction(commit).await?;
        let now = ctx.now();
        let mut measures = ctx.measures.borrow_mut();
        let counts = &mut measures.counts;
        *(if commit { &mut counts.committed } else { &mut counts.aborted }) += 1;
        measures.service.saturating_record(now - asked);
        measures.ack.saturating_record(now - began);
        Ok(())
    }

    /// Connects to a partition's leader, unless there is a connection already. Returns the leader's address.
    async fn connect(&mut self, part: usize) -> Result<String, ClientError> {
        let ctx = self.ctx;
        let address = ctx.leaders.address(ctx.leaders.of(part)).unwrap_or_default();
        if !self.connections.contains_key(&address) {
            let connection =
                BrokerConnection::open(&ctx.world.shared(), &address, &ctx.connect_options).await?;
            self.connections.insert(address.clone(), connection);
        }
        Ok(address)
    }

    /// Sends one batch and waits for the response.
    async fn produce(&mut self, part: usize) -> Result<(), ClientError> {
        let ctx = self.ctx;
        let (topic, partition) = ctx.partitions[part];
        let address = self.connect(part).await?;
        let adds = self.connections[&address].versions().pick(api::PRODUCE, &address)?
            >= BROKER_ADDS_PARTITIONS_FROM
            && self.bumps_epoch()?;
        if !adds {
            self.add_partition(part).await?;
        }
        let (records, bytes, count) = self.batch(part);
        let request = ProduceRequest {
            transactional_id: Some(self.name.clone()),
            acks: -1,
            timeout_ms: PRODUCE_TIMEOUT_MS,
            topic_data: vec![TopicProduceData {
                name: ctx.topics[topic as usize].as_str().into(),
                partition_data: vec![PartitionProduceData { index: partition, records: Some(records) }],
                ..TopicProduceData::default()
            }],
        };
        let connection = self.connections.get_mut(&address).expect("the connection exists");
        retry_while_transient(ctx, async || {
            let answer: ProduceResponse = connection.call(api::PRODUCE, &request).await?;
            let answers = answer.responses.iter().flat_map(|topic| &topic.partition_responses);
            match answers.map(|answer| answer.error_code).find(|code| *code != 0) {
                None => Ok(()),
                Some(code) => Err(connection.refused(api::PRODUCE, "a transaction's batch", code, None)),
            }
        })
        .await?;
        self.sequences[part] = add_sequence(self.sequences[part], count);
        let mut measures = ctx.measures.borrow_mut();
        let Counts { sent, acked, .. } = &mut measures.counts;
        for flow in [sent, acked] {
            flow.records += count as u64;
            flow.bytes += bytes;
            flow.requests += 1;
        }
        Ok(())
    }

    /// Creates a full batch. Returns it with the size of its values and its number of records.
    fn batch(&self, part: usize) -> (Records, u64, usize) {
        let ctx = self.ctx;
        let now = ctx.now();
        let mut open = ctx.open_batch(now);
        loop {
            let sequence = self.transactions * 1000 + open.count() as u64;
            let stamp =
                RecordStamp { run: ctx.plan.run, producer: u32::MAX, sequence, due_ns: ctx.epoch_ns(now) };
            if ctx.batch_pool.push(&mut open, &NewRecord { stamp, key: ctx.draw_key(), due: None }) {
                break;
            }
        }
        let timestamp = ctx.timestamp(now);
        let (id, epoch) = self.producer_id;
        let producer = (id, epoch, self.sequences[part]);
        let stamp = BatchHeaderFields { timestamp, producer, transactional: true };
        let batch = ctx.batch_pool.seal(open, part, self.transactions, &stamp);
        (Records(batch.pieces().to_vec()), batch.value_bytes, batch.count)
    }

    /// Whether the producer epoch is raised with every transaction.
    fn bumps_epoch(&self) -> Result<bool, ClientError> {
        let coordinator = &self.coordinator;
        Ok(coordinator.versions().pick(api::END_TXN, coordinator.broker())? >= EPOCH_BUMP_FROM)
    }

    async fn add_partition(&mut self, part: usize) -> Result<(), ClientError> {
        let (topic, partition) = self.ctx.partitions[part];
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.name.clone(),
            v3_and_below_producer_id: self.producer_id.0,
            v3_and_below_producer_epoch: self.producer_id.1,
            v3_and_below_topics: vec![AddPartitionsToTxnTopic {
                name: self.ctx.topics[topic as usize].as_str().into(),
                partitions: vec![partition],
            }],
            ..AddPartitionsToTxnRequest::default()
        };
        let connection = &mut self.coordinator;
        retry_while_transient(self.ctx, async || {
            let answer: AddPartitionsToTxnResponse =
                connection.call(api::ADD_PARTITIONS_TO_TXN, &request).await?;
            let topics = answer.results_by_topic_v3_and_below.iter();
            let codes = topics.flat_map(|topic| &topic.results_by_partition);
            match codes.map(|result| result.partition_error_code).find(|code| *code != 0) {
                None => Ok(()),
                Some(code) => Err(connection.refused(
                    api::ADD_PARTITIONS_TO_TXN,
                    "a transaction's partition",
                    code,
                    None,
                )),
            }
        })
        .await
    }

    async fn end_transaction(&mut self, commit: bool) -> Result<(), ClientError> {
        let bumps_epoch = self.bumps_epoch()?;
        let request = EndTxnRequest {
            transactional_id: self.name.clone(),
            producer_id: self.producer_id.0,
            producer_epoch: self.producer_id.1,
            committed: commit,
        };
        let connection = &mut self.coordinator;
        let answer = retry_while_transient(self.ctx, async || {
            let answer: EndTxnResponse = connection.call(api::END_TXN, &request).await?;
            match answer.error_code {
                0 => Ok(answer),
                code => Err(connection.refused(api::END_TXN, "the end of a transaction", code, None)),
            }
        })
        .await?;
        if bumps_epoch {
            self.producer_id = (answer.producer_id, answer.producer_epoch);
            self.sequences.fill(0);
        }
        Ok(())
    }
}
