//! A shard's answers to the queries of operators, whether they come from this node or from another broker.

use crate::activity::Recorder;
use crate::watch::Watch;
use ringlog_peer::query::{Answer, NodeConditions, Query, ReadPosition, SLICE, SlowRequestText};
use ringlog_shard::Shard;

pub(crate) fn answer(shard: &Shard, recorder: &Recorder, watch: &Watch, query: &Query) -> Answer {
    match query {
        Query::Unknown => Answer::Unknown,
        Query::Conditions => {
            Answer::Conditions(NodeConditions { node: shard.identity().1.0, list: watch.conditions(shard) })
        }
        Query::Layout { skip } => Answer::Layout(shard.layout(*skip)),
        Query::Progress { skip } => Answer::Progress(shard.read_progress(*skip, SLICE)),
        Query::Shares { skip } => Answer::Shares(shard.share_partitions(*skip, SLICE)),
        Query::Writers(ids) => {
            Answer::Writers(ids.iter().take(SLICE).filter_map(|id| shard.transactional_writer(id)).collect())
        }
        Query::LastWords { node, why } => {
            watch.note_failure(*node, why);
            Answer::Nothing
        }
        Query::Positions(positions) => {
            let position = |(index, it): (usize, &ReadPosition)| {
                Some((index, shard.log_position(&it.topic, it.partition, it.offset)?))
            };
            Answer::Positions(positions.iter().take(SLICE).enumerate().filter_map(position).collect())
        }
        Query::FetchOffsets(readers) => {
            let offset = |(index, (client, it)): (usize, &(String, ReadPosition))| {
                Some((index, shard.fetch_offset(client, &it.topic, it.partition)?))
            };
            Answer::FetchOffsets(readers.iter().take(SLICE).enumerate().filter_map(offset).collect())
        }
        Query::SlowRequests => {
            let slowest = shard.slowest_requests().into_iter();
            Answer::SlowRequests(
                slowest.map(|(time, description)| SlowRequestText { time, description }).collect(),
            )
        }
        Query::Activity => Answer::Activity(Box::new(recorder.activity(shard))),
        Query::Apis => Answer::Apis(shard.apis()),
        Query::Clients { after } => Answer::Clients(shard.clients(after.as_deref(), SLICE)),
        Query::Partitions { after } => Answer::Partitions(shard.partition_use(*after, SLICE)),
        Query::Topics { after } => Answer::Topics(shard.topic_use(*after, SLICE)),
        Query::BusyTopics { after } => {
            Answer::BusyTopics { source: recorder.source(), list: shard.busy_topics(after.as_deref(), SLICE) }
        }
        Query::Rebalances { group } => match shard.rebalances(group) {
            Some((now_ms, list)) => Answer::Rebalances { now_ms, list },
            None => Answer::Nothing,
        },
        Query::CommittedOffsets { group, skip } => {
            Answer::CommittedOffsets(shard.committed_offsets(group.as_deref(), *skip, SLICE))
        }
    }
}
