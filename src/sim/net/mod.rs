//! Simulated connections in memory. Each direction carries frames in order, and each frame arrives after a random
//! delay.
//!
//! The hosts are the nodes and, as one host, all clients. The network between two hosts can be cut in either direction.
//! Frames that are sent meanwhile arrive after the cut, as TCP sends them again. Neither side is notified. A node's
//! link can have a rate and a delay (`link`), its port can be closed, it can lose large packets, and its lookups
//! of names can be slow.

mod connection;

pub(super) use connection::Pipe;
pub use connection::{BrokerEnd, ClientEnd};

use super::exec::{Exec, TaskGroup};
use super::link::Link;
use connection::{Connection, Side};
use ringlog_base::{SortedMap, SortedSet};
use ringlog_io::NetError;
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::task::{Poll, Waker};
use std::time::Duration;

/// One end of a connection: a node by its ID, or all clients together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Host(pub i32);

const SMALL_PACKET_BYTES: usize = 1400;

/// TCP sends a lost packet again after this time, which doubles with each loss of the same packet.
const RETRANSMISSION: Duration = Duration::from_millis(250);

/// The host of all clients.
pub const CLIENTS: Host = Host(-1);

fn are_nodes(from: Host, to: Host) -> bool {
    from != CLIENTS && to != CLIENTS
}

/// Accepts a connection that another node opened.
type ConnectionHandler = Rc<dyn Fn(BrokerEnd)>;

#[derive(Default)]
struct NetworkState {
    /// Directions, as (from, to), in which nothing arrives.
    cut: RefCell<SortedSet<(Host, Host)>>,
    /// Directions, as (from, to), in which everything arrives late.
    slow: RefCell<SortedSet<(Host, Host)>>,
    /// The rate-limited link over which each node receives from other nodes.
    links: RefCell<SortedMap<Host, Link>>,
    /// Nodes whose peer port drops incoming traffic. Their outgoing connections work.
    closed_ports: RefCell<SortedSet<Host>>,
    /// Nodes that lose the large packets to and from other nodes. TCP then delivers nothing behind such a packet either.
    small_mtus: RefCell<SortedSet<Host>>,
    /// How many of a hundred packets between nodes are lost.
    loss_percent: Cell<u64>,
    /// The delay for the next packet between any two nodes.
    next_stall: Cell<Option<Duration>>,
    /// The time at which the current stall ends. Nodes can't open new connections before then.
    stalled_until: Cell<Duration>,
    /// Nodes with a slow name server, and how long a lookup takes.
    lookup_times: RefCell<SortedMap<Host, Duration>>,
    /// The time at which a DNS lookup completes, by host and address.
    lookups: RefCell<SortedMap<(Host, String), Duration>>,
    /// Tasks that wait for the end of a cut.
    waiting: RefCell<Vec<Waker>>,
    /// Listeners by address.
    listeners: RefCell<SortedMap<String, (Host, ConnectionHandler)>>,
    /// Hosts without power. They can't refuse a connection, so an attempt to connect times out.
    powered_off: RefCell<SortedSet<Host>>,
    connections: RefCell<Vec<Weak<Connection>>>,
    processes: Cell<u32>,
}

/// The network. Clones share one state.
#[derive(Clone)]
pub struct Network {
    exec: Exec,
    state: Rc<NetworkState>,
}

impl Network {
    /// Creates a network without nodes and without cuts.
    #[must_use]
    pub fn new(exec: &Exec) -> Self {
        Network { exec: exec.clone(), state: Rc::default() }
    }

    /// Returns the task group for a new process.
    #[must_use]
    pub fn next_process(&self) -> TaskGroup {
        self.state.processes.set(self.state.processes.get() + 1);
        TaskGroup(self.state.processes.get())
    }

    /// Cuts one direction.
    pub fn cut(&self, from: Host, to: Host) {
        self.state.cut.borrow_mut().insert((from, to));
    }

    /// Ends the cut of one direction.
    pub fn repair(&self, from: Host, to: Host) {
        self.state.cut.borrow_mut().remove(&(from, to));
        self.state.waiting.borrow_mut().drain(..).for_each(Waker::wake);
    }

    /// Makes one direction slow, or fast again.
    pub fn slow_down(&self, from: Host, to: Host, slow: bool) {
        let mut all = self.state.slow.borrow_mut();
        let _ = if slow { all.insert((from, to)) } else { all.remove(&(from, to)) };
    }

