//! The data that planning a request can use: the request header, this shard's metadata and the configuration.

use super::fetch_session::FetchSessions;
use super::plan::{Plan, Response};
use super::registry::api_name;
use super::steps::ResponseRoom;
use bytes::Bytes;
use ringlog_base::limits::{GROUP_BYTES_MAX, RECORDS_PER_PROPOSAL_MAX, TOPIC_NAME_MAX};
use ringlog_base::memory::Holder;
use ringlog_base::{ErrorCode, NodeId, TopicPartition};
use ringlog_cluster::{BrokerEntry, ClusterState, Endpoint, NodeInfo, PartitionEntry, Withdrawal};
use ringlog_conf::{BrokerConf, EffectiveConf, Listener};
use ringlog_security::Principal;
use ringlog_security::acl::{AclOperation, Authorizer, ResourceType};
use ringlog_wire::generated::SCHEMAS;
use ringlog_wire::{DecodeError, Encode, EncodeError, Reader, Str, Writer};
use std::cell::RefCell;
use std::rc::Rc;

/// Maximum size of a response that is encoded in one step, not counting record batches. The largest of these responses
/// list the members or the offsets of one group.
const ENCODED_AT_ONCE_BYTES_MAX: usize = 4 * GROUP_BYTES_MAX;

/// The client at the other end of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Client {
    /// The client's address, without the port.
    pub host: Str,
    /// The name of the listener that the client connected to.
    pub listener: Str,
    /// The address to advertise to this client. Set only on a single broker that has no advertised host configured.
    pub own_endpoint: Option<Endpoint>,
    pub principal: Principal,
    /// Whether it has authenticated by a delegation token.
    pub has_delegation_token: bool,
}

impl Client {
    /// A client that hasn't authenticated.
    #[must_use]
    pub fn anonymous(host: Str, listener: &str) -> Self {
        let principal = Principal::ANONYMOUS;
        Client { host, listener: listener.into(), own_endpoint: None, principal, has_delegation_token: false }
    }
}

/// A request header, version 1 or 2 (KIP-482).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestHeader {
    pub api_key: i16,
    pub version: i16,
    /// The ID that the response must echo.
    pub correlation_id: i32,
    /// Identifies the client in logs and quotas.
    pub client_id: Option<Str>,
    pub client: Rc<Client>,
    /// Size of the request, including its length prefix.
    pub bytes: usize,
}

/// First flexible version of an API; `i16::MAX` if the API is unknown.
fn flexible_from(key: i16) -> i16 {
    // Produce and Fetch come first.
    SCHEMAS.iter().find(|schema| schema.key == key).map_or(i16::MAX, |schema| schema.flexible_from)
}

impl RequestHeader {
    /// Splits a frame into its header and body.
    ///
    /// # Errors
    /// The header is malformed.
    pub fn parse(frame: Bytes, client: &Rc<Client>) -> Result<(Self, Reader), DecodeError> {
        let bytes = size_of::<i32>() + frame.len();
        let mut reader = Reader::for_client(frame);
        let (api_key, version, correlation_id) = (reader.i16()?, reader.i16()?, reader.i32()?);
        let client_id = reader.nullable_string(false)?;
        if version >= flexible_from(api_key) {
            reader.skip_tagged_fields()?;
        }
        let client = client.clone();
        Ok((RequestHeader { api_key, version, correlation_id, client_id, client, bytes }, reader))
    }
}

/// Caps the number of partitions that is charged to a quota. A larger request is rejected anyway, and a mistyped number
/// must not throttle the client for days.
fn countable(partitions: usize) -> i64 {
    i64::try_from(partitions.min(RECORDS_PER_PROPOSAL_MAX)).expect("a small number")
}

/// The endpoints of the listeners that are advertised.
#[must_use]
pub fn advertised_endpoints(listeners: &[Listener]) -> Vec<Endpoint> {
    let endpoint = |listener: &Listener| {
        let (host, port) = listener.advertised.as_ref()?;
        Some(Endpoint { listener: listener.name.as_str().into(), host: host.as_str().into(), port: *port })
    };
    listeners.iter().filter_map(endpoint).collect()
}

