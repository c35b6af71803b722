//! Tests of single decisions of the active controller.

use super::*;
use crate::configs::ConfigEdit;
use crate::{Endpoint, NewTopic, Registration};
use ringlog_base::{BrokerEpoch, LeaderEpoch, NodeId, TopicId};

mod cases;
mod mirrors;
mod tier;

/// A cluster of one standalone node.
fn cluster() -> ClusterState {
    let mut state = ClusterState::new("c");
    run(&mut state, Command::RegisterBroker(broker(1, 1)));
    state
}

/// The registration of a standalone node.
fn broker(id: i32, incarnation: u8) -> Registration {
    Registration {
        id: NodeId(id),
        incarnation: [incarnation; 16],
        endpoints: vec![Endpoint::plaintext("h".into(), 9092)],
        peer: "".into(),
        rack: None,
        shards: 1,
        last_run: None,
    }
}

fn run(state: &mut ClusterState, command: Command) -> CommandOutcome {
    let (records, outcome) = decide(state, command);
    records.iter().for_each(|record| state.apply(record));
    outcome
}

fn topic(name: &str) -> NewTopic {
    NewTopic {
        name: name.into(),
        id: TopicId([u8::try_from(name.len()).unwrap_or(255); 16]),
        partitions: 2,
        replication_factor: 1,
        assignment: SortedMap::new(),
        configs: SortedMap::new(),
    }
}

/// The error of a rejected command.
fn error_of(outcome: CommandOutcome) -> ErrorCode {
    match outcome {
        CommandOutcome::Refused(refusal) => refusal.error,
        _ => ErrorCode::None,
    }
}

fn create_code(state: &mut ClusterState, topic: NewTopic) -> ErrorCode {
    error_of(run(state, Command::CreateTopic { topic, validate_only: false }))
}

#[test]
fn topic_creation_follows_kafkas_rules() {
    let mut state = cluster();
    assert_eq!(create_code(&mut state, topic("a.b")), ErrorCode::None);
    let namesake = NewTopic { id: TopicId([77; 16]), ..topic("a.b") };
    assert_eq!(create_code(&mut state, namesake), ErrorCode::TopicAlreadyExists);
    assert_eq!(create_code(&mut state, topic("a_b")), ErrorCode::InvalidTopicException);
    assert_eq!(create_code(&mut state, topic("a/b")), ErrorCode::InvalidTopicException);
    let none = NewTopic { partitions: 0, ..topic("p0") };
    assert_eq!(create_code(&mut state, none), ErrorCode::InvalidPartitions);
    let many = NewTopic { replication_factor: 9, ..topic("rf") };
    assert_eq!(create_code(&mut state, many), ErrorCode::InvalidReplicationFactor);
    let zero = NewTopic { replication_factor: 0, ..topic("rf0") };
    assert_eq!(create_code(&mut state, zero), ErrorCode::InvalidReplicationFactor);
}

#[test]
fn a_repeated_command_finds_the_topic_that_it_has_created() {
    let (mut state, command) = (cluster(), Command::CreateTopic { topic: topic("t"), validate_only: false });
    let created = run(&mut state, command.clone());
    assert_eq!(decide(&state, command), (Vec::new(), created));
}

#[test]
fn manual_assignments_are_checked() {
    let mut state = cluster();
    let manual = |lists: &[(i32, &[i32])]| NewTopic {
        partitions: -1,
        replication_factor: -1,
        assignment: lists.iter().map(|(p, ids)| (*p, ids.iter().map(|id| NodeId(*id)).collect())).collect(),
        ..topic("manual")
    };
    let includes = "The manual partition assignment includes";
    for (bad, why) in [
        (&[(1, &[1][..])][..], "partitions should be a consecutive 0-based integer sequence".to_owned()),
        (&[(0, &[])], format!("{includes} an empty replica list.")),
        (&[(0, &[1, 1])], format!("{includes} the broker 1 more than once.")),
        (&[(0, &[7])], format!("{includes} broker 7, but no such broker is registered.")),
    ] {
        let create = Command::CreateTopic { topic: manual(bad), validate_only: false };
        let refused = CommandOutcome::Refused(CommandError::new(ErrorCode::InvalidReplicaAssignment, why));
        assert_eq!(run(&mut state, create), refused, "{bad:?}");
    }
    let both = NewTopic { partitions: 1, ..manual(&[(0, &[1])]) };
    assert_eq!(create_code(&mut state, both), ErrorCode::InvalidRequest);
    assert_eq!(create_code(&mut state, manual(&[(0, &[1]), (1, &[1])])), ErrorCode::None);
}

