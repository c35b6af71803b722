//! Answers the calls of other brokers.

use super::transactions::{ReceivedCall, verification_errors};
use super::{BrokerOp, InterBroker};
use ringlog_base::notify::OneShot;
use ringlog_base::{Call, ErrorCode, Origin};
use ringlog_peer::{PeerReply, TxnRequest};
use ringlog_shard_context::operation::marker_error;
use ringlog_shard_context::outbox::Outbox;
use std::rc::Rc;

impl InterBroker {
    /// Answers another broker's requests about transactions.
    pub(super) async fn serve_txn(self: Rc<Self>, from: Origin, requests: Vec<TxnRequest>) {
        let mut out = self.node.outbox();
        let execute = |request: TxnRequest| {
            let partitions = request.partitions();
            match ReceivedCall::from(request) {
                ReceivedCall::Verify(call) => self.execute(call, &mut out, move |reply| match reply {
                    Some(reply) => verification_errors(reply, partitions),
                    None => vec![ErrorCode::NotCoordinator; partitions],
                }),
                ReceivedCall::WriteMarker(call) => self.execute(call, &mut out, |reply| {
                    vec![reply.as_ref().map_or(ErrorCode::NotLeaderOrFollower, marker_error)]
                }),
            }
        };
        let begun: Vec<_> = requests.into_iter().map(execute).collect();
        self.node.route(out);
        let mut answers = Vec::with_capacity(begun.len());
        for answer in begun {
            answers.push(answer.receive().await);
        }
        self.node.with_outbox(|out| out.answer(from, PeerReply::Txn(answers)));
    }

    /// Executes another broker's call, and converts the reply with `answer`. The reply is `None` if this broker doesn't
    /// lead the partition.
    ///
    /// A call is never passed on: two brokers that each consider the other the leader would forward it for ever. A
    /// partition that this broker doesn't know yet counts as not led, because the caller would take an unknown
    /// partition for a deleted one.
    fn execute<O: BrokerOp, T: 'static>(
        &self,
        Call { partition, op }: Call<O>,
        out: &mut Outbox,
        answer: impl FnOnce(Option<O::Reply>) -> T + 'static,
    ) -> OneShot<T> {
        let result = OneShot::default();
        let leader = self.node.view().read().partition(partition).map(|entry| entry.leader);
        if leader == Some(self.node.id()) {
            let result = result.clone();
            let then = move |mut replies: Vec<O::Reply>, _: &mut Outbox| result.send(answer(replies.pop()));
            let set = O::sets(&mut self.pending.borrow_mut()).begin(1, Box::new(then));
            self.node.send_calls(set, [(0, Call { partition, op: op.into_local() })], out);
        } else {
            result.send(answer(None));
        }
        result
    }
}
