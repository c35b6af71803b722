//! Tests of share groups among the other groups. `ringlog-share` tests what happens inside a share group.

use super::consumer::{first, id, next, topics};
use super::transactional::in_transaction;
use super::*;
use crate::CopyStage;
use ringlog_base::{PartitionIndex, SortedSet, TopicPartition};
use ringlog_share::ShareSettings;
use ringlog_share::call::{
    FOLLOWS_SOURCE, GroupAction, Heartbeat, MirroredStart, ShareGroupOp, ShareGroupReply, ShareReply, StateOp,
};
use ringlog_wire::generated::ShareGroupHeartbeatRequest;

impl Bench {
    fn share_states(&self) -> impl Iterator<Item = ringlog_share::call::StateSummary> {
        self.coordinator.groups.shares().flat_map(ringlog_share::ShareGroup::summaries)
    }

    fn share(&mut self, action: GroupAction) -> ShareGroupReply {
        let question = self.ask(GroupOp::Share(ShareGroupOp { group: GROUP.into(), user: None, action }));
        match self.reply(question) {
            Some(GroupReply::Share(reply)) => reply,
            other => panic!("no answer about a share group: {other:?}"),
        }
    }

    /// Sends a heartbeat of a member that reads `t` and `u`. Returns its new epoch.
    fn share_heartbeat(&mut self, member: &str, member_epoch: i32) -> Result<i32, ErrorCode> {
        let request = ShareGroupHeartbeatRequest {
            member_id: member.into(),
            member_epoch,
            subscribed_topic_names: Some(vec!["t".into(), "u".into()]),
            ..Default::default()
        };
        let (client_id, client_host, settings) = ("client".into(), "/host".into(), ShareSettings::default());
        match self.share(GroupAction::Heartbeat(Box::new(Heartbeat {
            request,
            client_id,
            client_host,
            settings,
        }))) {
            ShareGroupReply::Heartbeat(response) => Ok(response.member_epoch),
            ShareGroupReply::Refused(error, _) => Err(error),
            other => panic!("no answer to a heartbeat: {other:?}"),
        }
    }

    /// Creates a share group without members, whose first partition of `t` begins at offset 3.
    fn used_share_group(&mut self) {
        self.share_heartbeat("a", 0).expect("the name is free");
        let ShareReply::Loaded(state) = self.first_state(StateOp::Open(3)) else { panic!("no state") };
        assert_eq!((state.end, state.chunks.len()), (3, 0), "nothing is left of an earlier group");
        assert_eq!(self.share_heartbeat("a", -1), Ok(-1));
    }

    fn first_state(&mut self, op: StateOp) -> ShareReply {
        let partition = TopicPartition { topic: id("t"), partition: PartitionIndex(0) };
        let ShareGroupReply::State(reply) = self.share(GroupAction::State(partition, op)) else {
            panic!("no group")
        };
        reply
    }

    /// The first letters of the topics that have states.
    fn shared_topics(&self) -> String {
        let letters = self.share_states().map(|state| char::from(state.partition.topic.0[0]));
        letters.collect::<SortedSet<_>>().into_iter().collect()
    }

    fn commit_alone(&mut self) -> ErrorCode {
        let question = self.ask(GroupOp::Commit {
            request: commit("", -1, 5),
            version: 9,
            user: Holder::named("alice"),
        });
        let Some(GroupReply::Commit(response)) = self.reply(question) else {
            panic!("no answer to a commit")
        };
        code(response.topics[0].partitions[0].error_code)
    }

    fn delete_any(&mut self) {
        self.ask(GroupOp::Delete { group: GROUP.into() });
        assert!(self.group_types().is_empty());
    }

    /// The log after a compaction of its first records.
    fn compacted(&self, upto: usize, keeps_tombstones: bool) -> Vec<GroupRecord> {
        let (old, new) = self.log.split_at(upto);
        let stays = |(at, record): &(usize, &GroupRecord)| {
            old[at + 1..].iter().all(|later| later.key != record.key)
                && (keeps_tombstones || record.value.is_some())
        };
        old.iter().enumerate().filter(stays).map(|(_, record)| record).chain(new).cloned().collect()
    }

