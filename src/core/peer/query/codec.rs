//! The encoding of queries and answers: a version, a code for the kind, and the fields in flexible primitives.
//!
//! Every structure ends with tagged fields, so a later build can add a field or a kind within the version. Any other
//! change of the lists in this file needs a new version.

use super::{
    Answer, ApiUse, BusyTopic, ClientUse, NodeConditions, PartitionUse, Query, ReadPosition, SlowRequestText,
    TopicUse,
};
use bytes::Bytes;
use ringlog_base::TopicPartition;
use ringlog_group::CommittedOffset;
use ringlog_group::rebalance_history::{PartitionMove, Rebalance, RebalanceCause, RebalanceReason};
use ringlog_metrics::activity::{
    ApiActivity, ClientActivity, DiskSpace, ShardActivity, StageActivity, TopicActivity,
};
use ringlog_metrics::condition::{
    Condition, ConnectionLimit, DemotionReason, DirUsage, PartitionNames, StoreWork,
};
use ringlog_metrics::dirs::DirState;
use ringlog_metrics::history::{Event, EventKind};
use ringlog_metrics::incidents::{ErrorDetail, Incident, IncidentKind};
use ringlog_metrics::lag::Lag;
use ringlog_metrics::layout::{
    Broker, Layout, LogPosition, Partition, ReadProgress, Topic, TransactionalWriter,
};
use ringlog_metrics::recent_lines::LoggedLine;
use ringlog_metrics::shares::{LetterProblem, RecentDeliveries, ShareCounts, ShareProgress, ShareStatus};
use ringlog_wire::collections::array;
use ringlog_wire::layout::{Absent, Codec, Format};
use ringlog_wire::{DecodeError, Reader, Writer, enums, structs, values};
use std::time::Duration;

const VERSION: i16 = 1;

/// The tag of the query in a request, and of the answers in a reply.
const BODY_TAG: u32 = 0;

/// An encoded answer for another broker. The answering shard encodes it and the asking thread decodes it, so the shards
/// in between only forward bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodedAnswer(pub Bytes);

impl Answer {
    #[must_use]
    pub fn encode(&self) -> EncodedAnswer {
        EncodedAnswer(encode(self).into())
    }
}

impl EncodedAnswer {
    /// The answer, or `Answer::Unknown` if this build can't read it.
    #[must_use]
    pub fn decode(&self) -> Answer {
        decode(self.0.clone()).unwrap_or(Answer::Unknown)
    }
}

fn encode<T>(value: &T) -> Vec<u8>
where
    Queries: Codec<T>,
{
    let mut w = Writer::new();
    w.i16(VERSION);
    Queries::put(&mut w, value);
    w.no_tagged_fields();
    w.into_pieces().concat()
}

fn decode<T>(bytes: Bytes) -> Result<T, DecodeError>
where
    Queries: Codec<T>,
{
    let mut r = Reader::for_request(bytes);
    if r.i16()? != VERSION {
        return Err(DecodeError::Version);
    }
    let value = Queries::get(&mut r)?;
    r.skip_tagged_fields()?;
    r.finish().map(|()| value)
}

/// Encodes the body of a request.
pub(crate) fn put_query(w: &mut Writer, query: &Query) {
    put_body(w, &encode(query));
}

/// Decodes the body of a request. A query that this build can't read is no error, because an error ends the connection.
pub(crate) fn read_query(r: &mut Reader) -> Result<Query, DecodeError> {
    Ok(decode(read_body(r)?).unwrap_or(Query::Unknown))
}

/// Encodes the body of a reply.
pub(crate) fn put_answers(w: &mut Writer, answers: &[EncodedAnswer]) {
    let mut body = Writer::new();
    body.array_len(Some(answers.len()), true);
    answers.iter().for_each(|answer| body.nullable_bytes(Some(&answer.0), true));
    put_body(w, &body.into_pieces().concat());
}

/// Decodes the body of a reply.
pub(crate) fn read_answers(r: &mut Reader) -> Result<Vec<EncodedAnswer>, DecodeError> {
    array(&mut Reader::for_request(read_body(r)?), true, |r| r.bytes(true).map(EncodedAnswer))
}

/// Writes an empty text, then the body as a tagged field.
fn put_body(w: &mut Writer, body: &[u8]) {
    w.nullable_bytes(Some(&[]), true);
    w.uvarint(1);
    w.uvarint(BODY_TAG);
    w.uvarint(u32::try_from(body.len()).expect("a frame is below 2 GiB"));
    w.raw(body);
}

/// Reads the body that `put_body` wrote.
fn read_body(r: &mut Reader) -> Result<Bytes, DecodeError> {
    r.bytes(true)?;
    let mut body = None;
    r.tagged_fields(|tag, r| {
        if tag == BODY_TAG {
            body = Some(r.take(r.remaining())?);
        }
        Ok(tag == BODY_TAG)
    })?;
    body.ok_or(DecodeError::Value)
}

