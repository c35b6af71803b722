//! What the requests of clients show for a diagnosis (`docs/internals/design/tools.md`): the errors that they get, and
//! the habits of producers. All tables have a fixed size.

use super::connection::{Connection, Ticket};
use ringlog_api::api_name;
use ringlog_audit::{Author, Entry};
use ringlog_base::{ErrorCode, ProducerId, SortedMap, TopicId};
use ringlog_conf::topic::TopicConf;
use ringlog_metrics::DisconnectReason;
use ringlog_metrics::incidents::{ErrorDetail, IncidentKey, IncidentKind};
use ringlog_metrics::layout::TransactionalWriter;
use ringlog_replica::call::{PartitionCall, PartitionOp};
use ringlog_shard_context::node::NodeContext;
use ringlog_wire::ResponseError;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

/// A producer begins each of its partitions with the sequence number 0. The shard remembers this many new producers,
/// so that each counts once.
const NEW_PRODUCERS_MAX: usize = 32;

/// Maximum number of transactional IDs. A new ID replaces the ID that has been idle for longest.
const WRITERS_MAX: usize = 512;

/// Longer transactional IDs aren't remembered.
const WRITER_ID_BYTES_MAX: usize = 256;

/// A batch is compared with its topic's retention only if it is this old, and only once in the second time, because
/// the settings of the topic have to be parsed.
const OLD_BATCH_MS: i64 = 60_000;
const RETENTION_CHECK_MS: u64 = 200;

/// The APIs with which a client joins a group.
const JOINING: [&str; 4] =
    ["JoinGroup", "ConsumerGroupHeartbeat", "ShareGroupHeartbeat", "StreamsGroupHeartbeat"];

/// The error messages of these APIs and of `JOINING` are remembered. Other messages may quote settings or credentials,
/// which the readers of findings may have no right to see.
const QUOTED: [&str; 4] = ["Produce", "CreateTopics", "CreatePartitions", "ShareAcknowledge"];

#[derive(Default)]
pub struct ProducerHabits {
    new_producers: RefCell<VecDeque<ProducerId>>,
    writers: RefCell<SortedMap<String, Writer>>,
    next_retention_check_ms: Cell<u64>,
}

/// The last write under a transactional ID.
struct Writer {
    connection: Weak<Connection>,
    last_ms: u64,
    pause_max_ms: u64,
}

impl ProducerHabits {
    /// Looks at the batches of a Produce request.
    pub(super) fn observe(&self, node: &NodeContext, ticket: &Ticket, calls: &[PartitionCall]) {
        let now = node.now();
        for (nth, call) in calls.iter().enumerate() {
            let PartitionOp::Produce(op) = &call.op else { continue };
            let (meta, topic) = (&op.meta, call.partition.topic);
            if let Some(transaction) = op.transaction.as_ref().filter(|_| nth == 0) {
                self.note_write(now.mono_ms, &transaction.transactional_id, &ticket.connection);
            }
            if meta.is_idempotent() && meta.base_sequence == 0 && self.is_new(meta.producer_id) {
                note(node, ticket, IncidentKind::NewProducer, "", topic);
            }
            let age_ms = now.wall_ms.saturating_sub(meta.max_timestamp);
            if meta.max_timestamp >= 0
                && age_ms > OLD_BATCH_MS
                && now.mono_ms >= self.next_retention_check_ms.get()
            {
                self.next_retention_check_ms.set(now.mono_ms + RETENTION_CHECK_MS);
                if retention_ms(node, topic).is_some_and(|retention_ms| age_ms > retention_ms) {
                    // The day is exact enough, and lets the batches share an incident.
                    let day = (meta.max_timestamp / 86_400_000).to_string();
                    note(node, ticket, IncidentKind::ExpiredOnArrival, &day, topic);
                }
            }
        }
    }

    fn is_new(&self, producer: ProducerId) -> bool {
        let mut known = self.new_producers.borrow_mut();
        if known.contains(&producer) {
            return false;
        }
        known.truncate(NEW_PRODUCERS_MAX - 1);
        known.push_front(producer);
        true
    }

