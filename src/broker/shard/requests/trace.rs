//! Measures how long the stages of requests take. The times are recorded when the response is sent: in histograms and,
//! for slow requests, in the flight recorder.

use super::Requests;
use super::connection::Ticket;
use super::request_memory::RequestMemory;
use super::response_memory::BatchMemory;
use crate::BrokerRuntime;
use crate::message::Waited;
use ringlog_api::RequestHeader;
use ringlog_base::TopicId;
use ringlog_io::World;
use ringlog_metrics::{RequestTiming, SlowRequest, Stage};
use std::cell::{Cell, RefCell};
use std::ops::Deref;
use std::rc::Rc;
use std::time::Duration;

/// One in this many requests is timed precisely. Reading the clock for every request would cost 1% of a small request.
const PRECISE_EVERY: u64 = 8;

/// The header and the times of a request, which are kept until its response is sent.
#[derive(Debug)]
pub(super) struct TracedRequest {
    header: RequestHeader,
    timing: Cell<RequestTiming>,
    /// How long this shard has worked on the request. `None` if there were no quotas when it arrived.
    busy: Cell<Option<Duration>>,
    /// How long the client is throttled because of this request.
    throttle_ms: Cell<u64>,
    /// The memory that is counted for the request. `None` for a small request.
    pub(super) memory: RefCell<Option<RequestMemory>>,
    /// The memory of a fetch's first batch, if that exceeds the limits of the fetch.
    pub(super) first_batch: RefCell<Option<BatchMemory>>,
    /// The topic of a Produce request, if all its partitions belong to one topic.
    pub(super) topic: Cell<Option<TopicId>>,
}

impl TracedRequest {
    pub(super) fn new(header: RequestHeader, timing: RequestTiming) -> Rc<Self> {
        let (busy, throttle_ms) = (Cell::default(), Cell::default());
        Rc::new(TracedRequest {
            header,
            timing: Cell::new(timing),
            busy,
            throttle_ms,
            memory: RefCell::default(),
            first_batch: RefCell::default(),
            topic: Cell::default(),
        })
    }

    pub(super) fn busy_time(&self) -> Option<Duration> {
        self.busy.get()
    }

    pub(super) fn set_busy_time(&self, time: Duration) {
        self.busy.set(Some(time));
    }

    pub(super) fn throttle_ms(&self) -> u64 {
        self.throttle_ms.get()
    }

    /// Throttles the client for at least this time.
    pub(super) fn throttle(&self, ms: u64) {
        self.throttle_ms.set(self.throttle_ms.get().max(ms));
    }

    /// Throttles the client no longer than this, because a part of what it used was returned to its quota.
    pub(super) fn shorten_throttle(&self, ms: u64) {
        self.throttle_ms.set(self.throttle_ms.get().min(ms));
    }

    fn end(&self, stage: Stage, at: Duration) {
        let mut timing = self.timing.get();
        timing.end(stage, at);
        self.timing.set(timing);
    }
}

impl Deref for TracedRequest {
    type Target = RequestHeader;

    fn deref(&self) -> &RequestHeader {
        &self.header
    }
}

impl<B: BrokerRuntime> Requests<B> {
    /// Begins to measure a request whose frame was read between `began` and `complete`.
    pub(super) fn begin_trace(&self, began: Duration, complete: Duration) -> RequestTiming {
        let number = self.count.get() + 1;
        self.count.set(number);
        let mut timing = RequestTiming::begin(began, number.is_multiple_of(PRECISE_EVERY));
        timing.end(Stage::Read, complete);
        timing.end(Stage::Line, self.time_for(&timing));
        timing
    }

    fn time_for(&self, timing: &RequestTiming) -> Duration {
        let world = self.node.world();
        if timing.is_precise() { world.mono() } else { world.turn_start() }
    }

    /// Records that a stage of a request has ended.
    pub(super) fn end_stage(&self, ticket: &Ticket, stage: Stage) {
        let request = &ticket.request;
        request.end(stage, self.time_for(&request.timing.get()));
    }

    /// Records what the last of a request's partitions has waited for.
    pub(super) fn end_wait(&self, ticket: &Ticket, waited: Waited) {
        if let Some(times) = waited.flush {
            ticket.request.end(Stage::Queue, times.begun);
            ticket.request.end(Stage::Write, times.written);
            ticket.request.end(Stage::Flush, times.durable);
        }
        if waited.for_followers {
            self.end_stage(ticket, Stage::Replicate);
        }
    }

    /// Records that the response was sent.
    pub(super) fn end_trace(&self, request: &TracedRequest, bytes: usize, peer: &str) {
        request.end(Stage::Send, self.time_for(&request.timing.get()));
        let timing = request.timing.get();
        if timing.is_precise()
            && let Some(times) = self.node.stages().of(request.api_key)
        {
            times.record(&timing);
        }
        let ended_ms = self.turn_ms();
        if self.slowest.borrow().is_among_slowest(ended_ms, timing.broker_time()) {
            let client = request.client_id.as_ref().map_or("", |id| id);
            let client = format!("{peer} ({client})");
            let (api_key, version) = (request.api_key, request.version);
            self.slowest.borrow_mut().record(SlowRequest {
                ended_ms,
                api_key,
                version,
                client,
                bytes,
                timing,
            });
        }
    }

    fn turn_ms(&self) -> i64 {
        i64::try_from(self.node.world().turn_start().as_millis()).unwrap_or(i64::MAX)
    }

    /// The slowest requests of the last minutes, the slowest first, with a description of each.
    pub(crate) fn slowest(&self) -> Vec<(Duration, String)> {
        let slowest = self.slowest.borrow();
        let line = |slow: &&SlowRequest| {
            (slow.timing.broker_time(), slow.format_line(ringlog_api::api_name(slow.api_key)))
        };
        slowest.slowest(self.turn_ms()).iter().map(line).collect()
    }
}
