//! Compares a topology with the cluster's topics. The rules and the texts are those of Apache Kafka
//! (`docs/internals/kafka-behaviour.md`, rows 138 and 139).

use crate::{StatusCode, Topology};
use ringlog_base::{Order, SortedMap};
use ringlog_wire::Str;
use ringlog_wire::generated::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use ringlog_wire::generated::streams_group_heartbeat_request::{
    CopartitionGroup, KeyValue, Subtopology, TopicInfo,
};
use ringlog_wire::generated::streams_group_heartbeat_response::Status;

/// The most missing topics that one heartbeat creates. The next heartbeat follows within 200 ms.
const CREATED_AT_ONCE_MAX: usize = 64;

/// The most topics that a status names.
const NAMED_MAX: usize = 3;

/// The number of partitions of a topic; `None` if the topic doesn't exist.
type Partitions<'a> = &'a dyn Fn(&str) -> Option<i32>;

/// The tasks of a topology whose topics all exist and fit each other.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    /// For each subtopology, the topics that it reads, with their numbers of partitions.
    inputs: Vec<Vec<(Str, i32)>>,
    /// For each subtopology, the number of its tasks.
    tasks: Vec<i32>,
}

/// Why no task of a topology can run.
#[derive(Clone, Debug, PartialEq)]
pub struct NotReady {
    pub status: Status,
    /// Some or all of the internal topics that have to be created.
    pub missing: Vec<CreatableTopic>,
}

impl NotReady {
    fn new(code: StatusCode, detail: String) -> Self {
        NotReady { status: code.with(detail), missing: Vec::new() }
    }
}

fn mismatch<T>(detail: String) -> Result<T, NotReady> {
    Err(NotReady::new(StatusCode::IncorrectlyPartitionedTopics, detail))
}

/// Names the first topics, and counts the rest.
fn summary(topics: &[&Str]) -> String {
    let first = Vec::from_iter(topics.iter().take(NAMED_MAX).map(|it| it.as_str())).join(", ");
    match topics.len().saturating_sub(NAMED_MAX) {
        0 => first,
        rest => format!("{first} and {rest} additional topics"),
    }
}

impl Layout {
    /// `record_bytes_max` bounds the tasks, because one member may get all of them, and they are stored in one record.
    ///
    /// # Errors
    /// A topic is missing, or has the wrong number of partitions.
    pub fn new(
        topology: &Topology,
        partitions: Partitions<'_>,
        record_bytes_max: usize,
    ) -> Result<Self, NotReady> {
        let all = topology.subtopologies();
        let sources = all.iter().flat_map(|it| &it.source_topics);
        let mut missing = Vec::from_iter(sources.filter(|topic| partitions(topic).is_none()));
        if !missing.is_empty() {
            missing.order();
            return Err(NotReady::new(
                StatusCode::MissingSourceTopics,
                format!("Source topics {} are missing.", summary(&missing)),
            ));
        }
        let mut wanted = topology.repartition_counts(&|topic| partitions(topic).unwrap_or(0));
        let mut layout = Layout::default();
        for subtopology in all {
            // The classic protocol and Apache Kafka's broker derive other counts for some topologies. Any count is right as
            // long as joined topics and changelogs agree, so a topic that exists keeps its count.
            let derived = subtopology.repartition_source_topics.iter().filter(|it| it.partitions == 0);
            wanted.extend(derived.filter_map(|it| Some((&it.name, partitions(&it.name)?))));
            for group in &subtopology.copartition_groups {
                copartition(subtopology, group, partitions, &mut wanted)?;
            }
            let count = |topic: &Str| (topic.clone(), partitions(topic).unwrap_or_else(|| wanted[topic]));
            let inputs = Vec::from_iter(Topology::inputs(subtopology).map(count));
            layout.tasks.push(inputs.iter().map(|(_, count)| *count).max().unwrap_or(0));
            layout.inputs.push(inputs);
        }
        if layout.record_bytes_max(topology) > record_bytes_max {
            return mismatch(
                "The topology has too many tasks for max.message.bytes of __consumer_offsets.".to_owned(),
            );
        }
        let internal = all.iter().zip(&layout.tasks).flat_map(|(it, tasks)| {
            // A table may use its source topic as its changelog.
            let changelogs =
                it.state_changelog_topics.iter().filter(|it| topology.reader_of(&it.name).is_none());
            let repartitions = it.repartition_source_topics.iter().map(|it| (it, wanted[&it.name]));
            repartitions.chain(changelogs.map(|it| (it, *tasks)))
        });
        check_internal_topics(internal, partitions).map(|()| layout)
    }

