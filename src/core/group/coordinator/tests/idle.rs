//! Tests with many idle groups.

use super::*;
use ringlog_base::TopicId;
use ringlog_base::memory::Pool;

const PARTITIONS: i32 = 100;

fn with_pool(limit: usize) -> Bench {
    let mut bench = Bench::with(GroupSettings { memory: Pool::new(limit), ..GroupSettings::default() });
    bench.create_topic_with_id(1);
    bench
}

impl Bench {
    fn create_topic_with_id(&mut self, id: u8) {
        let topics = [("t".into(), (TopicId([id; 16]), PARTITIONS))].into_iter().collect();
        self.step(GroupEvent::Specific(TopicChange::Updated(Topics::new(topics))));
    }

    /// Partition 0 gets the group's number, and each further partition `step` more.
    fn commit_all(&mut self, group: i64, step: i64) -> ErrorCode {
        let mut request = OffsetCommitRequest { group_id: group.to_string().into(), ..commit("", -1, 0) };
        let partition = |partition_index| OffsetCommitRequestPartition {
            partition_index,
            committed_offset: group + step * i64::from(partition_index),
            ..Default::default()
        };
        request.topics[0].partitions = (0..PARTITIONS).map(partition).collect();
        self.commit_as(9, request)
    }

    fn abandon(&mut self, groups: i64) {
        (0..groups).for_each(|group| assert_eq!(self.commit_all(group, 1 << 30), ErrorCode::None));
    }

    fn used(&self) -> usize {
        self.coordinator.accounts.ledger.pool().used()
    }
}

#[test]
fn idle_groups_are_packed_to_make_room_and_groups_with_members_are_not() {
    let mut bench = with_pool(400_000);
    let (ids, generation) = bench.stable(1);
    assert_eq!(bench.commit_as(9, commit(&ids[0], generation, 5)), ErrorCode::None);
    bench.abandon(100);
    assert!(bench.coordinator.offsets.has_unpacked(GROUP));
    assert_eq!(bench.coordinator.view().rebalances(GROUP).unwrap().len(), 1);
    let mut listed = Vec::new();
    for activity in Activity::ALL {
        bench.coordinator.view().list_committed_offsets(
            crate::Listing { activity, group: None },
            0,
            &mut 0,
            usize::MAX,
            &mut listed,
        );
    }
    assert_eq!((listed[0].group.as_str(), listed.len()), (GROUP, 10_100));
    bench.restart();
    (0..100).for_each(|group| assert_eq!(bench.committed(&group.to_string()), group));
}

#[test]
fn a_coordinator_without_requests_makes_room_for_the_others() {
    let mut bench = with_pool(1_000_000);
    bench.abandon(10);
    bench.pass(700_000);
    assert!(bench.used() > 200_000, "nothing is packed while memory is plentiful");
    bench.coordinator.accounts.ledger.pool().resize(0, 500_000);
    bench.forward(bench.now.mono_ms + 10_000);
    bench.coordinator.step(bench.now, GroupEvent::Tick, &mut GroupEffects::default());
    assert!(bench.used() < 520_000);
}

#[test]
fn replacing_packed_offsets_works_in_a_full_pool_but_cannot_overfill_it() {
    let mut bench = with_pool(100_000);
    let groups = (0..1000).find(|group| bench.commit_all(*group, 0) != ErrorCode::None).unwrap();
    assert_eq!(bench.commit_all(0, 1 << 56), ErrorCode::None);
    (0..groups).for_each(|group| _ = bench.commit_all(group, 1 << 56));
    assert!((90_000..96_000).contains(&bench.used()), "{}", bench.used());
}

#[test]
fn expiry_writes_few_tombstones_before_it_waits_for_a_flush() {
    let mut bench = with_pool(200_000);
    bench.abandon(20);
    (bench.flushes, bench.coordinator.settings.offsets_retention_ms) = (false, 1);
    bench.pass(601_000);
    assert_eq!(bench.log.len(), 2000 + 3 * 101);
    bench.flushes = true;
    bench.flush();
    bench.pass(1000);
    assert_eq!((bench.log.len(), bench.used()), (2000 + 20 * 101, 0));
}

#[test]
fn offsets_of_a_deleted_topic_vanish_at_once_and_spare_those_of_its_successor() {
    for fails_early in [false, true] {
        let mut bench = with_pool(200_000);
        bench.abandon(10);
        bench.step(GroupEvent::Specific(TopicChange::Deleted(vec!["t".into()])));
        assert_eq!((bench.log.len(), bench.committed("8")), (1300, -1));
        bench.create_topic_with_id(2);
        assert_eq!(bench.commit_all(9, 1), ErrorCode::None);
        bench.pass(if fails_early { 0 } else { 1000 });
        bench.restart();
        bench.create_topic_with_id(2);
        assert_eq!((bench.committed("8"), bench.committed("9")), (-1, 9));
        assert_eq!(bench.coordinator.offsets.is_empty("8"), !fails_early);
    }
}
