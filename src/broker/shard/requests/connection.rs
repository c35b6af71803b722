//! One client connection: reads requests, and sends responses in the same order.
//!
//! Produce requests of a connection are processed concurrently, so that many of them share a flush. Any other request
//! starts only when all earlier ones have their responses, and must have its own before the next one starts. Apache
//! Kafka processes a connection's requests one after the other (row 7 of `docs/kafka-behaviour.md`).

use super::Requests;
use super::authentication::Identity;
use super::fetch::FetchState;
use super::quota_holds::{self, FirstRequests};
use super::response_memory::ResponseMemory;
use super::trace::TracedRequest;
use super::turns::CostEstimate;
use super::usage::{ClientTraffic, Usage};
use crate::BrokerRuntime;
use bytes::Bytes;
use futures_lite::future::or;
use ringlog_api::{RequestHeader, plan_bare_message};
use ringlog_base::limits::{COPIED_FRAME_BYTES_MAX, FRAME_BYTES_MAX, MEASURED_NAME_BYTES_MAX, PIPELINE_MAX};
use ringlog_base::notify::Notify;
use ringlog_io::{FrameReader, FrameWriter, NetError, PeerWatch, Stream, World};
use ringlog_metrics::incidents::{IncidentKey, IncidentKind};
use ringlog_metrics::{DisconnectReason, RequestTiming, Stage};
use ringlog_wire::Str;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// The first bytes of a Produce request: its API key, which is 0.
const PRODUCE: [u8; 2] = [0, 0];

/// Pause between calls of `World::disconnect_slow_clients_sooner` while requests wait for memory.
const PRESS_PAUSE: Duration = Duration::from_secs(1);

/// How long a client that has hung up still gets responses. It may have closed only its sending direction.
const HANG_UP_GRACE: Duration = Duration::from_secs(1);

/// Interval at which a connection with a waiting fetch is checked for a backlog of unread requests.
const BACKLOG_PAUSE: Duration = Duration::from_secs(2);

/// Ready responses are combined into one send until they reach this size.
const SEND_BYTES: usize = 1024 * 1024;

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
struct Outgoing {
    pieces: Vec<Bytes>,
    /// The size of each response, and its request.
    requests: Vec<(usize, Rc<TracedRequest>)>,
}

/// The state that the connection's two tasks and its requests share.
#[derive(Debug)]
pub(super) struct Connection {
    slots: RefCell<VecDeque<ResponseSlot>>,
    /// The number of the first request in `slots`.
    first: Cell<u64>,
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
    memory: ResponseMemory,
    /// Notified when a slot changes, or the connection closes.
    changed: Notify,
    /// The client's address and port, for log messages.
    peer: String,
    pub(super) identity: Identity,
    /// The traffic counters for the client ID of the connection's first request.
    traffic: OnceCell<Rc<ClientTraffic>>,
    /// The end of the pause during which no requests are read, because the client has exceeded a quota.
    pub(super) throttled_until: Cell<Option<Duration>>,
    pub(super) first_requests: FirstRequests,
    pub(super) cost: CostEstimate,
    /// The number of requests that wait for a job or pause between two steps. No further request is read meanwhile.
    jobs: Cell<usize>,
    pub(super) fetch: FetchState,
    /// A copy of the client ID of an earlier large request, which saves later requests an allocation.
    client_id: RefCell<Str>,
}

/// The incident that a closed connection counts as. Idle connections are closed routinely.
fn incident_of(cause: DisconnectReason) -> Option<IncidentKind> {
    use DisconnectReason as Reason;
    match cause {
        Reason::IdleOrSlow => None,
        Reason::Unauthenticated => Some(IncidentKind::LoginFailed),
        Reason::FailedTls => Some(IncidentKind::TlsFailed),
        Reason::InvalidFrameLength | Reason::Malformed | Reason::Unanswerable => {
            Some(IncidentKind::BadRequest)
        }
        Reason::NoReceiveMemory | Reason::UnreadResponses | Reason::OverQuota => {
            Some(IncidentKind::Disconnected)
        }
    }
}

/// The address without the port.
fn host_of(peer: &str) -> Str {
    let host = peer.rsplit_once(':').map_or(peer, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']').into()
}

async fn time_out(world: &impl World, after: Duration) -> Result<Bytes, NetError> {
    world.sleep(after).await;
    Err(NetError::TimedOut)
}

/// A request's place in the order of its connection's responses.
#[derive(Clone, Debug)]
pub(super) struct Ticket {
    pub(super) connection: Rc<Connection>,
    number: u64,
    pub(super) request: Rc<TracedRequest>,
}