    /// The number of tasks of each subtopology.
    #[must_use]
    pub fn tasks(&self) -> &[i32] {
        &self.tasks
    }

    /// The topics that a subtopology reads, with their numbers of partitions.
    #[must_use]
    pub fn inputs(&self, subtopology: usize) -> &[(Str, i32)] {
        &self.inputs[subtopology]
    }

    /// An upper bound for a member's record. A task has a partition and an epoch, and is in at most two of six lists.
    fn record_bytes_max(&self, topology: &Topology) -> usize {
        let bytes = |(it, tasks): (&Subtopology, &i32)| {
            let tasks = tasks.unsigned_abs() as usize;
            12 * tasks + (2 * tasks).min(6) * (it.subtopology_id.len() + 16)
        };
        topology.subtopologies().iter().zip(&self.tasks).map(bytes).sum()
    }
}

/// Gives the repartition topics of a copartition group the number of partitions that its other topics have.
fn copartition<'a>(
    subtopology: &'a Subtopology,
    group: &CopartitionGroup,
    partitions: Partitions<'_>,
    wanted: &mut SortedMap<&'a Str, i32>,
) -> Result<(), NotReady> {
    let index = |index: &i16| usize::from(index.unsigned_abs());
    let counted = |topic: &'a Str| (topic, partitions(topic).unwrap_or_else(|| wanted[topic]));
    let repartitions = Vec::from_iter(
        group.repartition_source_topics.iter().map(|it| &subtopology.repartition_source_topics[index(it)]),
    );
    let fixed =
        SortedMap::from_iter(repartitions.iter().filter(|it| it.partitions > 0).map(|it| counted(&it.name)));
    let sources = SortedMap::from_iter(
        group.source_topics.iter().map(|it| counted(&subtopology.source_topics[index(it)])),
    );
    let deciding = if sources.is_empty() { &fixed } else { &sources };
    let largest = || repartitions.iter().map(|it| counted(&it.name).1).max();
    let Some(count) = deciding.values().next().copied().or_else(largest) else { return Ok(()) };
    if deciding.values().any(|other| *other != count) {
        // A status has at most 32 KiB.
        let counts =
            Vec::from_iter(deciding.iter().take(100).map(|(topic, count)| format!("{topic}={count}")));
        return mismatch(format!(
            "Following topics do not have the same number of partitions: [{{{}}}]",
            counts.join(", ")
        ));
    }
    if let Some((topic, own)) = fixed.iter().find(|(_, own)| **own != count) {
        return mismatch(format!(
            "Number of partitions [{own}] of repartition topic [{topic}] doesn't match number of partitions [{count}] of the source topic."
        ));
    }
    wanted.extend(repartitions.iter().map(|it| (&it.name, count)));
    Ok(())
}

