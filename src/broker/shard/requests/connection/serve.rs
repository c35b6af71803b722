//! The two tasks of a connection: one receives requests, and the other sends responses.

use super::gate::{Conditions, Frame, Memory, Step, Wait, next_step};
use super::{Connection, Outgoing, Ticket};
use crate::BrokerRuntime;
use crate::node::NodeContext;
use crate::requests::authentication::Identity;
use crate::requests::pauses::during_shortage;
use crate::requests::response_memory::ResponseMemory;
use crate::requests::trace::TracedRequest;
use crate::requests::{Requests, quota_holds};
use bytes::Bytes;
use futures_lite::future::or;
use ringlog_api::{Client, RequestHeader, plan_bare_message};
use ringlog_base::limits::FRAME_BYTES_MAX;
use ringlog_base::notify::Place;
use ringlog_io::{FrameReader, FrameWriter, NetError, PeerWatch, Stream, World};
use ringlog_metrics::condition::DemotionReason;
use ringlog_metrics::incidents::{IncidentKey, IncidentKind};
use ringlog_metrics::{DisconnectReason, RequestTiming, Stage};
use ringlog_wire::Str;
use std::rc::Rc;
use std::time::Duration;

/// The first bytes of a request are its API key.
const PRODUCE: [u8; 2] = [0, 0];
const API_VERSIONS: [u8; 2] = [0, 18];

/// How long a client that has hung up still gets responses. It may have closed only its sending direction.
const HANG_UP_GRACE: Duration = Duration::from_secs(1);

/// Interval at which a connection with a waiting fetch is checked for a backlog of unread requests.
const BACKLOG_PAUSE: Duration = Duration::from_secs(2);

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

/// A frame that has arrived, and whose request hasn't started.
struct Received {
    bytes: Bytes,
    kind: Frame,
    /// When its first and its last byte arrived.
    times: (Duration, Duration),
}

/// The task that receives the requests of a connection. It does what `gate::next_step` decides.
struct Receiver<'a, B: BrokerRuntime, R> {
    requests: &'a Rc<Requests<B>>,
    connection: &'a Rc<Connection>,
    reader: R,
    frame: Option<Received>,
    /// Whether the last request that has started wasn't a Produce request.
    runs_alone: bool,
    has_turn: bool,
    /// The first place in the line of the user's requests that wait for memory.
    place: Option<Place>,
    /// The client as it was when the connection was last billed to a user.
    billed: Option<Rc<Client>>,
}

/// Closes a connection that can't be read because unwritten records fill the memory, once other brokers have taken over.
/// The client would otherwise wait for its request timeout before it looks for the new leaders.
async fn close_if_disk_hangs<B: BrokerRuntime>(node: &NodeContext<B>, connection: &Connection) {
    const PAUSE: Duration = Duration::from_millis(500);
    loop {
        node.world().sleep(PAUSE).await;
        if node.view().read().demotion(node.id()) == Some(DemotionReason::Disk) {
            return connection.close();
        }
    }
}

