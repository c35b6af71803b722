//! Places partitions on brokers, and on the shards of a broker.

use super::entry::PartitionEntry;
use super::state::ClusterState;
use ringlog_base::{NodeId, Order, SortedMap};

pub use ringlog_base::ids::owner_shard;

/// How suitable a broker is for new replicas, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    InService,
    InMaintenance,
    Fenced,
}

/// A broker that may get replicas.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    id: NodeId,
    rack: Option<&'a str>,
    shards: usize,
    standing: Standing,
    /// The broker is in maintenance and has no replicas, so it may be about to leave the cluster.
    is_drained: bool,
}

/// Places the replicas of `count` new partitions, `factor` for each. The first replica of each partition is its
/// preferred leader. `start` rotates the leaders from topic to topic. If the topic has partitions already, the rotation
/// continues after those. The rules are Apache Kafka's:
///
/// - The replicas of a partition are spread over as many racks as possible.
/// - Every broker gets the same number of replicas, as nearly as the racks allow, and the leaders are spread evenly.
/// - A fenced broker gets replicas only if there are too few other brokers or racks, and never leads.
/// - A broker in controlled shutdown gets no replicas until it has stopped.
/// - A broker whose log directories are all cordoned gets no replicas.
///
/// A broker in maintenance is treated like a fenced one, but leads if no other broker can. If it is drained, it gets
/// replicas only if there are too few other brokers.
///
/// Partitions with the same leader have different followers, so if a broker fails its load is spread over several
/// others. The partitions that a broker leads are spread over all its shards (`rotation_period`).
///
/// # Errors
/// There are too few brokers. The message is Kafka's.
pub(super) fn place_replicas(
    state: &ClusterState,
    existing: &[PartitionEntry],
    count: usize,
    factor: usize,
    start: usize,
) -> Result<Vec<Vec<NodeId>>, String> {
    let all = interleave_racks(candidates(state));
    if factor > all.len() {
        return Err(format!(
            "The target replication factor of {factor} cannot be reached because only {} broker(s) are registered or \
             some brokers have all their log directories cordoned.",
            all.len()
        ));
    }
    let best = all.iter().map(|broker| broker.standing).min().filter(|best| *best != Standing::Fenced);
    let (ring, spare): (Vec<_>, Vec<_>) = all.into_iter().partition(|broker| Some(broker.standing) == best);
    if ring.is_empty() {
        return Err("All brokers are currently fenced.".to_owned());
    }
    let start = existing
        .first()
        .map_or(start, |first| ring.iter().position(|broker| broker.id == first.preferred()).unwrap_or(0));
    let period = rotation_period(&ring);
    let mut loads: SortedMap<NodeId, usize> = SortedMap::new();
    existing.iter().flat_map(|entry| &entry.replicas).for_each(|id| *loads.entry(*id).or_default() += 1);
    // The leader is the next broker in the rotation, regardless of its load and rack. All leaders count from the
    // beginning, so that the followers can even out the load.
    let leader_of =
        |partition: usize| (start + partition + period.map_or(0, |period| partition / period)) % ring.len();
    let partitions = existing.len()..existing.len() + count;
    partitions.clone().for_each(|partition| *loads.entry(ring[leader_of(partition)].id).or_default() += 1);
    let mut replicas_of = |partition: usize| {
        let turn = start + partition;
        let mut order: Vec<Candidate<'_>> = ring.clone();
        order.rotate_left(leader_of(partition));
        if let Some(others) = order.get_mut(1..).filter(|others| !others.is_empty()) {
            others.rotate_left(turn / ring.len() % others.len());
        }
        order.extend(&spare);
        let mut chosen = vec![order[0]];
        choose(&mut chosen, &order, factor, &mut loads);
        chosen.iter().map(|broker| broker.id).collect()
    };
    Ok(partitions.map(&mut replicas_of).collect())
}

