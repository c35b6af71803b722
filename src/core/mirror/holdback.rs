//! Delays each group position until the copy has every record that was written before the position was read.
//!
//! An application commits a position after it has written its results, often to other topics. If the position arrived
//! here before the results, the application would skip that work after a failover.

use crate::call::{GroupOffsets, GroupStarts, Reports};
use crate::promotion::{self, SourceEnds};
use crate::{Findings, Problem, SourceView, coverage};
use ringlog_base::{TopicId, TopicPartition};
use ringlog_cluster::ClusterState;
use ringlog_wire::Str;
use std::time::Duration;

/// About this many bytes of positions are held at most.
const BYTES_MAX: usize = 8 << 20;

/// Whether a former primary still lacks records that the source had at the reversal. Its groups still have their old
/// positions, whose results may have been cut, and the source's new groups have no position. A partition without a report counts
/// as lacking records.
#[must_use]
pub fn is_reversing(cluster: &ClusterState, topics: &[TopicId], reports: &Reports) -> bool {
    promotion::partitions(cluster, topics).any(|(topic, key, partition)| {
        cluster.reversal(topic.id).is_some()
            && reports.get(&key).is_none_or(|it| it.log_end < partition.backlog_end)
    })
}

/// Reports that groups may skip work after a failover, because a backlog isn't copied. Their results may be in any topic
/// of the mirror. A partition without a report counts as empty.
pub fn find_unfinished_backlog(
    cluster: &ClusterState,
    mirror: &str,
    reports: &Reports,
    findings: &mut Findings,
) {
    let following = cluster.topics_of_mirror(mirror).filter(|(_, it)| it.phase.follows_source());
    let topics = Vec::from_iter(following.map(|(topic, _)| topic.id));
    let copies_groups = cluster.mirror(mirror).is_some_and(|it| !it.rules.groups.is_empty());
    let lacking = promotion::partitions(cluster, &topics).find(|(_, key, partition)| {
        partition.stop.is_none() && reports.get(key).map_or(0, |it| it.log_end) < partition.backlog_end
    });
    if is_reversing(cluster, &topics, reports) {
        let why = "the reversal isn't known to have caught up, so groups may skip work whose results were cut, and new \
                   groups may have no position";
        findings.left_out(coverage::GROUPS, why);
    } else if let Some((topic, ..)) = lacking.filter(|_| copies_groups) {
        let name = &topic.name;
        let why = format!(
            "the first copy of topic {name} isn't known to be complete, so groups may skip work whose results it lacks"
        );
        findings.left_out(coverage::GROUPS, why);
    }
}

#[derive(Debug, Default)]
pub struct Positions {
    pub offsets: Vec<GroupOffsets>,
    pub starts: Vec<GroupStarts>,
}

/// Collects positions until it is sealed, and then waits for the copy. Newer positions don't replace the waiting ones,
/// because a copy with a steady lag would never reach them.
#[derive(Debug, Default)]
pub struct Holdback {
    held: Positions,
    bytes: usize,
    seal: Option<Seal>,
}

#[derive(Debug)]
struct Seal {
    at: Duration,
    topics: Vec<TopicId>,
    ends: SourceEnds,
}

pub enum Release {
    Ready(Positions),
    /// The positions have waited for this partition, and perhaps for others, since this time.
    Waiting(TopicPartition, Duration),
}

