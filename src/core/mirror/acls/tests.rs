use super::*;
use ringlog_admin::acls::Pattern;
use ringlog_cluster::MirrorRules;

fn count(resource: ResourceType, permission: Permission, user: &str, host: &str) -> Option<usize> {
    let pattern = Pattern {
        resource_type: resource.code(),
        name: "n".into(),
        pattern_type: PatternType::Literal.code(),
    };
    let (operation, permission) = (AclOperation::Read.code(), permission.code());
    let acl = Acl { principal: user.into(), pattern, operation, permission, host: host.into() };
    convert(&[acl], &mut Findings::default()).map(|acls| acls.len())
}

#[test]
fn copies_never_allow_more_than_the_source() {
    assert_eq!(count(ResourceType::Topic, Permission::Allow, "User:a", "*"), Some(1));
    assert_eq!(count(ResourceType::Topic, Permission::Allow, "Console:local", "*"), Some(0));
    assert_eq!(count(ResourceType::Cluster, Permission::Allow, "User:a", "*"), Some(0));
    assert_eq!(count(ResourceType::Topic, Permission::Allow, "User:a", "10.0.0.0/99"), Some(0));
    assert_eq!(count(ResourceType::Topic, Permission::Deny, "User:a", "10.0.0.0/99"), None);
}

/// Words such as `+t:orders` or `-g:shop*`: allow or deny, the kind of resource, and a name or a prefix.
fn acls(words: &str) -> SortedSet<AclBinding> {
    let acl = |word: &str| {
        let prefix = word[3..].strip_suffix('*').filter(|it| !it.is_empty());
        AclBinding {
            resource: COPIED["tgx".find(&word[1..2]).unwrap()],
            pattern: if prefix.is_some() { PatternType::Prefixed } else { PatternType::Literal },
            name: prefix.unwrap_or(&word[3..]).into(),
            principal: "User:a".into(),
            host: AclHost::parse("*".into()).unwrap(),
            operation: AclOperation::Read,
            permission: if word.starts_with('+') { Permission::Allow } else { Permission::Deny },
        }
    };
    words.split_whitespace().map(acl).collect()
}

fn topics(names: &str) -> SortedSet<Names> {
    names.split_whitespace().map(|it| Names::exactly(ResourceType::Topic, &it.into())).collect()
}

fn copying(copies: &str, foreign: &str) -> LocalAcls {
    LocalAcls { copies: topics(copies), foreign: topics(foreign), acls_max: 10, ..LocalAcls::default() }
}

/// Checks the wanted ACLs, and returns the number of errors.
#[track_caller]
fn check(local: &LocalAcls, pattern: &str, source: &str, wanted: &str) -> usize {
    let rules = MirrorRules { topics: pattern.into(), groups: "shop.*".into(), ..MirrorRules::default() };
    let (selection, mut findings) = (Selection::new(&rules).unwrap(), Findings::default());
    assert_eq!(
        local.wanted(&acls(source), (&selection, &["shop-1".into()]), &mut findings),
        Some(acls(wanted))
    );
    findings.into_list().iter().filter(|it| it.is_error).count()
}

#[test]
fn a_mirror_of_all_topics_into_an_empty_cluster_keeps_wildcards() {
    let source = "+t:* -t:secret +t:later +g:shop* +x:*";
    assert_eq!(check(&copying("orders", ""), ".*", source, source), 0);
}

#[test]
fn no_acl_reaches_a_name_that_is_not_copied() {
    let alone = copying("orders", "");
    check(&alone, "orders", "+t:orders +t:payroll -t:* +t:pay* +x:*", "+t:orders -t:orders");
    check(&alone, "orders.?", "+t:orders*", "+t:orders");
    check(&alone, "orders", "+g:* +g:billing", "+g:shop-1");
    check(&copying("orders", "payroll"), ".*", "+t:* +t:payroll +t:pay*", "+t:orders");
}

#[test]
fn a_narrowed_denial_covers_all_that_is_allowed() {
    let local = copying("orders-1 other", "payroll");
    check(&local, ".*", "+t:orders* -t:*", "+t:orders* -t:orders* -t:other");
}

#[test]
fn the_groups_and_transactional_ids_of_local_applications_stay_theirs() {
    let local = LocalAcls { others: acls("+g:shop-own +x:pay* +g:*"), ..copying("orders", "payroll") };
    check(&local, ".*", "+g:shop* +x:pay-1 +x:orders* +x:*", "+g:shop-1 +x:orders*");
}

#[test]
fn a_moved_topic_keeps_its_rights_while_the_others_follow() {
    let local = LocalAcls { moved: topics("done"), held: acls("+t:* +g:shop-1"), ..copying("orders", "") };
    assert_eq!(check(&local, ".*", "+t:* +g:shop-1 +t:done", "+t:* +g:shop-1"), 0);
    assert_eq!(check(&local, ".*", "+t:* -t:* +g:shop-1", "+t:* -t:orders +g:shop-1"), 0);
    assert_eq!(check(&local, ".*", "-g:shop-1", "+t:done +g:shop-1"), 3);
    let exact = LocalAcls { held: acls("+t:done"), ..local.clone() };
    assert_eq!(["+t:done", ""].map(|source| check(&exact, ".*", source, "+t:done")), [0, 1]);
    let of_others = LocalAcls { held: acls("+t:orders +g:shop-1"), ..local };
    assert_eq!(check(&of_others, ".*", "", ""), 0);
}

#[test]
fn a_reversal_adopts_equal_acls_and_reports_the_others() {
    let local = LocalAcls { reversed: topics("t"), others: acls("+t:t +t:* +g:shop"), ..copying("t", "") };
    assert_eq!(check(&local, ".*", "+t:t", "+t:t"), 2);
}

#[test]
fn too_many_acls_are_not_copied() {
    let (local, mut findings) = (LocalAcls { acls_max: 1, ..copying("a b", "c") }, Findings::default());
    let selection = Selection::new(&MirrorRules::default()).unwrap();
    assert_eq!(local.wanted(&acls("+t:*"), (&selection, &[]), &mut findings), None);
    assert!(findings.has_error());
}