/// The number of partitions after which the rotation of leaders skips a broker. `None` if it needn't skip.
///
/// Partitions rotate over a broker's shards too (`owner_shard`). If the numbers of brokers and shards have a common
/// divisor, both rotations repeat together before a broker has led on each shard: with four brokers of four shards,
/// it would lead on one. A skip at that point moves every broker on to other shards.
fn rotation_period(ring: &[Candidate<'_>]) -> Option<usize> {
    let in_step = ring.iter().map(|broker| broker.shards).filter(|shards| gcd(*shards, ring.len()) > 1);
    let lcm = |a: usize, b: usize| (a / gcd(a, b)).saturating_mul(b);
    in_step.reduce(lcm).map(|shards| lcm(shards, ring.len()))
}

fn gcd(a: usize, b: usize) -> usize {
    if b == 0 { a } else { gcd(b, a % b) }
}

fn candidates(state: &ClusterState) -> Vec<Candidate<'_>> {
    let usable = state
        .brokers()
        .filter(|(id, broker)| (!broker.shutting_down || broker.fenced) && !state.are_all_dirs_cordoned(*id));
    let has_replicas = |id| state.partitions().any(|(_, _, entry)| entry.replicas.contains(&id));
    usable
        .map(|(id, broker)| {
            let in_maintenance = state.is_in_maintenance(id);
            let standing = match (broker.fenced, in_maintenance) {
                (true, _) => Standing::Fenced,
                (false, true) => Standing::InMaintenance,
                (false, false) => Standing::InService,
            };
            Candidate {
                id,
                rack: broker.rack.as_deref(),
                shards: usize::from(broker.shards).max(1),
                standing,
                is_drained: in_maintenance && !has_replicas(id),
            }
        })
        .collect()
}

/// Adds brokers from a list until there are `factor`. It prefers the rack with the fewest replicas of this partition,
/// then the best standing, then the broker with the fewest replicas overall.
fn choose<'a>(
    chosen: &mut Vec<Candidate<'a>>,
    from: &[Candidate<'a>],
    factor: usize,
    loads: &mut SortedMap<NodeId, usize>,
) {
    while chosen.len() < factor {
        let in_rack =
            |broker: &Candidate<'_>| chosen.iter().filter(|other| other.rack == broker.rack).count();
        let free = from.iter().filter(|broker| chosen.iter().all(|other| other.id != broker.id));
        let load = |broker: &Candidate<'_>| loads.get(&broker.id).copied().unwrap_or(0);
        let rank =
            |broker: &&Candidate<'_>| (broker.is_drained, in_rack(broker), broker.standing, load(broker));
        let Some(next) = free.min_by_key(rank).copied() else { return };
        *loads.entry(next.id).or_default() += 1;
        chosen.push(next);
    }
}