/// Producer IDs that this shard may hand out. The active controller allocates blocks durably, so no ID is handed out
/// twice.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProducerIdBlock {
    pub next: i64,
    /// The end of the range, which is exclusive.
    pub end: i64,
}

impl ProducerIdBlock {
    pub fn take(&mut self) -> Option<i64> {
        (self.next < self.end).then(|| {
            self.next += 1;
            self.next - 1
        })
    }
}

/// The operations that a client was denied in one step of a request. The shard logs them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusedOperations {
    /// The first operation that was refused.
    pub operation: AclOperation,
    pub resource: ResourceType,
    /// The resource's name, truncated if it is very long.
    pub name: String,
    /// The number of refused operations.
    pub total: usize,
}

/// The state that planning a request can use. Nothing in it does I/O.
pub struct Context<'a> {
    pub header: &'a RequestHeader,
    /// This shard's copy of the cluster metadata.
    pub cluster: &'a ClusterState,
    /// The partitions for which `cluster` is probably wrong in naming this broker as the leader.
    pub withdrawal: &'a Withdrawal,
    /// The configuration at startup. `effective_conf` adds the dynamic settings.
    pub conf: &'a BrokerConf,
    pub node: &'a NodeInfo,
    /// The active controller, if this node knows it.
    pub active_controller: Option<NodeId>,
    /// The broker has no contact with an active controller.
    pub is_stale: bool,
    /// Wall-clock time in milliseconds since the Unix epoch.
    pub now_ms: i64,
    /// Returns the time elapsed since the stopwatch was first called in this step of the request.
    pub stopwatch: &'a dyn Fn() -> std::time::Duration,
    /// Returns 64 random bits.
    pub random: &'a dyn Fn() -> u64,
    pub sessions: &'a RefCell<FetchSessions>,
    pub producer_ids: &'a RefCell<ProducerIdBlock>,
    pub schemas: &'a super::SchemaAccess,
    pub subject: &'a RefCell<super::RequestSubject>,
    /// The operations that `allows` has denied so far, for the shard to log.
    pub refused: RefCell<Option<RefusedOperations>>,
    /// Charges created or deleted partitions to the client's quota, and returns whether the client may proceed. If the
    /// `bool` argument is false, the client may always proceed, and is throttled afterwards. A negative count refunds
    /// an earlier charge.
    pub count_mutations: &'a dyn Fn(i64, bool) -> bool,
    pub room: ResponseRoom,
}

