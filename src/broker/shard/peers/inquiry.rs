//! Queries of operators that concern the whole cluster, such as the lag of a group whose partitions are on several
//! brokers. The node decides how a shard answers (`set_inquiry_handler`), because answers come from all parts.

use super::Peers;
use bytes::Bytes;
use futures_lite::future::or;
use ringlog_base::limits::INQUIRY_BYTES_MAX;
use ringlog_base::{NodeId, ShardId, SortedSet, join_all};
use ringlog_peer::query::{Answer, EncodedAnswer, Query};
use ringlog_peer::{OperatorRequest, PeerReply, PeerRequest};
use ringlog_shard_context::message::{PeerLane, ToPeers, ToRequests};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// Time limit for the answer of another shard.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Answers queries about one shard.
type InquiryHandler = Rc<dyn Fn(&Query) -> Answer>;

/// The handler for the queries of other brokers. It is missing until the shard has started.
#[derive(Default)]
pub(super) struct Inquiries(RefCell<Option<InquiryHandler>>);

impl Peers {
    /// Sets the function that answers queries about this shard.
    pub fn set_inquiry_handler(&self, answer: impl Fn(&Query) -> Answer + 'static) {
        *self.inquiries.0.borrow_mut() = Some(Rc::new(answer));
    }

    /// Passes a client's request to the given broker or, with `None`, to this broker. Returns the response frame, which
    /// is empty if there is no response or the other broker can't be reached.
    pub async fn relay(self: &Rc<Self>, to: Option<NodeId>, request: OperatorRequest) -> Bytes {
        match to.filter(|to| *to != self.node.id()) {
            None => {
                self.node
                    .ask(self.node.shard_id(), |from| ToRequests::AnswerOperator {
                        from,
                        request: request.into(),
                    })
                    .await
            }
            Some(to) => match self.call(to, PeerLane::Operators, &PeerRequest::Relay(request)).await {
                Ok(PeerReply::Relay(response)) => response,
                _ => Bytes::new(),
            },
        }
    }

    /// Returns the answers of all shards of the other brokers. A broker that doesn't reply contributes a single
    /// `NotYet`.
    pub async fn ask_other_brokers(self: &Rc<Self>, query: &Query) -> Vec<EncodedAnswer> {
        let mut others = SortedSet::new();
        {
            // A fenced broker may know why it is fenced, and a voter that isn't a broker has conditions too.
            let (view, asks_all) = (self.node.view().read(), *query == Query::Conditions);
            others.extend(view.brokers().filter(|(_, broker)| asks_all || !broker.fenced).map(|(id, _)| id));
            others.extend(self.node.view().voters(self.node.conf()).into_iter().filter(|_| asks_all));
        }
        others.remove(&self.node.id());
        let request = PeerRequest::OperatorQuery(query.clone());
        let results =
            join_all(others.into_iter().map(|to| self.call(to, PeerLane::Operators, &request))).await;
        let answers = |result| match result {
            Ok(PeerReply::OperatorQuery(answers)) => answers,
            _ => vec![Answer::NotYet.encode()],
        };
        results.into_iter().flat_map(answers).collect()
    }

    /// Returns the answers of all shards of all brokers.
    pub(super) async fn describe_cluster(self: &Rc<Self>, query: &Query) -> Vec<EncodedAnswer> {
        [self.ask_other_brokers(query).await, self.describe_broker(query).await].concat()
    }

    /// Answers another broker's query with the answers of all shards, as far as they fit into a reply.
    pub(super) async fn describe_broker(&self, query: &Query) -> Vec<EncodedAnswer> {
        let mut answers = join_all(self.node.every_shard().map(|shard| self.ask_shard(shard, query))).await;
        let mut room = INQUIRY_BYTES_MAX;
        for answer in &mut answers {
            match room.checked_sub(answer.0.len()) {
                Some(left) => room = left,
                None => *answer = Answer::NotYet.encode(),
            }
        }
        answers
    }

    async fn ask_shard(&self, shard: ShardId, query: &Query) -> EncodedAnswer {
        if shard == self.node.shard_id() {
            return self.describe_shard(query);
        }
        let answered = self.node.ask(shard, |from| ToPeers::Inquire { from, query: Box::new(query.clone()) });
        let late = async {
            self.node.world().sleep(TIMEOUT).await;
            Answer::NotYet.encode()
        };
        or(answered, late).await
    }

    /// Answers a query about this shard.
    pub(super) fn describe_shard(&self, query: &Query) -> EncodedAnswer {
        let handler = self.inquiries.0.borrow().clone();
        handler.map_or(Answer::NotYet, |answer| answer(query)).encode()
    }
}
