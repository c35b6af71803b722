//! What requests about share groups need from their connections, and the wait of a ShareFetch.
//!
//! A fetch visits the shards one after the other, because its limits hold for all partitions together, and records that
//! are acquired can't be left out of the response.

use super::Requests;
use super::connection::{Connection, Ticket};
use super::pauses::{wait_for_batch_memory, wait_for_memory};
use super::quotas::Quotas;
use super::response_memory::BatchMemory;
use ringlog_api::{PlanContinuation, ShareFetchPlan, ShareFetched};
use ringlog_base::limits::READ_BYTES_MAX;
use ringlog_base::{Call, Origin, ShardId, SortedMap, TopicPartition};
use ringlog_metrics::Stage;
use ringlog_shard_context::message::{ShareAttempt, ShareAttempted, ToShares};
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_context::operation::by_owner;
use ringlog_shard_context::outbox::Outbox;
use ringlog_share::Demand;
use ringlog_share::call::{ShareMember, ShareOp, ShareOpReply};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// The part of a connection's state that concerns share groups.
#[derive(Debug, Default)]
pub(super) struct ShareState {
    /// Identifies the connection to the shards that have its sessions. `None` before its first request to a session.
    name: Cell<Option<Origin>>,
    /// The number of the answer that wakes the connection's waiting fetch.
    wake: Cell<Option<u64>>,
    /// The connection's fetch, or its next, must not wait.
    is_hurried: Cell<bool>,
    /// The lock time of the connection's last session.
    lock_ms: Cell<u64>,
}

impl ShareState {
    pub(super) fn is_waiting(&self) -> bool {
        self.wake.get().is_some()
    }

    /// Ends the wait of the connection's fetch, as if its time were over.
    pub(super) fn stop_waiting(&self, node: &NodeContext) {
        if let Some(number) = self.wake.get() {
            self.is_hurried.set(true);
            node.deliver_answer(number, ().into());
        }
    }

    /// For how long the connection must stay open without a request. Its end would release the records of a long job.
    pub(super) fn idle_min(&self) -> Duration {
        Duration::from_millis(2 * self.lock_ms.get())
    }
}

/// The connections that have used share sessions, by their names.
#[derive(Default)]
pub(super) struct ShareConnections(RefCell<SortedMap<u64, Rc<Connection>>>);

impl ShareConnections {
    fn name(&self, connection: &Rc<Connection>, node: &NodeContext) -> Origin {
        connection.share().name.get().unwrap_or_else(|| {
            let name = node.unique_origin();
            connection.share().name.set(Some(name));
            self.0.borrow_mut().insert(name.set, connection.clone());
            name
        })
    }

    /// Ends the wait of a connection's fetch, or of its next.
    pub(super) fn recall(&self, name: Origin, node: &NodeContext) {
        let connection = self.0.borrow().get(&name.set).cloned();
        connection.inspect(|it| it.share().is_hurried.set(true)).inspect(|it| it.share().stop_waiting(node));
    }

    /// Ends the sessions that a connection has opened, and so releases their records.
    pub(super) fn end(&self, connection: &Connection, node: &NodeContext, out: &mut Outbox) {
        let Some(name) = connection.share().name.get() else { return };
        self.0.borrow_mut().remove(&name.set);
        node.every_owner().for_each(|shard| out.send(shard, ToShares::Disconnected(name)));
    }
}

impl Requests {
    /// Makes a request's calls. A call to a session names the connection.
    pub(super) fn call_shares(
        self: &Rc<Self>,
        ticket: Ticket,
        mut calls: Vec<Call<ShareOp>>,
        then: PlanContinuation<Vec<ShareOpReply>>,
        out: &mut Outbox,
    ) {
        let (connection, mut has_session) = (ticket.connection.clone(), false);
        if let [Call { op: ShareOp::Session(request), .. }] = &mut calls[..] {
            request.connection = Some(self.share_connections.name(&connection, &self.node));
            connection.share().lock_ms.set(request.lock_ms);
            has_session = true;
        }
        self.ask(ticket, calls, then, out);
        if has_session && connection.is_closing() {
            self.share_connections.end(&connection, &self.node, out);
        }
    }

