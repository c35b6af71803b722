//! Which of the source's ACLs a mirror copies.

use crate::{Findings, SourceView};
use ringlog_admin::acls::Acl;
use ringlog_base::plural;
use ringlog_cluster::ClusterState;
use ringlog_security::acl::{AclBinding, AclHost, AclOperation, PatternType, Permission, ResourceType};

/// The resources that applications use. Rights on the cluster would make the source's administrators administrators here.
const COPIED: [ResourceType; 3] = [ResourceType::Topic, ResourceType::Group, ResourceType::TransactionalId];

/// Converts the source's ACLs. `None` if one that denies access can't be converted, because the others would then allow
/// more than at the source.
pub fn convert(source: &[Acl], findings: &mut Findings) -> Option<Vec<AclBinding>> {
    let (mut acls, mut is_safe) = (Vec::new(), true);
    for acl in source {
        let resource = ResourceType::from_code(acl.pattern.resource_type).filter(|it| COPIED.contains(it));
        match resource.map(|resource| binding(resource, acl)) {
            None => findings.note(
                "ACLs",
                format!(
                    "only those of topics, groups and transactional IDs are copied, not \"{}\"",
                    acl.text()
                ),
            ),
            Some(Some(binding)) => acls.push(binding),
            Some(None) if acl.permission == Permission::Allow.code() => {
                findings.left_out(format!("ACL {}", acl.text()), "it isn't valid here");
            }
            Some(None) => {
                findings
                    .left_out("ACLs", format!("none is copied, because \"{}\" isn't valid here", acl.text()));
                is_safe = false;
            }
        }
    }
    is_safe.then_some(acls)
}

/// Whether a mirror may remove the `count` ACLs that its source no longer lists. A source that has lost its metadata lists
/// no ACL either, so it must still have every copied topic. One topic isn't enough, because clients create new topics in an
/// empty source, and the mirror copies them.
pub fn may_remove(
    cluster: &ClusterState,
    mirror: &str,
    source: &SourceView,
    count: usize,
    findings: &mut Findings,
) -> bool {
    let mut copies = cluster.topics_of_mirror(mirror).filter(|(_, it)| it.phase.follows_source());
    let Some((missing, _)) = copies.find(|(topic, _)| source.topic(&topic.name, topic.id).is_err()) else {
        return true;
    };
    let text = format!(
        "this cluster keeps {} that the source no longer has, because the source also lacks topic {} and may have lost its \
         metadata; if it hasn't, use `ringlog acl remove`",
        plural(count, "ACL"),
        missing.name
    );
    findings.error("revoked ACLs", text);
    false
}

fn binding(resource: ResourceType, acl: &Acl) -> Option<AclBinding> {
    AclBinding::check_names(resource, &acl.pattern.name, &acl.principal).ok()?;
    Some(AclBinding {
        resource,
        pattern: PatternType::from_code(acl.pattern.pattern_type)?,
        name: acl.pattern.name.as_str().into(),
        principal: acl.principal.as_str().into(),
        host: AclHost::parse(acl.host.as_str().into()).ok()?,
        operation: AclOperation::from_code(acl.operation)?,
        permission: Permission::from_code(acl.permission)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlog_admin::acls::Pattern;

    fn count(resource: ResourceType, permission: Permission, host: &str) -> Option<usize> {
        let pattern = Pattern {
            resource_type: resource.code(),
            name: "n".into(),
            pattern_type: PatternType::Literal.code(),
        };
        let (operation, permission) = (AclOperation::Read.code(), permission.code());
        let acl = Acl { principal: "User:a".into(), pattern, operation, permission, host: host.into() };
        convert(&[acl], &mut Findings::default()).map(|acls| acls.len())
    }

    #[test]
    fn copies_never_allow_more_than_the_source() {
        assert_eq!(count(ResourceType::Topic, Permission::Allow, "*"), Some(1));
        assert_eq!(count(ResourceType::Cluster, Permission::Allow, "*"), Some(0));
        assert_eq!(count(ResourceType::Topic, Permission::Allow, "10.0.0.0/99"), Some(0));
        assert_eq!(count(ResourceType::Topic, Permission::Deny, "10.0.0.0/99"), None);
    }
}
