//! A consuming client. It has one connection and one fetch in flight for each broker that leads its partitions. Like
//! Kafka's consumer, it sends the next fetch before it processes the last response.

use super::context::ThreadContext;
use super::producer::nanos;
use super::receipts::{Receipt, count_receipts};
use crate::job::{StartAt, StopAt};
use bytes::Bytes;
use ringlog_base::{ErrorCode, SortedMap, SortedSet};
use ringlog_client::{
    BrokerConnection, ClientError, FetchLimits, FetchRequests, PartitionKey, api, start_offsets,
};
use ringlog_io::Runtime as _;
use ringlog_rt::AutoResetEvent;
use ringlog_wire::batch::iter_batches;
use ringlog_wire::generated::FetchResponse;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// Pause of a connection that has nothing to fetch, or that can't be opened.
const IDLE_PAUSE: Duration = Duration::from_millis(50);

/// At the end of a phase, a fetch is overdue if it has taken this much longer than the broker may wait.
const OVERDUE_NS: u64 = 1_000_000_000;

/// The position in a partition.
#[derive(Clone, Copy, Debug)]
struct Position {
    /// Index of the partition among the run's partitions.
    part: usize,
    /// The next offset to read.
    offset: i64,
    /// The offset to which the consumer rewinds when it rereads the partition.
    start_offset: i64,
}

/// A consuming client.
pub(super) struct LoadConsumer {
    pub(super) ctx: Rc<ThreadContext>,
    subscription: usize,
    positions: RefCell<SortedMap<PartitionKey, Position>>,
    /// The node IDs of the brokers for which this consumer has a fetch task.
    brokers: RefCell<SortedSet<i32>>,
    /// Since when each broker has owed a response. A lost connection doesn't end the wait.
    waiting_since: RefCell<SortedMap<i32, u64>>,
    /// Rotates the order of the partitions in requests, so that no partition is always first.
    rotation: Cell<usize>,
    /// Set when a position has moved.
    pub(super) has_moved: AutoResetEvent,
}

impl LoadConsumer {
    /// Creates a consumer without partitions.
    pub(super) fn new(ctx: &Rc<ThreadContext>, subscription: usize) -> Rc<Self> {
        let (positions, brokers, waiting_since, rotation, has_moved) = Default::default();
        Rc::new(LoadConsumer {
            ctx: Rc::clone(ctx),
            subscription,
            positions,
            brokers,
            waiting_since,
            rotation,
            has_moved,
        })
    }

    /// Replaces the consumer's partitions. One without an offset is read from where the phase begins.
    pub(super) fn assign(self: &Rc<Self>, parts: &mut dyn Iterator<Item = (usize, Option<i64>)>) {
        let (ctx, target) = (&self.ctx, &self.ctx.plan.target);
        let position = |(part, offset): (usize, Option<i64>)| {
            let offset = offset.unwrap_or(target.first_offsets(ctx.load.from)[part]);
            (ctx.partitions[part], Position { part, offset, start_offset: target.start_offsets[part] })
        };
        self.positions.replace(parts.map(position).collect());
        self.start_fetching();
    }

    /// The next offset to read in each partition.
    pub(super) fn offsets(&self) -> Vec<(PartitionKey, i64)> {
        self.positions.borrow().iter().map(|(key, position)| (*key, position.offset)).collect()
    }

    /// Starts a task for each broker that leads one of the partitions and has no task yet.
    pub(super) fn start_fetching(self: &Rc<Self>) {
        let leaders: SortedSet<i32> =
            self.positions.borrow().values().map(|position| self.ctx.leaders.of(position.part)).collect();
        for broker in leaders.into_iter().filter(|broker| *broker >= 0) {
            if self.brokers.borrow_mut().insert(broker) {
                let consumer = Rc::clone(self);
                self.ctx.world.spawn(async move { consumer.fetch_from(broker).await });
            }
        }
    }

    /// Counts the fetches that are overdue when a phase without producers ends. No unreceived record would show them.
    pub(super) fn count_overdue(&self) {
        let (ctx, mut measures) = (&self.ctx, self.ctx.measures.borrow_mut());
        let ages = self.waiting_since.take().into_values().map(|since| ctx.now() - since);
        for age in ages.filter(|age| *age > nanos(ctx.load.fetch_wait) + OVERDUE_NS && !ctx.load.produces()) {
            measures.counts.unfinished += 1;
            measures.service.saturating_record(age);
        }
    }

    /// The partitions to fetch from a broker now, with their offsets. Starts the wait for its response if there are any.
    fn wanted_from(&self, broker: i32) -> Vec<(PartitionKey, i64)> {
        let (ctx, now) = (&self.ctx, self.ctx.now());
        let is_held = ctx.load.hold_back > 0 && ctx.phase.holds_consumers(now);
        let is_wanted = |position: &Position| {
            let is_read = ctx.load.until == StopAt::End && position.offset >= self.end_offset(position);
            ctx.leaders.of(position.part) == broker && !is_read && !is_held
        };
        let positions = self.positions.borrow();
        let wanted = Vec::from_iter(
            positions.iter().filter(|(_, it)| is_wanted(it)).map(|(key, it)| (*key, it.offset)),
        );
        let mut waiting = self.waiting_since.borrow_mut();
        if wanted.is_empty() || !ctx.is_begun() {
            waiting.remove(&broker);
        } else {
            waiting.entry(broker).or_insert(now);
        }
        wanted
    }

