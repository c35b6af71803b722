//! A consuming client. It has one connection and one fetch in flight for each broker that leads its partitions. Like
//! Kafka's consumer, it sends the next fetch before it processes the last response.

use super::context::ThreadContext;
use super::phase_state::NEVER;
use crate::job::{Check, StopAt};
use crate::verify::RecordStamp;
use bytes::Bytes;
use ringlog_base::{ErrorCode, Order, SortedMap, SortedSet};
use ringlog_client::{
    BrokerConnection, ClientError, FetchLimits, PartitionKey, PartitionToFetch, api, fetch_request,
    start_offsets,
};
use ringlog_io::Runtime as _;
use ringlog_wire::batch::{BatchMeta, iter_batches, visit_records};
use ringlog_wire::generated::FetchResponse;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// Pause of a connection that has nothing to fetch, or that can't be opened.
const IDLE_PAUSE: Duration = Duration::from_millis(50);

/// The position in a partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct PartitionPosition {
    /// Index of the partition among the run's partitions.
    pub(super) part: usize,
    /// The next offset to read.
    pub(super) offset: i64,
    /// The offset to which the consumer rewinds when it rereads the partition.
    pub(super) start_offset: i64,
    /// The partition's end offset when reading began.
    pub(super) end_offset: i64,
}

/// When a fetch request was sent, and when its response was received.
#[derive(Clone, Copy)]
struct FetchTimes {
    sent_at: u64,
    received_at: u64,
}

/// A consuming client.
pub(super) struct LoadConsumer {
    ctx: Rc<ThreadContext>,
    positions: RefCell<Vec<PartitionPosition>>,
    /// Index into `positions` by partition.
    index: SortedMap<PartitionKey, usize>,
    /// The node IDs of the brokers for which this consumer has a fetch task.
    brokers: RefCell<SortedSet<i32>>,
    /// Rotates the order of the partitions in requests, so that no partition is always first.
    rotation: Cell<usize>,
    is_done: Cell<bool>,
    /// Whether reading starts again when the end is reached.
    restarts_at_end: bool,
}

impl LoadConsumer {
    pub(super) fn new(ctx: &Rc<ThreadContext>, positions: Vec<PartitionPosition>) -> Rc<Self> {
        let index =
            positions.iter().enumerate().map(|(at, position)| (ctx.partitions[position.part], at)).collect();
        let restarts_at_end = !ctx.load.produces() && ctx.load.until == StopAt::Time;
        Rc::new(LoadConsumer {
            ctx: Rc::clone(ctx),
            positions: RefCell::new(positions),
            index,
            brokers: RefCell::default(),
            rotation: Cell::new(0),
            is_done: Cell::new(false),
            restarts_at_end,
        })
    }

    /// Starts a task for each broker that leads one of the partitions and has no task yet.
    pub(super) fn start_fetching(self: &Rc<Self>) {
        let leaders: SortedSet<i32> =
            self.positions.borrow().iter().map(|position| self.ctx.leaders.of(position.part)).collect();
        for broker in leaders.into_iter().filter(|broker| *broker >= 0) {
            if self.brokers.borrow_mut().insert(broker) {
                let consumer = Rc::clone(self);
                self.ctx.world.spawn(async move { consumer.fetch_from(broker).await });
            }
        }
    }

    /// Whether all acknowledged records have been read.
    pub(super) fn has_read_all_acked(&self) -> bool {
        self.positions
            .borrow()
            .iter()
            .all(|position| position.offset >= self.ctx.phase.acked_end(position.part))
    }

    /// Whether everything up to the end offsets has been read. Called at the start of a phase, to detect consumers that
    /// have nothing to read.
    pub(super) fn has_read_to_end(&self) -> bool {
        let finished = self.positions.borrow().iter().all(|position| position.offset >= position.end_offset);
        self.is_done.set(finished);
        finished
    }

    async fn fetch_from(self: Rc<Self>, broker: i32) {
        let ctx = Rc::clone(&self.ctx);
        while !ctx.closing.get() {
            if let Some(address) = ctx.leaders.address(broker)
                && let Ok(mut connection) =
                    BrokerConnection::open(&ctx.world.shared(), &address, &ctx.connect_options).await
            {
                let ended = self.fetch_until_closed(broker, &mut connection).await;
                connection.close();
                if ended.is_err() && !ctx.closing.get() {
                    ctx.measures.borrow_mut().counts.disconnects += 1;
                }
            }
            ctx.leaders.refresh();
            ctx.world.sleep(IDLE_PAUSE).await;
        }
    }