    /// Runs a fetch as a task, and continues its request with the records.
    pub(super) fn begin_share_fetch(
        self: &Rc<Self>,
        ticket: Ticket,
        plan: ShareFetchPlan,
        then: PlanContinuation<ShareFetched>,
    ) {
        let this = self.clone();
        self.node.world().spawn(async move {
            let fetched =
                ShareFetch { node: &this.node, quotas: &this.quotas, ticket: &ticket }.fetch(plan).await;
            ticket.request.end_stage(this.node.world(), Stage::Wait);
            this.resume_in_turn(ticket, then, fetched).await;
        });
    }
}

/// One ShareFetch, until it has its records.
struct ShareFetch<'a> {
    node: &'a NodeContext,
    quotas: &'a Quotas,
    ticket: &'a Ticket,
}

impl ShareFetch<'_> {
    async fn fetch(&self, plan: ShareFetchPlan) -> ShareFetched {
        let ShareFetchPlan { member, partitions, mut demand, max_wait_ms } = plan;
        let (node, connection, member, first) =
            (self.node, &self.ticket.connection, &member, partitions.first().copied());
        let wait = Duration::from_millis(max_wait_ms.into()).min(node.conf().net.idle_max);
        let (deadline, mut by_shard) =
            (node.world().mono() + wait, by_owner(partitions, |key| *key, node.owners()));
        let turn = by_shard.iter().position(|(_, partitions)| partitions.first() == first.as_ref());
        by_shard.rotate_left(turn.unwrap_or(0));
        self.quotas.limit_fetch(&self.ticket.request, &mut demand.bytes, &mut demand.bytes_min);
        // A waiting fetch must not hold up large requests.
        self.ticket.request.release_memory();
        connection.fetch().begin_wait(wait);
        let is_gone = || connection.fetch().has_hung_up() || connection.is_abandoned();
        let (mut fetched, mut is_waiting, mut is_withheld) = (Vec::new(), false, false);
        while !is_gone() {
            is_withheld = self.quotas.is_over_quota(self.ticket);
            let is_late = connection.share().is_hurried.get() || node.world().mono() >= deadline;
            if is_withheld || is_late && is_waiting && demand.bytes_min <= 1 {
                break;
            }
            let (wake, woken) = node.expect_answer();
            connection.share().wake.set(Some(wake.set));
            let demand = Demand { bytes_min: if is_late { 0 } else { demand.bytes_min }, ..demand };
            let attempted = self.attempt(member, &by_shard, demand, Some(wake).filter(|_| !is_late)).await;
            (fetched, is_waiting) = (attempted.fetched, is_waiting || attempted.is_waiting);
            let is_over = is_late || !fetched.is_empty() || is_gone();
            if !is_over {
                let woken = async { drop(woken.receive().await) };
                node.within(deadline.saturating_sub(node.world().mono()), woken).await;
            }
            node.deliver_answer(wake.set, ().into());
            connection.share().wake.set(None);
            if is_over {
                break;
            }
        }
        connection.share().is_hurried.set(false);
        connection.fetch().count_withheld(is_withheld);
        let (ShareMember { group, key: member, .. }, mut out) = (member, node.outbox());
        // The session may have ended, and have released its records, before these were acquired.
        let unsent =
            fetched.extract_if(.., |_| is_gone()).filter_map(|(key, it)| Some((key, it.ok()?.acquired)));
        for (shard, acquired) in by_owner(unsent, |(key, _)| *key, node.owners()) {
            out.send(shard, ToShares::TakeBack { group: group.clone(), member: *member, acquired });
        }
        let is_served = fetched.iter().any(|(_, it)| it.is_ok());
        for (shard, _) in by_shard.into_iter().filter(|_| is_waiting) {
            out.send(shard, ToShares::StopWaiting { group: group.clone(), member: *member, is_served });
        }
        node.route(out);
        let records = fetched.iter().filter_map(|(_, it)| it.as_ref().ok()).flat_map(|it| &it.records);
        node.metrics().count_fetched_bytes(records.map(|piece| piece.len()).sum());
        fetched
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
                self.ticket.request.keep_batch(first_batch.filter(|_| !all.fetched.is_empty()));
                return all;
            }
            drop(first_batch);
            first_batch =
                wait_for_batch_memory(self.node.world(), &self.ticket.connection, all.unread_batch_bytes)
                    .await;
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
        let memory = self.ticket.connection.memory();
        let place = wait_for_memory(self.node.world(), &memory).await;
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
            let mut one: Box<ShareAttempted> = self.node.ask(*shard, message).await;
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
