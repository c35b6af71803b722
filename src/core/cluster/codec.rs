//! The layouts of metadata records, commands and outcomes (`ringlog_wire::layout`). The manifests in the object store use
//! the layouts of `Location` and `Summary` too.
//!
//! Fields are never reordered or removed. A new field needs a new code, and a record's new code needs a new
//! `MetadataVersion`. The bytes come from a disk or a socket, so the decoders don't trust them.

mod omissions;
mod security;

use crate::authors::{Author, Authored};
use crate::*;
use omissions::Worded;
use ringlog_base::{ClientTls, LeaderEpoch, NodeId, SortedMap, TopicPartition};
use ringlog_conf::Secret;
use ringlog_metrics::condition::DemotionReason;
use ringlog_registry::{Edit, Proposal};
use ringlog_wire::layout::{Absent, Codec, Decoded, Format};
use ringlog_wire::{DecodeError, Reader, Str, Writer, enums, structs, values};

struct Metadata;

impl Format for Metadata {
    type Code = i8;
    const DETACHES: bool = true;

    /// Memory grows with the bytes that are present, never with the claimed length.
    fn list<T: 'static>(r: &mut Reader, get: fn(&mut Reader) -> Decoded<T>) -> Decoded<Vec<T>> {
        let count = r.array_len(true)?.ok_or(DecodeError::Length)?;
        let mut list = Vec::new();
        for _ in 0..count {
            r.count(size_of::<T>())?;
            list.push(get(r)?);
        }
        Ok(list)
    }
}

/// Gives types the public methods `encode` and `decode`, so that other packages needn't know the format.
macro_rules! public_codecs {
    ($($type:ty),*) => {
        $(impl $type {
            pub fn encode(&self, w: &mut Writer) {
                Metadata::put(w, self);
            }

            /// Decodes what `encode` wrote.
            ///
            /// # Errors
            /// The bytes are malformed, or have a code that this build doesn't know.
            pub fn decode(r: &mut Reader) -> Decoded<Self> {
                Metadata::get(r)
            }
        })*
    };
}

public_codecs!(MetadataRecord, Command, CommandOutcome, Location, Summary);

