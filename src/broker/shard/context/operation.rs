//! Calls to the partitions and coordinators of this broker: how they reach the shard that owns the partition, and how
//! the replies find the caller.
//!
//! The calls that a part makes together form a set. The replies come back in any order, and the caller continues when
//! the last one has arrived.

use crate::message::{Calls, ShardMessage, TaskAnswer, ToCoordinators, ToPartitions, ToShares};
use crate::node::NodeContext;
use crate::outbox::Outbox;
use ringlog_base::{Call, ErrorCode, Origin, ReplyTo, ShardId, TopicPartition};
use ringlog_cluster::owner_shard;
use ringlog_group::call::{GroupOp, GroupReply};
use ringlog_replica::call::{PartitionOp, PartitionReply};
use ringlog_share::call::{PersistCall, ShareOp, ShareOpReply, ShareReply};
use ringlog_txn::call::{TxnOp, TxnReply};
use std::collections::BTreeMap;

/// An operation on a partition or coordinator.
pub trait Operation: Sized + 'static {
    type Reply: 'static;

    /// The message to the shard that owns the partitions of these calls.
    fn message(calls: Calls<Self>) -> ShardMessage;
}

impl Operation for PartitionOp {
    type Reply = PartitionReply;

    fn message(calls: Calls<Self>) -> ShardMessage {
        ToPartitions::Calls(calls).into()
    }
}

impl Operation for GroupOp {
    type Reply = GroupReply;

    fn message(calls: Calls<Self>) -> ShardMessage {
        ToCoordinators::GroupCalls(calls).into()
    }
}

impl Operation for TxnOp {
    type Reply = TxnReply;

    fn message(calls: Calls<Self>) -> ShardMessage {
        ToCoordinators::TxnCalls(calls).into()
    }
}

impl Operation for ShareOp {
    type Reply = ShareOpReply;

    fn message(calls: Calls<Self>) -> ShardMessage {
        ToShares::Calls(calls).into()
    }
}

impl Operation for PersistCall {
    type Reply = ShareReply;

    fn message(calls: Calls<Self>) -> ShardMessage {
        ToCoordinators::ShareCalls(calls).into()
    }
}

/// Groups items by the shards that own their partitions. The items of a shard keep their order.
pub fn by_owner<T>(
    items: impl IntoIterator<Item = T>,
    partition: impl Fn(&T) -> TopicPartition,
    shards: u16,
) -> Vec<(ShardId, Vec<T>)> {
    let (mut groups, items) = (Vec::<(_, Vec<T>)>::new(), items.into_iter());
    if shards == 1 {
        groups.extend(Some((ShardId(0), Vec::from_iter(items))).filter(|(_, all)| !all.is_empty()));
        return groups;
    }
    for item in items {
        add_to_group(&mut groups, owner_shard(partition(&item), shards), item);
    }
    groups
}

/// Adds an item to a few groups that are sorted by their keys. A map would cost each request another allocation.
pub fn add_to_group<K: Ord, T>(groups: &mut Vec<(K, Vec<T>)>, key: K, item: T) {
    match groups.binary_search_by(|group| group.0.cmp(&key)) {
        Ok(at) => groups[at].1.push(item),
        Err(at) => groups.insert(at, (key, vec![item])),
    }
}

/// The outcome of `PartitionOp::Mark`.
pub fn marker_error(reply: &PartitionReply) -> ErrorCode {
    match reply {
        PartitionReply::Produced(produced) => produced.error,
        _ => ErrorCode::UnknownServerError,
    }
}

impl NodeContext {
    /// Sends each call, with its index, to the shard that owns its partition. Returns whether any call goes to this
    /// shard.
    pub fn send_calls<O: Operation>(
        &self,
        set: u64,
        calls: impl IntoIterator<Item = (u32, Call<O>)>,
        out: &mut Outbox,
    ) -> bool {
        let by_owner = by_owner(calls, |(_, call)| call.partition, self.owners());
        let from = Origin { shard: self.shard_id(), set };
        let seen = self.view().read().applied();
        let here = by_owner.iter().any(|(shard, _)| *shard == from.shard);
        for (shard, calls) in by_owner {
            out.send(shard, O::message(Calls { from, seen, calls }));
        }
        here
    }

    /// Makes one call to a partition or a coordinator of this broker, and waits for the reply.
    pub async fn call_here<O: Operation>(&self, call: Call<O>) -> O::Reply
    where
        Box<O::Reply>: crate::message::FromAnswer,
    {
        let (owner, seen) = (owner_shard(call.partition, self.owners()), self.view().read().applied());
        let reply: Box<O::Reply> =
            self.ask(owner, |from| O::message(Calls { from, seen, calls: vec![(0, call)] })).await;
        *reply
    }
}

