//! The state of one client connection, whose responses are sent in the order of their requests.
//!
//! Produce requests of a connection are processed concurrently, so that many of them share a flush. Any other request
//! starts only when all earlier ones have their responses, and must have its own before the next one starts. Apache
//! Kafka processes a connection's requests one after the other (row 7 of `docs/internals/kafka-behaviour.md`).
//!
//! `serve` has the tasks of a connection, and `gate` decides when a request may start.

use super::authentication::Identity;
use super::fetch_state::FetchState;
use super::gate::{Conditions, Memory};
use super::observations::note_end;
use super::quotas::{FETCH, SHARE_FETCH};
use super::response_memory::{Budget, ResponseMemory};
use super::share::ShareState;
use super::trace::TracedRequest;
use super::turns::CostEstimate;
use super::usage::{ClientTraffic, Usage};
use bytes::Bytes;
use futures_lite::future::or;
use ringlog_api::{RequestHeader, RequestSubject};
use ringlog_base::limits::{
    COPIED_FRAME_BYTES_MAX, MEASURED_NAME_BYTES_MAX, PIPELINE_MAX, SMALL_RESPONSE_BYTES_MAX,
};
use ringlog_base::notify::Notify;
use ringlog_io::World;
use ringlog_metrics::DisconnectReason;
use ringlog_shard_context::node::NodeContext;
use ringlog_wire::Str;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// Ready responses are combined into one send until they reach this size.
const SEND_BYTES: usize = 1024 * 1024;

/// The placeholder that log lines show instead of a client address for requests from the admin pages.
pub(super) const CONSOLE: &str = "console";

/// The place of a response in the order of the connection.
#[derive(Debug, Default)]
enum ResponseSlot {
    #[default]
    Pending,
    /// The response is ready, in pieces.
    Ready(Vec<Bytes>, Rc<TracedRequest>),
    /// There is no response, because acks=0.
    NoResponse,
}

impl ResponseSlot {
    fn bytes(&self) -> usize {
        match self {
            ResponseSlot::Ready(pieces, _) => pieces.iter().map(Bytes::len).sum(),
            ResponseSlot::Pending | ResponseSlot::NoResponse => 0,
        }
    }
}

/// Responses that are sent together.
#[derive(Default)]
pub(super) struct Outgoing {
    pub(super) pieces: Vec<Bytes>,
    /// The size of each response, and its request.
    pub(super) requests: Vec<(usize, Rc<TracedRequest>)>,
}

/// The state that the connection's two tasks and its requests share.
#[derive(Debug)]
pub(super) struct Connection {
    slots: RefCell<VecDeque<ResponseSlot>>,
    /// The number of the first request in `slots`.
    first: Cell<u64>,
    /// The size of the last request.
    request_bytes: Cell<usize>,
    /// The slots beyond `PIPELINE_MAX` on all connections of the shard.
    extra_requests: Rc<Cell<usize>>,
    closing: Cell<bool>,
    /// The client no longer receives responses, so new requests get no response slot.
    abandoned: Cell<bool>,
    /// Some requests were still in progress when their response slots were dropped.
    has_orphans: Cell<bool>,
    /// The connection ends with the responses of the requests in progress.
    sends_last: Cell<bool>,
    /// The reason for the end of the connection was logged.
    end_reported: Cell<bool>,
    /// Bytes of responses that the client hasn't received yet. They count towards the shard's budget.
    unsent: Cell<usize>,
    /// The memory for responses of the connection's user.
    memory: RefCell<ResponseMemory>,
    /// Notified when a slot changes, or the connection closes.
    changed: Notify,
    /// The client's address and port, for log messages.
    peer: String,
    identity: Identity,
    /// The traffic counters for the client ID of the connection's first request.
    traffic: OnceCell<Rc<ClientTraffic>>,
    /// The end of the pause during which no requests are read, because the client has exceeded a quota.
    throttled_until: Cell<Option<Duration>>,
    cost: CostEstimate,
    /// The number of requests that wait for a job, pause between two steps, or have filled the backlog of one of several disks.
    /// No further request is read meanwhile.
    jobs: Cell<usize>,
    fetch: FetchState,
    share: ShareState,
    subject: RefCell<RequestSubject>,
    /// A copy of the client ID of an earlier large request, which saves later requests an allocation.
    client_id: RefCell<Str>,
}

