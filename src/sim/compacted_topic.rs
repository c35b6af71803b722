//! A compacted topic under crashes. Writers have their own keys, and readers rely on the guarantees of compaction.
//!
//! Each writer numbers its records and resends a batch until it is acknowledged, so the latest record of each key is
//! known. Some writers use transactions, one after the other without a pause, and abort some of them. A read_committed
//! reader that starts at the beginning of the log and finishes within `delete.retention.ms` must find the latest record
//! of every key that was committed before it started. It must never see an aborted record. At the end of a run each key
//! must be left only once.

use super::broker::ProcessEnd;
use super::client::{Client, END_TXN_V2, INIT_PRODUCER_ID, PRODUCE, init_request};
use super::committed::committed_records;
use super::producer::request_for;
use super::progress::Work;
use super::workload::SimRun;
use super::{admin, txns};
use bytes::Bytes;
use ringlog_base::{ErrorCode, Offset, Order, SortedMap, SortedSet};
use ringlog_wire::Str;
use ringlog_wire::batch::{BatchBuilder, Codec, Record, TRANSACTIONAL};
use ringlog_wire::generated::init_producer_id_response::InitProducerIdResponse;
use ringlog_wire::generated::produce_response::ProduceResponse;
use ringlog_wire::generated::{EndTxnRequest, EndTxnResponse};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

pub const TOPIC: &str = "compacted";

/// Time limit at the end of a run for compaction to leave only one record per key.
const PATIENCE: Duration = Duration::from_secs(60);
/// The transaction timeout. Longer than any run.
const TIMEOUT_MS: i32 = 600_000;
const BASE_MS: i64 = 1_767_225_600_000;

/// A key: its writer and a number.
type Key = (u32, u64);

/// One record of a key: the number that its writer gave it, and whether it has a value. A record without a value is a
/// tombstone.
type RecordVersion = (u64, bool);

/// A record that was appended.
type AppendedRecord = (Offset, Key, RecordVersion);

/// The model of the topic, against which reads are checked.
pub struct CompactedTopic {
    delete_retention: Duration,
    /// All records that may be committed, by key.
    sent: RefCell<SortedMap<Key, Vec<RecordVersion>>>,
    /// The latest record of each key that is certainly committed.
    acknowledged: RefCell<SortedMap<Key, RecordVersion>>,
    offsets: RefCell<SortedMap<Offset, (Key, RecordVersion)>>,
    /// Offsets of aborted records.
    aborted: RefCell<SortedSet<Offset>>,
}

