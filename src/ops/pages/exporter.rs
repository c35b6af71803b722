//! The metrics of kafka_exporter, under its names and labels, so that its dashboards work.
//!
//! Each series comes from one node: a partition's from its leader, a group's from its coordinator, and the rest from the
//! active controller. So a sum over all nodes counts everything once, and a node writes only its share.

use crate::findings::layout;
use crate::lag::{Lags, PartitionLag};
use crate::usage::read_list;
use ringlog_base::{Offset, SortedMap};
use ringlog_metrics::lag::TotalLag;
use ringlog_metrics::layout::{Layout, Partition};
use ringlog_metrics::{MetricsText, Registry, Sum, families};
use ringlog_peer::query::{Answer, NodeHandle, PartitionUse, Query};

pub(crate) fn write_metrics(node: &dyn NodeHandle, metrics: &Registry, lags: &Lags, text: &mut MetricsText) {
    let entries_in = |answer| if let Answer::Partitions(slice) = answer { Some(slice) } else { None };
    let next = |last: Option<&PartitionUse>| Query::Partitions { after: last.map(|it| it.partition) };
    let replicas = read_list(node, metrics.shards(), entries_in, next).unwrap_or_default();
    let led =
        replicas.iter().filter_map(|(_, it)| Some(((&*it.topic, it.partition.partition.0), it.offsets?)));
    let is_controller = (0..metrics.shards()).any(|it| metrics.of(it.into()).shard.is_active_controller());
    let is_stale = !is_controller && metrics.of(0).node.controller_id.get().cast_signed() < 0;
    if let Some(layout) = layout(node) {
        if is_controller {
            write_cluster(&layout, text);
        }
        write_partitions(&layout, &led.collect(), is_controller, is_stale, text);
    }
    write_groups(lags, text);
}

fn write_cluster(layout: &Layout, text: &mut MetricsText) {
    let active = || layout.brokers.iter().filter(|it| it.is_active);
    text.family(families::KAFKA_BROKERS).sample(&[], active().count());
    let mut samples = text.family(families::KAFKA_BROKER_INFO);
    for broker in active() {
        let address = broker.addresses.first().map_or("", String::as_str);
        samples.sample(&[("id", &broker.id), ("address", &address)], 1);
    }
    let mut samples = text.family(families::KAFKA_PARTITIONS);
    layout.topics.iter().for_each(|it| samples.sample(&[("topic", &it.name)], it.partitions.len()));
}

/// `offsets` has the start and the end of the partitions that this broker leads.
fn write_partitions(
    layout: &Layout,
    offsets: &SortedMap<(&str, i32), (Offset, Offset)>,
    is_controller: bool,
    is_stale: bool,
    text: &mut MetricsText,
) {
    let all =
        layout.topics.iter().flat_map(|topic| topic.partitions.iter().map(move |it| (&*topic.name, it)));
    let own = Vec::from_iter(all.filter(|(_, it)| it.leader.map_or(is_controller, |id| id == layout.node)));
    let mut write = |family, value: &dyn Fn(&str, &Partition) -> Option<i64>| {
        let mut samples = text.family(family);
        for (topic, it) in &own {
            if let Some(value) = value(topic, it) {
                samples.sample(&[("topic", topic), ("partition", &it.index)], value);
            }
        }
    };
    write(families::KAFKA_START, &|topic, it| Some(offsets.get(&(topic, it.index))?.0));
    write(families::KAFKA_END, &|topic, it| Some(offsets.get(&(topic, it.index))?.1));
    write(families::KAFKA_LEADER, &|_, it| Some(it.leader.unwrap_or(-1).into()));
    write(families::KAFKA_PREFERRED, &|_, it| {
        Some(it.leader.is_some_and(|id| it.replicas.first() == Some(&id)).into())
    });
    write(families::KAFKA_REPLICAS, &|_, it| it.replicas.len().try_into().ok());
    // Only the active controller removes replicas from the ISR, so dead ones would look healthy.
    if is_stale {
        return;
    }
    write(families::KAFKA_IN_SYNC, &|_, it| it.in_sync.len().try_into().ok());
    write(families::KAFKA_UNDER_REPLICATED, &|_, it| Some(it.missing().next().is_some().into()));
}