/// A request's place in the order of its connection's responses.
#[derive(Clone, Debug)]
pub(super) struct Ticket {
    pub(super) connection: Rc<Connection>,
    number: u64,
    pub(super) request: Rc<TracedRequest>,
}

impl Connection {
    pub(super) fn new(
        peer: String,
        identity: Identity,
        budget: &Rc<Budget>,
        extra_requests: &Rc<Cell<usize>>,
    ) -> Rc<Self> {
        Rc::new(Connection {
            slots: RefCell::default(),
            first: Cell::new(0),
            request_bytes: Cell::new(0),
            extra_requests: extra_requests.clone(),
            closing: Cell::new(false),
            abandoned: Cell::new(false),
            has_orphans: Cell::new(false),
            sends_last: Cell::new(false),
            end_reported: Cell::new(false),
            unsent: Cell::new(0),
            memory: RefCell::new(budget.of(identity.payer())),
            changed: Notify::default(),
            identity,
            traffic: OnceCell::new(),
            throttled_until: Cell::new(None),
            cost: CostEstimate::default(),
            jobs: Cell::new(0),
            fetch: FetchState::default(),
            share: ShareState::default(),
            subject: RefCell::default(),
            client_id: RefCell::new(Str::EMPTY),
            peer,
        })
    }

    pub(super) fn subject(&self) -> &RefCell<RequestSubject> {
        &self.subject
    }

    pub(super) fn peer(&self) -> &str {
        &self.peer
    }

    pub(super) fn identity(&self) -> &Identity {
        &self.identity
    }

    pub(super) fn cost(&self) -> &CostEstimate {
        &self.cost
    }

    pub(super) fn fetch(&self) -> &FetchState {
        &self.fetch
    }

    pub(super) fn share(&self) -> &ShareState {
        &self.share
    }

    pub(super) fn memory(&self) -> ResponseMemory {
        self.memory.borrow().clone()
    }

    /// Moves the unsent responses to the user who has just logged in.
    pub(super) fn change_user(&self, memory: ResponseMemory) {
        memory.reserve(self.unsent.get());
        self.memory.replace(memory).release(self.unsent.get());
    }

    fn hold(&self, bytes: usize) {
        self.unsent.set(self.unsent.get() + bytes);
        self.memory.borrow().reserve(bytes);
    }

    fn release(&self, bytes: usize) {
        self.unsent.set(self.unsent.get() - bytes);
        self.memory.borrow().release(bytes);
    }

    pub(super) fn ticket(self: &Rc<Self>, request: Rc<TracedRequest>) -> Ticket {
        let mut slots = self.slots.borrow_mut();
        let number = self.first.get() + slots.len() as u64;
        match self.is_abandoned() {
            true => self.has_orphans.set(true),
            false => slots.push_back(ResponseSlot::Pending),
        }
        self.extra_requests.update(|all| all + usize::from(slots.len() > PIPELINE_MAX));
        self.request_bytes.set(request.bytes);
        Ticket { connection: self.clone(), number, request }
    }

    pub(super) fn in_flight(&self) -> usize {
        self.slots.borrow().len()
    }

    /// Moves the next ready responses to `out`. Returns their size, or `None` if the next response isn't ready.
    fn take_ready(&self, out: &mut Outgoing) -> Option<usize> {
        let mut slots = self.slots.borrow_mut();
        let (mut bytes, mut any) = (0, false);
        while bytes < SEND_BYTES {
            match slots.front_mut() {
                None | Some(ResponseSlot::Pending) => break,
                Some(slot) => bytes += slot.bytes(),
            }
            if let Some(ResponseSlot::Ready(mut answer, request)) = slots.pop_front() {
                out.requests.push((answer.iter().map(Bytes::len).sum(), request));
                out.pieces.append(&mut answer);
            }
            self.first.set(self.first.get() + 1);
            self.extra_requests.update(|all| all - usize::from(slots.len() >= PIPELINE_MAX));
            any = true;
        }
        if slots.is_empty() {
            slots.shrink_to(PIPELINE_MAX);
        }
        any.then_some(bytes)
    }

