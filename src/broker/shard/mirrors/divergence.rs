//! Asks the leaders of both clusters where their logs diverge. Nothing is changed.

use super::calls;
use super::source::{Source, problem_of};
use ringlog_admin::partitions::{self, EARLIEST, Isolation, LATEST};
use ringlog_admin::topology::Leader;
use ringlog_admin::{Place, place_text};
use ringlog_base::{
    LeaderEpoch, NodeId, Offset, PartitionIndex, SortedMap, TopicId, TopicPartition, join_all,
};
use ringlog_mirror::Problem;
use ringlog_mirror::call::MirrorCall;
use ringlog_mirror::reversal::{Cleanup, Comparison, LogOutline, Search, aborted_from};
use ringlog_shard_context::node::NodeContext;

/// The number of fetches that are sent together. Each returns one batch.
const PROBES_AT_ONCE: usize = 8;

/// A partition that is being compared.
struct Part {
    key: TopicPartition,
    place: Place,
    cleanup: Cleanup,
    source: Leader,
    /// The leader here, and its epoch.
    own: (NodeId, LeaderEpoch),
    search: Search,
    local: Option<LogOutline>,
}

fn unanswered(place: &Place, side: &str) -> Problem {
    Problem::passing(format!("{} has no leader {side} that answers", place_text(place)))
}

fn answer_for<T: Copy>(answers: &SortedMap<Place, T>, place: &Place) -> Result<T, Problem> {
    answers.get(place).copied().ok_or_else(|| unanswered(place, "at the source"))
}

/// Compares all partitions of some topics, in order.
pub(super) async fn compare(
    source: &mut Source,
    topics: &[(TopicId, Cleanup)],
) -> Result<Vec<Comparison>, Problem> {
    let (node, mut parts) = (source.node().clone(), Vec::new());
    let view = source.view_of(&Vec::from_iter(topics.iter().map(|(id, _)| *id))).await?;
    for &(id, cleanup) in topics {
        let cluster = node.view().read();
        let topic = cluster.topic_by_id(id).ok_or_else(|| Problem::stop("a topic was deleted meanwhile"))?;
        for (index, entry) in (0..).zip(&topic.partitions) {
            let key = TopicPartition { topic: id, partition: PartitionIndex(index) };
            let (source, own) = (view.leader(&topic.name, key)?, (entry.leader, entry.leader_epoch));
            let (place, search) = ((topic.name.to_string(), index), Search::new(source.epoch, own.1));
            parts.push(Part { key, place, cleanup, source, own, search, local: None });
        }
    }
    while parts.iter().any(|it| it.search.next.is_some()) {
        search(source, parts.iter_mut().filter(|it| it.search.next.is_some()).collect()).await?;
    }
    let now_ms = node.world().wall_ms();
    let starts = offsets(source, &parts, &|_| Some(EARLIEST)).await?;
    let ends = offsets(source, &parts, &|_| Some(LATEST)).await?;
    let expiry = |it: &Part| {
        let starts_later = it.local?.start > (*starts.get(&it.place)?)?;
        it.cleanup.retention_ms.filter(|_| starts_later).map(|ms| now_ms.saturating_sub(ms).max(0))
    };
    let unexpired = offsets(source, &parts, &expiry).await?;
    let finish = |Part { place, cleanup, source, search, local, .. }| {
        let range = answer_for(&starts, &place)?.zip(answer_for(&ends, &place)?);
        let (start, end) = range.ok_or_else(|| unanswered(&place, "at the source"))?;
        let unexpired_from = unexpired.get(&place).map_or(start, |found| found.unwrap_or(end));
        let local = local.expect("each search has a first round");
        Ok(Comparison {
            place,
            cleanup,
            local,
            search,
            source,
            source_offsets: start..end,
            unexpired_from,
            probed: None,
            now_ms,
        })
    };
    let mut all = parts.into_iter().map(finish).collect::<Result<Vec<Comparison>, Problem>>()?;
    let probed = probe(source, &all).await?;
    for it in &mut all {
        it.probed = probed.get(&it.local.partition).copied();
    }
    Ok(all)
}

