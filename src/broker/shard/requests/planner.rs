//! Lends the APIs (`ringlog-api`) what they need to plan a request, including the state that they keep between
//! requests.

use super::PRODUCE;
use super::connection::Ticket;
use super::quotas::Quotas;
use super::trace::TracedRequest;
use ringlog_api::{
    Context, FetchSessions, ProducerIdBlock, RefusedOperations, RequestHeader, SchemaAccess, api_name,
};
use ringlog_audit::{Entry, json};
use ringlog_base::limits::DECODED_BYTES_MAX;
use ringlog_base::memory::Allowance;
use ringlog_base::memory::PoolKind;
use ringlog_group::OFFSETS_TOPIC;
use ringlog_metrics::incidents::{IncidentKey, IncidentKind};
use ringlog_security::acl::AclOperation;
use ringlog_shard_context::node::NodeContext;
use ringlog_wire::Reader;
use std::cell::{OnceCell, RefCell};
use std::rc::Rc;

/// A shorter request can't name enough groups to reach its memory limit.
const MANY_ELEMENTS_BYTES_MIN: usize = 32 * 1024;

pub(super) struct Planner {
    node: Rc<NodeContext>,
    quotas: Rc<Quotas>,
    sessions: RefCell<FetchSessions>,
    producer_ids: RefCell<ProducerIdBlock>,
    schemas: SchemaAccess,
}

impl Planner {
    pub(super) fn new(node: Rc<NodeContext>, quotas: Rc<Quotas>, schemas: SchemaAccess) -> Self {
        let sessions = FetchSessions::new(Allowance::new(node.pool(PoolKind::FetchSessions), node.shards()));
        Planner { node, quotas, sessions: sessions.into(), producer_ids: RefCell::default(), schemas }
    }

    pub(super) fn sessions(&self) -> &RefCell<FetchSessions> {
        &self.sessions
    }

    /// Raises the memory limit of a request so that it may name everything that the cluster has.
    pub(super) fn allow_naming(&self, api_key: i16, body: &mut Reader) {
        if body.remaining() > MANY_ELEMENTS_BYTES_MIN && api_key != PRODUCE {
            body.allow_memory(self.naming_bytes_of_groups());
        }
        body.allow_memory(self.node.view().read().naming_bytes());
    }

    /// What a request that names each group of the cluster may count in addition to its fixed limit. A broker knows only
    /// the groups that it coordinates. Half of the fixed limit is left as a margin, because others may have more.
    fn naming_bytes_of_groups(&self) -> usize {
        let view = self.node.view().read();
        let partitions = view.topic(OFFSETS_TOPIC).map_or(&[][..], |topic| &topic.partitions);
        let led = partitions.iter().filter(|partition| partition.leader == self.node.id()).count();
        let bytes = (self.node.pool(PoolKind::Groups).naming_bytes() * partitions.len()).checked_div(led);
        bytes.unwrap_or(0).saturating_sub(DECODED_BYTES_MAX / 2).min(self.node.conf().memory.total_bytes / 32)
    }

    /// Builds the context in which a request is processed, and calls `run` with it.
    pub(super) fn with_context<T>(&self, ticket: &Ticket, run: impl FnOnce(&Context<'_>) -> T) -> T {
        let request: &TracedRequest = &ticket.request;
        let (view, world) = (self.node.view(), self.node.world());
        let random = || world.random();
        let (started, memory) = (OnceCell::new(), ticket.connection.memory());
        let stopwatch = || {
            let now = world.mono();
            now - *started.get_or_init(|| now)
        };
        let count_mutations = |partitions, strict| self.quotas.count_mutations(request, partitions, strict);
        let busy = request.busy_time().map(|time| (time, world.mono()));
        let context = Context {
            header: request,
            cluster: &view.read(),
            withdrawal: &view.withdrawal(),
            conf: self.node.conf(),
            node: self.node.info(),
            active_controller: view.controller(),
            is_stale: view.is_stale(),
            now_ms: world.wall_ms(),
            stopwatch: &stopwatch,
            random: &random,
            sessions: &self.sessions,
            producer_ids: &self.producer_ids,
            schemas: &self.schemas,
            subject: ticket.connection.subject(),
            refused: RefCell::default(),
            count_mutations: &count_mutations,
            room: memory.response_room(request),
        };
        let result = run(&context);
        if let Some(bytes) = context.room.held.get() {
            request.charge(&memory, |memory| memory.set_listing(bytes));
        }
        if let Some(refused) = context.refused.take() {
            log_refused(&self.node, ticket, &refused);
        }
        if let Some((time, began)) = busy {
            request.set_busy_time(time + (world.mono() - began));
        }
        result
    }
}

fn log_refused(node: &NodeContext, ticket: &Ticket, refused: &RefusedOperations) {
    let header: &RequestHeader = &ticket.request;
    let (principal, host) = (header.client.principal.as_str(), header.client.host.as_str());
    let (operation, resource) = (refused.operation.name(), refused.resource.name());
    let (api, name, total) = (api_name(header.api_key), refused.name.as_str(), refused.total);
    // The console asks for everything that it can show, whatever its user may see.
    if !ticket.connection.is_console() {
        node.note(
            IncidentKind::Denied,
            IncidentKey { client: principal, host, what: operation, resource, name },
        );
    }
    let is_look = matches!(refused.operation, AclOperation::Describe | AclOperation::DescribeConfigs);
    if !(is_look && ticket.connection.is_console()) {
        let details =
            json!({ "operation": operation, "resource": resource, "request": api, "refused": total });
        let entry = Entry::change("authorize", name, details).by(&super::audit::author_of(header));
        node.audit([entry.denied()]);
    }
    let Some(suppressed) = node.may_log("authorizer") else { return };
    tracing::info!(
        target: "authorizer", principal, host, api, operation, resource, name, total, suppressed,
        "refused an operation"
    );
}
