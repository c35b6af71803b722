//! The implementation of `ringlog_io::Stream` on TCP: receives frames and sends slices.
//!
//! Every socket call is first tried without blocking. Only if the call would block does the task wait for a poll on the
//! shard's io_uring. Received bytes stay in the buffer into which the kernel wrote them. Slices are sent in place;
//! large slices of a partition's log are sent without a copy in the kernel (`splice`).
//!
//! For small messages the system calls cost more than a copy. Without TLS, io_uring sends and receives the small
//! messages of all connections in one system call per event-loop iteration (`ring::Arrivals`).
//!
//! Listeners and outgoing connections can use TLS. Encryption happens between the socket and the framing (`tls`), so
//! higher layers see no difference. Data on a TLS connection is never spliced.
//!
//! The resources that peers can occupy on a shard are bounded: the number of connections, the bytes of incomplete and
//! unread frames (`budget`), and the time that idle and slow peers get (`deadlines`). The length that a frame claims is
//! checked before anything is allocated, and memory is committed only as bytes arrive.

mod accept_queue;
mod admission;
mod beginnings;
mod budget;
mod buffers;
mod connect;
mod deadlines;
mod dealer;
mod https;
mod listen;
mod listen_address;
mod names;
mod pacing;
mod reader;
mod roll_call;
mod splice;
mod splice_budget;
mod strangers;
mod stream;
mod sys;
#[cfg(test)]
mod tests;
mod tls;
mod writer;

pub use admission::ConnectionLimiter;
pub use https::{FetchLimits, HttpClient, get_https, http_tls};
pub use listen::{ListenError, ListenerKind, Listeners};
pub use listen_address::{bind_each, listen_addresses};
pub(super) use names::KnownNames;
pub use reader::SocketReader;
pub use roll_call::call_roll;
pub use stream::SocketStream;
pub use tls::client_conf::{TlsClientConfig, TlsClientSources};
pub use tls::conf::{TlsConfig, TlsSources};
pub use tls::key_stores::KeyStore;
pub use tls::peers::{PeerTls, PeerTlsSources};
pub use writer::SocketWriter;

use super::clock::ProcessClock;
use super::conf::RECEIVE_BYTES_MAX;
use super::memory::ArenaMap;
use super::ring::Ring;
use super::start::PreparedConf;
use super::timers::SleepTimers;
use accept_queue::AcceptQueues;
use beginnings::Beginnings;
use budget::ReceiveBudget;
use buffers::ReceiveBuffers;
use deadlines::{ConnectionTable, Deadlines, StallLimits};
use ringlog_base::memory::{Holder, Pool};
use ringlog_metrics::RuntimeMetrics;
use splice::SplicePipe;
use splice_budget::SpliceBudget;
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use strangers::Strangers;
use tls::handshakes::{CLIENT_HANDSHAKES_MAX, Handshakes};
use tls::socket::TlsBuffers;

/// How long a shortage of file descriptors limits the number of clients.
const CROWDING_TIME: Duration = Duration::from_secs(10);

/// How long a shortage of memory lasts after it was last reported.
const SHORTAGE_TIME: Duration = Duration::from_millis(1500);

/// After a small commit, the shard expects another one for this long.
const SHORT_TURNS_TIME: Duration = Duration::from_millis(20);

/// Limits on the resources that peers may occupy on one shard. See `RtConf`.
#[derive(Clone, Copy)]
pub(super) struct NetLimits {
    pub(super) unreserved_bytes_max: usize,
    pub(super) receive_wait_max: Duration,
    pub(super) slow_frame_max: Duration,
    pub(super) send_stall_max: Duration,
    pub(super) send_bytes_max: usize,
    pub(super) slow_send_max: Duration,
    pub(super) connections_max: usize,
}

