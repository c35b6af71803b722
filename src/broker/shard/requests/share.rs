//! The steps of requests about share groups. Each runs as a task that asks `shares` on the shards concerned.
//!
//! A fetch visits those shards one after the other, because its limits hold for all partitions together, and records that
//! are acquired can't be left out of the response.

use super::Requests;
use super::connection::{Connection, Ticket};
use super::response_memory::BatchMemory;
use crate::BrokerRuntime;
use crate::message::{ShareAttempt, ShareAttempted, ShareMember, ToInterBroker, ToShares};
use crate::node::NodeContext;
use crate::outbox::Outbox;
use futures_lite::future::BoxedLocal;
use ringlog_api::{Fetched, PlanContinuation, ShareFetchLimits, ShareOutcome, SharePlan};
use ringlog_base::limits::READ_BYTES_MAX;
use ringlog_base::memory::name_hash;
use ringlog_base::{Call, ErrorCode, Origin, ShardId, TopicPartition, join_all};
use ringlog_cluster::owner_shard;
use ringlog_io::World;
use ringlog_metrics::Stage;
use ringlog_share::call::{ShareReply, ShareRequest};
use ringlog_share::{Demand, Refusal, SessionRequest, ShareSettings};
use ringlog_wire::Str;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// A client that gets no session is kept waiting for at most this long, so that it doesn't ask in a busy loop.
const REFUSAL_PAUSE_MAX: Duration = Duration::from_secs(2);

/// The part of a connection's state that concerns share groups.
#[derive(Debug, Default)]
pub(super) struct ShareState {
    /// Identifies the connection to the shards that have its sessions. `None` before its first request to a session.
    name: Cell<Option<Origin>>,
    /// The number of the answer that wakes the connection's waiting fetch.
    wake: Cell<Option<u64>>,
    /// The connection has asked for the wait of its fetch to end.
    is_hurried: Cell<bool>,
}

impl ShareState {
    pub(super) fn is_waiting(&self) -> bool {
        self.wake.get().is_some()
    }

    /// Ends the wait of the connection's fetch, as if its time were over.
    pub(super) fn stop_waiting<B: BrokerRuntime>(&self, node: &NodeContext<B>) {
        if let Some(number) = self.wake.get() {
            self.is_hurried.set(true);
            node.deliver_answer(number, ().into());
        }
    }

    /// Ends the sessions that the connection has opened, and so releases their records.
    pub(super) fn end_sessions<B: BrokerRuntime>(&self, node: &NodeContext<B>) {
        let Some(name) = self.name.get() else { return };
        let mut out = node.outbox();
        node.every_shard().for_each(|shard| out.send(shard, ToShares::Disconnected(name)));
        node.route(out);
    }
}

/// One request about a share group.
pub(super) struct ShareRequestTask<B: BrokerRuntime> {
    pub(super) requests: Rc<Requests<B>>,
    pub(super) ticket: Ticket,
}

/// Groups items by the shards that own their partitions, in the order in which the shards first appear.
fn by_shard<T>(items: Vec<T>, key: fn(&T) -> TopicPartition, shards: u16) -> Vec<(ShardId, Vec<T>)> {
    let mut groups: Vec<(ShardId, Vec<T>)> = Vec::new();
    for item in items {
        let owner = owner_shard(key(&item), shards);
        match groups.iter_mut().find(|(shard, _)| *shard == owner) {
            Some((_, items)) => items.push(item),
            None => groups.push((owner, vec![item])),
        }
    }
    groups
}

impl<B: BrokerRuntime> ShareRequestTask<B> {
    fn node(&self) -> &NodeContext<B> {
        &self.requests.node
    }

    fn connection(&self) -> &Connection {
        &self.ticket.connection
    }

