//! Problems that come from how the cluster is laid out: settings of topics, and uneven load.

use crate::facts::{Facts, is_internal, missing};
use crate::finding::{Finding, Kind, Level, names, size};
use ringlog_base::plural;
use ringlog_metrics::layout::{Partition, Topic};
use std::collections::BTreeMap;

/// A partition counts as skewed from this size on, if it is also several times as large as its topic's other
/// partitions.
const SKEWED_BYTES: u64 = 100_000_000;
const SKEWED_RATIO: u64 = 3;

/// A difference of this many replicas between two brokers is normal.
const UNEVEN_MIN: usize = 5;

pub(crate) fn add(facts: &Facts, found: &mut Vec<Finding>) {
    // An outage, a move or a maintenance explains uneven numbers.
    let is_changing =
        |it: &Partition| it.leader.is_none() || !it.adding.is_empty() || missing(it).next().is_some();
    if !found.iter().any(|finding| finding.kind == Kind::Maintenance)
        && facts.layout.brokers.iter().all(|broker| broker.is_active)
        && !facts.partitions().any(|(_, partition)| is_changing(partition))
    {
        found.extend(uneven_brokers(facts));
    }
    found.extend(skewed_keys(facts));
    found.extend(no_spare_replica(facts));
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

fn skewed_keys(facts: &Facts) -> impl Iterator<Item = Finding> {
    own_topics(facts).filter_map(|topic| {
        let largest = topic.partitions.iter().max_by_key(|partition| partition.bytes)?;
        let all: u64 = topic.partitions.iter().map(|partition| partition.bytes).sum();
        let others = (all - largest.bytes).checked_div(topic.partitions.len() as u64 - 1)?;
        (largest.bytes >= SKEWED_BYTES && largest.bytes / SKEWED_RATIO > others).then(|| {
            let (index, name, bytes) = (largest.index, &topic.name, size(largest.bytes));
            Kind::Uneven.warning(
                format!("Partition {index} of topic {name} has {bytes}, the others {} on average.", size(others)),
                "One broker and one consumer do most of the work, and more partitions or consumers won't help.",
                "Use keys that are more diverse, or no key where the order doesn't matter.",
            )
        })
    })
}

/// Finds brokers that have far more replicas, or lead far more partitions, than another broker.
fn uneven_brokers(facts: &Facts) -> Option<Finding> {
    const EFFECT: &str = "Clients wait for the busy broker while others have little to do.";
    let uneven = |of: fn(&Partition) -> &[i32], what: &str| {
        let mut counts: BTreeMap<i32, usize> = facts.layout.brokers.iter().map(|it| (it.id, 0)).collect();
        for id in facts.partitions().flat_map(|(_, partition)| of(partition)) {
            *counts.entry(*id).or_default() += 1;
        }
        let counts = || counts.iter().map(|(id, count)| (*count, *id));
        let ((most, full), (least, empty)) = (counts().max()?, counts().min()?);
        (most >= least + UNEVEN_MIN && most * 2 > least * 3).then(|| {
            format!("Broker {full} {what} {}, broker {empty} only {least}.", plural(most, "partition"))
        })
    };
    let balance = "`ringlog cluster balance` spreads them evenly; with --dry-run it shows what would move.";
    let (problem, advice) = match uneven(|it| &it.replicas, "has replicas of") {
        Some(problem) => (problem, balance),
        None => {
            let problem = uneven(|it| it.leader.as_slice(), "leads")?;
            match uneven(|it| it.replicas.get(..1).unwrap_or_default(), "") {
                Some(_) => (problem, balance),
                None => {
                    // This is the normal state after a rolling restart, and the controller soon ends it by default.
                    let elect =
                        "`ringlog cluster elect` gives the partitions back to their preferred leaders.";
                    return Some(Kind::Uneven.warning(problem, EFFECT, elect).at(Level::Note));
                }
            }
        }
    };
    Some(Kind::Uneven.warning(problem, EFFECT, advice))
}
