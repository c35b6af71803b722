//! Fetch (key 1), versions 4 to 18: returns batches as they are stored in the log. Supports sessions (KIP-227) and
//! topic IDs (KIP-516), and waits for `min_bytes` without polling.
//!
//! Kafka's behaviour is described in `docs/internals/kafka-behaviour.md`, rows 78 to 93. The brokers of a cluster
//! replicate by a protocol of their own, so a request with a replica ID (0 or higher) doesn't come from a follower, and
//! gets error 6. From version 11 on a consumer can read from any replica (KIP-392). With the rack-aware
//! `replica.selector.class`, the leader sends it to a replica in its rack.
//!
//! Deviations from Apache Kafka:
//! - Batches are whole. Kafka cuts off the last one at the limit.
//! - While a consumer reads many partitions from the files of the journal, each gets less than its limit, and the
//!   next fetch goes on with those that got nothing.
//! - A partition whose records aren't ready is left out, or gets error 6. Kafka lists it without records, which some
//!   clients take for a gap (`docs/internals/design/replication.md`).
//! - A gap that no batch follows is answered with a batch without records.
//! - Negative limits count as 0.
//! - A fetch waits for `connections.max.idle.ms` at most, and an incremental fetch for a minute.
//! - If a topic of a session is deleted, a client that named it by ID gets error 100.
//! - A partition that is named twice is answered twice, except in a very large request.

use super::fetch_session::{
    INCREMENTAL_WAIT_MAX, LastSent, PartitionFetch, SessionFetch, SessionPartitionKey, SessionRequest,
    TopicIdOrName,
};
use super::{Api, Context, FetchOutcome, FetchPlan, Plan, resolve, steps};
use ringlog_base::limits::COPIED_FRAME_BYTES_MAX;
use ringlog_base::{
    ErrorCode, LeaderEpoch, NodeId, Offset, PartitionIndex, SortedSet, TopicId, TopicPartition,
};
use ringlog_cluster::{BrokerEntry, PartitionEntry};
use ringlog_replica::call::{Deferral, ReadOp, ReadReply};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::fetch_response::{
    AbortedTransaction, EpochEndOffset, FetchableTopicResponse, LeaderIdAndEpoch, NodeEndpoint, PartitionData,
};
use ringlog_wire::generated::{FetchRequest, FetchResponse};
use ringlog_wire::{Decode, DecodeError, Reader, Records, Str};
use std::time::Duration;

pub(super) const API: Api = Api { key: 1, name: "Fetch", min: 4, served_min: 4, max: 18, plan };

/// First version with sessions (KIP-227). Clients of earlier versions expect every partition in a response.
const SESSIONS_FROM: i16 = 7;

/// The error for records that aren't ready. Clients retry after this error without telling their applications.
const NOT_READY: ErrorCode = ErrorCode::NotLeaderOrFollower;

/// First version whose consumers may read from followers (KIP-392).
const FOLLOWERS_FROM: i16 = 11;

/// Once a request has this many partition reads, further duplicates of a partition are dropped. Smaller requests aren't
/// searched for duplicates, because that would slow down every consumer.
const READS_WITH_DUPLICATES_MAX: usize = 4096;

/// A fetch of up to this many partitions is planned in one step. A fetch of this size is admitted even if memory is
/// short, so it must not pause while it holds its decoded request.
pub(super) const PARTITIONS_AT_ONCE_MAX: usize = 16 * 1024;

/// The result for one partition: an error, or the index of the read that will deliver the result.
enum PendingFetch {
    Failed(ErrorCode),
    /// With the offset that the client asks for.
    Read(usize, TopicPartition, Offset),
    /// The consumer should read from this node. The read returns no records, only the partition's offsets.
    Redirect(usize, NodeId),
}

/// Where a consumer should read a partition.
enum ReadFrom {
    ThisBroker,
    OtherBroker(NodeId),
}

/// What a request asks for, apart from its partitions.
struct Demand {
    session_id: i32,
    is_full_fetch: bool,
    /// The client would reject a response that lacks a partition.
    lists_all: bool,
    read_committed: bool,
    /// The request has a replica ID.
    follower: bool,
    rack: Str,
    max_wait: Duration,
    min_bytes: usize,
    max_bytes: usize,
}

