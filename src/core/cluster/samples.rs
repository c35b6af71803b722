//! Values for tests. Fields of the same type have different values, so that the golden bytes fix their order.

use crate::*;
use bytes::Bytes;
use ringlog_base::{ClientTls, LeaderEpoch, PartitionIndex, SortedMap, TopicId, TopicPartition};
use ringlog_conf::Secret;
use ringlog_security::Principal;
use ringlog_security::acl::{AclBinding, AclHost, AclOperation, PatternType, Permission, ResourceType};
use ringlog_security::delegation::{DelegationToken, TokenKeys};
use ringlog_security::sasl::{ITERATIONS_MIN, ScramCredential, ScramMechanism};
use ringlog_wire::{DecodeError, Reader, Writer};

const TOPIC: TopicId = TopicId([7; 16]);
const PARTITION: TopicPartition = TopicPartition { topic: TOPIC, partition: PartitionIndex(30) };
const LOCATION: Location =
    Location { object: ObjectId { epoch: 1, random: u64::MAX }, position: 2, len: 3, crc: 4 };
const CLAIM: Claim = Claim { generation: 1, random: 2 };
const STATUS: TierStatus = TierStatus {
    claim: Some(CLAIM),
    is_owner: true,
    epoch: 3,
    saved_epoch: 4,
    epoch_min: 5,
    restore_brokers: 6,
};
const HEAD: TierHead = TierHead {
    start: 5,
    all: Summary { end: 6, bytes: 7, blocks: 8, max_timestamp: 9 },
    oldest: Summary { end: 10, bytes: 11, blocks: 12, max_timestamp: 13 },
    last_epoch: LeaderEpoch(14),
    manifest: Some(LOCATION),
    complete_ms: 15,
    epoch_end: 16,
    restorable_end: 17,
};

/// Checks that the values round-trip and that every truncation is refused. Returns a line of hex digits for each value.
pub(crate) fn check<T: PartialEq + std::fmt::Debug>(
    values: Vec<T>,
    encode: fn(&T, &mut Writer),
    decode: fn(&mut Reader) -> Result<T, DecodeError>,
) -> String {
    let mut lines = String::new();
    for value in values {
        let mut writer = Writer::new();
        encode(&value, &mut writer);
        let bytes: Bytes = writer.into_pieces().concat().into();
        lines.extend(bytes.iter().map(|byte| format!("{byte:02x}")));
        lines.push('\n');
        let mut reader = Reader::new(bytes.clone());
        assert_eq!(decode(&mut reader), Ok(value));
        assert_eq!(reader.finish(), Ok(()));
        for end in 0..bytes.len() {
            assert!(decode(&mut Reader::new(bytes.slice(..end))).is_err());
        }
    }
    assert!(decode(&mut Reader::new(Bytes::from_static(&[99]))).is_err(), "an unknown type");
    lines
}

pub(crate) fn delegation_token(id: &str, requester: &str) -> DelegationToken {
    let credential = |mechanism| {
        let salt = Bytes::from_static(b"salt");
        (mechanism, ScramCredential::from_salted_password(mechanism, b"salted", salt, ITERATIONS_MIN))
    };
    DelegationToken {
        id: id.into(),
        owner: Principal::user("owner"),
        requester: Principal::user(requester),
        renewers: vec![Principal::user("a"), Principal::user("b")],
        issued_ms: 1000,
        expires_ms: 2000,
        max_ms: 3000,
        keys: TokenKeys {
            digest: Bytes::from_static(b"digest"),
            credentials: SortedMap::from(ScramMechanism::ALL.map(credential)),
        },
    }
}

pub(crate) fn acl(name: &str) -> AclBinding {
    AclBinding {
        resource: ResourceType::Topic,
        pattern: PatternType::Prefixed,
        name: name.into(),
        principal: "User:a".into(),
        host: AclHost::parse("10.0.0.0/8".into()).expect("it is valid"),
        operation: AclOperation::Write,
        permission: Permission::Deny,
    }
}

const CUT: Cut = Cut { epoch: LeaderEpoch(1), offset: 2 };

fn omissions() -> Vec<Omission> {
    vec![Omission { subject: OmittedSubject::Other("s".into()), cause: OmissionCause::Reported("w".into()) }]
}

fn mirror() -> Box<Mirror> {
    let password = Secret::new("p").unwrap();
    Box::new(Mirror {
        name: "m".into(),
        source_cluster: "c".into(),
        source: MirrorSource {
            bootstrap: vec!["h:1".into()],
            tls: Some(ClientTls { trusted: "t".into(), identity: "i".into(), verifies_host: true }),
            login: Some(SourceLogin { mechanism: "PLAIN".into(), user: "u".into(), password }),
        },
        rules: MirrorRules {
            topics: "1".into(),
            exclude_topics: "2".into(),
            groups: "3".into(),
            exclude_groups: "4".into(),
            skip_deleted: "5".into(),
            copies_acls: true,
            bytes_per_second: 6,
            replication_factor: 7,
        },
        acls: vec![acl("a")],
        retired: vec![(TOPIC, "r".into())],
    })
}

