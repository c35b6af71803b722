//! Tests that count which replicas a tick visits.

use crate::Partition;
use crate::effects::PendingEffects;
use crate::ticker::{Partitions, Ticker};
use ringlog_base::{NodeId, Now, PartitionIndex, ShardId, TopicId, TopicPartition};
use ringlog_log::state::RecoveredState;
use ringlog_replica::{Awaited, Replica, ReplicaEvent, Rules, WaitingFetch};
use ringlog_storage::LogStatus;
use ringlog_wire::batch::{BatchBuilder, BatchMeta, Codec};

fn key(partition: i32) -> TopicPartition {
    TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(partition) }
}

fn batch(now_ms: i64) -> BatchMeta {
    BatchMeta::read(
        &BatchBuilder::new(Codec::None, now_ms).producer(1, 0, 0).record(now_ms, None, None).build(),
    )
    .unwrap()
}

#[derive(Default)]
struct Bench {
    table: Partitions,
    ticker: Ticker,
}

impl Bench {
    /// A thousand quiet replicas without a leader.
    fn new() -> Self {
        let mut bench = Bench::default();
        for key in (0..1000).map(key) {
            let replica = Replica::new(NodeId(1), Rules::SAMPLE, RecoveredState::default());
            let meter =
                std::rc::Rc::new(crate::busy_topics::BusyTopics::default()).meter(key.topic, &"t".into());
            let mut partition = Partition::new(key, replica, LogStatus::default(), "t".into(), meter);
            bench.ticker.add(&mut partition);
            bench.table.insert(key, partition);
        }
        assert_eq!(bench.tick(0), 1000);
        bench
    }

    /// Returns the number of visits.
    fn tick(&mut self, wall_ms: i64) -> usize {
        let now = Now { mono_ms: wall_ms.unsigned_abs(), wall_ms };
        let count = self.ticker.begin(&mut self.table, now);
        self.ticker.visit(&mut self.table, count, now, &mut PendingEffects::default()).len()
    }

    fn at(&mut self, partition: i32) -> &mut Partition {
        self.table.get_mut(&key(partition)).unwrap()
    }

    fn write(&mut self, partition: i32, now_ms: i64) {
        let event = ReplicaEvent::Restored { meta: batch(now_ms), marker: None, now_ms };
        assert!(self.at(partition).step_alone(event).append.is_some());
    }
}

#[test]
fn a_replica_is_visited_after_a_change_and_when_a_producer_expires() {
    let mut bench = Bench::new();
    bench.write(7, 500);
    let fetch = WaitingFetch { shard: ShardId(0), set: 1, awaited: Awaited::Committed };
    bench.at(8).step_alone(ReplicaEvent::FetchWaiting { fetch, beyond: 0 });
    assert_eq!([1000, 2000, 60_000, 61_000, 62_000].map(|ms| bench.tick(ms)), [1, 0, 0, 1, 0]);
    assert_eq!(bench.at(7).replica().log().producers().count(), 0);
}

#[test]
fn a_replica_is_visited_until_it_has_forgotten_a_rejected_batch() {
    let mut bench = Bench::new();
    bench.at(7).remember_rejected(&batch(0), ringlog_base::ErrorCode::NotEnoughReplicas, 0);
    assert_eq!([1000, 2000, 10_000, 11_000].map(|ms| bench.tick(ms)), [1, 1, 1, 0]);
    assert_eq!(bench.ticker.totals().producer_bytes(&"t".into()), 0);
}

#[test]
fn the_totals_include_quiet_replicas_but_no_removed_ones() {
    let mut bench = Bench::new();
    (7..9).for_each(|partition| bench.write(partition, 500));
    bench.tick(1000);
    bench.ticker.take_changed_topics();
    bench.ticker.remove(&mut bench.table.remove(&key(8)).unwrap());
    assert_eq!((bench.tick(2000), bench.ticker.take_changed_topics().len()), (0, 1));
    let (bytes, totals) = (bench.at(7).producer_bytes(), bench.ticker.totals());
    assert_eq!((totals.counts().leaderless, totals.producer_bytes(&"t".into())), (999, bytes));
    assert_eq!(totals.with_idle_producers(500), [key(7)]);
}

#[test]
fn the_quiet_time_before_a_record_does_not_count_as_lag() {
    let mut bench = Bench::new();
    bench.tick(900_000);
    bench.write(7, 900_500);
    assert_eq!(bench.at(7).waiting_since(0, 900_600).unwrap().ms, 900_000);
    bench.tick(901_000);
    assert_eq!(bench.at(7).waiting_since(0, 901_600).unwrap().ms, 900_000);
}
