//! Lists users and ACLs, and adds and removes ACLs. JSON has the names of Kafka's protocol, such as `TOPIC` and `READ`.

use super::calls::{Cluster, Problem, check};
use super::changes::{is_preview, report, text};
use ringlog_base::ErrorCode;
use ringlog_security::acl::{AclBinding, AclOperation, PatternType, Permission, ResourceType, describe_all};
use ringlog_wire::generated::create_acls_request::AclCreation;
use ringlog_wire::generated::delete_acls_request::DeleteAclsFilter;
use ringlog_wire::generated::{
    CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest, DescribeUserScramCredentialsRequest,
};
use serde_json::{Value, json};

/// Returns the name of a code.
type Names = fn(i8) -> Option<&'static str>;
const RESOURCES: Names = |code| ResourceType::from_code(code).map(ResourceType::name);
const PATTERNS: Names = |code| PatternType::from_code(code).map(PatternType::name);
const OPERATIONS: Names = |code| AclOperation::from_code(code).map(AclOperation::name);
const PERMISSIONS: Names = |code| Permission::from_code(code).map(Permission::name);

fn code(names: Names, name: &Value) -> Result<i8, Problem> {
    let found = (0..i8::MAX).find(|code| names(*code).is_some_and(|known| name == known));
    found.ok_or_else(|| Problem::Request(format!("An ACL can't have {name} in this place.")))
}

/// All ACLs. `enforced` is false if the cluster has no authorizer.
pub(crate) fn list(cluster: &Cluster<'_>) -> Result<Value, Problem> {
    let response = cluster.ask(&describe_all())?;
    let is_enforced = response.error_code != ErrorCode::SecurityDisabled.code();
    if is_enforced {
        check(response.error_code, response.error_message.as_deref())?;
    }
    let mut acls = Vec::new();
    for resource in &response.resources {
        acls.extend(resource.acls.iter().map(|acl| {
            json!({
                "resource": RESOURCES(resource.resource_type), "name": &*resource.resource_name,
                "pattern": PATTERNS(resource.pattern_type), "principal": &*acl.principal, "host": &*acl.host,
                "operation": OPERATIONS(acl.operation), "permission": PERMISSIONS(acl.permission_type),
            })
        }));
    }
    Ok(json!({ "enforced": is_enforced, "acls": acls }))
}

/// The users that have a password.
pub(crate) fn users(cluster: &Cluster<'_>) -> Result<Value, Problem> {
    let response = cluster.ask(&DescribeUserScramCredentialsRequest { users: None })?;
    check(response.error_code, response.error_message.as_deref())?;
    let users = response.results.iter().map(|user| {
        let name = |mechanism| if mechanism == 1 { "SCRAM-SHA-256" } else { "SCRAM-SHA-512" };
        let mechanisms: Value = user.credential_infos.iter().map(|info| name(info.mechanism)).collect();
        json!({ "name": &*user.user, "mechanisms": mechanisms })
    });
    Ok(json!({ "users": users.collect::<Value>() }))
}

/// Reads an ACL from the fields that `list` returns, apart from the operation.
fn acl_in(body: &Value, operation: &Value) -> Result<AclCreation, Problem> {
    let acl = AclCreation {
        resource_type: code(RESOURCES, &body["resource"])?,
        resource_name: text(body, "name")?.into(),
        resource_pattern_type: code(PATTERNS, &body["pattern"])?,
        principal: text(body, "principal")?.into(),
        host: text(body, "host")?.into(),
        operation: code(OPERATIONS, operation)?,
        permission_type: code(PERMISSIONS, &body["permission"])?,
    };
    if let Some(resource) = ResourceType::from_code(acl.resource_type) {
        AclBinding::check_names(resource, &acl.resource_name, &acl.principal).map_err(Problem::Request)?;
    }
    Ok(acl)
}

/// Says what an ACL means, such as "allow User:alice READ on the topic orders, from any host".
fn meaning(acl: &AclCreation) -> String {
    let words = |names: Names, code| names(code).unwrap_or_default().to_lowercase().replace('_', " ");
    let (kind, name) = (words(RESOURCES, acl.resource_type).replace(" id", " ID"), &*acl.resource_name);
    let resource = if acl.resource_type == ResourceType::Cluster.code() {
        "the cluster".to_owned()
    } else if acl.resource_pattern_type == PatternType::Prefixed.code() {
        format!("every {kind} that begins with {name}")
    } else if name == "*" {
        format!("every {kind}")
    } else {
        format!("the {kind} {name}")
    };
    let host = if &*acl.host == "*" { "any host" } else { &acl.host };
    let (permission, operation) = (words(PERMISSIONS, acl.permission_type), OPERATIONS(acl.operation));
    format!("{permission} {} {} on {resource}, from {host}", acl.principal, operation.unwrap_or_default())
}

