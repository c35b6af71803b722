//! Problems that come from how the cluster is laid out: disks, replicas, settings of topics, and uneven load.

use super::facts::{Facts, Topic};
use super::finding::{Finding, Level, names, size};
use ringlog_base::plural;

/// The percentages of free disk space below which a warning is reported, and below which the problem is urgent.
const LOW_PERCENT: i64 = 15;
const URGENT_PERCENT: i64 = 5;

/// A partition counts as skewed from this size on, if it is also several times as large as its topic's other
/// partitions.
const SKEWED_BYTES: i64 = 100_000_000;
const SKEWED_RATIO: i64 = 3;

/// A difference of this many replicas between two brokers is normal.
const UNEVEN_MIN: usize = 5;

/// The text that describes the effect on users when a broker's replicas can't append records.
const WITHOUT_ROOM: &str = "Other in-sync replicas take over. Where there are too few, producers get errors and groups \
                            can't commit, but records can still be read.";

pub(super) fn judges() -> [fn(&Facts) -> Vec<Finding>; 6] {
    [disks, single_replicas, no_spare_replica, unconfirmed_copies, skewed_keys, uneven_brokers]
}

fn disks(facts: &Facts) -> Vec<Finding> {
    let mut found = Vec::new();
    for disk in &facts.disks {
        let place = format!("{} of broker {}", disk.dir, disk.broker);
        if disk.failed {
            found.push(Finding::error(
                format!("The data directory {place} has failed."),
                "The broker can't use the partitions there.",
                "Look for disk errors in the broker's log and in `dmesg`, replace the disk, and restart the broker.",
            ));
            continue;
        }
        if disk.total <= 0 || disk.free < 0 {
            continue;
        }
        let refusing = facts.partitions_refusing(disk.broker);
        let percent = disk.free.saturating_mul(100) / disk.total;
        if percent >= LOW_PERCENT {
            found.extend((refusing > 0).then(|| no_files(disk.broker, refusing)));
            continue;
        }
        let largest: Vec<String> = disk
            .topics
            .iter()
            .filter(|(_, bytes)| *bytes > 0)
            .take(3)
            .map(|(name, bytes)| format!("{name} ({})", size(*bytes)))
            .collect();
        let largest = match &largest[..] {
            [] => "No topic has records there, so something else fills the disk.".to_owned(),
            names_of => format!("The largest topics there: {}.", names(names_of)),
        };
        let advice = match disk.topics.first().filter(|(name, bytes)| *bytes > 0 && !name.starts_with("__")) {
            Some((name, bytes)) => format!(
                "Add space, or keep less: `ringlog topic alter {name} --set retention.bytes=N` limits each partition \
                 to N bytes. {name} has {} here.",
                size(*bytes)
            ),
            None => "Add space, or delete what isn't needed.".to_owned(),
        };
        let left = format!("{} left, {percent} %", size(disk.free));
        let (problem, effect) = if refusing > 0 {
            let refusing = partitions(refusing);
            (
                format!("The disk with {place} is full ({left}): {refusing} there can't be written to."),
                WITHOUT_ROOM,
            )
        } else {
            (
                format!("The disk with {place} is almost full ({left})."),
                "When it is full, its replicas fall out of sync, and producers get errors where no others take over.",
            )
        };
        let effect = format!("{effect} {largest}");
        let level = if refusing > 0 || percent < URGENT_PERCENT { Level::Error } else { Level::Warning };
        found.push(Finding { level, problem, effect, advice });
    }
    found
}

fn partitions(number: u64) -> String {
    plural(usize::try_from(number).unwrap_or(usize::MAX), "partition")
}

/// The finding for a broker whose partitions can't be written to although its disk has space.
fn no_files(broker: i32, refusing: u64) -> Finding {
    Finding::error(
        format!("On broker {broker}, {} can't be written to.", partitions(refusing)),
        WITHOUT_ROOM,
        "The process has no file descriptors left, or no space for another segment; its log says which. Raise its \
         limit of open files (LimitNOFILE in systemd), or free space.",
    )
}

/// The names of the non-internal topics that meet a condition.
fn topics(facts: &Facts, holds: impl Fn(&Topic, usize) -> bool) -> Vec<&str> {
    let own = facts.topics.iter().filter(|topic| !topic.internal);
    let replicas = |topic: &Topic| topic.partitions.iter().map(|partition| partition.replicas.len()).min();
    own.filter(|topic| replicas(topic).is_some_and(|replicas| holds(topic, replicas)))
        .map(|topic| topic.name.as_str())
        .collect()
}

