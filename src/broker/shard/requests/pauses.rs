//! Lets large requests pause between their steps, so that the shard serves other clients, and makes them wait for
//! memory (`docs/adr/0036-request-budgets.md`). A small request doesn't pause, and allocates nothing here.

use super::Requests;
use super::connection::Ticket;
use super::jobs::spawn_job;
use super::request_memory::RequestMemory;
use super::trace::TracedRequest;
use crate::BrokerRuntime;
use crate::node::NodeContext;
use crate::outbox::Outbox;
use futures_lite::future::{or, poll_once};
use ringlog_api::PlanContinuation;
use ringlog_base::ErrorCode;
use ringlog_cluster::{Command, CommandOutcome};
use ringlog_io::World;
use std::rc::Rc;
use std::time::Duration;

/// How long a large request waits for memory before clients that don't read their responses are disconnected sooner.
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
type Continuation<B> = Box<dyn FnOnce(&Rc<Requests<B>>, Ticket, &mut Outbox)>;

/// Continues a request in a task, when it is the connection's turn. The connection's next request waits until then, so
/// batches keep their order.
pub(super) fn pause<B: BrokerRuntime>(
    requests: &Rc<Requests<B>>,
    ticket: Ticket,
    awaited: Awaited,
    then: Continuation<B>,
) {
    let (this, connection) = (requests.clone(), ticket.connection.clone());
    spawn_job(requests, connection.clone(), async move {
        this.node.world().yield_now().await;
        let memory = || wait_for(&this, awaited, &ticket.request);
        match awaited {
            // A producer with acks=0 may have hung up, and its request must still be processed.
            Awaited::RequestMemory => memory().await,
            _ => or(memory(), connection.abandoned()).await,
        }
        connection.cost.expect_further_step();
        this.wait_for_turn(&connection).await;
        // Other large responses may have taken the memory while this request waited for its turn. The turn is then lost,
        // or all requests that waited would run at once when the memory is freed.
        let has_memory = || or(memory(), connection.abandoned());
        while awaited == Awaited::ListingMemory && poll_once(has_memory()).await.is_none() {
            has_memory().await;
            this.wait_for_turn(&connection).await;
        }
        this.work_for(&connection, || {
            let mut out = this.node.outbox();
            then(&this, ticket, &mut out);
            this.node.route(out);
        });
        if awaited == Awaited::ResponseMemory {
            this.memory.admit_next();
        }
    });
}

/// Continues a request after a pause, unless the client has disconnected. A producer with acks=0 may hang up before its
/// batches are appended.
pub(super) fn pause_plan<B: BrokerRuntime>(
    requests: &Rc<Requests<B>>,
    ticket: Ticket,
    awaited: Awaited,
    then: PlanContinuation<()>,
) {
    let resume = |requests: &Rc<Requests<B>>, ticket: Ticket, out: &mut Outbox| {
        let is_produce = ticket.request.api_key == super::PRODUCE;
        if !ticket.connection.is_closing() && (is_produce || !ticket.connection.is_abandoned()) {
            requests.resume(ticket, then, (), out);
        }
    };
    pause(requests, ticket, awaited, Box::new(resume));
}

async fn wait_for<B: BrokerRuntime>(requests: &Requests<B>, awaited: Awaited, request: &TracedRequest) {
    match awaited {
        Awaited::Nothing => return,
        Awaited::OtherClients => {
            for _ in 0..TURNS_OF_SMALL_REQUEST {
                requests.node.world().yield_now().await;
            }
            return;
        }
        Awaited::ResponseMemory => return requests.wait_for_memory().await,
        Awaited::ListingMemory => requests.memory.charge(request, RequestMemory::join_large_listings),
        Awaited::RequestMemory => {}
    }
    let (accounts, world) = (requests.memory.accounts(), requests.node.world());
    let limit = || accounts.request_bytes_in_shortage(request.api_key);
    let refused_at = limit();
    let has_memory = || match awaited {
        Awaited::RequestMemory => accounts.admits_large_request() || limit() > refused_at,
        _ => accounts.may_grow(request.memory.borrow().as_ref()),
    };
    let press = async {
        loop {
            world.sleep(PATIENCE).await;
            world.disconnect_slow_clients_sooner();
        }
    };
    or(accounts.freed.until(has_memory), press).await;
}

/// Sends commands to the active controller a few at a time, so that the controller can do other work in between.
pub(super) async fn command_in_steps<B: BrokerRuntime>(
    node: &NodeContext<B>,
    commands: Vec<Command>,
) -> Vec<CommandOutcome> {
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
