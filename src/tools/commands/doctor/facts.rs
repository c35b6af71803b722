//! The facts about a cluster from which `doctor` draws its findings.

use ringlog_metrics::activity::ClusterActivity;
use std::collections::BTreeSet;

#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    /// The brokers that the cluster considers running.
    pub(super) brokers: Vec<Broker>,
    pub(super) topics: Vec<Topic>,
    pub(super) quorum: Option<Quorum>,
    pub(super) disks: Vec<Disk>,
    pub(super) groups: Vec<Group>,
    pub(super) hanging: Vec<Hanging>,
    /// The `/activity` data of Ringlog brokers, and this machine's wall clock before and after the request, in ms.
    pub(super) activity: ClusterActivity,
    pub(super) own_clock_ms: (i64, i64),
    /// The addresses at which the user reaches the cluster.
    pub(super) bootstrap: Vec<String>,
    /// What couldn't be examined, and why.
    pub(super) unknown: Vec<String>,
    /// Group coordinators whose request timed out. They aren't asked again, because each further request would time out
    /// too.
    pub(super) stuck_coordinators: BTreeSet<i32>,
    /// Why `activity` is empty. This isn't a fault, because the cluster may run Apache Kafka.
    pub(super) no_activity: Option<String>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Broker {
    pub(super) id: i32,
    /// The advertised HOST:PORT.
    pub(super) address: String,
    /// Why the broker can't be reached at its address.
    pub(super) problem: Option<String>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Topic {
    pub(super) name: String,
    /// Whether the topic is internal, like `__consumer_offsets`.
    pub(super) internal: bool,
    pub(super) min_in_sync: Option<usize>,
    pub(super) partitions: Vec<Partition>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Partition {
    pub(super) index: i32,
    pub(super) leader: Option<i32>,
    pub(super) replicas: Vec<i32>,
    pub(super) in_sync: Vec<i32>,
    /// Size of the largest replica.
    pub(super) bytes: i64,
}

/// The metadata quorum.
#[derive(Clone, Debug, Default)]
pub(super) struct Quorum {
    /// `None` if no broker knows a leader.
    pub(super) leader: Option<i32>,
    pub(super) voters: Vec<Voter>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Voter {
    pub(super) id: i32,
    /// How long ago the voter last had all of the leader's entries; `None` if it never had them.
    pub(super) behind_ms: Option<i64>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    pub(super) broker: i32,
    pub(super) dir: String,
    pub(super) failed: bool,
    pub(super) total: i64,
    pub(super) free: i64,
    /// Bytes by topic, the largest first.
    pub(super) topics: Vec<(String, i64)>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Group {
    pub(super) name: String,
    pub(super) has_members: bool,
    /// How often the group's state was sampled, and in how many samples it was rebalancing.
    pub(super) looks: usize,
    pub(super) rebalancing: usize,
    pub(super) first: Progress,
    pub(super) last: Progress,
    /// Seconds between the first and the last sample.
    pub(super) seconds: u64,
}

/// A group's progress, summed over its partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) committed: i64,
    pub(super) end: i64,
}

impl Progress {
    pub(super) fn lag(self) -> i64 {
        (self.end - self.committed).max(0)
    }
}

/// A hanging transaction: open in a partition, but no longer known to its coordinator.
#[derive(Clone, Debug, Default)]
pub(super) struct Hanging {
    pub(super) topic: String,
    pub(super) partition: i32,
    pub(super) start: i64,
}

impl Facts {
    /// The partitions, with their topics.
    pub(super) fn partitions(&self) -> impl Iterator<Item = (&Topic, &Partition)> {
        self.topics.iter().flat_map(|topic| topic.partitions.iter().map(move |partition| (topic, partition)))
    }

    /// The number of a broker's replicas that currently can't append records.
    pub(super) fn partitions_refusing(&self, broker: i32) -> u64 {
        let shards = self.activity.shards.iter().filter(|shard| shard.broker == broker);
        shards.map(|shard| shard.partitions_refusing).sum()
    }

    /// Whether a broker runs and answers.
    pub(super) fn is_up(&self, id: i32) -> bool {
        self.brokers.iter().any(|broker| broker.id == id && broker.problem.is_none())
    }

    /// The number of brokers that are running or have replicas.
    pub(super) fn broker_count(&self) -> usize {
        let replicas = self.partitions().flat_map(|(_, partition)| partition.replicas.iter().copied());
        replicas.chain(self.brokers.iter().map(|broker| broker.id)).collect::<BTreeSet<i32>>().len()
    }
}
