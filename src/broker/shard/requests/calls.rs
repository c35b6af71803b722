//! The calls of requests to partitions and coordinators. A request continues when all its calls have replies.

use super::Requests;
use super::connection::{Connection, Ticket};
use super::pauses::Awaited;
use ringlog_api::PlanContinuation;
use ringlog_base::{Call, Origin, ReplyTo, SortedMap};
use ringlog_group::call::GroupReply;
use ringlog_replica::call::PartitionReply;
use ringlog_shard_context::message::{BrokerCalls, ToInterBroker, ToRequests, Waited};
use ringlog_shard_context::operation::{CallSets, CallingPart, Operation};
use ringlog_shard_context::outbox::Outbox;
use ringlog_share::call::ShareOpReply;
use ringlog_txn::call::{TxnReply, VerifyOp};
use std::cell::RefCell;
use std::iter::Zip;
use std::ops::RangeFrom;
use std::rc::Rc;
use std::vec::IntoIter;

/// Maximum number of committed offsets that are looked up and encoded in the same step.
const OFFSETS_PER_STEP_MAX: usize = 8192;

/// The requests of this shard that wait for replies.
pub(super) struct PendingCalls {
    partitions: Sets<PartitionReply>,
    groups: Sets<GroupReply>,
    txns: Sets<TxnReply>,
    shares: Sets<ShareOpReply>,
    /// The calls to partitions that have paused their connection, and for how many disks.
    paused: RefCell<SortedMap<u64, (Rc<Connection>, usize)>>,
}

type Sets<R> = RefCell<CallSets<R, (Ticket, PlanContinuation<Vec<R>>)>>;

/// The type of a reply.
pub(super) trait CallReply: Sized + 'static {
    /// Maximum number of a request's calls that are made before the shard serves other clients.
    const CALLS_PER_STEP_MAX: usize;

    /// Selects the pending calls that wait for replies of this type.
    fn sets(pending: &PendingCalls) -> &Sets<Self>;

    /// Whether making the reply and encoding it would be too much for one step.
    fn is_large(&self) -> bool {
        false
    }
}

impl CallReply for PartitionReply {
    const CALLS_PER_STEP_MAX: usize = 1024;

    fn sets(pending: &PendingCalls) -> &Sets<Self> {
        &pending.partitions
    }
}

impl CallReply for GroupReply {
    /// One call may concern thousands of members or offsets.
    const CALLS_PER_STEP_MAX: usize = 1;

    fn sets(pending: &PendingCalls) -> &Sets<Self> {
        &pending.groups
    }

    fn is_large(&self) -> bool {
        let GroupReply::Fetch(group) = self else { return false };
        group.topics.iter().map(|topic| topic.partitions.len()).sum::<usize>() > OFFSETS_PER_STEP_MAX
    }
}

impl CallReply for TxnReply {
    /// One call may concern thousands of transactions or partitions.
    const CALLS_PER_STEP_MAX: usize = 1;

    fn sets(pending: &PendingCalls) -> &Sets<Self> {
        &pending.txns
    }
}

impl CallReply for ShareOpReply {
    const CALLS_PER_STEP_MAX: usize = 1024;

    fn sets(pending: &PendingCalls) -> &Sets<Self> {
        &pending.shares
    }
}

impl Default for PendingCalls {
    fn default() -> Self {
        fn sets<R>() -> Sets<R> {
            RefCell::new(CallSets::new(CallingPart::Requests))
        }
        PendingCalls {
            partitions: sets(),
            groups: sets(),
            txns: sets(),
            shares: sets(),
            paused: RefCell::default(),
        }
    }
}

impl PendingCalls {
    /// Registers a request that waits for `count` replies. Returns the ID of its calls.
    pub(super) fn begin<R: CallReply>(
        &self,
        count: usize,
        ticket: Ticket,
        then: PlanContinuation<Vec<R>>,
    ) -> u64 {
        R::sets(self).borrow_mut().begin(count, (ticket, then))
    }

    pub(super) fn is_empty(&self) -> bool {
        let PendingCalls { partitions, groups, txns, shares, .. } = self;
        partitions.borrow().is_empty()
            && groups.borrow().is_empty()
            && txns.borrow().is_empty()
            && shares.borrow().is_empty()
    }

    /// See `ToRequests::Pause`. The calls of a connection that has ended are unknown.
    pub(super) fn pause(&self, set: u64) {
        let mut paused = self.paused.borrow_mut();
        if let Some((_, disks)) = paused.get_mut(&set) {
            *disks += 1;
        } else if let Some((ticket, _)) = self.partitions.borrow().get(set) {
            ticket.connection.begin_job();
            paused.insert(set, (ticket.connection.clone(), 1));
        }
    }

