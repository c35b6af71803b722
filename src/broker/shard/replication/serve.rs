//! Serves followers' fetches. Unlike consumers' fetches, they read up to the log end instead of the high watermark, and
//! they report the follower's progress.
//!
//! Each session has a task, which answers its fetches in their order. `leader_session` decides what is read. Records are
//! read only when the connection has room for them (`reply_room`).

use super::follower_session::Lane;
use super::leader_session::LeaderSession;
use super::throttle::{Throttle, ThrottledSide};
use super::{REPLICA_FETCH_BYTES_MAX, Replication};
use futures_lite::future::or;
use ringlog_base::notify::Notify;
use ringlog_base::{NodeId, ShardId, SortedMap, SortedSet, TopicPartition};
use ringlog_cluster::owner_shard;
use ringlog_io::Alarm;
use ringlog_peer::{ReplicaFetch, ReplicaFetchReply};
use ringlog_replica::{Awaited, WaitingFetch};
use ringlog_shard_context::message::{FetchEvent, PeerCaller, ReadBudget, ToPartitions, ToPeers};
use ringlog_shard_context::outbox::Outbox;
use ringlog_shard_context::rounds::{FetchRounds, unwatch};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// Minimum response memory of one connection, however little memory is configured. Less would slow down a single busy
/// partition.
const SHARE_BYTES_MIN: usize = 2 * 1024 * 1024;

/// A session ends if it has collected more errors than one fetch can name partitions, and no fetch takes them.
const RESPONSE_ENTRIES_MAX: usize = 200_000;

/// The shortest time between two `ToPartitions::FollowerWaits` of a session.
const ANNOUNCEMENT_PAUSE: Duration = Duration::from_millis(100);

/// The sessions of followers on this shard's connections.
#[derive(Default)]
pub(super) struct ServedSessions {
    /// The ID of the last session.
    last: u64,
    by_id: SortedMap<u64, Rc<Inbox>>,
    /// The current session for each connection and `ReplicaFetch::lane`.
    by_lane: SortedMap<(u64, i8), Rc<Inbox>>,
}

/// What arrives for a session's task.
#[derive(Default)]
struct Inbox {
    fetches: RefCell<Vec<(PeerCaller, ReplicaFetch, Duration)>>,
    /// The number of the last fetch that has arrived.
    last_number: Cell<u64>,
    woken: RefCell<Vec<TopicPartition>>,
    /// The reads in progress.
    rounds: RefCell<Option<FetchRounds>>,
    /// No further fetch will arrive, and the waiting fetches must get their responses now.
    is_cancelled: Cell<bool>,
    changed: Notify,
}

impl Inbox {
    fn cancel(&self) {
        self.is_cancelled.set(true);
        self.changed.notify();
    }

    fn has_fetches(&self) -> bool {
        !self.fetches.borrow().is_empty() || self.is_cancelled.get()
    }
}

/// A fetch that waits for records.
#[derive(Clone, Copy)]
struct Fetch {
    from: PeerCaller,
    min_bytes: usize,
    max_bytes: usize,
    arrived: Duration,
    /// When the fetch gets its response even if there is nothing new.
    deadline: Duration,
}

/// The task of one session.
struct SessionTask {
    replication: Rc<Replication>,
    inbox: Rc<Inbox>,
    watcher: WaitingFetch,
    follower: NodeId,
    catches_up: bool,
    connection: u64,
    /// The bytes that the connection's responses may hold.
    share: usize,
    session: LeaderSession,
    waiting: VecDeque<Fetch>,
    /// The shards that own the session's partitions, or have owned some.
    owners: SortedSet<ShardId>,
    next_announcement: Duration,
    alarm: Alarm,
}

impl Replication {
    /// Passes a fetch to its session. A fetch that continues no session ends the session before it.
    pub(super) fn take_fetch(self: &Rc<Self>, from: PeerCaller, fetch: ReplicaFetch, out: &mut Outbox) {
        let (number, previous) = fetch.session.as_ref().map_or((0, 0), |it| (it.number, it.previous));
        let lane = (from.connection, fetch.lane);
        let current = self.served.borrow().by_lane.get(&lane).cloned();
        let inbox = match current {
            Some(inbox) if previous != 0 && inbox.last_number.get() == previous => inbox,
            current => {
                self.served.borrow_mut().by_lane.remove(&lane);
                current.inspect(|inbox| inbox.cancel());
                if previous != 0 || fetch.session.is_none() || fetch.partitions.is_empty() {
                    return out.send_local(ToPeers::Respond { to: from, reply: Box::default() });
                }
                self.begin_session(from.connection, &fetch)
            }
        };
        inbox.last_number.set(number);
        inbox.fetches.borrow_mut().push((from, fetch, self.node.world().mono()));
        inbox.changed.notify();
    }

