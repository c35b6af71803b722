//! Partitions that have no leader, refuse records or lack a replica.
//!
//! These states are effects. Each is added to the finding that explains why the partition's broker is missing, and
//! becomes a finding of its own only if there is no explanation.

use crate::facts::Facts;
use crate::finding::{Finding, Kind, Level, size, time};
use ringlog_base::{SortedMap, SortedSet};
use ringlog_metrics::condition::{Condition, PartitionNames};
use ringlog_metrics::incidents::IncidentKind;
use ringlog_metrics::layout::{Partition, Topic};

/// A throttle is a warning if copying takes longer than this at its rate, or if the rate is below `RATE_MIN`.
const THROTTLED_MS_MAX: u64 = 3_600_000;
const RATE_MIN: u64 = 100_000;

/// The partitions that suffer from one cause.
#[derive(Default)]
struct Effects<'a> {
    leaderless: PartitionNames,
    /// A leaderless partition has a replica that runs, but may lack records.
    has_outdated_replica: bool,
    refusing: PartitionNames,
    /// A topic that refuses records, and the number of its in-sync replicas.
    strict: Option<(&'a str, usize)>,
    lacking: PartitionNames,
}

/// Adds the effects to `found`, which has the possible causes in the order of their kinds.
pub(crate) fn add(facts: &Facts, found: &mut Vec<Finding>) {
    found.extend(throttled(facts));
    let mut causes: SortedMap<i32, usize> = SortedMap::new();
    for (index, finding) in found.iter().enumerate().rev().filter(|(_, it)| keeps_replicas_out(it)) {
        causes.extend(finding.brokers.iter().map(|id| (*id, index)));
    }
    let (mut explained, mut behind) = (SortedMap::<usize, Effects>::new(), SortedMap::<i32, Effects>::new());
    let mut unelected = Effects::default();
    let lost_quorum =
        found.iter().position(|it| it.kind == Kind::NoController).filter(|_| !facts.has_majority());
    let (silent, mut stuck) = (facts.silent(), PartitionNames::default());
    for (topic, partition) in facts.partitions() {
        // Without a controller, the layout still has the silent brokers as leaders and as in sync.
        if let Some(index) = lost_quorum {
            if partition.leader.is_some_and(|id| silent.contains(&id)) {
                explained.entry(index).or_default().leaderless.add(&topic.name, partition.index);
                continue;
            } else if partition.leader.is_some() && partition.in_sync.iter().any(|id| silent.contains(id)) {
                stuck.add(&topic.name, partition.index);
                continue;
            }
        }
        let absent = absent(partition);
        let known: SortedSet<usize> = absent.iter().filter_map(|id| causes.get(id).copied()).collect();
        for index in &known {
            explained.entry(*index).or_default().add(facts, topic, partition);
        }
        if partition.leader.is_some() {
            for id in absent.iter().filter(|id| !causes.contains_key(id)) {
                behind.entry(*id).or_default().add(facts, topic, partition);
            }
        } else if known.is_empty() {
            unelected.add(facts, topic, partition);
        }
    }
    for (index, effects) in explained {
        effects.add_to(&mut found[index]);
    }
    if let Some(index) = lost_quorum.filter(|_| stuck.count > 0) {
        let what = counted(&stuck, "waits", "wait");
        found[index].effect += &format!(
            " {what} for a replica that doesn't answer, so producers with acks=all time out: {stuck}."
        );
        found[index].is_outage = true;
    }
    for (id, effects) in behind {
        found.push(follower_behind(facts, id, &effects));
    }
    if unelected.leaderless.count > 0 {
        let mut finding = Kind::NoLeader.error(
            "No replica that runs is known to have all records of some partitions.".to_owned(),
            "Their last in-sync replicas may have lost their disks.",
            "If a broker has just started, wait for the election.",
        );
        unelected.add_to(&mut finding);
        found.push(finding);
    }
}