    /// Limits what a node receives from all other nodes together.
    pub fn limit(&self, to: Host, bytes_per_second: u64, delay: Duration) {
        self.state.links.borrow_mut().insert(to, Link::new(bytes_per_second, delay));
    }

    /// The bytes that were sent over a node's link since it was limited.
    #[must_use]
    pub fn bytes_sent_to(&self, to: Host) -> u64 {
        self.state.links.borrow().get(&to).map_or(0, Link::carried)
    }

    /// Closes or reopens a node's peer port. A closed port drops all incoming traffic, like a firewall.
    pub fn close_port(&self, host: Host, is_closed: bool) {
        let mut all = self.state.closed_ports.borrow_mut();
        let _ = if is_closed { all.insert(host) } else { all.remove(&host) };
        self.state.waiting.borrow_mut().drain(..).for_each(Waker::wake);
    }

    /// Lets a node lose all packets above `SMALL_PACKET_BYTES` to and from other nodes, until `repair_all`.
    pub fn lose_large_packets(&self, host: Host) {
        self.state.small_mtus.borrow_mut().insert(host);
    }

    /// Loses this share of the packets between nodes, until `repair_all`. Each loss pauses one direction of a connection.
    pub fn lose_packets(&self, percent: u64) {
        self.state.loss_percent.set(percent);
    }

    /// Delays the next packet between any two nodes, which stalls its connection as repeated retransmissions would.
    /// Attempts to connect also wait until the stall ends, as after a lost SYN. Other open connections are unaffected.
    pub fn stall_next_connection(&self, time: Duration) {
        self.state.next_stall.set(Some(time));
    }

    /// Makes a node's DNS lookups take this long. A process waits only for the first lookup of each name.
    pub fn slow_down_lookups(&self, host: Host, time: Duration) {
        self.state.lookup_times.borrow_mut().insert(host, time);
    }

    /// Ends all cuts, limits and slowdowns.
    pub fn repair_all(&self) {
        self.state.links.borrow_mut().clear();
        self.state.closed_ports.borrow_mut().clear();
        self.state.small_mtus.borrow_mut().clear();
        self.state.loss_percent.set(0);
        self.state.lookup_times.borrow_mut().clear();
        self.state.cut.borrow_mut().clear();
        self.state.slow.borrow_mut().clear();
        self.state.waiting.borrow_mut().drain(..).for_each(Waker::wake);
    }

    fn is_cut(&self, from: Host, to: Host) -> bool {
        self.state.cut.borrow().contains(&(from, to))
    }

    fn is_port_closed(&self, from: Host, to: Host) -> bool {
        from != CLIENTS && self.state.closed_ports.borrow().contains(&to)
    }

    fn loses(&self, from: Host, to: Host, bytes: usize) -> bool {
        let is_affected = |host| self.state.small_mtus.borrow().contains(&host);
        bytes > SMALL_PACKET_BYTES && are_nodes(from, to) && (is_affected(from) || is_affected(to))
    }

    /// Waits for the DNS lookup of an address, but not beyond `until`. Returns whether the lookup has completed.
    async fn look_up(&self, from: Host, address: &str, until: Duration) -> bool {
        let now = self.exec.now();
        let time = self.state.lookup_times.borrow().get(&from).copied().unwrap_or_default();
        let known_at =
            *self.state.lookups.borrow_mut().entry((from, address.to_owned())).or_insert(now + time);
        if known_at > now {
            self.exec.sleep(known_at.min(until) - now).await;
        }
        known_at <= until
    }

