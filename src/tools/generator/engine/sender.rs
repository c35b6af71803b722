//! A producer's connection to one broker, with one task that sends requests and one that receives the responses.

use super::batch_pool::SealedBatch;
use super::context::ThreadContext;
use super::producer::{LoadProducer, nanos};
use crate::job::Acks;
use bytes::Bytes;
use ringlog_admin::retry::RETRY_PAUSE;
use ringlog_base::Order;
use ringlog_base::limits::FRAME_BYTES_MAX;
use ringlog_client::{
    BrokerConnection, ClientError, ConnectionParts, ProduceEncoder, ProduceResult, api,
    decode_produce_response, init_producer_id,
};
use ringlog_io::{FrameReader, FrameWriter, Runtime as _};
use ringlog_rt::AutoResetEvent;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// The read timeout of a connection, which is effectively infinite. `close_if_overdue` detects overdue responses.
const READ_TIMEOUT: Duration = Duration::from_hours(24 * 365);

/// If a send to a full socket takes longer than this, the delay is the broker's, and not lag of the load generator.
const SEND_NS_MAX: u64 = 2_000_000;

/// No further request joins a write of this size.
const WRITE_BYTES: usize = 64 << 10;

/// The first and the longest pause between attempts to connect.
const CONNECT_PAUSE: Duration = Duration::from_millis(50);
const CONNECT_PAUSE_MAX: Duration = Duration::from_secs(1);

/// A request that waits for its response.
struct InFlightRequest {
    correlation: i32,
    sent: u64,
    batches: Vec<SealedBatch>,
}

/// The encoding state that a connection reuses for all its Produce requests.
#[derive(Default)]
struct RequestBuffer {
    /// The correlation ID of the last request.
    last: i32,
    pieces: Vec<Bytes>,
}

/// Sends the batches of one producer to one broker.
pub(super) struct BrokerSender {
    pub(super) broker: i32,
    /// Batches to send, in order.
    pub(super) queue: RefCell<VecDeque<SealedBatch>>,
    /// Set when there may be something to send.
    pub(super) wake: AutoResetEvent,
    in_flight: RefCell<VecDeque<InFlightRequest>>,
    /// Counts connections, so that the closing of an old connection isn't mistaken for the closing of the current
    /// connection.
    generation: Cell<u64>,
    broken: Cell<bool>,
    /// Whether at least one attempt to connect has finished.
    pub(super) has_tried_to_connect: Cell<bool>,
    pub(super) error: RefCell<Option<ClientError>>,
    throttled_until: Cell<u64>,
    /// When the connection last became able to take another request, after the in-flight limit, throttling or a slow
    /// send had held it up.
    ready_since: Cell<u64>,
    spare: RefCell<Vec<Vec<SealedBatch>>>,
}

impl BrokerSender {
    /// Creates a sender and starts its task.
    pub(super) fn start(producer: &Rc<LoadProducer>, broker: i32) -> Rc<BrokerSender> {
        let sender = Rc::new(BrokerSender {
            broker,
            queue: RefCell::default(),
            wake: AutoResetEvent::default(),
            in_flight: RefCell::default(),
            generation: Cell::new(0),
            broken: Cell::new(false),
            has_tried_to_connect: Cell::new(false),
            error: RefCell::default(),
            throttled_until: Cell::new(0),
            ready_since: Cell::new(0),
            spare: RefCell::default(),
        });
        let (task_producer, task_sender) = (Rc::clone(producer), Rc::clone(&sender));
        producer.ctx.world.spawn(async move { task_sender.run(&task_producer).await });
        sender
    }

    /// Connects and sends requests, and reconnects when the connection ends.
    async fn run(self: Rc<Self>, producer: &Rc<LoadProducer>) {
        let ctx = &producer.ctx;
        let mut pause = CONNECT_PAUSE;
        while !ctx.closing.get() {
            let connected = ctx.connect(self.broker).await.map(BrokerConnection::into_parts);
            self.has_tried_to_connect.set(true);
            match connected {
                Ok(parts) => {
                    pause = CONNECT_PAUSE;
                    *self.error.borrow_mut() = None;
                    self.serve(producer, parts).await;
                    if !ctx.closing.get() {
                        ctx.measures.borrow_mut().counts.disconnects += 1;
                    }
                    self.fail_in_flight(producer);
                }
                Err(error) => {
                    *self.error.borrow_mut() = Some(error);
                    ctx.measures.borrow_mut().counts.disconnects += u64::from(ctx.is_begun());
                }
            }
            if ctx.closing.get() {
                break;
            }
            ctx.leaders.refresh();
            ctx.world.sleep(pause).await;
            pause = (pause * 2).min(CONNECT_PAUSE_MAX);
        }
    }

