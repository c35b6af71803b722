//! A single ACL, and filters that select ACLs.

use super::host::AclHost;
use super::index::AclRule;
use super::types::{AclOperation, PatternType, Permission, ResourceType};
use ringlog_wire::Str;
use std::fmt;

/// The name of the only resource of the type CLUSTER.
pub const CLUSTER_NAME: &str = "kafka-cluster";

/// The wildcard resource name, with which a literal ACL applies to all resources of its type.
pub(super) const ALL_NAMES: &str = "*";

/// The wildcard principal, with which an ACL applies to all users.
pub(super) const ALL_CLIENTS: &str = "User:*";

/// An ACL. Apache Kafka's protocol calls it a binding: it binds an entry (who, from where, what) to resources.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AclBinding {
    pub resource: ResourceType,
    pub pattern: PatternType,
    /// The name of the resource, or a prefix of the name.
    pub name: Str,
    /// `TYPE:NAME`, such as `User:alice`. All clients have the type `User`.
    pub principal: Str,
    pub host: AclHost,
    pub operation: AclOperation,
    pub permission: Permission,
}

impl AclBinding {
    /// Validates the resource name and the principal of an ACL.
    ///
    /// # Errors
    /// The same message as in Kafka.
    pub fn check_names(resource: ResourceType, name: &str, principal: &str) -> Result<(), String> {
        if resource == ResourceType::Cluster && name != CLUSTER_NAME {
            return Err(format!("The only valid name for the CLUSTER resource is {CLUSTER_NAME}"));
        }
        if name.is_empty() {
            return Err("Invalid empty resource name".to_owned());
        }
        if !principal.contains(':') {
            return Err(format!(
                "Could not parse principal from `{principal}` (no colon is present separating the principal type from \
                 the principal name)"
            ));
        }
        Ok(())
    }
}

/// The words of `ringlog acl list`.
impl fmt::Display for AclBinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AclBinding { name, principal, host, .. } = self;
        let [permission, operation, resource, pattern] =
            [self.permission.name(), self.operation.name(), self.resource.name(), self.pattern.name()]
                .map(|it| it.to_lowercase().replace('_', "-"));
        write!(f, "{permission} {principal} at {} to {operation} {resource} {name} ({pattern})", host.text())
    }
}

/// Which patterns a filter selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum PatternFilter {
    /// Selects all patterns that have the filter's name.
    #[default]
    Any,
    /// Selects all patterns that apply to the resource with the filter's name.
    Match,
    /// Selects the patterns of one type that have the filter's name.
    Only(PatternType),
}

impl PatternFilter {
    /// The filter with this code in Kafka's protocol. `None` for an unknown code.
    #[must_use]
    pub const fn from_code(code: i8) -> Option<Self> {
        match (code, PatternType::from_code(code)) {
            (1, _) => Some(PatternFilter::Any),
            (2, _) => Some(PatternFilter::Match),
            (_, Some(pattern)) => Some(PatternFilter::Only(pattern)),
            (_, None) => None,
        }
    }

    #[must_use]
    pub const fn code(self) -> i8 {
        match self {
            PatternFilter::Any => 1,
            PatternFilter::Match => 2,
            PatternFilter::Only(pattern) => pattern.code(),
        }
    }
}

/// Selects ACLs. A field that is `None` matches any value, so the default filter selects all ACLs.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct AclFilter {
    pub resource: Option<ResourceType>,
    pub pattern: PatternFilter,
    pub name: Option<Str>,
    pub principal: Option<Str>,
    /// The host is compared as text, so a range selects only the ACLs with the same range.
    pub host: Option<Str>,
    pub operation: Option<AclOperation>,
    pub permission: Option<Permission>,
}

impl AclFilter {
    pub(super) fn selects_rule(&self, rule: &AclRule) -> bool {
        self.host.as_ref().is_none_or(|host| host == rule.host.text())
            && self.operation.is_none_or(|operation| operation == rule.operation)
            && self.permission.is_none_or(|permission| permission == rule.permission)
    }

    pub(super) fn selects_pattern(&self, pattern: PatternType, named: &Str) -> bool {
        if matches!(self.pattern, PatternFilter::Only(only) if only != pattern) {
            return false;
        }
        let Some(name) = &self.name else { return true };
        match (self.pattern, pattern) {
            (PatternFilter::Match, PatternType::Literal) => named == name || *named == ALL_NAMES,
            (PatternFilter::Match, PatternType::Prefixed) => name.starts_with(named.as_str()),
            _ => named == name,
        }
    }
}