#[test]
fn validate_only_changes_nothing() {
    let mut state = cluster();
    let before = state.clone();
    let outcome = run(&mut state, Command::CreateTopic { topic: topic("t"), validate_only: true });
    assert!(matches!(outcome, CommandOutcome::Created(topic) if topic.partitions.len() == 2));
    assert_eq!(state, before);
}

#[test]
fn partitions_only_grow() {
    let mut state = cluster();
    create_code(&mut state, topic("t"));
    let add =
        |count| Command::AddPartitions { name: "t".into(), count, assignment: None, validate_only: false };
    for count in [0, 1, 2] {
        assert_eq!(error_of(run(&mut state, add(count))), ErrorCode::InvalidPartitions);
    }
    assert_eq!(run(&mut state, add(5)), CommandOutcome::Done);
    assert_eq!(state.topic("t").unwrap().partitions.len(), 5);
}

#[test]
fn a_restart_raises_the_leader_epoch_and_producer_ids_are_unique() {
    let mut state = cluster();
    create_code(&mut state, topic("t"));
    let again = run(&mut state, Command::RegisterBroker(broker(1, 1)));
    assert_eq!(again, CommandOutcome::Registered { epoch: BrokerEpoch(1) }, "a retry gets the same epoch");
    assert_eq!(state.topic("t").unwrap().partitions[0].leader_epoch, LeaderEpoch(0));
    run(&mut state, Command::RegisterBroker(broker(1, 2)));
    assert_eq!(state.topic("t").unwrap().partitions[0].leader_epoch, LeaderEpoch(1));
    let ids = Command::AllocateProducerIds { count: 1000 };
    let CommandOutcome::ProducerIds { first, count: 1000 } = run(&mut state, ids.clone()) else {
        panic!("no block")
    };
    assert!(OWN_PRODUCER_IDS.contains(&first));
    assert_eq!(run(&mut state, ids), CommandOutcome::ProducerIds { first: first + 1000, count: 1000 });
}

#[test]
fn config_changes_accumulate() {
    let mut state = cluster();
    create_code(&mut state, topic("t"));
    let target = ConfigTarget::Topic(state.topic("t").unwrap().id);
    let set = |name: &str, value: &str| Command::EditConfigs {
        target: target.clone(),
        edits: vec![(name.to_owned(), ConfigEdit::Set(value.to_owned()))],
    };
    assert_eq!(run(&mut state, set("a", "1")), CommandOutcome::Done);
    assert_eq!(run(&mut state, set("b", "2")), CommandOutcome::Done);
    let both = SortedMap::from([("a".to_owned(), "1".to_owned()), ("b".to_owned(), "2".to_owned())]);
    assert_eq!(state.topic("t").unwrap().configs, both);
    assert_eq!(decide(&state, set("b", "2")), (vec![], CommandOutcome::Done), "no change, no record");
    let gone = ConfigTarget::Topic(TopicId([9; 16]));
    let outcome = run(&mut state, Command::SetConfigs { target: gone, configs: SortedMap::new() });
    assert_eq!(error_of(outcome), ErrorCode::UnknownTopicOrPartition);
}

#[test]
fn a_snapshot_contains_the_whole_state() {
    let mut state = cluster();
    create_code(&mut state, topic("t"));
    run(&mut state, Command::AllocateProducerIds { count: 1000 });
    let configs = SortedMap::from([("k".to_owned(), "v".to_owned())]);
    run(&mut state, Command::SetConfigs { target: ConfigTarget::Brokers, configs: configs.clone() });
    run(&mut state, Command::SetConfigs { target: ConfigTarget::Broker(NodeId(1)), configs });
    assert_eq!(ClusterState::decode(state.encode()), Ok(state.clone()));
    let id = state.topic("t").unwrap().id;
    assert_eq!(run(&mut state, Command::DeleteTopic { topic: id }), CommandOutcome::Done);
    assert_eq!(ClusterState::decode(state.encode()), Ok(state));
}
