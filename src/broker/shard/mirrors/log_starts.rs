//! Keeps the copied offsets of groups within their logs. The start of a copy follows the source, while positions may be
//! held back (`ringlog_mirror::holdback`).

use super::calls;
use ringlog_base::{LeaderEpoch, SortedMap, SortedSet, TopicId};
use ringlog_cluster::MetadataVersion;
use ringlog_mirror::call::MirrorCall;
use ringlog_mirror::promotion;
use ringlog_shard_context::node::NodeContext;
use ringlog_wire::Str;

/// Raises the offsets in these topics that lie before their logs. Adds their groups to `raised`, and returns whether all
/// leaders and coordinators have answered.
pub(super) async fn raise(
    node: &NodeContext,
    topics: &[TopicId],
    is_final: bool,
    raised: &mut SortedSet<Str>,
) -> bool {
    if node.view().read().metadata_version() < MetadataVersion::V0_5 {
        return true;
    }
    let epochs =
        Vec::from_iter(promotion::partitions(&node.view().read(), topics).map(|it| (it.1, LeaderEpoch(-1))));
    let count = epochs.len();
    let outlines = calls::call_all(node, MirrorCall::Outline { epochs }).await.outlines;
    let mut starts = SortedMap::new();
    for it in outlines {
        if node
            .view()
            .read()
            .partition(it.partition)
            .is_some_and(|entry| entry.leader_epoch == it.leader_epoch)
        {
            starts.insert(it.partition, it.start);
        }
    }
    let knows_all = starts.len() == count;
    let log_starts = Vec::from_iter(starts.into_iter().filter(|(_, start)| *start > 0));
    if log_starts.is_empty() {
        return knows_all;
    }
    let reply = calls::call_all(node, MirrorCall::Raise { is_final, log_starts }).await;
    if let Some((group, key)) = reply.stored.first()
        && let Some(suppressed) = node.may_log("mirror raises")
    {
        let (group, partition, offsets) = (group.as_str(), node.name_of(*key), reply.stored.len());
        let what =
            "the source has deleted records after a copied offset; the offset moves to the log's start";
        tracing::info!(?group, %partition, offsets, suppressed, "{what}");
    }
    raised.extend(reply.stored.into_iter().map(|(group, _)| group));
    knows_all && calls::are_all(node, &reply.coordinators)
}
