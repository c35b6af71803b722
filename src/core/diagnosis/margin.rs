//! Says how many more failures a cluster can tolerate before clients notice, for `ringlog cluster health`.

use ringlog_base::{SortedSet, plural};
use ringlog_metrics::layout::Layout;

/// How many more nodes of a kind may fail, whichever they are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Margin {
    pub failures: usize,
    pub limit: String,
}

/// The voters that may fail while the quorum keeps its majority. `working` has those that take part in it.
#[must_use]
pub fn voter_margin(layout: &Layout, working: &SortedSet<i32>) -> Option<Margin> {
    let (voters, majority) = (layout.voters.len(), layout.voters.len() / 2 + 1);
    (voters > 0).then(|| Margin {
        failures: working.len().saturating_sub(majority),
        limit: format!(
            "the metadata quorum needs {majority} of its {}, and has {}",
            plural(voters, "voter"),
            working.len()
        ),
    })
}

/// How many brokers may fail while every partition still accepts acks=all. Electing a leader needs the quorum, so its
/// margin also applies if brokers are voters.
#[must_use]
pub fn broker_margin(layout: &Layout, working: &SortedSet<i32>) -> Option<Margin> {
    let of_topics = layout.topics.iter().filter_map(|topic| {
        let each = topic
            .partitions
            .iter()
            .map(|it| (it.in_sync.len(), topic.min_in_sync.clamp(1, it.replicas.len().max(1))));
        let (has, needs) = each.min_by_key(|(has, needs)| has.saturating_sub(*needs))?;
        Some((has.saturating_sub(needs), &topic.name, has, needs))
    });
    let of_topics = of_topics.min().map(|(failures, topic, has, needs)| Margin {
        failures,
        limit: format!("topic {topic} needs {} in sync, and has {has}", plural(needs, "replica")),
    });
    let voting = layout.brokers.iter().filter(|broker| working.contains(&broker.id)).count();
    let of_quorum = voter_margin(layout, working).filter(|it| it.failures < voting);
    let running = layout.brokers.iter().filter(|broker| broker.is_active).count();
    let of_all =
        running.checked_sub(1).map(|failures| Margin { failures, limit: "one broker must run".to_owned() });
    [of_quorum, of_topics, of_all].into_iter().flatten().min_by_key(|it| it.failures)
}

#[test]
fn two_of_three_brokers_may_fail_only_with_voters_of_their_own_and_a_minimum_of_one() {
    use ringlog_metrics::layout::{Broker, Partition, Topic};
    let margin = |voters: [i32; 3], min_in_sync, in_sync: &[i32]| {
        let partitions =
            vec![Partition { replicas: vec![1, 2, 3], in_sync: in_sync.to_vec(), ..Partition::default() }];
        let layout = Layout {
            brokers: [1, 2, 3].map(|id| Broker { id, is_active: true, ..Broker::default() }).into(),
            voters: voters.into(),
            topics: vec![Topic { name: "t".into(), min_in_sync, partitions, ..Topic::default() }],
            ..Layout::default()
        };
        broker_margin(&layout, &voters.into()).map(|it| format!("{}: {}", it.failures, it.limit)).unwrap()
    };
    assert_eq!(margin([1, 2, 3], 1, &[1, 2, 3]), "1: the metadata quorum needs 2 of its 3 voters, and has 3");
    assert_eq!(margin([4, 5, 6], 2, &[1, 2, 3]), "1: topic t needs 2 replicas in sync, and has 3");
    assert_eq!(margin([4, 5, 6], 1, &[1, 2, 3]), "2: topic t needs 1 replica in sync, and has 3");
    assert_eq!(margin([3, 4, 5], 1, &[1, 2]), "1: topic t needs 1 replica in sync, and has 2");
}
