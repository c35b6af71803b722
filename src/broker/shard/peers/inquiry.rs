//! Queries of operators that concern the whole cluster, such as the lag of a group whose partitions are on several
//! brokers. Queries and answers are text that only `boot` interprets.
//!
//! The operators' page is served by another thread, which can't wait for other brokers like a shard. It begins an
//! inquiry, gets its number, and fetches the answers later.

use super::Peers;
use crate::BrokerRuntime;
use crate::message::{PeerLane, ToPeers, ToRequests};
use bytes::Bytes;
use futures_lite::future::or;
use ringlog_base::limits::{INQUIRIES_MAX, INQUIRY_BYTES_MAX};
use ringlog_base::{NodeId, ShardId, join_all};
use ringlog_io::World;
use ringlog_peer::{OperatorRequest, PeerReply, PeerRequest};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// Time limit for the answer of another shard.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Answers queries about one shard.
type InquiryHandler = Rc<dyn Fn(&str) -> String>;

/// Inquiries that began on this shard, and the handler for those of other brokers.
#[derive(Default)]
pub(super) struct Inquiries {
    describe: RefCell<Option<InquiryHandler>>,
    /// The answers of the other brokers, by the number of the inquiry. `None` until all have answered or failed.
    begun: RefCell<BTreeMap<u64, Option<Vec<String>>>>,
    last: Cell<u64>,
}

impl<B: BrokerRuntime> Peers<B> {
    /// Sets the function that answers queries about this shard.
    pub(crate) fn set_inquiry_handler(&self, describe: impl Fn(&str) -> String + 'static) {
        *self.inquiries.describe.borrow_mut() = Some(Rc::new(describe));
    }

    /// Sends a query to all other brokers. Returns the number of the inquiry.
    pub(crate) fn begin_inquiry(self: &Rc<Self>, question: &str) -> u64 {
        let number = self.inquiries.last.get() + 1;
        self.inquiries.last.set(number);
        {
            let mut begun = self.inquiries.begun.borrow_mut();
            begun.insert(number, None);
            // The oldest inquiry was abandoned: its answers were never fetched.
            if begun.len() > INQUIRIES_MAX {
                begun.pop_first();
            }
        }
        let (peers, question) = (self.clone(), question.to_owned());
        self.node.world().spawn(async move {
            let answers = peers.ask_brokers(&question).await;
            if let Some(inquiry) = peers.inquiries.begun.borrow_mut().get_mut(&number) {
                *inquiry = Some(answers);
            }
        });
        number
    }

    /// Returns the answers of the other brokers and forgets the inquiry. `None` while answers are missing.
    pub(crate) fn end_inquiry(&self, number: u64) -> Option<Vec<String>> {
        let mut begun = self.inquiries.begun.borrow_mut();
        let answers = begun.get_mut(&number)?.take()?;
        begun.remove(&number);
        Some(answers)
    }

    /// Has a client's request answered by a broker of the cluster, or by this one. Returns the response frame. It is
    /// empty if there is none, or if the other broker can't be reached.
    pub(crate) async fn relay(self: &Rc<Self>, to: Option<NodeId>, request: OperatorRequest) -> Bytes {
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

    async fn ask_brokers(self: &Rc<Self>, question: &str) -> Vec<String> {
        let others: Vec<NodeId> = {
            let view = self.node.view().read();
            let active = view.brokers().filter(|(id, broker)| !broker.fenced && *id != self.node.id());
            active.map(|(id, _)| id).collect()
        };
        let ask = |to| self.call(to, PeerLane::Operators, &PeerRequest::OperatorQuery(question.into()));
        let results = join_all(others.into_iter().map(ask)).await;
        let text = |result| match result {
            Ok(PeerReply::OperatorQuery(text)) => Some(text.to_string()),
            _ => None,
        };
        results.into_iter().filter_map(text).collect()
    }

    /// Answers another broker's query with the answers of all shards. If they are too long, the last lines are cut off.
    pub(super) async fn describe_broker(&self, question: &str) -> String {
        let ask = |shard| self.ask_shard(shard, question);
        let mut text = join_all(self.node.every_shard().map(ask)).await.concat();
        if text.len() > INQUIRY_BYTES_MAX {
            let whole =
                text[..text.floor_char_boundary(INQUIRY_BYTES_MAX)].rfind('\n').map_or(0, |at| at + 1);
            text.truncate(whole);
        }
        text
    }

    async fn ask_shard(&self, shard: ShardId, question: &str) -> String {
        if shard == self.node.shard_id() {
            return self.describe_shard(question);
        }
        let answered = self.node.ask(shard, |from| ToPeers::Inquire { from, question: question.to_owned() });
        let late = async {
            self.node.world().sleep(TIMEOUT).await;
            String::new()
        };
        or(answered, late).await
    }

    /// Answers a query about this shard.
    pub(super) fn describe_shard(&self, question: &str) -> String {
        let describe = self.inquiries.describe.borrow().clone();
        describe.map_or_else(String::new, |describe| describe(question))
    }
}
