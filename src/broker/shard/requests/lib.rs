//! Client connections, and the processing of requests.
//!
//! `serve` reads requests and sends responses in order. `api::plan` decides what a request needs (`planner`), and
//! `perform` passes each step on: calls to partitions, coordinators or the active controller (`calls`), or reads of
//! records (`fetch`). The plan is then resumed with the results. On listeners with SASL, `authentication` and `logins`
//! come before everything else. `turns` shares the shard's time among the connections, and `jobs` leaves long work to
//! helper threads. Large requests are processed in steps (`pauses`), and their memory is counted (`request_memory`).
//! `share` has the steps of share groups. `observations` and `fetch_offsets` remember what requests show for a diagnosis.
//!
//! `Requests` has no state of its own. It passes each step of a request to the type that owns the state.

mod audit;
mod authentication;
mod calls;
mod connection;
mod fetch;
mod fetch_limits;
mod fetch_offsets;
mod fetch_state;
mod gate;
mod jobs;
mod logins;
mod observations;
mod password_queue;
mod pauses;
mod planner;
mod quota_holds;
mod quotas;
mod request_memory;
mod response_memory;
mod revocation;
mod serve;
mod share;
mod trace;
mod turns;
mod usage;
mod write_room;

pub use logins::TokenVerifiers;
pub use ringlog_api::PayloadChecker;

use connection::{Connection, Ticket};
use fetch::{Fetches, Progress};
use logins::Logins;
use observations::{ProducerHabits, note_connection, note_errors};
use pauses::{Awaited, command_in_steps, wait_for_batch_memory};
use quotas::Quotas;
use ringlog_api::{Plan, PlanContinuation, SchemaAccess};
use ringlog_base::Origin;
use ringlog_base::limits::SMALL_REQUEST_BYTES_MAX;
use ringlog_base::memory::Allowance;
use ringlog_base::memory::PoolKind;
use ringlog_cluster::{Author, Command, CommandOutcome, MetadataVersion};
use ringlog_group::call::GroupOp;
use ringlog_io::TimeSlice;
use ringlog_metrics::{DisconnectReason, RequestHistograms, Stage};
use ringlog_replica::call::PartitionCall;
use ringlog_security::acl::Authorizer;
use ringlog_shard_context::mesh::BufferedMesh;
use ringlog_shard_context::message::{FromAnswer, ToMirrors, ToPartitions, ToRequests};
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_context::operation::by_owner;
use ringlog_shard_context::outbox::Outbox;
use ringlog_storage::Backpressure;
use ringlog_wire::{DecodeError, Reader};
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The API key of Produce.
const PRODUCE: i16 = 0;

/// A request whose decoded form is larger than this (over 2,000 elements) yields to other clients before it is
/// executed.
const PLANNED_WITHOUT_PAUSE_BYTES_MAX: usize = 512 * 1024;

/// The connections of this shard, and their requests.
pub struct Requests {
    node: Rc<NodeContext>,
    write_room: write_room::WriteRoom,
    mesh: Rc<BufferedMesh>,
    memory: Rc<response_memory::Budget>,
    /// The requests beyond `PIPELINE_MAX` on all connections.
    extra_requests: Rc<Cell<usize>>,
    planner: planner::Planner,
    calls: calls::PendingCalls,
    fetches: Fetches,
    tasks: jobs::Tasks,
    turns: turns::Turns,
    quotas: Rc<Quotas>,
    holds: quota_holds::QuotaHolds,
    logins: Logins,
    sasl_connections: revocation::SaslConnections,
    share_connections: share::ShareConnections,
    usage: usage::Usage,
    habits: ProducerHabits,
    tracer: trace::Tracer,
}

impl Requests {
    pub fn new(
        node: Rc<NodeContext>,
        backpressure: Backpressure,
        mesh: Rc<BufferedMesh>,
        token_verifiers: TokenVerifiers,
        checker: Arc<dyn PayloadChecker>,
        stages: Arc<RequestHistograms>,
    ) -> Rc<Self> {
        let allowance = Allowance::new(node.pool(PoolKind::Responses), node.shards());
        let memory = response_memory::Budget::new(allowance, node.pool(PoolKind::LargeBatches).clone());
        let quotas = Quotas::new(node.clone());
        Rc::new(Requests {
            write_room: write_room::WriteRoom::new(backpressure),
            mesh,
            memory,
            planner: planner::Planner::new(node.clone(), quotas.clone(), SchemaAccess::new(checker)),
            extra_requests: Rc::default(),
            calls: Default::default(),
            fetches: Fetches::new(node.clone(), quotas.clone()),
            tasks: Default::default(),
            turns: Default::default(),
            holds: quota_holds::QuotaHolds::new(node.clone(), quotas.clone()),
            quotas,
            logins: Logins::new(node.clone(), token_verifiers),
            sasl_connections: Default::default(),
            share_connections: Default::default(),
            usage: Default::default(),
            habits: Default::default(),
            tracer: trace::Tracer::new(stages),
            node,
        })
    }