fn plan(context: &Context<'_>, body: &mut Reader) -> Result<Plan, DecodeError> {
    let request = FetchRequest::decode(body, context.header.version)?;
    let session = session_request(context, &request);
    let session = context.sessions.borrow_mut().begin(session, context.now_ms, context.random);
    let SessionFetch { session_id, is_full_fetch, partitions } = match session {
        Ok(session) => session,
        Err(error) => return Ok(respond_error(context, error)),
    };
    let demand = Demand {
        session_id,
        is_full_fetch,
        // Java's consumer discards an incomplete response to a request for a new session.
        lists_all: context.header.version < SESSIONS_FROM || request.session_epoch == 0,
        read_committed: request.isolation_level == 1,
        follower: request.replica_id >= 0 || request.replica_state.replica_id >= 0,
        // A slice would keep the request in memory while the fetch waits.
        rack: if context.conf.cluster.rack_aware_reads {
            rack_of_cluster(context, &request.rack_id)
        } else {
            Str::EMPTY
        },
        max_wait: Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0))
            .min(if is_full_fetch { Duration::MAX } else { INCREMENTAL_WAIT_MAX }),
        min_bytes: at_least_zero(request.min_bytes),
        max_bytes: fetch_max(context, request.max_bytes),
    };
    Ok(plan_reads(context, demand, partitions))
}

/// The metadata's copy of a rack's name. Empty if no broker is in the rack.
fn rack_of_cluster(context: &Context<'_>, rack: &Str) -> Str {
    let mut racks = context.cluster.brokers().filter_map(|(_, broker)| broker.rack.as_ref());
    racks.find(|it| *it == rack).cloned().unwrap_or(Str::EMPTY)
}

fn plan_reads(
    context: &Context<'_>,
    demand: Demand,
    partitions: Vec<(SessionPartitionKey, PartitionFetch)>,
) -> Plan {
    let (follower, read_committed, rack) = (demand.follower, demand.read_committed, demand.rack.clone());
    let (mut found, mut seen, mut allowed) = (0, SortedSet::new(), None::<(TopicIdOrName, TopicId)>);
    let locate = move |context: &Context<'_>, (mut key, fetch): (SessionPartitionKey, PartitionFetch)| {
        // The partitions of a topic usually follow each other, and one search of the ACLs and names is enough for them.
        let known = allowed
            .as_ref()
            .filter(|(topic, _)| *topic == key.0)
            .and_then(|(_, id)| context.cluster.topic_by_id(*id));
        let place = match known {
            Some(topic) => super::partition_of(topic, key.1).map(|(_, found)| found),
            None => authorize(context, &key, follower)
                .and_then(|()| find(context, &key))
                .inspect(|found| allowed = Some((key.0.clone(), found.topic))),
        };
        let place = place
            .inspect(|found| detach(context, &mut key.0, found.topic))
            .and_then(|found| Ok((found, choose_replica(context, found, follower, &rack)?)));
        found += usize::from(place.is_ok());
        let is_dropped = found > READS_WITH_DUPLICATES_MAX
            && place.as_ref().is_ok_and(|(partition, _)| !seen.insert(*partition));
        (!is_dropped).then_some((key, fetch, place))
    };
    steps::map_many(context, partitions, PARTITIONS_AT_ONCE_MAX, locate, move |context, located| {
        let mut reads: Vec<(TopicPartition, ReadOp)> = Vec::with_capacity(located.len());
        let mut items: Vec<(SessionPartitionKey, PendingFetch)> = Vec::with_capacity(located.len());
        // Kafka lists partitions with errors after the others.
        let mut failed = Vec::new();
        let mut is_redirected = false;
        for (key, fetch, place) in located.flatten() {
            match place {
                Ok((partition, ReadFrom::ThisBroker)) => {
                    items.push((key, PendingFetch::Read(reads.len(), partition, fetch.offset)));
                    reads.push((partition, fetch.op(read_committed)));
                }
                Ok((partition, ReadFrom::OtherBroker(node))) => {
                    is_redirected = true;
                    items.push((key, PendingFetch::Redirect(reads.len(), node)));
                    reads.push((partition, PartitionFetch { max_bytes: 0, ..fetch }.op(read_committed)));
                }
                Err(error) => failed.push((key, PendingFetch::Failed(error))),
            }
        }
        // Errors (`docs/internals/kafka-behaviour.md`, row 83) and redirections to another replica are reported at
        // once. A session that was woken while this plan paused can't be woken again.
        let respond_at_once =
            is_redirected || !failed.is_empty() || context.sessions.borrow().is_woken(demand.session_id);
        items.append(&mut failed);
        Plan::Fetch(Box::new(FetchPlan {
            reads,
            session_id: (!demand.is_full_fetch).then_some(demand.session_id),
            max_wait: if respond_at_once { Duration::ZERO } else { demand.max_wait },
            min_bytes: demand.min_bytes,
            max_bytes: demand.max_bytes,
            then: Box::new(move |context, outcome| match outcome {
                FetchOutcome::Read(replies) => answer(context, &demand, items, replies),
                FetchOutcome::Woken { time_left, min_bytes } => {
                    plan_again(context, Demand { max_wait: time_left, min_bytes, ..demand })
                }
            }),
        }))
    })
}

