//! Reports the logs that are missing (`docs/internals/design/failover.md`).

use super::created::FoundMarks;
use ringlog_base::{SortedSet, TopicPartition};
use ringlog_metrics::incidents::{IncidentKey, IncidentKind};
use ringlog_shard_context::log_format::PartitionList;
use ringlog_shard_context::node::NodeContext;

/// Reports the replicas whose directories are missing at start.
pub(super) fn report_missing_logs(
    node: &NodeContext,
    keys: &[TopicPartition],
    found: &SortedSet<TopicPartition>,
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
    node.metrics().count_unclean_elections(only.count() as u64);
    node.metrics().incomplete_logs_total.add(shared.count() as u64);
    if only.count() > 0 {
        let name = &only.to_string();
        node.note(IncidentKind::OnlyLogMissing, IncidentKey { name, ..IncidentKey::default() });
        let what = "the log of the only replica is missing: any records that it had are lost";
        tracing::error!(partitions = %only, "{what}");
    }
    if new.count() > 0 {
        // This is a warning, because a snapshot of a running broker looks the same.
        tracing::warn!(partitions = %new, "this broker crashed before it had created the log, and creates it now");
    }
    if behind.count() > 0 {
        tracing::warn!(partitions = %behind, "the log is missing or new, and is copied from the leader");
    }
    if shared.count() > 0 {
        tracing::error!(partitions = %shared, "the log is missing, and is copied from the other replicas");
    }
}
