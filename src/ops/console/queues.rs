//! The daily work with a share group: its waiting records, its pause, and the replay of its dead letters.

use super::calls::{Cluster, Problem, check};
use super::changes::{self, is_preview, report, text};
use super::groups::{GROUP, ask_until_ready, coordinator};
use super::messages::wait_for_memory;
use super::query::Query;
use super::topic::{EARLIEST, LATEST, Offsets, UNCOMMITTED, find, offsets, settings_of};
use bytes::Bytes;
use futures_lite::future::block_on;
use ringlog_base::memory::{Pool, WorkMemory};
use ringlog_base::{ErrorCode, NodeId, plural};
use ringlog_share::replay::{Place, Replay, ReplayClient, position_group};
use ringlog_share::{MemberKey, RecordState};
use ringlog_wire::Records;
use ringlog_wire::generated::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup as AskedGroup;
use ringlog_wire::generated::describe_share_group_offsets_response::DescribeShareGroupOffsetsResponseTopic as DescribedTopic;
use ringlog_wire::generated::fetch_request::{FetchPartition, FetchTopic};
use ringlog_wire::generated::produce_request::PartitionProduceData;
use ringlog_wire::generated::{DescribeShareGroupOffsetsRequest, FetchRequest, ShareGroupDescribeRequest};
use serde_json::{Value, json};
use std::sync::Arc;

const GROUP_RESOURCE: i8 = 32;
const PAUSED: &str = "share.paused";

/// The most records of each state that the page lists for a partition, and for all together.
const LISTED_PER_PARTITION: i32 = 20;
const LISTED_MAX: usize = 500;

/// One replay covers at most this many offsets of the letters' topic, so that its request ends in seconds.
const REPLAYED_MAX: i64 = 1000;

/// The console runs inside a broker. The command replays larger records.
const RECORD_BYTES_MAX: usize = 2 << 20;

const FETCH_BYTES: i32 = 256 << 10;

fn positions(
    cluster: &Cluster<'_>,
    group: &str,
    listed_records: i32,
) -> Result<(Vec<DescribedTopic>, NodeId), Problem> {
    let groups = vec![AskedGroup { group_id: group.into(), topics: None }];
    let request = DescribeShareGroupOffsetsRequest { groups, include_details: true, listed_records };
    let coordinator = coordinator(cluster, GROUP, group)?;
    let ask = || {
        let group = cluster.ask_broker(Some(coordinator), &request)?.groups.pop().unwrap_or_default();
        Ok((group.error_code, group.topics))
    };
    Ok((ask_until_ready(ask)?, coordinator))
}

fn setting(cluster: &Cluster<'_>, group: &str, name: &str) -> Result<String, Problem> {
    let settings = settings_of(cluster, None, GROUP_RESOURCE, group)?;
    Ok(settings
        .iter()
        .find(|it| &*it.name == name)
        .and_then(|it| it.value.as_deref())
        .unwrap_or_default()
        .to_owned())
}

/// The held, delayed, blocked and dead records of a share group, and the settings that decide about the page's buttons.
pub(crate) fn records(cluster: &Cluster<'_>, query: &Query) -> Result<Value, Problem> {
    let group = query.required("group")?;
    let (topics, coordinator) = positions(cluster, group, LISTED_PER_PARTITION)?;
    let request = ShareGroupDescribeRequest { group_ids: vec![group.into()], ..Default::default() };
    let members = cluster.ask_broker(Some(coordinator), &request)?.groups.pop().unwrap_or_default().members;
    let known = |number: i64| (number >= 0).then_some(number);
    let partitions = topics.iter().flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it)));
    let mut listed: Vec<_> = partitions
        .flat_map(|(topic, it)| it.details.records.iter().map(move |record| (topic, it, record)))
        .collect();
    listed.sort_by_key(|(.., record)| record.state);
    let records = listed.into_iter().take(LISTED_MAX).map(|(topic, partition, record)| {
        let member = members.iter().find(|it| MemberKey::of(&it.member_id).0 == record.member.cast_unsigned());
        json!({
            "topic": &*topic.topic_name, "partition": partition.partition_index, "offset": record.offset,
            "state": RecordState::name(record.state), "deliveries": record.deliveries, "ms": known(record.remaining_ms),
            "predecessor": known(record.predecessor), "member": member.map(|it| format!("{} {}", it.client_id, it.client_host)),
        })
    });
    // A user may be allowed to see the group, but not its settings.
    let [paused, letters] = [PAUSED, "errors.deadletterqueue.topic.name"]
        .map(|name| setting(cluster, group, name).unwrap_or_default());
    Ok(
        json!({ "records": records.collect::<Vec<_>>(), "paused": paused.eq_ignore_ascii_case("true"), "letters": letters }),
    )
}

