//! The facts about a cluster from which findings are drawn.

use ringlog_base::{SortedMap, SortedSet};
use ringlog_metrics::activity::ClusterActivity;
use ringlog_metrics::condition::{Condition, SILENCE_SETTING};
use ringlog_metrics::incidents::{Incident, IncidentKind};
use ringlog_metrics::layout::{Layout, LogPosition, Partition, ReadProgress, Topic, TransactionalWriter};
use ringlog_metrics::shares::ShareStatus;

/// What is known about a cluster. Any part may be empty, and then causes no findings.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub layout: Layout,
    /// The conditions of each node that has answered.
    pub nodes: SortedMap<i32, Vec<Condition>>,
    /// The wall clock of `layout.node` before and after it asked for the conditions, in ms.
    pub asked_ms: (i64, i64),
    pub readings: Vec<Reading>,
    /// The partitions in which fetches were out of range.
    pub missed_logs: SortedMap<(String, i32), LogPosition>,
    /// Sorted by group.
    pub shares: Vec<ShareStatus>,
    /// The last writes under the IDs of old open transactions. Empty unless all brokers have answered.
    pub writers: Vec<TransactionalWriter>,
    pub activity: ClusterActivity,
    /// The addresses at which a client reaches the cluster, if a client has collected the facts.
    pub bootstrap: Vec<String>,
    /// The brokers that this client can't use at their advertised addresses, each with the reason.
    pub unreachable: SortedMap<i32, String>,
    /// The brokers that answer this client's small requests, but not its large requests.
    pub losing_large: Vec<i32>,
    /// What couldn't be examined, and why.
    pub unknown: Vec<String>,
}

/// A committed offset, and the partition that it belongs to.
#[derive(Clone, Debug, Default)]
pub struct Reading {
    pub progress: ReadProgress,
    pub log: LogPosition,
    /// The offset at which the member has recently fetched, if it has and that is known.
    pub fetched: Option<i64>,
}

impl Facts {
    /// The partitions, with their topics.
    pub fn partitions(&self) -> impl Iterator<Item = (&Topic, &Partition)> {
        let topics = self.layout.topics.iter();
        topics.flat_map(|topic| topic.partitions.iter().map(move |partition| (topic, partition)))
    }

    /// All conditions, each with the node that reports it.
    pub(crate) fn conditions(&self) -> impl Iterator<Item = (i32, &Condition)> {
        self.nodes.iter().flat_map(|(id, list)| list.iter().map(move |condition| (*id, condition)))
    }

    pub(crate) fn incidents(&self, kind: IncidentKind) -> impl Iterator<Item = (i32, &Incident)> {
        self.conditions().filter_map(move |(id, condition)| match condition {
            Condition::Incident(incident) if incident.kind == kind => Some((id, incident)),
            _ => None,
        })
    }

    /// The value of a setting on each node that has reported it.
    pub(crate) fn setting(&self, wanted: &str) -> SortedMap<i32, &str> {
        let values = self.conditions().filter_map(|(id, condition)| match condition {
            Condition::Setting { name, value } if name == wanted => Some((id, value.as_str())),
            _ => None,
        });
        values.collect()
    }

    pub(crate) fn silence_setting(&self) -> &str {
        self.setting(SILENCE_SETTING).into_values().find(|value| !value.is_empty()).unwrap_or_default()
    }

    /// The brokers and voters that haven't answered.
    pub(crate) fn silent(&self) -> SortedSet<i32> {
        let all =
            self.layout.brokers.iter().map(|broker| broker.id).chain(self.layout.voters.iter().copied());
        all.filter(|id| !self.nodes.contains_key(id)).collect()
    }

    /// Whether more than half of the voters have answered.
    pub(crate) fn has_majority(&self) -> bool {
        let voters = &self.layout.voters;
        voters.iter().filter(|id| self.nodes.contains_key(id)).count() * 2 > voters.len()
    }

    /// The brokers that haven't answered, although they count as running.
    pub(crate) fn unheard(&self) -> Vec<i32> {
        self.silent().into_iter().filter(|id| self.is_active(*id)).collect()
    }

    pub(crate) fn is_active(&self, id: i32) -> bool {
        self.layout.brokers.iter().any(|broker| broker.id == id && broker.is_active)
    }

    /// What a finding calls a node.
    pub(crate) fn name(&self, id: i32) -> String {
        let is_voter_only =
            self.layout.voters.contains(&id) && !self.layout.brokers.iter().any(|it| it.id == id);
        format!("{} {id}", if is_voter_only { "node" } else { "broker" })
    }
}

/// Whether the cluster itself writes the topic, as with `__consumer_offsets`.
pub(crate) fn is_internal(topic: &Topic) -> bool {
    topic.name.starts_with("__")
}