    /// Starts the background tasks.
    pub fn start(self: &Rc<Self>) {
        let (world, this) = (self.node.world(), self.clone());
        world.spawn(self.clone().fetch_timer_task());
        world.spawn(async move { this.turns.call_task(this.node.world()).await });
    }

    pub fn handle(self: &Rc<Self>, message: ToRequests, out: &mut Outbox) {
        match message {
            ToRequests::PartitionReplies(replies) => self.take_partition_replies(replies, out),
            ToRequests::OwnerIsFull(is_full) => self.write_room.note_owner(is_full),
            ToRequests::Pause(set) => self.calls.pause(set),
            ToRequests::Resume(set) => self.calls.resume(set),
            ToRequests::GroupReplies(replies) => self.take_replies(replies, out),
            ToRequests::TxnReplies(replies) => self.take_replies(replies, out),
            ToRequests::ShareReplies(replies) => self.take_replies(replies, out),
            ToRequests::Recall(connection) => self.share_connections.recall(connection, &self.node),
            ToRequests::Fetch { set, event } => {
                self.continue_fetch(self.fetches.take_event(set, event, out), out)
            }
            ToRequests::Changed(partitions) => {
                let woken = self.planner.sessions().borrow_mut().wake(&partitions);
                woken.into_iter().for_each(|session_id| self.fetches.wake_session(session_id, out));
            }
            ToRequests::QuotaUse(uses) => self.quotas.take_report(&uses),
            ToRequests::AnswerOperator { from, request } => self.answer_operator(from, *request, out),
            ToRequests::Revoke(revocation) => self.sasl_connections.revoke(&self.node, &revocation),
        }
    }

    /// Tells the pools exactly what responses and fetch sessions use.
    pub fn publish_memory(&self) {
        self.memory.publish();
        self.planner.sessions().borrow().publish_memory();
    }

    pub fn usage(&self) -> &usage::Usage {
        &self.usage
    }

    pub fn habits(&self) -> &ProducerHabits {
        &self.habits
    }

    pub fn fetch_offsets(&self) -> &fetch_offsets::FetchOffsets {
        self.fetches.offsets()
    }

    pub fn tracer(&self) -> &trace::Tracer {
        &self.tracer
    }

    pub fn logins(&self) -> &Logins {
        &self.logins
    }

    /// Whether all requests have their responses, except fetches that wait for records.
    pub fn is_idle(&self) -> bool {
        self.calls.is_empty() && self.tasks.is_empty()
    }

    /// Starts to process a request. Its response goes to the ticket, now or later. Returns whether any of its calls
    /// concerns this shard.
    fn begin(self: &Rc<Self>, ticket: Ticket, mut body: Reader, out: &mut Outbox) -> bool {
        self.planner.allow_naming(ticket.request.api_key, &mut body);
        self.node.metrics().count_request(ticket.request.api_key);
        self.usage.count_request(ticket.request.api_key);
        if !ticket.connection.has_traffic() {
            note_connection(&self.node, &ticket);
        }
        ticket.connection.traffic(&self.usage, &ticket.request).count_request(ticket.request.bytes);
        // Authentication requests don't count towards quotas, because the client isn't known yet.
        if self.quotas.exist() && ticket.identity().is_known() {
            ticket.request.set_busy_time(Duration::ZERO);
        }
        self.plan_request(ticket, body, out)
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
        let plan = self.planner.with_context(&ticket, |context| ringlog_api::plan(context, &mut body));
        if let (Err(DecodeError::Elements), Some(body)) = (&plan, unread) {
            let again = |requests: &Rc<Self>, ticket: Ticket, out: &mut Outbox| {
                if ticket.is_wanted() {
                    requests.plan_request(ticket, body, out);
                }
            };
            self.pause(ticket, Awaited::RequestMemory, Box::new(again));
            return false;
        }
        let decoded = memory_left - body.memory_left();
        if decoded > SMALL_REQUEST_BYTES_MAX {
            ticket.request.charge(&memory, |memory| memory.set_decoded(decoded));
        }
        ticket.request.end_stage(self.node.world(), Stage::Decode);
        self.quotas.count_producer_use(&ticket);
        match plan {
            Ok(plan) => {
                if decoded <= PLANNED_WITHOUT_PAUSE_BYTES_MAX || !may_pause {
                    return self.perform(ticket, plan, out);
                }
                let perform = |requests: &Rc<Self>, ticket, out: &mut Outbox| {
                    requests.perform(ticket, plan, out);
                };
                self.pause(ticket, Awaited::OtherClients, Box::new(perform));
                false
            }
            Err(error) => {
                ticket.close_connection(&self.node, DisconnectReason::Malformed, &error.to_string());
                false
            }
        }
    }