    fn set_stage(&mut self, stage: Option<CopyStage>) {
        self.coordinator.settings.copies.stage = std::rc::Rc::new(move |_| stage);
    }

    /// Stores a start in the first partition of `t`. Returns the start that the group has there afterwards.
    fn mirror_start(&mut self, start: MirroredStart, is_final: bool) -> Result<Option<Offset>, ErrorCode> {
        let starts = vec![(PartitionIndex(0), start)];
        match self.share(GroupAction::StoreMirrored { topic: id("t"), starts, is_final }) {
            ShareGroupReply::Refused(error, _) => Err(error),
            _ => Ok(self.share_states().next().map(|state| state.start)),
        }
    }

    fn restart_with_topics(&mut self, names: &[&str]) {
        self.restart();
        self.step(GroupEvent::Specific(TopicChange::Updated(topics(names))));
    }
}

#[test]
fn a_mirrored_start_lasts_and_is_closed_to_members_until_the_promotion() {
    use MirroredStart::{At, Deleted, Initial};
    let mut bench = Bench::with_topics(&["t"]);
    bench.set_stage(Some(CopyStage::Following));
    assert_eq!([Initial(3), Deleted].map(|it| bench.mirror_start(it, false)), [Ok(Some(3)), Ok(None)]);
    assert!(bench.group_types().is_empty());
    assert_eq!(bench.mirror_start(At(5), false), Ok(Some(5)));
    bench.restart_with_topics(&["t", ringlog_share::STATE_TOPIC]);
    let records = bench.log.len();
    bench.pass(2 * bench.coordinator.settings.offsets_retention_ms.unsigned_abs());
    assert_eq!([Initial(9), At(5)].map(|it| bench.mirror_start(it, false)), [Ok(Some(5)); 2]);
    assert_eq!(bench.log.len(), records, "an unchanged start isn't written again");
    bench.share_heartbeat("a", 0).expect("a member may wait");
    bench.set_stage(Some(CopyStage::Closing));
    let open = GroupAction::State(
        TopicPartition { topic: id("t"), partition: PartitionIndex(0) },
        StateOp::Open(-1),
    );
    assert!(matches!(bench.share(open), ShareGroupReply::Refused(FOLLOWS_SOURCE, _)));
    assert_eq!(bench.mirror_start(At(7), true), Ok(Some(7)));
    assert_eq!(bench.mirror_start(At(6), false), Err(ErrorCode::FencedLeaderEpoch));
    bench.set_stage(None);
    assert_eq!(bench.mirror_start(At(6), true), Err(ErrorCode::FencedLeaderEpoch));
    assert!(matches!(bench.first_state(StateOp::Open(-1)), ShareReply::Loaded(state) if state.end == 7));
}

#[test]
fn the_own_state_in_a_topic_that_is_a_copy_again_is_replaced_when_the_members_have_left() {
    let mut bench = Bench::with_topics(&["t", ringlog_share::STATE_TOPIC]);
    bench.set_stage(Some(CopyStage::Following));
    assert_eq!(bench.mirror_start(MirroredStart::At(7), false), Ok(Some(7)));
    bench.set_stage(None);
    bench.share_heartbeat("a", 0).expect("a member joins");
    let ShareReply::Loaded(own) = bench.first_state(StateOp::Open(-1)) else { panic!("no state") };
    bench.set_stage(Some(CopyStage::Following));
    assert_eq!(bench.mirror_start(MirroredStart::At(7), false), Err(ErrorCode::NonEmptyGroup));
    assert_eq!(bench.share_heartbeat("a", -1), Ok(-1));
    assert_eq!(bench.mirror_start(MirroredStart::At(7), false), Ok(Some(7)));
    assert_eq!(
        bench.first_state(StateOp::Verify(own.epoch)),
        ShareReply::Failed(ErrorCode::FencedStateEpoch)
    );
}