enums! {
    Metadata;
    // The codes 1, 3 and 4 are retired.
    MetadataRecord {
        2 Topic { id, name, configs },
        5 TopicConfigs { topic, configs },
        6 BrokerConfigs { configs },
        7 RemoveTopic { topic },
        8 ProducerIds { next },
        9 NodeConfigs { id, configs },
        10 Broker { id, entry: OneListener } if OneListener::fits(&entry.endpoints),
        11 BrokerState { id, fenced, shutting_down },
        12 RemoveBroker { id },
        102 Partition { topic, entry: WithDeparted } if !entry.departed.is_empty(),
        103 PartitionChange { topic, partition, entry: WithDeparted } if !entry.departed.is_empty(),
        13 Partition { topic, entry } if entry.unclean_epoch.is_none() && entry.offline.is_empty(),
        14 PartitionChange { topic, partition, entry } if entry.unclean_epoch.is_none() && entry.offline.is_empty(),
        15 Voters { voters },
        16 GroupConfigs { group, configs },
        17 Broker { id, entry },
        18 Acl { acl },
        19 RemoveAcl { acl },
        20 UserCredential { name, credential },
        21 RemoveUserCredential { name, mechanism },
        22 ClientQuotas(change),
        23 Token(token),
        24 RemoveToken { id },
        40 Version(version),
        41 History(history),
        50 Partition { topic, entry: Unclean } if entry.offline.is_empty(),
        51 PartitionChange { topic, partition, entry: Unclean } if entry.offline.is_empty(),
        52 Partition { topic, entry: WithOffline },
        53 PartitionChange { topic, partition, entry: WithOffline },
        58 DirStamps { id, stamps },
        59 Losses { partition, losses },
        90 ReplicasMax { id, count },
        93 SchemasMax { id, bytes },
        91 Author { subject, author, amount },
        92 DeclaredUsers { id, users },
        100 StorageRequests { id, requests },
        101 Schemas(edit),
        60 Mirror(mirror),
        61 RemoveMirror { name },
        62 MirroredTopic { topic, entry },
        63 DeletedTopics(topics),
        64 MirrorScope { name, scope: Worded, is_coded: Absent } if !is_coded,
        86 MirrorScope { name, scope, is_coded: Implied },
        66 Frozen { topic, until_ms },
        67 Reversal { topic, entry },
        70 TierStatus(status),
        71 TierHead { partition, head },
    }
    Command {
        1 RegisterBroker(registration: OneListener) if OneListener::fits(&registration.endpoints),
        2 SetBrokerState { broker, epoch, fenced, shutting_down },
        3 UnregisterBroker { id },
        4 AlterIsr { broker, broker_epoch, changes },
        5 ElectLeaders { partitions, unclean },
        6 BalanceLeaders,
        7 Reassign { moves, factor_may_change },
        8 CreateTopic { topic, validate_only },
        9 DeleteTopic { topic },
        10 AddPartitions { name, count, assignment, validate_only },
        11 SetConfigs { target, configs },
        12 EditConfigs { target, edits },
        13 AllocateProducerIds { count },
        14 DescribeQuorum,
        15 AddVoter { id, peer, directory, waits },
        16 RemoveVoter { id, directory },
        17 RemoveDamagedReplica { broker, broker_epoch, partition },
        18 RegisterBroker(registration),
        19 / 1 CreateAcls { acls },
        19 / 2 DeleteAcls { filters },
        20 AlterUser { name, change },
        21 AlterQuotas(change),
        22 CreateToken { token, users: Absent } if users.is_empty(),
        23 SetTokenExpiry { id, expires_ms },
        24 RemoveExpiredTokens { now_ms },
        25 HandOverLeaders,
        40 FoundCluster { history },
        41 RaiseVersion { version, validate_only },
        50 FenceBrokers { brokers },
        51 YieldLeadership { leader, successions },
        52 DemoteBroker { broker, epoch, demotion: Nullable },
        53 RemoveFollower { leader, follower },
        70 LeaveIsr { broker, broker_epoch, partitions },
        71 CreateToken { token, users },
        72 ReportReplicas { broker, broker_epoch, replicas },
        77 StampDirs { broker, broker_epoch, stamps },
        78 NoteLoss { partition, loss },
        90 LimitReplicas { broker, count },
        93 LimitSchemas { broker, bytes },
        91 ForUser { author, command: Single },
        92 DeclareUsers { broker, users },
        100 Erase { broker, request },
        101 GiveUp { broker, tokens },
        102 Schemas(proposal),
        80 Mirror(command),
        81 Tier(command),
    }
    CommandOutcome {
        1 Done,
        2 Registered { epoch },
        3 Isr(results),
        4 Elected(results),
        5 Reassigned(results: ErrorLast),
        6 Created(topic),
        7 ProducerIds { first, count },
        9 Refused(error),
        10 Quorum(info),
        11 DeletedAcls(acls),
    }
    ReplicaHealth {
        0 Online,
        1 Offline,
        2 Lost,
    }
    Authored {
        1 Topic(id),
        2 GroupSettings(group),
        3 Letters(group),
    }
    ConfigTarget {
        1 Topic(id),
        2 Brokers,
        3 Broker(id),
        4 Group(name),
    }
    ConfigEdit {
        1 Set(value),
        2 Remove,
        3 Append { words, otherwise },
        4 Subtract { words, otherwise },
    }
    CredentialChange {
        1 Set(credential),
        2 Remove(mechanism),
    }
    MirrorCommand {
        1 Create(mirror),
        2 Update { name, source, rules },
        3 Delete { name, deletes_topics },
        4 Follow { mirror, topic, now_ms },
        5 FollowAcls { mirror, acls },
        40 FollowGroup { group, from, to, topic, is_final },
        6 SetPhase { topics, phase },
        7 Stop { partition, leader_epoch, reason: Long },
        8 Retry { topic },
        9 NoteTombstones { topic, after_ms },
        10 ForgetDeletedTopics { applied },
        20 Accept { mirror, subjects: Long },
        21 NoteOmissions { mirror, omissions: Worded, is_coded: Absent } if !is_coded,
        55 NoteOmissions { mirror, omissions, is_coded: Implied },
        30 Freeze { topics, until_ms },
        31 Thaw { due_ms },
        32 Reverse { mirror, topics, now_ms },
    }
    Phase {
        1 Copying,
        2 Paused,
        3 Promoting { until_ms, quiet_ms },
        4 Closing { is_failover: Absent } if !is_failover,
        5 Closing { is_failover: Implied },
        6 Promoted { is_failover: Absent } if !is_failover,
        7 Promoted { is_failover: Implied },
    }
    TierCommand {
        0 SetStatus { from, to },
        1 Commit { epoch, changes },
        2 DeleteRecords { partition, leader_epoch, before },
        3 BeginRestore { claim, brokers },
        4 RestoreTopic { topic, heads },
        5 RestoreSchemas(edits),
    }
}

