//! Tests of groups that change their protocol while they have members (`docs/internals/kafka-behaviour.md`, row 116).

use super::consumer::{first, id, next, share, topics};
use super::*;
use crate::migration;
use crate::settings::MigrationPolicy;
use ringlog_base::{SortedSet, TopicId};
use ringlog_wire::generated::consumer_protocol_subscription::TopicPartition;
use ringlog_wire::generated::{ConsumerGroupHeartbeatRequest, ConsumerProtocolSubscription};
use ringlog_wire::{Encode, Writer};

type Owned = SortedSet<(TopicId, i32)>;

/// The subscription of a consumer of `t` that owns these partitions.
fn subscription_owning(owned: &Owned) -> Bytes {
    let partitions: Vec<i32> = owned.iter().map(|(_, partition)| *partition).collect();
    let message = ConsumerProtocolSubscription {
        topics: vec!["t".into()],
        owned_partitions: vec![TopicPartition { topic: "t".into(), partitions }],
        generation_id: -1,
        ..Default::default()
    };
    let mut writer = Writer::new();
    writer.i16(1);
    message.encode(&mut writer, 1).expect("version 1 has these fields");
    writer.into_pieces().concat().into()
}

fn joins(member: &str, owned: &Owned) -> JoinGroupRequest {
    let metadata = subscription_owning(owned);
    JoinGroupRequest {
        protocols: vec![JoinGroupRequestProtocol { name: "range".into(), metadata }],
        ..join(member)
    }
}

fn parts(bytes: &Bytes) -> Owned {
    let named = migration::assignment(bytes).expect("an assignment");
    named.iter().flat_map(|(name, own)| own.iter().map(|partition| (id(name), *partition))).collect()
}

impl Bench {
    /// Creates a classic group of two members with three partitions each.
    fn classic_pair(&mut self) -> (Vec<Str>, i32) {
        let none = Owned::new();
        let ids: Vec<Str> = (0..2).map(|_| self.new_member()).collect();
        let asked: Vec<u64> = ids.iter().map(|id| self.join_with(9, joins(id, &none))).collect();
        self.gather();
        let answers: Vec<_> = asked.into_iter().map(|question| self.joined(question)).collect();
        let (leader, generation) = (answers[0].leader.clone(), answers[0].generation_id);
        let share = |from: i32| {
            let named = [("t".into(), (from..from + 3).collect())].into();
            migration::assignment_bytes(&named, &subscription_owning(&none))
        };
        let assignments = ids
            .iter()
            .zip([0, 3])
            .map(|(id, from)| SyncGroupRequestAssignment { member_id: id.clone(), assignment: share(from) });
        let request = SyncGroupRequest {
            group_id: GROUP.into(),
            generation_id: generation,
            member_id: leader,
            assignments: assignments.collect(),
            ..Default::default()
        };
        self.ask(GroupOp::Sync(request));
        for id in &ids {
            self.sync(id, generation, &[]);
        }
        assert_eq!(self.state(), Some("Stable"));
        (ids, generation)
    }

    /// Rejoins with the partitions that the member owns, and syncs. The inner result is an error if the member must
    /// rejoin again.
    fn rejoin(&mut self, member: &str, owned: &Owned) -> (i32, Result<Owned, ErrorCode>) {
        let question = self.join_with(9, joins(member, owned));
        let joined = self.joined(question);
        assert_eq!(joined.error_code, 0, "a member of the group joins again");
        let question = self.sync(member, joined.generation_id, &[]);
        let synced = self.synced(question);
        match code(synced.error_code) {
            ErrorCode::None => (joined.generation_id, Ok(parts(&synced.assignment))),
            error => (joined.generation_id, Err(error)),
        }
    }
}

fn range(partitions: std::ops::Range<i32>) -> Owned {
    partitions.map(|partition| (id("t"), partition)).collect()
}

