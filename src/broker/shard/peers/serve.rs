//! Serves connections that other nodes have opened.

use super::Peers;
use super::introduction::Called;
use bytes::Bytes;
use futures_lite::future::or;
use ringlog_base::NodeId;
use ringlog_base::limits::{FRAME_BYTES_MAX, PEER_PIPELINE_MAX};
use ringlog_base::notify::Notify;
use ringlog_cluster::owner_shard;
use ringlog_io::{FrameReader, FrameWriter, NetError, Stream, Task};
use ringlog_metrics::incidents::{IncidentKey, IncidentKind};
use ringlog_peer::{
    Hello, HelloReply, NodeProfile, PeerReply, PeerRequest, ReplicaFetchReply, read_request, write_reply,
};
use ringlog_shard_context::FIRST_SHARD;
use ringlog_shard_context::message::{
    PeerCaller, ToInterBroker, ToMetadata, ToMirrors, ToPartitions, ToReplication, ToRequests, ToShares,
    ToTiering,
};
use ringlog_shard_context::operation::by_owner;
use ringlog_shard_context::outbox::Outbox;
use ringlog_share::session_home;
use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::rc::Rc;
use std::time::Duration;

/// Time limit for the first request, `Hello`.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of connections per shard that haven't completed the handshake. Beyond it the oldest is closed, so
/// that unauthenticated peers can't use up the file descriptors. A real node sends its `Hello` at once.
const STRANGERS_MAX: usize = 64;

/// Maximum size of a `Hello`.
const HELLO_BYTES_MAX: usize = 1024;

/// How long a connection may be unused. The other node normally closes it earlier.
const IDLE: Duration = Duration::from_secs(1200);

/// The shared state of the tasks of one connection.
#[derive(Default)]
pub(super) struct Connection {
    number: u64,
    /// The caller's address, without its port.
    host: String,
    /// The ID and the `started_ms` that the caller has named in its handshake.
    process: Cell<Option<(NodeId, i64)>>,
    /// The profile that the other node sent in its handshake, once it is accepted.
    profile: Cell<Option<NodeProfile>>,
    /// Replies to send.
    outgoing: RefCell<Vec<Bytes>>,
    /// How many replies were queued so far, and how many of them were sent. When the connection has ended, all count as
    /// sent.
    queued: Cell<u64>,
    sent: Cell<u64>,
    /// The number of requests whose reply wasn't sent yet.
    in_flight: Cell<usize>,
    /// The number of responses to fetches that aren't sent yet, and the bytes of their records.
    unsent_fetches: Cell<(usize, usize)>,
    /// Notified when there is a reply, or room for another request.
    changed: Notify,
    /// Notified when `sent` changes.
    replies_sent: Notify,
}

impl Connection {
    fn reply(&self, reply: &PeerReply, correlation: i32) {
        if self.sent.get() < u64::MAX {
            self.outgoing.borrow_mut().append(&mut write_reply(reply, correlation));
            self.queued.set(self.queued.get() + 1);
            self.changed.notify();
        }
    }

    /// Queues a reply and waits until it is sent. The request counts as in flight until then, because its reply takes
    /// memory.
    async fn finish_request(&self, reply: PeerReply, correlation: i32) {
        self.reply(&reply, correlation);
        drop(reply);
        let queued = self.queued.get();
        self.replies_sent.until(|| self.sent.get() >= queued).await;
        self.end_requests(1);
    }

    fn end_requests(&self, count: usize) {
        if self.in_flight.replace(self.in_flight.get() - count) == PEER_PIPELINE_MAX {
            self.changed.notify();
        }
    }

    fn note_sent(&self, replies: u64) {
        self.sent.set(replies);
        self.replies_sent.notify();
    }
}

