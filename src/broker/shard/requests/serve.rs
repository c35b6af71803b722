//! The two tasks of a connection: one receives requests, and the other sends responses.

use super::Requests;
use super::authentication::Identity;
use super::connection::{CONSOLE, Connection, Outgoing};
use super::gate::{Conditions, Frame, Step, Wait, next_step};
use super::pauses::wait_for_memory;
use super::quota_holds::FirstRequests;
use super::trace::TracedRequest;
use bytes::Bytes;
use futures_lite::future::or;
use ringlog_api::{Client, RequestHeader, plan_bare_message};
use ringlog_base::limits::FRAME_BYTES_MAX;
use ringlog_base::{Origin, Permit};
use ringlog_io::{FrameReader, FrameWriter, NetError, PeerWatch, Stream, Task, World};
use ringlog_metrics::condition::DemotionReason;
use ringlog_metrics::{DisconnectReason, RequestTiming, Stage};
use ringlog_peer::OperatorRequest;
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_context::outbox::Outbox;
use ringlog_wire::Str;
use std::rc::Rc;
use std::time::Duration;

/// The first bytes of a request are its API key.
const PRODUCE: [u8; 2] = [0, 0];
const API_VERSIONS: [u8; 2] = [0, 18];
/// The keys of Produce, Fetch and ShareFetch.
const WITH_RECORDS: [[u8; 2]; 3] = [[0, 0], [0, 1], [0, 78]];

/// How long a client that has hung up still gets responses. It may have closed only its sending direction.
const HANG_UP_GRACE: Duration = Duration::from_secs(1);

/// Interval at which a connection with a waiting fetch is checked for a backlog of unread requests.
const BACKLOG_PAUSE: Duration = Duration::from_secs(2);

/// The address without the port.
fn host_of(peer: &str) -> Str {
    let host = peer.rsplit_once(':').map_or(peer, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']').into()
}

async fn time_out(world: &World, after: Duration) -> Result<Bytes, NetError> {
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
struct Receiver<'a> {
    requests: &'a Rc<Requests>,
    connection: &'a Rc<Connection>,
    reader: Box<dyn FrameReader>,
    frame: Option<Received>,
    /// Whether the last request that has started wasn't a Produce request.
    runs_alone: bool,
    has_turn: bool,
    /// The first place in the line of the user's requests that wait for memory.
    place: Option<Permit>,
    /// The client as it was when the connection was last billed to a user.
    billed: Option<Rc<Client>>,
    sent: FirstRequests,
}

/// Closes a connection that can't be read because unwritten records fill the memory, once other brokers have taken over.
/// The client would otherwise wait for its request timeout before it looks for the new leaders.
async fn close_if_disk_hangs(node: &NodeContext, connection: &Connection) {
    const PAUSE: Duration = Duration::from_millis(500);
    loop {
        node.world().sleep(PAUSE).await;
        if node.view().read().demotion(node.id()) == Some(DemotionReason::Disk) {
            return connection.close();
        }
    }
}

