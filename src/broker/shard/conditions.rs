//! The facts that a shard reports about itself for a diagnosis (`docs/internals/design/tools.md`).

use super::{LogDamage, Shard};
use ringlog_base::{Offset, SortedMap};
use ringlog_cluster::{ClusterState, PartitionEntry};
use ringlog_conf::address::join_host_port;
use ringlog_metrics::condition::{Condition, DirUsage};
use ringlog_metrics::dirs::LogDirs;
use ringlog_metrics::incidents::IncidentKind;
use ringlog_metrics::layout::{Broker, Cleanup, Layout, Partition, ReadProgress, Topic, TransactionalWriter};
use ringlog_shard_context::LISTED_MAX;
use ringlog_shard_partitions::reports;

/// A slice of the layout ends with the topic that brings it to this many partitions.
const LAYOUT_PARTITIONS: usize = 5000;

/// What the metadata says about the brokers, for their history.
#[derive(Debug)]
pub struct Standings {
    pub controller: Option<i32>,
    pub brokers: SortedMap<i32, BrokerStanding>,
}

#[derive(Clone, Copy, Debug)]
pub struct BrokerStanding {
    /// The ID of the broker's process.
    pub incarnation: [u8; 16],
    pub is_fenced: bool,
    pub is_stopping: bool,
}

impl Shard {
    /// What keeps this node from serving its partitions. Only the first shard knows all of it.
    #[must_use]
    pub fn service_conditions(&self) -> Vec<Condition> {
        let node = &self.0.node;
        if self.0.peers.is_own_port_closed() {
            return vec![Condition::PortClosed {
                broker: node.id().0,
                address: node.info().peer.to_string(),
            }];
        }
        let mut found = self.0.metadata.conditions();
        if node.conf().cluster.roles.broker
            && !found.iter().any(|it| matches!(it, Condition::NotRegistered { .. }))
        {
            found.extend(node.view().read().conditions_of(node.id()));
            found.extend((found.is_empty() && !node.has_started()).then_some(Condition::Starting));
            found
                .extend((node.has_started() && !self.0.peers.was_reached()).then_some(Condition::NotReached));
        }
        if node.is_draining() && !found.contains(&Condition::Stopping) {
            found.push(Condition::Stopping);
        }
        found
    }

    /// All conditions that this shard's parts know.
    #[must_use]
    pub fn conditions(&self) -> Vec<Condition> {
        let (parts, node, metrics) = (&self.0, &self.0.node, self.0.node.metrics());
        let mut found = Vec::new();
        if node.is_first() {
            found = self.service_conditions();
            found.extend(node.view().read().is_in_maintenance(node.id()).then_some(Condition::Maintenance));
            // A demoted broker may be unable to answer for itself.
            let view = node.view().read();
            for (id, _) in view.brokers().filter(|(id, broker)| *id != node.id() && broker.is_active()) {
                found.extend(view.demotion(id).map(|reason| Condition::Demoted { broker: id.0, reason }));
            }
            let voters: Vec<_> =
                node.conf().cluster.voters.iter().map(|voter| voter.id.to_string()).collect();
            found.push(Condition::Setting { name: "coordinator.voters".into(), value: voters.join(",") });
            found.extend(dir_conditions(&node.info().log_dirs, &|dir| view.is_cordoned(node.id(), dir)));
        }
        if parts.partitions.storage().health().lacks_room() {
            found.push(Condition::NoRoom { partitions: metrics.partitions_refusing_appends.get() });
        }
        let damage =
            [&metrics.damage_found_total, &metrics.journals_damaged_total, &metrics.incomplete_logs_total];
        found.extend(damage.iter().any(|count| count.get() > 0).then_some(Condition::DamageFound));
        for LogDamage { partition, is_damaged, lost } in
            parts.partitions.damaged_logs().into_iter().take(LISTED_MAX)
        {
            for range in lost.iter().take(LISTED_MAX) {
                found.push(Condition::RecordsLost {
                    partition: partition.clone(),
                    from: range.start,
                    upto: range.end,
                });
            }
            found.extend(is_damaged.then_some(Condition::LogDamaged { partition }));
        }
        found.extend(parts.partitions.storage_conditions());
        let logs = metrics.compaction_uncompactable.get();
        found.extend((logs > 0).then_some(Condition::CompactionStopped { logs }));
        found.extend(parts.peers.conditions());
        found.extend(parts.peers.observations());
        found.extend(reports::conditions(parts.partitions.replicas()));
        found.extend(parts.coordinators.conditions());
        found.extend(parts.mirrors.conditions());
        found.extend(parts.tiering.conditions());
        // A pause can last for minutes, but says nothing any more when the quotas are gone.
        let has_quotas = !node.view().read().quotas().is_empty();
        let incidents =
            node.incidents().into_iter().filter(|it| has_quotas || it.kind != IncidentKind::Throttled);
        found.extend(incidents.map(Condition::Incident));
        found
    }

    /// `None` while the node starts, because its metadata may be old then.
    #[must_use]
    pub fn standings(&self) -> Option<Standings> {
        let view = Some(self.0.node.view()).filter(|_| self.0.node.has_started())?;
        let mut brokers = SortedMap::new();
        for (id, entry) in view.read().brokers() {
            let (incarnation, is_fenced, is_stopping) =
                (entry.incarnation, entry.fenced, entry.shutting_down);
            brokers.insert(id.0, BrokerStanding { incarnation, is_fenced, is_stopping });
        }
        Some(Standings { controller: view.controller().map(|id| id.0), brokers })
    }