/// Draws the settings of the topic.
pub(super) fn settings(run: &SimRun) -> (CompactedTopic, Vec<(&'static str, String)>) {
    // Tombstones either outlive the run or expire soon.
    let delete_retention_ms = if run.exec.chance(50) { 3_600_000 } else { run.exec.below(60) };
    let policy = if run.exec.chance(70) { "compact" } else { "compact,delete" };
    let settings = vec![
        ("cleanup.policy", policy.to_owned()),
        ("min.cleanable.dirty.ratio", "0.0".to_owned()),
        ("delete.retention.ms", delete_retention_ms.to_string()),
        ("segment.ms", (1 + run.exec.below(10)).to_string()),
        ("segment.bytes", (1 << 20).to_string()),
    ];
    let topic = CompactedTopic {
        delete_retention: Duration::from_millis(delete_retention_ms),
        sent: RefCell::default(),
        acknowledged: RefCell::default(),
        offsets: RefCell::default(),
        aborted: RefCell::default(),
    };
    (topic, settings)
}

struct Writer {
    run: Rc<SimRun>,
    topic: Rc<CompactedTopic>,
    id: u32,
    keys: u64,
    /// Maximum number of padding bytes in a record's value.
    filling: u64,
    /// Set if the writer uses transactions.
    transactional_id: Option<Str>,
    identity: Option<(i64, i16)>,
    sequence: i32,
    next: u64,
}

/// Writes until the run ends.
pub(super) async fn write(run: Rc<SimRun>, topic: Rc<CompactedTopic>, id: u32) {
    let keys = 1 + run.exec.below(8);
    // Large values make some logs longer than one segment even when compacted.
    let filling = if run.exec.chance(30) { 60_000 } else { 400 };
    let transactional_id = run.exec.chance(50).then(|| format!("keyed-{id}").into());
    let (identity, sequence, next) = (None, 0, 0);
    let mut writer = Writer { run, topic, id, keys, filling, transactional_id, identity, sequence, next };
    while writer.run.progress.needs(Work::CompactedRecord) {
        if writer.transactional_id.is_some() {
            writer.transact().await;
        } else {
            writer.send_alone().await;
        }
        if writer.run.exec.chance(70) {
            let pause = writer.run.exec.micros(0, 4_000);
            writer.run.exec.sleep(pause).await;
        }
    }
}

fn key_bytes((writer, number): Key) -> Vec<u8> {
    let mut bytes = writer.to_be_bytes().to_vec();
    bytes.extend(number.to_be_bytes());
    bytes
}

fn key_of(bytes: &[u8]) -> Key {
    let writer = u32::from_be_bytes(*bytes.first_chunk().expect("a key has its writer"));
    (writer, u64::from_be_bytes(*bytes[4..].first_chunk().expect("a key has its number")))
}

impl Writer {
    async fn send_alone(&mut self) {
        let count = 1 + self.run.exec.below(4);
        let placed = self.send(count).await;
        self.note_committed(&placed);
    }

    fn note_committed(&self, placed: &[AppendedRecord]) {
        self.topic.acknowledged.borrow_mut().extend(placed.iter().map(|(_, key, written)| (*key, *written)));
        self.run.progress.note(Work::CompactedRecord, placed.len() as u64);
    }

    /// Runs one transaction. The next transaction begins without waiting for this transaction's markers.
    async fn transact(&mut self) {
        let mut placed = Vec::new();
        for _ in 0..1 + self.run.exec.below(3) {
            let count = 1 + self.run.exec.below(4);
            placed.extend(self.send(count).await);
        }
        let commit = self.run.exec.chance(60);
        if commit {
            placed.iter().for_each(|(_, key, written)| self.topic.note_sent(*key, *written));
        } else {
            self.topic.aborted.borrow_mut().extend(placed.iter().map(|(offset, ..)| *offset));
        }
        self.end_transaction(commit).await;
        if commit {
            self.note_committed(&placed);
        }
    }

    async fn end_transaction(&mut self, committed: bool) {
        let (producer_id, producer_epoch) = self.identity.expect("it has written");
        let transactional_id = self.transactional_id.clone().expect("it writes transactions");
        let request = EndTxnRequest { transactional_id, producer_id, producer_epoch, committed };
        loop {
            let client = self.run.client().await;
            let Some(answer) = client.call::<EndTxnResponse>(END_TXN_V2, &request).await else {
                continue;
            };
            if answer.error_code == 0 {
                (self.identity, self.sequence) = (Some((answer.producer_id, answer.producer_epoch)), 0);
                return;
            }
            self.retry_later("EndTxn", answer.error_code).await;
        }
    }

    /// Sends a batch until it is acknowledged.
    async fn send(&mut self, count: u64) -> Vec<AppendedRecord> {
        let (batch, list) = self.fill(count).await;
        if self.transactional_id.is_none() {
            list.iter().for_each(|(key, written)| self.topic.note_sent(*key, *written));
        }
        let request = request_for(TOPIC, 0, &batch, self.transactional_id.clone());
        loop {
            let client = self.run.client().await;
            let Some(answer) = client.call::<ProduceResponse>(PRODUCE, &request).await else { continue };
            let answer = &answer.responses[0].partition_responses[0];
            if answer.error_code == 0 {
                let offsets = answer.base_offset..;
                let placed = offsets.zip(list).map(|(offset, (key, written))| (offset, key, written));
                let placed: Vec<AppendedRecord> = placed.collect();
                self.topic.note_appended(&placed);
                return placed;
            }
            self.retry_later("Produce", answer.error_code).await;
        }
    }

    /// Waits after a temporary error. This producer is never fenced and its transactions never time out, so any other
    /// error is a fault of the broker.
    async fn retry_later(&self, what: &str, error_code: i16) {
        let is_retriable = ErrorCode::from_code(error_code).is_some_and(txns::is_retriable);
        assert!(is_retriable, "writer {}: {what} fails with error {error_code}", self.id);
        self.run.exec.sleep(self.run.exec.micros(0, 3000)).await;
    }

    async fn fill(&mut self, count: u64) -> (Bytes, Vec<(Key, RecordVersion)>) {
        let (id, epoch) = self.init_producer_id().await;
        let exec = &self.run.exec;
        let codec = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd]
            [usize::try_from(exec.below(5)).expect("an index")];
        let mut builder = BatchBuilder::new(codec, BASE_MS).producer(id, epoch, self.sequence);
        if self.transactional_id.is_some() {
            builder = builder.attributes(TRANSACTIONAL);
        }
        let mut list = Vec::new();
        for number in self.next..self.next + count {
            let key = (self.id, exec.below(self.keys));
            let has_value = !exec.chance(25);
            let mut value = number.to_be_bytes().to_vec();
            value.extend(vec![7; usize::try_from(exec.below(self.filling)).expect("small")]);
            builder = builder.record(BASE_MS, Some(&key_bytes(key)), has_value.then_some(&value[..]));
            list.push((key, (number, has_value)));
        }
        self.next += count;
        self.sequence += i32::try_from(count).expect("small");
        (builder.build(), list)
    }

    async fn init_producer_id(&mut self) -> (i64, i16) {
        while self.identity.is_none() {
            let client = self.run.client().await;
            if let Some(id) = &self.transactional_id
                && txns::find_coordinator(&client, 1, id).await.is_none()
            {
                continue;
            }
            let request = init_request(self.transactional_id.clone(), TIMEOUT_MS);
            let answer: Option<InitProducerIdResponse> = client.call(INIT_PRODUCER_ID, &request).await;
            let answer = answer.filter(|answer| answer.error_code == 0);
            self.identity = answer.map(|answer| (answer.producer_id, answer.producer_epoch));
            self.run.exec.sleep(self.run.exec.micros(0, 1000)).await;
        }
        self.identity.expect("it has one")
    }
}

