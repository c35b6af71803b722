//! Which offsets of the source's groups may be stored here.

use crate::call::{GroupOffset, GroupOffsets, Reports};
use crate::{Findings, SourceView};
use ringlog_base::{
    ErrorCode, LeaderEpoch, Offset, Order, PartitionIndex, SortedMap, SortedSet, TopicId, TopicPartition,
};
use ringlog_cluster::ClusterState;
use ringlog_share::replay::cut_metadata;
use ringlog_wire::Str;
use ringlog_wire::generated::offset_fetch_response::OffsetFetchResponseTopic;

/// For each group, the partitions in which it has a copied offset.
pub type Stored = SortedMap<Str, Vec<TopicPartition>>;

/// The topics whose offsets are copied, by name. Each has the end of the copy in its partitions, or `None` where no
/// offset may be stored.
#[derive(Debug, Default)]
pub struct CopiedEnds(pub(crate) SortedMap<Str, (TopicId, Vec<Option<Offset>>)>);

impl CopiedEnds {
    /// Leaves out the partitions whose source has another history, because its offsets mean other records.
    #[must_use]
    pub fn new(cluster: &ClusterState, topics: &[TopicId], source: &SourceView, reports: &Reports) -> Self {
        let ends = |id: &TopicId| {
            let (topic, mirrored) = cluster.topic_by_id(*id).zip(cluster.mirrored(*id))?;
            source.topic(&topic.name, *id).ok()?;
            let ends = (0..).zip(&mirrored.partitions).map(|(index, partition)| {
                let report = reports.get(&TopicPartition { topic: *id, partition: PartitionIndex(index) })?;
                let is_stopped =
                    partition.stop.is_some() || report.problem.as_ref().is_some_and(|it| it.is_stop);
                Some(report.replicated_end).filter(|end| *end >= 0 && !is_stopped)
            });
            Some((topic.name.clone(), (*id, ends.collect())))
        };
        CopiedEnds(topics.iter().filter_map(ends).collect())
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn topics(&self) -> impl Iterator<Item = TopicId> {
        self.0.values().map(|(id, _)| *id)
    }

    pub(crate) fn of_topic(&self, name: &str) -> Option<(TopicId, &[Option<Offset>])> {
        self.0.get(name).map(|(id, ends)| (*id, ends.as_slice()))
    }

    /// Whether offsets may be stored in a partition.
    pub(crate) fn follows(&self, key: TopicPartition) -> bool {
        let ends = self.0.values().find(|(id, _)| *id == key.topic);
        ends.and_then(|(_, ends)| *ends.get(usize::try_from(key.partition.0).ok()?)?).is_some()
    }

    /// Whether these topics may get offsets in all their partitions.
    #[must_use]
    pub fn cover(&self, topics: &[TopicId]) -> bool {
        self.0.len() == topics.len() && self.0.values().all(|(_, ends)| ends.iter().all(Option::is_some))
    }

    /// The offsets to store for a group. Each is clamped to the end of the copy, so that no consumer resets its position.
    /// `stored` has the partitions in which the group has a copied offset. The source may have deleted some of them.
    pub fn clamp(
        &self,
        (group, stored): (&Str, &[TopicPartition]),
        source: &[OffsetFetchResponseTopic],
        findings: &mut Findings,
    ) -> GroupOffsets {
        let (mut offsets, mut deleted) = (Vec::new(), SortedSet::from_iter(stored.iter().copied()));
        for topic in source {
            let Some((id, ends)) = self.0.get(&topic.name) else { continue };
            for it in &topic.partitions {
                let end = usize::try_from(it.partition_index).ok().and_then(|index| *ends.get(index)?);
                let partition = TopicPartition { topic: *id, partition: PartitionIndex(it.partition_index) };
                if it.error_code != 0 || it.committed_offset >= 0 {
                    deleted.remove(&partition);
                }
                if it.error_code == ErrorCode::UnstableOffsetCommit.code() {
                    findings
                        .error(subject(group), "a transaction at the source is about to commit its offsets");
                } else if it.error_code != 0 {
                    findings.error(subject(group), crate::Problem::of_code(it.error_code).text);
                } else if let Some(end) = end.filter(|_| it.committed_offset >= 0) {
                    // The epoch belongs to the record before the offset. With a wrong one, clients seek back.
                    let leader_epoch =
                        LeaderEpoch(if it.committed_offset > end { -1 } else { it.committed_leader_epoch });
                    let metadata = it.metadata.clone().unwrap_or_default();
                    let metadata =
                        cut_metadata(group, it.committed_offset, &metadata, end).map_or(metadata, Str::from);
                    offsets.push(GroupOffset {
                        partition,
                        offset: it.committed_offset.min(end),
                        leader_epoch,
                        metadata,
                    });
                }
            }
        }
        let deletion = |partition| GroupOffset {
            partition,
            offset: -1,
            leader_epoch: LeaderEpoch(-1),
            metadata: Str::EMPTY,
        };
        offsets.extend(deleted.into_iter().filter(|key| self.follows(*key)).map(deletion));
        offsets.order_by_key(|it| it.partition);
        GroupOffsets { group: group.clone(), offsets }
    }
}

/// The subject of a finding about a group.
#[must_use]
pub fn subject(group: &str) -> String {
    format!("group {group}")
}

/// Describes why a coordinator here hasn't stored a group's offsets in a topic.
pub fn explain_refusal(group: &str, topic: &str, error: ErrorCode, findings: &mut Findings) {
    match error {
        ErrorCode::NonEmptyGroup => findings.left_out(
            subject(group),
            format!(
                "it has consumed {topic} in this cluster, so the source's offsets aren't copied; if that was a trial, \
                 stop it and delete its offsets here"
            ),
        ),
        ErrorCode::GroupIdNotFound => findings.left_out(subject(group), "a share group has this name here"),
        error => {
            findings.error(subject(group), format!("its offsets can't be stored here now: {}", error.name()))
        }
    }
}