/// Takes each search one round further.
async fn search(source: &mut Source, parts: Vec<&mut Part>) -> Result<(), Problem> {
    let (mut by_leader, mut theirs) = (SortedMap::<_, Vec<_>>::new(), SortedMap::new());
    for it in &parts {
        let asked = it.search.next.map(|epoch| (it.place.clone(), it.source.epoch, epoch));
        by_leader.entry(it.source.id).or_default().extend(asked);
    }
    for (leader, asked) in by_leader {
        theirs.extend(source.run(Some(leader), &partitions::epoch_ends(leader, &asked)).await?);
    }
    let mut by_leader = SortedMap::<_, Vec<_>>::new();
    for it in &parts {
        let (epoch, _) = answer_for(&theirs, &it.place)?;
        if epoch.0 < 0 || Some(epoch) > it.search.next {
            return Err(unanswered(&it.place, "at the source"));
        }
        by_leader.entry(it.own.0).or_default().push((it.key, epoch));
    }
    let own = outlines(source.node(), by_leader).await;
    for it in parts {
        let local = own.get(&it.key).filter(|log| log.leader_epoch == it.own.1);
        let local = *local.ok_or_else(|| unanswered(&it.place, "here"))?;
        (it.search, it.local) = (it.search.after(theirs[&it.place], local.epoch_end), Some(local));
    }
    Ok(())
}

async fn outlines(
    node: &NodeContext,
    by_leader: SortedMap<NodeId, Vec<(TopicPartition, LeaderEpoch)>>,
) -> SortedMap<TopicPartition, LogOutline> {
    let led = by_leader.into_iter().filter(|(leader, _)| leader.0 >= 0);
    let replies =
        join_all(led.map(|(leader, epochs)| calls::call(node, leader, MirrorCall::Outline { epochs }))).await;
    replies.into_iter().flatten().flat_map(|reply| reply.outlines).map(|it| (it.partition, it)).collect()
}

/// Looks up the source's offsets by timestamp. Partitions without a timestamp are skipped.
async fn offsets(
    source: &mut Source,
    parts: &[Part],
    timestamp: &dyn Fn(&Part) -> Option<i64>,
) -> Result<SortedMap<Place, Option<Offset>>, Problem> {
    let (mut requests, mut found) = (SortedMap::<_, Vec<_>>::new(), SortedMap::new());
    for (it, timestamp) in parts.iter().filter_map(|it| Some((it, timestamp(it)?))) {
        requests.entry((it.source.id, timestamp)).or_default().push(it.place.clone());
    }
    for ((leader, timestamp), places) in requests {
        let operation = partitions::offsets(leader, &places, timestamp, Isolation::ReadUncommitted);
        for (place, offset) in source.run(Some(leader), &operation).await? {
            found.insert(place, offset?);
        }
    }
    Ok(found)
}

/// Returns `aborted_from` for the partitions that need it. Each has its own fetch, because only the first partition of a
/// fetch is sure to get a batch.
async fn probe(
    source: &mut Source,
    all: &[Comparison],
) -> Result<SortedMap<TopicPartition, Offset>, Problem> {
    let (mut by_leader, mut found) = (SortedMap::<_, Vec<_>>::new(), SortedMap::new());
    for (it, at) in all.iter().filter_map(|it| Some((it, it.probe()?))) {
        let operation =
            partitions::first_batch(it.source.id, &it.place, at, partitions::Isolation::ReadCommitted);
        by_leader.entry(it.source.id).or_default().push((it.local.partition, at, operation));
    }
    for (leader, probes) in by_leader {
        for some in probes.chunks(PROBES_AT_ONCE) {
            let requests: Vec<_> = some.iter().map(|(.., operation)| &operation.request).collect();
            for ((key, at, operation), reply) in
                some.iter().zip(source.ask_all(Some(leader), &requests).await?)
            {
                found.insert(*key, aborted_from(*at, &operation.read(&reply).map_err(problem_of)?)?);
            }
        }
    }
    Ok(found)
}
