//! Where the source's share groups start in this cluster. In doubt a record is delivered again, and not skipped.

use crate::call::GroupStarts;
use crate::offsets::{CopiedEnds, subject};
use crate::{Findings, Problem};
use ringlog_admin::Place;
use ringlog_admin::shares::Position;
use ringlog_base::{ErrorCode, Offset, PartitionIndex, SortedMap, TopicPartition};
use ringlog_share::call::{MirroredStart, NOT_STARTED};
use ringlog_wire::Str;

/// What a round knows about one share group.
pub struct SourceShare<'a> {
    pub name: &'a Str,
    /// The group's positions at the source. They were read later than the copy's end offsets.
    pub positions: &'a [(Place, Position)],
    /// The partitions in which the group has a mirrored start offset.
    pub stored: &'a [TopicPartition],
    /// Whether `share.auto.offset.reset` is `latest` at the source, if that is known.
    pub starts_at_end: Option<bool>,
    /// Whether a promotion has found that the source ends where the copy ends.
    pub is_promoting: bool,
    /// Apache Kafka reports the start offset from before the last acknowledgement. Only its lag is current.
    pub is_kafka: bool,
}

impl SourceShare<'_> {
    /// The start offsets to store. `backlog_end` looks up `MirroredPartition::backlog_end`.
    pub fn starts(
        &self,
        ends: &CopiedEnds,
        backlog_end: &dyn Fn(TopicPartition) -> Offset,
        findings: &mut Findings,
    ) -> GroupStarts {
        let mut topics = SortedMap::<&str, SortedMap<i32, &Position>>::new();
        for ((topic, index), position) in self.positions {
            topics.entry(topic).or_default().insert(*index, position);
        }
        let mut starts = SortedMap::<_, Vec<_>>::new();
        for (topic, positions) in topics {
            let Some((id, ends)) = ends.of_topic(topic) else { continue };
            let start = |(index, end): (i32, &Option<Offset>)| {
                let (partition, end) = (PartitionIndex(index), (*end)?);
                // A partition that is added to a consumed topic is read from its beginning.
                let Some(position) = positions.get(&index) else {
                    return Some((partition, MirroredStart::Initial(0)));
                };
                let has_backlog = end < backlog_end(TopicPartition { topic: id, partition });
                Some((partition, self.start(topic, position, (end, has_backlog), findings)?))
            };
            starts.insert(id, (0..).zip(ends).filter_map(start).collect());
        }
        let is_deleted = |key: &&TopicPartition| !starts.contains_key(&key.topic) && ends.follows(**key);
        for key in Vec::from_iter(self.stored.iter().filter(is_deleted)) {
            starts.entry(key.topic).or_default().push((key.partition, MirroredStart::Deleted));
        }
        let topics = starts.into_iter().filter(|(_, starts)| !starts.is_empty()).collect();
        GroupStarts { group: self.name.clone(), topics }
    }

    fn start(
        &self,
        topic: &str,
        position: &Position,
        (end, has_backlog): (Offset, bool),
        findings: &mut Findings,
    ) -> Option<MirroredStart> {
        let Position { start_offset, lag, error_code, .. } = *position;
        if error_code != 0 {
            let why = Problem::of_code(error_code).text;
            findings.error(subject(self.name), format!("its position in {topic} can't be read: {why}"));
            return None;
        }
        if start_offset < 0 && self.starts_at_end == Some(true) && !has_backlog {
            // If `latest` were applied after a failover, it would skip all records until the first fetch here.
            let text = format!(
                "the source reports no position in a partition of {topic}; the group starts at its last known position, \
                 or at the end that the partition had when the mirror found the group"
            );
            findings.note(subject(self.name), text);
            return Some(MirroredStart::Initial(end));
        }
        if start_offset < 0 {
            return Some(if self.starts_at_end == Some(false) {
                MirroredStart::At(NOT_STARTED)
            } else {
                MirroredStart::Initial(NOT_STARTED)
            });
        }
        let start = if self.is_promoting && self.is_kafka && lag == 0 { end } else { start_offset.min(end) };
        if self.is_promoting && (0..end - start).contains(&lag) {
            let text = format!(
                "the records of {topic} that it has finished beyond its start offsets are delivered again here"
            );
            findings.note(subject(self.name), text);
        }
        if position.details.parked > 0 {
            let text = format!(
                "its parked records of {topic} count as finished here; release them at the source, or give the group a \
                 dead-letter topic"
            );
            findings.left_out(subject(self.name), text);
        }
        Some(MirroredStart::At(start))
    }
}