/// Continues a fetch with the partitions that are active now.
fn plan_again(context: &Context<'_>, demand: Demand) -> Plan {
    let partitions = context.sessions.borrow_mut().list(demand.session_id);
    match partitions {
        Some(partitions) => plan_reads(context, demand, partitions),
        None => respond_error(context, ErrorCode::FetchSessionIdNotFound),
    }
}

/// Replaces the topic name in a large request with the metadata's copy of the name. A slice of the request would keep
/// the whole frame in memory while the fetch waits.
fn detach(context: &Context<'_>, topic: &mut TopicIdOrName, id: TopicId) {
    if let TopicIdOrName::Name(name) = topic
        && context.header.bytes > COPIED_FRAME_BYTES_MAX
        && let Some(known) = context.cluster.topic_by_id(id)
    {
        name.clone_from(&known.name);
    }
}

fn at_least_zero(bytes: i32) -> usize {
    usize::try_from(bytes).unwrap_or(0)
}

fn fetch_max(context: &Context<'_>, asked: i32) -> usize {
    at_least_zero(asked).min(context.conf.net.fetch_bytes_max)
}

fn session_request(context: &Context<'_>, request: &FetchRequest) -> SessionRequest {
    let by_id = context.header.version >= 13;
    let key = |name: &Str, id: TopicId, partition: PartitionIndex| {
        (if by_id { TopicIdOrName::Id(id) } else { TopicIdOrName::Name(name.clone()) }, partition)
    };
    let mut partitions = Vec::with_capacity(request.topics.iter().map(|topic| topic.partitions.len()).sum());
    for topic in &request.topics {
        for partition in &topic.partitions {
            let fetch = PartitionFetch {
                current_leader_epoch: LeaderEpoch(partition.current_leader_epoch.max(-1)),
                offset: partition.fetch_offset,
                last_fetched_epoch: LeaderEpoch(partition.last_fetched_epoch),
                max_bytes: at_least_zero(partition.partition_max_bytes),
            };
            partitions.push((key(&topic.topic, topic.topic_id, PartitionIndex(partition.partition)), fetch));
        }
    }
    let mut forgotten = Vec::new();
    for topic in &request.forgotten_topics_data {
        let partitions = topic.partitions.iter().map(|partition| PartitionIndex(*partition));
        forgotten.extend(partitions.map(|partition| key(&topic.topic, topic.topic_id, partition)));
    }
    SessionRequest {
        session_id: request.session_id,
        session_epoch: request.session_epoch,
        by_id,
        metadata_offset: context.cluster.applied(),
        partitions,
        forgotten,
    }
}

/// Checks that the client may read a topic. This happens in every fetch of a session, because permissions change.
///
/// # Errors
/// TOPIC_AUTHORIZATION_FAILED (29), also for a follower without the permission that brokers need. UNKNOWN_TOPIC_ID
/// (100).
fn authorize(
    context: &Context<'_>,
    (topic, _): &SessionPartitionKey,
    follower: bool,
) -> Result<(), ErrorCode> {
    if follower {
        let access = context.authorize_cluster(AclOperation::ClusterAction);
        return access.map_err(|_| ErrorCode::TopicAuthorizationFailed);
    }
    match topic {
        TopicIdOrName::Id(id) => context.authorize_topic_or_id(AclOperation::Read, &Str::EMPTY, *id, true),
        TopicIdOrName::Name(name) => context.authorize_topic(AclOperation::Read, name),
    }
}

fn find(
    context: &Context<'_>,
    (topic, partition): &SessionPartitionKey,
) -> Result<TopicPartition, ErrorCode> {
    let found = match topic {
        TopicIdOrName::Id(id) => resolve(context, &Str::EMPTY, *id, true, *partition),
        TopicIdOrName::Name(name) => resolve(context, name, TopicId::ZERO, false, *partition),
    };
    found.map(|(_, key)| key)
}