/// The parts that make calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallingPart {
    Requests,
    InterBroker,
    /// A task of any part (`NodeContext::call_here`).
    Task,
}

/// Groups of calls made by `interbroker` have IDs from this value up. The ID alone thus tells which part of the shard
/// waits for a reply, so a `ReplyTo` needs no field for that.
const INTER_BROKER_SETS_FROM: u64 = 1 << 63;

/// The requests of tasks have IDs from this value up to `INTER_BROKER_SETS_FROM`.
pub const TASK_SETS_FROM: u64 = 1 << 62;

/// The message that returns replies to the tasks that wait for them.
pub fn answers<R>(replies: impl Iterator<Item = (ReplyTo, R)>) -> ShardMessage
where
    Box<R>: Into<TaskAnswer>,
{
    ShardMessage::Answers(replies.map(|(to, reply)| (to.set, Box::new(reply).into())).collect())
}

/// The receiver of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Caller {
    pub shard: ShardId,
    pub part: CallingPart,
}

impl Caller {
    pub fn of(to: ReplyTo) -> Self {
        let part = match to.set {
            ..TASK_SETS_FROM => CallingPart::Requests,
            TASK_SETS_FROM..INTER_BROKER_SETS_FROM => CallingPart::Task,
            INTER_BROKER_SETS_FROM.. => CallingPart::InterBroker,
        };
        Caller { shard: to.shard, part }
    }
}

/// Groups of calls that were sent together and wait for replies of type `R`. `T` is the continuation that runs when a
/// group has all its replies.
pub struct CallSets<R, T> {
    /// The ID of the most recent group.
    last: u64,
    /// Each request passes through this map, and a B-tree moves fewer bytes when the oldest leaves.
    waiting: BTreeMap<u64, CallSet<R, T>>,
}

struct CallSet<R, T> {
    replies: Vec<Option<R>>,
    missing: usize,
    then: T,
}

impl<R, T> CallSets<R, T> {
    pub fn new(part: CallingPart) -> Self {
        let last = match part {
            CallingPart::Requests => 0,
            CallingPart::Task => TASK_SETS_FROM,
            CallingPart::InterBroker => INTER_BROKER_SETS_FROM,
        };
        CallSets { last, waiting: BTreeMap::new() }
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Registers a group of `calls` calls, and returns its ID.
    pub fn begin(&mut self, calls: usize, then: T) -> u64 {
        assert!(calls > 0, "a set without calls would never be complete");
        self.last += 1;
        let replies = std::iter::repeat_with(|| None).take(calls).collect();
        self.waiting.insert(self.last, CallSet { replies, missing: calls, then });
        self.last
    }

    /// The continuation of a group that still waits.
    pub fn get(&self, set: u64) -> Option<&T> {
        self.waiting.get(&set).map(|set| &set.then)
    }

    /// Stores a reply. If it is the last missing reply of its group, returns all replies in the order of the calls.
    pub fn fill(&mut self, to: ReplyTo, reply: R) -> Option<(Vec<R>, T)> {
        let set = self.waiting.get_mut(&to.set)?;
        let slot = &mut set.replies[to.index as usize];
        assert!(slot.is_none(), "a call has one reply");
        *slot = Some(reply);
        set.missing -= 1;
        if set.missing > 0 {
            return None;
        }
        let CallSet { replies, then, .. } = self.waiting.remove(&to.set)?;
        Some((replies.into_iter().map(|reply| reply.expect("the set is complete")).collect(), then))
    }

    /// Drops the obsolete groups of calls. Their replies are ignored when they arrive.
    pub fn forget(&mut self, is_obsolete: impl Fn(&T) -> bool) {
        self.waiting.retain(|_, set| !is_obsolete(&set.then));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(2);

    #[test]
    fn replies_are_in_the_order_of_the_calls_however_they_arrive() {
        let mut sets = CallSets::new(CallingPart::Requests);
        let from = Origin { shard: SHARD, set: sets.begin(2, "kept") };
        let forgotten = Origin { shard: SHARD, set: sets.begin(1, "forgotten") };
        sets.forget(|then| *then == "forgotten");
        assert_eq!(sets.fill(forgotten.call(0), 'x'), None);
        assert_eq!(sets.fill(from.call(1), 'b'), None);
        assert_eq!(sets.fill(from.call(0), 'a'), Some((vec!['a', 'b'], "kept")));
        assert!(sets.is_empty());
    }

    #[test]
    fn a_reply_goes_to_the_part_that_made_the_call() {
        for part in [CallingPart::Requests, CallingPart::InterBroker] {
            let set = CallSets::<(), ()>::new(part).begin(1, ());
            assert_eq!(Caller::of(Origin { shard: SHARD, set }.call(0)), Caller { shard: SHARD, part });
        }
    }
}
