//! Calls to other nodes, and the tasks that keep connections to them open.

use super::Peers;
use super::introduction::{Caller, CallerStep};
use super::link::{Call, CallResult, PeerLink, SentFetch};
use futures_lite::future::or;
use ringlog_base::limits::{DECODED_BYTES_MAX, FRAME_BYTES_MAX};
use ringlog_base::{BrokerEpoch, NodeId};
use ringlog_cluster::{BrokerEntry, StuckFetch};
use ringlog_io::{Encryption, FrameReader, FrameWriter, Halves, NetError};
use ringlog_metrics::incidents::IncidentKind;
use ringlog_peer::{
    Hello, HelloCredentials, HelloReply, NodeProfile, PeerReply, PeerRequest, PeerRequestKind, ReplicaFetch,
    read_reply, write_request,
};
use ringlog_shard_context::FIRST_SHARD;
use ringlog_shard_context::message::{PeerError, PeerLane, SessionId, ToMetadata, ToPeers, ToReplication};
use ringlog_shard_context::outbox::Outbox;
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

/// Time limit for opening a connection, and for the other node's response to `Hello`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Time limit for a reply to begin, in addition to the delay that the request allows.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// The time limit for the fetches of replicas that catch up. These fetches fill the network, so TCP may pause for
/// seconds after it has lost packets.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// Extra time to wait for a reply if the timeout fired at least this late. The shard was then stalled, and the reply
/// may have arrived unread.
const STALL_GRACE: Duration = Duration::from_millis(50);

/// Interval between liveness checks of the connection while a fetch response is late.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// The fetches from a leader are reported as stuck if no byte has arrived, or no connection could be opened, for this long.
/// TCP pauses as long only after it has lost the same segment three times.
const STUCK: Duration = Duration::from_secs(2);

/// A connection is closed if replies are due and nothing has arrived for this long.
const SILENCE: Duration = Duration::from_secs(3);

/// Maximum size of a reply: the largest batch that a client can send, plus the offsets of other partitions.
const REPLY_BYTES_MAX: usize = FRAME_BYTES_MAX + DECODED_BYTES_MAX;

/// An unused connection is closed after this time.
const IDLE: Duration = Duration::from_secs(600);

/// The initial reconnect backoff. It is short, because a process that was killed is back within a second.
const FIRST_PAUSE: Duration = Duration::from_millis(20);

/// The maximum reconnect backoff.
const LAST_PAUSE: Duration = Duration::from_millis(500);

const NO_REPLY: &str = "requests get no reply in time";

/// Why there is no connection to another node.
enum ConnectError {
    Net(NetError),
    /// One of the nodes doesn't accept the other. The text has the details.
    Refused(String),
}

impl ConnectError {
    /// Whether an attempt without TLS may succeed. A node without TLS closes the connection when it gets the first
    /// message of the handshake.
    fn concerns_tls(&self) -> bool {
        matches!(self, ConnectError::Net(NetError::Tls(_) | NetError::Closed))
    }
}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConnectError::Net(error) => error.fmt(f),
            ConnectError::Refused(why) => f.write_str(why),
        }
    }
}

/// The pause before the next attempt to connect. It doubles until a connection succeeds.
#[derive(Debug)]
struct Backoff(Duration);

impl Default for Backoff {
    fn default() -> Self {
        Backoff(FIRST_PAUSE)
    }
}

impl Backoff {
    /// The next pause: a random time between half of the current maximum and the maximum, so that nodes that lost the
    /// same peer don't reconnect at the same moment.
    fn next(&mut self, random: u64) -> Duration {
        let most = self.0;
        self.0 = (most * 2).min(LAST_PAUSE);
        let micros = u64::try_from(most.as_micros() / 2).unwrap_or(u64::MAX).max(1);
        most / 2 + Duration::from_micros(random % micros)
    }

    fn reset(&mut self) {
        self.0 = FIRST_PAUSE;
    }
}