structs! {
    Metadata;
    TopicPartition { topic, partition }
    Topic { name, id, configs, partitions }
    PartitionEntry {
        leader, leader_epoch, partition_epoch, replicas, isr, elr, last_known_elr, adding, removing, unclean_epoch: Absent, offline: Absent,
        departed: Absent
    }
    Endpoint { listener, host, port }
    BrokerEntry { epoch, incarnation, endpoints, peer, rack: Nullable, shards, fenced, shutting_down, resumed_epoch }
    BrokerEntry as OneListener {
        epoch, incarnation, endpoints: OneListener, peer, rack: Nullable, shards, fenced, shutting_down, resumed_epoch
    }
    VoterEntry { id, peer, is_voter }
    StorageRequests { erase, give_up }

    Registration { id, incarnation, endpoints, peer, rack: Nullable, shards, last_run }
    Registration as OneListener { id, incarnation, endpoints: OneListener, peer, rack: Nullable, shards, last_run }
    Succession { partition, leader_epoch, successor, successor_epoch }
    IsrChange { partition, leader_epoch, partition_epoch, isr }
    Reassignment { topic, partition, replicas }
    NewTopic { name, id, partitions, replication_factor, assignment, configs }
    CommandError { error, message }
    ElectionResult { topic, partition, result: ErrorLast }
    QuorumInfo { leader, term, committed, voters, observers }
    QuorumReplicaInfo { id, host, port, end, heard_ms, caught_up_ms, directory }

    Mirror { name, source_cluster: Long, source, rules, acls, retired }
    MirrorSource { bootstrap: Long, tls, login }
    ClientTls { trusted: Long, identity: Long, verifies_host }
    SourceLogin { mechanism: Long, user: Long, password: Long }
    MirrorRules {
        topics: Long, exclude_topics: Long, groups: Long, exclude_groups: Long, skip_deleted: Long, copies_acls,
        bytes_per_second, replication_factor
    }
    MirroredTopic { mirror, phase, skips_deleted, tombstones_after_ms, partitions }
    MirroredPartition { backlog_end, final_end, stop: Long }
    SourceTopic { name, id, replication_factor, configs, skips_deleted, partitions }

    Loss { epoch, end }
    Author { user, host }
    Cut { epoch, offset }
    Reversal { at_ms, partitions }
    ReversedPartition { shared_end, cuts }
    TopicToReverse { id, skips_deleted, tombstones_after_ms, partitions }
    PartitionToReverse { cut, shared_end, source_epoch, source_end }

    ObjectId { epoch, random }
    Location { object, position, len, crc }
    Summary { end, bytes, blocks, max_timestamp }
    TierHead { start, all, oldest, last_epoch, manifest, complete_ms, epoch_end, restorable_end }
    Claim { generation, random }
    TierStatus { claim, is_owner, epoch, saved_epoch, epoch_min, restore_brokers }
    TierChange { partition, leader_epoch, base, head }
}

/// A text that may be longer than a Kafka string, such as a list of certificates.
struct Long;
/// An option without a flag in front. A null or an empty name stands for `None`.
struct Nullable;
/// A flag that takes no byte, because the variant's code says that it is set.
struct Implied;
/// A result whose first byte is the value. The first number that is no value announces an error.
struct ErrorLast;
/// A partition that has had an unclean election.
struct Unclean;
/// A partition with offline replicas.
struct WithOffline;
/// `WithOffline`, and then the replicas that have left the ISR.
struct WithDeparted;
/// The command inside `ForUser`. Deeper nesting is refused, so no input can overflow the stack.
struct Single;

values! {
    Metadata;
    Box<Command> as Single: |w, it| Metadata::put(w, &**it), |r| match r.clone().i8()? {
        91 => Err(DecodeError::Value),
        _ => Metadata::get(r).map(Box::new),
    };
}

/// A broker whose only listener is `Endpoint::PLAINTEXT`. Logs of 0.3.0 have this shorter layout.
struct OneListener;

impl OneListener {
    fn fits(endpoints: &[Endpoint]) -> bool {
        matches!(endpoints, [only] if &*only.listener == Endpoint::PLAINTEXT)
    }
}

