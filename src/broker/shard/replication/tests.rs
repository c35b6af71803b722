//! Tests of both sides of a fetch session together, with logs of one record per batch.

use super::follower_session::{FollowerSession, NextFetch, Received, SessionKind};
use super::leader_session::LeaderSession;
use super::window::WindowLimits;
use bytes::Bytes;
use ringlog_base::{
    ErrorCode, LeaderEpoch, NodeId, Offset, PartitionIndex, ShardId, SortedMap, TopicId, TopicPartition,
};
use ringlog_peer::{ReplicaFetch, ReplicaFetchReply, ReplicaRead};
use ringlog_replica::FetchPosition;
use ringlog_replica::call::{ReadOp, ReadReply};
use ringlog_shard_context::message::{PeerError, ReplicaPosition};
use ringlog_wire::batch::{BatchBuilder, Codec};
use std::collections::VecDeque;
use std::time::Duration;

const NOW: Duration = Duration::ZERO;
const LIMITS: WindowLimits = WindowLimits { min: 1 << 20, max: 1 << 20 };

pub(super) fn key(partition: i32) -> TopicPartition {
    TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(partition) }
}

fn batch(offset: Offset) -> Bytes {
    let mut batch = BatchBuilder::new(Codec::None, 0).record(0, None, Some(b"value")).build().to_vec();
    batch[..8].copy_from_slice(&offset.to_be_bytes());
    batch.into()
}

struct Pair {
    follower: FollowerSession,
    leader: LeaderSession,
    /// The log end offsets on the leader. Other partitions fail.
    ends: SortedMap<TopicPartition, Offset>,
    /// The numbers of the fetches that wait at the leader.
    waiting: VecDeque<u64>,
    number: u64,
}

impl Pair {
    /// A confirmed session of partitions whose logs are empty on the follower.
    fn new(kind: SessionKind, ends: &[Offset]) -> Self {
        let leader = LeaderSession::new(NodeId(2), kind != SessionKind::InSync, NOW);
        let ends = (0..).map(key).zip(ends.iter().copied()).collect();
        let mut pair = Pair {
            follower: FollowerSession::new(kind, 1),
            leader,
            ends,
            waiting: VecDeque::new(),
            number: 0,
        };
        (0..).take(pair.ends.len()).for_each(|partition| pair.place(partition, 0));
        pair.send();
        if kind == SessionKind::CatchUp {
            assert!(pair.waiting.is_empty(), "the first fetch only measures the round trip");
            assert!(pair.receive().is_empty());
            pair.send();
        }
        pair.respond(0);
        assert!(pair.receive().is_empty());
        pair
    }

    fn place(&mut self, partition: i32, offset: Offset) {
        let (leader, epoch, partition) = (NodeId(1), LeaderEpoch(0), key(partition));
        let position = FetchPosition {
            leader,
            leader_epoch: epoch,
            offset,
            flushed: offset,
            last_epoch: epoch,
            log_start: 0,
            shared_end: None,
        };
        self.follower.update(
            partition,
            Some(ReplicaPosition { partition, position, high_watermark: 0, may_begin: true, dir: 0 }),
        );
    }

    fn next_fetch(&mut self) -> Option<NextFetch> {
        self.number += 1;
        self.follower.next_fetch(self.number, Some(LIMITS), NOW)
    }

    /// Passes the follower's fetches to the leader. Returns how many partitions each has named.
    fn send(&mut self) -> Vec<usize> {
        let mut named = Vec::new();
        while let Some(NextFetch { session, positions, max_bytes }) = self.next_fetch() {
            let read = |ReplicaPosition { partition, position, high_watermark, .. }| {
                let FetchPosition {
                    leader_epoch, offset, flushed, last_epoch, log_start, shared_end, ..
                } = position;
                ReplicaRead {
                    partition,
                    leader_epoch,
                    offset,
                    flushed,
                    last_epoch,
                    log_start,
                    high_watermark,
                    max_bytes: 1,
                    shared_end,
                }
            };
            named.push(positions.len());
            let partitions = positions.into_iter().map(read).collect();
            self.leader.apply(&ReplicaFetch {
                partitions,
                session: Some(session),
                ..ReplicaFetch::empty(NodeId(2), ShardId(0), 0)
            });
            match max_bytes {
                0 => self.follower.complete(self.number, Ok(self.leader.empty_response()), NOW),
                _ => self.waiting.push_back(self.number),
            }
        }
        named
    }

    /// Answers the oldest fetch with up to one batch of each partition.
    fn respond(&mut self, batches: usize) {
        let reads = self.leader.next_reads((batches > 0).then_some(|_| true));
        let reply = |(key, op): &(TopicPartition, ReadOp)| {
            let Some(&end) = self.ends.get(key) else {
                return ReadReply::failed(ErrorCode::FencedLeaderEpoch);
            };
            let (from, mut records) = (op.first_offset(), Vec::new());
            if op.max_bytes > 0 && from < end {
                // The header is divided, as at the end of a block of the cache.
                records = vec![batch(from).slice(..20), batch(from).slice(20..)];
            }
            let is_size_limited = from + Offset::from(!records.is_empty()) < end;
            ReadReply {
                records,
                is_size_limited,
                high_watermark: 0,
                log_start_offset: 0,
                ..ReadReply::default()
            }
        };
        let replies = reads.iter().map(reply).collect();
        self.leader.take_replies(&reads, replies, batches * batch(0).len());
        let number = self.waiting.pop_front().expect("a fetch waits");
        self.follower.complete(number, Ok(self.leader.take_response()), NOW);
    }