impl Connection {
    pub(super) fn new(peer: String, identity: Identity, memory: ResponseMemory) -> Rc<Self> {
        Rc::new(Connection {
            slots: RefCell::default(),
            first: Cell::new(0),
            closing: Cell::new(false),
            abandoned: Cell::new(false),
            has_orphans: Cell::new(false),
            sends_last: Cell::new(false),
            end_reported: Cell::new(false),
            unsent: Cell::new(0),
            memory,
            changed: Notify::default(),
            identity,
            traffic: OnceCell::new(),
            throttled_until: Cell::new(None),
            first_requests: FirstRequests::default(),
            cost: CostEstimate::default(),
            jobs: Cell::new(0),
            fetch: FetchState::default(),
            client_id: RefCell::new(Str::EMPTY),
            peer,
        })
    }

    fn hold(&self, bytes: usize) {
        self.unsent.set(self.unsent.get() + bytes);
        self.memory.reserve(bytes);
    }

    fn release(&self, bytes: usize) {
        self.unsent.set(self.unsent.get() - bytes);
        self.memory.release(bytes);
    }

    fn ticket(self: &Rc<Self>, request: Rc<TracedRequest>) -> Ticket {
        let mut slots = self.slots.borrow_mut();
        let number = self.first.get() + slots.len() as u64;
        match self.is_abandoned() {
            true => self.has_orphans.set(true),
            false => slots.push_back(ResponseSlot::Pending),
        }
        Ticket { connection: self.clone(), number, request }
    }

    fn in_flight(&self) -> usize {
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
            any = true;
        }
        any.then_some(bytes)
    }

    /// Ends the connection and drops the responses that aren't sent yet.
    pub(super) fn close(&self) {
        self.closing.set(true);
        self.abandon();
    }

    /// Drops all responses, now and in future. Requests can still be read.
    fn abandon(&self) {
        self.abandoned.set(true);
        let slots = self.slots.take();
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
        self.peer == super::operator::PEER
    }

    /// Replaces the client ID of a large request by a copy. The header is kept until the response is sent, and a slice
    /// would keep the whole frame in the receive memory.
    fn detach_client_id(&self, header: &mut RequestHeader) {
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

    pub(super) fn host(&self) -> Str {
        self.identity.client().host.clone()
    }

    /// Completes when nobody receives responses any more, because either side has ended the connection.
    pub(super) async fn abandoned(&self) {
        self.changed.until(|| self.is_abandoned()).await;
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.memory.release(self.unsent.get());
    }
}

impl Ticket {
    /// Whether the request came over this connection.
    pub(super) fn is_of(&self, connection: &Rc<Connection>) -> bool {
        Rc::ptr_eq(&self.connection, connection)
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
            connection.hold(bytes);
        }
        if let Some(memory) = self.request.memory.borrow_mut().as_mut() {
            memory.answered(bytes);
        }
        connection.changed.notify();
    }
}

impl<B: BrokerRuntime> Requests<B> {
    /// Serves one connection until either side ends it.
    pub(crate) async fn serve(self: Rc<Self>, stream: <B::World as World>::Stream, listener: usize) {
        let subject_rules = self.subject_rules[listener].clone();
        let listener = &self.node.conf().net.listeners[listener];
        let now = self.node.world().turn_start();
        let peer = stream.peer();
        let identity = Identity::new(host_of(&peer), listener, subject_rules, now);
        let connection = Connection::new(peer, identity, self.memory.clone());
        let _listed = listener.sasl.is_some().then(|| self.sasl_connections.add(&connection));
        let watch = stream.watch();
        let (mut reader, writer) = stream.split();
        if !connection.identity.is_known() {
            reader.set_login_pending(true);
        }
        self.node.world().spawn(self.clone().send_responses(connection.clone(), writer));
        let end = match self.admits(&connection) {
            true => {
                or(self.receive_requests(&connection, reader), self.watch_client(&connection, watch)).await
            }
            false => None,
        };
        self.node.metrics().count_closed_connection();
        if let Some(error) = end {
            let cause = match error {
                NetError::Closed | NetError::Unreachable(_) => None,
                NetError::FrameLength(_) => Some(DisconnectReason::InvalidFrameLength),
                NetError::TimedOut => Some(DisconnectReason::IdleOrSlow),
                NetError::Budget => Some(DisconnectReason::NoReceiveMemory),
                NetError::Evicted => Some(DisconnectReason::Unauthenticated),
                NetError::Tls(_) => Some(DisconnectReason::FailedTls),
            };
            cause.into_iter().for_each(|cause| self.report_end(&connection, cause, &error.to_string()));
        }
        connection.close();
        if connection.has_orphans.get() {
            self.stop_waiting(&connection);
            self.forget_calls_of(&connection);
        }
    }

