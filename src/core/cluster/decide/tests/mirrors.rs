//! Tests of the decisions about mirrors.

use super::*;
use crate::{EPOCH_LEAD, Mirror, MirrorCommand, MirrorRules, MirrorSource, Phase, SourceLogin, SourceTopic};
use ringlog_base::{ClientTls, SortedSet};
use ringlog_conf::Secret;
use ringlog_security::acl::{
    AclBinding, AclFilter, AclHost, AclOperation, PatternType, Permission, ResourceType,
};
use ringlog_wire::{Reader, Writer};

const ID: TopicId = TopicId([9; 16]);

/// Runs a command as in a cluster, where it and its records are encoded.
fn mirror(state: &mut ClusterState, command: MirrorCommand) -> ErrorCode {
    let encoded = |encode: &dyn Fn(&mut Writer)| {
        let mut writer = Writer::new();
        encode(&mut writer);
        Reader::new(writer.into_pieces().concat().into())
    };
    let command = Command::Mirror(command);
    assert_eq!(Command::decode(&mut encoded(&|writer| command.encode(writer))).as_ref(), Ok(&command));
    assert!(!format!("{command:?}").contains("secret"), "{command:?}");
    let (records, outcome) = decide(state, command);
    for record in &records {
        assert_eq!(
            MetadataRecord::decode(&mut encoded(&|writer| record.encode(writer))).as_ref(),
            Ok(record)
        );
        state.apply(record);
    }
    error_of(outcome)
}

fn create() -> MirrorCommand {
    let tls =
        Some(ClientTls { trusted: "authority".into(), identity: "secret key".into(), verifies_host: true });
    let login = Some(SourceLogin {
        mechanism: "PLAIN".into(),
        user: "u".into(),
        password: Secret::new("secret").unwrap(),
    });
    let source = MirrorSource { bootstrap: vec!["k:9092".into()], tls, login };
    let rules = MirrorRules {
        topics: ".*".into(),
        groups: ".*".into(),
        bytes_per_second: 7,
        ..MirrorRules::default()
    };
    MirrorCommand::Create(Box::new(Mirror {
        name: "m".into(),
        source_cluster: "s".into(),
        source,
        rules,
        acls: Vec::new(),
        retired: Vec::new(),
    }))
}

fn follow(epochs: &[i32]) -> MirrorCommand {
    let partitions = epochs.iter().map(|epoch| (LeaderEpoch(*epoch), 0)).collect();
    let configs = SortedMap::new();
    let topic = SourceTopic {
        name: "t".into(),
        id: ID,
        replication_factor: 1,
        configs,
        skips_deleted: false,
        partitions,
    };
    MirrorCommand::Follow { mirror: "m".into(), topic: Box::new(topic), now_ms: 1 }
}

#[test]
fn a_copy_is_tiered_from_version_0_4_on_and_keeps_its_records_in_the_store() {
    let setting = |name: &str, value: &str| SortedMap::from([(name.to_owned(), value.to_owned())]);
    let (mut state, tiered) = (copying(), setting("remote.storage.enable", "true"));
    state.apply(&MetadataRecord::TopicConfigs { topic: ID, configs: tiered.clone() });
    assert!(state.is_tiered(ID));

    let (mut compact, untiered) = (follow(&[7]), setting("remote.log.delete.on.disable", "true"));
    if let MirrorCommand::Follow { topic, .. } = &mut compact {
        topic.configs = setting("cleanup.policy", "compact");
    }
    let allowed = |state: &ClusterState| {
        [
            error_of(decide(state, Command::Mirror(compact.clone())).1) == ErrorCode::None,
            crate::check_config_change(state, &crate::ConfigTarget::Topic(ID), &tiered, &untiered).is_ok(),
        ]
    };
    assert_eq!(allowed(&state), [true; 2]);
    let partition = ringlog_base::TopicPartition { topic: ID, partition: PartitionIndex(0) };
    let head =
        Box::new(crate::TierHead { manifest: Some(crate::Location::default()), ..crate::TierHead::empty(0) });
    state.apply(&MetadataRecord::TierHead { partition, head });
    assert_eq!(allowed(&state), [false; 2]);
}

