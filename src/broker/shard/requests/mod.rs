//! Client connections, and the processing of requests.
//!
//! `connection` reads requests and sends responses in order. `api::plan` decides what a request needs, and `perform`
//! does it: calls partitions, coordinators or the active controller (`calls`), or reads records (`fetch`). The plan is
//! then resumed with the results. On listeners with SASL, `authentication` comes before everything else.
//! `turns` shares the shard's time among the connections, and `jobs` leaves long work to helper threads.
//! Large requests are processed in steps (`pauses`), and their memory is counted (`request_memory`).
//! `share` has the steps of share groups. `operator` answers requests that have no connection.
//! `observations` remembers what requests show for a diagnosis.

mod authentication;
mod calls;
mod connection;
mod fetch;
mod jobs;
mod observations;
mod operator;
mod password_queue;
mod pauses;
mod quota_holds;
mod quotas;
mod request_memory;
mod response_memory;
mod revocation;
mod share;
mod trace;
mod turns;
mod usage;

use super::BrokerRuntime;
use super::message::ToRequests;
use super::node::NodeContext;
use super::outbox::Outbox;
use connection::Ticket;
use observations::{ProducerHabits, note_connection, note_errors};
use pauses::{Awaited, command_in_steps, pause, pause_plan};
use ringlog_api::{
    Context, FetchSessions, Plan, PlanContinuation, ProducerIdBlock, RefusedOperations, RequestHeader,
    api_name,
};
use ringlog_base::limits::{DECODED_BYTES_MAX, SMALL_REQUEST_BYTES_MAX};
use ringlog_base::memory::PoolKind;
use ringlog_base::notify::Notify;
use ringlog_cluster::{Command, CommandOutcome};
use ringlog_conf::{Listener, SecurityProtocol};
use ringlog_group::OFFSETS_TOPIC;
use ringlog_group::call::GroupOp;
use ringlog_io::World;
use ringlog_metrics::incidents::{IncidentKey, IncidentKind};
use ringlog_metrics::{DisconnectReason, FlightRecorder, Stage};
use ringlog_peer::query::{ApiUse, ClientUse};
use ringlog_replica::call::PartitionCall;
use ringlog_security::SubjectRules;
use ringlog_security::sasl::RecentLogins;
use ringlog_storage::AppendRoom;
use ringlog_wire::{DecodeError, Reader};
use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::time::Duration;
use trace::TracedRequest;

/// A shorter request can't name enough groups to reach its memory limit.
const MANY_ELEMENTS_BYTES_MIN: usize = 32 * 1024;

/// The API key of Produce.
const PRODUCE: i16 = 0;

/// A request whose decoded form is larger than this (over 2,000 elements) yields to other clients before it is
/// executed.
const PLANNED_WITHOUT_PAUSE_BYTES_MAX: usize = 512 * 1024;

/// The connections of this shard, and their requests.
pub(super) struct Requests<B: BrokerRuntime> {
    node: Rc<NodeContext<B>>,
    append_room: AppendRoom,
    /// The rules that map certificates to principals, for each listener with certificate authentication.
    subject_rules: Vec<Option<Rc<SubjectRules>>>,
    /// The memory of responses that clients haven't received yet.
    memory: Rc<response_memory::Budget>,
    calls: RefCell<calls::PendingCalls>,
    fetches: RefCell<fetch::Fetches>,
    /// Notified when a fetch has an earlier deadline than all others.
    fetch_timer: Notify,
    /// The number of requests that wait for the active controller.
    commands_in_progress: Cell<usize>,
    jobs_in_progress: Cell<usize>,
    turns: turns::Turns,
    sessions: RefCell<FetchSessions>,
    producer_ids: RefCell<ProducerIdBlock>,
    quota_use: quotas::QuotaUse,
    usage: usage::Usage,
    pub(super) habits: ProducerHabits,
    slowest: RefCell<FlightRecorder>,
    sasl_connections: revocation::SaslConnections,
    share_connections: share::ShareConnections,
    /// `None` before the first login with a password.
    logins: RefCell<Option<RecentLogins>>,
    password_queue: password_queue::PasswordQueue,
    /// The number of delegation tokens whose keys are being derived.
    token_derivations: Cell<usize>,
    /// The number of requests so far. Every n-th request is timed precisely.
    count: Cell<u64>,
}

