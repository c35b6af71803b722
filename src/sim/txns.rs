//! Simulated transactional producers of both protocol versions. They write to several partitions and commit offsets.
//! Some are slow, vanish, continue as zombies after they were replaced, or have batches that arrive late. The broker
//! crashes meanwhile.
//!
//! Everything that a transaction writes contains the transaction's number. Consumers can therefore check that each
//! transaction is visible as a whole or not at all.

use super::client::{
    ADD_OFFSETS_TO_TXN, ADD_PARTITIONS_TO_TXN, Call, Client, END_TXN, END_TXN_V2, FIND_COORDINATOR,
    INIT_PRODUCER_ID, PRODUCE, PRODUCE_TXN_V1, TXN_OFFSET_COMMIT, TXN_OFFSET_COMMIT_V2, init_request,
};
use super::producer::request_for;
use super::progress::Work;
use super::txn_history::{OFFSETS_GROUP, TOPIC, value};
use super::workload::SimRun;
use ringlog_base::{ErrorCode, ProducerEpoch, ProducerId, SortedMap, SortedSet};
use ringlog_txn::call::ProducerIdentity;
use ringlog_wire::Str;
use ringlog_wire::batch::{BatchBuilder, Codec};
use ringlog_wire::generated::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use ringlog_wire::generated::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use ringlog_wire::generated::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    EndTxnRequest, EndTxnResponse, FindCoordinatorRequest, FindCoordinatorResponse, InitProducerIdResponse,
    ProduceRequest, ProduceResponse, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};
use std::rc::Rc;
use std::time::Duration;

/// Tolerance for comparisons of times. Some clocks only count whole milliseconds.
const TICK: Duration = Duration::from_millis(2);

/// The timestamp of all records.
const TIME: i64 = 1_767_225_600_000;

/// Whether a broker may return this error at any time: the leader or coordinator has moved or isn't ready, a
/// transaction is still being ended, or a disk failed.
pub(super) fn is_retriable(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::CoordinatorLoadInProgress
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::NotCoordinator
            | ErrorCode::ConcurrentTransactions
            | ErrorCode::NotEnoughReplicas
            | ErrorCode::NotLeaderOrFollower
            | ErrorCode::UnknownTopicOrPartition
            | ErrorCode::KafkaStorageError
    )
}

/// Whether this error may mean that the producer was fenced, or that the coordinator aborted its transaction.
fn is_fenced(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::ProducerFenced
            | ErrorCode::InvalidProducerEpoch
            | ErrorCode::InvalidTxnState
            | ErrorCode::TransactionAbortable
            | ErrorCode::InvalidProducerIdMapping
            | ErrorCode::OutOfOrderSequenceNumber
    )
}

/// Returns `None` if the producer has to give up its transaction.
fn check_error(what: Call, code: i16) -> Option<()> {
    match ErrorCode::from_code(code).expect("a code of the protocol") {
        ErrorCode::None => Some(()),
        error if is_retriable(error) || is_fenced(error) => None,
        error => panic!("a transactional producer's {what:?} fails with {error}"),
    }
}

/// One incarnation of the producer of a transactional ID.
struct Producer {
    run: Rc<SimRun>,
    number: u64,
    incarnation: u64,
    /// Whether the producer uses transactions v2: the broker adds partitions, and every transaction bumps the epoch
    /// (KIP-890).
    is_txn_v2: bool,
    identity: ProducerIdentity,
    sequences: SortedMap<i32, i32>,
    /// The number of the attempt that made this incarnation the current producer.
    attempt: u64,
    timeout: Duration,
    /// The earliest time at which the transaction may time out.
    timeout_from: Duration,
    /// Whether the producer sends its requests without pauses, as most programs do.
    eager: bool,
}

