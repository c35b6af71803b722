//! One broker: its replicas by topic, and its settings.

use super::calls::{Cluster, Problem};
use super::moves::Adding;
use super::overview::all_topics;
use super::query::Query;
use ringlog_admin::cluster::{Disks, disks};
use ringlog_admin::settings::{self, DEFAULT_SOURCE, Resource};
use ringlog_base::SortedMap;
use serde_json::{Value, json};

pub(crate) fn describe(cluster: &Cluster<'_>, query: &Query) -> Result<Value, Problem> {
    let id = query.required("id")?;
    let broker = id.parse().map_err(|_| Problem::Request(format!("There is no broker {id}.")))?;
    // The metadata says which replicas a broker has even while that broker doesn't answer.
    let disks = cluster.run(disks(broker, None).catching());
    let mut sizes: SortedMap<&str, i64> = SortedMap::new();
    for (topic, _, bytes) in disks.iter().flatten().flat_map(Disks::replicas) {
        *sizes.entry(topic).or_default() += bytes;
    }
    let all = all_topics(cluster)?.topics;
    let (adding, mut topics) = (Adding::of(cluster, &all), Vec::new());
    for topic in &all {
        let here = || topic.partitions.iter().filter(|partition| partition.replica_nodes.contains(&broker));
        let name = topic.name.as_deref().unwrap_or_default();
        if here().next().is_some() {
            topics.push(json!({
                "name": name, "replicas": here().count(), "bytes": sizes.get(name),
                "leaders": here().filter(|partition| partition.leader_id == broker).count(),
                "out_of_sync": here().filter(|partition| adding.missing(topic, partition).contains(&broker)).count(),
            }));
        }
    }
    let (settings, problem) = match disks
        .and_then(|_| cluster.run(settings::describe(&Resource::Broker(Some(broker)), None, true)))
    {
        Ok(settings) => (settings, None),
        Err(problem) => (Vec::new(), Some(problem.into_text())),
    };
    let settings = settings.iter().map(|setting| {
        json!({
            "name": &*setting.name, "value": setting.value.as_deref(), "set": setting.config_source != DEFAULT_SOURCE,
            "about": setting.documentation.as_deref(),
        })
    });
    Ok(json!({ "topics": topics, "settings": settings.collect::<Value>(), "settings_error": problem }))
}