/// State shared by all connections of one shard.
pub(super) struct NetShard {
    load: Arc<dealer::ShardLoad>,
    clock: ProcessClock,
    ring: Rc<Ring>,
    timers: Rc<SleepTimers>,
    accept_queues: AcceptQueues,
    metrics: Arc<RuntimeMetrics>,
    arena_map: ArenaMap,
    /// `None` if splicing isn't available to this process.
    splice_pipe: Option<SplicePipe>,
    splice_budget: SpliceBudget,
    client_buffers: ReceiveBuffers,
    /// Other nodes have a budget of their own, so that clients can't hold up replication and heartbeats.
    peer_buffers: ReceiveBuffers,
    beginnings: Beginnings,
    tls_buffers: TlsBuffers,
    client_handshakes: Rc<Handshakes>,
    /// The unfinished TLS handshakes with other nodes. They are counted separately, so that clients can't crowd them
    /// out.
    peer_handshakes: Rc<Handshakes>,
    connections: ConnectionTable,
    strangers: Rc<Strangers>,
    limits: NetLimits,
    crowded_descriptor: i32,
    /// The number of clients at which the file descriptors were nearly used up, and until when that is the limit.
    crowding: Cell<Option<(usize, Duration)>>,
    turn_start: Cell<Duration>,
    /// Bytes that peers haven't accepted yet.
    unsent_bytes: Cell<usize>,
    /// Until this time, requests are known to wait for the memory of responses.
    memory_short_until: Cell<Duration>,
    /// Until this time, large responses are sent in small steps.
    short_turns_until: Cell<Duration>,
}

impl NetShard {
    /// Creates the network state of one shard.
    pub(super) fn new(
        conf: &PreparedConf,
        ring: Rc<Ring>,
        timers: Rc<SleepTimers>,
        metrics: Arc<RuntimeMetrics>,
    ) -> Self {
        let limits = conf.net;
        let budget = ReceiveBudget::new(conf.receive_memory.clone());
        NetShard {
            load: Arc::default(),
            clock: conf.clock,
            ring,
            timers,
            accept_queues: AcceptQueues::default(),
            metrics,
            arena_map: conf.arena_map.clone(),
            splice_pipe: SplicePipe::open().ok(),
            splice_budget: SpliceBudget::default(),
            client_buffers: ReceiveBuffers::new(budget),
            peer_buffers: ReceiveBuffers::new(ReceiveBudget::new(Pool::new(RECEIVE_BYTES_MAX))),
            beginnings: Beginnings::new(limits.unreserved_bytes_max),
            tls_buffers: TlsBuffers::default(),
            client_handshakes: Handshakes::new(CLIENT_HANDSHAKES_MAX),
            peer_handshakes: Handshakes::new(usize::MAX),
            connections: ConnectionTable::default(),
            strangers: Strangers::new(limits.unreserved_bytes_max),
            limits,
            crowded_descriptor: listen::crowded_descriptor(),
            crowding: Cell::new(None),
            turn_start: Cell::new(Duration::ZERO),
            unsent_bytes: Cell::new(0),
            memory_short_until: Cell::new(Duration::ZERO),
            short_turns_until: Cell::new(Duration::ZERO),
        }
    }

    /// Periodic housekeeping: reclaims returned memory, expires waits for the receive budget and closes timed-out
    /// connections.
    pub(super) fn tick(&self, now: Duration, elapsed: Duration) {
        for buffers in [&self.client_buffers, &self.peer_buffers] {
            buffers.sweep();
            buffers.budget().tick(now);
        }
        let NetLimits { slow_send_max, send_stall_max, .. } = self.limits;
        let of_clients = if now < self.memory_short_until.get() { slow_send_max } else { send_stall_max };
        let ended =
            self.connections.sweep(now, elapsed, StallLimits { of_clients, of_nodes: send_stall_max });
        self.metrics.connections_timed_out_total.add(ended as u64);
    }

