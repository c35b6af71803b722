//! The reasons why a node may not be ready, as reported by health checks.

use super::{ClusterState, PartitionEntry};
use ringlog_base::{NodeId, PartitionIndex};
use std::fmt;

/// Maximum number of partitions that an `Obstacle` lists by name. Further partitions are only counted.
const NAMED_MAX: usize = 5;

/// A reason why a node isn't ready. While any node has an obstacle, no other node should be stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    NoController,
    NotRegistered,
    /// The node is still loading its logs.
    Starting,
    /// The other nodes can't connect to this broker.
    PortClosed,
    Fenced,
    Stopping,
    /// Replicas on this broker can't append.
    NoRoom,
    /// Partitions with a replica on this broker have no leader.
    Leaderless(Affected),
    /// Replicas on this broker aren't in sync, and their partitions need them.
    CatchingUp(Affected),
}

/// The partitions that keep a node from being ready.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Affected {
    partitions: usize,
    /// The names of the first few partitions.
    some: Vec<String>,
}

impl Affected {
    fn add(&mut self, topic: &str, partition: PartitionIndex) {
        self.partitions += 1;
        if self.some.len() < NAMED_MAX {
            self.some.push(format!("{topic}-{}", partition.0));
        }
    }
}

impl fmt::Display for Affected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let more = if self.partitions > self.some.len() { ", ..." } else { "" };
        write!(f, "{} ({}{more})", self.partitions, self.some.join(", "))
    }
}

impl Obstacle {
    /// A stable name that scripts can match.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Obstacle::NoController => "no_controller",
            Obstacle::NotRegistered => "not_registered",
            Obstacle::Starting => "starting",
            Obstacle::PortClosed => "peer_port_closed",
            Obstacle::Fenced => "fenced",
            Obstacle::Stopping => "stopping",
            Obstacle::NoRoom => "no_room",
            Obstacle::Leaderless(_) => "leaderless",
            Obstacle::CatchingUp(_) => "catching_up",
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Obstacle::NoController => {
                "no active controller is known: a majority of the coordinators has to run and be reachable"
            }
            Obstacle::NotRegistered => "the active controller hasn't registered this broker yet",
            Obstacle::Starting => "this broker is reading its logs",
            Obstacle::PortClosed => {
                "the other nodes can't connect to this broker: check the firewall, peer.listen and peer.advertised"
            }
            Obstacle::Fenced => {
                "the active controller has fenced this broker: its metadata is old, its heartbeats don't arrive, or \
                its disk doesn't work"
            }
            Obstacle::Stopping => "this broker is stopping",
            Obstacle::NoRoom => "this broker can't append: its disk is full, or it has no file descriptors left",
            Obstacle::Leaderless(affected) => {
                return write!(
                    f,
                    "partitions with a copy on this broker that have no leader: {affected}. They wait for a broker \
                     that has all their records"
                );
            }
            Obstacle::CatchingUp(affected) => {
                return write!(
                    f,
                    "partitions whose copy on this broker is catching up: {affected}. If another broker stopped now, \
                     producers would have to wait"
                );
            }
        })
    }
}

impl ClusterState {
    /// The reasons why a broker isn't ready, as far as the metadata shows them.
    ///
    /// Only the broker's own replicas count. If missing replicas on other brokers counted too, one dead broker would
    /// make every broker report that it isn't ready.
    #[must_use]
    pub fn obstacles_of(&self, id: NodeId) -> Vec<Obstacle> {
        let Some(broker) = self.broker(id) else { return vec![Obstacle::NotRegistered] };
        if broker.shutting_down {
            return vec![Obstacle::Stopping];
        }
        if broker.fenced {
            return vec![Obstacle::Fenced];
        }
        let (mut leaderless, mut catching_up) = (Affected::default(), Affected::default());
        for (topic, partition, entry) in self.partitions().filter(|(.., entry)| has_copy(entry, id)) {
            if !entry.has_leader() {
                leaderless.add(&topic.name, partition);
            } else if !entry.isr.contains(&id) && entry.isr.len() <= self.min_insync_replicas(topic) {
                catching_up.add(&topic.name, partition);
            }
        }
        let leaderless = (leaderless.partitions > 0).then_some(Obstacle::Leaderless(leaderless));
        let catching_up = (catching_up.partitions > 0).then_some(Obstacle::CatchingUp(catching_up));
        leaderless.into_iter().chain(catching_up).collect()
    }
}

/// Whether the partition has a replica on this broker. A replica that a reassignment is still adding doesn't count,
/// because the partition's redundancy doesn't depend on it yet.
fn has_copy(entry: &PartitionEntry, id: NodeId) -> bool {
    entry.replicas.contains(&id) && !entry.adding.contains(&id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BrokerEntry, MetadataRecord, NO_LEADER};
    use ringlog_base::TopicId;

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

    fn obstacles(state: &ClusterState, id: i32) -> Vec<&'static str> {
        state.obstacles_of(NodeId(id)).iter().map(Obstacle::name).collect()
    }

    #[test]
    fn only_the_broker_whose_copy_is_missing_is_not_ready() {
        let mut state = cluster();
        change(&mut state, |entry| entry.isr = nodes(&[1, 2]));
        assert_eq!([1, 2, 3].map(|id| obstacles(&state, id)), [vec![], vec![], vec!["catching_up"]]);
        let text = state.obstacles_of(NodeId(3))[0].to_string();
        assert!(text.starts_with("partitions whose copy on this broker is catching up: 1 (orders-0). "));
        change(&mut state, |entry| entry.isr = nodes(&[1, 2, 3]));
        assert_eq!(obstacles(&state, 3), [""; 0]);
    }

    #[test]
    fn the_brokers_with_a_copy_are_not_ready_while_there_is_no_leader() {
        let mut state = cluster();
        let (replicas, isr) = (nodes(&[1, 2]), nodes(&[1, 2]));
        change(&mut state, |entry| (entry.replicas, entry.isr, entry.leader) = (replicas, isr, NO_LEADER));
        assert_eq!(
            [1, 2, 3].map(|id| obstacles(&state, id)),
            [vec!["leaderless"], vec!["leaderless"], vec![]]
        );
        let text = state.obstacles_of(NodeId(2))[0].to_string();
        assert!(text.contains("have no leader: 1 (orders-0)."), "{text}");
        change(&mut state, |entry| entry.leader = NodeId(1));
        assert_eq!(obstacles(&state, 2), [""; 0]);
    }

    #[test]
    fn a_copy_that_nobody_needs_yet_does_not_count() {
        let mut state = cluster();
        change(&mut state, |entry| (entry.isr, entry.adding) = (nodes(&[1, 2]), nodes(&[3])));
        assert_eq!(obstacles(&state, 3), [""; 0], "a reassignment adds it");
        change(&mut state, |entry| (entry.isr, entry.adding) = (nodes(&[1, 2]), nodes(&[])));
        state.apply(&MetadataRecord::TopicConfigs { topic: TOPIC, configs: [].into() });
        assert_eq!(obstacles(&state, 3), [""; 0], "one in-sync replica is enough");
    }

    #[test]
    fn a_broker_that_may_not_lead_is_not_ready() {
        let mut state = cluster();
        let id = NodeId(2);
        state.apply(&MetadataRecord::BrokerState { id, fenced: true, shutting_down: false });
        assert_eq!(obstacles(&state, 2), ["fenced"]);
        state.apply(&MetadataRecord::BrokerState { id, fenced: false, shutting_down: true });
        assert_eq!(obstacles(&state, 2), ["stopping"]);
        assert_eq!(obstacles(&state, 4), ["not_registered"]);
    }
}