    async fn fetch_until_closed(
        self: &Rc<Self>,
        broker: i32,
        connection: &mut BrokerConnection,
    ) -> Result<(), ClientError> {
        let ctx = &self.ctx;
        let load = &ctx.load;
        let limits = FetchLimits {
            partition_bytes: load.fetch_bytes,
            bytes_max: load.fetch_max,
            bytes_min: load.fetch_min,
            wait: load.fetch_wait,
        };
        while ctx.now() < ctx.start.get() && !ctx.closing.get() {
            ctx.world.sleep(Duration::from_millis(1)).await;
        }
        let mut asked: Vec<PartitionToFetch> = Vec::new();
        let mut asked_at = self.send_fetch(broker, connection, &limits, &mut asked).await?;
        while !ctx.closing.get() {
            if asked.is_empty() {
                ctx.world.sleep(IDLE_PAUSE).await;
                self.start_fetching();
                asked_at = self.send_fetch(broker, connection, &limits, &mut asked).await?;
                continue;
            }
            let answer: FetchResponse = connection.receive_response(api::FETCH).await?;
            let times = FetchTimes { sent_at: asked_at, received_at: ctx.now() };
            asked.clear();
            let found = self.advance(&answer);
            if answer.throttle_time_ms > 0 {
                let ms = u64::from(answer.throttle_time_ms.unsigned_abs());
                ctx.measures.borrow_mut().counts.throttled_ms += ms;
                ctx.world.sleep(Duration::from_millis(ms)).await;
            }
            self.reset_out_of_range(connection, &answer).await?;
            asked_at = self.send_fetch(broker, connection, &limits, &mut asked).await?;
            self.check_batches(&found, times);
        }
        Ok(())
    }

    /// Sends a fetch for all partitions that this broker leads and returns the time at which it was sent.
    async fn send_fetch(
        &self,
        broker: i32,
        connection: &mut BrokerConnection,
        limits: &FetchLimits,
        asked: &mut Vec<PartitionToFetch>,
    ) -> Result<u64, ClientError> {
        let ctx = &self.ctx;
        let now = ctx.now();
        {
            let positions = self.positions.borrow();
            let mine = |position: &&PartitionPosition| {
                ctx.leaders.of(position.part) == broker && !self.is_read(position)
            };
            asked.extend(positions.iter().filter(mine).map(|position| PartitionToFetch {
                partition: ctx.partitions[position.part],
                offset: position.offset,
            }));
        }
        if asked.is_empty() {
            return Ok(now);
        }
        let turn = self.rotation.get();
        self.rotation.set(turn.wrapping_add(1));
        let at = turn % asked.len();
        asked.rotate_left(at);
        if ctx.topics.len() > 1 {
            asked.order_by_key(|wanted| wanted.partition.0);
        }
        let request = fetch_request(limits, &ctx.topics, asked);
        connection.send_request(api::FETCH, &request).await?;
        Ok(now)
    }

    /// Whether a partition has been read completely.
    fn is_read(&self, position: &PartitionPosition) -> bool {
        self.ctx.load.until == StopAt::End && position.offset >= position.end_offset
    }

    /// Advances the offsets past the received batches. Returns the batches with their partition and their first new
    /// offset. After a leader change, two tasks may briefly read the same partition, and records must not count twice.
    fn advance(&self, answer: &FetchResponse) -> Vec<(usize, i64, Bytes)> {
        let ctx = &self.ctx;
        let mut found = Vec::new();
        let mut positions = self.positions.borrow_mut();
        for topic in &answer.responses {
            let Some(nth) = topic_index(ctx, topic.topic.as_bytes()) else { continue };
            for data in &topic.partitions {
                let key = (nth, data.partition_index);
                let Some(position) = self.index.get(&key).and_then(|at| positions.get_mut(*at)) else {
                    continue;
                };
                if data.error_code != 0 {
                    *ctx.measures.borrow_mut().counts.errors.entry(data.error_code).or_default() += 1;
                    ctx.leaders.refresh();
                    continue;
                }
                let Some(bytes) = data.records.as_ref().map(|records| joined(&records.0)) else { continue };
                if let Some(next) = iter_batches(&bytes).map(|(_, meta)| meta.last_offset() + 1).last() {
                    found.push((position.part, position.offset, bytes));
                    position.offset = position.offset.max(next);
                }
                if self.restarts_at_end && position.offset >= position.end_offset {
                    position.offset = position.start_offset;
                }
            }
        }
        if self.ctx.load.until == StopAt::End
            && positions.iter().all(|position| position.offset >= position.end_offset)
            && !self.is_done.replace(true)
        {
            ctx.phase.consumer_done(ctx.now());
        }
        found
    }

    /// Continues at the log start offset if the records at the current offset have been deleted.
    async fn reset_out_of_range(
        &self,
        connection: &mut BrokerConnection,
        answer: &FetchResponse,
    ) -> Result<(), ClientError> {
        let ctx = &self.ctx;
        let out = |code: i16| ErrorCode::from_code(code) == Some(ErrorCode::OffsetOutOfRange);
        let mut gone = Vec::new();
        for topic in &answer.responses {
            let Some(nth) = topic_index(ctx, topic.topic.as_bytes()) else { continue };
            let lost = topic.partitions.iter().filter(|data| out(data.error_code));
            gone.extend(lost.map(|data| (nth, data.partition_index)));
        }
        if gone.is_empty() {
            return Ok(());
        }
        let firsts = start_offsets(connection, &ctx.topics, &gone).await?;
        for position in self.positions.borrow_mut().iter_mut() {
            if let Some(first) = firsts.get(&ctx.partitions[position.part]) {
                position.offset = *first;
                position.start_offset = *first;
            }
        }
        Ok(())
    }

