//! Acts on a leader's comparison of logs: warns the operator, and asks the active controller to elect a follower with a longer
//! log (`docs/internals/design/failover.md`).

use ringlog_base::TopicPartition;
use ringlog_cluster::{Command, Succession};
use ringlog_conf::DurabilityLevel;
use ringlog_replica::{Finding, Successor};
use ringlog_shard_context::node::NodeContext;
use std::rc::Rc;

/// Asks the active controller to elect successors. The leaders ask again until the metadata shows the outcome.
pub(crate) fn name_successors(node: &Rc<NodeContext>, successors: Vec<(TopicPartition, Successor)>) {
    let succession = |(partition, Successor { leader_epoch, id, broker_epoch })| Succession {
        partition,
        leader_epoch,
        successor: id,
        successor_epoch: broker_epoch,
    };
    let (leader, successions) = (node.clone(), successors.into_iter().map(succession).collect());
    node.world().spawn(async move {
        leader.command(vec![Command::YieldLeadership { leader: leader.id(), successions }]).await;
    });
}

pub(crate) fn report_finding(node: &NodeContext, key: TopicPartition, finding: Finding) {
    // With `durability = replicated`, any crash may cost a replica records that the others have. The disk is sound.
    let is_expected = node.conf().durability == DurabilityLevel::Replicated;
    // The count makes `doctor` suspect this broker's disk, so the loss of a follower stays out of it.
    let (kind, is_own_loss) = match finding {
        Finding::LongerLog { lacks_committed: true, .. } => ("incomplete leader", true),
        Finding::LongerLog { .. } => ("shorter leader", false),
        Finding::FollowerLostRecords { .. } => ("incomplete follower", false),
        Finding::Unconfirmed { .. } => ("unconfirmed leader", false),
    };
    node.metrics().incomplete_logs_total.add(u64::from(is_own_loss && !is_expected));
    let Some(suppressed) = node.may_log(kind) else { return };
    let partition = node.name_of(key);
    match finding {
        Finding::LongerLog { follower, follower_end, own_end, lacks_committed: true } => {
            let what = "this replica has lost committed records; a follower that has them takes over";
            tracing::error!(%partition, own_end, %follower, follower_end, suppressed, "{what}");
        }
        Finding::LongerLog { follower, follower_end, own_end, .. } => {
            let what = "this replica may have lost records; a follower with a longer log takes over";
            tracing::warn!(%partition, own_end, %follower, follower_end, suppressed, "{what}");
        }
        Finding::FollowerLostRecords { follower, end, committed } => {
            let what = "a follower has lost committed records, and copies them again";
            tracing::warn!(%partition, %follower, end, committed, suppressed, "{what}");
        }
        Finding::Unconfirmed { follower } => {
            let what = "leading without having compared the log with that of an absent replica";
            tracing::warn!(%partition, %follower, suppressed, "{what}");
        }
    }
}
