//! Lists the partitions that are moving to other brokers, and cancels a move (KIP-455).

use super::calls::{Cluster, Problem, TIMEOUT_MS};
use super::changes::{is_preview, number, report, text};
use ringlog_admin::cluster::disks;
use ringlog_admin::moves::{self, Factor, Moving, THROTTLE_LISTS};
use ringlog_admin::settings::{self, Resource};
use ringlog_admin::{Place, place_text, topics};
use ringlog_base::SortedMap;
use ringlog_security::acl::Sight;
use ringlog_wire::generated::metadata_response::{MetadataResponsePartition, MetadataResponseTopic};
use serde_json::{Value, json};

/// Maximum number of moves that are listed.
const LISTED_MAX: usize = 1000;

/// The replicas that moves are adding, by topic and partition. Nothing is wrong while they aren't in sync.
#[derive(Default)]
pub(crate) struct Adding(SortedMap<String, SortedMap<i32, Vec<i32>>>);

impl Adding {
    /// Requests the moves only if some replica of `topics` isn't in sync. A user who may not list moves sees none.
    pub(crate) fn of(cluster: &Cluster<'_>, topics: &[MetadataResponseTopic]) -> Self {
        let mut partitions = topics.iter().flat_map(|topic| &topic.partitions);
        match partitions.any(|it| it.isr_nodes.len() < it.replica_nodes.len()) {
            true => Self::new(cluster.run(moves::list(TIMEOUT_MS)).unwrap_or_default()),
            false => Self::default(),
        }
    }

    fn new(moves: Vec<(Place, Moving)>) -> Self {
        let mut all = Adding::default();
        for ((topic, partition), moving) in moves {
            all.0.entry(topic).or_default().insert(partition, moving.adding);
        }
        all
    }

    /// The replicas of a partition that should be in sync, but aren't.
    pub(crate) fn missing(
        &self,
        topic: &MetadataResponseTopic,
        partition: &MetadataResponsePartition,
    ) -> Vec<i32> {
        let moves = self.0.get(topic.name.as_deref().unwrap_or_default());
        let adding = moves.and_then(|it| it.get(&partition.partition_index)).map_or(&[][..], Vec::as_slice);
        let replicas = partition.replica_nodes.iter().copied();
        replicas.filter(|id| !partition.isr_nodes.contains(id) && !adding.contains(id)).collect()
    }
}

/// Each move with the size of the partition, and the size of the new replica that has copied least.
pub(crate) fn list(cluster: &Cluster<'_>, sight: &Sight) -> Result<Value, Problem> {
    let mut all = cluster.run(moves::list(TIMEOUT_MS))?;
    all.retain(|((topic, _), _)| sight.has_topic(topic));
    let listed = &all[..all.len().min(LISTED_MAX)];
    let places: Vec<Place> = listed.iter().map(|(place, _)| place.clone()).collect();
    let running = if places.is_empty() { Vec::new() } else { cluster.brokers()? };
    let answers = cluster.run_each(running, |broker| disks(broker, Some(&places)))?;
    let mut sizes = SortedMap::new();
    for (broker, disks) in &answers {
        let replicas = disks.iter().flat_map(|disks| disks.replicas());
        sizes.extend(replicas.map(|(topic, partition, bytes)| ((topic, partition, *broker), bytes)));
    }
    let moves = listed.iter().map(|((topic, partition), moving)| {
        let size = |broker: &i32| sizes.get(&(topic.as_str(), *partition, *broker)).copied();
        json!({
            "topic": topic, "partition": partition, "from": moving.before, "to": moving.after,
            "bytes": moving.before.iter().filter_map(size).max(),
            "copied_bytes": moving.adding.iter().map(size).min().flatten(),
        })
    });
    Ok(json!({ "moves": moves.collect::<Value>(), "moving": all.len() }))
}

fn broker_list(brokers: &[i32]) -> String {
    let ids: Vec<String> = brokers.iter().map(i32::to_string).collect();
    format!("{} {}", if ids.len() == 1 { "broker" } else { "brokers" }, ids.join(", "))
}

/// The topics that list throttled replicas, as far as the user may see that.
fn throttled_topics(cluster: &Cluster<'_>) -> Result<Vec<String>, Problem> {
    let all = cluster.run(topics::metadata(None))?.topics;
    let names: Vec<String> = all.iter().filter_map(|topic| Some(topic.name.as_ref()?.to_string())).collect();
    let described =
        cluster.run(settings::describe_topics(&Resource::Broker(None), &names, &THROTTLE_LISTS, false))?;
    let throttled = described.into_iter().flatten().filter(|(_, it)| moves::throttle_lists(it).is_some());
    Ok(throttled.map(|(topic, _)| topic).collect())
}

/// Cancels the move of `{"topic", "partition"}`. The throttle ends with the last move of a topic, because it would slow
/// down any replica that falls behind later.
pub(crate) fn cancel(cluster: &Cluster<'_>, body: &Value) -> Result<Value, Problem> {
    let is_preview = is_preview(body)?;
    let topic = text(body, "topic")?;
    let partition_index: i32 = number(body, "partition")?
        .ok_or_else(|| Problem::Request("The field partition is missing.".to_owned()))?;
    let place = (topic.to_owned(), partition_index);
    let (name, all) = (place_text(&place), cluster.run(moves::list(TIMEOUT_MS))?);
    let moving = all.iter().find(|(other, _)| *other == place);
    let (_, moving) = moving.ok_or_else(|| Problem::Request(format!("{name} isn't moving any more.")))?;
    let resets = match all.iter().filter(|((other, _), _)| other == topic).count() {
        1 => moves::throttle_resets(
            &throttled_topics(cluster)?,
            Some(&[topic.to_owned()]),
            &cluster.brokers()?,
        ),
        _ => Vec::new(),
    };
    let mut steps =
        vec![format!("Cancel the move of {name}, which stays on {}.", broker_list(&moving.before))];
    if !moving.adding.is_empty() {
        steps.push(format!("Delete what was copied to {} so far.", broker_list(&moving.adding)));
    }
    if !resets.is_empty() {
        steps.push(format!("Remove the throttle of {topic}."));
    }
    if !is_preview {
        if let Some(refusal) =
            cluster.run(moves::reassign(&[(place, None)], Factor::Changes, TIMEOUT_MS))?.pop()
        {
            return Err(refusal.into());
        }
        // The topic comes first, because a user may be allowed to change topics but not brokers.
        for (resource, keys) in resets.iter().rev() {
            cluster.run(settings::alter(resource, &keys.map(|key| (key, None)), false)).map_err(
                |problem| {
                    Problem::Request(format!(
                        "The move is cancelled, but a throttle stays: {}",
                        problem.into_text()
                    ))
                },
            )?;
        }
    }
    Ok(report(is_preview, &steps))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_a_move_adds_is_not_missing() {
        let adding =
            Adding::new(vec![(("t".to_owned(), 0), Moving { adding: vec![3], ..Default::default() })]);
        let missing = |name: &str, partition_index| {
            let (replica_nodes, isr_nodes) = (vec![1, 2, 3], vec![1]);
            adding.missing(
                &MetadataResponseTopic { name: Some(name.into()), ..Default::default() },
                &MetadataResponsePartition {
                    partition_index,
                    replica_nodes,
                    isr_nodes,
                    ..Default::default()
                },
            )
        };
        assert_eq!([missing("t", 0), missing("t", 1), missing("u", 0)], [vec![2], vec![2, 3], vec![2, 3]]);
    }
}