/// The rules for a listener's client certificates. A SASL listener has no rules, because SASL decides who the client
/// is.
fn subject_rules(listener: &Listener) -> Option<Rc<SubjectRules>> {
    let tls = listener.tls.as_ref().filter(|_| listener.protocol == SecurityProtocol::Ssl)?;
    Some(Rc::new(SubjectRules::parse(&tls.principal_rules).expect("checked before the shards started")))
}

impl<B: BrokerRuntime> Requests<B> {
    pub(super) fn new(node: Rc<NodeContext<B>>, append_room: AppendRoom) -> Rc<Self> {
        let response_bytes = node.conf().memory.response_bytes / usize::from(node.shards());
        let memory = response_memory::Budget::new(response_bytes, node.pool(PoolKind::LargeBatches).clone());
        let session_bytes = node.conf().memory.fetch_session_bytes / usize::from(node.shards());
        let subject_rules = node.conf().net.listeners.iter().map(subject_rules).collect();
        Rc::new(Requests {
            node,
            append_room,
            subject_rules,
            memory,
            calls: RefCell::default(),
            fetches: RefCell::default(),
            fetch_timer: Notify::default(),
            commands_in_progress: Cell::default(),
            jobs_in_progress: Cell::default(),
            turns: turns::Turns::default(),
            sessions: RefCell::new(FetchSessions::new(session_bytes)),
            producer_ids: RefCell::default(),
            quota_use: quotas::QuotaUse::default(),
            usage: usage::Usage::default(),
            habits: ProducerHabits::default(),
            slowest: RefCell::default(),
            sasl_connections: revocation::SaslConnections::default(),
            share_connections: share::ShareConnections::default(),
            logins: RefCell::default(),
            password_queue: password_queue::PasswordQueue::default(),
            token_derivations: Cell::default(),
            count: Cell::default(),
        })
    }

    pub(super) fn handle(self: &Rc<Self>, message: ToRequests, out: &mut Outbox) {
        match message {
            ToRequests::PartitionReplies(replies) => self.take_partition_replies(replies, out),
            ToRequests::GroupReplies(replies) => self.take_replies(replies, out),
            ToRequests::TxnReplies(replies) => self.take_replies(replies, out),
            ToRequests::ShareReplies(replies) => self.take_replies(replies, out),
            ToRequests::Recall(connection) => self.share_connections.recall(connection, &self.node),
            ToRequests::Fetch { set, event } => self.take_fetch_event(set, event, out),
            ToRequests::QuotaUse(uses) => self.take_report(&uses),
            ToRequests::AnswerOperator { from, request } => self.answer_operator(from, *request),
            ToRequests::Revoke(revocation) => self.revoke(&revocation),
        }
    }

    /// The bytes that responses use, and the bytes that fetch sessions use.
    pub(super) fn memory_use(&self) -> (usize, usize) {
        (self.memory.used(), self.sessions.borrow().bytes())
    }

    /// At most `most` clients of this shard, in the order of their IDs, beginning after `after`.
    pub(super) fn clients(&self, after: Option<&str>, most: usize) -> Vec<ClientUse> {
        self.usage.clients(after, most)
    }

    pub(super) fn most_connected_client(&self) -> (String, usize) {
        self.usage.most_connected()
    }

    /// The APIs that clients of this shard have used.
    pub(super) fn apis(&self) -> Vec<ApiUse> {
        self.usage.apis()
    }

    /// Whether all requests have their responses, except fetches that wait for records.
    pub(super) fn is_idle(&self) -> bool {
        self.calls.borrow().is_empty()
            && self.commands_in_progress.get() == 0
            && self.jobs_in_progress.get() == 0
    }