    /// Waits until responses are ready or the connection closes, and moves the responses to `out`. Returns their size,
    /// which the caller passes to `end_send`.
    pub(super) async fn begin_send(&self, out: &mut Outgoing) -> usize {
        let mut taken = None;
        let is_ready = || {
            taken = self.take_ready(out);
            taken.is_some() || self.is_closing()
        };
        self.until(is_ready).await;
        // The slots are already free, so the next request may start before the responses are sent.
        self.changed.notify();
        taken.unwrap_or_default()
    }

    pub(super) fn end_send(&self, bytes: usize) {
        self.release(bytes);
        self.changed.notify();
    }

    /// Waits for a condition that depends on the connection's requests, its responses or its end.
    pub(super) async fn until(&self, condition: impl FnMut() -> bool) {
        self.changed.until(condition).await;
    }

    /// Reports why the broker ends the connection. Only the first reason counts.
    pub(super) fn report_end(&self, node: &NodeContext, cause: DisconnectReason, reason: &str) {
        if !self.end_reported.replace(true) {
            note_end(node, self, cause, reason);
        }
    }

    pub(super) fn close_for(&self, node: &NodeContext, cause: DisconnectReason, reason: &str) {
        self.report_end(node, cause, reason);
        self.close();
    }

    /// Starts no further request, and closes the connection after the responses that it still owes.
    pub(super) fn end_after_responses(&self) {
        self.sends_last.set(true);
    }

    /// Reads no further request before this time.
    pub(super) fn throttle_until(&self, end: Duration) {
        self.throttled_until.update(|until| until.max(Some(end)));
    }

    pub(super) async fn wait_while_throttled(&self, world: &World) {
        while let Some(until) = self.throttled_until.get() {
            let pause = until.saturating_sub(world.mono());
            if pause.is_zero() || self.is_abandoned() {
                self.throttled_until.set(None);
            } else {
                or(world.sleep(pause), self.abandoned()).await;
            }
        }
    }

    /// What the connection's state contributes to the decision of the gate. `has_place` says that the connection is the
    /// first in its user's line for memory.
    pub(super) fn conditions(&self, runs_alone: bool, has_place: bool) -> Conditions {
        let (memory, in_flight) = (self.memory.borrow(), self.in_flight());
        let has_memory = if has_place { !memory.is_exhausted() } else { memory.is_open() };
        Conditions {
            is_closing: self.is_closing(),
            is_ending: self.sends_last.get(),
            is_abandoned: self.is_abandoned(),
            in_flight,
            request_bytes: self.request_bytes.get(),
            extra_requests: self.extra_requests.get(),
            is_occupied: self.jobs.get() > 0 || runs_alone && in_flight > 0,
            is_throttled: self.throttled_until.get().is_some(),
            has_unsent_responses: self.has_unsent_responses(),
            memory: match has_memory {
                true if memory.left_for_fetches() > 0 => Memory::Plenty,
                true => Memory::Little,
                false => Memory::Nothing,
            },
            ..Conditions::default()
        }
    }

    pub(super) fn has_orphans(&self) -> bool {
        self.has_orphans.get()
    }

    /// Ends the connection and drops the responses that aren't sent yet.
    pub(super) fn close(&self) {
        self.closing.set(true);
        self.abandon();
    }

    /// Drops all responses, now and in future. Requests can still be read.
    pub(super) fn abandon(&self) {
        self.abandoned.set(true);
        let slots = self.slots.take();
        self.extra_requests.update(|all| all - slots.len().saturating_sub(PIPELINE_MAX));
        if slots.iter().any(|slot| matches!(slot, ResponseSlot::Pending)) {
            self.has_orphans.set(true);
        }
        self.release(slots.iter().map(ResponseSlot::bytes).sum());
        self.changed.notify();
    }

    pub(super) fn begin_job(&self) {
        self.jobs.set(self.jobs.get() + 1);
    }

    pub(super) fn end_job(&self) {
        self.jobs.set(self.jobs.get() - 1);
        self.changed.notify();
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.abandoned.get()
    }

    /// Whether the requests come from the console, and not over a socket.
    pub(super) fn is_console(&self) -> bool {
        self.peer == CONSOLE
    }

