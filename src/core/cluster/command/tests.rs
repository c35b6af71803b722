use super::*;
use crate::samples::{acl, check, delegation_token, mirror_commands, tier_commands};
use crate::{Endpoint, PartitionEntry};
use bytes::Bytes;
use ringlog_base::limits::STRING_BYTES_MAX;
use ringlog_metrics::condition::DemotionReason;
use ringlog_security::acl::{AclOperation, PatternFilter, Permission, ResourceType};
use ringlog_security::quota::{EntityName, EntityType, QuotaEntity, QuotaKey, QuotaRate};
use ringlog_security::sasl::ITERATIONS_MIN;
use ringlog_wire::{DecodeError, Reader, Writer};

fn configs() -> SortedMap<String, String> {
    SortedMap::from([("a".to_owned(), "1".to_owned()), ("b".to_owned(), String::new())])
}

fn new_topic() -> NewTopic {
    NewTopic {
        name: "t".into(),
        id: TopicId([7; 16]),
        partitions: 3,
        replication_factor: 2,
        assignment: SortedMap::from([(0, vec![NodeId(1), NodeId(2)]), (1, vec![])]),
        configs: configs(),
    }
}

fn registration(last_run: Option<LastRun>) -> Registration {
    Registration {
        id: NodeId(3),
        incarnation: [9; 16],
        endpoints: vec![Endpoint::plaintext("h".into(), 9092)],
        peer: "h:9192".into(),
        rack: last_run.map(|_| "r".into()),
        shards: 2,
        last_run,
    }
}

fn edits() -> Vec<(String, ConfigEdit)> {
    let (words, otherwise) = ("w".to_owned(), "o".to_owned());
    let edits = [
        ConfigEdit::Set("v".to_owned()),
        ConfigEdit::Remove,
        ConfigEdit::Append { words: words.clone(), otherwise: otherwise.clone() },
        ConfigEdit::Subtract { words, otherwise },
    ];
    edits.into_iter().map(|edit| ("name".to_owned(), edit)).collect()
}

fn credential() -> ScramCredential {
    let (mechanism, salt) = (ScramMechanism::Sha512, Bytes::from_static(b"salt"));
    ScramCredential::from_salted_password(mechanism, b"salted", salt, ITERATIONS_MIN)
}

#[expect(clippy::too_many_lines, reason = "one sample of each command")]
fn commands() -> Vec<Command> {
    let (topic, partition) = (TopicId([7; 16]), PartitionIndex(4));
    let change = IsrChange {
        partition: TopicPartition { topic, partition },
        leader_epoch: LeaderEpoch(5),
        partition_epoch: PartitionEpoch(6),
        isr: vec![(NodeId(1), BrokerEpoch(10)), (NodeId(2), BrokerEpoch(-1))],
    };
    let moves = [Some(vec![NodeId(1)]), None];
    let moves = moves.map(|replicas| Reassignment { topic: "t".into(), partition, replicas }).to_vec();
    let validate_only = true;
    let filter = AclFilter {
        resource: Some(ResourceType::Group),
        pattern: PatternFilter::Match,
        name: Some("g".into()),
        principal: Some("User:a".into()),
        host: Some("*".into()),
        operation: Some(AclOperation::All),
        permission: Some(Permission::Allow),
    };
    let demote = |demotion| Command::DemoteBroker { broker: NodeId(1), epoch: BrokerEpoch(2), demotion };
    let endpoints = vec![Endpoint { listener: "INSIDE".into(), host: "a".into(), port: 1 }];
    vec![
        Command::FoundCluster { history: HistoryId([9; 16]) },
        Command::RaiseVersion { version: MetadataVersion::V0_3, validate_only },
        demote(None),
        demote(Some(Demotion { reason: DemotionReason::Disk, can_follow: true })),
        Command::RemoveFollower { leader: NodeId(1), follower: NodeId(2) },
        Command::RegisterBroker(Registration { endpoints, ..registration(None) }),
        Command::CreateAcls { acls: vec![acl("a"), acl("b")] },
        Command::DeleteAcls { filters: vec![filter, AclFilter::default()] },
        Command::RegisterBroker(registration(None)),
        Command::RegisterBroker(registration(Some(LastRun::Complete(BrokerEpoch(4))))),
        Command::RegisterBroker(registration(Some(LastRun::Crashed(BrokerEpoch(0))))),
        Command::SetBrokerState {
            broker: NodeId(1),
            epoch: BrokerEpoch(2),
            fenced: true,
            shutting_down: false,
        },
        Command::UnregisterBroker { id: NodeId(2) },
        Command::AlterIsr { broker: NodeId(1), broker_epoch: BrokerEpoch(10), changes: vec![change] },
        Command::ElectLeaders { partitions: None, unclean: false },
        Command::ElectLeaders { partitions: Some(vec![("t".into(), partition)]), unclean: true },
        Command::BalanceLeaders,
        Command::HandOverLeaders,
        Command::Reassign { moves, factor_may_change: true },
        Command::CreateTopic { topic: new_topic(), validate_only },
        Command::DeleteTopic { topic },
        Command::AddPartitions { name: "t".into(), count: 7, assignment: None, validate_only },
        Command::AddPartitions { name: "t".into(), count: 7, assignment: Some(vec![vec![]]), validate_only },
        Command::SetConfigs { target: ConfigTarget::Topic(topic), configs: configs() },
        Command::EditConfigs { target: ConfigTarget::Brokers, edits: edits() },
        Command::EditConfigs { target: ConfigTarget::Broker(NodeId(1)), edits: vec![] },
        Command::EditConfigs { target: ConfigTarget::Group("g".into()), edits: vec![] },
        Command::AlterQuotas(QuotaChange {
            entity: QuotaEntity::default().with(EntityType::Ip, EntityName::Named("::1".into())),
            quotas: vec![(QuotaKey::ConnectionCreationRate, QuotaRate::new(2.0))],
        }),
        Command::AllocateProducerIds { count: 1000 },
        Command::AlterUser { name: "u".into(), change: CredentialChange::Set(credential()) },
        Command::AlterUser { name: "u".into(), change: CredentialChange::Remove(ScramMechanism::Sha256) },
        Command::CreateToken { token: delegation_token("t", "a"), users: vec![] },
        Command::CreateToken { token: delegation_token("t", "a"), users: vec![("a".into(), credential())] },
        Command::SetTokenExpiry { id: "t".into(), expires_ms: Some(7) },
        Command::SetTokenExpiry { id: "t".into(), expires_ms: None },
        Command::RemoveExpiredTokens { now_ms: 7 },
        Command::LeaveIsr {
            broker: NodeId(3),
            broker_epoch: BrokerEpoch(9),
            partitions: vec![TopicPartition { topic, partition }],
        },
        Command::DescribeQuorum,
        Command::AddVoter { id: NodeId(4), peer: "h:1".into(), directory: [3; 16], waits: true },
        Command::RemoveVoter { id: NodeId(4), directory: [0; 16] },
        Command::FenceBrokers { brokers: vec![(NodeId(1), BrokerEpoch(2)), (NodeId(3), BrokerEpoch(4))] },
        Command::YieldLeadership {
            leader: NodeId(1),
            successions: vec![Succession {
                partition: TopicPartition { topic, partition },
                leader_epoch: LeaderEpoch(2),
                successor: NodeId(3),
                successor_epoch: BrokerEpoch(4),
            }],
        },
        Command::RemoveDamagedReplica {
            broker: NodeId(3),
            broker_epoch: BrokerEpoch(9),
            partition: TopicPartition { topic, partition },
        },
    ]
}

