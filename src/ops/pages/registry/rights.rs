//! What a user may do with subjects. The ACLs of topics and of the cluster decide, so that Kafka's tools can manage them.

use ringlog_cluster::ClusterState;
use ringlog_registry::{Name, topic_of};
use ringlog_rest::{Access, Rights};
use ringlog_security::acl::{AclOperation, Authorizer, CLUSTER_NAME, ResourceType};

pub(super) struct UserRights<'a> {
    pub(super) cluster: &'a ClusterState,
    /// `None` if the broker applies no ACLs.
    pub(super) authorizer: Option<Authorizer<'a>>,
}

impl Rights for UserRights<'_> {
    fn allows(&self, access: Access, scope: &str) -> bool {
        let Some(authorizer) = &self.authorizer else { return true };
        let topic = topic_of(scope);
        let operation = match access {
            Access::Read => AclOperation::Describe,
            // The cluster has neither Write nor Delete.
            Access::Register if !topic.is_empty() => AclOperation::Write,
            Access::Delete if !topic.is_empty() => AclOperation::Delete,
            _ => AclOperation::AlterConfigs,
        };
        if topic.is_empty() {
            authorizer.allows(operation, ResourceType::Cluster, CLUSTER_NAME)
        } else {
            authorizer.allows(operation, ResourceType::Topic, topic)
        }
    }

    fn subject_prefix(&self, topic: &str) -> Option<Name> {
        self.cluster.topic(topic)?.subject_prefix()
    }
}
