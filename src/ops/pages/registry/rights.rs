//! What a user may do with subjects. The ACLs of topics and of the cluster decide, so that Kafka's tools can manage them.

use ringlog_registry::topic_of;
use ringlog_rest::{Access, Rights};
use ringlog_security::acl::{AclOperation, Authorizer, CLUSTER_NAME, ResourceType};

/// `None` if the broker applies no ACLs.
pub(super) struct UserRights<'a>(pub(super) Option<Authorizer<'a>>);

impl Rights for UserRights<'_> {
    fn allows(&self, access: Access, scope: &str) -> bool {
        let Some(authorizer) = &self.0 else { return true };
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
}