/// Runs incarnations of one transactional ID until the run ends. Some incarnations continue as zombies beside their
/// successor.
pub(super) async fn run_producer(run: Rc<SimRun>, number: u64) {
    while run.progress.needs(Work::Transaction) {
        let is_txn_v2 = run.exec.chance(50);
        let begun = start_producer(&run, number, is_txn_v2).await;
        let Some((client, producer)) = begun else {
            run.exec.sleep(run.exec.micros(0, 5_000)).await;
            continue;
        };
        if run.exec.chance(30) {
            run.spawn(producer.work(client));
            run.exec.sleep(run.exec.micros(0, 60_000)).await;
        } else {
            producer.work(client).await;
        }
    }
}

/// Becomes the current producer of a transactional ID.
async fn start_producer(run: &Rc<SimRun>, number: u64, is_txn_v2: bool) -> Option<(Client, Producer)> {
    let client = run.client().await;
    find_coordinator(&client, 1, &id(number)).await?;
    let incarnation = run.txn_history.borrow_mut().next_incarnation();
    let attempt = run.txn_history.borrow_mut().start_attempt(number);
    let timeout_ms = 10 + run.exec.below(400);
    let request = init_request(Some(id(number)), i32::try_from(timeout_ms).expect("small"));
    let answer: InitProducerIdResponse = client.call(INIT_PRODUCER_ID, &request).await?;
    check_error(INIT_PRODUCER_ID, answer.error_code)?;
    let identity = identity(answer.producer_id, answer.producer_epoch);
    run.txn_history.borrow_mut().set_identity(number, incarnation, identity);
    let producer = Producer {
        run: run.clone(),
        number,
        incarnation,
        is_txn_v2,
        identity,
        sequences: SortedMap::new(),
        attempt,
        timeout: Duration::from_millis(timeout_ms),
        timeout_from: Duration::ZERO,
        eager: run.exec.chance(50),
    };
    Some((client, producer))
}

/// Ends any open transaction of a transactional ID by replacing its producer. No transaction may stay open at the end
/// of a run.
pub(super) async fn end_open_transaction(run: &Rc<SimRun>, number: u64) {
    while start_producer(run, number, false).await.is_none() {
        run.exec.sleep(run.exec.micros(0, 5_000)).await;
    }
}

/// Looks up a coordinator. `None` if it doesn't exist yet; the first lookup makes the broker create it.
pub(super) async fn find_coordinator(client: &Client, key_type: i8, key: &Str) -> Option<()> {
    let request = FindCoordinatorRequest { key: key.clone(), key_type, ..Default::default() };
    let answer: FindCoordinatorResponse = client.call(FIND_COORDINATOR, &request).await?;
    check_error(FIND_COORDINATOR, answer.error_code)
}

fn id(number: u64) -> Str {
    format!("txn-{number}").into()
}

fn identity(id: i64, epoch: i16) -> ProducerIdentity {
    ProducerIdentity { id: ProducerId(id), epoch: ProducerEpoch(epoch) }
}

impl Producer {
    async fn work(mut self, mut client: Client) {
        for _ in 0..1 + self.run.exec.below(6) {
            if !self.run.progress.needs(Work::Transaction) || self.transact(&client).await.is_none() {
                return;
            }
            if self.run.exec.chance(10) {
                client = self.run.client().await;
            }
        }
    }

    /// Returns `None` if the producer has to give up its transaction. The latest incarnation can lose its transaction
    /// only to a timeout.
    fn check_error(&self, what: Call, code: i16) -> Option<()> {
        let error = ErrorCode::from_code(code).expect("a code of the protocol");
        let last = self.run.txn_history.borrow().is_last_attempt(self.number, self.attempt);
        let blameless = last && self.run.exec.now() < self.timeout_from;
        assert!(!(blameless && is_fenced(error)), "{what:?} fails with {error} for no reason");
        check_error(what, code)
    }

