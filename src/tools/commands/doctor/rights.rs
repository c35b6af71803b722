//! What the user may ask for (KIP-430). Brokers report refused requests, so `doctor` would cause findings if it simply
//! tried.

use crate::session::Session;
use ringlog_admin::{cluster, topics};
use ringlog_base::SortedMap;
use ringlog_security::acl::AclOperation;

/// The set of operations of a broker that doesn't tell them.
const UNKNOWN: i32 = i32::MIN;

/// Whether a set of operations has this operation, or is unknown.
pub(super) fn allows(operations: i32, operation: AclOperation) -> bool {
    operations == UNKNOWN || operation.is_in(operations)
}

/// The sets of operations that the user may perform.
pub(super) struct Rights {
    cluster: i32,
    topics: SortedMap<String, i32>,
}

impl Rights {
    /// Asks a broker. What the broker doesn't tell counts as allowed.
    pub(super) async fn ask(session: &mut Session, id: i32) -> Self {
        let Ok(described) = session.run(cluster::describe(false).at(id)).await else {
            return Rights { cluster: UNKNOWN, topics: SortedMap::new() };
        };
        let topics = session.run(topics::authorized_operations().at(id)).await.unwrap_or_default();
        Rights { cluster: described.cluster_authorized_operations, topics }
    }

    pub(super) fn on_cluster(&self, operation: AclOperation) -> bool {
        allows(self.cluster, operation)
    }

    pub(super) fn on_topic(&self, operation: AclOperation, topic: &str) -> bool {
        self.topics.get(topic).is_none_or(|operations| allows(*operations, operation))
    }
}