impl Receiver<'_> {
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
        Conditions {
            has_write_room: self.requests.write_room.has_room() && self.requests.mesh.has_room(),
            frame: self.frame.as_ref().map(|frame| frame.kind),
            has_turn: self.has_turn,
            ..self.connection.conditions(self.runs_alone, self.place.is_some())
        }
    }

    async fn wait(&mut self, wait: Wait) {
        let (requests, connection, world) = (self.requests, self.connection, self.requests.node.world());
        self.has_turn = wait == Wait::Turn;
        match wait {
            Wait::Earlier => {
                self.place = None;
                connection.until(|| next_step(&self.conditions()) != Step::Wait(wait)).await;
            }
            Wait::Throttle => connection.wait_while_throttled(world).await,
            Wait::WriteRoom => {
                or(requests.write_room.wait(), close_if_disk_hangs(&requests.node, connection)).await;
                requests.mesh.wait_for_room().await;
            }
            Wait::Memory => {
                self.place = None;
                self.place = connection.unless_abandoned(wait_for_memory(world, &connection.memory())).await;
            }
            Wait::Turn => requests.wait_for_turn(connection).await,
        }
    }

    /// Bills the connection to its user, who changes with a login or a certificate.
    fn bill_to_user(&mut self) {
        let (connection, identity) = (self.connection, self.connection.identity());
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
        let (net, world, identity) =
            (&requests.node.conf().net, requests.node.world(), connection.identity());
        let limits =
            (net.request_bytes_max.min(FRAME_BYTES_MAX), net.idle_max.max(connection.share().idle_min()));
        let (bytes_max, idle) = identity.frame_limits(limits, world.turn_start());
        let bytes = match identity.is_known() {
            true => reader.next(bytes_max, idle).await?,
            // An unauthenticated client has one deadline for the whole authentication.
            false if idle.is_zero() => return Err(NetError::TimedOut),
            false => or(reader.next(bytes_max, idle), time_out(world, idle)).await?,
        };
        let times = (reader.frame_start(), world.turn_start());
        let close = |cause, reason| {
            connection.close_for(&requests.node, cause, reason);
            Ok(None)
        };
        // The first frame comes after the TLS handshake, so the client's certificate is known.
        if !connection.has_traffic() {
            self.billed = None;
        }
        if let Err(reason) = identity.take_certificate(|| reader.peer_certificate()) {
            return close(DisconnectReason::FailedTls, reason);
        }
        if requests.quotas.exist()
            && identity.is_known()
            && !requests.holds.hold(connection, &mut self.sent, &bytes).await
        {
            let reason = "the client is over a quota, and its request can't wait that long";
            return close(DisconnectReason::OverQuota, reason);
        }
        if requests.node.is_draining() {
            // The client will send this request again to another broker. Earlier requests still get their responses.
            connection.end_after_responses();
            return Ok(None);
        }
        let kind =
            if bytes.starts_with(&PRODUCE) && identity.is_known() { Frame::Produce } else { Frame::Other };
        if kind == Frame::Other {
            connection.cost().expect_frame(bytes.len());
        }
        Ok(Some(Received { bytes, kind, times }))
    }

    /// Starts the request, and counts its time towards the connection's next turn.
    fn start(&mut self) {
        let (requests, connection) = (self.requests, self.connection);
        let Received { bytes, kind, times } = self.frame.take().expect("only a frame is started");
        let is_setup = bytes.starts_with(&API_VERSIONS) || !connection.identity().is_known();
        if WITH_RECORDS.iter().any(|key| bytes.starts_with(key)) {
            self.reader.set_busy();
        }
        let world = requests.node.world();
        let timing = requests.tracer.begin(world, times.0, times.1);
        requests.turns.measure(world, connection.cost(), || requests.take_request(connection, bytes, timing));
        if is_setup {
            connection.cost().note_setup();
        }
        (self.runs_alone, self.has_turn, self.place) = (kind == Frame::Other, false, None);
    }
}