    /// Runs one transaction. Returns `None` if this incarnation is over.
    async fn transact(&mut self, client: &Client) -> Option<()> {
        let exec = self.run.exec.clone();
        self.timeout_from = exec.now() + self.timeout.saturating_sub(TICK);
        let partitions = self.run.txn_history.borrow().partitions();
        let mut places = SortedSet::new();
        for _ in 0..1 + exec.below(3) {
            places.insert(i32::try_from(exec.below(partitions.unsigned_abs().into())).expect("few"));
        }
        let offsets = exec.chance(50);
        let transaction = self.run.txn_history.borrow_mut().add_transaction(self.number, &places, offsets);
        if !self.is_txn_v2 {
            self.add_partitions(client, &places).await?;
        }
        self.pause().await;
        for place in &places {
            self.produce(client, transaction, *place).await?;
        }
        self.pause().await;
        if offsets {
            self.commit_offset(client, transaction).await?;
        }
        if exec.chance(10) {
            // The producer vanishes. Its transaction times out, or the next incarnation ends it.
            return None;
        }
        self.pause().await;
        let commit = exec.chance(60);
        if !commit && exec.chance(30) {
            self.abort_before_a_late_batch(client, transaction, &places).await?;
        } else {
            self.end(client, transaction, commit).await?;
        }
        Some(())
    }

    /// Most producers are fast. Some are so slow that their transactions time out.
    async fn pause(&self) {
        let exec = &self.run.exec;
        let slow = exec.chance(5);
        if self.eager && !slow {
            return;
        }
        let longest = if slow { 500_000 } else { 2_000 };
        exec.sleep(exec.micros(0, longest)).await;
    }

