//! How a client finds the leader of a partition. It asks any broker, and keeps a connection to each node. It asks again
//! when a node no longer leads or doesn't respond.

use super::Cluster;
use crate::client::{Client, METADATA};
use crate::workload::{SimPartition, topic_name};
use ringlog_base::SortedMap;
use ringlog_wire::generated::metadata_request::{MetadataRequest, MetadataRequestTopic};
use ringlog_wire::generated::metadata_response::{MetadataResponse, MetadataResponsePartition};
use std::rc::Rc;

/// One client's knowledge of the cluster.
pub(super) struct Router {
    cluster: Rc<Cluster>,
    leaders: SortedMap<SimPartition, i32>,
    /// The latest leader epochs that the client has learned.
    epochs: SortedMap<SimPartition, i32>,
    connections: SortedMap<i32, Rc<Client>>,
}

impl Router {
    pub(super) fn new(cluster: Rc<Cluster>) -> Self {
        Router { cluster, leaders: SortedMap::new(), epochs: SortedMap::new(), connections: SortedMap::new() }
    }

    /// Returns a connection to a node, if its process serves.
    pub(super) fn node(&mut self, id: i32) -> Option<Rc<Client>> {
        if let Some(client) = self.connections.get(&id) {
            return Some(client.clone());
        }
        let node = self.cluster.nodes.iter().find(|node| node.id() == id)?;
        let client = Rc::new(Client::for_cluster(&self.cluster.exec, node.connect()?));
        self.connections.insert(id, client.clone());
        Some(client)
    }

    /// Returns a connection to a random broker, if its process serves.
    pub(super) fn any(&mut self) -> Option<Rc<Client>> {
        let brokers = u64::try_from(self.cluster.layout.brokers).expect("some");
        let id = 1 + i32::try_from(self.cluster.exec.below(brokers)).expect("small");
        self.node(id)
    }

    /// Returns a connection to the partition's leader, if a broker knows it.
    pub(super) async fn leader(&mut self, place: SimPartition) -> Option<Rc<Client>> {
        let known = self.leaders.get(&place).copied();
        let id = match known {
            Some(id) => id,
            None => {
                let id = self.find_leader(place).await?;
                self.leaders.insert(place, id);
                id
            }
        };
        let client = self.node(id);
        if client.is_none() {
            self.leaders.remove(&place);
        }
        client
    }

    async fn find_leader(&mut self, place: SimPartition) -> Option<i32> {
        let client = self.any()?;
        let told = describe(&client, place.0).await;
        if told.is_none() {
            self.disconnect_all();
        }
        let partition = told?.into_iter().find(|partition| partition.partition_index == place.1)?;
        let epoch = self.epochs.entry(place).or_insert(-1);
        // A node that is cut off may report an outdated leader.
        let is_news = partition.leader_epoch >= *epoch;
        *epoch = partition.leader_epoch.max(*epoch);
        (is_news && partition.error_code == 0 && partition.leader_id >= 0).then_some(partition.leader_id)
    }

    /// The latest known leader epoch of a partition; -1 if none is known.
    pub(super) fn epoch(&self, place: SimPartition) -> i32 {
        self.epochs.get(&place).copied().unwrap_or(-1)
    }

    /// Forgets the leader of a partition. With `connection_too`, also closes the connection to it.
    pub(super) fn forget_leader(&mut self, place: SimPartition, connection_too: bool) {
        if let Some(id) = self.leaders.remove(&place)
            && connection_too
        {
            self.connections.remove(&id);
        }
    }

    /// Closes all connections.
    pub(super) fn disconnect_all(&mut self) {
        self.connections.clear();
    }
}

/// Returns the partitions of a topic as one node knows them. `None` if the node doesn't respond or doesn't know the
/// topic.
pub(super) async fn describe(client: &Client, topic: u32) -> Option<Vec<MetadataResponsePartition>> {
    let topic = metadata(client, topic).await?.topics.into_iter().next()?;
    (topic.error_code == 0).then_some(topic.partitions)
}

pub(super) async fn metadata(client: &Client, topic: u32) -> Option<MetadataResponse> {
    let name = Some(topic_name(topic).into());
    let request = MetadataRequest {
        topics: Some(vec![MetadataRequestTopic { name, ..MetadataRequestTopic::default() }]),
        allow_auto_topic_creation: false,
        ..MetadataRequest::default()
    };
    client.call(METADATA, &request).await
}