    /// Counts and checks the received batches.
    fn check_batches(&self, found: &[(usize, i64, Bytes)], times: FetchTimes) {
        let ctx = &self.ctx;
        let (mut records, mut bytes) = (0, 0);
        for (part, wanted, range) in found {
            for (at, meta) in iter_batches(range) {
                if meta.is_control() {
                    continue;
                }
                let batch = &range[at..at + meta.bytes];
                let (more, size) = self.check_batch(*part, *wanted, times.received_at, &meta, batch);
                records += more;
                bytes += size;
            }
        }
        if records == 0 {
            return;
        }
        let mut measures = ctx.measures.borrow_mut();
        measures.counts.received.add(records, bytes);
        if !ctx.load.produces() {
            measures.service.saturating_record(times.received_at.saturating_sub(times.sent_at));
        }
    }

    /// Checks a batch. Returns its number of records and the size of their values, or of the whole batch if the records
    /// aren't decoded.
    fn check_batch(
        &self,
        part: usize,
        wanted: i64,
        received_at: u64,
        meta: &BatchMeta,
        batch: &[u8],
    ) -> (u64, u64) {
        let ctx = &self.ctx;
        let check = ctx.load.check;
        if check != Check::None && !meta.crc_fits(batch) {
            let what = format!("partition {part}: the batch at offset {} has a wrong CRC", meta.base_offset);
            ctx.ledger.borrow_mut().add_corrupt(what);
            return (u64::from(meta.count.unsigned_abs()), meta.bytes as u64);
        }
        if check != Check::Records {
            return (u64::from(meta.count.unsigned_abs()), meta.bytes as u64);
        }
        let mut checked = RecordCheck { part, received_at, records: 0, bytes: 0, consecutive: None };
        let visited = visit_records(batch, |record| {
            if record.offset >= wanted {
                checked.check_record(ctx, record.offset, record.value.unwrap_or_default());
            }
        });
        checked.flush_to_ledger(ctx);
        if visited.is_err() {
            let what = format!("partition {part}: the batch at offset {} can't be read", meta.base_offset);
            ctx.ledger.borrow_mut().add_corrupt(what);
        }
        (checked.records, checked.bytes)
    }
}

/// Verification state while a batch's records are read. Consecutive records of one producer are added to the ledger of
/// received records as one range.
struct RecordCheck {
    part: usize,
    received_at: u64,
    records: u64,
    bytes: u64,
    /// Producer, first number and count of the latest records with consecutive numbers.
    consecutive: Option<(u32, u64, u64)>,
}

impl RecordCheck {
    fn check_record(&mut self, ctx: &ThreadContext, offset: i64, value: &[u8]) {
        self.records += 1;
        self.bytes += value.len() as u64;
        let Some(stamp) = RecordStamp::read(value) else { return ctx.ledger.borrow_mut().count_foreign() };
        if stamp.run != ctx.run {
            return ctx.ledger.borrow_mut().count_foreign();
        }
        if !RecordStamp::has_valid_checksum(value) {
            let part = self.part;
            return ctx
                .ledger
                .borrow_mut()
                .add_corrupt(format!("partition {part}: the record at offset {offset} is damaged"));
        }
        let due = stamp.due_ns.saturating_sub(ctx.world.start_epoch_ns());
        if stamp.due_ns >= ctx.epoch_ns(ctx.start.get()) && ctx.start.get() != NEVER {
            ctx.measures.borrow_mut().e2e.saturating_record(self.received_at.saturating_sub(due));
        }
        match &mut self.consecutive {
            Some((producer, first, count))
                if *producer == stamp.producer && *first + *count == stamp.sequence =>
            {
                *count += 1
            }
            _ => {
                self.flush_to_ledger(ctx);
                self.consecutive = Some((stamp.producer, stamp.sequence, 1));
            }
        }
    }

    fn flush_to_ledger(&mut self, ctx: &ThreadContext) {
        if let Some((producer, first, count)) = self.consecutive.take().filter(|_| ctx.track_receipts) {
            let part = u32::try_from(self.part).unwrap_or(0);
            ctx.ledger.borrow_mut().receive(part, producer, first, count);
        }
    }
}

fn topic_index(ctx: &ThreadContext, name: &[u8]) -> Option<u32> {
    match &ctx.topics[..] {
        [only] => (only.as_bytes() == name).then_some(0),
        _ => ctx.topic_indexes.get(name).copied(),
    }
}

/// Joins the slices of a record set; usually there is only one.
fn joined(slices: &[Bytes]) -> Bytes {
    match slices {
        [one] => one.clone(),
        many => many.concat().into(),
    }
}