    fn note_write(&self, now_ms: u64, id: &str, connection: &Rc<Connection>) {
        let (mut writers, connection) = (self.writers.borrow_mut(), Rc::downgrade(connection));
        if let Some(writer) = writers.get_mut(id) {
            let pause_max_ms = writer.pause_max_ms.max(now_ms.saturating_sub(writer.last_ms));
            *writer = Writer { connection, last_ms: now_ms, pause_max_ms };
        } else if id.len() <= WRITER_ID_BYTES_MAX {
            if writers.len() == WRITERS_MAX
                && let Some(idlest) =
                    writers.iter().min_by_key(|(_, it)| it.last_ms).map(|(id, _)| id.clone())
            {
                writers.remove(&idlest);
            }
            writers.insert(id.to_owned(), Writer { connection, last_ms: now_ms, pause_max_ms: 0 });
        }
    }

    /// The last write under a transactional ID, if it came through this shard.
    pub fn writer(&self, now_ms: u64, id: &str) -> Option<TransactionalWriter> {
        self.writers.borrow().get(id).map(|writer| TransactionalWriter {
            id: id.to_owned(),
            idle_ms: now_ms.saturating_sub(writer.last_ms),
            pause_max_ms: writer.pause_max_ms,
            is_connected: writer.connection.upgrade().is_some_and(|it| !it.is_closing()),
        })
    }
}

/// After how long a topic deletes records by the timestamps of their producers. `None` if it never does.
fn retention_ms(node: &NodeContext, topic: TopicId) -> Option<i64> {
    let view = node.view().read();
    let conf = TopicConf::check(&view.topic_by_id(topic)?.configs, &node.settings(&view)).ok()?;
    conf.retention_ms.filter(|_| conf.cleanup_delete && !conf.log_append_time)
}

/// Remembers the first request of a connection.
pub(super) fn note_connection(node: &NodeContext, Ticket { request, connection, .. }: &Ticket) {
    if !connection.is_console() {
        let client = request.client_id.as_deref().unwrap_or_default();
        node.note(
            IncidentKind::NewConnection,
            IncidentKey { client, host: &request.client.host, ..IncidentKey::default() },
        );
    }
}

/// Counts the reason for which the broker ends a connection, and logs it unless there are too many.
pub(super) fn note_end(node: &NodeContext, connection: &Connection, cause: DisconnectReason, reason: &str) {
    node.metrics().count_disconnect(cause);
    if cause == DisconnectReason::FailedTls {
        let client = connection.identity().client();
        node.audit([Entry::failed_login(&client.listener, reason).by(&Author::new("", &client.host, ""))]);
    }
    if let Some(kind) = incident_of_end(cause) {
        node.note(kind, IncidentKey { host: &connection.host(), what: reason, ..IncidentKey::default() });
    }
    if let Some(suppressed) = node.may_log(cause.log_kind()) {
        tracing::info!(peer = %connection.peer(), reason, suppressed, "closing a connection");
    }
}

/// The incident that a closed connection counts as. Idle connections are closed routinely.
fn incident_of_end(cause: DisconnectReason) -> Option<IncidentKind> {
    use DisconnectReason as Reason;
    match cause {
        Reason::IdleOrSlow => None,
        Reason::Unauthenticated => Some(IncidentKind::LoginFailed),
        Reason::FailedTls => Some(IncidentKind::TlsFailed),
        Reason::InvalidFrameLength | Reason::Malformed | Reason::Unanswerable => {
            Some(IncidentKind::BadRequest)
        }
        Reason::NoReceiveMemory | Reason::UnreadResponses | Reason::OverQuota => {
            Some(IncidentKind::Disconnected)
        }
    }
}

