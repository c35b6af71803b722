//! A group whose records are replayed after every step: all of them, and what compaction would leave.

use super::*;
use crate::ShareSettings;
use crate::call::{Heartbeat, LoadedState, StateWrite};
use bytes::Bytes;
use ringlog_base::{LeaderEpoch, NodeId, PartitionIndex};
use ringlog_wire::Reader;
use ringlog_wire::generated::ShareGroupHeartbeatRequest;

const TOPIC: TopicId = TopicId([7; 16]);
const FIRST: TopicPartition = TopicPartition { topic: TOPIC, partition: PartitionIndex(0) };

struct Fixture {
    group: ShareGroup,
    log: Vec<StateRecord>,
    now_ms: u64,
    partitions: i32,
}

fn replay<'a>(records: impl Iterator<Item = &'a StateRecord>) -> ShareGroup {
    let mut group = ShareGroup::new("g".into());
    for (key, value) in records {
        let mut key = Reader::new(key.clone());
        let kind = key.i16().unwrap();
        group.replay(ShareRecord::decode(kind, &mut key, value.clone()).unwrap().unwrap());
    }
    group.start();
    group
}

fn load(group: &ShareGroup) -> Option<LoadedState> {
    let records = &mut Records { group: "g", out: &mut Vec::new() };
    group.states.get(&FIRST)?.clone().load(FIRST, LeaderEpoch(i32::MAX), StateEpoch(0), records).ok()
}

impl Fixture {
    fn new() -> Self {
        Fixture { group: ShareGroup::new("g".into()), log: Vec::new(), now_ms: 0, partitions: 2 }
    }

    fn step(&mut self, action: &GroupAction) -> ShareGroupReply {
        let mut context = GroupContext {
            now_ms: self.now_ms,
            log_end: self.log.len() as Offset,
            topic: &|name| (name == "t").then_some((TOPIC, self.partitions)),
            topic_name: &|id| (id == TOPIC).then(|| "t".into()),
            leader: &|_| NodeId(1),
            is_reversed: &|_| false,
            has_room: &|_| true,
            record_bytes_max: 1 << 20,
            records: Vec::new(),
        };
        let reply = self.group.step(action, &mut context);
        self.log.append(&mut context.records);
        self.check_replay();
        reply
    }

    fn check_replay(&self) {
        let is_last =
            |(at, (key, _)): &(usize, &StateRecord)| self.log[at + 1..].iter().all(|(other, _)| other != key);
        let compacted =
            self.log.iter().enumerate().filter(is_last).map(|(_, it)| it).filter(|it| it.1.is_some());
        let stored = |it: StateSummary| (it.partition, it.generation, it.start);
        let facts = |it: &ShareGroup| {
            (it.header, it.bytes(), it.summaries().map(stored).collect::<Vec<_>>(), load(it))
        };
        assert_eq!(
            [replay(self.log.iter()), replay(compacted)].each_ref().map(facts),
            [&self.group; 2].map(facts)
        );
    }

    /// The epoch, the interval, and the partitions if the response has an assignment.
    fn heartbeat(&mut self, member: &str, epoch: i32) -> Result<(i32, i32, Option<Vec<i32>>), ErrorCode> {
        let request = ShareGroupHeartbeatRequest {
            member_id: member.into(),
            member_epoch: epoch,
            subscribed_topic_names: (epoch == 0).then(|| vec!["t".into(), "absent".into()]),
            ..Default::default()
        };
        let (client_id, client_host, settings) = ("c".into(), "/h".into(), ShareSettings::default());
        match self.step(&GroupAction::Heartbeat(Box::new(Heartbeat {
            request,
            client_id,
            client_host,
            settings,
        }))) {
            ShareGroupReply::Heartbeat(it) => {
                let partitions =
                    it.assignment.map(|it| it.topic_partitions.into_iter().flat_map(|it| it.partitions));
                Ok((it.member_epoch, it.heartbeat_interval_ms, partitions.map(Iterator::collect)))
            }
            ShareGroupReply::Refused(error, _) => Err(error),
            other => panic!("{other:?}"),
        }
    }