/// Describes why a coordinator here hasn't stored a share group's start offsets in a topic.
pub fn explain_refusal(group: &str, topic: &str, error: ErrorCode, findings: &mut Findings) {
    let why = match error {
        ErrorCode::NonEmptyGroup => {
            format!(
                "its members consume {topic} in this cluster, so the source's position isn't copied; stop them"
            )
        }
        ErrorCode::GroupIdNotFound => {
            "it is a share group, and another kind of group has this name here".to_owned()
        }
        error => {
            return findings
                .error(subject(group), format!("its position can't be stored here now: {}", error.name()));
        }
    };
    findings.left_out(subject(group), why);
}

#[cfg(test)]
mod tests {
    use super::*;
    use MirroredStart::{At, Deleted, Initial};
    use ringlog_base::TopicId;

    /// The starts in a copy whose two partitions end at 50. The first partition has a stored start.
    fn starts(
        first: Option<(Offset, i64, i16)>,
        backlog_end: Offset,
        change: fn(&mut SourceShare<'_>),
    ) -> (Vec<MirroredStart>, bool) {
        let key = TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(0) };
        let ends = CopiedEnds(SortedMap::from([("t".into(), (key.topic, vec![Some(50); 2]))]));
        let position = |(start_offset, lag, error_code)| {
            (("t".to_owned(), 0), Position { start_offset, lag, error_code, ..Position::default() })
        };
        let mut share = SourceShare {
            name: &"g".into(),
            positions: &Vec::from_iter(first.map(position)),
            stored: &[key],
            starts_at_end: Some(true),
            is_promoting: false,
            is_kafka: true,
        };
        change(&mut share);
        let mut findings = Findings::default();
        let topics = share.starts(&ends, &|_| backlog_end, &mut findings).topics;
        (topics.into_iter().flat_map(|it| it.1).map(|it| it.1).collect(), findings.has_error())
    }

    #[test]
    fn a_start_is_clamped_and_only_a_missing_topic_deletes_it() {
        assert_eq!(starts(Some((70, 0, 0)), 0, |_| ()), (vec![At(50), Initial(0)], false));
        assert_eq!(starts(Some((-1, -1, 15)), 0, |_| ()), (vec![Initial(0)], true));
        assert_eq!(starts(None, 0, |_| ()), (vec![Deleted], false));
    }

    #[test]
    fn latest_is_applied_as_soon_as_the_backlog_is_copied() {
        let unstarted = Some((-1, -1, 0));
        assert_eq!(starts(unstarted, 50, |_| ()).0[0], Initial(50));
        assert_eq!(starts(unstarted, 51, |_| ()).0[0], Initial(NOT_STARTED));
        assert_eq!(starts(unstarted, 50, |it| it.starts_at_end = None).0[0], Initial(NOT_STARTED));
        assert_eq!(starts(unstarted, 50, |it| it.starts_at_end = Some(false)).0[0], At(NOT_STARTED));
    }

    #[test]
    fn a_promotion_repeats_nothing_of_a_queue_that_is_drained_at_apache_kafka() {
        assert_eq!(starts(Some((40, 0, 0)), 0, |it| it.is_promoting = true).0[0], At(50));
        assert_eq!(starts(Some((40, 1, 0)), 0, |it| it.is_promoting = true).0[0], At(40));
        assert_eq!(starts(Some((40, 0, 0)), 0, |_| ()).0[0], At(40));
    }
}