    /// The partition and the offset of each entry that the follower accepts.
    fn receive(&mut self) -> Vec<(i32, Offset)> {
        let mut entries = Vec::new();
        while let Some(Received { data, .. }) = self.follower.receive() {
            if !data.is_empty() {
                self.follower.flushed();
            }
            entries.extend(data.iter().map(|(at, data)| (data.partition.partition.0, at.offset)));
        }
        entries
    }

    /// Lets the leader review at this second, when only partition 7 has committed records. Returns the number of reads.
    fn review(&mut self, second: u64, committed: Offset) -> usize {
        self.leader.review(Duration::from_secs(second));
        let reads = self.leader.next_reads(Some(|_| true));
        let reply = |(read, _): &(TopicPartition, ReadOp)| ReadReply {
            high_watermark: if *read == key(7) { committed } else { 0 },
            log_start_offset: 0,
            ..ReadReply::default()
        };
        self.leader.take_replies(&reads, reads.iter().map(reply).collect(), 1000);
        reads.len()
    }

    fn exchange(&mut self, batches: usize) -> Vec<(i32, Offset)> {
        self.send();
        self.respond(batches);
        self.receive()
    }
}

#[test]
fn a_fetch_names_only_what_has_changed_and_one_fetch_waits_while_nothing_does() {
    let mut pair = Pair::new(SessionKind::InSync, &[0; 100]);
    (0..100).for_each(|partition| pair.place(partition, 0));
    assert_eq!(pair.send(), [0]);
    pair.ends.insert(key(7), 1);
    pair.leader.wake([key(7)]);
    assert_eq!(pair.exchange(9), [(7, 0)]);
    pair.place(7, 1);
    assert_eq!(pair.send(), [1]);
    assert!(pair.exchange(9).is_empty());
    assert_eq!(pair.send(), [0]);
}

#[test]
fn the_leader_sends_ahead_of_the_reports() {
    let mut pair = Pair::new(SessionKind::InSync, &[20]);
    for offset in 0..20 {
        assert_eq!(pair.exchange(1), [(0, offset)]);
        pair.place(0, offset / 2);
    }
    assert!(pair.exchange(1).is_empty());
    assert!(pair.waiting.len() < 8, "the window bounds the fetches");
}

#[test]
fn records_that_were_sent_before_a_restart_of_the_partition_are_discarded() {
    let mut pair = Pair::new(SessionKind::InSync, &[9]);
    assert_eq!(pair.exchange(1), [(0, 0)]);
    pair.send();
    pair.respond(1);
    pair.follower.interrupt(key(0));
    pair.place(0, 0);
    pair.send();
    assert!(pair.receive().is_empty());
    assert_eq!(pair.exchange(1), [(0, 0)]);
}

#[test]
fn a_partition_that_has_failed_is_reported_once_and_begins_again() {
    let mut pair = Pair::new(SessionKind::InSync, &[2, 2]);
    pair.ends.remove(&key(0));
    assert_eq!(pair.exchange(9), [(0, 0), (1, 0)]);
    assert_eq!((pair.exchange(9), pair.leader.take_removed()), (vec![(1, 1)], vec![key(0)]));
    pair.ends.insert(key(0), 1);
    pair.place(0, 0);
    assert_eq!(pair.exchange(9), [(0, 0)]);
}

#[test]
fn in_sync_partitions_take_turns_and_others_catch_up_one_after_the_other() {
    for (kind, order) in
        [(SessionKind::InSync, [0, 1, 2, 0, 1, 2]), (SessionKind::CatchUp, [0, 0, 1, 1, 2, 2])]
    {
        let mut pair = Pair::new(kind, &[2; 3]);
        assert_eq!(order.map(|_| pair.exchange(1)[0].0), order);
    }
}

#[test]
fn a_replica_that_keeps_up_does_not_wait_for_those_that_catch_up() {
    let mut pair = Pair::new(SessionKind::CatchUp, &[1000, 1000, 0]);
    pair.ends.insert(key(2), 1);
    pair.leader.wake([key(2)]);
    assert_eq!([(); 3].map(|()| pair.exchange(1)[0].0), [0, 2, 0]);
}

#[test]
fn a_session_that_is_lost_releases_all_its_partitions() {
    for result in [Ok(ReplicaFetchReply::default()), Err(PeerError::Unreachable)] {
        let mut pair = Pair::new(SessionKind::InSync, &[0; 2]);
        pair.send();
        pair.follower.complete(pair.waiting[0], result, NOW);
        assert_eq!(pair.follower.receive().expect("it has a result").released, [key(0), key(1)]);
        pair.place(0, 0);
        let next =
            pair.follower.next_fetch(99, Some(LIMITS), Duration::from_secs(1)).expect("it begins again");
        assert_eq!((next.session.previous, next.session.continued), (0, 0));
    }
}

#[test]
fn the_leader_reviews_a_partition_only_until_the_follower_knows_that_all_is_committed() {
    let mut pair = Pair::new(SessionKind::InSync, &[0; 100]);
    assert_eq!([1, 2].map(|second| pair.review(second, 0)), [100, 0]);
    pair.ends.insert(key(7), 1);
    pair.leader.wake([key(7)]);
    assert_eq!(pair.exchange(9), [(7, 0)]);
    pair.place(7, 1);
    pair.send();
    assert_eq!([3, 4, 5, 6].map(|second| pair.review(second, 0)), [1; 4]);
    assert_eq!([7, 8, 9, 10].map(|second| pair.review(second, 1)), [1, 1, 1, 0]);
    assert_eq!(pair.leader.take_response().partitions[0].high_watermark, 1);
    assert_eq!(pair.leader.review_due(), None);
}

#[test]
fn the_leader_keeps_reviewing_replicas_that_are_out_of_sync() {
    let mut pair = Pair::new(SessionKind::CatchUp, &[0; 3]);
    assert_eq!([1, 2, 3, 4].map(|second| pair.review(second, 0)), [3; 4]);
}
