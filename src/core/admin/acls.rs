//! Lists, adds and removes ACLs (KIP-140, KIP-290).

use super::{Operation, Outcome, Recipient, api};
use ringlog_security::acl::AclHost;
use ringlog_security::acl::{AclOperation, PatternType, Permission, ResourceType};
use ringlog_wire::generated::create_acls_request::AclCreation;
use ringlog_wire::generated::delete_acls_request::DeleteAclsFilter;
use ringlog_wire::generated::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse, DescribeAclsRequest,
    DescribeAclsResponse,
};

/// The code that matches every value in a filter.
const ANY: i8 = 1;

/// One ACL, with the protocol's codes. A newer broker may use codes that this program doesn't know.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Acl {
    pub principal: String,
    pub pattern: Pattern,
    pub operation: i8,
    pub permission: i8,
    pub host: String,
}

/// The resources to which an ACL applies.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pattern {
    pub resource_type: i8,
    pub name: String,
    pub pattern_type: i8,
}

impl Acl {
    /// Trims a new ACL that a person has typed. Brokers take ACLs that match nothing, as Apache Kafka does.
    ///
    /// # Errors
    /// The ACL can never match.
    pub fn tidied(mut self) -> Result<Self, String> {
        let (kind, user) =
            self.principal.split_once(':').map_or(("", ""), |(kind, user)| (kind.trim(), user.trim()));
        let Some(kind) =
            ["User", "Console"].into_iter().find(|it| it.eq_ignore_ascii_case(kind) && !user.is_empty())
        else {
            return Err(format!("no client is {}; write User:NAME", self.principal));
        };
        self.principal = format!("{kind}:{}", user.strip_prefix("User:").unwrap_or(user).trim());
        (self.host, self.pattern.name) = (self.host.trim().to_owned(), self.pattern.name.trim().to_owned());
        if !AclHost::parse(self.host.as_str().into())?.can_match() {
            return Err(format!("the host must be an IP address, a range or *, not {}", self.host));
        }
        let (name, is_topic) = (&self.pattern.name, self.pattern.resource_type == ResourceType::Topic.code());
        if name == "*" && self.pattern.pattern_type == PatternType::Literal.code() {
            return Ok(self);
        }
        if name.ends_with('*') {
            return Err(format!("{name} is no pattern; use a prefix without the *"));
        }
        if is_topic && name.contains(|it: char| !it.is_ascii_alphanumeric() && !"._-".contains(it)) {
            return Err(format!("no topic can have the name {name}"));
        }
        Ok(self)
    }

    /// The principal, permission, operation, resource type, resource name, pattern type and host.
    #[must_use]
    pub fn words(&self) -> [String; 7] {
        let word = |name: Option<&str>| name.unwrap_or("unknown").to_lowercase().replace('_', "-");
        [
            self.principal.clone(),
            word(Permission::from_code(self.permission).map(Permission::name)),
            word(AclOperation::from_code(self.operation).map(AclOperation::name)),
            word(ResourceType::from_code(self.pattern.resource_type).map(ResourceType::name)),
            self.pattern.name.clone(),
            word(PatternType::from_code(self.pattern.pattern_type).map(PatternType::name)),
            self.host.clone(),
        ]
    }

    #[must_use]
    pub fn text(&self) -> String {
        let [principal, permission, operation, resource, name, pattern, host] = self.words();
        format!("{permission} {principal} at {host} to {operation} {resource} {name} ({pattern})")
    }
}

/// The code of an operation, a permission or a type. `word` is written as `Acl::words` or Kafka's tools write it.
pub fn code_of<T>(word: &str, from_code: fn(i8) -> Option<T>, name: fn(T) -> &'static str) -> Option<i8> {
    let letters = |text: &'_ str| text.replace(['-', '_'], "");
    let word = letters(word);
    (0..=i8::MAX)
        .find(|code| from_code(*code).is_some_and(|it| letters(name(it)).eq_ignore_ascii_case(&word)))
}

/// The ACLs that have exactly this pattern or, with `None`, all ACLs.
pub fn list(pattern: Option<&Pattern>) -> Operation<Vec<Acl>> {
    let request = DescribeAclsRequest {
        resource_type_filter: pattern.map_or(ANY, |it| it.resource_type),
        resource_name_filter: pattern.map(|it| it.name.as_str().into()),
        pattern_type_filter: pattern.map_or(ANY, |it| it.pattern_type),
        principal_filter: None,
        host_filter: None,
        operation: ANY,
        permission_type: ANY,
    };
    Operation::new(api::DESCRIBE_ACLS, Recipient::Controller, request, |it: DescribeAclsResponse, reply| {
        reply.check("the ACLs", it.error_code, it.error_message.as_ref())?;
        let mut acls = Vec::new();
        for resource in &it.resources {
            let (resource_type, pattern_type) = (resource.resource_type, resource.pattern_type);
            acls.extend(resource.acls.iter().map(|acl| Acl {
                principal: acl.principal.to_string(),
                pattern: Pattern { resource_type, name: resource.resource_name.to_string(), pattern_type },
                operation: acl.operation,
                permission: acl.permission_type,
                host: acl.host.to_string(),
            }));
        }
        Ok(acls)
    })
}

fn subjects(acls: &[Acl]) -> Vec<String> {
    acls.iter().map(|acl| format!("\"{}\"", acl.text())).collect()
}

/// Adds ACLs. The outcomes are in the same order.
pub fn add(acls: &[Acl]) -> Operation<Vec<Outcome<()>>> {
    let creation = |acl: &Acl| AclCreation {
        resource_type: acl.pattern.resource_type,
        resource_name: acl.pattern.name.as_str().into(),
        resource_pattern_type: acl.pattern.pattern_type,
        principal: acl.principal.as_str().into(),
        host: acl.host.as_str().into(),
        operation: acl.operation,
        permission_type: acl.permission,
    };
    let (request, subjects) =
        (CreateAclsRequest { creations: acls.iter().map(creation).collect() }, subjects(acls));
    Operation::new(api::CREATE_ACLS, Recipient::Controller, request, move |it: CreateAclsResponse, reply| {
        let results = subjects.iter().zip(&it.results);
        Ok(results.map(|(acl, it)| reply.check(acl, it.error_code, it.error_message.as_ref())).collect())
    })
}

/// Removes exactly these ACLs, and no ACL that was added since the user saw them. The outcomes are in the same order.
pub fn remove(acls: &[Acl]) -> Operation<Vec<Outcome<()>>> {
    let filter = |acl: &Acl| DeleteAclsFilter {
        resource_type_filter: acl.pattern.resource_type,
        resource_name_filter: Some(acl.pattern.name.as_str().into()),
        pattern_type_filter: acl.pattern.pattern_type,
        principal_filter: Some(acl.principal.as_str().into()),
        host_filter: Some(acl.host.as_str().into()),
        operation: acl.operation,
        permission_type: acl.permission,
    };
    let (request, subjects) =
        (DeleteAclsRequest { filters: acls.iter().map(filter).collect() }, subjects(acls));
    Operation::new(api::DELETE_ACLS, Recipient::Controller, request, move |it: DeleteAclsResponse, reply| {
        let outcomes = subjects.iter().zip(&it.filter_results).map(|(acl, result)| {
            reply.check(acl, result.error_code, result.error_message.as_ref())?;
            result
                .matching_acls
                .iter()
                .try_for_each(|it| reply.check(acl, it.error_code, it.error_message.as_ref()))
        });
        Ok(outcomes.collect())
    })
}