/// A cluster that mirrors a topic with one partition, which is in leader epoch 7 at the source.
fn copying() -> ClusterState {
    let mut state = cluster();
    state.apply(&MetadataRecord::Version(crate::MetadataVersion::V0_3));
    assert_eq!([create(), follow(&[7])].map(|command| mirror(&mut state, command)), [ErrorCode::None; 2]);
    state
}

fn epochs(state: &ClusterState) -> Vec<i32> {
    state.topic_by_id(ID).unwrap().partitions.iter().map(|it| it.leader_epoch.0 - EPOCH_LEAD).collect()
}

#[test]
fn late_settings_of_a_group_undo_neither_an_operator_nor_a_promotion() {
    let (mut state, closing) = (cluster(), Phase::Closing { is_failover: false });
    let order = |value: &str| {
        SortedMap::from_iter((!value.is_empty()).then(|| ("share.order".to_owned(), value.to_owned())))
    };
    let set = |from, to, is_final| MirrorCommand::FollowGroup {
        group: "g".into(),
        from: order(from),
        to: order(to),
        topic: ID,
        is_final,
    };
    let close = MirrorCommand::SetPhase { topics: vec![(ID, Phase::Copying, vec![0])], phase: closing };
    for (command, is_done) in [
        (create(), true),
        (follow(&[0]), true),
        (set("", "key", false), true),
        (set("", "none", false), false),
        (close, true),
        (set("key", "", false), false),
        (set("key", "none", true), true),
    ] {
        assert_eq!(mirror(&mut state, command.clone()).is_ok(), is_done, "{command:?}");
    }
    assert_eq!(state.group_configs().get("g"), Some(&order("none")));
}

#[test]
fn a_reversal_cuts_only_frozen_logs_whose_leaders_were_compared() {
    let (mut state, key) =
        (copying(), ringlog_base::TopicPartition { topic: ID, partition: PartitionIndex(0) });
    state.apply(&MetadataRecord::RemoveMirror { name: "m".into() });
    let head = MetadataRecord::TierHead { partition: key, head: Box::new(crate::TierHead::empty(9)) };
    state.apply(&head);
    let freeze =
        |state: &mut ClusterState| mirror(state, MirrorCommand::Freeze { topics: vec![ID], until_ms: 5 });
    let cut_at = |state: &mut ClusterState, freezes: i32, offset: i64| {
        let MirrorCommand::Create(new) = create() else { unreachable!() };
        let (cut, source_epoch) = (
            crate::Cut { epoch: LeaderEpoch(EPOCH_LEAD + 7 + freezes), offset },
            LeaderEpoch(2 * EPOCH_LEAD),
        );
        let partitions = vec![crate::PartitionToReverse { cut, shared_end: 4, source_epoch, source_end: 8 }];
        let topics =
            vec![crate::TopicToReverse { id: ID, skips_deleted: false, tombstones_after_ms: 1, partitions }];
        mirror(state, MirrorCommand::Reverse { mirror: new, topics, now_ms: 2 })
    };
    let reverse = |state: &mut ClusterState, freezes: i32| cut_at(state, freezes, 0);
    freeze(&mut state);
    mirror(&mut state, MirrorCommand::Thaw { due_ms: 5 });
    assert_eq!(reverse(&mut state, 1), ErrorCode::FencedLeaderEpoch, "producers may write again");
    freeze(&mut state);
    assert_eq!(reverse(&mut state, 1), ErrorCode::FencedLeaderEpoch, "producers may have written");
    assert_eq!(cut_at(&mut state, 2, 8), ErrorCode::FencedLeaderEpoch, "the head reaches beyond the cut");
    let mut kept = state.clone();
    assert_eq!(cut_at(&mut kept, 2, 9), ErrorCode::None);
    assert_eq!(kept.tier().head(key), Some(crate::TierHead::empty(9)));
    assert_eq!([reverse(&mut state, 2), reverse(&mut state, 2)], [ErrorCode::None; 2]);
    assert_eq!(state.mirror_scope("m").omissions, [crate::Omission::POSITIONS_PENDING]);
    assert_eq!(state.partition(key).unwrap().leader_epoch, LeaderEpoch(3 * EPOCH_LEAD));
    assert_eq!((state.tier().head(key), state.frozen().len()), (None, 0));
    state.apply(&head);
    assert_eq!(ClusterState::decode(state.encode()).as_ref(), Ok(&state), "a snapshot keeps a later head");
}

