//! Fetches for replicas that are in sync, or nearly so. For each broker that leads partitions with a follower on this
//! shard, several tasks divide the partitions among them (`lanes`). A task sends one request at a time, which covers
//! all its partitions. A replica that turns out to lack committed records goes to the backlog (`catch_up`).

use super::lanes::FetchLane;
use super::leaders::{Distance, Leader};
use super::throttle::ThrottledSide;
use super::window::{Transfer, Window};
use super::{REPLICA_FETCH_BYTES_MAX, Replication};
use crate::BrokerRuntime;
use crate::message::{CopyResult, PeerError, PeerLane, ReplicaPosition, ToPartitions};
use futures_lite::future::{or, poll_once};
use ringlog_base::{BrokerEpoch, ErrorCode, TopicPartition};
use ringlog_io::World;
use ringlog_peer::{PeerReply, PeerRequest, ReplicaData, ReplicaFetch, ReplicaFetchReply, ReplicaRead};
use ringlog_wire::batch::BatchMeta;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::rc::Rc;
use std::time::Duration;

/// Pause after a call that failed.
pub(super) const CALL_PAUSE: Duration = Duration::from_millis(50);
/// How long a partition isn't fetched after an error. Usually one of the two nodes hasn't applied a metadata change
/// yet.
const ERROR_PAUSE: Duration = Duration::from_millis(20);
/// Replaces `ERROR_PAUSE` if the leader's log is damaged.
const DAMAGE_PAUSE: Duration = Duration::from_millis(200);

/// The positions from which the replicas of one request continue.
pub(super) type Positions = BTreeMap<TopicPartition, ReplicaPosition>;

/// Partitions that are backing off after an error, each with the time at which fetching resumes.
type PausedPartitions = BTreeMap<TopicPartition, Duration>;

/// The next request of one fetch task.
struct LaneFetch {
    positions: Positions,
    /// The partitions whose lag behind the leader is unknown.
    unknown: BTreeSet<TopicPartition>,
    /// The time until the next paused partition can be fetched.
    next: Option<Duration>,
}

impl<B: BrokerRuntime> Replication<B> {
    /// Fetches from one leader until the broker stops.
    pub(super) async fn fetch_task(self: Rc<Self>, leader: Rc<Leader>, lane: FetchLane) {
        let (world, changed) = (self.node.world(), leader.lane(lane));
        let mut paused = PausedPartitions::new();
        let mut first = Bound::Unbounded;
        while !self.node.is_draining() {
            // Consume any pending notification, because the next request covers all partition changes so far.
            poll_once(changed.notified()).await;
            let fetch = self.next_fetch(&leader, lane, &mut paused).await;
            if fetch.positions.is_empty() {
                match fetch.next {
                    Some(wait) => or(world.sleep(wait), changed.notified()).await,
                    None => changed.notified().await,
                }
                continue;
            }
            let result = self.call_in_lane(&leader, lane, &fetch, first).await;
            leader.is_failing.set(result.is_err());
            match result {
                Ok(reply) => {
                    let served = reply.last_served().map(Bound::Excluded);
                    first = reply.left_out.map(Bound::Included).or(served).unwrap_or(first);
                    self.judge_distances(&leader, &fetch, &reply);
                    self.count_throttled(&reply);
                    let copied = self.copy(&leader, &fetch.positions, reply).await;
                    let pause = |(key, error)| (key, world.mono() + pause_after(error));
                    paused.extend(copied.failed.into_iter().map(pause));
                }
                Err(error) => {
                    leader.note_problem(error.to_string());
                    leader.lanes_window.replace(Window::for_lanes());
                    or(world.sleep(CALL_PAUSE), changed.notified()).await;
                }
            }
        }
    }

    async fn next_fetch(&self, leader: &Leader, lane: FetchLane, paused: &mut PausedPartitions) -> LaneFetch {
        let now = self.node.world().mono();
        paused.retain(|_, until| *until > now);
        let throttle = self.throttle(ThrottledSide::Follower, self.node.id());
        let (mut partitions, mut unknown) = (Vec::new(), BTreeSet::new());
        for (key, distance) in self.partitions_of(leader, lane) {
            if paused.contains_key(&key) {
                continue;
            }
            if distance == Distance::Unknown {
                unknown.insert(key);
            } else if let Some(wait) = throttle.as_ref().and_then(|throttle| throttle.wait(key)) {
                paused.insert(key, now + wait.min(self.node.conf().cluster.fetch_wait.max(CALL_PAUSE)));
                continue;
            }
            partitions.push(key);
        }
        let positions = self.positions_of(leader, partitions).await;
        unknown.retain(|key| positions.contains_key(key));
        LaneFetch { positions, unknown, next: paused.values().min().map(|until| until.saturating_sub(now)) }
    }

    /// The positions of the replicas that can fetch from this leader now.
    pub(super) async fn positions_of(&self, leader: &Leader, partitions: Vec<TopicPartition>) -> Positions {
        let this = self.node.shard_id();
        let found: Vec<ReplicaPosition> =
            self.node.ask(this, |from| ToPartitions::FetchPositions { from, partitions }).await;
        found.into_iter().filter(|it| it.position.leader == leader.id).map(|it| (it.partition, it)).collect()
    }

