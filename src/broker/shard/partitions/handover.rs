//! The leaders' side of a handover (`docs/internals/design/failover.md`).

use ringlog_base::{Origin, TopicPartition};
use ringlog_cluster::LeaderMove;
use ringlog_io::TimeSlice;
use ringlog_peer::PeerReply;
use ringlog_replica::ReplicaEvent;
use ringlog_shard_replicas::Replicas;
use std::rc::Rc;
use std::time::Duration;

/// The shard answers after this time at the latest. The active controller asks again if it has time left.
const WAIT: Duration = Duration::from_millis(200);
/// The time between two checks. `Replicas::until` would miss the followers' progress while the high watermark stands
/// still, as it does if the leader's disk hangs.
const PAUSE: Duration = Duration::from_millis(5);

/// Announces elections to the replicas, and answers when their followers have all acknowledged records.
pub(super) async fn hand_over(replicas: Rc<Replicas>, from: Origin, moves: Vec<LeaderMove>) {
    let (node, world) = (replicas.node(), replicas.node().world());
    let (slice, now_ms, mut is_complete) = (TimeSlice::begin(world), world.wall_ms(), true);
    for &LeaderMove { partition, leader_epoch, successor } in &moves {
        is_complete &= !may_open_later(&replicas, partition);
        let event = ReplicaEvent::HandOver { leader_epoch, successor, now_ms };
        replicas.change_in_task(|table, pending| table.step(partition, event, pending));
        slice.yield_if_over(world).await;
    }
    let copied = async {
        for it in &moves {
            while replicas.with(it.partition, |it| it.replica().has_handed_over()) == Some(false) {
                world.sleep(PAUSE).await;
            }
            slice.yield_if_over(world).await;
        }
    };
    is_complete &= node.within(WAIT, copied).await;
    node.with_outbox(|out| out.answer(from, PeerReply::HandOver { is_complete }));
}

/// Whether a replica would miss the announcement, because the shard lags behind the metadata.
fn may_open_later(replicas: &Replicas, key: TopicPartition) -> bool {
    let view = replicas.node().view();
    let is_behind = view.read().partition(key).is_none() || view.replicas_applied() < view.read().applied();
    is_behind && !replicas.all().contains_key(&key)
}