impl Context<'_> {
    /// This broker's configuration with its dynamic settings applied.
    pub fn effective_conf(&self) -> EffectiveConf<'_> {
        EffectiveConf {
            startup: self.conf,
            all_brokers: self.cluster.broker_configs(),
            this_broker: self.cluster.node_configs(NodeId(self.node.id)),
        }
    }

    pub fn node_id(&self) -> NodeId {
        NodeId(self.node.id)
    }

    /// The controller ID for clients: the active controller if it is a broker that isn't fenced, otherwise this broker,
    /// which forwards commands to the controller. -1 if this broker is fenced too.
    pub fn advertised_controller_id(&self) -> i32 {
        let reachable = |id: &NodeId| self.cluster.broker(*id).is_some_and(|broker| !broker.fenced);
        self.active_controller
            .filter(reachable)
            .or(Some(self.node_id()).filter(reachable))
            .map_or(-1, |id| id.0)
    }

    /// Whether the client may perform an operation that it asks for. A refusal is logged.
    pub fn allows(&self, operation: AclOperation, resource: ResourceType, name: &str) -> bool {
        let Some(authorizer) = self.authorizer() else { return true };
        let is_allowed = authorizer.allows(operation, resource, name);
        self.log_decision(is_allowed, operation, resource, name);
        is_allowed
    }

    /// Whether the client may perform an operation on at least one topic name, even if no such topic exists. A refusal
    /// is logged.
    pub fn allows_any_topic(&self, operation: AclOperation) -> bool {
        let Some(authorizer) = self.authorizer() else { return true };
        let is_allowed = authorizer.allows_any(operation, ResourceType::Topic);
        self.log_decision(is_allowed, operation, ResourceType::Topic, "*");
        is_allowed
    }

    /// Like `allows`, but doesn't log a refusal. Used to filter responses and to list authorized operations, where the
    /// client hasn't attempted the operation.
    pub fn would_allow(&self, operation: AclOperation, resource: ResourceType, name: &str) -> bool {
        self.authorizer().is_none_or(|authorizer| authorizer.allows(operation, resource, name))
    }

    /// Decides what the client may do. `None` if every client may do everything.
    fn authorizer(&self) -> Option<Authorizer<'_>> {
        let settings = self.conf.authorizer.as_ref()?;
        let Client { principal, host, .. } = &*self.header.client;
        Some(Authorizer { settings, acls: self.cluster.acls(), principal, host })
    }

    /// Refusals are only recorded here. The shard logs them, because it can limit the rate of log lines.
    fn log_decision(&self, is_allowed: bool, operation: AclOperation, resource: ResourceType, name: &str) {
        if is_allowed {
            let client = &self.header.client;
            let (principal, host) = (client.principal.as_str(), client.host.as_str());
            let (operation, resource) = (operation.name(), resource.name());
            let api = api_name(self.header.api_key);
            tracing::debug!(target: "authorizer", principal, host, api, operation, resource, name, "allowed");
            return;
        }
        let mut refused = self.refused.borrow_mut();
        let refused = refused.get_or_insert_with(|| {
            let name = name.chars().take(TOPIC_NAME_MAX).collect();
            RefusedOperations { operation, resource, name, total: 0 }
        });
        refused.total += 1;
    }

    /// Counts partitions that the client is about to create or delete towards its quota (KIP-599).
    ///
    /// # Errors
    /// The quota is used up. Clients know this error from version `error_from` of the API on. Earlier versions are
    /// throttled instead.
    pub fn count_mutations(
        &self,
        partitions: usize,
        error_from: i16,
    ) -> Result<(), (ErrorCode, &'static str)> {
        if (self.count_mutations)(countable(partitions), self.header.version >= error_from) {
            Ok(())
        } else {
            Err((ErrorCode::ThrottlingQuotaExceeded, "The throttling quota has been exceeded."))
        }
    }

    /// Refunds the quota that `count_mutations` charged, because the active controller has rejected the change.
    pub fn return_mutations(&self, partitions: usize) {
        if partitions > 0 {
            (self.count_mutations)(-countable(partitions), false);
        }
    }

    pub fn leads(&self, key: TopicPartition) -> bool {
        self.cluster.partition(key).is_some_and(|entry| entry.leader == self.node_id())
    }

    /// A broker, and where it is reached through the listener that this client uses. `None` if it isn't registered, or
    /// doesn't advertise that listener.
    pub fn reachable_broker(&self, id: NodeId) -> Option<(&BrokerEntry, &Endpoint)> {
        self.reachable(self.cluster.broker(id)?)
    }

    /// The broker to which clients are sent for a partition.
    pub fn leader_of(&self, entry: &PartitionEntry) -> NodeId {
        self.withdrawal.successor(entry).unwrap_or(entry.leader)
    }

    /// All brokers that this client can reach through its listener.
    pub fn reachable_brokers(&self) -> impl Iterator<Item = (NodeId, &BrokerEntry, &Endpoint)> {
        let brokers = self.cluster.brokers();
        brokers.filter_map(|(id, broker)| {
            self.reachable(broker).map(|(broker, endpoint)| (id, broker, endpoint))
        })
    }

    fn reachable<'a>(&'a self, broker: &'a BrokerEntry) -> Option<(&'a BrokerEntry, &'a Endpoint)> {
        let Client { listener, own_endpoint, .. } = &*self.header.client;
        let registered = broker.endpoint(listener)?;
        Some((broker, own_endpoint.as_ref().filter(|_| broker.is_standalone()).unwrap_or(registered)))
    }

    /// Sends a response in the request's version.
    pub fn respond(&self, message: &impl Encode) -> Plan {
        self.respond_in_version(message, self.header.version)
    }

    /// Sends a response in another version than the request's. Only ApiVersions needs this.
    pub fn respond_in_version(&self, message: &impl Encode, version: i16) -> Plan {
        self.respond_with(version, |writer| message.encode(writer, version))
    }

    /// Sends the response that `encode` writes.
    pub(crate) fn respond_with(
        &self,
        version: i16,
        encode: impl FnOnce(&mut Writer) -> Result<(), EncodeError>,
    ) -> Plan {
        let mut writer = Writer::with_copy_limit(ENCODED_AT_ONCE_BYTES_MAX);
        writer.i32(0);
        writer.i32(self.header.correlation_id);
        // The response header of ApiVersions is always version 0, so clients can read it before they know the broker's
        // versions (`docs/internals/kafka-behaviour.md`, row 4).
        if self.header.api_key != 18 && version >= flexible_from(self.header.api_key) {
            writer.no_tagged_fields();
        }
        match encode(&mut writer) {
            Ok(()) if writer.fits() => {
                let (throttle_time_at, errors) = (writer.throttle_time_at(), writer.take_errors());
                Plan::Respond(Response { frame: writer.into_frame(), throttle_time_at, errors })
            }
            Ok(()) => Plan::Close("the response is too large"),
            Err(error) => {
                tracing::error!(%error, "the response can't be encoded in the request's version");
                Plan::Close("the response can't be encoded in the request's version")
            }
        }
    }

    /// The user that the memory of the request's groups and transactions is billed to.
    pub(crate) fn memory_holder(&self) -> Holder {
        Holder::named(self.header.client.principal.as_str())
    }

    /// A random UUID (RFC 9562, version 4) as text.
    pub fn new_uuid(&self) -> String {
        let id = u128::from_be_bytes(self.new_topic_id().0);
        let part = |from: u32, digits: u32| (id >> (128 - 4 * (from + digits))) & ((1 << (4 * digits)) - 1);
        format!(
            "{:08x}-{:04x}-{:04x}-{:04x}-{:012x}",
            part(0, 8),
            part(8, 4),
            part(12, 4),
            part(16, 4),
            part(20, 12)
        )
    }

    /// A random UUID (RFC 9562, version 4) that isn't one of Kafka's reserved ids.
    pub fn new_topic_id(&self) -> ringlog_base::TopicId {
        ringlog_base::TopicId::from_random((self.random)(), (self.random)())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fixture;
    use ringlog_conf::AuthorizerSettings;

    #[test]
    fn refused_attempts_are_noted_for_the_log() {
        let mut fixture = Fixture::new();
        let client = Rc::new(Client::anonymous("127.0.0.1".into(), Endpoint::PLAINTEXT));
        let header =
            RequestHeader { api_key: 0, version: 13, correlation_id: 7, bytes: 0, client_id: None, client };
        let ask = |fixture: &Fixture| {
            fixture.with_context(&header, |context| {
                let allowed = [
                    context.would_allow(AclOperation::Read, ResourceType::Topic, "t"),
                    context.allows(AclOperation::Write, ResourceType::Topic, &"t".repeat(1000)),
                    context.allows_any_topic(AclOperation::Write),
                ];
                (allowed, context.refused.take())
            })
        };
        assert_eq!(ask(&fixture), ([true; 3], None));
        fixture.conf.authorizer = Some(AuthorizerSettings::default());
        let name = "t".repeat(TOPIC_NAME_MAX);
        let (operation, resource) = (AclOperation::Write, ResourceType::Topic);
        assert_eq!(
            ask(&fixture),
            ([false; 3], Some(RefusedOperations { operation, resource, name, total: 2 }))
        );
    }
}