struct Queries;

impl Format for Queries {
    type Code = i16;
    const HAS_TAGS: bool = true;
}

enums! {
    Queries;
    Query {
        0 Unknown,
        4 SlowRequests,
        6 Apis,
        7 Clients { after },
        8 Partitions { after },
        9 Rebalances { group },
        10 CommittedOffsets { group, skip },
        12 Activity,
        13 Conditions,
        14 Layout { skip },
        15 Progress { skip },
        16 Positions(positions),
        20 Writers(ids),
        30 FetchOffsets(readers),
        21 LastWords { node, why },
        22 Shares { skip },
        31 BusyTopics { after },
        32 Topics { after },
    }
    Answer {
        0 Unknown,
        1 NotYet,
        2 Nothing,
        4 SlowRequests(list),
        6 Apis(list),
        7 Clients(list),
        8 Partitions(list),
        9 Rebalances { now_ms, list },
        10 CommittedOffsets(list),
        12 Activity(activity),
        13 Conditions(conditions),
        14 Layout(layout),
        15 Progress(list),
        16 Positions(list),
        20 Writers(list),
        30 FetchOffsets(list),
        22 Shares(list),
        31 BusyTopics { source, list },
        32 Topics(list),
    }
    LetterProblem {
        0 NoTopic { topic },
        1 NotEnabled { topic },
        2 Refused { topic, error },
        3 Other { why },
    }
    Condition {
        0 NoController { silent },
        1 NotRegistered { why },
        2 Starting,
        3 Stopping,
        4 Fenced,
        5 Maintenance,
        6 PortClosed { broker, address },
        7 Unreachable { node, for_ms, why },
        8 Leaderless(partitions),
        9 CatchingUp(partitions),
        10 FollowerBehind { broker, records },
        11 Disk { dir, total_bytes, free_bytes },
        12 NoRoom { partitions },
        13 DiskFailed,
        14 DiskHangs,
        15 SlowFlushes { mean_ms },
        17 DamageFound,
        18 LogDamaged { partition },
        19 RecordsLost { partition, from, upto },
        20 CompactionStopped { logs },
        21 ConnectionsLimited { limit, open, top_client, top_open },
        22 MemoryFull { pool, limit_bytes },
        23 Certificate { listener, file, end_s, left_s },
        24 NoValidCertificate,
        25 Incident(incident),
        26 OpenTransaction { id, open_ms, timeout_ms, partitions },
        27 StableOffsetStuck { topic, partition, offset },
        28 RestlessGroup { group, rebalances, client, reason, caused },
        29 LongRebalance { group, for_ms },
        30 Clock { wall_ms, jump_ms, jump_ago_ms },
        81 ExpiryDelayed { by_ms },
        31 Version(version),
        32 JournalSpace { dead_bytes, spare_bytes },
        40 CertificateLifetime { listener, seconds },
        41 Event(event),
        42 Logged(line),
        43 Caller { node, started_ms, host, span_ms, ago_ms },
        44 Inodes { total, free },
        45 DirUnusable { dir, why },
        46 Starved { percent },
        47 Setting { name, value },
        48 RoundTrip { node, ms, span_ms },
        50 Demoted { broker, reason },
        51 FetchesStuck { leader },
        52 NotReached,
        53 FollowerSlow { broker, took_ms, span_ms },
        54 MirrorFault { mirror, subject, why, is_stop },
        55 MirrorLag { mirror, records, lag_ms },
        56 GroupNotReady { group, why },
        57 StoreFails { work, why },
        58 UploadBehind { partition, lag_ms, open_offset },
        59 Restoring { brokers },
        60 StoreUse { local_bytes, remote_bytes, lag_ms, requests, errors },
        61 FilesMissing { token, files, losses, logs, offline, offsets },
        62 Erasure { shards, request, is_done, bytes_left, kept },
        70 MirrorThrottled { mirror, rate },
        71 LogDir { dir, state, why, is_cordoned, usage },
        72 ReplicasOffline(partitions),
    }
    DirState {
        0 Online,
        1 Hung,
        2 Offline,
    }
    StoreWork {
        0 Upload,
        1 Download,
        2 Snapshot,
        3 Sweep,
        4 Restore,
    }
    DemotionReason {
        0 Disk,
        1 Network,
        2 Stalls,
    }
    EventKind {
        0 Restarted,
        1 RestartedUnclean,
        2 Registered,
        3 Fenced,
        4 Stalled,
        5 Failed,
        6 Elected,
    }
    ConnectionLimit {
        0 Resources { files_max },
        1 PerAddress,
        2 Configured,
    }
    IncidentKind {
        0 Denied,
        1 LoginFailed,
        2 TlsFailed,
        3 BadRequest,
        4 Disconnected,
        5 Rejected,
        6 Throttled,
        7 ReplicationThrottled,
        8 OnlyLogMissing,
        9 AllReplicasCrashed,
        10 UncleanElection,
        20 Failed,
        21 NewProducer,
        22 ExpiredOnArrival,
        23 PeerUnreachable,
        24 PeerRejected,
        25 PeerInterrupted,
        26 CallerRefused,
        27 NewConnection,
        28 TransactionTimedOut,
    }
    RebalanceReason {
        0 Joined,
        1 Rejoined,
        2 SubscriptionChanged,
        3 Left,
        4 SessionTimedOut,
        5 RebalanceTimedOut,
        6 TopicsChanged,
        7 ProtocolChanged,
        8 TooManyMembers,
        9 WarmedUp,
    }
}

