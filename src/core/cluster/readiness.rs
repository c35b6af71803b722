//! The reasons why a node may not be ready, as reported by health checks.

use super::{ClusterState, PartitionEntry};
use ringlog_base::NodeId;
use ringlog_metrics::condition::{Condition, PartitionNames};

impl ClusterState {
    /// The reasons why a broker isn't ready, as far as the metadata shows them.
    ///
    /// Only the broker's own replicas count. If missing replicas on other brokers counted too, one dead broker would
    /// make every broker report that it isn't ready.
    #[must_use]
    pub fn conditions_of(&self, id: NodeId) -> Vec<Condition> {
        let Some(broker) = self.broker(id) else {
            return vec![Condition::NotRegistered { why: String::new() }];
        };
        if broker.shutting_down {
            return vec![Condition::Stopping];
        }
        if broker.fenced {
            return vec![Condition::Fenced];
        }
        let (mut leaderless, mut catching_up) = (PartitionNames::default(), PartitionNames::default());
        for (topic, partition, entry) in self.partitions().filter(|(.., entry)| has_copy(entry, id)) {
            if !entry.has_leader() {
                leaderless.add(&topic.name, partition.0);
            } else if !entry.isr.contains(&id) {
                catching_up.add(&topic.name, partition.0);
            }
        }
        let leaderless = (leaderless.count > 0).then_some(Condition::Leaderless(leaderless));
        let catching_up = (catching_up.count > 0).then_some(Condition::CatchingUp(catching_up));
        leaderless.into_iter().chain(catching_up).collect()
    }
}

/// Whether the partition has a replica on this broker. A replica that a reassignment is still adding doesn't count,
/// because the partition's redundancy doesn't depend on it yet. Neither does an offline replica, because the broker
/// must keep serving its other disks.
fn has_copy(entry: &PartitionEntry, id: NodeId) -> bool {
    entry.replicas.contains(&id) && !entry.adding.contains(&id) && !entry.offline.contains(&id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BrokerEntry, MetadataRecord, NO_LEADER};
    use ringlog_base::{PartitionIndex, TopicId};

    const TOPIC: TopicId = TopicId([1; 16]);

    fn nodes(ids: &[i32]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    /// Brokers 1 to 3, and a partition that needs two in-sync replicas.
    fn cluster() -> ClusterState {
        let mut state = ClusterState::new("c");
        for id in nodes(&[1, 2, 3]) {
            state.apply(&MetadataRecord::Broker { id, entry: BrokerEntry::example() });
        }
        let configs = [("min.insync.replicas".to_owned(), "2".to_owned())].into();
        state.apply(&MetadataRecord::Topic { id: TOPIC, name: "orders".into(), configs });
        let entry = PartitionEntry::new(nodes(&[1, 2, 3]), nodes(&[1, 2, 3]));
        state.apply(&MetadataRecord::Partition { topic: TOPIC, entry });
        state
    }

    fn change(state: &mut ClusterState, change: impl FnOnce(&mut PartitionEntry)) {
        let mut entry = state.topic("orders").unwrap().partitions[0].clone();
        change(&mut entry);
        entry.partition_epoch.0 += 1;
        state.apply(&MetadataRecord::PartitionChange { topic: TOPIC, partition: PartitionIndex(0), entry });
    }

    fn conditions(state: &ClusterState, id: i32) -> Vec<Condition> {
        state.conditions_of(NodeId(id))
    }

    fn orders() -> PartitionNames {
        PartitionNames { count: 1, first: vec!["orders-0".to_owned()] }
    }

    #[test]
    fn only_the_broker_whose_copy_is_missing_is_not_ready() {
        let mut state = cluster();
        change(&mut state, |entry| entry.isr = nodes(&[1, 2]));
        assert_eq!(
            [1, 2, 3].map(|id| conditions(&state, id)),
            [vec![], vec![], vec![Condition::CatchingUp(orders())]]
        );
        change(&mut state, |entry| entry.isr = nodes(&[1, 2, 3]));
        assert_eq!(conditions(&state, 3), []);
    }

    #[test]
    fn the_brokers_with_a_copy_are_not_ready_while_there_is_no_leader() {
        let mut state = cluster();
        let (replicas, isr) = (nodes(&[1, 2]), nodes(&[1, 2]));
        change(&mut state, |entry| (entry.replicas, entry.isr, entry.leader) = (replicas, isr, NO_LEADER));
        assert_eq!(
            [1, 2, 3].map(|id| conditions(&state, id)),
            [vec![Condition::Leaderless(orders())], vec![Condition::Leaderless(orders())], vec![]]
        );
        change(&mut state, |entry| entry.leader = NodeId(1));
        assert_eq!(conditions(&state, 2), []);
    }

    #[test]
    fn every_copy_counts_unless_a_move_is_adding_it() {
        let mut state = cluster();
        change(&mut state, |entry| (entry.isr, entry.adding) = (nodes(&[1, 2]), nodes(&[3])));
        assert_eq!(conditions(&state, 3), [], "a reassignment adds it");
        change(&mut state, |entry| (entry.isr, entry.adding) = (nodes(&[1, 2]), nodes(&[])));
        state.apply(&MetadataRecord::TopicConfigs { topic: TOPIC, configs: [].into() });
        assert_eq!(conditions(&state, 3), [Condition::CatchingUp(orders())], "whatever the topic demands");
    }

    #[test]
    fn a_broker_that_may_not_lead_is_not_ready() {
        let mut state = cluster();
        let id = NodeId(2);
        state.apply(&MetadataRecord::BrokerState { id, fenced: true, shutting_down: false });
        assert_eq!(conditions(&state, 2), [Condition::Fenced]);
        state.apply(&MetadataRecord::BrokerState { id, fenced: false, shutting_down: true });
        assert_eq!(conditions(&state, 2), [Condition::Stopping]);
        assert_eq!(conditions(&state, 4), [Condition::NotRegistered { why: String::new() }]);
    }
}
