//! Encodes and decodes lists, maps and entries in Kafka's flexible primitives, for records and commands.

use super::entry::{BrokerEntry, Endpoint, PartitionEntry, Topic, VoterEntry};
use super::version::MetadataVersion;
use bytes::Bytes;
use ringlog_base::{BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, PartitionEpoch, TopicId};
use ringlog_security::Principal;
use ringlog_security::acl::{
    AclBinding, AclFilter, AclHost, AclOperation, PatternFilter, PatternType, Permission, ResourceType,
};
use ringlog_security::delegation::{DelegationToken, TokenKeys};
use ringlog_security::quota::{EntityName, EntityType, QuotaChange, QuotaEntity, QuotaKey, QuotaRate};
use ringlog_security::sasl::{ITERATIONS_MAX, ITERATIONS_MIN, ScramCredential, ScramMechanism};
use ringlog_wire::{DecodeError, Reader, Str, Writer};
use std::collections::BTreeMap;
use std::num::NonZeroU32;

pub(super) type Decoded<T> = Result<T, DecodeError>;

/// Reads a list. Memory grows with the bytes that are present, never with the claimed length.
pub(super) fn read_list<T>(r: &mut Reader, read: impl Fn(&mut Reader) -> Decoded<T>) -> Decoded<Vec<T>> {
    let count = r.array_len(true)?.ok_or(DecodeError::Length)?;
    let mut list = Vec::new();
    for _ in 0..count {
        r.count(size_of::<T>())?;
        list.push(read(r)?);
    }
    Ok(list)
}

pub(super) fn put_option<T>(w: &mut Writer, value: Option<&T>, put: impl Fn(&mut Writer, &T)) {
    w.bool(value.is_some());
    if let Some(value) = value {
        put(w, value);
    }
}

pub(super) fn read_option<T>(r: &mut Reader, read: impl Fn(&mut Reader) -> Decoded<T>) -> Decoded<Option<T>> {
    if r.bool()? { read(r).map(Some) } else { Ok(None) }
}

pub(super) fn put_map(w: &mut Writer, map: &BTreeMap<String, String>) {
    w.array_len(Some(map.len()), true);
    for (key, value) in map {
        w.string(key, true);
        w.string(value, true);
    }
}

pub(super) fn read_map(r: &mut Reader) -> Decoded<BTreeMap<String, String>> {
    let count = r.array_len(true)?.ok_or(DecodeError::Length)?;
    let mut map = BTreeMap::new();
    for _ in 0..count {
        r.count(2 * size_of::<String>())?;
        let key = r.string(true)?.to_string();
        map.insert(key, r.string(true)?.to_string());
    }
    Ok(map)
}

pub(super) fn read_text(r: &mut Reader) -> Decoded<Str> {
    Ok(r.string(true)?.detached())
}

pub(super) fn read_version(r: &mut Reader) -> Decoded<MetadataVersion> {
    MetadataVersion::from_level(r.i16()?).ok_or(DecodeError::Version)
}

pub(super) fn put_node(w: &mut Writer, node: &NodeId) {
    w.i32(node.0);
}

pub(super) fn read_node(r: &mut Reader) -> Decoded<NodeId> {
    r.i32().map(NodeId)
}

pub(super) fn put_nodes(w: &mut Writer, nodes: &[NodeId]) {
    w.list(nodes, put_node);
}

pub(super) fn read_nodes(r: &mut Reader) -> Decoded<Vec<NodeId>> {
    read_list(r, read_node)
}

pub(super) fn read_broker_epoch(r: &mut Reader) -> Decoded<BrokerEpoch> {
    r.i64().map(BrokerEpoch)
}

pub(super) fn put_error(w: &mut Writer, error: ErrorCode) {
    w.i16(error.code());
}

pub(super) fn read_error(r: &mut Reader) -> Decoded<ErrorCode> {
    ErrorCode::from_code(r.i16()?).ok_or(DecodeError::Value)
}

pub(super) fn put_partition(w: &mut Writer, entry: &PartitionEntry) {
    let PartitionEntry { leader, leader_epoch, partition_epoch, replicas, isr, .. } = entry;
    w.i32(leader.0);
    w.i32(leader_epoch.0);
    w.i32(partition_epoch.0);
    for nodes in [replicas, isr, &entry.elr, &entry.last_known_elr, &entry.adding, &entry.removing] {
        put_nodes(w, nodes);
    }
}

pub(super) fn read_partition(r: &mut Reader) -> Decoded<PartitionEntry> {
    Ok(PartitionEntry {
        leader: read_node(r)?,
        leader_epoch: LeaderEpoch(r.i32()?),
        partition_epoch: PartitionEpoch(r.i32()?),
        replicas: read_nodes(r)?,
        isr: read_nodes(r)?,
        elr: read_nodes(r)?,
        last_known_elr: read_nodes(r)?,
        adding: read_nodes(r)?,
        removing: read_nodes(r)?,
        unclean_epoch: None,
    })
}

