//! What uploads have to know of the other brokers: their clocks, their retention, and whether one runs version 0.3.0.
//!
//! No `metadata.version` tells that version apart, because Apache Kafka has no further level yet. But 0.3.0 doesn't answer.

use ringlog_base::{BrokerEpoch, NodeId, Now, SortedMap, TopicPartition, join_all};
use ringlog_cluster::ClusterState;
use ringlog_peer::{PeerReply, PeerRequest};
use ringlog_shard_context::message::PeerLane;
use ringlog_shard_context::node::NodeContext;
use ringlog_shard_replicas::tier::TierConf;
use ringlog_tier::retention_limits;
use std::cell::{Cell, RefCell};

/// A broker that has answered is asked again after this many upload intervals.
const PAUSE_INTERVALS: u64 = 10;
/// This broker's clock is trusted up to this far ahead of the fastest other clock.
const SKEW_MS: i64 = 60_000;

struct Answer {
    epoch: BrokerEpoch,
    /// The broker's clock, less this broker's monotonic time.
    clock_offset_ms: i64,
    defaults: Vec<String>,
}

#[derive(Default)]
pub(super) struct Witnesses {
    answers: RefCell<SortedMap<NodeId, Answer>>,
    /// The running brokers that have never answered. `None` before the first round of questions.
    silent: RefCell<Option<Vec<NodeId>>>,
    have_all_answered: Cell<bool>,
}

impl Witnesses {
    /// The time by which records expire. The store has their only copy, so a second broker's clock has to confirm it,
    /// if any other broker has answered.
    pub(super) fn confirmed_ms(&self, now: Now) -> i64 {
        let latest = self.answers.borrow().values().map(|it| it.clock_offset_ms).max().unwrap_or(i64::MAX);
        latest.saturating_add_unsigned(now.mono_ms).saturating_add(SKEW_MS).min(now.wall_ms)
    }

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

    /// Whether every broker understands `Manifest::earlier_state`.
    pub(super) fn allow_earlier_state(&self) -> bool {
        self.have_all_answered.get()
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
                .call(*id, PeerLane::Backup, PeerRequest::Backup { hands_over: false })
                .await
            {
                Ok(PeerReply::Backup { wall_ms, defaults, .. }) => {
                    let clock_offset_ms = wall_ms.saturating_sub_unsigned(node.now().mono_ms);
                    Some((*id, Answer { epoch: others[id].0, clock_offset_ms, defaults }))
                }
                _ => None,
            };
            let due = others
                .iter()
                .filter(|(id, (_, fenced))| !fenced && (round % PAUSE_INTERVALS == 0 || !is_known(id)));
            let new = join_all(due.map(|(id, _)| ask(id))).await;
            self.answers.borrow_mut().extend(new.into_iter().flatten());
            self.have_all_answered.set(others.keys().all(is_known));
            others.retain(|id, (_, fenced)| !*fenced && !self.answers.borrow().contains_key(id));
            self.silent.replace(Some(others.keys().copied().collect()));
            node.world().sleep(node.conf().remote.upload_interval).await;
        }
    }
}