values! {
    Metadata;
    MetadataVersion:
        |w, it| w.i16(it.level()),
        |r| {
            let known = MetadataVersion::INITIAL..=MetadataVersion::NEWEST;
            Some(MetadataVersion(r.i16()?)).filter(|it| known.contains(it)).ok_or(DecodeError::Version)
        };
    Edit: |w, it| it.encode(w), |r| Edit::decode(r);
    Proposal: |w, it| it.encode(w), |r| Proposal::decode(r);
    HistoryId: |w, it| w.uuid(&it.0), |r| r.uuid().map(HistoryId);
    LastRun: |w, it| w.i64(it.to_number()), |r| r.i64().map(LastRun::from_number);
    SortedMap<String, String>: |w, it| put_map(w, it), |r| get_map(r);
    SortedMap<i32, Vec<NodeId>>: |w, it| put_map(w, it), |r| get_map(r);
    DeclaredUsers: |w, it| put_map(w, it), |r| get_map(r);
    bool as Implied: |_, _| (), |_| Ok(true);
    String as Long:
        |w, it| w.nullable_bytes(Some(it.as_bytes()), true),
        |r| String::from_utf8(r.bytes(true)?.to_vec()).map_err(|_| DecodeError::Value);
    Secret as Long:
        |w, it| w.nullable_bytes(Some(it.as_str().as_bytes()), true),
        |r| Long::get(r).and_then(|text: String| Secret::new(&text).ok_or(DecodeError::Value));
    Vec<String> as Long: |w, it| w.list(it, Long::put), |r| Metadata::list(r, Long::get);
    Option<String> as Long:
        |w, it| {
            w.bool(it.is_some());
            it.iter().for_each(|text| Long::put(w, text));
        },
        |r| r.bool()?.then(|| Long::get(r)).transpose();
    Option<Str> as Nullable:
        |w, it| w.nullable_string(it.as_deref(), true),
        |r| Ok(r.nullable_string(true)?.map(|text| text.detached()));
    Option<Demotion> as Nullable:
        |w, it| {
            w.string(it.map_or("", |it| it.reason.name()), true);
            w.bool(it.is_some_and(|it| it.can_follow));
        },
        |r| {
            let (reason, can_follow) = (DemotionReason::from_name(&r.string(true)?), r.bool()?);
            Ok(reason.map(|reason| Demotion { reason, can_follow }))
        };
    Vec<Endpoint> as OneListener:
        |w, it| {
            w.string(&it[0].host, true);
            w.u16(it[0].port);
        },
        |r| Ok(vec![Endpoint::plaintext(Metadata::get(r)?, r.u16()?)]);
    PartitionEntry as Unclean:
        |w, it| {
            Metadata::put(w, it);
            it.unclean_epoch.into_iter().for_each(|epoch| w.i32(epoch.0));
        },
        |r| {
            let entry = Metadata::get(r)?;
            Ok(PartitionEntry { unclean_epoch: Some(LeaderEpoch(r.i32()?)), ..entry })
        };
    PartitionEntry as WithOffline: |w, it| {
        Metadata::put(w, it);
        w.i32(it.unclean_epoch.map_or(-1, |epoch| epoch.0));
        Metadata::put(w, &it.offline);
    }, |r| {
        let (entry, unclean_epoch) = (Metadata::get(r)?, Some(LeaderEpoch(r.i32()?)).filter(|it| it.0 >= 0));
        Ok(PartitionEntry { unclean_epoch, offline: Metadata::get(r)?, ..entry })
    };
    PartitionEntry as WithDeparted: |w, it| {
        <WithOffline as Codec<PartitionEntry>>::put(w, it);
        Metadata::put(w, &it.departed);
    }, |r| {
        let entry: PartitionEntry = WithOffline::get(r)?;
        Ok(PartitionEntry { departed: Metadata::get(r)?, ..entry })
    };
    Vec<Result<(), CommandError>> as ErrorLast:
        |w, it| w.list(it, |w, result| Metadata::put(w, &result.clone().err())),
        |r| Metadata::list(r, |r| Ok(if r.bool()? { Err(Metadata::get(r)?) } else { Ok(()) }));
    Result<bool, CommandError> as ErrorLast:
        |w, it| match it {
            Ok(flag) => w.bool(*flag),
            Err(error) => {
                w.i8(2);
                Metadata::put(w, error);
            }
        },
        |r| match r.i8()? {
            flag @ (0 | 1) => Ok(Ok(flag == 1)),
            2 => Ok(Err(Metadata::get(r)?)),
            _ => Err(DecodeError::Value),
        };
}

fn put_map<K, V>(w: &mut Writer, map: &SortedMap<K, V>)
where
    Metadata: Codec<K> + Codec<V>,
{
    w.array_len(Some(map.len()), true);
    for (key, value) in map {
        Metadata::put(w, key);
        Metadata::put(w, value);
    }
}

fn get_map<K: Ord, V>(r: &mut Reader) -> Decoded<SortedMap<K, V>>
where
    Metadata: Codec<K> + Codec<V>,
{
    let count = r.array_len(true)?.ok_or(DecodeError::Length)?;
    let mut map = SortedMap::new();
    for _ in 0..count {
        r.count(size_of::<(K, V)>())?;
        map.insert(Metadata::get(r)?, Metadata::get(r)?);
    }
    Ok(map)
}
