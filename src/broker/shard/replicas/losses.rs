//! Tells the active controller where a log ends after a loss, so that no group skips the records at the reused offsets.

use super::partition::Partition;
use super::replicas::Replicas;
use ringlog_base::TopicPartition;
use ringlog_cluster::{Command, CommandOutcome, Loss, MetadataVersion};
use ringlog_shard_context::node::NodeContext;
use ringlog_storage::RETRY_PAUSE;
use std::rc::Rc;
use std::time::Duration;

const ROLE_PAUSE: Duration = Duration::from_millis(100);

/// Call this when a replica has become the leader. Reports the ends that unclean elections have left open.
pub(crate) fn report_elections(replicas: &Replicas, key: TopicPartition) {
    let losses = replicas.node().view().read().losses(key).to_vec();
    for Loss { epoch, .. } in losses.into_iter().filter(|it| it.end.is_none()) {
        let end = replicas.with(key, |it| {
            let log = it.replica().log();
            log.epochs().entries().iter().find(|(own, _)| *own >= epoch).map_or(log.log_end(), |it| it.1)
        });
        report(replicas.node(), key, Loss { epoch, end });
    }
}

/// Reports the lost end of an open replica once it serves. If it follows instead, a replica with a longer log has taken over.
pub async fn report_lost_end_task(replicas: Rc<Replicas>, key: TopicPartition, loss: Loss) {
    let role =
        |it: &Partition| (it.replica().is_serving(), it.replica().has_leader() && !it.replica().is_leading());
    while let Some((is_serving, false)) = replicas.with(key, role) {
        if is_serving {
            return report(replicas.node(), key, loss);
        }
        replicas.node().world().sleep(ROLE_PAUSE).await;
    }
}

fn report(node: &Rc<NodeContext>, partition: TopicPartition, loss: Loss) {
    if node.view().read().metadata_version() < MetadataVersion::V0_5 {
        return;
    }
    let node = node.clone();
    node.world().clone().spawn(async move {
        while node.command(vec![Command::NoteLoss { partition, loss }]).await != [CommandOutcome::Done] {
            node.world().sleep(RETRY_PAUSE).await;
        }
    });
}
