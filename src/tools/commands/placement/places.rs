//! The placement and sizes of a cluster's replicas. The package `balance` decides where they should move.

use super::moves;
use crate::contents::ReplicaSizes;
use crate::maintenance;
use crate::report::{Cell, Table};
use crate::session::Session;
use ringlog_admin::cluster::{Disks, disks};
use ringlog_admin::{Place, place_text};
use ringlog_balance::{Broker, Partition, Placements};
use ringlog_base::{SortedMap, SortedSet};
use ringlog_client::ClientError;
use ringlog_metrics::Sum;

/// A planned reassignment of one partition's replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) topic: String,
    pub(super) partition: i32,
    pub(super) from: Vec<i32>,
    pub(super) to: Vec<i32>,
    /// Size of one replica, if a broker reports it.
    pub(super) bytes: Option<i64>,
}

impl Change {
    /// The bytes that the new replicas have to copy; 0 if only the order of the replicas changes.
    pub(super) fn bytes_to_copy(&self) -> Sum {
        self.to.iter().filter(|broker| !self.from.contains(broker)).map(|_| self.bytes).collect()
    }
}

/// All partitions of a cluster, and its brokers.
pub(super) struct Places {
    brokers: Vec<Broker>,
    /// Topic and index of each partition.
    names: Vec<(String, i32)>,
    partitions: Vec<Partition>,
    sizes: ReplicaSizes,
    /// The in-sync replicas of each partition.
    in_sync: Vec<Vec<i32>>,
    /// The partitions without a leader.
    offline: SortedSet<usize>,
    /// The brokers from which reassignments in progress are removing replicas.
    removing: SortedSet<i32>,
}

impl Places {
    /// Requests the location and size of all replicas. Sizes on brokers that don't answer stay unknown.
    pub(super) async fn gather(session: &mut Session) -> Result<Self, ClientError> {
        let sizes = session.replica_sizes().await?;
        let modes = maintenance::modes(session).await?;
        let dirs = session.run_each(|id| disks(id, Some(&[]))).await?;
        let is_cordoned =
            |id: i32| dirs.iter().any(|(of, disks)| *of == id && disks.iter().any(Disks::are_all_cordoned));
        // The metadata is requested last, because it changes fastest. During a reassignment, it lists both the replicas
        // being added and the replicas being removed.
        let moving = moves::under_way(session).await?;
        let answer = session.metadata(None).await?;
        let broker = |id: i32, rack: Option<&str>| Broker {
            id,
            rack: rack.map(str::to_owned),
            is_balanced: modes.get(&id).copied().flatten() != Some(true) && !is_cordoned(id),
        };
        let brokers = answer.brokers.iter().map(|it| broker(it.node_id, it.rack.as_deref())).collect();
        let (mut names, mut partitions, mut in_sync) = (Vec::new(), Vec::new(), Vec::new());
        let mut offline = SortedSet::new();
        for (nth, topic) in answer.topics.iter().enumerate() {
            let Some(name) = topic.name.as_deref() else { continue };
            for partition in &topic.partitions {
                let place = (name.to_owned(), partition.partition_index);
                let replicas = moving.get(&place).map_or(&partition.replica_nodes, |it| &it.after).clone();
                let bytes = sizes.of_partition(&place).unwrap_or(0);
                partitions.push(Partition { topic: nth, replicas, bytes, traffic: bytes });
                offline.extend((partition.leader_id < 0).then_some(names.len()));
                names.push(place);
                in_sync.push(partition.isr_nodes.clone());
            }
        }
        let removing = moving.into_values().flat_map(|moving| moving.removing).collect();
        Ok(Places { brokers, names, partitions, sizes, in_sync, offline, removing })
    }

    /// Whether reassignments are still removing replicas from one of these brokers. Until they finish, the broker may
    /// have the only copy of a partition.
    pub(super) fn is_leaving(&self, brokers: &SortedSet<i32>) -> bool {
        !self.removing.is_disjoint(brokers)
    }

