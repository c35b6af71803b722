//! Serves followers' fetches. Unlike consumers' fetches, they read up to the log end instead of the high watermark, and
//! they report the follower's progress.
//!
//! One shard of a follower has at most one waiting fetch in each lane (`lanes`). When the next fetch arrives, the
//! waiting one gets its response at once. A fetch reads only when its connection has room for the records
//! (`reply_room`).

use super::lanes::FetchLane;
use super::throttle::{Throttle, ThrottledSide};
use super::{REPLICA_FETCH_BYTES_MAX, Replication};
use crate::BrokerRuntime;
use crate::message::{FetchEvent, ReadBudget};
use crate::outbox::Outbox;
use crate::rounds::FetchRounds;
use futures_lite::future::or;
use ringlog_base::notify::Notify;
use ringlog_base::{NodeId, Offset, Origin, ShardId, TopicPartition};
use ringlog_io::World;
use ringlog_peer::{PeerReply, ReplicaData, ReplicaFetch, ReplicaFetchReply, ReplicaRead};
use ringlog_replica::call::{FollowerRead, ReadOp, ReadReply};
use ringlog_replica::{Awaited, WaitingFetch};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// Minimum response memory of one connection, however little memory is configured. Less would slow down a single busy
/// partition.
const SHARE_BYTES_MIN: usize = 2 * 1024 * 1024;

/// The sender of a fetch: the follower, its shard, and which of that shard's concurrent fetches this is.
type FetchSender = (NodeId, ShardId, i8);

/// Fetches of followers that have no response yet.
#[derive(Default)]
pub(super) struct FollowerFetches {
    /// The number of the last fetch.
    last: u64,
    sets: BTreeMap<u64, Rc<FollowerFetch>>,
    /// The number of each sender's latest fetch.
    latest: BTreeMap<FetchSender, u64>,
}

struct FollowerFetch {
    set: u64,
    request: ReplicaFetch,
    /// The connection on which the request came, and the bytes that its responses may hold.
    connection: u64,
    share: usize,
    /// The maximum size of the response. Each read attempt reserves this much of the connection's memory.
    bytes_max: usize,
    rounds: RefCell<FetchRounds>,
    arrived: Duration,
    /// When the fetch gets its response even if there is nothing new.
    deadline: Duration,
    /// The current read attempt began after the deadline, so its result becomes the response.
    is_last_round: Cell<bool>,
    /// The sender's next fetch has arrived.
    superseded: Cell<bool>,
    /// Notified when `rounds` or `superseded` change.
    changed: Notify,
}

impl FollowerFetches {
    /// Adds a fetch. The sender's previous fetch gets its response now.
    fn add(&mut self, fetch: Rc<FollowerFetch>) {
        let before = self.latest.insert(fetch.sender(), fetch.set);
        if let Some(before) = before.and_then(|set| self.sets.get(&set)) {
            before.superseded.set(true);
            before.changed.notify();
        }
        self.sets.insert(fetch.set, fetch);
    }

    fn remove(&mut self, fetch: &FollowerFetch) {
        self.sets.remove(&fetch.set);
        if self.latest.get(&fetch.sender()) == Some(&fetch.set) {
            self.latest.remove(&fetch.sender());
        }
    }
}

impl FollowerFetch {
    fn sender(&self) -> FetchSender {
        (self.request.replica, self.request.shard, self.request.lane)
    }

    fn begin_round(&self, now: Duration, out: &mut Outbox) {
        let (max_bytes, min_bytes) = (self.bytes_max, size(self.request.min_bytes));
        let watch = now < self.deadline;
        self.is_last_round.set(!watch);
        self.rounds.borrow_mut().begin(
            ReadBudget { max_bytes, min_bytes, watch, without_records: false, large_batch: None },
            out,
        );
    }

    /// Whether the last read attempt has found something to send to the follower now.
    fn has_updates(&self) -> bool {
        let rounds = self.rounds.borrow();
        let (mut bytes, mut is_new) = (0, self.superseded.get());
        for (reply, read) in rounds.replies().iter().zip(&self.request.partitions) {
            bytes += reply.bytes();
            is_new |= !reply.error.is_ok()
                || reply.diverging.is_some()
                || reply.is_size_limited && bytes > 0
                || has_later_start(reply, read);
        }
        is_new || bytes >= size(self.request.min_bytes).max(1)
    }
}

