//! Calls that a broker makes on its own behalf to a partition or coordinator, which any broker may lead
//! (`docs/internals/design/metadata.md`).
//!
//! A part sends `BrokerCalls`. Each call goes to the shard that owns its partition if this broker leads it, and to the
//! leader otherwise. The caller gets one message with all replies, and doesn't learn where they came from. `serve`
//! answers the calls of other brokers.
//!
//! A new call is a type that implements `BrokerOp`, like those in `transactions`, a variant of `ToInterBroker`, and a
//! request and a reply in the package `ringlog-peer`.

mod serve;
mod shares;
mod transactions;

use ringlog_base::{Call, NodeId, Origin, ReplyTo, Semaphore, SortedMap, TopicPartition};
use ringlog_cluster::NO_LEADER;
use ringlog_peer::{PeerReply, PeerRequest};
use ringlog_replica::call::PartitionReply;
use ringlog_shard_context::message::{BrokerCalls, PeerLane, ToInterBroker};
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_context::operation::{CallSets, CallingPart, Operation};
use ringlog_shard_context::outbox::Outbox;
use ringlog_txn::call::TxnReply;
use std::cell::RefCell;
use std::rc::Rc;

/// Maximum number of local calls that are made before the shard serves other clients. A transaction may have thousands
/// of partitions, and each marker is an append.
const CALLS_PER_STEP_MAX: usize = 256;

/// An operation that can be sent to another broker. A request without a reply may have been executed all the same, so
/// it must be safe to execute the operation twice.
trait BrokerOp: Sized + 'static {
    /// The form of the operation that the partition's shard executes locally.
    type Local: Operation<Reply = Self::Reply>;
    type Reply: 'static;

    fn into_local(self) -> Self::Local;

    /// The request to the broker that leads the partitions of these calls.
    fn request(calls: &[Call<Self>]) -> PeerRequest;

    /// Converts the other broker's reply to one reply for each call. If the reply is missing or doesn't match the
    /// calls, each affected call gets a retriable error.
    fn replies(calls: &[Call<Self>], reply: Option<PeerReply>) -> Vec<Self::Reply>;

    /// Selects the pending calls of this operation's type.
    fn sets(pending: &mut PendingCalls) -> &mut Sets<Self::Reply>;
}

/// Groups of calls that were sent together, each with a callback that runs when all replies have arrived.
type Sets<R> = CallSets<R, Box<dyn FnOnce(Vec<R>, &mut Outbox)>>;

/// The calls that wait for replies.
struct PendingCalls {
    partitions: Sets<PartitionReply>,
    txns: Sets<TxnReply>,
}

/// The calls between brokers that begin on this shard, or arrive on it.
pub struct InterBroker {
    node: Rc<NodeContext>,
    pending: RefCell<PendingCalls>,
    /// The tasks that wait to begin many calls about share groups.
    share_callers: Rc<Semaphore>,
}

impl InterBroker {
    pub fn new(node: Rc<NodeContext>) -> Rc<Self> {
        let part = CallingPart::InterBroker;
        let pending = PendingCalls { partitions: CallSets::new(part), txns: CallSets::new(part) };
        Rc::new(InterBroker { node, pending: RefCell::new(pending), share_callers: Rc::default() })
    }

    pub fn handle(self: &Rc<Self>, message: ToInterBroker, out: &mut Outbox) {
        match message {
            ToInterBroker::Verify(calls) => self.call(calls, out),
            ToInterBroker::WriteMarkers(calls) => self.call(calls, out),
            ToInterBroker::PartitionReplies(replies) => {
                let replies = replies.into_iter().map(|(to, reply, _)| (to, reply));
                self.take_replies(|it| &mut it.partitions, replies, out)
            }
            ToInterBroker::TxnReplies(replies) => self.take_replies(|it| &mut it.txns, replies, out),
            ToInterBroker::Share { from, calls, is_forwarded } => {
                self.node.world().spawn(self.clone().call_shares(from, calls, is_forwarded));
            }
            ToInterBroker::ServeTxn { from, requests } => {
                self.node.world().spawn(self.clone().serve_txn(from, requests));
            }
        }
    }

    /// Whether no call is waiting for a reply.
    pub fn is_idle(&self) -> bool {
        let PendingCalls { partitions, txns } = &*self.pending.borrow();
        partitions.is_empty() && txns.is_empty()
    }

    /// Sends each call to the leader of its partition. The calls for one broker share a request.
    fn call<O: BrokerOp>(
        self: &Rc<Self>,
        BrokerCalls { calls, reply }: BrokerCalls<O, O::Reply>,
        out: &mut Outbox,
    ) {
        if calls.is_empty() {
            return out.send_local(reply(Vec::new()));
        }
        let then = Box::new(move |replies, out: &mut Outbox| out.send_local(reply(replies)));
        let set = O::sets(&mut self.pending.borrow_mut()).begin(calls.len(), then);
        let mut local = Vec::new();
        let mut remote: SortedMap<NodeId, Vec<(u32, Call<O>)>> = SortedMap::new();
        for (index, Call { partition, op }) in (0..).zip(calls) {
            match self.other_leader(partition) {
                Some(leader) => remote.entry(leader).or_default().push((index, Call { partition, op })),
                None => local.push((index, Call { partition, op: op.into_local() })),
            }
        }
        for (leader, calls) in remote {
            self.node.world().spawn(self.clone().call_broker(leader, set, calls));
        }
        let mut local = local.into_iter();
        self.node.send_calls(set, local.by_ref().take(CALLS_PER_STEP_MAX), out);
        if local.len() > 0 {
            let node = self.node.clone();
            self.node.world().spawn(async move {
                while local.len() > 0 {
                    node.world().yield_now().await;
                    node.with_outbox(|out| {
                        node.send_calls(set, local.by_ref().take(CALLS_PER_STEP_MAX), out)
                    });
                }
            });
        }
    }

    /// The leader of a partition if it is another broker. It may be `NO_LEADER`.
    fn other_leader(&self, key: TopicPartition) -> Option<NodeId> {
        if !self.node.conf().cluster.has_peers() {
            return None;
        }
        let leader = self.node.view().read().partition(key)?.leader;
        (leader != self.node.id()).then_some(leader)
    }

    async fn call_broker<O: BrokerOp>(self: Rc<Self>, leader: NodeId, set: u64, calls: Vec<(u32, Call<O>)>) {
        let (indexes, calls): (Vec<u32>, Vec<Call<O>>) = calls.into_iter().unzip();
        let reply = match leader {
            NO_LEADER => None,
            leader => self.node.call(leader, PeerLane::Metadata, O::request(&calls)).await.ok(),
        };
        let from = Origin { shard: self.node.shard_id(), set };
        let replies = indexes.into_iter().map(|index| from.call(index)).zip(O::replies(&calls, reply));
        self.node.with_outbox(|out| self.take_replies(O::sets, replies, out));
    }

    fn take_replies<R>(
        &self,
        sets: fn(&mut PendingCalls) -> &mut Sets<R>,
        replies: impl IntoIterator<Item = (ReplyTo, R)>,
        out: &mut Outbox,
    ) {
        for (to, reply) in replies {
            let complete = sets(&mut self.pending.borrow_mut()).fill(to, reply);
            if let Some((replies, then)) = complete {
                then(replies, out);
            }
        }
    }
}
