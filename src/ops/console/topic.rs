//! One topic: its partitions with their offsets and sizes, and its settings.

use super::calls::{Cluster, Problem, check, error_name};
use super::moves::Adding;
use super::query::Query;
use ringlog_admin::cluster::{Disks, disks};
use ringlog_admin::partitions::Isolation::{self, ReadCommitted, ReadUncommitted};
use ringlog_admin::partitions::{self, EARLIEST, EARLIEST_LOCAL, FoundOffsets, LATEST};
use ringlog_admin::settings::{self, Resource, Setting};
use ringlog_admin::{Place, topics};
use ringlog_base::{ErrorCode, Order, SortedMap};
use ringlog_wire::generated::metadata_response::MetadataResponseTopic;
use serde_json::{Value, json};

/// The config source of settings that were set on the topic itself (`DYNAMIC_TOPIC_CONFIG`).
const SET_FOR_TOPIC: i8 = 1;

/// Offsets by partition.
pub(crate) type Offsets = SortedMap<i32, i64>;

/// A topic's metadata.
pub(crate) fn find(cluster: &Cluster<'_>, name: &str) -> Result<MetadataResponseTopic, Problem> {
    let topic = cluster.run(topics::metadata(Some(&[name.to_owned()])))?.topics.pop();
    let topic = topic.filter(|it| it.error_code != ErrorCode::UnknownTopicOrPartition.code());
    let topic = topic.ok_or_else(|| Problem::Request(format!("There is no topic {name}.")))?;
    check(topic.error_code)?;
    Ok(topic)
}

/// The partitions of a topic by their leaders. Partitions without a leader are left out.
pub(crate) fn by_leader(topic: &MetadataResponseTopic) -> SortedMap<i32, Vec<Place>> {
    let mut leaders: SortedMap<i32, Vec<Place>> = SortedMap::new();
    for partition in topic.partitions.iter().filter(|partition| partition.leader_id >= 0) {
        let place = (topic.name.as_deref().unwrap_or_default().to_owned(), partition.partition_index);
        leaders.entry(partition.leader_id).or_default().push(place);
    }
    leaders
}

/// Looks up the offsets for several timestamps at the same time. A partition without a matching offset is left out.
///
/// # Errors
/// The offsets of a partition aren't known.
pub(crate) fn offsets<const N: usize>(
    cluster: &Cluster<'_>,
    topic: &MetadataResponseTopic,
    isolation: Isolation,
    timestamps: [i64; N],
) -> Result<[Offsets; N], Problem> {
    let (found, problem) = known_offsets(cluster, topic, isolation, timestamps)?;
    problem.map_or(Ok(found), Err)
}

/// Like `offsets`, but leaves out partitions without a leader that answers, and reports that as a problem.
pub(crate) fn known_offsets<const N: usize>(
    cluster: &Cluster<'_>,
    topic: &MetadataResponseTopic,
    isolation: Isolation,
    timestamps: [i64; N],
) -> Result<([Offsets; N], Option<Problem>), Problem> {
    let (leaders, mut operations) = (by_leader(topic), Vec::new());
    for timestamp in timestamps {
        operations.extend(
            leaders.iter().map(|(id, places)| partitions::offsets(*id, places, timestamp, isolation)),
        );
    }
    let (found, problem) = collect_offsets(leaders.len(), cluster.run_all(&operations)?);
    let offline = topic.partitions.iter().find(|partition| partition.leader_id < 0);
    let offline = offline.map(|it| {
        Problem::Request(format!("Partition {} has no leader, so it can't be read.", it.partition_index))
    });
    Ok((found, problem.or(offline)))
}

/// Merges the answers of this many leaders. They are ordered by the timestamp that was looked up, and then by leader.
fn collect_offsets<const N: usize>(
    leaders: usize,
    answers: Vec<Result<FoundOffsets, Problem>>,
) -> ([Offsets; N], Option<Problem>) {
    let mut found: [Offsets; N] = std::array::from_fn(|_| Offsets::new());
    let mut problem = None;
    for (number, answer) in answers.into_iter().enumerate() {
        for ((_, index), offset) in answer.map_err(|silence| problem = Some(silence)).unwrap_or_default() {
            match offset {
                Ok(offset) => found[number / leaders].extend(offset.map(|offset| (index, offset))),
                Err(refusal) => {
                    let error = error_name(refusal.code).unwrap_or_default();
                    let text = format!("The offsets of partition {index} aren't known ({error}). Try again.");
                    problem = Some(Problem::Unavailable(text));
                }
            }
        }
    }
    (found, problem)
}