impl Holdback {
    /// Takes positions, and returns those that are stored at once: a group's first position in a partition. Without a
    /// position, the group might start at the end.
    pub fn admit(
        &mut self,
        mut read: Positions,
        is_first: &dyn Fn(&Str, TopicPartition) -> bool,
    ) -> Positions {
        for GroupOffsets { group, offsets } in &mut read.offsets {
            let mut offsets = Vec::from_iter(offsets.extract_if(.., |it| !is_first(group, it.partition)));
            if self.seal.is_none() && !offsets.is_empty() {
                offsets.iter_mut().for_each(|it| it.metadata = it.metadata.detached());
                self.bytes += offsets.iter().map(|it| size_of_val(it) + it.metadata.len()).sum::<usize>();
                self.held.offsets.push(GroupOffsets { group: group.clone(), offsets });
            }
        }
        for GroupStarts { group, topics } in &mut read.starts {
            for (topic, starts) in topics.iter_mut() {
                let key = |partition| TopicPartition { topic: *topic, partition };
                let later = Vec::from_iter(starts.extract_if(.., |it| !is_first(group, key(it.0))));
                if self.seal.is_none() && !later.is_empty() {
                    self.bytes += size_of_val(&later[..]);
                    self.held
                        .starts
                        .push(GroupStarts { group: group.clone(), topics: vec![(*topic, later)] });
                }
            }
            topics.retain(|(_, starts)| !starts.is_empty());
        }
        read.offsets.retain(|it| !it.offsets.is_empty());
        read.starts.retain(|it| !it.topics.is_empty());
        read
    }

    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.seal.is_some()
    }

    /// Whether the collected positions should be sealed now.
    #[must_use]
    pub fn is_due(&self, has_round_ended: bool) -> bool {
        !self.is_waiting() && self.bytes > if has_round_ended { 0 } else { BYTES_MAX }
    }

    /// Takes the source's end offsets of all topics that follow it. They were read after the positions. The first copy of
    /// a backlog may take days, so positions don't wait for it, nor for a topic that the source has deleted.
    ///
    /// # Errors
    /// An end offset is missing.
    pub fn seal(
        &mut self,
        (cluster, topics): (&ClusterState, Vec<TopicId>),
        (view, mut ends): (&SourceView, SourceEnds),
        reports: &Reports,
        at: Duration,
    ) -> Result<(), Problem> {
        for (topic, key, partition) in promotion::partitions(cluster, &topics) {
            let has_backlog = reports.get(&key).is_some_and(|it| it.log_end < partition.backlog_end);
            // A former primary's backlog has the results of the work since the failover, so positions wait for that backlog.
            if has_backlog && cluster.reversal(topic.id).is_none()
                || view.topic(&topic.name, topic.id).is_err()
            {
                ends.remove(&key);
            } else if !ends.contains_key(&key) && partition.stop.is_none() {
                let place = format!("{}-{}", topic.name, key.partition.0);
                return Err(Problem::passing(format!("the source doesn't name the end offset of {place}")));
            }
        }
        self.seal = Some(Seal { at, topics, ends });
        Ok(())
    }

    /// Drops the positions if the source has lost records that they wait for, as in an unclean election.
    pub fn check_source(&mut self, watermarks: &SourceEnds) {
        if self
            .seal
            .as_ref()
            .is_some_and(|seal| watermarks.iter().any(|(key, at)| seal.ends.get(key) > Some(at)))
        {
            *self = Holdback::default();
        }
    }

    /// Ends the wait if the copy has reached the seal in all partitions that haven't stopped.
    pub fn release(&mut self, cluster: &ClusterState, reports: &Reports) -> Release {
        let Some(Seal { at, topics, ends }) = &self.seal else { return Release::Ready(Positions::default()) };
        // After a promotion and a reversal, the positions would name other records.
        if !topics.iter().all(|id| cluster.mirrored(*id).is_some_and(|it| it.phase.follows_source())) {
            *self = Holdback::default();
            return Release::Ready(Positions::default());
        }
        let lacks = |key: &TopicPartition| {
            ends.get(key).is_some_and(|end| reports.get(key).is_none_or(|it| it.replicated_end < *end))
        };
        let lacking = promotion::partitions(cluster, topics)
            .filter(|(.., it)| it.stop.is_none())
            .map(|it| it.1)
            .find(lacks);
        let Some(key) = lacking else { return Release::Ready(std::mem::take(self).held) };
        if reports.get(&key).and_then(|it| it.problem.as_ref()).is_some_and(|it| it.is_stop) {
            // The source may have lost all its topics, and the results with them. The next round reads again.
            *self = Holdback::default();
            return Release::Ready(Positions::default());
        }
        Release::Waiting(key, *at)
    }
}