#[test]
fn a_classic_group_is_upgraded_and_downgraded_with_its_members() {
    let mut bench = Bench::with_topics(&["t"]);
    let (ids, generation) = bench.classic_pair();
    let new = bench.consumer_heartbeat(first("new"));
    assert_eq!((new.error_code, share(&new).expect("a share").len()), (0, 0), "the others own everything");
    assert_eq!(new.member_epoch, generation + 1);
    assert_eq!(bench.group_types(), ["consumer"]);
    assert_eq!(bench.heartbeat(&ids[0], generation), ErrorCode::RebalanceInProgress);
    // Each classic member revokes one partition and rejoins with the remaining ones.
    for (id, from) in ids.iter().zip([0, 3]) {
        let (_, asked) = bench.rejoin(id, &range(from..from + 3));
        let kept = asked.expect("a smaller share");
        assert_eq!(kept.len(), 2);
        let (epoch, again) = bench.rejoin(id, &kept);
        assert_eq!((epoch, again), (generation + 1, Ok(kept)));
        assert_eq!(bench.heartbeat(id, epoch), ErrorCode::None);
    }
    let got = share(&bench.consumer_heartbeat(next("new", generation + 1, &Owned::new()))).expect("a share");
    assert_eq!(got.len(), 2);
    let before = bench.coordinator.groups.clone();
    bench.restart();
    assert_eq!(bench.coordinator.groups, before, "the log holds members of both kinds");
    bench.step(GroupEvent::Specific(TopicChange::Updated(topics(&["t"]))));
    // The last member of the consumer protocol leaves.
    bench.consumer_heartbeat(ConsumerGroupHeartbeatRequest { member_epoch: -1, ..first("new") });
    assert_eq!(bench.state(), Some("PreparingRebalance"));
    let asked: Vec<u64> = ids.iter().map(|id| bench.join_with(9, joins(id, &Owned::new()))).collect();
    let answers: Vec<_> = asked.into_iter().map(|question| bench.joined(question)).collect();
    assert!(answers.iter().all(|answer| answer.error_code == 0 && answer.generation_id == generation + 3));
    bench.restart();
    assert!(bench.group_types() == ["classic"] && bench.state() == Some("Stable"));
}

#[test]
fn a_refused_upgrade_changes_nothing() {
    let mut bench = Bench::with_topics(&["t"]);
    let (ids, generation) = bench.classic_pair();
    let (written, before) = (bench.log.len(), bench.coordinator.groups.clone());
    let too_many = (0..40).map(|nth| format!("{nth:30000}").into()).collect();
    let bad = ConsumerGroupHeartbeatRequest { subscribed_topic_names: Some(too_many), ..first("new") };
    assert_eq!(bench.heartbeat_error(bad), ErrorCode::InvalidRequest);
    assert_eq!((bench.log.len(), &bench.coordinator.groups), (written, &before));
    assert_eq!(bench.heartbeat(&ids[0], generation), ErrorCode::None);
    let settings = GroupSettings { migration: MigrationPolicy::Downgrade, ..GroupSettings::default() };
    bench.coordinator.set_settings(settings);
    assert_eq!(bench.heartbeat_error(first("new")), ErrorCode::GroupIdNotFound);
    assert_eq!((bench.log.len(), &bench.coordinator.groups), (written, &before));
    bench.pass(u64::try_from(SESSION_MS).expect("small"));
    assert_eq!(bench.state(), Some("Empty"), "sessions still time out");
}

#[test]
fn who_waits_for_a_rebalance_rejoins_after_the_upgrade() {
    let mut bench = Bench::with_topics(&["t"]);
    let (ids, _) = bench.classic_pair();
    let waiting = bench.join_with(9, joins(&ids[0], &Owned::new()));
    assert!(bench.reply(waiting).is_none() || bench.state() == Some("PreparingRebalance"));
    let other = bench.new_member();
    let waiting = bench.join_with(9, joins(&other, &Owned::new()));
    bench.consumer_heartbeat(first("new"));
    assert_eq!(code(bench.joined(waiting).error_code), ErrorCode::RebalanceInProgress);
    let (_, got) = bench.rejoin(&other, &Owned::new());
    assert!(got.is_ok());
}

#[test]
fn a_classic_member_that_does_not_rejoin_in_time_is_out() {
    let mut bench = Bench::with_topics(&["t"]);
    let (ids, generation) = bench.classic_pair();
    bench.consumer_heartbeat(first("new"));
    for _ in 0..REBALANCE_MS / 5000 {
        for id in &ids {
            assert_eq!(bench.heartbeat(id, generation), ErrorCode::RebalanceInProgress);
        }
        bench.consumer_heartbeat(next("new", generation + 1, &Owned::new()));
        bench.pass(5000);
    }
    assert_eq!(bench.heartbeat(&ids[0], generation), ErrorCode::UnknownMemberId);
    let all = share(&bench.consumer_heartbeat(first("new"))).expect("a share");
    assert_eq!(all.len(), 6);
}

#[test]
fn a_static_member_changes_its_protocol_and_keeps_its_share() {
    let mut bench = Bench::with_topics(&["t"]);
    let named =
        |member: &str| ConsumerGroupHeartbeatRequest { instance_id: Some("i".into()), ..first(member) };
    let all = share(&bench.consumer_heartbeat(named("a"))).expect("a share");
    // The member comes back with the classic protocol, which also converts the group.
    let request = JoinGroupRequest { group_instance_id: Some("i".into()), ..joins("", &Owned::new()) };
    let question = bench.join_with(9, request);
    let joined = bench.joined(question);
    assert_eq!((joined.error_code, bench.state()), (0, Some("Stable")));
    let question = bench.ask(GroupOp::Sync(SyncGroupRequest {
        group_id: GROUP.into(),
        generation_id: joined.generation_id,
        member_id: joined.member_id.clone(),
        group_instance_id: Some("i".into()),
        ..Default::default()
    }));
    let synced = bench.synced(question);
    assert_eq!((synced.error_code, parts(&synced.assignment)), (0, all.clone()));
    // The member comes back again with the consumer protocol.
    let back = bench.consumer_heartbeat(named("b"));
    assert_eq!((back.error_code, share(&back)), (0, Some(all)));
    assert_eq!(bench.group_types(), ["consumer"]);
}