    fn count_produced(&self, ticket: &Ticket, calls: &[PartitionCall]) {
        if ticket.request.api_key == PRODUCE {
            let records = calls.iter().map(|call| call.op.produced_records()).sum();
            ticket.connection.traffic(&self.usage, &ticket.request).count_produce(records);
            self.habits.observe(&self.node, ticket, calls);
        }
    }

    /// Performs the next step of a request's `Plan`. Returns whether any of its calls concerns this shard.
    fn perform(self: &Rc<Self>, ticket: Ticket, plan: Plan, out: &mut Outbox) -> bool {
        match ringlog_api::audit::may_change(ticket.request.api_key, &plan) {
            true => self.perform_change(ticket, plan, out),
            false => self.perform_step(ticket, plan, out),
        }
    }

    fn perform_step(self: &Rc<Self>, ticket: Ticket, plan: Plan, out: &mut Outbox) -> bool {
        match plan {
            Plan::Partitions(calls, then) => {
                self.count_produced(&ticket, &calls);
                return self.ask(ticket, calls, then, out);
            }
            Plan::Respond(mut response) => {
                ticket.request.end_stage(self.node.world(), Stage::Answer);
                self.usage.count_errors(
                    ticket.request.api_key,
                    response.errors.iter().map(|it| (it.code, it.count)),
                );
                note_errors(&self.node, &ticket, &response.errors);
                self.quotas.count_response(&ticket, &mut response);
                ticket.answer(response.frame);
            }
            Plan::NoResponse => ticket.end_without_response(),
            Plan::Close(reason) => {
                observations::note_unsent_errors(&self.node, &ticket);
                ticket.close_connection(&self.node, DisconnectReason::Unanswerable, reason)
            }
            Plan::Pause { needs_memory, then } => {
                let awaited = if needs_memory { Awaited::ListingMemory } else { Awaited::Nothing };
                self.pause_plan(ticket, awaited, then);
            }
            Plan::Groups(calls, then) => {
                // A group member's request may wait for minutes, so its memory is released here. The coordinator
                // accounts for the parts that it keeps.
                if calls
                    .first()
                    .is_some_and(|call| matches!(call.op, GroupOp::Join { .. } | GroupOp::Sync(_)))
                {
                    ticket.request.release_memory();
                }
                self.ask(ticket, calls, then, out);
            }
            Plan::Txns(calls, then) => drop(self.ask(ticket, calls, then, out)),
            Plan::Verify(calls, then) => self.verify(ticket, calls, then, out),
            Plan::Cluster(commands, then) => self.command(ticket, commands, then),
            Plan::CatchUp(then) => self.catch_up(ticket, then),
            Plan::AlterMirror(request, then) => {
                self.ask_mirrors(ticket, |from| ToMirrors::Alter { from, request }, then)
            }
            Plan::DescribeMirrors(request, then) => {
                self.ask_mirrors(ticket, |from| ToMirrors::Describe { from, request }, then);
            }
            Plan::ReadAudit { cursor, since_ms, then } => self.read_audit(ticket, (cursor, since_ms), then),
            Plan::Audit(_, then) => self.resume_after(ticket, Box::pin(async {}), then),
            Plan::After(written, then) => self.resume_after(ticket, written, then),
            Plan::Compute(job, then) => self.begin_job(ticket, job, then),
            Plan::Fetch(plan) => {
                // Release the request's memory, so that a waiting fetch doesn't hold up large requests. Fetches do
                // their own accounting.
                ticket.request.release_memory();
                self.continue_fetch(self.fetches.begin(ticket, *plan, self.planner.sessions(), out), out);
            }
            Plan::Shares(calls, then) => self.call_shares(ticket, calls, then, out),
            Plan::ShareFetch(plan, then) => self.begin_share_fetch(ticket, *plan, then),
            Plan::ShakeHands { mechanism, then } => {
                let (version, now) = (ticket.request.version, self.node.world().mono());
                let handshake = ticket.identity().shake_hands(&mechanism, version, now);
                self.resume(ticket, then, handshake, out);
            }
            Plan::Authenticate { message, then } => self.authenticate(ticket, &message, then, out),
            Plan::DeriveTokenKeys { hmac, then } => self.derive_token_keys(ticket, hmac, then),
            Plan::Refuse(frame) => self.refuse(ticket, frame),
        }
        false
    }