    pub(super) fn resume(&self, set: u64) {
        let mut paused = self.paused.borrow_mut();
        let Some((connection, disks)) = paused.get_mut(&set) else { return };
        *disks -= 1;
        if *disks == 0 {
            connection.end_job();
            paused.remove(&set);
        }
    }

    pub(super) fn is_paused(&self, set: u64) -> bool {
        self.paused.borrow().contains_key(&set)
    }

    /// Forgets the pending calls of a connection that has ended. They could otherwise keep their requests in memory for
    /// minutes, while they wait for the other members of a group or for replicas. The calls still take effect.
    pub(super) fn forget(&self, connection: &Rc<Connection>) {
        // A share request has further steps that must take effect too, and its calls wait for seconds at most.
        self.partitions.borrow_mut().forget(|(ticket, _)| ticket.is_of(connection));
        self.groups.borrow_mut().forget(|(ticket, _)| ticket.is_of(connection));
        self.txns.borrow_mut().forget(|(ticket, _)| ticket.is_of(connection));
    }
}

impl Requests {
    /// Sends a request's calls to the shards of this broker, and continues the request when all calls have replies.
    /// Returns whether any call concerns this shard.
    pub(super) fn ask<O: Operation<Reply: CallReply>>(
        self: &Rc<Self>,
        ticket: Ticket,
        calls: Vec<Call<O>>,
        then: PlanContinuation<Vec<O::Reply>>,
        out: &mut Outbox,
    ) -> bool {
        if calls.is_empty() {
            self.resume(ticket, then, Vec::new(), out);
            return false;
        }
        let set = self.calls.begin(calls.len(), ticket.clone(), then);
        self.send_in_steps(ticket, set, (0..).zip(calls), out)
    }

    /// Like `ask`, for transaction coordinators that may be on other brokers.
    pub(super) fn verify(
        &self,
        ticket: Ticket,
        calls: Vec<Call<VerifyOp>>,
        then: PlanContinuation<Vec<TxnReply>>,
        out: &mut Outbox,
    ) {
        let set = self.calls.begin(calls.len(), ticket, then);
        let from = Origin { shard: self.node.shard_id(), set };
        out.send_local(ToInterBroker::Verify(BrokerCalls::new(calls, move |replies| {
            ToRequests::TxnReplies((0..).map(|index| from.call(index)).zip(replies).collect())
        })));
    }

    /// Handles replies of partitions, which may have waited for a flush and for followers.
    pub(super) fn take_partition_replies(
        self: &Rc<Self>,
        replies: Vec<(ReplyTo, PartitionReply, Waited)>,
        out: &mut Outbox,
    ) {
        for (reply_to, reply, waited) in replies {
            let complete = self.calls.partitions.borrow_mut().fill(reply_to, reply);
            let Some((replies, (ticket, then))) = complete else { continue };
            ticket.request.end_wait(self.node.world(), waited);
            self.resume(ticket, then, replies, out);
        }
    }

    /// Handles replies of coordinators. Replies for a connection that has ended are ignored.
    pub(super) fn take_replies<R: CallReply>(self: &Rc<Self>, replies: Vec<(ReplyTo, R)>, out: &mut Outbox) {
        for (reply_to, reply) in replies {
            let complete = R::sets(&self.calls).borrow_mut().fill(reply_to, reply);
            let Some((replies, (ticket, then))) = complete else { continue };
            // Many requests may have started before the first reply showed how large their responses are.
            let awaited = if ticket.connection.memory().is_exhausted() && !ticket.request.is_listing() {
                Awaited::ResponseMemory
            } else if replies.iter().any(R::is_large) {
                Awaited::OtherClients
            } else {
                self.resume(ticket, then, replies, out);
                continue;
            };
            self.pause_plan(ticket, awaited, Box::new(|context, ()| then(context, replies)));
        }
    }

    /// Sends the first of a request's calls now, and the rest after the shard has served other clients. Returns whether
    /// any of the first calls concerns this shard.
    fn send_in_steps<O: Operation<Reply: CallReply>>(
        self: &Rc<Self>,
        ticket: Ticket,
        set: u64,
        mut calls: Zip<RangeFrom<u32>, IntoIter<Call<O>>>,
        out: &mut Outbox,
    ) -> bool {
        let here = self.node.send_calls(set, calls.by_ref().take(O::Reply::CALLS_PER_STEP_MAX), out);
        if calls.size_hint().0 > 0 {
            let rest = move |requests: &Rc<Self>, ticket, out: &mut Outbox| {
                requests.send_in_steps(ticket, set, calls, out);
            };
            self.pause(ticket, Awaited::Nothing, Box::new(rest));
        }
        here
    }
}