impl Peers {
    /// Serves another node's connection until either side ends it.
    pub fn serve(self: Rc<Self>, stream: Box<dyn Stream>) -> Task {
        Box::pin(async move {
            let address = stream.peer();
            let (mut reader, mut writer) = stream.split();
            let number = self.connections.replace(self.connections.get() + 1);
            let host = address.rsplit_once(':').map_or(&*address, |(host, _)| host).to_owned();
            let connection = Rc::new(Connection { number, host, ..Connection::default() });
            // Unauthenticated peers can cause any number of log messages, which must not suppress those about the cluster's
            // nodes.
            let report = |kind: &'static str, why: &dyn Display| {
                if let Some(suppressed) = self.node.may_log(kind) {
                    let why = why.to_string();
                    tracing::info!(peer = address, why, suppressed, "closing another node's connection");
                }
            };
            let stranger = self.admit_stranger();
            let sent_away = async {
                stranger.notified().await;
                Err("too many others connect and say nothing".to_owned())
            };
            let welcome = or(self.welcome(&mut *reader, &mut *writer, &connection), sent_away).await;
            self.strangers.borrow_mut().retain(|other| !Rc::ptr_eq(other, &stranger));
            if let Ok(Some(why)) | Err(why) = &welcome {
                self.note_refusal(&connection, why);
            }
            match welcome {
                Ok(None) => {
                    let received = async {
                        if let Err(why) = self.receive_requests(&connection, &mut *reader).await {
                            report("peer", &why);
                        }
                    };
                    self.served.borrow_mut().insert(number, connection.clone());
                    or(received, self.send_replies(&connection, &mut *writer)).await;
                    self.served.borrow_mut().remove(&number);
                    self.end_fetches(&connection, connection.unsent_fetches.get());
                    connection.outgoing.take();
                    connection.note_sent(u64::MAX);
                    self.node.with_outbox(|out| {
                        out.send_local(ToReplication::Disconnected { connection: number })
                    });
                }
                Ok(Some(objection)) => {
                    report("stranger", &objection);
                    // It doesn't matter whether the other node receives the reason.
                    let _ = writer.send(&mut connection.outgoing.take()).await;
                }
                Err(why) => report("stranger", &why),
            }
            writer.close();
        })
    }

    /// Remembers a failed handshake for a diagnosis, unless the caller has only tested the port.
    fn note_refusal(&self, connection: &Connection, why: &str) {
        if [NetError::Closed, NetError::TimedOut].iter().all(|silence| silence.to_string() != why) {
            let name = &connection.process.get().map(|(id, _)| id.to_string()).unwrap_or_default();
            let key = IncidentKey { host: &connection.host, what: why, name, ..IncidentKey::default() };
            self.node.note(IncidentKind::CallerRefused, key);
        }
    }

    /// Counts a new connection as unauthenticated until its handshake is complete.
    fn admit_stranger(&self) -> Rc<Notify> {
        let (mut strangers, new) = (self.strangers.borrow_mut(), Rc::new(Notify::default()));
        if strangers.len() >= STRANGERS_MAX
            && let Some(oldest) = strangers.pop_front()
        {
            oldest.notify();
        }
        strangers.push_back(new.clone());
        new
    }

    /// Lets the other node introduce itself. Returns the reason if the connection is rejected.
    async fn welcome(
        &self,
        reader: &mut dyn FrameReader,
        writer: &mut dyn FrameWriter,
        connection: &Connection,
    ) -> Result<Option<String>, String> {
        let mut called = Called::new(self.authentication());
        loop {
            let frame = reader.next(HELLO_BYTES_MAX, HELLO_TIMEOUT).await;
            let (header, request) =
                read_request(frame.map_err(|error| error.to_string())?).map_err(|error| error.to_string())?;
            let PeerRequest::Hello(hello) = request else {
                return Err("the caller didn't introduce itself as a node".to_owned());
            };
            connection.process.set(Some((hello.from, hello.started_ms)));
            let reply =
                called.take_hello(&hello, || self.node.world().secret(), |hello| self.objection(hello));
            let objection = match &reply {
                HelloReply::Challenge(_) => {
                    let mut frame =
                        write_reply(&PeerReply::Hello(reply, NodeProfile::UNNAMED), header.correlation);
                    writer.send(&mut frame).await.map_err(|error| error.to_string())?;
                    continue;
                }
                HelloReply::Rejected(why) => Some(why.to_string()),
                HelloReply::Accepted(_) => None,
            };
            let mut own = NodeProfile::UNNAMED;
            if objection.is_none() {
                own = self.profile.get();
                connection.profile.set(Some(hello.profile));
                self.report_profile(hello.from, hello.profile);
            }
            connection.reply(&PeerReply::Hello(reply, own), header.correlation);
            return Ok(objection);
        }
    }

    fn objection(&self, hello: &Hello) -> Option<String> {
        let (cluster, node) = (self.node.cluster_id(), self.node.id());
        if hello.cluster_id != *cluster {
            return Some(format!("this is a node of cluster {cluster}, not of {}", hello.cluster_id));
        }
        if hello.to != node {
            return Some(format!("this is node {node}, not {}", hello.to));
        }
        (hello.from == node).then(|| format!("there are two nodes {node}: each needs a node.id of its own"))
    }

    async fn receive_requests(
        self: &Rc<Self>,
        connection: &Rc<Connection>,
        reader: &mut dyn FrameReader,
    ) -> Result<(), String> {
        loop {
            connection.changed.until(|| connection.in_flight.get() < PEER_PIPELINE_MAX).await;
            let frame = match reader.next(FRAME_BYTES_MAX, IDLE).await {
                Ok(frame) => frame,
                Err(NetError::Closed) => return Ok(()),
                Err(error) => return Err(error.to_string()),
            };
            // This node may have learned its history ID after the `Hello`. If the IDs differ, the other node has to
            // repeat the handshake.
            if let Some(why) =
                connection.profile.get().and_then(|profile| profile.conflict(self.profile.history()))
            {
                return Err(why);
            }
            let (header, request) = read_request(frame).map_err(|error| error.to_string())?;
            self.note_reached();
            if let Some(process) = connection.process.get().filter(|(_, started_ms)| *started_ms != 0) {
                self.callers.borrow_mut().observe(self.node.now().mono_ms, process, &connection.host);
            }
            if let PeerRequest::Raft { from, messages } = request {
                // The messages are passed on at once. In a separate task, a request could overtake an earlier request.
                self.pass_raft(from, messages);
                if header.correlation != ringlog_peer::UNCONFIRMED {
                    connection.reply(&PeerReply::Raft, header.correlation);
                }
                continue;
            }
            connection.in_flight.set(connection.in_flight.get() + 1);
            if let PeerRequest::Fetch(fetch) = request {
                // The fetches of a session must keep their order too.
                let from = PeerCaller { connection: connection.number, correlation: header.correlation };
                self.node.with_outbox(|out| out.send_local(ToReplication::Serve { from, fetch }));
                continue;
            }
            let (peers, connection) = (self.clone(), connection.clone());
            self.node.world().spawn(async move {
                connection.finish_request(peers.answer_request(request).await, header.correlation).await;
            });
        }
    }

    /// Queues the response to a follower's fetch.
    pub(super) fn respond(&self, to: PeerCaller, reply: ReplicaFetchReply, out: &mut Outbox) {
        let bytes = reply.bytes();
        match self.served.borrow().get(&to.connection) {
            Some(connection) => {
                connection.unsent_fetches.update(|(count, sum)| (count + 1, sum + bytes));
                connection.reply(&PeerReply::Fetch(reply), to.correlation);
            }
            None => out.send_local(ToReplication::Sent { connection: to.connection, bytes }),
        }
    }

    /// Frees the room of responses that were sent or dropped.
    fn end_fetches(&self, connection: &Connection, (count, bytes): (usize, usize)) {
        connection.unsent_fetches.update(|(all, sum)| (all - count, sum - bytes));
        connection.end_requests(count);
        if bytes > 0 {
            self.node.with_outbox(|out| {
                out.send_local(ToReplication::Sent { connection: connection.number, bytes })
            });
        }
    }

    /// Passes a request to the responsible part of the shard, and returns the reply. Metadata requests go to the first
    /// shard.
    async fn answer_request(self: &Rc<Self>, request: PeerRequest) -> PeerReply {
        let node = &self.node;
        match request {
            PeerRequest::Hello(_) => PeerReply::Hello(
                HelloReply::Rejected("only the first request may be a Hello".into()),
                NodeProfile::UNNAMED,
            ),
            PeerRequest::Raft { from, messages } => {
                self.pass_raft(from, messages);
                PeerReply::Raft
            }
            PeerRequest::CallBack { broker, is_port_closed } => {
                PeerReply::CallBack(self.call_back(broker, is_port_closed).await)
            }
            PeerRequest::Range(read) => {
                let owner = owner_shard(read.partition, node.owners());
                node.ask(owner, |from| ToPartitions::ReadRange { from, read }).await
            }
            PeerRequest::Txn(requests) => {
                node.ask(node.shard_id(), |from| ToInterBroker::ServeTxn { from, requests }).await
            }
            PeerRequest::Share(calls) => PeerReply::Share(
                node.ask(node.shard_id(), |from| ToInterBroker::Share { from, calls, is_forwarded: true })
                    .await,
            ),
            PeerRequest::Recall(members) => {
                let mut out = node.outbox();
                for (shard, members) in
                    by_owner(members, |(group, member)| session_home(group, *member), node.owners())
                {
                    out.send(shard, ToShares::Recall(members));
                }
                node.route(out);
                PeerReply::Recall
            }
            PeerRequest::Backup { hands_over } => {
                node.ask(FIRST_SHARD, |from| ToTiering::Serve { from, hands_over }).await
            }
            PeerRequest::Mirror(call) => PeerReply::Mirror(
                *node.ask::<Box<_>, _>(node.shard_id(), |from| ToMirrors::Serve { from, call }).await,
            ),
            PeerRequest::OperatorQuery(query) => PeerReply::OperatorQuery(self.describe_broker(&query).await),
            PeerRequest::Relay(request) => PeerReply::Relay(
                node.ask(node.shard_id(), |from| ToRequests::AnswerOperator {
                    from,
                    request: request.into(),
                })
                .await,
            ),
            request => {
                let request = Box::new(request);
                node.ask(FIRST_SHARD, |from| ToMetadata::AnswerPeer { from, request }).await
            }
        }
    }

    /// Passes Raft messages to the first shard. They have no reply.
    fn pass_raft(&self, from: NodeId, messages: Vec<Bytes>) {
        self.node.with_outbox(|out| out.send(FIRST_SHARD, ToMetadata::Raft { from, messages }));
    }

    async fn send_replies(&self, connection: &Connection, writer: &mut dyn FrameWriter) {
        let mut pieces = Vec::new();
        loop {
            connection.changed.until(|| !connection.outgoing.borrow().is_empty()).await;
            pieces.append(&mut connection.outgoing.borrow_mut());
            let (queued, fetches) = (connection.queued.get(), connection.unsent_fetches.get());
            if writer.send(&mut pieces).await.is_err() {
                return;
            }
            connection.note_sent(queued);
            self.end_fetches(connection, fetches);
        }
    }
}
