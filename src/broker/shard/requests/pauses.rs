//! Lets large requests pause between their steps, so that the shard serves other clients, and makes them wait for
//! memory (`docs/internals/design/runtime.md`). A small request doesn't pause, and allocates nothing here.

use super::Requests;
use super::connection::{Connection, Ticket};
use super::request_memory::RequestMemory;
use super::response_memory::{BatchMemory, ResponseMemory};
use futures_lite::future::{or, poll_once};
use ringlog_api::PlanContinuation;
use ringlog_base::memory::poll_for_memory;
use ringlog_base::{ErrorCode, Permit};
use ringlog_cluster::{Command, CommandOutcome};
use ringlog_io::World;
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_context::outbox::Outbox;
use std::cell::OnceCell;
use std::rc::Rc;
use std::time::Duration;

/// The interval at which a request that waits for memory reports the shortage.
const PATIENCE: Duration = Duration::from_secs(1);

/// The number of event-loop iterations that it takes to receive a small request, process it and send the response.
const TURNS_OF_SMALL_REQUEST: usize = 3;

/// Maximum number of a request's commands that the active controller executes in one step.
const COMMANDS_PER_STEP_MAX: usize = 256;

/// What a paused request waits for, after the other ready tasks have run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Awaited {
    Nothing,
    /// The completion of other clients' requests that arrived during a long step.
    OtherClients,
    /// Memory to decode a large request.
    RequestMemory,
    /// Memory for a large response that is built in steps.
    ListingMemory,
    /// Memory for any response.
    ResponseMemory,
}

/// Continues a paused request.
type Continuation = Box<dyn FnOnce(&Rc<Requests>, Ticket, &mut Outbox)>;

impl Requests {
    /// Continues a request in a task, when it is the connection's turn. The connection's next request waits until then,
    /// so batches keep their order.
    pub(super) fn pause(self: &Rc<Self>, ticket: Ticket, awaited: Awaited, then: Continuation) {
        let (this, connection) = (self.clone(), ticket.connection.clone());
        self.tasks.spawn_job(self.node.world(), connection.clone(), async move {
            this.node.world().yield_now().await;
            let abandoned = async || {
                connection.abandoned().await;
                None
            };
            let has_memory = || or(wait_for(this.node.world(), awaited, &ticket), abandoned());
            let _place = match awaited {
                Awaited::RequestMemory if ticket.outlives_its_client() => {
                    wait_for(this.node.world(), awaited, &ticket).await
                }
                _ => has_memory().await,
            };
            connection.cost().expect_further_step();
            this.wait_for_turn(&connection).await;
            // Other large responses may have taken the memory while this request waited for its turn. The turn is then
            // lost, or all requests that waited would run at once when the memory is freed.
            while awaited == Awaited::ListingMemory && poll_once(has_memory()).await.is_none() {
                has_memory().await;
                this.wait_for_turn(&connection).await;
            }
            this.work_for(&connection, |out| then(&this, ticket, out));
        });
    }

    /// Continues a request after a pause, unless the client has disconnected.
    pub(super) fn pause_plan(self: &Rc<Self>, ticket: Ticket, awaited: Awaited, then: PlanContinuation<()>) {
        let resume = |requests: &Rc<Self>, ticket: Ticket, out: &mut Outbox| {
            if ticket.is_wanted() {
                requests.resume(ticket, then, (), out);
            }
        };
        self.pause(ticket, awaited, Box::new(resume));
    }
}

/// Returns the request's place in the line for memory, if it has one.
async fn wait_for(world: &World, awaited: Awaited, ticket: &Ticket) -> Option<Permit> {
    let (memory, request) = (ticket.connection.memory(), &ticket.request);
    match awaited {
        Awaited::Nothing => return None,
        Awaited::OtherClients => {
            for _ in 0..TURNS_OF_SMALL_REQUEST {
                world.yield_now().await;
            }
            return None;
        }
        Awaited::ResponseMemory => return Some(wait_for_memory(world, &memory).await),
        Awaited::ListingMemory => request.charge(&memory, RequestMemory::join_large_listings),
        Awaited::RequestMemory => {}
    }
    let limit = || memory.request_bytes_in_shortage(request.api_key);
    let refused_at = limit();
    let has_memory = || match awaited {
        Awaited::RequestMemory => memory.admits_large_request() || limit() > refused_at,
        _ => memory.may_grow(request.memory().as_ref()),
    };
    during_shortage(world, memory.large_request_ended().until(has_memory)).await;
    None
}

/// Waits until a user has memory for a response. The caller keeps the place until its request has started.
pub(super) async fn wait_for_memory(world: &World, memory: &ResponseMemory) -> Permit {
    during_shortage(world, memory.wait_for_room()).await
}

/// Waits behind the user's earlier fetches until the memory for a first batch is reserved. `None` if the client has
/// gone.
pub(super) async fn wait_for_batch_memory(
    world: &World,
    connection: &Connection,
    bytes: usize,
) -> Option<BatchMemory> {
    let memory = connection.memory();
    let reserve = async {
        let _place = memory.line_for_batch(bytes).acquire(1).await;
        let reserved = OnceCell::new();
        let try_reserve = || memory.try_reserve_batch(bytes).is_some_and(|it| reserved.set(it).is_ok());
        // Other shards release memory too.
        or(memory.until(try_reserve), poll_for_memory(try_reserve, |pause| world.sleep(pause))).await;
        reserved.into_inner()
    };
    connection.unless_abandoned(during_shortage(world, reserve)).await.flatten()
}

/// Runs a wait for memory. If it takes long, clients that receive nothing at all are disconnected sooner than usual,
/// because they may hold the memory.
async fn during_shortage<T>(world: &World, wait: impl Future<Output = T>) -> T {
    let report = async {
        loop {
            world.sleep(PATIENCE).await;
            world.disconnect_slow_clients_sooner();
        }
    };
    or(wait, report).await
}

/// Sends commands to the active controller a few at a time, so that the controller can do other work in between.
pub(super) async fn command_in_steps(node: &NodeContext, commands: Vec<Command>) -> Vec<CommandOutcome> {
    let count = commands.len();
    let (mut commands, mut outcomes) = (commands.into_iter(), Vec::with_capacity(count));
    loop {
        let at_once = match commands.as_slice().first() {
            // Each of these commands can cover many ACLs or partitions, so they are sent one at a time.
            Some(Command::CreateAcls { .. } | Command::DeleteAcls { .. } | Command::ElectLeaders { .. }) => 1,
            _ => COMMANDS_PER_STEP_MAX,
        };
        outcomes.extend(node.command(commands.by_ref().take(at_once).collect()).await);
        // If the controller can't be reached, each further step would wait for it just as long.
        if let Some(last @ CommandOutcome::Refused(refusal)) = outcomes.last()
            && refusal.error == ErrorCode::RequestTimedOut
        {
            let last = last.clone();
            outcomes.resize(count, last);
            return outcomes;
        }
        if commands.len() == 0 {
            return outcomes;
        }
    }
}