/// Decides which replica the client should read from.
///
/// # Errors
/// Error 3 if the partition doesn't exist, 6 if this broker can't serve the client.
fn choose_replica(
    context: &Context<'_>,
    key: TopicPartition,
    follower: bool,
    rack: &Str,
) -> Result<ReadFrom, ErrorCode> {
    let entry = context.cluster.partition(key).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let this = context.node_id();
    let consumer = !follower && context.header.version >= FOLLOWERS_FROM;
    if entry.leader == this && !follower {
        let nearer = if consumer { replica_in_rack(context, entry, rack) } else { None };
        return Ok(nearer.map_or(ReadFrom::ThisBroker, ReadFrom::OtherBroker));
    }
    if consumer && entry.replicas.contains(&this) {
        Ok(ReadFrom::ThisBroker)
    } else {
        Err(ErrorCode::NotLeaderOrFollower)
    }
}

/// An in-sync replica in the consumer's rack, if the leader is in another rack. In-sync replicas have all records that
/// consumers may see, or will have them shortly.
fn replica_in_rack(context: &Context<'_>, entry: &PartitionEntry, rack: &Str) -> Option<NodeId> {
    if rack.is_empty() {
        return None;
    }
    let broker = |id: NodeId| context.cluster.broker(id).filter(|broker| broker.is_active());
    let is_in_rack = |broker: &BrokerEntry| broker.rack.as_ref() == Some(rack);
    if broker(entry.leader).is_some_and(is_in_rack) {
        return None;
    }
    entry.isr.iter().copied().find(|id| broker(*id).is_some_and(is_in_rack))
}

fn respond_error(context: &Context<'_>, error: ErrorCode) -> Plan {
    context.respond(&FetchResponse { error_code: error.code(), session_id: 0, ..FetchResponse::default() })
}

/// The response above the quota has no topics, as in Apache Kafka. Clients begin no session with that response.
fn respond_throttled(context: &Context<'_>, demand: &Demand) -> Plan {
    if demand.is_full_fetch {
        context.sessions.borrow_mut().remove(demand.session_id);
    }
    let session_id = if demand.is_full_fetch { 0 } else { demand.session_id };
    context.respond(&FetchResponse { session_id, ..FetchResponse::default() })
}

/// Whether a reply has neither records nor a reason, although the partition goes on after the client's offset.
fn looks_like_gap(reply: &ReadReply, offset: Offset, read_committed: bool) -> bool {
    let end = if read_committed { reply.last_stable_offset } else { reply.high_watermark };
    reply.records.is_empty() && reply.error.is_ok() && reply.diverging.is_none() && offset < end
}

fn answer(
    context: &Context<'_>,
    demand: &Demand,
    items: Vec<(SessionPartitionKey, PendingFetch)>,
    replies: Vec<ReadReply>,
) -> Plan {
    if replies.first().is_some_and(|reply| reply.deferral == Some(Deferral::Quota)) {
        return respond_throttled(context, demand);
    }
    let Demand { session_id, is_full_fetch, lists_all, read_committed, .. } = *demand;
    let has_records = items
        .iter()
        .any(|(_, it)| matches!(it, PendingFetch::Read(index, ..) if !replies[*index].records.is_empty()));
    let mut replies: Vec<Option<ReadReply>> = replies.into_iter().map(Some).collect();
    let mut sessions = context.sessions.borrow_mut();
    let mut topics: Vec<FetchableTopicResponse> = Vec::new();
    let (mut leaders, mut out_of_range) = (SortedSet::new(), None);
    for (key, pending) in items {
        let (mut redirect, mut read_here) = (None, None);
        let reply = match pending {
            PendingFetch::Failed(error) if error == ErrorCode::NotLeaderOrFollower => {
                ReadReply::failed(error)
            }
            PendingFetch::Failed(error) => {
                ReadReply { aborted: Some(Vec::new()), ..ReadReply::failed(error) }
            }
            PendingFetch::Read(index, partition, offset) => {
                read_here = Some(partition);
                let reply = replies[index].take().expect("a read is answered once");
                out_of_range =
                    out_of_range.or((reply.error == ErrorCode::OffsetOutOfRange).then_some(offset));
                // Clients expect empty partitions when the records of others have used up the size limit (KIP-74).
                let is_crowded_out = has_records && reply.deferral.is_none();
                if is_crowded_out || !looks_like_gap(&reply, offset, read_committed) {
                    reply
                } else if lists_all || sessions.seems_caught_up(session_id, &key) {
                    ReadReply::failed(NOT_READY)
                } else {
                    continue;
                }
            }
            PendingFetch::Redirect(index, node) => {
                let reply = replies[index].take().expect("a read is answered once");
                redirect = reply.error.is_ok().then_some(node);
                // The first batch of a response is read whatever its limit.
                ReadReply { records: Vec::new(), ..reply }
            }
        };
        let sent = LastSent {
            high_watermark: reply.high_watermark,
            log_start_offset: reply.log_start_offset,
            failed: !reply.error.is_ok() || reply.diverging.is_some(),
        };
        let changed =
            session_id == 0 || sessions.record_sent(session_id, &key, sent, !reply.records.is_empty());
        if is_full_fetch || changed || redirect.is_some() {
            let leader = leader(context, &key, reply.error);
            leaders.extend(leader.as_ref().map(|leader| NodeId(leader.leader_id)));
            let data = PartitionData {
                current_leader: leader.unwrap_or_default(),
                preferred_read_replica: redirect.map_or(-1, |node| node.0),
                ..partition_data(key.1, reply, context.header.version)
            };
            add(&mut topics, key.0, data);
        } else if let Some(partition) = read_here {
            sessions.rest(session_id, &key, partition);
        }
    }
    drop(sessions);
    let node_endpoints = leaders.into_iter().filter_map(|id| endpoint(context, id)).collect();
    let response = FetchResponse { session_id, responses: topics, node_endpoints, ..Default::default() };
    with_offset(context.respond(&response), out_of_range)
}