    /// The values in force of these settings, which must exist. A node that isn't a broker uses none of them.
    #[must_use]
    pub fn setting_conditions(&self, names: impl Iterator<Item = &'static str>) -> Vec<Condition> {
        let (node, view) = (&self.0.node, self.0.node.view().read());
        let settings = node.settings(&view);
        let setting =
            |name: &str| Condition::Setting { name: name.to_owned(), value: settings.value(name).to_owned() };
        names.filter(|_| node.conf().cluster.roles.broker).map(setting).collect()
    }

    /// The last write under a transactional ID, if it came through this shard.
    #[must_use]
    pub fn transactional_writer(&self, id: &str) -> Option<TransactionalWriter> {
        self.0.requests.habits().writer(self.0.node.now().mono_ms, id)
    }

    /// The offset at which a client has recently fetched a partition through this shard.
    #[must_use]
    pub fn fetch_offset(&self, client: &str, topic: &str, partition: i32) -> Option<Offset> {
        let node = &self.0.node;
        self.0.requests.fetch_offsets().get(node.world().mono(), client, node.view().find(topic, partition)?)
    }

    /// The client ID with the most connections to this shard, and their number.
    #[must_use]
    pub fn most_connected_client(&self) -> (String, usize) {
        self.0.requests.usage().most_connected()
    }

    /// The brokers, and one slice of the topics without the first `skip`.
    #[must_use]
    pub fn layout(&self, skip: usize) -> Layout {
        let node = &self.0.node;
        let view = node.view().read();
        let voters = node.view().voters(node.conf()).iter().map(|id| id.0).collect();
        let topics = topics(&view, node.settings(&view).value("log.cleanup.policy"), skip);
        let (cluster, brokers) = (node.cluster_id().to_owned(), brokers(&view));
        Layout { cluster, node: node.id().0, brokers, voters, topics }
    }

    /// The progress of at most `most` committed offsets of the groups on this shard, without the first `skip`.
    #[must_use]
    pub fn read_progress(&self, skip: usize, most: usize) -> Vec<ReadProgress> {
        self.0.coordinators.read_progress(skip, most)
    }
}

fn dir_conditions(dirs: &LogDirs, is_cordoned: &dyn Fn(&str) -> bool) -> Vec<Condition> {
    let mut found = Vec::new();
    for dir in dirs.all() {
        if let (total @ 1.., free @ 0..) = dir.space() {
            found.push(Condition::Disk {
                dir: dir.path().to_owned(),
                total_bytes: total.unsigned_abs(),
                free_bytes: free.unsigned_abs(),
            });
        }
        let usage = DirUsage {
            replicas: dir.sum(|it| it.replicas.get()),
            record_bytes: dir.sum(|it| it.record_bytes.get()),
            dead_bytes: dir.sum(|it| it.dead_bytes.get()),
            spare_bytes: dir.sum(|it| it.spare_bytes.get()),
            busy_percent: dir.max(|it| it.busy_percent.get()),
            written_bytes_per_second: dir.max(|it| it.written_bytes_per_second.get()),
            read_bytes_per_second: dir.max(|it| it.read_bytes_per_second.get()),
        };
        let (state, why) = (dir.state(), dir.failure().unwrap_or_default().to_owned());
        found.extend(dirs.are_several().then(|| Condition::LogDir {
            dir: dir.path().to_owned(),
            state,
            why,
            is_cordoned: is_cordoned(dir.path()),
            usage,
        }));
    }
    found
}

fn brokers(cluster: &ClusterState) -> Vec<Broker> {
    let mut brokers = Vec::new();
    for (id, entry) in cluster.brokers() {
        let addresses = entry.endpoints.iter().map(|it| join_host_port(&it.host, it.port)).collect();
        brokers.push(Broker { id: id.0, addresses, is_active: entry.is_active() });
    }
    brokers
}

fn topics(cluster: &ClusterState, default_policy: &str, skip: usize) -> Vec<Topic> {
    let (mut topics, mut count) = (Vec::new(), 0);
    for topic in cluster.topics().skip(skip) {
        let partitions = (0..).zip(&topic.partitions).map(|(index, entry)| partition(index, entry)).collect();
        let min_in_sync = cluster.min_insync_replicas(topic);
        let [policy, tiered, copy_disabled] =
            Cleanup::KEYS.map(|key| topic.configs.get(key).map(String::as_str));
        let cleanup = match cluster.read_only(topic.id) {
            Some(_) => Cleanup::Other,
            None => Cleanup::of([policy.or(Some(default_policy)), tiered, copy_disabled]),
        };
        let [retention_ms, retention_bytes] = ["retention.ms", "retention.bytes"]
            .map(|key| topic.configs.get(key).and_then(|it| it.parse::<u64>().ok()));
        topics.push(Topic {
            name: topic.name.to_string(),
            min_in_sync,
            partitions,
            cleanup,
            retention_ms,
            retention_bytes,
        });
        count += topic.partitions.len();
        if count >= LAYOUT_PARTITIONS {
            break;
        }
    }
    topics
}

fn partition(index: i32, entry: &PartitionEntry) -> Partition {
    let [replicas, in_sync, eligible, adding] = [&entry.replicas, &entry.isr, &entry.elr, &entry.adding]
        .map(|ids| ids.iter().map(|id| id.0).collect());
    let leader = entry.has_leader().then_some(entry.leader.0);
    Partition { index, leader, replicas, in_sync, eligible, adding, bytes: 0 }
}
