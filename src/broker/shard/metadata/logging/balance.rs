//! The active controller's log lines about the replicas that it moves automatically.

use super::LogLine;
use ringlog_cluster::{BalanceStep, MoveCause, ShortageKind};
use ringlog_shard_context::log_format::PartitionList;

/// Describes the next partitions whose replicas move, and why.
pub(crate) fn balance_step(step: &BalanceStep) -> LogLine {
    let mut partitions = PartitionList::default();
    step.moves.iter().for_each(|moved| partitions.add(&moved.topic, moved.partition));
    let why = match step.cause {
        MoveCause::Growth => "because an internal topic has fewer replicas than configured".to_owned(),
        MoveCause::Uneven(None) => "to make the brokers' shares even".to_owned(),
        MoveCause::Uneven(Some(it)) => {
            let what = match it.kind {
                ShortageKind::Replicas => "replicas",
                ShortageKind::Leaders => "preferred leaders",
            };
            format!("because broker {} has {} {what} and its share is {}", it.broker, it.has, it.share)
        }
    };
    let text = format!("{}, {why}: {partitions}", partitions.counted("is reassigned", "are reassigned"));
    LogLine::info("replicas balanced", text)
}

#[cfg(test)]
mod tests {
    use super::super::tests::assert_lines;
    use super::*;
    use ringlog_base::{NodeId, PartitionIndex};
    use ringlog_cluster::{Reassignment, Shortage};

    #[test]
    fn a_step_says_what_moves_and_why() {
        let moved = |index| Reassignment {
            topic: "orders".into(),
            partition: PartitionIndex(index),
            replicas: Some(vec![NodeId(4)]),
        };
        let shortage = Shortage { broker: NodeId(4), kind: ShortageKind::Replicas, has: 2, share: 9 };
        let step = BalanceStep {
            moves: vec![moved(0), moved(1)],
            cause: MoveCause::Uneven(Some(shortage)),
            settings: None,
        };
        let even = BalanceStep { moves: vec![moved(3)], cause: MoveCause::Uneven(None), settings: None };
        assert_lines(
            &[balance_step(&step), balance_step(&even)],
            &[
                "INFO 2 partitions are reassigned, because broker 4 has 2 replicas and its share is 9: orders-0, \
                 orders-1",
                "INFO 1 partition is reassigned, to make the brokers' shares even: orders-3",
            ],
        );
    }
}
