//! Answers whether a node may stop now. `/health/safe-to-stop`, `ringlog cluster safe-to-stop` and `ringlog cluster
//! maintenance on` all ask here.

use crate::finding::numbered;
use ringlog_base::SortedSet;
use ringlog_metrics::condition::PartitionNames;
use ringlog_metrics::layout::Layout;

/// What the stop of a node would do.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct StopVerdict {
    /// The harm that waiting avoids. The node may stop if there is none.
    pub obstacles: Vec<String>,
    /// The harm that the layout of the cluster causes at any time. Refusing the stop would only block every upgrade.
    pub unavoidable: Vec<String>,
}

/// Judges the stop of node `id`. `working` has the voters that take part in the quorum. Without `shows_names`, partitions
/// are only counted.
#[must_use]
pub fn judge_stop(layout: &Layout, working: &SortedSet<i32>, id: i32, shows_names: bool) -> StopVerdict {
    let mut verdict = StopVerdict::default();
    let is_out = |voter: &i32| layout.brokers.iter().any(|it| it.id == *voter && !it.is_active);
    let missing = layout.voters.iter().filter(|it| **it != id && (!working.contains(it) || is_out(it)));
    let (missing, voters) = (missing.copied().collect::<Vec<_>>(), layout.voters.len());
    if layout.voters.contains(&id) && voters <= 2 {
        verdict
            .unavoidable
            .push("no leader can be elected meanwhile, because there are fewer than 3 voters".into());
    } else if layout.voters.contains(&id) && 2 * (voters - 1 - missing.len()) <= voters {
        let missing = numbered("voter", &missing);
        verdict
            .obstacles
            .push(format!("the metadata quorum would lose its majority, because it lacks {missing}"));
    }
    let [mut offline, mut refusing, mut single, mut strict] = <[PartitionNames; 4]>::default();
    for topic in &layout.topics {
        for partition in topic.partitions.iter().filter(|it| it.in_sync.contains(&id)) {
            let (replicas, left) =
                (partition.replicas.len() - partition.adding.len(), partition.in_sync.len() - 1);
            let list = match left {
                0 if partition.replicas.len() <= 1 => &mut single,
                0 => &mut offline,
                _ if left >= topic.min_in_sync => continue,
                _ if left + 1 >= replicas => &mut strict,
                _ => &mut refusing,
            };
            list.add(&topic.name, partition.index);
        }
    }
    let text = |(what, list): (&str, PartitionNames)| {
        (list.count > 0)
            .then(|| if shows_names { format!("{what}: {list}") } else { format!("{} {what}", list.count) })
    };
    let obstacles = [
        ("partitions would go offline, because their other replicas aren't in sync", offline),
        (
            "partitions would refuse acks=all, because fewer than min.insync.replicas would be in sync",
            refusing,
        ),
    ];
    let unavoidable = [
        ("partitions go offline meanwhile, because they have one replica", single),
        (
            "partitions refuse acks=all meanwhile, because min.insync.replicas demands all their replicas",
            strict,
        ),
    ];
    verdict.obstacles.extend(obstacles.into_iter().filter_map(text));
    verdict.unavoidable.extend(unavoidable.into_iter().filter_map(text));
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_metrics::layout::{Broker, Partition, Topic};

    fn counts(layout: &Layout, working: &[i32]) -> (usize, usize) {
        let verdict = judge_stop(layout, &working.iter().copied().collect(), 1, true);
        (verdict.obstacles.len(), verdict.unavoidable.len())
    }

    #[test]
    fn a_stop_must_leave_enough_replicas_in_sync_unless_it_never_can() {
        let judged = |replicas: &[i32], in_sync: &[i32], min_in_sync| {
            let partition =
                Partition { replicas: replicas.into(), in_sync: in_sync.into(), ..Partition::default() };
            let topics = vec![Topic {
                name: "t".into(),
                min_in_sync,
                partitions: vec![partition],
                ..Topic::default()
            }];
            counts(&Layout { topics, ..Layout::default() }, &[])
        };
        assert_eq!(judged(&[1, 2, 3], &[1, 2, 3], 2), (0, 0));
        assert_eq!(judged(&[1, 2, 3], &[1, 2], 1), (0, 0));
        assert_eq!(judged(&[1, 2, 3], &[2], 2), (0, 0), "the broker isn't what the partition lacks");
        assert_eq!(judged(&[1, 2, 3], &[1, 2], 2), (1, 0));
        assert_eq!(judged(&[1, 2], &[1], 1), (1, 0));
        assert_eq!(judged(&[1, 2], &[1], 2), (1, 0));
        assert_eq!(judged(&[1, 2], &[1, 2], 2), (0, 1));
        assert_eq!(judged(&[1], &[1], 2), (0, 1));
    }

    #[test]
    fn the_only_copy_waits_for_its_move_and_strangers_learn_no_name() {
        let partition =
            Partition { replicas: vec![2, 1], adding: vec![2], in_sync: vec![1], ..Partition::default() };
        let topics = vec![Topic {
            name: "payroll".into(),
            min_in_sync: 1,
            partitions: vec![partition],
            ..Topic::default()
        }];
        let layout = Layout { topics, ..Layout::default() };
        for shows_names in [false, true] {
            let obstacles = judge_stop(&layout, &SortedSet::new(), 1, shows_names).obstacles;
            assert_eq!((obstacles.len(), obstacles[0].contains("payroll")), (1, shows_names));
        }
    }

    #[test]
    fn a_stop_must_leave_a_majority_unless_it_never_can() {
        let layout = |voters: &[i32]| Layout { voters: voters.into(), ..Layout::default() };
        assert_eq!(counts(&layout(&[1, 2, 3]), &[2, 3]), (0, 0));
        assert_eq!(counts(&layout(&[1, 2, 3]), &[1, 2]), (1, 0));
        assert_eq!(counts(&layout(&[1, 2, 3, 4, 5]), &[1, 2, 3, 4]), (0, 0));
        assert_eq!(counts(&layout(&[2, 3, 4]), &[2, 3]), (0, 0), "the node has no vote");
        assert_eq!(counts(&layout(&[1]), &[1]), (0, 1));
        let stopping = Layout { brokers: vec![Broker { id: 3, ..Broker::default() }], ..layout(&[1, 2, 3]) };
        assert_eq!(counts(&stopping, &[1, 2, 3]), (1, 0));
    }
}