pub(crate) fn mirror_and_tier_records() -> Vec<MetadataRecord> {
    let entry = MirroredTopic {
        mirror: "m".into(),
        phase: Phase::Paused,
        skips_deleted: true,
        tombstones_after_ms: 3,
        partitions: vec![MirroredPartition { backlog_end: 4, final_end: 5, stop: Some("why".into()) }],
    };
    vec![
        MetadataRecord::Mirror(mirror()),
        MetadataRecord::RemoveMirror { name: "m".into() },
        MetadataRecord::MirrorScope {
            name: "m".into(),
            scope: Box::new(MirrorScope {
                omissions: omissions(),
                accepted: vec!["a".into()],
                expects_topics: true,
            }),
            is_coded: false,
        },
        MetadataRecord::MirroredTopic { topic: TOPIC, entry },
        MetadataRecord::DeletedTopics(vec![(TOPIC, 1)]),
        MetadataRecord::Frozen { topic: TOPIC, until_ms: Some(1) },
        MetadataRecord::Reversal {
            topic: TOPIC,
            entry: Reversal {
                at_ms: 3,
                partitions: vec![ReversedPartition { shared_end: 4, cuts: vec![CUT] }],
            },
        },
        MetadataRecord::TierStatus(STATUS),
        MetadataRecord::TierHead { partition: PARTITION, head: Box::new(HEAD) },
    ]
}

pub(crate) fn mirror_commands() -> Vec<MirrorCommand> {
    let Mirror { source, rules, .. } = *mirror();
    let topic = SourceTopic {
        name: "t".into(),
        id: TOPIC,
        replication_factor: 2,
        configs: SortedMap::from([("k".into(), "v".into())]),
        skips_deleted: true,
        partitions: vec![(LeaderEpoch(3), 4)],
    };
    let partitions =
        vec![PartitionToReverse { cut: CUT, shared_end: 3, source_epoch: LeaderEpoch(4), source_end: 5 }];
    let reversed = TopicToReverse { id: TOPIC, skips_deleted: true, tombstones_after_ms: 6, partitions };
    let set_phase = |from, phase| MirrorCommand::SetPhase { topics: vec![(TOPIC, from, vec![9])], phase };
    vec![
        MirrorCommand::Create(mirror()),
        MirrorCommand::Update { name: "m".into(), source: Some(source.into()), rules: rules.into() },
        MirrorCommand::Delete { name: "m".into(), deletes_topics: true },
        MirrorCommand::Follow { mirror: "m".into(), topic: topic.into(), now_ms: 5 },
        MirrorCommand::FollowAcls { mirror: "m".into(), acls: vec![acl("a")] },
        MirrorCommand::FollowGroup {
            group: "g".into(),
            from: SortedMap::new(),
            to: SortedMap::from([("k".into(), "v".into())]),
            topic: TOPIC,
            is_final: true,
        },
        set_phase(Phase::Copying, Phase::Promoting { until_ms: 1, quiet_ms: 2 }),
        set_phase(Phase::Closing { is_failover: false }, Phase::Promoted { is_failover: false }),
        set_phase(Phase::Closing { is_failover: true }, Phase::Promoted { is_failover: true }),
        MirrorCommand::Stop { partition: PARTITION, leader_epoch: LeaderEpoch(1), reason: "why".into() },
        MirrorCommand::Freeze { topics: vec![TOPIC], until_ms: 1 },
        MirrorCommand::Thaw { due_ms: 1 },
        MirrorCommand::Reverse { mirror: mirror(), topics: vec![reversed], now_ms: 7 },
        MirrorCommand::Retry { topic: TOPIC },
        MirrorCommand::Accept { mirror: "m".into(), subjects: vec!["a".into()] },
        MirrorCommand::NoteOmissions { mirror: "m".into(), omissions: omissions(), is_coded: false },
        MirrorCommand::NoteTombstones { topic: TOPIC, after_ms: 1 },
        MirrorCommand::ForgetDeletedTopics { applied: 1 },
    ]
}

pub(crate) fn tier_commands() -> Vec<TierCommand> {
    let (partition, leader_epoch) = (PARTITION, LeaderEpoch(31));
    let change = TierChange { partition, leader_epoch, base: Some(LOCATION), head: HEAD };
    let topic = Topic { name: "t".into(), id: TOPIC, configs: SortedMap::new(), partitions: vec![] };
    vec![
        TierCommand::SetStatus { from: TierStatus { claim: None, ..STATUS }, to: STATUS },
        TierCommand::Commit { epoch: 32, changes: vec![change] },
        TierCommand::DeleteRecords { partition, leader_epoch, before: 1 },
        TierCommand::BeginRestore { claim: CLAIM, brokers: 3 },
        TierCommand::RestoreTopic { topic, heads: vec![None, Some(HEAD)] },
    ]
}