/// Pauses or resumes a share group. The body is `{"group", "paused"}`.
pub(crate) fn set_paused(cluster: &Cluster<'_>, body: &Value) -> Result<Value, Problem> {
    let (is_preview, group) = (is_preview(body)?, text(body, "group")?);
    let is_paused = body["paused"]
        .as_bool()
        .ok_or_else(|| Problem::Request("The field paused must be true or false.".to_owned()))?;
    changes::change_settings(
        cluster,
        (GROUP_RESOURCE, group),
        vec![(PAUSED, is_paused.then_some("true"))],
        is_preview,
    )?;
    let step = match is_paused {
        true => {
            format!("The members of {group} get no further records. They can finish those that they hold.")
        }
        false => format!("The members of {group} get records again."),
    };
    Ok(report(is_preview, &[step]))
}

/// Replays the next dead letters of a share group. The body is `{"group"}`.
#[expect(clippy::disallowed_methods, reason = "no shard runs on the threads that use the console")]
pub(crate) fn replay(cluster: &Cluster<'_>, body: &Value, pool: &Arc<Pool>) -> Result<Value, Problem> {
    let (is_preview, group) = (is_preview(body)?, text(body, "group")?);
    let name = setting(cluster, group, "errors.deadletterqueue.topic.name")?;
    if name.is_empty() {
        return Err(Problem::Request(format!("{group} has no topic for dead letters.")));
    }
    let [starts, ends] = offsets(cluster, &find(cluster, &name)?, UNCOMMITTED, [EARLIEST, LATEST])?;
    let replayed = changes::committed(cluster, &position_group(group), &name, &ends)?;
    let topics = positions(cluster, group, 0)?.0.iter().map(|topic| topic.topic_name.to_string()).collect();
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    let now_ms = i64::try_from(now.as_millis()).unwrap_or(0);
    let mut replay = Replay {
        group: group.to_owned(),
        topics,
        letters_max: u64::MAX,
        record_bytes_max: RECORD_BYTES_MAX,
        is_preview,
        now_ms,
        ..Replay::default()
    };
    let (mut budget, mut left) = (REPLAYED_MAX, 0);
    for (partition, end) in ends {
        let start = starts.get(&partition).max(replayed.get(&partition)).map_or(0, |start| *start);
        let upto = block_on(replay.run(
            &mut Client { cluster, pool, memory: None },
            &(name.clone(), partition),
            start..end.min(start + budget),
        ))?;
        (budget, left) = (budget - (upto - start), left + (end - upto).max(0));
    }
    let mut steps = replay.steps();
    steps.extend(replay.obstacles.clone());
    steps.extend(steps.is_empty().then(|| "No letter of the group is found.".to_owned()));
    steps.extend(
        (left > 0).then(|| format!("{} of {name} are left for the next replay.", plural(left, "record"))),
    );
    let mut result = report(is_preview, &steps);
    result["gone"] = replay.gone.len().into();
    Ok(result)
}

struct Client<'a> {
    cluster: &'a Cluster<'a>,
    pool: &'a Arc<Pool>,
    /// The memory for decoding the batches of the last fetch.
    memory: Option<WorkMemory>,
}

impl Client<'_> {
    fn leader(&self, (topic, index): &Place) -> Result<NodeId, Problem> {
        let partition = find(self.cluster, topic)?
            .partitions
            .into_iter()
            .find(|it| it.partition_index == *index && it.leader_id >= 0);
        partition
            .map(|it| NodeId(it.leader_id))
            .ok_or_else(|| Problem::Unavailable(format!("{topic}-{index} has no leader.")))
    }
}

impl ReplayClient for Client<'_> {
    type Error = Problem;

    async fn fetch(&mut self, place: &Place, fetch_offset: i64) -> Result<Bytes, Problem> {
        let partitions = vec![FetchPartition {
            partition: place.1,
            fetch_offset,
            partition_max_bytes: FETCH_BYTES,
            ..Default::default()
        }];
        let topics = vec![FetchTopic { topic: place.0.as_str().into(), partitions, ..Default::default() }];
        let request = FetchRequest {
            replica_id: -1,
            max_bytes: FETCH_BYTES,
            session_epoch: -1,
            topics,
            ..Default::default()
        };
        let response = self.cluster.ask_broker(Some(self.leader(place)?), &request)?;
        let data = response.responses.into_iter().flat_map(|topic| topic.partitions).next();
        let data = data
            .ok_or_else(|| Problem::Unavailable("The broker has sent no records. Try again.".to_owned()))?;
        if data.error_code != ErrorCode::OffsetOutOfRange.code() {
            check(data.error_code, None)?;
        }
        self.memory = None;
        self.memory = Some(wait_for_memory(self.pool, &data));
        Ok(data.records.map(|records| records.0.concat()).unwrap_or_default().into())
    }

    async fn produce(&mut self, place: &Place, batch: Bytes) -> Result<(), Problem> {
        let data = PartitionProduceData { index: place.1, records: Some(Records(vec![batch])) };
        super::produce::send(self.cluster, self.leader(place)?, &place.0, data).map(drop)
    }

    async fn commit(&mut self, group: &str, (topic, index): &Place, offset: i64) -> Result<(), Problem> {
        changes::commit(self.cluster, group, topic, &Offsets::from([(*index, offset)]))
    }
}
