//! Lists users and ACLs, and adds and removes ACLs. JSON has the names of Kafka's protocol, such as `TOPIC` and `READ`.

use super::calls::{Cluster, Problem};
use super::changes::{is_preview, report, text};
use ringlog_admin::acls::{self, Acl, Pattern};
use ringlog_admin::{Outcome, users};
use ringlog_base::ErrorCode;
use ringlog_security::acl::{AclBinding, AclOperation, PatternType, Permission, ResourceType};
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
    let (is_enforced, acls) = match cluster.run(acls::list(None).catching())? {
        Err(refusal) if refusal.code == ErrorCode::SecurityDisabled.code() => (false, Vec::new()),
        acls => (true, acls?),
    };
    let acls = acls.iter().map(|Acl { principal, pattern, operation, permission, host }| {
        json!({
            "resource": RESOURCES(pattern.resource_type), "name": pattern.name,
            "pattern": PATTERNS(pattern.pattern_type), "principal": principal, "host": host,
            "operation": OPERATIONS(*operation), "permission": PERMISSIONS(*permission),
        })
    });
    Ok(json!({ "enforced": is_enforced, "acls": acls.collect::<Value>() }))
}

/// The users that have a password.
pub(crate) fn users(cluster: &Cluster<'_>) -> Result<Value, Problem> {
    let user = |(name, mechanisms)| json!({ "name": name, "mechanisms": mechanisms });
    Ok(json!({ "users": cluster.run(users::list())?.into_iter().map(user).collect::<Value>() }))
}

/// Reads an ACL from the fields that `list` returns, apart from the operation.
fn acl_in(body: &Value, operation: &Value) -> Result<Acl, Problem> {
    let acl = Acl {
        pattern: Pattern {
            resource_type: code(RESOURCES, &body["resource"])?,
            name: text(body, "name")?.into(),
            pattern_type: code(PATTERNS, &body["pattern"])?,
        },
        principal: text(body, "principal")?.into(),
        host: text(body, "host")?.into(),
        operation: code(OPERATIONS, operation)?,
        permission: code(PERMISSIONS, &body["permission"])?,
    };
    if let Some(resource) = ResourceType::from_code(acl.pattern.resource_type) {
        AclBinding::check_names(resource, &acl.pattern.name, &acl.principal).map_err(Problem::Request)?;
    }
    Ok(acl)
}

/// Says what an ACL means, such as "allow User:alice READ on the topic orders, from any host".
fn meaning(acl: &Acl) -> String {
    let words = |names: Names, code| names(code).unwrap_or_default().to_lowercase().replace('_', " ");
    let (kind, name) =
        (words(RESOURCES, acl.pattern.resource_type).replace(" id", " ID"), &*acl.pattern.name);
    let resource = if acl.pattern.resource_type == ResourceType::Cluster.code() {
        "the cluster".to_owned()
    } else if acl.pattern.pattern_type == PatternType::Prefixed.code() {
        format!("every {kind} that begins with {name}")
    } else if name == "*" {
        format!("every {kind}")
    } else {
        format!("the {kind} {name}")
    };
    let host = if &*acl.host == "*" { "any host" } else { &acl.host };
    let (permission, operation) = (words(PERMISSIONS, acl.permission), OPERATIONS(acl.operation));
    format!("{permission} {} {} on {resource}, from {host}", acl.principal, operation.unwrap_or_default())
}

/// Adds an ACL for each of `"operations"`. The other fields are those that `list` returns.
pub(crate) fn add(cluster: &Cluster<'_>, body: &Value) -> Result<Value, Problem> {
    let is_preview = is_preview(body)?;
    let operations = body["operations"].as_array().into_iter().flatten();
    let creations: Vec<_> = operations
        .map(|operation| {
            acl_in(body, operation)?
                .tidied()
                .map_err(|why| Problem::Request(format!("The ACL would match nothing: {why}.")))
        })
        .collect::<Result<_, _>>()?;
    let first = creations.first().ok_or_else(|| Problem::Request("Choose an operation.".to_owned()))?;
    let mut steps: Vec<String> =
        creations.iter().map(|acl| format!("Add the ACL: {}.", meaning(acl))).collect();
    if cluster.run(acls::list(Some(&first.pattern)))?.is_empty() {
        let step = "No ACL has this resource yet. Whoever uses it only because of allow.everyone.if.no.acl.found \
            loses access, the console too.";
        steps.push(step.to_owned());
    }
    if !is_preview {
        cluster.run(acls::add(&creations))?.into_iter().collect::<Outcome<()>>()?;
    }
    Ok(report(is_preview, &steps))
}

/// Removes exactly one ACL, which is given as `list` returns it.
pub(crate) fn remove(cluster: &Cluster<'_>, body: &Value) -> Result<Value, Problem> {
    let is_preview = is_preview(body)?;
    let acl = acl_in(body, &body["operation"])?;
    if !cluster.run(acls::list(Some(&acl.pattern)))?.contains(&acl) {
        return Err(Problem::Request("This ACL doesn't exist any more.".to_owned()));
    }
    let steps =
        [format!("Remove the ACL: {}.", meaning(&acl)), "Connected clients are affected at once.".to_owned()];
    if !is_preview {
        cluster.run(acls::remove(&[acl]))?.into_iter().collect::<Outcome<()>>()?;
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
