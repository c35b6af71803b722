//! Tests of the consumer protocol (KIP-848); see `docs/internals/kafka-behaviour.md`, row 115.

use super::*;
use crate::{OwnSettings, TopicAccess};
use ringlog_base::random::Random;
use ringlog_base::{SortedMap, SortedSet, TopicId};
use ringlog_seeds::Seeds;
use ringlog_wire::generated::consumer_group_heartbeat_request::TopicPartitions;
use ringlog_wire::generated::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

/// The number of partitions of the topics `t` and `u`.
const PARTITIONS: i32 = 6;

pub(super) fn id(name: &str) -> TopicId {
    TopicId([name.as_bytes()[0]; 16])
}

pub(super) fn topics(names: &[&str]) -> Topics {
    std::sync::Arc::new(names.iter().map(|name| ((*name).into(), (id(name), PARTITIONS))).collect())
}

/// A member's first heartbeat.
pub(super) fn first(member: &str) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest {
        group_id: GROUP.into(),
        member_id: member.into(),
        member_epoch: 0,
        rebalance_timeout_ms: REBALANCE_MS,
        subscribed_topic_names: Some(vec!["t".into()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    }
}

/// A heartbeat that changes nothing and lists the partitions that the member owns.
pub(super) fn next(
    member: &str,
    epoch: i32,
    owned: &SortedSet<(TopicId, i32)>,
) -> ConsumerGroupHeartbeatRequest {
    let mut list: SortedMap<TopicId, Vec<i32>> = SortedMap::new();
    owned.iter().for_each(|(topic, partition)| list.entry(*topic).or_default().push(*partition));
    let own = |(topic_id, partitions)| TopicPartitions { topic_id, partitions };
    ConsumerGroupHeartbeatRequest {
        group_id: GROUP.into(),
        member_id: member.into(),
        member_epoch: epoch,
        rebalance_timeout_ms: -1,
        topic_partitions: Some(list.into_iter().map(own).collect()),
        ..Default::default()
    }
}

impl Bench {
    pub(super) fn with_topics(names: &[&str]) -> Self {
        let mut bench = Bench::new();
        bench.step(GroupEvent::Specific(TopicChange::Updated(topics(names))));
        bench
    }

    pub(super) fn consumer_heartbeat(
        &mut self,
        request: ConsumerGroupHeartbeatRequest,
    ) -> ConsumerGroupHeartbeatResponse {
        let (client, uuid) = (ClientIdentity::default(), "uuid".into());
        let question = self.ask(GroupOp::ConsumerHeartbeat { request, version: 1, client, uuid });
        match self.reply(question) {
            Some(GroupReply::ConsumerHeartbeat(response)) => response,
            other => panic!("no answer to a heartbeat: {other:?}"),
        }
    }

    /// Sends a heartbeat that causes a job. Runs the job, and returns the response to the member's next heartbeat.
    fn heartbeat_after_job(
        &mut self,
        request: ConsumerGroupHeartbeatRequest,
    ) -> ConsumerGroupHeartbeatResponse {
        let member = request.member_id.clone();
        let waits = self.consumer_heartbeat(request);
        assert_eq!((self.jobs.len(), waits.heartbeat_interval_ms), (1, 200));
        self.run_jobs();
        self.consumer_heartbeat(next(&member, waits.member_epoch, &SortedSet::new()))
    }

    pub(super) fn heartbeat_error(&mut self, request: ConsumerGroupHeartbeatRequest) -> ErrorCode {
        code(self.consumer_heartbeat(request).error_code)
    }
}

pub(super) fn share(response: &ConsumerGroupHeartbeatResponse) -> Option<SortedSet<(TopicId, i32)>> {
    let list = &response.assignment.as_ref()?.topic_partitions;
    Some(list.iter().flat_map(|own| own.partitions.iter().map(|p| (own.topic_id, *p))).collect())
}

#[test]
fn partitions_move_once_they_are_given_up() {
    let mut bench = Bench::with_topics(&["t"]);
    let a = bench.consumer_heartbeat(first("a"));
    let all = share(&a).expect("the first answer has the share");
    assert_eq!((a.error_code, a.member_epoch, all.len()), (0, 2, 6));
    let b = bench.consumer_heartbeat(first("b"));
    assert_eq!((b.member_epoch, share(&b).expect("a share").len()), (3, 0), "nothing is free yet");
    let asked = bench.consumer_heartbeat(next("a", 2, &all));
    let kept = share(&asked).expect("a new share");
    assert_eq!(
        (asked.member_epoch, kept.len()),
        (2, 3),
        "it stays in its epoch until it has given up the rest"
    );
    assert_eq!(share(&bench.consumer_heartbeat(next("b", 3, &SortedSet::new()))), None);
    assert_eq!(bench.consumer_heartbeat(next("a", 2, &kept)).member_epoch, 3);
    let got = share(&bench.consumer_heartbeat(next("b", 3, &SortedSet::new()))).expect("a share");
    assert_eq!(got.len(), 3);
    assert!(got.is_disjoint(&kept));
    let before = bench.coordinator.groups.clone();
    bench.restart();
    assert_eq!(bench.coordinator.groups, before, "the log holds all of it");
}

#[test]
fn a_member_that_changes_its_instance_id_releases_the_old_one() {
    let mut bench = Bench::with_topics(&["t"]);
    for (member, instance) in [("a", "old"), ("a", "new"), ("b", "old")] {
        let request = ConsumerGroupHeartbeatRequest { instance_id: Some(instance.into()), ..first(member) };
        assert_eq!(bench.heartbeat_error(request), ErrorCode::None);
        let before = bench.coordinator.groups.clone();
        bench.restart();
        assert_eq!(bench.coordinator.groups, before);
    }
}

#[test]
fn who_does_not_give_up_in_time_is_fenced() {
    let mut bench = Bench::with_topics(&["t"]);
    let all = share(&bench.consumer_heartbeat(first("a"))).expect("a share");
    bench.consumer_heartbeat(first("b"));
    for _ in 0..5 {
        bench.consumer_heartbeat(next("a", 2, &all));
        bench.consumer_heartbeat(next("b", 3, &SortedSet::new()));
        bench.pass(13_000);
    }
    assert_eq!(bench.heartbeat_error(next("a", 2, &all)), ErrorCode::UnknownMemberId);
    let got = share(&bench.consumer_heartbeat(next("b", 3, &SortedSet::new()))).expect("a share");
    assert_eq!(got.len(), 6);
    bench.pass(45_000);
    assert_eq!(
        bench.heartbeat_error(next("b", 4, &got)),
        ErrorCode::UnknownMemberId,
        "its session timed out"
    );
    assert!(bench.consumer_group().members().is_empty());
}

#[test]
fn requests_are_checked() {
    let mut bench = Bench::with_topics(&["t"]);
    for (request, expected) in [
        (ConsumerGroupHeartbeatRequest { group_id: "".into(), ..first("a") }, ErrorCode::InvalidRequest),
        (first(""), ErrorCode::InvalidRequest),
        (ConsumerGroupHeartbeatRequest { rebalance_timeout_ms: -1, ..first("a") }, ErrorCode::InvalidRequest),
        (ConsumerGroupHeartbeatRequest { topic_partitions: None, ..first("a") }, ErrorCode::InvalidRequest),
        (ConsumerGroupHeartbeatRequest { member_epoch: -3, ..first("a") }, ErrorCode::InvalidRequest),
        (ConsumerGroupHeartbeatRequest { member_epoch: -2, ..first("a") }, ErrorCode::InvalidRequest),
        (
            ConsumerGroupHeartbeatRequest { server_assignor: Some("sticky".into()), ..first("a") },
            ErrorCode::UnsupportedAssignor,
        ),
        (next("a", 1, &SortedSet::new()), ErrorCode::GroupIdNotFound),
    ] {
        assert_eq!(bench.heartbeat_error(request), expected);
    }
    assert!(bench.group_types().is_empty() && bench.log.is_empty(), "nothing is left behind");
    bench.consumer_heartbeat(first("a"));
    let owned = SortedSet::new();
    assert_eq!(bench.heartbeat_error(next("a", 7, &owned)), ErrorCode::FencedMemberEpoch);
    assert_eq!(bench.heartbeat_error(next("b", 1, &owned)), ErrorCode::UnknownMemberId);
}

#[test]
fn descriptions_follow_the_topics() {
    let mut bench = Bench::with_topics(&["t"]);
    let request = ConsumerGroupHeartbeatRequest {
        subscribed_topic_names: None,
        subscribed_topic_regex: Some("[tu]".into()),
        ..first("a")
    };
    let share_of_t = share(&bench.heartbeat_after_job(request)).expect("a share");
    assert_eq!(share_of_t.len(), 6);
    bench.step(GroupEvent::Specific(TopicChange::Updated(topics(&["t", "u", "tu"]))));
    let both = share(&bench.heartbeat_after_job(next("a", 2, &share_of_t))).expect("a new share");
    assert_eq!(both.len(), 12, "the whole name must match");
    assert!(both.iter().all(|(topic, _)| [id("t"), id("u")].contains(topic)));
}

#[test]
fn a_static_member_comes_back_to_its_share() {
    let mut bench = Bench::with_topics(&["t"]);
    let named = |member: &str, epoch| ConsumerGroupHeartbeatRequest {
        instance_id: Some("i".into()),
        member_epoch: epoch,
        ..first(member)
    };
    assert_eq!(share(&bench.consumer_heartbeat(named("a", 0))).expect("a share").len(), 6);
    assert_eq!(bench.heartbeat_error(named("b", 0)), ErrorCode::UnreleasedInstanceId);
    assert_eq!(bench.heartbeat_error(named("a", -2)), ErrorCode::None);
    let back = bench.consumer_heartbeat(named("b", 0));
    assert_eq!((back.member_epoch, share(&back).expect("a share").len()), (2, 6), "nothing moved");
    assert_eq!(bench.heartbeat_error(named("a", 2)), ErrorCode::FencedInstanceId);
    bench.restart();
    bench.step(GroupEvent::Specific(TopicChange::Updated(topics(&["t"]))));
    assert_eq!(bench.heartbeat_error(named("b", -1)), ErrorCode::None);
    assert!(bench.consumer_group().members().is_empty());
}

#[test]
fn a_rejected_join_leaves_an_empty_consumer_group_as_it_was() {
    let mut bench = Bench::with_topics(&["t"]);
    bench.consumer_heartbeat(first("a"));
    bench.consumer_heartbeat(ConsumerGroupHeartbeatRequest { member_epoch: -1, ..first("a") });
    let (written, before) = (bench.log.len(), bench.coordinator.groups.clone());
    let question = bench.join_with(9, JoinGroupRequest { protocols: Vec::new(), ..join("") });
    assert_eq!(bench.joined(question).error_code, ErrorCode::InconsistentGroupProtocol.code());
    assert_eq!(bench.group_types(), ["consumer"]);
    assert_eq!((bench.log.len(), &bench.coordinator.groups), (written, &before));
}

#[test]
fn an_empty_group_changes_its_protocol() {
    let mut bench = Bench::with_topics(&["t"]);
    let (ids, _) = bench.stable(1);
    bench.leave(&[(&ids[0], None)]);
    assert_eq!(bench.heartbeat_error(first("a")), ErrorCode::None);
    bench.restart();
    assert_eq!(bench.group_types(), ["consumer"]);
    let leaving = ConsumerGroupHeartbeatRequest { member_epoch: -1, ..first("a") };
    assert_eq!(bench.heartbeat_error(leaving), ErrorCode::None);
    bench.new_member();
    bench.restart();
    assert_eq!(bench.group_types(), ["classic"]);
}

impl Bench {
    fn commit_error(&mut self, version: i16, member: &str, epoch: i32) -> ErrorCode {
        self.commit_errors(version, member, epoch, &[0])[0]
    }

    /// The error for each partition that a member commits.
    fn commit_errors(
        &mut self,
        version: i16,
        member: &str,
        epoch: i32,
        partitions: &[i32],
    ) -> Vec<ErrorCode> {
        let mut request = commit(member, epoch, 5);
        let whole = request.topics[0].partitions[0].clone();
        let partition =
            |index: &i32| OffsetCommitRequestPartition { partition_index: *index, ..whole.clone() };
        request.topics[0].partitions = partitions.iter().map(partition).collect();
        let question = self.ask(GroupOp::Commit { request, version, user: Holder::default() });
        match self.reply(question) {
            Some(GroupReply::Commit(response)) => {
                response.topics[0].partitions.iter().map(|partition| code(partition.error_code)).collect()
            }
            other => panic!("no answer to a commit: {other:?}"),
        }
    }
}

#[test]
fn who_commits_says_its_epoch() {
    let mut bench = Bench::with_topics(&["t"]);
    bench.consumer_heartbeat(first("a"));
    assert_eq!(bench.commit_error(9, "a", 2), ErrorCode::None);
    assert_eq!(bench.commit_error(9, "a", 1), ErrorCode::StaleMemberEpoch);
    assert_eq!(bench.commit_error(9, "a", 3), ErrorCode::StaleMemberEpoch);
    assert_eq!(bench.commit_error(9, "b", 2), ErrorCode::UnknownMemberId);
    assert_eq!(bench.commit_error(8, "a", 2), ErrorCode::UnsupportedVersion);
    assert_eq!(
        bench.commit_error(9, "", -1),
        ErrorCode::UnknownMemberId,
        "a tool needs an empty group to commit"
    );
}

/// A commit that was in flight when the member's epoch increased may cover the partitions that the member has owned
/// since the older epoch (KIP-1251).
#[test]
fn an_older_epoch_commits_what_the_member_still_has() {
    let mut bench = Bench::with_topics(&["t"]);
    let all = share(&bench.consumer_heartbeat(first("a"))).expect("a share");
    bench.consumer_heartbeat(first("b"));
    let kept = share(&bench.consumer_heartbeat(next("a", 2, &all))).expect("a new share");
    assert!(kept.contains(&(id("t"), 0)), "the tests commit this partition");
    assert_eq!(bench.consumer_heartbeat(next("a", 2, &kept)).member_epoch, 3);
    assert_eq!(bench.commit_error(9, "a", 2), ErrorCode::None);
    assert_eq!(
        bench.commit_error(9, "a", 1),
        ErrorCode::StaleMemberEpoch,
        "the partition was assigned later"
    );
    assert_eq!(
        bench.commit_error(9, "b", 2),
        ErrorCode::StaleMemberEpoch,
        "the partition was never assigned to it"
    );
    let gave_up = all.difference(&kept).next().expect("it revokes some").1;
    let written = bench.log.len();
    assert_eq!(
        bench.commit_errors(9, "a", 2, &[0, gave_up]),
        [ErrorCode::StaleMemberEpoch; 2],
        "together or not at all"
    );
    assert_eq!(bench.log.len(), written);
    bench.restart();
    bench.step(GroupEvent::Specific(TopicChange::Updated(topics(&["t"]))));
    assert_eq!(bench.commit_error(9, "a", 2), ErrorCode::None, "the log has the assignment epochs");
}

#[test]
fn a_leaving_member_begins_one_epoch() {
    let mut bench = Bench::with_topics(&["t", "u"]);
    let both = ConsumerGroupHeartbeatRequest {
        subscribed_topic_names: Some(vec!["t".into(), "u".into()]),
        ..first("b")
    };
    bench.consumer_heartbeat(first("a"));
    bench.consumer_heartbeat(both);
    let before = bench.consumer_group().epoch();
    bench.consumer_heartbeat(ConsumerGroupHeartbeatRequest { member_epoch: -1, ..first("b") });
    assert_eq!(bench.consumer_group().epoch(), before + 1);
    bench.consumer_heartbeat(next("a", 2, &SortedSet::new()));
    assert_eq!(bench.consumer_group().epoch(), before + 1, "topics that only it subscribed to don't matter");
}

#[test]
fn a_description_that_nobody_has_leaves_the_log() {
    let mut bench = Bench::with_topics(&["t", "__consumer_offsets"]);
    let described = |regex: &str| ConsumerGroupHeartbeatRequest {
        subscribed_topic_names: None,
        subscribed_topic_regex: Some(regex.into()),
        ..first("a")
    };
    let found = share(&bench.heartbeat_after_job(described(".*"))).expect("a share");
    assert!(found.iter().all(|(topic, _)| *topic == id("t")), "internal topics don't match");
    bench.heartbeat_after_job(described("u.*"));
    let before = bench.coordinator.groups.clone();
    bench.restart();
    assert_eq!(bench.coordinator.groups, before);
}

#[test]
fn a_pattern_matches_a_users_topic_that_begins_with_underscores() {
    let mut bench = Bench::with_topics(&["__debezium-heartbeat.shop"]);
    let request = ConsumerGroupHeartbeatRequest {
        subscribed_topic_names: None,
        subscribed_topic_regex: Some(".*shop".into()),
        ..first("a")
    };
    assert!(!share(&bench.heartbeat_after_job(request)).expect("a share").is_empty());
}

#[test]
fn heartbeats_that_say_nothing_write_nothing() {
    let mut bench = Bench::with_topics(&["t"]);
    let all = share(&bench.consumer_heartbeat(first("a"))).expect("a share");
    let written = bench.log.len();
    for _ in 0..20 {
        bench.pass(30_000);
        let silent = ConsumerGroupHeartbeatRequest { topic_partitions: None, ..next("a", 2, &all) };
        let answer = bench.consumer_heartbeat(silent);
        assert_eq!((answer.error_code, answer.member_epoch, answer.assignment), (0, 2, None));
    }
    assert_eq!(bench.log.len(), written);
    bench.step(GroupEvent::Specific(TopicChange::Updated(topics(&["t", "u"]))));
    bench.consumer_heartbeat(next("a", 2, &all));
    assert_eq!(bench.log.len(), written, "topics without subscribers don't matter");
}

/// A member as its client sees it.
#[derive(Clone, Debug, Default)]
struct ClientMember {
    epoch: i32,
    owned: SortedSet<(TopicId, i32)>,
    lives: bool,
}

#[test]
fn no_partition_has_two_owners_at_any_time() {
    let runs = Seeds::new(20, 200).run(|seed| {
        let (mut moves, mut restarts) = (0, 0);
        let mut random = Random::new(seed);
        let mut bench = Bench::with_topics(&["t", "u"]);
        let mut members = vec![ClientMember::default(); 4];
        for _ in 0..150 {
            let nth = usize::try_from(random.below(4)).expect("small");
            let name = format!("m{nth}");
            let request = match random.below(30) {
                0 => ConsumerGroupHeartbeatRequest { member_epoch: -1, ..first(&name) },
                1 => {
                    bench.restart();
                    bench.step(GroupEvent::Specific(TopicChange::Updated(topics(&["t", "u"]))));
                    restarts += 1;
                    continue;
                }
                2 => {
                    // The client dies without leaving the group.
                    members[nth] = ClientMember::default();
                    continue;
                }
                3..6 => {
                    bench.pass(random.below(30_000));
                    continue;
                }
                6 | 7 if members[nth].lives => ConsumerGroupHeartbeatRequest {
                    subscribed_topic_names: Some(if random.chance(50) {
                        vec!["t".into()]
                    } else {
                        vec!["t".into(), "u".into()]
                    }),
                    ..next(&name, members[nth].epoch, &members[nth].owned)
                },
                _ if members[nth].lives => next(&name, members[nth].epoch, &members[nth].owned),
                _ => first(&name),
            };
            let leaves = request.member_epoch == -1;
            let response = bench.consumer_heartbeat(request);
            let member = &mut members[nth];
            if response.error_code != 0 || leaves {
                *member = ClientMember::default();
                continue;
            }
            (member.epoch, member.lives) = (response.member_epoch, true);
            if let Some(share) = share(&response) {
                moves += share.difference(&member.owned).count() + member.owned.difference(&share).count();
                member.owned = share;
            }
            // A client whose session timed out may not know yet that it was fenced. It is not checked.
            let known = |nth: usize| {
                bench.consumer_group().members().check_fetch(&format!("m{nth}"), members[nth].epoch).is_ok()
            };
            let owned: Vec<_> =
                (0..4).filter(|nth| known(*nth)).flat_map(|nth| members[nth].owned.clone()).collect();
            let distinct: SortedSet<_> = owned.iter().collect();
            assert_eq!(owned.len(), distinct.len(), "seed {seed}: {members:?}");
        }
        let recount = |mut group: ConsumerGroup| {
            group.recount();
            group.bytes()
        };
        let recounted = recount(bench.consumer_group().clone());
        assert_eq!(bench.consumer_group().bytes(), recounted);
        (moves as u64, restarts)
    });
    runs.assert_mean_above(10.0, "moved partitions", |(moves, _)| *moves);
    runs.assert_mean_above(2.5, "restarts", |(_, restarts)| *restarts);
}

/// The retention time starts when the group becomes empty. In Apache Kafka it starts with the last commit, so a
/// consumer whose topic was idle for longer than that loses its offset when it restarts.
#[test]
fn a_group_in_use_never_loses_its_place() {
    let retention = 7 * 24 * 3_600_000;
    let mut bench = Bench::with_topics(&["t"]);
    let all = share(&bench.consumer_heartbeat(first("a"))).expect("a share");
    assert_eq!(bench.commit_as(9, commit("a", 2, 5)), ErrorCode::None);
    for _ in 0..retention / 40_000 + 100 {
        bench.pass(40_000);
        assert_eq!(bench.heartbeat_error(next("a", 2, &all)), ErrorCode::None);
    }
    let leaving = ConsumerGroupHeartbeatRequest { member_epoch: -1, ..first("a") };
    assert_eq!(bench.heartbeat_error(leaving), ErrorCode::None);
    bench.pass(retention - 1_200_000);
    assert_eq!(bench.committed(GROUP), 5);
    bench.restart();
    bench.pass(600_000);
    assert_eq!(bench.committed(GROUP), 5, "the log has the time when the group became empty");
    bench.pass(1_800_000);
    assert_eq!(bench.committed(GROUP), -1);
}

#[test]
fn a_group_may_have_times_of_its_own() {
    let own = OwnSettings { session_ms: Some(60_000), heartbeat_ms: Some(9000), is_paused: false };
    let group_overrides = Arc::new(SortedMap::from([(GROUP.into(), own)]));
    let mut bench = Bench::with_topics(&["t"]);
    bench.coordinator.set_settings(GroupSettings { group_overrides, ..GroupSettings::default() });
    assert_eq!(bench.consumer_heartbeat(first("a")).heartbeat_interval_ms, 9000);
    bench.pass(59_000);
    assert!(!bench.consumer_group().members().is_empty());
    bench.pass(2000);
    assert!(bench.consumer_group().members().is_empty());
}

#[test]
fn a_subscription_that_is_too_large_for_the_log_is_rejected() {
    let mut bench = Bench::with(GroupSettings { record_bytes_max: 300, ..GroupSettings::default() });
    let names = (0..100).map(|index| format!("topic-{index}").into()).collect();
    let request = ConsumerGroupHeartbeatRequest { subscribed_topic_names: Some(names), ..first("a") };
    assert_eq!(bench.heartbeat_error(request), ErrorCode::InvalidRequest);
    assert!(bench.log.is_empty());
    assert_eq!(bench.heartbeat_error(first("a")), ErrorCode::None);
}

fn first_of_static_member(member: &str) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest { instance_id: Some("i".into()), ..first(member) }
}