    /// Sends requests until the connection ends.
    async fn serve(self: &Rc<Self>, producer: &Rc<LoadProducer>, parts: ConnectionParts) {
        let ctx = &producer.ctx;
        let ConnectionParts { mut reader, mut writer, versions } = parts;
        let Ok(version) = versions.pick(api::PRODUCE, "") else { return };
        let load = &ctx.load;
        let timeout = i32::try_from(load.request_timeout.as_millis()).unwrap_or(i32::MAX);
        let mut encoder = ProduceEncoder::new(
            version,
            &load.client_id,
            load.acks.number(),
            timeout,
            &ctx.topics[producer.topics.clone()],
        );
        self.generation.set(self.generation.get() + 1);
        self.broken.set(false);
        ctx.begun.wait().await;
        self.ready_since.set(ctx.now());
        if load.in_flight == 1 && load.acks != Acks::None {
            self.send_and_wait(producer, &mut encoder, &mut *reader, &mut *writer).await;
            writer.close();
            return;
        }
        let (sender, task_producer, generation) =
            (Rc::clone(self), Rc::clone(producer), self.generation.get());
        ctx.world.spawn(async move {
            sender.receive_responses(&task_producer, reader, version, generation).await;
            if sender.generation.get() == generation {
                sender.broken.set(true);
                sender.wake.set();
            }
        });
        self.send_requests(producer, &mut encoder, &mut *writer).await;
        writer.close();
    }

    async fn send_requests(
        &self,
        producer: &Rc<LoadProducer>,
        encoder: &mut ProduceEncoder,
        writer: &mut dyn FrameWriter,
    ) {
        let mut requests = RequestBuffer::default();
        while let Some(true) = self.send_next(producer, encoder, writer, &mut requests).await {}
    }

    /// Waits until requests can be sent, and sends them. Returns whether that succeeded, or `None` if the connection
    /// must be closed.
    async fn send_next(
        &self,
        producer: &Rc<LoadProducer>,
        encoder: &mut ProduceEncoder,
        writer: &mut dyn FrameWriter,
        requests: &mut RequestBuffer,
    ) -> Option<bool> {
        let ctx = &producer.ctx;
        while !self.broken.get() && !ctx.closing.get() {
            let now = ctx.now();
            let held = self.throttled_until.get();
            if now < held {
                ctx.world.sleep(Duration::from_nanos((held - now).min(10_000_000))).await;
                continue;
            }
            if producer.needs_producer_id.get() {
                if !self.renew_producer_id(producer).await {
                    self.wake.wait().await;
                }
                // The time to connect and authenticate must not count as request latency or as the generator's send
                // lag.
                self.ready_since.set(ctx.now());
                continue;
            }
            self.encode_ready(producer, encoder, requests);
            if !requests.pieces.is_empty() {
                return Some(self.send(producer, now, writer, &mut requests.pieces).await);
            }
            self.wake.wait().await;
        }
        None
    }

    /// Encodes the requests that can be sent now, and counts them as in flight. Small ones share a write, because
    /// the kernel's work for each write is most of the generator's processor time.
    fn encode_ready(
        &self,
        producer: &Rc<LoadProducer>,
        encoder: &mut ProduceEncoder,
        requests: &mut RequestBuffer,
    ) {
        let (ctx, mut bytes) = (&producer.ctx, 0);
        let in_flight_max = if ctx.load.acks == Acks::None { 1 } else { ctx.load.in_flight };
        while bytes < WRITE_BYTES && self.in_flight.borrow().len() < in_flight_max {
            let (now, mut batches) = (ctx.now(), self.spare.borrow_mut().pop().unwrap_or_default());
            producer.next_request(self, now, &mut batches);
            if batches.is_empty() {
                self.spare.borrow_mut().push(batches);
                break;
            }
            bytes += batches.iter().map(SealedBatch::wire_bytes).sum::<usize>();
            requests.last = requests.last.wrapping_add(1) & i32::MAX;
            self.count_sent(ctx, &batches, now);
            write_request(producer, encoder, requests.last, &mut batches, &mut requests.pieces);
            self.in_flight.borrow_mut().push_back(InFlightRequest {
                correlation: requests.last,
                sent: now,
                batches,
            });
        }
    }

