//! Metadata entries of topics, partitions, brokers and quorum voters.

use ringlog_base::{BrokerEpoch, LeaderEpoch, NodeId, PartitionEpoch, SortedMap, TopicId};
use ringlog_wire::Str;

/// A member of the metadata quorum, as published in the metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoterEntry {
    pub id: NodeId,
    /// HOST:PORT where other nodes connect.
    pub peer: Str,
    /// Whether the member has a vote. A member without a vote is a learner that is catching up.
    pub is_voter: bool,
}

/// The leader ID of a partition without a leader.
pub const NO_LEADER: NodeId = NodeId(-1);

/// The metadata of one partition. Its lists of replicas follow the rules of KIP-966.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionEntry {
    /// The leader; `NO_LEADER` if the partition has no leader.
    pub leader: NodeId,
    /// The leader epoch, which rises with each election.
    pub leader_epoch: LeaderEpoch,
    /// Rises by one with each change of this entry, so that the controller can reject a request that is based on an
    /// older entry.
    pub partition_epoch: PartitionEpoch,
    /// The brokers that have a replica or are being given a replica. The first broker is the preferred leader.
    pub replicas: Vec<NodeId>,
    /// In-sync replicas (ISR): they have every acknowledged record, and no record is acknowledged before all of them
    /// have it.
    pub isr: Vec<NodeId>,
    /// Eligible leader replicas (ELR): replicas whose removal left the ISR below `min.insync.replicas`. No records are
    /// acknowledged in that state, so these replicas still have every acknowledged record.
    pub elr: Vec<NodeId>,
    /// Replicas that once were in the ISR or the ELR but may have lost records since. An unclean election takes
    /// them in this order, after `departed`.
    pub last_known_elr: Vec<NodeId>,
    /// Replicas that a reassignment adds; part of `replicas`.
    pub adding: Vec<NodeId>,
    /// Replicas that a reassignment removes once the added ones are in sync; part of `replicas`.
    pub removing: Vec<NodeId>,
    /// The leader epoch that began with the last unclean election. Followers may truncate committed records of earlier
    /// epochs.
    pub unclean_epoch: Option<LeaderEpoch>,
    /// Replicas whose log directory is offline or gone (KIP-858). They neither lead nor are in sync, but may be in the ELR.
    pub offline: Vec<NodeId>,
    /// Replicas that have left the ISR and still have their logs, the latest first. That one has the most acknowledged
    /// records, so an unclean election prefers it.
    pub departed: Vec<NodeId>,
}

impl PartitionEntry {
    /// A new partition. The first in-sync replica leads it.
    #[must_use]
    pub fn new(replicas: Vec<NodeId>, isr: Vec<NodeId>) -> Self {
        PartitionEntry {
            leader: isr.first().copied().unwrap_or(NO_LEADER),
            leader_epoch: LeaderEpoch(0),
            partition_epoch: PartitionEpoch(0),
            replicas,
            isr,
            elr: Vec::new(),
            last_known_elr: Vec::new(),
            adding: Vec::new(),
            removing: Vec::new(),
            unclean_epoch: None,
            offline: Vec::new(),
            departed: Vec::new(),
        }
    }

    #[must_use]
    pub fn has_leader(&self) -> bool {
        self.leader != NO_LEADER
    }

    /// Whether a replica is in sync, and isn't the only one.
    #[must_use]
    pub fn can_leave_isr(&self, node: NodeId) -> bool {
        self.isr.len() > 1 && self.isr.contains(&node)
    }

    /// Whether the source of this mirrored partition has used up half of `EPOCH_LEAD`.
    #[must_use]
    pub fn needs_higher_epoch(&self, source: LeaderEpoch) -> bool {
        source.0 > self.leader_epoch.0 - crate::EPOCH_LEAD / 2
    }

    /// The preferred leader.
    #[must_use]
    pub fn preferred(&self) -> NodeId {
        self.replicas.first().copied().unwrap_or(NO_LEADER)
    }

    #[must_use]
    pub fn is_reassigning(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    /// The replicas before the reassignment in progress.
    #[must_use]
    pub fn before_reassignment(&self) -> Vec<NodeId> {
        without(&self.replicas, &self.adding)
    }
}

/// The members of `list` that are not in `gone`.
pub(super) fn without(list: &[NodeId], gone: &[NodeId]) -> Vec<NodeId> {
    list.iter().copied().filter(|node| !gone.contains(node)).collect()
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    pub name: Str,
    pub id: TopicId,
    /// The topic's overrides of the broker's default settings.
    pub configs: SortedMap<String, String>,
    /// The partitions, by index.
    pub partitions: Vec<PartitionEntry>,
}

/// Whether a broker is fenced, and whether it is in controlled shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BrokerFlags {
    pub(super) fenced: bool,
    pub(super) shutting_down: bool,
}

/// Where the clients of one listener connect to a broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// Name of the listener, in capitals.
    pub listener: Str,
    pub host: Str,
    pub port: u16,
}

impl Endpoint {
    /// The name of the default listener, which has neither encryption nor authentication.
    pub const PLAINTEXT: &str = "PLAINTEXT";

    /// Creates the endpoint of a single plaintext listener.
    #[must_use]
    pub fn plaintext(host: Str, port: u16) -> Self {
        Endpoint { listener: Str::from_static(Self::PLAINTEXT), host, port }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerEntry {
    /// The broker epoch: the value of `ClusterState::applied` right after this registration.
    pub epoch: BrokerEpoch,
    /// A random ID that the broker's process generates at startup.
    pub incarnation: [u8; 16],
    /// The addresses for clients, one for each listener.
    pub endpoints: Vec<Endpoint>,
    /// HOST:PORT where other nodes connect; empty for a standalone node.
    pub peer: Str,
    pub rack: Option<Str>,
    /// Number of shards.
    pub shards: u16,
    /// A fenced broker leads nothing and is in no ISR.
    pub fenced: bool,
    /// Whether the broker is in controlled shutdown. Like a fenced broker, it then leads nothing and is in no ISR.
    pub shutting_down: bool,
    /// The epoch of the previous registration, if the broker has kept its data directory since then. Until the broker
    /// is unfenced, it may present this epoch instead of `epoch`, because it may restart before it has written the new
    /// epoch to disk.
    pub resumed_epoch: Option<BrokerEpoch>,
}

impl BrokerEntry {
    /// An active broker, for tests.
    #[cfg(test)]
    pub(super) fn example() -> Self {
        BrokerEntry {
            epoch: BrokerEpoch(1),
            incarnation: [1; 16],
            endpoints: vec![Endpoint::plaintext("h".into(), 9092)],
            peer: "h:9192".into(),
            rack: None,
            shards: 1,
            fenced: false,
            shutting_down: false,
            resumed_epoch: None,
        }
    }

    pub(super) fn flags(&self) -> BrokerFlags {
        BrokerFlags { fenced: self.fenced, shutting_down: self.shutting_down }
    }

    /// Where the clients of a listener connect. `None` if the broker doesn't advertise that listener.
    #[must_use]
    pub fn endpoint(&self, listener: &str) -> Option<&Endpoint> {
        self.endpoints.iter().find(|endpoint| &*endpoint.listener == listener)
    }

    #[must_use]
    pub fn is_active(&self) -> bool {
        !self.fenced && !self.shutting_down
    }

    /// Whether this is a standalone node: it has no heartbeat session, and no other broker could take over its
    /// partitions.
    #[must_use]
    pub fn is_standalone(&self) -> bool {
        self.peer.is_empty()
    }
}