impl Bench {
    fn join_and_leave_as_static_member(&mut self) {
        assert_eq!(self.heartbeat_error(first_of_static_member("a")), ErrorCode::None);
        let leave = ConsumerGroupHeartbeatRequest { member_epoch: -2, ..first_of_static_member("a") };
        assert_eq!(self.heartbeat_error(leave), ErrorCode::None);
    }
}

#[test]
fn a_rejected_static_member_does_not_take_the_place_of_the_old_one() {
    let mut bench = Bench::with(GroupSettings { record_bytes_max: 300, ..GroupSettings::default() });
    bench.join_and_leave_as_static_member();
    let with_regex = |regex: &str| ConsumerGroupHeartbeatRequest {
        subscribed_topic_regex: Some(regex.into()),
        ..first_of_static_member("b")
    };
    assert_eq!(bench.heartbeat_error(with_regex(&"t".repeat(300))), ErrorCode::InvalidRequest);
    assert_eq!(bench.heartbeat_error(with_regex("t.*")), ErrorCode::None);
}

#[test]
fn the_new_id_of_a_static_member_counts_for_the_size_of_its_records() {
    let mut bench = Bench::with(GroupSettings { record_bytes_max: 300, ..GroupSettings::default() });
    bench.join_and_leave_as_static_member();
    let appended = bench.log.len();
    assert_eq!(bench.heartbeat_error(first_of_static_member(&"b".repeat(280))), ErrorCode::InvalidRequest);
    assert_eq!(bench.log.len(), appended);
    assert_eq!(bench.heartbeat_error(first_of_static_member("b")), ErrorCode::None);
}