#[test]
fn other_types_of_groups_stay_what_they_are() {
    let mut bench = Bench::with_topics(&["t"]);
    let request = JoinGroupRequest { protocol_type: "connect".into(), ..join("") };
    let question = bench.join_with(3, request);
    bench.gather();
    assert_eq!(bench.joined(question).error_code, 0);
    assert_eq!(bench.heartbeat_error(first("new")), ErrorCode::GroupIdNotFound);
    let mut bench = Bench::with_topics(&["t"]);
    bench.consumer_heartbeat(first("a"));
    let request = JoinGroupRequest { protocol_type: "connect".into(), ..join("") };
    let question = bench.join_with(9, request);
    assert_eq!(code(bench.joined(question).error_code), ErrorCode::InconsistentGroupProtocol);
}

#[test]
fn a_tool_removes_members_of_the_consumer_protocol() {
    let mut bench = Bench::with_topics(&["t"]);
    bench.classic_pair();
    bench.consumer_heartbeat(first("dynamic"));
    bench.consumer_heartbeat(ConsumerGroupHeartbeatRequest {
        instance_id: Some("i".into()),
        ..first("static")
    });
    assert_eq!(bench.leave(&[("other", Some("i"))]), [ErrorCode::FencedInstanceId]);
    let members = vec![MemberIdentity { group_instance_id: Some("i".into()), ..Default::default() }];
    let request = LeaveGroupRequest { group_id: GROUP.into(), members, ..Default::default() };
    let question = bench.ask(GroupOp::Leave(request));
    let Some(GroupReply::Leave(left)) = bench.reply(question) else { panic!("no answer to a LeaveGroup") };
    assert_eq!((left.members[0].error_code, left.members[0].member_id.as_str()), (0, ""));
    assert_eq!(bench.consumer_group().members().len(), 3);
    assert_eq!(bench.leave(&[("dynamic", None)]), [ErrorCode::None]);
    assert_eq!(bench.group_types(), ["classic"]);
}

#[test]
fn a_group_whose_assignments_have_user_data_is_not_upgraded() {
    for (assignment, expected) in [
        (&b"\0\0\0\0\0\0\0\0\0\x01x"[..], ErrorCode::GroupIdNotFound),
        (&b"\0\0\0\0\0\0\0\0\0\0"[..], ErrorCode::None),
    ] {
        let mut bench = Bench::with_topics(&["t"]);
        let question = bench.join_with(3, joins("", &Owned::new()));
        bench.gather();
        let joined = bench.joined(question);
        bench.sync(&joined.member_id, joined.generation_id, &[(&joined.member_id, assignment)]);
        assert_eq!(bench.heartbeat_error(first("new")), expected);
        bench.leave(&[(&joined.member_id, None)]);
        assert_eq!(
            bench.heartbeat_error(first("new")),
            ErrorCode::None,
            "an empty group has nothing to lose"
        );
    }
}

#[test]
fn no_classic_member_joins_a_consumer_group_if_migration_is_disabled() {
    let mut bench = Bench::with_topics(&["t"]);
    let settings = GroupSettings { migration: MigrationPolicy::Disabled, ..GroupSettings::default() };
    bench.coordinator.set_settings(settings);
    bench.consumer_heartbeat(first("a"));
    let question = bench.join_with(3, joins("", &Owned::new()));
    assert_eq!(code(bench.joined(question).error_code), ErrorCode::InconsistentGroupProtocol);
    assert_eq!(bench.consumer_group().members().len(), 1);
}

#[test]
fn a_classic_member_gets_its_id_before_its_subscription_is_read() {
    let mut bench = Bench::with_topics(&["t"]);
    bench.consumer_heartbeat(first("a"));
    let protocols = vec![JoinGroupRequestProtocol { name: "range".into(), metadata: Bytes::new() }];
    for (member, error, has_id) in
        [("", ErrorCode::MemberIdRequired, true), ("b", ErrorCode::InconsistentGroupProtocol, false)]
    {
        let question = bench.join_with(9, JoinGroupRequest { protocols: protocols.clone(), ..join(member) });
        let joined = bench.joined(question);
        assert_eq!((code(joined.error_code), !joined.member_id.is_empty()), (error, has_id));
    }
}

#[test]
fn no_member_gets_epoch_0_from_a_classic_group_without_a_generation() {
    let mut bench = Bench::with_topics(&["t"]);
    bench.join_with(3, joins("", &Owned::new()));
    let request = ConsumerGroupHeartbeatRequest { subscribed_topic_names: Some(Vec::new()), ..first("new") };
    assert_eq!(bench.consumer_heartbeat(request).member_epoch, 1);
}
