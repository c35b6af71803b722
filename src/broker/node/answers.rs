//! A shard's answers to the queries of operators, whether they come from this node or from another broker.

use crate::RtShard;
use crate::activity::Recorder;
use ringlog_cluster::Obstacle;
use ringlog_peer::query::{Answer, NamedObstacle, Query, ReadPosition, SLICE, SlowRequestText};

pub(crate) fn answer(shard: &RtShard, recorder: &Recorder, query: &Query) -> Answer {
    match query {
        Query::Unknown => Answer::Unknown,
        Query::Obstacles => {
            let of_node = if shard.is_first() { shard.obstacles() } else { Vec::new() };
            let all = shard.lacks_room().then_some(Obstacle::NoRoom).into_iter().chain(of_node);
            let named = |it: Obstacle| NamedObstacle { reason: it.name().into(), text: it.to_string() };
            Answer::Obstacles(all.map(named).collect())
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
        Query::Rebalances { group } => match shard.rebalances(group) {
            Some((now_ms, list)) => Answer::Rebalances { now_ms, list },
            None => Answer::Nothing,
        },
        Query::CommittedOffsets { group, skip } => {
            Answer::CommittedOffsets(shard.committed_offsets(group.as_deref(), *skip, SLICE))
        }
        Query::Lag(positions) => {
            let lag = |(index, it): (usize, &ReadPosition)| {
                Some((index, shard.consumer_lag(&it.topic, it.partition, it.offset)?))
            };
            Answer::Lag(positions.iter().take(SLICE).enumerate().filter_map(lag).collect())
        }
    }
}