/// Whether the cluster has this ACL, and whether it has any for the same resource pattern.
fn look_up(cluster: &Cluster<'_>, acl: &AclCreation) -> Result<(bool, bool), Problem> {
    let response = cluster.ask(&DescribeAclsRequest {
        resource_type_filter: acl.resource_type,
        resource_name_filter: Some(acl.resource_name.clone()),
        pattern_type_filter: acl.resource_pattern_type,
        ..describe_all()
    })?;
    check(response.error_code, response.error_message.as_deref())?;
    let wanted = (&acl.principal, &acl.host, acl.operation, acl.permission_type);
    let mut all = response.resources.iter().flat_map(|resource| &resource.acls);
    let exists = all.any(|it| (&it.principal, &it.host, it.operation, it.permission_type) == wanted);
    Ok((exists, !response.resources.is_empty()))
}

/// Adds an ACL for each of `"operations"`. The other fields are those that `list` returns.
pub(crate) fn add(cluster: &Cluster<'_>, body: &Value) -> Result<Value, Problem> {
    let is_preview = is_preview(body)?;
    let operations = body["operations"].as_array().into_iter().flatten();
    let creations: Vec<_> = operations.map(|operation| acl_in(body, operation)).collect::<Result<_, _>>()?;
    let first = creations.first().ok_or_else(|| Problem::Request("Choose an operation.".to_owned()))?;
    let mut steps: Vec<String> =
        creations.iter().map(|acl| format!("Add the ACL: {}.", meaning(acl))).collect();
    let (_, has_others) = look_up(cluster, first)?;
    if !has_others {
        let step = "No ACL has this resource yet. Whoever uses it only because of allow.everyone.if.no.acl.found \
            loses access, the console too.";
        steps.push(step.to_owned());
    }
    if !is_preview {
        for result in cluster.ask(&CreateAclsRequest { creations })?.results {
            check(result.error_code, result.error_message.as_deref())?;
        }
    }
    Ok(report(is_preview, &steps))
}

/// Removes exactly one ACL, which is given as `list` returns it.
pub(crate) fn remove(cluster: &Cluster<'_>, body: &Value) -> Result<Value, Problem> {
    let is_preview = is_preview(body)?;
    let acl = acl_in(body, &body["operation"])?;
    let (exists, _) = look_up(cluster, &acl)?;
    if !exists {
        return Err(Problem::Request("This ACL doesn't exist any more.".to_owned()));
    }
    let steps =
        [format!("Remove the ACL: {}.", meaning(&acl)), "Connected clients are affected at once.".to_owned()];
    if !is_preview {
        let filter = DeleteAclsFilter {
            resource_type_filter: acl.resource_type,
            resource_name_filter: Some(acl.resource_name),
            pattern_type_filter: acl.resource_pattern_type,
            principal_filter: Some(acl.principal),
            host_filter: Some(acl.host),
            operation: acl.operation,
            permission_type: acl.permission_type,
        };
        for result in cluster.ask(&DeleteAclsRequest { filters: vec![filter] })?.filter_results {
            check(result.error_code, result.error_message.as_deref())?;
            result
                .matching_acls
                .iter()
                .try_for_each(|it| check(it.error_code, it.error_message.as_deref()))?;
        }
    }
    Ok(report(is_preview, &steps))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_acl_is_put_into_words_and_never_becomes_a_wider_filter() {
        let read = |changed: &[(&str, &str)]| {
            let mut body = json!({
                "resource": "TOPIC", "name": "orders", "pattern": "LITERAL", "principal": "User:alice", "host": "*",
                "operation": "READ", "permission": "ALLOW",
            });
            changed.iter().for_each(|(field, value)| body[*field] = json!(value));
            acl_in(&body, &body["operation"]).ok().map(|acl| meaning(&acl))
        };
        assert_eq!(read(&[]).unwrap(), "allow User:alice READ on the topic orders, from any host");
        assert!(read(&[("name", "*")]).unwrap().contains("on every topic,"));
        assert!(read(&[("name", "*"), ("pattern", "PREFIXED")]).unwrap().contains("that begins with *,"));
        for wrong in [("operation", "ANY"), ("pattern", "MATCH"), ("name", ""), ("principal", "alice")] {
            assert_eq!(read(&[wrong]), None, "{wrong:?}");
        }
    }
}
