//! The part of `ringlog mirror plan` that looks at the source's records: their size, and their format.

use super::source::Source;
use ringlog_admin::contents::Contents;
use ringlog_admin::partitions::{self, EARLIEST, Isolation};
use ringlog_admin::{Place, Recipient};
use ringlog_base::{Offset, SortedMap, plural};
use ringlog_cluster::Mirror;
use ringlog_mirror::{Findings, Problem, SourceView, topics, why_not_copyable};
use ringlog_wire::Str;
use ringlog_wire::generated::alter_mirror_response::PlannedTopic;
use ringlog_wire::generated::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use std::time::Duration;

/// The time for reading the first batch of all partitions, and the limits of one fetch.
const READING_MAX: Duration = Duration::from_secs(10);
const PARTITIONS_AT_ONCE: usize = 128;
const PARTITION_BYTES: i32 = 32 << 10;

/// The pause after a fetch without records, which a quota or an object store may cause.
const EMPTY_PAUSE: Duration = Duration::from_millis(200);

pub(super) async fn inspect(
    source: &mut Source,
    mirror: &Mirror,
    names: &[Str],
    findings: &mut Findings,
) -> Result<Vec<PlannedTopic>, Problem> {
    let (node, names) = (source.node().clone(), Vec::from_iter(names.iter().map(ToString::to_string)));
    let metadata = source.run(None, &ringlog_admin::topics::metadata(Some(&names))).await?;
    let (mut contents, view) = (Contents::new(&metadata.topics), SourceView::from(metadata));
    for question in contents.questions() {
        let broker = if let Recipient::Broker(id) = question.request.to { Some(id) } else { None };
        // Without an answer, the size is unknown.
        source.run(broker, &question).await.into_iter().for_each(|answer| contents.learn(answer));
    }
    let (mut planned, mut by_leader) = (Vec::new(), SortedMap::<i32, Vec<Place>>::new());
    for (name, topic) in view.topics.iter().filter(|(_, it)| it.error == 0) {
        let cluster = node.view().read();
        let copied = cluster
            .topic_by_id(topic.id)
            .and_then(|it| it.partitions.first()?.replicas.len().try_into().ok());
        let replication_factor =
            copied.unwrap_or_else(|| topics::replication_factor(&cluster, mirror, topic));
        for (index, leader) in (0..).zip(&topic.partitions).filter(|_| copied.is_none()) {
            by_leader.entry(leader.id).or_default().push((name.to_string(), index));
        }
        planned.push(PlannedTopic {
            name: name.clone(),
            partition_count: topic.partitions.len().try_into().unwrap_or(i32::MAX),
            replication_factor,
            size_bytes: contents.bytes(&name.to_string()).unwrap_or(-1),
        });
    }
    let (until, mut unread) = (node.world().mono() + READING_MAX, 0);
    for (leader, places) in by_leader {
        let read = read_first_batches(source, (leader, &places), until, findings).await;
        unread += places.len() - read.unwrap_or(0);
    }
    if unread > 0 {
        let count = plural(unread, "partition");
        findings.note("source", format!("the format of the records in {count} couldn't be checked in time"));
    }
    Ok(planned)
}

/// Reports the partitions that begin with records in an old format. Returns the number of partitions that were checked.
async fn read_first_batches(
    source: &mut Source,
    (leader, places): (i32, &[Place]),
    until: Duration,
    findings: &mut Findings,
) -> Result<usize, Problem> {
    let starts = source
        .run(Some(leader), &partitions::offsets(leader, places, EARLIEST, Isolation::ReadUncommitted))
        .await?;
    let mut open: SortedMap<Place, Offset> =
        starts.into_iter().filter_map(|(place, at)| Some((place, at.ok()??))).collect();
    let (node, mut checked) = (source.node().clone(), 0);
    while !open.is_empty() && node.world().mono() < until {
        let topic = |((name, partition), at): (&Place, &Offset)| FetchTopic {
            topic: name.as_str().into(),
            partitions: vec![FetchPartition {
                partition: *partition,
                fetch_offset: *at,
                partition_max_bytes: PARTITION_BYTES,
                ..Default::default()
            }],
            ..Default::default()
        };
        let request = FetchRequest {
            topics: open.iter().take(PARTITIONS_AT_ONCE).map(topic).collect(),
            ..Default::default()
        };
        let before = open.len();
        for topic in source.run(Some(leader), &partitions::fetch(leader, request)).await?.responses {
            for it in &topic.partitions {
                let place = (topic.topic.to_string(), it.partition_index);
                let records = it.records.as_ref().and_then(|it| it.0.first()).filter(|it| !it.is_empty());
                if open
                    .get(&place)
                    .is_some_and(|at| it.error_code != 0 || records.is_some() || it.high_watermark <= *at)
                {
                    open.remove(&place);
                    checked += usize::from(it.error_code == 0);
                }
                if let Some(why) = records.and_then(why_not_copyable) {
                    findings.of_partition(true, (&place.0, place.1), why);
                }
            }
        }
        if open.len() == before {
            node.world().sleep(EMPTY_PAUSE).await;
        }
    }
    Ok(checked.min(places.len()))
}
