//! Handles logs that are missing or have lost their last records: warns the operator, and asks the active controller to
//! elect a follower with a longer log (`docs/adr/0029-incomplete-logs.md`).

use super::created::FoundMarks;
use crate::log_format::PartitionList;
use crate::node::NodeContext;
use ringlog_base::TopicPartition;
use ringlog_cluster::{Command, Succession};
use ringlog_conf::DurabilityLevel;
use ringlog_metrics::incidents::{IncidentKey, IncidentKind};
use ringlog_replica::{Finding, Successor};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

/// Asks the active controller to elect successors. The leaders ask again until the metadata shows the outcome.
pub(super) fn name_successors(node: &Rc<NodeContext>, successors: Vec<(TopicPartition, Successor)>) {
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

pub(super) fn report_finding(node: &NodeContext, key: TopicPartition, finding: Finding) {
    // With `durability = replicated`, any crash may cost a replica records that the others have. The disk is sound.
    let is_expected = node.conf().durability == DurabilityLevel::Replicated;
    let (kind, is_certain) = match finding {
        Finding::LongerLog { lacks_committed: true, .. } => ("incomplete leader", true),
        Finding::LongerLog { .. } => ("shorter leader", false),
        Finding::FollowerLostRecords { .. } => ("incomplete follower", true),
        Finding::Unconfirmed { .. } => ("unconfirmed leader", false),
    };
    node.metrics().incomplete_logs_total.add(u64::from(is_certain && !is_expected));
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

/// Reports the replicas whose directories are missing at start.
pub(super) fn report_missing_logs(
    node: &NodeContext,
    keys: &VecDeque<TopicPartition>,
    found: &BTreeSet<TopicPartition>,
    marks: &FoundMarks,
) {
    let (view, me) = (node.view().read(), node.id());
    let [mut only, mut shared, mut behind, mut new]: [PartitionList; 4] = Default::default();
    for key in keys.iter().filter(|key| !found.contains(key)) {
        let Some((topic, entry)) = view.topic_by_id(key.topic).zip(view.partition(*key)) else {
            continue;
        };
        let list = match (entry.isr.contains(&me) || entry.elr.contains(&me), entry.replicas.len()) {
            (true, _) | (_, 1) if marks.is_new(*key) => &mut new,
            // A broker with a new disk has left the in-sync replicas with its registration.
            (_, 1) => &mut only,
            (true, _) => &mut shared,
            // The replica may have been assigned while this broker was down.
            (false, _) => &mut behind,
        };
        list.add(&topic.name, key.partition);
    }
    node.metrics().count_unclean_elections(only.count as u64);
    node.metrics().incomplete_logs_total.add(shared.count as u64);
    if only.count > 0 {
        let name = &only.to_string();
        node.note(IncidentKind::OnlyLogMissing, IncidentKey { name, ..IncidentKey::default() });
        let what = "the log of the only replica is missing: any records that it had are lost";
        tracing::error!(partitions = %only, "{what}");
    }
    if new.count > 0 {
        // This is a warning, because a snapshot of a running broker looks the same.
        tracing::warn!(partitions = %new, "this broker crashed before it had created the log, and creates it now");
    }
    if behind.count > 0 {
        tracing::warn!(partitions = %behind, "the log is missing or new, and is copied from the leader");
    }
    if shared.count > 0 {
        tracing::error!(partitions = %shared, "the log is missing, and is copied from the other replicas");
    }
}
