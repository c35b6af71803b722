//! What users may see.

use super::{AclFilter, AclIndex, AclOperation, Authorizer, CLUSTER_NAME, PatternFilter, ResourceType};
use crate::Principal;
use ringlog_conf::AuthorizerSettings;
use std::sync::Arc;

#[derive(Debug, PartialEq, Eq)]
struct Rights {
    settings: AuthorizerSettings,
    acls: AclIndex,
    principal: Principal,
    host: String,
}

/// What one user may see. It owns a copy of the ACLs, so other threads can use it to build pages. The default sees
/// everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sight(Option<Arc<Rights>>);

impl Sight {
    /// Administrators see everything, because they could give themselves any right.
    #[must_use]
    pub fn of(user: &Authorizer<'_>) -> Self {
        let Authorizer { settings, acls: all, principal, host } = *user;
        let describes_cluster = || user.allows(AclOperation::Describe, ResourceType::Cluster, CLUSTER_NAME);
        let named = [ResourceType::Topic, ResourceType::Group, ResourceType::TransactionalId];
        let describes_all = || named.into_iter().all(|it| user.allows_all(AclOperation::Describe, it));
        if user.is_administrator() || describes_cluster() && describes_all() {
            return Sight::default();
        }
        // With `allow_without_acls`, another user's ACL closes a resource to this user, so all ACLs are needed.
        let principals = if settings.allow_without_acls {
            vec![None]
        } else {
            vec![Some(principal.as_str()), Some("User:*")]
        };
        let mut acls = AclIndex::default();
        for principal in principals {
            let filter = AclFilter { principal: principal.map(Into::into), ..AclFilter::default() };
            all.select(&filter).for_each(|acl| _ = acls.insert(&acl));
        }
        Sight(Some(Arc::new(Rights {
            settings: settings.clone(),
            acls,
            principal: principal.clone(),
            host: host.to_owned(),
        })))
    }

    #[must_use]
    pub fn has_everything(&self) -> bool {
        self.0.is_none()
    }

    #[must_use]
    pub fn has_cluster(&self) -> bool {
        self.has(ResourceType::Cluster, CLUSTER_NAME)
    }

    #[must_use]
    pub fn has_topic(&self, name: &str) -> bool {
        self.has(ResourceType::Topic, name)
    }

    #[must_use]
    pub fn has_group(&self, name: &str) -> bool {
        self.has(ResourceType::Group, name)
    }

    fn has(&self, resource: ResourceType, name: &str) -> bool {
        self.0.as_deref().is_none_or(|Rights { settings, acls, principal, host }| {
            Authorizer { settings, acls, principal, host }.allows(AclOperation::Describe, resource, name)
        })
    }
}

impl AclIndex {
    /// A principal that may read the topic `copy`, but not the topic `original`.
    #[must_use]
    pub fn gains_by_copy(
        &self,
        settings: &AuthorizerSettings,
        original: &str,
        copy: &str,
    ) -> Option<Principal> {
        let filter = AclFilter {
            resource: Some(ResourceType::Topic),
            pattern: PatternFilter::Match,
            name: Some(copy.into()),
            ..AclFilter::default()
        };
        let named = self.select(&filter).map(|acl| (acl.principal, acl.host.text().clone()));
        named.chain([("User:*".into(), "*".into())]).find_map(|(name, hosts)| {
            // The first address of a range stands for all.
            let (principal, host) = (Principal::from_text(name), hosts.split('/').next().unwrap_or_default());
            let reads = |topic| {
                Authorizer { settings, acls: self, principal: &principal, host }.allows(
                    AclOperation::Read,
                    ResourceType::Topic,
                    topic,
                )
            };
            (reads(copy) && !reads(original)).then_some(principal)
        })
    }
}