    /// Watches for a client's hang-up, and then ends the waits of its requests. The reading task can't notice a hang-up
    /// while a request waits or the client is throttled. Completes only if the connection must end at once.
    ///
    /// The connection itself ends when `receive_requests` reaches the end of the stream. So Produce requests that were
    /// sent before the hang-up are still appended, which producers with acks=0 rely on.
    async fn watch_client(&self, connection: &Connection, watch: impl PeerWatch) -> Option<NetError> {
        // The client's FIN may be queued behind unread requests. Answering the waiting fetch reveals the hang-up,
        // because a closed socket replies with a reset.
        let end_blocking_fetches = async {
            loop {
                connection.fetch.long_wait.notified().await;
                while connection.fetch.is_in_progress() {
                    self.node.world().sleep(BACKLOG_PAUSE).await;
                    if watch.has_backlog() {
                        self.stop_waiting(connection);
                    }
                }
            }
        };
        if or(watch.hung_up(), end_blocking_fetches).await == NetError::Evicted {
            return Some(NetError::Evicted);
        }
        connection.fetch.has_hung_up.set(true);
        self.stop_waiting(connection);
        self.node.world().sleep(HANG_UP_GRACE).await;
        connection.abandon();
        std::future::pending().await
    }

    /// Closes the connection because a request can't be served.
    pub(super) fn close_connection(&self, ticket: &Ticket, cause: DisconnectReason, reason: &str) {
        let RequestHeader { api_key, version, .. } = **ticket.request;
        let reason = format!("{reason} (API {api_key}, version {version})");
        self.report_end(&ticket.connection, cause, &reason);
        ticket.connection.close();
    }

    /// Sends the last response of a connection, and closes it.
    pub(super) fn answer_last(
        &self,
        ticket: &Ticket,
        frame: Vec<Bytes>,
        cause: DisconnectReason,
        reason: &str,
    ) {
        self.make_last(&ticket.connection, cause, reason);
        ticket.answer(frame);
    }

    /// Starts no further request of a connection, and closes the connection after the responses that it still owes.
    pub(super) fn make_last(&self, connection: &Connection, cause: DisconnectReason, reason: &str) {
        self.report_end(connection, cause, reason);
        connection.sends_last.set(true);
    }

    /// Counts the reason for which the broker ends a connection, and logs it unless there are too many.
    pub(super) fn report_end(&self, connection: &Connection, cause: DisconnectReason, reason: &str) {
        if connection.end_reported.replace(true) {
            return;
        }
        self.node.metrics().count_disconnect(cause);
        if let Some(kind) = incident_of(cause) {
            self.node
                .note(kind, IncidentKey { host: &connection.host(), what: reason, ..IncidentKey::default() });
        }
        if let Some(suppressed) = self.node.may_log(cause.log_kind()) {
            tracing::info!(peer = %connection.peer, reason, suppressed, "closing a connection");
        }
    }

    /// Processes a request that didn't arrive over a socket. Returns its response in one piece, which is empty if there
    /// is no response.
    pub(super) async fn answer_frame(self: &Rc<Self>, connection: &Rc<Connection>, frame: Bytes) -> Bytes {
        self.wait_for_memory().await;
        let now = self.node.world().turn_start();
        self.take_request(connection, frame, self.begin_trace(now, now));
        self.memory.admit_next();
        let (mut out, mut taken) = (Outgoing::default(), None);
        let ready = || {
            taken = connection.take_ready(&mut out);
            taken.is_some() || connection.is_closing()
        };
        connection.changed.until(ready).await;
        for (bytes, request) in out.requests.drain(..) {
            connection.traffic(&self.usage, &request).count_response(bytes);
            self.end_trace(&request, bytes, &connection.peer);
        }
        connection.release(taken.unwrap_or_default());
        match out.pieces.len() {
            1 => out.pieces.remove(0),
            _ => out.pieces.concat().into(),
        }
    }