    /// Sends one task's fetch, and waits for the response. If the task's partitions change meanwhile, an empty fetch
    /// makes the leader respond at once. The first fetch isn't abandoned, because its response may be on its way.
    async fn call_in_lane(
        &self,
        leader: &Leader,
        lane: FetchLane,
        fetch: &LaneFetch,
        first: Bound<TopicPartition>,
    ) -> Result<ReplicaFetchReply, PeerError> {
        let (node, world) = (&self.node, self.node.world());
        let window = leader.lanes_window.borrow().bytes(self.lanes_limits());
        let longest = if fetch.unknown.is_empty() { node.conf().cluster.fetch_wait } else { Duration::ZERO };
        let wait = fetch.next.map_or(longest, |next| next.min(longest));
        let mut request =
            self.request(in_turn(&fetch.positions, first), lane.number(), lane.share_of(window), wait);
        let unknown = request.partitions.iter_mut().filter(|read| fetch.unknown.contains(&read.partition));
        unknown.for_each(|read| read.max_bytes = 0);
        let (asked, began) = (usize::try_from(request.max_bytes).unwrap_or(0), world.mono());
        let hurry = async {
            leader.lane(lane).notified().await;
            let empty = ReplicaFetch::empty(node.id(), node.shard_id(), lane.number());
            // The result is ignored: if this call fails, the waiting fetch on the same connection fails too.
            let _ = node.call(leader.id, PeerLane::Replication, PeerRequest::Fetch(empty)).await;
            std::future::pending().await
        };
        let replied = node.call(leader.id, PeerLane::Replication, PeerRequest::Fetch(request));
        let PeerReply::Fetch(reply) = or(replied, hurry).await? else { return Err(PeerError::Unreachable) };
        if let Some(at_leader) = reply.service_time {
            let transit = (world.mono() - began).saturating_sub(at_leader);
            let (bytes, is_cut_short) = (reply.bytes(), reply.left_out.is_some());
            leader.lanes_window.borrow_mut().observe(Transfer {
                window,
                asked,
                bytes,
                is_cut_short,
                transit,
            });
        }
        Ok(reply)
    }

    pub(super) fn request<'a>(
        &self,
        positions: impl Iterator<Item = &'a ReplicaPosition>,
        lane: i8,
        bytes_max: usize,
        wait: Duration,
    ) -> ReplicaFetch {
        let conf = &self.node.conf().cluster;
        let read = |&ReplicaPosition { partition, position, high_watermark }: &ReplicaPosition| ReplicaRead {
            partition,
            leader_epoch: position.leader_epoch,
            offset: position.offset,
            flushed: position.flushed,
            last_epoch: position.last_epoch,
            log_start: position.log_start,
            high_watermark,
            // A limit of 0 would ask for no records, not even for the first batch.
            max_bytes: conf.fetch_partition_bytes.max(1),
            shared_end: position.shared_end,
        };
        let bytes_max = i32::try_from(bytes_max.min(REPLICA_FETCH_BYTES_MAX)).unwrap_or(i32::MAX);
        ReplicaFetch {
            broker_epoch: self.node.broker_epoch().unwrap_or(BrokerEpoch(-1)),
            max_wait_ms: i32::try_from(wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: conf.fetch_min_bytes,
            max_bytes: conf.fetch_response_bytes.min(bytes_max).max(1),
            partitions: positions.map(read).collect(),
            ..ReplicaFetch::empty(self.node.id(), self.node.shard_id(), lane)
        }
    }

    /// The partitions that a task fetches.
    fn partitions_of(&self, leader: &Leader, lane: FetchLane) -> Vec<(TopicPartition, Distance)> {
        self.end_windows(leader, lane);
        let (followed, rates) = (self.followed.borrow(), self.rates.borrow());
        let is_fetched = |it: &&super::Followed| it.leader == leader.id && it.distance != Distance::Behind;
        match lane {
            FetchLane::Busy => rates
                .busy()
                .filter_map(|key| Some((key, followed.get(&key).filter(is_fetched)?.distance)))
                .collect(),
            FetchLane::Quiet(_) => {
                let fetched =
                    followed.iter().filter(|(_, it)| is_fetched(it)).map(|(key, it)| (*key, it.distance));
                fetched.filter(|(key, _)| FetchLane::quiet(*key) == lane && !rates.is_busy(key)).collect()
            }
        }
    }

    /// Updates how far each replica is behind its leader, according to a response. The high watermark never passes an
    /// in-sync replica, so in-sync replicas never move to the catch-up backlog.
    fn judge_distances(&self, leader: &Leader, fetch: &LaneFetch, reply: &ReplicaFetchReply) {
        fetch.unknown.iter().for_each(|key| self.set_distance(leader, *key, Distance::Near));
        for data in &reply.partitions {
            let key = data.partition;
            let Some(position) = fetch.positions.get(&key) else { continue };
            let has_failed = !data.error.is_ok() || data.diverging.is_some();
            if (has_failed || is_behind(position, data)) && !self.is_in_sync(key) {
                self.set_distance(leader, key, if has_failed { Distance::Unknown } else { Distance::Behind });
            }
        }
    }

    /// Finds the partitions that are no longer busy, and wakes the `FetchLane::Quiet` tasks that take them over. The
    /// calling task isn't woken, because it is about to fetch. A pending `FetchLane::Busy` request may still include
    /// these partitions, but their records are appended only once.
    fn end_windows(&self, leader: &Leader, lane: FetchLane) {
        let quiet = self.rates.borrow_mut().end_windows(self.node.world().mono());
        let lanes: BTreeSet<FetchLane> = quiet.into_iter().map(FetchLane::quiet).collect();
        for other in self.leaders.borrow().values() {
            for changed in lanes.iter().filter(|changed| (other.id, **changed) != (leader.id, lane)) {
                other.lane(*changed).notify();
            }
        }
    }

    /// Counts arrivals of records. If a partition becomes busy, wakes the `FetchLane::Busy` task of every leader,
    /// because the partition's leader may have changed.
    fn count_arrivals(&self, partitions: &[(TopicPartition, usize)]) {
        let (mut rates, now) = (self.rates.borrow_mut(), self.node.world().mono());
        if partitions.iter().fold(false, |begins, (key, _)| rates.count(*key, now) | begins) {
            self.leaders.borrow().values().for_each(|leader| leader.lane(FetchLane::Busy).notify());
        }
    }

    /// Counts the records of a response against this broker's throttles.
    pub(super) fn count_throttled(&self, reply: &ReplicaFetchReply) {
        if let Some(throttle) = self.throttle(ThrottledSide::Follower, self.node.id()) {
            throttle.spend(&reply.partitions);
        }
    }

    /// Appends the records of a response, and waits until they are durable, because the next fetch tells the leader
    /// that they are.
    pub(super) async fn copy(
        &self,
        leader: &Leader,
        positions: &Positions,
        reply: ReplicaFetchReply,
    ) -> CopyResult {
        let with_position = |data: ReplicaData| Some((positions.get(&data.partition)?.position, data));
        let data: Vec<_> = reply.partitions.into_iter().filter_map(with_position).collect();
        if data.is_empty() {
            return CopyResult::default();
        }
        let this = self.node.shard_id();
        let copied: CopyResult =
            self.node.ask(this, |from| ToPartitions::Copy { from, leader: leader.id, data }).await;
        if let Some((partition, error)) = copied.failed.first() {
            leader.note_problem(format!("{error:?} in {}", self.node.name_of(*partition)));
        }
        self.count_arrivals(&copied.partitions);
        copied
    }
}