impl<B: BrokerRuntime> Replication<B> {
    /// Begins to serve a fetch. It gets its response when there is something new, or its maximum wait time is over.
    pub(super) fn begin_serving(
        self: &Rc<Self>,
        from: Origin,
        connection: u64,
        request: ReplicaFetch,
        out: &mut Outbox,
    ) {
        let now = self.node.world().mono();
        let deadline = now + Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
        let throttle = self.throttle(ThrottledSide::Leader, request.replica);
        let plan = |read: &ReplicaRead| {
            let throttled = throttle.as_ref().is_some_and(|throttle| throttle.wait(read.partition).is_some());
            let max_bytes = if throttled { 0 } else { size(read.max_bytes) };
            (read.partition, read_op(&request, read, max_bytes))
        };
        let reads: Vec<(TopicPartition, ReadOp)> = request.partitions.iter().map(plan).collect();
        let share = self.share_of(request.replica);
        // A follower with more memory than this broker, or with an older version, may request more than this broker's
        // memory allows.
        let fitting = if FetchLane::is_quiet(request.lane) { share / 16 } else { share / 2 };
        let bytes_max = size(request.max_bytes).min(fitting).min(REPLICA_FETCH_BYTES_MAX);
        let fetch = {
            let mut fetches = self.follower_fetches.borrow_mut();
            fetches.last += 1;
            let set = fetches.last;
            let waiting = WaitingFetch { shard: self.node.shard_id(), set, awaited: Awaited::Appended };
            let fetch = Rc::new(FollowerFetch {
                set,
                request,
                connection,
                share,
                bytes_max,
                arrived: now,
                rounds: RefCell::new(FetchRounds::new(waiting, self.node.shards(), reads)),
                deadline,
                is_last_round: Cell::default(),
                superseded: Cell::default(),
                changed: Notify::default(),
            });
            fetches.add(fetch.clone());
            fetch
        };
        let has_begun = self.has_room(&fetch);
        if has_begun {
            self.begin_round(&fetch, now, out);
        }
        self.node.world().spawn(self.clone().serve(from, fetch, throttle, has_begun));
    }

    /// The bytes that one connection of a follower may hold. Each shard of every other broker gets one share of the
    /// memory for responses, and a second share while it catches up.
    fn share_of(&self, follower: NodeId) -> usize {
        let view = self.node.view().read();
        let shards = view.broker(follower).map_or(1, |broker| usize::from(broker.shards));
        let connections = view.brokers().count().saturating_sub(1) * shards;
        (self.node.conf().memory.replication_part_bytes / connections.max(1)).max(SHARE_BYTES_MIN)
    }

    fn has_room(&self, fetch: &FollowerFetch) -> bool {
        self.reply_room.borrow().has_room(fetch.connection, fetch.bytes_max, fetch.share)
    }

    fn begin_round(&self, fetch: &FollowerFetch, now: Duration, out: &mut Outbox) {
        self.reply_room.borrow_mut().take(fetch.connection, fetch.bytes_max);
        fetch.begin_round(now, out);
    }

    pub(super) fn free_room(&self, connection: u64, bytes: usize) {
        self.reply_room.borrow_mut().free(connection, bytes);
        self.room_freed.notify();
    }

    pub(super) fn take_fetch_event(&self, set: u64, event: FetchEvent) {
        let fetch = self.follower_fetches.borrow().sets.get(&set).cloned();
        if let Some(fetch) = fetch {
            fetch.rounds.borrow_mut().handle_event(event);
            fetch.changed.notify();
        }
    }

    async fn serve(
        self: Rc<Self>,
        from: Origin,
        fetch: Rc<FollowerFetch>,
        throttle: Option<Throttle<B>>,
        mut has_begun: bool,
    ) {
        let world = self.node.world();
        loop {
            if !std::mem::take(&mut has_begun) {
                self.room_freed.until(|| self.has_room(&fetch)).await;
                let mut out = self.node.outbox();
                self.begin_round(&fetch, world.mono(), &mut out);
                self.node.route(out);
            }
            fetch.changed.until(|| fetch.rounds.borrow().is_complete()).await;
            self.free_room(fetch.connection, fetch.bytes_max);
            if fetch.is_last_round.get() || fetch.has_updates() {
                break;
            }
            let woken = fetch.changed.until(|| fetch.rounds.borrow().is_woken() || fetch.superseded.get());
            or(world.sleep(fetch.deadline.saturating_sub(world.mono())), woken).await;
        }
        let mut replies = std::mem::take(fetch.rounds.borrow_mut().replies_mut());
        let left_out = fit_into(fetch.bytes_max, fetch.rounds.borrow().reads(), &mut replies);
        let reads = fetch.request.partitions.iter().zip(replies);
        let partitions: Vec<_> = reads.filter_map(|(read, reply)| partition_update(read, reply)).collect();
        if let Some(throttle) = &throttle {
            throttle.spend(&partitions);
        }
        let service_time = Some(world.mono().saturating_sub(fetch.arrived));
        let reply = ReplicaFetchReply { partitions, service_time, left_out };
        // `ToReplication::Sent` frees these bytes.
        self.reply_room.borrow_mut().take(fetch.connection, reply.bytes());
        self.node.metrics().count_replicated_bytes(reply.bytes());
        self.follower_fetches.borrow_mut().remove(&fetch);
        let mut out = self.node.outbox();
        fetch.rounds.borrow().end(false, &mut out);
        out.answer(from, PeerReply::Fetch(reply));
        self.node.route(out);
    }
}