    /// Starts to process a request. Its response goes to the ticket, now or later. Returns whether any of its calls
    /// concerns this shard.
    fn begin(self: &Rc<Self>, ticket: Ticket, mut body: Reader, out: &mut Outbox) -> bool {
        if body.remaining() > MANY_ELEMENTS_BYTES_MIN && ticket.request.api_key != PRODUCE {
            body.allow_memory(self.naming_bytes_of_groups());
        }
        body.allow_memory(self.node.view().read().naming_bytes());
        self.node.metrics().count_request(ticket.request.api_key);
        self.usage.count_request(ticket.request.api_key);
        if !ticket.connection.has_traffic() {
            note_connection(&self.node, &ticket);
        }
        ticket.connection.traffic(&self.usage, &ticket.request).count_request(ticket.request.bytes);
        // Authentication requests don't count towards quotas, because the client isn't known yet.
        if self.has_quotas() && ticket.identity().is_known() {
            ticket.request.set_busy_time(Duration::ZERO);
        }
        self.plan_request(ticket, body, out)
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

    /// Decodes a request and begins to execute it. If the request is large and there is no memory, waits and tries
    /// again.
    fn plan_request(self: &Rc<Self>, ticket: Ticket, mut body: Reader, out: &mut Outbox) -> bool {
        let memory = ticket.connection.memory();
        let unread = (!memory.admits_large_request()).then(|| body.clone());
        if unread.is_some() {
            body.limit_memory(memory.request_bytes_in_shortage(ticket.request.api_key));
        }
        // A request that was admitted despite a memory shortage must not pause, because it would hold the memory
        // meanwhile.
        let may_pause = unread.is_none();
        let memory_left = body.memory_left();
        let plan = self.with_context(&ticket, |context| ringlog_api::plan(context, &mut body));
        if let (Err(DecodeError::Elements), Some(body)) = (&plan, unread) {
            let again = |requests: &Rc<Self>, ticket: Ticket, out: &mut Outbox| {
                if !ticket.connection.is_closing() {
                    requests.plan_request(ticket, body, out);
                }
            };
            pause(self, ticket, Awaited::RequestMemory, Box::new(again));
            return false;
        }
        let decoded = memory_left - body.memory_left();
        if decoded > SMALL_REQUEST_BYTES_MAX {
            memory.charge(&ticket.request, |memory| memory.set_decoded(decoded));
        }
        self.end_stage(&ticket, Stage::Decode);
        self.count_producer_use(&ticket);
        match plan {
            Ok(plan) => {
                if decoded <= PLANNED_WITHOUT_PAUSE_BYTES_MAX || !may_pause {
                    return self.perform(ticket, plan, out);
                }
                let perform = |requests: &Rc<Self>, ticket, out: &mut Outbox| {
                    requests.perform(ticket, plan, out);
                };
                pause(self, ticket, Awaited::OtherClients, Box::new(perform));
                false
            }
            Err(error) => {
                self.close_connection(&ticket, DisconnectReason::Malformed, &error.to_string());
                false
            }
        }
    }

    fn count_produced(&self, ticket: &Ticket, calls: &[PartitionCall]) {
        if ticket.request.api_key == PRODUCE {
            let records = calls.iter().map(|call| call.op.produced_records()).sum();
            ticket.connection.traffic(&self.usage, &ticket.request).count_produce(records);
            self.habits.observe(&self.node, ticket, calls);
            let topic = calls.first().map(|call| call.partition.topic);
            ticket
                .request
                .topic
                .set(topic.filter(|topic| calls.iter().all(|call| call.partition.topic == *topic)));
        }
    }

    /// Performs the next step of a request's `Plan`. Returns whether any of its calls concerns this shard.
    fn perform(self: &Rc<Self>, ticket: Ticket, plan: Plan, out: &mut Outbox) -> bool {
        match plan {
            Plan::Partitions(calls, then) => {
                self.count_produced(&ticket, &calls);
                return self.ask(ticket, calls, then, out);
            }
            Plan::Respond(mut response) => {
                self.end_stage(&ticket, Stage::Answer);
                self.usage.count_errors(ticket.request.api_key, &response.errors);
                note_errors(&self.node, &ticket, &response.errors);
                self.count_response(&ticket, &mut response);
                ticket.answer(response.frame);
            }
            Plan::NoResponse => ticket.end_without_response(),
            Plan::Close(reason) => self.close_connection(&ticket, DisconnectReason::Unanswerable, reason),
            Plan::Pause { needs_memory, then } => {
                let awaited = if needs_memory { Awaited::ListingMemory } else { Awaited::Nothing };
                pause_plan(self, ticket, awaited, then);
            }
            Plan::Groups(calls, then) => {
                // A group member's request may wait for minutes, so its memory is released here. The coordinator
                // accounts for the parts that it keeps.
                if calls
                    .first()
                    .is_some_and(|call| matches!(call.op, GroupOp::Join { .. } | GroupOp::Sync(_)))
                {
                    ticket.request.memory.take();
                }
                self.ask(ticket, calls, then, out);
            }
            Plan::Txns(calls, then) => drop(self.ask(ticket, calls, then, out)),
            Plan::Verify(calls, then) => self.verify(ticket, calls, then, out),
            Plan::Cluster(commands, then) => self.command(ticket, commands, then),
            Plan::Compute(job, then) => self.begin_job(ticket, job, then),
            Plan::Fetch(plan) => {
                // Release the request's memory, so that a waiting fetch doesn't hold up large requests. Fetches do
                // their own accounting.
                ticket.request.memory.take();
                self.begin_fetch(ticket, *plan, out);
            }
            Plan::Shares(calls, then) => share::call(self, ticket, calls, then, out),
            Plan::ShareFetch(plan, then) => share::begin_fetch(self, ticket, *plan, then),
            Plan::ShakeHands { mechanism, then } => self.shake_hands(ticket, &mechanism, then, out),
            Plan::Authenticate { message, then } => self.authenticate(ticket, &message, then, out),
            Plan::DeriveTokenKeys { hmac, then } => self.derive_token_keys(ticket, hmac, then),
            Plan::Refuse(frame) => self.refuse(ticket, frame),
        }
        false
    }

    /// Continues a request with the results that it has waited for.
    fn resume<T>(self: &Rc<Self>, ticket: Ticket, then: PlanContinuation<T>, answers: T, out: &mut Outbox) {
        let plan = self.with_context(&ticket, |context| then(context, answers));
        self.perform(ticket, plan, out);
    }

    fn command(
        self: &Rc<Self>,
        ticket: Ticket,
        commands: Vec<Command>,
        then: PlanContinuation<Vec<CommandOutcome>>,
    ) {
        self.commands_in_progress.set(self.commands_in_progress.get() + 1);
        let requests = self.clone();
        self.node.world().spawn(async move {
            let outcomes = command_in_steps(&requests.node, commands).await;
            let connection = ticket.connection.clone();
            requests.wait_for_turn(&connection).await;
            requests.commands_in_progress.set(requests.commands_in_progress.get() - 1);
            requests.work_for(&connection, || {
                let mut out = requests.node.outbox();
                requests.resume(ticket, then, outcomes, &mut out);
                requests.node.route(out);
            });
        });
    }

    /// Builds the context in which a request is processed, and calls `run` with it.
    fn with_context<T>(self: &Rc<Self>, ticket: &Ticket, run: impl FnOnce(&Context<'_>) -> T) -> T {
        let request: &TracedRequest = &ticket.request;
        let (view, world) = (self.node.view(), self.node.world());
        let random = || world.random();
        let (started, memory) = (OnceCell::new(), ticket.connection.memory());
        let stopwatch = || {
            let now = world.mono();
            now - *started.get_or_init(|| now)
        };
        let count_mutations = |partitions, strict| self.count_mutations(request, partitions, strict);
        let busy = request.busy_time().map(|time| (time, world.mono()));
        let context = Context {
            header: request,
            cluster: &view.read(),
            withdrawal: &view.withdrawal(),
            conf: self.node.conf(),
            node: self.node.info(),
            active_controller: view.controller(),
            now_ms: world.wall_ms(),
            stopwatch: &stopwatch,
            random: &random,
            sessions: &self.sessions,
            producer_ids: &self.producer_ids,
            refused: RefCell::default(),
            count_mutations: &count_mutations,
            room: memory.response_room(request),
        };
        let result = run(&context);
        if let Some(bytes) = context.room.held.get() {
            memory.charge(request, |memory| memory.set_listing(bytes));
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

fn log_refused<B: BrokerRuntime>(node: &NodeContext<B>, ticket: &Ticket, refused: &RefusedOperations) {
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
    let Some(suppressed) = node.may_log("authorizer") else { return };
    tracing::info!(
        target: "authorizer", principal, host, api, operation, resource, name, total, suppressed,
        "refused an operation"
    );
}