    /// Sends the encoded requests; false if the connection has ended.
    async fn send(
        &self,
        producer: &Rc<LoadProducer>,
        began: u64,
        writer: &mut dyn FrameWriter,
        pieces: &mut Vec<Bytes>,
    ) -> bool {
        let ctx = &producer.ctx;
        let sent = writer.send(pieces).await.is_ok();
        let now = ctx.now();
        if let Some(request) =
            self.in_flight.borrow_mut().pop_back_if(|_| sent && ctx.load.acks == Acks::None)
        {
            self.finish(producer, request.batches, now, |_, _| (Some(0), -1));
        }
        if writer.has_waited() && now - began > SEND_NS_MAX {
            self.ready_since.set(now);
        }
        sent
    }

    fn count_sent(&self, ctx: &ThreadContext, batches: &[SealedBatch], now: u64) {
        let mut measures = ctx.measures.borrow_mut();
        let (mut records, mut bytes) = (0, 0);
        for batch in batches.iter() {
            records += batch.count as u64;
            bytes += batch.value_bytes;
            if batch.attempts == 1 && ctx.load.rate.is_open() {
                let free = batch.ready.max(self.ready_since.get());
                let lag = batch.lateness + now.saturating_sub(free);
                measures.lag.saturating_record_n(lag, batch.count as u64);
            }
        }
        measures.counts.sent.add(records, bytes);
    }

    /// Receives responses until the connection ends.
    async fn receive_responses(
        &self,
        producer: &Rc<LoadProducer>,
        mut reader: Box<dyn FrameReader>,
        version: i16,
        generation: u64,
    ) {
        let mut answers = Vec::new();
        while let Ok(frame) = reader.next(FRAME_BYTES_MAX, READ_TIMEOUT).await {
            // Responses of an earlier connection don't belong to the current requests.
            let is_old = self.generation.get() != generation || self.broken.get();
            if is_old || !self.handle_response(producer, &frame, version, &mut answers) {
                return;
            }
            self.wake.set();
        }
    }

    /// With at most one request in flight a single task sends and receives. That saves a task switch and a poll per
    /// request.
    async fn send_and_wait(
        &self,
        producer: &Rc<LoadProducer>,
        encoder: &mut ProduceEncoder,
        reader: &mut dyn FrameReader,
        writer: &mut dyn FrameWriter,
    ) {
        let version = encoder.version();
        let mut answers = Vec::new();
        let mut requests = RequestBuffer::default();
        while let Some(true) = self.send_next(producer, encoder, writer, &mut requests).await {
            let patience = producer.ctx.load.request_timeout;
            match reader.next(FRAME_BYTES_MAX, patience).await {
                Ok(frame) if self.handle_response(producer, &frame, version, &mut answers) => {}
                _ => return,
            }
        }
    }

    /// Processes one response; false if it doesn't belong to the oldest request or can't be decoded.
    fn handle_response(
        &self,
        producer: &Rc<LoadProducer>,
        frame: &Bytes,
        version: i16,
        answers: &mut Vec<(u32, ProduceResult)>,
    ) -> bool {
        let ctx = &producer.ctx;
        let now = ctx.now();
        let Some((head, body)) = frame.split_first_chunk::<4>() else { return false };
        let full = self.in_flight.borrow().len() >= ctx.load.in_flight;
        let Some(request) = self.in_flight.borrow_mut().pop_front() else { return false };
        answers.clear();
        let expected = request.correlation == i32::from_be_bytes(*head);
        let walked = decode_produce_response(body, version, |topic, answer| {
            answers.push((ctx.topic_index(topic).unwrap_or(u32::MAX), answer))
        });
        let throttle = walked.unwrap_or(0);
        if full {
            self.ready_since.set(now);
        }
        if throttle > 0 {
            self.throttle(ctx, now, u64::from(throttle.unsigned_abs()));
        }
        self.finish(producer, request.batches, now, |nth, batch| {
            let key = ctx.partitions[batch.part];
            let is_its = |(topic, answer): &&(u32, ProduceResult)| (*topic, answer.partition) == key;
            let found = answers.get(nth).filter(is_its).or_else(|| answers.iter().find(is_its));
            found.map_or((None, -1), |(_, answer)| (Some(answer.error_code), answer.base_offset))
        });
        expected && walked.is_ok()
    }

