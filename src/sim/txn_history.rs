//! Records what transactional producers did and what consumers saw of it, and checks that both agree.

use super::client::{Client, OFFSET_FETCH};
use super::committed::committed_records;
use super::txns::{end_open_transaction, find_coordinator};
use super::workload::SimRun;
use ringlog_base::{ErrorCode, Offset, ProducerEpoch, ProducerId, SortedMap, SortedSet};
use ringlog_txn::call::ProducerIdentity;
use ringlog_wire::generated::fetch_response::PartitionData;
use ringlog_wire::generated::offset_fetch_request::OffsetFetchRequestTopic;
use ringlog_wire::generated::{OffsetFetchRequest, OffsetFetchResponse};
use std::rc::Rc;

/// The topic that transactions write to, and the group whose offsets they commit.
pub(super) const TOPIC: &str = "ledger";
pub(super) const OFFSETS_GROUP: &str = "ledger";

/// The value of a record: transaction, index in the batch, and filler bytes.
pub(super) fn value(transaction: u64, index: u64, filling: usize) -> Vec<u8> {
    let mut value = transaction.to_be_bytes().to_vec();
    value.extend(index.to_be_bytes());
    value.extend(vec![7; filling]);
    value
}

/// What is known about the end of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TxnEnd {
    /// No commit was requested, so none of its records may be visible.
    CommitNotRequested,
    /// A commit was requested. The outcome is unknown.
    CommitRequested,
    /// The commit was acknowledged.
    Committed,
    /// The abort was acknowledged.
    Aborted,
}

#[derive(Debug)]
struct Transaction {
    producer: u64,
    /// The partitions that the transaction writes to, each with the record counts of its batches.
    batches: SortedMap<i32, Vec<u64>>,
    offsets: bool,
    end: TxnEnd,
}

/// What is known about all transactions of a run.
#[derive(Debug, Default)]
pub struct TxnHistory {
    partitions: i32,
    transactions: Vec<Transaction>,
    incarnations: u64,
    /// Number of attempts to become the producer of a transactional ID.
    attempts: SortedMap<u64, u64>,
    /// The current incarnation of each transactional ID, with its producer ID and epoch.
    current: SortedMap<u64, ((ProducerId, ProducerEpoch), u64)>,
    /// The transactions of records that read_committed consumers saw, by partition and offset.
    seen: SortedMap<(i32, Offset), u64>,
    /// The highest last stable offset that was seen, by partition.
    stable: SortedMap<i32, Offset>,
    ends_requested: usize,
}

impl TxnHistory {
    pub(super) fn set_partitions(&mut self, partitions: i32) {
        self.partitions = partitions;
    }

    pub(super) fn partitions(&self) -> i32 {
        self.partitions
    }

    /// The partition for which a producer commits its offsets.
    pub(super) fn offset_partition(&self, producer: u64) -> i32 {
        i32::try_from(producer).expect("few") % self.partitions
    }

    pub(super) fn next_incarnation(&mut self) -> u64 {
        self.incarnations += 1;
        self.incarnations
    }

    /// Records an attempt to become the producer of a transactional ID, which fences the current producer. Returns the
    /// attempt's number.
    pub(super) fn start_attempt(&mut self, producer: u64) -> u64 {
        let tries = self.attempts.entry(producer).or_default();
        *tries += 1;
        *tries
    }

    /// Whether `number` is the latest attempt to become the producer of this transactional ID.
    pub(super) fn is_last_attempt(&self, producer: u64, number: u64) -> bool {
        self.attempts.get(&producer) == Some(&number)
    }

    /// Records the producer ID and epoch that an incarnation received. Replies may arrive out of order, so the higher
    /// ID or epoch counts as later.
    pub(super) fn set_identity(&mut self, producer: u64, incarnation: u64, identity: ProducerIdentity) {
        let received = ((identity.id, identity.epoch), incarnation);
        let entry = self.current.entry(producer).or_insert(received);
        *entry = (*entry).max(received);
    }

    pub(super) fn is_current(&self, producer: u64, incarnation: u64) -> bool {
        self.current.get(&producer).is_some_and(|(_, current)| *current == incarnation)
    }

    pub(super) fn add_transaction(&mut self, producer: u64, places: &SortedSet<i32>, offsets: bool) -> u64 {
        let batches = places.iter().map(|place| (*place, Vec::new())).collect();
        self.transactions.push(Transaction { producer, batches, offsets, end: TxnEnd::CommitNotRequested });
        self.transactions.len() as u64 - 1
    }