/// Reads the topic from the beginning again and again, across crashes.
pub(super) async fn read(run: Rc<SimRun>, topic: Rc<CompactedTopic>) {
    while !run.progress.are_faults_over() {
        let client = run.client().await;
        let (before, begun) = (topic.acknowledged.borrow().clone(), run.exec.now());
        if let Some(found) = read_to_end(&run, &client).await
            && run.exec.now().saturating_sub(begun) + Duration::from_millis(2) < topic.delete_retention
        {
            topic.check(&before, &found);
        }
        run.exec.sleep(run.exec.micros(0, 8_000)).await;
    }
}

/// Reads the log once, up to its end at the first fetch. Returns `None` if the connection ended. Batches must be in
/// order, but compaction may leave gaps between them.
async fn read_to_end(run: &SimRun, client: &Client) -> Option<Vec<Record>> {
    let (mut position, mut found, mut end) = (0, Vec::new(), None);
    loop {
        let data = run.fetch_committed(client, TOPIC, 0, position).await?;
        assert!(matches!(data.error_code, 0 | 3 | 6 | 56), "fetch at {position}: error {}", data.error_code);
        let begin = position;
        for (meta, records) in committed_records(&data) {
            assert!(meta.base_offset >= position || position == begin, "batches follow each other");
            found.extend(records.into_iter().filter(|record| record.offset >= begin));
            position = position.max(meta.last_offset() + 1);
        }
        // Compaction may remove a record during this read. The later record that supersedes it is below the last stable
        // offset by then.
        let upto = data.last_stable_offset.max(*end.get_or_insert(data.high_watermark));
        if data.error_code == 0 && position >= upto {
            return Some(found);
        }
        if data.error_code != 0 || position == begin {
            run.exec.sleep(run.exec.micros(100, 1000)).await;
        }
    }
}

fn version_of(record: &Record) -> (Key, Option<u64>) {
    let key = key_of(record.key.as_deref().expect("every record has a key"));
    (key, record.value.as_ref().map(|value| u64::from_be_bytes(*value.first_chunk().expect("a number"))))
}

impl CompactedTopic {
    fn note_sent(&self, key: Key, written: RecordVersion) {
        self.sent.borrow_mut().entry(key).or_default().push(written);
    }