    fn begin_session(self: &Rc<Self>, connection: u64, fetch: &ReplicaFetch) -> Rc<Inbox> {
        let (inbox, mut served) = (Rc::new(Inbox::default()), self.served.borrow_mut());
        served.last += 1;
        let (set, follower, catches_up) = (served.last, fetch.replica, Lane::catches_up(fetch.lane));
        served.by_id.insert(set, inbox.clone());
        served.by_lane.insert((connection, fetch.lane), inbox.clone());
        drop(served);
        let task = SessionTask {
            replication: self.clone(),
            inbox: inbox.clone(),
            watcher: WaitingFetch { shard: self.node.shard_id(), set, awaited: Awaited::Appended },
            follower,
            catches_up,
            connection,
            share: self.share_of(follower),
            session: LeaderSession::new(follower, catches_up, self.node.world().mono()),
            waiting: VecDeque::new(),
            owners: SortedSet::new(),
            next_announcement: Duration::ZERO,
            alarm: Alarm::default(),
        };
        self.node.world().spawn(task.run());
        inbox
    }

    pub(super) fn end_sessions(&self, connection: u64) {
        let lanes = (connection, i8::MIN)..=(connection, i8::MAX);
        self.served.borrow_mut().by_lane.extract_if(lanes, |_, _| true).for_each(|(_, inbox)| inbox.cancel());
    }

    /// The bytes that one connection of a follower may hold. Each shard of every other broker gets one share of the
    /// memory for responses, and a second share while it catches up.
    fn share_of(&self, follower: NodeId) -> usize {
        let view = self.node.view().read();
        let shards = view.broker(follower).map_or(1, |broker| usize::from(broker.shards));
        let connections = view.brokers().count().saturating_sub(1) * shards;
        (self.node.conf().memory.replication_part_bytes / connections.max(1)).max(SHARE_BYTES_MIN)
    }

    pub(super) fn free_room(&self, connection: u64, bytes: usize) {
        self.reply_room.borrow_mut().free(connection, bytes);
        self.room_freed.notify();
    }

    pub(super) fn take_fetch_event(&self, set: u64, event: FetchEvent) {
        if let Some(inbox) = self.served.borrow().by_id.get(&set)
            && let Some(rounds) = &mut *inbox.rounds.borrow_mut()
        {
            rounds.handle_event(event);
            inbox.changed.notify();
        }
    }

    pub(super) fn wake_session(&self, set: u64, mut partitions: Vec<TopicPartition>) {
        if let Some(inbox) = self.served.borrow().by_id.get(&set) {
            inbox.woken.borrow_mut().append(&mut partitions);
            inbox.changed.notify();
        }
    }
}

impl SessionTask {
    async fn run(mut self) {
        let node = self.replication.node.clone();
        loop {
            self.take_arrivals();
            let is_cancelled = self.inbox.is_cancelled.get();
            let fetch = self.waiting.front().copied();
            let is_review = fetch.is_some() && self.review(node.world().mono());
            let throttle = self.throttle();
            let room = fetch.filter(|fetch| !is_cancelled && self.has_room(fetch));
            let has_advanced = self.read(room.map(|fetch| fetch.max_bytes), throttle.as_ref()).await;
            let reads_on = has_advanced && self.session.is_sparse();
            let is_due = |fetch: &Fetch| {
                !reads_on && self.session.should_respond(fetch.min_bytes, is_review)
                    || node.world().mono() >= fetch.deadline
            };
            match fetch {
                Some(fetch) if is_cancelled || is_due(&fetch) => self.respond(fetch, throttle.as_ref()),
                None if self.inbox.is_cancelled.get() && self.inbox.fetches.borrow().is_empty() => break,
                _ if has_advanced => {}
                _ => self.wait(fetch.filter(|_| room.is_none()), throttle.as_ref()).await,
            }
        }
        self.session.clear();
        self.unwatch_removed();
        let mut served = self.replication.served.borrow_mut();
        served.by_id.remove(&self.watcher.set);
        served.by_lane.retain(|_, inbox| !Rc::ptr_eq(inbox, &self.inbox));
    }

    /// Does the periodic work while a fetch waits. One message to each shard stands for the reports of all settled
    /// partitions. The result is that of `LeaderSession::review`.
    fn review(&mut self, now: Duration) -> bool {
        if !self.catches_up && now >= self.next_announcement {
            self.next_announcement = now + ANNOUNCEMENT_PAUSE;
            self.replication.node.with_outbox(|out| {
                self.owners
                    .iter()
                    .for_each(|shard| out.send(*shard, ToPartitions::FollowerWaits(self.follower)));
            });
        }
        self.session.review(now)
    }