    /// Runs a step as a task, and continues the request with its result.
    fn run<T: 'static>(self, step: impl FnOnce(Rc<Self>) -> BoxedLocal<T>, then: PlanContinuation<T>) {
        let (requests, task) = (self.requests.clone(), Rc::new(self));
        let result = step(task.clone());
        requests.node.world().spawn(async move {
            let (result, requests) = (result.await, &task.requests);
            requests.wait_for_turn(&task.ticket.connection).await;
            requests.work_for(&task.ticket.connection, || {
                let mut out = requests.node.outbox();
                requests.resume(task.ticket.clone(), then, result, &mut out);
                requests.node.route(out);
            });
        });
    }

    pub(super) fn advance_session(
        self,
        request: Box<SessionRequest>,
        max_wait_ms: u32,
        then: PlanContinuation<Result<Vec<TopicPartition>, ErrorCode>>,
    ) {
        let step = move |task: Rc<Self>| -> BoxedLocal<_> {
            Box::pin(async move {
                let (node, state) = (task.node(), &task.connection().share);
                let connection = state.name.get().unwrap_or_else(|| node.unique_origin());
                state.name.set(Some(connection));
                let home =
                    (name_hash(&request.group) ^ name_hash(&request.member)) % u32::from(node.shards());
                let session = node
                    .ask(ShardId(home as u16), |from| ToShares::Session { from, request, connection })
                    .await;
                if task.connection().is_closing() {
                    state.end_sessions(node);
                }
                if session == Err(ErrorCode::ShareSessionLimitReached) {
                    node.world()
                        .sleep(Duration::from_millis(max_wait_ms.into()).min(REFUSAL_PAUSE_MAX))
                        .await;
                }
                session
            })
        };
        self.run(step, then);
    }

    pub(super) fn sleep(self, wait_ms: u32, then: PlanContinuation<()>) {
        let wait = Duration::from_millis(wait_ms.into());
        self.run(|task| Box::pin(async move { task.node().world().sleep(wait).await }), then);
    }

    pub(super) fn call_leaders(
        self,
        calls: Vec<Call<ShareRequest>>,
        then: PlanContinuation<Vec<ShareReply>>,
    ) {
        let message = |from| ToInterBroker::Share { from, calls, is_forwarded: false };
        self.run(
            |task| Box::pin(async move { task.node().ask(task.node().shard_id(), message).await }),
            then,
        );
    }

    pub(super) fn exchange(self, plan: SharePlan, then: PlanContinuation<ShareOutcome>) {
        self.run(|task| Box::pin(async move { task.acknowledge_and_fetch(plan).await }), then);
    }

    async fn acknowledge_and_fetch(&self, plan: SharePlan) -> ShareOutcome {
        let SharePlan { group, member, user, acknowledgements, partitions, is_last, fetch } = plan;
        let (node, member) = (self.node(), ShareMember { group, key: member, user: Some(user) });
        let mut outcome = ShareOutcome::default();
        if !acknowledgements.is_empty() {
            let acknowledge = |(shard, partitions)| {
                let member = member.clone();
                node.ask(shard, |from| ToShares::Acknowledge { from, member, partitions })
            };
            let by_shard = by_shard(acknowledgements, |(key, _)| *key, node.shards());
            let refused: Vec<Vec<(TopicPartition, Refusal)>> =
                join_all(by_shard.into_iter().map(acknowledge)).await;
            outcome.refused = refused.concat();
            self.requests.end_stage(&self.ticket, Stage::Flush);
        }
        if is_last {
            self.send(|out| member.leave(partitions, true, node.shards(), out));
        } else if let Some(limits) = fetch.filter(|limits| limits.demand.records > 0) {
            outcome.fetched = self.fetch(&member, partitions, limits).await;
            self.requests.end_stage(&self.ticket, Stage::Wait);
        }
        outcome
    }

    fn send(&self, send: impl FnOnce(&mut Outbox)) {
        let mut out = self.node().outbox();
        send(&mut out);
        self.node().route(out);
    }

    async fn fetch(
        &self,
        member: &ShareMember,
        partitions: Vec<TopicPartition>,
        ShareFetchLimits { mut demand, max_wait_ms }: ShareFetchLimits,
    ) -> Vec<(TopicPartition, Result<Fetched, Refusal>)> {
        let (node, connection) = (self.node(), self.connection());
        let wait = Duration::from_millis(max_wait_ms.into()).min(node.conf().net.idle_max);
        let (deadline, by_shard) =
            (node.world().mono() + wait, by_shard(partitions.clone(), |key| *key, node.shards()));
        self.requests.limit_fetch(&self.ticket.request, &mut demand.bytes, &mut demand.bytes_min);
        // A waiting fetch must not hold up large requests.
        self.ticket.request.memory.take();
        connection.fetch.begin_wait(wait);
        connection.share.is_hurried.set(false);
        let is_gone = || connection.fetch.has_hung_up.get() || connection.is_abandoned();
        let (mut fetched, mut is_waiting, mut is_withheld) = (Vec::new(), false, false);
        while !is_gone() {
            is_withheld = self.requests.is_over_quota(&self.ticket);
            let is_late = connection.share.is_hurried.get() || node.world().mono() >= deadline;
            if is_withheld || is_late && is_waiting && demand.bytes_min <= 1 {
                break;
            }
            let (wake, woken) = node.expect_answer();
            connection.share.wake.set(Some(wake.set));
            let demand = Demand { bytes_min: if is_late { 0 } else { demand.bytes_min }, ..demand };
            let attempted = self.attempt(member, &by_shard, demand, Some(wake).filter(|_| !is_late)).await;
            (fetched, is_waiting) = (attempted.fetched, is_waiting || attempted.is_waiting);
            let is_over = is_late || !fetched.is_empty() || is_gone();
            if !is_over {
                let woken = async { drop(woken.receive().await) };
                node.within(deadline.saturating_sub(node.world().mono()), woken).await;
            }
            node.deliver_answer(wake.set, ().into());
            connection.share.wake.set(None);
            if is_over {
                break;
            }
        }
        connection.fetch.withheld.update(|before| if is_withheld { before.saturating_add(1) } else { 0 });
        // The session may have ended before these records were acquired. But the member may have a new session by now, and
        // a release would take the records of that too. With order by key, the locks run out instead.
        let releases = is_gone() && !fetched.is_empty() && !self.is_ordered(&member.group);
        if is_waiting || releases {
            self.send(|out| member.leave(partitions, releases, node.shards(), out));
        }
        let records = fetched.iter().filter_map(|(_, it)| it.as_ref().ok()).flat_map(|it| &it.records);
        node.metrics().count_fetched_bytes(records.map(|piece| piece.len()).sum());
        fetched
    }

    fn is_ordered(&self, group: &Str) -> bool {
        let view = self.node().view().read();
        ShareSettings::read(view.group_configs().get(group), &self.node().settings(&view)).is_ordered
    }

    /// Acquires records. If the first batch exceeds the fetch's memory, waits for more and tries again.
    async fn attempt(
        &self,
        member: &ShareMember,
        by_shard: &[(ShardId, Vec<TopicPartition>)],
        demand: Demand,
        wake: Option<Origin>,
    ) -> ShareAttempted {
        let (mut first_batch, mut was_waiting) = (None, false);
        loop {
            let mut all = self.ask_shards(member, by_shard, demand, first_batch.as_ref(), wake).await;
            all.is_waiting |= was_waiting;
            if all.unread_batch_bytes == 0 || !all.fetched.is_empty() {
                first_batch.iter_mut().for_each(BatchMemory::hand_over);
                self.ticket.request.first_batch.replace(first_batch.filter(|_| !all.fetched.is_empty()));
                return all;
            }
            drop(first_batch);
            first_batch =
                self.requests.wait_for_batch_memory(self.connection(), all.unread_batch_bytes).await;
            if first_batch.is_none() {
                return all;
            }
            was_waiting = all.is_waiting;
        }
    }

    /// Asks one shard after the other, until the demand is met.
    async fn ask_shards(
        &self,
        member: &ShareMember,
        by_shard: &[(ShardId, Vec<TopicPartition>)],
        demand: Demand,
        first_batch: Option<&BatchMemory>,
        wake: Option<Origin>,
    ) -> ShareAttempted {
        let memory = self.connection().memory();
        let place = self.requests.wait_for_memory(&memory).await;
        let bytes = demand.bytes.min(memory.response_bytes_max());
        memory.reserve(bytes);
        drop(place);
        let first_batch_bytes_max = bytes.max(first_batch.map_or(READ_BYTES_MAX, BatchMemory::bytes));
        let demand = Demand { bytes, ..demand };
        let mut all =
            ShareAttempted { demand, fetched: Vec::new(), is_waiting: false, unread_batch_bytes: 0 };
        for (shard, partitions) in by_shard {
            let attempt = ShareAttempt {
                member: member.clone(),
                partitions: partitions.clone(),
                demand: all.demand,
                first_batch_bytes_max,
                wake,
            };
            let message = |from| ToShares::Acquire { from, attempt: Box::new(attempt) };
            let mut one: Box<ShareAttempted> = self.node().ask(*shard, message).await;
            (all.demand, all.is_waiting) = (one.demand, all.is_waiting || one.is_waiting);
            all.fetched.append(&mut one.fetched);
            all.unread_batch_bytes = one.unread_batch_bytes;
            if all.demand.records == 0 || all.unread_batch_bytes > 0 {
                break;
            }
        }
        memory.release(bytes);
        all
    }
}