#[test]
fn a_mirror_that_loses_its_topics_to_a_reversal_stays_ended_until_it_is_reversed() {
    let mut state = copying();
    let (closing, promoted) = (Phase::Closing { is_failover: true }, Phase::Promoted { is_failover: true });
    for (now_ms, former, name) in [(1, "m", "back"), (2, "back", "m"), (3, "m", "back")] {
        for (from, phase) in [(Phase::Copying, closing), (closing, promoted)] {
            mirror(&mut state, MirrorCommand::SetPhase { topics: vec![(ID, from, vec![0])], phase });
        }
        let mut ended = Box::new(state.mirror(former).unwrap().clone());
        ended.retired.extend((former == "back").then(|| (TopicId([8; 16]), "deleted".into())));
        state.apply(&MetadataRecord::Mirror(ended));
        mirror(&mut state, MirrorCommand::Freeze { topics: vec![ID], until_ms: 5 });
        let MirrorCommand::Create(mut new) = create() else { unreachable!() };
        new.name = name.into();
        let epoch = LeaderEpoch(EPOCH_LEAD + epochs(&state)[0]);
        let cut = crate::Cut { epoch, offset: 0 };
        let partitions =
            vec![crate::PartitionToReverse { cut, shared_end: 0, source_epoch: epoch, source_end: 0 }];
        let topics =
            vec![crate::TopicToReverse { id: ID, skips_deleted: false, tombstones_after_ms: 1, partitions }];
        assert_eq!(
            mirror(&mut state, MirrorCommand::Reverse { mirror: new, topics, now_ms }),
            ErrorCode::None
        );
        assert!(state.has_mirror_ended(former) && !state.has_mirror_ended(name));
        assert!(state.mirror(name).unwrap().retired.is_empty());
    }
}

#[test]
fn leader_epochs_stay_far_above_those_of_the_source() {
    let mut state = copying();
    mirror(&mut state, follow(&[90, 3]));
    assert_eq!(epochs(&state), [7, 3]);
    mirror(&mut state, follow(&[60_000, 3]));
    assert_eq!(epochs(&state), [60_000, 3]);
    assert_eq!(mirror(&mut state, follow(&[i32::MAX - 1, 3])), ErrorCode::InvalidRequest);
}

#[test]
fn a_repeated_command_succeeds_and_changes_nothing() {
    let mut state = copying();
    let phase = Phase::Closing { is_failover: true };
    let close = MirrorCommand::SetPhase { topics: vec![(ID, Phase::Copying, vec![5])], phase };
    assert_eq!(mirror(&mut state, close.clone()), ErrorCode::None);
    for command in [create(), close] {
        assert_eq!(decide(&state, Command::Mirror(command)), (Vec::new(), CommandOutcome::Done));
    }
    let MirrorCommand::Create(mut namesake) = create() else { unreachable!() };
    namesake.rules.topics = "other".into();
    assert_eq!(mirror(&mut state, MirrorCommand::Create(namesake)), ErrorCode::InvalidRequest);
}