impl Peers {
    /// Sends a request to another node. The request is queued at once, so requests on the same `PeerLane` keep their
    /// order. The returned future waits for the reply.
    pub(super) fn call(
        self: &Rc<Self>,
        to: NodeId,
        lane: PeerLane,
        request: &PeerRequest,
    ) -> impl Future<Output = CallResult> + use<> {
        let (peers, link) = (self.clone(), self.link(to, lane));
        let (kind, timeout) = (request.kind(), self.timeout_for(request, lane));
        let now = self.node.world().mono();
        let begun = link.begin(request, now);
        let delay = Duration::from_millis(u64::try_from(request.wait_ms()).unwrap_or(0));
        async move {
            let call = begun?;
            let result = match kind {
                PeerRequestKind::Heartbeat => peers.result_with_slack(&call, timeout).await,

                _ => peers.result_while_receiving(&link, &call, timeout + delay).await,
            };
            // Other requests wait for records, for a flush or for the quorum.
            if matches!(
                (kind, &result),
                (PeerRequestKind::Raft | PeerRequestKind::OperatorQuery, Some(Ok(_)))
            ) {
                let took = peers.node.world().mono().saturating_sub(now);
                let took_ms = u64::try_from(took.as_millis()).unwrap_or(0);
                peers.round_trips.borrow_mut().observe(peers.node.now().mono_ms, to, took_ms);
            }
            result.unwrap_or_else(|| {
                peers.note_error(IncidentKind::PeerInterrupted, to, NO_REPLY);
                link.abandon(&call);
                link.close_if_silent(peers.node.world().mono(), SILENCE.min(timeout) + peers.node.slack());
                Err(PeerError::TimedOut)
            })
        }
    }

    /// The time limit for a reply. A heartbeat has less time, so that the broker can try another node within its
    /// session.
    fn timeout_for(&self, request: &PeerRequest, lane: PeerLane) -> Duration {
        match (request, lane) {
            (PeerRequest::Heartbeat(_), _) => self.node.conf().cluster.session_timeout / 2,
            (_, PeerLane::CatchUp) => CATCH_UP_TIMEOUT,
            _ => REPLY_TIMEOUT,
        }
    }

    /// Sleeps until a reply is overdue.
    async fn time_out(&self, time: Duration) {
        let world = self.node.world();
        let due = world.turn_start() + time;
        self.node.sleep_watchfully(time).await;
        // If this shard was stalled, the reply may have arrived without being read.
        if world.mono() >= due + STALL_GRACE {
            world.sleep(STALL_GRACE).await;
        }
    }

    async fn result_within(&self, call: &Call, time: Duration) -> Option<CallResult> {
        let overdue = async {
            self.time_out(time).await;
            None
        };
        or(async { Some(call.result().await) }, overdue).await
    }

    /// Waits for a time limit and the slack, which may grow meanwhile.
    async fn result_with_slack(&self, call: &Call, limit: Duration) -> Option<CallResult> {
        let (due, mut left) = (self.node.world().turn_start() + limit, limit);
        loop {
            let result = self.result_within(call, left).await;
            if result.is_some() {
                return result;
            }
            left = (due + self.node.slack()).saturating_sub(self.node.world().mono()).min(limit);
            if left.is_zero() {
                return None;
            }
        }
    }

    /// Waits beyond the time limit while a large frame is arriving, because the frame may be the reply, such as a
    /// snapshot of the metadata.
    async fn result_while_receiving(
        &self,
        link: &PeerLink,
        call: &Call,
        limit: Duration,
    ) -> Option<CallResult> {
        let mut left = limit;
        while !left.is_zero() {
            if let Some(result) = self.result_with_slack(call, left).await {
                return Some(result);
            }
            left = (link.progress_at() + SILENCE).saturating_sub(self.node.world().mono());
        }
        None
    }

    /// Sends a fetch of a session. Its result goes to `replication`.
    pub(super) fn fetch(self: &Rc<Self>, to: NodeId, lane: PeerLane, fetch: ReplicaFetch, out: &mut Outbox) {
        let (session, now) = (SessionId { leader: to, lane: fetch.lane }, self.node.world().mono());
        let number = fetch.session.as_ref().map_or(0, |it| it.number);
        let due = now + Duration::from_millis(u64::try_from(fetch.max_wait_ms).unwrap_or(0));
        if let Err(error) = self.link(to, lane).begin_fetch(
            &PeerRequest::Fetch(fetch),
            SentFetch { session, number, due },
            now,
        ) {
            out.send_local(ToReplication::Fetched { session, number, result: Err(error) });
        }
    }