/// How the endpoints of a broker are encoded. Earlier builds support only one listener per broker. A broker with one
/// listener keeps the old layout, so that a cluster can be upgraded one node at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EndpointLayout {
    /// Host and port of the listener `Endpoint::PLAINTEXT`.
    Single,
    List,
}

impl EndpointLayout {
    pub(super) fn of(endpoints: &[Endpoint]) -> Self {
        match endpoints {
            [only] if &*only.listener == Endpoint::PLAINTEXT => EndpointLayout::Single,
            _ => EndpointLayout::List,
        }
    }
}

pub(super) fn put_endpoints(w: &mut Writer, endpoints: &[Endpoint]) {
    let put = |w: &mut Writer, endpoint: &Endpoint| {
        w.string(&endpoint.host, true);
        w.u16(endpoint.port);
    };
    match EndpointLayout::of(endpoints) {
        EndpointLayout::Single => put(w, &endpoints[0]),
        EndpointLayout::List => w.list(endpoints, |w, endpoint| {
            w.string(&endpoint.listener, true);
            put(w, endpoint);
        }),
    }
}

pub(super) fn read_endpoints(r: &mut Reader, layout: EndpointLayout) -> Decoded<Vec<Endpoint>> {
    match layout {
        EndpointLayout::Single => Ok(vec![Endpoint::plaintext(read_text(r)?, r.u16()?)]),
        EndpointLayout::List => {
            read_list(r, |r| Ok(Endpoint { listener: read_text(r)?, host: read_text(r)?, port: r.u16()? }))
        }
    }
}

pub(super) fn put_broker(w: &mut Writer, entry: &BrokerEntry) {
    w.i64(entry.epoch.0);
    w.uuid(&entry.incarnation);
    put_endpoints(w, &entry.endpoints);
    w.string(&entry.peer, true);
    w.nullable_string(entry.rack.as_deref(), true);
    w.u16(entry.shards);
    w.bool(entry.fenced);
    w.bool(entry.shutting_down);
    put_option(w, entry.resumed_epoch.as_ref(), |w, epoch| w.i64(epoch.0));
}

pub(super) fn read_broker(r: &mut Reader, layout: EndpointLayout) -> Decoded<BrokerEntry> {
    Ok(BrokerEntry {
        epoch: read_broker_epoch(r)?,
        incarnation: r.uuid()?,
        endpoints: read_endpoints(r, layout)?,
        peer: read_text(r)?,
        rack: r.nullable_string(true)?.map(|rack| rack.detached()),
        shards: r.u16()?,
        fenced: r.bool()?,
        shutting_down: r.bool()?,
        resumed_epoch: read_option(r, read_broker_epoch)?,
    })
}

pub(super) fn put_voter(w: &mut Writer, voter: &VoterEntry) {
    put_node(w, &voter.id);
    w.string(&voter.peer, true);
    w.bool(voter.is_voter);
}

pub(super) fn read_voter(r: &mut Reader) -> Decoded<VoterEntry> {
    Ok(VoterEntry { id: read_node(r)?, peer: read_text(r)?, is_voter: r.bool()? })
}

pub(super) fn put_mechanism(w: &mut Writer, mechanism: ScramMechanism) {
    w.i8(mechanism.code());
}

pub(super) fn read_mechanism(r: &mut Reader) -> Decoded<ScramMechanism> {
    ScramMechanism::from_code(r.i8()?).ok_or(DecodeError::Value)
}

pub(super) fn put_credential(w: &mut Writer, credential: &ScramCredential) {
    put_mechanism(w, credential.mechanism);
    w.i32(credential.iterations.get().cast_signed());
    for secret in [&credential.salt, &credential.stored_key, &credential.server_key] {
        w.nullable_bytes(Some(secret), true);
    }
}

/// Reads a credential. Too many iterations are rejected, because they would tie up the threads that check passwords.
pub(super) fn read_credential(r: &mut Reader) -> Decoded<ScramCredential> {
    let is_accepted = |iterations: &NonZeroU32| (ITERATIONS_MIN..=ITERATIONS_MAX).contains(iterations);
    let detached = |r: &mut Reader| r.bytes(true).map(|bytes| Bytes::copy_from_slice(&bytes));
    Ok(ScramCredential {
        mechanism: read_mechanism(r)?,
        iterations: NonZeroU32::new(r.i32()?.cast_unsigned())
            .filter(is_accepted)
            .ok_or(DecodeError::Value)?,
        salt: detached(r)?,
        stored_key: detached(r)?,
        server_key: detached(r)?,
    })
}

pub(super) fn put_delegation_token(w: &mut Writer, token: &DelegationToken) {
    let put_user = |w: &mut Writer, user: &Principal| w.string(user.name(), true);
    w.string(&token.id, true);
    put_user(w, &token.owner);
    put_user(w, &token.requester);
    w.list(&token.renewers, put_user);
    for time in [token.issued_ms, token.expires_ms, token.max_ms] {
        w.i64(time);
    }
    w.nullable_bytes(Some(&token.keys.digest), true);
    w.array_len(Some(token.keys.credentials.len()), true);
    token.keys.credentials.values().for_each(|credential| put_credential(w, credential));
}