    fn take_arrivals(&mut self) {
        let mut out = self.replication.node.outbox();
        for (from, request, arrived) in self.inbox.fetches.take() {
            self.session.apply(&request);
            for start in request.partitions.iter().skip(request.session.as_ref().map_or(0, |it| it.continued))
            {
                self.owners.insert(owner_shard(start.partition, self.replication.node.owners()));
            }
            let size = |bytes: i32| usize::try_from(bytes).unwrap_or(0);
            if request.max_bytes <= 0 {
                out.send_local(ToPeers::Respond { to: from, reply: self.session.empty_response().into() });
                continue;
            }
            self.waiting.push_back(Fetch {
                from,
                min_bytes: size(request.min_bytes),
                // A follower with more memory than this broker may ask for more than this broker's memory allows.
                max_bytes: size(request.max_bytes).min(self.share / 2).min(REPLICA_FETCH_BYTES_MAX),
                arrived,
                deadline: arrived + Duration::from_millis(size(request.max_wait_ms) as u64),
            });
        }
        if self.session.response_entries() > RESPONSE_ENTRIES_MAX {
            self.inbox.cancel();
        }
        // A read repeats the follower's last report, which may be very old if no fetch waits.
        if !self.waiting.is_empty() {
            self.session.wake(self.inbox.woken.take());
        }
        self.replication.node.route(out);
        self.unwatch_removed();
    }

    fn unwatch_removed(&mut self) {
        let (node, removed) = (&self.replication.node, self.session.take_removed());
        if removed.is_empty() {
            return;
        }
        node.with_outbox(|out| {
            unwatch(self.watcher, node.owners(), removed.into_iter().map(|key| (key, 0)), out)
        });
    }

    fn throttle(&self) -> Option<Throttle> {
        self.catches_up.then(|| self.replication.throttle(ThrottledSide::Leader, self.follower))?
    }

    fn has_room(&self, fetch: &Fetch) -> bool {
        self.replication.reply_room.borrow().has_room(self.connection, fetch.max_bytes, self.share)
    }

    /// Reads the partitions that are due, with records if there is a response of `bytes_max` for them. Returns whether
    /// another read may find more.
    async fn read(&mut self, bytes_max: Option<usize>, throttle: Option<&Throttle>) -> bool {
        let may_send = |key| throttle.is_none_or(|throttle| !throttle.holds_back(key));
        let reads = self.session.next_reads(bytes_max.map(|_| may_send));
        if reads.is_empty() {
            return false;
        }
        let (Replication { node, reply_room, .. }, inbox) = (&*self.replication, &self.inbox);
        let bytes_max = bytes_max.unwrap_or(0);
        let max_bytes = bytes_max.saturating_sub(self.session.response_bytes());
        let budget = ReadBudget { max_bytes, wake_below: 0, without_records: false, large_batch: None };
        reply_room.borrow_mut().take(self.connection, max_bytes);
        let rounds = FetchRounds::new(self.watcher, node.owners(), reads);
        node.with_outbox(|out| inbox.rounds.borrow_mut().insert(rounds).begin(budget, usize::MAX, out));
        inbox.changed.until(|| inbox.rounds.borrow().as_ref().is_some_and(FetchRounds::is_complete)).await;
        self.replication.free_room(self.connection, max_bytes);
        let mut rounds = inbox.rounds.take().expect("the reads were in progress");
        let replies = std::mem::take(rounds.replies_mut());
        self.session.take_replies(rounds.reads(), replies, bytes_max)
    }

    fn respond(&mut self, fetch: Fetch, throttle: Option<&Throttle>) {
        self.waiting.pop_front();
        let Replication { node, reply_room, .. } = &*self.replication;
        let service_time = Some(node.world().mono().saturating_sub(fetch.arrived));
        let reply = ReplicaFetchReply { service_time, ..self.session.take_response() };
        throttle.inspect(|throttle| throttle.spend(&reply.partitions));
        // `ToReplication::Sent` frees these bytes.
        reply_room.borrow_mut().take(self.connection, reply.bytes());
        node.metrics().count_replicated_bytes(reply.bytes());
        node.with_outbox(|out| out.send_local(ToPeers::Respond { to: fetch.from, reply: reply.into() }));
    }

    /// Waits until there may be something to read or to answer.
    async fn wait(&self, without_room: Option<Fetch>, throttle: Option<&Throttle>) {
        let (world, inbox) = (self.replication.node.world(), &self.inbox);
        let Some(fetch) = self.waiting.front() else {
            return inbox.changed.until(|| inbox.has_fetches()).await;
        };
        let news = inbox.changed.until(|| inbox.has_fetches() || !inbox.woken.borrow().is_empty());
        let due = fetch.deadline.min(self.session.review_due().unwrap_or(Duration::MAX));
        let pause = throttle.filter(|_| self.session.has_queue()).and_then(Throttle::pause);
        let due = pause.map_or(due, |pause| due.min(world.mono() + pause));
        let room = async {
            match without_room {
                Some(fetch) => self.replication.room_freed.until(|| self.has_room(&fetch)).await,
                None => std::future::pending().await,
            }
        };
        or(news, or(room, self.alarm.at_the_latest(world, due))).await;
    }
}
