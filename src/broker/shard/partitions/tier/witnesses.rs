//! What uploads have to know of the other brokers: their clocks, and whether one of them runs version 0.3.0.
//!
//! No `metadata.version` tells that version apart, because Apache Kafka has no further level yet. But 0.3.0 doesn't answer.

use crate::BrokerRuntime;
use crate::message::PeerLane;
use crate::node::NodeContext;
use ringlog_base::{BrokerEpoch, NodeId, Now, join_all};
use ringlog_io::World;
use ringlog_peer::{PeerReply, PeerRequest};
use std::cell::Cell;
use std::collections::BTreeMap;

/// A broker that has answered is asked again after this many upload intervals.
const PAUSE_INTERVALS: u64 = 10;
/// A clock that is only this far ahead of all others counts as right.
const SKEW_MS: i64 = 60_000;

#[derive(Default)]
pub(super) struct Witnesses {
    /// The latest of their clocks, less this broker's monotonic time. `None` until they were asked, and `i64::MAX` if
    /// nobody has answered.
    clock_offset_ms: Cell<Option<i64>>,
    have_all_answered: Cell<bool>,
}

impl Witnesses {
    /// The time by which records expire. The store has their only copy, so a second broker's clock has to confirm it.
    pub(super) fn confirmed_ms(&self, now: Now) -> i64 {
        let of_others = |offset: i64| offset.saturating_add_unsigned(now.mono_ms).saturating_add(SKEW_MS);
        self.clock_offset_ms.get().map_or(0, of_others).min(now.wall_ms)
    }

    /// Whether every broker understands `Manifest::earlier_state`.
    pub(super) fn allow_earlier_state(&self) -> bool {
        self.have_all_answered.get()
    }

    pub(super) async fn ask_task<B: BrokerRuntime>(&self, node: &NodeContext<B>) {
        let mut answers = BTreeMap::<NodeId, (BrokerEpoch, i64)>::new();
        node.ready().await;
        for round in (0..).take_while(|_| !node.is_draining()) {
            let mut others: BTreeMap<_, _> =
                node.view().read().brokers().map(|(id, it)| (id, (it.epoch, it.fenced))).collect();
            others.remove(&node.id());
            answers.retain(|id, _| others.contains_key(id));
            let is_known = |answers: &BTreeMap<NodeId, (BrokerEpoch, i64)>, id| {
                answers.get(id).map(|it| it.0) == Some(others[id].0)
            };
            let ask = async |id: &NodeId| match node
                .call(*id, PeerLane::Backup, PeerRequest::Backup { hands_over: false })
                .await
            {
                Ok(PeerReply::Backup { wall_ms, .. }) => {
                    Some((*id, (others[id].0, wall_ms.saturating_sub_unsigned(node.now().mono_ms))))
                }
                _ => None,
            };
            let due = others.iter().filter(|(id, (_, fenced))| {
                !fenced && (round % PAUSE_INTERVALS == 0 || !is_known(&answers, *id))
            });
            let new = join_all(due.map(|(id, _)| ask(id))).await;
            answers.extend(new.into_iter().flatten());
            self.have_all_answered.set(others.keys().all(|id| is_known(&answers, id)));
            self.clock_offset_ms.set(Some(answers.values().map(|it| it.1).max().unwrap_or(i64::MAX)));
            node.world().sleep(node.conf().remote.upload_interval).await;
        }
    }
}