/// Remembers the errors of a response.
pub(super) fn note_errors(
    node: &NodeContext,
    Ticket { request, connection, .. }: &Ticket,
    errors: &[ResponseError],
) {
    for it in errors.iter().filter(|_| !connection.is_console()) {
        let Some(error) = ErrorCode::from_code(it.code) else { continue };
        let api = api_name(request.api_key);
        let Some(kind) = incident_of(error, api) else { continue };
        let (view, subject) = (node.view().read(), connection.subject().borrow());
        let (group, transactional_id) = subject.names(request);
        let key = IncidentKey {
            client: request.client_id.as_deref().unwrap_or_default(),
            host: &request.client.host,
            what: error.name(),
            resource: api,
            name: view.topic_by_id(it.topic_id).map_or(it.topic.as_str(), |topic| topic.name.as_str()),
        };
        let detail = ErrorDetail {
            group: if it.group.is_empty() { group } else { it.group.as_str() },
            transactional_id,
            partition: it.partition,
            offset: it.offset,
            message: if QUOTED.contains(&api) || JOINING.contains(&api) { it.message.as_str() } else { "" },
        };
        node.note_error(kind, key, detail);
    }
}

/// Remembers the errors of a request that gets no response. The client never learns of them.
pub(super) fn note_unsent_errors(node: &NodeContext, ticket: &Ticket) {
    let errors = ticket.connection.subject().borrow_mut().take_unsent();
    note_errors(node, ticket, &errors);
}

fn note(node: &NodeContext, Ticket { request, .. }: &Ticket, kind: IncidentKind, what: &str, topic: TopicId) {
    let view = node.view().read();
    let key = IncidentKey {
        client: request.client_id.as_deref().unwrap_or_default(),
        host: &request.client.host,
        what,
        resource: api_name(request.api_key),
        name: view.topic_by_id(topic).map_or("", |it| &it.name),
    };
    node.note(kind, key);
}

/// How an error is remembered. An error that isn't listed is remembered too, so that no problem needs a rule to show.
fn incident_of(error: ErrorCode, api: &str) -> Option<IncidentKind> {
    use ErrorCode as E;
    match error {
        E::GroupIdNotFound | E::UnsupportedVersion if JOINING.contains(&api) => Some(IncidentKind::Failed),
        // Steps of the protocol.
        E::None
        | E::MemberIdRequired
        | E::RebalanceInProgress
        | E::ConcurrentTransactions
        | E::UnstableOffsetCommit
        | E::StaleMemberEpoch
        | E::FetchSessionIdNotFound
        | E::UnknownSubscriptionId
        | E::ThrottlingQuotaExceeded
        // Answers that tools expect when they look whether something exists or is needed.
        | E::UnsupportedVersion
        | E::TopicAlreadyExists
        | E::GroupIdNotFound
        | E::NonEmptyGroup
        | E::ResourceNotFound
        | E::TransactionalIdNotFound
        | E::SecurityDisabled
        | E::DelegationTokenAuthDisabled
        | E::ElectionNotNeeded
        | E::NoReassignmentInProgress
        // These have incidents with more details.
        | E::TopicAuthorizationFailed
        | E::GroupAuthorizationFailed
        | E::ClusterAuthorizationFailed
        | E::TransactionalIdAuthorizationFailed
        | E::DelegationTokenAuthorizationFailed
        | E::UnsupportedSaslMechanism
        | E::IllegalSaslState
        | E::SaslAuthenticationFailed => None,
        E::CoordinatorNotAvailable
        | E::OffsetOutOfRange
        | E::CorruptMessage
        | E::UnknownTopicOrPartition
        | E::MessageTooLarge
        | E::RecordListTooLarge
        | E::InconsistentGroupProtocol
        | E::InvalidSessionTimeout
        | E::InvalidTimestamp
        | E::InvalidReplicationFactor
        | E::InvalidProducerEpoch
        | E::InvalidTransactionTimeout
        | E::GroupMaxSizeReached
        | E::FencedInstanceId
        | E::InvalidRecord
        | E::ProducerFenced
        | E::OffsetMetadataTooLarge => Some(IncidentKind::Rejected),
        _ => Some(IncidentKind::Failed),
    }
}