#[test]
fn a_regular_expression_matches_only_topics_that_the_client_may_describe() {
    struct AllBut(Cell<&'static str>);
    impl TopicAccess for AllBut {
        fn may_describe(&self, _: &ClientIdentity, topic: &str) -> bool {
            topic != self.0.get()
        }
    }
    let hidden = Rc::new(AllBut(Cell::new("u")));
    let mut bench =
        Bench::with(GroupSettings { topic_access: Some(hidden.clone()), ..GroupSettings::default() });
    bench.step(GroupEvent::Specific(TopicChange::Updated(topics(&["t", "u"]))));
    let joined = bench.heartbeat_after_job(ConsumerGroupHeartbeatRequest {
        subscribed_topic_names: None,
        subscribed_topic_regex: Some(".*".into()),
        ..first("a")
    });
    let owned = share(&joined).expect("a share");
    assert_eq!(owned, (0..PARTITIONS).map(|partition| (id("t"), partition)).collect());
    hidden.0.set("");
    bench.step(GroupEvent::Specific(TopicChange::Updated(topics(&["t", "u"]))));
    let allowed = bench.heartbeat_after_job(next("a", joined.member_epoch, &owned));
    assert_eq!(share(&allowed).expect("a new share").len(), 12);
}

#[test]
fn a_static_member_returns_to_a_full_group() {
    let mut bench = Bench::with_topics(&["t"]);
    bench.coordinator.set_settings(GroupSettings { consumer_members_max: 1, ..GroupSettings::default() });
    bench.join_and_leave_as_static_member();
    assert_eq!(bench.heartbeat_error(first("other")), ErrorCode::GroupMaxSizeReached);
    assert_eq!(bench.heartbeat_error(first_of_static_member("new")), ErrorCode::None);
}

#[test]
fn a_new_epoch_begins_when_most_members_prefer_another_assignor() {
    let mut bench = Bench::with_topics(&["t"]);
    let mut restart = |pod: &str, assignor: &str| {
        let request = ConsumerGroupHeartbeatRequest {
            instance_id: Some(pod.into()),
            server_assignor: Some(assignor.into()),
            ..first(&format!("{pod}-{assignor}"))
        };
        let epoch = bench.consumer_heartbeat(request.clone()).member_epoch;
        bench.consumer_heartbeat(ConsumerGroupHeartbeatRequest { member_epoch: -2, ..request });
        epoch
    };
    assert_eq!(["a", "b", "c"].map(|pod| restart(pod, "uniform")), [2, 3, 4]);
    assert_eq!(["a", "b", "c"].map(|pod| restart(pod, "range")), [4, 5, 5]);
}

#[test]
fn a_new_regular_expression_begins_one_epoch() {
    let mut bench = Bench::with_topics(&["t"]);
    let request = |member| ConsumerGroupHeartbeatRequest {
        subscribed_topic_names: None,
        subscribed_topic_regex: Some("t.*".into()),
        ..first(member)
    };
    assert_eq!(bench.consumer_heartbeat(request("a")).member_epoch, 1);
    let before = bench.coordinator.groups.clone();
    bench.jobs.clear();
    bench.restart();
    assert_eq!(bench.coordinator.groups, before, "the log holds a group that is in its first epoch");
    bench.step(GroupEvent::Specific(TopicChange::Updated(topics(&["t"]))));
    let matched = bench.heartbeat_after_job(next("a", 1, &SortedSet::new()));
    assert_eq!((matched.member_epoch, share(&matched).expect("a share").len()), (2, 6));
    assert_eq!(bench.consumer_heartbeat(request("b")).member_epoch, 3, "its topics are known");
}

#[test]
fn a_member_is_described_with_the_partitions_that_it_has_yet_to_revoke() {
    let mut bench = Bench::with_topics(&["t"]);
    let all = share(&bench.consumer_heartbeat(first("a"))).expect("a share");
    bench.consumer_heartbeat(first("b"));
    assert_eq!(share(&bench.consumer_heartbeat(next("a", 2, &all))).expect("a share").len(), 3);
    let a = &bench.consumer_group().describe(&topics(&["t"])).members[0];
    assert_eq!(a.assignment.topic_partitions.len(), 1);
    assert_eq!(a.assignment.topic_partitions[0].partitions, [0, 1, 2, 3, 4, 5]);
    assert_eq!(a.target_assignment.topic_partitions[0].partitions.len(), 3);
}