    /// Refuses a broker that neither runs nor has replicas. Its ID is probably a mistake.
    pub(super) fn check_known(&self, id: i32) -> Result<(), ClientError> {
        let has_replicas =
            self.removing.contains(&id) || self.partitions.iter().any(|it| it.replicas.contains(&id));
        if has_replicas || self.brokers.iter().any(|broker| broker.id == id) {
            return Ok(());
        }
        let why = format!("broker {id} doesn't run and has no replicas; see `ringlog cluster brokers`");
        Err(ClientError::Missing { what: "nothing was changed", why })
    }

    /// Removes the changes of partitions without a leader, because their new replicas would have nothing to copy from.
    /// Returns a sentence that names these partitions, if there are any.
    pub(super) fn remove_offline(&self, changes: &mut Vec<ringlog_balance::Change>) -> Option<String> {
        let removed: Vec<_> = changes.extract_if(.., |(index, _)| self.offline.contains(index)).collect();
        let first = place_text(&self.names[removed.first()?.0]);
        Some(match removed.len() - 1 {
            0 => format!("{first} has no leader; try again when it has one"),
            more => format!("{first} and {more} more have no leader; try again when they have one"),
        })
    }

    /// Replaces the sizes, which stand for the traffic until it is measured.
    pub(super) fn set_traffic(&mut self, traffic: &SortedMap<Place, i64>) {
        for (place, partition) in self.names.iter().zip(&mut self.partitions) {
            partition.traffic = traffic.get(place).copied().unwrap_or(0);
        }
    }

    pub(super) fn placements(&self) -> Placements {
        Placements::new(self.brokers.clone(), self.partitions.clone())
    }

    /// The brokers that `balance` leaves as they are, because they are in maintenance or have only cordoned directories.
    pub(super) fn left_out(&self) -> Vec<i32> {
        self.brokers.iter().filter(|broker| !broker.is_balanced).map(|broker| broker.id).collect()
    }

    /// The partitions of a topic, as the indexes that the package `balance` uses.
    pub(super) fn of_topic(&self, topic: &str) -> Vec<usize> {
        (0..self.names.len()).filter(|index| self.names[*index].0 == topic).collect()
    }

    /// The error for a partition that needs more replicas than there are brokers available.
    pub(super) fn too_few_brokers(&self, index: usize) -> ClientError {
        let ((topic, partition), count) = (&self.names[index], self.partitions[index].replicas.len());
        let why = format!("{topic}-{partition} has {count} replicas, and too few other brokers run");
        ClientError::Missing { what: "cluster", why }
    }

    /// Refuses changes that would remove an in-sync replica from a partition while keeping a replica that is out of
    /// sync.
    pub(super) fn check_in_sync(&self, changes: &[ringlog_balance::Change]) -> Result<(), ClientError> {
        let loses_records = |(index, to): &&ringlog_balance::Change| {
            let is_in_sync = |id: &i32| self.in_sync[*index].contains(id);
            let (kept, removed): (Vec<i32>, Vec<i32>) =
                self.partitions[*index].replicas.iter().partition(|id| to.contains(id));
            removed.iter().any(is_in_sync) && !kept.iter().all(is_in_sync)
        };
        let Some((index, _)) = changes.iter().find(loses_records) else { return Ok(()) };
        let (topic, partition) = &self.names[*index];
        let why = format!(
            "{topic}-{partition} would lose a replica that is in sync and keep one that isn't; try again when all are"
        );
        Err(ClientError::Missing { what: "cluster", why })
    }

    pub(super) fn changes(&self, changes: Vec<ringlog_balance::Change>) -> Vec<Change> {
        let change = |(index, to): ringlog_balance::Change| {
            let ((topic, partition), before) = (self.names[index].clone(), &self.partitions[index]);
            Change {
                topic,
                partition,
                from: before.replicas.clone(),
                to,
                bytes: self.sizes.of_partition(&self.names[index]),
            }
        };
        changes.into_iter().map(change).collect()
    }
}

pub(super) fn table_of(changes: &[Change]) -> Table {
    let mut table = Table::new("moves", &["topic", "partition", "replicas", "new replicas", "bytes to copy"]);
    for change in changes {
        table.row([
            change.topic.as_str().into(),
            change.partition.into(),
            change.from[..].into(),
            change.to[..].into(),
            Cell::bytes(change.bytes_to_copy()),
        ]);
    }
    table
}