pub(super) fn read_delegation_token(r: &mut Reader) -> Decoded<DelegationToken> {
    let user = |r: &mut Reader| r.string(true).map(|name| Principal::user(&name));
    let credential = |r: &mut Reader| read_credential(r).map(|credential| (credential.mechanism, credential));
    Ok(DelegationToken {
        id: read_text(r)?,
        owner: user(r)?,
        requester: user(r)?,
        renewers: read_list(r, user)?,
        issued_ms: r.i64()?,
        expires_ms: r.i64()?,
        max_ms: r.i64()?,
        keys: TokenKeys {
            digest: Bytes::copy_from_slice(&r.bytes(true)?),
            credentials: BTreeMap::from_iter(read_list(r, credential)?),
        },
    })
}

pub(super) fn put_topic(w: &mut Writer, topic: &Topic) {
    w.string(&topic.name, true);
    w.uuid(&topic.id.0);
    put_map(w, &topic.configs);
    w.list(&topic.partitions, put_partition);
}

pub(super) fn read_topic(r: &mut Reader) -> Decoded<Topic> {
    Ok(Topic {
        name: read_text(r)?,
        id: TopicId(r.uuid()?),
        configs: read_map(r)?,
        partitions: read_list(r, read_partition)?,
    })
}

pub(super) fn put_acl(w: &mut Writer, acl: &AclBinding) {
    w.i8(acl.resource.code());
    w.i8(acl.pattern.code());
    for text in [&acl.name, &acl.principal, acl.host.text()] {
        w.string(text, true);
    }
    w.i8(acl.operation.code());
    w.i8(acl.permission.code());
}

pub(super) fn read_acl(r: &mut Reader) -> Decoded<AclBinding> {
    Ok(AclBinding {
        resource: read_code(r, ResourceType::from_code)?,
        pattern: read_code(r, PatternType::from_code)?,
        name: read_text(r)?,
        principal: read_text(r)?,
        host: AclHost::parse(read_text(r)?).map_err(|_| DecodeError::Value)?,
        operation: read_code(r, AclOperation::from_code)?,
        permission: read_code(r, Permission::from_code)?,
    })
}

fn read_code<T>(r: &mut Reader, from_code: fn(i8) -> Option<T>) -> Decoded<T> {
    from_code(r.i8()?).ok_or(DecodeError::Value)
}

pub(super) fn put_acl_filter(w: &mut Writer, filter: &AclFilter) {
    w.i8(filter.pattern.code());
    for text in [&filter.name, &filter.principal, &filter.host] {
        w.nullable_string(text.as_deref(), true);
    }
    put_option(w, filter.resource.as_ref(), |w, resource| w.i8(resource.code()));
    put_option(w, filter.operation.as_ref(), |w, operation| w.i8(operation.code()));
    put_option(w, filter.permission.as_ref(), |w, permission| w.i8(permission.code()));
}

pub(super) fn read_acl_filter(r: &mut Reader) -> Decoded<AclFilter> {
    let text = |r: &mut Reader| r.nullable_string(true);
    Ok(AclFilter {
        pattern: read_code(r, PatternFilter::from_code)?,
        name: text(r)?,
        principal: text(r)?,
        host: text(r)?,
        resource: read_option(r, |r| read_code(r, ResourceType::from_code))?,
        operation: read_option(r, |r| read_code(r, AclOperation::from_code))?,
        permission: read_option(r, |r| read_code(r, Permission::from_code))?,
    })
}

pub(super) fn put_quota_change(w: &mut Writer, change: &QuotaChange) {
    w.array_len(Some(change.entity.parts().count()), true);
    for (kind, name) in change.entity.parts() {
        w.string(kind.name(), true);
        w.nullable_string(name.as_protocol().map(Str::as_str), true);
    }
    w.list(&change.quotas, |w, (key, rate)| {
        w.string(key.name(), true);
        put_option(w, rate.as_ref(), |w, rate| w.f64(rate.get()));
    });
}

pub(super) fn read_quota_change(r: &mut Reader) -> Decoded<QuotaChange> {
    let part = |r: &mut Reader| {
        let kind = EntityType::from_name(&r.string(true)?).ok_or(DecodeError::Value)?;
        let name = r.nullable_string(true)?.map(|name| name.detached());
        Ok((kind, EntityName::from(name)))
    };
    let quota = |r: &mut Reader| {
        let key = QuotaKey::from_name(&r.string(true)?).ok_or(DecodeError::Value)?;
        Ok((key, read_option(r, |r| QuotaRate::new(r.f64()?).ok_or(DecodeError::Value))?))
    };
    let parts = read_list(r, part)?.into_iter();
    let entity = parts.fold(QuotaEntity::default(), |entity, (kind, name)| entity.with(kind, name));
    Ok(QuotaChange { entity, quotas: read_list(r, quota)? })
}