    /// Counts a client's connection towards its user's share of the connections.
    fn count_connection(&self, connection: &Deadlines, user: Holder) {
        // The kernel assigns the lowest free descriptor, so a high number means that few are left. The next client gets
        // the low number of the connection that has made room, so the limit has to be remembered.
        let now = self.turn_start.get();
        if connection.fd > self.crowded_descriptor && !connection.is_counted() {
            self.crowding.set(Some((self.connections.of_all_users(), now + CROWDING_TIME)));
        }
        let (max, advice) = match self.crowding.get() {
            Some((max, until)) if now < until => (max, listen::DESCRIPTOR_LIMIT),
            _ => (self.limits.connections_max, listen::MEMORY_LIMIT),
        };
        if !connection.is_evicted() && self.connections.count_for(connection, user, max) {
            self.count_refused_connection(advice);
        }
    }

    /// Counts and logs a connection that was closed because there are too many.
    fn count_refused_connection(&self, advice: &str) {
        let refused = self.metrics.connections_refused_total.add(1);
        // A client that keeps reconnecting must not fill the log: log refusals 1, 2, 4, 8, …
        if refused.is_power_of_two() {
            tracing::warn!(open_on_shard = self.connections.len(), refused, "too many connections; {advice}");
        }
    }

    /// The pipe through which to splice `bytes`, if they lie in an arena and splicing is worth its cost.
    fn pipe_for(&self, bytes: &[u8]) -> Option<&SplicePipe> {
        let pipe = self.splice_pipe.as_ref()?;
        let is_allowed = self.splice_budget.allows(bytes.len()) && self.arena_map.contains(bytes);
        let is_large = bytes.len() >= splice_budget::PIECE_BYTES_MIN;
        (is_allowed || is_large && self.arena_map.is_marked_or_reread(bytes)).then_some(pipe)
    }

    /// Called about once a second while a task waits for memory that stalled clients may hold.
    pub(super) fn begin_memory_shortage(&self, now: Duration) {
        self.memory_short_until.set(now + SHORTAGE_TIME);
    }

    /// Accepted connections on their way to this shard.
    pub(super) fn accept_queues(&self) -> &AcceptQueues {
        &self.accept_queues
    }

    /// Whether tasks wait for memory that other shards may return without notice.
    pub(super) fn needs_frequent_ticks(&self) -> bool {
        self.client_buffers.budget().has_waiters() || self.peer_buffers.budget().has_waiters()
    }

    pub(super) fn begin_turn(&self, now: Duration) {
        self.turn_start.set(now);
        if self.ring.take_small_commit() {
            self.short_turns_until.set(now + SHORT_TURNS_TIME);
        }
    }

    /// Wakes waiting TLS handshakes for their time slice in the next event-loop iteration. Returns whether any are
    /// waiting.
    pub(super) fn call_handshakes(&self) -> bool {
        self.peer_handshakes.call_waiting() | self.client_handshakes.call_waiting()
    }

    /// The time at which the current event-loop iteration began.
    pub(super) fn turn_start(&self) -> Duration {
        self.turn_start.get()
    }

    /// Frees receive buffers that an idle shard doesn't need.
    pub(super) fn free_unused_buffers(&self) {
        self.client_buffers.free_unused();
        self.peer_buffers.free_unused();
        self.tls_buffers.free();
    }

    /// Shuts down all connections, which ends their tasks.
    pub(super) fn shutdown_all(&self) {
        self.connections.shutdown_all();
    }

    /// Bytes that peers haven't accepted yet.
    pub(super) fn unsent_bytes(&self) -> usize {
        self.unsent_bytes.get()
    }

    /// Bytes used of the receive budget.
    pub(super) fn receive_bytes(&self) -> usize {
        self.client_buffers.budget().used_bytes()
    }

    pub(super) fn peer_receive_bytes(&self) -> usize {
        self.peer_buffers.budget().used_bytes()
    }

    pub(super) fn open_connections(&self) -> usize {
        self.connections.len()
    }
}