impl Requests {
    /// Serves one connection until either side ends it.
    pub fn serve(self: Rc<Self>, stream: Box<dyn Stream>, listener: usize) -> Task {
        Box::pin(async move {
            let peer = stream.peer();
            let identity = self.logins.new_identity(host_of(&peer), &*stream, listener);
            let connection = Connection::new(peer, identity, &self.memory, &self.extra_requests);
            let has_sasl = self.node.conf().net.listeners[listener].sasl.is_some();
            let _listed = has_sasl.then(|| self.sasl_connections.add(&connection));
            let watch = stream.watch();
            let (mut reader, writer) = stream.split();
            if !connection.identity().is_known() {
                reader.set_login_pending(true);
            }
            self.node.world().spawn(self.clone().send_responses(connection.clone(), writer));
            let end = match self.quotas.admits(&connection) {
                true => {
                    let (frame, runs_alone, has_turn, place, billed, sent) = Default::default();
                    let (requests, connection) = (&self, &connection);
                    let receiver = Receiver {
                        requests,
                        connection,
                        reader,
                        frame,
                        runs_alone,
                        has_turn,
                        place,
                        billed,
                        sent,
                    };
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
                        (!connection.identity().is_known()).then_some(DisconnectReason::Unauthenticated)
                    }
                    NetError::Tls(_) => Some(DisconnectReason::FailedTls),
                };
                cause
                    .into_iter()
                    .for_each(|cause| connection.report_end(&self.node, cause, &error.to_string()));
            }
            connection.close();
            self.node.with_outbox(|out| self.share_connections.end(&connection, &self.node, out));
            if connection.has_orphans() {
                self.fetches.stop_waiting(&connection);
                self.calls.forget(&connection);
            }
        })
    }

    /// Watches for a client's hang-up, and then ends the waits of its requests. The reading task can't notice a hang-up
    /// while a request waits or the client is throttled. Completes only if the connection must end at once.
    ///
    /// The connection itself ends when the `Receiver` reaches the end of the stream. So Produce requests that were
    /// sent before the hang-up are still appended, which producers with acks=0 rely on.
    async fn watch_client(&self, connection: &Connection, watch: Box<dyn PeerWatch>) -> Option<NetError> {
        // The client's FIN may be queued behind unread requests. Answering the waiting fetch reveals the hang-up,
        // because a closed socket replies with a reset.
        let end_blocking_fetches = async {
            loop {
                connection.fetch().long_wait_begun().await;
                while connection.fetch().is_in_progress() || connection.share().is_waiting() {
                    self.node.world().sleep(BACKLOG_PAUSE).await;
                    if watch.has_backlog() {
                        self.fetches.stop_waiting(connection);
                    }
                }
            }
        };
        if or(watch.hung_up(), end_blocking_fetches).await == NetError::Evicted {
            return Some(NetError::Evicted);
        }
        connection.fetch().hang_up();
        self.fetches.stop_waiting(connection);
        self.node.world().sleep(HANG_UP_GRACE).await;
        connection.abandon();
        std::future::pending().await
    }

    /// Answers a request from the operators' pages with its response frame, which is empty if the request has no
    /// response. The request is processed like a client's, so the pages need no logic of their own, and ACLs apply.
    pub(super) fn answer_operator(self: &Rc<Self>, from: Origin, request: OperatorRequest, out: &mut Outbox) {
        let OperatorRequest { principal, host, frame } = request;
        let listeners = &self.node.conf().net.listeners;
        // A node without listeners isn't a broker: it has no ACLs, and would allow everything.
        if listeners.is_empty() {
            return out.answer(from, Bytes::new());
        }
        let identity = Identity::console(principal, host, listeners);
        let (this, connection) =
            (self.clone(), Connection::new(CONSOLE.to_owned(), identity, &self.memory, &self.extra_requests));
        self.node.world().spawn(async move {
            let (world, mut sent) = (this.node.world(), Outgoing::default());
            if !this.node.is_draining() {
                let place = wait_for_memory(world, &connection.memory()).await;
                let now = world.turn_start();
                this.take_request(&connection, frame, this.tracer.begin(world, now, now));
                drop(place);
                let bytes = connection.begin_send(&mut sent).await;
                this.count_sent(&connection, &mut sent);
                connection.end_send(bytes);
            }
            let response =
                if sent.pieces.len() == 1 { sent.pieces.remove(0) } else { sent.pieces.concat().into() };
            this.node.with_outbox(|out| out.answer(from, response));
        });
    }

    fn count_sent(&self, connection: &Connection, sent: &mut Outgoing) {
        for (bytes, request) in sent.requests.drain(..) {
            connection.traffic(&self.usage, &request).count_response(bytes);
            self.tracer.end(&self.node, &request, bytes, connection.peer());
        }
    }

    fn take_request(self: &Rc<Self>, connection: &Rc<Connection>, frame: Bytes, timing: RequestTiming) {
        let identity = connection.identity();
        if let Some(header) = identity.header_of_bare_message() {
            let ticket = connection.ticket(TracedRequest::new(header, timing));
            self.node.with_outbox(|out| self.perform(ticket, plan_bare_message(frame), out));
            return;
        }
        let parsed = RequestHeader::parse(frame, &identity.client());
        let (mut header, body) = match parsed {
            Ok(parsed) => parsed,
            Err(error) => {
                let reason = format!("malformed request header: {error}");
                return connection.close_for(&self.node, DisconnectReason::Malformed, &reason);
            }
        };
        connection.detach_client_id(&mut header);
        if let Err(reason) = identity.admit(&header, self.node.world()) {
            return connection.close_for(&self.node, DisconnectReason::Unauthenticated, reason);
        }
        let ticket = connection.ticket(TracedRequest::new(header, timing));
        if self.node.with_outbox(|out| self.begin(ticket.clone(), body, out)) {
            ticket.request.end_stage(self.node.world(), Stage::Append);
        }
    }

    /// Sends responses in order until the connection ends.
    async fn send_responses(self: Rc<Self>, connection: Rc<Connection>, mut writer: Box<dyn FrameWriter>) {
        let mut out = Outgoing::default();
        loop {
            let bytes = connection.begin_send(&mut out).await;
            if connection.is_closing() {
                connection.end_send(bytes);
                break;
            }
            let sent = if out.pieces.is_empty() { Ok(()) } else { writer.send(&mut out.pieces).await };
            self.count_sent(&connection, &mut out);
            connection.end_send(bytes);
            if let Err(error) = sent {
                if error == NetError::TimedOut {
                    let reason = "the client doesn't receive its responses";
                    connection.report_end(&self.node, DisconnectReason::UnreadResponses, reason);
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