    fn fail_fetches(&self, link: &PeerLink, error: PeerError) {
        for SentFetch { session, number, .. } in link.take_fetches() {
            self.node.with_outbox(|out| {
                out.send_local(ToReplication::Fetched { session, number, result: Err(error) })
            });
        }
    }

    /// Lets fetches wait for as long as their connection is alive. A second request would only make the leader read and send
    /// the same records again. A leader with a slow disk sends nothing for a while, so a silent connection is pinged.
    async fn watch_fetches_task(self: Rc<Self>, to: NodeId, lane: PeerLane, link: Rc<PeerLink>) {
        let (world, silence_max, mut has_pinged) =
            (self.node.world(), self.timeout_for(&self.ping(), lane), false);
        loop {
            link.wait_for_fetch().await;
            let ping_at = link.silent_since().filter(|_| !has_pinged).map(|since| since + PING_INTERVAL);
            self.time_out(ping_at.map_or(PING_INTERVAL, |at| at.saturating_sub(world.mono()))).await;
            let now = world.mono();
            let silence = now.saturating_sub(link.silent_since().unwrap_or(now));
            // After a power cut, a connection to the old process stays silent. That must not count against the new process.
            let is_outdated = silence >= PING_INTERVAL && link.peer_epoch() != self.epoch_of(to);
            let is_stuck = has_pinged && silence >= STUCK && !is_outdated;
            if link.set_stuck(is_stuck) || is_stuck {
                self.report_stuck(to, lane, is_stuck);
            }
            has_pinged = silence >= PING_INTERVAL;
            if is_outdated || silence >= silence_max + self.node.slack() {
                self.note_error(IncidentKind::PeerInterrupted, to, NO_REPLY);
                link.close_if_silent(now, Duration::ZERO);
                self.fail_fetches(&link, PeerError::TimedOut);
                has_pinged = false;
            } else if has_pinged {
                // The result is ignored: any reply shows that the link is alive, and a failed ping leaves it silent.
                let _ = link.begin(&self.ping(), now);
            }
        }
    }

    fn epoch_of(&self, broker: NodeId) -> Option<BrokerEpoch> {
        self.node.view().read().broker(broker).map(|it| it.epoch)
    }

    /// Tells the first shard whether the fetches from a leader are stuck. Lanes without fetches are ignored.
    fn report_stuck(&self, leader: NodeId, lane: PeerLane, is_stuck: bool) {
        if matches!(lane, PeerLane::Replication | PeerLane::CatchUp) {
            let (shard, mut out) = (self.node.shard_id(), self.node.outbox());
            let fetch = StuckFetch { leader, is_in_sync: lane == PeerLane::Replication };
            out.send(FIRST_SHARD, ToMetadata::FetchStuck { shard, fetch, is_stuck });
            self.node.route(out);
        }
    }

    pub(super) fn ping(&self) -> PeerRequest {
        PeerRequest::Fetch(ReplicaFetch::ping(self.node.id(), self.node.shard_id()))
    }

    /// Returns the state of the connection to a node for one kind of traffic, and creates it on first use.
    pub(super) fn link(self: &Rc<Self>, to: NodeId, lane: PeerLane) -> Rc<PeerLink> {
        let mut links = self.links.borrow_mut();
        if let Some(link) = links.get(&(to, lane)) {
            return link.clone();
        }
        let link = Rc::new(PeerLink::default());
        links.insert((to, lane), link.clone());
        self.node.world().spawn(self.clone().link_task(to, lane, link.clone()));
        if matches!(lane, PeerLane::Replication | PeerLane::CatchUp) {
            self.node.world().spawn(self.clone().watch_fetches_task(to, lane, link.clone()));
        }
        link
    }

