//! Finds logs that are damaged or have lost records, and disks that have damaged data.

use super::facts::Facts;
use super::finding::{Finding, names};
use std::collections::BTreeSet;

pub(super) fn judge(facts: &Facts) -> Vec<Finding> {
    let (mut lost, mut waiting, mut brokers) = (Vec::new(), Vec::new(), BTreeSet::new());
    for shard in &facts.activity.shards {
        brokers.extend((shard.damage_found > 0).then_some(shard.broker));
        for log in &shard.damaged_logs {
            let place = format!("{} on broker {}", log.partition, shard.broker);
            lost.extend(
                log.lost.iter().map(|(from, upto)| format!("offsets {from} to {} of {place}", upto - 1)),
            );
            waiting.extend(log.is_damaged.then_some(place));
        }
    }
    let mut found = Vec::new();
    if !lost.is_empty() {
        found.push(Finding::error(
            format!("Records are lost: {}.", names(&lost)),
            "They were damaged on the disk, and no other replica had them. Consumers skip these offsets.",
            "Produce them again from their source, and give the topic more replicas. Then delete the files that end \
             in .lost from the partition's directory.",
        ));
    }
    if !waiting.is_empty() {
        found.push(Finding::error(
            format!("Damaged logs wait for their repair: {}.", names(&waiting)),
            "Until then, this broker can't serve the damaged records.",
            "A repair takes seconds if the other replicas run, so start their brokers. The broker's log says what a \
             repair waits for.",
        ));
    }
    if !brokers.is_empty() {
        found.push(Finding::warning(
            format!("Damaged or missing files were found on broker {}.", names(&Vec::from_iter(brokers))),
            "A disk that has damaged data once often does so again.",
            "Look at the errors in the broker's log, and replace the disk unless somebody has changed the files. \
             This warning ends with the broker's next start.",
        ));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_metrics::activity::{ClusterActivity, DamagedLog, ShardActivity};

    #[test]
    fn losses_are_named_with_their_offsets() {
        let log =
            |partition: &str, is_damaged, lost| DamagedLog { partition: partition.into(), is_damaged, lost };
        let damaged_logs = vec![log("a-0", false, vec![(70, 75)]), log("b-1", true, Vec::new())];
        let shard = ShardActivity { broker: 2, damage_found: 1, damaged_logs, ..ShardActivity::default() };
        let activity =
            ClusterActivity { shards: vec![ShardActivity::default(), shard], ..Default::default() };
        let found = judge(&Facts { activity, ..Facts::default() });
        assert_eq!(
            found.iter().map(|finding| finding.problem.as_str()).collect::<Vec<_>>(),
            [
                "Records are lost: offsets 70 to 74 of a-0 on broker 2.",
                "Damaged logs wait for their repair: b-1 on broker 2.",
                "Damaged or missing files were found on broker 2."
            ]
        );
        assert!(judge(&Facts::default()).is_empty());
    }
}