fn outcomes() -> Vec<CommandOutcome> {
    let refusal = || CommandError::new(ErrorCode::InvalidRequest, "why");
    let elected = [Ok(false), Ok(true), Err(refusal())];
    let elected = elected
        .map(|result| ElectionResult { topic: "t".into(), partition: PartitionIndex(1), result })
        .to_vec();
    let entry = PartitionEntry::new(vec![NodeId(1), NodeId(2)], vec![NodeId(2)]);
    let topic = Topic { name: "t".into(), id: TopicId([7; 16]), configs: configs(), partitions: vec![entry] };
    let voter = QuorumReplicaInfo {
        id: NodeId(1),
        host: "h".into(),
        port: 1,
        directory: [8; 16],
        end: 9,
        heard_ms: -1,
        caught_up_ms: 77,
    };
    let quorum = QuorumInfo {
        leader: NodeId(1),
        term: 3,
        committed: 8,
        voters: vec![voter.clone()],
        observers: vec![QuorumReplicaInfo { id: NodeId(2), ..voter }],
    };
    vec![
        CommandOutcome::Done,
        CommandOutcome::Registered { epoch: BrokerEpoch(12) },
        CommandOutcome::Isr(vec![Ok(PartitionEpoch(4)), Err(ErrorCode::FencedLeaderEpoch)]),
        CommandOutcome::Elected(elected),
        CommandOutcome::Reassigned(vec![Ok(()), Err(refusal())]),
        CommandOutcome::Created(topic),
        CommandOutcome::ProducerIds { first: 1, count: 2 },
        CommandOutcome::Quorum(quorum),
        CommandOutcome::DeletedAcls(vec![vec![], vec![acl("a")]]),
        CommandOutcome::Refused(refusal()),
    ]
}

#[test]
fn commands_round_trip_and_every_truncation_is_refused() {
    let mut commands = commands();
    commands.extend(mirror_commands().into_iter().map(Command::Mirror));
    commands.extend(tier_commands().into_iter().map(Command::Tier));
    let author = crate::Author { user: "u".into(), host: "h".into() };
    commands.extend([
        Command::LimitReplicas { broker: NodeId(1), count: 2 },
        Command::LimitSchemas { broker: NodeId(1), bytes: 2 },
        Command::DeclareUsers { broker: NodeId(1), users: [("u".into(), true)].into() },
        Command::ForUser { author, command: Box::new(Command::BalanceLeaders) },
    ]);
    let hex = check(commands, Command::encode, Command::decode);
    assert!(hex == include_str!("../golden/commands.hex"), "earlier builds expect other bytes than:\n{hex}");
}

#[test]
fn outcomes_round_trip_and_every_truncation_is_refused() {
    let hex = check(outcomes(), CommandOutcome::encode, CommandOutcome::decode);
    assert!(hex == include_str!("../golden/outcomes.hex"), "earlier builds expect other bytes than:\n{hex}");
}

#[test]
fn a_list_with_a_false_length_allocates_no_memory() {
    let mut writer = Writer::new();
    writer.i8(7);
    writer.array_len(Some(1 << 30), true);
    let reader = &mut Reader::new(writer.into_pieces().concat().into());
    assert_eq!(Command::decode(reader), Err(DecodeError::Length));
}

#[test]
fn the_longest_error_message_can_be_encoded() {
    let refusal = CommandError::new(ErrorCode::InvalidRequest, "x".repeat(STRING_BYTES_MAX));
    check(vec![CommandOutcome::Refused(refusal)], CommandOutcome::encode, CommandOutcome::decode);
}