    async fn add_partitions(&self, client: &Client, places: &SortedSet<i32>) -> Option<()> {
        let topic =
            AddPartitionsToTxnTopic { name: TOPIC.into(), partitions: places.iter().copied().collect() };
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: id(self.number),
            v3_and_below_producer_id: self.identity.id.0,
            v3_and_below_producer_epoch: self.identity.epoch.0,
            v3_and_below_topics: vec![topic],
            ..Default::default()
        };
        loop {
            let answer: AddPartitionsToTxnResponse = client.call(ADD_PARTITIONS_TO_TXN, &request).await?;
            let errors =
                answer.results_by_topic_v3_and_below.iter().flat_map(|topic| &topic.results_by_partition);
            let code = errors.map(|result| result.partition_error_code).find(|code| *code != 0).unwrap_or(0);
            if code != ErrorCode::ConcurrentTransactions.code() {
                return self.check_error(ADD_PARTITIONS_TO_TXN, code);
            }
            self.run.exec.sleep(self.run.exec.micros(0, 2_000)).await;
        }
    }

    fn batch(&mut self, transaction: u64, place: i32) -> ProduceRequest {
        let sequence = self.sequences.entry(place).or_default();
        let count = 1 + self.run.exec.below(3);
        let mut builder = BatchBuilder::new(Codec::None, TIME).attributes(1 << 4);
        builder = builder.producer(self.identity.id.0, self.identity.epoch.0, *sequence);
        for index in 0..count {
            let filling = usize::try_from(self.run.exec.below(400)).expect("small");
            builder = builder.record(TIME, None, Some(&value(transaction, index, filling)));
        }
        *sequence += i32::try_from(count).expect("small");
        self.run.txn_history.borrow_mut().add_batch(transaction, place, count);
        request_for(TOPIC, place, &builder.build(), Some(id(self.number)))
    }

    fn produce_call(&self) -> Call {
        if self.is_txn_v2 { PRODUCE } else { PRODUCE_TXN_V1 }
    }

    async fn produce(&mut self, client: &Client, transaction: u64, place: i32) -> Option<()> {
        let (call, request) = (self.produce_call(), self.batch(transaction, place));
        let answer: ProduceResponse = client.call(call, &request).await?;
        self.check_error(call, answer.responses[0].partition_responses[0].error_code)
    }

    async fn commit_offset(&self, client: &Client, transaction: u64) -> Option<()> {
        let group: Str = OFFSETS_GROUP.into();
        if !self.is_txn_v2 {
            let request = AddOffsetsToTxnRequest {
                transactional_id: id(self.number),
                producer_id: self.identity.id.0,
                producer_epoch: self.identity.epoch.0,
                group_id: group.clone(),
            };
            let answer: AddOffsetsToTxnResponse = client.call(ADD_OFFSETS_TO_TXN, &request).await?;
            self.check_error(ADD_OFFSETS_TO_TXN, answer.error_code)?;
        }
        find_coordinator(client, 0, &group).await?;
        let partition = TxnOffsetCommitRequestPartition {
            partition_index: self.run.txn_history.borrow().offset_partition(self.number),
            committed_offset: transaction.cast_signed(),
            ..Default::default()
        };
        let request = TxnOffsetCommitRequest {
            transactional_id: id(self.number),
            group_id: group,
            producer_id: self.identity.id.0,
            producer_epoch: self.identity.epoch.0,
            generation_id_or_member_epoch: -1,
            topics: vec![TxnOffsetCommitRequestTopic {
                name: TOPIC.into(),
                partitions: vec![partition],
                ..Default::default()
            }],
            ..Default::default()
        };
        let call = if self.is_txn_v2 { TXN_OFFSET_COMMIT_V2 } else { TXN_OFFSET_COMMIT };
        let answer: TxnOffsetCommitResponse = client.call(call, &request).await?;
        self.check_error(call, answer.topics[0].partitions[0].error_code)
    }

    fn end_request(&self, commit: bool) -> (Call, EndTxnRequest) {
        let request = EndTxnRequest {
            transactional_id: id(self.number),
            producer_id: self.identity.id.0,
            producer_epoch: self.identity.epoch.0,
            committed: commit,
        };
        (if self.is_txn_v2 { END_TXN_V2 } else { END_TXN }, request)
    }

    /// Ends the transaction. If the response is lost, the request is sent again.
    async fn end(&mut self, client: &Client, transaction: u64, commit: bool) -> Option<()> {
        let (call, request) = self.end_request(commit);
        let mut again = None;
        loop {
            let client = again.as_ref().unwrap_or(client);
            let current = self.run.txn_history.borrow().is_current(self.number, self.incarnation);
            self.run.txn_history.borrow_mut().note_end_requested(transaction, commit);
            let answer: Option<EndTxnResponse> = client.call(call, &request).await;
            match answer.map(|answer| (answer.error_code, answer)) {
                Some((0, answer)) => {
                    assert!(current, "transaction {transaction}: a zombie was allowed to end it");
                    self.run.txn_history.borrow_mut().note_end_acknowledged(transaction, commit);
                    self.run.progress.note(Work::Transaction, commit.into());
                    if self.is_txn_v2 {
                        self.identity = identity(answer.producer_id, answer.producer_epoch);
                        self.sequences = SortedMap::new();
                    }
                    return Some(());
                }
                Some((code, _)) if ErrorCode::from_code(code).is_some_and(is_retriable) => {}
                Some((code, _)) => return self.check_error(call, code),
                None if self.run.progress.are_faults_over() => return None,
                None => again = Some(self.run.client().await),
            }
            self.run.exec.sleep(self.run.exec.micros(0, 5_000)).await;
        }
    }

    /// Aborts the transaction while one of its batches is still on its way over another connection.
    async fn abort_before_a_late_batch(
        &mut self,
        client: &Client,
        transaction: u64,
        places: &SortedSet<i32>,
    ) -> Option<()> {
        let late = self.run.client().await;
        let place = *places.first().expect("it wrote somewhere");
        let (call, request) = (self.produce_call(), self.batch(transaction, place));
        let delay = self.run.exec.micros(0, 10_000);
        let exec = self.run.exec.clone();
        self.run.spawn(async move {
            exec.sleep(delay).await;
            let answer: Option<ProduceResponse> = late.call(call, &request).await;
            if let Some(answer) = answer {
                let _ = check_error(call, answer.responses[0].partition_responses[0].error_code);
            }
        });
        self.end(client, transaction, false).await?;
        // The outcome of the late batch is unknown, so the producer needs a new epoch before it sends more.
        None
    }
}
