//! What the user may ask for (KIP-430). Brokers report refused requests, so `doctor` would cause findings if it simply
//! tried.

use crate::session::Session;
use ringlog_client::{BrokerConnection, ClientError, api};
use ringlog_security::acl::AclOperation;
use ringlog_wire::generated::{
    DescribeClusterRequest, DescribeClusterResponse, MetadataRequest, MetadataResponse,
};
use std::collections::BTreeMap;

/// The set of operations of a broker that doesn't tell them.
const UNKNOWN: i32 = i32::MIN;

/// Whether a set of operations has this operation, or is unknown.
pub(super) fn allows(operations: i32, operation: AclOperation) -> bool {
    operations == UNKNOWN || operations & (1 << operation.code()) != 0
}

/// Requests the cluster's ID, and the operations that the user may perform on the cluster.
pub(super) async fn describe_cluster(
    broker: &mut BrokerConnection,
) -> Result<DescribeClusterResponse, ClientError> {
    let request =
        DescribeClusterRequest { include_cluster_authorized_operations: true, ..Default::default() };
    broker.call(api::DESCRIBE_CLUSTER, &request).await
}

/// The sets of operations that the user may perform.
pub(super) struct Rights {
    cluster: i32,
    topics: BTreeMap<String, i32>,
}

impl Rights {
    /// Asks a broker. What the broker doesn't tell counts as allowed.
    pub(super) async fn ask(session: &mut Session, id: i32) -> Self {
        let mut rights = Rights { cluster: UNKNOWN, topics: BTreeMap::new() };
        let Ok(broker) = session.broker(id).await else { return rights };
        let Ok(cluster) = describe_cluster(broker).await else { return rights };
        rights.cluster = cluster.cluster_authorized_operations;
        let request =
            MetadataRequest { topics: None, include_topic_authorized_operations: true, ..Default::default() };
        if let Ok(answer) = broker.call::<MetadataResponse>(api::METADATA, &request).await {
            let topics = answer.topics.iter();
            rights.topics.extend(
                topics.filter_map(|it| Some((it.name.as_ref()?.to_string(), it.topic_authorized_operations))),
            );
        }
        rights
    }

    pub(super) fn on_cluster(&self, operation: AclOperation) -> bool {
        allows(self.cluster, operation)
    }

    pub(super) fn on_topic(&self, operation: AclOperation, topic: &str) -> bool {
        self.topics.get(topic).is_none_or(|operations| allows(*operations, operation))
    }
}