    /// Continues a request with the results that it has waited for.
    fn resume<T>(self: &Rc<Self>, ticket: Ticket, then: PlanContinuation<T>, answers: T, out: &mut Outbox) {
        let plan = self.planner.with_context(&ticket, |context| then(context, answers));
        self.perform(ticket, plan, out);
    }

    /// The client as the author of its commands. `None` if its rights are unlimited, or if the cluster's version is too old.
    fn limited_author(&self, ticket: &Ticket) -> Option<Author> {
        let (settings, view) = (self.node.conf().authorizer.as_ref()?, self.node.view().read());
        let (principal, host) = (&ticket.request.client.principal, &ticket.request.client.host);
        let authorizer = Authorizer { settings, acls: view.acls(), principal, host };
        (!authorizer.is_administrator() && view.metadata_version() >= MetadataVersion::V0_5)
            .then(|| Author { user: principal.as_str().into(), host: host.clone() })
    }

    fn command(
        self: &Rc<Self>,
        ticket: Ticket,
        commands: Vec<Command>,
        then: PlanContinuation<Vec<CommandOutcome>>,
    ) {
        let commands = match self.limited_author(&ticket) {
            Some(author) => commands.into_iter().map(|it| it.authored_by(&author)).collect(),
            None => commands,
        };
        let this = self.clone();
        self.tasks.spawn(self.node.world(), async move {
            let outcomes = command_in_steps(&this.node, commands).await;
            this.resume_in_turn(ticket, then, outcomes).await;
        });
    }

    /// The connection reads no further request meanwhile, so that a producer's batches keep their order.
    fn catch_up(self: &Rc<Self>, ticket: Ticket, then: PlanContinuation<bool>) {
        let this = self.clone();
        self.tasks.spawn_job(self.node.world(), ticket.connection.clone(), async move {
            let has_succeeded = this.node.propose_schemas(Default::default()).await.is_ok();
            this.resume_in_turn(ticket, then, has_succeeded).await;
        });
    }

    /// The connection reads no further request meanwhile, because these requests keep other brokers or a source busy.
    fn ask_mirrors<T: FromAnswer + 'static>(
        self: &Rc<Self>,
        ticket: Ticket,
        message: impl FnOnce(Origin) -> ToMirrors + 'static,
        then: PlanContinuation<T>,
    ) {
        let this = self.clone();
        self.tasks.spawn_job(self.node.world(), ticket.connection.clone(), async move {
            let response = this.node.ask(this.node.shard_id(), message).await;
            this.resume_in_turn(ticket, then, response).await;
        });
    }

    /// Like `resume`, from a task and when it is the connection's turn.
    async fn resume_in_turn<T>(self: &Rc<Self>, ticket: Ticket, then: PlanContinuation<T>, answers: T) {
        let connection = ticket.connection.clone();
        self.wait_for_turn(&connection).await;
        self.work_for(&connection, |out| self.resume(ticket, then, answers, out));
    }

    /// Waits until it is the connection's turn. The caller should then do its work in `work_for`.
    async fn wait_for_turn(&self, connection: &Connection) {
        self.turns.wait(connection.cost(), || self.node.world().turn_start()).await;
    }

    /// Does work for a connection, delivers its messages, and counts the time of both.
    fn work_for<T>(&self, connection: &Connection, work: impl FnOnce(&mut Outbox) -> T) -> T {
        self.turns.measure(self.node.world(), connection.cost(), || self.node.with_outbox(work))
    }

    fn continue_fetch(self: &Rc<Self>, progress: Progress, out: &mut Outbox) {
        match progress {
            Progress::Waits => {}
            Progress::Done { ticket, then, outcome } => {
                self.resume(ticket, then, outcome, out);
                let quiet = self.planner.sessions().borrow_mut().take_unwatched();
                for (shard, partitions) in by_owner(quiet, |it| it.partition, self.node.owners()) {
                    out.send(shard, ToPartitions::Watch { from: self.node.shard_id(), partitions });
                }
            }
            Progress::LacksMemory { set, connection, bytes } => {
                let this = self.clone();
                self.node.world().spawn(async move {
                    let memory = wait_for_batch_memory(this.node.world(), &connection, bytes).await;
                    this.node.with_outbox(|out| {
                        this.continue_fetch(this.fetches.take_memory(set, memory, out), out)
                    });
                });
            }
        }
    }

    /// Ends the fetches that have reached their time limit, for one time slice in each event-loop iteration.
    async fn fetch_timer_task(self: Rc<Self>) {
        let world = self.node.world();
        loop {
            let (now, slice) = (world.mono(), TimeSlice::begin(world));
            while let Some(set) = self.fetches.next_expired(now) {
                self.node.with_outbox(|out| self.continue_fetch(self.fetches.expire(set, out), out));
                slice.yield_if_over(world).await;
            }
            self.fetches.wait_for_deadline().await;
        }
    }
}