/// Checks internal topics against the numbers of partitions that they need.
fn check_internal_topics<'a>(
    topics: impl Iterator<Item = (&'a TopicInfo, i32)>,
    partitions: Partitions<'_>,
) -> Result<(), NotReady> {
    let mut missing = SortedMap::new();
    for (topic, expected) in topics {
        match partitions(&topic.name) {
            None => drop(missing.insert(&topic.name, (topic, expected))),
            Some(found) if found != expected => {
                let name = &topic.name;
                return mismatch(format!(
                    "Existing topic {name} has different number of partitions: expected {expected}, found {found}"
                ));
            }
            Some(_) => {}
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let names = summary(&Vec::from_iter(missing.keys().copied()));
    Err(NotReady {
        status: StatusCode::MissingInternalTopics.with(format!("Internal topics are missing: {names}")),
        missing: missing.into_values().take(CREATED_AT_ONCE_MAX).map(creatable).collect(),
    })
}

fn creatable((topic, num_partitions): (&TopicInfo, i32)) -> CreatableTopic {
    let config = |it: &KeyValue| CreatableTopicConfig { name: it.key.clone(), value: Some(it.value.clone()) };
    CreatableTopic {
        name: topic.name.clone(),
        num_partitions,
        replication_factor: if topic.replication_factor == 0 { -1 } else { topic.replication_factor },
        assignments: Vec::new(),
        configs: topic.topic_configs.iter().map(config).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_wire::generated::streams_group_heartbeat_request::Topology as Message;

    fn internal(names: &[&str]) -> Vec<TopicInfo> {
        names.iter().map(|name| TopicInfo { name: (*name).into(), ..Default::default() }).collect()
    }

    /// Subtopology 10 joins `table` with `keyed`, which subtopology 9 fills from `orders`.
    fn join() -> Vec<Subtopology> {
        let group = CopartitionGroup {
            source_topics: vec![0],
            repartition_source_topics: vec![0],
            ..Default::default()
        };
        let joining = Subtopology {
            subtopology_id: "10".into(),
            source_topics: vec!["table".into()],
            repartition_source_topics: internal(&["keyed"]),
            state_changelog_topics: internal(&["table", "sums"]),
            copartition_groups: vec![group],
            ..Default::default()
        };
        let (source_topics, repartition_sink_topics) = (vec!["orders".into()], vec!["keyed".into()]);
        vec![
            joining,
            Subtopology {
                subtopology_id: "9".into(),
                source_topics,
                repartition_sink_topics,
                ..Default::default()
            },
        ]
    }

    fn outcome(subtopologies: Vec<Subtopology>, topics: &[(&str, i32)]) -> String {
        let partitions = |name: &str| topics.iter().find(|it| it.0 == name).map(|it| it.1);
        match Topology::new(Message { epoch: 0, subtopologies }).map(|it| Layout::new(&it, &partitions, 1000))
        {
            Err(invalid) => invalid,
            Ok(Ok(layout)) => format!("{:?}", layout.tasks()),
            Ok(Err(NotReady { status, missing })) => {
                let missing = Vec::from_iter(missing.iter().map(|it| it.num_partitions));
                format!("{} {} {missing:?}", status.status_code, status.status_detail)
            }
        }
    }

    #[test]
    fn internal_topics_get_the_partitions_of_the_topics_that_they_are_joined_with() {
        assert_eq!(outcome(join(), &[("orders", 8)]), "1 Source topics table are missing. []");
        assert_eq!(
            outcome(join(), &[("orders", 8), ("table", 3)]),
            "3 Internal topics are missing: keyed, sums [3, 3]"
        );
        let mut topics = [("orders", 8), ("table", 3), ("keyed", 3), ("sums", 3)];
        assert_eq!(outcome(join(), &topics), "[8, 3]");
        topics[3].1 = 4;
        assert!(
            outcome(join(), &topics)
                .starts_with("2 Existing topic sums has different number of partitions: expected 3")
        );
        topics[0].1 = 100;
        assert!(outcome(join(), &topics).starts_with("2 The topology has too many tasks"));
    }

    #[test]
    fn an_existing_repartition_topic_may_have_any_count_unless_it_is_joined_or_names_its_own() {
        let (topics, mut all) = ([("orders", 8), ("table", 3), ("keyed", 5), ("sums", 5)], join());
        assert!(outcome(all.clone(), &topics).ends_with("expected 3, found 5 []"));
        all[0].copartition_groups.clear();
        assert_eq!(outcome(all.clone(), &topics), "[8, 5]");
        all[0].repartition_source_topics[0].partitions = 4;
        assert!(outcome(all, &topics).ends_with("expected 4, found 5 []"));
    }

    #[test]
    fn a_count_reaches_subtopologies_that_come_before_their_source() {
        let stage = |nth: usize| Subtopology {
            subtopology_id: nth.to_string().into(),
            source_topics: Vec::from_iter((nth == 2).then(|| "in".into())),
            repartition_source_topics: if nth == 2 { Vec::new() } else { internal(&[&format!("r{nth}")]) },
            repartition_sink_topics: Vec::from_iter(nth.checked_sub(1).map(|next| format!("r{next}").into())),
            ..Default::default()
        };
        assert_eq!(
            outcome((0..3).map(stage).collect(), &[("in", 5)]),
            "3 Internal topics are missing: r0, r1 [5, 5]"
        );
    }

    #[test]
    fn a_topology_that_contradicts_itself_is_refused() {
        let changed = |change: fn(&mut [Subtopology])| {
            let mut subtopologies = join();
            change(&mut subtopologies);
            outcome(subtopologies, &[("orders", 8), ("table", 3)])
        };
        assert!(changed(|it| it[1].subtopology_id = "10".into()).contains("twice"));
        assert!(
            changed(|it| it[0].state_changelog_topics[1].topic_configs = vec![KeyValue::default(); 101])
                .contains("100 settings")
        );
        assert!(changed(|it| it[1].source_topics.clear()).starts_with("No source topics"));
        assert!(changed(|it| it[1].source_topics[0] = "table".into()).contains("more than once"));
        assert!(changed(|it| it[1].repartition_sink_topics.clear()).contains("no records reach it"));
        assert!(changed(|it| it[0].copartition_groups[0].source_topics[0] = -1).contains("lacks"));
        assert!(
            changed(|it| it[0].state_changelog_topics[1].partitions = 3)
                .contains("undefined partition count")
        );
        assert!(
            changed(|it| it[0].repartition_source_topics[0].partitions = 4)
                .starts_with("2 Number of partitions [4]")
        );
    }
}