    fn of(&mut self, transaction: u64) -> &mut Transaction {
        &mut self.transactions[usize::try_from(transaction).expect("an index")]
    }

    pub(super) fn add_batch(&mut self, transaction: u64, place: i32, count: u64) {
        self.of(transaction).batches.get_mut(&place).expect("it writes there").push(count);
    }

    pub(super) fn ends_requested(&self) -> usize {
        self.ends_requested
    }

    pub(super) fn note_end_requested(&mut self, transaction: u64, commit: bool) {
        self.ends_requested += 1;
        if commit {
            self.of(transaction).end = TxnEnd::CommitRequested;
        }
    }

    pub(super) fn note_end_acknowledged(&mut self, transaction: u64, commit: bool) {
        self.of(transaction).end = if commit { TxnEnd::Committed } else { TxnEnd::Aborted };
    }

    /// Checks a record that a read_committed consumer saw, and adds it to the history.
    fn check_record(&mut self, place: i32, offset: Offset, bytes: &[u8]) {
        let transaction = u64::from_be_bytes(*bytes.first_chunk().expect("a value has its transaction"));
        let end = self.of(transaction).end;
        assert!(
            matches!(end, TxnEnd::CommitRequested | TxnEnd::Committed),
            "transaction {transaction} is shown at {offset} of partition {place}, but is {end:?}"
        );
        let before = self.seen.insert((place, offset), transaction);
        assert!(
            before.is_none_or(|before| before == transaction),
            "offset {offset} changed under its readers"
        );
    }

    fn check_last_stable_offset(&mut self, place: i32, data: &PartitionData) {
        assert!(data.last_stable_offset <= data.high_watermark, "stable beyond the high watermark");
        let known = self.stable.entry(place).or_insert(0);
        let now = data.last_stable_offset;
        assert!(now >= *known, "partition {place} was stable to {known}, now to {now}");
        *known = now;
    }

    /// Processes the result of a fetch as clients do (`docs/internals/kafka-behaviour.md`, row 72), skipping aborted
    /// transactions. Returns the position of the next fetch.
    fn check_fetch(&mut self, place: i32, position: Offset, data: &PartitionData) -> Offset {
        self.check_last_stable_offset(place, data);
        let mut next = position;
        for (meta, records) in committed_records(data) {
            assert!(meta.base_offset < data.last_stable_offset, "a batch is below the last stable offset");
            next = next.max(meta.last_offset() + 1);
            for record in records.into_iter().filter(|record| record.offset >= position) {
                self.check_record(place, record.offset, &record.value.expect("every record has a value"));
            }
        }
        next
    }

    /// Checks the records of a complete read against `earlier` reads and the committed offsets. Every transaction must
    /// be visible as a whole or not at all.
    fn check(&self, earlier: &SortedMap<(i32, Offset), u64>, offsets: &SortedMap<i32, i64>) {
        for (place, transaction) in earlier {
            assert_eq!(self.seen.get(place), Some(transaction), "what was seen at {place:?} is gone");
        }
        let mut records: SortedMap<u64, SortedMap<i32, u64>> = SortedMap::new();
        for ((place, _), transaction) in &self.seen {
            *records.entry(*transaction).or_default().entry(*place).or_default() += 1;
        }
        let mut newest: SortedMap<i32, i64> = SortedMap::new();
        for (number, transaction) in (0u64..).zip(&self.transactions) {
            let Transaction { batches, end, producer, offsets } = transaction;
            let written = batches.iter().map(|(place, counts)| (*place, counts.iter().sum())).collect();
            match records.get(&number) {
                None => {
                    assert_ne!(*end, TxnEnd::Committed, "transaction {number} was committed, but isn't there")
                }
                Some(found) => assert_eq!(*found, written, "transaction {number} ({end:?}) is partly there"),
            }
            if *offsets && records.contains_key(&number) {
                newest.insert(self.offset_partition(*producer), number.cast_signed());
            }
        }
        // Producers may commit offsets for the same partition. Their transactions overlap, so either may have committed
        // last.
        for (slot, newest) in newest {
            let found = offsets.get(&slot).copied().unwrap_or(-1);
            let alone =
                self.current.keys().filter(|producer| self.offset_partition(**producer) == slot).count() == 1;
            let fits = if alone { found == newest } else { found >= 0 };
            assert!(fits, "slot {slot} is at {found}, the last visible transaction is {newest}");
        }
        for (slot, offset) in offsets.iter().filter(|(_, offset)| **offset >= 0) {
            let counts = records.contains_key(&offset.unsigned_abs());
            assert!(counts, "slot {slot} is at {offset}, of a transaction that isn't visible");
        }
    }
}