/// The size of each partition on the broker that leads it.
fn sizes(cluster: &Cluster<'_>, topic: &MetadataResponseTopic) -> Result<SortedMap<i32, i64>, Problem> {
    let operations: Vec<_> = by_leader(topic).iter().map(|(id, places)| disks(*id, Some(places))).collect();
    let answers = cluster.run_all(&operations)?;
    Ok(answers
        .iter()
        .flatten()
        .flat_map(Disks::replicas)
        .map(|(_, partition, bytes)| (partition, bytes))
        .collect())
}

/// The settings of a topic, each with the value that applies.
pub(crate) fn settings(cluster: &Cluster<'_>, name: &str) -> Result<Vec<Setting>, Problem> {
    cluster.run(settings::describe(&Resource::Topic(name.to_owned()), None, true))
}

/// Whether a setting was set for the topic, rather than for the broker or not at all.
pub(crate) fn is_set(setting: &Setting) -> bool {
    setting.config_source == SET_FOR_TOPIC
}

/// The partitions in which an open transaction holds back `read_committed` consumers, with their last stable offsets.
pub(crate) fn held(cluster: &Cluster<'_>, query: &Query) -> Result<Value, Problem> {
    let topic = find(cluster, query.required("topic")?)?;
    // The ends are looked up first. Otherwise records that arrive in between would seem to be held back.
    let ([ends], _) = known_offsets(cluster, &topic, ReadUncommitted, [LATEST])?;
    let ([stable], _) = known_offsets(cluster, &topic, ReadCommitted, [LATEST])?;
    let held =
        stable.iter().filter(|(partition, stable)| ends.get(partition).is_some_and(|end| end > stable));
    let held: Value = held.map(|(partition, stable)| (partition.to_string(), json!(stable))).collect();
    Ok(json!({ "stable": held }))
}

pub(crate) fn describe(cluster: &Cluster<'_>, query: &Query) -> Result<Value, Problem> {
    let name = query.required("name")?;
    let topic = find(cluster, name)?;
    let ([starts, local_starts, ends], _) =
        known_offsets(cluster, &topic, ReadUncommitted, [EARLIEST, EARLIEST_LOCAL, LATEST])?;
    let storage = cluster.run(topics::storage(Some(name)))?;
    let sizes = sizes(cluster, &topic)?;
    let adding = Adding::of(cluster, std::slice::from_ref(&topic));
    let partitions = topic.partitions.iter().map(|partition| {
        let index = partition.partition_index;
        json!({
            "partition": index, "leader": Some(partition.leader_id).filter(|leader| *leader >= 0),
            "leader_epoch": partition.leader_epoch, "replicas": partition.replica_nodes, "isr": partition.isr_nodes,
            "start": starts.get(&index), "end": ends.get(&index), "bytes": sizes.get(&index),
            "local_start": local_starts.get(&index), "store_bytes": storage.partition(name, index).map(|it| it.size_bytes),
            "missing": adding.missing(&topic, partition), "error": error_name(partition.error_code),
        })
    });
    let setting = |setting: &Setting| {
        json!({
            "name": &*setting.name, "value": setting.value.as_deref(), "set": is_set(setting),
            "read_only": setting.read_only, "about": setting.documentation.as_deref(),
        })
    };
    // A client may be allowed to see a topic, but not its settings.
    let (settings, problem) = match settings(cluster, name) {
        Ok(settings) => (settings.iter().map(setting).collect::<Vec<_>>(), None),
        Err(problem) => (Vec::new(), Some(problem.into_text())),
    };
    let mut partitions: Vec<Value> = partitions.collect();
    partitions.order_by_key(|partition| partition["partition"].as_i64());
    Ok(json!({
        "name": name, "internal": topic.is_internal, "partitions": partitions, "settings": settings,
        "settings_error": problem, "mirror": storage.mirror(name),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_admin::Refusal;

    #[test]
    fn an_offset_that_is_unknown_differs_from_none() {
        let answer = |offset| Ok(vec![(("t".to_owned(), 7), offset)]);
        let collect = |second| collect_offsets(1, vec![answer(Ok(Some(9))), second]);
        let end = Offsets::from([(7, 9)]);
        assert_eq!(collect(answer(Ok(Some(3)))), ([end.clone(), Offsets::from([(7, 3)])], None));
        assert_eq!(collect(answer(Ok(None))), ([end.clone(), Offsets::new()], None));
        let code = ErrorCode::NotLeaderOrFollower.code();
        let moved = Refusal { broker: String::new(), api: "", subject: String::new(), code, message: None };
        for unknown in [answer(Err(moved)), Err(Problem::Unavailable(String::new()))] {
            let ([first, second], problem) = collect(unknown);
            assert_eq!((&first, second.len()), (&end, 0));
            assert!(matches!(problem, Some(Problem::Unavailable(_))), "{problem:?}");
        }
    }
}