    /// Delays the caller if the direction is slow, and waits while it is cut. `side` is the receiver's side.
    async fn wait_until_open(&self, from: Host, to: Host, side: Side, bytes: usize) {
        if self.state.slow.borrow().contains(&(from, to)) {
            self.exec.sleep(self.exec.micros(100, 60_000)).await;
        }
        let (percent, mut pause) = (self.state.loss_percent.get(), RETRANSMISSION);
        while percent > 0 && are_nodes(from, to) && self.exec.chance(percent) {
            self.exec.sleep(pause).await;
            pause *= 2;
        }
        if are_nodes(from, to)
            && let Some(time) = self.state.next_stall.take()
        {
            self.state.stalled_until.set(self.exec.now() + time);
            self.exec.sleep(time).await;
        }
        poll_fn(|context| {
            let is_blocked = self.is_cut(from, to) || side == Side::Accepted && self.is_port_closed(from, to);
            if !is_blocked && !self.loses(from, to, bytes) {
                return Poll::Ready(());
            }
            self.state.waiting.borrow_mut().push(context.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Lets a node's process listen at an address.
    pub fn listen(&self, address: &str, host: Host, handler: impl Fn(BrokerEnd) + 'static) {
        self.state.powered_off.borrow_mut().remove(&host);
        self.state.listeners.borrow_mut().insert(address.to_owned(), (host, Rc::new(handler)));
    }

    /// Removes all listeners. They refer to nodes, which refer to this network, so its memory would never be freed
    /// otherwise.
    pub fn close(&self) {
        self.state.listeners.borrow_mut().clear();
    }

    /// Closes the connections of a node whose process has ended. After a power failure (`powered_off`) they first fall
    /// silent, and are reset when the machine is back or when a peer gives up.
    pub fn close_connections_of(&self, host: Host, powered_off: bool) {
        self.state.listeners.borrow_mut().retain(|_, (there, _)| *there != host);
        self.state.lookups.borrow_mut().retain(|(there, _), _| *there != host);
        let mut connections = self.state.connections.borrow_mut();
        connections.retain(|connection| connection.strong_count() > 0);
        let of_host: Vec<Rc<Connection>> = connections
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|connection| connection.ends.0 == host || connection.ends.1 == host)
            .collect();
        drop(connections);
        if powered_off {
            self.state.powered_off.borrow_mut().insert(host);
            of_host.iter().for_each(|connection| connection.frozen.set(true));
            let (exec, after) = (self.exec.clone(), self.exec.micros(0, 4_000_000));
            self.exec.spawn(TaskGroup(0), async move {
                exec.sleep(after).await;
                of_host.iter().for_each(|connection| connection.close());
            });
        } else {
            of_host.iter().for_each(|connection| connection.close());
        }
    }

    fn between(&self, one: Host, other: Host) -> Vec<Rc<Connection>> {
        let is_between = |it: &Rc<Connection>| it.ends == (one, other) || it.ends == (other, one);
        self.state.connections.borrow().iter().filter_map(Weak::upgrade).filter(is_between).collect()
    }

    /// The number of open connections between two hosts.
    #[must_use]
    pub fn connections_between(&self, one: Host, other: Host) -> usize {
        self.between(one, other).iter().filter(|it| it.is_open()).count()
    }

    /// Breaks some of the connections between two hosts.
    pub fn break_connections(&self, one: Host, other: Host) {
        self.between(one, other).iter().filter(|_| self.exec.chance(70)).for_each(|it| it.close());
    }

    /// Creates a connection that `from` opens and `to` accepts.
    fn connection(&self, from: Host, to: Host) -> Rc<Connection> {
        let connection = Connection::new(self, (from, to));
        self.state.connections.borrow_mut().push(Rc::downgrade(&connection));
        connection
    }

    /// Creates a client's connection to a node's process.
    #[must_use]
    pub fn connect_client(&self, to: Host) -> (ClientEnd, BrokerEnd) {
        let connection = self.connection(CLIENTS, to);
        (connection.client_end(), connection.end(Side::Accepted))
    }

    /// Connects a node to an address, as specified by `ringlog_io::Runtime::connect`.
    pub(super) async fn connect(
        &self,
        from: Host,
        address: &str,
        patience: Duration,
    ) -> Result<BrokerEnd, NetError> {
        if !self.look_up(from, address, self.exec.now() + patience).await {
            return Err(NetError::Unreachable(format!(
                "{address}: the name server (DNS) hasn't answered yet"
            )));
        }
        let until = self.exec.now() + patience;
        let stall = self.state.stalled_until.get().saturating_sub(self.exec.now());
        self.exec.sleep(stall.min(patience) + self.exec.micros(20, 400)).await;
        let found = self.state.listeners.borrow().get(address).cloned();
        let unreachable = || Err(NetError::Unreachable(address.to_owned()));
        let Some((to, handler)) = found else {
            if !self.state.powered_off.borrow().is_empty() {
                // The address may belong to a host without power, which can't refuse the connection.
                self.exec.sleep(until.saturating_sub(self.exec.now())).await;
                return unreachable();
            }
            return Err(NetError::Refused(address.to_owned()));
        };
        if stall > patience || self.is_cut(from, to) || self.is_cut(to, from) || self.is_port_closed(from, to)
        {
            self.exec.sleep(until.saturating_sub(self.exec.now())).await;
            return unreachable();
        }
        let connection = self.connection(from, to);
        handler(connection.end(Side::Accepted));
        Ok(connection.end(Side::Opened))
    }
}