#[test]
fn members_neither_consume_a_reversed_copy_nor_keep_its_positions_out() {
    let mut bench = Bench::with_topics(&["t", ringlog_share::STATE_TOPIC]);
    bench.share_heartbeat("a", 0).expect("a member joins");
    assert!(matches!(bench.first_state(StateOp::Open(-1)), ShareReply::Loaded(_)));
    bench.set_stage(Some(CopyStage::Following));
    bench.coordinator.settings.copies.is_reversed = std::rc::Rc::new(|_| true);
    let partition = TopicPartition { topic: id("t"), partition: PartitionIndex(0) };
    let opened = bench.share(GroupAction::State(partition, StateOp::Open(-1)));
    assert!(matches!(opened, ShareGroupReply::Refused(FOLLOWS_SOURCE, _)));
    assert_eq!(bench.mirror_start(MirroredStart::At(7), false), Ok(Some(7)));
}

#[test]
fn the_name_of_a_share_group_is_refused_to_other_kinds() {
    let mut bench = Bench::with_topics(&["t"]);
    bench.used_share_group();
    let records = bench.log.len();
    let question = bench.join_with(9, join(""));
    assert_eq!(code(bench.joined(question).error_code), ErrorCode::InconsistentGroupProtocol);
    let question = bench.sync("a", 1, &[]);
    assert_eq!(code(bench.synced(question).error_code), ErrorCode::UnknownMemberId);
    assert_eq!([bench.heartbeat("a", 1), bench.leave(&[("a", None)])[0]], [ErrorCode::UnknownMemberId; 2]);
    assert_eq!([bench.heartbeat_error(first("a")), bench.commit_alone()], [ErrorCode::GroupIdNotFound; 2]);
    assert_eq!((bench.group_types(), bench.log.len()), (vec!["share".to_owned()], records));
}

#[test]
fn a_transaction_that_commits_for_a_share_group_is_not_told_to_join_again() {
    let mut bench = Bench::with_topics(&["t"]);
    bench.used_share_group();
    for version in [5, 6] {
        let (request, user) = (in_transaction(1, 0, 5), Holder::default());
        let question = bench.ask(GroupOp::CommitInTransaction { request, version, guard: None, user });
        let Some(GroupReply::CommitInTransaction(response)) = bench.reply(question) else {
            panic!("no answer to a commit")
        };
        assert_eq!(code(response.topics[0].partitions[0].error_code), ErrorCode::GroupIdNotFound);
    }
}

#[test]
fn the_names_of_other_kinds_are_refused_to_share_groups() {
    let creates: [fn(&mut Bench); 3] = [
        |bench| drop(bench.stable(1)),
        |bench| drop(bench.consumer_heartbeat(first("a"))),
        |bench| assert_eq!(bench.commit_alone(), ErrorCode::None),
    ];
    for create in creates {
        let mut bench = Bench::with_topics(&["t"]);
        create(&mut bench);
        let before = (bench.group_types(), bench.log.len());
        assert_eq!(bench.share_heartbeat("a", 0), Err(ErrorCode::GroupIdNotFound));
        let altered = bench.share(GroupAction::AlterOffsets(vec![]));
        assert!(matches!(altered, ShareGroupReply::Refused(ErrorCode::GroupIdNotFound, _)));
        assert_eq!((bench.group_types(), bench.log.len()), before);
    }
}

#[test]
fn a_deleted_topic_takes_its_states_along() {
    let mut bench = Bench::with_topics(&["t", "u"]);
    bench.used_share_group();
    assert_eq!(bench.shared_topics(), "tu");
    bench.step(GroupEvent::Specific(TopicChange::Deleted(vec!["t".into()])));
    assert_eq!(bench.shared_topics(), "u");
    // The other topic is deleted while the group has no coordinator.
    bench.restart_with_topics(&[]);
    assert_eq!(bench.shared_topics(), "u");
    bench.pass(700_000);
    assert_eq!((bench.shared_topics(), bench.group_types().len()), (String::new(), 1));
    assert_eq!(bench.compacted(bench.log.len(), false).len(), 1, "only the group's own record is left");
}

const MONTH_MS: u64 = 30 * 24 * 3_600_000;

#[test]
fn a_share_group_expires_only_without_positions() {
    let mut bench = Bench::with_topics(&["t", "u"]);
    bench.used_share_group();
    bench.pass(MONTH_MS);
    assert_eq!(bench.shared_topics(), "tu");
    bench.step(GroupEvent::Specific(TopicChange::Deleted(vec!["t".into()])));
    bench.pass(700_000);
    assert!(bench.group_types().is_empty());
}