    fn throttle(&self, ctx: &ThreadContext, now: u64, ms: u64) {
        let until = now + ms * 1_000_000;
        self.throttled_until.set(until);
        self.ready_since.set(until);
        ctx.measures.borrow_mut().counts.throttled_ms += ms;
    }

    /// Finishes a request. `answer` returns the error code of a batch (`None` without a response) and its offset.
    fn finish(
        &self,
        producer: &Rc<LoadProducer>,
        mut batches: Vec<SealedBatch>,
        now: u64,
        answer: impl Fn(usize, &SealedBatch) -> (Option<i16>, i64),
    ) {
        for (nth, batch) in batches.drain(..).enumerate() {
            let (error, base_offset) = answer(nth, &batch);
            producer.handle_result(batch, error, base_offset, now);
        }
        self.spare.borrow_mut().push(batches);
    }

    /// Fails all requests in flight, because the connection has ended.
    pub(super) fn fail_in_flight(&self, producer: &Rc<LoadProducer>) {
        let now = producer.ctx.now();
        let requests = std::mem::take(&mut *self.in_flight.borrow_mut());
        for request in requests {
            self.finish(producer, request.batches, now, |_, _| (None, -1));
        }
    }

    /// Call this when batches may be sent that had to wait for the broker, so that their wait doesn't count as lag.
    pub(super) fn resume(&self, now: u64) {
        self.ready_since.update(|since| since.max(now));
        self.wake.set();
    }

    /// Ends the connection if the response to its oldest request is overdue.
    pub(super) fn close_if_overdue(&self, now: u64, patience: Duration) {
        let oldest = self.in_flight.borrow().front().map(|request| request.sent);
        if oldest.is_some_and(|sent| now.saturating_sub(sent) > nanos(patience)) {
            self.broken.set(true);
            self.wake.set();
        }
    }

    /// Requests a new producer ID once the producer has no batch in flight. Returns false if the producer still needs a
    /// new ID.
    async fn renew_producer_id(&self, producer: &Rc<LoadProducer>) -> bool {
        let ctx = &producer.ctx;
        if producer.in_flight.get() > 0 || producer.requests_producer_id.replace(true) {
            ctx.world.sleep(Duration::from_millis(5)).await;
            self.wake.set();
            return false;
        }
        let asked = async {
            let address = ctx.leaders.address(self.broker).unwrap_or_default();
            let mut connection =
                BrokerConnection::open(&ctx.world.shared(), &address, &ctx.connect_options).await?;
            init_producer_id(&mut connection, None).await
        };
        let answer = asked.await;
        producer.requests_producer_id.set(false);
        match answer {
            Ok((id, epoch)) => producer.restart_with_producer_id(id, epoch),
            Err(_) => {
                ctx.world.sleep(RETRY_PAUSE).await;
                self.wake.set();
            }
        }
        !producer.needs_producer_id.get()
    }
}

fn write_request(
    producer: &LoadProducer,
    encoder: &mut ProduceEncoder,
    correlation: i32,
    batches: &mut [SealedBatch],
    pieces: &mut Vec<Bytes>,
) {
    let ctx = &producer.ctx;
    if producer.topics.len() > 1 {
        batches.order_by_key(|batch| ctx.partitions[batch.part]);
    }
    let list = batches.iter().map(|batch| {
        let (topic, partition) = ctx.partitions[batch.part];
        (topic - producer.topics.start as u32, partition, batch.pieces())
    });
    encoder.write(correlation, list, pieces);
}