/// Whether the finding explains why replicas on its brokers aren't in sync.
fn keeps_replicas_out(finding: &Finding) -> bool {
    match finding.kind {
        Kind::DiskSpace | Kind::Damage | Kind::PeerRejected => finding.level == Level::Error,
        Kind::Restarts | Kind::Stalls | Kind::Fencings => finding.level != Level::Note,
        Kind::NoController
        | Kind::DiskFailed
        | Kind::DiskHangs
        | Kind::NoFiles
        | Kind::PeerPortClosed
        | Kind::NodeDown
        | Kind::Demoted
        | Kind::PeerUnreachable
        | Kind::OutOfService
        | Kind::SlowDisk
        | Kind::SlowLink
        | Kind::ReplicationThrottled => true,
        _ => false,
    }
}

/// The brokers that a partition waits for. Without a leader, these are the replicas that have all records.
fn absent(partition: &Partition) -> Vec<i32> {
    let complete = || partition.in_sync.iter().chain(&partition.eligible).copied();
    match partition.leader {
        Some(_) => partition.missing().collect(),
        None if complete().next().is_some() => complete().collect(),
        None => partition.replicas.clone(),
    }
}

/// Whether a partition takes no records with `acks=all`. As in Apache Kafka, `min.insync.replicas` counts only up to
/// the number of replicas.
pub(crate) fn refuses_records(topic: &Topic, partition: &Partition) -> bool {
    let replicas = partition.replicas.len().saturating_sub(partition.adding.len());
    partition.leader.is_none() || partition.in_sync.len() < topic.min_in_sync.min(replicas)
}

fn counted(partitions: &PartitionNames, one: &str, many: &str) -> String {
    match partitions.count {
        1 => format!("1 partition {one}"),
        count => format!("{count} partitions {many}"),
    }
}

impl<'a> Effects<'a> {
    fn add(&mut self, facts: &Facts, topic: &'a Topic, partition: &Partition) {
        let list = if partition.leader.is_none() {
            self.has_outdated_replica |= partition.replicas.iter().any(|id| facts.is_active(*id));
            &mut self.leaderless
        } else if refuses_records(topic, partition) {
            if !topic.name.starts_with("__") {
                self.strict.get_or_insert((&topic.name, partition.in_sync.len()));
            }
            &mut self.refusing
        } else {
            &mut self.lacking
        };
        list.add(&topic.name, partition.index);
    }

    fn add_to(&self, finding: &mut Finding) {
        let Effects { leaderless, refusing, lacking, .. } = self;
        let mut level = Level::Warning;
        if leaderless.count > 0 {
            level = Level::Error;
            let what = counted(leaderless, "has no leader", "have no leader");
            finding.effect += &format!(" {what}, so clients can neither write nor read: {leaderless}.");
            finding.advice += match self.has_outdated_replica {
                _ if finding.kind == Kind::NoController => "",
                true => {
                    " Only if the disks of the complete replicas are lost for good, `ringlog cluster elect --unclean --topic TOPIC` lets \
                     an outdated replica lead, and the newest records are lost."
                }
                false => {
                    " No other replica of the leaderless partitions runs. Afterwards, `ringlog topic alter TOPIC \
                     --replicas 3` guards against the next failure."
                }
            };
        }
        if refusing.count > 0 {
            level = Level::Error;
            let what = counted(refusing, "has", "have");
            finding.effect += &format!(
                " {what} fewer replicas in sync than min.insync.replicas, so producers with acks=all get \
                 NOT_ENOUGH_REPLICAS: {refusing}."
            );
        }
        if let Some((topic, in_sync)) = self.strict {
            finding.advice += &format!(
                " Meanwhile, `ringlog topic alter {topic} --set min.insync.replicas={in_sync}` lets producers go on \
                 with fewer copies."
            );
        }
        if lacking.count > 0 {
            finding.effect +=
                &format!(" {}: {lacking}.", counted(lacking, "lacks a replica", "lack a replica"));
        }
        finding.level = finding.level.min(level);
        finding.is_outage |= level == Level::Error;
    }
}