#[test]
fn an_abandoned_share_group_rests_from_a_shortage_of_memory_until_its_next_member() {
    let memory = ringlog_base::memory::Pool::new(1 << 20);
    let mut bench = Bench::with(GroupSettings { memory: memory.clone(), ..GroupSettings::default() });
    bench.restart_with_topics(&["t"]);
    let rests = |bench: &mut Bench, taken| {
        memory.resize(0, taken);
        let calls = bench.coordinator.share_refreshes(bench.now);
        memory.resize(taken, 0);
        calls.is_empty()
    };
    bench.used_share_group();
    bench.pass(700_000);
    assert!(!rests(&mut bench, 600_000));
    bench.pass(MONTH_MS);
    assert_eq!([0, 600_000, 0].map(|taken| rests(&mut bench, taken)), [false, true, true]);
    bench.share_heartbeat("a", 0).unwrap();
    assert!(!rests(&mut bench, 0));
}

#[test]
fn only_the_position_of_a_replay_outlasts_the_retention_of_offsets() {
    for (group, is_for_letters, groups) in [("q.replay", true, 1), ("q.replay", false, 0), ("q", true, 0)] {
        let letter_topics = crate::LetterTopics(std::rc::Rc::new(move |_| is_for_letters));
        let mut bench = Bench::with(GroupSettings { letter_topics, ..GroupSettings::default() });
        bench.restart_with_topics(&["t"]);
        let request = OffsetCommitRequest { group_id: group.into(), ..commit("", -1, 5) };
        bench.ask(GroupOp::Commit { request, version: 9, user: Holder::default() });
        bench.pass(MONTH_MS);
        assert_eq!(bench.group_types().len(), groups, "{group}, {is_for_letters}");
    }
}

#[test]
fn a_silent_member_is_removed_even_by_the_next_coordinator() {
    let (mut bench, session_ms) = (Bench::with_topics(&["t"]), ShareSettings::default().session_ms);
    let [a, b] = ["a", "b"].map(|member| bench.share_heartbeat(member, 0).unwrap());
    bench.pass(session_ms - 1);
    let a = bench.share_heartbeat("a", a).unwrap();
    bench.pass(1);
    assert_eq!(bench.share_heartbeat("b", b), Err(ErrorCode::UnknownMemberId));
    bench.restart_with_topics(&["t"]);
    bench.pass(session_ms - 1);
    assert!(!bench.coordinator.groups.share(GROUP).unwrap().is_empty(), "the session has begun anew");
    bench.pass(1);
    assert_eq!(bench.share_heartbeat("a", a), Err(ErrorCode::UnknownMemberId));
    assert_eq!(bench.shared_topics(), "t");
}

#[test]
fn a_reused_name_survives_every_compaction() {
    let creates: [fn(&mut Bench); 3] = [
        Bench::used_share_group,
        |bench| assert_eq!(bench.commit_alone(), ErrorCode::None),
        |bench| {
            bench.consumer_heartbeat(first("a"));
            bench.consumer_heartbeat(next("a", -1, &SortedSet::new()));
        },
    ];
    let facts = |bench: &Bench| (bench.group_types(), bench.share_states().collect::<Vec<_>>());
    for kinds in [&[0, 0][..], &[0, 1], &[0, 2], &[1, 0], &[2, 0], &[0, 1, 0]] {
        let mut bench = Bench::with_topics(&["t"]);
        for (nth, kind) in kinds.iter().enumerate() {
            if nth > 0 {
                bench.delete_any();
            }
            creates[*kind](&mut bench);
        }
        for (upto, keeps_tombstones) in (0..=bench.log.len()).flat_map(|upto| [(upto, true), (upto, false)]) {
            let mut next = Bench { log: bench.compacted(upto, keeps_tombstones), ..Bench::new() };
            next.restart();
            assert_eq!(facts(&next), facts(&bench), "{kinds:?}, compacted up to {upto}");
        }
    }
}
