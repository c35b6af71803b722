//! The default retention of the other brokers, which uploads have to know.

use ringlog_base::{BrokerEpoch, NodeId, SortedMap, TopicPartition, join_all};
use ringlog_cluster::ClusterState;
use ringlog_peer::{PeerReply, PeerRequest};
use ringlog_shard_context::message::PeerLane;
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_replicas::tier::TierConf;
use ringlog_tier::retention_limits;
use std::cell::RefCell;

/// A broker that has answered is asked again after this many upload intervals.
const PAUSE_INTERVALS: u64 = 10;

struct Answer {
    epoch: BrokerEpoch,
    defaults: Vec<String>,
}

#[derive(Default)]
pub(super) struct Witnesses {
    answers: RefCell<SortedMap<NodeId, Answer>>,
    /// The running brokers that have never answered. `None` before the first round of questions.
    silent: RefCell<Option<Vec<NodeId>>>,
}

impl Witnesses {
    /// The `retention.ms` and `retention.bytes` of the most generous replica. The replicas share one copy in the store, which a
    /// mistake in one broker's file must not delete. Nothing expires while a running replica's limits are unknown. A fenced
    /// replica isn't waited for, because it may never return.
    pub(super) fn confirmed_limits(
        &self,
        view: &ClusterState,
        key: TopicPartition,
        own: TierConf,
    ) -> (Option<i64>, Option<u64>) {
        let Some((topic, entry)) = view.topic_by_id(key.topic).zip(view.partition(key)) else {
            return (None, None);
        };
        if self.silent.borrow().as_ref().is_none_or(|ids| ids.iter().any(|id| entry.replicas.contains(id))) {
            return (None, None);
        }
        let (mut ms, mut bytes) = (own.retention_ms, own.retention_bytes);
        for (id, answer) in self.answers.borrow().iter().filter(|(id, _)| entry.replicas.contains(id)) {
            let [other_ms, other_bytes] = retention_limits(view, topic, Some(*id), &answer.defaults);
            ms = ms.and_then(|it| Some(it.max(other_ms.try_into().ok()?)));
            bytes = bytes.map(|it| it.max(other_bytes));
        }
        (ms, bytes)
    }

    pub(super) async fn ask_task(&self, node: &NodeContext) {
        node.ready().await;
        for round in (0..).take_while(|_| !node.is_draining()) {
            let mut others: SortedMap<_, _> =
                node.view().read().brokers().map(|(id, it)| (id, (it.epoch, it.fenced))).collect();
            others.remove(&node.id());
            self.answers.borrow_mut().retain(|id, _| others.contains_key(id));
            let is_known =
                |id: &NodeId| self.answers.borrow().get(id).map(|it| it.epoch) == Some(others[id].0);
            let ask = async |id: &NodeId| match node
                .call(*id, PeerLane::Operators, PeerRequest::Backup { hands_over: false })
                .await
            {
                Ok(PeerReply::Backup { defaults, .. }) => {
                    Some((*id, Answer { epoch: others[id].0, defaults }))
                }
                _ => None,
            };
            let due = others
                .iter()
                .filter(|(id, (_, fenced))| !fenced && (round % PAUSE_INTERVALS == 0 || !is_known(id)));
            let new = join_all(due.map(|(id, _)| ask(id))).await;
            self.answers.borrow_mut().extend(new.into_iter().flatten());
            others.retain(|id, (_, fenced)| !*fenced && !self.answers.borrow().contains_key(id));
            self.silent.replace(Some(others.keys().copied().collect()));
            node.world().sleep(node.conf().remote.upload_interval).await;
        }
    }
}
