//! Runs the CPU-intensive parts of requests (`Plan::Compute`) on helper threads, and continues the requests afterwards.

use super::Requests;
use super::connection::{Connection, Ticket};
use ringlog_api::{Plan, PlanContinuation};
use ringlog_base::job::{Job, RunningJob};
use ringlog_io::World;
use ringlog_metrics::DisconnectReason;
use ringlog_replica::call::{PartitionCall, PartitionOp, PartitionReply};
use std::rc::Rc;

/// Limits on the size and number of a request's batches that are appended in one step, because appending copies them.
const APPEND_BYTES_MAX: usize = 2 * 1024 * 1024;
const APPEND_CALLS_MAX: usize = 1024;

/// The converted batches of one Produce request may take this much memory, however little is free.
const CONVERTED_BYTES_MIN: usize = 16 * 1024 * 1024;

/// The tasks that continue requests, for which a stopping shard waits. Each has a clone of the `Rc`.
#[derive(Default)]
pub(super) struct Tasks(Rc<()>);

impl Tasks {
    pub(super) fn spawn(&self, world: &World, work: impl Future<Output = ()> + 'static) {
        let counted = self.0.clone();
        world.spawn(async move {
            work.await;
            drop(counted);
        });
    }

    /// Like `spawn`, but the connection reads no further request until the task has ended.
    pub(super) fn spawn_job(
        &self,
        world: &World,
        connection: Rc<Connection>,
        work: impl Future<Output = ()> + 'static,
    ) {
        let counted = self.0.clone();
        connection.begin_job();
        world.spawn(async move {
            work.await;
            drop(counted);
            connection.end_job();
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        Rc::strong_count(&self.0) == 1
    }
}

impl Requests {
    /// Runs a request's job, and then continues the request. The connection reads no further request until this one has
    /// made its calls, so that a producer's batches keep their order.
    pub(super) fn begin_job(
        self: &Rc<Self>,
        ticket: Ticket,
        job: Box<dyn Job>,
        then: PlanContinuation<RunningJob>,
    ) {
        let (requests, connection) = (self.clone(), ticket.connection.clone());
        self.tasks.spawn_job(self.node.world(), connection, async move {
            requests.run_job(ticket, job, then).await
        });
    }

    async fn run_job(self: &Rc<Self>, ticket: Ticket, job: Box<dyn Job>, then: PlanContinuation<RunningJob>) {
        let (connection, mut held) = (ticket.connection.clone(), 0);
        let memory = connection.memory();
        let is_produce = ticket.request.api_key == super::PRODUCE;
        let may_continue = |job: &RunningJob| {
            memory.release(std::mem::replace(&mut held, job.grown_bytes()));
            let fits = held <= memory.response_bytes_max() || is_produce && held <= CONVERTED_BYTES_MIN;
            memory.reserve(held);
            // A producer with acks=0 may hang up before its batches are checked.
            fits && !connection.is_closing() && (is_produce || !connection.is_abandoned())
        };
        let job = self.node.run_job(job, may_continue).await;
        if is_produce && !job.is_done() && !connection.is_closing() {
            // The unchecked batches get an error, and the producer's next request would overtake them.
            let reason = "the batches of a Produce request take too much time or memory to check";
            connection.report_end(&self.node, DisconnectReason::Unanswerable, reason);
            connection.end_after_responses();
        }
        if let Some(time) = ticket.request.busy_time() {
            ticket.request.set_busy_time(time + job.used());
        }
        self.wait_for_turn(&connection).await;
        if connection.is_closing() {
            ticket.end_without_response();
        } else {
            let plan = self
                .work_for(&connection, |_| self.planner.with_context(&ticket, |context| then(context, job)));
            match plan {
                Plan::Partitions(calls, then) if !calls.is_empty() => {
                    self.count_produced(&ticket, &calls);
                    self.append_in_turns(ticket, calls, then).await
                }
                plan => drop(self.work_for(&connection, |out| self.perform(ticket, plan, out))),
            }
        }
        memory.release(held);
    }

    async fn append_in_turns(
        &self,
        ticket: Ticket,
        calls: Vec<PartitionCall>,
        then: PlanContinuation<Vec<PartitionReply>>,
    ) {
        let connection = ticket.connection.clone();
        let set = self.calls.begin(calls.len(), ticket, then);
        let mut calls = (0..).zip(calls).peekable();
        while calls.peek().is_some() {
            connection.until(|| !self.calls.is_paused(set)).await;
            self.write_room.wait().await;
            self.wait_for_turn(&connection).await;
            let mut bytes = 0;
            let mut fits = |(_, call): &(u32, PartitionCall)| {
                let size = if let PartitionOp::Produce(op) = &call.op { op.batch.len() } else { 0 };
                let before = bytes;
                bytes += size;
                before < APPEND_BYTES_MAX
            };
            let some = std::iter::from_fn(|| calls.next_if(&mut fits)).take(APPEND_CALLS_MAX);
            self.work_for(&connection, |out| self.node.send_calls(set, some, out));
            if calls.peek().is_some() {
                self.node.world().yield_now().await;
            }
        }
    }
}