    fn note_appended(&self, placed: &[AppendedRecord]) {
        for (offset, key, written) in placed {
            let before = self.offsets.borrow_mut().insert(*offset, (*key, *written));
            assert!(before.is_none(), "offset {offset} was given to two records");
        }
    }

    /// Checks that a complete read found the latest record of each key in `before`, or a later one.
    fn check(&self, before: &SortedMap<Key, RecordVersion>, found: &[Record]) {
        let mut state: SortedMap<Key, Option<u64>> = SortedMap::new();
        for record in found {
            let (key, number) = version_of(record);
            state.insert(key, number);
        }
        let sent = self.sent.borrow();
        for (key, (number, has_value)) in before {
            let later: Vec<&RecordVersion> = sent[key].iter().filter(|(other, _)| other >= number).collect();
            let ok = match state.get(key) {
                Some(Some(seen)) => later.contains(&&(*seen, true)),
                Some(None) | None => later.iter().any(|(_, has_value)| !has_value),
            };
            assert!(ok, "{key:?}: {number} ({has_value}) was acknowledged, but {:?} is read", state.get(key));
            let patient = self.delete_retention > PATIENCE;
            assert!(!patient || state.contains_key(key), "{key:?}: its tombstone was removed too early");
        }
    }

    /// Checks that each record matches the record that was appended at its offset, and that it wasn't aborted.
    fn check_offsets(&self, found: &[Record]) {
        let offsets = self.offsets.borrow();
        for record in found {
            let (key, number) = version_of(record);
            let (expected, (sent, has_value)) = offsets[&record.offset];
            assert_eq!((key, number), (expected, has_value.then_some(sent)), "at offset {}", record.offset);
            let aborted = self.aborted.borrow().contains(&record.offset);
            assert!(!aborted, "an aborted record is read at offset {}", record.offset);
        }
    }
}

/// Checks the topic at the end of a run. No record may be lost, and compaction must continue until each key is left
/// only once.
pub(super) async fn check_at_end(run: &Rc<SimRun>, topic: &Rc<CompactedTopic>) {
    let before = topic.acknowledged.borrow().clone();
    let client = run.client().await;
    let found = read_to_end(run, &client).await.expect("there are no more crashes");
    topic.check_offsets(&found);
    if topic.delete_retention > PATIENCE {
        topic.check(&before, &found);
    }
    let writer = || Writer {
        run: run.clone(),
        topic: topic.clone(),
        id: u32::MAX,
        keys: 1,
        filling: 1,
        transactional_id: None,
        identity: None,
        sequence: 0,
        next: 0,
    };
    // Wait longer than `segment.ms`. The next write then closes the segment that has the last records.
    run.exec.sleep(Duration::from_millis(20)).await;
    writer().send(1).await;
    let begun = run.exec.now();
    loop {
        let found = read_to_end(run, &client).await.expect("there are no more crashes");
        let mut keys: Vec<Key> = found.iter().map(|record| version_of(record).0).collect();
        keys.order();
        let twice: Vec<Key> = keys.windows(2).filter(|pair| pair[0] == pair[1]).map(|pair| pair[0]).collect();
        if twice.is_empty() {
            return topic.check_offsets(&found);
        }
        let waited = run.exec.now().saturating_sub(begun);
        assert!(waited < PATIENCE, "compaction doesn't progress: {twice:?} are there twice after {waited:?}");
        run.exec.sleep(Duration::from_millis(50)).await;
    }
}

/// Writes records while compaction is paused, crashes the process at the given disk operation of the next compaction
/// round, and checks the topic.
pub async fn crash_in_round(run: Rc<SimRun>, operation: u64, how: ProcessEnd) {
    run.node.start().await;
    let (topic, settings) = settings(&run);
    admin::create_with(&run, TOPIC, 1, &settings).await;
    let topic = Rc::new(topic);
    for id in 0..2 {
        run.spawn(write(run.clone(), topic.clone(), id));
    }
    run.exec.sleep(Duration::from_millis(80)).await;
    run.finish().await;
    run.node.end_at_operation(operation, Duration::from_secs(2), how).await;
    run.node.start().await;
    check_at_end(&run, &topic).await;
}