structs! {
    Queries;
    TopicPartition { topic, partition }
    PartitionNames { count, first }
    DirUsage { replicas, record_bytes, dead_bytes, spare_bytes, busy_percent, written_bytes_per_second, read_bytes_per_second }
    Incident { kind, client, host, what, resource, name, count, span_ms, ago_ms, paused_ms, rate; detail }
    ErrorDetail { group, transactional_id, partition, offset, message }
    Event { kind, node, ago_ms, lasted_ms, detail }
    LoggedLine { is_error, module, place, text, count, span_ms, ago_ms, is_followed }
    TransactionalWriter { id, idle_ms, pause_max_ms, is_connected }
    Layout { cluster, node, brokers, voters, topics }
    Broker { id, addresses, is_active }
    Topic { name, min_in_sync, partitions, cleanup: Absent, retention_ms: Absent, retention_bytes: Absent }
    Partition { index, leader, replicas, in_sync, eligible, adding, bytes }
    ReadProgress {
        group, topic, partition, committed, reader, has_members, settled_ms, standing_ms, interval_ms, read_rate;
        client
    }
    ShareStatus {
        group, topic, partition, has_members, is_paused, progress, counts, oldest_ms, retention_percent, waiting,
        standing_ms, expired_ago_ms, invalid_headers, letter_problem, scan_problem; recent
    }
    RecentDeliveries { accepted, redelivered, timed_out, dead_letters, given_up, lock_ms, deliveries_max }
    ShareProgress { start, lag, locks, delayed, blocked, dead, is_full; parked, is_lag_estimate }
    ShareCounts { delivered, redelivered, accepted, timed_out, dead_letters, given_up, expired }
    LogPosition { start, stable, end, waited_ms, write_rate; lag }
    Lag { records, ready, is_estimate, age_ms, is_age_known, is_counting }
    SlowRequestText { time, description }
    ApiUse { api, requests, errors }
    ClientUse { client_id, host, received_bytes, sent_bytes, requests, produce_requests, produced_records }
    BusyTopic { topic, generation, produced_bytes, produced_records, fetched_bytes }
    TopicUse { id, topic, produced_bytes, produced_records, fetched_bytes, size_bytes; invalid_records }
    PartitionUse { partition, topic, produced_bytes, produced_records, fetched_bytes, size_bytes; offsets }
    CommittedOffset { group, topic, partition, offset, rate, reader; members }
    ReadPosition { topic, partition, offset }
    Rebalance {
        epoch, began_ms, duration_ms, causes, causes_total, moves, moves_total, paused_total, pause_ms_max
    }
    RebalanceCause { reason, member, instance, client_id, client_host }
    PartitionMove { partition, from, to }
    ShardActivity {
        cluster, broker, shard, seconds, busy, requests, received_bytes, sent_bytes, disk, clients, topics, apis, stages
    }
    DiskSpace { total_bytes, free_bytes }
    ClientActivity { client_id, host, received_bytes, sent_bytes, requests, produce_requests, produced_records }
    TopicActivity { topic, produced_bytes, produced_records, fetched_bytes }
    ApiActivity { api, requests, errors }
    StageActivity { api, stage, count, mean_us }
}

values! {
    Queries;
    usize: |w, it| w.i64(*it as i64), |r| r.i64()?.cast_unsigned().try_into().map_err(|_| DecodeError::Value);
    // Rates end up in JSON, which has only finite numbers.
    f64: |w, it| w.f64(*it), |r| r.f64().map(|rate| if rate.is_finite() { rate } else { 0.0 });
    Duration:
        |w, it| Queries::put(w, &u64::try_from(it.as_nanos()).unwrap_or(u64::MAX)),
        |r| Queries::get(r).map(Duration::from_nanos);
    // Each condition is encoded on its own, so that a build can skip the conditions that it doesn't know.
    NodeConditions:
        |w, it| {
            w.i32(it.node);
            w.list(&it.list, |w, condition| w.nullable_bytes(Some(&encode(condition)), true));
        },
        |r| {
            let (node, encoded): (i32, Vec<Bytes>) = Queries::get(r)?;
            Ok(NodeConditions { node, list: encoded.into_iter().filter_map(|bytes| decode(bytes).ok()).collect() })
        };
}