    fn state(&mut self, op: StateOp) -> ShareReply {
        let ShareGroupReply::State(reply) = self.step(&GroupAction::State(FIRST, op)) else {
            panic!("not a state")
        };
        reply
    }

    /// Changes the first state as a share coordinator does. Logs of 0.3.0 have such changes among the group's records.
    fn change<T>(&mut self, change: impl FnOnce(&mut StoredState, &mut Records<'_>) -> T) -> T {
        let state = self.group.states.get_mut(&FIRST).unwrap();
        let before = state.bytes();
        let result = change(state, &mut Records { group: "g", out: &mut self.log });
        self.group.state_bytes = self.group.state_bytes + state.bytes() - before;
        self.check_replay();
        result
    }

    fn load(&mut self, leader_epoch: i32) -> Result<StateEpoch, ErrorCode> {
        let epoch = StateEpoch(self.log.len() as Offset);
        self.change(|state, records| state.load(FIRST, LeaderEpoch(leader_epoch), epoch, records))
            .map(|it| it.epoch)
    }

    fn write(
        &mut self,
        epoch: StateEpoch,
        version: i64,
        replaces_from: i64,
        chunks: &[(i64, &'static str)],
    ) -> Result<(), ErrorCode> {
        let chunks = chunks.iter().map(|(number, bytes)| (*number, Bytes::from(*bytes))).collect();
        let write = StateWrite { epoch, version, start: 0, end: version, replaces_from, chunks };
        self.change(|state, records| state.write(FIRST, &write, records))
    }
}

#[test]
fn members_get_their_assignments_at_once_or_are_told_when() {
    let mut it = Fixture::new();
    let all = || Some(vec![0, 1]);
    assert_eq!(["a", "b"].map(|id| it.heartbeat(id, 0)), [2, 3].map(|epoch| Ok((epoch, 5000, all()))));
    assert_eq!(
        [2, 2, 3].map(|epoch| it.heartbeat("a", epoch)),
        [None, all(), None].map(|told| Ok((3, 5000, told)))
    );
    assert_eq!(
        [it.heartbeat("a", 4), it.heartbeat("c", 1)],
        [ErrorCode::FencedMemberEpoch, ErrorCode::UnknownMemberId].map(Err)
    );
    it.group = replay(it.log.iter());
    assert_eq!(it.heartbeat("a", 3), Ok((4, 5000, all())), "a new coordinator knows the members");
    assert_eq!((it.heartbeat("a", -1), it.group.members.len()), (Ok((-1, 0, None)), 1));
    (it.partitions, it.now_ms) = (3, 400);
    assert_eq!(it.heartbeat("b", 3), Ok((4, 620, all())));
}

#[test]
fn the_time_to_expire_survives_a_new_coordinator_and_begins_anew_with_a_member_or_a_pause() {
    let mut it = Fixture::new();
    let abandoned_ms = |it: &mut Fixture, wall_ms, is_paused| {
        it.group = replay(it.log.iter());
        it.group.abandoned_ms(wall_ms, is_paused, &mut it.log)
    };
    it.heartbeat("a", 0).unwrap();
    assert_eq!(abandoned_ms(&mut it, 5, false), None);
    it.heartbeat("a", -1).unwrap();
    let times = [(10, false), (30, false), (40, true), (50, false)]
        .map(|(at, is_paused)| abandoned_ms(&mut it, at, is_paused));
    assert_eq!(times, [Some(0), Some(20), None, Some(0)]);
    it.heartbeat("a", 0).and(it.heartbeat("a", -1)).unwrap();
    assert_eq!(abandoned_ms(&mut it, 90, false), Some(0));
}

#[test]
fn a_state_is_only_the_origin_of_its_generation() {
    let mut it = Fixture::new();
    it.heartbeat("a", 0).unwrap();
    let epoch = it.load(1).unwrap();
    it.write(epoch, 7, 0, &[(0, "x")]).unwrap();
    let records = it.log.len();
    assert_eq!(
        it.state(StateOp::Open(5)),
        ShareReply::Loaded(LoadedState { epoch, end: 7, chunks: vec![(0, "x".into())] })
    );
    assert_eq!((it.state(StateOp::Verify(epoch)), it.log.len()), (ShareReply::Done, records));

    it.heartbeat("a", -1).unwrap();
    it.step(&GroupAction::AlterOffsets(vec![(FIRST, NOT_STARTED)]));
    let ends = [NOT_STARTED, 20, 30].map(|start| match it.state(StateOp::Open(start)) {
        ShareReply::Loaded(state) => state.end,
        other => panic!("{other:?}"),
    });
    assert_eq!(ends, [NOT_STARTED, 20, 20], "the first leader chooses the start");
    let records = it.log.len();
    assert_eq!(it.state(StateOp::Verify(epoch)), ShareReply::Failed(ErrorCode::FencedStateEpoch));
    assert_eq!(it.log.len(), records + 1, "a deposed coordinator must not have a state deleted");
}

#[test]
fn a_partition_that_is_added_is_read_from_its_beginning() {
    let mut it = Fixture::new();
    it.heartbeat("a", 0).unwrap();
    (it.partitions, it.now_ms) = (3, 5000);
    assert_eq!(it.heartbeat("a", 2), Ok((3, 5000, Some(vec![0, 1, 2]))));
    assert!(it.group.summaries().map(|it| it.start).eq([NOT_STARTED, NOT_STARTED, 0]));
}

#[test]
fn only_the_last_leader_that_has_loaded_a_state_may_write_it() {
    let mut it = Fixture::new();
    it.heartbeat("a", 0).unwrap();
    let (old, new) = (it.load(1).unwrap(), it.load(2).unwrap());
    assert_eq!(it.load(1), Err(ErrorCode::FencedLeaderEpoch));
    assert_eq!(it.write(old, 1, 0, &[]), Err(ErrorCode::FencedStateEpoch));
    assert_eq!([2, 1].map(|version| it.write(new, version, 0, &[(0, "x")])), [Ok(()); 2]);
    assert_eq!(load(&it.group).unwrap().end, 2, "a delayed write undoes nothing");

    let alter = GroupAction::AlterOffsets(vec![(FIRST, 9)]);
    assert!(matches!(it.step(&alter), ShareGroupReply::Refused(ErrorCode::NonEmptyGroup, _)));
    it.heartbeat("a", -1).unwrap();
    it.step(&alter);
    assert_eq!(it.write(new, 3, 0, &[]), Err(ErrorCode::FencedStateEpoch));
    assert_eq!(load(&it.group).map(|it| (it.end, it.chunks.len())), Some((9, 0)));
    it.step(&GroupAction::DeleteOffsets(vec![TOPIC]));
    assert_eq!((it.group.bytes(), load(&it.group)), (0, None));
}

#[test]
fn a_moving_window_uses_the_same_keys_again_and_a_torn_write_keeps_the_old_end() {
    let mut it = Fixture::new();
    it.heartbeat("a", 0).unwrap();
    let epoch = it.load(0).unwrap();
    it.write(epoch, 1, 0, &[(0, "held"), (1, "a"), (2, "b")]).unwrap();
    let keys = |it: &Fixture| it.log.iter().map(|(key, _)| key).collect::<ringlog_base::SortedSet<_>>().len();
    let before = keys(&it);
    for first in 2..9 {
        it.write(epoch, first, first, &[(first - 1, ""), (first, "a"), (first + 1, "b")]).unwrap();
    }
    assert_eq!(keys(&it), before);
    assert!(load(&it.group).unwrap().chunks.iter().map(|(number, _)| *number).eq([0, 8, 9]));
    assert_eq!(load(&replay(it.log[..it.log.len() - 1].iter())).unwrap().end, 7);
}

#[test]
fn a_leader_learns_how_each_holder_has_gone() {
    let mut it = Fixture::new();
    for (member, epoch) in [("back", 0), ("back", -1), ("back", 0), ("left", 0), ("left", -1), ("silent", 0)]
    {
        it.heartbeat(member, epoch).unwrap();
    }
    it.group.remove_member("silent", Presence::TimedOut, &mut it.log);
    assert_eq!(
        it.state(StateOp::FindMembers(["back", "left", "silent", "other"].map(MemberKey::of).into())),
        ShareReply::Members(vec![Presence::Member, Presence::Left, Presence::TimedOut, Presence::Unknown])
    );
}