/// How long a partition isn't fetched after an error.
pub(super) fn pause_after(error: ErrorCode) -> Duration {
    if matches!(error, ErrorCode::CorruptMessage | ErrorCode::KafkaStorageError) {
        DAMAGE_PAUSE
    } else {
        ERROR_PAUSE
    }
}

/// Whether a replica will still lack committed records after it has appended the records of a response.
pub(super) fn is_behind(fetched: &ReplicaPosition, data: &ReplicaData) -> bool {
    let mut end = fetched.position.offset;
    let mut records = data.records.first().map_or(&[][..], |records| records);
    while end < data.high_watermark
        && let Some(meta) = BatchMeta::read(records)
    {
        end = meta.base_offset.saturating_add(i64::from(meta.last_offset_delta) + 1);
        records = records.get(meta.bytes..).unwrap_or_default();
    }
    end < data.high_watermark
}

/// Rotates the partitions to begin with the first partition that didn't fit into the last response. Otherwise, if
/// responses are always full, the last partitions would get nothing and fall out of sync.
fn in_turn<T>(
    partitions: &BTreeMap<TopicPartition, T>,
    first: Bound<TopicPartition>,
) -> impl Iterator<Item = &T> {
    let rest = partitions.range((first, Bound::Unbounded)).chain(partitions);
    rest.take(partitions.len()).map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_base::{PartitionIndex, TopicId};

    fn key(partition: i32) -> TopicPartition {
        TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(partition) }
    }

    #[test]
    fn the_partition_that_was_served_last_comes_last() {
        let partitions: BTreeMap<TopicPartition, i32> =
            [2, 4, 6, 8].into_iter().map(|partition| (key(partition), partition)).collect();
        let order =
            |first: Bound<i32>| -> Vec<i32> { in_turn(&partitions, first.map(key)).copied().collect() };
        assert_eq!(order(Bound::Unbounded), [2, 4, 6, 8]);
        assert_eq!(order(Bound::Excluded(4)), [6, 8, 2, 4]);
        assert_eq!(order(Bound::Excluded(5)), [6, 8, 2, 4], "it isn't fetched any more");
        assert_eq!(order(Bound::Excluded(8)), [2, 4, 6, 8]);
        assert_eq!(order(Bound::Included(4)), [4, 6, 8, 2], "it was left out");
    }
}