fn single_replicas(facts: &Facts) -> Vec<Finding> {
    let brokers = facts.broker_count();
    let found = topics(facts, |_, replicas| replicas == 1);
    if found.is_empty() || brokers < 2 {
        return Vec::new();
    }
    let advice = format!(
        "Create topics with `--replicas {}`. `kafka-reassign-partitions` adds replicas to topics that exist.",
        brokers.min(3)
    );
    vec![Finding::warning(
        format!("{} only one replica, on {brokers} brokers: {}.", has(found.len()), names(&found)),
        "If its broker fails, a partition can't be used. If the disk is lost, so are the records.",
        advice,
    )]
}

fn has(topics: usize) -> String {
    format!("{} {}", plural(topics, "topic"), if topics == 1 { "has" } else { "have" })
}

fn no_spare_replica(facts: &Facts) -> Vec<Finding> {
    let found = topics(facts, |topic, replicas| replicas > 1 && topic.min_in_sync == Some(replicas));
    let Some(first) = found.first() else { return Vec::new() };
    let topic = facts.topics.iter().find(|topic| topic.name == *first);
    let min = topic.and_then(|topic| topic.min_in_sync).unwrap_or(2);
    vec![Finding::warning(
        format!(
            "{} min.insync.replicas as high as the number of replicas: {}.",
            has(found.len()),
            names(&found)
        ),
        "As soon as one broker is down, even for a restart, producers with acks=all get errors.",
        format!("`ringlog topic alter {first} --set min.insync.replicas={}`, or add a replica.", min - 1),
    )]
}

fn unconfirmed_copies(facts: &Facts) -> Vec<Finding> {
    let found = topics(facts, |topic, replicas| replicas >= 3 && topic.min_in_sync == Some(1));
    let Some(first) = found.first() else { return Vec::new() };
    vec![Finding::warning(
        format!("{} three replicas or more, but min.insync.replicas=1: {}.", has(found.len()), names(&found)),
        "While other replicas are behind, a record counts as written with one copy, and is lost with that disk.",
        format!("`ringlog topic alter {first} --set min.insync.replicas=2`"),
    )]
}

fn skewed_keys(facts: &Facts) -> Vec<Finding> {
    let mut found = Vec::new();
    for topic in facts.topics.iter().filter(|topic| !topic.internal && topic.partitions.len() > 1) {
        let Some(largest) = topic.partitions.iter().max_by_key(|partition| partition.bytes) else { continue };
        let all: i64 = topic.partitions.iter().map(|partition| partition.bytes).sum();
        let others = (all - largest.bytes) / i64::try_from(topic.partitions.len() - 1).unwrap_or(i64::MAX);
        if largest.bytes >= SKEWED_BYTES && largest.bytes / SKEWED_RATIO > others {
            let text = format!(
                "Partition {} of topic {} has {}, the others {} on average.",
                largest.index,
                topic.name,
                size(largest.bytes),
                size(others)
            );
            found.push((largest.bytes, text));
        }
    }
    found.sort_by_key(|(bytes, _)| -bytes);
    let Some((_, first)) = found.first() else { return Vec::new() };
    let more = match found.len() - 1 {
        0 => String::new(),
        more => format!(
            " {} more like it.",
            if more == 1 { "1 topic is".to_owned() } else { format!("{more} topics are") }
        ),
    };
    vec![Finding::warning(
        format!("{first}{more}"),
        "One broker and one consumer do most of the work, and more partitions or consumers won't help.",
        "Use keys that are more diverse, or no key where the order doesn't matter.",
    )]
}