/// Orders brokers so that neighbours are in different racks: the first broker of every rack, then the second of every
/// rack, and so on.
fn interleave_racks(brokers: Vec<Candidate<'_>>) -> Vec<Candidate<'_>> {
    let mut racks: SortedMap<Option<&str>, usize> = SortedMap::new();
    let mut placed: Vec<(usize, Candidate<'_>)> = Vec::with_capacity(brokers.len());
    for broker in brokers {
        let nth = racks.entry(broker.rack).or_default();
        placed.push((*nth, broker));
        *nth += 1;
    }
    placed.order_by_key(|(nth, broker)| (*nth, broker.rack, broker.id));
    placed.into_iter().map(|(_, broker)| broker).collect()
}

/// Returns what is wrong with a client's replica assignment, with Kafka's message. `current` has the partition's replicas
/// so far.
#[must_use]
pub fn assignment_error(
    state: &ClusterState,
    replicas: &[NodeId],
    current: &[NodeId],
    factor: usize,
) -> Option<String> {
    let broken = |why: String| Some(format!("The manual partition assignment includes {why}"));
    if replicas.is_empty() {
        return broken("an empty replica list.".to_owned());
    }
    // Sorting a million IDs would stall the shard. Any part that exceeds the brokers has an unknown or a repeated ID.
    let mut sorted = replicas[..replicas.len().min(state.brokers.len() + 1000)].to_vec();
    sorted.order();
    if let Some(pair) = sorted.windows(2).find(|pair| pair[0] == pair[1]) {
        return broken(format!("the broker {} more than once.", pair[0]));
    }
    if let Some(unknown) = sorted.iter().find(|id| !state.brokers.contains_key(id)) {
        return broken(format!("broker {unknown}, but no such broker is registered."));
    }
    if let Some(id) = sorted.iter().find(|id| !current.contains(id) && state.are_all_dirs_cordoned(**id)) {
        return broken(format!("broker {id}, but all its log directories are cordoned."));
    }
    let count = replicas.len();
    if count == factor {
        return None;
    }
    broken(format!(
        "a partition with {count} replica(s), but this is not consistent with previous partitions, which have {factor} \
         replica(s)."
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BrokerEntry, MetadataRecord};
    use ringlog_base::{PartitionIndex, TopicId};
    use ringlog_base::{SortedSet, TopicPartition};

    #[test]
    fn a_topics_partitions_spread_over_all_shards() {
        for shards in 1..=16u16 {
            let mut counts = vec![0; usize::from(shards)];
            for partition in 0..i32::from(shards) * 3 {
                let key = TopicPartition { topic: TopicId([9; 16]), partition: PartitionIndex(partition) };
                counts[usize::from(owner_shard(key, shards).0)] += 1;
            }
            assert!(counts.iter().all(|count| *count == 3), "{counts:?}");
        }
    }

    fn cluster(brokers: &[(i32, Option<&str>, bool)]) -> ClusterState {
        let mut state = ClusterState::new("c");
        for (id, rack, fenced) in brokers {
            let rack = rack.map(Into::into);
            let entry = BrokerEntry { rack, fenced: *fenced, ..BrokerEntry::example() };
            state.apply(&MetadataRecord::Broker { id: NodeId(*id), entry });
        }
        state
    }

    /// Counts the replicas that a broker has in these assignments, and the partitions for which it is the preferred
    /// leader.
    fn counts(lists: &[Vec<NodeId>], id: i32) -> (usize, usize) {
        let all = lists.iter().flatten().filter(|node| node.0 == id).count();
        (all, lists.iter().filter(|list| list[0].0 == id).count())
    }

    #[test]
    fn leaders_and_replicas_spread_over_all_brokers() {
        for count in [3, 4, 5, 7] {
            let brokers: Vec<_> = (1..=count).map(|id| (id, None, false)).collect();
            let state = cluster(&brokers);
            let all = usize::try_from(count).unwrap();
            for factor in 1..=all.min(4) {
                let lists = place_replicas(&state, &[], all * 6, factor, 1).unwrap();
                let told = format!("{count} brokers, factor {factor}, {lists:?}");
                for id in 1..=count {
                    let (copies, leads) = counts(&lists, id);
                    assert!(copies.abs_diff(6 * factor) <= 1 && leads == 6, "{told}");
                }
                let once = |list: &Vec<NodeId>| list.iter().collect::<SortedSet<_>>().len() == factor;
                assert!(lists.iter().all(once), "no broker has two replicas: {lists:?}");
            }
        }
        let lists =
            place_replicas(&cluster(&[(1, None, false), (2, None, false), (3, None, false)]), &[], 6, 3, 0)
                .unwrap();
        let heirs: SortedSet<_> =
            lists.iter().filter(|list| list[0] == NodeId(1)).map(|list| list[1]).collect();
        assert_eq!(heirs.len(), 2, "a leader has different first followers: {lists:?}");
    }

    /// Places a topic in two steps on brokers with these numbers of shards. Returns how many partitions each shard of
    /// each broker leads.
    fn leaders_by_shard(shards: &[u16], partitions: usize) -> Vec<Vec<usize>> {
        let mut state = ClusterState::new("c");
        for (id, shards) in (0..).zip(shards) {
            let entry = BrokerEntry { shards: *shards, fenced: false, ..BrokerEntry::example() };
            state.apply(&MetadataRecord::Broker { id: NodeId(id), entry });
        }
        let mut entries = Vec::new();
        for count in [partitions / 3, partitions - partitions / 3] {
            let lists = place_replicas(&state, &entries, count, 1, 5).unwrap();
            entries.extend(lists.into_iter().map(|list| PartitionEntry::new(list.clone(), list)));
        }
        let mut leads: Vec<_> = shards.iter().map(|shards| vec![0; usize::from(*shards)]).collect();
        for (partition, entry) in (0..).zip(&entries) {
            let key = TopicPartition { topic: TopicId([9; 16]), partition: PartitionIndex(partition) };
            let broker = usize::try_from(entry.preferred().0).unwrap();
            leads[broker][usize::from(owner_shard(key, shards[broker]).0)] += 1;
        }
        leads
    }

    #[test]
    fn a_topic_with_a_partition_for_each_shard_of_the_cluster_has_a_leader_on_each() {
        for brokers in 1..=9 {
            for shards in 1..=16 {
                let leads = leaders_by_shard(&vec![shards; brokers], brokers * usize::from(shards));
                assert!(leads.iter().flatten().all(|leads| *leads == 1), "{leads:?}");
            }
        }
    }

    #[test]
    fn leaders_spread_over_the_shards_of_unequal_brokers() {
        for shards in [&[4, 6, 9][..], &[2, 4, 8, 3], &[6, 4]] {
            for leads in leaders_by_shard(shards, 72 * shards.len()) {
                assert!(leads.iter().all(|count| *count == 72 / leads.len()), "{shards:?}: {leads:?}");
            }
        }
    }

    #[test]
    fn replicas_are_spread_over_as_many_racks_as_possible() {
        let (a, b, c) = (Some("a"), Some("b"), Some("c"));
        let even = [(1, a, false), (2, a, false), (3, b, false), (4, b, false), (5, c, false), (6, c, false)];
        let uneven = [(1, a, false), (2, b, false), (3, b, false), (4, b, false), (5, None, false)];
        for brokers in [&even[..], &uneven[..]] {
            let state = cluster(brokers);
            for factor in 1..=brokers.len() {
                let lists = place_replicas(&state, &[], 30, factor, 0).unwrap();
                let rack = |id: &NodeId| brokers.iter().find(|broker| broker.0 == id.0).unwrap().1;
                for list in &lists {
                    let racks: SortedSet<_> = list.iter().map(rack).collect();
                    assert_eq!(racks.len(), factor.min(3), "{list:?}");
                }
                let leads: Vec<usize> = brokers.iter().map(|broker| counts(&lists, broker.0).1).collect();
                assert!(leads.iter().all(|leads| *leads == 30 / brokers.len()), "{leads:?}");
            }
        }
        let lists = place_replicas(&cluster(&even), &[], 30, 3, 0).unwrap();
        assert!((1..=6).all(|id| counts(&lists, id).0.abs_diff(15) <= 1), "{lists:?}");
    }

    #[test]
    fn racks_of_equal_size_get_equal_numbers_of_replicas_on_each_broker() {
        let racks = ["a", "b", "b", "a", "c", "c"];
        let state = cluster(&(1..).zip(racks).map(|(id, rack)| (id, Some(rack), false)).collect::<Vec<_>>());
        for start in 0..36 {
            let mut lists = place_replicas(&state, &[], 18, 3, start).unwrap();
            assert!((1..=6).all(|id| counts(&lists, id) == (9, 3)), "{lists:?}");
            let entries: Vec<_> =
                lists.iter().map(|it| PartitionEntry::new(it.clone(), it.clone())).collect();
            lists.extend(place_replicas(&state, &entries, 18, 3, start).unwrap());
            assert!((1..=6).all(|id| counts(&lists, id) == (18, 6)), "{lists:?}");
        }
    }

    #[test]
    fn racks_are_kept_apart_while_a_broker_is_down() {
        let (a, b, c) = (Some("a"), Some("b"), Some("c"));
        let mut state = cluster(&[(1, a, false), (2, a, false), (3, b, false), (4, c, true)]);
        for shutting_down in [false, true] {
            state.apply(&MetadataRecord::BrokerState { id: NodeId(4), fenced: true, shutting_down });
            let lists = place_replicas(&state, &[], 12, 3, 0).unwrap();
            assert_eq!([3, 4].map(|id| counts(&lists, id)), [(12, 4), (12, 0)], "{lists:?}");
            let lists = place_replicas(&state, &[], 12, 2, 0).unwrap();
            assert_eq!(counts(&lists, 4), (0, 0), "two racks are in service");
        }
    }

    #[test]
    fn a_topic_that_grows_by_one_partition_at_a_time_is_spread_evenly() {
        let state = cluster(&[(1, None, false), (2, None, false), (3, None, false), (4, None, false)]);
        let mut entries = Vec::new();
        for topics in (0..12).map(|step| step / 5) {
            let replicas = place_replicas(&state, &entries, 1, 2, topics).unwrap().remove(0);
            entries.push(PartitionEntry::new(replicas.clone(), replicas));
        }
        let lists: Vec<_> = entries.into_iter().map(|entry| entry.replicas).collect();
        let is_even = |(replicas, leads): (usize, usize)| replicas.abs_diff(6) <= 1 && leads == 3;
        assert!((1..=4).all(|id| is_even(counts(&lists, id))), "{lists:?}");
    }

    #[test]
    fn fenced_brokers_get_replicas_only_if_needed_and_never_lead() {
        let state = cluster(&[(1, None, false), (2, None, true), (3, None, false)]);
        let lists = place_replicas(&state, &[], 12, 2, 0).unwrap();
        assert_eq!([1, 2, 3].map(|id| counts(&lists, id)), [(12, 6), (0, 0), (12, 6)]);
        let lists = place_replicas(&state, &[], 12, 3, 0).unwrap();
        assert_eq!([1, 2, 3].map(|id| counts(&lists, id)), [(12, 6), (12, 0), (12, 6)]);
        let all = cluster(&[(1, None, true)]);
        assert_eq!(place_replicas(&all, &[], 1, 1, 0), Err("All brokers are currently fenced.".to_owned()));
        assert!(
            place_replicas(&state, &[], 1, 4, 0)
                .is_err_and(|why| why.contains("only 3 broker(s) are registered"))
        );
    }
}