    async fn receive_requests(
        self: &Rc<Self>,
        connection: &Rc<Connection>,
        mut reader: impl FrameReader,
    ) -> Option<NetError> {
        let net = &self.node.conf().net;
        let limits = (net.request_bytes_max.min(FRAME_BYTES_MAX), net.idle_max);
        let closing = || connection.is_closing();
        let alone = || connection.in_flight() == 0 || closing();
        loop {
            let has_room = || connection.in_flight() < PIPELINE_MAX && connection.jobs.get() == 0;
            connection.changed.until(|| has_room() || closing()).await;
            if connection.sends_last.get() {
                connection.changed.until(alone).await;
                return None;
            }
            self.wait_while_throttled(connection).await;
            self.append_room.wait().await;
            self.node.mesh().wait_for_room().await;
            let (bytes_max, idle) = connection.identity.frame_limits(limits, self.node.world().turn_start());
            let next = match connection.identity.is_known() {
                true => reader.next(bytes_max, idle).await,
                // An unauthenticated client has one deadline for the whole authentication.
                false if idle.is_zero() => Err(NetError::TimedOut),
                false => or(reader.next(bytes_max, idle), time_out(self.node.world(), idle)).await,
            };
            let frame = match next {
                Ok(frame) => frame,
                Err(error) => return Some(error),
            };
            // The first frame comes after the TLS handshake, so the client's certificate is known.
            if let Err(reason) = connection.identity.take_certificate(|| reader.peer_certificate()) {
                self.report_end(connection, DisconnectReason::FailedTls, reason);
                return None;
            }
            let (began, complete) = (reader.frame_start(), self.node.world().turn_start());
            let has_quotas = self.has_quotas() && connection.identity.is_known();
            if has_quotas && !quota_holds::hold(self, connection, &frame).await {
                let reason = "the client is over a quota, and its request can't wait that long";
                self.report_end(connection, DisconnectReason::OverQuota, reason);
                return None;
            }
            if self.node.is_draining() {
                // The client will send this request again to another broker. Earlier requests still get their
                // responses.
                connection.changed.until(alone).await;
                return None;
            }
            let overlaps = frame.starts_with(&PRODUCE) && connection.identity.is_known();
            if !overlaps {
                connection.changed.until(alone).await;
                if connection.is_abandoned() && !closing() {
                    continue;
                }
                connection.cost.expect_frame(frame.len());
            }
            self.wait_for_turn(connection).await;
            if !overlaps || connection.unsent.get() > 0 {
                self.wait_for_memory().await;
            }
            if !closing() {
                let timing = self.begin_trace(began, complete);
                self.work_for(connection, || self.take_request(connection, frame, timing));
            }
            self.memory.admit_next();
            if !overlaps {
                connection.changed.until(alone).await;
            }
            if closing() {
                return None;
            }
            if !overlaps && connection.identity.is_known() {
                reader.set_login_pending(false);
            }
        }
    }

    fn take_request(self: &Rc<Self>, connection: &Rc<Connection>, frame: Bytes, timing: RequestTiming) {
        let identity = &connection.identity;
        if let Some(header) = identity.header_of_bare_message() {
            let ticket = connection.ticket(TracedRequest::new(header, timing));
            let mut out = self.node.outbox();
            self.perform(ticket, plan_bare_message(frame), &mut out);
            return self.node.route(out);
        }
        let parsed = RequestHeader::parse(frame, &identity.client());
        match parsed {
            Ok((mut header, body)) => {
                connection.detach_client_id(&mut header);
                if let Err(reason) = identity.admit(&header, self.node.world().turn_start()) {
                    self.report_end(connection, DisconnectReason::Unauthenticated, reason);
                    return connection.close();
                }
                let ticket = connection.ticket(TracedRequest::new(header, timing));
                let mut out = self.node.outbox();
                let appends = self.begin(ticket.clone(), body, &mut out);
                self.node.route(out);
                if appends {
                    self.end_stage(&ticket, Stage::Append);
                }
            }
            Err(error) => {
                let reason = format!("malformed request header: {error}");
                self.report_end(connection, DisconnectReason::Malformed, &reason);
                connection.close();
            }
        }
    }

    /// Waits until there is memory for a response. Meanwhile, clients that don't read their responses are disconnected
    /// sooner than usual, because the memory that they hold could block all other clients.
    pub(super) async fn wait_for_memory(&self) {
        let press = async {
            loop {
                self.node.world().disconnect_slow_clients_sooner();
                self.node.world().sleep(PRESS_PAUSE).await;
            }
        };
        or(self.memory.wait_for_room(), press).await;
    }

    /// Sends responses in order until the connection ends.
    async fn send_responses(self: Rc<Self>, connection: Rc<Connection>, mut writer: impl FrameWriter) {
        let mut out = Outgoing::default();
        loop {
            let mut taken = None;
            let ready = || {
                taken = connection.take_ready(&mut out);
                taken.is_some() || connection.is_closing()
            };
            connection.changed.until(ready).await;
            if connection.is_closing() {
                connection.release(taken.unwrap_or_default());
                break;
            }
            // The slots are already free, so the next request may start before the responses are sent.
            connection.changed.notify();
            let sent = if out.pieces.is_empty() { Ok(()) } else { writer.send(&mut out.pieces).await };
            for (bytes, request) in out.requests.drain(..) {
                connection.traffic(&self.usage, &request).count_response(bytes);
                self.end_trace(&request, bytes, &connection.peer);
            }
            connection.release(taken.unwrap_or_default());
            if let Err(error) = sent {
                if error == NetError::TimedOut {
                    self.report_end(
                        &connection,
                        DisconnectReason::UnreadResponses,
                        "the client doesn't receive its responses",
                    );
                }
                // A client that has closed its socket may have left Produce requests behind, which are still read.
                match error {
                    NetError::Closed => connection.abandon(),
                    _ => connection.close(),
                }
                break;
            }
        }
        writer.close();
    }
}