/// Finds brokers that have far more replicas, or lead far more partitions, than another broker.
fn uneven_brokers(facts: &Facts) -> Vec<Finding> {
    // Balance isn't judged while a broker is down: the outage matters more, and would distort the counts.
    let all_up =
        facts.partitions().all(|(_, partition)| partition.replicas.iter().all(|id| facts.is_up(*id)));
    if !all_up || facts.brokers.len() < 2 {
        return Vec::new();
    }
    let replicas = |id| facts.partitions().filter(|(_, it)| it.replicas.contains(&id)).count();
    let leads = |id| facts.partitions().filter(|(_, it)| it.replicas.first() == Some(&id)).count();
    let uneven = |of: &dyn Fn(i32) -> usize, what: &str| {
        let counts = || facts.brokers.iter().map(|broker| (of(broker.id), broker.id));
        let ((most, full), (least, empty)) = (counts().max()?, counts().min()?);
        (most >= least + UNEVEN_MIN && most * 2 > least * 3).then(|| {
            format!("Broker {full} {what} {}, broker {empty} only {least}.", plural(most, "partition"))
        })
    };
    let text = uneven(&replicas, "has replicas of").or_else(|| uneven(&leads, "leads"));
    let finding = |text| {
        Finding::warning(
            text,
            "Clients wait for the busy broker while others have little to do, and its disk fills first.",
            "`ringlog cluster balance` spreads them evenly; with --dry-run it shows what would move.",
        )
    };
    text.map(finding).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::super::facts::{Broker, Disk, Partition};
    use super::*;

    fn topic(name: &str, replicas: &[&[i32]], min: usize) -> Topic {
        let partition = |(index, ids): (usize, &&[i32])| Partition {
            index: i32::try_from(index).unwrap(),
            leader: ids.first().copied(),
            replicas: ids.to_vec(),
            in_sync: ids.to_vec(),
            bytes: 0,
        };
        let partitions = replicas.iter().enumerate().map(partition).collect();
        Topic { name: name.to_owned(), min_in_sync: Some(min), partitions, ..Topic::default() }
    }

    fn cluster(topics: Vec<Topic>) -> Facts {
        let broker = |id| Broker { id, ..Broker::default() };
        Facts { brokers: (1..=3).map(broker).collect(), topics, ..Facts::default() }
    }

    fn all(facts: &Facts) -> Vec<Finding> {
        judges().iter().flat_map(|judge| judge(facts)).collect()
    }

    #[test]
    fn replicas_and_their_settings_are_judged_together() {
        assert_eq!(all(&cluster(vec![topic("good", &[&[1, 2, 3]], 2)])), []);
        let found = all(&cluster(vec![topic("a", &[&[1]], 1), topic("b", &[&[2]], 1)]));
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].problem, "2 topics have only one replica, on 3 brokers: a and b.");
        let found = all(&cluster(vec![topic("strict", &[&[1, 2]], 2)]));
        assert!(found[0].advice.contains("alter strict --set min.insync.replicas=1"), "{found:?}");
        let found = all(&cluster(vec![topic("lax", &[&[1, 2, 3]], 1)]));
        assert!(found[0].advice.contains("alter lax --set min.insync.replicas=2"), "{found:?}");
    }

    #[test]
    fn a_full_disk_is_worse_than_a_filling_one() {
        let disk = |free| {
            let topics = vec![("orders".to_owned(), 400), ("empty".to_owned(), 0)];
            Disk { broker: 2, dir: "/data".to_owned(), total: 1000, free, topics, failed: false }
        };
        let facts = Facts { disks: vec![disk(500), disk(100), disk(10)], ..Facts::default() };
        let found = all(&facts);
        assert_eq!(found.iter().map(|it| it.level).collect::<Vec<_>>(), [Level::Warning, Level::Error]);
        assert!(found[0].advice.contains("alter orders --set retention.bytes"), "{found:?}");
        assert!(!found[0].effect.contains("empty"), "{found:?}");
        // Older brokers don't know the size of the disk.
        assert_eq!(all(&Facts { disks: vec![Disk { total: -1, free: -1, ..disk(0) }], ..facts }), []);
    }

    #[test]
    fn one_large_partition_among_small_ones_is_found() {
        let mut skewed = topic("t", &[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]], 2);
        let mut sizes = |bytes: [i64; 3]| {
            skewed.partitions.iter_mut().zip(bytes).for_each(|(partition, bytes)| partition.bytes = bytes);
            all(&cluster(vec![skewed.clone()])).len()
        };
        assert_eq!(sizes([300_000_000, 200_000_000, 250_000_000]), 0);
        assert_eq!(sizes([3000, 0, 0]), 0, "too small to matter");
        assert_eq!(sizes([300_000_000, 1_000_000, 50_000_000]), 1);
    }

    #[test]
    fn a_new_broker_without_replicas_is_found() {
        let found = all(&cluster(vec![topic("t", &[&[1, 2][..]; 8], 1)]));
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].problem, "Broker 2 has replicas of 8 partitions, broker 3 only 0.");
    }
}