fn write_groups(lags: &Lags, text: &mut MetricsText) {
    let mut write = |family, value: fn(&PartitionLag) -> i64| {
        let mut samples = text.family(family);
        for it in lags.partitions() {
            let (group, topic, partition) = (&it.commit.group, &it.commit.topic, &it.commit.partition);
            samples
                .sample(&[("consumergroup", group), ("topic", topic), ("partition", partition)], value(it));
        }
    };
    write(families::KAFKA_COMMITTED, |it| it.commit.offset);
    write(families::KAFKA_LAG, |it| it.lag().map_or(-1, |lag| lag.records));

    // A group with missing partitions has no sums.
    let whole = || lags.groups.iter().filter(|(_, it)| !it.is_cut);
    let mut write = |family, value: fn(&[PartitionLag]) -> Option<i64>| {
        let mut samples = text.family(family);
        for (group, lag) in whole() {
            for of_topic in lag.partitions.chunk_by(|one, other| one.commit.topic == other.commit.topic) {
                if let Some(value) = value(of_topic) {
                    samples.sample(&[("consumergroup", group), ("topic", &of_topic[0].commit.topic)], value);
                }
            }
        }
    };
    write(families::KAFKA_COMMITTED_SUM, |all| {
        Sum::from_iter(all.iter().map(|it| Some(it.commit.offset.max(0)))).exact()
    });
    write(families::KAFKA_LAG_SUM, |all| {
        let sum = TotalLag::from_iter(all.iter().map(|it| it.lag().ok())).records;
        (sum != Sum::UNKNOWN).then(|| sum.lower_bound())
    });
    let mut samples = text.family(families::KAFKA_MEMBERS);
    for (group, lag) in whole() {
        if let Some(members) = lag.partitions.iter().find_map(|it| it.commit.members) {
            samples.sample(&[("consumergroup", group)], members);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_metrics::TextFormat;
    use ringlog_metrics::layout::Topic;

    #[test]
    fn each_partition_is_reported_by_one_node() {
        let partition = |(index, leader): (i32, Option<i32>)| Partition {
            index,
            leader,
            replicas: vec![1, 2],
            in_sync: Vec::from_iter(leader),
            ..Partition::default()
        };
        let partitions = (0..).zip([Some(1), Some(2), None]).map(partition).collect();
        let topics = vec![Topic { name: "t".into(), partitions, ..Topic::default() }];
        let mut text = MetricsText::new(TextFormat::Prometheus);
        for node in 1..=3 {
            let layout = Layout { node, topics: topics.clone(), ..Layout::default() };
            write_partitions(
                &layout,
                &[(("t", node - 1), (3, 7))].into_iter().filter(|_| node < 3).collect(),
                node == 3,
                false,
                &mut text,
            );
        }
        let text = text.finish();
        let values = |name: &str| {
            let series = format!("kafka_topic_partition_{name}{{topic=\"t\",partition=");
            Vec::from_iter(text.lines().filter_map(|it| it.strip_prefix(&series)?.split(' ').nth(1)))
                .join(" ")
        };
        let names = [
            "leader",
            "leader_is_preferred",
            "in_sync_replica",
            "under_replicated_partition",
            "current_offset",
        ];
        assert_eq!(names.map(values), ["1 2 -1", "1 0 0", "1 1 0", "1 1 1", "7 7"]);

        let mut text = MetricsText::new(TextFormat::Prometheus);
        write_partitions(
            &Layout { node: 1, topics, ..Layout::default() },
            &SortedMap::new(),
            false,
            true,
            &mut text,
        );
        let text = text.finish();
        assert!(text.contains("_leader{") && !text.contains("_in_sync_replica{"), "{text}");
    }
}
