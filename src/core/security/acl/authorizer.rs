//! Decides what a client may do, by the rules of Apache Kafka's `StandardAuthorizer`.

use super::binding::{ALL_CLIENTS, CLUSTER_NAME};
use super::index::{AclIndex, AclRule, AclRules, Patterns, TypeAcls};
use super::types::{AclOperation, PatternType, Permission, ResourceType};
use crate::Principal;
use ringlog_conf::AuthorizerSettings;

/// Authorizes the operations of one client.
#[derive(Clone, Copy, Debug)]
pub struct Authorizer<'a> {
    pub settings: &'a AuthorizerSettings,
    pub acls: &'a AclIndex,
    pub principal: &'a Principal,
    /// The client's address, without the port.
    pub host: &'a str,
}

impl Authorizer<'_> {
    /// Whether the client may perform an operation on a resource. A superuser may do everything. For other users, an
    /// ACL that denies the operation outweighs all ACLs that allow it.
    #[must_use]
    pub fn allows(&self, operation: AclOperation, resource: ResourceType, name: &str) -> bool {
        if self.settings.super_users.iter().any(|user| user == self.principal.as_str()) {
            return true;
        }
        let Some(acls) = self.acls.of_type(resource) else { return self.settings.allow_without_acls };
        let mut is_allowed = false;
        let rules = self.patterns(acls).flat_map(|patterns| patterns.matching(name)).flatten();
        for rule in rules.filter(|rule| rule.covers(operation) && rule.host.matches(self.host)) {
            match rule.permission {
                Permission::Deny => return false,
                Permission::Allow => is_allowed = true,
            }
        }
        is_allowed || self.settings.allow_without_acls && acls.numbers.matching(name).next().is_none()
    }

    /// Whether the client may change ACLs, and so could give itself any right.
    #[must_use]
    pub fn is_administrator(&self) -> bool {
        self.allows(AclOperation::Alter, ResourceType::Cluster, CLUSTER_NAME)
    }

    /// Whether the client may perform an operation on at least one resource of a type, whether or not that exists. The
    /// rules are those of `Authorizer.authorizeByResourceType` in Apache Kafka.
    #[must_use]
    pub fn allows_any(&self, operation: AclOperation, resource: ResourceType) -> bool {
        // Like Kafka, first check a dummy resource named "hardcode". That covers superusers, and resources without
        // ACLs.
        if self.allows(operation, resource, "hardcode") {
            return true;
        }
        let Some(acls) = self.acls.of_type(resource) else { return false };
        let says = |permission: Permission, rules: &AclRules| {
            let mut rules = rules.iter().filter(|rule| rule.permission == permission);
            rules.any(|rule| rule.names(operation) && rule.host.matches(self.host))
        };
        let denies = |rules: &AclRules| says(Permission::Deny, rules);
        for permission in [Permission::Deny, Permission::Allow] {
            if self.patterns(acls).filter_map(Patterns::all_names).any(|rules| says(permission, rules)) {
                return permission == Permission::Allow;
            }
        }
        let is_denied = |pattern: PatternType, name: &str| {
            self.patterns(acls).any(|patterns| {
                let same = patterns.literal(name).filter(|_| pattern == PatternType::Literal);
                same.into_iter().chain(patterns.prefixes(name)).any(denies)
            })
        };
        let mut all = self.patterns(acls).flat_map(Patterns::iter);
        all.any(|(pattern, name, rules)| says(Permission::Allow, rules) && !is_denied(pattern, name))
    }

    /// Whether the client may perform an operation on every resource of a type, whatever its name.
    pub(super) fn allows_all(&self, operation: AclOperation, resource: ResourceType) -> bool {
        let Some(acls) = self.acls.of_type(resource) else { return self.allows(operation, resource, "*") };
        let says = |permission: Permission, rules: &AclRules| {
            rules
                .iter()
                .any(|it| it.permission == permission && it.covers(operation) && it.host.matches(self.host))
        };
        self.patterns(acls).filter_map(Patterns::all_names).any(|rules| says(Permission::Allow, rules))
            && !self
                .patterns(acls)
                .flat_map(Patterns::iter)
                .any(|(_, _, rules)| says(Permission::Deny, rules))
    }

    /// The ACLs for this client's principal, plus those for `User:*` if the principal's type is `User`. The web console
    /// without a login has another type.
    fn patterns<'a>(&self, acls: &'a TypeAcls) -> impl Iterator<Item = &'a Patterns<AclRules>> {
        let wildcard = self.principal.is_user().then_some(ALL_CLIENTS);
        std::iter::once(self.principal.as_str())
            .chain(wildcard)
            .filter_map(|principal| acls.by_principal.get(principal))
    }
}

impl AclRule {
    fn names(&self, operation: AclOperation) -> bool {
        self.operation == AclOperation::All || self.operation == operation
    }

    /// Whether the rule applies to an operation: it names the operation, or allows another operation that implies it.
    fn covers(&self, operation: AclOperation) -> bool {
        self.names(operation) || self.permission == Permission::Allow && self.operation.implies(operation)
    }
}