    /// Keeps a connection open while there are calls.
    async fn link_task(self: Rc<Self>, to: NodeId, lane: PeerLane, link: Rc<PeerLink>) {
        let mut backoff = Backoff::default();
        // The times of the first and the last of the attempts that have failed in a row.
        let mut failed: Option<(Duration, Duration)> = None;
        loop {
            link.wait_for_call().await;
            link.set_peer_epoch(self.epoch_of(to));
            let error = match self.connect(to).await {
                Ok((reader, writer)) => {
                    if failed.take().is_some() {
                        self.report_attempt(to, Ok(()));
                    }
                    backoff.reset();
                    self.exchange(lane, &link, reader, writer).await;
                    self.note_error(IncidentKind::PeerInterrupted, to, "connections break");
                    self.report_loss(to, lane);
                    PeerError::Unreachable
                }
                Err((error, why)) => {
                    tracing::debug!(node = %to, ?lane, why, "another node can't be reached");
                    let now = self.node.world().mono();
                    let since =
                        failed.filter(|(_, last)| now < *last + STUCK).map_or(now, |(first, _)| first);
                    failed = Some((since, now));
                    if now >= since + STUCK && link.peer_epoch() == self.epoch_of(to) {
                        self.report_stuck(to, lane, true);
                    }
                    if self.is_expected(to) {
                        self.report_attempt(to, Err(why));
                    }
                    error
                }
            };
            let pause = backoff.next(self.node.world().random());
            link.fail_until(self.node.world().mono() + pause, error);
            self.fail_fetches(&link, error);
            self.node.world().sleep(pause).await;
        }
    }

    /// Whether a node should be reachable, so that a failed connection is worth logging. Without an active controller
    /// the cluster may just be starting, and brokers that are out of service are logged by the controller.
    fn is_expected(&self, node: NodeId) -> bool {
        let view = self.node.view();
        view.controller().is_some() && view.read().broker(node).is_none_or(BrokerEntry::is_active)
    }

    /// Reports the result of a connection attempt to the first shard, which logs failures.
    fn report_attempt(&self, node: NodeId, result: Result<(), String>) {
        self.node.with_outbox(|out| out.send(FIRST_SHARD, ToPeers::Attempted { node, result }));
    }

    /// Notifies the metadata quorum that a connection broke. If the other node leads the quorum, it may have failed,
    /// and a follower sends no messages by which it would notice that.
    fn report_loss(&self, node: NodeId, lane: PeerLane) {
        if lane == PeerLane::Metadata && self.node.is_first() {
            self.node.with_outbox(|out| out.send_local(ToMetadata::PeerLost(node)));
        }
    }

    /// Opens a connection, and verifies the identity of the node at the other end.
    async fn connect(&self, to: NodeId) -> Result<Halves, (PeerError, String)> {
        let unknown = PeerError::UnknownAddress;
        let address = self.address_of(to).ok_or_else(|| (unknown, unknown.to_string()))?;
        let connected = match &self.node.conf().cluster.peer_tls {
            None => self.connect_to(to, &address, Encryption::None).await,
            Some(tls) if tls.is_required => self.connect_to(to, &address, Encryption::Tls).await,
            Some(_) => self.connect_preferring_tls(to, &address).await,
        };
        connected.map_err(|error| {
            use IncidentKind::{PeerRejected, PeerUnreachable};
            let with_address = format!("{address}: {error}");
            let (result, kind, why) = match &error {
                ConnectError::Net(NetError::Unreachable(_)) => {
                    (PeerError::Unreachable, PeerUnreachable, error.to_string())
                }
                ConnectError::Net(NetError::Refused(_)) => {
                    (PeerError::Refused, PeerUnreachable, error.to_string())
                }
                ConnectError::Refused(_) | ConnectError::Net(NetError::Tls(_) | NetError::FrameLength(_)) => {
                    (PeerError::Unreachable, PeerRejected, with_address)
                }
                ConnectError::Net(_) => (PeerError::Unreachable, PeerUnreachable, with_address),
            };
            self.note_error(kind, to, &why);
            (result, why)
        })
    }

    /// Connects without TLS if the other node doesn't use it yet, or if one of the certificates is wrong.
    async fn connect_preferring_tls(&self, to: NodeId, address: &str) -> Result<Halves, ConnectError> {
        let why = match self.connect_to(to, address, Encryption::Tls).await {
            Err(error) if error.concerns_tls() => error,
            connected => return connected,
        };
        if let Some(suppressed) = self.node.may_log("node without tls") {
            tracing::info!(node = %to, %why, suppressed, "connecting to another node without TLS");
        }
        let connected = self.connect_to(to, address, Encryption::None).await;
        connected.map_err(|error| ConnectError::Refused(format!("{why}; and without TLS: {error}")))
    }

