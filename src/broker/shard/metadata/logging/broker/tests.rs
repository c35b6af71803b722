//! Tests of a broker's log messages about itself and its followers.

use super::super::tests::assert_lines;
use super::*;
use ringlog_base::{PartitionEpoch, TopicId};
use ringlog_cluster::MetadataRecord;

const ORDERS: TopicId = TopicId([1; 16]);
const SECOND: Duration = Duration::from_secs(1);

fn key(index: i32) -> TopicPartition {
    TopicPartition { topic: ORDERS, partition: PartitionIndex(index) }
}

fn nodes(ids: &[i32]) -> Vec<NodeId> {
    ids.iter().map(|id| NodeId(*id)).collect()
}

/// A cluster with one topic, whose partitions broker 1 leads. Two replicas must be in sync.
fn cluster(partitions: i32) -> ClusterState {
    let mut state = ClusterState::new("c");
    let configs = SortedMap::from([("min.insync.replicas".to_owned(), "2".to_owned())]);
    state.apply(&MetadataRecord::Topic { id: ORDERS, name: "orders".into(), configs });
    for _ in 0..partitions {
        let entry = PartitionEntry::new(nodes(&[1, 2, 3]), nodes(&[1, 2, 3]));
        state.apply(&MetadataRecord::Partition { topic: ORDERS, entry });
    }
    state
}

/// Changes the in-sync replicas of a partition.
fn set_isr(state: &mut ClusterState, index: i32, isr: &[i32]) -> ChangeScope {
    let before = state.partition(key(index)).unwrap();
    let partition_epoch = PartitionEpoch(before.partition_epoch.0 + 1);
    let entry = PartitionEntry { isr: nodes(isr), partition_epoch, ..before.clone() };
    state.apply(&MetadataRecord::PartitionChange { topic: ORDERS, partition: PartitionIndex(index), entry });
    ChangeScope::Changed { topics: Vec::new(), partitions: [key(index)].into(), brokers: [].into() }
}

#[test]
fn a_broker_notices_that_others_have_replaced_it() {
    let mut logger = BrokerLogger::new(NodeId(1));
    assert_eq!(logger.observe_standing(SECOND, true, false), None, "it has started");
    let lines = [
        logger.observe_standing(2 * SECOND, false, false).unwrap(),
        logger.observe_standing(Duration::from_millis(4500), true, false).unwrap(),
    ];
    assert_lines(
        &lines,
        &[
            "WARN this broker is out of service: the active controller has fenced it, and other brokers lead its \
             partitions",
            "INFO this broker is in service again after 2.5 s",
        ],
    );
    assert_eq!(logger.observe_standing(9 * SECOND, false, true), None, "it stops");
}

#[test]
fn followers_that_fall_behind_are_summed_up() {
    let (state, mut logger) = (cluster(100), BrokerLogger::new(NodeId(1)));
    for lag in [Some(40_000), None] {
        let moves = (0..100).map(|index| FollowerMove {
            partition: key(index),
            follower: NodeId(3),
            lag: lag.map(|lag| lag + i64::from(index)),
        });
        for one in moves {
            logger.observe_followers(10 * SECOND, &state, &[one]);
            assert_eq!(logger.tick(10 * SECOND, &state), [], "more may follow");
        }
    }
    assert_lines(
        &logger.tick(11 * SECOND, &state),
        &[
            "WARN broker 3 has fallen behind by up to 40099 records, and is no longer in sync in 100 partitions led \
             here: orders-0, orders-1, orders-2, orders-3, orders-4 and 95 more",
            "INFO broker 3 has caught up, and is in sync in 100 partitions led here: orders-0, orders-1, orders-2, \
             orders-3, orders-4 and 95 more",
        ],
    );
    assert_eq!(logger.tick(12 * SECOND, &state), []);
}

#[test]
fn rejected_writes_are_reported_if_they_last() {
    let (mut state, mut logger) = (cluster(2), BrokerLogger::new(NodeId(1)));
    assert_eq!(logger.observe_partitions(SECOND, &state, &ChangeScope::Start), None);
    for (at, isr) in [(1, &[1][..]), (4, &[1, 2])] {
        let scope = set_isr(&mut state, 0, isr);
        assert_eq!(logger.observe_partitions(at * SECOND, &state, &scope), None);
        assert_eq!(logger.tick(at * SECOND, &state), []);
    }
    assert_eq!(logger.tick(10 * SECOND, &state), [], "a restart takes as long");
    let scope = set_isr(&mut state, 1, &[1]);
    assert_eq!(logger.observe_partitions(10 * SECOND, &state, &scope), None);
    let mut lines = logger.tick(15 * SECOND, &state);
    assert_eq!(logger.tick(16 * SECOND, &state), [], "once is enough");
    let scope = set_isr(&mut state, 1, &[1, 3]);
    lines.extend(logger.observe_partitions(44 * SECOND, &state, &scope));
    assert_lines(
        &lines,
        &[
            "WARN acks=all is rejected in 1 partition led here, because fewer replicas are in sync than \
             min.insync.replicas: orders-1",
            "INFO acks=all is accepted again after 34.0 s, in 1 partition led here: orders-1",
        ],
    );
}
