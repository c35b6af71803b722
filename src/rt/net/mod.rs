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
//! higher layers see no difference. Data on a TLS connection is spliced only if the kernel encrypts it.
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
mod https;
mod listen;
mod listen_address;
mod names;
mod pacing;
mod reader;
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
pub use https::{FetchLimits, get_https};
pub use listen::{ListenError, ListenerKind, Listeners};
pub use listen_address::listen_address;
pub(super) use names::KnownNames;
pub use reader::SocketReader;
pub use stream::{SocketStream, SocketWatch};
pub use tls::client_conf::{TlsClientConfig, TlsClientSources};
pub use tls::conf::{TlsConfig, TlsSources};
pub use tls::peers::{PeerTls, PeerTlsSources};
pub use tls::stores::Store;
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
use deadlines::ConnectionTable;
use ringlog_base::memory::Pool;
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

/// While other frames wait for receive memory, a client that has reserved some must send `reader::HURRIED_BYTES_MIN`
/// more of its frame within this time.
const SLOW_RECEIVE_MAX: Duration = Duration::from_secs(2);

/// After a small commit, the shard expects another one for this long.
const SHORT_TURNS_TIME: Duration = Duration::from_millis(20);

/// Limits on the resources that peers may occupy on one shard. See `RtConf`.
#[derive(Clone, Copy)]
pub(super) struct NetLimits {
    /// The receive budget: bytes of frames that are incomplete or still in use.
    pub(super) receive_bytes_max: usize,
    /// How long an incomplete frame waits for its share of the receive budget.
    pub(super) receive_wait_max: Duration,
    /// The time in which a partly received frame must grow by the minimum amount (`reader::PROGRESS_BYTES_MIN`).
    pub(super) slow_frame_max: Duration,
    /// How long a peer may accept none of the data sent to it.
    pub(super) send_stall_max: Duration,
    /// If the shard has more unsent bytes than this, it is under memory pressure.
    pub(super) send_bytes_max: usize,
    /// Under memory pressure, the time in which a peer must accept `writer::PROGRESS_BYTES_MIN`.
    pub(super) slow_send_max: Duration,
    /// Number of open connections at which new clients are rejected.
    pub(super) connections_max: usize,
}

/// State shared by all connections of one shard.
pub(super) struct NetShard {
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
    /// Whether the warning that the kernel has no TLS has been logged.
    lacks_kernel_tls: Cell<bool>,
    connections: ConnectionTable,
    strangers: Rc<Strangers>,
    limits: NetLimits,
    turn_start: Cell<Duration>,
    /// Bytes that peers haven't accepted yet.
    unsent_bytes: Cell<usize>,
    /// Until this time, the shard counts as under memory pressure, even if few bytes are unsent.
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
        let budget = ReceiveBudget::new(limits.receive_bytes_max, conf.large_frames.clone());
        NetShard {
            clock: conf.clock,
            ring,
            timers,
            accept_queues: AcceptQueues::default(),
            metrics,
            arena_map: conf.arena_map.clone(),
            splice_pipe: SplicePipe::open().ok(),
            splice_budget: SpliceBudget::default(),
            client_buffers: ReceiveBuffers::new(budget),
            peer_buffers: ReceiveBuffers::new(ReceiveBudget::new(RECEIVE_BYTES_MAX, Pool::new(0))),
            beginnings: Beginnings::new(limits.receive_bytes_max),
            tls_buffers: TlsBuffers::default(),
            client_handshakes: Handshakes::new(CLIENT_HANDSHAKES_MAX),
            peer_handshakes: Handshakes::new(usize::MAX),
            connections: ConnectionTable::default(),
            strangers: Strangers::new(limits.receive_bytes_max),
            lacks_kernel_tls: Cell::new(false),
            limits,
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
            buffers.budget().expire(now);
        }
        let slow_receive_max = self.client_buffers.budget().has_waiters().then_some(SLOW_RECEIVE_MAX);
        let slow_send_max = self.is_memory_short(now).then_some(self.limits.slow_send_max);
        let ended = self.connections.sweep(now, elapsed, slow_send_max, slow_receive_max);
        self.metrics.connections_timed_out_total.add(ended as u64);
    }

    /// The pipe through which to splice `bytes`, if they lie in an arena and splicing is worth its cost.
    fn pipe_for(&self, bytes: &[u8]) -> Option<&SplicePipe> {
        let pipe = self.splice_pipe.as_ref()?;
        let is_allowed = self.splice_budget.allows(bytes.len()) && self.arena_map.contains(bytes);
        let is_large = bytes.len() >= splice_budget::PIECE_BYTES_MIN;
        (is_allowed || is_large && self.arena_map.is_marked_or_reread(bytes)).then_some(pipe)
    }

    /// Called when a task waits for memory that slow peers hold. Puts the shard under memory pressure for long enough
    /// to close their connections.
    pub(super) fn begin_memory_shortage(&self, now: Duration) {
        // Allow for a peer that has only just begun to receive: it must be slow for `slow_send_max`, and the next
        // check may come up to `CHECK_INTERVAL` later.
        self.memory_short_until.set(now + 2 * self.limits.slow_send_max + deadlines::CHECK_INTERVAL);
    }

    /// Whether the shard is under memory pressure from unsent data.
    fn is_memory_short(&self, now: Duration) -> bool {
        self.unsent_bytes.get() > self.limits.send_bytes_max || now < self.memory_short_until.get()
    }

    /// Accepted connections on their way to this shard.
    pub(super) fn accept_queues(&self) -> &AcceptQueues {
        &self.accept_queues
    }

    /// Whether tasks wait for memory that other shards may return without notice, or that slow peers hold.
    pub(super) fn needs_frequent_ticks(&self) -> bool {
        self.client_buffers.budget().has_waiters()
            || self.peer_buffers.budget().has_waiters()
            || self.is_memory_short(self.turn_start.get())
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