    async fn connect_to(
        &self,
        to: NodeId,
        address: &str,
        encryption: Encryption,
    ) -> Result<Halves, ConnectError> {
        let connected =
            self.node.world().connect(address, encryption, CONNECT_TIMEOUT + self.node.slack()).await;
        let (mut reader, mut writer) = connected.map_err(ConnectError::Net)?.split();
        let late = async {
            self.node.sleep_watchfully(CONNECT_TIMEOUT).await;
            let slack = self.node.slack();
            if !slack.is_zero() {
                self.node.world().sleep(slack).await;
            }
            Err(ConnectError::Net(NetError::TimedOut))
        };
        or(self.introduce(to, &mut *reader, &mut *writer), late).await?;
        Ok((reader, writer))
    }

    /// Performs the handshake on a new connection to another node.
    async fn introduce(
        &self,
        to: NodeId,
        reader: &mut dyn FrameReader,
        writer: &mut dyn FrameWriter,
    ) -> Result<(), ConnectError> {
        let (cluster_id, from) = (self.node.cluster_id().into(), self.node.id());
        let (profile, started_ms) = (self.profile.get(), self.started_ms);
        let hello = Hello { cluster_id, from, to, credentials: HelloCredentials::None, profile, started_ms };
        let (mut caller, mut hello) =
            Caller::begin(self.authentication(), hello, || self.node.world().secret());
        loop {
            let (reply, profile) = greet(reader, writer, hello).await.map_err(ConnectError::Net)?;
            match caller.take_reply(reply) {
                CallerStep::Send(next) => hello = next,
                CallerStep::Connected => {
                    self.report_profile(to, profile);
                    return profile
                        .conflict(self.profile.history())
                        .map_or(Ok(()), |why| Err(ConnectError::Refused(why)));
                }
                CallerStep::Failed(why) => return Err(ConnectError::Refused(why)),
            }
        }
    }

    /// Sends requests and receives replies until the connection breaks or is closed.
    async fn exchange(
        &self,
        lane: PeerLane,
        link: &PeerLink,
        mut reader: Box<dyn FrameReader>,
        mut writer: Box<dyn FrameWriter>,
    ) {
        reader.report_progress(link.connected(self.node.world().mono()));
        let receive = async {
            while let Ok(frame) = reader.next(REPLY_BYTES_MAX, IDLE).await {
                match link.take_frame(frame, self.node.world().mono()) {
                    Ok(None) => {}
                    Ok(Some((SentFetch { session, number, .. }, reply))) => {
                        if link.set_stuck(false) {
                            self.report_stuck(session.leader, lane, false);
                        }
                        let result = Ok(Box::new(reply));
                        self.node.with_outbox(|out| {
                            out.send_local(ToReplication::Fetched { session, number, result })
                        });
                    }
                    Err(error) => {
                        tracing::warn!(%error, "another node's reply can't be decoded");
                        break;
                    }
                }
            }
        };
        let send = async {
            let mut pieces = Vec::new();
            while link.take_outgoing(&mut pieces).await {
                if writer.send(&mut pieces).await.is_err() {
                    break;
                }
            }
        };
        or(receive, send).await;
        writer.close();
    }
}

async fn greet(
    reader: &mut dyn FrameReader,
    writer: &mut dyn FrameWriter,
    hello: Hello,
) -> Result<(HelloReply, NodeProfile), NetError> {
    let request = PeerRequest::Hello(hello);
    let sent = writer.send(&mut write_request(&request, 0)).await;
    // If the other node has already refused this node, its next frame contains the reason.
    let frame = reader.next(FRAME_BYTES_MAX, IDLE).await?;
    sent?;
    match read_reply(frame, |_| Some(request.kind())) {
        Ok((_, PeerReply::Hello(welcome, profile))) => Ok((welcome, profile)),
        _ => Err(NetError::Closed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_a_bound_and_begin_anew() {
        let mut backoff = Backoff::default();
        assert_eq!(backoff.next(0), FIRST_PAUSE / 2);
        assert_eq!(backoff.next(0), FIRST_PAUSE);
        let longest = (0..20).map(|_| backoff.next(u64::MAX)).max().unwrap();
        assert!(longest > LAST_PAUSE / 2 && longest <= LAST_PAUSE, "{longest:?}");
        backoff.reset();
        assert!(backoff.next(u64::MAX) <= FIRST_PAUSE);
    }
}
