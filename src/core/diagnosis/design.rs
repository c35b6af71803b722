//! Problems that come from how the cluster is laid out: settings of brokers and topics, racks, and uneven load.

use crate::facts::{Facts, is_internal};
use crate::finding::{Finding, Kind, Level, capitalized, names, numbered, size};
use ringlog_balance::{self as balance, Load, Placements};
use ringlog_base::{Order, SortedMap, SortedSet, plural};
use ringlog_metrics::condition::{COMPARED_SETTINGS, RACK_SETTING};
use ringlog_metrics::layout::{Partition, Topic};

/// A partition counts as skewed from this size on, if it is also several times as large as its topic's other
/// partitions.
const SKEWED_BYTES: u64 = 100_000_000;
const SKEWED_RATIO: u64 = 3;

/// A difference of this many replicas between two brokers is normal.
const UNEVEN_MIN: usize = 5;

/// The balance is planned for at most this many partitions, which bounds the time for it.
const MOVES_MAX: usize = 200;

pub(crate) fn add(facts: &Facts, found: &mut Vec<Finding>) {
    // An outage, a move or a maintenance explains uneven numbers.
    let is_changing =
        |it: &Partition| it.leader.is_none() || !it.adding.is_empty() || it.missing().next().is_some();
    if !found.iter().any(|finding| finding.kind == Kind::Maintenance)
        && facts.layout.brokers.iter().all(|broker| broker.is_active)
        && !facts.partitions().any(|(_, partition)| is_changing(partition))
    {
        found.extend(uneven_brokers(facts));
    }
    found.extend(skewed_keys(facts));
    found.extend(no_spare_replica(facts));
    found.extend(COMPARED_SETTINGS.iter().filter_map(|name| different_setting(facts, name)));
    found.extend(single_rack(facts));
    found.extend(stale_voters(facts));
}

/// Finds the nodes whose `coordinator.voters` has other IDs than the quorum. A voter that was added needn't name itself.
fn stale_voters(facts: &Facts) -> Option<Finding> {
    let voters = &facts.layout.voters;
    let is_stale = |(id, list): &(i32, &str)| {
        let named: Vec<i32> = list.split(',').filter_map(|id| id.parse().ok()).collect();
        named.iter().any(|it| !voters.contains(it)) || voters.iter().any(|it| it != id && !named.contains(it))
    };
    let stale: Vec<i32> =
        facts.setting("coordinator.voters").into_iter().filter(is_stale).map(|it| it.0).collect();
    stale.first()?;
    let finding = Kind::Settings.warning(
        format!(
            "The setting coordinator.voters is outdated on {}: the voters are {}.",
            numbered("node", &stale),
            numbered("node", voters)
        ),
        "A node that starts without metadata looks for the cluster only there. If all the nodes in its list have lost \
         their disks while the others are down, they begin a new cluster.",
        "Name the voters that `ringlog cluster voters` lists. This finding ends with each node's next start.",
    );
    Some(Finding { brokers: stale, ..finding })
}

fn different_setting(facts: &Facts, name: &str) -> Option<Finding> {
    let mut brokers: SortedMap<&str, Vec<i32>> = SortedMap::new();
    facts.setting(name).into_iter().for_each(|(id, value)| brokers.entry(value).or_default().push(id));
    let mut groups = Vec::from_iter(brokers);
    groups.order_by_key(|(_, ids)| ids.len());
    let [(value, few), .., (usual, many)] = &groups[..] else { return None };
    let finding = Kind::Settings.warning(
        format!(
            "The setting {name} differs: \"{value}\" on {}, but \"{usual}\" on {}.",
            numbered("broker", few),
            numbered("broker", many)
        ),
        "What happens to a record or a request depends on the broker that gets it.",
        format!(
            "Unless a change is being rolled out, give all brokers the same value. `ringlog config describe --broker \
             {}` shows where a value comes from.",
            few[0]
        ),
    );
    Some(Finding { brokers: few.clone(), ..finding })
}

/// Finds partitions whose replicas are all in one rack, although the cluster has several.
fn single_rack(facts: &Facts) -> Option<Finding> {
    let mut racks = facts.setting(RACK_SETTING);
    racks.retain(|_, rack| !rack.is_empty());
    if SortedSet::from_iter(racks.values()).len() < 2 {
        return None;
    }
    let is_exposed = |it: &Partition| match &it.replicas[..] {
        [first, others @ ..] if !others.is_empty() && it.adding.is_empty() => {
            racks.contains_key(first) && others.iter().all(|id| racks.get(id) == racks.get(first))
        }
        _ => false,
    };
    let exposed = facts.partitions().filter(|(_, it)| is_exposed(it));
    let exposed: Vec<String> = exposed.map(|(topic, it)| format!("{}-{}", topic.name, it.index)).collect();
    (!exposed.is_empty()).then(|| {
        Kind::Racks.warning(
            capitalized(&format!("all replicas of {} are in one rack.", names(&exposed))),
            "If that rack fails, these partitions are offline.",
            "Move a replica to a broker of another rack: `ringlog cluster move TOPIC:PARTITION --to BROKERS`.",
        )
    })
}

fn own_topics(facts: &Facts) -> impl Iterator<Item = &Topic> {
    facts.layout.topics.iter().filter(|topic| !is_internal(topic))
}