async fn fetch(run: &SimRun, client: &Client, place: i32, position: Offset) -> Option<PartitionData> {
    let data = run.fetch_committed(client, TOPIC, place, position).await?;
    // The topic may not be known yet, or the disk may have failed.
    assert!(matches!(data.error_code, 0 | 3 | 6 | 56), "fetch at {position}: error {}", data.error_code);
    (data.error_code == 0).then_some(data)
}

/// Reads committed records as they arrive, across crashes. Sometimes goes back to an earlier position.
pub(super) async fn read(run: Rc<SimRun>, place: i32) {
    let mut position = 0;
    while !run.progress.are_faults_over() {
        let client = run.client().await;
        while !run.progress.are_faults_over() {
            let Some(data) = fetch(&run, &client, place, position).await else { break };
            position = run.txn_history.borrow_mut().check_fetch(place, position, &data);
            if run.exec.chance(5) {
                position = i64::try_from(run.exec.below(position.unsigned_abs() + 1)).expect("small");
            }
        }
        run.exec.sleep(run.exec.micros(0, 3000)).await;
    }
}

/// Fetches the committed offsets, without those that a pending transaction may change.
async fn offsets(run: &SimRun) -> Option<SortedMap<i32, i64>> {
    let client = run.client().await;
    find_coordinator(&client, 0, &OFFSETS_GROUP.into()).await?;
    let partition_indexes = (0..run.txn_history.borrow().partitions()).collect();
    let request = OffsetFetchRequest {
        group_id: OFFSETS_GROUP.into(),
        topics: Some(vec![OffsetFetchRequestTopic { name: TOPIC.into(), partition_indexes }]),
        require_stable: true,
        ..Default::default()
    };
    let answer: OffsetFetchResponse = client.call(OFFSET_FETCH, &request).await?;
    let partitions = &answer.topics.first()?.partitions;
    let unstable = ErrorCode::UnstableOffsetCommit.code();
    let told = partitions.iter().filter(|partition| partition.error_code != unstable);
    let told: SortedMap<i32, i64> =
        told.map(|partition| (partition.partition_index, partition.committed_offset)).collect();
    Some(told)
}

/// Fetches offsets from time to time. No offset may come from a transaction whose commit wasn't requested.
pub(super) async fn check_offsets(run: Rc<SimRun>) {
    while !run.progress.are_faults_over() {
        if let Some(told) = offsets(&run).await {
            let mut txn_history = run.txn_history.borrow_mut();
            for (slot, offset) in told.into_iter().filter(|(_, offset)| *offset >= 0) {
                let end = txn_history.of(offset.unsigned_abs()).end;
                assert!(
                    matches!(end, TxnEnd::CommitRequested | TxnEnd::Committed),
                    "slot {slot} is at {offset}, of a transaction that is {end:?}"
                );
            }
        }
        run.exec.sleep(run.exec.micros(0, 10_000)).await;
    }
}

/// Ends all transactions, reads everything and checks it.
pub(super) async fn check_at_end(run: &Rc<SimRun>, producers: u64) {
    for number in 0..producers {
        end_open_transaction(run, number).await;
    }
    let partitions = run.txn_history.borrow().partitions();
    let earlier = std::mem::take(&mut run.txn_history.borrow_mut().seen);
    for place in 0..partitions {
        let mut position = 0;
        let client = run.client().await;
        // Read to the end of the log, which is possible only if no transaction stays open forever.
        loop {
            if let Some(data) = fetch(run, &client, place, position).await {
                position = run.txn_history.borrow_mut().check_fetch(place, position, &data);
                if position >= data.high_watermark {
                    break;
                }
            }
            run.exec.sleep(run.exec.micros(0, 1_000)).await;
        }
    }
    let told = loop {
        match offsets(run).await {
            Some(told) if told.len() == usize::try_from(partitions).expect("few") => break told,
            _ => run.exec.sleep(run.exec.micros(0, 5_000)).await,
        }
    };
    run.txn_history.borrow().check(&earlier, &told);
}