impl<B: BrokerRuntime, R: FrameReader> Receiver<'_, B, R> {
    /// Returns the error that has ended the connection, if there is one.
    async fn run(mut self) -> Option<NetError> {
        loop {
            self.bill_to_user();
            match next_step(&self.conditions()) {
                Step::Read => match self.read().await {
                    Ok(frame) => self.frame = frame,
                    Err(error) => return Some(error),
                },
                Step::Start => self.start(),
                Step::Skip => (self.frame, self.place) = (None, None),
                Step::Close => return None,
                Step::Wait(wait) => self.wait(wait).await,
            }
        }
    }

    fn conditions(&self) -> Conditions {
        let (requests, connection) = (self.requests, self.connection);
        let (memory, in_flight) = (connection.memory.borrow(), connection.in_flight());
        let has_memory = if self.place.is_some() { !memory.is_exhausted() } else { memory.is_open() };
        Conditions {
            is_closing: connection.is_closing(),
            is_ending: connection.sends_last.get(),
            is_abandoned: connection.is_abandoned(),
            in_flight,
            is_occupied: connection.jobs.get() > 0 || self.runs_alone && in_flight > 0,
            is_throttled: connection.throttled_until.get().is_some(),
            has_write_room: requests.append_room.has_room() && requests.node.mesh().has_room(),
            frame: self.frame.as_ref().map(|frame| frame.kind),
            has_unsent_responses: connection.has_unsent_responses(),
            memory: match has_memory {
                true if memory.left_for_fetches() > 0 => Memory::Plenty,
                true => Memory::Little,
                false => Memory::Nothing,
            },
            has_turn: self.has_turn,
        }
    }

    async fn wait(&mut self, wait: Wait) {
        let (requests, connection) = (self.requests, self.connection);
        self.has_turn = wait == Wait::Turn;
        match wait {
            Wait::Earlier => {
                self.place = None;
                connection.changed.until(|| next_step(&self.conditions()) != Step::Wait(wait)).await;
            }
            Wait::Throttle => requests.wait_while_throttled(connection).await,
            Wait::WriteRoom => {
                or(requests.append_room.wait(), close_if_disk_hangs(&requests.node, connection)).await;
                requests.node.mesh().wait_for_room().await;
            }
            Wait::Memory => {
                self.place = None;
                self.place =
                    connection.unless_abandoned(requests.wait_for_memory(&connection.memory())).await;
            }
            Wait::Turn => requests.wait_for_turn(connection).await,
        }
    }

    /// Bills the connection to its user, who changes with a login or a certificate.
    fn bill_to_user(&mut self) {
        let (connection, identity) = (self.connection, &self.connection.identity);
        let is_billed = self.billed.as_ref().is_some_and(|billed| Rc::ptr_eq(billed, &identity.client()));
        // A request in progress returns its memory to the user from whom it has taken it.
        if is_billed || !identity.is_known() || connection.in_flight() > 0 {
            return;
        }
        // Before the first request, the client may still be in its TLS handshake.
        if self.runs_alone {
            self.reader.set_login_pending(false);
        }
        self.billed = Some(identity.client().clone());
        self.reader.bill_to(identity.payer());
        connection.change_user(self.requests.memory.of(identity.payer()));
    }

    /// Reads the next frame, and holds it if a quota demands that. Returns `None` if the connection must end.
    async fn read(&mut self) -> Result<Option<Received>, NetError> {
        let (requests, connection, reader) = (self.requests, self.connection, &mut self.reader);
        let (net, world, identity) = (&requests.node.conf().net, requests.node.world(), &connection.identity);
        let limits =
            (net.request_bytes_max.min(FRAME_BYTES_MAX), net.idle_max.max(connection.share.idle_min()));
        let (bytes_max, idle) = identity.frame_limits(limits, world.turn_start());
        let bytes = match identity.is_known() {
            true => reader.next(bytes_max, idle).await?,
            // An unauthenticated client has one deadline for the whole authentication.
            false if idle.is_zero() => return Err(NetError::TimedOut),
            false => or(reader.next(bytes_max, idle), time_out(world, idle)).await?,
        };
        let times = (reader.frame_start(), world.turn_start());
        let close = |cause, reason| {
            requests.report_end(connection, cause, reason);
            connection.close();
            Ok(None)
        };
        // The first frame comes after the TLS handshake, so the client's certificate is known.
        if connection.traffic.get().is_none() {
            self.billed = None;
        }
        if let Err(reason) = identity.take_certificate(|| reader.peer_certificate()) {
            return close(DisconnectReason::FailedTls, reason);
        }
        if requests.has_quotas()
            && identity.is_known()
            && !quota_holds::hold(requests, connection, &bytes).await
        {
            let reason = "the client is over a quota, and its request can't wait that long";
            return close(DisconnectReason::OverQuota, reason);
        }
        if requests.node.is_draining() {
            // The client will send this request again to another broker. Earlier requests still get their responses.
            connection.sends_last.set(true);
            return Ok(None);
        }
        let kind =
            if bytes.starts_with(&PRODUCE) && identity.is_known() { Frame::Produce } else { Frame::Other };
        if kind == Frame::Other {
            connection.cost.expect_frame(bytes.len());
        }
        Ok(Some(Received { bytes, kind, times }))
    }

    /// Starts the request, and counts its time towards the connection's next turn.
    fn start(&mut self) {
        let (requests, connection) = (self.requests, self.connection);
        let Received { bytes, kind, times } = self.frame.take().expect("only a frame is started");
        let is_setup = bytes.starts_with(&API_VERSIONS) || !connection.identity.is_known();
        let timing = requests.begin_trace(times.0, times.1);
        requests.work_for(connection, || requests.take_request(connection, bytes, timing));
        if is_setup {
            connection.cost.note_setup();
        }
        (self.runs_alone, self.has_turn, self.place) = (kind == Frame::Other, false, None);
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
        let connection = Connection::new(peer, identity, &self.memory);
        let _listed = listener.sasl.is_some().then(|| self.sasl_connections.add(&connection));
        let watch = stream.watch();
        let (mut reader, writer) = stream.split();
        if !connection.identity.is_known() {
            reader.set_login_pending(true);
        }
        self.node.world().spawn(self.clone().send_responses(connection.clone(), writer));
        let end = match self.admits(&connection) {
            true => {
                let (frame, runs_alone, has_turn, place, billed) = Default::default();
                let (requests, connection) = (&self, &connection);
                let receiver =
                    Receiver { requests, connection, reader, frame, runs_alone, has_turn, place, billed };
                or(receiver.run(), self.watch_client(connection, watch)).await
            }
            false => None,
        };
        self.node.metrics().count_closed_connection();
        if let Some(error) = end {
            let cause = match error {
                NetError::Closed | NetError::Unreachable(_) | NetError::Refused(_) => None,
                NetError::FrameLength(_) => Some(DisconnectReason::InvalidFrameLength),
                NetError::TimedOut => Some(DisconnectReason::IdleOrSlow),
                NetError::Budget => Some(DisconnectReason::NoReceiveMemory),
                NetError::Evicted => {
                    (!connection.identity.is_known()).then_some(DisconnectReason::Unauthenticated)
                }
                NetError::Tls(_) => Some(DisconnectReason::FailedTls),
            };
            cause.into_iter().for_each(|cause| self.report_end(&connection, cause, &error.to_string()));
        }
        connection.close();
        let mut out = self.node.outbox();
        self.share_connections.end(&connection, &self.node, &mut out);
        self.node.route(out);
        if connection.has_orphans.get() {
            self.stop_waiting(&connection);
            self.forget_calls_of(&connection);
        }
    }

    /// Watches for a client's hang-up, and then ends the waits of its requests. The reading task can't notice a hang-up
    /// while a request waits or the client is throttled. Completes only if the connection must end at once.
    ///
    /// The connection itself ends when the `Receiver` reaches the end of the stream. So Produce requests that were
    /// sent before the hang-up are still appended, which producers with acks=0 rely on.
    async fn watch_client(&self, connection: &Connection, watch: impl PeerWatch) -> Option<NetError> {
        // The client's FIN may be queued behind unread requests. Answering the waiting fetch reveals the hang-up,
        // because a closed socket replies with a reset.
        let end_blocking_fetches = async {
            loop {
                connection.fetch.long_wait.notified().await;
                while connection.fetch.is_in_progress() || connection.share.is_waiting() {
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
    pub(in crate::requests) fn close_connection(
        &self,
        ticket: &Ticket,
        cause: DisconnectReason,
        reason: &str,
    ) {
        let RequestHeader { api_key, version, .. } = **ticket.request;
        let reason = format!("{reason} (API {api_key}, version {version})");
        self.report_end(&ticket.connection, cause, &reason);
        ticket.connection.close();
    }

    /// Sends the last response of a connection, and closes it.
    pub(in crate::requests) fn answer_last(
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
    pub(in crate::requests) fn make_last(
        &self,
        connection: &Connection,
        cause: DisconnectReason,
        reason: &str,
    ) {
        self.report_end(connection, cause, reason);
        connection.sends_last.set(true);
    }

    /// Counts the reason for which the broker ends a connection, and logs it unless there are too many.
    pub(in crate::requests) fn report_end(
        &self,
        connection: &Connection,
        cause: DisconnectReason,
        reason: &str,
    ) {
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
    pub(in crate::requests) async fn answer_frame(
        self: &Rc<Self>,
        connection: &Rc<Connection>,
        frame: Bytes,
    ) -> Bytes {
        let place = self.wait_for_memory(&connection.memory()).await;
        let now = self.node.world().turn_start();
        self.take_request(connection, frame, self.begin_trace(now, now));
        drop(place);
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

    /// Waits until a user has memory for a response. The caller keeps the place until its request has started.
    pub(in crate::requests) async fn wait_for_memory(&self, memory: &ResponseMemory) -> Place {
        during_shortage(self.node.world(), memory.wait_for_room()).await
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
            connection.changed.notify();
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