    /// Replaces the client ID of a large request by a copy. The header is kept until the response is sent, and a slice
    /// would keep the whole frame in the receive memory.
    pub(super) fn detach_client_id(&self, header: &mut RequestHeader) {
        if let Some(id) = header.client_id.as_mut().filter(|_| header.bytes > COPIED_FRAME_BYTES_MAX) {
            let mut kept = self.client_id.borrow_mut();
            *id = if *kept == *id { kept.clone() } else { id.detached() };
            if *kept != *id && id.len() <= MEASURED_NAME_BYTES_MAX {
                *kept = id.clone();
            }
        }
    }

    pub(super) fn has_unsent_responses(&self) -> bool {
        self.unsent.get() > 0
    }

    pub(super) fn is_closing(&self) -> bool {
        self.closing.get()
    }

    pub(super) fn traffic(&self, usage: &Usage, request: &RequestHeader) -> &ClientTraffic {
        self.traffic
            .get_or_init(|| usage.client(request.client_id.as_deref().unwrap_or_default(), self.host()))
    }

    /// Whether a request of this connection has been counted.
    pub(super) fn has_traffic(&self) -> bool {
        self.traffic.get().is_some()
    }

    pub(super) fn host(&self) -> Str {
        self.identity.client().host.clone()
    }

    /// Completes when nobody receives responses any more, because either side has ended the connection.
    pub(super) async fn abandoned(&self) {
        self.changed.until(|| self.is_abandoned()).await;
    }

    /// Waits for a result. Returns `None` if the client goes away first.
    pub(super) async fn unless_abandoned<T>(&self, result: impl Future<Output = T>) -> Option<T> {
        let abandoned = async {
            self.abandoned().await;
            None
        };
        or(abandoned, async { Some(result.await) }).await
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.memory.get_mut().release(self.unsent.get());
    }
}

impl Ticket {
    /// Whether the request came over this connection.
    pub(super) fn is_of(&self, connection: &Rc<Connection>) -> bool {
        Rc::ptr_eq(&self.connection, connection)
    }

    /// A producer with acks=0 may hang up before its batches are appended.
    pub(super) fn outlives_its_client(&self) -> bool {
        self.request.api_key == super::PRODUCE
    }

    /// Whether the request is to go on after a pause.
    pub(super) fn is_wanted(&self) -> bool {
        !self.connection.is_closing() && (self.outlives_its_client() || !self.connection.is_abandoned())
    }

    /// Who sent the request.
    pub(super) fn identity(&self) -> &Identity {
        &self.connection.identity
    }

    /// Sets the response. It is dropped if the connection has ended.
    pub(super) fn answer(&self, pieces: Vec<Bytes>) {
        self.settle(ResponseSlot::Ready(pieces, self.request.clone()));
    }

    /// Ends the request without a response.
    pub(super) fn end_without_response(&self) {
        self.settle(ResponseSlot::NoResponse);
    }

    /// Closes the connection, because the request can't be served.
    pub(super) fn close_connection(&self, node: &NodeContext, cause: DisconnectReason, reason: &str) {
        let RequestHeader { api_key, version, .. } = **self.request;
        self.connection.close_for(node, cause, &format!("{reason} (API {api_key}, version {version})"));
    }

    /// Counts a large response that was built at once, such as the members of a group for its leader, like a large batch.
    /// A slow client would otherwise hold up the other requests of its user.
    fn move_to_large_batches(&self, bytes: usize) {
        let (request, memory) = (&self.request, self.connection.memory.borrow());
        if bytes > SMALL_RESPONSE_BYTES_MAX
            && memory.is_large_batch(bytes)
            && !request.is_listing()
            && !matches!(request.api_key, FETCH | SHARE_FETCH)
        {
            request.keep_batch(memory.try_reserve_batch(bytes));
        }
    }

    fn settle(&self, outcome: ResponseSlot) {
        let connection = &self.connection;
        let first = connection.first.get();
        let index = self.number.checked_sub(first).and_then(|index| usize::try_from(index).ok());
        let bytes = outcome.bytes();
        let settled = index.is_some_and(|index| {
            let mut slots = connection.slots.borrow_mut();
            let Some(slot) = slots.get_mut(index) else { return false };
            let before = std::mem::replace(slot, outcome);
            assert!(
                matches!(before, ResponseSlot::Pending | ResponseSlot::NoResponse),
                "a request has one response"
            );
            true
        });
        if settled {
            self.move_to_large_batches(bytes);
            connection.hold(bytes);
        }
        self.request.answered(bytes);
        connection.changed.notify();
    }
}