    async fn fetch_from(self: Rc<Self>, broker: i32) {
        let ctx = Rc::clone(&self.ctx);
        while !ctx.closing.get() {
            self.wanted_from(broker);
            if let Ok(mut connection) = ctx.connect(broker).await {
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
        let (ctx, load) = (&self.ctx, &self.ctx.load);
        let limits = FetchLimits {
            partition_bytes: load.fetch_bytes,
            bytes_max: load.fetch_max,
            bytes_min: load.fetch_min,
            wait: load.fetch_wait,
        };
        ctx.begun.wait().await;
        let mut requests = FetchRequests::new(limits, load.fetch_sessions);
        let mut sent = self.send_fetch(broker, connection, &mut requests).await?;
        while !ctx.closing.get() {
            if !sent {
                ctx.world.sleep(IDLE_PAUSE).await;
                self.start_fetching();
                sent = self.send_fetch(broker, connection, &mut requests).await?;
                continue;
            }
            let answer: FetchResponse = connection.receive_response(api::FETCH).await?;
            if ctx.closing.get() {
                // These records have been counted as unreceived.
                break;
            }
            let received_at = ctx.now();
            let sent_at = self.waiting_since.borrow_mut().remove(&broker).unwrap_or(received_at);
            requests.note_response(&answer);
            let (receipts, out_of_range) = self.advance(&answer, &requests);
            if answer.throttle_time_ms > 0 {
                let ms = u64::from(answer.throttle_time_ms.unsigned_abs());
                ctx.measures.borrow_mut().counts.throttled_ms += ms;
                ctx.world.sleep(Duration::from_millis(ms)).await;
            }
            let next = async {
                self.reset(connection, &out_of_range).await?;
                self.send_fetch(broker, connection, &mut requests).await
            };
            // The positions have moved, so the records must count even if the connection has failed meanwhile.
            let next = next.await;
            count_receipts(ctx, &receipts, sent_at, received_at);
            receipts
                .iter()
                .for_each(|it| ctx.phase.note_read(self.subscription, it.part, it.upto, ctx.now()));
            sent = next?;
        }
        Ok(())
    }

    /// Sends a fetch for all partitions that this broker leads. Returns false if there is nothing to fetch.
    async fn send_fetch(
        &self,
        broker: i32,
        connection: &mut BrokerConnection,
        requests: &mut FetchRequests,
    ) -> Result<bool, ClientError> {
        let (ctx, mut wanted) = (&self.ctx, self.wanted_from(broker));
        if wanted.is_empty() {
            return Ok(false);
        }
        let turn = self.rotation.replace(self.rotation.get().wrapping_add(1)) % wanted.len();
        wanted.rotate_left(turn);
        connection.send_request(api::FETCH, &requests.next(&ctx.topics, &wanted)).await?;
        Ok(true)
    }

    /// The partition's end offset when the phase began.
    fn end_offset(&self, position: &Position) -> i64 {
        self.ctx.plan.target.end_offsets[position.part]
    }

    /// Moves the positions past the received batches. Also returns the partitions whose offsets are out of range.
    fn advance(&self, answer: &FetchResponse, requests: &FetchRequests) -> (Vec<Receipt>, Vec<PartitionKey>) {
        let (ctx, load) = (&self.ctx, &self.ctx.load);
        let rereads = !load.produces() && (load.from, load.until) == (StartAt::Beginning, StopAt::Time);
        let (mut receipts, mut out_of_range) = (Vec::new(), Vec::new());
        let mut positions = self.positions.borrow_mut();
        for topic in &answer.responses {
            let Some(nth) = ctx.topic_index(topic.topic.as_bytes()) else { continue };
            for data in &topic.partitions {
                let key = (nth, data.partition_index);
                // A rebalance, or the task for a new leader, may have moved the position since the request.
                let position =
                    positions.get_mut(&key).filter(|it| requests.asked_offset(key) == Some(it.offset));
                let Some(position) = position else { continue };
                if data.error_code == ErrorCode::OffsetOutOfRange.code() {
                    out_of_range.push(key);
                }
                if data.error_code != 0 {
                    *ctx.measures.borrow_mut().counts.errors.entry(data.error_code).or_default() += 1;
                    ctx.leaders.refresh();
                    continue;
                }
                let Some(batches) = data.records.as_ref().map(|records| joined(&records.0)) else { continue };
                if let Some(upto) = iter_batches(&batches).map(|(_, meta)| meta.last_offset() + 1).last() {
                    receipts.push(Receipt { part: position.part, from: position.offset, upto, batches });
                    position.offset = position.offset.max(upto);
                    self.has_moved.set();
                }
                if rereads && position.offset >= self.end_offset(position) {
                    position.offset = position.start_offset;
                }
            }
        }
        (receipts, out_of_range)
    }

    /// Continues at the log start offset in partitions whose records at the current offset have been deleted.
    async fn reset(
        &self,
        connection: &mut BrokerConnection,
        keys: &[PartitionKey],
    ) -> Result<(), ClientError> {
        if keys.is_empty() {
            return Ok(());
        }
        let ctx = &self.ctx;
        for (key, first) in start_offsets(connection, &ctx.topics, keys).await? {
            let mut positions = self.positions.borrow_mut();
            let Some(position) = positions.get_mut(&key) else { continue };
            if ctx.plan.track_receipts {
                ctx.ledger.borrow_mut().skip(position.part as u32, position.offset..first);
            }
            if ctx.plan.awaits_receipts() {
                // These records of the phase will never arrive. None was due before its start.
                let missed =
                    u64::try_from(first - position.offset.max(self.end_offset(position))).unwrap_or(0);
                ctx.count_unreceived(ctx.start.get(), missed);
            }
            (position.offset, position.start_offset) = (first, first);
            ctx.phase.note_read(self.subscription, position.part, first, ctx.now());
        }
        Ok(())
    }
}

/// Joins the slices of a record set; usually there is only one.
fn joined(slices: &[Bytes]) -> Bytes {
    match slices {
        [one] => one.clone(),
        many => many.concat().into(),
    }
}