/// Drops records that exceed the limit of a response. This is needed because each shard has read its first batch
/// whatever its size. Returns the first partition whose records were all dropped.
fn fit_into(
    bytes_max: usize,
    reads: &[(TopicPartition, ReadOp)],
    replies: &mut [ReadReply],
) -> Option<TopicPartition> {
    let (mut bytes, mut left_out) = (0, None);
    for ((key, op), reply) in reads.iter().zip(replies) {
        if bytes > 0 && !reply.records.is_empty() && bytes + reply.bytes() > bytes_max {
            (reply.records, reply.is_size_limited) = (Vec::new(), true);
        }
        if bytes > 0 && op.max_bytes > 0 && reply.is_size_limited && reply.records.is_empty() {
            left_out.get_or_insert(*key);
        }
        bytes += reply.bytes();
    }
    left_out
}

fn size(bytes: i32) -> usize {
    usize::try_from(bytes).unwrap_or(0)
}

fn read_op(fetch: &ReplicaFetch, read: &ReplicaRead, max_bytes: usize) -> ReadOp {
    let (id, broker_epoch) = (fetch.replica, fetch.broker_epoch);
    let ReplicaRead { flushed, log_start, high_watermark, shared_end, .. } = *read;
    ReadOp {
        current_leader_epoch: read.leader_epoch,
        offset: read.offset,
        last_fetched_epoch: read.last_epoch,
        max_bytes,
        first_whole: false,
        read_committed: false,
        follower: Some(FollowerRead { id, broker_epoch, flushed, log_start, high_watermark, shared_end }),
    }
}

/// Whether the leader's log start offset is higher than the follower's, and the follower can advance to it.
fn has_later_start(reply: &ReadReply, read: &ReplicaRead) -> bool {
    reply.log_start_offset > read.log_start && reply.high_watermark > read.log_start
}

/// The part of the response that concerns one partition. `None` if the follower already knows everything.
fn partition_update(read: &ReplicaRead, reply: ReadReply) -> Option<ReplicaData> {
    let known: Offset = read.high_watermark.max(read.log_start);
    let moved = reply.high_watermark > known || reply.log_start_offset > read.log_start;
    let is_new = moved || !reply.error.is_ok() || reply.diverging.is_some() || !reply.records.is_empty();
    is_new.then_some(ReplicaData {
        partition: read.partition,
        error: reply.error,
        high_watermark: reply.high_watermark,
        log_start: reply.log_start_offset,
        diverging: reply.diverging,
        records: reply.records,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::{LeaderEpoch, PartitionIndex, TopicId};

    #[test]
    fn a_response_keeps_its_limit_and_names_the_partition_that_has_to_go_first_next() {
        let key = |index| TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(index) };
        let op = ReadOp {
            current_leader_epoch: LeaderEpoch(0),
            offset: 0,
            last_fetched_epoch: LeaderEpoch(0),
            max_bytes: 100,
            first_whole: false,
            read_committed: false,
            follower: None,
        };
        let fit = |sizes: [usize; 3]| {
            let reply = |size| ReadReply { records: vec![vec![0; size].into()], ..ReadReply::default() };
            let mut replies = sizes.map(reply);
            let left_out = fit_into(100, &[0, 1, 2].map(|index| (key(index), op)), &mut replies);
            (replies.map(|reply| reply.bytes()), left_out)
        };
        assert_eq!(fit([30, 30, 40]), ([30, 30, 40], None));
        assert_eq!(fit([30, 500, 40]), ([30, 0, 40], Some(key(1))));
        assert_eq!(fit([500, 500, 40]), ([500, 0, 0], Some(key(1))));
    }
}