#[test]
fn a_topic_never_follows_its_source_again_once_the_copy_has_ended() {
    let (mut state, closing) = (copying(), Phase::Closing { is_failover: false });
    let add = || Command::AddPartitions { name: "t".into(), count: 2, assignment: None, validate_only: true };
    let mut set = |from, phase| {
        mirror(&mut state, MirrorCommand::SetPhase { topics: vec![(ID, from, vec![5])], phase })
    };
    assert_eq!(set(Phase::Paused, closing), ErrorCode::InvalidRequest, "the topic isn't paused");
    assert_eq!(set(Phase::Copying, Phase::Promoted { is_failover: false }), ErrorCode::InvalidRequest);
    assert_eq!(set(Phase::Copying, closing), ErrorCode::None);
    assert_eq!(set(closing, Phase::Copying), ErrorCode::InvalidRequest);
    assert_eq!(error_of(run(&mut state, add())), ErrorCode::PolicyViolation);
    assert_eq!(
        (mirror(&mut state, follow(&[7, 7])), epochs(&state)),
        (ErrorCode::TopicAlreadyExists, vec![8])
    );
    let phase = Phase::Promoted { is_failover: false };
    mirror(&mut state, MirrorCommand::SetPhase { topics: vec![(ID, closing, Vec::new())], phase });
    assert_eq!(error_of(run(&mut state, add())), ErrorCode::None);
    run(&mut state, Command::DeleteTopic { topic: ID });
    mirror(&mut state, MirrorCommand::ForgetDeletedTopics { applied: u32::MAX.into() });
    assert_eq!((mirror(&mut state, follow(&[7])), state.topic("t")), (ErrorCode::None, None));
}

#[test]
fn a_mirror_adopts_equal_acls_and_changes_none_after_its_end() {
    let acl = |(name, pattern): &(&str, _)| AclBinding {
        resource: ResourceType::Topic,
        pattern: *pattern,
        name: (*name).into(),
        principal: "User:a".into(),
        host: AclHost::parse("*".into()).unwrap(),
        operation: AclOperation::Write,
        permission: Permission::Allow,
    };
    let follow = |state: &mut ClusterState, source: &[_]| {
        mirror(
            state,
            MirrorCommand::FollowAcls { mirror: "m".into(), acls: source.iter().map(acl).collect() },
        );
        SortedSet::from_iter(state.acls().select(&AclFilter::default()).map(|it| it.name.to_string()))
    };
    let (mut state, literal) = (copying(), PatternType::Literal);
    run(&mut state, Command::CreateAcls { acls: vec![acl(&("u", literal)), acl(&("own", literal))] });
    assert_eq!(
        follow(&mut state, &[("t", literal), ("u", literal)]),
        ["own", "t", "u"].map(String::from).into()
    );
    assert_eq!(follow(&mut state, &[("t", literal)]), ["own", "t"].map(String::from).into());
    let (topics, phase) = (vec![(ID, Phase::Copying, vec![0])], Phase::Closing { is_failover: false });
    mirror(&mut state, MirrorCommand::SetPhase { topics, phase });
    assert_eq!(follow(&mut state, &[("*", literal)]), ["own", "t"].map(String::from).into());
}

#[test]
fn an_id_is_used_again_only_when_all_brokers_have_applied_its_deletion() {
    let mut state = copying();
    let delete = |deletes_topics| MirrorCommand::Delete { name: "m".into(), deletes_topics };
    assert_eq!(
        [delete(false), delete(true)].map(|it| mirror(&mut state, it)),
        [ErrorCode::InvalidRequest, ErrorCode::None]
    );
    mirror(&mut state, create());
    for (applied, error) in [(0, ErrorCode::BrokerNotAvailable), (u64::from(u32::MAX), ErrorCode::None)] {
        mirror(&mut state, MirrorCommand::ForgetDeletedTopics { applied });
        assert_eq!(mirror(&mut state, follow(&[7])), error);
    }
}

#[test]
fn after_an_upgrade_the_positions_count_as_not_copied() {
    let (mut state, version) = (copying(), crate::MetadataVersion::OLDEST);
    for record in decide(&state, Command::RaiseVersion { version, validate_only: false }).0 {
        state.apply(&record);
    }
    assert_eq!(state.mirror_scope("m").omissions, [crate::Omission::POSITIONS_PENDING]);
}