/// Labels OFFSET_OUT_OF_RANGE with its offset, which the response doesn't repeat.
fn with_offset(mut plan: Plan, offset: Option<Offset>) -> Plan {
    if let Plan::Respond(response) = &mut plan
        && let Some(error) =
            response.errors.iter_mut().find(|it| it.code == ErrorCode::OffsetOutOfRange.code())
    {
        error.offset = offset;
    }
    plan
}

/// The current leader, for errors which tell the client that its leader is wrong or outdated (KIP-951).
fn leader(context: &Context<'_>, key: &SessionPartitionKey, error: ErrorCode) -> Option<LeaderIdAndEpoch> {
    let wrong = matches!(error, ErrorCode::NotLeaderOrFollower | ErrorCode::FencedLeaderEpoch);
    if !wrong || context.header.version < 16 {
        return None;
    }
    let partition = find(context, key).ok()?;
    let entry = context.cluster.partition(partition)?;
    Some(LeaderIdAndEpoch { leader_id: context.leader_of(entry).0, leader_epoch: entry.leader_epoch.0 })
}

fn endpoint(context: &Context<'_>, id: NodeId) -> Option<NodeEndpoint> {
    let (broker, endpoint) = context.reachable_broker(id)?;
    let (host, port) = (endpoint.host.clone(), i32::from(endpoint.port));
    Some(NodeEndpoint { node_id: id.0, host, port, rack: broker.rack.clone() })
}

/// Adds a partition to the last topic of the response, or to a new entry if it belongs to another topic.
fn add(topics: &mut Vec<FetchableTopicResponse>, topic: TopicIdOrName, data: PartitionData) {
    let (name, id) = match topic {
        TopicIdOrName::Id(id) => (Str::EMPTY, id),
        TopicIdOrName::Name(name) => (name, TopicId::ZERO),
    };
    match topics.last_mut().filter(|last| last.topic == name && last.topic_id == id) {
        Some(last) => last.partitions.push(data),
        None => topics.push(FetchableTopicResponse { topic: name, topic_id: id, partitions: vec![data] }),
    }
}

fn partition_data(index: PartitionIndex, reply: ReadReply, version: i16) -> PartitionData {
    // Up to version 5, clients don't know the storage error in Fetch. Error 6 makes them refresh their metadata and
    // retry (`docs/internals/kafka-behaviour.md`, row 88).
    let error = match reply.error {
        ErrorCode::KafkaStorageError if version <= 5 => ErrorCode::NotLeaderOrFollower,
        error => error,
    };
    let aborted = |list: Vec<(i64, i64)>| {
        list.into_iter()
            .map(|(producer_id, first_offset)| AbortedTransaction { producer_id, first_offset })
            .collect()
    };
    let diverging =
        reply.diverging.map(|(LeaderEpoch(epoch), end_offset)| EpochEndOffset { epoch, end_offset });
    PartitionData {
        partition_index: index.0,
        error_code: error.code(),
        high_watermark: reply.high_watermark,
        last_stable_offset: reply.last_stable_offset,
        log_start_offset: reply.log_start_offset,
        aborted_transactions: reply.aborted.map(aborted),
        preferred_read_replica: -1,
        diverging_epoch: diverging.unwrap_or_default(),
        // A partition without records gets an empty record set, not null (`docs/internals/kafka-behaviour.md`, row 93).
        records: Some(Records(reply.records)),
        ..Default::default()
    }
}