/// A topic with one replica has chosen to do without a spare, so it isn't reported.
fn no_spare_replica(facts: &Facts) -> Option<Finding> {
    let replicas = |topic: &Topic| topic.partitions.iter().map(|it| it.replicas.len()).min().unwrap_or(0);
    let found: Vec<&Topic> =
        own_topics(facts).filter(|it| (2..=it.min_in_sync).contains(&replicas(it))).collect();
    let first = found.first()?;
    let finding = Kind::TopicSettings.warning(
        format!(
            "min.insync.replicas demands all replicas of {}.",
            names(found.iter().map(|topic| &topic.name))
        ),
        "As soon as one broker is down, even for a restart, producers with acks=all get errors.",
        format!(
            "`ringlog topic alter {} --set min.insync.replicas={}`, or add a replica.",
            first.name,
            replicas(first) - 1
        ),
    );
    Some(finding.at(Level::Note))
}

/// Says how to find the keys that make a partition busy. The diagnosis itself reads no records.
pub(crate) fn finding_keys(topic: &str, partition: i32) -> String {
    format!(
        "`ringlog consume {topic} -p {partition} --from -10000 -e --format '%k\\n' | sort | uniq -c | sort -rn | head` shows \
         the most frequent keys."
    )
}

fn skewed_keys(facts: &Facts) -> impl Iterator<Item = Finding> {
    // The size of a partition without a leader may be unknown, which would make the others look large.
    own_topics(facts).filter(|topic| topic.partitions.iter().all(|it| it.leader.is_some())).filter_map(|topic| {
        let largest = topic.partitions.iter().max_by_key(|partition| partition.bytes)?;
        let all: u64 = topic.partitions.iter().map(|partition| partition.bytes).sum();
        let others = (all - largest.bytes).checked_div(topic.partitions.len() as u64 - 1)?;
        (largest.bytes >= SKEWED_BYTES && largest.bytes / SKEWED_RATIO > others).then(|| {
            let (index, name, bytes) = (largest.index, &topic.name, size(largest.bytes));
            Kind::Uneven.warning(
                format!("Partition {index} of topic {name} has {bytes}, the others {} on average.", size(others)),
                "One broker and one consumer do most of the work, and more partitions or consumers won't help.",
                format!(
                    "Use keys that are more diverse, or no key where the order doesn't matter. {}",
                    finding_keys(name, index)
                ),
            )
        })
    })
}

/// The loads of the brokers now, and after `ringlog cluster balance`. Racks may demand different loads.
fn loads(facts: &Facts) -> [SortedMap<i32, Load>; 2] {
    let racks = facts.setting(RACK_SETTING);
    let broker = |id| {
        let rack = racks.get(&id).filter(|rack| !rack.is_empty()).map(|rack| (*rack).to_owned());
        // The rack of a broker that hasn't answered is unknown.
        balance::Broker { id, rack, is_balanced: racks.contains_key(&id) }
    };
    let brokers: Vec<_> = facts.layout.brokers.iter().map(|it| broker(it.id)).collect();
    let partitions = facts.layout.topics.iter().enumerate().flat_map(|(topic, it)| {
        it.partitions.iter().map(move |it| balance::Partition {
            topic,
            replicas: it.replicas.clone(),
            ..balance::Partition::default()
        })
    });
    let mut partitions: Vec<_> = partitions.collect();
    let now = Placements::new(brokers.clone(), partitions.clone());
    let before = now.loads().clone();
    now.balance(MOVES_MAX).into_iter().for_each(|(index, replicas)| partitions[index].replicas = replicas);
    [before, Placements::new(brokers, partitions).loads().clone()]
}

/// Finds a broker that has far more than another broker, if `even` shows that this can be changed.
fn uneven(what: &str, now: &SortedMap<i32, usize>, even: &SortedMap<i32, usize>) -> Option<String> {
    let surplus = |id: &&i32| now[*id].cast_signed() - even.get(*id).unwrap_or(&now[*id]).cast_signed();
    let (full, empty) = (now.keys().max_by_key(surplus)?, now.keys().min_by_key(surplus)?);
    let (most, least) = (now[full], now[empty]);
    let is_avoidable = surplus(&full).abs_diff(surplus(&empty)) + 1 >= UNEVEN_MIN;
    (is_avoidable && most >= least + UNEVEN_MIN && most * 2 > least * 3)
        .then(|| format!("Broker {full} {what} {}, broker {empty} only {least}.", plural(most, "partition")))
}

/// Finds brokers that have far more replicas, or lead far more partitions, than they need to.
fn uneven_brokers(facts: &Facts) -> Option<Finding> {
    const EFFECT: &str = "Clients wait for the busy broker while others have little to do.";
    let [now, even] = &loads(facts);
    let [replicas, even_replicas] =
        [now, even].map(|it| it.iter().map(|(id, it)| (*id, it.replicas)).collect());
    let [preferred, even_preferred] =
        [now, even].map(|it| it.iter().map(|(id, it)| (*id, it.leaders)).collect());
    let problem = uneven("has replicas of", &replicas, &even_replicas);
    if let Some(problem) =
        problem.or_else(|| uneven("is the preferred leader of", &preferred, &even_preferred))
    {
        let advice =
            "`ringlog cluster balance` spreads them evenly; with --dry-run it shows what would move.";
        return Some(Kind::Uneven.warning(problem, EFFECT, advice));
    }
    let mut leaders: SortedMap<i32, usize> = now.keys().map(|id| (*id, 0)).collect();
    facts.partitions().filter_map(|(_, it)| it.leader).for_each(|id| *leaders.entry(id).or_default() += 1);
    // This is the normal state after a rolling restart, and the controller soon ends it by default.
    let advice = "`ringlog cluster elect` gives the partitions back to their preferred leaders.";
    Some(Kind::Uneven.warning(uneven("leads", &leaders, &preferred)?, EFFECT, advice).at(Level::Note))
}
