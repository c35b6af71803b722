//! One broker: its replicas by topic, and its settings.

use super::calls::{Cluster, Problem};
use super::moves::Adding;
use super::overview::all_topics;
use super::query::Query;
use super::topic::settings_of;
use ringlog_base::NodeId;
use ringlog_wire::generated::DescribeLogDirsRequest;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The resource type of brokers in requests about settings.
const BROKER_RESOURCE: i8 = 4;

/// The config source of settings that nobody has set (`DEFAULT_CONFIG`).
const DEFAULT: i8 = 5;

pub(crate) fn describe(cluster: &Cluster<'_>, query: &Query) -> Result<Value, Problem> {
    let id = query.required("id")?;
    let broker = NodeId(id.parse().map_err(|_| Problem::Request(format!("There is no broker {id}.")))?);
    // The metadata says which replicas a broker has even while that broker doesn't answer.
    let disks = cluster.ask_broker(Some(broker), &DescribeLogDirsRequest { topics: None });
    let mut sizes: BTreeMap<&str, i64> = BTreeMap::new();
    for topic in disks.iter().flat_map(|disks| &disks.results).flat_map(|dir| &dir.topics) {
        *sizes.entry(&topic.name).or_default() +=
            topic.partitions.iter().map(|it| it.partition_size).sum::<i64>();
    }
    let all = all_topics(cluster)?.topics;
    let (adding, mut topics) = (Adding::of(cluster, &all), Vec::new());
    for topic in &all {
        let here = || topic.partitions.iter().filter(|partition| partition.replica_nodes.contains(&broker.0));
        let name = topic.name.as_deref().unwrap_or_default();
        if here().next().is_some() {
            topics.push(json!({
                "name": name, "replicas": here().count(), "bytes": sizes.get(name),
                "leaders": here().filter(|partition| partition.leader_id == broker.0).count(),
                "out_of_sync": here().filter(|partition| adding.missing(topic, partition).contains(&broker.0)).count(),
            }));
        }
    }
    let (settings, problem) =
        match disks.and_then(|_| settings_of(cluster, Some(broker), BROKER_RESOURCE, id)) {
            Ok(settings) => (settings, None),
            Err(problem) => (Vec::new(), Some(problem.into_text())),
        };
    let settings = settings.iter().map(|setting| {
        json!({
            "name": &*setting.name, "value": setting.value.as_deref(), "set": setting.config_source != DEFAULT,
            "about": setting.documentation.as_deref(),
        })
    });
    Ok(json!({ "topics": topics, "settings": settings.collect::<Value>(), "settings_error": problem }))
}
