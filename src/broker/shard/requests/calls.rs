//! Calls to partitions and coordinators, and the replies that they wait for.
//!
//! The calls of one request form a set. They go to the shards that own the partitions. The replies come back in any
//! order, and the request continues when the last one has arrived.

use super::Requests;
use super::connection::{Connection, Ticket};
use super::operation::Operation;
use crate::BrokerRuntime;
use crate::message::Calls;
use crate::outbox::Outbox;
use ringlog_api::PlanContinuation;
use ringlog_base::{Call, NodeId, Origin, ReplyTo, ShardId};
use ringlog_cluster::owner_shard;
use ringlog_group::call::GroupReply;
use ringlog_peer::TxnRequest;
use ringlog_replica::call::PartitionReply;
use ringlog_storage::FlushTimes;
use ringlog_txn::call::TxnReply;
use std::collections::BTreeMap;
use std::rc::Rc;

/// The calls of this shard that wait for replies.
#[derive(Default)]
pub(super) struct PendingCalls {
    /// The number of the last set.
    last: u64,
    partitions: Sets<PartitionReply>,
    groups: Sets<GroupReply>,
    txns: Sets<TxnReply>,
}

/// Sets of calls whose replies have the same type, by number.
type Sets<R> = BTreeMap<u64, CallSet<R>>;

/// The type of a reply.
pub(super) trait CallReply: Sized + 'static {
    /// The sets that wait for replies of this type.
    fn sets(pending: &mut PendingCalls) -> &mut Sets<Self>;
}

impl CallReply for PartitionReply {
    fn sets(pending: &mut PendingCalls) -> &mut Sets<Self> {
        &mut pending.partitions
    }
}

impl CallReply for GroupReply {
    fn sets(pending: &mut PendingCalls) -> &mut Sets<Self> {
        &mut pending.groups
    }
}

impl CallReply for TxnReply {
    fn sets(pending: &mut PendingCalls) -> &mut Sets<Self> {
        &mut pending.txns
    }
}

/// A set of calls.
pub(super) struct CallSet<R> {
    replies: Vec<Option<R>>,
    missing: usize,
    then: Continuation<R>,
}

/// What to do when all replies of a set have arrived.
pub(super) enum Continuation<R> {
    /// Resume the plan of a client's request.
    Request(Ticket, PlanContinuation<Vec<R>>),
    /// Report the replies to a part of this shard.
    Report(Report<R>),
}

type Report<R> = Box<dyn FnOnce(Vec<R>, &mut Outbox)>;

impl PendingCalls {
    pub(super) fn is_empty(&self) -> bool {
        self.partitions.is_empty() && self.groups.is_empty() && self.txns.is_empty()
    }

    fn begin<R: CallReply>(&mut self, calls: usize, then: Continuation<R>) -> u64 {
        self.last += 1;
        let replies = std::iter::repeat_with(|| None).take(calls).collect();
        let number = self.last;
        R::sets(self).insert(number, CallSet { replies, missing: calls, then });
        number
    }

    /// Puts a reply into its set. Returns the set if it is complete.
    fn fill<R: CallReply>(&mut self, reply_to: ReplyTo, reply: R) -> Option<CallSet<R>> {
        let sets = R::sets(self);
        let set = sets.get_mut(&reply_to.set)?;
        let slot = &mut set.replies[reply_to.index as usize];
        assert!(slot.is_none(), "a call has one reply");
        *slot = Some(reply);
        set.missing -= 1;
        if set.missing == 0 { sets.remove(&reply_to.set) } else { None }
    }
}

impl<B: BrokerRuntime> Requests<B> {
    /// Makes the calls of a plan, and resumes the plan when all have replies. Returns whether any of them concerns this
    /// shard.
    pub(super) fn ask<O: Operation>(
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
        self.make_calls(calls, Continuation::Request(ticket, then), out)
    }

    /// Sends each call to the shard that owns its partition or, if only another broker can answer it, to that broker.
    /// Returns whether any of them concerns this shard.
    pub(super) fn make_calls<O: Operation>(
        self: &Rc<Self>,
        calls: Vec<Call<O>>,
        then: Continuation<O::Reply>,
        out: &mut Outbox,
    ) -> bool {
        let set = self.calls.borrow_mut().begin(calls.len(), then);
        let mut by_owner: BTreeMap<ShardId, Vec<(u32, Call<O>)>> = BTreeMap::new();
        let mut by_broker: BTreeMap<NodeId, Vec<(u32, TxnRequest)>> = BTreeMap::new();
        for (index, call) in (0u32..).zip(calls) {
            let other = self.other_leader(call.partition);
            if let Some((leader, ask)) =
                other.and_then(|leader| Some((leader, call.op.to_broker(call.partition)?)))
            {
                by_broker.entry(leader).or_default().push((index, ask));
                continue;
            }
            by_owner.entry(owner_shard(call.partition, self.node.shards())).or_default().push((index, call));
        }
        by_broker.into_iter().for_each(|(leader, asks)| self.ask_broker::<O>(leader, set, asks));
        let from = Origin { shard: self.node.shard_id(), set };
        let seen = self.node.view().read().applied();
        let here = by_owner.contains_key(&from.shard);
        for (shard, calls) in by_owner {
            out.send(shard, O::message(Calls { from, seen, calls }));
        }
        here
    }

    /// Takes replies of partitions, which may have waited for a flush.
    pub(super) fn take_partition_replies(
        self: &Rc<Self>,
        replies: Vec<(ReplyTo, PartitionReply)>,
        flush: Option<FlushTimes>,
        out: &mut Outbox,
    ) {
        for (reply_to, reply) in replies {
            let complete = self.calls.borrow_mut().fill(reply_to, reply);
            if let (Some(times), Some(CallSet { then: Continuation::Request(ticket, _), .. })) =
                (flush, &complete)
            {
                ticket.request.end_flush(times);
            }
            self.continue_set(complete, out);
        }
    }

    /// Takes replies of coordinators. If a connection has ended, the sets of its requests no longer exist.
    pub(super) fn take_replies<R: CallReply>(self: &Rc<Self>, replies: Vec<(ReplyTo, R)>, out: &mut Outbox) {
        for (reply_to, reply) in replies {
            let complete = self.calls.borrow_mut().fill(reply_to, reply);
            self.continue_set(complete, out);
        }
    }

    fn continue_set<R>(self: &Rc<Self>, complete: Option<CallSet<R>>, out: &mut Outbox) {
        let Some(CallSet { replies, then, .. }) = complete else { return };
        let replies = replies.into_iter().map(|reply| reply.expect("the set is complete")).collect();
        match then {
            Continuation::Request(ticket, then) => self.resume(ticket, then, replies, out),
            Continuation::Report(report) => report(replies, out),
        }
    }

    /// Forgets the calls of a connection that has ended. Members of groups could otherwise wait for minutes.
    pub(super) fn forget_calls_of(&self, connection: &Rc<Connection>) {
        let is_of = |set: &CallSet<GroupReply>| match &set.then {
            Continuation::Request(ticket, _) => ticket.is_of(connection),
            Continuation::Report(_) => false,
        };
        self.calls.borrow_mut().groups.retain(|_, set| !is_of(set));
    }
}