fn follower_behind(facts: &Facts, id: i32, effects: &Effects<'_>) -> Finding {
    let lags = facts.conditions().filter_map(|(_, condition)| match condition {
        Condition::FollowerBehind { broker, records } if *broker == id => Some(records),
        _ => None,
    });
    let lag = match lags.sum::<u64>() {
        0 => String::new(),
        records => format!(" by {records} records"),
    };
    let count = effects.refusing.count + effects.lacking.count;
    let what = counted(&PartitionNames { count, first: Vec::new() }, "lacks a replica", "lack a replica");
    let mut finding = Kind::FollowerBehind.warning(
        format!("{what}, because broker {id} is behind{lag}."),
        "The broker runs, and reports no reason.",
        "If it has just started, wait. Otherwise read the evidence, if there is any, and measure whether its disk, its \
         processor or its network is too slow.",
    );
    effects.add_to(&mut finding);
    finding.on(id)
}

/// A partition's part of the bytes that its topic gets in a second, estimated by its size.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "an estimate of a rate")]
fn share_of(rate: f64, topic: &Topic, partition: &Partition) -> u64 {
    let all: u128 = topic.partitions.iter().map(|it| u128::from(it.bytes)).sum();
    (rate as u128 * u128::from(partition.bytes) / all.max(1)) as u64
}

/// The finding about replicas that a throttle holds back. A throttled move is intended, and so is only a note unless it
/// is very slow.
fn throttled(facts: &Facts) -> Option<Finding> {
    let (id, throttle) = facts.incidents(IncidentKind::ReplicationThrottled).min_by_key(|(_, it)| it.rate)?;
    let (mut copying, mut bytes, mut brokers) = (PartitionNames::default(), 0u64, SortedSet::new());
    let (written, mut inflows) = (facts.activity.topics(), SortedMap::<i32, u64>::new());
    for (topic, partition) in facts.partitions() {
        let waits = |id: &&i32| !partition.in_sync.contains(id) && facts.is_active(**id);
        let waiting: Vec<i32> = partition.replicas.iter().filter(waits).copied().collect();
        if !waiting.is_empty() {
            copying.add(&topic.name, partition.index);
            bytes += partition.bytes;
            let rate = written.iter().find(|it| it.topic == topic.name).map_or(0.0, |it| it.produced_bytes);
            for id in &waiting {
                *inflows.entry(*id).or_default() += share_of(rate, topic, partition);
            }
            brokers.extend(waiting);
        }
    }
    // A node's own metrics are judged without the layout.
    if copying.count == 0 && !facts.layout.topics.is_empty() {
        return None;
    }
    let (setting, ms) = (&throttle.what, (bytes / throttle.rate.max(1)).saturating_mul(1000));
    let is_move = facts.partitions().any(|(_, partition)| !partition.adding.is_empty());
    let what = if is_move { "A move of partitions" } else { "Replication" };
    let inflow = inflows.into_values().max().filter(|inflow| *inflow >= throttle.rate);
    let outlook = match inflow {
        Some(inflow) => {
            format!("Producers write about {} a second to them, so the copy never ends.", size(inflow))
        }
        None => format!("At this rate, their {} take {}.", size(bytes), time(ms)),
    };
    let finding = Kind::ReplicationThrottled.warning(
        format!("{what} is throttled to {} a second by {setting} of broker {id}.", size(throttle.rate)),
        format!("Still to copy: {copying}. {outlook}"),
        format!(
            "Raise the rate: `ringlog cluster moves throttle RATE` during a move, or `ringlog config alter --broker \
             {id} --set {setting}=N`. `ringlog cluster moves` shows the moves, and can cancel them."
        ),
    );
    let is_too_slow = inflow.is_some() || throttle.rate < RATE_MIN || ms > THROTTLED_MS_MAX;
    let level = if is_too_slow { Level::Warning } else { Level::Note };
    Some(Finding { brokers: brokers.into_iter().collect(), ..finding.at(level) })
}
