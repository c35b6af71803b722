//! Decides on the two steps of a reversal. The topics are frozen, so that their logs can be compared with the source's,
//! and then become copies.

use super::mirrors::{Records, change_scope, create, epoch_above, raise_epoch};
use super::refuse;
use crate::{
    ClusterState, MetadataRecord, Mirror, MirrorScope, MirroredPartition, MirroredTopic, Omission, Phase,
    Reversal, Topic, TopicToReverse,
};
use ringlog_base::{ErrorCode, LeaderEpoch, PartitionIndex, SortedSet, TopicId, TopicPartition};
use ringlog_wire::Str;

fn refuse_changed() -> Records {
    let why = "A topic or one of its leaders has changed meanwhile, so nothing was cut. Try again.";
    refuse(ErrorCode::FencedLeaderEpoch, why)
}

/// Raises the leader epochs too, so a leader in the current epoch of a frozen topic is known to append nothing.
pub(super) fn freeze(state: &ClusterState, topics: &[TopicId], until_ms: i64) -> Records {
    let mut records = Vec::new();
    for &id in topics {
        let Some(topic) = state.topic_by_id(id).filter(|_| state.read_only(id).is_none()) else {
            return refuse_changed();
        };
        records.push(MetadataRecord::Frozen { topic: id, until_ms: Some(until_ms) });
        for (index, it) in (0..).zip(&topic.partitions) {
            records.push(raise_epoch(id, index, it, LeaderEpoch(it.leader_epoch.0 + 1)));
        }
    }
    Ok(records)
}

pub(super) fn thaw(state: &ClusterState, due_ms: i64) -> Vec<MetadataRecord> {
    let due = state.frozen().iter().filter(|(_, until_ms)| **until_ms <= due_ms);
    due.map(|(&topic, _)| MetadataRecord::Frozen { topic, until_ms: None }).collect()
}

pub(super) fn reverse(
    state: &ClusterState,
    mirror: Box<Mirror>,
    topics: &[TopicToReverse],
    now_ms: i64,
) -> Records {
    // The command was sent twice.
    if topics.iter().all(|topic| state.reversal(topic.id).is_some_and(|it| it.at_ms == now_ms)) {
        return Ok(Vec::new());
    }
    let (name, copies_groups) = (mirror.name.clone(), !mirror.rules.groups.is_empty());
    let (has_ended, ids) =
        (state.has_mirror_ended(&name), SortedSet::from_iter(topics.iter().map(|it| it.id)));
    let mut records = match state.mirror(&name) {
        Some(now) if now.source_cluster == mirror.source_cluster => {
            let Mirror { source, rules, .. } = *mirror;
            // An ended mirror begins anew. A retired topic would keep ACLs from following the source.
            let retired =
                now.retired.iter().filter(|(id, _)| !has_ended && !ids.contains(id)).cloned().collect();
            vec![MetadataRecord::Mirror(Box::new(Mirror { source, rules, retired, ..now.clone() }))]
        }
        _ => create(state, mirror)?,
    };
    records.extend(state.mirrors().filter(|it| it.name != name).filter_map(|it| retire(state, it, &ids)));
    records.extend(change_scope(state, &name, |it| {
        if has_ended {
            // The operator has accepted omissions for the earlier takeover, not for the next one.
            *it = MirrorScope { expects_topics: true, ..MirrorScope::default() };
        }
        it.omissions.extend(copies_groups.then_some(Omission::POSITIONS_PENDING));
    }));
    for topic in topics {
        records.extend(reverse_topic(state, &name, topic, now_ms)?);
    }
    Ok(records)
}

/// Lets a mirror remember the promoted topics that another mirror takes. A mirror without topics would count as new.
fn retire(state: &ClusterState, former: &Mirror, ids: &SortedSet<TopicId>) -> Option<MetadataRecord> {
    let taken = state.topics_of_mirror(&former.name).filter(|(topic, _)| ids.contains(&topic.id));
    let mut mirror = Box::new(former.clone());
    mirror.retired.extend(taken.map(|(topic, _)| (topic.id, topic.name.clone())));
    (mirror.retired.len() > former.retired.len()).then_some(MetadataRecord::Mirror(mirror))
}

fn reverse_topic(state: &ClusterState, mirror: &Str, planned: &TopicToReverse, at_ms: i64) -> Records {
    let &TopicToReverse { id, skips_deleted, tombstones_after_ms, .. } = planned;
    let is_as_compared = |topic: &&Topic| {
        let epochs = topic.partitions.iter().map(|it| it.leader_epoch);
        state.frozen().contains_key(&id) && epochs.eq(planned.partitions.iter().map(|it| it.cut.epoch))
    };
    let Some(topic) = state.topic_by_id(id).filter(is_as_compared) else { return refuse_changed() };
    let mut earlier = state.reversal(id).cloned().unwrap_or_default().partitions.into_iter();
    let (mut records, mut reversed, mut partitions) = (Vec::new(), Vec::new(), Vec::new());
    for ((index, entry), it) in (0..).zip(&topic.partitions).zip(&planned.partitions) {
        // A head beyond the cut is dropped as a whole, with the records that have left the disks.
        let head = state.tier().head(TopicPartition { topic: id, partition: PartitionIndex(index) });
        if head.is_some_and(|head| (1..head.end()).contains(&it.cut.offset)) {
            return refuse_changed();
        }
        records.push(raise_epoch(id, index, entry, epoch_above(it.source_epoch.max(entry.leader_epoch))?));
        reversed.push(earlier.next().unwrap_or_default().followed_by(it.cut, it.shared_end));
        partitions.push(MirroredPartition { backlog_end: it.source_end, ..MirroredPartition::default() });
    }
    let (mirror, phase) = (mirror.clone(), Phase::Copying);
    let entry = MirroredTopic { mirror, phase, skips_deleted, tombstones_after_ms, partitions };
    records.extend([
        MetadataRecord::Reversal { topic: id, entry: Reversal { at_ms, partitions: reversed } },
        MetadataRecord::MirroredTopic { topic: id, entry },
        MetadataRecord::Frozen { topic: id, until_ms: None },
    ]);
    Ok(records)
}
